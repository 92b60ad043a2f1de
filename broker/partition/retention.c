/* retention.c -- deletes old segments by size and by age, and deletes records on request.
 *
 * A task on the strand checks the oldest segment, and deletes it if it has expired. The task then
 * posts itself again, so that appends can run in between. It is posted after the open, after a
 * configuration change, every retention_check_interval_ms, and more often while disk space is low
 * (limits/diskspace.c).
 *
 * The age of a segment counts from its newest timestamp or its arrival (age/), whichever is later.
 * A timestamp in the future does not count, or it would keep all later segments too.
 * Only the leader applies the retention settings; a follower adopts the leader's log start offset.
 * Deletion stops at the first transaction that has no marker (broker_deletable_end). The active
 * segment is deleted only by age, so that records expire even if the topic is idle. For the same
 * reason, every replica of a compacted topic closes an active segment that is too old.
 *
 * In a tiered partition, broker/tiering applies the retention settings to the remote log. Each
 * replica here deletes what lies below its remote snapshot (remote.h): by the local settings, on a
 * low disk, and if it is corrupted.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"
#include "broker/partition/waits.h"

/* A step of a deletion on request ends when it has reached one of these. */
enum { STEP_SEGMENTS = 32, STEP_BYTES = 256 << 20 };

/* Records count as late if they are kept this long after their timestamps have expired. */
enum { LATE_MS = 3600000 };

enum { FIRST_CHECK_US = 4000000 }; /* after the start */

/* The limits of a log; -1: none. */
struct keep {
    int64_t ms, bytes;
    bool is_local; /* the object store has the records, so their arrival does not matter */
};

enum { LOCAL_AS_TOTAL = -2 }; /* as local.retention.bytes: use retention.bytes */

/* ---- one partition ------------------------------------------------------------------------- */

/* True if the oldest segment must be deleted. *end receives its end offset.
 * @param state  must be read before this call, so that it excludes a concurrent append
 * @thread strand */
static bool oldest_is_expired(struct broker_partition *part, struct broker_log *log,
                              const struct sti_storage_state *state, struct keep keep, int64_t *end)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    int64_t newest_ms;
    uint64_t bytes;
    int rc = log->vt->segment(log->store, 0, end, &bytes, &newest_ms);
    bool is_active = rc != STI_OK; /* the log has only one segment */

    if (is_active) {
        *end = state->written_end;
        newest_ms = state->max_timestamp;
    }

    if (state->bytes == 0) {
        return false;
    }

    /* As in Kafka, a segment goes only if the rest of the log still reaches the limit. */
    if (!is_active && keep.bytes >= 0 && state->bytes - bytes >= (uint64_t)keep.bytes) {
        return true;
    }

    /* A clock that has jumped forward would expire everything. */
    int64_t now_ms = keep.ms < 0 ? -1 : broker_clock_reached(part->broker);
    if (now_ms < 0) {
        return false;
    }

    bool is_future = broker_clock_is_future(part->broker, newest_ms);
    if (!is_future && newest_ms >= now_ms - keep.ms) {
        return false;
    }

    if (is_future || !keep.is_local) {
        newest_ms = broker_age_basis_ms(log, *end, newest_ms);
    }

    /* Without an arrival, a clock in 1970 or an old storage plugin may leave no plausible time. */
    return newest_ms >= STI_TIMESTAMP_MS_MIN && newest_ms < now_ms - keep.ms;
}

/* Return the bytes that a leader keeps only because they arrived late. @thread strand */
static uint64_t late_bytes(struct broker_partition *part, struct broker_log *log)
{
    const struct topic_config *values = &part->config.values;
    const struct sti_storage_state state = broker_log_state(log);
    int64_t end = state.log_start;
    int64_t newest_ms;
    uint64_t sum = 0;
    uint64_t bytes;

    int64_t now_ms = broker_clock_reached(part->broker);
    if (!part->leads || values->tiered != 0 || !topic_config_deletes(values) ||
        values->retention_ms < 0 || now_ms < values->retention_ms) {
        return 0;
    }

    int64_t expired_ms = now_ms - values->retention_ms;
    int64_t late_ms =
        expired_ms - LATE_MS - part->broker->partitions->conf->retention_check_interval_ms;

    while (end < state.written_end) {
        bool is_first = end == state.log_start;
        if (log->vt->segment(log->store, end, &end, &bytes, &newest_ms) != STI_OK) {
            end = state.written_end;
            bytes = state.bytes - MIN(sum, state.bytes);
            newest_ms = state.max_timestamp;
        }

        /* An open transaction may keep expired records too. */
        if (newest_ms >= late_ms || (is_first && broker_arrival_read_ms(log, end) < expired_ms)) {
            break;
        }
        sum += bytes;
    }
    return sum;
}

