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

struct kernel_metrics;

/* Create a registry. Never NULL. */
struct kernel_metrics *kernel_metrics_new(size_t values_max);
void kernel_metrics_free(struct kernel_metrics *metrics);

/* These implement host->metric and host->histogram. Any thread. */
struct sti_metric *kernel_metrics_value(struct kernel_metrics *metrics, int type, const char *name,
                                        const char *labels, const char *help);
struct sti_histogram *kernel_metrics_histogram(struct kernel_metrics *metrics, const char *name,
                                               const char *labels, const char *help);
/* Note that an instance has looked up a gauge. */
void kernel_metrics_own(struct kernel_metrics *metrics, struct sti_metric *gauge,
                        const struct kernel_instance *owner);
/* Hide the gauges that only a dropped instance has used. Their last values could raise alerts. */
void kernel_metrics_disown(struct kernel_metrics *metrics, const struct kernel_instance *owner);
/* These implement host->collector_add and host->collector_remove. */
void kernel_metrics_collector_add(struct kernel_metrics *metrics, struct sti_collector *collector,
                                  const struct kernel_instance *owner);
void kernel_metrics_collector_remove(struct kernel_metrics *metrics,
                                     struct sti_collector *collector);
/* Run the collectors, then visit the families in the order of their creation. No lock is held
 * during a callback. */
void kernel_metrics_visit(struct kernel_metrics *metrics, const struct sti_metrics_visitor *visitor,
                          void *arg);
/* The value of a counter or gauge: the sum over its shards. */
uint64_t kernel_metrics_sum(const struct sti_metric *metric);

/* The totals of a histogram: the sums over its shards. */
void kernel_metrics_totals(const struct sti_histogram *histogram, struct sti_histogram_totals *out);

size_t kernel_metrics_count(struct kernel_metrics *metrics);
uint64_t kernel_metrics_refused(struct kernel_metrics *metrics);
/* The bytes that the values take, without names and labels. */
size_t kernel_metrics_bytes(struct kernel_metrics *metrics);

#endif /* STREAMIT_KERNEL_SERVICES_METRICS_H */
