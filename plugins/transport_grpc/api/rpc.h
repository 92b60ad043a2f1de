/* rpc.h -- what the files of this folder share: the services of a listener, their methods, and the
 * helpers for a call.
 *
 * A call is served in these steps. gsv_begin fills the request context and admits the call. When
 * its message arrives, the method's `handle` decodes it and calls the broker. The broker's `done`,
 * on any thread, encodes the response and finishes the call. After gsv_closed, the last reference
 * frees it.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_RPC_H
#define STREAMIT_TRANSPORT_GRPC_API_RPC_H

#include <protobuf-c/protobuf-c.h>

#include <sys/param.h>

#include "services.h"
#include "streamit/broker.h"
#include "streamit/engine.h"
#include "streamit/v1/streamit.pb-c.h"

#define GSV_API           "/streamit.v1.StreamIt/"
#define GSV_ERROR_TRAILER "streamit-error-bin"

#define GSV_SHARDS        256u
#define GSV_CODES         49u /* STI_STATUS_LIST and OK */
#define GSV_CLIENT_ID_MAX 255u
#define GSV_HOST_SIZE     256u /* bytes for a host name, with the terminating zero */
#define GSV_TRACE_ID_MAX  127u

/* Records of more bytes than this are encoded and decoded on the executor, not on a network thread.
 * Compressed records are always decoded there. */
#define GSV_INLINE_BYTES (32u << 10)

/* Limits for calls that need no credentials: the bytes and fields of a message, and, on a node with
 * authentication, their common fraction of calls_in_flight_max. */
enum { GSV_PUBLIC_BYTES_MAX = 4096, GSV_PUBLIC_FIELDS_MAX = 32, GSV_PUBLIC_CALLS_PART = 16 };

/* The most memory that a login or a health check holds, with its unread messages. */
enum { GSV_PUBLIC_CALL_BYTES = 32 << 10 };

/* About the seconds for which a call can outlive its token; see gsv_sweep_credentials. */
enum { GSV_REVOKED_SWEEPS = 60 };

/* How long a call lasts. */
enum gsv_kind {
    GSV_UNARY,
    GSV_RECORD_STREAM, /* latency is measured for each message; drain ends it */
    GSV_LONG_STREAM    /* lasts as long as the client wants; drain leaves it open */
};

/* The nodes that serve a call, for a client that does not route. */
enum gsv_target {
    GSV_HERE,
    GSV_TO_LEADERS,     /* the leader of each of its `partitions` */
    GSV_TO_LEADER,      /* the leader of its only partition */
    GSV_TO_GROUP,       /* the coordinator */
    GSV_TO_TRANSACTION, /* the coordinator, if it has a transactional id */
    GSV_TO_ALL,         /* all nodes, or the one that `x-node` names */
    GSV_TO_NAMED        /* this node, or the one that `x-node` names */
};

struct gsv_method {
    const char *path;  /* "/streamit.v1.StreamIt/Produce" */
    const char *label; /* the method's name in metrics */
    enum gsv_kind kind;
    bool payload; /* `handle` waits for the request message */
    bool changes; /* the call can change state, so its outcome must be reported */
    bool broker;  /* needs the broker: authenticated, and refused while draining */
    int access;   /* for gsv_access_handle: enum sti_access_operation */
    enum gsv_target target;
    const ProtobufCMessageDescriptor *request; /* of a unary call that can be forwarded */
    bool repeatable;                 /* it `changes` state, but a second time does no harm */
    const struct gsv_method *routed; /* has the next five functions for a call that is routed */
    /* Start to serve the call. Takes over a reference. */
    void (*handle)(struct gsv_rpc *rpc);
    /* Later events; each may be NULL. `received` takes over rpc->payload. */
    void (*received)(struct gsv_rpc *rpc);
    void (*sent)(struct gsv_rpc *rpc);
    void (*closed)(struct gsv_rpc *rpc);
    void (*drain)(struct gsv_rpc *rpc); /* called for a parked call */
};

enum { GSV_METHODS = 52, GSV_NESTED_METHOD = GSV_METHODS - 2 /* counts all nested calls */ };
extern const struct gsv_method gsv_methods[GSV_METHODS];
/* @return the last row if there is no such method */
const struct gsv_method *gsv_method_of(const char *path);

