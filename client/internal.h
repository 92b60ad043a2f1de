/* internal.h -- what the files of libstreamit share: completions, connections, calls, topics.
 *
 * One thread, the *poll thread*, sits in gRPC's completion queue; it alone does network work and
 * runs callbacks. Calls may be started on any thread. Whatever is to be done later is an alarm on
 * the same queue, so there is no other thread and no timer of our own.
 *
 * Locks: the mutex of a producer, consumer or topic; client->mu (connections, topics, the token)
 * is taken inside them. None is held while a gRPC function that may complete inline, or a user's
 * callback, runs.
 *
 * Sent or not sent. A call is started only on a channel that is connected. If it then ends with
 * gRPC's own UNAVAILABLE, its outcome is unknown (CONNECTION_LOST). A channel that never got
 * connected is UNAVAILABLE of ours: nothing was done, and the call may be repeated.
 *
 * Servers. All that were configured or heard of stand in one list, the configured ones first. Calls
 * that any server can answer go to the first one that did not fail the latest time.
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
#include "lib/base/list.h"
#include "streamit/client.h"
#include "streamit/v1/streamit.pb-c.h"

#define CL_DEADLINE_SLACK_US 500000u /* the server's own TIMED_OUT shall come first */

/* ---- time, alarms (timer.c) ---- */

/* Something to do later on the poll thread. `fire` runs exactly once for each start. All zero but
 * `fire` before the first start. */
struct cl_timer {
    struct cl_timer *child, *next, **link; /* a pairing heap. @locks client->timer_mu, all */
    uint64_t due_us;
    bool armed, cancelled;
    bool
        awaits_leader; /* it waits for a leader: see cl_timers_on_new_leader. Set before the start */
    void (*fire)(struct cl_timer *timer, bool cancelled);
};

/* Monotonic; what `due_us` counts in. */
uint64_t cl_now_us(void);
/* `now` + ms, for a timeout given by a caller. */
uint64_t cl_due_us(uint32_t timeout_ms);
/* How long to wait after the first failure, the second, ...: doubling from the client's
 * backoff_min_ms to its backoff_max_ms, of which a random part between half and all; `retry_after_ms` of
 * a server is the least. */
uint64_t cl_backoff_us(const struct sti_client *client, uint32_t failures, uint32_t retry_after_ms);
/* A new leader is often the last to hear of its election. After NOT_LEADER, when nobody else is
 * known to lead, the pause is shorter by this factor. */
#define CL_ELECTION_BACKOFF_DIVISOR 4u
gpr_timespec cl_deadline(uint64_t due_us);
void cl_timer_start(struct sti_client *client, struct cl_timer *timer, uint64_t due_us);
/* Let it fire now, as cancelled, if it has not fired yet. */
void cl_timer_cancel(struct sti_client *client, struct cl_timer *timer);
/* There is a new leader: threads that wait for one continue. @thread poll thread */
void cl_timers_on_new_leader(struct sti_client *client);
/* Fire what is due until then. @return when the next one is. @thread poll thread */
uint64_t cl_timers_fire(struct sti_client *client, uint64_t until_us);

/* ---- completions (client.c) ---- */

struct cl_tag {
    void (*complete)(struct cl_tag *tag, bool ok);
};

/* What a tag is given to gRPC with: the one way, so that a checker of threads can follow. */
grpc_call_error cl_batch_start(grpc_call *call, const grpc_op *ops, size_t count,
                               struct cl_tag *tag);
/* Have the poll thread look at the alarms again. */
void cl_wake(struct sti_client *client);
bool cl_on_poll_thread(const struct sti_client *client);

/* A condition whose timed waits use the monotonic clock. */
void cl_cond_init(pthread_cond_t *cond);
/* @return false when the time is over */
bool cl_cond_wait_until(pthread_cond_t *cond, pthread_mutex_t *mu, uint64_t due_us);

/* ---- connections (client.c) ---- */

