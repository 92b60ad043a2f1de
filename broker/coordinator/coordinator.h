/* coordinator.h -- the runtime that the coordinators of groups and of transactions have in common.
 *
 * A coordinator keeps its state in an internal topic. A *shard* holds the state of one partition of
 * that topic, and serves it while this node leads the partition:
 *
 *     UNLOADED --this node leads--> LOADING --the log is replayed--> SERVING
 *         ^---- new leader epoch, drain, or coordinator_reload --'------'
 *
 * The runtime starts every task on the strand of a shard. After a task it starts the next write, or
 * finishes the stop. A coordinator only changes its state, and puts what has changed in `backlog`.
 *
 * A shard and its functions belong to its strand, unless a comment names a lock or another thread.
 */
#ifndef STREAMIT_BROKER_COORDINATOR_COORDINATOR_H
#define STREAMIT_BROKER_COORDINATOR_COORDINATOR_H

#include "broker/coordinator/state_topic.h"

struct ProtobufCMessage;
struct sti_peer_call;

enum { COORDINATOR_SHARDS_MAX = 1000 };

enum coordinator_state { COORDINATOR_UNLOADED, COORDINATOR_LOADING, COORDINATOR_SERVING };

/* The first member of a coordinator's own struct for a shard. Only runtime.c assigns its fields. */
struct coordinator_shard {
    struct coordinator *coordinator;
    int32_t index; /* the partition of the topic */
    enum coordinator_state state;
    uint32_t generation;           /* grows with each unload; detects stale completions */
    uint32_t write_generation;     /* `generation` at the start of the last write */
    struct broker_partition *part; /* holds a reference; NULL while UNLOADED */
    int32_t leader_epoch;
    bool draining, ending;
    struct sti_strand strand;
    struct state_topic_queue calls;
    struct coordinator_replay replay;
    struct broker_backlog backlog;
    struct state_topic_writer writer;
    uint32_t operations; /* the number of struct coordinator_operation in progress */
    struct sti_task check_task, end_task;
    bool check_posted; /* @locks coordinator->mu */
    struct sti_timer timer;
    uint64_t timer_us;         /* due time of the timer until its task runs, else BROKER_NEVER */
    uint64_t tick_due_us;      /* when the running tick was due */
    uint64_t rest_us, load_us; /* no tick, and no load, begins before these times */
};

struct coordinator_ops {
    const char *key_name; /* for error messages, such as "group" */
    size_t shard_size;
    /* True: a write can start after each call, whose client then pays for the time to fill the
     * batch.
     * False: all calls that wait together get into one batch. */
    bool writes_after_each_call;
    /* Initialize the zeroed rest of a shard, and release it. @thread any */
    void (*init)(struct coordinator_shard *shard);
    void (*fini)(struct coordinator_shard *shard);
    /* Apply a record of the log. @return as coordinator_replay.apply */
    int (*replay)(struct coordinator_shard *shard, const struct sti_batch_header *header,
                  const struct sti_record *record, struct sti_err *err);
    /* Handle the end of a replay. @return true to serve; otherwise the next tick loads again */
    bool (*loaded)(struct coordinator_shard *shard, int status, const struct sti_err *err);
    /* Drop the state, and fail the waiting calls with `err` and the hint `leader`. */
    void (*unload)(struct coordinator_shard *shard, int32_t leader, const struct sti_err *err);
    /* Run after coordinator_post_check, in any state. */
    void (*check)(struct coordinator_shard *shard);
    /* Do what is due while SERVING. @param visited  out: the number of visited entries
     * @return the time of the next tick, or BROKER_NEVER */
    uint64_t (*tick)(struct coordinator_shard *shard, uint64_t *visited);
    /* Reset and fill writer.builder, and set writer.status. @return false to write nothing now */
    bool (*fill_batch)(struct coordinator_shard *shard);
    /* Handle the result of that batch, in writer.status. An unload may have come in between. */
    void (*written)(struct coordinator_shard *shard);
    /* The others may be NULL. This one runs when later batches can no longer overtake that
     * batch. */
    void (*write_started)(struct coordinator_shard *shard);
    /* Run at the end of each task, after the writes have started. */
    void (*task_ended)(struct coordinator_shard *shard);
    /* False while further writers of the shard are busy. A load and the stop wait for them. */
    bool (*is_idle)(struct coordinator_shard *shard);
    /* False if a load must wait for another reason. */
    bool (*may_load)(struct coordinator_shard *shard);
};

struct coordinator {
    struct broker *broker;
    const struct coordinator_ops *ops;
    struct state_topic topic;
    struct sti_work *pending; /* running shards, and other work that the stop waits for */
    pthread_mutex_t mu; /* protects the fields below, and what other threads hand to a shard */
    struct coordinator_shard *shards[COORDINATOR_SHARDS_MAX]; /* created on first use */
    struct list subqueues;                                    /* see peer_window.c */
    bool draining, stopping;
};

/* Work that a shard has started elsewhere, such as a call to another node. The stop waits for
 * it. */
