/* metadata.c -- Metadata, DescribeTopicPartitions, DescribeCluster, DescribeLogDirs and
 * ListConfigResources. */
#include <stdlib.h>

#include "config_names.h"
#include "group_call.h"
#include "lib/base/buffer.h"
#include "metadata_view.h"
#include "producer_failover.h"
#include "streamit/minmax.h"

enum {
    FIRST_VERSION_WITH_IDS = 12, /* versions 10 and 11 have the fields, but may not use them */
    ENDPOINT_BROKERS = 1,
    ENDPOINT_CONTROLLERS = 2,
    /* A tool asks no more often than this, and gets the last known leaders. A client that goes on
     * asking has had no success with them. */
    RESPONSES_BEFORE_GUESS = 3,
    REFUSED_TOPIC_BYTES = 128
};

static void respond_if(struct kafka_request *request, bool has_memory)
{
    if (has_memory) {
        kafka_respond(request);
    } else {
        kafka_disconnect(request, "out of memory");
    }
}

/* ---- authorized operations ------------------------------------------------------------------- */

enum {
    COMMON_OPERATIONS = 1 << STI_OP_CREATE | 1 << STI_OP_ALTER | 1 << STI_OP_DESCRIBE |
                        1 << STI_OP_DESCRIBE_CONFIGS | 1 << STI_OP_ALTER_CONFIGS,
    TOPIC_OPERATIONS =
        COMMON_OPERATIONS | 1 << STI_OP_READ | 1 << STI_OP_WRITE | 1 << STI_OP_DELETE,
    CLUSTER_OPERATIONS =
        COMMON_OPERATIONS | 1 << STI_OP_CLUSTER_ACTION | 1 << STI_OP_IDEMPOTENT_WRITE
};

/* Translate a set of operations into one of Kafka's operation codes. */
static int32_t operations_of(uint32_t set)
{
    static const uint8_t codes[] = {[STI_OP_READ] = 3,           [STI_OP_WRITE] = 4,
                                    [STI_OP_CREATE] = 5,         [STI_OP_DELETE] = 6,
                                    [STI_OP_ALTER] = 7,          [STI_OP_DESCRIBE] = 8,
                                    [STI_OP_CLUSTER_ACTION] = 9, [STI_OP_DESCRIBE_CONFIGS] = 10,
                                    [STI_OP_ALTER_CONFIGS] = 11, [STI_OP_IDEMPOTENT_WRITE] = 12};
    uint32_t out = 0;

    for (size_t i = 0; i < sizeof codes; i++) {
        out |= (set >> i & 1u) << codes[i];
    }
    return (int32_t)out;
}

/* ---- Metadata -------------------------------------------------------------------------------- */

static bool fill_partition(struct kafka_request *request, const struct sti_topology_partition *from,
                           struct kafka_metadata_response_partitions *out)
{
    /* Clients of version 0 expect each replica among the brokers. */
    uint32_t hidden = request->version == 0 ? from->offline : 0;

    out->partition_index = from->partition;
    out->leader_id = from->leader;
    out->leader_epoch = from->leader_epoch;

    if (from->leader < 0) {
        out->error_code = KAFKA_LEADER_NOT_AVAILABLE;
    } else if (hidden != 0) {
        out->error_code = KAFKA_REPLICA_NOT_AVAILABLE;
    }

    return kafka_snapshot_nodes(request, from, ~hidden, &out->replica_nodes,
                                &out->replica_nodes_count) &&
           kafka_snapshot_nodes(request, from, from->in_sync & ~hidden, &out->isr_nodes,
                                &out->isr_nodes_count) &&
           kafka_snapshot_nodes(request, from, from->offline, &out->offline_replicas,
                                &out->offline_replicas_count);
}

static bool fill_topic(const struct kafka_snapshot *s, const struct kafka_snapshot_topic *from,
                       struct kafka_metadata_response_topics *out)
{
    const struct sti_topology_topic *info = &from->info;
    bool visible = info->name != NULL && info->status != STI_E_PERMISSION_DENIED;

