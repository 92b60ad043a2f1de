/* group_call.c -- runs sti_broker.group_call for a request, and translates parts of its result. */
#include "group_call.h"

/* @return the message of the first limit that has refused a call or a partition of a commit, or
 * NULL */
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
    struct kafka_request *request = call->user;
    const struct kafka_group_call *state = request->state;

    const char *limit = limit_of(call);
    if (limit != NULL) {
        kafka_warn(request, "group_refused", limit);
    }

    if (call->status == STI_E_THROTTLED) {
        kafka_retry_after(request, call->retry_after_ms, kafka_group_call_run);
    } else if (call->operation == STI_GROUP_COMMIT || call->operation == STI_GROUP_DELETE_OFFSETS) {
        kafka_continue(request, 0, state->respond); /* nothing is borrowed; see kafka_respond */
    } else {
        state->respond(request);
    }
}

struct kafka_group_call *kafka_group_call_new(struct kafka_request *request, int operation,
                                              const char *group,
                                              void (*respond)(struct kafka_request *request))
{
    struct kafka_group_call *state =
        request->state != NULL ? request->state : kafka_alloc(request, 1, sizeof *state);
    if (state != NULL) {
        *state = (struct kafka_group_call){.call = {.struct_size = sizeof state->call,
                                                    .operation = operation,
                                                    .request = &request->context,
                                                    .group = group,
                                                    .member_id = "",
                                                    .member_epoch = -1,
                                                    .flags = STI_GROUP_KAFKA,
                                                    .done = on_done,
                                                    .user = request},
                                           .respond = respond};
    }

    request->state = state;
    return state;
}

bool kafka_group_partitions_new(struct kafka_request *request, struct kafka_group_call *state,
                                size_t count)
{
    struct sti_group_row *partitions = kafka_alloc(request, count + 1, sizeof *partitions);
    struct sti_group_row **pointers = kafka_alloc(request, count + 1, sizeof(*pointers));
    if (state == NULL || partitions == NULL || pointers == NULL) {
        return false;
    }

    for (size_t i = 0; i < count; i++) {
        pointers[i] = &partitions[i];
    }

    state->call.rows = pointers;
    return true;
}

struct sti_group_row *kafka_group_partition_add(struct sti_group_call *call, const char *topic,
                                                int32_t partition)
{
    struct sti_group_row *entry = call->rows[call->row_count++];

    *entry = (struct sti_group_row){.struct_size = sizeof *entry,
                                    .topic = topic,
                                    .partition = partition,
                                    .offset = -1,
                                    .last_epoch = -1};
    return entry;
}

void kafka_group_call_run(struct kafka_request *request)
{
    struct kafka_group_call *state = request->state;
    struct sti_err err;

    state->attempts++;
    memset(state->call.state, 0, sizeof state->call.state);

    int rc = kafka_broker(request)->group_call(kafka_broker_self(request), &state->call, &err);
    if (rc != STI_OK) {
        state->call.status = rc;
        state->call.err = err;
        state->call.leader_hint = -1;
        on_done(&state->call);
    }
}

void kafka_group_call_for(struct kafka_request *request, int operation, uint32_t index,
                          const char *group, void (*respond)(struct kafka_request *request))
{
    struct kafka_group_call *state = kafka_group_call_new(request, operation, group, respond);
    if (state == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    state->index = index;
    kafka_group_call_run(request);
}

int16_t kafka_group_call_error(const struct sti_group_call *call)
{
    if (call->status == STI_E_UNAVAILABLE && call->leader_hint >= 0) {
        return KAFKA_COORDINATOR_LOAD_IN_PROGRESS;
    }
    if (call->status == STI_E_INVALID_ARGUMENT) {
        return KAFKA_INVALID_GROUP_ID;
    }
    return kafka_error(call->status, KAFKA_IN_GROUP);
}

static void settings_done(struct sti_group_settings *call)
{
    (void)call; /* it runs before group_settings returns */
}

int kafka_group_settings_read(struct kafka_request *request, struct sti_group_settings *call)
{
    call->struct_size = sizeof *call;
    call->request = &request->context;
    call->done = settings_done;

    int rc = kafka_broker(request)->group_settings(kafka_broker_self(request), call, &call->err);
    request->retry_after_ms = call->retry_after_ms;
    return rc == STI_OK ? call->status : rc;
}

const char *kafka_client_host(struct kafka_request *request, const char *peer)
{
    const char *colon = strrchr(peer, ':');
    size_t len = colon == NULL ? strlen(peer) : (size_t)(colon - peer);
    size_t bracket = len >= 2 && peer[0] == '[';

    char *host = kafka_alloc(request, len + 2, 1);
    if (host != NULL) {
        host[0] = '/';
        memcpy(host + 1, peer + bracket, len - 2 * bracket);
    }
    return host;
}

static bool may(const struct kafka_request *request, int operation, const char *group)
{
    struct sti_err err;
    return kafka_broker(request)->authorize(kafka_broker_self(request), &request->context,
                                            operation, STI_RESOURCE_GROUP, group, &err) == STI_OK;
}

int32_t kafka_group_operations(const struct kafka_request *request, const char *group)
{
    enum { READ = 1 << 3, DELETE = 1 << 6, DESCRIBE = 1 << 8 };
    enum { DESCRIBE_CONFIGS = 1 << 10, ALTER_CONFIGS = 1 << 11 };
    return DESCRIBE | (may(request, STI_OP_READ, group) ? READ : 0) |
           (may(request, STI_OP_DELETE, group) ? DELETE : 0) |
           (may(request, STI_OP_DESCRIBE_CONFIGS, group) ? DESCRIBE_CONFIGS : 0) |
           (may(request, STI_OP_ALTER_CONFIGS, group) ? ALTER_CONFIGS : 0);
}
