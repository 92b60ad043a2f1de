/* cgroup.h -- the limits that a container or a service manager sets with a cgroup. */
#ifndef STREAMIT_LIB_BASE_CGROUP_H
#define STREAMIT_LIB_BASE_CGROUP_H

#include <stdint.h>

/* The lowest limit of the process's cgroup (version 2) and of its ancestors.
 * @param name  "memory.max" for bytes, or "cpu.max" for cores, which are rounded up
 * @return UINT64_MAX if there is no limit, or none can be read
 * @thread any */
uint64_t cgroup_limit(const char *name);

/* Like cgroup_limit("cpu.max"), for cgroups of version 1 or 2. */
uint64_t cgroup_cpu_limit(void);

/* Like cgroup_limit("memory.max"), for cgroups of version 1 or 2. */
uint64_t cgroup_memory_limit(void);

/* Like cgroup_limit, for any cgroup.
 * @param root  the folder of the cgroup file system
 * @param cgroup  a path below it that starts with a slash */
uint64_t cgroup_limit_at(const char *root, const char *cgroup, const char *name);

#endif /* STREAMIT_LIB_BASE_CGROUP_H */
