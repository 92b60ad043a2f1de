/* streamit/broker_groups.h -- the calls of "streamit.broker" about consumer groups and their
 * offsets. broker.h includes this file, and has the rules for all calls.
 */
#ifndef STREAMIT_BROKER_GROUPS_H
#define STREAMIT_BROKER_GROUPS_H

#include "streamit/broker_transactions.h"
#include "streamit/plugin.h"
#include "streamit/request.h"

#ifdef __cplusplus
extern "C" {
#endif

/* A partition in a call about a group. */
struct sti_group_row {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16]; /* all zero: the topic that has this name now */
    int64_t offset;       /* the committed offset: the next record to read; -1: none */
    int32_t last_epoch;   /* leader epoch of the record before it, see struct sti_fetch_row; -1: not
                             known */
    /* The bytes of `metadata`, which may be any with STI_GROUP_KAFKA. 0: it ends at its first zero
     * byte. In a result, a zero byte always follows it. */
    uint32_t metadata_len;
    const char *metadata; /* the consumer's text for this offset; NULL: none */
    int32_t status;       /* result */
    const char *message;  /* result: the error message, or NULL */
    /* results of a description */
    const char *member_id; /* the member that reads the partition; NULL: none */
    /* In a description: the member that reads the partition, and the one that will. Each is an
     * index into sti_group_info.members, or -1. */
    int32_t member_index, target_index;
    int32_t read_status; /* the `status` with which the member lists it as owned */
    int64_t start;       /* no lag before it: the log start, or the end of aborted data */
    int64_t end;         /* high watermark; -1: not known */
    int64_t lag_ms; /* age of the first record that is not committed, by its timestamp; 0: there
                       is none; -1: not known */
    /* Since 0.21, in the description of a queue group, as last stored. Its `offset` is the first
     * record that is not finished. */
    int64_t delivered_end; /* no record from here on was delivered */
    int64_t unfinished;    /* the records before it that are not finished */
    int64_t dead_waiting;  /* those of them that wait for their dead letters */
    int64_t dead; /* the records that have ended as dead letters, or were dropped instead */
    /* Since 0.22, in a description: the records in the log that the group has yet to finish; -1:
     * not known. Without a committed offset, they are counted from `start`. */
    int64_t lag_records;
    /* Since 0.26, in the description of a queue group: its failed records (broker_queues.h) from
     * `start` on. The other fields count them as finished. */
    int64_t failed;
};

/* Returns `lag_records` of a described partition, or -1 if the broker is older than that field. */
static inline int64_t sti_group_row_lag(const struct sti_group_row *row)
{
    return row->struct_size > offsetof(struct sti_group_row, lag_records) ? row->lag_records : -1;
}

/* Returns `failed` of a described partition, or 0 if the broker is older than that field. */
static inline int64_t sti_group_row_failed(const struct sti_group_row *row)
{
    return row->struct_size > offsetof(struct sti_group_row, failed) ? row->failed : 0;
}

/* Where a group begins to read. Frozen. */
struct sti_group_start {
    int64_t timestamp_ms; /* STI_OFFSET_*, or a time: the first record at or after it */
    int64_t offset;       /* -1, or this offset instead */
};

#define STI_MEMBER_LEAVES (-1) /* member_epoch: the member leaves the group */
#define STI_MEMBER_PAUSES (-2) /* member_epoch: a static member stops, and keeps its partitions */

/* Makes a poll a heartbeat of Kafka's KIP-848. It differs from other polls:
 * - It waits only until its changes are stored. The member calls again after `interval_ms`.
 * - The member may choose its id. It joins with member_epoch 0; see also STI_MEMBER_*.
 * - `topics` and `owned` with NULL, and rebalance_timeout_ms 0, mean "unchanged". `topics` has no
 *   patterns. The rows of `owned` need only topic_id and partition.
 * - The member needs DESCRIBE for its topics, and finds its own start offsets.
 * - A closed connection does not shorten its session.
 * - While the group is being loaded, or classic consumers must leave first, leader_hint is this
 *   node.
 * More statuses: UNKNOWN_EPOCH (the member never had that epoch, or has paused); IN_USE (a member
 * that has not paused has the instance id); NOT_FOUND (no such assignor); CONFIG (`regex` is not
 * valid, or too slow); PRECONDITION (no such group, or its members are not consumers). */
