/* streamit/replication.h -- interface "streamit.replication": replicas of partitions, and the high
 * watermark.
 *
 * A replication plugin moves the high watermark. On a leader it tracks the written and synced ends
 * of the local log and of the followers. On a follower it fetches from the leader and appends. It
 * holds an opaque handle for each partition and acts through the broker's operations. It never
 * touches storage, and it does not answer producers: the broker does that when the watermark moves.
 *
 * Role. `role` passes the cluster's current state of a partition: leader, epochs, replicas and
 * in-sync replicas (ISR). A node leads if `leader` is its own id. It follows if it is among
 * `replicas` and another node leads. The plugin never decides this itself.
 *
 * Generations. Within one *generation* the ends of a log only grow. A truncation or a new leader
 * epoch starts a new generation. Calls in both directions carry their generation, and both sides
 * ignore calls of an older one. Within a generation, a smaller end is a report that arrived late.
 * `progress` may carry a generation before `role` has announced it. The plugin may ignore that
 * call, because `role` also passes the ends.
 *
 * Which end counts. With flush.policy=commit (`durable_ends`), acknowledgements, in-sync progress
 * and the high watermark use synced ends, even with one replica. Otherwise they use written ends.
 *
 * Threads. open, role and close of one partition are called on its strand. `progress` is called on
 * any thread, for each append; it must not block or take a lock that is held during I/O. Any thread
 * may call the broker's operations, also inside `role` and `progress`. The broker holds no lock
 * while it calls the plugin or a `done`, except in the slots from `can_redirect` on.
 *
 * Implementations. replication_none sets the watermark to the local end at once. replication_isr
 * fetches over "streamit.peer":
 *
 * - A follower sends its next offset and the epoch of the record before it. The leader responds
 *   with the result of `read`: records, or the offset at which the two logs diverge. The follower
 *   appends the records, or truncates and fetches again.
 * - Each request carries the leader epoch, and the receiving broker refuses any other epoch.
 * - The leader keeps the ends that each follower reports. The smallest end in the ISR is the high
 *   watermark. Each response carries it and the log start, and the follower passes both to its
 *   broker.
 * - If a follower's log ends before the start of the leader's log, it starts a new log there.
 * - A follower verifies and repairs its log with `fetch_part`. The leader's plugin responds with
 *   the result of `read` or `digest`.
 * - When a follower catches up or falls behind, the leader proposes a new ISR with `change_isr`.
 *   Until `role` shows a newer partition epoch, both the old and the new ISR limit the high
 *   watermark. The old one counts for min.insync.replicas.
 *
 * A new leader. Its high watermark dates from its time as a follower, and consumers may have seen a
 * higher one. So the broker reports no watermark until the plugin has called set_high_watermark in
 * the new generation. The plugin does that once every in-sync replica has reported its end in the
 * new leader epoch.
 *
 * Caveats. The plugin must not call operations after close has returned. Operations that are still
 * outstanding run their `done`.
 */
#ifndef STREAMIT_REPLICATION_H
#define STREAMIT_REPLICATION_H

#include "streamit/plugin.h"
#include "streamit/storage.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_REPLICATION_ID    "streamit.replication"
#define STI_REPLICATION_MAJOR 1
#define STI_REPLICATION_MINOR 2

#define STI_REPLICATION_MANY 0x1u /* can keep more than one replica */

struct sti_replication_partition; /* defined by the plugin */

/* What the cluster has agreed on for a partition, and the state of the local log. Borrowed for the
 * call. */
struct sti_replication_role {
    uint32_t struct_size;
    uint32_t generation;
    int32_t node;   /* the id of this node */
    int32_t leader; /* -1: none */
    int32_t leader_epoch;
    int32_t partition_epoch; /* grows with each change of leader, replicas or ISR */
    const int32_t *replicas, *isr;
    uint32_t replica_count, isr_count;
    int32_t min_insync;
    int32_t last_epoch;              /* leader epoch of the last record, -1: there is none */
    int64_t log_start;               /* first offset of the local log */
    int64_t written_end, synced_end; /* exclusive */
    int64_t high_watermark;
    bool durable_ends; /* use synced ends instead of written ends */
};

#define STI_REPLICA_MAY_WAIT 0x1u /* an ordinary fetch of a follower */

