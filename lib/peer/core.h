/* core.h -- what the engines of streamit.peer share: services, connections, calls.
 *
 * The core implements the interface: who may connect, order, limits, timeouts, and that `done` runs
 * exactly once. An engine (a peer plugin) provides links: connections that deliver messages
 * reliably and in order until they break. It calls pco_link_received for what arrives, one message
 * at a time and link, and pco_link_closed once, as the last.
 *
 * An engine's link begins with struct pco_link. References: one is the engine's, until
 * pco_link_closed has returned; one is held by each call that a handler has not answered, and by
 * the users of the link of a connection. The last one calls ops->free.
 *
 * Locks, in order: connection->mu > link->mu > the engine's own of a link. core->mu may be taken
 * under connection->mu or link->mu, and no lock under it. All others are leaves. None is held
 * across a callback or an engine's open, flush, close, resume.
 */
#ifndef STREAMIT_LIB_PEER_CORE_H
#define STREAMIT_LIB_PEER_CORE_H

#include <pthread.h>
#include <stdatomic.h>

#include "frame.h"
#include "lib/base/list.h"
#include "lib/base/option_row.h"

enum { PCO_STATUS_MAX = 64, PCO_SERVICES_MAX = 32, PCO_MESSAGE_SLACK = 64 << 10 };

/* Options that every engine has; see PCO_OPTIONS. */
struct pco_conf {
    int64_t message_bytes_max, calls_in_flight_max, bytes_in_flight_max, connections_max;
    int64_t connect_timeout_ms, reconnect_min_ms, reconnect_max_ms;
};

struct pco;

/* One link, of the side that dialed or of the one that was dialed. */
struct pco_link {
    struct pco *core;
    atomic_uint refs;
    bool incoming;
    int32_t node_id;      /* of the other side, once it has said hello */
    int32_t certified_id; /* set by the engine: the node that its certificate names; -1: none */
    char from[64];        /* set by the engine: the address that has dialed, or "" */
    atomic_bool handshake_done; /* hello came, and was taken */
    bool refused;               /* receiving thread: it was not */
    uint64_t payload_max;       /* that both sides take; set with `greeted` */
    bool listed;                /* is one of core->links, until it is freed */
    bool evicted;               /* core->mu: it makes room for another */
    struct list_node node;      /* core->mu */

    pthread_mutex_t mu;
    struct sti_peer_connection *connection; /* that dialed it; NULL: let go */
    bool closed, paused;
    uint32_t open_calls; /* calls that handlers have not answered */
    uint64_t open_bytes; /* of their requests */
    uint64_t unsent;     /* bytes that the engine has not reported as sent */
};

struct pco_ops {
    /* A link to `address`, not yet under way. @return NULL: no memory */
    struct pco_link *(*new_link)(void *engine, const char *address);
    /* Set off. Whatever fails comes as pco_link_closed, also before this returns. */
    void (*open)(struct pco_link *link);
    /* Queue a message, which is the engine's from here on; closed or not. @locks link->mu held */
    void (*queue)(struct pco_link *link, struct pco_message *message);
    /* Send what is queued. */
    void (*flush)(struct pco_link *link);
    /* Break it: pco_link_closed comes soon, if it has not come. */
    void (*close)(struct pco_link *link);
    /* End one that was taken, behind what is queued. */
    void (*finish)(struct pco_link *link);
    /* pco_link_can_read was false; now it is not. Once each time. */
    void (*resume)(struct pco_link *link);
    void (*free)(struct pco_link *link);
    /* For jitter. */
    uint32_t (*random)(void *engine);
};

struct pco_service {
    char name[STI_PEER_NAME_MAX + 1];
    void (*handle)(void *ctx, struct sti_peer_incoming *incoming);
    void *ctx;
    unsigned running;
    bool used, withdrawing;
};

/* Figures of calls in one direction; `calls` are registered when a status is first met. */
struct pco_metrics {
    struct sti_metric *_Atomic calls[PCO_STATUS_MAX];
    struct sti_metric *bytes, *in_flight, *links;
};

