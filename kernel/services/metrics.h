/* metrics.h -- the registry of metric values.
 *
 * Code looks up a metric once, by name and labels, keeps the pointer, and adds to it inline
 * (streamit/plugin.h). Each value is spread over shards, which are summed when an exporter visits.
 * Nothing is removed before the registry is freed, so a visit needs no lock.
 *
 * The registry holds at most `values_max` values. Beyond that, or for a name that is invalid in
 * Prometheus or exists with another type, a lookup returns NULL and counts the refusal.
 */
#ifndef STREAMIT_KERNEL_SERVICES_METRICS_H
#define STREAMIT_KERNEL_SERVICES_METRICS_H

#include "kernel/plugin/registry.h"
#include "streamit/plugin.h"

struct krn_metrics;

/* Create a registry. @return NULL: out of memory */
struct krn_metrics *krn_metrics_new(size_t values_max);
void krn_metrics_free(struct krn_metrics *metrics);

/* These implement host->metric and host->histogram. Any thread. */
struct sti_metric *krn_metrics_value(struct krn_metrics *metrics, int type, const char *name,
                                     const char *labels, const char *help);
struct sti_histogram *krn_metrics_histogram(struct krn_metrics *metrics, const char *name,
                                            const char *labels, const char *help);
/* Note that an instance has looked up a gauge. */
void krn_metrics_own(struct krn_metrics *metrics, struct sti_metric *gauge,
                     const struct krn_instance *owner);
/* Hide the gauges that only a dropped instance has used. Their last values could raise alerts. */
void krn_metrics_disown(struct krn_metrics *metrics, const struct krn_instance *owner);
/* These implement host->collector_add and host->collector_remove. */
void krn_metrics_collector_add(struct krn_metrics *metrics, struct sti_collector *collector,
                               const struct krn_instance *owner);
void krn_metrics_collector_remove(struct krn_metrics *metrics, struct sti_collector *collector);
/* Run the collectors, then visit the families in the order of their creation. No lock is held
 * during a callback. */
void krn_metrics_visit(struct krn_metrics *metrics, const struct sti_metrics_visitor *visitor,
                       void *arg);
/* The value of a counter or gauge: the sum over its shards. */
uint64_t krn_metrics_sum(const struct sti_metric *metric);

/* The totals of a histogram: the sums over its shards. */
void krn_metrics_totals(const struct sti_histogram *histogram, struct sti_histogram_totals *out);

size_t krn_metrics_count(struct krn_metrics *metrics);
uint64_t krn_metrics_refused(struct krn_metrics *metrics);
/* The bytes that the values take, without names and labels. */
size_t krn_metrics_bytes(struct krn_metrics *metrics);

#endif /* STREAMIT_KERNEL_SERVICES_METRICS_H */
