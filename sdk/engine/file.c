/* file.c -- replaces and reads small files, and maps errno values to status codes. */
#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/engine.h"
#include "streamit/fault.h"

int sti_errno_status(int error)
{
    switch (error) {
    case ENOSPC:
    case EDQUOT:
    case EFBIG:
        return STI_E_DISK_FULL;
    case EMFILE:
    case ENFILE:
        return STI_E_RESOURCE_EXHAUSTED;
    case ENOMEM:
        return STI_E_NO_MEMORY;
    default:
        return STI_E_IO;
    }
}

/* @return 0 or an errno value */
static int write_all(int fd, const char *data, size_t len)
{
    while (len > 0) {
        ssize_t n = write(fd, data, len);
        if (n < 0 && errno == EINTR) {
            continue;
        }
        if (n <= 0) {
            return n == 0 ? EIO : errno;
        }

        data += n;
        len -= (size_t)n;
    }
    return 0;
}

int sti_file_replace(int dir_fd, const char *name, const void *data, size_t len, bool durable)
{
    char tmp[NAME_MAX + 1];
    int n = snprintf(tmp, sizeof tmp, "%s.tmp", name);
    if (n < 0 || (size_t)n >= sizeof tmp) {
        return ENAMETOOLONG;
    }

    int fd = openat(dir_fd, tmp, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC | O_NOFOLLOW, 0640);
    if (fd < 0) {
        return errno;
    }

    int rc = STI_FAULT("small.write");
    if (rc == 0) {
        rc = write_all(fd, data, len);
    }

    /* Sync even if not `durable`: a crash may undo the rename, but must leave no partial file. */
    if (rc == 0) {
        rc = STI_FAULT("small.before_sync");
    }
    if (rc == 0 && fdatasync(fd) != 0) {
        rc = errno;
    }
    if (close(fd) != 0 && rc == 0) {
        rc = errno;
    }

    if (rc == 0) {
        rc = STI_FAULT("small.before_rename");
    }
    if (rc == 0 && renameat(dir_fd, tmp, dir_fd, name) != 0) {
        rc = errno;
    }

    if (rc != 0) {
        (void)unlinkat(dir_fd, tmp, 0);
        return rc;
    }

    rc = STI_FAULT("small.after_rename");
    if (rc != 0) {
        return rc;
    }

    if (durable && fsync(dir_fd) != 0) {
        return errno;
    }
    return 0;
}

/* Read up to `len` bytes; fewer if the file has become shorter. @return 0 or an errno value */
static int read_all(int fd, char *data, size_t len, size_t *got)
{
    *got = 0;
    while (*got < len) {
        ssize_t n = read(fd, data + *got, len - *got);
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

int sti_file_read(int dir_fd, const char *name, size_t max, char **data, size_t *len)
{
    struct stat st;

    *data = NULL;
    *len = 0;

    int fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC | O_NOFOLLOW | O_NONBLOCK);
    if (fd < 0) {
        return errno;
    }

    int rc = fstat(fd, &st) != 0 ? errno : STI_FAULT("file.read");
    if (rc == 0 && (!S_ISREG(st.st_mode) || (uint64_t)st.st_size > max)) {
        rc = EFBIG;
    }

    char *text = rc == 0 ? malloc((size_t)st.st_size + 1) : NULL;
    if (rc == 0) {
        rc = text == NULL ? ENOMEM : read_all(fd, text, (size_t)st.st_size, len);
    }

    (void)close(fd);
    if (rc != 0) {
        free(text);
        *len = 0;
        return rc;
    }

    text[*len] = '\0';
    *data = text;
    return 0;
}
