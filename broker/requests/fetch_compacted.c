/* fetch_compacted.c -- removes the batches without records from the result of a read, and lists
 * its aborted transactions.
 *
 * Compaction leaves such batches, to cover offsets and to keep the state of producers. Several Kafka
 * clients stall or crash on them (STI_FETCH_NO_EMPTY). They may alternate with other batches, so
 * the rest is copied; a row has too few slices to describe it. Only the compacted part of a log is
 * read this way.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/requests/fetch.h"

enum { CODEC_POS = 22 }; /* the low byte of the attributes in a batch header */

struct copy {
    struct sti_slice_owner owner; /* must be first */
    _Atomic uint32_t refs;
    _Alignas(struct sti_aborted) uint8_t bytes[];
};

static void copy_ref(struct sti_slice_owner *owner)
{
    atomic_fetch_add_explicit(&((struct copy *)(void *)owner)->refs, 1, memory_order_relaxed);
}

static void copy_unref(struct sti_slice_owner *owner)
{
    struct copy *copy = (struct copy *)(void *)owner;
    if (atomic_fetch_sub_explicit(&copy->refs, 1, memory_order_acq_rel) == 1) {
        free(copy);
    }
}

/* Make the first `len` bytes of a copy a slice, which owns it. */
static struct sti_slice copy_slice(struct copy *copy, size_t len)
{
    struct sti_slice slice = sti_slice_borrow(copy->bytes, len);
    copy->owner = (struct sti_slice_owner){.ref = copy_ref, .unref = copy_unref};
    atomic_init(&copy->refs, 1);
    slice.owner = &copy->owner;
    return slice;
}

/* Copy the slices of a read, and release them. Returns NULL if memory has run out. */
static struct copy *copy_take(struct sti_storage_read *read)
{
    struct copy *copy = malloc(sizeof *copy + read->bytes);
    size_t len = 0;
    for (uint32_t i = 0; i < read->slice_count; i++) {
        if (copy != NULL) {
            memcpy(copy->bytes + len, read->slices[i].data, read->slices[i].len);
        }
        len += read->slices[i].len;
        sti_slice_release(&read->slices[i]);
    }
    read->slice_count = 0;
    read->bytes = 0;
    return copy;
}

/* Write a batch without records that has the header `header`, but codec 0. Older versions kept the
 * codec of the removed records. */
static void put_empty(uint8_t *to, const uint8_t *from, const struct sti_batch_header *header)
{
    memmove(to, from, STI_BATCH_HEADER_LEN);
    if ((to[CODEC_POS] & STI_BATCH_CODEC_MASK) != 0) {
        sti_batch_gap(to, header->base_offset, sti_batch_last_offset(header), header->leader_epoch);
    }
}

int brk_fetch_drop_empty(struct sti_storage_read *read, bool is_last)
{
    size_t len = read->bytes, kept = 0;
    struct copy *copy = copy_take(read);
    if (copy == NULL) {
        return STI_E_NO_MEMORY;
    }
    for (size_t pos = 0; pos < len;) {
        struct sti_batch_header header;
        const uint8_t *batch = copy->bytes + pos;
        if (sti_batch_header_decode(batch, len - pos, &header, NULL) != STI_OK ||
            header.total_len > len - pos) {
            free(copy);
            return STI_E_DATA_LOSS;
        }
        pos += header.total_len;
        if (header.record_count > 0) {
            memmove(copy->bytes + kept, batch, header.total_len);
            kept += header.total_len;
        } else if (kept == 0 && pos == len && is_last) {
            put_empty(copy->bytes, batch, &header);
            kept = STI_BATCH_HEADER_LEN;
        }
    }
    if (kept == 0) {
        free(copy);
        return STI_OK;
    }
    struct copy *smaller = realloc(copy, sizeof *copy + kept);
    copy = smaller != NULL ? smaller : copy;
    read->slices[0] = copy_slice(copy, kept);
    read->slice_count = 1;
    read->bytes = kept;
    return STI_OK;
}

int brk_fetch_list_aborted(struct brk_fetch_row *row, struct sti_storage_partition *store,
                           struct sti_storage_read *read)
{
    struct buffer found = {0};
    int rc = brk_aborted_find(row->part, store, read->offset, read->next_offset, &found);
    if (row->version != atomic_load(&row->part->transactions.version)) {
        rc = STI_E_WOULD_BLOCK;
    }
    if (rc == STI_OK && found.len > 0) {
        struct copy *copy = row_has_aborted(row->row) ? malloc(sizeof *copy + found.len) : NULL;
        if (copy != NULL) {
            memcpy(copy->bytes, found.data, found.len);
            row->row->aborted = copy_slice(copy, found.len);
        } else {
            rc = row_has_aborted(row->row) ? STI_E_NO_MEMORY : STI_E_UNSUPPORTED;
        }
    }
    free(found.data);
    for (uint32_t i = 0; rc != STI_OK && i < read->slice_count; i++) {
        sti_slice_release(&read->slices[i]);
    }
    return rc;
}

static void scan_turn_run(struct sti_task *task)
{
    struct brk_fetch *f = STI_CONTAINER_OF(task, struct brk_fetch, turn.task);
    struct broker *broker = f->broker;
    uint64_t owner = f->turn.owner;
    brk_fetch_scan(f);
    turns_leave(&broker->requests->scanning, owner);
    sti_work_end(broker->pending);
}

void brk_fetch_post_scan(struct brk_fetch *f)
{
    f->turn.task.run = scan_turn_run;
    f->turn.owner = f->claim.owner;
    sti_work_begin(f->broker->pending); /* the turn ends after the fetch has responded */
    turns_enter(&f->broker->requests->scanning, &f->turn);
}
