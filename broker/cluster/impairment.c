/* impairment.c -- which nodes cannot do their work, and whether others can take over
 * (decisions/replication.md#gray-failures).
 *
 * The controller judges every node, and lists the impaired ones in its pings. So each node can name
 * the cause to an operator. The verdicts are not part of the cluster state, and safety does not
 * depend on them.
 *
 * Nodes that share a slow disk or an overloaded machine hang together, and elections do not help
 * them. So a node that hangs is fenced only if one of its partitions works without it. Otherwise it
 * is not fenced, and keeps serving what it can. Nodes find a shared hang at different times, so a
 * node whose disk is only silent so far is no successor either.
 */
#include "broker/cluster/cluster.h"

#include <stdcountof.h>

enum {
    /* A slow disk hangs again and again. This is longer than the time to notice the next hang. */
    HUNG_SESSIONS = 3,
    REACHED_SESSIONS = 2 /* a node that has not pinged for this long does not reach this one */
};

static bool is_hanging(const struct broker_member *member)
{
    return member->impairment == STREAMIT__INTERNAL__IMPAIRMENT__DISK_HANGS ||
           member->impairment == STREAMIT__INTERNAL__IMPAIRMENT__METADATA_BEHIND;
}

/* True if one of these disks, or that of the data folder, may hang on a node. */
static bool is_silent(const struct broker_member *member, uint32_t disks)
{
    return (member->silent_disks & (disks | BROKER_DATA_DISK_BIT)) != 0;
}

/* True if a node is up, has responded to this controller, and does not hang. */
static bool is_healthy(const struct broker_member *member, const struct catalog_image *image)
{
    return catalog_node_is_up(image, member->id) && member->applied > 0 && !is_hanging(member) &&
           member->impairment != STREAMIT__INTERNAL__IMPAIRMENT__UNREACHABLE;
}

/* ---- the controller's verdicts -------------------------------------------------------------- */

/* True if a healthy replica can lead a partition that has a hanging one. If several hang, the cause
 * may be shared, and the others may only seem healthy because they get nothing to write. Then there
 * must be enough healthy replicas to acknowledge records.
 * @param disks  the silent disks of the hanging replica's node */
static bool works_without_hanging(const struct broker_controller *c,
                                  const struct catalog_image *image,
                                  const struct catalog_partition *p, uint32_t disks)
{
    uint32_t healthy = 0;
    uint32_t hanging = 0;
    for (uint32_t i = 0; i < p->replica_count; i++) {
        const struct broker_member *member = broker_member_find(c, p->replicas[i]);
        if (member != NULL) {
            bool silent = is_silent(member, disks);
            healthy |= (uint32_t)(is_healthy(member, image) && !silent) << i;

            /* A new controller must not take a node that has not responded yet for a dead one. */
            bool unknown = member->applied == 0 &&
                           member->impairment != STREAMIT__INTERNAL__IMPAIRMENT__UNREACHABLE;
            hanging += is_hanging(member) || silent || unknown;
        }
    }

    return (healthy & (p->isr | p->eligible)) != 0 &&
           (hanging == 1 || (uint32_t)__builtin_popcount(healthy) >= p->min_insync);
}

static bool fencing_helps(const struct broker_controller *c, const struct catalog_image *image,
                          const struct broker_member *member)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *topic;

    while ((topic = catalog_next(image, &at)) != NULL) {
        for (int32_t i = 0; i < topic->partition_count; i++) {
            const struct catalog_partition *p = &topic->partitions[i];
            if (catalog_replica_index(p, member->id) >= 0 &&
                works_without_hanging(c, image, p, member->silent_disks)) {
                return true;
            }
        }
    }
    return false;
}

static void member_judge(struct broker_member *member, uint64_t now)
{
    if (member->ended || member->timed_out) {
        member->impairment = STREAMIT__INTERNAL__IMPAIRMENT__UNREACHABLE;
        member->silent_disks = 0;
    } else if (member->hangs) {
        member->hung_until_us = now + HUNG_SESSIONS * broker_session_us(member->broker);
        member->impairment = member->stalled ? STREAMIT__INTERNAL__IMPAIRMENT__DISK_HANGS
                                             : STREAMIT__INTERNAL__IMPAIRMENT__METADATA_BEHIND;
    } else if (!is_hanging(member) || now >= member->hung_until_us) {
        member->impairment = member->followers_lost ? STREAMIT__INTERNAL__IMPAIRMENT__FOLLOWERS_LOST
                                                    : STREAMIT__INTERNAL__IMPAIRMENT__UNIMPAIRED;
    }
}

void broker_impairments_judge(struct broker_controller *c, const struct catalog_image *image,
                              uint64_t now)
{
    STI_ASSERT_LOCKED(&c->mu);

    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        member_judge(member, now);
    }

    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        member->not_fenced = is_hanging(member) && catalog_node_is_up(image, member->id) &&
                             !fencing_helps(c, image, member);
    }
}

