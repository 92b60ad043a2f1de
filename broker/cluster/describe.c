/* describe.c -- describes the nodes and partitions of the cluster to clients, operators and
 * metrics.
 *
 * The data comes from the current image. A standalone node is not registered, and
 * is shown as a cluster of one node.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/cluster/repair.h"
#include "lib/base/xalloc.h"

enum { HOST_MAX = 256 /* the size of the buffer in sti_broker.find_node */ };

/* ---- where clients reach a node ------------------------------------------------------------- */

const struct catalog_listener *broker_listener_of(const struct catalog_node *node,
                                                  const struct sti_request *request)
{
    return catalog_node_listener(node, request == NULL ? "" : request->listener);
}

int broker_find_node(void *self, const struct sti_request *request, int32_t node_id, char *host,
                     struct sti_node_info *out)
{
    struct broker *broker = self;
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_node *node = catalog_node(image, node_id);
    const struct catalog_listener *listener =
        node == NULL ? NULL : broker_listener_of(node, request);

    host[0] = '\0';
    struct sti_node_info info = {
        .struct_size = sizeof info, .node_id = node_id, .host = host, .leader_epoch = -1};

    if (listener != NULL) {
        snprintf(host, HOST_MAX, "%s", listener->host);
        info.port = listener->port;
    }

    sti_result_copy(out, &info);
    catalog_unref(image);
    return listener != NULL || node_id == broker->host->node->node_id ? STI_OK : STI_E_NOT_FOUND;
}

/* ---- counting ------------------------------------------------------------------------------- */

struct counts {
    int32_t under_replicated, below_min_insync, moving;
};

/* Count the partitions by state, and the leaders and replicas on each node. `nodes` may be NULL. */
static struct counts count_partitions(const struct catalog_image *image,
                                      struct sti_cluster_node *nodes, uint32_t node_count)
{
    struct counts counts = {0};
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            counts.under_replicated += catalog_under_replicated(p);
            counts.below_min_insync +=
                (uint32_t)__builtin_popcount(p->isr) < catalog_needed_in_sync(p);
            counts.moving += p->target > 0;

            for (uint32_t n = 0; nodes != NULL && n < node_count; n++) {
                nodes[n].leads += p->leader == nodes[n].node_id;
                nodes[n].replicas += catalog_replica_index(p, nodes[n].node_id) >= 0;
            }
        }
    }

    return counts;
}

/* ---- describing ----------------------------------------------------------------------------- */

struct members {
    struct sti_cluster_node *nodes;
    uint32_t count;
};

static void on_member(void *arg, const struct sti_metadata_member *member)
{
    struct members *members = arg;
    for (uint32_t i = 0; i < members->count; i++) {
        members->nodes[i].voter |= members->nodes[i].node_id == member->node_id && member->voter;
    }
}

static void nodes_fill(struct broker *broker, const struct sti_request *request,
                       const struct catalog_image *image, struct sti_cluster_node *nodes)
{
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *from = image->nodes->nodes[i];
        const struct catalog_listener *listener = broker_listener_of(from, request);
        bool self = from->id == broker->host->node->node_id;

        nodes[i] = (struct sti_cluster_node){.struct_size = sizeof nodes[i],
                                             .node_id = from->id,
                                             .state = STI_NODE_IS_UP,
                                             .port = listener == NULL ? 0 : listener->port,
                                             .host = listener == NULL || self ? "" : listener->host,
                                             .rack = from->rack,
                                             .version = from->version,
                                             .feature_level = (int32_t)from->level,
                                             .peer = from->address,
                                             .impairment = broker_impairment_of(broker, from->id)};
        if (from->fenced) {
            nodes[i].state = STI_NODE_IS_FENCED;
        } else if (from->draining) {
            nodes[i].state = STI_NODE_IS_DRAINING;
        }
    }
}

/* The port of the requesting listener on a standalone node, which is not registered; 0: unknown. */
static int32_t own_port(struct broker *broker, const struct sti_request *request)
{
    struct broker_membership *m = &broker->cluster->membership;

    pthread_mutex_lock(&m->mu);
    const struct catalog_node self = {.listeners = m->listeners.entries,
                                      .listener_count = m->listeners.count};
    const struct catalog_listener *listener = broker_listener_of(&self, request);
    int32_t port = listener == NULL ? 0 : listener->port;
    pthread_mutex_unlock(&m->mu);
    return port;
}

static void describe(struct broker *broker, const struct sti_request *request,
                     const struct catalog_image *image, struct sti_cluster_info *info,
                     struct sti_cluster_node *nodes)
{
    const struct sti_metadata *metadata = sti_metadata_of(&broker->metadata);
    struct members members = {.nodes = nodes, .count = info->node_count};

