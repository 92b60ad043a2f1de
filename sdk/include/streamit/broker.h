/* streamit/broker.h -- interface "streamit.broker": the operations of the commit log, for all
 * transports.
 *
 * A transport translates between its protocol and these calls. Topics, offsets, limits and
 * permissions are the broker's task. The API suits gRPC, the Kafka protocol and use within the
 * process: produce, fetch and list-offsets take many partitions, and each gets its own result.
 *
 * Calls. A call struct is the caller's memory, with everything it points to, from the call until
 * `done`. A function that returns STI_OK runs `done` exactly once, on any thread, possibly before
 * it returns; one that returns an error never runs it. `done` must not block. Each row has its own
 * status. An error of the whole call means that it applies to all rows (shutdown, authentication).
 * Nothing here waits for a disk, or for a lock held over file I/O, on the caller's thread: a small
 * produce call may write into memory of the operating system on it, and then run, before it
 * returns, its own `done` and that of a fetch that waited for the records. So do not hold a lock
 * during produce that a `done` takes. A compressed batch is decompressed by produce, before it
 * returns, to check its records. That may take up to STI_BATCH_INFLATED_MAX bytes of memory and
 * some 100 ms, however small the batch is: a transport leaves such a call to the executor, and
 * makes few at a time.
 *
 * Order. Appends to one partition that arrive over one connection are appended in the order of the
 * produce calls. Calls may complete in any order. If a protocol requires responses in order, its
 * transport has to sort them.
 *
 * Backpressure. The bytes of produce calls in flight are limited (broker.inflight_bytes_max), and
 * one connection may use only a part of the free rest. Beyond the limit every row gets THROTTLED
 * and retry_after_ms. A transport that can stop reading from its clients calls `admit` first.
 *
 * Quotas. Client ids and principals may have quotas for bytes and calls (broker.quotas). A call
 * beyond a quota fails with THROTTLED and the time to wait before a retry. Both are in every row if
 * the call has rows; otherwise the call itself returns the error, and the time is in
 * request->retry_after_ms.
 *
 * Permissions. The transport calls `authenticate` once per call or per connection, as its protocol
 * requires. The broker checks permissions itself (auth.h). A row without permission gets
 * PERMISSION_DENIED with the operation and the resource.
 *
 * Visibility. Fetch never returns a record at or above the high watermark. With flush.policy=commit
 * it also returns no record that could be lost in a power failure.
 *
 * Other protocols. The requests of Kafka's protocol (Produce, Fetch, ListOffsets, Metadata,
 * CreateTopics ...) correspond to these calls; only its transport would map the error codes.
 *
 * Caveats. Rows are answered individually: a produce call may succeed for one partition and fail
 * for the next. TIMED_OUT means that the acknowledgement did not arrive in time; the records may be
 * stored. topic_id, if not zero, takes precedence over the name; if they do not match, the status
 * is UNKNOWN_TOPIC.
 */
#ifndef STREAMIT_BROKER_H
#define STREAMIT_BROKER_H

#include "streamit/auth.h"
#include "streamit/plugin.h"
#include "streamit/request.h"
#include "streamit/slice.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_BROKER_ID    "streamit.broker"
#define STI_BROKER_MAJOR 0
#define STI_BROKER_MINOR 12

#define STI_TOPIC_NAME_MAX 249u

/* ---- produce */

enum sti_acks {
    STI_ACKS_NONE = 0,   /* nothing is promised */
    STI_ACKS_LEADER = 1, /* in the leader's log (synced, with flush.policy=commit) */
    STI_ACKS_QUORUM =
        2 /* in the log of every in-sync replica, and of at least min.insync.replicas */
};

/* Keeps the order of batches without a producer id, where a stream has several requests under way.
 * Caller's memory, one for each stream and partition, all zero at first; it outlives the calls of
 * all rows that name it. Only the broker looks into it.
 *
 * The caller numbers the rows of a stream and partition: 0, 1, 2 ..., with 0 behind 2^31 - 1. A row
 * is appended only if the one with the number before it was. Otherwise it is refused with
 * PRECONDITION, retriable. So a row that fails for any reason, also within the transport, stops
 * those behind it. A row with base_offset -1 was not appended.
 *
 * When the client has read of the failure, the caller begins a new epoch, in which it counts from 0
 * again. Rows of an older epoch are refused from then on. */
struct sti_produce_order {
    int32_t epoch, next;
};

