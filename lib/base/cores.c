/* cores.c -- compares the CPU affinity with the quota of the cgroup. */
#include "lib/base/cores.h"

#include <pthread.h>
#include <sched.h>
#include <stdlib.h>
#include <sys/resource.h>
#include <unistd.h>

#include "lib/base/cgroup.h"
#include "streamit/minmax.h"

enum { OPEN_FILES_PER_THREAD = 256 };

static int32_t available;

static void count_cores(void)
{
    cpu_set_t set;
    long cores = sched_getaffinity(0, sizeof set, &set) == 0 ? CPU_COUNT(&set)
                                                             : sysconf(_SC_NPROCESSORS_ONLN);
    uint64_t quota = cgroup_cpu_limit();
    available = (int32_t)MIN((uint64_t)MAX(cores, 1), quota);
}

int32_t cores_available(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    (void)pthread_once(&once, count_cores);
    return available;
}

uint32_t cores_network_threads(void)
{
    const char *forced = getenv("STREAMIT_TEST_NETWORK_THREADS");
    uint64_t threads =
        forced != NULL ? strtoull(forced, NULL, 10) : (uint64_t)cores_available() / 2;

    /* Each thread of each listener has two descriptors, which must leave enough for files. */
    struct rlimit files;
    if (getrlimit(RLIMIT_NOFILE, &files) == 0) {
        threads = MIN(threads, files.rlim_cur / OPEN_FILES_PER_THREAD);
    }

    return (uint32_t)MIN(MAX(threads, 1), CORES_NETWORK_THREADS_MAX);
}

uint32_t cores_poller_threads(int64_t option)
{
    return option > 0 ? (uint32_t)option : cores_network_threads();
}
