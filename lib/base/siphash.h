/* siphash.h -- SipHash-2-4 with 128 bits, the keyed hash of Aumasson and Bernstein.
 *
 * Without the secret, a client can neither predict a value nor choose inputs that collide.
 */
#ifndef STREAMIT_LIB_BASE_SIPHASH_H
#define STREAMIT_LIB_BASE_SIPHASH_H

#include <endian.h>
#include <stdint.h>
#include <string.h>

struct sip {
    uint64_t v[4];
};

static inline uint64_t sip_rotate(uint64_t x, int bits)
{
    return x << bits | x >> (64 - bits);
}

static inline void sip_round(struct sip *s)
{
    uint64_t *v = s->v;
    v[0] += v[1];
    v[2] += v[3];
    v[1] = sip_rotate(v[1], 13) ^ v[0];
    v[3] = sip_rotate(v[3], 16) ^ v[2];
    v[0] = sip_rotate(v[0], 32);
    v[2] += v[1];
    v[0] += v[3];
    v[1] = sip_rotate(v[1], 17) ^ v[2];
    v[3] = sip_rotate(v[3], 21) ^ v[0];
    v[2] = sip_rotate(v[2], 32);
}

static inline void sip_word(struct sip *s, uint64_t word)
{
    s->v[3] ^= word;
    sip_round(s);
    sip_round(s);
    s->v[0] ^= word;
}

static inline uint64_t sip_end(struct sip *s)
{
    for (int i = 0; i < 4; i++) {
        sip_round(s);
    }
    return s->v[0] ^ s->v[1] ^ s->v[2] ^ s->v[3];
}

/* Hash `len` bytes. The result is the same on every machine. */
static inline void siphash128(const uint64_t secret[2], const void *data, size_t len,
                              uint64_t out[2])
{
    struct sip s = {
        {secret[0] ^ UINT64_C(0x736f6d6570736575), secret[1] ^ UINT64_C(0x646f72616e646f83),
         secret[0] ^ UINT64_C(0x6c7967656e657261), secret[1] ^ UINT64_C(0x7465646279746573)}};
    const uint8_t *at = data;
    uint64_t word = 0;
    for (size_t left = len; left >= sizeof word; left -= sizeof word, at += sizeof word) {
        memcpy(&word, at, sizeof word);
        sip_word(&s, le64toh(word));
    }
    word = 0;
    memcpy(&word, at, len % sizeof word);
    sip_word(&s, le64toh(word) | (uint64_t)len << 56);
    s.v[2] ^= 0xee;
    out[0] = sip_end(&s);
    s.v[1] ^= 0xdd;
    out[1] = sip_end(&s);
}

#endif /* STREAMIT_LIB_BASE_SIPHASH_H */