struct sti_group_heartbeat {
    uint32_t struct_size;
    uint32_t interval_ms; /* result */
    /* NULL means "unchanged" in each of these, and "" means "none". */
    const char *regex;    /* also subscribe to the topics whose whole name matches */
    const char *assignor; /* "uniform", "range", or an instance of an assignment plugin */
    const char *rack;     /* only shown in descriptions */
    bool topic_denied;    /* result: PERMISSION_DENIED is about a topic, not the group */
    uint64_t flags;       /* since 0.21: STI_HEARTBEAT_* */
};

/* The member belongs to a queue group (broker_queues.h). It shares partitions of its topics, and
 * needs READ of them. `owned`, `regex`, `assignor`, the instance id and the timeouts are ignored.
 * Members are not stored, so a new coordinator answers UNKNOWN_MEMBER. PRECONDITION also means that
 * the name is that of a consumer group. */
#define STI_HEARTBEAT_QUEUE 0x1u

/* A member of a group polls for its assignment. The first call joins the group. The member calls
 * again right after each response; this is its heartbeat. A call waits for a change, at most for a
 * third of the session timeout. The caller keeps the struct valid until `done`.
 *
 * `assigned` lists all partitions that the member may read from then on. If a partition is no
 * longer listed, the member stops reading it, commits its offset, and leaves it out of `owned` in
 * the next call. Only then does another member get the partition. The `status` of a row in `owned`
 * says why the member cannot read that partition. */
struct sti_group_poll {
    uint32_t struct_size;
    int32_t member_epoch; /* from the last response; 0 to join */
    const struct sti_request *request;
    const char *group;
    const char *member_id; /* from the last response; "" to join */
    /* A static member keeps its partitions across a restart. "": the member is not static. */
    const char *instance_id;
    const char *const *topics;                /* names, or patterns with * and ? */
    const struct sti_group_row *const *owned; /* the partitions that the member still reads */
    uint32_t topic_count, owned_count;
    uint32_t session_timeout_ms;   /* 0: the broker's default */
    uint32_t rebalance_timeout_ms; /* time to stop reading and commit; 0: the broker's default */
    struct sti_group_start start;  /* for topics that the group has not subscribed to before */
    /* NULL, or the poll is a heartbeat of KIP-848. */
    struct sti_group_heartbeat *heartbeat;
    /* results; pointers are valid while `done` runs */
    int32_t status;
    int32_t epoch;                               /* the next member_epoch */
    const char *member;                          /* the next member_id */
    const struct sti_group_row *const *assigned; /* each with the offset to begin at */
    uint32_t assigned_count;
    bool unchanged;      /* the assignment is the same as before; `assigned` is empty */
    int32_t leader_hint; /* with COORDINATOR_MOVED the node to ask; else -1 */
    uint32_t retry_after_ms;
    struct sti_err err;
    void (*done)(struct sti_group_poll *call);
    void *user;     /* for the caller */
    void *state[4]; /* for the broker; zero before the call */
};

enum sti_group_operation {
    /* Store the offsets of `rows`. A member must have been assigned each partition since
     * `member_epoch`. Without member_id, the group must be empty. */
    STI_GROUP_COMMIT = 1,
    STI_GROUP_OFFSETS = 2, /* read the committed offsets of `rows`; offset -1: none */
    STI_GROUP_LEAVE = 3,   /* remove member_id, and reassign its partitions */
    STI_GROUP_LIST = 4,    /* list the groups that this node coordinates */
    /* Describe `group`: its members, and every partition that is subscribed to or has an offset. */
    STI_GROUP_DESCRIBE = 5,
    /* Set the offsets of `rows` to `start`; partition -1 means all partitions of the topic. The
     * result has the new offsets. Refused while the group has members. */
    STI_GROUP_RESET = 6,
    STI_GROUP_DELETE = 7, /* delete the group; refused while it has members */
    /* For transports: the connection of member_id closed while it had no poll waiting. If a poll is
     * waiting, use group_poll_cancel. */
    STI_GROUP_GONE = 8,
    /* Delete the offsets in the topic of the only row. Refused while a member reads it. */
    STI_GROUP_DELETE_OFFSETS = 9,
    /* Return the coordinator of `group` in leader_hint. Any node can answer. */
    STI_GROUP_FIND = 10
};

