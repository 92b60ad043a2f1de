/* balance.c -- evens out the replicas and the leaders of the nodes.
 *
 * Three things are spread evenly over the nodes, in this order:
 *
 *     replicas    Those of a partition are first spread evenly over the racks.
 *     leaders     The first replica of a partition is its preferred leader.
 *     successors  The second replica leads if the first fails. The successors of a node are chosen
 *                 so that the other nodes lead equal numbers of partitions after its failure.
 *
 * Topics differ in traffic, so the counts within a topic decide, and the totals only break ties
 * (decisions/metadata.md#placement).
 *
 * Each step is repeated until it changes nothing. This ends, because it lowers a sum of squared
 * counts in a topic, or else one of the totals.
 */
#include <stdcountof.h>

#include "broker/catalog/placer.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

/* True if two counts become more even when one unit moves from the first to the second. */
static inline bool improves(const struct placer *placer, const uint32_t from[SCOPES],
                            const uint32_t to[SCOPES])
{
    /* With a difference of one, the two counts would only change places. */
    if (from[TOPIC] >= to[TOPIC] + 2u) {
        return true;
    }

    /* That leaves the topic as even as before, so it is allowed if it helps the totals. */
    return !placer->topics_only && from[TOPIC] > to[TOPIC] && from[TOTAL] >= to[TOTAL] + 2u;
}

/* The partitions of the topic that `leader` leads, and whose successor is `successor`. */
static uint32_t inherited(const struct placer *placer, const struct candidate *leader,
                          const struct candidate *successor)
{
    return successor->inherits[leader - placer->all][TOPIC];
}

/* ---- steps towards balance ------------------------------------------------------------------ */

/* A step works on the planned partitions of one topic. It returns true if it changed any. */
typedef bool step_fn(struct placer *placer, struct planned *list, uint32_t count);

/* Move replicas to racks that have fewer of their partition, however busy the nodes there are. */
static bool spread_racks(struct placer *placer, struct planned *list, uint32_t count)
{
    bool changed = false;

    for (struct planned *p = list; p < list + count; p++) {
        const struct candidate *from = NULL;
        const struct candidate *to = NULL;
        uint32_t at = 0;

        /* Take the replica on the busiest node. Going backwards, a tie spares the leader. */
        for (uint32_t i = p->count; i-- > 0;) {
            const struct candidate *c = candidate_of(placer, p->replicas[i]);
            if (c == NULL || placer_in_rack(placer, p, i, c) == 0) {
                continue;
            }

            const struct candidate *other = placer_choose(placer, p, i);
            bool spreads = other != NULL && other->in_rack < c->in_rack &&
                           placer_room(other, p) <= ROOM_CROWDED;
            if (spreads && (from == NULL || is_less(from->replicas, c->replicas, SCOPES))) {
                from = c;
                to = other;
                at = i;
            }
        }

        if (to != NULL) {
            placer_set(placer, p, at, to->node->id);
            changed = true;
        }
    }
    return changed;
}

/* True if the counts become more even when `to` gets the replica of `from` at index `at`, and that
 * costs neither the spread over the racks nor even bytes. */
static inline bool is_worth_moving(const struct placer *placer, const struct planned *p,
                                   uint32_t at, const struct candidate *from,
                                   const struct candidate *to)
{
    if (!improves(placer, from->replicas, to->replicas)) {
        return false;
    }

    return (placer->counts_first || placer_keeps_bytes_even(p, from, to)) &&
           placer_can_replace(placer, p, at, to);
}

/* The best node to which the replica of `from` at index `at` is worth moving, or NULL. */
static const struct candidate *less_busy_node(struct placer *placer, const struct planned *p,
                                              uint32_t at, const struct candidate *from)
{
    struct candidate *end = placer->all + placer->count;
    struct candidate *first = placer->all;
    while (first < end && !is_worth_moving(placer, p, at, from, first)) {
        first++;
    }
    if (first == end) {
        return NULL;
    }

    for (struct candidate *c = placer->all; c < end; c++) {
        c->barred = c < first || !is_worth_moving(placer, p, at, from, c) ||
                    (at == 0 && catalog_node_avoids_leading(c->node));
    }

    const struct candidate *best = placer_choose(placer, p, at);
    for (struct candidate *c = placer->all; c < end; c++) {
        c->barred = false;
    }
    return best;
}

