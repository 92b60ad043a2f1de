/* open.c -- opens, reconfigures and closes a partition on its strand, and handles storage events.
 *
 * To open a partition, storage recovers the log, and then replication is opened. If that fails, the
 * partition is offline: it refuses appends with the reason, and it is counted and listed in /ready.
 * The node keeps running. A corrupted log can still be read outside the corrupted range.
 *
 * open.create means that the log may not exist yet (topics/applied_index.c). It is then created,
 * and files of an earlier topic with the same name are set aside, or removed if that topic is known
 * to be deleted. Without that flag, a missing log on durable storage makes the partition offline
 * with DATA_LOSS. Volatile storage starts empty.
 *
 * The leader epoch is raised before the partition goes online in two cases: a reopened log has lost
 * records, or the log is newer than the metadata.
 *
 * The close is the last task of the strand, and drops the strand's reference. It runs when no
 * append is active. If the log still has users, the last of them posts the task again.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"
#include "streamit/auth.h"

/* An entry in the list of offline partitions. /ready shows the first one. */
struct broker_offline {
    struct list_node node;
    char text[144];
};

/* Add a partition to the list of offline partitions. @locks part->mu held */
static void offline_add(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct broker_partitions *parts = part->broker->partitions;
    struct broker_offline *entry = xcalloc(1, sizeof *entry);
    struct sti_err reason;

    atomic_fetch_add(&parts->offline, 1);
    part->health.listed = entry;

    broker_partition_offline_reason(part, &reason);
    snprintf(entry->text, sizeof entry->text, "%.143s", reason.msg);

    pthread_mutex_lock(&parts->offline_mu);
    struct list_node *first = list_first(&parts->offline_list); /* stays first */
    list_insert_after(first != NULL ? first : list_sentinel(&parts->offline_list), &entry->node);
    pthread_mutex_unlock(&parts->offline_mu);
}

static void offline_remove(struct broker_partition *part)
{
    struct broker_partitions *parts = part->broker->partitions;

    pthread_mutex_lock(&parts->offline_mu);
    list_remove(&part->health.listed->node);
    pthread_mutex_unlock(&parts->offline_mu);

    free(part->health.listed);
    part->health.listed = NULL;
    atomic_fetch_sub(&parts->offline, 1);
}

void broker_offline_report(struct broker *broker)
{
    struct broker_partitions *parts = broker->partitions;
    char detail[320];
    uint32_t offline;

    /* Another thread may report at the same time. Repeat until the reported count is current. */
    do {
        offline = atomic_load(&parts->offline);
        pthread_mutex_lock(&parts->offline_mu);
        const struct broker_offline *first =
            LIST_OBJECT(list_first(&parts->offline_list), struct broker_offline, node);
        snprintf(detail, sizeof detail, "%u %s no appends: %s", offline,
                 offline == 1 ? "partition is offline and takes"
                              : "partitions are offline and take",
                 first == NULL ? "see the log" : first->text);
        pthread_mutex_unlock(&parts->offline_mu);

        broker->host->health(broker->host->ctx, "offline_partitions",
                             offline == 0 ? STI_HEALTH_OK : STI_HEALTH_DEGRADED, detail);
        sti_metric_set(broker->metrics.partitions_offline, offline);
    } while (offline != atomic_load(&parts->offline));
}

void broker_partition_set_state(struct broker_partition *part, int state,
                                const struct sti_err *reason)
{
    STI_ASSERT_LOCKED(&part->mu);
    bool was_offline = part->state == BROKER_PART_OFFLINE;
    bool is_offline = state == BROKER_PART_OFFLINE;

    part->state = state;
    if (reason != NULL) {
        broker_partition_set_offline_reason(part, reason);
    }

    if (is_offline && !was_offline) {
        offline_add(part);
        broker_failure_report(part);
    } else if (was_offline && !is_offline) {
        offline_remove(part);
    }
}

/* ---- storage events -------------------------------------------------------------------------- */

/* Return the partition of an event, or NULL if the event concerns the other copy of a move. */
static struct broker_partition *partition_of(void *ctx)
{
    struct broker_log *log = ctx;
    return atomic_load(&log->is_copy) ? NULL : log->part;
}

/* A sync has completed. The event may be older than a truncation, after which its offset belongs to
 * other records. So the synced offset is read from storage again. */
