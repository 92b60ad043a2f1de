/* net_internal.h -- the structs and functions that the files of lib/net share.
 *
 * A function runs on the thread of its loop, unless it is tagged `@thread any`.
 */
#ifndef STREAMIT_LIB_NET_NET_INTERNAL_H
#define STREAMIT_LIB_NET_NET_INTERNAL_H

#include <netinet/in.h>
#include <pthread.h>

#include "buffer_pool.h"
#include "lib/base/listen.h"
#include "lib/limits/trusted_addresses.h"
#include "lib/tls/tls.h"
#include "net.h"
#include "output.h"
#include "streamit/minmax.h"

enum { POOL_CLASSES = 64, NETWORK_QUEUES = 64, ADDRESS_BUCKETS = 256 };

/* The addresses of some networks, on one loop, that have a TLS handshake which can continue. */
struct net_networks {
    struct list_node node; /* in loop->handshakes, while `addresses` is not empty */
    struct list addresses; /* struct net_handshakes, in the order of their turns */
};

/* The connections of one address, on one loop, that have not authenticated. */
struct net_handshakes {
    uint32_t unauthenticated;      /* their number */
    struct list conns;             /* those whose TLS handshake can continue */
    struct net_networks *networks; /* has `node`, while `conns` is not empty */
    struct list_node node;
};

/* The connections from one IP address. Guarded by net->mu, except for `loops`. */
struct net_address {
    struct net_address *next; /* in its bucket */
    uint64_t hash;
    uint32_t count;
    struct net_handshakes loops[]; /* one for each loop, which only that loop uses */
};

union net_sockaddr {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6; /* has its port at the same position as v4 */
};

/* Large buffers that are kept for reuse, by size class. */
struct net_pool {
    pthread_mutex_t mu; /* guards `classes` */
    struct net_pool_class {
        struct net_buffer *first;
        uint32_t count, count_min; /* count_min: the lowest count since the last trim */
    } classes[POOL_CLASSES];
    atomic_uint_fast64_t bytes, trimmed_us;
};

struct net {
    const struct sti_host *host;
    struct net_conf conf;
    const struct net_protocol *protocol;
    void *ctx;
    struct net_pool pool;
    struct net_loop *loops;
    int listeners[LISTEN_SOCKETS_MAX]; /* -1: none. The first loop accepts */
    atomic_bool handing_over;          /* the first loop must close `listeners` */
    int spare_fd;     /* closed when accept needs a descriptor and the process has none left */
    atomic_uint refs; /* one for the user, and one for each connection and name lookup */
    atomic_uint next_loop;
    atomic_uint_fast64_t next_id;
    atomic_uint_fast64_t held_bytes, funded_buffers, waiters, oversized_waiters;
    atomic_bool has_oversized; /* an oversized buffer is funded */
    atomic_uint_fast64_t connections, refused, refused_address, evicted, stalled;
    atomic_uint_fast64_t file_copy_bytes;  /* small pieces of files that wait to be sent */
    atomic_uint_fast64_t searches_paid_us; /* the end of the debt for evictions */
    pthread_mutex_t mu;                    /* guards the fields below */
    pthread_cond_t cond;                   /* signalled when `running` falls */
    bool started, stopped;
    unsigned threads, running; /* threads that were started; those that have not ended */
    struct net_address *addresses[ADDRESS_BUCKETS];
    struct trusted_addresses known;
    struct list names; /* of resolver.c, the least recently used first */
    unsigned name_count;
    unsigned saturated_loops;
};

/* What another thread can request of a loop's next pass, as bits. */
enum net_signal {
    SIGNAL_EVICT = 1,    /* close an idle connection */
    SIGNAL_RECLAIM = 2,  /* call `reclaim` */
    SIGNAL_URGENT = 4,   /* the argument of `reclaim` */
    SIGNAL_BUDGET = 8,   /* memory was released: try to fund the waiting buffers */
    SIGNAL_RESOLVED = 16 /* a name lookup has ended */
};

enum net_stop { STOP_NONE, STOP_DRAIN, STOP_ABORT };

/* A range of a file that the executor reads into the page cache for a loop. */
struct net_load {
    struct sti_task task;
    struct net_task done;
    struct net_conn *conn; /* holds a reference; NULL while no load runs */
    int fd;                /* a duplicate, because the connection may release the file meanwhile */
    int error;             /* the result: 0 or an errno */
    uint64_t pos, len;
};

/* The latest measurement of a loop's thread. */
struct net_cpu {
    struct sti_metric *gauge;
    uint64_t at_us, cpu_us; /* when it was taken, and the CPU time of the thread until then */
    uint64_t percent;       /* of a core, since the measurement before */
};

