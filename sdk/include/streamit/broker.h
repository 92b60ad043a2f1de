/* streamit/broker.h -- interface "streamit.broker": the operations of the commit log, for all
 * transports.
 *
 * A transport translates between its protocol and these calls. Topics, offsets, limits and
 * permissions are the broker's task. The API suits gRPC, the Kafka protocol and use within the
 * process: produce, fetch and list-offsets take many partitions, and each gets its own result.
 *
 * Versions. This header, broker_*.h and request.h are tied to one release of StreamIt. Another
 * release runs a plugin that uses them only if the layout is compatible, and otherwise refuses it.
 *
 * Calls. The caller owns the call struct, and keeps it and everything that it points to valid until
 * `done`. A function that returns STI_OK runs `done` exactly once, on any thread, possibly before
 * it returns; one that returns an error never runs it. `done` must not block. Each row has its own
 * status. An error of the whole call means that it applies to all rows (shutdown, authentication).
 *
 * Threads. No call waits on the caller's thread for a disk, or for a lock that is held during file
 * I/O. A small produce call may write to the page cache on that thread. Before it returns, it may
 * then run its own `done` and that of a waiting fetch. So do not call produce while holding a lock
 * that a `done` takes. A produce call with a compressed batch continues on the executor, where
 * clients take turns. It ends early if request->cancelled is set.
 *
 * Order. Appends to one partition that arrive over one connection are appended in the order of the
 * produce calls. Calls may complete in any order. If a protocol requires responses in order, its
 * transport has to sort them.
 *
 * Backpressure. The bytes of produce calls in flight are limited (broker.inflight_bytes_max), and
 * one client may use only a part of them (node.client_share_percent). Beyond the limit
 * every row gets THROTTLED and retry_after_ms. A transport that can stop reading from its clients
 * calls `admit` first.
 *
 * Quotas. Client ids and principals may have quotas (broker.quotas, or stored ones). A call
 * beyond a quota fails with THROTTLED and the time to wait before a retry. Both are in every row if
 * the call has rows; otherwise the call itself returns the error, and the time is in
 * request->retry_after_ms. STI_REQUEST_DELAY (request.h) changes this.
 *
 * Permissions. The transport calls `authenticate` once per call or per connection, as its protocol
 * requires. The broker checks permissions itself (auth.h). A row without permission gets
 * PERMISSION_DENIED with the operation and the resource.
 *
 * Visibility. Fetch never returns a record at or above the high watermark. With flush.policy=commit
 * it also returns no record that could be lost in a power failure.
 *
 * Transactions. The last stable offset (LSO) is the first offset of the oldest transaction that has
 * not ended below the high watermark; without one it is the high watermark. STI_READ_COMMITTED
 * reads only below it. Markers and aborted batches are returned, and the reader skips them with
 * sti_batch_is_visible. __consumer_offsets is always read uncommitted. See broker_transactions.h.
 *
 * Other protocols. The requests of Kafka's protocol (Produce, Fetch, ListOffsets, Metadata,
 * CreateTopics ...) correspond to these calls; its transport maps the error codes.
 *
 * Caveats. Rows are answered individually: a produce call may succeed for one partition and fail
 * for the next. TIMED_OUT means that the acknowledgement did not arrive in time; the records may be
 * stored. topic_id, if not zero, takes precedence over the name; if they do not match, the status
 * is UNKNOWN_TOPIC. Rows of produce, fetch and list_offsets may have a topic_id and the name "".
 */
#ifndef STREAMIT_BROKER_H
#define STREAMIT_BROKER_H

#include "streamit/auth.h"
#include "streamit/broker_clients.h"
#include "streamit/broker_groups.h"
#include "streamit/broker_losses.h"
#include "streamit/broker_plugins.h"
#include "streamit/broker_remote.h"
#include "streamit/broker_topology.h"
#include "streamit/broker_transactions.h"
#include "streamit/plugin.h"
#include "streamit/request.h"
#include "streamit/slice.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_BROKER_ID    "streamit.broker"
#define STI_BROKER_MAJOR 0
#define STI_BROKER_MINOR 28
/* The oldest minor that is compatible with this header. Major 0 allows any change. */
#define STI_BROKER_MINOR_MIN 23

/* Since 0.21. A trait of STI_E_THROTTLED: a quota is the cause, so time alone ends the wait. */
#define STI_TRAIT_OVER_QUOTA 0x10u

#define STI_TOPIC_NAME_MAX 249u

/* ---- produce */

enum sti_acks {
    STI_ACKS_NONE = 0,   /* no guarantee */
    STI_ACKS_LEADER = 1, /* in the leader's log (synced, with flush.policy=commit) */
    STI_ACKS_QUORUM = 2  /* on every in-sync replica, and on at least min.insync.replicas */
};

/* Keeps batches without a producer id in order when a stream has several requests in flight. The
 * caller provides one for each stream and partition, zeroes it, and keeps it valid until all calls
 * that refer to it are done. Only the broker reads or writes it.
 *
 * The caller numbers the rows of a stream and partition 0, 1, 2 and so on; after 2^31 - 1 comes 0.
 * A row is appended only if the row before it was. Otherwise it fails with a retriable
 * PRECONDITION. So a row that fails for any reason, even inside the transport, stops all later
 * rows. A row with base_offset -1 was not appended.
 *
 * After the client has seen the failure, the caller starts a new epoch and counts from 0 again.
 * From then on, rows of older epochs are refused. Frozen. */
struct sti_produce_order {
    int32_t epoch, next;
};

struct sti_produce_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    /* Exactly one record batch v2; borrowed until done. If a slice has an owner, the broker may
     * take a reference to send it to followers. That can outlive `done` and the transport's `stop`,
     * but not its `destroy`. Name an owner only if it holds little more than the batch. */
    const struct sti_slice *slices;
    uint32_t slice_count;
    uint32_t flags;                  /* STI_PRODUCE_* */
    struct sti_produce_order *order; /* NULL: the row needs no order */
    int32_t order_epoch, order_sequence;
    /* results */
    int32_t status;
    uint32_t retry_after_ms; /* with THROTTLED, UNAVAILABLE; else 0 */
    int64_t base_offset;     /* of the batch, -1 when not appended */
    int64_t log_start;
    int64_t append_time_ms;  /* -1 unless the topic uses LogAppendTime */
    int32_t leader_epoch;    /* of the batch; with NOT_LEADER that of the leader in the hint */
    int32_t leader_hint;     /* with NOT_LEADER the leader's node id; else -1 */
    int32_t replicas;        /* replicas that have the batch when `done` runs */
    int32_t replicas_synced; /* replicas that have synced the batch */
    uint64_t bytes_needed;   /* with DISK_FULL; else 0 */
    struct sti_err err;
    /* Since 0.21. The first field is an input, and the others are results. */
    int64_t expected_offset; /* with STI_PRODUCE_CONDITIONAL */
    int64_t log_end; /* after a conflict: the offset that the batch would have got; else -1 */
    int32_t refused_record; /* after a refusal: the index of the first record at fault, or -1 */
    /* Since 0.27, with STI_PRODUCE_NAME_REFUSED. It gets the index of each record at fault, in
     * ascending order, before `done` and on any thread. `nth` counts the calls from 0, and starts
     * again if the batch is checked again. They count only if `refused_record` is set in the end. */
    void (*name_refused)(struct sti_produce_row *row, uint32_t nth, int32_t record);
};

