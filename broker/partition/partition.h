/* partition.h -- the partitions of this node and the table of topics, for use by later folders.
 *
 * A partition owns a strand, a log and a replication handle. Everything that changes its
 * log runs on the strand. Topics and partitions are reference counted: code that uses one without
 * the table lock must hold a reference.
 */
#ifndef STREAMIT_BROKER_PARTITION_PARTITION_H
#define STREAMIT_BROKER_PARTITION_PARTITION_H

#include "broker/catalog/image.h"
#include "broker/catalog/topic_config.h"
#include "broker/common/broker.h"
#include "broker/common/propose.h"
#include "broker/limits/limits.h"
#include "broker/partition/age/age.h"
#include "broker/partition/lifecycle/lifecycle.h"
#include "broker/partition/producers/producers.h"
#include "broker/partition/readers.h"
#include "broker/partition/transactions/transactions.h"
#include "lib/base/buffer.h"
#include "lib/base/strand.h"
#include "lib/limits/fair_queue.h"
#include "streamit/broker.h"
#include "streamit/log_files.h"
#include "streamit/minmax.h"
#include "streamit/replication.h"
#include "streamit/storage.h"

enum {
    BROKER_APPEND_FEW = 8,       /* an append with up to this many batches does not allocate */
    BROKER_WARNED_CLIENTS = 256, /* hash slots for clients that were warned about timestamps */
};

struct broker_change;
struct broker_partition;
struct broker_topic;

struct broker_partitions_conf {
    int64_t retention_check_interval_ms, retention_clock_settle_ms;
    int64_t reopen_min_ms, reopen_max_ms;
    int64_t compare_interval_ms, move_bytes_per_s;
    int64_t opening_parallel, opening_wait_max_ms;
    int64_t inline_append_bytes_max;
    int64_t producer_bytes_max;
    int64_t transactions_open_max, transactions_aborted_max; /* in one partition */
    int64_t coordinator_log_bytes_max;
};

/* Traffic counters for the metrics of a topic. Any thread may read them. */
struct broker_counts {
    uint64_t records, bytes; /* appended as the leader; only the active append writes them */
    uint64_t fetched;        /* bytes returned to consumers */
    uint64_t refused;        /* batches that a rule of the topic has refused */
};

struct broker_table_shard {
    pthread_rwlock_t lock;
    struct broker_topic *topics;
    struct broker_topic *slots[64]; /* the same topics, by a hash that clients cannot predict */
};

/* Callbacks into later folders. They run without a lock, unless they say otherwise. */
struct broker_partitions_callbacks {
    /* A linked reader has changes; see broker_reader_poll. This may remove reader->node from its
     * list. With `may_inline` it may return a task, which runs on this thread after the unlock.
     * @locks part->mu held */
    struct sti_task *(*reader_changed)(struct broker_reader *reader,
                                       enum broker_reader_change change, int64_t grown,
                                       bool may_inline);
    /* An open or a close has ended. After a close, the callback drops the partition's reference to
     * its topic, and the broker may be freed as soon as the callback returns. */
    void (*settled)(struct broker_topic *topic, struct broker_partition *part, bool closed,
                    int status, const struct sti_err *err);
    /* A partition may need a reopen, a refetch or a failure report. @locks any */
    void (*schedule_recovery)(struct broker *broker);
    /* A replica may have to move, or the locations must be saved. @locks any */
    void (*schedule_moves)(struct broker *broker, uint64_t delay_us);
    /* The topic names another storage instance, or the log is closed. @locks part->mu held */
    void (*forget_move)(struct broker_partition *part);
    /* A disk is down, or a replica may have to be copied again after a reopen with data loss. */
    void (*schedule_recheck)(struct broker *broker);
    /* An open has ended, or the role has changed.
     * @thread strand; after an epoch bump, that of the metadata plugin */
    void (*role_changed)(struct broker_partition *part);
    /* The batch at `offset` has arrived corrupted from the leader. It must not block. */
    void (*received_corruption)(struct broker_partition *part, int64_t offset);
    /* Called after contact with the controller is lost. Returns true if it is certain that none of
     * these nodes has taken over a partition from this node. @locks part->mu held */
    bool (*confirm_leadership)(struct broker *broker, const int32_t *nodes, uint32_t count);
    /* True if another node has reported that its disk of the same name, or that of its data folder,
     * may hang. @locks part->mu may be held */
    bool (*disk_is_silent)(struct broker *broker, int32_t node, const struct broker_disk *disk);
    /* Send a verification to the coordinator of its producer. verification->done runs once, within
     * seconds. */
    void (*ask)(struct broker *broker, struct broker_verification *verification);
    /* A marker of this leader is below the high watermark, or with the producer ID -1, the
     * transactions were loaded. */
    void (*transaction_ended)(struct broker_partition *part, int64_t producer_id);
    /* A tiered partition may have work for the store: see remote.h. It must not block. */
    void (*remote_changed)(struct broker_partition *part, bool attach);
};

