/* cores.c -- reads the CPU affinity and the cgroup files: see cgroups(7), and cpu.max in Linux's
 * admin-guide/cgroup-v2. */
#include "lib/base/cores.h"

#include <limits.h>
#include <pthread.h>
#include <sched.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

static int32_t available;

/* Read the first line that starts with `prefix`, without its newline. @return false if there is none */
static bool read_line(const char *path, const char *prefix, char line[PATH_MAX])
{
    FILE *file = fopen(path, "re");
    bool found = false;
    while (file != NULL && !found && fgets(line, PATH_MAX, file) != NULL) {
        found = strncmp(line, prefix, strlen(prefix)) == 0;
        line[strcspn(line, "\n")] = '\0';
    }
    if (file != NULL) {
        (void)fclose(file);
    }
    return found;
}

int32_t cores_quota(const char *root, const char *cgroup)
{
    char path[PATH_MAX], line[PATH_MAX], *rest;
    long long cores = INT32_MAX;
    for (int len = (int)strlen(cgroup); len >= 0; len--) {
        bool is_folder = cgroup[len] == '\0' || cgroup[len] == '/';
        if (is_folder &&
            snprintf(path, sizeof path, "%s%.*s/cpu.max", root, len, cgroup) < PATH_MAX &&
            read_line(path, "", line)) {
            /* The line has the quota, or "max", and the period. */
            long long quota_us = strtoll(line, &rest, 10), period_us = strtoll(rest, NULL, 10);
            cores =
                quota_us > 0 && period_us > 0 ? MIN(cores, (quota_us - 1) / period_us + 1) : cores;
        }
    }
    return (int32_t)cores;
}

static void count_cores(void)
{
    static const char unified[] = "0::";
    char line[PATH_MAX];
    cpu_set_t set;
    long cores = sched_getaffinity(0, sizeof set, &set) == 0 ? CPU_COUNT(&set)
                                                             : sysconf(_SC_NPROCESSORS_ONLN);
    int32_t quota = read_line("/proc/self/cgroup", unified, line)
                        ? cores_quota("/sys/fs/cgroup", line + strlen(unified))
                        : INT32_MAX;
    available = (int32_t)MAX(MIN(cores, quota), 1);
}

int32_t cores_available(void)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    (void)pthread_once(&once, count_cores);
    return available;
}