/* A producer that the partition does not remember may continue with any sequence, unless this
 * connection was just refused a lower one. A retry may then be stored twice. */
#define STI_PRODUCE_ANY_SEQUENCE 0x1u
#define STI_PRODUCE_NO_CREATE    0x2u /* do not create a missing topic */
/* The sequence may skip numbers, so one counter can serve many partitions. Only the batches since
 * the last gap are recognized as retries, and an unknown producer is accepted. */
#define STI_PRODUCE_GAPS 0x4u
/* Since 0.21. Append only if the log ends at expected_offset. Otherwise the row has a conflict: it
 * gets PRECONDITION and log_end, when the log up to there is as safe as `acks` requires. The retry
 * of a stored batch with a producer id is no conflict. The batch must not be transactional. */
#define STI_PRODUCE_CONDITIONAL 0x8u
/* Since 0.21, with STI_PRODUCE_CONDITIONAL. The batch is a copy from another log, for a topic with
 * append.mode=mirror. It has no producer id, and may have fewer records than offsets
 * (STI_CHECK_SPARSE). Its timestamps stay, and the topic's rules for sizes, keys and times do not
 * apply. The client needs ALTER of the cluster too. */
#define STI_PRODUCE_KEEP_OFFSETS 0x10u
#define STI_PRODUCE_NAME_REFUSED 0x20u /* since 0.27: the row has `name_refused` */
/* With append.mode=conditional, each record of a row without STI_PRODUCE_CONDITIONAL needs this
 * header, with its offset in decimal. A conflict then has the status INVALID_ARGUMENT. */
#define STI_EXPECTED_OFFSET_HEADER "streamit-expected-offset"

struct sti_produce {
    uint32_t struct_size;
    int32_t acks;        /* enum sti_acks */
    uint32_t timeout_ms; /* how long to wait for the acks; 0: broker's default */
    uint32_t row_count;  /* >= 1 */
    const struct sti_request *request;
    struct sti_produce_row *const *rows;
    int32_t replicas_min;        /* fail unless this many replicas have it; 0: no minimum */
    int32_t replicas_synced_min; /* fail unless this many have synced it; 0: no minimum */
    /* NULL, or the transaction of all rows. Their batches must have the attribute
     * STI_BATCH_TRANSACTIONAL and its producer id and epoch, and acks must be STI_ACKS_QUORUM. The
     * client needs WRITE of the id; a refusal of that fails the call itself. More row statuses:
     * NO_TRANSACTION (old protocol: the partition was not added), CONCURRENT_TRANSACTIONS. */
    const struct sti_transaction *transaction;
    void (*done)(struct sti_produce *call);
    void *user; /* for the caller */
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
    void *user;     /* for the caller */
    void *state[2]; /* for the broker; zero before the call */
    /* Since 0.23. The call returns STI_E_PERMISSION_DENIED without IDEMPOTENT_WRITE of the cluster.
     * Otherwise only the first produce call fails, with the name of its topic. */
    bool needs_permission;
};

/* ---- fetch */

#define STI_FETCH_SLICES_MAX 16u

enum sti_isolation { STI_READ_UNCOMMITTED = 0, STI_READ_COMMITTED = 1 };

struct sti_fetch_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    int64_t offset;       /* the first offset to return */
    uint32_t max_bytes;   /* limit for this partition */
    int32_t leader_epoch; /* the epoch that the caller knows; -1: do not check */
    /* The leader epoch of the batch that the caller read before `offset`, or -1. The broker
     * compares it with its log; see diverging_offset. */
    int32_t last_epoch;
    /* results */
    int32_t status;
    uint32_t retry_after_ms; /* with THROTTLED, UNAVAILABLE; else 0 */
    int32_t current_leader_epoch;
    int32_t leader_hint; /* with NOT_LEADER; else -1 */
    uint32_t slice_count;
    int64_t high_watermark; /* -1 if unknown, and after errors other than OFFSET_OUT_OF_RANGE */
    int64_t last_stable;    /* the LSO; likewise -1 */
    int64_t log_start;
    /* -1, unless the log differs from what the caller has read. Then the records from this offset
     * on were lost, and new records reuse their offsets. The status is STI_OK, there are no slices,
     * and the caller continues at this offset. */
    int64_t diverging_offset;
    /* The epoch of the batch before diverging_offset, for the next last_epoch; -1: unknown. */
    int32_t diverging_epoch;
    /* These two let a transport send file ranges without parsing the batches. */
    int32_t next_last_epoch; /* leader epoch of the last batch of the slices: the last_epoch of the
                                next fetch; -1 without slices */
    int64_t next_offset;     /* the offset after that batch: the `offset` of the next fetch. Without
                                slices it is `offset` */
    uint64_t bytes;
    /* Whole batches, starting with the one that contains `offset`. Each slice holds a reference,
     * which the caller releases; see sti_fetch_release. */
    struct sti_slice slices[STI_FETCH_SLICES_MAX];
    /* With STI_READ_COMMITTED: the aborted transactions that overlap the slices, as an array of
     * struct sti_aborted sorted by first_offset. It holds a reference like the slices, and has
     * length 0 if there are none. */
    struct sti_slice aborted;
    struct sti_err err;
    void *state; /* for the broker, while the row is in a watch; NULL before it is added */
    /* Since 0.21. Result: -1, or the node from which a consumer with a `rack` should fetch next.
     * With STI_OK it is a follower, and there are no slices. With NOT_LEADER it is the leader. */
    int32_t preferred_replica;
    /* Since 0.23. Result, with STI_OK: 1 if another node may lead by now; else 0. The slices have
     * acknowledged records, and the high watermark is unknown. */
    uint32_t may_be_replaced;
};

/* A set of rows that the broker keeps from one fetch to the next. A fetch with a watch reads and
 * returns only rows with news, so its cost does not depend on the size of the set.
 *
 * A row has news if it was added or updated, if its offset is not the end of the readable records,
 * if its last result was an error, or if the high watermark, log start, leader or state of its
 * partition has changed. A fetch may also return rows without news. Permissions are checked
 * whenever a row is read. The other rows are checked when a fetch begins or wakes, at most once a
 * second.
 *
 * Rows take turns: the first one that returned records, and each updated one, moves to the end.
 *
 * A watch has one user at a time. Between `fetch` and its `done`, no other call may use the watch,
 * and its rows belong to the broker. At other times the caller may change the inputs of a row. It
 * must release the slices before the next fetch. The caller limits the number of rows, and charges
 * STI_WATCH_ROW_COST bytes for each to its client. */
struct sti_watch;

#define STI_WATCH_ROW_COST 192u