/* The state of this folder. */
struct broker_partitions {
    const struct broker_partitions_conf *conf;
    const struct broker_partitions_callbacks *callbacks;
    struct sti_binding replication;
    struct broker_table_shard table[BROKER_SHARDS];
    struct broker_open_queue open_queue;
    struct broker_periodic_task retention;
    struct broker_proposal_queue isr;    /* changes of in-sync replicas: isr.c */
    struct broker_proposal_queue synced; /* reports of syncs for moves: move_sync.c */
    struct broker_watermarks checkpoint;
    struct broker_locations locations;
    size_t extension_bytes; /* behind each partition: see broker_partitions_extend */
    struct broker_clock clock;
    struct broker_arrivals_note arrivals;
    struct broker_refusals refusals;
    _Atomic uint64_t snapshot_bytes;     /* of producers, that wait to be written: idempotence.c */
    _Atomic uint32_t markers;            /* the sum of `markers` of all partitions */
    struct resource_pool producer_bytes; /* the memory of remembered producers: producers.h */
    struct resource_pool
        span_bytes;            /* the part of it for transactions, by the owner of the topic */
    struct fair_queue syncing; /* syncs of transactions and moves, by the owner of the topic */
    struct broker_proposal_queue reports; /* of failed replicas: replica_failure.c */
    _Atomic uint64_t checks_without_read; /* runs of hung_disk.c since a follower last read */
    _Atomic bool has_transactions;        /* see broker_has_transactions */
    int32_t advised_node;           /* 1 + the node that `followers_unsynced` names; 0: none */
    _Atomic bool nodes_sync;        /* see catalog_nodes_sync */
    _Atomic uint32_t urgent_checks; /* urgent verifications in flight: see verification.c */
    _Atomic uint32_t offline;
    pthread_mutex_t offline_mu;
    struct list offline_list; /* starts with the earliest failure. @locks offline_mu */
    struct broker_epoch_bump epoch_bump;
    _Atomic bool unsaved; /* the last records of a closed partition may be lost */
    _Atomic uint64_t warned_clients[BROKER_WARNED_CLIENTS];
};

enum broker_part_state {
    BROKER_PART_OPENING = 0,
    BROKER_PART_ONLINE = 1,
    BROKER_PART_OFFLINE = 2, /* refuses appends; can be read if `log` is set */
    BROKER_PART_CLOSED = 3   /* by a deletion, a reassignment or a shutdown */
};

/* Flags of broker_log_append. */
enum broker_append_mode {
    BROKER_APPEND_NEW = 0,        /* new batches, which get the next offsets */
    BROKER_APPEND_INLINE = 1,     /* the caller's thread may do a write that does not block */
    BROKER_APPEND_REPLICATED = 2, /* the leader's batches: offsets are kept, duplicates skipped */
};

