/* dial.c -- establishes outgoing connections.
 *
 * Each attempt looks up its host name, so that it finds a host that has moved. If the name servers
 * fail or are slow, it uses the last known addresses. A numeric address needs no lookup. The
 * addresses are tried in order until one connects or the timeout expires.
 */
#include <errno.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "net_internal.h"
#include "resolver.h"

enum { LOOKUP_SLOW_US = 100000 }; /* after this time, a lookup does not delay known addresses */

struct net_dial {
    bool looking_up;
    bool plain;        /* the server has responded without TLS */
    int connect_error; /* the first errno other than ECONNREFUSED; else ECONNREFUSED or 0 */
    uint64_t deadline_us;
    uint32_t timeout_ms;
    struct net_resolution resolved;
    unsigned next; /* index of the next address to try */
    char *port;    /* stored behind the host */
    char host[];
};

/* ---- connect --------------------------------------------------------------------------------- */

void net_dial_free(struct net_conn *conn)
{
    free(conn->dial);
    conn->dial = NULL;
}

static void close_socket(struct net_conn *conn)
{
    net_socket_close(conn->loop, conn->fd);
    conn->fd = -1;
}

/* Open a socket and start to connect. @return false with errno set; the caller closes the socket */
static bool connect_start(struct net_conn *conn, const union net_sockaddr *at)
{
    conn->fd = socket(at->any.sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (conn->fd < 0) {
        return false;
    }

    socklen_t len = at->any.sa_family == AF_INET ? sizeof at->v4 : sizeof at->v6;
    if (connect(conn->fd, &at->any, len) != 0 && errno != EINPROGRESS) {
        return false;
    }

    /* The socket becomes writable when the attempt ends, also if it fails. */
    struct epoll_event event = {.events = EPOLLOUT, .data.ptr = conn};
    return epoll_ctl(conn->loop->epoll_fd, EPOLL_CTL_ADD, conn->fd, &event) == 0;
}

/* Try the next address, or close the connection if none is left.
 * @param error  the errno of the previous attempt, or 0 */
static void connect_next(struct net_conn *conn, int error)
{
    struct net_dial *dial = conn->dial;
    close_socket(conn);

    /* The connection counts as refused only if no earlier attempt has failed in another way. */
    if (dial->connect_error == 0 || dial->connect_error == ECONNREFUSED) {
        dial->connect_error = error;
    }

    while (dial->next < dial->resolved.endpoints.count) {
        if (connect_start(conn, &dial->resolved.endpoints.at[dial->next++])) {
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
    conn->dial->next--;
    connect_next(conn, 0);
}

/* Connect if the lookup has ended or is slow. This may close the connection.
 * @return when to check again, or UINT64_MAX */
static uint64_t lookup_check(struct net_conn *conn)
{
    struct net_dial *dial = conn->dial;
    struct net_resolution *resolved = &dial->resolved;
    uint64_t completed = resolved->completed;
    net_resolver_get(conn->net, dial->host, dial->port, resolved);
    bool has_ended = resolved->completed > completed;

    if (resolved->endpoints.count == 0) {
        if (has_ended) {
            net_conn_close_now(conn, gai_strerror(resolved->error));
        }
        return UINT64_MAX;
    }

    uint64_t slow_us = resolved->started_us + LOOKUP_SLOW_US;
    if (!has_ended && conn->loop->now_us < slow_us) {
        return slow_us;
    }

    dial->looking_up = false;
    connect_next(conn, 0);
    return UINT64_MAX;
}

uint64_t net_dial_check(struct net_conn *conn)
{
    const struct net_dial *dial = conn->dial;
    uint64_t deadline_us = dial->deadline_us;
    if (conn->loop->now_us < deadline_us) {
        uint64_t lookup_us = dial->looking_up ? lookup_check(conn) : UINT64_MAX;
        return MIN(lookup_us, deadline_us);
    }

    char text[80];
    const char *what = dial->looking_up ? "response from the name servers" : "answer";
    (void)snprintf(text, sizeof text, "no %s within %u ms", what, dial->timeout_ms);
    net_conn_close_now(conn, text);
    return UINT64_MAX;
}

/* ---- start ----------------------------------------------------------------------------------- */

/* The task that adds a dialed connection to its loop. */
static void run_dial(struct net_task *task)
{
    struct net_conn *conn = STI_CONTAINER_OF(task, struct net_conn, task);
    struct net_loop *loop = conn->loop;
    struct net_dial *dial = conn->dial;
    (void)atomic_fetch_add(&conn->net->connections, 1);
    (void)atomic_fetch_add(&loop->conn_count, 1);
    list_push_back(&loop->conns, &conn->loop_node);
    dial->deadline_us = loop->now_us + (uint64_t)dial->timeout_ms * 1000;
    net_check_at(conn, dial->deadline_us);

    if (loop->stop_phase != STOP_NONE) {
        net_conn_close_now(conn, "the node is stopping");
        return;
    }

    if (!net_resolve_numeric(dial->host, dial->port, &dial->resolved.endpoints)) {
        dial->looking_up = net_resolver_start(conn->net, dial->host, dial->port, &dial->resolved);
    }

    if (dial->looking_up) {
        net_check_at(conn, lookup_check(conn));
    } else if (dial->resolved.endpoints.count > 0) {
        connect_next(conn, 0);
    } else {
        net_conn_close_now(conn, "no thread or memory is left for a name lookup");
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
    if (brackets) {
        memcpy(dial->host, address + 1, host_len - 2);
    } else {
        memcpy(dial->host, address, host_len);
    }
    dial->port = dial->host + host_len + 1;

    if (colon != NULL) {
        memcpy(dial->port, colon + 1, len - host_len - 1);
    }
    return dial;
}

int net_dial_new(struct net *net, const char *address, uint32_t timeout_ms, bool urgent,
                 struct net_conn **out, struct sti_err *err)
{
    *out = NULL;
    int rc = net_start(net, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct net_dial *dial = dial_new(address);
    if (dial == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to connect to %.100s", address);
    }

    struct net_conn *conn = net_conn_new(net, -1);
    dial->timeout_ms = timeout_ms;
    conn->dial = dial;
    conn->dialed = true;

    conn->urgent = urgent;
    if (net->conf.urgent_loop && !urgent) {
        net_conn_set_loop(conn, net_emptiest_loop(net));
    }

    (void)snprintf(conn->peer, sizeof conn->peer, "%s", address);
    *out = conn;
    return STI_OK;
}

bool net_dial_start(struct net_conn *conn)
{
    conn->task.run = run_dial;
    return net_post(conn, &conn->task);
}
