/* rpc.h -- what the files of this folder share: the services of a listener, their methods, and the
 * helpers for a call.
 *
 * How a call is served: gsv_begin fills the request context and admits it -> its message arrives
 * and the method's `handle` decodes it and calls the broker -> the broker's `done`, on any thread,
 * encodes the answer and finishes the call -> gsv_closed, and the last reference frees it.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_RPC_H
#define STREAMIT_TRANSPORT_GRPC_API_RPC_H

#include <protobuf-c/protobuf-c.h>

#include "services.h"
#include "streamit/broker.h"
#include "streamit/engine.h"

#define GSV_SHARDS        16u
#define GSV_CODES         45u /* STI_STATUS_LIST and OK */
#define GSV_CLIENT_ID_MAX 255u
#define GSV_HOST_SIZE     256u /* of the host of an address, with its end */
#define GSV_TRACE_ID_MAX  127u

/* Records of more bytes than this are encoded and decoded by the executor, not by a thread of the
 * transport; compressed ones are decoded there in any case. */
#define GSV_INLINE_BYTES (32u << 10)
/* Compressed requests that are checked at a time. Each may need STI_BATCH_INFLATED_MAX bytes. */
#define GSV_INFLATING_MAX 4u

/* Calls that need no credentials: bytes and fields of a message, and on a node with authentication
 * the part of calls_in_flight_max that all of them together may use. */
enum { GSV_PUBLIC_BYTES_MAX = 4096, GSV_PUBLIC_FIELDS_MAX = 32, GSV_PUBLIC_CALLS_PART = 16 };

/* How long a call lasts. */
enum gsv_kind {
    GSV_UNARY,
    GSV_RECORD_STREAM, /* its latency is that of each message, and drain ends it */
    GSV_LONG_STREAM    /* as long as the client likes; drain leaves it open */
};

struct gsv_method {
    const char *path;  /* "/streamit.v1.StreamIt/Produce" */
    const char *label; /* of metrics */
    enum gsv_kind kind;
    bool payload; /* `handle` runs with the request message, else at once */
    bool changes; /* the broker may have changed something before it answers */
    bool broker;  /* needs the broker: authenticated, and refused while draining */
    int access;   /* for gsv_access_handle: enum sti_access_operation */
    /* Takes over a reference. */
    void (*handle)(struct gsv_rpc *rpc);
    /* What happens later, each NULL where it does not matter. `received` takes rpc->payload over.
     */
    void (*received)(struct gsv_rpc *rpc);
    void (*sent)(struct gsv_rpc *rpc);
    void (*closed)(struct gsv_rpc *rpc);
    void (*drain)(struct gsv_rpc *rpc); /* of a parked call */
};

enum { GSV_METHODS = 35 };
extern const struct gsv_method gsv_methods[GSV_METHODS];

/* Figures of one method. `requests` are registered when a code is first met. */
struct gsv_method_metrics {
    struct sti_metric *_Atomic requests[GSV_CODES];
    struct sti_metric *received_bytes, *sent_bytes;
    struct sti_metric *received_messages, *sent_messages; /* of record streams; else NULL */
    struct sti_metric *open;                              /* of streams; else NULL */
    struct sti_histogram *latency_us, *send_us;
};

/* Calls of some connections: those that wait for data, and produce calls on their way to the
 * broker. */
struct gsv_shard {
    pthread_mutex_t mu;
    struct gsv_rpc *parked;                  /* doubly linked through park_prev, park_next */
    struct gsv_rpc *holders;                 /* through lane_next: see connection_order.c */
    struct gsv_rpc *queue_head, *queue_tail; /* through lane_next */
    atomic_uint holder_count;
    struct gsv_member *members; /* answered, and expected to call again: groups.c; oldest first */
    uint32_t member_count;
};

/* Tasks that take turns: produce.h. */
struct gsv_inflating {
    pthread_mutex_t mu;
    struct sti_task *head, *tail; /* wait. @locks mu */
    uint32_t running;             /* @locks mu */
};

#define GSV_LABELS_MAX 192

