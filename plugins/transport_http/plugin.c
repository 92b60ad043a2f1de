/* plugin.c -- transport_http: the options, metrics and life of a listener for an HTTP handler. */
#include "lib/base/address.h"
#include "lib/base/xalloc.h"
#include "lib/net/net.h"
#include "lib/net/port.h"
#include "lib/tls/options.h"
#include "listener.h"
#include "streamit/minmax.h"
#include "streamit/transport.h"

enum {
    LABELS_SIZE = 256,
    CONNECTIONS_MAX = 1 << 20,
    LOCK_MS_MIN = 1000, /* a short deadline must not make a busy listener look stuck */
    FLUSH_MS = 500      /* for the refusals of a listener that has missed its deadline */
};

static void destroy(void *self)
{
    struct http_listener *listener = self;

    hash_table_fini(&listener->sessions);
    hash_table_fini(&listener->publishers);
    tls_free(listener->tls);
    net_memory_fini(&listener->memory);
    net_watchdog_fini(&listener->watchdog);
    pthread_mutex_destroy(&listener->worker.mu);
    pthread_mutex_destroy(&listener->mu);
    pthread_mutex_destroy(&listener->gate);
    free(listener);
}

static int options_check(const struct http_conf *conf, struct sti_err *err)
{
    for (size_t i = 0; i < conf->origins.count; i++) {
        if (!httpd_origin_is_valid(conf->origins.items[i])) {
            return sti_err_set(err, STI_E_CONFIG,
                               "origins: \"%.80s\" is not an origin: write it as in "
                               "\"https://app.example.com\", without a path or a default port",
                               conf->origins.items[i]);
        }
    }

    for (size_t i = 0; i < conf->host_names.count; i++) {
        if (!httpd_name_is_valid(conf->host_names.items[i])) {
            return sti_err_set(err, STI_E_CONFIG,
                               "host_names: \"%.80s\" is not a host name: write it as in "
                               "\"api.example.com\" or \"*.example.com\", without a scheme, a port "
                               "or a final dot",
                               conf->host_names.items[i]);
        }
    }

    if (conf->tls.mode == TLS_ACCEPT) {
        return sti_err_set(err, STI_E_CONFIG,
                           "tls = \"accept\": an HTTP port cannot serve TLS and plain connections "
                           "together. Set \"require\" or \"off\", or add a second listener");
    }
    if (conf->tls.mode == TLS_REQUIRE && MHD_is_feature_supported(MHD_FEATURE_TLS) != MHD_YES) {
        return sti_err_set(err, STI_E_CONFIG, "tls needs a libmicrohttpd that is built with HTTPS");
    }
    return STI_OK;
}

static int create(const struct sti_host *host, const void *options, void **self,
                  struct sti_err *err)
{
    const struct http_conf *conf = options;

    *self = NULL;
    int rc = options_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct http_listener *listener = xcalloc(1, sizeof *listener);
    listener->host = host;
    listener->conf = conf;
    host->random(host->ctx, listener->secret, sizeof listener->secret);
    pthread_mutex_init(&listener->gate, NULL);
    pthread_mutex_init(&listener->mu, NULL);
    pthread_mutex_init(&listener->worker.mu, NULL);
    net_memory_init(&listener->memory, host, conf->memory_bytes_max);
    net_watchdog_init(&listener->watchdog, host);

    rc = tls_new(host, &conf->tls, TLS_PORT_HTTP, &listener->tls, err);
    if (rc != STI_OK) {
        destroy(listener);
        return rc;
    }

    *self = listener;
    return STI_OK;
}

static int bind_all(struct http_listener *listener, struct sti_err *err)
{
    const struct sti_host *host = listener->host;
    struct sti_binding gateway, handler;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 1, &gateway, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = host->bind(host->ctx, STI_HTTP_ID, listener->conf->handler, STI_HTTP_MAJOR, 0, &handler,
                    err);
    if (rc != STI_OK) {
        return rc;
    }

    listener->gateway = sti_gateway_of(&gateway);
    listener->gateway_self = gateway.self;
    listener->handler = sti_http_of(&handler);
    listener->handler_self = handler.self;
    if (listener->handler->state_size > STI_HTTP_STATE_MAX) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED,
                           "the state_size of '%s' is %llu, expected at most %u: allocate the rest",
                           handler.name, (unsigned long long)listener->handler->state_size,
                           STI_HTTP_STATE_MAX);
    }
    return STI_OK;
}

