/* rewrite.c -- compares a file with the disk in windows of whole pages. See rewrite.h. */
#include "lib/base/rewrite.h"

#include <errno.h>
#include <fcntl.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/minmax.h"

enum { WINDOW_BYTES = REWRITE_ALIGN, SECTOR_BYTES = 512 };

/* The part of the file that is being compared. */
struct window {
    int fd;
    bool has_direct; /* direct reads have not been refused */
    size_t page_bytes;
    uint64_t file_end; /* the size of the file once it has all pieces */
    uint64_t pos;      /* a multiple of page_bytes */
    size_t len;        /* whole pages, or up to file_end */
    uint8_t *wanted;
    uint8_t *found; /* what the disk has */
    size_t found_len;
};

/* ---- reading and writing ------------------------------------------------------------------- */

/* Read the window into `buf`. *got is less than its length only at the end of the file. */
static int read_window(const struct window *w, uint8_t *buf, size_t *got)
{
    size_t span = roundup(w->len, w->page_bytes); /* a direct read needs an aligned length */

    *got = 0;
    while (*got < w->len) {
        ssize_t n = pread(w->fd, buf + *got, span - *got, (off_t)(w->pos + *got));
        if (n == 0) {
            break;
        }
        if (n < 0 && errno != EINTR) {
            return errno;
        }
        *got += (size_t)MAX(n, 0);
    }
    return 0;
}

/* Drop the cached pages of a part of the window. Linux skips those that are dirty or in use. */
static void drop_pages(const struct window *w, size_t from, size_t to)
{
    off_t len = (off_t)roundup(to - from, w->page_bytes); /* it also skips a partial one */
    (void)posix_fadvise(w->fd, (off_t)(w->pos + from), len, POSIX_FADV_DONTNEED);
}

/* Read the window from the disk. A direct read first writes the dirty pages, and waits for them.
 * @return 0; EINVAL (the file system has no direct reads); another errno */
static int read_direct(struct window *w)
{
    int flags = fcntl(w->fd, F_GETFL);
    if (flags < 0 || fcntl(w->fd, F_SETFL, flags | O_DIRECT) != 0) {
        return EINVAL;
    }

    int rc = read_window(w, w->found, &w->found_len);
    return fcntl(w->fd, F_SETFL, flags) == 0 ? rc : errno;
}

/* Read the window from the disk, except for the pages that cannot be dropped. */
static int read_dropped(struct window *w)
{
    drop_pages(w, 0, w->len);
    return read_window(w, w->found, &w->found_len);
}

static int write_part(const struct window *w, size_t from, size_t to)
{
    while (from < to) {
        ssize_t n = pwrite(w->fd, w->wanted + from, to - from, (off_t)(w->pos + from));
        if (n == 0 || (n < 0 && errno != EINTR)) {
            return n == 0 ? EIO : errno;
        }
        from += (size_t)MAX(n, 0);
    }
    return 0;
}

/* ---- comparing ----------------------------------------------------------------------------- */

/* True if the file ends with zeros in an unwritten extent. They compare equal although their write
 * has failed, and the next append would go into the same page. */
static bool ends_unwritten(const struct window *w)
{
    static const uint8_t zeros[SECTOR_BYTES];
    size_t tail = (w->len - 1) % SECTOR_BYTES + 1;
    if (w->pos + w->len < w->file_end || memcmp(w->wanted + w->len - tail, zeros, tail) != 0) {
        return false;
    }

    union {
        uint8_t space[sizeof(struct fiemap) + sizeof(struct fiemap_extent)];
        struct fiemap map;
    } query = {0};
    query.map.fm_start = w->file_end - 1;
    query.map.fm_length = 1;
    query.map.fm_flags = FIEMAP_FLAG_SYNC;
    query.map.fm_extent_count = 1;

    if (ioctl(w->fd, FS_IOC_FIEMAP, &query) != 0 || query.map.fm_mapped_extents == 0) {
        return false;
    }
    return (query.map.fm_extents[0].fe_flags & FIEMAP_EXTENT_UNWRITTEN) != 0;
}

/* True if the disk has the page that begins at `from` in the window. */
static bool has_page(const struct window *w, size_t from)
{
    size_t to = MIN(from + w->page_bytes, w->len);
    if (to > w->found_len || memcmp(w->wanted + from, w->found + from, to - from) != 0) {
        return false;
    }
    return to < w->len || !ends_unwritten(w);
}

/* Find the first run of pages that the disk lacks, at or after *from.
 * @return false if there is none */
static bool next_missing(const struct window *w, size_t *from, size_t *to)
{
    while (*from < w->len && has_page(w, *from)) {
        *from += w->page_bytes;
    }

    *to = *from;
    while (*to < w->len && !has_page(w, *to)) {
        *to += w->page_bytes;
    }

    *to = MIN(*to, w->len);
    return *from < *to;
}

static bool is_complete(const struct window *w)
{
    size_t from = 0;
    size_t to;
    return !next_missing(w, &from, &to);
}

/* Fill w->found. Neither kind of read is enough alone. A drop skips pages that are in use. And a
 * direct read may silently use the cache: on btrfs from an inline or compressed extent on, and on
 * ext4 with data=journal. */
static int read_disk(struct window *w)
{
    if (w->has_direct) {
        int rc = read_direct(w);
        w->has_direct = rc != EINVAL;
        if (w->has_direct && (rc != 0 || !is_complete(w))) {
            return rc;
        }
    }

    return read_dropped(w);
}

