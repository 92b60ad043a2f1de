/* client_key.h -- the 64-bit key of a client (resource_pool.h), and its slot in a table of fixed
 * size.
 *
 * A client can choose among many addresses, so it must not reach a principal with one. The keys of
 * addresses have the top bit set, and their own half of each table. Topics that count for nobody
 * use that half too, so that they cannot make users share a slot. Keys are the same in every run,
 * because the order of turns depends on them, and a simulation must be repeatable.
 */
#ifndef STREAMIT_LIB_LIMITS_CLIENT_KEY_H
#define STREAMIT_LIB_LIMITS_CLIENT_KEY_H

#include <endian.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/base/hash.h"
#include "lib/base/siphash.h"

enum { CLIENT_PROBES = 16 };

static inline uint64_t client_key_mix(uint64_t value)
{
    value *= UINT64_C(0x9e3779b97f4a7c15);
    return value ^ value >> 32;
}

static inline uint64_t client_key_word(const char *at)
{
    uint64_t word;
    memcpy(&word, at, sizeof word);
    return le64toh(word);
}

/* Every request needs this hash, so it takes eight bytes at a time. The last two words may
 * overlap. */
static inline uint64_t client_key_hash_address(const char *name, size_t len)
{
    if (len < sizeof(uint64_t)) {
        return hash64_bytes(HASH64_INIT, name, len);
    }

    size_t last = len - sizeof(uint64_t);
    uint64_t hash = len;
    for (size_t at = 0; at < last; at += sizeof(uint64_t)) {
        hash = client_key_mix(hash ^ client_key_word(name + at));
    }
    return client_key_mix(client_key_mix(hash ^ client_key_word(name + last)));
}

/* Principals get SipHash, because anybody can compute a name that has the simple hash of another
 * one. This is not inlined, so that an address needs none of its stack and registers. */
__attribute__((noinline)) static uint64_t client_key_hash_principal(const char *name, size_t len)
{
    struct sti_sip s = sti_sip_begin((const uint64_t[2]){0});
    sti_sip_bytes(&s, name, len, len, 1);
    return sti_sip_end(&s, 0xff, 3);
}

/* The key of the client whose name has `len` bytes. */
static inline uint64_t client_key(const char *name, size_t len)
{
    if (name[0] == '[' || (name[0] >= '0' && name[0] <= '9')) {
        return client_key_hash_address(name, len) | UINT64_C(1) << 63;
    }
    return client_key_hash_principal(name, len) >> 1;
}

/* The key of a topic that counts for nobody, and is therefore a client of its own. */
static inline uint64_t client_key_of_topic(const char *name)
{
    return client_key_hash_principal(name, strlen(name)) | UINT64_C(1) << 63;
}

static inline bool client_key_is_address(uint64_t key)
{
    return key >> 63 != 0;
}

/* Return the slot of a client, below `count`. It never changes. A client claims a free slot in
 * `keys`, which starts as all zero. Only if it finds none in CLIENT_PROBES tries, it shares one.
 * @thread any */
static inline size_t client_key_slot(_Atomic uint64_t *keys, size_t count, uint64_t key)
{
    size_t half = count / 2, first = client_key_is_address(key) ? half : 0;

    for (size_t i = 0; i < CLIENT_PROBES; i++) {
        size_t at = first + (size_t)((key + i) % half);
        uint64_t found = atomic_load_explicit(&keys[at], memory_order_relaxed);
        if ((found == 0 && atomic_compare_exchange_strong(&keys[at], &found, key)) ||
            found == key) {
            return at;
        }
    }
    return first + (size_t)(key % half);
}

#endif /* STREAMIT_LIB_LIMITS_CLIENT_KEY_H */
