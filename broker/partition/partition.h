/* partition.h -- partitions of this node: their logs, the table of topics, opening, closing and
 * retention. What later folders may use; the files here share internal.h besides.
 *
 * A topic has partitions. A partition owns a strand, a storage handle and a replication handle;
 * everything that changes its log runs on the strand. Topics and partitions have reference
 * counts: code that uses one without the lock of the table holds a reference.
 */
#ifndef STREAMIT_BROKER_PARTITION_PARTITION_H
#define STREAMIT_BROKER_PARTITION_PARTITION_H

#include <sys/param.h>

#include "broker/catalog/image.h"
#include "broker/catalog/topic_config.h"
#include "broker/common/broker.h"
#include "broker/common/propose.h"
#include "broker/limits/limits.h"
#include "broker/partition/producer_state.h"
#include "streamit/broker.h"
#include "streamit/log_files.h"
#include "streamit/replication.h"
#include "streamit/storage.h"

enum {
    BRK_APPEND_FEW = 8,       /* batches of an append without an allocation */
    BRK_WARNED_CLIENTS = 256, /* clients with topics that a warning remembers: timestamp.c */
    BRK_STAMP_LEN = STI_BATCH_HEADER_LEN - STI_BATCH_PATCH_LEN,
    BRK_BATCH_COST = 16 << 10, /* bytes that could be read in the time that a batch takes beside its
                              own: idempotence.c */
    BRK_STORAGE_MINOR_MIN = 7  /* of the storage interface: it tells of every segment */
};

struct brk_change;
struct brk_partition;
struct brk_topic;

struct brk_partitions_conf {
    int64_t retention_check_interval_ms, retention_clock_settle_ms;
    int64_t reopen_min_ms, reopen_max_ms;
    int64_t compare_interval_ms;
    int64_t opening_parallel, opening_wait_max_ms;
    int64_t inline_append_bytes_max;
};

/* What the partitions of a topic count. */
struct brk_counts {
    uint64_t records, bytes; /* appended: @thread strand writes, any reads */
    uint64_t fetched;        /* bytes handed out: any thread */
};

/* Changes of in-sync replicas: isr.c. */
struct brk_isr_changes {
    pthread_mutex_t mu;                                   /* a leaf */
    bool busy;                                            /* a command is under way. @locks mu */
    struct brk_isr_change *waiting, **waiting_end, *sent; /* @locks mu */
    struct brk_proposal proposal;
};

/* What is remembered of the partitions of a clustered node: watermark_checkpoint.c. */
struct brk_checkpoint {
    struct brk_ticker ticker;
    _Atomic bool scheduled; /* the note will be written; always, where there is none */
    bool enabled, failed;
    void *loaded; /* a Marks message, as noted before the start; NULL: none. @locks admin_mu */
};

/* The comparison of the replicas that follow with their leaders: replica_verify.c. @thread the
 * ticker's, or that of an answer, which the ticker waits for */
struct brk_verify {
    struct brk_ticker ticker;
    struct brk_topic **topics; /* of the round, each with a reference; NULL: none is under way */
    int64_t topic_count, topic;
    int32_t next;               /* partition of that topic */
    struct brk_partition *part; /* being compared, with a reference, or NULL */
    int64_t offset;             /* up to which it was */
    uint32_t digest;            /* of the piece that the leader is asked for */
    uint32_t tries;             /* that have failed */
    bool rechecking;            /* the piece has differed, and is looked at again */
    uint64_t started_us, difference_count;
    struct sti_replica_part request;
};

struct brk_table_shard {
    pthread_rwlock_t lock;
    struct brk_topic *topics;
};

/* Partitions that wait to be opened: open_queue.c. */
struct brk_open_queue {
    pthread_mutex_t mu;
    struct list urgent, background; /* @locks mu */
    uint32_t running;               /* posted, not ended. @locks mu */
    uint32_t parallel;              /* of those at the most */
    uint32_t pauses;                /* holds: while there is one, nothing is posted. @locks mu */
    uint64_t started_us;
    _Atomic uint32_t total, pending, failed; /* of those that a start had to open */
    _Atomic uint64_t bytes, cut_bytes;       /* read and cut by recovery */
    _Atomic uint64_t progress_us, health_us; /* when they were last told of */
};

