/* group_admin.c -- DescribeGroups, ListGroups and DeleteGroups, for groups of all kinds.
 *
 * DescribeGroups shows a server-driven group as if its members spoke the classic consumer protocol,
 * so that tools without ConsumerGroupDescribe show who reads what. As in Kafka, it does not show
 * queue groups.
 */
#include "group_call.h"

#include <stdcountof.h>
#include <stdlib.h>
#include <strings.h>

#include "lib/base/buffer.h"

#define CONSUMER "consumer" /* a protocol type, and also the type of a server-driven group */
#define SHARE    "share"    /* likewise for a queue group */

enum { NOT_FOUND_VERSION = 6 }; /* from here on, DescribeGroups fails for a missing group */

/* True if there is no such group. No group has an invalid name. */
static bool is_missing(const struct sti_group_call *call)
{
    return call->status == STI_E_NOT_FOUND || call->status == STI_E_INVALID_ARGUMENT;
}

/* @param as_classic  use only the names of the classic protocol */
static const char *state_name(const struct sti_group_info *group, bool as_classic)
{
    if (group->state == STI_GROUP_EMPTY) {
        return "Empty";
    }
    if (group->state != STI_GROUP_REBALANCING) {
        return "Stable";
    }
    if (group->kind == STI_GROUP_SERVER_DRIVEN && !as_classic) {
        return "Reconciling";
    }
    return group->joining ? "PreparingRebalance" : "CompletingRebalance";
}

static const char *group_type(const struct sti_group_info *group)
{
    if (group->kind == STI_GROUP_CLASSIC) {
        return "classic";
    }
    return group->kind == STI_GROUP_QUEUE ? SHARE : CONSUMER;
}

static const char *protocol_type(const struct sti_group_info *group)
{
    return group->kind == STI_GROUP_CLASSIC ? group->protocol_type : group_type(group);
}

/* ---- the bytes of the consumer protocol, version 0 ------------------------------------------- */

static void put_text(struct buffer *out, const char *text)
{
    buffer_put16(out, (uint16_t)strlen(text));
    buffer_put(out, text, strlen(text));
}

static void put_subscription(struct buffer *out, const struct sti_group_member *member)
{
    buffer_put16(out, 0);
    buffer_put32(out, member->topic_count);

    for (uint32_t i = 0; i < member->topic_count; i++) {
        put_text(out, member->topics[i]);
    }
    buffer_put32(out, UINT32_MAX); /* no user data */
}

/* @param partitions  the partitions of one member, sorted by topic */
static void put_assignment(struct buffer *out, const struct sti_group_row *const *partitions,
                           uint32_t count)
{
    uint32_t topics = 0;
    for (uint32_t i = 0; i < count; i++) {
        topics += i == 0 || strcmp(partitions[i]->topic, partitions[i - 1]->topic) != 0;
    }

    buffer_put16(out, 0);
    buffer_put32(out, topics);

    for (uint32_t i = 0, end = 0; i < count; i++) {
        if (i == end) {
            while (end < count && strcmp(partitions[end]->topic, partitions[i]->topic) == 0) {
                end++;
            }
            put_text(out, partitions[i]->topic);
            buffer_put32(out, end - i);
        }
        buffer_put32(out, (uint32_t)partitions[i]->partition);
    }

    buffer_put32(out, UINT32_MAX); /* no user data */
}

static int compare_member(const struct sti_group_row *partition, const char *id)
{
    return strcmp(partition->member_id == NULL ? "" : partition->member_id, id);
}

static int by_member(const void *a, const void *b)
{
    const struct sti_group_row *one = *(const struct sti_group_row *const *)a;
    const struct sti_group_row *other = *(const struct sti_group_row *const *)b;
    int order = compare_member(one, other->member_id == NULL ? "" : other->member_id);
    order = order != 0 ? order : strcmp(one->topic, other->topic);
    return order != 0 ? order : one->partition - other->partition;
}

/* Write the partitions of a member. @param partitions  those of the group, sorted with by_member */
static void put_owned(struct buffer *out, const struct sti_group_row *const *partitions,
                      uint32_t count, const char *id)
{
    uint32_t first = 0, end = count;
    while (first < end) {
        uint32_t middle = first + (end - first) / 2;
        if (compare_member(partitions[middle], id) < 0) {
            first = middle + 1;
        } else {
            end = middle;
        }
    }

    while (end < count && compare_member(partitions[end], id) == 0) {
        end++;
    }
    put_assignment(out, partitions + first, end - first);
}

/* ---- DescribeGroups -------------------------------------------------------------------------- */

/* About the memory that the copy of a description needs. */
static uint64_t description_len(const struct sti_group_info *group)
{
    uint64_t len = 0;
    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct sti_group_member *member = group->members[i];
        len += sizeof(struct kafka_describe_groups_response_members) + strlen(member->id) +
               strlen(member->instance_id) + strlen(member->client_id) + strlen(member->host) +
               member->metadata_len + member->assignment_len;
        for (uint32_t k = 0; k < member->topic_count; k++) {
            len += strlen(member->topics[k]) + 2;
        }
    }

    for (uint32_t i = 0; group->kind == STI_GROUP_SERVER_DRIVEN && i < group->row_count; i++) {
        len += sizeof(void *) + strlen(group->rows[i]->topic) + 10;
    }
    return len;
}

