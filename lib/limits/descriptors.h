/* descriptors.h -- divides the file descriptors of the process between connections and segments.
 *
 *     3/4   client connections
 *     1/16  open segments
 *     1/16  segments that slow readers keep open
 *     1/8   everything else
 *
 * Open segments borrow what connections do not use, except for a margin for new ones. When
 * connections use up that margin, storage closes segments to restore it. Until then, listeners
 * count the borrowed descriptors as connections, so the process does not run out of descriptors.
 *
 * Plugins share no variables, so two gauges hold the counts. Any thread may call these functions.
 */
#ifndef STREAMIT_LIB_LIMITS_DESCRIPTORS_H
#define STREAMIT_LIB_LIMITS_DESCRIPTORS_H

#include "streamit/plugin.h"

struct descriptors {
    int64_t limit;                  /* RLIMIT_NOFILE at descriptors_init */
    struct sti_metric *connections; /* of all listeners that have a limit */
    struct sti_metric *segments;    /* descriptors of all storage instances that they can close */
};

/* Read the limit, and find the gauges. Their users add to them and subtract from them. */
void descriptors_init(struct descriptors *all, const struct sti_host *host);

/* The current value of a gauge; 0 for NULL. */
int64_t gauge_value(const struct sti_metric *gauge);

/* The connections that may be open once segments have returned what they have borrowed. */
int64_t descriptors_connections_max(const struct descriptors *all);
/* The descriptors that segments have borrowed from connections. */
int64_t descriptors_borrowed(const struct descriptors *all);
/* The descriptors that open segments may always use. Slow readers get as many. */
int64_t descriptors_segments_min(const struct descriptors *all);
/* The descriptors that open segments may use now. */
int64_t descriptors_segments_max(const struct descriptors *all);

#endif /* STREAMIT_LIB_LIMITS_DESCRIPTORS_H */