struct sti_fetch {
    uint32_t struct_size;
    uint32_t flags; /* STI_FETCH_* */
    const struct sti_request *request;
    /* NULL, or a watch with at least one row. `rows` and `row_count` are then results: the rows
     * that were read, possibly none. The array is valid until a row is added to the watch, or until
     * its next fetch or its close. */
    struct sti_watch *watch;
    struct sti_fetch_row *const *rows;
    uint32_t row_count;   /* >= 1 */
    uint32_t max_bytes;   /* over all rows; the first batch comes whole even if it is larger */
    uint32_t min_bytes;   /* wait for at least this many bytes */
    uint32_t max_wait_ms; /* longest wait for min_bytes; 0: respond at once */
    int32_t isolation;    /* enum sti_isolation */
    uint32_t reserved;
    void (*done)(struct sti_fetch *call);
    void *user;     /* for the caller */
    void *state[2]; /* for the broker; zero before the call */
    /* Since 0.21. The rack of the consumer, valid until `done`; NULL or "": only leaders serve it.
     * A leader in another rack may answer with preferred_replica. A follower in this rack serves
     * below its own high watermark, and answers NOT_LEADER whenever it cannot. */
    const char *rack;
};

#define STI_FETCH_MEMORY 0x1u /* the transport needs bytes in memory, not file ranges */
/* Leave out batches without records, which compaction creates. If there is no other batch up to the
 * high watermark, the last one is returned, with codec 0. */
#define STI_FETCH_NO_EMPTY 0x2u
/* With STI_FETCH_NO_EMPTY: leave out that last batch too. The fetch then waits as at the log
 * end. */
#define STI_FETCH_NO_EMPTY_END 0x4u

/* The entries of row->aborted. @param count  out: their number */
static inline const struct sti_aborted *sti_fetch_aborted(const struct sti_fetch_row *row,
                                                          size_t *count)
{
    *count = row->aborted.len / sizeof(struct sti_aborted);
    return (const struct sti_aborted *)(const void *)row->aborted.data;
}

/* Release row->aborted. */
static inline void sti_fetch_release_aborted(struct sti_fetch_row *row)
{
    if (row->aborted.len > 0) {
        sti_slice_release(&row->aborted);
        row->aborted.len = 0;
    }
}

/* Release every slice of an answered fetch that has not been handed on. */
static inline void sti_fetch_release(struct sti_fetch *call)
{
    uint32_t r, s;

    for (r = 0; r < call->row_count; r++) {
        for (s = 0; s < call->rows[r]->slice_count; s++) {
            sti_slice_release(&call->rows[r]->slices[s]);
        }
        call->rows[r]->slice_count = 0;
        sti_fetch_release_aborted(call->rows[r]);
    }
}

/* ---- list offsets */

#define STI_OFFSET_LATEST   (-1) /* the high watermark */
#define STI_OFFSET_EARLIEST (-2) /* the log start      */
/* With STI_OFFSETS_EPOCHS. The first record with the largest timestamp. */
#define STI_OFFSET_MAX_TIMESTAMP (-3)
/* Likewise, since 0.23. The first offset on the leader's disk; the last one in the object store, or
 * -1; and the first one that is not uploaded, or -1 unless the topic is tiered. */
#define STI_OFFSET_LOCAL_START (-4)
#define STI_OFFSET_LAST_REMOTE (-5)
#define STI_OFFSET_NEXT_UPLOAD (-6)
/* Likewise. The offset at which `ended_epoch` ends, and in leader_epoch the largest epoch up to it
 * that has records. Both are -1 for a future epoch. */
#define STI_OFFSET_EPOCH_END INT64_MIN

/* Check known_epoch, and return the leader epoch of the batch at `offset`, not the current one. */
#define STI_OFFSETS_EPOCHS 0x1u
/* STI_OFFSET_LATEST is the LSO, and a search ends there. */
#define STI_OFFSETS_COMMITTED 0x2u

struct sti_list_offsets_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    int64_t timestamp_ms; /* STI_OFFSET_*, or find the first record at or after this time */
    uint32_t flags;       /* STI_OFFSETS_* */
    int32_t known_epoch;  /* the leader epoch that the caller knows; -1: do not check */
    int32_t ended_epoch;  /* for STI_OFFSET_EPOCH_END */
    /* results */
    int32_t status;
    uint32_t retry_after_ms; /* with THROTTLED, UNAVAILABLE; else 0 */
    int32_t leader_epoch;
    int64_t offset;   /* -1: none found */
    int64_t found_ms; /* timestamp of that record; -1: none, or with STI_OFFSET_* */
    struct sti_err err;
};

struct sti_list_offsets {
    uint32_t struct_size;
    uint32_t row_count;
    const struct sti_request *request;
    struct sti_list_offsets_row *const *rows;
    void (*done)(struct sti_list_offsets *call);
    void *user;
    void *state[2]; /* for the broker; zero before the call */
};

/* ---- topics */

/* One setting of a topic. Frozen. */
struct sti_config_entry {
    const char *key;   /* "segment.bytes" */
    const char *value; /* in alter_topic, NULL restores the default */
};

/* What alter_topic does with the value of an entry. The last two are for settings that are
 * lists. */
enum sti_config_operation { STI_CONFIG_SET = 0, STI_CONFIG_APPEND = 1, STI_CONFIG_SUBTRACT = 2 };

/* The part of a change that was refused. */
enum sti_topic_part {
    STI_TOPIC_PART_NONE = 0,
    STI_TOPIC_PART_NAME = 1,
    STI_TOPIC_PART_PARTITIONS = 2,
    STI_TOPIC_PART_REPLICATION = 3,
    STI_TOPIC_PART_REPLICAS = 4,
    STI_TOPIC_PART_CONFIG = 5
};

struct sti_topic_config;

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
    /* For alter_topic with STI_TOPIC_LENIENT: an enum sti_config_operation for each entry of
     * `config`. NULL: all are STI_CONFIG_SET. */
    const uint8_t *operations;
    uint32_t config_count;
    uint32_t replica_count;
    /* The nodes of the new partitions: `replication` node ids for each, also in alter_topic. NULL:
     * the broker chooses. */
    const int32_t *replicas;
    uint32_t timeout_ms;
    /* results */
    int32_t status;
    int32_t refused; /* enum sti_topic_part */
    uint32_t retry_after_ms;
    int32_t partition_count;
    int32_t replication_factor;
    /* Also an input of create_topic, unless it is zero. The new id then begins with its first 8
     * bytes, and it is no error if a topic with this name and such an id exists. */
    uint8_t topic_id[16];
    struct sti_err err;
    /* Optional, for create_topic. If the checks pass and the client may describe the settings, this
     * gets `user` and each setting of the new topic, before create_topic returns. */
    void (*visit_config)(void *user, const struct sti_topic_config *config);
    void (*done)(struct sti_topic_change *call);
    void *user;
    void *state[2]; /* for the broker; zero before the call */
};

#define STI_TOPIC_VALIDATE_ONLY 0x1u
/* For alter_topic with the name "": the settings become the defaults of all topics that have no
 * value of their own. */
