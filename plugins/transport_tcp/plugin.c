/* plugin.c -- transport_tcp: the options, metrics and life of a listener for a protocol plugin. */
#include <stdio.h>
#include <stdlib.h>

#include "lib/base/address.h"
#include "lib/base/cores.h"
#include "lib/base/localhost.h"
#include "lib/base/xalloc.h"
#include "lib/tls/options.h"
#include "streamit/broker.h"
#include "streamit/transport.h"
#include "tcp.h"

enum { LABELS_SIZE = 256 };

/* ---- metrics --------------------------------------------------------------------------------- */

static struct sti_metric *closed_metric(const struct sti_host *host, const char *reason)
{
    char labels[LABELS_SIZE];

    (void)snprintf(labels, sizeof labels, "listener=\"%s\",reason=\"%s\"", host->instance, reason);
    return host->metric(
        host->ctx, STI_METRIC_COUNTER, "streamit_tcp_connections_closed_total", labels,
        "Connections of a protocol that were closed or refused because of an error or a limit.");
}

static struct sti_metric *records_metric(const struct sti_host *host, const char *result)
{
    char labels[LABELS_SIZE];

    (void)snprintf(labels, sizeof labels, "listener=\"%s\",result=\"%s\"", host->instance, result);
    return host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_tcp_records_total", labels,
                        "Records that a protocol has published, failed to publish, or delivered.");
}

static void metrics_init(struct tcp_metrics *metrics, const struct sti_host *host)
{
    char labels[LABELS_SIZE];

    metrics->closed[TCP_CLOSE_PROTOCOL] = closed_metric(host, "protocol");
    metrics->closed[TCP_CLOSE_TOO_LARGE] = closed_metric(host, "too_large");
    metrics->closed[TCP_CLOSE_UNAUTHENTICATED] = closed_metric(host, "unauthenticated");
    metrics->closed[TCP_CLOSE_FAILED] = closed_metric(host, "failed");
    metrics->closed[TCP_CLOSE_STALLED] = metrics->port.stalled = closed_metric(host, "stalled");
    metrics->port.evicted = closed_metric(host, "evicted");
    metrics->port.refused = closed_metric(host, "connections_max");
    metrics->port.refused_address = closed_metric(host, "connections_per_address_max");

    metrics->published = records_metric(host, "published");
    metrics->failed = records_metric(host, "failed");
    metrics->delivered = records_metric(host, "delivered");

    (void)snprintf(labels, sizeof labels, "listener=\"%s\"", host->instance);
    metrics->port.connections =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_tcp_connections", labels,
                     "Open connections of a protocol when last counted.");
    metrics->received_bytes =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_tcp_received_bytes_total", labels,
                     "Bytes that a protocol has received.");
    metrics->sent_bytes =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_tcp_sent_bytes_total", labels,
                     "Bytes that a protocol has sent.");
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static void destroy(void *self)
{
    struct tcp_listener *listener = self;

    net_free(listener->net);
    tls_free(listener->tls);
    net_memory_fini(&listener->memory);
    net_watchdog_fini(&listener->watchdog);
    pthread_mutex_destroy(&listener->lingering_mu);
    free(listener);
}

static int create(const struct sti_host *host, const void *options, void **self,
                  struct sti_err *err)
{
    const struct tcp_conf *conf = options;
    struct tcp_listener *listener = xcalloc(1, sizeof *listener);

    *self = NULL;
    listener->host = host;
    listener->conf = conf;
    net_watchdog_init(&listener->watchdog, host);
    pthread_mutex_init(&listener->lingering_mu, NULL);
    net_memory_init(&listener->memory, host, conf->memory_bytes_max);

    int rc = tls_new(host, &conf->tls, TLS_PORT_TCP, &listener->tls, err);
    if (rc != STI_OK) {
        destroy(listener);
        return rc;
    }

    *self = listener;
    return STI_OK;
}

