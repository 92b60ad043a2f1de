/* share_offsets.c -- DescribeShareGroupOffsets, AlterShareGroupOffsets and DeleteShareGroupOffsets.
 * The offset of a queue group is its first record that is not finished. */
#include <stdlib.h>

#include "group_call.h"
#include "partitions.h"
#include "streamit/minmax.h"

enum {
    ENTRY_BYTES = 256, /* for a partition: its entry, its part of the response, and the encoding */
    ITEM_BYTES = 1024  /* likewise for a group or a topic */
};

static const char no_memory[] = "out of memory";

/* ---- DescribeShareGroupOffsets --------------------------------------------------------------- */

/* Copy all offsets of a group with at most `topic_count` topics.
 * @return false if memory has run out */
static bool offsets_copy(struct kafka_request *request, const struct sti_group_info *group,
                         uint32_t topic_count,
                         struct kafka_describe_share_group_offsets_response_groups *out)
{
    struct kafka_describe_share_group_offsets_response_partitions *next =
        kafka_alloc(request, group->row_count, sizeof *next);
    struct kafka_describe_share_group_offsets_response_topics *topic = NULL;

    out->topics = kafka_alloc(request, topic_count, sizeof *topic);
    if (next == NULL || out->topics == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < group->row_count; i++) {
        const struct sti_group_row *partition = group->rows[i];
        if (partition->offset < 0) {
            continue;
        }

        if (topic == NULL || strcmp(topic->topic_name, partition->topic) != 0) {
            topic = &out->topics[out->topics_count++];
            topic->topic_name = kafka_strdup(request, partition->topic);
            topic->partitions = next;
            memcpy(topic->topic_id, partition->topic_id, KAFKA_UUID_LEN);
            if (topic->topic_name == NULL) {
                return false;
            }
        }

        topic->partitions_count++;
        *next++ = (struct kafka_describe_share_group_offsets_response_partitions){
            .partition_index = partition->partition,
            .start_offset = partition->offset,
            .leader_epoch = MAX(partition->last_epoch, 0),
            .lag = sti_group_row_lag(partition)};
    }

    return true;
}

static int by_name(const void *a, const void *b)
{
    const struct kafka_describe_share_group_offsets_response_topics *left = a, *right = b;
    return strcmp(left->topic_name, right->topic_name);
}

static int by_index(const void *a, const void *b)
{
    const struct kafka_describe_share_group_offsets_response_partitions *left = a, *right = b;
    return (left->partition_index > right->partition_index) -
           (left->partition_index < right->partition_index);
}

/* Respond to a topic of the request from `all`, which is sorted.
 * @return false if memory has run out */
static bool topic_select(struct kafka_request *request,
                         const struct kafka_describe_share_group_offsets_request_topics *in,
                         const struct kafka_describe_share_group_offsets_response_groups *all,
                         struct kafka_describe_share_group_offsets_response_topics *out)
{
    struct sti_err err;
    int rc = STI_OK;

    out->topic_name = in->topic_name;
    const struct kafka_describe_share_group_offsets_response_topics *topic =
        bsearch(out, all->topics, all->topics_count, sizeof *out, by_name);
    if (topic != NULL) {
        memcpy(out->topic_id, topic->topic_id, KAFKA_UUID_LEN);
    } else if (in->partitions_count > 0) { /* the broker leaves out what the client may not see */
        rc = kafka_broker(request)->authorize(kafka_broker_self(request), &request->context,
                                              STI_OP_DESCRIBE, STI_RESOURCE_TOPIC,
                                              kafka_partition_topic(request, in->topic_name), &err);
    }

    out->partitions = kafka_alloc(request, in->partitions_count, sizeof *out->partitions);
    out->partitions_count = in->partitions_count;
    for (uint32_t i = 0; out->partitions != NULL && i < in->partitions_count; i++) {
        const struct kafka_describe_share_group_offsets_response_partitions none = {
            .partition_index = in->partitions[i],
            .start_offset = -1,
            .lag = -1,
            .error_code = kafka_error(rc, KAFKA_IN_GROUP_PARTITION)};
        const struct kafka_describe_share_group_offsets_response_partitions *found =
            topic == NULL
                ? NULL
                : bsearch(&none, topic->partitions, topic->partitions_count, sizeof none, by_index);
        out->partitions[i] = found != NULL ? *found : none;
    }

    return out->partitions != NULL;
}

static void describe_select_later(struct kafka_request *request);

/* Replace all offsets of a group by those that the request names. This is a step of its own, so
 * that the coordinator does not search for them. */
