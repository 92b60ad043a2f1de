/* handshake.c -- runs the TLS handshake of a new connection.
 *
 * A step of a handshake can take a millisecond. So a ready socket only joins the queue of its
 * address, and is not watched meanwhile. Each pass runs two steps. Networks take turns, and in
 * each its addresses. Addresses from which a user has authenticated get the first step.
 * All handshakes together are one guest in the loop's time (fairness.h). So a thousand new
 * connections delay each other, but hardly those of other addresses, or requests on open ones.
 * On a port for nodes, known addresses have a second share, so that a flood delays no reconnect.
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
    if (conn->tls == NULL || !net_conn_watch(conn, conn->dialed ? EPOLL_CTL_MOD : EPOLL_CTL_ADD,
                                             (conn->dialed ? EPOLLOUT : EPOLLIN) | EPOLLONESHOT)) {
        net_conn_close_now(conn, strerror(errno));
        return;
    }
    net_check_at(conn, conn->handshake_us + (uint64_t)conf->handshake_ms * 1000);
}

static void run_step(struct net_conn *conn)
{
    uint64_t began_us = sti_now_us(conn->net->host);
    enum tls_step step = tls_handshake(conn->tls);
    conn->tls_us += sti_now_us(conn->net->host) - began_us;
    if (step == TLS_WANTS_READ || step == TLS_WANTS_WRITE) {
        if (!net_conn_watch(conn, EPOLL_CTL_MOD,
                            (step == TLS_WANTS_READ ? EPOLLIN : EPOLLOUT) | EPOLLONESHOT)) {
            net_conn_close_now(conn, NULL);
        }
        return;
    }
    if (step == TLS_FAILED ||
        (step == TLS_PLAIN && conn->dialed && tls_required(conn->net->conf.tls))) {
        net_conn_close_now(conn, tls_error(conn->tls));
        return;
    }
    const char *name = step == TLS_DONE ? tls_name(conn->tls) : NULL;
    if (name != NULL) {
        net_stranger_certified(conn, known_user_of(name));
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

static void run_steps(struct net_loop *loop, int steps)
{
    for (int i = 0; i < steps && !list_is_empty(&loop->handshakes); i++) {
        struct net_networks *networks =
            i == 0 && list_is_linked(&loop->known_addresses.node)
                ? &loop->known_addresses
                : STI_CONTAINER_OF(list_first(&loop->handshakes), struct net_networks, node);
        struct net_handshakes *queue =
            STI_CONTAINER_OF(list_first(&networks->addresses), struct net_handshakes, node);
        struct net_conn *conn =
            STI_CONTAINER_OF(list_first(&queue->conns), struct net_conn, handshake_node);
        requeue(&loop->handshakes, &networks->node);
        requeue(&networks->addresses, &queue->node);
        net_handshake_dequeue(conn);
        run_step(conn);
    }
}

/* Run steps if `client` has a turn. @return 0 if it had one; otherwise the end of its wait */
static uint64_t run_steps_as(struct net_loop *loop, uint64_t client, int steps)
{
    uint64_t began_us = sti_now_us(loop->net->host);
    uint64_t ready_us = net_fair_ready_us(&loop->fair, client, loop->now_us, began_us);
    if (ready_us > began_us) {
        return ready_us - 1;
    }
    run_steps(loop, steps);
    uint64_t ended_us = sti_now_us(loop->net->host);
    net_fair_charge(&loop->fair, client, began_us, ended_us);
    net_fair_report(&loop->fair, client, ended_us - began_us);
    return 0;
}

void net_handshakes_run(struct net_loop *loop)
{
    struct net_fairness *fair = &loop->fair;
    if (list_is_empty(&loop->handshakes)) {
        return;
    }
    if (fair->percent == 0 || !net_fair_is_shared(fair, NET_FAIR_HANDSHAKES, loop->now_us)) {
        run_steps(loop, STEPS_PER_PASS);
        net_fair_report(fair, NET_FAIR_HANDSHAKES, sti_now_us(loop->net->host) - loop->now_us);
        return;
    }
    loop->handshakes_us = run_steps_as(loop, NET_FAIR_HANDSHAKES, STEPS_PER_PASS);
    if (fair->for_nodes && loop->handshakes_us != 0 &&
        list_is_linked(&loop->known_addresses.node)) {
        uint64_t known_us = run_steps_as(loop, NET_FAIR_KNOWN, 1);
        loop->handshakes_us = MIN(loop->handshakes_us, known_us);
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
