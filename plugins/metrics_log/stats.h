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

struct mlg_stat {
    char *key; /* name{labels} */
    double value, change;
    bool changed;
};

struct mlg_list {
    struct mlg_stat *rows;
    size_t count, capacity;
};

struct mlg_stats {
    const char *const *match; /* patterns of fnmatch(3): other metrics are skipped */
    size_t match_count, series_max;
    struct mlg_list now, before; /* `before` is sorted by key */
    uint64_t left_out;           /* series beyond series_max, or without memory */
};

/* Visit the metrics of the node. `now` is valid until the next visit. */
void mlg_stats_visit(struct mlg_stats *stats, const struct sti_host *host);
void mlg_stats_fini(struct mlg_stats *stats);

#endif /* STREAMIT_METRICS_LOG_STATS_H */
