/* streamit/base64.h -- Base64 with the standard alphabet of RFC 4648. Any thread. */
#ifndef STREAMIT_BASE64_H
#define STREAMIT_BASE64_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

/* The number of characters for `len` bytes, with padding. */
#define STI_BASE64_LEN(len) (((len) + 2) / 3 * 4)

/* Encode `len` bytes, without a terminating zero. @return the number of characters written */
static inline size_t sti_base64_encode(char *out, const void *data, size_t len, bool padded)
{
    static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
    const uint8_t *in = (const uint8_t *)data;
    char *at = out;

    for (; len >= 3; len -= 3, in += 3) {
        uint32_t group = (uint32_t)in[0] << 16 | (uint32_t)in[1] << 8 | in[2];
        *at++ = digits[group >> 18];
        *at++ = digits[group >> 12 & 63];
        *at++ = digits[group >> 6 & 63];
        *at++ = digits[group & 63];
    }

    if (len > 0) {
        uint32_t group = (uint32_t)in[0] << 16 | (len > 1 ? (uint32_t)in[1] << 8 : 0);
        for (size_t i = 0; i <= len; i++) {
            *at++ = digits[group >> (18 - 6 * i) & 63];
        }
        for (size_t i = len; padded && i < 3; i++) {
            *at++ = '=';
        }
    }
    return (size_t)(at - out);
}

/* Decode the digits at the start of `text` into `*out_len` bytes. `out` may be `text`. White space
 * is not skipped, and the unused bits of the last digit are ignored.
 * @return true if the rest of the text is exactly the padding that the digits need */
static inline bool sti_base64_decode(void *out, size_t *out_len, const char *text, size_t len)
{
    /* The values of the characters from '+' to 'z'. 64 marks those that are no digit. */
    static const uint8_t values[] = {
        62, 64, 64, 64, 63, 52, 53, 54, 55, 56, 57, 58, 59, 60, 61, 64, 64, 64, 64, 64,
        64, 64, 0,  1,  2,  3,  4,  5,  6,  7,  8,  9,  10, 11, 12, 13, 14, 15, 16, 17,
        18, 19, 20, 21, 22, 23, 24, 25, 64, 64, 64, 64, 64, 64, 26, 27, 28, 29, 30, 31,
        32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43, 44, 45, 46, 47, 48, 49, 50, 51};
    uint8_t *bytes = (uint8_t *)out;
    size_t pos, written = 0;
    uint32_t bits = 0, bit_count = 0;

    /* The output never overtakes the input, so a text can be decoded in place. */
    for (pos = 0; pos < len; pos++) {
        size_t index = (size_t)(uint8_t)text[pos] - '+';
        if (index >= sizeof values || values[index] == 64) {
            break;
        }

        bits = bits << 6 | values[index];
        bit_count += 6;
        if (bit_count >= 8) {
            bit_count -= 8;
            bytes[written++] = (uint8_t)(bits >> bit_count);
        }
    }
    *out_len = written;

    /* Only the padding of the last group of four may follow the digits. */
    size_t padding = len - pos;
    return len % 4 == 0 && padding <= 2 && memcmp(text + pos, "==", padding) == 0;
}

#endif /* STREAMIT_BASE64_H */
