/* cluster.c -- the lifecycle of this folder, and its reaction to new images of the cluster
 * state. */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "broker/cluster/repair.h"
#include "broker/cluster/space.h"
#include "lib/base/xalloc.h"
#include "streamit/metrics.h"

enum { RECOVERY_DELAY_US = 20000 /* lets a burst of images pass first */ };

void broker_cluster_init(struct broker *broker, const void *conf)
{
    broker->cluster->conf = conf;
    broker_producer_ids_init(broker);
    broker_controller_init(broker);
    broker_repair_init(broker);
    broker_periodic_task_init(&broker->cluster->watchdog.periodic_task, broker->host,
                              broker_watchdog_run, broker);
    broker_periodic_task_init(&broker->cluster->recovery.periodic_task, broker->host,
                              broker_unclean_recovery_run, broker);
    broker_periodic_task_init(&broker->cluster->maintenance.periodic_task, broker->host,
                              broker_maintenance_run, broker);
    broker_membership_init(broker);
    broker_space_init(broker);
    broker_inspection_init(broker);
}

void broker_cluster_fini(struct broker *broker)
{
    broker_repair_fini(broker);
    broker_periodic_task_fini(&broker->cluster->maintenance.periodic_task);
    broker_periodic_task_fini(&broker->cluster->recovery.periodic_task);
    broker_periodic_task_fini(&broker->cluster->watchdog.periodic_task);
    broker_space_fini(broker);
    broker_controller_fini(broker);
    broker_membership_fini(broker);
    pthread_mutex_destroy(&broker->cluster->producer_ids.mu);
}

static void report_catching_up(struct broker *broker, bool catching_up)
{
    broker->host->health(broker->host->ctx, STI_CONDITION_CATCHING_UP,
                         catching_up ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                         "replicas on this node have not caught up since it started: do not "
                         "restart another node yet");
    broker->cluster->catching_up = catching_up;
}

int broker_cluster_bind(struct broker *broker, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    if (!broker->clustered) {
        return STI_OK;
    }

    report_catching_up(broker, true);
    broker->cluster->controller.monitor.timer.strand = host->urgent;
    broker->cluster->watchdog.periodic_task.timer.strand = host->urgent;
    return host->bind(host->ctx, STI_PEER_ID, broker->cluster->conf->peer, STI_PEER_MAJOR, 0,
                      &broker->cluster->peer, err);
}

int broker_cluster_start(struct broker *broker, struct sti_err *err)
{
    int rc = broker->clustered ? broker_peer_service_start(broker, err)
                               : broker_level_start_standalone(broker, err);
    if (rc == STI_OK) {
        broker_cluster_stats_start(broker);
    }

    if (broker->clustered && rc == STI_OK) {
        atomic_store(&broker->cluster->started, true);
        broker_periodic_task_schedule(&broker->cluster->controller.connections,
                                      sti_now_us(broker->host));
        broker_space_start(broker);
        broker_membership_start(broker);
        broker_periodic_task_schedule(&broker->cluster->recovery.periodic_task,
                                      sti_now_us(broker->host));
    }

    if (rc == STI_OK) {
        broker_periodic_task_schedule(&broker->cluster->watchdog.periodic_task,
                                      sti_now_us(broker->host));
    }
    return rc;
}

void broker_cluster_stop(struct broker *broker)
{
    broker_cluster_stats_stop(broker);
    broker_periodic_task_stop(&broker->cluster->watchdog.periodic_task);
    if (broker->clustered) {
        broker_periodic_task_stop(&broker->cluster->membership.periodic_task);
        broker_repair_stop(broker);
        broker_periodic_task_stop(&broker->cluster->recovery.periodic_task);
        broker_periodic_task_stop(&broker->cluster->maintenance.periodic_task);
        broker_space_stop(broker);
        broker_controller_stop(broker);
        broker_peer_service_stop(broker);
    }
}

/* ---- new images ----------------------------------------------------------------------------- */

/* The cluster's limit on the rate of moves, or 0 if it sets none. */
static int64_t follower_rate(const struct catalog_image *image)
{
    const char *rate = image->defaults == NULL
                           ? NULL
                           : catalog_setting(image->defaults, TOPIC_CONFIG_FOLLOWER_RATE, NULL);
    return rate == NULL ? 0 : strtoll(rate, NULL, 10);
}

/* The replicas of this node that are not in sync with a leader. */
struct behind {
    uint32_t moved, others; /* moved: added by a reassignment that has not ended */
    uint32_t offline;       /* without a leader; not among those two */
    bool needed;            /* the partition of one has too few in-sync replicas to take records */
};

static struct behind count_behind(const struct catalog_image *image, int32_t node_id)
{
    struct behind behind = {0};
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            int index = catalog_replica_index(p, node_id);
            uint32_t own = index < 0 || p->leader < 0 ? 0 : (1u << index) & ~p->isr;
            behind.offline += index >= 0 && p->leader < 0;
            behind.moved += (own & p->joining) != 0;
            behind.others += (own & ~p->joining) != 0;
            behind.needed |= own != 0 && (uint32_t)__builtin_popcount(p->isr) < p->min_insync;
        }
    }
    return behind;
}