/* A reading of both clocks, to recognise a jump of the wall clock: retention.c. */
struct brk_clock {
    pthread_mutex_t mu; /* a leaf */
    int64_t wall_ms;
    uint64_t monotonic_us; /* at the same moment */
    uint64_t settled_us;   /* monotonic: when the last jump is forgotten */
    bool paused;           /* retention by time does, as /ready says */
};

/* Why fetches that wait at a partition are woken. */
enum brk_wake {
    BRK_WAKE_RECORDS = 0, /* records below the high watermark have come */
    BRK_WAKE_INLINE = 1,  /* the same, and one of the calls may go on on this thread */
    BRK_WAKE_ALL = 2      /* the state of the partition has changed */
};

/* What this folder tells later ones. No lock is held. */
struct brk_partitions_callbacks {
    void (*wake)(struct brk_partition *part, enum brk_wake reason);
    /* A partition has finished opening or closing. After a close its reference on the topic is
     * gone. When it returns the broker may be gone too. */
    void (*settled)(struct brk_partition *part, bool closed, int status, const struct sti_err *err);
    /* The log of a replica of a cluster cannot be opened any more: it may have to be copied again.
     */
    void (*unusable)(struct broker *broker);
    /* A partition was opened, or has another role. @thread strand */
    void (*role_changed)(struct brk_partition *part);
    /* No controller has asked for this node for a session. Is it certain that none of these nodes
     * has begun to lead what this one leads? part->mu is held. */
    bool (*confirm_leadership)(struct broker *broker, const int32_t *nodes, uint32_t count);
};

struct brk_epoch_bump {
    struct brk_proposal proposal;
    bool all;           /* epochs of all topics, not only of those on storage that is not durable */
    pthread_mutex_t mu; /* a leaf, for all below */
    bool running, tried;
    uint32_t topics;
    struct sti_err err; /* why the epochs were not raised, or STI_OK */
};

/* The state of this folder. */
struct brk_partitions {
    const struct brk_partitions_conf *conf;
    const struct brk_partitions_callbacks *callbacks;
    struct sti_binding replication;
    struct brk_table_shard table[BRK_SHARDS];
    struct brk_open_queue open_queue;
    struct brk_ticker reopening, retention;
    struct brk_isr_changes isr;
    struct brk_checkpoint checkpoint;
    struct brk_verify verify;
    struct brk_clock clock;
    _Atomic uint32_t offline;
    pthread_mutex_t offline_mu;
    struct brk_offline *offline_list; /* @locks offline_mu: why; the first one failed first */
    struct brk_epoch_bump epoch_bump;
    _Atomic bool unsaved; /* a partition was closed whose last records may be lost */
    _Atomic uint64_t warned_clients[BRK_WARNED_CLIENTS];
};

enum brk_part_state {
    BRK_PART_OPENING = 0,
    BRK_PART_ONLINE = 1,
    BRK_PART_OFFLINE = 2, /* takes no appends: `why`; readable if a storage handle is there */
    BRK_PART_CLOSED = 3   /* of a topic that is deleted, or of a node that stops */
};

enum brk_open_state {
    BRK_OPEN_NONE = 0,
    BRK_OPEN_BACKGROUND = 1, /* waits for its turn */
    BRK_OPEN_URGENT = 2,     /* somebody waits for it */
    BRK_OPEN_POSTED = 3      /* its task runs, or will */
};

enum brk_batch_state {
    BRK_BATCH_IDLE = 0,
    BRK_BATCH_QUEUED,
    BRK_BATCH_APPENDING,
    BRK_BATCH_WAITING, /* written, and waits for its acks */
    BRK_BATCH_DONE
};

