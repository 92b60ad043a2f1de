/* cache.c -- what a failed sync leaves in the page cache, as on ext4 under Debian 13's kernel.
 *
 * The bytes that the sync was to write become "failed", up to the end of their last page. A read
 * returns them, but a direct read returns zeros. A new write and a successful sync change nothing
 * about that. Only a truncation or POSIX_FADV_DONTNEED removes the pages; after the latter, every
 * read returns zeros.
 *
 * The state is in the control file, so it outlives the process, as the page cache does.
 */
#undef _FILE_OFFSET_BITS
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "faultfs.h"
#include "streamit/minmax.h"

static const uint64_t PAGE_BYTES = 4096;

static bool is_empty(struct faultfs_range range)
{
    return range.from >= range.to;
}

/* The smallest range that contains both. */
static struct faultfs_range span(struct faultfs_range a, struct faultfs_range b)
{
    if (is_empty(a) || is_empty(b)) {
        return is_empty(a) ? b : a;
    }
    return (struct faultfs_range){MIN(a.from, b.from), MAX(a.to, b.to)};
}

/* Find the state of a file, and fit it to the file's size.
 * @return NULL if it is no regular file, or another file with failed bytes has its slot */
static struct faultfs_file *file_of(int fd, uint64_t *size)
{
    struct statx st;
    if (!faultfs_control_on() ||
        statx(fd, "", AT_EMPTY_PATH, STATX_TYPE | STATX_INO | STATX_SIZE | STATX_BTIME, &st) != 0 ||
        !S_ISREG(st.stx_mode)) {
        return NULL;
    }

    uint64_t birth_ns = (uint64_t)st.stx_btime.tv_sec * 1000000000u + st.stx_btime.tv_nsec;
    struct faultfs_file *file = &faultfs_control_files()[st.stx_ino % FAULTFS_FILES];
    if (file->inode != st.stx_ino && !is_empty(file->failed)) {
        return NULL;
    }
    if (file->inode != st.stx_ino || file->birth_ns != birth_ns) {
        *file = (struct faultfs_file){.inode = st.stx_ino, .birth_ns = birth_ns};
    }

    *size = st.stx_size;
    file->dirty.to = MIN(file->dirty.to, *size);
    file->failed.to = MIN(file->failed.to, roundup(*size, PAGE_BYTES));
    if (*size <= file->failed.from) {
        file->failed = (struct faultfs_range){0};
    }
    return file;
}

static bool is_direct(int fd)
{
    return (fcntl(fd, F_GETFL) & O_DIRECT) != 0;
}

/* Count the bytes at the start of `data` that the file has at `pos` already. */
static size_t count_equal(int fd, const struct iovec *data, uint64_t pos)
{
    uint8_t *old = malloc(data->iov_len);
    long len = old == NULL ? 0 : syscall(SYS_pread64, fd, old, data->iov_len, pos);

    size_t count = 0;
    while ((long)count < len && old[count] == ((const uint8_t *)data->iov_base)[count]) {
        count++;
    }

    free(old);
    return count;
}

void faultfs_cache_write(int fd, const struct iovec *iov, int count, off_t pos)
{
    uint64_t size;
    struct faultfs_file *file = file_of(fd, &size);
    if (file == NULL || count == 0 || is_direct(fd)) {
        return;
    }

    uint64_t from = pos < 0 ? size : (uint64_t)pos;
    struct faultfs_range written = {from, from};
    for (int i = 0; i < count; i++) {
        written.to += iov[i].iov_len;
    }

    /* If a write of the same bytes fails, the disk keeps them. */
    if (from < size) {
        written.from += count_equal(fd, iov, from);
    }
    file->dirty = span(file->dirty, written);
}

struct faultfs_range faultfs_cache_clean(int fd)
{
    uint64_t size;
    struct faultfs_file *file = file_of(fd, &size);
    if (file == NULL) {
        return (struct faultfs_range){0};
    }

    struct faultfs_range dirty = file->dirty;
    file->dirty = (struct faultfs_range){0};
    return dirty;
}

void faultfs_cache_fail(int fd, struct faultfs_range dirty)
{
    uint64_t size;
    struct faultfs_file *file = file_of(fd, &size);
    if (file != NULL && !is_empty(dirty)) {
        dirty.to = roundup(dirty.to, PAGE_BYTES);
        file->failed = span(file->failed, dirty);
    }
}

struct faultfs_range faultfs_cache_failed(int fd, uint64_t pos, uint64_t len)
{
    uint64_t size;
    const struct faultfs_file *file = file_of(fd, &size);
    if (file == NULL || is_empty(file->failed)) {
        return (struct faultfs_range){0};
    }

    uint64_t from = MAX(pos, file->failed.from);
    return (struct faultfs_range){from, MAX(from, MIN(pos + len, file->failed.to))};
}

/* Failed pages before the range go too, which keeps the rest in one piece. The kernel may evict
 * them at any time. */
struct faultfs_range faultfs_cache_drop(int fd, uint64_t pos, uint64_t len)
{
    uint64_t size;
    struct faultfs_file *file = file_of(fd, &size);
    if (file == NULL || is_empty(file->failed)) {
        return (struct faultfs_range){0};
    }

    /* Only whole pages are dropped. */
    uint64_t from = roundup(pos, PAGE_BYTES);
    uint64_t to = len == 0 ? UINT64_MAX : (pos + len) / PAGE_BYTES * PAGE_BYTES;
    if (from >= to || from >= file->failed.to || to <= file->failed.from) {
        return (struct faultfs_range){0};
    }

    struct faultfs_range lost = {file->failed.from, MIN(MIN(to, file->failed.to), size)};
    file->failed.from = MIN(to, file->failed.to);
    return lost;
}
