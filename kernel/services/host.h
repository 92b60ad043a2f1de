/* host.h -- implements the services of struct sti_host.
 *
 * A node has one struct kernel_services. Each instance gets its own table, whose ctx is the
 * instance, so that log lines, health conditions and listeners carry the instance's name.
 *
 * Threads. Any thread may call any service. The mutex protects only health conditions and
 * listeners. It is never held during a callback: visits work on a copy.
 */
#ifndef STREAMIT_KERNEL_SERVICES_HOST_H
#define STREAMIT_KERNEL_SERVICES_HOST_H

#include <pthread.h>
#include <stdatomic.h>

#include "kernel/plugin/registry.h"
#include "kernel/services/audit.h"
#include "kernel/services/executor.h"
#include "kernel/services/log.h"
#include "kernel/services/metrics.h"
#include "kernel/services/resources.h"
#include "lib/datadir/identity.h"
#include "streamit/plugin.h"

enum { KERNEL_CONDITIONS_MAX = 256, KERNEL_LISTENERS_MAX = 64 };

struct kernel_condition {
    const struct kernel_instance *owner; /* NULL: the kernel */
    char name[64], detail[512];
    int level;
};

struct kernel_listener {
    const struct kernel_instance *owner;
    char address[128];
};

struct kernel_services {
    struct kernel_log *log;           /* borrowed */
    struct kernel_executor *executor; /* owned by the node, as are the next five */
    struct kernel_executor *urgent_executor;
    struct sti_strand urgent; /* the only work of urgent_executor */
    struct kernel_metrics *metrics;
    struct kernel_audit *audit;
    const struct kernel_registry *_Atomic registry;
    struct sti_node node;
    struct datadir_identity *identity; /* of the data folder; NULL before the start */
    _Atomic int state;                 /* enum sti_node_state */
    struct kernel_resources resources;

    pthread_mutex_t mu;
    struct kernel_condition *conditions; /* an array of KERNEL_CONDITIONS_MAX */
    size_t condition_count;
    char open[512]; /* the listeners that kernel_host_warn_open has named */
    struct kernel_listener listeners[KERNEL_LISTENERS_MAX];
    size_t listener_count;
};

/* Initialize the mutexes and allocate the conditions. */
void kernel_services_init(struct kernel_services *services);
void kernel_services_fini(struct kernel_services *services);
/* Implements host->random. `ctx` is not used. */
void kernel_host_random(void *ctx, void *buf, size_t len);
/* Implements host->health. `owner` is NULL for the kernel's own conditions. */
void kernel_host_health(struct kernel_services *s, const struct kernel_instance *owner,
                        const char *condition, int level, const char *detail);
/* Fill the instance's table. */
void kernel_host_fill(struct kernel_services *services, struct kernel_instance *instance);
/* Log one warning that names the listeners that lack authentication, and keep it as advice.
 * @thread main, when all instances have started */
void kernel_host_warn_open(struct kernel_services *s);
/* Forget the listeners, sockets and health conditions of an instance that has ended. */
void kernel_host_forget(struct kernel_services *services, struct kernel_instance *instance);

#endif /* STREAMIT_KERNEL_SERVICES_HOST_H */
