/* shares.h -- counts what each client has in progress, so that no client can starve the others.
 *
 * A client is a principal, or a network address if the request is not authenticated. Three things
 * are counted for each client: its requests in flight, the requests among them that wait for data,
 * and the bytes of responses that it has not read yet. The caller passes the limits, where 0 means
 * unlimited, and decides how to refuse or delay a request.
 *
 * This module does not depend on the event loops. Every function may be called on any thread, but
 * the caller must serialize the calls for one struct net_share. Each function takes one leaf lock.
 */
#ifndef STREAMIT_LIB_NET_SHARES_H
#define STREAMIT_LIB_NET_SHARES_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "lib/base/list.h"
#include "streamit/plugin.h"

enum { NET_SHARES_SHARDS = 16, NET_SHARES_BUCKETS = 64 };

struct net_client;

/* The clients of one listener. All fields are private. */
struct net_shares {
    struct net_shares_shard {
        pthread_mutex_t mu;
        uint64_t entries;
        struct net_client *buckets[NET_SHARES_BUCKETS];
    } shards[NET_SHARES_SHARDS + 1]; /* the last one is for net_share_enter_common */
};

/* The part that one request has in its client's share. It is a member of the request, and starts as
 * all zero. The caller may read the fields. */
struct net_share {
    struct net_client *client;  /* NULL before net_share_enter and after net_share_leave */
    struct list_node node;      /* in the client's requests */
    atomic_bool progressed;     /* see net_share_touch */
    atomic_bool pinned;         /* see net_share_pin */
    bool displaced;             /* guarded by the lock of the table */
    bool waiting;               /* see net_share_wait */
    bool closed;                /* see net_share_close */
    uint64_t unread_bytes;      /* see net_share_charge */
    uint64_t retry_distance_us; /* see net_share_pace_retry */
};

/* Initialize a table whose memory is all zero. */
void net_shares_init(struct net_shares *shares);

/* Free the memory of the table. Every request must have left it. */
void net_shares_fini(struct net_shares *shares);

/* The key of a client: a hash of `principal`, or `address_hash` if the principal is empty or
 * anonymous. */
uint64_t net_share_key(const char *principal, uint64_t address_hash);

/* Count a new request of the client `key`. If the client already has `requests_max` requests, the
 * new one displaces the request that has made no progress for the longest time.
 * @param ref        called with the displaced request, under the lock, to take a reference to it
 * @param displaced  out: the request that the caller must now cancel, or NULL
 * @return STI_OK; STI_E_THROTTLED if the client is at its limit and no request to displace is found,
 * or many of its requests are closed; STI_E_NO_MEMORY */
int net_share_enter(struct net_shares *shares, struct net_share *share, uint64_t key,
                    uint64_t requests_max, void (*ref)(struct net_share *displaced),
                    struct net_share **displaced);

/* Like net_share_enter, for requests of all addresses that have `requests_max` in common. The
 * displaced request belongs to the address that has most, and never to one that has fewer than the
 * new request's address. Addresses with up to a 64th count as equal, and the others can also lose
 * pinned requests. This visits every such address. */
int net_share_enter_common(struct net_shares *shares, struct net_share *share,
                           uint64_t address_hash, uint64_t requests_max,
                           void (*ref)(struct net_share *displaced), struct net_share **displaced);

/* The client of a request that has entered no longer waits for it. Release all that it was charged
 * for, except its place among the requests. It can no longer be displaced. Afterwards
 * net_share_touch, net_share_pin and net_share_release have no effect. */
void net_share_close(struct net_share *share);

/* Remove a request that has entered, before it is freed. This includes net_share_close. */
void net_share_leave(struct net_share *share);

/* Count the request as one that waits for data, until it is closed. Call this at most once.
 * @return false if the client already has `waiting_max` such requests */
bool net_share_wait(struct net_share *share, uint64_t waiting_max);

/* Charge the client for a response of `bytes`. A request has one response at a time, so this
 * replaces its charge. A client without other unread responses is granted any size.
 * @return false if the client would have more than `unread_bytes_max`; the old charge then stays */
bool net_share_charge(struct net_share *share, uint64_t bytes, uint64_t unread_bytes_max);

/* Queue the retry of a request that a limit has refused, behind the client's other retries. A retry
 * needs no input from the client, so no share of a loop limits it. With this queue, all of them
 * together take a tenth to a fifth of a core.
 * @param rows, bytes  the partitions of the refused fetch, and what it has read in vain
 * @param wait_max_ms  limit on the result. If it is reached, the retries take more time
 * @return the milliseconds until the retry may begin */
uint32_t net_share_pace_retry(struct net_share *share, uint64_t rows, uint64_t bytes,
                              uint32_t wait_max_ms, uint64_t now_us);

/* The number of slices that keep a file open. */
struct sti_slice;
uint64_t net_share_files(const struct sti_slice *slices, size_t count);

/* What to charge for a response of `bytes` that keeps `files` open, which may be deleted meanwhile.
 * A file counts as 64 KiB, but all of them as at most a quarter of `unread_bytes_max`, so that a
 * response from thousands of small partitions still fits beside the client's other responses. */
uint64_t net_share_weight(uint64_t bytes, uint64_t files, uint64_t unread_bytes_max);

/* True if net_share_weight charges less than 64 KiB for each file. The response must then let go of
 * its small parts of files with net_share_copy_small, so that its weight limits the open files. */
bool net_share_has_many_files(uint64_t files, uint64_t unread_bytes_max);

/* The bytes that net_share_copy_small would allocate. */
uint64_t net_share_small_bytes(const struct sti_slice *slices, size_t count);

/* The bytes of the slices that may be in the process's own memory: all but parts of files of 64 KiB
 * or more. Smaller parts count, because storage may have copied them. */
uint64_t net_share_memory(const struct sti_slice *slices, size_t count);

/* Release each slice of less than 64 KiB that keeps a file open, and replace it with a copy in the
 * arena. A slice stays as it is if memory has run out, or its file cannot be read. */
struct net_arena;
void net_share_copy_small(struct sti_slice *slices, size_t count, struct net_arena *arena);

/* Reduce the charge of a request to at most `keep` bytes. @return the number of bytes released */
uint64_t net_share_release(struct net_share *share, uint64_t keep);

enum net_share_kind { NET_SHARE_REQUESTS, NET_SHARE_WAITING, NET_SHARE_UNREAD, NET_SHARE_KINDS };

/* Add what all clients hold of one kind to out->used, and find the largest holder. This visits
 * every client.
 * @param name  writes out->top_owner. It is called under the lock, with the requests of that client
 * until it returns true */
void net_shares_measure(struct net_shares *shares, enum net_share_kind kind,
                        bool (*name)(struct net_share *share, struct sti_meter_reading *out),
                        struct sti_meter_reading *out);

/* Record that the request has received or sent a message. Needs no serialization. */
static inline void net_share_touch(struct net_share *share)
{
    atomic_store_explicit(&share->progressed, true, memory_order_relaxed);
}

/* A pinned request is not displaced, except by net_share_enter_common. Pin a request while the
 * broker may change something for it. Needs no serialization. */
static inline void net_share_pin(struct net_share *share, bool pinned)
{
    atomic_store_explicit(&share->pinned, pinned, memory_order_relaxed);
}

#endif /* STREAMIT_LIB_NET_SHARES_H */
