/* text.h -- numbers and escapes that the pages need. Pages are written with stdio, to memory. */
#ifndef PROM_TEXT_H
#define PROM_TEXT_H

#include <stdbool.h>
#include <stdio.h>

/* Write a JSON string with quotes. NULL is written as null. */
void prom_put_json(FILE *out, const char *str);
/* Write a number for Prometheus: NaN, +Inf, or the shorter of two forms that keeps its value. */
void prom_put_number(FILE *out, double value);

/* Close a page that was written to memory. @return false: memory ran out, and a part is missing */
bool prom_close(FILE *out);

#endif /* PROM_TEXT_H */