/* The metrics of one method. A counter of `requests` is registered when its code first occurs. */
struct gsv_method_metrics {
    struct sti_metric *_Atomic requests[GSV_CODES];
    struct sti_metric *received_bytes, *sent_bytes;
    struct sti_metric *received_messages, *sent_messages; /* of record streams; else NULL */
    struct sti_metric *open;                              /* of streams; else NULL */
    struct sti_histogram *latency_us, *send_us;
};

/* The state of the connections that hash to one shard: their waiting calls, and the order of their
 * produce calls. */
struct gsv_shard {
    pthread_mutex_t mu;
    struct list parked;   /* of struct gsv_rpc */
    struct list admitted; /* see gsv_watch_credentials */
    struct list holders;  /* see handlers/connection_order.c */
    atomic_uint holder_count;
    struct gsv_member *members; /* members between two polls, oldest first (handlers/groups.c) */
    uint32_t member_count;
};

#define GSV_LABELS_MAX 192

struct gsv {
    const struct sti_host *host;
    const struct gsv_conf *conf;
    const struct gsv_wire *wire;
    struct sti_binding broker;
    char advertised_host[GSV_HOST_SIZE];
    atomic_int advertised_port; /* 0: it does not listen yet */
    bool advertise_dialed;      /* advertise the address that the client connected to */

    char trace_zero[33]; /* the generated trace id with the number 0; its first half is random */
    _Atomic uint64_t trace_number;
    atomic_bool draining;     /* answer broker calls with UNAVAILABLE */
    atomic_bool ended;        /* end every stream */
    atomic_uint active;       /* calls in progress */
    atomic_uint streams;      /* health watches and reflection streams among them */
    struct fair_queue turns;  /* see gsv_rpc_post */
    struct fair_queue *large; /* the broker's queue, or else `turns`. Constant from gsv_start on */
    pthread_mutex_t wait_mu;
    pthread_cond_t wait_cond; /* signalled when `active` falls */
    atomic_bool waiting;      /* a thread waits on wait_cond */

    bool auth;                 /* the node has an auth plugin. Constant from gsv_start on */
    struct sti_timer sweep;    /* ends parked calls whose credentials have expired */
    struct sti_work *sweeping; /* counts that timer */

    struct gsv_shard shards[GSV_SHARDS];
    struct net_claims claims;
    struct net_memory memory; /* of calls; see client_limits.c */
    struct gsv_watch_list *watches;
    struct gsv_links *_Atomic links; /* NULL unless this node forwards calls */
    atomic_uint keyless_rows;        /* spreads the records without a key over the partitions */

    char labels[GSV_LABELS_MAX]; /* the metric labels of this listener */
    struct gsv_method_metrics metrics[GSV_METHODS];
    struct sti_metric *calls_in_flight, *malformed, *stream_requests, *copied_bytes, *unread_bytes;
};

/* ---- rpc.c: the call object ---- */
void gsv_rpc_ref(struct gsv_rpc *rpc);
void gsv_rpc_unref(struct gsv_rpc *rpc);
/* Run long work of a call on the executor, when its client has a turn. The call is kept until the
 * task has returned. It may post again once the task has started. */
void gsv_rpc_post(struct gsv_rpc *rpc, struct sti_task *task);
/* As gsv_rpc_post, for a task that decompresses a large batch. A node runs one at a time. */
void gsv_rpc_post_large(struct gsv_rpc *rpc, struct sti_task *task);
/* Call these around work for a call on the executor, with a reference to the call. They measure it
 * for the quota request_percentage, if the broker has one. @thread any */
uint64_t gsv_work_begin(const struct gsv_rpc *rpc);
void gsv_work_end(const struct gsv_rpc *rpc, uint64_t began_us);
/* Finish the call with the gRPC status of `code`. An error also sends "CODE: sentence" and the
 * trailer streamit-error-bin. Call it exactly once for each call. Any thread. */
void gsv_rpc_finish(struct gsv_rpc *rpc, int code, const struct sti_err *err);
/* Finish the call with STI_E_NO_MEMORY. */
void gsv_rpc_no_memory(struct gsv_rpc *rpc);
/* Finish the call with a response, as slices or as a message. Takes over the references of the
 * slices. */