enum pco_direction { PCO_IN = 0, PCO_OUT = 1 };

struct pco {
    const struct sti_host *host;
    const struct pco_conf *conf;
    const struct pco_ops *ops;
    void *engine;
    char address[320];
    bool authenticated; /* set by the engine: every link has a certified_id */
    atomic_bool started, draining, stopping;
    atomic_uint in_flight; /* calls, of both directions */
    atomic_bool waiting;   /* somebody waits for `changed` */

    pthread_mutex_t mu;
    pthread_cond_t changed;
    struct pco_service services[PCO_SERVICES_MAX];
    struct list links;
    unsigned link_count, incoming_count;
    struct list connections;
    unsigned connection_count;

    struct pco_metrics metrics[2];
    struct sti_histogram *seconds;
    struct sti_metric *copied_bytes, *connects, *connect_failures, *refused;
};

/* ---- core.c: the life of an instance ---- */
void pco_init(struct pco *core, const struct sti_host *host, const struct pco_conf *conf,
              const struct pco_ops *ops, void *engine);
void pco_fini(struct pco *core);
/* After the engine listens. @param address  how others reach it */
void pco_start(struct pco *core, const char *address);
int pco_drain(void *self, uint32_t deadline_ms, struct sti_err *err);
/* Break everything, and wait until no link and no call is left. */
int pco_stop(struct pco *core, uint32_t deadline_ms, struct sti_err *err);
/* Wake the threads that wait, after something has ended. */
void pco_wake_waiters(struct pco *core);
/* A call has ended, or begun. */
void pco_call_ended(struct pco *core, enum pco_direction direction, int status);
void pco_call_started(struct pco *core, enum pco_direction direction);
/* The interface's. `self` is the instance of the engine, which begins with struct pco. */
int pco_serve(void *self, const struct sti_peer_service *service, struct sti_err *err);
int pco_withdraw(void *self, const char *name, struct sti_err *err);
int pco_info(void *self, struct sti_peer_info *out, struct sti_err *err);
/* Run the handler of the call. @return false: nobody serves it */
bool pco_handle(struct pco *core, struct sti_peer_incoming *incoming);

/* ---- link.c: both sides ---- */
void pco_link_init(struct pco_link *link, struct pco *core, bool incoming);
void pco_link_ref(struct pco_link *link);
/* For links that were found in core->links, where they stand until they are freed.
 * @return false: its last reference is gone. @locks core->mu held */
bool pco_link_try_ref(struct pco_link *link);
void pco_link_unref(struct pco_link *link);
/* A link that another node has dialed. One that has not been greeted makes room for it. @return
 * false: there are too many, or the node starts or stops; the engine drops the link, and calls
 * nothing more for it */
bool pco_link_accept(struct pco_link *link);
/* A message. The slices have owners; references are taken of what is kept. @return false: it is
 * malformed; the engine closes the link. */
bool pco_link_received(struct pco_link *link, const struct sti_slice *slices, uint32_t count);
/* Shall the engine read on? After false it waits for ops->resume. */
bool pco_link_can_read(struct pco_link *link);
/* So much of what was queued has left. */
void pco_link_sent(struct pco_link *link, uint64_t len);
/* The link is gone, or was never made. Takes the engine's reference. `why` is STI_E_NOT_FOUND when
 * the address has refused the connection, and only then. */
void pco_link_closed(struct pco_link *link, const struct sti_err *reason);
/* Queue under link->mu and send. Takes the message; false: the link was closed, and it is freed. */
bool pco_link_send(struct pco_link *link, struct pco_message *message);
/* Say hello. @param status, text  a refusal, or STI_OK and "" */
bool pco_link_hello(struct pco_link *link, int32_t expected_id, int status, const char *text);
/* May a node of that cluster talk to this one? A node that has joined no cluster yet ("") may talk
 * to any. @return STI_OK, STI_E_PERMISSION_DENIED: the message lacks its beginning */
