/* rpc.h -- what the files of this folder share: the services of a listener, their methods, and the
 * helpers for a call.
 *
 * A call is served in these steps. rpc_begin fills the request context and admits the call. When
 * its message arrives, the method's `handle` decodes it and calls the broker. The broker's `done`,
 * on any thread, encodes the response and finishes the call. After rpc_closed, the last reference
 * frees it.
 */
#ifndef STREAMIT_TRANSPORT_GRPC_API_RPC_H
#define STREAMIT_TRANSPORT_GRPC_API_RPC_H

#include <protobuf-c/protobuf-c.h>

#include "services.h"
#include "streamit/broker.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"
#include "streamit/v1/streamit.pb-c.h"

#define RPC_API           "/streamit.v1.StreamIt/"
#define RPC_ERROR_TRAILER "streamit-error-bin"

#define RPC_SHARDS        256u
#define RPC_CODES         49u /* STI_STATUS_LIST and OK */
#define RPC_CLIENT_ID_MAX 255u
#define RPC_HOST_SIZE     256u /* bytes for a host name, with the terminating zero */
#define RPC_TRACE_ID_MAX  127u

/* Records of more bytes than this are encoded and decoded on the executor, not on a network thread.
 * Compressed records are always decoded there. */
#define RPC_INLINE_BYTES (32u << 10)

/* Limits for calls that need no credentials: the bytes and fields of a message, and, on a node with
 * authentication, their common fraction of calls_in_flight_max. */
enum { RPC_PUBLIC_BYTES_MAX = 4096, RPC_PUBLIC_FIELDS_MAX = 32, RPC_PUBLIC_CALLS_PART = 16 };

/* The most memory that a login or a health check holds, with its unread messages. */
enum { RPC_PUBLIC_CALL_BYTES = 32 << 10 };

/* About the seconds for which a call can outlive its token; see rpc_sweep_credentials. */
enum { RPC_REVOKED_SWEEPS = 60 };

/* How long a call lasts. */
enum rpc_kind {
    RPC_UNARY,
    RPC_RECORD_STREAM, /* latency is measured for each message; drain ends it */
    RPC_LONG_STREAM    /* lasts as long as the client wants; drain leaves it open */
};

/* The nodes that serve a call, for a client that does not route. */
enum rpc_target {
    RPC_HERE,
    RPC_TO_LEADERS,     /* the leader of each of its `partitions` */
    RPC_TO_LEADER,      /* the leader of its only partition */
    RPC_TO_GROUP,       /* the coordinator */
    RPC_TO_TRANSACTION, /* the coordinator, if it has a transactional id */
    RPC_TO_ALL,         /* all nodes, or the one that `x-node` names */
    RPC_TO_NAMED        /* this node, or the one that `x-node` names */
};

struct rpc_method {
    const char *path;  /* "/streamit.v1.StreamIt/Produce" */
    const char *label; /* the method's name in metrics */
    enum rpc_kind kind;
    bool payload; /* `handle` waits for the request message */
    bool changes; /* the call can change state, so its outcome must be reported */
    bool broker;  /* needs the broker: authenticated, and refused while draining */
    int access;   /* for rpc_access_handle: enum sti_access_operation */
    enum rpc_target target;
    const ProtobufCMessageDescriptor *request; /* of a unary call that can be forwarded */
    bool repeatable;                 /* it `changes` state, but a second time does no harm */
    const struct rpc_method *routed; /* has the next five functions for a call that is routed */
    /* Start to serve the call. Takes over a reference. */
    void (*handle)(struct rpc_call *rpc);
    /* Later events; each may be NULL. `received` takes over rpc->payload. */
    void (*received)(struct rpc_call *rpc);
    void (*sent)(struct rpc_call *rpc);
    void (*closed)(struct rpc_call *rpc);
    void (*drain)(struct rpc_call *rpc); /* called for a delayed call */
};

extern const struct rpc_method rpc_methods[];
extern const size_t rpc_method_count;
/* The entry whose metrics count all nested calls. */
extern const struct rpc_method *const rpc_nested_method;
/* @return the last entry of rpc_methods if there is no such method */
const struct rpc_method *rpc_method_of(const char *path);

/* The metrics of one method. They are registered at its first call, and a counter of `requests`
 * when its code first occurs. */
