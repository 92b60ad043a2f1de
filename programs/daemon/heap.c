/* heap.c -- the settings of glibc's malloc, and the times at which malloc_trim runs. */
#include "heap.h"

#include <fcntl.h>
#include <malloc.h>
#include <stdlib.h>
#include <unistd.h>

#include "streamit/minmax.h"

/* gRPC takes its read blocks from malloc; without these thresholds each block of more than 128 KB
 * costs page faults. Blocks from 8 MB on return to the system at once: otherwise each arena would
 * keep the buffers of a decompressed batch. */
enum {
    MALLOC_MMAP_BYTES = 8 << 20,
    MALLOC_TRIM_BYTES = 512 << 20,
    MALLOC_TOP_PAD_BYTES = 1 << 20,
    MALLOC_ARENAS_MIN = 4,
    MEMORY_BYTES_PER_ARENA = 512 << 20,
    PERIOD_MS = 2000,
    BUSY_WAIT_MS = 100,       /* a flood can allocate 100 MB in this time */
    TRIMMED_WAIT_MS = 500,    /* limits the cost for a load that needs the memory again */
    IDLE_TASKS = 200,         /* with more tasks in one period the node is not idle */
    IDLE_FREE_BYTES = 2 << 20 /* less free memory is not worth a malloc_trim */
};

void heap_limit_arenas(int32_t cores, uint64_t memory_bytes)
{
    uint64_t arenas = MIN((uint64_t)cores, memory_bytes / MEMORY_BYTES_PER_ARENA);
    (void)mallopt(M_ARENA_MAX, (int)MAX(arenas, MALLOC_ARENAS_MIN));
}

void heap_keep_free_memory(void)
{
    (void)mallopt(M_MMAP_THRESHOLD, MALLOC_MMAP_BYTES);
    (void)mallopt(M_TRIM_THRESHOLD, MALLOC_TRIM_BYTES);
    (void)mallopt(M_TOP_PAD, MALLOC_TOP_PAD_BYTES);
}

/* /proc/self/statm starts with three numbers of pages: mapped, resident, and resident in files. */
size_t heap_resident_bytes(void)
{
    char text[128] = {0}, *at = text;
    int fd = open("/proc/self/statm", O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return 0;
    }

    ssize_t len = read(fd, text, sizeof text - 1);
    (void)close(fd);
    (void)strtoul(at, &at, 10);
    size_t resident = strtoul(at, &at, 10), shared = strtoul(at, &at, 10);
    return len > 0 ? (resident - shared) * (size_t)sysconf(_SC_PAGESIZE) : 0;
}

static void trim_idle(struct heap *heap)
{
    size_t free_bytes = mallinfo2().fordblks;

    /* Memory that the last trim could not return stays free, so wait until there is more. */
    if (free_bytes > IDLE_FREE_BYTES && free_bytes > heap->free_bytes + IDLE_FREE_BYTES / 2) {
        (void)malloc_trim(MALLOC_TOP_PAD_BYTES);
        heap->free_bytes = mallinfo2().fordblks;
    }
    heap->used_bytes = 0;
}

static size_t kept_bytes(const struct heap *heap)
{
    if (heap->memory_bytes == 0) {
        return HEAP_KEPT_BYTES;
    }
    return (size_t)MIN(heap->memory_bytes / 2, (uint64_t)HEAP_KEPT_BYTES);
}

/* The free memory of one arena serves neither the others nor large blocks, so different loads in a
 * row would add up. @return true if it has trimmed */
static bool trim_excess(struct heap *heap, size_t resident)
{
    if (resident <= MAX(kept_bytes(heap), heap->used_bytes + heap->used_bytes / 8)) {
        return false;
    }

    (void)malloc_trim(MALLOC_TOP_PAD_BYTES);
    size_t used = heap_resident_bytes();
    heap->used_bytes = MAX(heap->used_bytes, used);
    return true;
}

uint32_t heap_trim(struct heap *heap, uint64_t tasks)
{
    heap->age_ms += heap->wait_ms;
    if (heap->age_ms >= PERIOD_MS) {
        heap->idle = tasks - heap->tasks < IDLE_TASKS;
        heap->tasks = tasks;
        heap->age_ms = 0;
    }

    heap->wait_ms = PERIOD_MS;
    if (heap->idle) {
        trim_idle(heap);
        return heap->wait_ms;
    }

    heap->free_bytes = 0;
    size_t resident = heap_resident_bytes();
    if (resident > kept_bytes(heap) / 2) {
        heap->wait_ms = trim_excess(heap, resident) ? TRIMMED_WAIT_MS : BUSY_WAIT_MS;
    }

    return heap->wait_ms;
}