/* A read for a replica, beyond the high watermark too. Caller's memory until `done`. */
struct sti_replica_read {
    uint32_t struct_size;
    /* Set STI_REPLICA_MAY_WAIT for an ordinary fetch of a follower, which the broker may serve from
     * memory. Do not set it for a repair, or if a failover waits for the read. This broker
     * postpones no read. That of version 0.2.0 may return STI_E_THROTTLED: repeat the read after
     * `wait_us`. */
    uint32_t flags;       /* STI_REPLICA_* */
    int32_t leader_epoch; /* the leader epoch that the follower knows */
    int32_t last_epoch;   /* epoch of the follower's record before read->offset; -1: none */
    /* The range and the slices, as for storage; the caller's memory. The broker sets its `done` and
     * `user`. An end_offset of 0 means the written end. */
    struct sti_storage_read *read;
    uint32_t wait_us;        /* result with STI_E_THROTTLED; only version 0.2.0 sets it */
    int32_t diverging_epoch; /* result */
    /* Result: -1, unless the logs diverge. Then there are no slices, and diverging_epoch ends at
     * this offset. diverging_epoch is the largest epoch of this log that is not above last_epoch.
     */
    int64_t diverging_offset;
    int64_t high_watermark, log_start; /* results, for the replica */
    /* status: as a read of storage; STI_E_NOT_LEADER, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH,
     * STI_E_UNAVAILABLE (not open) */
    void (*done)(struct sti_replica_read *op, int status, const struct sti_err *err);
    void *user;  /* for the caller */
    void *state; /* for the broker */
};

/* An append of batches that a follower has fetched. They keep their offsets and epochs. Batches
 * that the log already has are skipped, so an append may be repeated. The caller keeps the struct
 * valid until `done`. */
struct sti_replica_append {
    uint32_t struct_size;
    int32_t leader_epoch;           /* the leader epoch of the fetch */
    const struct sti_slice *slices; /* whole batches, in memory, as the leader's read gave them */
    uint32_t slice_count;
    int32_t last_epoch; /* result: epoch of the last record of the log */
    int64_t end_offset; /* result: the end of the log, and the next offset to fetch */
    /* status: as an append of storage; STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH (another leader
     * epoch, or this node does not follow); STI_E_CORRUPT_BATCH; STI_E_PRECONDITION (the batches do
     * not continue the log); STI_E_UNAVAILABLE (not open) */
    void (*done)(struct sti_replica_append *op, int status, const struct sti_err *err);
    void *user; /* for the caller */
};

/* A truncation of a follower's log at the point where it diverges from the leader's. Records below
 * the high watermark are dropped only if the cluster has accepted a loss since the last record of
 * this log. The caller keeps the struct valid until `done`. */
struct sti_replica_truncate {
    uint32_t struct_size;
    int32_t leader_epoch;
    int64_t diverging_offset; /* from the leader's response */
    int32_t diverging_epoch;
    uint32_t reserved;
    /* The leader's log start, from the same response. If the logs have nothing in common above it,
     * the follower starts a new log there. */
    int64_t log_start;
    /* Before a `done` with STI_OK, the broker calls `role` with the new generation and its ends.
     * status: as for a truncation of storage; STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH (as for an
     * append); STI_E_DATA_LOSS (records below the high watermark would be dropped; nothing has
     * changed); STI_E_UNAVAILABLE (not open) */
    void (*done)(struct sti_replica_truncate *op, int status, const struct sti_err *err);
    void *user; /* for the caller */
};

#define STI_PART_DIGEST 0x1u /* return only the checksum, without records */

/* A request for a range of the leader's log, from a follower that verifies or repairs its own. The
 * range is below the follower's high watermark, so it never changes. The caller keeps the struct
 * valid until `done`. */
struct sti_replica_part {
    uint32_t struct_size;
    uint32_t flags;             /* STI_PART_* */
    int64_t offset, end_offset; /* batch boundaries, unless the logs differ */
    uint64_t max_bytes;         /* of records; the first batch comes whole even if it is larger */
    int64_t log_start;          /* result, with STI_OK and STI_E_OFFSET_OUT_OF_RANGE */
    uint32_t digest;            /* result with STI_PART_DIGEST; see `digest` below */
    uint32_t slice_count;       /* result without STI_PART_DIGEST */
    /* Whole batches in memory, from `offset` on. They are valid until `done` returns, or while a
     * reference is held. */
    const struct sti_slice *slices;
    /* Runs on an executor thread, where it may block on files.
     * status: that of `read` or `digest` on the leader; STI_E_UNAVAILABLE, STI_E_TIMED_OUT,
     * STI_E_CONNECTION_LOST (the leader cannot be reached) */
    void (*done)(struct sti_replica_part *op, int status, const struct sti_err *err);
    void *user; /* for the caller */
};