/* Move the log start offset forward to `start`. @thread strand */
static int move_start(struct broker_partition *part, struct broker_log *log, int64_t start,
                      struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    int rc = log->vt->trim(log->store, start, err);
    if (rc == STI_E_DISK_FULL && part->disk != NULL) {
        atomic_store(&part->disk->trim_failed, true); /* retention tries again soon */
    }

    if (rc != STI_OK) {
        return rc;
    }

    pthread_mutex_lock(&part->mu);
    broker_activity_progress(part); /* appends may wait behind many trims */
    pthread_mutex_unlock(&part->mu);

    atomic_store(&part->offsets.local_start, broker_log_state(log).log_start);
    broker_replication_notify(part); /* followers of an idle partition need the new start too */
    broker_wake_fetches(part, BROKER_WAKE_RECORDS); /* and so do watches */
    return STI_OK;
}

/* Return the next log start offset on the way to `start`, or -1 if it stays. It moves by one
 * segment at a time. */
static int64_t step_towards(struct broker_partition *part, struct broker_log *log,
                            const struct sti_storage_state *state, int64_t start)
{
    int64_t high = broker_high_watermark(part);
    int64_t newest_ms;
    int64_t end;
    uint64_t bytes;

    start = MIN(start, high);
    start = MIN(start, state->written_end); /* the log may be restarting below the watermark */
    int rc = log->vt->segment(log->store, 0, &end, &bytes, &newest_ms);
    if (start <= state->log_start) {
        return -1;
    }

    /* The call fails if only the active segment is left. */
    return rc == STI_OK ? MIN(end, start) : start;
}

/* Return the end of the last segment of the first corrupted range, or -1 if none is known. */
static int64_t corruption_end(struct broker_log *log, const struct sti_storage_state *state)
{
    const struct sti_storage *vt = log->vt;
    int64_t from;
    int64_t to;
    int64_t end;
    int64_t newest_ms;
    uint64_t bytes;

    if (!STI_IFACE_HAS(vt, damage) || vt->damage(log->store, &from, &to) != STI_OK) {
        return -1;
    }

    if (vt->segment(log->store, to - 1, &end, &bytes, &newest_ms) != STI_OK) {
        return state->written_end; /* the range ends in the active segment */
    }
    return end;
}

/* Delete the corrupted part of a log, if it ends at or below `limit`. @thread strand */
static void drop_corruption(struct broker_partition *part, struct broker_log *log,
                            const struct sti_storage_state *state, int64_t limit)
{
    int64_t end = corruption_end(log, state);
    if (end <= state->log_start || end > limit) {
        return;
    }
    if (move_start(part, log, end, NULL) != STI_OK) {
        return;
    }

    sti_log(part->broker->host, STI_LOG_WARN, "damage_trimmed",
            "deleted corrupted segments, whose records the object store has",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("log_start", end));

    pthread_mutex_lock(&part->mu);
    if (broker_is_corrupt(part)) {
        broker_corruption_ended(part);
    }
    pthread_mutex_unlock(&part->mu);
}

/* Return the next local start offset of a replica that may delete the records below `limit`, or -1
 * if it stays. @thread strand */
static int64_t tiered_start(struct broker_partition *part, struct broker_log *log,
                            const struct sti_storage_state *state, int64_t limit)
{
    const struct topic_config *values = &part->config.values;
    int64_t end = step_towards(part, log, state, MIN(broker_log_start(part), limit));

    int64_t bytes = values->local_retention_bytes;
    if (broker_disk_is_tight(part->disk)) {
        bytes = 0; /* keep no closed segment that the object store has */
    } else if (bytes == LOCAL_AS_TOTAL) {
        bytes = values->retention_bytes;
    }

    /* Records below the log start are deleted whatever the local settings say. */
    if (end >= 0) {
        return end;
    }

    const struct keep keep = {topic_config_local_ms(values), bytes, .is_local = true};
    bool expired = oldest_is_expired(part, log, state, keep, &end);
    return expired && end <= MIN(limit, broker_high_watermark(part)) ? end : -1;
}

