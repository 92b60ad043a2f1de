/* connections.c -- keeps the connections in the order of their last progress, and cuts them. */
#include "connections.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "lib/limits/descriptors.h"
#include "streamit/minmax.h"

enum {
    FEW_PART = 8,     /* up to this fraction of the connections, all holders are equal */
    SHARED_PART = 16, /* a listener may always have this fraction of the limit of all listeners */
    SCAN_PAUSE_US = 100000, /* between two runs of the timer, which visits all connections */
    PROBE_US = 250000,
    LAST_WORD_US = 1000000 /* between the cut of the input and that of the output */
};

#define NEVER UINT64_MAX

/* ---- the list. @locks mu held -------------------------------------------------------------- */

static struct httpd_connection *longest_idle(const struct httpd_connections *all)
{
    return LIST_OBJECT(list_first(&all->list), struct httpd_connection, node);
}

static void track(struct httpd_connections *all, struct httpd_connection *connection)
{
    list_push_back(&all->list, &connection->node);
    pool_force(connection->address, 1);
    all->count++;
    if (connection->known) {
        all->known_count++;
    }
    all->networks[connection->origin.network % HTTPD_NETWORKS]++;
}

static void untrack(struct httpd_connections *all, struct httpd_connection *connection)
{
    list_remove(&connection->node);
    pool_give(connection->address, 1);
    all->count--;
    if (connection->known) {
        all->known_count--;
    }
    all->networks[connection->origin.network % HTTPD_NETWORKS]--;
}

static void cut(struct httpd_connections *all, struct httpd_connection *connection)
{
    untrack(all, connection);
    connection->cut = true;

    /* libmicrohttpd owns the descriptor. It sees the end of the stream, and closes it. */
    (void)shutdown(connection->fd, SHUT_RDWR);
    sti_metric_add(all->limits.cut, 1);
}

/* The connection with the highest rank is cut when the server has too many. */
static uint64_t rank_of(const struct httpd_connections *all,
                        const struct httpd_connection *connection)
{
    uint64_t total = all->pool.limits.total;
    uint64_t few = total / FEW_PART;
    uint64_t network = all->networks[connection->origin.network % HTTPD_NETWORKS];
    uint64_t address = pool_held(connection->address);
    uint64_t is_spare = connection->expected != HTTPD_SERVER;

    /* Known addresses go last, but they must not be able to take all connections. */
    if (connection->known && all->known_count <= total / 2) {
        return is_spare;
    }

    /* The size of the network decides first: an attacker gains nothing from more addresses. */
    uint64_t rank = 2 + is_spare;
    if (network > few) {
        rank += network << 32;
    }
    if (address > few) {
        rank += 2 * address;
    }
    return rank;
}

/* If a limit is exceeded, cut the longest idle connection of those with the highest rank. */
static void enforce_limits(struct httpd_connections *all, const struct httpd_connection *newest)
{
    const struct httpd_limits *limits = &all->limits;
    bool over_client =
        limits->per_address_max != 0 && pool_held(newest->address) > limits->per_address_max;
    bool over_shared = gauge_value(limits->shared) > limits->shared_max &&
                       all->count > limits->shared_max / SHARED_PART;
    if (!over_client && !over_shared && all->count <= limits->connections_max) {
        return;
    }

    /* The list is ordered by idle time, so the first one of a rank wins. */
    struct httpd_connection *victim = longest_idle(all);
    uint64_t highest = 0;
    LIST_FOR_EACH (at, &all->list, struct httpd_connection, node) {
        uint64_t rank = 0;
        if (at == newest) {
            continue; /* it is the only one that is not at work if all others wait */
        }
        if (!over_client) {
            rank = rank_of(all, at);
        } else if (at->address == newest->address) {
            rank = 1 + (at->expected != HTTPD_SERVER);
        }

        if (rank > highest) {
            victim = at;
            highest = rank;
        }
    }

    (void)pool_report(victim->address, over_client ? POOL_OVER_CLIENT : POOL_OVER_TOTAL);
    cut(all, victim);
}

/* ---- time ---------------------------------------------------------------------------------- */

/* Make the timer fire at `due_us` or earlier. @locks mu held */
static void arm(struct httpd_connections *all, uint64_t due_us)
{
    if (due_us >= all->armed_us || all->stopping) {
        return;
    }

    /* A timer that cannot be cancelled is firing, and will arm itself again. */
    if (all->armed_us == NEVER || all->host->timer_cancel(all->host->ctx, &all->timer)) {
        all->armed_us = due_us;
        all->host->timer_arm(all->host->ctx, &all->timer, due_us);
    }
}

