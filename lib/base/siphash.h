/* siphash.h -- the two forms of SipHash (streamit/siphash.h) that the node uses. */
#ifndef STREAMIT_LIB_BASE_SIPHASH_H
#define STREAMIT_LIB_BASE_SIPHASH_H

#include <stdatomic.h>
#include <stdint.h>
#include <string.h>
#include <sys/auxv.h>

#include "streamit/siphash.h"

/* SipHash-2-4 with 128 bits. The result is the same on every machine. */
static inline void siphash128(const uint64_t secret[2], const void *data, size_t len,
                              uint64_t out[2])
{
    struct sti_sip s = sti_sip_begin(secret);

    s.v[1] ^= 0xee;
    sti_sip_bytes(&s, data, len, len, 2);
    out[0] = sti_sip_end(&s, 0xee, 4);
    s.v[1] ^= 0xdd;
    out[1] = sti_sip_end(&s, 0, 4);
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
    struct sti_sip s = sti_sip_begin(secret);

    if (number != 0) {
        sti_sip_word(&s, number, 1);
    }

    sti_sip_bytes(&s, data, len, len, 1);
    return sti_sip_end(&s, 0xff, 3);
}

#endif /* STREAMIT_LIB_BASE_SIPHASH_H */