static void on_synced(void *ctx, int64_t synced_end)
{
    struct broker_partition *part = partition_of(ctx);
    const struct broker_log *log = ctx;
    bool moved = false;

    if (part == NULL) {
        return;
    }

    pthread_mutex_lock(&part->mu);
    broker_disk_note_progress(part->disk);
    uint32_t generation;

    /* Storage is called without the lock, so repeat if the log was truncated meanwhile. */
    do {
        bool is_open = log->store != NULL; /* not yet during storage's `open` */
        generation = part->offsets.generation;
        pthread_mutex_unlock(&part->mu);
        if (is_open) {
            synced_end = broker_log_state(log).synced_end;
        }
        pthread_mutex_lock(&part->mu);
    } while (generation != part->offsets.generation);

    /* A move may also have replaced this log meanwhile. */
    if (!atomic_load(&log->is_copy) && synced_end > atomic_load(&part->offsets.synced_end)) {
        atomic_store(&part->offsets.synced_end, synced_end);
        moved = part->repl != NULL;
    }

    int64_t written = broker_log_end(part);
    pthread_mutex_unlock(&part->mu);

    if (moved) {
        broker_partition_progress(part, generation, written, synced_end);
    }
}

static void on_failed(void *ctx, const struct sti_err *err)
{
    struct broker_partition *part = partition_of(ctx);
    struct sti_err reason;

    if (part == NULL) {
        return;
    }

    sti_err_set(&reason, STI_E_POISONED, "%s-%d takes no appends until it is reopened: %.150s",
                part->topic, part->index, err->msg);

    /* After a failed write or sync, the content of the files is unknown until a reopen. */
    pthread_mutex_lock(&part->mu);
    part->poisoned = true;
    part->health.unsaved = true;

    if (part->state == BROKER_PART_ONLINE) {
        broker_partition_set_state(part, BROKER_PART_OFFLINE, &reason);
    } else if (part->state == BROKER_PART_OPENING && !part->corrupt) {
        broker_partition_set_offline_reason(part, &reason); /* open_finish reads it */
    }
    pthread_mutex_unlock(&part->mu);

    sti_log(part->broker->host, STI_LOG_ERROR, "partition_poisoned", reason.msg,
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    broker_offline_report(part->broker);
    broker_partition_fail_poisoned(part);
    part->broker->partitions->callbacks->schedule_recovery(part->broker);
}

/* Storage has found corruption in an open log. The partition goes offline, as it would at startup.
 * Written batches are still acknowledged, and reads outside the corrupted range still succeed. */
static void on_corruption(void *ctx, const struct sti_err *err)
{
    struct broker_partition *part = partition_of(ctx);
    struct sti_err reason;

    if (part == NULL) {
        return;
    }

    sti_err_set(&reason, STI_E_DATA_LOSS, "%s-%d takes no appends: %.180s", part->topic,
                part->index, err->msg);

    pthread_mutex_lock(&part->mu);
    bool first = !part->corrupt;
    part->corrupt = true;

    if (first && part->state == BROKER_PART_ONLINE) {
        broker_partition_set_state(part, BROKER_PART_OFFLINE, &reason);
    } else if (first && part->state == BROKER_PART_OPENING) {
        broker_partition_set_offline_reason(part, &reason); /* open_finish reads it */
    }
    pthread_mutex_unlock(&part->mu);

    sti_log(part->broker->host, STI_LOG_ERROR, "partition_offline", reason.msg,
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_STR("code", sti_status_name(STI_E_DATA_LOSS)));
    broker_offline_report(part->broker);

    /* In a cluster this starts a refetch. */
    part->broker->partitions->callbacks->schedule_recovery(part->broker);

    if (broker_has_remote(part)) {
        broker_retention_post(part); /* the object store may have the range */
    }
}

/* Recovery reports progress. Returning 1 aborts it, so that a close need not wait for it. */
static int on_recovering(void *ctx, uint64_t bytes)
{
    struct broker_partition *part = ((struct broker_log *)ctx)->part;
    bool closed = broker_partition_snapshot(part).closing;
    broker_open_queue_add_bytes(part, bytes);
    broker_disk_note_progress(((struct broker_log *)ctx)->disk);
    return closed ? 1 : 0;
}

static const struct sti_storage_events events = {
    .struct_size = sizeof events,
    .synced = on_synced,
    .failed = on_failed,
    .damaged = on_corruption,
    .recovering = on_recovering,
};

/* ---- opening ------------------------------------------------------------------------------- */

/* Return the lowest leader epoch that marks a batch as corrupted. The metadata of a standalone node
 * may come from a backup, so its log may be some epochs ahead. In a cluster, `cluster recover`
 * raises the epochs of restored metadata by the same amount. */
static int32_t epoch_limit(const struct broker_partition *part)
{
    int32_t ahead = part->broker->clustered ? 1 : CATALOG_RECOVERED_EPOCHS;
    if (part->role->leader_epoch > INT32_MAX - ahead) {
        return INT32_MAX;
    }
    return part->role->leader_epoch + ahead;
}

/* Return a log with one reference that is not open yet. */
static struct broker_log *log_new(struct broker_partition *part, bool is_copy)
{
    struct broker_log *log = xmalloc(sizeof *log);
    *log =
        (struct broker_log){.part = part, .refs = 1, .is_copy = is_copy, .lowest_end = INT64_MAX};
    return log;
}

/* Open or create a log in log->storage. A corrupted log is open although the result is an error.
 * @param flags  as in struct sti_storage_open */
static int log_open(struct broker_log *log, struct sti_storage_open *args, uint32_t flags,
                    struct sti_storage_state *state, struct sti_err *err)
{
    struct sti_storage_partition *store = NULL;

    args->flags = flags;
    log->vt = sti_storage_of(&log->storage);
    sti_err_clear(err);

    broker_disk_call_begin(log->disk, BROKER_DISK_OPEN);
    int rc = log->vt->open(log->storage.self, args, &store, state, err);
    broker_disk_call_end(log->disk, BROKER_DISK_OPEN);

    /* on_synced may already read this field on another thread. */
    pthread_mutex_lock(&log->part->mu);
    log->store = store;
    pthread_mutex_unlock(&log->part->mu);
    return rc;
}

/* Return the next deleted topic that had the name and the index of a partition, or NULL. Start with
 * *at = 0. */
static const struct catalog_topic *next_predecessor(const struct catalog_image *image,
                                                    const struct broker_partition *part,
                                                    uint32_t *at)
{
    while (image->deleted != NULL && *at < image->deleted->count) {
        const struct catalog_topic *old = image->deleted->slots[(*at)++].topic;
        bool is_other = memcmp(old->id, part->topic_id, sizeof part->topic_id) != 0;
        if (is_other && part->index < old->partition_count && strcmp(old->name, part->topic) == 0) {
            return old;
        }
    }
    return NULL;
}

/* Create a log. A deleted topic may have left one under its name, for example while the disk was
 * down. Storage would set that aside, and keep its records for ever. So it is removed first. */
static int log_create(struct broker_log *log, struct sti_storage_open *args,
                      struct sti_storage_state *state, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(log->part->broker->catalog);
    struct sti_partition_id id = broker_partition_id(log->part);
    uint32_t at = 0;
    int rc;

    const struct catalog_topic *old = next_predecessor(image, log->part, &at);
    if (old != NULL) {
        rc = log_open(log, args, STI_STORAGE_CREATE, state, err);
        if (rc != STI_E_ALREADY_EXISTS) {
            goto release_image;
        }
    }

    /* Storage removes a log only if it has this topic ID. */
    for (; old != NULL; old = next_predecessor(image, log->part, &at)) {
        memcpy(id.topic_id, old->id, sizeof id.topic_id);
        rc = log->vt->remove(log->storage.self, &id, err);
        if (rc != STI_OK) {
            goto release_image;
        }
    }

    rc = log_open(log, args, STI_STORAGE_CREATE | STI_STORAGE_SET_ASIDE, state, err);

release_image:
    catalog_unref(image);
    return rc;
}

/* Count the files of a new log like an append. The node that has accepted a client's topic has
 * checked only its own disk, and only for the first of its partitions.
 * @return STI_OK, STI_E_DISK_FULL */
static int take_disk_space(const struct broker_partition *part, struct sti_err *err)
{
    if (sti_topic_is_internal(part->topic)) {
        return STI_OK;
    }

    int rc = broker_disk_check_append(part->disk, BROKER_PARTITION_BYTES, err);
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "create %.80s-%d", part->topic, part->index);
    }

    (void)broker_disk_append_done(part->disk, BROKER_PARTITION_BYTES, STI_OK, NULL);
    return STI_OK;
}

