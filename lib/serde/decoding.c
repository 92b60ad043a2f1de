/* decoding.c -- the bounded output of all decoders, and the decoder for JSON. */
#include "decoding.h"

#include <math.h>
#include <stdarg.h>
#include <stdio.h>
#include <string.h>

#include "number.h"
#include "streamit/minmax.h"

enum {
    INPUT_BYTES_MAX = 8 << 20,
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

static void fail_size(struct decoding *dec)
{
    decoding_fail(dec, "the JSON would exceed 256 times the size of the data, or 64 MiB");
}

bool decoding_grow(struct decoding *dec, size_t len)
{
    if (len > dec->out_max - dec->out->len) {
        fail_size(dec);
    } else if (decoding_ok(dec) && json_reserve(dec->out, len + 1) == NULL) {
        decoding_fail(dec, "out of memory");
    }
    return decoding_ok(dec);
}

/* Check the limits after a write that has not done so itself. */
static void written_check(struct decoding *dec)
{
    if (dec->out->len > dec->out_max) {
        dec->out->len = dec->out_max;
        fail_size(dec);
    } else if (dec->out->failed) {
        decoding_fail(dec, "out of memory");
    }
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
    json_put_integer(dec->out, value);
    written_check(dec);
}

void decoding_put_unsigned(struct decoding *dec, uint64_t value)
{
    char text[NUMBER_TEXT_MAX];
    decoding_put_bytes(dec, text, number_write_uint64(text, value));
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

    uint8_t *to = json_reserve(dec->out, NUMBER_TEXT_MAX);
    if (to != NULL) {
        dec->out->len += number_write_real((char *)to, value, is_float);
    }
    written_check(dec);
}

void decoding_put_string(struct decoding *dec, const void *text, size_t len)
{
    if (decoding_ok(dec) && !json_put_string(dec->out, text, len)) {
        decoding_fail(dec, "a string is not UTF-8");
    }
    written_check(dec);
}

void decoding_put_base64(struct decoding *dec, const uint8_t *data, size_t len)
{
    if (decoding_ok(dec)) {
        json_put_base64(dec->out, data, len);
    }
    written_check(dec);
}

void decode_json(struct decoding *dec)
{
    size_t len = dec->in.left;
    const char *text = (const char *)cursor_get_bytes(&dec->in, len);
    struct jtree tree = {0};

    if (len > DECODING_JSON_BYTES_MAX) {
        decoding_fail(dec, "the JSON is larger than 2 MiB");
    } else if (jtree_parse(&tree, text, len, JTREE_LENIENT) == NULL) {
        decoding_fail(dec, "the data is not valid JSON");
    } else {
        json_put_compact(dec->out, text, len);
        written_check(dec);
    }
    jtree_fini(&tree);
}
