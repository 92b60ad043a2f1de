/* producer.h -- what the files of the producer share. producer.c builds and reports batches,
 * producer_stream.c sends them, and producer_retry.c decides about retries.
 *
 *     send --copy--> open batch --full, or due--> queue --> sent --response--> report
 *                                                  ^          |
 *                                                  +--failed--+
 *
 * Order. The batches of a partition are sent in order, several at a time, over one stream to its
 * leader. When one fails, the server refuses all later ones in flight. The producer waits for all
 * their responses, and then puts the batches to retry at the front of the queue, in order.
 *
 * Lock. Each producer has one mutex. It is released while a batch is finished, a message is written
 * or the user's callback runs. `busy` counts that work, and a close waits for it.
 */
#ifndef CLIENT_PRODUCER_H
#define CLIENT_PRODUCER_H

#include "adaptive_batching.h"
#include "internal.h"
#include "lib/base/produce_window.h"

enum batch_state {
    BATCH_OPEN,      /* accepts records */
    BATCH_FINISHING, /* closed; a thread compresses it and computes its checksum */
    BATCH_READY,     /* in the queue */
    BATCH_SENT,      /* in part->sent, in flight */
    BATCH_FAILED     /* in part->sent; it is retried when the others have their responses */
};

/* A batch. Messages refer to its bytes without a copy, so it is reused only after gRPC has released
 * them (`refs`). */
struct batch {
    struct batch *next;    /* in part->queue, part->sent, producer->spare or producer->ended */
    struct list_node node; /* in producer->unreported */
    struct partition *part;
    uint8_t topic_id[16]; /* of the topic for which its partition was chosen */
    struct sti_batch_builder *builder;
    uint8_t *block; /* lent to the builder, or NULL */
    void **opaques;
    uint32_t count, opaque_capacity;
    uint64_t window_bytes;
    uint64_t first_us;   /* time of the first record's send */
    uint64_t sent_us;    /* time of the first attempt; 0: none yet */
    const uint8_t *data; /* the finished batch */
    size_t len;
    enum batch_state state;
    bool reported; /* already reported, for example at a timeout in flight */
    int finish_status;
    int32_t refused_record; /* see struct sti_delivery */
    uint64_t id;            /* id of the latest request */
    int32_t epoch;          /* producer epoch of `sequence`; -1: no sequence number yet */
    int32_t sequence;       /* of its first record */
    uint32_t ordinal;       /* counts the partition's batches that have a sequence number */
    bool in_doubt;          /* an earlier attempt may have been stored: see producer_in_doubt */
    int64_t acked_end;      /* part->acked_end and part->losses when it was first sent */
    uint32_t losses;
    _Atomic uint32_t refs; /* the producer's reference, and one for each gRPC slice */
    struct sti_err last;   /* error of the latest attempt */
};

/* The broker detects duplicates among this many recent batches of a producer and partition. */
enum { REMEMBERED_BATCHES = 5 };

struct batch_list {
    struct batch *head, *tail;
};

struct partition {
    struct sti_producer_topic *topic;
    int32_t index;
    uint32_t version;       /* the topic's version when `stream` was chosen */
    struct pstream *stream; /* carries the sent batches and the next one */
    struct batch *open;
    struct batch_list queue, sent;
    /* The bytes of the pending batches. */
    struct produce_window in_flight;
    uint32_t pending;  /* sent batches without a response */
    bool offline;      /* the latest lookup found no leader */
    bool fills_blocks; /* its last batch needed most of a block, so the next one gets a block */
    uint64_t load;     /* bytes without a report */
    /* Until its next report, a send waits for the backlog only up to this time; 0: not set yet. */
    uint64_t backlog_due_us;
    /* Retry state. */
    bool failed;      /* nothing is sent until every batch in flight has its response */
    bool backing_off; /* nothing is sent until `retry` has fired */
    bool wait;        /* the retry needs a backoff */
    bool leaderless;  /* the backoff ends when a new leader is found */
    bool elected;     /* the backoff is short; see CLIENT_ELECTION_BACKOFF_DIVISOR */
    bool over_quota;  /* the backoff is throttle time */
    uint32_t retry_after_ms;
    uint32_t failures;  /* consecutive failures */
    bool stuck;         /* the last batch failed, for a reason other than throttling */
    uint64_t since_us;  /* earliest start of the delivery timeout of its batches */
    uint64_t resume_id; /* nothing is sent until all requests up to this id have a response */
    /* Idempotence: see producer_retry.c. */
    int64_t id;             /* producer id; -1: none yet */
    int32_t epoch;          /* producer epoch in this partition */
    int32_t sequence;       /* of the next record */
    uint32_t numbered;      /* batches that have received a sequence number */
    int32_t acked_epoch;    /* the leader epoch that client_topic_leader_acked has got last */
    uint32_t acked_version; /* the topic's version at that time */
    bool gap;               /* the next batch that is not in doubt begins a new epoch */
    bool id_refused;        /* the new epoch needs a new producer id */
    bool lost;              /* the log has lost acknowledged records; not reported yet */
    uint32_t losses;        /* number of reported losses */
    int64_t acked_end;      /* offset after the last acknowledged record */
    struct client_timer retry;
    struct partition *ready_next; /* in the stream's list of partitions that can send */
    bool listed;
    struct list_node linger_node; /* in producer->lingering */
};

