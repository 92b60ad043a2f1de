/* log_offsets.c -- ListOffsets, OffsetForLeaderEpoch and DeleteRecords.
 *
 * All three name partitions and get one offset for each, so they share the broker's entries. The
 * response is built first, and each entry points to its place there.
 */
#include "partitions.h"

#include "streamit/minmax.h"

enum {
    DELETE_TIMEOUT_MIN_MS = 1000, /* Kafka deletes even with timeout 0, and the broker would not */
    RESPONSE_PARTITION_BYTES = 64
};

struct lookup_partition {
    struct sti_list_offsets_row base; /* first */
    void *out;                        /* the partition in the response */
    bool repeated;
};

struct lookup {
    struct sti_list_offsets call;
    struct sti_list_offsets_row **pointers;
    void (*respond)(const struct kafka_request *request, const struct lookup_partition *partition);
    int (*submit)(void *self, struct sti_list_offsets *call, struct sti_err *err);
    struct lookup_partition partitions[];
};

/* ---- the call -------------------------------------------------------------------------------- */

static void lookup_done(struct sti_list_offsets *call)
{
    struct kafka_request *request = call->user;
    const struct lookup *lookup = request->state;
    for (uint32_t i = 0; i < call->row_count; i++) {
        lookup->respond(request, &lookup->partitions[i]);
    }
    kafka_respond(request);
}

static bool reserve_or_retry(struct kafka_request *request, size_t count,
                             void (*again)(struct kafka_request *))
{
    return kafka_reserve_or_retry(
        request,
        count * (sizeof(struct lookup_partition) + KAFKA_SEEN_BYTES + RESPONSE_PARTITION_BYTES),
        again);
}

/* Make room for `count` partitions. Returns false without memory. */
static bool lookup_new(struct kafka_request *request, size_t count,
                       void (*respond)(const struct kafka_request *request,
                                       const struct lookup_partition *partition))
{
    struct lookup *lookup =
        kafka_alloc(request, 1, sizeof *lookup + count * sizeof(struct lookup_partition));
    struct sti_list_offsets_row **pointers =
        kafka_alloc(request, count + 1, sizeof(struct sti_list_offsets_row *));
    if (lookup == NULL || pointers == NULL) {
        return false;
    }

    lookup->call = (struct sti_list_offsets){.struct_size = sizeof lookup->call,
                                             .request = &request->context,
                                             .rows = pointers,
                                             .done = lookup_done,
                                             .user = request};
    lookup->pointers = pointers;
    lookup->respond = respond;
    request->state = lookup;
    return true;
}

static struct sti_list_offsets_row *partition_add(struct kafka_request *request, const char *topic,
                                                  int32_t partition, int32_t known_epoch, void *out)
{
    struct lookup *lookup = request->state;
    struct lookup_partition *entry = &lookup->partitions[lookup->call.row_count];

    lookup->pointers[lookup->call.row_count++] = &entry->base;
    entry->out = out;
    entry->base.struct_size = sizeof entry->base;
    entry->base.flags = STI_OFFSETS_EPOCHS;
    entry->base.topic = topic;
    entry->base.partition = partition;
    entry->base.known_epoch = known_epoch;
    return &entry->base;
}

static void lookup_submit(struct kafka_request *request)
{
    struct lookup *lookup = request->state;
    int rc = lookup->submit(kafka_broker_self(request), &lookup->call, NULL);
    if (rc == STI_E_THROTTLED) {
        kafka_retry_after(request, request->retry_after_ms, lookup_submit);
    } else if (rc != STI_OK) {
        for (uint32_t i = 0; i < lookup->call.row_count; i++) {
            lookup->partitions[i].base.status = rc;
        }
        lookup_done(&lookup->call);
    }
}

/* End the handler: submit the lookup through `call`. */
static void lookup_start(struct kafka_request *request,
                         int (*call)(void *, struct sti_list_offsets *, struct sti_err *))
{
    struct lookup *lookup = request->state;

    lookup->submit = call;
    lookup_submit(request);
}

/* ---- ListOffsets ----------------------------------------------------------------------------- */

