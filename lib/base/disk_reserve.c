/* disk_reserve.c -- grows and shortens the reserve of a folder. See disk_reserve.h.
 *
 * btrfs frees an extent only as a whole. So each allocation takes half of what is missing: the
 * extents then get smaller towards the end of the file, where the releases begin.
 */
#include "lib/base/disk_reserve.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/file.h>
#include <sys/random.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

#define PROBE_FILE DISK_RESERVE_FILE ".tmp"

enum {
    UNIT = DISK_RESERVE_UNIT,
    ATTEMPTS_MAX = 20 /* the last one would release 32 GiB */
};

static uint64_t whole_units(uint64_t bytes)
{
    return bytes - bytes % UNIT;
}

static uint64_t held_bytes(const struct stat *st)
{
    return whole_units(MIN((uint64_t)st->st_size, (uint64_t)st->st_blocks * 512u));
}

uint64_t disk_reserve_size(int dir_fd)
{
    struct stat st;
    bool exists = fstatat(dir_fd, DISK_RESERVE_FILE, &st, AT_SYMLINK_NOFOLLOW) == 0;
    return exists && S_ISREG(st.st_mode) ? held_bytes(&st) : 0;
}

/* Open the reserve, and keep other threads from changing it until it is closed.
 * @return a descriptor, or -1 with errno set */
static int open_locked(int dir_fd, int flags, uint64_t *size)
{
    int fd = openat(dir_fd, DISK_RESERVE_FILE, O_RDWR | O_CLOEXEC | O_NOFOLLOW | flags, 0640);
    if (fd >= 0) {
        struct stat st;
        (void)flock(fd, LOCK_EX);
        *size = fstat(fd, &st) == 0 ? held_bytes(&st) : 0;
    }
    return fd;
}

/* A child process may have a copy of the descriptor for a moment, so the close is not enough. */
static void close_locked(int fd)
{
    (void)flock(fd, LOCK_UN);
    (void)close(fd);
}

/* Write bytes that no file system can compress or share. @return 0 or an errno */
static int write_random(int fd, uint64_t pos, uint64_t len)
{
    uint8_t *unit = xcalloc(1, UNIT);
    int error = 0;

    for (uint64_t end = pos + len; error == 0 && pos < end;) {
        size_t part = (size_t)MIN(end - pos, (uint64_t)UNIT);
        (void)!getrandom(unit, part, GRND_NONBLOCK);

        ssize_t written = pwrite(fd, unit, part, (off_t)pos);
        if (written > 0) {
            pos += (uint64_t)written;
        } else if (written == 0 || errno != EINTR) {
            error = written == 0 ? ENOSPC : errno;
        }
    }

    free(unit);
    return error;
}

/* Add `len` bytes to a file of `size` bytes. @return 0 or an errno; a part may have been added */
static int allocate(int fd, uint64_t size, uint64_t len)
{
    bool has_failed = fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)size, (off_t)len) != 0 &&
                      errno != EOPNOTSUPP && errno != ENOSYS;
    if (has_failed || ftruncate(fd, (off_t)(size + len)) != 0) {
        return errno;
    }

    /* ZFS reports success, and allocates nothing. */
    struct stat st;
    if (fstat(fd, &st) == 0 && held_bytes(&st) >= size + len) {
        return 0;
    }
    return write_random(fd, size, len);
}

/* Grow the file from `size` towards `bytes`. @return 0, or the errno that has ended it early */
static int grow(int fd, uint64_t size, uint64_t bytes)
{
    uint64_t len = UINT64_MAX;

    while (size < bytes) {
        len = MAX(whole_units(MIN(len, (bytes - size) / 2)), (uint64_t)UNIT);
        int error = allocate(fd, size, len);
        if (error == 0) {
            size += len;
            continue;
        }

        (void)!ftruncate(fd, (off_t)size);
        if (len == UNIT || !errno_lacks_space(error)) {
            return error;
        }
        len /= 2;
    }
    return 0;
}

int disk_reserve_resize(int dir_fd, uint64_t bytes)
{
    bytes = whole_units(bytes);
    if (bytes == 0) {
        return unlinkat(dir_fd, DISK_RESERVE_FILE, 0) == 0 || errno == ENOENT ? 0 : errno;
    }
    if (disk_reserve_size(dir_fd) == bytes) {
        return 0;
    }

    uint64_t size;
    int fd = open_locked(dir_fd, O_CREAT, &size);
    if (fd < 0) {
        return errno;
    }

    /* This also removes the holes of a sparse copy. */
    int error = ftruncate(fd, (off_t)MIN(size, bytes)) == 0 ? grow(fd, size, bytes) : errno;

    /* A power failure must not give the space to other programs. */
    if (disk_reserve_size(dir_fd) > size) {
        (void)fsync(fd);
    }
    close_locked(fd);
    return error;
}

static bool lacks_inodes(int dir_fd)
{
    struct statvfs st;
    return fstatvfs(dir_fd, &st) == 0 && st.f_files > 0 && st.f_favail == 0;
}

/* @return false if nothing is left to release */
static bool release(struct disk_reserve_use *use)
{
    uint64_t size;
    int fd = use->attempts < ATTEMPTS_MAX ? open_locked(use->dir_fd, 0, &size) : -1;
    if (fd < 0) {
        return false;
    }

    uint64_t step = (uint64_t)UNIT << use->attempts++;
    uint64_t rest = MAX(size - MIN(size, step), whole_units(use->kept_bytes));
    bool released = rest < size && ftruncate(fd, (off_t)rest) == 0;
    if (released) {
        use->had_bytes = MAX(use->had_bytes, size);
    }

    /* The file is also one inode. Otherwise it stays, because a full XFS creates no new one. */
    if (size == 0 && use->kept_bytes == 0 && lacks_inodes(use->dir_fd)) {
        released = unlinkat(use->dir_fd, DISK_RESERVE_FILE, 0) == 0;
    }

    close_locked(fd);
    return released;
}

bool disk_reserve_retry(struct disk_reserve_use *use, bool disk_is_full)
{
    int saved = errno;
    bool retries = disk_is_full && release(use);

    if (!retries && use->had_bytes > 0 && disk_reserve_size(use->dir_fd) < use->had_bytes) {
        (void)disk_reserve_resize(use->dir_fd, use->had_bytes);
    }
    errno = saved;
    return retries;
}

int disk_reserve_truncate(int dir_fd, int fd, uint64_t size)
{
    struct disk_reserve_use use = {.dir_fd = dir_fd};
    int error;

    do {
        error = ftruncate(fd, (off_t)size) == 0 ? 0 : errno;
    } while (disk_reserve_retry(&use, errno_lacks_space(error)));
    return error;
}

int disk_reserve_probe(int dir_fd, uint64_t bytes)
{
    int fd =
        openat(dir_fd, PROBE_FILE, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0640);
    if (fd < 0) {
        return errno;
    }
    (void)unlinkat(dir_fd, PROBE_FILE, 0); /* a crash must leave nothing behind */

    /* NFS reports a quota only to the sync. */
    int error = allocate(fd, 0, whole_units(bytes));
    if (error == 0) {
        error = write_random(fd, 0, 512);
    }
    if (error == 0 && fdatasync(fd) != 0) {
        error = errno;
    }

    /* XFS frees a deleted file in the background, but a truncated one at once. */
    (void)!ftruncate(fd, 0);
    (void)close(fd);
    return error;
}
