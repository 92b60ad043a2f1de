/* net.c -- creates, starts and stops the loops, and opens the listening sockets. */
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "lib/base/listen.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "net_internal.h"
#include "resolver.h"
#include "streamit/minmax.h"

enum {
    START_UNDO_MS = 1000,
    ABORT_PART = 4 /* the last quarter of the deadline of net_stop is for aborting */
};

/* ---- create ---------------------------------------------------------------------------------- */

static bool loop_init(struct net *net, unsigned index)
{
    struct net_loop *loop = &net->loops[index];
    struct epoll_event event = {.events = EPOLLIN | EPOLLET, .data.ptr = &loop->wake_fd};

    loop->net = net;
    loop->index = index;
    loop->check_us = UINT64_MAX;
    loop->deferred_end = &loop->deferred;
    pthread_mutex_init(&loop->guest_mu, NULL);
    loop->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    loop->wake_fd = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    return loop->epoll_fd >= 0 && loop->wake_fd >= 0 &&
           epoll_ctl(loop->epoll_fd, EPOLL_CTL_ADD, loop->wake_fd, &event) == 0;
}

/* Release what only a running loop needs. May be called twice. */
static void close_all(struct net *net)
{
    for (unsigned i = 0; i < net->conf.loops; i++) {
        struct net_loop *loop = &net->loops[i];
        if (loop->epoll_fd >= 0) {
            (void)close(loop->epoll_fd);
        }
        loop->epoll_fd = -1;
        free(loop->spare_out);
        loop->spare_out = NULL;
    }

    for (int i = 0; i < LISTEN_SOCKETS_MAX; i++) {
        if (net->listeners[i] >= 0) {
            (void)close(net->listeners[i]);
        }
        net->listeners[i] = -1;
    }

    if (net->spare_fd >= 0) {
        (void)close(net->spare_fd);
    }
    net->spare_fd = -1;
}

/* The eventfds stay open until the last reference is dropped, because a thread with a reference may
 * still wake a loop that has ended. */
void net_unref(struct net *net)
{
    if (atomic_fetch_sub(&net->refs, 1) == 1) {
        for (unsigned i = 0; i < net->conf.loops; i++) {
            if (net->loops[i].wake_fd >= 0) {
                (void)close(net->loops[i].wake_fd);
            }
            pthread_mutex_destroy(&net->loops[i].guest_mu);
        }

        net_pool_trim(&net->pool, 0, true);
        net_resolver_fini(net);
        pthread_mutex_destroy(&net->pool.mu);
        pthread_mutex_destroy(&net->mu);
        pthread_cond_destroy(&net->cond);
        free(net->loops);
        free(net);
    }
}

void net_free(struct net *net)
{
    if (net != NULL) {
        close_all(net);
        net_unref(net);
    }
}

int net_new(const struct sti_host *host, const struct net_conf *conf,
            const struct net_protocol *protocol, void *ctx, struct net **out, struct sti_err *err)
{
    STI_ASSERT(!conf->urgent_loop || (conf->loops > 1 && conf->broker == NULL));

    *out = NULL;

    struct net *net = xcalloc(1, sizeof *net);
    *net = (struct net){.host = host,
                        .conf = *conf,
                        .protocol = protocol,
                        .ctx = ctx,
                        .loops = xcalloc(conf->loops, sizeof *net->loops),
                        .listeners = {-1, -1},
                        .spare_fd = open("/dev/null", O_RDONLY | O_CLOEXEC)};
    atomic_init(&net->refs, 1);
    atomic_init(&net->next_id, 1);
    pthread_mutex_init(&net->mu, NULL);
    pthread_mutex_init(&net->pool.mu, NULL);
    pthread_cond_init(&net->cond, NULL);

    /* Go on after a failure, because net_free expects every loop to be initialized. */
    bool ok = true;
    for (unsigned i = 0; i < conf->loops; i++) {
        if (!loop_init(net, i)) {
            ok = false;
        }
    }

    if (!ok) {
        int error = errno;
        net_free(net);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot create the network loops: %s",
                           strerror(error));
    }

    *out = net;
    return STI_OK;
}

