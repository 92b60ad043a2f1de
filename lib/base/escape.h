/* escape.h -- makes text that a client has chosen safe for a log or a terminal.
 *
 * Control characters (C0, DEL, C1), line separators and the marks that change the direction of text
 * become \n, \r, \t or \uXXXX. Bytes that are not UTF-8 become \xHH. Everything else is unchanged,
 * also a backslash. So escaping twice changes nothing, and compact JSON keeps its meaning.
 */
#ifndef STREAMIT_LIB_BASE_ESCAPE_H
#define STREAMIT_LIB_BASE_ESCAPE_H

#include <stddef.h>
#include <stdint.h>
#include <stdio.h>

enum { ESCAPE_GROWTH = 6 }; /* one byte becomes at most this many */

/* Write as many whole characters as fit into `out`, and a terminating zero. `size` is at least 1.
 * @return the number of bytes of `text` that were used */
size_t escape_text(char *out, size_t size, const void *text, size_t len);

/* Print all of a string, escaped. NULL prints nothing. */
void escape_print(FILE *out, const char *text);

/* Escape all of a string. @return the copy, which the caller frees; NULL if `text` is NULL or
 * memory has run out */
char *escape_copy(const char *text);

#endif /* STREAMIT_LIB_BASE_ESCAPE_H */
