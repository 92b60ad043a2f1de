/* refetch.c -- fetches the corrupted segments of a log again from the leader.
 *
 * A refetch starts when the replica has left the ISR and another node leads (replica_failure.c).
 * The cluster then does not depend on this log, so it may be changed. For each corrupted range:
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
 * recovery.c starts a refetch, retries a failed one, and reopens the partition afterwards.
 *
 * The metric and the log events of a refetch have "repair" in their names. Elsewhere in the broker,
 * that word means that the controller replaces a replica (cluster/repair.c).
 */
#include <stdlib.h>
#include <string.h>

#include "broker/recovery/recovery.h"
#include "lib/base/xalloc.h"

/* The most bytes in one request to the leader. */
enum { FETCH_BYTES = 1 << 20 };

struct refetch {
    struct broker_job job;
    int64_t corrupt_from; /* the first corrupted offset */
    int64_t from, to;     /* the offsets of the segments that contain the corruption */
    int64_t next;         /* the end offset of the staged log */
    uint64_t bytes;       /* bytes fetched for these segments */
    struct sti_replica_part request;
    struct sti_slice *slices; /* the response that is being appended; holds references */
    uint32_t slice_count;
    struct broker_replicated_set *set;
    struct sti_append_batch **entries;
    struct sti_storage_append append;
};

static struct refetch *refetch_of(struct broker_job *job)
{
    return STI_CONTAINER_OF(job, struct refetch, job);
}

static bool can_refetch(const struct broker *broker, const struct broker_partition_snapshot *now)
{
    const struct sti_storage *vt = sti_storage_of(&now->storage);
    return broker->clustered && now->readable && broker->partitions->conf->reopen_min_ms > 0 &&
           STI_IFACE_HAS(vt, damage) && STI_IFACE_HAS(vt, stage) &&
           STI_IFACE_HAS(broker_replication(broker), fetch_part);
}

bool broker_partition_is_unusable(struct broker_partition *part)
{
    struct broker_partition_snapshot now = broker_partition_snapshot(part);
    return now.offline_code == STI_E_DATA_LOSS && !can_refetch(part->broker, &now);
}

/* True if another node leads and this offline replica cannot be elected. */
static bool is_allowed(const struct broker_partition_snapshot *now)
{
    return now->state == BROKER_PART_OFFLINE && !now->poisoned && !now->leads && !now->electable &&
           now->leader >= 0;
}

/* Free the leader's last response. */
static void response_free(struct refetch *refetch)
{
    for (uint32_t i = 0; i < refetch->slice_count; i++) {
        sti_slice_release(&refetch->slices[i]);
    }

    free(refetch->slices);
    free(refetch->set);
    free(refetch->entries);
    refetch->slices = NULL;
    refetch->slice_count = 0;
    refetch->set = NULL;
    refetch->entries = NULL;
}

static void refetch_end(struct broker_job *job)
{
    struct broker_partition *part = job->part;

    if (job->status != STI_OK && job->status != STI_E_CANCELLED) {
        sti_log(part->broker->host, STI_LOG_WARN, "repair_failed",
                "corrupted segments could not be fetched again; the node tries again",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(job->status)), STI_F_STR("error", job->err.msg));
    }

    response_free(refetch_of(job));
    broker_refetch_end(part, job->status == STI_OK);
    broker_recovery_schedule(part->broker);
    broker_job_finish(job, refetch_of(job));
}

/* ---- changing the log: exclusive steps ------------------------------------------------------- */

static void range_next(struct broker_job *job);

static void replace_range(struct broker_job *job)
{
    const struct refetch *refetch = refetch_of(job);
    struct broker_partition *part = job->part;
    struct broker_partition_snapshot now = broker_partition_snapshot(part);
    const struct broker_log_change change = {.kind = BROKER_REPLACE,
                                             .reason = BROKER_CHANGE_REFETCH,
                                             .offset = refetch->from,
                                             .staged = job->staged};
    int rc = STI_E_CANCELLED;

    if (is_allowed(&now)) {
        rc = broker_log_change(part, &change, &job->err);
        job->staged = NULL;
    }

    if (rc == STI_OK) {
        sti_metric_add(part->broker->metrics.repaired_bytes, refetch->bytes);
        sti_log(part->broker->host, STI_LOG_WARN, "segments_repaired",
                "fetched corrupted segments again from the leader", STI_F_STR("topic", part->topic),
                STI_F_INT("partition", part->index), STI_F_INT("from_offset", refetch->from),
                STI_F_INT("to_offset", refetch->to), STI_F_UINT("bytes", refetch->bytes));
    }

    broker_job_continue(job, rc, range_next);
}