enum cl_method {
    CL_PRODUCE_STREAM,
    CL_FETCH_STREAM,
    CL_LIST_OFFSETS,
    CL_DELETE_RECORDS,
    CL_CREATE_TOPIC,
    CL_ALTER_TOPIC,
    CL_DELETE_TOPIC,
    CL_LIST_TOPICS,
    CL_DESCRIBE_TOPIC,
    CL_FIND_LEADER,
    CL_INIT_PRODUCER,
    CL_DESCRIBE_CLUSTER,
    CL_CHANGE_CLUSTER,
    CL_POLL_ASSIGNMENT,
    CL_COMMIT_OFFSETS,
    CL_FETCH_OFFSETS,
    CL_LEAVE_GROUP,
    CL_LIST_GROUPS,
    CL_DESCRIBE_GROUP,
    CL_RESET_OFFSETS,
    CL_DELETE_GROUP,
    CL_LOGIN,
    CL_CREATE_USER,
    CL_DELETE_USER,
    CL_LIST_USERS,
    CL_ADD_ACLS,
    CL_REMOVE_ACLS,
    CL_LIST_ACLS,
    CL_PROBE, /* no server has it: see connecting in client.c */
    CL_METHOD_COUNT
};

#define CL_ADDRESS_SIZE 280u /* of "host:port", with its end */

/* A server. Made when first heard of, kept until the client goes. */
struct cl_conn {
    struct cl_conn *next;
    _Atomic bool failing; /* the latest attempt to get something from it failed */
    struct sti_client *client;
    char *address; /* "host:port" */
    grpc_channel *channel;
    void *methods[CL_METHOD_COUNT];
    char reason[120]; /* the latest attempt to connect failed. @locks client->mu, as refused */
    bool refused;     /* at once and by somebody, or it does not exist */
    struct cl_login *login; /* NULL: there was none. @locks client->mu */
};

struct cl_token {
    grpc_slice header; /* "Bearer ..." */
    uint64_t since_us; /* when the client got it, which also identifies it; 0: there is none */
};

struct cl_failure;

/* Waits until a connection and a token are there, or are known not to come. Owner's memory. */
struct cl_connect {
    struct cl_tag tag;
    struct cl_conn *conn;
    grpc_connectivity_state seen;
    uint64_t due_us;
    void (*done)(struct cl_connect *connect, const struct cl_failure *failure); /* NULL: ready */
    bool anonymous;          /* it needs no token. Set before the start */
    struct cl_token token;   /* for the call; its header is borrowed until `done` returns */
    struct cl_connect *next; /* among those that wait for a login */
    struct cl_timer wait;
    grpc_call *probe; /* the call that is told why there is no connection */
    grpc_metadata_array initial, trailing;
    grpc_status_code status;
    grpc_slice details;
};

/* NULL: out of memory. */
struct cl_conn *cl_conn_get(struct sti_client *client, const char *address);
/* A server that is not failing, if there is one.
 * @param after  that was asked before; NULL: none */
struct cl_conn *cl_conn_any(struct sti_client *client, const struct cl_conn *after);
/* A server has answered, or failed with this code: is it of use? */
void cl_conn_record_status(struct cl_conn *conn, int code);
/* done runs exactly once, possibly before this returns. */
void cl_connect_start(struct cl_connect *connect, struct cl_conn *conn, uint64_t due_us);
/* Should a caller that fails since `since_us` give up early? Yes if no server was ever reached, and
 * all refuse the connection or do not exist: the addresses are wrong, or nothing runs there. `err`
 * then has the reason of each. */
bool cl_all_servers_refuse(struct sti_client *client, uint64_t since_us, struct sti_err *err);
/* It goes on trying: call on_waiting of the configuration if it is time. @locks none */
void cl_notify_waiting(struct sti_client *client, uint64_t since_us);
/* "host:port" with the default port added; malloc'ed. NULL: not an address. */
char *cl_address_normalise(const char *server, size_t len);
void cl_address_format(char out[CL_ADDRESS_SIZE], const char *host, int32_t port);

/* ---- TLS (tls.c) ---- */

/* Set client->tls and client->credentials. */
int cl_tls_init(struct sti_client *client, const struct sti_client_config *config,
                struct sti_err *err);

/* ---- authentication (login.c) ---- */

struct cl_auth {
    bool logs_in; /* with `request`; otherwise the token never changes */
    Streamit__V1__LoginRequest request;
    struct cl_token token; /* @locks client->mu, as all below */
    struct cl_conn *issuer;
    struct cl_connect *waiters;
    struct cl_timer renew;
    bool renewing; /* `renew` is armed */
    uint64_t renew_us;
};

/* After cl_tls_init. cl_auth_fini is needed also after a failure. */
int cl_auth_init(struct sti_client *client, const struct sti_client_config *config,
                 struct sti_err *err);
