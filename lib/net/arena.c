/* arena.c -- allocates from a chain of blocks, and frees all of them at once. */
#include "arena.h"

#include <stdckdint.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/poison.h"

enum {
    FIRST_BYTES = 1000, /* an idle stream needs little */
    BLOCK_BYTES = 4000,
    MALLOC_BYTES = 16 /* what malloc adds to a block */
};

struct net_arena_block {
    struct net_arena_block *next;
    size_t capacity;
    max_align_t bytes[];
};

void net_arena_share(const struct net_arena *arena, struct sti_slice *batch,
                     const struct sti_slice *message)
{
    enum { MESSAGE_BYTES_MAX = 4 << 20, LIMIT_MIN = 256 << 20 };
    if (arena->account == NULL || batch->len <= message->len / 2 ||
        message->len > MESSAGE_BYTES_MAX) {
        return;
    }

    const struct pool_limits *limits = &arena->account->pool->limits;
    uint64_t limit = limits->per_client != 0 ? limits->per_client : limits->total;
    if (limit == 0 || limit >= LIMIT_MIN) {
        batch->owner = message->owner;
    }
}

void net_arena_cover(struct net_arena *arena, uint64_t bytes)
{
    if (arena->account != NULL && arena->spent + bytes > arena->charged) {
        pool_force(arena->account, arena->spent + bytes - arena->charged);
        arena->charged = arena->spent + bytes;
    }
}

void net_arena_set_account(struct net_arena *arena, struct pool_account *account,
                           uint64_t fixed_bytes)
{
    arena->account = account;
    arena->spent += fixed_bytes;
    net_arena_cover(arena, 0);
}

int net_arena_check(const struct net_arena *arena, uint64_t bytes, struct sti_err *err)
{
    if (arena->account == NULL || arena->unchecked) {
        return STI_OK;
    }

    enum pool_verdict verdict =
        pool_check(arena->account, bytes, arena->charged + arena->message_bytes);
    return verdict == POOL_OK ? STI_OK
                              : pool_refusal(arena->account, verdict, STI_E_THROTTLED, err);
}

int net_arena_reserve(struct net_arena *arena, uint64_t bytes, struct sti_err *err)
{
    int rc = net_arena_check(arena, bytes, err);
    if (rc == STI_OK) {
        net_arena_cover(arena, bytes);
    }
    return rc;
}

/* This is not inlined, so that an allocation that fits needs no stack frame. */
__attribute__((noinline)) static void *alloc_in_new_block(struct net_arena *arena, size_t len,
                                                          size_t padded)
{
    size_t least = arena->blocks == NULL ? FIRST_BYTES : BLOCK_BYTES;
    size_t capacity = padded > least ? padded : least;

    struct net_arena_block *block = malloc(sizeof *block + capacity);
    if (block == NULL) {
        return NULL;
    }

    block->capacity = capacity;
    block->next = arena->blocks;
    arena->blocks = block;
    arena->used = padded;
    arena->spent += sizeof *block + capacity + MALLOC_BYTES;
    net_arena_cover(arena, 0);
    memory_poison((char *)block->bytes + len, capacity - len);
    return block->bytes;
}

void *net_arena_alloc_raw(struct net_arena *arena, size_t len)
{
    const size_t align = _Alignof(max_align_t);
    if (len > SIZE_MAX / 2) {
        return NULL;
    }

    size_t padded = (len + POISON_GAP + align - 1) / align * align;
    struct net_arena_block *block = arena->blocks;
    if (block == NULL || block->capacity - arena->used < padded) {
        return alloc_in_new_block(arena, len, padded);
    }

    void *out = (char *)block->bytes + arena->used;
    arena->used += padded;
    memory_unpoison(out, len);
    return out;
}

void *net_arena_alloc(struct net_arena *arena, size_t count, size_t size)
{
    size_t len;
    if (ckd_mul(&len, count, size)) {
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

void net_arena_rewind(struct net_arena *arena, struct net_arena_mark mark)
{
    while (arena->blocks != mark.blocks) {
        struct net_arena_block *block = arena->blocks;
        arena->blocks = block->next;
        free(block);
    }

    arena->used = arena->blocks != NULL ? arena->blocks->capacity : 0;
    arena->spent = mark.spent;
    if (arena->charged > mark.spent) {
        pool_give(arena->account, arena->charged - mark.spent);
        arena->charged = mark.spent;
    }
}

void net_arena_fini(struct net_arena *arena)
{
    net_arena_rewind(arena, (struct net_arena_mark){NULL, 0});
}
