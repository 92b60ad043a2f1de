/* api_versions.c -- the APIs that are served, and ApiVersions, which lists them. */
#include "api_versions.h"

#include <stdcountof.h>

#include "metadata_view.h"
#include "producer_failover.h"

/* clang-format off */
#define API(name, flags) {&kafka_schema_##name, kafka_handle_##name, flags}

const struct kafka_served kafka_served[] = {
    /* records */
    API(produce, KAFKA_API_OVERLAPS),
    API(fetch, 0),
    API(list_offsets, KAFKA_API_QUERY),
    API(init_producer_id, 0),
    API(offset_for_leader_epoch, KAFKA_API_QUERY),
    API(delete_records, 0),

    /* cluster */
    API(api_versions, KAFKA_API_PUBLIC),
    API(metadata, 0),
    API(describe_cluster, 0),
    API(describe_quorum, KAFKA_API_QUERY),
    API(describe_topic_partitions, KAFKA_API_QUERY),
    API(describe_log_dirs, KAFKA_API_QUERY),
    API(alter_replica_log_dirs, 0),
    API(elect_leaders, 0),
    API(alter_partition_reassignments, 0),
    API(list_partition_reassignments, KAFKA_API_QUERY),

    /* topics */
    API(create_topics, 0),
    API(delete_topics, 0),
    API(create_partitions, 0),
    API(describe_configs, KAFKA_API_QUERY),
    API(list_config_resources, KAFKA_API_QUERY),
    API(alter_configs, 0),
    API(incremental_alter_configs, 0),

    /* offsets */
    API(find_coordinator, 0),
    API(offset_commit, KAFKA_API_OVERLAPS),
    API(offset_fetch, KAFKA_API_QUERY),
    API(offset_delete, 0),
    API(consumer_group_heartbeat, 0),
    API(consumer_group_describe, KAFKA_API_QUERY),

    /* groups */
    API(join_group, 0),
    API(sync_group, 0),
    API(heartbeat, 0),
    API(leave_group, 0),
    API(describe_groups, KAFKA_API_QUERY),
    API(list_groups, KAFKA_API_QUERY),
    API(delete_groups, 0),

    /* queue groups */
    API(share_fetch, 0),
    API(share_acknowledge, 0),
    API(share_group_heartbeat, 0),
    API(share_group_describe, KAFKA_API_QUERY),
    API(describe_share_group_offsets, KAFKA_API_QUERY),
    API(alter_share_group_offsets, 0),
    API(delete_share_group_offsets, 0),

    /* transactions */
    API(add_partitions_to_txn, 0),
    API(add_offsets_to_txn, 0),
    API(end_txn, 0),
    API(txn_offset_commit, 0),
    API(write_txn_markers, 0),
    API(describe_producers, KAFKA_API_QUERY),
    API(describe_transactions, KAFKA_API_QUERY),
    API(list_transactions, KAFKA_API_QUERY),

    /* security */
    API(sasl_handshake, KAFKA_API_PUBLIC),
    API(sasl_authenticate, KAFKA_API_PUBLIC),
    API(describe_acls, KAFKA_API_QUERY),
    API(create_acls, 0),
    API(delete_acls, 0),
    API(describe_user_scram_credentials, KAFKA_API_QUERY),
    API(alter_user_scram_credentials, 0),
    API(describe_client_quotas, KAFKA_API_QUERY),
    API(alter_client_quotas, 0),
    API(create_delegation_token, 0),
    API(renew_delegation_token, 0),
    API(expire_delegation_token, 0),
    API(describe_delegation_token, 0),
};
/* clang-format on */

const size_t kafka_served_count = countof(kafka_served);

const struct kafka_served *kafka_served_find(int16_t key)
{
    for (size_t i = 0; i < kafka_served_count; i++) {
        if (kafka_served[i].schema->key == key) {
            return &kafka_served[i];
        }
    }
    return NULL;
}