/* The first version in which a request may have this timestamp. */
static int first_version_with(int64_t timestamp_ms)
{
    switch (timestamp_ms) {
    case STI_OFFSET_MAX_TIMESTAMP:
        return 7;
    case STI_OFFSET_LOCAL_START:
        return 8;
    case STI_OFFSET_LAST_REMOTE:
        return 9;
    case STI_OFFSET_NEXT_UPLOAD:
        return 11;
    default:
        return timestamp_ms >= STI_OFFSET_EARLIEST ? 0 : INT16_MAX;
    }
}

static void respond_offset(const struct kafka_request *request,
                           const struct lookup_partition *partition)
{
    struct kafka_list_offsets_response_partitions *out = partition->out;

    out->error_code =
        kafka_error_in_version(kafka_error(partition->base.status, KAFKA_IN_LIST_OFFSETS),
                               &kafka_schema_list_offsets, request->version);

    if (partition->repeated) {
        out->error_code = KAFKA_INVALID_REQUEST;
    } else if (request->version < first_version_with(partition->base.timestamp_ms)) {
        out->error_code = KAFKA_UNSUPPORTED_VERSION;
    } else if (out->error_code == KAFKA_NONE) {
        out->offset = partition->base.offset;
        out->timestamp = partition->base.found_ms;
        out->leader_epoch = partition->base.leader_epoch;
    }
}

static bool add_offsets(struct kafka_request *request,
                        const struct kafka_list_offsets_request_topics *in,
                        struct kafka_list_offsets_response_topics *out, struct kafka_seen *seen)
{
    const struct kafka_list_offsets_request *body = request->body;
    struct lookup *lookup = request->state;
    const char *name = kafka_partition_topic(request, in->name);

    out->name = in->name;
    out->partitions =
        KAFKA_NEW(request, kafka_list_offsets_response_partitions, in->partitions_count);
    kafka_seen_topic(seen, name, NULL);

    for (uint32_t i = 0; out->partitions != NULL && i < in->partitions_count; i++) {
        const struct kafka_list_offsets_request_partitions *part = &in->partitions[i];
        uint32_t at = lookup->call.row_count,
                 first = kafka_seen_add(seen, part->partition_index, at);

        out->partitions[out->partitions_count++].partition_index = part->partition_index;
        struct sti_list_offsets_row *partition = partition_add(
            request, name, part->partition_index, part->current_leader_epoch, &out->partitions[i]);
        partition->timestamp_ms = first == at ? part->timestamp : STI_OFFSET_LATEST;
        partition->flags |= body->isolation_level == 1 ? STI_OFFSETS_COMMITTED : 0;

        if (first != at) {
            lookup->partitions[first].repeated = lookup->partitions[at].repeated = true;
        }
    }

    return out->partitions != NULL;
}

void kafka_handle_list_offsets(struct kafka_request *request)
{
    const struct kafka_list_offsets_request *body = request->body;
    struct kafka_list_offsets_response *response = request->response;
    struct kafka_seen seen;
    size_t count = 0;

    for (uint32_t i = 0; i < body->topics_count; i++) {
        count += body->topics[i].partitions_count;
    }

    if (!reserve_or_retry(request, count, kafka_handle_list_offsets)) {
        return;
    }

    response->topics = KAFKA_NEW(request, kafka_list_offsets_response_topics, body->topics_count);
    if (response->topics == NULL || !lookup_new(request, count, respond_offset) ||
        !kafka_seen_init(request, &seen, count)) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < body->topics_count; i++) {
        if (!add_offsets(request, &body->topics[i], &response->topics[response->topics_count++],
                         &seen)) {
            goto out_of_memory;
        }
    }

    lookup_start(request, kafka_broker(request)->list_offsets);
    return;

out_of_memory:
    kafka_disconnect(request, "out of memory");
}

/* ---- OffsetForLeaderEpoch -------------------------------------------------------------------- */

static void respond_epoch(const struct kafka_request *request,
                          const struct lookup_partition *partition)
{
    struct kafka_offset_for_leader_epoch_response_partitions *out = partition->out;
    (void)request;

    out->error_code = kafka_error(partition->base.status, KAFKA_IN_FETCH);
    if (out->error_code == KAFKA_NONE) {
        out->leader_epoch = partition->base.leader_epoch;
        out->end_offset = partition->base.offset;
    }
}

static bool add_epochs(struct kafka_request *request,
                       const struct kafka_offset_for_leader_epoch_request_topics *in,
                       struct kafka_offset_for_leader_epoch_response_topics *out)
{
    const char *name = kafka_partition_topic(request, in->topic);

