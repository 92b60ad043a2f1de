/* connections.h -- limits and timeouts of the HTTP server's connections.
 *
 * The user of the server says what it expects of a connection. If that does not happen in time, the
 * connection is cut, even if it sends a byte now and then. New connections are always accepted. If
 * that exceeds the limit of the address, it loses the one that has been idle longest. At the limit
 * of the server, the longest idle one is cut too, but:
 * - Addresses from which a user has authenticated are spared, while they have at most half.
 * - The largest network goes first if it has over an eighth, and in it the largest such address.
 * - Of otherwise equal connections, one whose request the server is working on goes last.
 * So a client cannot keep others from checking whether the node is ready.
 *
 * Threads. Connections open and close on the thread of libmicrohttpd. A timer cuts them on the
 * executor. To cut a connection is to shut its socket down; libmicrohttpd then closes it.
 */
#ifndef STREAMIT_LIB_HTTPD_CONNECTIONS_H
#define STREAMIT_LIB_HTTPD_CONNECTIONS_H

#include <pthread.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/socket.h>

#include "lib/base/list.h"
#include "lib/limits/resource_pool.h"
#include "lib/limits/trusted_addresses.h"
#include "lib/tls/tls.h"

enum { HTTPD_PEER_SIZE = 56, HTTPD_NETWORKS = 1024, HTTPD_OPTION_SIZE = 160 };

struct httpd_limits {
    const char *section; /* of the options, for messages; only read by httpd_connections_init */
    uint32_t connections_max;
    uint32_t per_address_max;   /* 0: no limit */
    uint32_t stall_ms, idle_ms; /* see enum httpd_expected; 0: no timeout */
    /* The limit of all listeners together, and their count. 0 and NULL: this one is not among them. */
    uint32_t shared_max;
    struct sti_metric *shared;
    struct sti_metric *open, *cut; /* a gauge and a counter */
};

/* What a connection must do before its timeout. */
enum httpd_expected {
    HTTPD_PROGRESS, /* send or read, within stall_ms. This is the state of a new connection */
    HTTPD_INPUT,    /* the same, but at first only its input is cut, so that it can be told why */
    HTTPD_NOTHING,  /* it is idle, and may be for idle_ms */
    HTTPD_SERVER    /* the server is at work, and has a timeout of its own */
};

/* The user of the server may read the first group, on the thread of libmicrohttpd. */
struct httpd_connection {
    int fd;
    struct tls_session *tls; /* NULL: plain */
    char peer[HTTPD_PEER_SIZE];
    atomic_bool is_late; /* it has missed the timeout of HTTPD_INPUT */

    bool has_request, is_oversized; /* they belong to httpd.c */
    struct list_node node;
    enum httpd_expected expected;
    uint64_t since_us;            /* its last progress */
    uint64_t due_us, probe_us;    /* UINT64_MAX: never */
    bool cut;                     /* it was cut, and is in no list */
    struct pool_account *address; /* counts the connections in the list */
    struct origin origin;
    bool known; /* a user has authenticated from its address */
};

struct httpd_connections {
    const struct sti_host *host;
    struct httpd_limits limits;
    char total_option[HTTPD_OPTION_SIZE], per_address_option[HTTPD_OPTION_SIZE];
    pthread_mutex_t mu; /* held while the timer is armed; otherwise a leaf */
    pthread_cond_t idle;
    struct list list; /* the connection that has been idle longest comes first */
    uint32_t count, known_count;
    uint32_t networks[HTTPD_NETWORKS]; /* connections, by the hash of their network */
    struct trusted_addresses known;
    struct resource_pool pool; /* by address */
    struct sti_timer timer;
    uint64_t armed_us; /* when the timer is due; UINT64_MAX: it is neither armed nor firing */
    bool stopping;
};

/* `all` must be all zero. */
void httpd_connections_init(struct httpd_connections *all, const struct sti_host *host,
                            const struct httpd_limits *limits);
/* Wait for the timer, and free the lock. All connections must be closed. */
void httpd_connections_fini(struct httpd_connections *all);

/* Format the address of a client: "127.0.0.1:60838" or "[::1]:60838". */
void httpd_peer_format(const struct sockaddr *from, char out[HTTPD_PEER_SIZE]);

/* Add a new connection. @return NULL if memory has run out; the connection is then cut */
struct httpd_connection *httpd_connection_open(struct httpd_connections *all, int fd,
                                               const struct sockaddr *from);
/* Set up the gnutls_session_t of a new connection. If memory has run out, the connection is cut.
 * @param refusal  as in tls_session_adopt */
void httpd_connection_encrypt(struct httpd_connection *connection, struct tls *tls, void *gnutls,
                              const char *refusal);
/* Its TLS session, valid while it is open; NULL if it is plain. `connection` may be NULL. */
struct tls_session *httpd_connection_tls(const struct httpd_connection *connection);
/* The client's address as its key in a pool. `connection` may be NULL. */
const char *httpd_connection_address(const struct httpd_connection *connection);

/* True if the connection was cut, or the client has closed its side. Any thread. */
bool httpd_connection_is_gone(const struct httpd_connection *connection);
/* Note that a connection has made progress, and start its next timeout. NULL is ignored. */
void httpd_connection_expect(struct httpd_connections *all, struct httpd_connection *connection,
                             enum httpd_expected expected);
/* Note that a request of the connection has authenticated. `connection` may be NULL. */
void httpd_connection_authenticated(struct httpd_connections *all,
                                    struct httpd_connection *connection, const char *principal);
/* Remove and free a connection, before its socket is closed. NULL is ignored. */
void httpd_connection_close(struct httpd_connections *all, struct httpd_connection *connection);

#endif /* STREAMIT_LIB_HTTPD_CONNECTIONS_H */