/* Apply the rate of moves only while replicas move to this node, or while it fills a new disk. The
 * rate stays set after a move, and must not keep a restarted node from catching up, or producers
 * waiting. */
static void update_throttle(struct broker *broker, const struct catalog_image *image)
{
    const struct sti_binding *replication = &broker->partitions->replication;
    int64_t rate = follower_rate(image);
    bool fills_new_disk = broker->cluster->replaced && broker->cluster->catching_up;

    if (rate > 0) {
        const struct behind behind = count_behind(image, broker->host->node->node_id);
        bool copies = fills_new_disk || behind.moved > 0;
        rate = copies && !behind.needed ? rate : 0;
    }

    if (rate != broker->cluster->throttle &&
        STI_IFACE_HAS(sti_replication_of(replication), throttle)) {
        sti_replication_of(replication)->throttle(replication->self, rate);
    }
    broker->cluster->throttle = rate;
}

/* End the condition when this process has joined, and its replicas are in sync for the first time.
 * It never returns, so that a probe does not flap when a replica lags.
 *
 * An offline partition delays that only for as long as an election can take. After that it needs
 * another node or an operator, and must not keep clients from all other partitions. */
void broker_cluster_check_caught_up(struct broker *broker, const struct catalog_image *image)
{
    enum { ELECTION_SESSIONS = 5 };
    struct broker_cluster *cluster = broker->cluster;
    const struct sti_node *self = broker->host->node;
    const struct catalog_node *node = catalog_node(image, self->node_id);
    bool joined = node != NULL && node->incarnation == self->incarnation && !node->fenced;

    if (!cluster->catching_up || !joined) {
        return;
    }

    uint64_t now_us = sti_now_us(broker->host), unset = 0;
    (void)atomic_compare_exchange_strong(&cluster->elections_due_us, &unset,
                                         now_us + ELECTION_SESSIONS * broker_session_us(broker));

    const struct behind behind = count_behind(image, self->node_id);
    if (behind.others == 0 && (behind.offline == 0 || now_us >= cluster->elections_due_us)) {
        report_catching_up(broker, false);
    }
}

void broker_cluster_before_publish(struct broker *broker, const struct catalog_image *before,
                                   const struct catalog_image *after)
{
    const struct sti_binding *replication = &broker->partitions->replication;
    const struct sti_node *self = broker->host->node;
    const struct catalog_node *previous = catalog_node(before, self->node_id);
    const struct catalog_node *current = catalog_node(after, self->node_id);
    uint32_t count = after->nodes == NULL ? 0 : after->nodes->count;

    bool was_registered = previous != NULL && previous->incarnation == self->incarnation;
    bool other_registered = current != NULL && current->incarnation != self->incarnation;
    if (broker->clustered && was_registered && other_registered) {
        /* Two processes would take the same roles. */
        broker_fatal(broker,
                     "another process registered with the node_id of this node, so this node "
                     "stops: give each node its own node_id and data folder");
    }

    if (previous != NULL && current != NULL && !other_registered) {
        broker->cluster->replaced |= memcmp(previous->disk_id, current->disk_id, 16) != 0;
    }
    broker_cluster_check_caught_up(broker, after);
    update_throttle(broker, after);

    broker->cluster->nodes_changed = broker->clustered && before->nodes != after->nodes;
    if (!broker->cluster->nodes_changed || !STI_IFACE_HAS(sti_replication_of(replication), nodes)) {
        return;
    }

    struct sti_replication_node *nodes = xcalloc(count, sizeof *nodes);
    const struct sti_replication_node **pointers = xcalloc(count, sizeof(void *));

    for (uint32_t i = 0; i < count; i++) {
        const struct catalog_node *node = after->nodes->nodes[i];
        nodes[i] = (struct sti_replication_node){.struct_size = sizeof nodes[i],
                                                 .node_id = node->id,
                                                 .address = node->address,
                                                 .incarnation = node->incarnation,
                                                 .up = !node->fenced};
        pointers[i] = &nodes[i];
    }

    sti_replication_of(replication)->nodes(replication->self, pointers, count);
    free((void *)pointers);
    free(nodes);
}

void broker_cluster_after_publish(struct broker *broker)
{
    broker_cluster_stats_update(broker);
    if (!atomic_load(&broker->cluster->started)) {
        return; /* the metadata is still being opened, and accepts no notes or proposals */
    }

    uint64_t now = sti_now_us(broker->host);
    if (broker->clustered && broker->cluster->stats.leaderless > 0) {
        broker_periodic_task_schedule(&broker->cluster->recovery.periodic_task,
                                      now + RECOVERY_DELAY_US);
    }

    if (broker->cluster->nodes_changed) {
        broker_periodic_task_schedule(&broker->cluster->membership.periodic_task, now);
        broker_periodic_task_schedule(&broker->cluster->controller.connections, now);
        broker_periodic_task_schedule(&broker->cluster->controller.monitor, now);
    }
}
