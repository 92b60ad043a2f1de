/* classic_groups.c -- JoinGroup, SyncGroup, Heartbeat and LeaveGroup: the members of classic
 * groups. */
#include "../request.h"

#include "streamit/broker_classic.h"

static const char *or_empty(const char *text)
{
    return text == NULL ? "" : text;
}

static int16_t error_of(const struct sti_group_classic *call)
{
    switch (call->refusal) {
    case STI_CLASSIC_BAD_GROUP:
        return KAFKA_INVALID_GROUP_ID;
    case STI_CLASSIC_BAD_SESSION:
        return KAFKA_INVALID_SESSION_TIMEOUT;
    case STI_CLASSIC_NEEDS_ID:
        return KAFKA_MEMBER_ID_REQUIRED;
    case STI_CLASSIC_NOT_YET: /* clients retry this code with a backoff */
    case STI_CLASSIC_LOADING:
        return KAFKA_COORDINATOR_LOAD_IN_PROGRESS;
    default:
        if (call->status == STI_E_UNAVAILABLE) {
            return KAFKA_NOT_COORDINATOR; /* COORDINATOR_NOT_AVAILABLE crashes a KafkaJS consumer */
        }
        return call->status == STI_E_PRECONDITION ? KAFKA_INCONSISTENT_GROUP_PROTOCOL
                                                  : kafka_error(call->status, KAFKA_IN_GROUP);
    }
}

/* ---- the call of the broker ------------------------------------------------------------------ */

struct member_call {
    struct sti_group_classic call;
    void (*respond)(struct kafka_request *request, const struct sti_group_classic *call);
    struct sti_classic_entry *entries;
};

static void cancel(struct kafka_request *request)
{
    struct member_call *state = request->state;
    kafka_broker(request)->group_classic_cancel(kafka_broker_self(request), &state->call);
}

static void submit(struct kafka_request *request)
{
    struct member_call *state = request->state;
    struct sti_group_classic *call = &state->call;
    struct sti_err err;
    bool waits = call->operation == STI_CLASSIC_JOIN || call->operation == STI_CLASSIC_SYNC;

    request->cancel = waits ? cancel : NULL;
    int rc = kafka_broker(request)->group_classic(kafka_broker_self(request), call, &err);
    if (rc != STI_OK) {
        call->status = rc;
        state->respond(request, call);
    }
}

static void done(struct sti_group_classic *call)
{
    struct kafka_request *request = call->user;
    const struct member_call *state = request->state;

    if (call->status == STI_E_RESOURCE_EXHAUSTED) {
        kafka_warn(request, "group_refused", call->err.msg);
    }

    if (call->status == STI_E_THROTTLED) {
        kafka_retry_after(request, call->retry_after_ms, submit);
    } else {
        state->respond(request, call);
    }
}

/* Prepare request->state with `entry_count` entries, which the caller fills.
 * @return NULL if the step has ended: without memory, or because the handler must run again */
static struct member_call *call_new(struct kafka_request *request, int operation, const char *group,
                                    uint32_t entry_count)
{
    size_t bytes = entry_count * (sizeof(struct sti_classic_entry) + sizeof(void *));
    if (bytes > 0 && !kafka_reserve_or_retry(request, bytes, request->api->handle)) {
        return NULL;
    }

    struct member_call *state = kafka_alloc(request, 1, sizeof *state);
    struct sti_classic_entry *entries = kafka_alloc(request, entry_count, sizeof *entries);
    const struct sti_classic_entry **pointers = kafka_alloc(request, entry_count, sizeof(void *));
    if (state == NULL || entries == NULL || pointers == NULL) {
        kafka_disconnect(request, "out of memory");
        return NULL;
    }

    for (uint32_t i = 0; i < entry_count; i++) {
        pointers[i] = &entries[i];
    }

    state->entries = entries;
    state->call = (struct sti_group_classic){.struct_size = sizeof state->call,
                                             .operation = operation,
                                             .request = &request->context,
                                             .group = group,
                                             .entries = pointers,
                                             .entry_count = entry_count,
                                             .done = done,
                                             .user = request};
    request->state = state;
    return state;
}

static struct sti_classic_entry entry_of(const char *name, struct kafka_bytes bytes)
{
    return (struct sti_classic_entry){.struct_size = sizeof(struct sti_classic_entry),
                                      .len = bytes.len,
                                      .data = bytes.data,
                                      .name = name};
}

/* ---- JoinGroup ------------------------------------------------------------------------------- */

