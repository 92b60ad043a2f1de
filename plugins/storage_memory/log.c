/* log.c -- appends, reads, trims, truncates, resets and replaces the log of a partition.
 *
 * An append first copies its batches into the active chunk and into new chunks, without a lock. It
 * then publishes them under part->mu, so an error in between leaves the log unchanged.
 */
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include "storage_memory.h"

enum { CHUNK_MIN = 4096, CHUNK_FIRST = 65536, CHUNK_MAX = 1 << 20 };

static struct memlog_chunk *active_of(const struct sti_storage_partition *part)
{
    return part->chunks[part->chunk_count - 1];
}

/* ---- append -------------------------------------------------------------------------------- */

static int check_op(const struct sti_storage_partition *part, const struct sti_storage_append *op,
                    struct sti_err *err)
{
    int64_t next = part->written_end;
    for (uint32_t i = 0; i < op->batch_count; i++) {
        const struct sti_append_batch *batch = op->batches[i];
        if (batch->len > INT32_MAX) {
            return sti_err_set(err, STI_E_MESSAGE_TOO_LARGE,
                               "%s-%" PRId32 ": a batch of %" PRIu64
                               " bytes is larger than a segment",
                               part->topic, part->partition, batch->len);
        }

        bool continues_log = batch->base_offset == next && batch->last_offset >= batch->base_offset;
        if (!continues_log || batch->len < STI_BATCH_HEADER_LEN ||
            sti_slices_len(batch->slices, batch->slice_count) + STI_BATCH_PATCH_LEN != batch->len) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "%s-%" PRId32 ": the batch at offset %" PRId64
                               " does not continue the log, which ends at %" PRId64,
                               part->topic, part->partition, batch->base_offset, next);
        }
        next = batch->last_offset + 1;
    }

    return STI_OK;
}

/* The size of a new chunk whose first batch has `len` bytes. It grows with the partition. */
static uint32_t chunk_capacity(const struct sti_storage_partition *part, uint64_t len)
{
    int64_t limit = MIN(part->settings.segment_bytes, CHUNK_MAX);
    int64_t needed = MIN(MAX((int64_t)part->bytes, CHUNK_FIRST), limit);
    return (uint32_t)MAX((int64_t)len, needed);
}

static void copy_batch(uint8_t *out, const struct sti_append_batch *batch)
{
    memcpy(out, batch->head, STI_BATCH_PATCH_LEN);
    out += STI_BATCH_PATCH_LEN;

    for (uint32_t i = 0; i < batch->slice_count; i++) {
        if (batch->slices[i].len > 0) {
            memcpy(out, batch->slices[i].data, (size_t)batch->slices[i].len);
            out += batch->slices[i].len;
        }
    }
}

/* The clock may have been ahead when the chunk began, so a negative age counts too. */
static bool is_expired(const struct sti_storage_partition *part, const struct memlog_chunk *chunk)
{
    return part->settings.segment_ms > 0 && chunk->size > 0 &&
           llabs(sti_now_ms(part->store->host) - chunk->first_ms) >= part->settings.segment_ms;
}

/* The chunks that an append writes to. Chunk 0 was the active one; the others are new. */
struct fill {
    struct memlog_chunk **chunks;
    uint32_t *first; /* for each chunk: its first batch in op->batches */
    uint32_t count;
};

static int add_chunk(struct sti_storage_partition *part, struct fill *fill, uint32_t batch,
                     const struct sti_append_batch *first, struct sti_err *err)
{
    bool over;
    struct memlog_chunk *chunk =
        memlog_chunk_new(part->store, first->base_offset, chunk_capacity(part, first->len), &over);
    if (chunk == NULL) {
        if (over) {
            sti_metric_add(part->store->refused_metric, 1);
            return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                               "%s-%" PRId32 ": bytes_max = %" PRId64 " of storage %s is reached",
                               part->topic, part->partition, part->store->conf->bytes_max,
                               part->store->host->instance);
        }
        return sti_err_set(err, STI_E_NO_MEMORY, "%s-%" PRId32 ": out of memory", part->topic,
                           part->partition);
    }

    fill->chunks[fill->count] = chunk;
    fill->first[fill->count++] = batch;
    return STI_OK;
}

/* Copy all batches into chunks, without publishing them. */
static int fill_chunks(struct sti_storage_partition *part, const struct sti_storage_append *op,
                       struct fill *fill, struct sti_err *err)
{
    struct memlog_chunk *chunk = active_of(part);