static void metrics_init(struct http_listener *listener, struct httpd_limits *limits)
{
    const struct sti_host *host = listener->host;
    char labels[LABELS_SIZE];

    for (int i = 0; i < HTTP_STATUS_CLASSES; i++) {
        (void)snprintf(labels, sizeof labels, "listener=\"%s\",status=\"%dxx\"", host->instance,
                       i + 2);
        listener->responses[i] =
            host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_api_responses_total", labels,
                         "Responses of an HTTP handler and of its listener.");
    }

    (void)snprintf(labels, sizeof labels, "listener=\"%s\"", host->instance);
    listener->received_bytes =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_api_received_bytes_total",
                     labels, "Bytes of the request bodies of an HTTP handler.");
    listener->sent_bytes =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_api_sent_bytes_total", labels,
                     "Bytes of the response bodies of an HTTP handler.");
    limits->open = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_http_api_connections",
                                labels, "Open connections of an HTTP handler.");
    limits->cut =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_http_api_cut_total", labels,
                     "Connections of an HTTP handler that were closed after a timeout, or to make "
                     "room for others.");
}

static int listen_for_clients(struct http_listener *listener, struct sti_err *err)
{
    const struct http_conf *conf = listener->conf;
    struct net_conf share = {0};
    char section[HTTPD_OPTION_SIZE];

    (void)snprintf(section, sizeof section, "plugins.%s", listener->host->instance);
    struct httpd_conf http = {
        .address = conf->host[0] == '\0' ? "0.0.0.0" : conf->host,
        .port = (uint16_t)conf->port,
        .host_names = conf->host_names,
        .tls = listener->tls,
        .tls_refusal =
            "HTTP/1.1 400 Bad Request\r\nConnection: close\r\n"
            "Content-Type: application/json\r\nContent-Length: 68\r\n\r\n"
            "{\"error_code\":400,\"message\":\"this port requires TLS: use https://\"}\n",
        .limits = {.section = section,
                   .per_address_max = (uint32_t)conf->connections_per_address_max,
                   .stall_ms = (uint32_t)conf->stall_timeout_ms,
                   .idle_ms = (uint32_t)conf->connection_idle_ms},
        .callbacks = http_callbacks,
        .arg = listener};
    metrics_init(listener, &http.limits);

    /* Other listeners cannot close these connections to make room, so they keep one half. */
    net_listener_limit(listener->host, conf->connections_max, &share);
    http.limits.shared = share.descriptors.connections;
    http.limits.shared_max = share.all_connections_max;
    http.limits.connections_max = share.connections_max;
    if (conf->connections_max < 0) {
        http.limits.connections_max = howmany(share.connections_max, 2);
    } else if (conf->connections_max == 0) {
        http.limits.connections_max = CONNECTIONS_MAX;
    }
    http.suspended_max = http.limits.connections_max / 8;

    return httpd_start(&listener->http, listener->host, &http, err);
}