struct sti_produce_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    const struct sti_slice *slices; /* exactly one record batch v2; borrowed until done */
    uint32_t slice_count;
    /* results */
    int32_t status;
    int64_t base_offset; /* of the batch, -1 when not appended */
    int64_t log_start;
    int64_t append_time_ms;  /* -1 unless the topic stamps on append */
    int32_t leader_epoch;    /* of the batch; with NOT_LEADER that of the leader in the hint */
    int32_t leader_hint;     /* node that leads, with NOT_LEADER; else -1 */
    int32_t replicas;        /* how many replicas hold it at the time of the answer */
    int32_t replicas_synced; /* and how many have synced it */
    uint32_t retry_after_ms; /* with THROTTLED, UNAVAILABLE; else 0 */
    uint32_t reserved;
    uint64_t bytes_needed; /* with DISK_FULL; else 0 */
    struct sti_err err;
    /* since 0.7: the order of a stream */
    struct sti_produce_order *order; /* NULL: the row stands alone */
    int32_t order_epoch, order_sequence;
};

struct sti_produce {
    uint32_t struct_size;
    int32_t acks;        /* enum sti_acks */
    uint32_t timeout_ms; /* how long to wait for the acks; 0: broker's default */
    uint32_t row_count;  /* >= 1 */
    const struct sti_request *request;
    struct sti_produce_row *const *rows;
    int32_t replicas_min;        /* floor: an error rather than a weaker ack; 0: none */
    int32_t replicas_synced_min; /* floor of synced replicas; 0: none */
    void (*done)(struct sti_produce *call);
    void *user; /* the caller's */
};

/* Bytes that each row counts in addition to its records, until its call is complete. */
#define STI_PRODUCE_ROW_COST 1024u

/* Bytes that a call counts towards broker.inflight_bytes_max, and the value for `admit`. */
static inline uint64_t sti_produce_cost(const struct sti_produce *call)
{
    uint64_t cost = (uint64_t)call->row_count * STI_PRODUCE_ROW_COST;
    uint32_t i;
    for (i = 0; i < call->row_count; i++) {
        cost += sti_slices_len(call->rows[i]->slices, call->rows[i]->slice_count);
    }
    return cost;
}

/* A request for a new producer id. Caller's memory until `done`, which runs exactly once, possibly
 * before the call returns, on any thread. */
struct sti_init_producer {
    uint32_t struct_size;
    uint32_t retry_after_ms; /* result */
    const struct sti_request *request;
    /* results */
    int32_t status;
    int32_t producer_epoch;
    int64_t producer_id; /* -1 with an error */
    struct sti_err err;
    void (*done)(struct sti_init_producer *call);
    void *user;     /* the caller's */
    void *state[2]; /* the broker's; zero before the call */
};

/* ---- fetch */

#define STI_FETCH_SLICES_MAX 16u

enum sti_isolation { STI_READ_UNCOMMITTED = 0, STI_READ_COMMITTED = 1 };

struct sti_fetch_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    int64_t offset;       /* first wanted */
    uint32_t max_bytes;   /* of this partition */
    int32_t leader_epoch; /* that the caller knows, or -1: checked when given */
    /* results */
    int32_t status;
    int32_t current_leader_epoch;
    int32_t leader_hint; /* with NOT_LEADER; else -1 */
    uint32_t slice_count;
    int64_t high_watermark; /* -1 if not known, and with errors but OFFSET_OUT_OF_RANGE */
    int64_t last_stable;
    int64_t log_start;
    uint64_t bytes;
    struct sti_slice slices[STI_FETCH_SLICES_MAX]; /* whole batches, from the one that contains
                                                      `offset`; referenced: the caller releases
                                                      each, see sti_fetch_release */
    struct sti_err err;
    /* since 0.2 */
    int32_t last_epoch; /* leader epoch of the batch that the caller read before `offset`, or -1:
                           compared with this log, see diverging_offset */
    /* since 0.4 */
    uint32_t retry_after_ms; /* result: with THROTTLED, UNAVAILABLE; else 0 */
    /* since 0.5: results */
    int64_t diverging_offset; /* -1, or the log differs from what the caller has read: records from
                                 this offset on were lost, and new ones have their offsets or will.
                                 Status is STI_OK, and there are no slices: go on reading here */
    int32_t diverging_epoch;  /* epoch of the batch before diverging_offset, which is the next
                                 last_epoch; -1: none is known */
    /* since 0.6: results, so that a wire can send file ranges without looking into the batches */
    int32_t next_last_epoch; /* leader epoch of the last batch of the slices: the last_epoch of the
                                next fetch; -1 without slices */
    int64_t next_offset;     /* the offset after that batch: the `offset` of the next fetch. Without
                                slices it is `offset` */
};

