/* accept.c -- accepts connections, spreads them over the loops, and limits their number.
 *
 * When connections_max is reached, the new connection goes to the fullest loop, because a client
 * can choose on which loops it keeps its connections. One of that loop is evicted:
 * 1. If over an eighth have not authenticated: an old one of them, even if it
 *    is busy. Addresses with many go first, and known addresses (lib/limits/trusted_addresses.h)
 *    last.
 * 2. If a user has over half of them, from whatever addresses: one of that user, even if it is
 *    busy.
 * 3. The oldest connection that never sent a request, unless these are few and its address is
 *    known; else the one idle for the longest time.
 *    Those of the address with the most connections go first, if it has over a sixteenth of them.
 *    An address with over half of them evicts only its own.
 * 4. If all are busy: the longest silent connection of the address with the most connections,
 *    unless that is the address of the new connection.
 * If a refused connection was evicted, and the limit is still exceeded, another one is evicted.
 * If none can be evicted, or the address has connections_per_address_max connections, the new
 * connection is opened with `refusal` set, so that the protocol can send an error. A connection
 * from an address at its limit evicts no other one, and can wait for a TLS handshake. So a loop
 * keeps at most REFUSED_MAX such connections, and closes further ones at once.
 *
 * The same happens when all listeners together have all_connections_max. README.md says how they
 * share that limit, and how the time of rules 2 to 4 is limited.
 *
 * The kernel takes megabytes for a socket that either side does not read. Only the first
 * FULL_QUEUES_MAX connections of an address may use that, and fewer on a small node. Further ones
 * queue UNSENT_BYTES_MAX beyond what the peer has room for, and get Kafka's default receive buffer.
 *
 * When the process has no file descriptor left, an idle connection is evicted. If there is none, a
 * spare descriptor is used to accept the connection and close it, because the listener would
 * otherwise stay readable.
 */
#include <arpa/inet.h>
#include <errno.h>
#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "listener.h"
#include "net_internal.h"
#include "streamit/minmax.h"

enum {
    ACCEPTS_PER_PASS = 64,
    PAUSE_US = 50000,
    UNAUTHENTICATED_VISITED = 128, /* to choose the one to evict */
    MAKE_ROOM_US = 50000,   /* how often a large listener checks the limit of all listeners */
    SEARCH_CONNS = 256,     /* a slow search evicts one more per this many connections */
    SEARCH_TIME_PART = 5,   /* searches may use this part of the time, */
    SEARCH_DEBT_US = 50000, /* and run up this debt */
    REFUSED_MAX = 64,
    FULL_QUEUES_MAX = 128,
    FULL_QUEUES_MIN = 8,
    FULL_QUEUE_BYTES =
        16 << 20, /* of node.memory_bytes_max, for each connection with full queues */
    RECEIVE_BYTES_MAX = 100 << 10,
    UNSENT_BYTES_MAX = 64 << 10
};

static const char total_option[] = "connections_max, ulimit -n or node.memory_bytes_max";

/* ---- connections of one address -------------------------------------------------------------- */

/* Count the connection for its address. @return false if the address is at its limit */
static bool address_enter(struct net_conn *conn)
{
    struct net *net = conn->net;
    uint32_t limit = net->conf.connections_per_address_max, count = 0;
    size_t size = sizeof(struct net_address) + net->conf.loops * sizeof(struct net_handshakes);

    pthread_mutex_lock(&net->mu);
    struct net_address **at = &net->addresses[conn->address_hash % ADDRESS_BUCKETS];
    while (*at != NULL && (*at)->hash != conn->address_hash) {
        at = &(*at)->next;
    }

    if (*at == NULL) {
        *at = xcalloc(1, size);
        (*at)->hash = conn->address_hash;
    }

    if (limit == 0 || (*at)->count < limit) {
        conn->address = *at;
        count = ++conn->address->count;
    }

    conn->known = trusted_has_address(&net->known, conn->origin);
    pthread_mutex_unlock(&net->mu);

    /* Bound the kernel memory that one address can fill with data that nobody reads. */
    uint64_t full_queues = MIN(net_node_bytes(net->host) / FULL_QUEUE_BYTES, FULL_QUEUES_MAX);
    if (count > MAX(full_queues, FULL_QUEUES_MIN)) {
        const int unsent = UNSENT_BYTES_MAX, received = RECEIVE_BYTES_MAX;
        (void)setsockopt(conn->fd, IPPROTO_TCP, TCP_NOTSENT_LOWAT, &unsent, sizeof unsent);
        (void)setsockopt(conn->fd, SOL_SOCKET, SO_RCVBUF, &received, sizeof received);
    }

    return conn->address != NULL;
}

