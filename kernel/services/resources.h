/* resources.h -- reports the resources that plugins share among clients: how much is used, and who
 * holds most. Each report measures them again, and no state is kept for a client.
 *
 * Threads. Any thread may call any function. The mutex is held while a resource is measured, but
 * not while a visitor runs.
 */
#ifndef STREAMIT_KERNEL_SERVICES_RESOURCES_H
#define STREAMIT_KERNEL_SERVICES_RESOURCES_H

#include <pthread.h>

#include "kernel/plugin/registry.h"
#include "lib/datadir/system_limits.h"
#include "streamit/plugin.h"

struct krn_resources {
    pthread_mutex_t mu;
    struct sti_meter *first; /* in the order of their addition. @locks mu */
};

/* These implement host->resource_add and host->resource_remove. */
void krn_resources_add(struct krn_resources *all, struct sti_meter *resource,
                       const struct krn_instance *owner);
void krn_resources_remove(struct krn_resources *all, struct sti_meter *resource);

/* Visit the metric families streamit_resource_*. `visitor->value` must be set. */
void krn_resources_visit_metrics(struct krn_resources *all,
                                 const struct sti_metrics_visitor *visitor, void *arg);

/* Visit one condition for each resource that a client holds or that is nearly used. No level is
 * above STI_HEALTH_OK, so that pages without authentication never show a client's name. */
void krn_resources_visit_health(struct krn_resources *all, system_limits_visit *visit, void *arg);

#endif /* STREAMIT_KERNEL_SERVICES_RESOURCES_H */
