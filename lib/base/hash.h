/* hash.h -- FNV-1a with 32 and 64 bits, the hash of Fowler, Noll and Vo.
 *
 * The hash is fast on short keys, but a client can choose keys that collide. Some of its values
 * are stored or decide where data lives, so the functions must never change.
 *
 * To hash several fields, start with HASH32_INIT or HASH64_INIT and pass each result on.
 */
#ifndef STREAMIT_LIB_BASE_HASH_H
#define STREAMIT_LIB_BASE_HASH_H

#include <stddef.h>
#include <stdint.h>

#define HASH32_INIT UINT32_C(2166136261)
#define HASH64_INIT UINT64_C(14695981039346656037)

/* One step of the hash. With a value above 255 it mixes in a whole number at once. */
static inline uint32_t hash32_step(uint32_t hash, uint32_t value)
{
    return (hash ^ value) * UINT32_C(16777619);
}

static inline uint64_t hash64_step(uint64_t hash, uint64_t value)
{
    return (hash ^ value) * UINT64_C(1099511628211);
}

/* Add `len` bytes to a hash. */
static inline uint32_t hash32_bytes(uint32_t hash, const void *data, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        hash = hash32_step(hash, ((const uint8_t *)data)[i]);
    }
    return hash;
}

static inline uint64_t hash64_bytes(uint64_t hash, const void *data, size_t len)
{
    for (size_t i = 0; i < len; i++) {
        /* NOLINTNEXTLINE(clang-analyzer-core.CallAndMessage): it misreads the bytes of integers */
        hash = hash64_step(hash, ((const uint8_t *)data)[i]);
    }
    return hash;
}

/* Add a string to a hash, without its terminating zero. */
static inline uint32_t hash32_text(uint32_t hash, const char *text)
{
    for (; *text != '\0'; text++) {
        hash = hash32_step(hash, (uint8_t)*text);
    }
    return hash;
}

static inline uint64_t hash64_text(uint64_t hash, const char *text)
{
    for (; *text != '\0'; text++) {
        hash = hash64_step(hash, (uint8_t)*text);
    }
    return hash;
}

#endif /* STREAMIT_LIB_BASE_HASH_H */
