/* plugin.c -- metrics_prom: descriptor, options, lifecycle. The work is in server.c and pages.c. */
#include "streamit/plugin.h"

#include <microhttpd.h>
#include <stdlib.h>

#include "console/console.h"
#include "exposition.h"
#include "lib/base/xalloc.h"
#include "lib/tls/options.h"
#include "server.h"
#include "streamit/metrics.h"
#include "streamit/option_row.h"
#include "streamit/peer.h"
#include "streamit/serde.h"

struct prom {
    const struct sti_host *host;
    const struct prom_conf *conf;
    struct console *console;    /* NULL if there is neither console nor authentication */
    struct tls *tls;            /* NULL: off */
    struct prom_server *server; /* while started */
};

static int prom_export_now(void *self, void (*write)(void *arg, const char *text, size_t len),
                           void *arg, struct sti_err *err)
{
    const struct prom *prom = self;
    char *text = NULL;
    size_t len = 0;

    bool whole = false;
    FILE *out = open_memstream(&text, &len);
    if (out != NULL) {
        prom_exposition(out, prom->host);
        whole = prom_close(out);
    }
    if (!whole) {
        free(text);
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for the export of metrics");
    }

    write(arg, text, len);
    free(text);
    return STI_OK;
}

static const struct sti_metrics prom_metrics = {.iface = {.struct_size = sizeof(struct sti_metrics),
                                                          .major = STI_METRICS_MAJOR,
                                                          .minor = STI_METRICS_MINOR,
                                                          .id = STI_METRICS_ID},
                                                .export_now = prom_export_now};

static int tls_create(struct prom *prom, struct sti_err *err)
{
    const struct tls_conf *conf = &prom->conf->tls;
    if (conf->mode == TLS_ACCEPT) {
        sti_log(
            prom->host, STI_LOG_WARN, "http_without_tls",
            "the HTTP port cannot serve TLS and plain connections together, so tls = \"accept\" "
            "means plain HTTP: set \"require\" or \"off\"",
            STI_F_STR("option", "tls"));
        return STI_OK;
    }

    if (conf->mode == TLS_REQUIRE && MHD_is_feature_supported(MHD_FEATURE_TLS) != MHD_YES) {
        return sti_err_set(err, STI_E_CONFIG, "tls needs a libmicrohttpd that is built with HTTPS");
    }
    return tls_new(prom->host, conf, TLS_PORT_HTTP, &prom->tls, err);
}

static int prom_create(const struct sti_host *host, const void *conf, void **self,
                       struct sti_err *err)
{
    struct prom *prom = xcalloc(1, sizeof *prom);
    *self = prom;
    prom->host = host;
    prom->conf = conf;

    /* Permission to read /metrics is checked by a query of the console too. */
    if (prom->conf->console || console_has_auth(host)) {
        uint64_t queries_max = (uint64_t)prom->conf->queries_max;
        prom->console = console_new(host, queries_max, pool_client_limit(host, queries_max));
    }

    int rc = tls_create(prom, err);
    if (rc != STI_OK) {
        console_free(prom->console);
        free(prom);
    }

    return rc;
}

static int prom_reload(void *self, const void *conf, struct sti_err *err)
{
    struct prom *prom = self;
    return tls_reload(prom->tls, &((const struct prom_conf *)conf)->tls, err);
}

static int drain_console(struct prom *prom, uint32_t deadline_ms, struct sti_err *err)
{
    if (prom->console == NULL || console_drain(prom->console, deadline_ms)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_TIMED_OUT, "questions to the console are still under way");
}

/* During a shutdown the server goes on, so that /ready reports it. */
static int prom_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct prom *prom = self;
    if (prom->host->node_state(prom->host->ctx) == STI_NODE_READY) { /* after a reload */
        prom_server_hand_over(prom->server, deadline_ms / 4);
    }
    return drain_console(prom, deadline_ms, err);
}

static int prom_start(void *self, struct sti_err *err)
{
    struct prom *prom = self;
    int rc;

    /* The console comes first, because the first request may need it. */
    if (prom->console != NULL) {
        rc = console_start(prom->console, prom->conf->console, err);
        if (rc != STI_OK) {
            goto fail;
        }
    }

    rc = prom_server_start(&prom->server, prom->host, prom->conf, prom->console, prom->tls, err);
    if (rc != STI_OK) {
        goto fail;
    }

    tls_start(prom->tls);
    if (prom->conf->console) {
        console_history_start(prom->console);
    }
    return STI_OK;

fail:
    (void)drain_console(prom, 0, NULL);
    return rc;
}

