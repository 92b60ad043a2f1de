/* plugin.c -- transport_grpc: the gRPC services of the node on lib/http2.
 *
 * The callbacks of lib/http2 are forwarded to the services (../api), and the requests of the
 * services to lib/http2.
 */
#include <stdlib.h>

#include "../api/plugin.h"
#include "lib/base/cores.h"
#include "lib/base/xalloc.h"
#include "lib/tls/options.h"
#include "streamit/metrics.h"
#include "streamit/minmax.h"

struct conf {
    struct rpc_conf api; /* must be first */
    int64_t stall_timeout_ms, gather_us;
};

enum close_reason { TOO_MANY, TOO_MANY_OF_ADDRESS, EVICTED, ABUSE, STALLED, CLOSE_REASONS };

struct listener {
    struct rpc_api *api; /* must be first: see rpc_provides */
    const struct sti_host *host;
    const struct conf *conf;
    struct h2_conf h2_conf;
    struct h2 *h2;
    bool listening;
    struct sti_collector collector;
    struct sti_metric *connections, *held_bytes, *closed[CLOSE_REASONS];
    uint64_t reported[CLOSE_REASONS]; /* the values already added to `closed` */
};

/* A call in lib/http2 and nghttp2, its status, and a tiny response. */
enum { H2_CALL_BYTES = 2048 };

struct call {
    struct rpc_call rpc; /* must be first */
    struct h2_call *h2;
};

/* ---- requests of the services ---------------------------------------------------------------- */

static struct h2_call *h2_of(struct rpc_call *rpc)
{
    return STI_CONTAINER_OF(rpc, struct call, rpc)->h2;
}

static void wire_read(struct rpc_call *rpc)
{
    h2_call_read(h2_of(rpc));
}

static void wire_dismiss(struct rpc_call *rpc, uint64_t age_us)
{
    h2_call_dismiss(h2_of(rpc), age_us);
}

static void wire_limit(struct rpc_call *rpc, uint64_t bytes)
{
    h2_call_set_message_max(h2_of(rpc), bytes);
}

static void wire_open(struct rpc_call *rpc)
{
    h2_call_open(h2_of(rpc));
}

static int wire_send(struct rpc_call *rpc, struct sti_slice *slices, size_t count)
{
    return h2_call_send(h2_of(rpc), slices, count);
}

static int wire_finish(struct rpc_call *rpc, struct sti_slice *slices, size_t count,
                       const struct h2_status *status)
{
    return h2_call_finish(h2_of(rpc), slices, count, status);
}

static void wire_cut(struct rpc_call *rpc, const struct h2_status *status)
{
    h2_call_abort(h2_of(rpc), status);
}

static void on_deferred(struct h2_call *h2)
{
    rpc_later(h2_call_user(h2));
}

static bool wire_later(struct rpc_call *rpc)
{
    return h2_call_defer(h2_of(rpc), on_deferred);
}

static void wire_charge(struct rpc_call *rpc, struct pool_account *account, uint64_t key)
{
    h2_call_set_account(h2_of(rpc), account, key);
}

static struct pool_account *wire_last_account(struct rpc_call *rpc, uint64_t key)
{
    return h2_call_last_account(h2_of(rpc), key);
}

static void wire_free(struct rpc_call *rpc)
{
    h2_call_unref(h2_of(rpc));
    free(rpc);
}

static const struct rpc_wire wire = {.read = wire_read,
                                     .open = wire_open,
                                     .limit = wire_limit,
                                     .dismiss = wire_dismiss,
                                     .send = wire_send,
                                     .finish = wire_finish,
                                     .cut = wire_cut,
                                     .later = wire_later,
                                     .charge = wire_charge,
                                     .last_account = wire_last_account,
                                     .call_bytes = sizeof(struct call) + H2_CALL_BYTES,
                                     .free = wire_free,
                                     .files = true,
                                     .reports_disconnect = true,
                                     .reports_lingering = true};

/* ---- callbacks of lib/http2 ------------------------------------------------------------------ */

static void on_begin(void *ctx, struct h2_call *h2, const struct h2_request *request)
{
    struct listener *listener = ctx;

    struct call *call = xcalloc(1, sizeof *call);
    h2_call_set_user(h2, call);
    h2_call_ref(h2); /* until wire_free: the broker may have the call after it is closed */
    call->h2 = h2;
    rpc_begin(listener->api, &call->rpc, request);

    /* A call that was refused, or needs no credentials, has no principal and says nothing about who
     * uses the connection. */
    const char *principal = call->rpc.request.principal;
    if (principal != NULL && principal[0] != '\0') {
        h2_call_set_requester(h2, &call->rpc.request);
        h2_call_set_client(h2, call->rpc.client_key);
    }
}

static void on_received(struct h2_call *h2, struct sti_slice *message)
{
    struct rpc_call *rpc = h2_call_user(h2);

    h2_call_set_requester(h2, &rpc->request);
    if (message != NULL && rpc_may_gather(rpc)) {
        h2_call_count_request(h2);
    }
    rpc_received(rpc, message, message == NULL ? 0 : 1);
}

