/* core.c -- the lifecycle of an instance, its table of services, and its metrics. */
#include "core.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <time.h>

#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum { WAIT_SLICE_MS = 20, GRACEFUL_CLOSE_MS = 3000 };

/* ---- metrics --------------------------------------------------------------------------------- */

static const char *const direction_names[] = {"in", "out"};

static struct sti_metric *metric(struct peerconn *core, int type, const char *name,
                                 const char *more, const char *help)
{
    char labels[192];
    (void)snprintf(labels, sizeof labels, "peer=\"%.64s\"%s%s", core->host->instance,
                   more[0] == '\0' ? "" : ",", more);
    return core->host->metric(core->host->ctx, type, name, labels, help);
}

static struct sti_metric *calls_metric(struct peerconn *core, enum peerconn_direction direction,
                                       int status)
{
    struct peerconn_metrics *f = &core->metrics[direction];
    unsigned at =
        status <= 0 && status > -PEERCONN_STATUS_MAX ? (unsigned)-status : PEERCONN_STATUS_MAX - 1;

    struct sti_metric *calls = atomic_load_explicit(&f->calls[at], memory_order_acquire);
    if (calls == NULL) {
        char label[128];
        (void)snprintf(label, sizeof label, "direction=\"%s\",code=\"%s\"",
                       direction_names[direction], sti_status_name(status));
        calls = metric(core, STI_METRIC_COUNTER, "streamit_peer_calls_total", label,
                       "Calls between nodes that ended, by direction and result code.");
        atomic_store_explicit(&f->calls[at], calls, memory_order_release);
    }
    return calls;
}

static void metrics_init(struct peerconn *core)
{
    char label[128];

    for (int i = PEERCONN_IN; i <= PEERCONN_OUT; i++) {
        struct peerconn_metrics *f = &core->metrics[i];
        (void)snprintf(label, sizeof label, "direction=\"%s\"", direction_names[i]);
        f->bytes = metric(core, STI_METRIC_COUNTER, "streamit_peer_bytes_total", label,
                          "Bytes of requests and responses between nodes, by direction.");
        f->in_flight = metric(core, STI_METRIC_GAUGE, "streamit_peer_calls_in_flight", label,
                              "Calls between nodes in flight, by direction.");
        f->links = metric(core, STI_METRIC_GAUGE, "streamit_peer_connections", label,
                          "Open connections between nodes, by direction.");
        (void)calls_metric(core, (enum peerconn_direction)i, STI_OK);
    }

    core->connects =
        metric(core, STI_METRIC_COUNTER, "streamit_peer_connects_total", "",
               "Connections to other nodes that were established, including reconnects.");
    core->connect_failures =
        metric(core, STI_METRIC_COUNTER, "streamit_peer_connect_failures_total", "",
               "Failed attempts to connect to other nodes.");
    core->refused = metric(core, STI_METRIC_COUNTER, "streamit_peer_refused_total", "",
                           "Connections between nodes that were refused: other cluster, node id or "
                           "version, or too many.");
    core->copied_bytes =
        metric(core, STI_METRIC_COUNTER, "streamit_peer_copied_bytes_total", "",
               "Bytes of requests and responses between nodes that had to be copied.");
    (void)snprintf(label, sizeof label, "peer=\"%.64s\"", core->host->instance);
    core->seconds = core->host->histogram(core->host->ctx, "streamit_peer_call_seconds", label,
                                          "Time from a call to another node to its response.");
}

void peerconn_call_started(struct peerconn *core, enum peerconn_direction direction)
{
    (void)atomic_fetch_add(&core->in_flight, 1);
    sti_metric_add(core->metrics[direction].in_flight, 1);
}

void peerconn_call_ended(struct peerconn *core, enum peerconn_direction direction, int status)
{
    sti_metric_add(calls_metric(core, direction, status), 1);
    sti_metric_sub(core->metrics[direction].in_flight, 1);
    STI_ASSERT(atomic_load(&core->in_flight) > 0);
    (void)atomic_fetch_sub(&core->in_flight, 1);
    peerconn_wake_waiters(core);
}

/* ---- waiting -------------------------------------------------------------------------------- */

void peerconn_wake_waiters(struct peerconn *core)
{
    if (atomic_load(&core->waiting)) {
        pthread_mutex_lock(&core->mu);
        pthread_cond_broadcast(&core->changed);
        pthread_mutex_unlock(&core->mu);
    }
}