/* Copy a member into the arena. @param partitions  as for put_owned; NULL for a classic member
 * @return false if memory has run out */
static bool member_copy(struct kafka_request *request, const struct sti_group_member *member,
                        const struct sti_group_row *const *partitions, uint32_t partition_count,
                        struct kafka_describe_groups_response_members *out)
{
    struct buffer bytes = {.len = 0};
    if (partitions != NULL) {
        put_subscription(&bytes, member);
    }

    buffer_put(&bytes, member->metadata, member->metadata_len);
    uint32_t first_len = (uint32_t)bytes.len;

    if (partitions != NULL) {
        put_owned(&bytes, partitions, partition_count, member->id);
    }

    buffer_put(&bytes, member->assignment, member->assignment_len);
    uint8_t *copy = bytes.failed ? NULL : kafka_alloc(request, bytes.len, 1);
    if (copy != NULL && bytes.len > 0) {
        memcpy(copy, bytes.data, bytes.len);
        out->member_metadata = (struct kafka_bytes){copy, first_len};
        out->member_assignment =
            (struct kafka_bytes){copy + first_len, (uint32_t)bytes.len - first_len};
    }

    free(bytes.data);
    bool is_static = member->instance_id[0] != '\0';
    out->member_id = kafka_strdup_utf8(request, member->id);
    out->group_instance_id = is_static ? kafka_strdup_utf8(request, member->instance_id) : NULL;
    out->client_id = kafka_strdup_utf8(request, member->client_id);
    out->client_host = kafka_client_host(request, member->host);

    if (copy == NULL || (is_static && out->group_instance_id == NULL)) {
        return false;
    }
    return out->member_id != NULL && out->client_id != NULL && out->client_host != NULL;
}

/* Copy a description into the arena. @return false if memory has run out */
static bool group_copy(struct kafka_request *request, const struct sti_group_info *group,
                       struct kafka_describe_groups_response_groups *out)
{
    const struct sti_group_row **partitions = NULL;
    bool classic = group->kind == STI_GROUP_CLASSIC;

    out->group_state = state_name(group, true);
    out->protocol_type = kafka_strdup_utf8(request, protocol_type(group));

    /* As in Kafka, only a stable group shows its protocol. */
    const char *protocol = "";
    if (strcmp(out->group_state, "Stable") == 0) {
        protocol = classic ? group->protocol : "server";
    }
    out->protocol_data = kafka_strdup_utf8(request, protocol);

    out->members = KAFKA_NEW(request, kafka_describe_groups_response_members, group->member_count);
    out->members_count = group->member_count;

    if (out->protocol_type == NULL || out->protocol_data == NULL || out->members == NULL) {
        return false;
    }

    /* Only a classic member has an encoded assignment. For the others it is built from the
     * partitions of the group, sorted by member. */
    if (!classic) {
        partitions = kafka_alloc(request, group->row_count, sizeof(void *));
        if (partitions == NULL) {
            return false;
        }
    }
    if (partitions != NULL && group->row_count > 0) {
        memcpy((void *)partitions, (const void *)group->rows, group->row_count * sizeof(void *));
        qsort((void *)partitions, group->row_count, sizeof(void *), by_member);
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        if (!member_copy(request, group->members[i], partitions, group->row_count,
                         &out->members[i])) {
            return false;
        }
    }
    return true;
}

static void describe_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    const struct kafka_describe_groups_request *body = request->body;
    const struct kafka_describe_groups_response *response = request->response;
    struct kafka_describe_groups_response_groups *out = &response->groups[state->index];

    out->group_id = call->group;
    if (is_missing(call) || (call->status == STI_OK && call->groups[0]->kind == STI_GROUP_QUEUE)) {
        out->group_state = "Dead";
        if (request->version >= NOT_FOUND_VERSION) {
            out->error_code = KAFKA_GROUP_ID_NOT_FOUND;
            out->error_message =
                is_missing(call) ? "the group does not exist" : "the group is a share group";
        }
    } else if (call->status != STI_OK) {
        out->error_code = kafka_group_call_error(call);
    } else if (!kafka_reserve_or_retry(request, description_len(call->groups[0]),
                                       kafka_group_call_run)) {
        return;
    } else if (!group_copy(request, call->groups[0], out)) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    if (out->error_code == KAFKA_NONE && body->include_authorized_operations) {
        out->authorized_operations = kafka_group_operations(request, call->group);
    }
    kafka_each_next(request);
}

static void describe_group(struct kafka_request *request, uint32_t i)
{
    const struct kafka_describe_groups_request *body = request->body;
    kafka_group_call_for(request, STI_GROUP_DESCRIBE, i, body->groups[i], describe_respond);
}

