/* consumer_groups.c -- ConsumerGroupHeartbeat and ConsumerGroupDescribe (KIP-848). */
#include "group_call.h"

enum {
    ROW_BYTES = 128,  /* for a partition: its row, or its part of a response with the encoding */
    ITEM_BYTES = 1024 /* likewise for a group or a topic */
};

static const char no_memory[] = "out of memory";

/* ---- ConsumerGroupHeartbeat ------------------------------------------------------------------ */

struct heartbeat {
    struct sti_group_poll poll;
    struct sti_group_heartbeat more;
};

static void heartbeat_run(struct kfk_request *request);

static bool is_blank(const char *text)
{
    return text != NULL && text[strspn(text, " \t\r\n")] == '\0';
}

/* @return why the request is not valid, or NULL */
static const char *heartbeat_problem(const struct kfk_request *request)
{
    const struct kfk_consumer_group_heartbeat_request *body = request->body;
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

static int16_t heartbeat_error(const struct sti_group_poll *poll)
{
    if (poll->status == STI_E_UNAVAILABLE && poll->leader_hint >= 0) {
        return KFK_COORDINATOR_LOAD_IN_PROGRESS;
    }
    switch (poll->status) {
    case STI_E_NOT_FOUND:
        return KFK_UNSUPPORTED_ASSIGNOR;
    case STI_E_PRECONDITION:
        return KFK_GROUP_ID_NOT_FOUND;
    default:
        return kfk_error(poll->status,
                         poll->heartbeat->topic_denied ? KFK_IN_GROUP_ROW : KFK_IN_GROUP);
    }
}

/* The rows of a topic follow each other. @return false if memory has run out */
static bool assignment_fill(struct kfk_request *request, const struct sti_group_poll *poll)
{
    struct kfk_consumer_group_heartbeat_response *response = request->response;
    uint32_t count = 0;
    for (uint32_t i = 0; i < poll->assigned_count; i++) {
        count += i == 0 || poll->assigned[i]->topic != poll->assigned[i - 1]->topic;
    }
    struct kfk_consumer_group_heartbeat_response_topic_partitions *topics =
        KFK_NEW(request, kfk_consumer_group_heartbeat_response_topic_partitions, count);
    int32_t *numbers = kfk_alloc(request, poll->assigned_count + 1u, sizeof *numbers);
    response->assignment = KFK_NEW(request, kfk_consumer_group_heartbeat_response_assignment, 1);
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

static void heartbeat_done(struct sti_group_poll *poll)
{
    struct kfk_request *request = poll->user;
    struct kfk_consumer_group_heartbeat_response *response = request->response;
    if (poll->status == STI_E_THROTTLED) {
        kfk_retry_after(request, poll->retry_after_ms, heartbeat_run);
        return;
    }
    response->error_code = heartbeat_error(poll);
    if (poll->status != STI_OK) {
        response->error_message = poll->err.msg;
    } else {
        response->member_id = poll->member;
        response->member_epoch = poll->epoch;
        response->heartbeat_interval_ms =
            poll->epoch < 0 ? 0 : (int32_t)poll->heartbeat->interval_ms;
    }
    /* The group has charged the member's client for more than the assignment takes here. */
    if (poll->status != STI_OK || poll->unchanged || assignment_fill(request, poll)) {
        kfk_respond(request);
    } else {
        kfk_disconnect(request, no_memory);
    }
}

static void heartbeat_run(struct kfk_request *request)
{
    struct heartbeat *state = request->state;
    struct sti_err err;
    memset(state->poll.state, 0, sizeof state->poll.state);
    int rc = kfk_broker(request)->group_poll(kfk_broker_self(request), &state->poll, &err);
    if (rc != STI_OK) {
        state->poll.status = rc;
        state->poll.err = err;
        state->poll.leader_hint = -1;
        heartbeat_done(&state->poll);
    }
}

/* @return false if memory has run out */
static bool owned_fill(struct kfk_request *request, struct sti_group_poll *poll, size_t count)
{
    const struct kfk_consumer_group_heartbeat_request *body = request->body;
    struct sti_group_row *rows = kfk_alloc(request, count + 1, sizeof *rows);
    const struct sti_group_row **pointers = kfk_alloc(request, count + 1, sizeof(*pointers));
    if (rows == NULL || pointers == NULL) {
        return false;
    }
    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        for (uint32_t i = 0; i < body->topic_partitions[t].partitions_count; i++) {
            struct sti_group_row *row = &rows[poll->owned_count];
            row->struct_size = sizeof *row;
            row->partition = body->topic_partitions[t].partitions[i];
            memcpy(row->topic_id, body->topic_partitions[t].topic_id, sizeof row->topic_id);
            pointers[poll->owned_count++] = row;
        }
    }
    poll->owned = pointers;
    return true;
}

void kfk_handle_consumer_group_heartbeat(struct kfk_request *request)
{
    const struct kfk_consumer_group_heartbeat_request *body = request->body;
    struct kfk_consumer_group_heartbeat_response *response = request->response;
    size_t count = 0;
    response->error_message = heartbeat_problem(request);
    if (response->error_message != NULL) {
        response->error_code = KFK_INVALID_REQUEST;
        kfk_respond(request);
        return;
    }
    for (uint32_t t = 0; t < body->topic_partitions_count; t++) {
        count += body->topic_partitions[t].partitions_count;
    }
    if (!kfk_reserve(request, count * ROW_BYTES, kfk_handle_consumer_group_heartbeat)) {
        return;
    }
    struct heartbeat *state = request->state = kfk_alloc(request, 1, sizeof *state);
    if (state == NULL) {
        kfk_disconnect(request, no_memory);
        return;
    }
    state->more = (struct sti_group_heartbeat){.struct_size = sizeof state->more,
                                               .regex = body->subscribed_topic_regex,
                                               .assignor = body->server_assignor,
                                               .rack = body->rack_id};
    state->poll = (struct sti_group_poll){
        .struct_size = sizeof state->poll,
        .request = &request->context,
        .group = body->group_id,
        .member_id = body->member_id,
        .member_epoch = body->member_epoch,
        .instance_id = body->instance_id == NULL ? "" : body->instance_id,
        .topics = body->subscribed_topic_names,
        .topic_count = body->subscribed_topic_names_count,
        .rebalance_timeout_ms =
            body->rebalance_timeout_ms < 0 ? 0 : (uint32_t)body->rebalance_timeout_ms,
        .done = heartbeat_done,
        .user = request,
        .heartbeat = &state->more};
    if (body->topic_partitions == NULL || owned_fill(request, &state->poll, count)) {
        heartbeat_run(request);
    } else {
        kfk_disconnect(request, no_memory);
    }
}

/* ---- ConsumerGroupDescribe ------------------------------------------------------------------- */

enum { MEMBER_TYPE_CONSUMER = 1 };

/* Copy a string of the broker; NULL stays NULL. @param ok  cleared if memory has run out */
static const char *copy(struct kfk_request *request, const char *text, bool *ok)
{
    const char *result = text == NULL ? NULL : kfk_shown(request, text);
    *ok = *ok && (text == NULL || result != NULL);
    return result;
}

/* @return false if memory has run out */
static bool member_fill(struct kfk_request *request, const struct sti_group_member *member,
                        struct kfk_consumer_group_describe_response_members *out)
{
    const char **names = kfk_alloc(request, member->topic_count + 1u, sizeof *names);
    bool ok = names != NULL;
    for (uint32_t i = 0; ok && i < member->topic_count; i++) {
        names[i] = copy(request, member->topics[i], &ok);
    }
    out->member_id = copy(request, member->id, &ok);
    out->instance_id =
        copy(request, member->instance_id[0] == '\0' ? NULL : member->instance_id, &ok);
    out->rack_id = copy(request, member->rack, &ok);
    out->member_epoch = member->epoch;
    out->client_id = copy(request, member->client_id, &ok);
    out->client_host = kfk_client_host(request, member->host);
    out->subscribed_topic_names = names;
    out->subscribed_topic_names_count = member->topic_count;
    out->subscribed_topic_regex = copy(request, member->regex == NULL ? "" : member->regex, &ok);
    out->member_type = MEMBER_TYPE_CONSUMER;
    return ok && out->client_host != NULL;
}

/* Make room for one more item in an array whose capacity is a power of two.
 * @return the array, or NULL if memory has run out */
static void *grow(struct kfk_request *request, void *items, uint32_t count, size_t size)
{
    if ((count & (count - 1)) != 0) {
        return items;
    }
    void *more = kfk_alloc(request, count == 0 ? 1 : 2 * (size_t)count, size);
    return more == NULL || count == 0 ? more : memcpy(more, items, count * size);
}

/* Add a partition to an assignment. Rows with the same `name` follow each other.
 * @return false if memory has run out */
static bool assignment_add(struct kfk_request *request, const struct sti_group_row *row,
                           const char *name,
                           struct kfk_consumer_group_describe_response_assignment *out)
{
    uint32_t count = out->topic_partitions_count;
    if (count == 0 || out->topic_partitions[count - 1].topic_name != name) {
        out->topic_partitions =
            grow(request, out->topic_partitions, count, sizeof *out->topic_partitions);
        if (out->topic_partitions == NULL) {
            return false;
        }
        out->topic_partitions[count].topic_name = name;
        memcpy(out->topic_partitions[count].topic_id, row->topic_id, sizeof row->topic_id);
        out->topic_partitions_count = ++count;
    }
    struct kfk_consumer_group_describe_response_topic_partitions *topic =
        &out->topic_partitions[count - 1];
    topic->partitions =
        grow(request, topic->partitions, topic->partitions_count, sizeof *topic->partitions);
    if (topic->partitions != NULL) {
        topic->partitions[topic->partitions_count++] = row->partition;
    }
    return topic->partitions != NULL;
}

/* @return false if memory has run out */
static bool group_fill(struct kfk_request *request, const struct sti_group_info *group,
                       struct kfk_consumer_group_describe_response_groups *out)
{
    const char *name = NULL;
    out->members =
        KFK_NEW(request, kfk_consumer_group_describe_response_members, group->member_count);
    out->members_count = group->member_count;
    bool ok = out->members != NULL;
    out->group_state = group->state == STI_GROUP_EMPTY         ? "Empty"
                       : group->state == STI_GROUP_REBALANCING ? "Reconciling"
                                                               : "Stable";
    out->group_epoch = out->assignment_epoch = group->epoch;
    out->assignor_name = copy(request, group->assignor, &ok);
    for (uint32_t i = 0; ok && i < group->member_count; i++) {
        ok = member_fill(request, group->members[i], &out->members[i]);
    }
    for (uint32_t i = 0; ok && i < group->row_count; i++) {
        const struct sti_group_row *row = group->rows[i];
        if (i == 0 || row->topic != group->rows[i - 1]->topic) {
            name = copy(request, row->topic, &ok);
        }
        if (ok && row->member_index >= 0) {
            ok = assignment_add(request, row, name, &out->members[row->member_index].assignment);
        }
        if (ok && row->target_index >= 0) {
            ok = assignment_add(request, row, name,
                                &out->members[row->target_index].target_assignment);
        }
    }
    return ok;
}

/* About the memory for the description of a group, and for its encoding. */
static uint64_t group_cost(const struct sti_group_info *group)
{
    uint64_t bytes = (uint64_t)group->member_count * ITEM_BYTES;
    for (uint32_t i = 0; i < group->row_count; i++) {
        bytes += ROW_BYTES + 2 * strlen(group->rows[i]->topic);
    }
    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct sti_group_member *member = group->members[i];
        bytes += member->regex == NULL ? 0 : 2 * strlen(member->regex);
        for (uint32_t t = 0; t < member->topic_count; t++) {
            bytes += 2 * (sizeof(char *) + strlen(member->topics[t]));
        }
    }
    return bytes;
}

