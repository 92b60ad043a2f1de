/* fetch.c -- serves fetch requests: reads the available records, or waits for more.
 *
 *     check -> read each partition  -> enough bytes, an error, or timeout? -- yes --> respond
 *                        ^                          |
 *                        |                          no
 *                        |                          v
 *        high watermark moved, timeout,  <--  wait at all partitions
 *        cancelled, or drain
 *
 * Reading is tried on the caller's thread first, with STI_READ_NO_WAIT. If a partition would have
 * to wait for the disk, that partition and the following ones are read on the executor. Nothing at
 * or above the high watermark is read. The first batch is always returned whole, whatever the
 * limits are.
 *
 * Waiting. `state` is RUNNING or DELAYED. The thread that changes DELAYED to RUNNING owns the
 * request from then on. Its readers are in the lists of their partitions, so an append finds the
 * requests that wait for it. The timeout is started once; a request that is woken early waits again
 * for the remaining time.
 *
 * min_bytes. Each append subtracts its bytes from what the waiting requests still need, and a
 * request is read again when it needs nothing more. A second entry for a partition would count
 * the same bytes again, so a request that names a partition twice is refused.
 *
 * Watches. A fetch with a watch has only the partitions with changes, and gets more of them when it
 * wakes. watch.c keeps the other partitions.
 *
 * Opening. If a partition is still being opened after a start, it moves to the front of the queue,
 * and the request waits for it, even if it would not wait for records. Records of other partitions
 * are not delayed by that. A partition whose records are being loaded from the object store waits
 * in the same way; if other partitions have records, it is empty, and the load goes on.
 *
 * Racks. A follower can lose its leader without any event. So the fetch of a consumer in this
 * node's rack also wakes at recheck_us. fetch_racks.c has the redirects.
 *
 * Quotas. A request of a client that is over its quota is refused at once, in each partition.
 * Otherwise it reads no more than is left of the quota, except for its first batch, and is charged
 * for what it returns.
 *
 * Fairness. One append or one tick can wake all fetches of a client. So if a fetch, or the other
 * fetches of its client, have more than BROKER_FETCH_PARTITIONS_FREE partitions, it begins and
 * continues in the fair queue. So does one that reads the same records again, after it has waited
 * for min_bytes. Reads that must wait for the disk use another fair queue. One small fetch skips
 * the queue each time a high watermark moves: see broker_fetch_on_change.
 *
 * Lifetime. `refs` counts the owner, the timeout, and each call of fetch_delay in progress.
 */
#include <stdlib.h>

#include "broker/partition/remote/remote.h"
#include "broker/requests/fetch.h"

enum {
    /* The most partitions of a fetch that the thread which moves a high watermark may serve. */
    INLINE_PARTITIONS_MAX = 16,
    /* What a read of only empty batches counts as, at least. */
    SKIP_BYTES_MIN = 4096,
    /* No further partition is read once the lists of aborted transactions are this large. */
    LISTED_BYTES_MAX = 1 << 20
};

/* The broker's part of a struct sti_fetch. It lets a cancellation find the fetch. */
struct fetch_call_state {
    struct broker_fetch *delayed; /* the fetch while it is delayed, else NULL. @locks delayed_mu */
    _Atomic bool cancelled;
};
_Static_assert(sizeof(struct fetch_call_state) <= sizeof(((struct sti_fetch *)NULL)->state),
               "fetch_call_state must fit into sti_fetch.state");

static struct fetch_call_state *call_state(struct sti_fetch *call)
{
    return (struct fetch_call_state *)(void *)call->state;
}

static void fetch_begin_queued(struct broker_fetch *f);
static void partitions_open(struct broker_fetch *f, uint32_t first);
static void read_partitions(struct broker_fetch *f);
static void fetch_continue(struct broker_fetch *f);
static void fetch_task_run(struct sti_task *task);

static void fetch_unref(struct broker_fetch *f)
{
    if (atomic_fetch_sub_explicit(&f->refs, 1, memory_order_acq_rel) != 1) {
        return;
    }

    /* A watch keeps its partitions for the next fetch. */
    if (f->watch == NULL) {
        for (uint32_t i = 0; i < f->partition_count; i++) {
            if (f->partitions[i]->part != NULL) {
                broker_partition_unref(f->partitions[i]->part);
            }
        }
    }
    free(f);
}

/* ---- responding ------------------------------------------------------------------------------ */

/* Add the returned partitions and bytes to the metrics. */
static void fetch_count(struct broker_fetch *f)
{
    sti_metric_add(f->broker->metrics.fetch_bytes, f->bytes);

    uint64_t ok = 0;
    for (uint32_t i = 0; i < f->partition_count; i++) {
        const struct broker_fetch_partition *partition = f->partitions[i];
        const struct sti_fetch_row *out = partition->data;
        if (out->status == STI_OK) {
            ok++;
        }
        if (partition->part == NULL || out->slice_count == 0) {
            continue;
        }

        (void)__atomic_fetch_add(&broker_partition_counts(partition->part)->fetched, out->bytes,
                                 __ATOMIC_RELAXED);
        if (partition->reader.follows) {
            sti_metric_add(f->broker->metrics.fetch_follower_bytes, out->bytes);
        }
    }

    sti_metric_add(f->broker->metrics.fetch_partitions_ok, ok);
}