    if (image->nodes == NULL) {
        nodes[0] = (struct sti_cluster_node){.struct_size = sizeof nodes[0],
                                             .node_id = broker->host->node->node_id,
                                             .port = own_port(broker, request),
                                             .host = "",
                                             .rack = broker->cluster->conf->rack,
                                             .version = broker->host->node->version,
                                             .voter = true,
                                             .feature_level = (int32_t)catalog_level(),
                                             .peer = ""};
    } else {
        nodes_fill(broker, request, image, nodes);
        if (STI_IFACE_HAS(metadata, members)) {
            (void)metadata->members(broker->metadata.self, on_member, &members);
        }
    }

    struct counts counts = count_partitions(image, nodes, info->node_count);
    (void)metadata->is_leader(broker->metadata.self, &info->term, &info->controller);
    info->applied_index = image->index;
    info->feature_level = (int32_t)image->level;
    info->partitions = (int32_t)image->partition_count;
    info->offline = (int32_t)image->leaderless;
    info->under_replicated = counts.under_replicated;
    info->below_min_insync = counts.below_min_insync;
    info->moving = counts.moving;
}

int broker_describe_cluster(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_cluster_info *info),
                            void *arg, struct sti_err *err)
{
    struct broker *broker = self;
    const struct sti_host *host = broker->host;
    char cluster_id[STI_CLUSTER_ID_LEN + 1] = "";
    uint32_t retry_after_ms;

    int rc = broker_authorize(broker, request, STI_OP_DESCRIBE, "", err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = broker_request_enter(broker, request, sti_now_us(host), &retry_after_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A node that shows its last known state to clients shows it to operators too. */
    rc = broker_check_last_known(broker, err);
    if (rc != STI_OK && broker_metadata_freshness(broker, err) == STI_METADATA_STALE) {
        return rc;
    }

    host->cluster_id(host->ctx, cluster_id);
    const struct catalog_image *image = catalog_get(broker->catalog);
    uint32_t count = image->nodes == NULL ? 1 : image->nodes->count;
    struct sti_cluster_node *nodes = xcalloc(count, sizeof *nodes);
    const struct sti_cluster_node **pointers = xcalloc(count, sizeof(void *));

    struct sti_cluster_info info = {.struct_size = sizeof info,
                                    .cluster_id = cluster_id,
                                    .nodes = pointers,
                                    .node_count = count};
    for (uint32_t i = 0; i < count; i++) {
        pointers[i] = &nodes[i];
    }

    describe(broker, request, image, &info, nodes);
    visit(arg, &info);

    free((void *)pointers);
    free(nodes);
    catalog_unref(image);
    return STI_OK;
}

/* ---- metrics -------------------------------------------------------------------------------- */

void broker_cluster_stats_update(struct broker *broker)
{
    struct broker_cluster *cluster = broker->cluster;
    uint64_t now = sti_now_us(broker->host);
    uint64_t since = cluster->stats.since_us;
    uint32_t leaderless = broker->catalog->image->leaderless; /* this thread is its only writer */
    if (leaderless != cluster->stats.leaderless) {
        cluster->stats.leaderless_us += (now - since) * cluster->stats.leaderless;
        cluster->stats.since_us = now;
        cluster->stats.leaderless = leaderless;
    }
}

static void collect_impaired(struct broker *broker, const struct sti_metrics_visitor *visitor,
                             void *arg)
{
    struct broker_watchdog *watchdog = &broker->cluster->watchdog;
    const struct {
        const char *labels;
        bool value;
    } metrics[] = {{"cause=\"cut_off\"", broker_is_cut_off(broker, sti_now_us(broker->host))},
                   {"cause=\"disk_hangs\"", atomic_load(&watchdog->disk_hangs)},
                   {"cause=\"followers_lost\"", atomic_load(&watchdog->followers_lost)}};
    for (size_t i = 0; i < countof(metrics); i++) {
        visitor->value(arg, STI_METRIC_GAUGE, "streamit_node_impaired", metrics[i].labels,
                       "1 while this node runs but cannot do its work, by cause",
                       metrics[i].value ? 1 : 0);
    }
}

static void collect_nodes(const struct broker *broker, const struct catalog_image *image,
                          const struct sti_metrics_visitor *visitor, void *arg)
{
    uint32_t count = image->nodes == NULL ? 1 : image->nodes->count;
    struct sti_cluster_node *nodes = xcalloc(count, sizeof *nodes);

    for (uint32_t i = 0; i < count; i++) {
        nodes[i].node_id =
            image->nodes == NULL ? broker->host->node->node_id : image->nodes->nodes[i]->id;
    }

    (void)count_partitions(image, nodes, count);
    for (uint32_t i = 0; i < count; i++) {
        char labels[32];
        (void)snprintf(labels, sizeof labels, "node=\"%d\"", nodes[i].node_id);
        visitor->value(arg, STI_METRIC_GAUGE, "streamit_cluster_leaders", labels,
                       "Partitions that a node of the cluster leads", nodes[i].leads);
    }

    /* With a series for each node, an alert can tell one long outage from a rolling restart. */
    for (uint32_t i = 0; i < count; i++) {
        bool fenced = image->nodes != NULL && image->nodes->nodes[i]->fenced;
        char labels[32];

        (void)snprintf(labels, sizeof labels, "node=\"%d\"", nodes[i].node_id);
        visitor->value(arg, STI_METRIC_GAUGE, "streamit_cluster_node_fenced", labels,
                       "1 while a node of the cluster is down", fenced ? 1 : 0);
    }

    free(nodes);
}

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct broker *broker =
        STI_CONTAINER_OF(collector, struct broker_cluster, stats.collector)->stats.broker;
    uint32_t up = 0;
    uint32_t fenced = 0;
    uint32_t draining = 0;
    uint64_t term;
    int32_t controller;

    if (visitor->value == NULL) {
        return;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        fenced += node->fenced;
        draining += !node->fenced && node->draining;
        up += !node->fenced && !node->draining;
    }

    bool leads =
        sti_metadata_of(&broker->metadata)->is_leader(broker->metadata.self, &term, &controller);
    struct counts counts = count_partitions(image, NULL, 0);
    uint64_t leaderless_us =
        atomic_load(&broker->cluster->stats.leaderless_us) +
        (sti_now_us(broker->host) - atomic_load(&broker->cluster->stats.since_us)) *
            image->leaderless;

    const struct {
        int type;
        const char *name, *labels, *help;
        double value;
    } metrics[] = {
        {STI_METRIC_GAUGE, "streamit_controller_active", "",
         "1 on the controller (the node that leads the metadata), 0 on other nodes", leads ? 1 : 0},
        {STI_METRIC_GAUGE, "streamit_cluster_nodes", "state=\"up\"",
         "Nodes of the cluster, by state", up},
        {STI_METRIC_GAUGE, "streamit_cluster_nodes", "state=\"fenced\"",
         "Nodes of the cluster, by state", fenced},
        {STI_METRIC_GAUGE, "streamit_cluster_nodes", "state=\"draining\"",
         "Nodes of the cluster, by state", draining},
        {STI_METRIC_GAUGE, "streamit_cluster_partitions_leaderless", "",
         "Partitions of the cluster without a leader", image->leaderless},
        {STI_METRIC_GAUGE, "streamit_cluster_partitions_under_replicated", "",
         "Partitions of the cluster with replicas that are not in sync", counts.under_replicated},
        {STI_METRIC_GAUGE, "streamit_cluster_partitions_below_min_insync", "",
         "Partitions of the cluster that refuse records with acks=quorum", counts.below_min_insync},
        {STI_METRIC_GAUGE, "streamit_cluster_partitions_moving", "",
         "Partitions of the cluster whose replicas are being moved", counts.moving},
        {STI_METRIC_COUNTER, "streamit_cluster_elections_total", "",
         "Times that a partition of the cluster got another leader", (double)image->elections},
        {STI_METRIC_COUNTER, "streamit_cluster_losses_total", "",
         "Elections of a partition leader that may lack acknowledged records",
         (double)image->losses},
        {STI_METRIC_COUNTER, "streamit_cluster_leaderless_seconds_total", "",
         "Time that partitions were without a leader, summed over all partitions",
         (double)leaderless_us / 1e6},
    };
    for (size_t i = 0; i < countof(metrics); i++) {
        visitor->value(arg, metrics[i].type, metrics[i].name, metrics[i].labels, metrics[i].help,
                       metrics[i].value);
    }

    collect_nodes(broker, image, visitor, arg);
    collect_impaired(broker, visitor, arg);
    broker_repair_collect(broker, visitor, arg);
    catalog_unref(image);
}

void broker_cluster_stats_start(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    broker->cluster->stats.broker = broker;
    broker->cluster->stats.collector.collect = collect;
    host->collector_add(host->ctx, &broker->cluster->stats.collector);
}

void broker_cluster_stats_stop(struct broker *broker)
{
    const struct sti_host *host = broker->host;
    host->collector_remove(host->ctx, &broker->cluster->stats.collector);
}