#define STI_TOPIC_DEFAULTS 0x2u
/* Accept settings as Kafka does. Its spellings are valid ("False", "1.0E-4", "compact, delete"),
 * and the reset of an unknown key is ignored. ALREADY_EXISTS takes precedence over other
 * refusals. */
#define STI_TOPIC_LENIENT 0x4u
/* For alter_topic: fail unless `partitions` is more than the topic has. */
#define STI_TOPIC_MUST_GROW 0x8u
/* For delete_topic: fail with UNKNOWN_TOPIC unless the topic has `topic_id`. */
#define STI_TOPIC_MATCH_ID 0x10u
/* For alter_topic: the setting `storage` may name an instance that is not durable. */
#define STI_TOPIC_ALLOW_DATA_LOSS 0x20u
/* Since 0.23. STI_REQUEST_DELAY does not apply to the quota controller_mutation_rate. */
#define STI_TOPIC_STRICT_QUOTA 0x40u

/* A partition, as describe_topic reports it. Everything is borrowed for the visit. */
struct sti_partition_info {
    uint32_t struct_size;
    int32_t partition;
    int32_t leader; /* node id, -1: none */
    int32_t leader_epoch;
    const int32_t *replicas;
    const int32_t *isr;
    uint32_t replica_count, isr_count;
    /* During a reassignment, the number of leading entries of `replicas` that will stay; otherwise
     * 0. */
    uint32_t target_count;
    int32_t status;                             /* STI_OK, or why it takes no appends */
    int64_t log_start, high_watermark, log_end; /* -1 where this node does not know */
    int64_t last_stable;                        /* the LSO; -1 where this node does not know */
    uint64_t bytes;
    /* Records below local_start are only in the object store; it is -1 where log_start is. The
     * store has the records below remote_end, which is -1 unless the topic is tiered. `bytes`
     * counts the local records, and remote_bytes those in the store. */
    int64_t local_start, remote_end;
    uint64_t remote_bytes;
    /* The storage instance that has the replica of this node; NULL if there is none, or it is not
     * known yet. If the topic names another one, bytes_to_move must still be copied to that. */
    const char *storage;
    uint64_t bytes_to_move;
};

enum sti_config_source {
    STI_CONFIG_DEFAULT = 0,
    STI_CONFIG_NODE = 1,
    STI_CONFIG_TOPIC = 2,
    STI_CONFIG_CLUSTER = 3 /* the cluster's default for all topics */
};

/* What a tool needs to build a form for a topic setting. Its pointers stay valid while the broker is
 * loaded. */
struct sti_topic_setting {
    uint32_t struct_size;
    uint32_t rank;              /* from 1 among the settings that most users need; others: 0 */
    const char *meaning;        /* the help, also if that of the value says "No effect" */
    const char *builtin;        /* the default as a user would write it, or "auto" */
    const char *unit;           /* of a whole number: "ms" or "bytes"; otherwise NULL */
    const char *const *choices; /* all valid values, terminated by NULL; or NULL */
    const char *interface;      /* the value names an instance with this interface; or NULL */
    int64_t min, max;           /* of a whole number; otherwise both are 0 */
    uint32_t is_cluster_only;   /* 1: a single topic cannot have it */
    uint32_t reserved;          /* 0 */
};

struct sti_topic_config {
    uint32_t struct_size;
    int32_t source; /* enum sti_config_source */
    const char *key;
    const char *value;
    /* It begins with "No effect. " if the value that was set does not apply to the topic. `key` and
     * `help` stay valid while the broker is loaded. */
    const char *help;
    /* The value at each source, by enum sti_config_source; NULL: it has none. */
    const char *values[4];
    const struct sti_topic_setting *setting; /* only in a visit of describe_settings; else NULL */
};

struct sti_topic_info {
    uint32_t struct_size;
    int32_t replication;
    const char *name;
    uint8_t topic_id[16];
    uint32_t partition_count;
    /* How many partitions have no leader, and how many have a replica that is not in sync */
    uint32_t leaderless, under_replicated;
    uint32_t config_count;
    const struct sti_partition_info *const *partitions;
    const struct sti_topic_config *const *config;
};

struct sti_node_info {
    uint32_t struct_size;
    int32_t node_id;
    /* "" for this node, whose address the transport knows, and always from find_leader. find_node
     * returns the address. */
    const char *host;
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
    /* The port of the node's listener that has the same name as the requesting one; 0: it has none.
     */
    int32_t port;
    const char *host; /* "" for this node: the transport knows its own address best */
    /* The address for "streamit.peer"; "" on a standalone node. */
    const char *peer;
    const char *rack, *version;
    /* Why the node cannot do its work, for example "disk_hangs"; NULL: no cause is known. */
    const char *impairment;
    int32_t feature_level;   /* the highest that its version supports */
    int32_t leads, replicas; /* partitions that it leads, and that it stores */
    bool voter;              /* it votes in the metadata quorum */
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
    int32_t feature_level; /* the finalized one */
    /* Of the metadata on this node: the controller's term, and the last applied command. */
    uint64_t term, applied_index;
    /* Topics that do not exist, and that clients keep asking this node for. It has only names that
     * the caller may describe. NULL, or NULL-terminated. Since ABI 1.2: test with STI_HAS. */
    const char *const *missing_topics;
};

enum sti_cluster_operation {
    STI_CLUSTER_DRAIN = 1,   /* move leadership off node_id wherever possible */
    STI_CLUSTER_UNDRAIN = 2, /* let node_id lead again */
    STI_CLUSTER_REMOVE = 3,  /* node_id will not come back: others get its replicas */
    /* Elect the preferred leader for the partitions of `topic` (NULL: all topics), and any possible
     * leader for those that have none. */
    STI_CLUSTER_ELECT = 4,
    /* Spread the replicas of `topic` (NULL: all topics) again. If `replicas` is set, `partition`
     * (-1: all partitions) gets exactly those replicas. */
    STI_CLUSTER_MOVE = 5,
    STI_CLUSTER_CANCEL = 6, /* undo the reassignments in progress of `topic` (NULL: all) */
    /* Enable features that older versions do not support. Refused while a node runs an older
     * version. `changed` returns the feature level. */
    STI_CLUSTER_FINALIZE = 7,
    /* Change nothing, and report the moves of `topic` (NULL: all topics). `changed` returns the
     * partitions that still have to move. It needs only DESCRIBE. Since ABI 1.3. */
    STI_CLUSTER_PROGRESS = 8
};

#define STI_CLUSTER_ACCEPT_LOSS   0x1u /* ELECT: allow an unclean election */
#define STI_CLUSTER_VALIDATE_ONLY 0x2u /* only count what would change */
/* MOVE with `rows`: refuse a row that would change the number of replicas. */
#define STI_CLUSTER_KEEP_REPLICATION 0x4u

