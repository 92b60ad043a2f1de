/* histogram.h -- a log-linear histogram of latencies, in microseconds.
 *
 * Each value below 64 has its own bucket. Above that, every power of two is divided into 64 equal
 * buckets, so a reported value is at most 1/64 (1.6 %) too high. Recording allocates nothing.
 *
 * @thread one at a time; or use one histogram for each thread, and histogram_merge
 */
#ifndef STREAMIT_CLI_HISTOGRAM_H
#define STREAMIT_CLI_HISTOGRAM_H

#include <stdint.h>
#include <stdio.h>

#define HISTOGRAM_SUB_BITS 6u
#define HISTOGRAM_SUB      (1u << HISTOGRAM_SUB_BITS)
#define HISTOGRAM_BUCKETS  ((65u - HISTOGRAM_SUB_BITS) * HISTOGRAM_SUB)

struct histogram {
    uint64_t count, max;
    uint64_t buckets[HISTOGRAM_BUCKETS];
};

/* Return the bucket of a value. */
static inline unsigned histogram_bucket(uint64_t value)
{
    if (value < HISTOGRAM_SUB) {
        return (unsigned)value;
    }
    unsigned shift = 63u - (unsigned)__builtin_clzll(value) - HISTOGRAM_SUB_BITS;
    return (shift + 1u) * HISTOGRAM_SUB + (unsigned)((value >> shift) & (HISTOGRAM_SUB - 1u));
}

/* Record a value that was seen `times` times. */
static inline void histogram_add(struct histogram *histogram, uint64_t value, uint64_t times)
{
    histogram->buckets[histogram_bucket(value)] += times;
    histogram->count += times;
    if (value > histogram->max && times > 0) {
        histogram->max = value;
    }
}

/* Record one value. */
static inline void histogram_record(struct histogram *histogram, uint64_t value)
{
    histogram_add(histogram, value, 1);
}

/* Add the values of `from` to `to`. */
void histogram_merge(struct histogram *to, const struct histogram *from);
/* Return the quantile `q` (0 to 1), which is never above `max`; 0 for an empty histogram. */
uint64_t histogram_quantile(const struct histogram *histogram, double q);

/* Write the histogram as one JSON object, without a newline:
 *
 *     {"unit":"us","count":N,"max":N,"buckets":[[LOW,HIGH,COUNT],...]}
 *
 * LOW and HIGH are inclusive, and empty buckets are left out. The caller checks `out` for errors.
 */
void histogram_write_json(const struct histogram *histogram, FILE *out);

#endif /* STREAMIT_CLI_HISTOGRAM_H */
