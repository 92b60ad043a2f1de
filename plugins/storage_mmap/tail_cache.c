/* tail_cache.c -- keeps the newest batches of a partition in memory, for readers that keep up.
 *
 * The cache is a copy of the last published bytes of the active segment, in whole batches. Readers
 * size it: a small read from the end of the file asks for a few times its distance from that end.
 * So a partition without such readers, or with large batches, has no cache and its appends copy
 * nothing. A read gets a copy of its own, so that a slow client holds neither the cache nor the
 * file.
 *
 * The cache belongs to the open file, and is freed when that is closed, truncated or rolled, or
 * when nobody reads it. All instances share one limit; beyond it, readers use the file.
 *
 * Every function runs with part->mu held.
 */
#include <stdlib.h>
#include <string.h>

#include "lib/base/encoding.h"
#include "storage_mmap.h"

enum {
    CAPACITY_MIN = 1024,
    CAPACITY_MAX = STI_READ_COPY_MAX,
    DISTANCES = 4, /* the capacity, as a multiple of a reader's distance from the end */
    UNREAD_BYTES_MAX = 4 * CAPACITY_MAX /* appended without a read, before the cache is freed */
};

/* Positions in a batch header. */
enum { LENGTH_POS = 8, EPOCH_POS = 12 };

static uint32_t batch_len(const struct seglog_tail *tail, uint32_t at)
{
    return EPOCH_POS + load_be32(tail->data + at + LENGTH_POS);
}

/* The base offset of the batch at `at`, which may be the end of the cache. */
static int64_t offset_at(const struct sti_storage_partition *part, const struct seglog_tail *tail,
                         uint32_t at)
{
    STI_ASSERT(at <= tail->len);
    return at == tail->len ? part->written_end : (int64_t)load_be64(tail->data + at);
}

void seglog_tail_free(struct seglog_file *file)
{
    if (file != NULL && file->tail.data != NULL) {
        sti_metric_sub(file->store->metrics.tail_bytes, file->tail.capacity);
        free(file->tail.data);
        file->tail = (struct seglog_tail){0};
    }
}

void seglog_tail_missed(struct sti_storage_partition *part, uint64_t serial, uint32_t pos)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct seglog_segment *seg = seglog_segment_active(part);
    struct sti_metric *used = part->store->metrics.tail_bytes;
    if (seg->serial != serial || seg->file == NULL || used == NULL) {
        return;
    }

    /* A full cache drops half of its bytes, so a reader further back would still miss it. */
    if (seg->size - pos > CAPACITY_MAX / 2) {
        return;
    }

    struct seglog_tail *tail = &seg->file->tail;
    uint32_t capacity = MIN(MAX(DISTANCES * (seg->size - pos), CAPACITY_MIN), CAPACITY_MAX);
    if (capacity <= tail->capacity) {
        return;
    }

    /* Add before the check, so that two partitions cannot both take the last bytes. */
    uint32_t more = capacity - tail->capacity;
    sti_metric_add(used, more);

    uint8_t *data = NULL;
    if (gauge_value(used) <= part->store->tail_bytes_max) {
        data = realloc(tail->data, capacity);
    }
    if (data == NULL) {
        sti_metric_sub(used, more);
        return;
    }

    tail->data = data;
    tail->capacity = capacity;
}

/* Make room for `len` bytes. A full cache drops about half, so that few appends move bytes. */
static void make_room(struct seglog_tail *tail, uint32_t len)
{
    uint32_t at = 0;
    uint32_t kept_max = MIN(tail->capacity / 2, tail->capacity - len);
    if (tail->len + len <= tail->capacity) {
        return;
    }

    while (tail->len - at > kept_max) {
        at += batch_len(tail, at);
        STI_ASSERT(at <= tail->len);
    }

    tail->len -= at;
    memmove(tail->data, tail->data + at, tail->len);
}

static void put(struct seglog_tail *tail, const uint8_t *data, uint64_t len)
{
    if (len > 0) {
        memcpy(tail->data + tail->len, data, (size_t)len);
        tail->len += (uint32_t)len;
    }
}

void seglog_tail_append(struct seglog_file *file, struct sti_append_batch *const *batches,
                        uint32_t count, uint64_t len)
{
    if (file == NULL || file->tail.data == NULL) {
        return;
    }

    struct seglog_tail *tail = &file->tail;
    if (tail->unread + len > UNREAD_BYTES_MAX) {
        seglog_tail_free(file);
        return;
    }

    tail->unread += (uint32_t)len;
    if (len > tail->capacity) {
        /* The cache must end where the segment does, so the older batches go too. */
        tail->len = 0;
        return;
    }

    make_room(tail, (uint32_t)len);
    for (uint32_t i = 0; i < count; i++) {
        put(tail, batches[i]->head, STI_BATCH_PATCH_LEN);
        for (uint32_t j = 0; j < batches[i]->slice_count; j++) {
            put(tail, batches[i]->slices[j].data, batches[i]->slices[j].len);
        }
    }
}

bool seglog_tail_read(struct sti_storage_partition *part, struct sti_storage_read *op,
                      uint32_t *end_pos)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct seglog_segment *seg = seglog_segment_active(part);

    int64_t end = MIN(op->end_offset, part->written_end);
    if (seg->file == NULL || part->corrupt) {
        return false;
    }

    /* Errors and empty reads are left to the path through the file. */
    bool in_log = op->offset >= part->log_start && op->offset < end;
    if (!in_log || op->offset < offset_at(part, &seg->file->tail, 0)) {
        return false;
    }

    struct seglog_tail *tail = &seg->file->tail;
    uint32_t from = 0;
    uint32_t to = batch_len(tail, 0);
    while (offset_at(part, tail, to) <= op->offset) {
        from = to;
        to += batch_len(tail, to);
    }

    /* The first batch is returned whatever its size. The others must fit. */
    uint32_t last = from;
    while (offset_at(part, tail, to) < end && to + batch_len(tail, to) - from <= op->max_bytes) {
        last = to;
        to += batch_len(tail, to);
    }

    if (!seglog_slice_copy(tail->data + from, to - from, &op->slices[0])) {
        return false;
    }

    op->slice_count = 1;
    op->bytes = to - from;
    op->next_offset = offset_at(part, tail, to);
    op->last_epoch = (int32_t)load_be32(tail->data + last + EPOCH_POS);
    *end_pos = seg->size - (tail->len - to);
    tail->unread = 0;
    return true;
}
