/* tcp.h -- a listener of transport_tcp, and its connections.
 *
 * Everything of a connection runs on its loop. Calls of the protocol and callbacks of the gateway
 * only change fields; tcp_conn_update acts on them afterwards. So no callback of the protocol runs
 * inside another one.
 */
#ifndef STREAMIT_TRANSPORT_TCP_TCP_H
#define STREAMIT_TRANSPORT_TCP_TCP_H

#include <pthread.h>

#include "lib/base/buffer.h"
#include "lib/net/buffer_pool.h"
#include "lib/net/listener.h"
#include "lib/net/output.h"
#include "lib/net/port.h"
#include "lib/net/watchdog.h"
#include "streamit/protocol.h"

enum {
    TCP_SMALL_INPUT_BYTES = 24 << 10, /* protocol.h states this limit before a login */
    TCP_LOOPS_MAX = NET_WATCHDOG_SLOTS,
    TCP_MEMORY_CHECK_US = 50000 /* no event reports that other connections have freed memory */
};

/* The options; plugin.c has their table. */
struct tcp_conf {
    const char *protocol, *host;
    int64_t port, poller_threads;
    int64_t max_message_bytes, memory_bytes_max;
    int64_t connections_max, connections_per_address_max;
    int64_t connection_idle_ms, stall_timeout_ms;
    struct tls_conf tls;
};

/* Why the node ends a connection. */
enum tcp_close {
    TCP_CLOSE_NORMAL, /* neither counted nor logged */
    TCP_CLOSE_PROTOCOL,
    TCP_CLOSE_TOO_LARGE,
    TCP_CLOSE_UNAUTHENTICATED,
    TCP_CLOSE_FAILED,
    TCP_CLOSE_STALLED,
    TCP_CLOSE_REASONS
};

struct tcp_metrics {
    struct net_port_metrics port;
    struct sti_metric *closed[TCP_CLOSE_REASONS];
    struct sti_metric *received_bytes, *sent_bytes;
    struct sti_metric *published, *failed, *delivered; /* records */
};

/* One instance. What its connections read is constant while the loops run, or atomic. */
struct tcp_listener {
    const struct sti_host *host;
    const struct tcp_conf *conf;
    struct sti_binding broker, gateway, protocol;
    struct net_protocol callbacks; /* with room for the protocol's state */
    struct tls *tls;
    struct net *net;
    struct net_memory memory;
    struct tcp_metrics metrics;
    struct net_watchdog watchdog; /* with a slot for each loop */
    atomic_bool has_oversized;    /* one of its connections is_oversized */
    atomic_bool draining;
    atomic_int port; /* 0: it does not listen yet */
    char advertised_host[256];

    /* Connections that have no socket any more, and wait for the results of their records. */
    pthread_mutex_t lingering_mu;
    struct list lingering;                   /* @locks lingering_mu */
    uint32_t lingering_count, lingering_max; /* @locks lingering_mu for the count */
};

enum tcp_phase {
    TCP_SERVING,
    TCP_ENDING,   /* it waits for the results of its records */
    TCP_FLUSHING, /* it sends the rest of its output */
};

struct tcp_subscription {
    uint64_t tag;
    bool is_pending; /* it has no result yet */
};

struct tcp_conn {
    struct net_conn base;
    struct sti_connection api;     /* what the protocol sees */
    struct tcp_listener *listener; /* NULL unless the connection was opened */
    const struct sti_protocol *protocol;
    const struct sti_gateway *gateway;
    enum tcp_phase phase;
    bool has_failed;              /* an error has been counted and logged */
    struct sti_err cause;         /* for the callback `closing`; STI_OK: it does not run */
    struct pool_account *account; /* of the client; before its login, that of all such clients */
    uint64_t held_bytes;          /* of the output and the backlog */
    uint64_t charged_bytes;       /* the same, unless is_oversized */
    bool is_oversized;            /* see connection.c */
    uint32_t idle_ms;             /* from the protocol; 0: not set */
    uint32_t holds;               /* from the protocol: STI_HOLD_* */
    bool has_run_ending, is_in_ending; /* the callback `ending` */
    struct list_node lingering_node;

