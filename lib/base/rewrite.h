/* rewrite.h -- makes the disk have bytes whose write-back may have failed.
 *
 * After a failed write-back, Linux keeps the page in the cache as if it were clean, and reports the
 * error only once, possibly to an earlier process. So a read proves nothing. Nor does a new write
 * with a successful sync: since 6.12.31, ext4 of Debian 13 leaves the extent unwritten while that
 * page is cached, and the disk returns zeros for it and for all that is appended to it.
 *
 * These functions compare the bytes with the disk. They write the pages that differ, and read them
 * back. If that has not helped, they drop these pages from the cache, and write them again. What
 * the disk has is not written, so it needs no free space. Without O_DIRECT, pieces are always
 * written.
 *
 * `fd` is open for reading and writing, and no other thread uses it. The caller syncs it
 * afterwards. Both return 0 or an errno. EIO may mean that a reader still holds a page, which
 * cannot be dropped then; a later call succeeds. After an error, the cache may have lost bytes that
 * only it had.
 */
#ifndef STREAMIT_LIB_BASE_REWRITE_H
#define STREAMIT_LIB_BASE_REWRITE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* No unit of the page cache crosses a multiple of this. A call may drop cached pages up to the next
 * one, so divide a long range there. */
enum { REWRITE_ALIGN = 2 << 20 };

/* Bytes that belong at a position of a file. */
struct rewrite_piece {
    const uint8_t *data; /* borrowed */
    uint64_t pos;
    uint64_t len;
};

/* Put the pieces on the disk. They are sorted by position. They may extend the file, but not leave
 * a gap after its end.
 * @param has_failed  a write is known to have failed, and readers may hold its pages: write all */
int rewrite_pieces(int fd, const struct rewrite_piece *pieces, size_t count, bool has_failed);

/* Put on the disk what a read of this range returns. The range lies within the file. */
int rewrite_cached(int fd, uint64_t pos, uint64_t len);

#endif