struct rpc_method_metrics {
    struct sti_metric *_Atomic requests[RPC_CODES];
    struct sti_metric *_Atomic received_bytes, *_Atomic sent_bytes;
    struct sti_metric *_Atomic received_messages, *_Atomic sent_messages; /* of record streams */
    struct sti_metric *_Atomic open;                                      /* of streams */
    struct sti_histogram *_Atomic latency_us, *_Atomic send_us;
    _Atomic bool registered;
};

/* The state of the connections that hash to one shard: their waiting calls, and the order of their
 * produce calls. */
struct rpc_shard {
    pthread_mutex_t mu;
    struct list delayed;  /* of struct rpc_call */
    struct list admitted; /* see rpc_watch_credentials */
    struct list holders;  /* see handlers/connection_order.c */
    atomic_uint holder_count;
    struct rpc_member *members; /* members between two polls, oldest first (handlers/groups.c) */
    uint32_t member_count;
};

#define RPC_LABELS_MAX 192

struct rpc_api {
    const struct sti_host *host;
    const struct rpc_conf *conf;
    const struct rpc_wire *wire;
    struct sti_binding broker;
    char advertised_host[RPC_HOST_SIZE];
    atomic_int advertised_port; /* 0: it does not listen yet */
    bool advertise_dialed;      /* advertise the address that the client connected to */

    char trace_zero[33]; /* the generated trace id with the number 0; its first half is random */
    _Atomic uint64_t trace_number;
    atomic_bool draining;         /* refuse broker calls with UNAVAILABLE */
    atomic_bool ended;            /* end every stream */
    atomic_uint active;           /* calls in progress */
    atomic_uint streams;          /* health watches and reflection streams among them */
    struct fair_queue fair_queue; /* see rpc_post */
    /* The broker's queue for large batches, or else `fair_queue`. Constant from rpc_start on. */
    struct fair_queue *large;
    pthread_mutex_t wait_mu;
    pthread_cond_t wait_cond; /* signalled when `active` falls */
    atomic_bool waiting;      /* a thread waits on wait_cond */

    bool auth;                 /* the node has an auth plugin. Constant from rpc_start on */
    struct sti_timer sweep;    /* ends delayed calls whose credentials have expired */
    struct sti_work *sweeping; /* counts that timer */

    struct rpc_shard shards[RPC_SHARDS];
    struct net_claims claims;
    struct net_memory memory; /* of calls; see client_limits.c */
    struct rpc_watch_list *watches;
    struct rpc_links *_Atomic links; /* NULL unless this node forwards calls */
    atomic_uint keyless_count;       /* spreads the records without a key over the partitions */

    char labels[RPC_LABELS_MAX]; /* the metric labels of this listener */
    struct sti_metric *calls_in_flight, *malformed, *stream_requests, *copied_bytes, *unread_bytes;
    struct rpc_method_metrics metrics[]; /* one for each of rpc_methods */
};

/* ---- rpc.c: the call object ---- */
void rpc_ref(struct rpc_call *rpc);
void rpc_unref(struct rpc_call *rpc);
/* Run long work of a call on the executor, through the fair queue. The call is kept until the task
 * has returned. It may post again once the task has started. */
void rpc_post(struct rpc_call *rpc, struct sti_task *task);
/* As rpc_post, for a task that decompresses a large batch. A node runs one at a time. */
void rpc_post_large(struct rpc_call *rpc, struct sti_task *task);
/* Call these around work for a call on the executor, with a reference to the call. They measure it
 * for the quota request_percentage, if the broker has one. @thread any */
uint64_t rpc_work_begin(const struct rpc_call *rpc);
void rpc_work_end(const struct rpc_call *rpc, uint64_t began_us);
/* Finish the call with the gRPC status of `code`. An error also sends "CODE: sentence" and the
 * trailer streamit-error-bin. Call it exactly once for each call. Any thread. */
void rpc_finish(struct rpc_call *rpc, int code, const struct sti_err *err);
/* Finish the call with STI_E_NO_MEMORY. */
void rpc_no_memory(struct rpc_call *rpc);
/* Finish the call with a response, as slices or as a message. Takes over the references of the
 * slices. */
