/* isr.h -- replication_isr inside: partitions, the nodes that they are shared with, and who does
 * what. See README.md.
 *
 * Locks, in order: partition->mu > fetch->mu, serve->mu > isr->mu. None is held across an
 * operation of the broker, a call of the peer plugin, or a callback.
 */
#ifndef REPLICATION_ISR_H
#define REPLICATION_ISR_H

#include <pthread.h>
#include <stdatomic.h>
#include <sys/param.h>

#include "lib/base/cursor.h"
#include "lib/base/list.h"
#include "streamit/peer.h"
#include "streamit/replication.h"
#include "wire.h"

enum {
    ISR_LAG_TICKS = 8, /* so often a lag is looked at before it is too long */
    /* Of an answer, beside records. */
    ISR_HEADROOM = 4096 + ISR_ROWS_MAX * sizeof(struct isr_row)
};

struct isr_conf {
    int64_t fetch_bytes, fetch_partition_bytes, fetch_wait_ms, replica_lag_max_ms;
    int64_t catch_up_bytes_per_second;
};

/* Move a node, which may be in any list or in none, to the end of `list`. */
static inline void isr_move_to(struct list *list, struct list_node *node)
{
    list_remove(node);
    list_push_back(list, node);
}

/* ---- partitions */

/* Another replica of a partition that this node leads, as far as it is known. Lives as long as the
 * partition. All under partition->mu, except `link`. */
struct isr_replica {
    struct isr_replica *next;
    struct isr_partition *part;
    struct isr_node *node;
    struct isr_responder *responder; /* where it states its position */
    bool is_replica;                 /* it still is one */
    bool in_isr, in_next;            /* in_next: with a pending change */
    bool matched;                    /* its position has been found to be one of this log */
    bool wants_records;              /* for records from written_end on */
    bool validate;
    bool almost_in_sync; /* outside the ISR, and reaches this log's end in no time: it is to join */
    bool lost;           /* it has lost records below the high watermark, and leaves the ISR */
    uint8_t ticks;       /* how long `behind` has stood */
    uint32_t request_id;
    int32_t last_epoch;
    uint64_t session;       /* in which it has stated what is here */
    int32_t reported_epoch; /* partition epoch in which it has stated its position; */
    int32_t out_since;      /* and the one in which it was found to be out of the ISR */
    uint64_t
        next_incarnation; /* incarnation that a pending change names, also when it is repeated: the
                              node may have come back with an empty disk */
    int64_t written_end, synced_end;
    int64_t lag_target;    /* an end that this log had, and that it has yet to reach; -1: none */
    struct list_node link; /* serve->mu: there is something to tell it, */
    bool urgent;           /* and that at once */
};

/* A change of the ISR that was proposed. */
struct isr_change;

struct isr_partition {
    struct isr *isr;
    const struct sti_replication_ops *ops;
    void *ctx;
    atomic_uint refs;
    atomic_uint calls; /* of ops, under way */
    atomic_bool closed;
    struct isr_partition *chain; /* isr->mu: of the table */
    struct list_node watch;      /* isr->mu: looked at with each tick */
    uint8_t topic_id[16];
    int32_t index;

    pthread_mutex_t mu;
    /* The role. */
    bool leads, durable;
    uint32_t generation;
    int32_t leader_epoch, partition_epoch, min_insync;
    int64_t written_end, synced_end; /* a follower's written_end goes with its last_epoch */
    int64_t log_start, high_watermark;
    uint32_t early_generation; /* ends that were told before their generation was */
    int64_t early_written, early_synced;

    /* Where this node leads. */
    struct isr_replica *replicas;
    uint32_t isr_count, next_count; /* next_count: 0, or a change is pending */
    bool under_replicated;          /* counted as such */
    bool watched;                   /* is one of isr->watched */
    struct isr_change *change;      /* that is being proposed */
    bool refused;                   /* a change was: wait for the next tick */
    bool watermark_reported;        /* the high watermark, in this generation */
    int64_t takeover_end;           /* of the log when this leader epoch began */

    /* Where it follows. */
    struct isr_fetcher *fetcher; /* NULL: it follows nobody */
    int32_t last_epoch;
    uint32_t request_id;
    uint64_t session;        /* in which the position was stated */
    bool validate;           /* it has to be checked */
    bool requested;          /* records from written_end on, and no answer yet */
    bool busy;               /* its log is being changed: an append or a truncation */
    bool stopped;            /* its log has acknowledged records that the leader's has not */
    struct list_node member; /* from->mu: what follows that node */
    struct list_node link;   /* from->mu: changed, or waits for the next try */
    char topic[];
};

