/* replication_suite.h -- the scripted cluster in which the replication suite runs its plugin.
 *
 * The script plays the broker of each node, and the controller. A log is an array of pointers to
 * batches that never change, so two logs are equal up to a batch if both point to it. A case writes
 * records, stalls replicas and elects leaders. Each call of the plugin is checked against the logs
 * of all replicas, so a case only has to create a situation and wait for its result.
 *
 * One lock, replication_mu, protects all fields. It is held only during the calls
 * `can_redirect` and `serve_until`. Functions
 * run on the main thread and take the lock, unless their comment says otherwise.
 */
#ifndef STREAMIT_CONFORM_REPLICATION_SUITE_H
#define STREAMIT_CONFORM_REPLICATION_SUITE_H

#include <pthread.h>

#include "../conform.h"
#include "streamit/replication.h"

enum {
    REPLICATION_NODES = 3, /* their ids are 1 to 3 */
    REPLICATION_PARTITIONS_MAX = 80,
    REPLICATION_BATCHES_MAX = 4096, /* in one log */
    REPLICATION_RECORDS = 2 /* in each batch, so that an offset is not the number of a batch */
};

#define REPLICATION_BIT(node) (1u << (node)) /* a node as a member of a set */

struct replication_batch {
    struct replication_batch *next; /* all batches of the partition, newest first */
    int64_t offset;
    int32_t epoch;
    uint32_t crc;
    size_t len;
    uint8_t data[];
};

/* What the cluster has agreed on for a partition. */
struct replication_state {
    int32_t leader, leader_epoch, partition_epoch, min_insync;
    unsigned isr; /* REPLICATION_BIT of each member */
    bool durable;
};

struct replication_replica {
    struct replication_partition *part;
    int32_t node;
    struct sti_strand strand;
    struct sti_replication_partition *handle; /* changed only on the strand */
    bool open;                                /* from before `open` until `close` has returned */
    unsigned jobs;                            /* posted or held, and not finished */
    struct replication_job *held;             /* the jobs that wait while `stalled` */

    struct replication_state view; /* the state in its last role */
    uint32_t generation;
    const struct replication_batch *log[REPLICATION_BATCHES_MAX]; /* also below `start` */
    int64_t start, end, synced, watermark;
    int64_t leader_watermark, leader_start; /* of a follower: as the plugin has passed them */
    bool reported;                          /* the plugin has set a watermark in this generation */
    int64_t inherited;                      /* what was committed when this generation began */
    int32_t copies, synced_copies;          /* as passed with the last watermark that grew */

    /* Set by cases. */
    bool stalled;      /* appends and truncations wait */
    bool holds_syncs;  /* only replication_sync moves the synced end */
    bool deaf;         /* it gets no new state of the cluster */
    bool forgets;      /* it ignores the watermarks of its leader */
    unsigned failures; /* the number of reads, appends and truncations that will fail */
    unsigned pauses;   /* the number of reads with STI_REPLICA_MAY_WAIT to postpone */
};

struct replication_partition {
    int32_t number; /* among all partitions; two have the same topic */
    int32_t replica_count;
    struct replication_state state;
    struct replication_replica replicas[REPLICATION_NODES + 1]; /* by node id */
    struct replication_batch *batches;
    const struct replication_batch
        *committed[REPLICATION_BATCHES_MAX]; /* all below any high watermark */
    int64_t committed_end;
    int64_t deleted_end;     /* the highest log start of any leader */
    int64_t confirmed_start; /* the highest result of replicated_start */
    unsigned removals;       /* calls of change_isr that leave out an in-sync replica */

    /* Set by cases. */
    int refusal;     /* the status of change_isr; 0: the change is applied */
    bool grows_only; /* changes that remove a replica are refused */
};

/* Work on the strand of a replica. */
struct replication_job {
    struct sti_task task; /* must be first */
    struct replication_job *next;
    struct replication_replica *replica;
    void (*run)(struct replication_replica *r, void *arg);
    void *arg;
};

extern pthread_mutex_t replication_mu;
extern struct conform_node
    replication_nodes[REPLICATION_NODES + 1]; /* by node id; `host` is NULL while it is down */

/* Run statements with the lock held. */
#define REPLICATION_LOCKED(...)                                                                    \
    do {                                                                                           \
        pthread_mutex_lock(&replication_mu);                                                       \
        __VA_ARGS__;                                                                               \
        pthread_mutex_unlock(&replication_mu);                                                     \
    } while (0)