    out->error_code = kafka_error(info->status, KAFKA_IN_METADATA);
    if (info->name == NULL && info->status == STI_E_UNKNOWN_TOPIC) {
        out->error_code = KAFKA_UNKNOWN_TOPIC_ID;
    }

    out->name = info->name;
    memcpy(out->topic_id, info->topic_id, sizeof out->topic_id);
    out->is_internal = visible && (info->is_internal || sti_topic_is_internal(info->name));

    if (visible && s->call.topic_operations != 0) {
        out->topic_authorized_operations = operations_of(info->operations);
    }

    out->partitions =
        KAFKA_NEW(s->request, kafka_metadata_response_partitions, info->partition_count);
    out->partitions_count = info->partition_count;
    if (out->partitions == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < info->partition_count; i++) {
        if (!fill_partition(s->request, &from->partitions[i].info, &out->partitions[i])) {
            return false;
        }
    }
    return true;
}

/* True if the client probably displays the leaders, so that a guess would mislead it. */
static bool is_monitor(const struct kafka_snapshot *s)
{
    return (s->call.flags & STI_TOPOLOGY_ALL) != 0 && !s->request->session->uses_records;
}

/* True if the client is better off at another node. A node that lacks a topic cannot name a replica
 * to try. But without a quorum all nodes lack it, so records of other topics must go on. */
static bool should_send_away(const struct kafka_snapshot *s)
{
    if (s->freshness != STI_METADATA_LAST_KNOWN) {
        return s->freshness == STI_METADATA_STALE;
    }

    /* It gets no guesses, so only another node can show it new leaders. */
    if (is_monitor(s)) {
        return s->request->session->old_metadata_count > RESPONSES_BEFORE_GUESS;
    }

    bool lacks_topic = false;
    for (uint32_t i = 0; i < s->topic_count; i++) {
        lacks_topic |= s->topics[i].info.status == STI_E_UNAVAILABLE;
    }
    return lacks_topic && !s->request->session->uses_records;
}

static void hide_leaders(struct kafka_snapshot *s)
{
    for (uint32_t i = 0; i < s->topic_count; i++) {
        for (uint32_t j = 0; j < s->topics[i].info.partition_count; j++) {
            s->topics[i].partitions[j].info.leader = -1;
        }
    }
}

static void respond_metadata(struct kafka_snapshot *s)
{
    struct kafka_metadata_response *response = s->request->response;
    struct kafka_session *session = s->request->session;

    bool is_current = s->freshness == STI_METADATA_CURRENT;
    session->old_metadata_count = is_current ? 0 : session->old_metadata_count + 1;
    s->request->sends_away = should_send_away(s);

    if (is_current && kafka_failover_hides_leaders(s->request)) {
        hide_leaders(s);
    }

    response->cluster_id = s->cluster_id;
    response->controller_id = s->controller;

    if (s->call.cluster_operations != 0) {
        response->cluster_authorized_operations = operations_of(s->cluster_operations);
    }

    response->brokers = KAFKA_NEW(s->request, kafka_metadata_response_brokers, s->node_count);
    response->brokers_count = s->node_count;
    response->topics = KAFKA_NEW(s->request, kafka_metadata_response_topics, s->topic_count);
    response->topics_count = s->topic_count;
    if (response->brokers == NULL || response->topics == NULL) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < s->node_count; i++) {
        const struct sti_topology_node *node = &s->nodes[i];
        response->brokers[i] = (struct kafka_metadata_response_brokers){
            .node_id = node->node_id, .host = node->host, .port = node->port, .rack = node->rack};
    }

    for (uint32_t i = 0; i < s->topic_count; i++) {
        if (!fill_topic(s, &s->topics[i], &response->topics[i])) {
            goto out_of_memory;
        }
    }
    kafka_respond(s->request);
    return;

out_of_memory:
    kafka_disconnect(s->request, "out of memory");
}

