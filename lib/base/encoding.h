/* encoding.h -- integers as bytes: big-endian, little-endian, and unsigned varints.
 *
 * The pointers need no alignment. The caller checks that the bytes exist; buffer.h and cursor.h do
 * that for a whole message.
 */
#ifndef STREAMIT_LIB_BASE_ENCODING_H
#define STREAMIT_LIB_BASE_ENCODING_H

#include <endian.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

enum { UVARINT_LEN_MAX = 10 };

/* Defines load_be16, store_be16, load_le32, store_le32 and so on. */
#define ENCODING_DEFINE(order, bits)                                                               \
    static inline uint##bits##_t load_##order##bits(const uint8_t *at)                             \
    {                                                                                              \
        uint##bits##_t value;                                                                      \
        memcpy(&value, at, sizeof value);                                                          \
        return order##bits##toh(value);                                                            \
    }                                                                                              \
    static inline void store_##order##bits(uint8_t *at, uint##bits##_t value)                      \
    {                                                                                              \
        value = hto##order##bits(value);                                                           \
        memcpy(at, &value, sizeof value);                                                          \
    }
ENCODING_DEFINE(be, 16)
ENCODING_DEFINE(be, 32)
ENCODING_DEFINE(be, 64)
ENCODING_DEFINE(le, 16)
ENCODING_DEFINE(le, 32)
ENCODING_DEFINE(le, 64)
#undef ENCODING_DEFINE

/* The number of bytes that `value` takes as an unsigned varint: 1 to UVARINT_LEN_MAX. */
static inline size_t uvarint_len(uint64_t value)
{
    return (size_t)(70 - __builtin_clzll(value | 1u)) / 7;
}

/* Write an unsigned varint, as in Protocol Buffers and Kafka: seven bits in each byte, the lowest
 * first. Returns the number of bytes written. */
static inline size_t store_uvarint(uint8_t *at, uint64_t value)
{
    size_t len = 0;
    for (; value >= 0x80; value >>= 7) {
        at[len++] = (uint8_t)(value | 0x80);
    }

    at[len++] = (uint8_t)value;
    return len;
}

#endif /* STREAMIT_LIB_BASE_ENCODING_H */
