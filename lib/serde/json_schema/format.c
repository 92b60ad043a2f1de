/* format.c -- the values of `format` that the drafts define. The common ones have a function, because
 * that is faster than a pattern.
 *
 * Only the syntax is checked. So a name with letters beyond ASCII passes without IDNA's tables.
 */
#include <arpa/inet.h>
#include <ctype.h>
#include <stdcountof.h>
#include <strings.h>

#include "lib/serde/calendar.h"
#include "rules.h"

enum { DATE_LEN = 10, DAY_MINUTES = 24 * 60, LABEL_MAX = 63, HOSTNAME_MAX = 253 };

/* True if a text begins like `shape`, in which 9 is a digit, and f a hexadecimal one. */
static bool has_shape(const char *text, size_t len, const char *shape)
{
    for (size_t i = 0; shape[i] != '\0'; i++) {
        int c = i < len ? (uint8_t)text[i] : 0;
        if (shape[i] == '9' ? !isdigit(c) : (shape[i] == 'f' ? !isxdigit(c) : c != shape[i])) {
            return false;
        }
    }
    return true;
}

/* ---- RFC 3339, section 5.6 ------------------------------------------------------------------- */

static bool is_date(struct jsv_run *run, const char *text, size_t len)
{
    (void)run;
    return len == DATE_LEN && has_shape(text, len, "9999-99-99") &&
           calendar_parse(text, len, CALENDAR_DATE, &(int64_t){0}, &(int32_t){0});
}

static int two_digits(const char *text)
{
    return (text[0] - '0') * 10 + text[1] - '0';
}

/* @return the minutes of HH:MM, or -1 */
static int minutes_of(const char *text, size_t len)
{
    bool is_valid =
        has_shape(text, len, "99:99") && two_digits(text) < 24 && two_digits(text + 3) < 60;
    return is_valid ? two_digits(text) * 60 + two_digits(text + 3) : -1;
}

static bool is_time(struct jsv_run *run, const char *text, size_t len)
{
    int minutes = minutes_of(text, len);
    size_t pos = strlen("99:99:99");

    (void)run;
    if (minutes < 0 || !has_shape(text + 5, len - 5, ":99")) {
        return false;
    }
    if (has_shape(text + pos, len - pos, ".9")) {
        do {
            pos++;
        } while (pos < len && isdigit((uint8_t)text[pos]));
    }

    int offset = len - pos == 1 && (text[pos] | 0x20) == 'z' ? 0 : -1;
    if (len - pos == strlen("+99:99") && (text[pos] == '+' || text[pos] == '-')) {
        offset = minutes_of(text + pos + 1, 5);
        minutes += text[pos] == '+' ? DAY_MINUTES - offset : offset;
    }

    /* A leap second ends a day of UTC. */
    return offset >= 0 && two_digits(text + 6) < 60 + (minutes % DAY_MINUTES == DAY_MINUTES - 1);
}

static bool is_date_time(struct jsv_run *run, const char *text, size_t len)
{
    return len > DATE_LEN && is_date(run, text, DATE_LEN) && (text[DATE_LEN] | 0x20) == 't' &&
           is_time(run, text + DATE_LEN + 1, len - DATE_LEN - 1);
}

/* ---- others ---------------------------------------------------------------------------------- */

static bool is_uuid(struct jsv_run *run, const char *text, size_t len)
{
    static const char shape[] = "ffffffff-ffff-ffff-ffff-ffffffffffff";

    (void)run;
    return len == strlen(shape) && has_shape(text, len, shape);
}

static bool is_address(int family, const char *text, size_t len)
{
    char copy[INET6_ADDRSTRLEN] = "";

    return len < sizeof copy && strlen(memcpy(copy, text, len)) == len &&
           inet_pton(family, copy, &(struct in6_addr){0}) == 1;
}

static bool is_ipv4(struct jsv_run *run, const char *text, size_t len)
{
    (void)run;
    return is_address(AF_INET, text, len);
}

static bool is_ipv6(struct jsv_run *run, const char *text, size_t len)
{
    (void)run;
    return is_address(AF_INET6, text, len);
}

static bool is_ascii(const char *text, size_t len)
{
    uint8_t bits = 0;

    for (size_t i = 0; i < len; i++) {
        bits |= (uint8_t)text[i];
    }
    return bits < 0x80;
}

static bool is_wide_alnum(char c)
{
    return (uint8_t)c >= 0x80 || (uint8_t)((c | 0x20) - 'a') < 26 || (uint8_t)(c - '0') < 10;
}

/* RFC 1123, section 2.1 */
static bool is_wide_hostname(struct jsv_run *run, const char *text, size_t len)
{
    size_t count = 0, label_count = 0; /* of characters */

    (void)run;
    for (size_t i = 0; i < len; i++) {
        bool is_character = (text[i] & 0xc0) != 0x80;
        bool is_inside = label_count > 0 && i + 1 < len && text[i + 1] != '.';

        count += is_character;
        label_count = text[i] == '.' ? 0 : label_count + is_character;
        if (label_count > LABEL_MAX ||
            (!is_wide_alnum(text[i]) && !(is_inside && (text[i] == '-' || text[i] == '.')))) {
            return false;
        }
    }
    return count > 0 && count <= HOSTNAME_MAX;
}

static bool is_hostname(struct jsv_run *run, const char *text, size_t len)
{
    return is_ascii(text, len) && is_wide_hostname(run, text, len);
}

