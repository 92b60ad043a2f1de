/* pages.c -- builds /metrics, /live, /ready, /in-sync, /version and the files of the console. */
#include "pages.h"

#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "console/console.h"
#include "exposition.h"
#include "streamit/metrics.h"
#include "streamit/minmax.h"

static const char type_text[] = "text/plain; charset=utf-8";
static const char type_json[] = "application/json";
static const char type_metrics[] = "text/plain; version=0.0.4; charset=utf-8";

static void page_metrics(struct prom_page *page, FILE *out, const struct sti_host *host)
{
    page->content_type = type_metrics;
    prom_exposition(out, host);
}

static void page_live(struct prom_page *page, FILE *out, const struct sti_host *host)
{
    (void)host;
    page->content_type = type_text;
    (void)fputs("live\n", out);
}

static const char *state_name(int state)
{
    switch (state) {
    case STI_NODE_STARTING:
        return "starting";
    case STI_NODE_READY:
        return "ready";
    case STI_NODE_DRAINING:
        return "draining";
    default:
        return "stopped";
    }
}

static const char *level_name(int level)
{
    switch (level) {
    case STI_HEALTH_OK:
        return "ok";
    case STI_HEALTH_DEGRADED:
        return "degraded";
    default:
        return "not_ready";
    }
}

/* The conditions of the node as a JSON list, and the worst level. */
struct conditions {
    FILE *out;
    unsigned count;
    int worst;
    bool brief, catching_up;
};

static void visit_condition(void *arg, const char *instance, const char *condition, int level,
                            const char *detail)
{
    struct conditions *conditions = arg;
    FILE *out = conditions->out;

    if (level <= STI_HEALTH_OK) {
        return;
    }

    conditions->worst = MAX(conditions->worst, level);
    if (strcmp(condition, STI_CONDITION_CATCHING_UP) == 0) {
        conditions->catching_up = true;
    }

    if (conditions->count > 0) {
        (void)fputc(',', out);
    }
    conditions->count++;

    /* Anybody may ask for readiness, so a protected port leaves out the detail. */
    (void)fputs("{\"instance\":", out);
    prom_put_json(out, instance);
    (void)fputs(",\"condition\":", out);
    prom_put_json(out, condition);
    (void)fprintf(out, ",\"level\":\"%s\",\"detail\":", level_name(level));
    prom_put_json(out, conditions->brief ? "see streamit doctor" : detail);
    (void)fputc('}', out);
}

/* NEEDS_IN_SYNC: the node counts as ready only after its replicas have caught up. */
enum readiness_need { NEEDS_READY, NEEDS_IN_SYNC };

static void readiness(struct prom_page *page, FILE *out, const struct sti_host *host,
                      enum readiness_need need)
{
    /* The status precedes the conditions but depends on them, so they go to a buffer first. */
    char *list = NULL;
    size_t len = 0;
    struct conditions conditions = {.out = open_memstream(&list, &len), .brief = page->brief};
    int state = host->node_state(host->ctx);

    if (conditions.out == NULL) {
        page->status = 500;
        return;
    }

    host->health_visit(host->ctx, visit_condition, &conditions);
    if (!prom_close(conditions.out)) {
        page->status = 500;
        free(list);
        return;
    }

    bool lags = need == NEEDS_IN_SYNC && conditions.catching_up;
    bool ready = state == STI_NODE_READY && conditions.worst < STI_HEALTH_NOT_READY && !lags;
    const char *status = "ready";
    if (!ready) {
        status = "not_ready";
    } else if (conditions.worst != STI_HEALTH_OK) {
        status = "degraded";
    }

    /* A degraded node still serves clients, so it must stay in its load balancer. */
    page->status = ready ? 200 : 503;
    page->content_type = type_json;
    (void)fprintf(out, "{\"status\":\"%s\",\"state\":\"%s\",\"conditions\":[%s]}\n", status,
                  state_name(state), list);
    free(list);
}

static void page_ready(struct prom_page *page, FILE *out, const struct sti_host *host)
{
    readiness(page, out, host, NEEDS_READY);
}

static void page_in_sync(struct prom_page *page, FILE *out, const struct sti_host *host)
{
    readiness(page, out, host, NEEDS_IN_SYNC);
}

