/* internal.h -- what the files of this folder share.
 *
 *     group --- session --- session partition --- queue --- active state --- job
 *
 * A *queue* is the state of one group for one partition. A *session partition* links a session to
 * a queue that it reads. A *job* loads or stores a state, or writes dead letters. A *runner* runs
 * the jobs of one kind in order. All fields and functions belong to the strand of the group, unless
 * they say otherwise.
 */
#ifndef STREAMIT_BROKER_QUEUES_INTERNAL_H
#define STREAMIT_BROKER_QUEUES_INTERNAL_H

#include "broker/groups/groups.h"
#include "broker/queues/queues.h"
#include "broker/queues/records.h"

enum queue_metric {
    QUEUE_DELIVERIES,
    QUEUE_ACCEPTS,
    QUEUE_RELEASES,
    QUEUE_REJECTS,
    QUEUE_EXPIRED_LOCKS,
    QUEUE_DEAD_LETTERS,
    QUEUE_FAILED_RECORDS,
    QUEUE_DROPPED_RECORDS,
    QUEUE_DELETED_RECORDS,
    QUEUE_LIMITED_FETCHES,
    QUEUE_DEAD_LETTERS_WAITING,
    QUEUE_METRICS
};

/* A task that any thread may post at any time. Its object must not be freed while it is posted. */
struct queue_task {
    struct sti_task task;
    _Atomic bool posted;
};

/* A timer that may fire too early. Its task clears due_us, and sets it again if necessary. */
struct queue_timer {
    struct sti_timer timer;
    uint64_t due_us; /* 0: it is not armed */
};

/* The client that has opened a session. It pays for memory and writes, also after the close. */
struct queue_client {
    uint32_t refs, bytes;
    struct pool_account *account; /* of groups->state */
    struct sti_request request;   /* its strings are in `names` */
    char names[];
};

/* A client whose failed deliveries wait for their dead letters in one queue. */
struct queue_payer {
    struct list_node node;
    struct queue_client *client; /* holds a reference */
    uint32_t id;                 /* the `holder` of these records */
    uint32_t records;            /* their number */
};

/* Records that have ended without an accept or a dead letter, and are not logged yet. */
struct queue_loss {
    uint64_t records;
    uint64_t quiet_until_us;
    int64_t offset; /* of the last one, like the next two */
    int32_t partition;
    char topic[STI_TOPIC_NAME_MAX + 1];
};

enum queue_loss_kind { QUEUE_GIVEN_UP, QUEUE_DROPPED, QUEUE_DELETED, QUEUE_LOSS_KINDS };

/* A queue runs at most one job of each runner at a time. */
enum queue_runner_kind { QUEUE_LOADS, QUEUE_WRITES, QUEUE_LETTERS, QUEUE_RUNNERS };

struct queue_runner {
    bool running;
    bool obsolete;         /* the running job is about a state that was unloaded */
    struct list_node node; /* in group->runners, while the group has too many such jobs */
    struct queue_partition *queue;
    uint64_t retry_us; /* no job starts before this time */
    uint32_t failures; /* in a row */
};

/* A queue group on this node. It exists while it has sessions or queues. */
struct queue_group {
    struct broker *broker;
    struct list_node node; /* @locks queues->mu, like the next three */
    struct hash_node by_name;
    uint32_t session_count, last_holder;
    _Atomic bool dropped; /* the next task must unload all queues */
    struct sti_strand strand;
    struct queue_task task;
    struct queue_timer timer;
    struct pool_account *account; /* pays for this struct */
    struct queue_series *series;
    uint64_t secret[2];         /* for queue_hash */
    uint64_t now_us;            /* when the current task began */
    struct group_config config; /* at that time, without its strings */
    char dead_letter_topic[STI_TOPIC_NAME_MAX + 1];
    struct list sessions; /* those that have made a call */
    struct hash_table queues;
    struct {
        uint32_t running;
        struct list waiting; /* of struct queue_runner */
    } runners[QUEUE_RUNNERS];
    uint64_t paced_us; /* when its large writes would have ended at their allowed rate */
    struct queue_loss losses[QUEUE_LOSS_KINDS];
    char name[BROKER_GROUP_NAME_MAX + 1];
};

