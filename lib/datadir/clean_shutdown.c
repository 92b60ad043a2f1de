/* clean_shutdown.c -- reads and writes the file `last-end`. */
#include "lib/datadir/clean_shutdown.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "lib/base/disk_reserve.h"
#include "streamit/plugin.h"

enum { BOOT_ID_LEN = 36, STATE_LEN = sizeof "running " - 1, HOLE_LEN = 1 };

/* Format the text for a state and the current boot. @return its length; 0 without a boot id */
static size_t text_for(const char *state, const struct stat *st, char text[CLEAN_SHUTDOWN_MAX])
{
    char boot[BOOT_ID_LEN + 1] = "";
    int fd = open("/proc/sys/kernel/random/boot_id", O_RDONLY | O_CLOEXEC);
    ssize_t n = fd < 0 ? 0 : read(fd, boot, BOOT_ID_LEN);

    if (fd >= 0) {
        (void)close(fd);
    }

    return n != BOOT_ID_LEN ? 0
                            : (size_t)snprintf(text, CLEAN_SHUTDOWN_MAX, "%s %s %ju\n", state, boot,
                                               (uintmax_t)st->st_ino);
}

static bool path_of(const char *data_dir, char path[PATH_MAX])
{
    return snprintf(path, PATH_MAX, "%s/last-end", data_dir) < PATH_MAX;
}

static bool has_own_times(const struct stat *st)
{
    return st->st_mtim.tv_sec == st->st_ctim.tv_sec && st->st_mtim.tv_nsec == st->st_ctim.tv_nsec;
}

/* True if the text was written to another file. A copy may get the inode number of the deleted
 * original, so the birth time is checked too, if the file system has one. */
static bool is_copy(int fd, const struct stat *st)
{
    enum { INODE_AT = STATE_LEN + BOOT_ID_LEN + 1 };
    char text[CLEAN_SHUTDOWN_MAX] = "", *end;
    struct statx times;

    if (pread(fd, text, sizeof text - 1, 0) <= INODE_AT && st->st_size != HOLE_LEN) {
        return false;
    }

    uintmax_t inode = strtoumax(text + INODE_AT, &end, 10);
    if (*end == '\n' && inode != (uintmax_t)st->st_ino) {
        return true;
    }
    if (has_own_times(st) || statx(fd, "", AT_EMPTY_PATH, STATX_BTIME, &times) != 0 ||
        (times.stx_mask & STATX_BTIME) == 0) {
        return false;
    }

    return st->st_mtim.tv_sec != times.stx_btime.tv_sec
               ? st->st_mtim.tv_sec < times.stx_btime.tv_sec
               : st->st_mtim.tv_nsec < (long)times.stx_btime.tv_nsec;
}

int32_t clean_shutdown_read(const char *data_dir)
{
    char path[PATH_MAX], found[CLEAN_SHUTDOWN_MAX], expected[CLEAN_SHUTDOWN_MAX];
    struct stat st;
    int32_t end = STI_END_UNCLEAN;

    int fd = path_of(data_dir, path) ? open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW) : -1;
    if (fd < 0) {
        return end;
    }

    bool known = fstat(fd, &st) == 0;
    if (known && is_copy(fd, &st)) {
        end = STI_END_COPIED;
    } else if (known && st.st_size == HOLE_LEN) {
        end = STI_END_POWER_LOST; /* the disk was too full to record the boot */
    } else if (known && has_own_times(&st)) {
        size_t len = text_for("stopped", &st, expected), behind = STATE_LEN + BOOT_ID_LEN;
        bool own = len > 0 && read(fd, found, sizeof found) == (ssize_t)len &&
                   memcmp(found + behind, expected + behind, len - behind) == 0;
        bool same_boot = own && memcmp(found + STATE_LEN, expected + STATE_LEN, BOOT_ID_LEN) == 0;

        if (own && memcmp(found, "running ", STATE_LEN) == 0) {
            end = same_boot ? STI_END_UNCLEAN : STI_END_POWER_LOST;
        } else if (same_boot && memcmp(found, expected, STATE_LEN) == 0) {
            end = STI_END_ORDERLY;
        }
    }

    (void)close(fd);
    return end;
}

/* Overwrite the file in place. It is smaller than a sector, so a power failure leaves either the
 * old text or the new one. @return true if the new text is durable */
static bool overwrite(const char *data_dir, int fd, const char *state)
{
    struct stat st;
    if (fstat(fd, &st) != 0) {
        return false;
    }

    char text[CLEAN_SHUTDOWN_MAX];
    size_t len = text_for(state, &st, text);
    if (len == 0 || pwrite(fd, text, len, 0) != (ssize_t)len) {
        return false;
    }

    /* The text of a copy may be longer, because it has another inode number. */
    if (st.st_size > (off_t)len && ftruncate(fd, (off_t)len) != 0) {
        return false;
    }
    if (fdatasync(fd) != 0) {
        return false;
    }
    if (st.st_size != 0) {
        return true;
    }

    /* The file is new, so sync its folder too. */
    int dir_fd = open(data_dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    if (dir_fd < 0) {
        return false;
    }
    bool synced = fsync(dir_fd) == 0;
    (void)close(dir_fd);
    return synced;
}

/* After a failed write, remove or empty the file, so that the end counts as unclean. But a full
 * btrfs refuses to overwrite it, and the node may then run for long. So that leaves a hole, which
 * needs no block and cannot hide a power failure. */
static void invalidate(const char *path, int fd, int error)
{
    if (errno_lacks_space(error) && ftruncate(fd, 0) == 0 && ftruncate(fd, HOLE_LEN) == 0 &&
        fsync(fd) == 0) {
        return;
    }

    if (unlink(path) != 0 && ftruncate(fd, 0) != 0) {
        /* The old text stays, and may hide the next crash. */
    }
}

static void note(const char *data_dir, const char *state)
{
    char path[PATH_MAX];
    if (!path_of(data_dir, path)) {
        return;
    }

    int fd = open(path, O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0640);
    if (fd < 0) {
        return;
    }

    errno = 0;
    if (!overwrite(data_dir, fd, state)) {
        invalidate(path, fd, errno);
    }
    (void)close(fd);
}

size_t clean_shutdown_keep(const char *data_dir, char text[CLEAN_SHUTDOWN_MAX])
{
    char path[PATH_MAX];
    int fd = path_of(data_dir, path) ? open(path, O_RDONLY | O_CLOEXEC | O_NOFOLLOW) : -1;
    ssize_t len = fd < 0 ? 0 : read(fd, text, CLEAN_SHUTDOWN_MAX);

    if (fd >= 0) {
        (void)close(fd);
    }
    return len < 0 ? 0 : (size_t)len;
}

void clean_shutdown_restore(const char *data_dir, const char *text, size_t len)
{
    char path[PATH_MAX];
    if (!path_of(data_dir, path)) {
        return;
    }

    int fd = open(path, O_WRONLY | O_CLOEXEC | O_NOFOLLOW);
    if (fd < 0) {
        return;
    }

    errno = 0;
    bool written = len > 0 && pwrite(fd, text, len, 0) == (ssize_t)len;
    if (!written || ftruncate(fd, (off_t)len) != 0 || fdatasync(fd) != 0) {
        invalidate(path, fd, errno);
    }
    (void)close(fd);
}

void clean_shutdown_running(const char *data_dir)
{
    note(data_dir, "running");
}

void clean_shutdown_stopped(const char *data_dir)
{
    note(data_dir, "stopped");
}
