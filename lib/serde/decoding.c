/* decoding.c -- the bounded output of all decoders, and the decoder for JSON. */
#include "decoding.h"

#include <float.h>
#include <math.h>
#include <stdarg.h>
#include <string.h>
#include <sys/param.h>

#include "streamit/base64.h"

enum {
    INPUT_BYTES_MAX = 8 << 20,
    JSON_BYTES_MAX = 2 << 20, /* jansson needs up to 80 bytes of memory for each byte */
    OUTPUT_BYTES_BASE = 16 << 10,
    OUTPUT_GROWTH_MAX = 256,
    OUTPUT_BYTES_MAX = 64 << 20
};

struct decoding decoding_begin(const uint8_t *data, size_t len, struct buffer *out)
{
    if (len > INPUT_BYTES_MAX) {
        return (struct decoding){.out = out, .reason = "the data is larger than 8 MiB"};
    }

    size_t out_max = MIN(OUTPUT_BYTES_BASE + len * OUTPUT_GROWTH_MAX, (size_t)OUTPUT_BYTES_MAX);
    return (struct decoding){.in = cursor_of_bytes(data, len), .out = out, .out_max = out_max};
}

bool decoding_ok(const struct decoding *dec)
{
    return dec->reason == NULL && !dec->in.failed;
}

void decoding_fail(struct decoding *dec, const char *reason)
{
    if (decoding_ok(dec)) {
        dec->reason = reason;
    }
}

const char *decoding_end(struct decoding *dec)
{
    if (dec->reason != NULL) {
        return dec->reason;
    }
    if (dec->in.failed) {
        return "the data is truncated, or has an invalid length or number";
    }
    return dec->in.left > 0 ? "there are bytes after the end of the data" : NULL;
}

static void put(struct decoding *dec, const void *data, size_t len)
{
    if (len > dec->out_max - dec->out->len) {
        decoding_fail(dec, "the JSON would exceed 256 times the size of the data, or 64 MiB");
    }
    if (!decoding_ok(dec)) {
        return;
    }

    buffer_put(dec->out, data, len);
    if (dec->out->failed) {
        decoding_fail(dec, "out of memory");
    }
}

void decoding_put(struct decoding *dec, const char *text)
{
    put(dec, text, strlen(text));
}

void decoding_printf(struct decoding *dec, const char *format, ...)
{
    char text[80];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(text, sizeof text, format, args);
    va_end(args);
    decoding_put(dec, text);
}

void decoding_put_integer(struct decoding *dec, int64_t value)
{
    decoding_printf(dec, "%lld", (long long)value);
}

void decoding_put_real(struct decoding *dec, uint64_t bits, bool is_float)
{
    union real_bits narrow = {.bits32 = (uint32_t)bits}, wide = {.bits64 = bits};
    double value = is_float ? (double)narrow.real32 : wide.real64;

    if (isnan(value)) {
        decoding_put(dec, "\"NaN\"");
        return;
    }
    if (isinf(value)) {
        decoding_put(dec, value < 0 ? "\"-Infinity\"" : "\"Infinity\"");
        return;
    }

    /* Use no more digits than are needed to read the same number back. */
    char text[DBL_MAX_10_EXP + 32];
    for (int digits = is_float ? FLT_DIG : DBL_DIG; digits <= DBL_DECIMAL_DIG; digits++) {
        (void)snprintf(text, sizeof text, "%.*g", digits, value);
        double parsed = is_float ? (double)strtof(text, NULL) : strtod(text, NULL);
        if (parsed == value) {
            break;
        }
    }

    /* Readers take -0 for an integer, and lose its sign. */
    decoding_put(dec, strcmp(text, "-0") == 0 ? "-0.0" : text);
}

static int on_dump(const char *text, size_t len, void *dec)
{
    put(dec, text, len);
    return 0;
}

void decoding_put_string(struct decoding *dec, const void *text, size_t len)
{
    json_t *string = json_stringn(len > 0 ? text : "", len);

    if (string == NULL || json_dump_callback(string, on_dump, dec, JSON_ENCODE_ANY) != 0) {
        decoding_fail(dec, "a string is not UTF-8");
    }
    json_decref(string);
}

void decoding_put_base64(struct decoding *dec, const uint8_t *data, size_t len)
{
    enum { PIECE = 3 * 64 }; /* a multiple of 3 needs no padding */
    char text[STI_BASE64_LEN(PIECE)];

    decoding_put(dec, "\"");
    for (size_t pos = 0; pos < len; pos += PIECE) {
        put(dec, text, sti_base64_encode(text, data + pos, MIN(len - pos, (size_t)PIECE), true));
    }
    decoding_put(dec, "\"");
}

static bool is_json(const char *text, size_t len)
{
    /* jansson overlooks a zero byte that follows a number or a word. */
    if (len == 0 || memchr(text, 0, len) != NULL) {
        return false;
    }

    size_t flags = JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL;
    json_t *document = json_loadb(text, len, flags, NULL);
    bool valid = document != NULL;
    json_decref(document);
    return valid;
}

void decode_json(struct decoding *dec)
{
    size_t len = dec->in.left;
    const char *text = (const char *)cursor_get_bytes(&dec->in, len);
    if (len > JSON_BYTES_MAX) {
        decoding_fail(dec, "the JSON is larger than 2 MiB");
        return;
    }
    if (!is_json(text, len)) {
        decoding_fail(dec, "the data is not valid JSON");
        return;
    }

    bool in_string = false;
    size_t start = 0;
    for (size_t pos = 0; pos < len; pos++) {
        if (text[pos] == '\\') {
            pos++;
        } else if (text[pos] == '"') {
            in_string = !in_string;
        } else if (!in_string && text[pos] <= ' ') {
            put(dec, text + start, pos - start);
            start = pos + 1;
        }
    }
    put(dec, text + start, len - start);
}
