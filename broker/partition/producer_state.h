/* producer_state.h -- what one partition remembers of its idempotent producers.
 *
 * A producer numbers its records; each batch carries the producer's id and epoch and the sequence
 * of its first record (bytes 43-56 of a batch, record_batch.h). From the last batches of each
 * producer the leader tells a retry from a new batch, and a gap from both.
 *
 * The state follows from the log: it is what producers_note makes of all its batches, in order. The
 * leader notes a batch before it is written, so that several batches of one producer can be in one
 * append. When an append fails or the log is truncated, the state is dropped and read from the log
 * again: a snapshot, and the headers of the batches behind it (idempotence.c).
 *
 * Bounds. At most `max` producers are remembered: the one whose last batch is the oldest in the log
 * is forgotten first, so all replicas forget the same ones. Producers that were idle for too long
 * are forgotten too. Id and epoch of as many forgotten ones are kept, so that a retry of their
 * first batch is not taken for a new producer.
 *
 * Memory: 128 bytes a producer; nothing before the first one.
 *
 * Threads: the caller serialises. No I/O, no clock, no locks.
 */
#ifndef STREAMIT_BROKER_PARTITION_PRODUCER_STATE_H
#define STREAMIT_BROKER_PARTITION_PRODUCER_STATE_H

#include "lib/base/list.h"
#include "streamit/record_batch.h"

enum { PRODUCERS_BATCHES = 5 }; /* remembered of each; clients have at most as many in flight */

struct producer;
struct producer_tombstone;

/* All zero is the empty state. Do not copy the struct: use producers_move. */
struct producers {
    struct producer **buckets;             /* by id; a power of two of them, or NULL */
    struct list by_age;                    /* ordered by their last batches, the oldest first */
    struct producer_tombstone *tombstones; /* forgotten ones, the oldest first */
    uint32_t bucket_count, count;
    uint32_t tombstone_count, tombstone_capacity;
    uint32_t evicted; /* forgotten for lack of room, before they had expired: the owner counts them
                         and sets it to 0 */
};

struct producers_limits {
    uint32_t max;        /* producers, >= 1, and as many forgotten ones */
    uint32_t idle_max_s; /* after which they are forgotten */
};

/* The end of the log that a snapshot is of, and its last batch, which proves that the log is still
 * the same up to there. */
struct producers_end {
    int64_t offset;
    int32_t leader_epoch;
    uint32_t crc;
};

/* Add a number of records, which may be negative, to a sequence. After 2^31 - 1 follows 0. */
int32_t producers_sequence(int32_t sequence, int64_t records);
/* Does a batch follow the one before it? `next` is the sequence that is due in `epoch`.
 * @return STI_OK; STI_E_OUT_OF_ORDER_SEQUENCE; STI_E_FENCED: a newer epoch has begun */
int producers_follows(int32_t epoch, int32_t next, int32_t batch_epoch, int32_t batch_sequence);

/* What is to be done with a batch of a producer?
 * @param first_offset  out, with STI_E_IDEMPOTENT_REPLAY: the offset that it has in the log
 * @return STI_OK: append and note it; STI_E_IDEMPOTENT_REPLAY: it is in the log already;
 * STI_E_OUT_OF_ORDER_SEQUENCE; STI_E_FENCED; STI_E_UNKNOWN_PRODUCER */
int producers_check(const struct producers *producers, const struct sti_batch_header *header,
                    int64_t *first_offset);

/* Is the batch at `offset` among the last ones of its producer? Only those are needed to make this
 * state again. */
bool producers_needs(const struct producers *producers, int64_t producer_id, int64_t offset);

/* The log has this batch, or is about to get it. Batches without a producer change nothing.
 * @param offset  of its first record  @param now_s  of a monotonic clock
 * @return STI_OK, STI_E_NO_MEMORY (nothing has changed) */
int producers_note(struct producers *producers, const struct producers_limits *limits,
                   const struct sti_batch_header *header, int64_t offset, uint32_t now_s);

/* Forget producers that were idle for too long, and what was kept of forgotten ones for as long. */
void producers_expire(struct producers *producers, const struct producers_limits *limits,
                      uint32_t now_s);
/* Replace the state in `to` by the state in `from`, which becomes empty. */
void producers_move(struct producers *to, struct producers *from);
/* Forget everything, and free the memory. */
void producers_clear(struct producers *producers);

/* Write a snapshot: docs/FORMAT.md. @return malloc'ed, NULL: out of memory */
uint8_t *producers_save(const struct producers *producers, const struct producers_end *end,
                        size_t *len);
/* Read one into an empty state.
 * @return STI_OK; STI_E_DATA_LOSS (it is damaged, or of another version), STI_E_NO_MEMORY: the
 * state is empty */
int producers_load(struct producers *producers, const struct producers_limits *limits,
                   const uint8_t *data, size_t len, uint32_t now_s, struct producers_end *end);

#endif /* STREAMIT_BROKER_PARTITION_PRODUCER_STATE_H */