/* RFC 5321, section 4.1.2 */
static bool is_local_part(const char *text, size_t len)
{
    bool is_quoted = len >= 2 && text[0] == '"' && text[len - 1] == '"';
    size_t pos = is_quoted;

    for (; pos < len - is_quoted; pos++) {
        bool is_escaped = is_quoted && text[pos] == '\\';
        char c = text[pos += is_escaped];

        bool is_dot = c == '.' && pos > 0 && pos + 1 < len && text[pos + 1] != '.';
        if ((uint8_t)c < ' ' || c == 0x7f ||
            (is_quoted
                 ? c == '"' && !is_escaped
                 : !is_wide_alnum(c) && !is_dot && strchr("!#$%&'*+-/=?^_`{|}~", c) == NULL)) {
            return false;
        }
    }
    return len > 0 && pos == len - is_quoted;
}

static bool is_wide_email(struct jsv_run *run, const char *text, size_t len)
{
    const char *sign = memrchr(text, '@', len);
    if (sign == NULL || !is_local_part(text, (size_t)(sign - text))) {
        return false;
    }

    const char *host = sign + 1;
    len -= (size_t)(host - text);
    if (len < strlen("[IPv6:]") || host[0] != '[' || host[len - 1] != ']') {
        return is_wide_hostname(run, host, len);
    }
    return strncasecmp(host, "[IPv6:", 6) == 0 ? is_ipv6(run, host + 6, len - 7)
                                               : is_ipv4(run, host + 1, len - 2);
}

static bool is_email(struct jsv_run *run, const char *text, size_t len)
{
    return is_ascii(text, len) && is_wide_email(run, text, len);
}

static bool is_regex(struct jsv_run *run, const char *text, size_t len)
{
    struct sr_budget budget = {.steps = (uint64_t)run->steps, .bytes = UINT32_MAX};
    struct sr_work work = {.budget = &budget};

    const char *copy = sr_copy(&work, text, len);
    struct jsv_pattern *pattern = copy != NULL ? jsv_pattern_new(&work, copy, len) : NULL;
    bool is_valid = jsv_pattern_is_valid(pattern);

    jsv_pattern_fini(pattern);
    sr_arena_free(&work.arena);
    run->steps = work.rc == STI_OK ? (int64_t)budget.steps : -1;
    return is_valid;
}

/* In these patterns, `more` is the members that the international form adds to a class. */
#define WIDE    "\\u00a0-\\u{10ffff}"
#define PERCENT "%[0-9A-Fa-f]{2}"

/* RFC 3986, appendix A */
#define PART(more) "(?:[-A-Za-z0-9._~!$&'()*+,;=" more "]++|" PERCENT ")*+"
#define SCHEME     "[A-Za-z][-+.A-Za-z0-9]*+:"
#define AUTHORITY(more)                                                                            \
    "//(?:" PART(":" more) "@)?(?:\\[(?:[0-9A-Fa-f:.]++|[vV]" PART(":") ")\\]|" PART(              \
        more) ")"                                                                                  \
              "(?::[0-9]*+)?(?![^/?#])"
#define AFTER_SCHEME(more)                                                                         \
    "(?:" AUTHORITY(more) "|(?!//))" PART(":@/?" more) "(?:#" PART(":@/?" more) ")?$"
#define REFERENCE(more) "^(?:" SCHEME "|(?![^:/?#]*+:))" AFTER_SCHEME(more)

/* RFC 6570, section 2 */
#define VARIABLE_PART "(?:\\w|" PERCENT ")++"
#define VARIABLE      VARIABLE_PART "(?:\\." VARIABLE_PART ")*+(?::[1-9][0-9]{0,3}|\\*)?"
#define TEMPLATE                                                                                   \
    "^(?:[^\\x00-\\x20\\x7f\"%<>\\\\^`{|}]++|" PERCENT "|\\{[+#./;?&=,!@|]?" VARIABLE              \
    "(?:," VARIABLE ")*+\\})*+$"

/* RFC 6901, section 3, and RFC 3339, appendix A */
#define POINTER "(?:/(?:[^~]++|~[01])*+)?$"
#define HOURS   "T(?:\\d++H(?:\\d++M(?:\\d++S)?)?|\\d++M(?:\\d++S)?|\\d++S)"
#define DAYS    "(?:\\d++Y(?:\\d++M(?:\\d++D)?)?|\\d++M(?:\\d++D)?|\\d++D)"

static const struct jsv_format formats[] = {
    {"date", is_date, NULL},
    {"time", is_time, NULL},
    {"date-time", is_date_time, NULL},
    {"uuid", is_uuid, NULL},
    {"ipv4", is_ipv4, NULL},
    {"ipv6", is_ipv6, NULL},
    {"hostname", is_hostname, NULL},
    {"idn-hostname", is_wide_hostname, NULL},
    {"email", is_email, NULL},
    {"idn-email", is_wide_email, NULL},
    {"regex", is_regex, NULL},
    {"duration", NULL, "^P(?:" DAYS "(?:" HOURS ")?|" HOURS "|\\d++W)$"},
    {"uri", NULL, "^" SCHEME AFTER_SCHEME("")},
    {"iri", NULL, "^" SCHEME AFTER_SCHEME(WIDE)},
    {"uri-reference", NULL, REFERENCE("")},
    {"iri-reference", NULL, REFERENCE(WIDE)},
    {"uri-template", NULL, TEMPLATE},
    {"json-pointer", NULL, "^" POINTER},
    {"relative-json-pointer", NULL, "^(?:0|[1-9][0-9]*+)(?:#$|" POINTER ")"}};

const struct jsv_format *jsv_format_find(const char *name)
{
    for (size_t i = 0; i < countof(formats); i++) {
        if (strcmp(formats[i].name, name) == 0) {
            return &formats[i];
        }
    }
    return NULL;
}
