/* produce.c -- Produce: the batches stay in the receive buffer from the socket to the broker.
 *
 * Plain records are first encoded as batches, on the executor if there are many or if they are to
 * be compressed. A message with very many fields is decoded there too. Meanwhile later calls of the
 * same connection wait (connection_order.c).
 */
#include "produce.h"

#include "codec/status_map.h"
#include "streamit/record_batch.h"

enum { INLINE_ERRORS_MAX = 8 };

static _Thread_local const struct sti_produce *submitting; /* in rpc_produce_submit */

struct unary {
    struct sti_task task; /* first */
    struct rpc_call *rpc;
    struct rpc_produce *produce;
    struct rpc_batches batches;
};

/* ---- shared with produce_stream.c ---- */

int rpc_produce_read(struct rpc_call *rpc, struct net_arena *arena, enum rpc_produce_kind kind,
                     struct rpc_payload *payload, struct rpc_produce **out, struct sti_err *err)
{
    struct rpc_api *api = rpc->api;
    const struct sti_slice *spans = rpc_payload_slices(payload);
    size_t count = payload->count;

    *out = NULL;
    if (count == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the call carries no request message");
    }

    uint64_t len = sti_slices_len(spans, count);
    uint64_t max = rpc_message_bytes_max(api->host, api->conf) + RPC_MESSAGE_SLACK_BYTES;
    if (len > max) {
        return sti_err_set(
            err, STI_E_MESSAGE_TOO_LARGE,
            "a request of %llu bytes exceeds the limit of %llu (max_message_bytes and 64 KiB)",
            (unsigned long long)len, (unsigned long long)max);
    }

    int rc = rpc_produce_decode(arena, kind, spans, count,
                                (size_t)api->conf->partitions_per_call_max, out, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct rpc_produce *produce = *out;
    if (produce->by_key) {
        rc = rpc_produce_split(rpc, arena, produce, err);
        if (rc != STI_OK) {
            *out = NULL;
            return rc;
        }
    }

    /* A message may outlive its call only if it stays charged, which only a transport can do. */
    bool may_share = count == 1 && payload->account == NULL;
    for (uint32_t i = 0; i < produce->call.row_count; i++) {
        const struct rpc_produce_partition *partition = &produce->partitions[i];

        bool compresses = partition->record_count > 0 && partition->codec != STI_CODEC_NONE;
        if (compresses || produce->record_bytes > RPC_INLINE_BYTES) {
            produce->slow = true;
        }

        /* This lets the broker replicate the batch straight from the receive buffer. */
        if (may_share && partition->data.slice_count == 1) {
            net_arena_share(arena, (struct sti_slice *)(uintptr_t)partition->data.slices, spans);
        }
    }

    return STI_OK;
}

int rpc_produce_check_ids(const struct rpc_produce *produce, uint64_t last_id, uint64_t through,
                          uint64_t last_answered, struct sti_err *err)
{
    unsigned long long id = produce->id;
    unsigned long long answered = produce->answered;

    /* Responses are cumulative: `through` stands for all lower ids too. */
    if (id <= last_id) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "ProduceStreamRequest.id: %llu after %llu; ids must increase, and cannot be 0", id,
            (unsigned long long)last_id);
    }

    /* `answered` lets a partition continue after a failure (stream_order.c), so it must name a
     * response that the client can have read. */
    if (answered > through) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProduceStreamRequest.answered: %llu, but the last response was %llu",
                           answered, (unsigned long long)through);
    }

    if (answered < last_answered) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "ProduceStreamRequest.answered: %llu after %llu; it cannot decrease",
                           answered, (unsigned long long)last_answered);
    }

    return STI_OK;
}

int rpc_produce_encode(struct rpc_call *rpc, struct net_arena *arena, struct rpc_produce *produce,
                       struct rpc_batches *batches, struct sti_err *err)
{
    struct rpc_api *api = rpc->api;
    uint64_t copied = 0;

    if (produce->record_bytes == 0) {
        return STI_OK;
    }

    /* Encoding costs far more than passing a batch on, so its default does not grow with memory. */
    int rc = rpc_records_encode(arena, produce, rpc_message_bytes_base(api->conf),
                                sti_now_ms(api->host), batches, &copied, err);
    sti_metric_add(api->copied_bytes, copied);
    return rc;
}