/* A partition in a change of the cluster. */
struct sti_cluster_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    const int32_t *replicas; /* MOVE: exactly these nodes; NULL: cancel the reassignment */
    uint32_t replica_count;
    /* Result: STI_OK, UNKNOWN_TOPIC, UNKNOWN_PARTITION, INVALID_ARGUMENT (the replicas are invalid,
     * or the copies do not fit), NOT_FOUND (no election is needed, or no reassignment is in
     * progress), PRECONDITION (no replica can be elected, or STI_CLUSTER_KEEP_REPLICATION), or a
     * status of the call. */
    int32_t status;
    struct sti_err err;
};

/* The size of all replicas of a node. */
struct sti_node_bytes {
    uint32_t struct_size;
    int32_t node_id;
    uint64_t before_bytes;
    uint64_t after_bytes; /* when the change and the moves in progress have ended */
    uint64_t free_bytes;  /* now, on its default storage instance */
    bool reported;        /* false: free_bytes is unknown, and the other numbers are estimates */
};

/* A replica that a move in progress adds to a node. */
struct sti_replica_copy {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint64_t total_bytes, copied_bytes;
    int32_t node_id;
    bool paused; /* a disk of the node has no room for copies */
};

/* The details of a change of the cluster. Everything is borrowed for the visit. */
struct sti_cluster_report {
    uint32_t struct_size;
    int32_t removals_cancelled; /* CANCEL: the nodes that stay in the cluster because of it */
    uint32_t node_count, copy_count;
    const struct sti_node_bytes *const *nodes;    /* PROGRESS, and a dry run of REMOVE or MOVE */
    const struct sti_replica_copy *const *copies; /* PROGRESS */
    int64_t left_ms; /* PROGRESS: the estimated time until all is copied; 0: unknown */
};

/* A change of the cluster that an operator asks for. Caller's memory until `done`. */
struct sti_cluster_change {
    uint32_t struct_size;
    int32_t operation; /* enum sti_cluster_operation */
    const struct sti_request *request;
    const char *topic;
    int32_t node_id, partition;
    int32_t replication; /* MOVE without `replicas`: the new replication factor; 0: unchanged */
    uint32_t flags;      /* STI_CLUSTER_* */
    const int32_t *replicas;
    uint32_t replica_count;
    uint32_t row_count;
    /* For ELECT, MOVE and CANCEL. Unless `rows` is NULL, it replaces `topic`, `partition` and
     * `replicas`, and each row gets its own result if `status` is STI_OK. With
     * STI_CLUSTER_ACCEPT_LOSS, only partitions without a leader then get a new one. */
    struct sti_cluster_row *const *rows;
    uint32_t timeout_ms;
    /* results */
    int32_t status;
    int32_t changed; /* number of changed partitions */
    struct sti_err err;
    void (*done)(struct sti_cluster_change *call);
    void *user;
    void *state[2]; /* for the broker; zero before the call */
    /* Optional, since ABI 1.3. Runs at most once, before `done`, on any thread. */
    void (*visit)(struct sti_cluster_change *call, const struct sti_cluster_report *report);
};

struct sti_group_classic; /* broker_classic.h */
struct sti_queue_session; /* broker_queues.h, like the next two */
struct sti_queue_call;
struct sti_group_settings;

/* ---- users and rules */

/* A request to exchange a password for a token. The caller keeps it valid until `done`. */
struct sti_login {
    uint32_t struct_size;
    int32_t status;                            /* result */
    const struct sti_request *request;         /* its principal is ignored */
    const struct sti_credentials *credentials; /* "plain", "bearer", or that of `exchange` */
    /* NULL, or the exchange of which this call is one step (sti_auth.exchange). The client has
     * logged in only if the status is STI_OK and exchange->complete is set. */
    struct sti_exchange *exchange;
    struct sti_token token; /* result */
    struct sti_err err;
    void (*done)(struct sti_login *call);
    void *user;     /* for the caller */
    void *state[4]; /* for the broker */
    /* Result, since 0.23: the time for which the token is valid as a "session"; 0: no limit. */
    int64_t session_ms;
};

/* A command about users or rules. Caller's memory until `done`; lists are visited before it. */
struct sti_access {
    uint32_t struct_size;
    int32_t status; /* result */
    const struct sti_request *request;
    const struct sti_access_command *command;
    struct sti_err err; /* with STI_OK: "", or why the new rule or quota has no effect */
    void (*done)(struct sti_access *call);
    void *user;     /* for the caller */
    void *state[2]; /* for the broker */
};

/* ---- waiting for partitions */

/* A request to wait for the partitions of a topic, which are opened in the background after a
 * start. The caller keeps it valid until `done`, which runs exactly once, possibly before the call
 * returns. */
struct sti_await {
    uint32_t struct_size;
    uint32_t reserved;
    const struct sti_request *request;
    const char *topic;
    void (*done)(struct sti_await *call); /* any thread */
    void *user;
};

/* ---- locating */

enum sti_locate_kind {
    STI_LOCATE_PARTITION = 1,   /* the leader of partition `index` of a topic */
    STI_LOCATE_GROUP = 2,       /* the coordinator of the group `name` */
    STI_LOCATE_TRANSACTION = 3, /* the coordinator of the transactional id `name` */
    STI_LOCATE_NODE = 4         /* the node with the lowest id from `index` on that is not fenced */
};

#define STI_PEER_ADDRESS_SIZE 320u

/* A question of a transport that forwards calls: which node serves this? */
struct sti_location {
    uint32_t struct_size;
    int32_t kind;                      /* enum sti_locate_kind */
    const struct sti_request *request; /* only for a partition */
    const char *name;
    uint8_t topic_id[16];
    int32_t index;
    /* results */
    int32_t node_id;
    int32_t partition_count; /* of a topic that was found, also if it lacks `index`; else 0 */
    char peer[STI_PEER_ADDRESS_SIZE]; /* with STI_LOCATE_NODE: its address for "streamit.peer" */
};

/* ---- admission */

/* A transport that waits until more bytes may be in flight. Caller's memory until `resume`.
 * Frozen. */
struct sti_admit {
    struct sti_admit *next; /* for the broker */
    /* Selects the client's share; valid until admit returns. */
    const struct sti_request *request;
    uint64_t bytes;                          /* sti_produce_cost */
    void (*resume)(struct sti_admit *admit); /* called when the transport must ask again */
};

/* ---- the vtable */

/* No slot is NULL. */
struct sti_broker {
    struct sti_iface iface; /* id STI_BROKER_ID */