/* Whose batches are appended, and where: bits for brk_log_append. */
enum brk_append_mode {
    BRK_APPEND_NEW = 0,    /* producers' or the broker's own: they get the next offsets */
    BRK_APPEND_INLINE = 1, /* the caller can afford a write into memory of the operating system */
    BRK_APPEND_REPLICATED = 2, /* of the leader's log: offsets and epochs stay as they are, and what
                              this log has already is left out */
};

/* One batch on its way into the log of a partition. Memory of the caller until `done`. */
struct brk_batch {
    struct brk_batch *next;
    struct brk_partition *part;  /* with a reference */
    struct sti_produce_row *row; /* takes the results; NULL: nobody asks for more than `batch` */
    void (*done)(struct brk_batch *batch, int status,
                 const struct sti_err *err);   /* without locks */
    int acks;                                  /* enum sti_acks */
    int32_t replicas_min, replicas_synced_min; /* floors: see struct sti_produce */
    uint64_t started_us;
    int state;                /* enum brk_batch_state: @locks part->mu */
    bool restamped;           /* its header was changed: timestamp.c */
    bool timed_out;           /* its time was over while it was written: @locks part->mu */
    bool replicated;          /* BRK_APPEND_REPLICATED */
    bool duplicate;           /* the log had it already */
    int32_t replicated_epoch; /* the leader epoch in which copies were read */
    uint8_t stamp[BRK_STAMP_LEN];
    struct sti_batch_header header;
    struct sti_append_batch entry;
    struct sti_slice *slices; /* of the batch; the first is free, the payload begins behind it */
    struct brk_stamps stamps; /* of its owner: the caller, then the strand, then who resolves it */
};

struct brk_batch_queue {
    struct brk_batch *head, *tail;
};

/* Who leads a partition and who copies it, as the cluster has agreed: role.c. Never changed. */
struct brk_role {
    int32_t leader; /* node id, -1: none */
    int32_t leader_epoch, partition_epoch;
    int32_t loss_epoch; /* the last leader epoch that began with an accepted loss; -1: none */
    int32_t min_insync; /* in-sync replicas needed to acknowledge */
    uint32_t complete;  /* bits of the replicas that are in sync or eligible */
    uint32_t replica_count, isr_count;
    const int32_t *isr; /* in-sync replicas */
    int32_t replicas[]; /* the rest of the block */
};

/* How far the log of a replica was compacted: cleaner_checkpoint.c. */
struct brk_compacted {
    int64_t end; /* no key has two records below it, nor one that the last of them deletes */
    int64_t changed_end; /* below it the log may differ from those of other replicas */
    int64_t horizon_ms;  /* when the next tombstone may be removed; 0: there is none */
    uint32_t cuts;       /* grows when the log is cut or repaired below the high watermark */
    bool known;          /* it was read */
};

/* The local replica of a partition. `mu` protects every field that is not constant or atomic and
 * has no other note. "Strand writes" means that only the strand changes a field, with `mu` held, so
 * the strand may read it without the lock. Other folders use brk_partition_snapshot. */
struct brk_partition {
    _Atomic uint32_t refs;
    int32_t index;
    struct broker *broker;
    struct brk_topic *parent; /* holds a reference from the open to the end of the close */
    char *topic;              /* the name of the topic */
    uint8_t topic_id[16];
    pthread_mutex_t mu;
    struct sti_strand strand;
    int state;           /* enum brk_part_state; metrics read it without the lock */
    uint32_t reads;      /* users of `store` outside the strand */
    bool leaving;        /* the replica was reassigned and is being removed. @locks table shard */
    _Atomic bool create; /* the log may not exist yet, and is created when it is opened */
    struct sti_binding storage;
    struct brk_disk *disk;               /* free space; NULL if the storage instance is unknown */
    struct sti_storage_partition *store; /* NULL unless the log can be read. Strand writes */
    struct sti_replication_partition *repl; /* strand writes */
    struct brk_counts counts;

    /* role.c */
    struct brk_role *role;      /* strand writes */
    struct brk_role *next_role; /* waits for role_task, or is NULL */
    struct sti_task role_task;
    bool leads;                 /* this node is the leader. Strand writes */
    bool electable;             /* this replica is in sync or eligible. Strand writes */
    uint32_t isr_count_min;     /* the size of the ISR, or of a smaller one that was proposed */
    _Atomic int32_t min_insync; /* a copy from `role` */