/* Move the replica on the busiest node that can give one away, from index `first` on.
 * @param least  no candidate has fewer replicas */
static bool move_replica(struct placer *placer, struct planned *p, uint32_t first,
                         const uint32_t least[SCOPES])
{
    const struct candidate *from = NULL;
    const struct candidate *to = NULL;
    uint32_t at = 0;
    for (uint32_t i = p->count; i-- > first;) {
        const struct candidate *c = candidate_of(placer, p->replicas[i]);
        bool busier = c != NULL && (from == NULL || is_less(from->replicas, c->replicas, SCOPES));
        if (!busier || !improves(placer, c->replicas, least)) {
            continue;
        }

        const struct candidate *other = less_busy_node(placer, p, i, c);
        if (other != NULL) {
            from = c;
            to = other;
            at = i;
        }
    }

    if (to != NULL) {
        placer_set(placer, p, at, to->node->id);
    }
    return to != NULL;
}

static void find_least(const struct placer *placer, uint32_t least[SCOPES])
{
    uint32_t of_topic = UINT32_MAX;
    uint32_t of_all = UINT32_MAX;
    for (size_t i = 0; i < placer->count; i++) {
        of_topic = MIN(of_topic, placer->all[i].replicas[TOPIC]);
        of_all = MIN(of_all, placer->all[i].replicas[TOTAL]);
    }

    least[TOPIC] = of_topic;
    least[TOTAL] = of_all;
}

static bool spread_replicas(struct placer *placer, struct planned *list, uint32_t count)
{
    uint32_t least[SCOPES];
    bool changed = false;

    find_least(placer, least);
    for (uint32_t i = 0; i < count; i++) {
        /* The leader of a new partition is already the best one. */
        if (move_replica(placer, &list[i], list[i].now == NULL ? 1 : 0, least)) {
            find_least(placer, least);
            changed = true;
        }
    }
    return changed;
}

/* True if it is better that `to` leads a partition of `from`. @param failed  as for hand_along */
static inline bool leads_too_much(const struct placer *placer, const struct candidate *from,
                                  const struct candidate *to, const struct candidate *failed)
{
    const uint32_t of_from[SCOPES] = {leads_without(placer, from, failed, TOPIC),
                                      leads_without(placer, from, failed, TOTAL)};
    const uint32_t of_to[SCOPES] = {leads_without(placer, to, failed, TOPIC),
                                    leads_without(placer, to, failed, TOTAL)};
    return to != failed && improves(placer, of_from, of_to);
}

/* True if a step may change the leader. With two replicas that also changes the successor, so only
 * reverse_pairs does it for the totals. */
static bool may_change_leader(const struct placer *placer, const struct planned *p)
{
    return placer->topics_only || p->count != 2;
}

/* Find the end of a chain for hand_along. Returns NULL if there is none. */
static struct candidate *find_chain(struct placer *placer, struct planned *usable,
                                    const struct candidate *from, const struct candidate *failed)
{
    uint32_t at = failed == NULL ? 0 : 1;

    /* The search starts only if some node would be a better leader at all. */
    bool grown = false;
    for (size_t i = 0; i < placer->count; i++) {
        placer->all[i].via = NULL;
        grown = grown || leads_too_much(placer, from, &placer->all[i], failed);
    }

    /* Grow the set of nodes that `from` can reach: a reached node can hand each of its partitions
     * to a later replica. `via` records the way back. */
    while (grown) {
        grown = false;
        for (struct planned *p = usable; p != NULL; p = p->next) {
            if (p->count <= at + 1) {
                continue;
            }

            const struct candidate *leader = candidate_of(placer, p->replicas[at]);
            bool reached = leader != NULL && (leader == from || leader->via != NULL);
            if (!reached) {
                continue;
            }

            for (uint32_t i = at + 1; i < p->count; i++) {
                struct candidate *c = candidate_of(placer, p->replicas[i]);
                bool is_new = c != NULL && c != from && c->via == NULL;
                if (!is_new || catalog_node_avoids_leading(c->node)) {
                    continue;
                }

                c->via = p;
                grown = true;

                if (leads_too_much(placer, from, c, failed)) {
                    return c;
                }
            }
        }
    }

    return NULL;
}

