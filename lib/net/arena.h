/* arena.h -- memory that lives as long as one request.
 *
 * A decoded request, its broker call and its response are allocated from one arena and freed
 * together. An arena has no lock: only one thread at a time may use it.
 */
#ifndef STREAMIT_LIB_NET_ARENA_H
#define STREAMIT_LIB_NET_ARENA_H

#include <stddef.h>

struct net_arena_block;

/* An arena that is all zero is empty. */
struct net_arena {
    struct net_arena_block *blocks; /* newest first */
    size_t used;                    /* bytes used of the newest block */
};

/* Allocate a zeroed array, aligned for any type.
 * @return NULL if memory has run out or count * size overflows */
void *net_arena_alloc(struct net_arena *arena, size_t count, size_t size);

/* Allocate `len` bytes that are not zeroed, aligned for any type.
 * @return NULL if memory has run out */
void *net_arena_alloc_raw(struct net_arena *arena, size_t len);

/* Copy `len` bytes and append a zero. @return NULL if memory has run out */
char *net_arena_strndup(struct net_arena *arena, const char *text, size_t len);

/* Free all allocations. The arena is then empty and can be used again. */
void net_arena_fini(struct net_arena *arena);

#endif /* STREAMIT_LIB_NET_ARENA_H */