struct sti_producer_topic {
    struct sti_producer_topic *next;
    struct sti_producer *producer;
    struct client_topic *topic;
    struct partition **parts; /* the array grows; the partitions do not move */
    int32_t count;
    int32_t usable; /* the first of `parts` that exist; fewer if the topic was created again */
    uint8_t id[16]; /* of the topic with these partitions; zero: not known */
    int32_t sticky; /* the partition for records without a key */
    uint64_t sticky_bytes; /* bytes that the sticky partition has sent in partial batches */
    bool any_offline;      /* one of its partitions is `offline` */
    uint64_t lookup_us;    /* when to look for missing leaders again */
    uint32_t version;      /* the version of `topic` that was last applied */
    _Atomic uint64_t message_bytes_max;
};

/* The batches of one ProduceStream message. */
struct request {
    struct request *next;
    uint64_t id;
    uint64_t since_us; /* when it was sent, or became the oldest request */
    size_t count;
    struct batch *batches[];
};

enum pstream_state {
    PSTREAM_CLOSED,
    PSTREAM_CONNECTING,
    PSTREAM_OPEN,
    PSTREAM_ENDING /* the call was cancelled or has a status; completions are outstanding */
};

/* The stream to one server. It lives as long as the producer, and reopens its call as needed. */
struct pstream {
    struct pstream *next;
    struct sti_producer *producer;
    struct client_conn *conn;
    enum pstream_state state;
    bool has_response; /* the current call has delivered a result */
    uint32_t failures; /* consecutive failures */
    uint64_t not_before_us;
    /* The value of client->elections at the failure. The backoff ends early when that changes. */
    uint32_t elections;
    struct client_timer retry;
    bool backing_off;
    struct client_connect connect;
    grpc_call *call;
    uint32_t ops; /* outstanding completions */
    bool sending, has_status;
    bool receiving; /* a receive operation was started, or the responses have ended */
    /* The poll thread writes only after it has handled the last batch of a response. */
    bool handling_response;
    bool purged; /* the call was cancelled by the user */
    struct client_tag init_tag, send_tag, recv_tag, status_tag, close_tag;
    grpc_byte_buffer *in, *out;
    grpc_metadata metadata[CLIENT_METADATA_MAX];
    grpc_metadata_array initial, trailing;
    grpc_status_code status;
    grpc_slice details;
    uint64_t last_response_us; /* time of the last response */
    uint64_t progress_us;      /* when a batch was last stored */
    uint64_t last_id;
    uint64_t opened_id; /* last_id when the call was opened; the server sees only later ids */
    struct request *requests, *requests_tail; /* requests without a response, ordered by id */
    struct partition *ready, *ready_tail;
    struct sti_err last; /* why the stream last closed */
};

enum { TRANSACTIONAL_ID_MAX = 255 };

/* See producer_transaction.c. */
enum transaction_state {
    TRANSACTION_NONE, /* the producer has no transactional id */
    TRANSACTION_IDLE,
    TRANSACTION_OPEN,
    TRANSACTION_FLUSHING,
    TRANSACTION_DECIDING, /* the commit was sent */
    TRANSACTION_ABORTING,
    TRANSACTION_BROKEN
};

struct transaction {
    char id[TRANSACTIONAL_ID_MAX + 1];
    struct client_coordinator coordinator;
    enum transaction_state state;
    bool calling;          /* a thread is in one of the four functions */
    bool closing;          /* sti_producer_close aborts it */
    bool used;             /* the servers may have a batch or an offset of the current epoch */
    bool in_doubt;         /* an attempt to commit may be stored */
    bool offsets_in_doubt; /* see commit_transaction.in_doubt */
};