void gsv_rpc_answer(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count);
void gsv_rpc_reply(struct gsv_rpc *rpc, const ProtobufCMessage *message);
/* Check that a response of `len` bytes is allowed, and that the client has memory for it.
 * @return STI_OK, STI_E_THROTTLED, STI_E_RESOURCE_EXHAUSTED */
int gsv_rpc_check_reply(struct gsv_rpc *rpc, size_t len, struct sti_err *err);
/* Check that the client has memory for a response, and charge a long one to its unread bytes until
 * it has been sent. @return STI_OK, STI_E_THROTTLED, STI_E_RESOURCE_EXHAUSTED */
int gsv_rpc_charge(struct gsv_rpc *rpc, const ProtobufCMessage *message, struct sti_err *err);
/* End the call at once, and drop what has not been sent. */
void gsv_rpc_cut(struct gsv_rpc *rpc, int code, const struct sti_err *err);
/* Finish a stream and drop its reference. Only the first call has an effect. If the client is gone,
 * the stream counts as CANCELLED. */
void gsv_stream_end(struct gsv_rpc *rpc, int code, const struct sti_err *err);
/* Send a message of a stream. Takes over the references of the slices. @return as wire->send */
int gsv_rpc_send(struct gsv_rpc *rpc, struct sti_slice *slices, size_t count);
/* Encode a message as one slice in the arena. @return false if memory has run out */
bool gsv_pack(struct net_arena *arena, const ProtobufCMessage *message, struct sti_slice *out);
/* Check, decode and release the payload of a call. The result is in `arena`.
 * @return NULL if it is invalid, or the client has no memory for it; see `err` */
void *gsv_unpack(struct gsv_rpc *rpc, struct net_arena *arena,
                 const ProtobufCMessageDescriptor *type, struct sti_err *err);
/* Decode the request of a call. @return NULL as gsv_unpack; the call has then been finished */
void *gsv_rpc_unpack(struct gsv_rpc *rpc, const ProtobufCMessageDescriptor *type);
/* Begin a handler: define `request`, or end the call. */
#define GSV_REQUEST(Type, type)                                                                    \
    Streamit__V1__##Type *request = gsv_rpc_unpack(rpc, &streamit__v1__##type##__descriptor);      \
    if (request == NULL) {                                                                         \
        gsv_rpc_unref(rpc);                                                                        \
        return;                                                                                    \
    }
/* The bytes of a message. */
static inline const struct sti_slice *gsv_payload_slices(const struct gsv_payload *payload)
{
    return payload->scattered != NULL ? payload->scattered : &payload->whole;
}
static inline uint64_t gsv_payload_len(const struct gsv_payload *payload)
{
    return sti_slices_len(gsv_payload_slices(payload), payload->count);
}
void gsv_payload_release(struct gsv_payload *payload);
/* Give back the charge for the messages that the transport has sent. */
void gsv_answer_release(struct gsv_rpc *rpc);

/* The rows of a repeated field whose length is not known in advance. Set `arena` first. */
struct gsv_list {
    struct net_arena *arena;
    void **rows;
    size_t count, capacity;
    bool no_memory; /* one of the next two functions has returned NULL */
};
/* Add a zeroed row. @return NULL if memory has run out */
void *gsv_list_add(struct gsv_list *list, size_t size);
/* Copy a text for a row, as valid UTF-8. @return NULL if memory has run out */
char *gsv_list_text(struct gsv_list *list, const char *text);

/* ---- handlers/topics.c */
/* Convert the settings of a request, in the call's arena. @return NULL if memory has run out */
const struct sti_config_entry **gsv_config_entries(struct gsv_rpc *rpc, size_t count,
                                                   Streamit__V1__ConfigEntry *const *entries);

/* ---- handlers/group_settings.c */
/* Fill `config` of the description of a queue group. It stays empty if the client may not see it.
 * @return STI_OK, STI_E_NO_MEMORY, or as sti_broker.group_settings */
int gsv_group_settings_describe(struct gsv_rpc *rpc, Streamit__V1__DescribeGroupResponse *response,
                                struct sti_err *err);