/* The leader and the replicas of a partition, copied from the cluster state. Immutable. */
struct broker_role {
    int32_t leader; /* a node ID, or -1 */
    int32_t leader_epoch, partition_epoch;
    int32_t loss_epoch; /* the last leader epoch that began with an accepted data loss, or -1 */
    int32_t min_insync; /* in-sync replicas needed to acknowledge */
    uint32_t complete;  /* bit i: replicas[i] is in sync or eligible */
    uint32_t copying;   /* bit i: a move has added replicas[i], and it is not in sync */
    uint32_t syncing;   /* bit i: a move waits for a sync of replicas[i] */
    uint32_t unsynced;  /* bit i: replicas[i] may end its mark now; see catalog_next_to_sync */
    uint32_t remaining; /* while a move waits for any sync: the ISR after it; otherwise 0 */
    uint32_t replica_count, isr_count;
    const int32_t *isr; /* points behind `replicas`, into the same allocation */
    int32_t replicas[];
};

/* Copies of the settings of a topic that any thread may read. */
struct broker_live_config {
    _Atomic bool acks_need_sync;   /* acknowledgements wait for a sync */
    _Atomic bool commit_is_stored; /* followers sync, whatever their version and options */
    _Atomic bool compacts;         /* the topic is compacted, so records need keys */
    _Atomic bool validated;        /* the topic names a validator */
    _Atomic uint8_t append_mode;   /* enum topic_append_mode */
    _Atomic int64_t max_message_bytes, timestamp_type, timestamp_before, timestamp_after;
    _Atomic uint32_t producers_max, producer_idle_max_s, max_decompressed_bytes;
};

/* The active append. It needs no lock. */
struct broker_appending {
    bool deferred; /* it was passed on to the strand. @locks part->mu */
    bool assigned; /* the batches of a deferred append already have their offsets */
    uint32_t count;
    struct broker_batch *batches;
    struct broker_batch *duplicates; /* retries of batches that are in this append */
    struct sti_storage_append op;
    struct sti_append_batch *few[BROKER_APPEND_FEW]; /* op.batches of a small append */
    uint64_t bytes;
    long waits; /* of the thread, before an inline append: see thread_waits */
};

/* The local replica of a partition. Other folders read only its first four fields, which are
 * constant.
 *
 * `mu` protects every field that is not constant or atomic and has no other note. "Strand writes"
 * means that only the strand changes a field, with `mu` held, so the strand may read it without the
 * lock. */
struct broker_partition {
    struct broker *broker;
    char *topic; /* the name of the topic */
    uint8_t topic_id[16];
    int32_t index;

    _Atomic uint32_t refs;
    struct broker_topic *parent; /* holds a reference from the open to the end of the close */
    bool isolated;               /* see broker_is_isolated */
    bool leaving;                /* see broker_table_hide. @locks table shard */
    pthread_mutex_t mu;
    struct sti_strand strand;

    /* The state: see the diagram in README.md. */
    int state;            /* enum broker_part_state */
    int offline_code;     /* why it was last offline */
    bool corrupt;         /* storage has found corruption since the log was opened */
    bool poisoned;        /* a write or sync has failed, so no further sync will complete */
    bool records_lost;    /* the end of the log is missing, and that is not reported yet */
    bool disk_down;       /* see broker_replica_check_disk */
    bool follower_read;   /* since the last broker_partition_activity */
    uint32_t tasks_ended; /* see broker_activity_progress */

    struct broker_log *log;           /* NULL unless the log can be read. Strand writes */
    struct sti_binding storage;       /* where the log was last found. Strand writes */
    struct broker_disk *_Atomic disk; /* free space; NULL if the storage instance is unknown */
    struct sti_replication_partition *repl; /* strand writes */
    struct broker_counts counts;