struct net_loop {
    struct net *net;
    unsigned index;
    pthread_t thread;
    int epoll_fd, wake_fd;
    _Atomic(struct net_task *) posted; /* newest first */
    atomic_bool sleeping;
    atomic_uint signals;       /* enum net_signal */
    atomic_uint conn_count;    /* the length of `conns` */
    atomic_uint assigned;      /* conn_count, plus the connections that are on their way here */
    atomic_int stop_requested; /* enum net_stop */
    pthread_mutex_t guest_mu;  /* held from net_try_enter to net_leave */
    /* Only the loop's thread uses the fields below, or its guest while it sleeps. */
    struct net_loop *guest_home; /* net_current_loop of the guest, before it entered */
    uint64_t sleeps_until_us;    /* when the thread wakes up if no event arrives */
    int stop_phase;              /* the last value of stop_requested that the loop has acted on */
    bool accept_paused;          /* epoll ignores the listener until the next check */
    uint64_t now_us;
    uint64_t check_us;  /* the earliest time at which a timeout can expire */
    uint64_t rested_us; /* a new timeout causes no check before this time */
    struct net_task *deferred, **deferred_end;
    struct net_output *spare_out;
    struct net_load load;
    struct net_cpu cpu;
    struct list cold_outputs; /* struct net_output that wait for `load`, in order of arrival */
    struct list conns;
    struct list unused, idle; /* connections that never had a request; that have none now */
    struct list flushes;      /* connections that may have something to send */
    struct list handshakes;   /* struct net_networks, in the order of their turns */
    struct list closed;       /* connections that an event of this pass may still point to */
    struct list waiters;      /* struct net_waiter, in order of arrival */
    struct list gathering;    /* connections in a pause of read_coalescing.c */

    struct list
        unauthenticated; /* accepted connections that have not authenticated, the oldest first */
    uint64_t unauthenticated_count;
    uint32_t searches_skipped; /* how many more evictions do not search for a greedy user */
    uint64_t make_room_us;     /* the next time for net_accept_make_room */

    struct net_networks networks[NETWORK_QUEUES], known_addresses;
    struct net_handshakes refused_handshakes; /* of connections that count for no address */

    bool measures; /* in this pass, the broker has a quota of request time */
};

/* ---- net.c ----------------------------------------------------------------------------------- */

/* Start the threads, unless they run already.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_UNAVAILABLE (after net_stop)
 * @thread any */
[[nodiscard]] int net_start(struct net *net, struct sti_err *err);
/* Drop a reference; the last one frees the memory. @thread any */
void net_unref(struct net *net);

/* ---- loop.c ---------------------------------------------------------------------------------- */

/* The loop that the calling thread runs, or NULL. */
extern _Thread_local struct net_loop *net_current_loop;

/* The function of a loop's thread. */
void *net_loop_main(void *arg);
/* Wait for events and handle them once. The fuzzer calls this instead of starting a thread. */
void net_loop_pass(struct net_loop *loop);
/* Interrupt the loop's epoll_wait. Makes no system call if the loop is awake. @thread any */
void net_loop_wake(struct net_loop *loop);
/* Send signals to all loops but `except`, which may be NULL. @thread any */
void net_signal(struct net *net, const struct net_loop *except, unsigned signals);

/* ---- connection.c ---------------------------------------------------------------------------- */

/* The loop with the fewest connections, other than the urgent one. @thread any */
struct net_loop *net_emptiest_loop(struct net *net);
/* Assign a connection that is in no list of a loop. @thread any */
void net_conn_set_loop(struct net_conn *conn, struct net_loop *loop);
/* Allocate a connection for the urgent loop, or else the emptiest.
 * @thread any */
struct net_conn *net_conn_new(struct net *net, int fd);
/* Call epoll_ctl for the socket. @return false on failure; conn->error is set */
bool net_conn_watch(struct net_conn *conn, int op, uint32_t events);
/* Remove a socket from the epoll set of its loop, and close it. A negative `fd` is ignored.
 * Closing alone does not end the events while the socket has another descriptor: a child process
 * has one of every socket for a moment, and a listener is shared during a reload. */
void net_socket_close(struct net_loop *loop, int fd);
/* Hand an established connection to the protocol, or close it if that fails. */
void net_conn_open(struct net_conn *conn);
/* False if the connection is paused or muted, or is refused and has sent all that it may. */
bool net_conn_may_read(const struct net_conn *conn);
/* Handle epoll events of an open connection. */
void net_conn_event(struct net_conn *conn, uint32_t events);
/* Read if `resumed` is set, and send. Then close the connection, or update its epoll events. */
void net_conn_flush(struct net_conn *conn);
/* The part of a flush that a guest may do: send. Anything else stays scheduled for the loop. */
void net_conn_send(struct net_conn *conn);
/* Check all timeouts of the connection. @return the time of the next check */
uint64_t net_conn_check(struct net_conn *conn);
/* Call `abort`, flush the connection and close it. */
void net_conn_abort(struct net_conn *conn, enum net_abort reason);
/* Close the connection before returning. Never call this from a callback of the protocol.
 * @param error  for conn->error, or NULL */
