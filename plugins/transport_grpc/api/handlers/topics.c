/* topics.c -- ListOffsets, DeleteRecords, UploadRecords and everything about topics: requests that
 * are small and rare. */
#include <string.h>

#include "codec/status_map.h"
#include "rpc.h"

enum { RESULT_BYTES = 512 }; /* memory for the result of a partition, with an error */

/* ---- list offsets, delete and upload records ---- */

static void on_offsets(struct sti_list_offsets *call)
{
    struct rpc_call *rpc = call->user;
    Streamit__V1__ListOffsetsResponse response = STREAMIT__V1__LIST_OFFSETS_RESPONSE__INIT;
    Streamit__V1__ListOffsetsResult *results =
        net_arena_alloc(&rpc->arena, call->row_count, sizeof *results);

    response.partitions = (Streamit__V1__ListOffsetsResult **)net_arena_alloc(
        &rpc->arena, call->row_count, sizeof(void *));
    if (results == NULL || response.partitions == NULL) {
        goto no_memory;
    }

    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct sti_list_offsets_row *part = call->rows[i];
        streamit__v1__list_offsets_result__init(&results[i]);
        results[i].topic = (char *)part->topic;
        results[i].partition = part->partition;
        results[i].offset = part->offset;
        results[i].found_ms = part->found_ms;
        results[i].leader_epoch = part->leader_epoch;

        if (part->status != STI_OK) {
            rpc_refused(rpc, part->status);
            results[i].error = rpc_error_new(&rpc->arena, part->status, &part->err);
            if (results[i].error == NULL) {
                goto no_memory;
            }
            rpc_error_retry(results[i].error, part->retry_after_ms);
        }
        response.partitions[i] = &results[i];
    }

    response.n_partitions = call->row_count;
    rpc_respond(rpc, &response.base);
    rpc_unref(rpc);
    return;

no_memory:
    rpc_no_memory(rpc);
    rpc_unref(rpc);
}

/* Allocate a call with `count` partitions, which partition_set fills. */
static int offsets_new(struct rpc_call *rpc, size_t count, struct sti_list_offsets **out,
                       struct sti_err *err)
{
    if (count == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: the request names no partition",
                           rpc->method->label);
    }
    if (count > (size_t)rpc->api->conf->partitions_per_call_max) {
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "%s: %zu partitions, at most %lld in one call", rpc->method->label,
                           count, (long long)rpc->api->conf->partitions_per_call_max);
    }

    /* Charge the results now, while a refusal still means that nothing was changed. */
    if (net_arena_reserve(&rpc->arena, count * (sizeof(struct sti_list_offsets_row) + RESULT_BYTES),
                          err) != STI_OK) {
        return STI_E_THROTTLED;
    }

    struct sti_list_offsets *call = net_arena_alloc(&rpc->arena, 1, sizeof *call);
    struct sti_list_offsets_row *parts = net_arena_alloc(&rpc->arena, count, sizeof *parts);
    struct sti_list_offsets_row **pointers =
        (struct sti_list_offsets_row **)net_arena_alloc(&rpc->arena, count, sizeof(void *));
    if (call == NULL || parts == NULL || pointers == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a request of %zu partitions",
                           count);
    }

    for (size_t i = 0; i < count; i++) {
        pointers[i] = &parts[i];
    }

    *call = (struct sti_list_offsets){.struct_size = sizeof *call,
                                      .row_count = (uint32_t)count,
                                      .request = &rpc->request,
                                      .rows = pointers,
                                      .done = on_offsets,
                                      .user = rpc};
    *out = call;
    return STI_OK;
}

static int partition_set(struct rpc_call *rpc, struct sti_list_offsets_row *part, const char *topic,
                         int32_t partition, const ProtobufCBinaryData *topic_id,
                         struct sti_err *err)
{
    *part = (struct sti_list_offsets_row){.struct_size = sizeof *part,
                                          .partition = partition,
                                          .topic = topic,
                                          .offset = -1,
                                          .found_ms = -1};