/* What only a queue with unfinished records or with work in progress needs. */
struct queue_active_state {
    struct queue_records records;
    struct pool_account *records_account; /* pays for their array; holds a reference, or is NULL */
    struct queue_timer timer;
    struct queue_runner runners[QUEUE_RUNNERS];
    uint64_t changes, stored;   /* counts the changes that need a write; those that have one */
    uint64_t shelf_id;          /* see struct group_queue_state; valid while records are shelved */
    struct list pending_acks;   /* of struct queue_pending_ack, the oldest first */
    struct queue_client *payer; /* of the next job; holds a reference */
    struct list letter_payers;  /* of struct queue_payer, the next one first */
    const struct sti_queue_session *reading; /* it waits for a read of this partition; or NULL */
    uint64_t reading_until_us;               /* other sessions do not read before this time */
    /* The failed records below `search_from` were searched for in the log, when that was compacted
     * up to `compacted_end`. */
    int64_t compacted_end, search_from;
    uint32_t dead_reported; /* its part of QUEUE_DEAD_LETTERS_WAITING */
    int load_status;        /* of the last load */
    bool reloads; /* its stored state has dead letters, so it loads even without workers */
    bool dormant; /* a load has failed, and no call has needed the state since then */
    bool failing; /* it counts in queues->failing */
};

enum queue_phase {
    QUEUE_UNLOADED,
    QUEUE_LOADED, /* but not yet compared with the log */
    QUEUE_READY
};

struct queue_partition {
    struct hash_node node;
    struct queue_group *group;
    struct broker_partition *part;           /* holds a reference */
    struct queue_client *client;             /* pays for the memory; holds a reference */
    struct queue_active_state *active_state; /* NULL only in QUEUE_READY and QUEUE_UNLOADED */
    struct queue_task task;
    struct broker_reader reader;
    struct list waiters;        /* session partitions with nothing to deliver, the oldest first */
    int64_t idle_end;           /* records.end while there is no active state */
    int64_t dead;               /* see struct group_queue_state, also for last_epoch */
    uint64_t version, sequence; /* see struct group_queue_store */
    int32_t leader_epoch, last_epoch;
    uint32_t session_part_count;
    uint16_t record_bytes; /* the mean of the last read; it saturates */
    uint8_t phase;         /* enum queue_phase */
    _Atomic bool watching; /* `reader` is linked */
};

/* A partition that a session reads, or in which it still has locks. */
struct queue_session_part {
    struct hash_node by_partition;
    /* In session->ready, session->failed or queue->waiters. In none if it is forgotten, but still
     * has locks. */
    struct list_node node;
    struct sti_queue_session *session;
    struct queue_partition *queue; /* NULL before the first use, and after some errors */
    uint8_t topic_id[16];
    int32_t partition;
};

_Static_assert(sizeof(struct queue_partition) + sizeof(struct queue_session_part) <= 300,
               "an idle partition with one worker must stay small");

/* A partition of a call, while its acknowledgements wait for a load or a write. */
struct queue_pending_ack {
    struct list_node node;
    struct sti_queue_session *session;
    struct sti_queue_row *data;
    struct queue_partition *queue;
    uint64_t change; /* it is done when active_state->stored gets here */
};

struct sti_queue_session {
    struct queue_group *group;
    struct queue_client *client; /* holds a reference */
    uint32_t holder;             /* names it in locks */
    struct list_node node;
    struct hash_table session_parts;
    size_t session_parts_bytes; /* what is charged for its buckets, which never shrink */
    struct list ready;  /* session partitions that may have records or an error, the next first */
    struct list failed; /* session partitions paused by an error or a read without progress */
    uint64_t retry_us;  /* when these are ready again */
    struct queue_task task;
    struct queue_timer timer;
    struct sti_task begin_task, close_task;
    struct sti_queue_call *next_call; /* the caller's thread writes it for begin_task, */
    bool next_fetches;                /* like this */
    bool closed;
    /* For adapt_to_worker: */
    uint64_t locked_us;   /* the time of its last delivery or renewal */
    uint32_t delivered;   /* the records of that delivery */
    uint32_t records_max; /* in one response; UINT32_MAX: no limit */

    struct sti_queue_call *call;            /* NULL between calls; the other fields are about it */
    struct queue_pending_ack *pending_acks; /* one for each partition */
    uint32_t acks_waiting;
    uint64_t acks_due_us, due_us; /* the ends of the waits for writes, and for records */
    bool fetches;
    bool skips;              /* its last read had nothing to deliver */
    bool is_reading;         /* `read` has not ended */
    struct queue_read *read; /* it stays until the next call; or NULL */
};

