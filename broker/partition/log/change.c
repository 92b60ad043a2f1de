/* change.c -- the only code that truncates, resets or replaces a part of a live log.
 *
 *   1. Report the records that are discarded.
 *   2. Lower the checkpoints that describe committed records.
 *   3. Let storage change the log.
 *   4. Publish the new offsets.
 *   5. With flush.policy=commit, keep appends paused until a truncation is synced.
 *
 * The table `steps` names the exceptions.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

enum { FAILOVER_MS = 5000 }; /* the most time between the records that a failover removes */
enum when { NEVER, IF_NEEDED, ALWAYS };

static const struct steps {
    bool reports;
    enum when lowers;          /* needed if the change reaches committed records */
    enum when publishes;       /* needed unless the change has failed without an effect */
    const char *reset_message; /* the message after a reset */
} steps[] = {
    [BROKER_CHANGE_LEADER] =
        {true, IF_NEEDED, IF_NEEDED,
         "the leader has deleted the records that this replica needs next: the "
         "replica starts with an empty log"},
    /* After a failure, publishing drops the remote snapshot that was taken for the new log. */
    [BROKER_CHANGE_REMOTE] = {true, IF_NEEDED, ALWAYS, BROKER_RESET_AT_REMOTE_END},
    /* The records are copied again, so none is lost. */
    [BROKER_CHANGE_STALE] = {false, ALWAYS, IF_NEEDED, NULL},
    /* Likewise. The replica is offline, and its reopen publishes the offsets. */
    [BROKER_CHANGE_REFETCH] = {false, ALWAYS, NEVER, NULL},
    /* The offsets stay, and the cleaner writes its own checkpoint. */
    [BROKER_CHANGE_COMPACTION] = {false, NEVER, NEVER, NULL},
    /* The log is empty. Replication would fetch deleted records if it saw the lower start. */
    [BROKER_CHANGE_LOWER_START] = {false, NEVER, NEVER, NULL},
    [BROKER_CHANGE_RAISE_START] = {false, NEVER, IF_NEEDED, NULL},
};

/* True if the records from `offset` to `end` are known to span no more time than a failover. */
static bool spans_only_failover(struct broker_log *log, int64_t offset, int64_t end)
{
    struct sti_batch_header first;
    struct sti_batch_header last;
    struct sti_err err;

    if (broker_read_header(log, offset, &first, &err) != STI_OK) {
        return false;
    }
    if (broker_read_header(log, end - 1, &last, &err) != STI_OK) {
        return false;
    }

    /* Clients choose the timestamps, so a difference of integers could overflow. */
    return (double)last.max_timestamp - (double)first.max_timestamp <= FAILOVER_MS;
}

/* Log the records from `offset` on, unless they are only the last moments of a failed leader, which
 * nobody has seen. Any others may have been acknowledged. */
static void report_discarded(struct broker_partition *part, int64_t offset)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    int64_t start = broker_local_start(part);
    int64_t end = broker_log_end(part);

    offset = MAX(offset, start);

    pthread_mutex_lock(&part->mu);
    bool loss = part->role->loss_epoch > part->offsets.last_epoch;
    bool committed = offset < part->offsets.former_high;
    pthread_mutex_unlock(&part->mu);

    if (offset >= end) {
        return;
    }
    if (!loss && !committed && spans_only_failover(part->log, offset, end)) {
        return;
    }

    sti_log(part->broker->host, STI_LOG_WARN | STI_LOG_EVERY, "records_discarded",
            "a leader was elected that lacks these records, so this replica deletes them",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("offset", offset), STI_F_INT("end_offset", end));
}

/* Step 2. A truncation for the leader moves *offset down to the start of a batch: compaction may
 * have merged batches, or the logs differ earlier, which the next fetch finds. */