    if (topic_id->len != 0 && topic_id->len != sizeof part->topic_id) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s: topic_id has %zu bytes, expected 16",
                           rpc->method->label, topic_id->len);
    }
    if (topic_id->len != 0) {
        memcpy(part->topic_id, topic_id->data, sizeof part->topic_id);
    }
    return STI_OK;
}

/* Finish a call that the broker has refused; its `done` never runs. */
static void offsets_refused(struct rpc_call *rpc, int status, const struct sti_err *err)
{
    rpc_finish(rpc, status, err);
    rpc_unref(rpc);
}

void rpc_list_offsets_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ListOffsetsRequest, list_offsets_request)

    struct sti_list_offsets *call = NULL;
    struct sti_err err;
    sti_err_clear(&err);

    int rc = offsets_new(rpc, request->n_partitions, &call, &err);
    for (size_t i = 0; rc == STI_OK && i < request->n_partitions; i++) {
        const Streamit__V1__ListOffsetsPartition *from = request->partitions[i];
        rc = partition_set(rpc, call->rows[i], from->topic, from->partition, &from->topic_id, &err);
        call->rows[i]->timestamp_ms = from->timestamp_ms;
        call->rows[i]->flags = request->read_committed ? STI_OFFSETS_COMMITTED : 0;
    }

    if (rc == STI_OK) {
        rc = rpc_broker(rpc->api)->list_offsets(rpc->api->broker.self, call, &err);
    }
    if (rc != STI_OK) {
        offsets_refused(rpc, rc, &err);
    }
}

void rpc_delete_records_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DeleteRecordsRequest, delete_records_request)

    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct sti_list_offsets *call = NULL;
    struct sti_err err;
    sti_err_clear(&err);

    int rc = offsets_new(rpc, request->n_partitions, &call, &err);
    for (size_t i = 0; call != NULL && rc == STI_OK && i < request->n_partitions; i++) {
        const Streamit__V1__DeleteRecordsPartition *from = request->partitions[i];
        rc = partition_set(rpc, call->rows[i], from->topic, from->partition, &from->topic_id, &err);
        call->rows[i]->offset = from->before_offset;
    }

    if (rc == STI_OK) {
        rc = broker->delete_records(rpc->api->broker.self, call, &err);
    }
    if (rc != STI_OK) {
        offsets_refused(rpc, rc, &err);
    }
}

void rpc_upload_records_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(UploadRecordsRequest, upload_records_request)

    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct sti_list_offsets *call = NULL;
    struct sti_err err;
    sti_err_clear(&err);

    int rc = offsets_new(rpc, request->n_partitions, &call, &err);
    for (size_t i = 0; call != NULL && rc == STI_OK && i < request->n_partitions; i++) {
        const Streamit__V1__UploadRecordsPartition *from = request->partitions[i];
        rc = partition_set(rpc, call->rows[i], from->topic, from->partition, &from->topic_id, &err);
        call->rows[i]->offset = STI_OFFSET_LATEST;
    }

    if (rc == STI_OK) {
        rc = broker->upload_records(rpc->api->broker.self, call, &err);
    }
    if (rc != STI_OK) {
        offsets_refused(rpc, rc, &err);
    }
}

/* ---- create, alter, delete ---- */

typedef int (*change_fn)(void *self, struct sti_topic_change *call, struct sti_err *err);

static struct sti_topic_change *change_new(struct rpc_call *rpc, const char *name,
                                           uint32_t timeout_ms, bool validate_only,
                                           void (*done)(struct sti_topic_change *call))
{
    struct sti_topic_change *change = net_arena_alloc(&rpc->arena, 1, sizeof *change);
    if (change != NULL) {
        *change = (struct sti_topic_change){.struct_size = sizeof *change,
                                            .partitions = -1,
                                            .replication = -1,
                                            .flags = validate_only ? STI_TOPIC_VALIDATE_ONLY : 0,
                                            .request = &rpc->request,
                                            .name = name,
                                            .timeout_ms = timeout_ms,
                                            .done = done,
                                            .user = rpc};
    }
    return change;
}

