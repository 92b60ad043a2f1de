/* request.h -- one Kafka request, and all that its handler needs.
 *
 * The handler of an API (api/api_versions.c) is the first step of a request, and is called on the
 * loop of the connection. Each step leads to exactly one of these calls, at once or later, on any
 * thread:
 *
 *     to end the handler      kafka_respond, kafka_respond_and_close, kafka_respond_nothing,
 *                             kafka_disconnect, kafka_disconnect_unavailable
 *     to name the next step   kafka_continue, kafka_retry_after, kafka_offload, kafka_each,
 *                             kafka_each_next, kafka_conclude, a failed kafka_reserve_or_retry
 *
 * After that call the request may be gone, unless the caller is still inside a step.
 * Likewise, a step must not use the arena after it has made a call whose `done` may use it.
 *
 * Order. The next request of the connection starts when the handler has ended. With
 * KAFKA_API_OVERLAPS, one of the same API starts earlier: when a step on the loop returns without
 * having named a next step. Responses are sent in the order of the requests.
 *
 * When the connection has closed, no further step runs, and the response is dropped. `release` runs
 * in any case.
 */
#ifndef STREAMIT_TRANSPORT_KAFKA_REQUEST_H
#define STREAMIT_TRANSPORT_KAFKA_REQUEST_H

#include "api/api_versions.h"
#include "errors.h"
#include "lib/net/output.h"
#include "session.h"

struct kafka_conn;
struct net_buffer;

struct kafka_request {
    struct kafka_listener *listener;
    struct kafka_session *session; /* of the connection */
    struct sti_request context;    /* for calls of the broker */
    struct net_arena arena;        /* charged to the client; freed after `release` */
    const struct kafka_served *api;
    int16_t version;
    bool trimmed; /* batches that the node had no memory for are empty; see codec/trim.h */
    uint32_t retry_after_ms; /* the broker sets it through `context` */
    void *body;      /* struct kafka_X_request; its bytes and records last until the handler ends */
    void *response;  /* struct kafka_X_response, with its defaults */
    void *state;     /* for the handler */
    bool sends_away; /* set it to close the connection soon after the response, between requests */
    int16_t error_code;            /* for the list of clients; kafka_respond replaces it */
    _Atomic uint32_t long_poll_ms; /* how long the client lets it wait for new records */

    /* Optional, for a request that waits. Set it in a step on the loop. If the connection closes or
     * drains, it is cleared and called on the loop, but only between the return of a step and the
     * call that ends the step. That call waits for it, so it never runs after a `done` has
     * returned. It may make that call itself. */
    void (*cancel)(struct kafka_request *request);
    /* Optional: the response has been sent or dropped. It may run inside kafka_respond, on any
     * thread, so it must take no lock under which the broker runs a `done`. */
    void (*release)(struct kafka_request *request);

    /* The rest is private. */
    struct kafka_conn *conn;
    struct list_node node; /* in conn->queue */
    struct net_buffer *frame;
    int32_t correlation_id;
    bool raw; /* see kafka_session.raw_tokens */

    bool in_step;    /* @thread loop: a step is on the stack */
    bool step_ended; /* @thread loop: and it has already ended */
    bool delayed;    /* @thread loop: `timer` is armed, or has just fired */
    bool ended;      /* @thread loop: the handler has ended */
    bool orphaned;   /* @thread loop: it continues although its connection has closed */
    bool pending;    /* a step has begun and not ended. @locks conn->cancel_mu, or in a step */

    void (*step)(struct kafka_request *request); /* the next one; NULL: the handler ends */
    uint32_t delay_ms, throttle_ms;
    uint32_t quota_delay_ms; /* the broker raises it atomically, through `context` */
    bool offloads;
    struct net_task task;
    struct sti_timer timer;
    struct fair_task fair_task;
    atomic_uint offload_refs; /* see offload_leave */
    uint64_t starved_us;      /* when it first waited at a limit; 0: never */
    uint64_t decode_bytes;    /* the memory that the next attempt to decode it may use */
    struct {
        uint32_t next, count;
        void (*begin)(struct kafka_request *request, uint32_t i);
        void (*finish)(struct kafka_request *request);
    } each;

    const struct sti_slice *out; /* the part of the response that is not in the output yet */
    uint32_t out_count;
    uint64_t out_bytes;       /* of the whole response */
    const char *close_reason; /* NULL, or why the connection closes after this request */
    bool resets;              /* see kafka_disconnect_unavailable */
    struct net_mark mark;
};

/* ---- the broker ------------------------------------------------------------------------------ */

static inline const struct sti_broker *kafka_broker(const struct kafka_request *request)
{
    return sti_broker_of(&request->listener->broker);
}

static inline void *kafka_broker_self(const struct kafka_request *request)
{
    return request->listener->broker.self;
}