/* A running query uses its connection and the console, so wait for all queries first. */
static int prom_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct prom *prom = self;
    int rc = drain_console(prom, deadline_ms, err);
    if (rc != STI_OK) {
        return rc;
    }

    tls_stop(prom->tls);
    prom_server_stop(prom->server);
    prom->server = NULL;
    return STI_OK;
}

static void prom_destroy(void *self)
{
    struct prom *prom = self;
    console_free(prom->console);
    tls_free(prom->tls);
    free(prom);
}

#define CONF struct prom_conf
static const struct sti_option *const prom_options[] = {
    STI_OPTION_STRING(CONF, "host", address, "0.0.0.0", 1, 255,
                      "Address to listen on. 0.0.0.0: all addresses, including IPv6. localhost: "
                      "this machine only. Unset, it follows the other listeners."),
    STI_OPTION_INT(CONF, "port", port, "9090", 0, 65535, NULL,
                   "TCP port to listen on. 0: any free port."),
    STI_OPTION_ROW(CONF, "host_names", host_names, STRINGS,
                   "Host names under which anonymous clients may use this port, besides IP "
                   "addresses, localhost and the name of this machine. It protects against DNS "
                   "rebinding. \"*.example.com\" matches a domain, and \"*\" every name."),
    STI_OPTION_INT(CONF, "connections_max", connections_max, "64", 1, 10000, NULL,
                   "Limit on open connections. Beyond it, the longest idle one is closed: first of "
                   "a network or address that has many, last of addresses that have authenticated. "
                   "The default leaves the open files to clients and segments."),
    STI_OPTION_INT(CONF, "connections_per_address_max", connections_per_address_max, "32", 1, 10000,
                   NULL,
                   "Limit on open connections per client address. Beyond it, the connection of "
                   "that address that had no request for the longest time is closed."),
    STI_OPTION_INT(CONF, "response_bytes_max", response_bytes_max, "-1", -1, INT64_MAX, "bytes",
                   "Limit on metrics and console data that clients have not read yet, and on large "
                   "records that they send. Beyond it, "
                   "requests get 503. 0: no limit." POOL_DEFAULT_HELP),
    STI_OPTION_INT(CONF, "queries_max", queries_max, "256", 1, 10000, NULL,
                   "Limit on requests for console data, or for permission to read metrics, that "
                   "wait or run. Beyond it, requests get 503."),
    STI_OPTION_INT(CONF, "timeout_ms", timeout_ms, "5000", 100, 600000, "ms",
                   "Timeout for a client to send a complete request, and then to read the "
                   "response. An idle connection is closed after the same time."),
    STI_OPTION_BOOL(CONF, "console", console, "true",
                    "Serve the web console at / : nodes, topics, groups, events. "
                    "Without authentication, records are shown to clients on this machine only, "
                    "unless remote_records is set."),
    STI_OPTION_BOOL(CONF, "console_actions", console_actions, "false",
                    "Let the console send records, and change or delete topics, groups, users, "
                    "rules and quotas, with the rights of its user. Without a login, only clients "
                    "that may see records can act."),
    STI_OPTION_BOOL(CONF, "remote_records", remote_records, "false",
                    "On a node without authentication, the console also shows records to other "
                    "machines, such as the host of a container. They must use an IP address, "
                    "localhost, the name of this machine or one of host_names."),
    TLS_CLIENT_OPTION_ROWS(CONF),
    NULL};

/* The console forwards queries to other nodes. */
static const struct sti_requirement need_peer = {.struct_size = sizeof(struct sti_requirement),
                                                 .major = STI_PEER_MAJOR,
                                                 .minor = 0,
                                                 .iface = STI_PEER_ID,
                                                 .flags = STI_NEED_OPTIONAL};
static const struct sti_requirement need_serde = {.struct_size = sizeof(struct sti_requirement),
                                                  .major = STI_SERDE_MAJOR,
                                                  .minor = STI_SERDE_MINOR,
                                                  .iface = STI_SERDE_ID,
                                                  .flags = STI_NEED_OPTIONAL};
static const struct sti_requirement *const prom_needs[] = {&need_peer, &need_serde, NULL};

static const struct sti_iface *const prom_provides[] = {&prom_metrics.iface, NULL};

static const struct sti_lifecycle prom_life = {.struct_size = sizeof(struct sti_lifecycle),
                                               .create = prom_create,
                                               .start = prom_start,
                                               .reload = prom_reload,
                                               .drain = prom_drain,
                                               .stop = prom_stop,
                                               .destroy = prom_destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 1,
    .flags = STI_PLUGIN_LIVE,
    .name = "metrics_prom",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Metrics for Prometheus, health and the web console over HTTP",
    .options = prom_options,
    .conf_size = sizeof(struct prom_conf),
    .provides = prom_provides,
    .needs = prom_needs,
    .life = &prom_life};