    struct { /* The topic's configuration. The atomic fields are copies for any thread. */
        struct topic_config values; /* @thread strand */
        struct topic_config *next;  /* the newest change, which `task` applies; or NULL */
        struct sti_task task;
        bool posted;
        _Atomic bool durable; /* acknowledgements wait for a sync */
        _Atomic bool keyed;   /* the topic is compacted, so records need keys */
        _Atomic int64_t max_message_bytes, timestamp_type, timestamp_before, timestamp_after;
        _Atomic uint32_t producers_max, producer_idle_max_s;
    } config;

    struct { /* Only a new generation or a reopen can lower these offsets. */
        _Atomic int64_t log_start, high_watermark, synced_end, written_end;
        int64_t leader_start; /* on a follower: the log start offset of the leader */
        uint32_t generation;  /* grows with each leader epoch and each truncation */
        /* False on a new leader until all in-sync replicas have reported their log ends. Until then
         * consumers may have seen a higher watermark than this one. */
        _Atomic bool high_known;
    } offsets;

    struct {                          /* append.c */
        struct brk_batch_queue queue; /* batches that wait for the strand */
        struct sti_task task, inline_task;
        struct sti_task *held; /* tasks that wait for the end of the active append */
        uint32_t holds;        /* brk_log_hold: no append starts while this is above 0 */
        bool posted;           /* `task` is posted */
        bool active;           /* an append is in progress */
        bool is_inline;        /* the active append runs on the thread of its request */
        bool deferred;         /* the active append was passed on to the strand */
        bool wake_pending;     /* wake the fetches when the inline append ends */
        /* The fields from here on belong to the active append, and need no lock. */
        bool assigned; /* the batches of a deferred append already have their offsets */
        uint32_t count;
        struct brk_batch *batches;
        struct brk_batch *duplicates; /* retries of batches that are in the current append */
        struct sti_storage_append op;
        struct sti_append_batch *few[BRK_APPEND_FEW]; /* op.batches of a small append */
        uint64_t started_us, bytes;
        int64_t next_offset; /* the offset of the next record */
    } append;

    struct {                               /* acks.c */
        struct brk_batch_queue queue;      /* written batches that wait for acknowledgement */
        int32_t replicas, replicas_synced; /* copies of the records below the high watermark */
    } acks;

    struct {
        struct list waiters;     /* parked fetches: requests/fetch.c */
        uint64_t readable_bytes; /* the part of counts.bytes below the high watermark */
        int64_t mark;            /* an earlier log end offset */
        uint64_t mark_bytes;     /* the part of counts.bytes below `mark` */
    } fetch;

    struct {                      /* epochs.c */
        struct brk_epochs *table; /* the start offset of each epoch; NULL if it is not loaded */
        int32_t last;             /* the leader epoch of the last batch */
        int32_t
            lost; /* the last epoch in which readable records were lost, or -1. @thread strand */
        bool unsaved; /* the checkpoint file is out of date */
    } epochs;

    struct { /* idempotence.c. @thread strand */
        struct producers known;
        int64_t saved_end;   /* the end offset of the newest snapshot; -1 if none is known */
        uint64_t behind;     /* log bytes after that snapshot, plus BRK_BATCH_COST for each batch */
        uint8_t file;        /* the index of the file with that snapshot */
        bool complete;       /* `known` matches the log */
        _Atomic bool saving; /* a snapshot is being written */
    } producers;

    struct {
        struct brk_compacted progress;
        _Atomic uint64_t retry_us; /* after a failure, the cleaner does not run before this time */
        _Atomic bool running;      /* the cleaner works on this partition */
    } compaction;

    struct { /* retention.c */
        struct sti_task task;
        bool posted;
    } retention;

