/* connection.c -- the life of a connection: begin, limits of time, end.
 *
 * A connection ends in one of three ways. Gracefully (h2_conn_retire): GOAWAY says that no new
 * calls are taken, a moment later it names the last one, and the connection closes when that has
 * ended. At once, with a reason (h2_conn_end): GOAWAY, then it closes. Or it is broken. All of them
 * lead to h2_conn_close, which only h2_conn_settle and the loop call, never a callback; the memory
 * stays until no event of the same pass can name it.
 */
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "http2_internal.h"

enum { LAST_CALL_US = 200000 /* at most, until the other side has heard that we take no calls */ };

/* ---- begin ----------------------------------------------------------------------------------- */

struct conn *h2_conn_new(struct loop *loop, int fd)
{
    struct conn *conn = calloc(1, sizeof *conn);
    if (conn == NULL) {
        return NULL;
    }
    atomic_init(&conn->refs, 1);
    (void)atomic_fetch_add(&loop->h2->refs, 1);
    conn->h2 = loop->h2;
    conn->loop = loop;
    conn->fd = fd;
    conn->number = atomic_fetch_add(&loop->h2->next_connection, 1);
    conn->leaving_end = &conn->leaving;
    link_init(&conn->calls);
    link_init(&conn->sending);
    link_init(&conn->granting);
    return conn;
}

void h2_conn_ref(struct conn *conn)
{
    (void)atomic_fetch_add_explicit(&conn->refs, 1, memory_order_relaxed);
}

void h2_conn_unref(struct conn *conn)
{
    if (atomic_fetch_sub_explicit(&conn->refs, 1, memory_order_acq_rel) == 1) {
        struct h2 *h2 = conn->h2;
        free(conn);
        h2_unref(h2);
    }
}

int h2_conn_watch(struct conn *conn, int op, uint32_t events)
{
    struct epoll_event event = {.events = events, .data.ptr = conn};
    return epoll_ctl(conn->loop->epoll, op, conn->fd, &event);
}

