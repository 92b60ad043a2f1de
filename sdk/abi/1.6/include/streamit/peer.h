/* streamit/peer.h -- interface "streamit.peer": calls between the nodes of a cluster.
 *
 * Nodes exchange requests and responses as opaque bytes. One side registers a service by name; the
 * other connects to the node and calls a method of the service. The plugin does not depend on the
 * broker, so it can serve before the broker has started.
 *
 *     serve ---> (handler ---> respond)* ---> withdraw
 *     dial ---> (call ---> done)* ---> hang_up
 *
 * Connections. One dial is one connection. It connects at once, and reconnects with backoff and
 * jitter until hang_up. In a handshake both sides send their cluster id, node id, incarnation and
 * protocol version. Another cluster is refused with STI_E_PERMISSION_DENIED, an unexpected node
 * with STI_E_PRECONDITION, and an unknown protocol with STI_E_UNSUPPORTED. The message names both
 * sides. The dialer keeps trying, because the node at an address may change.
 *
 * Failures. A refused connection proves that no process listens at the address, and gives
 * STI_PEER_GONE within milliseconds. A host or network that does not respond proves nothing, and
 * gives STI_PEER_DOWN. A node that comes back with another incarnation has been restarted.
 *
 * Order. The handlers of one connection start one after the other, in the order of the calls, even
 * for different services. Responses may overtake each other. Calls of different connections have no
 * order. Open a second connection if heartbeats must not wait behind large messages.
 *
 * Loss. A call is delivered at most once and is never retried. STI_E_UNAVAILABLE and the refusals
 * above mean that nothing was sent. While the node is unreachable, calls fail at once. A call that
 * is made during a connection attempt waits for its result, at most until its timeout, and its
 * bytes are then dropped too. A broken connection fails every call in flight with
 * STI_E_CONNECTION_LOST. After that error, STI_E_TIMED_OUT or STI_E_CANCELLED, the outcome is
 * unknown. The other side is not notified of a timeout or a cancellation; its response is dropped.
 *
 * Timeouts. The timeout of a call starts again whenever a part of an incomplete response arrives on
 * its connection. So a large response on a slow link fails only if it stalls.
 *
 * Bytes. A slice with an owner is not copied: the plugin takes a reference, possibly for longer
 * than the call. Bytes without an owner are copied before the function returns. Either way the
 * caller may reuse its own memory at once. The slices that handlers and `done` receive have an
 * owner, so they can be kept. One slice pins its whole message, so copy what you keep for long. A
 * message may arrive in any number of slices, split anywhere.
 *
 * Limits. Each is an option of the plugin, and `info` returns them. message_bytes_max limits one
 * request or response. calls_max and bytes_max limit the requests in flight on one connection;
 * beyond them a call fails with STI_E_THROTTLED and nothing is sent. The serving side stops reading
 * while that much is waiting for responses.
 *
 * Threads. Any thread may call any function from `start` on. Handlers, `done` and `state` run on a
 * thread of the plugin, on the executor, or as urgent tasks (host->urgent). They run without a lock
 * and must not block. They may call every function except withdraw, hang_up and sever of their own
 * service or connection. withdraw and hang_up wait for callbacks, so urgent tasks must not call
 * them. `done` never runs inside `call`, but may run inside cancel, hang_up and sever. The `state`
 * callbacks of one connection never overlap.
 *
 * Shutdown. `drain` refuses new incoming and outgoing calls with STI_E_UNAVAILABLE. Before `stop`,
 * users hang up their connections, withdraw their services, and respond to the calls that they
 * hold. `stop` closes what is left, and fails if a call still has no response at its deadline.
 *
 * Uses. metadata_raft dials each voter. A heartbeat or AppendEntries is a call with a timeout below
 * the election timeout, and several can be in flight. replication_isr has its own connection to
 * each leader. Its fetch waits at the leader until there are records, which are sent without a
 * copy. The controller and the group coordinators make small calls. Clients never use this
 * interface. peer_sim delivers within one process, with seeded delays and cuts, on the host's
 * clock.
 *
 * Tests. `streamit-conform FILE.so` tests these rules; peer_sim and peer_grpc pass.
 *
 * Caveats. Unless `info` reports `authenticated`, the listener must be reachable only from the
 * cluster's own network. A firewall must drop packets rather than reject them, or a live node looks
 * GONE. Callers must split transfers that exceed message_bytes_max. If a handler never responds,
 * its caller waits until the timeout, or indefinitely without one.
 */
