/* cleaner.c -- one compaction run over one partition.
 *
 *   1. Ask the other replicas how far they are compacted (tombstone_horizon.c).
 *   2. Rebuild the producer state from the headers of the clean part. Then read the dirty part to
 *      build the offset map. If the map fills up, the run compacts only up to that offset.
 *   3. Scan the segments, the oldest first. When one has records to remove, filter it and the
 *      following segments into a staged log, which replaces them. Small segments are merged
 *      in the same way, even if they have nothing to remove.
 *   4. Save the checkpoint.
 *
 * Older segments are replaced first, so a tombstone never disappears before the records it deletes.
 * The records of a transaction change in one run, which then drops it from the list of aborted
 * ones. Only a later run removes its marker.
 *
 * A run is a job (partition/log/log.h) of short steps on the executor, throttled by
 * compaction_bytes_per_s. It keeps the storage of the partition open. It ends early when the
 * partition closes, when it finds corruption, or when the log was truncated or refetched, because
 * the data that it has read is then stale.
 *
 * A few bytes on disk can decompress to gigabytes. A run that decompresses far more than it reads
 * therefore fails when another owner waits for its slot.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/compaction/compaction.h"
#include "broker/limits/diskspace.h"
#include "lib/base/assert.h"
#include "lib/base/xalloc.h"
#include "lib/limits/pool_sizes.h"
#include "streamit/minmax.h"

enum {
    READ_BYTES = 256 << 10,  /* bytes that one task reads */
    TASK_INFLATED = 4 << 20, /* a task takes no more batches after it has decompressed this */
    RUN_INFLATED = 64 << 20, /* a run is heavy once it has decompressed this, */
    INFLATED_PER_BYTE = 200, /* and this many more for each byte that it has read */
    HEADERS = 2000,          /* batch headers that one task reads */
    GROUP_BYTES = 512 << 20, /* limit on the bytes of segments that are rewritten together */
    GROUP_SEGMENTS = 32,     /* and on their number, plus an empty one: appends wait for the swap */
    MERGE_PERIODS = 10,      /* a merge delays retention by at most retention.ms divided by this */
    RETRY_CANCELLED_US = 1000000,  /* delay before the next run, after a cancellation */
    RETRY_POSTPONED_US = 60000000, /* delay before the next run, after giving way */
    RETRY_FAILED_US = 600000000    /* delay before the next run, after a failure */
};

struct run {
    struct broker_job job;
    struct broker *broker;
    struct broker_cleaner_slot *slot;
    struct broker_compacted checkpoint; /* read at the start; the run updates and saves it */
    struct broker_horizon horizon;
    int64_t purged_end; /* this run may remove tombstones below this offset */
    struct filter filter;
    struct output output;
    int64_t offset;               /* the next offset to read */
    int64_t segment, segment_end; /* offsets of the current segment */
    uint64_t segment_bytes;
    int64_t segment_newest_ms;
    uint64_t merged_bytes_max;
    int64_t merge_period_ms; /* only segments that end in the same period are merged */
    int64_t empty_from; /* the start of the previous segment if it has only gaps; otherwise -1 */
    bool kept;          /* a batch of the current segments stays */
    uint64_t room;      /* bytes until the staged log is as large as the old segments */
    uint32_t headers;
    bool needs_markers; /* it has read batches whose markers may not be synced */
    bool heavy;         /* counted in compaction->heavy */
    uint64_t started_us, read_bytes, removed_bytes;
    uint64_t paced_bytes; /* what counts against compaction_bytes_per_s */
};

static struct run *run_of(struct broker_job *job)
{
    return STI_CONTAINER_OF(job, struct run, job);
}

/* ---- steps --------------------------------------------------------------------------------- */

/* True if the run must give its slot to a waiting owner, because it decompresses much. Heavy runs
 * may keep all slots but one. So they do finish, and the last slot stays available. */
