/* elections.c -- elects the leader of a partition, and tracks which replicas have every
 * acknowledged record.
 *
 * Each replica is in one of these sets:
 *
 *     isr       It is in sync and has every acknowledged record. The leader is in this set.
 *     eligible  It left an ISR that then had fewer than min.insync.replicas members. Nothing was
 *               acknowledged since, so it still has every acknowledged record.
 *     may_lack_records
 *               It was in sync or eligible, but may have lost records through a power failure or a
 *               failed disk. It may also have their last copy, so an unclean election waits for
 *               it. If the last complete replica reports a loss, all replicas join this set.
 *     none      It has fallen behind, so it can lead only after an unclean election.
 *
 * The leader is the first replica in the list that is up and in sync, or else the first eligible
 * one. An eligible leader becomes the only member of the ISR, and the former members become
 * eligible. The last member of an ISR stays in it while its node is down: either the node returns,
 * or a loss must be accepted. The cluster state does not say which of the other logs is longest, so
 * an unclean election is a separate command (cluster/unclean_recovery.c).
 *
 * A leader that reports a failure is followed by the next in-sync replica in the list.
 *
 * When a node gives up all its partitions, a later in-sync replica is elected instead of the first
 * if that evens out the leaders of the topic (catalog_spread_failover).
 *
 * A node that has crashed may have started from a snapshot of its disk. Its replicas stay in their
 * sets, but are marked as `restarted`, and the rules above skip them. If no other replica can lead,
 * the controller compares the logs (cluster/log_election.c).
 *
 * After a power failure, a replica stays in its set only if it has synced every acknowledged record.
 * That holds if the topic stores flush.policy=commit, or has no stored policy while every node has
 * registered `commit` as its default. When either begins to hold, the replicas are marked as
 * `unsynced`. The leader ends its mark first: it begins to wait for syncs, syncs its log, and reports
 * that. A sync that a follower begins afterwards covers all that was acknowledged without one, and
 * its report ends its own mark. Below CATALOG_LEVEL_DEFAULT_SYNCS, a mark ends when its replica joins
 * the ISR.
 *
 * A move drops replicas in two steps. First the replicas that stay must be in sync. Then each of
 * them must report that it has synced its log (partition/move_sync.c), because those that are
 * dropped may have the only copies that survive a power failure.
 *
 * Everything here is a pure function of the cluster state.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/internal.h"
#include "lib/base/assert.h"
#include "lib/base/xalloc.h"

static uint32_t bit(int replica)
{
    return 1u << replica;
}

static uint32_t count_of(uint32_t set)
{
    return (uint32_t)__builtin_popcount(set);
}

static bool setting_is(const struct catalog_topic *topic, const char *key, const char *value)
{
    const char *current = catalog_setting(topic, key, NULL);
    return current != NULL && strcmp(current, value) == 0;
}

uint32_t catalog_min_insync(const struct catalog_topic *topic, uint32_t replicas)
{
    bool own = false;
    const char *value = catalog_setting(topic, "min.insync.replicas", &own);

    /* Without a setting, require a second copy only if a replica can then still fail. */
    uint32_t minimum = replicas >= 3 ? 2 : 1;
    if (value != NULL) {
        minimum = (uint32_t)strtoul(value, NULL, 10);
    }

    /* A default is capped at the number of replicas; a topic's own value is not. */
    if (own || minimum <= replicas) {
        return minimum;
    }
    return replicas > 1 ? replicas : 1;
}

bool catalog_syncs_commits(const struct catalog_topic *topic)
{
    /* A sync before each acknowledgement satisfies any flush.messages. INT64_MAX is Kafka's value
     * for "never". */
    const char *messages = catalog_setting(topic, "flush.messages", NULL);
    return setting_is(topic, "flush.policy", "commit") || setting_is(topic, "flush.ms", "0") ||
           (messages != NULL && strtoll(messages, NULL, 10) < INT64_MAX);
}

int32_t catalog_node_without_syncs(const struct catalog_image *image)
{
    /* Fenced nodes count too: they may return with the same options. */
    for (uint32_t i = 0; image->nodes != NULL && i < image->nodes->count; i++) {
        const struct catalog_node *node = image->nodes->nodes[i];
        if (!node->syncs && !node->controller_only) {
            return node->id;
        }
    }
    return -1;
}

bool catalog_nodes_sync(const struct catalog_image *image)
{
    return image->nodes != NULL && catalog_node_without_syncs(image) < 0;
}

bool catalog_default_syncs(const struct catalog_image *image)
{
    return catalog_level_finalized(image, CATALOG_LEVEL_DEFAULT_SYNCS) && catalog_nodes_sync(image);
}

bool catalog_replicas_sync(const struct catalog_topic *topic, bool default_syncs)
{
    bool has_default = catalog_setting(topic, "flush.policy", NULL) == NULL;
    return catalog_syncs_commits(topic) || (default_syncs && has_default);
}

