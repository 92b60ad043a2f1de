/* slow_disk.c -- for LD_PRELOAD: a disk whose syncs take 2 ms longer.
 *
 * Syncs of several threads wait at the same time, as on a disk with a deep queue. Writes are as
 * fast as before. tests/lib/faultfs can delay syncs too, but it wraps every file call, which would
 * show in the CPU time.
 */
#include <errno.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

enum { DELAY_NS = 2000000 };

/* They have other names in C, because the header declares other names for the parameters. */
__attribute__((visibility("default"))) int slow_fsync(int fd) __asm__("fsync");
__attribute__((visibility("default"))) int slow_fdatasync(int fd) __asm__("fdatasync");

static int sync_slowly(long call, int fd)
{
    if (syscall(call, fd) != 0) {
        return -1;
    }

    struct timespec left = {.tv_nsec = DELAY_NS};
    while (nanosleep(&left, &left) != 0 && errno == EINTR) {
    }
    return 0;
}

int slow_fsync(int fd)
{
    return sync_slowly(SYS_fsync, fd);
}

int slow_fdatasync(int fd)
{
    return sync_slowly(SYS_fdatasync, fd);
}
