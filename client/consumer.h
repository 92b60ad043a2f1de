/* consumer.h -- what the files of the consumer share. consumer_stream.c receives batches, and
 * consumer.c returns their records to the application. For groups, see member.h.
 *
 *     FetchStream (poll thread) -> message -> chunks queued by partition -> sti_consumer_poll:
 *     checksum, decode, return
 *
 * A stream carries partitions of one leader, as many as fit into a call. A seek, a pause or a retry
 * cancels its call and opens a new one at the current offsets. Chunks stay in gRPC's buffers until
 * they are returned; the poll thread reads only the batch headers.
 *
 * Lock. Each consumer has one mutex. Fields marked "caller only" belong to the thread that calls
 * sti_consumer_poll, and need no lock.
 */
#ifndef CLIENT_CONSUMER_H
#define CLIENT_CONSUMER_H

#include "assignment.h"
#include "internal.h"

/* The most partitions in a fetch or a commit. With the longest topic names, such a request still
 * has less than the 1 MiB that a server accepts. */
enum { CALL_PARTITIONS_MAX = 2048 };

/* A FetchResponse as received. It lives as long as one of its chunks. consumer->mu protects `refs`.
 */
struct message {
    grpc_byte_buffer *buffer;
    uint32_t refs;
};

/* An entry in a partition's queue: a chunk of batches, an error, or a marker for missing
 * records. */
struct ready {
    struct ready *next;
    struct reader *reader;        /* NULL: the partition was unassigned or repositioned meanwhile */
    struct message *message;      /* NULL for an error or a marker */
    struct client_cursor batches; /* the batches that have not been opened */
    bool opened;                  /* a batch of this chunk was opened */
    int64_t high_watermark;
    uint64_t buffered_bytes; /* bytes that count against prefetch_bytes */
    bool diverging;          /* marker: the log differs from what was read, from `offset` on */
    bool skipping;           /* marker: the log now starts at `offset` */
    int64_t offset;
    int32_t epoch;  /* leader epoch of the batch before `offset` */
    bool notice;    /* `err` does not stop the partition */
    uint32_t flags; /* STI_RECORDS_*, for a notice */
    struct sti_err err;
    size_t aborted_count, aborted_past; /* the first `aborted_past` end before the next batch */
    struct sti_aborted aborted[];
};

/* A run of failures of a partition; all zero if there is none. */
struct outage {
    uint64_t since_us;
    uint64_t report_due_us; /* when the application gets the error next */
    int code, reported;     /* the latest error, and the one that was last reported */
};

/* An assigned partition. */
struct reader {
    struct sti_consumer *consumer;
    struct client_topic *topic;
    int32_t partition;
    uint32_t version;       /* the topic's version when `stream` was chosen */
    struct fstream *stream; /* the stream to its leader */
    bool live;              /* the stream's current call fetches this partition */
    bool paused, stopped, backing_off, removed;
    int64_t fetch_offset;  /* the offset after the queued chunks */
    int64_t next_offset;   /* of the next record to return; caller only */
    int32_t fetched_epoch; /* epoch of the last batch received; -1: not known */
    int32_t first_epoch;   /* leader epoch in the server's first response; -1: none yet */
    int32_t read_epoch;    /* epoch of the last batch returned; -1: none; caller only */
    int64_t first_offset;  /* the application has read the records from here on; caller only */
    int64_t lost_from, lost_end; /* to report with the next records; -1: none; caller only */
    bool skipped; /* the lost records were deleted before they were read; caller only */
    /* Only in a group: */
    int64_t done;           /* the records below this offset are processed */
    int64_t committed;      /* the offset in the last commit; caller only */
    int32_t done_epoch;     /* epoch of the record before `done`; -1: not known */
    bool recommit;          /* a commit has failed, so `committed` may not be stored */
    bool uncommitted;       /* a poll has returned records since the last commit; caller only */
    int64_t start_offset;   /* where the group has assigned it */
    uint8_t topic_id[16];   /* id of the topic when it was assigned */
    struct outage fetching; /* since a server last served the partition, at whichever servers */
    struct outage decoding; /* of the batch at `next_offset`; only the caller changes it */
    uint32_t failures;      /* of this partition alone, during `fetching` */
    bool notice_queued;
    struct client_timer retry;
    struct ready *head, *tail; /* the queue of chunks to return */
    struct reader *ready_next;
    bool queued; /* it is in the consumer's queue of partitions with chunks */
};

enum fstream_state { FSTREAM_CLOSED, FSTREAM_CONNECTING, FSTREAM_OPEN, FSTREAM_ENDING };

/* A stream to one server. It lives as long as the consumer, and reopens its call as needed. */
struct fstream {
    struct fstream *next;
    struct sti_consumer *consumer;
    struct client_conn *conn;
    size_t reader_count; /* partitions that are attached to it; valid within consumer_route */
    enum fstream_state state;
    bool dirty; /* the set of partitions has changed, so the call must be reopened */
    bool has_status, receiving, overdue;
    bool has_response; /* the current call has delivered a message */
    uint32_t failures;
    uint64_t recv_since_us;   /* start of the current receive */
    uint64_t silent_since_us; /* when it was found to take too long; 0: it was not */
    struct client_timer retry, watch;
    bool backing_off, watching;
    struct client_connect connect;
    grpc_call *call;
    uint32_t ops;
    struct client_tag send_tag, recv_tag, status_tag;
    grpc_byte_buffer *out, *in;
    grpc_metadata metadata[CLIENT_METADATA_MAX];
    grpc_metadata_array initial, trailing;
    grpc_status_code status;
    grpc_slice details;
    /* In the order of the request; an entry is NULL once it is dropped. */
    struct reader **call_readers;
    size_t call_reader_count, call_reader_pos;
};