void net_address_leave(struct net_conn *conn)
{
    struct net *net = conn->net;
    struct net_address *address = conn->address;
    if (address == NULL) {
        return;
    }

    conn->address = NULL;

    pthread_mutex_lock(&net->mu);
    if (--address->count == 0) {
        struct net_address **at = &net->addresses[address->hash % ADDRESS_BUCKETS];
        while (*at != address) {
            at = &(*at)->next;
        }
        *at = address->next;
        free(address);
    }
    pthread_mutex_unlock(&net->mu);
}

/* The address with the most connections; among equals that of `conn`. NULL if `conn` has none.
 * Another loop may free the result at any time, so the caller may only compare it. */
static const struct net_address *busiest_address(const struct net_conn *conn, uint64_t *count)
{
    struct net *net = conn->net;
    const struct net_address *busiest = conn->address;

    pthread_mutex_lock(&net->mu);
    for (unsigned i = 0; busiest != NULL && i < ADDRESS_BUCKETS; i++) {
        for (const struct net_address *at = net->addresses[i]; at != NULL; at = at->next) {
            if (at->count > busiest->count) {
                busiest = at;
            }
        }
    }

    *count = busiest == NULL ? 0 : busiest->count;
    pthread_mutex_unlock(&net->mu);
    return busiest;
}

static void set_peer(struct net_conn *conn, const union net_sockaddr *from)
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
                   (unsigned)ntohs(from->v4.sin_port));
    conn->address_hash = siphash_slot(0, ip, len) | UINT64_C(1) << 63; /* as in client_key.h */

    const struct origin origin = origin_of(conn->peer);
    conn->origin = origin.address;
    conn->network = origin.network;
}

/* ---- unauthenticated connections ------------------------------------------------------------- */

static void unauthenticated_enter(struct net_conn *conn)
{
    list_push_back(&conn->loop->unauthenticated, &conn->unauthenticated_node);
    conn->loop->unauthenticated_count++;
    net_handshakes_of(conn)->unauthenticated++;
}

static void remember(struct net_conn *conn, uint64_t user)
{
    pthread_mutex_lock(&conn->net->mu);
    (void)trusted_add(&conn->net->known, user, conn->origin);
    pthread_mutex_unlock(&conn->net->mu);
}

void net_unauthenticated_leave(struct net_conn *conn, uint64_t user)
{
    if (!list_is_linked(&conn->unauthenticated_node)) {
        return;
    }

    list_remove(&conn->unauthenticated_node);
    conn->loop->unauthenticated_count--;
    net_handshakes_of(conn)->unauthenticated--;

    if (user != 0) {
        remember(conn, user);
    }
}

void net_unauthenticated_certified(struct net_conn *conn, uint64_t user)
{
    if (conn->net->conf.authenticates) {
        conn->known = true;
        remember(conn, user);
    } else {
        net_unauthenticated_leave(conn, user);
    }
}

/* The unauthenticated connection to evict, or NULL if there are only few. */
static struct net_conn *find_unauthenticated(struct net_loop *loop)
{
    uint64_t count = atomic_load(&loop->net->connections) / loop->net->conf.loops, highest = 0;
    struct net_conn *found = NULL;
    unsigned visited = 0;

