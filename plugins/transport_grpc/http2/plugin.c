/* plugin.c -- transport_http2: the gRPC services of the node on the project's own HTTP/2 layer.
 *
 * It connects the events of lib/http2 with the services (../api), and their
 * requests with the functions of lib/http2.
 */
#include <stdlib.h>

#include "../api/plugin.h"
#include "lib/tls/options.h"
#include "streamit/metrics.h"

struct conf {
    struct gsv_conf gsv; /* first */
    int64_t stall_timeout_ms;
};

enum refusal { TOO_MANY, TOO_MANY_OF_ADDRESS, EVICTED, SENT_AWAY, STALLED, REFUSALS };

struct listener {
    struct gsv *gsv; /* first: see gsv_provides */
    const struct sti_host *host;
    const struct conf *conf;
    struct h2_conf h2_conf;
    struct h2 *h2;
    bool listening;
    struct sti_collector collector;
    struct sti_metric *connections, *held_bytes, *closed[REFUSALS];
    uint64_t told[REFUSALS]; /* what the counters say */
};

struct call {
    struct gsv_rpc rpc; /* first */
    struct h2_call *h2;
};

/* ---- what the services ask for --------------------------------------------------------------- */

static struct h2_call *h2_of(struct gsv_rpc *rpc)
{
    return ((struct call *)(void *)rpc)->h2;
}

static void wire_read(struct gsv_rpc *rpc)
{
    h2_call_read(h2_of(rpc));
}

static void wire_limit(struct gsv_rpc *rpc, uint64_t bytes)
{
    h2_call_set_message_max(h2_of(rpc), bytes);
}

static void wire_open(struct gsv_rpc *rpc)
{
    h2_call_open(h2_of(rpc));
}

static int wire_send(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count)
{
    return h2_call_send(h2_of(rpc), slices, count);
}

static int wire_finish(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count,
                       const struct h2_status *status)
{
    return h2_call_finish(h2_of(rpc), slices, count, status);
}

static void wire_cut(struct gsv_rpc *rpc, const struct h2_status *status)
{
    h2_call_cut(h2_of(rpc), status);
}

static void on_later(struct h2_call *h2)
{
    gsv_later(h2_call_user(h2));
}

static bool wire_later(struct gsv_rpc *rpc)
{
    return h2_call_later(h2_of(rpc), on_later);
}

static bool wire_take(struct gsv_rpc *rpc, uint64_t bytes)
{
    return h2_take(h2_of(rpc), bytes);
}

static void wire_give(struct gsv_rpc *rpc, uint64_t bytes)
{
    h2_give(h2_of(rpc), bytes);
}

static void wire_free(struct gsv_rpc *rpc)
{
    h2_call_unref(h2_of(rpc));
    free(rpc);
}

static const struct gsv_wire wire = {.read = wire_read,
                                     .open = wire_open,
                                     .limit = wire_limit,
                                     .send = wire_send,
                                     .finish = wire_finish,
                                     .cut = wire_cut,
                                     .later = wire_later,
                                     .take = wire_take,
                                     .give = wire_give,
                                     .free = wire_free,
                                     .files = true,
                                     .tells_gone = true};

/* ---- what the layer tells -------------------------------------------------------------------- */

static void on_begin(void *ctx, struct h2_call *h2, const struct h2_request *request)
{
    struct listener *l = ctx;
    struct call *call = calloc(1, sizeof *call);
    h2_call_set_user(h2, call);
    if (call == NULL) {
        h2_call_cut(h2, &(struct h2_status){.code = H2_GRPC_RESOURCE_EXHAUSTED,
                                            .message = "NO_MEMORY: out of memory for a call"});
        return;
    }
    h2_call_ref(h2);
    call->h2 = h2;
    gsv_begin(l->gsv, &call->rpc, request);
}

static void on_received(struct h2_call *h2, struct sti_slice *message)
{
    gsv_received(h2_call_user(h2), message, message == NULL ? 0 : 1);
}

static void on_sent(struct h2_call *h2)
{
    gsv_sent(h2_call_user(h2));
}