static bool gives_way(struct run *run)
{
    struct broker_compaction *all = run->broker->compaction;
    if (run->heavy || run->filter.inflated <= RUN_INFLATED + run->read_bytes * INFLATED_PER_BYTE) {
        return false;
    }

    uint32_t heavy = atomic_load(&all->heavy);
    while (!run->heavy && heavy < all->conf->parallel) {
        run->heavy = atomic_compare_exchange_weak(&all->heavy, &heavy, heavy + 1);
    }
    return !run->heavy && atomic_exchange(&all->crowded, false);
}

static int check(struct broker_job *job, const struct broker_partition_snapshot *snapshot)
{
    struct run *run = run_of(job);
    if (snapshot->poisoned || broker_is_moving(job->part) ||
        snapshot->compacted.truncations != run->checkpoint.truncations) {
        return STI_E_CANCELLED;
    }

    /* A follower may have copied empty batches since the run began. */
    run->checkpoint.changed_end = MAX(run->checkpoint.changed_end, snapshot->compacted.changed_end);
    return gives_way(run) ? STI_E_THROTTLED : STI_OK;
}

/* Count bytes against the rate limit. A run in the extra slot does not raise the total rate. */
static void pace(struct run *run, uint64_t bytes)
{
    const struct broker_compaction *all = run->broker->compaction;
    uint64_t parallel = (uint64_t)all->conf->parallel;
    run->paced_bytes += bytes + (atomic_load(&all->running) > parallel ? bytes / parallel : 0);
    run->job.due_us =
        run->started_us + run->paced_bytes * 1000 / ((uint64_t)all->conf->bytes_per_s / 1000);
}

/* Tell the filter the aborted transactions of the last read, from a batch on. */
static int list_aborted(struct run *run, const struct sti_batch_header *header)
{
    int64_t from = MAX(header->base_offset, run->job.read.offset);
    int64_t to = MIN(run->job.read.next_offset, run->filter.end);

    /* A follower can get such batches before the cluster state that has transactions. */
    if (!broker_has_transactions(run->broker) || broker_stable_offset_load(run->job.part) < to) {
        return STI_E_CANCELLED;
    }

    run->needs_markers = true;
    int rc = broker_aborted_find(run->job.part, run->job.log, from, to, &run->filter.aborted);
    return rc == STI_E_UNAVAILABLE ? STI_E_CANCELLED : rc;
}

/* Check each batch of the last read and pass it to `visit`, until one fails or the task has
 * decompressed enough. The next read then repeats the rest. */
static int each_batch(struct run *run, int (*visit)(struct run *run, const uint8_t *data,
                                                    const struct sti_batch_header *header))
{
    int rc = STI_OK;
    if (run->job.read.slice_count == 0) {
        return rc;
    }

    uint64_t pos = 0;
    uint64_t inflated_end = run->filter.inflated + TASK_INFLATED;
    bool listed = false;
    run->filter.aborted.len = 0;
    while (rc == STI_OK && pos < run->job.slice.len && run->filter.inflated < inflated_end) {
        struct sti_batch_header header;
        const uint8_t *data = run->job.slice.data + pos;

        /* A rewritten batch gets a new checksum, which would hide corruption. So check it now. */
        rc = sti_batch_header_decode(data, (size_t)(run->job.slice.len - pos), &header,
                                     &run->job.err);
        if (rc == STI_OK) {
            uint64_t left = run->job.slice.len - pos;
            const struct sti_slice batch =
                sti_slice_borrow(data, header.total_len < left ? header.total_len : left);
            rc =
                sti_batch_check(&batch, 1, STI_CHECK_CRC, header.total_len, &header, &run->job.err);
        }

        if (rc != STI_OK) {
            (void)sti_err_wrap(&run->job.err, rc, "the batch behind offset %lld",
                               (long long)run->offset);
            break;
        }

        /* One list of aborted transactions serves the whole read. Most reads need none. */
        bool is_transactional = (header.attributes & STI_BATCH_TRANSACTIONAL) != 0;
        if (!listed && is_transactional && header.base_offset < run->filter.end) {
            listed = true;
            rc = list_aborted(run, &header);
        }

        if (rc == STI_OK) {
            rc = visit(run, data, &header);
            filter_end_batch(&run->filter);
            pos += header.total_len;
        }
    }

    run->read_bytes += pos;
    pace(run, pos);
    return rc;
}

