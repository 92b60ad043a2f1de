/* listener.h -- what every transport plugin does to set up a listener for clients. */
#ifndef STREAMIT_LIB_NET_LISTENER_H
#define STREAMIT_LIB_NET_LISTENER_H

#include "lib/base/ledger.h"
#include "lib/tls/tls.h"
#include "streamit/plugin.h"

struct net_conf;

enum { NET_OPTION_NAME_SIZE = 160 };

/* The help text of the option gather_us. */
#define NET_GATHER_HELP                                                                            \
    "A connection that sends a steady stream of small produce requests without waiting for the "   \
    "responses is read at this interval. That saves CPU time, and adds up to this much latency. "  \
    "A client with one request in flight is never delayed. 0: always read at once."

/* Initialize the ledger for the options memory_bytes_max and memory_bytes_per_client_max. A share
 * is at most half of the total.
 * @param names  receives the full names of these options, and must outlive the ledger */
void net_listener_memory_init(struct ledger *ledger, char names[2][NET_OPTION_NAME_SIZE],
                              const struct sti_host *host, uint64_t total, uint64_t share);

/* Set the limits on connections from the option connections_max, so that all listeners together
 * leave enough file descriptors for other uses. 0: no limit. */
void net_listener_limit(const struct sti_host *host, int64_t most, struct net_conf *conf);

/* The ways of authentication (STI_OFFERS_*) that these options allow. */
uint32_t net_listener_offers(const struct tls_conf *tls);

/* Report the address on which the plugin listens to the kernel, and register the advertised one
 * with the broker, so that other nodes can refer clients to it. A failure is logged. */
void net_listener_announce(const struct sti_host *host, const struct sti_binding *broker,
                           const char *address, const char *advertised_host, int advertised_port);

/* Copy a text from a client for use in logs: cut it to `size` - 1 bytes, replace all but printable
 * ASCII by '?', and terminate it. */
void net_listener_copy_text(char *out, size_t size, const uint8_t *data, size_t len);

#endif /* STREAMIT_LIB_NET_LISTENER_H */