/* Respond to a request that names a topic in a way that its version does not allow. */
static void refuse_metadata(struct kafka_request *request)
{
    const struct kafka_metadata_request *body = request->body;
    struct kafka_metadata_response *response = request->response;

    response->error_code = KAFKA_INVALID_REQUEST;
    response->topics = KAFKA_NEW(request, kafka_metadata_response_topics, body->topics_count);

    response->topics_count = body->topics_count;
    for (uint32_t i = 0; response->topics != NULL && i < body->topics_count; i++) {
        struct kafka_metadata_response_topics *out = &response->topics[i];
        out->error_code = KAFKA_INVALID_REQUEST;
        out->name = body->topics[i].name == NULL ? "" : body->topics[i].name;
        memcpy(out->topic_id, body->topics[i].topic_id, sizeof out->topic_id);
    }
    respond_if(request, response->topics != NULL);
}

static bool has_id(const struct kafka_metadata_request_topics *topic)
{
    static const uint8_t none[sizeof topic->topic_id];
    return memcmp(topic->topic_id, none, sizeof none) != 0;
}

/* Put the topics of the request into the call. If any has an id, Kafka ignores the names.
 * @return false if memory has run out */
static bool name_topics(struct kafka_request *request, bool by_id, struct sti_topology *call)
{
    const struct kafka_metadata_request *body = request->body;
    const char **names = by_id ? NULL : kafka_alloc(request, body->topics_count, sizeof *names);
    const uint8_t **ids = by_id ? kafka_alloc(request, body->topics_count, sizeof *ids) : NULL;

    for (uint32_t i = 0; i < body->topics_count; i++) {
        if (names != NULL) {
            names[call->count++] = body->topics[i].name;
        } else if (ids != NULL && has_id(&body->topics[i])) {
            ids[call->count++] = body->topics[i].topic_id;
        }
    }

    call->names = names;
    call->ids = ids;
    return names != NULL || ids != NULL;
}

void kafka_handle_metadata(struct kafka_request *request)
{
    const struct kafka_metadata_request *body = request->body;
    bool by_id = false, nameless = false;
    for (uint32_t i = 0; i < body->topics_count; i++) {
        by_id |= has_id(&body->topics[i]);
        nameless |= body->topics[i].name == NULL;
    }

    if (by_id ? request->version < FIRST_VERSION_WITH_IDS : nameless) {
        if (kafka_reserve_or_retry(request, (uint64_t)body->topics_count * REFUSED_TOPIC_BYTES,
                                   kafka_handle_metadata)) {
            kafka_offload(request, refuse_metadata);
        }
        return;
    }

    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s == NULL) {
        return;
    }

    bool all = body->topics == NULL || (request->version == 0 && body->topics_count == 0);
    s->call.flags =
        (all ? STI_TOPOLOGY_ALL : 0) | (body->allow_auto_topic_creation ? STI_TOPOLOGY_CREATE : 0);
    s->call.cluster_operations =
        body->include_cluster_authorized_operations ? CLUSTER_OPERATIONS : 0;
    s->call.topic_operations = body->include_topic_authorized_operations ? TOPIC_OPERATIONS : 0;

    /* librdkafka repeats a Metadata request only at the same node, and meanwhile asks no other node
     * for its topics. So a client that was admitted always gets a response. */
    if (request->session->admitted) {
        s->call.flags |= STI_TOPOLOGY_ANY_FRESHNESS;
    }
    if (request->session->old_metadata_count >= RESPONSES_BEFORE_GUESS && !is_monitor(s)) {
        s->call.flags |= STI_TOPOLOGY_GUESS;
    }

    if (name_topics(request, by_id, &s->call)) {
        s->accepts_last_known = true;
        kafka_snapshot_take(s, respond_metadata);
    } else {
        kafka_disconnect(request, "out of memory");
    }
}

/* ---- DescribeTopicPartitions ----------------------------------------------------------------- */

static bool page_partition(struct kafka_request *request, const struct sti_topology_partition *from,
                           struct kafka_describe_topic_partitions_response_partitions *out)
{
    out->partition_index = from->partition;
    out->leader_id = from->leader;
    out->leader_epoch = from->leader_epoch;

