/* file_trace.c -- see file_trace.h. Some names end in 64, because the build uses 64-bit file
 * offsets. */
#include "file_trace.h"

#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <pthread.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <unistd.h>

enum { LINES_MAX = 1000, LINE_BYTES = 200 };

static struct {
    pthread_mutex_t mu;
    char root[PATH_MAX]; /* "": not started */
    size_t count;        /* calls beyond LINES_MAX are dropped */
    char lines[LINES_MAX][LINE_BYTES];
} trace = {.mu = PTHREAD_MUTEX_INITIALIZER};

void file_trace_start(const char *root)
{
    pthread_mutex_lock(&trace.mu);
    if (realpath(root, trace.root) == NULL) {
        perror(root);
        abort();
    }
    trace.count = 0;
    pthread_mutex_unlock(&trace.mu);
}

bool file_trace_has(const char *const *patterns)
{
    size_t found = 0;

    pthread_mutex_lock(&trace.mu);
    for (size_t i = 0; i < trace.count && patterns[found] != NULL; i++) {
        if (fnmatch(patterns[found], trace.lines[i], FNM_PATHNAME) == 0) {
            found++;
        }
    }

    if (patterns[found] != NULL) {
        fprintf(stderr, "call %zu, \"%s\", is missing or too early:\n", found + 1, patterns[found]);
        for (size_t i = 0; i < trace.count; i++) {
            fprintf(stderr, "    %s\n", trace.lines[i]);
        }
    }
    pthread_mutex_unlock(&trace.mu);
    return patterns[found] == NULL;
}

/* Record a call on `fd`, or on `name` in that folder, unless it has failed. @return result */
static ssize_t record(const char *verb, int fd, const char *name, ssize_t result)
{
    if (result < 0) {
        return result;
    }

    char link[32];
    char path[PATH_MAX] = "";
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, path, sizeof path - 1);
    if (len > 0 && name != NULL) {
        (void)snprintf(path + len, sizeof path - (size_t)len, "/%s", name);
    }

    pthread_mutex_lock(&trace.mu);
    size_t root_len = strlen(trace.root);
    if (root_len > 0 && strncmp(path, trace.root, root_len) == 0 && trace.count < LINES_MAX) {
        const char *relative = path[root_len] == '\0' ? "." : path + root_len + 1;
        (void)snprintf(trace.lines[trace.count++], LINE_BYTES, "%.10s %.180s", verb, relative);
    }
    pthread_mutex_unlock(&trace.mu);
    return result;
}

/* The libraries of the sanitizers use these functions too, so a wrapper must not be hidden. */
#define WRAP(type, name, ...)                                                                      \
    type real_##name(__VA_ARGS__) __asm__("__real_" #name);                                        \
    __attribute__((visibility("default")))                                                         \
    type traced_##name(__VA_ARGS__) __asm__("__wrap_" #name);                                      \
    type traced_##name(__VA_ARGS__)

WRAP(int, openat64, int dir_fd, const char *name, int flags, ...)
{
    if ((flags & O_CREAT) == 0) {
        return real_openat64(dir_fd, name, flags);
    }

    va_list args;
    va_start(args, flags);
    mode_t mode = va_arg(args, mode_t);
    va_end(args);
    return (int)record("create", dir_fd, name, real_openat64(dir_fd, name, flags, mode));
}

WRAP(ssize_t, write, int fd, const void *data, size_t len)
{
    return record("write", fd, NULL, real_write(fd, data, len));
}

WRAP(ssize_t, pwrite64, int fd, const void *data, size_t len, off_t pos)
{
    return record("write", fd, NULL, real_pwrite64(fd, data, len, pos));
}

WRAP(ssize_t, pwritev64, int fd, const struct iovec *iov, int count, off_t pos)
{
    return record("write", fd, NULL, real_pwritev64(fd, iov, count, pos));
}

WRAP(ssize_t, copy_file_range, int from, off_t *from_pos, int to, off_t *to_pos, size_t len,
     unsigned flags)
{
    return record("write", to, NULL, real_copy_file_range(from, from_pos, to, to_pos, len, flags));
}

WRAP(int, ftruncate64, int fd, off_t len)
{
    return (int)record("truncate", fd, NULL, real_ftruncate64(fd, len));
}

WRAP(int, renameat, int from_fd, const char *from, int to_fd, const char *to)
{
    return (int)record("rename", to_fd, to, real_renameat(from_fd, from, to_fd, to));
}

WRAP(int, unlinkat, int dir_fd, const char *name, int flags)
{
    return (int)record("unlink", dir_fd, name, real_unlinkat(dir_fd, name, flags));
}

WRAP(int, fsync, int fd)
{
    return (int)record("sync", fd, NULL, real_fsync(fd));
}

WRAP(int, fdatasync, int fd)
{
    return (int)record("sync", fd, NULL, real_fdatasync(fd));
}
