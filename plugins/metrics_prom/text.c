/* text.c -- writes JSON strings and Prometheus numbers. */
#include "text.h"

#include <math.h>
#include <stdlib.h>

void prom_put_json(FILE *out, const char *str)
{
    if (str == NULL) {
        (void)fputs("null", out);
        return;
    }

    (void)fputc('"', out);
    for (; *str != '\0'; str++) {
        unsigned char c = (unsigned char)*str;
        if (c == '"' || c == '\\') {
            (void)fprintf(out, "\\%c", c);
        } else if (c < ' ') {
            (void)fprintf(out, "\\u%04x", c);
        } else {
            (void)fputc(c, out);
        }
    }
    (void)fputc('"', out);
}

void prom_put_number(FILE *out, double value)
{
    char number[40];

    if (fabs(value) < 1e15 && fabs(value - trunc(value)) <= 0) { /* a fast path for whole numbers */
        (void)snprintf(number, sizeof number, "%lld", (long long)value);
    } else if (isnan(value)) {
        (void)snprintf(number, sizeof number, "NaN");
    } else if (isinf(value)) {
        (void)snprintf(number, sizeof number, "%s", value > 0 ? "+Inf" : "-Inf");
    } else {
        /* 15 digits show 0.1 as 0.1. Use 17 only if they do not give the same double back. */
        (void)snprintf(number, sizeof number, "%.15g", value);
        if (strtod(number, NULL) < value || strtod(number, NULL) > value) {
            (void)snprintf(number, sizeof number, "%.17g", value);
        }
    }
    (void)fputs(number, out);
}

bool prom_close(FILE *out)
{
    /* fclose does not report the errors of earlier writes. */
    bool whole = ferror(out) == 0;
    return fclose(out) == 0 && whole;
}
