/* net.h -- event loops and TCP connections for any protocol.
 *
 * A struct net has one or more loops, each a thread with an epoll descriptor, and at most one
 * listening socket. It accepts and dials connections, applies the limits and timeouts, and runs the
 * TLS handshake. The protocol parses and writes the bytes, in the callbacks of struct net_protocol.
 * buffer_pool.h has the memory for requests, and output.h sends responses. README.md shows how the
 * parts fit together.
 *
 * Threads. A connection stays on one loop, except for net_conn_move. All its callbacks and tasks
 * run on that loop's thread and must not block. A function that takes a connection may be called
 * only on that thread, unless it is tagged `@thread any`. No such function runs a callback before
 * it returns. Other threads reach a connection with net_post, or act for a sleeping loop between
 * net_try_enter and net_leave. Such a thread is the loop's guest, and may run `fill` and marks.
 *
 * References. The loop holds a reference to a connection until after `closed`. Work that can
 * outlast the connection holds its own. A reference also keeps the memory of the struct net, so the
 * functions for any thread are safe even after net_free.
 */
#ifndef STREAMIT_LIB_NET_NET_H
#define STREAMIT_LIB_NET_NET_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>
#include <sys/uio.h>

#include "lib/base/list.h"
#include "lib/limits/descriptors.h"
#include "streamit/plugin.h"

struct net;
struct sti_request;
struct tls;

/* A function to run on a loop. It is a member of the object that it works on. */
struct net_task {
    struct net_task *next; /* private */
    void (*run)(struct net_task *task);
    struct net_conn *conn; /* private */
};

/* The private state of read_coalescing.c for a connection. */
struct net_gather {
    struct list_node node;  /* in loop->gathering during a pause */
    uint64_t until_us;      /* the end of the pause */
    uint64_t owed_until_us; /* when the debt for wasted pauses is paid */
    uint64_t bytes;         /* read in this turn */
    uint64_t unread_us;     /* from the previous read to this turn */
    uint32_t requests;      /* counted in this turn */
    uint32_t pauses;        /* in a row */
    uint32_t probed_bytes;  /* unread when this pause was extended, or 0 */
    bool probing;           /* this pause will be extended */
    bool waited;            /* nothing arrived during the extension */
};

/* A connection. It is the first member of the protocol's own struct, which the loop allocates, sets
 * to zero and frees. The protocol writes none of these fields. */
struct net_conn {
    /* Any thread may read these fields. */
    void *ctx;             /* as passed to net_new */
    uint64_t id;           /* unique within the struct net */
    uint64_t address_hash; /* of an accepted connection: a keyed hash of its IP address */
    unsigned loop_index;   /* below net_conf.loops; selects the protocol's state for the loop */
    bool dialed;           /* created by net_dial_new, not accepted */
    char peer[64];         /* "127.0.0.1:6083" or "[::1]:6083" */

    /* The loop's thread may read these fields. */
    int fd;                  /* for getsockname and the like; -1 while there is no socket */
    struct tls_session *tls; /* for tls_name and tls_node; NULL on a plain connection */
    const char *refusal;     /* the limit on connections that this one exceeds, or NULL */
    bool lacks_tls;          /* the connection is plain, but the listener requires TLS */
    bool connect_refused;    /* dialing failed because nothing listens at the address */
    bool urgent;             /* see net_conf.urgent_loop */
    bool moving;             /* see net_conn_move */
    bool draining;           /* `drain` has been called */
    bool closing;            /* net_conn_close has been called */
    bool closed;             /* set before the callback `closed` */
    uint64_t read_us;        /* when the last bytes arrived, or else when the connection opened */
    char error[160];         /* why the connection closes, or "" */

    /* The rest is private. */
    struct net *net;
    struct net_loop *loop;
    struct net_task task; /* hands a new connection to its loop */
    struct list_node loop_node, idle_node, flush_node, handshake_node;
    struct list_node unauthenticated_node; /* linked until the client has authenticated */
    uint32_t origin, network;              /* of struct origin */
    bool known;                            /* a user had authenticated from its address before */
    uint64_t client;                       /* see net_conn_set_client; 0: none */
    struct net_requester *requester;       /* see net_conn_set_requester; or NULL */
    uint64_t muted_us;                     /* it is not read before this time; 0: not muted */
    struct net_address *address;           /* where the connection is counted, or NULL */
    struct net_dial *dial;     /* NULL unless a dialed connection is being established */
    bool open;                 /* the callback `open` has been called */
    bool served;               /* net_conn_set_busy has been called */
    bool blocked;              /* the socket's send buffer is full */
    bool paused, close_on_eof; /* see net_pause_reading */
    bool survives_reset;       /* set by the protocol: see net_pause_reading */
    bool is_reset;             /* its output is discarded */
    bool resumed;              /* `read` must run even if the socket is not readable */
    uint32_t refused_bytes;    /* read so far, if `refusal` or `lacks_tls` is set */
    uint32_t events;           /* what epoll watches once the connection is open */
    uint64_t handshake_us, idle_us, write_us; /* start of the handshake, of idleness; last write */
    uint64_t open_us;                         /* when `open` was called */
    struct net_output *out;                   /* NULL while nothing is queued */
    uint64_t queued_bytes, sent_bytes;        /* totals */
    struct net_mark *marks, **marks_end;      /* in the order of their positions */
    struct net_gather gather;
    atomic_uint refs;
    atomic_uint_fast64_t held_bytes;     /* charged to the budget */
    atomic_uint_fast64_t funded_buffers; /* buffers that are charged in full */
};

