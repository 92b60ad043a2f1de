/* queues.h -- the scenario --queues: workers, an administrator, and the history of each record.
 *
 * It has the cluster, the faults and the writers of --transactions. One queue group reads all their
 * logs, and its dead letters go to SIM_COPIES.
 */
#ifndef STREAMIT_TESTS_SIM_QUEUES_H
#define STREAMIT_TESTS_SIM_QUEUES_H

#include "../transactions/call.h"
#include "broker/groups/queue_store.h"
#include "streamit/broker_queues.h"
#include "streamit/record_batch.h"

#define SIMQUEUE_GROUP "work"

enum {
    SIMQUEUE_LOGS = 4,
    SIMQUEUE_WORKERS = 4,
    SIMQUEUE_LOCK_MS = 1000,
    SIMQUEUE_EPOCHS_MAX = 256,
    SIMQUEUE_OFFSETS_MAX = 1 << 13
};

/* The next log that the group reads. The first is 0, and SIMTXN_LOGS follows the last. */
static inline enum simtxn_log simqueue_next(enum simtxn_log log)
{
    return log + 1 == SIMTXN_COPIES ? SIMTXN_LATEST : log + 1;
}

/* The time in which a leader uses the state that one load has returned. It is never freed. */
struct simqueue_term {
    const struct sim_node *node;
    enum simtxn_log log;
    int32_t leader_epoch;
    uint64_t version;
    uint64_t loaded_us;
    bool fenced; /* a later load or a reset has been confirmed */
    struct simqueue_term *older;
    uint32_t shelf_count;
    struct group_queue_range *shelf; /* the last one that it has sent */
};

/* The last delivery of a record by one node. */
struct simqueue_lock {
    const struct simqueue_term *term;
    const struct simqueue_session *holder; /* NULL after it has given the lock up */
    int32_t count;                         /* the deliveries that count */
    uint64_t until_us;                     /* the lock lasts at least until then */
    uint64_t backoff_until_us;             /* likewise, the backoff after a release */
    bool returned;                         /* its delivery could not be sent */
    bool ending;                           /* its accept, release or reject has no response yet */
};

/* A record that was delivered. After a loss, an offset has one for each leader epoch. */
struct simqueue_record {
    struct simqueue_record *next; /* at the same offset */
    enum simtxn_log log;
    struct simtxn_record is;
    struct simqueue_lock locks[SIM_NODES_MAX];
    uint32_t accepts, rejects; /* that came from a holder, and were not refused */
    bool exhausted;            /* its last delivery has begun */
    bool has_dead_letter;
    /* The highest count that was confirmed as stored, when, and in which leader epoch. */
    int32_t stored_count, stored_epoch;
    uint64_t stored_us;
};

/* A delivery that a worker has not acknowledged yet. */
struct simqueue_held {
    struct simqueue_record *record;
    bool is_gap; /* compaction has removed the record */
    /* Only while its acknowledgement is under way. */
    enum sti_queue_ack_type type;
    struct simqueue_lock lock; /* as it was when the acknowledgement arrived */
};

/* The connection of a worker to one process. It is never freed. */
struct simqueue_session {
    struct sti_timer hangup; /* the node notices that the connection has ended */
    struct simqueue_session *next;
    struct sim_node *node;
    struct virtual_node *process;
    struct sti_queue_session *opened;   /* NULL before the first call, and after the close */
    struct simqueue_exchange *exchange; /* the call that the node works on, or NULL */
    uint64_t connection;
    bool ended, reads[SIMTXN_LOGS];
    struct simqueue_held *held; /* by log and offset */
    size_t held_count;
};

struct simqueue_log {
    uint8_t topic_id[16];
    struct simqueue_record *records[SIMQUEUE_OFFSETS_MAX];
    bool deleted[SIMQUEUE_OFFSETS_MAX];  /* it was below the log start when a leader finished it */
    bool finished[SIMQUEUE_OFFSETS_MAX]; /* in the last stored state */
    bool failed[SIMQUEUE_OFFSETS_MAX];   /* in the last state that a leader has written */
    bool emptied[SIMQUEUE_OFFSETS_MAX];  /* compaction has emptied its batch on a leader */
    /* For each leader epoch: 1 + the lowest offset at which a later one has begun; 0: none has. */
    int64_t superseded[SIMQUEUE_EPOCHS_MAX];
    bool was_reset;
    int64_t end;                   /* no record from here on was delivered */
    int64_t start;                 /* of the last reset; else 0 */
    int64_t assigned_ms;           /* when a worker first got it; 0: not yet */
    uint32_t assigned_transaction; /* those with higher numbers have begun later */
    int64_t assigned_start;
    struct simqueue_term *terms; /* the newest first */
};