static void on_response_task(struct sti_task *task)
{
    struct rpc_produce *produce = STI_CONTAINER_OF(task, struct rpc_produce, fair_task.task);
    struct rpc_call *rpc = produce->rpc;
    uint64_t client_key = produce->fair_task.client_key;
    uint64_t began_us = rpc_work_begin(rpc);

    produce->respond(&produce->call); /* it may free `produce` */
    rpc_work_end(rpc, began_us);
    fair_queue_leave(&rpc->api->fair_queue, client_key);
    rpc_unref(rpc);
}

/* This can run on the thread that replicates for all clients. A client can cause many errors
 * cheaply, and they take long to encode. So such a response waits in the fair queue. */
static void on_done(struct sti_produce *call)
{
    struct rpc_produce *produce = STI_CONTAINER_OF(call, struct rpc_produce, call);

    uint32_t errors = 0;
    for (uint32_t i = 0; i < call->row_count && errors <= INLINE_ERRORS_MAX; i++) {
        if (call->rows[i]->status != STI_OK) {
            errors++;
        }
    }

    /* Within rpc_produce_submit, this thread is already working for the same client. */
    if (errors <= INLINE_ERRORS_MAX || call == submitting) {
        produce->respond(call);
        return;
    }

    rpc_ref(produce->rpc);
    produce->fair_task = (struct fair_task){.task.run = on_response_task,
                                            .client_key = client_key_of(call->request)};
    fair_queue_enter(&produce->rpc->api->fair_queue, &produce->fair_task);
}

void rpc_produce_bind(struct rpc_call *rpc, struct rpc_produce *produce,
                      const struct sti_request *request, void (*respond)(struct sti_produce *call),
                      void *user)
{
    produce->rpc = rpc;
    produce->respond = respond;
    produce->call.request = request;
    produce->call.done = on_done;
    produce->call.user = user;
}

int rpc_produce_submit(struct rpc_produce *produce, struct sti_err *err)
{
    struct rpc_api *api = produce->rpc->api;

    /* The broker may complete the call before it returns. on_done detects that by `submitting`. */
    submitting = &produce->call;
    int rc = rpc_broker(api)->produce(api->broker.self, &produce->call, err);
    submitting = NULL;
    return rc;
}

static bool result_fill(struct rpc_call *rpc, struct net_arena *arena,
                        const struct sti_produce_row *part, Streamit__V1__ProduceResult *out)
{
    streamit__v1__produce_result__init(out);
    out->topic = (char *)part->topic;
    out->partition = part->partition;
    out->base_offset = part->base_offset;
    out->leader_epoch = part->leader_epoch;
    out->replicas = part->replicas;
    out->replicas_synced = part->replicas_synced;
    out->log_start = part->log_start;
    out->append_time_ms = part->append_time_ms;

    /* A duplicate is already stored. For a producer of plain records, that is an ordinary
     * success. */
    bool plain = STI_CONTAINER_OF(part, const struct rpc_produce_partition, data)->has_producer;
    if (part->status == STI_OK || (part->status == STI_E_IDEMPOTENT_REPLAY && plain)) {
        return true;
    }

    rpc_refused(rpc, part->status);
    out->error = rpc_error_new(arena, part->status, &part->err);
    if (out->error == NULL) {
        return false;
    }

    rpc_error_retry(out->error, part->retry_after_ms);
    out->error->bytes_needed = part->bytes_needed;

    if (part->log_end >= 0) {
        out->known_log_end_case = STREAMIT__V1__PRODUCE_RESULT__KNOWN_LOG_END_LOG_END;
        out->log_end = part->log_end;
    }

    if (part->refused_record >= 0) {
        out->known_refused_record_case =
            STREAMIT__V1__PRODUCE_RESULT__KNOWN_REFUSED_RECORD_REFUSED_RECORD;
        out->refused_record = part->refused_record;
    }

    if (part->status == STI_E_NOT_LEADER) {
        char *hint = rpc_leader_hint(rpc, arena, part->leader_hint);
        if (hint != NULL) {
            out->error->leader_hint = hint;
        }
    }

    return true;
}

