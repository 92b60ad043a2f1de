/* group_heartbeat.c -- ConsumerGroupHeartbeat (KIP-848) and ShareGroupHeartbeat (KIP-932). */
#include "group_call.h"
#include "partitions.h"
#include "share_session.h"

enum {
    ENTRY_BYTES = sizeof(struct sti_group_row) + sizeof(void *),
    RETRY_PAUSE_MS = 100 /* before an error of the coordinator */
};

static const char no_memory[] = "out of memory";

struct heartbeat {
    struct sti_group_poll poll;
    struct sti_group_heartbeat more;
};

static void heartbeat_run(struct kafka_request *request);

static bool is_blank(const char *text)
{
    return text != NULL && text[strspn(text, " \t\r\n")] == '\0';
}

/* Respond with `from`. The responses of both requests have the same fields. */
static void respond(struct kafka_request *request,
                    const struct kafka_consumer_group_heartbeat_response *from)
{
    if (request->api->schema == &kafka_schema_share_group_heartbeat) {
        struct kafka_share_group_heartbeat_response *response = request->response;
        response->error_code = from->error_code;
        response->error_message = from->error_message;
        response->member_id = from->member_id;
        response->member_epoch = from->member_epoch;
        response->heartbeat_interval_ms = from->heartbeat_interval_ms;
        response->assignment = from->assignment;
    } else {
        memcpy(request->response, from, sizeof *from);
    }
    kafka_respond(request);
}

static void refuse(struct kafka_request *request, int16_t code, const char *message)
{
    struct kafka_consumer_group_heartbeat_response response = {.error_code = code,
                                                               .error_message = message};
    respond(request, &response);
}

static int16_t heartbeat_error(const struct sti_group_poll *poll)
{
    if (poll->status == STI_E_UNAVAILABLE && poll->leader_hint >= 0) {
        return KAFKA_COORDINATOR_LOAD_IN_PROGRESS;
    }

    switch (poll->status) {
    case STI_E_NOT_FOUND:
        return KAFKA_UNSUPPORTED_ASSIGNOR;
    case STI_E_PRECONDITION:
        return KAFKA_GROUP_ID_NOT_FOUND;
    default:
        return kafka_error(poll->status, poll->heartbeat->topic_denied ? KAFKA_IN_GROUP_PARTITION
                                                                       : KAFKA_IN_GROUP);
    }
}

/* The partitions of a topic follow each other. @return false if memory has run out */
static bool assignment_fill(struct kafka_request *request, const struct sti_group_poll *poll,
                            struct kafka_consumer_group_heartbeat_response *response)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < poll->assigned_count; i++) {
        count += i == 0 || poll->assigned[i]->topic != poll->assigned[i - 1]->topic;
    }

    struct kafka_consumer_group_heartbeat_response_topic_partitions *topics =
        KAFKA_NEW(request, kafka_consumer_group_heartbeat_response_topic_partitions, count);
    int32_t *numbers = kafka_alloc(request, poll->assigned_count + 1u, sizeof *numbers);

    response->assignment =
        KAFKA_NEW(request, kafka_consumer_group_heartbeat_response_assignment, 1);
    if (topics == NULL || numbers == NULL || response->assignment == NULL) {
        return false;
    }

    response->assignment->topic_partitions = topics;
    response->assignment->topic_partitions_count = count;

    for (uint32_t i = 0, t = 0; i < poll->assigned_count; i++) {
        t += i > 0 && poll->assigned[i]->topic != poll->assigned[i - 1]->topic;
        if (topics[t].partitions_count++ == 0) {
            memcpy(topics[t].topic_id, poll->assigned[i]->topic_id, sizeof topics[t].topic_id);
            topics[t].partitions = &numbers[i];
        }
        numbers[i] = poll->assigned[i]->partition;
    }

    return true;
}

static void heartbeat_refuse(struct kafka_request *request)
{
    const struct heartbeat *state = request->state;
    refuse(request, heartbeat_error(&state->poll), state->poll.err.msg);
}

/* True for the errors after which Java skips its backoff: while it joins, or because it expects to
 * find another coordinator. Their cause can last for seconds. */
static bool is_repeated_at_once(int16_t code)
{
    return code == KAFKA_COORDINATOR_LOAD_IN_PROGRESS || code == KAFKA_COORDINATOR_NOT_AVAILABLE ||
           code == KAFKA_NOT_COORDINATOR;
}

