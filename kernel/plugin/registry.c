/* registry.c -- finds the instances that provide an interface. */
#include "kernel/plugin/registry.h"

#include <string.h>

#include "kernel/plugin/interfaces.h"

struct krn_registry *krn_registry_new(apr_pool_t *pool, size_t capacity)
{
    struct krn_registry *registry = apr_pcalloc(pool, sizeof *registry);
    registry->items = apr_pcalloc(pool, (capacity + 1) * sizeof(struct krn_instance *));
    return registry;
}

struct krn_instance *krn_registry_find(const struct krn_registry *registry, const char *name)
{
    for (size_t i = 0; i < registry->count; i++) {
        if (strcmp(registry->items[i]->name, name) == 0) {
            return registry->items[i];
        }
    }
    return NULL;
}

const struct sti_iface *krn_registry_provides(const struct krn_instance *instance,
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

static bool is_serving(const struct krn_instance *instance)
{
    return krn_instance_state(instance) == KRN_STARTED;
}

struct sti_binding krn_registry_binding(const struct krn_instance *instance,
                                        const struct sti_iface *vtable)
{
    return (struct sti_binding){.vtable = vtable,
                                .self = instance->self,
                                .name = instance->name,
                                .generation = instance->generation};
}

/* Find the provider of an interface. *several is set if no name was given and there is more than
 * one. */
static const struct krn_instance *find(const struct krn_registry *registry, const char *iface,
                                       const char *name, const struct krn_instance **several)
{
    const struct krn_instance *found = NULL;
    *several = NULL;
    for (size_t i = 0; i < registry->count; i++) {
        const struct krn_instance *item = registry->items[i];
        if (krn_registry_provides(item, iface) == NULL ||
            (name != NULL && strcmp(item->name, name) != 0) ||
            krn_instance_state(item) == KRN_FAILED) {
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

const struct sti_option *krn_registry_chooser(const struct krn_instance *who, const char *iface)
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

int krn_registry_refuse_several(const struct krn_registry *registry, const struct krn_instance *who,
                                const char *iface, int status, struct sti_err *err)
{
    const struct krn_instance *second, *first = find(registry, iface, NULL, &second);
    const struct sti_option *opt = krn_registry_chooser(who, iface);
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

static bool is_needed(const struct krn_instance *who, const char *iface)
{
    const struct sti_requirement *const *need = who->plugin.desc->needs;
    while (need != NULL && *need != NULL && strcmp((*need)->iface, iface) != 0) {
        need++;
    }
    return need != NULL && *need != NULL;
}

int krn_registry_bind(const struct krn_registry *registry, const struct krn_instance *who,
                      const char *iface, const char *instance, uint16_t major, uint16_t minor_min,
                      struct sti_binding *out, struct sti_err *err)
{
    memset(out, 0, sizeof *out);
    int state = krn_instance_state(who);
    if (state != KRN_STARTING && state != KRN_STARTED) {
        return sti_err_set(err, STI_E_PRECONDITION, "bind %s: not allowed before start", iface);
    }
    const struct krn_instance *second;
    const struct krn_instance *found = find(registry, iface, instance, &second);
    if (found == NULL) {
        return sti_err_set(err, STI_E_NOT_FOUND, "no instance%s%s%s provides %s",
                           instance == NULL ? "" : " '", instance == NULL ? "" : instance,
                           instance == NULL ? "" : "'", iface);
    }
    if (second != NULL) {
        return krn_registry_refuse_several(registry, who, iface, STI_E_PRECONDITION, err);
    }
    if (krn_interface_check_need(iface, major, minor_min, err) != STI_OK) {
        return STI_E_ABI_MISMATCH;
    }
    const struct sti_iface *vtable = krn_registry_provides(found, iface);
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
    if (who->plugin.path[0] != '\0' && !is_needed(who, iface)) {
        krn_registry_find(registry, found->name)->bound_by = who;
    }
    if (found->role == KRN_RETIRED) { /* last, so that a retirement either waits or is seen */
        return sti_err_set(err, STI_E_NOT_FOUND, "a reload has just dropped '%s'", found->name);
    }
    *out = krn_registry_binding(found, vtable);
    return STI_OK;
}

void krn_registry_each(const struct krn_registry *registry, const struct krn_instance *who,
                       const char *iface,
                       void (*visit)(void *arg, const struct sti_binding *binding), void *arg)
{
    bool creating = krn_instance_state(who) == KRN_LOADED;
    for (size_t i = 0; i < registry->count; i++) {
        struct krn_instance *item = registry->items[i];
        const struct sti_iface *vtable = krn_registry_provides(item, iface);
        if (vtable == NULL) {
            continue;
        }
        item->visitors++; /* first, so that a retirement either waits for this visit or is seen */
        if (item->role != KRN_RETIRED &&
            (creating ? krn_instance_state(item) != KRN_FAILED : is_serving(item))) {
            struct sti_binding binding = krn_registry_binding(item, vtable);
            binding.self = creating ? NULL : binding.self;
            visit(arg, &binding);
        }
        item->visitors--;
    }
}
