/* connection.c -- opens, reads, times out and closes a connection.
 *
 * Every connection ends in net_conn_close_now. Only the loop calls it, never a callback of the
 * protocol, so a callback can rely on its connection until it returns. The memory is released at
 * the end of the pass, because a later event of the same pass may point to it.
 *
 * A refused connection is open only so that the protocol can respond to its first request with an
 * error. After REFUSED_BYTES_MAX it is no longer read. It is not closed then, because the reset
 * could keep a client with a long request from reading the error. It is closed after REFUSED_US.
 */
#include <errno.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "net_internal.h"
#include "streamit/minmax.h"

enum { REFUSED_BYTES_MAX = 8192, REFUSED_US = 2000000 };

static const char peer_closed[] = "the other side closed it";

static bool is_refused(const struct net_conn *conn)
{
    return conn->refusal != NULL || conn->lacks_tls;
}

bool net_conn_may_read(const struct net_conn *conn)
{
    return !conn->paused && conn->muted_us == 0 && conn->refused_bytes < REFUSED_BYTES_MAX;
}

/* ---- open ------------------------------------------------------------------------------------ */

struct net_loop *net_emptiest_loop(struct net *net)
{
    unsigned first = net->conf.urgent_loop ? 1 : 0, count = net->conf.loops - first;

    /* Each round begins one loop later. Many clients open an idle connection and then a busy one,
     * so a fixed order would leave every second loop without work. */
    unsigned number = atomic_fetch_add(&net->next_loop, 1);
    unsigned start = (number + number / count) % count;

    struct net_loop *emptiest = &net->loops[first + start];
    for (unsigned i = 1; i < count; i++) {
        struct net_loop *loop = &net->loops[first + (start + i) % count];
        if (atomic_load(&loop->assigned) < atomic_load(&emptiest->assigned)) {
            emptiest = loop;
        }
    }
    return emptiest;
}

void net_conn_set_loop(struct net_conn *conn, struct net_loop *loop)
{
    if (conn->loop != NULL) {
        (void)atomic_fetch_sub(&conn->loop->assigned, 1);
    }

    (void)atomic_fetch_add(&loop->assigned, 1);
    conn->loop = loop;
    conn->loop_index = loop->index;
}

struct net_conn *net_conn_new(struct net *net, int fd)
{
    struct net_conn *conn = xcalloc(1, net->protocol->conn_size);

    atomic_init(&conn->refs, 1);
    (void)atomic_fetch_add(&net->refs, 1);
    conn->net = net;
    conn->ctx = net->ctx;
    net_conn_set_loop(conn, net->conf.urgent_loop ? &net->loops[0] : net_emptiest_loop(net));
    conn->fd = fd;
    conn->id = atomic_fetch_add(&net->next_id, 1);
    conn->marks_end = &conn->marks;
    return conn;
}

void net_conn_ref(struct net_conn *conn)
{
    (void)atomic_fetch_add_explicit(&conn->refs, 1, memory_order_relaxed);
}

void net_conn_unref(struct net_conn *conn)
{
    if (atomic_fetch_sub_explicit(&conn->refs, 1, memory_order_acq_rel) == 1) {
        struct net *net = conn->net;
        if (!conn->closed) { /* it never reached its loop */
            (void)atomic_fetch_sub(&conn->loop->assigned, 1);
        }

        net_dial_free(conn); /* if dialing was never started */
        free(conn->requester);
        free(conn);
        net_unref(net);
    }
}

bool net_conn_watch(struct net_conn *conn, int op, uint32_t events)
{
    struct epoll_event event = {.events = events, .data.ptr = conn};
    if (epoll_ctl(conn->loop->epoll_fd, op, conn->fd, &event) != 0) {
        net_conn_set_error(conn, strerror(errno));
        return false;
    }

    conn->events = events;
    return true;
}

void net_socket_close(struct net_loop *loop, int fd)
{
    if (fd >= 0) {
        (void)epoll_ctl(loop->epoll_fd, EPOLL_CTL_DEL, fd, NULL); /* fails if it was never added */
        (void)close(fd);
    }
}

