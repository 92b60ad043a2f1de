/* journal.h -- an internal topic as the journal of a coordinator: its care, replay and writes. */
#ifndef STREAMIT_BROKER_JOURNAL_JOURNAL_H
#define STREAMIT_BROKER_JOURNAL_JOURNAL_H

#include "broker/partition/partition.h"
#include "lib/base/turns.h"

enum {
    BRK_JOURNAL_WAIT_US = 5000,       /* the pause before a load is tried again */
    BRK_JOURNAL_BATCH_BYTES = 1 << 20 /* a batch is closed when it exceeds this size */
};

/* ---- topic.c: any thread --------------------------------------------------------------------- */

struct brk_journal_topic {
    struct broker *broker;
    const char *name;
    const char *condition; /* the health condition for a topic that is in memory */
    int32_t partitions;    /* of a new topic */
    /* The earliest time to create the topic. BRK_NEVER during an attempt, which owns the next field. */
    _Atomic uint64_t create_us;
    bool minimal_config; /* the storage has refused the full topic configuration */
    struct brk_ticker maintenance;
    struct brk_proposal proposal; /* in use while `proposing` is set */
    _Atomic bool proposing;
};

/* The lifecycle of a zeroed struct; the strings are static. In a cluster, the topic gets more
 * replicas between start and stop. */
void brk_journal_topic_init(struct brk_journal_topic *journal, struct broker *broker,
                            const char *name, int32_t partitions, const char *condition);
void brk_journal_topic_start(struct brk_journal_topic *journal);
void brk_journal_topic_stop(struct brk_journal_topic *journal);
void brk_journal_topic_fini(struct brk_journal_topic *journal);
/* Find the partition for a key, and its leader. If the topic is missing, start to create it.
 * @return STI_OK, STI_E_UNAVAILABLE */
int brk_journal_find(struct brk_journal_topic *journal, const char *key, int32_t *index,
                     int32_t *leader, struct sti_err *err);
/* Return the coordinator with the next higher node id, or else the lowest; -1 if it is not known.
 * Clients follow this ring to list everything, so they need no permission to describe the cluster. */
int32_t brk_journal_next_node(const struct brk_journal_topic *journal);

/* ---- load.c: on the strand of the coordinator ------------------------------------------------ */

/* The replay of one partition. The caller sets the first three fields, and zeroes the others. */
struct brk_journal_load {
    struct sti_strand *strand;
    /* Apply a record, also one of a marker. After STI_E_UNSUPPORTED or STI_E_CORRUPT_BATCH it is
     * logged and skipped; other errors end the load. */
    int (*replay)(struct brk_journal_load *load, const struct sti_batch_header *header,
                  const struct sti_record *record, struct sti_err *err);
    /* Runs once for each start, possibly inside it. STI_E_CANCELLED: brk_journal_load_cancel. */
    void (*done)(struct brk_journal_load *load, int status, const struct sti_err *err);
    struct brk_partition *part; /* holds a reference from the start until `done`; else NULL */
    bool active;                /* started, and neither done nor cancelled */
    bool waits;                 /* the start waits until the high watermark is at `awaited` */
    int64_t awaited, offset, end;
    uint64_t started_us, records, skipped;
    struct sti_task task;
    struct sti_storage_read read;
    struct sti_slice slices[STI_FETCH_SLICES_MAX];
    int status;
    struct sti_err err;
};

/* Return a partition with a reference if this node leads it and it is online, else NULL.
 * @param epoch  out: its leader epoch */
struct brk_partition *brk_journal_led(const struct brk_journal_topic *journal, int32_t index,
                                      int32_t *epoch);
/* Start to replay the log. No write of the coordinator may be in progress.
 * @return false if that must wait: for the high watermark, or for the end of a cancelled load */
bool brk_journal_load_start(struct brk_journal_load *load, struct brk_partition *part);
/* Replay no more records, or give up a start that waits. Call it when the leadership ends. */
void brk_journal_load_cancel(struct brk_journal_load *load);

/* ---- writer.c: on the strand of the coordinator ---------------------------------------------- */

/* Writes one batch at a time, with acks=quorum. The caller resets and fills `builder`. */
struct brk_journal_writer {
    struct sti_batch_builder *builder; /* the end of a write may replace it */
    bool busy;                         /* a write is in progress; `builder` must not change */
    int status; /* the result of the last write. After an error the batch may still be stored */
    struct sti_err err;
    struct brk_batch batch; /* after STI_OK, batch.entry has the offsets */
    struct sti_slice slices[2];
    struct sti_strand *strand;
    struct sti_task task;
    void (*done)(struct brk_journal_writer *writer);
    /* The appending thread and the completion both set this; the later one handles the result. */
    _Atomic int handoff;
};

/* Initialize a zeroed writer. `done` runs on the strand. @return false if memory has run out */
bool brk_journal_writer_init(struct brk_journal_writer *writer, struct sti_strand *strand,
                             void (*done)(struct brk_journal_writer *writer));