    if (loop->unauthenticated_count <= count / 8 + 1) {
        return NULL;
    }

    LIST_FOR_EACH (conn, &loop->unauthenticated, struct net_conn, unauthenticated_node) {
        uint64_t of_address = net_handshakes_of(conn)->unauthenticated;

        /* Rule 1: addresses with many such connections go first, and known addresses last. */
        uint64_t rank = 2;
        if (of_address > count / 16 + 1) {
            rank += of_address;
        } else if (conn->known) {
            rank = 1;
        }

        if (rank > highest) {
            found = conn;
            highest = rank;
        }

        if (++visited == UNAUTHENTICATED_VISITED) {
            break;
        }
    }

    return found;
}

/* ---- eviction -------------------------------------------------------------------------------- */

/* The first connection of `address` in a list of idle ones. NULL stands for any address. */
static struct net_conn *first_of(struct list *list, const struct net_address *address)
{
    LIST_FOR_EACH (conn, list, struct net_conn, idle_node) {
        if (address == NULL || conn->address == address) {
            return conn;
        }
    }
    return NULL;
}

/* Report that a limit closes or refuses a connection. */
static void report(const struct net_conn *conn, const char *option)
{
    char address[CLIENT_NAME_SIZE];
    client_name_of(&(struct sti_request){.peer = conn->peer}, address);
    sti_limit_reached(conn->net->host, option, address);
}

static void evict(struct net_conn *conn)
{
    report(conn, total_option);
    (void)atomic_fetch_add(&conn->net->evicted, 1);

    if (!list_is_linked(&conn->idle_node)) {
        net_conn_set_error(conn, "the node has too many connections (connections_max)");
        net_conn_abort(conn, NET_ABORT_CROWDED);
        return;
    }
    net_conn_abort(conn, NET_ABORT_IDLE);
}

/* True if over an eighth of the loop's connections never sent a request. */
static bool has_many_unused(struct net_loop *loop)
{
    uint64_t count = 0, most = atomic_load(&loop->conn_count) / 8 + 1;

    LIST_FOR_EACH (conn, &loop->unused, struct net_conn, idle_node) {
        if (++count > most) {
            return true;
        }
    }
    return false;
}

/* The idle connection of an address to evict, or NULL. NULL stands for any address. */
static struct net_conn *find_idle_of(struct net_loop *loop, const struct net_address *address)
{
    struct net_conn *conn = first_of(&loop->unused, address);
    bool spared = conn == NULL || (conn->known && !has_many_unused(loop));
    struct net_conn *idle = spared ? first_of(&loop->idle, address) : NULL;
    return idle != NULL ? idle : conn;
}

bool net_evict_idle(struct net_loop *loop)
{
    struct net_conn *conn = find_unauthenticated(loop);
    if (conn == NULL) {
        conn = find_idle_of(loop, NULL);
    }
    if (conn == NULL) {
        return false;
    }

    evict(conn);
    return true;
}

/* The longest silent connection of an address, or NULL. */
static struct net_conn *find_silent(struct net_loop *loop, const struct net_address *address)
{
    struct net_conn *victim = NULL;
    LIST_FOR_EACH (conn, &loop->conns, struct net_conn, loop_node) {
        if (conn->address != address || conn->closing) {
            continue;
        }
        if (victim == NULL || conn->read_us < victim->read_us) {
            victim = conn;
        }
    }
    return victim;
}

/* The user of a connection; 0 if it has none. */
static uint64_t user_of(const struct net_conn *conn)
{
    return !conn->closing && conn->client != conn->address_hash ? conn->client : 0;
}

/* The longest silent connection of the user that has more than `most` on this loop, or NULL. */
static struct net_conn *find_greedy(struct net_loop *loop, uint64_t most)
{
    uint64_t user = 0, lead = 0, count = 0;
    struct net_conn *silent = NULL;

    LIST_FOR_EACH (conn, &loop->conns, struct net_conn, loop_node) { /* a majority vote */
        user = lead == 0 ? user_of(conn) : user;
        lead = user == user_of(conn) ? lead + 1 : lead - 1;
    }