void rpc_respond_slices(struct rpc_call *rpc, struct sti_slice *slices, size_t count);
void rpc_respond(struct rpc_call *rpc, const ProtobufCMessage *message);
/* Check that a response of `len` bytes is allowed, and that the client has memory for it.
 * @return STI_OK, STI_E_THROTTLED, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int rpc_check_response(struct rpc_call *rpc, size_t len, struct sti_err *err);
/* Check that the client has memory for a response, and charge a long one to its unread bytes until
 * it has been sent. @return STI_OK, STI_E_THROTTLED, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int rpc_charge(struct rpc_call *rpc, const ProtobufCMessage *message,
                             struct sti_err *err);
/* End the call at once, and drop what has not been sent. */
void rpc_cut(struct rpc_call *rpc, int code, const struct sti_err *err);
/* Finish a stream and drop its reference. Only the first call has an effect. If the client is gone,
 * the stream counts as CANCELLED. */
void rpc_stream_end(struct rpc_call *rpc, int code, const struct sti_err *err);
/* Send a message of a stream. Takes over the references of the slices. @return as wire->send */
int rpc_send(struct rpc_call *rpc, struct sti_slice *slices, size_t count);
/* Encode a message as one slice in the arena. @return false if memory has run out */
bool rpc_pack(struct net_arena *arena, const ProtobufCMessage *message, struct sti_slice *out);
/* Check, decode and release the payload of a call. The result is in `arena`.
 * @return NULL if it is invalid, or the client has no memory for it; see `err` */
void *rpc_unpack_message(struct rpc_call *rpc, struct net_arena *arena,
                         const ProtobufCMessageDescriptor *type, struct sti_err *err);
/* Decode the request of a call.
 * @return NULL as rpc_unpack_message; the call has then been finished */
void *rpc_unpack(struct rpc_call *rpc, const ProtobufCMessageDescriptor *type);
/* Begin a handler: define `request`, or end the call. */
#define RPC_REQUEST(Type, type)                                                                    \
    Streamit__V1__##Type *request = rpc_unpack(rpc, &streamit__v1__##type##__descriptor);          \
    if (request == NULL) {                                                                         \
        rpc_unref(rpc);                                                                            \
        return;                                                                                    \
    }
/* The bytes of a message. */
static inline const struct sti_slice *rpc_payload_slices(const struct rpc_payload *payload)
{
    return payload->scattered != NULL ? payload->scattered : &payload->whole;
}
static inline uint64_t rpc_payload_len(const struct rpc_payload *payload)
{
    return sti_slices_len(rpc_payload_slices(payload), payload->count);
}
void rpc_payload_release(struct rpc_payload *payload);
/* Give back the charge for the messages that the transport has sent. */
void rpc_response_release(struct rpc_call *rpc);

/* The entries of a repeated field whose length is not known in advance. Set `arena` first. */
struct rpc_list {
    struct net_arena *arena;
    void **rows;
    size_t count, capacity;
    bool no_memory; /* one of the next two functions has returned NULL */
};
/* Add a zeroed entry. @return NULL if memory has run out */
void *rpc_list_add(struct rpc_list *list, size_t size);
/* Copy a text for an entry, as valid UTF-8. @return NULL if memory has run out */
char *rpc_list_text(struct rpc_list *list, const char *text);

/* ---- handlers/topics.c */
/* Convert the settings of a request, in the call's arena. @return NULL if memory has run out */
const struct sti_config_entry **rpc_config_entries(struct rpc_call *rpc, size_t count,
                                                   Streamit__V1__ConfigEntry *const *entries);

/* ---- handlers/group_settings.c */
/* Fill `config` of the description of a queue group. It stays empty if the client may not see it.
 * @return STI_OK, STI_E_NO_MEMORY, or as sti_broker.group_settings */
[[nodiscard]] int rpc_group_settings_describe(struct rpc_call *rpc,
                                              Streamit__V1__DescribeGroupResponse *response,
                                              struct sti_err *err);

/* ---- context.c: the client of a call */
/* Fill rpc->request and rpc->credentials. @return false if memory has run out */
bool rpc_context_fill(struct rpc_call *rpc, const struct h2_request *from);
/* Fill rpc->request of a nested call. @return false if memory has run out */
bool rpc_context_copy(struct rpc_call *rpc, const struct sti_request *client);
/* Find the client's principal. @return STI_OK, or as sti_broker.authenticate */
[[nodiscard]] int rpc_context_authenticate(struct rpc_call *rpc, struct sti_err *err);
/* Set rpc->usage, after the authentication has succeeded or failed. @thread within rpc_begin */
void rpc_context_open_usage(struct rpc_call *rpc, const struct h2_request *from);
/* Record an error of the call, or of one of its partitions, as the last refusal of its client.
 * Errors that are part of normal operation are ignored. Any thread. */
