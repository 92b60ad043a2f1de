/* listener.h -- what every transport plugin does to set up a listener for clients. */
#ifndef STREAMIT_LIB_NET_LISTENER_H
#define STREAMIT_LIB_NET_LISTENER_H

#include "lib/limits/resource_pool.h"
#include "lib/tls/tls.h"
#include "streamit/plugin.h"

struct net_conf;

enum { NET_OPTION_NAME_SIZE = 160 };

/* The help text of the option gather_us. */
#define NET_GATHER_HELP                                                                            \
    "A connection that sends a steady stream of small produce requests without waiting for the "   \
    "responses is read at this interval. That saves CPU time, and adds up to this much latency. "  \
    "A client with one request in flight is never delayed. 0: always read at once."

/* The memory of a listener's requests. Logins are charged without a check, so requests that come
 * before authentication have a pool of their own. Admitted anonymous clients use `clients`. */
struct net_memory {
    struct resource_pool clients;
    struct resource_pool unauthenticated; /* has one account, and no total */
    char total_option[NET_OPTION_NAME_SIZE];
    char unauthenticated_option[NET_OPTION_NAME_SIZE]; /* for messages: what sets that limit */
};

/* Initialize the pools from the option memory_bytes_max; 0: no limit. Requests before
 * authentication get a quarter of the limit per client in addition. Both are at least 4 MiB. */
void net_memory_init(struct net_memory *memory, const struct sti_host *host, int64_t bytes_max);

/* Every account must have been closed. */
void net_memory_fini(struct net_memory *memory);

/* Take a reference to the account of a client.
 * @param client  as from client_name_of; NULL: the account of all requests before authentication
 * @return NULL if memory has run out
 * @thread any */
struct pool_account *net_memory_open(struct net_memory *memory, const char *client);

/* Call pool_publish, or pool_unpublish, for both pools. */
void net_memory_publish(struct net_memory *memory, const struct sti_host *host);
void net_memory_unpublish(struct net_memory *memory);

/* node.memory_bytes_max, or UINT64_MAX if the host does not state it. */
uint64_t net_node_bytes(const struct sti_host *host);

/* The bytes of requests that one connection may hold, from the option memory_bytes_max; 0: no
 * limit. */
uint64_t net_connection_bytes_max(const struct sti_host *host, int64_t bytes_max);

/* Set the limits on connections from the option connections_max, so that all listeners together
 * leave enough file descriptors and memory for other uses. 0: no limit. */
void net_listener_limit(const struct sti_host *host, int64_t most, struct net_conf *conf);

/* The ways of authentication (STI_OFFERS_*) that these options allow. */
uint32_t net_listener_offers(const struct tls_conf *tls);

/* The name under which clients know a listener on `host`: `host` itself, or a static string.
 * "localhost" becomes 127.0.0.1, because a client may resolve it to ::1 on a machine without IPv6.
 * With TLS the name stays, because a certificate may lack the address. */
const char *net_listener_host(const char *host, const struct tls_conf *tls);

/* Copy a text from a client for use in logs: cut it to `size` - 1 bytes, replace all but printable
 * ASCII by '?', and terminate it. */
void net_listener_copy_text(char *out, size_t size, const uint8_t *data, size_t len);

#endif /* STREAMIT_LIB_NET_LISTENER_H */
