/* cores.h -- how many cores the process can use. A container often has far fewer than its machine. */
#ifndef STREAMIT_LIB_BASE_CORES_H
#define STREAMIT_LIB_BASE_CORES_H

#include <stdint.h>

/* The cores in the CPU affinity, or the CPU quota of the process's cgroup if that is lower. The first
 * call decides. @return at least 1 @thread any */
int32_t cores_available(void);

enum { CORES_NETWORK_THREADS_MAX = 16 };

/* The default number of threads of a listener, and of the threads that replicate: one for every two
 * cores, because both kinds are busy at the same time.
 * @return 1 to CORES_NETWORK_THREADS_MAX @thread any */
uint32_t cores_network_threads(void);

#endif /* STREAMIT_LIB_BASE_CORES_H */
