/* filter.h -- which records of a batch does compaction keep?
 *
 *   - The last record of each key. A record without a key is not kept: such records are from before
 *     the topic was compacted.
 *   - A tombstone (the last record of its key, without a value) for delete.retention.ms, so that
 *     consumers see it. Its batch then has the time when it may go, as its base timestamp
 *     (STI_BATCH_DELETE_HORIZON, as Kafka has it).
 *   - The headers of the last batches of each producer, so that a repeated batch is still
 *     recognised.
 *
 * A batch keeps its offsets, and everything else in its header, however few records are left.
 *
 * Threads: the caller serialises. No I/O, no clock, no locks.
 */
#ifndef STREAMIT_BROKER_COMPACTION_FILTER_H
#define STREAMIT_BROKER_COMPACTION_FILTER_H

#include "broker/compaction/offset_map.h"
#include "broker/partition/producer_state.h"
#include "streamit/record_batch.h"

enum { FILTER_INFLATED_MAX = STI_BATCH_INFLATED_MAX };

struct filter {
    struct offset_map map;      /* the last offset of each key below `end` */
    struct producers producers; /* as the log up to `end` leaves them */
    int64_t end;                /* what begins behind it is kept */
    int64_t safe_end;           /* no replica has older records of a key that is deleted below it */
    int64_t now_ms, delete_retention_ms; /* their sum does not overflow */
    int64_t horizon_ms; /* out: when the next tombstone may be removed; 0: there is none */
    uint64_t removed;   /* out: records */
    struct sti_batch_iter iter;
    struct sti_batch_builder *builder;
};

/* All zero but for what the caller sets. */
void filter_fini(struct filter *filter);
/* Note the keys of the next batch. @return STI_OK; STI_E_RESOURCE_EXHAUSTED: there is no room for
 * all of them; STI_E_CORRUPT_BATCH, and others as sti_batch_iter_init */
int filter_map_batch(struct filter *filter, const uint8_t *data, size_t len, struct sti_err *err);

enum filter_verdict {
    FILTER_KEEP = 0,    /* it stays as it is */
    FILTER_REWRITE = 1, /* it is replaced */
    FILTER_DROP = 2     /* nothing of it is needed but its offsets */
};

/* What stays of a batch?
 * @param out, out_len  with FILTER_REWRITE: the batch that replaces it, until the next call. NULL: only
 * the verdict is wanted
 * @return enum filter_verdict, or a status as sti_batch_iter_init */
int filter_batch(struct filter *filter, const struct sti_batch_header *header, const uint8_t *data,
                 const uint8_t **out, size_t *out_len, struct sti_err *err);

#endif /* STREAMIT_BROKER_COMPACTION_FILTER_H */
