/* logical.c -- writes Avro's logical types. A value that does not fit its logical type is written
 * as the underlying type. */
#include <endian.h>
#include <string.h>
#include <time.h>

#include "decoding.h"

enum { DAY_S = 86400, DECIMAL_BYTES_MAX = 64, DECIMAL_DIGITS_MAX = 160 };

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
