/* producers.h -- the idempotent producers of a partition: their IDs, their state and its
 * snapshots. */
#ifndef STREAMIT_BROKER_PARTITION_PRODUCERS_PRODUCERS_H
#define STREAMIT_BROKER_PARTITION_PRODUCERS_PRODUCERS_H

#include "broker/partition/log/log.h"
#include "lib/limits/resource_pool.h"

enum {
    BROKER_REFUSALS = 1024,      /* hash slots for refused sequences */
    BROKER_BATCH_COST = 16 << 10 /* the fixed cost of reading a batch, expressed in bytes */
};

/* The sequences that were refused recently: refused_sequences.c. */
struct broker_refusals {
    pthread_mutex_t mu; /* a leaf */
    struct broker_refusal {
        uint64_t key, until_us;
        int32_t sequence;
    } slots[BROKER_REFUSALS];
};

/* ---- producer_id.c --------------------------------------------------------------------------- */

/* The layout of producer IDs (decisions/transactions.md#producer-ids).
 *
 * The cluster counts serial numbers (cluster/producer_ids.c). An ID is one of these:
 *
 *     0 to 2^51 - 1      the serial number itself, while the cluster has no key
 *     2^51 to 2^52 - 1   for an anonymous client: 2^51 + 50 scrambled bits of the serial number
 *     2^52 to 2^62 - 1   for a transactional id: 2^52 + 16 x one of the above + the partition
 *                        of its coordinator
 *     2^62 to 2^63 - 1   for a principal: 2^62 + 22 bits of its keyed hash + 40 scrambled bits
 *
 * The bits above the lowest 40 of the last kind are the *tag*. All IDs of a principal have the same
 * tag, so a follower can tell the owners of batches apart without knowing their names. The other
 * IDs have no owner, and their tag is 0.
 */

enum { PRODUCER_ID_OWNED_BIT = 62, PRODUCER_ID_TAG_SHIFT = 40 };

enum { PRODUCER_ID_TRANSACTIONAL_BIT = 52, PRODUCER_ID_COORDINATORS = 16 };

static inline bool producer_id_is_transactional(int64_t id)
{
    return id >= INT64_C(1) << PRODUCER_ID_TRANSACTIONAL_BIT && id < INT64_C(1)
                                                                         << PRODUCER_ID_OWNED_BIT;
}

/* Make a transactional ID from a new one without an owner. */
static inline int64_t producer_id_transactional(int64_t id, int32_t coordinator)
{
    return (INT64_C(1) << PRODUCER_ID_TRANSACTIONAL_BIT) + id * PRODUCER_ID_COORDINATORS +
           coordinator;
}

/* Return the tag of an ID, or 0 if it has no owner. */
static inline uint32_t producer_id_tag(int64_t id)
{
    return id < INT64_C(1) << PRODUCER_ID_OWNED_BIT ? 0 : (uint32_t)(id >> PRODUCER_ID_TAG_SHIFT);
}

/* Return the tag of a principal's IDs; 0 if it is anonymous, empty or NULL. */
uint32_t producer_id_tag_of(const uint64_t key[2], const char *principal);

/* Make an ID. With the same key and tag, two serial numbers give different IDs, unless they differ
 * by a multiple of 2^40. */
int64_t producer_id_make(const uint64_t key[2], uint32_t tag, int64_t serial);

/* ---- producer_state.c ------------------------------------------------------------------------ */

/* The state that one partition keeps about its idempotent producers.
 *
 * Each batch contains the producer's ID and epoch, and the sequence of its first record (bytes
 * 43-56, record_batch.h). The leader compares these with the producer's last batches to detect
 * retries and gaps.
 *
 * The state is the result of calling producers_note for every batch of the log, in order. The
 * leader notes a batch before it is written, so that one append can contain several batches of a
 * producer. After a failed append or a truncation, idempotence.c rebuilds the state.
 *
 * Each owner (producers.h) has its own table, so no owner can evict the producers of another. A
 * table keeps at most `max` producers. The one whose last batch is the oldest is evicted first, so
 * all replicas evict the same ones. Idle producers expire. A tombstone keeps the ID and epoch of a
 * removed producer, so that a retry of its first batch is not taken for a new producer.
 * A producer with an open transaction is never removed.
 *
 * Memory. A table is charged to an account of the node's pool: to its principal after
 * producers_claim, and to its tag before that. The table of IDs without an owner is charged to the
 * client that has added the last one; but a transactional producer replaces the oldest instead, if
 * the table would take much of its share. Without room, producers_reserve refuses a new producer.
 * A batch that is already in a log cannot be refused: its producer replaces the oldest of the same
 * table. Producers expire after minutes while their account is crowded.
 *
 * Such a replica cannot tell a new producer from the retry of a first batch that it has forgotten.
 * So it marks the owner, and producers_reserve refuses that owner for PRODUCERS_CROWDED_IDLE_S.
 * IDs without an owner are not marked, and have only their tombstones.
 *
 * A producer takes 128 bytes. The caller serializes all calls; nothing here does I/O.
 */

