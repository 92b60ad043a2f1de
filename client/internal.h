/* internal.h -- what the files of libstreamit share: timers, connections, calls, requests, topics.
 *
 * The *poll thread* waits on gRPC's completion queue. It does all network work, fires the timers
 * and runs the callbacks. Any thread may start a call.
 *
 * Locks. The mutex of a producer, consumer or topic is taken before client->mu. No lock is held
 * during a user's callback, or during a gRPC function that may complete inline.
 *
 * Outcomes. A call starts only on a connected channel. If it then ends with gRPC's own UNAVAILABLE,
 * its outcome is unknown (STI_E_CONNECTION_LOST). A failure to connect is STI_E_UNAVAILABLE:
 * nothing was sent, so a retry is safe.
 *
 * Servers. One list holds the configured servers, followed by the discovered ones. A request that
 * any server can handle goes to the first one whose latest call did not fail.
 */
#ifndef CLIENT_INTERNAL_H
#define CLIENT_INTERNAL_H

#pragma GCC diagnostic push
#pragma GCC diagnostic ignored "-Wstrict-prototypes"
#include <grpc/byte_buffer.h>
#include <grpc/byte_buffer_reader.h>
#include <grpc/grpc.h>
#include <grpc/grpc_security.h>
#include <grpc/slice.h>
#include <grpc/support/alloc.h>
#include <grpc/support/time.h>
#pragma GCC diagnostic pop

#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/assert.h"

/* The process belongs to the application, so a release of this library has no assertions. That
 * includes those in the headers below. */
#undef STI_ASSERT
#define STI_ASSERT STI_DEBUG_ASSERT

#include "lib/base/hash_table.h"
#include "lib/base/list.h"
#include "streamit/client.h"
#include "streamit/v1/streamit.pb-c.h"

#define CLIENT_DEADLINE_SLACK_US 500000u /* added to deadlines, so the server times out first */

/* ---- time and timers (timer.c) --------------------------------------------------------------- */

/* A timer. `fire` runs on the poll thread, exactly once for each start. Before the first start, set
 * `fire` and leave the other fields zero. */
struct client_timer {
    /* A pairing heap. client->timer_mu protects these fields and the next three. */
    struct client_timer *child, *next, **link;
    uint64_t due_us;
    bool armed, cancelled;
    bool awaits_leader; /* set before the start; see client_timers_on_new_leader */
    void (*fire)(struct client_timer *timer, bool cancelled);
};

/* Return the monotonic time. Every `due_us` uses this clock. */
uint64_t client_now_us(void);
/* Return the time `timeout_ms` from now. */
uint64_t client_due_us(uint32_t timeout_ms);
/* Return the delay before a retry. It starts at backoff_min_ms and doubles with each of `failures`,
 * up to backoff_max_ms; up to half is subtracted at random. The result is at least the server's
 * `retry_after_ms`. */
uint64_t client_backoff_us(const struct sti_client *client, uint32_t failures,
                           uint32_t retry_after_ms);
#define CLIENT_BACKOFF_STEPS_ALL 32u /* enough failures to reach backoff_max_ms */
/* A new leader is often the last node to learn of its election. So the backoff after NOT_LEADER is
 * divided by this number, if no other leader is known. */
#define CLIENT_ELECTION_BACKOFF_DIVISOR 4u
/* Convert a time to a gRPC deadline; UINT64_MAX means none. */
gpr_timespec client_deadline(uint64_t due_us);
/* Arm a timer that is not armed. Any thread may call it. */
void client_timer_start(struct sti_client *client, struct client_timer *timer, uint64_t due_us);
/* Make an armed timer fire now, with `cancelled` set. Has no effect on a timer that is not armed.
 */
void client_timer_cancel(struct sti_client *client, struct client_timer *timer);
/* Make all timers with `awaits_leader` due now.
 * @thread poll thread */
void client_timers_on_new_leader(struct sti_client *client);
/* Fire the timers that are due by `until_us`.
 * @return the time of the next timer, or UINT64_MAX
 * @thread poll thread */
uint64_t client_timers_fire(struct sti_client *client, uint64_t until_us);

/* ---- completions (client.c) ---- */