    LIST_FOR_EACH (conn, &loop->conns, struct net_conn, loop_node) {
        if (user != 0 && user_of(conn) == user) {
            count++;
            silent = silent == NULL || conn->read_us < silent->read_us ? conn : silent;
        }
    }
    return count > most ? silent : NULL;
}

/* This reads the clock while there may be a debt, because the pass can have begun long ago. */
static uint64_t search_debt_us(const struct net_loop *loop)
{
    uint64_t paid_us = atomic_load(&loop->net->searches_paid_us);
    uint64_t now_us = paid_us > loop->now_us ? sti_now_us(loop->net->host) : paid_us;
    return paid_us - MIN(now_us, paid_us);
}

/* Charge the time since `began_us`. A stall of the process must not cause a long debt. */
static void search_charge(struct net *net, uint64_t began_us)
{
    uint64_t now_us = sti_now_us(net->host);
    uint64_t old_us = atomic_load(&net->searches_paid_us), new_us;

    do {
        new_us = MIN(MAX(old_us, began_us) + (now_us - began_us) * SEARCH_TIME_PART,
                     now_us + 2 * (uint64_t)SEARCH_DEBT_US);
    } while (!atomic_compare_exchange_weak(&net->searches_paid_us, &old_us, new_us));
}

/* The number of extra connections to evict, or of searches to skip. 0 unless searches are slow. */
static uint32_t searches_saved(const struct net_loop *loop)
{
    return search_debt_us(loop) > SEARCH_DEBT_US / 2 ? atomic_load(&loop->conn_count) / SEARCH_CONNS
                                                     : 0;
}

/* Apply rule 2 with a limit of `max` connections. Idle connections go first, then the longest
 * silent one, and then the oldest. @return false if none was evicted */
static bool evict_greedy(struct net_loop *loop, uint64_t max)
{
    const struct net_conf *conf = &loop->net->conf;
    struct net_conn *silent = conf->authenticates ? find_greedy(loop, max / conf->loops / 2) : NULL;
    if (silent == NULL) {
        return false;
    }

    uint32_t left = 1 + searches_saved(loop);
    uint64_t user = user_of(silent);

    LIST_FOR_EACH_SAFE (conn, &loop->idle, struct net_conn, idle_node) {
        if (user_of(conn) == user) {
            evict(conn);
            if (--left == 0) {
                return true;
            }
        }
    }

    if (!silent->closed) { /* the loop frees a closed connection at the end of its pass */
        evict(silent);
        left--;
    }

    LIST_FOR_EACH_SAFE (conn, &loop->conns, struct net_conn, loop_node) {
        if (left == 0) {
            break;
        }
        if (user_of(conn) == user) {
            evict(conn);
            left--;
        }
    }

    return true;
}

/* The connection that rules 3 and 4 evict for a new one, or NULL. If there is none here but the new
 * one may evict those of other addresses, the other loops are asked to make room for the next
 * try. */
static struct net_conn *choose_victim_or_signal(const struct net_conn *conn, uint64_t max)
{
    struct net_loop *loop = conn->loop;
    uint64_t count;
    const struct net_address *busiest = busiest_address(conn, &count);

    struct net_conn *victim = count > max / 16 ? find_idle_of(loop, busiest) : NULL;
    if (victim != NULL || (busiest == conn->address && count > max / 2 + 1)) {
        return victim;
    }

    victim = find_idle_of(loop, NULL);
    if (victim == NULL && busiest != conn->address) {
        victim = find_silent(loop, busiest);
    }
    if (victim == NULL) {
        net_signal(conn->net, loop, SIGNAL_EVICT);
    }

    return victim;
}

/* ---- accept ---------------------------------------------------------------------------------- */