/* ---- context.c: the client of a call */
/* Fill rpc->request and rpc->credentials. @return false if memory has run out */
bool gsv_context_fill(struct gsv_rpc *rpc, const struct h2_request *from);
/* Fill rpc->request of a nested call. @return false if memory has run out */
bool gsv_context_copy(struct gsv_rpc *rpc, const struct sti_request *client);
/* Find the client's principal. @return STI_OK, or as sti_broker.authenticate */
int gsv_context_authenticate(struct gsv_rpc *rpc, struct sti_err *err);
/* Describe the refusal of a call with `other_cluster`. @return STI_E_UNAVAILABLE */
int gsv_other_cluster(const struct gsv_rpc *rpc, struct sti_err *err);
/* Check that the credentials are still valid. Any thread. @return STI_OK, STI_E_UNAUTHENTICATED */
int gsv_context_recheck(struct gsv_rpc *rpc, struct sti_err *err);
/* Check that an admitted call may continue.
 * @return STI_OK, STI_E_UNAVAILABLE (the node is draining), STI_E_UNAUTHENTICATED (its credentials
 * have expired) */
int gsv_context_continues(struct gsv_rpc *rpc, struct sti_err *err);
struct gsv_shard *gsv_shard_of(struct gsv_rpc *rpc);
struct gsv_shard *gsv_shard_at(struct gsv *gsv, uint64_t connection);

/* ---- client_limits.c: limits for each client */
/* Initialize gsv->claims, after gsv->memory. */
void gsv_clients_init(struct gsv *gsv);
/* Start and end the reports of what clients hold. gsv_clients_unpublish may be called again. */
void gsv_clients_publish(struct gsv *gsv);
void gsv_clients_unpublish(struct gsv *gsv);
/* Count a new call for its client, and charge its memory to that client from now on.
 * @param address  a hash of the client's address
 * @return STI_OK; STI_E_THROTTLED (the client has no memory left, or has too many calls and none
 * can be cancelled) */
int gsv_client_enter(struct gsv_rpc *rpc, uint64_t address, struct sti_err *err);
/* Release the charges of a closed call, if it was counted. @locks rpc->mu held */
void gsv_client_close(struct gsv_rpc *rpc);
/* Count the call as a waiting fetch until it is closed. @return STI_OK, STI_E_THROTTLED */
int gsv_client_wait(struct gsv_rpc *rpc, struct sti_err *err);
/* Charge a response of `bytes` to the client's share until it has been sent. A call has one such
 * response at a time. A client's first response is always accepted. Another call for the same
 * response, with the same `made`, raises the charge to `bytes`; after a refusal the old one stays.
 * @param max_bytes  as for net_unread_charge
 * @param made  the response is built in memory, so it also counts towards the client's memory
 * @return STI_OK, STI_E_THROTTLED */
int gsv_client_charge(struct gsv_rpc *rpc, uint64_t bytes, uint64_t max_bytes, bool made,
                      struct sti_err *err);
/* Reduce the charge of the current response to `left` bytes. */
void gsv_client_reduce_charge(struct gsv_rpc *rpc, uint64_t left);

/* ---- handlers/connection_order.c: the order of the produce calls of one connection ---- */
/* Check that a produce call is next on its connection. @return false if it was queued behind
 * another call and will be handled later */
bool gsv_conn_order_enter(struct gsv_rpc *rpc);
/* Make later produce calls of this connection wait until gsv_conn_order_resume.
 * @thread the handler of a produce call */
void gsv_conn_order_suspend(struct gsv_rpc *rpc);
/* Handle the calls that have waited. The caller holds a reference. Any thread. */
void gsv_conn_order_resume(struct gsv_rpc *rpc);

/* ---- waiting_calls.c: the lists of calls, for drain, stop and expired credentials */
void gsv_park(struct gsv_rpc *rpc);
/* Remove a call from the list. Has no effect if it is not parked. */
void gsv_unpark(struct gsv_rpc *rpc);
/* Call `visit` for each parked call. A reference is held during the visit, and no lock. */
void gsv_parked_each(struct gsv *gsv, void (*visit)(struct gsv_rpc *rpc));
/* List an authenticated call until it is closed, if the transport does not call gsv_lingers. */
void gsv_watch_credentials(struct gsv_rpc *rpc);
void gsv_unwatch_credentials(struct gsv_rpc *rpc);
/* End those of them whose credentials were invalid at GSV_REVOKED_SWEEPS calls of this function. */
void gsv_sweep_credentials(struct gsv *gsv);