struct gsv {
    const struct sti_host *host;
    const struct gsv_conf *conf;
    const struct gsv_wire *wire;
    struct sti_binding broker;
    char advertised_host[GSV_HOST_SIZE];
    atomic_int advertised_port; /* 0: it does not listen yet */
    bool advertise_dialed;      /* clients that ask are told the address that they dialed */

    uint64_t trace_random; /* first half of the trace ids that are made here */
    _Atomic uint64_t trace_number;
    atomic_bool draining; /* answer broker calls with UNAVAILABLE */
    atomic_bool ended;    /* end every stream */
    atomic_uint active;   /* calls under way */
    atomic_uint streams;  /* of them: health watches and reflection streams */
    struct gsv_inflating inflating;
    pthread_mutex_t wait_mu;
    pthread_cond_t wait_cond; /* active fell */
    atomic_bool waiting;      /* somebody waits on wait_cond */

    bool auth;                 /* the node has an auth plugin. Constant from gsv_start on */
    struct sti_timer sweep;    /* looks for parked calls whose credentials have ended */
    struct sti_work *sweeping; /* counts that timer */

    struct gsv_shard shards[GSV_SHARDS];
    struct net_shares shares;
    struct gsv_watch_list *watches;

    char labels[GSV_LABELS_MAX]; /* of metrics: the listener */
    struct gsv_method_metrics metrics[GSV_METHODS];
    struct sti_metric *calls_in_flight, *malformed, *stream_requests, *copied_bytes, *unread_bytes;
    struct sti_metric *refused_calls, *refused_waits, *refused_bytes; /* beyond a client's share */
};

/* ---- rpc.c: the call object ---- */
void gsv_rpc_ref(struct gsv_rpc *rpc);
void gsv_rpc_unref(struct gsv_rpc *rpc);
/* End the call, with the gRPC status of `code`, "CODE: sentence" and the trailer streamit-error-bin
 * unless it is STI_OK. Exactly once per call. Any thread. */
void gsv_rpc_finish(struct gsv_rpc *rpc, int code, const struct sti_err *err);
/* The same with NO_MEMORY. */
void gsv_rpc_no_memory(struct gsv_rpc *rpc);
/* End the call with its answer. Takes over the references of the slices. */
void gsv_rpc_answer(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count);
void gsv_rpc_reply(struct gsv_rpc *rpc, const ProtobufCMessage *message);
/* Have a long answer count as unread until the client has read it.
 * @return STI_OK, STI_E_THROTTLED (the client has read too little of others) */
int gsv_rpc_take(struct gsv_rpc *rpc, const ProtobufCMessage *message, struct sti_err *err);
/* End the call now, whatever is on its way. */
void gsv_rpc_cut(struct gsv_rpc *rpc, int code, const struct sti_err *err);
/* End a stream and drop its reference; only the first time. When its client has gone it counts as
 * CANCELLED. */
void gsv_stream_end(struct gsv_rpc *rpc, int code, const struct sti_err *err);
/* Send a message of a stream. Takes over the references of the slices. @return as wire->send */
int gsv_rpc_send(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count);
/* One message as one slice in the arena. @return false: no memory */
bool gsv_pack(struct net_arena *arena, const ProtobufCMessage *message, struct sti_slice *out);
/* A payload as a message, both in memory of the arena or of the payload.
 * @return NULL: it is not valid, see err */
void *gsv_unpack(struct net_arena *arena, const struct gsv_payload *payload,
                 const ProtobufCMessageDescriptor *type, struct sti_err *err);
/* The request of a call; answers it itself when it is not valid. */
void *gsv_rpc_unpack(struct gsv_rpc *rpc, const ProtobufCMessageDescriptor *type);
/* The bytes of a message. */
static inline const struct sti_slice *gsv_payload_slices(const struct gsv_payload *payload)
{
    return payload->scattered != NULL ? payload->scattered : &payload->whole;
}
void gsv_payload_release(struct gsv_payload *payload);

