/* number.c -- decimal numbers. printf and strtod do the rare cases; the common ones are done with
 * integers here, with the same results. */
#include "number.h"

#include <endian.h>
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

bool number_to_nearest(const struct number *number, bool is_float, double *out)
{
    /* One operation on two exact operands is rounded correctly. A double has so many more bits than
     * a float that the second rounding does no harm. */
    int64_t exponent = number->exponent, exponent_max = is_float ? 10 : 22;
    size_t count_max = is_float ? 7 : 15;
    uint64_t digits;

    if (number->count <= count_max && exponent >= -exponent_max && exponent <= exponent_max &&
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

    return !isinf(*out) && (*out != 0 || number->count == 0);
}

/* True if a number is a value, rounded to its own count of digits. */
static bool has_digits_of(const struct number *number, double value)
{
    char text[DBL_MAX_10_EXP + 16];
    struct number other;

    int len = snprintf(text, sizeof text, "%.*e", (int)number->count - 1, value);
    return number_parse(text, (size_t)len, &other) && number_compare(number, &other) == 0;
}

/* True if a whole number is exactly its nearest value, or is how a program prints that. */
static bool is_same_integer(const struct number *number, double value, bool is_float)
{
    char text[DBL_MAX_10_EXP + 8];
    struct number other;

    (void)number_parse(text, (size_t)snprintf(text, sizeof text, "%.0f", value), &other);
    if (number_compare(number, &other) == 0) {
        return true;
    }

    /* Beside a power of two, Python and JavaScript may need one digit less than %g. */
    (void)number_parse(text, number_write_real(text, value, is_float), &other);
    if (number->count < other.count || number_compare(number, &other) == 0) {
        return true;
    }

    /* C and Java print more digits than are needed. */
    bool has_exponent = memchr(number->text, 'e', number->len) != NULL ||
                        memchr(number->text, 'E', number->len) != NULL;
    if (!has_exponent || number->count > DBL_DECIMAL_DIG) {
        return false;
    }

    /* Python and JavaScript have no float. From 1e16 on, their doubles are no counts. */
    double wide;
    bool is_measure = is_float && fabs(value) >= 1e16 && number_to_real(number, false, &wide);
    return is_measure || has_digits_of(number, value);
}

bool number_to_real(const struct number *number, bool is_float, double *out)
{
    int64_t size = number->exponent + (int64_t)number->count;

    return number_to_nearest(number, is_float, out) &&
           (number->exponent < 0 || size <= (is_float ? 7 : 15) ||
            is_same_integer(number, *out, is_float));
}

/* ---- writing --------------------------------------------------------------------------------- */

enum { EIGHT_DIGITS = 100000000 };

static const uint64_t units[] = {1,
                                 10,
                                 100,
                                 1000,
                                 10000,
                                 100000,
                                 1000000,
                                 10000000,
                                 100000000,
                                 1000000000,
                                 10000000000,
                                 100000000000,
                                 1000000000000,
                                 10000000000000,
                                 100000000000000,
                                 1000000000000000,
                                 10000000000000000,
                                 100000000000000000,
                                 1000000000000000000,
                                 UINT64_C(10000000000000000000)};

static size_t digits_count(uint64_t value)
{
    size_t count = (size_t)(64 - __builtin_clzll(value | 1)) * 1233 >> 12; /* times log10(2) */
    return count + ((value | 1) >= units[count]);
}

/* Write the last `count` of 8 digits. The value is split into halves three times, and each step
 * divides all lanes of one word at once: by 10,000, by 100 and by 10. */
static inline void eight_write(char *out, uint64_t value, size_t count)
{
    uint64_t lanes = value / 10000 | value % 10000 << 32;
    uint64_t high = (lanes * 10486 >> 20) & UINT64_C(0x0000007f0000007f);

    lanes = high | (lanes - high * 100) << 16;
    high = (lanes * 103 >> 10) & UINT64_C(0x000f000f000f000f);
    lanes = high | (lanes - high * 10) << 8;

    uint64_t text = htole64((lanes | UINT64_C(0x3030303030303030)) >> 8 * (8 - count));
    memcpy(out, &text, sizeof text);
}

/* Write a value as `count` digits, from 1 to 24, with zeros before it. @return their end */
static inline char *digits_write(char *out, uint64_t value, size_t count)
{
    char *end = out + count;

    if (count > 16) {
        eight_write(out, value / EIGHT_DIGITS / EIGHT_DIGITS, count - 16);
        value %= (uint64_t)EIGHT_DIGITS * EIGHT_DIGITS;
        count = 16;
    }
    if (count > 8) {
        eight_write(end - count, value / EIGHT_DIGITS, count - 8);
        value %= EIGHT_DIGITS;
        count = 8;
    }
    eight_write(end - count, value, count);
    return end;
}

size_t number_write_uint64(char out[NUMBER_TEXT_MAX], uint64_t value)
{
    return (size_t)(digits_write(out, value, digits_count(value)) - out);
}

size_t number_write_int64(char out[NUMBER_TEXT_MAX], int64_t value)
{
    uint64_t size = value < 0 ? 0 - (uint64_t)value : (uint64_t)value;

    out[0] = '-';
    return (size_t)(digits_write(out + (value < 0), size, digits_count(size)) - out);
}

/* Write a point and a fraction of `count` digits, without the zeros at its end. @return its end */
static char *fraction_write(char *out, uint64_t fraction, size_t count)
{
    if (fraction == 0) {
        return out;
    }

    for (; fraction % EIGHT_DIGITS == 0; count -= 8) {
        fraction /= EIGHT_DIGITS;
    }
    *out = '.';
    out = digits_write(out + 1, fraction, count);
    while (out[-1] == '0') {
        out--;
    }
    return out;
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

    uint64_t one = UINT64_C(1) << shift, whole = mantissa >> shift;
    int before = whole > 0 ? (int)digits_count(whole) : -(size < 0.1) - (size < 0.01);

    /* Take the first number of digits whose error is below half the distance to the neighbours. Each
     * power of two in this range is exact at once, so its nearer lower neighbour does not matter.
     * Nor can the fraction be rounded up to 1, because that is another value of the type. */
    for (int count = least - before; count <= 19; count++) {
        wide exact = (wide)(mantissa & (one - 1)) * units[count];
        uint64_t fraction = (uint64_t)(exact >> (shift & 63)), rest = (uint64_t)exact & (one - 1);
        bool is_up = rest + (fraction & 1) > one / 2;

        if (2 * (is_up ? one - rest : rest) < units[count]) {
            out[0] = '-';
            char *at = digits_write(out + (value < 0), whole, digits_count(whole));
            return (size_t)(fraction_write(at, fraction + is_up, (size_t)count) - out);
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
    bool is_subnormal = fabs(value) < (is_float ? (double)FLT_MIN : DBL_MIN); /* has fewer bits */
    for (int digits = is_subnormal ? 1 : is_float ? FLT_DIG : DBL_DIG; len == 0; digits++) {
        char text[DBL_MAX_10_EXP + 32];
        (void)snprintf(text, sizeof text, "%.*g", digits, value);

        double parsed = is_float ? (double)strtof(text, NULL) : strtod(text, NULL);
        if (parsed == value || digits >= DBL_DECIMAL_DIG) {
            len = (size_t)(stpcpy(out, text) - out);
        }
    }
    return len;
}