static void fetch_respond(struct broker_fetch *f)
{
    struct broker *broker = f->broker;
    const struct sti_host *host = broker->host;

    /* If it is too late to cancel the timeout, on_timeout drops its reference. */
    if (f->timer_armed && broker_timeout_cancel(&broker->timeouts, &f->timeout)) {
        fetch_unref(f);
    }

    broker_budget_leave(&broker->limits->fetch_budget, &f->reservation);
    uint64_t now = sti_now_us(host);

    /* The request around a nested fetch charges and counts the bytes itself. */
    bool nested = (f->call->flags & BROKER_FETCH_NESTED) != 0;
    if (!nested && f->bytes > 0 && quota_active(&broker->limits->quota, QUOTA_FETCH_BYTES)) {
        quota_charge(&broker->limits->quota, f->call->request, QUOTA_FETCH_BYTES,
                     f->bytes + f->listed, now);
    }
    if (!nested) {
        fetch_count(f);
    }

    sti_histogram_record(broker->metrics.fetch_us, now - f->started_us);
    broker_timings_fetched(broker, f->call, f->started_us, &f->times, f->bytes, now);
    STI_ASSERT(atomic_load(&f->state) == FETCH_RUNNING && !f->delayed);

    /* Before the response, after which the transport may use or close the watch. */
    if (f->watch != NULL) {
        broker_watch_return(f);
    }

    f->call->done(f->call);
    fetch_unref(f);
}

static void partition_fail(struct broker_fetch_partition *partition, int status,
                           const struct sti_err *err)
{
    partition->data->status = status;
    partition->data->err = *err;

    if (partition->fetch->rack != NULL) {
        broker_fetch_refer_to_leader(partition);
        status = partition->data->status;
    }

    partition->data->high_watermark = -1;
    partition->data->last_stable = -1;
    bool is_temporary = status == STI_E_UNAVAILABLE || status == STI_E_THROTTLED;
    partition->data->retry_after_ms = is_temporary ? BROKER_RETRY_AFTER_MS : 0;

    /* As in Kafka, an error in one partition ends the wait of the whole fetch. */
    partition->fetch->respond_now = true;
    broker_metrics_failed(partition->fetch->broker, BROKER_CALL_FETCH, status);
}

static bool fetch_cancelled(const struct broker_fetch *f)
{
    return atomic_load_explicit(&call_state(f->call)->cancelled, memory_order_acquire);
}

static void fetch_fail_cancelled(struct broker_fetch *f)
{
    struct sti_err err;

    sti_err_set(&err, STI_E_CANCELLED, "fetch: the client has disconnected");
    sti_fetch_release(f->call);
    f->bytes = 0;

    for (uint32_t i = 0; i < f->partition_count; i++) {
        if (f->partitions[i]->data->status == STI_OK) {
            partition_fail(f->partitions[i], STI_E_CANCELLED, &err);
        }
    }
}

/* ---- delaying ------------------------------------------------------------------------------ */

/* Return the lock that protects `delayed` in the state of a call. */
static pthread_mutex_t *delayed_mu(struct broker *broker, const struct sti_fetch *call)
{
    return &broker->requests->delayed_mu[((uintptr_t)call >> 6) % BROKER_SHARDS];
}

static void delayed_set(struct broker_fetch *f, struct broker_fetch *delayed)
{
    pthread_mutex_t *mu = delayed_mu(f->broker, f->call);
    pthread_mutex_lock(mu);
    call_state(f->call)->delayed = delayed;
    pthread_mutex_unlock(mu);
}

/* True if any partition is being opened, or waits for the object store. */
static bool fetch_opening(const struct broker_fetch *f)
{
    for (uint32_t i = 0; i < f->partition_count; i++) {
        if (f->partitions[i]->reader.opening || f->partitions[i]->reader.loading) {
            return true;
        }
    }
    return false;
}

/* Return the time at which the fetch stops waiting. */
static uint64_t fetch_due(const struct broker_fetch *f)
{
    return fetch_opening(f) ? MAX(f->open_due_us, f->due_us) : f->due_us;
}

static void fetch_fair_task_run(struct sti_task *task)
{
    struct broker_fetch *f = STI_CONTAINER_OF(task, struct broker_fetch, fair_task.task);
    struct broker *broker = f->broker;
    uint64_t client_key = f->fair_task.client_key;
    struct quota_timer timer;

    quota_timer_start(&timer, &broker->limits->quota, f->call->request);
    if (f->delayed) {
        fetch_continue(f);
    } else {
        fetch_begin_queued(f);
    }

    /* The fetch may have been freed, so only the copies of its fields are used. */
    quota_timer_stop(&timer);
    broker_fetch_task_leave(broker, &broker->fair_queues.cpu, client_key);
}

/* Continue a claimed fetch on another thread. */
static void fetch_resume(struct broker_fetch *f)
{
    struct broker *broker = f->broker;

    if (f->uses_fair_queue) {
        broker_fetch_task_enter(broker, &broker->fair_queues.cpu, &f->fair_task,
                                f->reservation.client_key, fetch_fair_task_run);
    } else {
        f->fair_task.task.run = fetch_task_run;
        broker->host->post(broker->host->ctx, &f->fair_task.task);
    }
}

static void on_timeout(struct broker_timeout *timeout)
{
    struct broker_fetch *f = STI_CONTAINER_OF(timeout, struct broker_fetch, timeout);

    /* Clear the flag before the claim, so that the next delay starts the timeout again. */
    atomic_store(&f->timer_armed, false);

    if (fetch_claim(f)) {
        fetch_resume(f);
    }
    fetch_unref(f);
}

/* Wait, unless enough records have arrived since the partitions were read. All partitions are
 * linked before the state becomes DELAYED; records that arrive meanwhile are found by the check
 * after it. From then on another thread may own the call: only `f` itself may be used.
 * @param bytes_needed  0: any record is enough */
