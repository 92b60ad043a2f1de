/* node.c -- a node's loops: made, started with the first need, stopped; its listener and figures.
 */
#include <errno.h>
#include <fcntl.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <time.h>
#include <unistd.h>

#include "http2_internal.h"

enum {
    BACKLOG = 1024,
    START_UNDO_MS = 1000,
    CUT_SHARE = 4 /* of a stop's deadline is left for those that are cut off */
};

/* ---- life ------------------------------------------------------------------------------------ */

static int loop_init(struct h2 *h2, unsigned index)
{
    struct loop *loop = &h2->loops[index];
    struct epoll_event event = {.events = EPOLLIN | EPOLLET, .data.ptr = &loop->wake};
    loop->h2 = h2;
    loop->index = index;
    loop->check_us = UINT64_MAX;
    link_init(&loop->conns);
    link_init(&loop->fresh);
    link_init(&loop->idle);
    link_init(&loop->dirty);
    link_init(&loop->dead);
    link_init(&loop->waiting);
    link_init(&loop->incoming);
    link_init(&loop->later);
    link_init(&loop->handshakes);
    loop->scratch = malloc(SCRATCH);
    loop->epoll = epoll_create1(EPOLL_CLOEXEC);
    loop->wake = eventfd(0, EFD_NONBLOCK | EFD_CLOEXEC);
    return loop->scratch != NULL && loop->epoll >= 0 && loop->wake >= 0 &&
                   epoll_ctl(loop->epoll, EPOLL_CTL_ADD, loop->wake, &event) == 0
               ? 0
               : -1;
}

/* Descriptors, and what loops that never ran have. */
static void close_all(struct h2 *h2)
{
    for (unsigned i = 0; i < h2->conf->loops; i++) {
        struct loop *loop = &h2->loops[i];
        if (loop->epoll >= 0) {
            (void)close(loop->epoll);
        }
        loop->epoll = -1;
        h2_loop_fini(loop);
    }
    if (h2->listener >= 0) {
        (void)close(h2->listener);
    }
    if (h2->spare >= 0) {
        (void)close(h2->spare);
    }
    h2->listener = h2->spare = -1;
}

/* Who has a reference may be about to wake a loop that has ended: its eventfd stays until now. */
void h2_unref(struct h2 *h2)
{
    if (atomic_fetch_sub(&h2->refs, 1) == 1) {
        for (unsigned i = 0; i < h2->conf->loops; i++) {
            if (h2->loops[i].wake >= 0) {
                (void)close(h2->loops[i].wake);
            }
        }
        h2_pool_trim(&h2->pool, 0, true);
        pthread_mutex_destroy(&h2->pool.mu);
        pthread_mutex_destroy(&h2->mu);
        pthread_cond_destroy(&h2->cond);
        free(h2->loops);
        free(h2);
    }
}

void h2_free(struct h2 *h2)
{
    if (h2 != NULL) {
        close_all(h2);
        nghttp2_option_del(h2->option);
        nghttp2_session_callbacks_del(h2->callbacks);
        h2_unref(h2);
    }
}

int h2_new(const struct sti_host *host, const struct h2_conf *conf, const struct h2_events *events,
           void *ctx, struct h2 **out, struct sti_err *err)
{
    struct h2 *h2 = calloc(1, sizeof *h2);
    *out = NULL;
    if (h2 == NULL || (h2->loops = calloc(conf->loops, sizeof *h2->loops)) == NULL) {
        free(h2);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory for the network loops");
    }
    *h2 = (struct h2){.host = host,
                      .own_conf = *conf,
                      .events = events,
                      .ctx = ctx,
                      .loops = h2->loops,
                      .listener = -1,
                      .spare = open("/dev/null", O_RDONLY | O_CLOEXEC)};
    h2->conf = &h2->own_conf;
    atomic_init(&h2->refs, 1);
    atomic_init(&h2->next_connection, 1);
    pthread_mutex_init(&h2->mu, NULL);
    pthread_mutex_init(&h2->pool.mu, NULL);
    pthread_cond_init(&h2->cond, NULL);
    int rc = h2_session_setup(h2);
    for (unsigned i = 0; i < conf->loops; i++) {
        rc = loop_init(h2, i) != 0 ? -1 : rc;
    }
    if (rc != 0) {
        int reason = errno;
        h2_free(h2);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot create the network loops: %s",
                           strerror(reason));
    }
    *out = h2;
    return STI_OK;
}

int h2_start(struct h2 *h2, struct sti_err *err)
{
    int rc = 0;
    pthread_mutex_lock(&h2->mu);
    bool stopped = h2->stopped;
    while (!stopped && !h2->started && rc == 0) {
        struct loop *loop = &h2->loops[h2->threads];
        char name[16];
        (void)snprintf(name, sizeof name, "%.13s%u", h2->conf->thread_name, loop->index % 100);
        rc = pthread_create(&loop->thread, NULL, h2_loop_main, loop);
        if (rc == 0) {
            (void)pthread_setname_np(loop->thread, name);
            h2->running++;
            h2->started = ++h2->threads == h2->conf->loops;
        }
    }
    pthread_mutex_unlock(&h2->mu);
    if (stopped) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }
    return rc == 0 ? STI_OK
                   : sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot start a network thread: %s",
                                 strerror(rc));
}

/* ---- listen ---------------------------------------------------------------------------------- */

static bool is_wildcard(const char *host)
{
    return host[0] == '\0' || strcmp(host, "0.0.0.0") == 0 || strcmp(host, "::") == 0 ||
           strcmp(host, "[::]") == 0;
}

