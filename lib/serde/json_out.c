/* json_out.c -- writes the strings and integers of JSON. */
#include "json_out.h"

#include "number.h"
#include "streamit/base64.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

enum { ESCAPE_LEN_MAX = 6 }; /* of \u001F */
enum { PIECE_BYTES = 4096 }; /* of a string, for which the worst case is reserved at once */

void json_put_integer(struct buffer *out, int64_t value)
{
    uint8_t *to = json_reserve(out, NUMBER_TEXT_MAX);
    if (to != NULL) {
        out->len += number_write_int64((char *)to, value);
    }
}

/* Write the escape of an ASCII character that is not plain. @return the position after it */
static inline uint8_t *escape_write(uint8_t *to, uint8_t byte)
{
    static const uint8_t letters[128] = {['"'] = '"',  ['\\'] = '\\', ['\b'] = 'b', ['\f'] = 'f',
                                         ['\n'] = 'n', ['\r'] = 'r',  ['\t'] = 't'};

    *to++ = '\\';
    if (letters[byte] != 0) {
        *to++ = letters[byte];
        return to;
    }

    *to++ = 'u';
    *to++ = '0';
    *to++ = '0';
    *to++ = (uint8_t)('0' + (byte >> 4));
    *to++ = (uint8_t) "0123456789ABCDEF"[byte & 15];
    return to;
}

bool json_put_string(struct buffer *out, const void *text, size_t len)
{
    const uint8_t *at = len > 0 ? text : "", *end = at + len;
    size_t before = out->len;

    json_put(out, "\"");
    while (at < end) {
        /* A whole step is copied before it is checked, and may reach past the piece. */
        size_t piece = MIN((size_t)(end - at), (size_t)PIECE_BYTES);
        uint8_t *to = json_reserve(out, (piece + JSON_STEP) * ESCAPE_LEN_MAX);
        if (to == NULL) {
            return true;
        }

        for (const uint8_t *stop = at + piece; at < stop;) {
            if (end - at >= JSON_STEP) {
                size_t count = json_plain_count(at);
                memcpy(to, at, JSON_STEP);
                at += count;
                to += count;
                if (count == JSON_STEP) {
                    continue;
                }
            } else if (json_is_plain(*at)) {
                *to++ = *at++;
                continue;
            }

            if (*at < 0x80) {
                to = escape_write(to, *at++);
                continue;
            }

            size_t count = sti_utf8_len(at, (size_t)(end - at));
            if (count == 0) {
                out->len = before;
                return false;
            }
            while (count-- > 0) {
                *to++ = *at++;
            }
        }
        out->len = (size_t)(to - out->data);
    }

    json_put(out, "\"");
    return true;
}

void json_put_base64(struct buffer *out, const void *data, size_t len)
{
    uint8_t *to = buffer_extend(out, STI_BASE64_LEN(len) + 2);
    if (to != NULL) {
        to[0] = '"';
        to[1 + sti_base64_encode((char *)to + 1, data, len, true)] = '"';
    }
}

void json_put_compact(struct buffer *out, const char *text, size_t len)
{
    bool is_in_string = false;
    size_t start = 0;

    for (size_t pos = 0; pos < len; pos++) {
        if (text[pos] == '\\') {
            pos++;
        } else if (text[pos] == '"') {
            is_in_string = !is_in_string;
        } else if (!is_in_string && text[pos] <= ' ') {
            json_put_bytes(out, text + start, pos - start);
            start = pos + 1;
        }
    }
    json_put_bytes(out, text + start, len - start);
}