static int start(void *self, struct sti_err *err)
{
    struct http_listener *listener = self;
    const struct sti_host *host = listener->host;
    const struct http_conf *conf = listener->conf;

    int rc = bind_all(listener, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = http_worker_start(listener, err);
    if (rc != STI_OK) {
        return rc;
    }

    net_watchdog_start(&listener->watchdog, conf->handler, STI_HTTP_ID);
    rc = listen_for_clients(listener, err);
    if (rc != STI_OK) {
        http_worker_stop(listener);
        net_watchdog_stop(&listener->watchdog);
        return rc;
    }

    (void)address_advertised_host(listener->advertised_host, sizeof listener->advertised_host, NULL,
                                  net_listener_host(conf->host, &conf->tls));
    atomic_store(&listener->port, conf->advertised_port != 0 ? (uint16_t)conf->advertised_port
                                                             : listener->http.port);
    net_memory_publish(&listener->memory, host);
    tls_start(listener->tls);

    sti_log(host, STI_LOG_INFO, "listening", "ready for clients",
            STI_F_STR("address", listener->http.address), STI_F_STR("handler", conf->handler));
    return STI_OK;
}

static int reload(void *self, const void *conf, struct sti_err *err)
{
    struct http_listener *listener = self;
    return tls_reload(listener->tls, &((const struct http_conf *)conf)->tls, err);
}

/* As http_lock, unless a callback of the handler keeps it past the deadline.
 * @return STI_OK, STI_E_TIMED_OUT */
static int lock_in_time(struct http_listener *listener, uint32_t deadline_ms, struct sti_err *err)
{
    int64_t until_ms = sti_now_ms(listener->host) + MAX(deadline_ms, (uint32_t)LOCK_MS_MIN);
    const struct timespec until = {.tv_sec = until_ms / 1000, .tv_nsec = until_ms % 1000 * 1000000};

    int failed = pthread_mutex_timedlock(&listener->gate, &until);
    if (failed == 0) {
        failed = pthread_mutex_timedlock(&listener->mu, &until);
        pthread_mutex_unlock(&listener->gate);
    }

    if (failed != 0) {
        return sti_err_set(err, STI_E_TIMED_OUT, "a callback of %s has not returned",
                           listener->conf->handler);
    }
    return STI_OK;
}

static int drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct http_listener *listener = self;
    bool is_replaced = listener->host->node_state(listener->host->ctx) == STI_NODE_READY;

    int rc = lock_in_time(listener, deadline_ms / 4, err);
    if (rc != STI_OK) {
        httpd_hand_over(&listener->http, 0, 0);
        return rc;
    }

    /* A long poll or a stream ends now, and its client asks the successor or another node. */
    listener->is_draining = true;
    listener->http.handing_over = true;
    LIST_FOR_EACH_SAFE (request, &listener->waiting, struct http_request, in_waiting) {
        if (request->stream.is_begun) {
            http_stream_end(request);
        } else if (list_is_linked(&request->timer.node)) {
            http_alarm_set(listener, HTTP_ALARM_TIMER, &request->timer, 0);
        }
    }
    pthread_mutex_unlock(&listener->mu);

    /* A slow client must leave time for the instances that are drained after this one. */
    httpd_hand_over(&listener->http, is_replaced ? HTTPD_HANDOVER_MS : 0, deadline_ms / 4);
    return STI_OK;
}

/* Give each waiting request a response. No connection is suspended afterwards. */
static void requests_abort(struct http_listener *listener)
{
    struct sti_err why;
    struct http_request *request;

    (void)sti_err_set(&why, STI_E_UNAVAILABLE, HTTP_STOPPING);
    listener->is_stopping = true;
    http_publishers_abort(listener, &why);

    while ((request = LIST_OBJECT(list_first(&listener->waiting), struct http_request,
                                  in_waiting)) != NULL) {
        if (request->stream.is_begun) {
            http_stream_cut(request);
        } else {
            http_request_refuse_for(request, &why);
            http_request_close(request);
        }
    }
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct http_listener *listener = self;

    net_watchdog_stop(&listener->watchdog);
    tls_stop(listener->tls);
    net_memory_unpublish(&listener->memory);

    int rc = lock_in_time(listener, deadline_ms / 2, err);
    if (rc != STI_OK) {
        return rc;
    }
    requests_abort(listener);
    pthread_mutex_unlock(&listener->mu);

    httpd_hand_over(&listener->http, 0, MIN(deadline_ms / 4, FLUSH_MS));
    httpd_stop(&listener->http);

    pthread_mutex_lock(&listener->mu);
    http_sessions_retire(listener);
    http_linger_end_all(listener);
    pthread_mutex_unlock(&listener->mu);

    http_worker_stop(listener);
    STI_ASSERT(listener->sessions.count == 0 && listener->publishers.count == 0);
    return STI_OK;
}