struct sti_producer {
    struct sti_client *client;
    struct sti_producer_config config;
    pthread_mutex_t mu;
    pthread_cond_t changed; /* signalled when the window shrinks or `busy` falls */
    uint32_t waiting;       /* threads that wait on `changed` */
    struct sti_producer_topic *topics;
    struct pstream *streams;
    struct batch *spare;
    uint64_t spare_bytes;
    uint64_t block_count;   /* of all batches, including the spare ones */
    uint8_t *spare_block;   /* see block_new */
    struct list unreported; /* batches without a report, the oldest first */
    struct client_timer expiry;
    bool expiry_armed;
    struct client_timer silence; /* checks for servers that do not respond */
    bool silence_armed;
    struct pace pace;
    struct list lingering; /* partitions whose open batch waits for linger_ms or for `pace` */
    struct client_timer linger;
    bool linger_armed;
    /* Batches that failed on another thread; the poll thread reports them. */
    struct batch_list ended;
    struct client_timer ended_timer;
    bool ended_armed;
    uint64_t window_used, window_count;
    uint64_t outstanding; /* batches without a report, open ones included */
    uint32_t flushing;
    uint32_t busy; /* armed timers and work outside the lock; a close waits until it is 0 */
    bool closing;
    bool stopped; /* a failure has stopped the producer; see STI_PRODUCER_STOP_AT_FAILURE */
    struct sti_err stop_err;
    bool idempotent;
    int64_t id; /* producer id for partitions that need a new one; -1: none yet */
    int32_t id_epoch;
    bool id_pending; /* `id_request` is in progress or scheduled */
    struct client_request id_request;
    _Atomic uint64_t id_throttled_us;
    struct client_timer id_timer;
    bool moved; /* a partition has moved to another stream, which must be pumped */
    struct transaction transaction; /* with one, `id` and `id_epoch` are those of all partitions */
};

static inline bool producer_is_transactional(const struct sti_producer *producer)
{
    return producer->config.transactional_id != NULL;
}

/* Append a batch to a list. */
void batch_list_push(struct batch_list *list, struct batch *b);
/* Remove a batch from a list. Returns false if it is not in the list. */
bool batch_list_remove(struct batch_list *list, struct batch *b);

/* ---- producer.c; producer->mu is held unless a comment says otherwise ------------------------ */

/* Compress a batch and compute its checksum. The result is in b->finish_status.
 * @locks none */
void producer_batch_finish(struct batch *b);
/* Return a slice of the batch's records, without the header, that keeps the batch alive.
 * @locks none */
grpc_slice producer_batch_slice(struct batch *b);
/* Make the delivery report of a batch. Releases the lock meanwhile.
 * @thread poll thread */
void producer_batch_report(struct batch *b, const Streamit__V1__ProduceResult *result,
                           const struct sti_err *err);
/* Report a batch, unless it was reported before, and release it. On the poll thread this happens at
 * once, and the lock is released meanwhile; otherwise it is scheduled. The batch must be in no list
 * of its partition.
 * @param result, err  exactly one of them is NULL */
void producer_batch_end(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct sti_err *err);
/* Remove and return the open batch of a partition, or NULL. */
struct batch *producer_open_take(struct partition *part);
/* Remove and return the next batch to send. producer_has_sendable must be true. */
struct batch *producer_take(struct partition *part);
/* Like producer_kick for all partitions. Those of one server share a message. */
void producer_kick_all(struct sti_producer *producer);
/* Send all batches now, and wait until each has its report. Releases the lock meanwhile. */
void producer_flush(struct sti_producer *producer, uint64_t due_us);
/* Fail all batches that are not in flight, with `err`, or STI_E_CANCELLED if it is NULL. */
void producer_fail_queued(struct sti_producer *producer, const struct sti_err *err);
/* Return true if the partition has a batch that is due to be sent. */
bool producer_has_sendable(struct partition *part);
/* Return the time until which a send waits before it begins another batch of `batch_bytes`, or 0 if
 * the partition has no backlog. */
uint64_t producer_backlog_due_us(const struct partition *part, uint64_t batch_bytes);
/* Start a timer and increment `busy`. Its callback must end with producer_busy_end. */
void producer_timer_start(struct sti_producer *producer, struct client_timer *timer,
                          uint64_t due_us);
/* Decrement `busy` and release the lock. A close may then free the producer. */
void producer_busy_end(struct sti_producer *producer);