/* ---- pings ---------------------------------------------------------------------------------- */

void broker_impairments_put(const struct broker_controller *c,
                            struct broker_impaired_nodes *impaired, Streamit__Internal__Ping *ping)
{
    STI_ASSERT_LOCKED(&c->mu);

    ping->impaired = impaired->pointers;
    for (const struct broker_member *member = c->members; member != NULL; member = member->next) {
        bool has_cause = member->impairment != STREAMIT__INTERNAL__IMPAIRMENT__UNIMPAIRED;
        if ((has_cause || member->silent_disks != 0) && ping->n_impaired < BROKER_IMPAIRED_MAX) {
            Streamit__Internal__ImpairedNode *entry = &impaired->nodes[ping->n_impaired];
            streamit__internal__impaired_node__init(entry);
            entry->node_id = member->id;
            entry->cause = member->impairment;
            entry->not_fenced = member->not_fenced;
            entry->silent_disks = member->silent_disks;
            impaired->pointers[ping->n_impaired++] = entry;
        }
    }
}

void broker_impairments_receive(struct broker *broker, int32_t from,
                                const Streamit__Internal__Ping *ping)
{
    struct broker_controller *c = &broker->cluster->controller;
    uint64_t now = sti_now_us(broker->host);
    bool probe = false;

    pthread_mutex_lock(&c->mu);
    for (struct broker_member *member = c->members; member != NULL; member = member->next) {
        member->called_us = member->id == from ? now : member->called_us;
        if (ping == NULL) {
            continue;
        }

        member->impairment = STREAMIT__INTERNAL__IMPAIRMENT__UNIMPAIRED;
        member->not_fenced = false;
        member->silent_disks = 0;

        for (size_t i = 0; i < ping->n_impaired; i++) {
            if (ping->impaired[i]->node_id == member->id) {
                member->impairment = ping->impaired[i]->cause;
                member->not_fenced = ping->impaired[i]->not_fenced;
                member->silent_disks = ping->impaired[i]->silent_disks;
            }
        }
        probe = probe || member->impairment == STREAMIT__INTERNAL__IMPAIRMENT__FOLLOWERS_LOST;
    }
    pthread_mutex_unlock(&c->mu);

    if (probe) { /* the monitor pings such a node */
        broker_periodic_task_schedule(&c->monitor, now);
    }
}

/* ---- queries -------------------------------------------------------------------------------- */

const char *broker_impairment_of(struct broker *broker, int32_t node_id)
{
    static const char *const names[] = {
        [STREAMIT__INTERNAL__IMPAIRMENT__UNREACHABLE] = "unreachable",
        [STREAMIT__INTERNAL__IMPAIRMENT__DISK_HANGS] = "disk_hangs",
        [STREAMIT__INTERNAL__IMPAIRMENT__METADATA_BEHIND] = "metadata_behind",
        [STREAMIT__INTERNAL__IMPAIRMENT__FOLLOWERS_LOST] = "followers_lost"};
    struct broker_controller *c = &broker->cluster->controller;

    if (broker_is_cut_off(broker, sti_now_us(broker->host))) { /* the verdicts are outdated */
        return node_id == broker->host->node->node_id ? "cut_off" : NULL;
    }

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, node_id);
    size_t cause = member == NULL ? 0 : (size_t)member->impairment;
    pthread_mutex_unlock(&c->mu);
    return cause < countof(names) ? names[cause] : "unknown";
}

bool broker_node_disk_is_silent(struct broker *broker, int32_t node_id,
                                const struct broker_disk *disk)
{
    struct broker_controller *c = &broker->cluster->controller;

    pthread_mutex_lock(&c->mu);
    const struct broker_member *member = broker_member_find(c, node_id);
    bool silent = member != NULL && is_silent(member, broker_disk_bit(disk));
    pthread_mutex_unlock(&c->mu);
    return silent;
}

struct broker_surroundings broker_surroundings_get(struct broker *broker, uint64_t now)
{
    struct broker_controller *c = &broker->cluster->controller;
    struct broker_surroundings around = {.reached_by_all = true};
    const struct catalog_image *image = catalog_get(broker->catalog);

    pthread_mutex_lock(&c->mu);
    for (const struct broker_member *member = c->members; member != NULL; member = member->next) {
        const struct catalog_node *node = catalog_node(image, member->id);
        bool is_broker = node != NULL && !node->fenced && !node->controller_only;
        around.broker_hangs = around.broker_hangs || (is_broker && is_hanging(member));

        if (member->id == broker->host->node->node_id) {
            around.not_fenced = member->not_fenced;
            continue;
        }

        around.other_healthy |= is_healthy(member, image) && !is_silent(member, 0);
        if (is_broker && member->called_us + REACHED_SESSIONS * broker_session_us(broker) < now) {
            around.reached_by_all = false;
        }
    }
    pthread_mutex_unlock(&c->mu);

    around.fenced = !catalog_node_is_up(image, broker->host->node->node_id);
    catalog_unref(image);
    return around;
}