    struct {
        struct sti_err *offline_reason; /* allocated when the partition first goes offline */
        int offline_code;               /* the code of the reason, even if that allocation fails */
        int32_t reported_epoch; /* the partition epoch in which a failure was last reported */
        uint64_t retry_us;      /* no reopen or repair starts before this time */
        uint8_t retries;        /* consecutive failed reopens and repairs */
        bool damaged;           /* storage has found corruption since the log was opened */
        bool poisoned;          /* a write or sync has failed, so no further sync will complete */
        bool unsaved;           /* the log was poisoned, and has not been online since */
        bool records_lost;      /* the end of the log is missing, and that is not reported yet */
        bool disk_full;         /* the leader's disk is full, and that is not reported yet */
        bool report_posted;     /* replica_failure.c is sending a report */
        bool reopen_posted;     /* reopen.c or open.c is bringing the partition online */
        bool repairing;         /* repair.c is repairing the log */
    } health;

    struct { /* open_queue.c. @locks open_queue.mu */
        struct list_node node;
        struct sti_task task;
        int queue_state; /* enum brk_open_state */
        bool at_startup; /* the partition counts in the progress reports of the startup */
    } open;

    struct {
        struct sti_storage_partition *store; /* the log while it is being closed. Strand writes */
        struct sti_task task, fail_task;
        bool requested;
        bool remove;          /* delete the log after the close */
        bool moved;           /* the log is deleted because the replica was reassigned */
        bool waits_for_reads; /* the last read posts `task` again */
    } close;
};

/* The role and the offsets of a partition at one moment. See the fields of struct brk_partition. */
struct brk_partition_snapshot {
    int state;        /* enum brk_part_state */
    int offline_code; /* STI_OK unless the state is BRK_PART_OFFLINE */
    bool readable;    /* the log is open for reads */
    bool poisoned, closing, leads, high_known;
    int32_t leader, leader_epoch, partition_epoch, min_insync;
    int32_t last_epoch; /* the leader epoch of the last batch */
    uint32_t isr_count, isr_count_min, replica_count;
    int32_t replicas[CAT_REPLICATION_MAX];
    int64_t log_start, high_watermark, written_end;
    struct brk_compacted compacted;
};

/* The files of a deleted topic. */
enum brk_removal { BRK_REMOVING = 0, BRK_REMOVED = 1, BRK_REMOVAL_FAILED = 2 };

struct brk_topic {
    struct brk_topic *next; /* in its shard */
    _Atomic uint32_t refs;
    char *name;
    uint8_t id[16];
    int32_t replication;
    int32_t partition_count;           /* @locks shard lock */
    struct brk_partition **partitions; /* NULL where this node has no replica. @locks shard lock */
    struct brk_counts moved;           /* of partitions that have left. @locks topic_series.mu */
    struct broker *broker;
    bool deleted;                 /* @locks admin_mu */
    bool own_series;              /* @locks topic_series.mu */
    struct brk_change *waiting;   /* @locks admin_mu: calls that wait for opens or closes */
    uint32_t pending;             /* @locks admin_mu: opens or closes of this topic */
    struct sti_err first_failure; /* @locks admin_mu: of those */
    int removal;                  /* enum brk_removal, once `deleted`. @locks admin_mu */
    bool undone;                  /* in the list of topics/applied_index.c. @locks admin_mu */
    bool noted;                   /* as it is, in the note that is being written: the same */
    struct brk_topic *undone_next;
};

/* ---- the folder as a whole ---- */

void brk_partitions_init(struct broker *broker, const struct brk_partitions_conf *conf,
                         const struct brk_partitions_callbacks *callbacks);
void brk_partitions_fini(struct broker *broker);

/* ---- topics and partitions ---- */

/* Find a partition and take a reference. topic_id all zero: by name alone.
 * @return STI_OK, STI_E_UNKNOWN_TOPIC, STI_E_UNKNOWN_PARTITION, STI_E_NOT_LEADER (this node has no
 * replica: brk_not_leader_error tells who leads) */
int brk_lookup(struct broker *broker, const char *name, const uint8_t topic_id[16],
               int32_t partition, struct brk_partition **out, struct sti_err *err);
