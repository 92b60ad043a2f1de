/* murmur2.h -- the hash that gives a key its partition.
 *
 * A key goes to the same partition as with Kafka's Java client (DefaultPartitioner): murmur2 with
 * seed 0x9747b28c, 32 bits, little-endian reads. The tests of the client compare it with Kafka's
 * results.
 */
#ifndef STREAMIT_LIB_BASE_MURMUR2_H
#define STREAMIT_LIB_BASE_MURMUR2_H

#include "lib/base/encoding.h"

static inline uint32_t murmur2(const void *data, size_t len)
{
    const uint8_t *p = data;
    const uint32_t m = 0x5bd1e995u;
    uint32_t h = 0x9747b28cu ^ (uint32_t)len;

    for (; len >= 4; p += 4, len -= 4) {
        uint32_t k = load_le32(p);
        k *= m;
        k ^= k >> 24;
        k *= m;
        h *= m;
        h ^= k;
    }

    if (len == 3) {
        h ^= (uint32_t)p[2] << 16;
    }
    if (len >= 2) {
        h ^= (uint32_t)p[1] << 8;
    }

    if (len >= 1) {
        h ^= p[0];
        h *= m;
    }

    h ^= h >> 13;
    h *= m;
    h ^= h >> 15;
    return h;
}

/* @param count  the number of partitions, at least 1 */
static inline int32_t murmur2_partition(const void *key, size_t len, int32_t count)
{
    return (int32_t)((murmur2(key, len) & 0x7fffffffu) % (uint32_t)count);
}

#endif /* STREAMIT_LIB_BASE_MURMUR2_H */
