/* epochs.c -- finds where the leader epochs of a log start and end.
 *
 * A consumer or follower sends the epoch of the last batch that it has read. If that epoch ends in
 * this log before the reader's offset, the logs diverge: offsets of lost records were reused. They
 * also diverge if the reader's epoch is above that of the leader, which was restored from a copy.
 *
 * Each batch contains its epoch, and epochs never decrease. So a binary search finds the start of
 * an epoch by reading about 30 headers. The table is cached until the next epoch starts. Most
 * partitions never load it, because a reader in the newest epoch does not need it, and neither does
 * an append. A corrupted range counts as part of the epoch before it.
 *
 * The table of a tiered partition begins with the epochs of its remote snapshot (remote.h). So
 * readers are checked in the same way wherever the local log starts.
 *
 * The file `leader-epoch-checkpoint` (Kafka's format, log_files.h) is a copy of the table. Storage
 * uses it to detect a corrupted epoch, and tools read it. The retention task and the close write
 * it; after a failure the next retention task tries again.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

enum {
    EPOCHS_LINE_MAX = 32, /* the longest line of the checkpoint file */
    HEADER_FOUND = 1,     /* stops storage's `headers`, which then returns it */
    TURN_US = 10000000,   /* for the readers of a lost epoch to retry, once it is confirmed */
    TRIES = 10            /* searches, if the log changes during each */
};

void broker_epochs_changed(struct broker_partition *part, int32_t last_epoch)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (part->offsets.last_epoch >= 0) {
        part->epochs.unsaved = true;
    }
    part->offsets.last_epoch = last_epoch;
    free(part->epochs.table);
    part->epochs.table = NULL;
    part->epochs.load_failed = false;
}

/* False also for a table from before the remote log was known, which may lack its epochs. */
static bool has_table(const struct broker_partition *part)
{
    return part->epochs.table != NULL &&
           (part->epochs.table->has_remote || !broker_has_remote(part));
}

bool broker_epochs_known(const struct broker_partition *part, int32_t epoch)
{
    STI_ASSERT_LOCKED(&part->mu);
    return epoch >= part->offsets.last_epoch || has_table(part);
}

int64_t broker_epochs_end(const struct broker_partition *part, int32_t epoch, int32_t *found)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t log_start = broker_log_start(part);
    const struct broker_epochs *epochs = part->epochs.table;
    uint32_t i = 0;

    /* The usual case needs no table. */
    if (epoch >= part->offsets.last_epoch) {
        *found = part->offsets.last_epoch;
        return broker_log_end(part);
    }

    while (epochs->entries[i].epoch <= epoch) { /* the last entry is above `epoch` */
        i++;
    }

    if (i == 0) {
        *found = -1;
        return log_start;
    }

    /* An epoch ends where the next one starts. Retention may have passed that since the load. */
    *found = epochs->entries[i - 1].epoch;
    return MAX(epochs->entries[i].start_offset, log_start);
}

bool broker_epochs_diverge(const struct broker_partition *part, int64_t offset, int32_t last_epoch,
                           int64_t *end, int32_t *epoch)
{
    if (last_epoch < 0 || offset <= broker_log_start(part)) {
        return false;
    }

    /* A remote snapshot that is newer than an old cluster state lacks the epochs of deleted
     * records. */
    const struct broker_epochs *epochs = part->epochs.table;
    if (broker_has_remote(part) && has_table(part) && offset <= epochs->entries[0].start_offset) {
        return false;
    }

    *end = broker_epochs_end(part, last_epoch, epoch);
    return *end < offset;
}

