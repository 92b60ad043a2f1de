/* nodes.c -- applies the commands that register, fence, unfence, drain and remove nodes.
 *
 * These commands list no partitions: every node computes the same effect on each partition. A node
 * that restarts, stops or is fenced leaves every ISR that has another member. Each partition that
 * it led elects another leader.
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/internal.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* ---- nodes from messages -------------------------------------------------------------------- */

/* Fill `out` from a message. Returns out->listeners, which the caller frees. */
static struct catalog_listener *node_from_message(const Streamit__Internal__Node *m,
                                                  struct catalog_node *out)
{
    struct catalog_listener *listeners = xcalloc(m->n_listeners, sizeof *listeners);

    *out = (struct catalog_node){.id = m->node_id,
                                 .fenced = m->fenced,
                                 .draining = m->draining,
                                 .leaving = m->leaving,
                                 .controller_only = m->controller_only,
                                 .secured = m->secured,
                                 .refuses = m->refuses,
                                 .syncs = m->syncs,
                                 .incarnation = m->incarnation,
                                 .changed = m->changed,
                                 .level = m->level,
                                 .listener_count = (uint32_t)m->n_listeners,
                                 .listeners = listeners,
                                 .address = m->address,
                                 .rack = m->rack,
                                 .version = m->version};
    memcpy(out->disk_id, m->disk_id.data, sizeof out->disk_id);

    for (size_t i = 0; i < m->n_listeners; i++) {
        listeners[i] = (struct catalog_listener){.name = m->listeners[i]->name,
                                                 .host = m->listeners[i]->host,
                                                 .port = m->listeners[i]->port};
    }

    return listeners;
}

static bool node_is_valid(const Streamit__Internal__Node *m)
{
    return m->node_id >= 0 && m->disk_id.len == 16;
}

int catalog_node_restore(struct catalog_image *image, const Streamit__Internal__Node *m)
{
    struct catalog_node node;
    if (!node_is_valid(m) || catalog_node(image, m->node_id) != NULL) {
        return STI_E_DATA_LOSS;
    }

    struct catalog_listener *listeners = node_from_message(m, &node);
    catalog_image_put_node(image, NULL, &node);
    free(listeners);
    return STI_OK;
}

/* ---- registration --------------------------------------------------------------------------- */

struct start {
    const Streamit__Internal__RegisterNode *c; /* its list `empty` is sorted */
    bool unknown; /* a new disk or an old copy of the data folder: all its replicas are lost */
    bool same_disk;
    bool compare_logs;  /* the cluster has finalized CATALOG_LEVEL_COMPARE_LOGS */
    bool default_syncs; /* the earlier process has synced the topics without a flush.policy */
    bool recovered;     /* this is the first registration after `streamit cluster recover` */
};

static int compare_ids(const void *a, const void *b)
{
    const ProtobufCBinaryData *left = a;
    const ProtobufCBinaryData *right = b;

    if (left->len == 16 && right->len == 16) {
        return memcmp(left->data, right->data, 16);
    }

    /* Malformed IDs sort first, and match no topic. */
    return (left->len == 16) - (right->len == 16);
}

/* What a replica still has after its node has started again. */
static Streamit__Internal__ReplicaState start_state(const struct start *start,
                                                    const struct catalog_topic *topic,
                                                    const struct catalog_partition *p, int replica)
{
    if (start->unknown) {
        /* An election that waits for this replica must still see its log. */
        bool awaited =
            start->compare_logs && start->same_disk && (p->may_lack_records >> replica & 1u) != 0;
        if (awaited) {
            return STREAMIT__INTERNAL__REPLICA_STATE__DOUBTFUL;
        }
        return STREAMIT__INTERNAL__REPLICA_STATE__LOST;
    }

    /* The node lists the topics whose storage keeps nothing across a restart. */
    const ProtobufCBinaryData id = {.len = 16, .data = (uint8_t *)(uintptr_t)topic->id};
    if (start->c->n_empty > 0 &&
        bsearch(&id, start->c->empty, start->c->n_empty, sizeof id, compare_ids) != NULL) {
        return STREAMIT__INTERNAL__REPLICA_STATE__DOUBTFUL;
    }

    /* The page cache survives the end of a process, but not a power failure. */
    bool synced =
        catalog_replicas_sync(topic, start->default_syncs) && (p->unsynced >> replica & 1u) == 0;
    if (start->c->end == STREAMIT__INTERNAL__NODE_END__POWER_LOST && !synced) {
        return STREAMIT__INTERNAL__REPLICA_STATE__DOUBTFUL;
    }
    return STREAMIT__INTERNAL__REPLICA_STATE__BEHIND;
}

