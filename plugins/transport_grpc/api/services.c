/* services.c -- the life of a listener's services: start, drain, end. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/address.h"
#include "lib/base/timespec.h"
#include "plugin.h"
#include "rpc.h"
#include "streamit/peer.h"

enum { SWEEP_US = 1000000, WAIT_SLICE_MS = 20 };

int gsv_new(const struct sti_host *host, const struct gsv_conf *conf, const struct gsv_wire *wire,
            struct gsv **out, struct sti_err *err)
{
    struct gsv *gsv = calloc(1, sizeof *gsv);
    *out = NULL;
    if (gsv == NULL || (gsv->sweeping = sti_work_new()) == NULL) {
        free(gsv);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for a listener");
    }
    gsv->host = host;
    gsv->conf = conf;
    gsv->wire = wire;
    int rc = gsv_watches_new(gsv, err);
    if (rc != STI_OK) {
        sti_work_free(gsv->sweeping);
        free(gsv);
        return rc;
    }
    net_memory_init(&gsv->memory, host, conf->memory_bytes_max);
    gsv_clients_init(gsv);
    pthread_mutex_init(&gsv->wait_mu, NULL);
    fair_queue_init_cpu(&gsv->turns, host);
    gsv->large = &gsv->turns;
    pthread_cond_init(&gsv->wait_cond, NULL);
    for (unsigned i = 0; i < GSV_SHARDS; i++) {
        pthread_mutex_init(&gsv->shards[i].mu, NULL);
    }
    *out = gsv;
    return STI_OK;
}

void gsv_free(struct gsv *gsv)
{
    gsv_clients_unpublish(gsv);
    for (unsigned i = 0; i < GSV_SHARDS; i++) {
        pthread_mutex_destroy(&gsv->shards[i].mu);
    }
    pthread_cond_destroy(&gsv->wait_cond);
    fair_queue_fini(&gsv->turns);
    pthread_mutex_destroy(&gsv->wait_mu);
    gsv_watches_free(gsv);
    gsv_members_free(gsv);
    gsv_links_free(gsv);
    net_claims_fini(&gsv->claims);
    net_memory_fini(&gsv->memory);
    sti_work_free(gsv->sweeping);
    free(gsv);
}

/* End a parked call whose credentials have expired. A member's poll is skipped: it ends soon, and
 * cancelling it would shorten the session. */
static void end_if_revoked(struct gsv_rpc *rpc)
{
    if (rpc->method->handle != gsv_poll_assignment_handle &&
        gsv_context_recheck(rpc, NULL) != STI_OK) {
        rpc->server->drain(rpc);
    }
}

static void sweep_arm(struct gsv *gsv)
{
    pthread_mutex_lock(&gsv->wait_mu);
    if (gsv->auth && !atomic_load(&gsv->ended)) {
        sti_work_begin(gsv->sweeping);
        gsv->host->timer_arm(gsv->host->ctx, &gsv->sweep, sti_now_us(gsv->host) + SWEEP_US);
    }
    pthread_mutex_unlock(&gsv->wait_mu);
}

/* Streams check their credentials with each message. This ends those that are idle. */
static void sweep_run(struct sti_task *task)
{
    struct gsv *gsv = STI_CONTAINER_OF(task, struct gsv, sweep.task);
    gsv_parked_each(gsv, end_if_revoked);
    gsv_sweep_credentials(gsv);
    sweep_arm(gsv);
    sti_work_end(gsv->sweeping);
}

static void on_auth(void *arg, const struct sti_binding *binding)
{
    (void)binding;
    ((struct gsv *)arg)->auth = true;
}

/* Implements sti_transport.offers. @param self  the instance of the plugin */
static uint32_t offers(void *self)
{
    return net_listener_offers(&(*(struct gsv **)self)->conf->tls);
}

const struct sti_binding *gsv_broker_binding(const struct gsv *gsv)
{
    return &gsv->broker;
}

bool gsv_authenticates(const struct gsv *gsv)
{
    return gsv->auth;
}