static void on_sent(struct h2_call *h2)
{
    struct rpc_call *rpc = h2_call_user(h2);
    h2_call_set_requester(h2, &rpc->request);
    rpc_sent(rpc);
}

static void on_throttled(struct h2_call *h2, const struct sti_err *err)
{
    rpc_throttled(h2_call_user(h2), err);
}

static void on_lingers(struct h2_call *h2)
{
    rpc_lingers(h2_call_user(h2));
}

static void on_closed(struct h2_call *h2, const struct h2_status *status)
{
    (void)status;
    rpc_closed(h2_call_user(h2));
}

static void on_disconnected(void *ctx, uint64_t connection, struct sti_usage **usage)
{
    struct listener *listener = ctx;

    net_usage_keep(rpc_broker_binding(listener->api), usage, NULL);
    rpc_connection_closed(listener->api, connection);
}

static const struct h2_events events = {.begin = on_begin,
                                        .received = on_received,
                                        .sent = on_sent,
                                        .closed = on_closed,
                                        .throttled = on_throttled,
                                        .lingers = on_lingers,
                                        .disconnected = on_disconnected};

/* ---- metrics --------------------------------------------------------------------------------- */

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct listener *listener = STI_CONTAINER_OF(collector, struct listener, collector);
    struct h2_stats stats;
    (void)visitor;
    (void)arg;

    h2_stats(listener->h2, &stats);
    const uint64_t now[CLOSE_REASONS] = {[TOO_MANY] = stats.net.refused_total,
                                         [TOO_MANY_OF_ADDRESS] = stats.net.refused_address_total,
                                         [EVICTED] = stats.net.evicted_total,
                                         [ABUSE] = stats.abuse_total,
                                         [STALLED] = stats.net.stalled_total};
    sti_metric_set(listener->connections, stats.net.connections);
    sti_metric_set(listener->held_bytes, rpc_memory_bytes(listener->api));

    /* Add the difference: after a reload, the counters continue from an earlier instance. */
    for (int i = 0; i < CLOSE_REASONS; i++) {
        sti_metric_add(listener->closed[i], now[i] - listener->reported[i]);
        listener->reported[i] = now[i];
    }
}

#define REFUSED_HELP "Connections closed, and calls on new connections refused, because of a limit."
#define ENDED_HELP   "Connections and calls that the node closed to protect other clients."

static void metrics_init(struct listener *listener)
{
    static const struct {
        const char *name, *label, *help;
    } counters[CLOSE_REASONS] = {
        [TOO_MANY] = {"streamit_grpc_connections_refused_total", "limit=\"connections_max\"",
                      REFUSED_HELP},
        [TOO_MANY_OF_ADDRESS] = {"streamit_grpc_connections_refused_total",
                                 "limit=\"connections_per_address_max\"", REFUSED_HELP},
        [EVICTED] = {"streamit_grpc_ended_total", "reason=\"idlest\"", ENDED_HELP},
        [ABUSE] = {"streamit_grpc_ended_total", "reason=\"abuse\"", ENDED_HELP},
        [STALLED] = {"streamit_grpc_ended_total", "reason=\"stalled\"", ENDED_HELP}};
    const struct sti_host *host = listener->host;
    const char *labels = rpc_labels(listener->api);

    listener->connections = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_grpc_connections",
                                         labels, "Open connections when last counted.");
    listener->held_bytes =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_grpc_memory_bytes", labels,
                     "Memory used for calls and their messages; see memory_bytes_max.");

    for (int i = 0; i < CLOSE_REASONS; i++) {
        char text[256];
        (void)snprintf(text, sizeof text, "%s,%s", labels, counters[i].label);
        listener->closed[i] =
            host->metric(host->ctx, STI_METRIC_COUNTER, counters[i].name, text, counters[i].help);
    }

    listener->collector.collect = collect;
    host->collector_add(host->ctx, &listener->collector);
}

/* ---- the plugin ------------------------------------------------------------------------------ */

enum {
    BACKLOG_PART = 16, /* of memory_bytes_max, in addition, for the backlogs of all connections */
    BACKLOG_BYTES_MIN = 8 << 20,
    /* A request that exceeds the size limit by up to this much is still read, so that the services
     * can refuse it with their own error. */
    SLACK_BYTES = 8 << 20
};

static uint32_t clamp_u32(int64_t value)
{
    return value > UINT32_MAX ? UINT32_MAX : (uint32_t)value;
}

