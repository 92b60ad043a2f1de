/* file_calls.c -- intercepts the file calls of the process, for the disk model in power.c.
 *
 * The program defines these C library functions itself. The dynamic linker searches the program
 * first, so the calls of every plugin arrive here. Each function passes its call on to Linux. While
 * a folder is watched, the call is also reported to the model, and syncs skip the real disk.
 *
 * Direct system calls, io_uring and other processes cannot be observed; power.c detects the files
 * that they change. sync_file_range, MS_ASYNC and O_DIRECT are ignored, because they make nothing
 * durable.
 */
#undef _FILE_OFFSET_BITS /* define `open`, not `open64` */
#undef _FORTIFY_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/uio.h>
#include <unistd.h>

#include "power.h"

#define EXPORT      __attribute__((visibility("default")))
#define ALIAS(name) __attribute__((visibility("default"), alias(#name)))

/* The parameter names differ from those in the C library's headers (__fd, __path). */
/* NOLINTBEGIN(readability-inconsistent-declaration-parameter-name) */

/* The C library's version of a function that this file overrides. */
#define NEXT(name) ((__typeof__(&(name)))(uintptr_t)dlsym(RTLD_NEXT, #name))

/* ---- system calls by number ----------------------------------------------------------------- */

typedef long (*syscall_fn)(long number, ...);

static syscall_fn kernel(void)
{
    static _Atomic(syscall_fn) found;
    syscall_fn fn = found;
    if (fn == NULL) {
        fn = NEXT(syscall);
        found = fn;
    }
    return fn;
}

EXPORT long syscall(long number, ...)
{
    long arg[6];
    va_list args;

    va_start(args, number);
    for (int i = 0; i < 6; i++) {
        arg[i] = va_arg(args, long);
    }

    va_end(args);
    switch (number) {
    case SYS_fsync:
    case SYS_fdatasync:
        return fsync((int)arg[0]);
    case SYS_syncfs:
        return syncfs((int)arg[0]);
    default:
        return kernel()(number, arg[0], arg[1], arg[2], arg[3], arg[4], arg[5]);
    }
}

/* ---- opening -------------------------------------------------------------------------------- */

