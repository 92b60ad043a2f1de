/* registry.c -- finds the instances that provide an interface. */
#include "kernel/plugin/registry.h"

#include <string.h>

#include "kernel/plugin/calls.h"
#include "kernel/plugin/interfaces.h"

struct kernel_registry *kernel_registry_new(apr_pool_t *pool, size_t capacity)
{
    struct kernel_registry *registry = apr_pcalloc(pool, sizeof *registry);
    registry->items = apr_pcalloc(pool, (capacity + 1) * sizeof(struct kernel_instance *));
    return registry;
}

struct kernel_instance *kernel_registry_find(const struct kernel_registry *registry,
                                             const char *name)
{
    for (size_t i = 0; i < registry->count; i++) {
        if (strcmp(registry->items[i]->name, name) == 0) {
            return registry->items[i];
        }
    }
    return NULL;
}

const struct sti_iface *kernel_registry_provides(const struct kernel_instance *instance,
                                                 const char *iface)
{
    const struct sti_plugin *desc = instance->plugin.desc;
    for (size_t i = 0; desc != NULL && desc->provides != NULL && desc->provides[i] != NULL; i++) {
        if (strcmp(desc->provides[i]->id, iface) == 0) {
            return desc->provides[i];
        }
    }
    return NULL;
}

static bool is_serving(const struct kernel_instance *instance)
{
    return kernel_instance_state(instance) == KERNEL_STARTED;
}

struct sti_binding kernel_registry_binding(const struct kernel_instance *instance,
                                           const struct sti_iface *vtable)
{
    return (struct sti_binding){.vtable = vtable,
                                .self = instance->self,
                                .name = instance->name,
                                .generation = instance->generation};
}

/* Find the provider of an interface. *several is set if no name was given and there is more than
 * one. */
static const struct kernel_instance *find(const struct kernel_registry *registry, const char *iface,
                                          const char *name, const struct kernel_instance **several)
{
    const struct kernel_instance *found = NULL;

    *several = NULL;
    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        if (kernel_registry_provides(item, iface) == NULL) {
            continue;
        }

        bool name_matches = name == NULL || strcmp(item->name, name) == 0;
        if (!name_matches || kernel_instance_state(item) == KERNEL_FAILED) {
            continue;
        }

        if (found != NULL) {
            *several = item;
            return found;
        }
        found = item;
    }

    return found;
}

const struct sti_option *kernel_registry_chooser(const struct kernel_instance *who,
                                                 const char *iface)
{
    const struct sti_plugin *desc = who->plugin.desc;
    for (size_t i = 0; desc != NULL && desc->options != NULL && desc->options[i] != NULL; i++) {
        const struct sti_option *opt = desc->options[i];
        if (opt->type == STI_OPT_STRING && opt->iface != NULL && strcmp(opt->iface, iface) == 0) {
            return opt;
        }
    }
    return NULL;
}

int kernel_registry_refuse_several(const struct kernel_registry *registry,
                                   const struct kernel_instance *who, const char *iface, int status,
                                   struct sti_err *err)
{
    const struct kernel_instance *second;
    const struct kernel_instance *first = find(registry, iface, NULL, &second);
    const struct sti_option *opt = kernel_registry_chooser(who, iface);

    if (first == NULL || second == NULL) { /* one of them has failed meanwhile */
        return sti_err_set(err, status, "several instances provide %s", iface);
    }
    if (opt != NULL) {
        return sti_err_set(err, status,
                           "both '%s' and '%s' provide %s: set %s.%s to one of these names, or "
                           "remove the other instance",
                           first->name, second->name, iface, who->section, opt->key);
    }

    return sti_err_set(err, status, "both '%s' and '%s' provide %s: remove one of these instances",
                       first->name, second->name, iface);
}

static bool is_needed(const struct kernel_instance *who, const char *iface)
{
    const struct sti_requirement *const *need = who->plugin.desc->needs;
    for (; need != NULL && *need != NULL; need++) {
        if (strcmp((*need)->iface, iface) == 0) {
            return true;
        }
    }
    return false;
}