/* ---- 4. the end ---------------------------------------------------------------------------- */

static void report(struct run *run)
{
    const struct sti_host *host = run->broker->host;
    struct broker_metrics *m = &run->broker->metrics;
    struct broker_partition *part = run->job.part;
    uint64_t took_us = sti_now_us(host) - run->started_us;

    sti_metric_add(m->compaction_read, run->read_bytes);
    sti_metric_add(m->compaction_removed, run->removed_bytes);
    sti_metric_add(m->compaction_records, run->filter.removed);

    if (run->job.status == STI_E_CANCELLED) {
        return; /* a later run starts over */
    }

    if (run->job.status == STI_E_THROTTLED) {
        sti_log(
            host, STI_LOG_WARN, "compaction_postponed",
            "the partition decompresses much, and other topics wait (broker.compaction_parallel)",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_UINT("bytes", run->read_bytes), STI_F_UINT("decompressed", run->filter.inflated));
        return;
    }

    if (run->job.status != STI_OK) {
        sti_metric_add(m->compactions_failed, 1);
        sti_log(host, STI_LOG_ERROR, "compaction_failed", run->job.err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(run->job.status)));
        return;
    }

    sti_histogram_record(m->compaction_us, took_us);
    sti_log(host, STI_LOG_INFO, "compacted", "compacted a partition",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_INT("end", run->filter.end), STI_F_UINT("records_removed", run->filter.removed),
            STI_F_UINT("bytes_removed", run->removed_bytes), STI_F_UINT("took_ms", took_us / 1000));
}

static uint64_t retry_delay_us(int status)
{
    switch (status) {
    case STI_OK:
        return 0;
    case STI_E_CANCELLED:
        return RETRY_CANCELLED_US;
    case STI_E_THROTTLED:
        return RETRY_POSTPONED_US;
    default:
        return RETRY_FAILED_US;
    }
}

static void run_end(struct broker_job *job)
{
    struct run *run = run_of(job);
    STI_ASSERT(atomic_load(&broker_cleaner_of(job->part)->running));
    struct broker *broker = run->broker;
    struct broker_partition *part = job->part;
    uint64_t now = sti_now_us(broker->host);

    if (job->status == STI_E_OFFSET_OUT_OF_RANGE) { /* retention has deleted the offset */
        job->status = STI_E_CANCELLED;
    }

    report(run);
    atomic_store(&broker_cleaner_of(part)->retry_us, now + retry_delay_us(job->status));

    /* Clear `running` after retry_us is set: the periodic task reads them in the opposite order. */
    atomic_store(&broker_cleaner_of(part)->running, false);
    filter_fini(&run->filter);
    output_fini(&run->output);
    atomic_fetch_sub(&broker->compaction->heavy, run->heavy ? 1 : 0);
    atomic_store(&run->slot->in_use, false);
    atomic_fetch_sub(&broker->compaction->running, 1);
    broker_periodic_task_schedule(&broker->compaction->periodic_task, now); /* start the next run */
    broker_job_finish(job, run);
}

/* ---- on the strand ------------------------------------------------------------------------- */

/* Record that the log is compacted up to the end of the filter. */
static void save_checkpoint(struct broker_job *job)
{
    struct run *run = run_of(job);

    run->checkpoint.end = MAX(run->checkpoint.end, run->filter.end);
    run->checkpoint.horizon_ms = run->filter.horizon_ms;

    int rc = broker_compacted_save(job->part, &run->checkpoint, &job->err);
    if (rc == STI_OK) {
        broker_aborted_forget(job->part, run->checkpoint.end);
    }
    broker_job_continue(job, rc, NULL);
}

/* ---- 3. the segments ----------------------------------------------------------------------- */

static void next_segment(struct broker_job *job);
static void write_batches(struct broker_job *job);