struct client_tag {
    void (*complete)(struct client_tag *tag, bool ok);
};

/* Call grpc_call_start_batch, with the annotation that ThreadSanitizer needs to follow the tag. */
grpc_call_error client_batch_start(grpc_call *call, const grpc_op *ops, size_t count,
                                   struct client_tag *tag);
/* Let the poll thread call a tag. */
void client_tag_post(struct sti_client *client, struct client_tag *tag);
/* Wake the poll thread, so that it checks the timers. */
void client_wake(struct sti_client *client);
/* Return true if the caller runs on this client's poll thread. */
bool client_on_poll_thread(const struct sti_client *client);

/* Initialize a condition variable that uses the monotonic clock. */
void client_cond_init(pthread_cond_t *cond);
/* Wait on a condition variable. Returns false at the deadline. */
bool client_cond_wait_until(pthread_cond_t *cond, pthread_mutex_t *mu, uint64_t due_us);

/* ---- connections (client.c) ---- */

enum client_method {
    CLIENT_PRODUCE_STREAM,
    CLIENT_PRODUCE,
    CLIENT_FETCH_STREAM,
    CLIENT_LIST_OFFSETS,
    CLIENT_DELETE_RECORDS,
    CLIENT_UPLOAD_RECORDS,
    CLIENT_LIST_REMOTE,
    CLIENT_VERIFY_REMOTE,
    CLIENT_RESTORE_TOPIC,
    CLIENT_CREATE_TOPIC,
    CLIENT_ALTER_TOPIC,
    CLIENT_DELETE_TOPIC,
    CLIENT_LIST_TOPICS,
    CLIENT_DESCRIBE_TOPIC,
    CLIENT_FIND_LEADER,
    CLIENT_INIT_PRODUCER,
    CLIENT_DESCRIBE_CLUSTER,
    CLIENT_CHANGE_CLUSTER,
    CLIENT_LIST_PLUGINS,
    CLIENT_RELOAD,
    CLIENT_POLL_ASSIGNMENT,
    CLIENT_COMMIT_OFFSETS,
    CLIENT_FETCH_OFFSETS,
    CLIENT_LEAVE_GROUP,
    CLIENT_LIST_GROUPS,
    CLIENT_DESCRIBE_GROUP,
    CLIENT_ALTER_GROUP,
    CLIENT_FAILED_RECORDS,
    CLIENT_RESET_OFFSETS,
    CLIENT_DELETE_GROUP,
    CLIENT_DELETE_OFFSETS,
    CLIENT_END_TRANSACTION,
    CLIENT_LIST_TRANSACTIONS,
    CLIENT_DESCRIBE_TRANSACTION,
    CLIENT_ABORT_TRANSACTION,
    CLIENT_DESCRIBE_PRODUCERS,
    CLIENT_LOGIN,
    CLIENT_CREATE_USER,
    CLIENT_DELETE_USER,
    CLIENT_LIST_USERS,
    CLIENT_ADD_ACLS,
    CLIENT_REMOVE_ACLS,
    CLIENT_LIST_ACLS,
    CLIENT_ALTER_QUOTA,
    CLIENT_LIST_QUOTAS,
    CLIENT_PROBE, /* a method that no server has; see connect_probe in client.c */
    CLIENT_METHOD_COUNT,
    /* For sti_admin_call: this value plus the index of a method in the service's descriptor. */
    CLIENT_BY_INDEX = CLIENT_METHOD_COUNT
};

/* Return the name and the message types of a method. */
const ProtobufCMethodDescriptor *client_method_descriptor(enum client_method method);

[[nodiscard]] static inline int client_no_memory(struct sti_err *err)
{
    return sti_err_set(err, STI_E_NO_MEMORY, "client: out of memory");
}

#define CLIENT_ADDRESS_SIZE 280u /* bytes of "host:port", with the terminating zero */

