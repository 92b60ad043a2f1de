/* http2_internal.h -- lib/http2 inside. README.md has the whole picture.
 *
 * Everything here runs on the thread of one loop, except where a comment says "any thread". What
 * other threads want reaches the loop as an `ask` (loop.c): a node of a list without a lock, in the
 * memory of the thing that it concerns.
 */
#ifndef STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H
#define STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H

#include <nghttp2/nghttp2.h>
#include <sys/param.h>

#include "http2.h"
#include "lib/base/encoding.h"
#include "lib/net/budget.h"
#include "lib/net/output.h"

enum {
    FRAME_HEADER = 9,
    PREFIX = 5, /* of a gRPC message: compressed or not, length */
    PREFACE = 24,
    STREAM_WINDOW = (1 << 20) + (64 << 10), /* so much of a message may come unasked */
    CONNECTION_WINDOW = 1 << 30,            /* no limit: streams have theirs */
    INITIAL_WINDOW = 65535,
    FRAME_IN_MAX = 1 << 20,
    HEADER_BYTES_MAX = 16 << 10, /* of one call, decoded, with 32 bytes for each header */
    HEADER_BLOCK_MAX = 64 << 10, /* of one call, on the wire */
    HEADERS_MAX = HEADER_BYTES_MAX / 32,
    SCRATCH = 32 << 10,
    BULK_MIN = 64 << 10 /* a large message, or frame */
};

/* What the connections of one loop share. */
struct loop {
    struct headers *spare_headers;
    struct list incoming; /* calls with messages not handed on; who moved last is last */
    uint8_t scratch[SCRATCH];
};

struct h2 {
    const struct sti_host *host;
    struct h2_conf conf;
    const struct h2_events *events;
    void *ctx;
    struct net *net;
    nghttp2_option *option;
    nghttp2_session_callbacks *callbacks;
    atomic_uint_fast64_t calls, abuse, stalled;
    struct loop loops[];
};

/* ---- a connection (connection.c) ------------------------------------------------------------- */

struct conn {
    struct net_conn base; /* first */
    struct h2 *h2;
    struct loop *loop;
    nghttp2_session *session; /* NULL: not connected yet */
    struct list calls;
    uint64_t pinged_us, next_ping_us, final_goaway_us;
    uint32_t ping_strikes;
    uint64_t cost, cost_us; /* and what costs as much (session.c), and the last one */
    struct {                /* the frame that is coming in */
        uint8_t header[FRAME_HEADER], update[4];
        uint8_t have, preface_left, pad;
        bool pad_known, ignored;
        uint32_t left;
        bool bulk;            /* the latest message was large */
        const char *mismatch; /* what the client does instead of HTTP/2, for the log */
        struct h2_call *call; /* of DATA */
    } in;
    int32_t last_stream;  /* stream that the other side has begun */
    uint32_t block_bytes; /* of HEADERS and CONTINUATION since the last END_HEADERS */
    struct headers *headers;
    uint64_t unacked_bytes; /* received and not yet given back to the connection's window */
    int64_t window_out;     /* what the other side takes of DATA */
    uint32_t stream_window_out, frame_out_max;
    struct list sending;        /* calls that have something to send, and may */
    struct list window_updates; /* calls that may get more of their window */
};

extern const struct net_protocol h2_protocol;

static inline struct conn *h2_conn_of(struct net_conn *base)
{
    return STI_CONTAINER_OF(base, struct conn, base);
}

static inline uint64_t h2_now_us(const struct conn *conn)
{
    return net_now_us(&conn->base);
}

void h2_conn_final_goaway(struct conn *conn); /* it has heard that */
/* Close it when what nghttp2 says about `error` is sent. */
void h2_conn_goaway(struct conn *conn, uint32_t error);
/* The same, for what the other side did. */
void h2_conn_reject(struct conn *conn, uint32_t error);
/* Something is under way that may not stand still for longer than stall_ms. */
void h2_schedule_stall_check(struct conn *conn);

/* frames_in.c */
bool h2_conn_read(struct net_conn *base);
void h2_schedule_window_update(
    struct h2_call *call); /* let the other side send more, when that is due */
int64_t h2_window_increment(const struct h2_call *call);

/* out.c */
enum net_fill h2_conn_fill(struct net_conn *base);
void h2_call_schedule_send(struct h2_call *call); /* it may have something to send */
void h2_window_update_received(struct conn *conn, int32_t stream, uint32_t more);

/* ---- headers (headers.c) --------------------------------------------------------------------- */

struct headers {
    bool too_large;
    size_t used, counted, count;
    struct h2_header rows[HEADERS_MAX];
    char text[HEADER_BYTES_MAX];
};

