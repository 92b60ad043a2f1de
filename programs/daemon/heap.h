/* heap.h -- tunes malloc, and returns its free memory to the system.
 *
 * Fresh pages are expensive, so malloc keeps what the node frees. That memory is returned when the
 * node is idle, and when a busy node holds clearly more than its measured peak use.
 *
 * Threads. Only the main thread calls these functions.
 */
#ifndef STREAMIT_DAEMON_HEAP_H
#define STREAMIT_DAEMON_HEAP_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* A busy node returns no memory while it holds less than this, and less than half of
 * memory_bytes. */
enum { HEAP_KEPT_BYTES = 256 << 20 };

/* The state of heap_trim. Set the first field, and the others to zero. */
struct heap {
    uint64_t memory_bytes; /* node.memory_bytes_max; 0: unknown */
    uint64_t tasks;        /* the count at the start of this period */
    uint32_t age_ms;       /* time since this period started */
    bool idle;             /* the node was idle in the last period */
    size_t free_bytes;     /* what the last trim of an idle node could not return */
    size_t used_bytes;     /* the most that was resident after a trim, since the node was idle */
    uint32_t wait_ms;      /* the last result of heap_trim */
};

/* Allow an arena for each core, so that threads rarely share its lock. Each arena keeps free
 * memory, so there are fewer under a low limit on memory. Call this before any thread exists. */
void heap_limit_arenas(int32_t cores, uint64_t memory_bytes);

/* Let malloc keep free memory. Call this only after the start: calloc clears memory that was kept,
 * which would make the large, empty tables of an idle node resident. */
void heap_keep_free_memory(void);

/* The resident anonymous memory of the process in bytes, or 0 if it cannot be read. */
size_t heap_resident_bytes(void);

/* Return free memory to the system if the node is idle or holds too much.
 * @param tasks  the number of tasks that the node has run since its start
 * @return the milliseconds after which to call again */
uint32_t heap_trim(struct heap *heap, uint64_t tasks);

#endif /* STREAMIT_DAEMON_HEAP_H */