static bool calls_ended(const struct peerconn *core)
{
    return atomic_load(&core->in_flight) == 0;
}

static bool all_ended(const struct peerconn *core)
{
    return core->link_count == 0 && calls_ended(core);
}

/* Wait until `reached` is true. It is also polled, in case a wakeup was missed.
 * @return false at the deadline */
static bool wait_for(struct peerconn *core, bool (*reached)(const struct peerconn *core),
                     uint32_t deadline_ms)
{
    struct timespec now, until = timespec_in_ms(CLOCK_MONOTONIC, deadline_ms);

    pthread_mutex_lock(&core->mu);
    atomic_store(&core->waiting, true);

    bool ok = reached(core), timed_out = false;
    while (!ok && !timed_out) {
        (void)clock_gettime(CLOCK_MONOTONIC, &now);
        timed_out = now.tv_sec > until.tv_sec ||
                    (now.tv_sec == until.tv_sec && now.tv_nsec >= until.tv_nsec);
        struct timespec wake = timespec_add_ms(now, WAIT_SLICE_MS);
        (void)pthread_cond_clockwait(&core->changed, &core->mu, CLOCK_MONOTONIC, &wake);
        ok = reached(core);
    }

    atomic_store(&core->waiting, false);
    pthread_mutex_unlock(&core->mu);
    return ok;
}

/* ---- services ------------------------------------------------------------------------------- */

/* Return the service with this name, or NULL. @locks core->mu held */
static struct peerconn_service *find(struct peerconn *core, const char *name)
{
    STI_ASSERT_LOCKED(&core->mu);

    for (unsigned i = 0; i < PEERCONN_SERVICES_MAX; i++) {
        if (core->services[i].used && strcmp(core->services[i].name, name) == 0) {
            return &core->services[i];
        }
    }
    return NULL;
}

int peerconn_serve(void *self, const struct sti_peer_service *service, struct sti_err *err)
{
    struct peerconn *core = self;
    int rc = STI_OK;

    if (!peerconn_name_is_valid(service->name)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the name of a service must have 1 to %u printable characters",
                           STI_PEER_NAME_MAX);
    }

    pthread_mutex_lock(&core->mu);
    struct peerconn_service *slot = NULL;
    for (unsigned i = 0; i < PEERCONN_SERVICES_MAX && slot == NULL; i++) {
        if (!core->services[i].used) {
            slot = &core->services[i];
        }
    }

    if (find(core, service->name) != NULL) {
        rc = sti_err_set(err, STI_E_ALREADY_EXISTS, "%s: the service %s is registered already",
                         core->host->instance, service->name);
    } else if (slot == NULL) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "%s: too many services; the limit is %d",
                         core->host->instance, PEERCONN_SERVICES_MAX);
    } else {
        slot->used = true;
        slot->handle = service->handle;
        slot->ctx = service->ctx;
        (void)snprintf(slot->name, sizeof slot->name, "%s", service->name);
        atomic_store(&slot->serving, true);
    }
    pthread_mutex_unlock(&core->mu);
    return rc;
}

int peerconn_withdraw(void *self, const char *name, struct sti_err *err)
{
    struct peerconn *core = self;
    pthread_mutex_lock(&core->mu);
    struct peerconn_service *service = find(core, name);
    if (service == NULL || !atomic_load(&service->serving)) {
        pthread_mutex_unlock(&core->mu);
        return sti_err_set(err, STI_E_NOT_FOUND, "%s: there is no service %s", core->host->instance,
                           name);
    }

    atomic_store(&service->serving, false);
    while (atomic_load(&service->running) > 0) {
        (void)pthread_cond_wait(&core->changed, &core->mu);
    }
    service->used = false;
    pthread_mutex_unlock(&core->mu);
    return STI_OK;
}

/* Run the handler if the slot has the service of this call. @param service  may be NULL */
static bool try_handle(struct peerconn *core, struct peerconn_service *service,
                       struct sti_peer_incoming *incoming)
{
    if (service == NULL) {
        return false;
    }

    (void)atomic_fetch_add(&service->running, 1);
    bool matches = atomic_load(&service->serving) && strcmp(service->name, incoming->service) == 0;
    if (matches) {
        service->handle(service->ctx, incoming);
    }
    (void)atomic_fetch_sub(&service->running, 1);

    if (!atomic_load(&service->serving)) { /* peerconn_withdraw may be waiting */
        pthread_mutex_lock(&core->mu);
        pthread_cond_broadcast(&core->changed);
        pthread_mutex_unlock(&core->mu);
    }
    return matches;
}