    /* Find the principal of a client by its credentials. Writes it to `principal`, which has room
     * for principal_max bytes (STI_PRINCIPAL_MAX + 1 is always enough); the transport puts it into
     * the requests of this client. Does not block. Without an auth plugin every client is
     * STI_PRINCIPAL_ANONYMOUS, and the credentials are ignored.
     * @return STI_OK, STI_E_UNAUTHENTICATED, STI_E_UNSUPPORTED (mechanism), STI_E_UNAVAILABLE (the
     * node is starting, and may not have all users yet; or it lacks the auth plugin of its cluster,
     * or cannot check a JWT yet; see auth.h) */
    int (*authenticate)(void *self, const struct sti_credentials *credentials, char *principal,
                        size_t principal_max, struct sti_err *err);
    /* Check and audit a permission for something that a plugin serves itself, such as metrics. Does
     * not block. See also STI_AUTHORIZE_DRY_RUN.
     * @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_THROTTLED (audit log), STI_E_UNAVAILABLE (the
     * node lacks the auth plugin of its cluster) */
    int (*authorize)(void *self, const struct sti_request *request, int operation, int resource,
                     const char *name, struct sti_err *err);
    /* Exchange a password for a token. Without an auth plugin every login succeeds as
     * STI_PRINCIPAL_ANONYMOUS. Statuses: UNAUTHENTICATED, THROTTLED (logins_waiting_max),
     * TIMED_OUT, CANCELLED, UNAVAILABLE.
     * @return STI_OK; STI_E_UNSUPPORTED (the auth plugin cannot make a token, or has no SCRAM),
     * STI_E_UNAVAILABLE */
    int (*login)(void *self, struct sti_login *call, struct sti_err *err);
    /* Change or list users, ACL rules and quotas. done runs when the change is committed and
     * applies on this node. Statuses: those of sti_auth.manage and of a proposal, and NO_MEMORY.
     * @return STI_OK; STI_E_PERMISSION_DENIED, STI_E_UNSUPPORTED (no plugin has users),
     * STI_E_INVALID_ARGUMENT, STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_UNAVAILABLE */
    int (*access)(void *self, struct sti_access *call, struct sti_err *err);

    /* Check whether `bytes` more may be in flight.
     * @return STI_OK; STI_E_THROTTLED: `resume` will run once. The caller must then ask again, even
     * if it has nothing to send any more, because that resumes the next one that waits. */
    int (*admit)(void *self, struct sti_admit *admit);
    /* Append one batch to each row's partition. With STI_ACKS_NONE `done` also runs, with the real
     * status, when storage no longer needs the payload.
     * Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER, CORRUPT_BATCH (also if a record
     * cannot be decoded), MESSAGE_TOO_LARGE (the batch, or its decompressed records),
     * INVALID_ARGUMENT, INVALID_TIMESTAMP, UNSUPPORTED, NOT_ENOUGH_REPLICAS, REPLICAS_LOST,
     * TIMED_OUT, THROTTLED, UNAVAILABLE, DISK_FULL, POISONED, DATA_LOSS, IO, RESOURCE_EXHAUSTED,
     * NO_MEMORY, IDEMPOTENT_REPLAY (with the original offset), OUT_OF_ORDER_SEQUENCE, FENCED,
     * UNKNOWN_PRODUCER, PERMISSION_DENIED, PRECONDITION (a conflict, or an earlier row of its order
     * was not appended), CANCELLED. If a row creates its topic automatically, also the statuses of
     * create_topic.
     * @return STI_OK; STI_E_UNAVAILABLE (starting or draining), STI_E_INVALID_ARGUMENT (acks, no
     * rows), STI_E_TIMED_OUT (the request's deadline has passed), STI_E_NO_MEMORY */
    int (*produce)(void *self, struct sti_produce *call, struct sti_err *err);
    /* Give a new producer its id, which no other producer gets, also after a restart, and epoch 0.
     * After a gap in its sequences, for example after lost records, a producer raises its epoch by
     * itself and counts from 0 again. Statuses: those of struct sti_proposal (metadata.h), and
     * STI_E_NO_MEMORY.
     * @return STI_OK; STI_E_UNAVAILABLE, STI_E_THROTTLED, STI_E_TIMED_OUT (the request's deadline
     * has passed): done never runs */
    int (*init_producer)(void *self, struct sti_init_producer *call, struct sti_err *err);
    /* Run one operation of enum sti_transaction_operation; the struct lists the statuses. Any
     * thread; `done` runs on any thread, possibly before the call returns. A call waits for at most
     * 5 seconds, and cannot be cancelled.
     * @return STI_OK; STI_E_UNAVAILABLE (starting or stopping): done never runs */
    int (*transaction)(void *self, struct sti_transaction_call *call, struct sti_err *err);

    /* Read records, as a long poll. The call completes at once if a row has an error, if min_bytes
     * is reached, or if a partition has more records than the limits allow.
     * Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER, OFFSET_OUT_OF_RANGE, STALE_EPOCH,
     * UNKNOWN_EPOCH, DATA_LOSS, IO, RESOURCE_EXHAUSTED, PERMISSION_DENIED, THROTTLED, TIMED_OUT,
     * CANCELLED, NO_MEMORY, UNAVAILABLE (for example, the partition is still being opened).
     * @return STI_OK; STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_NO_MEMORY, STI_E_INVALID_ARGUMENT
     * (for example, a partition is listed twice; a client with many fetches gets it in each row) */
    int (*fetch)(void *self, struct sti_fetch *call, struct sti_err *err);
    /* Cancel a fetch: done runs soon, if it has not run yet. Allowed after fetch has returned
     * STI_OK, until done has run. */
    void (*fetch_cancel)(void *self, struct sti_fetch *call);
    /* Create an empty watch. The four calls for watches run on any thread, and do not block.
     * @return NULL if memory has run out */
    struct sti_watch *(*watch_open)(void *self);
    /* Add a row, or report that its offset, limit or epochs have changed. The next fetch reads it.
     * The row and its topic name are borrowed until it is removed; its partition must not change.
     * @return STI_OK; STI_E_NO_MEMORY, only for a new row */
    int (*watch_update)(void *self, struct sti_watch *watch, struct sti_fetch_row *row);
    /* Remove a row that is in the watch. */
    void (*watch_remove)(void *self, struct sti_watch *watch, struct sti_fetch_row *row);
    /* Remove all rows, and free the watch. Allowed inside `done`; required before the transport's
     * `stop` returns. */
    void (*watch_close)(void *self, struct sti_watch *watch);

