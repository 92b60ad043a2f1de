/* handshake.c -- runs the TLS handshake of a new connection.
 *
 * A step of a handshake can take a millisecond. So a ready socket only joins the queue of its
 * address, and is not watched meanwhile. Each pass runs two steps. Networks take turns, and in
 * each its addresses. Addresses from which a user has authenticated get the first step.
 * So a thousand new connections delay each other, but hardly those of other addresses.
 */
#include <errno.h>
#include <netinet/tcp.h>
#include <string.h>
#include <sys/epoll.h>

#include "net_internal.h"

enum { STEPS_PER_PASS = 2 };

void net_handshake_begin(struct net_conn *conn)
{
    const int on = 1;
    const struct net_conf *conf = &conn->net->conf;

    conn->tls = tls_session_new(conf->tls, conn->fd, conn->peer, conn->dialed);
    conn->handshake_us = conn->read_us = conn->loop->now_us;
    (void)setsockopt(conn->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);

    if (!net_conn_watch(conn, conn->dialed ? EPOLL_CTL_MOD : EPOLL_CTL_ADD,
                        (conn->dialed ? EPOLLOUT : EPOLLIN) | EPOLLONESHOT)) {
        net_conn_close_now(conn, strerror(errno));
        return;
    }
    net_check_at(conn, conn->handshake_us + (uint64_t)conf->handshake_ms * 1000);
}

static void run_step(struct net_conn *conn)
{
    enum tls_step step = tls_handshake(conn->tls);
    if (step == TLS_WANTS_READ || step == TLS_WANTS_WRITE) {
        if (!net_conn_watch(conn, EPOLL_CTL_MOD,
                            (step == TLS_WANTS_READ ? EPOLLIN : EPOLLOUT) | EPOLLONESHOT)) {
            net_conn_close_now(conn, NULL);
        }
        return;
    }

    bool lacks_required_tls =
        step == TLS_PLAIN && conn->dialed && tls_required(conn->net->conf.tls);
    if (step == TLS_FAILED || lacks_required_tls) {
        net_conn_close_now(conn, tls_error(conn->tls));
        return;
    }

    const char *name = step == TLS_DONE ? tls_name(conn->tls) : NULL;
    if (name != NULL) {
        net_unauthenticated_certified(conn, trusted_user_of(name));
    }

    if (step == TLS_PLAIN) {
        tls_session_free(conn->tls);
        conn->tls = NULL;
    }

    if (step == TLS_PLAIN && conn->dialed) {
        net_dial_plain(conn);
    } else {
        net_conn_open(conn);
    }
}

void net_handshake_event(struct net_conn *conn)
{
    struct net_loop *loop = conn->loop;

    if (conn->dialed) { /* the node's own connections do not wait behind those of clients */
        run_step(conn);
    } else if (!list_is_linked(&conn->handshake_node)) {
        struct net_handshakes *queue = net_handshakes_of(conn);
        if (list_is_empty(&queue->conns)) {
            queue->networks = conn->known ? &loop->known_addresses
                                          : &loop->networks[conn->network % NETWORK_QUEUES];
            list_push_back(&queue->networks->addresses, &queue->node);
        }

        if (!list_is_linked(&queue->networks->node)) {
            list_push_back(&loop->handshakes, &queue->networks->node);
        }
        list_push_back(&queue->conns, &conn->handshake_node);
    }
}

void net_handshake_dequeue(struct net_conn *conn)
{
    if (!list_is_linked(&conn->handshake_node)) {
        return;
    }

    struct net_handshakes *queue = net_handshakes_of(conn);
    list_remove(&conn->handshake_node);

    if (list_is_empty(&queue->conns)) {
        list_remove(&queue->node);
    }
    if (list_is_empty(&queue->networks->addresses)) {
        list_remove(&queue->networks->node);
    }
}

/* Move a node to the end of its list. */
static void requeue(struct list *list, struct list_node *node)
{
    list_remove(node);
    list_push_back(list, node);
}

void net_handshakes_run(struct net_loop *loop)
{
    for (int i = 0; i < STEPS_PER_PASS && !list_is_empty(&loop->handshakes); i++) {
        bool prefers_known = i == 0 && list_is_linked(&loop->known_addresses.node);
        struct net_networks *networks = &loop->known_addresses;
        if (!prefers_known) {
            networks = STI_CONTAINER_OF(list_first(&loop->handshakes), struct net_networks, node);
        }

        /* net_handshake_dequeue unlinks a list when it becomes empty. */
        STI_ASSERT(!list_is_empty(&networks->addresses));
        struct net_handshakes *queue =
            STI_CONTAINER_OF(list_first(&networks->addresses), struct net_handshakes, node);
        STI_ASSERT(!list_is_empty(&queue->conns));
        struct net_conn *conn =
            STI_CONTAINER_OF(list_first(&queue->conns), struct net_conn, handshake_node);

        requeue(&loop->handshakes, &networks->node);
        requeue(&networks->addresses, &queue->node);
        net_handshake_dequeue(conn);
        run_step(conn);
    }
}

uint64_t net_handshake_check(struct net_conn *conn)
{
    uint64_t timeout_us = (uint64_t)conn->net->conf.handshake_ms * 1000;
    if (timeout_us == 0) {
        return UINT64_MAX;
    }
    if (conn->loop->now_us - conn->handshake_us < timeout_us) {
        return conn->handshake_us + timeout_us;
    }

    (void)atomic_fetch_add(&conn->net->stalled, 1);
    net_conn_close_now(conn, NULL);
    return UINT64_MAX;
}