    struct broker_role *role;      /* strand writes */
    struct broker_role *next_role; /* waits for role_task, or is NULL */
    struct sti_task role_task;
    bool leads;                 /* this node is the leader. Strand writes */
    bool electable;             /* this replica is in sync or eligible. Strand writes */
    _Atomic bool copying;       /* a move has added this replica, and it is not in sync */
    bool remains_alone;         /* a move is about to make this replica the only one in sync */
    uint32_t isr_count_min;     /* the size of the ISR, or of a smaller one that was proposed */
    _Atomic int32_t min_insync; /* a copy from `role` */

    struct broker_live_config live;
    struct {
        struct topic_config values; /* strand writes */
        struct topic_config *next;  /* the newest change, which `task` applies; or NULL */
        struct sti_task task;
        bool posted;
    } config;

    struct { /* Only a new generation or a reopen can lower these offsets. */
        _Atomic int64_t local_start, high_watermark, synced_end, written_end;
        _Atomic int64_t remote_start; /* of the remote log; -1: none; BROKER_START_UNKNOWN */
        int64_t leader_start;         /* on a follower: the log start offset of the leader */
        /* The high watermark before the start, if the replica was not in sync then. It does not
         * prevent a truncation, because a power failure may have undone an earlier one. */
        int64_t former_high;
        uint32_t generation; /* grows with each leader epoch and each truncation */
        /* False on a new leader until all in-sync replicas have reported their log ends. Until then
         * consumers may have seen a higher watermark than this one. */
        _Atomic bool high_known;
        int32_t last_epoch; /* the leader epoch of the last batch */
    } offsets;

    struct {                             /* append.c */
        struct broker_batch_queue queue; /* batches that wait for the strand */
        struct sti_task task, inline_task;
        bool posted;         /* `task` is posted */
        bool active;         /* an append is in progress */
        bool is_inline;      /* it runs on the thread of its request */
        bool failed;         /* the last write has failed in storage, or for lack of space */
        bool wake_pending;   /* wake the fetches when the inline append ends */
        uint64_t started_us; /* of the last append, which needs no lock for this and the next */
        int64_t next_offset; /* the log end before the active append */
    } append;

    struct {                               /* acks.c */
        struct broker_batch_queue queue;   /* written batches that wait for acknowledgement */
        int32_t replicas, replicas_synced; /* copies of the records below the high watermark */
        bool syncing;                      /* a sync for transactional batches is in progress */
    } acks;

    struct {            /* move_sync.c */
        bool awaited;   /* the role asks for a sync and its report */
        bool is_marked; /* the role lets a sync and its report end the mark `unsynced` */
        bool ends_mark; /* and the replica acknowledges only synced records */
        bool due;       /* no sync has begun for this role, or the last attempt has failed */
        bool running;   /* a sync or its report is in progress */
    } move_sync;

    /* Only the named file or subfolder uses the fields of these: see FIELD_OWNERS in
     * check_layers.py. */
    struct { /* retention.c */
        struct sti_task task;
        bool posted;
    } retention;
    struct broker_appending appending;                 /* append.c */
    struct broker_readers readers;                     /* readers.c */
    struct broker_arrivals arrivals;                   /* age/ */
    struct broker_append_pauses append_pauses;         /* log/ */
    struct broker_epoch_cache epochs;                  /* log/ */
    struct broker_cleaner_checkpoint compaction;       /* log/ */
    struct broker_partition_producers producers;       /* producers/ */
    struct broker_partition_transactions transactions; /* transactions/ */
    struct broker_remote *remote; /* remote/; NULL if the topic was never tiered */
    struct broker_health health;  /* lifecycle/ */
    struct broker_opening open;   /* lifecycle/ */
    struct broker_closing close;  /* lifecycle/ */
    uint64_t extensions[];        /* later folders: see broker_partitions_extend */
};

/* The role and the offsets of a partition at one moment. See the fields of struct
 * broker_partition. */
