/* json_in.c -- checks JSON (RFC 8259), and takes it apart without converting it. So a value is stored
 * as the client has written it. */
#include "records.h"
#include "streamit/json.h"
#include "streamit/text.h"

/* ---- checking -------------------------------------------------------------------------------- */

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

static const char *space_end(const char *at, const char *end)
{
    while (at < end && is_space(*at)) {
        at++;
    }
    return at;
}

int records_json_check(struct records_span text, struct records_span *value, struct sti_err *err)
{
    size_t pos;
    const char *expected = sti_json_check(text.data, text.len, &pos);

    *value = (struct records_span){space_end(text.data, text.data + text.len), 0};
    if (expected != NULL || pos < text.len) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the body is not valid JSON: expected %s after %zu of %zu bytes",
                           expected != NULL ? expected : "the end of the body", pos, text.len);
    }

    while (is_space(text.data[pos - 1])) {
        pos--;
    }
    value->len = (size_t)(text.data + pos - value->data);
    return STI_OK;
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
    const char *rest_end = rest->data + rest->len;

    /* An opening bracket, a comma or a colon precedes each element. */
    const char *at = space_end(rest->data, rest_end);
    if (*at == ']' || *at == '}') {
        return false;
    }

    at = space_end(at + 1, rest_end);
    if (*at == ']' || *at == '}') {
        return false;
    }

    const char *end = element_end(at);
    *element = (struct records_span){at, (size_t)(end - at)};
    *rest = (struct records_span){end, (size_t)(rest_end - end)};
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