int broker_log_create_copy(struct broker_partition *part, const struct sti_binding *storage,
                           const struct sti_storage_settings *settings, struct broker_log **out,
                           struct sti_err *err)
{
    struct sti_partition_id id = broker_partition_id(part);
    struct sti_storage_state state = {.struct_size = sizeof state};

    struct broker_log *log = log_new(part, /* is_copy */ true);
    *out = log;

    struct sti_storage_open args = {.struct_size = sizeof args,
                                    .id = &id,
                                    .settings = settings,
                                    .events = &events,
                                    .events_ctx = log};
    log->storage = *storage;
    log->disk = broker_disk_find(part->broker, storage->name);

    int rc = log_create(log, &args, &state, err);
    if (log->store == NULL) {
        free(log);
        *out = NULL;
    }

    return rc;
}

/* Acknowledgements also wait for a sync if a change that is not applied yet requests that.
 * @thread strand    @locks part->mu held */
static void publish_acks_need_sync(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct topic_config *next = part->config.next;

    bool needed = broker_acks_need_sync(part, &part->config.values) ||
                  (next != NULL && broker_acks_need_sync(part, next));
    atomic_store(&part->live.acks_need_sync, needed);
}

void broker_log_switch(struct broker_log *log)
{
    struct broker_partition *part = log->part;
    struct broker_log *old = part->log;
    struct sti_storage_settings settings;
    struct sti_err err;

    pthread_mutex_lock(&part->mu);
    STI_ASSERT(broker_appends_are_paused(&part->append_pauses) && !part->append.active);
    part->log = broker_log_ref(log);
    part->storage = log->storage;
    publish_acks_need_sync(part);
    broker_partition_set_disk(part, log->disk);
    atomic_store(&old->is_copy, true);
    atomic_store(&log->is_copy, false);

    if (broker_is_corrupt(part)) { /* found during the last step, and only in the old copy */
        broker_corruption_ended(part);
    }
    pthread_mutex_unlock(&part->mu);

    broker_log_put(old);
    (void)broker_storage_settings(part, &settings); /* some depend on the disk */
    (void)log->vt->configure(log->store, &settings, NULL);

    /* Send the events that were ignored while the log was a copy. */
    struct sti_storage_state state = broker_log_state(log);
    sti_err_set(&err, STI_E_IO, "storage %s failed at the end of a move", log->storage.name);

    if ((state.flags & STI_STORAGE_STATE_DAMAGED) != 0) {
        on_corruption(log, &err);
    } else if ((state.flags & STI_STORAGE_STATE_POISONED) != 0) {
        on_failed(log, &err);
    } else {
        on_synced(log, state.synced_end);
    }

    broker_replication_notify(part);
}

