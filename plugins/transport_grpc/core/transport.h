/* transport.h -- what the files of this folder share: the listener on gRPC core, and its calls.
 *
 * The services (../api) decide what is done with a call; here it is received and
 * answered. A posted slot (struct tgr_call) completes on a poller thread -> slot.c posts the next
 * one and tells the services of the call -> what they ask for starts a batch (call.c) -> its tag
 * comes back on a poller thread, which tells the services -> after the last tag comes gsv_closed.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_CORE_TRANSPORT_H
#define STREAMIT_TRANSPORT_GRPC_CORE_TRANSPORT_H

#include <grpc/grpc.h>

#include "../api/services.h"
#include "lib/tls/tls.h"
#include "streamit/plugin.h"

enum { TGR_ORDERS = 16, TGR_PEER_MAX = 127 };

struct tgr_call;

/* Slots that are posted for one method each, with its request message, and for all the others. */
enum tgr_slot { TGR_SLOT_PRODUCE, TGR_SLOT_FETCH, TGR_SLOT_ANY, TGR_SLOTS };

/* The methods of the first two. */
extern const char *const tgr_paths[TGR_SLOT_ANY];

/* What grpc_completion_queue_next gives back. */
struct tgr_tag {
    void (*fn)(struct tgr_tag *tag, bool ok);
    struct tgr_call *call;
};

struct tgr_transport {
    struct gsv *gsv; /* first: see gsv_provides */
    const struct sti_host *host;
    const struct gsv_conf *conf;
    struct tls *tls;      /* NULL: off */
    uint64_t tls_version; /* of the files that gRPC has */
    grpc_server *server;
    grpc_completion_queue *cq;
    void *registered[TGR_SLOTS];
    pthread_t pollers[GSV_POLLERS_MAX];
    unsigned poller_count;
    int port;
    /* Who polls; before one of `orders`, which are taken under it and held while produce calls of
     * some connections are handled: they reach the services in the order of their arrival. */
    pthread_mutex_t poll_mu, orders[TGR_ORDERS];
    atomic_bool stopping; /* post no slots */
    atomic_bool shut_down;
    struct tgr_tag shutdown_tag; /* without a function: sets shut_down */
    bool shutdown_begun;         /* main thread */
    struct sti_metric *poller_events;
};

/* One call, or the slot that waits for one. */
struct tgr_call {
    struct gsv_rpc rpc; /* first */
    struct tgr_transport *t;
    enum tgr_slot slot;
    struct tgr_tag tag_new, tag_open, tag_close, tag_read, tag_send, tag_finish;
    grpc_call *call;
    gpr_timespec deadline;
    grpc_metadata_array metadata;
    grpc_call_details details;  /* of TGR_SLOT_ANY */
    grpc_byte_buffer *received; /* the message under way, or the one that came with the call */
    grpc_byte_buffer *sending, *last;
    int cancelled; /* gRPC wants a place for it */

    pthread_mutex_t mu; /* what follows, and the start of batches */
    unsigned pending;   /* batches under way, and a place on a poller's list */
    bool read_wanted;   /* of the message that came with the call */
    bool metadata_sent, finished;
    const struct tgr_tag *close_tag; /* of the batch that ends with the call; NULL: none yet */
    bool gone;                       /* gRPC has said that the call has ended */
    bool closed;                     /* the services have been told */
    struct tgr_call *later_next;     /* of a poller */
};

/* ---- slot.c: slots and pollers ---- */
/* Post all slots. @thread main, after grpc_server_start */
int tgr_slots_post(struct tgr_transport *t, struct sti_err *err);
/* A poller's body; returns when the queue is shut down and empty. */
void *tgr_poller_main(void *transport);
bool tgr_later(struct gsv_rpc *rpc);

/* ---- call.c: batches ---- */
extern const struct gsv_wire tgr_wire;

struct tgr_call *tgr_call_new(struct tgr_transport *t, enum tgr_slot slot);
/* Of a slot that no call came for. */
void tgr_call_free(struct tgr_call *call);
/* Behind tgr_call_begin: give the services the message that came with the call, if they want it,
 * and have gRPC tell when the call ends, if it is not answered yet. */
void tgr_call_arrived(struct tgr_call *call);
/* One thing less is under way: tell the services of the end, if this was the last. */
void tgr_call_settle(struct tgr_call *call);

/* ---- request.c ---- */
/* "127.0.0.1:6083", "[::1]:6083" */
void tgr_peer_of(grpc_call *call, char out[TGR_PEER_MAX + 1]);
/* The number of a connection. */
uint64_t tgr_connection_id(const struct tgr_transport *t, const char *peer);
/* Tell the services of the call. @return false: it is refused; free it */
bool tgr_call_begin(struct tgr_call *call, const char *peer, uint64_t connection);

/* ---- secure.c ---- */
/* For the port; the caller releases them. */
grpc_server_credentials *tgr_credentials(struct tgr_transport *t);
/* The name in the client's certificate; "": it has no certificate.
 * @return false: the name is invalid, and the call has been cancelled */
bool tgr_certificate_name(const struct tgr_call *call, const char *peer,
                          char out[TLS_NAME_MAX + 1]);

/* ---- core_log.c: the log of gRPC goes to the node's, while an instance is attached ---- */
void tgr_log_attach(const struct tgr_transport *t);
void tgr_log_detach(const struct tgr_transport *t);

/* ---- server.c: the gRPC server of one instance ---- */
int tgr_server_start(void *self, struct sti_err *err);
int tgr_server_stop(void *self, uint32_t deadline_ms, struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_GRPC_CORE_TRANSPORT_H */
