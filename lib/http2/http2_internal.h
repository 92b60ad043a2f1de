/* http2_internal.h -- the structs and functions that the files of lib/http2 share.
 *
 * All functions here run on the loop of their connection, except h2_call_new, h2_session_setup and
 * the encoders of headers.c.
 */
#ifndef STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H
#define STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H

#include <nghttp2/nghttp2.h>

#include "http2.h"
#include "lib/base/encoding.h"
#include "lib/net/buffer_pool.h"
#include "lib/net/output.h"
#include "streamit/minmax.h"

enum {
    FRAME_HEADER = 9, /* bytes */
    PREFIX = 5,       /* bytes before a gRPC message: a compression flag and the length */
    PREFACE = 24,     /* bytes with which a client opens the connection */
    STREAM_WINDOW = (1 << 20) + (64 << 10), /* the receive window of a new stream */
    TIGHT_WINDOW = 32 << 10,                /* a stream's window while h2_is_tight */
    CONNECTION_WINDOW = 1 << 30,            /* so large that only the streams' windows matter */
    INITIAL_WINDOW = 65535,                 /* HTTP/2's default */
    FRAME_IN_MAX = 1 << 20,
    HEADER_BYTES_MAX = 16 << 10, /* decoded headers of one call, plus 32 bytes for each */
    HEADER_BLOCK_MAX = 64 << 10, /* encoded headers of one call */
    HEADERS_MAX = HEADER_BYTES_MAX / 32,
    RESPONSE_FIELDS = 3, /* the response headers at the start of a struct final_status */
    SCRATCH = 32 << 10,
    BULK_MIN = 64 << 10 /* a message or frame of this size counts as large */
};

/* The state that the connections of one loop share. */
struct loop {
    struct headers *spare_headers;
    struct list incoming;     /* calls with partial or undelivered messages, by progress_us */
    uint8_t scratch[SCRATCH]; /* receives all input that is not read directly into a message */
};

enum { FINAL_GOAWAY_US = 200000 }; /* the longest time between the two GOAWAY frames of a drain */

struct h2 {
    const struct sti_host *host;
    struct h2_conf conf;
    const struct h2_events *events;
    void *ctx;
    struct net *net;
    nghttp2_option *option;
    nghttp2_session_callbacks *callbacks;
    atomic_uint_fast64_t calls, abuse, stalled; /* for h2_stats */
    atomic_uint_fast64_t backlog_bytes;         /* the sum over all connections */
    atomic_uint taking_calls;                   /* the connections with `takes_calls` */
    struct loop loops[];
};

struct conn {
    struct net_conn base;     /* must be first */
    struct h2 *h2;            /* invalid after h2_free, which the connection's memory can outlive */
    struct loop *loop;        /* NULL until the connection is open */
    nghttp2_session *session; /* NULL unless the connection is open */
    struct list calls;
    /* The account of the latest call that had one. Holds a reference, or is NULL. */
    struct pool_account *last_account;
    uint64_t last_key;        /* the user's key for last_account */
    struct sti_usage *usage;  /* for the user: see struct h2_request */
    uint64_t pinged_us;       /* when the unanswered keepalive ping was sent, or 0 */
    uint64_t own_ping_us;     /* no ping is sent during an incoming message before this time */
    uint64_t next_ping_us;    /* a ping of the peer before this time is a strike */
    bool takes_calls;         /* it was accepted, and has not had its final GOAWAY */
    uint64_t final_goaway_us; /* when the final GOAWAY of a drain is due; UINT64_MAX once sent */
    uint32_t ping_strikes;
    bool has_settings;      /* the first SETTINGS frame of the peer has arrived */
    uint64_t cost, cost_us; /* a leaky bucket of resets and SETTINGS, and its last update */
    /* The frame that is being received. */
    struct {
        uint8_t header[FRAME_HEADER], update[4]; /* update: the payload of WINDOW_UPDATE */
        uint8_t have, preface_left, pad;         /* have: bytes received of the header */
        bool pad_known, ignored;
        uint32_t left;        /* bytes of the payload that have not arrived */
        bool bulk;            /* the latest message was large */
        const char *mismatch; /* for the log: why the client's preface is not HTTP/2 */
        struct h2_call *call; /* the receiver of a DATA frame, or NULL */
        uint8_t *rest;        /* input that was read before a pause, or NULL */
        size_t rest_len;
        uint32_t frames; /* since the turn began, or since its length was checked */
    } in;
    uint32_t refused_calls;  /* calls with `refused` */
    uint64_t backlog_bytes;  /* at the last check */
    int32_t last_stream;     /* the highest stream ID for which headers have arrived */
    uint32_t block_bytes;    /* HEADERS and CONTINUATION since the last END_HEADERS */
    struct headers *headers; /* the header block that is being received, or NULL */
    uint64_t unacked_bytes;  /* DATA received since the connection's last WINDOW_UPDATE */
    int64_t window_out;      /* the send window of the connection */
    uint32_t stream_window_out, frame_out_max; /* from the peer's SETTINGS */
    struct list sending;                       /* calls that can send something now */
    struct list window_updates;                /* calls that need a WINDOW_UPDATE */
    /* See h2_call_set_client. */
    bool named;             /* a call has named the client */
    uint32_t named_calls;   /* the open calls that have done so */
    uint32_t unnamed_input; /* reads and frames since the last of them has closed */
};

