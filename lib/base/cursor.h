/* cursor.h -- reads untrusted bytes, in one piece or scattered over slices, with checked lengths.
 *
 * A read that passes the end sets `failed`. From then on every read fails and yields zero, so a
 * decoder can read a whole message and check once. A decoder may set `failed` itself.
 *
 * A cursor borrows the bytes and the array of slices; every slice must be in memory. It is a plain
 * value: a copy reads the same bytes again.
 */
#ifndef STREAMIT_LIB_BASE_CURSOR_H
#define STREAMIT_LIB_BASE_CURSOR_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

#include "streamit/slice.h"

struct cursor {
    const uint8_t *at, *end;       /* the unread bytes of the current slice */
    const struct sti_slice *next;  /* the slice after the current one */
    struct sti_slice_owner *owner; /* the owner of the current slice, or NULL */
    uint64_t left;                 /* the bytes that may still be read */
    bool failed;
};

/* A cursor over `len` bytes in one piece. `data` may be NULL if `len` is 0. */
static inline struct cursor cursor_of_bytes(const void *data, size_t len)
{
    const uint8_t *at = data;
    return (struct cursor){.at = at, .end = len > 0 ? at + len : at, .left = len};
}

/* A cursor over the bytes of `count` slices, in their order. Empty slices are allowed. */
static inline struct cursor cursor_of_slices(const struct sti_slice *slices, size_t count)
{
    return (struct cursor){.next = slices, .left = sti_slices_len(slices, count)};
}

/* Copy the next `len` bytes to `out`, or skip them if `out` is NULL.
 * @return false if the cursor has failed; `out` is then unchanged */
bool cursor_copy(struct cursor *cur, void *out, uint64_t len);

/* Read a big-endian integer. @return 0 if the cursor has failed */
uint8_t cursor_get8(struct cursor *cur);
uint16_t cursor_get16(struct cursor *cur);
uint32_t cursor_get32(struct cursor *cur);
uint64_t cursor_get64(struct cursor *cur);

/* Read an unsigned varint (encoding.h). One that does not fit into 64 bits fails the cursor.
 * @return 0 if the cursor has failed */
uint64_t cursor_get_uvarint(struct cursor *cur);

/* Read `len` bytes in place. The cursor fails unless they lie in one piece, which they always do in
 * a cursor from cursor_of_bytes. @return the bytes, borrowed; NULL if the cursor has failed */
const uint8_t *cursor_get_bytes(struct cursor *cur, size_t len);

/* Skip the next `len` bytes, and return a cursor over them. If they are missing, both fail. */
struct cursor cursor_split(struct cursor *cur, uint64_t len);

/* The number of slices that cursor_get_slices needs for the next `len` bytes; 0 if they are
 * missing. The cursor does not move. */
size_t cursor_count_slices(const struct cursor *cur, uint64_t len);

/* Read the next `len` bytes as slices, without a copy. The cursor fails if they need more than
 * `out_max` slices.
 * @param ref  true: each slice holds a new reference, which the caller releases; false: borrowed
 * @return the number of slices in `out`; 0 if the cursor has failed */
size_t cursor_get_slices(struct cursor *cur, uint64_t len, bool ref, struct sti_slice *out,
                         size_t out_max);

/* Copy the bytes of `count` slices into one piece. The caller frees it.
 * @param len  out: the number of bytes @return NULL if memory has run out */
uint8_t *slices_join(const struct sti_slice *slices, size_t count, size_t *len);

#endif /* STREAMIT_LIB_BASE_CURSOR_H */
