/* services.c -- the life of a listener's services: start, drain, end. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/address.h"
#include "lib/base/localhost.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "plugin.h"
#include "rpc.h"
#include "streamit/peer.h"

enum { SWEEP_US = 1000000, WAIT_SLICE_MS = 20 };

uint64_t rpc_message_bytes_base(const struct rpc_conf *conf)
{
    return conf->max_message_bytes > 0 ? (uint64_t)conf->max_message_bytes : UINT64_C(16) << 20;
}

uint64_t rpc_message_bytes_max(const struct sti_host *host, const struct rpc_conf *conf)
{
    uint64_t part = conf->max_message_bytes > 0 ? 0 : host->node->memory_bytes_max / 32;
    return MAX(MIN(part, UINT64_C(100) << 20), rpc_message_bytes_base(conf));
}

struct rpc_api *rpc_new(const struct sti_host *host, const struct rpc_conf *conf,
                        const struct rpc_wire *wire)
{
    struct rpc_api *api = xcalloc(1, sizeof *api + rpc_method_count * sizeof *api->metrics);
    api->sweeping = xcheck(sti_work_new());
    api->host = host;
    api->conf = conf;
    api->wire = wire;

    rpc_watches_new(api);
    net_memory_init(&api->memory, host, conf->memory_bytes_max);
    rpc_clients_init(api);

    pthread_mutex_init(&api->wait_mu, NULL);
    fair_queue_init_cpu(&api->fair_queue, host);
    api->large = &api->fair_queue;
    pthread_cond_init(&api->wait_cond, NULL);

    for (unsigned i = 0; i < RPC_SHARDS; i++) {
        pthread_mutex_init(&api->shards[i].mu, NULL);
    }

    return api;
}

void rpc_free(struct rpc_api *api)
{
    rpc_clients_unpublish(api);
    for (unsigned i = 0; i < RPC_SHARDS; i++) {
        pthread_mutex_destroy(&api->shards[i].mu);
    }

    pthread_cond_destroy(&api->wait_cond);
    fair_queue_fini(&api->fair_queue);
    pthread_mutex_destroy(&api->wait_mu);

    rpc_watches_free(api);
    rpc_members_free(api);
    rpc_links_free(api);

    net_claims_fini(&api->claims);
    net_memory_fini(&api->memory);
    sti_work_free(api->sweeping);
    free(api);
}

/* End a delayed call whose credentials have expired. A member's poll is skipped: it ends soon, and
 * cancelling it would shorten the session. */
static void end_if_revoked(struct rpc_call *rpc)
{
    if (rpc->method->handle != rpc_poll_assignment_handle &&
        rpc_context_recheck(rpc, NULL) != STI_OK) {
        rpc->server->drain(rpc);
    }
}

static void sweep_arm(struct rpc_api *api)
{
    /* rpc_end sets `ended` and cancels the timer under this lock, so no timer outlives it. */
    pthread_mutex_lock(&api->wait_mu);
    if (api->auth && !atomic_load(&api->ended)) {
        sti_work_begin(api->sweeping);
        api->host->timer_arm(api->host->ctx, &api->sweep, sti_now_us(api->host) + SWEEP_US);
    }
    pthread_mutex_unlock(&api->wait_mu);
}

/* Streams check their credentials with each message. This ends those that are idle. */
static void sweep_run(struct sti_task *task)
{
    struct rpc_api *api = STI_CONTAINER_OF(task, struct rpc_api, sweep.task);
    rpc_delayed_each(api, end_if_revoked);
    rpc_sweep_credentials(api);

    sweep_arm(api);
    sti_work_end(api->sweeping);
}

static void on_auth(void *arg, const struct sti_binding *binding)
{
    (void)binding;
    ((struct rpc_api *)arg)->auth = true;
}

/* Implements sti_transport.offers. @param self  the instance of the plugin */
static uint32_t offers(void *self)
{
    return net_listener_offers(&(*(struct rpc_api **)self)->conf->tls);
}

