/* json_in.c -- checks JSON (RFC 8259), and takes it apart without converting it.
 *
 * A value is stored as the client has written it. A parser that builds a tree would round or refuse
 * numbers such as 0.10 and 12345678901234567890, and need up to 80 times the size of the text. This
 * one allocates nothing. The fuzzer compares it with Jansson.
 */
#include <endian.h>

#include "post.h"
#include "streamit/text.h"

/* ---- checking -------------------------------------------------------------------------------- */

static bool is_space(char c)
{
    return (uint8_t)c <= ' ' && (c == ' ' || c == '\t' || c == '\n' || c == '\r');
}

static bool fail(struct records_scanner *in, const char *expected)
{
    in->expected = expected;
    return false;
}

static void skip_space(struct records_scanner *in)
{
    while (in->at < in->end && is_space(*in->at)) {
        in->at++;
        in->has_space = true;
    }
}

static bool take(struct records_scanner *in, char c)
{
    if (in->at == in->end || *in->at != c) {
        return false;
    }
    in->at++;
    return true;
}

bool records_json_take(struct records_scanner *in, char c)
{
    skip_space(in);
    return take(in, c);
}

static bool take_word(struct records_scanner *in, const char *word)
{
    size_t len = strlen(word);
    if (len > (size_t)(in->end - in->at) || memcmp(in->at, word, len) != 0) {
        return false;
    }
    in->at += len;
    return true;
}

static bool take_digits(struct records_scanner *in)
{
    const char *begin = in->at;
    while (in->at < in->end && *in->at >= '0' && *in->at <= '9') {
        in->at++;
    }
    return in->at > begin;
}

static bool scan_number(struct records_scanner *in)
{
    bool is_negative = take(in, '-');
    if (!take(in, '0') && !take_digits(in)) {
        return fail(in, is_negative ? "a digit" : "a value");
    }

    if (take(in, '.') && !take_digits(in)) {
        return fail(in, "a digit");
    }

    if (take(in, 'e') || take(in, 'E')) {
        (void)(take(in, '+') || take(in, '-'));
        if (!take_digits(in)) {
            return fail(in, "a digit");
        }
    }
    return true;
}

/* Scan what follows a backslash. */
static bool scan_escape(struct records_scanner *in)
{
    if (take(in, 'u')) {
        for (int i = 0; i < 4; i++, in->at++) {
            if (in->at == in->end || records_hex_value(*in->at) < 0) {
                return fail(in, "a hexadecimal digit");
            }
        }
        return true;
    }

    if (in->at == in->end || *in->at == '\0' || strchr("\"\\/bfnrt", *in->at) == NULL) {
        return fail(in, "a valid escape");
    }
    in->at++;
    return true;
}

/* Skip printable ASCII other than quotes and backslashes, eight bytes at a time. A subtraction sets
 * the top bit of each byte that is too small. Its borrow can only mark later bytes. */
static void skip_plain(struct records_scanner *in)
{
    const uint64_t ones = UINT64_MAX / 255;
    const char *at = in->at;

    for (uint64_t word; in->end - at >= (ptrdiff_t)sizeof word; at += sizeof word) {
        memcpy(&word, at, sizeof word);
        word = le64toh(word);

        uint64_t marks = word | (word - ones * ' ') | ((word ^ ones * '"') - ones) |
                         ((word ^ ones * '\\') - ones);
        if ((marks &= ones * 0x80) != 0) {
            at += __builtin_ctzll(marks) / 8;
            break;
        }
    }
    in->at = at;
}

/* Scan what follows an opening quote. */
static bool scan_string(struct records_scanner *in)
{
    for (skip_plain(in); !take(in, '"'); skip_plain(in)) {
        if (in->at == in->end || (uint8_t)*in->at < ' ') {
            return fail(in, "a closing quote, or an escape for a control character");
        }

        if (take(in, '\\')) {
            if (!scan_escape(in)) {
                return false;
            }
            continue;
        }

        size_t len = sti_utf8_len(in->at, (size_t)(in->end - in->at));
        if (len == 0) {
            return fail(in, "UTF-8");
        }
        in->at += len;
    }
    return true;
}

static bool scan_scalar(struct records_scanner *in)
{
    if (take(in, '"')) {
        return scan_string(in);
    }

    bool is_letter = in->at < in->end && *in->at >= 'a';
    if (is_letter && (take_word(in, "true") || take_word(in, "false") || take_word(in, "null"))) {
        return true;
    }
    return scan_number(in);
}

bool records_json_name(struct records_scanner *in, struct records_span *name)
{
    if (!records_json_take(in, '"')) {
        return fail(in, "a name in double quotes");
    }

    name->data = in->at - 1;
    if (!scan_string(in)) {
        return false;
    }

    name->len = (size_t)(in->at - name->data);
    return records_json_take(in, ':') || fail(in, "':'");
}

/* Each round of the loop takes one scalar or one opening bracket, and what follows it. */
static bool scan_value(struct records_scanner *in)
{
    char closers[RECORDS_JSON_DEPTH_MAX]; /* of the arrays and objects that are open */
    size_t depth = 0;

    for (;;) {
        struct records_span name;
        if (depth > 0 && closers[depth - 1] == '}' && !records_json_name(in, &name)) {
            return false;
        }

        skip_space(in);
        if (take(in, '[') || take(in, '{')) {
            if (depth == RECORDS_JSON_DEPTH_MAX) {
                return fail(in, "at most 1000 levels of nesting");
            }
            closers[depth++] = in->at[-1] == '[' ? ']' : '}';

            skip_space(in);
            if (!take(in, closers[depth - 1])) {
                continue;
            }
            depth--;
        } else if (!scan_scalar(in)) {
            return false;
        }

        /* A value has ended. Brackets close until a comma announces the next one. */
        for (; depth > 0; depth--) {
            skip_space(in);
            if (take(in, ',')) {
                break;
            }
            if (!take(in, closers[depth - 1])) {
                return fail(in, closers[depth - 1] == ']' ? "',' or ']'" : "',' or '}'");
            }
        }
        if (depth == 0) {
            return true;
        }
    }
}

bool records_json_value(struct records_scanner *in, struct records_span *value)
{
    skip_space(in);
    in->has_space = false;
    value->data = in->at;

    bool is_valid = scan_value(in);
    value->len = (size_t)(in->at - value->data);
    return is_valid;
}

bool records_json_more(struct records_scanner *in, size_t index, char closer)
{
    if (records_json_take(in, closer)) {
        return false;
    }
    return index == 0 || take(in, ',') || fail(in, "','");
}

int records_json_check(struct records_span text, struct records_span *value, struct sti_err *err)
{
    struct records_scanner in = {.at = text.data, .end = text.data + text.len};

    if (records_json_value(&in, value)) {
        skip_space(&in);
        if (in.at == in.end) {
            return STI_OK;
        }
        in.expected = "the end";
    }

    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "not valid JSON: expected %s after %zu of %zu bytes", in.expected,
                       (size_t)(in.at - text.data), text.len);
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
