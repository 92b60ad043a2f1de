/* isr.h -- the state of replication_isr, and the functions that its files share.
 *
 * For each other node and channel, a fetcher replicates the partitions that the other node leads,
 * and a responder serves those that this node leads. A position is a follower's log end (wire.h).
 *
 * Lock order: partition->mu > fetcher->mu, responder->mu > isr->mu, shard->mu. No lock is held
 * during an operation of the broker or a call of the peer plugin.
 */
#ifndef REPLICATION_ISR_H
#define REPLICATION_ISR_H

#include <pthread.h>
#include <stdatomic.h>

#include "lib/base/buffer.h"
#include "lib/base/cursor.h"
#include "lib/base/hash_table.h"
#include "lib/base/list.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"
#include "streamit/peer.h"
#include "streamit/replication.h"
#include "wire.h"

enum {
    ISR_LAG_TICKS = 8, /* lag checks in replica_lag_max_ms */
    /* The lag that a replica may have while it makes progress: Kafka's replica.lag.time.max.ms. */
    ISR_SLOW_LAG_US = 30000000,
    ISR_SHARDS = 32, /* parts of the table of partitions */
    /* The bytes of a response that are not available for records. */
    ISR_HEADROOM = 4096 + ISR_PARTITIONS_MAX * sizeof(struct isr_fetch_result)
};

struct isr_conf {
    int64_t fetch_bytes, fetch_partition_bytes, fetch_wait_ms, replica_lag_max_ms;
    int64_t catch_up_bytes_per_s;
};

/* The bytes of records that fit into a message of the peer plugin. */
static inline uint64_t isr_records_max(uint64_t message_bytes_max)
{
    return message_bytes_max > ISR_HEADROOM ? message_bytes_max - ISR_HEADROOM : 1;
}

/* Move a node, which may be in any list or in none, to the end of `list`. */
static inline void isr_move_to(struct list *list, struct list_node *node)
{
    list_remove(node);
    list_push_back(list, node);
}

/* ---- partitions ------------------------------------------------------------------------------ */

/* The leader's record of a follower. It lives as long as the partition. partition->mu protects all
 * fields but `link` and `urgent`. */
struct isr_replica {
    struct isr_replica *next;
    struct isr_partition *part;
    struct isr_node *node;
    struct isr_responder *responder; /* the responder that receives its positions */
    bool is_replica;                 /* the node is still assigned to the partition */
    bool in_isr, in_next;            /* in_next: in the ISR after the pending change */
    bool matched;                    /* its log agrees with this log up to its position */
    bool wants_records;              /* it has requested records from written_end on */
    bool validate;                   /* its position waits for validation */
    uint8_t start_ticks;             /* lag checks since its log start has moved */
    bool almost_in_sync;             /* not in the ISR yet, but holds back the high watermark */
    bool lost;                       /* it has lost committed records, and must leave the ISR */
    bool can_serve, has_consumers;   /* the flags of its last position */
    uint16_t ticks;                  /* lag checks since lag_target was set */
    uint16_t stalled_ticks;          /* those of them since its last progress */
    int64_t progress_end;            /* the highest log end that has counted as progress */
    uint64_t progress_piece;         /* likewise the highest piece_position at that end */
    uint64_t served_us;              /* the oldest response that it has not applied; 0: none */
    const char *leave_reason;        /* why the pending change removes it from the ISR */
    uint32_t request_id;
    int32_t last_epoch;
    uint64_t session;          /* the session of its position */
    int32_t reported_epoch;    /* its partition epoch when it last asked for validation */
    int32_t out_since;         /* the partition epoch from which it is out of the ISR */
    uint64_t next_incarnation; /* its incarnation in the pending change; a retry keeps it */
    int64_t written_end, synced_end;
    int64_t log_start;       /* INT64_MAX: the request had no log starts */
    uint64_t piece_position; /* the bytes of the batch at written_end that were sent in pieces */
    int64_t lag_target;      /* a past end of this log that it has not reached; -1: none */
    uint64_t sample_us;      /* its time for the record of part->sample; 0: not confirmed yet */
    struct list_node link;   /* responder->mu: in `updates`, or in `watermarks` */
    bool urgent;             /* responder->mu: it is in `updates` */
};

