/* services.h -- the gRPC services of a node, and the seam to the transport that carries them.
 *
 * A transport (transport_http2, transport_grpc) owns sockets and calls. It tells the services what
 * arrives with gsv_begin, gsv_received, gsv_sent and gsv_closed, and does what they ask for through
 * struct gsv_wire. Both directions are those of http2.h, one to one; its structs for a request, a
 * header and a status are used here as well, but none of its functions.
 *
 * A call. The transport allocates it, with struct gsv_rpc (all zero) as the first member, and calls
 * gsv_begin. One reference is the transport's, until gsv_closed has returned; the services hold
 * others while the broker has the call. The last one calls wire->free, on any thread.
 *
 * Threads. gsv_begin is the first event of a call and gsv_closed the last, but for gsv_later.
 * Between them gsv_received, gsv_sent and gsv_later may run on different threads at the same time.
 * The produce calls of one connection are appended in the order of their gsv_received, so those of
 * one connection must not run at the same time.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_SERVICES_H
#define STREAMIT_TRANSPORT_GRPC_API_SERVICES_H

#include <pthread.h>
#include <stdatomic.h>

#include "lib/http2/http2.h"
#include "lib/net/arena.h"
#include "lib/net/shares.h"
#include "lib/tls/tls.h"
#include "streamit/auth.h"
#include "streamit/request.h"
#include "streamit/transport.h"

struct gsv; /* the services of one listener */
struct gsv_method;
struct gsv_rpc;

/* What a transport does. Any thread. No function runs an event of a call before it returns, and
 * after gsv_closed all but `free`, `take` and `give` do nothing. */
struct gsv_wire {
    /* Receive one more message: gsv_received comes once; there is no second `read` until then. */
    void (*read)(struct gsv_rpc *rpc);
    /* Send the response headers now rather than with the first message. */
    void (*open)(struct gsv_rpc *rpc);
    /* Send one message: the bytes of the slices, one behind the other. References of slices with an
     * owner are taken over, bytes without one are copied before this returns. gsv_sent follows,
     * unless the call ends before; there is no second `send` until then.
     * @return STI_OK; STI_E_NO_MEMORY: nothing was taken */
    int (*send)(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count);
    /* End the call behind what was sent, with a last message when count > 0. @return as `send` */
    int (*finish)(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count,
                  const struct h2_status *status);
    /* End the call now, whatever is queued. */
    void (*cut)(struct gsv_rpc *rpc, const struct h2_status *status);
    /* Have gsv_later called once when the events that this thread has taken are handled, so that
     * answers that belong together are sent together; also if the call has ended meanwhile.
     * @return false: it is no thread of the transport, or the call has ended */
    bool (*later)(struct gsv_rpc *rpc);
    /* Take bytes of the transport's memory for an answer that is made here (decoded records), and
     * give them back when it has been sent. @return false: there is no room now. NULL: no limit */
    bool (*take)(struct gsv_rpc *rpc, uint64_t bytes);
    void (*give)(struct gsv_rpc *rpc, uint64_t bytes);
    /* The last reference has gone. */
    void (*free)(struct gsv_rpc *rpc);
    bool files;      /* slices may be ranges of a file that are not in memory */
    bool tells_gone; /* gsv_gone is called */
    /* Refuse longer messages of this call before they take memory. NULL: it cannot.
     * @thread within gsv_begin */
    void (*limit)(struct gsv_rpc *rpc, uint64_t bytes);
};

/* ---- options --------------------------------------------------------------------------------- */

/* The options of every gRPC transport, whose rows are in plugin.h. First member of the transport's
 * own. */
struct gsv_conf {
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
    int64_t calls_per_client_max, waiting_fetches_per_client_max, unread_bytes_per_client_max;
    struct tls_conf tls;
};

#define GSV_POLLERS_MAX 64

/* What surrounds the batches of a message of max_message_bytes. */
#define GSV_MESSAGE_SLACK_BYTES (64u << 10)

/* ---- a call ---------------------------------------------------------------------------------- */

/* A message that arrived. It may be moved; release it once. */
struct gsv_payload {
    struct sti_slice whole;      /* a message in one piece */
    struct sti_slice *scattered; /* else its pieces; heap */
    size_t count;                /* 0: there is none */
};