/* A change of the ISR that the leader proposes. It is valid only in the given partition epoch, so
 * it may be repeated safely. The caller keeps the struct valid until `done`. */
struct sti_isr_change {
    uint32_t struct_size;
    int32_t partition_epoch;
    const int32_t *isr; /* node ids: this one and other replicas, each once */
    /* The incarnation of each node of `isr`. The cluster refuses the change if one of them has
     * restarted since. */
    const uint64_t *incarnations;
    const int32_t *lost; /* lost_count members that leave because their log ends below the high
                            watermark */
    uint32_t isr_count;
    uint32_t lost_count;
    /* status: STI_OK; STI_E_STALE_EPOCH (the partition is in another epoch, perhaps because this
     * change was proposed before): `role` passes the new epoch, or has already.
     * STI_E_INVALID_ARGUMENT (no such ISR), STI_E_PRECONDITION (a replica is fenced or has been
     * restarted), STI_E_NOT_LEADER, STI_E_UNKNOWN_TOPIC: refused. After any other the outcome is
     * unknown: propose it again until `role` shows a newer partition epoch. */
    void (*done)(struct sti_isr_change *op, int status, const struct sti_err *err);
    void *user; /* for the caller */
};

/* The broker's operations on a partition. Their first argument is `ctx` of struct
 * sti_replication_open. The table only grows at its end. */
struct sti_replication_ops {
    uint32_t struct_size;
    uint32_t reserved;
    /* Set the high watermark: `replicas` replicas have all records below `offset`, and `synced` of
     * them have synced those. The call is ignored if the watermark would not grow, or if the
     * generation is old. A follower may pass an offset that its log has not reached yet. */
    void (*set_high_watermark)(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                               int32_t synced);
    /* Report that the leader's log starts at `offset`. A follower drops the segments below it. If
     * its log ends before that offset, it starts a new log there, and `role` passes the new
     * generation. Call this after each response of the leader, so that a failed attempt is retried.
     * Ignored on a leader. */
    void (*set_log_start)(void *ctx, uint32_t generation, int64_t offset);
    /* Start a read, an append or a truncation.
     * @return STI_OK: done runs exactly once, possibly before this returns. Otherwise it never
     * runs, and the error is one of those listed for `done`; see also STI_REPLICA_MAY_WAIT. */
    int (*read)(void *ctx, struct sti_replica_read *op);
    int (*append)(void *ctx, struct sti_replica_append *op);
    int (*truncate)(void *ctx, struct sti_replica_truncate *op);
    /* Propose a new ISR to the cluster. @return as for read */
    int (*change_isr)(void *ctx, struct sti_isr_change *op);
    /* On a leader: compute a checksum of the batches from op->offset to op->end_offset. It covers
     * their offsets, epochs and CRCs, so it does not depend on segment boundaries. Fills op->digest
     * and op->log_start, and does not call `done`. Any executor thread; it reads files.
     * @return STI_OK; STI_E_OFFSET_OUT_OF_RANGE (a part is missing or not below the high
     * watermark); STI_E_DATA_LOSS (the range is corrupted); STI_E_IO; the errors of `read` */
    int (*digest)(void *ctx, int32_t leader_epoch, struct sti_replica_part *op);
};

struct sti_replication_open {
    uint32_t struct_size;
    int32_t partition;
    const char *topic;
    uint8_t topic_id[16];
    /* A hash that is the same for all topics of one client. Where partitions compete, their owners
     * should take turns. */
    uint64_t owner;
    const struct sti_replication_role *role; /* the initial role */
    const struct sti_replication_ops *ops;   /* valid until close */
    void *ctx;
};

/* A node of the cluster. */
struct sti_replication_node {
    uint32_t struct_size;
    int32_t node_id;
    const char *address;  /* of its peer listener */
    uint64_t incarnation; /* of its process */
    bool up;              /* the cluster considers it alive */
};