void net_conn_open(struct net_conn *conn)
{
    const int on = 1;
    bool watched = conn->dialed || conn->net->conf.tls != NULL;

    net_dial_free(conn);
    conn->open = true;
    conn->open_us = conn->read_us = conn->loop->now_us;
    conn->lacks_tls = conn->tls == NULL && tls_required(conn->net->conf.tls);
    (void)setsockopt(conn->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);

    if (!net_conn_watch(conn, watched ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, EPOLLIN) ||
        !conn->net->protocol->open(conn)) {
        net_conn_close_now(conn, NULL);
        return;
    }

    net_check_at(conn, conn->loop->now_us); /* the check computes the first timeouts */
    net_schedule_flush(conn);

    if (conn->dialed) {
        net_conn_flush(conn); /* a client's greeting is sent before anything is read */
    }
}

void net_conn_set_client(struct net_conn *conn, uint64_t client)
{
    conn->client = client;
    if (list_is_linked(&conn->unauthenticated_node)) {
        net_unauthenticated_leave(conn, client == conn->address_hash ? 0 : client);
    }
}

void net_conn_set_busy(struct net_conn *conn)
{
    if (!conn->served && !conn->net->conf.authenticates) {
        net_unauthenticated_leave(conn, 0);
    }
    conn->served = true;
    list_remove(&conn->idle_node);
}

void net_conn_set_idle(struct net_conn *conn)
{
    uint32_t idle_ms = conn->net->conf.idle_ms;
    if (conn->closed || conn->closing || list_is_linked(&conn->idle_node)) {
        return;
    }

    conn->idle_us = conn->loop->now_us;
    list_push_back(&conn->loop->idle, &conn->idle_node);

    if (idle_ms > 0) {
        net_check_at(conn, conn->idle_us + (uint64_t)idle_ms * 1000);
    }
}

/* ---- read ------------------------------------------------------------------------------------ */

ssize_t net_read(struct net_conn *conn, const struct iovec *iov, int count)
{
    struct iovec allowed;

    if (is_refused(conn)) {
        allowed.iov_base = iov->iov_base;
        allowed.iov_len = MIN(iov->iov_len, REFUSED_BYTES_MAX - conn->refused_bytes);
        if (allowed.iov_len == 0) {
            return 0;
        }
        iov = &allowed;
        count = 1;
    }

    ssize_t len = conn->tls == NULL ? readv(conn->fd, iov, count) : tls_read(conn->tls, iov, count);
    if (len > 0) {
        conn->refused_bytes += is_refused(conn) ? (uint32_t)len : 0;
        conn->read_us = conn->loop->now_us;
        conn->gather.bytes += (uint64_t)len;
        return len;
    }

    if (len == 0) {
        net_conn_set_error(conn, peer_closed);
    } else if (errno == EAGAIN || errno == EINTR) {
        return 0;
    } else if (conn->tls != NULL && tls_error(conn->tls)[0] != '\0') {
        net_conn_set_error(conn, tls_error(conn->tls));
    } else {
        net_conn_set_error(conn, strerror(errno));
    }

    return -1;
}

bool net_read_pending(const struct net_conn *conn)
{
    return conn->tls != NULL && conn->refused_bytes < REFUSED_BYTES_MAX && tls_pending(conn->tls);
}

/* The flush updates the epoll events, so a pause that ends in the same pass costs no system
 * call. */
void net_pause_reading(struct net_conn *conn, bool close_on_eof)
{
    conn->paused = true;
    conn->resumed = false;
    conn->close_on_eof = close_on_eof;
    net_schedule_flush(conn);
}

void net_resume_reading(struct net_conn *conn)
{
    if (conn->paused) {
        conn->paused = conn->close_on_eof = false;
        conn->resumed = true;
        net_schedule_flush(conn);
    }
}

/* Run the callback `read`. @return false if the connection has been closed */
static bool run_read(struct net_conn *conn)
{
    conn->resumed = false;
    if (conn->net->protocol->read(conn)) {
        return true;
    }

    conn->closing = true;
    (void)net_out_flush(conn); /* the protocol may have an error to send */
    net_conn_close_now(conn, NULL);
    return false;
}

