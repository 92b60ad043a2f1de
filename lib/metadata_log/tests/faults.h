/* faults.h -- makes system calls fail on request. The tests are linked with --wrap for each of
 * them. */
#ifndef STREAMIT_LIB_METADATA_LOG_TESTS_FAULTS_H
#define STREAMIT_LIB_METADATA_LOG_TESTS_FAULTS_H

#include <stdbool.h>
#include <stddef.h>

enum fault_call {
    FAULT_PWRITE,
    FAULT_FDATASYNC,
    FAULT_FSYNC,
    FAULT_FALLOCATE,
    FAULT_FTRUNCATE,
    FAULT_RENAMEAT,
    FAULT_CALLS
};

/* Clear all faults and counters. */
void fault_reset(void);
/* Let the call fail with `error` from its nth run on (1: the next one), `times` times (-1: always).
 */
void fault_set(enum fault_call call, unsigned nth, int times, int error);
/* A pwrite that fails first writes this many bytes. */
void fault_partial(size_t bytes);
/* Simulate a crash: from the nth modifying call on, nothing reaches the disk. If that call is a
 * pwrite, half of its bytes are written. */
void fault_die_at(unsigned nth);
/* The number of modifying calls since the reset. */
unsigned fault_changes(void);
unsigned fault_count(enum fault_call call);
/* Called before each fdatasync; NULL: nothing. */
void fault_on_sync(void (*hook)(void *arg), void *arg);

#endif /* STREAMIT_LIB_METADATA_LOG_TESTS_FAULTS_H */
