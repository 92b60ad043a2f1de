/* test_stats.c -- changes between visits: growth, gauges, bounds, patterns. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "stats.h"

struct series {
    int type;
    const char *name, *labels;
    double value;
};

static struct series *series;
static struct sti_histogram_totals totals;

static void fake_visit(void *ctx, const struct sti_metrics_visitor *visitor, void *arg)
{
    (void)ctx;

    for (const struct series *s = series; s->name != NULL; s++) {
        if (s->type == STI_METRIC_HISTOGRAM) {
            visitor->histogram(arg, s->name, s->labels, "H.", &totals);
        } else {
            visitor->value(arg, s->type, s->name, s->labels, "V.", s->value);
        }
    }
}

static const struct sti_host host = {.struct_size = sizeof host, .metrics_visit = fake_visit};

/* The changes that a visit finds, as one text. */
static const char *told(struct logexport_stats *stats)
{
    static char out[4096];

    out[0] = '\0';
    logexport_stats_visit(stats, &host);

    for (size_t i = 0; i < stats->now.count; i++) {
        const struct logexport_stat *entry = &stats->now.entries[i];
        size_t used = strlen(out);
        if (entry->changed) {
            snprintf(out + used, sizeof out - used, "%s=%g ", entry->key, entry->change);
        }
    }
    return out;
}

static const char *const all[] = {"*"};

static void test_what_is_told(void **state)
{
    struct series now[] = {{STI_METRIC_COUNTER, "c_total", "t=\"a\"", 5},
                           {STI_METRIC_COUNTER, "still_total", NULL, 0},
                           {STI_METRIC_GAUGE, "g", "", -3},
                           {STI_METRIC_GAUGE, "zero", NULL, 0},
                           {STI_METRIC_HISTOGRAM, "h_seconds", NULL, 0},
                           {0, NULL, NULL, 0}};
    struct logexport_stats stats = {.match = all, .match_count = 1, .series_max = 100};
    (void)state;

    series = now;
    totals = (struct sti_histogram_totals){.count = 2, .sum = 1500000};
    assert_string_equal(told(&stats),
                        "c_total{t=\"a\"}=5 g=-3 h_seconds_count=2 h_seconds_sum=1.5 ");

    now[0].value = 12;
    now[2].value = 0; /* that it fell to 0 is told once */
    totals.count = 3;
    assert_string_equal(told(&stats), "c_total{t=\"a\"}=7 g=0 h_seconds_count=1 ");
    assert_string_equal(told(&stats), "");

    now[0].value = 4; /* created again */
    assert_string_equal(told(&stats), "c_total{t=\"a\"}=4 ");
    logexport_stats_fini(&stats);
}

static void test_bounds(void **state)
{
    struct series now[] = {{STI_METRIC_COUNTER, "a_total", NULL, 1},
                           {STI_METRIC_COUNTER, "b_total", NULL, 1},
                           {STI_METRIC_COUNTER, "c_total", NULL, 1},
                           {0, NULL, NULL, 0}};
    struct logexport_stats stats = {.match = all, .match_count = 1, .series_max = 2};
    (void)state;

    series = now;
    assert_string_equal(told(&stats), "a_total=1 b_total=1 ");
    assert_int_equal(stats.left_out, 1);

    /* A series that is gone leaves its place to another one. */
    series = now + 1;
    assert_string_equal(told(&stats), "c_total=1 ");
    assert_int_equal(stats.left_out, 0);

    logexport_stats_fini(&stats);
}

static void test_match(void **state)
{
    static const char *const two[] = {"streamit_produce_*", "*_depth"};
    struct series now[] = {{STI_METRIC_COUNTER, "streamit_produce_x_total", NULL, 1},
                           {STI_METRIC_GAUGE, "queue_depth", NULL, 2},
                           {STI_METRIC_GAUGE, "queue_depth_max", NULL, 3},
                           {0, NULL, NULL, 0}};
    struct logexport_stats stats = {.match = two, .match_count = 2, .series_max = 100};
    (void)state;

    series = now;
    assert_string_equal(told(&stats), "streamit_produce_x_total=1 queue_depth=2 ");
    logexport_stats_fini(&stats);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_what_is_told),
        cmocka_unit_test(test_bounds),
        cmocka_unit_test(test_match),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