/* True if the data folder may be a snapshot that was taken while the registered process ran. It is
 * not if that process has stopped cleanly on it, and no other process has used it since. */
static bool may_be_snapshot(const Streamit__Internal__RegisterNode *c)
{
    return c->end != STREAMIT__INTERNAL__NODE_END__STOPPED || c->n_known > 2;
}

static bool start_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                         struct catalog_partition *p)
{
    const struct start *start = ctx;
    const struct catalog_rules rules = catalog_rules_of(topic, p);
    int32_t node = start->c->node->node_id;
    int replica = catalog_replica_index(p, node);

    if (start->recovered && p->replica_count > 1) {
        /* The metadata may be old, so any replica may have the newest records. */
        p->isr = p->eligible = p->restarted = 0;
        p->may_lack_records = catalog_replica_mask(p->replica_count);
        p->leader = -1;
    }

    if (replica < 0) {
        return false;
    }

    catalog_demote(image, p, &rules, replica, start_state(start, topic, p, replica));
    if (start->compare_logs && may_be_snapshot(start->c) && p->replica_count > 1) {
        p->restarted |= 1u << replica;
    }
    if (p->leader == node) { /* a new process must lead in a new leader epoch */
        p->leader = -1;
    }

    catalog_elect_leader(image, p, -1);
    catalog_finish_change(image, topic, p);

    /* A new partition epoch rejects an election that has compared the log of the last process. */
    return start->compare_logs && p->leader < 0;
}

static bool handover_change(void *ctx, const struct catalog_image *image,
                            struct catalog_topic *topic, struct catalog_partition *p)
{
    const struct start *start = ctx;
    if (p->leader == start->c->node->node_id) {
        catalog_elect_leader(image, p, p->leader);
        catalog_finish_change(image, topic, p);
    }
    return false;
}

/* True if the registered process may have stored records of a partition that was added after the
 * command of index `seen`. The node must not have changed since that command.
 *
 * No acknowledgement has relied on a fenced node. So it need not know the newest partitions, and a
 * client that keeps creating some cannot keep it out of the cluster. */
static bool has_newer(const struct catalog_image *image, const struct catalog_node *node,
                      uint64_t seen)
{
    if (node->fenced && catalog_level_finalized(image, CATALOG_LEVEL_FENCED_JOINS)) {
        return false;
    }

    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;
    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            if (p->added > seen && catalog_replica_index(p, node->id) >= 0) {
                return true;
            }
        }
    }
    return false;
}

static int register_check(const struct catalog_image *image, const struct catalog_node *old,
                          const Streamit__Internal__RegisterNode *c, struct sti_err *err)
{
    const Streamit__Internal__Node *m = c->node;
    if (!node_is_valid(m)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "node %d: malformed registration",
                           m->node_id);
    }

    /* A new disk may take over an ID only when the old node is fenced: otherwise both may run. */
    if (old != NULL && !old->fenced && memcmp(old->disk_id, m->disk_id.data, 16) != 0) {
        return sti_err_set(err, STI_E_IN_USE,
                           "node id %d is in use by a node at %s with another data folder",
                           m->node_id, old->address);
    }

    if (m->level < image->level) {
        return sti_err_set(
            err, STI_E_UNSUPPORTED,
            "node %d supports feature level %u, but the cluster uses %u: upgrade the node",
            m->node_id, m->level, image->level);
    }

    /* A delayed registration may arrive after that of the next process. It may also fail to list a
     * newer topic whose records were lost with the previous process. */
    bool new_process = old != NULL && old->incarnation != m->incarnation;
    if (new_process && (old->changed > c->seen || has_newer(image, old, c->seen))) {
        return sti_err_set(
            err, STI_E_STALE_EPOCH,
            "the registration of node %d was based on outdated information; the node tries again",
            m->node_id);
    }

    return STI_OK;
}