/* The result of the callback `fill`. */
enum net_fill {
    NET_FILL_DONE,  /* nothing more can be sent now */
    NET_FILL_MORE,  /* more is ready: call again when the output has been sent */
    NET_FILL_LAST,  /* close the connection when the output has been sent */
    NET_FILL_FAILED /* close the connection now */
};

/* Why the loop closes a working connection. */
enum net_abort {
    NET_ABORT_IDLE,    /* it was refused, or it is the longest idle and a new one needs its place */
    NET_ABORT_CROWDED, /* a new connection needs its place, and its address has the most */
    NET_ABORT_STOP     /* the deadline of net_stop is near */
};

/* A protocol. Between `open` and `closed` the other callbacks may run in any order. */
struct net_protocol {
    size_t conn_size; /* of the protocol's struct for a connection */

    /* The connection is established and its TLS handshake has finished. If conn->refusal or
     * conn->lacks_tls is set, the protocol must serve no request: it reports the error if it can,
     * and closes. It gets only the first 8 KiB of input and 2 seconds for that.
     * @return false to close the connection now */
    bool (*open)(struct net_conn *conn);

    /* Bytes may have arrived. Call net_read a few times at most, so that other connections get
     * their turn; the callback runs again while bytes remain. But do not return while
     * net_read_pending is true, unless reading is paused.
     * @return false to close the connection now, after one attempt to flush it */
    bool (*read)(struct net_conn *conn);

    /* Queue what is ready to be sent, with the functions of output.h. The callback runs at the end
     * of a pass of the loop after `open`, `read` or net_schedule_flush, unless the socket is
     * full. */
    enum net_fill (*fill)(struct net_conn *conn);

    /* Take no new requests, finish the current ones, and then return NET_FILL_LAST from `fill`. The
     * callback runs at most once: for net_stop, an idle timeout, or net_conn_drain. */
    void (*drain)(struct net_conn *conn);

    /* Cancel what is in progress. This is the last callback, and runs once for every connection,
     * also if `open` never ran. Afterwards the remaining marks (output.h) are completed. */
    void (*closed)(struct net_conn *conn);

    /* Optional: check the protocol's own timeouts. The loop checks all its connections together, at
     * most every 50 ms, so the callback can run before it is due.
     * @return the time of the next check; UINT64_MAX if none is needed */
    uint64_t (*check)(struct net_conn *conn);

    /* Optional: the loop will flush the connection once more and then close it. The protocol can
     * prepare a last message. */
    void (*abort)(struct net_conn *conn, enum net_abort reason);

    /* Needed only with net_budget_reclaim: free memory of the connections of this loop. */
    void (*reclaim)(void *ctx, unsigned loop_index, bool urgent);
};

/* Options. For a limit or a timeout, 0 means none. */
struct net_conf {
    const char *thread_name; /* at most 13 characters; the index of the loop is appended */
    uint32_t loops;          /* at least 1 */
    /* Keep the first of at least two loops for urgent connections. Accepted connections begin
     * there, and the protocol calls net_conn_move when it knows their kind. Not with `broker`. */
    bool urgent_loop;
    uint32_t connections_max, connections_per_address_max; /* see accept.c */
    struct descriptors descriptors; /* all zero if there is no limit for all listeners */
    uint32_t all_connections_max;
    uint64_t memory_bytes_max;     /* the budget of all connections */
    uint64_t buffer_bytes_max;     /* a larger buffer is oversized; see buffer_pool.h */
    uint64_t connection_bytes_max; /* the part of the budget that one connection may hold */
    uint32_t idle_ms;              /* an idle connection is drained after this time */
    /* A connection is closed if its queued output does not move for this time, and is drained if it
     * does not send its first request within this time. */
    uint32_t stall_ms;
    const struct sti_binding *broker; /* optional: see net_conn_set_requester */
    bool authenticates;               /* see net_conn_set_client */
    uint32_t gather_us;               /* see net_conn_count_request */
    uint32_t handshake_ms;            /* timeout for the TLS handshake of an accepted connection */
    struct tls *tls; /* for accepted and dialed connections; NULL: plain connections only */
};

