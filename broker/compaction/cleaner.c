/* cleaner.c -- one compaction run over one partition.
 *
 *   1. Ask the other replicas how far they are compacted (tombstone_horizon.c).
 *   2. Rebuild the producer state from the headers of the clean part. Then read the dirty part to
 *      build the offset map. If the map fills up, the run compacts only up to that offset.
 *   3. Scan the segments, the oldest first. When one has records to remove, filter it and the
 *      following segments into a staged log, which replaces them. This also merges small segments.
 *   4. Save the checkpoint.
 *
 * Older segments are replaced first, so a tombstone never disappears before the records it deletes.
 * The records of a transaction change in one run, which then drops it from the list of aborted ones.
 * Only a later run removes its marker.
 *
 * A run is a chain of short tasks on the executor, one at a time, throttled by
 * compaction_bytes_per_s. It keeps the storage of the partition open. It ends early when the
 * partition closes, when it finds corruption, or when the log was truncated or repaired, because
 * the data that it has read is then stale.
 *
 * A few bytes on disk can decompress to gigabytes. A run that decompresses far more than it reads
 * therefore fails when another owner waits for its slot.
 */
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

#include "broker/compaction/compaction.h"
#include "broker/limits/diskspace.h"
#include "lib/base/assert.h"

enum {
    READ_BYTES = 256 << 10,  /* bytes that one task reads */
    TASK_INFLATED = 4 << 20, /* a task takes no more batches after it has decompressed this */
    RUN_INFLATED = 64 << 20, /* a run is heavy once it has decompressed this, */
    INFLATED_PER_BYTE = 200, /* and this many more for each byte that it has read */
    HEADERS = 2000,          /* batch headers that one task reads */
    GROUP_BYTES = 512 << 20, /* limit on the bytes of segments that are rewritten together */
    GROUP_SEGMENTS = 32,     /* and on their number, plus an empty one: appends wait for the swap */
    RETRY_CANCELLED_US = 1000000,  /* delay before the next run, after a cancellation */
    RETRY_POSTPONED_US = 60000000, /* delay before the next run, after giving way */
    RETRY_FAILED_US = 600000000    /* delay before the next run, after a failure */
};

struct run {
    struct sti_timer timer;      /* its task runs the next step */
    struct sti_task strand_task; /* runs `exclusive`, before `step` */
    int (*exclusive)(struct run *run);
    void (*step)(struct run *run);
    struct broker *broker;
    struct brk_partition *part;
    struct brk_cleaner_slot *slot;
    const struct sti_storage *vt;
    void *instance; /* of `vt`, unless a move cancels the run */
    struct sti_storage_partition *store, *staged;
    struct brk_compacted checkpoint; /* read at the start; the run updates and saves it */
    struct brk_horizon horizon;
    int64_t purged_end; /* this run may remove tombstones below this offset */
    struct filter filter;
    struct output output;
    int64_t offset;               /* the next offset to read */
    int64_t segment, segment_end; /* offsets of the current segment */
    uint64_t segment_bytes;
    int64_t empty_from; /* the start of the previous segment if it has only gaps; otherwise -1 */
    bool kept;          /* a batch of the current segments stays */
    uint64_t room;      /* bytes until the staged log is as large as the old segments */
    uint32_t headers;
    bool needs_markers; /* it has read batches whose markers may not be synced */
    bool heavy;         /* counted in compaction->heavy */
    int status;         /* result of the last step */
    struct sti_err err;
    struct sti_storage_read read;
    struct sti_slice slice;
    struct sti_storage_sync sync;
    uint64_t started_us, read_bytes, removed_bytes;
    uint64_t paced_bytes; /* what counts against compaction_bytes_per_s */
};

static void run_end(struct run *run);

/* ---- steps --------------------------------------------------------------------------------- */

/* True if the run must give its slot to a waiting owner, because it decompresses much. Heavy runs
 * may keep all slots but one. So they do finish, and the last slot stays available. */
