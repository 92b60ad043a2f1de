/* descriptors.c -- the shares of the limit on open files. */
#include "lib/limits/descriptors.h"

#include <sys/resource.h>

#include "streamit/minmax.h"

enum { SEGMENTS_PART = 16, MARGIN_PART = 8 };

void descriptors_init(struct descriptors *all, const struct sti_host *host)
{
    struct rlimit files = {.rlim_cur = RLIM_INFINITY};

    (void)getrlimit(RLIMIT_NOFILE, &files);
    all->limit = (int64_t)MIN(files.rlim_cur, (rlim_t)INT32_MAX);
    all->connections =
        host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_client_connections", NULL,
                     "Open connections of all listeners that limit their number");
    all->segments = host->metric(host->ctx, STI_METRIC_GAUGE, "streamit_storage_descriptors", NULL,
                                 "File descriptors of the open segments of all storage instances");
}

int64_t gauge_value(const struct sti_metric *gauge)
{
    uint64_t sum = 0;
    for (size_t i = 0; gauge != NULL && i < STI_METRIC_SHARDS; i++) {
        sum += __atomic_load_n(&gauge->cells[i].value, __ATOMIC_RELAXED);
    }
    return (int64_t)sum;
}

int64_t descriptors_connections_max(const struct descriptors *all)
{
    return all->limit * 3 / 4;
}

int64_t descriptors_segments_min(const struct descriptors *all)
{
    return all->limit / SEGMENTS_PART;
}

int64_t descriptors_borrowed(const struct descriptors *all)
{
    int64_t borrowed = gauge_value(all->segments) - descriptors_segments_min(all);
    return MAX(borrowed, 0);
}

int64_t descriptors_segments_max(const struct descriptors *all)
{
    int64_t unused = descriptors_connections_max(all) - gauge_value(all->connections);
    return descriptors_segments_min(all) + MAX(unused - all->limit / MARGIN_PART, 0);
}
