/* transaction_call.c -- runs sti_broker.transaction for a request, and translates its status. */
#include "transaction_call.h"

#include "partitions.h"

enum {
    /* the room for the first visit */
    FIRST_ENTRIES = 4,
    FIRST_BYTES = 1024,
    SPARE_PART = 8 /* a description may grow by this part before the next visit */
};

struct sti_transaction kafka_transaction_of(struct kafka_request *request, const char *id,
                                            int64_t producer_id, int16_t epoch, bool is_old)
{
    _Static_assert(STI_TRANSACTIONAL_ID_MAX < KAFKA_PARTITION_TOPIC_MAX, "a cut id stays invalid");
    return (struct sti_transaction){.id = kafka_partition_topic(request, id),
                                    .producer_id = producer_id,
                                    .epoch = epoch,
                                    .flags = is_old ? STI_TRANSACTION_EXPLICIT : 0};
}

static void on_done(struct sti_transaction_call *call)
{
    struct kafka_request *request = call->user;
    struct kafka_transaction_call *state = request->state;
    int status = call->status;
    if (status == STI_E_INVALID_ARGUMENT || status == STI_E_RESOURCE_EXHAUSTED ||
        status == STI_E_UNSUPPORTED) { /* most responses have no place for the reason */
        kafka_warn(request, "transaction_refused", call->err.msg);
    }

    if (state->no_memory) {
        kafka_disconnect(request, "out of memory");
    } else if (status == STI_E_THROTTLED) {
        kafka_retry_after(request, call->retry_after_ms, kafka_transaction_call_run);
    } else if (status == STI_OK &&
               (state->count > state->count_max || state->bytes > state->bytes_max)) {
        kafka_continue(request, 0, kafka_transaction_call_visit);
    } else {
        state->count = status == STI_OK ? state->count : 0;
        kafka_continue(request, 0, state->respond); /* not in the coordinator; see kafka_respond */
    }
}

struct kafka_transaction_call *
kafka_transaction_call_new(struct kafka_request *request, int operation,
                           struct sti_transaction transaction,
                           void (*respond)(struct kafka_request *request))
{
    struct kafka_transaction_call *state =
        request->state != NULL ? request->state : kafka_alloc(request, 1, sizeof *state);
    if (state == NULL) {
        kafka_disconnect(request, "out of memory");
        return NULL;
    }

    *state = (struct kafka_transaction_call){.call = {.struct_size = sizeof state->call,
                                                      .operation = operation,
                                                      .request = &request->context,
                                                      .transaction = transaction,
                                                      .done = on_done,
                                                      .user = request},
                                             .respond = respond,
                                             .arg = state->arg};
    request->state = state;
    return state;
}

void kafka_transaction_call_run(struct kafka_request *request)
{
    struct kafka_transaction_call *state = request->state;
    struct sti_err err;

    state->attempts++;
    state->count = 0;
    state->bytes = 0;
    state->call.retry_after_ms = 0;

    int rc = kafka_broker(request)->transaction(kafka_broker_self(request), &state->call, &err);
    if (rc != STI_OK) {
        state->call.status = rc;
        state->call.err = err;
        state->call.producer_id = state->call.epoch = state->call.leader_hint = -1;
        on_done(&state->call);
    }
}

void kafka_transaction_call_visit(struct kafka_request *request)
{
    struct kafka_transaction_call *state = request->state;

    state->count_max = FIRST_ENTRIES + state->count + state->count / SPARE_PART;
    state->bytes_max = FIRST_BYTES + state->bytes + state->bytes / SPARE_PART;
    if (!kafka_reserve_or_retry(request, state->count_max * state->entry_size + state->bytes_max,
                                kafka_transaction_call_visit)) {
        return;
    }

    state->entries = kafka_alloc(request, state->count_max, state->entry_size);
    if (state->entries == NULL) {
        kafka_disconnect(request, "out of memory");
    } else {
        kafka_transaction_call_run(request);
    }
}

void *kafka_transaction_call_entry(struct kafka_transaction_call *state, uint64_t bytes)
{
    state->count++;
    state->bytes += bytes + state->entry_size;
    return state->count > state->count_max || state->bytes > state->bytes_max
               ? NULL
               : (char *)state->entries + (state->count - 1) * state->entry_size;
}

int16_t kafka_transaction_call_error(const struct kafka_request *request)
{
    const struct kafka_transaction_call *state = request->state;
    const struct sti_transaction_call *call = &state->call;
    int16_t code = kafka_error(call->status, KAFKA_IN_TRANSACTION);

    if (call->status == STI_E_UNAVAILABLE && call->leader_hint >= 0) {
        code = KAFKA_COORDINATOR_LOAD_IN_PROGRESS;
    } else if (call->refused == STI_TRANSACTION_PART_TIMEOUT) {
        code = KAFKA_INVALID_TRANSACTION_TIMEOUT;
    } else if (call->refused == STI_TRANSACTION_PART_GROUP) {
        code = call->status == STI_E_INVALID_ARGUMENT ? KAFKA_INVALID_GROUP_ID
                                                      : kafka_error(call->status, KAFKA_IN_GROUP);
    }
    return kafka_error_in_version(code, request->api->schema, request->version);
}
