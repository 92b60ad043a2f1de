/* usage.h -- keeps the counters of a client (streamit/broker_clients.h) with its connection, so
 * that a request needs no lookup. Each `usage` may be NULL: then nothing is counted. */
#ifndef STREAMIT_LIB_NET_USAGE_H
#define STREAMIT_LIB_NET_USAGE_H

#include <string.h>

#include "streamit/broker.h"

enum { NET_SOFTWARE_SIZE = 80 }; /* for the name and version of a client's software */

/* As sti_broker.usage_open. */
static inline struct sti_usage *net_usage_open(const struct sti_binding *binding,
                                               const struct sti_request *request,
                                               const char *software)
{
    return sti_broker_of(binding)->usage_open(binding->self, request, software);
}

/* Take another reference. @return `usage` */
static inline struct sti_usage *net_usage_ref(struct sti_usage *usage)
{
    if (usage != NULL) {
        (void)__atomic_fetch_add(&usage->refs, 1, __ATOMIC_RELAXED);
    }
    return usage;
}

static inline void net_usage_close(const struct sti_binding *binding, struct sti_usage *usage)
{
    if (usage != NULL) {
        sti_broker_of(binding)->usage_close(binding->self, usage);
    }
}

/* As sti_broker.usage_refused. */
static inline void net_usage_refused(const struct sti_binding *binding, struct sti_usage *usage,
                                     const char *request, const char *error)
{
    if (usage != NULL) {
        sti_broker_of(binding)->usage_refused(binding->self, usage, request, error);
    }
}

/* True if the usage of a connection is also that of its next request. */
static inline bool net_usage_matches(const struct sti_usage *usage,
                                     const struct sti_request *request)
{
    return usage != NULL && strcmp(usage->client_id, request->client_id) == 0 &&
           strcmp(usage->principal, request->principal) == 0;
}

/* Count a connection for another client, or with NULL for none. Takes over the reference.
 * @param kept  the connection's variable, at first NULL. @thread the loop of the connection */
static inline void net_usage_keep(const struct sti_binding *binding, struct sti_usage **kept,
                                  struct sti_usage *usage)
{
    struct sti_usage *old = *kept;

    *kept = usage;
    if (usage != NULL) {
        bool is_first = old == NULL || (old->principal[0] == '\0' && usage->principal[0] != '\0');
        sti_usage_add(usage, STI_USAGE_CONNECTS, is_first);
        (void)__atomic_fetch_add(&usage->connections, 1, __ATOMIC_RELAXED);
    }

    if (old != NULL) {
        (void)__atomic_fetch_sub(&old->connections, 1, __ATOMIC_RELAXED);
        net_usage_close(binding, old);
    }
}

#endif /* STREAMIT_LIB_NET_USAGE_H */