static void fetch_delay(struct broker_fetch *f, uint64_t bytes_needed)
{
    const struct sti_host *host = f->broker->host;
    uint64_t now = sti_now_us(host);

    atomic_fetch_add(&f->refs, 1); /* held until this function returns */
    f->delayed = true;
    f->times.read_us += now - f->times.mark_us;
    f->times.mark_us = now;

    atomic_store(&f->bytes_needed, (int64_t)bytes_needed);
    delayed_set(f, f);
    sti_metric_add(f->broker->metrics.fetches_delayed, 1);

    for (uint32_t i = 0; i < f->partition_count; i++) {
        broker_fetch_link(f->partitions[i], f->reservation.client_key);
    }

    uint64_t due = fetch_due(f);
    if (!atomic_load(&f->timer_armed)) {
        atomic_fetch_add(&f->refs, 1);
        atomic_store(&f->timer_armed, true);

        /* The timeout for records comes first; the longer one for opening follows it. */
        uint64_t wake_us = now < f->due_us ? f->due_us : due;
        if (f->in_rack) {
            wake_us = MIN(wake_us, f->recheck_us);
        }
        broker_timeout_start(&f->broker->timeouts, &f->timeout, wake_us);
    }

    /* This is the last use of the call, which another thread may complete after the next step. */
    bool cancelled = fetch_cancelled(f);
    bool ready = broker_fetch_delay_partitions(f);

    /* An append, a cancellation, the timeout or a stop cannot claim a fetch that still runs. If
     * one of them came before the state was DELAYED, only this thread can act on it. */
    bool missed_wakeup = ready || cancelled || atomic_load(&f->cancelled) || now >= due ||
                         !atomic_load(&f->timer_armed) ||
                         atomic_load(&f->broker->state) != BROKER_SERVING;
    if (missed_wakeup && fetch_claim(f)) {
        fetch_resume(f);
    }

    fetch_unref(f);
}

struct sti_task *broker_fetch_on_change(struct broker_reader *reader,
                                        enum broker_reader_change change, int64_t grown,
                                        bool may_inline)
{
    struct broker_fetch *f = broker_fetch_partition_notify(
        STI_CONTAINER_OF(reader, struct broker_fetch_partition, reader), change, grown);
    if (f == NULL) {
        return NULL;
    }

    /* The waking thread serves a cheap fetch itself, which saves a switch of threads. */
    if (may_inline && f->copied == 0 && broker_fetch_work(f) <= INLINE_PARTITIONS_MAX) {
        f->fair_task.task.run = fetch_task_run;
        return &f->fair_task.task;
    }

    fetch_resume(f);
    return NULL;
}

void broker_fetch_cancel(void *self, struct sti_fetch *call)
{
    pthread_mutex_t *mu = delayed_mu(self, call);

    atomic_store_explicit(&call_state(call)->cancelled, true, memory_order_release);

    /* The lock keeps a delayed fetch alive: it must clear `delayed` before it can respond. */
    pthread_mutex_lock(mu);
    struct broker_fetch *f = call_state(call)->delayed;
    if (f != NULL) {
        /* fetch_delay cannot read the flag of the call once the fetch may be claimed. */
        atomic_store(&f->cancelled, true);
        if (fetch_claim(f)) {
            fetch_resume(f);
        }
    }
    pthread_mutex_unlock(mu);
}

/* ---- reading ------------------------------------------------------------------------------- */

/* Return the byte limit of the response, at least 1. The first batch may exceed it. */
static uint64_t fetch_limit(const struct broker_fetch *f)
{
    uint64_t limit = MIN(f->call->max_bytes, (uint64_t)f->broker->requests->conf->fetch_bytes_max);
    return MAX(MIN(limit, f->quota_left), 1);
}

/* Fail the partitions that are still being opened, or whose load has taken too long. */
static void fetch_fail_opening(struct broker_fetch *f)
{
    bool polls = (f->call->flags & BROKER_FETCH_POLL) != 0;

    for (uint32_t i = 0; i < f->partition_count; i++) {
        struct broker_fetch_partition *partition = f->partitions[i];
        struct sti_err err;

        bool is_late =
            !polls && partition->reader.loading && sti_now_us(f->broker->host) >= f->open_due_us;
        if ((partition->reader.opening || is_late) && partition->data->status == STI_OK) {
            sti_err_set(&err, STI_E_UNAVAILABLE, "%s-%d is still being %s", partition->part->topic,
                        partition->part->index, is_late ? "read from the object store" : "opened");
            partition_fail(partition, STI_E_UNAVAILABLE, &err);
        }
    }
}

/* True if a fetch that has too few bytes may still wait. Only one without any records waits beyond
 * max_wait_ms for a partition that is being opened or loaded. */
static bool has_time_left(const struct broker_fetch *f)
{
    uint64_t due_us = f->bytes > 0 ? f->due_us : fetch_due(f);
    return sti_now_us(f->broker->host) < due_us;
}

/* All partitions have been read. Respond, or delay the fetch until there are more records. */
static void fetch_finish(struct broker_fetch *f)
{
    /* A response never exceeds its limit, so min_bytes is capped. */
    uint64_t limit = fetch_limit(f);
    uint64_t min = MIN(MAX(f->call->min_bytes, 1), limit);
    bool wants_more = !f->respond_now && f->bytes < min;
    bool serving = atomic_load(&f->broker->state) == BROKER_SERVING;
    bool may_wait = f->may_wait || fetch_opening(f);

    if (fetch_cancelled(f)) {
        fetch_fail_cancelled(f);
    } else if (wants_more && may_wait && serving && has_time_left(f)) {
        uint64_t bytes_needed = min > 1 ? min - f->bytes : 0;

        /* A delayed fetch keeps no records. It reads them again, in the fair queue. */
        if (f->bytes > 0) {
            f->uses_fair_queue = true;
        }
        sti_fetch_release(f->call);
        f->bytes = 0;
        fetch_delay(f, bytes_needed);
        return;
    }

    fetch_fail_opening(f);
    fetch_respond(f);
}