bool broker_epochs_is_lost(struct broker_partition *part, int32_t later_epoch)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct broker_epoch_cache *epochs = &part->epochs;
    const struct broker *broker = part->broker;

    /* This node may be about to raise its own epoch. */
    if (part->next_role != NULL || part->state != BROKER_PART_ONLINE) {
        return false;
    }
    if (!broker->clustered || part->role->replica_count == 1) {
        return true;
    }

    uint64_t now_us = sti_now_us(broker->host);
    if (broker_is_cut_off(broker, now_us)) {
        return false;
    }

    /* Contact does not prove that no other node leads: this one may just not have heard of it. But
     * it has heard by the time that this contact has run out and was renewed. */
    bool is_watching = epochs->contact_us != 0 && epochs->own_epoch == part->role->leader_epoch;
    bool has_waited = is_watching && now_us > epochs->contact_us;
    if (is_watching && epochs->later_epoch == later_epoch) {
        return has_waited;
    }

    /* Readers of different epochs take turns. */
    if (!is_watching || now_us > epochs->contact_us + TURN_US) {
        epochs->later_epoch = later_epoch;
        epochs->own_epoch = part->role->leader_epoch;
        epochs->contact_us = atomic_load(&broker->contact_until_us);
    }
    return false;
}

bool broker_epochs_diverge_at_restore(const struct broker_partition *part, int64_t offset,
                                      int64_t *end, int32_t *epoch)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker_epochs *epochs = part->epochs.table;
    int64_t log_start = broker_log_start(part);

    /* Go back from the current epoch, which may have no records yet. */
    struct sti_epoch_entry next = {.epoch = part->role->leader_epoch,
                                   .start_offset = broker_log_end(part)};
    for (uint32_t i = epochs == NULL ? 0 : epochs->count; i > 0; i--) {
        const struct sti_epoch_entry *entry = &epochs->entries[i - 1];
        bool jumps = (int64_t)next.epoch - entry->epoch >= BROKER_RESTORE_JUMP_MIN;
        if (jumps && log_start < next.start_offset && next.start_offset <= offset) {
            *end = next.start_offset;
            *epoch = entry->epoch;
            return *end < offset;
        }
        next = *entry;
    }

    *end = log_start;
    *epoch = -1;
    return *end < offset;
}

struct search {
    struct broker_partition *part;
    struct broker_log *log; /* the caller keeps it open */
    struct sti_batch_header found;
    struct broker_epochs *epochs;
};

static int search_visit(void *arg, const struct sti_batch_header *header)
{
    ((struct search *)arg)->found = *header;
    return HEADER_FOUND;
}

/* Read the header of the batch that contains an offset into s->found. A corrupted batch counts as
 * part of the last epoch that was found. */
static int search_read(struct search *s, int64_t offset, struct sti_err *err)
{
    int rc = s->log->vt->headers(s->log->store, offset, offset + 1, search_visit, s, err);
    if (rc == STI_E_DATA_LOSS) {
        int32_t epoch = s->epochs == NULL ? -1 : s->epochs->entries[s->epochs->count - 1].epoch;
        s->found = (struct sti_batch_header){.base_offset = offset, .leader_epoch = epoch};
        return STI_OK;
    }
    if (rc == STI_OK) { /* no batch has the offset: the log has changed during the search */
        return STI_E_OFFSET_OUT_OF_RANGE;
    }
    return rc == HEADER_FOUND ? STI_OK : rc;
}

/* Add the epoch that starts with s->found to the table. */
static int search_add(struct search *s, struct sti_err *err)
{
    uint32_t count = s->epochs == NULL ? 0 : s->epochs->count;
    struct broker_epochs *grown =
        realloc(s->epochs, sizeof *grown + (count + 1u) * sizeof(struct sti_epoch_entry));
    if (grown == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s-%d: out of memory", s->part->topic,
                           s->part->index);
    }

    grown->entries[count] = (struct sti_epoch_entry){.epoch = s->found.leader_epoch,
                                                     .start_offset = s->found.base_offset};
    grown->count = count + 1;
    s->epochs = grown;
    return STI_OK;
}