struct broker_partition_snapshot {
    int state;        /* enum broker_part_state */
    int offline_code; /* STI_OK unless the state is BROKER_PART_OFFLINE */
    bool readable;    /* the log is open for reads */
    bool missing;     /* the last open has found no log */
    bool poisoned, closing, leads, high_known;
    bool unchecked; /* see compaction.unchecked */
    bool electable;
    bool wants_arrivals;        /* see struct broker_arrivals */
    bool refuses_appends;       /* for a cause on this node that it does not fix by itself */
    struct sti_binding storage; /* all zero until the open has found the log */
    int32_t leader, leader_epoch, partition_epoch, min_insync;
    int32_t last_epoch; /* the leader epoch of the last batch */
    int32_t loss_epoch; /* see struct broker_role */
    uint32_t isr_count, replica_count;
    int32_t replicas[CATALOG_REPLICATION_MAX];
    int64_t log_start, local_start, high_watermark, written_end; /* see broker_log_start */
    int64_t unreadable;                                          /* see health.unreadable */
    struct broker_compacted compacted;
};

/* What a partition waits for at one moment, for the checks of broker/recovery. */
struct broker_activity {
    bool follower_read; /* a follower has read since the last call */
    bool online, replicated;
    bool appends_wait; /* for the disk, and not for a thread or for the target of a move */
    bool is_inline;    /* the active append occupies a network thread */
    bool acks_wait;
    bool given_up;        /* its disk is down, and another replica leads or is about to */
    bool elected;         /* the newest role names this node as the leader */
    bool needs_sync;      /* storage must sync each append, and the log has unsynced records */
    bool needs_followers; /* this leader has too small an ISR to acknowledge records */
    int32_t partition_epoch;
    uint32_t tasks_ended; /* counts its work on the disk */
    int64_t synced_end;
};

/* A topic in the table. broker/topics creates it, and owns the fields from `deleted` on. */
struct broker_topic {
    struct broker_topic *next; /* the next topic in the shard */
    struct broker_topic *slot_next;
    _Atomic uint32_t refs;
    char *name;
    uint8_t id[16];
    uint64_t client_key; /* a hash of its creator, or of its name if it counts for no client */
    int32_t replication;
    int32_t partition_count; /* @locks shard lock */
    struct broker_partition *
        *partitions;            /* NULL where this node has no replica. @locks shard lock */
    struct broker_counts moved; /* counts of reassigned partitions. @locks topic_series.mu */
    struct broker *broker;
    bool deleted;                  /* @locks admin_mu */
    bool own_series;               /* @locks topic_series.mu */
    struct broker_change *waiting; /* requests that wait for opens or closes. @locks admin_mu */
    uint32_t pending;              /* opens or closes in progress. @locks admin_mu */
    struct sti_err first_failure;  /* the first failed open or close. @locks admin_mu */
    bool undone;                   /* in the list of topics/applied_index.c. @locks admin_mu */
    bool noted; /* the note that is being written is up to date. @locks admin_mu */
    struct broker_topic *undone_next;
};

/* A request to delete the oldest records of a partition, or to upload them. */
struct broker_deletion {
    struct sti_task task;
    struct broker_partition *part;
    /* In: the first offset to keep, or STI_OFFSET_LATEST for the high watermark. Out: the new log
     * start offset, or the remote end after an upload. */
    int64_t offset;
    bool uploads;
    void (*done)(struct broker_deletion *deletion, int status, const struct sti_err *err);
};

/* ---- startup and shutdown -------------------------------------------------------------------- */

/* The lifecycle of this folder: see struct broker_module in plugin.c. */
void broker_partitions_init(struct broker *broker, const void *options);
void broker_partitions_fini(struct broker *broker);
/* Start or stop a periodic task. A stop waits for the current run. */
void broker_retention_start(struct broker *broker);
void broker_retention_stop(struct broker *broker);
/* Give every partition `size` zeroed bytes that belong to a later folder. Call it in the `init` of
 * that folder. @return the key for broker_partition_extension */
size_t broker_partitions_extend(struct broker *broker, size_t size);

static inline void *broker_partition_extension(struct broker_partition *part, size_t key)
{
    return &part->extensions[key];
}

