/* services.h -- the gRPC services of a node, and their interface to a transport.
 *
 * A transport (transport_grpc, transport_grpc_core) owns the sockets and the calls. It reports
 * events with rpc_begin, rpc_received, rpc_sent and rpc_closed, and the services act through struct
 * rpc_wire. Both directions mirror lib/http2/http2.h. Its structs for a request, a header and a
 * status are used here, but none of its functions.
 *
 * A call. The transport allocates it, with a zeroed struct rpc_call as its first member, and calls
 * rpc_begin. The transport holds one reference until rpc_closed has returned. The services hold
 * others while the broker has the call. Dropping the last one calls wire->free, on any thread.
 *
 * Threads. rpc_begin is the first event of a call. rpc_closed is the last, except for rpc_later. In
 * between, rpc_received, rpc_sent and rpc_later may run on different threads at the same time. The
 * produce calls of one connection are appended in the order of their rpc_received, so those events
 * must not overlap.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_SERVICES_H
#define STREAMIT_TRANSPORT_GRPC_API_SERVICES_H

#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/list.h"
#include "lib/http2/http2.h"
#include "lib/limits/fair_queue.h"
#include "lib/net/arena.h"
#include "lib/net/inflight.h"
#include "lib/net/listener.h"
#include "lib/net/usage.h"
#include "lib/tls/tls.h"
#include "streamit/auth.h"
#include "streamit/request.h"
#include "streamit/transport.h"

struct rpc_api; /* the services of one listener */
struct rpc_method;
struct rpc_call;

/* The operations of a transport. Any thread may call them. None runs an event of a call before it
 * returns. After rpc_closed, only `free` has an effect. */
struct rpc_wire {
    /* Ask for one more message, which arrives through rpc_received. Only one read may be
     * outstanding. */
    void (*read)(struct rpc_call *rpc);
    /* Send the response headers now rather than with the first message. */
    void (*open)(struct rpc_call *rpc);
    /* Send the slices as one message. The transport takes over the references of slices with an
     * owner, and copies the others before it returns. rpc_sent follows, unless the call ends first.
     * Only one send may be outstanding.
     * @return STI_OK; STI_E_NO_MEMORY: nothing was taken over */
    int (*send)(struct rpc_call *rpc, struct sti_slice *slices, size_t count);
    /* End the call after what was sent, with a last message if count > 0. @return as `send` */
    int (*finish)(struct rpc_call *rpc, struct sti_slice *slices, size_t count,
                  const struct h2_status *status);
    /* End the call at once, and drop what is queued. */
    void (*cut)(struct rpc_call *rpc, const struct h2_status *status);
    /* Request one call of rpc_later after this thread has handled its current events, so that
     * several responses can be sent together. It comes even if the call ends meanwhile.
     * @return false if this is not a thread of the transport, or if the call has ended */
    bool (*later)(struct rpc_call *rpc);
    /* Charge the messages of this call to an account, from their first byte on. NULL if the
     * transport cannot; the services then charge a message when it is complete.
     * @thread within rpc_begin */
    void (*charge)(struct rpc_call *rpc, struct pool_account *account, uint64_t key);
    /* The account that `charge` last got on the connection of this call, borrowed; NULL if it came
     * with another key. It saves a lookup. The function is NULL if the transport keeps none.
     * @thread within rpc_begin */
    struct pool_account *(*last_account)(struct rpc_call *rpc, uint64_t key);
    /* Free the call. Its last reference is gone. */
    void (*free)(struct rpc_call *rpc);
    size_t call_bytes;       /* about what the transport allocates for a call, with the rpc_call */
    bool files;              /* slices may be ranges of a file that are not in memory */
    bool reports_disconnect; /* the transport calls rpc_connection_closed */
    bool reports_lingering;  /* the transport calls rpc_lingers */
    /* Refuse longer messages on this call before they take memory. NULL if the transport cannot.
     * @thread within rpc_begin */
    void (*limit)(struct rpc_call *rpc, uint64_t bytes);
    /* As h2_call_dismiss. NULL if the transport cannot. @thread within rpc_begin */
    void (*dismiss)(struct rpc_call *rpc, uint64_t age_us);
};

/* ---- options --------------------------------------------------------------------------------- */

/* The options of both gRPC transports; plugin.h describes them. This is the first member of a
 * transport's own options. */