/* ---- producer_topic.c ------------------------------------------------------------------------ */

/* Apply the latest metadata of the topic. If memory runs out, the next send tries again.
 * @locks producer->mu held */
void producer_topic_update(struct sti_producer_topic *topic);
/* Free a handle and its partitions. NULL is allowed. */
void producer_topic_free(struct sti_producer_topic *topic);

/* ---- producer_transaction.c ------------------------------------------------------------------ */

/* Convert the failure of a record or of offsets to the error of their transaction. */
struct sti_err producer_transaction_failure(const struct sti_err *cause);
/* Stop the producer, and try to abort its transaction.
 * @locks none */
void producer_transaction_close(struct sti_producer *producer, uint32_t timeout_ms);

/* ---- partitioner.c; producer->mu is held ----------------------------------------------------- */

/* Choose the partition of a record.
 * @param wanted  a partition, or STI_PARTITION_ANY
 * @return the partition, or STI_E_UNKNOWN_PARTITION */
[[nodiscard]] int producer_choose_partition(const struct sti_producer_topic *topic, int32_t wanted,
                                            const struct sti_producer_record *record,
                                            struct sti_err *err);
/* Move records without a key to the least loaded of the next partitions that have a leader. */
void producer_sticky_move(struct sti_producer_topic *topic);
/* Count `bytes` that a partition has sent, and call producer_sticky_move after enough bytes. Moving
 * after every batch would keep a slow producer's batches small. */
void producer_sticky_advance(struct partition *part, uint64_t bytes);

/* ---- producer_stream.c; producer->mu is held, and may be released meanwhile ------------------ */

/* Send the batches of a partition that may be sent now. */
void producer_kick(struct partition *part);
/* The two halves of producer_kick, so that several partitions share a message. The first keeps the
 * lock, and returns the stream for which the partition now waits, or NULL. */
struct pstream *producer_enlist(struct partition *part);
void producer_pump(struct sti_producer *producer);
/* Return true if a request has no response yet. Keeps the lock. */
bool producer_in_flight(const struct sti_producer *producer);
/* Arm the timer that checks for servers that do not respond. */
void producer_silence_watch(struct sti_producer *producer);
/* Cancel a stream that has requests in flight. Their outcome is unknown. */
void producer_stream_cancel(struct pstream *s);
/* Cancel the requests in flight on all streams. Their outcome is unknown; they are not retried. */
void producer_streams_cancel(struct sti_producer *producer);
/* Close the idle streams gracefully, and wait until all are closed. */
void producer_streams_close(struct sti_producer *producer);
/* Free the streams, which must be closed. */
void producer_streams_free(struct sti_producer *producer);

/* ---- producer_retry.c; producer->mu is held, and released for reports ------------------------ */

/* The `parse` of producer->id_request: it sets the producer's id and epoch.
 * @locks none */
int producer_id_parse(struct client_request *req);
/* Initialize the sequence state of a new partition. */
void producer_partition_init(struct partition *part);
/* Return true if an earlier attempt of the batch may have been stored. */
bool producer_in_doubt(const struct batch *b);
/* Return true if the partition's next batch can get a sequence number now. Otherwise the partition
 * is kicked when it can. */
bool producer_can_assign_sequence(struct partition *part);
/* Give a batch a sequence number before it is sent, unless it has one in the current epoch. */
void producer_assign_sequence(struct batch *b);
/* Check a stored batch for signs that the log has lost records. Returns sti_delivery.lost_end. */
int64_t producer_lost_end(struct batch *b, const Streamit__V1__ProduceResult *result);
/* Handle the result of a batch in flight. If `result` is NULL, `lost` says why there is none. */
void producer_on_result(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct client_failure *lost);
/* Continue a partition after one of its batches has left flight. */
void producer_resume(struct partition *part);
/* Make the delivery timeout of the partition's batches start no earlier than `since_us`. */
void producer_restart_timeout(struct partition *part, uint64_t since_us);
/* Return the time at which the delivery timeout of a batch ends. */
uint64_t producer_batch_due_us(const struct batch *b);
/* Schedule a check of the delivery timeouts at `due_us`, unless one is already scheduled. */
void producer_expiry_arm(struct sti_producer *producer, uint64_t due_us);
/* The callback of producer->expiry: it fails the batches that have timed out.
 * @locks none */
void producer_expiry_fire(struct client_timer *timer, bool cancelled);

#endif /* CLIENT_PRODUCER_H */