const struct sti_config_entry **rpc_config_entries(struct rpc_call *rpc, size_t count,
                                                   Streamit__V1__ConfigEntry *const *entries)
{
    struct sti_config_entry *config = net_arena_alloc(&rpc->arena, count, sizeof *config);
    const struct sti_config_entry **pointers =
        (const struct sti_config_entry **)net_arena_alloc(&rpc->arena, count, sizeof(void *));
    if (config == NULL || pointers == NULL) {
        return NULL;
    }

    for (size_t i = 0; i < count; i++) {
        config[i].key = entries[i]->key;

        /* For the broker, a NULL value restores the default. */
        config[i].value = entries[i]->reset ? NULL : entries[i]->value;
        pointers[i] = &config[i];
    }
    return pointers;
}

static bool config_fill(struct rpc_call *rpc, struct sti_topic_change *change, size_t count,
                        Streamit__V1__ConfigEntry *const *entries)
{
    change->config = rpc_config_entries(rpc, count, entries);
    change->config_count = (uint32_t)count;
    return change->config != NULL;
}

static void change_begin(struct rpc_call *rpc, struct sti_topic_change *change, change_fn fn)
{
    struct sti_err err;

    sti_err_clear(&err);
    int rc = fn(rpc->api->broker.self, change, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
        rpc_unref(rpc);
    }
}

/* Finish the call if the change has failed. @return true if it has */
static bool change_failed(struct rpc_call *rpc, const struct sti_topic_change *change)
{
    if (change->status == STI_OK) {
        return false;
    }

    rpc->retry_after_ms = change->retry_after_ms;
    rpc_finish(rpc, change->status, &change->err);
    return true;
}

static void on_created(struct sti_topic_change *change)
{
    struct rpc_call *rpc = change->user;
    if (!change_failed(rpc, change)) {
        Streamit__V1__CreateTopicResponse response = STREAMIT__V1__CREATE_TOPIC_RESPONSE__INIT;
        response.topic_id.data = change->topic_id;
        response.topic_id.len = sizeof change->topic_id;
        response.partitions = change->partition_count;
        response.replication = change->replication_factor;
        rpc_respond(rpc, &response.base);
    }
    rpc_unref(rpc);
}

void rpc_create_topic_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(CreateTopicRequest, create_topic_request)

    struct sti_topic_change *change =
        change_new(rpc, request->name, request->timeout_ms, request->validate_only, on_created);
    if (change == NULL || !config_fill(rpc, change, request->n_config, request->config)) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    /* A field that the client leaves out is 0. The broker takes -1 for its default. */
    change->partitions = request->partitions == 0 ? -1 : request->partitions;
    change->replication = request->replication == 0 ? -1 : request->replication;

    if (request->topic_id.len == sizeof change->topic_id) {
        memcpy(change->topic_id, request->topic_id.data, sizeof change->topic_id);
    }
    change_begin(rpc, change, rpc_broker(rpc->api)->create_topic);
}

static void on_altered(struct sti_topic_change *change)
{
    struct rpc_call *rpc = change->user;
    if (!change_failed(rpc, change)) {
        Streamit__V1__AlterTopicResponse response = STREAMIT__V1__ALTER_TOPIC_RESPONSE__INIT;
        rpc_respond(rpc, &response.base);
    }
    rpc_unref(rpc);
}

void rpc_alter_topic_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(AlterTopicRequest, alter_topic_request)

    struct sti_topic_change *change =
        change_new(rpc, request->name, request->timeout_ms, request->validate_only, on_altered);
    if (change == NULL || !config_fill(rpc, change, request->n_config, request->config)) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    if (request->partitions != 0) {
        change->partitions = request->partitions;
    }
    if (request->defaults) {
        change->flags |= STI_TOPIC_DEFAULTS;
    }
    if (request->allow_data_loss) {
        change->flags |= STI_TOPIC_ALLOW_DATA_LOSS;
    }

    change_begin(rpc, change, rpc_broker(rpc->api)->alter_topic);
}

