/* arena.h -- memory that lives as long as one call.
 *
 * Decoded requests, broker call structs and responses under construction come from the arena of
 * their call and are freed together with it. One thread at a time uses an arena; the call's
 * hand-over from poller to broker thread orders the accesses.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_ARENA_H
#define STREAMIT_TRANSPORT_GRPC_API_ARENA_H

#include <protobuf-c/protobuf-c.h>
#include <stddef.h>

struct gsv_arena_block;

/* All zero is an empty arena. */
struct gsv_arena {
    struct gsv_arena_block *blocks; /* newest first */
    size_t used;                    /* bytes of the newest block */
};

/* Zeroed memory, aligned for any type; NULL when memory ran out or count * size overflows. */
void *gsv_arena_alloc(struct gsv_arena *arena, size_t count, size_t size);
/* The same for bytes that are written at once: not zeroed. */
void *gsv_arena_take(struct gsv_arena *arena, size_t len);
/* A terminated copy of `len` bytes; NULL when memory ran out. */
char *gsv_arena_strndup(struct gsv_arena *arena, const char *text, size_t len);
void gsv_arena_fini(struct gsv_arena *arena);
/* An allocator for protobuf-c that takes from `arena` and never frees. Valid as long as the arena.
 */
ProtobufCAllocator gsv_arena_allocator(struct gsv_arena *arena);

#endif /* STREAMIT_TRANSPORT_GRPC_API_ARENA_H */
