/* group_describe.c -- ConsumerGroupDescribe (KIP-848) and ShareGroupDescribe (KIP-932).
 *
 * The fields of the second are a subset of the first. So ShareGroupDescribe runs with the structs
 * of ConsumerGroupDescribe, and its response is converted at the end.
 */
#include <stdio.h>
#include <stdlib.h>

#include "group_call.h"

enum {
    ENTRY_BYTES = 128, /* for a partition: its part of the response, with the encoding */
    ITEM_BYTES = 1024  /* likewise for a group or a member */
};

static const char no_memory[] = "out of memory";

enum { MEMBER_TYPE_CLASSIC = 0, MEMBER_TYPE_CONSUMER = 1 };

/* Copy a string of the broker; NULL stays NULL. @param ok  cleared if memory has run out */
static const char *copy(struct kafka_request *request, const char *text, bool *ok)
{
    const char *result = text == NULL ? NULL : kafka_strdup_utf8(request, text);
    *ok = *ok && (text == NULL || result != NULL);
    return result;
}

/* @return false if memory has run out */
static bool member_fill(struct kafka_request *request, const struct sti_group_member *member,
                        struct kafka_consumer_group_describe_response_members *out)
{
    const char **names = kafka_alloc(request, member->topic_count + 1u, sizeof *names);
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
    out->client_host = kafka_client_host(request, member->host);
    out->subscribed_topic_names = names;
    out->subscribed_topic_names_count = member->topic_count;
    out->subscribed_topic_regex = copy(request, member->regex == NULL ? "" : member->regex, &ok);
    out->member_type = member->metadata != NULL ? MEMBER_TYPE_CLASSIC : MEMBER_TYPE_CONSUMER;
    return ok && out->client_host != NULL;
}

/* Make room for one more item in an array whose capacity is a power of two.
 * @return the array, or NULL if memory has run out */
static void *grow(struct kafka_request *request, void *items, uint32_t count, size_t size)
{
    if ((count & (count - 1)) != 0) {
        return items;
    }
    void *more = kafka_alloc(request, count == 0 ? 1 : 2 * (size_t)count, size);
    return more == NULL || count == 0 ? more : memcpy(more, items, count * size);
}

/* Add a partition to an assignment. Entries with the same `name` follow each other.
 * @return false if memory has run out */
static bool assignment_add(struct kafka_request *request, const struct sti_group_row *partition,
                           const char *name,
                           struct kafka_consumer_group_describe_response_assignment *out)
{
    uint32_t count = out->topic_partitions_count;
    if (count == 0 || out->topic_partitions[count - 1].topic_name != name) {
        out->topic_partitions =
            grow(request, out->topic_partitions, count, sizeof *out->topic_partitions);
        if (out->topic_partitions == NULL) {
            return false;
        }

        out->topic_partitions[count].topic_name = name;
        memcpy(out->topic_partitions[count].topic_id, partition->topic_id,
               sizeof partition->topic_id);
        out->topic_partitions_count = ++count;
    }

    struct kafka_consumer_group_describe_response_topic_partitions *topic =
        &out->topic_partitions[count - 1];
    topic->partitions =
        grow(request, topic->partitions, topic->partitions_count, sizeof *topic->partitions);
    if (topic->partitions != NULL) {
        topic->partitions[topic->partitions_count++] = partition->partition;
    }

    return topic->partitions != NULL;
}

