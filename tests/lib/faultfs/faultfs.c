/* faultfs.c -- wrappers for the file calls of libc. With LD_PRELOAD=libfaultfs.so, the program and
 * its plugins call them instead of libc.
 *
 *   FAULTFS_ROOT       the folder to watch; other files are not affected
 *   FAULTFS_JOURNAL    a file that records every change and sync (journal.c)
 *   FAULTFS_CONTROL    a file with rules that fail or delay calls (rules.c), and with the pages
 *                      of failed syncs (cache.c)
 *   FAULTFS_NOSYNC=1   record syncs, but do not perform them
 *   FAULTFS_BOOT_ID    a file that is read instead of the kernel's boot ID
 *
 * The wrappers call the kernel through syscall(2). They identify a descriptor by its inode, not by
 * its number, because libc closes some descriptors internally (closedir). A change that the journal
 * cannot represent ends the process with a message: a shared writable mapping, a link, a sync of
 * the whole file system, or a write to a file whose creation was not seen. To detect changes by
 * calls without a wrapper, the test compares the journal with the folder after each run.
 */
#undef _FILE_OFFSET_BITS
#undef _FORTIFY_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <linux/fiemap.h>
#include <linux/fs.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include "faultfs.h"

#define EXPORT      __attribute__((visibility("default")))
#define ALIAS(name) __attribute__((visibility("default"), alias(#name)))

static char root[PATH_MAX]; /* "" before initialization: no call is intercepted */
static size_t root_len;
static dev_t root_dev;
static char boot_id_file[PATH_MAX];
static bool nosync;

void faultfs_fail(const char *what, const char *path)
{
    char line[512];
    int n = snprintf(line, sizeof line,
                     "{\"event\":\"faultfs\",\"msg\":\"%s\",\"path\":\"%.200s\"}\n", what, path);

    (void)!syscall(SYS_write, 2, line, (size_t)n);
    (void)syscall(SYS_exit_group, 86);
    __builtin_unreachable();
}

/* ---- paths ----------------------------------------------------------------------------------- */

/* Get the path of a descriptor. @return false if it has none */
static bool fd_path(int fd, char out[FAULTFS_PATH_MAX])
{
    char link[40];
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    long n = syscall(SYS_readlinkat, AT_FDCWD, link, out, FAULTFS_PATH_MAX - 1);
    out[n < 0 ? 0 : n] = '\0';
    return n > 0;
}

static bool below_root(const char *path)
{
    return root_len > 0 && strncmp(path, root, root_len) == 0 &&
           (path[root_len] == '/' || path[root_len] == '\0');
}

/* Resolve the path of a call to an absolute path. @return true if it is in the watched folder */
static bool ours_at(int dir_fd, const char *path, char out[FAULTFS_PATH_MAX])
{
    out[0] = '\0';
    if (root_len == 0) {
        return false;
    }

    if (path[0] == '/') {
        (void)snprintf(out, FAULTFS_PATH_MAX, "%s", path);
    } else {
        char folder[FAULTFS_PATH_MAX];
        bool known = dir_fd == AT_FDCWD ? syscall(SYS_getcwd, folder, sizeof folder) > 0
                                        : fd_path(dir_fd, folder);
        if (!known || snprintf(out, FAULTFS_PATH_MAX, "%s/%s", folder, path) >= FAULTFS_PATH_MAX) {
            return false;
        }
    }

    return below_root(out);
}

static const char *relative(const char *full)
{
    return strlen(full) > root_len ? full + root_len + 1 : "";
}

static const char *leaf_of(const char *full)
{
    const char *slash = strrchr(full, '/');
    return slash == NULL ? full : slash + 1;
}

/* The object ID of the folder that contains `full`. @locks faultfs_lock held */
static uint64_t parent_of(const char *full)
{
    char folder[FAULTFS_PATH_MAX];
    struct stat st;

    (void)snprintf(folder, sizeof folder, "%.*s", (int)(leaf_of(full) - full - 1), full);
    uint64_t id = stat(folder, &st) == 0 ? faultfs_id_of(st.st_ino) : 0;
    if (id == 0) {
        faultfs_fail("a folder that it has not seen", folder);
    }
    return id;
}

/* The object ID of a descriptor, or 0 if it is not in the watched folder.
 * @locks faultfs_lock held */
