/* cluster.c -- DescribeCluster and ChangeCluster. */
#include "rpc.h"

#include "streamit/v1/streamit.pb-c.h"

_Static_assert((int)STREAMIT__V1__NODE_STATE__NODE_FENCED == (int)STI_NODE_IS_FENCED &&
                   (int)STREAMIT__V1__NODE_STATE__NODE_DRAINING == (int)STI_NODE_IS_DRAINING,
               "the states of a node have the same numbers");
_Static_assert((int)STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_DRAIN == (int)STI_CLUSTER_DRAIN &&
                   (int)STREAMIT__V1__CLUSTER_OPERATION__CLUSTER_FINALIZE ==
                       (int)STI_CLUSTER_FINALIZE,
               "operations have the same numbers");
_Static_assert((int)STREAMIT__V1__HEALTH_LEVEL__HEALTH_ADVICE == (int)STI_HEALTH_ADVICE &&
                   (int)STREAMIT__V1__HEALTH_LEVEL__HEALTH_NOT_READY == (int)STI_HEALTH_NOT_READY,
               "health levels have the same numbers");

/* ---- describe ---- */

struct node_entry {
    Streamit__V1__NodeDescription node;
    Streamit__V1__NodeAddress address;
    char host[RPC_HOST_SIZE];
};

static void node_fill(const struct rpc_call *rpc, const struct sti_cluster_node *from,
                      struct node_entry *entry)
{
    streamit__v1__node_description__init(&entry->node);
    streamit__v1__node_address__init(&entry->address);
    entry->node.address = &entry->address;
    entry->address.node_id = from->node_id;

    entry->address.host = entry->host;
    if (from->host == NULL || from->host[0] == '\0') {
        /* If this finds no address either, the node is still listed. */
        (void)rpc_node_address(rpc, from->node_id, entry->host, &entry->address.port);
    } else {
        entry->address.host = (char *)from->host;
        entry->address.port = from->port;
    }

    entry->node.state = (Streamit__V1__NodeState)from->state;
    entry->node.rack = (char *)(from->rack == NULL ? "" : from->rack);
    entry->node.version = (char *)(from->version == NULL ? "" : from->version);
    entry->node.voter = from->voter;
    entry->node.leaders = from->leads;
    entry->node.replicas = from->replicas;
    entry->node.feature_level = from->feature_level;
    entry->node.impairment = (char *)from->impairment;
}

static void on_condition(void *arg, const char *instance, const char *name, int level,
                         const char *detail)
{
    (void)instance;

    Streamit__V1__NodeCondition *entry = rpc_list_add(arg, sizeof *entry);
    if (entry == NULL) {
        return;
    }

    streamit__v1__node_condition__init(entry);
    entry->name = rpc_list_text(arg, name);
    entry->level = (Streamit__V1__HealthLevel)level;
    entry->detail = rpc_list_text(arg, detail); /* it may end inside a character of a client */
}

/* Add what only this node knows: its health conditions and its clock. */
static void self_fill(struct rpc_call *rpc, const struct sti_cluster_info *info,
                      Streamit__V1__DescribeClusterResponse *response)
{
    const struct sti_host *host = rpc->api->host;
    struct rpc_list list = {.arena = &rpc->arena};
    host->health_visit(host->ctx, on_condition, &list);

    /* These depend on the caller's rights, so they are not among the conditions of the host. */
    for (size_t i = 0; info->missing_topics != NULL && info->missing_topics[i] != NULL; i++) {
        char name[sizeof "topic_missing:" + STI_TOPIC_NAME_MAX];
        char detail[STI_TOPIC_NAME_MAX + 64];
        (void)snprintf(name, sizeof name, "topic_missing:%s", info->missing_topics[i]);
        (void)snprintf(detail, sizeof detail, "clients wait for the missing topic %s",
                       info->missing_topics[i]);
        on_condition(&list, "broker", name, STI_HEALTH_ADVICE, detail);
    }

    response->conditions = (Streamit__V1__NodeCondition **)list.rows;

    /* After a failed allocation an entry may lack a text, so none is sent. */
    response->n_conditions = list.no_memory ? 0 : list.count;

    response->node_id = host->node->node_id;
    response->time_us = (int64_t)host->clock_us(host->ctx, STI_CLOCK_REALTIME);
}

