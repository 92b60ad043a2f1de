/* http2.h -- gRPC over HTTP/2 for servers and clients: calls, messages and limits. It contains no
 * service.
 *
 * An endpoint (struct h2) runs on the loops of lib/net. A connection and its calls belong to one
 * loop, and all callbacks of struct h2_events run on that loop's thread. A function tagged `@thread
 * any` may also be called from a callback, and never runs a callback itself. Its requests reach the
 * loop in order, except that h2_call_abort and h2_call_read may overtake a message. Only
 * h2_call_leave differs: it may run `sent` on the calling thread.
 *
 * Payload does not pass through nghttp2: it goes from the socket into the buffer of its message,
 * and from a slice or a file to the socket. Messages are received only as fast as the user calls
 * h2_call_read and the memory budget allows. HTTP/2 flow control holds back the sender.
 *
 * References. The loop holds a reference to a call until after `closed`. Another thread needs its
 * own, because `closed` can run before h2_call_finish returns. After `closed`, the functions that
 * read, send or end a call have no effect.
 */
#ifndef STREAMIT_LIB_HTTP2_HTTP2_H
#define STREAMIT_LIB_HTTP2_HTTP2_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/limits/resource_pool.h"
#include "lib/net/net.h"
#include "streamit/plugin.h"
#include "streamit/slice.h"

struct h2;
struct h2_call;

/* The gRPC status codes that this library uses itself. The user may pass any other code. */
enum h2_grpc_status {
    H2_GRPC_OK = 0,
    H2_GRPC_CANCELLED = 1,
    H2_GRPC_DEADLINE_EXCEEDED = 4,
    H2_GRPC_RESOURCE_EXHAUSTED = 8,
    H2_GRPC_UNIMPLEMENTED = 12,
    H2_GRPC_INTERNAL = 13,
    H2_GRPC_UNAVAILABLE = 14,
    H2_GRPC_UNAUTHENTICATED = 16
};

/* A header or trailer. Names are in lower case. If a name ends with "-bin", its value is binary
 * here and base64 on the wire. */
struct h2_header {
    const char *name; /* zero-terminated */
    const void *value;
    size_t value_len; /* a received value is also zero-terminated */
};

/* The final status of a call. */
struct h2_status {
    int code;            /* a gRPC status code */
    const char *message; /* UTF-8; "" for none */
    const struct h2_header *trailers;
    size_t trailer_count;
    bool refused; /* a dialed call failed because nothing listens at the address */
};

/* A new call. The struct and its strings are valid until `begin` returns. */
struct h2_request {
    const char *path;                /* "/streamit.v1.StreamIt/Produce" */
    const char *authority;           /* the host and port that the client dialed, or "" */
    const char *peer;                /* "127.0.0.1:6083" or "[::1]:6083" */
    uint64_t connection;             /* an ID that is unique within the endpoint */
    uint64_t address;                /* a hash of the client's IP address */
    uint64_t deadline_us;            /* on the host's monotonic clock; UINT64_MAX: none */
    const struct h2_header *headers; /* without the headers of HTTP/2 and gRPC */
    size_t header_count;
    bool encrypted; /* the connection uses TLS */
    /* The common name of the client's verified certificate, or else its first DNS name: 1 to 255
     * characters of printable ASCII. NULL if the client has no certificate. */
    const char *certificate_name;
    const char *certificate_subject; /* with certificate_name: see tls_subject */
    /* The connection's variable for net_usage_keep. NULL in a transport that sees no connections. */
    struct sti_usage **usage;
};

/* The user's callbacks. @thread the loop of the call */
struct h2_events {
    /* A client has started a call. Attach the user's state with h2_call_set_user. No message is
     * delivered before h2_call_read. */
    void (*begin)(void *ctx, struct h2_call *call, const struct h2_request *request);
    /* The result of one h2_call_read. The user takes over the reference of the slice. `message` is
     * NULL if the peer sends no more messages. */
    void (*received)(struct h2_call *call, struct sti_slice *message);
    /* The kernel has taken the last byte of a message. This runs once for each h2_call_send, in
     * order. */
    void (*sent)(struct h2_call *call);
    /* The last callback of every call. For a dialed call, `status` is the server's status, or
     * UNAVAILABLE if the connection failed. For an accepted call it is OK if the final status was
     * sent, and otherwise CANCELLED or the code that the call was aborted with. */
    void (*closed)(struct h2_call *call, const struct h2_status *status);
    /* Optional: an accepted connection has closed. This runs after `closed` of its calls.
     * @param connection, usage  as in struct h2_request */
    void (*disconnected)(void *ctx, uint64_t connection, struct sti_usage **usage);
    /* Optional: a part of a message has arrived, and more will follow. With this callback, the
     * connection also pings the sender during a long message, so that the sender's own keepalive
     * ping need not wait behind it. */
    void (*arriving)(struct h2_call *call);
    /* Optional: the call is about to fail, because there is no memory for its messages. The user
     * may call h2_call_abort to choose the status. @param err  STI_E_THROTTLED, and the reason */
    void (*throttled)(struct h2_call *call, const struct sti_err *err);
    /* Optional: the call has been sending or receiving for net.stall_ms, without a stall, or
     * has had no message yet. This repeats at that interval. The user may call h2_call_abort. */
    void (*lingers)(struct h2_call *call);
};