/* Let a node that leads fewer partitions lead one instead of `from`. The two may share none: then
 * `from` hands one to a third node, which hands on another. Returns false if there is no such node.
 * @param usable  the first of the partitions that may change
 * @param failed  NULL: change preferred leaders. Otherwise change the successors of this node. */
static bool hand_along(struct placer *placer, struct planned *usable, const struct candidate *from,
                       const struct candidate *failed)
{
    uint32_t at = failed == NULL ? 0 : 1;
    const uint32_t *leads = failed == NULL ? from->leads : from->inherits[failed - placer->all];
    if (leads[TOPIC] == 0) {
        return false;
    }

    const struct candidate *to = find_chain(placer, usable, from, failed);
    if (to == NULL) {
        return false;
    }

    /* Walk the chain back. Each node in between gains one partition and loses one. */
    while (to != NULL && to != from) {
        const struct candidate *previous = candidate_of(placer, to->via->replicas[at]);
        placer_set(placer, to->via, at, to->node->id);
        to = previous;
    }
    return true;
}

/* Give partitions to followers that lead fewer. Chains are the last resort, because they change
 * more leaders. */
static bool spread_leaders(struct placer *placer, struct planned *list, uint32_t count)
{
    bool changed = false;
    for (struct planned *p = list; p < list + count; p++) {
        for (uint32_t i = 1; may_change_leader(placer, p) && i < p->count; i++) {
            const struct candidate *from = candidate_of(placer, p->replicas[0]);
            const struct candidate *to = candidate_of(placer, p->replicas[i]);
            bool can_lead = to != NULL && !catalog_node_avoids_leading(to->node);
            if (from != NULL && can_lead && improves(placer, from->leads, to->leads)) {
                placer_set(placer, p, 0, to->node->id);
                changed = true;
            }
        }
    }

    struct planned *usable = NULL;
    for (uint32_t i = count; i-- > 0;) {
        if (may_change_leader(placer, &list[i])) {
            list[i].next = usable;
            usable = &list[i];
        }
    }

    /* A chain needs at least two partitions. */
    for (size_t i = 0; !changed && count > 1 && i < placer->count; i++) {
        changed = hand_along(placer, usable, &placer->all[i], NULL);
    }
    return changed;
}

bool placer_choose_successor(struct placer *placer, struct planned *p)
{
    const struct candidate *leader = candidate_of(placer, p->replicas[0]);
    bool changed = false;
    for (uint32_t i = 2; leader != NULL && i < p->count; i++) {
        const struct candidate *a = candidate_of(placer, p->replicas[1]);
        const struct candidate *b = candidate_of(placer, p->replicas[i]);
        if (a != NULL && b != NULL && leads_too_much(placer, a, b, leader)) {
            placer_set(placer, p, 1, b->node->id);
            changed = true;
        }
    }
    return changed;
}

/* Set `led` of the candidates. */
static void list_by_leader(struct placer *placer, struct planned *list, uint32_t count)
{
    for (size_t i = 0; i < placer->count; i++) {
        placer->all[i].led = NULL;
    }

    for (uint32_t i = count; i-- > 0;) {
        struct candidate *leader = candidate_of(placer, list[i].replicas[0]);
        if (leader != NULL) {
            list[i].next = leader->led;
            leader->led = &list[i];
        }
    }
}

static bool spread_successors(struct placer *placer, struct planned *list, uint32_t count)
{
    bool changed = false;
    for (uint32_t i = 0; i < count; i++) {
        if (placer_choose_successor(placer, &list[i])) {
            changed = true;
        }
    }

    /* As for leaders, chains are the last resort. */
    if (changed || count == 1) {
        return changed;
    }

    /* A chain gains one partition. Among many that matters little, and the search takes long. */
    enum { LEADS_MAX = 32 };
    list_by_leader(placer, list, count);
    for (size_t i = 0; i < placer->count; i++) {
        const struct candidate *failed = &placer->all[i];
        bool worthwhile = failed->leads[TOPIC] > 1 && failed->leads[TOPIC] <= LEADS_MAX;
        for (size_t k = 0; worthwhile && k < placer->count; k++) {
            if (hand_along(placer, failed->led, &placer->all[k], failed)) {
                changed = true;
            }
        }
    }
    return changed;
}