/* A received header block. */
struct headers {
    bool too_large;              /* some headers were dropped */
    size_t used, counted, count; /* bytes of `text`; the size as HTTP/2 defines it; fields */
    struct h2_header fields[HEADERS_MAX];
    char text[HEADER_BYTES_MAX];
};

/* An encoded status. The text of its fields follows them in memory. */
struct final_status {
    int code;
    char digits[4];
    const char *message; /* not encoded */
    size_t count;
    nghttp2_nv fields[]; /* RESPONSE_FIELDS headers, for a call that sent none; then the trailers */
};

/* An outgoing message. One allocation holds it, its slices, its status and its copied bytes. */
struct message {
    struct net_task task;
    struct net_mark mark;
    struct message *next;
    struct h2_call *call;              /* holds a reference */
    struct final_status *final_status; /* follows the message; NULL unless `last` is set */
    uint64_t len, left;                /* bytes in total; bytes that are not yet in the output */
    uint64_t memory_bytes;             /* at most this much is held while it is in the output */
    uint64_t output_end;               /* queued_bytes of the connection after its latest piece */
    uint64_t pos;                      /* the position in the current slice */
    uint32_t at, count;                /* the index of the current slice; the number of slices */
    bool last;                         /* from h2_call_finish; may have no bytes */
    struct sti_slice slices[];
};

struct h2_call {
    atomic_uint refs;
    struct conn *conn; /* holds a reference */
    void *user;
    struct pool_account *account; /* holds a reference, or is NULL */
    struct net_task task;         /* runs `requests` */
    atomic_uint requests;         /* reads, open and abort that the loop has not handled yet */
    atomic_bool abort_requested, finish_requested;
    struct final_status *abort_status; /* from h2_call_abort; NULL if memory had run out */

    /* Only the loop uses the fields below. */
    struct list_node conn_node, sending_node, window_update_node, incoming_node;
    int32_t stream;
    bool dialed, closed;
    bool has_stream; /* the stream exists in nghttp2 */
    bool in_ended;   /* the peer has ended its side of the stream */
    bool open;       /* the user has called h2_call_open */
    bool refused;    /* the user has finished the call in `begin` */
    bool named;      /* the user has called h2_call_set_client */
    bool entered;    /* a guest of the loop uses the call: see h2_call_try_enter */
    bool headers_sent;
    bool last_queued; /* the end of the stream is in the output, or has been sent */
    uint64_t deadline_us;
    uint64_t in_us, out_us; /* the last progress of receiving and of sending */
    uint64_t lingers_us;    /* when the event `lingers` is due; 0: no message is in progress */
    void (*deferred_fn)(struct h2_call *call); /* NULL unless deferred_task is queued */
    struct net_task deferred_task;

