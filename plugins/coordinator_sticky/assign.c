/* assign.c -- a balanced assignment that moves few partitions, in three steps.
 *
 *   1. Each partition stays with its member, if that member still subscribes to the topic.
 *   2. Each free partition goes to the subscriber with the fewest partitions.
 *   3. A partition moves from a donor to a receiver while the donor has at least two more. With
 *      different subscriptions this may take a chain of moves: from A to B, and from B to C.
 *
 * Topics differ in traffic, so steps 2 and 3 also spread each topic, as far as that costs no extra
 * move: they take the partition from the topic that the receiver lacks most.
 *
 * Step 3 searches breadth first from the member with the fewest partitions, so chains are short. If
 * it finds no donor, no visited member can gain from any chain. These members and their topics are
 * marked SETTLED, and later searches skip them. In the end the largest load and the sum of the
 * squared loads are minimal (Harvey, Ladner, Lovasz, Tamir: "Semi-matchings for bipartite graphs
 * and load balancing", 2003).
 *
 * Crafted subscriptions can make every search long. So after CHAIN_STEPS_MAX steps in chains, only
 * direct moves are made, and the result may be less even.
 */
#include "assign.h"

#include <stdbool.h>
#include <stdcountof.h>
#include <stdlib.h>

#include "streamit/minmax.h"

#define NOBODY  STI_ASSIGNMENT_NOBODY
#define SETTLED UINT32_MAX

enum { CHAIN_STEPS_MAX = 1 << 26 };

/* The difference of two loads from which a move helps. At 1 it would only swap them. */
enum { MOVE_GAP = 2 };

/* The working memory. Arrays are indexed like the members or the topics of the input. */
struct work {
    const struct sti_assignment_input *in;
    uint32_t *assignees;
    uint32_t *order;  /* the members, sorted by sti_assignment_compare */
    uint32_t *load;   /* number of partitions of each member */
    uint32_t *counts; /* for each member, its number of partitions of each topic */

    uint32_t *subscribers;  /* number of members of each topic */
    uint32_t *unassigned;   /* number of free partitions of each topic */
    uint32_t *topic_at;     /* for each member, the next of its topics to try */
    uint32_t *partition_at; /* for each topic, the next partition to try */

    uint64_t chain_steps;  /* topics that searches have visited beyond those of the receiver */
    uint32_t search;       /* number of the current search for a donor */
    uint32_t *member_seen; /* the last search that visited each member, or SETTLED */
    uint32_t *topic_seen;  /* the last search that visited each topic, or SETTLED */
    uint32_t *found;       /* the queue of the breadth-first search */
    uint32_t *moves_to;    /* for each visited member, the next member of the chain */
};

static int compare(const void *a, const void *b, void *input)
{
    const struct sti_assignment_input *in = input;
    return sti_assignment_compare(in->members[*(const uint32_t *)a],
                                  in->members[*(const uint32_t *)b]);
}

static int compare_topics(const void *a, const void *b)
{
    uint32_t x = *(const uint32_t *)a;
    uint32_t y = *(const uint32_t *)b;
    return (x > y) - (x < y);
}

static bool subscribes(const struct sti_assignment_member *member, uint32_t topic)
{
    return bsearch(&topic, member->topics, member->topic_count, sizeof topic, compare_topics) !=
           NULL;
}

static uint32_t *counts_of(const struct work *w, uint32_t m)
{
    return w->counts + (size_t)m * w->in->topic_count;
}

/* Give a partition of topic `t` to a member. It must be free, or belong to `from`. */
static void give(struct work *w, uint32_t t, uint32_t from, uint32_t to)
{
    const struct sti_assignment_topic *topic = w->in->topics[t];

    /* Resume where the last search ended, so that many moves do not each scan the topic. */
    uint32_t *assignees = w->assignees + topic->first;
    uint32_t at = w->partition_at[t];
    while (assignees[at] != from) {
        at = (at + 1) % topic->partition_count;
    }

    w->partition_at[t] = at;
    assignees[at] = to;
    counts_of(w, to)[t]++;
    w->load[to]++;

    if (from == NOBODY) {
        w->unassigned[t]--;
    } else {
        counts_of(w, from)[t]--;
        w->load[from]--;
    }
}