static void swap_segments(struct broker_job *job)
{
    struct run *run = run_of(job);
    int64_t end = run->output.next;
    int rc = STI_OK;
    uint64_t before = broker_log_state(job->log).bytes;

    bool has_purged = run->checkpoint.tombstone_end < run->filter.tombstone_end;
    if (has_purged) {
        run->checkpoint.tombstone_end = run->filter.tombstone_end;
        run->checkpoint.tombstone_ms = broker_clock_stamp(run->broker);
    }

    /* must be durable before a segment changes */
    if (has_purged || run->checkpoint.changed_end < run->filter.end ||
        run->checkpoint.purged_end < run->purged_end) {
        run->checkpoint.changed_end = MAX(run->checkpoint.changed_end, run->filter.end);
        run->checkpoint.purged_end = MAX(run->checkpoint.purged_end, run->purged_end);
        rc = broker_compacted_save(job->part, &run->checkpoint, &job->err);
    }

    if (rc == STI_OK) {
        const struct broker_log_change change = {.kind = BROKER_REPLACE,
                                                 .reason = BROKER_CHANGE_COMPACTION,
                                                 .offset = run->segment,
                                                 .staged = job->staged};
        rc = broker_log_change(job->part, &change, &job->err);
        job->staged = NULL;
    }

    if (rc == STI_OK) {
        broker_producers_compacted(job->part, end);
        run->offset = end;
        run->empty_from = run->kept ? -1 : run->segment;
        uint64_t after = broker_log_state(job->log).bytes;
        run->removed_bytes += before > after ? before - after : 0;
    }

    /* A failed precondition means that retention has deleted the segments meanwhile. */
    broker_job_continue(job, rc == STI_E_PRECONDITION ? STI_E_CANCELLED : rc, next_segment);
}

/* Swap the staged log in. It is already synced, so appends are blocked only briefly. */
static void replace(struct broker_job *job)
{
    broker_job_exclusive(job, swap_segments);
}

/* Sync the staged log. Before that, sync the markers of its batches: if a power failure lost one,
 * this replica would not write it again, and the transaction would stay open on the others. */
static void sync_staged(struct broker_job *job)
{
    struct run *run = run_of(job);
    bool markers = run->needs_markers;
    run->needs_markers = false;
    broker_job_sync(job, markers ? job->log : NULL, markers ? sync_staged : replace);
}

/* Rewritten batches can be far larger than the old ones. Bytes beyond the size of the old segments
 * count like an append, so they cannot use the reserve of a read-only disk. Internal topics may.
 * @return STI_OK, STI_E_DISK_FULL */
static int check_growth(struct run *run, uint64_t bytes)
{
    uint64_t growth = bytes - MIN(bytes, run->room);

    run->room -= bytes - growth;
    if (growth == 0 || catalog_is_state_topic(run->job.part->topic)) {
        return STI_OK;
    }

    int rc = broker_disk_check_append(run->job.log->disk, growth, &run->job.err);
    if (rc == STI_OK) {
        (void)broker_disk_append_done(run->job.log->disk, growth, STI_OK, NULL);
    }
    return rc;
}

static void read_to_write(struct broker_job *job)
{
    struct run *run = run_of(job);
    broker_job_read(job, run->offset, run->segment_end, READ_BYTES, write_batches);
}

static int write_batch(struct run *run, const uint8_t *data, const struct sti_batch_header *header)
{
    const uint8_t *rewritten;
    size_t len;
    int rc = filter_batch(&run->filter, header, data, &rewritten, &len, &run->job.err);

    run->offset = sti_batch_last_offset(header) + 1;
    run->kept = run->kept || rc != FILTER_DROP;

    switch (rc) {
    case FILTER_KEEP:
        return output_add(&run->output, data, (size_t)header->total_len);
    case FILTER_REWRITE:
        return output_add(&run->output, rewritten, len);
    case FILTER_DROP:
        return output_skip(&run->output, run->offset, header->leader_epoch);
    default:
        return rc;
    }
}

static void write_batches(struct broker_job *job)
{
    struct run *run = run_of(job);
    bool last = job->read.slice_count == 0;

    int rc = each_batch(run, write_batch);
    if (rc == STI_OK && last) {
        rc = output_close(&run->output);
    }
    if (rc == STI_OK) {
        rc = check_growth(run, run->output.bytes.len);
    }

    broker_job_step *next = last ? sync_staged : read_to_write;
    pace(run, rc == STI_OK ? run->output.bytes.len : 0);

    if (rc == STI_OK && output_append(&run->output)) {
        broker_job_append(job, NULL, &run->output.append, next);
    } else {
        broker_job_continue(job, rc, next);
    }
}