/* With a reference, or NULL. */
struct brk_topic *brk_topic_get(struct broker *broker, const char *name);
void brk_topic_unref(struct brk_topic *topic);
/* The next partition that this node has, with a reference, or NULL behind the last.
 * @param at  where to look, from 0 on; moves on */
struct brk_partition *brk_partition_next(struct brk_topic *topic, int32_t *at);
/* Put a partition, which is given, or NULL at its place. */
void brk_table_put(struct brk_topic *topic, int32_t partition, struct brk_partition *part);
void brk_table_add(struct broker *broker, struct brk_topic *topic);
void brk_table_remove(struct broker *broker, struct brk_topic *topic);
struct brk_table_shard *brk_shard_of(struct broker *broker, const char *name);
/* All topics with a reference each, sorted by name; *out is malloc'ed, NULL when there are none.
 * @return their count */
int64_t brk_table_all(struct broker *broker, struct brk_topic ***out);
/* @param role  given; NULL: out of memory @return NULL: out of memory */
struct brk_partition *brk_partition_new(struct brk_topic *parent, int32_t index,
                                        struct brk_role *role, const struct topic_config *values,
                                        bool create);
void brk_partition_ref(struct brk_partition *part);
void brk_partition_unref(struct brk_partition *part);
/* Return the role and the offsets, read in one critical section. @locks takes part->mu */
struct brk_partition_snapshot brk_partition_snapshot(struct brk_partition *part);
/* brk_role_check_serving for a caller that does not hold part->mu.
 * @param out  receives a snapshot from the same critical section; may be NULL */
int brk_partition_check_serving(struct brk_partition *part, int32_t known_epoch,
                                struct brk_partition_snapshot *out, struct sti_err *err);
/* Queue it to be opened on its strand; `settled` of struct brk_partitions_callbacks is called when
 * done.
 */
void brk_partition_open(struct brk_partition *part, bool urgent);
/* Take the strand's references of a partition that is only closed, never opened. */
void brk_partition_adopt(struct brk_partition *part);
/* Stop serving and close on the strand, deleting the data if asked; `settled` is called when done.
 */
void brk_partition_close(struct brk_partition *part, bool remove);
/* The cluster has given the replica of this node to others, as the role says, which is given. The
 * same as a close that deletes the data. */
void brk_partition_leave(struct brk_partition *part, struct brk_role *role);
void brk_partition_update_config(struct brk_partition *part, const struct topic_config *values);
/* Take no appends any more, if there was none yet: the partition's topic will be deleted. If it is
 * not, reopen.c brings the partition back. @return false: it was written to, and serves on */
bool brk_partition_suspend_if_empty(struct brk_partition *part, const struct sti_err *reason);
/* Take over the batch of an item, whose header was decoded: it lies in these slices, whole. The
 * item has room for one slice more. */
void brk_batch_set_payload(struct brk_batch *batch, const struct sti_slice *slices,
                           uint32_t slice_count);
/* Append checked batches, linked by `next`, in their order. `done` of each is called later, or
 * before this returns when a single one may be appended on this thread and nothing is before it.
 * @return STI_OK, or why the partition takes none of them */
int brk_log_append(struct brk_partition *part, struct brk_batch *batches, enum brk_append_mode mode,
                   struct sti_err *err);
/* The time of an item is over: take it out, unless it has its answer or storage writes it just now.
 * In the latter case it is answered once it is written, whether it has its acks or not.
 * @return false: `done` has run, or will */
bool brk_batch_cancel(struct brk_partition *part, struct brk_batch *batch);
/* Use the storage handle outside the strand: it stays open until the read ends. NULL: there is
 * none. */
struct sti_storage_partition *brk_partition_read_begin(struct brk_partition *part);
void brk_partition_read_end(struct brk_partition *part);
/* The node stops: rows that wait for the partition to be opened are not done, and fetches that wait
 * for records are answered. */