static int bind_all(struct tcp_listener *listener, struct sti_err *err)
{
    const struct sti_host *host = listener->host;

    /* The loops charge their time to the quota request_percentage. */
    int rc = host->bind(host->ctx, STI_BROKER_ID, NULL, STI_BROKER_MAJOR, STI_BROKER_MINOR_MIN,
                        &listener->broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 1, &listener->gateway, err);
    if (rc != STI_OK) {
        return rc;
    }

    return host->bind(host->ctx, STI_PROTOCOL_ID, listener->conf->protocol, STI_PROTOCOL_MAJOR, 0,
                      &listener->protocol, err);
}

static int listen_for_clients(struct tcp_listener *listener, int *port, struct sti_err *err)
{
    const struct tcp_conf *conf = listener->conf;

    uint64_t state_size = sti_protocol_of(&listener->protocol)->state_size;
    if (state_size > STI_PROTOCOL_STATE_MAX) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "the state_size of '%s' is %llu, expected at most %u: allocate the rest",
                           listener->protocol.name, (unsigned long long)state_size,
                           STI_PROTOCOL_STATE_MAX);
    }
    listener->callbacks = tcp_callbacks;
    listener->callbacks.conn_size += (size_t)state_size;

    /* There is no idle_ms, because each connection can have its own. */
    struct net_conf net = {.thread_name = "tcp",
                           .loops = cores_poller_threads(conf->poller_threads),
                           .connections_per_address_max =
                               (uint32_t)conf->connections_per_address_max,
                           .memory_bytes_max = listener->memory.clients.limits.total,
                           .stall_ms = (uint32_t)conf->stall_timeout_ms,
                           .broker = &listener->broker,
                           .authenticates = true,
                           .handshake_ms = (uint32_t)conf->stall_timeout_ms,
                           .tls = listener->tls};
    net_listener_limit(listener->host, conf->connections_max, &net);
    listener->lingering_max = net.connections_max > 0 ? net.connections_max : UINT32_MAX;

    int rc = net_new(listener->host, &net, &listener->callbacks, listener, &listener->net, err);
    if (rc != STI_OK) {
        return rc;
    }

    return net_listen(listener->net, conf->host, port, err);
}

static int start(void *self, struct sti_err *err)
{
    struct tcp_listener *listener = self;
    const struct sti_host *host = listener->host;
    const struct tcp_conf *conf = listener->conf;
    char address[sizeof listener->advertised_host + 16];
    int port = (int)conf->port;

    int rc = bind_all(listener, err);
    if (rc != STI_OK) {
        return rc;
    }

    metrics_init(&listener->metrics, host);
    net_watchdog_start(&listener->watchdog, listener->protocol.name, STI_PROTOCOL_ID);
    rc = listen_for_clients(listener, &port, err);
    if (rc != STI_OK) {
        net_watchdog_stop(&listener->watchdog);
        return rc;
    }

    (void)address_advertised_host(listener->advertised_host, sizeof listener->advertised_host, NULL,
                                  net_listener_host(conf->host, &conf->tls));
    atomic_store(&listener->port, port);
    net_port_publish(&listener->metrics.port, listener->net);
    net_memory_publish(&listener->memory, host);
    tls_start(listener->tls);

    address_format(address, sizeof address, localhost_numeric(conf->host), port);
    host->announce(host->ctx, address);
    sti_log(host, STI_LOG_INFO, "listening", "ready for clients", STI_F_STR("address", address),
            STI_F_STR("protocol", listener->protocol.name));
    return STI_OK;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct tcp_listener *listener = self;
    return tls_reload(listener->tls, &((const struct tcp_conf *)conf)->tls, err);
}

