/* quorum.c -- DescribeQuorum.
 *
 * Each node responds from its own state. It does not know how far the logs of the members reach,
 * and reports -1 for that. Tools show a cluster as offline after any error but a missing
 * permission, so a node that cannot respond closes the connection, and the client asks another one.
 */
#include <stdlib.h>

#include "../request.h"

static const char metadata_topic[] = "__cluster_metadata";

struct quorum {
    struct kafka_request *request;
    struct kafka_describe_quorum_response_partitions *partition;
    bool filled; /* false: memory has run out */
};

/* List a voter with its peer address, "HOST:PORT" or "[HOST]:PORT". A standalone node has none. */
static bool add_node(struct kafka_request *request, const struct sti_cluster_node *node)
{
    struct kafka_describe_quorum_response *response = request->response;
    struct kafka_describe_quorum_response_nodes *out = &response->nodes[response->nodes_count++];
    const char *colon = strrchr(node->peer, ':');

    out->node_id = node->node_id;
    if (colon == NULL) {
        return true;
    }

    out->listeners = KAFKA_NEW(request, kafka_describe_quorum_response_listeners, 1);
    if (out->listeners == NULL) {
        return false;
    }

    size_t bracket = node->peer[0] == '[' && colon[-1] == ']';
    out->listeners_count = 1;
    out->listeners->name = "CONTROLLER";
    out->listeners->host = net_arena_strndup(&request->arena, node->peer + bracket,
                                             (size_t)(colon - node->peer) - 2 * bracket);
    out->listeners->port = (uint16_t)strtoul(colon + 1, NULL, 10);
    return out->listeners->host != NULL;
}

static void visit_cluster(void *arg, const struct sti_cluster_info *info)
{
    struct quorum *quorum = arg;
    struct kafka_request *request = quorum->request;
    struct kafka_describe_quorum_response *response = request->response;
    struct kafka_describe_quorum_response_partitions *out = quorum->partition;

    out->leader_id = info->controller;
    out->leader_epoch = (int32_t)(info->term & INT32_MAX);
    out->high_watermark = (int64_t)info->applied_index;
    out->current_voters =
        KAFKA_NEW(request, kafka_describe_quorum_response_replica_state, info->node_count);
    out->observers =
        KAFKA_NEW(request, kafka_describe_quorum_response_replica_state, info->node_count);
    response->nodes = KAFKA_NEW(request, kafka_describe_quorum_response_nodes, info->node_count);
    if (out->current_voters == NULL || out->observers == NULL || response->nodes == NULL) {
        quorum->filled = false;
        return;
    }

    for (uint32_t i = 0; i < info->node_count; i++) {
        const struct sti_cluster_node *node = info->nodes[i];
        struct kafka_describe_quorum_response_replica_state *state =
            node->voter ? &out->current_voters[out->current_voters_count++]
                        : &out->observers[out->observers_count++];
        state->replica_id = node->node_id;
        state->log_end_offset = info->node_count == 1 ? out->high_watermark : -1;
        if (node->voter && !add_node(request, node)) {
            quorum->filled = false;
            return;
        }
    }

    quorum->filled = true;
}

static bool names_the_quorum(const struct kafka_describe_quorum_request *body)
{
    if (body->topics_count != 1 || strcmp(body->topics->topic_name, metadata_topic) != 0) {
        return false;
    }
    return body->topics->partitions_count == 1 && body->topics->partitions->partition_index == 0;
}

static void describe(struct kafka_request *request)
{
    const struct kafka_describe_quorum_request *body = request->body;
    struct kafka_describe_quorum_response *response = request->response;
    struct kafka_describe_quorum_response_partitions partition = {.error_message = ""};
    struct kafka_describe_quorum_response_topics topic = {
        .topic_name = metadata_topic, .partitions = &partition, .partitions_count = 1};
    struct quorum quorum = {.request = request, .partition = &partition};
    struct sti_err err;

    int rc = kafka_broker(request)->describe_cluster(kafka_broker_self(request), &request->context,
                                                     visit_cluster, &quorum, &err);
    if (rc == STI_E_THROTTLED) {
        kafka_retry_after(request, request->retry_after_ms, kafka_handle_describe_quorum);
        return;
    }

    if (rc == STI_E_PERMISSION_DENIED) {
        response->error_code = KAFKA_CLUSTER_AUTHORIZATION_FAILED;
        response->error_message = err.msg;
    } else if (!quorum.filled) {
        const char *reason = rc == STI_OK ? NULL : kafka_strdup(request, err.msg);
        kafka_disconnect(request, reason != NULL ? reason : "out of memory");
        return;
    } else if (names_the_quorum(body)) {
        response->topics = &topic;
        response->topics_count = 1;
    } else if (body->topics_count > 0) {
        response->error_code = KAFKA_UNKNOWN_TOPIC_OR_PARTITION;
        response->error_message = "the only quorum is partition 0 of __cluster_metadata";
    }

    if (response->topics_count == 0) {
        response->nodes_count = 0;
    }
    kafka_respond(request);
}

void kafka_handle_describe_quorum(struct kafka_request *request)
{
    kafka_offload(request, describe); /* the broker counts all partitions for a description */
}