bool peerconn_handle(struct peerconn_link *link, struct sti_peer_incoming *incoming)
{
    /* Most links call only one service, so they do not need the lock that all threads share. */
    struct peerconn *core = link->core;
    if (try_handle(core, link->service, incoming)) {
        return true;
    }

    pthread_mutex_lock(&core->mu);
    link->service = find(core, incoming->service);
    pthread_mutex_unlock(&core->mu);

    return try_handle(core, link->service, incoming);
}

int peerconn_info(void *self, struct sti_peer_info *out, struct sti_err *err)
{
    struct peerconn *core = self;
    if (!atomic_load(&core->started)) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s has not started", core->host->instance);
    }

    out->address = core->address;
    out->calls_max = (uint32_t)core->conf->calls_in_flight_max;
    out->message_bytes_max = (uint64_t)core->conf->message_bytes_max;
    out->bytes_max = (uint64_t)core->conf->bytes_in_flight_max;
    out->authenticated = core->authenticated;

    if (out->struct_size >= offsetof(struct sti_peer_info, threads) + sizeof out->threads) {
        out->threads = core->threads;
    }
    return STI_OK;
}

uint32_t peerconn_incoming_max(const struct sti_host *host, const struct peerconn_conf *conf)
{
    enum { LEAST = 256, MOST = 1 << 16, BYTES_EACH = 512 << 10, FILES_PART = 16 };

    if (conf->connections_max > 0) {
        return (uint32_t)conf->connections_max;
    }

    /* Anyone who reaches the port can open these, so they must leave memory and files for the
     * rest. */
    uint64_t count = MIN(host->node->memory_bytes_max / BYTES_EACH, MOST);
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        count = MIN(count, files.rlim_cur / FILES_PART);
    }
    return (uint32_t)MAX(count, LEAST);
}

/* ---- lifecycle ------------------------------------------------------------------------------ */

void peerconn_init(struct peerconn *core, const struct sti_host *host,
                   const struct peerconn_conf *conf, const struct peerconn_ops *ops, void *engine)
{
    core->host = host;
    core->conf = conf;
    core->ops = ops;
    core->engine = engine;
    core->incoming_max = peerconn_incoming_max(host, conf);
    pthread_mutex_init(&core->mu, NULL);
    pthread_cond_init(&core->changed, NULL);
}

void peerconn_fini(struct peerconn *core)
{
    pthread_cond_destroy(&core->changed);
    pthread_mutex_destroy(&core->mu);
}

void peerconn_start(struct peerconn *core, const char *address)
{
    (void)snprintf(core->address, sizeof core->address, "%s", address);
    metrics_init(core);
    atomic_store(&core->started, true);
}

int peerconn_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct peerconn *core = self;

    atomic_store(&core->draining, true);
    if (!wait_for(core, calls_ended, deadline_ms)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "%u calls between nodes did not end within %u ms",
                           atomic_load(&core->in_flight), deadline_ms);
    }
    return STI_OK;
}

/* Call `end` for each link, with a reference and without a lock. */
static void end_links(struct peerconn *core, void (*end)(struct peerconn_link *link))
{
    pthread_mutex_lock(&core->mu);
    struct peerconn_link **links = xcalloc(core->link_count, sizeof(struct peerconn_link *));
    unsigned count = 0;
    LIST_FOR_EACH (link, &core->links, struct peerconn_link, node) {
        if (peerconn_link_try_ref(link)) {
            links[count++] = link;
        }
    }
    pthread_mutex_unlock(&core->mu);

    for (unsigned i = 0; i < count; i++) {
        end(links[i]);
        peerconn_link_unref(links[i]);
    }
    free(links);
}

int peerconn_stop(struct peerconn *core, uint32_t deadline_ms, struct sti_err *err)
{
    atomic_store(&core->draining, true);
    atomic_store(&core->stopping, true);
    peerconn_hang_up_all(core);
    end_links(core, core->ops->finish); /* queued responses are still sent */

    if (!wait_for(core, all_ended, MIN(deadline_ms / 2, GRACEFUL_CLOSE_MS))) {
        end_links(core, core->ops->close);
    }
    if (!wait_for(core, all_ended, deadline_ms)) {
        return sti_err_set(
            err, STI_E_TIMED_OUT,
            "%u calls from other nodes were not answered within %u ms, %u connections are left",
            atomic_load(&core->in_flight), deadline_ms, core->link_count);
    }

    return STI_OK;
}
