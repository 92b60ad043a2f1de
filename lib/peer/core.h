/* core.h -- the implementation of streamit.peer that all peer plugins share.
 *
 * The core handles the handshake, the order of calls, limits and timeouts, and runs each `done`
 * exactly once. An engine (a peer plugin) provides links, which deliver messages reliably and in
 * order until they break. For each link, the engine calls peerconn_link_received for one message at
 * a time, and finally peerconn_link_closed once.
 *
 * The engine holds a reference to a link until peerconn_link_closed. Each unanswered incoming call
 * holds one, and so does the connection that dialed the link. The last release calls ops->free.
 *
 * Lock order: connection->mu > link->mu > the engine's locks. core->mu is a leaf. No lock is held
 * during a handler, `done` or `state`. Only ops->queue and ops->random run under a lock.
 */
#ifndef STREAMIT_LIB_PEER_CORE_H
#define STREAMIT_LIB_PEER_CORE_H

#include <pthread.h>
#include <stdatomic.h>

#include "frame.h"
#include "lib/base/list.h"
#include "streamit/option_row.h"

enum { PEERCONN_STATUS_MAX = 64, PEERCONN_SERVICES_MAX = 32, PEERCONN_MESSAGE_SLACK = 64 << 10 };

/* The options that every engine has; see PEERCONN_OPTION_ROWS. */
struct peerconn_conf {
    int64_t message_bytes_max, calls_in_flight_max, bytes_in_flight_max, connections_max;
    int64_t connect_timeout_ms, reconnect_min_ms, reconnect_max_ms;
};

struct peerconn;

/* One end of a link. It is the first member of the engine's own struct for a link. */
struct peerconn_link {
    struct peerconn *core;
    atomic_uint refs;
    bool incoming;
    bool urgent;                      /* dialed with STI_PEER_DIAL_URGENT; set before ops->open */
    int32_t node_id;                  /* the remote node, once its hello has arrived */
    int32_t certified_id;             /* set by the engine: the node in the certificate, or -1 */
    char from[64];                    /* set by the engine: the dialing side's address, or "" */
    atomic_bool handshake_done;       /* a hello has arrived; if incoming, it was accepted */
    bool refused;                     /* the hello was refused; receiving thread only */
    uint64_t payload_max;             /* the smaller limit of both sides; set by the hello */
    struct peerconn_service *service; /* of the latest call, or NULL; receiving thread only */
    bool listed;                      /* the link is in core->links until it is freed */
    bool evicted;                     /* core->mu: it is being closed in favor of a new link */
    struct list_node node;            /* core->mu: in core->links */
    _Atomic uint64_t arriving_us;     /* when a part of an incomplete message last arrived, or 0 */

    pthread_mutex_t mu;
    struct sti_peer_connection *connection; /* the dialing connection; NULL: none */
    bool closed, paused;
    uint32_t open_calls; /* incoming calls that have no response yet */
    uint64_t open_bytes; /* the size of their requests */
    uint64_t unsent;     /* queued bytes that the engine has not reported as sent */
};

struct peerconn_ops {
    /* Create a link to `address`, without connecting. Returns NULL if memory has run out. */
    struct peerconn_link *(*new_link)(void *engine, const char *address);
    /* Start to connect. A failure is reported by peerconn_link_closed, possibly during this
     * call. */
    void (*open)(struct peerconn_link *link);
    /* Queue a message, and take ownership of it, even if the link is closing.
     * @locks link->mu held */
    void (*queue)(struct peerconn_link *link, struct peerconn_message *message);
    /* Send the queued messages. */
    void (*flush)(struct peerconn_link *link);
    /* Break the link. peerconn_link_closed follows soon, unless it has been called already. */
    void (*close)(struct peerconn_link *link);
    /* Close the link after the queued messages have been sent. */
    void (*finish)(struct peerconn_link *link);
    /* Continue to read. This is called once after peerconn_link_can_read has returned false. */
    void (*resume)(struct peerconn_link *link);
    void (*free)(struct peerconn_link *link);
    /* Return a random number, for the jitter of reconnects. */
    uint32_t (*random)(void *engine);
};