static void heartbeat_done(struct sti_group_poll *poll)
{
    struct kafka_request *request = poll->user;

    if (poll->status == STI_E_THROTTLED) {
        kafka_retry_after(request, poll->retry_after_ms, heartbeat_run);
        return;
    }

    if (poll->status != STI_OK) {
        uint32_t pause_ms = is_repeated_at_once(heartbeat_error(poll)) ? RETRY_PAUSE_MS : 0;
        kafka_continue(request, pause_ms, heartbeat_refuse);
        return;
    }

    struct kafka_consumer_group_heartbeat_response response = {
        .member_id = poll->member,
        .member_epoch = poll->epoch,
        .heartbeat_interval_ms = poll->epoch < 0 ? 0 : (int32_t)poll->heartbeat->interval_ms};

    /* The group has charged the member's client for more than the assignment takes here. */
    if (poll->unchanged || assignment_fill(request, poll, &response)) {
        respond(request, &response);
    } else {
        kafka_disconnect(request, no_memory);
    }
}

static void heartbeat_run(struct kafka_request *request)
{
    struct heartbeat *state = request->state;
    struct sti_err err;

    memset(state->poll.state, 0, sizeof state->poll.state);
    int rc = kafka_broker(request)->group_poll(kafka_broker_self(request), &state->poll, &err);
    if (rc != STI_OK) {
        state->poll.status = rc;
        state->poll.err = err;
        state->poll.leader_hint = -1;
        heartbeat_done(&state->poll);
    }
}

/* Allocate request->state. @return NULL if memory has run out; the handler has then ended */
static struct heartbeat *heartbeat_new(struct kafka_request *request, const char *group,
                                       const char *member_id, int32_t member_epoch)
{
    struct heartbeat *state = request->state = kafka_alloc(request, 1, sizeof *state);
    if (state == NULL) {
        kafka_disconnect(request, no_memory);
        return NULL;
    }

    state->more.struct_size = sizeof state->more;
    state->poll = (struct sti_group_poll){.struct_size = sizeof state->poll,
                                          .request = &request->context,
                                          .group = group,
                                          .member_id = member_id,
                                          .member_epoch = member_epoch,
                                          .instance_id = "",
                                          .done = heartbeat_done,
                                          .user = request,
                                          .heartbeat = &state->more};
    return state;
}

/* ---- ConsumerGroupHeartbeat ------------------------------------------------------------------ */

/* @return why the request is not valid, or NULL */
static const char *consumer_problem(const struct kafka_request *request)
{
    const struct kafka_consumer_group_heartbeat_request *body = request->body;
    if (is_blank(body->member_id) && (request->version >= 1 || body->member_epoch != 0)) {
        return "the member id must not be empty";
    }
    if (is_blank(body->group_id) || is_blank(body->instance_id) || is_blank(body->rack_id)) {
        return "the group id, the instance id and the rack must not be empty";
    }
    if (body->member_epoch != 0) {
        return NULL;
    }

    if (body->rebalance_timeout_ms == -1) {
        return "a joining member must send its rebalance timeout";
    }
    if (body->topic_partitions == NULL || body->topic_partitions_count > 0) {
        return "a joining member must send an empty list of partitions";
    }

    return body->subscribed_topic_names == NULL && body->subscribed_topic_regex == NULL
               ? "a joining member must send topic names or a regular expression"
               : NULL;
}

static bool is_denied(struct kafka_request *request, int operation, int resource, const char *name,
                      struct sti_err *err)
{
    return kafka_broker(request)->authorize(kafka_broker_self(request), &request->context,
                                            operation, resource, name,
                                            err) == STI_E_PERMISSION_DENIED;
}

