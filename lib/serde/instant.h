/* instant.h -- reads the dates and times that a filter compares. @thread any
 *
 *     2026-12   2026-12-18   2026-12-18T10   2026-12-18 10:00   2026-12-18T10:00:00.250+01:00
 *     10:00     10:00:00.250
 *     20s       -1.500s
 *
 * What is left out is the start of the period. Without a zone, a time is in UTC. */
#ifndef STREAMIT_LIB_SERDE_INSTANT_H
#define STREAMIT_LIB_SERDE_INSTANT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum instant_kind { INSTANT_NONE, INSTANT_MONTH, INSTANT_DATE, INSTANT_CLOCK, INSTANT_DURATION };

struct instant {
    enum instant_kind kind;
    int64_t seconds;     /* since 1970; of a clock since midnight */
    int64_t attoseconds; /* the 18 digits of a fraction */
    int64_t period;      /* the seconds of a whole month or day; 0 for all else */
};

/* @return its kind is INSTANT_NONE unless all of the text is a valid time */
struct instant instant_parse(const void *text, size_t len);

/* False if either is no time, or only one is a clock or a duration. */
static inline bool instant_is_comparable(const struct instant *a, const struct instant *b)
{
    return a->kind != INSTANT_NONE && b->kind != INSTANT_NONE &&
           (a->kind == INSTANT_CLOCK) == (b->kind == INSTANT_CLOCK) &&
           (a->kind == INSTANT_DURATION) == (b->kind == INSTANT_DURATION);
}

/* @return as strcmp */
static inline int instant_compare(const struct instant *a, const struct instant *b)
{
    int64_t order =
        a->seconds != b->seconds ? a->seconds - b->seconds : a->attoseconds - b->attoseconds;
    return (order > 0) - (order < 0);
}

#endif /* STREAMIT_LIB_SERDE_INSTANT_H */