/* The index of the first partition of a topic in a description, or of the topic after it. */
static uint32_t topic_begin(const struct sti_group_info *group, const char *topic)
{
    uint32_t low = 0, high = group->row_count;
    while (low < high) {
        uint32_t middle = low + (high - low) / 2;
        if (strcmp(group->rows[middle]->topic, topic) < 0) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low;
}

/* List the partitions of a worker of a queue group. @return false if memory has run out */
static bool worker_assign(struct kafka_request *request, const struct sti_group_info *group,
                          const struct sti_group_member *worker,
                          struct kafka_consumer_group_describe_response_members *out)
{
    for (uint32_t t = 0; t < worker->topic_count; t++) {
        const char *name = out->subscribed_topic_names[t];
        for (uint32_t i = topic_begin(group, name);
             i < group->row_count && strcmp(group->rows[i]->topic, name) == 0; i++) {
            bool assigned =
                worker->assignment == NULL || (worker->assignment[i / 8] >> i % 8 & 1) != 0;
            if (assigned && !assignment_add(request, group->rows[i], name, &out->assignment)) {
                return false;
            }
        }
    }
    return true;
}

/* The index of a worker shortly before this one that has the same partitions, or else `index`. They
 * share one list, because thousands of workers can each have thousands of partitions. */
static uint32_t equal_worker(const struct sti_group_info *group, uint32_t index)
{
    enum { DISTANCE_MAX = 64 };
    const struct sti_group_member *worker = group->members[index];
    for (uint32_t distance = 1; distance <= index && distance <= DISTANCE_MAX; distance++) {
        const struct sti_group_member *other = group->members[index - distance];
        bool same_topics =
            other->topics == worker->topics && other->topic_count == worker->topic_count;
        if (same_topics && other->assignment == worker->assignment) {
            return index - distance;
        }
    }
    return index;
}

/* @return false if memory has run out */
static bool workers_assign(struct kafka_request *request, const struct sti_group_info *group,
                           struct kafka_consumer_group_describe_response_members *out)
{
    for (uint32_t i = 0; i < group->member_count; i++) {
        uint32_t equal = equal_worker(group, i);
        if (equal != i) {
            out[i].assignment = out[equal].assignment;
        } else if (!worker_assign(request, group, group->members[i], &out[i])) {
            return false;
        }
    }
    return true;
}

/* @return false if memory has run out */
static bool group_fill(struct kafka_request *request, const struct sti_group_info *group,
                       struct kafka_consumer_group_describe_response_groups *out)
{
    out->members =
        KAFKA_NEW(request, kafka_consumer_group_describe_response_members, group->member_count);
    out->members_count = group->member_count;
    bool ok = out->members != NULL;

    if (group->state == STI_GROUP_EMPTY) {
        out->group_state = "Empty";
    } else if (group->state == STI_GROUP_REBALANCING) {
        out->group_state = "Reconciling";
    } else {
        out->group_state = "Stable";
    }

    out->group_epoch = out->assignment_epoch = group->epoch;
    if (group->kind == STI_GROUP_QUEUE) {
        out->assignor_name = "simple";
    } else {
        out->assignor_name = copy(request, group->assignor, &ok);
    }
    if (!ok) {
        return false;
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        if (!member_fill(request, group->members[i], &out->members[i])) {
            return false;
        }
    }

    if (group->kind == STI_GROUP_QUEUE) {
        return workers_assign(request, group, out->members);
    }

    const char *name = NULL;
    for (uint32_t i = 0; i < group->row_count; i++) {
        const struct sti_group_row *partition = group->rows[i];

        /* The partitions of a topic follow each other, and share one copy of its name. */
        if (i == 0 || partition->topic != group->rows[i - 1]->topic) {
            name = copy(request, partition->topic, &ok);
            if (!ok) {
                return false;
            }
        }

        if (partition->member_index >= 0 &&
            !assignment_add(request, partition, name,
                            &out->members[partition->member_index].assignment)) {
            return false;
        }
        if (partition->target_index >= 0 &&
            !assignment_add(request, partition, name,
                            &out->members[partition->target_index].target_assignment)) {
            return false;
        }
    }
    return true;
}

/* About the memory for the description of a group, and for its encoding. */
static uint64_t group_cost(const struct sti_group_info *group)
{
    uint64_t bytes = (uint64_t)group->member_count * ITEM_BYTES;

    for (uint32_t i = 0; i < group->row_count; i++) {
        bytes += ENTRY_BYTES + 2 * strlen(group->rows[i]->topic);
    }

    for (uint32_t i = 0; i < group->member_count; i++) {
        const struct sti_group_member *member = group->members[i];
        bytes += member->regex == NULL ? 0 : 2 * strlen(member->regex);
        bytes += group->kind == STI_GROUP_QUEUE ? (uint64_t)member->topic_count * ENTRY_BYTES : 0;

        if (group->kind == STI_GROUP_QUEUE && equal_worker(group, i) == i) {
            bytes +=
                (uint64_t)group->row_count * 4 * sizeof(int32_t); /* a list grows by doubling */
        }

        for (uint32_t t = 0; t < member->topic_count; t++) {
            bytes += 2 * (sizeof(char *) + strlen(member->topics[t]));
        }
    }

    return bytes;
}

/* The kind of group that the request describes. */
static int kind_of(const struct kafka_request *request)
{
    return request->api->schema == &kafka_schema_share_group_describe ? STI_GROUP_QUEUE
                                                                      : STI_GROUP_SERVER_DRIVEN;
}

static void describe_respond(struct kafka_request *request)
{
    const struct kafka_consumer_group_describe_request *body = request->body;
    const struct kafka_group_call *state = request->state;
    struct kafka_consumer_group_describe_response *response = request->response;
    struct kafka_consumer_group_describe_response_groups *out = &response->groups[state->index];
    const struct sti_group_info *group =
        state->call.status == STI_OK ? state->call.groups[0] : NULL;
    bool ok = true;

    if (state->call.status == STI_E_NOT_FOUND) {
        /* Kafka's tools print this text, and scripts search for Kafka's wording. */
        char text[256];
        (void)snprintf(text, sizeof text, "Group %.200s not found.", out->group_id);
        out->error_code = KAFKA_GROUP_ID_NOT_FOUND;
        out->error_message = copy(request, text, &ok);
    } else if (group == NULL) {
        out->error_code = kafka_group_call_error(&state->call);
        out->error_message = copy(request, state->call.err.msg, &ok);
    } else if (group->kind != kind_of(request)) { /* tools then send DescribeGroups */
        out->error_code = KAFKA_GROUP_ID_NOT_FOUND;
        if (group->kind == STI_GROUP_CLASSIC) {
            out->error_message = "the group uses the classic protocol";
        } else if (group->kind == STI_GROUP_QUEUE) {
            out->error_message = "the group is a queue group";
        } else {
            out->error_message = "the group is a consumer group";
        }
    } else if (kafka_reserve_or_retry(request, group_cost(group), kafka_group_call_run)) {
        ok = group_fill(request, group, out);
        if (body->include_authorized_operations) {
            out->authorized_operations = kafka_group_operations(request, out->group_id);
        }
    } else {
        return;
    }

    if (ok) {
        kafka_each_next(request);
    } else {
        kafka_disconnect(request, no_memory);
    }
}

static void describe_begin(struct kafka_request *request, uint32_t i)
{
    const struct kafka_consumer_group_describe_request *body = request->body;
    struct kafka_consumer_group_describe_response *response = request->response;
    response->groups[i].group_id = body->group_ids[i];
    kafka_group_call_for(request, STI_GROUP_DESCRIBE, i, body->group_ids[i], describe_respond);
}

/* @return false if memory has run out */
static bool share_convert(struct kafka_request *request,
                          const struct kafka_consumer_group_describe_response_groups *from,
                          struct kafka_share_group_describe_response_groups *out)
{
    *out = (struct kafka_share_group_describe_response_groups){
        .error_code = from->error_code,
        .error_message = from->error_message,
        .group_id = from->group_id,
        .group_state = from->group_state,
        .group_epoch = from->group_epoch,
        .assignment_epoch = from->assignment_epoch,
        .assignor_name = from->assignor_name,
        .authorized_operations = from->authorized_operations,
        .members_count = from->members_count,
        .members = kafka_alloc(request, from->members_count, sizeof *out->members)};
    for (uint32_t i = 0; out->members != NULL && i < from->members_count; i++) {
        const struct kafka_consumer_group_describe_response_members *member = &from->members[i];
        out->members[i] = (struct kafka_share_group_describe_response_members){
            .member_id = member->member_id,
            .rack_id = member->rack_id,
            .member_epoch = member->member_epoch,
            .client_id = member->client_id,
            .client_host = member->client_host,
            .subscribed_topic_names = member->subscribed_topic_names,
            .subscribed_topic_names_count = member->subscribed_topic_names_count,
            .assignment = member->assignment};
    }

    return out->members != NULL;
}

static void share_respond(struct kafka_request *request)
{
    const struct kafka_consumer_group_describe_response *from = request->response;
    struct kafka_share_group_describe_response *response =
        KAFKA_NEW(request, kafka_share_group_describe_response, 1);
    struct kafka_share_group_describe_response_groups *groups =
        kafka_alloc(request, from->groups_count, sizeof *groups);
    if (response == NULL || groups == NULL) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < from->groups_count; i++) {
        if (!share_convert(request, &from->groups[i], &groups[i])) {
            goto out_of_memory;
        }
    }

    response->groups = groups;
    response->groups_count = from->groups_count;
    request->response = response;
    kafka_offload(request, kafka_respond); /* the encoding repeats each partition for each worker */
    return;

out_of_memory:
    kafka_disconnect(request, no_memory);
}