static void partition_fail_out_of_range(struct broker_fetch_partition *partition, int64_t log_start,
                                        int64_t end)
{
    struct sti_err err;

    /* Retention can overtake a read at a leader that was replaced. Its successor must decide. */
    if (!partition->reader.follows &&
        broker_partition_check_serving(partition->part, -1, NULL, &err) != STI_OK) {
        partition_fail(partition, err.code, &err);
        return;
    }

    /* The object store may still have the offset, so the consumer must not reset its position. */
    if (partition->data->offset < log_start && broker_start_is_unknown(partition->part)) {
        partition_fail(partition, broker_start_unknown_error(partition->part, &err), &err);
        return;
    }

    sti_err_set(&err, STI_E_OFFSET_OUT_OF_RANGE,
                "%s-%d: offset %lld is outside the log, which starts at %lld and ends at %lld",
                partition->part->topic, partition->part->index, (long long)partition->data->offset,
                (long long)log_start, (long long)end);
    partition_fail(partition, STI_E_OFFSET_OUT_OF_RANGE, &err);

    /* A follower has sent the consumer to the leader, and reports no offsets of its own. */
    if (!partition->reader.follows) {
        partition->data->log_start = log_start;
        partition->data->high_watermark =
            broker_partition_snapshot(partition->part).high_known ? end : -1;
    }
}

/* Says whether partition_load has just run. */
enum load_phase { BEFORE_LOAD, AFTER_LOAD };

enum partition_step {
    PARTITION_COMPLETE, /* there is nothing to read */
    PARTITION_READ,
    PARTITION_LOAD /* partition_load must run first */
};

/* Return the status for a read of corrupted data. If another replica is in sync, it is about to
 * become the leader, so the error is retriable. */
static int corruption_status(struct broker_partition *part, int64_t offset, struct sti_err *err)
{
    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    if (snapshot.leads && snapshot.isr_count > 1) {
        return sti_err_set(
            err, STI_E_UNAVAILABLE,
            "%s-%d is corrupted at offset %lld on this node: another replica takes over",
            part->topic, part->index, (long long)offset);
    }
    return STI_E_DATA_LOSS;
}

/* Start to load the last stable offset; its end wakes the fetch. Returns false if the partition has
 * failed. */
static bool partition_await_stable(struct broker_fetch_partition *partition)
{
    struct sti_err err;
    if (broker_stable_offset_load(partition->part) >= 0 ||
        broker_stable_check(partition->part, &err) == STI_OK) {
        return true;
    }

    partition_fail(partition, corruption_status(partition->part, partition->data->offset, &err),
                   &err);
    return false;
}

/* Report the offsets of the partition, and compare the fetch offset with them. */
static enum partition_step partition_locate(struct broker_fetch_partition *partition,
                                            const struct broker_range *range)
{
    struct sti_fetch_row *out = partition->data;

    out->high_watermark = range->high_known ? range->high_watermark : -1;
    out->last_stable = range->high_known ? range->stable : -1;

    if (partition->reader.committed && range->stable < 0 && !partition_await_stable(partition)) {
        return PARTITION_COMPLETE;
    }

    out->log_start = range->start;

    /* The log of a follower can differ from the leader's. partition_fail makes this error
     * NOT_LEADER, so that the leader decides. */
    if (partition->reader.follows &&
        (range->diverges || out->offset < broker_local_start(partition->part))) {
        partition_fail_out_of_range(partition, range->start, range->high_watermark);
        return PARTITION_COMPLETE;
    }

    /* The consumer has read records that this log does not have. Tell it where they begin. */
    if (range->diverges) {
        out->diverging_offset = range->diverging_offset;
        out->diverging_epoch = range->diverging_epoch;
        partition->fetch->respond_now = true;
        return PARTITION_COMPLETE;
    }

    /* An offset between the high watermark and the end of the log is valid: the fetch waits. */
    if (out->offset < range->start || out->offset > range->written_end) {
        partition_fail_out_of_range(partition, range->start, range->high_watermark);
        return PARTITION_COMPLETE;
    }

    bool is_in_other_rack = partition->fetch->rack != NULL && !partition->fetch->in_rack;
    if (is_in_other_rack && range->high_known && broker_fetch_redirect(partition)) {
        return PARTITION_COMPLETE;
    }
    return partition->from < partition->reader.end ? PARTITION_READ : PARTITION_COMPLETE;
}

/* Put the state of a partition into its result, and decide what to do with it. */
static enum partition_step partition_prepare(struct broker_fetch_partition *partition,
                                             enum load_phase phase)
{
    struct broker_partition *part = partition->part;
    struct sti_fetch_row *out = partition->data;
    struct sti_err err;
    struct broker_range range = {
        .committed = partition->fetch->call->isolation == STI_READ_COMMITTED,
        .drops_empty = drops_empty(partition),
        .in_rack = partition->fetch->in_rack,
        .only_reads = true,
    };

    int rc = broker_readable_range(part, &partition->reader, out, &range, &err);
    bool needs_load = range.needs_epochs || (range.empty_end < 0 && phase == BEFORE_LOAD);
    if (rc == STI_OK && !partition->reader.opening && needs_load) {
        return PARTITION_LOAD;
    }

    if (partition->reader.follows) {
        partition->fetch->recheck_us = MIN(partition->fetch->recheck_us, range.until_us);
    }

    partition->fetch->version = range.version;

    /* While the end of the compacted part is unknown, any read may have empty batches. */
    partition->fetch->compacted = range.empty_end < 0 || partition->from < range.empty_end;

    out->bytes = 0; /* the partition may be read for a second time */
    out->next_offset = out->offset;
    out->next_last_epoch = -1;
    out->may_be_replaced = range.may_be_replaced;

    if (partition->reader.opening) {
        broker_open_queue_prioritize(part);
        return PARTITION_COMPLETE;
    }

