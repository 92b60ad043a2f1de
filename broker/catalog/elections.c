/* elections.c -- elects the leader of a partition, and tracks which replicas have every
 * acknowledged record.
 *
 * Each replica is in one of these sets:
 *
 *     isr       It is in sync and has every acknowledged record. The leader is in this set.
 *     eligible  It left an ISR that then had fewer than min.insync.replicas members. Nothing was
 *               acknowledged since, so it still has every acknowledged record.
 *     doubtful  It was in sync or eligible, but may have lost records from the end of its log. If
 *               the last such replica reports a loss, all replicas become doubtful.
 *     none      It may lack records, so it can lead only after an unclean election.
 *
 * The leader is the first replica in the list that is up and in sync, or else the first eligible
 * one. An eligible leader becomes the only member of the ISR, and the former members become
 * eligible. The last member of an ISR stays in it while its node is down: either the node returns,
 * or a loss must be accepted. The cluster state does not say which of the other logs is longest, so
 * an unclean election is a separate command (cluster/unclean_recovery.c).
 *
 * When a node gives up all its partitions, a later in-sync replica is elected instead of the first
 * if that evens out the leaders of the topic (catalog_spread_failover).
 *
 * A node that has crashed may have started from a snapshot of its disk. Its replicas stay in their
 * sets, but are marked as `restarted`, and the rules above skip them. If no other replica can lead,
 * the controller compares the logs (cluster/restart_election.c).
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
    uint32_t minimum = value != NULL ? (uint32_t)strtoul(value, NULL, 10) : replicas >= 3 ? 2 : 1;
    /* A default is capped at the number of replicas; a topic's own value is not. */
    return own || minimum <= replicas ? minimum : replicas > 1 ? replicas : 1;
}

bool catalog_syncs_commits(const struct catalog_topic *topic)
{
    const char *messages = catalog_setting(topic, "flush.messages", NULL);
    return setting_is(topic, "flush.policy", "commit") || setting_is(topic, "flush.ms", "0") ||
           (messages != NULL && strtoll(messages, NULL, 10) < INT64_MAX);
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
    return (struct catalog_rules){.min_insync = catalog_min_insync_of(topic, p),
                                  .commit = catalog_syncs_commits(topic)};
}

/* Returns the first replica in `set` that is up, or -1. A node that avoids leading, or is `avoid`,
 * is chosen only if there is no other. */
