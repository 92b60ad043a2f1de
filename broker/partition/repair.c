/* repair.c -- repairs a corrupted log with records from the leader, while the node runs.
 *
 * A repair starts when the replica has left the ISR and another node leads (replica_failure.c). The
 * cluster then does not depend on this log, so it may be changed. For each corrupted range:
 *
 *     stage the closed segments that contain it -> fetch their records -> replace the segments
 *
 * Only records below the local high watermark are fetched, so they equal the original ones.
 * Readers, and recovery after a crash, see either the old segments or the new ones.
 *
 * Replacing is impossible if the active segment is corrupted, if the records were not committed, or
 * if the leader has different batches. The log is then truncated at the corruption, provided that
 * enough replicas are in sync, and the replica catches up by normal replication.
 *
 * reopen.c starts a repair, retries a failed one, and reopens the partition afterwards.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

/* The most bytes in one request to the leader. */
enum { FETCH_BYTES = 1 << 20 };

struct repair {
    struct sti_task task;
    struct brk_partition *part;          /* holds a reference */
    struct sti_storage_partition *store; /* the corrupted log; a read keeps it open */
    struct sti_storage_partition *staged;
    int64_t damage;   /* the first corrupted offset */
    int64_t from, to; /* the offsets of the segments that contain the corruption */
    int64_t next;     /* the end offset of the staged log */
    uint64_t bytes;   /* bytes fetched for these segments */
    struct sti_replica_part request;
    struct sti_slice *slices; /* the response that is being appended; holds references */
    uint32_t slice_count;
    struct brk_replicated_set *set;
    struct sti_append_batch **entries;
    struct sti_storage_append append;
};

static const struct sti_storage *storage_of(const struct repair *job)
{
    return brk_storage_of(job->part, job->store);
}

/* ---- conditions ------------------------------------------------------------------------------ */

static bool can_repair(const struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct brk_partitions *parts = part->broker->partitions;
    return part->broker->clustered && part->store != NULL && parts->conf->reopen_min_ms > 0 &&
           STI_IFACE_HAS(sti_storage_of(&part->storage), damage) &&
           STI_IFACE_HAS(sti_storage_of(&part->storage), stage) &&
           STI_IFACE_HAS(sti_replication_of(&parts->replication), fetch_part);
}

bool brk_partition_is_unusable(struct brk_partition *part)
{
    pthread_mutex_lock(&part->mu);
    bool unusable = brk_is_damaged(part) && !can_repair(part);
    pthread_mutex_unlock(&part->mu);
    return unusable;
}

/* True if another node leads and this offline replica cannot be elected. @locks part->mu held */
static bool repair_is_allowed(const struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    return part->state == BRK_PART_OFFLINE && !part->close.requested && !part->health.poisoned &&
           !part->leads && !part->electable && part->role->leader >= 0;
}

static bool is_still_allowed(const struct repair *job)
{
    pthread_mutex_lock(&job->part->mu);
    bool allowed = repair_is_allowed(job->part);
    pthread_mutex_unlock(&job->part->mu);
    return allowed;
}

/* ---- ending a repair ------------------------------------------------------------------------- */

static void staged_close(struct repair *job)
{
    if (job->staged != NULL) {
        (void)storage_of(job)->close(job->staged, NULL);
        job->staged = NULL;
    }
}

/* Free the job. reopen.c then reopens the partition if it is `repaired`, or else retries. */
static void repair_end(struct repair *job, bool repaired)
{
    struct brk_partition *part = job->part;
    staged_close(job);
    free(job);
    pthread_mutex_lock(&part->mu);
    part->health.repairing = false;
    brk_retry_backoff(part, !repaired);
    if (repaired) {
        brk_damage_ended(part);
    }
    pthread_mutex_unlock(&part->mu);
    brk_reopen_schedule(part->broker);
    brk_partition_read_end(part); /* the broker may be freed after this */
    brk_partition_unref(part);
}

static void repair_failed(struct repair *job, int rc, const struct sti_err *err)
{
    const struct brk_partition *part = job->part;
    sti_log(part->broker->host, STI_LOG_WARN, "repair_failed",
            "corrupted segments could not be repaired; the node tries again",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_STR("code", sti_status_name(rc)),
            STI_F_STR("error", err == NULL ? "" : err->msg));
    repair_end(job, false);
}

/* ---- changing the log ------------------------------------------------------------------------ */

static void range_next(struct sti_task *task);

/* Run the next step on the strand, while no append is active. */
static void run_with_log_held(struct repair *job, void (*run)(struct sti_task *task))
{
    job->task.run = run;
    pthread_mutex_lock(&job->part->mu);
    brk_log_hold(job->part, &job->task);
    pthread_mutex_unlock(&job->part->mu);
}