struct sim_queues {
    /* the settings of the group */
    uint32_t count_limit, unfinished_max, backoff_ms;
    bool starts_at_latest, has_dead_letters, copies_records;
    /* the state of the clients */
    bool joined;     /* a heartbeat has been answered */
    bool finish;     /* the clients behave */
    bool dismissed;  /* the workers leave the group, and wait */
    unsigned absent; /* the workers that have done so */
    bool produces;
    const char *problem; /* what the administrator waits for; NULL when it is done */
    struct simqueue_session *sessions;
    const struct virtual_node *stopped[SIM_NODES_MAX]; /* a process that takes no more calls */
    struct simqueue_log logs[SIMTXN_LOGS];
};

/* True with probability 1 / `odds`, until the last fault. */
static inline bool simqueue_misbehaves(const struct sim *sim, uint64_t odds)
{
    return !sim->queues->finish && sim_chance(sim, odds);
}

static inline enum simtxn_log simqueue_random_log(const struct sim *sim)
{
    static const enum simtxn_log logs[SIMQUEUE_LOGS] = {SIMTXN_ORDERS, SIMTXN_ORDERS + 1,
                                                        SIMTXN_LATEST, SIMTXN_RECENT};
    return logs[sim_random(sim, SIMQUEUE_LOGS)];
}

/* ---- between.c */

/* Report the calls of all leaders to the history of this simulation, and disturb them. */
void simqueue_observe(struct sim *sim);

/* ---- workers.c */

/* The life of a worker. It does not return. */
void simqueue_worker_run(struct simtxn_link *link);
/* A worker with old metadata: until the last fault, it calls each leader that was just deposed. */
void simqueue_straggler_run(struct simtxn_link *link);

/* ---- records.c: the history of each record, and its checks */

/* The log with this topic id and partition. */
enum simtxn_log simqueue_log_of(const struct sim *sim, const uint8_t topic_id[16],
                                int32_t partition);
/* Check a lock of a call that arrived at `asked_us`. `is` has a value unless it is a gap. */
struct simqueue_record *simqueue_history_delivered(const struct simqueue_session *session,
                                                   enum simtxn_log log,
                                                   const struct simtxn_record *is, int32_t count,
                                                   uint64_t asked_us);
/* Record that a delivery is given back with queue_return. */
void simqueue_history_returned(const struct simqueue_session *session,
                               struct simqueue_record *record);
/* Record that an acknowledgement arrives at its node. */
void simqueue_history_acknowledges(const struct simqueue_session *session,
                                   struct simqueue_held *held);
/* Check the response to an acknowledgement that arrived at `asked_us`. */
void simqueue_history_acknowledged(const struct simqueue_session *session,
                                   const struct simqueue_held *held, int status, uint64_t asked_us);
/* Record that a load, which was sent at `asked_us`, has succeeded. */
void simqueue_history_loaded(const struct sim_node *node, const struct group_queue_store *call,
                             uint64_t asked_us);
/* Check a state that a leader wants to store. @return the term of that leader */
const struct simqueue_term *simqueue_history_writes(const struct sim_node *node,
                                                    const struct group_queue_store *call);
/* Check a state that the coordinator has stored, after a call at `asked_us`. */
void simqueue_history_stored(const struct simqueue_term *term,
                             const struct group_queue_state *state, uint64_t asked_us);
/* Forget all deliveries from a log, which is about to start again at `start`. */
void simqueue_history_reset(struct sim *sim, enum simtxn_log log, int64_t start);
/* Record that a load or a reset, which was sent at `asked_us`, has ended all earlier terms. */
void simqueue_history_fence(struct sim *sim, enum simtxn_log log, uint64_t asked_us);
/* Check a record of the dead-letter topic. */
void simqueue_history_dead_letter(struct sim *sim, const struct sti_record *letter);
/* After the queue has drained: check that a committed record was accepted, or has another end.
 * Its leader epoch may be -1 for "any". @return true if it must be counted as dead */
bool simqueue_history_check(struct sim *sim, enum simtxn_log log, const struct simtxn_record *is);

#endif /* STREAMIT_TESTS_SIM_QUEUES_H */