int pco_cluster_check(const struct sti_host *host, const char *other, struct sti_err *err);
/* Has the other side greeted as the node that its certificate names, if it has one?
 * @return STI_OK, STI_E_PERMISSION_DENIED */
int pco_certificate_check(const struct pco_link *link, struct sti_err *err);
/* Count, log and audit a greeting that this node refuses. */
void pco_report_refusal(struct pco *core, const char *address, const struct sti_err *reason);
void pco_respond(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                 const struct sti_slice *response, uint32_t response_count);

/* ---- connection.c: the side that dials ---- */
int pco_dial(void *self, const struct sti_peer_dial *args, struct sti_peer_connection **out,
             struct sti_err *err);
int pco_call(struct sti_peer_connection *connection, struct sti_peer_call *call,
             struct sti_err *err);
bool pco_cancel(struct sti_peer_connection *connection, const struct sti_peer_call *call);
void pco_sever(struct sti_peer_connection *connection);
void pco_hang_up(struct sti_peer_connection *connection);
/* Hang up the connections that their users have left open, with a warning. No thread may dial. */
void pco_hang_up_all(struct pco *core);
/* What a link has for its connection. @thread the link's receiving one */
void pco_connection_on_hello(struct pco_link *link, const struct pco_frame *hello);
void pco_connection_on_response(struct pco_link *link, const struct pco_frame *frame,
                                struct cursor *cursor);
void pco_connection_on_closed(struct pco_link *link, const struct sti_err *reason);

/* The vtable's slots, and the rows of the options: `conf` is a member of the engine's struct. */
#define PCO_SLOTS                                                                                  \
    .serve = pco_serve, .withdraw = pco_withdraw, .respond = pco_respond, .dial = pco_dial,        \
    .call = pco_call, .cancel = pco_cancel, .sever = pco_sever, .hang_up = pco_hang_up,            \
    .info = pco_info

/* The option rows of every peer plugin. `conf` has a member `struct pco_conf peer`. */
#define PCO_OPTION_ROWS(conf)                                                                      \
    OPTION_INT(                                                                                    \
        conf, "message_bytes_max", peer.message_bytes_max, "32M", 1024, 1 << 30, "bytes",          \
        "Limit on the size of a request or response between nodes. Larger ones are refused."),     \
        OPTION_INT(conf, "calls_in_flight_max", peer.calls_in_flight_max, "1024", 1, 1 << 20,      \
                   NULL,                                                                           \
                   "Limit on the calls in flight on one connection. Further outgoing calls are "   \
                   "refused; further incoming calls are not read until others end."),              \
        OPTION_INT(conf, "bytes_in_flight_max", peer.bytes_in_flight_max, "64M", 1024,             \
                   INT64_C(1) << 40, "bytes",                                                      \
                   "Limit on the bytes of the requests in flight on one connection, applied like " \
                   "calls_in_flight_max. A single request may be larger."),                        \
        OPTION_INT(conf, "connections_max", peer.connections_max, "256", 1, 1 << 16, NULL,         \
                   "Limit on the outgoing connections, and on the incoming ones."),                \
        OPTION_INT(conf, "connect_timeout_ms", peer.connect_timeout_ms, "5000", 10, 600000, "ms",  \
                   "Timeout for establishing a connection, including the handshake."),             \
        OPTION_INT(conf, "reconnect_min_ms", peer.reconnect_min_ms, "50", 1, 60000, "ms",          \
                   "Time to wait after a failed attempt to connect; doubled after each further "   \
                   "failure, with jitter. A broken connection is re-established at once."),        \
        OPTION_INT(conf, "reconnect_max_ms", peer.reconnect_max_ms, "500", 1, 600000, "ms",        \
                   "Longest time to wait between two attempts to connect.")

#endif /* STREAMIT_LIB_PEER_CORE_H */