/* The broker's part of a struct sti_queue_call. */
struct queue_call_state {
    struct sti_queue_session *session; /* NULL once it has its response. @locks calls_mu */
    _Atomic bool cancelled;
};
_Static_assert(sizeof(struct queue_call_state) <= sizeof(((struct sti_queue_call *)NULL)->state),
               "queue_call_state must fit into sti_queue_call.state");

/* What a queue can deliver at one moment. After an error, only the first three fields are valid. */
struct queue_view {
    struct sti_err err;
    int32_t leader_hint, leader_epoch;
    bool opening;   /* the partition is being opened */
    bool limited;   /* the limit on unfinished records holds all records back */
    bool alone;     /* the next record must be alone in its response */
    int64_t offset; /* of the next record */
    uint32_t count; /* at most this many records */
};

static inline struct queue_call_state *queue_call_state(struct sti_queue_call *call)
{
    return (struct queue_call_state *)(void *)call->state;
}

/* The action of a row on failed records, or NULL. */
static inline struct sti_queue_failed *queue_row_failed(const struct sti_queue_row *data)
{
    return STI_HAS(data, failed) ? data->failed : NULL;
}

static inline bool queue_row_acknowledges(const struct sti_queue_row *data)
{
    return data->ack_count > 0 || queue_row_failed(data) != NULL;
}

static inline bool queue_is_draining(const struct queue_group *group)
{
    return atomic_load(&group->broker->state) != BROKER_SERVING;
}

/* ---- support.c */

/* Post a task to the strand. queue_wake does nothing if it is posted already. Any thread. */
void queue_post(struct queue_group *group, struct sti_task *task);
void queue_wake(struct queue_group *group, struct queue_task *task);
/* Make a timer fire at due_us or earlier. BROKER_NEVER has no effect. */
void queue_timer_set(struct queue_group *group, struct queue_timer *timer, uint64_t due_us);
/* Returns false if the task of the timer will still run. */
bool queue_timer_stop(struct queue_group *group, struct queue_timer *timer);
uint64_t queue_hash(const struct queue_group *group, const uint8_t topic_id[16], int32_t partition);
/* Set STI_E_NO_MEMORY, and return it. */
[[nodiscard]] int queue_no_memory(struct sti_err *err);
/* Charge bytes to a client. @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int queue_charge(struct pool_account *account, size_t bytes, struct sti_err *err);
/* Allocate and charge zeroed memory. Any thread.
 * @return NULL with STI_E_RESOURCE_EXHAUSTED or STI_E_NO_MEMORY in `err` */
void *queue_alloc(struct pool_account *account, size_t bytes, struct sti_err *err);
void queue_free(struct pool_account *account, void *memory, size_t bytes);
/* Copy the client of a request, with one reference. Any thread. @return as queue_alloc */
struct queue_client *queue_client_new(struct broker *broker, const struct sti_request *request,
                                      struct sti_err *err);
struct queue_client *queue_client_ref(struct queue_client *client);
void queue_client_unref(struct queue_client *client);

/* ---- metrics.c */

void queue_metrics_init(struct broker_queues *queues);
void queue_metrics_fini(struct broker_queues *queues);
/* Find the series for a new group, and give it up. @locks queues->mu held */
struct queue_series *queue_series_acquire(struct broker_queues *queues, const char *name);
void queue_series_release(struct queue_series *series);
void queue_count(struct queue_group *group, enum queue_metric metric, int64_t amount);
/* Count and log records that end without an accept or a dead letter. `offset` is the last one. */
void queue_report_loss(struct queue_partition *queue, enum queue_loss_kind kind, uint64_t records,
                       int64_t offset);
/* Write the lines about losses that are due. @return the time of the next call, or BROKER_NEVER */
uint64_t queue_log_losses(struct queue_group *group);
/* Log a warning about a queue. */
void queue_warn(const struct queue_partition *queue, const char *event, const char *message);
/* Report why the dead letters of an active queue fail; NULL: they do not. */
void queue_report_letters(struct queue_partition *queue, const struct sti_err *err);

/* ---- payers.c */

/* Give a payer to each record that needs a dead letter. Call it before a session leaves the
 * queue. */
void queue_payers_assign(struct queue_partition *queue);
/* Choose the next payer that is within its quota, and list at most `max` of its dead records.
 * @return NULL with STI_E_THROTTLED or STI_E_NO_MEMORY in `err` */