/* If *host is NULL or "", which stands for this node, replace it and *port by the address that this
 * client should use. The host lasts as long as the request. */
void kafka_node_address(const struct kafka_request *request, const char **host, int32_t *port);

/* Find the address that this client should use for a node. The host lasts as long as the request.
 * @return STI_OK; STI_E_NOT_FOUND if the node lacks this listener; STI_E_NO_MEMORY */
[[nodiscard]] int kafka_node_find(struct kafka_request *request, int32_t node_id, const char **host,
                                  int32_t *port);

/* ---- memory; the functions return NULL only if it has run out -------------------------------- */

/* An array of `struct type`, with its defaults. */
#define KAFKA_NEW(request, type, count)                                                            \
    ((struct type *)kafka_new(&(request)->arena, &type##_type, count))

/* A zeroed array. */
static inline void *kafka_alloc(struct kafka_request *request, size_t count, size_t size)
{
    return net_arena_alloc(&request->arena, count, size);
}

static inline const char *kafka_strdup(struct kafka_request *request, const char *text)
{
    return net_arena_strndup(&request->arena, text, strlen(text));
}

/* Copy a text that another client has chosen, with a question mark for each byte that is not UTF-8.
 * Some clients fail on a whole response that has such a byte.
 * @return NULL if memory has run out */
const char *kafka_strdup_utf8(struct kafka_request *request, const char *text);

/* Charge the client for `bytes` before allocating them. Call this for each size that the client
 * controls, and before the request has an effect.
 * @return false if the client has reached its limit. The step has then ended: `again` is the next
 * one. The connection closes instead if the request has waited for stall_timeout_ms, or needs more
 * than 256 MiB or a quarter of memory_bytes_max in all */
bool kafka_reserve_or_retry(struct kafka_request *request, uint64_t bytes,
                            void (*again)(struct kafka_request *request));

/* The bytes that the request may still allocate before it exceeds the limit for one request. */
uint64_t kafka_room(const struct kafka_request *request);

/* ---- ending the handler ---------------------------------------------------------------------- */

/* Encode request->response now, so it may point to borrowed memory. Only its records must last
 * until `release`. A long response that is not reserved and exceeds the client's limit closes the
 * connection.
 *
 * A `done` of the broker may run on a thread that other clients wait for, such as a coordinator,
 * and nothing limits that time. So a response that repeats the items of its request is encoded in
 * a later step. */
void kafka_respond(struct kafka_request *request);

/* Like kafka_respond, and close the connection afterwards. `reason` is for the log, and must last
 * as long as the arena. */
void kafka_respond_and_close(struct kafka_request *request, const char *reason);

/* Send no response, as for Produce with acks=0. */
void kafka_respond_nothing(struct kafka_request *request);

/* Send no response, and close the connection after the responses to earlier requests. */
void kafka_disconnect(struct kafka_request *request, const char *reason);

/* Like kafka_disconnect, for a node that cannot serve the request now: see kafka_conn_reset. */
void kafka_disconnect_unavailable(struct kafka_request *request, const char *reason);

/* Before the handler ends: set throttle_time_ms of the response, and read nothing from the
 * connection for that long after it. The longest of several times applies. */
void kafka_throttle(struct kafka_request *request, uint32_t ms);

/* ---- further steps --------------------------------------------------------------------------- */

/* Run `step` on the loop, after the delay. A connection that drains does not wait for a delay: it
 * closes without a response. */
void kafka_continue(struct kafka_request *request, uint32_t delay_ms,
                    void (*step)(struct kafka_request *request));

/* Log a warning about a request whose response has no place for the reason. @thread any */
void kafka_warn(const struct kafka_request *request, const char *event, const char *reason);

/* kafka_continue for a call that the broker has throttled. `retry_after_ms` is the broker's time,
 * or 0 if it has given none, as when its audit log is full. */
void kafka_retry_after(struct kafka_request *request, uint32_t retry_after_ms,
                       void (*step)(struct kafka_request *request));

/* Run `step` on the executor, through the fair queue. It is for work that would delay a loop,
 * and its time counts for request_percentage. `cancel` is not called for such a step. */
void kafka_offload(struct kafka_request *request, void (*step)(struct kafka_request *request));

/* End a step on the loop with `last`, which builds and encodes the response. It runs on the
 * executor if the request holds much memory, because nothing interrupts it. */
void kafka_conclude(struct kafka_request *request, void (*last)(struct kafka_request *request));

/* Run `begin` as a step for each of `count` items, and then `finish` as in kafka_conclude. The step
 * of an item ends with kafka_each_next. */
void kafka_each(struct kafka_request *request, uint32_t count,
                void (*begin)(struct kafka_request *request, uint32_t i),
                void (*finish)(struct kafka_request *request));
void kafka_each_next(struct kafka_request *request);

#endif /* STREAMIT_TRANSPORT_KAFKA_REQUEST_H */
