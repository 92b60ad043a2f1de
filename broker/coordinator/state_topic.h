/* state_topic.h -- an internal topic as the state topic of a coordinator: its care, replay and
 * writes. */
#ifndef STREAMIT_BROKER_COORDINATOR_STATE_TOPIC_H
#define STREAMIT_BROKER_COORDINATOR_STATE_TOPIC_H

#include "broker/partition/partition.h"
#include "lib/limits/fair_queue.h"

enum {
    STATE_TOPIC_WAIT_US = 5000,       /* the pause before a load is tried again */
    STATE_TOPIC_BATCH_BYTES = 1 << 20 /* a batch is closed when it exceeds this size */
};

/* ---- topic.c: any thread --------------------------------------------------------------------- */

struct state_topic {
    struct broker *broker;
    const char *name;
    const char *condition; /* the health condition for a topic that is in memory */
    int32_t partitions;    /* of a new topic */
    /* The earliest time to create the topic. BROKER_NEVER during an attempt, which owns the next
     * field. */
    _Atomic uint64_t create_us;
    bool minimal_config; /* the storage has refused the full topic configuration */
    struct broker_periodic_task maintenance;
    struct broker_proposal proposal; /* in use while `proposing` is set */
    _Atomic bool proposing;
};

/* The lifecycle of a zeroed struct; the strings are static. In a cluster, the topic gets more
 * replicas between start and stop. */
void state_topic_init(struct state_topic *state_topic, struct broker *broker, const char *name,
                      int32_t partitions, const char *condition);
void state_topic_start(struct state_topic *state_topic);
void state_topic_stop(struct state_topic *state_topic);
void state_topic_fini(struct state_topic *state_topic);
/* Find the partition for a key, and its leader. If the topic is missing, start to create it.
 * @return STI_OK, STI_E_UNAVAILABLE */
[[nodiscard]] int state_topic_find(struct state_topic *state_topic, const char *key, int32_t *index,
                                   int32_t *leader, struct sti_err *err);
/* The same for a client that asks where to go: see broker_guess_leader. */
[[nodiscard]] int state_topic_find_for_client(struct state_topic *state_topic, const char *key,
                                              int32_t *leader, struct sti_err *err);

/* ---- replay.c: on the strand of the coordinator ---------------------------------------------- */

/* The replay of one partition. The caller sets the first three fields, and zeroes the others. */
struct coordinator_replay {
    struct sti_strand *strand;
    /* Apply a record, also one of a marker. After STI_E_UNSUPPORTED or STI_E_CORRUPT_BATCH it is
     * logged and skipped; other errors end the replay. */
    int (*apply)(struct coordinator_replay *replay, const struct sti_batch_header *header,
                 const struct sti_record *record, struct sti_err *err);
    /* Runs once for each start, possibly inside it. STI_E_CANCELLED: coordinator_replay_cancel. */
    void (*done)(struct coordinator_replay *replay, int status, const struct sti_err *err);
    struct broker_partition *part; /* set from the start until `done`; else NULL */
    bool active;                   /* started, and neither done nor cancelled */
    bool waits;                    /* the start waits until the high watermark is at `awaited` */
    int64_t awaited, offset, end;
    uint64_t started_us, records, skipped;
    struct broker_job job;
};

/* Return a partition with a reference if this node leads it and it is online, else NULL.
 * @param epoch  out: its leader epoch */
struct broker_partition *state_topic_led(const struct state_topic *state_topic, int32_t index,
                                         int32_t *epoch);
/* Start to replay the log. No write of the coordinator may be in progress.
 * @return false if that must wait: for the high watermark, or for the end of a cancelled replay */
bool coordinator_replay_start(struct coordinator_replay *replay, struct broker_partition *part);
/* Replay no more records, or give up a start that waits. Call it when the leadership ends. */
void coordinator_replay_cancel(struct coordinator_replay *replay);

/* ---- writer.c: on the strand of the coordinator ---------------------------------------------- */

