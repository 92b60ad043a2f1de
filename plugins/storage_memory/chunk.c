/* chunk.c -- the reference-counted blocks of anonymous memory that hold the batches.
 *
 * A chunk is mapped at its full size, but only the pages that were written use memory. Published
 * bytes never move or change, so a reader with a reference needs no lock. bytes_max counts the full
 * size.
 */
#include <stdlib.h>
#include <sys/mman.h>

#include "lib/base/xalloc.h"
#include "storage_memory.h"

static void chunk_free(struct sti_task *task)
{
    struct memlog_chunk *chunk = STI_CONTAINER_OF(task, struct memlog_chunk, task);
    struct memlog_store *store = chunk->store;

    (void)munmap(chunk->data, chunk->capacity);
    (void)atomic_fetch_sub(&store->bytes, (int64_t)chunk->capacity);
    sti_metric_sub(store->bytes_metric, chunk->capacity);
    free(chunk->batches);
    free(chunk);
    sti_work_end(store->work);
}

static void chunk_on_last_unref(struct sti_shared *shared)
{
    struct memlog_chunk *chunk = STI_CONTAINER_OF(shared, struct memlog_chunk, shared);
    chunk->store->host->post(chunk->store->host->ctx, &chunk->task);
}

void memlog_chunk_unref(struct memlog_chunk *chunk)
{
    if (chunk != NULL) {
        sti_shared_unref(&chunk->shared);
    }
}

struct memlog_chunk *memlog_chunk_new(struct memlog_store *store, int64_t base_offset,
                                      uint32_t capacity, bool *over_bound)
{
    /* Count the bytes first, so that two partitions cannot both take the last of them. */
    *over_bound =
        atomic_fetch_add(&store->bytes, (int64_t)capacity) + capacity > store->conf->bytes_max;

    uint8_t *data = MAP_FAILED;
    if (!*over_bound) {
        data = mmap(NULL, capacity, PROT_READ | PROT_WRITE,
                    MAP_PRIVATE | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
    }
    if (data == MAP_FAILED) {
        (void)atomic_fetch_sub(&store->bytes, (int64_t)capacity);
        return NULL;
    }

    struct memlog_chunk *chunk = xcalloc(1, sizeof *chunk);
    sti_shared_init(&chunk->shared, chunk_on_last_unref);
    chunk->task.run = chunk_free;
    chunk->capacity = capacity;
    chunk->store = store;
    chunk->data = data;
    chunk->base_offset = base_offset;
    chunk->max_timestamp = -1;
    sti_work_begin(store->work);
    sti_metric_add(store->bytes_metric, capacity);
    return chunk;
}

bool memlog_chunk_grow(struct memlog_chunk *chunk, uint32_t more)
{
    uint32_t needed = chunk->batch_count + more;
    if (needed > chunk->batch_capacity) {
        uint32_t capacity = MAX(needed, chunk->batch_capacity * 2);
        struct memlog_batch *batches = realloc(chunk->batches, capacity * sizeof *batches);
        if (batches == NULL) {
            return false;
        }
        chunk->batches = batches;
        chunk->batch_capacity = capacity;
    }
    return true;
}

int64_t memlog_chunk_newest(const struct memlog_chunk *chunk)
{
    if (chunk->size == 0) {
        return -1;
    }

    /* Records without a plausible timestamp age from the time of the last append. */
    if (chunk->max_timestamp < STI_TIMESTAMP_MS_MIN) {
        return chunk->last_ms;
    }
    return chunk->max_timestamp;
}

uint32_t memlog_chunk_find(const struct memlog_chunk *chunk, int64_t offset)
{
    uint32_t low = 0, high = chunk->batch_count;
    while (low < high) {
        uint32_t mid = low + (high - low) / 2;
        if (chunk->batches[mid].last_offset < offset) {
            low = mid + 1;
        } else {
            high = mid;
        }
    }
    return low;
}

uint32_t memlog_find(const struct sti_storage_partition *part, int64_t offset)
{
    uint32_t low = 0, high = part->chunk_count;
    while (high - low > 1) {
        uint32_t mid = low + (high - low) / 2;
        if (part->chunks[mid]->base_offset <= offset) {
            low = mid;
        } else {
            high = mid;
        }
    }
    return low;
}

void memlog_chunks_grow(struct sti_storage_partition *part, uint32_t more)
{
    uint32_t needed = part->chunk_count + more;
    if (needed > part->chunk_capacity) {
        uint32_t capacity = MAX(needed, part->chunk_capacity * 2);
        part->chunks = xrealloc(part->chunks, capacity * sizeof(*part->chunks));
        part->chunk_capacity = capacity;
    }
}