/* How many more replicas must be copied if `to` gets the replica of `from`: -1, 0 or 1. */
static int more_copies(const struct planned *p, const struct candidate *from,
                       const struct candidate *to)
{
    /* A new partition has no records to copy. */
    if (p->now == NULL) {
        return 0;
    }

    bool adds_copy = catalog_replica_index(p->now, to->node->id) < 0;
    bool saves_copy = catalog_replica_index(p->now, from->node->id) < 0;
    return (int)adds_copy - (int)saves_copy;
}

/* Give `to` a replica that `from` has as a follower, without making any failover less even.
 * Returns false if there is none. @param copies_max  the limit for more_copies */
static bool give_follower(struct placer *placer, struct planned *list, uint32_t count,
                          const struct candidate *from, const struct candidate *to, int copies_max)
{
    for (struct planned *p = list; p < list + count; p++) {
        for (uint32_t i = 1; i < p->count; i++) {
            if (p->replicas[i] != from->node->id || more_copies(p, from, to) > copies_max) {
                continue;
            }

            const struct candidate *leader = candidate_of(placer, p->replicas[0]);

            /* Only the second replica matters for a failover. */
            bool stays_even = i > 1 || leads_without(placer, from, leader, TOPIC) >
                                           leads_without(placer, to, leader, TOPIC);
            if (stays_even && placer_can_replace(placer, p, i, to) &&
                placer_keeps_bytes_even(p, from, to)) {
                placer_set(placer, p, i, to->node->id);
                return true;
            }
        }
    }

    return false;
}

/* Replace successors by nodes that have no replica of their partition. Such a node gives another
 * replica in return, so that no more data is copied. In a new topic it need not if it has fewer. */
static bool trade_successors(struct placer *placer, struct planned *list, uint32_t count)
{
    /* A failed search reads the whole topic. Without a limit, the time would grow with its square. */
    enum { FAILURES_MAX = 128 };
    uint32_t failures = 0;
    bool changed = false;

    for (struct planned *p = list; p < list + count && failures < FAILURES_MAX; p++) {
        const struct candidate *leader = candidate_of(placer, p->replicas[0]);
        const struct candidate *from = p->count > 1 ? candidate_of(placer, p->replicas[1]) : NULL;
        if (leader == NULL || from == NULL) {
            continue;
        }

        for (size_t i = 0; i < placer->count; i++) {
            const struct candidate *to = &placer->all[i];
            if (!leads_too_much(placer, from, to, leader) ||
                !placer_can_replace(placer, p, 1, to) || !placer_keeps_bytes_even(p, from, to)) {
                continue;
            }

            bool needs_no_return = p->now == NULL && from->replicas[TOPIC] > to->replicas[TOPIC];
            if (needs_no_return ||
                give_follower(placer, list, count, to, from, -more_copies(p, from, to))) {
                placer_set(placer, p, 1, to->node->id);
                changed = true;
                break;
            }
            failures++;
        }
    }

    return changed;
}

/* Find a partition with exactly these two replicas. Returns NULL if there is none. */
static struct planned *find_pair(const struct candidate *leader, const struct candidate *follower)
{
    for (struct planned *p = leader->led; p != NULL; p = p->next) {
        if (p->count == 2 && p->replicas[1] == follower->node->id) {
            return p;
        }
    }
    return NULL;
}

enum { CHAIN_MAX = 3 };
enum { TOPIC_LEADERS, FAILOVER_LEADERS, ALL_LEADERS, UNEVEN_COSTS };

/* Measure how uneven the load of these nodes is, as sums of squares in order of weight: the leaders
 * of the topic, its leaders after each failure, and all leaders. */
static void unevenness(const struct placer *placer, const struct candidate *const nodes[CHAIN_MAX],
                       int64_t sign, int64_t sums[UNEVEN_COSTS])
{
    for (size_t i = 0; i < CHAIN_MAX && nodes[i] != NULL; i++) {
        const struct candidate *c = nodes[i];
        sums[TOPIC_LEADERS] += sign * c->leads[TOPIC] * c->leads[TOPIC];
        sums[ALL_LEADERS] += sign * c->leads[TOTAL] * c->leads[TOTAL];
        for (const struct candidate *f = placer->all; f < placer->all + placer->count; f++) {
            int64_t leads = f == c ? 0 : leads_without(placer, c, f, TOPIC);
            sums[FAILOVER_LEADERS] += sign * leads * leads;
        }
    }
}