static bool unsynced_change(void *ctx, const struct catalog_image *image,
                            struct catalog_topic *topic, struct catalog_partition *p)
{
    (void)ctx;
    (void)image;
    (void)topic;

    /* A new partition epoch rejects the report of a sync from before this mark. */
    p->unsynced = catalog_replica_mask(p->replica_count);
    return true;
}

void catalog_begin_default_syncs(const struct catalog_image *image, struct catalog_image *next)
{
    if (!catalog_default_syncs(next) || catalog_default_syncs(image)) {
        return;
    }

    struct catalog_cursor at = {0};
    const struct catalog_topic *old;
    while ((old = catalog_next(image, &at)) != NULL) {
        const struct catalog_topic *topic = catalog_find_id(next, old->id);
        if (topic != NULL && catalog_replicas_sync(topic, true) && !catalog_syncs_commits(topic)) {
            catalog_change_topic(next, topic, -1, unsynced_change, NULL);
        }
    }
}

static bool leader_is_unsynced(const struct catalog_partition *p)
{
    int leader = catalog_replica_index(p, p->leader);
    return leader >= 0 && (p->unsynced & bit(leader)) != 0;
}

/* A marked leader may not wait for syncs, for example because its replica is still in memory. */
static void spread_unsynced(const struct catalog_image *image, struct catalog_partition *p)
{
    if (leader_is_unsynced(p) && catalog_level_finalized(image, CATALOG_LEVEL_DEFAULT_SYNCS)) {
        p->unsynced = catalog_replica_mask(p->replica_count);
    }
}

uint32_t catalog_next_to_sync(const struct catalog_partition *p)
{
    if (leader_is_unsynced(p)) {
        return bit(catalog_replica_index(p, p->leader));
    }
    return p->leader >= 0 ? p->unsynced & p->isr : 0;
}

bool catalog_allows_unclean(const struct catalog_topic *topic)
{
    return setting_is(topic, "unclean.leader.election.enable", "true");
}

uint32_t catalog_min_insync_of(const struct catalog_topic *topic, const struct catalog_partition *p)
{
    /* Replicas that a reassignment adds count only after it is complete. */
    return catalog_min_insync(topic, p->replica_count - count_of(p->joining));
}

struct catalog_rules catalog_rules_of(const struct catalog_topic *topic,
                                      const struct catalog_partition *p)
{
    return (struct catalog_rules){.min_insync = catalog_min_insync_of(topic, p)};
}

uint32_t catalog_replicas_up(const struct catalog_image *image, const struct catalog_partition *p)
{
    uint32_t up = 0;
    for (int i = 0; i < (int)p->replica_count; i++) {
        up |= catalog_node_is_up(image, p->replicas[i]) ? bit(i) : 0;
    }
    return up;
}

int32_t catalog_successor(const struct catalog_image *image, const struct catalog_partition *p)
{
    for (uint32_t i = 0; i < p->replica_count; i++) {
        const struct catalog_node *node = catalog_node(image, p->replicas[i]);
        bool can_lead = node != NULL && !node->fenced && !catalog_node_avoids_leading(node);
        bool in_sync = (p->isr >> i & 1u) != 0;
        if (can_lead && in_sync && node->id != p->leader) {
            return node->id;
        }
    }
    return -1;
}

/* Returns the first replica in `set` that is up, or -1. A node that avoids leading, or is `avoid`,
 * is chosen only if there is no other. */
static int first_up(const struct catalog_image *image, const struct catalog_partition *p,
                    uint32_t set, int32_t avoid)
{
    int found = -1;
    for (int i = 0; i < (int)p->replica_count; i++) {
        if ((set & bit(i)) == 0) {
            continue;
        }

        const struct catalog_node *node = catalog_node(image, p->replicas[i]);
        if (node == NULL || node->fenced) {
            continue;
        }
        if (!catalog_node_avoids_leading(node) && node->id != avoid) {
            return i;
        }
        if (found < 0) {
            found = i;
        }
    }

    return found;
}

enum election_kind { CLEAN, UNCLEAN };

/* Make a replica the leader in a new leader epoch; -1 means no leader. After an unclean election,
 * the replica is the only member of the ISR. */
static void set_leader(struct catalog_partition *p, int replica, enum election_kind kind)
{
    STI_ASSERT(replica < (int)p->replica_count && (replica >= 0 || kind == CLEAN));

    if (replica < 0) {
        p->leader = -1;
    } else {
        p->leader = p->replicas[replica];
        p->restarted &= ~bit(replica);
    }

    if (p->leader_epoch < INT32_MAX) {
        p->leader_epoch++;
    }

    if (kind == UNCLEAN) {
        /* The leader's log now defines the partition, whatever the other replicas have. */
        p->loss_epoch = p->leader_epoch;
        p->isr = bit(replica);
        p->eligible = p->may_lack_records = 0;
    }
}

