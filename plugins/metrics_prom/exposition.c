/* exposition.c -- writes the kernel's metrics in the text format of Prometheus. */
#include "exposition.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdio_ext.h>
#include <string.h>

#include "lib/base/escape.h"
#include "streamit/text.h"

/* Names are valid until the kernel ends, so a pointer to the last one is enough. */
struct walk {
    FILE *out;
    const char *family;
};

static bool ends_with(const char *str, const char *suffix)
{
    size_t len = strlen(str);
    size_t suffix_len = strlen(suffix);
    return len >= suffix_len && strcmp(str + (len - suffix_len), suffix) == 0;
}

static const char *type_name(int type)
{
    switch (type) {
    case STI_METRIC_COUNTER:
        return "counter";
    case STI_METRIC_GAUGE:
        return "gauge";
    default:
        return "histogram";
    }
}

/* Write HELP and TYPE, once for each family. */
static void family_begin(struct walk *walk, const char *name, const char *suffix, const char *help,
                         int type)
{
    if (walk->family != NULL && strcmp(walk->family, name) == 0) {
        return;
    }

    walk->family = name;
    if (help != NULL && help[0] != '\0') {
        (void)fprintf(walk->out, "# HELP %s%s ", name, suffix);
        for (; *help != '\0'; help++) {
            if (*help == '\\') {
                (void)fputs("\\\\", walk->out);
            } else if (*help == '\n') {
                (void)fputs("\\n", walk->out);
            } else {
                (void)fputc(*help, walk->out);
            }
        }
        (void)fputc('\n', walk->out);
    }

    (void)fprintf(walk->out, "# TYPE %s%s %s\n", name, suffix, type_name(type));
}

/* Write labels, which may contain text from a client. The format has no escape for an unsafe
 * character, so the value gets the text of its code. A backslash that would look like the start of
 * such a code gets one too: two names must not become the same series. */
static void put_labels(FILE *out, const char *at)
{
    for (const char *end = at + strlen(at); at < end;) {
        size_t len = 0;
        while (at[len] >= ' ' && at[len] <= '~' && at[len] != '\\') {
            len++;
        }

        if (len > 0) {
            (void)fwrite(at, 1, len, out);
        } else if (at[0] == '\\') {
            /* The labels are escaped already, so a backslash and its successor stay together. */
            len = at[1] == '\0' ? 1 : 2;
            bool like_code = at[1] == '\\' && (at[2] == 'u' || at[2] == 'x');
            (void)fprintf(out, "%.*s%s", (int)len, at, like_code ? "u005c" : "");
        } else {
            /* One character, or one byte if it is not valid UTF-8. */
            char shown[16];
            uint32_t point;
            len = sti_utf8_decode(at, (size_t)(end - at), &point);
            len = escape_text(shown, sizeof shown, at, len == 0 ? 1 : len);
            (void)fprintf(out, "%s%s", shown[0] == '\\' ? "\\" : "", shown);
        }
        at += len;
    }
}

/* Write the beginning of a line: name, suffix, labels and an optional `le`. */
static void line_begin(FILE *out, const char *name, const char *suffix, const char *labels,
                       const char *le)
{
    bool has_labels = labels != NULL && labels[0] != '\0';

    if (!has_labels && le == NULL) {
        (void)fprintf(out, "%s%s ", name, suffix);
        return;
    }

    (void)fprintf(out, "%s%s{", name, suffix);
    if (has_labels) {
        put_labels(out, labels);
    }
    if (le != NULL) {
        (void)fprintf(out, "%sle=\"%s\"", has_labels ? "," : "", le);
    }
    (void)fputs("} ", out);
}

static void visit_value(void *arg, int type, const char *name, const char *labels, const char *help,
                        double value)
{
    struct walk *walk = arg;

    /* By the convention of Prometheus, the name of a counter ends with _total. */
    const char *suffix = type == STI_METRIC_COUNTER && !ends_with(name, "_total") ? "_total" : "";

    family_begin(walk, name, suffix, help, type);
    line_begin(walk->out, name, suffix, labels, NULL);
    prom_put_number(walk->out, value);
    (void)fputc('\n', walk->out);
}

static void visit_histogram(void *arg, const char *name, const char *labels, const char *help,
                            const struct sti_histogram_totals *totals)
{
    struct walk *walk = arg;
    bool seconds = ends_with(name, "_seconds");
    uint64_t below = 0;

    family_begin(walk, name, "", help, STI_METRIC_HISTOGRAM);

    /* The buckets of Prometheus are cumulative; those of the kernel are not. */
    for (unsigned i = 0; i < STI_HISTOGRAM_BUCKETS; i++) {
        char le[40] = "+Inf";
        below += totals->buckets[i];

        /* Bucket i has the values below 2^i. Times are recorded in microseconds. */
        if (i + 1 < STI_HISTOGRAM_BUCKETS && seconds) {
            (void)snprintf(le, sizeof le, "%.9g", (double)(UINT64_C(1) << i) / 1e6);
        } else if (i + 1 < STI_HISTOGRAM_BUCKETS) {
            (void)snprintf(le, sizeof le, "%" PRIu64, (UINT64_C(1) << i) - 1);
        }

        line_begin(walk->out, name, "_bucket", labels, le);
        (void)fprintf(walk->out, "%" PRIu64 "\n", below);
    }

    line_begin(walk->out, name, "_sum", labels, NULL);
    prom_put_number(walk->out, (double)totals->sum / (seconds ? 1e6 : 1));
    (void)fputc('\n', walk->out);

    /* The count must equal the bucket +Inf, so it is taken from the same sum. */
    line_begin(walk->out, name, "_count", labels, NULL);
    (void)fprintf(walk->out, "%" PRIu64 "\n", below);
}

void prom_exposition(FILE *out, const struct sti_host *host)
{
    struct walk walk = {.out = out};

    (void)__fsetlocking(out, FSETLOCKING_BYCALLER); /* one thread writes */
    const struct sti_metrics_visitor visitor = {
        .struct_size = sizeof visitor, .value = visit_value, .histogram = visit_histogram};
    host->metrics_visit(host->ctx, &visitor, &walk);
    prom_process(out, host);
}