/* Release the log after a change, and continue with the next range if the change succeeded. */
static void change_done(struct repair *job, int rc, const struct sti_err *err)
{
    const struct sti_host *host = job->part->broker->host;
    brk_log_release(job->part);
    if (rc != STI_OK) {
        repair_failed(job, rc, err);
        return;
    }
    job->task.run = range_next;
    host->post(host->ctx, &job->task);
}

static void replace_run(struct sti_task *task)
{
    struct repair *job = STI_CONTAINER_OF(task, struct repair, task);
    const struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    int rc = STI_E_CANCELLED;
    if (is_still_allowed(job) &&
        (rc = brk_committed_change(job->part, job->from, &err)) == STI_OK) {
        rc = storage_of(job)->replace(job->store, job->staged, &err);
        job->staged = NULL;
    }
    if (rc == STI_OK) {
        sti_metric_add(part->broker->metrics.repaired_bytes, job->bytes);
        sti_log(part->broker->host, STI_LOG_WARN, "segments_repaired",
                "fetched corrupted segments again from the leader", STI_F_STR("topic", part->topic),
                STI_F_INT("partition", part->index), STI_F_INT("from_offset", job->from),
                STI_F_INT("to_offset", job->to), STI_F_UINT("bytes", job->bytes));
    }
    change_done(job, rc, &err);
}

/* Truncate the log at the corruption. Intact records are deleted too, so enough other replicas must
 * be in sync. */
static void truncate_run(struct sti_task *task)
{
    struct repair *job = STI_CONTAINER_OF(task, struct repair, task);
    struct brk_partition *part = job->part;
    struct sti_err err = {.code = STI_OK};
    int64_t end = atomic_load(&part->offsets.written_end);
    staged_close(job);
    pthread_mutex_lock(&part->mu);
    bool enough =
        repair_is_allowed(part) && (int64_t)part->role->isr_count >= part->role->min_insync;
    pthread_mutex_unlock(&part->mu);
    int rc = enough ? brk_committed_change(part, job->damage, &err) : STI_E_UNAVAILABLE;
    if (rc == STI_OK) {
        rc = storage_of(job)->truncate(job->store, job->damage, &err);
    }
    if (rc == STI_OK) {
        sti_log(part->broker->host, STI_LOG_WARN, "log_cut_at_damage",
                "the log of this replica was truncated at the start of the corruption: copying the "
                "rest from the leader",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("from_offset", job->damage), STI_F_INT("to_offset", end));
    }
    change_done(job, rc, &err);
}

/* ---- fetching from the leader ---------------------------------------------------------------- */

static void fetch_next(struct repair *job);

/* Free the leader's last response. */
static void response_free(struct repair *job)
{
    for (uint32_t i = 0; i < job->slice_count; i++) {
        sti_slice_release(&job->slices[i]);
    }
    free(job->slices);
    free(job->set);
    free(job->entries);
    job->slices = NULL;
    job->slice_count = 0;
    job->set = NULL;
    job->entries = NULL;
}

static void append_done(struct sti_storage_append *op, int status, const struct sti_err *err)
{
    struct repair *job = STI_CONTAINER_OF(op, struct repair, append);
    response_free(job);
    if (status != STI_OK) {
        repair_failed(job, status, err);
    } else if (job->next == job->to) {
        run_with_log_held(job, replace_run);
    } else {
        fetch_next(job);
    }
}

/* Prepare the append of the fetched batches to the staged log.
 * @return STI_OK; STI_E_PRECONDITION if the leader's batches do not fit the staged range */
static int collect_batches(struct repair *job)
{
    int64_t purged_end = brk_partition_snapshot(job->part).compacted.purged_end;
    uint32_t count = 0;
    for (uint32_t i = 0; i < job->set->count; i++) {
        struct brk_batch *batch = &job->set->rows[i].batch;
        struct sti_append_batch *entry = &batch->entry;
        if (entry->base_offset >= job->to) {
            break;
        }
        if (batch->header.total_len == STI_BATCH_HEADER_LEN && entry->last_offset >= job->next) {
            int64_t last = MIN(entry->last_offset, job->to - 1);
            brk_gap_shorten(batch, job->next, last);
        }
        /* A leader from a backup can have a transactional batch whose marker is gone here. */
        bool needs_marker =
            (batch->header.attributes & (STI_BATCH_TRANSACTIONAL | STI_BATCH_CONTROL)) ==
            STI_BATCH_TRANSACTIONAL;
        if (entry->base_offset != job->next || entry->last_offset >= job->to ||
            (needs_marker && entry->base_offset < purged_end)) {
            return STI_E_PRECONDITION;
        }
        sti_batch_patch(entry->head, entry->base_offset, entry->len, entry->leader_epoch);
        job->next = entry->last_offset + 1;
        job->bytes += entry->len;
        job->entries[count++] = entry;
    }
    job->append = (struct sti_storage_append){.struct_size = sizeof job->append,
                                              .batch_count = count,
                                              .batches = job->entries,
                                              .done = append_done};
    return count > 0 ? STI_OK : STI_E_PRECONDITION;
}

