/* queue_assign.h -- divides the leaders of some topics among the workers that subscribe to them.
 *
 * A client fetches from all its leaders. With several, it locks records that it cannot start yet,
 * or waits at a leader without records. More partitions of the same leader cost it nothing. So a
 * worker gets as few leaders as a balanced load allows, and all their partitions. These are pure
 * functions.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_QUEUE_ASSIGN_H
#define STREAMIT_BROKER_GROUPS_STATE_QUEUE_ASSIGN_H

#include <stdbool.h>
#include <stdint.h>

enum { GROUP_LEADERS_MAX = 256 /* a further leader shares the workers of a neighbor */ };

/* How many partitions each node leads. All zero is empty. */
struct group_leaders {
    uint32_t count;
    uint32_t partition_count; /* of all nodes */
    struct group_leader {
        int32_t id;
        uint32_t partition_count;
    } nodes[GROUP_LEADERS_MAX]; /* sorted by ID */
};

/* The node IDs from `first` to `last`, both included. */
struct group_node_range {
    int32_t first, last;
};

static inline bool group_range_has(struct group_node_range range, int32_t node)
{
    return range.first <= node && node <= range.last;
}

/* Count one partition that `node` leads. */
void group_leaders_add(struct group_leaders *leaders, int32_t node);
/* The leaders of one worker. The ranges of all ranks together cover all node IDs. Once there are as
 * many workers as partitions, each has one leader, and further workers change no range.
 * @param rank  below `worker_count` */
struct group_node_range group_leaders_assign(const struct group_leaders *leaders, uint32_t rank,
                                             uint32_t worker_count);

#endif /* STREAMIT_BROKER_GROUPS_STATE_QUEUE_ASSIGN_H */
