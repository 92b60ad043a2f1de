/* transactions.h -- the transactions of a partition: the index of open and aborted ones, the last
 * stable offset, and the verification of batches and markers with their coordinators. */
#ifndef STREAMIT_BROKER_PARTITION_TRANSACTIONS_TRANSACTIONS_H
#define STREAMIT_BROKER_PARTITION_TRANSACTIONS_TRANSACTIONS_H

#include "broker/limits/limits.h"
#include "broker/partition/log/log.h"
#include "lib/base/buffer.h"

/* The batches of one producer that wait for its coordinator. @locks part->mu */
struct broker_unverified {
    struct list_node node; /* in part->transactions.delayed, unless the queue is empty */
    struct broker_batch_queue queue;
};

/* How a transaction ends. */
struct broker_decision {
    int64_t producer_id;
    int32_t epoch, coordinator_epoch; /* for the marker's bytes; they decide nothing */
    uint64_t number;                  /* of the transaction; never 0, and never used again */
    bool commit;
};

/* A marker to append. The caller sets `done`, which runs without locks. */
struct broker_marker {
    struct broker_batch batch;
    uint64_t number;
    void (*done)(struct broker_marker *marker, int status);
    struct sti_slice slices[2];
    uint8_t bytes[STI_MARKER_LEN];
};

/* A partition of a transaction, and its state when it was added. */
struct broker_participant {
    uint8_t topic_id[16];
    int32_t partition, leader_epoch;
    uint64_t added;   /* the index of the cluster state from which on the partition exists */
    bool is_volatile; /* it has one replica, on storage that is not durable */
};

enum { BROKER_EVICT_US = 15000000 }; /* the lowest age of a transaction that may be evicted */

enum { BROKER_MUST_DELAY = 1 };

enum broker_verification_kind {
    BROKER_ASK_ADD = 1, /* may batches of this transactional id, producer and epoch be appended? */
    BROKER_ASK_CHECK = 2, /* what has become of the transaction of this producer and epoch? */
    BROKER_ASK_ABORT = 3, /* from an operator: abort it */
    BROKER_ASK_EVICT = 4  /* from a group coordinator: abort it, so that its log can be compacted */
};

/* A request to the coordinator of a producer: verification.c. */
struct broker_verification {
    int kind; /* enum broker_verification_kind */
    int64_t producer_id;
    int32_t epoch;
    struct broker_participant participant; /* the callback `ask` sets `added` */
    bool must_be_added;                    /* ADD in the old protocol */
    char id[STI_TRANSACTIONAL_ID_MAX + 1]; /* ADD */
    /* ADD: the client of the batch, as in struct sti_request. It pays for the verification. */
    char principal[CLIENT_NAME_SIZE], client_id[QUOTA_NAME_MAX + 1], peer[CLIENT_NAME_SIZE];
    struct pool_account *account; /* for the callback `ask` */
    /* The response. With STI_OK, `number` is 0 if the transaction is unknown. Otherwise it has an
     * outcome, or is open for left_ms more. */
    int status, outcome;
    uint64_t number;
    uint32_t left_ms;
    uint64_t client_key; /* client_key_of of the client of the transaction */
    struct sti_err err;
    void (*done)(struct broker_verification *verification); /* any thread, without locks */
    struct broker_partition *part; /* for verification.c, like the next two */
    bool urgent;
    struct sti_task task;
};

/* A request in the name of the client of a verification. It borrows the strings. */
static inline struct sti_request
broker_verification_request(const struct broker_verification *verification)
{
    struct sti_request request = broker_internal_request;
    request.principal = verification->principal;
    request.client_id = verification->client_id;
    request.peer = verification->peer;
    return request;
}

struct broker_open_transaction {
    int64_t producer_id, offset, age_ms;
};

/* ---- transaction_index.c --------------------------------------------------------------------- */

/* The open and aborted transactions of one partition.
 *
 * The state is the result of calling txnindex_note for every batch header of the log, in order. The
 * caller serializes all calls; nothing here does I/O.
 */