    if (!kafka_snapshot_nodes(request, from, UINT32_MAX, &out->replica_nodes,
                              &out->replica_nodes_count)) {
        return false;
    }
    if (!kafka_snapshot_nodes(request, from, from->in_sync, &out->isr_nodes,
                              &out->isr_nodes_count)) {
        return false;
    }
    if (!kafka_snapshot_nodes(request, from, from->eligible, &out->eligible_leader_replicas,
                              &out->eligible_leader_replicas_count)) {
        return false;
    }
    if (!kafka_snapshot_nodes(request, from, from->doubtful, &out->last_known_elr,
                              &out->last_known_elr_count)) {
        return false;
    }
    return kafka_snapshot_nodes(request, from, from->offline, &out->offline_replicas,
                                &out->offline_replicas_count);
}

/* Add a topic to the response, with `count` partitions from the index `first` on. */
static bool page_topic(struct kafka_request *request, const struct kafka_snapshot_topic *from,
                       uint32_t first, uint32_t count)
{
    struct kafka_describe_topic_partitions_response *response = request->response;
    struct kafka_describe_topic_partitions_response_topics *out =
        &response->topics[response->topics_count++];

    out->error_code = kafka_error(from->info.status, KAFKA_IN_METADATA);
    out->name = from->info.name;
    memcpy(out->topic_id, from->info.topic_id, sizeof out->topic_id);

    if (from->info.status != STI_E_PERMISSION_DENIED) {
        out->is_internal = from->info.is_internal || sti_topic_is_internal(out->name);
        out->topic_authorized_operations = operations_of(from->info.operations);
    }

    out->partitions =
        KAFKA_NEW(request, kafka_describe_topic_partitions_response_partitions, count);
    out->partitions_count = count;
    if (out->partitions == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < count; i++) {
        if (!page_partition(request, &from->partitions[first + i].info, &out->partitions[i])) {
            return false;
        }
    }
    return true;
}

static void respond_page(struct kafka_snapshot *s)
{
    const struct kafka_describe_topic_partitions_request *body = s->request->body;
    struct kafka_describe_topic_partitions_response *response = s->request->response;
    struct kafka_describe_topic_partitions_response_next_cursor *next =
        KAFKA_NEW(s->request, kafka_describe_topic_partitions_response_next_cursor, 1);
    uint32_t room = (uint32_t)MAX(body->response_partition_limit, 1);

    response->topics =
        KAFKA_NEW(s->request, kafka_describe_topic_partitions_response_topics, s->topic_count);
    if (response->topics == NULL || next == NULL) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < s->topic_count && response->next_cursor == NULL; i++) {
        const struct sti_topology_topic *info = &s->topics[i].info;
        int order = body->cursor == NULL ? 1 : strcmp(info->name, body->cursor->topic_name);
        if (order < 0) {
            continue;
        }

        uint32_t first =
            order > 0 ? 0 : MIN((uint32_t)body->cursor->partition_index, info->partition_count);
        uint32_t count = MIN(info->partition_count - first, room);
        if (room == 0 || first + count < info->partition_count) {
            next->topic_name = info->name;
            next->partition_index = (int32_t)(first + count);
            response->next_cursor = next;
        }
        if (room != 0 && !page_topic(s->request, &s->topics[i], first, count)) {
            goto out_of_memory;
        }

        room -= count;
    }

    kafka_respond(s->request);
    return;

out_of_memory:
    kafka_disconnect(s->request, "out of memory");
}

/* A cursor must name a partition, and one of the topics if the request lists any. */
static bool is_valid_cursor(const struct kafka_describe_topic_partitions_request *body)
{
    bool listed = body->topics_count == 0;
    for (uint32_t i = 0; !listed && i < body->topics_count; i++) {
        listed = strcmp(body->topics[i].name, body->cursor->topic_name) == 0;
    }
    return listed && body->cursor->partition_index >= 0;
}

static void refuse_page(struct kafka_request *request)
{
    const struct kafka_describe_topic_partitions_request *body = request->body;
    struct kafka_describe_topic_partitions_response *response = request->response;

    response->topics =
        KAFKA_NEW(request, kafka_describe_topic_partitions_response_topics, body->topics_count);

    response->topics_count = body->topics_count;
    for (uint32_t i = 0; response->topics != NULL && i < body->topics_count; i++) {
        response->topics[i].error_code = KAFKA_INVALID_REQUEST;
        response->topics[i].name = body->topics[i].name;
    }
    respond_if(request, response->topics != NULL);
}

