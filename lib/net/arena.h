/* arena.h -- memory that lives as long as one request.
 *
 * A decoded request, its broker call and its response are allocated from one arena and freed
 * together. An arena has no lock: only one thread at a time may use it.
 *
 * An arena with an account charges all its memory to that client. An allocation is never refused
 * because of a limit, so a request that has had an effect can always be answered. Instead, call
 * net_arena_check or net_arena_reserve before each step whose size the client controls.
 */
#ifndef STREAMIT_LIB_NET_ARENA_H
#define STREAMIT_LIB_NET_ARENA_H

#include <stddef.h>

#include "lib/limits/resource_pool.h"
#include "streamit/slice.h"

struct net_arena_block;

/* An arena that is all zero is empty. */
struct net_arena {
    struct net_arena_block *blocks; /* newest first */
    size_t used;                    /* bytes used of the newest block */
    struct pool_account *account;   /* borrowed; NULL: nothing is charged */
    uint64_t spent, charged;        /* bytes; what is charged beyond `spent` is reserved */
    uint64_t message_bytes; /* set by the user: what the request holds of the account elsewhere */
    bool unchecked;         /* set by the user: no limit refuses this request */
};

/* A state of an arena to which it can return. */
struct net_arena_mark {
    struct net_arena_block *blocks;
    uint64_t spent;
};

/* Charge the arena to a client from now on, with what it already has. Call this at most once.
 * @param fixed_bytes  memory of the request outside of the arena, which is charged with it */
void net_arena_set_account(struct net_arena *arena, struct pool_account *account,
                           uint64_t fixed_bytes);

/* Check that the client may spend `bytes` more on this request; see pool_check.
 * @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int net_arena_check(const struct net_arena *arena, uint64_t bytes,
                                  struct sti_err *err);

/* Charge in advance, so that at least `bytes` are reserved. Later allocations use them up. The rest
 * stands for memory that others allocate for the request, such as the broker. */
void net_arena_cover(struct net_arena *arena, uint64_t bytes);

/* Call net_arena_cover if net_arena_check allows it. @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int net_arena_reserve(struct net_arena *arena, uint64_t bytes, struct sti_err *err);

/* Give a batch the owner of the request's message, so that the broker can send it to followers from
 * there (decisions/replication.md#speed). A follower that hangs then keeps a few MB of the client's
 * memory for some seconds. So this has no effect unless the client's limits are far above that, and
 * the batch is most of a message of moderate size. It takes no reference. */
void net_arena_share(const struct net_arena *arena, struct sti_slice *batch,
                     const struct sti_slice *message);

static inline struct net_arena_mark net_arena_mark(const struct net_arena *arena)
{
    return (struct net_arena_mark){arena->blocks, arena->spent};
}

/* Free the blocks that were added after the mark, and give back what is reserved. */
void net_arena_rewind(struct net_arena *arena, struct net_arena_mark mark);

/* Allocate a zeroed array, aligned for any type.
 * @return NULL if memory has run out or count * size overflows */
void *net_arena_alloc(struct net_arena *arena, size_t count, size_t size);

/* Allocate `len` bytes that are not zeroed, aligned for any type.
 * @return NULL if memory has run out */
void *net_arena_alloc_raw(struct net_arena *arena, size_t len);

/* Copy `len` bytes and append a zero. @return NULL if memory has run out */
char *net_arena_strndup(struct net_arena *arena, const char *text, size_t len);

/* Free all allocations, and give back their charge. The arena is then empty and can be used again.
 */
void net_arena_fini(struct net_arena *arena);

#endif /* STREAMIT_LIB_NET_ARENA_H */