const struct sti_binding *rpc_broker_binding(const struct rpc_api *api)
{
    return &api->broker;
}

bool rpc_authenticates(const struct rpc_api *api)
{
    return api->auth;
}

int rpc_start(struct rpc_api *api, struct sti_err *err)
{
    const struct sti_host *host = api->host;
    int rc = host->bind(host->ctx, STI_BROKER_ID, NULL, STI_BROKER_MAJOR, STI_BROKER_MINOR_MIN,
                        &api->broker, err);

    /* With the broker's queue, all listeners together decompress one large batch at a time. */
    struct sti_binding provider;
    int found =
        host->bind(host->ctx, LARGE_BATCHES_ID, NULL, LARGE_BATCHES_MAJOR, 0, &provider, NULL);
    if (found == STI_OK) {
        api->large = ((const struct large_batches *)provider.vtable)->queue(provider.self);
    }

    host->each(host->ctx, STI_AUTH_ID, on_auth, api);
    api->sweep.task.run = sweep_run;
    if (rc != STI_OK) {
        return rc;
    }

    unsigned long long random;
    host->random(host->ctx, &random, sizeof random);
    (void)snprintf(api->trace_zero, sizeof api->trace_zero, "%016llx%016x", random, 0u);

    rpc_metrics_init(api);
    rpc_advertised_init(api);
    return STI_OK;
}

void rpc_listening(struct rpc_api *api, int port)
{
    const struct rpc_conf *conf = api->conf;
    const struct sti_host *host = api->host;
    char address[320];
    struct sti_err err;

    address_format(address, sizeof address, localhost_numeric(conf->host), port);
    int advertised = conf->advertised_port > 0 ? (int)conf->advertised_port : port;
    atomic_store(&api->advertised_port, advertised);

    sweep_arm(api);
    rpc_clients_publish(api);

    if (host->node->cluster_count > 0 && rpc_links_start(api, &err) != STI_OK) {
        sti_log(host, STI_LOG_WARN, "forwarding_off",
                "this listener forwards no calls, so clients must find the leaders by themselves",
                STI_F_STR("error", err.msg));
    }

    host->announce(host->ctx, address);
    sti_log(host, STI_LOG_INFO, "listening", "ready for gRPC clients",
            STI_F_STR("address", address), STI_F_STR("advertised_host", api->advertised_host),
            STI_F_INT("advertised_port", advertised),
            STI_F_BOOL("advertised_as_dialed", api->advertise_dialed));
}

/* Implements sti_transport.endpoint. @param self  the instance of the plugin */
static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    const struct rpc_api *api = *(struct rpc_api **)self;
    int port = atomic_load(&api->advertised_port);
    if (port == 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s has not started", api->host->instance);
    }

    /* An empty host stands for the one that the client has dialed. */
    out->host = api->advertise_dialed ? "" : api->advertised_host;
    out->port = port;
    return STI_OK;
}

static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                         .major = STI_TRANSPORT_MAJOR,
                                                         .minor = STI_TRANSPORT_MINOR,
                                                         .id = STI_TRANSPORT_ID},
                                               .endpoint = endpoint,
                                               .offers = offers};
const struct sti_iface *const rpc_provides[] = {&transport.iface, NULL};

static const struct sti_requirement need_broker = {.struct_size = sizeof need_broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR_MIN,
                                                   .iface = STI_BROKER_ID};
static const struct sti_requirement need_peer = {.struct_size = sizeof need_peer,
                                                 .major = STI_PEER_MAJOR,
                                                 .iface = STI_PEER_ID,
                                                 .flags = STI_NEED_OPTIONAL};
const struct sti_requirement *const rpc_needs[] = {&need_broker, &need_peer, NULL};

/* ---- the end ---- */

