/* logical.c -- writes and parses the values of Avro's logical types. */
#include <ctype.h>
#include <endian.h>
#include <stdckdint.h>
#include <stdio.h>
#include <stdlib.h>

#include "internal.h"
#include "lib/serde/calendar.h"
#include "lib/serde/decimal.h"
#include "streamit/base64.h"
#include "streamit/minmax.h"

enum { NANOS_PER_SECOND = 1000000000, UUID_BYTES = 16 };

_Static_assert((int)AVRO_SCALE_MAX <= (int)DECIMAL_SCALE_MAX, "each decimal type can be written");

/* ---- dates and times ------------------------------------------------------------------------ */

static const struct time_type {
    enum calendar_form form;
    int32_t per_second;
    const char *example;
} time_types[] = {
    [AVRO_DATE] = {CALENDAR_DATE, 1, "2026-12-18"},
    [AVRO_TIME_MILLIS] = {CALENDAR_TIME, 1000, "10:00:00.000"},
    [AVRO_TIME_MICROS] = {CALENDAR_TIME, 1000000, "10:00:00.000000"},
    [AVRO_TIMESTAMP_MILLIS] = {CALENDAR_UTC, 1000, "2026-12-18T10:00:00.000Z"},
    [AVRO_TIMESTAMP_MICROS] = {CALENDAR_UTC, 1000000, "2026-12-18T10:00:00.000000Z"},
    [AVRO_TIMESTAMP_NANOS] = {CALENDAR_UTC, 1000000000, "2026-12-18T10:00:00.000000000Z"},
    [AVRO_LOCAL_MILLIS] = {CALENDAR_LOCAL, 1000, "2026-12-18T10:00:00.000"},
    [AVRO_LOCAL_MICROS] = {CALENDAR_LOCAL, 1000000, "2026-12-18T10:00:00.000000"},
    [AVRO_LOCAL_NANOS] = {CALENDAR_LOCAL, 1000000000, "2026-12-18T10:00:00.000000000"},
};

void logical_put_time(struct decoding *dec, const struct avro_type *type, int64_t value)
{
    const struct time_type *time = &time_types[type->logical];
    int64_t seconds = value / time->per_second, fraction = value % time->per_second;
    if (time->form == CALENDAR_DATE) {
        seconds *= CALENDAR_DAY_S;
    } else if (fraction < 0) {
        seconds--;
        fraction += time->per_second;
    }

    char text[1 + CALENDAR_SIZE + NUMBER_TEXT_MAX] = "\"";
    size_t len = 1 + calendar_print(text + 1, seconds, time->form);
    if (len == 1) {
        decoding_put_integer(dec, value);
        return;
    }

    /* The sum has a 1 before the fraction's leading zeros, and the point takes its place. */
    if (time->form != CALENDAR_DATE) {
        size_t point = len;
        len += number_write_int64(text + len, time->per_second + fraction);
        text[point] = '.';
    }
    if (time->form == CALENDAR_UTC) {
        text[len++] = 'Z';
    }
    text[len++] = '"';
    decoding_put_bytes(dec, text, len);
}

bool logical_parse_time(const struct avro_type *type, const struct jnode *string, int64_t *out)
{
    const struct time_type *time = &time_types[type->logical];
    int64_t seconds;
    int32_t nanos, unit = NANOS_PER_SECOND / time->per_second;
    if (!calendar_parse(string->text, string->len, time->form, &seconds, &nanos) ||
        nanos % unit != 0) {
        return false;
    }
    if (time->form == CALENDAR_DATE) {
        *out = seconds / CALENDAR_DAY_S;
        return true;
    }

    /* The product alone must not overflow for the earliest time. */
    int64_t fraction = nanos / unit;
    if (seconds < 0) {
        seconds++;
        fraction -= time->per_second;
    }
    return !ckd_mul(out, seconds, time->per_second) && !ckd_add(out, *out, fraction);
}

/* ---- decimals ------------------------------------------------------------------------------- */

static int64_t long_read(struct cursor *in)
{
    return decoding_unzigzag(cursor_get_uvarint(in));
}

static bool big_decimal_put(struct decoding *dec, struct cursor in)
{
    size_t len = (size_t)long_read(&in);
    const uint8_t *data = cursor_get_bytes(&in, len);
    int64_t scale = long_read(&in);

    return !in.failed && in.left == 0 && decimal_put(dec, scale, data, len);
}