struct sti_fetch {
    uint32_t struct_size;
    uint32_t flags; /* STI_FETCH_* */
    const struct sti_request *request;
    struct sti_fetch_row *const *rows;
    uint32_t row_count;   /* >= 1 */
    uint32_t max_bytes;   /* over all rows; the first batch comes whole even if it is larger */
    uint32_t min_bytes;   /* wait until there are this many ... */
    uint32_t max_wait_ms; /* ... or this has passed; 0: answer at once */
    int32_t isolation;    /* enum sti_isolation */
    uint32_t reserved;
    void (*done)(struct sti_fetch *call);
    void *user;     /* the caller's */
    void *state[2]; /* the broker's; zero before the call */
};

#define STI_FETCH_MEMORY 0x1u /* the wire needs bytes in memory, not file ranges */

/* Release every slice of an answered fetch that has not been handed on. */
static inline void sti_fetch_release(struct sti_fetch *call)
{
    uint32_t r, s;
    for (r = 0; r < call->row_count; r++) {
        for (s = 0; s < call->rows[r]->slice_count; s++) {
            sti_slice_release(&call->rows[r]->slices[s]);
        }
        call->rows[r]->slice_count = 0;
    }
}

/* ---- list offsets */

#define STI_OFFSET_LATEST   (-1) /* the high watermark */
#define STI_OFFSET_EARLIEST (-2) /* the log start      */

struct sti_list_offsets_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    int64_t timestamp_ms; /* STI_OFFSET_*, or a time: of the first record at or after it */
    /* results */
    int32_t status;
    int32_t leader_epoch;
    int64_t offset;   /* -1: none found */
    int64_t found_ms; /* timestamp of that record; -1: none, or with STI_OFFSET_* */
    struct sti_err err;
    /* since 0.4 */
    uint32_t retry_after_ms; /* with THROTTLED, UNAVAILABLE; else 0 */
    uint32_t reserved;
};

struct sti_list_offsets {
    uint32_t struct_size;
    uint32_t row_count;
    const struct sti_request *request;
    struct sti_list_offsets_row *const *rows;
    void (*done)(struct sti_list_offsets *call);
    void *user;
    void *state[2]; /* the broker's; zero before the call */
};

/* ---- topics */

struct sti_config_entry {
    const char *key;   /* "segment.bytes" */
    const char *value; /* NULL in an alteration: back to the default */
};

/* A topic to create, alter or delete. */
struct sti_topic_change {
    uint32_t struct_size;
    int32_t partitions;  /* create: >= 1, or -1 for the node's default; alter: the new total, or -1:
                            unchanged */
    int32_t replication; /* create: >= 1, or -1 for the default */
    uint32_t flags;      /* STI_TOPIC_* */
    const struct sti_request *request;
    const char *name;
    const struct sti_config_entry *const *config; /* config_count entries, or NULL */
    uint32_t config_count;
    uint32_t timeout_ms;
    /* results */
    int32_t status;
    int32_t partition_count;
    int32_t replication_factor;
    uint8_t topic_id[16]; /* since minor 10: create_topic takes it, unless it is zero. A topic of
                             this name and id that is there is no error */
    uint32_t retry_after_ms;
    struct sti_err err;
    void (*done)(struct sti_topic_change *call);
    void *user;
    void *state[2]; /* the broker's; zero before the call */
};

#define STI_TOPIC_VALIDATE_ONLY 0x1u
/* Since minor 10, for alter_topic with the name "": the settings become the defaults of all topics
 * that have no value of their own. */
#define STI_TOPIC_DEFAULTS 0x2u

/* What describe and list visit. Everything is borrowed for the visit. */
struct sti_partition_info {
    uint32_t struct_size;
    int32_t partition;
    int32_t leader; /* node id, -1: none */
    int32_t leader_epoch;
    const int32_t *replicas;
    const int32_t *isr;
    uint32_t replica_count, isr_count;
    int64_t log_start, high_watermark, log_end; /* -1 where this node does not know */
    uint64_t bytes;
    int32_t status; /* STI_OK, or why it takes no appends */
    /* Since minor 8. 0, or replicas are being moved: how many of the first ones will stay */
    uint32_t target_count;
};

