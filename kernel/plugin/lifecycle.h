/* lifecycle.h -- starts and stops the instances in the order of their requirements.
 *
 * An instance comes after every instance that provides an interface it needs, and otherwise in the
 * order of the registry. All are created, then all are started. Draining, stopping and destroying
 * go in reverse order. A failed create or start undoes the steps before it. If an instance of an
 * optional plugin fails, it is marked FAILED and skipped.
 *
 * Deadline. krn_lifecycle_stop has one deadline for everything, and uses up to three quarters of it
 * for draining. When it has passed, a watchdog thread calls `missed`: a plugin is stuck, nothing
 * may be unmapped, and the process must end. The same applies if a stop returns an error.
 *
 * Errors name the instance and its file. A missing requirement or a cycle is STI_E_PLUGIN_REFUSED.
 * A failed create is STI_E_CONFIG or STI_E_NO_MEMORY. A failed start or stop returns the plugin's
 * error. Main thread.
 */
#ifndef STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H
#define STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H

#include <apr_pools.h>

#include "kernel/plugin/registry.h"

struct krn_log;

struct krn_lifecycle {
    struct krn_registry *registry;
    struct krn_instance **order; /* registry->count, providers first */
    struct krn_log *log;
    void (*missed)(void *arg, const char *instance, const char *phase); /* runs on the watchdog */
    void *missed_arg;
};

/* Check requirements and find the order. */
int krn_lifecycle_init(struct krn_lifecycle *life, apr_pool_t *pool, struct krn_registry *registry,
                       struct krn_log *log, struct sti_err *err);
int krn_lifecycle_create(struct krn_lifecycle *life, struct sti_err *err);
int krn_lifecycle_start(struct krn_lifecycle *life, struct sti_err *err);
/* Stop and destroy the instances after a failed start. One that does not stop is logged and kept.
 */
void krn_lifecycle_unwind(struct krn_lifecycle *life);
/* Drain and stop the started instances.
 * @return STI_OK, or the first error of a stop. After an error the caller must not destroy, unmap
 * or free anything, and must end the process. */
int krn_lifecycle_stop(struct krn_lifecycle *life, uint32_t deadline_ms, struct sti_err *err);
/* Destroy the instances that were created and are not running. */
void krn_lifecycle_destroy(struct krn_lifecycle *life);

#endif /* STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H */
