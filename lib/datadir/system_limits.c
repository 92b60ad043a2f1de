/* system_limits.c -- reads limits from /proc, getrlimit and statfs, and compares them with
 * minimums.
 */
#include "lib/datadir/system_limits.h"

#include <inttypes.h>
#include <linux/magic.h>
#include <stdbool.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/resource.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "lib/base/cgroup.h"
#include "streamit/minmax.h"
#include "streamit/plugin.h"

#define MIB (1024u * 1024u)

/* The least that a node needs. */
enum {
    FILES = 4096,       /* lib/limits/descriptors.h divides them */
    MAPS = 65530,       /* the default of Linux */
    MEMORY_MIB = 512,   /* requests in flight, partitions, connections, some page cache */
    SWAPPED_MIB = 16,   /* a smaller amount is only unused pages */
    FILE_MIB = 1024,    /* a segment of the default size */
    DISK_MIB = 4 * 1024 /* retention deletes whole segments */
};

/* Read the number after `key` in a small file. @return `other` if there is none */
static uint64_t number_in(const char *path, const char *key, uint64_t other)
{
    char line[256], *end;
    FILE *file = fopen(path, "re");
    size_t len = strlen(key);

    while (file != NULL && fgets(line, sizeof line, file) != NULL) {
        if (strncmp(line, key, len) == 0) {
            uint64_t value = strtoull(line + len, &end, 10);
            if (end > line + len) {
                other = value;
            }
            break;
        }
    }

    if (file != NULL) {
        (void)fclose(file);
    }
    return other;
}

static uint64_t kib_in(const char *path, const char *key, uint64_t other)
{
    uint64_t value = number_in(path, key, SYSTEM_LIMITS_UNLIMITED);
    return value == SYSTEM_LIMITS_UNLIMITED ? other : value * 1024u;
}

/* The hard limit of a resource. The daemon raises its soft limit to it at the start. */
static uint64_t limit_of(int resource)
{
    struct rlimit limit;
    return getrlimit((__rlimit_resource_t)resource, &limit) != 0 || limit.rlim_max == RLIM_INFINITY
               ? SYSTEM_LIMITS_UNLIMITED
               : limit.rlim_max;
}

uint64_t system_limits_memory(void)
{
    uint64_t machine = (uint64_t)sysconf(_SC_PHYS_PAGES) * (uint64_t)sysconf(_SC_PAGESIZE);
    uint64_t group = cgroup_memory_limit();
    return MIN(machine, group);
}

void system_limits_measure(const char *data_dir, struct system_limits *out)
{
    struct statfs disk;

    *out = (struct system_limits){
        .files_max = limit_of(RLIMIT_NOFILE),
        .file_bytes_max = limit_of(RLIMIT_FSIZE),
        .address_bytes_max = limit_of(RLIMIT_AS),
        .maps_max = number_in("/proc/sys/vm/max_map_count", "", SYSTEM_LIMITS_UNLIMITED),
        .memory_bytes = system_limits_memory(),
        .swapped_bytes = kib_in("/proc/self/status", "VmSwap:", 0),
        .disk_bytes = SYSTEM_LIMITS_UNLIMITED,
        .disk_free_bytes = SYSTEM_LIMITS_UNLIMITED};

    if (statfs(data_dir, &disk) == 0) {
        out->disk_type = (uint32_t)disk.f_type;
        out->disk_bytes = (uint64_t)disk.f_blocks * (uint64_t)disk.f_bsize;
        out->disk_free_bytes = (uint64_t)disk.f_bavail * (uint64_t)disk.f_bsize;
    }
}

static const char *disk_condition(uint32_t type, const char **detail)
{
    switch (type) {
    case TMPFS_MAGIC:
    case RAMFS_MAGIC:
        *detail = "the data folder is in memory (tmpfs)";
        return "data_in_memory";
    case NFS_SUPER_MAGIC:
    case SMB_SUPER_MAGIC:
    case CIFS_SUPER_MAGIC:
    case SMB2_SUPER_MAGIC:
    case CEPH_SUPER_MAGIC:
        *detail = "the data folder is on a network file system";
        return "data_on_network";
    case OVERLAYFS_SUPER_MAGIC:
        *detail = "the data folder is in the writable layer of a container (overlayfs)";
        return "data_in_container";
    default:
        return NULL;
    }
}

void system_limits_check(const struct system_limits *m, system_limits_visit *visit, void *arg)
{
    const struct {
        const char *name, *what;
        uint64_t value;
        const char *unit;
        bool bad;
    } checks[] = {
        {"open_files", "the process may open only", m->files_max, "files", m->files_max < FILES},
        {"memory_maps", "the process may have only", m->maps_max, "memory maps",
         m->maps_max < MAPS},
        {"address_space", "the address space of the process is limited to",
         m->address_bytes_max / MIB, "MB", m->address_bytes_max != SYSTEM_LIMITS_UNLIMITED},
        {"file_size", "the process may write files of only", m->file_bytes_max / MIB, "MB",
         m->file_bytes_max / MIB < FILE_MIB},
        {"memory", "the node can use only", m->memory_bytes / MIB, "MB of memory",
         m->memory_bytes / MIB < MEMORY_MIB},
        {"swapped", "the system has swapped out", m->swapped_bytes / MIB, "MB of the node's memory",
         m->swapped_bytes / MIB >= SWAPPED_MIB},
        {"disk_small", "the disk of the data folder has only", m->disk_bytes / MIB, "MB",
         m->disk_bytes / MIB < DISK_MIB},
    };
    char text[128];
    const char *detail = NULL, *disk = disk_condition(m->disk_type, &detail);

    for (size_t i = 0; i < countof(checks); i++) {
        if (checks[i].bad) {
            (void)snprintf(text, sizeof text, "%s %" PRIu64 " %s", checks[i].what, checks[i].value,
                           checks[i].unit);
            visit(arg, "kernel", checks[i].name, STI_HEALTH_ADVICE, text);
        }
    }

    if (disk != NULL) {
        visit(arg, "kernel", disk, STI_HEALTH_ADVICE, detail);
    }
}