/* Consecutive segments, from the current one on, that are rewritten together. */
struct group {
    int64_t end;
    uint64_t bytes;
};

/* The disk space that a rewrite may use. Half of the free space is left to producers. */
static uint64_t usable_bytes(const struct broker_log *log)
{
    struct sti_storage_space space = {.struct_size = sizeof space, .free_bytes = UINT64_MAX};

    if (STI_IFACE_HAS(log->vt, space)) {
        (void)log->vt->space(log->storage.self, &space, NULL);
    }
    return space.free_bytes / 2;
}

/* Group the current segment with the following ones that fit, and whose newest records are in the
 * same period of time. */
static struct group find_group(const struct run *run, uint64_t bytes_max, int64_t period_ms)
{
    const struct broker_log *log = run->job.log;
    struct group group = {.end = run->segment_end, .bytes = run->segment_bytes};

    for (int count = 1; count < GROUP_SEGMENTS && group.end < run->filter.end; count++) {
        int64_t end, newest_ms;
        uint64_t bytes;
        if (log->vt->segment(log->store, group.end, &end, &bytes, &newest_ms) != STI_OK) {
            break;
        }

        bool same_period = newest_ms / period_ms == run->segment_newest_ms / period_ms;
        if (!same_period || group.bytes + bytes > MIN(bytes_max, (uint64_t)GROUP_BYTES)) {
            break;
        }

        group.end = end;
        group.bytes += bytes;
    }
    return group;
}

/* Start to rewrite a group. An empty segment before it is included: it has nothing to remove, so it
 * could otherwise stay forever. */
static void stage(struct broker_job *job, struct group group)
{
    struct run *run = run_of(job);
    int64_t from = run->segment, to = group.end, end, newest_ms;
    uint64_t bytes, sum = group.bytes;

    if (run->empty_from >= 0 && job->log->vt->segment(job->log->store, run->empty_from, &end,
                                                      &bytes, &newest_ms) == STI_OK) {
        from = run->segment = run->empty_from;
        sum += bytes;
    }

    int rc = job->log->vt->stage(job->log->store, &from, &to, &job->staged, &job->err);
    if (rc != STI_OK) {
        broker_job_continue(job, rc == STI_E_NOT_FOUND ? STI_E_CANCELLED : rc, NULL);
        return;
    }

    output_begin(&run->output, from);
    run->offset = run->segment;
    run->segment_end = to;
    run->room = sum;
    read_to_write(job);
}

/* The current segment has records to remove. The following ones probably have some too. */
static void rewrite_segment(struct broker_job *job)
{
    struct run *run = run_of(job);
    uint64_t usable = usable_bytes(job->log);

    if (run->segment_bytes > usable) {
        int rc =
            sti_err_set(&job->err, STI_E_DISK_FULL,
                        "rewriting a segment needs %llu bytes, but only %llu are free",
                        (unsigned long long)run->segment_bytes, (unsigned long long)usable * 2);
        broker_job_continue(job, rc, NULL);
        return;
    }

    stage(job, find_group(run, usable, INT64_MAX));
}

/* The current segment has nothing to remove. It is merged only if it grows by more than half, so
 * that a large segment is not copied again for each small one. */
static void merge_or_keep_segment(struct broker_job *job)
{
    struct run *run = run_of(job);
    struct group group = find_group(run, run->merged_bytes_max, run->merge_period_ms);

    bool grows_enough = group.bytes > run->segment_bytes + run->segment_bytes / 2;
    if (grows_enough && group.bytes <= usable_bytes(job->log)) {
        stage(job, group);
        return;
    }

    run->offset = run->segment_end;
    run->empty_from = run->kept ? -1 : run->segment;
    next_segment(job);
}