/* Step 1: keep the current assignments that are still valid. */
static void keep_current(struct work *w)
{
    for (uint32_t t = 0; t < w->in->topic_count; t++) {
        const struct sti_assignment_topic *topic = w->in->topics[t];
        for (uint32_t p = topic->first; p < topic->first + topic->partition_count; p++) {
            uint32_t assignee = w->in->current[p];
            if (assignee != NOBODY && !subscribes(w->in->members[assignee], t)) {
                assignee = NOBODY;
            }

            w->assignees[p] = assignee;
            if (assignee != NOBODY) {
                w->load[assignee]++;
                counts_of(w, assignee)[t]++;
            } else {
                w->unassigned[t]++;
            }
        }
    }
}

/* Assign a free partition to a member, of the topic in which it is furthest below an equal share.
 * @return false if its topics have none */
static bool take_free(struct work *w, uint32_t m)
{
    const struct sti_assignment_member *member = w->in->members[m];
    const uint32_t *counts = counts_of(w, m);
    uint32_t best = NOBODY;
    int64_t best_lack = 0; /* in units of 1 / subscribers[best] partitions */

    for (uint32_t i = 0; i < member->topic_count; i++) {
        uint32_t t = member->topics[i];
        if (w->unassigned[t] == 0) {
            continue;
        }

        /* Compare the fractions by cross-multiplying, which needs no rounding. */
        int64_t lack = w->in->topics[t]->partition_count - (int64_t)counts[t] * w->subscribers[t];
        if (best == NOBODY || lack * w->subscribers[best] > best_lack * w->subscribers[t]) {
            best = t;
            best_lack = lack;
        }
    }

    if (best == NOBODY) {
        return false;
    }

    give(w, best, NOBODY, m);
    return true;
}

/* Step 2: in each round the members with the fewest partitions get one more. */
static void assign_free(struct work *w)
{
    /* The queue of step 3 is not in use yet. */
    uint32_t *waiting = w->found;
    uint32_t count = w->in->member_count;

    memcpy(waiting, w->order, count * sizeof *waiting);
    for (uint32_t m = 0; m < count; m++) {
        for (uint32_t i = 0; i < w->in->members[m]->topic_count; i++) {
            w->subscribers[w->in->members[m]->topics[i]]++;
        }
    }

    while (count > 0) {
        uint32_t least = UINT32_MAX;
        uint32_t left = 0;
        for (uint32_t i = 0; i < count; i++) {
            least = MIN(least, w->load[waiting[i]]);
        }

        for (uint32_t i = 0; i < count; i++) {
            uint32_t m = waiting[i];
            if (w->load[m] == least && !take_free(w, m)) {
                continue; /* its topics have no free partition, so it drops out */
            }
            waiting[left++] = m;
        }
        count = left;
    }
}

/* Visit the unvisited members that could pass a partition to `m`.
 * @return the member with the highest load among them and `best` */
static uint32_t find_donors(struct work *w, uint32_t m, uint32_t *count, uint32_t best,
                            uint32_t most)
{
    const struct sti_assignment_member *member = w->in->members[m];
    for (uint32_t i = 0; i < member->topic_count; i++) {
        uint32_t at = (w->topic_at[m] + i) % member->topic_count;
        uint32_t t = member->topics[at];
        const struct sti_assignment_topic *topic = w->in->topics[t];

        /* SETTLED is above the number of every search, so this skips settled topics too. */
        if (w->topic_seen[t] >= w->search) {
            continue;
        }

        w->topic_seen[t] = w->search;
        for (uint32_t j = 0; j < topic->partition_count; j++) {
            /* After step 2, each partition of a topic with a subscriber is assigned. */
            uint32_t p = topic->first + (w->partition_at[t] + j) % topic->partition_count;
            uint32_t donor = w->assignees[p];
            if (w->member_seen[donor] >= w->search) {
                continue;
            }

            w->member_seen[donor] = w->search;
            w->moves_to[donor] = m;
            w->found[(*count)++] = donor;

            if (w->load[donor] > w->load[best]) {
                best = donor;
            }

            /* No donor can be better. The next search starts here, where it may find one again. */
            if (w->load[best] == most) {
                w->partition_at[t] = p - topic->first;
                w->topic_at[m] = at;
                return best;
            }
        }
    }

    return best;
}

static void settle(struct work *w, uint32_t count)
{
    for (uint32_t i = 0; i < count; i++) {
        const struct sti_assignment_member *member = w->in->members[w->found[i]];
        w->member_seen[w->found[i]] = SETTLED;
        for (uint32_t j = 0; j < member->topic_count; j++) {
            w->topic_seen[member->topics[j]] = SETTLED;
        }
    }
}

