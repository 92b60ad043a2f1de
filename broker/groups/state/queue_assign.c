/* queue_assign.c -- see queue_assign.h. */
#include "broker/groups/state/queue_assign.h"

#include <string.h>

void group_leaders_add(struct group_leaders *leaders, int32_t node)
{
    struct group_leader *nodes = leaders->nodes;
    uint32_t i = 0;
    while (i < leaders->count && nodes[i].id < node) {
        i++;
    }

    if (i == leaders->count || nodes[i].id != node) {
        if (leaders->count == GROUP_LEADERS_MAX) {
            return;
        }
        memmove(nodes + i + 1, nodes + i, (leaders->count - i) * sizeof *nodes);
        nodes[i] = (struct group_leader){.id = node};
        leaders->count++;
    }

    nodes[i].partition_count++;
    leaders->partition_count++;
}

/* True if one leader for each worker gives none more load than an even division of the
 * partitions. */
static bool has_enough_workers(const struct group_leaders *leaders, uint32_t worker_count)
{
    uint32_t share = (leaders->partition_count + worker_count - 1) / worker_count;
    uint32_t needed = 0;
    for (uint32_t i = 0; i < leaders->count; i++) {
        needed += (leaders->nodes[i].partition_count + share - 1) / share;
    }
    return needed <= worker_count;
}

/* One worker after the other goes to the leader with the fewest workers per partition. The sequence
 * repeats when each partition has one. @return the index of the leader */
static uint32_t leader_of_rank(const struct group_leaders *leaders, uint32_t rank)
{
    const struct group_leader *nodes = leaders->nodes;
    uint64_t workers[GROUP_LEADERS_MAX] = {0};
    uint32_t best = 0;

    for (uint32_t worker = 0; worker <= rank % leaders->partition_count; worker++) {
        best = 0;
        for (uint32_t i = 1; i < leaders->count; i++) {
            if (workers[i] * nodes[best].partition_count <
                workers[best] * nodes[i].partition_count) {
                best = i;
            }
        }
        workers[best]++;
    }
    return best;
}

/* The index of the leader of a partition, if the partitions are numbered by leader. */
static uint32_t leader_of_partition(const struct group_leaders *leaders, uint64_t number)
{
    uint32_t i = 0;
    while (number >= leaders->nodes[i].partition_count) {
        number -= leaders->nodes[i++].partition_count;
    }
    return i;
}

struct group_node_range group_leaders_assign(const struct group_leaders *leaders, uint32_t rank,
                                             uint32_t worker_count)
{
    if (leaders->partition_count == 0) {
        return (struct group_node_range){.first = 0, .last = INT32_MAX};
    }

    uint32_t first, last;
    if (has_enough_workers(leaders, worker_count)) {
        first = last = leader_of_rank(leaders, rank);
    } else {
        /* There are more partitions than workers, so no share is empty. */
        uint64_t total = leaders->partition_count;
        first = leader_of_partition(leaders, total * rank / worker_count);
        last = leader_of_partition(leaders, total * (rank + 1) / worker_count - 1);
    }

    return (struct group_node_range){
        .first = first == 0 ? 0 : leaders->nodes[first].id,
        .last = last + 1 == leaders->count ? INT32_MAX : leaders->nodes[last + 1].id - 1};
}
