/* owner_key.h -- the 64-bit key of an owner (ledger.h), and its slot in a table of fixed size.
 *
 * A client can choose among many addresses, so it must not reach a principal with one. The keys of
 * addresses have the top bit set, and their own half of each table. Keys are the same in every run,
 * because the order of turns depends on them, and a simulation must be repeatable.
 */
#ifndef STREAMIT_LIB_BASE_OWNER_KEY_H
#define STREAMIT_LIB_BASE_OWNER_KEY_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/base/hash.h"
#include "lib/base/siphash.h"

enum { OWNER_PROBES = 16 };

/* The key of the owner whose name has `len` bytes. Principals get SipHash, because anybody can
 * compute a name that has the FNV hash of another one. */
static inline uint64_t owner_key(const char *name, size_t len)
{
    if (name[0] == '[' || (name[0] >= '0' && name[0] <= '9')) {
        return hash64_bytes(HASH64_INIT, name, len) | UINT64_C(1) << 63;
    }
    struct sip s = sip_begin((const uint64_t[2]){0});
    sip_bytes(&s, name, len, 1);
    s.v[2] ^= 0xff;
    return sip_end(&s, 3) >> 1;
}

static inline bool owner_is_address(uint64_t key)
{
    return key >> 63 != 0;
}

/* Return the slot of an owner, below `count`. It never changes. An owner claims a free slot in
 * `keys`, which starts as all zero. Only if it finds none in OWNER_PROBES tries, it shares one.
 * @thread any */
static inline size_t owner_slot(_Atomic uint64_t *keys, size_t count, uint64_t key)
{
    size_t half = count / 2, first = owner_is_address(key) ? half : 0;
    for (size_t i = 0; i < OWNER_PROBES; i++) {
        size_t at = first + (size_t)((key + i) % half);
        uint64_t found = atomic_load_explicit(&keys[at], memory_order_relaxed);
        if ((found == 0 && atomic_compare_exchange_strong(&keys[at], &found, key)) ||
            found == key) {
            return at;
        }
    }
    return first + (size_t)(key % half);
}

#endif /* STREAMIT_LIB_BASE_OWNER_KEY_H */