/* A proposed change of the ISR. */
struct isr_change;

/* A measurement of how long the replicas need for one record. Times are 0 until they are known. */
struct isr_sample {
    int64_t end; /* the log end after that record; 0: no measurement is running */
    uint64_t appended_us;
    uint64_t leader_us, half_us; /* from then until the leader, and half of the followers, had it */
};

struct isr_partition {
    struct isr *isr;
    const struct sti_replication_ops *ops;
    void *ctx;
    atomic_uint refs;
    atomic_uint calls; /* running calls of `ops` */
    atomic_bool closed;
    struct hash_node in_table; /* shard->mu */
    struct list_node watch;    /* isr->mu: in isr->watched */
    uint8_t topic_id[16];
    int32_t index;

    pthread_mutex_t mu;
    /* The role and the ends of the local log. `mu` protects all remaining fields. */
    bool leads, durable;
    uint32_t generation;
    int32_t leader_epoch, partition_epoch, min_insync;
    int64_t written_end, synced_end; /* on a follower, written_end matches last_epoch */
    int64_t log_start, high_watermark;
    uint32_t early_generation; /* ends that arrived before the role of their generation */
    int64_t early_written, early_synced;

    /* The state of a leader. */
    int64_t confirmed_start; /* clients may rely on the deletion of the records below it */
    struct isr_replica *replicas;
    uint32_t isr_count, next_count; /* next_count: size of the pending ISR; 0: none */
    bool under_replicated;          /* the metric counts this partition */
    bool watched;                   /* the next tick checks its lag */
    struct isr_change *change;      /* the proposal in flight, or NULL */
    bool refused;                   /* a change was refused; wait for the next tick */
    bool watermark_reported;        /* the broker has had a high watermark in this leader epoch */
    int64_t takeover_end;           /* the log end when this leader epoch began */
    struct isr_sample sample;

    /* The state of a follower. */
    struct isr_fetcher *fetcher; /* NULL: the partition follows no leader */
    struct isr_fetcher *live;    /* its live channel in this leader epoch */
    int32_t last_epoch;
    uint32_t request_id;
    uint64_t session;            /* the session in which the position was last sent */
    bool validate;               /* the next position must be validated */
    bool requested;              /* request_id has no response yet */
    bool busy;                   /* an append or a truncation is running */
    bool stopped;                /* the leader lacks committed records of this log */
    bool matched;                /* the leader has accepted a position since isr_follow */
    uint64_t consumers_until_us; /* positions have ISR_HAS_CONSUMERS until then; 0: none has */
    uint64_t paused_us;      /* since when the broker refuses to let it catch up; 0: it does not */
    uint64_t resume_us;      /* while paused: no position is sent before this time */
    struct buffer pieces;    /* the beginning of a batch that arrives in pieces */
    struct list_node member; /* fetcher->mu: in `members` */
    struct list_node link;   /* fetcher->mu: in `changed`, `retry` or `after_fetch` */
    char topic[];
};

/* Work that is collected under partition->mu, and that isr_run_deferred does after unlocking. */
struct isr_deferred {
    struct isr_change *change;       /* a change of the ISR to propose */
    struct isr_responder *responder; /* a chain of responders to flush */
    struct isr_fetcher *fetcher;     /* a fetcher that has a position to send */
    bool watermark;                  /* report the following high watermark to the broker */
    uint32_t generation;
    int32_t replicas, synced;
    int64_t offset;
};

/* ---- nodes ----------------------------------------------------------------------------------- */

/* A channel is a separate connection and session. Partitions that catch up use their own channel,
 * so that old data does not delay the acknowledgements of the others. All other channels are live
 * channels. One thread serves a connection, so there are further ones if the peer plugin has
 * several threads. */
enum isr_channel { ISR_LIVE = 0, ISR_CATCH_UP = 1 };

