/* turns.h -- a queue in front of the executor, in which clients take turns at long work.
 *
 * At most `max` turns run at a time, and the last of these places is kept for an owner that has
 * none. Waiting owners are served round robin, and the turns of one owner in their order. So a
 * client cannot occupy all threads, and others do not wait for its backlog.
 *
 * A turn is not interrupted. Long work should leave and enter again after TURN_US.
 *
 * Threads. Any thread may enter and leave. Both take one leaf lock, and allocate nothing.
 */
#ifndef STREAMIT_LIB_BASE_TURNS_H
#define STREAMIT_LIB_BASE_TURNS_H

#include <pthread.h>
#include <stdint.h>

#include "lib/base/list.h"
#include "streamit/plugin.h"

enum { TURNS_MAX = 64, TURN_US = 1000, TURNS_BUCKETS = 251 };

/* A piece of work, in the caller's memory. The queue does not use it once its task is posted. */
struct turn {
    struct sti_task task;
    uint64_t owner;     /* ledger_owner_key */
    uint32_t owner_max; /* it starts while its owner has fewer running turns */
    struct list_node node;
    struct list later;      /* in an owner's first waiting turn: its other ones */
    struct turn *in_bucket; /* there too: the first turn of the next owner in its bucket */
};

struct turns {
    const struct sti_host *host;
    uint32_t max, per_owner_max;
    pthread_mutex_t mu;  /* protects the fields below */
    struct list waiting; /* the first turn of each waiting owner */
    uint32_t running;
    uint64_t owners[TURNS_MAX];          /* of the running turns */
    struct turn *buckets[TURNS_BUCKETS]; /* `waiting` by owner. Thousands of topics can wait. */
};

/* A few kilobytes can decompress to STI_BATCH_INFLATED_MAX, and only decompressing them shows that.
 * So a task first tries with a limit of STI_BATCH_SMALL_MAX. If the batch needs more, it starts again
 * in the node's queue for large batches, which has one slot. It frees its buffer before it leaves.
 * The broker provides that queue to the transports of this tree. */
#define LARGE_BATCHES_ID "streamit.internal.large_batches"
enum { LARGE_BATCHES_MAJOR = 1 };

struct large_batches {
    struct sti_iface iface;
    struct turns *(*queue)(void *self); /* borrowed until the provider is destroyed */
};

/* @param max  1 to TURNS_MAX */
void turns_init(struct turns *turns, const struct sti_host *host, uint32_t max,
                uint32_t per_owner_max);

/* The same for work that keeps a core busy. One owner can use all cores. */
void turns_init_cpu(struct turns *turns, const struct sti_host *host);

/* No turn may wait or run. */
void turns_fini(struct turns *turns);

/* Post turn->task to the executor when it is the turn of turn->owner. */
void turns_enter(struct turns *turns, struct turn *turn);

/* The same, but the turn also waits until its owner has fewer than `owner_max` running ones. */
void turns_enter_limited(struct turns *turns, struct turn *turn, uint32_t owner_max);

/* End a running turn of `owner`. */
void turns_leave(struct turns *turns, uint64_t owner);

#endif /* STREAMIT_LIB_BASE_TURNS_H */