/* Options. net.stall_ms also ends a call whose request or response makes no progress. */
struct h2_conf {
    struct net_conf net;
    uint32_t calls_per_connection_max;
    uint64_t message_bytes_max;    /* a larger message fails with RESOURCE_EXHAUSTED */
    const char *message_option;    /* the option behind that limit, for the error; or NULL */
    uint64_t message_slack_bytes;  /* this much more is delivered, for the user to refuse */
    uint64_t backlog_bytes_max;    /* of all connections: see connection.c; 0: no limit */
    uint64_t dialed_window_bytes;  /* a larger receive window for dialed calls; 0: the usual one */
    uint32_t keepalive_ms;         /* a ping is sent after this time without input; 0: never */
    uint32_t keepalive_timeout_ms; /* an unanswered ping closes the connection after this time */
    uint32_t keepalive_min_interval_ms; /* clients that ping more often are disconnected */
};

/* Counters. net.stalled_total also counts stalled calls. */
struct h2_stats {
    struct net_stats net;
    uint64_t calls;
    uint64_t abuse_total; /* connections closed for floods, resets or invalid frames */
};

/* ---- an endpoint ----------------------------------------------------------------------------- */

/* Create an endpoint. Its threads start with h2_listen or the first h2_call_dial. `conf` is copied;
 * what it points to, `host`, `events` and `ctx` must stay valid until h2_free.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED (file descriptors)
 * @thread main */
[[nodiscard]] int h2_new(const struct sti_host *host, const struct h2_conf *conf,
                         const struct h2_events *events, void *ctx, struct h2 **out,
                         struct sti_err *err);
/* Listen for connections. The parameters and errors are those of net_listen. @thread main */
[[nodiscard]] int h2_listen(struct h2 *h2, const char *host, int *port, struct sti_err *err);

/* Call net_hand_over, and wait until the clients begin their new calls on other connections. The
 * calls in progress go on. h2_stop must follow. */
void h2_hand_over(struct h2 *h2, uint32_t deadline_ms);
/* Close the listener, send GOAWAY, and wait for the calls. After three quarters of the deadline,
 * the remaining calls fail with UNAVAILABLE. After success no thread or socket is left, and
 * `closed` has run for every call.
 * @return STI_OK; STI_E_TIMED_OUT if a callback or a disk read blocks: call again
 * @thread main */
[[nodiscard]] int h2_stop(struct h2 *h2, uint32_t deadline_ms, struct sti_err *err);
/* Call this after a successful h2_stop, after a failed h2_listen, or if the threads never started.
 * References to calls may outlive the endpoint. NULL is ignored. @thread main */
void h2_free(struct h2 *h2);
/* Read the counters. @thread any */
void h2_stats(const struct h2 *h2, struct h2_stats *out);

/* ---- a call ---------------------------------------------------------------------------------- */

/* Take and drop a reference. @thread any */
void h2_call_ref(struct h2_call *call);
void h2_call_unref(struct h2_call *call);
/* Call net_conn_set_client for the call's connection. The credentials may be revoked later. So with
 * net.authenticates, the connection is drained, and then closed, if it sends thousands of frames
 * while no such call is open. @thread the loop of the call, in `begin` */
void h2_call_set_client(struct h2_call *call, uint64_t client);
/* Call net_conn_set_requester for the call's connection. @thread the loop of the call */
void h2_call_set_requester(struct h2_call *call, const struct sti_request *request);
/* Attach the user's state to a call. @thread the loop of the call, in `begin` */
void h2_call_set_user(struct h2_call *call, void *user);
/* The pointer from h2_call_set_user or h2_dial.user; NULL if none was set. */
void *h2_call_user(const struct h2_call *call);
/* Set the size limit for further messages of this call. message_slack_bytes does not apply to a
 * limit below message_bytes_max. Such a call may exceed the limit of its account, but fails
 * if its unread messages exceed twice the limit. @thread the loop of the call */