/* A server. It is created when its address is first seen, and lives as long as the client. */
struct client_conn {
    struct client_conn *next;
    _Atomic bool failing; /* the latest call or connection attempt failed */
    _Atomic bool tried;   /* a connection attempt has begun */
    _Atomic bool reached; /* it has been connected */
    bool given;           /* it is one of `servers` */
    /* The server that forwards the calls of this one, which cannot be reached; NULL: none. */
    struct client_conn *_Atomic via;
    _Atomic uint64_t detour_due_us; /* no such server is tried before this time */
    struct sti_client *client;
    char *address; /* "host:port" */
    /* client->call_mu protects this field and the next three; see conn_state. */
    grpc_channel *channel;
    void *methods[CLIENT_METHOD_COUNT];
    grpc_channel *spare;       /* replaces `channel` if it connects first; NULL: none */
    uint64_t waiting_since_us; /* for the newer of the two channels to connect; 0: connected */
    /* Why the latest connection attempt failed. client->mu protects this field and the next two. */
    char reason[120];
    bool refused;               /* the connection was refused, or the host does not exist */
    struct client_login *login; /* NULL before the first login */
};

struct client_token {
    grpc_slice header; /* "Bearer ..." */
    uint64_t since_us; /* when the client received the token, which identifies it; 0: no token */
};

struct client_failure;

/* A wait for a connection and a token. The caller provides the memory. */
struct client_connect {
    struct client_tag tag;
    struct client_conn *conn;
    struct client_conn *via; /* has the channel for the call: `conn`, or the server that forwards */
    struct client_conn *trial; /* set before the start: try this server as `via`; else NULL */
    uint64_t due_us;
    /* `failure` is NULL on success. */
    void (*done)(struct client_connect *connect, const struct client_failure *failure);
    bool anonymous;              /* set before the start: the call needs no token */
    bool forwarded;              /* set before the start: the server finds the node for the call */
    struct client_token token;   /* for the call; its header is borrowed until `done` returns */
    struct client_connect *next; /* in the list of waiters for a login */
    struct client_timer wait;
    grpc_call *probe; /* a call that obtains the reason for a failed connection */
    grpc_metadata_array initial, trailing;
    grpc_status_code status;
    grpc_slice details;
};

/* Find or create the server with this address. Returns NULL if memory runs out. */
struct client_conn *client_conn_get(struct sti_client *client, const char *address);
/* Return a server that is not failing, or any server if all are failing.
 * @param after  the search starts after this server; NULL: at the first one */
struct client_conn *client_conn_any(struct sti_client *client, const struct client_conn *after);
/* Record the result of a call: `code` decides whether the server counts as failing. */
void client_conn_record_status(struct client_conn *conn, int code);
/* Connect and log in. `done` runs exactly once, possibly before this function returns. */
void client_connect_start(struct client_connect *connect, struct client_conn *conn,
                          uint64_t due_us);
/* Create a call on the channel of `connect`. Call it only within its `done`, or later. */
grpc_call *client_connect_call(const struct client_connect *connect, enum client_method method,
                               gpr_timespec deadline);
/* Return true if a caller that has been failing since `since_us` should give up early: no server
 * was ever reached, and all refuse the connection or do not exist. `err` then has the reason for
 * each server. */
bool client_all_servers_refuse(struct sti_client *client, uint64_t since_us, struct sti_err *err);
/* Call on_waiting once, if no server was reached for about a second after `since_us`.
 * @locks none */
void client_notify_waiting(struct sti_client *client, uint64_t since_us);
/* Likewise for a call that a server has refused since then, for the reason `why`. */
void client_notify_refused(struct sti_client *client, uint64_t since_us, const char *why);
/* Let the poll thread call on_throttled after its current event. Any lock may be held. */
void client_notify_throttled(struct sti_client *client, const struct client_failure *failure);
/* Return "host:port", with the default port if it is missing. The caller frees the result. Returns
 * NULL if the address is malformed or memory runs out. */
char *client_address_normalise(const char *server, size_t len);
/* Write "host:port", with brackets around an IPv6 address. */
void client_address_format(char out[CLIENT_ADDRESS_SIZE], const char *host, int32_t port);

/* ---- TLS (tls.c) ---- */

/* Check the TLS files, and set client->tls and client->credentials.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_INTERNAL */
[[nodiscard]] int client_tls_init(struct sti_client *client, const struct sti_client_config *config,
                                  struct sti_err *err);

/* ---- authentication (login.c) ---- */

