/* period.h -- lets the periodic tasks of a node share their wake-ups. */
#ifndef STREAMIT_LIB_BASE_PERIOD_H
#define STREAMIT_LIB_BASE_PERIOD_H

#include <stdint.h>

/* The first multiple of `period_us` after `now_us`: for example, 300 for 250 and 100. Tasks that
 * are due at such times wake the timer thread once for all of them. With `now_us + period_us`, each
 * would have a phase of its own.
 * @param period_us  at least 1 */
static inline uint64_t period_next_us(uint64_t now_us, uint64_t period_us)
{
    return (now_us / period_us + 1) * period_us;
}

#endif /* STREAMIT_LIB_BASE_PERIOD_H */
