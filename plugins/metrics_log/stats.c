/* stats.c -- visits the metrics, and compares them with the previous visit. */
#include "stats.h"

#include <fnmatch.h>
#include <math.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

static void list_clear(struct mlg_list *list)
{
    for (size_t i = 0; i < list->count; i++) {
        free(list->rows[i].key);
    }
    list->count = 0;
}

void mlg_figures_fini(struct mlg_figures *figures)
{
    list_clear(&figures->now);
    list_clear(&figures->before);
    free(figures->now.rows);
    free(figures->before.rows);
}

static int by_key(const void *a, const void *b)
{
    return strcmp(((const struct mlg_figure *)a)->key, ((const struct mlg_figure *)b)->key);
}

static bool list_grow(struct mlg_list *list)
{
    size_t capacity = list->capacity == 0 ? 256 : list->capacity * 2;
    struct mlg_figure *rows = realloc(list->rows, capacity * sizeof *rows);
    if (rows != NULL) {
        list->rows = rows;
        list->capacity = capacity;
    }
    return rows != NULL;
}

static void compare(const struct mlg_list *before, struct mlg_figure *figure, bool grows)
{
    const struct mlg_figure *old =
        before->count == 0 ? NULL
                           : bsearch(figure, before->rows, before->count, sizeof *figure, by_key);
    double was = old == NULL ? 0 : old->value;
    figure->change = grows && figure->value >= was ? figure->value - was : figure->value;
    figure->changed =
        fpclassify(figure->change) != FP_ZERO || (!grows && fpclassify(was) != FP_ZERO);
}

static void add(struct mlg_figures *figures, bool grows, const char *name, const char *suffix,
                const char *labels, double value)
{
    struct mlg_list *list = &figures->now;
    struct mlg_figure figure = {.value = value};
    bool wanted = false, some = labels != NULL && labels[0] != '\0';
    for (size_t i = 0; i < figures->match_count && !wanted; i++) {
        wanted = fnmatch(figures->match[i], name, 0) == 0;
    }
    if (!wanted) {
        return;
    }
    if (list->count == figures->series_max || (list->count == list->capacity && !list_grow(list)) ||
        asprintf(&figure.key, "%s%s%s%s%s", name, suffix, some ? "{" : "", some ? labels : "",
                 some ? "}" : "") < 0) {
        figures->left_out++;
        return;
    }
    compare(&figures->before, &figure, grows);
    list->rows[list->count++] = figure;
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

void mlg_figures_visit(struct mlg_figures *figures, const struct sti_host *host)
{
    const struct sti_metrics_visitor visitor = {
        .struct_size = sizeof visitor, .value = visit_value, .histogram = visit_histogram};
    struct mlg_list spare = figures->before;
    figures->before = figures->now;
    figures->now = spare;
    figures->left_out = 0;
    if (figures->before.count > 0) {
        qsort(figures->before.rows, figures->before.count, sizeof *figures->before.rows, by_key);
    }
    host->metrics_visit(host->ctx, &visitor, figures);
    list_clear(&figures->before);
}