/* Refuse a request that has a consumer_problem. As elsewhere, a missing permission comes first. */
static void consumer_refuse(struct kafka_request *request)
{
    enum { CHECKED_TOPICS_MAX = 32 }; /* bounds the time on the loop; the request fails anyway */
    const struct kafka_consumer_group_heartbeat_request *body = request->body;
    struct sti_err err;

    if (is_denied(request, STI_OP_READ, STI_RESOURCE_GROUP, body->group_id, &err)) {
        refuse(request, KAFKA_GROUP_AUTHORIZATION_FAILED, err.msg);
        return;
    }

    for (uint32_t i = 0; i < body->subscribed_topic_names_count && i < CHECKED_TOPICS_MAX; i++) {
        const char *topic = kafka_partition_topic(request, body->subscribed_topic_names[i]);
        if (is_denied(request, STI_OP_DESCRIBE, STI_RESOURCE_TOPIC, topic, &err)) {
            refuse(request, KAFKA_TOPIC_AUTHORIZATION_FAILED, err.msg);
            return;
        }
    }

    refuse(request, KAFKA_INVALID_REQUEST, consumer_problem(request));
}

/* @return false if memory has run out */
static bool owned_fill(struct kafka_request *request, struct sti_group_poll *poll, size_t count)
{
    const struct kafka_consumer_group_heartbeat_request *body = request->body;
    struct sti_group_row *partitions = kafka_alloc(request, count + 1, sizeof *partitions);

    const struct sti_group_row **pointers = kafka_alloc(request, count + 1, sizeof(*pointers));
    if (partitions == NULL || pointers == NULL) {
        return false;
    }

    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        for (uint32_t i = 0; i < body->topic_partitions[t].partitions_count; i++) {
            struct sti_group_row *partition = &partitions[poll->owned_count];
            partition->struct_size = sizeof *partition;
            partition->partition = body->topic_partitions[t].partitions[i];
            memcpy(partition->topic_id, body->topic_partitions[t].topic_id,
                   sizeof partition->topic_id);
            pointers[poll->owned_count++] = partition;
        }
    }

    poll->owned = pointers;
    return true;
}

void kafka_handle_consumer_group_heartbeat(struct kafka_request *request)
{
    const struct kafka_consumer_group_heartbeat_request *body = request->body;
    size_t count = 0;

    if (consumer_problem(request) != NULL) {
        consumer_refuse(request);
        return;
    }

    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        count += body->topic_partitions[t].partitions_count;
    }

    if (!kafka_reserve_or_retry(request, count * ENTRY_BYTES,
                                kafka_handle_consumer_group_heartbeat)) {
        return;
    }

    struct heartbeat *state =
        heartbeat_new(request, body->group_id, body->member_id, body->member_epoch);
    if (state == NULL) {
        return;
    }

    state->more.regex = body->subscribed_topic_regex;
    state->more.assignor = body->server_assignor;
    state->more.rack = body->rack_id;
    state->poll.instance_id = body->instance_id == NULL ? "" : body->instance_id;
    state->poll.topics = body->subscribed_topic_names;
    state->poll.topic_count = body->subscribed_topic_names_count;
    state->poll.rebalance_timeout_ms =
        body->rebalance_timeout_ms < 0 ? 0 : (uint32_t)body->rebalance_timeout_ms;

    if (body->topic_partitions == NULL || owned_fill(request, &state->poll, count)) {
        heartbeat_run(request);
    } else {
        kafka_disconnect(request, no_memory);
    }
}

/* ---- ShareGroupHeartbeat --------------------------------------------------------------------- */

/* @return why the request is not valid, or NULL */
static const char *worker_problem(const struct kafka_share_group_heartbeat_request *body)
{
    if (is_blank(body->group_id) || is_blank(body->member_id) || is_blank(body->rack_id)) {
        return "the group id, the member id and the rack must not be empty";
    }
    if (body->member_epoch < STI_MEMBER_LEAVES) {
        return "the member epoch must be -1 or greater";
    }
    if (body->member_epoch == 0 && body->subscribed_topic_names_count == 0) {
        return "a joining member must send topic names";
    }
    return kafka_share_member_problem(body->member_id);
}

void kafka_handle_share_group_heartbeat(struct kafka_request *request)
{
    const struct kafka_share_group_heartbeat_request *body = request->body;
    const char *problem = worker_problem(body);

    if (problem != NULL) {
        refuse(request, KAFKA_INVALID_REQUEST, problem);
        return;
    }

    struct heartbeat *state =
        heartbeat_new(request, body->group_id, body->member_id, body->member_epoch);
    if (state != NULL) {
        state->more.flags = STI_HEARTBEAT_QUEUE;
        state->more.rack = body->rack_id;
        state->poll.topics = body->subscribed_topic_names;
        state->poll.topic_count = body->subscribed_topic_names_count;
        heartbeat_run(request);
    }
}
