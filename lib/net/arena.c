/* arena.c -- allocates from a chain of blocks, and frees all of them at once. */
#include "arena.h"

#include <stdint.h>
#include <stdlib.h>
#include <string.h>

enum { FIRST_BYTES = 1000, BLOCK_BYTES = 4000 }; /* an idle stream needs little */

struct net_arena_block {
    struct net_arena_block *next;
    size_t capacity;
    max_align_t bytes[];
};

void *net_arena_alloc_raw(struct net_arena *arena, size_t len)
{
    const size_t align = _Alignof(max_align_t);
    if (len > SIZE_MAX / 2) {
        return NULL;
    }
    len = (len + align - 1) / align * align;
    struct net_arena_block *block = arena->blocks;
    if (block == NULL || block->capacity - arena->used < len) {
        size_t least = block == NULL ? FIRST_BYTES : BLOCK_BYTES;
        size_t capacity = len > least ? len : least;
        block = malloc(sizeof *block + capacity);
        if (block == NULL) {
            return NULL;
        }
        block->capacity = capacity;
        block->next = arena->blocks;
        arena->blocks = block;
        arena->used = 0;
    }
    void *out = (char *)block->bytes + arena->used;
    arena->used += len;
    return out;
}

void *net_arena_alloc(struct net_arena *arena, size_t count, size_t size)
{
    size_t len;
    if (__builtin_mul_overflow(count, size, &len)) {
        return NULL;
    }
    void *out = net_arena_alloc_raw(arena, len);
    if (out != NULL) {
        memset(out, 0, len);
    }
    return out;
}

char *net_arena_strndup(struct net_arena *arena, const char *text, size_t len)
{
    char *out = net_arena_alloc_raw(arena, len + 1);
    if (out != NULL) {
        memcpy(out, text, len);
        out[len] = '\0';
    }
    return out;
}

void net_arena_fini(struct net_arena *arena)
{
    while (arena->blocks != NULL) {
        struct net_arena_block *block = arena->blocks;
        arena->blocks = block->next;
        free(block);
    }
    arena->used = 0;
}
