/* dial.c -- establishes outgoing connections.
 *
 * A host name is looked up on the executor, because that can block; a numeric address needs no
 * lookup. The addresses are then tried in order until one connects or the timeout expires.
 */
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "lib/base/localhost.h"
#include "net_internal.h"

struct net_dial {
    struct sti_task lookup; /* runs on the executor */
    struct net_task lookup_done;
    struct net_conn *conn; /* holds a reference during the lookup */
    bool looking_up;
    bool plain;        /* the server has answered without TLS */
    int lookup_error;  /* the result of getaddrinfo */
    int connect_error; /* the first errno other than ECONNREFUSED; else ECONNREFUSED or 0 */
    uint64_t deadline_us;
    uint32_t timeout_ms;
    struct addrinfo *addresses, *current, *next;
    char *port; /* stored behind the host */
    char host[];
};

/* ---- connect --------------------------------------------------------------------------------- */

static void dial_free(struct net_dial *dial)
{
    if (dial->addresses != NULL) {
        freeaddrinfo(dial->addresses);
    }
    free(dial);
}

void net_dial_free(struct net_conn *conn)
{
    struct net_dial *dial = conn->dial;
    conn->dial = NULL;
    if (dial != NULL && !dial->looking_up) { /* else on_lookup_done frees it */
        dial_free(dial);
    }
}

static void close_socket(struct net_conn *conn)
{
    net_socket_close(conn->loop, conn->fd);
    conn->fd = -1;
}

/* Try the next address, or close the connection if none is left.
 * @param error  the errno of the previous attempt, or 0 */
static void connect_next(struct net_conn *conn, int error)
{
    struct net_dial *dial = conn->dial;
    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = conn};
    close_socket(conn);
    if (dial->connect_error == 0 || dial->connect_error == ECONNREFUSED) {
        dial->connect_error = error;
    }
    while (dial->next != NULL) {
        const struct addrinfo *at = dial->current = dial->next;
        dial->next = at->ai_next;
        conn->fd = socket(at->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
        if (conn->fd >= 0 &&
            (connect(conn->fd, at->ai_addr, at->ai_addrlen) == 0 || errno == EINPROGRESS) &&
            epoll_ctl(conn->loop->epoll_fd, EPOLL_CTL_ADD, conn->fd, &event) == 0) {
            return;
        }
        error = errno;
        close_socket(conn);
    }
    conn->connect_refused = dial->connect_error == ECONNREFUSED;
    net_conn_close_now(conn, strerror(dial->connect_error != 0 ? dial->connect_error : error));
}

void net_dial_event(struct net_conn *conn)
{
    int error = 0;
    socklen_t len = sizeof error;
    if (getsockopt(conn->fd, SOL_SOCKET, SO_ERROR, &error, &len) != 0) {
        error = errno;
    }
    if (error != 0) {
        connect_next(conn, error);
    } else if (conn->net->conf.tls == NULL || conn->dial->plain) {
        net_conn_open(conn);
    } else {
        net_handshake_begin(conn);
    }
}

void net_dial_plain(struct net_conn *conn)
{
    conn->dial->plain = true;
    conn->dial->next = conn->dial->current;
    connect_next(conn, 0);
}

uint64_t net_dial_check(struct net_conn *conn)
{
    char text[40];
    if (conn->loop->now_us < conn->dial->deadline_us) {
        return conn->dial->deadline_us;
    }
    (void)snprintf(text, sizeof text, "no answer within %u ms", conn->dial->timeout_ms);
    net_conn_close_now(conn, text);
    return UINT64_MAX;
}

/* ---- name lookup ----------------------------------------------------------------------------- */

static int look_up(struct net_dial *dial, int flags)
{
    struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = flags};
    int rc = getaddrinfo(localhost_resolve(dial->host), dial->port, &hints, &dial->addresses);
    dial->next = dial->addresses;
    return rc;
}