/* @locks mu held */
static void timeout_start(struct httpd_connections *all, struct httpd_connection *connection,
                          enum httpd_expected expected)
{
    uint64_t timeout_ms = expected == HTTPD_NOTHING ? all->limits.idle_ms : all->limits.stall_ms;

    connection->expected = expected;
    connection->due_us = connection->probe_us = NEVER;
    if (expected == HTTPD_SERVER) {
        return;
    }

    connection->since_us = sti_now_us(all->host);
    connection->probe_us = connection->since_us + PROBE_US;
    if (timeout_ms != 0) {
        connection->due_us = connection->since_us + timeout_ms * 1000;
    }
    arm(all, MIN(connection->due_us, connection->probe_us));
}

/* With epoll, libmicrohttpd misses the end of the input if that arrives together with the last
 * bytes. Shutting down a side that has ended changes nothing, but gives it another event. A request
 * that is still arriving is probed again, less and less often. @locks mu held */
static void probe(struct httpd_connection *connection, uint64_t now_us)
{
    connection->probe_us = NEVER;
    if (httpd_connection_is_gone(connection)) {
        (void)shutdown(connection->fd, SHUT_RD);
    } else if (connection->expected == HTTPD_INPUT) {
        connection->probe_us = now_us + (now_us - connection->since_us);
    }
}

static void timer_run(struct sti_task *task)
{
    struct httpd_connections *all = STI_CONTAINER_OF(task, struct httpd_connections, timer.task);
    uint64_t next_us = NEVER;

    pthread_mutex_lock(&all->mu);
    uint64_t now_us = sti_now_us(all->host);
    LIST_FOR_EACH_SAFE (connection, &all->list, struct httpd_connection, node) {
        if (connection->probe_us <= now_us) {
            probe(connection, now_us);
        }
        if (connection->due_us <= now_us && connection->expected == HTTPD_INPUT &&
            !connection->is_late) {
            connection->is_late = true;
            connection->due_us = now_us + LAST_WORD_US;
            (void)shutdown(connection->fd, SHUT_RD);
        }

        if (connection->due_us <= now_us) {
            cut(all, connection);
        } else {
            next_us = MIN(next_us, MIN(connection->due_us, connection->probe_us));
        }
    }

    all->armed_us = NEVER;
    arm(all, MAX(next_us, now_us + SCAN_PAUSE_US));
    pthread_cond_signal(&all->idle);
    pthread_mutex_unlock(&all->mu);
}

/* ---- connections --------------------------------------------------------------------------- */

void httpd_peer_format(const struct sockaddr *from, char out[HTTPD_PEER_SIZE])
{
    char host[INET6_ADDRSTRLEN] = "?";

    if (from->sa_family == AF_INET6) {
        const struct sockaddr_in6 *in6 = (const struct sockaddr_in6 *)(const void *)from;

        /* An IPv4 client has the same name for limits and ACLs on every kind of socket. */
        bool is_ipv4 = IN6_IS_ADDR_V4MAPPED(&in6->sin6_addr);
        const uint8_t *ip = in6->sin6_addr.s6_addr + (is_ipv4 ? 12 : 0);
        (void)inet_ntop(is_ipv4 ? AF_INET : AF_INET6, ip, host, sizeof host);
        (void)snprintf(out, HTTPD_PEER_SIZE, is_ipv4 ? "%s:%u" : "[%s]:%u", host,
                       ntohs(in6->sin6_port));
    } else {
        const struct sockaddr_in *in = (const struct sockaddr_in *)(const void *)from;
        (void)inet_ntop(AF_INET, &in->sin_addr, host, sizeof host);
        (void)snprintf(out, HTTPD_PEER_SIZE, "%s:%u", host, ntohs(in->sin_port));
    }
}

struct httpd_connection *httpd_connection_open(struct httpd_connections *all, int fd,
                                               const struct sockaddr *from)
{
    char peer[HTTPD_PEER_SIZE];
    char client_key[CLIENT_NAME_SIZE];

    httpd_peer_format(from, peer);
    client_name_of(&(struct sti_request){.peer = peer}, client_key);

    struct httpd_connection *connection = xcalloc(1, sizeof *connection);
    connection->address = pool_open(&all->pool, client_key);
    if (connection->address == NULL) {
        free(connection);
        (void)shutdown(fd, SHUT_RDWR);
        return NULL;
    }

    connection->fd = fd;
    memcpy(connection->peer, peer, sizeof peer);
    connection->origin = origin_of(peer);
    sti_metric_add(all->limits.open, 1);
    sti_metric_add(all->limits.shared, 1);

    pthread_mutex_lock(&all->mu);
    connection->known = trusted_has_address(&all->known, connection->origin.address);
    track(all, connection);
    timeout_start(all, connection, HTTPD_PROGRESS);
    enforce_limits(all, connection);
    pthread_mutex_unlock(&all->mu);
    return connection;
}

