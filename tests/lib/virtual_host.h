/* virtual_host.h -- a deterministic host with one thread and a virtual clock, which advances when
 * no task is ready.
 *
 * Tasks, strands and timers run on the thread that calls virtual_host_run, one at a time, in the
 * order of their due times. The seed determines all random bytes and the optional delay of each
 * task. Code that uses only the host's services therefore behaves the same in every run;
 * virtual_host_hash verifies this. All nodes share one clock.
 *
 * A virtual node is one process of a node. It can be paused or killed. After a kill, its tasks and
 * timers never run, and its memory stays allocated until the program ends. A restart creates a new
 * virtual node with the same node ID.
 *
 * Code may block as it would on an executor thread: on locks and condition variables, in nanosleep
 * and in fsync. Other tasks run in the meantime. If a test calls a blocking function outside
 * virtual_host_run, the clock advances until the function returns.
 *
 * Caveats. Only one virtual host may exist at a time. All tasks share the thread-local variables.
 * Metrics, health reports and collectors are ignored. Log lines go to stderr if STREAMIT_TEST_LOG
 * is set.
 */
#ifndef STREAMIT_VIRTUAL_HOST_H
#define STREAMIT_VIRTUAL_HOST_H

#include "streamit/plugin.h"

struct virtual_host;
struct virtual_node;

struct virtual_host *virtual_host_new(uint64_t seed);
/* Free the host and its nodes. Memory that plugins have allocated is not freed. */
void virtual_host_free(struct virtual_host *vh);
/* The monotonic clock of all nodes, in microseconds. It starts at one second. */
uint64_t virtual_host_now_us(const struct virtual_host *vh);
/* Advance the clock by `us`, and run everything that becomes due. A task must not call this. */
void virtual_host_run(struct virtual_host *vh, uint64_t us);
/* Delay each posted task by a random time of up to `max_us` (default: 0). Strands keep their order.
 */
void virtual_host_jitter(struct virtual_host *vh, uint32_t max_us);
/* Make fsync and fdatasync take a random time of up to `max_us` (default: 0). */
void virtual_host_sync_time(struct virtual_host *vh, uint32_t max_us);
/* The next random number from the seed, for the test's own decisions. */
uint64_t virtual_host_random(struct virtual_host *vh);
/* A hash of all events that have run, and of their times. */
uint64_t virtual_host_hash(const struct virtual_host *vh);

/* Set a callback for each log line of any node. The callback must not block or run tasks. */
void virtual_host_watch(struct virtual_host *vh,
                        void (*logged)(void *arg, int32_t node_id, const char *event), void *arg);
/* Print the addresses at which tasks are blocked to stderr, for addr2line. This helps to find a
 * deadlock. */
void virtual_host_tell_waits(struct virtual_host *vh);

/* Start a process of a node.
 * @param facts  copied, but its strings are borrowed until virtual_host_free; a NULL string means
 * "". If it has no incarnation, the node gets a random one.
 * @param cluster_id  copied; "" if the node has not called cluster_join yet */
struct virtual_node *virtual_node_new(struct virtual_host *vh, const struct sti_node *facts,
                                      const char *cluster_id);
/* The host services for the instance with this name. */
const struct sti_host *virtual_node_host(struct virtual_node *node, const char *instance);
/* Register an interface, so that the host's `bind` and `each` find it. A second call with the same
 * instance and vtable replaces `self`, so an instance can be registered before it is created. */
void virtual_node_provide(struct virtual_node *node, const char *instance,
                          const struct sti_iface *vtable, void *self);
/* Set the enum sti_node_state of the node. The initial state is READY. */
void virtual_node_state(struct virtual_node *node, int state);
/* Pause or resume the node's tasks and timers, like SIGSTOP and SIGCONT. Work that becomes due
 * during the pause runs after it. */
void virtual_node_pause(struct virtual_node *node, bool paused);
/* Make the node's fsync and fdatasync block until this time. */
void virtual_node_hang_syncs(struct virtual_node *node, uint64_t until_us);
/* Kill the process. The node's own tasks must not call this. */
void virtual_node_kill(struct virtual_node *node);
/* Move the node's real-time clock forward or backward. */
void virtual_node_clock_jump(struct virtual_node *node, int64_t us);
/* The ID of the node's cluster, or "" if it has none. This also works after a kill. */
const char *virtual_node_cluster_id(const struct virtual_node *node);

#endif /* STREAMIT_VIRTUAL_HOST_H */