static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct tcp_listener *listener = self;

    atomic_store(&listener->draining, true);
    return net_port_drain(listener->net, deadline_ms, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct tcp_listener *listener = self;

    net_watchdog_stop(&listener->watchdog);
    tls_stop(listener->tls);
    net_port_unpublish(&listener->metrics.port);
    net_memory_unpublish(&listener->memory);

    int rc = net_stop(listener->net, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    tcp_lingering_close(listener);
    return STI_OK;
}

static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    struct tcp_listener *listener = self;

    out->port = atomic_load(&listener->port);
    out->host = listener->advertised_host;
    if (out->port == 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s has not started", listener->host->instance);
    }
    return STI_OK;
}

/* The node uses this to check that an administrator can log in, and a protocol has no admin calls. */
static uint32_t offers(void *self)
{
    (void)self;
    return 0;
}

/* ---- descriptor ------------------------------------------------------------------------------ */

#define INT(name, ...) STI_OPTION_INT(struct tcp_conf, #name, name, __VA_ARGS__)

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct tcp_conf, "protocol", protocol, NULL, 1, 64,
                      "The instance of the protocol plugin that serves this port.",
                      .flags = STI_OPT_REQUIRED, .iface = STI_PROTOCOL_ID),
    NET_HOST_OPTION_ROW(struct tcp_conf),
    INT(port, NULL, 0, 65535, NULL, "TCP port to listen on. 0: any free port.",
        .flags = STI_OPT_REQUIRED),
    INT(poller_threads, "0", 0, TCP_LOOPS_MAX, NULL, CORES_POLLER_THREADS_HELP),
    INT(max_message_bytes, "2M", 1024, 64 << 20, "bytes",
        "Limit on the size of a message. A larger one closes its connection. A message of over 24K "
        "counts as this much memory while it arrives."),
    INT(memory_bytes_max, "-1", -1, INT64_C(1) << 40, "bytes",
        "Memory for input and unsent output. When it is used up, large messages and subscriptions "
        "wait. 0: no limit." POOL_DEFAULT_HELP),
    NET_CONNECTIONS_OPTION_ROWS(struct tcp_conf),
    INT(connection_idle_ms, "600000", 0, 86400000, "ms",
        "A connection without input for this long is closed, unless it has a subscription or its "
        "protocol sets another time. 0: never."),
    INT(stall_timeout_ms, "30000", 0, 86400000, "ms",
        "A connection is closed if a message stops arriving or waits for memory, a subscription "
        "cannot begin, or output is not read, for this long. A new connection has the same time to "
        "log in. 0: never."),
    TLS_CLIENT_OPTION_ROWS(struct tcp_conf),
    NULL};

static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                         .major = STI_TRANSPORT_MAJOR,
                                                         .minor = STI_TRANSPORT_MINOR,
                                                         .id = STI_TRANSPORT_ID,
                                                         .caps = STI_TRANSPORT_GATEWAY_ONLY},
                                               .endpoint = endpoint,
                                               .offers = offers};
static const struct sti_iface *const provides[] = {&transport.iface, NULL};

static const struct sti_requirement need_broker = {.struct_size = sizeof need_broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR_MIN,
                                                   .iface = STI_BROKER_ID};
static const struct sti_requirement need_gateway = {.struct_size = sizeof need_gateway,
                                                    .major = STI_GATEWAY_MAJOR,
                                                    .minor = 1,
                                                    .iface = STI_GATEWAY_ID};
static const struct sti_requirement need_protocol = {
    .struct_size = sizeof need_protocol, .major = STI_PROTOCOL_MAJOR, .iface = STI_PROTOCOL_ID};
static const struct sti_requirement *const needs[] = {&need_broker, &need_gateway, &need_protocol,
                                                      NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .reload = reload,
                                          .drain = drain,
                                          .stop = stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 4,
    .flags = STI_PLUGIN_RESIDENT | STI_PLUGIN_LIVE,
    .name = "transport_tcp",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "A TCP port with TLS and limits, for a protocol plugin.",
    .options = options,
    .conf_size = sizeof(struct tcp_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