/* Intact records are deleted too, so enough other replicas must be in sync. */
static void truncate_at_corruption(struct broker_job *job)
{
    const struct refetch *refetch = refetch_of(job);
    struct broker_partition *part = job->part;
    struct broker_partition_snapshot now = broker_partition_snapshot(part);
    const struct broker_log_change change = {
        .kind = BROKER_TRUNCATE, .reason = BROKER_CHANGE_REFETCH, .offset = refetch->corrupt_from};

    if (job->staged != NULL) {
        (void)job->log->vt->close(job->staged, NULL);
        job->staged = NULL;
    }

    bool enough = is_allowed(&now) && (int64_t)now.isr_count >= now.min_insync;
    int rc = STI_E_UNAVAILABLE;
    if (enough) {
        rc = broker_log_change(part, &change, &job->err);
    }
    if (rc == STI_OK) {
        sti_log(part->broker->host, STI_LOG_WARN, "log_cut_at_damage",
                "the log of this replica was truncated at the start of the corruption: copying the "
                "rest from the leader",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("from_offset", refetch->corrupt_from),
                STI_F_INT("to_offset", now.written_end));
    }

    broker_job_continue(job, rc, range_next);
}

/* ---- fetching from the leader ---------------------------------------------------------------- */

static void fetch_next(struct broker_job *job);

/* Prepare the append of the fetched batches to the staged log.
 * @return STI_OK; STI_E_PRECONDITION if the leader's batches do not fit the staged range */
static int collect_batches(struct refetch *refetch)
{
    int64_t purged_end = broker_partition_snapshot(refetch->job.part).compacted.purged_end;
    uint32_t count = 0;
    for (uint32_t i = 0; i < refetch->set->count; i++) {
        struct broker_batch *batch = &refetch->set->batches[i].batch;
        struct sti_append_batch *entry = &batch->entry;
        if (entry->base_offset >= refetch->to) {
            break;
        }

        if (batch->header.total_len == STI_BATCH_HEADER_LEN &&
            entry->last_offset >= refetch->next) {
            int64_t last = MIN(entry->last_offset, refetch->to - 1);
            broker_gap_shorten(batch, refetch->next, last);
        }

        /* A leader from a backup can have a transactional batch whose marker is gone here. */
        bool needs_marker =
            (batch->header.attributes & (STI_BATCH_TRANSACTIONAL | STI_BATCH_CONTROL)) ==
            STI_BATCH_TRANSACTIONAL;
        if (entry->base_offset != refetch->next || entry->last_offset >= refetch->to ||
            (needs_marker && entry->base_offset < purged_end)) {
            return STI_E_PRECONDITION;
        }

        sti_batch_patch(entry->head, entry->base_offset, entry->len, entry->leader_epoch);
        refetch->next = entry->last_offset + 1;
        refetch->bytes += entry->len;
        refetch->entries[count++] = entry;
    }

    refetch->append =
        (struct sti_storage_append){.batch_count = count, .batches = refetch->entries};
    return count > 0 ? STI_OK : STI_E_PRECONDITION;
}