static bool gives_way(struct run *run)
{
    struct brk_compaction *all = run->broker->compaction;
    if (run->heavy || run->filter.inflated <= RUN_INFLATED + run->read_bytes * INFLATED_PER_BYTE) {
        return false;
    }
    uint32_t heavy = atomic_load(&all->heavy);
    while (!run->heavy && heavy < all->conf->parallel) {
        run->heavy = atomic_compare_exchange_weak(&all->heavy, &heavy, heavy + 1);
    }
    return !run->heavy && atomic_exchange(&all->crowded, false);
}

static void run_task(struct sti_task *task)
{
    struct run *run = STI_CONTAINER_OF(task, struct run, timer.task);
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(run->part);
    if (run->status == STI_E_OFFSET_OUT_OF_RANGE || /* retention has deleted the offset */
        (run->status == STI_OK && (snapshot.closing || snapshot.moving))) {
        run->status = STI_E_CANCELLED;
    }
    if (run->status == STI_OK && run->step != run_end && gives_way(run)) {
        run->status = STI_E_THROTTLED;
    }
    if (run->status == STI_OK) {
        run->step(run);
    } else {
        run_end(run);
    }
}

/* Count bytes against the rate limit. A run in the extra slot does not raise the total rate. */
static void pace(struct run *run, uint64_t bytes)
{
    const struct brk_compaction *all = run->broker->compaction;
    uint64_t parallel = (uint64_t)all->conf->parallel;
    run->paced_bytes += bytes + (atomic_load(&all->running) > parallel ? bytes / parallel : 0);
}

/* Schedule the next step, delayed by the rate limit. The caller must not use `run` afterwards. */
static void resume(struct run *run)
{
    const struct sti_host *host = run->broker->host;
    uint64_t rate = (uint64_t)run->broker->compaction->conf->bytes_per_s;
    uint64_t due_us = run->started_us + run->paced_bytes * 1000 / (rate / 1000);
    if (due_us > sti_now_us(host)) {
        host->timer_arm(host->ctx, &run->timer, due_us);
    } else {
        host->post(host->ctx, &run->timer.task);
    }
}

/* Finish a step. If `status` is STI_OK, continue with `step`; otherwise end the run. */
static void step_done(struct run *run, int status, void (*step)(struct run *run))
{
    run->status = status;
    run->step = step;
    resume(run);
}

static void io_done(struct run *run, int status, const struct sti_err *err)
{
    run->status = status;
    if (status != STI_OK && err != NULL) {
        run->err = *err;
    }
    resume(run);
}

static void read_done(struct sti_storage_read *read, int status, const struct sti_err *err)
{
    io_done(STI_CONTAINER_OF(read, struct run, read), status, err);
}

/* Read the batches from `offset` up to `end`, and continue with `step`. At `end` it gets no
 * slice. */
static void read_next(struct run *run, int64_t end, void (*step)(struct run *run))
{
    run->step = step;
    run->read = (struct sti_storage_read){.struct_size = sizeof run->read,
                                          .flags = STI_READ_MEMORY,
                                          .offset = run->offset,
                                          .end_offset = end,
                                          .max_bytes = READ_BYTES,
                                          .slices = &run->slice,
                                          .slice_max = 1,
                                          .done = read_done};
    int rc = run->offset >= end ? STI_E_END : run->vt->read(run->store, &run->read);
    if (rc != STI_OK) {
        io_done(run, rc == STI_E_END ? STI_OK : rc, NULL);
    }
}

/* Tell the filter the aborted transactions of the last read, from a batch on. */
static int list_aborted(struct run *run, const struct sti_batch_header *header)
{
    int64_t from = MAX(header->base_offset, run->read.offset);
    int64_t to = MIN(run->read.next_offset, run->filter.end);
    /* A follower can get such batches before the cluster state that has transactions. */
    if (!brk_has_transactions(run->broker) || brk_stable_offset_load(run->part) < to) {
        return STI_E_CANCELLED;
    }
    run->needs_markers = true;
    int rc = brk_aborted_find(run->part, run->store, from, to, &run->filter.aborted);
    return rc == STI_E_UNAVAILABLE ? STI_E_CANCELLED : rc;
}

