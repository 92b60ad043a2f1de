/* resources.h -- reports the resources that plugins share among clients: how much is used, and who
 * holds most. Each report measures them again, and no state is kept for a client. It also
 * remembers how often each limit has acted, and on which client last.
 *
 * Threads. Any thread may call any function. `mu` is held while a resource is measured, but
 * not while a visitor runs.
 */
#ifndef STREAMIT_KERNEL_SERVICES_RESOURCES_H
#define STREAMIT_KERNEL_SERVICES_RESOURCES_H

#include <pthread.h>

#include "kernel/plugin/registry.h"
#include "lib/datadir/system_limits.h"
#include "streamit/plugin.h"

enum { KERNEL_LIMITS_MAX = 128, KERNEL_CLIENT_SIZE = 128 };

/* A limit that has acted. The successor of an instance continues it. Times are monotonic. */
struct kernel_limit {
    const char *instance; /* lives as long as the node */
    char option[160];
    char client[KERNEL_CLIENT_SIZE], logged_client[KERNEL_CLIENT_SIZE]; /* the last ones */
    uint64_t count, acted_us, logged_us;
};

struct kernel_resources {
    pthread_mutex_t mu;
    struct sti_meter *first;   /* in the order of their addition. @locks mu */
    pthread_mutex_t limits_mu; /* a leaf lock for the fields below */
    size_t limit_count;
    struct kernel_limit limits[KERNEL_LIMITS_MAX]; /* further ones are only logged */
};

/* These implement host->resource_add and host->resource_remove. */
void kernel_resources_add(struct kernel_resources *all, struct sti_meter *resource,
                          const struct kernel_instance *owner);
void kernel_resources_remove(struct kernel_resources *all, struct sti_meter *resource);

/* Count a call of host->limit_reached.
 * @return true if it is to be logged: once a minute for each limit, or after a second if the client
 * is another one */
bool kernel_resources_limit_reached(struct kernel_resources *all, const char *instance,
                                    const char *option, const char *client, uint64_t now_us);

/* Visit streamit_resource_* and streamit_limit_reached_total. `visitor->value` must be set. */
void kernel_resources_visit_metrics(struct kernel_resources *all,
                                    const struct sti_metrics_visitor *visitor, void *arg);

/* Visit one condition for each resource that a client holds or that is nearly used, and for each
 * limit that has acted in the last five minutes. No level is above STI_HEALTH_OK, so that pages
 * without authentication never show a client's name. */
void kernel_resources_visit_health(struct kernel_resources *all, uint64_t now_us,
                                   system_limits_visit *visit, void *arg);

#endif /* STREAMIT_KERNEL_SERVICES_RESOURCES_H */
