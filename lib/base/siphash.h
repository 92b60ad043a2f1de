/* siphash.h -- SipHash-2-4 with 128 bits, the keyed hash of Aumasson and Bernstein.
 *
 * Without the secret, a client can neither predict a value nor choose inputs that collide.
 */
#ifndef STREAMIT_LIB_BASE_SIPHASH_H
#define STREAMIT_LIB_BASE_SIPHASH_H

#include <endian.h>
#include <stdatomic.h>
#include <stdint.h>
#include <string.h>
#include <sys/auxv.h>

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

static inline struct sip sip_begin(const uint64_t secret[2])
{
    return (struct sip){
        {secret[0] ^ UINT64_C(0x736f6d6570736575), secret[1] ^ UINT64_C(0x646f72616e646f6d),
         secret[0] ^ UINT64_C(0x6c7967656e657261), secret[1] ^ UINT64_C(0x7465646279746573)}};
}

static inline void sip_word(struct sip *s, uint64_t word, int rounds)
{
    s->v[3] ^= word;
    for (int i = 0; i < rounds; i++) {
        sip_round(s);
    }
    s->v[0] ^= word;
}

static inline void sip_bytes(struct sip *s, const void *data, size_t len, int rounds)
{
    const uint8_t *at = data;
    uint64_t word = 0;
    for (size_t left = len; left >= sizeof word; left -= sizeof word, at += sizeof word) {
        memcpy(&word, at, sizeof word);
        sip_word(s, le64toh(word), rounds);
    }

    word = 0;
    memcpy(&word, at, len % sizeof word);
    sip_word(s, le64toh(word) | (uint64_t)len << 56, rounds);
}

static inline uint64_t sip_end(struct sip *s, int rounds)
{
    for (int i = 0; i < rounds; i++) {
        sip_round(s);
    }
    return s->v[0] ^ s->v[1] ^ s->v[2] ^ s->v[3];
}

/* Hash `len` bytes. The result is the same on every machine. */
static inline void siphash128(const uint64_t secret[2], const void *data, size_t len,
                              uint64_t out[2])
{
    struct sip s = sip_begin(secret);

    s.v[1] ^= 0xee;
    sip_bytes(&s, data, len, 2);
    s.v[2] ^= 0xee;
    out[0] = sip_end(&s, 4);
    s.v[1] ^= 0xdd;
    out[1] = sip_end(&s, 4);
}

/* The hash for a table whose keys a client chooses. It is SipHash-1-3, and its secret is the 16
 * random bytes that Linux gives each process. So it differs from run to run: do not store it, and
 * do not let anything depend on the order of the table. `number` is a further part of the
 * key, or 0. */
static inline uint64_t siphash_slot(uint64_t number, const void *data, size_t len)
{
    static atomic_ulong cached; /* getauxval searches a list */
    unsigned long address = atomic_load_explicit(&cached, memory_order_relaxed);
    if (address == 0) {
        address = getauxval(AT_RANDOM);
        atomic_store_explicit(&cached, address, memory_order_relaxed);
    }

    uint64_t secret[2];

    /* NOLINTNEXTLINE(performance-no-int-to-ptr): getauxval returns an address as a number */
    memcpy(secret, (const void *)address, sizeof secret);
    struct sip s = sip_begin(secret);

    if (number != 0) {
        sip_word(&s, number, 1);
    }

    sip_bytes(&s, data, len, 1);
    s.v[2] ^= 0xff;
    return sip_end(&s, 3);
}

#endif /* STREAMIT_LIB_BASE_SIPHASH_H */