static void on_deleted(struct sti_topic_change *change)
{
    struct rpc_call *rpc = change->user;
    if (!change_failed(rpc, change)) {
        Streamit__V1__DeleteTopicResponse response = STREAMIT__V1__DELETE_TOPIC_RESPONSE__INIT;
        rpc_respond(rpc, &response.base);
    }
    rpc_unref(rpc);
}

void rpc_delete_topic_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(DeleteTopicRequest, delete_topic_request)

    const bool validate_only = false;
    struct sti_topic_change *change =
        change_new(rpc, request->name, request->timeout_ms, validate_only, on_deleted);
    if (change == NULL) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    change_begin(rpc, change, rpc_broker(rpc->api)->delete_topic);
}

/* ---- list, describe ---- */

/* The response that the visits of one call build. */
struct gather {
    struct rpc_call *rpc;
    bool failed; /* memory ran out */
    Streamit__V1__TopicSummary **topics;
    size_t count, capacity;
    Streamit__V1__TopicDescription *description;
    Streamit__V1__NodeAddress **nodes;
    size_t node_count;
};

/* Copy a text that is valid only during the visit. */
static char *keep(struct gather *g, const char *text)
{
    if (text == NULL) {
        text = "";
    }

    char *out = net_arena_strndup(&g->rpc->arena, text, strlen(text));
    g->failed |= out == NULL;
    return out;
}

static void *gather_alloc(struct gather *g, size_t count, size_t size)
{
    void *out = net_arena_alloc(&g->rpc->arena, count, size);
    g->failed |= out == NULL;
    return out;
}

static ProtobufCBinaryData keep_id(struct gather *g, const uint8_t id[16])
{
    ProtobufCBinaryData out = {.len = 16, .data = gather_alloc(g, 16, 1)};
    if (out.data != NULL) {
        memcpy(out.data, id, 16);
    } else {
        out.len = 0;
    }
    return out;
}

static void gather_summary(void *arg, const struct sti_topic_info *topic)
{
    struct gather *g = arg;

    /* A visit cannot stop the listing, so the remaining topics are ignored. */
    if (g->failed) {
        return;
    }

    /* An arena cannot resize. With doubling, the old arrays together are smaller than the new
     * one. */
    if (g->count == g->capacity) {
        size_t capacity = g->capacity == 0 ? 64 : g->capacity * 2;
        Streamit__V1__TopicSummary **larger =
            (Streamit__V1__TopicSummary **)gather_alloc(g, capacity, sizeof(void *));
        if (larger == NULL) {
            return;
        }
        if (g->count > 0) {
            memcpy((void *)larger, (const void *)g->topics, g->count * sizeof(void *));
        }

        g->topics = larger;
        g->capacity = capacity;
    }

    Streamit__V1__TopicSummary *summary = gather_alloc(g, 1, sizeof *summary);
    if (summary == NULL) {
        return;
    }

    streamit__v1__topic_summary__init(summary);
    summary->name = keep(g, topic->name);
    summary->topic_id = keep_id(g, topic->topic_id);
    summary->partitions = (int32_t)topic->partition_count;
    summary->replication = topic->replication;
    g->topics[g->count++] = summary;
}

/* A call whose few bytes can ask for thousands of topics or partitions. One read of a connection
 * can bring many of them, so they wait in the fair queue. */
struct query {
    struct sti_task task;
    void (*step)(struct query *query); /* what `task` does next */
    struct rpc_call *rpc;
    const void *request;
    struct sti_await await; /* DescribeTopic waits for the partitions of its topic */
};

/* A client can leave thousands of queries behind. Those without a caller are dropped. */
static void query_run(struct sti_task *task)
{
    struct query *query = STI_CONTAINER_OF(task, struct query, task);
    struct rpc_call *rpc = query->rpc;
    if (__atomic_load_n(&rpc->request.cancelled, __ATOMIC_RELAXED) == 0) {
        query->step(query);
        return;
    }

    rpc_finish(rpc, STI_E_CANCELLED, NULL);
    rpc_unref(rpc);
}