static int bind_to(const struct addrinfo *at, bool all)
{
    const int on = 1, off = 0;
    int fd = socket(at->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return -1;
    }
    (void)setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
    if (at->ai_family == AF_INET6) {
        (void)setsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, all ? &off : &on, sizeof on);
    }
    if (bind(fd, at->ai_addr, at->ai_addrlen) != 0 || listen(fd, BACKLOG) != 0) {
        int reason = errno;
        (void)close(fd);
        errno = reason;
        return -1;
    }
    return fd;
}

static int refused(const struct h2 *h2, const char *host, int port, int reason, struct sti_err *err)
{
    char option[80] = "";
    bool bare_ipv6 = strchr(host, ':') != NULL && host[0] != '[';
    int code = reason == EADDRINUSE                   ? STI_E_IN_USE
               : reason == EACCES                     ? STI_E_PERMISSION_DENIED
               : reason == EMFILE || reason == ENFILE ? STI_E_RESOURCE_EXHAUSTED
                                                      : STI_E_INVALID_ARGUMENT;
    if (reason == EADDRINUSE || reason == EACCES) {
        (void)snprintf(option, sizeof option, "; change plugins.%.40s.port", h2->host->instance);
    }
    return sti_err_set(err, code,
                       bare_ipv6 ? "cannot listen on [%.100s]:%d: %s%s"
                                 : "cannot listen on %.100s:%d: %s%s",
                       host[0] == '\0' ? "0.0.0.0" : host, port,
                       reason == EADDRINUSE ? "another process uses the port, perhaps another node"
                                            : strerror(reason),
                       option);
}

int h2_listen(struct h2 *h2, const char *host, int *port, struct sti_err *err)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_PASSIVE | AI_NUMERICSERV};
    struct addrinfo *found = NULL;
    union h2_address at = {0};
    socklen_t len = sizeof at;
    char text[16];
    bool all = is_wildcard(host);
    (void)snprintf(text, sizeof text, "%d", *port);
    int rc = getaddrinfo(all ? "::" : host, text, &hints, &found);
    if (rc != 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "cannot listen on %.100s:%d: %s", host,
                           *port, gai_strerror(rc));
    }
    int fd = bind_to(found, all);
    int reason = errno;
    freeaddrinfo(found);
    if (fd < 0 && all && reason != EADDRINUSE &&
        getaddrinfo("0.0.0.0", text, &hints, &found) == 0) {
        fd = bind_to(found, all); /* a machine without IPv6 */
        reason = errno;
        freeaddrinfo(found);
    }
    if (fd < 0) {
        return refused(h2, host, *port, reason, err);
    }
    if (getsockname(fd, &at.any, &len) == 0) {
        *port = ntohs(at.v4.sin_port) /* at the same place in v6 */;
    }
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = &h2->listener};
    h2->listener = fd;
    rc = epoll_ctl(h2->loops[0].epoll, EPOLL_CTL_ADD, fd, &event) != 0
             ? refused(h2, host, *port, errno, err)
             : h2_start(h2, err);
    if (rc != STI_OK) {
        (void)h2_stop(h2, START_UNDO_MS, NULL); /* some threads may have started */
    }
    return rc;
}

/* ---- stop ------------------------------------------------------------------------------------ */

static void tell_loops(struct h2 *h2, int how)
{
    for (unsigned i = 0; i < h2->threads; i++) {
        if (atomic_load(&h2->loops[i].stop) < how) {
            atomic_store(&h2->loops[i].stop, how);
        }
        h2_wake(&h2->loops[i]);
    }
}

/* @return true: all threads have ended */
static bool wait_until(struct h2 *h2, const struct timespec *from, uint64_t ms)
{
    struct timespec until = *from;
    until.tv_sec += (time_t)(ms / 1000);
    until.tv_nsec += (long)(ms % 1000) * 1000000;
    if (until.tv_nsec >= 1000000000) {
        until.tv_nsec -= 1000000000;
        until.tv_sec++;
    }
    int rc = 0;
    pthread_mutex_lock(&h2->mu);
    while (h2->running > 0 && rc == 0) {
        rc = pthread_cond_clockwait(&h2->cond, &h2->mu, CLOCK_MONOTONIC, &until);
    }
    bool done = h2->running == 0;
    pthread_mutex_unlock(&h2->mu);
    return done;
}

int h2_stop(struct h2 *h2, uint32_t deadline_ms, struct sti_err *err)
{
    struct timespec now;
    (void)clock_gettime(CLOCK_MONOTONIC, &now);
    pthread_mutex_lock(&h2->mu);
    h2->stopped = true;
    pthread_mutex_unlock(&h2->mu);
    tell_loops(h2, 1);
    if (!wait_until(h2, &now, deadline_ms - deadline_ms / CUT_SHARE)) {
        tell_loops(h2, 2);
        if (!wait_until(h2, &now, deadline_ms)) {
            return sti_err_set(err, STI_E_TIMED_OUT,
                               "%llu calls and %llu connections did not end within %u ms",
                               (unsigned long long)atomic_load(&h2->calls),
                               (unsigned long long)atomic_load(&h2->connections), deadline_ms);
        }
    }
    for (; h2->threads > 0; h2->threads--) {
        (void)pthread_join(h2->loops[h2->threads - 1].thread, NULL);
    }
    close_all(h2);
    h2_pool_trim(&h2->pool, 0, true);
    return STI_OK;
}

void h2_figures(const struct h2 *h2, struct h2_figures *out)
{
    *out = (struct h2_figures){.connections = atomic_load(&h2->connections),
                               .calls = atomic_load(&h2->calls),
                               .held_bytes = atomic_load(&h2->held),
                               .refused_total = atomic_load(&h2->refused),
                               .refused_address_total = atomic_load(&h2->refused_address),
                               .evicted_total = atomic_load(&h2->evicted),
                               .sent_away_total = atomic_load(&h2->sent_away),
                               .stalled_total = atomic_load(&h2->stalled)};
}