    if (rc != STI_OK) {
        partition_fail(partition, err.code, &err);
        return PARTITION_COMPLETE;
    }
    return partition_locate(partition, &range);
}

/* Load the leader epochs and the cleaner checkpoint, if the partition needs them. Returns false if
 * the partition has failed. */
static bool partition_load(struct broker_fetch_partition *partition)
{
    struct broker_log *log = broker_log_get(partition->part);
    struct sti_err err;

    if (log == NULL) {
        return true; /* closed meanwhile: partition_prepare reports it */
    }
    if (drops_empty(partition)) {
        broker_compacted_load(log);
    }

    /* The epochs only serve to detect a divergence, for which the client must send its own. */
    int rc = STI_OK;
    if (partition->data->last_epoch >= 0) {
        rc = broker_epochs_load(partition->part, log, &err);
    }
    broker_log_put(log);

    if (rc != STI_OK) {
        partition_fail(partition, rc, &err);
    }
    return rc == STI_OK;
}

/* Remove the empty batches from the read that has just ended. Skipping them counts towards
 * BROKER_FETCH_COPY_MAX.
 * @return as broker_fetch_drop_empty; STI_E_WOULD_BLOCK: read on behind them, on the executor */
static int drop_empty(struct broker_fetch *f, struct broker_fetch_partition *partition,
                      struct sti_err *err)
{
    struct sti_storage_read *op = &f->read;
    uint64_t read_bytes = op->bytes;
    bool at_end = op->next_offset >= op->end_offset;

    /* At the end of the log, only an empty batch can take the consumer past the gap. */
    bool keeps_last = at_end && (f->call->flags & STI_FETCH_NO_EMPTY_END) == 0;
    int rc = broker_fetch_drop_empty(partition, keeps_last, err);

    bool all_empty = rc == STI_OK && op->bytes == 0;
    uint64_t cost = all_empty ? MAX(read_bytes, (uint64_t)SKIP_BYTES_MIN) : read_bytes;
    f->copied += cost;
    f->task_copied += cost;
    if (!all_empty) {
        return rc;
    }

    partition->from = op->next_offset;
    return at_end ? STI_OK : STI_E_WOULD_BLOCK;
}

/* True if the next read of a partition is inside the log, but below the local one of a leader. */
static bool partition_is_remote(const struct broker_fetch_partition *partition)
{
    return broker_has_remote(partition->part) && !partition->reader.follows &&
           partition->from >= broker_log_start(partition->part) &&
           partition->from < broker_local_start(partition->part);
}

/* Fail a partition whose read has failed. `err` may be NULL. */
static void partition_fail_read(struct broker_fetch_partition *partition, int status,
                                const struct sti_err *err)
{
    struct sti_err own;

    /* Another replica can stand in for the local disk, but not for the object store. */
    bool is_local = !partition->fetch->is_remote;
    if (status == STI_E_DATA_LOSS && is_local) {
        status = corruption_status(partition->part, partition->from, &own);
        if (status != STI_E_DATA_LOSS) {
            err = &own;
        }
    }

    if (status == STI_E_IO && is_local && broker_replica_report_read_error(partition->part)) {
        status = sti_err_set(
            &own, STI_E_UNAVAILABLE,
            "%s-%d cannot be read from the disk of this node: another replica takes over",
            partition->part->topic, partition->part->index);
        err = &own;
    }

    if (err == NULL || err->msg[0] == '\0') {
        sti_err_set(&own, status, "%s-%d: offset %lld: %s", partition->part->topic,
                    partition->part->index, (long long)partition->from, sti_status_text(status));
        err = &own;
    }

    broker_metrics_failed_and_log(partition->part->broker, BROKER_CALL_FETCH,
                                  partition->part->topic, partition->part->index, status, err);
    partition_fail(partition, status, err);
}

/* Add the aborted transactions to a read that has ended, drop its log, and charge or filter its
 * batches.
 * @return the new status; `err` is set with STI_E_THROTTLED */
static int read_complete(struct broker_fetch *f, struct broker_fetch_partition *partition,
                         int status, struct sti_err *err)
{
    const struct sti_storage_read *op = &f->read;

    /* With read_committed, the consumer drops aborted records itself, and needs their list. */
    if (status == STI_OK && partition->reader.committed && op->bytes > 0) {
        status = broker_fetch_list_aborted(partition, f->may_scan ? f->log : NULL, err);
        f->needs_scan = status == STI_E_WOULD_BLOCK;
        if (status == STI_OK) {
            f->listed += partition->data->aborted.len;
        }
    }

    if (status == STI_E_OFFSET_OUT_OF_RANGE) {
        broker_log_start_refresh(partition->part, f->log);
        if (!f->is_remote && partition_is_remote(partition)) {
            /* The local copy has just been deleted. Read again, from the object store. */
            status = STI_E_WOULD_BLOCK;
        }
    }

    broker_log_put(f->log);
    if (status != STI_OK || op->bytes == 0) {
        return status;
    }

    if (f->compacted) {
        return drop_empty(f, partition, err);
    }
    return broker_fetch_charge_stored(partition, err);
}

/* Put the batches of a successful read into the response, if they fit. */
static void partition_accept(struct broker_fetch *f, struct broker_fetch_partition *partition)
{
    const struct sti_storage_read *op = &f->read;
    if (f->bytes > 0 && f->bytes + op->bytes > fetch_limit(f)) {
        /* The batch exceeds the limit, and only the first one may do that. */
        for (uint32_t i = 0; i < op->slice_count; i++) {
            sti_slice_release(&op->slices[i]);
        }
        f->respond_now = true;

        /* A later partition may still fit, but the copies made in vain have a limit. */
        f->is_full = f->storage_copied > f->bytes + BROKER_FETCH_EXCESS_MAX;
        return;
    }

    /* If there is more than fits, waiting would not help. */
    if (op->bytes > 0 && op->next_offset < op->end_offset) {
        f->respond_now = true;
    }

    partition->data->slice_count = op->slice_count;
    partition->data->bytes = op->bytes;
    partition->data->next_offset = op->next_offset;
    partition->data->next_last_epoch = op->last_epoch;
    f->bytes += op->bytes;
}