/* Keep the slices of a response, and prepare their append.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_CORRUPT_BATCH, STI_E_PRECONDITION */
static int response_take(struct repair *job, const struct sti_replica_part *op)
{
    job->slices = calloc(op->slice_count + 1u, sizeof(*job->slices));
    if (job->slices == NULL) {
        return STI_E_NO_MEMORY;
    }
    for (uint32_t i = 0; i < op->slice_count; i++) {
        job->slices[i] = op->slices[i];
        sti_slice_ref(&job->slices[i]);
    }
    job->slice_count = op->slice_count;
    int rc = brk_replicated_set_parse(job->slices, job->slice_count, &job->set);
    if (rc == STI_OK) {
        job->entries = calloc(job->set->count, sizeof(*job->entries));
        rc = job->entries == NULL ? STI_E_NO_MEMORY : collect_batches(job);
    }
    return rc;
}

static void fetch_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct repair *job = op->user;
    struct brk_partition *part = job->part;
    if (status == STI_E_OFFSET_OUT_OF_RANGE && op->log_start >= job->to) {
        /* The leader has deleted these segments. Let retention delete them here too. */
        pthread_mutex_lock(&part->mu);
        part->offsets.leader_start = MAX(op->log_start, part->offsets.leader_start);
        pthread_mutex_unlock(&part->mu);
        brk_retention_post(part);
        repair_end(job, false);
        return;
    }
    int rc = status == STI_OK ? response_take(job, op) : status;
    if (rc == STI_OK) {
        rc = storage_of(job)->append(job->staged, &job->append);
        if (rc != STI_OK) {
            append_done(&job->append, rc, NULL);
        }
        return;
    }
    if (rc == STI_E_PRECONDITION ||
        (rc == STI_E_OFFSET_OUT_OF_RANGE && op->log_start > job->next)) {
        response_free(job);
        run_with_log_held(job, truncate_run);
        return;
    }
    append_done(&job->append, rc, err);
}

static void fetch_next(struct repair *job)
{
    struct brk_partition *part = job->part;
    pthread_mutex_lock(&part->mu);
    bool allowed = repair_is_allowed(part);
    int32_t leader = part->role->leader, epoch = part->role->leader_epoch;
    pthread_mutex_unlock(&part->mu);
    job->request = (struct sti_replica_part){.struct_size = sizeof job->request,
                                             .offset = job->next,
                                             .end_offset = job->to,
                                             .max_bytes = FETCH_BYTES,
                                             .done = fetch_done,
                                             .user = job};
    if (!allowed ||
        brk_replication(part->broker)->fetch_part(part->repl, leader, epoch, &job->request) !=
            STI_OK) {
        repair_end(job, false);
    }
}

/* True if all records of the staged range are committed, so that the leader has them. */
static bool range_is_committed(const struct repair *job)
{
    struct brk_partition *part = job->part;
    pthread_mutex_lock(&part->mu);
    /* A data loss that was accepted after the last batch invalidates the watermark. */
    bool loss = part->role->loss_epoch > part->epochs.last;
    pthread_mutex_unlock(&part->mu);
    return !loss && job->to <= atomic_load(&part->offsets.high_watermark);
}

/* Start to repair the first remaining corrupted range, or end the repair if there is none. */
static void range_next(struct sti_task *task)
{
    struct repair *job = STI_CONTAINER_OF(task, struct repair, task);
    struct sti_err err;
    if (storage_of(job)->damage(job->store, &job->damage, &job->to) != STI_OK) {
        repair_end(job, true);
        return;
    }
    job->from = job->damage;
    job->bytes = 0;
    brk_compacted_load(job->part, job->store);
    int rc = storage_of(job)->stage(job->store, &job->from, &job->to, &job->staged, &err);
    if (rc == STI_OK && range_is_committed(job)) {
        job->next = job->from;
        fetch_next(job);
    } else if (rc == STI_OK || rc == STI_E_NOT_FOUND) { /* NOT_FOUND: the active segment */
        run_with_log_held(job, truncate_run);
    } else {
        repair_failed(job, rc, &err);
    }
}

bool brk_repair_post(struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct sti_host *host = part->broker->host;
    if (!brk_is_damaged(part) || part->role->replica_count == 1 || !can_repair(part)) {
        return false;
    }
    bool due = repair_is_allowed(part) && !part->health.repairing &&
               sti_now_us(host) >= part->health.retry_us;
    struct repair *job = due ? calloc(1, sizeof *job) : NULL;
    if (job != NULL) {
        job->task.run = range_next;
        job->part = part;
        job->store = part->store;
        part->health.repairing = true;
        part->reads++; /* repair_end calls brk_partition_read_end */
        brk_partition_ref(part);
        host->post(host->ctx, &job->task);
    }
    return true;
}