void rpc_active_drop(struct rpc_api *api, const struct rpc_method *method)
{
    sti_metric_sub(api->calls_in_flight, 1);
    sti_metric_sub(api->metrics[method - rpc_methods].open, 1);

    if (method->kind == RPC_LONG_STREAM) {
        (void)atomic_fetch_sub(&api->streams, 1);
    }

    /* Each call ends here, so the common lock is taken only during a shutdown. */
    if (!atomic_load(&api->waiting)) {
        (void)atomic_fetch_sub(&api->active, 1);
        return;
    }

    pthread_mutex_lock(&api->wait_mu);
    (void)atomic_fetch_sub(&api->active, 1);
    pthread_cond_broadcast(&api->wait_cond);
    pthread_mutex_unlock(&api->wait_mu);
}

/* Wait until no call is left, at most until `until_us`. Long streams count only with `streams_too`.
 * The wait polls, because a call that ends just as it begins does not signal. */
static bool wait_for(struct rpc_api *api, bool streams_too, uint64_t until_us)
{
    bool ok = false;

    pthread_mutex_lock(&api->wait_mu);
    atomic_store(&api->waiting, true);

    for (;;) {
        ok = atomic_load(&api->active) <= (streams_too ? 0 : atomic_load(&api->streams));
        if (ok || sti_now_us(api->host) >= until_us) {
            break;
        }
        struct timespec ts = timespec_in_ms(CLOCK_MONOTONIC, WAIT_SLICE_MS);
        (void)pthread_cond_clockwait(&api->wait_cond, &api->wait_mu, CLOCK_MONOTONIC, &ts);
    }

    atomic_store(&api->waiting, false);
    pthread_mutex_unlock(&api->wait_mu);
    return ok;
}

static void drain(struct rpc_call *rpc)
{
    if (rpc->server->drain != NULL) {
        rpc->server->drain(rpc);
    }
}

/* Cut a stream whose client does not read, and which therefore cannot end normally. */
static void cut(struct rpc_call *rpc)
{
    struct sti_err err;
    if (rpc->method->kind == RPC_RECORD_STREAM) {
        rpc_cut(rpc, rpc_shutting_down(rpc->api, &err), &err);
    }
}

int rpc_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct rpc_api *api = *(struct rpc_api **)self;
    uint64_t now_us = sti_now_us(api->host);

    atomic_store(&api->draining, true);
    rpc_watches_notify(api);
    rpc_delayed_each(api, drain);

    /* Calls get half of the time to end by themselves. Then the remaining streams are cut. */
    deadline_ms /= RPC_STOP_PART;
    uint64_t timeout_us = (uint64_t)deadline_ms * 1000u;
    if (!wait_for(api, /*streams_too=*/false, now_us + timeout_us / 2)) {
        rpc_delayed_each(api, cut);
    }
    if (!wait_for(api, /*streams_too=*/false, now_us + timeout_us)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "%u calls were not answered within %u ms",
                           atomic_load(&api->active) - atomic_load(&api->streams), deadline_ms);
    }

    return STI_OK;
}

void rpc_end(struct rpc_api *api)
{
    atomic_store(&api->draining, true);

    pthread_mutex_lock(&api->wait_mu);
    atomic_store(&api->ended, true);

    /* A timer that has already fired ends its work by itself, and rpc_wait waits for that. */
    if (api->host->timer_cancel(api->host->ctx, &api->sweep)) {
        sti_work_end(api->sweeping);
    }
    pthread_mutex_unlock(&api->wait_mu);

    rpc_clients_unpublish(api);
    rpc_watches_end(api);
    rpc_links_stop(api);
    rpc_delayed_each(api, drain);
}

int rpc_wait(struct rpc_api *api, uint32_t deadline_ms, struct sti_err *err)
{
    uint64_t until_us = sti_now_us(api->host) + (uint64_t)deadline_ms * 1000u;
    if (!wait_for(api, /*streams_too=*/true, until_us)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "%u calls did not end within %u ms",
                           atomic_load(&api->active), deadline_ms);
    }
    return sti_work_wait(api->sweeping, deadline_ms, err);
}