static void page_version(struct prom_page *page, FILE *out, const struct sti_host *host)
{
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    uint64_t up_us = sti_now_us(host) - host->node->started_us;

    host->cluster_id(host->ctx, cluster_id);
    page->content_type = type_json;
    (void)fputs("{\"name\":\"streamit\",\"version\":", out);
    prom_put_json(out, host->node->version);
    (void)fputs(",\"commit\":", out);
    prom_put_json(out, host->node->commit);
    (void)fprintf(out, ",\"abi\":\"%u.%u\",\"node_id\":%d,\"cluster_id\":", host->abi_major,
                  host->abi_minor, host->node->node_id);
    prom_put_json(out, cluster_id);
    (void)fprintf(out, ",\"uptime_seconds\":%.3f}\n", (double)up_us / 1e6);
}

/* ---- the console's page -------------------------------------------------------------------- */

static const char type_html[] = "text/html; charset=utf-8";
static const char type_css[] = "text/css; charset=utf-8";
static const char type_js[] = "text/javascript; charset=utf-8";

/* An old ccache overlooks changes of an embedded file, unless a source mentions __TIME__. */
static const struct route {
    const char *path;
    void (*make)(struct prom_page *page, FILE *out, const struct sti_host *host);
    const char *type;          /* of `text` */
    const unsigned char *text; /* a file of the console, in place of `make` */
} routes[] = {
    {"/metrics", .make = page_metrics}, {"/live", .make = page_live},
    {"/ready", .make = page_ready},     {"/in-sync", .make = page_in_sync},
    {"/version", .make = page_version},
#include "console_files.inc"
};

static const char hint[] = "Pages: /, /metrics, /live, /ready, /in-sync and /version.\n";

bool prom_page_is_private(const char *path)
{
    return strcmp(path, "/metrics") == 0 || strcmp(path, "/version") == 0;
}

/* Return the route of a path, or NULL. The console's files exist only with PROM_CONSOLE. */
static const struct route *find_route(const char *path, unsigned flags)
{
    for (size_t i = 0; i < countof(routes); i++) {
        bool enabled = routes[i].text == NULL || (flags & PROM_CONSOLE) != 0;
        if (enabled && strcmp(path, routes[i].path) == 0) {
            return &routes[i];
        }
    }
    return NULL;
}

void prom_page_make(struct prom_page *page, const struct sti_host *host, const char *method,
                    const char *path, unsigned flags)
{
    *page = (struct prom_page){.status = 200,
                               .content_type = type_text,
                               .brief = (flags & (PROM_UNAUTHORIZED | PROM_FOREIGN)) != 0};
    FILE *out = open_memstream(&page->body, &page->len);
    if (out == NULL) {
        page->status = 500;
        return;
    }

    const struct route *route = find_route(path, flags);
    bool is_private = prom_page_is_private(path);

    /* With authentication, credentials protect the data, and the host name need not. */
    bool refuses_name = (flags & (PROM_UNAUTHORIZED | PROM_FOREIGN)) == PROM_FOREIGN;

    if (strcmp(method, "GET") != 0 && strcmp(method, "HEAD") != 0) {
        page->status = 405;
        page->allow = "GET, HEAD";
        (void)fputs("Only GET and HEAD are supported.\n", out);
    } else if (route == NULL) {
        page->status = 404;
        (void)fprintf(out, "Not found. %s", hint);
    } else if (refuses_name && (route->text != NULL || is_private)) {
        page->status = 403;
        (void)fputs(CONSOLE_FOREIGN_TEXT "\n", out);
    } else if ((page->brief || (flags & PROM_HAS_BODY) != 0) && is_private) {
        /* The server does not authorize a request with a body, so that one ends here. */
        page->status = 400;
        (void)fputs("A request for this page must not have a body.\n", out);
    } else if (route->text != NULL) {
        page->content_type = route->type;
        (void)fputs((const char *)route->text, out);
    } else {
        route->make(page, out, host);
    }

    /* A truncated page must not look like a complete one. */
    if (!prom_close(out) || page->status == 500) {
        free(page->body);
        page->body = NULL;
        page->len = 0;
        page->status = 500;
    }
}