/* Wait until `cond` holds, which is tested with the lock held. The rest is the failure's
 * message. */
#define REPLICATION_AWAIT(cond, ...)                                                               \
    do {                                                                                           \
        int64_t due_ms_ = replication_due_ms();                                                    \
        pthread_mutex_lock(&replication_mu);                                                       \
        while (!(cond)) {                                                                          \
            CONFORM_EXPECT(replication_pause(due_ms_), __VA_ARGS__);                               \
        }                                                                                          \
        pthread_mutex_unlock(&replication_mu);                                                     \
    } while (0)

int64_t replication_due_ms(void);
/* Release the lock for a moment. @return false after `due_ms` */
bool replication_pause(int64_t due_ms);

/* ---- cluster.c */

/* Start nodes 1 to `count`. replication_end closes all partitions, and stops the nodes. */
void replication_begin(struct conform *conform, int32_t count);
void replication_end(void);
/* Stop a node that leads nothing, and remove it from all ISRs. Start it again with its old logs. */
void replication_node_stop(int32_t node);
void replication_node_start(int32_t node);
/* The plugin's vtable. @thread any */
const struct sti_replication *replication_vt(void);

/* A partition on nodes 1 to `replica_count`, which are all in sync. Node 1 leads. It is not
 * open. */
struct replication_partition *replication_partition(int32_t replica_count);
/* @return the status of `open` */
int replication_try_open(struct replication_replica *r);
/* Open all replicas. @return `part` */
struct replication_partition *replication_open(struct replication_partition *part);
/* Close a replica, and finish the operations that are outstanding. */
void replication_close(struct replication_replica *r);

/* Append batches with values of `len` bytes to a replica that leads in its view. @thread any */
void replication_write(struct replication_replica *r, unsigned batches, size_t len);
void replication_sync(struct replication_replica *r);
void replication_stall(struct replication_replica *r, bool stalled);
/* Delete the leader's records below its high watermark. */
void replication_delete(struct replication_partition *part);
/* Make an in-sync replica the leader in a new epoch, and wait until it has its role. */
void replication_elect(struct replication_partition *part, int32_t node);
/* Pass the current state to a replica, and wait for that. */
void replication_announce(struct replication_replica *r);
/* Call `run` on the strand of an open replica, and wait for it. */
void replication_call(struct replication_replica *r,
                      void (*run)(struct replication_replica *r, void *arg), void *arg);
/* Wait until all replicas are in sync, have the leader's log, and have its end as their
 * watermark. */
void replication_await_equal(struct replication_partition *part);

/* For broker.c. The first three need the lock. */
struct replication_job *replication_job_new(struct replication_replica *r,
                                            void (*run)(struct replication_replica *r, void *arg),
                                            void *arg);
void replication_post(struct replication_job *job);
void replication_publish(struct replication_partition *part);
/* Call `role` with the current state. @thread strand, without the lock */
void replication_tell_role(struct replication_replica *r, void *unused);

/* ---- broker.c */

extern const struct sti_replication_ops replication_ops;
/* The references to slices of reads that the plugin has not released. */
extern _Atomic long replication_references;

/* These need the lock. */
int32_t replication_last_epoch(const struct replication_replica *r);
/* The checksum of the batches in a range. */
uint32_t replication_digest(const struct replication_replica *r, int64_t offset, int64_t end);
/* Take the next batch from a cursor. It must be one that a leader has written. */
struct cursor;
const struct replication_batch *replication_batch_take(const struct replication_partition *part,
                                                       struct cursor *bytes);

/* ---- the cases of replicas.c */

void replication_case_copies(struct conform *conform);
void replication_case_slow_follower(struct conform *conform);
void replication_case_synced_copies(struct conform *conform);
void replication_case_isr(struct conform *conform);
void replication_case_pending_removal(struct conform *conform);
void replication_case_pending_join(struct conform *conform);
void replication_case_min_insync(struct conform *conform);
void replication_case_new_leader(struct conform *conform);
void replication_case_diverged(struct conform *conform);
void replication_case_log_start(struct conform *conform);
void replication_case_replicated_start(struct conform *conform);
void replication_case_node_restart(struct conform *conform);
void replication_case_retries(struct conform *conform);
void replication_case_close(struct conform *conform);
void replication_case_fetch_part(struct conform *conform);
void replication_case_can_redirect(struct conform *conform);
void replication_case_serve_until(struct conform *conform);
void replication_case_random_faults(struct conform *conform);

#endif /* STREAMIT_CONFORM_REPLICATION_SUITE_H */