/* What is dropped before a write, in the order of the attempts. */
enum drop {
    DROP_NOTHING, /* so the cache keeps its copy for as long as the disk fails */
    DROP_PAGES,
    DROP_UNITS /* a page can be part of a larger unit of the cache, which goes only as a whole */
};

/* Write the pages that the disk lacks, and read the window back. */
static int write_missing(struct window *w, enum drop drop)
{
    /* The cache may have the only copy of the next window. */
    if (drop == DROP_UNITS) {
        (void)posix_fadvise(w->fd, (off_t)(w->pos - w->pos % WINDOW_BYTES), WINDOW_BYTES,
                            POSIX_FADV_DONTNEED);
    }

    for (size_t from = 0, to; next_missing(w, &from, &to); from = to) {
        if (drop == DROP_PAGES) {
            drop_pages(w, from, to);
        }

        int rc = write_part(w, from, to);
        if (rc != 0) {
            return rc;
        }
    }

    return read_disk(w);
}

/* Make the disk have w->wanted. @param has_copy  the caller has these bytes in another place */
static int settle(struct window *w, bool has_copy, bool has_failed)
{
    int rc = read_disk(w);

    /* A page that is in use may have answered both reads, and the caller will give up its copy. */
    if (has_failed || (has_copy && !w->has_direct)) {
        w->found_len = 0;
    }

    /* Blocks can be unreadable from a failed write until the next one. */
    if (rc == EIO) {
        w->found_len = 0;
        rc = 0;
    }

    for (enum drop drop = DROP_NOTHING; rc == 0 && !is_complete(w); drop++) {
        rc = drop <= DROP_UNITS ? write_missing(w, drop) : EIO;
    }
    return rc;
}

/* ---- the pieces ---------------------------------------------------------------------------- */

static uint64_t piece_end(const struct rewrite_piece *piece)
{
    return piece->pos + piece->len;
}

/* Fill a part of w->wanted with what a read returns, and with zeros beyond the end of the file. */
static int read_wanted(const struct window *w, size_t from, size_t to)
{
    while (from < to) {
        ssize_t n = pread(w->fd, w->wanted + from, to - from, (off_t)(w->pos + from));
        if (n == 0) {
            memset(w->wanted + from, 0, to - from);
            break;
        }
        if (n < 0 && errno != EINTR) {
            return errno;
        }
        from += (size_t)MAX(n, 0);
    }
    return 0;
}

/* Let the window begin at the page of `pos`, and fill w->wanted: with the pieces that have data,
 * and around them with what a read returns. */
static int fill(struct window *w, uint64_t pos, const struct rewrite_piece *pieces, size_t count)
{
    w->pos = pos - pos % w->page_bytes;
    uint64_t limit = pos - pos % WINDOW_BYTES + WINDOW_BYTES;

    uint64_t end = 0;
    size_t used = 0;
    for (; used < count && pieces[used].pos < limit; used++) {
        end = MAX(end, MIN(piece_end(&pieces[used]), limit));
    }
    w->len = (size_t)(MIN(roundup(end, w->page_bytes), w->file_end) - w->pos);

    /* What a piece covers is not read, because its blocks may be unreadable. */
    size_t filled = 0;
    for (const struct rewrite_piece *piece = pieces; piece < pieces + used; piece++) {
        uint64_t from = MAX(piece->pos, w->pos);
        uint64_t to = MIN(piece_end(piece), limit);
        if (piece->data == NULL || from >= to) {
            continue;
        }

        int rc = read_wanted(w, filled, (size_t)(from - w->pos));
        if (rc != 0) {
            return rc;
        }
        memcpy(w->wanted + (from - w->pos), piece->data + (from - piece->pos), (size_t)(to - from));
        filled = MAX(filled, (size_t)(to - w->pos));
    }
    return read_wanted(w, filled, w->len);
}

int rewrite_pieces(int fd, const struct rewrite_piece *pieces, size_t count, bool has_failed)
{
    if (count == 0) {
        return 0;
    }

    struct stat st;
    if (fstat(fd, &st) != 0) {
        return errno;
    }

    uint64_t end = 0;
    for (size_t i = 0; i < count; i++) {
        end = MAX(end, piece_end(&pieces[i]));
    }

    struct window w = {.fd = fd,
                       .has_direct = true,
                       .page_bytes = (size_t)sysconf(_SC_PAGESIZE),
                       .file_end = MAX(end, (uint64_t)st.st_size)};

    uint64_t span = roundup(end - pieces[0].pos, w.page_bytes) + w.page_bytes;
    size_t capacity = (size_t)MIN(span, (uint64_t)WINDOW_BYTES);
    w.wanted = aligned_alloc(w.page_bytes, 2 * capacity);
    if (w.wanted == NULL) {
        return ENOMEM;
    }
    w.found = w.wanted + capacity;

    int rc = 0;
    for (size_t i = 0; rc == 0 && i < count;) {
        uint64_t pos = MAX(pieces[i].pos, w.pos + w.len);
        if (pos >= piece_end(&pieces[i])) {
            i++;
            continue;
        }

        rc = fill(&w, pos, pieces + i, count - i);
        if (rc == 0) {
            rc = settle(&w, /* has_copy */ pieces[i].data != NULL, has_failed);
        }
    }

    free(w.wanted);
    return rc;
}

int rewrite_cached(int fd, uint64_t pos, uint64_t len)
{
    const struct rewrite_piece range = {.pos = pos, .len = len};
    return rewrite_pieces(fd, &range, 1, /* has_failed */ false);
}