/* Apply retention to the records of a leader whose uploads are stopped. The log start is in the
 * cluster state, so this is a deletion like that of a client. @thread strand */
static void expire_without_upload(struct broker_partition *part, struct broker_log *log,
                                  const struct sti_storage_state *state)
{
    const struct topic_config *values = &part->config.values;
    struct sti_err err;
    int64_t end;

    pthread_mutex_lock(&part->mu);
    bool stopped = part->leads && broker_uploads_are_stopped(part);

    /* By time, the uploaded records must expire first. */
    int64_t keep_ms = broker_remote_committed(part)->bytes == 0 ? values->retention_ms : -1;
    pthread_mutex_unlock(&part->mu);

    if (!stopped) {
        return;
    }

    const struct keep keep = {.ms = keep_ms, .bytes = values->retention_bytes};
    bool expired = oldest_is_expired(part, log, state, keep, &end);
    if (expired && end <= broker_deletable_end(part)) {
        (void)broker_wait_offset_set(part, BROKER_WAIT_DELETE, &end, &err);
    }
}

/* The offset below which a replica may delete its local records, or -1; and what sets it. */
struct trim_limit {
    enum { BY_UPLOAD, BY_LEADER, BY_TRANSACTIONS } by;
    int64_t offset;
};

/* @thread strand */
static struct trim_limit trim_limit(struct broker_partition *part)
{
    struct trim_limit limit = {BY_TRANSACTIONS, -1};

    pthread_mutex_lock(&part->mu);
    const Streamit__Internal__RemoteState *snapshot = broker_remote_snapshot(part);

    if (broker_has_remote(part) || (part->leads && broker_is_tiered(part))) {
        limit.by = BY_UPLOAD;

        /* The snapshot has the epochs and producers of the records below its end. */
        if (snapshot != NULL && snapshot->end <= broker_remote_committed(part)->end) {
            limit.offset = snapshot->end;
        }
    } else if (!part->leads) {
        limit = (struct trim_limit){BY_LEADER, part->offsets.leader_start};
    }
    pthread_mutex_unlock(&part->mu);

    /* broker_deletable_end takes the lock itself. */
    if (limit.by == BY_TRANSACTIONS && topic_config_deletes(&part->config.values)) {
        limit.offset = broker_deletable_end(part);
    }
    return limit;
}

/* Return the next log start offset, or -1 if it stays. @thread strand */
static int64_t next_start(struct broker_partition *part, struct broker_log *log,
                          const struct sti_storage_state *state)
{
    const struct topic_config *values = &part->config.values;
    struct trim_limit limit = trim_limit(part);
    int64_t end;

    if (limit.by == BY_LEADER) {
        return step_towards(part, log, state, limit.offset);
    }

    if (limit.by == BY_UPLOAD) {
        expire_without_upload(part, log, state);
        if (broker_partition_snapshot(part).offline_code == STI_E_DATA_LOSS) {
            drop_corruption(part, log, state, limit.offset);
        }
        return tiered_start(part, log, state, limit.offset);
    }

    if (limit.offset < 0) {
        return -1;
    }

    const struct keep keep = {.ms = values->retention_ms, .bytes = values->retention_bytes};
    bool expired = oldest_is_expired(part, log, state, keep, &end);
    return expired && end <= limit.offset ? end : -1;
}

