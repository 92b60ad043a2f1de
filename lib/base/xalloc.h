/* xalloc.h -- allocations that cannot fail: they print one line and abort the process.
 *
 * A node that cannot get a small object cannot work, and a branch that tries to go on is never
 * tested. A crash loses no acknowledged record, and lets the other nodes take over.
 *
 * Use these functions if the size is a constant, has a small bound that was checked, or follows
 * from state that the node has already admitted. Use malloc, and return an error:
 *
 *   - if a client, a peer or a file chooses the size;
 *   - in pools, arenas and growing buffers;
 *   - in client/ and sdk/, and in what they call, because that runs in other people's programs.
 *
 * No function returns NULL, not even for a size of 0. Release the memory with free. @thread any
 */
#ifndef STREAMIT_LIB_BASE_XALLOC_H
#define STREAMIT_LIB_BASE_XALLOC_H

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Abort, also for the caller of a library that could not create a small object. */
__attribute__((cold, noreturn)) static inline void xalloc_fail(void)
{
    /* The log needs memory and its own thread, so the line goes straight to standard error. */
    (void)fputs(
        "streamit: out of memory: raise the memory limit of the process; for a node, you can "
        "also lower node.memory_bytes_max\n",
        stderr);
    abort();
}

/* Return the result of another allocator, or abort if it is NULL. */
static inline void *xcheck(void *memory)
{
    if (memory == NULL) {
        xalloc_fail();
    }
    return memory;
}

/* Allocate `len` bytes that are not initialized. */
static inline void *xmalloc(size_t len)
{
    return xcheck(malloc(len > 0 ? len : 1));
}

/* Allocate `count` zeroed items of `size` bytes. A product that overflows aborts too. */
static inline void *xcalloc(size_t count, size_t size)
{
    return xcheck(calloc(count > 0 ? count : 1, size > 0 ? size : 1));
}

/* Resize `memory`, which may be NULL, to `len` bytes. */
static inline void *xrealloc(void *memory, size_t len)
{
    return xcheck(realloc(memory, len > 0 ? len : 1));
}

/* Copy a string, which must not be NULL. */
static inline char *xstrdup(const char *text)
{
    return xcheck(strdup(text));
}

#endif /* STREAMIT_LIB_BASE_XALLOC_H */