/* Check each batch of the last read and pass it to `visit`, until one fails or the task has
 * decompressed enough. The next read then repeats the rest. Releases the slice. */
static int each_batch(struct run *run, int (*visit)(struct run *run, const uint8_t *data,
                                                    const struct sti_batch_header *header))
{
    int rc = STI_OK;
    if (run->read.slice_count == 0) {
        return rc;
    }
    uint64_t pos = 0, inflated_end = run->filter.inflated + TASK_INFLATED;
    bool listed = false;
    run->filter.aborted.len = 0;
    while (rc == STI_OK && pos < run->slice.len && run->filter.inflated < inflated_end) {
        struct sti_batch_header header;
        const uint8_t *data = run->slice.data + pos;
        rc = sti_batch_header_decode(data, (size_t)(run->slice.len - pos), &header, &run->err);
        if (rc == STI_OK) {
            uint64_t left = run->slice.len - pos;
            const struct sti_slice batch =
                sti_slice_borrow(data, header.total_len < left ? header.total_len : left);
            rc = sti_batch_check(&batch, 1, STI_CHECK_CRC, header.total_len, &header, &run->err);
        }
        if (rc != STI_OK) {
            (void)sti_err_wrap(&run->err, rc, "the batch behind offset %lld",
                               (long long)run->offset);
        }
        if (rc == STI_OK && !listed && (header.attributes & STI_BATCH_TRANSACTIONAL) != 0 &&
            header.base_offset < run->filter.end) {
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
    sti_slice_release(&run->slice);
    run->read.slice_count = 0;
    return rc;
}

/* ---- 4. the end ---------------------------------------------------------------------------- */

static void report(struct run *run)
{
    const struct sti_host *host = run->broker->host;
    struct brk_metrics *m = &run->broker->metrics;
    struct brk_partition *part = run->part;
    uint64_t took_us = sti_now_us(host) - run->started_us;
    sti_metric_add(m->compaction_read, run->read_bytes);
    sti_metric_add(m->compaction_removed, run->removed_bytes);
    sti_metric_add(m->compaction_records, run->filter.removed);
    if (run->status == STI_E_CANCELLED) {
        return; /* a later run starts over */
    }
    if (run->status == STI_E_THROTTLED) {
        sti_log(
            host, STI_LOG_WARN, "compaction_postponed",
            "the partition decompresses much, and other topics wait (broker.compaction_parallel)",
            STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
            STI_F_UINT("bytes", run->read_bytes), STI_F_UINT("decompressed", run->filter.inflated));
        return;
    }
    if (run->status != STI_OK) {
        if (run->err.msg[0] == '\0') {
            sti_err_set(&run->err, run->status, "%s", sti_status_text(run->status));
        }
        sti_metric_add(m->compactions_failed, 1);
        sti_log(host, STI_LOG_ERROR, "compaction_failed", run->err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_STR("code", sti_status_name(run->status)));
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

static void run_end(struct run *run)
{
    STI_ASSERT(atomic_load(&run->part->compaction.running));
    struct broker *broker = run->broker;
    struct brk_partition *part = run->part;
    uint64_t now = sti_now_us(broker->host);
    if (run->read.slice_count > 0) {
        sti_slice_release(&run->slice);
    }
    if (run->staged != NULL) {
        (void)run->vt->close(run->staged, NULL);
    }
    report(run);
    atomic_store(&part->compaction.retry_us, now + retry_delay_us(run->status));
    /* Clear `running` after retry_us is set: the ticker reads them in the opposite order. */
    atomic_store(&part->compaction.running, false);
    filter_fini(&run->filter);
    output_fini(&run->output);
    atomic_fetch_sub(&broker->compaction->heavy, run->heavy ? 1 : 0);
    atomic_store(&run->slot->taken, false);
    atomic_fetch_sub(&broker->compaction->running, 1);
    brk_ticker_schedule(&broker->compaction->ticker, now); /* start the next run */
    free(run);
    brk_partition_read_end(part); /* after this call the broker may be freed */
    brk_partition_unref(part);
}

/* ---- on the strand ------------------------------------------------------------------------- */

static void strand_run(struct sti_task *task)
{
    struct run *run = STI_CONTAINER_OF(task, struct run, strand_task);
    struct brk_partition *part = run->part;
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    bool same = snapshot.readable && !snapshot.poisoned && !snapshot.moving &&
                snapshot.compacted.truncations == run->checkpoint.truncations;
    /* A follower may have copied empty batches since the run began. */
    run->checkpoint.changed_end = MAX(run->checkpoint.changed_end, snapshot.compacted.changed_end);
    int rc = same ? run->exclusive(run) : STI_E_CANCELLED;
    brk_log_release(part);
    step_done(run, rc, run->step);
}

/* Run `exclusive` on the partition's strand while no append is in progress; then continue with
 * `step`. The run is cancelled instead if the log was truncated or repaired since its start, or
 * is being moved. */
static void run_exclusive(struct run *run, int (*exclusive)(struct run *run),
                          void (*step)(struct run *run))
{
    struct brk_partition *part = run->part;
    run->strand_task.run = strand_run;
    run->exclusive = exclusive;
    run->step = step;
    if (!brk_log_try_hold(part, &run->strand_task)) {
        step_done(run, STI_E_CANCELLED, NULL);
    }
}

/* Record that the log is compacted up to the end of the filter. */
static int save_checkpoint(struct run *run)
{
    STI_ASSERT_ON_STRAND(&run->part->strand);
    run->checkpoint.end = MAX(run->checkpoint.end, run->filter.end);
    run->checkpoint.horizon_ms = run->filter.horizon_ms;
    int rc = brk_compacted_save(run->part, &run->checkpoint, &run->err);
    if (rc == STI_OK) {
        brk_aborted_forget(run->part, run->checkpoint.end);
    }
    return rc;
}

/* ---- 3. the segments ----------------------------------------------------------------------- */

static void next_segment(struct run *run);
static void write_batches(struct run *run);

static int swap_segments(struct run *run)
{
    STI_ASSERT_ON_STRAND(&run->part->strand);
    struct sti_storage_state before = {.struct_size = sizeof before}, after = before;
    int64_t end = run->output.next;
    int rc = STI_OK;
    run->vt->state(run->store, &before);
    /* must be durable before a segment changes */
    if (run->checkpoint.changed_end < run->filter.end ||
        run->checkpoint.purged_end < run->purged_end) {
        run->checkpoint.changed_end = MAX(run->checkpoint.changed_end, run->filter.end);
        run->checkpoint.purged_end = MAX(run->checkpoint.purged_end, run->purged_end);
        rc = brk_compacted_save(run->part, &run->checkpoint, &run->err);
    }
    if (rc == STI_OK) {
        atomic_fetch_add(&run->part->transactions.version, 1);
        rc = run->vt->replace(run->store, run->staged, &run->err);
        atomic_fetch_add(&run->part->transactions.version, 1);
        run->staged = NULL;
    }
    if (rc == STI_OK) {
        brk_producers_compacted(run->part, end);
        run->offset = end;
        run->empty_from = run->kept ? -1 : run->segment;
        run->vt->state(run->store, &after);
        run->removed_bytes += before.bytes > after.bytes ? before.bytes - after.bytes : 0;
    }
    /* A failed precondition means that retention has deleted the segments meanwhile. */
    return rc == STI_E_PRECONDITION ? STI_E_CANCELLED : rc;
}

/* Swap the staged log in. It is already synced, so appends are blocked only briefly. */
static void replace(struct run *run)
{
    run_exclusive(run, swap_segments, next_segment);
}

static void sync_done(struct sti_storage_sync *sync, int status, const struct sti_err *err)
{
    io_done(STI_CONTAINER_OF(sync, struct run, sync), status, err);
}

/* Sync the staged log. Before that, sync the markers of its batches: if a power failure lost one,
 * this replica would not write it again, and the transaction would stay open on the others. */
static void sync_staged(struct run *run)
{
    struct sti_storage_partition *log = run->needs_markers ? run->store : run->staged;
    run->step = run->needs_markers ? sync_staged : replace;
    run->needs_markers = false;
    run->sync = (struct sti_storage_sync){.struct_size = sizeof run->sync, .done = sync_done};
    int rc = run->vt->sync(log, &run->sync);
    if (rc != STI_OK) {
        io_done(run, rc, NULL);
    }
}

static void append_done(struct sti_storage_append *append, int status, const struct sti_err *err)
{
    io_done(STI_CONTAINER_OF(append, struct run, output.append), status, err);
}

/* Rewritten batches can be far larger than the old ones. Bytes beyond the size of the old segments
 * count like an append, so they cannot use the reserve of a read-only disk. Internal topics may.
 * @return STI_OK, STI_E_DISK_FULL */
static int check_growth(struct run *run, uint64_t bytes)
{
    uint64_t growth = bytes - MIN(bytes, run->room);
    run->room -= bytes - growth;
    if (growth == 0 || cat_is_journal(run->part->topic)) {
        return STI_OK;
    }
    int rc = brk_disk_check_append(run->part->disk, growth, &run->err);
    if (rc == STI_OK) {
        (void)brk_disk_append_done(run->part->disk, growth, STI_OK, NULL);
    }
    return rc;
}

/* Append the collected batches to the staged log, and continue with `step`. */
static void append(struct run *run, void (*step)(struct run *run))
{
    run->step = step;
    run->output.append.done = append_done;
    pace(run, run->output.bytes.len);
    int rc =
        output_append(&run->output) ? run->vt->append(run->staged, &run->output.append) : STI_E_END;
    if (rc != STI_OK) {
        io_done(run, rc == STI_E_END ? STI_OK : rc, NULL);
    }
}

static void read_to_write(struct run *run)
{
    read_next(run, run->segment_end, write_batches);
}

static int write_batch(struct run *run, const uint8_t *data, const struct sti_batch_header *header)
{
    const uint8_t *rewritten;
    size_t len;
    int rc = filter_batch(&run->filter, header, data, &rewritten, &len, &run->err);
    run->offset = sti_batch_last_offset(header) + 1;
    run->kept = run->kept || rc != FILTER_DROP;
    return rc == FILTER_KEEP      ? output_add(&run->output, data, (size_t)header->total_len)
           : rc == FILTER_REWRITE ? output_add(&run->output, rewritten, len)
           : rc == FILTER_DROP    ? output_skip(&run->output, run->offset, header->leader_epoch)
                                  : rc;
}

static void write_batches(struct run *run)
{
    bool last = run->read.slice_count == 0;
    int rc = each_batch(run, write_batch);
    if (rc == STI_OK && last) {
        rc = output_close(&run->output);
    }
    if (rc == STI_OK) {
        rc = check_growth(run, run->output.bytes.len);
    }
    if (rc != STI_OK) {
        step_done(run, rc, NULL);
    } else {
        append(run, last ? sync_staged : read_to_write);
    }
}

/* Start to rewrite the current segment, and as many following ones as the limits allow. An empty
 * segment before them is included: it has nothing to remove, so it would otherwise stay forever. */
static void stage(struct run *run)
{
    struct sti_storage_space space = {.struct_size = sizeof space, .free_bytes = UINT64_MAX};
    int64_t from = run->segment, to = run->segment_end, end, newest_ms;
    uint64_t bytes, sum = run->segment_bytes;
    if (STI_IFACE_HAS(run->vt, space)) {
        (void)run->vt->space(run->instance, &space, NULL);
    }
    if (sum > space.free_bytes / 2) { /* leave half of the free space to producers */
        step_done(run,
                  sti_err_set(&run->err, STI_E_DISK_FULL,
                              "rewriting a segment needs %llu bytes, but only %llu are free",
                              (unsigned long long)sum, (unsigned long long)space.free_bytes),
                  NULL);
        return;
    }
    for (int count = 1; count < GROUP_SEGMENTS && to < run->filter.end; count++) {
        if (run->vt->segment(run->store, to, &end, &bytes, &newest_ms) != STI_OK ||
            sum + bytes > GROUP_BYTES || sum + bytes > space.free_bytes / 2) {
            break;
        }
        to = end;
        sum += bytes;
    }
    if (run->empty_from >= 0 &&
        run->vt->segment(run->store, run->empty_from, &end, &bytes, &newest_ms) == STI_OK) {
        from = run->segment = run->empty_from;
        sum += bytes;
    }
    int rc = run->vt->stage(run->store, &from, &to, &run->staged, &run->err);
    if (rc != STI_OK) {
        step_done(run, rc == STI_E_NOT_FOUND ? STI_E_CANCELLED : rc, NULL);
        return;
    }
    output_begin(&run->output, from);
    run->offset = run->segment;
    run->segment_end = to;
    run->room = sum;
    read_to_write(run);
}

/* Check one batch. @return STI_E_END if the segment must be rewritten */
static int scan_batch(struct run *run, const uint8_t *data, const struct sti_batch_header *header)
{
    int rc = filter_batch(&run->filter, header, data, NULL, NULL, &run->err);
    run->offset = sti_batch_last_offset(header) + 1;
    run->kept = run->kept || rc != FILTER_DROP;
    return rc == FILTER_REWRITE || (rc == FILTER_DROP && header->record_count > 0) ? STI_E_END
           : rc > 0                                                                ? STI_OK
                                                                                   : rc;
}

static void scan_segment(struct run *run)
{
    bool last = run->read.slice_count == 0;
    int rc = each_batch(run, scan_batch);
    if (rc == STI_E_END) {
        stage(run);
    } else if (rc != STI_OK) {
        step_done(run, rc, NULL);
    } else if (last) {
        run->offset = run->segment_end;
        run->empty_from = run->kept ? -1 : run->segment;
        next_segment(run);
    } else {
        read_next(run, run->segment_end, scan_segment);
    }
}

static void next_segment(struct run *run)
{
    int64_t newest_ms;
    if (run->offset >= run->filter.end) {
        run_exclusive(run, save_checkpoint, run_end);
        return;
    }
    run->segment = run->offset;
    run->kept = false;
    int rc = run->vt->segment(run->store, run->offset, &run->segment_end, &run->segment_bytes,
                              &newest_ms);
    if (rc != STI_OK) { /* the segment has disappeared, so the log was reset */
        step_done(run, STI_E_CANCELLED, NULL);
        return;
    }
    read_next(run, run->segment_end, scan_segment);
}

/* ---- 2. keys and producers ----------------------------------------------------------------- */

/* Add a batch to the producer state. Their number and memory are limited, but none expires. */
static int track_producer(struct run *run, const struct sti_batch_header *header)
{
    const struct producers_limits limits = {.max = atomic_load(&run->part->config.producers_max),
                                            .pool = &run->part->broker->partitions->producer_bytes};
    return producers_note(&run->filter.producers, &limits, header, header->base_offset, 0);
}

static int map_batch(struct run *run, const uint8_t *data, const struct sti_batch_header *header)
{
    int rc = track_producer(run, header);
    if (rc == STI_OK) {
        rc = filter_map_batch(&run->filter, header, data, &run->err);
    }
    if (rc == STI_E_RESOURCE_EXHAUSTED) {
        if (header->base_offset <= run->segment) {
            return sti_err_set(&run->err, rc,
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

static void build_map(struct run *run)
{
    bool last = run->read.slice_count == 0;
    int rc = each_batch(run, map_batch);
    if (rc != STI_OK && rc != STI_E_END) {
        step_done(run, rc, NULL);
    } else if (last || rc == STI_E_END) {
        run->offset = atomic_load(&run->part->offsets.log_start);
        run->empty_from = -1;
        next_segment(run);
    } else {
        read_next(run, run->filter.end, build_map);
    }
}

static int on_header(void *arg, const struct sti_batch_header *header)
{
    struct run *run = arg;
    run->offset = sti_batch_last_offset(header) + 1;
    int rc = track_producer(run, header);
    return rc != STI_OK ? rc : --run->headers > 0 ? 0 : 1;
}

static void load_producers(struct run *run)
{
    int rc = STI_OK;
    run->headers = HEADERS;
    if (run->offset < run->checkpoint.end) {
        rc = run->vt->headers(run->store, run->offset, run->checkpoint.end, on_header, run,
                              &run->err);
    }
    if (rc == 1) {
        step_done(run, STI_OK, load_producers);
    } else if (rc != STI_OK) {
        step_done(run, rc, NULL);
    } else {
        run->offset = MAX(run->offset, run->checkpoint.end);
        run->segment = run->offset; /* the dirty part starts here */
        read_next(run, run->filter.end, build_map);
    }
}

/* ---- 1. the beginning ---------------------------------------------------------------------- */

static void on_horizon(struct brk_horizon *horizon)
{
    struct run *run = STI_CONTAINER_OF(horizon, struct run, horizon);
    run->filter.safe_end = atomic_load(&horizon->end);
    run->filter.markers_end = MIN(run->filter.safe_end, run->checkpoint.end);
    if (cat_is_journal(
            run->part->topic)) { /* a replay may overlap this run: see coordinator/replay.c */
        run->filter.safe_end = run->filter.markers_end;
    }
    run->purged_end = MIN(run->filter.safe_end, run->filter.end);
    resume(run);
}

static void query_horizon(struct run *run)
{
    run->step = load_producers;
    brk_horizon_query(run->part, &run->horizon);
}

bool brk_compact_begin(const struct brk_compact_plan *plan)
{
    struct brk_partition *part = plan->part;
    atomic_store(&part->compaction.wanted, false);
    struct broker *broker = part->broker;
    const struct brk_compaction_conf *conf = broker->compaction->conf;
    struct run *run = calloc(1, sizeof *run);
    uint64_t secret[2];
    if (run == NULL) {
        return false;
    }
    broker->host->random(broker->host->ctx, secret, sizeof secret);
    run->timer.task.run = run_task;
    run->broker = broker;
    run->part = part;
    run->slot = plan->slot;
    run->vt = brk_storage_of(part, plan->store);
    run->instance = brk_partition_snapshot(part).storage.self;
    run->store = plan->store;
    run->started_us = sti_now_us(broker->host);
    run->filter.large_mu = &broker->compaction->large_mu;
    run->filter.end = plan->end;
    run->filter.now_ms = plan->now_ms;
    run->filter.delete_retention_ms = MIN(plan->delete_retention_ms, INT64_MAX - plan->now_ms);
    run->horizon.done = on_horizon;
    run->offset = atomic_load(&part->offsets.log_start);
    run->checkpoint = brk_partition_snapshot(part).compacted;
    int64_t first = MAX(run->offset, run->checkpoint.end);
    /* The base leaves a margin, because the first batch may begin before the log start offset. */
    if (!offset_map_init(&run->filter.map, brk_compaction_map_bytes(broker->host, conf),
                         first > INT32_MAX ? first - INT32_MAX : 0, secret)) {
        free(run);
        return false;
    }
    step_done(run, STI_OK, query_horizon);
    return true;
}
