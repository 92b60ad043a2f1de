/* filter.h -- decides which records of a batch survive compaction. These are kept:
 *
 *   - The last record of each key. Records without a key predate compaction and are removed.
 *   - A tombstone, for delete.retention.ms, so that consumers see it. As in Kafka, its batch gets
 *     STI_BATCH_DELETE_HORIZON, and the time of removal as its base timestamp.
 *   - The headers of the last batches of each producer, so that retries are still recognized.
 *   - A marker, like a tombstone.
 *
 * Aborted records are removed, and replace no other record. The batches that stay lose
 * STI_BATCH_TRANSACTIONAL, so that they no longer need their marker.
 *
 * A rewritten batch keeps its offsets and the rest of its header. The filter uses no I/O or
 * clock, but a large batch waits for `large_mu`. The caller serializes all calls.
 */
#ifndef STREAMIT_BROKER_COMPACTION_FILTER_H
#define STREAMIT_BROKER_COMPACTION_FILTER_H

#include "broker/compaction/offset_map.h"
#include "broker/partition/producers/producers.h"
#include "lib/base/buffer.h"
#include "streamit/record_batch.h"

struct broker;

struct filter {
    struct broker *broker;               /* for its clock */
    struct offset_map map;               /* the last offset of each key below `end` */
    struct producers producers;          /* the producer state at `end` */
    int64_t end;                         /* batches from this offset on are kept unchanged */
    int64_t safe_end;                    /* tombstones below this offset may be removed */
    int64_t markers_end;                 /* likewise for markers; at most `safe_end` */
    struct buffer aborted;               /* struct sti_aborted, for the next batches below `end` */
    int64_t now_ms, delete_retention_ms; /* their sum does not overflow */
    pthread_mutex_t *large_mu;           /* held while `large` is set; may be NULL */
    size_t decompressed_max; /* a batch with more bytes fails; 0: STI_BATCH_INFLATED_MAX */
    bool large;              /* the open batch decompresses to more than STI_BATCH_SMALL_MAX */
    int64_t horizon_ms;      /* out: earliest time to remove a kept tombstone; 0: none */
    int64_t tombstone_end;   /* out: the offset after the last expired tombstone */
    uint64_t removed;        /* out: number of records removed */
    uint64_t inflated;       /* out: bytes that were decompressed */
    struct sti_batch_iter iter;
    struct sti_batch_builder *builder;
};

/* Free the memory of a filter. A new filter is all zero, except for the inputs above. */
void filter_fini(struct filter *filter);
/* Call this after each batch, in the same task. It frees the buffers of a large one. */
void filter_end_batch(struct filter *filter);
/* Add the keys of the next batch to the offset map.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED (the map is full), STI_E_CORRUPT_BATCH, or another error
 * of sti_batch_iter_init */
[[nodiscard]] int filter_map_batch(struct filter *filter, const struct sti_batch_header *header,
                                   const uint8_t *data, struct sti_err *err);

enum filter_verdict {
    FILTER_KEEP = 0,    /* the batch stays unchanged */
    FILTER_REWRITE = 1, /* a rewritten batch replaces it */
    FILTER_DROP = 2     /* its offsets become a gap */
};

/* Filter one batch.
 * @param out, out_len  the new batch after FILTER_REWRITE, valid until the next call; NULL: only
 * compute the verdict
 * @return enum filter_verdict, or an error of the batch iterator or the batch builder */
[[nodiscard]] int filter_batch(struct filter *filter, const struct sti_batch_header *header,
                               const uint8_t *data, const uint8_t **out, size_t *out_len,
                               struct sti_err *err);

#endif /* STREAMIT_BROKER_COMPACTION_FILTER_H */
