/* lifecycle.h -- starts and stops the instances in the order of their requirements.
 *
 * An instance comes after every instance that provides an interface it needs, and otherwise in the
 * order of the registry. All are created, then all are started. Draining, stopping and destroying
 * go in reverse order. A reload creates and starts only its new instances. If an instance of an
 * optional plugin fails, it is marked FAILED and skipped.
 *
 * Deadline. kernel_lifecycle_stop has one deadline for everything, and uses up to three quarters of
 * it for the handover and for draining. It starts again whenever the broker makes progress
 * (lib/base/shutdown.h), and a pause of the process extends it. When it has passed, a watchdog
 * thread calls `missed`: a plugin is stuck, nothing may be unmapped, and the process must end. The
 * same applies if a stop returns an error.
 *
 * Errors name the instance and its file. A missing requirement or a cycle is STI_E_PLUGIN_REFUSED.
 * A failed create is STI_E_CONFIG or STI_E_NO_MEMORY. A failed start or stop returns the plugin's
 * error. Main thread.
 */
#ifndef STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H
#define STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H

#include <apr_pools.h>

#include "kernel/plugin/registry.h"

struct kernel_log;

struct kernel_lifecycle {
    struct kernel_registry *registry;
    struct kernel_instance **order; /* registry->count, providers first */
    struct kernel_log *log;
    void (*missed)(void *arg, const char *instance, const char *phase); /* runs on the watchdog */
    void *missed_arg;
};

/* The id of an interface that `who` needs and `provider` provides, or NULL. */
const char *kernel_lifecycle_needs(const struct kernel_instance *who,
                                   const struct kernel_instance *provider);
/* Check the requirements of `registry`, and put it into `life` with its order. */
[[nodiscard]] int kernel_lifecycle_order(struct kernel_lifecycle *life, apr_pool_t *pool,
                                         struct kernel_registry *registry, struct sti_err *err);
/* Create the instances that are only loaded. A failure destroys them again. */
[[nodiscard]] int kernel_lifecycle_create(struct kernel_lifecycle *life, struct sti_err *err);
/* Start the instances that are created. After a failure, the earlier ones still run. */
[[nodiscard]] int kernel_lifecycle_start(struct kernel_lifecycle *life, struct sti_err *err);
/* Stop and destroy the instances after a failed start. One that does not stop is logged and kept.
 */
void kernel_lifecycle_unwind(struct kernel_lifecycle *life);
/* Drain and stop the started instances.
 * @return STI_OK, or the first error of a stop. After an error the caller must not destroy, unmap
 * or free anything, and must end the process. */
[[nodiscard]] int kernel_lifecycle_stop(struct kernel_lifecycle *life, uint32_t deadline_ms,
                                        struct sti_err *err);
/* Drain, stop and destroy the instances of `list` while the node goes on. Each gets a thread, which
 * first waits until `is_used` is false. An instance that fails or misses the deadline is not
 * destroyed, and its thread may still run. */
void kernel_lifecycle_retire(struct kernel_lifecycle *life, const struct kernel_registry *list,
                             uint32_t deadline_ms,
                             bool (*is_used)(void *arg, const struct kernel_instance *item),
                             void *arg);
/* Destroy the instances that were created and are not running. */
void kernel_lifecycle_destroy(struct kernel_lifecycle *life);

#endif /* STREAMIT_KERNEL_PLUGIN_LIFECYCLE_H */
