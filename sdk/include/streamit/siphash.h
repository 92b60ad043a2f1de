/* streamit/siphash.h -- the steps of SipHash, the keyed hash of Aumasson and Bernstein.
 *
 * Without the secret, a client can neither predict a value nor choose inputs that collide. The
 * result is the same on every machine. SipHash-2-4 of a message is:
 *
 *     struct sti_sip sip = sti_sip_begin(secret);
 *     sti_sip_bytes(&sip, data, len, len, 2);
 *     uint64_t hash = sti_sip_end(&sip, 0xff, 4);
 *
 * Some of these values are stored, so the functions must never change. Any thread.
 */
#ifndef STREAMIT_SIPHASH_H
#define STREAMIT_SIPHASH_H

#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* The state of one hash. Frozen. */
struct sti_sip {
    uint64_t v[4];
};

/* Rotate to the left, by 1 to 63 bits. */
static inline uint64_t sti_sip_rotate(uint64_t x, int bits)
{
    return x << bits | x >> (64 - bits);
}

/* Mix the state. The other functions call this. */
static inline void sti_sip_rounds(struct sti_sip *sip, int rounds)
{
    uint64_t *v = sip->v;

    for (int i = 0; i < rounds; i++) {
        v[0] += v[1];
        v[2] += v[3];
        v[1] = sti_sip_rotate(v[1], 13) ^ v[0];
        v[3] = sti_sip_rotate(v[3], 16) ^ v[2];
        v[0] = sti_sip_rotate(v[0], 32);
        v[2] += v[1];
        v[0] += v[3];
        v[1] = sti_sip_rotate(v[1], 17) ^ v[2];
        v[3] = sti_sip_rotate(v[3], 21) ^ v[0];
        v[2] = sti_sip_rotate(v[2], 32);
    }
}

/* Begin a hash with a secret of 128 bits. */
static inline struct sti_sip sti_sip_begin(const uint64_t secret[2])
{
    struct sti_sip sip = {
        {secret[0] ^ UINT64_C(0x736f6d6570736575), secret[1] ^ UINT64_C(0x646f72616e646f6d),
         secret[0] ^ UINT64_C(0x6c7967656e657261), secret[1] ^ UINT64_C(0x7465646279746573)}};
    return sip;
}

/* Add eight bytes of the message, as a little-endian number. */
static inline void sti_sip_word(struct sti_sip *sip, uint64_t word, int rounds)
{
    sip->v[3] ^= word;
    sti_sip_rounds(sip, rounds);
    sip->v[0] ^= word;
}

/* Read up to eight bytes as a little-endian number. */
static inline uint64_t sti_sip_load(const uint8_t *bytes, size_t len)
{
    uint64_t word = 0;

    memcpy(&word, bytes, len);
#if __BYTE_ORDER__ == __ORDER_BIG_ENDIAN__
    word = __builtin_bswap64(word);
#endif
    return word;
}

/* Add the last `len` bytes of a message that has `total_len` bytes. */
static inline void sti_sip_bytes(struct sti_sip *sip, const void *data, size_t len,
                                 size_t total_len, int rounds)
{
    const uint8_t *at = (const uint8_t *)data;

    for (; len >= 8; len -= 8, at += 8) {
        sti_sip_word(sip, sti_sip_load(at, 8), rounds);
    }
    sti_sip_word(sip, sti_sip_load(at, len) | (uint64_t)total_len << 56, rounds);
}

/* End a hash. `mark` is 0xff for the variant with 64 bits. */
static inline uint64_t sti_sip_end(struct sti_sip *sip, uint8_t mark, int rounds)
{
    sip->v[2] ^= mark;
    sti_sip_rounds(sip, rounds);
    return sip->v[0] ^ sip->v[1] ^ sip->v[2] ^ sip->v[3];
}

#endif /* STREAMIT_SIPHASH_H */