void net_conn_event(struct net_conn *conn, uint32_t events)
{
    if ((events & EPOLLOUT) != 0) {
        conn->blocked = false;
    }
    if (conn->survives_reset && (events & (EPOLLERR | EPOLLHUP)) != 0) {
        conn->is_reset = true;
        conn->blocked = false;
    }

    if (net_conn_may_read(conn)) {
        if ((events & ~(uint32_t)EPOLLOUT) != 0) {
            (void)run_read(conn);
        }
    } else if (!conn->survives_reset &&
               (events & (EPOLLERR | EPOLLHUP | (conn->close_on_eof ? EPOLLRDHUP : 0))) != 0) {
        net_conn_close_now(conn, peer_closed);
    }
    net_schedule_flush(conn);
}

/* ---- flush ----------------------------------------------------------------------------------- */

void net_schedule_flush(struct net_conn *conn)
{
    STI_DEBUG_ASSERT(net_on_loop(conn));
    if (!list_is_linked(&conn->flush_node) && !conn->closed) {
        list_push_back(&conn->loop->flushes, &conn->flush_node);
    }
}

/* The events that epoll must watch. */
static uint32_t wanted_events(const struct net_conn *conn)
{
    uint32_t output = conn->blocked ? EPOLLOUT : 0;

    /* A reset is reported whatever is asked for, and without end unless it is edge-triggered. */
    if (!net_conn_may_read(conn) && conn->survives_reset && conn->is_reset) {
        return EPOLLET;
    }
    if (!net_conn_may_read(conn)) {
        return output | (conn->close_on_eof ? EPOLLRDHUP : 0);
    }
    return output | (list_is_linked(&conn->gather.node) ? 0 : EPOLLIN);
}

void net_conn_send(struct net_conn *conn)
{
    list_remove(&conn->flush_node);

    /* Only the loop closes a connection. `blocked` keeps it from flushing a failed output again. */
    if (!net_out_flush(conn)) {
        conn->closing = conn->blocked = true;
    }

    if (conn->closing || conn->resumed || wanted_events(conn) != conn->events) {
        net_schedule_flush(conn);
    }
}

void net_conn_flush(struct net_conn *conn)
{
    if (conn->moving && net_accept_move(conn)) {
        return;
    }

    /* After a pause the protocol may have input left, which epoll does not report. */
    bool must_read = conn->resumed && conn->muted_us == 0 && !conn->closing;
    if (must_read && !run_read(conn)) {
        return;
    }

    if ((conn->open && !net_out_flush(conn)) || conn->closing) {
        net_conn_close_now(conn, NULL);
        return;
    }

    uint32_t events = wanted_events(conn);
    if (!conn->open || events == conn->events) {
        return;
    }

    /* A client that never reads again causes no event, so only a timer finds it. */
    if (conn->blocked && conn->net->conf.stall_ms > 0) {
        net_check_at(conn, conn->loop->now_us + (uint64_t)conn->net->conf.stall_ms * 1000);
    }
    if (!net_conn_watch(conn, EPOLL_CTL_MOD, events)) {
        net_conn_close_now(conn, NULL);
    }
}

/* ---- close ----------------------------------------------------------------------------------- */

void net_conn_set_error(struct net_conn *conn, const char *error)
{
    if (conn->error[0] == '\0') {
        (void)snprintf(conn->error, sizeof conn->error, "%s", error);
    }
}

void net_conn_close(struct net_conn *conn)
{
    conn->closing = true;
    net_schedule_flush(conn);
}

