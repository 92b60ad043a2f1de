/* units.h -- durations, sizes and times as people write them: 30s, 7d, 64k, 4M, -1h.
 *
 * The configuration file, `--set`, topic settings and the command line all use this parser. The
 * unit of a number is what a number without a suffix counts, as in the option tables: "ms", "us",
 * "s" or "bytes". A suffix must belong to the unit and give a whole number of it:
 *
 *     "us", "ms", "s"   us, ms, s, m, h, d
 *     "bytes"           k, M, G, T in either case: powers of 1,024
 *     NULL, others      none
 *
 * No memory is allocated; any thread.
 */
#ifndef STREAMIT_LIB_BASE_UNITS_H
#define STREAMIT_LIB_BASE_UNITS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { UNITS_TEXT_MAX = 24, UNITS_EXPECTED_MAX = 160 };

/* Parse a whole number with an optional suffix. A negative number has none, because -1 means "no
 * limit" and -7d means nothing. @return false: not such a number, or it overflows */
bool units_parse(const char *unit, const char *text, int64_t *out);
/* The shortest text that units_parse reads as this value: 604800000 ms is "7d". */
void units_text(const char *unit, int64_t value, char out[UNITS_TEXT_MAX]);
/* What may be written, for "expected ..., found ...": "a duration from 1ms to 1d (...)". */
void units_expected(const char *unit, int64_t min, int64_t max, char out[UNITS_EXPECTED_MAX]);

/* Parse a point in time, to milliseconds since 1970. @return false: it is none */
bool units_time(const char *text, int64_t now_ms, int64_t *out);
#define UNITS_TIME_FORMS "@UNIX_MS, -90s, -15m, -1h, -7d or 2026-12-18T10:00:00Z"

#endif /* STREAMIT_LIB_BASE_UNITS_H */