static uint64_t object_of(int fd, struct stat *st)
{
    if (root_len == 0 || fstat(fd, st) != 0 || st->st_dev != root_dev ||
        (!S_ISREG(st->st_mode) && !S_ISDIR(st->st_mode))) {
        return 0;
    }

    uint64_t id = faultfs_id_of(st->st_ino);
    char path[FAULTFS_PATH_MAX];

    if (id == 0 && fd_path(fd, path) && below_root(path)) {
        faultfs_fail("a file that it has not seen", path);
    }
    return id;
}

/* Apply the rules to a call on a descriptor. @return 0 or an errno */
static int fd_fault(enum faultfs_call call, int fd, size_t *len)
{
    char path[FAULTFS_PATH_MAX];
    if (!faultfs_control_on() || root_len == 0 || !fd_path(fd, path) || !below_root(path)) {
        return 0;
    }
    return faultfs_fault(call, relative(path), len);
}

static int failed(int error)
{
    errno = error;
    return -1;
}

/* ---- opening --------------------------------------------------------------------------------- */

static int open_noted(int dir_fd, const char *path, int flags, mode_t mode, const char *full)
{
    struct stat st = {0};
    struct faultfs_record *record = NULL;

    faultfs_lock();
    bool was = fstatat(dir_fd, path, &st, AT_SYMLINK_NOFOLLOW) == 0;
    if (!was && (flags & O_CREAT) != 0) {
        record =
            faultfs_note(FAULTFS_CREATE, 0, parent_of(full), 0, leaf_of(full), NULL, NULL, 0, NULL);
    } else if (was && (flags & O_TRUNC) != 0 && S_ISREG(st.st_mode) && st.st_size > 0) {
        record =
            faultfs_note(FAULTFS_TRUNC, faultfs_id_of(st.st_ino), 0, 0, NULL, NULL, NULL, 0, NULL);
    }

    long fd = syscall(SYS_openat, dir_fd, path, flags, mode);
    int error = errno;

    if (record != NULL && fd >= 0 && !was && fstat((int)fd, &st) == 0) {
        record->id = faultfs_id_new(st.st_ino);
    }
    if (record != NULL) {
        faultfs_done(record, fd < 0 ? -error : 0);
    }
    faultfs_unlock();
    return fd < 0 ? failed(error) : (int)fd;
}

static int open_any(int dir_fd, const char *path, int flags, mode_t mode)
{
    char full[FAULTFS_PATH_MAX];
    if (boot_id_file[0] != '\0' && strcmp(path, "/proc/sys/kernel/random/boot_id") == 0) {
        path = boot_id_file;
    }

    if (ours_at(dir_fd, path, full)) {
        int error = faultfs_fault(FAULTFS_CALL_OPEN, relative(full), NULL);
        if (error != 0) {
            return failed(error);
        }
        if (faultfs_journal_on() && (flags & O_TMPFILE) == O_TMPFILE) {
            faultfs_fail("O_TMPFILE is not modelled", full);
        }
        if (faultfs_journal_on() && (flags & (O_CREAT | O_TRUNC)) != 0) {
            return open_noted(dir_fd, path, flags, mode, full);
        }
    }

    return (int)syscall(SYS_openat, dir_fd, path, flags, mode);
}

