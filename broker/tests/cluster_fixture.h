/* cluster_fixture.h -- runs the fixture's broker as one node of a cluster.
 *
 * The other nodes exist only in the cluster state. A command takes effect at once, or at the next
 * start if the broker is stopped. "t-0" is partition 0 of the topic "t".
 */
#ifndef STREAMIT_BROKER_TESTS_CLUSTER_FIXTURE_H
#define STREAMIT_BROKER_TESTS_CLUSTER_FIXTURE_H

#include "fixture.h"

enum { SELF = 1, SECOND = 2, THIRD = 3, NODES = 3 };

extern const int32_t cl_self[1], cl_second[1], cl_self_second[2], cl_second_self[2];

/* Start the broker, and wait until it serves. Three nodes are registered. */
void cl_start(struct fixture *fix);
/* Start the broker as the only node of its cluster. */
void cl_start_alone(struct fixture *fix);
void cl_restart(struct fixture *fix);
void cl_join(struct fixture *fix, int32_t id);
/* Create a topic with one partition on each of these nodes, and wait until the local ones open. */
void cl_create(struct fixture *fix, const char *name, const int32_t *nodes, int32_t count);
/* The state of t-0, as last read from a running broker. Its `replicas` pointer is invalid.
 * @param id  out: the topic ID */
struct catalog_partition cl_agreed(struct fixture *fix, uint8_t id[16]);
/* Start moving t-0 to these replicas. The move completes when they are in sync. */
void cl_move(struct fixture *fix, const int32_t *replicas, uint32_t count);
/* Set the ISR of t-0. */
void cl_change_isr(struct fixture *fix, const int32_t *nodes, uint32_t count);
/* The same, and then report the syncs that a move waits for. */
void cl_in_sync(struct fixture *fix, const int32_t *nodes, uint32_t count);
/* Elect a member of the ISR as the leader of t-0. */
void cl_elect(struct fixture *fix, int32_t node);
/* Fence a node. */
void cl_fence(struct fixture *fix, int32_t node);
/* Wait until this node leads t-0. */
void cl_wait_leader(struct fixture *fix, int32_t leader);

#endif /* STREAMIT_BROKER_TESTS_CLUSTER_FIXTURE_H */
