/* calendar.c -- dates and times as text; see calendar.h.
 *
 * gmtime_r takes a lock, and with strftime it costs more than all the rest of a record. Here a year
 * begins on March 1, so that the leap day is its last. Each five months then have 153 days.
 */
#include "calendar.h"

#define SECONDS_MIN (-62135596800LL)
#define SECONDS_MAX 253402300799LL

enum { EPOCH_DAYS = 719468 /* from March 1 of the year 0 */, CYCLE_DAYS = 146097 /* 400 years */ };

struct date {
    int year, month, day;
};

static int days_before_year(int year)
{
    return 365 * year + year / 4 - year / 100 + year / 400;
}

static int days_of(struct date date)
{
    int month = (date.month + 9) % 12;
    return days_before_year(date.year - (month >= 10)) + (153 * month + 2) / 5 + date.day - 1;
}

static struct date date_of(int days)
{
    int year = (int)(((int64_t)days + 2) * 400 / CYCLE_DAYS);
    year -= days_before_year(year) > days;

    int day = days - days_before_year(year), month = (5 * day + 2) / 153;
    return (struct date){year + (month >= 10), (month + 2) % 12 + 1,
                         day - (153 * month + 2) / 5 + 1};
}

/* Write two digits, after a separator unless that is 0. @return their end */
static char *pair_print(char *at, char separator, int value)
{
    if (separator != 0) {
        *at++ = separator;
    }
    at[0] = (char)('0' + value / 10);
    at[1] = (char)('0' + value % 10);
    return at + 2;
}

size_t calendar_print(char out[CALENDAR_SIZE], int64_t seconds, enum calendar_form form)
{
    bool has_date = form != CALENDAR_TIME;
    if (seconds < (has_date ? SECONDS_MIN : 0) ||
        seconds > (has_date ? SECONDS_MAX : CALENDAR_DAY_S - 1)) {
        return 0;
    }

    char *at = out;
    seconds += (int64_t)EPOCH_DAYS * CALENDAR_DAY_S;
    if (has_date) {
        struct date date = date_of((int)(seconds / CALENDAR_DAY_S));
        at = pair_print(at, 0, date.year / 100);
        at = pair_print(at, 0, date.year % 100);
        at = pair_print(at, '-', date.month);
        at = pair_print(at, '-', date.day);
    }
    if (form != CALENDAR_DATE) {
        int second = (int)(seconds % CALENDAR_DAY_S);
        at = pair_print(at, has_date ? 'T' : 0, second / 3600);
        at = pair_print(at, ':', second / 60 % 60);
        at = pair_print(at, ':', second % 60);
    }
    return (size_t)(at - out);
}

/* ---- parsing -------------------------------------------------------------------------------- */

struct reader {
    const char *at, *end;
    bool failed;
};

static bool skip(struct reader *in, char byte)
{
    bool found = in->at < in->end && *in->at == byte;
    in->at += found;
    return found;
}

static bool has_digit(const struct reader *in)
{
    return in->at < in->end && *in->at >= '0' && *in->at <= '9';
}

/* Read two digits, after a separator unless that is 0. */
static int pair_read(struct reader *in, char separator, int max)
{
    int value = 0;

    in->failed |= separator != 0 && !skip(in, separator);
    for (int i = 0; i < 2; i++) {
        in->failed |= !has_digit(in);
        value = in->failed ? 0 : value * 10 + (*in->at++ - '0');
    }
    in->failed |= value > max;
    return value;
}

static int64_t date_read(struct reader *in)
{
    struct date date = {.year = 100 * pair_read(in, 0, 99)};
    date.year += pair_read(in, 0, 99);
    date.month = pair_read(in, '-', 12);
    date.day = pair_read(in, '-', 31);

    /* February 30 would become a day in March. */
    int days = days_of(date);
    in->failed |= date.year == 0 || date.month == 0 || date_of(days).day != date.day;
    return (int64_t)(days - EPOCH_DAYS) * CALENDAR_DAY_S;
}

static int32_t fraction_read(struct reader *in)
{
    int32_t nanos = 0;

    in->failed |= !has_digit(in);
    for (int32_t unit = 100000000; has_digit(in); unit /= 10) {
        int digit = *in->at++ - '0';
        in->failed |= unit == 0 && digit != 0;
        nanos += digit * unit;
    }
    return nanos;
}

/* Read Z, +01, +0100 or +01:00. @return the seconds that it is ahead of UTC */
static int zone_read(struct reader *in)
{
    if (skip(in, 'Z')) {
        return 0;
    }

    bool is_behind = skip(in, '-');
    int minutes = 60 * pair_read(in, is_behind ? 0 : '+', 23);
    if (skip(in, ':') || has_digit(in)) {
        minutes += pair_read(in, 0, 59);
    }
    return is_behind ? -60 * minutes : 60 * minutes;
}

bool calendar_parse(const char *text, size_t len, enum calendar_form form, int64_t *seconds,
                    int32_t *nanos)
{
    struct reader in = {.at = text, .end = text + len};

    *seconds = form != CALENDAR_TIME ? date_read(&in) : 0;
    *nanos = 0;
    if (form != CALENDAR_DATE) {
        in.failed |= form != CALENDAR_TIME && !skip(&in, 'T') && !skip(&in, ' ');
        *seconds += 3600LL * pair_read(&in, 0, 23);
        *seconds += 60LL * pair_read(&in, ':', 59);
        if (skip(&in, ':')) {
            *seconds += pair_read(&in, 0, 59);
            *nanos = skip(&in, '.') ? fraction_read(&in) : 0;
        }
    }
    if (form == CALENDAR_UTC) {
        *seconds -= zone_read(&in);
    }
    return !in.failed && in.at == in.end;
}