    /* Find the start or the end of logs, or search by timestamp. A search decodes one batch for
     * each row, and more only if a header's timestamp is wrong. The searches of one client run in
     * turn.
     * Row statuses: UNKNOWN_TOPIC, UNKNOWN_PARTITION, NOT_LEADER, INVALID_ARGUMENT,
     * PERMISSION_DENIED, THROTTLED, UNAVAILABLE, IO, NO_MEMORY, RESOURCE_EXHAUSTED, DATA_LOSS (a
     * corrupted batch), STALE_EPOCH, UNKNOWN_EPOCH. When the deadline passes or request->cancelled
     * is set, the remaining rows get TIMED_OUT or CANCELLED.
     * @return STI_OK; STI_E_UNAVAILABLE, STI_E_TIMED_OUT, STI_E_NO_MEMORY */
    int (*list_offsets)(void *self, struct sti_list_offsets *call, struct sti_err *err);
    /* Delete the records of each row's partition below its `offset`, which is not above the last
     * stable offset; STI_OFFSET_LATEST: up to that offset. The result is the new start of the log,
     * in `offset`. `timestamp_ms` is ignored. Row statuses: as list_offsets, and
     * OFFSET_OUT_OF_RANGE (above that offset; nothing was deleted), PRECONDITION (the topic is
     * compacted and keeps the last record of each key), DISK_FULL, NOT_ENOUGH_REPLICAS (deleted on
     * the leader, but not yet on every replica that could be elected).
     * @return as list_offsets */
    int (*delete_records)(void *self, struct sti_list_offsets *call, struct sti_err *err);
    /* Upload the records of each row's partition to the object store, up to the last stable offset,
     * and wait until that is committed. `offset` must be STI_OFFSET_LATEST; the result in it is the
     * remote end. The client needs ALTER of the topic. Row statuses: as list_offsets, and
     * PRECONDITION (the topic is not tiered, or its uploads are stopped),
     * TIMED_OUT (the upload goes on; repeat the call). UNAVAILABLE names the store if that has
     * failed.
     * @return as list_offsets */
    int (*upload_records)(void *self, struct sti_list_offsets *call, struct sti_err *err);
    /* Run one operation of enum sti_remote_operation; the struct lists the statuses. Any thread;
     * `done` runs on any thread, possibly before the call returns.
     * @return STI_OK; STI_E_UNSUPPORTED (the node has no objects plugin), STI_E_INVALID_ARGUMENT,
     * STI_E_PERMISSION_DENIED, STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_UNAVAILABLE,
     * STI_E_NO_MEMORY: done never runs */
    int (*remote)(void *self, struct sti_remote_call *call, struct sti_err *err);

    /* Create, alter or delete a topic. `done` runs when the change is committed and has taken
     * effect on this node.
     * Statuses: ALREADY_EXISTS, INVALID_ARGUMENT, UNSUPPORTED, RESOURCE_EXHAUSTED, NOT_FOUND (a
     * storage instance), UNKNOWN_TOPIC, PERMISSION_DENIED, THROTTLED, TIMED_OUT, UNAVAILABLE,
     * NO_MEMORY, and those of struct sti_proposal (metadata.h). PRECONDITION of delete_topic means
     * that deletion is disabled.
     * @return STI_OK; STI_E_UNAVAILABLE (starting or draining): done never runs */
    int (*create_topic)(void *self, struct sti_topic_change *call, struct sti_err *err);
    int (*alter_topic)(void *self, struct sti_topic_change *call, struct sti_err *err);
    int (*delete_topic)(void *self, struct sti_topic_change *call, struct sti_err *err);
    /* Visit all topics in the order of their names, or the one named. list_topics leaves
     * `partitions` and `config` NULL. describe_topic with the name "" shows the defaults of all
     * topics.
     * @return STI_OK, STI_E_UNAVAILABLE, STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_NO_MEMORY;
     * describe_topic also STI_E_UNKNOWN_TOPIC and STI_E_PERMISSION_DENIED */
    int (*list_topics)(void *self, const struct sti_request *request,
                       void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                       struct sti_err *err);
    int (*describe_topic)(void *self, const struct sti_request *request, const char *name,
                          void (*visit)(void *arg, const struct sti_topic_info *topic), void *arg,
                          struct sti_err *err);
    /* Visit all settings of a topic, or with the name "" the defaults of all topics. Unlike
     * describe_topic, this includes the settings that only exist for Kafka's tools and are not set,
     * and it reads no partition. With the name NULL it needs no permission, and each setting has
     * its built-in default, whatever the node and the cluster have chosen.
     * @return as describe_topic; STI_E_INVALID_ARGUMENT (not a valid name) */
    int (*describe_settings)(void *self, const struct sti_request *request, const char *name,
                             void (*visit)(void *arg, const struct sti_topic_config *config),
                             void *arg, struct sti_err *err);
    /* After a start, open the partitions of this topic before others. done runs when all of them
     * are open or offline, or when the deadline of the request or broker.opening_wait_max_ms is
     * over. If the topic does not exist, done runs at once. After it, describe_topic can return
     * offsets.
     * @return STI_OK; STI_E_NO_MEMORY, STI_E_UNAVAILABLE: done never runs */
    int (*await_topic)(void *self, struct sti_await *call, struct sti_err *err);

    /* Poll for a member's assignment. Any thread; `done` runs on any thread, possibly before the
     * call returns.
     * Statuses: COORDINATOR_MOVED (another node coordinates the group); UNKNOWN_MEMBER (the member
     * was removed and has lost its partitions; it may join again); FENCED (another member has its
     * instance id); INVALID_ARGUMENT; RESOURCE_EXHAUSTED (too many members or topic names);
     * PERMISSION_DENIED; THROTTLED; TIMED_OUT; CANCELLED; NO_MEMORY; UNSUPPORTED (no assignment
     * plugin, or an unknown operation); NOT_ENOUGH_REPLICAS and the other errors of an append to
     * the offsets topic; UNAVAILABLE (the group is being loaded, or the node is starting or
     * stopping).
     * @return STI_OK; STI_E_UNAVAILABLE: done never runs */
    int (*group_poll)(void *self, struct sti_group_poll *call, struct sti_err *err);
    /* Cancel a poll. `done` runs soon, if it has not run yet. Allowed after group_poll has returned
     * STI_OK, until `done` has run.
     * @param client_gone  true: the connection has closed or the client no longer waits, so the
     *                     member has one second to poll again. false: the listener drains, and the
     *                     member keeps its whole session */
    void (*group_poll_cancel)(void *self, struct sti_group_poll *call, bool client_gone);
    /* Run one operation of enum sti_group_operation. An error of the call does not mean that no
     * offset is committed.
     * Statuses: those of group_poll, and NOT_FOUND (no such group), PRECONDITION (it has members),
     * UNKNOWN_TOPIC. Row statuses: UNKNOWN_TOPIC (also if the id is that of an older topic),
     * UNKNOWN_PARTITION, FENCED (another member has the partition), INVALID_ARGUMENT, NO_MEMORY,
     * PERMISSION_DENIED.
     * @return as group_poll */
    int (*group_call)(void *self, struct sti_group_call *call, struct sti_err *err);
    /* Run a call of a member of a classic group; the struct lists the statuses. Any thread; `done`
     * runs on any thread, possibly before the call returns.
     * @return STI_OK; STI_E_UNAVAILABLE: done never runs */
    int (*group_classic)(void *self, struct sti_group_classic *call, struct sti_err *err);
    /* End a waiting call with CANCELLED. The member stays until its session ends. Allowed after
     * group_classic has returned STI_OK, while the struct is valid. */
    void (*group_classic_cancel)(void *self, struct sti_group_classic *call);

