/* output.h -- batches on their way into a staged log (streamit/storage.h).
 *
 * Offsets of which nothing stays become batches without records, so that the log has no gaps. Such
 * a batch never spans two leader epochs: so the log still says where each epoch begins.
 *
 * Threads: the caller serialises.
 */
#ifndef STREAMIT_BROKER_COMPACTION_OUTPUT_H
#define STREAMIT_BROKER_COMPACTION_OUTPUT_H

#include "lib/base/buffer.h"
#include "streamit/storage.h"

struct output_row;

struct output {
    struct sti_storage_append append;
    int64_t next;            /* the offset after the last batch, */
    int64_t gap_end;         /* and after the gap behind it, which is not written yet */
    int32_t gap_epoch;       /* if there is one */
    struct buffer bytes;     /* the batches, one behind the other */
    struct output_row *rows; /* one for each */
    struct sti_append_batch **batches;
    uint32_t count, row_capacity;
};

/* The next batch begins at `offset`. What was collected is forgotten, the memory is kept. */
void output_begin(struct output *out, int64_t offset);
void output_fini(struct output *out);
/* Add a batch, which is copied. What lies between the last one and this one is a gap.
 * @return STI_OK, STI_E_NO_MEMORY */
int output_add(struct output *out, const uint8_t *data, size_t len);
/* Nothing stays up to `end`. @return the same */
int output_skip(struct output *out, int64_t end, int32_t epoch);
/* Write the gap at the end, if there is one. @return the same */
int output_close(struct output *out);
/* Make the append of what was collected; `done` is the caller's. @return false: there is nothing */
bool output_append(struct output *out);

#endif /* STREAMIT_BROKER_COMPACTION_OUTPUT_H */