int gsv_start(struct gsv *gsv, struct sti_err *err)
{
    const struct sti_host *host = gsv->host;
    int rc = host->bind(host->ctx, STI_BROKER_ID, NULL, STI_BROKER_MAJOR, STI_BROKER_MINOR_MIN,
                        &gsv->broker, err);
    struct sti_binding provider;
    if (host->bind(host->ctx, LARGE_BATCHES_ID, NULL, LARGE_BATCHES_MAJOR, 0, &provider, NULL) ==
        STI_OK) {
        gsv->large = ((const struct large_batches *)provider.vtable)->queue(provider.self);
    }
    host->each(host->ctx, STI_AUTH_ID, on_auth, gsv);
    gsv->sweep.task.run = sweep_run;
    if (rc == STI_OK && gsv->auth) {
        rc = gsv_broker(gsv)->offer(gsv->broker.self, offers(&gsv), err);
    }
    if (rc == STI_OK) {
        unsigned long long random;
        host->random(host->ctx, &random, sizeof random);
        (void)snprintf(gsv->trace_zero, sizeof gsv->trace_zero, "%016llx%016x", random, 0u);
        gsv_metrics_init(gsv);
        gsv_advertised_init(gsv);
    }
    return rc;
}

void gsv_listening(struct gsv *gsv, int port)
{
    const struct gsv_conf *conf = gsv->conf;
    const struct sti_host *host = gsv->host;
    char address[320];
    struct sti_err err;
    address_format(address, sizeof address, conf->host, port);
    int advertised = conf->advertised_port > 0 ? (int)conf->advertised_port : port;
    atomic_store(&gsv->advertised_port, advertised);
    sweep_arm(gsv);
    gsv_clients_publish(gsv);
    if (host->node->cluster_count > 0 && gsv_links_start(gsv, &err) != STI_OK) {
        sti_log(host, STI_LOG_WARN, "forwarding_off",
                "this listener forwards no calls, so clients must find the leaders by themselves",
                STI_F_STR("error", err.msg));
    }
    net_listener_announce(host, &gsv->broker, address, gsv->advertised_host, advertised);
    sti_log(host, STI_LOG_INFO, "listening", "ready for gRPC clients",
            STI_F_STR("address", address), STI_F_STR("advertised_host", gsv->advertised_host),
            STI_F_INT("advertised_port", advertised),
            STI_F_BOOL("advertised_as_dialed", gsv->advertise_dialed));
}

/* Implements sti_transport.endpoint. @param self  the instance of the plugin */
static int endpoint(void *self, struct sti_endpoint *out, struct sti_err *err)
{
    const struct gsv *gsv = *(struct gsv **)self;
    int port = atomic_load(&gsv->advertised_port);
    if (port == 0) {
        return sti_err_set(err, STI_E_PRECONDITION, "%s has not started", gsv->host->instance);
    }
    bool dialed = gsv->advertise_dialed && gsv->broker.vtable->minor >= STI_BROKER_MINOR_DIALED;
    out->host = dialed ? "" : gsv->advertised_host;
    out->port = port;
    return STI_OK;
}

static const struct sti_transport transport = {.iface = {.struct_size = sizeof transport,
                                                         .major = STI_TRANSPORT_MAJOR,
                                                         .minor = STI_TRANSPORT_MINOR,
                                                         .id = STI_TRANSPORT_ID},
                                               .endpoint = endpoint,
                                               .offers = offers};
const struct sti_iface *const gsv_provides[] = {&transport.iface, NULL};

static const struct sti_requirement need_broker = {.struct_size = sizeof need_broker,
                                                   .major = STI_BROKER_MAJOR,
                                                   .minor = STI_BROKER_MINOR_MIN,
                                                   .iface = STI_BROKER_ID};
static const struct sti_requirement need_peer = {.struct_size = sizeof need_peer,
                                                 .major = STI_PEER_MAJOR,
                                                 .iface = STI_PEER_ID,
                                                 .flags = STI_NEED_OPTIONAL};
const struct sti_requirement *const gsv_needs[] = {&need_broker, &need_peer, NULL};