    /* Incoming messages. */
    uint8_t prefix[PREFIX], prefix_have;
    struct net_buffer *in; /* the message that is arriving, or NULL */
    size_t in_have;
    struct net_waiter waiter; /* queued while `in` waits for the budget */
    uint64_t progress_us;     /* when the call was last moved to the end of loop->incoming */
    size_t progress_pos;      /* in_have at that time */
    int64_t window_in;
    uint64_t message_max;
    struct net_buffer *ready, **ready_end; /* complete messages that the user has not read */
    uint64_t ready_bytes;
    unsigned reads; /* calls of h2_call_read that have not completed */

    /* Outgoing messages that are not completely in the output. */
    struct message *out, **out_end;
    uint64_t output_bytes; /* the memory of those in the output */
    bool output_charged;   /* the call is closed, and the account pays for output_bytes */
    int64_t window_out;

    /* Only for a dialed call. */
    struct dial_request *request;
    struct headers *trailers; /* kept until the user has read all messages */
};

/* A field whose name is a string literal. nghttp2 copies the name and the value. */
#define H2_FIELD(text, data, len)                                                                  \
    ((nghttp2_nv){.name = (uint8_t *)(uintptr_t)(text),                                            \
                  .value = (uint8_t *)(uintptr_t)(data),                                           \
                  .namelen = sizeof(text) - 1,                                                     \
                  .valuelen = (len)})

static inline struct conn *h2_conn_of(struct net_conn *base)
{
    return STI_CONTAINER_OF(base, struct conn, base);
}

static inline uint64_t h2_now_us(const struct conn *conn)
{
    return net_now_us(&conn->base);
}

/* True if the client of a call holds so much memory that it must be slowed down. */
static inline bool h2_is_tight(const struct h2_call *call)
{
    return call->account != NULL && pool_is_tight(call->account);
}

/* ---- connection.c ---------------------------------------------------------------------------- */

extern const struct net_protocol h2_protocol;

/* On a draining connection, send the GOAWAY that names the last stream, unless that is done. */
void h2_conn_final_goaway(struct conn *conn);
/* Send GOAWAY with an HTTP/2 error code, and close the connection. */
void h2_conn_goaway(struct conn *conn, uint32_t error);
/* Call h2_conn_goaway for invalid or excessive input, and count and log it. */
void h2_conn_reject(struct conn *conn, uint32_t error);
/* Have the connection checked after stall_ms, because a message has started. */
void h2_schedule_stall_check(struct conn *conn);
/* Have the connection checked soon if it has a backlog. Call this when one may have grown. */
void h2_schedule_backlog_check(struct conn *conn);

/* ---- frames_in.c ----------------------------------------------------------------------------- */

/* The callback `read` of lib/net. */
bool h2_conn_read(struct net_conn *base);
/* Continue to read, if the input was paused and enough refusals have been sent. */
void h2_conn_resume(struct conn *conn);
/* The number of bytes by which the call's receive window should grow now, or 0. */
int64_t h2_window_increment(const struct h2_call *call);
/* Have a WINDOW_UPDATE sent for the call, if one is due. */
void h2_schedule_window_update(struct h2_call *call);

/* ---- frames_out.c ---------------------------------------------------------------------------- */

/* The callback `fill` of lib/net. */
enum net_fill h2_conn_fill(struct net_conn *base);
/* Add the call to conn->sending, if it has something to send and its windows allow that. */
void h2_call_schedule_send(struct h2_call *call);
/* Enlarge the send window of a stream, or of the connection if `stream` is 0. */
void h2_window_update_received(struct conn *conn, int32_t stream, uint32_t increment);

/* ---- headers.c ------------------------------------------------------------------------------- */

/* Append a copy of a header, or set too_large. */
void h2_headers_add(struct headers *headers, const uint8_t *name, size_t name_len,
                    const uint8_t *value, size_t value_len);