struct sti_replication {
    struct sti_iface iface; /* id STI_REPLICATION_ID */

    /* Optional, with STI_REPLICATION_MANY. Passes all nodes of the cluster, including this one,
     * whenever one of them changes. The call comes before any role that names a new node, and one
     * call runs at a time. The array is borrowed for the call. Must not block. */
    void (*nodes)(void *self, const struct sti_replication_node *const *nodes, uint32_t count);
    /* Optional. The bytes per second that this node may fetch from each other one for replicas that
     * are not in sync; 0: as the plugin's options say. Must not block. */
    void (*throttle)(void *self, int64_t bytes_per_second);
    /* Optional. The size of the largest batch that can be sent to all other nodes. The broker
     * refuses larger batches, and a larger max.message.bytes. Called for each produced batch, on
     * any thread; it must not block. */
    uint64_t (*batch_bytes_max)(void *self);

    /* Start to replicate a partition. It may set the high watermark before it returns.
     * @return STI_OK, STI_E_UNSUPPORTED (more than one replica without STI_REPLICATION_MANY),
     * STI_E_NO_MEMORY */
    int (*open)(void *self, const struct sti_replication_open *args,
                struct sti_replication_partition **part, struct sti_err *err);
    /* Role, settings or the start of the log have changed, or a new generation begins. */
    void (*role)(struct sti_replication_partition *part, const struct sti_replication_role *role);
    /* The local log has grown or was synced. */
    void (*progress)(struct sti_replication_partition *part, uint32_t generation,
                     int64_t written_end, int64_t synced_end);
    /* Optional. On a leader: the lowest log start among the replicas that could be elected, or -1
     * if it is unknown. The plugin may return a lower value, to include a replica that is about to
     * join. After the call, no replica whose log start is below the result may join the ISR. The
     * broker confirms a deletion of records only when the result has reached it. Called on the
     * strand. */
    int64_t (*replicated_start)(struct sti_replication_partition *part);
    /* Optional, with STI_REPLICATION_MANY. Fetch a range of the leader's log, with a lower priority
     * than normal replication.
     * @return STI_OK: done runs exactly once, after this has returned. Otherwise it never runs:
     * STI_E_UNAVAILABLE (the leader cannot be reached now), STI_E_NO_MEMORY */
    int (*fetch_part)(struct sti_replication_partition *part, int32_t leader, int32_t leader_epoch,
                      struct sti_replica_part *op);
    void (*close)(struct sti_replication_partition *part);

    /* Since 1.1, optional: consumers read from followers. Provide both slots or neither; without
     * them only leaders serve. The broker itself checks the ISR, the rack and the high watermark.
     *
     * Both are called on any thread, while the broker holds its lock of the partition. So they must
     * not block, call the broker's operations, or take a lock that is held during such a call. */

    /* On a leader: true if a consumer at `offset` may be sent to the follower on `node`. Its log
     * agrees with this one, `offset` is between its start and its end (inclusive), and it has
     * fetched recently. The result must become false before `serve_until` ends on that follower,
     * or the two nodes send the consumer back and forth. False on other replicas. */
    bool (*can_redirect)(struct sti_replication_partition *part, int32_t node, int64_t offset);
    /* On a follower: the time (monotonic, in us) until which it may serve consumers, which is a few
     * seconds after it has last heard from its leader. 0 unless the leader has found in this
     * generation that both logs agree; also 0 on a leader.
     * The broker calls this for each read, and every second while a consumer waits. So the call
     * also means that the partition has consumers, who need each new high watermark at once. */
    uint64_t (*serve_until)(struct sti_replication_partition *part, uint32_t generation);

    /* Since 1.2, optional, for error messages. On a leader: store the ids of the in-sync followers
     * that have not confirmed a log start of at least `start` and an end of at least `end`. It is
     * called like `can_redirect`.
     * @return the number of ids, at most `capacity`; 0 on other replicas */
    uint32_t (*followers_behind)(struct sti_replication_partition *part, int64_t start, int64_t end,
                                 int32_t *nodes, uint32_t capacity);
};

/* The vtable behind a binding. */
static inline const struct sti_replication *sti_replication_of(const struct sti_binding *binding)
{
    return (const struct sti_replication *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_REPLICATION_H */