bool logical_decode_variable(struct decoding *dec)
{
    struct cursor in = dec->in;
    int64_t scale = long_read(&in);
    size_t len = (size_t)long_read(&in);
    const uint8_t *data = cursor_get_bytes(&in, len);

    if (in.failed || !decimal_put(dec, scale, data, len)) {
        return false;
    }
    dec->in = in;
    return true;
}

static bool decimal_of(const struct jnode *value, struct decimal *out)
{
    return (value->kind == JNODE_STRING || value->kind == JNODE_NUMBER) &&
           decimal_parse(value->text, value->len, out);
}

/* Like decimal_bytes, which takes quadratic time for a text as short as 1e999. */
static size_t counted_bytes(const struct decimal *decimal, uint8_t out[DECIMAL_BYTES_MAX],
                            size_t *steps)
{
    size_t digits = MIN(decimal->precision, 3 * (size_t)DECIMAL_BYTES_MAX);

    *steps += digits * digits / 256;
    return decimal_bytes(decimal, out);
}

static bool decimal_write(struct buffer *out, const struct avro_type *type,
                          const struct jnode *value, size_t *steps)
{
    struct decimal decimal;
    if (!decimal_of(value, &decimal) || !decimal_rescale(&decimal, type->scale) ||
        (type->precision > 0 && decimal.precision > (size_t)type->precision)) {
        return false;
    }

    uint8_t bytes[DECIMAL_BYTES_MAX];
    size_t len = counted_bytes(&decimal, bytes, steps);
    size_t padding = type->kind == AVRO_FIXED && type->count > len ? type->count - len : 0;
    uint8_t *sign = len > 0 && padding > 0 ? buffer_extend(out, padding) : NULL;
    if (sign != NULL) {
        memset(sign, bytes[0] >= 0x80 ? 0xff : 0, padding);
    }
    buffer_put(out, bytes, len);
    return len > 0;
}

/* Write a decimal with the scale that its text has. */
static bool scaled_write(struct buffer *out, const struct jnode *value, bool is_scale_first,
                         size_t *steps)
{
    struct decimal decimal;
    uint8_t bytes[DECIMAL_BYTES_MAX];
    size_t len = decimal_of(value, &decimal) ? counted_bytes(&decimal, bytes, steps) : 0;
    if (len == 0) {
        return false;
    }

    if (is_scale_first) {
        long_write(out, decimal.scale);
    }
    sized_write(out, bytes, len);
    if (!is_scale_first) {
        long_write(out, decimal.scale);
    }
    return true;
}

bool logical_write_variable(struct buffer *out, const struct jnode *value, size_t *steps)
{
    return scaled_write(out, value, true, steps);
}

/* ---- UUIDs and durations -------------------------------------------------------------------- */

static bool uuid_begins_group(size_t index)
{
    return index == 4 || index == 6 || index == 8 || index == 10;
}

static void uuid_put(struct decoding *dec, const uint8_t data[UUID_BYTES])
{
    char text[38] = "\"", *at = text + 1;

    for (size_t i = 0; i < UUID_BYTES; i++) {
        if (uuid_begins_group(i)) {
            *at++ = '-';
        }
        *at++ = "0123456789abcdef"[data[i] >> 4];
        *at++ = "0123456789abcdef"[data[i] & 15];
    }
    *at = '"';
    decoding_put_bytes(dec, text, sizeof text);
}

static int hex_value(char digit)
{
    return digit <= '9' ? digit - '0' : (digit | 0x20) - 'a' + 10;
}

bool logical_parse_uuid(const struct jnode *string, uint8_t out[UUID_BYTES])
{
    const char *at = string->text, *end = at + string->len;

    for (size_t i = 0; i < UUID_BYTES; i++, at += 2) {
        at += uuid_begins_group(i) && at < end && *at == '-';
        if (end - at < 2 || !isxdigit((uint8_t)at[0]) || !isxdigit((uint8_t)at[1])) {
            return false;
        }
        out[i] = (uint8_t)(hex_value(at[0]) << 4 | hex_value(at[1]));
    }
    return at == end;
}

