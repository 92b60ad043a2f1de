/* server.c -- starts and stops the gRPC server of one instance.
 *
 * A start creates the completion queue, the pollers, the port, the server and the slots. A failure
 * undoes them in reverse order. At a stop the services end their streams, and gRPC closes its ports
 * and waits for calls and connections. What is left after a sixth of the deadline, or soon after
 * the last call, is cut off. The queue is shut down only when no call is left, because a late
 * response of the broker would start a batch on it.
 */
#include <errno.h>
#include <grpc/grpc_security.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

#include "lib/base/address.h"
#include "lib/base/cores.h"
#include "lib/base/listen.h"
#include "lib/base/localhost.h"
#include "lib/limits/pool_sizes.h"
#include "thread_check.h"
#include "transport.h"

enum {
    FRAME_BYTES = 1 << 20,
    /* A request that exceeds the limit by less than this is still read, and refused with our own
     * error. */
    REFUSED_BYTES = 8 << 20,
    ARGS_MAX = 20,
    POLL_NS = 1000000,
    POLITE_MS = 50 /* for connections to close by themselves once no call is left */
};

const char *const grpccore_paths[GRPCCORE_SLOT_ANY] = {"/streamit.v1.StreamIt/Produce",
                                                       "/streamit.v1.StreamIt/Fetch"};

struct args {
    grpc_arg entries[ARGS_MAX];
    size_t count;
};

static void arg_add(struct args *args, const char *key, int64_t value)
{
    grpc_arg *arg = &args->entries[args->count++];
    arg->type = GRPC_ARG_INTEGER;
    arg->key = (char *)key;
    arg->value.integer = value > INT32_MAX ? INT32_MAX : (int)value;
}

static grpc_server *server_new(const struct grpccore_transport *t)
{
    const struct rpc_conf *conf = t->conf;
    struct args args = {.count = 0};
    grpc_resource_quota *quota = NULL;

    /* With gRPC's default, a second node could open the same port and take half of the clients. */
    arg_add(&args, "grpc.so_reuseport", 0);

    arg_add(&args, GRPC_ARG_MAX_RECEIVE_MESSAGE_LENGTH,
            (int64_t)rpc_message_bytes_max(t->host, conf) + RPC_MESSAGE_SLACK_BYTES +
                REFUSED_BYTES);
    arg_add(&args, GRPC_ARG_HTTP2_MAX_FRAME_SIZE, FRAME_BYTES);
    arg_add(&args, GRPC_ARG_MAX_CONCURRENT_STREAMS, conf->max_concurrent_streams);

    /* Producers compress their batches, and `deliver` refuses compressed messages. */
    arg_add(&args, GRPC_ARG_ENABLE_PER_MESSAGE_COMPRESSION, 0);
    arg_add(&args, GRPC_ARG_ENABLE_PER_MESSAGE_DECOMPRESSION, 0);
    arg_add(&args, GRPC_ARG_ENABLE_CHANNELZ, 0);

    arg_add(&args, GRPC_ARG_KEEPALIVE_TIME_MS, conf->keepalive_ms);
    arg_add(&args, GRPC_ARG_KEEPALIVE_TIMEOUT_MS, conf->keepalive_timeout_ms);
    arg_add(&args, GRPC_ARG_KEEPALIVE_PERMIT_WITHOUT_CALLS, 1);
    arg_add(&args, GRPC_ARG_HTTP2_MAX_PINGS_WITHOUT_DATA, 0);
    arg_add(&args, GRPC_ARG_HTTP2_MIN_RECV_PING_INTERVAL_WITHOUT_DATA_MS,
            conf->keepalive_min_interval_ms);

    if (conf->connection_idle_ms > 0) {
        arg_add(&args, GRPC_ARG_MAX_CONNECTION_IDLE_MS, conf->connection_idle_ms);
    }

    if (conf->memory_bytes_max != 0) {
        quota = grpc_resource_quota_create(t->host->instance);
        grpc_resource_quota_resize(quota,
                                   pool_total(t->host, POOL_REQUESTS, conf->memory_bytes_max));

        grpc_arg *arg = &args.entries[args.count++];
        arg->type = GRPC_ARG_POINTER;
        arg->key = (char *)GRPC_ARG_RESOURCE_QUOTA;
        arg->value.pointer.p = quota;
        arg->value.pointer.vtable = grpc_resource_quota_arg_vtable();
    }

    grpc_channel_args channel_args = {args.count, args.entries};
    grpc_server *server = grpc_server_create(&channel_args, NULL);

    if (quota != NULL) {
        grpc_resource_quota_unref(quota);
    }
    return server;
}

/* Listen on the port for a moment. Sets t->port, and *has_two if the host has two addresses. */
static int port_try(struct grpccore_transport *t, bool *has_two, struct sti_err *err)
{
    int fds[LISTEN_SOCKETS_MAX];
    int rc =
        listen_dual_stack(listen_unshared, NULL, t->conf->host, (uint16_t)t->conf->port, fds, err);
    if (rc != STI_OK) {
        return rc;
    }

    t->port = listen_port_of(fds[0]);
    *has_two = fds[1] >= 0;
    for (int i = 0; i < LISTEN_SOCKETS_MAX && fds[i] >= 0; i++) {
        (void)close(fds[i]);
    }
    return STI_OK;
}

