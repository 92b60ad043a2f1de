/* output.c -- builds the appends of a compaction run from batches and gaps. */
#include "broker/compaction/output.h"

#include <stdlib.h>
#include <string.h>

enum { ENTRIES_MIN = 64 };

struct output_entry {
    struct sti_append_batch batch;
    struct sti_slice slice;
};

void output_begin(struct output *out, int64_t offset)
{
    out->next = out->gap_end = offset;
    out->count = 0;
    out->bytes.len = 0;
}

void output_fini(struct output *out)
{
    free(out->bytes.data);
    free(out->entries);
    free((void *)out->batches);
    *out = (struct output){.entries = NULL};
}

/* Grow the arrays so that they can take one more batch. */
static int reserve(struct output *out)
{
    if (out->count == out->entry_capacity) {
        uint32_t capacity = out->entry_capacity == 0 ? ENTRIES_MIN : out->entry_capacity * 2;
        struct output_entry *entries = realloc(out->entries, capacity * sizeof *entries);
        if (entries == NULL) {
            return STI_E_NO_MEMORY;
        }

        out->entries = entries;
        struct sti_append_batch **batches =
            realloc((void *)out->batches, capacity * sizeof(*batches));
        if (batches == NULL) {
            return STI_E_NO_MEMORY;
        }

        out->batches = batches;
        out->entry_capacity = capacity;
    }

    return STI_OK;
}

static int put(struct output *out, const uint8_t *data, const struct sti_batch_header *header)
{
    size_t len = (size_t)header->total_len;

    buffer_put(&out->bytes, data, len);
    if (out->bytes.failed || reserve(out) != STI_OK) {
        return STI_E_NO_MEMORY;
    }

    struct sti_append_batch *batch = &out->entries[out->count++].batch;
    *batch = (struct sti_append_batch){.struct_size = sizeof *batch,
                                       .slice_count = 1,
                                       .len = len,
                                       .base_offset = header->base_offset,
                                       .last_offset = sti_batch_last_offset(header),
                                       .max_timestamp = header->max_timestamp,
                                       .leader_epoch = header->leader_epoch};
    memcpy(batch->head, data, sizeof batch->head);
    out->next = out->gap_end = batch->last_offset + 1;
    return STI_OK;
}

int output_close(struct output *out)
{
    uint8_t gap[STI_BATCH_HEADER_LEN];
    struct sti_batch_header header;

    if (out->gap_end == out->next) {
        return STI_OK;
    }

    sti_batch_gap(gap, out->next, out->gap_end - 1, out->gap_epoch);
    (void)sti_batch_header_decode(gap, sizeof gap, &header, NULL);
    return put(out, gap, &header);
}

int output_skip(struct output *out, int64_t end, int32_t epoch)
{
    bool joins = epoch == out->gap_epoch && end - 1 - out->next <= INT32_MAX;
    int rc = joins ? STI_OK : output_close(out);
    if (rc == STI_OK && end > out->gap_end) {
        out->gap_end = end;
        out->gap_epoch = epoch;
    }
    return rc;
}

int output_add(struct output *out, const uint8_t *data, size_t len)
{
    struct sti_batch_header header;
    int rc = sti_batch_header_decode(data, len, &header, NULL);
    if (rc != STI_OK) {
        return rc;
    }

    /* This happens if the log starts inside a segment. */
    if (header.base_offset > out->gap_end) {
        rc = output_skip(out, header.base_offset, header.leader_epoch);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* Offsets must be contiguous, so the gap before the batch is written first. */
    rc = output_close(out);
    if (rc != STI_OK) {
        return rc;
    }

    return put(out, data, &header);
}

bool output_append(struct output *out)
{
    const uint8_t *at = out->bytes.data;
    for (uint32_t i = 0; i < out->count; i++) {
        struct output_entry *entry = &out->entries[i];
        entry->slice =
            sti_slice_borrow(at + STI_BATCH_PATCH_LEN, entry->batch.len - STI_BATCH_PATCH_LEN);
        entry->batch.slices = &entry->slice;
        out->batches[i] = &entry->batch;
        at += entry->batch.len;
    }

    out->append = (struct sti_storage_append){.struct_size = sizeof out->append,
                                              .batch_count = out->count,
                                              .batches = out->batches,
                                              .done = out->append.done};
    out->count = 0;
    out->bytes.len = 0;
    return out->append.batch_count > 0;
}
