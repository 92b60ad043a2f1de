/* peer_grpc.h -- the configuration and the state of a peer_grpc instance. */
#ifndef PEER_GRPC_PEER_GRPC_H
#define PEER_GRPC_PEER_GRPC_H

#include "lib/http2/http2.h"
#include "lib/peer/core.h"
#include "lib/tls/tls.h"

enum { GRPCPEER_GATHERED_BYTES = 1 << 20 /* limit for combining frames in one message */ };

struct grpcpeer_conf {
    const char *host, *advertised_host;
    int64_t port, advertised_port, poller_threads;
    int64_t keepalive_ms, keepalive_timeout_ms;
    struct peerconn_conf peer;
    struct tls_conf tls;
};

struct grpcpeer_node {
    struct peerconn core; /* must be first */
    const struct grpcpeer_conf *conf;
    struct h2_conf h2_conf;
    struct h2 *h2; /* NULL: not started */
};

/* The callbacks for lib/peer and for lib/http2 (link.c). */
extern const struct peerconn_ops grpcpeer_ops;
extern const struct h2_events grpcpeer_events; /* `ctx` is the struct grpcpeer_node */

#endif /* PEER_GRPC_PEER_GRPC_H */
