/* listener.c -- derives the limits of a listener from its options, and announces its address. */
#include "listener.h"

#include <stdio.h>

#include "lib/base/localhost.h"
#include "net.h"
#include "streamit/broker.h"
#include "streamit/minmax.h"

enum {
    CLIENT_BYTES_MIN = 4 << 20, /* room for the start of a few long messages */
    UNAUTHENTICATED_PART = 4,   /* of the limit per client, for all requests without credentials */
    CONNECTION_BYTES = 64 << 10 /* the most that a connection holds outside of the pools */
};

void net_memory_init(struct net_memory *memory, const struct sti_host *host, int64_t bytes_max)
{
    uint64_t total = pool_total(host, POOL_REQUESTS, bytes_max);
    uint64_t per_client = pool_client_limit(host, total);

    per_client = per_client != 0 ? MAX(per_client, CLIENT_BYTES_MIN) : 0;
    uint64_t part = per_client / UNAUTHENTICATED_PART;
    (void)snprintf(memory->total_option, NET_OPTION_NAME_SIZE, "plugins.%.100s.memory_bytes_max",
                   host->instance);
    (void)snprintf(memory->unauthenticated_option, NET_OPTION_NAME_SIZE, "a part of %.140s",
                   memory->total_option);
    pool_init_shared(&memory->clients, host,
                     &(struct pool_limits){.resource = "call_bytes",
                                           .what = "bytes of memory for calls",
                                           .total_option = memory->total_option,
                                           .total = total,
                                           .per_client = per_client,
                                           .firm_reserve = true});
    pool_init(&memory->unauthenticated,
              &(struct pool_limits){.resource = "unauthenticated_call_bytes",
                                    .what = "bytes of memory for calls without credentials",
                                    .per_client_option = memory->unauthenticated_option,
                                    .per_client = part != 0 ? MAX(part, CLIENT_BYTES_MIN) : 0});
}

void net_memory_fini(struct net_memory *memory)
{
    pool_fini(&memory->clients);
    pool_fini(&memory->unauthenticated);
}

struct pool_account *net_memory_open(struct net_memory *memory, const char *client)
{
    return client != NULL ? pool_open(&memory->clients, client)
                          : pool_open(&memory->unauthenticated, "unauthenticated");
}

void net_memory_publish(struct net_memory *memory, const struct sti_host *host)
{
    pool_publish(&memory->clients, host);
    pool_publish(&memory->unauthenticated, host);
}

void net_memory_unpublish(struct net_memory *memory)
{
    pool_unpublish(&memory->clients);
    pool_unpublish(&memory->unauthenticated);
}

uint64_t net_node_bytes(const struct sti_host *host)
{
    bool known = host != NULL && host->node != NULL && host->node->memory_bytes_max != 0;
    return known ? host->node->memory_bytes_max : UINT64_MAX;
}

uint64_t net_connection_bytes_max(const struct sti_host *host, int64_t bytes_max)
{
    enum { CONNECTION_PART = 8, DEFAULT_BYTES_MAX = 128 << 20 };
    uint64_t part = pool_total(host, POOL_REQUESTS, bytes_max) / CONNECTION_PART;

    /* A larger machine serves more connections, but each of them still has one thread. */
    return bytes_max < 0 ? MIN(part, DEFAULT_BYTES_MAX) : part;
}

void net_listener_limit(const struct sti_host *host, int64_t most, struct net_conf *conf)
{
    if (most == 0) {
        conf->connections_max = 0;
        return;
    }

    descriptors_init(&conf->descriptors, host);
    uint32_t fit = (uint32_t)descriptors_connections_max(&conf->descriptors);
    fit = (uint32_t)MIN(fit, net_node_bytes(host) / CONNECTION_BYTES);
    conf->all_connections_max = fit;
    conf->connections_max = most < 0 ? fit : (uint32_t)MIN(most, fit);
    if (most <= fit) {
        return;
    }

    sti_log(host, STI_LOG_INFO, "connections_limited",
            "connections_max is too high for the limit of open files or for node.memory_bytes_max: "
            "using a lower limit",
            STI_F_INT("connections_max", most),
            STI_F_INT("open_files_max", conf->descriptors.limit), STI_F_UINT("connections", fit));
}

const char *net_listener_host(const char *host, const struct tls_conf *tls)
{
    return tls->mode == TLS_OFF ? localhost_numeric(host) : localhost_resolve(host);
}

uint32_t net_listener_offers(const struct tls_conf *tls)
{
    uint32_t certificates = tls->client_certificate == TLS_OFF ? 0 : STI_OFFERS_CERTIFICATES;
    return tls->mode == TLS_OFF ? 0 : STI_OFFERS_TLS | certificates;
}

void net_listener_copy_text(char *out, size_t size, const uint8_t *data, size_t len)
{
    size_t n = MIN(len, size - 1);
    for (size_t i = 0; i < n; i++) {
        out[i] = data[i] >= 0x20 && data[i] < 0x7f ? (char)data[i] : '?';
    }
    out[n] = '\0';
}
