/* streamit/assignment.h -- interface "streamit.assignment": which member of a consumer group reads
 * which partition.
 *
 * The assignment is a pure function: the same input gives the same result on every node and at
 * every time. It keeps nothing between calls, does no I/O, starts no thread and reads no clock. The
 * broker calls it when members, subscriptions or partitions change, and moves the partitions one by
 * one afterwards.
 *
 * Partitions are numbered through all topics: partition 3 of a topic is number `first + 3`. Two
 * arrays with that index hold the previous and the new member of each partition.
 *
 * In a cluster the coordinator of the group calls it. Kafka's consumers select an instance by its
 * name, with group.remote.assignor.
 *
 * Caveats. The order of the members carries no information: the result depends on their ids, as
 * sti_assignment_compare orders them. Topics are sorted by name.
 */
#ifndef STREAMIT_ASSIGNMENT_H
#define STREAMIT_ASSIGNMENT_H

#include <string.h>

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_ASSIGNMENT_ID    "streamit.assignment"
#define STI_ASSIGNMENT_MAJOR 1
#define STI_ASSIGNMENT_MINOR 0

/* Capability bits. */

/* Members get as equal numbers of partitions as their subscriptions allow. No partition could move
 * to a member from another that has at least two more, directly or along a chain of members. With
 * equal subscriptions the numbers differ by at most one. */
#define STI_ASSIGNMENT_BALANCED (UINT64_C(1) << 0)
/* Partitions move only to improve the balance. None moves if the members were balanced and every
 * partition was assigned. With equal subscriptions, no more move than necessary. */
#define STI_ASSIGNMENT_STICKY (UINT64_C(1) << 1)
/* Topics with the same subscribers and the same number of partitions are assigned alike: one member
 * gets the partitions of the same number, so that it can join their records. */
#define STI_ASSIGNMENT_COPARTITIONED (UINT64_C(1) << 2)
/* `assign` never blocks, and needs about a millisecond at most for a thousand partitions. The broker
 * then calls it on any thread, even one that serves connections. Without this bit it may take
 * seconds: it runs on the executor, and only its own group waits. Since ABI 1.3. */
#define STI_ASSIGNMENT_INLINE (UINT64_C(1) << 3)

#define STI_ASSIGNMENT_NOBODY UINT32_MAX /* no member */

struct sti_assignment_topic {
    uint32_t struct_size;
    uint32_t first; /* the number of its partition 0: the partition count of all topics before it */
    uint32_t partition_count;
    uint32_t reserved;
    const char *name;
};

struct sti_assignment_member {
    uint32_t struct_size;
    uint32_t topic_count;
    const char *member_id;   /* unique */
    const char *instance_id; /* of a static member, unique; "" for others */
    /* The indexes of the subscribed topics, in ascending order. Members with equal subscriptions
     * may share the array. */
    const uint32_t *topics;
};

struct sti_assignment_input {
    uint32_t struct_size;
    uint32_t member_count, topic_count;
    uint32_t partition_count; /* of all topics */
    const struct sti_assignment_member *const *members;
    const struct sti_assignment_topic *const *topics;
    /* For each partition, the index of its previous member, or STI_ASSIGNMENT_NOBODY. That member
     * may no longer subscribe to the topic. */
    const uint32_t *current;
};

struct sti_assignment {
    struct sti_iface iface; /* id STI_ASSIGNMENT_ID */

    /* Assign every partition to a member that subscribes to its topic, or to STI_ASSIGNMENT_NOBODY
     * if there is none. Any thread; several groups at once.
     * @param owners  out: partition_count indexes of members; undefined after an error
     * @return STI_OK, STI_E_NO_MEMORY */
    int (*assign)(void *self, const struct sti_assignment_input *input, uint32_t *owners,
                  struct sti_err *err);
};

/* The order of members: static ones first, by their instance id, so that a restart changes nothing,
 * then the others by their member id. @return as strcmp */
static inline int sti_assignment_compare(const struct sti_assignment_member *a,
                                         const struct sti_assignment_member *b)
{
    if (a->instance_id[0] == '\0' && b->instance_id[0] == '\0') {
        return strcmp(a->member_id, b->member_id);
    }
    if (a->instance_id[0] == '\0' || b->instance_id[0] == '\0') {
        return a->instance_id[0] == '\0' ? 1 : -1;
    }
    return strcmp(a->instance_id, b->instance_id);
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_ASSIGNMENT_H */
