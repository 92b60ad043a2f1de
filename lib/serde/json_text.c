/* json_text.c -- reads the escapes and the long integers of JSON (RFC 8259, sections 6 and 7). */
#include "json_text.h"

#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"

enum { UNIT_LEN = 6 }; /* of \uXXXX */

static bool is_surrogate(uint32_t point)
{
    return point >= 0xd800 && point <= 0xdfff;
}

/* Read the UTF-16 code unit of a \uXXXX at `at`. @return false if there is none */
static bool unit_read(const uint8_t *at, size_t left, uint32_t *unit)
{
    if (left < UNIT_LEN || at[0] != '\\' || at[1] != 'u') {
        return false;
    }

    char digits[5] = "";
    memcpy(digits, at + 2, 4);
    *unit = (uint32_t)strtoul(digits, NULL, 16);
    return strspn(digits, "0123456789abcdefABCDEF") == 4;
}

/* Read the escape that begins with the backslash at `at`. A surrogate pair is one escape.
 * @param point  gets the character of \/ or \uXXXX, and 0 for any other escape
 * @return its number of bytes */
static size_t escape_read(const uint8_t *at, size_t left, uint32_t *point)
{
    if (!unit_read(at, left, point)) {
        *point = left > 1 && at[1] == '/' ? '/' : 0;
        return left > 1 ? 2 : 1;
    }

    uint32_t low;
    bool is_high = *point >> 10 == 0xd800 >> 10;
    if (is_high && unit_read(at + UNIT_LEN, left - UNIT_LEN, &low) && low >> 10 == 0xdc00 >> 10) {
        *point = 0x10000 + ((*point & 0x3ff) << 10 | (low & 0x3ff));
        return (size_t)2 * UNIT_LEN;
    }
    return UNIT_LEN;
}

static void utf8_put(struct buffer *out, uint32_t point)
{
    static const uint8_t first_bits[] = {0x00, 0xc0, 0xe0, 0xf0};
    int more = (point >= 0x80) + (point >= 0x800) + (point >= 0x10000);

    buffer_put8(out, (uint8_t)(first_bits[more] | point >> 6 * more));
    while (more-- > 0) {
        buffer_put8(out, (uint8_t)(0x80 | (point >> 6 * more & 0x3f)));
    }
}

static bool begins_like_json(const uint8_t *text, size_t len)
{
    for (size_t at = 0; at < len; at++) {
        if (text[at] != ' ' && text[at] != '\t' && text[at] != '\n' && text[at] != '\r') {
            return text[at] == '{' || text[at] == '[' || text[at] == '"';
        }
    }
    return false;
}

bool json_text_unescape(const uint8_t *text, size_t len, struct buffer *out)
{
    if (!begins_like_json(text, len)) {
        return false;
    }

    const uint8_t *end = text + len, *copied = text, *at = text;
    while ((at = memchr(at, '\\', (size_t)(end - at))) != NULL) {
        uint32_t point;
        size_t escape_len = escape_read(at, (size_t)(end - at), &point);

        if (point >= ' ' && point != '"' && point != '\\' && !is_surrogate(point)) {
            buffer_put(out, copied, (size_t)(at - copied));
            utf8_put(out, point);
            copied = at + escape_len;
        }
        at += escape_len;
    }
    if (copied == text) {
        return false;
    }

    buffer_put(out, copied, (size_t)(end - copied));
    if (out->failed) {
        xalloc_fail();
    }
    return true;
}

/* Copy the number at `at`, in quotes if it is an integer beyond int64_t. @return its length */
static size_t number_copy(const uint8_t *at, size_t left, struct buffer *out)
{
    size_t sign_len = at[0] == '-', len = sign_len;
    bool is_integer = true;
    for (; len < left && at[len] != '\0' && strchr("0123456789+-.eE", at[len]) != NULL; len++) {
        is_integer = is_integer && isdigit(at[len]);
    }

    const char *largest = sign_len > 0 ? "9223372036854775808" : "9223372036854775807";
    size_t digits = len - sign_len;
    bool overflows = digits > strlen(largest) ||
                     (digits == strlen(largest) && memcmp(at + sign_len, largest, digits) > 0);

    size_t quote_len = is_integer && overflows && at[sign_len] != '0';
    buffer_put(out, "\"", quote_len);
    buffer_put(out, at, len);
    buffer_put(out, "\"", quote_len);
    return len;
}

/* Copy a text, with the two changes that json_text_parse describes. */
static void repair(const uint8_t *text, size_t len, struct buffer *out)
{
    bool is_in_string = false;

    for (size_t at = 0, step; at < len; at += step) {
        if (!is_in_string && (text[at] == '-' || isdigit(text[at]))) {
            step = number_copy(text + at, len - at, out);
            continue;
        }

        uint32_t point = 0;
        step = text[at] == '\\' ? escape_read(text + at, len - at, &point) : 1;
        if (is_surrogate(point)) {
            buffer_put(out, "\\ufffd", UNIT_LEN);
        } else {
            buffer_put(out, text + at, step);
        }
        is_in_string ^= text[at] == '"';
    }

    if (out->failed) {
        xalloc_fail();
    }
}

json_t *json_text_parse(const void *text, size_t len)
{
    const size_t flags = JSON_DECODE_ANY | JSON_ALLOW_NUL;
    json_error_t error;

    json_t *json = json_loadb(text, len, flags, &error);
    if (json != NULL) {
        return json;
    }
    if (json_error_code(&error) != json_error_numeric_overflow &&
        memmem(text, len, "\\u", 2) == NULL) {
        return NULL;
    }

    struct buffer repaired = {0};
    repair(text, len, &repaired);
    json = json_loadb((const char *)repaired.data, repaired.len, flags, NULL);
    free(repaired.data);
    return json;
}
