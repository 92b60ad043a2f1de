/* epochs.c -- where the leader epochs of a log begin and end.
 *
 * A consumer or a replica says in which epoch it has read last. Where that epoch ended earlier in
 * this log than they have read, the two logs part: records were lost, and others have their
 * offsets.
 *
 * The log itself has the answer. Each batch has its epoch, and epochs never decrease, so the start
 * of an epoch is found by binary search: some 30 headers are read for each epoch, however large the
 * log is. The result is kept until the next epoch begins. Most partitions keep nothing, because a
 * consumer that has read the newest epoch does not need it. An append waits for none of this. Where
 * the log is damaged, an epoch counts as going on up to the next batch that can be read.
 *
 * The file `leader-epoch-checkpoint` (Kafka's layout, log_files.h) is a copy. Storage recognises a
 * damaged epoch by it, and tools read it. It is written some time after an epoch has begun, or when
 * the partition is closed; if that fails, for example since the disk is full, it is tried again.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

enum {
    EPOCHS_LINE_MAX = 32, /* characters of an entry in the file */
    TRIES = 10            /* while the log changes */
};

void brk_epochs_changed(struct brk_partition *part, int32_t stored_epoch)
{
    STI_ASSERT_LOCKED(&part->mu);
    part->epochs.unsaved = part->epochs.unsaved || part->epochs.last >= 0;
    part->epochs.last = stored_epoch;
    free(part->epochs.table);
    part->epochs.table = NULL;
}

bool brk_epochs_known(const struct brk_partition *part, int32_t epoch)
{
    STI_ASSERT_LOCKED(&part->mu);
    return epoch >= part->epochs.last || part->epochs.table != NULL;
}

int64_t brk_epochs_end(const struct brk_partition *part, int32_t epoch, int32_t *found)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t log_start = atomic_load(&part->offsets.log_start);
    const struct brk_epochs *epochs = part->epochs.table;
    uint32_t i = 0;
    if (epoch >= part->epochs.last) {
        *found = part->epochs.last;
        return atomic_load(&part->offsets.written_end);
    }
    while (epochs->rows[i].epoch <= epoch) { /* the last one is stored_epoch */
        i++;
    }
    *found = i == 0 ? -1 : epochs->rows[i - 1].epoch;
    int64_t end = epochs->rows[i].start_offset;
    return i == 0 ? log_start : MAX(end, log_start);
}

bool brk_epochs_diverge(const struct brk_partition *part, int64_t offset, int32_t last_epoch,
                        int64_t *end, int32_t *epoch)
{
    if (last_epoch < 0 || offset <= atomic_load(&part->offsets.log_start)) {
        return false;
    }
    *end = brk_epochs_end(part, last_epoch, epoch);
    return *end < offset;
}

/* ---- from the log -------------------------------------------------------------------------- */

struct search {
    struct brk_partition *part;
    struct sti_storage_partition *store; /* stays open meanwhile */
    struct sti_batch_header found;
    struct brk_epochs *epochs;
};

static int search_visit(void *arg, const struct sti_batch_header *header)
{
    ((struct search *)arg)->found = *header;
    return 1;
}

/* Read the header of the batch that contains an offset. A damaged one has the epoch that was found
 * before. */
static int search_read(struct search *s, int64_t offset, struct sti_err *err)
{
    int rc = sti_storage_of(&s->part->storage)
                 ->headers(s->store, offset, offset + 1, search_visit, s, err);
    if (rc == STI_E_DATA_LOSS) {
        int32_t epoch = s->epochs == NULL ? -1 : s->epochs->rows[s->epochs->count - 1].epoch;
        s->found = (struct sti_batch_header){.base_offset = offset, .leader_epoch = epoch};
        return STI_OK;
    }
    return rc == 1 ? STI_OK : rc == STI_OK ? STI_E_OFFSET_OUT_OF_RANGE : rc;
}