struct rpc_conf {
    const char *host;
    const char *advertised_host;
    int64_t port;
    int64_t advertised_port;
    int64_t poller_threads;
    int64_t max_message_bytes;
    int64_t max_concurrent_streams;
    int64_t calls_in_flight_max;
    int64_t partitions_per_call_max;
    int64_t fetch_response_bytes_max;
    int64_t memory_bytes_max;
    int64_t keepalive_ms;
    int64_t connections_max, connections_per_address_max;
    int64_t connection_idle_ms;
    int64_t keepalive_timeout_ms;
    int64_t keepalive_min_interval_ms;
    int64_t stream_requests_max;
    int64_t stream_partitions_max;
    int64_t forwarded_calls_max, forwarded_bytes_max;
    int64_t unread_bytes_per_client_max;
    struct tls_conf tls;
};

#define RPC_POLLERS_MAX 64

/* The value of max_message_bytes. Where the memory allows, its default is that of the Kafka listener,
 * so that the mirror can copy whatever a Kafka client can produce. */
uint64_t rpc_message_bytes_max(const struct sti_host *host, const struct rpc_conf *conf);
/* The same, but with a default of 16 MiB. */
uint64_t rpc_message_bytes_base(const struct rpc_conf *conf);

/* Extra bytes that a message may have around batches of max_message_bytes. */
#define RPC_MESSAGE_SLACK_BYTES (64u << 10)

/* ---- a call ---------------------------------------------------------------------------------- */

/* A received message. The struct may be moved. Release it once. */
struct rpc_payload {
    struct sti_slice whole;       /* a message in one piece */
    struct sti_slice *scattered;  /* or its pieces, in an allocated array */
    size_t count;                 /* number of pieces; 0: no message */
    struct pool_account *account; /* borrowed; NULL unless the services have charged it */
};

/* The state of one call. The transport may use `request` and `retry_after_ms`; the rest belongs to
 * the services. */
struct rpc_call {
    struct rpc_api *api;
    const struct rpc_wire *wire;
    const struct rpc_method *method;
    const struct rpc_method *server; /* gets the events: `method`, or its routed form */
    bool nested;                     /* see forward/internal_call.h */
    atomic_uint refs;
    struct fair_task fair_task; /* waits to run `posted`: see rpc_post */
    struct sti_task *posted;
    struct sti_request request;         /* strings are in the arena */
    struct sti_credentials credentials; /* strings are in the arena */
    atomic_bool revoked;                /* the credentials have expired or were revoked */
    atomic_bool transactional;          /* a ProduceStream has carried a transaction */
    const char *authority;              /* host and port that the client dialed, or "" */
    const char *node;                   /* `x-node`, or NULL */
    bool routes_itself;                 /* `x-routing: client` */
    bool traced;                        /* `x-trace-id`: produce requests and refusals are logged */
    bool other_cluster;      /* `x-cluster-id` names a cluster that this node does not belong to */
    uint32_t retry_after_ms; /* for the call's error; the broker sets it through `request` */
    const char *leader_hint; /* for the call's error: "host:port" in the arena, or NULL */
    uint64_t responded_us;   /* when the transport got the response; 0: not yet */
    struct net_arena arena;  /* has the reference to the client's account, once it is admitted */
    struct net_arena_mark admitted;  /* what a unary call keeps of its arena after its response */
    _Atomic uint64_t response_bytes; /* charged for the transport's copy of a message */
    struct rpc_payload payload;
    void *state;             /* the handler's state, in the arena */
    struct sti_watch *watch; /* of a FetchStream, or NULL; closed before the arena is freed */

    /* Recursive: fetch_cancel runs under it, and may run `done` on the same thread. */
    pthread_mutex_t mu;
    bool handled;             /* the method has its message */
    bool closed;              /* the transport has ended it */
    bool finished;            /* a final status has been sent */
    bool with_broker;         /* the broker has a fetch that may be cancelled */
    bool flush_listed;        /* rpc_later was requested */
    struct list_node delayed; /* this and the next fields: @locks the shard's mu */
    struct list_node admitted_node, order_node;
    struct list order_queue; /* of a holder: the calls that wait for it */
    bool order_suspended;    /* @thread the handler's */
    bool watched;            /* see rpc_watch_credentials; constant after rpc_begin */
    uint8_t revoked_sweeps;  /* @thread the sweep */