/* Set the storage instance and the disk of the partition. @return as broker_location_find */
static int bind_storage(struct broker_partition *part, const struct sti_storage_open *args,
                        struct sti_err *err)
{
    struct sti_binding storage;
    int rc = broker_location_find(part, args, &storage, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct broker_disk *disk = broker_disk_find(part->broker, storage.name);
    if (disk == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "a reload is adding storage %s", storage.name);
    }
    broker_partition_set_disk(part, disk);

    pthread_mutex_lock(&part->mu);
    part->storage = storage;
    publish_acks_need_sync(part);
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

static int open_storage(struct broker_partition *part, struct broker_log *log,
                        struct sti_storage_state *state, struct sti_err *err)
{
    struct sti_partition_id id = broker_partition_id(part);
    struct sti_storage_settings settings;
    struct sti_storage_open args = {.struct_size = sizeof args,
                                    .id = &id,
                                    .settings = &settings,
                                    .events = &events,
                                    .events_ctx = log,
                                    .epoch_end = epoch_limit(part)};

    int rc = bind_storage(part, &args, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_disk_check_usable(part->disk, err);
    if (rc != STI_OK) {
        return rc;
    }

    part->health.missing = false;
    (void)broker_storage_settings(part, &settings);
    log->storage = part->storage;
    log->disk = part->disk;

    if (part->open.create) {
        rc = take_disk_space(part, err);
        if (rc == STI_OK) {
            rc = log_create(log, &args, state, err);
            if (rc != STI_E_ALREADY_EXISTS) {
                return rc;
            }
        }
    }

    /* Even with open.create, the log may exist from before a restart. It then needs no space. */
    int refusal = rc;
    struct sti_err reason = *err;
    rc = log_open(log, &args, /* flags */ 0, state, err);
    if (rc != STI_E_NOT_FOUND) {
        return rc;
    }

    if (part->open.create) { /* the disk is full, or the existing log belongs to another topic */
        *err = reason;
        return refusal;
    }

    /* Such storage is empty after every restart. Elsewhere, a new log would hide the loss. */
    if (!broker_is_durable(&log->storage)) {
        return log_create(log, &args, state, err);
    }

    part->health.missing = true;
    const char *advice = "restore the folder, or delete the topic";
    if (part->role->replica_count > 1) {
        advice = "it is copied when another replica leads";
    }

    reason = *err;
    return sti_err_set(err, STI_E_DATA_LOSS, "%s-%d: its data is missing on storage %s%s%.100s; %s",
                       part->topic, part->index, part->storage.name,
                       reason.msg[0] != '\0' ? ": " : "", reason.msg, advice);
}

/* Return the number of offsets from the first corruption to the end of a log whose last batch is
 * corrupted, or else 0. */
static int64_t count_unreadable(struct broker_log *log, const struct sti_storage_state *state)
{
    const struct sti_storage *vt = log->vt;
    struct sti_batch_header header;
    struct sti_err err;
    int64_t from;
    int64_t to;

    if (!STI_IFACE_HAS(vt, damage) || vt->damage(log->store, &from, &to) != STI_OK) {
        return 0;
    }
    if (broker_read_header(log, state->written_end - 1, &header, &err) != STI_E_DATA_LOSS) {
        return 0;
    }
    return state->written_end - from;
}

/* A log that is missing, or whose end is corrupted, has lost its newest records and their epoch. So
 * it must not lead while another replica may have them. `rc` is the result of open_storage. */
static void check_log_end(struct broker_partition *part, int rc, struct broker_log *log,
                          const struct sti_storage_state *state)
{
    bool corrupt = rc == STI_E_DATA_LOSS && part->role->replica_count > 1;
    int64_t unreadable = 0;
    if (corrupt && log != NULL) {
        unreadable = count_unreadable(log, state);
    }

    pthread_mutex_lock(&part->mu);
    part->health.unreadable = unreadable;
    if (corrupt && (log == NULL || unreadable > 0)) {
        part->records_lost = true;
    }
    pthread_mutex_unlock(&part->mu);
}

/* Publish the opened log and its offsets to readers. A high watermark from before a reopen, or from
 * the checkpoint, is kept so that it does not move back. If the log now ends below it, readable
 * records were lost. */
static void load_offsets(struct broker_partition *part, struct broker_log *log,
                         const struct sti_storage_state *state)
{
    bool compacted = part->broker->clustered && atomic_load(&part->live.compacts);
    if (compacted) {
        broker_compacted_load(log); /* followers ask for it */
    }

    pthread_mutex_lock(&part->mu);
    broker_compacted_on_open(part, state, compacted);
    int32_t loss = part->role->loss_epoch;

    /* The old watermark is invalid if the log has passed an accepted data loss since then. */
    bool loss_applied = state->last_epoch >= loss && part->offsets.last_epoch < loss;
    int64_t high = loss_applied ? 0 : broker_high_watermark(part);

    /* The cluster relies on what this replica has confirmed, so it must learn of a shorter log. */
    bool shorter = state->written_end < high || state->written_end < broker_log_end(part);
    bool may_be_shorter =
        (state->flags & STI_STORAGE_STATE_MAYBE_SHORT) != 0 && part->role->replica_count > 1;
    if ((shorter || may_be_shorter) && part->broker->clustered) {
        part->records_lost = true;
    }

    /* Consumers may have read the lost records. Only a new epoch lets them notice that. */
    if (high > state->written_end) {
        part->health.lost_epoch = part->role->leader_epoch;
        high = state->written_end;
    }

    part->log = log;
    broker_activity_progress(part); /* appends may wait behind many opens */
    atomic_store(&part->offsets.local_start, state->log_start);
    atomic_store(&part->offsets.written_end, state->written_end);

    /* on_synced may already have stored a later offset. */
    if (state->synced_end > atomic_load(&part->offsets.synced_end)) {
        atomic_store(&part->offsets.synced_end, state->synced_end);
    }

    atomic_store(&part->offsets.high_watermark, MAX(high, state->log_start));
    atomic_store(&part->offsets.high_known, part->role->replica_count == 1);
    broker_readers_rewind(&part->readers);
    part->append.next_offset = state->written_end;

    /* With -1, the open does not count as a change that the epoch checkpoint lacks. */
    part->offsets.last_epoch = -1;
    broker_epochs_changed(part, state->last_epoch);
    broker_arrivals_on_open(part);
    pthread_mutex_unlock(&part->mu);

    broker_watermarks_schedule(part->broker);
    broker_producers_opened(part, state);
}

/* True if the log of a standalone node is newer than its metadata. The epochs of the log are then
 * marked as lost, so that new records get a higher one.
 * @param unused  the current epoch was raised at this start, so no batch should have it */
static bool metadata_is_outdated(struct broker_partition *part, bool unused)
{
    int64_t ahead = (int64_t)part->offsets.last_epoch - part->role->leader_epoch;
    bool outdated = !part->broker->clustered && ahead >= (unused ? 0 : 1) &&
                    part->offsets.last_epoch < epoch_limit(part);
    if (outdated) {
        part->health.lost_epoch = part->offsets.last_epoch;
        sti_log(part->broker->host, STI_LOG_WARN, "epoch_outdated",
                "the metadata is older than the log of a partition: its leader epoch is raised",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("epoch", part->role->leader_epoch),
                STI_F_INT("log_epoch", part->offsets.last_epoch));
    }
    return outdated;
}

/* True if the partition was closed before its open has run. The log of a new topic is created even
 * during a shutdown, because a client waits for it. */
static bool open_is_cancelled(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    bool closed = part->state == BROKER_PART_CLOSED && (!part->open.create || part->close.remove);
    pthread_mutex_unlock(&part->mu);
    return closed;
}

static void log_open_result(struct broker_partition *part, int rc,
                            const struct sti_storage_state *state, const struct sti_err *err)
{
    const struct sti_host *host = part->broker->host;

    if (rc != STI_OK && rc != STI_E_CANCELLED) {
        sti_log(host, STI_LOG_ERROR, "partition_offline", err->msg, STI_F_STR("topic", part->topic),
                STI_F_INT("partition", part->index), STI_F_STR("code", sti_status_name(rc)));
    } else if (rc == STI_OK && (state->flags & STI_STORAGE_STATE_MAYBE_SHORT) != 0) {
        sti_log(host, STI_LOG_ERROR, "records_may_be_lost",
                "acknowledged records may be missing at the end of this replica",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("end", state->written_end));
    } else if (rc == STI_OK && state->truncated_bytes > 0) {
        sti_log(host, STI_LOG_WARN, "tail_cut", "cut off an unfinished write at the end of the log",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_UINT("bytes", state->truncated_bytes), STI_F_INT("end", state->written_end));
    }
}

static int open_all(struct broker_partition *part, struct sti_storage_state *state,
                    struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct broker_log *log = log_new(part, /* is_copy */ false);

    int rc = open_storage(part, log, state, err);
    if (log->store == NULL) {
        free(log);
        log = NULL;
    }

    /* A corrupted log is open in spite of the error, so that it can be read and refetched. */
    check_log_end(part, rc, log, state);
    if (log != NULL) {
        struct sti_err later; /* only the first error is reported */
        int later_rc = broker_remote_open(part, log, state, rc == STI_OK ? err : &later);
        if (rc == STI_OK) {
            rc = later_rc;
        }

        load_offsets(part, log, state);
        later_rc = broker_replication_open(part, rc == STI_OK ? err : &later);
        if (rc == STI_OK) {
            rc = later_rc;
        }

        part->open.create = false; /* from now on a missing log means data loss */
    }

    if (rc != STI_OK) {
        return rc;
    }

    /* Without the new epochs, appends could reuse the offsets of lost records unnoticed. */
    bool durable = broker_is_durable(&part->storage);
    rc = broker_epoch_bump_check(part->broker, durable, err);
    if (rc != STI_OK) {
        (void)sti_err_wrap(err, rc, "%s-%d takes no appends", part->topic, part->index);
    }
    return rc;
}

/* End an open with the state ONLINE or OFFLINE. Queued batches are appended, or fail with `reason`.
 * @thread strand; after an epoch bump, that of the metadata plugin */
static void open_finish(struct broker_partition *part, int state, const struct sti_err *reason)
{
    struct broker_batch *failed = NULL;
    struct sti_err lost;
    bool poisoned = false;

    /* A close may have come in the meantime, and that state is final. */
    pthread_mutex_lock(&part->mu);
    if (part->state == BROKER_PART_OPENING) {
        struct sti_err found;
        broker_partition_offline_reason(part, &found);
        broker_partition_set_state(part, state, reason);

        if (state != BROKER_PART_ONLINE) {
            failed = broker_batches_take(&part->append.queue);
        } else if (part->records_lost && part->leads && part->role->replica_count > 1) {
            /* New records would make this log look newer than a complete one. */
            failed = broker_batches_take(&part->append.queue);
            (void)broker_records_lost_error(part, &lost);
            reason = &lost;
        }

        broker_append_post(part);
        poisoned = part->poisoned;
        if (state == BROKER_PART_ONLINE && (part->corrupt || poisoned)) {
            /* Storage failed during the open. The append reports that to the queued batches. */
            broker_partition_set_state(part, BROKER_PART_OFFLINE, &found);
        }

        if (part->records_lost) {
            broker_failure_report(part);
        }
        if (part->leads) {
            broker_verification_post(part);
        }
    }

    bool needs_snapshot = broker_awaits_remote_end(part) || broker_remote_snapshot_is_missing(part);
    bool moves = broker_must_move(part);
    pthread_mutex_unlock(&part->mu);

    /* An interrupted move may have left a second copy, which must be removed. */
    struct broker_location location;
    if (!moves && broker_location_get(part->broker, part->topic_id, part->index, &location)) {
        moves = location.other[0] != '\0';
    }
    if (moves) {
        part->broker->partitions->callbacks->schedule_moves(part->broker, 0);
    }
    if (poisoned) {
        part->broker->partitions->callbacks->schedule_recovery(part->broker);
    }
    if (needs_snapshot) {
        part->broker->partitions->callbacks->remote_changed(part, /* attach */ false);
    }

    broker_batches_complete(failed, reason->code, reason);
    broker_wake_fetches(part, BROKER_WAKE_ALL);
    part->broker->partitions->callbacks->role_changed(part);
    broker_retention_post(part);
}

void broker_reopen_free(struct broker_reopen *attempt)
{
    struct broker_partition *part = attempt->part;

    free(attempt);

    pthread_mutex_lock(&part->mu);
    part->health.reopen_posted = false;
    pthread_mutex_unlock(&part->mu);
    broker_partition_unref(part);
}

/* Finish a reopen or an epoch bump with the status `rc`, and free the attempt. */
static void reopen_end(struct broker_reopen *attempt, int rc, const struct sti_err *err)
{
    struct broker_partition *part = attempt->part;
    struct broker *broker = part->broker;

    pthread_mutex_lock(&part->mu);
    if (rc == STI_OK) {
        part->health.unsaved = part->poisoned;
    }

    broker_retry_backoff(part, rc != STI_OK);
    pthread_mutex_unlock(&part->mu);

    open_finish(part, rc == STI_OK ? BROKER_PART_ONLINE : BROKER_PART_OFFLINE, err);
    broker_offline_report(broker);

    if (rc == STI_OK) {
        sti_metric_add(broker->metrics.reopened, 1);
        sti_log(broker->host, STI_LOG_INFO, "partition_reopened", "the partition is online again",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("end", broker_log_end(part)));
    } else if (rc == STI_E_DATA_LOSS && broker->clustered) {
        broker->partitions->callbacks->schedule_recheck(broker); /* the log may be missing */
    }

    broker_reopen_free(attempt);
}

/* The result of bump_begin. @thread of the metadata plugin */
static void bump_done(struct broker_proposal *proposal, int status, const struct sti_err *err)
{
    struct broker_reopen *attempt = STI_CONTAINER_OF(proposal, struct broker_reopen, proposal);
    struct sti_err reason = *err;

    if (status == STI_OK) {
        pthread_mutex_lock(&attempt->part->mu);
        attempt->part->records_lost = false; /* the loss is reported */
        pthread_mutex_unlock(&attempt->part->mu);
    } else {
        (void)sti_err_wrap(&reason, status, "%s-%d: its leader epoch could not be raised",
                           attempt->part->topic, attempt->part->index);
    }
    reopen_end(attempt, status, &reason);
}

/* Propose a new leader epoch, because records were lost that consumers or followers may have read.
 * In a cluster, the controller may elect another leader. */
static void bump_begin(struct broker_reopen *attempt)
{
    struct broker_partition *part = attempt->part;
    int32_t by = part->health.lost_epoch - part->role->leader_epoch + 1;
    size_t len = 0;
    uint8_t *command;

    if (part->broker->clustered) {
        command = broker_failure_encode(part, part->role->partition_epoch, CATALOG_MAY_LACK_RECORDS,
                                        &len);
    } else {
        const uint8_t *id = part->topic_id;
        command = catalog_encode_recovery_bump(&id, 1, by, &len);
    }

    attempt->proposal.done = bump_done;
    broker_propose(part->broker, &attempt->proposal, STI_PROPOSAL_FREES_SPACE, command, len);
}

/* Raise the leader epoch above health.lost_epoch, and then finish the open. */
static void open_bump_epoch(struct broker_partition *part)
{
    struct broker_reopen *attempt = xcalloc(1, sizeof *attempt);

    attempt->part = part;
    broker_partition_ref(part);

    pthread_mutex_lock(&part->mu);
    part->health.reopen_posted = true;
    pthread_mutex_unlock(&part->mu);

    /* The periodic task retries if the command fails. */
    part->broker->partitions->callbacks->schedule_recovery(part->broker);
    bump_begin(attempt);
}

void broker_open_again(struct broker_reopen *attempt)
{
    struct broker_partition *part = attempt->part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_err err;

    sti_err_clear(&err);
    int rc = open_all(part, &state, &err);
    if (rc == STI_OK) {
        (void)metadata_is_outdated(part, /* unused */ false);
    }

    log_open_result(part, rc, &state, &err);

    /* A leader needs the new epoch before its next append. A follower reports in open_finish. */
    bool lost;
    if (part->broker->clustered) {
        lost = part->records_lost && part->leads;
    } else {
        lost = part->health.lost_epoch >= part->role->leader_epoch;
    }

    if (rc == STI_OK && lost) {
        bump_begin(attempt);
    } else {
        reopen_end(attempt, rc, &err);
    }
}

void broker_open_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct broker_partition, open.task);
    struct broker *broker = part->broker;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_err err;
    int rc;