enum {
    PRODUCERS_BATCHES = 5,         /* per producer; clients keep no more in flight */
    PRODUCERS_MIN = 8,             /* a table may keep this many beyond the share of its owner */
    PRODUCERS_CROWDED_IDLE_S = 300 /* replaces a longer idle_max_s while an account is crowded */
};

struct producer_table;

/* All zero is the empty state. Do not copy the struct: use producers_move. */
struct producers {
    struct producer_table **tables; /* one for each owner, sorted by tag */
    uint32_t table_count;
    uint32_t count;    /* the producers of all tables */
    uint32_t evicted;  /* producers evicted before their expiry; the caller resets it */
    uint32_t forgot_s; /* when a producer was last forgotten for lack of memory */
    uint64_t forgot;   /* the owners of such producers: a Bloom filter of their tags */
};

struct producers_limits {
    uint32_t max;               /* the most producers and tombstones of each owner; at least 1 */
    uint32_t idle_max_s;        /* a producer expires after this idle time */
    struct resource_pool *pool; /* counts the bytes of all partitions; NULL: they are not limited */
};

/* The log end offset of a snapshot. The epoch and CRC of the last batch show whether the log still
 * matches the snapshot. */
struct producers_end {
    int64_t offset;
    int32_t leader_epoch;
    uint32_t crc;
};

/* Add a number of records, which may be negative, to a sequence. 2^31 - 1 wraps around to 0. */
int32_t producers_sequence(int32_t sequence, int64_t records);
/* Check that a batch continues a sequence. `next` is the expected sequence in `epoch`; a newer
 * epoch must start at 0.
 * @return STI_OK, STI_E_OUT_OF_ORDER_SEQUENCE, STI_E_FENCED (the batch has an older epoch) */
[[nodiscard]] int producers_follows(int32_t epoch, int32_t next, int32_t batch_epoch,
                                    int32_t batch_sequence);

/* Check a batch against the state of its producer.
 * @param first_offset  out: the base offset of the original, if the batch is a duplicate
 * @return STI_OK, STI_E_IDEMPOTENT_REPLAY (a duplicate), STI_E_OUT_OF_ORDER_SEQUENCE, STI_E_FENCED,
 * STI_E_UNKNOWN_PRODUCER */
[[nodiscard]] int producers_check(const struct producers *producers,
                                  const struct sti_batch_header *header, int64_t *first_offset);

/* True if a batch that producers_check has refused with `status` only skips sequence numbers. */
bool producers_skips(const struct producers *producers, const struct sti_batch_header *header,
                     int status);

/* True if the table for this ID has been charged to `owner` by producers_claim. */
bool producers_is_claimed(const struct producers *producers, int64_t producer_id,
                          const char *owner);
/* Charge the table for an ID to `owner`, if the table exists and `owner` has room for it. */
void producers_claim(struct producers *producers, int64_t producer_id, const char *owner);
/* Charge `owner` for a producer that is not remembered yet, before producers_note adds it. This may
 * evict another one.
 * @return STI_OK, STI_E_THROTTLED (the share or the total is used up, or was recently),
 *         STI_E_NO_MEMORY */
[[nodiscard]] int producers_reserve(struct producers *producers,
                                    const struct producers_limits *limits, int64_t producer_id,
                                    const char *owner, struct sti_err *err);
/* True if the producer is remembered. */
bool producers_has(const struct producers *producers, int64_t producer_id);

struct producer_view {
    int64_t id;
    int32_t epoch, last_sequence;
    uint32_t used_s; /* the time of its last batch */
};
void producers_visit(const struct producers *producers,
                     void (*visit)(void *arg, const struct producer_view *producer), void *arg);

/* True if the batch at `offset` is one of the producer's remembered batches, or might be one
 * with more memory. Compaction must keep those, so that the state can be rebuilt. */
bool producers_needs(const struct producers *producers, int64_t producer_id, int64_t offset);

/* Record a batch that is in the log or is about to be appended. Ignores batches without a producer.
 * @param offset  the base offset of the batch
 * @param now_s   monotonic time */
void producers_note(struct producers *producers, const struct producers_limits *limits,
                    const struct sti_batch_header *header, int64_t offset, uint32_t now_s);

/* Remove the producers and tombstones that have been idle for too long. */
void producers_expire(struct producers *producers, const struct producers_limits *limits,
                      uint32_t now_s);
/* Remove the producers whose last batch begins below `offset`. Tombstones go too, unless their
 * table is full. */
void producers_forget(struct producers *producers, const struct producers_limits *limits,
                      int64_t offset);
/* Replace the state in `to` by the state in `from`, which becomes empty. */
void producers_move(struct producers *to, struct producers *from);
/* Remove all producers and tombstones, and free their memory. */
void producers_clear(struct producers *producers);

/* Encode a snapshot (FORMAT.md). The caller frees it. Returns NULL if memory has run out. */
uint8_t *producers_save(const struct producers *producers, const struct producers_end *end,
                        size_t *len);
