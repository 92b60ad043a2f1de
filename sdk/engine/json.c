/* json.c -- see streamit/json.h. The fuzzer of http_records compares it with Jansson. */
#include "streamit/json.h"

#include <ctype.h>

#include "streamit/text.h"

enum { DEPTH_MAX = 1000 };

struct scanner {
    const char *at, *end;
    const char *expected; /* after an error: what must stand at `at` */
};

static bool is_space(char c)
{
    return c == ' ' || c == '\t' || c == '\n' || c == '\r';
}

static bool fail(struct scanner *in, const char *expected)
{
    in->expected = expected;
    return false;
}

static void skip_space(struct scanner *in)
{
    while (in->at < in->end && is_space(*in->at)) {
        in->at++;
    }
}

static bool take(struct scanner *in, char c)
{
    if (in->at == in->end || *in->at != c) {
        return false;
    }
    in->at++;
    return true;
}

static bool take_word(struct scanner *in, const char *word)
{
    size_t len = strlen(word);
    if (len > (size_t)(in->end - in->at) || memcmp(in->at, word, len) != 0) {
        return false;
    }
    in->at += len;
    return true;
}

static bool take_digits(struct scanner *in)
{
    const char *begin = in->at;
    while (in->at < in->end && *in->at >= '0' && *in->at <= '9') {
        in->at++;
    }
    return in->at > begin;
}

static bool scan_number(struct scanner *in)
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
static bool scan_escape(struct scanner *in)
{
    if (take(in, 'u')) {
        for (int i = 0; i < 4; i++, in->at++) {
            if (in->at == in->end || isxdigit((uint8_t)*in->at) == 0) {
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

/* Skip the ASCII characters that stand for themselves in a string. */
static void skip_plain(struct scanner *in)
{
    const char *at = in->at;
    while (at < in->end && (uint8_t)(*at - ' ') < 0x80 - ' ' && *at != '"' && *at != '\\') {
        at++;
    }
    in->at = at;
}

/* Scan what follows an opening quote. */
static bool scan_string(struct scanner *in)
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

static bool scan_scalar(struct scanner *in)
{
    if (take(in, '"')) {
        return scan_string(in);
    }
    if (take_word(in, "true") || take_word(in, "false") || take_word(in, "null")) {
        return true;
    }
    return scan_number(in);
}

/* Scan the name of a member, and its colon. */
static bool scan_name(struct scanner *in)
{
    if (!take(in, '"')) {
        return fail(in, "a name in double quotes");
    }
    if (!scan_string(in)) {
        return false;
    }

    skip_space(in);
    return take(in, ':') || fail(in, "':'");
}

/* Each round of the loop takes one scalar or one opening bracket, and what follows it. */
static bool scan_value(struct scanner *in)
{
    char closers[DEPTH_MAX]; /* of the arrays and objects that are open */
    size_t depth = 0;

    for (;;) {
        skip_space(in);
        if (depth > 0 && closers[depth - 1] == '}' && !scan_name(in)) {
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

const char *sti_json_check(const char *text, size_t len, size_t *pos)
{
    struct scanner in = {.at = text, .end = text + len};

    if (scan_value(&in)) {
        skip_space(&in);
    }
    *pos = (size_t)(in.at - text);
    return in.expected;
}
