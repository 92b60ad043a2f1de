/* cgroup.c -- reads the cgroup files: see cgroups(7), and Linux's admin-guide/cgroup-v2. */
#include "lib/base/cgroup.h"

#include <limits.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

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

/* The line has an amount, or "max". In cpu.max, the period of that amount follows. */
static uint64_t parse_limit(const char *line)
{
    char *rest;
    uint64_t amount = strtoull(line, &rest, 10);
    uint64_t period = *rest == '\0' ? 1 : strtoull(rest, NULL, 10);
    return amount > 0 && period > 0 ? (amount - 1) / period + 1 : UINT64_MAX;
}

uint64_t cgroup_limit_at(const char *root, const char *cgroup, const char *name)
{
    char path[PATH_MAX], line[PATH_MAX];
    uint64_t lowest = UINT64_MAX;
    for (int len = (int)strlen(cgroup); len >= 0; len--) {
        bool is_folder = cgroup[len] == '\0' || cgroup[len] == '/';
        if (is_folder &&
            snprintf(path, sizeof path, "%s%.*s/%s", root, len, cgroup, name) < PATH_MAX &&
            read_line(path, "", line)) {
            uint64_t limit = parse_limit(line);
            lowest = MIN(lowest, limit);
        }
    }
    return lowest;
}

uint64_t cgroup_limit(const char *name)
{
    static const char unified[] = "0::";
    char line[PATH_MAX];
    return read_line("/proc/self/cgroup", unified, line)
               ? cgroup_limit_at("/sys/fs/cgroup", line + strlen(unified), name)
               : UINT64_MAX;
}