/* Load a snapshot into an empty state. After an error the state is empty again.
 * @return STI_OK, STI_E_DATA_LOSS (corrupted, or an unknown version) */
[[nodiscard]] int producers_load(struct producers *producers, const struct producers_limits *limits,
                                 const uint8_t *data, size_t len, uint32_t now_s,
                                 struct producers_end *end);

/* part->producers. @thread strand */
struct broker_partition_producers {
    struct producers known;
    int64_t saved_end;   /* the end offset of the newest snapshot; -1 if none is known */
    uint64_t behind;     /* log bytes after that snapshot, plus BROKER_BATCH_COST for each batch */
    uint8_t file;        /* the index of the file with that snapshot */
    bool complete;       /* `known` matches the log */
    _Atomic bool saving; /* a snapshot is being written */
};

/* Count appended batches towards the next snapshot. */
static inline void broker_producers_on_append(struct broker_partition_producers *state,
                                              uint64_t bytes, uint32_t batch_count)
{
    state->behind += bytes + (uint64_t)batch_count * BROKER_BATCH_COST;
}

/* ---- refused_sequences.c --------------------------------------------------------------------- */

/* Remember the sequence of a batch that has failed, if it has STI_PRODUCE_ANY_SEQUENCE. */
void broker_refusal_note(struct broker *broker, const struct sti_request *request,
                         const struct sti_produce_row *data);
/* True if a batch of an unknown producer may be appended whatever its sequence is:
 * refused_sequences.c. */
bool broker_may_continue_unknown(struct broker *broker, const struct broker_batch *batch);

/* ---- idempotence.c --------------------------------------------------------------------------- */

/* Pause appends for a task that calls broker_producers_describe, and ends BROKER_PAUSE_DESCRIBE.
 * Readers may ask for that, so they must not keep appends waiting.
 * @return STI_OK; STI_E_THROTTLED, STI_E_UNAVAILABLE: the task does not run */
[[nodiscard]] int broker_producers_pause_appends(struct broker_partition *part,
                                                 struct sti_task *task, struct sti_err *err);
/* Visit the remembered producers and the open transactions. May block to load them.
 * @return STI_OK, STI_E_UNAVAILABLE, or an error of the load @thread strand, with appends paused */
[[nodiscard]] int broker_producers_describe(struct broker_partition *part,
                                            struct sti_transaction_call *call, struct sti_err *err);
/* Report that compaction has rewritten batches below `end`. That keeps the producer state, but may
 * invalidate its snapshot. @thread strand */
void broker_producers_compacted(struct broker_partition *part, int64_t end);

/* ---- idempotence.c: on the strand, or in the active append ----------------------------------- */

/* Check the sequence of a batch that has its offsets, and record it. Call it in log order.
 * @return STI_OK (append it); STI_E_IDEMPOTENT_REPLAY (a duplicate, which now has the offsets of
 * its original); STI_E_WOULD_BLOCK (an inline append must be deferred; nothing has changed); an
 * error of producers_check, STI_E_PRECONDITION (a gap in a stream), STI_E_NO_MEMORY, or an error of
 * storage's `headers`; a result of broker_conditions_check */
[[nodiscard]] int broker_sequence_check(struct broker_partition *part, struct broker_batch *batch,
                                        struct sti_err *err);
/* Undo broker_sequence_check for batches whose append has failed. */
void broker_sequence_failed(struct broker_partition *part, const struct broker_batch *batches);
/* Reset the producer state for a log that was opened or restarted. */
void broker_producers_opened(struct broker_partition *part, const struct sti_storage_state *state);
/* Load the producer state, unless it is loaded.
 * @return STI_OK, STI_E_WOULD_BLOCK (in an inline append), STI_E_NO_MEMORY, or an error of
 *         storage's `headers` */
[[nodiscard]] int broker_producers_load(struct broker_partition *part, struct sti_err *err);
/* Drop the producer state. The next batch of an idempotent producer loads it again. */
void broker_producers_invalidate(struct broker_partition *part);
/* Call this before committed batches from `offset` on are removed, or replaced by those of another
 * replica. It lowers the compaction checkpoint. With transactions it also drops the producer state
 * and its snapshots.
 * @return STI_OK; STI_E_UNAVAILABLE or an error of storage's `blob_put`: the log must not be
 *         changed
 * @thread strand, with appends paused */
[[nodiscard]] int broker_committed_change(struct broker_partition *part, int64_t offset,
                                          struct sti_err *err);
/* True if enough was appended to justify a new snapshot. This is cheap. */
bool broker_producers_snapshot_is_due(const struct broker_partition *part);
/* Write a snapshot in the background. May block to load the state first. */
void broker_producers_save(struct broker_partition *part);
/* Free the state. If enough has changed and `log` is not NULL, write a snapshot to it first. */
void broker_producers_close(struct broker_partition *part, struct broker_log *log);
/* Remove the producers that were idle for too long. */
void broker_producers_expire(struct broker_partition *part);

#endif /* STREAMIT_BROKER_PARTITION_PRODUCERS_PRODUCERS_H */