struct client_auth {
    bool logs_in; /* it logs in with `request`; otherwise the token never changes */
    Streamit__V1__LoginRequest request;
    struct client_token token; /* client->mu protects this field and those below */
    struct client_conn *issuer;
    struct client_connect *waiters;
    struct client_timer renew;
    bool renewing; /* `renew` is armed */
    uint64_t renew_us;
};

/* Copy the credentials. Call client_tls_init first, and client_auth_fini even after a failure.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
[[nodiscard]] int client_auth_init(struct sti_client *client,
                                   const struct sti_client_config *config, struct sti_err *err);
/* Overwrite and free the credentials. */
void client_auth_fini(struct sti_client *client);
/* Continue after the channel has connected: get a token if one is needed, then call `done`. */
void client_auth_connected(struct client_connect *connect);
/* Make a failure retriable if the call's token was refused and a login can replace it. */
void client_auth_on_failure(const struct client_connect *connect, struct client_failure *failure);
/* Check that this client may send a secret; `what` is "password" or "token".
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int client_secret_allowed(const struct sti_client *client, const char *what,
                                        struct sti_err *err);
/* Allocate a slice that is overwritten when it is freed. It has space for a terminating zero. */
grpc_slice client_secret_slice(size_t len);

/* ---- calls (call.c) ---- */

struct client_failure {
    struct sti_err err;
    uint32_t retry_after_ms;
    bool has_response;    /* a server of the cluster has sent this error */
    bool other_cluster;   /* the server is of another cluster, and has executed nothing */
    bool over_quota;      /* the wait before the retry is throttle time, which no timeout counts */
    bool at_once;         /* an expired token or a drained stream: no backoff, and no failure */
    int32_t leader_epoch; /* epoch of the leader in the hint; 0: not known */
    char leader_hint[CLIENT_ADDRESS_SIZE]; /* address of the actual leader; "": not known */
};

/* The latest refusal among the attempts of one operation; all zero if there is none. */
struct client_refusal {
    const struct client_conn *from;
    struct sti_err err;
};

/* Record the failure of an attempt, and return the error to report if no later attempt succeeds.
 * The refusal of a server that is up says more than the silence of another one. */
struct sti_err client_refusal_update(struct client_refusal *refusal, const struct client_conn *from,
                                     const struct client_failure *failure);

/* The most metadata entries that a call has. */
#define CLIENT_METADATA_MAX 5u
/* Fill in the metadata of a call, and return the number of entries. Call it only within the
 * `done` of `connect`. */
size_t client_metadata(grpc_metadata to[CLIENT_METADATA_MAX], const struct client_connect *connect);

/* One unary call, from connecting to the response. The caller provides zeroed memory. */
struct client_call {
    struct client_tag tag;
    struct client_connect connect;
    enum client_method method;
    uint64_t due_us;
    uint64_t response_due_us; /* set before the start: replaces due_us once connected; 0: none */
    grpc_call *call;          /* @locks client->call_mu */
    bool cancelled;           /* @locks client->call_mu */
    grpc_byte_buffer *out, *in;
    grpc_metadata_array initial, trailing;
    grpc_metadata metadata[CLIENT_METADATA_MAX];
    grpc_status_code status;
    grpc_slice details;
    /* Runs once for each start, on the poll thread or within client_call_start. `in` is borrowed,
     * and NULL after a failure. The callback may free the call. */
    void (*done)(struct client_call *call, grpc_byte_buffer *in,
                 const struct client_failure *failure);
};

/* Connect and send `out`, which the call takes over. */
void client_call_start(struct client_call *call, struct client_conn *conn,
                       enum client_method method, grpc_byte_buffer *out, uint64_t due_us);
/* Cancel a call; `done` still runs. A call that has not been sent yet ends as soon as it is
 * connected. The caller must keep the call's memory valid. */
void client_call_cancel(struct sti_client *client, struct client_call *call);
/* End a call that has been sent as if its deadline had passed, unless it went to `conn`. */
void client_call_expire_unless(struct sti_client *client, struct client_call *call,
                               const struct client_conn *conn);
