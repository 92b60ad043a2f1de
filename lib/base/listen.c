/* listen.c -- resolves, binds and listens. */
#include "lib/base/listen.h"

#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/address.h"
#include "lib/base/localhost.h"
#include "streamit/minmax.h"

enum { BACKLOG = 1024 };

int listen_type(const char **address)
{
    if (strncmp(*address, "udp:", strlen("udp:")) != 0) {
        return SOCK_STREAM;
    }
    *address += strlen("udp:");
    return SOCK_DGRAM;
}

int listen_resolve(const char *name, uint16_t port, union listen_address *out, struct sti_err *err)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM,
                                   .ai_flags = AI_PASSIVE | AI_NUMERICSERV};
    struct addrinfo *found = NULL;
    char service[8];

    (void)snprintf(service, sizeof service, "%u", port);
    memset(out, 0, sizeof *out);

    int rc = getaddrinfo(localhost_numeric(name), service, &hints, &found);
    if (rc != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "cannot listen on %.100s:%u: %s", name,
                           port, gai_strerror(rc));
    }

    memcpy(out, found->ai_addr, MIN(found->ai_addrlen, sizeof *out));
    freeaddrinfo(found);
    return STI_OK;
}

static int open_error(const union listen_address *at, int error, struct sti_err *err)
{
    char host[NI_MAXHOST] = "?", address[100];

    (void)getnameinfo(&at->any, sizeof *at, host, sizeof host, NULL, 0, NI_NUMERICHOST);
    address_format(address, sizeof address, strcmp(host, "::") == 0 ? "0.0.0.0" : host,
                   ntohs(at->v4.sin_port)); /* at the same place in both families */

    if (error == EADDRINUSE) {
        return sti_err_set(
            err, STI_E_IN_USE,
            "cannot listen on %s: another process uses the port, perhaps another node", address);
    }

    int code = STI_E_INVALID_ARGUMENT;
    if (error == EACCES || error == EPERM) {
        code = STI_E_PERMISSION_DENIED;
    } else if (error == EMFILE || error == ENFILE) {
        code = STI_E_RESOURCE_EXHAUSTED;
    }
    return sti_err_set(err, code, "cannot listen on %s: %s", address, strerror(error));
}

static void option_set(int fd, int level, int name, int value)
{
    (void)setsockopt(fd, level, name, &value, sizeof value);
}

uint16_t listen_port_of(int fd)
{
    union listen_address bound = {.v4.sin_port = 0};
    socklen_t len = sizeof bound;

    (void)getsockname(fd, &bound.any, &len);
    return ntohs(bound.v4.sin_port); /* at the same place in both families */
}

/* The socket never listens, so the port is not open to the network. */
uint16_t listen_free_port(void)
{
    const union listen_address all = {.v6.sin6_family = AF_INET6};
    int fd = socket(AF_INET6, SOCK_STREAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return 0;
    }

    option_set(fd, IPPROTO_IPV6, IPV6_V6ONLY, 0);
    uint16_t port = bind(fd, &all.any, sizeof all) == 0 ? listen_port_of(fd) : 0;
    (void)close(fd);
    return port;
}

static void share_port(int fd, const int *beside, size_t beside_count, bool is_shared)
{
    for (size_t i = 0; i < beside_count; i++) {
        option_set(beside[i], SOL_SOCKET, SO_REUSEPORT, is_shared);
        option_set(fd, SOL_SOCKET, SO_REUSEPORT, is_shared);
    }
}

/* SO_REUSEADDR lets a restart take over a port whose connections are closing. SO_REUSEPORT is set
 * only for a moment, because it would also let a second node listen on the port. With UDP, SO_REUSEADDR has that effect too. */
int listen_open(const union listen_address *at, int type, const int *beside, size_t beside_count,
                int *fd, struct sti_err *err)
{
    *fd = socket(at->any.sa_family, type | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (*fd < 0) {
        return open_error(at, errno, err);
    }

    option_set(*fd, SOL_SOCKET, SO_REUSEADDR, type == SOCK_STREAM);
    if (at->any.sa_family == AF_INET6) {
        option_set(*fd, IPPROTO_IPV6, IPV6_V6ONLY, !IN6_IS_ADDR_UNSPECIFIED(&at->v6.sin6_addr));
    }

    /* The system would choose a port that is free on this address alone. */
    union listen_address chosen = *at;
    bool is_localhost =
        at->any.sa_family == AF_INET && at->v4.sin_addr.s_addr == htonl(INADDR_LOOPBACK);
    if (is_localhost && type == SOCK_STREAM && at->v4.sin_port == 0) {
        chosen.v4.sin_port = htons(listen_free_port());
    }

    share_port(*fd, beside, beside_count, true);
    bool is_bound = bind(*fd, &chosen.any, sizeof chosen) == 0;
    int error = is_bound && (type == SOCK_DGRAM || listen(*fd, BACKLOG) == 0) ? 0 : errno;
    share_port(*fd, beside, beside_count, false);

    if (error != 0) {
        (void)close(*fd);
        *fd = -1;
        return open_error(at, error, err);
    }

    return STI_OK;
}

int listen_unshared(void *ctx, const char *address, uint16_t port, int *fd, struct sti_err *err)
{
    (void)ctx;
    *fd = -1;

    union listen_address at;
    int type = listen_type(&address);
    int rc = listen_resolve(address, port, &at, err);
    if (rc != STI_OK) {
        return rc;
    }

    return listen_open(&at, type, NULL, 0, fd, err);
}

/* Clients try the addresses of "localhost" in any order, and some give up after the first. So a
 * port that another program has on one of them is an error: it would get some of our clients. */
static int listen_on_localhost(listen_fn *service, void *ctx, uint16_t port,
                               int fds[LISTEN_SOCKETS_MAX], struct sti_err *err)
{
    int rc = service(ctx, "127.0.0.1", port, &fds[0], err);
    if (rc != STI_OK) {
        return rc;
    }

    struct sti_err cause = {0};
    rc = service(ctx, "::1", listen_port_of(fds[0]), &fds[1], &cause);
    bool lacks_ipv6 = rc == STI_E_INVALID_ARGUMENT || rc == STI_E_PERMISSION_DENIED;
    if (rc == STI_OK || lacks_ipv6) {
        return STI_OK;
    }

    (void)close(fds[0]);
    fds[0] = -1;
    return sti_err_set(err, rc, "%s", cause.msg);
}

int listen_dual_stack(listen_fn *service, void *ctx, const char *address, uint16_t port,
                      int fds[LISTEN_SOCKETS_MAX], struct sti_err *err)
{
    fds[0] = fds[1] = -1;
    if (localhost_is_name(address)) {
        return listen_on_localhost(service, ctx, port, fds, err);
    }
    if (!address_is_wildcard(address)) {
        return service(ctx, address, port, &fds[0], err);
    }

    int rc = service(ctx, "::", port, &fds[0], err);
    if (rc == STI_E_INVALID_ARGUMENT) { /* the machine lacks IPv6 */
        rc = service(ctx, "0.0.0.0", port, &fds[0], err);
    }
    return rc;
}
