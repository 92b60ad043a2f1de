/* network.h -- the network of an address, all of which one client may be able to use. */
#ifndef STREAMIT_LIB_BASE_NETWORK_H
#define STREAMIT_LIB_BASE_NETWORK_H

#include <arpa/inet.h>
#include <stdio.h>
#include <string.h>

/* Return the /24 of an IPv4 address, or the /64 of an IPv6 address; all zero if it is neither.
 * @param address  its first `len` bytes are like "127.0.0.1" or "[::1]" */
static inline struct in6_addr network_of(const char *address, size_t len)
{
    char bare[INET6_ADDRSTRLEN];
    struct in6_addr network = {0};
    size_t skip = len >= 2 && address[0] == '[';
    (void)snprintf(bare, sizeof bare, "%.*s", (int)(len - 2 * skip), address + skip);
    if (inet_pton(AF_INET, bare, &network.s6_addr[12]) == 1 ||
        (inet_pton(AF_INET6, bare, &network) == 1 && IN6_IS_ADDR_V4MAPPED(&network))) {
        network.s6_addr[15] = 0;
    } else {
        memset(&network.s6_addr[8], 0, 8);
    }
    return network;
}

#endif /* STREAMIT_LIB_BASE_NETWORK_H */
