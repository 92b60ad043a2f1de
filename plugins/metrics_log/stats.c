/* stats.c -- visits the metrics, and compares them with the previous visit. */
#include "stats.h"

#include <fnmatch.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "streamit/minmax.h"

static void list_clear(struct logexport_list *list)
{
    for (size_t i = 0; i < list->count; i++) {
        free(list->entries[i].key);
    }
    list->count = 0;
}

void logexport_stats_fini(struct logexport_stats *stats)
{
    list_clear(&stats->now);
    list_clear(&stats->before);
    free(stats->now.entries);
    free(stats->before.entries);
}

static int by_key(const void *a, const void *b)
{
    return strcmp(((const struct logexport_stat *)a)->key, ((const struct logexport_stat *)b)->key);
}

/* Make room for one more entry. @return false if out of memory */
static bool list_reserve(struct logexport_list *list)
{
    if (list->count < list->capacity) {
        return true;
    }

    size_t capacity = MAX(256, list->capacity * 2);
    struct logexport_stat *entries = realloc(list->entries, capacity * sizeof *entries);
    if (entries == NULL) {
        return false;
    }

    list->entries = entries;
    list->capacity = capacity;
    return true;
}

static void compare(const struct logexport_list *before, struct logexport_stat *entry, bool grows)
{
    const struct logexport_stat *old = NULL;
    if (before->count > 0) { /* bsearch must not get NULL */
        old = bsearch(entry, before->entries, before->count, sizeof *entry, by_key);
    }
    double was = old == NULL ? 0 : old->value;

    /* A counter that has shrunk was created again. A gauge that falls to 0 is reported once. */
    entry->change = grows && entry->value >= was ? entry->value - was : entry->value;
    entry->changed = fpclassify(entry->change) != FP_ZERO || (!grows && fpclassify(was) != FP_ZERO);
}

static void add(struct logexport_stats *stats, bool grows, const char *name, const char *suffix,
                const char *labels, double value)
{
    struct logexport_list *list = &stats->now;
    struct logexport_stat entry = {.value = value};
    bool wanted = false;
    for (size_t i = 0; i < stats->match_count && !wanted; i++) {
        wanted = fnmatch(stats->match[i], name, 0) == 0;
    }

    if (!wanted) {
        return;
    }

    if (list->count == stats->series_max || !list_reserve(list)) {
        stats->left_out++;
        return;
    }

    int key_len;
    if (labels != NULL && labels[0] != '\0') {
        key_len = asprintf(&entry.key, "%s%s{%s}", name, suffix, labels);
    } else {
        key_len = asprintf(&entry.key, "%s%s", name, suffix);
    }
    if (key_len < 0) {
        stats->left_out++;
        return;
    }
    compare(&stats->before, &entry, grows);

    list->entries[list->count++] = entry;
}

static void visit_value(void *arg, int type, const char *name, const char *labels, const char *help,
                        double value)
{
    (void)help;
    add(arg, type == STI_METRIC_COUNTER, name, "", labels, value);
}

static void visit_histogram(void *arg, const char *name, const char *labels, const char *help,
                            const struct sti_histogram_totals *totals)
{
    size_t len = strlen(name);
    bool seconds = len > 8 && strcmp(name + (len - 8), "_seconds") == 0;
    (void)help;
    add(arg, true, name, "_count", labels, (double)totals->count);
    add(arg, true, name, "_sum", labels, (double)totals->sum / (seconds ? 1e6 : 1));
}

void logexport_stats_visit(struct logexport_stats *stats, const struct sti_host *host)
{
    const struct sti_metrics_visitor visitor = {
        .struct_size = sizeof visitor, .value = visit_value, .histogram = visit_histogram};
    struct logexport_list spare = stats->before;

    stats->before = stats->now;
    stats->now = spare;
    stats->left_out = 0;

    if (stats->before.count > 0) {
        qsort(stats->before.entries, stats->before.count, sizeof *stats->before.entries, by_key);
    }

    host->metrics_visit(host->ctx, &visitor, stats);
    list_clear(&stats->before);
}
