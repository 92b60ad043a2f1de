/* buffer.h -- a growing byte buffer, for building messages and records. cursor.h reads them.
 *
 * A buffer that is all zero is empty and uses realloc. When memory runs out, `failed` is set and
 * all later writes are ignored, so the caller checks once, at the end. The caller frees `data`.
 * A buffer belongs to one thread at a time.
 */
#ifndef STREAMIT_LIB_BASE_BUFFER_H
#define STREAMIT_LIB_BASE_BUFFER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

struct buffer {
    uint8_t *data;
    size_t len, capacity;                    /* bytes */
    bool failed;                             /* an allocation has failed */
    void *(*resize)(void *data, size_t len); /* an allocator like realloc; NULL: realloc */
};

/* Append `len` bytes that the caller fills. The result is valid until the next write.
 * @return the first of these bytes; NULL if the buffer has failed */
uint8_t *buffer_extend(struct buffer *buf, size_t len);

/* Append a copy of `len` bytes. `data` may be NULL if `len` is 0. */
void buffer_put(struct buffer *buf, const void *data, size_t len);

/* Append an integer, big-endian. */
void buffer_put8(struct buffer *buf, uint8_t value);
void buffer_put16(struct buffer *buf, uint16_t value);
void buffer_put32(struct buffer *buf, uint32_t value);
void buffer_put64(struct buffer *buf, uint64_t value);

/* Append an unsigned varint (encoding.h). */
void buffer_put_uvarint(struct buffer *buf, uint64_t value);

#endif /* STREAMIT_LIB_BASE_BUFFER_H */