/* Decode the request, and post `step`, which takes over the handler's reference. */
static void query_post(struct rpc_call *rpc, const ProtobufCMessageDescriptor *descriptor,
                       void (*step)(struct query *query))
{
    const void *request = rpc_unpack(rpc, descriptor);
    if (request == NULL) {
        rpc_unref(rpc);
        return;
    }

    struct query *query = net_arena_alloc(&rpc->arena, 1, sizeof *query);
    if (query == NULL) {
        rpc_no_memory(rpc);
        rpc_unref(rpc);
        return;
    }

    *query = (struct query){.task.run = query_run, .step = step, .rpc = rpc, .request = request};
    rpc_post(rpc, &query->task);
}

struct measurement {
    int32_t node_id;
    Streamit__V1__TopicSummary *summary;
};

/* A follower's size can differ from its leader's, for example after a copy that began later. */
static void gather_size(void *arg, const struct sti_topic_info *topic)
{
    const struct measurement *measurement = arg;
    uint64_t bytes = 0;

    for (size_t i = 0; i < topic->partition_count; i++) {
        const struct sti_partition_info *partition = topic->partitions[i];
        if (partition->leader != measurement->node_id || partition->log_end < 0) {
            return;
        }
        bytes += partition->bytes;
    }

    measurement->summary->known_bytes_case = STREAMIT__V1__TOPIC_SUMMARY__KNOWN_BYTES_BYTES;
    measurement->summary->bytes = bytes;
}

/* Each topic counts against the client's quota like a description. After a refusal, the remaining
 * sizes stay unknown. */
static void sizes_add(const struct gather *g)
{
    struct rpc_api *api = g->rpc->api;
    struct measurement measurement = {.node_id = api->host->node->node_id};
    struct sti_err err;
    int rc = STI_OK;

    for (size_t i = 0; i < g->count && (rc == STI_OK || rc == STI_E_UNKNOWN_TOPIC); i++) {
        measurement.summary = g->topics[i];
        sti_err_clear(&err);
        rc = rpc_broker(api)->describe_topic(api->broker.self, &g->rpc->request, g->topics[i]->name,
                                             gather_size, &measurement, &err);
    }
}

static void list_topics(struct query *query)
{
    const Streamit__V1__ListTopicsRequest *request = query->request;
    struct rpc_call *rpc = query->rpc;
    struct rpc_api *api = rpc->api;
    struct gather g = {.rpc = rpc};
    struct sti_err err;

    sti_err_clear(&err);
    int rc =
        rpc_broker(api)->list_topics(api->broker.self, &rpc->request, gather_summary, &g, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
    } else if (g.failed) {
        rpc_no_memory(rpc);
    } else {
        if (request->sizes) {
            sizes_add(&g);
        }

        Streamit__V1__ListTopicsResponse response = STREAMIT__V1__LIST_TOPICS_RESPONSE__INIT;
        response.n_topics = g.count;
        response.topics = g.topics;
        rpc_respond(rpc, &response.base);
    }

    rpc_unref(rpc);
}

void rpc_list_topics_handle(struct rpc_call *rpc)
{
    query_post(rpc, &streamit__v1__list_topics_request__descriptor, list_topics);
}

static int32_t *keep_nodes(struct gather *g, const int32_t *nodes, size_t count)
{
    int32_t *out = gather_alloc(g, count, sizeof *out);
    if (out != NULL && count > 0) {
        memcpy(out, nodes, count * sizeof *out);
    }
    return out;
}