/* Move a partition of the topic in which `from` is furthest ahead of `to`. `from` must have a
 * partition that `to` subscribes to. */
static void pass_on(struct work *w, uint32_t from, uint32_t to)
{
    const struct sti_assignment_member *member = w->in->members[to];
    const uint32_t *has = counts_of(w, from);
    const uint32_t *counts = counts_of(w, to);
    uint32_t best = 0;
    int64_t best_lead = INT64_MIN;

    for (uint32_t i = 0; i < member->topic_count; i++) {
        uint32_t t = member->topics[i];
        if (has[t] > 0 && (int64_t)has[t] - counts[t] > best_lead) {
            best = t;
            best_lead = (int64_t)has[t] - counts[t];
        }
    }
    give(w, best, from, to);
}

/* Move one partition to the receiver, or settle all visited members if there is no donor.
 * @param most  the highest load of any unsettled member */
static void balance_member(struct work *w, uint32_t receiver, uint32_t most)
{
    uint32_t count = 1;
    uint32_t best = receiver;

    w->search++;
    w->found[0] = receiver;
    w->member_seen[receiver] = w->search;

    /* Search level by level, and stop at the first one with a donor: each level costs a move. */
    uint32_t i = 0;
    while (i < count && w->load[best] < w->load[receiver] + MOVE_GAP) {
        if (i > 0 && w->chain_steps > CHAIN_STEPS_MAX) {
            break;
        }

        uint32_t level_end = count;
        for (; i < level_end && w->load[best] < most; i++) {
            if (i > 0) {
                w->chain_steps += w->in->members[w->found[i]]->topic_count;
            }
            best = find_donors(w, w->found[i], &count, best, most);
        }
    }

    if (w->load[best] < w->load[receiver] + MOVE_GAP) {
        settle(w, count);
        return;
    }

    /* Each member inside the chain gets one partition and gives one, so its load stays. */
    for (uint32_t m = best; m != receiver; m = w->moves_to[m]) {
        pass_on(w, m, w->moves_to[m]);
    }
}

/* Step 3: move partitions to the least loaded member until all members are balanced or settled. */
static void balance(struct work *w)
{
    for (;;) {
        uint32_t receiver = NOBODY;
        uint32_t most = 0;
        for (uint32_t i = 0; i < w->in->member_count; i++) {
            uint32_t m = w->order[i];
            if (w->member_seen[m] == SETTLED) {
                continue;
            }

            if (receiver == NOBODY || w->load[m] < w->load[receiver]) {
                receiver = m;
            }
            most = MAX(most, w->load[m]);
        }

        if (receiver == NOBODY || most < w->load[receiver] + MOVE_GAP) {
            return;
        }
        balance_member(w, receiver, most);
    }
}

int cst_assign(void *self, const struct sti_assignment_input *input, uint32_t *assignees,
               struct sti_err *err)
{
    (void)self;
    struct work w = {.in = input, .assignees = assignees};
    uint32_t **const by_member[] = {&w.order,       &w.load,  &w.topic_at,
                                    &w.member_seen, &w.found, &w.moves_to};
    uint32_t **const by_topic[] = {&w.partition_at, &w.topic_seen, &w.subscribers, &w.unassigned};

    enum { BY_MEMBER = countof(by_member), BY_TOPIC = countof(by_topic) };

    /* All arrays share one block. The extra item keeps an empty input from getting NULL. */
    uint32_t *memory =
        calloc((size_t)input->member_count * BY_MEMBER +
                   (size_t)input->topic_count * (BY_TOPIC + (size_t)input->member_count) + 1,
               sizeof *memory);
    if (memory == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to assign %u partitions to %u members",
                           input->partition_count, input->member_count);
    }

    uint32_t *at = memory;
    for (size_t i = 0; i < BY_MEMBER; i++, at += input->member_count) {
        *by_member[i] = at;
    }

    for (size_t i = 0; i < BY_TOPIC; i++, at += input->topic_count) {
        *by_topic[i] = at;
    }

    w.counts = at;

    /* Ties are broken in this order, and not in the order of the input. */
    for (uint32_t i = 0; i < input->member_count; i++) {
        w.order[i] = i;
    }

    qsort_r(w.order, input->member_count, sizeof *w.order, compare, (void *)(uintptr_t)input);

    keep_current(&w);
    assign_free(&w);
    balance(&w);

    free(memory);
    return STI_OK;
}
