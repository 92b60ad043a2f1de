/* host.h -- implements the services of struct sti_host.
 *
 * A node has one struct krn_services. Each instance gets its own table, whose ctx is the instance,
 * so that log lines, health conditions and listeners carry the instance's name.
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

enum { KRN_CONDITIONS_MAX = 256, KRN_LISTENERS_MAX = 64 };

struct krn_condition {
    const struct krn_instance *owner; /* NULL: the kernel */
    char name[64], detail[192];
    int level;
};

struct krn_listener {
    const struct krn_instance *owner;
    char address[128];
};

struct krn_services {
    struct krn_log *log;           /* borrowed */
    struct krn_executor *executor; /* owned by the node, as are the next five */
    struct krn_executor *urgent_executor;
    struct sti_strand urgent; /* the only work of urgent_executor */
    struct krn_metrics *metrics;
    struct krn_audit *audit;
    const struct krn_registry *_Atomic registry;
    struct sti_node node;
    struct datadir_identity *identity; /* of the data folder; NULL before the start */
    _Atomic int state;                 /* enum sti_node_state */
    struct krn_resources resources;

    pthread_mutex_t mu;
    struct krn_condition *conditions; /* an array of KRN_CONDITIONS_MAX */
    size_t condition_count;
    char open[512]; /* the listeners that krn_host_warn_open has named */
    struct krn_listener listeners[KRN_LISTENERS_MAX];
    size_t listener_count;
};

/* Initialize the mutexes and allocate the conditions. @return STI_OK, STI_E_NO_MEMORY */
int krn_services_init(struct krn_services *services, struct sti_err *err);
void krn_services_fini(struct krn_services *services);
/* Implements host->random. `ctx` is not used. */
void krn_host_random(void *ctx, void *buf, size_t len);
/* Implements host->health. `owner` is NULL for the kernel's own conditions. */
void krn_host_health(struct krn_services *s, const struct krn_instance *owner,
                     const char *condition, int level, const char *detail);
/* Fill the instance's table. */
void krn_host_fill(struct krn_services *services, struct krn_instance *instance);
/* Log one warning that names the listeners that lack authentication, and keep it as advice.
 * @thread main, when all instances have started */
void krn_host_warn_open(struct krn_services *s);
/* Forget the listeners, sockets and health conditions of an instance that has ended. */
void krn_host_forget(struct krn_services *services, struct krn_instance *instance);

#endif /* STREAMIT_KERNEL_SERVICES_HOST_H */