/* KIP-511: letters, digits, '-' and '.', with a letter or digit at each end. */
static bool is_software_name(const char *text)
{
    static const char allowed[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-.";
    size_t len = text != NULL ? strlen(text) : 0;
    if (len == 0 || strspn(text, allowed) != len) {
        return false;
    }
    return strchr("-.", text[0]) == NULL && strchr("-.", text[len - 1]) == NULL;
}

/* Check the fields that a request has from version 3 on. */
static bool is_valid(const struct kafka_api_versions_request *body)
{
    if (!is_software_name(body->client_software_name) ||
        !is_software_name(body->client_software_version)) {
        return false;
    }

    /* A client names both the cluster and the node that it expects, or neither. */
    return (body->cluster_id == NULL) == (body->node_id == -1);
}

/* Tools show metadata.version as the version of Kafka: 25 is 4.0. The other features announce the
 * new protocols of groups (KIP-848) and transactions (KIP-890), and share groups with dead letters
 * (KIP-1191). They never change: below the feature level that a protocol needs, the broker refuses
 * its requests. */
static void add_features(struct kafka_request *request)
{
    enum { METADATA = 25, GROUP = 1, TRANSACTION = 2, SHARE = 2, COUNT = 4 };
    enum { LEVEL_0_VERSION = 4 }; /* older clients refuse a range that begins at 0 */
    static struct kafka_api_versions_response_supported_features supported[COUNT] = {
        {"metadata.version", METADATA, METADATA},
        {"group.version", 0, GROUP},
        {"transaction.version", 0, TRANSACTION},
        {"share.version", 0, SHARE}};
    static struct kafka_api_versions_response_finalized_features finalized[COUNT] = {
        {"metadata.version", METADATA, METADATA},
        {"group.version", GROUP, GROUP},
        {"transaction.version", TRANSACTION, TRANSACTION},
        {"share.version", SHARE, SHARE}};
    struct kafka_api_versions_response *response = request->response;
    response->supported_features = supported;
    response->supported_features_count = request->version >= LEVEL_0_VERSION ? COUNT : 1;
    response->finalized_features = finalized;
    response->finalized_features_count = COUNT;
    response->finalized_features_epoch = 1;
}

/* KIP-1242: a client may name the cluster and the node that it expects at this address. A node that
 * has not joined its cluster yet can only compare its own id. */
static bool is_misrouted(const struct kafka_request *request)
{
    const struct kafka_api_versions_request *body = request->body;
    const struct sti_host *host = request->listener->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1] = "";
    if (body->cluster_id == NULL) {
        return false;
    }

    host->cluster_id(host->ctx, cluster_id);
    return body->node_id != host->node->node_id ||
           (cluster_id[0] != '\0' && strcmp(body->cluster_id, cluster_id) != 0);
}

/* A request of an unknown version has no body here. Its response has version 0, and lists the
 * versions of ApiVersions with which the client can try again. */
static void respond_versions(struct kafka_request *request)
{
    const struct kafka_api_versions_request *body = request->body;
    struct kafka_api_versions_response *response = request->response;
    const struct kafka_served *apis = kafka_served;
    uint32_t count = (uint32_t)kafka_served_count;

    if (body == NULL) {
        response->error_code = KAFKA_UNSUPPORTED_VERSION;
        apis = request->api;
        count = 1;
    } else if (request->version >= 3 && !is_valid(body)) {
        response->error_code = KAFKA_INVALID_REQUEST;
        count = 0;
    } else if (is_misrouted(request)) {
        response->error_code = KAFKA_REBOOTSTRAP_REQUIRED;
        count = 0;
    } else {
        add_features(request);
    }

    response->api_keys = KAFKA_NEW(request, kafka_api_versions_response_api_keys, count);
    if (response->api_keys == NULL) {
        kafka_disconnect(request, "out of memory");
        return;
    }

    response->api_keys_count = count;
    for (uint32_t i = 0; i < count; i++) {
        response->api_keys[i].api_key = apis[i].schema->key;
        response->api_keys[i].min_version = apis[i].schema->version_min;
        response->api_keys[i].max_version = apis[i].schema->version_max;
    }

    kafka_respond(request);
}

/* A node with stale metadata refuses this first request of a connection, so that the client chooses
 * another node. Refusing Metadata would be too late: see kafka_handle_metadata. */
void kafka_handle_api_versions(struct kafka_request *request)
{
    /* Older clients, such as kafka-python 2.0, take a closed connection for a sign of Kafka 0.9. */
    if (request->version < 3) {
        respond_versions(request);
        return;
    }

    struct sti_err err;
    if (kafka_metadata_is_stale(request, &err)) {
        kafka_disconnect_unavailable(request, err.msg);
        return;
    }

    const struct kafka_api_versions_request *body = request->body;
    if (is_valid(body)) {
        (void)snprintf(request->session->software, sizeof request->session->software, "%s/%s",
                       body->client_software_name, body->client_software_version);
        kafka_failover_identify(request->session);
    }

    request->session->admitted = true;
    respond_versions(request);
}