enum { TXNINDEX_MERGED = -1 /* the producer ID of a span that stands for several transactions */ };

/* The offsets of a transaction. */
struct txnindex_span {
    int64_t producer_id;
    int64_t first;
    union {
        int64_t last;  /* the offset of the marker */
        int64_t epoch; /* while it is open: that of the producer */
    };
    union {
        int64_t stable;    /* the lowest `first` of those that were open just before the marker */
        uint64_t since_us; /* while it is open: when it was noted or loaded; not in snapshots */
    };
};

struct txnindex_spans {
    struct txnindex_span *spans;
    uint32_t count, capacity;
};

/* All zero is the empty state. */
struct txnindex {
    struct txnindex_spans open;  /* sorted by `first` */
    struct txnindex_spans ended; /* those whose marker may not be below the watermark; by `last` */
    struct txnindex_spans aborted;                 /* by `last` */
    struct pool_account *account, *client_account; /* both pay for `charged` bytes; or NULL */
    uint64_t charged;
};

struct txnindex_limits {
    uint32_t spans_max; /* of `ended` and of `aborted`, at least 2. Beyond it, spans are merged */
    struct resource_pool *pool;   /* spans are also merged if it has no room; NULL: no limit */
    struct resource_pool *shares; /* likewise, by `client_key`; it must be set if `pool` is */
    uint64_t client_key;
    int64_t high_watermark;
    uint64_t now_us; /* monotonic */
};

/* Make room for one txnindex_note. @return false if memory has run out */
bool txnindex_reserve(struct txnindex *index, const struct txnindex_limits *limits);
/* Record a transactional batch or a marker that is in the log, or is about to be appended. */
void txnindex_note(struct txnindex *index, const struct txnindex_limits *limits,
                   const struct sti_batch_header *header, int64_t offset);
/* Forget the oldest open transaction. */
void txnindex_drop_oldest(struct txnindex *index);
/* Forget the aborted transactions whose markers are below `offset`. */
void txnindex_trim(struct txnindex *index, int64_t offset);
void txnindex_clear(struct txnindex *index);

/* Return the open transaction of a producer, or NULL. */
const struct txnindex_span *txnindex_open(const struct txnindex *index, int64_t producer_id);
/* Return the index of the first span whose marker is not below `offset`. */
uint32_t txnindex_search(const struct txnindex_spans *spans, int64_t offset);
/* Return the last stable offset. */
int64_t txnindex_stable(const struct txnindex *index, int64_t high_watermark);
/* True if the batch at `offset` belongs to a transaction that has not ended below the watermark. */
bool txnindex_is_pending(const struct txnindex *index, int64_t producer_id, int64_t offset,
                         int64_t high_watermark);

/* Put the transactions in front of a snapshot of producers (FORMAT.md), unless there are none.
 * @param producers  given; may be NULL
 * @return the snapshot, which the caller frees; NULL if memory has run out */
uint8_t *txnindex_save(const struct txnindex *index, uint8_t *producers, size_t *len);
/* Load the transactions of a snapshot into an empty state, which the caller clears after an error.
 * @param used  out: where the snapshot of producers begins
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_NO_MEMORY */
[[nodiscard]] int txnindex_load(struct txnindex *index, const struct txnindex_limits *limits,
                                const uint8_t *data, size_t len, size_t *used);

/* ---- last_stable.c --------------------------------------------------------------------------- */