static void join_respond(struct kafka_request *request, const struct sti_group_classic *call)
{
    struct kafka_join_group_response *response = request->response;
    const struct sti_classic_result *result = &call->result;

    response->error_code = error_of(call);
    response->member_id = result->member != NULL ? result->member : call->member_id;
    response->protocol_name = NULL;

    if (call->status != STI_OK) {
        kafka_respond(request);
        return;
    }

    response->members = KAFKA_NEW(request, kafka_join_group_response_members, result->member_count);
    if (response->members == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    response->members_count = result->member_count;
    for (uint32_t i = 0; i < result->member_count; i++) {
        const struct sti_classic_entry *member = result->members[i];
        response->members[i].member_id = member->name;
        response->members[i].group_instance_id =
            member->instance_id[0] == '\0' ? NULL : member->instance_id;
        response->members[i].metadata = (struct kafka_bytes){member->data, member->len};
    }

    response->generation_id = result->generation;
    response->protocol_type = result->protocol_type;
    response->protocol_name = result->protocol;
    response->leader = result->leader;
    response->skip_assignment = result->skip_assignment;
    response->member_id = result->member;
    kafka_respond(request);
}

void kafka_handle_join_group(struct kafka_request *request)
{
    const struct kafka_join_group_request *body = request->body;
    struct member_call *state =
        call_new(request, STI_CLASSIC_JOIN, body->group_id, body->protocols_count);
    if (state == NULL) {
        return;
    }

    for (uint32_t i = 0; i < body->protocols_count; i++) {
        state->entries[i] = entry_of(body->protocols[i].name, body->protocols[i].metadata);
    }

    state->respond = join_respond;
    state->call.member_id = body->member_id;
    state->call.instance_id = or_empty(body->group_instance_id);
    state->call.protocol_type = body->protocol_type;
    state->call.session_timeout_ms = body->session_timeout_ms;
    state->call.rebalance_timeout_ms = body->rebalance_timeout_ms;
    state->call.flags = (request->version >= 4 ? STI_CLASSIC_ID_FIRST : 0) |
                        (request->version >= 9 ? STI_CLASSIC_CAN_SKIP : 0);
    submit(request);
}

/* ---- SyncGroup and Heartbeat ----------------------------------------------------------------- */

/* Clients expect neither 14 nor 81 here. These are the codes that Kafka sends instead. */
static void sync_respond(struct kafka_request *request, const struct sti_group_classic *call)
{
    struct kafka_sync_group_response *response = request->response;
    const struct sti_classic_result *result = &call->result;

    response->error_code = error_of(call);
    if (call->refusal == STI_CLASSIC_LOADING) {
        response->error_code = KAFKA_REBALANCE_IN_PROGRESS;
    } else if (call->status == STI_E_RESOURCE_EXHAUSTED) {
        response->error_code = KAFKA_UNKNOWN_SERVER_ERROR;
    } else if (call->status == STI_OK) {
        response->protocol_type = result->protocol_type;
        response->protocol_name = result->protocol;
        response->assignment = (struct kafka_bytes){result->assignment, result->assignment_len};
    }
    kafka_respond(request);
}

void kafka_handle_sync_group(struct kafka_request *request)
{
    const struct kafka_sync_group_request *body = request->body;
    struct member_call *state =
        call_new(request, STI_CLASSIC_SYNC, body->group_id, body->assignments_count);
    if (state == NULL) {
        return;
    }

    for (uint32_t i = 0; i < body->assignments_count; i++) {
        state->entries[i] =
            entry_of(body->assignments[i].member_id, body->assignments[i].assignment);
    }

    if (request->version >= 5 && (body->protocol_type == NULL || body->protocol_name == NULL)) {
        struct kafka_sync_group_response *response = request->response;
        response->error_code = KAFKA_INCONSISTENT_GROUP_PROTOCOL;
        kafka_respond(request);
        return;
    }

    state->respond = sync_respond;
    state->call.member_id = body->member_id;
    state->call.instance_id = or_empty(body->group_instance_id);
    state->call.generation = body->generation_id;
    state->call.protocol_type = body->protocol_type;
    state->call.protocol = body->protocol_name;
    submit(request);
}

/* As in Kafka, a heartbeat succeeds during a load. The member gets a full session afterwards. */
static void heartbeat_respond(struct kafka_request *request, const struct sti_group_classic *call)
{
    struct kafka_heartbeat_response *response = request->response;
    if (call->refusal != STI_CLASSIC_LOADING) {
        response->error_code = error_of(call);
    }
    kafka_respond(request);
}

void kafka_handle_heartbeat(struct kafka_request *request)
{
    const struct kafka_heartbeat_request *body = request->body;
    struct member_call *state = call_new(request, STI_CLASSIC_HEARTBEAT, body->group_id, 0);
    if (state != NULL) {
        state->respond = heartbeat_respond;
        state->call.member_id = body->member_id;
        state->call.instance_id = or_empty(body->group_instance_id);
        state->call.generation = body->generation_id;
        submit(request);
    }
}

/* ---- LeaveGroup ------------------------------------------------------------------------------ */

/* An error about one member goes into its entry, if the version has entries. Any other ends the
 * request. */
static void leave_respond(struct kafka_request *request, const struct sti_group_classic *call)
{
    struct kafka_leave_group_response *response = request->response;
    bool of_member = call->status == STI_OK || call->status == STI_E_UNKNOWN_MEMBER ||
                     call->status == STI_E_FENCED;
    if (request->version >= 3 && of_member) {
        response->members[response->members_count++].error_code = error_of(call);
        kafka_each_next(request);
        return;
    }

    response->error_code = error_of(call);
    response->members_count = 0;
    kafka_respond(request);
}

static void leave_member(struct kafka_request *request, uint32_t i)
{
    const struct kafka_leave_group_request *body = request->body;
    const struct kafka_leave_group_response *response = request->response;
    struct member_call *state = request->state;

    state->call.member_id = response->members[i].member_id = body->members[i].member_id;
    response->members[i].group_instance_id = body->members[i].group_instance_id;
    state->call.instance_id = or_empty(body->members[i].group_instance_id);
    submit(request);
}

void kafka_handle_leave_group(struct kafka_request *request)
{
    const struct kafka_leave_group_request *body = request->body;
    struct kafka_leave_group_response *response = request->response;
    if (!kafka_reserve_or_retry(request, body->members_count * sizeof *response->members,
                                kafka_handle_leave_group)) {
        return;
    }

    struct member_call *state = call_new(request, STI_CLASSIC_LEAVE, body->group_id, 0);
    if (state == NULL) {
        return;
    }

    state->respond = leave_respond;
    response->members = KAFKA_NEW(request, kafka_leave_group_response_members, body->members_count);
    if (response->members == NULL) {
        kafka_disconnect(request, "out of memory");
    } else if (request->version >= 3) {
        kafka_each(request, body->members_count, leave_member, kafka_respond);
    } else {
        state->call.member_id = body->member_id;
        state->call.instance_id = "";
        submit(request);
    }
}
