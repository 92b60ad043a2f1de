/* dial.c -- calls to other nodes: each makes a connection for itself alone.
 *
 * A name is looked up on the executor, since that may take long; an address needs no lookup. Then
 * every address that was found is tried, one after the other, until the time is over. What fails
 * ends the call as UNAVAILABLE, with the reason.
 */
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "http2_internal.h"

struct dialing {
    struct sti_task task; /* first */
    struct ask ask;
    struct conn *conn; /* a reference while it is looked up */
    bool looking_up;
    bool plain;  /* the other side has answered without TLS */
    int failure; /* errno of the addresses tried so far; anything but a refusal wins */
    uint64_t until_us;
    uint32_t timeout_ms;
    int error; /* of getaddrinfo */
    struct addrinfo *found, *at, *tried;
    char *port; /* behind the host */
    char host[];
};

/* The headers of the request, in one piece of memory. */
struct dial_request {
    size_t count;
    nghttp2_nv fields[];
};

/* ---- connect --------------------------------------------------------------------------------- */

static void dialing_free(struct dialing *dialing)
{
    if (dialing->found != NULL) {
        freeaddrinfo(dialing->found);
    }
    free(dialing);
}

void h2_dial_drop(struct conn *conn)
{
    struct dialing *dialing = conn->dialing;
    conn->dialing = NULL;
    if (dialing != NULL && !dialing->looking_up) {
        dialing_free(dialing);
    }
}

static void connected(struct conn *conn)
{
    struct h2_call *call = STI_CONTAINER_OF(link_first(&conn->calls), struct h2_call, link);
    h2_dial_drop(conn);
    if (h2_conn_open(conn) != 0) {
        h2_conn_close(conn);
        return;
    }
    call->stream = nghttp2_submit_headers(conn->session, NGHTTP2_FLAG_NONE, -1, NULL,
                                          call->request->fields, call->request->count, call);
    if (call->stream < 0) {
        h2_conn_fail(conn, nghttp2_strerror(call->stream));
        return;
    }
    call->streaming = call->headers_sent = true;
    call->window_out = conn->stream_window_out;
    call->out_us = conn->loop->now_us;
    h2_call_queue(call);
    h2_conn_settle(conn); /* nghttp2 has a stream only once its headers are sent */
}

/* Try the next address. @param why  errno of the one before, 0: there was none */
static void connect_next(struct conn *conn, int why)
{
    struct dialing *dialing = conn->dialing;
    if (dialing->failure == 0 || dialing->failure == ECONNREFUSED) {
        dialing->failure = why;
    }
    while (dialing->at != NULL) {
        const struct addrinfo *at = dialing->at;
        dialing->tried = dialing->at;
        dialing->at = at->ai_next;
        conn->fd = socket(at->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        if (conn->fd >= 0 &&
            (connect(conn->fd, at->ai_addr, at->ai_addrlen) == 0 || errno == EINPROGRESS)) {
            if (h2_conn_watch(conn, EPOLL_CTL_ADD, EPOLLOUT) == 0) {
                return;
            }
        }
        why = errno;
        if (conn->fd >= 0) {
            (void)close(conn->fd);
            conn->fd = -1;
        }
    }
    conn->refused = dialing->failure == ECONNREFUSED;
    h2_conn_fail(conn, strerror(dialing->failure != 0 ? dialing->failure : why));
}

void h2_dial_event(struct conn *conn)
{
    int why = 0;
    socklen_t len = sizeof why;
    if (getsockopt(conn->fd, SOL_SOCKET, SO_ERROR, &why, &len) != 0) {
        why = errno;
    }
    if (why == 0) {
        if (conn->h2->conf->tls == NULL || conn->dialing->plain) {
            connected(conn);
        } else if (h2_handshake_begin(conn) != 0) {
            h2_conn_close(conn);
        }
        return;
    }
    (void)close(conn->fd);
    conn->fd = -1;
    connect_next(conn, why);
}

void h2_dial_handshake_done(struct conn *conn)
{
    if (conn->tls != NULL) {
        connected(conn);
        return;
    }
    (void)close(conn->fd);
    conn->fd = -1;
    conn->dialing->plain = true;
    conn->dialing->at = conn->dialing->tried;
    connect_next(conn, 0);
}

uint64_t h2_dial_check(struct conn *conn)
{
    char text[40];
    if (conn->loop->now_us < conn->dialing->until_us) {
        return conn->dialing->until_us;
    }
    (void)snprintf(text, sizeof text, "no answer within %u ms", conn->dialing->timeout_ms);
    h2_conn_fail(conn, text);
    return UINT64_MAX;
}

/* ---- names ----------------------------------------------------------------------------------- */

static int look_up(struct dialing *dialing, int flags)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = flags};
    return getaddrinfo(dialing->host, dialing->port, &hints, &dialing->found);
}

/* On the loop: the executor has found something, or nothing. */
static void run_found(struct ask *ask)
{
    struct dialing *dialing = STI_CONTAINER_OF(ask, struct dialing, ask);
    struct conn *conn = dialing->conn;
    conn->loop->resolving--;
    dialing->looking_up = false;
    if (conn->dialing != dialing) {
        dialing_free(dialing); /* the call has ended meanwhile */
    } else if (dialing->error != 0) {
        h2_conn_fail(conn, gai_strerror(dialing->error));
    } else {
        dialing->at = dialing->found;
        connect_next(conn, 0);
    }
    h2_conn_unref(conn);
}

