/* streamit/transport.h -- interface "streamit.transport": the listeners for clients of one
 * protocol.
 *
 * A transport translates between a network protocol and calls of "streamit.gateway" or
 * "streamit.broker". It needs the broker, so it starts last. `start` returns when the transport
 * accepts connections, and reports each address with host->announce. A port that is taken gives
 * STI_E_IN_USE, and is named. `drain` stops accepting, answers waiting calls and lets calls in
 * flight finish; no new request reaches the broker afterwards. `stop` closes everything.
 *
 * Reloads. A transport with STI_PLUGIN_LIVE gets its socket from host->listen.
 *
 * Duties. A user of "streamit.broker" fills one complete struct sti_request for each call. Each
 * transport limits connections, frame sizes and bytes in flight; each limit has an option, a metric
 * and a test. A malformed message affects only its sender. Responses are in order if the protocol
 * requires it. Records are not copied, neither from the receive buffer nor to the socket.
 *
 * Clusters. Each node registers the advertised address of every listener under the instance's name,
 * which must therefore be the same on all nodes.
 *
 * Versions. The version of this interface covers this header. "streamit.broker" still has major 0,
 * so a later StreamIt may refuse a transport that uses it until it is rebuilt.
 *
 * Caveats. No thread that serves sockets may block on the broker.
 */
#ifndef STREAMIT_TRANSPORT_H
#define STREAMIT_TRANSPORT_H

#include "streamit/plugin.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_TRANSPORT_ID    "streamit.transport"
#define STI_TRANSPORT_MAJOR 1
#define STI_TRANSPORT_MINOR 1

/* What listeners offer their clients. */
#define STI_OFFERS_TLS          0x1u
#define STI_OFFERS_CERTIFICATES 0x2u /* clients can authenticate with one */

/* The address for clients. The strings are valid until stop. */
struct sti_endpoint {
    uint32_t struct_size;
    int32_t port;
    /* "": the host that a client has dialed on a standalone node, and the machine's name in a
     * cluster. */
    const char *host;
};

struct sti_transport {
    struct sti_iface iface; /* id STI_TRANSPORT_ID */

    /* Get the advertised address, which the broker registers after the start and each reload.
     * @return STI_OK, STI_E_PRECONDITION (not started) */
    int (*endpoint)(void *self, struct sti_endpoint *out, struct sti_err *err);
    /* Return what the listener offers its clients: STI_OFFERS_*. With it, the node checks that an
     * administrator can log in. It may be called at any time after `create`.
     * @thread main */
    uint32_t (*offers)(void *self);

    /* Optional, since 1.1: a disk hangs, and other nodes have taken over. Calls whose memory that
     * disk uses cannot complete. So close each connection whose read or write of records has waited
     * for `waited_ms`. With 0, close all connections, also those of a thread that hangs in a call.
     * The memory of each call must stay valid until its `done`. It must not block. Any thread. */
    void (*disconnect)(void *self, uint32_t waited_ms);
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_TRANSPORT_H */