void cl_auth_fini(struct sti_client *client);
/* The channel is connected: get a token if one is needed, then call `done`. */
void cl_auth_connected(struct cl_connect *connect);
/* A call has failed. If its token was refused and a login can replace it, make that retriable. */
void cl_auth_on_failure(const struct cl_connect *connect, struct cl_failure *failure);
/* May this client send a "password" or a "token"? @return STI_OK, STI_E_INVALID_ARGUMENT */
int cl_secret_allowed(const struct sti_client *client, const char *what, struct sti_err *err);
/* A slice that is overwritten when it is freed, with room for a zero behind it. */
grpc_slice cl_secret_slice(size_t len);

/* ---- calls (call.c) ---- */

struct cl_failure {
    struct sti_err err;
    uint32_t retry_after_ms;
    bool expired;         /* only the token was old: repeat at once, and count no failure */
    int32_t leader_epoch; /* of the leader in the hint; 0: not known */
    char leader_hint[CL_ADDRESS_SIZE]; /* who leads the partition instead; "": not known */
};

/* The metadata of every call; only within the `done` of `connect`. @return their number */
#define CL_METADATA_MAX 3u
size_t cl_metadata(grpc_metadata to[CL_METADATA_MAX], const struct cl_connect *connect);

/* One unary call, from connecting to its answer. Owner's memory, all zero before its first use. */
struct cl_call {
    struct cl_tag tag;
    struct cl_connect connect;
    enum cl_method method;
    uint64_t due_us;
    grpc_call *call; /* @locks client->call_mu */
    bool cancelled;  /* @locks client->call_mu */
    grpc_byte_buffer *out, *in;
    grpc_metadata_array initial, trailing;
    grpc_metadata metadata[CL_METADATA_MAX];
    grpc_status_code status;
    grpc_slice details;
    /* Runs once for each start, on the poll thread or inside the start. `in` is borrowed, NULL with
     * a failure. May free the owner's memory. */
    void (*done)(struct cl_call *call, grpc_byte_buffer *in, const struct cl_failure *failure);
};

/* Connect and call. `out` is given. */
void cl_call_start(struct cl_call *call, struct cl_conn *conn, enum cl_method method,
                   grpc_byte_buffer *out, uint64_t due_us);
/* Ask a call to end soon; done still runs. At any time, also before the start: it then ends as soon
 * as it is connected. The caller makes sure that it has not freed the memory. */
void cl_call_cancel(struct sti_client *client, struct cl_call *call);
/* The serialized Error in the trailing metadata of a call; NULL: none. Borrowed. */
const uint8_t *cl_trailer(const grpc_metadata_array *trailing, size_t *len);
/* Turn a gRPC status into ours; `trailer` holds a serialized Error, or is empty. */
void cl_failure_from_status(struct cl_failure *out, const char *address, grpc_status_code status,
                            const char *details, size_t details_len, const uint8_t *trailer,
                            size_t trailer_len);
void cl_failure_from_error(struct cl_failure *out, const Streamit__V1__Error *error);
/* Is a failure one that may be tried again? An unknown outcome only if the call is idempotent. */
bool cl_may_retry(uint32_t traits, bool idempotent);
grpc_byte_buffer *cl_pack(const ProtobufCMessage *message);
/* All bytes of a message in one malloc'ed block; NULL: out of memory. */
uint8_t *cl_gather(grpc_byte_buffer *buffer, size_t *len);

/* Who owns a consumer group, as last heard. All zero: not known. @locks client->mu */
struct cl_coordinator {
    struct cl_conn *conn;     /* NULL: any server can say it */
    struct cl_conn *silent;   /* did not answer in time: others that name it are not believed ... */
    uint64_t silent_until_us; /* ... until then, since they hear late that it has gone */
};

/* The server to ask about a group.
 * @param after  that was asked before; NULL: none */
struct cl_conn *cl_coordinator_conn(struct sti_client *client, struct cl_coordinator *coordinator,
                                    const struct cl_conn *after);
/* Learn from an answer, or a failure. @return true: the owner can be asked at once */
bool cl_coordinator_update(struct sti_client *client, struct cl_coordinator *coordinator,
                           struct cl_conn *from, const struct cl_failure *failure);

/* A call to any server, to the leader of a partition, or to the owner of a group, repeated until it
 * succeeds, is refused or is out of time. */
