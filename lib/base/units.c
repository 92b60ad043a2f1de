/* units.c -- parses and formats durations, sizes and times. */
#include "lib/base/units.h"

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

struct suffix {
    const char *text;
    int64_t factor;
};

static const struct suffix durations[] = {{"us", 1},           {"ms", 1000},
                                          {"s", 1000000},      {"m", 60 * 1000000},
                                          {"h", 3600000000LL}, {"d", 86400000000LL}};
static const struct suffix sizes[] = {
    {"k", 1LL << 10}, {"M", 1LL << 20}, {"G", 1LL << 30}, {"T", 1LL << 40}};

/* The suffixes of a unit, smallest first; all count in `base`. */
struct family {
    const struct suffix *suffixes;
    size_t count;
    int64_t base;
    const char *noun, *forms;
};

static const struct family *family_of(const char *unit)
{
    static const struct family none = {NULL, 0, 1, "a whole number", NULL};
    static const struct family us = {durations, 6, 1, "a duration", "50us, 10ms, 30s, 5m"};
    static const struct family ms = {durations + 1, 5, 1000, "a duration",
                                     "500ms, 30s, 10m, 12h, 7d"};
    static const struct family s = {durations + 2, 4, 1000000, "a duration", "30s, 10m, 12h, 7d"};
    static const struct family bytes = {sizes, 4, 1, "a size", "64k, 4M, 2G"};

    if (unit == NULL) {
        return &none;
    }
    if (strcmp(unit, "bytes") == 0) {
        return &bytes;
    }
    if (strcmp(unit, "ms") == 0) {
        return &ms;
    }
    if (strcmp(unit, "s") == 0) {
        return &s;
    }
    if (strcmp(unit, "us") == 0) {
        return &us;
    }
    return &none;
}

bool units_parse(const char *unit, const char *text, int64_t *out)
{
    const struct family *family = family_of(unit);
    char *end = NULL;

    *out = 0;
    if (!isdigit((unsigned char)text[0]) && !(text[0] == '-' && isdigit((unsigned char)text[1]))) {
        return false; /* strtoll would accept blanks and a plus */
    }

    errno = 0;
    int64_t number = strtoll(text, &end, 10);

    if (errno != 0 || *end == '\0') {
        *out = number;
        return errno == 0;
    }

    for (size_t i = 0; i < family->count && text[0] != '-'; i++) {
        const struct suffix *suffix = &family->suffixes[i];
        if ((family->suffixes == sizes ? strcasecmp : strcmp)(suffix->text, end) == 0) {
            return !__builtin_mul_overflow(number, suffix->factor / family->base, out);
        }
    }

    return false;
}

void units_text(const char *unit, int64_t value, char out[UNITS_TEXT_MAX])
{
    const struct family *family = family_of(unit);
    for (size_t i = family->count; i > 0 && value > 0; i--) {
        int64_t factor = family->suffixes[i - 1].factor / family->base;
        if (value % factor == 0) {
            snprintf(out, UNITS_TEXT_MAX, "%" PRId64 "%s", value / factor,
                     family->suffixes[i - 1].text);
            return;
        }
    }
    snprintf(out, UNITS_TEXT_MAX, "%" PRId64, value);
}

void units_expected(const char *unit, int64_t min, int64_t max, char out[UNITS_EXPECTED_MAX])
{
    const struct family *family = family_of(unit);
    char least[UNITS_TEXT_MAX], most[UNITS_TEXT_MAX], range[64] = "", forms[80] = "";
    bool or_less = min < 0 && family->count > 0; /* "-1 or a size" */

    units_text(unit, or_less ? 0 : min, least);
    units_text(unit, max, most);

    if (max < INT64_MAX && (min != 0 || max != 0)) {
        snprintf(range, sizeof range, " from %s to %s", least, most);
    } else if (min > 0 || (min == 0 && max > 0 && family->count == 0)) {
        snprintf(range, sizeof range, " of at least %s", least);
    }

    if (family->count > 0) {
        snprintf(forms, sizeof forms, " (such as %s; a plain number counts %s)", family->forms,
                 unit);
    }

    snprintf(out, UNITS_EXPECTED_MAX, "%s%s%s%s", or_less ? "-1 or " : "", family->noun, range,
             forms);
}