/* part->transactions. @locks part->mu, unless a field says otherwise */
struct broker_partition_transactions {
    struct txnindex index; /* a part of the producer state */
    bool known;            /* `index` matches the log */
    bool corrupt;          /* `index` could not be loaded, because of corruption */
    /* Changes when `index` may lose an aborted transaction of batches that were read before. It is
         * odd while compaction replaces segments. */
    _Atomic uint32_t version;
    bool becomes_volatile; /* see broker_verification_set_volatile */
    struct list delayed;   /* each broker_unverified that has batches */
    struct sti_task task;  /* loads the state, and asks coordinators */
    bool posted;
    struct broker_timeout timeout; /* posts `task`; holds a reference while due_us is not 0 */
    uint64_t due_us;
    int64_t evicted_end; /* `task` asks about the transactions that began below it */
    struct list entries; /* for the active append, or with appends paused */
    void *entries_by_id; /* the same entries, in a tree of tsearch */
    uint32_t entry_count;
    uint64_t retry_us;        /* `task` loads nothing before this time. @thread strand */
    _Atomic uint32_t markers; /* from coordinators, not completed yet */
};

/* For the active append and tasks that pause appends. They take part->mu only to change it. */
static inline struct txnindex *broker_transaction_index(struct broker_partition_transactions *state)
{
    return &state->index;
}

/* Return the last stable offset, or -1 if the producer state is not loaded. @locks part->mu held */
int64_t broker_stable_offset(const struct broker_partition *part);
/* Likewise, but -1 also starts the load, on a follower too. When that has ended, fetches are
 * woken, and on a leader the callback transaction_ended runs. @locks takes part->mu */
int64_t broker_stable_offset_load(struct broker_partition *part);
/* The open transaction at the last stable offset; all zero: none is known. @locks takes part->mu */
struct broker_open_transaction broker_oldest_transaction(struct broker_partition *part);
/* Check that corruption does not keep the last stable offset unknown.
 * @return STI_OK, STI_E_DATA_LOSS @locks takes part->mu */
[[nodiscard]] int broker_stable_check(struct broker_partition *part, struct sti_err *err);
/* Return the offset below which records may be deleted: as broker_stable_offset_load, but a marker
 * need not be replicated. In a corrupted log it is the high watermark.
 * @locks takes part->mu */
int64_t broker_deletable_end(struct broker_partition *part);
/* Return the offset below which records may be uploaded: as broker_stable_offset_load, but below
 * min.insync.replicas a marker need not be replicated. @locks takes part->mu */
int64_t broker_uploadable_end(struct broker_partition *part);
/* Drop the aborted transactions whose markers are below `offset`. Their records are gone.
 * @thread strand, while no append is active @locks takes part->mu */
void broker_aborted_forget(struct broker_partition *part, int64_t offset);
/* On a follower, drop the open transactions whose batches were all deleted. Its leader could not
 * compare the deleted part of the logs, so their markers may never come. It may read the log.
 * @thread strand, while no append is active @locks takes part->mu */
void broker_deleted_transactions_forget(struct broker_partition *part, struct broker_log *log);
/* Append a struct sti_aborted to `out` for each aborted transaction that overlaps the offsets from
 * `from` to before `to`, sorted for sti_batch_is_visible. The result is final below the LSO. It
 * fits batches that were read before only if transactions.version has not changed since. The
 * caller frees out->data, also after an error.
 * @param log  kept open by the caller; NULL if the thread must not block
 * @return STI_OK, STI_E_WOULD_BLOCK (headers must be read), STI_E_UNAVAILABLE (the state is not
 * loaded, or the headers are being replaced), STI_E_NO_MEMORY, or an error of storage's `headers`
 * @locks takes part->mu */
[[nodiscard]] int broker_aborted_find(struct broker_partition *part, struct broker_log *log,
                                      int64_t from, int64_t to, struct buffer *out);
/* Find the outcome of the transactional batch that begins at `offset`. It is STI_OUTCOME_NONE until
 * the marker is below the high watermark. A batch that compaction has emptied counts as aborted.
 * @param marker_min  NULL, or an offset that the marker is not below; 0 at first. It is raised
 * while the transaction is open, so that the headers of a long one need not be read
 * @return as broker_aborted_find */
int broker_transaction_outcome(struct broker_partition *part, struct broker_log *log,
                               int64_t producer_id, int64_t offset, int64_t *marker_min,
                               enum sti_outcome *outcome);
