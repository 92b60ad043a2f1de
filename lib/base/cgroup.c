/* cgroup.c -- reads the cgroup files: see cgroups(7), and Linux's admin-guide/cgroup-v2. */
#include "lib/base/cgroup.h"

#include <limits.h>
#include <stdbool.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

/* The CPU quota in version 1. It is -1 if there is none, and its period is in another file. */
static const char v1_quota[] = "cpu.cfs_quota_us";

/* Read the first line that contains `part`, without its newline. @return false if there is none */
static bool read_line(const char *path, const char *part, char line[PATH_MAX])
{
    FILE *file = fopen(path, "re");
    bool found = false;
    while (file != NULL && !found && fgets(line, PATH_MAX, file) != NULL) {
        found = strstr(line, part) != NULL;
        line[strcspn(line, "\n")] = '\0';
    }

    if (file != NULL) {
        (void)fclose(file);
    }
    return found;
}

/* The line has an amount, or "max". In cpu.max, the period of that amount follows. */
static uint64_t parse_limit(const char *line)
{
    char *rest;
    uint64_t amount = strtoull(line, &rest, 10);
    uint64_t period = *rest == '\0' ? 1 : strtoull(rest, NULL, 10);
    return amount > 0 && period > 0 ? (amount - 1) / period + 1 : UINT64_MAX;
}

/* Read a file of the cgroup whose path is the first `len` bytes of `cgroup`. */
static uint64_t read_limit(const char *root, const char *cgroup, int len, const char *name)
{
    char path[PATH_MAX], line[PATH_MAX];
    if (snprintf(path, sizeof path, "%s%.*s/%s", root, len, cgroup, name) >= PATH_MAX) {
        return UINT64_MAX;
    }
    return read_line(path, "", line) ? parse_limit(line) : UINT64_MAX;
}

uint64_t cgroup_limit_at(const char *root, const char *cgroup, const char *name)
{
    uint64_t lowest = UINT64_MAX;
    for (int len = (int)strlen(cgroup); len >= 0; len--) {
        bool is_folder = cgroup[len] == '\0' || cgroup[len] == '/';
        uint64_t limit = is_folder ? read_limit(root, cgroup, len, name) : UINT64_MAX;

        if (limit != UINT64_MAX && strcmp(name, v1_quota) == 0) {
            limit = (limit - 1) / read_limit(root, cgroup, len, "cpu.cfs_period_us") + 1;
        }
        lowest = MIN(lowest, limit);
    }
    return lowest;
}

/* @param hierarchy  what precedes the cgroup in its line of /proc/self/cgroup */
static uint64_t own_limit(const char *hierarchy, const char *root, const char *name)
{
    char line[PATH_MAX];
    const char *cgroup = read_line("/proc/self/cgroup", hierarchy, line) ? strchr(line, '/') : NULL;
    return cgroup != NULL ? cgroup_limit_at(root, cgroup, name) : UINT64_MAX;
}

uint64_t cgroup_limit(const char *name)
{
    return own_limit("0::", "/sys/fs/cgroup", name);
}

uint64_t cgroup_cpu_limit(void)
{
    /* In version 1 the controller is mounted alone, or together with cpuacct. */
    static const char *const hierarchies[] = {":cpu:", ":cpu,", ",cpu:"};

    uint64_t limit = cgroup_limit("cpu.max");
    for (size_t i = 0; limit == UINT64_MAX && i < countof(hierarchies); i++) {
        limit = own_limit(hierarchies[i], "/sys/fs/cgroup/cpu", v1_quota);
    }
    return limit;
}

uint64_t cgroup_memory_limit(void)
{
    uint64_t v1 = own_limit(":memory:", "/sys/fs/cgroup/memory", "memory.limit_in_bytes");
    return v1 != UINT64_MAX ? v1 : cgroup_limit("memory.max");
}
