/* address.h -- addresses of a gRPC listener. */
#ifndef STREAMIT_LIB_BASE_ADDRESS_H
#define STREAMIT_LIB_BASE_ADDRESS_H

#include <stdbool.h>
#include <stddef.h>

/* The host that clients are told to connect to: `named` if it is set, else the host that is
 * listened on, or the name of this machine if that is a wildcard.
 * @return false: it is the name of this machine */
bool address_advertised_host(char *out, size_t size, const char *named, const char *host);
/* "host:port", with brackets around an IPv6 address. */
void address_format(char *out, size_t size, const char *host, int port);

#endif /* STREAMIT_LIB_BASE_ADDRESS_H */
