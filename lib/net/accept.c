/* accept.c -- new connections: dealt out to the loops in turn, and room made for them.
 *
 * The first loop accepts. When connections_max is reached, or the process has no descriptor left,
 * the connection that has been idle for longest is closed, those that never made a call first. When
 * all have calls, the address with the most connections loses the one that has been silent for
 * longest, if the newcomer's address has fewer. Else the newcomer is told: its first call is
 * refused, and then it is closed. The listener itself never stops: one descriptor is kept in
 * reserve, to take a connection and close it when nothing else helps, because the listener would
 * stay readable otherwise.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "http2_internal.h"

enum { ACCEPTS = 64 /* in one pass */, DEAF_US = 50000 };

bool h2_evict(struct loop *loop)
{
    struct link *at = link_first(&loop->fresh);
    at = at != NULL ? at : link_first(&loop->idle);
    if (at == NULL) {
        return false;
    }
    struct conn *conn = STI_CONTAINER_OF(at, struct conn, idle_link);
    (void)atomic_fetch_add(&loop->h2->evicted, 1);
    sti_log(loop->h2->host, STI_LOG_WARN, "connection_evicted",
            "closed the connection that was idle for the longest time, to accept a new one: the "
            "limit on connections, or on open files of the process, is reached",
            STI_F_STR("peer", conn->peer));
    h2_conn_end(conn, NGHTTP2_NO_ERROR);
    h2_conn_settle(conn);
    return true;
}

/* ---- connections of one address -------------------------------------------------------------- */

/* @return false: it has enough */
static bool address_enter(struct conn *conn)
{
    struct h2 *h2 = conn->h2;
    uint32_t most = h2->conf->connections_per_address_max;
    pthread_mutex_lock(&h2->mu);
    struct address **at = &h2->addresses[conn->address % ADDRESS_BUCKETS];
    while (*at != NULL && (*at)->hash != conn->address) {
        at = &(*at)->next;
    }
    if (*at == NULL && (*at = calloc(1, sizeof **at)) != NULL) {
        (*at)->hash = conn->address;
    }
    if (*at != NULL && (most == 0 || (*at)->count < most)) {
        conn->from = *at;
        conn->from->count++;
    }
    pthread_mutex_unlock(&h2->mu);
    return conn->from != NULL || most == 0;
}

void h2_address_leave(struct conn *conn)
{
    struct h2 *h2 = conn->h2;
    struct address *from = conn->from;
    if (from == NULL) {
        return;
    }
    conn->from = NULL;
    pthread_mutex_lock(&h2->mu);
    if (--from->count == 0) {
        struct address **at = &h2->addresses[from->hash % ADDRESS_BUCKETS];
        while (*at != from) {
            at = &(*at)->next;
        }
        *at = from->next;
        free(from);
    }
    pthread_mutex_unlock(&h2->mu);
}

/* The address with the most connections, if that is more than the newcomer's has with it. The
 * result is only to be compared. */
static const struct address *crowd(const struct conn *newcomer)
{
    struct h2 *h2 = newcomer->h2;
    const struct address *most = newcomer->from;
    pthread_mutex_lock(&h2->mu);
    for (unsigned i = 0; most != NULL && i < ADDRESS_BUCKETS; i++) {
        for (const struct address *at = h2->addresses[i]; at != NULL; at = at->next) {
            most = at->count > most->count ? at : most;
        }
    }
    pthread_mutex_unlock(&h2->mu);
    return most != newcomer->from ? most : NULL;
}

/* All connections have calls: close one of the address that has the most of them. */
static bool evict_of_crowd(struct loop *loop, const struct conn *newcomer)
{
    const struct address *from = crowd(newcomer);
    struct conn *silent = NULL;
    for (struct link *at = loop->conns.next; from != NULL && at != &loop->conns; at = at->next) {
        struct conn *conn = STI_CONTAINER_OF(at, struct conn, link);
        if (conn->from == from && !conn->closing &&
            (silent == NULL || conn->heard_us < silent->heard_us)) {
            silent = conn;
        }
    }
    if (silent == NULL) {
        return false;
    }
    (void)atomic_fetch_add(&loop->h2->evicted, 1);
    h2_conn_broken(silent, "the node has too many connections, most of them from this address");
    h2_conn_end(silent, NGHTTP2_ENHANCE_YOUR_CALM);
    h2_conn_settle(silent);
    return true;
}

/* FNV-1a */
static uint64_t hash(const void *data, size_t len)
{
    const uint8_t *at = data;
    uint64_t sum = 14695981039346656037u;
    for (size_t i = 0; i < len; i++) {
        sum = (sum ^ at[i]) * 1099511628211u;
    }
    return sum;
}

