/* streamit/text.h -- checks UTF-8, and reads a text as editors save it.
 *
 * Pass every file and request body that a person may have written through sti_text_start or
 * sti_text_trim. They change no byte, and only narrow the range. The text is UTF-8: no other
 * encoding is guessed or converted. Any thread.
 */
#ifndef STREAMIT_TEXT_H
#define STREAMIT_TEXT_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* Decode the character at `text`; `len` is at least 1. A zero byte is a character.
 * @param point  out: its code point; 0 if it is invalid
 * @return its number of bytes; 0 if it is cut off, or if RFC 3629 forbids it */
static inline size_t sti_utf8_decode(const void *text, size_t len, uint32_t *point)
{
    static const uint32_t least[] = {0, 0, 0x80, 0x800, 0x10000}; /* by the number of bytes */
    const uint8_t *bytes = (const uint8_t *)text;

    if (bytes[0] < 0x80) {
        *point = bytes[0];
        return 1;
    }

    *point = 0;
    size_t count = 2u + (bytes[0] >= 0xe0) + (bytes[0] >= 0xf0);
    if (bytes[0] < 0xc0 || bytes[0] > 0xf4 || count > len) {
        return 0;
    }

    uint32_t code = bytes[0] & (0x7fu >> count);
    for (size_t i = 1; i < count; i++) {
        if ((bytes[i] & 0xc0) != 0x80) {
            return 0;
        }
        code = code << 6 | (bytes[i] & 0x3fu);
    }

    bool is_surrogate = code >= 0xd800 && code <= 0xdfff;
    if (code < least[count] || code > 0x10ffff || is_surrogate) {
        return 0;
    }
    *point = code;
    return count;
}

/* Like sti_utf8_decode, for a caller that needs only the number of bytes. */
static inline size_t sti_utf8_len(const void *text, size_t len)
{
    uint32_t point;
    return sti_utf8_decode(text, len, &point);
}

/* True if all `len` bytes are UTF-8. */
static inline bool sti_utf8_is_valid(const void *text, size_t len)
{
    for (size_t pos = 0, step; pos < len; pos += step) {
        step = sti_utf8_len((const uint8_t *)text + pos, len - pos);
        if (step == 0) {
            return false;
        }
    }
    return true;
}

/* Skip the byte order mark of UTF-8, if the text begins with one.
 * @return NULL, or a constant that says why the text is refused: it has the mark of UTF-16 */
static inline const char *sti_text_start(const char **text, size_t *len)
{
    if (*len >= 3 && memcmp(*text, "\xef\xbb\xbf", 3) == 0) {
        *text += 3;
        *len -= 3;
    } else if (*len >= 2 &&
               (memcmp(*text, "\xff\xfe", 2) == 0 || memcmp(*text, "\xfe\xff", 2) == 0)) {
        return "the text is UTF-16: save it as UTF-8";
    }
    return NULL;
}

/* Like sti_text_start, and also leave out the spaces, tabs and line ends after the text. */
static inline const char *sti_text_trim(const char **text, size_t *len)
{
    const char *refusal = sti_text_start(text, len);

    while (*len > 0 && memchr(" \t\r\n", (*text)[*len - 1], 4) != NULL) {
        --*len;
    }
    return refusal;
}

#endif /* STREAMIT_TEXT_H */