static mode_t mode_of(int flags, va_list args)
{
    return (flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE ? va_arg(args, mode_t) : 0;
}

EXPORT int open(const char *path, int flags, ...)
{
    va_list args;
    va_start(args, flags);
    mode_t mode = mode_of(flags, args);
    va_end(args);
    return open_any(AT_FDCWD, path, flags, mode);
}

EXPORT int openat(int dir_fd, const char *path, int flags, ...)
{
    va_list args;
    va_start(args, flags);
    mode_t mode = mode_of(flags, args);
    va_end(args);
    return open_any(dir_fd, path, flags, mode);
}

EXPORT int creat(const char *path, mode_t mode)
{
    return open_any(AT_FDCWD, path, O_WRONLY | O_CREAT | O_TRUNC, mode);
}

/* With _FORTIFY_SOURCE, a program calls these for an open without a mode. */
EXPORT int __open_2(const char *path, int flags);
EXPORT int __openat_2(int dir_fd, const char *path, int flags);
EXPORT int __open_2(const char *path, int flags)
{
    return open_any(AT_FDCWD, path, flags, 0);
}
EXPORT int __openat_2(int dir_fd, const char *path, int flags)
{
    return open_any(dir_fd, path, flags, 0);
}

ALIAS(open) int open64(const char *path, int flags, ...);
ALIAS(openat) int openat64(int dir_fd, const char *path, int flags, ...);
ALIAS(creat) int creat64(const char *path, mode_t mode);
ALIAS(__open_2) int __open64_2(const char *path, int flags);
ALIAS(__openat_2) int __openat64_2(int dir_fd, const char *path, int flags);

EXPORT int close(int fd)
{
    int error = fd_fault(FAULTFS_CALL_CLOSE, fd, NULL);
    int rc = (int)syscall(SYS_close, fd);
    return error != 0 ? failed(error) : rc;
}

/* ---- writing --------------------------------------------------------------------------------- */

enum { IOV_PART = 1024 };

/* Shorten an I/O vector to `len` bytes. @return the new number of elements */
static int iov_cut(const struct iovec *iov, int count, size_t len, struct iovec out[IOV_PART])
{
    int used = 0;
    for (int i = 0; i < count && i < IOV_PART && len > 0; i++) {
        out[used] = iov[i];
        out[used].iov_len = iov[i].iov_len < len ? iov[i].iov_len : len;
        len -= out[used++].iov_len;
    }
    return used;
}

static ssize_t write_raw(int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    return pos < 0 ? syscall(SYS_writev, fd, iov, count)
                   : syscall(SYS_pwritev2, fd, iov, count, (unsigned long)pos, 0UL, flags);
}

static ssize_t write_any(int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    struct iovec part[IOV_PART];
    struct stat st;
    size_t len = 0;
    for (int i = 0; i < count; i++) {
        len += iov[i].iov_len;
    }

    size_t want = len;
    int error = fd_fault(FAULTFS_CALL_WRITE, fd, &want);
    if (error != 0) {
        return failed(error);
    }

    if (want < len) {
        count = iov_cut(iov, count, want, part);
        iov = part;
    }

    if (fstat(fd, &st) != 0 || !S_ISREG(st.st_mode)) {
        return write_raw(fd, iov, count, pos, flags); /* a socket or a pipe may block */
    }

    faultfs_lock();
    faultfs_cache_write(fd, iov, count, pos);
    uint64_t id = faultfs_journal_on() ? object_of(fd, &st) : 0;
    struct faultfs_record *record = NULL;

    if (id != 0) {
        bool append = (fcntl(fd, F_GETFL) & O_APPEND) != 0;
        off_t at = append ? st.st_size : pos < 0 ? lseek(fd, 0, SEEK_CUR) : pos;
        record = faultfs_note(FAULTFS_WRITE, id, 0, (uint64_t)at, NULL, NULL, iov, count, NULL);
    } else {
        faultfs_unlock();
    }

    ssize_t n = write_raw(fd, iov, count, pos, flags);
    error = errno;

    if (record != NULL) {
        faultfs_done(record, n < 0 ? -error : n);
        faultfs_unlock();
    }

    errno = error;
    return n;
}

EXPORT ssize_t write(int fd, const void *data, size_t len)
{
    struct iovec iov = {.iov_base = (void *)(uintptr_t)data, .iov_len = len};
    return write_any(fd, &iov, 1, -1, 0);
}

EXPORT ssize_t pwrite(int fd, const void *data, size_t len, off_t pos)
{
    struct iovec iov = {.iov_base = (void *)(uintptr_t)data, .iov_len = len};
    return write_any(fd, &iov, 1, pos, 0);
}

EXPORT ssize_t writev(int fd, const struct iovec *iov, int count)
{
    return write_any(fd, iov, count, -1, 0);
}

EXPORT ssize_t pwritev(int fd, const struct iovec *iov, int count, off_t pos)
{
    return write_any(fd, iov, count, pos, 0);
}

EXPORT ssize_t pwritev2(int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    return write_any(fd, iov, count, pos, flags);
}

ALIAS(pwrite) ssize_t pwrite64(int fd, const void *data, size_t len, off_t pos);
ALIAS(pwritev) ssize_t pwritev64(int fd, const struct iovec *iov, int count, off_t pos);
ALIAS(pwritev2)
ssize_t pwritev64v2(int fd, const struct iovec *iov, int count, off_t pos, int flags);

/* Read back the bytes that the kernel copied into a file, and record them as a write.
 * @locks faultfs_lock held */
static void note_copied(int fd, uint64_t id, off_t pos, ssize_t len)
{
    char *data = len > 0 ? malloc((size_t)len) : NULL;
    struct iovec iov = {.iov_base = data, .iov_len = len > 0 ? (size_t)len : 0};

    if (len > 0 && (data == NULL || syscall(SYS_pread64, fd, data, (size_t)len, pos) != len)) {
        faultfs_fail("copied bytes cannot be read back", "");
    }
    if (len > 0) {
        faultfs_done(faultfs_note(FAULTFS_WRITE, id, 0, (uint64_t)pos, NULL, NULL, &iov, 1, NULL),
                     len);
    }
    free(data);
}

EXPORT ssize_t copy_file_range(int from, off_t *from_pos, int to, off_t *to_pos, size_t len,
                               unsigned flags)
{
    struct stat st;
    int error = fd_fault(FAULTFS_CALL_READ, from, &len);

    error = error != 0 ? error : fd_fault(FAULTFS_CALL_WRITE, to, &len);
    if (error != 0) {
        return failed(error);
    }

    faultfs_lock();
    uint64_t id = faultfs_journal_on() ? object_of(to, &st) : 0;
    off_t pos = to_pos != NULL ? *to_pos : lseek(to, 0, SEEK_CUR);
    ssize_t n = syscall(SYS_copy_file_range, from, from_pos, to, to_pos, len, flags);
    error = errno;

    if (id != 0) {
        note_copied(to, id, pos, n);
    }
    faultfs_unlock();

    errno = error;
    return n;
}

EXPORT ssize_t sendfile(int to, int from, off_t *pos, size_t len)
{
    struct stat st;
    int error = fd_fault(FAULTFS_CALL_READ, from, &len);
    if (error != 0) {
        return failed(error);
    }

    faultfs_lock();
    uint64_t id = faultfs_journal_on() ? object_of(to, &st) : 0;
    off_t at = id != 0 ? lseek(to, 0, SEEK_CUR) : 0;

    if (id == 0) {
        faultfs_unlock(); /* a write to a socket may block */
    }

    ssize_t n = syscall(SYS_sendfile, to, from, pos, len);
    error = errno;

    if (id != 0) {
        note_copied(to, id, at, n);
        faultfs_unlock();
    }

    errno = error;
    return n;
}
ALIAS(sendfile) ssize_t sendfile64(int to, int from, off_t *pos, size_t len);

/* ---- size and space -------------------------------------------------------------------------- */

EXPORT int ftruncate(int fd, off_t size)
{
    struct stat st;
    int error = fd_fault(FAULTFS_CALL_TRUNC, fd, NULL);
    if (error != 0) {
        return failed(error);
    }

    faultfs_lock();
    uint64_t id = faultfs_journal_on() ? object_of(fd, &st) : 0;
    struct faultfs_record *record =
        id == 0 ? NULL
                : faultfs_note(FAULTFS_TRUNC, id, 0, (uint64_t)size, NULL, NULL, NULL, 0, NULL);
    long rc = syscall(SYS_ftruncate, fd, size);
    error = errno;

    if (record != NULL) {
        faultfs_done(record, rc < 0 ? -error : 0);
    }
    faultfs_unlock();
    return rc < 0 ? failed(error) : 0;
}

EXPORT int truncate(const char *path, off_t size)
{
    char full[FAULTFS_PATH_MAX];
    if (faultfs_journal_on() && ours_at(AT_FDCWD, path, full)) {
        faultfs_fail("truncate by name is not modelled", full);
    }
    return (int)syscall(SYS_truncate, path, size);
}

EXPORT int fallocate(int fd, int mode, off_t pos, off_t len)
{
    struct stat st;
    int error = fd_fault(FAULTFS_CALL_FALLOC, fd, NULL);
    if (error != 0) {
        return failed(error);
    }

    faultfs_lock();
    uint64_t id = faultfs_journal_on() ? object_of(fd, &st) : 0;
    if (id != 0 && mode != FALLOC_FL_KEEP_SIZE) {
        faultfs_fail("only fallocate with KEEP_SIZE is modelled", "");
    }

    struct faultfs_record *record = id == 0
                                        ? NULL
                                        : faultfs_note(FAULTFS_FALLOC, id, (uint64_t)len,
                                                       (uint64_t)pos, NULL, NULL, NULL, 0, NULL);
    long rc = syscall(SYS_fallocate, fd, mode, pos, len);
    error = errno;

    if (record != NULL) {
        faultfs_done(record, rc < 0 ? -error : 0);
    }
    faultfs_unlock();
    return rc < 0 ? failed(error) : 0;
}

EXPORT int posix_fallocate(int fd, off_t pos, off_t len)
{
    struct stat st;

    faultfs_lock();
    if (faultfs_journal_on() && object_of(fd, &st) != 0) {
        faultfs_fail("posix_fallocate is not modelled", "");
    }
    faultfs_unlock();
    return syscall(SYS_fallocate, fd, 0, pos, len) < 0 ? errno : 0;
}

ALIAS(ftruncate) int ftruncate64(int fd, off_t size);
ALIAS(truncate) int truncate64(const char *path, off_t size);
ALIAS(fallocate) int fallocate64(int fd, int mode, off_t pos, off_t len);
ALIAS(posix_fallocate) int posix_fallocate64(int fd, off_t pos, off_t len);

/* ---- syncing --------------------------------------------------------------------------------- */

static int sync_any(int fd, long number)
{
    struct stat st;
    uint64_t begun = 0;
    int error = 0;

    faultfs_lock();
    uint64_t id = faultfs_journal_on() ? object_of(fd, &st) : 0;
    if (id != 0) {
        faultfs_done(faultfs_note(FAULTFS_SYNC, id, 0, 0, NULL, NULL, NULL, 0, &begun), 0);
    }
    struct faultfs_range dirty = faultfs_cache_clean(fd);
    faultfs_unlock();

    error = fd_fault(FAULTFS_CALL_SYNC, fd, NULL);
    if (error != 0) {
        faultfs_lock();
        faultfs_cache_fail(fd, dirty);
        faultfs_unlock();
    } else if (!(nosync && id != 0) && syscall(number, fd) != 0) {
        error = errno;
    }

    if (id != 0) {
        faultfs_lock();
        faultfs_done(faultfs_note(FAULTFS_SYNCED, id, begun, 0, NULL, NULL, NULL, 0, NULL), -error);
        faultfs_unlock();
    }

    return error != 0 ? failed(error) : 0;
}

EXPORT int fsync(int fd)
{
    return sync_any(fd, SYS_fsync);
}

EXPORT int fdatasync(int fd)
{
    return sync_any(fd, SYS_fdatasync);
}

/* This call only starts writeback and does not guarantee durability, so it is not recorded. */
EXPORT int sync_file_range(int fd, off_t pos, off_t len, unsigned flags)
{
    int error = fd_fault(FAULTFS_CALL_SYNC, fd, NULL);
    return error != 0 ? failed(error) : (int)syscall(SYS_sync_file_range, fd, pos, len, flags);
}
ALIAS(sync_file_range) int sync_file_range64(int fd, off_t pos, off_t len, unsigned flags);

EXPORT int syncfs(int fd)
{
    if (faultfs_journal_on()) {
        faultfs_fail("syncfs is not modelled", "");
    }
    return (int)syscall(SYS_syncfs, fd);
}

EXPORT int msync(void *at, size_t len, int flags)
{
    return (int)syscall(SYS_msync, at, len, flags);
}

/* ---- the page cache -------------------------------------------------------------------------- */

/* Overwrite a range with zeros, and record that as a write. @locks faultfs_lock held */
static void write_zeros(int fd, struct faultfs_range range)
{
    char link[40];
    struct stat st;
    struct iovec iov = {.iov_len = range.to - range.from};

    /* `fd` may be open only for reading. */
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    int to = (int)syscall(SYS_openat, AT_FDCWD, link, O_WRONLY | O_CLOEXEC, 0);
    iov.iov_base = calloc(1, iov.iov_len);
    if (to < 0 || iov.iov_base == NULL) {
        faultfs_fail("dropped pages cannot be replaced with zeros", link);
    }

    uint64_t id = faultfs_journal_on() ? object_of(fd, &st) : 0;
    struct faultfs_record *record =
        id == 0 ? NULL : faultfs_note(FAULTFS_WRITE, id, 0, range.from, NULL, NULL, &iov, 1, NULL);
    ssize_t n = write_raw(to, &iov, 1, (off_t)range.from, 0);
    if (record != NULL) {
        faultfs_done(record, n < 0 ? -errno : n);
    }

    free(iov.iov_base);
    (void)syscall(SYS_close, to);
}

EXPORT int posix_fadvise(int fd, off_t pos, off_t len, int advice)
{
    if (advice == POSIX_FADV_DONTNEED) {
        if (fd_fault(FAULTFS_CALL_DROP, fd, NULL) != 0) {
            return 0;
        }

        faultfs_lock();
        struct faultfs_range lost = faultfs_cache_drop(fd, (uint64_t)pos, (uint64_t)len);
        if (lost.from < lost.to) {
            write_zeros(fd, lost);
        }
        faultfs_unlock();
    }

    return syscall(SYS_fadvise64, fd, pos, len, advice) < 0 ? errno : 0;
}
ALIAS(posix_fadvise) int posix_fadvise64(int fd, off_t pos, off_t len, int advice);

static struct faultfs_range failed_part(int fd, uint64_t pos, uint64_t len)
{
    faultfs_lock();
    struct faultfs_range part = faultfs_cache_failed(fd, pos, len);
    faultfs_unlock();
    return part;
}

/* Failed bytes are in an unwritten extent. */
EXPORT int ioctl(int fd, unsigned long request, ...)
{
    va_list args;
    va_start(args, request);
    void *arg = va_arg(args, void *);
    va_end(args);

    struct fiemap *map = arg;
    if (request == FS_IOC_FIEMAP && map->fm_extent_count > 0) {
        struct faultfs_range part = failed_part(fd, map->fm_start, map->fm_length);
        if (part.from < part.to) {
            map->fm_mapped_extents = 1;
            map->fm_extents[0] = (struct fiemap_extent){.fe_logical = part.from,
                                                        .fe_length = part.to - part.from,
                                                        .fe_flags = FIEMAP_EXTENT_UNWRITTEN};
            return 0;
        }
    }

    return (int)syscall(SYS_ioctl, fd, request, arg);
}

/* ---- renames and deletions ------------------------------------------------------------------- */

static int rename_any(int from_dir, const char *from, int to_dir, const char *to, unsigned flags)
{
    char full[FAULTFS_PATH_MAX], target[FAULTFS_PATH_MAX];
    struct stat st = {0};

    bool ours = ours_at(from_dir, from, full);
    if (ours_at(to_dir, to, target) != ours && faultfs_journal_on()) {
        faultfs_fail("a rename into or out of the folder is not modelled", ours ? full : target);
    }

    int error = ours ? faultfs_fault(FAULTFS_CALL_RENAME, relative(full), NULL) : 0;
    if (error != 0) {
        return failed(error);
    }
    if (!ours || !faultfs_journal_on()) {
        return (int)syscall(SYS_renameat2, from_dir, from, to_dir, to, flags);
    }

    /* Only a plain rename is modelled. Some file systems have no other. */
    if (flags != 0) {
        return failed(EINVAL);
    }

    faultfs_lock();
    uint64_t folder = parent_of(full);
    uint64_t target_folder = parent_of(target);

    struct faultfs_record *record = NULL;
    if (fstatat(from_dir, from, &st, AT_SYMLINK_NOFOLLOW) == 0) {
        record = faultfs_note(FAULTFS_RENAME, faultfs_id_of(st.st_ino), folder, target_folder,
                              leaf_of(full), leaf_of(target), NULL, 0, NULL);
    }

    long rc = syscall(SYS_renameat2, from_dir, from, to_dir, to, flags);
    error = errno;

    if (record != NULL) {
        faultfs_done(record, rc < 0 ? -error : 0);
    }
    faultfs_unlock();
    return rc < 0 ? failed(error) : 0;
}

EXPORT int rename(const char *from, const char *to)
{
    return rename_any(AT_FDCWD, from, AT_FDCWD, to, 0);
}

EXPORT int renameat(int from_dir, const char *from, int to_dir, const char *to)
{
    return rename_any(from_dir, from, to_dir, to, 0);
}

EXPORT int renameat2(int from_dir, const char *from, int to_dir, const char *to, unsigned flags)
{
    return rename_any(from_dir, from, to_dir, to, flags);
}

static int unlink_any(int dir_fd, const char *path, int flags)
{
    char full[FAULTFS_PATH_MAX];
    struct stat st = {0};
    bool ours = ours_at(dir_fd, path, full);

    int error = ours ? faultfs_fault(FAULTFS_CALL_UNLINK, relative(full), NULL) : 0;
    if (error != 0) {
        return failed(error);
    }
    if (!ours || !faultfs_journal_on()) {
        return (int)syscall(SYS_unlinkat, dir_fd, path, flags);
    }

    faultfs_lock();
    struct faultfs_record *record = NULL;

    if (fstatat(dir_fd, path, &st, AT_SYMLINK_NOFOLLOW) == 0) {
        record = faultfs_note((flags & AT_REMOVEDIR) != 0 ? FAULTFS_RMDIR : FAULTFS_UNLINK,
                              faultfs_id_of(st.st_ino), parent_of(full), 0, leaf_of(full), NULL,
                              NULL, 0, NULL);
    }

    long rc = syscall(SYS_unlinkat, dir_fd, path, flags);
    error = errno;

    if (record != NULL) {
        faultfs_done(record, rc < 0 ? -error : 0);
    }
    faultfs_unlock();
    return rc < 0 ? failed(error) : 0;
}

EXPORT int unlinkat(int dir_fd, const char *path, int flags)
{
    return unlink_any(dir_fd, path, flags);
}

EXPORT int unlink(const char *path)
{
    return unlink_any(AT_FDCWD, path, 0);
}

EXPORT int rmdir(const char *path)
{
    return unlink_any(AT_FDCWD, path, AT_REMOVEDIR);
}

EXPORT int mkdirat(int dir_fd, const char *path, mode_t mode)
{
    char full[FAULTFS_PATH_MAX];
    struct stat st = {0};
    bool ours = ours_at(dir_fd, path, full);

    int error = ours ? faultfs_fault(FAULTFS_CALL_MKDIR, relative(full), NULL) : 0;
    if (error != 0) {
        return failed(error);
    }
    if (!ours || !faultfs_journal_on()) {
        return (int)syscall(SYS_mkdirat, dir_fd, path, mode);
    }

    faultfs_lock();
    bool is_root = strcmp(full, root) == 0, was = fstatat(dir_fd, path, &st, 0) == 0;
    struct faultfs_record *record =
        was ? NULL
            : faultfs_note(is_root ? FAULTFS_INIT_DIR : FAULTFS_MKDIR, 0,
                           is_root ? 0 : parent_of(full), 0, is_root ? "" : leaf_of(full), NULL,
                           NULL, 0, NULL);
    long rc = syscall(SYS_mkdirat, dir_fd, path, mode);
    error = errno;

    if (record != NULL) {
        if (rc == 0 && stat(full, &st) == 0) {
            root_dev = st.st_dev;
            record->id = faultfs_id_new(st.st_ino);
        }
        faultfs_done(record, rc < 0 ? -error : 0);
    }
    faultfs_unlock();
    return rc < 0 ? failed(error) : 0;
}

EXPORT int mkdir(const char *path, mode_t mode)
{
    return mkdirat(AT_FDCWD, path, mode);
}

EXPORT int linkat(int from_dir, const char *from, int to_dir, const char *to, int flags)
{
    char full[FAULTFS_PATH_MAX];
    if (faultfs_journal_on() && ours_at(to_dir, to, full)) {
        faultfs_fail("links are not modelled", full);
    }
    return (int)syscall(SYS_linkat, from_dir, from, to_dir, to, flags);
}

EXPORT int link(const char *from, const char *to)
{
    return linkat(AT_FDCWD, from, AT_FDCWD, to, 0);
}

/* ---- reading and maps ------------------------------------------------------------------------ */

EXPORT ssize_t read(int fd, void *buf, size_t len)
{
    int error = fd_fault(FAULTFS_CALL_READ, fd, &len);
    return error != 0 ? failed(error) : syscall(SYS_read, fd, buf, len);
}

EXPORT ssize_t pread(int fd, void *buf, size_t len, off_t pos)
{
    int error = fd_fault(FAULTFS_CALL_READ, fd, &len);
    if (error != 0) {
        return failed(error);
    }

    ssize_t n = syscall(SYS_pread64, fd, buf, len, pos);
    if (n > 0 && (fcntl(fd, F_GETFL) & O_DIRECT) != 0) {
        struct faultfs_range part = failed_part(fd, (uint64_t)pos, (uint64_t)n);
        if (part.from < part.to) {
            memset((char *)buf + (part.from - (uint64_t)pos), 0, part.to - part.from);
        }
    }
    return n;
}

EXPORT ssize_t preadv2(int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    struct iovec part[IOV_PART];
    size_t len = 0;
    for (int i = 0; i < count; i++) {
        len += iov[i].iov_len;
    }

    size_t want = len;
    int error = fd_fault(FAULTFS_CALL_READ, fd, &want);
    if (error != 0) {
        return failed(error);
    }

    if (want < len) {
        count = iov_cut(iov, count, want, part);
        iov = part;
    }
    return syscall(SYS_preadv2, fd, iov, count, (unsigned long)pos, 0UL, flags);
}

/* With _FORTIFY_SOURCE, a program calls these in place of read and pread. */
EXPORT ssize_t __read_chk(int fd, void *buf, size_t len, size_t size);
EXPORT ssize_t __pread_chk(int fd, void *buf, size_t len, off_t pos, size_t size);
EXPORT ssize_t __read_chk(int fd, void *buf, size_t len, size_t size)
{
    if (len > size) {
        abort();
    }
    return read(fd, buf, len);
}

EXPORT ssize_t __pread_chk(int fd, void *buf, size_t len, off_t pos, size_t size)
{
    if (len > size) {
        abort();
    }
    return pread(fd, buf, len, pos);
}

ALIAS(__pread_chk) ssize_t __pread64_chk(int fd, void *buf, size_t len, off_t pos, size_t size);
ALIAS(pread) ssize_t pread64(int fd, void *buf, size_t len, off_t pos);
ALIAS(preadv2) ssize_t preadv64v2(int fd, const struct iovec *iov, int count, off_t pos, int flags);

EXPORT void *mmap(void *at, size_t len, int prot, int flags, int fd, off_t pos)
{
    struct stat st;

    if (fd >= 0 && (flags & MAP_ANONYMOUS) == 0) {
        int error = fd_fault(FAULTFS_CALL_MMAP, fd, NULL);
        if (error != 0) {
            errno = error;
            return MAP_FAILED;
        }

        if (faultfs_journal_on() && (prot & PROT_WRITE) != 0 && (flags & MAP_TYPE) != MAP_PRIVATE) {
            faultfs_lock();
            if (object_of(fd, &st) != 0) {
                faultfs_fail("a shared writable map is not modelled", "");
            }
            faultfs_unlock();
        }
    }

    return (void *)syscall(SYS_mmap, at, len, prot, flags, fd,
                           pos); // NOLINT(performance-no-int-to-ptr)
}
ALIAS(mmap) void *mmap64(void *at, size_t len, int prot, int flags, int fd, off_t pos);

EXPORT int madvise(void *at, size_t len, int advice)
{
    int error = advice == MADV_POPULATE_READ ? faultfs_fault(FAULTFS_CALL_ADVISE, "", NULL) : 0;
    return error != 0 ? failed(error) : (int)syscall(SYS_madvise, at, len, advice);
}

/* ---- initialization -------------------------------------------------------------------------- */

/* Assign object IDs to the files and folders that already exist. */
static void scan(const char *path, uint64_t id)
{
    DIR *dir = opendir(path);
    if (dir == NULL) {
        faultfs_fail("a folder that cannot be listed", path);
    }

    const struct dirent *entry;
    while ((entry = readdir(dir)) != NULL) {
        char full[FAULTFS_PATH_MAX];
        struct stat st;

        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0 ||
            snprintf(full, sizeof full, "%s/%s", path, entry->d_name) >= FAULTFS_PATH_MAX ||
            lstat(full, &st) != 0) {
            continue;
        }

        uint64_t child = faultfs_id_new(st.st_ino);
        uint64_t allocated = (uint64_t)st.st_blocks * 512u;
        faultfs_done(faultfs_note(S_ISDIR(st.st_mode) ? FAULTFS_INIT_DIR : FAULTFS_INIT_FILE, child,
                                  id, allocated, entry->d_name, NULL, NULL, 0, NULL),
                     0);

        if (S_ISDIR(st.st_mode)) {
            scan(full, child);
        }
    }

    (void)closedir(dir);
}