/* The connections of all listeners minus their limit; INT32_MIN if there is no limit. */
static int64_t excess_of(const struct net_conf *conf)
{
    const struct descriptors *all = &conf->descriptors;
    if (all->connections == NULL) {
        return INT32_MIN;
    }

    int64_t available = descriptors_connections_max(all) - descriptors_borrowed(all);
    return gauge_value(all->connections) - MIN(available, (int64_t)conf->all_connections_max);
}

static bool has_over_half(const struct net_conf *conf, uint64_t count)
{
    return conf->descriptors.connections != NULL && count > conf->all_connections_max / 2;
}

/* True if this listener may exceed the limit of all listeners. One with over half then evicts. */
static bool may_overdraw(const struct net_conf *conf, uint64_t count)
{
    return count <= conf->connections_max && !has_over_half(conf, count) &&
           excess_of(conf) <= conf->all_connections_max / 16;
}

void net_accept_make_room(struct net_loop *loop)
{
    const struct net_conf *conf = &loop->net->conf;
    bool is_large;

    while ((is_large = has_over_half(conf, atomic_load(&loop->net->connections))) &&
           excess_of(conf) > 0) {
        struct net_conn *unauthenticated = find_unauthenticated(loop);
        if (unauthenticated != NULL) {
            evict(unauthenticated);
            continue;
        }

        uint64_t began_us = sti_now_us(loop->net->host);
        bool evicted =
            search_debt_us(loop) <= SEARCH_DEBT_US && evict_greedy(loop, conf->all_connections_max);
        search_charge(loop->net, began_us);

        if (!evicted) {
            break;
        }
    }

    loop->make_room_us = is_large ? loop->now_us + MAKE_ROOM_US : UINT64_MAX;
}

/* The connections that may be open now, of which there are `count`.
 * @param unlisted  how many of these conf->descriptors.connections does not include yet */
static uint64_t connections_max(const struct net_conf *conf, uint64_t count, uint64_t unlisted)
{
    uint64_t max = conf->connections_max > 0 ? conf->connections_max : UINT64_MAX;
    bool crowded = excess_of(conf) + (int64_t)unlisted > 0;
    return crowded ? MIN(max, MAX(count - 1, conf->all_connections_max / 16 + 1)) : max;
}

/* Move a new connection to the loop that has the most, if one must be evicted for it. */
static void choose_loop(struct net_conn *conn)
{
    struct net *net = conn->net;
    uint64_t count = atomic_load(&net->connections) + 1;
    if (count <= connections_max(&net->conf, count, 1)) {
        return;
    }

    for (unsigned i = 0; i < net->conf.loops; i++) {
        if (atomic_load(&net->loops[i].conn_count) > atomic_load(&conn->loop->conn_count)) {
            net_conn_set_loop(conn, &net->loops[i]);
        }
    }
}

/* Apply rules 2 to 4, and charge their time to the listener.
 * @param freed  out: the evicted connection was not a refused one
 * @return false if none was evicted */
static bool search_and_evict(const struct net_conn *conn, uint64_t max, bool *freed)
{
    struct net_loop *loop = conn->loop;
    uint64_t began_us = sti_now_us(loop->net->host);
    bool greedy = false;

    if (loop->searches_skipped > 0 && searches_saved(loop) > 0) {
        loop->searches_skipped--;
    } else {
        greedy = evict_greedy(loop, max);
        loop->searches_skipped = greedy ? 0 : searches_saved(loop);
    }

    struct net_conn *victim = greedy ? NULL : choose_victim_or_signal(conn, max);
    *freed = victim == NULL ? greedy : victim->refusal == NULL;

    if (victim != NULL) {
        evict(victim);
    }

    search_charge(loop->net, began_us);
    return greedy || victim != NULL;
}

/* Evict connections until one that was not refused is closed, or `count` is within the limit.
 * `count` includes the new connection and the refused ones.
 * @return false if there is no room for the new connection */