void kafka_handle_consumer_group_describe(struct kafka_request *request)
{
    const struct kafka_consumer_group_describe_request *body = request->body;
    struct kafka_consumer_group_describe_response *response = request->response;

    if (!kafka_reserve_or_retry(request, (uint64_t)body->group_ids_count * ITEM_BYTES,
                                kafka_handle_consumer_group_describe)) {
        return;
    }

    response->groups =
        KAFKA_NEW(request, kafka_consumer_group_describe_response_groups, body->group_ids_count);
    response->groups_count = body->group_ids_count;

    if (response->groups == NULL) {
        kafka_disconnect(request, no_memory);
    } else {
        kafka_each(request, body->group_ids_count, describe_begin,
                   kind_of(request) == STI_GROUP_QUEUE ? share_respond : kafka_respond);
    }
}

void kafka_handle_share_group_describe(struct kafka_request *request)
{
    const struct kafka_share_group_describe_request *from = request->body;
    struct kafka_consumer_group_describe_request *body = request->body =
        KAFKA_NEW(request, kafka_consumer_group_describe_request, 1);

    request->response = KAFKA_NEW(request, kafka_consumer_group_describe_response, 1);
    if (body == NULL || request->response == NULL) {
        kafka_disconnect(request, no_memory);
        return;
    }

    body->group_ids = from->group_ids;
    body->group_ids_count = from->group_ids_count;
    body->include_authorized_operations = from->include_authorized_operations;
    kafka_handle_consumer_group_describe(request);
}
