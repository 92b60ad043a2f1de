/* plugin.c -- transport_kafka: the options and the life of a listener for Kafka clients. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "connection.h"
#include "lib/base/address.h"
#include "lib/base/cores.h"
#include "lib/base/localhost.h"
#include "lib/base/xalloc.h"
#include "lib/tls/options.h"
#include "streamit/identity.h"
#include "streamit/transport.h"

static void destroy(void *self)
{
    struct kafka_listener *listener = self;

    net_free(listener->net);
    tls_free(listener->tls);
    net_memory_fini(&listener->memory);
    pool_fini(&listener->fetch_sessions);
    pool_fini(&listener->unread.pool);
    fair_queue_fini(&listener->fair_queue);
    sti_work_free(listener->work);
    pthread_mutex_destroy(&listener->conns_mu);
    free(listener->read_areas);
    free(listener);
}

/* False for what Kafka's advertised.listeners has besides a host, and for "all addresses". */
static bool is_reachable(const char *host)
{
    /* Several colons are an IPv6 address, whose port would follow a bracket. */
    const char *colon = strchr(host, ':');
    bool has_port = (colon != NULL && colon == strrchr(host, ':')) || strstr(host, "]:") != NULL;
    if (has_port || strpbrk(host, "/, ") != NULL) {
        return false;
    }

    return strcmp(host, "0.0.0.0") != 0 && strcmp(host, "::") != 0 && strcmp(host, "[::]") != 0;
}

static void fetch_sessions_init(struct kafka_listener *listener)
{
    const struct sti_host *host = listener->host;

    (void)snprintf(listener->fetch_session_option, NET_OPTION_NAME_SIZE,
                   "plugins.%.100s.fetch_session_bytes_max", host->instance);
    struct pool_limits limits = {
        .resource = "fetch_session_bytes",
        .what = "bytes of fetch sessions",
        .total_option = listener->fetch_session_option,
        .total = pool_total(host, POOL_FETCH_SESSIONS, listener->conf->fetch_session_bytes_max)};
    pool_init_shared(&listener->fetch_sessions, host, &limits);
}

static int create(const struct sti_host *host, const void *options, void **self,
                  struct sti_err *err)
{
    const struct kafka_conf *conf = options;

    *self = NULL;
    if (conf->advertised_host != NULL && !is_reachable(conf->advertised_host)) {
        return sti_err_set(err, STI_E_CONFIG,
                           "advertised_host = \"%.80s\": give one name or address that clients can "
                           "connect to, without a protocol; the port belongs in advertised_port",
                           conf->advertised_host);
    }

    struct kafka_listener *listener = xcalloc(1, sizeof *listener);
    listener->host = host;
    listener->conf = conf;
    pthread_mutex_init(&listener->conns_mu, NULL);
    fair_queue_init_cpu(&listener->fair_queue, host);
    net_unread_init(&listener->unread, host, (uint64_t)conf->unread_bytes_per_client_max);
    net_memory_init(&listener->memory, host, conf->memory_bytes_max);
    fetch_sessions_init(listener);
    listener->work = xcheck(sti_work_new());
    listener->loops = cores_poller_threads(conf->poller_threads);
    listener->read_areas = xmalloc((size_t)listener->loops * KAFKA_READ_BYTES);

    int rc = tls_new(host, &conf->tls, TLS_PORT_TCP, &listener->tls, err);
    if (rc != STI_OK) {
        destroy(listener);
        return rc;
    }

    *self = listener;
    return STI_OK;
}

static uint32_t offers(void *self)
{
    return net_listener_offers(&((struct kafka_listener *)self)->conf->tls);
}

static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    struct kafka_listener *listener = self;

    out->port = atomic_load(&listener->advertised_port);
    bool dialed = out->port != 0 && listener->advertise_local;
    out->host = dialed ? "" : listener->advertised_host;
    return out->port != 0 ? STI_OK
                          : sti_err_set(err, STI_E_PRECONDITION, "%s has not started",
                                        listener->host->instance);
}