/* Writes one batch at a time, with acks=quorum. The caller resets and fills `builder`. */
struct state_topic_writer {
    struct sti_batch_builder *builder; /* the end of a write may replace it */
    bool busy;                         /* a write is in progress; `builder` must not change */
    int status; /* the result of the last write. After an error the batch may still be stored */
    struct sti_err err;
    struct broker_batch batch; /* after STI_OK, batch.entry has the offsets */
    struct sti_slice slices[2];
    struct sti_strand *strand;
    struct sti_task task;
    void (*done)(struct state_topic_writer *writer);
    void (*task_end)(struct sti_strand *strand); /* runs after `done`, which may free the writer */
    /* The appending thread and the completion both set this; the later one handles the result. */
    _Atomic int handoff;
};

/* A part of coordinator_writer_init. `done` runs on the strand. */
void state_topic_writer_init(struct state_topic_writer *writer, struct sti_strand *strand,
                             void (*done)(struct state_topic_writer *writer));
void state_topic_writer_fini(struct state_topic_writer *writer);
/* Append the records of the builder.
 * @param transaction, request  NULL, or the transaction of the batch and its client, borrowed until
 *     the write ends. Such a batch may wait for seconds for the coordinator of the transaction, so
 *     it needs a writer of its own. broker_transaction_outcome tells later what became of it.
 * @return true if the write has already ended, or there are no records; `done` then does not run */
bool state_topic_write(struct state_topic_writer *writer, struct broker_partition *part,
                       const struct sti_transaction *transaction,
                       const struct sti_request *request);
/* End the write in progress with STI_E_TIMED_OUT. A batch without offsets will not get any.
 * @return true if the write has ended now; `done` then does not run */
bool state_topic_cancel(struct state_topic_writer *writer);
/* True if the batch that is being filled may take another entry. */
static inline bool state_topic_has_room(const struct state_topic_writer *writer)
{
    return sti_batch_builder_len(writer->builder) <= STATE_TOPIC_BATCH_BYTES;
}
/* True if the only write of a writer has put its batch into the log, whatever its status is. */
static inline bool state_topic_is_appended(const struct state_topic_writer *writer)
{
    return writer->batch.stamps.written != 0;
}

/* ---- call_queue.c ---------------------------------------------------------------------------- */

enum { STATE_TOPIC_SUBQUEUES = 512 };

/* A tick of a coordinator visits all its entries. So with many of them, close deadlines share a
 * tick.
 * @return the shortest time until the next one */
static inline uint64_t state_topic_tick_gap_us(uint64_t entries)
{
    return entries > 256 ? 20000 : 2;
}

/* The calls of one client that wait for a strand. @locks queue->mu */
struct state_topic_subqueue {
    struct sti_task *first, *last;
    struct list_node node; /* in `waiting`, unless it has no calls */
    uint64_t served_us;    /* no waiting call has arrived before this time */
    struct sti_task *mark; /* the last call that had arrived at `mark_us` */
    uint64_t mark_us;
};

/* The calls that wait for the strand of a coordinator. */
struct state_topic_queue {
    const struct sti_host *host;
    struct broker *broker;
    struct sti_strand *strand;
    void (*call_ended)(struct state_topic_queue *queue); /* after each call, in its measured time */
    void (*ran)(struct state_topic_queue *queue);        /* at the end of `task` */
    _Atomic bool busy;                                   /* the strand must not end */
    _Atomic uint64_t client_keys[STATE_TOPIC_SUBQUEUES]; /* of the subqueues: see client_key_slot */
    pthread_mutex_t *mu; /* protects the fields from here to `posted` */
    struct state_topic_subqueue subqueues[STATE_TOPIC_SUBQUEUES];
    struct list waiting;       /* subqueues, in the order of their turns */
    uint32_t count;            /* the number of calls */
    bool posted;               /* `task` is posted or running */
    struct sti_task task;      /* runs the calls */
    struct quota_timer *timer; /* while `task` runs a call; else NULL. @thread the strand */
};

/* Initialize a zeroed queue and its strand. The caller sets the two callbacks. */
void state_topic_queue_init(struct state_topic_queue *queue, struct broker *broker,
                            struct sti_strand *strand, pthread_mutex_t *mu);
/* Run the task of a call on the strand. Clients take turns, and the
 * calls of each keep their order. @thread any @locks queue->mu held */
void state_topic_enqueue(struct state_topic_queue *queue, const struct sti_request *request,
                         struct sti_task *task);
/* Like state_topic_enqueue, but on this thread unless the client has waiting calls. `ran` is not
 * always called.
 * @return false if the strand is busy; the task is then not queued
 * @thread any @locks none */
