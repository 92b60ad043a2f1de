/* admin_cluster.c -- administrative calls for the cluster: its state, and maintenance. */
#include "internal.h"

_Static_assert((int)STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_DRAIN == (int)STI_ADMIN_DRAIN &&
                   (int)STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_FINALIZE ==
                       (int)STI_ADMIN_FINALIZE,
               "operations have the numbers of the protocol");

/* ---- describe ---- */

struct cluster_block {
    struct sti_admin_cluster cluster;       /* first */
    struct sti_admin_condition *conditions; /* they follow the nodes in the same block */
    const char **impairments;               /* they follow the conditions */
    struct sti_admin_node nodes[];
};

static struct sti_admin_node node_of(const Streamit__V1__NodeDescription *n)
{
    static const char *const states[] = {"up", "fenced", "draining"};
    unsigned state = (unsigned)n->state;

    return (struct sti_admin_node){.node_id = n->address->node_id,
                                   .port = n->address->port,
                                   .host = n->address->host,
                                   .state = state > 2 ? "unknown" : states[state],
                                   .rack = n->rack,
                                   .version = n->version,
                                   .leaders = n->leaders,
                                   .replicas = n->replicas,
                                   .voter = n->voter,
                                   .feature_level = n->feature_level};
}

static int describe_parse(struct client_request *req)
{
    const Streamit__V1__DescribeClusterResponse *m = req->response;
    if (m->partitions == NULL) {
        return client_malformed(req);
    }
    for (size_t i = 0; i < m->n_nodes; i++) {
        if (m->nodes[i]->address == NULL) {
            return client_malformed(req);
        }
    }

    /* The three arrays follow each other in one block. Their strings point into the response. */
    size_t nodes = m->n_nodes;
    size_t conditions = m->n_conditions;
    struct cluster_block *block = client_result_new(
        req, sizeof *block + nodes * sizeof block->nodes[0] +
                 conditions * sizeof block->conditions[0] + nodes * sizeof(const char *));
    if (block == NULL) {
        return STI_E_NO_MEMORY;
    }

    for (size_t i = 0; i < nodes; i++) {
        block->nodes[i] = node_of(m->nodes[i]);
    }

    block->conditions = (struct sti_admin_condition *)(void *)&block->nodes[nodes];
    for (size_t i = 0; i < conditions; i++) {
        block->conditions[i] = (struct sti_admin_condition){.name = m->conditions[i]->name,
                                                            .detail = m->conditions[i]->detail,
                                                            .level = m->conditions[i]->level};
    }

    block->impairments = (const char **)(void *)&block->conditions[conditions];
    for (size_t i = 0; i < nodes; i++) {
        block->impairments[i] = m->nodes[i]->impairment;
    }

    block->cluster = (struct sti_admin_cluster){.cluster_id = m->cluster_id,
                                                .node_count = nodes,
                                                .nodes = block->nodes,
                                                .controller = m->controller,
                                                .partitions = m->partitions->total,
                                                .offline = m->partitions->offline,
                                                .under_replicated = m->partitions->under_replicated,
                                                .below_min_insync = m->partitions->below_min_insync,
                                                .moving = m->partitions->moving,
                                                .node_id = m->node_id,
                                                .time_us = m->time_us,
                                                .condition_count = conditions,
                                                .conditions = block->conditions,
                                                .impairments = block->impairments,
                                                .feature_level = m->feature_level};
    return STI_OK;
}

int sti_admin_describe_cluster(struct sti_client *client, struct sti_admin_cluster **out,
                               struct sti_err *err)
{
    Streamit__V1__DescribeClusterRequest request = STREAMIT__V1__DESCRIBE_CLUSTER_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_DESCRIBE_CLUSTER,
                                 .message = &request.base,
                                 .idempotent = true,
                                 .parse = describe_parse};
    int rc = client_request_run(client, &req, err);

    *out = req.result;
    return rc;
}

void sti_admin_cluster_free(struct sti_admin_cluster *cluster)
{
    client_result_free(cluster);
}

/* ---- change ---- */

static int change_parse(struct client_request *req)
{
    const Streamit__V1__ChangeClusterResponse *m = req->response;
    *(int32_t *)req->result = m->changed;
    return STI_OK;
}

int sti_admin_change_cluster(struct sti_client *client, const struct sti_admin_change *change,
                             int32_t *changed, struct sti_err *err)
{
    struct sti_admin_change own = {.partition = -1};
    Streamit__V1__ChangeClusterRequest request = STREAMIT__V1__CHANGE_CLUSTER_REQUEST__INIT;
    struct client_request req = {.method = CLIENT_CHANGE_CLUSTER,
                                 .message = &request.base,
                                 .idempotent = true, /* it states the target state */
                                 .parse = change_parse,
                                 .result = changed};

    *changed = 0;
    int rc = client_config_copy(&own, sizeof own, change, sizeof own, "cluster change", err);
    if (rc != STI_OK) {
        return rc;
    }

    request.operation = (Streamit__V1__ClusterOperation)own.operation;
    request.node_id = own.node;

    if (own.topic != NULL) {
        request.topic = (char *)(uintptr_t)own.topic;
    }

    if (own.partition >= 0) {
        request.known_partition_case =
            STREAMIT__V1__CHANGE_CLUSTER_REQUEST__KNOWN_PARTITION_PARTITION;
        request.partition = own.partition;
    }

    request.replication = own.replication;
    request.n_replicas = own.replica_count;
    request.replicas = (int32_t *)(uintptr_t)own.replicas;
    request.accept_loss = (own.flags & STI_ADMIN_ACCEPT_LOSS) != 0;
    request.validate_only = (own.flags & STI_ADMIN_DRY_RUN) != 0;
    request.timeout_ms = client->config.timeout_ms;
    return client_request_run(client, &req, err);
}