void h2_call_set_message_max(struct h2_call *call, uint64_t bytes);
/* Ask the client to use a new connection for its next calls, unless this one is younger than
 * `age_us`. The calls in progress continue. @thread the loop of the call, in `begin` */
void h2_call_dismiss(struct h2_call *call, uint64_t age_us);
/* Charge the call's incoming messages to a client, and also outgoing ones that outlast the call.
 * If those exceed the limit or the pool's total, the connection is closed.
 * The call takes a reference; the pool must outlive the call, the slices that it delivers, and
 * its connection.
 * @param key  identifies the account for h2_call_last_account
 * @thread the loop of the call, in `begin` */
void h2_call_set_account(struct h2_call *call, struct pool_account *account, uint64_t key);
/* The account that was last set for a call of this connection if it has this key, or else NULL. It
 * is borrowed until the next h2_call_set_account. @thread the loop of the call, in `begin` */
struct pool_account *h2_call_last_account(const struct h2_call *call, uint64_t key);
/* The node ID in the peer's certificate, or -1 if there is none.
 * @thread the loop of the call, in `begin` or `received` */
int32_t h2_call_node(const struct h2_call *call);

/* Count the message for net_conn_count_request. @thread the loop of the call, in `received` */
void h2_call_count_request(struct h2_call *call);

/* Request one more message; `received` runs once for each request. @thread any */
void h2_call_read(struct h2_call *call);
/* Send the response headers now, not with the first message. @thread any */
void h2_call_open(struct h2_call *call);
/* Send the concatenated slices as one message. A slice with an owner is taken over, and is released
 * on any thread when it has been sent or the call has ended. A slice without an owner is copied.
 * `sent` follows unless the call ends first.
 * @return STI_OK; STI_E_NO_MEMORY: the slices still belong to the caller
 * @thread any */
[[nodiscard]] int h2_call_send(struct h2_call *call, struct sti_slice *slices, size_t count);
/* Put these around one h2_call_send of at most NET_GUEST_BYTES_MAX, to send it on the calling
 * thread if the loop sleeps (net_try_enter). Call h2_call_leave only if h2_call_try_enter has
 * returned true. It may run `sent`, but no other event. @thread any */
bool h2_call_try_enter(struct h2_call *call);
void h2_call_leave(struct h2_call *call);
/* End the call after all queued messages, with a last message if count > 0; `sent` does not run for
 * that message. If the call was already finished, the slices are only released. For a dialed call
 * this ends only the request, and `status` is ignored.
 * @return as h2_call_send
 * @thread any */
int h2_call_finish(struct h2_call *call, struct sti_slice *slices, size_t count,
                   const struct h2_status *status);
/* End the call now and drop its queued messages. The peer gets `status`, or RST_STREAM if a message
 * is partly sent or the call was dialed. @thread any */
void h2_call_abort(struct h2_call *call, const struct h2_status *status);
/* Run fn(call) after the other events of this pass of the loop, so that several responses can be
 * sent together. `fn` runs even if the call ends first. Until it runs, another request replaces it.
 * @return false, with no effect, if the calling thread is not the loop of the call */
bool h2_call_defer(struct h2_call *call, void (*fn)(struct h2_call *call));

/* ---- dialing --------------------------------------------------------------------------------- */

struct h2_dial {
    const char *address; /* "host:port" or "[::1]:port"; copied */
    const char *path;    /* the path of the method; copied */
    uint32_t connect_timeout_ms;
    const struct h2_header *headers; /* copied */
    size_t header_count;
    bool urgent; /* both sides use their urgent loop, if they have one (net_conf.urgent_loop) */
    void *user;
};

/* Start a call on a new connection of its own (see net_dial_start). Messages may be sent at once;
 * they are queued until the connection is established. A later failure is reported to `closed`,
 * which may run before this function returns.
 * @param out  the call, with a reference for the caller
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_RESOURCE_EXHAUSTED (threads), STI_E_UNAVAILABLE (after
 * h2_stop)
 * @thread any */
[[nodiscard]] int h2_call_dial(struct h2 *h2, const struct h2_dial *dial, struct h2_call **out,
                               struct sti_err *err);

#endif /* STREAMIT_LIB_HTTP2_HTTP2_H */