#ifndef STREAMIT_PEER_H
#define STREAMIT_PEER_H

#include "streamit/plugin.h"
#include "streamit/slice.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_PEER_ID    "streamit.peer"
#define STI_PEER_MAJOR 1
#define STI_PEER_MINOR 1

#define STI_PEER_REMOTE 0x1u /* reaches other processes, by "host:port" */

#define STI_PEER_NAME_MAX  63u /* length of a service or method name: printable ASCII, not empty */
#define STI_PEER_SLICE_MAX 1024u /* slices of one request or response */

struct sti_peer_connection; /* defined by the plugin */

/* ---- serving */

/* An incoming call. The plugin owns it, and it is valid until respond. */
struct sti_peer_incoming {
    uint32_t struct_size;
    int32_t from_node;
    const char *service, *method;
    const struct sti_slice *request; /* valid until respond, or as long as a reference is held */
    uint32_t request_count;
    uint32_t timeout_ms; /* the caller's timeout; 0: none */
    /* The limit of the response: the smaller message_bytes_max of both nodes. */
    uint64_t response_bytes_max;
    void *user; /* for the handler */
};

/* One service. The struct is borrowed for the call of serve; the name is copied. */
struct sti_peer_service {
    uint32_t struct_size;
    uint32_t reserved;
    const char *name; /* "raft", "replica" */
    /* Takes a call, which must be answered with respond, exactly once: now or later, on any thread.
     */
    void (*handle)(void *ctx, struct sti_peer_incoming *incoming);
    void *ctx;
};

/* ---- calling */

enum sti_peer_state {
    STI_PEER_DOWN = 0, /* not connected; the other process may be alive */
    STI_PEER_UP = 1,
    STI_PEER_GONE = 2 /* DOWN, and the address refuses connections: no process listens there */
};

/* A change of a connection's state. It is valid until `state` returns. */
struct sti_peer_event {
    uint32_t struct_size;
    int32_t state;   /* enum sti_peer_state */
    int32_t node_id; /* UP: the id of the other node */
    uint32_t reserved;
    uint64_t incarnation;      /* UP: of its process, see struct sti_node */
    const struct sti_err *err; /* DOWN, GONE: the reason */
};

/* The connection carries heartbeats or votes, and no records. Both nodes should serve it on a
 * thread that other connections cannot delay. A plugin may ignore this flag. */
#define STI_PEER_DIAL_URGENT 0x1u

/* A node to connect to. Borrowed for the call of dial; the strings are copied. */
struct sti_peer_dial {
    uint32_t struct_size;
    int32_t node_id;     /* the expected node; -1: any */
    const char *address; /* "host:port", or what the other side's `info` says */
    /* Called when the connection comes up or goes down, and after each failed attempt. May be NULL.
     */
    void (*state)(void *ctx, struct sti_peer_connection *connection,
                  const struct sti_peer_event *event);
    void *ctx;
    uint64_t flags; /* STI_PEER_DIAL_*. Since 1.1: a plugin checks struct_size first */
};

/* A call to make. Caller's memory until done. */
struct sti_peer_call {
    uint32_t struct_size;
    uint32_t timeout_ms; /* 0: no limit */
    const char *service; /* borrowed until call returns, as are method and the array of slices */
    const char *method;
    const struct sti_slice *request;  /* see "Bytes" above */
    uint32_t request_count;           /* at most STI_PEER_SLICE_MAX */
    uint32_t response_count;          /* out */
    const struct sti_slice *response; /* out: valid until done returns, or as long as a reference is
                                         held; empty unless the status is STI_OK */
    /* status: STI_OK or what the handler answered; STI_E_TIMED_OUT; STI_E_CONNECTION_LOST;
     * STI_E_CANCELLED; STI_E_UNAVAILABLE (not connected, no such service, or the node is draining:
     * nothing was done); STI_E_MESSAGE_TOO_LARGE (the answer); STI_E_PERMISSION_DENIED,
     * STI_E_PRECONDITION or STI_E_UNSUPPORTED (refused by the other side, see "Connections"). The
     * callback may free the call or make it again. */
    void (*done)(struct sti_peer_call *call, int status, const struct sti_err *err);
    void *user;
};