static void read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    struct broker_fetch *f = STI_CONTAINER_OF(op, struct broker_fetch, read);
    struct broker_fetch_partition *partition = f->partitions[f->next_partition];
    struct sti_err own;

    sti_err_clear(&own);
    status = read_complete(f, partition, status, &own);
    f->is_full = status == STI_E_THROTTLED;

    if (status == STI_OK) {
        partition_accept(f, partition);
    } else if (status == STI_E_OFFSET_OUT_OF_RANGE) {
        partition_fail_out_of_range(partition, broker_log_start(partition->part), op->end_offset);
    } else if (status == STI_E_THROTTLED) {
        /* The client has no memory left for copies. It gets what was read before. With nothing,
         * it gets an error, except that a Kafka client gets the partition without records. */
        if (f->bytes > 0) {
            f->respond_now = true;
        } else if (!sti_request_delays(f->call->request)) {
            partition_fail(partition, status, &own);
        }
    } else if (status != STI_E_WOULD_BLOCK) {
        partition_fail_read(partition, status, err);
    }

    /* The list was made before it was known whether the batches go into the response. */
    if (partition->reader.committed && partition->data->slice_count == 0) {
        sti_fetch_release_aborted(partition->data);
    }

    f->may_scan = false;
    f->would_block = status == STI_E_WOULD_BLOCK;
    if (!f->would_block) {
        f->next_partition++;
    }

    /* Both read_partitions and this callback set read_step. The second one to do so continues. */
    if (atomic_exchange(&f->read_step, 1) == 1) {
        read_partitions(f);
    }
}

/* True if other fetches have taken the client far over its quota since this one was admitted.
 * Thousands can wait for the same batch, and each would get it. */
static bool is_overdrawn(const struct broker_fetch *f)
{
    struct quota_refusal refusal;
    return f->quota_left != UINT64_MAX &&
           quota_is_overdrawn(&f->broker->limits->quota, f->call->request, QUOTA_FETCH_BYTES,
                              sti_now_us(f->broker->host), &refusal);
}

/* Serve f->read from the cache of the object store. @return as read_start */
static bool read_remote(struct broker_fetch *f, struct broker_fetch_partition *partition)
{
    struct sti_err err;

    f->remote = (struct broker_remote_read){.client_key = f->reservation.client_key,
                                            .committed = partition->reader.committed};
    int rc = broker_remote_read(partition->part, &f->read, &f->remote, &err);
    partition->reader.loading = rc == STI_E_WOULD_BLOCK;
    f->compacted = f->remote.has_empty && drops_empty(partition);

    if (partition->reader.loading) {
        /* The end of the load wakes the fetch, which then reads the partition again. */
        broker_log_put(f->log);
        return false;
    }

    read_done(&f->read, rc, rc == STI_OK ? NULL : &err);
    return true;
}

static void blocking_read_done(struct sti_storage_read *op, int status, const struct sti_err *err)
{
    broker_disk_call_end(STI_CONTAINER_OF(op, struct broker_fetch, read)->log->disk,
                         BROKER_DISK_READ);
    read_done(op, status, err);
}

/* Serve f->read from the local log. The watchdog sees a read that may wait for the disk. */
static void read_local(struct broker_fetch *f)
{
    if ((f->read.flags & STI_READ_NO_WAIT) == 0) {
        f->read.done = blocking_read_done;
        broker_disk_call_begin(f->log->disk, BROKER_DISK_READ);
    }

    /* Storage does not call `done` for a read that it refuses. */
    int rc = f->log->vt->read(f->log->store, &f->read);
    if (rc != STI_OK) {
        f->read.done(&f->read, rc, NULL);
    }
}

/* Start the read of partitions[next_partition].
 * @return false if no read was started: the partition has its result, or would_block is set */
static bool read_start(struct broker_fetch *f, uint32_t flags)
{
    struct broker_fetch_partition *partition = f->partitions[f->next_partition];
    struct sti_fetch_row *out = partition->data;
    uint64_t limit = fetch_limit(f);

    partition->reader.loading = false;
    if (out->status != STI_OK) {
        return false;
    }

    /* Even a full response reports the offsets of each partition. A load reads files, so it must
     * wait for a thread that may block. */
    enum partition_step step = partition_prepare(partition, BEFORE_LOAD);
    if (step == PARTITION_LOAD && !f->may_block) {
        f->would_block = true;
        return false;
    }
    if (step == PARTITION_LOAD && partition_load(partition)) {
        step = partition_prepare(partition, AFTER_LOAD);
    }
    if (step != PARTITION_READ || f->is_full) {
        return false;
    }

    if (f->bytes == 0 && is_overdrawn(f)) { /* the next fetch reports the quota */
        f->is_full = f->respond_now = true;
        return false;
    }

    uint64_t left = f->bytes < limit ? limit - f->bytes : 0;
    uint64_t wanted = MIN(out->max_bytes, left);

    /* Long copies run on the executor, in several tasks, so that other clients do not wait. */
    bool long_copy = f->compacted && wanted > BROKER_FETCH_COPY_MAX;
    if (f->task_copied >= BROKER_FETCH_COPY_MAX || (long_copy && !f->may_block)) {
        f->task_copied = 0;
        f->may_block = false;
        f->would_block = true;
        return false;
    }

    if (f->compacted) {
        left = broker_fetch_copy_room(f, wanted);

        /* Empty batches can be removed from memory, but not from a range of a file. */
        flags |= STI_READ_MEMORY;
    }

    /* One small batch can come with a list of a thousand aborted transactions. */
    bool lists_are_full = f->listed >= MIN(limit, (uint64_t)LISTED_BYTES_MAX);
    if (f->bytes > 0 && (left == 0 || lists_are_full)) {
        f->respond_now = true;
        return false;
    }

    struct broker_log *log = broker_log_get(partition->part);
    if (log == NULL) {
        return false; /* closed meanwhile: return nothing */
    }

    f->log = log;
    f->has_files = (log->vt->iface.caps & STI_STORAGE_FILES) != 0;
    f->is_remote = partition_is_remote(partition);
    f->read = (struct sti_storage_read){.struct_size = sizeof f->read,
                                        .flags = flags,
                                        .offset = partition->from,
                                        .end_offset = partition->reader.end,
                                        .max_bytes = MIN(out->max_bytes, left),
                                        .slices = out->slices,
                                        .slice_max = STI_FETCH_SLICES_MAX,
                                        .done = read_done};
    if (f->is_remote) {
        return read_remote(f, partition);
    }

    read_local(f);
    return true;
}