void brk_journal_writer_fini(struct brk_journal_writer *writer);
/* Append the records of the builder.
 * @param transaction, request  NULL, or the transaction of the batch and its client, borrowed until
 *     the write ends. Such a batch may wait for seconds for the coordinator of the transaction, so it
 *     needs a writer of its own. brk_transaction_outcome tells later what became of it.
 * @return true if the write has already ended, or there are no records; `done` then does not run */
bool brk_journal_write(struct brk_journal_writer *writer, struct brk_partition *part,
                       const struct sti_transaction *transaction,
                       const struct sti_request *request);
/* End the write in progress with STI_E_TIMED_OUT. A batch without offsets will not get any.
 * @return true if the write has ended now; `done` then does not run */
bool brk_journal_cancel(struct brk_journal_writer *writer);
/* True if the batch that is being filled may take another entry. */
static inline bool brk_journal_has_room(const struct brk_journal_writer *writer)
{
    return sti_batch_builder_len(writer->builder) <= BRK_JOURNAL_BATCH_BYTES;
}
/* True if the only write of a writer has put its batch into the log, whatever its status is. */
static inline bool brk_journal_is_appended(const struct brk_journal_writer *writer)
{
    return writer->batch.stamps.written != 0;
}

/* ---- queue.c --------------------------------------------------------------------------------- */

enum { BRK_JOURNAL_LANES = 512, BRK_JOURNAL_CLIENTS = 2048, BRK_JOURNAL_NOBODY = 0 };

/* The last client of a strand or node, and the times until which it and other clients are active. */
struct brk_journal_activity {
    _Atomic uint64_t last, last_us, others_us;
};

/* The time that clients have used in all coordinators of a node. An owner is a ledger_owner_key. */
struct brk_journal_time {
    struct turns turns; /* the threads for heavy clients, and for lookups of offsets */
    uint64_t nobody;    /* the owner of the node's own requests, which never wait */
    struct brk_journal_activity activity;
    _Atomic uint64_t owners[BRK_JOURNAL_CLIENTS], paid_us[BRK_JOURNAL_CLIENTS]; /* see owner_slot */
};

/* Initialize a zeroed struct, and release its resources. */
void brk_journal_time_init(struct brk_journal_time *time, const struct sti_host *host);
void brk_journal_time_fini(struct brk_journal_time *time);
/* Charge work that a coordinator has passed to another thread. @thread any */
void brk_journal_time_charge(struct brk_journal_time *time, uint64_t owner, uint64_t began_us,
                             uint64_t now);

/* The calls of one client that wait for a strand. @locks queue->mu, except for `paid_us` */
struct brk_journal_lane {
    struct sti_task *first, *last;
    uint32_t count;
    bool resting;
    uint64_t owner;
    uint64_t paid_us;      /* when its work on this strand is paid for. @thread the strand */
    struct list_node node; /* in `waiting`, unless it has no calls or waits for a place */
    struct brk_journal_queue *queue;
    struct turn turn;
    uint64_t placed_us;    /* when its place in time->turns ends; 0: it has none */
    uint64_t served_us;    /* no waiting call has arrived before this time */
    struct sti_task *mark; /* the last call that had arrived at `mark_us` */
    uint64_t mark_us;
};

/* The calls that wait for the strand of a coordinator, and the time that their clients have used. */
struct brk_journal_queue {
    const struct sti_host *host;
    struct brk_journal_time *time;
    struct sti_strand *strand;
    void (*ran)(struct brk_journal_queue *queue);
    _Atomic bool busy;                          /* the strand must not end */
    _Atomic uint64_t owners[BRK_JOURNAL_LANES]; /* of the lanes: see owner_slot */
    pthread_mutex_t *mu;                        /* protects the fields from here to `posted` */
    struct brk_journal_lane lanes[BRK_JOURNAL_LANES];
    struct list waiting;      /* lanes, in the order of their turns */
    uint32_t count;           /* the number of calls */
    bool posted;              /* `task` is posted or running */
    struct sti_task task;     /* runs the calls */
    struct sti_timer timer;   /* ends a rest */
    uint64_t timer_us;        /* its due time until its task runs, else BRK_NEVER */
    uint64_t payer, began_us; /* the owner for which the strand works, and since when */
    struct brk_journal_activity activity;
};

/* Initialize a zeroed queue and its strand. `ran` runs on the strand, after some calls. */
void brk_journal_queue_init(struct brk_journal_queue *queue, struct brk_journal_time *time,
                            struct sti_strand *strand, pthread_mutex_t *mu,
                            void (*ran)(struct brk_journal_queue *queue));
/* Run the task of a call on the strand, at the cost of its client. Clients take turns, and the
 * calls of each keep their order. @thread any @locks queue->mu held */
void brk_journal_enqueue(struct brk_journal_queue *queue, const struct sti_request *request,
                         struct sti_task *task);
/* Like brk_journal_enqueue, but on this thread unless the client must wait. `ran` is not always called.
 * @return false if the strand is busy; the task is then not queued
 * @thread any @locks none */
bool brk_journal_try_run(struct brk_journal_queue *queue, const struct sti_request *request,
                         struct sti_task *task);
/* Charge the time from now on to an owner, or to BRK_JOURNAL_NOBODY. For work outside of a call.
 * @return the previous payer, which the caller must restore @thread the strand */
