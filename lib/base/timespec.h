/* timespec.h -- readings of the system's clocks, and deadlines for waits on condition variables.
 *
 * These are for threads that block. Timers and timeouts of requests use the host's clock instead
 * (sti_now_us), which tests can drive.
 */
#ifndef STREAMIT_LIB_BASE_TIMESPEC_H
#define STREAMIT_LIB_BASE_TIMESPEC_H

#include <stdint.h>
#include <time.h>

/* The time `ms` milliseconds after `from`. */
static inline struct timespec timespec_add_ms(struct timespec from, uint64_t ms)
{
    long ns = from.tv_nsec + (long)(ms % 1000) * 1000000;
    return (struct timespec){.tv_sec = from.tv_sec + (time_t)(ms / 1000) + ns / 1000000000,
                             .tv_nsec = ns % 1000000000};
}

/* The time of `clock` in `ms` milliseconds from now. */
static inline struct timespec timespec_in_ms(clockid_t clock, uint64_t ms)
{
    struct timespec now;
    (void)clock_gettime(clock, &now);
    return timespec_add_ms(now, ms);
}

/* The current time of `clock`, in milliseconds. */
static inline int64_t timespec_now_ms(clockid_t clock)
{
    struct timespec now = timespec_in_ms(clock, 0);
    return (int64_t)now.tv_sec * 1000 + now.tv_nsec / 1000000;
}

#endif /* STREAMIT_LIB_BASE_TIMESPEC_H */