/* Delete the oldest segment if it has expired. Returns true if it was deleted. @thread strand */
static bool drop_oldest(struct broker_partition *part, struct broker_log *log)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct sti_host *host = part->broker->host;
    struct sti_err err;
    struct sti_storage_state before = broker_log_state(log);

    int64_t start = next_start(part, log, &before);
    if (start < 0) {
        return false;
    }

    if (move_start(part, log, start, &err) != STI_OK) {
        sti_log(host, STI_LOG_ERROR, "retention_failed", err.msg, STI_F_STR("topic", part->topic),
                STI_F_INT("partition", part->index));
        return false;
    }

    struct sti_storage_state after = broker_log_state(log);
    if (after.bytes >= before.bytes) {
        /* Storage has freed nothing yet. The next check retries, but a follower must not wait. */
        return !part->leads && after.log_start > before.log_start;
    }

    sti_metric_add(part->broker->metrics.trimmed_segments, 1);
    sti_log(host, STI_LOG_INFO, "segment_expired", "deleted the oldest segment",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("log_start", after.log_start));
    return true;
}

/* Close the active segment if it is too old, in a compacted log or in a tiered one on a low disk.
 * @thread strand */
static void roll_if_idle(struct broker_partition *part, struct broker_log *log)
{
    const struct sti_storage *vt = log->vt;
    struct sti_err err;
    const struct topic_config *values = &part->config.values;

    /* Only closed segments can be compacted, or deleted by size. */
    bool rolls =
        topic_config_compacts(values) || (values->tiered != 0 && broker_disk_is_tight(part->disk));
    if (!rolls || !STI_IFACE_HAS(vt, roll)) {
        return;
    }

    if (vt->roll(log->store, &err) != STI_OK) {
        sti_log(part->broker->host, STI_LOG_ERROR, "retention_failed", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    }
}

/* Apply retention, expire producers, and save the epoch checkpoint. @thread strand */
static void retention_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct broker_partition, retention.task);

    pthread_mutex_lock(&part->mu);
    part->retention.posted = false;
    struct broker_log *log = broker_can_change(part) ? part->log : NULL;
    bool appending = part->append.active;
    bool remote_changed = broker_remote_take_change(part);
    pthread_mutex_unlock(&part->mu);

    if (remote_changed) {
        broker_replication_notify(part);
        broker_wake_fetches(part, BROKER_WAKE_RECORDS);
    }

    if (!appending) { /* no append can start while this task runs */
        broker_producers_expire(part);
    }

    if (log != NULL) {
        broker_epochs_save(part, log);
        broker_remote_snapshot_save(part);

        /* The segment settings of a tiered log depend on the free space. */
        struct sti_storage_settings settings;
        if (broker_storage_settings(part, &settings)) {
            (void)log->vt->configure(log->store, &settings, NULL);
        }
        if (!appending) {
            roll_if_idle(part, log);
            broker_deleted_transactions_forget(part, log);
        }

        /* Delete one segment in each run, so that appends can run in between. */
        if (drop_oldest(part, log)) {
            broker_retention_post(part);
        } else {
            broker_arrivals_update(part, log);
            broker_arrivals_set_late(part, late_bytes(part, log));
        }
    }

    broker_partition_unref(part);
}

/* ---- deletion on request --------------------------------------------------------------------- */

/* True if no replica that could be elected has records below `start`. @thread strand */
static bool start_is_replicated(struct broker_partition *part, int64_t start)
{
    const struct sti_replication *replication = broker_replication(part->broker);
    if (start == 0 || !STI_IFACE_HAS(replication, replicated_start)) {
        return true;
    }

    return part->repl != NULL && replication->replicated_start(part->repl) >= start;
}

/* Return the log start offset after the next step of a deletion from `start` up to `before`.
 * Appends wait for a step, and a long one would be taken for a hung disk. */
static int64_t step_end(struct broker_partition *part, int64_t start, int64_t before)
{
    const struct sti_storage *vt = part->log->vt;
    uint64_t sum = 0;
    uint64_t bytes;
    int64_t end;
    int64_t newest_ms;

    for (int i = 0; i < STEP_SEGMENTS && sum < STEP_BYTES && start < before; i++) {
        int rc = vt->segment(part->log->store, start, &end, &bytes, &newest_ms);
        if (rc != STI_OK || end <= start) {
            return before;
        }
        start = end;
        sum += bytes;
    }
    return MIN(start, before);
}

/* Check that records can be deleted from the log. @locks part->mu held */
static int check_open(const struct broker_partition *part, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (broker_can_change(part)) {
        return STI_OK;
    }

    broker_partition_offline_reason(part, err);
    if (err->code != STI_OK) {
        return err->code;
    }
    return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is not open", part->topic, part->index);
}