__attribute__((constructor)) static void begin(void)
{
    const char *folder = getenv("FAULTFS_ROOT"), *journal = getenv("FAULTFS_JOURNAL");
    const char *control = getenv("FAULTFS_CONTROL"), *boot_id = getenv("FAULTFS_BOOT_ID");
    struct stat st;

    nosync = getenv("FAULTFS_NOSYNC") != NULL;
    if (boot_id != NULL) {
        (void)snprintf(boot_id_file, sizeof boot_id_file, "%s", boot_id);
    }
    if (folder == NULL) {
        return;
    }
    if (control != NULL && !faultfs_control_open(control)) {
        faultfs_fail("its control file cannot be used", control);
    }

    if (journal != NULL && !faultfs_journal_open(journal)) {
        faultfs_fail("its journal cannot be used", journal);
    }

    (void)snprintf(root, sizeof root, "%s", folder);
    if (journal != NULL && stat(root, &st) == 0) {
        faultfs_lock();
        root_dev = st.st_dev;
        uint64_t id = faultfs_id_new(st.st_ino);
        faultfs_done(faultfs_note(FAULTFS_INIT_DIR, id, 0, 0, "", NULL, NULL, 0, NULL), 0);
        scan(root, id);
        faultfs_unlock();
    }

    root_len = strlen(root);
    (void)unsetenv("LD_PRELOAD"); /* child processes do not load faultfs */
}
