/* calendar.h -- dates and times of ISO 8601, in the Gregorian calendar, for the years 1 to 9999.
 * @thread any
 */
#ifndef STREAMIT_LIB_SERDE_CALENDAR_H
#define STREAMIT_LIB_SERDE_CALENDAR_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { CALENDAR_SIZE = 19, CALENDAR_DAY_S = 86400 };

enum calendar_form {
    CALENDAR_DATE,  /* 2026-12-18 */
    CALENDAR_TIME,  /* 10:00:00.25, in seconds since midnight */
    CALENDAR_LOCAL, /* 2026-12-18T10:00:00.25 */
    CALENDAR_UTC    /* the same, and then Z or an offset such as +01:00 */
};

/* Write seconds since 1970, without a fraction, a zone or a terminating zero.
 * @return the number of bytes; 0 if the value is out of range */
size_t calendar_print(char out[CALENDAR_SIZE], int64_t seconds, enum calendar_form form);

/* Parse a text into seconds since 1970, and the nanoseconds after them. A space may stand for the
 * T, and the seconds may be left out.
 * @return false if it has another form, or is more exact than a nanosecond */
bool calendar_parse(const char *text, size_t len, enum calendar_form form, int64_t *seconds,
                    int32_t *nanos);

#endif /* STREAMIT_LIB_SERDE_CALENDAR_H */