static int port_add(struct grpccore_transport *t, const char *host, struct sti_err *err)
{
    char address[320];
    address_format(address, sizeof address, host, t->port);

    grpc_server_credentials *credentials = grpccore_credentials(t);
    t->port = grpc_server_add_http2_port(t->server, address, credentials);
    grpc_server_credentials_release(credentials);
    if (t->port > 0) {
        return STI_OK;
    }

    /* gRPC does not report why it cannot listen. If the port works now, it has just become free. */
    bool has_two;
    int rc = port_try(t, &has_two, err);
    if (rc != STI_OK) {
        return rc;
    }
    return sti_err_set(err, STI_E_IN_USE, "cannot listen on %.100s: another process uses the port",
                       address);
}

static int port_open(struct grpccore_transport *t, struct sti_err *err)
{
    const char *host = t->conf->host;

    t->port = (int)t->conf->port;
    if (!localhost_is_name(host)) {
        return port_add(t, host, err);
    }

    /* gRPC listens on each address of the name, but reports no error if only one of them works. */
    bool has_two = false;
    int rc = port_try(t, &has_two, err);
    if (rc != STI_OK) {
        return rc;
    }
    return port_add(t, has_two ? localhost_resolve(host) : localhost_numeric(host), err);
}

static int pollers_start(struct grpccore_transport *t, struct sti_err *err)
{
    while (t->poller_count < cores_poller_threads(t->conf->poller_threads)) {
        int rc = pthread_create(&t->pollers[t->poller_count], NULL, grpccore_poller_main, t);
        if (rc != 0) {
            return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot start poller thread %u: %s",
                               t->poller_count + 1, strerror(rc));
        }
        (void)pthread_setname_np(t->pollers[t->poller_count], "grpc-poller");
        t->poller_count++;
    }
    return STI_OK;
}

/* Free the queue and the pollers of a server that has shut down or was never started. */
static void core_close(struct grpccore_transport *t)
{
    /* The pollers return when they have emptied the queue. Only then may it be destroyed. */
    grpc_completion_queue_shutdown(t->cq);
    while (t->poller_count > 0) {
        t->poller_count--;
        (void)pthread_join(t->pollers[t->poller_count], NULL);
    }

    grpc_server_destroy(t->server);
    grpc_completion_queue_destroy(t->cq);
    t->server = NULL;
    t->cq = NULL;
    grpc_shutdown();
    grpccore_log_detach(t);
}

int grpccore_server_start(void *self, struct sti_err *err)
{
    struct grpccore_transport *t = self;
    int rc = rpc_start(t->api, err);
    if (rc != STI_OK) {
        return rc;
    }

    t->poller_events =
        t->host->metric(t->host->ctx, STI_METRIC_COUNTER, "streamit_grpc_poller_events_total",
                        rpc_labels(t->api), "Events that the poller threads took from gRPC.");

    grpccore_log_attach(t);
    grpc_init();
    t->server = server_new(t);
    t->cq = grpc_completion_queue_create_for_next(NULL);
    grpc_server_register_completion_queue(t->server, t->cq, NULL);

    for (int slot = 0; slot < GRPCCORE_SLOT_ANY; slot++) {
        t->registered[slot] = grpc_server_register_method(
            t->server, grpccore_paths[slot], NULL, GRPC_SRM_PAYLOAD_READ_INITIAL_BYTE_BUFFER, 0);
    }

    rc = pollers_start(t, err);
    if (rc == STI_OK) {
        rc = port_open(t, err);
    }
    if (rc != STI_OK) {
        core_close(t);
        return rc;
    }

    static const char warning[] =
        "transport_grpc_core limits neither connections nor unfinished messages: do not expose it";
    sti_log(t->host, STI_LOG_WARN, "unlimited_listener", warning);
    t->host->health(t->host->ctx, "unlimited_listener", STI_HEALTH_ADVICE, warning);

    grpc_server_start(t->server);
    rc = grpccore_slots_post(t, err);
    if (rc != STI_OK) {
        (void)grpccore_server_stop(t, 1000, NULL);
        return rc;
    }

    tls_start(t->tls);
    rpc_listening(t->api, t->port);
    return STI_OK;
}

/* Wait for gRPC to say that no connection is left. */
static bool shut_down_within(const struct grpccore_transport *t, uint64_t ms)
{
    const struct timespec pause = {.tv_nsec = POLL_NS};
    uint64_t until_us = sti_now_us(t->host) + ms * 1000u;
    while (!atomic_load(&t->shut_down) && sti_now_us(t->host) < until_us) {
        (void)nanosleep(&pause, NULL);
    }
    return atomic_load(&t->shut_down);
}

int grpccore_server_stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct grpccore_transport *t = self;
    struct sti_err late;

    atomic_store(&t->stopping, true);
    tls_stop(t->tls);
    rpc_end(t->api);

    if (!t->shutdown_begun) { /* a stop that missed its deadline may be called again */
        t->shutdown_begun = true;
        grpccore_thread_release(&t->shutdown_tag);
        grpc_server_shutdown_and_notify(t->server, t->cq, &t->shutdown_tag);
    }

    if (rpc_wait(t->api, deadline_ms / RPC_STOP_PART, &late) != STI_OK) {
        sti_log(t->host, STI_LOG_WARN, "calls_cancelled",
                "calls did not end in time and were cancelled", STI_F_STR("reason", late.msg));
    }

    /* A client that does not read its socket would delay the shutdown. */
    if (!shut_down_within(t, POLITE_MS)) {
        grpc_server_cancel_all_calls(t->server);
    }

    int rc = rpc_wait(t->api, deadline_ms / 2, err);
    if (rc != STI_OK) {
        return rc;
    }
    if (!shut_down_within(t, deadline_ms / 2)) {
        return sti_err_set(err, STI_E_TIMED_OUT, "connections did not close within %u ms",
                           deadline_ms);
    }

    core_close(t);
    return STI_OK;
}