/* What is to be done when partition->mu is free again. */
struct isr_deferred {
    struct isr_change *change;       /* propose it */
    struct isr_responder *responder; /* answer these followers, a chain */
    struct isr_fetcher *fetcher;     /* state the position */
    bool watermark;                  /* tell it */
    uint32_t generation;
    int32_t replicas, synced;
    int64_t offset;
};

/* ---- nodes */

/* Partitions that keep up are fetched over one connection, and those that catch up over another,
 * so that old data does not delay acknowledgements. */
enum isr_lane { ISR_LIVE = 0, ISR_CATCH_UP = 1, ISR_LANES = 2 };

/* A call to a leader. */
struct isr_call {
    struct sti_peer_call call; /* first */
    struct isr_fetcher *fetcher;
    bool in_flight; /* under way */
    uint64_t session;
    struct isr_head head; /* and behind it the positions: one piece */
    struct isr_position rows[ISR_ROWS_MAX];
};

/* This node as a follower of another one. */
struct isr_fetcher {
    struct isr_node *node;
    pthread_mutex_t mu;
    struct sti_peer_connection *connection; /* NULL: not dialed */
    char *dialed;                           /* its address: isr->connect */
    bool needed;                            /* partitions follow the node, or have */
    bool closing;                           /* the connection is to end, or about to */
    bool connected, ready;                  /* ready: and the session goes on */
    bool timed_out;                         /* a call has timed out */
    bool sending, send_posted;
    bool processing; /* an answer with records: positions wait for its end, and leave together */
    uint32_t range_calls; /* threads that make a call of range_fetch.c */
    uint64_t due_us;      /* ISR_CATCH_UP: no fetch before */
    uint64_t session;
    struct list members, changed, retry;
    struct isr_call records, state;
    struct sti_task send_task;
    struct sti_timer throttle_timer, retry_timer;
    bool throttle_armed, retry_armed;
    uint64_t retry_us, retried_us;
};

/* This node as a leader of another one. */
struct isr_responder {
    struct isr_node *node;
    pthread_mutex_t mu;
    _Atomic uint64_t session;          /* changes with each that a follower begins, */
    uint64_t number;                   /* which it calls so */
    uint64_t incarnation;              /* of its process */
    struct list updates, watermarks;   /* watermarks: can wait for an answer that leaves anyway */
    struct sti_peer_incoming *waiting; /* a fetch, until deadline_us at the latest */
    uint64_t deadline_us;
    bool responding, posted, armed;
    bool offloaded;                      /* the answer goes on in `task` */
    struct isr_responder *deferred_next; /* with `posted`: of struct isr_deferred */
    struct isr_response *response;
    struct sti_task task;
    struct sti_timer timer;
};

/* Another node. Lives as long as the instance. */
struct isr_node {
    struct isr *isr;
    struct isr_node *next;
    int32_t id;
    char *address;                /* isr->mu; NULL: none */
    _Atomic uint64_t incarnation; /* as the cluster has it */
    atomic_bool up;
    struct isr_fetcher fetcher[ISR_LANES];
    struct isr_responder responder[ISR_LANES];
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
    uint64_t response_bytes_max,
        fetch_bytes; /* of records in an answer: what fits, what is wanted */
    struct isr_metrics metrics;
    _Atomic int64_t throttle; /* as the cluster says; 0: catch_up_bytes_per_second counts */
    atomic_bool stopping;
    atomic_uint tasks;   /* posted, and timers that are armed */
    atomic_uint stopped; /* partitions that are */

    pthread_mutex_t mu;
    pthread_cond_t changed;
    struct isr_partition **table;
    size_t table_size, table_count;
    struct isr_node *_Atomic nodes;
    struct list watched;
    struct sti_timer tick;
    bool tick_armed;
    struct sti_task connect;
    bool connecting, connect_again;
};

/* ---- plugin.c: tasks that a stop waits for ---- */
void isr_post(struct isr *isr, struct sti_task *task);
void isr_arm(struct isr *isr, struct sti_timer *timer, uint64_t due_us);
/* @return false: it is about to run */
bool isr_cancel(struct isr *isr, struct sti_timer *timer);
/* The last of each task. */
void isr_task_ended(struct isr *isr);

/* ---- partition.c ---- */
int isr_open(void *self, const struct sti_replication_open *args,
             struct sti_replication_partition **out, struct sti_err *err);