enum sti_group_state {
    STI_GROUP_EMPTY = 0,
    STI_GROUP_STABLE = 1,
    STI_GROUP_REBALANCING = 2,
    STI_GROUP_STALLED = 3 /* a member cannot read one of its partitions */
};

struct sti_group_member {
    uint32_t struct_size;
    int32_t epoch;
    const char *id, *instance_id, *client_id, *host;
    const char *const *topics; /* the subscription of a member that polls: names and patterns */
    uint32_t topic_count;
    uint32_t metadata_len, assignment_len;
    const uint8_t *metadata, *assignment; /* of a classic member, while the group is STABLE */
    const char *regex, *rack;             /* see struct sti_group_heartbeat; NULL: none */
};

/* Who computes the assignment of a group. */
enum sti_group_kind {
    STI_GROUP_SERVER_DRIVEN = 0, /* the broker; the members poll */
    /* A member: see broker_classic.h. As in Kafka, also a group that only ever had offsets. */
    STI_GROUP_CLASSIC = 1,
    /* Since 0.21. The broker; members share partitions. A member has partition rows[i] of its
     * topics if its `assignment` is NULL, or has bit i % 8 of byte i / 8 set. */
    STI_GROUP_QUEUE = 2
};

/* How an open transaction delays a group. */
enum sti_group_wait_kind {
    STI_WAIT_RECORDS = 0, /* the group has reached its first record, or has no committed offset */
    STI_WAIT_AHEAD = 1,   /* the committed offset is still before its first record */
    STI_WAIT_OFFSETS = 2  /* it has committed offsets of the group, which new members wait for */
};

/* A transaction that has been open for at least 5 s, and delays a group. */
struct sti_group_wait {
    uint32_t struct_size;
    int32_t kind; /* enum sti_group_wait_kind */
    int64_t producer_id;
    int64_t age_ms; /* a lower bound: it starts again when a node loads the partition */
    /* Its first record in the first of `partition_count` partitions. "" and 0 with OFFSETS. */
    const char *topic;
    int64_t offset;
    int32_t partition;
    uint32_t partition_count;
};

/* The latest rebalances of a group that rebalances again and again. */
struct sti_group_rebalances {
    uint32_t struct_size;
    uint32_t count;
    int64_t first_ms, last_ms; /* time since the first and the last of them */
    const char *departure;     /* which member has left last, as a clause; or "" */
};

struct sti_group_info {
    uint32_t struct_size;
    int32_t kind; /* enum sti_group_kind */
    const char *name;
    int32_t state; /* enum sti_group_state */
    int32_t epoch;
    bool joining; /* a classic group is REBALANCING, and still waits for its members to join */
    const char *protocol_type, *protocol; /* of a classic group, else ""; LIST has no protocol */
    const char *assignor; /* only with DESCRIBE: "uniform", "range", or else the instance */
    uint32_t member_count, row_count;
    const struct sti_group_member *const *members; /* NULL with STI_GROUP_LIST, like `rows` */
    const struct sti_group_row *const *rows;       /* by topic and partition */
    /* Causes of lag, since 0.21. Only DESCRIBE has `waits` and `rebalances`. */
    const struct sti_group_wait *const *waits;
    const struct sti_group_rebalances *rebalances; /* NULL unless `keeps_rebalancing` */
    uint32_t wait_count;
    bool keeps_rebalancing;
    /* Only with STI_GROUP_WITH_LAG: the records that are not committed, and the age of the oldest,
     * as last measured. Both are -1 if no lag is known; only lag_ms if partitions are left out. */
    int64_t lag_records, lag_ms;
    /* Since 0.23, only with DESCRIBE: which member has delayed a rebalance for at least 5 s, as a
     * clause; or NULL. */
    const char *awaited_member;
};