enum sti_config_source {
    STI_CONFIG_DEFAULT = 0,
    STI_CONFIG_NODE = 1,
    STI_CONFIG_TOPIC = 2,
    STI_CONFIG_CLUSTER = 3 /* since minor 10: the cluster's default for all topics */
};

struct sti_topic_config {
    uint32_t struct_size;
    int32_t source; /* enum sti_config_source */
    const char *key;
    const char *value;
    const char *help;
};

struct sti_topic_info {
    uint32_t struct_size;
    int32_t replication;
    const char *name;
    uint8_t topic_id[16];
    uint32_t partition_count;
    uint32_t config_count;
    const struct sti_partition_info *const *partitions;
    const struct sti_topic_config *const *config;
    /* Since minor 11: how many partitions have no leader, and how many have a replica that is not
     * in sync */
    uint32_t leaderless, under_replicated;
};

struct sti_node_info {
    uint32_t struct_size;
    int32_t node_id;
    const char *host; /* "" when it is this node, whose address the transport knows best, and from
                         find_leader: find_node has the address */
    int32_t port;
    int32_t leader_epoch;
};

/* ---- the cluster */

enum sti_cluster_node_state {
    STI_NODE_IS_UP = 0,
    STI_NODE_IS_FENCED = 1,
    STI_NODE_IS_DRAINING = 2
};

struct sti_cluster_node {
    uint32_t struct_size;
    int32_t node_id;
    int32_t state; /* enum sti_cluster_node_state */
    int32_t port;  /* where clients reach it, as the listener that asks is called there; 0: it has
                      none of that name */
    const char *host; /* "" for this node: the transport knows its own address best */
    const char *rack, *version;
    int32_t leads, replicas; /* partitions */
    bool voter;              /* in the quorum of the metadata */
    int32_t feature_level;   /* since minor 11: the highest that its version supports */
    const char *peer; /* since minor 11: where other nodes reach it, for "streamit.peer"; "" on a
                         node that is alone */
};

/* Everything is borrowed for the visit. */
struct sti_cluster_info {
    uint32_t struct_size;
    int32_t controller; /* node id, -1: none is known */
    const char *cluster_id;
    const struct sti_cluster_node *const *nodes;
    uint32_t node_count;
    int32_t partitions, offline, under_replicated, below_min_insync; /* offline: without a leader */
    int32_t moving;        /* partitions whose replicas are being moved */
    int32_t feature_level; /* since minor 11: the finalized one */
};

enum sti_cluster_operation {
    STI_CLUSTER_DRAIN = 1,   /* node_id leads nothing if another replica can */
    STI_CLUSTER_UNDRAIN = 2, /* and may lead again */
    STI_CLUSTER_REMOVE = 3,  /* node_id will not come back: others get its replicas */
    STI_CLUSTER_ELECT = 4,   /* partitions of `topic` (NULL: all) get their preferred leader, and
                                those   without a leader get one */
    STI_CLUSTER_MOVE = 5,    /* the replicas of `topic` (NULL: all topics) are spread again; with
                                `replicas` its partition (-1: all) gets exactly those */
    STI_CLUSTER_CANCEL = 6,  /* moves of `topic` (NULL: all) end where they began */
    STI_CLUSTER_FINALIZE = 7 /* features are used that older versions do not know; refused while a
                                node runs one. `changed` is the feature level */
};

#define STI_CLUSTER_ACCEPT_LOSS                                                                    \
    0x1u                               /* ELECT: also a replica that may lack acknowledged records \
                                        */
#define STI_CLUSTER_VALIDATE_ONLY 0x2u /* count what would change */

/* A change of the cluster that an operator asks for. Caller's memory until `done`. */
struct sti_cluster_change {
    uint32_t struct_size;
    int32_t operation; /* enum sti_cluster_operation */
    const struct sti_request *request;
    const char *topic;
    int32_t node_id, partition;
    int32_t
        replication; /* MOVE without `replicas`: how many replicas each gets; 0: as many as now */
    uint32_t flags;  /* STI_CLUSTER_* */
    const int32_t *replicas;
    uint32_t replica_count;
    uint32_t timeout_ms;
    /* results */
    int32_t status;
    int32_t changed; /* partitions */
    struct sti_err err;
    void (*done)(struct sti_cluster_change *call);
    void *user;
    void *state[2]; /* the broker's; zero before the call */
};

/* ---- consumer groups */

