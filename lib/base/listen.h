/* listen.h -- opens listening sockets, for the host service `listen`. */
#ifndef STREAMIT_LIB_BASE_LISTEN_H
#define STREAMIT_LIB_BASE_LISTEN_H

#include <netinet/in.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

/* How long a listener that is replaced still serves the connections that it has just accepted. */
enum { LISTEN_HANDOVER_MS = 100 };

/* An address with its port. Unused bytes are zero, so memcmp compares two of them. */
union listen_address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

/* A configured address has one socket, but "localhost" has one for IPv4 and one for IPv6. */
enum { LISTEN_SOCKETS_MAX = 2 };

/* Skip the prefix "udp:" of an address. @return SOCK_DGRAM if it had one, else SOCK_STREAM */
int listen_type(const char **address);

/* Look up the first address of a name. That of "localhost" is always 127.0.0.1.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int listen_resolve(const char *name, uint16_t port, union listen_address *out,
                                 struct sti_err *err);

/* Return a TCP port that is free on all addresses of IPv4 and IPv6 at this moment. 0 if the machine
 * lacks IPv6, or has no such port. */
uint16_t listen_free_port(void);

/* Return the port that a socket is bound to, or 0. */
uint16_t listen_port_of(int fd);

/* Open a non-blocking, close-on-exec socket that listens on `at`. "::" includes IPv4.
 * Port 0 on 127.0.0.1 gives a TCP port that is free on ::1 too.
 * @param beside  sockets of this process that may have the same port on an overlapping address,
 * such as 0.0.0.0 and 127.0.0.1
 * @return STI_OK, STI_E_IN_USE, STI_E_PERMISSION_DENIED, STI_E_RESOURCE_EXHAUSTED (descriptors),
 * STI_E_INVALID_ARGUMENT (the machine lacks the address). The message names address and port. */
[[nodiscard]] int listen_open(const union listen_address *at, int type, const int *beside,
                              size_t beside_count, int *fd, struct sti_err *err);

/* Implements host->listen for a host that never replaces an instance. `ctx` is not used. */
[[nodiscard]] int listen_unshared(void *ctx, const char *address, uint16_t port, int *fd,
                                  struct sti_err *err);

/* host->listen, or listen_unshared. */
typedef int listen_fn(void *ctx, const char *address, uint16_t port, int *fd, struct sti_err *err);

/* Call `service` for an address that a user has configured. Every wildcard, also 0.0.0.0, includes
 * IPv6 if the machine has it, and so does "localhost".
 * @param fds  out: sockets with the same port, which the caller closes; -1 for none. On success
 * the first one exists, and on failure none
 * @return as `service`; also STI_E_IN_USE if the port is taken on only one of the two addresses */
[[nodiscard]] int listen_dual_stack(listen_fn *service, void *ctx, const char *address,
                                    uint16_t port, int fds[LISTEN_SOCKETS_MAX],
                                    struct sti_err *err);

#endif /* STREAMIT_LIB_BASE_LISTEN_H */