/* Find the start offset of every epoch. */
static int search_all(struct search *s, const struct sti_storage_state *state, struct sti_err *err)
{
    const struct sti_batch_header end = {.base_offset = state->written_end,
                                         .leader_epoch = state->last_epoch};
    int rc = STI_OK;

    s->found = end;
    if (state->log_start < state->written_end) {
        rc = search_read(s, state->log_start, err);
    }

    /* s->found is the first batch of an epoch. */
    while (rc == STI_OK) {
        rc = search_add(s, err);
        if (rc != STI_OK || s->found.leader_epoch >= state->last_epoch) {
            break;
        }

        /* Epochs never decrease, so a binary search finds the first batch of the next one. */
        int32_t epoch = s->found.leader_epoch;
        int64_t low = sti_batch_last_offset(&s->found) + 1;
        int64_t high = state->written_end;
        struct sti_batch_header first = end; /* the earliest known batch of a later epoch */
        while (rc == STI_OK && low < high) {
            rc = search_read(s, low + (high - low) / 2, err);
            if (s->found.leader_epoch > epoch) {
                first = s->found;
                high = first.base_offset;
            } else {
                low = sti_batch_last_offset(&s->found) + 1;
            }
        }
        s->found = first;
    }

    return rc;
}

/* Put the epochs of the remote snapshot in front of those of the local log.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE @locks part->mu held */
static int search_add_remote(struct search *s, struct sti_err *err)
{
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(s->part);
    if (snapshot == NULL) {
        if (broker_remote_snapshot_is_missing(s->part)) {
            return broker_remote_snapshot_missing_error(s->part, err);
        }
        return STI_OK;
    }

    struct broker_epochs *local = s->epochs;
    int rc = STI_OK;
    s->epochs = NULL;

    for (size_t i = 0; rc == STI_OK && i < snapshot->n_epochs; i++) {
        if (snapshot->epoch_starts[i] >= local->entries[0].start_offset) {
            break;
        }

        s->found.leader_epoch = snapshot->epochs[i];
        s->found.base_offset = snapshot->epoch_starts[i];
        rc = search_add(s, err);
    }

    for (uint32_t i = 0; rc == STI_OK && i < local->count; i++) {
        s->found.leader_epoch = local->entries[i].epoch;
        s->found.base_offset = local->entries[i].start_offset;

        /* The first local epoch may have begun in the remote log, and is then listed already. */
        if (s->epochs == NULL ||
            s->found.leader_epoch > s->epochs->entries[s->epochs->count - 1].epoch) {
            rc = search_add(s, err);
        }
    }

    free(local);
    return rc;
}

int broker_epochs_load(struct broker_partition *part, struct broker_log *log, struct sti_err *err)
{
    int rc = STI_E_OFFSET_OUT_OF_RANGE;
    for (int i = 0; i < TRIES && rc == STI_E_OFFSET_OUT_OF_RANGE; i++) {
        struct search s = {.part = part, .log = log};
        pthread_mutex_lock(&part->mu);
        uint32_t generation = part->offsets.generation;
        int32_t last_epoch = part->offsets.last_epoch;
        bool known = has_table(part);
        pthread_mutex_unlock(&part->mu);

        if (known) {
            return STI_OK;
        }

        struct sti_storage_state state = broker_log_state(log);
        if (state.log_start == state.written_end) { /* the epoch may be that of a remote record */
            state.last_epoch = last_epoch;
        }

        /* The search reads the disk, so it runs without the lock and is validated afterwards. */
        rc = search_all(&s, &state, err);

        pthread_mutex_lock(&part->mu);
        if (rc == STI_OK && s.epochs != NULL) {
            rc = search_add_remote(&s, err);
        }

        if (rc == STI_OK && s.epochs != NULL && !has_table(part)) {
            if (generation == part->offsets.generation &&
                state.last_epoch == part->offsets.last_epoch) {
                s.epochs->has_remote = broker_has_remote(part);
                free(part->epochs.table);
                part->epochs.table = s.epochs;
                s.epochs = NULL;
            } else {
                rc = STI_E_OFFSET_OUT_OF_RANGE; /* the log has changed during the search */
            }
        }
        pthread_mutex_unlock(&part->mu);
        free(s.epochs);
    }

    if (rc == STI_E_OFFSET_OUT_OF_RANGE) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d: its log is being changed; try again",
                           part->topic, part->index);
    }
    return rc;
}