/* A partition in a call about a group. */
struct sti_group_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16]; /* all zero: the topic that has this name now */
    int64_t offset;       /* committed: of the record to read next; -1: none */
    int32_t last_epoch;   /* leader epoch of the record before it, see struct sti_fetch_row; -1: not
                             known */
    int32_t status;       /* result */
    const char *metadata; /* what the consumer has noted beside the offset; NULL: nothing */
    const char *message;  /* result: why, with an error; else NULL */
    /* results of a description */
    const char *member_id; /* who reads it; NULL: nobody */
    int64_t end;           /* high watermark; -1: not known */
    int64_t lag_ms; /* age of the first record that is not committed, by its timestamp; 0: there
                       is none; -1: not known */
};

/* Where a group begins to read. */
struct sti_group_start {
    int64_t timestamp_ms; /* STI_OFFSET_*, or a time: the first record at or after it */
    int64_t offset;       /* -1, or this offset instead */
};

/* A member of a group asks for its partitions. The first call joins the group. After each response
 * the member calls again at once; this is its heartbeat. The call waits until there is something
 * new, at most for a third of the session timeout. Caller's memory until `done`.
 *
 * `assigned` are all partitions that the member may read from then on. It stops reading what is not
 * among them any more, commits how far it has come, and names in `owned` what it still reads. Only
 * when a partition is not among those any more does another member get it. */
struct sti_group_poll {
    uint32_t struct_size;
    int32_t member_epoch; /* as the last answer said; 0: it joins */
    const struct sti_request *request;
    const char *group;
    const char *member_id;   /* as the last answer said; "": it joins */
    const char *instance_id; /* of a static member, which keeps its partitions over a restart; "" */
    const char *const *topics;                /* names, or patterns with * and ? */
    const struct sti_group_row *const *owned; /* topic, topic_id and partition count */
    uint32_t topic_count, owned_count;
    uint32_t session_timeout_ms;   /* 0: the broker's default, as for the next one */
    uint32_t rebalance_timeout_ms; /* to stop reading a partition and to commit */
    struct sti_group_start start;  /* for topics that the group has not subscribed to before */
    /* results; pointers are valid while `done` runs */
    int32_t status;
    int32_t epoch;                               /* the next member_epoch */
    const char *member;                          /* the next member_id */
    const struct sti_group_row *const *assigned; /* each with the offset to begin at */
    uint32_t assigned_count;
    bool unchanged;      /* as in the answer before: `assigned` is empty */
    int32_t leader_hint; /* with COORDINATOR_MOVED the node to ask; else -1 */
    uint32_t retry_after_ms;
    struct sti_err err;
    void (*done)(struct sti_group_poll *call);
    void *user;     /* the caller's */
    void *state[4]; /* the broker's; zero before the call */
};

enum sti_group_operation {
    STI_GROUP_COMMIT = 1,   /* store the offsets of `rows`. Of a member: it must have read the
                               partition since `member_epoch`. Without member_id: the group must
                               have no members */
    STI_GROUP_OFFSETS = 2,  /* read those of `rows`; offset -1: there is none */
    STI_GROUP_LEAVE = 3,    /* member_id goes, and others get its partitions */
    STI_GROUP_LIST = 4,     /* the groups that this node owns */
    STI_GROUP_DESCRIBE = 5, /* `group` with its members, and every partition that they subscribe to
                               or that has an offset */
    STI_GROUP_RESET = 6,    /* `rows`, where partition -1 means all of a topic, go to `start`; the
                               answer has what they are then. Refused while there are members */
    STI_GROUP_DELETE = 7,   /* forget the group. Refused while there are members */
    STI_GROUP_GONE = 8 /* for transports: the connection of member_id has closed while no call of
                          it waited, so that group_poll_cancel cannot say it */
};

enum sti_group_state { STI_GROUP_EMPTY = 0, STI_GROUP_STABLE = 1, STI_GROUP_REBALANCING = 2 };

struct sti_group_member {
    uint32_t struct_size;
    int32_t epoch;
    const char *id, *instance_id, *client_id, *host;
};

struct sti_group_info {
    uint32_t struct_size;
    int32_t state; /* enum sti_group_state */
    int32_t epoch;
    uint32_t member_count, row_count;
    const char *name;
    const struct sti_group_member *const *members; /* NULL in a list, as are the rows */
    const struct sti_group_row *const *rows;       /* by topic and partition */
};

#define STI_GROUP_VALIDATE_ONLY 0x1u /* RESET: change nothing */