void rpc_refused(struct rpc_call *rpc, int code);
/* Log the error of a `traced` call, or the result of one of its produce requests. Any thread.
 * @param err  may be NULL */
void rpc_trace_refusal(const struct rpc_call *rpc, int code, const struct sti_err *err);
void rpc_trace_produce(const struct rpc_call *rpc, const struct sti_produce *call);
/* Describe the refusal of a call with `other_cluster`. @return STI_E_UNAVAILABLE */
[[nodiscard]] int rpc_other_cluster(const struct rpc_call *rpc, struct sti_err *err);
/* Check that the credentials are still valid. Any thread. @return STI_OK, STI_E_UNAUTHENTICATED */
[[nodiscard]] int rpc_context_recheck(struct rpc_call *rpc, struct sti_err *err);
/* Check that an admitted call may continue.
 * @return STI_OK, STI_E_UNAVAILABLE (the node is draining), STI_E_UNAUTHENTICATED (its credentials
 * have expired) */
[[nodiscard]] int rpc_context_continues(struct rpc_call *rpc, struct sti_err *err);
struct rpc_shard *rpc_shard_of(struct rpc_call *rpc);
struct rpc_shard *rpc_shard_at(struct rpc_api *api, uint64_t connection);

/* ---- client_limits.c: limits for each client */
/* Initialize api->claims, after api->memory. */
void rpc_clients_init(struct rpc_api *api);
/* Start and end the reports of what clients hold. rpc_clients_unpublish may be called again. */
void rpc_clients_publish(struct rpc_api *api);
void rpc_clients_unpublish(struct rpc_api *api);
/* Count a new call for its client, and charge its memory to that client from now on.
 * @param address  a hash of the client's address
 * @return STI_OK; STI_E_THROTTLED (the client has no memory left, or has too many calls and none
 * can be cancelled) */
[[nodiscard]] int rpc_client_enter(struct rpc_call *rpc, uint64_t address, struct sti_err *err);
/* Release the charges of a closed call, if it was counted. @locks rpc->mu held */
void rpc_client_close(struct rpc_call *rpc);
/* Count the call as a waiting fetch until it is closed. @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int rpc_client_wait(struct rpc_call *rpc, struct sti_err *err);
/* Count a response of `bytes` as unread by the client until it has been sent. A call has one such
 * response at a time. A client's first response is always accepted. Another call for the same
 * response, with the same `made`, raises the charge to `bytes`; after a refusal the old one stays.
 * @param max_bytes  as for net_unread_charge
 * @param made  the response is built in memory, so it also counts towards the client's memory
 * @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int rpc_client_charge(struct rpc_call *rpc, uint64_t bytes, uint64_t max_bytes,
                                    bool made, struct sti_err *err);
/* Reduce the charge of the current response to `left` bytes. */
void rpc_client_reduce_charge(struct rpc_call *rpc, uint64_t left);

/* ---- handlers/connection_order.c: the order of the produce calls of one connection ---- */
/* Check that a produce call is next on its connection. @return false if it was queued behind
 * another call and will be handled later */
bool rpc_conn_order_enter(struct rpc_call *rpc);
/* Make later produce calls of this connection wait until rpc_conn_order_resume.
 * @thread the handler of a produce call */
void rpc_conn_order_suspend(struct rpc_call *rpc);
/* Handle the calls that have waited. The caller holds a reference. Any thread. */
void rpc_conn_order_resume(struct rpc_call *rpc);

/* ---- waiting_calls.c: the lists of calls, for drain, stop and expired credentials */
void rpc_delayed_add(struct rpc_call *rpc);
/* Remove a call from the list. Has no effect if it is not delayed. */
void rpc_delayed_remove(struct rpc_call *rpc);
/* Call `visit` for each delayed call. A reference is held during the visit, and no lock. */
void rpc_delayed_each(struct rpc_api *api, void (*visit)(struct rpc_call *rpc));
/* List an authenticated call until it is closed, if the transport does not call rpc_lingers. */
void rpc_watch_credentials(struct rpc_call *rpc);
void rpc_unwatch_credentials(struct rpc_call *rpc);
/* End those of them whose credentials were invalid at RPC_REVOKED_SWEEPS calls of this function. */
void rpc_sweep_credentials(struct rpc_api *api);