/* Keep the slices of a response, and prepare their append.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_CORRUPT_BATCH, STI_E_PRECONDITION */
static int response_take(struct refetch *refetch, const struct sti_replica_part *op)
{
    refetch->slices = calloc(op->slice_count + 1u, sizeof(*refetch->slices));
    if (refetch->slices == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (uint32_t i = 0; i < op->slice_count; i++) {
        refetch->slices[i] = op->slices[i];
        sti_slice_ref(&refetch->slices[i]);
    }

    refetch->slice_count = op->slice_count;
    int rc = broker_parse_from_leader(refetch->job.part, op->offset, refetch->slices,
                                      refetch->slice_count, &refetch->set);
    if (rc != STI_OK) {
        return rc;
    }

    refetch->entries = calloc(refetch->set->count, sizeof(*refetch->entries));
    if (refetch->entries == NULL) {
        return STI_E_NO_MEMORY;
    }

    return collect_batches(refetch);
}

static void fetch_done(struct sti_replica_part *op, int status, const struct sti_err *err)
{
    struct refetch *refetch = op->user;
    struct broker_job *job = &refetch->job;

    int rc = status;
    if (rc == STI_OK) {
        rc = response_take(refetch, op);
    }

    if (rc == STI_E_OFFSET_OUT_OF_RANGE && op->log_start >= refetch->to) {
        broker_retention_follow(job->part,
                                op->log_start); /* the leader has deleted these segments */
        broker_job_continue(job, STI_E_CANCELLED, NULL);
    } else if (rc == STI_E_PRECONDITION ||
               (rc == STI_E_OFFSET_OUT_OF_RANGE && op->log_start > refetch->next)) {
        /* The batches of the leader cannot replace exactly this range. */
        broker_job_exclusive(job, truncate_at_corruption);
    } else if (broker_job_ok(job, rc, err)) {
        broker_job_append(job, NULL, &refetch->append, fetch_next);
    } else {
        broker_job_next(job, NULL, 0);
    }
}

static void fetch_next(struct broker_job *job)
{
    struct refetch *refetch = refetch_of(job);
    struct broker_partition_snapshot now = broker_partition_snapshot(job->part);

    response_free(refetch);
    refetch->request = (struct sti_replica_part){.struct_size = sizeof refetch->request,
                                                 .offset = refetch->next,
                                                 .end_offset = refetch->to,
                                                 .max_bytes = FETCH_BYTES,
                                                 .done = fetch_done,
                                                 .user = refetch};

    if (refetch->next == refetch->to) {
        broker_job_exclusive(job, replace_range);
    } else if (!is_allowed(&now) ||
               broker_fetch_from_leader(job->log, &now, &refetch->request) != STI_OK) {
        broker_job_continue(job, STI_E_CANCELLED, NULL);
    }
}

/* Start to refetch the first remaining corrupted range, or end the refetch if there is none. */
static void range_next(struct broker_job *job)
{
    struct refetch *refetch = refetch_of(job);
    struct broker_log *log = job->log;
    if (log->vt->damage(log->store, &refetch->corrupt_from, &refetch->to) != STI_OK) {
        broker_job_next(job, NULL, 0);
        return;
    }

    refetch->from = refetch->corrupt_from;
    refetch->bytes = 0;
    broker_compacted_load(log);
    int rc = log->vt->stage(log->store, &refetch->from, &refetch->to, &job->staged, &job->err);
    struct broker_partition_snapshot now = broker_partition_snapshot(job->part);

    /* A data loss that was accepted after the last batch invalidates the watermark. */
    bool committed = now.loss_epoch <= now.last_epoch && refetch->to <= now.high_watermark;
    refetch->next = refetch->from;

    if (rc == STI_E_NOT_FOUND || (rc == STI_OK && !committed)) { /* NOT_FOUND: the active segment */
        broker_job_exclusive(job, truncate_at_corruption);
    } else {
        broker_job_continue(job, rc, fetch_next);
    }
}

bool broker_refetch_if_due(struct broker_partition *part)
{
    struct broker_partition_snapshot now = broker_partition_snapshot(part);
    if (now.offline_code != STI_E_DATA_LOSS || now.replica_count == 1 ||
        !can_refetch(part->broker, &now)) {
        return false;
    }

    if (!is_allowed(&now)) {
        return true;
    }

    struct broker_log *log = broker_refetch_begin(part);
    if (log != NULL) {
        struct refetch *refetch = xcalloc(1, sizeof *refetch);
        refetch->job.end = refetch_end;
        broker_job_init(&refetch->job, log);
        broker_job_next(&refetch->job, range_next, 0);
    }

    return true;
}