struct peerconn_service {
    char name[STI_PEER_NAME_MAX + 1];
    void (*handle)(void *ctx, struct sti_peer_incoming *incoming);
    void *ctx;
    bool used; /* core->mu */
    /* A thread that has raised `running` and then sees `serving` may read name, handle and ctx. */
    atomic_uint running;
    atomic_bool serving;
};

/* The metrics of one direction. A counter in `calls` is registered when its status first occurs. */
struct peerconn_metrics {
    struct sti_metric *_Atomic calls[PEERCONN_STATUS_MAX];
    struct sti_metric *bytes, *in_flight, *links;
};

enum peerconn_direction { PEERCONN_IN = 0, PEERCONN_OUT = 1 };

struct peerconn {
    const struct sti_host *host;
    const struct peerconn_conf *conf;
    const struct peerconn_ops *ops;
    void *engine;
    char address[320];
    bool authenticated;    /* set by the engine: every link has a node's certificate */
    uint32_t threads;      /* set by the engine: see sti_peer_info */
    uint32_t incoming_max; /* the result of peerconn_incoming_max */
    atomic_bool started, draining, stopping;
    atomic_uint in_flight; /* calls in both directions */
    atomic_bool waiting;   /* drain or stop is waiting for `changed` */

    pthread_mutex_t mu;
    pthread_cond_t changed;
    struct peerconn_service services[PEERCONN_SERVICES_MAX];
    struct list links;
    unsigned link_count, incoming_count;
    struct list connections;

    struct peerconn_metrics metrics[2];
    struct sti_histogram *seconds;
    struct sti_metric *copied_bytes, *connects, *connect_failures, *refused;
};

/* ---- core.c: lifecycle and services ---------------------------------------------------------- */
/* Initialize a core that is all zero. All arguments must outlive it. */
void peerconn_init(struct peerconn *core, const struct sti_host *host,
                   const struct peerconn_conf *conf, const struct peerconn_ops *ops, void *engine);
/* Destroy a core that has stopped or was never started. */
void peerconn_fini(struct peerconn *core);
/* Start to accept links, once the engine listens. @param address  the advertised address */
void peerconn_start(struct peerconn *core, const char *address);
/* Refuse new calls, and wait for those in flight. @return STI_OK, STI_E_TIMED_OUT */
[[nodiscard]] int peerconn_drain(void *self, uint32_t deadline_ms, struct sti_err *err);
/* Close all connections and links, and wait until they have ended.
 * @return STI_OK, STI_E_TIMED_OUT */
[[nodiscard]] int peerconn_stop(struct peerconn *core, uint32_t deadline_ms, struct sti_err *err);
/* Wake drain or stop, if one of them is waiting. */
void peerconn_wake_waiters(struct peerconn *core);
/* Count the end of a call, with its status. */
void peerconn_call_ended(struct peerconn *core, enum peerconn_direction direction, int status);
/* Count the start of a call. */
void peerconn_call_started(struct peerconn *core, enum peerconn_direction direction);
/* Register a service. In all slots of struct sti_peer, `self` starts with struct peerconn.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (name), STI_E_ALREADY_EXISTS, STI_E_NO_MEMORY (too
 * many) */
[[nodiscard]] int peerconn_serve(void *self, const struct sti_peer_service *service,
                                 struct sti_err *err);
/* Unregister a service, and wait for its running handlers. @return STI_OK, STI_E_NOT_FOUND */
[[nodiscard]] int peerconn_withdraw(void *self, const char *name, struct sti_err *err);
/* Return the address and the limits. @return STI_OK, STI_E_PRECONDITION (not started) */
[[nodiscard]] int peerconn_info(void *self, struct sti_peer_info *out, struct sti_err *err);
/* Return the limit on incoming connections: connections_max, or its default for this machine. */
uint32_t peerconn_incoming_max(const struct sti_host *host, const struct peerconn_conf *conf);
/* Run the handler of an incoming call. @return false if its service is not registered */
bool peerconn_handle(struct peerconn_link *link, struct sti_peer_incoming *incoming);