static bool evict_for(const struct net_conn *conn, uint64_t count)
{
    const struct net_conf *conf = &conn->net->conf;
    uint64_t max;

    for (bool freed = false; !freed && count > (max = connections_max(conf, count, 0)); count--) {
        struct net_conn *unauthenticated = find_unauthenticated(conn->loop);
        if (unauthenticated != NULL) {
            freed = unauthenticated->refusal == NULL;
            evict(unauthenticated);
        } else if (may_overdraw(conf, count)) {
            break;
        } else if (!search_and_evict(conn, max, &freed)) {
            return false;
        }
    }

    return true;
}

void net_accept_admit(struct net_task *task)
{
    struct net_conn *conn = STI_CONTAINER_OF(task, struct net_conn, task);
    struct net_loop *loop = conn->loop;
    struct net *net = conn->net;
    uint64_t count = atomic_fetch_add(&net->connections, 1) + 1;

    sti_metric_add(net->conf.descriptors.connections, 1);
    (void)atomic_fetch_add(&loop->conn_count, 1);
    list_push_back(&loop->conns, &conn->loop_node);

    if (has_over_half(&net->conf, count)) {
        loop->make_room_us = MIN(loop->make_room_us, loop->now_us + MAKE_ROOM_US);
    }

    if (!address_enter(conn)) {
        conn->refusal = "the node takes no more connections from this address";
        (void)atomic_fetch_add(&net->refused_address, 1);
        report(conn, "connections_per_address_max");
    } else if (!evict_for(conn, count)) {
        conn->refusal = "the node takes no more connections";
        (void)atomic_fetch_add(&net->refused, 1);
        report(conn, total_option);
    }

    conn->idle_us = loop->now_us;
    list_push_back(&loop->unused, &conn->idle_node);
    unauthenticated_enter(conn);

    /* A refused connection is opened too, so that the protocol can send an error. One that is over
     * the limit of its address evicts no other, so these need a bound of their own. */
    bool too_many_refused =
        conn->address == NULL && loop->refused_handshakes.unauthenticated > REFUSED_MAX;
    if (loop->stop_phase != STOP_NONE || too_many_refused) {
        net_conn_close_now(conn, NULL);
    } else if (net->conf.tls != NULL) {
        net_handshake_begin(conn);
    } else {
        net_conn_open(conn);
    }
}

void net_accept_pause(struct net_loop *loop, bool paused)
{
    int *listeners = loop->net->listeners;
    struct epoll_event event = {.events = paused ? 0 : EPOLLIN, .data.ptr = listeners};

    for (int i = 0; i < LISTEN_SOCKETS_MAX && listeners[i] >= 0; i++) {
        (void)epoll_ctl(loop->epoll_fd, EPOLL_CTL_MOD, listeners[i], &event);
    }
    loop->accept_paused = paused;

    if (paused) {
        loop->check_us = MIN(loop->check_us, loop->now_us + PAUSE_US);
    }
}

static void on_descriptors_exhausted(struct net_loop *loop, int listener)
{
    struct net *net = loop->net;
    if (net_evict_idle(loop)) {
        return; /* the listener is still readable, so the next pass accepts */
    }

    net_signal(net, loop, SIGNAL_EVICT);
    if (net->spare_fd >= 0) {
        (void)close(net->spare_fd);
    }

    int fd = accept4(listener, NULL, NULL, SOCK_CLOEXEC);
    if (fd >= 0) {
        (void)close(fd);
    } else { /* another thread took the descriptor: pause, so that the loop does not spin */
        net_accept_pause(loop, true);
    }

    net->spare_fd = open("/dev/null", O_RDONLY | O_CLOEXEC);
    (void)atomic_fetch_add(&net->refused, 1);
    sti_limit_reached(net->host, "ulimit -n", "a new connection");
}

