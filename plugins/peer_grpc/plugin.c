/* plugin.c -- the descriptor, options and lifecycle of peer_grpc. */
#include <stdlib.h>

#include "lib/base/address.h"
#include "lib/base/cores.h"
#include "lib/base/localhost.h"
#include "lib/base/xalloc.h"
#include "lib/tls/options.h"
#include "peer_grpc.h"
#include "streamit/option_row.h"

enum {
    POLLERS_MAX = 64,
    SPARE_CONNECTIONS = 16, /* for connections that are closing */
};

#define CONF struct grpcpeer_conf
static const struct sti_option *const options[] = {
    STI_OPTION_STRING(CONF, "host", host, "0.0.0.0", 0, 250,
                      "Address to listen on for other nodes. 0.0.0.0: all addresses, including "
                      "IPv6. localhost: this machine only. Unset, it follows the other listeners."),
    STI_OPTION_INT(CONF, "port", port, "8081", 0, 65535, NULL,
                   "TCP port to listen on. 0: any free port."),
    STI_OPTION_STRING(CONF, "advertised_host", advertised_host, NULL, 0, 250,
                      "Host name that other nodes are told to connect to. Default: `host`; if that "
                      "is 0.0.0.0, the name of the machine."),
    STI_OPTION_INT(CONF, "advertised_port", advertised_port, "0", 0, 65535, NULL,
                   "Port that other nodes are told to connect to. 0: the port of the listener."),
    STI_OPTION_INT(CONF, "poller_threads", poller_threads, "0", 0, POLLERS_MAX, NULL,
                   CORES_POLLER_THREADS_HELP " One more serves only Raft and heartbeats."),
    STI_OPTION_INT(
        CONF, "keepalive_ms", keepalive_ms, "5000", 100, 3600000, "ms",
        "A keepalive ping is sent on a connection on which nothing arrived for this long."),
    STI_OPTION_INT(
        CONF, "keepalive_timeout_ms", keepalive_timeout_ms, "5000", 100, 3600000, "ms",
        "A connection that does not answer a keepalive ping within this time is closed."),
    PEERCONN_OPTION_ROWS(CONF),
    TLS_OPTION_ROWS(CONF),
    STI_OPTION_ROW(CONF, "tls_node_names", tls.node_names, STRINGS,
                   "The only certificate names that are accepted as nodes, each as ID=NAME, such "
                   "as 1=a.example.com, or as *=NAME if all nodes share it. Default: the name "
                   "node-ID is accepted as that node.",
                   .flags = STI_OPT_RELOADABLE),
    NULL};

/* stall_ms stays 0, because handlers may hold calls and pause reading for any time. Keepalive pings
 * detect a dead node. */
static void conf_fill(struct h2_conf *out, const struct sti_host *host,
                      const struct grpcpeer_conf *conf)
{
    uint64_t message = (uint64_t)conf->peer.message_bytes_max;

    *out = (struct h2_conf){
        .net.thread_name = "peer",
        .net.loops = cores_poller_threads(conf->poller_threads) + 1,
        .net.urgent_loop = true,
        .net.connections_max = 2 * peerconn_incoming_max(host, &conf->peer) + SPARE_CONNECTIONS,
        .calls_per_connection_max = 1,
        .message_bytes_max =
            (message > GRPCPEER_GATHERED_BYTES ? message : GRPCPEER_GATHERED_BYTES) +
            PEERCONN_MESSAGE_SLACK,
        .dialed_window_bytes = message, /* a response needs only one round trip */
        .keepalive_ms = (uint32_t)conf->keepalive_ms,
        .keepalive_timeout_ms = (uint32_t)conf->keepalive_timeout_ms,
        .keepalive_min_interval_ms = 10,
        .net.handshake_ms = (uint32_t)conf->peer.connect_timeout_ms,
        .net.idle_ms = (uint32_t)conf->peer.connect_timeout_ms};
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct grpcpeer_node *node = xcalloc(1, sizeof *node);

    *self = NULL;
    node->conf = conf;
    conf_fill(&node->h2_conf, host, conf);

    int rc = tls_new(host, &node->conf->tls, TLS_PORT_PEER, &node->h2_conf.net.tls, err);
    if (rc != STI_OK) {
        free(node);
        return rc;
    }

    peerconn_init(&node->core, host, &node->conf->peer, &grpcpeer_ops, node);
    node->core.threads = cores_poller_threads(node->conf->poller_threads);
    node->core.authenticated = tls_required(node->h2_conf.net.tls);
    *self = node;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct grpcpeer_node *node = self;
    const struct grpcpeer_conf *conf = node->conf;
    const struct sti_host *host = node->core.host;
    char advertised_host[256], advertised[320], address[320];
    int port = (int)conf->port;

    int rc = h2_new(host, &node->h2_conf, &grpcpeer_events, node, &node->h2, err);
    if (rc == STI_OK) {
        rc = h2_listen(node->h2, conf->host, &port, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    (void)address_advertised_host(advertised_host, sizeof advertised_host, conf->advertised_host,
                                  conf->host);
    address_format(advertised, sizeof advertised, advertised_host,
                   conf->advertised_port > 0 ? (int)conf->advertised_port : port);
    address_format(address, sizeof address, localhost_numeric(conf->host), port);
    tls_start(node->h2_conf.net.tls);
    peerconn_start(&node->core, advertised);
    host->announce(host->ctx, address);
    sti_log(host, STI_LOG_INFO, "listening", "ready to accept connections from other nodes",
            STI_F_STR("address", address), STI_F_STR("advertised", advertised));
    return STI_OK;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct grpcpeer_node *node = self;
    return tls_reload(node->h2_conf.net.tls, &((const struct grpcpeer_conf *)conf)->tls, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct grpcpeer_node *node = self;
    tls_stop(node->h2_conf.net.tls);

    int rc = peerconn_stop(&node->core, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }
    return h2_stop(node->h2, deadline_ms, err);
}

static void destroy(void *self)
{
    struct grpcpeer_node *node = self;
    h2_free(node->h2);
    tls_free(node->h2_conf.net.tls);
    peerconn_fini(&node->core);
    free(node);
}

static const struct sti_peer peer = {.iface = {.struct_size = sizeof peer,
                                               .major = STI_PEER_MAJOR,
                                               .minor = STI_PEER_MINOR,
                                               .id = STI_PEER_ID,
                                               .caps = STI_PEER_REMOTE},
                                     PEERCONN_SLOTS};
static const struct sti_iface *const provides[] = {&peer.iface, NULL};
static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .reload = reload,
                                          .drain = peerconn_drain,
                                          .stop = stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof(struct sti_plugin),
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 1,
                                                        .flags = STI_PLUGIN_RESIDENT,
                                                        .name = "peer_grpc",
                                                        .version = "0.7.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "Calls between nodes over gRPC.",
                                                        .options = options,
                                                        .conf_size = sizeof(struct grpcpeer_conf),
                                                        .provides = provides,
                                                        .life = &life};
