/* output.h -- collects batches for appends to a staged log (streamit/storage.h).
 *
 * A range of removed offsets, called a gap, is written as a batch without records. Such a batch
 * never spans two leader epochs, so the start of each epoch stays in the log. The caller serializes
 * all calls.
 */
#ifndef STREAMIT_BROKER_COMPACTION_OUTPUT_H
#define STREAMIT_BROKER_COMPACTION_OUTPUT_H

#include "lib/base/buffer.h"
#include "streamit/storage.h"

struct output_entry;

struct output {
    struct sti_storage_append append;
    int64_t next;                 /* the offset after the last batch */
    int64_t gap_end;              /* the end of the unwritten gap; `next` if there is none */
    int32_t gap_epoch;            /* the leader epoch of the unwritten gap */
    struct buffer bytes;          /* the collected batches */
    struct output_entry *entries; /* one for each batch */
    struct sti_append_batch **batches;
    uint32_t count, entry_capacity;
};

/* Discard the collected batches, and continue at `offset`. The memory is reused. */
void output_begin(struct output *out, int64_t offset);
/* Free the memory of the output. */
void output_fini(struct output *out);
/* Add a copy of a batch. Offsets between the previous batch and this one become a gap.
 * @return STI_OK, STI_E_NO_MEMORY, or an error of sti_batch_header_decode */
[[nodiscard]] int output_add(struct output *out, const uint8_t *data, size_t len);
/* Extend the gap to `end`. @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int output_skip(struct output *out, int64_t end, int32_t epoch);
/* Add the unwritten gap, if there is one, as a batch. @return STI_OK, STI_E_NO_MEMORY */
[[nodiscard]] int output_close(struct output *out);
/* Move the collected batches into `append`, whose `done` the caller sets. @return false if none */
bool output_append(struct output *out);

#endif /* STREAMIT_BROKER_COMPACTION_OUTPUT_H */