void httpd_connection_encrypt(struct httpd_connection *connection, struct tls *tls, void *gnutls,
                              const char *refusal)
{
    const int on = 1;

    (void)setsockopt(connection->fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    connection->tls = tls_session_new(tls, connection->fd, connection->peer, false);
    if (!tls_session_adopt(connection->tls, gnutls, refusal)) {
        (void)shutdown(connection->fd, SHUT_RDWR);
    }
}

struct tls_session *httpd_connection_tls(const struct httpd_connection *connection)
{
    return connection == NULL ? NULL : connection->tls;
}

const char *httpd_connection_address(const struct httpd_connection *connection)
{
    return connection == NULL ? "" : connection->address->owner;
}

bool httpd_connection_is_gone(const struct httpd_connection *connection)
{
    if (connection == NULL) {
        return true;
    }

    /* libmicrohttpd does not watch a suspended connection, so ask the socket. */
    struct pollfd watch = {.fd = connection->fd, .events = POLLRDHUP};
    return poll(&watch, 1, 0) > 0;
}

void httpd_connection_expect(struct httpd_connections *all, struct httpd_connection *connection,
                             enum httpd_expected expected)
{
    pthread_mutex_lock(&all->mu);
    if (connection != NULL && !connection->cut) {
        list_remove(&connection->node);
        list_push_back(&all->list, &connection->node);
        timeout_start(all, connection, expected);
    }
    pthread_mutex_unlock(&all->mu);
}

void httpd_connection_authenticated(struct httpd_connections *all,
                                    struct httpd_connection *connection, const char *principal)
{
    uint64_t user = trusted_user_of(principal);

    pthread_mutex_lock(&all->mu);
    if (connection != NULL && !connection->cut) {
        (void)trusted_add(&all->known, user, connection->origin.address);
        if (!connection->known) {
            all->known_count++;
        }
        connection->known = true;
    }
    pthread_mutex_unlock(&all->mu);
}

void httpd_connection_close(struct httpd_connections *all, struct httpd_connection *connection)
{
    if (connection == NULL) {
        return;
    }

    pthread_mutex_lock(&all->mu);
    if (!connection->cut) {
        untrack(all, connection);
        sti_metric_add(all->limits.cut, connection->is_late);
    }
    pthread_mutex_unlock(&all->mu);

    sti_metric_sub(all->limits.open, 1);
    sti_metric_sub(all->limits.shared, 1);
    tls_session_free(connection->tls);
    pool_close(connection->address);
    free(connection);
}

/* ---- lifecycle ----------------------------------------------------------------------------- */

void httpd_connections_init(struct httpd_connections *all, const struct sti_host *host,
                            const struct httpd_limits *limits)
{
    all->host = host;
    all->limits = *limits;
    all->armed_us = NEVER;
    all->timer.task.run = timer_run;

    (void)snprintf(all->total_option, HTTPD_OPTION_SIZE, "%s.connections_max", limits->section);
    (void)snprintf(all->per_address_option, HTTPD_OPTION_SIZE, "%s.connections_per_address_max",
                   limits->section);
    pool_init(&all->pool, &(struct pool_limits){.resource = "http_connections",
                                                .what = "HTTP connections",
                                                .total_option = all->total_option,
                                                .per_client_option = all->per_address_option,
                                                .total = limits->connections_max,
                                                .per_client = limits->per_address_max});
    pool_publish(&all->pool, host);
    pthread_mutex_init(&all->mu, NULL);
    pthread_cond_init(&all->idle, NULL);
}

void httpd_connections_fini(struct httpd_connections *all)
{
    pthread_mutex_lock(&all->mu);
    all->stopping = true;

    if (all->armed_us != NEVER && all->host->timer_cancel(all->host->ctx, &all->timer)) {
        all->armed_us = NEVER;
    }

    /* A timer that could not be cancelled is firing, and still uses `all`. */
    while (all->armed_us != NEVER) {
        pthread_cond_wait(&all->idle, &all->mu);
    }
    pthread_mutex_unlock(&all->mu);

    pool_unpublish(&all->pool);
    pool_fini(&all->pool);
    pthread_cond_destroy(&all->idle);
    pthread_mutex_destroy(&all->mu);
}
