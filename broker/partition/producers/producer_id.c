/* producer_id.c -- makes producer IDs from serial numbers. The functions must never change. */
#include "broker/partition/producers/producers.h"

#include "lib/base/encoding.h"
#include "lib/base/principal.h"
#include "lib/base/siphash.h"
#include "streamit/auth.h"

enum { ANONYMOUS_BIT = 51, ANONYMOUS_SERIAL_BITS = 50, ROUNDS = 6 };

uint32_t producer_id_tag_of(const uint64_t key[2], const char *principal)
{
    const uint32_t owned = UINT32_C(1) << (PRODUCER_ID_OWNED_BIT - PRODUCER_ID_TAG_SHIFT);
    char buffer[STI_PRINCIPAL_MAX + 1];
    uint64_t hash[2];

    if (principal == NULL || principal[0] == '\0' ||
        strcmp(principal, STI_PRINCIPAL_ANONYMOUS) == 0) {
        return 0;
    }

    principal = principal_without_subject(principal, buffer);
    siphash128(key, principal, strlen(principal), hash);
    return owned | ((uint32_t)hash[0] & (owned - 1));
}

/* Permute the lowest `bits` of a number with a Feistel network. `bits` is even. */
static uint64_t scramble(const uint64_t key[2], uint32_t tag, uint64_t value, unsigned bits)
{
    const uint32_t mask = (UINT32_C(1) << bits / 2) - 1;
    uint32_t left = (uint32_t)(value >> bits / 2) & mask;
    uint32_t right = (uint32_t)value & mask;

    for (unsigned round = 0; round < ROUNDS; round++) {
        uint8_t input[10] = {0, (uint8_t)round}; /* no principal begins with a zero byte */
        uint64_t hash[2];
        store_be32(input + 2, tag);
        store_be32(input + 6, right);
        siphash128(key, input, sizeof input, hash);

        uint32_t mixed = left ^ ((uint32_t)hash[0] & mask);
        left = right;
        right = mixed;
    }
    return (uint64_t)left << bits / 2 | right;
}

int64_t producer_id_make(const uint64_t key[2], uint32_t tag, int64_t serial)
{
    if (tag == 0) {
        uint64_t low = scramble(key, tag, (uint64_t)serial, ANONYMOUS_SERIAL_BITS);
        return (int64_t)(UINT64_C(1) << ANONYMOUS_BIT | low);
    }

    uint64_t low = scramble(key, tag, (uint64_t)serial, PRODUCER_ID_TAG_SHIFT);
    return (int64_t)((uint64_t)tag << PRODUCER_ID_TAG_SHIFT | low);
}
