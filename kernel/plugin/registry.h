/* registry.h -- the instances of a node, and the lookup of interfaces.
 *
 * Built-in plugins come first, then those of `plugins` in the order of the file. A registry does
 * not change once it is in use: a reload makes a new one. Registries and instances are freed only
 * with the node, so any thread may read them. States and roles change on the main thread, and on
 * the thread that retires an instance.
 *
 * An interface can be looked up while its instance is started or draining, by an instance that is
 * itself past `create`.
 */
#ifndef STREAMIT_KERNEL_PLUGIN_REGISTRY_H
#define STREAMIT_KERNEL_PLUGIN_REGISTRY_H

#include <apr_pools.h>
#include <stdatomic.h>

#include "kernel/plugin/loader.h"
#include "streamit/plugin.h"

struct kernel_services;
struct kernel_socket;

enum kernel_instance_state {
    KERNEL_LOADED = 0,
    KERNEL_CREATED = 1,
    KERNEL_STARTING = 2, /* inside start: may bind */
    KERNEL_STARTED = 3,
    KERNEL_STOPPED = 4,
    KERNEL_FAILED = 5, /* an optional one that could not be created or started */
    KERNEL_DESTROYED = 6
};

/* Only the collectors, resources, health conditions and listeners of current instances are
 * shown. */
enum kernel_role {
    KERNEL_CURRENT = 0,
    KERNEL_PLANNED = 1, /* a reload has made it, and has not switched yet */
    KERNEL_RETIRED = 2  /* a reload has dropped it */
};

struct kernel_instance {
    const char *name;    /* "storage_mmap"          */
    const char *section; /* "plugins.storage_mmap"  */
    struct kernel_plugin plugin;
    apr_pool_t *pool; /* lives from load to destroy */
    void *conf;       /* the options that it runs with; NULL if it has none */
    void *self;       /* returned by create */
    _Atomic int state;
    _Atomic int role;
    _Atomic unsigned visitors;             /* the visits of host->each that are in progress */
    const struct kernel_registry *planned; /* what it looks up while it is planned */
    /* NULL, or a loaded plugin that has bound it without a requirement. It then stays. */
    const struct kernel_instance *_Atomic bound_by;
    bool leaving; /* the present reload removes or replaces it */
    struct kernel_socket *sockets;
    uint64_t generation;
    struct sti_host host;
    struct kernel_services *services;
    struct kernel_executor *disk_executor; /* of a storage instance on a separate disk, or NULL */
};

struct kernel_registry {
    struct kernel_instance **items;
    size_t count;
};

static inline int kernel_instance_state(const struct kernel_instance *instance)
{
    return atomic_load_explicit(&instance->state, memory_order_acquire);
}

/* True if what an instance reports is shown. NULL stands for the kernel. */
static inline bool kernel_instance_is_shown(const struct kernel_instance *instance)
{
    return instance == NULL || instance->role == KERNEL_CURRENT;
}

static inline void kernel_instance_set(struct kernel_instance *instance, int state)
{
    atomic_store_explicit(&instance->state, state, memory_order_release);
}

/* Make an empty registry with room for `capacity` instances. */
struct kernel_registry *kernel_registry_new(apr_pool_t *pool, size_t capacity);
/* The instance with this name, or NULL. */
struct kernel_instance *kernel_registry_find(const struct kernel_registry *registry,
                                             const char *name);
/* The binding of one of an instance's vtables. */
struct sti_binding kernel_registry_binding(const struct kernel_instance *instance,
                                           const struct sti_iface *vtable);
/* The instance's vtable for an interface. @return NULL if it does not provide it */
const struct sti_iface *kernel_registry_provides(const struct kernel_instance *instance,
                                                 const char *iface);
/* The option of `who` that names an instance for an interface, or NULL. */
const struct sti_option *kernel_registry_chooser(const struct kernel_instance *who,
                                                 const char *iface);
/* Say that several instances provide an interface, and how `who` can choose one.
 * @return `status` */
int kernel_registry_refuse_several(const struct kernel_registry *registry,
                                   const struct kernel_instance *who, const char *iface, int status,
                                   struct sti_err *err);
/* Implements host->bind for the instance `who`. Any thread. */
[[nodiscard]] int kernel_registry_bind(const struct kernel_registry *registry,
                                       const struct kernel_instance *who, const char *iface,
                                       const char *instance, uint16_t major, uint16_t minor_min,
                                       struct sti_binding *out, struct sti_err *err);
/* Implements host->each for the instance `who`. Any thread. */
void kernel_registry_each(const struct kernel_registry *registry, const struct kernel_instance *who,
                          const char *iface,
                          void (*visit)(void *arg, const struct sti_binding *binding), void *arg);

#endif /* STREAMIT_KERNEL_PLUGIN_REGISTRY_H */