void brk_partition_drain(struct brk_partition *part);
/* Post none between the two: while the topics of a start are taken over. @thread main */
void brk_open_queue_pause(struct broker *broker);
void brk_open_queue_resume(struct broker *broker);
/* A client waits for it: open it before partitions that no client waits for. No effect if it is
 * being opened. */
void brk_open_queue_prioritize(struct brk_partition *part);
/* Why a closed partition does nothing more: its topic goes, the node does, or other nodes have it.
 * @locks part->mu held
 * @return STI_E_UNKNOWN_TOPIC, STI_E_UNAVAILABLE, STI_E_NOT_LEADER (it has led until now) */
int brk_partition_closed_error(const struct brk_partition *part, struct sti_err *err);
/* Why it takes no appends; code STI_OK when nothing was kept. @locks part->mu held */
void brk_partition_offline_reason(const struct brk_partition *part, struct sti_err *out);
void brk_offline_report(struct broker *broker);
void brk_reopen_stop(struct broker *broker);
/* Compare replicas with their leaders from now on, from time to time. */
void brk_verify_start(struct broker *broker);
void brk_verify_stop(struct broker *broker);
/* True if the log is missing, or is corrupted and cannot be repaired in place. The whole replica must
 * then be copied again. @locks takes part->mu */
bool brk_partition_is_unusable(struct brk_partition *part);
/* Raise what has to be raised after a start. Partitions are opened when that has ended. */
void brk_epoch_bump_start(struct broker *broker);
/* The ids of the topics on storage of this node that is not durable, malloc'ed; they point into the
 * image. @return NULL: out of memory */
const uint8_t **brk_volatile_topics(struct broker *broker, const struct cat_image *image,
                                    uint32_t *count);
/* May a partition take appends, as far as that goes? @return STI_OK, or why it failed */
int brk_epoch_bump_check(struct broker *broker, bool durable, struct sti_err *err);
void brk_retention_start(struct broker *broker);
void brk_retention_stop(struct broker *broker);
/* Records to delete at the wish of a client. */
struct brk_deletion {
    struct sti_task task;
    struct brk_partition *part;
    int64_t offset; /* the first that stays, STI_OFFSET_LATEST: the high watermark; then the new
                       start of the log */
    /* Runs once, possibly before brk_records_delete returns. */
    void (*done)(struct brk_deletion *deletion, int status, const struct sti_err *err);
};
/* @param part  with a reference, which is given */
void brk_records_delete(struct brk_partition *part, struct brk_deletion *deletion);
/* Look for old segments now, of the partitions on that disk. No lock is held. */
void brk_retention_check_now(struct broker *broker, const struct brk_disk *disk);
/* Do the producer's timestamps lie in the topic's bounds? Warns of those that are taken and cannot
 * be meant. @param request  NULL: nobody in particular @return STI_OK, STI_E_INVALID_TIMESTAMP */
int brk_timestamp_check(struct brk_partition *part, const struct sti_request *request,
                        const struct sti_batch_header *header, struct sti_err *err);

/* ---- role.c: who leads, and what happens when that changes ---- */

/* The role of a partition in the cluster state, malloc'ed. @return NULL: out of memory */
struct brk_role *brk_role_new(const struct cat_partition *from);
/* The cluster has agreed on a role, which is given. It takes effect on the strand; an older one is
 * ignored. */
void brk_partition_update_role(struct brk_partition *part, struct brk_role *role);
/* May this node answer for the partition? @locks part->mu held
 * @param known_epoch  leader epoch that the caller knows, -1: none
 * @return STI_OK, STI_E_NOT_LEADER, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH */
int brk_role_check_leader(const struct brk_partition *part, int32_t known_epoch,
                          struct sti_err *err);
/* The same for clients: also STI_E_UNAVAILABLE while others may lead without this node's knowledge,
 * so that clients look for them. */
int brk_role_check_serving(const struct brk_partition *part, int32_t known_epoch,
                           struct sti_err *err);
/* Who leads a partition of which this node has no replica? @param leader, epoch  out; -1: unknown
 * @return STI_E_NOT_LEADER, with the sentence for it */