static void conf_fill(struct h2_conf *out, const struct sti_host *host, const struct conf *conf)
{
    const struct rpc_conf *api = &conf->api;
    uint64_t total = pool_total(host, POOL_REQUESTS, api->memory_bytes_max);

    *out = (struct h2_conf){
        .net.thread_name = "grpc",
        .net.loops = cores_poller_threads(api->poller_threads),
        .net.connections_per_address_max = clamp_u32(api->connections_per_address_max),
        .calls_per_connection_max = clamp_u32(api->max_concurrent_streams),
        .message_bytes_max = rpc_message_bytes_max(host, api) + RPC_MESSAGE_SLACK_BYTES,
        .message_option = "max_message_bytes of the gRPC listener",
        .message_slack_bytes = SLACK_BYTES,
        .backlog_bytes_max = total == 0 ? 0 : MAX(total / BACKLOG_PART, BACKLOG_BYTES_MIN),
        .net.memory_bytes_max = total,
        .net.connection_bytes_max = net_connection_bytes_max(host, api->memory_bytes_max),
        .keepalive_ms = clamp_u32(api->keepalive_ms),
        .keepalive_timeout_ms = clamp_u32(api->keepalive_timeout_ms),
        .keepalive_min_interval_ms = clamp_u32(api->keepalive_min_interval_ms),
        .net.gather_us = clamp_u32(conf->gather_us),
        .net.idle_ms = clamp_u32(api->connection_idle_ms),
        .net.stall_ms = clamp_u32(conf->stall_timeout_ms),
        .net.handshake_ms = clamp_u32(conf->stall_timeout_ms)};
}

static void destroy(void *self)
{
    struct listener *listener = self;
    if (listener->h2 != NULL) {
        h2_free(listener->h2);
    }

    tls_free(listener->h2_conf.net.tls);
    rpc_free(listener->api);
    free(listener);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    *self = NULL;

    struct listener *listener = xcalloc(1, sizeof *listener);
    listener->host = host;
    listener->conf = conf;
    conf_fill(&listener->h2_conf, host, listener->conf);

    int rc =
        tls_new(host, &listener->conf->api.tls, TLS_PORT_GRPC, &listener->h2_conf.net.tls, err);
    if (rc != STI_OK) {
        goto fail;
    }

    listener->api = rpc_new(host, &listener->conf->api, &wire);

    *self = listener;
    return STI_OK;

fail:
    tls_free(listener->h2_conf.net.tls);
    free(listener);
    return rc;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct listener *listener = self;
    return tls_reload(listener->h2_conf.net.tls, &((const struct conf *)conf)->api.tls, err);
}

/* After a reload, calls are refused only when no client sends them here any more. */
static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct listener *listener = self;
    if (listener->host->node_state(listener->host->ctx) == STI_NODE_READY) {
        h2_hand_over(listener->h2, deadline_ms / 2);
    }
    return rpc_drain(self, deadline_ms, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct listener *listener = self;

    tls_stop(listener->h2_conf.net.tls);
    rpc_end(listener->api);

    int rc = h2_stop(listener->h2, deadline_ms / RPC_STOP_PART, NULL);
    if (rc != STI_OK) { /* the connections are being aborted, and that may take all the time */
        rc = h2_stop(listener->h2, deadline_ms, err);
    }
    if (rc != STI_OK) {
        return rc;
    }

    /* The connections are gone, but the broker may still have some of their calls. */
    rc = rpc_wait(listener->api, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (listener->listening) {
        listener->listening = false;
        listener->host->collector_remove(listener->host->ctx, &listener->collector);
        collect(&listener->collector, NULL, NULL); /* the metrics outlive the instance */
    }

    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct listener *listener = self;

    int rc = rpc_start(listener->api, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* conf_fill cannot set all of this: the broker and the auth plugin are known only now. */
    net_listener_limit(listener->host, listener->conf->api.connections_max, &listener->h2_conf.net);
    listener->h2_conf.net.authenticates = rpc_authenticates(listener->api);
    listener->h2_conf.net.broker = rpc_broker_binding(listener->api);
    rc = h2_new(listener->host, &listener->h2_conf, &events, listener, &listener->h2, err);
    if (rc != STI_OK) {
        return rc;
    }

    int port = (int)listener->conf->api.port; /* 0 is replaced by the port that the system picks */
    rc = h2_listen(listener->h2, listener->conf->api.host, &port, err);
    if (rc != STI_OK) {
        return rc;
    }

    metrics_init(listener);
    tls_start(listener->h2_conf.net.tls);
    listener->listening = true;
    rpc_listening(listener->api, port);
    return STI_OK;
}

static const struct sti_option *const options[] = {
    RPC_OPTION_ROWS(struct rpc_conf),
    STI_OPTION_INT(struct conf, "gather_us", gather_us, "500", 0, 10000, "us", NET_GATHER_HELP),
    STI_OPTION_INT(struct conf, "stall_timeout_ms", stall_timeout_ms, "30000", 0, 86400000, "ms",
                   "A call ends if its request is incomplete, or its response is not read by the "
                   "client, and nothing moves for this long. A new connection without a call is "
                   "closed after the same time. 0: never."),
    TLS_CLIENT_OPTION_ROWS(struct rpc_conf), NULL};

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
    .name = "transport_grpc",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "The public API over gRPC, with health checks and reflection.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = rpc_provides,
    .needs = rpc_needs,
    .life = &life};