int h2_conn_open(struct conn *conn)
{
    const int on = 1;
    conn->begun_us = conn->heard_us = conn->loop->now_us;
    conn->window_out = WINDOW_AT_START;
    conn->stream_window_out = WINDOW_AT_START;
    conn->frame_out_max = 16384;
    conn->in.preface_left = conn->dialed ? 0 : PREFACE;
    conn->credit = CONNECTION_WINDOW - WINDOW_AT_START; /* goes out behind our SETTINGS */
    (void)setsockopt(conn->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (h2_session_new(conn) != 0) {
        h2_conn_broken(conn, "out of memory");
        return -1;
    }
    bool watched = conn->dialed || conn->h2->conf->tls != NULL;
    if (h2_conn_watch(conn, watched ? EPOLL_CTL_MOD : EPOLL_CTL_ADD, EPOLLIN) != 0) {
        h2_conn_broken(conn, strerror(errno));
        return -1;
    }
    h2_conn_dirty(conn);
    h2_check_at(conn->loop, conn->loop->now_us); /* so that its times are known */
    return 0;
}

/* ---- with and without calls ------------------------------------------------------------------ */

void h2_conn_busy(struct conn *conn)
{
    conn->served = true;
    link_del(&conn->idle_link);
}

void h2_conn_idle(struct conn *conn)
{
    if (conn->closed || conn->closing) {
        return;
    }
    if (conn->dialed) {
        h2_conn_end(conn, NGHTTP2_NO_ERROR);
        return;
    }
    conn->idle_us = conn->loop->now_us;
    link_add(&conn->loop->idle, &conn->idle_link);
    if (conn->h2->conf->idle_ms > 0) {
        h2_check_at(conn->loop, conn->idle_us + (uint64_t)conn->h2->conf->idle_ms * 1000);
    }
}

void h2_conn_dirty(struct conn *conn)
{
    if (!link_in(&conn->dirty_link) && !conn->closed) {
        link_add(&conn->loop->dirty, &conn->dirty_link);
    }
}

/* ---- the end --------------------------------------------------------------------------------- */

void h2_conn_broken(struct conn *conn, const char *why)
{
    if (conn->broken[0] == '\0') {
        (void)snprintf(conn->broken, sizeof conn->broken, "%s", why);
    }
}

void h2_conn_retire(struct conn *conn)
{
    if (conn->session == NULL) { /* in its handshake */
        h2_conn_end(conn, NGHTTP2_NO_ERROR);
    } else if (!conn->retiring && !conn->closing) {
        conn->retiring = true;
        conn->retire_us = conn->loop->now_us + LAST_CALL_US;
        h2_check_at(conn->loop, conn->retire_us);
        (void)nghttp2_submit_shutdown_notice(conn->session);
        (void)nghttp2_submit_ping(conn->session, 0, NULL); /* its answer: h2_conn_last_call */
        h2_conn_dirty(conn);
    }
}

void h2_conn_last_call(struct conn *conn)
{
    if (conn->retiring && conn->retire_us != UINT64_MAX) {
        conn->retire_us = UINT64_MAX;
        (void)nghttp2_submit_goaway(conn->session, 0,
                                    nghttp2_session_get_last_proc_stream_id(conn->session),
                                    NGHTTP2_NO_ERROR, NULL, 0);
        h2_conn_dirty(conn);
    }
}

void h2_conn_end(struct conn *conn, uint32_t error)
{
    if (!conn->closing) {
        conn->closing = true;
        if (conn->session != NULL) {
            (void)nghttp2_session_terminate_session(conn->session, error);
        }
        h2_conn_dirty(conn);
    }
}

void h2_conn_send_away(struct conn *conn, uint32_t error)
{
    if (!conn->closing) {
        const char *foreign = conn->in.foreign;
        const char *reason = foreign != NULL ? foreign : nghttp2_http2_strerror(error);
        (void)atomic_fetch_add(&conn->h2->sent_away, 1);
        sti_log(conn->h2->host, STI_LOG_WARN, "connection_refused_input",
                "closed a connection because of invalid or excessive input",
                STI_F_STR("peer", conn->peer), STI_F_STR("reason", reason));
        h2_conn_broken(conn, reason);
        h2_conn_end(conn, error);
    }
}

void h2_conn_close(struct conn *conn)
{
    struct loop *loop = conn->loop;
    struct link *at;
    struct message *message;
    int fd = conn->fd;
    struct h2_status status = {.code = conn->dialed ? H2_GRPC_UNAVAILABLE : H2_GRPC_CANCELLED,
                               .message = conn->broken[0] != '\0' ? conn->broken
                                                                  : "the connection was closed",
                               .refused = conn->refused};
    conn->closed = true;
    conn->fd = -1;
    h2_out_drop(conn);
    while ((at = link_first(&conn->calls)) != NULL) {
        h2_call_lost(STI_CONTAINER_OF(at, struct h2_call, link), &status);
    }
    if (!conn->dialed && conn->h2->events->gone != NULL) {
        conn->h2->events->gone(conn->h2->ctx, conn->number);
    }
    while ((message = conn->leaving) != NULL) {
        conn->leaving = message->next;
        h2_message_free(message);
    }
    conn->leaving_end = &conn->leaving;
    h2_dial_drop(conn);
    nghttp2_session_del(conn->session);
    conn->session = NULL;
    free(conn->headers);
    conn->headers = NULL;
    tls_session_free(conn->tls);
    conn->tls = NULL;
    if (fd >= 0) {
        (void)close(fd);
    }
    h2_address_leave(conn);
    (void)atomic_fetch_sub(&conn->h2->connections, 1);
    link_del(&conn->idle_link);
    link_del(&conn->dirty_link);
    link_del(&conn->handshake_link);
    link_del(&conn->link);
    link_add(&loop->dead, &conn->link);
}

void h2_conn_fail(struct conn *conn, const char *why)
{
    h2_conn_broken(conn, why);
    h2_conn_close(conn);
}

void h2_conn_settle(struct conn *conn)
{
    if (conn->session == NULL) { /* closed, or not connected yet */
        if (!conn->closed && conn->closing) {
            h2_conn_close(conn);
        }
        return;
    }
    int rc = h2_conn_flush(conn);
    bool done = conn->out == NULL && nghttp2_session_want_read(conn->session) == 0 &&
                nghttp2_session_want_write(conn->session) == 0;
    if (rc != 0 || conn->closing || done) {
        h2_conn_close(conn);
        return;
    }
    if (conn->blocked != conn->watching) {
        conn->watching = conn->blocked;
        h2_stall_begins(conn->loop);
        if (h2_conn_watch(conn, EPOLL_CTL_MOD, conn->blocked ? EPOLLIN | EPOLLOUT : EPOLLIN) != 0) {
            h2_conn_fail(conn, strerror(errno));
        }
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

static uint64_t sooner(uint64_t a, uint64_t b)
{
    return a < b ? a : b;
}

/* Since when a message stands still: one that came in part though more was allowed, or an answer
 * that is not taken. `now_us`: it does not, but may any time. UINT64_MAX: there is none. */
static uint64_t stands_since(const struct h2_call *call, uint64_t now_us)
{
    bool in = call->window_in > 0 && !link_in(&call->waiting_link);
    uint64_t in_us = in ? call->in_us : now_us;
    uint64_t out_us = link_in(&call->sending_link) ? now_us : call->out_us;
    return sooner(call->prefix_have > 0 ? in_us : UINT64_MAX,
                  call->out != NULL ? out_us : UINT64_MAX);
}

static uint64_t call_check(struct h2_call *call, uint64_t now_us, uint64_t stall_us)
{
    uint64_t since_us = stall_us > 0 ? stands_since(call, now_us) : UINT64_MAX;
    if (now_us >= call->deadline_us) {
        h2_call_refuse(call, H2_GRPC_DEADLINE_EXCEEDED, "the deadline has passed");
        return UINT64_MAX;
    }
    if (since_us == UINT64_MAX) {
        return call->deadline_us;
    }
    if (now_us - since_us >= stall_us) {
        (void)atomic_fetch_add(&call->conn->h2->stalled, 1);
        h2_call_refuse(call, H2_GRPC_RESOURCE_EXHAUSTED,
                       since_us == call->in_us && call->prefix_have > 0
                           ? "the rest of the message did not arrive in time"
                           : "the client did not read the response in time");
        return UINT64_MAX;
    }
    return sooner(call->deadline_us, since_us + stall_us);
}

static uint64_t calls_check(struct conn *conn, uint64_t now_us, uint64_t stall_us)
{
    uint64_t due_us = UINT64_MAX;
    struct link *next;
    for (struct link *at = conn->calls.next; at != &conn->calls; at = next) {
        next = at->next;
        due_us = sooner(due_us,
                        call_check(STI_CONTAINER_OF(at, struct h2_call, link), now_us, stall_us));
    }
    return due_us;
}

/* @return when to look again; 0: it does not answer */
static uint64_t keepalive(struct conn *conn, uint64_t now_us)
{
    const struct h2_conf *conf = conn->h2->conf;
    uint64_t every_us = (uint64_t)conf->keepalive_ms * 1000;
    uint64_t timeout_us = (uint64_t)conf->keepalive_timeout_ms * 1000;
    if (every_us == 0) {
        return UINT64_MAX;
    }
    if (conn->pinged_us == 0 && now_us - conn->heard_us >= every_us) {
        conn->pinged_us = now_us;
        (void)nghttp2_submit_ping(conn->session, 0, NULL);
        h2_conn_dirty(conn);
    }
    if (conn->pinged_us == 0) {
        return conn->heard_us + every_us;
    }
    return now_us - conn->pinged_us >= timeout_us ? 0 : conn->pinged_us + timeout_us;
}

uint64_t h2_conn_check(struct conn *conn)
{
    const struct h2_conf *conf = conn->h2->conf;
    uint64_t now_us = conn->loop->now_us, stall_us = (uint64_t)conf->stall_ms * 1000;
    uint64_t idle_us = (uint64_t)conf->idle_ms * 1000;
    if (conn->dialing != NULL) {
        return h2_dial_check(conn);
    }
    if (conn->session == NULL) {
        return h2_handshake_check(conn);
    }
    uint64_t due_us = keepalive(conn, now_us);
    if (due_us == 0) {
        h2_conn_fail(conn, "no answer to a keepalive ping");
        return UINT64_MAX;
    }
    if (stall_us > 0 && conn->out != NULL && now_us - conn->moved_us >= stall_us) {
        (void)atomic_fetch_add(&conn->h2->stalled, 1);
        h2_conn_fail(conn, "the other side did not read in time");
        return UINT64_MAX;
    }
    due_us = sooner(due_us, calls_check(conn, now_us, stall_us));
    if (conn->out != NULL && stall_us > 0) {
        due_us = sooner(due_us, conn->moved_us + stall_us);
    }
    if (conn->retiring) {
        if (now_us >= conn->retire_us) {
            h2_conn_last_call(conn);
        }
        return sooner(due_us, conn->retire_us);
    }
    if (link_in(&conn->idle_link)) {
        uint64_t most_us = conn->served ? idle_us : stall_us;
        if (most_us > 0 && now_us - conn->idle_us >= most_us) {
            (void)atomic_fetch_add(&conn->h2->stalled, conn->served ? 0 : 1);
            h2_conn_retire(conn);
            return sooner(due_us, conn->retire_us);
        }
        due_us = most_us > 0 ? sooner(due_us, conn->idle_us + most_us) : due_us;
    }
    return due_us;
}
