/* logical.c -- writes and parses Avro's logical types. A value that does not fit its logical type
 * is written as the underlying type. */
#include <ctype.h>
#include <endian.h>
#include <float.h>
#include <string.h>
#include <time.h>

#include "lib/serde/encoding.h"
#include "streamit/base64.h"

enum { DAY_S = 86400, DECIMAL_BYTES_MAX = 64, DECIMAL_DIGITS_MAX = 160, UUID_LEN = 36 };
enum { DECIMAL_WORK_BYTES = 68 }; /* enough for DECIMAL_DIGITS_MAX and a sign */

#define DIGITS "0123456789"

/* The years 1000 to 9999, which have four digits. */
#define SECONDS_MIN (-30610224000LL)
#define SECONDS_MAX 253402300799LL

static const struct time_type {
    const char *name;
    int64_t per_second;
    int digits; /* of the fraction of a second */
    bool has_date, is_utc;
} time_types[] = {
    {"time-millis", 1000, 3, false, false},
    {"time-micros", 1000000, 6, false, false},
    {"timestamp-millis", 1000, 3, true, true},
    {"timestamp-micros", 1000000, 6, true, true},
    {"timestamp-nanos", 1000000000, 9, true, true},
    {"local-timestamp-millis", 1000, 3, true, false},
    {"local-timestamp-micros", 1000000, 6, true, false},
    {"local-timestamp-nanos", 1000000000, 9, true, false},
};

static bool logical_is(const json_t *type, const char *name)
{
    const char *logical = json_string_value(json_object_get(type, "logicalType"));
    return logical != NULL && strcmp(logical, name) == 0;
}

static bool date_put(struct decoding *dec, int64_t days)
{
    if (days < SECONDS_MIN / DAY_S || days > SECONDS_MAX / DAY_S) {
        return false;
    }

    time_t seconds = days * DAY_S;
    struct tm parts;
    char text[16];
    decoding_put_string(dec, text, strftime(text, sizeof text, "%F", gmtime_r(&seconds, &parts)));
    return true;
}

static bool time_put(struct decoding *dec, const struct time_type *type, int64_t value)
{
    time_t seconds = value / type->per_second;
    int64_t fraction = value % type->per_second;
    if (fraction < 0) {
        seconds--;
        fraction += type->per_second;
    }

    int64_t min = type->has_date ? SECONDS_MIN : 0;
    int64_t max = type->has_date ? SECONDS_MAX : DAY_S - 1;
    if (seconds < min || seconds > max) {
        return false;
    }

    struct tm parts;
    char whole[24], text[64];
    (void)strftime(whole, sizeof whole, type->has_date ? "%FT%T" : "%T",
                   gmtime_r(&seconds, &parts));
    (void)snprintf(text, sizeof text, "\"%s.%0*d%s\"", whole, type->digits, (int)fraction,
                   type->is_utc ? "Z" : "");
    decoding_put(dec, text);
    return true;
}

void logical_put_integer(struct decoding *dec, const json_t *type, int64_t value)
{
    if (logical_is(type, "date") && date_put(dec, value)) {
        return;
    }

    for (size_t i = 0; i < sizeof time_types / sizeof *time_types; i++) {
        if (logical_is(type, time_types[i].name) && time_put(dec, &time_types[i], value)) {
            return;
        }
    }

    decoding_put_integer(dec, value);
}

/* The bytes are a big-endian integer in two's complement. It is written as a string, because most
 * readers of JSON would round a number. */
static bool decimal_put(struct decoding *dec, json_int_t scale, const uint8_t *data, size_t len)
{
    if (len == 0 || len > DECIMAL_BYTES_MAX || scale < 0 || scale >= DECIMAL_DIGITS_MAX) {
        return false;
    }

    /* The magnitude of a negative number is its complement plus one. */
    bool is_negative = data[0] >= 0x80;
    uint8_t digits[DECIMAL_DIGITS_MAX] = {0}; /* the least significant first */
    size_t count = (size_t)scale + 1;
    for (size_t pos = 0; pos < len; pos++) {
        unsigned carry = is_negative ? 0xffu - data[pos] + (pos == len - 1) : data[pos];
        size_t i = 0;
        for (; i < count || carry > 0; i++) {
            carry += digits[i] * 256u;
            digits[i] = (uint8_t)(carry % 10);
            carry /= 10;
        }
        count = i;
    }

    decoding_put(dec, is_negative ? "\"-" : "\"");
    for (size_t i = count; i > 0; i--) {
        decoding_put(dec, i == (size_t)scale ? "." : "");
        decoding_put_integer(dec, digits[i - 1]);
    }
    decoding_put(dec, "\"");
    return true;
}

