/* system_limits.h -- measures the resources that a node may use, and warns if they are too small.
 *
 * Each call reads /proc and the file system of the data folder, so a changed limit shows without a
 * restart. The CLI also uses it, for a node that is not running.
 */
#ifndef STREAMIT_LIB_DATADIR_SYSTEM_LIMITS_H
#define STREAMIT_LIB_DATADIR_SYSTEM_LIMITS_H

#include <stdint.h>

#define SYSTEM_LIMITS_UNLIMITED UINT64_MAX /* also if a value cannot be measured */

struct system_limits {
    uint64_t files_max;         /* open files of the process: ulimit -n */
    uint64_t file_bytes_max;    /* of one file: ulimit -f */
    uint64_t address_bytes_max; /* of the process: ulimit -v */
    uint64_t maps_max;          /* memory maps of the process: vm.max_map_count */
    uint64_t memory_bytes;      /* of the machine, or the limit of the control group */
    uint64_t swapped_bytes;     /* of this process; 0: nothing, or unknown */
    uint64_t disk_bytes;        /* size of the file system of the data folder */
    uint64_t disk_free_bytes;   /* for this user */
    uint32_t disk_type;         /* f_type of statfs; 0: unknown */
};

/* The same callback as that of host->health_visit. */
typedef void system_limits_visit(void *arg, const char *instance, const char *condition, int level,
                                 const char *detail);

void system_limits_measure(const char *data_dir, struct system_limits *out);

/* The bytes of memory of the process's cgroup, or of the machine if that is less. */
uint64_t system_limits_memory(void);
/* Report a condition of level STI_HEALTH_ADVICE for each limit that is too low. */
void system_limits_check(const struct system_limits *machine, system_limits_visit *visit,
                         void *arg);

#endif /* STREAMIT_LIB_DATADIR_SYSTEM_LIMITS_H */
