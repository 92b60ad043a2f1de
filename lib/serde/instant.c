/* instant.c -- parses times in the usual forms of ISO 8601. */
#include "instant.h"

#include <string.h>

struct scan {
    const char *at, *end;
    bool has_failed;
};

/* Pass one character of `set`. @return false if there is none */
static bool sign_pass(struct scan *scan, const char *set)
{
    for (; scan->at < scan->end && *set != '\0'; set++) {
        if (*scan->at == *set) {
            scan->at++;
            return true;
        }
    }
    return false;
}

static bool is_at_digit(const struct scan *scan)
{
    return scan->at < scan->end && *scan->at >= '0' && *scan->at <= '9';
}

/* Read exactly `count` digits. @return their value; `min` after a failure */
static int64_t digits_read(struct scan *scan, int count, int64_t min, int64_t max)
{
    int64_t value = 0;

    for (; count > 0 && is_at_digit(scan); count--) {
        value = value * 10 + (*scan->at++ - '0');
    }
    scan->has_failed = scan->has_failed || count > 0 || value < min || value > max;
    return scan->has_failed ? min : value;
}

static void date_read(struct scan *scan, struct instant *out)
{
    static const int before[] = {0, 31, 59, 90, 120, 151, 181, 212, 243, 273, 304, 334, 365};
    enum { DAYS_BEFORE_1970 = 719528 };

    int64_t year = digits_read(scan, 4, 0, 9999);
    scan->has_failed = scan->has_failed || !sign_pass(scan, "-");
    int64_t month = digits_read(scan, 2, 1, 12), day = 1;
    bool is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    int64_t day_max = before[month] - before[month - 1] + (is_leap && month == 2);

    out->kind = sign_pass(scan, "-") ? INSTANT_DATE : INSTANT_MONTH;
    out->period = (out->kind == INSTANT_DATE ? 1 : day_max) * 86400;
    if (out->kind == INSTANT_DATE) {
        day = digits_read(scan, 2, 1, day_max);
    }

    int64_t days = year * 365 + (year + 3) / 4 - (year + 99) / 100 + (year + 399) / 400;
    days += before[month - 1] + (is_leap && month > 2) + day - 1;
    out->seconds = (days - DAYS_BEFORE_1970) * 86400;
}

static void fraction_read(struct scan *scan, struct instant *out)
{
    if (!sign_pass(scan, ".,")) {
        return;
    }

    scan->has_failed = scan->has_failed || !is_at_digit(scan);
    for (int64_t unit = INT64_C(100000000000000000); unit > 0 && is_at_digit(scan); unit /= 10) {
        out->attoseconds += unit * (*scan->at++ - '0');
    }
}

static void clock_read(struct scan *scan, struct instant *out)
{
    out->period = 0;
    out->seconds += digits_read(scan, 2, 0, 23) * 3600;
    if (!sign_pass(scan, ":")) {
        return;
    }
    out->seconds += digits_read(scan, 2, 0, 59) * 60;
    if (!sign_pass(scan, ":")) {
        return;
    }
    out->seconds += digits_read(scan, 2, 0, 60);
    fraction_read(scan, out);
}

static struct instant duration_parse(struct scan *scan)
{
    struct instant out = {.kind = INSTANT_DURATION};
    int64_t sign = sign_pass(scan, "-") ? -1 : 1;

    scan->has_failed = !is_at_digit(scan);
    for (int count = 0; count < 18 && is_at_digit(scan); count++) {
        out.seconds = out.seconds * 10 + (*scan->at++ - '0');
    }
    fraction_read(scan, &out);

    out.seconds *= sign;
    out.attoseconds *= sign;
    return !scan->has_failed && scan->at == scan->end - 1 ? out : (struct instant){0};
}

/* Read Z, UTC, +01, +0100 or +01:00, perhaps after a space. */
static void zone_read(struct scan *scan, struct instant *out)
{
    (void)sign_pass(scan, " ");
    if (scan->end - scan->at == 3 && memcmp(scan->at, "UTC", 3) == 0) {
        scan->at = scan->end;
    } else if (sign_pass(scan, "+-")) {
        int64_t sign = scan->at[-1] == '-' ? -1 : 1, minutes = digits_read(scan, 2, 0, 23) * 60;
        if (sign_pass(scan, ":") || is_at_digit(scan)) {
            minutes += digits_read(scan, 2, 0, 59);
        }
        out->seconds -= sign * minutes * 60;
    } else if (!sign_pass(scan, "Zz")) {
        scan->has_failed = true;
    }
}

struct instant instant_parse(const void *text, size_t len)
{
    struct instant out = {.kind = INSTANT_CLOCK};
    if (len < strlen("1s")) {
        return (struct instant){0};
    }

    struct scan scan = {.at = text, .end = (const char *)text + len};
    if (scan.end[-1] == 's') {
        return duration_parse(&scan);
    }
    if (len < strlen("10:00")) {
        return (struct instant){0};
    }
    if (scan.at[2] != ':') {
        date_read(&scan, &out);
    }
    if (out.kind == INSTANT_CLOCK || (out.kind == INSTANT_DATE && sign_pass(&scan, "Tt "))) {
        clock_read(&scan, &out);
        if (scan.at < scan.end) {
            zone_read(&scan, &out);
        }
    }

    /* Java adds the name of the zone after the offset, as in +01:00[Europe/Paris]. */
    bool is_complete = scan.at == scan.end || (*scan.at == '[' && scan.end[-1] == ']');
    return !scan.has_failed && is_complete ? out : (struct instant){0};
}
