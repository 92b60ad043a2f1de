/* sync_mutant.c -- storage_mmap with one bug in its syncs.
 *
 * The linker's option --wrap redirects the engine's calls of fsync and fdatasync to this file. Only
 * a power failure reveals these bugs.
 */
#include <glob.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

#include "bugs.h"

#define IS(bug) (BUG == BUG_##bug)

int __real_fsync(int fd);
int __real_fdatasync(int fd);
int __wrap_fsync(int fd);
int __wrap_fdatasync(int fd);

/* The path of a file or folder. */
static const char *path_of(int fd, char path[4096])
{
    char link[40];
    (void)snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t len = readlink(link, path, 4095);
    path[len < 0 ? 0 : len] = '\0';
    return path;
}

/* Sync a file only after a few later syncs have been requested. */
static int sync_late(int fd)
{
    enum { LATE = 8 };
    static _Atomic int waiting[LATE]; /* descriptors + 1 */
    static _Atomic unsigned turn;
    unsigned mine = atomic_fetch_add(&turn, 1) % LATE;

    int before = atomic_exchange(&waiting[mine], dup(fd) + 1) - 1;
    if (before >= 0) {
        (void)__real_fdatasync(before);
        (void)close(before);
    }
    return 0;
}

int __wrap_fdatasync(int fd)
{
    char path[4096];
    bool is_blob = strstr(path_of(fd, path), "/leader-epoch-checkpoint") != NULL;
    if (IS(never_syncs) || (IS(blob_not_synced) && is_blob)) {
        return 0;
    }
    return IS(sync_not_awaited) ? sync_late(fd) : __real_fdatasync(fd);
}

/* True if this is the folder of a partition with more than one segment. */
static bool has_segments(int fd)
{
    char path[4096], pattern[4200];
    glob_t found = {0};

    (void)snprintf(pattern, sizeof pattern, "%s/*.log", path_of(fd, path));
    (void)glob(pattern, GLOB_NOSORT, NULL, &found);
    size_t count = found.gl_pathc;
    globfree(&found);
    return count > 1;
}

int __wrap_fsync(int fd)
{
    return IS(never_syncs) || (IS(folder_not_synced) && has_segments(fd)) ? 0 : __real_fsync(fd);
}
