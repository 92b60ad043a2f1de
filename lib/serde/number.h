/* number.h -- decimal numbers as text: compares and converts them without rounding, and writes them.
 *
 * A number is -?DIGITS[.DIGITS][(e|E)[+-]DIGITS]. Unlike JSON, it may begin with zeros.
 * @thread any
 */
#ifndef STREAMIT_LIB_SERDE_NUMBER_H
#define STREAMIT_LIB_SERDE_NUMBER_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum { NUMBER_TEXT_MAX = 32 }; /* bytes that the number_write functions may change */

/* Its value is the integer of its significant digits, times 10 to the power of `exponent`. */
struct number {
    const char *text; /* borrowed: all of it */
    size_t len;
    const char *digits; /* the first one that is not 0; see number_digit */
    size_t count;       /* of digits, without the zeros at both ends; 0: the number is zero */
    size_t point;       /* how many of them stand before a decimal point; SIZE_MAX: all */
    int64_t exponent;
    bool is_negative;
    bool is_plain; /* it is written without a fraction and an exponent */
};

/* @return false unless all of the text is a number */
bool number_parse(const void *text, size_t len, struct number *out);

/* The value of the significant digit `index`, which is below `count`. */
static inline unsigned number_digit(const struct number *number, size_t index)
{
    return (unsigned)(number->digits[index + (index >= number->point)] - '0');
}

/* @return below, equal to or above 0, as strcmp does */
int number_compare(const struct number *a, const struct number *b);

/* Convert a whole number, which may be written as 2.0 or 1e3.
 * @return false if it has a fraction, or is out of range */
bool number_to_int64(const struct number *number, int64_t *out);
bool number_to_uint64(const struct number *number, uint64_t *out);
/* Convert to the nearest float or double.
 * @return false if that is infinite, or is zero for another number */
bool number_to_nearest(const struct number *number, bool is_float, double *out);
/* The same, but it also refuses to round a whole number, unless programs print the result so. */
bool number_to_real(const struct number *number, bool is_float, double *out);

/* Each writes no terminating zero. @return the number of bytes */
size_t number_write_uint64(char out[NUMBER_TEXT_MAX], uint64_t value);
size_t number_write_int64(char out[NUMBER_TEXT_MAX], int64_t value);
/* Write a finite value as %g does, with as many digits as are needed to read it back. */
size_t number_write_real(char out[NUMBER_TEXT_MAX], double value, bool is_float);

#endif /* STREAMIT_LIB_SERDE_NUMBER_H */
