/* base64.c -- see base64.h. */
#include "lib/base/base64.h"

#include <stdint.h>
#include <string.h>

static const char digits[] = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";

size_t base64_encode(char *out, const void *data, size_t len, bool padded)
{
    size_t n = 0;
    uint32_t bits = 0, have = 0;
    for (size_t i = 0; i < len; i++) {
        bits = bits << 8 | ((const uint8_t *)data)[i];
        for (have += 8; have >= 6; have -= 6) {
            out[n++] = digits[bits >> (have - 6) & 63];
        }
    }

    if (have > 0) {
        out[n++] = digits[bits << (6 - have) & 63];
    }

    while (padded && n % 4 != 0) {
        out[n++] = '=';
    }
    return n;
}

bool base64_decode(void *out, size_t *out_len, const char *text, size_t len)
{
    uint8_t *bytes = out;
    size_t written = 0;
    uint32_t bits = 0;
    uint32_t bit_count = 0;

    /* The output never overtakes the input, so a text can be decoded in place. */
    size_t i;
    for (i = 0; i < len; i++) {
        const char *digit = memchr(digits, text[i], 64);
        if (digit == NULL) {
            break;
        }

        bits = bits << 6 | (uint32_t)(digit - digits);
        bit_count += 6;
        if (bit_count >= 8) {
            bit_count -= 8;
            bytes[written++] = (uint8_t)(bits >> bit_count);
        }
    }
    *out_len = written;

    /* Only the padding of the last group of four may follow the digits. */
    size_t padding = len - i;
    return len % 4 == 0 && padding <= 2 && memcmp(text + i, "==", padding) == 0;
}