static int lower_checkpoints(struct broker_partition *part, const struct broker_log_change *change,
                             int64_t *offset, struct sti_err *err)
{
    enum when when = steps[change->reason].lowers;
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    struct sti_batch_header header = {.base_offset = *offset};
    int rc = STI_OK;

    if (change->kind == BROKER_TRUNCATE && change->reason == BROKER_CHANGE_LEADER &&
        *offset < snapshot.written_end) {
        rc = broker_read_header(part->log, *offset, &header, err);
        *offset = MIN(header.base_offset, *offset);
    }

    /* After a restart, the watermark can be below what was compacted. */
    bool reaches_committed = *offset < MAX(snapshot.high_watermark, snapshot.compacted.end);
    if (when == NEVER || (when == IF_NEEDED && !reaches_committed)) {
        return STI_OK;
    }

    /* A corrupt header must not prevent the truncation that removes it. */
    if (rc != STI_OK && rc != STI_E_DATA_LOSS) {
        return rc;
    }
    return broker_committed_change(part, *offset, err);
}

/* Read the offsets from storage, and start a new generation. */
static void publish_offsets(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_storage_state state = broker_log_state(part->log);

    broker_remote_snapshot_check(part, part->log, &state);

    pthread_mutex_lock(&part->mu);
    STI_ASSERT(broker_appends_are_paused(&part->append_pauses) && !part->append.active);
    part->offsets.generation++;
    part->append.next_offset = state.written_end;
    broker_readers_rewind(&part->readers);
    part->log->lowest_end = MIN(part->log->lowest_end, state.written_end);
    part->offsets.former_high = MIN(part->offsets.former_high, state.written_end);
    atomic_store(&part->offsets.written_end, state.written_end);
    atomic_store(&part->offsets.synced_end, state.synced_end);

    if (!broker_has_remote(part)) { /* the log may no longer continue a stored remote snapshot */
        atomic_store(&part->offsets.remote_start, -1);
    }

    /* The watermark must stay within the log, whose start or end may have passed it. */
    int64_t high = broker_high_watermark(part);
    high = MAX(high, state.log_start);
    atomic_store(&part->offsets.high_watermark, MIN(high, state.written_end));
    atomic_store(&part->offsets.local_start, state.log_start);
    broker_epochs_changed(part, state.last_epoch);
    pthread_mutex_unlock(&part->mu);

    /* The producer state may describe batches that are gone. */
    broker_producers_invalidate(part);
    broker_replication_notify(part);
}

/* The sync of a truncation. It has references to the log and its partition, and pauses appends. */
struct truncation_sync {
    struct sti_storage_sync op;
    struct broker_log *log;
};

/* A failure poisons the log, which storage reports with an event. */
static void truncation_synced(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    struct truncation_sync *sync = STI_CONTAINER_OF(op, struct truncation_sync, op);
    struct broker_log *log = sync->log;
    struct broker_partition *part = log->part;
    (void)status;
    (void)err;

    free(sync);
    broker_disk_call_end(log->disk, BROKER_DISK_SYNC);
    broker_log_resume_appends(part, BROKER_PAUSE_SYNC);
    broker_log_put(log); /* the broker may be freed after this */
    broker_partition_unref(part);
}

/* Step 5. Storage writes nothing behind a truncation before that is synced, so the next append would
 * block its thread. A failover truncates many logs at once, and these syncs can be shared. */
static void sync_truncation(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    if (!atomic_load(&part->live.acks_need_sync) || !broker_is_durable(&part->storage)) {
        return;
    }

    struct truncation_sync *sync = xmalloc(sizeof *sync);
    *sync =
        (struct truncation_sync){.op = {.struct_size = sizeof sync->op, .done = truncation_synced},
                                 .log = broker_log_ref(part->log)};
    broker_partition_ref(part);

    pthread_mutex_lock(&part->mu);
    broker_log_pause_appends(part, NULL, BROKER_PAUSE_SYNC);
    pthread_mutex_unlock(&part->mu);

    broker_disk_call_begin(sync->log->disk, BROKER_DISK_SYNC);
    int rc = sync->log->vt->sync(sync->log->store, &sync->op);
    if (rc != STI_OK) {
        truncation_synced(&sync->op, rc, NULL);
    }
}

