/* produce.c -- a produce request: each batch is checked and queued at its partition. The response
 * is sent when the last partition has a result.
 *
 * Everything that does not need the log is checked on the caller's thread: limits, authorization,
 * topic and partition, the CRC of the batch, and each of its records, so that consumers can decode
 * everything that is stored. A partition that fails gets its own error; the others continue.
 *
 * A request with a compressed batch or very many partitions is checked on the executor instead
 * (produce_offload.c). Its remaining partitions fail when its client has gone, or when it has
 * reached inflate_bytes_max.
 * A large batch is checked in another fair queue, so that smaller batches do not wait for it.
 *
 * A request that is over a quota (limits/quota.c) or a limit on requests in flight
 * (limits/admission.c) fails with THROTTLED in all partitions. A disk that fills up only affects
 * the partitions that use it (limits/diskspace.c). With STI_REQUEST_DELAY, a throttled partition
 * does not fail: its request pauses in the queue of its connection, so that no later batch
 * overtakes it.
 *
 * Validators have their own fair queue, so that a slow one does not delay other topics.
 * A validator that has no result yet pauses the request in the same way, with any transport.
 *
 * Lifetime. A request has one block of memory. `pending` counts the partitions without a result,
 * plus one while partitions are being queued, so that the response is not sent too early. `refs`
 * keeps the memory until the timeout, which may fire late, has ended too.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/waits.h"
#include "broker/requests/produce.h"
#include "broker/requests/timings.h"
#include "lib/limits/resource_pool.h"

enum { PAUSE_MAX_MS = 100 }; /* a paused request sees a cancellation or a stop after this time */

/* ---- responding ---------------------------------------------------------------------------- */

static void produce_unref(struct broker_produce *p)
{
    if (atomic_fetch_sub_explicit(&p->refs, 1, memory_order_acq_rel) != 1) {
        return;
    }

    for (uint32_t i = 0; i < p->partition_count; i++) {
        if (p->partitions[i].batch.part != NULL) {
            broker_partition_unref(p->partitions[i].batch.part);
        }
    }
    free(p);
}

/* Decrement `pending`, and respond to the request when it reaches zero. */
static void produce_partition_finished(struct broker_produce *p)
{
    struct broker *broker = p->broker;
    const struct sti_host *host = broker->host;

    if (atomic_fetch_sub_explicit(&p->pending, 1, memory_order_acq_rel) != 1) {
        return;
    }

    /* If it is too late to cancel the timeout, on_timeout drops its reference. */
    if (p->timer_armed && broker_timeout_cancel(&broker->timeouts, &p->timeout)) {
        produce_unref(p);
    }

    uint64_t now = sti_now_us(host);
    sti_histogram_record(broker->metrics.produce_us, now - p->started_us);
    broker_timings_produced(p, now);
    struct sti_produce *call = p->call;

    /* Release the budget first, because the broker may be freed after its last response. */
    broker_admission_leave(broker, &p->reservation);
    call->done(call);
    produce_unref(p);
}

/* True if this replica has refused a batch because its log has failed, and another one is in sync.
 * The cluster then elects that one (replica_failure.c), so the producer only has to wait. */
static bool awaits_other_leader(const struct broker_batch *batch, int status)
{
    if (batch->part == NULL || (status != STI_E_POISONED && status != STI_E_DATA_LOSS)) {
        return false;
    }

    struct broker_partition_snapshot snapshot = broker_partition_snapshot(batch->part);
    return snapshot.isr_count > 1 || !snapshot.leads;
}