/* All other operations on groups. Caller's memory until `done`. */
struct sti_group_call {
    uint32_t struct_size;
    int32_t operation; /* enum sti_group_operation */
    const struct sti_request *request;
    const char *group;     /* NULL with LIST */
    const char *member_id; /* COMMIT, LEAVE; "": none */
    int32_t member_epoch;
    uint32_t flags;                    /* STI_GROUP_* */
    struct sti_group_row *const *rows; /* COMMIT, OFFSETS: each gets its status */
    uint32_t row_count;
    uint32_t group_count;         /* result */
    struct sti_group_start start; /* RESET */
    /* results; pointers, also those of the rows, are valid while `done` runs */
    const struct sti_group_info *const *groups; /* LIST; one with DESCRIBE and RESET */
    int32_t status;
    int32_t leader_hint; /* with COORDINATOR_MOVED the node to ask; with LIST the next one in the
                            ring of nodes that can own groups, if it is known; else -1 */
    uint32_t retry_after_ms;
    uint32_t reserved;
    struct sti_err err;
    void (*done)(struct sti_group_call *call);
    void *user;     /* the caller's */
    void *state[4]; /* the broker's; zero before the call */
};

/* ---- users and rules */

/* A password in exchange for a token. Caller's memory until `done`. */
struct sti_login {
    uint32_t struct_size;
    int32_t status;                            /* result */
    const struct sti_request *request;         /* its principal is ignored */
    const struct sti_credentials *credentials; /* mechanism "plain" */
    struct sti_token token;                    /* result */
    struct sti_err err;
    void (*done)(struct sti_login *call);
    void *user;     /* the caller's */
    void *state[4]; /* the broker's */
};

/* A command about users or rules. Caller's memory until `done`; lists are visited before it. */
struct sti_access {
    uint32_t struct_size;
    int32_t status; /* result */
    const struct sti_request *request;
    const struct sti_access_command *command;
    struct sti_err err;
    void (*done)(struct sti_access *call);
    void *user;     /* the caller's */
    void *state[2]; /* the broker's */
};

/* ---- waiting for partitions */

/* After a start the partitions of a topic are opened in the background. Caller's memory until
 * `done`, which runs exactly once, possibly before the call returns. */
struct sti_await {
    uint32_t struct_size;
    uint32_t reserved;
    const struct sti_request *request;
    const char *topic;
    void (*done)(struct sti_await *call); /* any thread */
    void *user;
};

/* ---- admission */

/* A transport that waits until more bytes may be in flight. Caller's memory until `resume`. */
struct sti_admit {
    struct sti_admit *next;                  /* the broker's */
    uint64_t bytes;                          /* sti_produce_cost */
    void (*resume)(struct sti_admit *admit); /* there may be room now: ask again */
    /* since 0.4 */
    const struct sti_request *request; /* whose connection has a share; valid until admit returns */
};

/* ---- the vtable */

struct sti_broker {
    struct sti_iface iface; /* id STI_BROKER_ID */

    /* Call-level errors: STI_E_UNAVAILABLE (starting or draining), STI_E_INVALID_ARGUMENT (acks, no
     * rows). Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER, CORRUPT_BATCH (also when
     * a record cannot be decoded), MESSAGE_TOO_LARGE (the batch, or its records when they are
     * decompressed), INVALID_ARGUMENT, UNSUPPORTED, NOT_ENOUGH_REPLICAS, REPLICAS_LOST,
     * TIMED_OUT, THROTTLED, DISK_FULL, POISONED, DATA_LOSS, IO, IDEMPOTENT_REPLAY (with the first
     * offset), OUT_OF_ORDER_SEQUENCE, FENCED, UNKNOWN_PRODUCER, PERMISSION_DENIED, PRECONDITION
     * (an earlier row of its order was not appended).
     * With STI_ACKS_NONE done runs too, with the real status, when storage no longer needs the
     * payload. A protocol without a response ignores the status. */
    int (*produce)(void *self, struct sti_produce *call, struct sti_err *err);

    /* Long poll. Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER, OFFSET_OUT_OF_RANGE,
     * STALE_EPOCH, UNKNOWN_EPOCH, DATA_LOSS, IO, RESOURCE_EXHAUSTED, PERMISSION_DENIED,
     * UNAVAILABLE (still being opened after a start, and not waited for any longer). Any row with
     * an error, or min_bytes reached, answers the call at once; so does a partition with more
     * records than the call's bounds let out. A call that names a partition twice is refused with
     * INVALID_ARGUMENT. */
    int (*fetch)(void *self, struct sti_fetch *call, struct sti_err *err);
    /* Cancel a fetch: done runs soon, if it has not run yet. Allowed after fetch has returned
     * STI_OK, until done has run. */
    void (*fetch_cancel)(void *self, struct sti_fetch *call);