static void on_closed(struct h2_call *h2, const struct h2_status *status)
{
    (void)status;
    if (h2_call_user(h2) != NULL) {
        gsv_closed(h2_call_user(h2));
    }
}

static void on_gone(void *ctx, uint64_t connection)
{
    gsv_gone(((struct listener *)ctx)->gsv, connection);
}

static const struct h2_events events = {.begin = on_begin,
                                        .received = on_received,
                                        .sent = on_sent,
                                        .closed = on_closed,
                                        .gone = on_gone};

/* ---- figures --------------------------------------------------------------------------------- */

static void collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg)
{
    struct listener *l =
        (struct listener *)(void *)((char *)collector - offsetof(struct listener, collector));
    struct h2_figures f;
    (void)visitor;
    (void)arg;
    h2_figures(l->h2, &f);
    const uint64_t now[REFUSALS] = {[TOO_MANY] = f.net.refused_total,
                                    [TOO_MANY_OF_ADDRESS] = f.net.refused_address_total,
                                    [EVICTED] = f.net.evicted_total,
                                    [SENT_AWAY] = f.sent_away_total,
                                    [STALLED] = f.net.stalled_total};
    sti_metric_set(l->connections, f.net.connections);
    sti_metric_set(l->held_bytes, f.net.held_bytes);
    for (int i = 0; i < REFUSALS; i++) {
        sti_metric_add(l->closed[i], now[i] - l->told[i]);
        l->told[i] = now[i];
    }
}

#define REFUSED_HELP "Connections closed, and calls on new connections refused, because of a limit."
#define ENDED_HELP   "Connections and calls that the node closed to protect other clients."

static void metrics_init(struct listener *l)
{
    static const struct {
        const char *name, *label, *help;
    } counters[REFUSALS] = {
        [TOO_MANY] = {"streamit_grpc_connections_refused_total", "limit=\"connections_max\"",
                      REFUSED_HELP},
        [TOO_MANY_OF_ADDRESS] = {"streamit_grpc_connections_refused_total",
                                 "limit=\"connections_per_address_max\"", REFUSED_HELP},
        [EVICTED] = {"streamit_grpc_ended_total", "reason=\"idlest\"", ENDED_HELP},
        [SENT_AWAY] = {"streamit_grpc_ended_total", "reason=\"abuse\"", ENDED_HELP},
        [STALLED] = {"streamit_grpc_ended_total", "reason=\"stalled\"", ENDED_HELP}};
    const struct sti_host *host = l->host;
    const char *labels = gsv_labels(l->gsv);
    l->connections = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_grpc_connections", labels,
                                  "Open connections when last counted.");
    l->held_bytes = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_grpc_memory_bytes", labels,
                                 "Memory used for incoming messages and for responses made of "
                                 "decoded records; limited by memory_bytes_max.");
    for (int i = 0; i < REFUSALS; i++) {
        char text[256];
        (void)snprintf(text, sizeof text, "%s,%s", labels, counters[i].label);
        l->closed[i] =
            host->metric(host->ctx, STI_METRIC_COUNTER, counters[i].name, text, counters[i].help);
    }
    l->collector.collect = collect;
    host->collector_add(host->ctx, &l->collector);
}

/* ---- the plugin ------------------------------------------------------------------------------ */

enum {
    SHARES = 8, /* one connection gets this part of the memory for messages */
    /* So far beyond what is taken, a request is still read, and refused with an error of ours. */
    REFUSED_BYTES = 8 << 20
};

static uint32_t narrow(int64_t value)
{
    return value > UINT32_MAX ? UINT32_MAX : (uint32_t)value;
}

