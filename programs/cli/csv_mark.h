/* csv_mark.h -- the apostrophe that makes a spreadsheet take a cell as text.
 *
 * Without it, a spreadsheet runs =1+1 as a formula, and turns 007 into 7; quotes do not prevent that.
 * `consume` adds the mark, and `produce` removes it. A text that looks marked already gets another
 * one, so that every text comes back unchanged.
 */
#ifndef STREAMIT_CLI_CSV_MARK_H
#define STREAMIT_CLI_CSV_MARK_H

#include <string.h>

#include "lib/serde/number.h"

enum { CSV_MARK = '\'', CSV_DIGITS_KEPT = 15 };

/* True if a spreadsheet would run this text, or change its digits. */
static inline bool csv_needs_mark(const char *text, size_t len)
{
    while (len > 0 && (*text == CSV_MARK || *text == ' ')) {
        text++;
        len--;
    }

    struct number number;
    if (len == 0 || !number_parse(text, len, &number)) {
        return len > 0 && memchr("=+-@\t\r\n", *text, 7) != NULL;
    }

    size_t sign = *text == '-';
    bool has_leading_zero = len > sign + 1 && text[sign] == '0' && text[sign + 1] != '.';
    bool has_exponent = memchr(text, 'e', len) != NULL || memchr(text, 'E', len) != NULL;
    return has_leading_zero || has_exponent || number.count > CSV_DIGITS_KEPT;
}

#endif /* STREAMIT_CLI_CSV_MARK_H */
