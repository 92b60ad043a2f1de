/* transport.h -- what the files of this folder share: the listener on gRPC's C core, and its calls.
 *
 * The services (../api) decide what a call does; this folder only carries its messages. A slot
 * (struct grpccore_call) is posted to gRPC and completes on a poller thread when a call arrives.
 * slot.c then posts the next slot, and passes the call to the services. Each of their operations
 * starts a gRPC batch (call.c), whose tag comes back on a poller thread. rpc_closed follows the
 * last tag.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_CORE_TRANSPORT_H
#define STREAMIT_TRANSPORT_GRPC_CORE_TRANSPORT_H

#include <grpc/grpc.h>

#include "../api/services.h"
#include "lib/tls/tls.h"
#include "streamit/plugin.h"

enum { GRPCCORE_ORDERS = 16, GRPCCORE_PEER_MAX = 127 };

struct grpccore_call;

/* The kinds of slots. Produce and Fetch have their own, which include the request message. */
enum grpccore_slot {
    GRPCCORE_SLOT_PRODUCE,
    GRPCCORE_SLOT_FETCH,
    GRPCCORE_SLOT_ANY,
    GRPCCORE_SLOTS
};

/* The method paths of the first two kinds. */
extern const char *const grpccore_paths[GRPCCORE_SLOT_ANY];

/* A tag, as grpc_completion_queue_next returns it. */
struct grpccore_tag {
    void (*fn)(struct grpccore_tag *tag, bool ok);
    struct grpccore_call *call;
};

struct grpccore_transport {
    struct rpc_api *api; /* first: see rpc_provides */
    const struct sti_host *host;
    const struct rpc_conf *conf;
    struct tls *tls;      /* NULL: off */
    uint64_t tls_version; /* version of the TLS files that gRPC uses */
    grpc_server *server;
    grpc_completion_queue *cq;
    void *registered[GRPCCORE_SLOTS];
    pthread_t pollers[RPC_POLLERS_MAX];
    unsigned poller_count;
    int port;
    /* poll_mu selects the thread that polls. One of `orders` is taken under it and held while a
     * produce call is handled, so the calls of a connection reach the services in their order. */
    pthread_mutex_t poll_mu, orders[GRPCCORE_ORDERS];
    atomic_bool stopping; /* post no slots */
    atomic_bool shut_down;
    struct grpccore_tag shutdown_tag; /* has no function; its arrival sets shut_down */
    bool shutdown_begun;              /* main thread */
    struct sti_metric *poller_events;
};

/* One call, or the slot that waits for one. */
struct grpccore_call {
    struct rpc_call rpc; /* first */
    struct grpccore_transport *t;
    enum grpccore_slot slot;
    struct grpccore_tag tag_new, tag_open, tag_close, tag_read, tag_send, tag_finish;
    grpc_call *call;
    gpr_timespec deadline;
    grpc_metadata_array metadata;
    grpc_call_details details;  /* of GRPCCORE_SLOT_ANY */
    grpc_byte_buffer *received; /* the message being read, or the one that came with the call */
    grpc_byte_buffer *sending, *last;
    int cancelled; /* an output that gRPC requires */

    pthread_mutex_t mu; /* protects the fields below, and the start of batches */
    unsigned pending;   /* batches in flight, plus 1 while it is in a poller's list */
    bool read_wanted;   /* the services asked for the message that came with the call */
    bool metadata_sent, finished;
    /* The batch that completes when the call ends; NULL: none yet. */
    const struct grpccore_tag *close_tag;
    bool gone;                        /* gRPC has reported the end of the call */
    bool closed;                      /* rpc_closed has been called */
    struct grpccore_call *later_next; /* in a poller's list */
};

/* ---- slot.c: slots and pollers ---- */
/* Post all slots. @thread main, after grpc_server_start */
[[nodiscard]] int grpccore_slots_post(struct grpccore_transport *t, struct sti_err *err);
/* A poller's body; returns when the queue is shut down and empty. */
void *grpccore_poller_main(void *transport);
bool grpccore_later(struct rpc_call *rpc);

/* ---- call.c: batches ---- */
extern const struct rpc_wire grpccore_wire;

struct grpccore_call *grpccore_call_new(struct grpccore_transport *t, enum grpccore_slot slot);
/* Free a slot for which no call arrived. */
void grpccore_call_free(struct grpccore_call *call);
/* Call this after grpccore_call_begin. It delivers the message that came with the call, if the
 * services asked for it. If the call is not finished yet, it asks gRPC to report its end. */
void grpccore_call_arrived(struct grpccore_call *call);
/* Decrease `pending`, and call rpc_closed if the call has ended and nothing else is pending. */
void grpccore_call_settle(struct grpccore_call *call);

/* ---- request.c ---- */
/* Write the client's address: "127.0.0.1:6083" or "[::1]:6083". */
void grpccore_peer_of(grpc_call *call, char out[GRPCCORE_PEER_MAX + 1]);
/* The id of the connection with this client address. */
uint64_t grpccore_connection_id(const struct grpccore_transport *t, const char *peer);
/* Pass a new call to the services. @return false if it was refused; the caller then frees it */
bool grpccore_call_begin(struct grpccore_call *call, const char *peer, uint64_t connection);

/* ---- secure.c ---- */
/* Create the credentials of the port. The caller releases them. */
grpc_server_credentials *grpccore_credentials(struct grpccore_transport *t);
/* Read the names in the client's certificate.
 * @return false: the name is invalid, and the call has been cancelled */
bool grpccore_certificate_names(const struct grpccore_call *call, const char *peer,
                                struct tls_names *out);

/* ---- core_log.c: the log of gRPC goes to the node's, while an instance is attached ---- */
void grpccore_log_attach(const struct grpccore_transport *t);
void grpccore_log_detach(const struct grpccore_transport *t);

/* ---- server.c: the gRPC server of one instance ---- */
[[nodiscard]] int grpccore_server_start(void *self, struct sti_err *err);
[[nodiscard]] int grpccore_server_stop(void *self, uint32_t deadline_ms, struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_GRPC_CORE_TRANSPORT_H */
