/* producer.h -- what the parts of the producer share: producer.c, where records become batches and
 * batches are reported; producer_stream.c, where batches travel; producer_retry.c, where it is
 * decided what goes again.
 *
 *     send --copy--> open batch --full, or due--> queue --> sent --answer--> report
 *                                                  ^          |
 *                                                  +--failed--+
 *
 * Order. The batches of a partition are sent in order, several at a time, over one stream of its
 * leader. When one fails, the server refuses all later ones that were under way; the producer waits
 * until each has its answer, puts those that go again in front of the queue in their order, and
 * continues from there.
 *
 * Lock. One mutex a producer; dropped while batches are finished, gRPC is called with messages, and
 * the user's callback runs. `busy` counts who works without it: a close waits for them.
 */
#ifndef CLIENT_PRODUCER_H
#define CLIENT_PRODUCER_H

#include "internal.h"

enum batch_state {
    BATCH_OPEN,      /* takes records */
    BATCH_FINISHING, /* closed, in the queue; a thread computes its checksum */
    BATCH_READY,     /* in the queue */
    BATCH_SENT,      /* among the partition's sent ones, under way */
    BATCH_FAILED     /* the same, answered: it goes again when the others have their answers */
};

/* A batch owns its builder; a message refers to the builder's bytes without a copy, so a batch is
 * used again only after gRPC has let them go (`refs`). */
struct batch {
    struct batch *next;    /* in the queue, among the sent, spare or ended ones */
    struct list_node node; /* among all that have no report */
    struct partition *part;
    struct sti_batch_builder *builder;
    void **opaques;
    uint32_t count, opaque_capacity;
    uint64_t window_bytes;
    uint64_t first_us;   /* the first record's send */
    uint64_t sent_us;    /* the first attempt; 0: none yet */
    const uint8_t *data; /* finished */
    size_t len;
    enum batch_state state;
    bool reported; /* timed out while it was under way: its answer changes nothing */
    int finish_status;
    uint64_t id;       /* of the latest request */
    int32_t epoch;     /* in which it has its number; -1: it has none */
    int32_t sequence;  /* of its first record */
    uint32_t ordinal;  /* among the partition's numbered batches */
    bool in_doubt;     /* an earlier attempt may have been stored: see producer_in_doubt */
    int64_t acked_end; /* part->acked_end and part->losses when it was first sent */
    uint32_t losses;
    _Atomic uint32_t refs; /* owner, and the slices of messages */
    struct sti_err last;   /* of the latest attempt */
};

/* The broker remembers this number of batches of a producer and partition, and recognises only
 * those. */
enum { REMEMBERED_BATCHES = 5 };

struct batch_list {
    struct batch *head, *tail;
};

struct partition {
    struct sti_producer_topic *topic;
    int32_t index;
    uint32_t version;       /* of the topic, when `stream` was chosen */
    struct pstream *stream; /* where the sent ones are, and the next one goes */
    struct batch *open;
    struct batch_list queue, sent;
    uint32_t pending; /* sent ones without an answer */
    uint64_t load;    /* bytes without a report */
    /* After a failure. */
    bool failed;      /* nothing is sent until all that is under way has its answer */
    bool backing_off; /* nor until `retry` has fired */
    bool wait;        /* the failure asks for a pause */
    bool leaderless;  /* which ends when there is a new leader */
    bool elected;     /* and which is short: the leader may not have heard of its election */
    uint32_t retry_after_ms;
    uint32_t failures;  /* in a row */
    bool stuck;         /* the last batch failed, and not only for a quota */
    uint64_t since_us;  /* the delivery timeout of no batch begins earlier */
    uint64_t resume_id; /* nor until the stream's answered id has come so far */
    /* Idempotence: see producer_retry.c. */
    int64_t id;        /* -1: none yet */
    int32_t epoch;     /* of the id, in this partition */
    int32_t sequence;  /* of the next record */
    uint32_t numbered; /* batches so far */
    bool gap;          /* the next batch that is not in doubt begins a new epoch */
    bool lost;         /* the log has lost acknowledged records, and nobody was told */
    uint32_t losses;   /* that were reported */
    int64_t acked_end; /* behind the last acknowledged record */
    struct cl_timer retry;
    struct partition *ready_next; /* among those with something to send on a stream */
    bool listed;
    struct list_node linger_node; /* among those whose open batch waits for more */
};