void net_conn_close_now(struct net_conn *conn, const char *error);

/* ---- accept.c -------------------------------------------------------------------------------- */

/* Accept the connections that are waiting, up to a limit. */
void net_accept(struct net_loop *loop);
/* The task that adds an accepted connection to its loop. */
void net_accept_admit(struct net_task *task);
/* Carry out net_conn_move. @return true if the caller must not use the connection any more */
bool net_accept_move(struct net_conn *conn);
/* Evict connections if this listener is the reason why all listeners together have too many. */
void net_accept_make_room(struct net_loop *loop);
/* Stop or continue watching the listener. */
void net_accept_pause(struct net_loop *loop, bool paused);
/* Close the connection that has been idle for the longest time. @return false if none is idle */
bool net_evict_idle(struct net_loop *loop);
/* Note that a connection has authenticated as `user`, which is a hash. With 0 it has no user, but
 * counts as authenticated too. Only the first call has an effect. */
void net_unauthenticated_leave(struct net_conn *conn, uint64_t user);
/* The peer has shown the certificate of `user`, so its address is known. If the protocol
 * authenticates, it stays unauthenticated until net_conn_set_client: no user would count it
 * before. */
void net_unauthenticated_certified(struct net_conn *conn, uint64_t user);
/* The part of the connection's address, or of refused connections, that belongs to its loop. */
static inline struct net_handshakes *net_handshakes_of(const struct net_conn *conn)
{
    return conn->address != NULL ? &conn->address->loops[conn->loop_index]
                                 : &conn->loop->refused_handshakes;
}
/* Remove the connection from the count of its address. */
void net_address_leave(struct net_conn *conn);

/* ---- read_coalescing.c ----------------------------------------------------------------------- */

/* Call these around a turn of an open connection. The second one may start a pause. */
void net_gather_turn_begin(struct net_conn *conn);
void net_gather_turn_end(struct net_conn *conn);
/* Check the pause of a connection, which may extend it. @return true if a turn is due */
bool net_gather_is_over(struct net_conn *conn);

/* ---- saturation.c ---------------------------------------------------------------------------- */

enum { NET_CPU_PERIOD_US = 5000000 };

/* Register the metric of a loop, before its thread starts. @thread any */
void net_cpu_init(struct net_loop *loop);
/* Publish the usage since the previous call. @param cpu_us  the total CPU time of the thread */
void net_cpu_update(struct net_loop *loop, uint64_t cpu_us);
/* Withdraw what was published, because the thread ends. */
void net_cpu_fini(struct net_loop *loop);

/* ---- handshake.c ----------------------------------------------------------------------------- */

/* Start TLS on a connected socket, or close the connection if that fails. */
void net_handshake_begin(struct net_conn *conn);
/* Handle an epoll event of a connection in its handshake. */
void net_handshake_event(struct net_conn *conn);
/* Remove the connection from the queue, if it is there. Call this before net_address_leave. */
void net_handshake_dequeue(struct net_conn *conn);
/* Run a few steps of the queued handshakes. */
void net_handshakes_run(struct net_loop *loop);
/* Close an accepted connection after handshake_ms. @return the time of the next check */
uint64_t net_handshake_check(struct net_conn *conn);

/* ---- dial.c ---------------------------------------------------------------------------------- */

/* Handle the result of a non-blocking connect. */
void net_dial_event(struct net_conn *conn);
/* Connect to the same address again, without TLS. */
void net_dial_plain(struct net_conn *conn);
/* Continue after a name lookup, or close the connection after its connect timeout.
 * @return the time of the next check */
uint64_t net_dial_check(struct net_conn *conn);
/* Free conn->dial, if there is one. */
void net_dial_free(struct net_conn *conn);

/* ---- output.c -------------------------------------------------------------------------------- */

/* Call `fill` and send, several times if there is more. @return false if the connection must close:
 * it has failed, or its last output has been sent */
bool net_out_flush(struct net_conn *conn);
/* Drop the output of a closed connection, and complete its marks. */
void net_out_discard(struct net_conn *conn);

/* ---- buffer_pool.c --------------------------------------------------------------------------- */

/* Fund and resume the waiting buffers that fit now. */
void net_budget_resume(struct net_loop *loop);
/* Unmap the buffers that were not needed in the last second, or all of them. @thread any */
void net_pool_trim(struct net_pool *pool, uint64_t now_us, bool all);

#endif /* STREAMIT_LIB_NET_NET_INTERNAL_H */