int kernel_registry_bind(const struct kernel_registry *registry, const struct kernel_instance *who,
                         const char *iface, const char *instance, uint16_t major,
                         uint16_t minor_min, struct sti_binding *out, struct sti_err *err)
{
    memset(out, 0, sizeof *out);
    int state = kernel_instance_state(who);
    if (state != KERNEL_STARTING && state != KERNEL_STARTED) {
        return sti_err_set(err, STI_E_PRECONDITION, "bind %s: not allowed before start", iface);
    }

    const struct kernel_instance *second;
    const struct kernel_instance *found = find(registry, iface, instance, &second);
    if (found == NULL) {
        if (instance == NULL) {
            return sti_err_set(err, STI_E_NOT_FOUND, "no instance provides %s", iface);
        }
        return sti_err_set(err, STI_E_NOT_FOUND, "no instance '%s' provides %s", instance, iface);
    }
    if (second != NULL) {
        return kernel_registry_refuse_several(registry, who, iface, STI_E_PRECONDITION, err);
    }

    if (kernel_interface_check_need(iface, major, minor_min, err) != STI_OK) {
        return STI_E_ABI_MISMATCH;
    }

    const struct sti_iface *vtable = kernel_registry_provides(found, iface);
    if (vtable->major != major || vtable->minor < minor_min) {
        return sti_err_set(err, STI_E_ABI_MISMATCH,
                           "'%s' provides %s %u.%u, expected %u.%u or later: rebuild the older of "
                           "the two",
                           found->name, iface, vtable->major, vtable->minor, major, minor_min);
    }
    if (!is_serving(found)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "'%s' is not started: list %s under needs of '%s'", found->name, iface,
                           who->name);
    }

    /* A reload finds the users of an instance by their requirements. A binding without one must be
     * recorded, or a reload could destroy the provider while it is in use. */
    bool is_builtin = who->plugin.path[0] == '\0';
    if (!is_builtin && !is_needed(who, iface)) {
        kernel_registry_find(registry, found->name)->bound_by = who;
    }

    /* This test comes after that record: either a retirement sees the record and waits, or we see
     * the retirement. */
    if (found->role == KERNEL_RETIRED) {
        return sti_err_set(err, STI_E_NOT_FOUND, "a reload has just dropped '%s'", found->name);
    }

    *out = kernel_registry_binding(found, vtable);
    return STI_OK;
}

/* True if host->each lists an instance. @param creating  the caller is inside its `create` */
static bool is_listed(const struct kernel_instance *item, bool creating)
{
    if (item->role == KERNEL_RETIRED) {
        return false;
    }
    if (creating) {
        return kernel_instance_state(item) != KERNEL_FAILED;
    }
    return is_serving(item);
}

void kernel_registry_each(const struct kernel_registry *registry, const struct kernel_instance *who,
                          const char *iface,
                          void (*visit)(void *arg, const struct sti_binding *binding), void *arg)
{
    bool creating = kernel_instance_state(who) == KERNEL_LOADED;

    /* A provider for which a requirement has given way starts later. It is created, so the broker
     * can have it check the settings of the topics in the configuration. */
    bool sees_created = kernel_instance_state(who) == KERNEL_STARTING && is_needed(who, iface);

    for (size_t i = 0; i < registry->count; i++) {
        struct kernel_instance *item = registry->items[i];
        const struct sti_iface *vtable = kernel_registry_provides(item, iface);
        if (vtable == NULL) {
            continue;
        }

        /* Count first: either a retirement sees this visit and waits, or we see the retirement. */
        item->visitors++;
        if (is_listed(item, creating) ||
            (sees_created && item != who && kernel_instance_state(item) == KERNEL_CREATED)) {
            struct sti_binding binding = kernel_registry_binding(item, vtable);
            if (creating) {
                binding.self = NULL; /* it may not have started, so it must not be called */
            }

            struct kernel_call call;
            kernel_call_begin(&call, item, iface);
            visit(arg, &binding);
            kernel_call_end(&call);
        }
        item->visitors--;
    }
}