int catalog_apply_register(const struct catalog_image *image, struct catalog_image *next,
                           const Streamit__Internal__RegisterNode *c, struct sti_err *err)
{
    struct start start = {.c = c};
    struct catalog_node node;

    if (c->node == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a registration without a node");
    }

    const struct catalog_node *old = catalog_node(image, c->node->node_id);
    int rc = register_check(image, old, c, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct catalog_listener *listeners = node_from_message(c->node, &node);
    bool same_disk = old != NULL && memcmp(old->disk_id, node.disk_id, sizeof node.disk_id) == 0;
    bool same_process = same_disk && old->incarnation == node.incarnation;

    /* A formerly standalone node has partitions but no registration; its replicas are valid. */
    start.unknown = old != NULL;

    /* The data folder lists the processes that used it. If the registered one is missing, the
     * folder is an older copy. */
    for (size_t i = 0; same_disk && i < c->n_known; i++) {
        if (c->known[i] == old->incarnation) {
            start.unknown = false;
        }
    }

    /* start_state searches this list for every replica of the node. */
    if (c->n_empty > 0) {
        qsort(c->empty, c->n_empty, sizeof *c->empty, compare_ids);
    }

    start.same_disk = same_disk;
    start.compare_logs = catalog_level_finalized(image, CATALOG_LEVEL_COMPARE_LOGS);
    start.default_syncs = catalog_default_syncs(image) && !c->empty_unlisted;
    start.recovered = image->recovered;

    /* Topics that are older than the first registration come from a standalone node. */
    bool first = image->nodes == NULL && image->topic_count == 0;
    next->lowest_level = first ? node.level : MIN(image->lowest_level, node.level);
    next->recovered = image->recovered && same_process;

    /* A restart ends a fence, but not a drain or a removal that the operator has ordered. */
    node.fenced = same_process && old->fenced;
    node.draining = old != NULL && old->draining;
    node.leaving = old != NULL && old->leaving;
    node.changed = same_process ? old->changed : next->index;

    catalog_image_put_node(next, old, &node);

    if (!same_process) {
        /* A restart may have lost records, so the node's replicas must catch up again. */
        catalog_change_all(image, next, start_change, &start);
    } else if (node.refuses) {
        /* Clients cannot use a leader that refuses them. */
        catalog_change_all(image, next, handover_change, &start);
    }
    catalog_spread_failover(image, next, node.id);

    free(listeners);
    return STI_OK;
}

/* ---- fencing, draining and removing nodes --------------------------------------------------- */

static bool node_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                        struct catalog_partition *p)
{
    const Streamit__Internal__ChangeNode *c = ctx;
    const struct catalog_rules rules = catalog_rules_of(topic, p);

    int replica = catalog_replica_index(p, c->node_id);
    if (replica < 0) {
        return false;
    }
    if (c->action == STREAMIT__INTERNAL__NODE_ACTION__FENCE) {
        catalog_demote(image, p, &rules, replica, STREAMIT__INTERNAL__REPLICA_STATE__BEHIND);
    }

    /* A draining node stays in sync, and gives up only its leadership. It gives none to a node that
     * was drained before, because the operator may switch that one off at any time. */
    bool drains = c->action == STREAMIT__INTERNAL__NODE_ACTION__DRAIN;
    if (drains && catalog_level_finalized(image, CATALOG_LEVEL_KEPT_DRAINS)) {
        drains = catalog_successor(image, p) >= 0;
    }

    bool hands_over = drains || c->action == STREAMIT__INTERNAL__NODE_ACTION__REMOVE;
    catalog_elect_leader(image, p, hands_over ? c->node_id : -1);
    catalog_finish_change(image, topic, p);
    return false;
}