/* ---- the table of topics --------------------------------------------------------------------- */

/* Find a partition and take a reference. If topic_id is all zero, only the name must match.
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION, STI_E_NOT_LEADER (this node has no
 * replica; see broker_not_leader_error) */
[[nodiscard]] int broker_lookup(struct broker *broker, const char *name, const uint8_t topic_id[16],
                                int32_t partition, struct broker_partition **out,
                                struct sti_err *err);
/* Find the leader of a partition that has no replica on this node. *leader and *epoch are -1 if
 * they are unknown. @return STI_E_NOT_LEADER */
[[nodiscard]] int broker_not_leader_error(struct broker *broker, const char *topic,
                                          int32_t partition, int32_t *leader, int32_t *epoch,
                                          struct sti_err *err);
/* Return a topic with a reference, or NULL if it does not exist. */
struct broker_topic *broker_topic_get(struct broker *broker, const char *name);
/* Drop a reference; the last one frees the topic. `topic` may be NULL. */
void broker_topic_unref(struct broker_topic *topic);
/* Return the next local partition with a reference, or NULL at the end. Start with *at = 0. */
struct broker_partition *broker_partition_next(struct broker_topic *topic, int32_t *at);
/* Count the partitions of a topic on `disk` whose log is not closed yet. Any thread. */
uint32_t broker_topic_count_unclosed(struct broker_topic *topic, const struct broker_disk *disk);
/* Store a partition or NULL in a slot of the topic. The slot takes over the caller's reference. */
void broker_table_put(struct broker_topic *topic, int32_t partition, struct broker_partition *part);
/* Add a topic to the table, or remove it. Neither changes its reference count. */
void broker_table_add(struct broker *broker, struct broker_topic *topic);
void broker_table_remove(struct broker *broker, struct broker_topic *topic);
/* Return the table shard for a topic name. */
struct broker_table_shard *broker_shard_of(struct broker *broker, const char *name);
/* List all topics, sorted by name, each with a reference. The caller frees *out, which may be NULL.
 * If memory runs out, the list is incomplete. @return the number of topics */
int64_t broker_table_all(struct broker *broker, struct broker_topic ***out);
/* Call `visit` for every local partition, in the order of topic names. It runs with the table shard
 * locked for reading, so it must not block. */
void broker_table_visit(struct broker *broker,
                        void (*visit)(struct broker_partition *part, void *arg), void *arg);
/* Hide a reassigned replica from broker_lookup while it is being removed. @locks admin_mu held */
void broker_table_hide(struct broker_topic *topic, struct broker_partition *part);

/* ---- the life of a partition ----------------------------------------------------------------- */

/* Copy a role from the cluster state. Never returns NULL. */
struct broker_role *broker_role_new(const struct catalog_partition *from);
/* Take or drop a reference; the last one frees the partition. */
void broker_partition_ref(struct broker_partition *part);
void broker_partition_unref(struct broker_partition *part);
/* Apply a new role on the strand. A role that is not newer is ignored.
 * @param role  given */
void broker_partition_update_role(struct broker_partition *part, struct broker_role *role);
/* Sync the log and report that, if a move waits for it. If that is not possible yet, or fails, it
 * calls `schedule_recovery`. Any thread; it does not block. @locks takes part->mu */
void broker_move_sync_if_due(struct broker_partition *part);
/* Replication counts only synced records now. Sync the log and report that, if it ends the mark
 * `unsynced`. @thread strand @locks takes part->mu */
void broker_move_sync_if_marked(struct broker_partition *part);

/* ---- reading the state ----------------------------------------------------------------------- */

/* The published offsets of the local log. Any thread, like all inline functions of this section. */
static inline int64_t broker_local_start(const struct broker_partition *part)
{
    return atomic_load(&part->offsets.local_start);
}

static inline int64_t broker_high_watermark(const struct broker_partition *part)
{
    return atomic_load(&part->offsets.high_watermark);
}