static void uuid_put(struct decoding *dec, const uint8_t data[16])
{
    char text[4];

    decoding_put(dec, "\"");
    for (int i = 0; i < 16; i++) {
        bool begins_group = i == 4 || i == 6 || i == 8 || i == 10;
        (void)snprintf(text, sizeof text, "%s%02x", begins_group ? "-" : "", data[i]);
        decoding_put(dec, text);
    }
    decoding_put(dec, "\"");
}

static void duration_put(struct decoding *dec, const uint8_t data[12])
{
    uint32_t parts[3];
    char text[80];

    memcpy(parts, data, sizeof parts);
    (void)snprintf(text, sizeof text, "{\"months\":%u,\"days\":%u,\"milliseconds\":%u}",
                   le32toh(parts[0]), le32toh(parts[1]), le32toh(parts[2]));
    decoding_put(dec, text);
}

void logical_put_bytes(struct decoding *dec, const json_t *type, const uint8_t *data, size_t len)
{
    json_int_t scale = json_integer_value(json_object_get(type, "scale"));
    if (logical_is(type, "decimal") && decimal_put(dec, scale, data, len)) {
        return;
    }

    if (logical_is(type, "uuid") && len == 16) {
        uuid_put(dec, data);
    } else if (logical_is(type, "duration") && len == 12) {
        duration_put(dec, data);
    } else {
        decoding_put_base64(dec, data, len);
    }
}

/* ---- parsing -------------------------------------------------------------------------------- */

/* Parse a date, a time of day or both. @return the rest of the text; NULL if it is invalid */
static const char *seconds_parse(const char *text, bool has_date, bool has_time, int64_t *seconds)
{
    struct tm parts = {.tm_year = 70, .tm_mday = 1};

    if (has_date) {
        text = strspn(text, DIGITS) == 4 ? strptime(text, has_time ? "%FT" : "%F", &parts) : NULL;
    }
    if (has_time && text != NULL) {
        text = strptime(text, "%T", &parts);
    }

    /* timegm would turn February 30 into a day in March. */
    int day = parts.tm_mday;
    *seconds = timegm(&parts);
    return parts.tm_mday == day ? text : NULL;
}

/* Parse a time into its seconds, and the rest in the unit of its type. */
static bool time_split(const struct time_type *type, const char *text, int64_t *seconds,
                       int64_t *fraction)
{
    *fraction = 0;
    text = seconds_parse(text, type->has_date, true, seconds);
    if (text == NULL) {
        return false;
    }

    if (*text == '.') {
        text++;
        for (int64_t unit = type->per_second / 10; unit > 0 && isdigit((uint8_t)*text);
             unit /= 10) {
            *fraction += (*text++ - '0') * unit;
        }
        text += strspn(text, "0");
    }

    struct tm zone = {0};
    if (type->is_utc) {
        text = strptime(text, "%z", &zone);
    }
    if (text == NULL || *text != '\0') {
        return false;
    }

    *seconds -= zone.tm_gmtoff;
    return true;
}

bool logical_parse_timestamp(const json_t *value, int64_t *seconds, int64_t *nanos)
{
    static const struct time_type type = {"", 1000000000, 9, true, true};
    return time_split(&type, encoding_text(value), seconds, nanos);
}

static bool time_parse(const struct time_type *type, const char *text, int64_t *out)
{
    int64_t seconds, fraction;
    if (!time_split(type, text, &seconds, &fraction)) {
        return false;
    }

    /* The product alone must not overflow for the earliest time. */
    if (seconds < 0) {
        seconds++;
        fraction -= type->per_second;
    }
    if (__builtin_mul_overflow(seconds, type->per_second, out)) {
        return false;
    }
    return !__builtin_add_overflow(*out, fraction, out);
}

bool logical_parse_integer(const json_t *type, const json_t *value, int64_t *out)
{
    *out = json_integer_value(value);
    if (json_is_integer(value)) {
        return true;
    }

    if (logical_is(type, "date")) {
        const char *rest = seconds_parse(encoding_text(value), true, false, out);
        *out /= DAY_S;
        return rest != NULL && *rest == '\0';
    }

    for (size_t i = 0; i < sizeof time_types / sizeof *time_types; i++) {
        if (logical_is(type, time_types[i].name)) {
            return time_parse(&time_types[i], encoding_text(value), out);
        }
    }
    return false;
}