/* ---- times --------------------------------------------------------------------------------- */

/* Read exactly `count` digits, and then `separator` unless it is 0. */
static bool digits(const char **at, int count, char separator, int *out)
{
    *out = 0;
    for (; count > 0; count--, (*at)++) {
        if (!isdigit((unsigned char)**at)) {
            return false;
        }
        *out = *out * 10 + (**at - '0');
    }

    if (separator != '\0' && *(*at)++ != separator) {
        return false;
    }
    return true;
}

/* "Z", "+01:00", "+0100" or "+01", to seconds east of Greenwich. */
static bool zone(const char *at, int *out)
{
    int hours = 0, minutes = 0;
    char sign = *at++;

    *out = 0;
    if (sign == 'Z' || sign == 'z') {
        return *at == '\0';
    }
    if ((sign != '+' && sign != '-') || !digits(&at, 2, '\0', &hours)) {
        return false;
    }

    at += *at == ':' ? 1 : 0;
    if (*at != '\0' && !digits(&at, 2, '\0', &minutes)) {
        return false;
    }

    *out = (sign == '-' ? -60 : 60) * (hours * 60 + minutes);
    return *at == '\0' && hours < 24 && minutes < 60;
}

/* "10:00", "10:00:00" or "10:00:00.250". */
static bool time_of_day(const char **at, struct tm *tm, int64_t *ms)
{
    if (!digits(at, 2, ':', &tm->tm_hour) || !digits(at, 2, '\0', &tm->tm_min)) {
        return false;
    }
    if (**at == ':') {
        (*at)++;
        if (!digits(at, 2, '\0', &tm->tm_sec)) {
            return false;
        }
    }

    /* Digits after the third have a scale of 0, so they are accepted and ignored. */
    if (**at == '.') {
        (*at)++;
        for (int scale = 100; isdigit((unsigned char)**at); (*at)++, scale /= 10) {
            *ms += scale * (**at - '0');
        }
    }
    return true;
}

/* ISO 8601: 2026-12-18T10:00:00Z, 2026-12-18 10:00+01:00, ...T10:00:00.250Z, 2026-12-18. */
static bool iso(const char *at, int64_t *out)
{
    struct tm tm = {.tm_sec = 0};
    int64_t ms = 0;

    if (!digits(&at, 4, '-', &tm.tm_year) || !digits(&at, 2, '-', &tm.tm_mon) ||
        !digits(&at, 2, '\0', &tm.tm_mday)) {
        return false;
    }

    bool has_time = *at == 'T' || *at == 't' || *at == ' ';
    if (has_time) {
        at++;
        if (!time_of_day(&at, &tm, &ms)) {
            return false;
        }
    }

    /* The machine's zone is never used, so a script means the same moment everywhere. */
    int east = 0;
    if ((has_time || *at != '\0') && !zone(at, &east)) {
        return false;
    }

    tm.tm_year -= 1900;
    tm.tm_mon -= 1;
    struct tm given = tm;
    int64_t seconds = timegm(&tm);
    *out = (seconds - east) * 1000 + ms;

    /* timegm turns 30 February into 2 March, so a field that has changed was out of range. */
    bool valid_date = tm.tm_mon == given.tm_mon && tm.tm_mday == given.tm_mday;
    bool valid_time =
        tm.tm_hour == given.tm_hour && tm.tm_min == given.tm_min && tm.tm_sec == given.tm_sec;
    return valid_date && valid_time && *out >= 0;
}

bool units_time(const char *text, int64_t now_ms, int64_t *out)
{
    int64_t ago;

    *out = 0;
    if (text[0] == '@') {
        return units_parse(NULL, text + 1, out) && *out >= 0;
    }
    if (text[0] != '-') {
        return iso(text, out);
    }

    /* A number without a suffix is refused: -15 would mean milliseconds, which is never intended.
     */
    if (!units_parse("ms", text + 1, &ago) || ago < 0 ||
        isdigit((unsigned char)text[strlen(text) - 1])) {
        return false;
    }

    *out = now_ms > ago ? now_ms - ago : 0;
    return true;
}