void kafka_handle_describe_topic_partitions(struct kafka_request *request)
{
    const struct kafka_describe_topic_partitions_request *body = request->body;
    if (body->cursor != NULL && !is_valid_cursor(body)) {
        if (kafka_reserve_or_retry(request, (uint64_t)body->topics_count * REFUSED_TOPIC_BYTES,
                                   kafka_handle_describe_topic_partitions)) {
            kafka_offload(request, refuse_page);
        }
        return;
    }

    const char **names = kafka_alloc(request, body->topics_count, sizeof *names);
    if (names == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    for (uint32_t i = 0; i < body->topics_count; i++) {
        names[i] = body->topics[i].name;
    }

    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s != NULL) {
        s->call.flags = body->topics_count == 0 ? STI_TOPOLOGY_ALL : 0;
        s->call.names = names;
        s->call.count = body->topics_count;
        s->call.topic_operations = TOPIC_OPERATIONS;
        s->sorted = true;
        s->accepts_last_known = true;
        kafka_snapshot_take(s, respond_page);
    }
}

/* ---- DescribeCluster ------------------------------------------------------------------------- */

static void respond_cluster(struct kafka_snapshot *s)
{
    struct kafka_describe_cluster_response *response = s->request->response;

    response->cluster_id = s->cluster_id;
    response->controller_id = s->controller;

    if (s->call.cluster_operations != 0) {
        response->cluster_authorized_operations = operations_of(s->cluster_operations);
    }

    response->brokers =
        KAFKA_NEW(s->request, kafka_describe_cluster_response_brokers, s->node_count);
    response->brokers_count = s->node_count;

    for (uint32_t i = 0; response->brokers != NULL && i < s->node_count; i++) {
        const struct sti_topology_node *node = &s->nodes[i];
        response->brokers[i] =
            (struct kafka_describe_cluster_response_brokers){.broker_id = node->node_id,
                                                             .host = node->host,
                                                             .port = node->port,
                                                             .rack = node->rack,
                                                             .is_fenced = node->fenced != 0};
    }

    respond_if(s->request, response->brokers != NULL);
}

void kafka_handle_describe_cluster(struct kafka_request *request)
{
    const struct kafka_describe_cluster_request *body = request->body;
    struct kafka_describe_cluster_response *response = request->response;

    bool of_controllers = body->endpoint_type == ENDPOINT_CONTROLLERS;
    if (body->endpoint_type != ENDPOINT_BROKERS && !of_controllers) {
        response->error_code = KAFKA_UNSUPPORTED_ENDPOINT_TYPE;
        response->error_message = "the endpoint type must be 1 (brokers) or 2 (controllers)";
        kafka_respond(request);
        return;
    }

    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s != NULL) {
        s->call.cluster_operations =
            body->include_cluster_authorized_operations ? CLUSTER_OPERATIONS : 0;
        s->call.flags = body->include_fenced_brokers ? STI_TOPOLOGY_FENCED : 0;
        s->call.flags |= of_controllers ? STI_TOPOLOGY_VOTERS : 0;
        response->endpoint_type = body->endpoint_type;
        s->accepts_last_known = true;
        kafka_snapshot_take(s, respond_cluster);
    }
}

/* ---- DescribeLogDirs ------------------------------------------------------------------------- */

/* Add the requested replicas of a topic that are on one disk, if there are any. */
static bool add_replicas(struct kafka_request *request, const struct kafka_snapshot_topic *topic,
                         int32_t disk, struct kafka_describe_log_dirs_response_results *dir)
{
    const struct kafka_describe_log_dirs_request *body = request->body;
    struct kafka_describe_log_dirs_response_topics *out = NULL;
    for (uint32_t i = 0; i < topic->info.partition_count; i++) {
        const struct kafka_snapshot_partition *p = &topic->partitions[i];
        if (p->info.disk != disk || (body->topics != NULL && !p->selected)) {
            continue;
        }

        if (out == NULL) {
            out = &dir->topics[dir->topics_count++];
            out->name = topic->info.name;
            out->partitions = KAFKA_NEW(request, kafka_describe_log_dirs_response_partitions,
                                        topic->info.partition_count - i);
        }

        if (out->partitions == NULL) {
            return false;
        }

        out->partitions[out->partitions_count++] =
            (struct kafka_describe_log_dirs_response_partitions){
                .partition_index = p->info.partition, .partition_size = (int64_t)p->info.bytes};
    }

    return true;
}