static int first_up(const struct catalog_image *image, const struct catalog_partition *p,
                    uint32_t set, int32_t avoid)
{
    int found = -1;
    for (int i = 0; i < (int)p->replica_count; i++) {
        const struct catalog_node *node =
            (set & bit(i)) != 0 ? catalog_node(image, p->replicas[i]) : NULL;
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

/* Make a replica the leader in a new leader epoch; -1 means no leader. With `loss`, the election is
 * unclean, and the replica becomes the only member of the ISR. */
static void set_leader(struct catalog_partition *p, int replica, bool loss)
{
    STI_ASSERT(replica < (int)p->replica_count && (replica >= 0 || !loss));

    p->leader = replica < 0 ? -1 : p->replicas[replica];
    p->restarted &= replica < 0 ? UINT32_MAX : ~bit(replica);

    if (p->leader_epoch < INT32_MAX) {
        p->leader_epoch++;
    }

    if (loss) {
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
    bool loss = false;

    if (leads && p->leader != avoid) {
        return;
    }

    int next = first_up(image, p, p->isr & ~p->restarted, avoid);
    if (next < 0 && (next = first_up(image, p, p->eligible & ~p->restarted, avoid)) >= 0) {
        p->eligible = (p->eligible | p->isr) & ~bit(next);
        p->isr = bit(next);
    }

    if (next < 0 && (p->isr | p->eligible) == 0 && p->replica_count == 1) {
        next = first_up(image, p, p->may_lack_records, avoid); /* there is no other copy */
        loss = next >= 0;
    }

    if (next < 0 ? p->leader >= 0 : !leads || next != old_leader) {
        set_leader(p, next, loss);
    }
}

void catalog_demote(const struct catalog_image *image, struct catalog_partition *p,
                    const struct catalog_rules *rules, int replica,
                    Streamit__Internal__ReplicaState state)
{
    STI_ASSERT(replica >= 0 && replica < (int)p->replica_count);
    uint32_t own = bit(replica);
    bool member = (p->isr & own) != 0, known = member || (p->eligible & own) != 0;

    switch (state) {
    case STREAMIT__INTERNAL__REPLICA_STATE__BEHIND:
        if (member && p->isr != own) {
            p->isr &= ~own;
            p->eligible |= count_of(p->isr) < rules->min_insync ? own : 0;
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
        p->may_lack_records |= known ? own : 0;
        break;

    default:
        p->isr &= ~own;
        p->eligible &= ~own;
        p->may_lack_records &= ~own;
        break;
    }
}

void catalog_finish_change(const struct catalog_image *image, const struct catalog_topic *topic,
                           struct catalog_partition *p)
{
    uint32_t wanted = catalog_replica_mask(p->target);
    if (p->target > 0 && (p->isr & wanted) == wanted) {
        p->replica_count = p->target;
        p->isr = wanted;
        p->unsynced &= wanted;
        p->eligible = p->may_lack_records = p->target = p->joining = 0;
        catalog_elect_leader(image, p, -1);
    }

    p->min_insync = catalog_min_insync_of(topic, p);
    if (p->leader >= 0 && count_of(p->isr) >= p->min_insync) {
        p->eligible = p->may_lack_records = 0;
    }
    p->restarted &= p->isr | p->eligible;
}

/* ---- spreading a failover ------------------------------------------------------------------- */

/* The counter of a node in `leads`, which has one for each row of nodes, and one for no node. */
static uint32_t *leads_of(const struct catalog_image *image, uint32_t *leads, int32_t node)
{
    uint32_t row = 0;
    while (row < image->nodes->count && image->nodes->nodes[row]->id != node) {
        row++;
    }
    return &leads[row];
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

    if (!catalog_level_finalized(image, CATALOG_LEVEL_SPREAD_FAILOVER)) {
        return;
    }

    size_t size = (next->nodes->count + 1u) * sizeof(uint32_t);
    uint32_t *leads = xmalloc(size);

    while ((old = catalog_next(image, &at)) != NULL) {
        const struct catalog_topic *topic = catalog_find_id(next, old->id);
        bool changed = topic != old;
        memset(leads, 0, size);

        for (int32_t i = 0; changed && i < topic->partition_count; i++) {
            (*leads_of(next, leads, topic->partitions[i].leader))++;
        }

        while (changed) { /* this ends, because each change lowers the sum of the squared counts */
            changed = false;
            for (int32_t i = 0; i < topic->partition_count; i++) {
                int32_t leader = topic->partitions[i].leader;
                if (old->partitions[i].leader == node && leader != node && leader >= 0) {
                    changed = elect_less_busy(next, topic, i, leads) || changed;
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
    return epoch == now->epoch
               ? STI_OK
               : sti_err_set(err, STI_E_STALE_EPOCH, "%s-%d is in partition epoch %d, not in %d",
                             (*topic)->name, index, now->epoch, epoch);
}

/* Record the result of one row. The first refusal becomes the verdict of the command. */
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
    const Streamit__Internal__IsrRow *row;
    uint32_t isr;
};

static bool isr_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                       struct catalog_partition *p)
{
    const struct isr_change *change = ctx;
    const struct catalog_rules rules = catalog_rules_of(topic, p);
    uint32_t leaving = p->isr & ~change->isr;

    /* With flush.policy=commit, a replica joins the ISR only after it has synced its log. */
    p->unsynced &= ~(change->isr & ~p->isr);
    p->isr = change->isr;
    p->restarted &= ~p->isr;
    p->eligible &= ~p->isr;
    p->may_lack_records &= ~p->isr;

    if (count_of(p->isr) < rules.min_insync) {
        p->eligible |= leaving;
    }

    for (size_t i = 0; i < change->row->n_lost; i++) {
        int replica = catalog_replica_index(p, change->row->lost[i]);
        p->eligible &= replica >= 0 ? ~bit(replica) : UINT32_MAX; /* even if it left earlier */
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
                     const Streamit__Internal__IsrRow *row, struct sti_err *err)
{
    const struct catalog_partition *now = &topic->partitions[row->partition];
    if (row->leader_epoch != now->leader_epoch) {
        return sti_err_set(err, STI_E_STALE_EPOCH, "%s-%d is in leader epoch %d, not in %d",
                           topic->name, row->partition, now->leader_epoch, row->leader_epoch);
    }

    for (size_t i = 0; i < row->n_isr && row->n_incarnations > 0; i++) {
        const struct catalog_node *node = catalog_node(image, row->isr[i]);
        int replica = catalog_replica_index(now, row->isr[i]);
        bool stays = replica >= 0 && (now->isr & bit(replica)) != 0;
        bool same =
            node != NULL && i < row->n_incarnations && row->incarnations[i] == node->incarnation;

        if (!same || (node->fenced && !stays)) {
            return sti_err_set(err, STI_E_PRECONDITION,
                               "%s-%d: node %d cannot join the in-sync replicas: %s", topic->name,
                               row->partition, row->isr[i],
                               same ? "it is fenced" : "it has been restarted");
        }
    }

    return STI_OK;
}

int catalog_apply_isr(const struct catalog_image *image, struct catalog_image *next,
                      const Streamit__Internal__ChangeIsr *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        struct isr_change change = {.row = c->rows[i]};
        const struct catalog_topic *topic;
        struct sti_err cause;

        int rc = find_partition(next, &change.row->topic_id, change.row->partition,
                                change.row->partition_epoch, &topic, &cause);
        if (rc == STI_OK) {
            rc = isr_check(image, topic, change.row, &cause);
        }

        if (rc == STI_OK) {
            const struct catalog_partition *now = &topic->partitions[change.row->partition];
            change.isr = catalog_isr_bits(now->replicas, now->replica_count, now->leader,
                                          change.row->isr, change.row->n_isr);
            rc = change.isr != 0 ? STI_OK
                                 : sti_err_set(&cause, STI_E_INVALID_ARGUMENT,
                                               "%s-%d: the in-sync replicas must include the "
                                               "leader, and only replicas of the partition",
                                               topic->name, change.row->partition);
        }

        if (rc == STI_OK) {
            catalog_change_partition(next, topic, change.row->partition, isr_change, &change);
        }
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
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

    catalog_elect_leader(image, p, -1);
    catalog_finish_change(image, topic, p);
    return false;
}

int catalog_apply_report(const struct catalog_image *image, struct catalog_image *next,
                         const Streamit__Internal__ReportReplica *c, struct sti_err *err)
{
    const struct catalog_topic *topic;
    const struct catalog_node *node = catalog_node(image, c->node_id);

    int rc = find_partition(next, &c->topic_id, c->partition, c->partition_epoch, &topic, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (catalog_replica_index(&topic->partitions[c->partition], c->node_id) < 0 || node == NULL ||
        node->incarnation != c->incarnation) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%s-%d: node %d has no replica, or has been restarted", topic->name,
                           c->partition, c->node_id);
    }

    catalog_change_topic(next, topic, c->partition, report_change, (void *)(uintptr_t)c);
    return STI_OK;
}

/* Elect the replica that the controller has chosen after a restart. A restarted replica with a
 * shorter log may be a snapshot, so it must not lead before it has caught up. */
static void elect_compared(struct catalog_partition *p, int replica, uint32_t shorter)
{
    uint32_t others = (p->isr | p->eligible) & ~bit(replica);
    uint32_t doubted = others & p->restarted & shorter;

    p->isr = bit(replica);
    p->eligible = others & ~doubted;
    p->may_lack_records = (p->may_lack_records | doubted) & ~p->isr;
    set_leader(p, replica, false);
}

static bool elect_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                         struct catalog_partition *p)
{
    const Streamit__Internal__ElectRow *row = ctx;
    int replica = row->leader < 0 ? first_up(image, p, p->isr & ~p->restarted, -1)
                                  : catalog_replica_index(p, row->leader);
    if (replica < 0 &&
        /* Only old metadata logs accept a loss without naming the leader. */
        row->accept_loss) {
        replica = first_up(image, p, p->may_lack_records, -1);
        if (replica < 0) {
            replica = first_up(image, p, UINT32_MAX, -1);
        }
    }

    if (replica >= 0 && p->leader < 0 && row->compared) {
        elect_compared(p, replica, row->shorter);
    } else if (replica >= 0 && (p->isr & bit(replica)) != 0) {
        if (p->replicas[replica] != p->leader) {
            set_leader(p, replica, false);
        }
    } else if (replica >= 0 && p->leader < 0 && row->accept_loss) {
        set_leader(p, replica, true);
    } else {
        catalog_elect_leader(image, p, -1);
    }

    catalog_finish_change(image, topic, p);
    return false;
}

int catalog_apply_elect(const struct catalog_image *image, struct catalog_image *next,
                        const Streamit__Internal__Elect *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        const Streamit__Internal__ElectRow *row = c->rows[i];
        const struct catalog_topic *topic;
        struct sti_err cause;

        int rc = find_partition(next, &row->topic_id, row->partition, row->partition_epoch, &topic,
                                &cause);
        if (rc == STI_OK && row->leader >= 0 &&
            (catalog_replica_index(&topic->partitions[row->partition], row->leader) < 0 ||
             !catalog_node_is_up(image, row->leader))) {
            rc = sti_err_set(&cause, STI_E_PRECONDITION,
                             "%s-%d: node %d has no replica, or is not up", topic->name,
                             row->partition, row->leader);
        }
        if (rc == STI_OK) {
            catalog_change_partition(next, topic, row->partition, elect_change,
                                     (void *)(uintptr_t)row);
        }
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
}

/* ---- moving replicas ------------------------------------------------------------------------ */

struct move {
    const Streamit__Internal__ReassignRow *row;
    /* The target replicas, then those that will be removed. */
    int32_t replicas[CATALOG_REPLICATION_MAX];
};

/* Translate a set of replicas from the replica list of `from` to that of `to`. */
static uint32_t set_map(const struct catalog_partition *from, uint32_t set,
                        const struct catalog_partition *to)
{
    uint32_t out = 0;
    for (int i = 0; i < (int)from->replica_count; i++) {
        int at = (set & bit(i)) != 0 ? catalog_replica_index(to, from->replicas[i]) : -1;
        out |= at >= 0 ? bit(at) : 0;
    }
    return out;
}

static bool move_change(void *ctx, const struct catalog_image *image, struct catalog_topic *topic,
                        struct catalog_partition *p)
{
    struct move *move = ctx;
    const struct catalog_partition previous = *p;
    uint32_t wanted = (uint32_t)move->row->n_replicas;

    memcpy(move->replicas, move->row->replicas, wanted * sizeof move->replicas[0]);
    p->replicas = move->replicas;

    p->replica_count = wanted;
    for (uint32_t i = 0; i < previous.replica_count; i++) {
        /* A replica that an earlier reassignment added is dropped at once if it never caught up. */
        bool needed =
            ((~previous.joining | previous.isr | previous.eligible | previous.may_lack_records) >>
                 i &
             1u) != 0;
        if (needed && catalog_replica_index(p, previous.replicas[i]) < 0) {
            move->replicas[p->replica_count++] = previous.replicas[i];
        }
    }

    p->isr = set_map(&previous, previous.isr, p);
    p->eligible = set_map(&previous, previous.eligible, p);
    p->may_lack_records = set_map(&previous, previous.may_lack_records, p);
    p->unsynced = set_map(&previous, previous.unsynced, p);
    p->restarted = set_map(&previous, previous.restarted, p);

    uint32_t all = catalog_replica_mask(p->replica_count),
             old_count = catalog_replica_mask(previous.replica_count);
    p->joining = all & ~set_map(&previous, old_count & ~previous.joining, p);

    if (p->leader >= 0 && (all & ~set_map(&previous, old_count, p)) != 0 &&
        p->leader_epoch < INT32_MAX) {
        /* An added node may have had a replica before, and deleted it since. A new leader epoch
         * makes the leader forget the position that the node reported then. */
        p->leader_epoch++;
    }

    p->target = wanted;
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
    unsigned long minimum = own ? strtoul(value, NULL, 10) : 1;

    if (count < 1 || count + now->replica_count > CATALOG_REPLICATION_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%d cannot have %zu replicas: the limit is %d while they are moved",
                           topic->name, partition, count, CATALOG_REPLICATION_MAX);
    }
    if (count < minimum) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%d: %zu replicas are fewer than min.insync.replicas = %lu",
                           topic->name, partition, count, minimum);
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

int catalog_apply_reassign(const struct catalog_image *image, struct catalog_image *next,
                           const Streamit__Internal__Reassign *c, struct sti_err *err)
{
    int verdict = STI_OK;
    for (size_t i = 0; i < c->n_rows; i++) {
        struct move move = {.row = c->rows[i]};
        const struct catalog_topic *topic;
        struct sti_err cause;

        int rc = find_partition(next, &move.row->topic_id, move.row->partition,
                                move.row->partition_epoch, &topic, &cause);
        if (rc == STI_OK) {
            rc = catalog_check_move(image, topic, move.row->partition, move.row->replicas,
                                    move.row->n_replicas, &cause);
        }
        if (rc == STI_OK) {
            catalog_change_topic(next, topic, move.row->partition, move_change, &move);
        }
        keep_first_error(rc, &cause, &verdict, err);
    }

    return verdict;
}