    sti_err_clear(&err);
    if (open_is_cancelled(part)) {
        rc = sti_err_set(&err, STI_E_CANCELLED, "%s-%d was closed before it was opened",
                         part->topic, part->index);
    } else {
        rc = open_all(part, &state, &err);
    }

    bool bumping = rc == STI_OK && metadata_is_outdated(part, broker->partitions->epoch_bump.all);
    if (bumping) {
        open_bump_epoch(part);
    }

    log_open_result(part, rc, &state, &err);
    if (!bumping) { /* otherwise bump_done finishes the open */
        open_finish(part, rc == STI_OK ? BROKER_PART_ONLINE : BROKER_PART_OFFLINE, &err);
    }

    bool failed = rc != STI_OK && rc != STI_E_CANCELLED;
    if (failed) {
        broker->partitions->callbacks->schedule_recovery(broker);
        broker_offline_report(broker); /* first, so that /ready always lists the partition */
    }

    broker_open_queue_finish(part, failed, state.truncated_bytes);
    broker->partitions->callbacks->settled(part->parent, part, /* closed */ false, rc, &err);
}

/* ---- closing ------------------------------------------------------------------------------- */

/* Take the log away from the partition. Returns false if it still has users. */
static bool retire_log(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(broker_is_closing(part) && !part->append.active);
    struct broker_log *log = part->log;
    part->log = NULL;
    pthread_mutex_unlock(&part->mu);

    /* It was never open, or this is the second run of the close, after the last user. */
    if (log == NULL) {
        return true;
    }

    part->close.log = log;
    return broker_log_retire(log, &part->close.task);
}