    /* The causes of the callback `woken`. For the times, 0 means never. */
    struct net_task wake;
    atomic_bool is_wake_posted;
    uint64_t timer_us, admit_us; /* admit_us: when a refused `admit` may succeed */
    bool awaits_room;            /* `admit` has found the output full */

    /* Input. The unused bytes are from input_pos to input_end. */
    struct net_buffer *input; /* NULL while there are none */
    size_t input_pos, input_end;
    bool is_incomplete;       /* the protocol has seen them, and needs more */
    struct net_buffer *large; /* replaces `input` when it is funded; or NULL */
    struct net_waiter waiter;
    bool input_paused;
    uint64_t input_changed_us; /* when input_paused last changed */

    /* Output. `queued` collects what the protocol sends while `sending` is on its way. */
    struct buffer queued, sending;
    size_t record_bytes; /* the part of `queued` that comes from `record` and `woken` */
    struct net_mark mark;

    /* The client of the gateway. */
    struct sti_gateway_client *client; /* NULL before the login, and after the end */
    struct net_task poll;
    char *principal, *client_id; /* NULL until they are known */
    uint64_t unpublished;        /* records without a result, including the backlog */
    struct list backlog;         /* copies of the records that the gateway has not accepted yet */
    struct tcp_subscription *subscriptions;
    uint32_t subscription_count, pending_count;
    bool records_paused;
    bool records_publish; /* the callback `record` has published, so it can fill the backlog */

    max_align_t state[]; /* of the protocol */
};

static inline struct tcp_conn *tcp_conn_of(const struct sti_connection *api)
{
    return STI_CONTAINER_OF((void *)(uintptr_t)api, struct tcp_conn, api);
}

/* Run a callback of the protocol, if it has one. */
#define TCP_CALL(conn, slot, ...)                                                                  \
    do {                                                                                           \
        if (STI_IFACE_HAS((conn)->protocol, slot)) {                                               \
            net_watchdog_enter(&(conn)->listener->watchdog, (conn)->base.loop_index);              \
            (conn)->protocol->slot(__VA_ARGS__);                                                   \
            net_watchdog_leave(&(conn)->listener->watchdog, (conn)->base.loop_index);              \
        }                                                                                          \
    } while (0)

/* ---- connection.c */

extern const struct net_protocol tcp_callbacks;

/* Begin to end a connection, unless that has happened already.
 * @param status, reason  for the callback `closing`, which does not run with STI_OK */
void tcp_conn_end(struct tcp_conn *conn, enum tcp_close why, int status, const char *reason);
/* Act on the fields of an open connection: finish it, pause or resume both directions, and set its
 * timeout. Never call this inside a callback of the protocol. */
void tcp_conn_update(struct tcp_conn *conn);
/* Close the connections that linger. Call this when the loops have ended. */
void tcp_lingering_close(struct tcp_listener *listener);
/* Charge memory that is already allocated to the client, and give it back. */
void tcp_conn_charge(struct tcp_conn *conn, uint64_t bytes);
void tcp_conn_release(struct tcp_conn *conn, uint64_t bytes);

/* ---- client.c */

/* Fill in the functions of conn->api that use the gateway. */
void tcp_client_init(struct tcp_conn *conn);
/* True while input must wait for the gateway. */
bool tcp_client_is_waiting(const struct tcp_conn *conn);
/* True while so much output is unsent that records must wait. */
bool tcp_output_is_full(const struct tcp_conn *conn);
/* Pause or resume the subscriptions, depending on the output and the memory of the client. */
void tcp_client_pace(struct tcp_conn *conn);
/* Close the client, and drop its backlog and subscriptions. May be called again. */
void tcp_client_close(struct tcp_conn *conn);

#endif /* STREAMIT_TRANSPORT_TCP_TCP_H */