/* Read the remaining partitions. Reads block only in the fair queue for reads. */
static void read_partitions(struct broker_fetch *f)
{
    uint32_t memory = (f->call->flags & STI_FETCH_MEMORY) != 0 ? STI_READ_MEMORY : 0u;

    while (f->next_partition < f->partition_count) {
        if (f->needs_scan) {
            f->may_scan = true; /* a search for aborted transactions can take long */
            f->needs_scan = false;
            broker_fetch_post_read(f);
            return;
        }

        if (f->would_block && !f->may_block) {
            broker_fetch_post_read(f);
            return;
        }

        f->would_block = false;
        atomic_store(&f->read_step, 0);

        /* Storage may complete a read at once, or later on another thread. In the first case this
         * loop goes on, so that the stack does not grow with each partition. */
        uint32_t no_wait = f->may_block ? 0u : STI_READ_NO_WAIT;
        if (!read_start(f, memory | no_wait)) {
            if (!f->would_block) {
                f->next_partition++;
            }
        } else if (atomic_exchange(&f->read_step, 1) == 0) {
            return; /* read_done continues */
        }
    }

    fetch_finish(f);
}

static void read_task_run(struct sti_task *task)
{
    struct broker_fetch *f = STI_CONTAINER_OF(task, struct broker_fetch, fair_task.task);
    struct broker *broker = f->broker;
    uint64_t client_key = f->fair_task.client_key;
    struct quota_timer timer;

    quota_timer_start(&timer, &broker->limits->quota, f->call->request);
    f->may_block = true;
    if (fetch_cancelled(f)) {
        f->next_partition = f->partition_count; /* nobody needs the rest */
    }
    read_partitions(f);

    quota_timer_stop(&timer);
    broker_fetch_task_leave(broker, &broker->fair_queues.reads, client_key);
}

void broker_fetch_post_read(struct broker_fetch *f)
{
    broker_fetch_task_enter(f->broker, &f->broker->fair_queues.reads, &f->fair_task,
                            f->reservation.client_key, read_task_run);
}

/* Start to read from the first partition. */
static void read_begin(struct broker_fetch *f)
{
    struct quota *quota = &f->broker->limits->quota;

    f->next_partition = fetch_cancelled(f) ? f->partition_count : 0;
    f->copied = f->task_copied = f->storage_copied = f->listed = 0;
    f->may_scan = f->is_full = false;

    /* A watch keeps this time between its fetches: see broker_watch_take. */
    if (f->watch == NULL) {
        f->recheck_us = f->times.mark_us + BROKER_RECHECK_US;
    }

    for (uint32_t i = 0; i < f->partition_count; i++) {
        f->partitions[i]->from = f->partitions[i]->data->offset;
    }

    f->quota_left = UINT64_MAX;
    if (quota_active(quota, QUOTA_FETCH_BYTES)) {
        f->quota_left =
            quota_left(quota, f->call->request, QUOTA_FETCH_BYTES, sti_now_us(f->broker->host));
    }

    read_partitions(f);
}

/* Check the permission again, because it may have been revoked while the fetch was delayed. */
static void partition_authorize_again(struct broker_fetch *f,
                                      struct broker_fetch_partition *partition)
{
    const char *topic = partition->part == NULL ? partition->data->topic : partition->part->topic;
    struct sti_err err;

    /* The access was audited when the fetch began. Only a refusal needs another event. */
    if (broker_is_authorized(f->broker, f->call->request, STI_OP_READ, STI_RESOURCE_TOPIC, topic)) {
        return;
    }
    if (broker_authorize(f->broker, f->call->request, STI_OP_READ, topic, &err) != STI_OK) {
        partition_fail(partition, err.code, &err);
    }
}

/* Continue a fetch that was delayed, from its first partition. */
static void fetch_continue(struct broker_fetch *f)
{
    uint64_t now = sti_now_us(f->broker->host);

    f->delayed = false;
    f->may_block = false;
    f->times.wait_us += now - f->times.mark_us;
    f->times.mark_us = now;

    for (uint32_t i = 0; i < f->partition_count; i++) {
        broker_fetch_unlink(f->partitions[i]);
        if (!fetch_cancelled(f)) {
            partition_authorize_again(f, f->partitions[i]);
        }
    }

    /* More partitions of the watch may have changed during the wait. */
    if (f->watch != NULL) {
        partitions_open(f, f->partition_count);
    }

    delayed_set(f, NULL);
    sti_metric_sub(f->broker->metrics.fetches_delayed, 1);
    read_begin(f);
}

static void fetch_task_run(struct sti_task *task)
{
    fetch_continue(STI_CONTAINER_OF(task, struct broker_fetch, fair_task.task));
}

