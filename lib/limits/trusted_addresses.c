/* trusted_addresses.c -- a hash table of users, in which a new one replaces the oldest of its
 * neighbors. */
#include "trusted_addresses.h"

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

#include "lib/base/siphash.h"

enum { NEIGHBORS = 8 };

static uint32_t hash_prefix(const struct in6_addr *ip, size_t len)
{
    return (uint32_t)(siphash_slot(0, ip, len) % UINT32_MAX) + 1;
}

struct origin origin_of(const char *peer)
{
    char text[INET6_ADDRSTRLEN];
    struct in6_addr ip = {.s6_addr = {[10] = 0xff, [11] = 0xff}}; /* IPv4 is mapped to IPv6 */
    bool bracket = peer[0] == '[';

    peer += bracket;
    (void)snprintf(text, sizeof text, "%.*s", (int)strcspn(peer, bracket ? "]%" : ":"), peer);
    (void)(bracket ? inet_pton(AF_INET6, text, &ip) : inet_pton(AF_INET, text, &ip.s6_addr[12]));
    bool v4 = IN6_IS_ADDR_V4MAPPED(&ip);
    return (struct origin){.address = hash_prefix(&ip, sizeof ip),
                           .subnet = hash_prefix(&ip, v4 ? 15 : 8),
                           .network = hash_prefix(&ip, v4 ? 14 : 6)};
}

uint64_t trusted_user_of(const char *name)
{
    return siphash_slot(0, name, strlen(name)) | UINT64_C(1) << 63;
}

static int neighbor(uint64_t user, unsigned i)
{
    return (int)((user + i) % TRUSTED_USERS);
}

int trusted_find_user(const struct trusted_addresses *known, uint64_t user)
{
    for (unsigned i = 0; i < NEIGHBORS; i++) {
        if (known->users[neighbor(user, i)] == user) {
            return neighbor(user, i);
        }
    }
    return TRUSTED_NONE;
}

int trusted_find_address(const struct trusted_addresses *known, int index, uint32_t address)
{
    const uint32_t *hashes = known->addresses[index].hashes;
    for (int i = 0; i < TRUSTED_ADDRESSES && hashes[i] != 0; i++) {
        if (hashes[i] == address) {
            return i;
        }
    }
    return TRUSTED_NONE;
}

bool trusted_has_address(const struct trusted_addresses *known, uint32_t address)
{
    for (int i = 0; known->additions > 0 && i < TRUSTED_USERS; i++) {
        if (known->users[i] != 0 && trusted_find_address(known, i, address) != TRUSTED_NONE) {
            return true;
        }
    }
    return false;
}

int trusted_add(struct trusted_addresses *known, uint64_t user, uint32_t address)
{
    int index = trusted_find_user(known, user);
    if (index == TRUSTED_NONE) {
        index = neighbor(user, 0);
        for (unsigned i = 1; i < NEIGHBORS; i++) {
            if (known->addresses[neighbor(user, i)].added < known->addresses[index].added) {
                index = neighbor(user, i);
            }
        }

        known->users[index] = user;
        known->addresses[index] = (struct user_addresses){0};
    }

    struct user_addresses *addresses = &known->addresses[index];
    addresses->added = ++known->additions;

    if (trusted_find_address(known, index, address) == TRUSTED_NONE) {
        addresses->hashes[addresses->next] = address;
        addresses->next = (addresses->next + 1) % TRUSTED_ADDRESSES;
    }
    return index;
}
