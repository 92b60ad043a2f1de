/* http2.h -- gRPC over HTTP/2, for the side that listens and for the side that dials: loops,
 * connections, calls, messages, limits. It knows no service.
 *
 * A node (struct h2) has one or more loops, each a thread with an epoll. A connection belongs to
 * one loop for its whole life, and so do its calls: all functions of struct h2_events run on that
 * thread, for one call never two at a time. Functions that are marked "any thread" may be called
 * from everywhere, also from within an event; they never run an event before they return. What they
 * ask for reaches the loop in the order in which it was asked for, but for h2_call_abort, which may
 * overtake.
 *
 * nghttp2 compresses headers and keeps the state of streams; payload passes it by, from the socket
 * into the buffer of one message and from a slice or a file to the socket. Messages are received
 * only as fast as h2_call_read asks for them and as the memory of the node allows: HTTP/2's flow
 * control holds the sender meanwhile.
 *
 * Answering a call from another thread may end it at once: `closed` may run before h2_call_finish
 * returns there.
 *
 * References. A call has one of the loop's, which ends after `closed`, and one for each
 * h2_call_ref. With a reference every function may be called at any time: after `closed` they do
 * nothing.
 */
#ifndef STREAMIT_LIB_HTTP2_HTTP2_H
#define STREAMIT_LIB_HTTP2_HTTP2_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "lib/net/net.h"
#include "streamit/plugin.h"
#include "streamit/slice.h"

struct h2;
struct h2_call;

/* Status codes of gRPC that this layer itself ends calls with; users may give any. */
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

/* A header or trailer. Names are in lower case; values of names that end with "-bin" are binary
 * here and base64 on the wire. */
struct h2_header {
    const char *name; /* terminated */
    const void *value;
    size_t value_len; /* the value is terminated as well when it was received */
};

/* How a call ends. */
struct h2_status {
    int code;            /* of gRPC */
    const char *message; /* UTF-8, "" for none */
    const struct h2_header *trailers;
    size_t trailer_count;
    bool refused; /* of a dialed call: nobody listens at the address */
};

/* A request as it arrives, valid within `begin`. */
struct h2_request {
    const char *path;      /* "/streamit.v1.StreamIt/Produce" */
    const char *authority; /* host and port that the client dialed, "" when it says none */
    const char *peer;      /* "127.0.0.1:6083", "[::1]:6083" */
    uint64_t connection;   /* a number that no other connection of this node has had */
    uint64_t address;      /* a hash of the peer's address without the port */
    uint64_t deadline_us;  /* of the host's clock, UINT64_MAX: none */
    const struct h2_header *headers; /* the others */
    size_t header_count;
    bool encrypted; /* the connection uses TLS */
    /* Of the client's verified certificate: the common name, else the first DNS name. 1 to 255
     * characters of printable ASCII. NULL: no certificate */
    const char *certificate_name;
};

/* What the user of the layer is told. @thread the loop of the call */
struct h2_events {
    /* Only for the side that listens: a call arrives. Give it `user` with h2_call_set_user. No
     * message is received before h2_call_read is called. */
    void (*begin)(void *ctx, struct h2_call *call, const struct h2_request *request);
    /* A message that h2_call_read asked for. The slice has an owner; its reference is the user's.
     * NULL: the other side sends no more. */
    void (*received)(struct h2_call *call, struct sti_slice *message);
    /* The last byte of the message of the earliest h2_call_send that has not been told has been
     * given to the operating system. */
    void (*sent)(struct h2_call *call);
    /* The end, once, as the last event of every call that `begin` was called for or that was
     * dialed. `status`: of a dialed call, as the other side sent it, or UNAVAILABLE with the reason
     * why there is no connection (any more); of others, OK when the final status has been given to
     * the operating system, else CANCELLED or what the layer ended it with. */
    void (*closed)(struct h2_call *call, const struct h2_status *status);
    /* A connection that was accepted has closed, behind the `closed` of its calls; NULL: not
     * wanted. @param connection  as in h2_request */
    void (*disconnected)(void *ctx, uint64_t connection);
};

/* Limits. 0 means none where that is said. */
struct h2_conf {
    struct net_conf net;
    uint32_t calls_per_connection_max;
    uint64_t message_bytes_max;    /* a larger message is refused: RESOURCE_EXHAUSTED */
    uint64_t message_slack_bytes;  /* but up to so much larger, it is the user who refuses it */
    uint32_t keepalive_ms;         /* a keepalive ping is sent after this idle time */
    uint32_t keepalive_timeout_ms; /* no answer for this long: the connection is closed */
    uint32_t keepalive_min_interval_ms; /* clients that ping more often are disconnected */
};

/* Figures, read at any time on any thread. */
struct h2_stats {
    struct net_stats net;
    uint64_t calls;
    uint64_t abuse_total; /* connections closed for what they did: floods, resets, bad frames */
};

/* ---- a node ---------------------------------------------------------------------------------- */

