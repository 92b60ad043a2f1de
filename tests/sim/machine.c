/* machine.c -- hides the state of the real machine, so that a seed gives the same run everywhere.
 *
 * Real files would otherwise bring in the free disk space and the contents of the page cache, which
 * other programs change. The load of the disk is invented here too. The linker redirects these calls
 * to this file (--wrap).
 */
#include <errno.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/statvfs.h>
#include <sys/uio.h>
#include <unistd.h>

#include "sim.h"

enum { CACHE_MISS_ODDS = 8, BLOCK_LEN = 4096, DISK_BLOCKS = 1 << 26, PHASE_APPENDS = 7 };

static const struct sim *current;
static uint32_t small_appends;

void sim_machine_init(const struct sim *sim)
{
    current = sim;
    small_appends = 0;
}

SIM_WRAP(int, fstatvfs64, int fd, struct statvfs *out)
{
    (void)fd;
    *out =
        (struct statvfs){.f_frsize = BLOCK_LEN, .f_blocks = DISK_BLOCKS, .f_bavail = DISK_BLOCKS};
    return 0;
}

/* The broker counts the context switches of its thread after a slow inline append. */
SIM_WRAP(int, getrusage, int who, struct rusage *out)
{
    (void)who;
    memset(out, 0, sizeof *out);
    return 0;
}

/* The seed decides whether pages are in the cache. */
SIM_WRAP(int, mincore, void *start, size_t len, unsigned char *resident)
{
    size_t page = (size_t)sysconf(_SC_PAGESIZE);
    (void)start;
    memset(resident, !sim_chance(current, CACHE_MISS_ODDS), (len + page - 1) / page);
    return 0;
}

SIM_WRAP(ssize_t, preadv64v2, int fd, const struct iovec *iov, int count, off_t pos, int flags)
{
    if ((flags & RWF_NOWAIT) != 0 && sim_chance(current, CACHE_MISS_ODDS)) {
        errno = EAGAIN;
        return -1;
    }
    return preadv(fd, iov, count, pos);
}

/* The records of a run are too small to keep a disk busy. With power cuts, every second seed has
 * busy phases anyway, in which a partition leaves the journal and syncs its segment. */
SIM_WRAP(bool, seglog_pace_is_worth_two_writes, struct sti_storage_partition *part)
{
    bool has_phases = current->power_cuts && current->seed % 2 == 0;
    bool is_busy = has_phases && small_appends++ / PHASE_APPENDS % 2 == 1;
    return !is_busy && __real_seglog_pace_is_worth_two_writes(part);
}