/* A fetch or state call to a leader. */
struct isr_call {
    struct sti_peer_call call; /* must be first */
    struct isr_fetcher *fetcher;
    bool in_flight;
    uint64_t session;
    struct isr_head head; /* the request; `positions` follows without padding */
    struct isr_position positions[ISR_PARTITIONS_MAX];
    int64_t log_starts[ISR_PARTITIONS_MAX];
};

/* This node as a follower of another node, on one channel. */
struct isr_fetcher {
    struct isr_node *node;
    pthread_mutex_t mu;
    struct sti_peer_connection *connection; /* NULL: not dialed */
    char *dialed;          /* the dialed address; only the task isr->connect uses it */
    bool needed;           /* the connection has been needed at least once */
    bool closing;          /* the connection is being closed, or waits to be closed */
    bool connected, ready; /* ready: connected, and the session is valid */
    bool timed_out;        /* the last failed call has timed out */
    bool streaming;        /* the last fetch has returned at least STREAMING_BYTES */
    bool sending, send_posted;
    bool processing;           /* a fetch response is being processed; positions wait for its end */
    uint32_t range_calls;      /* threads of range_fetch.c that use the connection */
    uint64_t due_us;           /* ISR_CATCH_UP: the rate limit allows no fetch before this time */
    _Atomic uint64_t heard_us; /* when the last response to a fetch has arrived */
    _Atomic uint64_t backlog;  /* bytes of records that were received, and are not appended yet */
    uint64_t session;
    struct list members, changed, retry, after_fetch;
    struct isr_call records, state;
    struct sti_task send_task;
    struct sti_timer throttle_timer, retry_timer, heartbeat_timer;
    bool throttle_armed, retry_armed, heartbeat_armed;
    uint64_t fetch_us; /* a live channel: when the last fetch was sent */
    uint64_t retry_us, retried_us;
};

/* This node as a leader of another node, on one channel. */
struct isr_responder {
    struct isr_node *node;
    pthread_mutex_t mu;
    _Atomic uint64_t session;          /* increases with each new session */
    uint64_t number;                   /* the follower's number for the session */
    uint64_t incarnation;              /* the follower's process */
    struct list updates;               /* replicas whose updates cause a response */
    struct list watermarks;            /* replicas whose updates are not urgent */
    struct sti_peer_incoming *waiting; /* the delayed fetch, which ends by deadline_us */
    uint64_t deadline_us;
    _Atomic uint64_t sent_us;    /* the time of the last response; 0: none yet */
    uint64_t round_trip_us;      /* the session's shortest time from a response to the next fetch */
    _Atomic uint64_t sent_bytes; /* of the records in the last response */
    uint64_t link_bytes, measured_us; /* the response size that fills the link: see measure_link */
    /* The oldest response that the follower has worked on since the last lag check, and between the
     * two last ones. UINT64_MAX: none. ISR_LIVE has these for all live channels. */
    _Atomic uint64_t progress_us, checked_progress_us;
    bool responding, posted, armed;
    bool offloaded;                      /* `task` must continue the current response */
    struct isr_responder *deferred_next; /* the chain in struct isr_deferred */
    struct isr_response *response;
    uint32_t abandoned; /* responses of old sessions that still wait for a read */
    struct sti_task task;
    struct sti_timer timer;
};

/* The speed of a node as a follower of this one. */
struct isr_speed {
    _Atomic uint64_t samples, sum_us, baseline_sum_us, bytes; /* of the current window */
    atomic_bool is_awaited;     /* it has lagged in that window, as a member of an ISR */
    _Atomic uint64_t others_us; /* the baseline where it is the only follower; 0: none */

    /* Only isr_check_speeds uses the remaining fields. */
    uint64_t mean_us, window_bytes; /* of the last window */
    bool slow;
    uint32_t contrary_windows; /* the latest windows in a row that contradict `slow` */
    struct sti_metric *metric;
};