void catalog_elect_leader(const struct catalog_image *image, struct catalog_partition *p,
                          int32_t avoid)
{
    int old_leader = catalog_replica_index(p, p->leader);
    bool leads =
        old_leader >= 0 && (p->isr & bit(old_leader)) != 0 && catalog_node_is_up(image, p->leader);
    if (leads && p->leader != avoid) {
        return;
    }

    int next = first_up(image, p, p->isr & ~p->restarted, avoid);
    if (next < 0) {
        next = first_up(image, p, p->eligible & ~p->restarted, avoid);
        if (next >= 0) {
            /* The former members still have every acknowledged record. */
            p->eligible = (p->eligible | p->isr) & ~bit(next);
            p->isr = bit(next);
        }
    }

    /* A single replica leads even after a loss: there is no other copy to wait for. */
    enum election_kind kind = CLEAN;
    if (next < 0 && (p->isr | p->eligible) == 0 && p->replica_count == 1) {
        next = first_up(image, p, p->may_lack_records, avoid);
        if (next >= 0) {
            kind = UNCLEAN;
        }
    }

    /* The leader epoch stays if the election has changed nothing. */
    bool loses_leader = next < 0 && p->leader >= 0;
    bool gets_leader = next >= 0 && (!leads || next != old_leader);
    if (loses_leader || gets_leader) {
        set_leader(p, next, kind);
    }
}

void catalog_demote(const struct catalog_image *image, struct catalog_partition *p,
                    const struct catalog_rules *rules, int replica,
                    Streamit__Internal__ReplicaState state)
{
    STI_ASSERT(replica >= 0 && replica < (int)p->replica_count);
    uint32_t own = bit(replica);
    bool member = (p->isr & own) != 0;
    bool was_complete = member || (p->eligible & own) != 0;

    switch (state) {
    case STREAMIT__INTERNAL__REPLICA_STATE__BEHIND:
        if (member && p->isr != own) {
            p->isr &= ~own;

            /* Too small an ISR acknowledges nothing, so the replica misses no such record. */
            if (count_of(p->isr) < rules->min_insync) {
                p->eligible |= own;
            }
        }
        break;

    case STREAMIT__INTERNAL__REPLICA_STATE__FAULTY:
        p->eligible &= ~own;
        if (p->isr == own) { /* the last member stays, unless an eligible replica can replace it */
            int other = first_up(image, p, p->eligible, -1);
            p->isr = other < 0 ? own : bit(other);
            p->eligible &= ~p->isr;
        } else {
            p->isr &= ~own;
        }
        break;

    case STREAMIT__INTERNAL__REPLICA_STATE__DOUBTFUL:
        p->isr &= ~own;
        p->eligible &= ~own;
        if (was_complete) {
            p->may_lack_records |= own;
        }
        break;

    default:
        /* The log is lost, so no election needs to wait for it. */
        p->isr &= ~own;
        p->eligible &= ~own;
        p->may_lack_records &= ~own;
        break;
    }
}

enum catalog_replica_state catalog_failure_state(const struct catalog_image *image,
                                                 const struct catalog_partition *p, int replica,
                                                 bool corrupt)
{
    /* If the last complete replica left, the cluster would forget which ones were in sync last. */
    if (!corrupt && p->isr == 0 && p->eligible == bit(replica)) {
        return CATALOG_BEHIND;
    }

    bool stays = p->isr == bit(replica) && first_up(image, p, p->eligible, -1) < 0;
    return stays ? CATALOG_UNWRITABLE : CATALOG_MAY_LACK_RECORDS;
}

/* True if the reassignment in progress has enough replicas in sync to drop its old ones. */
static bool move_is_complete(const struct catalog_image *image, const struct catalog_topic *topic,
                             const struct catalog_partition *p)
{
    uint32_t wanted = catalog_replica_mask(p->target);
    if ((p->isr & wanted) == wanted) {
        return true;
    }
    if (!catalog_level_finalized(image, CATALOG_LEVEL_REPAIR)) {
        return false;
    }

    /* An old replica that stays may be dead, so it must not keep the move from ending. */
    uint32_t added = p->joining & wanted;
    uint32_t dropped = catalog_replica_mask(p->replica_count) & ~wanted;
    if (added == 0 && dropped == 0) {
        return true; /* a cancellation, or a new order */
    }

    /* A replica that has left a small ISR still counts as a copy of the acknowledged records. */
    uint32_t min_insync = catalog_min_insync(topic, p->target);
    uint32_t copies = p->isr | p->eligible | p->may_lack_records;
    if ((dropped & copies) != 0 && count_of(copies & wanted) < min_insync) {
        return false;
    }

    /* Each old replica needs a replacement in sync, and producers must not be stopped. */
    bool replaced = (added & ~p->isr) == 0 && count_of(added) >= count_of(dropped & ~p->joining);
    bool enough = count_of(p->isr & wanted) >= min_insync;
    bool only_gains = count_of(added) == count_of(dropped) && (dropped & p->isr) == 0;
    return p->leader >= 0 && (p->isr & wanted) != 0 && replaced && (enough || only_gains);
}