void kafka_handle_describe_groups(struct kafka_request *request)
{
    const struct kafka_describe_groups_request *body = request->body;
    struct kafka_describe_groups_response *response = request->response;
    uint32_t count = body->groups_count;
    if (!kafka_reserve_or_retry(request, count * sizeof *response->groups,
                                kafka_handle_describe_groups)) {
        return;
    }

    response->groups = KAFKA_NEW(request, kafka_describe_groups_response_groups, count);
    response->groups_count = count;

    if (response->groups == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }
    kafka_each(request, count, describe_group, kafka_respond);
}

/* ---- ListGroups ------------------------------------------------------------------------------ */

/* A filter, and a cache of its results. Only a few constant names are tested, so a long filter is
 * not searched again for each group. */
struct filter {
    const char *const *names;
    uint32_t count, tested_count;
    const char *tested[8];
    bool passes[8];
};

static bool filter_passes(struct filter *filter, const char *name)
{
    for (uint32_t i = 0; i < filter->tested_count; i++) {
        if (filter->tested[i] == name) {
            return filter->passes[i];
        }
    }

    bool passes = filter->count == 0;
    for (uint32_t i = 0; !passes && i < filter->count; i++) {
        passes = strcasecmp(filter->names[i], name) == 0;
    }

    if (filter->tested_count < countof(filter->tested)) {
        filter->tested[filter->tested_count] = name;
        filter->passes[filter->tested_count++] = passes;
    }
    return passes;
}

/* A step of its own, so that the coordinator does not search the filters. */
static void list_filter(struct kafka_request *request)
{
    const struct kafka_list_groups_request *body = request->body;
    struct kafka_list_groups_response *response = request->response;
    struct filter states = {.names = body->states_filter, .count = body->states_filter_count};
    struct filter types = {.names = body->types_filter, .count = body->types_filter_count};
    uint32_t count = response->groups_count;

    response->groups_count = 0;
    for (uint32_t i = 0; i < count; i++) {
        const struct kafka_list_groups_response_groups *group = &response->groups[i];
        if (filter_passes(&states, group->group_state) &&
            filter_passes(&types, group->group_type)) {
            response->groups[response->groups_count++] = *group;
        }
    }

    kafka_respond(request);
}

static void list_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    struct kafka_list_groups_response *response = request->response;
    uint32_t count = call->status == STI_OK ? call->group_count : 0;
    uint64_t bytes = count * sizeof *response->groups;

    for (uint32_t i = 0; i < count; i++) {
        bytes += strlen(call->groups[i]->name) + strlen(protocol_type(call->groups[i])) + 2;
    }

    if (!kafka_reserve_or_retry(request, bytes, kafka_group_call_run)) {
        return;
    }

    response->error_code = kafka_group_call_error(call);
    response->groups = KAFKA_NEW(request, kafka_list_groups_response_groups, count);
    if (response->groups == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    for (uint32_t i = 0; i < count; i++) {
        const struct sti_group_info *group = call->groups[i];
        struct kafka_list_groups_response_groups *out = &response->groups[i];
        out->group_id = kafka_strdup_utf8(request, group->name);

        out->protocol_type = kafka_strdup_utf8(request, protocol_type(group));
        if (out->group_id == NULL || out->protocol_type == NULL) {
            kafka_disconnect(request, "out of memory");
            return;
        }

        out->group_state = call->flags & STI_GROUP_EXPIRED ? "Dead" : state_name(group, false);
        out->group_type = group_type(group);
    }

    response->groups_count = count;
    kafka_continue(request, 0, list_filter);
}

/* Expired groups are dead, and are listed only for a client that asks for that state alone. */
void kafka_handle_list_groups(struct kafka_request *request)
{
    const struct kafka_list_groups_request *body = request->body;
    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_LIST, NULL, list_respond);
    if (state == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    if (body->states_filter_count == 1 && strcasecmp(body->states_filter[0], "Dead") == 0) {
        state->call.flags |= STI_GROUP_EXPIRED;
    }
    kafka_group_call_run(request);
}

/* ---- DeleteGroups ---------------------------------------------------------------------------- */

static void delete_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    const struct kafka_delete_groups_response *response = request->response;

    response->results[state->index].group_id = call->group;
    response->results[state->index].error_code = kafka_group_call_error(call);

    if (is_missing(call)) {
        response->results[state->index].error_code = KAFKA_GROUP_ID_NOT_FOUND;
    }
    kafka_each_next(request);
}

static void delete_group(struct kafka_request *request, uint32_t i)
{
    const struct kafka_delete_groups_request *body = request->body;
    kafka_group_call_for(request, STI_GROUP_DELETE, i, body->groups_names[i], delete_respond);
}

void kafka_handle_delete_groups(struct kafka_request *request)
{
    const struct kafka_delete_groups_request *body = request->body;
    struct kafka_delete_groups_response *response = request->response;
    uint32_t count = body->groups_names_count;
    if (!kafka_reserve_or_retry(request, count * sizeof *response->results,
                                kafka_handle_delete_groups)) {
        return;
    }

    response->results = KAFKA_NEW(request, kafka_delete_groups_response_results, count);
    response->results_count = count;

    if (response->results == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }
    kafka_each(request, count, delete_group, kafka_respond);
}
