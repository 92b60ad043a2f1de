/* assign.c -- assigns partitions like Kafka's range assignor.
 *
 * Each topic is divided into ranges of consecutive partitions, one for each subscriber, in the
 * order of sti_assignment_compare. The first subscribers get the remainder, one partition each. So
 * topics with the same subscribers and the same partition count are divided in the same way.
 */
#include "assign.h"

#include <stdlib.h>

#include "streamit/minmax.h"

static int compare(const void *a, const void *b, void *input)
{
    const struct sti_assignment_input *in = input;
    return sti_assignment_compare(in->members[*(const uint32_t *)a],
                                  in->members[*(const uint32_t *)b]);
}

/* Assign a member its range of a topic. `before` subscribers already have their ranges. */
static void give_range(const struct sti_assignment_topic *topic, uint32_t subscribers,
                       uint32_t before, uint32_t member, uint32_t *assignees)
{
    uint32_t each = topic->partition_count / subscribers;
    uint32_t more = topic->partition_count % subscribers;
    uint32_t begin = before * each + MIN(before, more);

    uint32_t end = begin + each + (before < more ? 1 : 0);
    for (uint32_t p = begin; p < end; p++) {
        assignees[topic->first + p] = member;
    }
}

int crg_assign(void *self, const struct sti_assignment_input *input, uint32_t *assignees,
               struct sti_err *err)
{
    (void)self;
    size_t members = input->member_count;
    size_t topics = input->topic_count;

    uint32_t *memory = calloc(members + 2 * topics + 1, sizeof *memory);
    if (memory == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to assign %u partitions to %u members",
                           input->partition_count, input->member_count);
    }

    uint32_t *order = memory;
    uint32_t *subscribers = order + members; /* for each topic */
    uint32_t *before = subscribers + topics; /* for each topic: subscribers that have a range */
    for (uint32_t i = 0; i < members; i++) {
        order[i] = i;
        for (uint32_t j = 0; j < input->members[i]->topic_count; j++) {
            subscribers[input->members[i]->topics[j]]++;
        }
    }

    qsort_r(order, members, sizeof *order, compare, (void *)(uintptr_t)input);
    for (uint32_t p = 0; p < input->partition_count; p++) {
        assignees[p] = STI_ASSIGNMENT_NOBODY;
    }

    for (size_t i = 0; i < members; i++) {
        const struct sti_assignment_member *member = input->members[order[i]];
        for (uint32_t j = 0; j < member->topic_count; j++) {
            uint32_t t = member->topics[j];
            give_range(input->topics[t], subscribers[t], before[t]++, order[i], assignees);
        }
    }

    free(memory);
    return STI_OK;
}
