/* streamit/alloc.h -- allocations that cannot fail, and a string that grows.
 *
 * The functions sti_x... print one line and abort the process if memory has run out, as the node
 * does. Use them if the size is a constant, or has a small bound that was checked. If a client, a
 * peer or a file chooses the size, use malloc, and return an error.
 *
 * They never return NULL, not even for a size of 0. Release the memory with free. Any thread.
 */
#ifndef STREAMIT_ALLOC_H
#define STREAMIT_ALLOC_H

#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

/* Abort, also for the caller of a library that could not create a small object. */
__attribute__((cold, noreturn)) static inline void sti_xalloc_fail(void)
{
    /* The log needs memory and its own thread, so the line goes straight to standard error. */
    (void)fputs(
        "streamit: out of memory: raise the memory limit of the process; for a node, you can "
        "also lower node.memory_bytes_max\n",
        stderr);
    abort();
}

/* Return the result of another allocator, or abort if it is NULL. */
static inline void *sti_xcheck(void *memory)
{
    if (memory == NULL) {
        sti_xalloc_fail();
    }
    return memory;
}

/* Allocate `len` bytes that are not initialized. */
static inline void *sti_xmalloc(size_t len)
{
    return sti_xcheck(malloc(len > 0 ? len : 1));
}

/* Allocate `count` zeroed items of `size` bytes. A product that overflows aborts too. */
static inline void *sti_xcalloc(size_t count, size_t size)
{
    return sti_xcheck(calloc(count > 0 ? count : 1, size > 0 ? size : 1));
}

/* Resize `memory`, which may be NULL, to `len` bytes. */
static inline void *sti_xrealloc(void *memory, size_t len)
{
    return sti_xcheck(realloc(memory, len > 0 ? len : 1));
}

/* Copy a string, which must not be NULL. */
static inline char *sti_xstrdup(const char *text)
{
    size_t size = strlen(text) + 1;
    return (char *)memcpy(sti_xmalloc(size), text, size);
}

/* The next capacity of a buffer that has no room for `len` more bytes. It doubles, so appends take
 * amortized constant time. @return bytes, more than `capacity` + `len`; 0 if that is too large */
static inline size_t sti_grown_capacity(size_t capacity, size_t len)
{
    return len > SIZE_MAX / 4 || capacity > SIZE_MAX / 4 ? 0 : 2 * capacity + len + 64;
}

/* A string that grows. It starts zeroed, and its owner frees `data`. Frozen. */
struct sti_string {
    char *data;           /* ends with a zero; NULL until something is added */
    size_t len, capacity; /* bytes; `len` does not count the zero */
};

/* Append `len` bytes that the caller fills. The result is valid until the next call.
 * @return the first of these bytes; NULL if memory has run out, and the string is then unchanged */
static inline char *sti_string_extend(struct sti_string *string, size_t len)
{
    if (len >= string->capacity - string->len) {
        size_t capacity = sti_grown_capacity(string->capacity, len);
        char *data = capacity == 0 ? NULL : (char *)realloc(string->data, capacity);
        if (data == NULL) {
            return NULL;
        }
        string->data = data;
        string->capacity = capacity;
    }

    string->len += len;
    string->data[string->len] = '\0';
    return string->data + string->len - len;
}

#endif /* STREAMIT_ALLOC_H */