void broker_partition_fail_all(struct broker_partition *part, bool closed)
{
    STI_ASSERT_ON_STRAND(&part->strand);

    /* Batches that wait for their coordinator return to the queue, and fail with it. */
    pthread_mutex_lock(&part->mu);
    broker_verification_resume(part);
    struct broker_batch *queued = broker_batches_take(&part->append.queue);
    bool moved = part->close.moved;
    bool remove = part->close.remove && !moved;
    pthread_mutex_unlock(&part->mu);

    if (remove) {
        broker_partition_fail_acks(part, STI_E_UNKNOWN_TOPIC, "is being deleted");
        broker_batches_fail(part, queued, STI_E_UNKNOWN_TOPIC, "is being deleted");
    } else {
        if (closed) { /* after a reassignment, the role change has failed them */
            broker_partition_fail_acks(part, STI_E_TIMED_OUT,
                                       "was closed before the acknowledgement, since this node "
                                       "is stopping; the records may be stored");
        }

        const char *why = moved ? "was moved to other nodes" : "is closed: this node is stopping";
        broker_batches_fail(part, queued, STI_E_UNAVAILABLE, why);
    }

    broker_wake_fetches(part, BROKER_WAKE_ALL);
}

static void log_close_result(struct broker_partition *part, int rc, const struct sti_err *err)
{
    if (rc != STI_OK) {
        sti_log(part->broker->host, STI_LOG_ERROR, "partition_close_failed", err->msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(rc)));
    }
}