static void run_task(struct sti_task *task)
{
    struct dialing *dialing = (struct dialing *)(void *)task;
    struct conn *conn = dialing->conn;
    dialing->error = look_up(dialing, 0);
    dialing->ask.run = run_found;
    h2_conn_ref(conn);                       /* until the loop has been woken */
    (void)h2_ask(conn->loop, &dialing->ask); /* it waits for that, even to end */
    h2_conn_unref(conn);
}

/* On the loop: a new call. */
static void run_dial(struct ask *ask)
{
    struct conn *conn = STI_CONTAINER_OF(ask, struct conn, ask);
    struct loop *loop = conn->loop;
    struct dialing *dialing = conn->dialing;
    const struct sti_host *host = conn->h2->host;
    (void)atomic_fetch_add(&conn->h2->connections, 1);
    link_add(&loop->conns, &conn->link);
    dialing->until_us = loop->now_us + (uint64_t)dialing->timeout_ms * 1000;
    h2_check_at(loop, dialing->until_us);
    if (loop->stop_seen > 0) {
        h2_conn_fail(conn, "the node is stopping");
    } else if (look_up(dialing, AI_NUMERICHOST | AI_NUMERICSERV) == 0) {
        dialing->at = dialing->found;
        connect_next(conn, 0);
    } else {
        h2_conn_ref(conn);
        dialing->looking_up = true;
        loop->resolving++;
        dialing->task.run = run_task;
        host->post(host->ctx, &dialing->task);
    }
}

/* ---- dial ------------------------------------------------------------------------------------ */

static struct dialing *dialing_new(const struct h2_dial *dial, struct conn *conn)
{
    size_t len = strlen(dial->address);
    struct dialing *dialing = calloc(1, sizeof *dialing + len + 2);
    if (dialing == NULL) {
        return NULL;
    }
    const char *colon = strrchr(dial->address, ':');
    size_t host_len = colon != NULL ? (size_t)(colon - dial->address) : len;
    bool brackets = host_len > 1 && dial->address[0] == '[' && dial->address[host_len - 1] == ']';
    memcpy(dialing->host, dial->address + brackets, host_len - 2 * (size_t)brackets);
    dialing->port = dialing->host + host_len + 1;
    memcpy(dialing->port, colon != NULL ? colon + 1 : "", colon != NULL ? len - host_len - 1 : 0);
    dialing->conn = conn;
    dialing->timeout_ms = dial->connect_timeout_ms;
    return dialing;
}

static struct dial_request *request_new(const struct h2_dial *dial)
{
    const struct h2_header first[] = {
        {":method", "POST", 4},
        {":scheme", "http", 4},
        {":path", dial->path, strlen(dial->path)},
        {":authority", dial->address, strlen(dial->address)},
        {"te", "trailers", 8},
        {"content-type", "application/grpc", 16},
    };
    enum { FIRST = sizeof first / sizeof *first };
    size_t count = FIRST + dial->header_count, size = 0;
    for (size_t i = 0; i < count; i++) {
        size += h2_field_size(i < FIRST ? &first[i] : &dial->headers[i - FIRST]);
    }
    struct dial_request *request = malloc(sizeof *request + count * sizeof(nghttp2_nv) + size);
    if (request != NULL) {
        char *text = (char *)&request->fields[count];
        request->count = count;
        for (size_t i = 0; i < count; i++) {
            text = h2_field_put(&request->fields[i], text,
                                i < FIRST ? &first[i] : &dial->headers[i - FIRST]);
        }
    }
    return request;
}

int h2_call_dial(struct h2 *h2, const struct h2_dial *dial, struct h2_call **out,
                 struct sti_err *err)
{
    *out = NULL;
    int rc = h2_start(h2, err);
    if (rc != STI_OK) {
        return rc;
    }
    struct loop *loop = &h2->loops[atomic_fetch_add(&h2->next_loop, 1) % h2->conf->loops];
    struct conn *conn = h2_conn_new(loop, -1);
    if (conn == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to connect to %.100s", dial->address);
    }
    conn->dialed = true;
    (void)snprintf(conn->peer, sizeof conn->peer, "%s", dial->address);
    struct h2_call *call = h2_call_new(conn);
    conn->dialing = dialing_new(dial, conn);
    struct dial_request *request = request_new(dial);
    if (call == NULL || conn->dialing == NULL || request == NULL) {
        free(request);
        rc = sti_err_set(err, STI_E_NO_MEMORY, "no memory to connect to %.100s", dial->address);
        goto undo;
    }
    call->user = dial->user;
    call->request = request;
    link_add(&conn->calls, &call->link);
    h2_call_ref(call); /* the caller's */
    conn->ask.run = run_dial;
    if (h2_ask(loop, &conn->ask)) {
        *out = call;
        return STI_OK;
    }
    h2_call_unref(call);
    rc = sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
undo:
    h2_dial_drop(conn);
    if (call != NULL) {
        (void)atomic_fetch_sub(&h2->calls, 1);
        h2_call_unref(call);
    }
    h2_conn_unref(conn);
    return rc;
}