/* nghttp2 copies what it is given. */
#define H2_FIELD(text, data, len)                                                                  \
    ((nghttp2_nv){.name = (uint8_t *)(uintptr_t)(text),                                            \
                  .value = (uint8_t *)(uintptr_t)(data),                                           \
                  .namelen = sizeof(text) - 1,                                                     \
                  .valuelen = (len)})

/* The first fields of an answer, which an ending without a message before it needs as well. */
enum { RESPONSE_FIELDS = 3 };

/* A status on its way out, with its trailers as they go on the wire. */
struct final_status {
    int code;
    char digits[4];
    const char *message; /* as it was given */
    size_t count;        /* of all fields */
    nghttp2_nv fields[]; /* RESPONSE_FIELDS, then the trailers */
};

void h2_headers_add(struct headers *headers, const uint8_t *name, size_t name_len,
                    const uint8_t *value, size_t value_len);
const char *h2_headers_find(const struct headers *headers, const char *name);
/* Take out what belongs to HTTP and gRPC, decode binary values. */
void h2_headers_keep_metadata(struct headers *headers);
uint64_t h2_timeout_us(const char *text);
void h2_percent_decode(char *text);
size_t h2_field_size(const struct h2_header *header);
char *h2_field_put(nghttp2_nv *field, char *at, const struct h2_header *header);
size_t h2_final_status_size(const struct h2_status *status);
struct final_status *h2_final_status_put(void *at, const struct h2_status *status);

/* session.c: what nghttp2 is told, and tells */
int h2_session_setup(struct h2 *h2);
int h2_session_new(struct conn *conn);
void h2_headers_release(struct loop *loop, struct headers *headers);

/* ---- messages and calls (call.c) ------------------------------------------------------------- */

/* Something to send, in one piece of memory with its slices and the bytes that were copied. */
struct message {
    struct net_task task;
    struct net_mark mark;
    struct message *next;
    struct h2_call *call;              /* a reference */
    struct final_status *final_status; /* the status behind it */
    uint64_t len, left;                /* bytes, those that are not in `out` yet */
    uint64_t pos;                      /* in the current slice */
    uint32_t at, count;
    bool last; /* nothing follows */
    struct sti_slice slices[];
};

struct h2_call {
    atomic_uint refs;
    struct conn *conn; /* a reference */
    void *user;
    struct net_task task;
    atomic_uint requests; /* and not done yet: see run_requests */
    atomic_bool abort_requested, finish_requested;
    struct final_status *abort_status; /* NULL: memory was short */
    /* From here on the loop's alone. */
    struct list_node conn_node, sending_node, window_update_node, incoming_node;
    struct net_waiter waiter;
    int32_t stream;
    bool dialed, closed;
    bool has_stream; /* nghttp2 has the stream */
    bool in_ended;   /* the other side sends no more */
    bool open;       /* headers shall be sent, whether there is a message or not */
    bool headers_sent;
    bool last_queued; /* the last message is in `out` or gone */
    uint64_t deadline_us;
    uint64_t in_us, out_us; /* when a message moved last */
    /* messages in */
    uint8_t prefix[PREFIX], prefix_have;
    struct net_buffer *in;
    size_t in_have;
    uint64_t progress_us; /* when it was put at the end of loop->incoming */
    size_t progress_pos;  /* in_have then */
    int64_t window_in;
    uint64_t message_max;
    struct net_buffer *ready, **ready_end; /* until the user reads them */
    uint64_t ready_bytes;
    unsigned reads;
    /* messages out */
    struct message *out, **out_end;
    int64_t window_out;
    void (*deferred_fn)(struct h2_call *call);
    struct net_task deferred_task;
    /* of a dialed call */
    struct dial_request *request;
    struct headers *trailers; /* the end has come; told when all messages were read */
};

struct h2_call *h2_call_new(struct conn *conn);
void h2_call_begin(struct conn *conn, int32_t stream, bool ended);
void h2_call_disconnected(struct h2_call *call,
                          const struct h2_status *status); /* by its connection */
/* End it from within the layer: with a status if that is possible, else by a reset. */
void h2_call_fail(struct h2_call *call, int code, const char *text);
int h2_call_submit_trailers(struct h2_call *call, const struct final_status *final_status);
void h2_call_in_ended(struct h2_call *call);
void h2_call_response_headers(struct h2_call *call,
                              bool ended); /* of a dialed one: conn->headers */
void h2_call_stream_closed(struct h2_call *call, uint32_t error);
void h2_message_queued(struct h2_call *call);

/* message_in.c */
void h2_call_data(struct h2_call *call, const uint8_t *data, size_t len);
void h2_call_advance_in(struct h2_call *call, size_t len);
void h2_call_deliver(struct h2_call *call);
void h2_call_drop_in(struct h2_call *call);
/* @param include_waiting  messages that wait for room may be ended as well */
void h2_reclaim(void *ctx, unsigned loop_index, bool include_waiting);

/* dial.c */
bool h2_dial_connected(struct conn *conn);

#endif /* STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H */
