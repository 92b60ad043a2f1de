/* file.c -- reads and writes that continue after a short transfer, and error messages. */
#include "file.h"

#include <errno.h>
#include <inttypes.h>
#include <linux/fs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include "lib/base/xalloc.h"
#include "streamit/engine.h"

enum { PATH_TAIL_MAX = 140 };

int metalog_write_all(int fd, const void *data, size_t len, uint64_t pos)
{
    const uint8_t *bytes = data;
    while (len > 0) {
        ssize_t n = pwrite(fd, bytes, len, (off_t)pos);
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n <= 0) {
            return n < 0 ? errno : ENOSPC;
        }

        bytes += n;
        len -= (size_t)n;
        pos += (uint64_t)n;
    }

    return 0;
}

int metalog_read_upto(int fd, void *data, size_t len, uint64_t pos, size_t *got)
{
    uint8_t *bytes = data;
    *got = 0;
    while (*got < len) {
        ssize_t n = pread(fd, bytes + *got, len - *got, (off_t)(pos + *got));
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n < 0) {
            return errno;
        }
        if (n == 0) {
            break;
        }
        *got += (size_t)n;
    }

    return 0;
}

void metalog_write_in_place(int fd)
{
    int flags;
    if (ioctl(fd, FS_IOC_GETFLAGS, &flags) == 0) {
        flags |= FS_NOCOW_FL;
        (void)ioctl(fd, FS_IOC_SETFLAGS, &flags);
    }
}

const char *metalog_path_tail(const char *path)
{
    size_t len = strlen(path);
    return len > PATH_TAIL_MAX ? path + (len - PATH_TAIL_MAX) : path;
}

int metalog_io_error(const char *path, struct sti_err *err, const char *what, int error)
{
    return sti_err_set(err, sti_errno_status(error), "%s: %s: %s", metalog_path_tail(path), what,
                       strerror(error));
}

int metalog_corruption(const char *path, struct sti_err *err, uint64_t pos, const char *what)
{
    return sti_err_set(err, STI_E_DATA_LOSS, "%s: position %" PRIu64 ": %s",
                       metalog_path_tail(path), pos, what);
}

char *metalog_path_join(const char *a, const char *b)
{
    char *joined = NULL;
    if (asprintf(&joined, "%s/%s", a, b) < 0) {
        xalloc_fail();
    }
    return joined;
}