struct sti_producer_topic {
    struct sti_producer_topic *next;
    struct sti_producer *producer;
    struct cl_topic *topic;
    struct partition **parts; /* grows; entries stay where they are */
    int32_t count;
    int32_t sticky;        /* where keyless records go */
    uint64_t sticky_bytes; /* that left it in batches that were not full */
    uint32_t version;      /* of what was heard of the topic */
    _Atomic uint64_t message_bytes_max;
};

/* Rows that travel together. */
struct request {
    struct request *next;
    uint64_t id;
    uint64_t since_us; /* it was sent, or became the oldest one */
    size_t count;
    struct batch *rows[];
};

enum pstream_state {
    PSTREAM_CLOSED,
    PSTREAM_CONNECTING,
    PSTREAM_OPEN,
    PSTREAM_ENDING /* the call was cancelled or has a status; completions are outstanding */
};

/* The stream to one server. Lives as long as the producer; its call comes and goes. */
struct pstream {
    struct pstream *next;
    struct sti_producer *producer;
    struct cl_conn *conn;
    enum pstream_state state;
    uint32_t failures; /* in a row */
    uint64_t not_before_us;
    uint32_t elections; /* that the client had heard of when it failed: not_before_us ends with the
                           next one */
    struct cl_timer retry;
    bool backing_off;
    struct cl_connect connect;
    grpc_call *call;
    uint32_t ops; /* completions outstanding */
    bool sending, has_status;
    bool purged; /* the call was cancelled by the user */
    struct cl_tag init_tag, send_tag, recv_tag, status_tag, close_tag;
    grpc_byte_buffer *in, *out;
    grpc_metadata metadata[CL_METADATA_MAX];
    grpc_metadata_array initial, trailing;
    grpc_status_code status;
    grpc_slice details;
    uint64_t last_response_us; /* when the last answer came */
    uint64_t progress_us;      /* when a batch was stored */
    uint64_t last_id;
    uint64_t opened_id; /* last_id when the call was made: the server knows of none up to it */
    struct request *requests, *requests_tail; /* without answer, by id */
    struct partition *ready, *ready_tail;
    struct sti_err last; /* why it was closed the latest time */
};

struct sti_producer {
    struct sti_client *client;
    struct sti_producer_config config;
    pthread_mutex_t mu;
    pthread_cond_t changed; /* the window has room, or less is under way */
    uint32_t waiting;       /* for it */
    struct sti_producer_topic *topics;
    struct pstream *streams;
    struct batch *spare;
    uint64_t spare_bytes;
    struct list unreported; /* without a report */
    struct cl_timer expiry;
    bool expiry_armed;
    struct cl_timer silence; /* looks for servers that do not answer */
    bool silence_armed;
    struct list lingering;
    struct cl_timer linger;
    bool linger_armed;
    struct batch_list ended; /* failed off the poll thread, to be reported on it */
    struct cl_timer ended_timer;
    bool ended_armed;
    uint64_t window_used, window_count;
    uint64_t outstanding; /* batches without a report, open ones included */
    uint32_t flushing;
    uint32_t
        busy; /* alarms that have not fired, and work without the lock: a close waits for them */
    bool closing;
    bool stopped; /* at a failure, see STI_PRODUCER_STOP_AT_FAILURE: nothing more is sent */
    struct sti_err stop_err;
    bool idempotent;
    int64_t id; /* for partitions that need one; -1: none yet */
    int32_t id_epoch;
    bool id_pending; /* `id_request` is under way, or will be as soon as the alarm fires */
    struct cl_request id_request;
    struct cl_timer id_timer;
    bool moved; /* a partition has gone to another stream, which must look at it */
};

void batch_list_push(struct batch_list *list, struct batch *b);
/* Take one out, wherever it stands. @return false: it is not there */
bool batch_list_remove(struct batch_list *list, struct batch *b);

/* producer.c. @locks producer->mu held, all; dropped meanwhile where it says so */

