/* json_in.c -- checks JSON (RFC 8259), and takes it apart without converting it.
 *
 * A value is stored as the client has written it. A parser that builds a tree would round or refuse
 * numbers such as 0.10 and 12345678901234567890, and need up to 80 times the size of the text. This
 * one allocates nothing. The fuzzer compares it with Jansson.
 */
#include "records.h"
#include "streamit/text.h"

/* ---- checking -------------------------------------------------------------------------------- */

struct scanner {
    const char *at, *end;
    const char *expected; /* after an error: what must stand at `at` */
};

static bool is_space(char c)
{
    return c == ' ' || c == '\t' || c == '\n' || c == '\r';
}

/* The value of a hexadecimal digit, or -1. */
static int hex_value(char c)
{
    if (c >= '0' && c <= '9') {
        return c - '0';
    }

    int lower = c | 0x20;
    return lower >= 'a' && lower <= 'f' ? lower - 'a' + 10 : -1;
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
            if (in->at == in->end || hex_value(*in->at) < 0) {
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

/* Scan what follows an opening quote. */
static bool scan_string(struct scanner *in)
{
    while (!take(in, '"')) {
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
    char closers[RECORDS_JSON_DEPTH_MAX]; /* of the arrays and objects that are open */
    size_t depth = 0;

    for (;;) {
        skip_space(in);
        if (depth > 0 && closers[depth - 1] == '}' && !scan_name(in)) {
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

int records_json_check(struct records_span text, struct records_span *value, struct sti_err *err)
{
    struct scanner in = {.at = text.data, .end = text.data + text.len};

    skip_space(&in);
    *value = (struct records_span){in.at, 0};

    if (scan_value(&in)) {
        value->len = (size_t)(in.at - value->data);
        skip_space(&in);
        if (in.at == in.end) {
            return STI_OK;
        }
        in.expected = "the end of the body";
    }

    return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                       "the body is not valid JSON: expected %s after %zu of %zu bytes",
                       in.expected, (size_t)(in.at - text.data), text.len);
}

/* ---- taking valid JSON apart ----------------------------------------------------------------- */

/* The byte after the string whose opening quote is at `at`. */
static const char *string_end(const char *at)
{
    for (at++; *at != '"'; at++) {
        at += *at == '\\';
    }
    return at + 1;
}

/* The byte after an element of an array or object. A bracket follows, so this needs no limit. */
static const char *element_end(const char *at)
{
    size_t depth = 0;

    for (;;) {
        char c = *at;
        bool closes = c == ']' || c == '}';
        bool separates = c == ',' || c == ':' || is_space(c);
        if (depth == 0 && (closes || separates)) {
            return at;
        }

        depth += c == '[' || c == '{';
        depth -= closes;
        at = c == '"' ? string_end(at) : at + 1;
    }
}

bool records_json_next(struct records_span *rest, struct records_span *element)
{
    struct scanner in = {.at = rest->data, .end = rest->data + rest->len};

    /* An opening bracket, a comma or a colon precedes each element. */
    skip_space(&in);
    if (*in.at == ']' || *in.at == '}') {
        return false;
    }

    in.at++;
    skip_space(&in);
    if (*in.at == ']' || *in.at == '}') {
        return false;
    }

    const char *end = element_end(in.at);
    *element = (struct records_span){in.at, (size_t)(end - in.at)};
    *rest = (struct records_span){end, (size_t)(in.end - end)};
    return true;
}

size_t records_json_compact(struct records_span value, char *out)
{
    const char *at = value.data, *end = at + value.len;
    size_t len = 0;

    while (at < end) {
        if (*at == '"') {
            size_t string_len = (size_t)(string_end(at) - at);
            memcpy(out + len, at, string_len);
            len += string_len;
            at += string_len;
        } else if (is_space(*at)) {
            at++;
        } else {
            out[len++] = *at++;
        }
    }
    return len;
}

size_t records_json_unquote(struct records_span string, char *out, size_t size)
{
    static const char letters[] = "\"\\/bfnrt", meanings[] = "\"\\/\b\f\n\r\t";
    const char *at = string.data + 1, *end = string.data + string.len - 1;
    size_t len = 0;

    while (at < end && len < size) {
        if (*at != '\\') {
            out[len++] = *at++;
        } else if (at[1] != 'u') {
            out[len++] = meanings[strchr(letters, at[1]) - letters];
            at += 2;
        } else {
            int code = 0;
            for (int i = 2; i < 6; i++) {
                code = code * 16 + hex_value(at[i]);
            }
            out[len++] = (char)(code > 0 && code < 0x80 ? code : '?');
            at += 6;
        }
    }
    return len;
}
