/* group_call.c -- runs sti_broker.group_call for a request, and translates parts of its result. */
#include "group_call.h"

/* @return the message of the first limit that has refused a call or a row of a commit, or NULL */
static const char *limit_of(const struct sti_group_call *call)
{
    if (call->status == STI_E_RESOURCE_EXHAUSTED) {
        return call->err.msg;
    }
    bool has_results = call->status == STI_OK && call->operation == STI_GROUP_COMMIT;
    for (uint32_t i = 0; has_results && i < call->row_count; i++) {
        if (call->rows[i]->status == STI_E_RESOURCE_EXHAUSTED) {
            return call->rows[i]->message;
        }
    }
    return NULL;
}

static void on_done(struct sti_group_call *call)
{
    struct kfk_request *request = call->user;
    const struct kfk_group_call *state = request->state;
    const char *limit = limit_of(call);
    if (limit != NULL) {
        kfk_warn(request, "group_refused", limit);
    }
    if (call->status == STI_E_THROTTLED) {
        kfk_retry_after(request, call->retry_after_ms, kfk_group_call_run);
    } else if (call->operation == STI_GROUP_COMMIT || call->operation == STI_GROUP_DELETE_OFFSETS) {
        kfk_continue(request, 0, state->answer); /* nothing is borrowed; see kfk_respond */
    } else {
        state->answer(request);
    }
}

struct kfk_group_call *kfk_group_call_new(struct kfk_request *request, int operation,
                                          const char *group,
                                          void (*answer)(struct kfk_request *request))
{
    struct kfk_group_call *state =
        request->state != NULL ? request->state : kfk_alloc(request, 1, sizeof *state);
    if (state != NULL) {
        *state = (struct kfk_group_call){.call = {.struct_size = sizeof state->call,
                                                  .operation = operation,
                                                  .request = &request->context,
                                                  .group = group,
                                                  .member_id = "",
                                                  .member_epoch = -1,
                                                  .flags = STI_GROUP_KAFKA,
                                                  .done = on_done,
                                                  .user = request},
                                         .answer = answer};
    }
    request->state = state;
    return state;
}

void kfk_group_call_run(struct kfk_request *request)
{
    struct kfk_group_call *state = request->state;
    struct sti_err err;
    state->attempts++;
    memset(state->call.state, 0, sizeof state->call.state);
    int rc = kfk_broker(request)->group_call(kfk_broker_self(request), &state->call, &err);
    if (rc != STI_OK) {
        state->call.status = rc;
        state->call.err = err;
        state->call.leader_hint = -1;
        on_done(&state->call);
    }
}

int16_t kfk_group_call_error(const struct sti_group_call *call)
{
    if (call->status == STI_E_UNAVAILABLE && call->leader_hint >= 0) {
        return KFK_COORDINATOR_LOAD_IN_PROGRESS;
    }
    if (call->status == STI_E_INVALID_ARGUMENT) {
        return KFK_INVALID_GROUP_ID;
    }
    return kfk_error(call->status, KFK_IN_GROUP);
}

const char *kfk_client_host(struct kfk_request *request, const char *peer)
{
    const char *colon = strrchr(peer, ':');
    size_t len = colon == NULL ? strlen(peer) : (size_t)(colon - peer);
    size_t bracket = len >= 2 && peer[0] == '[';
    char *host = kfk_alloc(request, len + 2, 1);
    if (host != NULL) {
        host[0] = '/';
        memcpy(host + 1, peer + bracket, len - 2 * bracket);
    }
    return host;
}

static bool may(const struct kfk_request *request, int operation, const char *group)
{
    struct sti_err err;
    return kfk_broker(request)->authorize(kfk_broker_self(request), &request->context, operation,
                                          STI_RESOURCE_GROUP, group, &err) == STI_OK;
}

int32_t kfk_group_operations(const struct kfk_request *request, const char *group)
{
    enum { READ = 1 << 3, DELETE = 1 << 6, DESCRIBE = 1 << 8 };
    return DESCRIBE | (may(request, STI_OP_READ, group) ? READ : 0) |
           (may(request, STI_OP_DELETE, group) ? DELETE : 0);
}
