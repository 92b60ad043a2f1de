/* decimal.h -- decimals as Avro and Kafka Connect store them: a big-endian integer in two's
 * complement, divided by 10 to the power of a scale. Nothing here rounds.
 * @thread any
 */
#ifndef STREAMIT_LIB_SERDE_DECIMAL_H
#define STREAMIT_LIB_SERDE_DECIMAL_H

#include "decoding.h"
#include "number.h"

/* PostgreSQL's columns have up to 1,000 digits. A conversion takes quadratic time. */
enum { DECIMAL_BYTES_MAX = 512, DECIMAL_SCALE_MAX = 1000 };

struct decimal {
    struct number number; /* borrows the text */
    int32_t scale;
    size_t precision; /* the digits of the integer; 0 for the number 0 */
};

/* Write a decimal as a string, because most readers of JSON would round a number. With a negative
 * scale it looks like "12E+3". @return false, with nothing written, if it exceeds a limit */
bool decimal_put(struct decoding *dec, int64_t scale, const uint8_t *data, size_t len);

/* Parse a number. Its scale is as written, so 2 for 1.50, but within the limit.
 * @return false if the text is no number, or needs a larger scale */
bool decimal_parse(const char *text, size_t len, struct decimal *out);

/* Change the scale, and keep the value. @return false if that would drop a digit */
bool decimal_rescale(struct decimal *decimal, int32_t scale);

/* Write the integer in as few bytes as possible. @return their number; 0 if it is too large */
size_t decimal_bytes(const struct decimal *decimal, uint8_t out[DECIMAL_BYTES_MAX]);

#endif /* STREAMIT_LIB_SERDE_DECIMAL_H */