static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    struct http_listener *listener = self;

    out->port = atomic_load(&listener->port);
    out->host = listener->advertised_host;
    if (out->port == 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s has not started", listener->host->instance);
    }
    return STI_OK;
}

static uint32_t offers(void *self)
{
    return net_listener_offers(&((struct http_listener *)self)->conf->tls);
}

/* ---- descriptor ------------------------------------------------------------------------------ */

#define INT(name, ...) STI_OPTION_INT(struct http_conf, #name, name, __VA_ARGS__)

static const struct sti_option *const options[] = {
    STI_OPTION_STRING(struct http_conf, "handler", handler, NULL, 1, 64,
                      "The instance of the plugin that responds to the requests of this port.",
                      .flags = STI_OPT_REQUIRED, .iface = STI_HTTP_ID),
    NET_HOST_OPTION_ROW(struct http_conf),
    INT(port, NULL, 0, 65535, NULL, "TCP port to listen on. 0: any free port.",
        .flags = STI_OPT_REQUIRED),
    INT(advertised_port, "0", 0, 65535, NULL,
        "Port at which the command line looks for a schema registry, if the port is mapped. 0: the "
        "port of the listener."),
    STI_OPTION_ROW(struct http_conf, "origins", origins, STRINGS,
                   "Origins whose web pages may use this port (CORS), such as "
                   "\"https://app.example.com\". \"*\": every page, but with neither a password "
                   "nor a certificate."),
    STI_OPTION_ROW(
        struct http_conf, "host_names", host_names, STRINGS,
        "Host names for anonymous clients without TLS, besides IP addresses, localhost "
        "and this machine's name. \"*.example.com\" matches a domain. If empty, programs "
        "may use private names, and from other machines any name."),
    INT(max_message_bytes, "8M", 1024, 256 << 20, "bytes",
        "Limit on the body of a request. A larger one gets 413."),
    INT(memory_bytes_max, "-1", -1, INT64_C(1) << 40, "bytes",
        "Memory for bodies and waiting records. When it is used up, reads return less, and large "
        "requests get 429. 0: no limit." POOL_DEFAULT_HELP),
    INT(connections_max, "-1", -1, CONNECTIONS_MAX, NULL,
        "Limit on open connections. Beyond it, the longest idle one is closed. -1: half of the "
        "limit of all listeners. 0: no limit."),
    INT(connections_per_address_max, "0", 0, CONNECTIONS_MAX, NULL,
        "The same limit for one client address. 0: no limit."),
    INT(connection_idle_ms, "600000", 0, 86400000, "ms",
        "A connection is closed after this time between two requests. 0: never."),
    INT(stall_timeout_ms, "30000", 0, 86400000, "ms",
        "Timeout for the headers of a request, for each 4 KiB of its body, and for reading more of "
        "a response. 0: never."),
    TLS_CLIENT_OPTION_ROWS(struct http_conf),
    NULL};

static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                         .major = STI_TRANSPORT_MAJOR,
                                                         .minor = STI_TRANSPORT_MINOR,
                                                         .id = STI_TRANSPORT_ID,
                                                         .caps = STI_TRANSPORT_GATEWAY_ONLY},
                                               .endpoint = endpoint,
                                               .offers = offers};
static const struct sti_iface *const provides[] = {&transport.iface, NULL};

static const struct sti_requirement need_gateway = {.struct_size = sizeof need_gateway,
                                                    .major = STI_GATEWAY_MAJOR,
                                                    .minor = 1,
                                                    .iface = STI_GATEWAY_ID};
static const struct sti_requirement need_handler = {
    .struct_size = sizeof need_handler, .major = STI_HTTP_MAJOR, .iface = STI_HTTP_ID};
static const struct sti_requirement *const needs[] = {&need_gateway, &need_handler, NULL};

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
    .abi_minor = 5,
    .flags = STI_PLUGIN_RESIDENT | STI_PLUGIN_LIVE,
    .name = "transport_http",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "An HTTP port with TLS, logins and limits, for a handler plugin.",
    .options = options,
    .conf_size = sizeof(struct http_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