int net_start(struct net *net, struct sti_err *err)
{
    int rc = 0;

    pthread_mutex_lock(&net->mu);
    bool stopped = net->stopped;
    while (!stopped && !net->started && rc == 0) {
        struct net_loop *loop = &net->loops[net->threads];
        char name[16];
        (void)snprintf(name, sizeof name, "%.13s%u", net->conf.thread_name, loop->index % 100);
        net_cpu_init(loop);

        rc = pthread_create(&loop->thread, NULL, net_loop_main, loop);
        if (rc == 0) {
            (void)pthread_setname_np(loop->thread, name);
            net->running++;
            net->started = ++net->threads == net->conf.loops;
        }
    }
    pthread_mutex_unlock(&net->mu);

    if (stopped) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }

    return rc == 0 ? STI_OK
                   : sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot start a network thread: %s",
                                 strerror(rc));
}

/* ---- listen ---------------------------------------------------------------------------------- */

int net_listen(struct net *net, const char *host, int *port, struct sti_err *err)
{
    const struct sti_host *kernel = net->host;

    int rc =
        listen_dual_stack(kernel->listen, kernel->ctx, host, (uint16_t)*port, net->listeners, err);
    if (rc != STI_OK) {
        return rc;
    }
    *port = listen_port_of(net->listeners[0]);

    struct epoll_event event = {.events = EPOLLIN, .data.ptr = net->listeners};
    for (int i = 0; rc == STI_OK && i < LISTEN_SOCKETS_MAX && net->listeners[i] >= 0; i++) {
        if (epoll_ctl(net->loops[0].epoll_fd, EPOLL_CTL_ADD, net->listeners[i], &event) != 0) {
            rc = sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot listen on %.100s:%d: %s", host,
                             *port, strerror(errno));
        }
    }

    if (rc == STI_OK) {
        rc = net_start(net, err);
    }
    if (rc != STI_OK) {
        (void)net_stop(net, START_UNDO_MS, NULL); /* some threads may have started */
    }

    return rc;
}

/* ---- stop ------------------------------------------------------------------------------------ */

static void request_stop(struct net *net, int phase)
{
    for (unsigned i = 0; i < net->threads; i++) {
        if (atomic_load(&net->loops[i].stop_requested) < phase) {
            atomic_store(&net->loops[i].stop_requested, phase);
        }
        net_loop_wake(&net->loops[i]);
    }
}

void net_hand_over(struct net *net, uint32_t deadline_ms)
{
    atomic_store(&net->handing_over, true);
    net_loop_wake(&net->loops[0]);
    (void)usleep(MIN(deadline_ms, LISTEN_HANDOVER_MS) * 1000u);
    request_stop(net, STOP_DRAIN);
}

/* Wait for the threads to end, until `ms` after `from`. @return true if all have ended */
static bool wait_for_threads(struct net *net, const struct timespec *from, uint64_t ms)
{
    struct timespec until = timespec_add_ms(*from, ms);
    int rc = 0;

    pthread_mutex_lock(&net->mu);
    while (net->running > 0 && rc == 0) {
        rc = pthread_cond_clockwait(&net->cond, &net->mu, CLOCK_MONOTONIC, &until);
    }

    bool done = net->running == 0;
    pthread_mutex_unlock(&net->mu);
    return done;
}

int net_stop(struct net *net, uint32_t deadline_ms, struct sti_err *err)
{
    struct timespec now;

    (void)clock_gettime(CLOCK_MONOTONIC, &now);

    pthread_mutex_lock(&net->mu);
    net->stopped = true;
    pthread_mutex_unlock(&net->mu);

    request_stop(net, STOP_DRAIN);
    if (!wait_for_threads(net, &now, deadline_ms - deadline_ms / ABORT_PART)) {
        request_stop(net, STOP_ABORT);
        if (!wait_for_threads(net, &now, deadline_ms)) {
            return sti_err_set(err, STI_E_TIMED_OUT, "%llu connections did not end within %u ms",
                               (unsigned long long)atomic_load(&net->connections), deadline_ms);
        }
    }

    for (; net->threads > 0; net->threads--) {
        (void)pthread_join(net->loops[net->threads - 1].thread, NULL);
    }

    close_all(net);
    net_pool_trim(&net->pool, 0, true);
    return STI_OK;
}

void net_stats(const struct net *net, struct net_stats *out)
{
    *out = (struct net_stats){.connections = atomic_load(&net->connections),
                              .held_bytes = atomic_load(&net->held_bytes),
                              .refused_total = atomic_load(&net->refused),
                              .refused_address_total = atomic_load(&net->refused_address),
                              .evicted_total = atomic_load(&net->evicted),
                              .stalled_total = atomic_load(&net->stalled)};
}