static void describe_select(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    const struct kafka_describe_share_group_offsets_request *body = request->body;
    const struct kafka_describe_share_group_offsets_response *response = request->response;
    const struct kafka_describe_share_group_offsets_request_groups *in =
        &body->groups[state->index];
    struct kafka_describe_share_group_offsets_response_groups *out =
        &response->groups[state->index];
    uint64_t count = in->topics_count;

    for (uint32_t t = 0; t < in->topics_count; t++) {
        count += in->topics[t].partitions_count;
    }

    if (!kafka_reserve_or_retry(request, count * ENTRY_BYTES, describe_select_later)) {
        return;
    }

    struct kafka_describe_share_group_offsets_response_topics *topics =
        kafka_alloc(request, in->topics_count, sizeof *topics);
    if (topics == NULL) {
        goto out_of_memory;
    }

    qsort(out->topics, out->topics_count, sizeof *topics, by_name);

    for (uint32_t t = 0; t < in->topics_count; t++) {
        if (!topic_select(request, &in->topics[t], out, &topics[t])) {
            goto out_of_memory;
        }
    }

    out->topics = topics;
    out->topics_count = in->topics_count;

    kafka_each_next(request);
    return;

out_of_memory:
    kafka_disconnect(request, no_memory);
}

static void describe_select_later(struct kafka_request *request)
{
    kafka_offload(request, describe_select);
}

/* As in Kafka, a group that does not exist has no offsets, and that is no error. */
static void describe_respond(struct kafka_request *request)
{
    static const struct sti_group_info missing = {.kind = STI_GROUP_QUEUE};
    const struct kafka_group_call *state = request->state;
    const struct sti_group_call *call = &state->call;
    const struct kafka_describe_share_group_offsets_request *body = request->body;
    const struct kafka_describe_share_group_offsets_response *response = request->response;
    struct kafka_describe_share_group_offsets_response_groups *out =
        &response->groups[state->index];
    const struct sti_group_info *group = call->status == STI_OK ? call->groups[0] : &missing;
    uint32_t topic_count = 0;

    out->group_id = call->group;
    if (call->status != STI_OK && call->status != STI_E_NOT_FOUND) {
        out->error_code = kafka_group_call_error(call);
        out->error_message = kafka_strdup_utf8(request, call->err.msg);
    } else if (group->kind != STI_GROUP_QUEUE) {
        out->error_code = KAFKA_GROUP_ID_NOT_FOUND;
        out->error_message = "the group is a consumer group";
    }

    if (out->error_code != KAFKA_NONE) {
        kafka_each_next(request);
        return;
    }

    for (uint32_t i = 0; i < group->row_count; i++) {
        topic_count += i == 0 || group->rows[i]->topic != group->rows[i - 1]->topic;
    }

    if (!kafka_reserve_or_retry(
            request, (uint64_t)group->row_count * ENTRY_BYTES + (uint64_t)topic_count * ITEM_BYTES,
            kafka_group_call_run)) {
        return;
    }

    if (!offsets_copy(request, group, topic_count, out)) {
        kafka_disconnect(request, no_memory);
    } else if (body->groups[state->index].topics != NULL) {
        describe_select_later(request);
    } else {
        kafka_each_next(request);
    }
}

static void describe_begin(struct kafka_request *request, uint32_t i)
{
    const struct kafka_describe_share_group_offsets_request *body = request->body;
    kafka_group_call_for(request, STI_GROUP_DESCRIBE, i, body->groups[i].group_id,
                         describe_respond);
}

void kafka_handle_describe_share_group_offsets(struct kafka_request *request)
{
    const struct kafka_describe_share_group_offsets_request *body = request->body;
    struct kafka_describe_share_group_offsets_response *response = request->response;

    if (!kafka_reserve_or_retry(request, (uint64_t)body->groups_count * ITEM_BYTES,
                                request->api->handle)) {
        return;
    }

    response->groups =
        KAFKA_NEW(request, kafka_describe_share_group_offsets_response_groups, body->groups_count);
    response->groups_count = body->groups_count;

    if (response->groups == NULL) {
        kafka_disconnect(request, no_memory);
    } else {
        kafka_each(request, body->groups_count, describe_begin, kafka_respond);
    }
}

/* ---- AlterShareGroupOffsets ------------------------------------------------------------------ */

static void alter_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    struct kafka_alter_share_group_offsets_response *response = request->response;
    struct sti_group_row *const *partitions = state->call.rows;

    if (state->call.status != STI_OK) {
        response->error_code = kafka_group_call_error(&state->call);
        response->error_message = state->call.err.msg;
        response->responses_count = 0;
    }

    for (uint32_t t = 0; t < response->responses_count; t++) {
        struct kafka_alter_share_group_offsets_response_responses *out = &response->responses[t];
        for (uint32_t i = 0; i < out->partitions_count; i++) {
            const struct sti_group_row *partition = *partitions++;
            out->partitions[i].partition_index = partition->partition;
            out->partitions[i].error_code =
                kafka_error(partition->status, KAFKA_IN_GROUP_PARTITION);
            if (partition->status == STI_OK) {
                memcpy(out->topic_id, partition->topic_id, KAFKA_UUID_LEN);
            }
        }
    }

    kafka_conclude(request, kafka_respond);
}