/* Check that the records below *offset may be deleted or uploaded, and resolve STI_OFFSET_LATEST.
 * @thread strand */
static int check_range(struct broker_partition *part, int64_t *offset, struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    int64_t stable = broker_deletable_end(part);
    int64_t before = *offset == STI_OFFSET_LATEST ? stable : *offset;
    int64_t high = broker_high_watermark(part);

    *offset = before;

    int rc = broker_role_check_leader(part, -1, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (stable < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "%s-%d is loading its transactions; try again",
                           part->topic, part->index);
    }

    if (!topic_config_deletes(&part->config.values)) {
        return sti_err_set(
            err, STI_E_PRECONDITION,
            "topic %s is compacted and keeps the last record of each key: delete a key "
            "with a null value, or set cleanup.policy=compact,delete",
            part->topic);
    }
    if (before < 0 || before > high) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s-%d: offset %lld is outside the log, which ends at %lld", part->topic,
                           part->index, (long long)before, (long long)high);
    }

    if (before > stable) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%.80s-%d: a transaction is open from offset %lld on: delete only the "
                           "records before it, or wait for its end",
                           part->topic, part->index, (long long)stable);
    }

    return STI_OK;
}

/* Check that a failover cannot bring back the records below `start`, which this leader has deleted.
 * Followers learn the new start with their next fetch. @thread strand */
static int check_followers(struct broker_partition *part, int64_t start, struct sti_err *err)
{
    if (start_is_replicated(part, start)) {
        return STI_OK;
    }

    int rc = sti_err_set(err, STI_E_NOT_ENOUGH_REPLICAS,
                         "%.60s-%d: the leader has deleted the records, but other replicas have "
                         "not, so a failover may bring them back; try again when they are in sync",
                         part->topic, part->index);
    broker_explain_deletion_wait(part, start, err);
    return rc;
}

/* Delete the records below *offset from a partition that is not tiered.
 * @return STI_E_WOULD_BLOCK if another step must follow @thread strand */
static int records_delete(struct broker_partition *part, int64_t *offset, struct sti_err *err)
{
    int64_t start = broker_local_start(part);
    int64_t before = *offset;
    int rc = STI_OK;

    if (before > start) {
        int64_t end = step_end(part, start, before);
        rc = move_start(part, part->log, end, err);
        if (rc == STI_OK && end < before) {
            return STI_E_WOULD_BLOCK;
        }
        if (rc == STI_OK) {
            sti_log(part->broker->host, STI_LOG_INFO, "records_deleted",
                    "a client has deleted the oldest records", STI_F_STR("topic", part->topic),
                    STI_F_INT("partition", part->index), STI_F_INT("log_start", before));
        }
    }

    *offset = broker_local_start(part);
    return rc == STI_OK ? check_followers(part, *offset, err) : rc;
}

/* Delete the records below *offset from a tiered partition. Its log start is in the cluster state,
 * so broker/tiering moves it. That start is gone when tiering is turned off, so the deletion is
 * complete only when the replicas have trimmed their logs too.
 * @return STI_E_TIMED_OUT until this replica has done that @thread strand */