/* Another node of the cluster. It lives as long as the instance. */
struct isr_node {
    struct isr *isr;
    struct isr_node *next;
    int32_t id;
    char *address;                /* protected by isr->mu; NULL: unknown */
    _Atomic uint64_t incarnation; /* its process, according to the cluster state */
    atomic_bool up;
    _Atomic uint64_t response_bytes_max; /* for records in a response to it */
    _Atomic uint64_t fetch_bytes;        /* the option, or less if memory is short */
    _Atomic uint64_t backlog_max; /* the backlog at which the fetches of a live channel wait */
    uint32_t channel_count;       /* the length of both arrays; at least 2, and constant */
    struct isr_fetcher *fetcher;
    struct isr_responder *responder;
    struct isr_speed speed;
};

/* True unless the responder serves the catch-up channel. */
static inline bool isr_is_live(const struct isr_responder *responder)
{
    return responder != &responder->node->responder[ISR_CATCH_UP];
}

/* A part of the table of open partitions. Each replicated batch needs a lookup, on any thread. */
struct isr_shard {
    pthread_mutex_t mu;
    struct hash_table table;
};

struct isr_metrics {
    struct sti_metric *fetched_bytes, *served_bytes, *expands, *shrinks, *stopped,
        *under_replicated, *lag_records;
};

struct isr {
    const struct sti_host *host;
    const struct isr_conf *conf;
    const struct sti_peer *peer;
    void *peer_self;
    uint64_t response_bytes_max; /* this node's limit for records in a response */
    struct isr_metrics metrics;
    _Atomic int64_t throttle; /* the cluster's rate limit; 0: catch_up_bytes_per_s */
    atomic_bool stopping;
    atomic_uint tasks;   /* posted tasks, armed timers, and responses in progress */
    atomic_uint stopped; /* partitions that have stopped following */
    uint64_t peer_threads;
    atomic_uint cluster_size; /* nodes, including this one; 0: not known yet */
    struct isr_shard shards[ISR_SHARDS];
    uint64_t window_end_us; /* only isr_check_speeds uses it */

    pthread_mutex_t mu;
    pthread_cond_t changed;
    struct isr_node *_Atomic nodes;
    struct list watched;
    struct sti_timer tick;
    bool tick_armed;
    struct sti_task connect;
    bool connecting, connect_again;
};

/* ---- plugin.c: tasks and timers that stop waits for ------------------------------------------ */
/* Post a task to the executor. */
void isr_post(struct isr *isr, struct sti_task *task);
/* Arm a timer. */
void isr_arm(struct isr *isr, struct sti_timer *timer, uint64_t due_us);
/* Cancel an armed timer. @return false if it is firing */
bool isr_cancel(struct isr *isr, struct sti_timer *timer);
/* Every task and timer calls this as its last action. */
void isr_task_ended(struct isr *isr);

/* ---- partition.c ----------------------------------------------------------------------------- */
/* Open a partition, and apply its first role. @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int isr_open(void *self, const struct sti_replication_open *args,
                           struct sti_replication_partition **out, struct sti_err *err);
/* Apply a new role: lead, follow, or neither. */
void isr_role(struct sti_replication_partition *opaque, const struct sti_replication_role *role);
/* Record new ends of the local log. Ends of an older generation are ignored. */
void isr_progress(struct sti_replication_partition *opaque, uint32_t generation,
                  int64_t written_end, int64_t synced_end);
/* The slot `replicated_start`. */
int64_t isr_replicated_start(struct sti_replication_partition *opaque);
/* The slot `followers_behind`. */
uint32_t isr_followers_behind(struct sti_replication_partition *opaque, int64_t start, int64_t end,
                              int32_t *nodes, uint32_t capacity);
/* Close a partition, and wait for the running calls of its `ops`. */
void isr_close(struct sti_replication_partition *opaque);
/* Return an open partition with a new reference, or NULL. */
struct isr_partition *isr_find(struct isr *isr, const uint8_t topic_id[16], int32_t index);
/* Release a reference. The last one frees the partition. */
void isr_unref(struct isr_partition *part);
/* True if `node` is one of the `count` node ids. */
bool isr_contains(const int32_t *nodes, uint32_t count, int32_t node);
/* Enclose each call of part->ops in these two, so that close can wait for it.
 * @return false if the partition is closed; then neither ops nor isr_ops_end may be called */
