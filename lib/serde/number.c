/* number.c -- decimal numbers. printf and strtod do the rare cases; the common ones are done with
 * integers here, with the same results. */
#include "number.h"

#include <float.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"

#define EXPONENT_MAX INT64_C(100000000000000000) /* larger exponents count as about this one */

static const double powers[] = {1e0,  1e1,  1e2,  1e3,  1e4,  1e5,  1e6,  1e7,
                                1e8,  1e9,  1e10, 1e11, 1e12, 1e13, 1e14, 1e15,
                                1e16, 1e17, 1e18, 1e19, 1e20, 1e21, 1e22}; /* all are exact */

/* ---- reading --------------------------------------------------------------------------------- */

static const char *digits_end(const char *at, const char *end)
{
    while (at < end && *at >= '0' && *at <= '9') {
        at++;
    }
    return at;
}

/* Parse all that follows the `e`. */
static bool exponent_parse(const char *at, const char *end, int64_t *out)
{
    bool is_negative = at < end && *at == '-';
    at += is_negative || (at < end && *at == '+');
    if (at == end || digits_end(at, end) != end) {
        return false;
    }

    for (; at < end && *out < EXPONENT_MAX; at++) {
        *out = *out * 10 + (*at - '0');
    }
    *out = is_negative ? -*out : *out;
    return true;
}

bool number_parse(const void *text, size_t len, struct number *out)
{
    *out = (struct number){.text = text, .len = len, .point = SIZE_MAX};
    if (len == 0) {
        return false;
    }

    out->is_negative = out->text[0] == '-';
    const char *first = out->text + out->is_negative, *end = out->text + len;
    const char *point = digits_end(first, end);
    const char *last = point < end && *point == '.' ? digits_end(point + 1, end) : point;
    if (point == first || last - point == 1) {
        return false;
    }
    if (last < end && ((*last | 0x20) != 'e' || !exponent_parse(last + 1, end, &out->exponent))) {
        return false;
    }
    out->is_plain = point == end;

    while (first < last && (*first == '0' || *first == '.')) {
        first++;
    }
    while (first < last && (last[-1] == '0' || last[-1] == '.')) {
        last--;
    }

    bool has_point = first < point && point < last;
    out->digits = first;
    out->count = (size_t)(last - first) - has_point;
    out->point = has_point ? (size_t)(point - first) : SIZE_MAX;
    out->exponent = out->count == 0 ? 0 : out->exponent + (point - last) + (last > point);
    return true;
}

static int sign_of(const struct number *number)
{
    return number->count == 0 ? 0 : 1 - 2 * number->is_negative;
}

int number_compare(const struct number *a, const struct number *b)
{
    int sign = sign_of(a);
    if (sign != sign_of(b) || sign == 0) {
        return sign - sign_of(b);
    }

    int64_t a_size = a->exponent + (int64_t)a->count, b_size = b->exponent + (int64_t)b->count;
    if (a_size != b_size) {
        return a_size > b_size ? sign : -sign;
    }

    for (size_t i = 0; i < a->count && i < b->count; i++) {
        if (number_digit(a, i) != number_digit(b, i)) {
            return number_digit(a, i) > number_digit(b, i) ? sign : -sign;
        }
    }
    return sign * ((a->count > b->count) - (a->count < b->count));
}

/* Get the significant digits with `zeros` after them. @return false if that is no uint64_t */
static bool magnitude_of(const struct number *number, int64_t zeros, uint64_t *out)
{
    *out = 0;
    if (zeros < 0 || zeros + (int64_t)number->count > 20) {
        return false;
    }

    uint64_t value = 0;
    for (size_t i = 0; i < number->count + (size_t)zeros; i++) {
        unsigned digit = i < number->count ? number_digit(number, i) : 0;
        if (i == 19 && value > (UINT64_MAX - digit) / 10) {
            return false;
        }
        value = value * 10 + digit;
    }
    *out = value;
    return true;
}

bool number_to_uint64(const struct number *number, uint64_t *out)
{
    return magnitude_of(number, number->exponent, out) && sign_of(number) >= 0;
}

bool number_to_int64(const struct number *number, int64_t *out)
{
    uint64_t value;
    bool fits = magnitude_of(number, number->exponent, &value) &&
                value <= (uint64_t)INT64_MAX + number->is_negative;

    *out = (int64_t)(number->is_negative ? 0 - value : value);
    return fits;
}

/* True if an integer is exactly this value, or is how a program would print the value. */
static bool is_same_integer(const struct number *number, double value, bool is_float)
{
    char text[DBL_MAX_10_EXP + 8];
    struct number other;

    (void)number_parse(text, (size_t)snprintf(text, sizeof text, "%.0f", value), &other);
    if (number_compare(number, &other) == 0) {
        return true;
    }

    (void)number_parse(text, number_write_real(text, value, is_float), &other);
    return number_compare(number, &other) == 0;
}