    struct sti_usage *usage; /* a reference, or NULL if the call does not count for its client */
    atomic_int last_refusal; /* the status that rpc_refused has last recorded */

    uint64_t client_key;    /* net_client_key of an admitted call */
    struct net_claim claim; /* see client_limits.c; guarded by mu */
    bool made;              /* the unread bytes are also charged to the client's memory */
};

/* ---- events from the transport */

/* A call has arrived. What `request` points to is valid until this returns. */
void rpc_begin(struct rpc_api *api, struct rpc_call *rpc, const struct h2_request *request);
/* The message that wire->read asked for has arrived, in at least one slice. The services take over
 * the references of the slices; the array is borrowed. If `slices` is NULL, the client has finished
 * sending. */
void rpc_received(struct rpc_call *rpc, const struct sti_slice *slices, size_t count);
/* The message of wire->send has been sent. */
void rpc_sent(struct rpc_call *rpc);
/* True for a call of Produce, or of a ProduceStream without transactions: a commit must not
 * wait. */
bool rpc_may_gather(const struct rpc_call *rpc);
/* The transport will end the call, because it has no memory for its messages. */
void rpc_throttled(struct rpc_call *rpc, const struct sti_err *err);
/* The client takes long to send or read messages. End the call if its credentials were revoked: it
 * could otherwise count towards the limits of its user for ever. */
void rpc_lingers(struct rpc_call *rpc);
/* The event that wire->later requested. */
void rpc_later(struct rpc_call *rpc);
/* The call has ended. This event comes exactly once. */
void rpc_closed(struct rpc_call *rpc);

/* A connection has closed. This comes after the rpc_closed of its calls. */
void rpc_connection_closed(struct rpc_api *api, uint64_t connection);

/* The headers that the services read, NULL-terminated: a transport may leave out the others. */
extern const char *const rpc_header_names[];

/* ---- the life of a listener ------------------------------------------------------------------ */

/* Create the services. `host`, `conf` and `wire` must stay valid until rpc_free. */
struct rpc_api *rpc_new(const struct sti_host *host, const struct rpc_conf *conf,
                        const struct rpc_wire *wire);
void rpc_free(struct rpc_api *api);
/* Find the broker and register metrics. Call it before the transport listens.
 * @return as host->bind; STI_E_CONFIG: no administrator could log in */
[[nodiscard]] int rpc_start(struct rpc_api *api, struct sti_err *err);
/* True if the node has an auth plugin. Valid after rpc_start. */
bool rpc_authenticates(const struct rpc_api *api);
/* The broker, from rpc_start until rpc_free. */
const struct sti_binding *rpc_broker_binding(const struct rpc_api *api);
/* Announce the port on which the transport now listens. */
void rpc_listening(struct rpc_api *api, int port);
/* Any client can leave a response unread. So each step of a shutdown waits for clients for only
 * 1/RPC_STOP_PART of its timeout, and leaves the rest to the broker, which must close all
 * partitions. */
enum { RPC_STOP_PART = 6 };
/* Refuse new broker calls as UNAVAILABLE, report NOT_SERVING to health checks, cancel fetches that
 * wait, end the streams of records, and wait for the calls in progress. The transport keeps
 * running, so that clients get a typed error.
 * @param self  the plugin's instance, which begins with `struct rpc_api *`
 * @return STI_OK, STI_E_TIMED_OUT */
[[nodiscard]] int rpc_drain(void *self, uint32_t deadline_ms, struct sti_err *err);
/* End all streams and waiting calls. The transport then stops, and calls rpc_wait. May be called
 * more than once. */
void rpc_end(struct rpc_api *api);
/* Wait until no call is left; the broker may still have some after the transport has stopped.
 * @return STI_OK, STI_E_TIMED_OUT */
[[nodiscard]] int rpc_wait(struct rpc_api *api, uint32_t deadline_ms, struct sti_err *err);
/* The bytes that are charged for calls, with or without credentials. Any thread. */
uint64_t rpc_memory_bytes(const struct rpc_api *api);
/* The metric labels of this listener. Valid after rpc_start. */
const char *rpc_labels(const struct rpc_api *api);

#endif /* STREAMIT_TRANSPORT_GRPC_API_SERVICES_H */
