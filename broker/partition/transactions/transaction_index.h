/* transaction_index.h -- the open and aborted transactions of one partition.
 *
 * The state is the result of calling txlog_note for every batch header of the log, in order. The
 * caller serializes all calls; nothing here does I/O.
 */
#ifndef STREAMIT_BROKER_PARTITION_TRANSACTIONS_TRANSACTION_INDEX_H
#define STREAMIT_BROKER_PARTITION_TRANSACTIONS_TRANSACTION_INDEX_H

#include "lib/limits/resource_pool.h"
#include "streamit/record_batch.h"

enum { TXLOG_MERGED = -1 /* the producer ID of a span that stands for several transactions */ };

/* The offsets of a transaction. */
struct txlog_span {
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

struct txlog_spans {
    struct txlog_span *rows;
    uint32_t count, capacity;
};

/* All zero is the empty state. */
struct txlog {
    struct txlog_spans open;    /* sorted by `first` */
    struct txlog_spans ended;   /* those whose marker may not be below the watermark; by `last` */
    struct txlog_spans aborted; /* by `last` */
    struct pool_account *account, *share; /* both pay for `charged` bytes; or NULL */
    uint64_t charged;
};

struct txlog_limits {
    uint32_t spans_max; /* of `ended` and of `aborted`, at least 2. Beyond it, spans are merged */
    struct resource_pool *pool;   /* spans are also merged if it has no room; NULL: no limit */
    struct resource_pool *shares; /* likewise, by `owner`; it must be set if `pool` is */
    uint64_t owner;
    int64_t high_watermark;
    uint64_t now_us; /* monotonic */
};

/* Make room for one txlog_note. @return false if memory has run out */
bool txlog_reserve(struct txlog *log, const struct txlog_limits *limits);
/* Record a transactional batch or a marker that is in the log, or is about to be appended. */
void txlog_note(struct txlog *log, const struct txlog_limits *limits,
                const struct sti_batch_header *header, int64_t offset);
/* Forget the aborted transactions whose markers are below `offset`. */
void txlog_trim(struct txlog *log, int64_t offset);
void txlog_clear(struct txlog *log);

/* Return the open transaction of a producer, or NULL. */
const struct txlog_span *txlog_open(const struct txlog *log, int64_t producer_id);
/* Return the index of the first span whose marker is not below `offset`. */
uint32_t txlog_search(const struct txlog_spans *spans, int64_t offset);
/* Return the last stable offset. */
int64_t txlog_stable(const struct txlog *log, int64_t high_watermark);
/* True if the batch at `offset` belongs to a transaction that has not ended below the watermark. */
bool txlog_is_pending(const struct txlog *log, int64_t producer_id, int64_t offset,
                      int64_t high_watermark);

/* Put the transactions in front of a snapshot of producers (FORMAT.md), unless there are none.
 * @param producers  given; may be NULL
 * @return the snapshot, which the caller frees; NULL if memory has run out */
uint8_t *txlog_save(const struct txlog *log, uint8_t *producers, size_t *len);
/* Load the transactions of a snapshot into an empty state, which the caller clears after an error.
 * @param used  out: where the snapshot of producers begins
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_NO_MEMORY */
int txlog_load(struct txlog *log, const struct txlog_limits *limits, const uint8_t *data,
               size_t len, size_t *used);

#endif /* STREAMIT_BROKER_PARTITION_TRANSACTIONS_TRANSACTION_INDEX_H */