void net_conn_reset(struct net_conn *conn)
{
    const struct linger reset = {.l_onoff = 1, .l_linger = 0};

    /* If this fails, the connection still closes. */
    (void)setsockopt(conn->fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    tls_session_abort(conn->tls);
    net_conn_close(conn);
}

void net_conn_drain(struct net_conn *conn)
{
    if (!conn->open) {
        net_conn_close(conn);
    } else if (!conn->draining && !conn->closing && !conn->closed) {
        conn->draining = true;
        conn->net->protocol->drain(conn);
        net_schedule_flush(conn);
    }
}

void net_conn_abort(struct net_conn *conn, enum net_abort reason)
{
    if (conn->open && conn->net->protocol->abort != NULL) {
        conn->net->protocol->abort(conn, reason);
    }
    conn->closing = true;
    net_conn_flush(conn);
}

void net_conn_close_now(struct net_conn *conn, const char *error)
{
    int fd = conn->fd;
    STI_DEBUG_ASSERT(net_on_loop(conn));
    STI_ASSERT(!conn->closed);

    if (error != NULL) {
        net_conn_set_error(conn, error);
    }

    conn->closed = true;
    conn->fd = -1;
    conn->net->protocol->closed(conn);
    net_out_discard(conn);
    net_dial_free(conn);
    tls_session_free(conn->tls);
    conn->tls = NULL;
    net_socket_close(conn->loop, fd);
    net_handshake_dequeue(conn);
    net_unauthenticated_leave(conn, 0);
    net_address_leave(conn);
    (void)atomic_fetch_sub(&conn->loop->assigned, 1);
    (void)atomic_fetch_sub(&conn->net->connections, 1);
    (void)atomic_fetch_sub(&conn->loop->conn_count, 1);
    sti_metric_sub(conn->net->conf.descriptors.connections, conn->dialed ? 0 : 1);
    list_remove(&conn->idle_node);
    list_remove(&conn->flush_node);
    list_remove(&conn->gather.node);
    list_remove(&conn->loop_node);
    list_push_back(&conn->loop->closed, &conn->loop_node);
}

/* ---- timeouts -------------------------------------------------------------------------------- */

/* Drain a connection that has been idle for too long. @return the time of the next check */
static uint64_t check_idle(struct net_conn *conn)
{
    const struct net_conf *conf = &conn->net->conf;
    uint64_t timeout_us = (uint64_t)(conn->served ? conf->idle_ms : conf->stall_ms) * 1000;
    if (timeout_us == 0 || !list_is_linked(&conn->idle_node) || conn->draining || conn->closing) {
        return UINT64_MAX;
    }
    if (conn->loop->now_us - conn->idle_us < timeout_us) {
        return conn->idle_us + timeout_us;
    }
    if (!conn->served) {
        (void)atomic_fetch_add(&conn->net->stalled, 1);
    }

    net_conn_drain(conn);
    return conn->served ? UINT64_MAX : conn->loop->now_us + REFUSED_US;
}

uint64_t net_conn_check(struct net_conn *conn)
{
    struct net *net = conn->net;
    uint64_t due_us = UINT64_MAX;

    if (!conn->open) {
        return conn->dialed ? net_dial_check(conn) : net_handshake_check(conn);
    }
    if (conn->out != NULL && net->conf.stall_ms > 0) {
        due_us = conn->write_us + (uint64_t)net->conf.stall_ms * 1000;
    }

    if (conn->loop->now_us >= due_us) {
        (void)atomic_fetch_add(&net->stalled, 1);
        net_conn_close_now(conn, "the other side did not read in time");
        return UINT64_MAX;
    }

    /* A drain waits for an unfinished request, which must not last for ever if it is the first. */
    bool overdue = conn->draining && !conn->served && !conn->dialed && net->conf.stall_ms > 0;
    if (is_refused(conn) || overdue) {
        uint64_t since_us = conn->open_us;
        if (!is_refused(conn)) {
            since_us = conn->idle_us + (uint64_t)net->conf.stall_ms * 1000;
        }

        due_us = MIN(due_us, since_us + REFUSED_US);
        if (conn->loop->now_us >= due_us) {
            net_conn_abort(conn, NET_ABORT_IDLE);
            return UINT64_MAX;
        }
    }

    if (conn->muted_us > conn->loop->now_us) {
        due_us = MIN(due_us, conn->muted_us);
    } else if (conn->muted_us != 0) {
        conn->muted_us = 0;
        net_schedule_flush(conn);
    }

    uint64_t protocol_us = net->protocol->check != NULL ? net->protocol->check(conn) : UINT64_MAX;
    uint64_t idle_us = check_idle(conn);
    return MIN(due_us, MIN(protocol_us, idle_us));
}