    out->topic = in->topic;
    out->partitions =
        KAFKA_NEW(request, kafka_offset_for_leader_epoch_response_partitions, in->partitions_count);
    for (uint32_t i = 0; out->partitions != NULL && i < in->partitions_count; i++) {
        const struct kafka_offset_for_leader_epoch_request_partitions *part = &in->partitions[i];
        struct sti_list_offsets_row *partition = partition_add(
            request, name, part->partition, part->current_leader_epoch, &out->partitions[i]);
        partition->timestamp_ms = STI_OFFSET_EPOCH_END;
        partition->ended_epoch = part->leader_epoch;
        out->partitions[out->partitions_count++].partition = part->partition;
    }
    return out->partitions != NULL;
}

void kafka_handle_offset_for_leader_epoch(struct kafka_request *request)
{
    const struct kafka_offset_for_leader_epoch_request *body = request->body;
    struct kafka_offset_for_leader_epoch_response *response = request->response;
    size_t count = 0;
    for (uint32_t i = 0; i < body->topics_count; i++) {
        count += body->topics[i].partitions_count;
    }

    if (!reserve_or_retry(request, count, kafka_handle_offset_for_leader_epoch)) {
        return;
    }

    response->topics =
        KAFKA_NEW(request, kafka_offset_for_leader_epoch_response_topics, body->topics_count);
    if (response->topics == NULL || !lookup_new(request, count, respond_epoch)) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < body->topics_count; i++) {
        if (!add_epochs(request, &body->topics[i], &response->topics[response->topics_count++])) {
            goto out_of_memory;
        }
    }

    lookup_start(request, kafka_broker(request)->list_offsets);
    return;

out_of_memory:
    kafka_disconnect(request, "out of memory");
}

/* ---- DeleteRecords --------------------------------------------------------------------------- */

static void respond_deletion(const struct kafka_request *request,
                             const struct lookup_partition *partition)
{
    struct kafka_delete_records_response_partitions *out = partition->out;
    (void)request;

    out->error_code = kafka_error(partition->base.status, KAFKA_IN_FETCH);
    if (partition->base.status == STI_E_INVALID_ARGUMENT &&
        sti_topic_is_internal(partition->base.topic)) {
        out->error_code = KAFKA_INVALID_TOPIC_EXCEPTION;
    }
    out->low_watermark = partition->base.status == STI_OK ? partition->base.offset : -1;
}

static bool add_deletions(struct kafka_request *request,
                          const struct kafka_delete_records_request_topics *in,
                          struct kafka_delete_records_response_topics *out)
{
    const char *name = kafka_partition_topic(request, in->name);

    out->name = in->name;
    out->partitions =
        KAFKA_NEW(request, kafka_delete_records_response_partitions, in->partitions_count);
    for (uint32_t i = 0; out->partitions != NULL && i < in->partitions_count; i++) {
        const struct kafka_delete_records_request_partitions *part = &in->partitions[i];
        partition_add(request, name, part->partition_index, -1, &out->partitions[i])->offset =
            part->offset;
        out->partitions[out->partitions_count++].partition_index = part->partition_index;
    }
    return out->partitions != NULL;
}

void kafka_handle_delete_records(struct kafka_request *request)
{
    const struct kafka_delete_records_request *body = request->body;
    struct kafka_delete_records_response *response = request->response;
    size_t count = 0;
    for (uint32_t i = 0; i < body->topics_count; i++) {
        count += body->topics[i].partitions_count;
    }

    if (!reserve_or_retry(request, count, kafka_handle_delete_records)) {
        return;
    }

    request->context.deadline_us = sti_now_us(request->listener->host) +
                                   (uint64_t)MAX(body->timeout_ms, DELETE_TIMEOUT_MIN_MS) * 1000u;
    response->topics = KAFKA_NEW(request, kafka_delete_records_response_topics, body->topics_count);
    if (response->topics == NULL || !lookup_new(request, count, respond_deletion)) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < body->topics_count; i++) {
        if (!add_deletions(request, &body->topics[i],
                           &response->topics[response->topics_count++])) {
            goto out_of_memory;
        }
    }

    lookup_start(request, kafka_broker(request)->delete_records);
    return;

out_of_memory:
    kafka_disconnect(request, "out of memory");
}