bool isr_ops_begin(struct isr_partition *part);
void isr_ops_end(struct isr_partition *part);

/* ---- leader.c: the high watermark and the ISR ------------------------------------------------ */
/* Apply a role in which this node leads.
 * @param newer  the leader epoch has changed
 * @locks part->mu held */
void isr_lead(struct isr_partition *part, const struct sti_replication_role *role, bool newer,
              struct isr_deferred *deferred);
/* Discard the state of a leader. @locks part->mu held */
void isr_lead_end(struct isr_partition *part);
/* React to an append or a sync of the local log. @locks part->mu held */
void isr_lead_progress(struct isr_partition *part, struct isr_deferred *deferred);
/* Record the position of a follower.
 * @return STI_OK, STI_E_NOT_LEADER, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH, STI_E_PRECONDITION (not
 * a replica, an old session, an overtaken position, or one that needs validation)
 * @locks part->mu held */
[[nodiscard]] int isr_lead_position(struct isr_partition *part, struct isr_responder *responder,
                                    uint64_t session, const struct isr_position *position,
                                    int64_t log_start, struct isr_deferred *deferred);
/* Return the record of the follower on `node`, or NULL. @locks part->mu held */
struct isr_replica *isr_replica_of(const struct isr_partition *part, int32_t node);
/* Return the end of a follower that counts for the high watermark, or -1. @locks part->mu held */
int64_t isr_confirmed_end(const struct isr_replica *r);
/* Record that a follower's log agrees with this log up to its position. @locks part->mu held */
void isr_lead_matched(struct isr_replica *replica, struct isr_deferred *deferred);
/* Return the lowest log start of the replicas that could be elected or are about to join, or -1.
 * Record it as confirmed: no replica with a lower one may join afterwards. @locks part->mu held */
int64_t isr_lead_confirm_start(struct isr_partition *part);
/* Record that a follower is working on the response that began at `served_us`; 0: on all of them.
 * @locks any */
void isr_note_progress(struct isr_responder *responder, uint64_t served_us);
/* Do the work that was collected under part->mu. @locks none */
void isr_run_deferred(struct isr_partition *part, struct isr_deferred *deferred);
/* The task of isr->tick: check the lag of all watched partitions. */
void isr_tick(struct sti_task *task);

/* ---- slow_follower.c: followers that delay acknowledgements ---------------------------------- */
/* Find or create the gauge of a follower. @locks none */
struct sti_metric *isr_slow_metric(const struct sti_host *host, int32_t follower);
/* Measure the next append of a leader, unless a measurement is running. @locks part->mu held */
void isr_sample_next(struct isr_partition *part);
/* Continue the running measurement after a log end has changed. @locks part->mu held */
void isr_sample_update(struct isr_partition *part);
/* At the end of a window, judge the followers, and report the slow ones. One call runs at a time.
 * @return true while one is reported; the calls must then go on, so that the report can end
 * @locks none */
bool isr_check_speeds(struct isr *isr);

/* ---- leader_fetch.c: responses to followers -------------------------------------------------- */
/* Initialize a responder that is all zero. */
void isr_responder_init(struct isr_responder *responder, struct isr_node *node);
/* Free the memory of a responder. */
void isr_responder_fini(struct isr_responder *responder);
/* The handler of the peer service "replica". */
void isr_handle_request(void *ctx, struct sti_peer_incoming *incoming);
/* Refuse the delayed fetch, and cancel the timer. */
void isr_responder_stop(struct isr_responder *responder);
enum isr_update { ISR_WATERMARK, ISR_RECORDS, ISR_FIRST };
/* Include a replica in the next response. ISR_WATERMARK does not cause a response, ISR_RECORDS
 * does, and ISR_FIRST also makes it the next replica to be served.
 * @param deferred  may be NULL while the responder is building a response
 * @locks part->mu held */
void isr_queue_update(struct isr_replica *replica, enum isr_update what,
                      struct isr_deferred *deferred);
