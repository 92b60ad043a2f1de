/* resolver.h -- turns a host and a port into socket addresses. No function waits. Private to
 * lib/net. */
#ifndef STREAMIT_LIB_NET_RESOLVER_H
#define STREAMIT_LIB_NET_RESOLVER_H

#include "net_internal.h"

enum { NET_ENDPOINTS_MAX = 32 }; /* further addresses of a name are ignored */

/* The addresses of a host, in the order in which to try them. */
struct net_endpoints {
    unsigned count;
    union net_sockaddr at[NET_ENDPOINTS_MAX];
};

/* What is known about a name. */
struct net_resolution {
    struct net_endpoints endpoints; /* from the last lookup that succeeded */
    int error;                      /* the last result of getaddrinfo */
    uint64_t completed;             /* the number of lookups that have ended */
    uint64_t started_us;            /* when the last lookup began */
};

/* @return false if `host` is not a numeric address */
bool net_resolve_numeric(const char *host, const char *port, struct net_endpoints *out);

/* Start a lookup, unless one runs for this name. At its end, all loops get SIGNAL_RESOLVED.
 * @param out  the state before the end of that lookup
 * @return false without memory or a thread, or with too many lookups; out->endpoints is still set
 * @thread any */
bool net_resolver_start(struct net *net, const char *host, const char *port,
                        struct net_resolution *out);

/* Copy the state of a name. `out` is unchanged if the name has been evicted. @thread any */
void net_resolver_get(struct net *net, const char *host, const char *port,
                      struct net_resolution *out);

/* Free all names, after the last reference to `net` is gone. */
void net_resolver_fini(struct net *net);

#endif /* STREAMIT_LIB_NET_RESOLVER_H */