    /* A time is looked for in the batches themselves: at most one is decoded for a row, unless the
     * record that its header promises is not there. Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION,
     * INVALID_ARGUMENT, PERMISSION_DENIED, THROTTLED, UNAVAILABLE, IO, DATA_LOSS (the batch is
     * damaged); TIMED_OUT and CANCELLED for the rows that were left when the deadline had passed or
     * request->cancelled was set. Lookups of one connection take turns. */
    int (*list_offsets)(void *self, struct sti_list_offsets *call, struct sti_err *err);

    /* done runs when the change is committed and this node serves it. Statuses: ALREADY_EXISTS,
     * INVALID_ARGUMENT, UNSUPPORTED, RESOURCE_EXHAUSTED, NOT_FOUND (a storage instance),
     * UNKNOWN_TOPIC, DISK_FULL, TIMED_OUT, NOT_CONTROLLER, PERMISSION_DENIED. */
    int (*create_topic)(void *self, struct sti_topic_change *call, struct sti_err *err);
    int (*alter_topic)(void *self, struct sti_topic_change *call, struct sti_err *err);
    int (*delete_topic)(void *self, struct sti_topic_change *call, struct sti_err *err);

    /* Visit all topics in the order of their names, or the one named. In list, partitions and
     * config are left out (NULL). Since minor 10 describe_topic with the name "" shows the settings
     * that all topics have which set nothing.
     * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_PERMISSION_DENIED, STI_E_UNAVAILABLE */
    int (*list_topics)(void *self, const struct sti_request *request,
                       void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                       struct sti_err *err);
    int (*describe_topic)(void *self, const struct sti_request *request, const char *name,
                          void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                          struct sti_err *err);
    /* Which node leads a partition. @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION,
     * STI_E_UNAVAILABLE (no leader) */
    int (*find_leader)(void *self, const struct sti_request *request, const char *topic,
                       int32_t partition, struct sti_node_info *out, struct sti_err *err);

    /* Is there room for `bytes` more in flight? @return STI_OK; STI_E_THROTTLED: `resume` runs
     * once, when the caller should ask again */
    int (*admit)(void *self, struct sti_admit *admit);

    /* Since minor 2. After a start, open the partitions of this topic before others. done runs when
     * all of them are open or offline, or when the deadline of the request or
     * broker.opening_wait_max_ms is over. If the topic does not exist, done runs at once. After it,
     * describe_topic can return offsets.
     * @return STI_OK; STI_E_NO_MEMORY, STI_E_UNAVAILABLE: done never runs */
    int (*await_topic)(void *self, struct sti_await *call, struct sti_err *err);

    /* Since minor 4. Find the principal of a client by its credentials. Writes it to `principal`,
     * which has room for principal_max bytes (STI_PRINCIPAL_MAX + 1 is always enough); the
     * transport puts it into the requests of this client. Does not block. Without an auth plugin
     * every client is STI_PRINCIPAL_ANONYMOUS, and the credentials are ignored.
     * @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_UNSUPPORTED (mechanism), STI_E_UNAVAILABLE
     * (the node is starting, and may not have all users yet; or it lacks the auth plugin of its
     * cluster, see auth.h) */
    int (*authenticate)(void *self, const struct sti_credentials *credentials, char *principal,
                        size_t principal_max, struct sti_err *err);

    /* Since minor 7; NULL: not offered. Give a new producer its id, which no other producer gets,
     * also after a restart, and epoch 0. After a gap in its sequences, for example after lost
     * records, a producer raises its epoch by itself and counts from 0 again. Statuses: as of a
     * proposal to the metadata, STI_E_NO_MEMORY.
     * @return STI_OK; STI_E_UNAVAILABLE, STI_E_THROTTLED, STI_E_TIMED_OUT (the request's deadline
     * has passed): done never runs */
    int (*init_producer)(void *self, struct sti_init_producer *call, struct sti_err *err);