/* Send the response during the visit, because `info` is borrowed. */
static void on_described(void *arg, const struct sti_cluster_info *info)
{
    struct rpc_call *rpc = arg;
    Streamit__V1__DescribeClusterResponse response = STREAMIT__V1__DESCRIBE_CLUSTER_RESPONSE__INIT;
    Streamit__V1__PartitionCounts counts = STREAMIT__V1__PARTITION_COUNTS__INIT;

    struct node_entry *entries = net_arena_alloc(&rpc->arena, info->node_count, sizeof *entries);
    response.nodes = (Streamit__V1__NodeDescription **)net_arena_alloc(
        &rpc->arena, info->node_count, sizeof(void *));
    if (entries == NULL || response.nodes == NULL) {
        rpc_no_memory(rpc);
        return;
    }

    for (uint32_t i = 0; i < info->node_count; i++) {
        node_fill(rpc, info->nodes[i], &entries[i]);
        response.nodes[i] = &entries[i].node;
    }

    response.n_nodes = info->node_count;
    response.cluster_id = (char *)info->cluster_id;
    response.controller = info->controller;
    response.feature_level = info->feature_level;

    counts.total = info->partitions;
    counts.offline = info->offline;
    counts.under_replicated = info->under_replicated;
    counts.below_min_insync = info->below_min_insync;
    counts.moving = info->moving;
    response.partitions = &counts;

    self_fill(rpc, info, &response);
    rpc_respond(rpc, &response.base);
}

void rpc_describe_cluster_handle(struct rpc_call *rpc)
{
    const struct sti_broker *broker = rpc_broker(rpc->api);
    struct sti_err err;

    if (rpc_unpack(rpc, &streamit__v1__describe_cluster_request__descriptor) == NULL) {
        rpc_unref(rpc);
        return;
    }

    sti_err_clear(&err);
    int rc =
        broker->describe_cluster(rpc->api->broker.self, &rpc->request, on_described, rpc, &err);
    if (rc != STI_OK) {
        rpc_finish(rpc, rc, &err);
    }
    rpc_unref(rpc);
}

/* ---- change ---- */

/* A change and its response, in the arena of the call. */
struct change {
    struct sti_cluster_change call;
    Streamit__V1__ChangeClusterResponse response;
    bool out_of_memory;
};

/* Add the nodes of a report to the response. Returns false if memory runs out. */
static bool put_node_bytes(struct net_arena *arena, const struct sti_cluster_report *report,
                           Streamit__V1__ChangeClusterResponse *response)
{
    Streamit__V1__NodeBytes *nodes = net_arena_alloc(arena, report->node_count + 1, sizeof *nodes);
    response->nodes = net_arena_alloc(arena, report->node_count + 1, sizeof(void *));
    if (nodes == NULL || response->nodes == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < report->node_count; i++) {
        const struct sti_node_bytes *from = report->nodes[i];
        streamit__v1__node_bytes__init(&nodes[i]);
        nodes[i].node_id = from->node_id;
        nodes[i].before_bytes = from->before_bytes;
        nodes[i].after_bytes = from->after_bytes;
        nodes[i].free_bytes = from->free_bytes;
        nodes[i].reported = from->reported;
        response->nodes[response->n_nodes++] = &nodes[i];
    }
    return true;
}