uint64_t brk_journal_work_for(struct brk_journal_queue *queue, uint64_t owner);
/* True if a call of an owner that has arrived before `at_us` may still be waiting.
 * @thread any @locks none */
bool brk_journal_is_behind(struct brk_journal_queue *queue, uint64_t owner, uint64_t at_us);

/* ---- backlog.c: on the strand of the coordinator --------------------------------------------- */

/* How the bytes of a partition that are not compacted compare with broker.coordinator_log_bytes_max. */
enum brk_log_length {
    BRK_LOG_SHORT,
    BRK_LOG_LONG,   /* beyond it, while compaction runs or waits for an open transaction */
    BRK_LOG_OVERDUE /* far beyond it, or compaction has not begun for another reason */
};

/* The entries that a coordinator has to write. Those of one owner keep their order. The caller sets
 * `broker` and `topic`, and zeroes the other fields. */
struct brk_backlog {
    struct broker *broker;
    _Atomic uint64_t owners[BRK_JOURNAL_LANES]; /* of the lanes: see owner_slot */
    struct brk_backlog_lane {
        struct list entries;
        struct list_node node;
        uint64_t owner;
        uint64_t pos;          /* where its last entry has ended */
        uint64_t paid_us;      /* the end of its debt for writes to a long log */
        uint64_t warn_us;      /* the earliest time of the next warning about a long log */
        bool limited;          /* the rate of its owner applied to its last entry */
        struct brk_load *load; /* while it is held */
        struct brk_backlog_lane *next_held;
    } lanes[BRK_JOURNAL_LANES];
    struct list due, resting;            /* the lanes before and after their turn in this batch */
    uint64_t start, end;                 /* the range of this batch */
    const struct brk_backlog_lane *last; /* the last one that has written */
    struct brk_backlog_lane *held;       /* the first lane that is busy with this batch */
    uint64_t tag_rank;                   /* of the owner whose tag this batch has */
    uint64_t shared_us;                  /* turns are short until this time */
    enum brk_log_length length;          /* see brk_backlog_watch */
    const char *topic;                   /* of the watched partition */
    int32_t partition;
    uint64_t watch_us, unwatched; /* time of the next check; bytes since the last */
};

/* Queue an entry that is in no list. list_remove takes it out again. */
void brk_backlog_add(struct brk_backlog *backlog, const char *owner, struct list_node *entry);
/* Call this before a batch. While over broker.coordinator_log_bytes_max of the coordinator's partition
 * are not compacted, the rate of each owner is limited. At half of that, the partition is due for compaction. */
void brk_backlog_watch(struct brk_backlog *backlog, struct brk_partition *part);
/* Begin a batch. @return false if no entry may be written now
 * @param due_us  out: when to try again for an owner that is paused, or BRK_NEVER */
bool brk_backlog_begin(struct brk_backlog *backlog, uint64_t *due_us);
/* Take the next entry for this batch. @return NULL if all owners have had their turns */
struct list_node *brk_backlog_next(struct brk_backlog *backlog);
/* Count the last entry as a write of its owner, for which heavy owners may be paused. The write also
 * waits for the followers. So the batch gets the tag of its lightest owner, as its base sequence. */
void brk_backlog_write(struct brk_backlog *backlog, struct sti_batch_builder *builder);
/* Make the owner of the last entry busy here until brk_backlog_release. */
void brk_backlog_hold(struct brk_backlog *backlog);
/* Count an entry that gets a batch of its own, as a commit in a transaction does. Beyond 500 a second
 * on a node, such batches are a load of their owner. Fewer must not compete with its own topics. */
void brk_backlog_charge_batch(struct brk_backlog *backlog);
/* The batch is stored, or has failed. */
void brk_backlog_release(struct brk_backlog *backlog);
/* Count the bytes that were written for that entry. */
void brk_backlog_charge(struct brk_backlog *backlog, size_t bytes);

/* ---- delayed calls: see STI_TRANSACTION_EXPLICIT --------------------------------------------- */

/* The connection of a producer's last call. All zero: none is known. */
struct brk_caller {
    bool known;
    uint64_t connection;
    uint64_t refused_us; /* calls that were received until then may be delayed ones; 0: none */
};

/* Remember the connection of a call that is accepted on any. */
static inline void brk_caller_set(struct brk_caller *caller, const struct sti_request *request)
{
    if (request != NULL && (!caller->known || caller->connection != request->connection)) {
        *caller = (struct brk_caller){.known = true, .connection = request->connection};
    }
}

/* True if a call may run. Otherwise its connection is remembered for the retry: a live client
 * retries, and an abandoned connection does not. */
static inline bool brk_caller_admit(struct brk_caller *caller, const struct sti_request *request,
                                    uint64_t now_us)
{
    if (request == NULL) {
        return true;
    }
    if (caller->known && caller->connection == request->connection) {
        return caller->refused_us == 0 || request->received_us > caller->refused_us;
    }
    *caller =
        (struct brk_caller){.known = true, .connection = request->connection, .refused_us = now_us};
    return false;
}

#endif /* STREAMIT_BROKER_JOURNAL_JOURNAL_H */