/* For the transport: `request` and `retry_after_ms`. The rest is the services'. */
struct gsv_rpc {
    struct gsv *gsv;
    const struct gsv_method *method;
    atomic_uint refs;
    struct sti_request request;         /* strings are in the arena */
    struct sti_credentials credentials; /* the same */
    atomic_bool revoked;                /* they were valid, and are not any more */
    const char *authority;              /* host and port that the client dialed, or "" */
    uint32_t retry_after_ms; /* of the call's own error: the broker sets it through `request` */
    const char *leader_hint; /* of the call's own error: "host:port", in the arena, or NULL */
    uint64_t answered_us;    /* when its answer was given to the transport; 0: not yet */
    struct net_arena arena;
    struct gsv_payload payload;
    void *state; /* the handler's, in the arena */

    /* Recursive: fetch_cancel runs under it, and may run `done` on the same thread. */
    pthread_mutex_t mu;
    bool handled;      /* the method has its message */
    bool closed;       /* the transport has ended it */
    bool finished;     /* a final status has been sent */
    bool with_broker;  /* a fetch that may be cancelled */
    bool flush_listed; /* gsv_later comes */
    bool parked;       /* the shard's lock, as all that follows */
    struct gsv_rpc *park_prev, *park_next;
    struct gsv_rpc *lane_next;
    bool lane_holds;
    bool lane_suspended; /* the thread of the handler */

    struct net_share share; /* see clients.c; guarded by mu */
    bool made;              /* the unread bytes are also charged to the transport's memory budget */
};

/* ---- what the transport tells ---------------------------------------------------------------- */

/* A call arrives. Everything that `request` points to is valid until this returns. */
void gsv_begin(struct gsv *gsv, struct gsv_rpc *rpc, const struct h2_request *request);
/* A message that wire->read asked for, in at least one slice. The slices have owners, whose
 * references are taken over; the array is borrowed. slices NULL: the client sends no more. */
void gsv_received(struct gsv_rpc *rpc, const struct sti_slice *slices, size_t count);
/* The message of wire->send has left. */
void gsv_sent(struct gsv_rpc *rpc);
/* wire->later asked for it. */
void gsv_later(struct gsv_rpc *rpc);
/* The end, once. */
void gsv_closed(struct gsv_rpc *rpc);

/* A connection has closed, behind the gsv_closed of its calls. */
void gsv_gone(struct gsv *gsv, uint64_t connection);

/* The headers that the services read, NULL-terminated: a transport may leave out the others. */
extern const char *const gsv_header_names[];

/* ---- the life of a listener ------------------------------------------------------------------ */

/* `host`, `conf` and `wire` are valid until gsv_free. */
int gsv_new(const struct sti_host *host, const struct gsv_conf *conf, const struct gsv_wire *wire,
            struct gsv **out, struct sti_err *err);
void gsv_free(struct gsv *gsv);
/* Find the broker and register metrics. Before the transport listens.
 * @return as host->bind; STI_E_CONFIG: no administrator could log in */
int gsv_start(struct gsv *gsv, struct sti_err *err);
/* connections_max, but no more than leaves files for everything else. 0: no limit */
uint32_t gsv_connections_max(const struct gsv *gsv);
/* The transport listens on this port: announce it. */
void gsv_listening(struct gsv *gsv, int port);
/* Refuse new broker calls as UNAVAILABLE, say NOT_SERVING to health checks, cancel fetches that
 * wait, end the streams of records, and wait for the calls under way. The transport goes on, so
 * that clients get a typed answer.
 * @param self  the plugin's instance, which begins with `struct gsv *`
 * @return STI_OK, STI_E_TIMED_OUT */
int gsv_drain(void *self, uint32_t deadline_ms, struct sti_err *err);
/* End all streams and what waits. The transport stops next, then gsv_wait. May be called again. */
void gsv_end(struct gsv *gsv);
/* Wait until no call is left; the broker may still have some after the transport has stopped.
 * @return STI_OK, STI_E_TIMED_OUT */
int gsv_wait(struct gsv *gsv, uint32_t deadline_ms, struct sti_err *err);
/* The labels of a metric of this listener. After gsv_start. */
const char *gsv_labels(const struct gsv *gsv);

#endif /* STREAMIT_TRANSPORT_GRPC_API_SERVICES_H */