/* Record when a requested move began or ended, so that the controller does not undo it at once. */
static void record_request(const struct catalog_image *image, struct catalog_partition *p)
{
    if (p->move_reason == CATALOG_MOVE_REQUESTED &&
        catalog_level_finalized(image, CATALOG_LEVEL_REPAIR)) {
        p->requested = image->index;
    }
}

/* Record the nodes that had a replica out of sync in `previous`, and have none in `p`. */
static void record_dropped(const struct catalog_image *image,
                           const struct catalog_partition *previous, struct catalog_partition *p)
{
    if (!catalog_level_finalized(image, CATALOG_LEVEL_REPAIR)) {
        return;
    }

    for (int i = 0; i < (int)previous->replica_count; i++) {
        if ((previous->isr & bit(i)) == 0 && catalog_replica_index(p, previous->replicas[i]) < 0) {
            p->dropped_nodes |= catalog_node_bit(previous->replicas[i]);
        }
    }
}

/* Drop the replicas that the reassignment does not want. One of them may be the leader. */
static void end_move(const struct catalog_image *image, struct catalog_partition *p)
{
    const struct catalog_partition previous = *p;
    uint32_t wanted = catalog_replica_mask(p->target);

    /* The replicas to remove are at the end of the list. */
    p->replica_count = p->target;
    p->isr &= wanted;
    p->unsynced &= wanted;
    p->eligible &= wanted & ~p->isr;
    p->may_lack_records &= wanted & ~p->isr;

    record_dropped(image, &previous, p);
    record_request(image, p);
    p->target = p->joining = 0;
    p->move_reason = CATALOG_MOVE_REQUESTED;
    catalog_elect_leader(image, p, -1);
}

void catalog_finish_change(const struct catalog_image *image, const struct catalog_topic *topic,
                           struct catalog_partition *p)
{
    /* After another change, an earlier sync may no longer cover what the old replicas have. */
    p->syncing = 0;

    if (p->target > 0 && move_is_complete(image, topic, p)) {
        /* Even a replica that is down may have the only synced copy, and deletes it on return. */
        bool drops = p->replica_count > p->target;
        if (drops && catalog_level_finalized(image, CATALOG_LEVEL_SYNCED_MOVES)) {
            p->syncing = p->isr & catalog_replica_mask(p->target);
        } else {
            end_move(image, p);
        }
    }

    p->min_insync = catalog_min_insync_of(topic, p);
    if (p->leader >= 0 && count_of(p->isr) >= p->min_insync) {
        /* Records are acknowledged again, and the replicas outside the ISR do not get them. */
        p->eligible = p->may_lack_records = 0;
    }
    p->restarted &= p->isr | p->eligible;
    spread_unsynced(image, p);
}

/* ---- spreading a failover ------------------------------------------------------------------- */

/* The counter of a node in `leads`, which has one for each registered node, and one for no node. */
static uint32_t *leads_of(const struct catalog_image *image, uint32_t *leads, int32_t node)
{
    uint32_t i = 0;
    while (i < image->nodes->count && image->nodes->nodes[i]->id != node) {
        i++;
    }
    return &leads[i];
}

/* Replace a leader that this command has elected by an in-sync replica that leads at least two
 * partitions fewer. The epochs stay, because they are not published yet. Returns true if it has. */
static bool elect_less_busy(struct catalog_image *next, const struct catalog_topic *topic,
                            int32_t index, uint32_t *leads)
{
    struct catalog_partition p = topic->partitions[index];
    uint32_t *from = leads_of(next, leads, p.leader);

    for (uint32_t set = p.isr & ~p.restarted; set != 0; set &= set - 1) {
        const struct catalog_node *node = catalog_node(next, p.replicas[__builtin_ctz(set)]);
        if (node == NULL || node->fenced || catalog_node_avoids_leading(node)) {
            continue;
        }

        uint32_t *to = leads_of(next, leads, node->id);
        if (*from >= *to + 2u) {
            (*from)--;
            (*to)++;
            p.leader = node->id;
            spread_unsynced(next, &p);
            catalog_image_set(next, topic, index, &p);
            next->elections--; /* the first choice was counted already */
            return true;
        }
    }

    return false;
}

void catalog_spread_failover(const struct catalog_image *image, struct catalog_image *next,
                             int32_t node)
{
    struct catalog_cursor at = {0};
    const struct catalog_topic *old;

    /* Nodes of an older release do not spread, and all nodes must elect the same leaders. */
    if (!catalog_level_finalized(image, CATALOG_LEVEL_SPREAD_FAILOVER)) {
        return;
    }

    size_t size = (next->nodes->count + 1u) * sizeof(uint32_t);
    uint32_t *leads = xcalloc(1, size);

    while ((old = catalog_next(image, &at)) != NULL) {
        const struct catalog_topic *topic = catalog_find_id(next, old->id);
        if (topic == old) {
            continue;
        }

        memset(leads, 0, size);
        for (int32_t i = 0; i < topic->partition_count; i++) {
            (*leads_of(next, leads, topic->partitions[i].leader))++;
        }

        /* This ends, because each change lowers the sum of the squared counts. */
        bool changed = true;
        while (changed) {
            changed = false;
            for (int32_t i = 0; i < topic->partition_count; i++) {
                int32_t leader = topic->partitions[i].leader;
                bool failed_over =
                    old->partitions[i].leader == node && leader != node && leader >= 0;
                if (failed_over && elect_less_busy(next, topic, i, leads)) {
                    changed = true;
                }
            }
        }
    }

    free(leads);
}

