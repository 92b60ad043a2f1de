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
    size_t i = 0, n = 0;
    uint32_t bits = 0, have = 0;
    for (const char *digit; i < len && (digit = memchr(digits, text[i], 64)) != NULL; i++) {
        bits = bits << 6 | (uint32_t)(digit - digits);
        have += 6;
        if (have >= 8) {
            have -= 8;
            ((uint8_t *)out)[n++] = (uint8_t)(bits >> have);
        }
    }

    *out_len = n;
    return len % 4 == 0 && len - i <= 2 && memcmp(text + i, "==", len - i) == 0;
}