#define STI_GROUP_VALIDATE_ONLY 0x1u /* RESET: change nothing */
/* Kafka's rules apply. While the group is being loaded, leader_hint is this node.
 * COMMIT: a member with its current epoch may commit any partition; a newer epoch is UNKNOWN_EPOCH.
 * With an older one, rows of partitions that it has not had since then get STALE_EPOCH. A negative
 * offset deletes the stored one. Too much metadata is MESSAGE_TOO_LARGE. With a negative
 * member_epoch, an empty group accepts any member_id. Otherwise a missing group is NOT_FOUND, and a
 * missing member UNKNOWN_MEMBER. A classic member gets REBALANCE_IN_PROGRESS while it waits for its
 * assignment, and FENCED if its instance id has another member id.
 * OFFSETS: member_id and member_epoch are checked, unless they are "" and negative. With `rows`
 * NULL, the result is one group with all offsets that the caller may see.
 * DESCRIBE: the rows of a consumer group have no end and no lag.
 * DELETE_OFFSETS: each row is a partition, and needs READ for its topic. Row statuses: IN_USE (a
 * member subscribes to the topic), NOT_FOUND (there was no offset). */
#define STI_GROUP_KAFKA 0x100u
/* For OFFSETS. A partition is pending from a commit in a transaction until that ends. Without these
 * flags, its row has the offset from before the transaction. */
#define STI_GROUP_REQUIRE_STABLE 0x2u /* the row gets UNSTABLE_OFFSET */
#define STI_GROUP_AWAIT_STABLE   0x4u /* the call waits first, and gets it after a timeout */
/* For LIST, since 0.21: report each group's lag in the topics that the caller may describe. If
 * there is a row, only its topic counts, and only the groups that use this topic are listed. */
#define STI_GROUP_WITH_LAG 0x8u
/* Since 0.21. The call is about a queue group, and a consumer group gets NOT_FOUND. Without this
 * flag, a queue group gets NOT_FOUND from COMMIT and OFFSETS, and from DELETE_OFFSETS with
 * STI_GROUP_KAFKA.
 * COMMIT: each row's partition starts again at its offset. This creates a missing group.
 * DELETE_OFFSETS: each row is a whole topic. Both get PRECONDITION while the group has members. */
#define STI_GROUP_OF_QUEUE 0x10u
/* For COMMIT with STI_GROUP_KAFKA, since 0.23: member_epoch is a generation, so a member that is
 * not classic gets UNSUPPORTED. */
#define STI_GROUP_BY_GENERATION 0x20u
/* For LIST, since 0.24. The call succeeds although some coordinators are unavailable, and
 * leader_hint skips them. With STI_OK, err.msg has the reason, or is empty for a complete list.
 * Without the flag, a list gets UNAVAILABLE if some groups have no coordinator. */
#define STI_GROUP_ALLOW_PARTIAL 0x40u
/* For LIST, since 0.28: list the groups whose offsets are expired but kept, instead of the others. */
#define STI_GROUP_EXPIRED 0x80u

/* All other operations on groups. Caller's memory until `done`. */
struct sti_group_call {
    uint32_t struct_size;
    int32_t operation; /* enum sti_group_operation */
    const struct sti_request *request;
    const char *group;     /* NULL with LIST */
    const char *member_id; /* COMMIT, LEAVE; "": none */
    /* For COMMIT with STI_GROUP_KAFKA: that of a static classic member, or NULL. */
    const char *instance_id;
    int32_t member_epoch;
    uint32_t flags;                    /* STI_GROUP_* */
    struct sti_group_row *const *rows; /* COMMIT, OFFSETS: each gets its status */
    uint32_t row_count;
    struct sti_group_start start; /* RESET */
    /* For COMMIT. NULL, or the transaction with which the offsets take effect. The client also
     * needs WRITE of its id. If one row is refused, the others get CANCELLED. A commit without a
     * member is accepted also while the group has members. More statuses: those of a batch in a
     * transaction (struct sti_produce). */
    const struct sti_transaction *transaction;
    /* results; pointers, also those of the rows, are valid while `done` runs */
    const struct sti_group_info *const *groups; /* LIST; one with DESCRIBE and RESET */
    uint32_t group_count;
    int32_t status;
    /* With COORDINATOR_MOVED: the coordinator. With LIST: the next node to ask, in the ring of
     * possible coordinators. Otherwise, or if unknown, -1. */
    int32_t leader_hint;
    uint32_t retry_after_ms;
    bool transaction_refused; /* result: FENCED or PERMISSION_DENIED is about the transaction */
    struct sti_err err;
    void (*done)(struct sti_group_call *call);
    void *user;     /* for the caller */
    void *state[4]; /* for the broker; zero before the call */
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_GROUPS_H */