struct net_stats {
    uint64_t connections, held_bytes; /* open now; charged to the budget now */
    uint64_t refused_total;           /* over connections_max or the limit on open files */
    uint64_t refused_address_total;   /* over connections_per_address_max */
    uint64_t evicted_total;           /* closed to make room for a new connection */
    uint64_t stalled_total;           /* closed because of stall_ms or handshake_ms */
};

/* ---- start and stop -------------------------------------------------------------------------- */

/* Create the loops. Their threads start with net_listen or the first net_dial_new. `conf` is
 * copied; what it points to, `host`, `protocol` and `ctx` must stay valid until net_free.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED (file descriptors)
 * @thread main */
[[nodiscard]] int net_new(const struct sti_host *host, const struct net_conf *conf,
                          const struct net_protocol *protocol, void *ctx, struct net **out,
                          struct sti_err *err);

/* Listen on one address, or on all IPv4 and IPv6 addresses if `host` is a wildcard. Call this at
 * most once.
 * @param port  in: the port, or 0 for any free one; out: the port in use
 * @return STI_OK, STI_E_IN_USE, STI_E_PERMISSION_DENIED, STI_E_INVALID_ARGUMENT (host),
 * STI_E_RESOURCE_EXHAUSTED (file descriptors or threads), STI_E_UNAVAILABLE (after net_stop)
 * @thread main */
[[nodiscard]] int net_listen(struct net *net, const char *host, int *port, struct sti_err *err);

/* Leave new connections to another instance, which may share the socket. After a short time for the
 * newest connections, begin to drain all. net_stop must follow. @thread that of net_stop */
void net_hand_over(struct net *net, uint32_t deadline_ms);

/* Close the listener, drain the accepted connections, and wait until all connections have closed.
 * After three quarters of the deadline, abort the rest. After success no thread or socket is left.
 * @return STI_OK; STI_E_TIMED_OUT if a callback or a disk read blocks: call again
 * @thread main */
[[nodiscard]] int net_stop(struct net *net, uint32_t deadline_ms, struct sti_err *err);

/* Call this after a successful net_stop, after a failed net_listen, or if the threads never
 * started. NULL is ignored. @thread main */
void net_free(struct net *net);

/* Read the counters. @thread any */
void net_stats(const struct net *net, struct net_stats *out);

/* ---- a connection ---------------------------------------------------------------------------- */

/* Take and drop a reference. @thread any */
void net_conn_ref(struct net_conn *conn);
void net_conn_unref(struct net_conn *conn);

/* With net_conf.urgent_loop, give an accepted connection a loop of its kind. Call this from `read`,
 * before the first request, while no task or other thread refers to the connection. The protocol
 * must begin no request while conn->moving is set. Afterwards conn->loop_index may have changed. */
void net_conn_move(struct net_conn *conn, bool urgent);

/* Report that an accepted connection has requests in progress, or has none any more. Idle
 * connections time out, and are the first to be evicted. A new connection is idle. */
void net_conn_set_busy(struct net_conn *conn);
void net_conn_set_idle(struct net_conn *conn);

/* Name the client of the connection by a hash, for the limits on connections (accept.c). With
 * net_conf.authenticates, the connection counts as unauthenticated until then. */
void net_conn_set_client(struct net_conn *conn, uint64_t client);

/* Charge the loop's time for this connection to the client of `request`, if net_conf.broker has a
 * quota of request time. Call this for each request. The names are copied; a request without a
 * principal is ignored. */
void net_conn_set_requester(struct net_conn *conn, const struct sti_request *request);

/* True if this pass of the loop has taken some milliseconds. A connection that has made progress
 * should then continue in the next one. This reads the clock. */
bool net_pass_is_long(const struct net_conn *conn);

/* Set conn->error, unless it is already set. The text is copied. */
void net_conn_set_error(struct net_conn *conn, const char *error);

/* Close the connection gracefully. This function is the exception that runs a callback before it
 * returns: `drain`, unless that has already run. */
void net_conn_drain(struct net_conn *conn);

/* Close the connection in this pass of the loop or the next, after one attempt to flush it. */
void net_conn_close(struct net_conn *conn);

/* Like net_conn_close, but the other side gets a TCP reset, and not the end of the stream. Output
 * that has not reached it yet is lost. */