static void conf_fill(struct h2_conf *out, const struct conf *conf)
{
    const struct gsv_conf *gsv = &conf->gsv;
    *out = (struct h2_conf){
        .net.thread_name = "grpc",
        .net.loops = narrow(gsv->poller_threads),
        .net.connections_per_address_max = narrow(gsv->connections_per_address_max),
        .calls_per_connection_max = narrow(gsv->max_concurrent_streams),
        .message_bytes_max = (uint64_t)gsv->max_message_bytes + GSV_MESSAGE_SLACK_BYTES,
        .message_beyond_bytes = REFUSED_BYTES,
        .net.memory_bytes_max = (uint64_t)gsv->memory_bytes_max,
        .net.connection_bytes_max = (uint64_t)gsv->memory_bytes_max / SHARES,
        .keepalive_ms = narrow(gsv->keepalive_ms),
        .keepalive_timeout_ms = narrow(gsv->keepalive_timeout_ms),
        .keepalive_min_interval_ms = narrow(gsv->keepalive_min_interval_ms),
        .net.idle_ms = narrow(gsv->connection_idle_ms),
        .net.stall_ms = narrow(conf->stall_timeout_ms),
        .net.handshake_ms = narrow(conf->stall_timeout_ms)};
}

static void destroy(void *self)
{
    struct listener *l = self;
    if (l->h2 != NULL) {
        h2_free(l->h2);
    }
    tls_free(l->h2_conf.net.tls);
    gsv_free(l->gsv);
    free(l);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct listener *l = calloc(1, sizeof *l);
    *self = NULL;
    if (l == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a listener");
    }
    l->host = host;
    l->conf = conf;
    conf_fill(&l->h2_conf, l->conf);
    int rc = tls_new(host, &l->conf->gsv.tls, TLS_PORT_GRPC, &l->h2_conf.net.tls, err);
    rc = rc == STI_OK ? gsv_new(host, &l->conf->gsv, &wire, &l->gsv, err) : rc;
    if (rc != STI_OK) {
        tls_free(l->h2_conf.net.tls);
        free(l);
        return rc;
    }
    *self = l;
    return STI_OK;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct listener *l = self;
    return tls_reload(l->h2_conf.net.tls, &((const struct conf *)conf)->gsv.tls, err);
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct listener *l = self;
    tls_stop(l->h2_conf.net.tls);
    gsv_end(l->gsv);
    int rc = h2_stop(l->h2, deadline_ms, err);
    if (rc == STI_OK) {
        rc = gsv_wait(l->gsv, deadline_ms, err);
    }
    if (rc == STI_OK && l->listening) {
        l->listening = false;
        l->host->collector_remove(l->host->ctx, &l->collector);
    }
    return rc;
}

static int start(void *self, struct sti_err *err)
{
    struct listener *l = self;
    int port = (int)l->conf->gsv.port;
    int rc = gsv_start(l->gsv, err);
    if (rc == STI_OK) {
        l->h2_conf.net.connections_max = gsv_connections_max(l->gsv);
        rc = h2_new(l->host, &l->h2_conf, &events, l, &l->h2, err);
    }
    if (rc == STI_OK) {
        rc = h2_listen(l->h2, l->conf->gsv.host, &port, err);
    }
    if (rc == STI_OK) {
        metrics_init(l);
        tls_start(l->h2_conf.net.tls);
        l->listening = true;
        gsv_listening(l->gsv, port);
    }
    return rc;
}

static const struct sti_option *const options[] = {
    GSV_OPTION_ROWS(struct gsv_conf),
    OPTION_INT(struct conf, "stall_timeout_ms", stall_timeout_ms, "30000", 0, 86400000, "ms",
               "A call ends if its request is incomplete, or its response is not read by the "
               "client, and nothing moves for this long. A new connection without a call is closed "
               "after the same time. 0: never."),
    TLS_CLIENT_OPTION_ROWS(struct gsv_conf), NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof life,
                                          .create = create,
                                          .start = start,
                                          .reload = reload,
                                          .drain = gsv_drain,
                                          .stop = stop,
                                          .destroy = destroy};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = STI_ABI_MINOR,
    .flags = STI_PLUGIN_RESIDENT,
    .name = "transport_http2",
    .version = "0.1.0",
    .license = "Apache-2.0",
    .summary = "The public API over gRPC, with health checks and reflection.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = gsv_provides,
    .needs = gsv_needs,
    .life = &life};