/* ---- metrics.c ---- */
void rpc_metrics_init(struct rpc_api *api);
/* Count a request that was not decoded as malformed, unless `code` is STI_E_THROTTLED. */
void rpc_metrics_refused(struct rpc_api *api, int code);
struct rpc_method_metrics *rpc_metrics_of(const struct rpc_call *rpc);
void rpc_metrics_count(struct rpc_call *rpc, int code, uint64_t sent_bytes);

/* ---- handlers ---- */
void rpc_produce_handle(struct rpc_call *rpc);
void rpc_list_offsets_handle(struct rpc_call *rpc);
void rpc_delete_records_handle(struct rpc_call *rpc);
void rpc_upload_records_handle(struct rpc_call *rpc);
void rpc_create_topic_handle(struct rpc_call *rpc);
void rpc_alter_topic_handle(struct rpc_call *rpc);
void rpc_delete_topic_handle(struct rpc_call *rpc);
void rpc_list_topics_handle(struct rpc_call *rpc);
void rpc_describe_topic_handle(struct rpc_call *rpc);
void rpc_find_leader_handle(struct rpc_call *rpc);
void rpc_describe_cluster_handle(struct rpc_call *rpc);
void rpc_change_cluster_handle(struct rpc_call *rpc);
void rpc_list_clients_handle(struct rpc_call *rpc);
void rpc_preview_change_handle(struct rpc_call *rpc);
void rpc_commit_offsets_handle(struct rpc_call *rpc);
void rpc_fetch_offsets_handle(struct rpc_call *rpc);
void rpc_leave_group_handle(struct rpc_call *rpc);
void rpc_list_groups_handle(struct rpc_call *rpc);
void rpc_describe_group_handle(struct rpc_call *rpc);
void rpc_alter_group_handle(struct rpc_call *rpc);
void rpc_failed_records_handle(struct rpc_call *rpc);
void rpc_reset_offsets_handle(struct rpc_call *rpc);
void rpc_delete_group_handle(struct rpc_call *rpc);
void rpc_delete_offsets_handle(struct rpc_call *rpc);
void rpc_login_handle(struct rpc_call *rpc);
void rpc_access_handle(struct rpc_call *rpc);
void rpc_check_acls_handle(struct rpc_call *rpc);
void rpc_health_check_handle(struct rpc_call *rpc);

void rpc_init_producer_handle(struct rpc_call *rpc);
void rpc_end_transaction_handle(struct rpc_call *rpc);
void rpc_list_transactions_handle(struct rpc_call *rpc);
void rpc_describe_transaction_handle(struct rpc_call *rpc);
void rpc_abort_transaction_handle(struct rpc_call *rpc);
void rpc_describe_producers_handle(struct rpc_call *rpc);
/* Convert the transaction of a request, whose id it borrows. NULL becomes one without a
 * producer. */
struct sti_transaction rpc_transaction_of(const Streamit__V1__Transaction *from);

void rpc_list_plugins_handle(struct rpc_call *rpc);
void rpc_reload_handle(struct rpc_call *rpc);
void rpc_list_remote_handle(struct rpc_call *rpc);
void rpc_verify_remote_handle(struct rpc_call *rpc);
void rpc_restore_topic_handle(struct rpc_call *rpc);
/* Make the broker end one of these three calls early. */
void rpc_remote_drain(struct rpc_call *rpc);

void rpc_poll_assignment_handle(struct rpc_call *rpc);
/* Cancel a member's waiting poll. Also used when the call is closed. */
void rpc_poll_assignment_drain(struct rpc_call *rpc);
void rpc_members_free(struct rpc_api *api);

void rpc_fetch_handle(struct rpc_call *rpc);
/* Cancel a waiting fetch. Also used when the call is closed. */
void rpc_fetch_drain(struct rpc_call *rpc);

void rpc_fetch_stream_handle(struct rpc_call *rpc);
void rpc_fetch_stream_sent(struct rpc_call *rpc);
void rpc_fetch_stream_closed(struct rpc_call *rpc);
/* End the stream after the current message, with the error of rpc_context_continues. */
void rpc_fetch_stream_drain(struct rpc_call *rpc);