bool number_to_real(const struct number *number, bool is_float, double *out)
{
    /* One operation on two exact operands is rounded correctly. A double has so many more bits than
     * a float that the second rounding does no harm. */
    int64_t exponent = number->exponent, exponent_max = is_float ? 10 : 22;
    size_t count_max = is_float ? 7 : 15;
    uint64_t digits;

    if (number->count <= count_max && llabs(exponent) <= exponent_max &&
        magnitude_of(number, 0, &digits)) {
        double value = number->is_negative ? -(double)digits : (double)digits;
        value = exponent < 0 ? value / powers[-exponent] : value * powers[exponent];
        *out = is_float ? (double)(float)value : value;
    } else {
        char small[64], *text = number->len < sizeof small ? small : xmalloc(number->len + 1);
        memcpy(text, number->text, number->len);
        text[number->len] = '\0';
        *out = is_float ? (double)strtof(text, NULL) : strtod(text, NULL);
        if (text != small) {
            free(text);
        }
    }

    if (isinf(*out) || (*out == 0 && number->count > 0)) {
        return false;
    }
    return !number->is_plain || exponent + (int64_t)number->count <= (int64_t)count_max ||
           is_same_integer(number, *out, is_float);
}

/* ---- writing --------------------------------------------------------------------------------- */

size_t number_write_uint64(char out[NUMBER_TEXT_MAX], uint64_t value)
{
    enum { DIGITS_MAX = 20 };
    char text[2 * DIGITS_MAX] = "", *at = text + DIGITS_MAX;

    for (; value >= 100; value /= 100) {
        unsigned pair = (unsigned)(value % 100);
        *--at = (char)('0' + pair % 10);
        *--at = (char)('0' + pair / 10);
    }
    *--at = (char)('0' + value % 10);
    if (value >= 10) {
        *--at = (char)('0' + value / 10);
    }

    memcpy(out, at, DIGITS_MAX); /* a constant length needs no call */
    return (size_t)(text + DIGITS_MAX - at);
}

size_t number_write_int64(char out[NUMBER_TEXT_MAX], int64_t value)
{
    if (value >= 0) {
        return number_write_uint64(out, (uint64_t)value);
    }

    char text[NUMBER_TEXT_MAX];
    size_t len = number_write_uint64(text, 0 - (uint64_t)value);
    out[0] = '-';
    memcpy(out + 1, text, len);
    return len + 1;
}

/* Write `digits` divided by 10 to the power of `scale`, without zeros at the end of the fraction. */
static size_t fixed_write(char *out, bool is_negative, uint64_t digits, size_t scale)
{
    for (; scale >= 4 && digits % 10000 == 0; scale -= 4) {
        digits /= 10000;
    }
    for (; scale > 0 && digits % 10 == 0; scale--) {
        digits /= 10;
    }

    char text[NUMBER_TEXT_MAX], *at = out;
    size_t len = number_write_uint64(text, digits);
    if (is_negative) {
        *at++ = '-';
    }
    if (len <= scale) {
        *at++ = '0';
    }
    for (size_t place = len > scale ? len : scale; place > 0; place--) {
        if (place == scale) {
            *at++ = '.';
        }
        *at++ = (char)(place > len ? '0' : text[len - place]);
    }
    return (size_t)(at - out);
}

/* Write a value for which %g uses no exponent. It is mantissa / 2^shift, so 128 bits hold its product
 * with a power of ten exactly. @return 0 for other values */
static size_t usual_real_write(char *out, double value, bool is_float)
{
    __extension__ typedef unsigned __int128 wide;
    int least = is_float ? FLT_DIG : DBL_DIG, bits = is_float ? FLT_MANT_DIG : DBL_MANT_DIG;
    double size = fabs(value);
    if (size < 1e-3 || size >= powers[least]) {
        return 0;
    }

    uint64_t raw;
    memcpy(&raw, &size, sizeof raw);
    uint64_t mantissa = ((raw & ((UINT64_C(1) << 52) - 1)) | UINT64_C(1) << 52) >> (53 - bits);
    int shift = 1022 + bits - (int)(raw >> 52);

    int whole = size < 1 ? -(size < 0.1) - (size < 0.01) : 1; /* the digits before the point */
    while (whole > 0 && size >= powers[whole]) {
        whole++;
    }

    /* Every power of two in this range is exact at the first try, so it does not matter that its
     * lower neighbour is nearer. */
    for (int scale = least - whole; scale <= 19; scale++) {
        uint64_t unit = (uint64_t)powers[scale];
        wide exact = (wide)mantissa * unit, one = (wide)1 << shift, rest = exact & (one - 1);
        uint64_t digits = (uint64_t)(exact >> shift);
        bool is_up = rest > one / 2 || (rest == one / 2 && digits % 2 == 1);

        if (2 * (is_up ? one - rest : rest) < unit) {
            return fixed_write(out, value < 0, digits + is_up, (size_t)scale);
        }
    }
    return 0;
}

size_t number_write_real(char out[NUMBER_TEXT_MAX], double value, bool is_float)
{
    if (value == 0) {
        /* Readers take -0 for an integer, and lose its sign. */
        const char *zero = signbit(value) ? "-0.0" : "0";
        return (size_t)(stpcpy(out, zero) - out);
    }

    size_t len = usual_real_write(out, value, is_float);
    for (int digits = is_float ? FLT_DIG : DBL_DIG; len == 0; digits++) {
        char text[DBL_MAX_10_EXP + 32];
        (void)snprintf(text, sizeof text, "%.*g", digits, value);

        double parsed = is_float ? (double)strtof(text, NULL) : strtod(text, NULL);
        if (parsed == value || digits >= DBL_DECIMAL_DIG) {
            len = (size_t)(stpcpy(out, text) - out);
        }
    }
    return len;
}