/* Return the serialized Error in the trailing metadata of a call, borrowed, or NULL. */
const uint8_t *client_trailer(const grpc_metadata_array *trailing, size_t *len);
/* Convert a gRPC status to a failure. `trailer` holds a serialized Error, or is empty. */
void client_failure_from_status(struct client_failure *out, const char *address,
                                grpc_status_code status, const char *details, size_t details_len,
                                const uint8_t *trailer, size_t trailer_len);
/* Convert a server's Error to a failure. */
void client_failure_from_error(struct client_failure *out, const Streamit__V1__Error *error);
/* Return true if a failure may be retried. An unknown outcome needs an idempotent call. */
bool client_may_retry(uint32_t traits, bool idempotent);
/* Serialize a message. The caller owns the buffer. */
grpc_byte_buffer *client_pack(const ProtobufCMessage *message);
/* Copy a message into one block, which the caller frees. Returns NULL if memory runs out. */
uint8_t *client_gather(grpc_byte_buffer *buffer, size_t *len);

/* The last known coordinator of a group or a transactional id; all zero if it is not known.
 * @locks client->mu */
struct client_coordinator {
    struct client_conn *conn;  /* NULL: not known; any server can name it */
    struct client_conn *asked; /* the last server that was asked to name it; NULL: none yet */
    /* A server that timed out. Hints that name it are ignored, because other nodes learn late that
     * it has failed. */
    struct client_conn *silent;
    uint64_t silent_until_us; /* hints are ignored until this time */
};

/* Return the coordinator if it is known. Otherwise the servers take turns to be asked for it. */
struct client_conn *client_coordinator_conn(struct sti_client *client,
                                            struct client_coordinator *coordinator);
/* Update the coordinator after a response or a `failure` of the server `from`.
 * @return true if another server is now known to be the coordinator */
bool client_coordinator_update(struct sti_client *client, struct client_coordinator *coordinator,
                               struct client_conn *from, const struct client_failure *failure);

/* A request to any server, to a partition's leader or to a coordinator. It is retried until
 * it succeeds, fails permanently or times out. */
struct client_request {
    enum client_method method;
    const ProtobufCMessage *message; /* borrowed until client_request_start returns */
    bool idempotent;
    uint64_t due_us; /* 0: after the timeout of the client. Throttle time is added to it */
    _Atomic uint64_t *throttled_us; /* throttle time is also added here, for waiters; or NULL */
    /* Only for a request to the object store: an attempt that has been sent may last until then.
     * UINT64_MAX: without limit. */
    uint64_t store_due_us;
    uint64_t transfer_us;       /* unless 0: an attempt that has been sent may last this long */
    struct client_conn *conn;   /* server of the latest attempt; NULL: none */
    struct client_topic *topic; /* send to the leader of `partition`; NULL: to any server */
    int32_t partition;
    struct client_coordinator *coordinator; /* send to this coordinator; NULL: none */
    bool fixed;                             /* send only to `conn` */
    bool once;                              /* retry only after a refusal by a quota */
    bool lookup;                            /* it looks up a topic whose id is known */
    bool closing; /* it is part of a close, so throttle time does not extend due_us */
    bool secret;  /* request and response are overwritten before they are freed */
    /* Read `response`, on the poll thread. Returns STI_OK, or an error that it has put into
     * `failure`, which is retried if its traits allow it. NULL: the response is ignored. */
    int (*parse)(struct client_request *req);
    void *result; /* for `parse`: where it writes, or what it has made */
    /* Runs once for each start, on the poll thread or within the start. It may free the request. */
    void (*done)(struct client_request *req, const struct sti_err *err); /* NULL: success */
    void *arg;                                                           /* for `done` */

    void *response;                /* the method's response message; valid during `parse` */
    struct client_failure failure; /* of the latest attempt */

    struct sti_client *client; /* this field and those below are private to request.c */
    struct list_node node;
    struct client_call call;
    struct client_timer retry;
    struct client_refusal refusal;
    grpc_slice packed;
    uint64_t began_us, attempt_us;
    uint32_t failures;
    bool in_doubt; /* an attempt has had an unknown outcome */
    bool cancelled;
};
/* Start a request. Set the fields before `response` first. */
void client_request_start(struct sti_client *client, struct client_request *req);
/* Unpack a response and pass it to `parse`. @return STI_OK, or the error in req->failure */
[[nodiscard]] int client_response_parse(struct client_request *req, const uint8_t *data,
                                        size_t len);