static void accept_from(struct net_loop *loop, int listener)
{
    for (int i = 0; i < ACCEPTS_PER_PASS; i++) {
        if (search_debt_us(loop) > SEARCH_DEBT_US) {
            net_accept_pause(loop, true);
            return;
        }

        union net_sockaddr from = {0};
        socklen_t len = sizeof from;
        int fd = accept4(listener, &from.any, &len, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0) {
            if (errno == EMFILE || errno == ENFILE || errno == ENOBUFS || errno == ENOMEM) {
                on_descriptors_exhausted(loop, listener);
                return;
            }
            if (errno == EAGAIN || errno == EWOULDBLOCK) {
                return;
            }
            continue; /* the client has already disconnected */
        }

        struct net_conn *conn = net_conn_new(loop->net, fd);
        set_peer(conn, &from);
        choose_loop(conn);
        conn->task.run = net_accept_admit;

        if (conn->loop == loop) {
            net_accept_admit(&conn->task);
        } else if (!net_post(conn, &conn->task)) {
            (void)close(fd);
            net_conn_unref(conn);
        }
    }
}

void net_accept(struct net_loop *loop)
{
    const int *listeners = loop->net->listeners;
    if (listeners[1] < 0) {
        accept_from(loop, listeners[0]);
        return;
    }

    /* Without a free descriptor, an accept also fails on a socket at which nobody waits. That must
     * not evict a connection. */
    struct pollfd ready[LISTEN_SOCKETS_MAX] = {{.fd = listeners[0], .events = POLLIN},
                                               {.fd = listeners[1], .events = POLLIN}};
    (void)poll(ready, LISTEN_SOCKETS_MAX, 0);

    for (int i = 0; i < LISTEN_SOCKETS_MAX; i++) {
        if (ready[i].revents != 0) {
            accept_from(loop, listeners[i]);
        }
    }
}

/* ---- moving to a loop of the right kind ------------------------------------------------------ */

void net_conn_move(struct net_conn *conn, bool urgent)
{
    STI_ASSERT(conn->net->conf.urgent_loop && !conn->dialed && !conn->served);
    bool is_on_urgent_loop = conn->loop_index == 0;
    bool is_refused = conn->refusal != NULL || conn->lacks_tls;

    conn->urgent = urgent;
    conn->moving = urgent != is_on_urgent_loop && !is_refused;
    net_schedule_flush(conn);
}

static void join_loop(struct net_task *task)
{
    struct net_conn *conn = task->conn;
    struct net_loop *loop = conn->loop;

    /* This pass may have begun before the times that the other loop has stored. */
    loop->now_us = sti_now_us(conn->net->host);
    (void)atomic_fetch_add(&loop->conn_count, 1);
    list_push_back(&loop->conns, &conn->loop_node);
    list_push_back(&loop->unused, &conn->idle_node);

    if (loop->stop_phase != STOP_NONE || !net_conn_watch(conn, EPOLL_CTL_ADD, conn->events)) {
        net_conn_close_now(conn, NULL);
        return;
    }

    net_check_at(conn, loop->now_us);
    net_schedule_flush(conn);
}

static void join_loop_unauthenticated(struct net_task *task)
{
    unauthenticated_enter(task->conn);
    join_loop(task);
}

bool net_accept_move(struct net_conn *conn)
{
    struct net *net = conn->net;
    struct net_loop *from = conn->loop;
    conn->moving = false;
    if (conn->closing || conn->draining || conn->out != NULL) {
        return false;
    }

    bool is_unauthenticated = list_is_linked(&conn->unauthenticated_node);
    conn->task.run = is_unauthenticated ? join_loop_unauthenticated : join_loop;

    (void)epoll_ctl(from->epoll_fd, EPOLL_CTL_DEL, conn->fd, NULL);
    net_unauthenticated_leave(conn, 0);
    list_remove(&conn->idle_node);
    list_remove(&conn->flush_node);
    list_remove(&conn->loop_node);
    (void)atomic_fetch_sub(&from->conn_count, 1);

    net_conn_set_loop(conn, conn->urgent ? &net->loops[0] : net_emptiest_loop(net));
    if (!net_post(conn, &conn->task)) { /* that loop has stopped, and this one is about to */
        net_conn_set_loop(conn, from);
        conn->task.run(&conn->task);
    }
    return true;
}