void net_conn_reset(struct net_conn *conn);

/* Have `fill` called, in this pass of the loop or the next. Ignored after `closed`. */
void net_schedule_flush(struct net_conn *conn);

/* ---- reading --------------------------------------------------------------------------------- */

/* Read like readv(2), and decrypt if the connection uses TLS. Call this only from `read`, and with
 * no empty element in `iov`.
 * @return the number of bytes; 0 if none are available now; -1 if the peer has closed the
 * connection or it has failed (conn->error is set) */
ssize_t net_read(struct net_conn *conn, const struct iovec *iov, int count);

/* True if TLS has buffered input. epoll does not report such input, so call net_read again. */
bool net_read_pending(const struct net_conn *conn);

/* Count a request, in `read`, of a kind that clients send without waiting for earlier responses.
 * While a connection sends a steady stream of them, it is read only every net_conf.gather_us. */
void net_conn_count_request(struct net_conn *conn);

/* Stop calling `read`, so that TCP holds back the peer. Sending continues.
 * @param close_on_eof  true: close the connection as soon as the peer closes its side, even if
 * input is unread; false: only if the socket fails. With conn->survives_reset, not even then: `read`
 * gets all that the peer had sent, and then the end of the input */
void net_pause_reading(struct net_conn *conn, bool close_on_eof);

/* End a pause. `read` is then called with the next flush, even if the socket is empty, for
 * input that is buffered. */
void net_resume_reading(struct net_conn *conn);

/* ---- tasks and time -------------------------------------------------------------------------- */

/* Run a task on the loop of `conn`. Tasks run in the order in which they were posted, and also if
 * the connection has closed. A task may be posted again once its `run` has been entered. If the
 * call can overlap with net_free, the caller needs a reference that the task does not release.
 * The connection must have a reference until the task runs.
 * @return false if the loop has stopped; the task will not run
 * @thread any */
bool net_post(struct net_conn *conn, struct net_task *task);

/* The size of a message up to which sending it costs less than waking the loop. */
enum { NET_GUEST_BYTES_MAX = 16 << 10 };

/* Become the guest of the loop of `conn`, to send one small message without waking the loop. This
 * succeeds only if the loop sleeps and measures no request time, and the connection is open and has
 * sent all its output. It never waits. Until net_leave, the calling thread counts as the loop's,
 * for this connection only. It must not block, because the loop waits for it. The caller needs a
 * reference to the connection, and at net_leave must hold no lock that `fill` or a mark takes.
 * @return false if the caller must use net_post instead
 * @thread any */
bool net_try_enter(struct net_conn *conn);

/* Send what the guest has scheduled, and give the loop back. Unlike other functions, this one runs
 * callbacks: `fill`, and the marks of what it sends. The loop is woken for all else, such as a full
 * socket, input that was resumed, an earlier timeout, or the end of the connection. */
void net_leave(struct net_conn *conn);

/* Run a task after the events and the posted tasks of this pass, but before the flush. A protocol
 * uses this to collect several responses into one message. */
void net_defer(struct net_conn *conn, struct net_task *task);

/* True if the calling thread is the loop of `conn`, or its guest. @thread any */
bool net_on_loop(const struct net_conn *conn);

/* The time of the host's monotonic clock at the start of this pass. */
uint64_t net_now_us(const struct net_conn *conn);

/* Have `check` called at `due_us`, or up to 50 ms later. The loop forgets all such times whenever
 * it checks, so `check` must return the ones that are still ahead. */
void net_check_at(struct net_conn *conn, uint64_t due_us);

/* ---- dialing --------------------------------------------------------------------------------- */

/* Create an outgoing connection to "host:port" or "[::1]:port". The caller initializes the
 * protocol's fields, and then calls net_dial_start, or net_conn_unref to give up.
 * @param timeout_ms  for the name lookup, the TCP connection and the TLS handshake together
 * @param urgent  see net_conf.urgent_loop
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_RESOURCE_EXHAUSTED (threads), STI_E_UNAVAILABLE (after
 * net_stop)
 * @thread any */
[[nodiscard]] int net_dial_new(struct net *net, const char *address, uint32_t timeout_ms,
                               bool urgent, struct net_conn **out, struct sti_err *err);

/* Hand the connection and the caller's reference to its loop. `open` follows, or only `closed` with
 * conn->error set. The connection uses TLS if net_conf.tls is set, unless TLS is optional and the
 * server responds without it.
 * @return false if the loop has stopped; the caller then keeps its reference
 * @thread any */
bool net_dial_start(struct net_conn *conn);

#endif /* STREAMIT_LIB_NET_NET_H */
