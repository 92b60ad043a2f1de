/* lifecycle.h -- starts and stops the instances in the order of their requirements.
 *
 * An instance comes after every instance that provides an interface it needs, and otherwise in the
 * order of the registry. All are created, then all are started. Draining, stopping and destroying
 * go in reverse order. A reload creates and starts only its new instances. If an instance of an
 * optional plugin fails, it is marked FAILED and skipped.
 *
 * Deadline. krn_lifecycle_stop has one deadline for everything, and uses up to three quarters of it
 * for the handover and for draining. It starts again whenever the broker makes progress
 * (lib/base/shutdown.h). When it has passed, a watchdog thread calls `missed`: a plugin is stuck, nothing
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

/* The id of an interface that `who` needs and `provider` provides, or NULL. */
const char *krn_lifecycle_needs(const struct krn_instance *who,
                                const struct krn_instance *provider);
/* Check the requirements of `registry`, and put it into `life` with its order. */
int krn_lifecycle_order(struct krn_lifecycle *life, apr_pool_t *pool, struct krn_registry *registry,
                        struct sti_err *err);
/* Create the instances that are only loaded. A failure destroys them again. */
int krn_lifecycle_create(struct krn_lifecycle *life, struct sti_err *err);
/* Start the instances that are created. After a failure, the earlier ones still run. */
int krn_lifecycle_start(struct krn_lifecycle *life, struct sti_err *err);
/* Stop and destroy the instances after a failed start. One that does not stop is logged and kept.
 */
void krn_lifecycle_unwind(struct krn_lifecycle *life);
/* Drain and stop the started instances.
 * @return STI_OK, or the first error of a stop. After an error the caller must not destroy, unmap
 * or free anything, and must end the process. */
int krn_lifecycle_stop(struct krn_lifecycle *life, uint32_t deadline_ms, struct sti_err *err);
/* Drain, stop and destroy the instances of `list` while the node goes on. Each gets a thread, which
 * first waits until `is_used` is false. An instance that fails or misses the deadline is not
 * destroyed, and its thread may still run. */
void krn_lifecycle_retire(struct krn_lifecycle *life, const struct krn_registry *list,
                          uint32_t deadline_ms,
                          bool (*is_used)(void *arg, const struct krn_instance *item), void *arg);
/* Destroy the instances that were created and are not running. */
void krn_lifecycle_destroy(struct krn_lifecycle *life);

#endif /* STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H */