/* ---- metrics.c ---- */
void gsv_metrics_init(struct gsv *gsv);
/* Count a request that was not decoded as malformed, unless `code` is STI_E_THROTTLED. */
void gsv_metrics_refused(struct gsv *gsv, int code);
struct gsv_method_metrics *gsv_metrics_of(const struct gsv_rpc *rpc);
void gsv_metrics_count(struct gsv_rpc *rpc, int code, uint64_t sent_bytes);

/* ---- handlers ---- */
void gsv_produce_handle(struct gsv_rpc *rpc);
void gsv_list_offsets_handle(struct gsv_rpc *rpc);
void gsv_delete_records_handle(struct gsv_rpc *rpc);
void gsv_upload_records_handle(struct gsv_rpc *rpc);
void gsv_create_topic_handle(struct gsv_rpc *rpc);
void gsv_alter_topic_handle(struct gsv_rpc *rpc);
void gsv_delete_topic_handle(struct gsv_rpc *rpc);
void gsv_list_topics_handle(struct gsv_rpc *rpc);
void gsv_describe_topic_handle(struct gsv_rpc *rpc);
void gsv_find_leader_handle(struct gsv_rpc *rpc);
void gsv_describe_cluster_handle(struct gsv_rpc *rpc);
void gsv_change_cluster_handle(struct gsv_rpc *rpc);
void gsv_commit_offsets_handle(struct gsv_rpc *rpc);
void gsv_fetch_offsets_handle(struct gsv_rpc *rpc);
void gsv_leave_group_handle(struct gsv_rpc *rpc);
void gsv_list_groups_handle(struct gsv_rpc *rpc);
void gsv_describe_group_handle(struct gsv_rpc *rpc);
void gsv_alter_group_handle(struct gsv_rpc *rpc);
void gsv_reset_offsets_handle(struct gsv_rpc *rpc);
void gsv_delete_group_handle(struct gsv_rpc *rpc);
void gsv_delete_offsets_handle(struct gsv_rpc *rpc);
void gsv_login_handle(struct gsv_rpc *rpc);
void gsv_access_handle(struct gsv_rpc *rpc);
void gsv_health_check_handle(struct gsv_rpc *rpc);

void gsv_init_producer_handle(struct gsv_rpc *rpc);
void gsv_end_transaction_handle(struct gsv_rpc *rpc);
void gsv_list_transactions_handle(struct gsv_rpc *rpc);
void gsv_describe_transaction_handle(struct gsv_rpc *rpc);
void gsv_abort_transaction_handle(struct gsv_rpc *rpc);
void gsv_describe_producers_handle(struct gsv_rpc *rpc);
/* Convert the transaction of a request, whose id it borrows. NULL becomes one without a producer. */
struct sti_transaction gsv_transaction_of(const Streamit__V1__Transaction *from);

void gsv_list_plugins_handle(struct gsv_rpc *rpc);
void gsv_reload_handle(struct gsv_rpc *rpc);
void gsv_list_remote_handle(struct gsv_rpc *rpc);
void gsv_verify_remote_handle(struct gsv_rpc *rpc);
void gsv_restore_topic_handle(struct gsv_rpc *rpc);
/* Make the broker end one of these three calls early. */
void gsv_remote_drain(struct gsv_rpc *rpc);

void gsv_poll_assignment_handle(struct gsv_rpc *rpc);
/* Cancel a member's waiting poll. Also used when the call is closed. */
void gsv_poll_assignment_drain(struct gsv_rpc *rpc);
void gsv_members_free(struct gsv *gsv);

void gsv_fetch_handle(struct gsv_rpc *rpc);
/* Cancel a waiting fetch. Also used when the call is closed. */
void gsv_fetch_drain(struct gsv_rpc *rpc);

void gsv_fetch_stream_handle(struct gsv_rpc *rpc);
void gsv_fetch_stream_sent(struct gsv_rpc *rpc);
void gsv_fetch_stream_closed(struct gsv_rpc *rpc);
/* End the stream after the current message, with the error of gsv_context_continues. */
void gsv_fetch_stream_drain(struct gsv_rpc *rpc);

