/* units.c -- parses and formats durations, sizes and times. */
#include "lib/base/units.h"

#include <ctype.h>
#include <errno.h>
#include <inttypes.h>
#include <stdckdint.h>
#include <stdcountof.h>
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

/* ---- numbers with a suffix ----------------------------------------------------------------- */

enum { TYPED_MAX = 64, FRACTION_DIGITS_MAX = 9 };

/* Copy a text without the blanks around it. @return false if it is too long to be a value */
static bool trimmed_copy(const char *text, char out[TYPED_MAX])
{
    size_t len = strlen(text += strspn(text, " \t"));
    while (len > 0 && isblank((unsigned char)text[len - 1])) {
        len--;
    }
    return snprintf(out, TYPED_MAX, "%.*s", (int)len, text) < TYPED_MAX;
}

/* Remove an ending, in any case. @return false if the text does not have it */
static bool ending_cut(char *text, const char *ending)
{
    size_t len = strlen(text), ending_len = strlen(ending);
    bool has_it = len >= ending_len && strcasecmp(text + len - ending_len, ending) == 0;

    if (has_it) {
        text[len - ending_len] = '\0';
    }
    return has_it;
}

/* True if `word` is one of `words`, in any case. A bar stands between them. */
static bool is_among(const char *word, const char *words)
{
    for (size_t len; *words != '\0'; words += len + (words[len] == '|')) {
        len = strcspn(words, "|");
        if (strlen(word) == len && strncasecmp(word, words, len) == 0) {
            return true;
        }
    }
    return false;
}

/* The microseconds of a suffix, or 0. */
static int64_t duration_factor(const char *word)
{
    static const struct suffix names[] = {
        {"us|µs|microsecond|microseconds", 1},  {"ms|millisecond|milliseconds", 1000},
        {"s|sec|secs|second|seconds", 1000000}, {"m|min|mins|minute|minutes", 60000000},
        {"h|hour|hours", 3600000000LL},         {"d|day|days", 86400000000LL},
        {"w|week|weeks", 7 * 86400000000LL}};

    if (strcmp(word, "M") == 0) {
        return 0; /* it may mean months */
    }
    for (size_t i = 0; i < countof(names); i++) {
        if (is_among(word, names[i].text)) {
            return names[i].factor;
        }
    }
    return 0;
}

/* The bytes of a suffix, or 0. */
static int64_t size_factor(const char *word)
{
    if (is_among(word, "b|byte|bytes")) {
        return 1;
    }

    int64_t binary = 1, decimal = 1;
    for (const char *letter = "kmgtp"; *letter != '\0'; letter++) {
        binary *= 1024;
        decimal *= 1000;
        if (tolower((unsigned char)word[0]) != *letter) {
            continue;
        }

        if (word[1] == '\0' || is_among(word + 1, "i|ib")) {
            return binary;
        }
        return is_among(word + 1, "b") ? decimal : 0;
    }
    return 0;
}

static bool whole_parse(const char *text, int64_t *out)
{
    char *end;

    if (!isdigit((unsigned char)text[text[0] == '-'])) {
        return false; /* strtoll would accept blanks and a plus */
    }

    errno = 0;
    int64_t number = strtoll(text, &end, 10);
    bool is_valid = errno == 0 && *end == '\0';
    *out = is_valid ? number : 0;
    return is_valid;
}

/* Parse "7d" or "1.5 GiB", without floating point, so that the result is exact. */
static bool suffixed_parse(const struct family *family, const char *text, int64_t *out)
{
    __extension__ unsigned __int128 value = 0, divisor = (uint64_t)family->base;
    size_t whole = strspn(text, "0123456789");
    size_t fraction = text[whole] == '.' ? strspn(text + whole + 1, "0123456789") : 0;
    const char *end = text + whole + (fraction > 0 ? fraction + 1 : 0);

    const char *word = end + strspn(end, " \t");
    bool is_size = family->suffixes == sizes;
    int64_t factor = is_size ? size_factor(word) : duration_factor(word);
    if (whole == 0 || fraction > FRACTION_DIGITS_MAX || factor == 0) {
        return false;
    }

    bool overflows = false;
    for (const char *at = text; at < end; at++) {
        if (*at != '.') {
            overflows =
                overflows || ckd_mul(&value, value, 10u) || ckd_add(&value, value, *at - '0');
        }
    }
    for (size_t i = 0; i < fraction; i++) {
        divisor *= 10;
    }
    if (overflows || ckd_mul(&value, value, factor) || value / divisor > INT64_MAX) {
        return false;
    }

    *out = (int64_t)(value / divisor);
    return value % divisor == 0 || (is_size && *out > 0);
}