int broker_epochs_find_end(struct broker_partition *part, struct broker_log *log, int32_t epoch,
                           int64_t *end, int32_t *found, struct sti_err *err)
{
    int rc = STI_OK;

    *end = -1;
    *found = -1;

    /* A new epoch can drop the table between the load and the lock. */
    pthread_mutex_lock(&part->mu);
    while (rc == STI_OK && epoch >= 0 && !broker_epochs_known(part, epoch)) {
        pthread_mutex_unlock(&part->mu);
        rc = broker_epochs_load(part, log, err);
        pthread_mutex_lock(&part->mu);
    }

    if (rc == STI_OK && epoch >= 0 && epoch <= part->role->leader_epoch) {
        *end = broker_epochs_end(part, epoch, found);
        /* A consumer takes -1 for a truncation. The current epoch exists even without records. */
        if (*found < 0 || epoch == part->role->leader_epoch) {
            *found = epoch;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

struct load {
    struct sti_task task;
    struct broker_log *log; /* holds a reference */
};

static void load_run(struct sti_task *task)
{
    struct load *load = STI_CONTAINER_OF(task, struct load, task);
    struct broker_log *log = load->log;
    struct broker_partition *part = log->part;
    struct sti_err err;
    free(load);

    int rc = broker_epochs_load(part, log, &err);

    pthread_mutex_lock(&part->mu);
    part->epochs.loading = false;
    part->epochs.load_failed = rc != STI_OK;
    pthread_mutex_unlock(&part->mu);
    broker_log_put(log);
}

int broker_epochs_newest(struct broker_partition *part, struct sti_epoch_entry *out, uint32_t max)
{
    int count = -1;

    pthread_mutex_lock(&part->mu);
    bool should_load =
        part->state == BROKER_PART_ONLINE && part->role->complete == 0 && !broker_is_closing(part);
    if (has_table(part)) {
        const struct broker_epochs *table = part->epochs.table;
        count = (int)MIN(table->count, max);
        memcpy(out, table->entries + table->count - count, (size_t)count * sizeof *out);
    } else if (part->epochs.load_failed) {
        count = 0;
    } else if (should_load && part->log != NULL && !part->epochs.loading) {
        struct load *load = xmalloc(sizeof *load);
        *load = (struct load){.task.run = load_run, .log = broker_log_ref(part->log)};
        part->epochs.loading = true;
        broker_strand_post(part, &load->task);
    }
    pthread_mutex_unlock(&part->mu);
    return count;
}

void broker_epochs_save(struct broker_partition *part, struct broker_log *log)
{
    struct sti_err err;
    char *text = NULL;
    int len = 0;

    pthread_mutex_lock(&part->mu);
    bool unsaved = part->epochs.unsaved;
    pthread_mutex_unlock(&part->mu);

    if (!unsaved || !broker_has_blobs(part) || broker_epochs_load(part, log, &err) != STI_OK) {
        return;
    }

    pthread_mutex_lock(&part->mu);
    if (part->epochs.table != NULL) { /* NULL if a new epoch has just started */
        size_t size = ((size_t)part->epochs.table->count + 1) * EPOCHS_LINE_MAX;
        text = xmalloc(size);
        len = sti_epochs_format(text, size, part->epochs.table->entries, part->epochs.table->count);

        /* Cleared before the write, so that a change during the write sets it again. */
        part->epochs.unsaved = false;
    }
    pthread_mutex_unlock(&part->mu);

    bool saved = false;
    if (len > 0) {
        saved = log->vt->blob_put(log->store, STI_FILE_EPOCHS, text, (size_t)len, &err) == STI_OK;
    }
    if (!saved) {
        pthread_mutex_lock(&part->mu);
        part->epochs.unsaved = true;
        pthread_mutex_unlock(&part->mu);
    }

    free(text);
}
