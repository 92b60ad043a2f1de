/* transaction_call.c -- runs sti_broker.transaction for a request, and translates its status. */
#include "transaction_call.h"

#include "partitions.h"

enum {
    /* the room for the first visit */
    FIRST_ROWS = 4,
    FIRST_BYTES = 1024,
    SPARE_PART = 8 /* a description may grow by this part before the next visit */
};

struct sti_transaction kfk_transaction_of(struct kfk_request *request, const char *id,
                                          int64_t producer_id, int16_t epoch, bool is_old)
{
    _Static_assert(STI_TRANSACTIONAL_ID_MAX < KFK_ROW_TOPIC_MAX, "a cut id stays invalid");
    return (struct sti_transaction){.id = kfk_row_topic(request, id),
                                    .producer_id = producer_id,
                                    .epoch = epoch,
                                    .flags = is_old ? STI_TRANSACTION_EXPLICIT : 0};
}

static void on_done(struct sti_transaction_call *call)
{
    struct kfk_request *request = call->user;
    struct kfk_transaction_call *state = request->state;
    int status = call->status;
    if (status == STI_E_INVALID_ARGUMENT || status == STI_E_RESOURCE_EXHAUSTED ||
        status == STI_E_UNSUPPORTED) { /* most responses have no place for the reason */
        kfk_warn(request, "transaction_refused", call->err.msg);
    }
    if (state->no_memory) {
        kfk_disconnect(request, "out of memory");
    } else if (status == STI_E_THROTTLED) {
        kfk_retry_after(request, call->retry_after_ms, kfk_transaction_call_run);
    } else if (status == STI_OK &&
               (state->count > state->count_max || state->bytes > state->bytes_max)) {
        kfk_continue(request, 0, kfk_transaction_call_visit);
    } else {
        state->count = status == STI_OK ? state->count : 0;
        kfk_continue(request, 0, state->answer); /* not in the coordinator; see kfk_respond */
    }
}

struct kfk_transaction_call *kfk_transaction_call_new(struct kfk_request *request, int operation,
                                                      struct sti_transaction transaction,
                                                      void (*answer)(struct kfk_request *request))
{
    struct kfk_transaction_call *state =
        request->state != NULL ? request->state : kfk_alloc(request, 1, sizeof *state);
    if (state == NULL) {
        kfk_disconnect(request, "out of memory");
        return NULL;
    }
    *state = (struct kfk_transaction_call){.call = {.struct_size = sizeof state->call,
                                                    .operation = operation,
                                                    .request = &request->context,
                                                    .transaction = transaction,
                                                    .done = on_done,
                                                    .user = request},
                                           .answer = answer,
                                           .arg = state->arg};
    request->state = state;
    return state;
}

void kfk_transaction_call_run(struct kfk_request *request)
{
    struct kfk_transaction_call *state = request->state;
    struct sti_err err;
    state->attempts++;
    state->count = 0;
    state->bytes = 0;
    state->call.retry_after_ms = 0;
    int rc = kfk_broker(request)->transaction(kfk_broker_self(request), &state->call, &err);
    if (rc != STI_OK) {
        state->call.status = rc;
        state->call.err = err;
        state->call.producer_id = state->call.epoch = state->call.leader_hint = -1;
        on_done(&state->call);
    }
}

void kfk_transaction_call_visit(struct kfk_request *request)
{
    struct kfk_transaction_call *state = request->state;
    state->count_max = FIRST_ROWS + state->count + state->count / SPARE_PART;
    state->bytes_max = FIRST_BYTES + state->bytes + state->bytes / SPARE_PART;
    if (!kfk_reserve(request, state->count_max * state->row_size + state->bytes_max,
                     kfk_transaction_call_visit)) {
        return;
    }
    state->rows = kfk_alloc(request, state->count_max, state->row_size);
    if (state->rows == NULL) {
        kfk_disconnect(request, "out of memory");
    } else {
        kfk_transaction_call_run(request);
    }
}

void *kfk_transaction_call_row(struct kfk_transaction_call *state, uint64_t bytes)
{
    state->count++;
    state->bytes += bytes + state->row_size;
    return state->count > state->count_max || state->bytes > state->bytes_max
               ? NULL
               : (char *)state->rows + (state->count - 1) * state->row_size;
}

int16_t kfk_transaction_call_error(const struct kfk_request *request)
{
    const struct kfk_transaction_call *state = request->state;
    const struct sti_transaction_call *call = &state->call;
    int16_t code = kfk_error(call->status, KFK_IN_TRANSACTION);
    if (call->status == STI_E_UNAVAILABLE && call->leader_hint >= 0) {
        code = KFK_COORDINATOR_LOAD_IN_PROGRESS;
    } else if (call->refused == STI_TRANSACTION_PART_TIMEOUT) {
        code = KFK_INVALID_TRANSACTION_TIMEOUT;
    } else if (call->refused == STI_TRANSACTION_PART_GROUP) {
        code = call->status == STI_E_INVALID_ARGUMENT ? KFK_INVALID_GROUP_ID
                                                      : kfk_error(call->status, KFK_IN_GROUP);
    }
    return kfk_error_in_version(code, request->api->schema, request->version);
}