/* Reverse the first `length` of these lists, if that makes the load of their nodes more even. */
static bool try_reversal(struct placer *placer, struct planned *const chain[CHAIN_MAX],
                         size_t length, const struct candidate *const nodes[CHAIN_MAX])
{
    int64_t change[UNEVEN_COSTS] = {0};

    unevenness(placer, nodes, -1, change);
    for (size_t i = 0; i < length; i++) {
        placer_set(placer, chain[i], 0, chain[i]->replicas[1]);
    }

    unevenness(placer, nodes, 1, change);
    bool better;
    if (change[TOPIC_LEADERS] != 0) {
        better = change[TOPIC_LEADERS] < 0;
    } else if (change[FAILOVER_LEADERS] != 0) {
        better = change[FAILOVER_LEADERS] < 0;
    } else {
        better = change[ALL_LEADERS] < 0 && !placer->topics_only;
    }
    if (better) {
        return true;
    }

    /* Reversing a list of two again restores it. */
    for (size_t i = 0; i < length; i++) {
        placer_set(placer, chain[i], 0, chain[i]->replicas[1]);
    }
    return false;
}

/* Try to reverse the list `p`, which is a,b, together with b,c, and then also with c,a. */
static bool reverse_through(struct placer *placer, struct planned *p, const struct candidate *a,
                            const struct candidate *b, const struct candidate *c)
{
    if (c == a || inherited(placer, b, c) == 0 || catalog_node_avoids_leading(c->node)) {
        return false;
    }

    /* The chain hands a leader from a to c. The cycle only turns three successors around. */
    uint32_t forward = inherited(placer, a, b) + inherited(placer, b, c) + inherited(placer, c, a);
    uint32_t backward = inherited(placer, b, a) + inherited(placer, c, b) + inherited(placer, a, c);
    bool chain_may_help = a->leads[TOPIC] > c->leads[TOPIC];
    bool cycle_may_help = inherited(placer, c, a) > 0 && forward > backward + 3;
    if (!chain_may_help && !cycle_may_help) {
        return false;
    }

    struct planned *const chain[CHAIN_MAX] = {p, find_pair(b, c), find_pair(c, a)};
    const struct candidate *const nodes[CHAIN_MAX] = {a, b, c};
    if (chain[1] == NULL) {
        return false;
    }
    if (chain_may_help && try_reversal(placer, chain, 2, nodes)) {
        return true;
    }
    return cycle_may_help && chain[2] != NULL && try_reversal(placer, chain, 3, nodes);
}

/* With two replicas the successor changes only together with the leader. So try to reverse a list
 * alone, and then with those of a third node. */
static bool reverse_pairs(struct placer *placer, struct planned *list, uint32_t count)
{
    bool changed = false;

    list_by_leader(placer, list, count);
    for (struct planned *p = list; p < list + count; p++) {
        if (p->count != 2) {
            continue;
        }

        const struct candidate *a = candidate_of(placer, p->replicas[0]);
        const struct candidate *b = candidate_of(placer, p->replicas[1]);
        if (a == NULL || b == NULL || catalog_node_avoids_leading(b->node)) {
            continue;
        }
        if (find_pair(a, b) != p) {
            continue; /* of equal lists, only the first is tried */
        }

        struct planned *const chain[CHAIN_MAX] = {p};
        const struct candidate *const nodes[CHAIN_MAX] = {a, b};
        bool done = a->leads[TOPIC] > b->leads[TOPIC] && try_reversal(placer, chain, 1, nodes);
        for (size_t i = 0; !done && i < placer->count; i++) {
            done = reverse_through(placer, p, a, b, &placer->all[i]);
        }

        /* A reversed list stays in `led` of its old leader, where find_pair does not match it. The
         * next call finds it. */
        changed = changed || done;
    }

    return changed;
}

/* ---- the order of the steps ------------------------------------------------------------------ */

/* Repeat a step on each topic in the list until it changes nothing. Returns true if it has changed
 * anything. */
