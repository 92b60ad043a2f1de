/* plugin_queue.h -- a fair queue for tasks that call a plugin which may hang.
 *
 * Nothing can interrupt a call. So one that lasts PLUGIN_SLOW_MS loses its slot, and the queue goes
 * on without it. The call still counts for its instance, which gets no more threads than the queue
 * has slots. Its further calls are refused, and occupy nothing. That does not limit other
 * instances, nor its successor after a reload.
 *
 * Threads. Any.
 */
#ifndef STREAMIT_BROKER_COMMON_PLUGIN_QUEUE_H
#define STREAMIT_BROKER_COMMON_PLUGIN_QUEUE_H

#include "broker/common/periodic_task.h"
#include "lib/limits/fair_queue.h"

enum { PLUGIN_SLOW_MS = 500, PLUGIN_STALLED_MS = 10000 };

struct plugin_queue {
    struct fair_queue slots;
    struct broker_periodic_task check; /* finds the slow calls */
    pthread_mutex_t mu;                /* a leaf */
    struct list calls;                 /* those in progress, the oldest first. @locks mu */
};

/* The slot of a running task. The task sets the first two fields, and zeroes the others. */
struct plugin_slot {
    struct plugin_queue *queue;
    uint64_t client_key;
    bool lost; /* the task must make no further call, and must not call fair_queue_leave */
    /* During a call. */
    struct list_node node;
    uint64_t generation, began_us;
    const char *instance;
};

/* Initialize a zeroed queue, after the caller has initialized its `slots`. */
void plugin_queue_init(struct plugin_queue *queue);
/* End its timer. Calls are still possible, but keep their slots. */
void plugin_queue_stop(struct plugin_queue *queue);
/* Destroy it with its `slots`. No task may wait or run. */
void plugin_queue_fini(struct plugin_queue *queue);

/* Begin a call of an instance.
 * @return STI_OK: call it, and then plugin_call_end; STI_E_THROTTLED: slow calls use its threads;
 * STI_E_UNAVAILABLE: they have done so for PLUGIN_STALLED_MS, so waiting is useless */
[[nodiscard]] int plugin_call_begin(struct plugin_slot *slot, const struct sti_binding *instance,
                                    struct sti_err *err);
void plugin_call_end(struct plugin_slot *slot);

#endif /* STREAMIT_BROKER_COMMON_PLUGIN_QUEUE_H */