static void on_auth(void *arg, const struct sti_binding *binding)
{
    struct kafka_listener *listener = arg;
    listener->auth = true;
    listener->oauth |= (binding->vtable->caps & STI_AUTH_MANAGED) == 0;
}

static void on_identity(void *arg, const struct sti_binding *binding)
{
    struct kafka_listener *listener = arg;
    listener->oauth |= (binding->vtable->caps & STI_IDENTITY_TOKENS) != 0;
}

static int listen_for_clients(struct kafka_listener *listener, int *port, struct sti_err *err)
{
    const struct kafka_conf *conf = listener->conf;
    struct net_conf net = {
        .thread_name = "kafka",
        .loops = listener->loops,
        .connections_per_address_max = (uint32_t)conf->connections_per_address_max,
        .memory_bytes_max = listener->memory.clients.limits.total,
        .connection_bytes_max = net_connection_bytes_max(listener->host, conf->memory_bytes_max),
        .buffer_bytes_max = kafka_request_part(listener),
        .idle_ms = (uint32_t)conf->connection_idle_ms,
        .stall_ms = (uint32_t)conf->stall_timeout_ms,
        .gather_us = (uint32_t)conf->gather_us,
        .broker = &listener->broker,
        .authenticates = listener->auth,
        .handshake_ms = (uint32_t)conf->stall_timeout_ms,
        .tls = listener->tls};

    net_listener_limit(listener->host, conf->connections_max, &net);
    int rc = net_new(listener->host, &net, &kafka_protocol, listener, &listener->net, err);
    if (rc != STI_OK) {
        return rc;
    }

    return net_listen(listener->net, conf->host, port, err);
}