/* Add a node's address to the response, once. It is left out if it is unknown. */
static void gather_node(struct gather *g, int32_t node_id)
{
    for (size_t i = 0; i < g->node_count; i++) {
        if (g->nodes[i]->node_id == node_id) {
            return;
        }
    }

    char host[RPC_HOST_SIZE];
    int32_t port;
    if (node_id < 0 || !rpc_node_address(g->rpc, node_id, host, &port)) {
        return;
    }

    if ((g->node_count & (g->node_count - 1)) == 0) { /* the array is full at each power of two */
        Streamit__V1__NodeAddress **larger =
            (Streamit__V1__NodeAddress **)gather_alloc(g, 2 * g->node_count + 1, sizeof(void *));
        if (larger == NULL) {
            return;
        }

        if (g->node_count > 0) {
            memcpy((void *)larger, (const void *)g->nodes, g->node_count * sizeof(void *));
        }
        g->nodes = larger;
    }

    Streamit__V1__NodeAddress *node = gather_alloc(g, 1, sizeof *node);
    if (!g->failed) {
        streamit__v1__node_address__init(node);
        node->node_id = node_id;
        node->host = keep(g, host);
        node->port = port;
        g->nodes[g->node_count++] = node;
    }
}

static Streamit__V1__PartitionDescription *describe_partition(struct gather *g, const char *topic,
                                                              const struct sti_partition_info *info)
{
    Streamit__V1__PartitionDescription *out = gather_alloc(g, 1, sizeof *out);
    if (out == NULL) {
        return NULL;
    }

    streamit__v1__partition_description__init(out);
    out->partition = info->partition;
    out->leader = info->leader;
    out->leader_epoch = info->leader_epoch;

    out->n_replicas = info->replica_count;
    out->replicas = keep_nodes(g, info->replicas, info->replica_count);
    out->n_isr = info->isr_count;
    out->isr = keep_nodes(g, info->isr, info->isr_count);
    out->n_target = info->target_count;
    out->target = out->replicas; /* the target replicas are the first ones */

    out->log_start = info->log_start;
    out->high_watermark = info->high_watermark;
    out->log_end = info->log_end;
    out->bytes = info->bytes;

    /* 0 is a valid offset, so one that is unknown (negative) is left out of the message. */
    if (info->last_stable >= 0) {
        out->known_last_stable_case =
            STREAMIT__V1__PARTITION_DESCRIPTION__KNOWN_LAST_STABLE_LAST_STABLE;
        out->last_stable = info->last_stable;
    }

    if (info->local_start >= 0) {
        out->known_local_start_case =
            STREAMIT__V1__PARTITION_DESCRIPTION__KNOWN_LOCAL_START_LOCAL_START;
        out->local_start = info->local_start;
    }

    if (info->remote_end >= 0) {
        out->known_remote_end_case =
            STREAMIT__V1__PARTITION_DESCRIPTION__KNOWN_REMOTE_END_REMOTE_END;
        out->remote_end = info->remote_end;
        out->remote_bytes = info->remote_bytes;
    }

    if (info->storage != NULL) {
        out->storage = keep(g, info->storage);
        out->bytes_to_move = info->bytes_to_move;
    }

    if (info->status != STI_OK) {
        struct sti_err err;
        (void)sti_err_set(&err, info->status, "topic %s, partition %d: %s", topic,
                          (int)info->partition,
                          info->leader < 0 ? "it has no leader" : sti_status_text(info->status));
        out->error = rpc_error_new(&g->rpc->arena, info->status, &err);
        g->failed |= out->error == NULL;
    }

    return out;
}