bool state_topic_try_run(struct state_topic_queue *queue, const struct sti_request *request,
                         struct sti_task *task);
/* Count the time of the running task for the quota of a client. A task calls this when it begins.
 * In state_topic_try_run it has no effect, because the transport measures that thread. */
void state_topic_measure(struct state_topic_queue *queue, const struct sti_request *request);
/* True if a call of a client that has arrived before `at_us` may still be waiting.
 * @thread any @locks none */
bool state_topic_is_behind(struct state_topic_queue *queue, uint64_t client, uint64_t at_us);

/* ---- write_queue.c: on the strand of the coordinator ----------------------------------------- */

/* The entries that a coordinator has to write. Those of one client keep their order. The caller
 * sets `broker` and `topic`, and zeroes the other fields. */
struct broker_backlog {
    struct broker *broker;
    _Atomic uint64_t client_keys[STATE_TOPIC_SUBQUEUES]; /* of the subqueues: see client_key_slot */
    struct broker_backlog_subqueue {
        struct list entries;
        struct list_node node;
        uint64_t pos;    /* where its last entry has ended */
        uint64_t excess; /* the bytes that it has added to a long log */
        bool warned;     /* about `excess` */
    } subqueues[STATE_TOPIC_SUBQUEUES];
    struct list due, resting; /* the subqueues before and after their turn in this batch */
    uint64_t start, end;      /* the range of this batch */
    const struct broker_backlog_subqueue *last; /* the last one that has written */
    uint64_t shared_us;                         /* turns are short until this time */
    bool is_long;                               /* see broker_backlog_watch */
    int64_t compacted;  /* the end of the compacted part when `excess` was reset */
    uint64_t excess_us; /* the time of the next reset */
    const char *topic;  /* of the watched partition */
    int32_t partition;
    uint64_t watch_us, unwatched; /* time of the next check; bytes since the last */
};

/* Queue an entry that is in no list. list_remove takes it out again. */
void broker_backlog_add(struct broker_backlog *backlog, const char *client,
                        struct list_node *entry);
/* Call this before a batch. The log is long while over broker.coordinator_log_bytes_max of the
 * coordinator's partition are not compacted. At half of that, the partition is due for
 * compaction. */
void broker_backlog_watch(struct broker_backlog *backlog, struct broker_partition *part);
/* Check that a client has not added too much to a long log. @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int broker_backlog_admit(struct broker_backlog *backlog,
                                       const struct sti_request *request, uint32_t *retry_after_ms,
                                       struct sti_err *err);
/* Begin a batch. @return false if there is no entry */
bool broker_backlog_begin(struct broker_backlog *backlog);
/* Take the next entry for this batch. @return NULL if all clients have had their turns */
struct list_node *broker_backlog_next(struct broker_backlog *backlog);
/* Count the bytes that were written for that entry. */
void broker_backlog_charge(struct broker_backlog *backlog, size_t bytes);

/* ---- delayed calls: see STI_TRANSACTION_EXPLICIT --------------------------------------------- */

/* The connection of a producer's last call. All zero: none is known. */
struct broker_caller {
    bool known;
    uint64_t connection;
    uint64_t refused_us; /* calls that were received until then may be delayed ones; 0: none */
};

/* Remember the connection of a call that is accepted on any. */
static inline void broker_caller_set(struct broker_caller *caller,
                                     const struct sti_request *request)
{
    if (request != NULL && (!caller->known || caller->connection != request->connection)) {
        *caller = (struct broker_caller){.known = true, .connection = request->connection};
    }
}

/* True if a call may run. Otherwise its connection is remembered for the retry: a live client
 * retries, and an abandoned connection does not. */
static inline bool broker_caller_admit(struct broker_caller *caller,
                                       const struct sti_request *request, uint64_t now_us)
{
    if (request == NULL) {
        return true;
    }
    if (caller->known && caller->connection == request->connection) {
        return caller->refused_us == 0 || request->received_us > caller->refused_us;
    }

    *caller = (struct broker_caller){
        .known = true, .connection = request->connection, .refused_us = now_us};
    return false;
}

#endif /* STREAMIT_BROKER_COORDINATOR_STATE_TOPIC_H */
