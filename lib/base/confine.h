/* confine.h -- lets a helper program (child.h) give up all that it does not need. */
#ifndef STREAMIT_LIB_BASE_CONFINE_H
#define STREAMIT_LIB_BASE_CONFINE_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Afterwards the process can only compute, set its timers, and use its input and output. It exits
 * if a limit cannot be set.
 * @param memory_bytes  of address space   @param cpu_s  of its whole life; 0: no limit */
void confine(uint64_t memory_bytes, uint32_t cpu_s);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_LIB_BASE_CONFINE_H */