static inline int64_t broker_log_end(const struct broker_partition *part)
{
    return atomic_load(&part->offsets.written_end);
}

static inline const struct broker_live_config *
broker_live_config(const struct broker_partition *part)
{
    return &part->live;
}

static inline struct broker_counts *broker_partition_counts(struct broker_partition *part)
{
    return &part->counts;
}

/* NULL if the storage instance is unknown. */
static inline struct broker_disk *broker_partition_disk(const struct broker_partition *part)
{
    return part->disk;
}

/* See `client_key` in struct broker_topic. */
static inline uint64_t broker_partition_client_key(const struct broker_partition *part)
{
    return strand_client_key(&part->strand);
}

/* True if readers of committed records stop at the last stable offset. In __consumer_offsets they
 * do not, because any user of a group could keep that offset from moving. */
static inline bool broker_is_isolated(const struct broker_partition *part)
{
    return part->isolated;
}

/* True after broker_table_hide. @locks admin_mu held */
static inline bool broker_partition_is_leaving(const struct broker_partition *part)
{
    return part->leaving;
}

/* True if the partition has committed a remote log. Any thread; it is constant under part->mu. */
static inline bool broker_has_remote(const struct broker_partition *part)
{
    return atomic_load(&part->offsets.remote_start) >= 0;
}

/* The log start offset for clients: that of the remote log if there is one. Any thread. */
static inline int64_t broker_log_start(const struct broker_partition *part)
{
    int64_t start = atomic_load(&part->offsets.remote_start);
    return start >= 0 ? start : atomic_load(&part->offsets.local_start);
}

/* Return the role and the offsets, read in one critical section. @locks takes part->mu */
struct broker_partition_snapshot broker_partition_snapshot(struct broker_partition *part);
/* broker_role_check_serving for a caller that does not hold part->mu.
 * @param out  receives a snapshot from the same critical section; may be NULL */
[[nodiscard]] int broker_partition_check_serving(struct broker_partition *part, int32_t known_epoch,
                                                 struct broker_partition_snapshot *out,
                                                 struct sti_err *err);
/* The same for broker_role_check_reading. `out` is required. */
[[nodiscard]] int broker_partition_check_reading(struct broker_partition *part, int32_t known_epoch,
                                                 struct broker_partition_snapshot *out,
                                                 struct sti_err *err);
/* Return the settings that the strand has applied. @locks takes part->mu */
struct topic_config broker_partition_config(struct broker_partition *part);
/* Return the activity, and begin its next period. @locks takes part->mu */
struct broker_activity broker_partition_activity(struct broker_partition *part);

/* ---- reading the log ------------------------------------------------------------------------- */

/* Request records or their checksum from the leader that a snapshot names. The reference to the log
 * keeps replication open.
 * @return STI_E_UNAVAILABLE, or as `fetch_part` of the replication plugin */
[[nodiscard]] int broker_fetch_from_leader(struct broker_log *log,
                                           const struct broker_partition_snapshot *snapshot,
                                           struct sti_replica_part *op);
/* broker_replicated_set_parse for the batches that the leader has read from `offset` on. If they
 * are corrupted, the leader is asked to check its log. It does not block. @locks none */
int broker_parse_from_leader(struct broker_partition *part, int64_t offset,
                             const struct sti_slice *slices, uint32_t count,
                             struct broker_replicated_set **out);
/* Update the log start offset from storage, after a read below it. Retention publishes a new start
 * only after it has deleted the segments, so a consumer could fail again. @locks takes part->mu */
void broker_log_start_refresh(struct broker_partition *part, struct broker_log *log);

/* ---- changing the log ------------------------------------------------------------------------ */

/* Check the timestamps of a batch against the topic's limits, and warn about implausible ones.
 * `oldest` is that of its records; INT64_MAX: unknown. @return STI_OK, STI_E_INVALID_TIMESTAMP */