/* ---- the end ---- */

void gsv_active_drop(struct gsv *gsv, const struct gsv_method *method)
{
    sti_metric_sub(gsv->calls_in_flight, 1);
    sti_metric_sub(gsv->metrics[method - gsv_methods].open, 1);
    if (method->kind == GSV_LONG_STREAM) {
        (void)atomic_fetch_sub(&gsv->streams, 1);
    }
    if (!atomic_load(&gsv->waiting)) {
        (void)atomic_fetch_sub(&gsv->active, 1);
        return;
    }
    pthread_mutex_lock(&gsv->wait_mu);
    (void)atomic_fetch_sub(&gsv->active, 1);
    pthread_cond_broadcast(&gsv->wait_cond);
    pthread_mutex_unlock(&gsv->wait_mu);
}

/* Wait until no call is left, at most until `until_us`. Long streams count only with `streams_too`.
 * The wait polls, because a call that ends just as it begins does not signal. */
static bool wait_for(struct gsv *gsv, bool streams_too, uint64_t until_us)
{
    bool ok = false;
    pthread_mutex_lock(&gsv->wait_mu);
    atomic_store(&gsv->waiting, true);
    for (;;) {
        ok = atomic_load(&gsv->active) <= (streams_too ? 0 : atomic_load(&gsv->streams));
        if (ok || sti_now_us(gsv->host) >= until_us) {
            break;
        }
        struct timespec ts = timespec_in_ms(CLOCK_MONOTONIC, WAIT_SLICE_MS);
        (void)pthread_cond_clockwait(&gsv->wait_cond, &gsv->wait_mu, CLOCK_MONOTONIC, &ts);
    }
    atomic_store(&gsv->waiting, false);
    pthread_mutex_unlock(&gsv->wait_mu);
    return ok;
}

static void drain(struct gsv_rpc *rpc)
{
    if (rpc->server->drain != NULL) {
        rpc->server->drain(rpc);
    }
}

/* Cut a stream whose client does not read, and which therefore cannot end normally. */
static void cut(struct gsv_rpc *rpc)
{
    struct sti_err err;
    if (rpc->method->kind == GSV_RECORD_STREAM) {
        gsv_rpc_cut(rpc, gsv_shutting_down(rpc->gsv, &err), &err);
    }
}

int gsv_drain(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct gsv *gsv = *(struct gsv **)self;
    uint64_t now_us = sti_now_us(gsv->host);
    atomic_store(&gsv->draining, true);
    gsv_watches_notify(gsv);
    gsv_parked_each(gsv, drain);
    deadline_ms /= GSV_STOP_PART;
    if (!wait_for(gsv, false, now_us + (uint64_t)deadline_ms * 500u)) {
        gsv_parked_each(gsv, cut);
    }
    if (!wait_for(gsv, false, now_us + (uint64_t)deadline_ms * 1000u)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "%u calls were not answered within %u ms",
                           atomic_load(&gsv->active) - atomic_load(&gsv->streams), deadline_ms);
    }
    return STI_OK;
}

void gsv_end(struct gsv *gsv)
{
    atomic_store(&gsv->draining, true);
    pthread_mutex_lock(&gsv->wait_mu);
    atomic_store(&gsv->ended, true);
    if (gsv->host->timer_cancel(gsv->host->ctx, &gsv->sweep)) {
        sti_work_end(gsv->sweeping);
    }
    pthread_mutex_unlock(&gsv->wait_mu);
    gsv_clients_unpublish(gsv);
    gsv_watches_end(gsv);
    gsv_links_stop(gsv);
    gsv_parked_each(gsv, drain);
}

int gsv_wait(struct gsv *gsv, uint32_t deadline_ms, struct sti_err *err)
{
    if (!wait_for(gsv, true, sti_now_us(gsv->host) + (uint64_t)deadline_ms * 1000u)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "%u calls did not end within %u ms",
                           atomic_load(&gsv->active), deadline_ms);
    }
    return sti_work_wait(gsv->sweeping, deadline_ms, err);
}
