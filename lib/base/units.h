/* units.h -- durations, sizes and times as people write them: 30s, 7d, 64k, 4M, -1h.
 *
 * The configuration file, `--set`, topic settings and the command line all use this parser. `unit`
 * is the meaning of a number without a suffix, as in the option tables. A suffix must fit the unit:
 *
 *     "us", "ms", "s"   us, ms, s, m, h, d, w, or their names, such as min, hours and days
 *     "bytes"           k, M, G, T, P and KiB, MiB, ...: powers of 1,024; kB, MB, ...: powers of
 *                       1,000; B and bytes. "/s" may follow, for rates
 *     NULL, others      none
 *
 * The parser takes whatever the command and the console print. The console has a second one, for its
 * previews; tests/lib/units_examples.txt tests both.
 *
 * No memory is allocated; any thread.
 */
#ifndef STREAMIT_LIB_BASE_UNITS_H
#define STREAMIT_LIB_BASE_UNITS_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { UNITS_TEXT_MAX = 40, UNITS_EXPECTED_MAX = 160 };

/* Parse a whole number, or a number with a suffix in any case: "7d", "1.5 GiB". A duration must be a
 * whole number of `unit`; a size is rounded down to bytes, but not to 0. A negative number may not
 * have a suffix: -1 means "no limit", and -7d means nothing. The words of units_is_unlimited give
 * INT64_MAX for a duration or a size.
 * @return false if the text is no such number, or if it overflows */
bool units_parse(const char *unit, const char *text, int64_t *out);
/* True for "unlimited", "no limit" and "forever". */
bool units_is_unlimited(const char *text);
/* Write the shortest text that units_parse reads as this value: 604800000 ms is "7d". */
void units_text(const char *unit, int64_t value, char out[UNITS_TEXT_MAX]);
/* Describe the valid values, for "expected ..., found ...": "a duration from 1ms to 1d (...)". */
void units_expected(const char *unit, int64_t min, int64_t max, char out[UNITS_EXPECTED_MAX]);

/* Parse a point in time to milliseconds since 1970. A date alone is its beginning in UTC, or in the
 * zone that follows it. A time of day needs a zone, such as Z, +01:00 or UTC+1; without a date it is
 * today in that zone. "-5m" and "5 min ago" count from now.
 * @return false if the text is not a time */
bool units_time(const char *text, int64_t now_ms, int64_t *out);
/* True if units_time refuses the text only because it has no zone. */
bool units_time_lacks_zone(const char *text);
#define UNITS_TIME_FORMS "@UNIX_MS, -90s, -15m, -1h, -7d, 2026-12-18 or 2026-12-18T10:00:00Z"

#endif /* STREAMIT_LIB_BASE_UNITS_H */