void gsv_produce_stream_handle(struct gsv_rpc *rpc);
void gsv_produce_stream_received(struct gsv_rpc *rpc);
void gsv_produce_stream_sent(struct gsv_rpc *rpc);
void gsv_produce_stream_closed(struct gsv_rpc *rpc);
/* Stop reading, answer the requests in progress, and end with the error of gsv_context_continues.
 */
void gsv_produce_stream_drain(struct gsv_rpc *rpc);

/* Calls that are served by a job (forward/async_call.h), and their events. */
void gsv_routed_handle(struct gsv_rpc *rpc);
void gsv_routed_produce_stream_handle(struct gsv_rpc *rpc);
void gsv_routed_fetch_stream_handle(struct gsv_rpc *rpc);
void gsv_consume_handle(struct gsv_rpc *rpc);
void gsv_job_received(struct gsv_rpc *rpc);
void gsv_job_sent(struct gsv_rpc *rpc);
void gsv_job_notify(struct gsv_rpc *rpc);

void gsv_reflection_handle(struct gsv_rpc *rpc);
void gsv_reflection_received(struct gsv_rpc *rpc);
void gsv_reflection_sent(struct gsv_rpc *rpc);
void gsv_reflection_closed(struct gsv_rpc *rpc);
/* Abort a reflection stream if the listener is stopping. During a drain the stream stays open. */
void gsv_reflection_drain(struct gsv_rpc *rpc);

void gsv_health_watch_handle(struct gsv_rpc *rpc);
void gsv_health_watch_sent(struct gsv_rpc *rpc);
void gsv_health_watch_closed(struct gsv_rpc *rpc);

/* ---- handlers/leader.c ---- */
/* Get the address at which the client of a call can reach a node. @return false if it is unknown */
bool gsv_node_address(const struct gsv_rpc *rpc, int32_t node_id, char host[GSV_HOST_SIZE],
                      int32_t *port);
/* Get that address as "host:port", in `arena`. @return NULL if it is unknown */
char *gsv_leader_hint(const struct gsv_rpc *rpc, struct net_arena *arena, int32_t node_id);
/* Call sti_broker.locate. @return as that; STI_E_NOT_FOUND if the broker lacks it */
int gsv_locate(const struct gsv *gsv, struct sti_location *location);
/* Choose the advertised host of this listener. */
void gsv_advertised_init(struct gsv *gsv);

/* ---- forward/peer_connections.c ---- */
/* Begin to forward calls, and to serve those of other nodes.
 * @return STI_OK, STI_E_NO_MEMORY, or an error of the peer plugin */
int gsv_links_start(struct gsv *gsv, struct sti_err *err);
/* Ask the client to connect again if this node is not ready. @thread within gsv_begin */
void gsv_links_dismiss_if_unready(struct gsv_rpc *rpc);
/* Fail the forwarded calls, and take no more from other nodes. May be called again. */
void gsv_links_stop(struct gsv *gsv);
void gsv_links_free(struct gsv *gsv);

/* ---- handlers/health.c: watches ---- */
int gsv_watches_new(struct gsv *gsv, struct sti_err *err);
/* Send the present state to all watchers. */
void gsv_watches_notify(struct gsv *gsv);
/* End all watches and the timer. */
void gsv_watches_end(struct gsv *gsv);
void gsv_watches_free(struct gsv *gsv);

/* True for login, health and reflection, which need no credentials. */
static inline bool gsv_is_public(const struct gsv_rpc *rpc)
{
    return !rpc->method->broker || rpc->method->handle == gsv_login_handle;
}

static inline const struct sti_broker *gsv_broker(const struct gsv *gsv)
{
    return sti_broker_of(&gsv->broker);
}

/* ---- services.c, calls.c ---- */
/* As gsv_begin, for a nested call whose `wire` is set. Its client is already authenticated.
 * @param despite_drain  serve it also while the listener drains */
void gsv_begin_nested(struct gsv *gsv, struct gsv_rpc *rpc, const struct gsv_method *method,
                      const struct sti_request *client, uint64_t address, bool despite_drain);
/* Count the end of a call. The call must not use `gsv` afterwards. */
void gsv_active_drop(struct gsv *gsv, const struct gsv_method *method);
/* Fill `err` with the message of a node that is shutting down. @return STI_E_UNAVAILABLE */
int gsv_shutting_down(const struct gsv *gsv, struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_GRPC_API_RPC_H */
