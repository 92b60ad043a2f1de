/* cores.h -- how many cores the process can use. A container often has far fewer than its machine. */
#ifndef STREAMIT_LIB_BASE_CORES_H
#define STREAMIT_LIB_BASE_CORES_H

#include <stdint.h>

/* The cores in the CPU affinity, or the CPU quota of the process's cgroup if that is lower. The first
 * call decides. @return at least 1 @thread any */
int32_t cores_available(void);

/* The lowest CPU quota of a cgroup (version 2) and of its ancestors, rounded up to whole cores.
 * @param root  the folder of the cgroup file system
 * @param cgroup  a path below it that starts with a slash
 * @return INT32_MAX if there is no quota, or none can be read */
int32_t cores_quota(const char *root, const char *cgroup);

#endif /* STREAMIT_LIB_BASE_CORES_H */