static bool repeat(struct placer *placer, struct planned *list, uint32_t count, step_fn *step)
{
    bool any = false;
    for (bool again = true; again;) {
        again = false;
        for (uint32_t first = 0, end = 0; first < count; first = end) {
            /* The partitions of a topic are adjacent in the list. */
            while (end < count && list[end].topic == list[first].topic) {
                end++;
            }

            placer_focus(placer, list + first, end - first, 1);
            while (step(placer, list + first, end - first)) {
                any = true;

                /* The totals concern all topics, so these take turns. */
                if (!placer->topics_only) {
                    again = true;
                    break;
                }
            }
            placer_focus(placer, list + first, end - first, -1);
        }
    }
    return any;
}

/* Decide which nodes have the replicas. Returns true if any has moved. */
static bool spread_data(struct placer *placer, struct planned *list, uint32_t count, bool weighed)
{
    /* Even topics make the bytes and the totals nearly even, so this order saves moves. */
    placer->topics_only = true;
    bool for_racks = repeat(placer, list, count, spread_racks);
    bool for_topics = repeat(placer, list, count, spread_replicas);
    bool for_bytes = weighed && placer_spread_bytes(placer, list, count);

    placer->topics_only = false;
    bool for_totals = repeat(placer, list, count, spread_replicas);
    return for_racks || for_topics || for_bytes || for_totals;
}

/* Decide the order of the replicas. Returns true if any has changed. */
static bool spread_roles(struct placer *placer, struct planned *list, uint32_t count)
{
    static step_fn *const steps[] = {spread_leaders, reverse_pairs, spread_successors};
    bool changed = false;

    for (size_t i = 0; i < countof(steps); i++) {
        placer->topics_only = true;
        changed |= repeat(placer, list, count, steps[i]);
        placer->topics_only = false;
        changed |= repeat(placer, list, count, steps[i]);
    }
    return changed;
}

/* Two topics may each be uneven while the bytes are even, so that no single move is allowed. Even
 * out the topics anyway, and undo that unless the bytes can then be made as even as they were.
 * Returns true if the moves stay. */
static bool try_counts_first(struct placer *placer, struct planned *list, uint32_t count)
{
    struct planned *saved = memcpy(xcalloc(count, sizeof *list), list, count * sizeof *list);
    double excess = placer_excess(placer);

    placer->counts_first = placer->topics_only = true;
    bool changed = repeat(placer, list, count, spread_replicas);
    if (changed) {
        placer_spread_bytes(placer, list, count);
    }
    placer->counts_first = false;

    bool worse = placer_excess(placer) > excess;
    for (uint32_t i = 0; worse && i < count; i++) {
        placer_focus(placer, &list[i], 1, 1);
        placer_set_all(placer, &list[i], saved[i].replicas, saved[i].count);
        placer_focus(placer, &list[i], 1, -1);
    }

    free(saved);
    return changed && !worse;
}

void placer_balance(struct placer *placer, struct planned *list, uint32_t count)
{
    /* A few rounds are usual, but nothing proves that the steps agree in the end. */
    enum { ROUNDS_MAX = 64 };
    bool weighed = placer_weigh(placer, list, count);
    bool traded = false;

    /* A step can give an earlier one more to do, which must not be left for a second balance. */
    for (int round = 0; round < ROUNDS_MAX; round++) {
        if (spread_data(placer, list, count, weighed)) {
            continue;
        }

        bool changed = spread_roles(placer, list, count);
        if (!traded) {
            traded = placer->topics_only = true;
            changed |= repeat(placer, list, count, trade_successors);
        }
        if (!changed && !(weighed && try_counts_first(placer, list, count))) {
            break;
        }
    }
}

void placer_balance_new(struct placer *placer, struct planned *list, uint32_t count)
{
    placer->topics_only = true; /* a move for the totals could undo the choice of a successor */
    repeat(placer, list, count, spread_replicas);

    /* A full node was avoided as a leader. If it has got replicas anyway, it leads its share. */
    for (size_t i = 0; i < placer->count; i++) {
        enum room room = placer_room(&placer->all[i], list);
        if (room == ROOM_CROWDED || room == ROOM_NONE) {
            repeat(placer, list, count, spread_leaders);
            break;
        }
    }

    repeat(placer, list, count, spread_successors);
    repeat(placer, list, count, trade_successors);
    placer->topics_only = false;
    repeat(placer, list, count, spread_successors);
}