/* Respond to the delayed fetch, on the calling thread if possible. Only isr_run_deferred calls
 * this. */
void isr_responder_flush(struct isr_responder *responder);
/* Return the time between two lag checks. */
static inline uint64_t isr_tick_us(const struct isr *isr)
{
    return (uint64_t)isr->conf->replica_lag_max_ms * 1000u / ISR_LAG_TICKS;
}
/* Remove a replica from the queues of its responder. @locks part->mu held */
void isr_cancel_update(struct isr_replica *replica);

/* ---- follower.c: fetching from leaders ------------------------------------------------------- */
/* Initialize a fetcher that is all zero, or free its memory. */
void isr_fetcher_init(struct isr_fetcher *fetcher, struct isr_node *node);
void isr_fetcher_fini(struct isr_fetcher *fetcher);
/* Move a partition to `fetcher` (NULL: stop following), and queue its position for validation.
 * @param newer  the leader epoch has changed
 * @locks part->mu held */
void isr_follow(struct isr_partition *part, struct isr_fetcher *fetcher, bool newer);
/* Return the live channel of a partition to `leader`, or NULL without a leader.
 * @param newer  the leader epoch has changed
 * @locks part->mu held */
struct isr_fetcher *isr_live_channel(struct isr_partition *part, struct isr_node *leader,
                                     bool newer);
/* Send the position of a follower partition again, for validation. @locks part->mu held */
void isr_revalidate(struct isr_partition *part);
/* Queue the position of a follower partition for sending. @locks part->mu held */
void isr_position_changed(struct isr_partition *part, struct isr_deferred *deferred);
/* Likewise, but a task sends it, so the caller may hold locks. @locks part->mu held */
void isr_position_post(struct isr_partition *part);
/* Send the calls that are due. Only one thread sends at a time, so positions stay in order. */
void isr_fetcher_send(struct isr_fetcher *fetcher);
/* The `state` callback of a fetcher's connection. A new connection starts a new session. */
void isr_fetcher_on_state(void *ctx, struct sti_peer_connection *connection,
                          const struct sti_peer_event *event);
/* Cancel the timers of a fetcher. */
void isr_fetcher_stop(struct isr_fetcher *fetcher);
/* End the current wait for the rate limit, because the limit has changed. */
void isr_fetcher_unthrottle(struct isr_fetcher *fetcher);

/* Charge received bytes to the rate limit.
 * @return the earliest time for the next fetch
 * @locks fetcher->mu held */
uint64_t isr_fetcher_throttle(struct isr_fetcher *fetcher, uint64_t bytes);

/* ---- consumers.c: the slots `can_redirect` and `serve_until` --------------------------------- */
bool isr_can_redirect(struct sti_replication_partition *opaque, int32_t node, int64_t offset);
uint64_t isr_serve_until(struct sti_replication_partition *opaque, uint32_t generation);

/* ---- range_fetch.c: ranges of a leader's log, for verification and refetch ------------------- */
/* The slot `fetch_part`. op->done runs only after STI_OK.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE (the call could not be sent; retry later) */
[[nodiscard]] int isr_fetch_range(struct sti_replication_partition *opaque, int32_t leader,
                                  int32_t leader_epoch, struct sti_replica_part *op);
/* Handle a range request on the leader. */
void isr_range_handle(struct isr *isr, struct sti_peer_incoming *incoming);

/* ---- nodes.c --------------------------------------------------------------------------------- */
/* Return the node with this id; create it if necessary. */
struct isr_node *isr_node(struct isr *isr, int32_t id);
/* Record the addresses, incarnations and liveness of the cluster's nodes. */
void isr_nodes(void *self, const struct sti_replication_node *const *nodes, uint32_t count);
/* The slot `batch_bytes_max`. */
uint64_t isr_batch_bytes_max(void *self);
/* Schedule the task that opens and closes connections, to match addresses and needs. */
void isr_connect(struct isr *isr);
/* Free all nodes, after stop. */
void isr_nodes_free(struct isr *isr);

#endif /* REPLICATION_ISR_H */
