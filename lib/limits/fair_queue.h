/* fair_queue.h -- a queue in front of the executor, in which clients take turns at long work.
 *
 * At most `max` tasks run at a time, and the last of these slots is kept for a client that has
 * none. Waiting clients are served round robin, and the tasks of one client in their order. So a
 * client cannot occupy all threads, and others do not wait for its backlog.
 *
 * A task is not interrupted. Long work should leave and enter again after FAIR_SLICE_US.
 *
 * Threads. Any thread may enter and leave. Both take one leaf lock, and allocate nothing.
 */
#ifndef STREAMIT_LIB_LIMITS_FAIR_QUEUE_H
#define STREAMIT_LIB_LIMITS_FAIR_QUEUE_H

#include <pthread.h>
#include <stdint.h>

#include "lib/base/list.h"
#include "streamit/plugin.h"

enum { FAIR_SLOTS_MAX = 64, FAIR_SLICE_US = 1000, FAIR_BUCKETS = 251 };

/* A piece of work, in the caller's memory. The queue does not use it once its task is posted. */
struct fair_task {
    struct sti_task task;
    uint64_t client_key; /* client_key_of */
    uint32_t client_max; /* it starts while its client has fewer running tasks */
    struct list_node node;
    struct list later;           /* in a client's first waiting task: its other ones */
    struct fair_task *in_bucket; /* there too: the first task of the next client in its bucket */
};

struct fair_queue {
    const struct sti_host *host;
    uint32_t max, per_client_max;
    pthread_mutex_t mu;  /* protects the fields below */
    struct list waiting; /* the first task of each waiting client */
    uint32_t running;
    uint64_t client_keys[FAIR_SLOTS_MAX]; /* of the running tasks */
    struct fair_task
        *buckets[FAIR_BUCKETS]; /* `waiting` by client. Thousands of topics can wait. */
};

/* A few kilobytes can decompress to STI_BATCH_INFLATED_MAX, and only decompressing them shows that.
 * So a task first tries with a limit of STI_BATCH_SMALL_MAX. If the batch needs more, it starts
 * again in the node's queue for large batches, which has one slot. It frees its buffer before it
 * leaves. The broker provides that queue to the transports of this tree. */
#define LARGE_BATCHES_ID "streamit.internal.large_batches"
enum { LARGE_BATCHES_MAJOR = 1 };

struct large_batches {
    struct sti_iface iface;
    struct fair_queue *(*queue)(void *self); /* borrowed until the provider is destroyed */
};

/* @param max  1 to FAIR_SLOTS_MAX */
void fair_queue_init(struct fair_queue *queue, const struct sti_host *host, uint32_t max,
                     uint32_t per_client_max);

/* The same for work that keeps a core busy. One client can use all cores, if memory allows. */
void fair_queue_init_cpu(struct fair_queue *queue, const struct sti_host *host);

/* No task may wait or run. */
void fair_queue_fini(struct fair_queue *queue);

/* Post task->task to the executor when its client gets a slot. */
void fair_queue_enter(struct fair_queue *queue, struct fair_task *task);

/* The same, but the task also waits until its client has fewer than `client_max` running ones. */
void fair_queue_enter_limited(struct fair_queue *queue, struct fair_task *task,
                              uint32_t client_max);

/* End a running task of `client_key`. */
void fair_queue_leave(struct fair_queue *queue, uint64_t client_key);

#endif /* STREAMIT_LIB_LIMITS_FAIR_QUEUE_H */