bool units_is_unlimited(const char *text)
{
    char typed[TYPED_MAX];
    return trimmed_copy(text, typed) && is_among(typed, "unlimited|no limit|forever");
}

bool units_parse(const char *unit, const char *text, int64_t *out)
{
    const struct family *family = family_of(unit);
    char typed[TYPED_MAX];

    *out = 0;
    if (whole_parse(text, out)) {
        return true;
    }
    if (family->count == 0 || !trimmed_copy(text, typed)) {
        return false;
    }
    if (units_is_unlimited(typed)) {
        *out = INT64_MAX;
        return true;
    }

    if (family->suffixes == sizes) {
        (void)ending_cut(typed, "/s");
    }
    return whole_parse(typed, out) || suffixed_parse(family, typed, out);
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
        snprintf(range, sizeof range, " from %.24s to %.24s", least, most);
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

/* "Z", "UTC", "+01:00", "+0100", "+01", "UTC+1" or "UTC-3:30", to seconds east of Greenwich. */
static bool zone(const char *at, int *out)
{
    int hours = 0, minutes = 0;

    *out = 0;
    at += strspn(at, " ");
    if (is_among(at, "Z|UTC")) {
        return true;
    }

    bool is_named = strncasecmp(at, "UTC", 3) == 0;
    at += is_named ? 3 : 0;
    char sign = *at++;
    if (sign != '+' && sign != '-') {
        return false;
    }

    bool is_short = is_named && strspn(at, "0123456789") == 1;
    if (!digits(&at, is_short ? 1 : 2, '\0', &hours)) {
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

    bool has_time = *at == 'T' || *at == 't' || (*at == ' ' && isdigit((unsigned char)at[1]));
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

/* "10:00:00 UTC+2", as the console shows a time of today. */
static bool today(const char *at, int64_t now_ms, int64_t *out)
{
    const int64_t day_ms = 86400000;
    struct tm tm = {.tm_sec = 0};
    int64_t ms = 0;
    int east;

    if (!time_of_day(&at, &tm, &ms) || !zone(at, &east) || tm.tm_hour > 23 || tm.tm_min > 59 ||
        tm.tm_sec > 59) {
        return false;
    }

    int64_t east_ms = east * INT64_C(1000);
    int64_t midnight_ms = (now_ms + east_ms) / day_ms * day_ms - east_ms;
    *out = midnight_ms + ((tm.tm_hour * 60 + tm.tm_min) * 60 + tm.tm_sec) * INT64_C(1000) + ms;
    return *out >= 0;
}

bool units_time_lacks_zone(const char *text)
{
    char typed[TYPED_MAX], in_utc[TYPED_MAX + 1];
    int64_t ms;

    if (!trimmed_copy(text, typed) || strchr(typed, ':') == NULL) {
        return false;
    }
    (void)snprintf(in_utc, sizeof in_utc, "%sZ", typed);
    return units_time(in_utc, 0, &ms);
}

bool units_time(const char *text, int64_t now_ms, int64_t *out)
{
    char typed[TYPED_MAX];
    int64_t ago;

    *out = 0;
    if (!trimmed_copy(text, typed)) {
        return false;
    }
    if (typed[0] == '@') {
        return whole_parse(typed + 1, out) && *out >= 0;
    }
    if (typed[0] != '-' && !ending_cut(typed, " ago")) {
        return iso(typed, out) || today(typed, now_ms, out);
    }

    /* A suffix is required: -15 would mean milliseconds, which is never intended. */
    if (!suffixed_parse(family_of("ms"), typed + (typed[0] == '-'), &ago)) {
        return false;
    }

    *out = now_ms > ago ? now_ms - ago : 0;
    return true;
}