/* ---- commands about partitions -------------------------------------------------------------- */

/* Find the topic of a partition, and check the partition epoch that a command names.
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION, STI_E_STALE_EPOCH */
static int find_partition(const struct catalog_image *image, const ProtobufCBinaryData *id,
                          int32_t index, int32_t epoch, const struct catalog_topic **topic,
                          struct sti_err *err)
{
    *topic = catalog_find_id_bytes(image, id);
    if (*topic == NULL) {
        return sti_err_set(err, STI_E_UNKNOWN_TOPIC, "the topic was deleted in the meantime");
    }
    if (index < 0 || index >= (*topic)->partition_count) {
        return sti_err_set(err, STI_E_UNKNOWN_PARTITION, "%s-%d: there is no such partition",
                           (*topic)->name, index);
    }

    const struct catalog_partition *now = &(*topic)->partitions[index];
    if (epoch != now->epoch) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "%s-%d is in partition epoch %d, not in %d",
                           (*topic)->name, index, now->epoch, epoch);
    }
    return STI_OK;
}

/* Record the result for one partition. The first refusal becomes the verdict of the command. */
static void keep_first_error(int rc, const struct sti_err *cause, int *verdict, struct sti_err *err)
{
    if (rc != STI_OK && *verdict == STI_OK) {
        *verdict = rc;
        if (err != NULL) {
            *err = *cause;
        }
    }
}

struct isr_change {
    const Streamit__Internal__IsrRow *entry;
    uint32_t isr;
};

static bool isr_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                       struct catalog_partition *p)
{
    const struct isr_change *change = ctx;
    const struct catalog_rules rules = catalog_rules_of(topic, p);
    uint32_t leaving = p->isr & ~change->isr;

    /* With flush.policy=commit, a replica joins the ISR only after it has synced its log. With
     * the default, it may be in memory, so only its own report counts. */
    if (!catalog_level_finalized(image, CATALOG_LEVEL_DEFAULT_SYNCS)) {
        p->unsynced &= ~(change->isr & ~p->isr);
    }
    p->isr = change->isr;
    p->restarted &= ~p->isr;
    p->eligible &= ~p->isr;
    p->may_lack_records &= ~p->isr;

    /* Too small an ISR acknowledges nothing, so those that leave miss no such record. */
    if (count_of(p->isr) < rules.min_insync) {
        p->eligible |= leaving;
    }

    /* A replica that has lost records is not eligible, even if it left the ISR earlier. */
    for (size_t i = 0; i < change->entry->n_lost; i++) {
        int replica = catalog_replica_index(p, change->entry->lost[i]);
        if (replica >= 0) {
            p->eligible &= ~bit(replica);
        }
    }

    const struct catalog_node *leader = catalog_node(image, p->leader);
    if (leader != NULL && leader->refuses) { /* another replica may be able to lead now */
        catalog_elect_leader(image, p, p->leader);
    }

    catalog_finish_change(image, topic, p);
    return true;
}

/* Check the leader epoch of a new ISR, that no member has restarted since the leader saw it, and
 * that no joining member is fenced. */
static int isr_check(const struct catalog_image *image, const struct catalog_topic *topic,
                     const Streamit__Internal__IsrRow *entry, struct sti_err *err)
{
    const struct catalog_partition *now = &topic->partitions[entry->partition];
    if (entry->leader_epoch != now->leader_epoch) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "%s-%d is in leader epoch %d, not in %d",
                           topic->name, entry->partition, now->leader_epoch, entry->leader_epoch);
    }

    for (size_t i = 0; i < entry->n_isr && entry->n_incarnations > 0; i++) {
        const struct catalog_node *node = catalog_node(image, entry->isr[i]);
        int replica = catalog_replica_index(now, entry->isr[i]);
        bool stays = replica >= 0 && (now->isr & bit(replica)) != 0;
        bool same_process = node != NULL && i < entry->n_incarnations &&
                            entry->incarnations[i] == node->incarnation;

        if (!same_process || (node->fenced && !stays)) {
            return sti_err_set(err, STI_E_PRECONDITION,
                               "%s-%d: node %d cannot join the in-sync replicas: %s", topic->name,
                               entry->partition, entry->isr[i],
                               same_process ? "it is fenced" : "it has been restarted");
        }
    }

    return STI_OK;
}