struct sti_consumer {
    struct sti_client *client;
    struct sti_consumer_config config;
    pthread_mutex_t mu;
    pthread_cond_t cond; /* signalled when a chunk is queued or `pending` falls */
    struct reader **readers;
    size_t count, capacity;
    struct fstream *streams;
    size_t stream_readers_max; /* partitions in one call; it falls if a server allows fewer */
    struct reader *ready_head, *ready_tail;
    uint64_t buffered_bytes;
    uint32_t pending;      /* completions, connection attempts and timers in progress */
    uint64_t retry_due_us; /* the latest retry time that failing partitions can share */
    struct client_timer
        route;    /* calls consumer_route once for all retries that were due together */
    bool routing; /* `route` is armed */
    bool closing, woken;
    bool member_update;    /* `member` has an update for the next poll */
    struct member *member; /* NULL: partitions are assigned manually */
    /* Caller only: */
    struct ready *current; /* the chunk whose records are being returned */
    struct reader *last;   /* the partition whose records the last poll returned */
    bool abandoned;        /* a partition was removed with `uncommitted` records */
    bool decoding;         /* `iter` is inside a batch of `current` */
    struct sti_batch_iter iter;
    struct sti_record *records;
    struct sti_slice *pieces; /* the slices of the open batch */
    size_t pieces_capacity;
};

/* ---- consumer.c; consumer->mu is held -------------------------------------------------------- */

/* Add a partition that is not assigned yet. Returns NULL if memory runs out.
 * @param epoch  of the record before `offset`; -1: not known */
struct reader *consumer_add(struct sti_consumer *c, const char *topic, int32_t partition,
                            const uint8_t topic_id[16], int64_t offset, int32_t epoch);
/* Move a partition of a group to its committed offset. Call consumer_receive and consumer_route
 * afterwards.
 * @param offset  -1: none is committed */
void consumer_rewind(struct reader *r, int64_t offset, int32_t epoch);
/* Return an assigned partition, or NULL. */
struct reader *consumer_find(const struct sti_consumer *c, const char *topic, int32_t partition);
/* Remove a partition. Call consumer_receive and consumer_route afterwards. */
void consumer_remove(struct reader *r);
/* Queue an entry for a partition, and wake the poll. */
void consumer_ready_push(struct reader *r, struct ready *ready);
/* Handle the server's loss of the records from `offset` on: drop the queued ones, and queue a
 * marker so that the poll reports those already returned. Returns false if memory runs out.
 * @param epoch  of the batch before `offset` */
bool consumer_diverge(struct reader *r, int64_t offset, int32_t epoch);
/* Queue a marker that the log now starts at `offset`. Returns false if memory runs out. */
bool consumer_skip(struct reader *r, int64_t offset);
/* Stop a partition, and queue an error after its chunks. */
void consumer_stop(struct reader *r, const struct sti_err *err);
/* Queue an error that does not stop the partition, unless such an error is already queued.
 * @param in_line  report it with STI_RECORDS_IN_LINE */
void consumer_notice(struct reader *r, const struct sti_err *err, bool in_line);
/* Return true if a batch has the expected offset. No checksum covers the base offset, hence this
 * check. Offsets have no gaps, because compaction leaves empty batches.
 * @param first  true: the batch must contain `expected`; false: it must start there */
bool consumer_follows(const struct sti_batch_header *header, int64_t expected, bool first);
/* Decode the header of the batch at the cursor.
 * @return STI_OK, STI_E_CORRUPT_BATCH (truncated), or an error of sti_batch_header_decode */
[[nodiscard]] int consumer_header(const struct client_cursor *at, struct sti_batch_header *header,
                                  struct sti_err *err);

/* ---- consumer_stream.c; consumer->mu is held ------------------------------------------------- */

/* Attach every active partition to the stream of its leader. May release the lock meanwhile. */
void consumer_route(struct sti_consumer *c);
/* Resume receiving on all streams, if less than prefetch_bytes is buffered. */
void consumer_receive(struct sti_consumer *c);
/* Remove a partition from the call that fetches it, if there is one.
 * @param by_server  the server has already dropped it, so the call can stay open */
void consumer_drop(struct reader *r, bool by_server);
/* Record a failure. Returns true if the application must get it: every timeout_ms, and at once if
 * it is `urgent` and differs from the last report. */
bool consumer_outage_add(const struct sti_consumer *c, struct outage *outage, int code,
                         bool urgent);
/* Fetch a partition again at `due_us`, unless a retry is already scheduled.
 * @param awaits_leader  a new leader ends the wait */
void consumer_retry(struct reader *r, uint64_t due_us, bool awaits_leader);
/* Cancel all calls and timers, wait until they have ended, and free the streams. */
void consumer_streams_close(struct sti_consumer *c);
/* Decrement `pending` and release the lock. A close may then free the consumer. */
void consumer_pending_end(struct sti_consumer *c);

#endif /* CLIENT_CONSUMER_H */