static int open_any(int dir_fd, const char *path, int flags, mode_t mode)
{
    struct stat st;
    int fd = power_boot_id(path);
    if (fd >= 0) {
        return fd;
    }

    bool reads = (flags & (O_ACCMODE | O_CREAT | O_TRUNC)) == O_RDONLY;
    struct power_object *folder = reads ? NULL : power_enter_folder(dir_fd, path);
    if (folder == NULL) {
        return (int)kernel()(SYS_openat, dir_fd, path, flags, mode);
    }

    bool nameless = (flags & O_TMPFILE) == O_TMPFILE;
    bool is_new = nameless || fstatat(dir_fd, path, &st, 0) != 0;
    power_tick(false);

    fd = (int)kernel()(SYS_openat, dir_fd, path, flags, mode);
    if (fd >= 0) {
        struct power_object *file = power_opened(folder, fd, is_new);
        if ((flags & O_TRUNC) != 0) {
            power_resized(file, 0);
        }
    }

    power_leave();
    return fd;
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

/* Code built with _FORTIFY_SOURCE calls these functions for an open without a mode. */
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

/* Record a file that the C library has opened internally. `fd` is -1 if that failed. */
static void note_opened(const char *path, int fd)
{
    struct power_object *folder = fd < 0 ? NULL : power_enter_folder(AT_FDCWD, path);
    if (folder != NULL) {
        power_opaque(power_opened(folder, fd, false));
        power_leave();
    }
}

EXPORT FILE *fopen(const char *path, const char *mode)
{
    int fd = power_boot_id(path);
    if (fd >= 0) {
        return fdopen(fd, mode);
    }

    FILE *file = NEXT(fopen)(path, mode);
    if (file != NULL && (mode[0] != 'r' || strchr(mode, '+') != NULL)) {
        note_opened(path, fileno(file));
    }
    return file;
}
ALIAS(fopen) FILE *fopen64(const char *path, const char *mode);

/* Record that later changes of the file may bypass the intercepted calls. */
static void note_opaque(int fd)
{
    struct power_object *file = power_enter_fd(fd);
    if (file != NULL) {
        power_opaque(file);
        power_leave();
    }
}

EXPORT FILE *fdopen(int fd, const char *mode)
{
    note_opaque(fd);
    return NEXT(fdopen)(fd, mode);
}

EXPORT void *mmap(void *at, size_t len, int prot, int flags, int fd, off_t pos)
{
    if ((prot & PROT_WRITE) != 0 && (flags & MAP_SHARED) != 0 && fd >= 0) {
        note_opaque(fd);
    }
    return (void *)kernel()(SYS_mmap, at, len, prot, flags, fd, pos);
}
ALIAS(mmap) void *mmap64(void *at, size_t len, int prot, int flags, int fd, off_t pos);

EXPORT int mkostemp(char *path, int flags)
{
    int fd = NEXT(mkostemp)(path, flags);
    note_opened(path, fd);
    return fd;
}

EXPORT int mkstemp(char *path)
{
    return mkostemp(path, 0);
}
ALIAS(mkostemp) int mkostemp64(char *path, int flags);
ALIAS(mkstemp) int mkstemp64(char *path);

/* ---- writing -------------------------------------------------------------------------------- */

/* Writes to a watched file are serialized, so that a sync never sees half of one. */
static ssize_t write_any(int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    struct power_object *file = power_enter_fd(fd);
    if (file != NULL) {
        power_tick(false);
    }

    ssize_t n = pos < 0 && flags == 0
                    ? kernel()(SYS_writev, fd, iov, count)
                    : kernel()(SYS_pwritev2, fd, iov, count, (unsigned long)pos, 0UL, flags);
    if (file != NULL && n > 0) {
        power_written(file, fd, pos, n, (flags & (RWF_DSYNC | RWF_SYNC)) != 0);
    }
    if (file != NULL) {
        power_leave();
    }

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

EXPORT int ftruncate(int fd, off_t size)
{
    struct power_object *file = power_enter_fd(fd);
    if (file == NULL) {
        return (int)kernel()(SYS_ftruncate, fd, size);
    }

    power_tick(false);
    long rc = kernel()(SYS_ftruncate, fd, size);
    if (rc == 0) {
        power_resized(file, size);
    }

    power_leave();
    return (int)rc;
}
ALIAS(ftruncate) int ftruncate64(int fd, off_t size);

EXPORT int truncate(const char *path, off_t size)
{
    int fd = open(path, O_WRONLY | O_CLOEXEC);
    int rc = fd < 0 ? -1 : ftruncate(fd, size);

    if (fd >= 0) {
        (void)kernel()(SYS_close, fd);
    }
    return rc;
}
ALIAS(truncate) int truncate64(const char *path, off_t size);

/* These calls may change any byte of the file. */
EXPORT int fallocate(int fd, int mode, off_t pos, off_t len)
{
    if (mode != FALLOC_FL_KEEP_SIZE) {
        note_opaque(fd);
    }
    return (int)kernel()(SYS_fallocate, fd, mode, pos, len);
}
ALIAS(fallocate) int fallocate64(int fd, int mode, off_t pos, off_t len);

EXPORT int posix_fallocate(int fd, off_t pos, off_t len)
{
    note_opaque(fd);
    return NEXT(posix_fallocate)(fd, pos, len);
}
ALIAS(posix_fallocate) int posix_fallocate64(int fd, off_t pos, off_t len);

EXPORT ssize_t copy_file_range(int from, off_t *from_pos, int to, off_t *to_pos, size_t len,
                               unsigned flags)
{
    note_opaque(to);
    return kernel()(SYS_copy_file_range, from, from_pos, to, to_pos, len, flags);
}

EXPORT ssize_t sendfile(int to, int from, off_t *pos, size_t len)
{
    note_opaque(to);
    return kernel()(SYS_sendfile, to, from, pos, len);
}
ALIAS(sendfile) ssize_t sendfile64(int to, int from, off_t *pos, size_t len);

/* ---- names ---------------------------------------------------------------------------------- */

EXPORT int renameat2(int from_fd, const char *from, int to_fd, const char *to, unsigned flags)
{
    struct power_names names = power_names_begin(from_fd, from, to_fd, to);
    return power_names_end(&names, kernel()(SYS_renameat2, from_fd, from, to_fd, to, flags));
}

EXPORT int renameat(int from_fd, const char *from, int to_fd, const char *to)
{
    return renameat2(from_fd, from, to_fd, to, 0);
}

EXPORT int rename(const char *from, const char *to)
{
    return renameat2(AT_FDCWD, from, AT_FDCWD, to, 0);
}

EXPORT int linkat(int from_fd, const char *from, int to_fd, const char *to, int flags)
{
    struct power_names names = power_names_begin(to_fd, to, -1, NULL);
    return power_names_end(&names, kernel()(SYS_linkat, from_fd, from, to_fd, to, flags));
}

EXPORT int link(const char *from, const char *to)
{
    return linkat(AT_FDCWD, from, AT_FDCWD, to, 0);
}

EXPORT int unlinkat(int dir_fd, const char *path, int flags)
{
    struct power_names names = power_names_begin(dir_fd, path, -1, NULL);
    return power_names_end(&names, kernel()(SYS_unlinkat, dir_fd, path, flags));
}

EXPORT int unlink(const char *path)
{
    return unlinkat(AT_FDCWD, path, 0);
}

EXPORT int rmdir(const char *path)
{
    return unlinkat(AT_FDCWD, path, AT_REMOVEDIR);
}

EXPORT int remove(const char *path)
{
    int rc = unlinkat(AT_FDCWD, path, 0);
    return rc != 0 && errno == EISDIR ? unlinkat(AT_FDCWD, path, AT_REMOVEDIR) : rc;
}

EXPORT int mkdirat(int dir_fd, const char *path, mode_t mode)
{
    struct power_names names = power_names_begin(dir_fd, path, -1, NULL);
    return power_names_end(&names, kernel()(SYS_mkdirat, dir_fd, path, mode));
}

EXPORT int mkdir(const char *path, mode_t mode)
{
    return mkdirat(AT_FDCWD, path, mode);
}

/* ---- syncs ---------------------------------------------------------------------------------- */

EXPORT int fsync(int fd)
{
    struct power_object *object = power_enter_fd(fd);
    if (object == NULL) {
        return power_is_simulated() ? 0 : (int)kernel()(SYS_fsync, fd);
    }

    power_tick(true);
    power_synced(object, fd);
    power_leave();
    return 0;
}
ALIAS(fsync) int fdatasync(int fd);

EXPORT int msync(void *at, size_t len, int flags)
{
    bool seen = (flags & MS_SYNC) != 0 && power_map_synced(at, len);
    return seen ? 0 : (int)kernel()(SYS_msync, at, len, flags);
}

EXPORT int syncfs(int fd)
{
    return power_all_synced() ? 0 : (int)kernel()(SYS_syncfs, fd);
}

EXPORT void sync(void)
{
    if (!power_all_synced()) {
        (void)kernel()(SYS_sync);
    }
}

/* NOLINTEND(readability-inconsistent-declaration-parameter-name) */