void kafka_handle_alter_share_group_offsets(struct kafka_request *request)
{
    const struct kafka_alter_share_group_offsets_request *body = request->body;
    struct kafka_alter_share_group_offsets_response *response = request->response;
    size_t count = 0;
    for (uint32_t t = 0; t < body->topics_count; t++) {
        count += body->topics[t].partitions_count;
    }

    if (!kafka_reserve_or_retry(request, (count + body->topics_count) * ENTRY_BYTES,
                                request->api->handle)) {
        return;
    }

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_COMMIT, body->group_id, alter_respond);
    response->responses = kafka_alloc(request, body->topics_count, sizeof *response->responses);
    response->responses_count = body->topics_count;

    if (response->responses == NULL || !kafka_group_partitions_new(request, state, count)) {
        kafka_disconnect(request, no_memory);
        return;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        const struct kafka_alter_share_group_offsets_request_topics *in = &body->topics[t];
        struct kafka_alter_share_group_offsets_response_responses *out = &response->responses[t];
        const char *name = kafka_partition_topic(request, in->topic_name);

        out->topic_name = in->topic_name;
        out->partitions = kafka_alloc(request, in->partitions_count, sizeof *out->partitions);
        out->partitions_count = in->partitions_count;
        if (out->partitions == NULL) {
            kafka_disconnect(request, no_memory);
            return;
        }

        for (uint32_t i = 0; i < in->partitions_count; i++) {
            kafka_group_partition_add(&state->call, name, in->partitions[i].partition_index)
                ->offset = in->partitions[i].start_offset;
        }
    }

    state->call.flags |= STI_GROUP_OF_QUEUE;
    kafka_group_call_run(request);
}

/* ---- DeleteShareGroupOffsets ----------------------------------------------------------------- */

static bool are_all_topics_denied(const struct sti_group_call *call)
{
    for (uint32_t t = 0; t < call->row_count; t++) {
        if (call->rows[t]->status != STI_E_PERMISSION_DENIED) {
            return false;
        }
    }
    return call->row_count > 0;
}

static void delete_respond(struct kafka_request *request)
{
    const struct kafka_group_call *state = request->state;
    struct kafka_delete_share_group_offsets_response *response = request->response;

    if (state->call.status != STI_OK && !are_all_topics_denied(&state->call)) {
        response->error_code = kafka_group_call_error(&state->call);
        response->error_message = state->call.err.msg;
        response->responses_count = 0;
    }

    for (uint32_t t = 0; t < response->responses_count; t++) {
        const struct sti_group_row *partition = state->call.rows[t];
        struct kafka_delete_share_group_offsets_response_responses *out = &response->responses[t];

        if (partition->status == STI_OK) {
            memcpy(out->topic_id, partition->topic_id, KAFKA_UUID_LEN);
        } else if (partition->status == STI_E_NOT_FOUND) {
            out->error_code = KAFKA_UNKNOWN_TOPIC_OR_PARTITION;
            out->error_message = "the group has no offsets in this topic";
        } else {
            out->error_code = kafka_error(partition->status, KAFKA_IN_GROUP_PARTITION);
        }
    }

    kafka_conclude(request, kafka_respond);
}

void kafka_handle_delete_share_group_offsets(struct kafka_request *request)
{
    const struct kafka_delete_share_group_offsets_request *body = request->body;
    struct kafka_delete_share_group_offsets_response *response = request->response;

    if (!kafka_reserve_or_retry(request, (uint64_t)body->topics_count * ITEM_BYTES,
                                request->api->handle)) {
        return;
    }

    struct kafka_group_call *state =
        kafka_group_call_new(request, STI_GROUP_DELETE_OFFSETS, body->group_id, delete_respond);
    response->responses = kafka_alloc(request, body->topics_count, sizeof *response->responses);
    response->responses_count = body->topics_count;

    if (response->responses == NULL ||
        !kafka_group_partitions_new(request, state, body->topics_count)) {
        kafka_disconnect(request, no_memory);
        return;
    }

    for (uint32_t t = 0; t < body->topics_count; t++) {
        response->responses[t].topic_name = body->topics[t].topic_name;
        (void)kafka_group_partition_add(
            &state->call, kafka_partition_topic(request, body->topics[t].topic_name), -1);
    }

    state->call.flags |= STI_GROUP_OF_QUEUE;
    kafka_group_call_run(request);
}