static void on_lookup_done(struct net_task *task)
{
    struct net_dial *dial = STI_CONTAINER_OF(task, struct net_dial, lookup_done);
    struct net_conn *conn = dial->conn;
    conn->loop->lookups--;
    dial->looking_up = false;
    if (conn->closed) {
        dial_free(dial);
    } else if (dial->lookup_error != 0) {
        net_conn_close_now(conn, gai_strerror(dial->lookup_error));
    } else {
        connect_next(conn, 0);
    }
    net_conn_unref(conn);
}

/* @thread executor */
static void run_lookup(struct sti_task *task)
{
    struct net_dial *dial = STI_CONTAINER_OF(task, struct net_dial, lookup);
    struct net_conn *conn = dial->conn;
    dial->lookup_error = look_up(dial, 0);
    dial->lookup_done.run = on_lookup_done;
    net_conn_ref(conn);                       /* until net_post has woken the loop */
    (void)net_post(conn, &dial->lookup_done); /* a loop does not end during a lookup */
    net_conn_unref(conn);
}

/* ---- start ----------------------------------------------------------------------------------- */

/* The task that adds a dialed connection to its loop. */
static void run_dial(struct net_task *task)
{
    struct net_conn *conn = STI_CONTAINER_OF(task, struct net_conn, task);
    struct net_loop *loop = conn->loop;
    struct net_dial *dial = conn->dial;
    const struct sti_host *host = conn->net->host;
    (void)atomic_fetch_add(&conn->net->connections, 1);
    (void)atomic_fetch_add(&loop->conn_count, 1);
    list_push_back(&loop->conns, &conn->loop_node);
    dial->deadline_us = loop->now_us + (uint64_t)dial->timeout_ms * 1000;
    net_check_at(conn, dial->deadline_us);
    if (loop->stop_phase != STOP_NONE) {
        net_conn_close_now(conn, "the node is stopping");
    } else if (look_up(dial, AI_NUMERICHOST | AI_NUMERICSERV) == 0) {
        connect_next(conn, 0);
    } else {
        net_conn_ref(conn);
        dial->looking_up = true;
        loop->lookups++;
        dial->lookup.run = run_lookup;
        host->post(host->ctx, &dial->lookup);
    }
}

/* Allocate a struct net_dial, with the address split into host and port. */
static struct net_dial *dial_new(const char *address)
{
    size_t len = strlen(address);
    struct net_dial *dial = calloc(1, sizeof *dial + len + 2);
    if (dial == NULL) {
        return NULL;
    }
    const char *colon = strrchr(address, ':');
    size_t host_len = colon != NULL ? (size_t)(colon - address) : len;
    bool brackets = host_len > 1 && address[0] == '[' && address[host_len - 1] == ']';
    memcpy(dial->host, address + brackets, host_len - 2 * (size_t)brackets);
    dial->port = dial->host + host_len + 1;
    if (colon != NULL) {
        memcpy(dial->port, colon + 1, len - host_len - 1);
    }
    return dial;
}

int net_dial_new(struct net *net, const char *address, uint32_t timeout_ms, struct net_conn **out,
                 struct sti_err *err)
{
    *out = NULL;
    int rc = net_start(net, err);
    if (rc != STI_OK) {
        return rc;
    }
    struct net_dial *dial = dial_new(address);
    struct net_conn *conn = dial != NULL ? net_conn_new(net, -1) : NULL;
    if (conn == NULL) {
        free(dial);
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to connect to %.100s", address);
    }
    dial->conn = conn;
    dial->timeout_ms = timeout_ms;
    conn->dial = dial;
    conn->dialed = true;
    (void)snprintf(conn->peer, sizeof conn->peer, "%s", address);
    *out = conn;
    return STI_OK;
}

bool net_dial_start(struct net_conn *conn)
{
    conn->task.run = run_dial;
    return net_post(conn, &conn->task);
}