/* Check and apply the new ISR of one partition. */
static int isr_apply(const struct catalog_image *image, struct catalog_image *next,
                     const Streamit__Internal__IsrRow *entry, struct sti_err *err)
{
    const struct catalog_topic *topic;
    int rc = find_partition(next, &entry->topic_id, entry->partition, entry->partition_epoch,
                            &topic, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc = isr_check(image, topic, entry, err);
    if (rc != STI_OK) {
        return rc;
    }

    const struct catalog_partition *now = &topic->partitions[entry->partition];
    uint32_t isr =
        catalog_isr_bits(now->replicas, now->replica_count, now->leader, entry->isr, entry->n_isr);
    if (isr == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%d: the in-sync replicas must include the "
                           "leader, and only replicas of the partition",
                           topic->name, entry->partition);
    }

    struct isr_change change = {.entry = entry, .isr = isr};
    catalog_change_partition(next, topic, entry->partition, isr_change, &change);
    return STI_OK;
}

int catalog_apply_isr(const struct catalog_image *image, struct catalog_image *next,
                      const Streamit__Internal__ChangeIsr *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        struct sti_err cause;
        int rc = isr_apply(image, next, c->rows[i], &cause);
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
}

/* Replace a leader that has left the ISR by the next member in the list, if there is one. With the
 * first member, two replicas on full disks would pass the partition back and forth. */
static void elect_next(const struct catalog_image *image, struct catalog_partition *p)
{
    int old_leader = catalog_replica_index(p, p->leader);
    if (old_leader < 0 || (p->isr & bit(old_leader)) != 0) {
        return;
    }

    uint32_t later = ~catalog_replica_mask((uint32_t)old_leader + 1);
    int next = first_up(image, p, p->isr & ~p->restarted & later, -1);
    if (next >= 0 && !catalog_node_avoids_leading(catalog_node(image, p->replicas[next]))) {
        set_leader(p, next, CLEAN);
    }
}

static bool report_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                          struct catalog_partition *p)
{
    const Streamit__Internal__ReportReplica *c = ctx;
    const struct catalog_rules rules = catalog_rules_of(topic, p);
    bool had_complete = (p->isr | p->eligible) != 0;

    catalog_demote(image, p, &rules, catalog_replica_index(p, c->node_id), c->state);
    if (had_complete && (p->isr | p->eligible) == 0 &&
        catalog_level_finalized(image, CATALOG_LEVEL_COMPARE_LOGS)) {
        /* The last complete replica has lost records. Any other replica may have them. */
        p->may_lack_records = catalog_replica_mask(p->replica_count);
    }

    if (catalog_level_finalized(image, CATALOG_LEVEL_NEXT_LEADER)) {
        elect_next(image, p);
    }
    catalog_elect_leader(image, p, -1);
    catalog_finish_change(image, topic, p);
    return false;
}

/* Find the topic of a report, and check that the report is current.
 * @return as find_partition, or STI_E_PRECONDITION */
static int report_check(const struct catalog_image *image, const struct catalog_image *next,
                        const Streamit__Internal__ReportReplica *c,
                        const struct catalog_topic **topic, struct sti_err *err)
{
    const struct catalog_node *node = catalog_node(image, c->node_id);

    int rc = find_partition(next, &c->topic_id, c->partition, c->partition_epoch, topic, err);
    if (rc != STI_OK) {
        return rc;
    }
    STI_ASSERT(*topic != NULL);

    /* A late report of an earlier process says nothing about the present log. */
    bool has_replica = catalog_replica_index(&(*topic)->partitions[c->partition], c->node_id) >= 0;
    bool same_process = node != NULL && node->incarnation == c->incarnation;
    if (!has_replica || !same_process) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%s-%d: node %d has no replica, or has been restarted", (*topic)->name,
                           c->partition, c->node_id);
    }
    return STI_OK;
}

int catalog_apply_report(const struct catalog_image *image, struct catalog_image *next,
                         const Streamit__Internal__ReportReplica *c, struct sti_err *err)
{
    const struct catalog_topic *topic;
    int rc = report_check(image, next, c, &topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    catalog_change_topic(next, topic, c->partition, report_change, (void *)(uintptr_t)c);
    return STI_OK;
}

static bool synced_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                          struct catalog_partition *p)
{
    const Streamit__Internal__ReportReplica *c = ctx;
    uint32_t own = bit(catalog_replica_index(p, c->node_id));
    bool is_last = p->syncing == own;

    if (c->keeps_syncing) {
        p->unsynced &= ~(own & catalog_next_to_sync(p));
    }

    p->syncing &= ~own;
    if (is_last) {
        end_move(image, p);
        catalog_finish_change(image, topic, p);
    }
    return false;
}

int catalog_apply_synced(const struct catalog_image *image, struct catalog_image *next,
                         const Streamit__Internal__ReportSynced *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        const struct catalog_topic *topic;
        struct sti_err cause;

        int rc = report_check(image, next, c->rows[i], &topic, &cause);
        if (rc == STI_OK) {
            catalog_change_partition(next, topic, c->rows[i]->partition, synced_change, c->rows[i]);
        }
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
}

