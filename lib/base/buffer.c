/* buffer.c -- a growing byte buffer. The capacity doubles, so appends take amortized constant time.
 */
#include "buffer.h"

#include <stdlib.h>

#include "encoding.h"
#include "streamit/alloc.h"

static bool grow(struct buffer *buf, size_t len)
{
    size_t capacity = sti_grown_capacity(buf->capacity, len);
    if (capacity == 0) {
        return false;
    }

    uint8_t *data = (buf->resize != NULL ? buf->resize : realloc)(buf->data, capacity);
    if (data == NULL) {
        return false;
    }

    buf->data = data;
    buf->capacity = capacity;
    return true;
}

uint8_t *buffer_extend(struct buffer *buf, size_t len)
{
    if (!buf->failed && (buf->data == NULL || len > buf->capacity - buf->len)) {
        buf->failed = !grow(buf, len);
    }
    if (buf->failed) {
        return NULL;
    }

    uint8_t *at = buf->data + buf->len;
    buf->len += len;
    return at;
}

void buffer_put(struct buffer *buf, const void *data, size_t len)
{
    uint8_t *at = len > 0 ? buffer_extend(buf, len) : NULL;
    if (at != NULL) {
        memcpy(at, data, len);
    }
}

void buffer_put8(struct buffer *buf, uint8_t value)
{
    buffer_put(buf, &value, sizeof value);
}

void buffer_put16(struct buffer *buf, uint16_t value)
{
    value = htobe16(value);
    buffer_put(buf, &value, sizeof value);
}

void buffer_put32(struct buffer *buf, uint32_t value)
{
    value = htobe32(value);
    buffer_put(buf, &value, sizeof value);
}

void buffer_put64(struct buffer *buf, uint64_t value)
{
    value = htobe64(value);
    buffer_put(buf, &value, sizeof value);
}

void buffer_put_uvarint(struct buffer *buf, uint64_t value)
{
    uint8_t bytes[UVARINT_LEN_MAX];
    buffer_put(buf, bytes, store_uvarint(bytes, value));
}
