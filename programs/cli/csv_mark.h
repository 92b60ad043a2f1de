/* csv_mark.h -- the apostrophe that makes a spreadsheet take a cell as text.
 *
 * Without it, a spreadsheet runs =1+1 as a formula, and turns 007 into 7; quotes do not prevent that.
 * `consume` adds the mark, and `produce` removes it. A text that looks marked already gets another
 * one, so that every text comes back unchanged.
 */
#ifndef STREAMIT_CLI_CSV_MARK_H
#define STREAMIT_CLI_CSV_MARK_H

#include <ctype.h>
#include <stdcountof.h>
#include <string.h>
#include <strings.h>

#include "lib/serde/number.h"

enum { CSV_MARK = '\'', CSV_NUMBER_SHOWN_MAX = 11 }; /* Excel gives a longer number an exponent */

/* True for the words that a number, date or time can have: e, am, pm, and the months. */
static inline bool csv_is_number_word(const char *word, size_t len)
{
    static const char *const words[] = {"e",      "am",        "pm",      "january",  "february",
                                        "march",  "april",     "may",     "june",     "july",
                                        "august", "september", "october", "november", "december"};

    for (size_t i = 0; i < countof(words); i++) {
        if ((*word | 0x20) == words[i][0] && strncasecmp(word, words[i], len) == 0 &&
            (len >= 3 || words[i][len] == '\0')) {
            return true;
        }
    }
    return false;
}

/* True if a spreadsheet shows a number just as it is written. */
static inline bool csv_is_shown_as_written(const struct number *number)
{
    const char *at = number->text + (number->text[0] == '-'), *end = number->text + number->len;
    size_t len = (size_t)(end - at);

    if (len > CSV_NUMBER_SHOWN_MAX || memchr(at, 'e', len) != NULL ||
        memchr(at, 'E', len) != NULL) {
        return false;
    }
    return number->is_plain ? *at != '0' || number->len == 1
                            : end[-1] != '0' && (*at != '0' || at[1] == '.');
}

/* True if a spreadsheet may run or change this text: a formula, a truth value, or digits without a
 * word that makes them a text. */
static inline bool csv_needs_mark(const char *text, size_t len)
{
    bool is_padded = false, has_digit = false;
    struct number number;

    for (; len > 0 && (*text == CSV_MARK || *text == ' '); len--) {
        is_padded |= *text++ == ' ';
    }
    if (len == 0) {
        return false;
    }

    if (number_parse(text, len, &number)) {
        return is_padded || !csv_is_shown_as_written(&number);
    }
    if (memchr("=+-@\t\r\n", *text, 7) != NULL || (len == 4 && strncasecmp(text, "true", 4) == 0) ||
        (len == 5 && strncasecmp(text, "false", 5) == 0)) {
        return true;
    }

    for (size_t i = 0, word = 0; i <= len; i++) {
        if (i < len && isalpha((unsigned char)text[i])) {
            continue;
        }
        if (i > word && !csv_is_number_word(text + word, i - word)) {
            return false;
        }
        has_digit |= i < len && isdigit((unsigned char)text[i]);
        word = i + 1;
    }
    return has_digit;
}

#endif /* STREAMIT_CLI_CSV_MARK_H */
