/* json.c -- see streamit/json.h. The fuzzer of http_records compares it with Jansson. */
#include "streamit/json.h"

#include <ctype.h>
#include <endian.h>

#include "streamit/text.h"

enum { DEPTH_MAX = 1000 };

static bool is_space(char c)
{
    return (uint8_t)c <= ' ' && (c == ' ' || c == '\t' || c == '\n' || c == '\r');
}

static bool fail(struct sti_json_scanner *in, const char *expected)
{
    in->expected = expected;
    return false;
}

static void skip_space(struct sti_json_scanner *in)
{
    while (in->at < in->end && is_space(*in->at)) {
        in->at++;
        in->has_space = true;
    }
}

static bool take(struct sti_json_scanner *in, char c)
{
    if (in->at == in->end || *in->at != c) {
        return false;
    }
    in->at++;
    return true;
}

bool sti_json_take(struct sti_json_scanner *in, char c)
{
    skip_space(in);
    return take(in, c);
}

static bool take_word(struct sti_json_scanner *in, const char *word)
{
    size_t len = strlen(word);
    if (len > (size_t)(in->end - in->at) || memcmp(in->at, word, len) != 0) {
        return false;
    }
    in->at += len;
    return true;
}

static bool take_digits(struct sti_json_scanner *in)
{
    const char *begin = in->at;
    while (in->at < in->end && *in->at >= '0' && *in->at <= '9') {
        in->at++;
    }
    return in->at > begin;
}

static bool scan_number(struct sti_json_scanner *in)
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
static bool scan_escape(struct sti_json_scanner *in)
{
    if (take(in, 'u')) {
        for (int i = 0; i < 4; i++, in->at++) {
            if (in->at == in->end || !isxdigit((uint8_t)*in->at)) {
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
static void skip_plain(struct sti_json_scanner *in)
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
static bool scan_string(struct sti_json_scanner *in)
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

static bool scan_scalar(struct sti_json_scanner *in)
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

bool sti_json_name(struct sti_json_scanner *in, const char **name, size_t *len)
{
    if (!sti_json_take(in, '"')) {
        return fail(in, "a name in double quotes");
    }

    *name = in->at - 1;
    if (!scan_string(in)) {
        return false;
    }

    *len = (size_t)(in->at - *name);
    return sti_json_take(in, ':') || fail(in, "':'");
}

/* Each round of the loop takes one scalar or one opening bracket, and what follows it. */
static bool scan_value(struct sti_json_scanner *in)
{
    char closers[DEPTH_MAX]; /* of the arrays and objects that are open */
    size_t depth = 0;

    for (;;) {
        const char *name;
        size_t len;
        if (depth > 0 && closers[depth - 1] == '}' && !sti_json_name(in, &name, &len)) {
            return false;
        }

        skip_space(in);
        if (take(in, '[') || take(in, '{')) {
            if (depth == DEPTH_MAX) {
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

bool sti_json_value(struct sti_json_scanner *in, const char **value, size_t *len)
{
    skip_space(in);
    in->has_space = false;
    *value = in->at;

    bool is_valid = scan_value(in);
    *len = (size_t)(in->at - *value);
    return is_valid;
}

bool sti_json_more(struct sti_json_scanner *in, size_t index, char closer)
{
    if (sti_json_take(in, closer)) {
        return false;
    }
    return index == 0 || take(in, ',') || fail(in, "','");
}

const char *sti_json_check(const char *text, size_t len, size_t *pos)
{
    struct sti_json_scanner in = {.at = text, .end = text + len};

    if (scan_value(&in)) {
        skip_space(&in);
    }
    *pos = (size_t)(in.at - text);
    return in.expected;
}