/* ---- the call ------------------------------------------------------------------------------ */

static void partition_open(struct broker_fetch *f, struct broker_fetch_partition *partition)
{
    struct broker *broker = f->broker;
    struct sti_fetch_row *in = partition->data;
    const char *topic = in->topic;
    char name[STI_TOPIC_NAME_MAX + 1];
    struct sti_err err;

    partition->fetch = f;
    partition->reader.opening = partition->reader.loading = false;
    partition->reader.follows = partition->reader.redirected = false;
    fetch_result_clear(in);

    int rc = broker_authorize_partition(broker, f->call->request, STI_OP_READ, NULL, &topic,
                                        in->topic_id, name, &err);
    if (rc == STI_OK && partition->part == NULL) { /* a watch keeps its partitions */
        rc = broker_lookup(broker, topic, in->topic_id, in->partition, &partition->part, &err);
    }
    if (rc == STI_E_NOT_LEADER) {
        rc = broker_not_leader_error(broker, topic, in->partition, &in->leader_hint,
                                     &in->current_leader_epoch, &err);
    }
    if (rc != STI_OK) {
        partition_fail(partition, rc, &err);
    }
}

/* Open the partitions from `first` on. With a watch, these are the partitions with changes. */
static void partitions_open(struct broker_fetch *f, uint32_t first)
{
    if (f->watch != NULL) {
        broker_watch_take(f);
    }

    for (uint32_t i = first; i < f->partition_count; i++) {
        partition_open(f, f->partitions[i]);
    }
}

/* @return as broker_fetch_check_unique */
static int fetch_open(struct broker_fetch *f, struct sti_err *err)
{
    partitions_open(f, 0);
    return f->partition_count > 1 ? broker_fetch_check_unique(f, err) : STI_OK;
}

/* The call has already been accepted, so an error of the whole request goes into each partition. */
static void fetch_begin_queued(struct broker_fetch *f)
{
    struct sti_err err;
    int rc = fetch_open(f, &err);
    if (rc != STI_OK) {
        for (uint32_t i = 0; i < f->partition_count; i++) {
            partition_fail(f->partitions[i], rc, &err);
        }
    }

    read_begin(f);
}

static struct broker_fetch *fetch_new(struct broker *broker, struct sti_fetch *call,
                                      uint64_t now_us)
{
    const struct broker_requests_conf *conf = broker->requests->conf;
    struct broker_fetch *f =
        calloc(1, sizeof *f + call->row_count * (sizeof f->own[0] + sizeof(void *)));
    if (f == NULL) {
        return NULL;
    }

    atomic_init(&f->refs, 1);
    f->broker = broker;
    f->call = call;
    f->watch = call->watch;
    f->partition_count = call->row_count;
    f->partitions = (struct broker_fetch_partition **)(void *)(f->own + f->partition_count);

    for (uint32_t i = 0; i < f->partition_count; i++) {
        f->partitions[i] = &f->own[i];
        f->own[i].data = call->rows[i];
    }

    f->timeout.expire = on_timeout;
    f->started_us = now_us;
    f->times.mark_us = now_us;

    uint64_t wait_ms = MIN(call->max_wait_ms, (uint64_t)conf->fetch_wait_max_ms);
    uint64_t deadline = broker_deadline_us(call->request);
    f->due_us = MIN(now_us + wait_ms * 1000u, deadline);
    f->open_due_us = now_us + (uint64_t)broker->partitions->conf->opening_wait_max_ms * 1000u;
    f->open_due_us = MIN(f->open_due_us, deadline);
    f->may_wait = wait_ms > 0;

    if ((call->flags & BROKER_FETCH_POLL) != 0) {
        f->open_due_us = f->due_us;
        f->may_wait = false;
    }

    broker_fetch_set_rack(f);
    return f;
}

int broker_fetch(void *self, struct sti_fetch *call, struct sti_err *err)
{
    struct broker *broker = self;
    uint64_t now = sti_now_us(broker->host);
    uint32_t retry_after_ms = 0;
    struct sti_err own;

    if (err == NULL) {
        err = &own;
    }

    /* With a watch, the partitions of the call are an output. */
    if (call->watch != NULL) {
        call->row_count = 0;
    }

    struct broker_reservation reservation = {0};
    int rc = broker_fetch_enter(broker, call, now, &reservation, &retry_after_ms, err);

    /* A transport that delays gets the error itself, and repeats the call later. */
    if (rc == STI_E_THROTTLED && !sti_request_delays(call->request)) {
        broker_fetch_throttle(broker, call, err, retry_after_ms);
        return STI_OK;
    }

    if (rc != STI_OK) {
        return rc;
    }

    struct broker_fetch *f = fetch_new(broker, call, now);
    if (f == NULL) {
        broker_budget_leave(&broker->limits->fetch_budget, &reservation);
        return sti_err_set(err, STI_E_NO_MEMORY, "fetch: out of memory");
    }

    f->reservation = reservation;
    sti_metric_add(broker->metrics.fetch_requests, 1);

    /* Many small fetches of a client cost as much as a large one: see "Fairness" above. */
    if (broker_fetch_work(f) > BROKER_FETCH_PARTITIONS_FREE ||
        pool_held(reservation.account) > reservation.amount + BROKER_FETCH_PARTITIONS_FREE) {
        f->uses_fair_queue = true;
        fetch_resume(f);
        return STI_OK;
    }

    rc = fetch_open(f, err);
    if (rc != STI_OK) {
        if (f->watch != NULL) {
            broker_watch_return(f);
            call->row_count = 0; /* the caller may close the watch before it releases the call */
        }
        broker_budget_leave(&broker->limits->fetch_budget, &reservation);
        fetch_unref(f);
        return rc;
    }

    read_begin(f);
    return STI_OK;
}