int catalog_apply_node(const struct catalog_image *image, struct catalog_image *next,
                       const Streamit__Internal__ChangeNode *c, bool by_controller,
                       struct sti_err *err)
{
    const struct catalog_node *old = catalog_node(image, c->node_id);
    if (old == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "node %d is not registered", c->node_id);
    }

    /* A late command about an earlier process must not fence its successor. */
    if (c->incarnation != 0 && c->incarnation != old->incarnation) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "node %d has been restarted meanwhile",
                           c->node_id);
    }

    struct catalog_node node = *old;
    switch (c->action) {
    case STREAMIT__INTERNAL__NODE_ACTION__FENCE:
    case STREAMIT__INTERNAL__NODE_ACTION__UNFENCE:
        node.fenced = c->action == STREAMIT__INTERNAL__NODE_ACTION__FENCE;
        if (node.fenced != old->fenced) {
            node.changed = next->index;
        }
        break;
    case STREAMIT__INTERNAL__NODE_ACTION__DRAIN:
    case STREAMIT__INTERNAL__NODE_ACTION__UNDRAIN:
        node.draining = c->action == STREAMIT__INTERNAL__NODE_ACTION__DRAIN;

        /* Ending a drain also cancels a removal. */
        node.leaving = node.draining && old->leaving;
        break;
    case STREAMIT__INTERNAL__NODE_ACTION__REMOVE:
        /* The controller sends this command after it has removed the node from the quorum. */
        if (by_controller && catalog_replicas_on(image, old->id) == 0) {
            catalog_image_put_node(next, old, NULL);
            return STI_OK;
        }
        node.draining = node.leaving = true;
        break;
    default:
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "node %d: unknown action %d", c->node_id,
                           (int)c->action);
    }

    if (node.fenced == old->fenced && node.draining == old->draining &&
        node.leaving == old->leaving) {
        return STI_OK; /* nothing changes */
    }

    /* The node changes first, because the elections read its new state. */
    catalog_image_put_node(next, old, &node);
    catalog_change_all(image, next, node_change, (void *)(uintptr_t)c);
    catalog_spread_failover(image, next, node.id);
    return STI_OK;
}

/* A node of a lower level drops `syncs` from its state, and from the snapshots that it sends. So the
 * nodes may disagree about it. Clear it everywhere; each node then registers it again. */
static void forget_syncs(struct catalog_image *next)
{
    for (uint32_t i = 0; next->nodes != NULL && i < next->nodes->count; i++) {
        const struct catalog_node *old = next->nodes->nodes[i];
        struct catalog_node node = *old;
        node.syncs = false;
        catalog_image_put_node(next, old, &node);
    }
}

int catalog_apply_level(struct catalog_image *next, const Streamit__Internal__FinalizeLevel *c,
                        struct sti_err *err)
{
    /* Fenced nodes count too, because they could not return to a cluster of a higher level. */
    char old[128] = "";
    size_t len = 0;
    for (uint32_t i = 0; next->nodes != NULL && i < next->nodes->count; i++) {
        const struct catalog_node *node = next->nodes->nodes[i];
        if (node->level < c->level && len < sizeof old) {
            len += (size_t)snprintf(old + len, sizeof old - len, "%snode %d", len == 0 ? "" : ", ",
                                    node->id);
        }
    }

    if (len > 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "not every node supports feature level %u: upgrade or remove %s first",
                           c->level, old);
    }
    if (c->level < next->level) {
        return sti_err_set(err, STI_E_PRECONDITION, "feature level %u cannot follow %u", c->level,
                           next->level);
    }

    bool begins_default_syncs = c->level >= CATALOG_LEVEL_DEFAULT_SYNCS &&
                                !catalog_level_finalized(next, CATALOG_LEVEL_DEFAULT_SYNCS);
    if (begins_default_syncs && !c->is_new) {
        forget_syncs(next);
    }

    next->level = c->level; /* catalog_apply fails if this node does not support the level */

    /* The key is set only once, because the producer IDs in use depend on it. */
    if (catalog_level_finalized(next, CATALOG_LEVEL_PRODUCER_KEY) &&
        !catalog_has_producer_key(next)) {
        next->producer_key[0] = c->producer_key_0;
        next->producer_key[1] = c->producer_key_1;
    }

    return STI_OK;
}