void broker_close_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct broker_partition, close.task);
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct sti_host *host = part->broker->host;
    struct sti_err err;
    int rc = STI_OK;

    sti_err_clear(&err);
    if (!retire_log(part)) {
        return; /* the last broker_log_put posts this task again */
    }

    broker_verification_clear(part);
    broker_producers_close(part, part->close.remove ? NULL : part->close.log);

    if (part->close.log != NULL) {
        if (!part->close.remove) {
            broker_epochs_save(part, part->close.log);
        }
        rc = broker_log_close(part->close.log, part->close.remove, &err);
        part->close.log = NULL;
        log_close_result(part, rc, &err);
    }

    part->close.done = true;

    /* Close replication after storage, because storage events call into replication. */
    pthread_mutex_lock(&part->mu);
    struct sti_replication_partition *repl = part->repl;
    part->repl = NULL;
    part->broker->partitions->callbacks->forget_move(part);
    broker_activity_progress(part);

    /* Records may be lost, so this shutdown must not count as a clean one. */
    if (!part->close.remove && (rc != STI_OK || part->health.unsaved)) {
        atomic_store(&part->broker->partitions->unsaved, true);
    }
    pthread_mutex_unlock(&part->mu);

    if (repl != NULL) {
        broker_replication(part->broker)->close(repl);
    }

    /* No acknowledgement can come any more. */
    broker_partition_fail_all(part, /* closed */ true);

    if (part->close.remove) {
        /* An error of the close does not matter, because the log is deleted. */
        sti_err_clear(&err);
        rc = broker_location_remove_all(part, &err);
        log_close_result(part, rc, &err);
    }

    /* The broker may be freed after this call. */
    part->broker->partitions->callbacks->settled(part->parent, part, /* closed */ true, rc, &err);
    part->parent = NULL;
    host->strand_fini(host->ctx, &part->strand);
    broker_partition_unref(part); /* the strand's reference */
}

