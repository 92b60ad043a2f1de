/* raw.h -- helpers shared by the raw_* programs: a clock, argument parsing and error handling.
 *
 * Each program measures a limit of the machine. It repeats one basic operation that any commit log
 * needs, for a bounded time, and prints one JSON object. The exit status is 1 after an error and 2
 * after wrong usage.
 */
#ifndef STREAMIT_BENCH_RAW_H
#define STREAMIT_BENCH_RAW_H

#include <errno.h>
#include <inttypes.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>
#include <unistd.h>

enum { RAW_USAGE = 2, RAW_CHUNK_MAX = 64 << 20 };

static inline double raw_now_s(void)
{
    struct timespec ts;
    (void)clock_gettime(CLOCK_MONOTONIC, &ts);
    return (double)ts.tv_sec + (double)ts.tv_nsec / 1e9;
}

/* Sleep until a time of raw_now_s. */
static inline void raw_sleep_until(double when_s)
{
    struct timespec ts = {.tv_sec = (time_t)when_s};
    ts.tv_nsec = (long)((when_s - (double)ts.tv_sec) * 1e9);
    (void)clock_nanosleep(CLOCK_MONOTONIC, TIMER_ABSTIME, &ts, NULL);
}

/* Print `what` with the errno message, and exit. */
static inline _Noreturn void raw_die(const char *what)
{
    (void)fprintf(stderr, "error: %s: %s\n", what, strerror(errno));
    exit(EXIT_FAILURE);
}

static inline _Noreturn void raw_usage(const char *text)
{
    (void)fprintf(stderr, "usage: %s\n", text);
    exit(RAW_USAGE);
}

/* Parse a number from 1 to `max`. For any other text, print the usage and exit. */
static inline uint64_t raw_number(const char *text, uint64_t max, const char *usage)
{
    char *end = NULL;

    errno = 0;
    unsigned long long value = strtoull(text, &end, 10);
    if (errno != 0 || end == text || *end != '\0' || text[0] == '-' || value == 0 || value > max) {
        raw_usage(usage);
    }
    return value;
}

/* Create a file without a name in `folder`. @return its descriptor */
static inline int raw_temporary(const char *folder)
{
    char path[4096];
    int len = snprintf(path, sizeof path, "%s/raw-XXXXXX", folder);

    int fd = len < 0 || (size_t)len >= sizeof path ? -1 : mkstemp(path);
    if (fd < 0 || unlink(path) != 0) {
        raw_die(folder);
    }
    return fd;
}

/* Allocate a buffer and fill it with pseudo-random bytes, so that every page is resident. The
 * caller frees it. */
static inline uint8_t *raw_buffer(size_t len)
{
    uint8_t *data = malloc(len);
    uint64_t state = 0x9e3779b97f4a7c15u;

    if (data == NULL) {
        raw_die("memory");
    }

    for (size_t i = 0; i < len; i++) {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        data[i] = (uint8_t)state;
    }
    return data;
}

static inline int raw_by_value(const void *a, const void *b)
{
    double x = *(const double *)a, y = *(const double *)b;
    return (x > y) - (x < y);
}

static inline void raw_sort(double *values, size_t count)
{
    qsort(values, count, sizeof *values, raw_by_value);
}

#endif /* STREAMIT_BENCH_RAW_H */