/* ---- context.c: who asks ---- */
/* @return false: no memory */
bool gsv_context_fill(struct gsv_rpc *rpc, const struct h2_request *from);
/* Find out the principal. @return STI_OK, or as sti_broker.authenticate */
int gsv_context_authenticate(struct gsv_rpc *rpc, struct sti_err *err);
/* Are the credentials still valid? Any thread. @return STI_OK, STI_E_UNAUTHENTICATED */
int gsv_context_recheck(struct gsv_rpc *rpc, struct sti_err *err);
/* May a call that was admitted go on? Not while the node drains, or its credentials have ended.
 * @return STI_OK, STI_E_UNAVAILABLE, STI_E_UNAUTHENTICATED */
int gsv_context_continues(struct gsv_rpc *rpc, struct sti_err *err);
struct gsv_shard *gsv_shard_of(struct gsv_rpc *rpc);
struct gsv_shard *gsv_shard_at(struct gsv *gsv, uint64_t connection);

/* ---- clients.c: what one client may have under way ---- */
/* A call begins. @param address  of its connection
 * @return STI_OK; STI_E_THROTTLED: its client has too many, and none that can be ended for it */
int gsv_client_enter(struct gsv_rpc *rpc, uint64_t address, struct sti_err *err);
/* It is closed. Harmless when it has not entered. */
void gsv_client_leave(struct gsv_rpc *rpc);
/* It is a fetch that may wait, until it is closed. @return STI_OK, STI_E_THROTTLED */
int gsv_client_wait(struct gsv_rpc *rpc, struct sti_err *err);
/* Count an answer of `bytes` against the client's share until it has been sent; one for each call
 * at a time. A first answer is always taken. @param made  it is made here, in memory of the
 * transport
 * @return STI_OK, STI_E_THROTTLED */
int gsv_client_take(struct gsv_rpc *rpc, uint64_t bytes, bool made, struct sti_err *err);
/* Only `left` of them still count. */
void gsv_client_give(struct gsv_rpc *rpc, uint64_t left);

/* ---- connection_order.c: the order of the produce calls of one connection ---- */
/* @return false: a call before it makes it wait, and it is handled later */
bool gsv_lane_enter(struct gsv_rpc *rpc);
/* The calls behind `rpc` on its connection wait until gsv_lane_resume. @thread the handler of a
 * produce call */
void gsv_lane_suspend(struct gsv_rpc *rpc);
/* Handle them. The caller holds a reference. Any thread */
void gsv_lane_resume(struct gsv_rpc *rpc);

/* ---- park.c: calls that stay, so that drain and stop find them ---- */
void gsv_park(struct gsv_rpc *rpc);
/* Harmless when it was not parked. */
void gsv_unpark(struct gsv_rpc *rpc);
/* Call `visit` with each parked call, a reference and no lock held. */
void gsv_parked_each(struct gsv *gsv, void (*visit)(struct gsv_rpc *rpc));

/* ---- metrics.c ---- */
void gsv_metrics_init(struct gsv *gsv);
struct gsv_method_metrics *gsv_metrics_of(const struct gsv_rpc *rpc);
void gsv_metrics_count(struct gsv_rpc *rpc, int code, uint64_t sent_bytes);

/* ---- handlers ---- */
void gsv_produce_handle(struct gsv_rpc *rpc);
void gsv_list_offsets_handle(struct gsv_rpc *rpc);
void gsv_delete_records_handle(struct gsv_rpc *rpc);
void gsv_create_topic_handle(struct gsv_rpc *rpc);
void gsv_alter_topic_handle(struct gsv_rpc *rpc);
void gsv_delete_topic_handle(struct gsv_rpc *rpc);
void gsv_list_topics_handle(struct gsv_rpc *rpc);
void gsv_describe_topic_handle(struct gsv_rpc *rpc);
void gsv_find_leader_handle(struct gsv_rpc *rpc);
void gsv_init_producer_handle(struct gsv_rpc *rpc);
void gsv_describe_cluster_handle(struct gsv_rpc *rpc);
void gsv_change_cluster_handle(struct gsv_rpc *rpc);
void gsv_commit_offsets_handle(struct gsv_rpc *rpc);
void gsv_fetch_offsets_handle(struct gsv_rpc *rpc);
void gsv_leave_group_handle(struct gsv_rpc *rpc);
void gsv_list_groups_handle(struct gsv_rpc *rpc);
void gsv_describe_group_handle(struct gsv_rpc *rpc);
void gsv_reset_offsets_handle(struct gsv_rpc *rpc);
void gsv_delete_group_handle(struct gsv_rpc *rpc);
void gsv_login_handle(struct gsv_rpc *rpc);
void gsv_access_handle(struct gsv_rpc *rpc);
void gsv_health_check_handle(struct gsv_rpc *rpc);

