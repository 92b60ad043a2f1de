/* units.h -- durations, sizes and times as people write them: 30s, 7d, 64k, 4M, -1h.
 *
 * The configuration file, `--set`, topic settings and the command line all use this parser. `unit`
 * is the meaning of a number without a suffix, as in the option tables. A suffix must fit the unit,
 * and the result must be a whole number:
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

/* Parse a whole number with an optional suffix. A negative number may not have one: -1 means "no
 * limit", and -7d means nothing.
 * @return false if the text is no such number, or if it overflows */
bool units_parse(const char *unit, const char *text, int64_t *out);
/* Write the shortest text that units_parse reads as this value: 604800000 ms is "7d". */
void units_text(const char *unit, int64_t value, char out[UNITS_TEXT_MAX]);
/* Describe the valid values, for "expected ..., found ...": "a duration from 1ms to 1d (...)". */
void units_expected(const char *unit, int64_t min, int64_t max, char out[UNITS_EXPECTED_MAX]);

/* Parse a point in time to milliseconds since 1970. A date alone is its beginning in UTC, or in the
 * zone that follows it. A time of day needs a zone.
 * @return false if the text is not a time */
bool units_time(const char *text, int64_t now_ms, int64_t *out);
#define UNITS_TIME_FORMS "@UNIX_MS, -90s, -15m, -1h, -7d, 2026-12-18 or 2026-12-18T10:00:00Z"

#endif /* STREAMIT_LIB_BASE_UNITS_H */