    fill->chunks[0] = chunk;
    fill->first[0] = 0;
    fill->count = 1;
    bool full = is_expired(part, chunk);

    uint64_t used = chunk->size;
    for (uint32_t i = 0; i < op->batch_count; i++) {
        const struct sti_append_batch *batch = op->batches[i];
        uint64_t limit = used == 0 ? chunk->capacity
                                   : MIN((uint64_t)part->settings.segment_bytes, chunk->capacity);
        if (full || used + batch->len > limit) {
            int rc = add_chunk(part, fill, i, batch, err);
            if (rc != STI_OK) {
                return rc;
            }
            chunk = fill->chunks[fill->count - 1];
            used = 0;
            full = false;
        }

        copy_batch(chunk->data + used, batch);
        used += batch->len;
    }

    return STI_OK;
}

/* Grow all arrays in advance, so that publishing cannot fail. @locks part->mu held */
static bool reserve(struct sti_storage_partition *part, const struct sti_storage_append *op,
                    const struct fill *fill)
{
    STI_ASSERT_LOCKED(&part->mu);
    memlog_chunks_grow(part, fill->count - 1);

    bool ok = true;
    for (uint32_t c = 0; c < fill->count && ok; c++) {
        uint32_t end = c + 1 < fill->count ? fill->first[c + 1] : op->batch_count;
        ok = memlog_chunk_grow(fill->chunks[c], end - fill->first[c]);
    }
    return ok;
}

/* Make the copied batches visible to readers. @locks part->mu held */
static void publish(struct sti_storage_partition *part, const struct sti_storage_append *op,
                    const struct fill *fill)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t now_ms = sti_now_ms(part->store->host);

    for (uint32_t c = 0; c < fill->count; c++) {
        struct memlog_chunk *chunk = fill->chunks[c];
        uint32_t end = c + 1 < fill->count ? fill->first[c + 1] : op->batch_count;

        if (c > 0 && active_of(part)->size == 0 && part->chunk_count > 0) {
            /* The active chunk was empty and too small: the new one takes its place. */
            memlog_chunk_unref(active_of(part));
            part->chunk_count--;
        }

        if (c > 0) {
            part->chunks[part->chunk_count++] = chunk;
        }

        for (uint32_t i = fill->first[c]; i < end; i++) {
            const struct sti_append_batch *batch = op->batches[i];
            chunk->last_ms = now_ms;

            if (chunk->size == 0) {
                chunk->first_ms = now_ms;
            }

            chunk->batches[chunk->batch_count++] =
                (struct memlog_batch){.base_offset = batch->base_offset,
                                      .last_offset = batch->last_offset,
                                      .max_timestamp = batch->max_timestamp,
                                      .pos = chunk->size,
                                      .len = (uint32_t)batch->len,
                                      .leader_epoch = batch->leader_epoch};
            chunk->size += (uint32_t)batch->len;
            STI_ASSERT(chunk->size <= chunk->capacity && batch->base_offset == part->written_end);
            chunk->max_timestamp = MAX(chunk->max_timestamp, batch->max_timestamp);
            part->bytes += batch->len;
            part->written_end = batch->last_offset + 1;
            part->last_epoch = batch->leader_epoch;
        }
    }
}

static int append_batches(struct sti_storage_partition *part, struct sti_storage_append *op,
                          struct sti_err *err)
{
    int rc = check_op(part, op, err);
    if (rc != STI_OK || op->batch_count == 0) {
        return rc;
    }

    struct fill fill = {.chunks = calloc(op->batch_count + 1, sizeof(*fill.chunks)),
                        .first = calloc(op->batch_count + 1, sizeof *fill.first)};
    bool memory = fill.chunks != NULL && fill.first != NULL;
    if (memory) {
        rc = fill_chunks(part, op, &fill, err);
    }

    /* Reserve first: publishing must not fail halfway, with some batches visible. */
    if (memory && rc == STI_OK) {
        pthread_mutex_lock(&part->mu);
        memory = reserve(part, op, &fill);
        if (memory) {
            publish(part, op, &fill);
        }
        pthread_mutex_unlock(&part->mu);
    }

