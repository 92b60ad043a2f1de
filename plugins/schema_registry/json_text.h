/* json_text.h -- reads and prints the JSON of a schema, so that numbers keep their digits.
 *
 * jansson refuses integers beyond 64 bits, and prints 0.1 as 0.10000000000000001. So in a tree from
 * sr_json_load, a number is a jansson string: the byte 0xFF, which UTF-8 never has, and then the
 * number as it was written. Use sr_json_string and sr_json_number to tell the two apart.
 */
#ifndef SCHEMA_REGISTRY_JSON_TEXT_H
#define SCHEMA_REGISTRY_JSON_TEXT_H

#include "work.h"

enum sr_json_style {
    SR_JSON_AS_WRITTEN,
    SR_JSON_SORTED, /* keys are sorted */
    SR_JSON_VALUE   /* and numbers have one spelling, so that equal values have equal texts */
};

/* An exact number: 0.DIGITS times 10 to the power of `exponent`. */
struct sr_decimal {
    int sign;           /* -1, 0 or 1 */
    const char *digits; /* no zero at either end; empty for the number 0 */
    size_t len;
    int64_t exponent;
};

/* Parse the text of a schema, and charge the memory of the tree. Of equal keys, the last counts.
 * @param comments  allow the comments of C, as Java's Avro does
 * @return a tree for json_decref, or NULL after an error */
json_t *sr_json_load(struct sr_work *work, const struct sr_input *input, bool comments);

/* The text of a string or of a number. @return NULL if `json` is NULL or something else */
const char *sr_json_string(const json_t *json);
const char *sr_json_number(const json_t *json);

/* The text of a string without a zero byte, which is safe as a name. @return otherwise NULL */
const char *sr_json_name(const json_t *json);

/* Append a value without white space. */
void sr_json_print(struct sr_work *work, struct sti_string *text, const json_t *json,
                   enum sr_json_style style);

/* Append a string in quotes. */
void sr_json_quote(struct sr_work *work, struct sti_string *text, const char *string);

/* The keys of an object, in the order of the style, and then NULL.
 * @return an array for free(), or NULL after an error */
const char **sr_json_keys(struct sr_work *work, const json_t *object, enum sr_json_style style);

/* Compare two `const char *`, for qsort and bsearch. */
int sr_string_order(const void *a, const void *b);

/* Convert the result of sr_json_number. The digits are in the arena. After an error it is 0. */
struct sr_decimal sr_decimal_parse(struct sr_work *work, const char *number);

/* @return a negative number, 0 or a positive number, as strcmp does */
int sr_decimal_compare(const struct sr_decimal *a, const struct sr_decimal *b);

bool sr_decimal_is_integer(const struct sr_decimal *number);

/* Is `number` a whole multiple of `factor`? Both are positive. A factor of more than 18 digits is
 * found only in a number with the same digits. */
bool sr_decimal_is_multiple(const struct sr_decimal *number, const struct sr_decimal *factor);

#endif