    /* Show the nodes, and topics by name, by id or all: see broker_topology.h.
     * Statuses: RESOURCE_EXHAUSTED (`begin` has refused), UNAVAILABLE, THROTTLED, TIMED_OUT,
     * CANCELLED, NO_MEMORY.
     * @return STI_OK; STI_E_UNAVAILABLE (also if the state is STI_METADATA_STALE: ask another
     * node), STI_E_PERMISSION_DENIED, STI_E_THROTTLED, STI_E_NO_MEMORY: done never runs */
    int (*metadata)(void *self, struct sti_topology *call, struct sti_err *err);
    /* Find the leader of a partition.
     * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION, STI_E_PERMISSION_DENIED,
     * STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_UNAVAILABLE (for example, no leader). If the call
     * creates the topic automatically, also the statuses of create_topic. */
    int (*find_leader)(void *self, const struct sti_request *request, const char *topic,
                       int32_t partition, struct sti_node_info *out, struct sti_err *err);
    /* The address of a node for clients of the listener that received the request. The strings of
     * `out` are copied to `host`, which has room for 256 bytes.
     * @return STI_OK, STI_E_NOT_FOUND */
    int (*find_node)(void *self, const struct sti_request *request, int32_t node_id, char *host,
                     struct sti_node_info *out);
    /* Find a node in this node's copy of the cluster state, which may be behind. This does not
     * block, counts for no quota, and writes no audit event. Any thread.
     * @return STI_OK; STI_E_UNAVAILABLE (there is no leader now); STI_E_NOT_FOUND (it does not
     * exist, or the client may not describe the topic: the call itself gives the exact error) */
    int (*locate)(void *self, struct sti_location *location);
    /* Visit the nodes and the partition counts of the cluster.
     * @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_UNAVAILABLE, STI_E_THROTTLED, STI_E_TIMED_OUT,
     * STI_E_NO_MEMORY */
    int (*describe_cluster)(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_cluster_info *info),
                            void *arg, struct sti_err *err);
    /* Visit this node's options in the section `broker`, except lists and secrets. Numbers have no
     * unit. The client needs the permission to describe the cluster's settings.
     * @return STI_OK, STI_E_PERMISSION_DENIED, STI_E_UNAVAILABLE, STI_E_THROTTLED,
     * STI_E_TIMED_OUT */
    int (*describe_options)(void *self, const struct sti_request *request,
                            void (*visit)(void *arg, const struct sti_topic_config *option),
                            void *arg, struct sti_err *err);
    /* Drain or remove a node, elect leaders, or reassign replicas. Statuses: INVALID_ARGUMENT,
     * NOT_FOUND (node), UNKNOWN_TOPIC, UNKNOWN_PARTITION, PRECONDITION (too few nodes would be
     * left, the copies do not fit, or there is no cluster), PERMISSION_DENIED, THROTTLED,
     * NO_MEMORY, and those of a proposal.
     * @return STI_OK; STI_E_UNAVAILABLE, STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_NO_MEMORY: done
     * never runs */
    int (*change_cluster)(void *self, struct sti_cluster_change *call, struct sti_err *err);
    /* Run one operation of enum sti_plugins_operation on this node; the struct lists the statuses.
     * Any thread; `done` runs on any thread, possibly before the call returns.
     * @return STI_OK; STI_E_UNAVAILABLE (also while an earlier reload runs),
     *         STI_E_INVALID_ARGUMENT,
     * STI_E_PERMISSION_DENIED, STI_E_THROTTLED, STI_E_TIMED_OUT, STI_E_UNSUPPORTED: done never
     * runs */
    int (*plugins)(void *self, struct sti_plugins_call *call, struct sti_err *err);
    /* Since 0.21. True if any client has the quota request_percentage. Only then should a transport
     * measure its time; see sti_broker_limits_time. Any thread. */
    bool (*limits_time)(void *self);
    /* Since 0.21. Count the measured time for which a thread of the transport has worked for the
     * client of `request`. It may be 0. This does not block. Any thread.
     * @return the time for which the client is now over that quota, in ms; 0 if it is not */
    uint32_t (*charge_time)(void *self, const struct sti_request *request, uint64_t time_us);

    /* Queue groups, since 0.21: see broker_queues.h. Any thread. This one opens an empty session.
     * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_PERMISSION_DENIED, STI_E_RESOURCE_EXHAUSTED,
     * STI_E_UNAVAILABLE, STI_E_NO_MEMORY */
    int (*queue_open)(void *self, const struct sti_request *request, const char *group,
                      struct sti_queue_session **out, struct sti_err *err);
    /* @return STI_OK; STI_E_THROTTLED, STI_E_UNAVAILABLE, STI_E_TIMED_OUT: done never runs */
    int (*queue_call)(void *self, struct sti_queue_call *call, struct sti_err *err);
    /* End the wait for records, as fetch_cancel does. The acknowledgements stay applied. */
    void (*queue_cancel)(void *self, struct sti_queue_call *call);
    /* Unlock delivery `index` of the last call, which could not be sent. It does not count. */
    void (*queue_return)(void *self, struct sti_queue_session *session, uint32_t index);
    /* End the locks of a session without a call, and free it. The rules of watch_close apply. */
    void (*queue_close)(void *self, struct sti_queue_session *session);
    /* @return STI_OK; STI_E_UNAVAILABLE (starting or draining): done never runs */
    int (*group_settings)(void *self, struct sti_group_settings *call, struct sti_err *err);

    /* Since 0.23: see broker_clients.h. Any thread. This one finds the usage of a request's client.
     * It takes a lock of the node, so keep the result for the connection.
     * @param software  name and version; "" keeps what is known
     * @return a reference, to be closed before the transport's `stop` returns; NULL: not counted */
    struct sti_usage *(*usage_open)(void *self, const struct sti_request *request,
                                    const char *software);
    void (*usage_close)(void *self, struct sti_usage *usage);
    /* Record the last refusal of a client: the names of the request and of the error. Pass no
     * message, because it may name a topic that the reader of the list must not see. */
    void (*usage_refused)(void *self, struct sti_usage *usage, const char *request,
                          const char *error);
    /* List the busiest clients of the cluster. The caller needs DESCRIBE of the cluster.
     * @return STI_OK; STI_E_INVALID_ARGUMENT, STI_E_PERMISSION_DENIED, STI_E_THROTTLED,
     * STI_E_TIMED_OUT, STI_E_UNAVAILABLE: done never runs */
    int (*list_clients)(void *self, struct sti_list_clients *call, struct sti_err *err);

    /* Since 0.28. Say what a change would lose, and change nothing: see broker_losses.h. Any thread.
     * @return STI_OK; STI_E_UNAVAILABLE (starting or draining): done never runs */
    int (*preview)(void *self, struct sti_preview *call, struct sti_err *err);
};

/* The vtable behind a binding. */
static inline const struct sti_broker *sti_broker_of(const struct sti_binding *binding)
{
    return (const struct sti_broker *)(const void *)binding->vtable;
}

/* True if the broker has `charge_time`, and a quota needs it now. */
static inline bool sti_broker_limits_time(const struct sti_binding *binding)
{
    const struct sti_broker *broker = sti_broker_of(binding);
    return STI_IFACE_HAS(broker, limits_time) && broker->limits_time(binding->self);
}

/* Since 0.25. Add this to the operation of `authorize` to ask whether it would be allowed, for
 * example to hide a button. Nothing is audited or counted, so the result must not guard any data.
 * `err` gets the reason, also with STI_OK. It may name a rule: see STI_REQUEST_DRY_RUN. */
#define STI_AUTHORIZE_DRY_RUN 0x100

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_H */