/* ---- link.c: links in both directions -------------------------------------------------------- */
/* Initialize a link that is all zero, with one reference for the engine. */
void peerconn_link_init(struct peerconn_link *link, struct peerconn *core, bool incoming);
/* Take or release a reference. */
void peerconn_link_ref(struct peerconn_link *link);
/* Take a reference to a link from core->links, where a link stays briefly after its last release.
 * @return false if the link is being freed
 * @locks core->mu held */
bool peerconn_link_try_ref(struct peerconn_link *link);
void peerconn_link_unref(struct peerconn_link *link);
/* Register an incoming link. At connections_max, the oldest link without a handshake is closed.
 * @return false if there is no such link, or the node is starting or stopping. The engine then
 * releases the link, and does not call peerconn_link_closed. */
bool peerconn_link_accept(struct peerconn_link *link);
/* Process a received message. Its slices must have owners, because the core keeps references.
 * @return false if the engine must close the link: a protocol error, or no memory */
bool peerconn_link_received(struct peerconn_link *link, const struct sti_slice *slices,
                            uint32_t count);
/* Report that a part of a message has arrived. This restarts the timeouts of the link's calls. */
void peerconn_link_arriving(struct peerconn_link *link);
/* True if the engine may read another message. After false, it waits for ops->resume. */
bool peerconn_link_can_read(struct peerconn_link *link);
/* Report that `len` queued bytes have been sent. */
void peerconn_link_sent(struct peerconn_link *link, uint64_t len);
/* Report that the link has closed or could not connect, and release the engine's reference.
 * @param reason  has the code STI_E_NOT_FOUND if and only if the address refused the connection */
void peerconn_link_closed(struct peerconn_link *link, const struct sti_err *reason);
/* Queue a message, and take ownership of it. The caller then calls ops->flush.
 * @return false if the link is closed */
bool peerconn_link_send(struct peerconn_link *link, struct peerconn_message *message);
/* Send a hello.
 * @param status, text  the reason for a refusal, or STI_OK and ""
 * @return false if the link is closed or memory has run out */
bool peerconn_link_hello(struct peerconn_link *link, int32_t expected_id, int status,
                         const char *text);
/* Check that cluster id `other` is this node's. A node without a cluster ("") matches any.
 * @return STI_OK, STI_E_PERMISSION_DENIED (the caller prefixes the message with the other node) */
[[nodiscard]] int peerconn_cluster_check(const struct sti_host *host, const char *other,
                                         struct sti_err *err);
/* Check that the node id in the hello matches the certificate, if there is one.
 * @return STI_OK, STI_E_PERMISSION_DENIED */
[[nodiscard]] int peerconn_certificate_check(const struct peerconn_link *link, struct sti_err *err);
/* Count, log and audit a handshake that this node has refused. */
void peerconn_report_refusal(struct peerconn *core, const char *address,
                             const struct sti_err *reason);
/* Send the response to an incoming call, and free the call. */
void peerconn_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                      const struct sti_slice *response, uint32_t response_count);

/* ---- connection.c: outgoing connections ------------------------------------------------------ */
/* Create a connection, and start to connect.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (address), STI_E_UNAVAILABLE (draining),
 * STI_E_RESOURCE_EXHAUSTED (connections_max) */
[[nodiscard]] int peerconn_dial(void *self, const struct sti_peer_dial *args,
                                struct sti_peer_connection **out, struct sti_err *err);
/* Start a call. Its `done` runs only after STI_OK.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_MESSAGE_TOO_LARGE, STI_E_NO_MEMORY,
 * STI_E_THROTTLED, STI_E_UNAVAILABLE, or the error of the last attempt to connect */