struct cl_request {
    enum cl_method method;
    const ProtobufCMessage *message; /* borrowed until the start returns */
    bool idempotent;
    uint64_t due_us;
    struct cl_conn *conn;   /* that was asked last: another one comes first. NULL: none */
    struct cl_topic *topic; /* whose leader of `partition` is asked; NULL: any server */
    int32_t partition;
    struct cl_coordinator *coordinator; /* of the group that it is about; NULL: it is about none */
    bool fixed;                         /* only `conn` is asked */
    bool once;                          /* it is not repeated */
    bool secret; /* request and response are overwritten before they are freed */
    /* Look at the response. @return STI_OK, or a row's error that may be tried again by its traits
     */
    int (*parse)(struct cl_request *req, const uint8_t *data, size_t len,
                 struct cl_failure *failure);
    /* Runs once for each start, on the poll thread or inside the start. May free the memory. */
    void (*done)(struct cl_request *req, const struct sti_err *err); /* err NULL: success */
    void *arg;                                                       /* done's */

    struct sti_client *client; /* request.c's own from here on */
    struct list_node node;
    struct cl_call call;
    struct cl_timer retry;
    struct cl_failure failure;
    grpc_slice packed;
    uint64_t began_us;
    uint32_t failures;
    bool cancelled;
};
/* A `parse` for answers that say nothing but that it is done. */
int cl_parse_nothing(struct cl_request *req, const uint8_t *data, size_t len,
                     struct cl_failure *failure);
void cl_request_start(struct sti_client *client, struct cl_request *req);
/* The same, and wait for it. Not on the poll thread. */
int cl_request_run(struct sti_client *client, struct cl_request *req, struct sti_err *err);
/* Have an ask end soon, as CANCELLED; also one that is about to be started. */
void cl_request_cancel(struct sti_client *client, struct cl_request *req);
/* Have every ask that is under way end soon, as CANCELLED.
 * @param stop  none is started any more; returns when all have ended */
void cl_requests_cancel(struct sti_client *client, bool stop);

/* ---- wire (wire.c) ---- */

/* Of a ProduceStreamRequest what stands before its rows, and of a row what stands before its batch.
 * @return bytes */
#define CL_PRODUCE_HEAD_MAX 64u
#define CL_PRODUCE_ROW_MAX  320u
struct cl_produce_head {
    uint64_t id, answered;
    int acks;
    uint32_t timeout_ms;
    int32_t replicas_min, replicas_synced_min;
};
size_t cl_encode_produce_head(uint8_t to[CL_PRODUCE_HEAD_MAX], const struct cl_produce_head *head);
size_t cl_encode_produce_row(uint8_t to[CL_PRODUCE_ROW_MAX], const char *topic, int32_t partition,
                             size_t batch_len);

/* A place in a message that lies scattered over slices, and where reading must stop. Borrows the
 * slices. */
struct cl_cursor {
    const grpc_slice *slices;
    size_t count, index, pos; /* pos: in slices[index] */
    size_t left;
};
struct cl_cursor cl_cursor_make(const grpc_slice *slices, size_t count);
/* Move on. @return false when fewer bytes are left (then the place is undefined) */
bool cl_cursor_skip(struct cl_cursor *at, size_t len);
bool cl_cursor_copy(struct cl_cursor *at, void *to, size_t len);
/* Take the next `len` bytes, at most as many as are left, where they lie.
 * @param pieces  out: at most as many as the message has slices; borrowed as those are
 * @return how many */
size_t cl_cursor_take(struct cl_cursor *at, size_t len, struct sti_slice *pieces);

/* One row of a FetchResponse. */
struct cl_fetch_row {
    char topic[256];
    int32_t partition;
    bool has_error;
    struct cl_failure failure;
    int64_t high_watermark, log_start, next_offset;
    bool diverging; /* records from next_offset on were lost */
    int32_t diverging_epoch, leader_epoch;
    struct cl_cursor batches; /* left 0: none */
};
/* Read a FetchResponse, row by row. @return false when it is malformed; rows before were given */
bool cl_decode_fetch(struct cl_cursor message, void (*row)(void *arg, struct cl_fetch_row *row),
                     void *arg);

/* ---- topics (topic.c) ---- */

struct cl_leader {
    struct cl_conn *conn; /* NULL: nobody leads, or its address is not known */
    int32_t epoch;
    bool suspect; /* it has refused or failed since it was looked up */
};