    /* Since minor 8. Register the address of a listener, so that other nodes can refer clients to
     * it. Once for each listener, before the node is ready. @return STI_OK, STI_E_NO_MEMORY */
    int (*listener)(void *self, const char *instance, const char *host, int32_t port,
                    struct sti_err *err);
    /* Since minor 8. The address of a node for clients of the listener that received the request.
     * The strings of `out` are copied to `host`, which has room for 256 bytes.
     * @return STI_OK, STI_E_NOT_FOUND */
    int (*find_node)(void *self, const struct sti_request *request, int32_t node_id, char *host,
                     struct sti_node_info *out);
    /* Since minor 8. @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_UNAVAILABLE, STI_E_NO_MEMORY */
    int (*describe_cluster)(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_cluster_info *info),
                            void *arg, struct sti_err *err);
    /* Since minor 8. Statuses: INVALID_ARGUMENT, NOT_FOUND (node), UNKNOWN_TOPIC, PRECONDITION (too
     * few nodes would be left), PERMISSION_DENIED, and those of a proposal.
     * @return STI_OK; STI_E_UNAVAILABLE: done never runs */
    int (*change_cluster)(void *self, struct sti_cluster_change *call, struct sti_err *err);
    /* Since minor 9; NULL, as the next two: no groups. Any thread; `done` runs on any thread,
     * possibly before the call returns. Statuses: COORDINATOR_MOVED (another node owns the group);
     * UNKNOWN_MEMBER (removed from the group: nothing that it reads is its own any more, and it may
     * join again); FENCED (another member has its instance id); INVALID_ARGUMENT;
     * RESOURCE_EXHAUSTED (too many members, or names of topics); PERMISSION_DENIED; UNAVAILABLE
     * (the group is being loaded, or the node is starting or stopping).
     * @return STI_OK; STI_E_UNAVAILABLE, STI_E_NO_MEMORY: done never runs */
    int (*group_poll)(void *self, struct sti_group_poll *call, struct sti_err *err);
    /* The member's connection has closed, or nobody waits for the answer: done runs soon, if it has
     * not run yet, and the member has a second to come back. Legal from a successful return of
     * group_poll until done has run. */
    void (*group_poll_cancel)(void *self, struct sti_group_poll *call);
    /* Statuses: as above, and NOT_FOUND (no such group), PRECONDITION (it has members),
     * UNKNOWN_TOPIC. Of a row: UNKNOWN_TOPIC (also: its id is that of an older topic),
     * UNKNOWN_PARTITION, FENCED (the partition is another member's), INVALID_ARGUMENT,
     * PERMISSION_DENIED. Do not treat an error of the call as "no offset committed". */
    int (*group_call)(void *self, struct sti_group_call *call, struct sti_err *err);
    /* Since minor 11. Delete the records of each row's partition below its `offset`, which is not
     * above the high watermark; STI_OFFSET_LATEST: all that can be read. The result is the new
     * start of the log, in `offset`. `timestamp_ms` is ignored. Row statuses: as list_offsets, and
     * OFFSET_OUT_OF_RANGE (above the high watermark; nothing was deleted), PRECONDITION (the topic
     * is compacted and keeps the last record of each key), DISK_FULL. */
    int (*delete_records)(void *self, struct sti_list_offsets *call, struct sti_err *err);

    /* Since minor 12. Check and audit a right, for what a plugin serves itself, such as metrics.
     * Does not block. @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_THROTTLED (audit log) */
    int (*authorize)(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err);
    /* Since minor 12. Without an auth plugin every login succeeds as STI_PRINCIPAL_ANONYMOUS.
     * Statuses: UNAUTHENTICATED, THROTTLED (logins_waiting_max), TIMED_OUT, CANCELLED, UNAVAILABLE.
     * @return STI_OK; STI_E_UNSUPPORTED (the auth plugin has no users), STI_E_UNAVAILABLE */
    int (*login)(void *self, struct sti_login *call, struct sti_err *err);
    /* Since minor 12. done runs when the change is committed and applies on this node. Statuses:
     * those of sti_auth.manage and of a proposal.
     * @return STI_OK; STI_E_PERMISSION_DENIED, STI_E_UNSUPPORTED (no plugin has users),
     * STI_E_INVALID_ARGUMENT, STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_UNAVAILABLE */
    int (*access)(void *self, struct sti_access *call, struct sti_err *err);
    /* Since minor 12. A transport says once in its `start` what it offers (STI_OFFERS_*).
     * @return STI_OK; STI_E_CONFIG, which `start` returns: it was the last transport, and no
     * administrator could authenticate through any */
    int (*offer)(void *self, uint32_t offers, struct sti_err *err);
};

/* The vtable behind a binding. */
static inline const struct sti_broker *sti_broker_of(const struct sti_binding *binding)
{
    return (const struct sti_broker *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_H */