void gsv_poll_assignment_handle(struct gsv_rpc *rpc);
/* Cancel a member's call that waits; also when the call is closed. */
void gsv_poll_assignment_drain(struct gsv_rpc *rpc);
void gsv_members_free(struct gsv *gsv);

void gsv_fetch_handle(struct gsv_rpc *rpc);
/* Cancel a fetch that waits; also when the call is closed. */
void gsv_fetch_drain(struct gsv_rpc *rpc);

void gsv_fetch_stream_handle(struct gsv_rpc *rpc);
void gsv_fetch_stream_sent(struct gsv_rpc *rpc);
void gsv_fetch_stream_closed(struct gsv_rpc *rpc);
/* End the stream as gsv_context_continues says, behind the message under way. */
void gsv_fetch_stream_drain(struct gsv_rpc *rpc);

void gsv_produce_stream_handle(struct gsv_rpc *rpc);
void gsv_produce_stream_received(struct gsv_rpc *rpc);
void gsv_produce_stream_sent(struct gsv_rpc *rpc);
void gsv_produce_stream_closed(struct gsv_rpc *rpc);
/* Read no more, answer what is under way, end as gsv_context_continues says. */
void gsv_produce_stream_drain(struct gsv_rpc *rpc);

void gsv_reflection_handle(struct gsv_rpc *rpc);
void gsv_reflection_received(struct gsv_rpc *rpc);
void gsv_reflection_sent(struct gsv_rpc *rpc);
void gsv_reflection_closed(struct gsv_rpc *rpc);
/* Cut it off once the listener ends; drain leaves it open. */
void gsv_reflection_drain(struct gsv_rpc *rpc);

void gsv_health_watch_handle(struct gsv_rpc *rpc);
void gsv_health_watch_sent(struct gsv_rpc *rpc);
void gsv_health_watch_closed(struct gsv_rpc *rpc);

/* ---- leader.c ---- */
/* Where the client of a call reaches a node. @return false: it is not known */
bool gsv_node_address(const struct gsv_rpc *rpc, int32_t node_id, char host[GSV_HOST_SIZE],
                      int32_t *port);
/* The same as "host:port", in `arena`; NULL: it is not known. */
char *gsv_leader_hint(const struct gsv_rpc *rpc, struct net_arena *arena, int32_t node_id);
/* What is advertised when the listener has this host. */
void gsv_advertised_init(struct gsv *gsv);

/* ---- health.c: watches ---- */
int gsv_watches_new(struct gsv *gsv, struct sti_err *err);
/* Send the present state to all watchers. */
void gsv_watches_tell(struct gsv *gsv);
/* End all watches and the timer. */
void gsv_watches_end(struct gsv *gsv);
void gsv_watches_free(struct gsv *gsv);

/* Login, health and reflection need no credentials. */
static inline bool gsv_is_public(const struct gsv_rpc *rpc)
{
    return !rpc->method->broker || rpc->method->handle == gsv_login_handle;
}

static inline const struct sti_broker *gsv_broker(const struct gsv *gsv)
{
    return sti_broker_of(&gsv->broker);
}

/* ---- services.c, calls.c ---- */
/* A call ended: `active` falls. The last thing that a call does to the services. */
void gsv_active_drop(struct gsv *gsv, const struct gsv_method *method);
/* STI_E_UNAVAILABLE, with the sentence. */
int gsv_shutting_down(const struct gsv *gsv, struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_GRPC_API_RPC_H */