/* What is known of a topic; lives as long as the client. */
struct cl_topic {
    struct cl_topic *next;
    struct sti_client *client;
    char *name;
    _Atomic int32_t count;    /* partitions; 0: not known yet */
    _Atomic uint32_t version; /* grows with every answer: leaders may have moved */
    _Atomic bool outdated;    /* it was deleted, and perhaps created again */
    pthread_mutex_t mu;       /* all below */
    pthread_cond_t refreshed; /* a refresh has ended */
    struct cl_refresh *running;
    uint64_t refreshes;  /* that have ended */
    struct sti_err last; /* of the latest one */
    uint64_t message_bytes_max;
    uint8_t id[16];              /* zero: not known */
    struct cl_leader *leaders;   /* by partition */
    uint32_t lookups;            /* in a row that found no leader for a partition that lacks one */
    struct cl_conn *last_server; /* the server of the last of them; NULL: none */
    bool lookup_armed;           /* `look` is armed, for the next one */
    struct cl_timer lookup_timer;
};

/* NULL: out of memory. */
struct cl_topic *cl_topic_get(struct sti_client *client, const char *name);
/* Look the topic up, unless that is under way; waits for the answer. Not on the poll thread. */
int cl_topic_refresh(struct cl_topic *topic, uint64_t due_us, struct sti_err *err);
/* The same without waiting. Any thread. */
void cl_topic_refresh_start(struct cl_topic *topic);
/* Somebody wants to write to a topic that is not there: a server that makes topics on demand does
 * so now, and is waited for. @return STI_OK: it is there; STI_E_UNKNOWN_TOPIC: it will not be; ...
 */
int cl_topic_auto_create(struct cl_topic *topic, uint64_t due_us, struct sti_err *err);
/* Look it up if it is not known yet, waiting. */
int cl_topic_ensure(struct cl_topic *topic, uint64_t due_us, struct sti_err *err);
/* The topic's id as it is known now; zero: it is not. */
void cl_topic_id(struct cl_topic *topic, uint8_t id[16]);
/* The connection to a partition's leader; some server when it is not known. */
struct cl_conn *cl_topic_leader(struct cl_topic *topic, int32_t partition);
/* Does another server than `from` lead a partition, and can be asked at once?
 * @param failure  of `from`: its hint is taken, and if the answer is no, the topic is looked up.
 * NULL: there was none */
bool cl_topic_leader_moved(struct cl_topic *topic, int32_t partition, const struct cl_conn *from,
                           const struct cl_failure *failure);
/* A leader says that a topic or partition does not exist. Has it only not heard of it yet? It has
 * if the latest lookup found the topic.
 * @param id  of the topic that is meant, NULL or zero: any */
bool cl_topic_leader_is_stale(struct cl_topic *topic, int code, const uint8_t id[16]);
/* Look up again what is known, now and then. */
void cl_topics_watch(struct sti_client *client);
void cl_topics_free(struct sti_client *client);

/* ---- the client ---- */

/* Take a configuration that may be of an older or newer program over the defaults in *to.
 * @param size_min  what the first version of the struct had */
int cl_config_copy(void *to, size_t size, const void *from, size_t size_min, const char *what,
                   struct sti_err *err);

struct sti_client {
    struct sti_client_config config; /* strings: our own copies, or NULL */
    grpc_channel_credentials *credentials;
    bool tls;
    struct cl_auth auth;
    grpc_completion_queue *queue;
    pthread_t thread;
    bool thread_started;
    pthread_mutex_t mu;      /* lists */
    pthread_mutex_t call_mu; /* handles of calls, for cancelling; innermost */
    struct cl_conn *conns;   /* never empty */
    _Atomic uint32_t conn_count;
    _Atomic bool connected; /* to any server, at any time */
    _Atomic bool waiting_reported;
    _Atomic uint32_t elections; /* that were heard of: calls of cl_timers_on_new_leader */
    struct cl_topic *topics;
    _Atomic uint32_t cancels; /* calls of sti_client_cancel */
    struct list requests;     /* under way, for cancelling. @locks mu, as asking and stopping */
    uint32_t requests_active; /* whose `done` has not returned */
    bool stopping;
    pthread_cond_t idle; /* no ask is under way. @locks mu */
    struct cl_timer watch;
    pthread_mutex_t timer_mu;
    struct cl_timer *timers; /* a heap by due_us. @locks timer_mu */
    grpc_channel *wake_channel;
    grpc_call *wake_call; /* its only use: an empty batch is a completion at once */
    struct cl_tag wake_tag;
};

#endif /* CLIENT_INTERNAL_H */