static int tiered_delete(struct broker_partition *part, int64_t *offset, struct sti_err *err)
{
    int64_t before = *offset;
    int rc = broker_wait_offset_set(part, BROKER_WAIT_DELETE, offset, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Retention may keep moving the log start, so wait only for what the client has asked for. */
    if (broker_local_start(part) < before) {
        *offset = before;
        broker_retention_post(part);
        return sti_err_set(err, STI_E_TIMED_OUT,
                           "%.80s-%d: the deletion up to offset %lld is still in progress on the "
                           "disk of the leader",
                           part->topic, part->index, (long long)before);
    }

    rc = check_followers(part, before, err);
    if (rc != STI_OK) {
        *offset = before;
    }
    return rc;
}

static void deletion_run(struct sti_task *task)
{
    struct broker_deletion *deletion = STI_CONTAINER_OF(task, struct broker_deletion, task);
    struct broker_partition *part = deletion->part;
    struct sti_err err;

    sti_err_clear(&err);

    pthread_mutex_lock(&part->mu);
    int rc = check_open(part, &err); /* a reopen may have failed since the task was posted */
    bool tiered = broker_is_tiered(part);
    pthread_mutex_unlock(&part->mu);

    if (rc != STI_OK) {
        goto done;
    }
    if (deletion->uploads && !tiered) {
        rc = sti_err_set(&err, STI_E_PRECONDITION,
                         "topic %.150s is not tiered: set remote.storage.enable=true", part->topic);
        goto done;
    }

    rc = check_range(part, &deletion->offset, &err);
    if (rc != STI_OK) {
        goto done;
    }

    if (deletion->uploads) {
        rc = broker_wait_offset_set(part, BROKER_WAIT_UPLOAD, &deletion->offset, &err);
    } else if (tiered) {
        rc = tiered_delete(part, &deletion->offset, &err);
    } else {
        rc = records_delete(part, &deletion->offset, &err);
    }

done:
    if (rc == STI_E_WOULD_BLOCK) {
        /* The next step goes behind the appends that have waited, and keeps the reference. */
        broker_records_delete(part, deletion);
        return;
    }

    deletion->done(deletion, rc, &err);
    broker_partition_unref(part);
}

void broker_records_delete(struct broker_partition *part, struct broker_deletion *deletion)
{
    struct sti_err err;

    deletion->part = part;
    deletion->task.run = deletion_run;

    pthread_mutex_lock(&part->mu);
    int rc = check_open(part, &err);
    if (rc == STI_OK) { /* post under the lock, so that a later close runs after this task */
        broker_strand_post(part, &deletion->task);
    }
    pthread_mutex_unlock(&part->mu);

    if (rc != STI_OK) {
        deletion->done(deletion, rc, &err);
        broker_partition_unref(part);
    }
}

/* ---- all partitions ------------------------------------------------------------------------ */

void broker_retention_post(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);

    /* Retention also applies to a corrupted log that is offline. */
    if (broker_can_read(part) && !part->retention.posted) {
        part->retention.posted = true;
        part->retention.task.run = retention_run;
        /* Post under the lock, so that a later close runs after this task. */
        broker_partition_ref(part);
        broker_strand_post(part, &part->retention.task);
    }
    pthread_mutex_unlock(&part->mu);
}

static void post_if_on_disk(struct broker_partition *part, void *disk)
{
    if (disk == NULL || part->disk == disk) {
        broker_retention_post(part);
    }
}

void broker_retention_check_now(struct broker *broker, const struct broker_disk *disk)
{
    broker_table_visit(broker, post_if_on_disk, (void *)(uintptr_t)disk);
}

/* Return the time of the next periodic check. */
static uint64_t next_us(const struct broker *broker)
{
    return sti_now_us(broker->host) +
           (uint64_t)broker->partitions->conf->retention_check_interval_ms * 1000u;
}

uint64_t broker_retention_tick(void *ctx)
{
    struct broker *broker = ctx;
    int64_t now_ms;

    /* Report the start and the end of a clock jump, even if no partition reads the clock. */
    (void)broker_clock_read(broker, &now_ms);
    broker_retention_check_now(broker, NULL);
    return next_us(broker);
}

void broker_retention_start(struct broker *broker)
{
    /* Records whose marks a crash has lost count from the open, so its check cannot delete them. */
    uint64_t soon_us = sti_now_us(broker->host) + FIRST_CHECK_US;
    uint64_t due_us = next_us(broker);
    broker_periodic_task_schedule(&broker->partitions->retention, MIN(soon_us, due_us));
}

void broker_retention_stop(struct broker *broker)
{
    broker_periodic_task_stop(&broker->partitions->retention);
}

void broker_retention_follow(struct broker_partition *part, int64_t leader_start)
{
    pthread_mutex_lock(&part->mu);
    part->offsets.leader_start = MAX(leader_start, part->offsets.leader_start);
    pthread_mutex_unlock(&part->mu);
    broker_retention_post(part);
}

void broker_log_start_refresh(struct broker_partition *part, struct broker_log *log)
{
    struct sti_storage_state state = broker_log_state(log);

    pthread_mutex_lock(&part->mu);
    if (state.log_start > broker_local_start(part)) {
        atomic_store(&part->offsets.local_start, state.log_start);
    }
    pthread_mutex_unlock(&part->mu);
}