/* Make the loops; their threads start with the first h2_listen or h2_call_dial. `host`, `conf`,
 * `events` and `ctx` are valid until h2_free. @thread main
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_RESOURCE_EXHAUSTED (descriptors) */
int h2_new(const struct sti_host *host, const struct h2_conf *conf, const struct h2_events *events,
           void *ctx, struct h2 **out, struct sti_err *err);
/* Listen on one address, or on all when host is a wildcard, IPv6 included; port 0 picks one.
 * @param port  in and out
 * @return STI_OK; STI_E_IN_USE (who else may have it, and which option to change),
 * STI_E_PERMISSION_DENIED, STI_E_INVALID_ARGUMENT (host), STI_E_RESOURCE_EXHAUSTED; the text names
 * address and port */
int h2_listen(struct h2 *h2, const char *host, int *port, struct sti_err *err);
/* Take no new connections, tell the others to make no new calls, and let calls end; then, at the
 * deadline, cut off the rest. When it returns STI_OK no thread, connection or port is left, and
 * every call has had its `closed`. May be called again after STI_E_TIMED_OUT (a reference or an
 * event function still holds it up). @thread main */
int h2_stop(struct h2 *h2, uint32_t deadline_ms, struct sti_err *err);
/* After a successful h2_stop, after h2_listen has failed, or without h2_listen and h2_call_dial.
 * References to calls may be left: their memory stays until they go. */
void h2_free(struct h2 *h2);
void h2_stats(const struct h2 *h2, struct h2_stats *out);
/* Take bytes of memory_bytes_max for something that is made in answer to `call`, such as decoded
 * records, within the share of its connection. They come back with h2_budget_give. Where next to nothing
 * is held, any number is taken: it would never fit otherwise. Any thread.
 * @return false: there is no room now */
bool h2_budget_take(struct h2_call *call, uint64_t bytes);
void h2_budget_give(struct h2_call *call, uint64_t bytes);

/* ---- a call ---------------------------------------------------------------------------------- */

void h2_call_ref(struct h2_call *call);
void h2_call_unref(struct h2_call *call);
/* @thread the loop of the call: within `begin` */
void h2_call_set_user(struct h2_call *call, void *user);
void *h2_call_user(const struct h2_call *call);
/* Refuse larger messages than these on this call, instead of h2_conf.message_bytes_max. @thread the
 * loop of the call */
void h2_call_set_message_max(struct h2_call *call, uint64_t bytes);
/* The node that the other side's certificate names; -1: none. @thread the loop of the call, within
 * `begin` or `received` */
int32_t h2_call_node(const struct h2_call *call);

/* Receive one more message: `received` comes once for each, in order. Any thread. */
void h2_call_read(struct h2_call *call);
/* Send the response headers now rather than with the first message. Any thread. */
void h2_call_open(struct h2_call *call);
/* Send one message: the bytes of the slices, one behind the other. The references of slices with an
 * owner are taken over and drop when the last byte has left or the call has ended, on any thread;
 * bytes without an owner are copied before this returns. A slice with fd >= 0 may go from the file.
 * `sent` follows unless the call ends before. Any thread.
 * @return STI_OK; STI_E_NO_MEMORY: nothing was taken */
int h2_call_send(struct h2_call *call, struct sti_slice *slices, size_t count);
/* End the call behind everything that was sent, with a last message when count > 0 (no `sent` for
 * that one: `closed` tells). Once for each call; the later ones do nothing. For a dialed call: no
 * more will be sent, and `status` is not used. Any thread. @return as h2_call_send */
int h2_call_finish(struct h2_call *call, struct sti_slice *slices, size_t count,
                   const struct h2_status *status);
/* End the call now, whatever is queued: the other side gets the status if no message is half sent,
 * else a reset. Any thread. */
void h2_call_abort(struct h2_call *call, const struct h2_status *status);
/* Run fn(call) when the events that the loop has taken with this one are all handled, so that
 * answers that belong together are sent together. It runs in any case, even when the call has ended
 * meanwhile; a second request before that replaces `fn`. @return false, and nothing happens, on any
 * other thread */
bool h2_call_defer(struct h2_call *call, void (*fn)(struct h2_call *call));

/* ---- dialing --------------------------------------------------------------------------------- */

struct h2_dial {
    const char *address; /* "host:port", "[::1]:port"; copied */
    const char *path;    /* of the method; copied */
    uint32_t connect_timeout_ms;
    const struct h2_header *headers; /* copied */
    size_t header_count;
    void *user;
};

/* Make a connection for one call alone. Names are resolved on the executor. Messages may be sent at
 * once; they wait until it is there. Whatever fails comes as `closed`, which may run before this
 * returns. The reference is the caller's. Any thread.
 * With h2_conf.tls it uses TLS, unless that is not required and the other side answers without.
 * @return STI_OK; STI_E_NO_MEMORY; STI_E_RESOURCE_EXHAUSTED (threads); STI_E_UNAVAILABLE after
 * h2_stop */
int h2_call_dial(struct h2 *h2, const struct h2_dial *dial, struct h2_call **out,
                 struct sti_err *err);

#endif /* STREAMIT_LIB_HTTP2_HTTP2_H */