/* Check one batch. @return STI_E_END if the segment must be rewritten */
static int scan_batch(struct run *run, const uint8_t *data, const struct sti_batch_header *header)
{
    int rc = filter_batch(&run->filter, header, data, NULL, NULL, &run->job.err);

    run->offset = sti_batch_last_offset(header) + 1;
    run->kept = run->kept || rc != FILTER_DROP;
    if (rc < 0) {
        return rc;
    }

    /* To drop a batch that is already empty is not worth a rewrite. */
    bool changes = rc == FILTER_REWRITE || (rc == FILTER_DROP && header->record_count > 0);
    return changes ? STI_E_END : STI_OK;
}

static void scan_segment(struct broker_job *job)
{
    struct run *run = run_of(job);
    bool last = job->read.slice_count == 0;

    int rc = each_batch(run, scan_batch);
    if (rc == STI_E_END) {
        rewrite_segment(job);
    } else if (rc != STI_OK) {
        broker_job_continue(job, rc, NULL);
    } else if (last) {
        merge_or_keep_segment(job);
    } else {
        broker_job_read(job, run->offset, run->segment_end, READ_BYTES, scan_segment);
    }
}

static void next_segment(struct broker_job *job)
{
    struct run *run = run_of(job);
    if (run->offset >= run->filter.end) {
        broker_job_exclusive(job, save_checkpoint);
        return;
    }

    run->segment = run->offset;
    run->kept = false;

    int rc = job->log->vt->segment(job->log->store, run->offset, &run->segment_end,
                                   &run->segment_bytes, &run->segment_newest_ms);
    if (rc != STI_OK) { /* the segment has disappeared, so the log was reset */
        broker_job_continue(job, STI_E_CANCELLED, NULL);
        return;
    }

    broker_job_read(job, run->offset, run->segment_end, READ_BYTES, scan_segment);
}

/* ---- 2. keys and producers ----------------------------------------------------------------- */

/* Add a batch to the producer state. Their number and memory are limited, but none expires. */
static int track_producer(struct run *run, const struct sti_batch_header *header)
{
    const struct producers_limits limits = {
        .max = atomic_load(&broker_live_config(run->job.part)->producers_max),
        .pool = &run->job.part->broker->partitions->producer_bytes};
    producers_note(&run->filter.producers, &limits, header, header->base_offset, 0);
    return STI_OK;
}

/* Allocate the offset map for the offsets from `first` on. They have at most one key each. */
static int allocate_map(struct run *run, int64_t first)
{
    const struct sti_host *host = run->broker->host;
    uint64_t needed = offset_map_bytes_for((uint64_t)(run->filter.end - first));
    size_t allowed = broker_compaction_map_bytes(host, run->broker->compaction->conf);
    size_t bytes = (size_t)MIN(needed, allowed);
    uint64_t secret[2];

    host->random(host->ctx, secret, sizeof secret);
    if (!offset_map_init(&run->filter.map, bytes, first, secret)) {
        return sti_err_set(
            &run->job.err, STI_E_NO_MEMORY,
            "cannot allocate %zu bytes for keys: lower broker.compaction_memory_bytes", bytes);
    }
    return STI_OK;
}

static int map_batch(struct run *run, const uint8_t *data, const struct sti_batch_header *header)
{
    int rc = track_producer(run, header);
    if (rc == STI_OK && run->filter.map.slots == NULL) {
        rc = allocate_map(run, header->base_offset);
    }
    if (rc == STI_OK) {
        rc = filter_map_batch(&run->filter, header, data, &run->job.err);
    }

    if (rc == STI_E_RESOURCE_EXHAUSTED) {
        if (header->base_offset <= run->segment) {
            return sti_err_set(&run->job.err, rc,
                               "compaction_memory_bytes is too small for the keys of the batch at "
                               "offset %lld",
                               (long long)header->base_offset);
        }

        run->filter.end = header->base_offset;
        return STI_E_END;
    }

    run->offset = sti_batch_last_offset(header) + 1;
    return rc;
}