[[nodiscard]] int peerconn_call(struct sti_peer_connection *connection, struct sti_peer_call *call,
                                struct sti_err *err);
/* End a call with STI_E_CANCELLED. @return false if it is not in flight */
bool peerconn_cancel(struct sti_peer_connection *connection, const struct sti_peer_call *call);
/* Break the link and reconnect, or skip the wait before the next attempt. */
void peerconn_sever(struct sti_peer_connection *connection);
/* Cancel all calls, wait for running callbacks, and free the connection. */
void peerconn_hang_up(struct sti_peer_connection *connection);
/* Hang up the connections that their users have left open, with a warning. No thread may dial. */
void peerconn_hang_up_all(struct peerconn *core);
/* Pass a hello, a response or the end of an outgoing link to its connection.
 * @thread the receiving thread of the link */
void peerconn_connection_on_hello(struct peerconn_link *link, const struct peerconn_frame *hello);
void peerconn_connection_on_response(struct peerconn_link *link, const struct peerconn_frame *frame,
                                     struct cursor *cursor);
void peerconn_connection_on_closed(struct peerconn_link *link, const struct sti_err *reason);

/* The initializers for an engine's struct sti_peer. */
#define PEERCONN_SLOTS                                                                             \
    .serve = peerconn_serve, .withdraw = peerconn_withdraw, .respond = peerconn_respond,           \
    .dial = peerconn_dial, .call = peerconn_call, .cancel = peerconn_cancel,                       \
    .sever = peerconn_sever, .hang_up = peerconn_hang_up, .info = peerconn_info

/* The option rows of every peer plugin. `conf` has a member `struct peerconn_conf peer`.
 * Replication and the metadata quorum need messages of 128 KiB. */
#define PEERCONN_OPTION_ROWS(conf)                                                                 \
    STI_OPTION_INT(                                                                                \
        conf, "message_bytes_max", peer.message_bytes_max, "32M", 128 << 10, 1 << 30, "bytes",     \
        "Limit on the size of a request or response between nodes. Larger ones are refused."),     \
        STI_OPTION_INT(conf, "calls_in_flight_max", peer.calls_in_flight_max, "1024", 1, 1 << 20,  \
                       NULL,                                                                       \
                       "Limit on the calls in flight on one connection. Further outgoing calls "   \
                       "are refused; further incoming calls are not read until others end."),      \
        STI_OPTION_INT(conf, "bytes_in_flight_max", peer.bytes_in_flight_max, "64M", 1024,         \
                       INT64_C(1) << 40, "bytes",                                                  \
                       "Limit on the bytes of the requests in flight on one connection, applied "  \
                       "like calls_in_flight_max. A single request may be larger."),               \
        STI_OPTION_INT(conf, "connections_max", peer.connections_max, "0", 0, 1 << 16, NULL,       \
                       "Limit on the incoming connections. Each other node needs about 8. 0: one " \
                       "for each 512 KiB of node.memory_bytes_max, at most a sixteenth of the "    \
                       "limit on open files, and at least 256."),                                  \
        STI_OPTION_INT(conf, "connect_timeout_ms", peer.connect_timeout_ms, "5000", 10, 600000,    \
                       "ms", "Timeout for establishing a connection, including the handshake."),   \
        STI_OPTION_INT(                                                                            \
            conf, "reconnect_min_ms", peer.reconnect_min_ms, "50", 1, 60000, "ms",                 \
            "Time to wait after a failed attempt to connect; doubled after each further failure, " \
            "with jitter. A broken connection is re-established at once."),                        \
        STI_OPTION_INT(conf, "reconnect_max_ms", peer.reconnect_max_ms, "500", 1, 600000, "ms",    \
                       "Longest time to wait between two attempts to connect.")

#endif /* STREAMIT_LIB_PEER_CORE_H */