/* Start a request and wait for it. Sets `done` and `arg`.
 * @return STI_OK, an error of `parse`, or a request error (client.h) */
[[nodiscard]] int client_request_run(struct sti_client *client, struct client_request *req,
                                     struct sti_err *err);
/* Make a request fail soon with STI_E_CANCELLED, even if it has not been started yet. */
void client_request_cancel(struct sti_client *client, struct client_request *req);
/* Make all active requests fail soon with STI_E_CANCELLED.
 * @param stop  also refuse new requests, and wait until all have ended */
void client_requests_cancel(struct sti_client *client, bool stop);

/* For `parse`: report a response that lacks something. @return STI_E_INTERNAL */
[[nodiscard]] int client_malformed(struct client_request *req);
/* For `parse`, which must then succeed: set req->result to `size` zeroed bytes that own the
 * response, so that they can point into it.
 * @return req->result, for client_result_free; or NULL, with STI_E_NO_MEMORY in req->failure */
void *client_result_new(struct client_request *req, size_t size);
/* Free a result and its response. NULL is allowed. */
void client_result_free(void *result);

/* An unpacked response, in a list. */
struct client_response {
    struct client_response *next;
    ProtobufCMessage *message;
};
/* A `parse` callback that puts the response in front of the list in req->result. */
int client_parse_response(struct client_request *req);
void client_responses_free(struct client_response *responses);
/* Send a request to all nodes that can be coordinators. A node may respond twice.
 * @param method  its response has the fields `next_node` and `incomplete`
 * @return STI_OK, or a request error (client.h) */
[[nodiscard]] int client_request_all_nodes(struct sti_client *client, enum client_method method,
                                           const ProtobufCMessage *message,
                                           struct client_response **out, struct sti_err *err);
/* Return why such responses are incomplete, or NULL. The text points into one of them. */
const char *client_responses_incomplete(const struct client_response *responses);

/* ---- settings and offsets (admin.c) ---- */

/* Convert settings to protobuf messages, in one block that the caller frees. Returns NULL if memory
 * runs out. */
Streamit__V1__ConfigEntry **client_settings_pack(const struct sti_admin_setting *settings,
                                                 size_t count);
/* Convert a setting of a response. The strings stay in the response. */
struct sti_admin_config client_config_of(const Streamit__V1__TopicConfig *config);

/* sti_admin_list_stable_offset if `stable` is set, else sti_admin_list_offset. */
[[nodiscard]] int client_list_offset(struct sti_client *client, const char *topic,
                                     int32_t partition, int64_t timestamp_ms, bool stable,
                                     int64_t *offset, struct sti_err *err);

/* ---- wire (wire.c) ---- */

/* Size limits for the encoders below. */
#define CLIENT_PRODUCE_HEAD_MAX      352u
#define CLIENT_PRODUCE_PARTITION_MAX 320u
struct client_produce_head {
    uint64_t id, answered;
    int acks;
    uint32_t timeout_ms;
    int32_t replicas_min, replicas_synced_min;
    const Streamit__V1__Transaction *transaction; /* NULL: none */
};
/* Encode the fields of a ProduceStreamRequest that precede its partitions. Returns the length. */
size_t client_encode_produce_head(uint8_t to[CLIENT_PRODUCE_HEAD_MAX],
                                  const struct client_produce_head *head);
/* Encode the fields of a partition that precede its batch. Returns the length.
 * @param topic_id  all zero: not known */
size_t client_encode_produce_partition(uint8_t to[CLIENT_PRODUCE_PARTITION_MAX], const char *topic,
                                       int32_t partition, const uint8_t topic_id[16],
                                       size_t batch_len);

