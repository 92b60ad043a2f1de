/* assign.c -- who reads which partition, in three steps.
 *
 * 1. Each partition stays where it is, if that member still subscribes to its topic.
 * 2. The other partitions are dealt out, one at a time, to the member that has the fewest and may
 *    have it.
 * 3. While a member can get a partition from one that has at least two more, it gets it. With equal
 *    subscriptions that is a single move. With different ones it may take a chain: A hands a
 *    partition to B, and B another one to C.
 *
 * Step 3 begins with the member that has the fewest partitions and looks for a giver, breadth
 * first, so that chains are short. If there is none, then nobody outside the members that were
 * found can hand anything to them, and none of them has two more than another. They are settled,
 * and neither they nor their topics are looked at again. When no chain is left, no other assignment
 * has a smaller largest load, or a smaller sum of squares (Harvey, Ladner, Lovasz, Tamir:
 * "Semi-matchings for bipartite graphs and load balancing", 2003).
 */
#include "assign.h"

#include <stdbool.h>
#include <stdlib.h>
#include <sys/param.h>

#define NOBODY  STI_ASSIGNMENT_NOBODY
#define SETTLED UINT32_MAX

/* Arrays of members and topics have the subscripts of the input. */
struct work {
    const struct sti_assignment_input *in;
    uint32_t *assignees;
    uint32_t *order; /* members in the order in which they take turns */
    uint32_t *load;  /* partitions of a member */

    uint32_t *topic_at;     /* where to look next among the topics of a member, */
    uint32_t *partition_at; /* and among the partitions of a topic */

    uint32_t search;       /* number of this search for a giver */
    uint32_t *member_seen; /* by which search, or SETTLED */
    uint32_t *topic_seen;  /* the same */
    uint32_t *found;       /* members in the order in which they were found */
    uint32_t *moves_to;    /* of each member that was found: who would get a partition from it */
    uint32_t *moves_partition; /* and which */
};

static int compare(const void *a, const void *b, void *input)
{
    const struct sti_assignment_input *in = input;
    return sti_assignment_compare(in->members[*(const uint32_t *)a],
                                  in->members[*(const uint32_t *)b]);
}

static int compare_topics(const void *a, const void *b)
{
    uint32_t x = *(const uint32_t *)a, y = *(const uint32_t *)b;
    return (x > y) - (x < y);
}

static bool subscribes(const struct sti_assignment_member *member, uint32_t topic)
{
    return bsearch(&topic, member->topics, member->topic_count, sizeof topic, compare_topics) !=
           NULL;
}

/* Step 1. */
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
            }
        }
    }
}

/* Give a free partition to the member. @return false if there is none for it */
static bool take_free(struct work *w, uint32_t m)
{
    const struct sti_assignment_member *member = w->in->members[m];
    for (; w->topic_at[m] < member->topic_count; w->topic_at[m]++) {
        uint32_t t = member->topics[w->topic_at[m]];
        const struct sti_assignment_topic *topic = w->in->topics[t];
        for (; w->partition_at[t] < topic->partition_count; w->partition_at[t]++) {
            uint32_t p = topic->first + w->partition_at[t];
            if (w->assignees[p] == NOBODY) {
                w->assignees[p] = m;
                w->load[m]++;
                return true;
            }
        }
    }
    return false;
}

/* Step 2: in each round the members with the fewest partitions get one more. */
static void assign_free(struct work *w)
{
    uint32_t *waiting = w->found, count = w->in->member_count;
    memcpy(waiting, w->order, count * sizeof *waiting);
    while (count > 0) {
        uint32_t least = UINT32_MAX, left = 0;
        for (uint32_t i = 0; i < count; i++) {
            least = MIN(least, w->load[waiting[i]]);
        }
        for (uint32_t i = 0; i < count; i++) {
            uint32_t m = waiting[i];
            if (w->load[m] != least || take_free(w, m)) {
                waiting[left++] = m;
            }
        }
        count = left;
    }
}

/* The members that could hand a partition to `m` are found, if they were not before.
 * @return the one with the most partitions, of these and `best` */
static uint32_t find_donors(struct work *w, uint32_t m, uint32_t *count, uint32_t best,
                            uint32_t most)
{
    const struct sti_assignment_member *member = w->in->members[m];
    for (uint32_t i = 0; i < member->topic_count; i++) {
        uint32_t at = (w->topic_at[m] + i) % member->topic_count, t = member->topics[at];
        const struct sti_assignment_topic *topic = w->in->topics[t];
        if (w->topic_seen[t] >= w->search) {
            continue;
        }
        w->topic_seen[t] = w->search;
        for (uint32_t j = 0; j < topic->partition_count; j++) {
            uint32_t p = topic->first + (w->partition_at[t] + j) % topic->partition_count;
            uint32_t donor = w->assignees[p];
            if (w->member_seen[donor] >= w->search) {
                continue;
            }
            w->member_seen[donor] = w->search;
            w->moves_to[donor] = m;
            w->moves_partition[donor] = p;
            w->found[(*count)++] = donor;
            if (w->load[donor] > w->load[best]) {
                best = donor;
            }
            if (w->load[best] == most) {
                w->partition_at[t] = p + 1 - topic->first;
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

/* Give one more partition to the member, which has the fewest of all that are not settled, or
 * settle it and those that were found. @param most  what any of them has */
static void balance_member(struct work *w, uint32_t receiver, uint32_t most)
{
    uint32_t count = 1, best = receiver;
    w->search++;
    w->found[0] = receiver;
    w->member_seen[receiver] = w->search;
    for (uint32_t i = 0, level = 1; i < count && w->load[best] < w->load[receiver] + 2;
         level = count) {
        for (; i < level && w->load[best] < most; i++) {
            best = find_donors(w, w->found[i], &count, best, most);
        }
    }
    if (w->load[best] < w->load[receiver] + 2) {
        settle(w, count);
        return;
    }
    w->load[best]--;
    w->load[receiver]++;
    for (uint32_t m = best; m != receiver; m = w->moves_to[m]) {
        w->assignees[w->moves_partition[m]] = w->moves_to[m];
    }
}

/* Step 3. */
static void balance(struct work *w)
{
    for (;;) {
        uint32_t receiver = NOBODY, most = 0;
        for (uint32_t i = 0; i < w->in->member_count; i++) {
            uint32_t m = w->order[i];
            if (w->member_seen[m] != SETTLED) {
                if (receiver == NOBODY || w->load[m] < w->load[receiver]) {
                    receiver = m;
                }
                most = MAX(most, w->load[m]);
            }
        }
        if (receiver == NOBODY || most < w->load[receiver] + 2) {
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
    uint32_t **const by_member[] = {&w.order, &w.load,     &w.topic_at,       &w.member_seen,
                                    &w.found, &w.moves_to, &w.moves_partition};
    uint32_t **const by_topic[] = {&w.partition_at, &w.topic_seen};
    enum { BY_MEMBER = sizeof by_member / sizeof by_member[0], BY_TOPIC = 2 };
    uint32_t *memory =
        calloc((size_t)input->member_count * BY_MEMBER + (size_t)input->topic_count * BY_TOPIC + 1,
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