static void duration_put(struct decoding *dec, const uint8_t data[12])
{
    uint32_t parts[3];

    memcpy(parts, data, sizeof parts);
    decoding_printf(dec, "{\"months\":%u,\"days\":%u,\"milliseconds\":%u}", le32toh(parts[0]),
                    le32toh(parts[1]), le32toh(parts[2]));
}

static bool duration_write(struct buffer *out, const struct jnode *object)
{
    static const char *const names[] = {"months", "days", "milliseconds"};

    for (size_t i = 0; i < 3 && object->count == 3; i++) {
        const struct jnode *part = jnode_get(object, names[i]);
        struct number number;
        uint64_t value;
        if (!jnode_is(part, JNODE_NUMBER) || !number_parse(part->text, part->len, &number) ||
            !number_to_uint64(&number, &value) || value > UINT32_MAX) {
            return false;
        }

        uint32_t bits = htole32((uint32_t)value);
        buffer_put(out, &bits, sizeof bits);
    }
    return object->count == 3;
}

/* ---- bytes and fixed ------------------------------------------------------------------------ */

void logical_put_bytes(struct decoding *dec, const struct avro_type *type, const uint8_t *data,
                       size_t len)
{
    switch (type->logical) {
    case AVRO_DECIMAL:
        if (!decimal_put(dec, type->scale, data, len)) {
            decoding_fail(dec, "a decimal has more than 512 bytes");
        }
        break;
    case AVRO_BIG_DECIMAL:
        if (!big_decimal_put(dec, cursor_of_bytes(data, len))) {
            decoding_fail(dec, "a big-decimal is invalid, or exceeds 512 bytes or the scale 1000");
        }
        break;
    case AVRO_UUID:
        uuid_put(dec, data);
        break;
    case AVRO_DURATION:
        duration_put(dec, data);
        break;
    default:
        decoding_put_base64(dec, data, len);
        break;
    }
}

static bool base64_write(struct buffer *out, const struct jnode *string)
{
    size_t start = out->len, len = 0;
    uint8_t *at = buffer_extend(out, (size_t)string->len + 1);
    bool is_valid = at != NULL && sti_base64_decode(at, &len, string->text, string->len);

    out->len = start + len;
    return is_valid;
}

bool logical_write_bytes(struct buffer *out, const struct avro_type *type,
                         const struct jnode *value, size_t *steps)
{
    uint8_t uuid[UUID_BYTES];

    if (type->logical == AVRO_DECIMAL) {
        return decimal_write(out, type, value, steps);
    }
    if (type->logical == AVRO_BIG_DECIMAL) {
        return scaled_write(out, value, false, steps);
    }
    if (type->logical == AVRO_DURATION && value->kind == JNODE_OBJECT) {
        return duration_write(out, value);
    }
    if (value->kind != JNODE_STRING) {
        return false;
    }

    if (type->logical == AVRO_UUID && logical_parse_uuid(value, uuid)) {
        buffer_put(out, uuid, sizeof uuid);
        return true;
    }
    return base64_write(out, value);
}

bool logical_bytes_fit(const struct avro_type *type, const uint8_t *data, size_t len, size_t *steps)
{
    if (type->logical != AVRO_DECIMAL && type->logical != AVRO_BIG_DECIMAL) {
        return true;
    }

    struct buffer text = {0};
    struct decoding dec = decoding_begin(data, len, &text);
    struct decimal decimal;

    logical_put_bytes(&dec, type, data, len);
    *steps += text.len * text.len / 256;
    bool fits = len > 0 && decoding_ok(&dec) &&
                decimal_parse((const char *)text.data + 1, text.len - 2, &decimal) &&
                (type->precision <= 0 || decimal.precision <= (size_t)type->precision);
    free(text.data);
    return fits;
}

void logical_describe(const struct avro_type *type, char *out, size_t size)
{
    const char *name = avro_logical_name(type->logical);

    if (type->kind == AVRO_INT || type->kind == AVRO_LONG) {
        (void)snprintf(out, size, "%s (%s)", name, time_types[type->logical].example);
    } else if (type->logical == AVRO_DECIMAL && type->precision > 0) {
        (void)snprintf(out, size, "decimal (%d digits, %d after the point)", type->precision,
                       type->scale);
    } else if (type->logical == AVRO_DECIMAL) {
        (void)snprintf(out, size, "decimal (%d digits after the point)", type->scale);
    } else {
        (void)snprintf(out, size, "%s", name);
    }
}
