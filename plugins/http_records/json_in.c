/* json_in.c -- checks JSON (RFC 8259), and copies it without converting its numbers. */
#include "post.h"

int records_json_check(struct records_span text, struct records_span *value, struct sti_err *err)
{
    struct sti_json_scanner in = {.at = text.data, .end = text.data + text.len};

    if (sti_json_value(&in, &value->data, &value->len) && in.at == in.end) {
        return STI_OK;
    }
    return sti_err_set(
        err, STI_E_INVALID_ARGUMENT, "not valid JSON: expected %s after %zu of %zu bytes",
        in.expected != NULL ? in.expected : "the end", (size_t)(in.at - text.data), text.len);
}

/* ---- copying valid JSON ---------------------------------------------------------------------- */

static const char letters[] = "\"\\bfnrt/", meanings[] = "\"\\\b\f\n\r\t/";

static bool is_surrogate(uint32_t point)
{
    return point >= 0xd800 && point <= 0xdfff;
}

static uint32_t unit_read(const char *digits)
{
    uint32_t unit = 0;

    for (int i = 0; i < 4; i++) {
        unit = unit * 16 + (uint32_t)records_hex_value(digits[i]);
    }
    return unit;
}

/* Take an escape, or the two of a surrogate pair. A quote follows, so this needs no limit. */
static uint32_t escape_read(const char **text)
{
    const char *at = *text;

    if (at[1] != 'u') {
        *text += 2;
        return (uint8_t)meanings[strchr(letters, at[1]) - letters];
    }

    uint32_t high = unit_read(at + 2);
    *text += 6;
    if (high >> 10 != 0xd800 >> 10 || at[6] != '\\' || at[7] != 'u') {
        return high;
    }

    uint32_t low = unit_read(at + 8);
    if (low >> 10 != 0xdc00 >> 10) {
        return high;
    }
    *text += 6;
    return 0x10000 + ((high & 0x3ff) << 10 | (low & 0x3ff));
}

static char *utf8_put(char *out, uint32_t point)
{
    static const uint8_t leads[] = {0, 0xc0, 0xe0, 0xf0};
    int more = (point >= 0x80) + (point >= 0x800) + (point >= 0x10000);

    *out++ = (char)(leads[more] | point >> 6 * more);
    while (more-- > 0) {
        *out++ = (char)(0x80 | (point >> 6 * more & 0x3f));
    }
    return out;
}

/* Write a character of a string in its shortest form. The hexadecimal digits are in upper case, as
 * in the keys that the REST proxy writes. */
static char *character_put(char *out, uint32_t point)
{
    if (point >= ' ' && point != '"' && point != '\\' && !is_surrogate(point)) {
        return utf8_put(out, point);
    }

    const char *meaning = point < 0x80 ? memchr(meanings, (int)point, sizeof meanings - 1) : NULL;
    *out++ = '\\';
    if (meaning != NULL) {
        *out++ = letters[meaning - meanings];
        return out;
    }

    *out++ = 'u';
    for (int shift = 12; shift >= 0; shift -= 4) {
        *out++ = "0123456789ABCDEF"[point >> shift & 15];
    }
    return out;
}

size_t records_json_compact(struct records_span value, bool respells, char *out)
{
    const char *at = value.data, *end = at + value.len;
    char *next = out;
    bool is_in_string = false;

    while (at < end) {
        if (*at != '\\') {
            is_in_string ^= *at == '"';
            *next = *at++;
            next += is_in_string || (uint8_t)*next > ' ';
        } else if (respells) {
            next = character_put(next, escape_read(&at));
        } else {
            *next++ = *at++;
            *next++ = *at++;
        }
    }
    return (size_t)(next - out);
}

size_t records_json_unquote(struct records_span string, char *out)
{
    const char *at = string.data + 1, *end = string.data + string.len - 1;
    char *next = out;

    for (;;) {
        const char *escape = memchr(at, '\\', (size_t)(end - at));
        size_t len = (size_t)((escape != NULL ? escape : end) - at);

        memcpy(next, at, len);
        next += len;
        if (escape == NULL) {
            return (size_t)(next - out);
        }

        at = escape;
        uint32_t point = escape_read(&at);
        next = utf8_put(next, is_surrogate(point) ? 0xfffd : point);
    }
}