/* Checksum and compression. @locks none */
void producer_batch_finish(struct batch *b);
/* A slice that refers to the batch's records, behind its header, and keeps it alive. */
grpc_slice producer_batch_slice(struct batch *b);
/* Make the report of a batch, with the lock dropped meanwhile. @thread poll thread */
void producer_batch_report(struct batch *b, const Streamit__V1__ProduceResult *result,
                           const struct sti_err *err);
/* Report a batch and forget it; on the poll thread at once, with the lock dropped meanwhile, else
 * soon. The batch is in no list of its partition. A batch that was reported before is freed.
 * @param result  NULL with a failure   @param err  NULL with success */
void producer_batch_end(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct sti_err *err);
/* Take the open batch out of its partition; NULL: there is none. */
struct batch *producer_open_take(struct partition *part);
/* The next batch that may go now, out of queue or open; NULL: none. */
struct batch *producer_take(struct partition *part);
/* Have all partitions send what they can. */
void producer_kick_all(struct sti_producer *producer);
/* Report all that is not under way as failed. */
void producer_fail_queued(struct sti_producer *producer, const struct sti_err *err);
/* Would producer_take give one? Arms the linger alarm where that is what it waits for. */
bool producer_has_sendable(struct partition *part);
/* Start an alarm, which a close then waits for; its `fire` ends with producer_busy_end. */
void producer_timer_start(struct sti_producer *producer, struct cl_timer *timer, uint64_t due_us);
/* One that was busy is no longer: the last thing it does. The lock is released. */
void producer_busy_end(struct sti_producer *producer);

/* partitioner.c. @locks producer->mu held, both */

/* The partition of a record. @param wanted  that, or STI_PARTITION_ANY
 * @return it, or STI_E_UNKNOWN_PARTITION */
int producer_choose_partition(const struct sti_producer_topic *topic, int32_t wanted,
                              const struct sti_producer_record *record, struct sti_err *err);
/* A batch of `bytes` leaves the partition: once it has had its share, keyless records go to another
 * one, of the next few the one that waits for least. Moving on with each batch would make the
 * batches of a slow producer as small as they can be. */
void producer_sticky_advance(struct partition *part, uint64_t bytes);

/* producer_stream.c. @locks producer->mu held, dropped meanwhile */

/* Have a partition send what it can. */
void producer_kick(struct partition *part);
/* While records are without a report, look for servers that do not answer. */
void producer_silence_watch(struct sti_producer *producer);
/* End a stream on which an answer is missing: what is under way on it is lost. */
void producer_stream_cancel(struct pstream *s);
/* What is under way ends soon, with an unknown outcome, and is not sent again. */
void producer_streams_cancel(struct sti_producer *producer);
/* End idle streams in order; returns when all are closed. */
void producer_streams_close(struct sti_producer *producer);
void producer_streams_free(struct sti_producer *producer);

/* producer_retry.c. @locks producer->mu held, dropped meanwhile where a batch is reported */

void producer_partition_init(struct partition *part);
/* May an earlier attempt have been stored? */
bool producer_in_doubt(const struct batch *b);
/* Can the partition's next batch have its number now? If not, the partition is kicked when it can.
 */
bool producer_can_assign_sequence(struct partition *part);
/* Number a batch that is about to be sent, unless it keeps its number. */
void producer_assign_sequence(struct batch *b);
/* A batch is stored. @return -1, or acknowledged records before this offset are lost: told once */
int64_t producer_lost_end(struct batch *b, const Streamit__V1__ProduceResult *result);
/* A batch that was under way has its answer. `result` NULL: `lost` says why there is none. */
void producer_on_result(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct cl_failure *lost);
/* Less of a partition is under way: it may go on. */
void producer_resume(struct partition *part);
/* The delivery timeout of what the partition has begins at this time, or later. */
void producer_restart_timeout(struct partition *part, uint64_t since_us);
/* When the delivery timeout of a batch is over. */
uint64_t producer_batch_due_us(const struct batch *b);
/* Look for batches whose delivery timeout has passed, at that time or sooner. */
void producer_expiry_arm(struct sti_producer *producer, uint64_t due_us);
void producer_expiry_fire(struct cl_timer *timer, bool cancelled);

#endif /* CLIENT_PRODUCER_H */