struct coordinator_operation {
    struct sti_task task;
    struct coordinator_shard *shard;
    void (*done)(struct coordinator_operation *operation); /* on the strand; it may free this */
};

/* ---- on any thread ---- */

/* Initialize a zeroed coordinator, except for its topic. coordinator_fini releases both. */
void coordinator_init(struct coordinator *coordinator, struct broker *broker,
                      const struct coordinator_ops *ops);
void coordinator_fini(struct coordinator *coordinator);
/* Unload all shards. Waiting and later calls fail with STI_E_UNAVAILABLE. */
void coordinator_drain(struct coordinator *coordinator);
/* Start to stop all shards. Wait for `pending` after the partitions are closed. */
void coordinator_stop(struct coordinator *coordinator);
/* Find or create a shard.
 * @return NULL if the node is stopping, or `index` is out of range
 * @locks mu held */
struct coordinator_shard *coordinator_shard_get(struct coordinator *coordinator, int32_t index);
/* Post a task that follows a change of leadership, and then calls `check`. @locks mu held */
void coordinator_post_check(struct coordinator_shard *shard);
/* Find the shard of a key on this node. @param leader  out: another node that has it, or -1
 * @return STI_OK, STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
[[nodiscard]] int coordinator_route(struct coordinator *coordinator, const char *key,
                                    int32_t *index, int32_t *leader, struct sti_err *err);
/* Run the task of a call on a shard, in a turn of its client. A `quick` task runs on this thread if
 * the strand is idle; such a call must return before coordinator_stop, as those of transports do.
 * @param shard  out: set under `mu`, before the task runs @return STI_OK, STI_E_UNAVAILABLE */
[[nodiscard]] int coordinator_submit(struct coordinator *coordinator, int32_t index,
                                     const struct sti_request *request, struct sti_task *task,
                                     bool quick, struct coordinator_shard **shard,
                                     struct sti_err *err);
/* Queue a task for a turn of a client. The caller is a task or an operation of the shard. */
void coordinator_enqueue(struct coordinator_shard *shard, const struct sti_request *request,
                         struct sti_task *task);
/* Have `done` run. @param request  the client whose turn that takes, or NULL */
void coordinator_operation_end(struct coordinator_operation *operation,
                               const struct sti_request *request);

/* Like broker_query_send, but the call may first wait for others of the same client. `done` may run
 * before this returns. @return false if it never runs @thread any */
bool coordinator_peer_send(struct coordinator *coordinator, int32_t node_id, uint64_t client,
                           struct sti_peer_call *call, const struct ProtobufCMessage *message);

/* What this node adds to a list of all groups or transactional ids: listing.c. */
struct coordinator_listing {
    uint8_t shards[(COORDINATOR_SHARDS_MAX + 7) / 8]; /* a bit for each shard to visit */
    /* The coordinator with the next higher node id, or else the lowest; -1 if it is not known.
     * Clients follow this ring, so they need no permission to describe the cluster. */
    int32_t next_node;
    bool skips_unavailable;  /* there is no quorum, so a shard that does not serve is left out */
    struct sti_err omission; /* STI_OK, with a message if the list may be incomplete */
};

/* Plan a listing. @thread any
 * @return STI_OK; STI_E_UNAVAILABLE if it would be incomplete, unless `allow_partial` is set. For
 *         a partition without a leader, only one node of the ring returns that */
[[nodiscard]] int coordinator_listing_begin(const struct coordinator *coordinator,
                                            bool allow_partial, struct coordinator_listing *listing,
                                            struct sti_err *err);
/* Return the first shard to visit whose index is at least `from`, or -1. */
int32_t coordinator_listing_next(const struct coordinator_listing *listing, int32_t from);

/* ---- on the strand ---- */

void coordinator_operation_begin(struct coordinator_shard *shard,
                                 struct coordinator_operation *operation,
                                 void (*done)(struct coordinator_operation *operation));
/* Initialize a further writer of the shard: see `is_idle`. */
void coordinator_writer_init(struct coordinator_shard *shard, struct state_topic_writer *writer,
                             void (*done)(struct state_topic_writer *writer));
/* Make the timer fire at `due_us` or earlier, but not before `rest_us`. */
void coordinator_schedule(struct coordinator_shard *shard, uint64_t due_us);
/* Check that the shard is SERVING, and that this node still leads its partition.
 * @param leader  out: the node to ask next, which is this one during a load; or -1
 * @return STI_OK, STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
[[nodiscard]] int coordinator_check_serving(struct coordinator_shard *shard, int32_t *leader,
                                            struct sti_err *err);
/* Unload the shard now, and load it again after a delay. */
void coordinator_reload(struct coordinator_shard *shard, uint64_t delay_us);

/* The storage for a topic that holds state: the default instance, unless another one is durable or
 * compacts and the default does not. */
const char *state_topic_choose_storage(struct broker *broker);

#endif /* STREAMIT_BROKER_COORDINATOR_COORDINATOR_H */
