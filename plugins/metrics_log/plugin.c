/* plugin.c -- metrics_log: writes the metrics of the node to the log, at intervals.
 *
 * A timer visits the metrics and logs those that changed, LINE_METRICS per line. A stop writes the
 * last lines.
 *
 * Threads. `mu` guards what the timer's task and a stop share. It is not held while lines are
 * written. The task arms the timer again when it has ended, so only one runs at a time.
 */
#include <math.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "stats.h"
#include "streamit/engine.h"
#include "streamit/metrics.h"
#include "streamit/option_row.h"

enum { LINE_METRICS = 128, LINES_MAX = 16 /* fewer lines than the log's rate limit allows */ };

struct conf {
    int64_t interval_ms, series_max;
    struct sti_option_strings match;
};

struct exporter {
    const struct sti_host *host;
    const struct conf *conf;
    struct sti_metric *left_out, *lines;
    pthread_mutex_t mu;
    pthread_cond_t idle;
    bool stopping, busy; /* @locks mu */
    struct sti_timer timer;
    struct logexport_stats stats; /* used by the task, and by the stop when no task runs */
    uint64_t last_us;
};

/* ---- lines --------------------------------------------------------------------------------- */

/* True if the value is a whole number that a double represents exactly. */
static bool is_whole(double value)
{
    return fabs(value) <= 9007199254740992.0 && fabs(value - trunc(value)) <= 0;
}

static struct sti_field field_of(const struct logexport_stat *entry)
{
    struct sti_field field = {
        .key = entry->key, .type = STI_FIELD_DOUBLE, .value.d = entry->change};

    if (is_whole(entry->change)) {
        field.type = STI_FIELD_INT;
        field.value.i = (int64_t)entry->change;
    }
    return field;
}

/* Log one line with `count` metrics. */
static void line(struct exporter *exporter, const struct logexport_stat *const *list, size_t count,
                 uint64_t took_us, size_t part)
{
    const struct sti_host *host = exporter->host;
    struct sti_field own[LINE_METRICS + 2];
    const struct sti_field *fields[LINE_METRICS + 3];

    own[0] = (struct sti_field){
        .key = "interval_s", .type = STI_FIELD_DOUBLE, .value.d = (double)took_us / 1e6};
    own[1] = (struct sti_field){.key = "part", .type = STI_FIELD_UINT, .value.u = part};

    for (size_t i = 0; i < count; i++) {
        own[2 + i] = field_of(list[i]);
    }

    for (size_t i = 0; i < count + 2; i++) {
        fields[i] = &own[i];
    }

    fields[count + 2] = NULL;
    host->log(host->ctx, STI_LOG_INFO, "metrics", "metrics of the last interval", fields);
    sti_metric_add(exporter->lines, 1);
}

static void write_lines(struct exporter *exporter)
{
    struct logexport_stats *stats = &exporter->stats;
    const struct logexport_stat *list[LINE_METRICS];
    uint64_t now = sti_now_us(exporter->host), took = now - exporter->last_us;
    size_t count = 0, part = 0;

    exporter->last_us = now;
    logexport_stats_visit(stats, exporter->host);

    for (size_t i = 0; i < stats->now.count; i++) {
        const struct logexport_stat *entry = &stats->now.entries[i];
        if (entry->changed && part < LINES_MAX) {
            list[count++] = entry;
        }

        stats->left_out += entry->changed && part == LINES_MAX ? 1 : 0;
        if (count == LINE_METRICS || (count > 0 && i + 1 == stats->now.count)) {
            line(exporter, list, count, took, ++part);
            count = 0;
        }
    }

    sti_metric_add(exporter->left_out, stats->left_out);
}

static void run(struct sti_task *task)
{
    struct exporter *exporter = STI_CONTAINER_OF(task, struct exporter, timer.task);
    const struct sti_host *host = exporter->host;

    write_lines(exporter);

    pthread_mutex_lock(&exporter->mu);
    exporter->busy = false;

    if (!exporter->stopping) {
        exporter->busy = true;
        host->timer_arm(host->ctx, &exporter->timer,
                        sti_now_us(host) + (uint64_t)exporter->conf->interval_ms * 1000u);
    }

    pthread_cond_signal(&exporter->idle);
    pthread_mutex_unlock(&exporter->mu);
}

/* ---- the interface ------------------------------------------------------------------------- */