/* The same for its copies. */
static bool put_copies(struct net_arena *arena, const struct sti_cluster_report *report,
                       Streamit__V1__ChangeClusterResponse *response)
{
    Streamit__V1__ReplicaCopy *copies =
        net_arena_alloc(arena, report->copy_count + 1, sizeof *copies);
    response->copies = net_arena_alloc(arena, report->copy_count + 1, sizeof(void *));
    if (copies == NULL || response->copies == NULL) {
        return false;
    }

    for (uint32_t i = 0; i < report->copy_count; i++) {
        const struct sti_replica_copy *from = report->copies[i];
        streamit__v1__replica_copy__init(&copies[i]);
        copies[i].topic = net_arena_strndup(arena, from->topic, strlen(from->topic));
        if (copies[i].topic == NULL) {
            return false;
        }

        copies[i].partition = from->partition;
        copies[i].node_id = from->node_id;
        copies[i].total_bytes = from->total_bytes;
        copies[i].copied_bytes = from->copied_bytes;
        copies[i].paused = from->paused;
        response->copies[response->n_copies++] = &copies[i];
    }
    return true;
}

static void on_report(struct sti_cluster_change *call, const struct sti_cluster_report *report)
{
    struct change *change = STI_CONTAINER_OF(call, struct change, call);
    struct rpc_call *rpc = call->user;

    change->response.left_ms = report->left_ms;
    change->response.removals_cancelled = report->removals_cancelled;
    change->out_of_memory = !put_node_bytes(&rpc->arena, report, &change->response);
    change->out_of_memory |= !put_copies(&rpc->arena, report, &change->response);
}

static void on_changed(struct sti_cluster_change *call)
{
    struct change *change = STI_CONTAINER_OF(call, struct change, call);
    struct rpc_call *rpc = call->user;

    if (call->status == STI_OK && change->out_of_memory) {
        call->status = sti_err_set(&call->err, STI_E_NO_MEMORY, "out of memory");
    }

    if (call->status == STI_OK) {
        change->response.changed = call->changed;
        rpc_respond(rpc, &change->response.base);
    } else {
        rpc_finish(rpc, call->status, &call->err);
    }
    rpc_unref(rpc);
}

static void change_fill(struct rpc_call *rpc, const Streamit__V1__ChangeClusterRequest *request,
                        struct sti_cluster_change *change)
{
    bool has_partition = request->known_partition_case ==
                         STREAMIT__V1__CHANGE_CLUSTER_REQUEST__KNOWN_PARTITION_PARTITION;

    *change = (struct sti_cluster_change){
        .struct_size = sizeof *change,
        .operation = (int32_t)request->operation,
        .request = &rpc->request,
        .topic = request->topic[0] == '\0' ? NULL : request->topic,
        .node_id = request->node_id,
        .partition = has_partition ? request->partition : -1,
        .replication = request->replication,
        .flags = (request->accept_loss ? STI_CLUSTER_ACCEPT_LOSS : 0u) |
                 (request->validate_only ? STI_CLUSTER_VALIDATE_ONLY : 0u),
        .replicas = request->n_replicas == 0 ? NULL : request->replicas,
        .replica_count = (uint32_t)request->n_replicas,
        .timeout_ms = request->timeout_ms,
        .visit = on_report,
        .done = on_changed,
        .user = rpc};
}

void rpc_change_cluster_handle(struct rpc_call *rpc)
{
    RPC_REQUEST(ChangeClusterRequest, change_cluster_request)

    struct sti_err err;
    sti_err_clear(&err);
    struct change *change = net_arena_alloc(&rpc->arena, 1, sizeof *change);
    int rc = STI_E_NO_MEMORY;

    if ((int)request->operation < STI_CLUSTER_DRAIN ||
        (int)request->operation > STI_CLUSTER_PROGRESS) {
        rc = sti_err_set(&err, STI_E_INVALID_ARGUMENT,
                         "ChangeClusterRequest.operation: unknown operation %d",
                         (int)request->operation);
        goto fail;
    }
    if (change == NULL) {
        goto fail;
    }

    streamit__v1__change_cluster_response__init(&change->response);
    change_fill(rpc, request, &change->call);
    rc = rpc_broker(rpc->api)->change_cluster(rpc->api->broker.self, &change->call, &err);
    if (rc == STI_OK) {
        return; /* on_changed finishes the call */
    }

fail:
    rpc_finish(rpc, rc, &err);
    rpc_unref(rpc);
}