/* A read position in a message that is scattered over gRPC slices. It borrows the slices. */
struct client_cursor {
    const grpc_slice *slices;
    size_t count, index, pos; /* `pos` is within slices[index] */
    size_t left;
};
/* Return a cursor at the start of the slices. */
struct client_cursor client_cursor_make(const grpc_slice *slices, size_t count);
/* Skip or copy `len` bytes. Both return false if fewer bytes are left. */
bool client_cursor_skip(struct client_cursor *at, size_t len);
bool client_cursor_copy(struct client_cursor *at, void *to, size_t len);
/* Read up to `len` bytes in place, and return the number of pieces.
 * @param pieces  out: borrowed; needs one element for each slice of the message */
size_t client_cursor_take(struct client_cursor *at, size_t len, struct sti_slice *pieces);

/* One partition of a FetchResponse. */
struct client_fetch_partition {
    char topic[256];
    int32_t partition;
    bool has_error;
    struct client_failure failure;
    int64_t high_watermark, log_start, next_offset;
    bool diverging; /* the server has lost the records from next_offset on */
    int32_t diverging_epoch, leader_epoch;
    struct client_cursor batches; /* empty if `left` is 0 */
    size_t aborted_count;
    struct client_cursor fields; /* the whole partition */
};
/* Decode the partition's aborted transactions into an array of `aborted_count` elements. */
void client_decode_aborted(const struct client_fetch_partition *part, struct sti_aborted *to);
/* Decode a FetchResponse, and call `visit` for each partition. Returns false if the message is
 * malformed; earlier partitions have then been delivered. */
bool client_decode_fetch(struct client_cursor message,
                         void (*visit)(void *arg, struct client_fetch_partition *part), void *arg);

/* ---- topics (topic.c) ---- */

struct client_leader {
    struct client_conn *conn; /* NULL: there is no leader, or its address is not known */
    int32_t epoch;
    bool suspect; /* it has refused or failed a request since the lookup */
    struct client_conn
        *acked; /* the server with the highest epoch that has stored a batch, or NULL */
    int32_t acked_epoch;
};

/* The cached metadata of a topic. It lives as long as the client. */
struct client_topic {
    struct client_topic *next;
    struct hash_node by_name; /* in client->topics_by_name */
    struct sti_client *client;
    char *name;
    _Atomic int32_t count;         /* partitions; 0: not known yet */
    _Atomic uint32_t version;      /* grows with every update; leaders may then have moved */
    _Atomic bool outdated;         /* the topic was deleted, and perhaps created again */
    _Atomic uint64_t throttled_us; /* the throttle time of all its lookups */
    pthread_mutex_t mu;            /* protects the fields below */
    pthread_cond_t refreshed;      /* signalled when a refresh ends */
    struct client_refresh *running;
    uint64_t refreshes;  /* number of finished refreshes */
    struct sti_err last; /* result of the latest refresh */
    uint64_t message_bytes_max;
    uint8_t id[16];                /* zero: not known */
    struct client_leader *leaders; /* by partition */
    uint32_t lookups;              /* consecutive lookups after which a leader was still missing */
    struct client_conn *last_server; /* the server of the latest such lookup; NULL: none */
    bool lookup_armed;               /* `lookup_timer` is armed */
    struct client_timer lookup_timer;
    bool creating; /* `create` is in progress */
    struct client_request create;
};

/* Find or create the cache entry of a topic. Returns NULL if memory runs out. */
struct client_topic *client_topic_get(struct sti_client *client, const char *name);
/* Look the topic up, or join the lookup in progress, and wait for the result.
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, or a request error (client.h) */
[[nodiscard]] int client_topic_refresh(struct client_topic *topic, uint64_t due_us,
                                       struct sti_err *err);
/* Start a lookup without waiting, unless one is in progress or scheduled. */
void client_topic_refresh_start(struct client_topic *topic);
/* Make a server that creates topics on demand create this one, and wait for it.
 * @return as sti_admin_find_leader; STI_E_UNKNOWN_TOPIC if the server does not create it */
[[nodiscard]] int client_topic_auto_create(struct client_topic *topic, uint64_t due_us,
                                           struct sti_err *err);
/* Like client_topic_auto_create without waiting, and only if the latest lookup did not find the
 * topic. */
void client_topic_auto_create_start(struct client_topic *topic);
/* Call client_topic_refresh if the topic is not known or is outdated. Returns its result, or
 * STI_OK. */