static void build_map(struct broker_job *job)
{
    struct run *run = run_of(job);
    bool last = job->read.slice_count == 0;

    int rc = each_batch(run, map_batch);
    if (rc != STI_OK && rc != STI_E_END) {
        broker_job_continue(job, rc, NULL);
    } else if (last || rc == STI_E_END) {
        run->offset = broker_local_start(job->part);
        run->empty_from = -1;
        next_segment(job);
    } else {
        broker_job_read(job, run->offset, run->filter.end, READ_BYTES, build_map);
    }
}

static int on_header(void *arg, const struct sti_batch_header *header)
{
    struct run *run = arg;
    run->offset = sti_batch_last_offset(header) + 1;
    int rc = track_producer(run, header);
    if (rc != STI_OK) {
        return rc;
    }

    /* A result of 1 ends the walk: this step has seen its number of headers. */
    run->headers--;
    return run->headers > 0 ? 0 : 1;
}

static void load_producers(struct broker_job *job)
{
    struct run *run = run_of(job);
    int rc = STI_OK;

    run->headers = HEADERS;
    if (run->offset < run->checkpoint.end) {
        rc = job->log->vt->headers(job->log->store, run->offset, run->checkpoint.end, on_header,
                                   run, &job->err);
    }

    if (rc == 1) {
        broker_job_continue(job, STI_OK, load_producers);
    } else if (rc != STI_OK) {
        broker_job_continue(job, rc, NULL);
    } else {
        run->offset = MAX(run->offset, run->checkpoint.end);
        run->segment = run->offset; /* the dirty part starts here */
        broker_job_read(job, run->offset, run->filter.end, READ_BYTES, build_map);
    }
}

/* ---- 1. the beginning ---------------------------------------------------------------------- */

static void on_horizon(struct broker_horizon *horizon)
{
    struct run *run = STI_CONTAINER_OF(horizon, struct run, horizon);

    run->filter.safe_end = atomic_load(&horizon->end);
    run->filter.markers_end = MIN(run->filter.safe_end, run->checkpoint.end);

    /* A replay may overlap this run: see coordinator/replay.c. */
    if (catalog_is_state_topic(run->job.part->topic)) {
        run->filter.safe_end = run->filter.markers_end;
    }

    run->purged_end = MIN(run->filter.safe_end, run->filter.end);
    broker_job_next(&run->job, load_producers, 0);
}

static void query_horizon(struct broker_job *job)
{
    struct run *run = run_of(job);
    broker_horizon_query(job->part, &run->horizon);
}

void broker_compact_begin(const struct broker_compact_plan *plan)
{
    struct broker_partition *part = plan->part;
    atomic_store(&broker_cleaner_of(part)->wanted, false);
    struct broker *broker = part->broker;

    struct run *run = xcalloc(1, sizeof *run);
    run->job = (struct broker_job){.check = check, .end = run_end};
    run->broker = broker;
    run->slot = plan->slot;
    run->started_us = sti_now_us(broker->host);
    run->filter.broker = broker;
    run->filter.large_mu = &broker->compaction->large_mu;

    /* A node with more memory may have accepted a batch. Its rewrite holds it twice. */
    run->filter.decompressed_max = pool_decompressed_max(broker->host, 50);
    run->filter.end = plan->end;
    run->filter.now_ms = plan->now_ms;
    run->filter.delete_retention_ms = MIN(plan->delete_retention_ms, INT64_MAX - plan->now_ms);
    run->horizon.done = on_horizon;
    run->offset = broker_local_start(part);
    run->checkpoint = broker_partition_snapshot(part).compacted;

    /* Retention deletes a segment by its newest record, so a merge keeps the older ones longer. */
    run->merge_period_ms =
        plan->retention_ms < 0 ? INT64_MAX : plan->retention_ms / MERGE_PERIODS + 1;

    /* An engine without files chooses smaller segments itself, and would split a merged one
     * again. */
    bool has_files = (plan->log->vt->iface.caps & STI_STORAGE_FILES) != 0;
    run->merged_bytes_max = has_files ? (uint64_t)plan->segment_bytes : 0;

    broker_job_init(&run->job, broker_log_ref(plan->log));
    broker_job_next(&run->job, query_horizon, 0);
}