static void describe_answer(struct kfk_request *request)
{
    const struct kfk_consumer_group_describe_request *body = request->body;
    const struct kfk_group_call *state = request->state;
    struct kfk_consumer_group_describe_response *response = request->response;
    struct kfk_consumer_group_describe_response_groups *out = &response->groups[state->index];
    const struct sti_group_info *group =
        state->call.status == STI_OK ? state->call.groups[0] : NULL;
    bool ok = true;
    if (group == NULL) {
        out->error_code = kfk_group_call_error(&state->call);
        out->error_message = copy(request, state->call.err.msg, &ok);
    } else if (group->kind == STI_GROUP_CLASSIC) { /* tools then send DescribeGroups */
        out->error_code = KFK_GROUP_ID_NOT_FOUND;
        out->error_message = "the group uses the classic protocol";
    } else if (kfk_reserve(request, group_cost(group), kfk_group_call_run)) {
        ok = group_fill(request, group, out);
        if (body->include_authorized_operations) {
            out->authorized_operations = kfk_group_operations(request, out->group_id);
        }
    } else {
        return;
    }
    if (ok) {
        kfk_each_next(request);
    } else {
        kfk_disconnect(request, no_memory);
    }
}

static void describe_begin(struct kfk_request *request, uint32_t i)
{
    const struct kfk_consumer_group_describe_request *body = request->body;
    struct kfk_consumer_group_describe_response *response = request->response;
    struct kfk_group_call *state =
        kfk_group_call_new(request, STI_GROUP_DESCRIBE, body->group_ids[i], describe_answer);
    if (state == NULL) {
        kfk_disconnect(request, no_memory);
        return;
    }
    state->index = i;
    response->groups[i].group_id = body->group_ids[i];
    kfk_group_call_run(request);
}

void kfk_handle_consumer_group_describe(struct kfk_request *request)
{
    const struct kfk_consumer_group_describe_request *body = request->body;
    struct kfk_consumer_group_describe_response *response = request->response;
    if (!kfk_reserve(request, (uint64_t)body->group_ids_count * ITEM_BYTES,
                     kfk_handle_consumer_group_describe)) {
        return;
    }
    response->groups =
        KFK_NEW(request, kfk_consumer_group_describe_response_groups, body->group_ids_count);
    response->groups_count = body->group_ids_count;
    if (response->groups == NULL) {
        kfk_disconnect(request, no_memory);
    } else {
        kfk_each(request, body->group_ids_count, describe_begin, kfk_respond);
    }
}