/* The value of the first header with this name, or NULL. */
const char *h2_headers_find(const struct headers *headers, const char *name);
/* Remove the headers of HTTP/2 and gRPC, and decode the binary values of the others. */
void h2_headers_keep_metadata(struct headers *headers);
/* Parse a grpc-timeout such as "100m": up to 8 digits and a unit. @return UINT64_MAX if invalid */
uint64_t h2_timeout_us(const char *text);
/* Decode a grpc-message in place. */
void h2_percent_decode(char *text);
/* An upper bound for the bytes that h2_field_put writes. */
size_t h2_field_size(const struct h2_header *header);
/* Encode a header at `at`, and point `field` to it. @return the end of the written bytes */
char *h2_field_put(nghttp2_nv *field, char *at, const struct h2_header *header);
/* An upper bound for the bytes that h2_final_status_put writes. */
size_t h2_final_status_size(const struct h2_status *status);
/* Encode a status at `at`, which must be aligned for a pointer. @return `at` */
struct final_status *h2_final_status_put(void *at, const struct h2_status *status);

/* ---- session.c ------------------------------------------------------------------------------- */

/* Create the options and callbacks that all sessions share. @return 0; -1 if memory has run out */
int h2_session_setup(struct h2 *h2);
/* Create the session and submit its SETTINGS. @return 0; not 0 if memory has run out */
int h2_session_new(struct conn *conn);
/* Keep a header block as the loop's spare, or free it. */
void h2_headers_release(struct loop *loop, struct headers *headers);

/* ---- call.c ---------------------------------------------------------------------------------- */

/* Allocate a call with the loop's reference. */
struct h2_call *h2_call_new(struct conn *conn);
/* Start or refuse the call whose request headers are in conn->headers. */
void h2_call_begin(struct conn *conn, int32_t stream, bool ended);
/* End a call because its connection has closed. */
void h2_call_disconnected(struct h2_call *call, const struct h2_status *status);
/* End a call with an error. The peer gets the status if possible, and otherwise RST_STREAM. */
void h2_call_fail(struct h2_call *call, int code, const char *text);
/* End a call because there is no memory for its messages. */
void h2_call_throttle(struct h2_call *call, const struct sti_err *err);
/* Submit the final status to nghttp2. @return 0; -1 if nghttp2 fails */
int h2_call_submit_trailers(struct h2_call *call, const struct final_status *final_status);
/* Handle END_STREAM from the peer, other than the trailers of a dialed call. */
void h2_call_in_ended(struct h2_call *call);
/* Handle the response headers or, if `ended`, the trailers of a dialed call, in conn->headers. */
void h2_call_response_headers(struct h2_call *call, bool ended);
/* Handle the close of the call's stream in nghttp2. */
void h2_call_stream_closed(struct h2_call *call, uint32_t error);
/* Remove the first message from call->out, and free it when the output has been sent up to here. */
void h2_message_queued(struct h2_call *call);

/* ---- message_in.c ---------------------------------------------------------------------------- */

/* Copy payload of a DATA frame into the call's messages. This may end the call. */
void h2_call_data(struct h2_call *call, const uint8_t *data, size_t len);
/* Account for `len` bytes that were written into call->in, and deliver it if it is complete. */
void h2_call_advance_in(struct h2_call *call, size_t len);
/* Call `received` for as many complete messages as the user has requested. */
void h2_call_deliver(struct h2_call *call);
/* Free all incoming messages that have not been delivered. */
void h2_call_drop_in(struct h2_call *call);
/* The callback `reclaim` of lib/net: end one call whose messages have stalled.
 * @param include_waiting  a message that waits for the budget also counts as stalled */
void h2_reclaim(void *ctx, unsigned loop_index, bool include_waiting);

/* ---- dial.c ---------------------------------------------------------------------------------- */

/* Submit the request headers on a dialed connection that has opened. @return false if nghttp2
 * fails */
bool h2_dial_connected(struct conn *conn);

#endif /* STREAMIT_LIB_HTTP2_HTTP2_INTERNAL_H */
