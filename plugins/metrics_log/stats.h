/* stats.h -- the values of all metrics, and what changed since the visit before.
 *
 * The change of a counter is its increase. If it is smaller than before, its series was created
 * again, and the change is its whole value. The change of a gauge is its value; a gauge that stays
 * 0 counts as unchanged. A histogram becomes two counters, `_count` and `_sum`. Histograms whose
 * name ends with _seconds are recorded in microseconds and reported in seconds.
 *
 * Threads. One visit at a time.
 */
#ifndef STREAMIT_METRICS_LOG_STATS_H
#define STREAMIT_METRICS_LOG_STATS_H

#include "streamit/plugin.h"

struct logexport_stat {
    char *key; /* name{labels} */
    double value, change;
    bool changed;
};

struct logexport_list {
    struct logexport_stat *entries;
    size_t count, capacity;
};

struct logexport_stats {
    const char *const *match; /* patterns of fnmatch(3): other metrics are skipped */
    size_t match_count, series_max;
    struct logexport_list now, before; /* `before` is sorted by key */
    uint64_t left_out;                 /* series beyond series_max */
};

/* Visit the metrics of the node. `now` is valid until the next visit. */
void logexport_stats_visit(struct logexport_stats *stats, const struct sti_host *host);
void logexport_stats_fini(struct logexport_stats *stats);

#endif /* STREAMIT_METRICS_LOG_STATS_H */