/* Elect the replica that the controller has chosen after a restart. A restarted replica with a
 * shorter log may be a snapshot, so it must not lead before it has caught up. */
static void elect_compared(struct catalog_partition *p, int replica, uint32_t shorter)
{
    uint32_t others = (p->isr | p->eligible) & ~bit(replica);
    uint32_t may_be_snapshots = others & p->restarted & shorter;

    p->isr = bit(replica);
    p->eligible = others & ~may_be_snapshots;
    p->may_lack_records = (p->may_lack_records | may_be_snapshots) & ~p->isr;
    set_leader(p, replica, CLEAN);
}

/* Elect a replica that may lack records. If it is one of several that were in sync last, the others
 * keep their mark until enough replicas are in sync again. Should the leader fail before that, their
 * logs then still count for more than one that fell behind earlier. */
static void elect_unclean(const struct catalog_image *image, struct catalog_partition *p,
                          int replica)
{
    bool was_last_in_sync =
        (p->isr | p->eligible) == 0 && (p->may_lack_records & bit(replica)) != 0;
    uint32_t others = p->may_lack_records & catalog_replicas_up(image, p) & ~bit(replica);

    set_leader(p, replica, UNCLEAN);
    if (was_last_in_sync && catalog_level_finalized(image, CATALOG_LEVEL_LAST_COPIES)) {
        p->may_lack_records = others;
    }
}

static bool elect_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                         struct catalog_partition *p)
{
    const Streamit__Internal__ElectRow *entry = ctx;

    int replica;
    if (entry->leader < 0) {
        /* The preferred leader is the first in the list that can lead. */
        replica = first_up(image, p, p->isr & ~p->restarted, -1);
    } else {
        replica = catalog_replica_index(p, entry->leader);
    }

    /* Only old metadata logs accept a loss without naming the leader. */
    if (replica < 0 && entry->accept_loss) {
        replica = first_up(image, p, p->may_lack_records, -1);
        if (replica < 0) {
            replica = first_up(image, p, UINT32_MAX, -1);
        }
    }

    if (replica >= 0 && p->leader < 0 && entry->compared) {
        elect_compared(p, replica, entry->shorter);
    } else if (replica >= 0 && (p->isr & bit(replica)) != 0) {
        if (p->replicas[replica] != p->leader) {
            set_leader(p, replica, CLEAN);
        }
    } else if (replica >= 0 && p->leader < 0 && entry->accept_loss) {
        /* A loss is accepted only to get a leader, never to replace one. */
        elect_unclean(image, p, replica);
    } else {
        catalog_elect_leader(image, p, -1);
    }

    catalog_finish_change(image, topic, p);
    return false;
}