/* Store the result of a partition. @locks none */
static void partition_done(struct broker_batch *batch, int status, const struct sti_err *err)
{
    struct broker_produce *p =
        STI_CONTAINER_OF(batch, struct broker_produce_partition, batch)->produce;
    struct broker_metrics *m = &p->broker->metrics;
    struct sti_produce_row *out = batch->data;
    struct sti_err handover;

    /* DISK_FULL is final for clients and for nodes that forward. But the next leader may have room.
     * If it has none either, the handovers soon end (replica_failure.c). */
    if (status == STI_E_DISK_FULL && batch->part != NULL &&
        broker_replica_is_handing_over(batch->part)) {
        status = sti_err_set(&handover, STI_E_UNAVAILABLE,
                             "%.120s-%d is on a full disk, and another node takes over",
                             batch->part->topic, batch->part->index);
        err = &handover;
        out->bytes_needed = 0;
    }

    out->status = status;
    if (status == STI_OK || status == STI_E_IDEMPOTENT_REPLAY) {
        sti_metric_add(m->produce_partitions_ok, 1);
        sti_err_clear(&out->err); /* a duplicate may have the reason of a refusal */
    } else {
        broker_metrics_failed(p->broker, BROKER_CALL_PRODUCE, status);
        broker_refusal_note(p->broker, batch->request, out);

        if (err != NULL && err->msg[0] != '\0') {
            out->err = *err;
        } else {
            sti_err_set(&out->err, status, "%.80s-%d: %s", out->topic, out->partition,
                        sti_status_text(status));
        }

        if (status == STI_E_UNAVAILABLE || status == STI_E_CONCURRENT_TRANSACTIONS) {
            out->retry_after_ms = BROKER_RETRY_AFTER_MS;
        }
        if (awaits_other_leader(batch, status)) {
            out->err.traits |= STI_TRAIT_RETRIABLE | STI_TRAIT_REFRESH;
        }
    }

    produce_partition_finished(p);
}

/* Return the time at which the request times out: after timeout_ms, or at its deadline. */
static uint64_t produce_due_us(const struct broker_produce *p)
{
    uint64_t due = p->started_us + (uint64_t)p->call->timeout_ms * 1000u;
    uint64_t deadline = broker_deadline_us(p->call->request);
    return MIN(due, deadline);
}

/* The acks did not arrive in time. Fail the partitions that storage is not writing now; the others
 * get their result when they are written. */
static void on_timeout(struct broker_timeout *timeout)
{
    struct broker_produce *p = STI_CONTAINER_OF(timeout, struct broker_produce, timeout);
    for (uint32_t i = 0; i < p->partition_count; i++) {
        struct broker_batch *batch = &p->partitions[i].batch;
        struct sti_err err;
        struct broker_partition *part = batch->part;

        /* `call` is valid only while a partition has no result: check the partition first. */
        if (part != NULL && broker_batch_cancel(part, batch)) {
            sti_err_set(&err, STI_E_TIMED_OUT,
                        "%.120s-%d: not acknowledged within %llu ms; the records may be stored",
                        part->topic, part->index,
                        (unsigned long long)(produce_due_us(p) - p->started_us) / 1000u);
            bool is_written = batch->data->base_offset >= 0;
            if (is_written && batch->acks == STI_ACKS_QUORUM) {
                broker_explain_ack_wait(part, &err);
            }
            partition_done(batch, STI_E_TIMED_OUT, &err);
        }
    }

    produce_unref(p);
}

/* ---- checking ------------------------------------------------------------------------------ */

static void result_clear(struct sti_produce_row *data)
{
    data->status = STI_OK;
    data->base_offset = -1;
    data->log_start = -1;
    data->append_time_ms = -1;
    data->leader_epoch = -1;
    data->leader_hint = -1;
    data->replicas = 0;
    data->replicas_synced = 0;
    data->retry_after_ms = 0;
    data->bytes_needed = 0;
    sti_err_clear(&data->err);
    data->log_end = -1;
    data->refused_record = -1;
}

/* Check that the disk of a partition has room for a batch. @return as broker_disk_admit */
static int batch_check_space(struct broker_batch *batch, const char *topic, struct sti_err *err)
{
    struct sti_produce_row *data = batch->data;
    int rc = broker_disk_admit(broker_partition_disk(batch->part), batch->header.total_len,
                               &data->retry_after_ms, err);
    data->bytes_needed = 0;
    if (rc == STI_OK) {
        return STI_OK;
    }

    (void)sti_err_wrap(err, rc, "%.80s-%d", topic, data->partition);
    if (rc == STI_E_DISK_FULL) {
        data->bytes_needed = batch->header.total_len;
        broker_replica_report_disk_full(batch->part);
    }
    return rc;
}

/* Find the partition of a batch, check the batch, and start its append.
 * @return as broker_produce_check_batch; with STI_OK, partition_done gets the result */