Streamit__V1__ProduceResult **rpc_produce_results(struct rpc_call *rpc, struct net_arena *arena,
                                                  const struct sti_produce *call)
{
    Streamit__V1__ProduceResult *results = net_arena_alloc(arena, call->row_count, sizeof *results);
    Streamit__V1__ProduceResult **pointers =
        (Streamit__V1__ProduceResult **)net_arena_alloc(arena, call->row_count, sizeof(void *));
    if (results == NULL || pointers == NULL) {
        return NULL;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        pointers[i] = &results[i];
        if (!result_fill(rpc, arena, call->rows[i], &results[i])) {
            return NULL;
        }
    }
    return pointers;
}

/* ---- Produce ---- */

static void fail(struct rpc_call *rpc, struct unary *unary, int rc, const struct sti_err *err)
{
    rpc_batches_free(&unary->batches);
    rpc_finish(rpc, rc, err);
    rpc_unref(rpc);
}

static void on_produced(struct sti_produce *call)
{
    struct unary *unary = call->user;
    struct rpc_call *rpc = unary->rpc;
    Streamit__V1__ProduceResponse response = STREAMIT__V1__PRODUCE_RESPONSE__INIT;

    if (rpc->traced) {
        rpc_trace_produce(rpc, call);
    }

    /* The broker no longer needs the batches, so free the receive buffer before the client reads
     * the response. */
    rpc_payload_release(&rpc->payload);
    rpc_batches_free(&unary->batches);

    response.n_partitions = call->row_count;
    response.partitions = rpc_produce_results(rpc, &rpc->arena, call);
    if (response.partitions == NULL) { /* the batches may be stored, so report an unknown outcome */
        rpc_finish(rpc, STI_E_INTERNAL, NULL);
    } else {
        rpc_respond(rpc, &response.base);
    }

    rpc_unref(rpc);
}

/* Encode the plain records, if there are any, and call the broker. */
static void submit(struct rpc_call *rpc, struct unary *unary)
{
    struct rpc_api *api = rpc->api;
    struct sti_err err;

    sti_err_clear(&err);
    int rc = rpc_produce_encode(rpc, &rpc->arena, unary->produce, &unary->batches, &err);
    if (rc != STI_OK) {
        rpc_metrics_refused(api, rc);
        fail(rpc, unary, rc, &err);
        return;
    }

    rc = rpc_produce_submit(unary->produce, &err);
    if (rc != STI_OK) {
        fail(rpc, unary, rc, &err);
    }
}

/* @return false if the call has failed */
static bool decode(struct rpc_call *rpc, struct unary *unary)
{
    struct sti_err err;

    sti_err_clear(&err);
    int rc =
        rpc_produce_read(rpc, &rpc->arena, RPC_PRODUCE_UNARY, &rpc->payload, &unary->produce, &err);
    if (rc != STI_OK || unary->produce == NULL) {
        rpc_metrics_refused(rpc->api, rc);
        fail(rpc, unary, rc, &err);
        return false;
    }

    rpc_produce_bind(rpc, unary->produce, &rpc->request, on_produced, unary);
    return true;
}

static void on_task(struct sti_task *task)
{
    struct unary *unary = (struct unary *)(void *)task;
    struct rpc_call *rpc = unary->rpc;

    /* A long message has not been decoded yet. */
    if (unary->produce != NULL || decode(rpc, unary)) {
        submit(rpc, unary);
    }

    /* The broker has this call, or it has failed. Later calls can no longer overtake it. */
    rpc_conn_order_resume(rpc);
}

void rpc_produce_handle(struct rpc_call *rpc)
{
    struct unary *unary = net_arena_alloc(&rpc->arena, 1, sizeof *unary);
    if (unary == NULL) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    unary->rpc = rpc;
    bool is_long = rpc_produce_is_long(rpc_payload_slices(&rpc->payload), rpc->payload.count);
    if (!is_long && !decode(rpc, unary)) {
        return;
    }

    if (is_long || unary->produce->slow) {
        /* Suspend before posting, because the task may resume the connection at once. */
        unary->task.run = on_task;
        rpc_conn_order_suspend(rpc);
        rpc_post(rpc, &unary->task);
    } else {
        submit(rpc, unary);
    }
}