static int start(void *self, struct sti_err *err)
{
    struct kafka_listener *listener = self;
    const struct sti_host *host = listener->host;
    const struct kafka_conf *conf = listener->conf;
    char address[KAFKA_HOST_SIZE + 16];
    int port = (int)conf->port;

    host->each(host->ctx, STI_AUTH_ID, on_auth, listener);
    host->each(host->ctx, STI_IDENTITY_ID, on_identity, listener);
    host->random(host->ctx, &listener->connection_base, sizeof listener->connection_base);
    listener->advertise_local =
        !address_advertised_host(listener->advertised_host, sizeof listener->advertised_host,
                                 conf->advertised_host, net_listener_host(conf->host, &conf->tls));
    kafka_metrics_init(listener);

    int rc = host->bind(host->ctx, STI_BROKER_ID, NULL, STI_BROKER_MAJOR, STI_BROKER_MINOR_MIN,
                        &listener->broker, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = listen_for_clients(listener, &port, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* With port 0, the real port is known only now. */
    int advertised = conf->advertised_port > 0 ? (int)conf->advertised_port : port;
    atomic_store(&listener->advertised_port, advertised);
    kafka_metrics_publish(listener);
    tls_start(listener->tls);
    address_format(address, sizeof address, localhost_numeric(conf->host), port);
    host->announce(host->ctx, address);
    sti_log(host, STI_LOG_INFO, "listening", "ready for Kafka clients",
            STI_F_STR("address", address), STI_F_STR("advertised_host", listener->advertised_host),
            STI_F_INT("advertised_port", advertised),
            STI_F_BOOL("advertised_as_dialed", listener->advertise_local));
    return STI_OK;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct kafka_listener *listener = self;
    return tls_reload(listener->tls, &((const struct kafka_conf *)conf)->tls, err);
}

/* The protocol cannot announce a shutdown. Each connection closes after its last response, which
 * makes the client ask another node. */
static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct kafka_listener *listener = self;
    return net_port_drain(listener->net, deadline_ms, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct kafka_listener *listener = self;
    tls_stop(listener->tls);
    kafka_metrics_unpublish(listener);

    int rc = net_stop(listener->net, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* A request can outlive its connection. */
    return sti_work_wait(listener->work, deadline_ms, err);
}

#define INT(name, ...) STI_OPTION_INT(struct kafka_conf, #name, name, __VA_ARGS__)

static const struct sti_option *const options[] = {
    NET_HOST_OPTION_ROW(struct kafka_conf),
    INT(port, "9092", 0, 65535, NULL, "TCP port to listen on. 0: any free port."),
    STI_OPTION_STRING(struct kafka_conf, "advertised_host", advertised_host, NULL, 0, 250,
                      "Host name that clients are told to connect to. Default: `host`. If that is "
                      "0.0.0.0, a single node uses the local address of the connection, and a node "
                      "of a cluster the name of the machine."),
    INT(advertised_port, "0", 0, 65535, NULL,
        "Port that clients are told to connect to. 0: the port of the listener."),
    INT(poller_threads, "0", 0, 64, NULL, CORES_POLLER_THREADS_HELP),
    INT(gather_us, "500", 0, 10000, "us", NET_GATHER_HELP),
    INT(max_message_bytes, "100M", 65536, 1 << 30, "bytes",
        "Limit on the size of a request, like Kafka's socket.request.max.bytes. A batch that "
        "exceeds it, or that the node has no memory for, is refused with MESSAGE_TOO_LARGE. Any "
        "other larger request closes its connection."),
    INT(fetch_response_bytes_max, "64M", 1024, 1 << 30, "bytes",
        "Limit on the bytes of records in one Fetch response. The first batch is returned even if "
        "it is larger."),
    INT(fetch_session_bytes_max, "-1", -1, INT64_C(1) << 40, "bytes",
        "Memory for fetch sessions, about 1.3 KB for each partition of a consumer. Beyond it, "
        "consumers are served without a session, which costs more CPU time. 0: no "
        "limit." POOL_DEFAULT_HELP),
    INT(requests_per_connection_max, "128", 1, 65536, NULL,
        "Limit on the requests in flight on one connection. At the limit, the node stops reading "
        "from the connection until a response has been sent."),
    INT(memory_bytes_max, "-1", -1, INT64_C(1) << 40, "bytes",
        "Memory for requests and for responses other than stored batches. The requests of "
        "one connection may use an eighth of it, by default at most 128M. When it is used "
        "up, requests wait. 0: no limit." POOL_DEFAULT_HELP),
    INT(unread_bytes_per_client_max, "128M", 0, INT64_C(1) << 40, "bytes",
        "Limit on the bytes of fetched records that one client has not read yet. Beyond "
        "half of it, its Fetch requests return less, down to one batch. Beyond all of it, "
        "they return no records. It does not grow with the machine, because more unread "
        "bytes do not make a slow reader faster. 0: no limit."),
    NET_CONNECTIONS_OPTION_ROWS(struct kafka_conf),
    INT(connection_idle_ms, "600000", 0, 86400000, "ms",
        "A connection without requests for this long is closed; clients reconnect by themselves. "
        "0: never."),
    INT(stall_timeout_ms, "30000", 0, 86400000, "ms",
        "A connection is closed if a request stops arriving, a complete request waits for "
        "memory, or a response is not read, for this long. A new connection has the same "
        "time to authenticate and send its first request. The default is the "
        "request.timeout.ms of Kafka's clients. 0: never."),
    INT(reauthentication_ms, "0", 0, 2592000000, "ms",
        "A client that has used SASL must log in again within this time, or its connection closes "
        "at its next request. 0: never. A new password closes connections in any case."),
    TLS_CLIENT_OPTION_ROWS(struct kafka_conf),
    NULL};

static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                         .major = STI_TRANSPORT_MAJOR,
                                                         .minor = STI_TRANSPORT_MINOR,
                                                         .id = STI_TRANSPORT_ID},
                                               .endpoint = endpoint,
                                               .offers = offers,
                                               .disconnect = kafka_disconnect_waiting};
static const struct sti_iface *const provides[] = {&transport.iface, NULL};

static const struct sti_requirement need_broker = {.struct_size = sizeof need_broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR_MIN,
                                                   .iface = STI_BROKER_ID};
static const struct sti_requirement *const needs[] = {&need_broker, NULL};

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
    .abi_minor = 1,
    .flags = STI_PLUGIN_RESIDENT | STI_PLUGIN_LIVE,
    .name = "transport_kafka",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "The Kafka protocol, for unmodified Kafka clients and tools.",
    .options = options,
    .conf_size = sizeof(struct kafka_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
