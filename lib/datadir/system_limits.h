/* system_limits.h -- what the machine gives a node, and where that is too little.
 *
 * Measured at each call, from /proc and the file system of the data folder: a limit that was
 * changed shows without a restart. The command line uses it too, for a node that does not run.
 */
#ifndef STREAMIT_LIB_DATADIR_SYSTEM_LIMITS_H
#define STREAMIT_LIB_DATADIR_SYSTEM_LIMITS_H

#include <stdint.h>

#define SYSTEM_LIMITS_UNLIMITED UINT64_MAX /* also where something cannot be measured */

struct system_limits {
    uint64_t files_max;         /* open files of the process: ulimit -n */
    uint64_t file_bytes_max;    /* of one file: ulimit -f */
    uint64_t address_bytes_max; /* of the process: ulimit -v */
    uint64_t maps_max;          /* memory maps of the process: vm.max_map_count */
    uint64_t memory_bytes;      /* of the machine, or the limit of the control group */
    uint64_t swapped_bytes;     /* of this process; 0: nothing, or unknown */
    uint64_t disk_bytes;        /* size of the file system of the data folder */
    uint64_t disk_free_bytes;   /* for this user */
    uint32_t disk_type;         /* as statfs has it; 0: unknown */
};

/* As sti_host.health_visit has it. */
typedef void system_limits_visit(void *arg, const char *instance, const char *condition, int level,
                                 const char *detail);

void system_limits_measure(const char *data_dir, struct system_limits *out);
/* Visit a condition of level STI_HEALTH_ADVICE for everything that a node should not run with. */
void system_limits_check(const struct system_limits *machine, system_limits_visit *visit,
                         void *arg);

#endif /* STREAMIT_LIB_DATADIR_SYSTEM_LIMITS_H */