/* Multiply a number in two's complement by 10, and add a digit from -9 to 9. */
static void digit_append(uint8_t number[DECIMAL_WORK_BYTES], int digit)
{
    int carry = digit;

    for (size_t i = DECIMAL_WORK_BYTES; i > 0; i--) {
        carry += number[i - 1] * 10;
        number[i - 1] = (uint8_t)carry;
        carry = (carry - number[i - 1]) / 256;
    }
}

static bool decimal_parse(const json_t *type, const char *text, size_t size, struct buffer *out)
{
    size_t scale = (size_t)json_integer_value(json_object_get(type, "scale"));
    size_t precision = (size_t)json_integer_value(json_object_get(type, "precision"));
    int sign = text[0] == '-' ? -1 : 1;

    const char *whole = text + (sign < 0);
    size_t whole_len = strspn(whole, DIGITS);
    const char *fraction = whole + whole_len + (whole[whole_len] == '.');
    if (whole_len == 0 || scale >= DECIMAL_DIGITS_MAX || whole_len + scale > DECIMAL_DIGITS_MAX) {
        return false;
    }

    uint8_t number[DECIMAL_WORK_BYTES] = {0};
    size_t significant = 0;
    for (size_t i = 0; i < whole_len + scale; i++) {
        int digit = 0;
        if (i < whole_len) {
            digit = whole[i] - '0';
        } else if (isdigit((uint8_t)*fraction)) {
            digit = *fraction++ - '0';
        }

        significant += significant > 0 || digit != 0;
        digit_append(number, sign * digit);
    }
    if (fraction[strspn(fraction, "0")] != '\0' || (precision > 0 && significant > precision)) {
        return false;
    }

    /* Drop the leading bytes that only repeat the sign. */
    const uint8_t *start = number;
    size_t len = sizeof number;
    for (; len > 1 && len > size && start[0] == (start[1] >= 0x80 ? 0xff : 0); len--) {
        start++;
    }

    buffer_put(out, start, len);
    return true;
}

/* A JSON number has been rounded to a double. Only up to 15 digits are certain to survive that. */
static bool decimal_number_parse(const json_t *type, const json_t *value, size_t size,
                                 struct buffer *out)
{
    char text[DBL_MAX_10_EXP + DECIMAL_DIGITS_MAX + 8];

    if (json_is_integer(value)) {
        (void)snprintf(text, sizeof text, "%lld", json_integer_value(value));
        return decimal_parse(type, text, size, out);
    }

    double real = json_real_value(value);
    (void)snprintf(text, sizeof text, "%.*e", DBL_DIG - 1, real);
    long places = DBL_DIG - 1 - strtol(text + strcspn(text, "e") + 1, NULL, 10);
    if (strtod(text, NULL) != real || places < 0 || places > DECIMAL_DIGITS_MAX) {
        return false;
    }

    (void)snprintf(text, sizeof text, "%.*f", (int)places, real);
    return decimal_parse(type, text, size, out);
}

static bool uuid_parse(const char *text, struct buffer *out)
{
    for (int i = 0; i < 16; i++, text += 2) {
        text += *text == '-';
        if (!isxdigit((uint8_t)text[0]) || !isxdigit((uint8_t)text[1])) {
            return false;
        }
        buffer_put8(out, (uint8_t)strtol((char[]){text[0], text[1], '\0'}, NULL, 16));
    }
    return *text == '\0';
}

static bool duration_parse(const json_t *value, struct buffer *out)
{
    static const char *const names[] = {"months", "days", "milliseconds"};

    for (size_t i = 0; i < 3; i++) {
        const json_t *part = json_object_get(value, names[i]);
        if (!json_is_integer(part) || (uint64_t)json_integer_value(part) > UINT32_MAX) {
            return false;
        }

        uint32_t bits = htole32((uint32_t)json_integer_value(part));
        buffer_put(out, &bits, sizeof bits);
    }
    return json_object_size(value) == 3;
}

bool logical_parse_bytes(const json_t *type, const json_t *value, size_t size, struct buffer *out)
{
    if (logical_is(type, "decimal")) {
        return json_is_number(value) ? decimal_number_parse(type, value, size, out)
                                     : decimal_parse(type, encoding_text(value), size, out);
    }
    if (logical_is(type, "uuid") && json_string_length(value) == UUID_LEN) {
        return uuid_parse(encoding_text(value), out);
    }
    if (logical_is(type, "duration") && json_is_object(value)) {
        return duration_parse(value, out);
    }

    size_t len = json_string_length(value);
    if (!json_is_string(value) || buffer_extend(out, len + 1) == NULL) {
        return false;
    }
    return sti_base64_decode(out->data, &out->len, json_string_value(value), len);
}