void rpc_produce_stream_handle(struct rpc_call *rpc);
void rpc_produce_stream_received(struct rpc_call *rpc);
void rpc_produce_stream_sent(struct rpc_call *rpc);
void rpc_produce_stream_closed(struct rpc_call *rpc);
/* Stop reading, finish the requests in progress, and end as rpc_context_continues says. */
void rpc_produce_stream_drain(struct rpc_call *rpc);

/* Calls that are served by a job (forward/async_call.h), and their events. */
void rpc_routed_handle(struct rpc_call *rpc);
void rpc_routed_produce_stream_handle(struct rpc_call *rpc);
void rpc_routed_fetch_stream_handle(struct rpc_call *rpc);
void rpc_consume_handle(struct rpc_call *rpc);
void rpc_job_received(struct rpc_call *rpc);
void rpc_job_sent(struct rpc_call *rpc);
void rpc_job_notify(struct rpc_call *rpc);

void rpc_reflection_handle(struct rpc_call *rpc);
void rpc_reflection_received(struct rpc_call *rpc);
void rpc_reflection_sent(struct rpc_call *rpc);
void rpc_reflection_closed(struct rpc_call *rpc);
/* Abort a reflection stream if the listener is stopping. During a drain the stream stays open. */
void rpc_reflection_drain(struct rpc_call *rpc);

void rpc_health_watch_handle(struct rpc_call *rpc);
void rpc_health_watch_sent(struct rpc_call *rpc);
void rpc_health_watch_closed(struct rpc_call *rpc);

/* ---- handlers/leader.c ---- */
/* Get the address at which the client of a call can reach a node. @return false if it is unknown */
bool rpc_node_address(const struct rpc_call *rpc, int32_t node_id, char host[RPC_HOST_SIZE],
                      int32_t *port);
/* Get that address as "host:port", in `arena`. @return NULL if it is unknown */
char *rpc_leader_hint(const struct rpc_call *rpc, struct net_arena *arena, int32_t node_id);
/* Call sti_broker.locate. @return as that */
int rpc_locate(const struct rpc_api *api, struct sti_location *location);
/* Choose the advertised host of this listener. */
void rpc_advertised_init(struct rpc_api *api);

/* ---- forward/peer_connections.c ---- */
/* Begin to forward calls, and to serve those of other nodes.
 * @return STI_OK, or an error of the peer plugin */
[[nodiscard]] int rpc_links_start(struct rpc_api *api, struct sti_err *err);
/* Ask the client to connect again if this node is not ready. @thread within rpc_begin */
void rpc_links_dismiss_if_unready(struct rpc_call *rpc);
/* Fail the forwarded calls, and take no more from other nodes. May be called again. */
void rpc_links_stop(struct rpc_api *api);
void rpc_links_free(struct rpc_api *api);

/* ---- handlers/health.c: watches ---- */
void rpc_watches_new(struct rpc_api *api);
/* Send the present state to all watchers. */
void rpc_watches_notify(struct rpc_api *api);
/* End all watches and the timer. */
void rpc_watches_end(struct rpc_api *api);
void rpc_watches_free(struct rpc_api *api);

/* True for login, health and reflection, which need no credentials. */
static inline bool rpc_is_public(const struct rpc_call *rpc)
{
    return !rpc->method->broker || rpc->method->handle == rpc_login_handle;
}

static inline const struct sti_broker *rpc_broker(const struct rpc_api *api)
{
    return sti_broker_of(&api->broker);
}

/* ---- services.c, calls.c ---- */
/* As rpc_begin, for a nested call whose `wire` is set. Its client is already authenticated.
 * @param despite_drain  serve it also while the listener drains */
void rpc_begin_nested(struct rpc_api *api, struct rpc_call *rpc, const struct rpc_method *method,
                      const struct sti_request *client, uint64_t address, bool despite_drain);
/* Count the end of a call. The call must not use `api` afterwards. */
void rpc_active_drop(struct rpc_api *api, const struct rpc_method *method);
/* Fill `err` with the message of a node that is shutting down. @return STI_E_UNAVAILABLE */
[[nodiscard]] int rpc_shutting_down(const struct rpc_api *api, struct sti_err *err);

#endif /* STREAMIT_TRANSPORT_GRPC_API_RPC_H */
