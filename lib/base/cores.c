/* cores.c -- compares the CPU affinity with the quota of the cgroup. */
#include "lib/base/cores.h"

#include <pthread.h>
#include <sched.h>
#include <sys/param.h>
#include <unistd.h>

#include "lib/base/cgroup.h"

static int32_t available;

static void count_cores(void)
{
    cpu_set_t set;
    long cores = sched_getaffinity(0, sizeof set, &set) == 0 ? CPU_COUNT(&set)
                                                             : sysconf(_SC_NPROCESSORS_ONLN);
    uint64_t quota = cgroup_limit("cpu.max");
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
    int32_t half = cores_available() / 2;
    return (uint32_t)MIN(MAX(half, 1), CORES_NETWORK_THREADS_MAX);
}
