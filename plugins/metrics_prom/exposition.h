/* exposition.h -- the kernel's metrics, and a few of the process, as Prometheus text 0.0.4.
 *
 * Names are written as they were registered, with two exceptions. Counters end with _total; the
 * suffix is added if it is missing. Histograms whose name ends with _seconds are recorded in
 * microseconds and written in seconds. Buckets are cumulative. Bucket i of the kernel counts whole
 * numbers below 2^i, so its upper bound is 2^i - 1. For seconds it is 2^i / 10^6, because a time
 * recorded as n microseconds was less than n + 1.
 */
#ifndef PROM_EXPOSITION_H
#define PROM_EXPOSITION_H

#include "streamit/plugin.h"
#include "text.h"

/* Write every metric of the node. Any thread. */
void prom_exposition(FILE *out, const struct sti_host *host);

/* Write the metrics of this process, under the names that Prometheus clients use. Values that
 * cannot be read are left out. Any thread. */
void prom_process(FILE *out, const struct sti_host *host);

#endif /* PROM_EXPOSITION_H */
