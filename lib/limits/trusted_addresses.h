/* trusted_addresses.h -- where a client comes from, and the addresses from which users have
 * authenticated.
 *
 * A client without credentials can have any number of addresses, so a share for each address does
 * not limit it. But it has few networks, and it cannot make an address known. A user can, but
 * that only replaces its own addresses.
 *
 * All hashes are keyed, and valid only in this process. The caller locks a table.
 */
#ifndef STREAMIT_LIB_LIMITS_TRUSTED_ADDRESSES_H
#define STREAMIT_LIB_LIMITS_TRUSTED_ADDRESSES_H

#include <stdbool.h>
#include <stdint.h>

enum { TRUSTED_USERS = 1024, TRUSTED_ADDRESSES = 32, TRUSTED_NONE = -1 };

/* Hashes of a client's address and its networks. None is 0. */
struct origin {
    uint32_t address;
    uint32_t subnet;  /* the /24 of IPv4, or the /64 of IPv6 */
    uint32_t network; /* the /16 of IPv4, or the /48 of IPv6 */
};

/* The last TRUSTED_ADDRESSES addresses of up to TRUSTED_USERS users. It starts as all zero, and its
 * fields are private. */
struct trusted_addresses {
    uint64_t additions;
    uint64_t users[TRUSTED_USERS]; /* 0: free */
    struct user_addresses {
        uint64_t added; /* `additions` when the user last authenticated */
        uint32_t next;  /* the index to replace */
        uint32_t hashes[TRUSTED_ADDRESSES];
    } addresses[TRUSTED_USERS];
};

/* @param peer  "127.0.0.1:60838" or "[::1]:60838". All other texts have one origin */
struct origin origin_of(const char *peer);

/* A hash of a user's name, which is not 0. */
uint64_t trusted_user_of(const char *name);

/* Note that a user has authenticated from an address. This can replace another user.
 * @param user  a hash of its name, not 0
 * @return the index of the user */
int trusted_add(struct trusted_addresses *known, uint64_t user, uint32_t address);

/* @return the index of a user, below TRUSTED_USERS, or TRUSTED_NONE */
int trusted_find_user(const struct trusted_addresses *known, uint64_t user);

/* @return the index of an address of the user at `index`, below TRUSTED_ADDRESSES, or
 *         TRUSTED_NONE */
int trusted_find_address(const struct trusted_addresses *known, int index, uint32_t address);

/* True if any user has authenticated from the address. This visits all users. */
bool trusted_has_address(const struct trusted_addresses *known, uint32_t address);

#endif /* STREAMIT_LIB_LIMITS_TRUSTED_ADDRESSES_H */