int broker_log_change(struct broker_partition *part, const struct broker_log_change *change,
                      struct sti_err *err)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct steps *todo = &steps[change->reason];
    struct broker_log *log = part->log;
    int64_t offset = change->offset;
    int64_t end = broker_log_end(part);

    if (todo->reports) {
        report_discarded(part, change->valid_end);
    }

    /* The checkpoints go first, so that after a crash they never claim more than the log has. */
    int rc = lower_checkpoints(part, change, &offset, err);
    if (rc != STI_OK) {
        if (change->staged != NULL) {
            (void)log->vt->close(change->staged, NULL);
        }
    } else if (change->kind == BROKER_TRUNCATE) {
        rc = log->vt->truncate(log->store, offset, err);
    } else if (change->kind == BROKER_RESET) {
        rc = log->vt->reset(log->store, offset, err);
    } else {
        /* Between the two calls, readers do not trust what they find in the batch headers. */
        broker_transactions_on_replace(part);
        rc = log->vt->replace(log->store, change->staged, err);
        broker_transactions_on_replace(part);
    }

    if (rc == STI_OK && change->kind == BROKER_RESET && todo->reset_message != NULL) {
        sti_log(part->broker->host, STI_LOG_INFO, "log_renewed", todo->reset_message,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("log_end", end), STI_F_INT("log_start", offset));
    }

    /* Storage may have removed some records before it failed. */
    struct sti_storage_state state = broker_log_state(log);
    bool has_changed = rc == STI_OK || state.written_end != end;
    if (todo->publishes == ALWAYS || (todo->publishes == IF_NEEDED && has_changed)) {
        publish_offsets(part);
    } else if (change->reason == BROKER_CHANGE_LOWER_START) { /* only the next append sees it */
        pthread_mutex_lock(&part->mu);
        part->append.next_offset = state.written_end;
        pthread_mutex_unlock(&part->mu);
        broker_producers_opened(part, &state);
    }

    if (change->kind == BROKER_TRUNCATE && state.written_end != end) {
        sync_truncation(part);
    }

    return rc;
}

/* ---- a follower that is older than the removal of tombstones --------------------------------- */

/* Delete the log, so that it is copied again. @thread strand, with appends paused */
static int stale_log_reset(struct broker_partition *part, int64_t purged_end, struct sti_err *err)
{
    const struct broker_log_change change = {
        .kind = BROKER_RESET, .reason = BROKER_CHANGE_STALE, .offset = 0};

    int rc = broker_log_change(part, &change, err);
    if (rc == STI_OK) {
        sti_log(part->broker->host, STI_LOG_WARN, "stale_log_renewed",
                "this replica is older than the removal of tombstones and may have deleted keys: "
                "it starts with an empty log, and copies the leader's",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("log_end", part->compaction.opened_end),
                STI_F_INT("purged_end", purged_end));
    }
    return rc;
}

void broker_replica_check_purged(struct broker_partition *part, int64_t purged_end)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    struct sti_err err;

    pthread_mutex_lock(&part->mu);
    bool usable = part->compaction.unchecked && broker_can_append(part);
    bool behind =
        purged_end > MAX(part->compaction.opened_end, part->compaction.progress.purged_end);

    /* An empty log cannot have a key whose tombstone the leader has removed. */
    bool stale = behind && part->compaction.opened_end > 0;
    if (usable && stale && part->electable) { /* the cluster must first stop relying on this log */
        part->records_lost = true;
        broker_failure_report(part);
        usable = false;
    }
    pthread_mutex_unlock(&part->mu);

    if (!usable) {
        return;
    }

    int rc = STI_OK;
    if (stale) {
        rc = stale_log_reset(part, purged_end, &err);
    } else if (behind) {
        /* This lowers nothing. It loads the checkpoint, and cancels a running compaction. */
        rc = broker_compacted_truncate(part, INT64_MAX, &err);
    }

    if (rc == STI_OK && behind) { /* the copy lacks the same tombstones as the leader's log */
        struct broker_compacted progress = broker_partition_snapshot(part).compacted;
        progress.purged_end = purged_end;
        rc = broker_compacted_save(part, &progress, &err);
    }

    if (rc != STI_OK) {
        sti_log(part->broker->host, STI_LOG_ERROR, "log_not_renewed", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
        return;
    }

    pthread_mutex_lock(&part->mu);
    part->compaction.unchecked = false;
    pthread_mutex_unlock(&part->mu);
    broker_replication_notify(part);
}