/* Return the end of the last segment that has, with all later ones, more than `bytes_max`. It is 0
 * if the log is not that long, or if its storage cannot compact.
 * @thread any */
int64_t broker_log_far_end(struct broker_partition *part, uint64_t bytes_max);
/* Ask the coordinators to abort the open transactions that began below `before`, and have more than
 * `bytes_max` of the log after them. A coordinator spares those younger than BROKER_EVICT_US.
 * Markers can be slow, so the leader also asks for the outcome, and ends aborted transactions
 * itself.
 * @thread any @locks takes part->mu */
void broker_transactions_evict(struct broker_partition *part, int64_t before, uint64_t bytes_max);
/* Post the task that loads and verifies them, unless there are no transactions.
 * @locks part->mu held */
void broker_verification_post(struct broker_partition *part);
/* Post it at `due_us` or earlier. @locks takes part->mu */
void broker_verification_schedule(struct broker_partition *part, uint64_t due_us);
/* Show readers these transactions, which are given. NULL: they are not known.
 * @locks takes part->mu */
void broker_transactions_publish(struct broker_partition *part, const struct txnindex *index,
                                 bool corrupt);
/* Return a number that changes when the aborted transactions of batches that were read may
 * change. */
uint32_t broker_transactions_version(const struct broker_partition *part);
/* Call this before segments are replaced, and again afterwards. */
void broker_transactions_on_replace(struct broker_partition *part);

/* ---- verification.c -------------------------------------------------------------------------- */

/* Check that the header of a batch fits batch->transaction and its acks.
 * @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_transaction_check(const struct broker_batch *batch, struct sti_err *err);
/* Prepare marker->batch for broker_log_append. Its `done` drops the caller's reference to
 * `part`. */
void broker_marker_init(struct broker_marker *marker, struct broker_partition *part,
                        const struct broker_decision *decision);
/* Check a transactional batch or a marker of this leader, before broker_sequence_check.
 * @return STI_OK; BROKER_MUST_DELAY (pass it to broker_verification_delay); STI_E_THROTTLED;
 * STI_E_UNAVAILABLE (the marker must be sent again); an error of broker_producers_load */
[[nodiscard]] int broker_verification_check(struct broker_partition *part,
                                            struct broker_batch *batch, struct sti_err *err);
void broker_verification_delay(struct broker_partition *part, struct broker_batch *batch);
/* Return all delayed batches to the front of the append queue. @locks part->mu held */
void broker_verification_resume(struct broker_partition *part);
/* Forget all joins, and cancel their verifications. @thread strand, with appends paused */
void broker_verification_clear(struct broker_partition *part);
/* Tell the coordinators of the open transactions that the running move ends in storage that is not
 * durable. @return true if all have stored that @thread strand, with appends paused */
bool broker_verification_report_volatile(struct broker_partition *part);
/* Say whether a move to storage that is not durable is running. @locks takes part->mu */
void broker_verification_set_volatile(struct broker_partition *part, bool moves);
/* A marker was refused because too few replicas are in sync. Ask its coordinator now, and then
 * write the marker, so that retention can free the disks of the followers.
 * @locks part->mu held */
void broker_marker_refused(struct broker_partition *part, int64_t producer_id);
/* Load the transactions again without waiting for the retry. @thread strand @locks part->mu held */
void broker_verification_retry(struct broker_partition *part);
/* Prepare the transactions of a new partition. */
void broker_verification_init(struct broker_partition *part);
/* Count a marker from a coordinator. Returns false if the node has `max`, and the partition has
 * one. */
bool broker_marker_admit(struct broker_partition *part, uint32_t max);
/* Undo broker_marker_admit when the marker has completed. Any thread may call both. */
void broker_marker_release(struct broker_partition *part);

#endif /* STREAMIT_BROKER_PARTITION_TRANSACTIONS_TRANSACTIONS_H */