static void respond_log_dirs(struct kafka_snapshot *s)
{
    const struct kafka_describe_log_dirs_request *body = s->request->body;
    struct kafka_describe_log_dirs_response *response = s->request->response;

    for (uint32_t i = 0; i < body->topics_count; i++) {
        const struct kafka_describe_log_dirs_request_topics *topic = &body->topics[i];
        kafka_snapshot_select(s, topic->topic, topic->partitions, topic->partitions_count);
    }

    response->error_code = kafka_error(s->call.status, KAFKA_IN_CLUSTER);
    response->results =
        KAFKA_NEW(s->request, kafka_describe_log_dirs_response_results, s->disk_count);
    response->results_count = s->disk_count;
    if (response->results == NULL) {
        goto out_of_memory;
    }

    for (uint32_t disk = 0; disk < s->disk_count; disk++) {
        struct kafka_describe_log_dirs_response_results *dir = &response->results[disk];
        dir->log_dir = s->disks[disk].name;
        dir->total_bytes = s->disks[disk].total_bytes;
        dir->usable_bytes = s->disks[disk].free_bytes;
        dir->topics =
            KAFKA_NEW(s->request, kafka_describe_log_dirs_response_topics, s->topic_count);
        if (dir->topics == NULL) {
            goto out_of_memory;
        }

        for (uint32_t i = 0; i < s->topic_count; i++) {
            if (!add_replicas(s->request, &s->topics[i], (int32_t)disk, dir)) {
                goto out_of_memory;
            }
        }
    }

    kafka_respond(s->request);
    return;

out_of_memory:
    kafka_disconnect(s->request, "out of memory");
}

void kafka_handle_describe_log_dirs(struct kafka_request *request)
{
    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s != NULL) {
        s->call.flags = STI_TOPOLOGY_ALL | STI_TOPOLOGY_OPERATOR | STI_TOPOLOGY_STORAGE;
        kafka_snapshot_take(s, respond_log_dirs);
    }
}

/* ---- ListConfigResources --------------------------------------------------------------------- */

/* Version 0 lists only client metrics. Later, a request without types asks for all of them. */
static bool asks_for(const struct kafka_request *request, int type)
{
    const struct kafka_list_config_resources_request *body = request->body;
    return body->resource_types_count == 0
               ? request->version > 0
               : memchr(body->resource_types, type, body->resource_types_count) != NULL;
}

static void respond_resources(struct kafka_snapshot *s)
{
    struct kafka_list_config_resources_response *response = s->request->response;
    uint32_t node_count = asks_for(s->request, KAFKA_CONFIG_OF_BROKER) ? s->node_count : 0;
    const struct kafka_list_config_resources_response groups = *response;

    response->config_resources_count += node_count + s->topic_count;
    response->config_resources =
        KAFKA_NEW(s->request, kafka_list_config_resources_response_config_resources,
                  response->config_resources_count);

    struct kafka_list_config_resources_response_config_resources *out = response->config_resources;
    if (out == NULL) {
        goto out_of_memory;
    }

    for (uint32_t i = 0; i < node_count; i++, out++) {
        char id[sizeof "-2147483648"];
        (void)snprintf(id, sizeof id, "%d", s->nodes[i].node_id);
        out->resource_type = KAFKA_CONFIG_OF_BROKER;
        out->resource_name = kafka_strdup(s->request, id);
        if (out->resource_name == NULL) {
            goto out_of_memory;
        }
    }

    for (uint32_t i = 0; i < s->topic_count; i++, out++) {
        out->resource_type = KAFKA_CONFIG_OF_TOPIC;
        out->resource_name = s->topics[i].info.name;
    }

    memcpy(out, groups.config_resources, groups.config_resources_count * sizeof *out);
    kafka_respond(s->request);
    return;

out_of_memory:
    kafka_disconnect(s->request, "out of memory");
}

