/* inflight.h -- the pools for what the clients of a listener have in flight: calls, the calls among
 * them that wait for data, and the bytes of responses that have not been read.
 *
 * This module does not depend on the event loops. Every function may be called on any thread, but
 * the caller must serialize the calls for one struct net_claim or net_unread.
 */
#ifndef STREAMIT_LIB_NET_INFLIGHT_H
#define STREAMIT_LIB_NET_INFLIGHT_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "arena.h"
#include "listener.h"

struct sti_fetch;

/* A pool of a listener, with the full name of its option. */
struct net_named_pool {
    struct resource_pool pool;
    char option[NET_OPTION_NAME_SIZE];
};

/* ---- unread responses ------------------------------------------------------------------------ */

/* What one request holds of the pool of unread responses. */
struct net_unread {
    struct pool_account *account; /* borrowed */
    uint64_t bytes;
};

/* What the result of a fetch holds. */
struct net_fetched {
    uint64_t bytes, aborted_bytes;
    uint64_t file_bytes; /* what its open files count as */
    /* Not 0 if it has too many files. The caller must then copy this many bytes with
     * net_slices_copy_small. The remaining files count as no more than `bytes`. */
    uint64_t copy_bytes;
};

/* Initialize the pool from the option unread_bytes_per_client_max; 0: no limit. */
void net_unread_init(struct net_named_pool *pool, const struct sti_host *host, uint64_t client_max);

/* Measure a completed fetch of the client that has `account` in that pool. */
struct net_fetched net_unread_measure(const struct pool_account *account,
                                      const struct sti_fetch *call);

/* Raise the charge of a request to `bytes`. A client that is below its limit gets one batch of any
 * size. The last quarter of the limit is only for small fetches. A large one can arrive there if it
 * got its max_bytes from pool_grant before other responses were charged. Tiny responses may exceed
 * the limit by a quarter, so that stalled consumers do not stop one that keeps up.
 * @param max_bytes  of the fetch; 0 if the response cannot be made smaller
 * @return STI_OK; STI_E_THROTTLED: the old charge stays */
[[nodiscard]] int net_unread_charge(struct net_unread *unread, uint64_t bytes, uint64_t max_bytes,
                                    struct sti_err *err);

/* Reduce the charge of a request to at most `keep` bytes. @return the number of bytes released */
static inline uint64_t net_unread_release(struct net_unread *unread, uint64_t keep)
{
    uint64_t bytes = unread->bytes > keep ? unread->bytes - keep : 0;
    if (bytes > 0) {
        unread->bytes = keep;
        pool_give(unread->account, bytes);
    }
    return bytes;
}

/* What to charge for slices: their bytes, but at least 64 KiB for each file that they keep open. */
uint64_t net_slices_weight(const struct sti_slice *slices, size_t count);

/* The bytes that net_slices_copy_small would allocate. */
uint64_t net_slices_small_bytes(const struct sti_slice *slices, size_t count);

/* The bytes of the slices that may be in the process's own memory: all but parts of files of 64 KiB
 * or more. Smaller parts count, because storage may have copied them. */
uint64_t net_slices_memory(const struct sti_slice *slices, size_t count);

/* Release each slice of less than 64 KiB that keeps a file open, and replace it with a copy in the
 * arena. A slice stays as it is if memory has run out, or its file cannot be read. */
void net_slices_copy_small(struct sti_slice *slices, size_t count, struct net_arena *arena);

/* ---- calls ----------------------------------------------------------------------------------- */

enum { NET_CLAIMS_SHARDS = 16, NET_CLAIMS_BUCKETS = 64 };

enum net_claim_kind {
    NET_CLAIM_CALLS,
    NET_CLAIM_WAITING,
    NET_CLAIM_UNREAD,
    NET_CLAIM_PUBLIC, /* calls without credentials; they do not count in NET_CLAIM_CALLS */
    NET_CLAIM_KINDS
};

struct net_client;

/* The clients of one listener. The caller initializes `pools`; the rest is private. */
struct net_claims {
    struct net_named_pool pools[NET_CLAIM_KINDS];
    struct net_claims_shard {
        pthread_mutex_t mu;
        uint64_t entries;
        struct net_client *buckets[NET_CLAIMS_BUCKETS];
    } shards[NET_CLAIMS_SHARDS + 1]; /* the last one is for NET_CLAIM_PUBLIC */
};

/* What one call holds. It is a member of the call, and starts as all zero. The caller may read the
 * fields, and use `unread` until the call is closed. */
struct net_claim {
    struct net_client *client; /* NULL before net_claim_enter and after net_claim_leave */
    struct list_node node;     /* in the client's calls */
    atomic_bool progressed;    /* see net_claim_touch */
    atomic_bool pinned;        /* see net_claim_pin */
    bool displaced;            /* guarded by the lock of the table */
    bool waiting;              /* see net_claim_wait */
    bool closed;               /* see net_claim_close */
    struct net_unread unread;
};

/* The arguments of net_claim_enter. */
struct net_arrival {
    const struct sti_request *request;        /* names the client */
    uint64_t key;                             /* from net_client_key */
    bool is_public;                           /* the call counts in NET_CLAIM_PUBLIC */
    void (*ref)(struct net_claim *displaced); /* takes a reference; it runs under a lock */
    struct net_claim *displaced; /* out: a call that the caller must now cancel; else unchanged */
};

/* Initialize a table whose memory is all zero. */
void net_claims_init(struct net_claims *claims);

/* Destroy the table and its pools. Every call must have left it. */
void net_claims_fini(struct net_claims *claims);

/* The key of a client: a hash of `principal`, or `address_hash` if the principal is empty or
 * anonymous. */
uint64_t net_client_key(const char *principal, uint64_t address_hash);

/* Count a new call. If its client may have no more, it displaces the call of that client that has
 * made no progress for the longest time. A public call displaces one of the address that has most.
 * @param err  also set for a displaced call
 * @return STI_OK; STI_E_THROTTLED if the pool of calls is full, no call can be displaced, or many
 * calls of the client are closed; STI_E_NO_MEMORY */
[[nodiscard]] int net_claim_enter(struct net_claims *claims, struct net_claim *claim,
                                  struct net_arrival *arrival, struct sti_err *err);

/* The client of a call that has entered no longer waits for it. Release all its charges. */
void net_claim_close(struct net_claim *claim);

/* Remove a call that has entered, before it is freed. This includes net_claim_close. */
void net_claim_leave(struct net_claim *claim);

/* Count the call as one that waits for data, until it is closed. Call this at most once.
 * @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int net_claim_wait(struct net_claim *claim, struct sti_err *err);

/* Record that the request has received or sent a message. Needs no serialization. */
static inline void net_claim_touch(struct net_claim *claim)
{
    atomic_store_explicit(&claim->progressed, true, memory_order_relaxed);
}

/* A pinned request is not displaced, except by a public call. Pin a request while the
 * broker may change something for it. Needs no serialization. */
static inline void net_claim_pin(struct net_claim *claim, bool pinned)
{
    atomic_store_explicit(&claim->pinned, pinned, memory_order_relaxed);
}

#endif /* STREAMIT_LIB_NET_INFLIGHT_H */