[[nodiscard]] int client_topic_ensure(struct client_topic *topic, uint64_t due_us,
                                      struct sti_err *err);
/* Get the cached id of the topic; all zero if it is not known. */
void client_topic_id(struct client_topic *topic, uint8_t id[16]);
/* Note that `conn` has stored a batch as the leader of this epoch, in the topic with this id. */
void client_topic_leader_acked(struct client_topic *topic, int32_t partition,
                               struct client_conn *conn, int32_t epoch, const uint8_t id[16]);
/* Return true if another server has stored batches, and `conn` is not known to have replaced it. */
bool client_topic_leader_is_former(struct client_topic *topic, int32_t partition,
                                   const struct client_conn *conn);
/* Return the leader of a partition. If it is not known: the last one that has stored a batch, or
 * any server. */
struct client_conn *client_topic_leader(struct client_topic *topic, int32_t partition);
/* Return true if a server other than `from` leads the partition, unless only that server is
 * failing.
 * @param failure  the failure of `from`, or NULL. Its leader hint is applied. If no other leader is
 * known then, a lookup starts */
bool client_topic_leader_moved(struct client_topic *topic, int32_t partition,
                               const struct client_conn *from,
                               const struct client_failure *failure);
/* Return true if a leader that reports an unknown topic or partition (`code`) probably has stale
 * metadata: the latest lookup found the topic.
 * @param id  the expected topic id; NULL or zero: any */
bool client_topic_leader_is_stale(struct client_topic *topic, int code, const uint8_t id[16]);
/* Call client_topic_refresh_start for all known topics. After `other_cluster`, these lookups
 * find out whether the cluster was recovered. */
void client_topics_refresh_start(struct sti_client *client);
/* Schedule the periodic lookup of all known topics. */
void client_topics_watch(struct sti_client *client);
/* Free all cached topics. */
void client_topics_free(struct sti_client *client);

/* ---- the client ---- */

/* Copy a configuration struct, possibly of an older or newer version, over the defaults in *to.
 * @param size_min  the size of the struct's first version
 * @return STI_OK, STI_E_INVALID_ARGUMENT (struct_size is too small) */
[[nodiscard]] int client_config_copy(void *to, size_t size, const void *from, size_t size_min,
                                     const char *what, struct sti_err *err);

/* A cluster id. Calls refer to it without a copy, so it lives as long as the client. */
struct client_cluster {
    struct client_cluster *previous;
    char id[33]; /* 32 hex digits */
};

struct sti_client {
    struct sti_client_config config; /* its strings are copies, or NULL */
    grpc_channel_credentials *credentials;
    bool tls;
    struct client_auth auth;
    grpc_completion_queue *queue;
    pthread_t thread;
    bool thread_started;
    _Atomic bool forwarding_reported;
    struct client_failure
        throttled;             /* for on_throttled, if `over_quota`; only for the poll thread */
    pthread_mutex_t mu;        /* protects the lists */
    pthread_mutex_t call_mu;   /* protects channels and unary calls of gRPC; the innermost lock */
    struct client_conn *conns; /* never empty */
    _Atomic uint32_t conn_count;
    _Atomic bool connected; /* a server was reached at least once */
    _Atomic bool waiting_reported;
    _Atomic uint32_t elections; /* number of calls of client_timers_on_new_leader */
    struct client_topic *topics;
    struct hash_table topics_by_name;
    struct client_cluster
        *_Atomic cluster;     /* NULL before the first lookup; set by the poll thread */
    _Atomic uint32_t cancels; /* number of calls of sti_client_cancel */
    /* Active requests, for cancelling. `mu` protects this field and the next two. */
    struct list requests;
    uint32_t requests_active; /* requests whose `done` has not returned */
    bool stopping;
    pthread_cond_t idle; /* signalled when requests_active becomes 0 */
    struct client_timer watch;
    pthread_mutex_t timer_mu;
    struct client_timer *timers; /* a heap ordered by due_us; protected by timer_mu */
    grpc_channel *wake_channel;
    grpc_call *wake_call; /* an empty gRPC batch on this call wakes the poll thread */
    struct client_tag wake_tag;
};

#endif /* CLIENT_INTERNAL_H */