static int export_now(void *self, void (*write)(void *arg, const char *text, size_t len), void *arg,
                      struct sti_err *err)
{
    static const char *const all[] = {"*"};
    const struct exporter *exporter = self;
    struct logexport_stats stats = {.match = all, .match_count = 1, .series_max = SIZE_MAX};
    (void)err;

    logexport_stats_visit(&stats, exporter->host);
    for (size_t i = 0; i < stats.now.count; i++) {
        const struct logexport_stat *entry = &stats.now.entries[i];
        char number[40];
        int len = snprintf(number, sizeof number, is_whole(entry->value) ? " %.0f\n" : " %.17g\n",
                           entry->value);
        write(arg, entry->key, strlen(entry->key));
        write(arg, number, (size_t)len);
    }

    logexport_stats_fini(&stats);
    return STI_OK;
}

static const struct sti_metrics metrics = {.iface = {.struct_size = sizeof(struct sti_metrics),
                                                     .major = STI_METRICS_MAJOR,
                                                     .minor = STI_METRICS_MINOR,
                                                     .id = STI_METRICS_ID},
                                           .export_now = export_now};

/* ---- lifecycle ----------------------------------------------------------------------------- */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    const struct conf *options = conf;

    struct exporter *exporter = calloc(1, sizeof *exporter);
    if (exporter == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    exporter->host = host;
    exporter->conf = options;
    exporter->stats = (struct logexport_stats){.match = options->match.items,
                                               .match_count = options->match.count,
                                               .series_max = (size_t)options->series_max};
    exporter->timer.task.run = run;
    pthread_mutex_init(&exporter->mu, NULL);
    pthread_cond_init(&exporter->idle, NULL);
    *self = exporter;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct exporter *exporter = self;
    const struct sti_host *host = exporter->host;
    (void)err;

    exporter->left_out =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metrics_log_left_out_total", NULL,
                     "Values that were not written because there were more than series_max, or "
                     "more than 2048 changes at once.");
    exporter->lines =
        host->metric(host->ctx, STI_METRIC_COUNTER, "streamit_metrics_log_lines_total", NULL,
                     "Log lines with metrics, including lines that could not be written.");
    exporter->last_us = sti_now_us(host);
    exporter->busy = true;
    host->timer_arm(host->ctx, &exporter->timer,
                    exporter->last_us + (uint64_t)exporter->conf->interval_ms * 1000u);
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct exporter *exporter = self;
    const struct sti_host *host = exporter->host;
    (void)deadline_ms;
    (void)err;

    pthread_mutex_lock(&exporter->mu);
    exporter->stopping = true;

    if (host->timer_cancel(host->ctx, &exporter->timer)) {
        exporter->busy = false;
    }

    while (exporter->busy) {
        pthread_cond_wait(&exporter->idle, &exporter->mu);
    }
    pthread_mutex_unlock(&exporter->mu);

    write_lines(exporter);
    return STI_OK;
}

static void destroy(void *self)
{
    struct exporter *exporter = self;
    logexport_stats_fini(&exporter->stats);
    pthread_cond_destroy(&exporter->idle);
    pthread_mutex_destroy(&exporter->mu);
    free(exporter);
}

/* ---- descriptor ---------------------------------------------------------------------------- */

#define CONF struct conf
static const struct sti_option *const options[] = {
    STI_OPTION_INT(CONF, "interval_ms", interval_ms, "60000", 100, 86400000, "ms",
                   "How often metrics are written."),
    STI_OPTION_ROW(CONF, "match", match, STRINGS,
                   "Metrics to write: patterns with * and ?, as in a shell.",
                   .def = "[ \"streamit_*\" ]"),
    STI_OPTION_INT(CONF, "series_max", series_max, "10000", 1, 1000000, NULL,
                   "Limit on the series that are written. Others are counted in "
                   "streamit_metrics_log_left_out_total."),
    NULL};

static const struct sti_iface *const provides[] = {&metrics.iface, NULL};

static const struct sti_lifecycle life = {.struct_size = sizeof(struct sti_lifecycle),
                                          .create = create,
                                          .start = start,
                                          .stop = stop,
                                          .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 0,
    .flags = STI_PLUGIN_LIVE,
    .name = "metrics_log",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Writes metrics to the log at regular intervals.",
    .options = options,
    .conf_size = sizeof(struct conf),
    .provides = provides,
    .life = &life};
