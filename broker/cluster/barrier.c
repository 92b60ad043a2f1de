/* barrier.c -- delays the response to a change until the other nodes have applied it.
 *
 * A client may send its next request to any node. The response to a ping has the applied index of
 * its node, so controller.c pings the nodes that a barrier waits for. All barriers share these
 * pings.
 *
 * No barrier waits for a node that is fenced or has ended. A node that misses the timeout is not
 * awaited again until it has caught up, so a frozen or unreachable node delays changes only once.
 */
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { PING_INTERVAL_MIN_US = 1000, PING_INTERVAL_MAX_US = 50000, LATE_PING_INTERVAL_US = 250000 };

struct barrier {
    struct list_node node;
    uint64_t index, started_us;
    bool confirmed;
    void (*done)(void *ctx, bool confirmed);
    void *ctx;
};

void broker_barrier(struct broker *broker, void (*done)(void *ctx, bool confirmed), void *ctx)
{
    struct broker_controller *c = &broker->cluster->controller;
    if (!broker->clustered || c->barrier_timeout_us == 0) {
        done(ctx, true);
        return;
    }

    struct barrier *barrier = xmalloc(sizeof *barrier);

    /* The index is read under the lock, so that the list is sorted by it. */
    pthread_mutex_lock(&c->mu);
    uint64_t now = sti_now_us(broker->host);
    const struct catalog_image *image = catalog_get(broker->catalog);
    *barrier = (struct barrier){.index = image->index, .started_us = now, .done = done, .ctx = ctx};
    bool stopped = c->barriers_stopped;
    if (!stopped) {
        list_push_back(&c->barriers, &barrier->node);
        broker_periodic_task_schedule(&c->monitor, now);
    }
    pthread_mutex_unlock(&c->mu);
    catalog_unref(image);

    if (stopped) {
        free(barrier);
        done(ctx, false);
    }
}

/* True if another node may serve clients, and is not known to have applied `index`. */
static bool is_behind(const struct broker_member *member, const struct catalog_node *node,
                      uint64_t index)
{
    bool is_self = member->id == member->broker->host->node->node_id;
    bool is_alive = node != NULL && !node->fenced && member->dead != node->incarnation;
    return !is_self && is_alive && member->applied < index;
}

/* True if a node has missed a timeout, and has not caught up or rejoined since. */
static bool is_late(const struct broker_member *member, const struct catalog_node *node)
{
    return is_behind(member, node, member->missed_index) && node->changed <= member->missed_index;
}

/* True if a barrier has ended. This sets its result, and marks the nodes that have missed it. */
static bool barrier_check(struct broker *broker, struct barrier *barrier,
                          const struct catalog_image *image, uint64_t now)
{
    struct broker_controller *c = &broker->cluster->controller;
    bool expired = now >= barrier->started_us + c->barrier_timeout_us;

    barrier->confirmed = true;
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        struct broker_member *member = broker_member_find(c, node->id); /* NULL: not dialed yet */
        if (member != NULL && !is_behind(member, node, barrier->index)) {
            continue;
        }

        barrier->confirmed = false;
        if (member != NULL && is_late(member, node)) {
            continue;
        }
        if (!expired) {
            return false;
        }

        if (member != NULL) {
            member->missed_index = MAX(barrier->index, node->changed);
        }
        sti_log(broker->host, STI_LOG_WARN, "change_not_confirmed",
                "a node has not confirmed a change in time: its clients may see the old state",
                STI_F_INT("node_id", node->id));
    }
    return true;
}

uint64_t broker_barriers_check(struct broker *broker, const struct catalog_image *image,
                               uint64_t now, struct list *ended)
{
    struct broker_controller *c = &broker->cluster->controller;
    STI_ASSERT_LOCKED(&c->mu);

    LIST_FOR_EACH_SAFE (barrier, &c->barriers, struct barrier, node) {
        if (!barrier_check(broker, barrier, image, now)) {
            return barrier->started_us + c->barrier_timeout_us;
        }
        list_remove(&barrier->node);
        list_push_back(ended, &barrier->node);
    }
    return BROKER_NEVER;
}

uint64_t broker_barriers_ping_interval(const struct broker_member *member,
                                       const struct catalog_image *image, uint64_t now)
{
    struct broker_controller *c = &member->broker->cluster->controller;
    STI_ASSERT_LOCKED(&c->mu);

    const struct catalog_node *node = catalog_node(image, member->id);
    if (is_late(member, node)) {
        return LATE_PING_INTERVAL_US;
    }

    const struct barrier *oldest = LIST_OBJECT(list_first(&c->barriers), struct barrier, node);
    if (oldest == NULL || !is_behind(member, node, oldest->index)) {
        return 0;
    }

    uint64_t waited_us = now - MIN(now, oldest->started_us);
    return MIN(PING_INTERVAL_MIN_US + waited_us / 4, PING_INTERVAL_MAX_US);
}

/* True if a node has applied `index`, or will do so before it serves again. @locks c->mu held */
static bool has_confirmed(struct broker *broker, const struct catalog_node *node, uint64_t index)
{
    struct broker_controller *c = &broker->cluster->controller;
    STI_ASSERT_LOCKED(&c->mu);

    if (node == NULL || node->id == broker->host->node->node_id) {
        return true;
    }

    const struct broker_member *member = broker_member_find(c, node->id);
    return member != NULL && (member->applied >= index || member->dead == node->incarnation);
}

int32_t broker_unconfirmed_leader(struct broker *broker, const char *topic_name, uint64_t index)
{
    struct broker_controller *c = &broker->cluster->controller;
    if (!broker->clustered || c->barrier_timeout_us == 0) {
        return -1;
    }

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = catalog_find(image, topic_name);
    int32_t unconfirmed = -1;

    pthread_mutex_lock(&c->mu);
    for (int32_t p = 0; topic != NULL && p < topic->partition_count && unconfirmed < 0; p++) {
        const struct catalog_partition *partition = &topic->partitions[p];
        for (uint32_t i = 0; i < partition->replica_count; i++) {
            /* A fenced leader keeps serving a partition that no other node can take over. */
            int32_t id = partition->replicas[i];
            bool may_lead = partition->leader == id || partition->leader < 0;
            if (may_lead && !has_confirmed(broker, catalog_node(image, id), index)) {
                unconfirmed = id;
            }
        }
    }
    pthread_mutex_unlock(&c->mu);

    catalog_unref(image);
    return unconfirmed;
}

void broker_barriers_complete(struct list *ended)
{
    LIST_FOR_EACH_SAFE (barrier, ended, struct barrier, node) {
        list_remove(&barrier->node);
        barrier->done(barrier->ctx, barrier->confirmed);
        free(barrier);
    }
}

void broker_barriers_stop(struct broker *broker)
{
    struct broker_controller *c = &broker->cluster->controller;
    struct list ended = {0};

    pthread_mutex_lock(&c->mu);
    c->barriers_stopped = true;
    list_move_all(&ended, &c->barriers);
    pthread_mutex_unlock(&c->mu);

    broker_barriers_complete(&ended);
}