/* Check and apply the election of one partition. */
static int elect_apply(const struct catalog_image *image, struct catalog_image *next,
                       const Streamit__Internal__ElectRow *entry, struct sti_err *err)
{
    const struct catalog_topic *topic;
    int rc = find_partition(next, &entry->topic_id, entry->partition, entry->partition_epoch,
                            &topic, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The chosen node may have been fenced since the proposal. */
    if (entry->leader >= 0) {
        int replica = catalog_replica_index(&topic->partitions[entry->partition], entry->leader);
        if (replica < 0 || !catalog_node_is_up(image, entry->leader)) {
            return sti_err_set(err, STI_E_PRECONDITION,
                               "%s-%d: node %d has no replica, or is not up", topic->name,
                               entry->partition, entry->leader);
        }
    }

    catalog_change_partition(next, topic, entry->partition, elect_change, (void *)(uintptr_t)entry);
    return STI_OK;
}

int catalog_apply_elect(const struct catalog_image *image, struct catalog_image *next,
                        const Streamit__Internal__Elect *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        struct sti_err cause;
        int rc = elect_apply(image, next, c->rows[i], &cause);
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
}

/* ---- moving replicas ------------------------------------------------------------------------ */

struct move {
    const Streamit__Internal__ReassignRow *entry;
    /* The target replicas, then those that will be removed. */
    int32_t replicas[CATALOG_REPLICATION_MAX];
};

/* Translate a set of replicas from the replica list of `from` to that of `to`. */
static uint32_t set_map(const struct catalog_partition *from, uint32_t set,
                        const struct catalog_partition *to)
{
    uint32_t out = 0;
    for (int i = 0; i < (int)from->replica_count; i++) {
        if ((set & bit(i)) == 0) {
            continue;
        }

        int at = catalog_replica_index(to, from->replicas[i]);
        if (at >= 0) {
            out |= bit(at);
        }
    }
    return out;
}

static bool move_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                        struct catalog_partition *p)
{
    struct move *move = ctx;
    const struct catalog_partition previous = *p;
    uint32_t wanted = (uint32_t)move->entry->n_replicas;

    memcpy(move->replicas, move->entry->replicas, wanted * sizeof move->replicas[0]);
    p->replicas = move->replicas;
    p->replica_count = wanted;

    /* The old replicas stay behind the new ones until these are in sync. But a replica that an
     * earlier reassignment added is dropped at once if it never caught up. */
    uint32_t needed =
        ~previous.joining | previous.isr | previous.eligible | previous.may_lack_records;

    /* Without a complete replica, even a part of a copy may have the last copy of a record. */
    bool has_complete = (previous.isr | previous.eligible) != 0;
    if (!has_complete && catalog_level_finalized(image, CATALOG_LEVEL_SYNCED_MOVES)) {
        needed = UINT32_MAX;
    }

    for (uint32_t i = 0; i < previous.replica_count; i++) {
        if ((needed >> i & 1u) != 0 && catalog_replica_index(p, previous.replicas[i]) < 0) {
            move->replicas[p->replica_count++] = previous.replicas[i];
        }
    }

    /* The bits of a set are positions in the list, which have just changed. */
    p->isr = set_map(&previous, previous.isr, p);
    p->eligible = set_map(&previous, previous.eligible, p);
    p->may_lack_records = set_map(&previous, previous.may_lack_records, p);
    p->unsynced = set_map(&previous, previous.unsynced, p);
    p->restarted = set_map(&previous, previous.restarted, p);

    uint32_t all = catalog_replica_mask(p->replica_count);
    uint32_t old_all = catalog_replica_mask(previous.replica_count);
    p->joining = all & ~set_map(&previous, old_all & ~previous.joining, p);

    uint32_t added = all & ~set_map(&previous, old_all, p);
    if (p->leader >= 0 && added != 0 && p->leader_epoch < INT32_MAX) {
        /* An added node may have had a replica before, and deleted it since. A new leader epoch
         * makes the leader forget the position that the node reported then. */
        p->leader_epoch++;
    }

    p->target = wanted;
    if (catalog_level_finalized(image, CATALOG_LEVEL_REPAIR)) {
        p->move_reason = catalog_reason_of(move->entry->reason);
    }
    record_dropped(image, &previous, p);
    record_request(image, p);

    /* The topic's replication factor changes once all its partitions agree on the new one. */
    bool same = true;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        same = same && catalog_final_replica_count(&topic->partitions[i]) == wanted;
    }

    if (same) {
        topic->replication = (int32_t)wanted;
    }

    catalog_finish_change(image, topic, p);
    return true;
}

int catalog_check_move(const struct catalog_image *image, const struct catalog_topic *topic,
                       int32_t partition, const int32_t *replicas, size_t count,
                       struct sti_err *err)
{
    const struct catalog_partition *now = &topic->partitions[partition];
    bool own = false;
    const char *value = catalog_setting(topic, "min.insync.replicas", &own);

    /* Only the topic's own value can forbid a move: a default adapts to the replicas. */
    unsigned long minimum = own ? strtoul(value, NULL, 10) : 1;

    /* During the move, the list has both the old and the new replicas. */
    if (count < 1 || count + now->replica_count > CATALOG_REPLICATION_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%d cannot have %zu replicas: the limit is %d while they are moved",
                           topic->name, partition, count, CATALOG_REPLICATION_MAX);
    }
    if (count < minimum) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%d: %zu %s fewer than min.insync.replicas = %lu", topic->name,
                           partition, count, count == 1 ? "replica is" : "replicas are", minimum);
    }

    for (size_t i = 0; i < count; i++) {
        const struct catalog_node *node = catalog_node(image, replicas[i]);
        bool twice = false;
        for (size_t k = 0; k < i; k++) {
            twice = twice || replicas[k] == replicas[i];
        }

        if (node == NULL || node->controller_only || twice) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s-%d: node %d %s", topic->name,
                               partition, replicas[i],
                               twice ? "is listed twice" : "is unknown, or takes no partitions");
        }
    }

    return STI_OK;
}

/* Check and begin the reassignment of one partition. */
static int move_apply(const struct catalog_image *image, struct catalog_image *next,
                      const Streamit__Internal__ReassignRow *entry, struct sti_err *err)
{
    const struct catalog_topic *topic;
    int rc = find_partition(next, &entry->topic_id, entry->partition, entry->partition_epoch,
                            &topic, err);
    if (rc != STI_OK) {
        return rc;
    }
    rc =
        catalog_check_move(image, topic, entry->partition, entry->replicas, entry->n_replicas, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The list of replicas changes its size, so the topic cannot be changed in place. */
    struct move move = {.entry = entry};
    catalog_change_topic(next, topic, entry->partition, move_change, &move);
    return STI_OK;
}

int catalog_apply_reassign(const struct catalog_image *image, struct catalog_image *next,
                           const Streamit__Internal__Reassign *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        struct sti_err cause;
        int rc = move_apply(image, next, c->rows[i], &cause);
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
}