int brk_not_leader_error(struct broker *broker, const char *topic, int32_t partition,
                         int32_t *leader, int32_t *epoch, struct sti_err *err);

/* ---- cleaner_checkpoint.c: how far the log was compacted ---- */

/* Read it, unless that was done. `store` stays open meanwhile. Waits for the disk. */
void brk_compacted_load(struct brk_partition *part, struct sti_storage_partition *store);
/* It is as `now` says. Waits for the disk. @thread strand @return as blob_put */
int brk_compacted_save(struct brk_partition *part, const struct brk_compacted *now,
                       struct sti_err *err);
/* The log is about to be cut at `offset`, or records from there on are about to be replaced by
 * those of another replica. Before each such change below the high watermark. @thread strand, which
 * holds the log @return STI_OK, as blob_put: the log must not be changed */
int brk_compacted_truncate(struct brk_partition *part, int64_t offset, struct sti_err *err);

/* ---- what the compaction needs besides ---- */

/* Run a task on the strand while no append is under way; none begins until brk_log_release. Several
 * run in their order. @locks part->mu held */
void brk_log_hold(struct brk_partition *part, struct sti_task *task);
/* brk_log_hold for a caller that does not hold part->mu.
 * @return false if the partition is closing; the task then does not run */
bool brk_log_try_hold(struct brk_partition *part, struct sti_task *task);
void brk_log_release(struct brk_partition *part);
/* Batches below `end` have changed without any effect on the state of the producers.
 * @thread strand */
void brk_producers_compacted(struct brk_partition *part, int64_t end);
/* Read the wall clock. @return false: it has jumped lately, or differs from those of other nodes,
 * and must not decide a deletion */
bool brk_clock_read(struct broker *broker, int64_t *now_ms);

/* ---- replica_failure.c: a replica that cannot lead says so ---- */

/* A leader's disk takes no appends. No lock is held. */
void brk_replica_report_disk_full(struct brk_partition *part);

/* ---- watermark_checkpoint.c: what is remembered of the partitions of a node in a cluster ---- */

struct brk_checkpoint_entry {
    int64_t high_watermark;
    int32_t partition_epoch;
    int32_t last_epoch; /* leader epoch of the last batch */
};

/* Read what was noted before the start. @thread of the boot */
void brk_checkpoint_load(struct broker *broker);
/* @return false: nothing was noted of the partition. @locks admin_mu held; as brk_checkpoint_unload
 */
bool brk_checkpoint_find(const struct broker *broker, const uint8_t id[16], int32_t partition,
                         struct brk_checkpoint_entry *out);
void brk_checkpoint_unload(struct broker *broker);
/* All partitions are closed: write the note a last time. */
void brk_checkpoint_stop(struct broker *broker);

/* ---- epochs.c: where the leader epochs of a log begin and end ---- */

/* Can brk_epochs_end answer, or is brk_epochs_load needed first? @locks part->mu held */
bool brk_epochs_known(const struct brk_partition *part, int32_t epoch);
/* Read where the epochs begin; `store` stays open meanwhile. No lock is held, and it waits for the
 * disk. @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE, what storage says of its headers */
int brk_epochs_load(struct brk_partition *part, struct sti_storage_partition *store,
                    struct sti_err *err);
/* Does this log differ from one that was read up to `offset`, in `last_epoch` (-1: not known)? At
 * the log start there is nothing before the offset that could. @locks part->mu held
 * @param end, epoch  out: where it begins to, and the epoch that ended there */
bool brk_epochs_diverge(const struct brk_partition *part, int64_t offset, int32_t last_epoch,
                        int64_t *end, int32_t *epoch);
/* Where does an epoch end in this log? As Kafka's OffsetForLeaderEpoch: the largest epoch that is
 * not above `epoch`, and the offset behind its last record. Before everything that is known: epoch
 * -1, which ends at the log start. @locks part->mu held */
int64_t brk_epochs_end(const struct brk_partition *part, int32_t epoch, int32_t *found);

#endif /* STREAMIT_BROKER_PARTITION_PARTITION_H */