static void gather_description(void *arg, const struct sti_topic_info *topic)
{
    struct gather *g = arg;
    Streamit__V1__TopicDescription *out = gather_alloc(g, 1, sizeof *out);
    if (out == NULL) {
        return;
    }

    streamit__v1__topic_description__init(out);
    out->name = keep(g, topic->name);
    out->topic_id = keep_id(g, topic->topic_id);
    out->replication = topic->replication;

    size_t partitions = topic->partitions == NULL ? 0 : topic->partition_count;
    size_t settings = topic->config == NULL ? 0 : topic->config_count;
    out->partitions =
        (Streamit__V1__PartitionDescription **)gather_alloc(g, partitions, sizeof(void *));
    out->config = (Streamit__V1__TopicConfig **)gather_alloc(g, settings, sizeof(void *));

    for (size_t i = 0; !g->failed && i < partitions; i++) {
        const struct sti_partition_info *info = topic->partitions[i];
        out->partitions[i] = describe_partition(g, topic->name, info);

        /* With these addresses, a client can route its requests without another call. */
        gather_node(g, info->leader);
        for (uint32_t r = 0; r < info->replica_count; r++) {
            gather_node(g, info->replicas[r]);
        }
    }

    for (size_t i = 0; !g->failed && i < settings; i++) {
        Streamit__V1__TopicConfig *config = gather_alloc(g, 1, sizeof *config);
        if (config == NULL) {
            break;
        }

        streamit__v1__topic_config__init(config);
        config->key = keep(g, topic->config[i]->key);
        config->value = keep(g, topic->config[i]->value);
        config->help = keep(g, topic->config[i]->help);
        config->source = (Streamit__V1__ConfigSource)topic->config[i]->source;
        out->config[i] = config;
    }

    out->n_partitions = partitions;
    out->n_config = settings;
    g->description = out;
}

/* True if the topic has the id that the client knows. That proves that this is the client's
 * cluster, even if `streamit cluster recover` has given it a new cluster id. */
static bool is_known_topic(const struct gather *g, const ProtobufCBinaryData *known)
{
    if (g->failed || g->description == NULL || known->len == 0) {
        return false;
    }

    const ProtobufCBinaryData *id = &g->description->topic_id;
    return known->len == id->len && memcmp(known->data, id->data, id->len) == 0;
}

static void describe_topic(struct query *query)
{
    const Streamit__V1__DescribeTopicRequest *request = query->request;
    struct rpc_call *rpc = query->rpc;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    struct rpc_api *api = rpc->api;
    struct gather g = {.rpc = rpc};
    struct sti_err err;

    sti_err_clear(&err);
    int rc = rpc_broker(api)->describe_topic(api->broker.self, &rpc->request, request->name,
                                             gather_description, &g, &err);

    /* A client of another cluster must not mistake a topic of the same name for its own, or
     * conclude that its topic was deleted. */
    if (rpc->other_cluster && (rc != STI_OK || !is_known_topic(&g, &request->known_topic_id))) {
        rc = rpc_other_cluster(rpc, &err);
    }

    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
    } else if (g.failed) {
        rpc_no_memory(rpc);
    } else {
        Streamit__V1__DescribeTopicResponse response = STREAMIT__V1__DESCRIBE_TOPIC_RESPONSE__INIT;
        response.topic = g.description;
        response.n_nodes = g.node_count;
        response.nodes = g.nodes;
        response.node_id = api->host->node->node_id;
        api->host->cluster_id(api->host->ctx, cluster_id);
        response.cluster_id = cluster_id;
        rpc_respond(rpc, &response.base);
    }

    rpc_unref(rpc);
}

/* Enter the fair queue again: the waits of thousands of calls can end at once, on any thread. */
static void on_awaited(struct sti_await *await)
{
    struct query *query = STI_CONTAINER_OF(await, struct query, await);
    query->step = describe_topic;
    rpc_post(query->rpc, &query->task);
}

/* Wait for the topic's partitions first. Their offsets are unknown until they are open. */
static void await_topic(struct query *query)
{
    const Streamit__V1__DescribeTopicRequest *request = query->request;
    struct rpc_call *rpc = query->rpc;
    struct rpc_api *api = rpc->api;
    const struct sti_broker *broker = rpc_broker(api);
    struct sti_await *await = &query->await;
    struct sti_err err;

    *await = (struct sti_await){.struct_size = sizeof *await,
                                .request = &rpc->request,
                                .topic = request->name,
                                .done = on_awaited};
    sti_err_clear(&err);

    if (broker->await_topic(api->broker.self, await, &err) != STI_OK) {
        describe_topic(query); /* reports the error, if there is one */
    }
}

void rpc_describe_topic_handle(struct rpc_call *rpc)
{
    query_post(rpc, &streamit__v1__describe_topic_request__descriptor, await_topic);
}