    if (!memory) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "%s-%" PRId32 ": out of memory", part->topic,
                         part->partition);
    }

    for (uint32_t c = 1; rc != STI_OK && c < fill.count; c++) {
        memlog_chunk_unref(fill.chunks[c]);
    }

    free(fill.chunks);
    free(fill.first);
    return rc;
}

int memlog_append(struct sti_storage_partition *part, struct sti_storage_append *op)
{
    struct sti_err err = {0};
    int rc = append_batches(part, op, &err);

    op->written_end = part->written_end;
    op->bytes_needed = 0;
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}

/* ---- read ---------------------------------------------------------------------------------- */

/* Add one slice of whole batches, and advance *offset.
 * @return false if nothing more fits
 * @locks part->mu held */
static bool read_chunk(struct sti_storage_partition *part, struct sti_storage_read *op, int64_t end,
                       int64_t *offset)
{
    STI_ASSERT_LOCKED(&part->mu);
    struct memlog_chunk *chunk = part->chunks[memlog_find(part, *offset)];
    uint32_t from = memlog_chunk_find(chunk, *offset), to = from;
    uint64_t len = 0;

    while (to < chunk->batch_count && chunk->batches[to].base_offset < end) {
        uint64_t more = chunk->batches[to].len;
        bool first = op->slice_count == 0 && to == from;
        if (!first && op->bytes + len + more > op->max_bytes) {
            break;
        }
        len += more;
        to++;
    }

    if (to == from) {
        return false;
    }

    op->slices[op->slice_count++] =
        sti_shared_slice(&chunk->shared, chunk->data + chunk->batches[from].pos, (size_t)len);
    op->bytes += len;
    op->next_offset = *offset = chunk->batches[to - 1].last_offset + 1;
    op->last_epoch = chunk->batches[to - 1].leader_epoch;
    return true;
}

static int read_slices(struct sti_storage_partition *part, struct sti_storage_read *op,
                       struct sti_err *err)
{
    int rc = STI_OK;
    int64_t offset = op->offset;

    op->slice_count = 0;
    op->bytes = 0;
    op->next_offset = offset;
    op->last_epoch = -1;

    pthread_mutex_lock(&part->mu);
    int64_t end = MIN(op->end_offset, part->written_end);

    if (offset < part->log_start || offset > part->written_end) {
        rc = sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                         "%s-%" PRId32 ": offset %" PRId64 " is outside the log, %" PRId64
                         "..%" PRId64,
                         part->topic, part->partition, offset, part->log_start, part->written_end);
    }

    while (rc == STI_OK && offset < end && op->slice_count < op->slice_max) {
        /* The limit on bytes applies only once there is a slice, so that readers can advance. */
        bool is_full = op->slice_count > 0 && op->bytes >= op->max_bytes;
        if (is_full || !read_chunk(part, op, end, &offset)) {
            break;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

int memlog_read(struct sti_storage_partition *part, struct sti_storage_read *op)
{
    struct sti_err err = {0};
    int rc = read_slices(part, op, &err);
    op->done(op, rc, rc == STI_OK ? NULL : &err);
    return STI_OK;
}

int memlog_headers(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                   int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                   struct sti_err *err)
{
    return sti_storage_headers(memlog_read, part, offset, end_offset, visit, arg, err);
}

int memlog_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                           int64_t *offset, int64_t *found_ms, struct sti_err *err)
{
    *offset = *found_ms = -1;

    pthread_mutex_lock(&part->mu);
    for (uint32_t c = 0; c < part->chunk_count && *offset < 0; c++) {
        const struct memlog_chunk *chunk = part->chunks[c];
        if (chunk->max_timestamp < timestamp_ms) {
            continue;
        }

        for (uint32_t i = 0; i < chunk->batch_count && *offset < 0; i++) {
            const struct memlog_batch *batch = &chunk->batches[i];
            if (batch->max_timestamp >= timestamp_ms && batch->last_offset >= part->log_start) {
                *offset = MAX(batch->base_offset, part->log_start);
                *found_ms = batch->max_timestamp;
            }
        }
    }
    pthread_mutex_unlock(&part->mu);

    if (*offset >= 0) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_NOT_FOUND, "%s-%" PRId32 ": all batches are older than %" PRId64,
                       part->topic, part->partition, timestamp_ms);
}

/* ---- removing records ----------------------------------------------------------------------- */

