/* cores.h -- how many cores the process can use. A container often has far fewer than its
 * machine. */
#ifndef STREAMIT_LIB_BASE_CORES_H
#define STREAMIT_LIB_BASE_CORES_H

#include <stdint.h>

/* The cores in the CPU affinity, or the CPU quota of the process's cgroup if that is lower. The
 * first call decides.
 * @return at least 1
 * @thread any */
int32_t cores_available(void);

enum { CORES_NETWORK_THREADS_MAX = 16 };

/* The default number of threads of a listener, and of the threads that replicate: one for every two
 * cores, because both kinds are busy at the same time. A low limit on open files gives fewer.
 * Tests can replace the number with the environment variable STREAMIT_TEST_NETWORK_THREADS.
 * @return 1 to CORES_NETWORK_THREADS_MAX @thread any */
uint32_t cores_network_threads(void);

/* The threads for a value of the option poller_threads, where 0 is the default. @thread any */
uint32_t cores_poller_threads(int64_t option);

#define CORES_POLLER_THREADS_HELP                                                                  \
    "Threads that serve the connections. 0: one for every two cores that the process may use, "    \
    "from 1 to 16."

#endif /* STREAMIT_LIB_BASE_CORES_H */