void isr_role(struct sti_replication_partition *opaque, const struct sti_replication_role *role);
void isr_progress(struct sti_replication_partition *opaque, uint32_t generation,
                  int64_t written_end, int64_t synced_end);
void isr_close(struct sti_replication_partition *opaque);
/* With a reference. NULL: there is none. */
struct isr_partition *isr_find(struct isr *isr, const uint8_t topic_id[16], int32_t index);
void isr_unref(struct isr_partition *part);
/* True if `node` is one of the `count` node ids. */
bool isr_contains(const int32_t *nodes, uint32_t count, int32_t node);
/* Before and after each call of part->ops. @return false: it is closed, and there must be none */
bool isr_ops_begin(struct isr_partition *part);
void isr_ops_end(struct isr_partition *part);

/* ---- leader.c: positions, the high watermark, changes of the ISR ---- */
/* All of them: @locks part->mu held, and isr_after when it is free again */
void isr_lead(struct isr_partition *part, const struct sti_replication_role *role, bool newer,
              struct isr_deferred *deferred);
void isr_lead_end(struct isr_partition *part);
/* This log has grown or was synced. */
void isr_lead_progress(struct isr_partition *part, struct isr_deferred *deferred);
/* A follower states a position. @return STI_OK, or why it is refused */
int isr_lead_position(struct isr_partition *part, struct isr_responder *responder, uint64_t session,
                      const struct isr_position *position, struct isr_deferred *deferred);
/* Its position has been found to be one of this log. */
void isr_lead_matched(struct isr_replica *replica, struct isr_deferred *deferred);
void isr_run_deferred(struct isr_partition *part, struct isr_deferred *deferred);
void isr_tick(struct sti_task *task);

/* ---- leader_fetch.c: answers to followers ---- */
/* @return false: no memory */
bool isr_responder_init(struct isr_responder *responder, struct isr_node *node);
void isr_responder_fini(struct isr_responder *responder);
void isr_handle_request(void *ctx, struct sti_peer_incoming *incoming);
void isr_responder_stop(struct isr_responder *responder);
enum isr_update { ISR_WATERMARK, ISR_RECORDS, ISR_FIRST };
/* There is something to tell a replica. @param after  may be NULL if its fetch is being answered
 * @locks part->mu held */
void isr_queue_update(struct isr_replica *replica, enum isr_update what,
                      struct isr_deferred *deferred);
/* Answer the fetch of a follower: what isr_queue_update asks for. */
void isr_responder_flush(struct isr_responder *responder);
void isr_cancel_update(struct isr_replica *replica);

/* ---- follower.c: what follows other nodes ---- */
void isr_fetcher_init(struct isr_fetcher *fetcher, struct isr_node *node);
void isr_fetcher_fini(struct isr_fetcher *fetcher);
/* The partition follows a node, NULL: none, and is to state its position again.
 * @param newer  in a new leader epoch @locks part->mu held */
void isr_follow(struct isr_partition *part, struct isr_fetcher *fetcher, bool newer);
/* Its position has changed. @locks part->mu held */
void isr_position_changed(struct isr_partition *part, struct isr_deferred *deferred);
/* Send what may leave. One thread at a time does it, so that positions arrive in their order. */
void isr_fetcher_send(struct isr_fetcher *fetcher);
void isr_fetcher_on_state(void *ctx, struct sti_peer_connection *connection,
                          const struct sti_peer_event *event);
void isr_fetcher_stop(struct isr_fetcher *fetcher);
/* There is another rate: the wait that the last one asked for is over. */
void isr_fetcher_unthrottle(struct isr_fetcher *fetcher);

/* Records have come. @return when the next ones may be asked for, if the rate is limited. @locks
 * fetch->mu held */
uint64_t isr_fetcher_throttle(struct isr_fetcher *fetcher, uint64_t bytes);

/* ---- range_fetch.c: parts of a leader's log, for replicas that compare their own or repair it
 * ---- */
int isr_fetch_range(struct sti_replication_partition *opaque, int32_t leader, int32_t leader_epoch,
                    struct sti_replica_part *op);
void isr_range_handle(struct isr *isr, struct sti_peer_incoming *incoming);

/* ---- nodes.c ---- */
/* Find a node, or make one. NULL: no memory. */
struct isr_node *isr_node(struct isr *isr, int32_t id);
void isr_nodes(void *self, const struct sti_replication_node *const *nodes, uint32_t count);
/* Connections are to be made, or to be ended. */
void isr_connect(struct isr *isr);
void isr_nodes_free(struct isr *isr);

#endif /* REPLICATION_ISR_H */