int memlog_closed_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                          uint64_t *bytes, int64_t *max_timestamp)
{
    pthread_mutex_lock(&part->mu);
    uint32_t i = memlog_find(part, offset);
    bool closed = i + 1 < part->chunk_count;
    *end_offset = closed ? part->chunks[i + 1]->base_offset : -1;
    *bytes = closed ? part->chunks[i]->size : 0;
    *max_timestamp = closed ? memlog_chunk_newest(part->chunks[i]) : -1;
    pthread_mutex_unlock(&part->mu);
    return closed ? STI_OK : STI_E_NOT_FOUND;
}

int memlog_roll(struct sti_storage_partition *part, struct sti_err *err)
{
    int rc = STI_OK;
    bool over = false;

    pthread_mutex_lock(&part->mu);
    if (is_expired(part, active_of(part))) {
        memlog_chunks_grow(part, 1);
        struct memlog_chunk *fresh =
            memlog_chunk_new(part->store, part->written_end, CHUNK_MIN, &over);
        if (fresh != NULL) {
            part->chunks[part->chunk_count++] = fresh;
        } else {
            rc = sti_err_set(err, over ? STI_E_RESOURCE_EXHAUSTED : STI_E_NO_MEMORY,
                             "%s-%" PRId32 ": no memory for a new segment", part->topic,
                             part->partition);
        }
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

int memlog_trim(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&part->mu);
    if (new_start > part->written_end) {
        rc = sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                         "%s-%" PRId32 ": trim to %" PRId64 ": the log ends at %" PRId64,
                         part->topic, part->partition, new_start, part->written_end);
    } else if (new_start >= part->log_start) { /* a truncation can leave a chunk below the start */
        uint32_t gone = 0;
        part->log_start = new_start;

        while (gone + 1 < part->chunk_count && part->chunks[gone + 1]->base_offset <= new_start) {
            part->bytes -= part->chunks[gone]->size;
            memlog_chunk_unref(part->chunks[gone++]);
        }

        memmove(part->chunks, part->chunks + gone,
                (part->chunk_count - gone) * sizeof(*part->chunks));
        part->chunk_count -= gone;
        bool over;

        struct memlog_chunk *fresh = NULL;
        if (new_start == part->written_end && active_of(part)->size > 0) {
            fresh = memlog_chunk_new(part->store, new_start, CHUNK_MIN, &over);
        }
        if (fresh != NULL) { /* all records of the active chunk are trimmed too */
            part->bytes -= active_of(part)->size;
            memlog_chunk_unref(active_of(part));
            part->chunks[part->chunk_count - 1] = fresh;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* Copy the first `batch_count` batches to a new chunk. A truncation cannot reuse the old chunk,
 * because readers may hold slices of it. */
static struct memlog_chunk *copy_prefix(struct sti_storage_partition *part,
                                        const struct memlog_chunk *from, uint32_t batch_count,
                                        bool *over)
{
    uint32_t len = batch_count == 0
                       ? 0
                       : from->batches[batch_count - 1].pos + from->batches[batch_count - 1].len;

    struct memlog_chunk *chunk =
        memlog_chunk_new(part->store, from->base_offset, len < CHUNK_MIN ? CHUNK_MIN : len, over);
    if (chunk != NULL && !memlog_chunk_grow(chunk, batch_count)) {
        memlog_chunk_unref(chunk);
        chunk = NULL;
    }

    if (chunk != NULL && batch_count > 0) {
        memcpy(chunk->data, from->data, len);
        memcpy(chunk->batches, from->batches, batch_count * sizeof *chunk->batches);
        chunk->first_ms = from->first_ms;
        chunk->last_ms = from->last_ms;
        chunk->size = len;

        chunk->batch_count = batch_count;
        for (uint32_t i = 0; i < batch_count; i++) {
            chunk->max_timestamp = MAX(chunk->max_timestamp, chunk->batches[i].max_timestamp);
        }
    }

    return chunk;
}

int memlog_truncate(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    if (offset >= part->written_end) {
        return STI_OK;
    }

    uint32_t first = memlog_find(part, offset);
    struct memlog_chunk *chunk = part->chunks[first];
    uint32_t batch = memlog_chunk_find(chunk, offset);

    if (offset < chunk->base_offset) {
        return sti_err_set(err, STI_E_OFFSET_OUT_OF_RANGE,
                           "%s-%" PRId32 ": truncate to %" PRId64 ": the log starts later",
                           part->topic, part->partition, offset);
    }
    if (batch < chunk->batch_count && chunk->batches[batch].base_offset < offset) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%" PRId32 ": truncate to %" PRId64 ": not the start of a batch",
                           part->topic, part->partition, offset);
    }

    /* Readers may still refer to the chunk, so later appends must not overwrite its bytes. */
    bool over;
    struct memlog_chunk *fresh = copy_prefix(part, chunk, batch, &over);
    if (fresh == NULL) {
        return sti_err_set(err, over ? STI_E_RESOURCE_EXHAUSTED : STI_E_NO_MEMORY,
                           "%s-%" PRId32 ": truncate: %s", part->topic, part->partition,
                           over ? "bytes_max is reached" : "out of memory");
    }

    pthread_mutex_lock(&part->mu);
    for (uint32_t i = first; i < part->chunk_count; i++) {
        part->bytes -= part->chunks[i]->size;
        memlog_chunk_unref(part->chunks[i]);
    }

    part->chunks[first] = fresh;
    part->chunk_count = first + 1;
    part->bytes += fresh->size;
    part->written_end = offset;
    part->log_start = MIN(part->log_start, offset);

    part->last_epoch = -1;
    for (uint32_t i = first + 1; i > 0 && part->last_epoch < 0; i--) {
        const struct memlog_chunk *last = part->chunks[i - 1];
        if (last->batch_count > 0) {
            part->last_epoch = last->batches[last->batch_count - 1].leader_epoch;
        }
    }
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

int memlog_reset(struct sti_storage_partition *part, int64_t offset, struct sti_err *err)
{
    if (offset < 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "%s-%" PRId32 ": reset to %" PRId64 ": the log cannot start there",
                           part->topic, part->partition, offset);
    }

    /* Allocate first, so that a failure leaves the log as it was. */
    bool over = false;
    struct memlog_chunk *fresh = memlog_chunk_new(part->store, offset, CHUNK_MIN, &over);
    if (fresh == NULL) {
        return sti_err_set(err, over ? STI_E_RESOURCE_EXHAUSTED : STI_E_NO_MEMORY,
                           "%s-%" PRId32 ": reset to %" PRId64 ": %s", part->topic, part->partition,
                           offset, over ? "bytes_max is reached" : "out of memory");
    }

    pthread_mutex_lock(&part->mu);
    for (uint32_t i = 0; i < part->chunk_count; i++) {
        memlog_chunk_unref(part->chunks[i]);
    }

    part->chunks[0] = fresh;
    part->chunk_count = 1;
    part->bytes = 0;
    part->log_start = part->written_end = offset;
    part->last_epoch = -1;
    pthread_mutex_unlock(&part->mu);
    return STI_OK;
}

int memlog_replace(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                   struct sti_err *err)
{
    int64_t from = staged->log_start;
    int64_t to = staged->written_end;
    int rc = STI_OK;

    pthread_mutex_lock(&part->mu);
    uint32_t first = memlog_find(part, from);
    uint32_t end = first;
    uint32_t count = staged->chunk_count;
    while (end < part->chunk_count && part->chunks[end]->base_offset < to) {
        end++;
    }

    /* The last chunk takes the appends, so the range must end before it. */
    bool starts_at_chunk = part->chunks[first]->base_offset == from;
    bool ends_at_chunk = end != part->chunk_count && part->chunks[end]->base_offset == to;
    if (!starts_at_chunk || !ends_at_chunk || end == first) {
        rc = sti_err_set(err, STI_E_PRECONDITION,
                         "%s-%" PRId32 ": replace %" PRId64 " to %" PRId64
                         ": not a range of whole closed segments",
                         part->topic, part->partition, from, to);
    } else {
        memlog_chunks_grow(part, count);
        for (uint32_t i = first; i < end; i++) {
            part->bytes -= part->chunks[i]->size;
            memlog_chunk_unref(part->chunks[i]);
        }

        memmove(part->chunks + first + count, part->chunks + end,
                (part->chunk_count - end) * sizeof(*part->chunks));
        memcpy(part->chunks + first, staged->chunks, count * sizeof(*part->chunks));
        part->chunk_count = part->chunk_count - (end - first) + count;
        part->bytes += staged->bytes;
        staged->chunk_count = 0; /* `part` owns the chunks now */
    }
    pthread_mutex_unlock(&part->mu);

    (void)memlog_close(staged, NULL);
    return rc;
}