static void list_topics_and_nodes(struct kafka_request *request)
{
    struct kafka_snapshot *s = kafka_snapshot_new(request);
    if (s != NULL) {
        s->call.flags =
            STI_TOPOLOGY_FENCED | (asks_for(request, KAFKA_CONFIG_OF_TOPIC) ? STI_TOPOLOGY_ALL : 0);
        kafka_snapshot_take(s, respond_resources);
    }
}

struct group_names {
    struct buffer texts; /* each with its terminating zero */
    uint32_t count;
};

static void visit_group(void *arg, const char *group)
{
    struct group_names *names = arg;
    buffer_put(&names->texts, group, strlen(group) + 1);
    names->count++;
}

/* @return false if memory has run out */
static bool add_groups(struct kafka_request *request, const struct group_names *names)
{
    struct kafka_list_config_resources_response *response = request->response;
    const char *name = (const char *)names->texts.data;

    response->config_resources =
        KAFKA_NEW(request, kafka_list_config_resources_response_config_resources, names->count);
    response->config_resources_count = names->count;
    if (names->texts.failed || response->config_resources == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < names->count; i++, name += strlen(name) + 1) {
        response->config_resources[i].resource_type = KAFKA_CONFIG_OF_GROUP;
        response->config_resources[i].resource_name = kafka_strdup_utf8(request, name);
        if (response->config_resources[i].resource_name == NULL) {
            return false;
        }
    }
    return true;
}

/* A step that begins the response with the groups that have settings. */
static void list_groups(struct kafka_request *request)
{
    enum { GROUP_BYTES = 64 }; /* in the response and its encoding, without the name */
    struct kafka_list_config_resources_response *response = request->response;
    struct group_names names = {.count = 0};
    struct sti_group_settings call = {
        .operation = STI_GROUP_SETTINGS_LIST, .visit_group = visit_group, .user = &names};

    int rc = kafka_group_settings_read(request, &call);
    if (rc == STI_E_THROTTLED) {
        kafka_retry_after(request, call.retry_after_ms, kafka_handle_list_config_resources);
    } else if (rc != STI_OK && rc != STI_E_UNSUPPORTED) {
        response->error_code = kafka_error(rc, KAFKA_IN_CLUSTER);
        kafka_respond(request);
    } else if (kafka_reserve_or_retry(request,
                                      2 * names.texts.len + (uint64_t)names.count * GROUP_BYTES,
                                      kafka_handle_list_config_resources)) {
        if (add_groups(request, &names)) {
            kafka_continue(request, 0, list_topics_and_nodes);
        } else {
            kafka_disconnect(request, "out of memory");
        }
    }

    free(names.texts.data);
}

void kafka_handle_list_config_resources(struct kafka_request *request)
{
    static const int8_t types[] = {KAFKA_CONFIG_OF_TOPIC, KAFKA_CONFIG_OF_BROKER,
                                   KAFKA_CONFIG_OF_LOGGER, KAFKA_CONFIG_OF_METRICS,
                                   KAFKA_CONFIG_OF_GROUP};
    const struct kafka_list_config_resources_request *body = request->body;
    struct kafka_list_config_resources_response *response = request->response;
    struct sti_err err;

    int rc =
        kafka_broker(request)->authorize(kafka_broker_self(request), &request->context,
                                         STI_OP_DESCRIBE_CONFIGS, STI_RESOURCE_CLUSTER, "", &err);
    for (uint32_t i = 0; rc == STI_OK && i < body->resource_types_count; i++) {
        rc = memchr(types, body->resource_types[i], sizeof types) != NULL ? STI_OK
                                                                          : STI_E_UNSUPPORTED;
    }

    if (rc != STI_OK) {
        response->error_code = kafka_error(rc, KAFKA_IN_CLUSTER);
        kafka_respond(request);
        return;
    }

    if (asks_for(request, KAFKA_CONFIG_OF_GROUP)) {
        kafka_offload(request, list_groups);
    } else {
        list_topics_and_nodes(request);
    }
}
