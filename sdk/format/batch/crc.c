/* crc.c -- computes CRC-32C with ISA-L, which selects the fastest code for the processor.
 *
 * ISA-L inverts neither the initial value nor the result, and takes the length as an int. Kafka's
 * CRC inverts both. This file does so too, so sti_crc32c(sti_crc32c(0, a), b) is the CRC of a
 * followed by b.
 */
#include <isa-l/crc.h>

#include "batch.h"

#define CRC_CHUNK ((size_t)1 << 30)

uint32_t sti_crc32c(uint32_t crc, const void *data, size_t len)
{
    /* The declaration lacks a const; the function only reads. */
    unsigned char *p = (unsigned char *)(uintptr_t)data;
    uint32_t state = ~crc;
    while (len > CRC_CHUNK) {
        state = crc32_iscsi(p, (int)CRC_CHUNK, state);
        p += CRC_CHUNK;
        len -= CRC_CHUNK;
    }

    if (len > 0) {
        state = crc32_iscsi(p, (int)len, state);
    }
    return ~state;
}

/* Multiply two bit-reversed polynomials modulo the polynomial of CRC-32C. */
static uint32_t multiply(uint32_t a, uint32_t b)
{
    uint32_t product = 0;
    for (uint32_t bit = 1u << 31; bit != 0; bit >>= 1) {
        if ((a & bit) != 0) {
            product ^= b;
        }
        b = (b & 1u) != 0 ? (b >> 1) ^ 0x82f63b78u : b >> 1;
    }
    return product;
}

uint32_t batch_crc_shift(uint32_t difference, uint64_t len)
{
    enum { ZERO_BITS = 10, ZEROS = (1 << ZERO_BITS) - 1 };
    static const uint8_t zeros[ZEROS];

    /* powers[n] is x to the power 2^n. The sequence has period 31. */
    static const uint32_t powers[31] = {
        0x40000000, 0x20000000, 0x08000000, 0x00800000, 0x00008000, 0x82f63b78, 0x6ea2d55c,
        0x18b8ea18, 0x510ac59a, 0xb82be955, 0xb8fdb1e7, 0x88e56f72, 0x74c360a4, 0xe4172b16,
        0x0d65762a, 0x35d73a62, 0x28461564, 0xbf455269, 0xe2ea32dc, 0xfe7740e6, 0xf946610b,
        0x3c204f8f, 0x538586e3, 0x59726915, 0x734d5309, 0xbc1ac763, 0x7d0722cc, 0xd289cabe,
        0xe94ca9bc, 0x05b74f3f, 0xa51e1f42};

    /* For a few bytes, a CRC over zeros is faster than a multiplication. Undo its inversions. */
    difference = ~sti_crc32c(~difference, zeros, (size_t)(len % (ZEROS + 1u)));
    len /= ZEROS + 1u;

    for (unsigned n = 3 + ZERO_BITS; len != 0; n++, len >>= 1) { /* a byte is 2^3 bits */
        if ((len & 1u) != 0) {
            difference = multiply(powers[n % 31u], difference);
        }
    }

    return difference;
}
