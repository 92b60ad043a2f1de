/* decimal.c -- converts between decimal text and integers of any size; see decimal.h. */
#include "decimal.h"

#include <stdio.h>
#include <string.h>

#include "streamit/minmax.h"

enum {
    DIGITS_MAX = 1233, /* of an integer of DECIMAL_BYTES_MAX bytes */
    LIMB_DIGITS = 9,
    LIMB_BASE = 1000000000
};

/* Count the leading bytes that only repeat the sign. */
static size_t padding_len(const uint8_t *data, size_t len)
{
    size_t pos = 0;
    while (pos + 1 < len && data[pos] == (data[pos + 1] >= 0x80 ? 0xff : 0)) {
        pos++;
    }
    return pos;
}

/* Write the digits of an integer's magnitude before `end`, and none for 0. @return the first */
static char *digits_write(char *end, const uint8_t *data, size_t len, bool is_negative)
{
    uint32_t limbs[DIGITS_MAX / LIMB_DIGITS + 1]; /* the least significant first */
    size_t count = 0;

    /* The magnitude of a negative number is its complement plus one. */
    for (size_t pos = 0; pos < len; pos++) {
        uint64_t carry = is_negative ? 0xffu - data[pos] + (pos == len - 1) : data[pos];
        for (size_t i = 0; i < count; i++) {
            carry += (uint64_t)limbs[i] << 8;
            limbs[i] = (uint32_t)(carry % LIMB_BASE);
            carry /= LIMB_BASE;
        }
        if (carry > 0) {
            limbs[count++] = (uint32_t)carry;
        }
    }

    for (size_t i = 0; i < count; i++) {
        uint32_t limb = limbs[i];
        for (int n = 0; i + 1 < count ? n < LIMB_DIGITS : limb > 0; n++, limb /= 10) {
            *--end = (char)('0' + limb % 10);
        }
    }
    return end;
}

bool decimal_put(struct decoding *dec, int64_t scale, const uint8_t *data, size_t len)
{
    size_t padding = padding_len(data, len);
    if (len - padding > DECIMAL_BYTES_MAX || scale > DECIMAL_SCALE_MAX ||
        scale < -DECIMAL_SCALE_MAX) {
        return false;
    }

    bool is_negative = len > 0 && data[0] >= 0x80;
    char text[DIGITS_MAX], *end = text + sizeof text;
    char *digits = len > 0 ? digits_write(end, data + padding, len - padding, is_negative) : end;
    char *point = end - MAX(scale, 0);
    while (digits >= point) {
        *--digits = '0';
    }

    decoding_put_bytes(dec, "\"-", is_negative ? 2 : 1);
    decoding_put_bytes(dec, digits, (size_t)(point - digits));
    if (scale > 0) {
        decoding_put_char(dec, '.');
        decoding_put_bytes(dec, point, (size_t)scale);
    } else if (scale < 0) {
        decoding_printf(dec, "E+%d", (int)-scale);
    }
    decoding_put_char(dec, '"');
    return true;
}

/* The digits after the point, less the exponent. The text is a number. */
static int32_t written_scale(const char *at, const char *end)
{
    int64_t places = 0, exponent = 0;

    for (bool in_fraction = false; at < end && *at != 'e' && *at != 'E'; at++) {
        places += in_fraction;
        in_fraction |= *at == '.';
    }

    bool is_negative = end - at > 1 && at[1] == '-';
    for (; at < end; at++) {
        if (*at >= '0' && *at <= '9') {
            exponent = MIN(exponent * 10 + (*at - '0'), INT32_MAX);
        }
    }

    places += is_negative ? exponent : -exponent;
    return (int32_t)MAX(-DECIMAL_SCALE_MAX, MIN(places, DECIMAL_SCALE_MAX));
}

bool decimal_parse(const char *text, size_t len, struct decimal *out)
{
    return number_parse(text, len, &out->number) &&
           decimal_rescale(out, written_scale(text, text + len));
}

bool decimal_rescale(struct decimal *decimal, int32_t scale)
{
    const struct number *number = &decimal->number;
    if (number->count > 0 && number->exponent < -(int64_t)scale) {
        return false;
    }

    decimal->scale = scale;
    decimal->precision = number->count > 0 ? number->count + (size_t)(number->exponent + scale) : 0;
    return true;
}

size_t decimal_bytes(const struct decimal *decimal, uint8_t out[DECIMAL_BYTES_MAX])
{
    const struct number *number = &decimal->number;
    if (decimal->precision > DIGITS_MAX) {
        return 0;
    }

    /* Two digits need less than a byte. Multiply by 10 to the power of up to 9 digits, and add them
     * with the number's sign. */
    uint8_t bytes[DIGITS_MAX / 2 + 2];
    size_t len = decimal->precision / 2 + 2;
    memset(bytes, 0, len);
    for (size_t done = 0; done < decimal->precision;) {
        int64_t carry = 0, factor = 1;
        for (; done < decimal->precision && factor < LIMB_BASE; done++, factor *= 10) {
            carry = carry * 10 + (done < number->count ? number_digit(number, done) : 0);
        }

        carry = number->is_negative ? -carry : carry;
        for (size_t i = len; i > 0; i--) {
            carry += bytes[i - 1] * factor;
            bytes[i - 1] = (uint8_t)carry;
            carry = (carry - bytes[i - 1]) / 256;
        }
    }

    size_t padding = padding_len(bytes, len);
    if (len - padding > DECIMAL_BYTES_MAX) {
        return 0;
    }
    memcpy(out, bytes + padding, len - padding);
    return len - padding;
}