struct queue_payer *queue_payers_next(struct queue_partition *queue, uint32_t max,
                                      struct buffer *ranges, struct sti_err *err);
/* Note that records of a payer are finished or forgotten. It is freed with its last one. */
void queue_payer_release(struct queue_payer *payer, uint32_t records);

/* ---- state.c */

/* Begin a task of the strand: read the clock and the settings, and follow broker_queues_drop. */
void queue_enter(struct queue_group *group);
/* Make room in an active queue for `added_count` records. If the array grows, `account` pays for
 * all of it. The smallest array is never refused, and a larger one leaves room for members and
 * sessions.
 * @return as queue_charge, STI_E_NO_MEMORY */
[[nodiscard]] int queue_reserve(struct queue_partition *queue, struct pool_account *account,
                                uint64_t added_count, struct sti_err *err);
/* Free the records of an active queue. */
void queue_forget_records(struct queue_partition *queue);
void queue_set_payer(struct queue_active_state *active_state, struct queue_client *client);
/* Note a change of an active queue that must be stored. */
void queue_changed(struct queue_partition *queue);
/* Forget the state and the locks, and fail the waiting acknowledgements.
 * @param view  has their error; NULL: the stored state was replaced */
void queue_unload(struct queue_partition *queue, const struct queue_view *view);
/* Bring an active queue up to date with its partition and the clock, and describe it.
 * @return STI_OK, or an error for the result of a fetch */
[[nodiscard]] int queue_refresh(struct queue_partition *queue, struct queue_view *view);
/* Cut a state in QUEUE_LOADED where the log differs from it, and make it ready.
 * @return false if the leader epochs of the log must be loaded first */
bool queue_compare_with_log(struct queue_partition *queue);
/* Apply pending acknowledgements to their active queue, now or after the load. */
void queue_ack_begin(struct queue_pending_ack *pending);
/* Respond to them with the status in their result, or with the error of a view. */
void queue_ack_end(struct queue_pending_ack *pending);
void queue_ack_fail(struct queue_pending_ack *pending, const struct queue_view *view);

/* ---- compacted.c */

/* Search a log for the offsets of ascending ranges, until the turn is over. It waits for the disk.
 * A record that cannot be read counts as present. @thread executor
 * @param missing  gets a struct group_queue_range for each run of offsets that have no record
 * @return the offset after the last one that was searched for; -1 if the log must be read later */
int64_t queue_find_compacted(struct broker_partition *part, const struct group_queue_range *ranges,
                             uint32_t count, struct buffer *missing);

/* ---- jobs.c */

/* Start the jobs that an active queue needs. @param serves  the partition can be read
 * @return the time of the next retry, or BROKER_NEVER */
uint64_t queue_jobs_start(struct queue_partition *queue, bool serves);
/* Wake a queue that waits for each runner with room. */
void queue_runners_wake(struct queue_group *group);

/* ---- queue.c */

/* Authorize the session's call for a partition, and find or create its queue. It is valid until the
 * task ends. @param topic  "": the ID names it  @return NULL with the error in `view` */
struct queue_partition *queue_get(struct sti_queue_session *session, const char *topic,
                                  const uint8_t topic_id[16], int32_t partition,
                                  struct queue_view *view);
/* Allocate queue->active_state if the queue is idle, and call queue_refresh. Call this before
 * using the records. The state stays at least until the current task ends. */
int queue_activate(struct queue_partition *queue, struct queue_view *view);
/* Load the queue of a partition for its dead letters, unless it is loaded. The session pays. */
void queue_resume(struct sti_queue_session *session, struct broker_partition *part);
/* End the locks of a session partition, and give up its queue, if it has one. */
void queue_detach(struct queue_session_part *session_part);

/* ---- delivery.c */

/* Continue the call of a session, if it has one: wait, read or respond. */
void queue_continue(struct sti_queue_session *session);
/* Free the results of the last call. */
void queue_read_free(struct sti_queue_session *session);

/* ---- queues.c */

/* Give a new session its group and its `holder`. Any thread.
 * @return false, with `err` as queue_alloc */
bool queue_group_join(struct broker *broker, const char *name, struct sti_queue_session *session,
                      struct sti_err *err);
/* Note that a session was freed. */
void queue_group_leave(struct queue_group *group);

#endif /* STREAMIT_BROKER_QUEUES_INTERNAL_H */