/* The address and the limits of this side. The string is valid until destroy. */
struct sti_peer_info {
    uint32_t struct_size;
    uint32_t calls_max;
    const char *address;
    uint64_t message_bytes_max, bytes_max;
    /* Every other node must prove its node id. */
    bool authenticated;
    /* Since 1.1; write it only if struct_size includes it. The threads that share the connections.
     * A caller needs this many connections to use them all. 0: one. */
    uint64_t threads;
};

struct sti_peer {
    struct sti_iface iface; /* id STI_PEER_ID */

    /* Register a service. @return STI_OK, STI_E_ALREADY_EXISTS, STI_E_INVALID_ARGUMENT (its name),
     * STI_E_NO_MEMORY */
    int (*serve)(void *self, const struct sti_peer_service *service, struct sti_err *err);
    /* Unregister a service. After this returns, its handler no longer runs. Calls that the handler
     * has received still need a response. @return STI_OK, STI_E_NOT_FOUND */
    int (*withdraw)(void *self, const char *service, struct sti_err *err);
    /* Respond to a call, exactly once; `incoming` is invalid afterwards. An error is sent with the
     * message of `err`, which may be NULL, and without slices. The slices are borrowed for the
     * call; see "Bytes" above. A response that exceeds message_bytes_max or STI_PEER_SLICE_MAX
     * becomes STI_E_MESSAGE_TOO_LARGE. */
    void (*respond)(struct sti_peer_incoming *incoming, int status, const struct sti_err *err,
                    const struct sti_slice *response, uint32_t response_count);
    /* Connect to a node. @return STI_OK, STI_E_INVALID_ARGUMENT (the address), STI_E_NO_MEMORY,
     * STI_E_RESOURCE_EXHAUSTED (a limit of the plugin), STI_E_UNAVAILABLE (draining) */
    int (*dial)(void *self, const struct sti_peer_dial *args, struct sti_peer_connection **out,
                struct sti_err *err);
    /* Make a call.
     * @return STI_OK: done runs exactly once. After an error it never runs, and nothing was sent:
     * STI_E_UNAVAILABLE, STI_E_PERMISSION_DENIED, STI_E_PRECONDITION or STI_E_UNSUPPORTED (the
     * result of the last connection attempt, or draining), STI_E_THROTTLED,
     * STI_E_MESSAGE_TOO_LARGE, STI_E_INVALID_ARGUMENT (a name, or too many slices), STI_E_NO_MEMORY
     */
    int (*call)(struct sti_peer_connection *connection, struct sti_peer_call *call,
                struct sti_err *err);
    /* Cancel a call.
     * @return true: its done runs, or has run, with STI_E_CANCELLED; false: it had already ended */
    bool (*cancel)(struct sti_peer_connection *connection, const struct sti_peer_call *call);
    /* Break the connection and connect again, for a failure detector that notices a failure before
     * the socket does. Calls in flight fail with STI_E_CONNECTION_LOST. If the connection is
     * waiting for its next attempt, the attempt starts at once. */
    void (*sever)(struct sti_peer_connection *connection);
    /* Close the connection, and fail the calls in flight with STI_E_CANCELLED. After this returns,
     * no callback of the connection runs, and `connection` is invalid. */
    void (*hang_up)(struct sti_peer_connection *connection);
    /* Get the address and the limits. @return STI_OK, STI_E_PRECONDITION (not started) */
    int (*info)(void *self, struct sti_peer_info *out, struct sti_err *err);
};

/* The vtable behind a binding. */
static inline const struct sti_peer *sti_peer_of(const struct sti_binding *binding)
{
    return (const struct sti_peer *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_PEER_H */