/* ---- configuration changes ------------------------------------------------------------------- */

void broker_settings_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct broker_partition, config.task);
    STI_ASSERT_ON_STRAND(&part->strand);
    struct broker *broker = part->broker;
    struct sti_storage_settings settings;
    struct sti_err err;

    pthread_mutex_lock(&part->mu);
    part->config.posted = false;

    if (part->config.next != NULL) {
        if (strcmp(part->config.values.storage, part->config.next->storage) != 0) {
            broker->partitions->callbacks->forget_move(part);
            broker->partitions->callbacks->schedule_moves(broker, 0);
        }
        part->config.values = *part->config.next;
    }

    struct broker_log *log = part->log;
    pthread_mutex_unlock(&part->mu);

    if (log == NULL) {
        /* Nothing can be written, so nothing waits for a sync. */
        atomic_store(&part->live.acks_need_sync, broker_acks_need_sync(part, &part->config.values));
        return;
    }

    (void)broker_storage_settings(part, &settings);
    int rc = log->vt->configure(log->store, &settings, &err);
    if (rc != STI_OK) {
        sti_log(broker->host, STI_LOG_ERROR, "partition_settings_refused", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
        return;
    }

    broker_retention_post(part);

    pthread_mutex_lock(&part->mu);
    publish_acks_need_sync(part);
    pthread_mutex_unlock(&part->mu);
    broker_replication_notify(part); /* batches may no longer need to wait for a sync */
}