[[nodiscard]] int broker_timestamp_check(struct broker_batch *batch, int64_t oldest,
                                         struct sti_err *err);
/* The size of the largest batch that replication can send to other nodes, or UINT64_MAX. */
static inline uint64_t broker_replicable_bytes_max(const struct broker *broker)
{
    const struct sti_binding *binding = &broker->partitions->replication;
    const struct sti_replication *replication = sti_replication_of(binding);
    return broker->clustered && STI_IFACE_HAS(replication, batch_bytes_max)
               ? replication->batch_bytes_max(binding->self)
               : UINT64_MAX;
}

/* Append a list of validated batches in order. On success, `done` of each batch runs once, possibly
 * before this function returns.
 * @return STI_OK, STI_E_NOT_ENOUGH_REPLICAS, an error of broker_role_check_serving or (for
 * replicated batches) broker_role_check_follower, broker_partition_closed_error, or the offline
 * reason */
[[nodiscard]] int broker_log_append(struct broker_partition *part, struct broker_batch *batches,
                                    enum broker_append_mode mode, struct sti_err *err);
/* Remove a batch whose request has timed out. A batch that storage is writing cannot be removed; it
 * completes after the write, without waiting for acknowledgements.
 * @return true if the batch was removed; false if `done` has run or will run */
bool broker_batch_cancel(struct broker_partition *part, struct broker_batch *batch);
/* Delete the oldest records. Takes over a reference to `part`. `done` runs once, possibly before
 * this function returns, with STI_OK, STI_E_NOT_LEADER, STI_E_PRECONDITION (a compacted topic),
 * STI_E_OFFSET_OUT_OF_RANGE, STI_E_UNAVAILABLE, the offline reason, a storage error, or
 * STI_E_NOT_ENOUGH_REPLICAS (other replicas still have the records; repeat the call). A tiered
 * partition gives STI_E_TIMED_OUT until the change is committed and the local log is trimmed;
 * repeat the call with its offset. */
void broker_records_delete(struct broker_partition *part, struct broker_deletion *deletion);
/* Post the retention task of a partition, if its log is open. @locks none */
void broker_retention_post(struct broker_partition *part);
/* Run retention now for the partitions on a disk, or for all if `disk` is NULL. @locks none */
void broker_retention_check_now(struct broker *broker, const struct broker_disk *disk);
/* Let retention delete what lies below the log start offset of the leader. @locks none */
void broker_retention_follow(struct broker_partition *part, int64_t leader_start);

/* ---- transactions ---------------------------------------------------------------------------- */

/* True once __transaction_state exists. Until then no log has a transaction. */
static inline bool broker_has_transactions(const struct broker *broker)
{
    return atomic_load_explicit(&broker->partitions->has_transactions, memory_order_relaxed);
}

/* ---- the plugins ----------------------------------------------------------------------------- */

/* Look up a storage instance. @return STI_OK, or an error of the host's `bind` */
[[nodiscard]] static inline int broker_storage_bind(const struct broker *broker, const char *name,
                                                    struct sti_binding *out, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    return host->bind(host->ctx, STI_STORAGE_ID, name, STI_STORAGE_MAJOR, 0, out, err);
}

/* True if the instance keeps its data when the node stops. */
static inline bool broker_is_durable(const struct sti_binding *storage)
{
    return (storage->vtable->caps & STI_STORAGE_DURABLE) != 0;
}

/* Identify the partition to storage. */
static inline struct sti_partition_id broker_partition_id(const struct broker_partition *part)
{
    struct sti_partition_id id = {
        .struct_size = sizeof id, .partition = part->index, .topic = part->topic};
    memcpy(id.topic_id, part->topic_id, sizeof id.topic_id);
    return id;
}

/* Return the vtable of the replication plugin. */
static inline const struct sti_replication *broker_replication(const struct broker *broker)
{
    return sti_replication_of(&broker->partitions->replication);
}

#endif /* STREAMIT_BROKER_PARTITION_PARTITION_H */