static void peer_set(struct conn *conn, const union h2_address *from)
{
    const struct in6_addr *v6 = &from->v6.sin6_addr;
    const void *ip = &from->v4.sin_addr;
    char text[INET6_ADDRSTRLEN] = "?";
    int family = from->any.sa_family;
    size_t len = 4;
    if (family == AF_INET6 && IN6_IS_ADDR_V4MAPPED(v6)) {
        ip = v6->s6_addr + 12;
        family = AF_INET;
    } else if (family == AF_INET6) {
        ip = v6;
        len = 16;
    }
    (void)inet_ntop(family, ip, text, sizeof text);
    (void)snprintf(conn->peer, sizeof conn->peer, len == 16 ? "[%s]:%u" : "%s:%u", text,
                   (unsigned)ntohs(from->v4.sin_port)); /* at the same place in both */
    conn->address = hash(ip, len);
}

/* ---- accept ---------------------------------------------------------------------------------- */

void h2_accepted(struct ask *ask)
{
    struct conn *conn = STI_CONTAINER_OF(ask, struct conn, ask);
    struct loop *loop = conn->loop;
    struct h2 *h2 = conn->h2;
    uint64_t count = atomic_fetch_add(&h2->connections, 1) + 1;
    link_add(&loop->conns, &conn->link);
    if (!address_enter(conn)) {
        conn->refusal = "the node takes no more connections from this address";
        (void)atomic_fetch_add(&h2->refused_address, 1);
    } else if (h2->conf->connections_max > 0 && count > h2->conf->connections_max &&
               !h2_evict(loop) && !evict_of_crowd(loop, conn)) {
        conn->refusal = "the node takes no more connections";
        h2_want(h2, loop, WANT_EVICT); /* other loops may have idle ones: the next one finds room */
        (void)atomic_fetch_add(&h2->refused, 1);
    }
    if (conn->refusal != NULL) {
        sti_log(h2->host, STI_LOG_WARN, "connection_refused",
                "refused a connection: the limit on connections is reached",
                STI_F_STR("peer", conn->peer), STI_F_STR("reason", conn->refusal));
    }
    conn->idle_us = loop->now_us;
    link_add(&loop->fresh, &conn->idle_link);
    int rc = h2->conf->tls != NULL ? h2_handshake_begin(conn) : h2_conn_open(conn);
    if (rc != 0 || loop->stop_seen > 0) {
        h2_conn_close(conn);
    }
}

void h2_listener_watch(struct loop *loop, bool on)
{
    struct epoll_event event = {.events = on ? EPOLLIN : 0, .data.ptr = &loop->h2->listener};
    (void)epoll_ctl(loop->epoll, EPOLL_CTL_MOD, loop->h2->listener, &event);
    loop->deaf = !on;
    h2_check_at(loop, on ? UINT64_MAX : loop->now_us + DEAF_US);
}

/* accept() failed for want of a descriptor. */
static void make_room(struct loop *loop)
{
    struct h2 *h2 = loop->h2;
    if (h2_evict(loop)) {
        return; /* the listener is still readable: the next pass accepts */
    }
    h2_want(h2, loop, WANT_EVICT);
    if (h2->spare >= 0) {
        (void)close(h2->spare);
    }
    int fd = accept4(h2->listener, NULL, NULL, SOCK_CLOEXEC);
    if (fd >= 0) {
        (void)close(fd);
    } else { /* others were faster: look again in a moment, rather than all the time */
        h2_listener_watch(loop, false);
    }
    h2->spare = open("/dev/null", O_RDONLY | O_CLOEXEC);
    (void)atomic_fetch_add(&h2->refused, 1);
    sti_log(h2->host, STI_LOG_WARN, "descriptors_exhausted",
            "refused a connection: the process has reached its limit of open files; raise it "
            "(ulimit -n), or lower the limit on connections");
}

void h2_accept(struct loop *loop)
{
    struct h2 *h2 = loop->h2;
    for (int i = 0; i < ACCEPTS; i++) {
        union h2_address from = {0};
        socklen_t len = sizeof from;
        int fd = accept4(h2->listener, &from.any, &len, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0 && (errno == EMFILE || errno == ENFILE || errno == ENOBUFS || errno == ENOMEM)) {
            make_room(loop);
            return;
        }
        if (fd < 0 && (errno == EAGAIN || errno == EWOULDBLOCK)) {
            return;
        }
        if (fd < 0) {
            continue; /* it has left already */
        }
        struct loop *to = &h2->loops[atomic_fetch_add(&h2->next_loop, 1) % h2->conf->loops];
        struct conn *conn = h2_conn_new(to, fd);
        if (conn == NULL) {
            (void)close(fd);
            return;
        }
        peer_set(conn, &from);
        conn->ask.run = h2_accepted;
        if (to == loop) {
            h2_accepted(&conn->ask);
        } else if (!h2_ask(to, &conn->ask)) {
            (void)close(fd);
            h2_conn_unref(conn);
        }
    }
}