static int batch_submit(struct broker_produce *p, struct broker_batch *batch, bool queued,
                        struct sti_err *err)
{
    struct broker *broker = p->broker;
    const struct sti_produce *call = p->call;
    const struct sti_produce_row *in = batch->data;
    const char *topic = in->topic;
    char name[STI_TOPIC_NAME_MAX + 1];

    /* Authorize first, so that a refusal does not reveal whether the topic exists. */
    int rc = broker_authorize_partition(broker, call->request, STI_OP_WRITE, NULL, &topic,
                                        in->topic_id, name, err);
    if (rc == STI_OK) {
        rc = broker_lookup(broker, topic, in->topic_id, in->partition, &batch->part, err);
    }

    /* A missing topic can be created only by name: an ID means one that has existed before. */
    if (rc == STI_E_UNKNOWN_TOPIC && broker_id_is_zero(in->topic_id) &&
        (in->flags & STI_PRODUCE_NO_CREATE) == 0) {
        return broker_auto_create(broker, call->request, in->topic, err);
    }
    if (rc == STI_E_NOT_LEADER) {
        return broker_not_leader_error(broker, topic, in->partition, &batch->data->leader_hint,
                                       &batch->data->leader_epoch, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_topic_check_not_reserved(topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_produce_check_batch(p, batch, queued, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = batch_check_space(batch, topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    broker_batch_set_payload(batch, in->slices, in->slice_count);

    /* The append of a batch without records also writes a checkpoint. */
    bool may_inline = p->may_inline && batch->header.record_count > 0;
    return broker_log_append(batch->part, batch,
                             may_inline ? BROKER_APPEND_INLINE : BROKER_APPEND_NEW, err);
}

/* A request with STI_REQUEST_DELAY can outlive its connection, and has no deadline. Its limit is
 * later than that of may_pause, so that a throttled partition still fails with its own reason. */
static int check_queue_time(const struct broker_produce *p, const struct sti_produce_row *data,
                            struct sti_err *err)
{
    long long timeout_ms = p->broker->requests->conf->produce_timeout_ms;
    uint64_t limit_us = p->started_us + 2000u * (uint64_t)(timeout_ms + PAUSE_MAX_MS);
    if (!sti_request_delays(p->call->request) || sti_now_us(p->broker->host) < limit_us) {
        return STI_OK;
    }

    return sti_err_set(err, STI_E_TIMED_OUT,
                       "%.60s-%d: the batch has waited too long for its check "
                       "(broker.produce_timeout_ms = %lld); send it again",
                       data->topic, data->partition, timeout_ms);
}

/* Check that a queued request may continue with `data`. */
static int check_continues(const struct broker_produce *p, struct sti_produce_row *data,
                           struct sti_err *err)
{
    int rc = broker_node_check_serving(p->broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = broker_request_check_alive(p->broker, p->call->request);
    if (rc != STI_OK) {
        return rc;
    }

    rc = check_queue_time(p, data, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* Only earlier batches count, so each request gets at least one batch through. */
    long long max = p->broker->requests->conf->inflate_bytes_max;
    if (p->inflated < (uint64_t)max) {
        return STI_OK;
    }

    char client[CLIENT_NAME_SIZE];
    client_name_of(p->call->request, client);
    sti_limit_reached(p->broker->host, "broker.inflate_bytes_max", client);
    data->retry_after_ms = BROKER_RETRY_AFTER_MS;
    return sti_err_set(err, STI_E_THROTTLED,
                       "%.60s-%d: this request of %.60s decompresses to too many bytes "
                       "(broker.inflate_bytes_max = %lld); send the batch again",
                       data->topic, data->partition, client, max);
}

/* The client chooses the timeout of its request, so the node's default limits the pauses too. */
static bool may_pause(const struct broker_produce *p)
{
    uint64_t limit_us =
        p->started_us + (uint64_t)p->broker->requests->conf->produce_timeout_ms * 1000u;
    return sti_request_delays(p->call->request) &&
           sti_now_us(p->broker->host) < MIN(produce_due_us(p), limit_us);
}

/* Decide whether a partition waits for its validator. The wait ends after half of the timeout, so
 * that the client gets the reason. The pauses grow, because each check decompresses the batch
 * again. */
static bool awaits_validator(const struct broker_produce *p, struct sti_produce_row *data)
{
    uint64_t now = sti_now_us(p->broker->host);
    uint64_t waited_us = now - p->started_us;
    uint64_t timeout_us = (uint64_t)p->broker->requests->conf->produce_timeout_ms * 1000u;

    data->retry_after_ms = MAX(data->retry_after_ms, (uint32_t)(waited_us / 1000u / 2));
    return now + waited_us < MIN(produce_due_us(p), p->started_us + timeout_us);
}

static void pause_ended(struct sti_task *task)
{
    struct broker_produce *p = STI_CONTAINER_OF(task, struct broker_produce, pause.task);
    fair_queue_enter(broker_produce_fair_queue(p), &p->fair_task);
}

/* Repeat the next partition later. The request must be queued, and the caller must not use it any
 * more. */
static void produce_pause(struct broker_produce *p)
{
    const struct sti_host *host = p->broker->host;
    struct broker_batch *batch = &p->partitions[p->next_partition].batch;
    uint32_t asked_ms = batch->data->retry_after_ms;
    uint64_t pause_ms = asked_ms == 0 ? PAUSE_MAX_MS : MIN(asked_ms, PAUSE_MAX_MS);

    /* Otherwise a request that pauses for inflate_bytes_max could never continue. */
    p->inflated = 0;
    batch->data->retry_after_ms = 0;

    p->pause.task.run = pause_ended;
    host->timer_arm(host->ctx, &p->pause, sti_now_us(host) + pause_ms * 1000u);
}

enum next_step { STEP_CONTINUE, STEP_PAUSE, STEP_CHANGE_QUEUE };

/* Let the request check a partition again, after a pause or in another fair queue. */
static enum next_step partition_repeat(struct broker_batch *batch, enum next_step step)
{
    /* The next check looks the partition up again. */
    if (batch->part != NULL) {
        broker_partition_unref(batch->part);
        batch->part = NULL;
    }
    return step;
}

/* Check the next batch, and queue it at its partition, unless it must be checked again. */
static enum next_step partition_submit(struct broker_produce *p, bool queued)
{
    struct broker_batch *batch = &p->partitions[p->next_partition].batch;
    struct sti_err err;

    sti_err_clear(&err);
    int rc = STI_OK;
    if (queued) {
        rc = check_continues(p, batch->data, &err);
    }
    if (rc == STI_OK) {
        rc = batch_submit(p, batch, queued, &err);
    }

    if (rc == BROKER_FOUND_LARGE || rc == BROKER_NEEDS_FAIR_QUEUE) {
        p->large = rc == BROKER_FOUND_LARGE;
        return partition_repeat(batch, STEP_CHANGE_QUEUE);
    }

    /* A pause keeps the order of the connection's batches. After an error, a later batch could
     * overtake the client's retry. */
    if (rc == STI_E_THROTTLED && may_pause(p)) {
        return partition_repeat(batch, STEP_PAUSE);
    }
    if (rc == BROKER_VALIDATOR_WAITS) {
        if (awaits_validator(p, batch->data)) {
            return partition_repeat(batch, STEP_PAUSE);
        }
        rc = STI_E_UNAVAILABLE;
    }

    p->next_partition++;
    p->large = false;

    if (rc != STI_OK) {
        partition_done(batch, rc, &err);
    }
    return STEP_CONTINUE;
}

/* Go on with a queued request later. The caller must not use it any more. */
static void produce_defer(struct broker_produce *p, enum next_step step)
{
    if (step == STEP_PAUSE) {
        produce_pause(p);
    } else {
        fair_queue_enter(broker_produce_fair_queue(p), &p->fair_task);
    }
}

/* Wait for the acks, after the last partition was submitted. The caller must not use `p`
 * afterwards. */
static void produce_submitted(struct broker_produce *p)
{
    /* One count is that of the submission. If no other is left, the request needs no timeout. */
    if (atomic_load(&p->pending) > 1) {
        atomic_fetch_add(&p->refs, 1); /* the reference of the timeout */
        p->timer_armed = true;
        broker_timeout_start(&p->broker->timeouts, &p->timeout, produce_due_us(p));
    }
    produce_partition_finished(p);
}

/* Submit partitions of a queued request for one time slice. @thread executor */
static void produce_task_run(struct sti_task *task)
{
    struct broker_produce *p = STI_CONTAINER_OF(task, struct broker_produce, fair_task.task);
    struct fair_queue *queue = broker_produce_fair_queue(p);
    uint64_t ends_us = sti_now_us(p->broker->host) + FAIR_SLICE_US;
    enum next_step step;
    struct quota_timer timer;

    struct plugin_slot slot = {.queue = &p->broker->requests->validations,
                               .client_key = p->fair_task.client_key};
    p->slot = &slot;

    quota_timer_start(&timer, &p->broker->limits->quota, p->call->request);
    do {
        step = partition_submit(p, /*queued=*/true);
        if (step != STEP_CONTINUE || slot.lost || p->next_partition >= p->partition_count) {
            break;
        }
    } while (broker_produce_fair_queue(p) == queue && sti_now_us(p->broker->host) < ends_us);

    quota_timer_stop(&timer);
    p->slot = NULL;
    if (!slot.lost) {
        fair_queue_leave(queue, p->fair_task.client_key);
    }

    if (p->next_partition < p->partition_count) {
        produce_defer(p, step);
    } else {
        /* The order of the appends is fixed now, so the next request need not wait for the acks. */
        broker_produce_dequeue(p);
        produce_submitted(p);
    }
}

/* ---- the call ------------------------------------------------------------------------------ */

static struct broker_produce *produce_new(struct broker *broker, struct sti_produce *call,
                                          uint64_t now_us)
{
    size_t slices = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        slices += call->rows[i]->slice_count + 1u;
    }

    /* One block has the request, its partitions, and then the slices of all batches. */
    size_t partitions_len = call->row_count * sizeof(struct broker_produce_partition);
    struct broker_produce *p =
        calloc(1, sizeof *p + partitions_len + slices * sizeof(struct sti_slice));
    if (p == NULL) {
        return NULL;
    }

    p->broker = broker;
    p->call = call;
    p->partition_count = call->row_count;
    atomic_init(&p->pending, call->row_count + 1);
    atomic_init(&p->refs, 1);
    p->timeout.expire = on_timeout;
    p->started_us = now_us;
    p->slices = (struct sti_slice *)(void *)((char *)p->partitions + partitions_len);

    uint32_t first = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct broker_produce_partition *partition = &p->partitions[i];
        partition->produce = p;
        partition->batch = (struct broker_batch){.data = call->rows[i],
                                                 .request = call->request,
                                                 .transaction = call->transaction,
                                                 .done = partition_done,
                                                 .acks = call->acks,
                                                 .replicas_min = call->replicas_min,
                                                 .replicas_synced_min = call->replicas_synced_min,
                                                 .started_us = now_us,
                                                 .slices = p->slices + first};
        first += call->rows[i]->slice_count + 1u;
    }

    return p;
}

/* Fail every partition with STI_E_THROTTLED, and respond. */
static void produce_throttle(struct broker *broker, struct sti_produce *call,
                             const struct sti_err *reason, uint32_t retry_after_ms)
{
    for (uint32_t i = 0; i < call->row_count; i++) {
        struct sti_produce_row *data = call->rows[i];
        data->status = sti_err_set(&data->err, STI_E_THROTTLED, "%s", reason->msg);
        if (data->topic != NULL && data->topic[0] != '\0') { /* the gateway passes only the id */
            (void)sti_err_wrap(&data->err, data->status, "%.80s-%d", data->topic, data->partition);
        }
        data->err.traits |= reason->traits & STI_TRAIT_OVER_QUOTA;
        data->retry_after_ms = retry_after_ms;
        broker_metrics_failed(broker, BROKER_CALL_PRODUCE, data->status);
    }
    call->done(call);
}

/* Take the request's part of the produce budget and of its quota. A transport repeats a refused
 * request, so this comes before all other work on its partitions.
 * @param bytes  out: the length of its batches */
static int produce_admit(struct broker *broker, const struct sti_produce *call, uint64_t now_us,
                         struct broker_reservation *reservation, uint64_t *bytes,
                         uint32_t *retry_after_ms, struct sti_err *err)
{
    struct broker_limits *limits = broker->limits;
    struct quota_refusal refusal;
    uint64_t cost = sti_produce_cost(call);
    int rc = broker_budget_enter(&limits->produce_budget, call->request, cost, reservation, err);

    *bytes = cost - (uint64_t)call->row_count * STI_PRODUCE_ROW_COST;
    *retry_after_ms = BROKER_RETRY_AFTER_MS;
    if (rc != STI_OK) {
        return rc;
    }

    /* The quota comes second, so that a request that the budget refuses is not charged. */
    if (quota_active(&limits->quota, QUOTA_PRODUCE_BYTES) &&
        !quota_take(&limits->quota, call->request, QUOTA_PRODUCE_BYTES, *bytes, now_us, &refusal)) {
        broker_admission_leave(broker, reservation);
        rc = broker_quota_refused(call->request, &refusal, err);
        *retry_after_ms = refusal.retry_after_ms;
    }
    return rc;
}

/* Check the request as a whole. */
static int produce_check(struct broker *broker, const struct sti_produce *call, uint64_t now_us,
                         uint32_t *retry_after_ms, struct sti_err *err)
{
    if (call->row_count == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "produce: no partitions");
    }
    if (call->acks < STI_ACKS_NONE || call->acks > STI_ACKS_QUORUM) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "produce: acks %d, expected 0 to 2",
                           call->acks);
    }

    int rc = broker_request_enter(broker, call->request, now_us, retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (call->transaction != NULL) {
        return broker_authorize_action(broker, call->request, STI_OP_WRITE,
                                       STI_RESOURCE_TRANSACTIONAL_ID, call->transaction->id, NULL,
                                       err);
    }
    return STI_OK;
}

int broker_produce(void *self, struct sti_produce *call, struct sti_err *err)
{
    struct broker *broker = self;
    const struct sti_host *host = broker->host;
    uint64_t now = sti_now_us(host);
    uint32_t retry_after_ms = 0;
    uint64_t bytes = 0;
    struct broker_reservation reservation;
    struct sti_err own;

    if (err == NULL) {
        err = &own;
    }

    int rc = produce_check(broker, call, now, &retry_after_ms, err);
    if (rc == STI_OK) {
        sti_metric_add(broker->metrics.produce_requests, 1);
        rc = produce_admit(broker, call, now, &reservation, &bytes, &retry_after_ms, err);
    }

    /* A transport that delays repeats the call later, so the partitions need no results. */
    if (rc == STI_E_THROTTLED && sti_request_delays(call->request)) {
        return rc;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        result_clear(call->rows[i]);
    }

    if (rc == STI_E_THROTTLED) {
        produce_throttle(broker, call, err, retry_after_ms);
        return STI_OK;
    }

    if (rc != STI_OK) {
        for (uint32_t i = 0; i < call->row_count; i++) {
            broker_refusal_note(broker, call->request, call->rows[i]);
        }
        return rc;
    }

    struct broker_produce *p = produce_new(broker, call, now);
    if (p == NULL) {
        broker_admission_leave(broker, &reservation);
        return sti_err_set(err, STI_E_NO_MEMORY, "produce: out of memory");
    }

    p->reservation = reservation;
    p->bytes = bytes;

    if (call->timeout_ms == 0) {
        call->timeout_ms = (uint32_t)broker->requests->conf->produce_timeout_ms;
    }

    /* An inline append saves a switch of threads, but delays the caller's other connections. */
    p->may_inline = p->partition_count <= BROKER_INLINE_PARTITIONS &&
                    p->bytes <= (uint64_t)broker->partitions->conf->inline_append_bytes_max;
    p->fair_task.task.run = produce_task_run;
    p->fair_task.client_key = p->reservation.client_key;

    if (broker_produce_enqueue(p)) {
        return STI_OK;
    }

    while (p->next_partition < p->partition_count) {
        enum next_step step = partition_submit(p, /*queued=*/false);
        if (step != STEP_CONTINUE) {
            /* From now on, later requests of the connection must wait behind this one. */
            broker_produce_hold(p);
            produce_defer(p, step);
            return STI_OK;
        }
    }

    produce_submitted(p);
    return STI_OK;
}