/* Note that an epoch begins with the batch that was found last. */
static int search_add(struct search *s, struct sti_err *err)
{
    uint32_t count = s->epochs == NULL ? 0 : s->epochs->count;
    struct brk_epochs *grown =
        realloc(s->epochs, sizeof *grown + (count + 1u) * sizeof(struct sti_epoch_entry));
    if (grown == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "%s-%d: out of memory", s->part->topic,
                           s->part->index);
    }
    grown->rows[count] = (struct sti_epoch_entry){.epoch = s->found.leader_epoch,
                                                  .start_offset = s->found.base_offset};
    grown->count = count + 1;
    s->epochs = grown;
    return STI_OK;
}

/* Find the begin of every epoch. */
static int search_all(struct search *s, const struct sti_storage_state *state, struct sti_err *err)
{
    const struct sti_batch_header end = {.base_offset = state->written_end,
                                         .leader_epoch = state->last_epoch};
    int rc = STI_OK;
    s->found = end;
    if (state->log_start < state->written_end) {
        rc = search_read(s, state->log_start, err);
    }
    while (rc == STI_OK && (rc = search_add(s, err)) == STI_OK &&
           s->found.leader_epoch < state->last_epoch) {
        int32_t epoch = s->found.leader_epoch;
        int64_t low = sti_batch_last_offset(&s->found) + 1, high = state->written_end;
        struct sti_batch_header first = end; /* of a later epoch, as far as is known */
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

int brk_epochs_load(struct brk_partition *part, struct sti_storage_partition *store,
                    struct sti_err *err)
{
    int rc = STI_E_OFFSET_OUT_OF_RANGE;
    for (int i = 0; i < TRIES && rc == STI_E_OFFSET_OUT_OF_RANGE; i++) {
        struct search s = {.part = part, .store = store};
        struct sti_storage_state state = {.struct_size = sizeof state};
        pthread_mutex_lock(&part->mu);
        uint32_t generation = part->offsets.generation;
        bool known = part->epochs.table != NULL;
        pthread_mutex_unlock(&part->mu);
        if (known) {
            return STI_OK;
        }
        sti_storage_of(&part->storage)->state(store, &state);
        rc = search_all(&s, &state, err);
        pthread_mutex_lock(&part->mu);
        if (rc == STI_OK && part->epochs.table == NULL) {
            if (generation == part->offsets.generation && state.last_epoch == part->epochs.last) {
                part->epochs.table = s.epochs;
                s.epochs = NULL;
            } else {
                rc = STI_E_OFFSET_OUT_OF_RANGE; /* it has changed meanwhile */
            }
        }
        pthread_mutex_unlock(&part->mu);
        free(s.epochs);
    }
    return rc == STI_E_OFFSET_OUT_OF_RANGE
               ? sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d: its log is being changed; try again",
                             part->topic, part->index)
               : rc;
}

/* ---- the copy ------------------------------------------------------------------------------ */

void brk_epochs_save(struct brk_partition *part, struct sti_storage_partition *store)
{
    struct sti_err err;
    char *text = NULL;
    int len = 0;
    pthread_mutex_lock(&part->mu);
    bool unsaved = part->epochs.unsaved;
    pthread_mutex_unlock(&part->mu);
    if (!unsaved || (part->storage.vtable->caps & STI_STORAGE_BLOBS) == 0 ||
        brk_epochs_load(part, store, &err) != STI_OK) {
        return;
    }
    pthread_mutex_lock(&part->mu);
    if (part->epochs.table != NULL) { /* else one has begun just now */
        size_t size = ((size_t)part->epochs.table->count + 1) * EPOCHS_LINE_MAX;
        text = malloc(size);
        len = text == NULL ? 0
                           : sti_epochs_format(text, size, part->epochs.table->rows,
                                               part->epochs.table->count);
        part->epochs.unsaved = false;
    }
    pthread_mutex_unlock(&part->mu);
    if (len <= 0 ||
        sti_storage_of(&part->storage)->blob_put(store, STI_FILE_EPOCHS, text, (size_t)len, &err) !=
            STI_OK) {
        pthread_mutex_lock(&part->mu);
        part->epochs.unsaved = true;
        pthread_mutex_unlock(&part->mu);
    }
    free(text);
}
