/* handshake.c -- TLS on a new connection, before it speaks HTTP/2.
 *
 * A step of a handshake can take a millisecond. So a socket that is ready only joins the loop's
 * queue, and is not watched meanwhile. Each pass takes a few steps from that queue: a thousand new
 * clients delay each other, but not the calls on open connections.
 */
#include <errno.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/epoll.h>

#include "http2_internal.h"

enum { STEPS = 2 /* in one pass */ };

int h2_handshake_begin(struct conn *conn)
{
    const int on = 1;
    conn->tls = tls_session_new(conn->h2->conf->tls, conn->fd, conn->peer, conn->dialed);
    conn->begun_us = conn->heard_us = conn->loop->now_us;
    (void)setsockopt(conn->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (conn->tls == NULL ||
        h2_conn_watch(conn, conn->dialed ? EPOLL_CTL_MOD : EPOLL_CTL_ADD,
                      (conn->dialed ? EPOLLOUT : EPOLLIN) | EPOLLONESHOT) != 0) {
        h2_conn_broken(conn, strerror(errno));
        return -1;
    }
    h2_check_at(conn->loop, conn->begun_us + (uint64_t)conn->h2->conf->handshake_ms * 1000);
    return 0;
}

static void step(struct conn *conn)
{
    enum tls_step step = tls_handshake(conn->tls);
    if (step == TLS_WANTS_READ || step == TLS_WANTS_WRITE) {
        if (h2_conn_watch(conn, EPOLL_CTL_MOD,
                          (step == TLS_WANTS_READ ? EPOLLIN : EPOLLOUT) | EPOLLONESHOT) != 0) {
            h2_conn_fail(conn, strerror(errno));
        }
        return;
    }
    if (step == TLS_FAILED ||
        (step == TLS_PLAIN && conn->dialed && tls_required(conn->h2->conf->tls))) {
        h2_conn_fail(conn, tls_error(conn->tls));
        return;
    }
    if (step == TLS_PLAIN) { /* where TLS is required, h2_call_begin tells the client so */
        tls_session_free(conn->tls);
        conn->tls = NULL;
    }
    if (conn->dialed) {
        h2_dial_handshake_done(conn);
    } else if (h2_conn_open(conn) != 0) {
        h2_conn_close(conn);
    }
}

void h2_handshake_event(struct conn *conn)
{
    if (conn->dialed) { /* the node's own connections do not wait behind strangers */
        step(conn);
    } else if (!link_in(&conn->handshake_link)) {
        link_add(&conn->loop->handshakes, &conn->handshake_link);
    }
}

void h2_handshakes_run(struct loop *loop)
{
    struct link *at;
    for (int i = 0; i < STEPS && (at = link_first(&loop->handshakes)) != NULL; i++) {
        link_del(at);
        step(STI_CONTAINER_OF(at, struct conn, handshake_link));
    }
}

uint64_t h2_handshake_check(struct conn *conn)
{
    uint64_t most_us = (uint64_t)conn->h2->conf->handshake_ms * 1000;
    if (most_us == 0) {
        return UINT64_MAX;
    }
    if (conn->loop->now_us - conn->begun_us < most_us) {
        return conn->begun_us + most_us;
    }
    (void)atomic_fetch_add(&conn->h2->stalled, 1);
    h2_conn_close(conn);
    return UINT64_MAX;
}
