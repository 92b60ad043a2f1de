/* plan.c -- decides for each instance whether a reload adds, removes, replaces or keeps it. */
#include "kernel/config/plan.h"

#include <limits.h>
#include <stdlib.h>
#include <string.h>

#include <apr_strings.h>

#include "kernel/config/hosts.h"
#include "kernel/config/option.h"
#include "kernel/plugin/interfaces.h"
#include "lib/base/reload.h"
#include "streamit/auth.h"
#include "streamit/http.h"
#include "streamit/metrics.h"
#include "streamit/protocol.h"
#include "streamit/transport.h"

/* Record that the option or instance at `path` changes only with a restart. */
static void needs_restart(struct kernel_plan *plan, struct kernel_change *change, const char *path,
                          const char *reason)
{
    APR_ARRAY_PUSH(plan->waiting, const char *) = path;

    /* An instance can have several reasons, and the operator should see all of them. */
    if (change->action == KERNEL_RESTART) {
        reason = apr_pstrcat(plan->scratch, change->reason, "; ", reason, NULL);
    }
    change->reason = reason;
    change->action = KERNEL_RESTART;
}

/* ---- what can change while the node runs ---------------------------------------------------- */

/* True for the interfaces that a listener serves on its port. An HTTP handler counts as a protocol. */
static bool is_protocol(const char *iface)
{
    return strcmp(iface, STI_PROTOCOL_ID) == 0 || strcmp(iface, STI_HTTP_ID) == 0;
}

/* The name of the protocol that a running instance is the listener of, or NULL. */
static const char *protocol_of(const struct kernel_instance *item)
{
    const struct sti_option *opt = kernel_registry_chooser(item, STI_PROTOCOL_ID);
    if (opt == NULL) {
        opt = kernel_registry_chooser(item, STI_HTTP_ID);
    }
    if (opt == NULL || kernel_registry_provides(item, STI_TRANSPORT_ID) == NULL) {
        return NULL;
    }

    const char *const *name = (const void *)((const char *)item->conf + opt->offset);
    return *name;
}

/* A running instance that may have bound `old`, and that takes no part in reloads; or NULL. */
static const struct kernel_instance *user_of(const struct kernel_registry *registry,
                                             const struct kernel_instance *old)
{
    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        const char *iface = kernel_lifecycle_needs(item, old);
        if (iface == NULL || kernel_registry_provides(item, RELOAD_ID) != NULL) {
            continue;
        }

        /* replace_listeners takes care of the others. */
        if (!is_protocol(iface) || protocol_of(item) == NULL) {
            return item;
        }
    }
    return old->bound_by;
}

/* Say why a plugin cannot take part in an action, or return NULL. */
static const char *plugin_obstacle(const struct kernel_plan *plan,
                                   const struct kernel_plugin *plugin, enum kernel_action action)
{
    static const char *const verbs[] = {
        [KERNEL_ADDED] = "add", [KERNEL_REMOVED] = "remove", [KERNEL_REPLACED] = "replace"};

    enum kernel_swap swap = action == KERNEL_REPLACED ? KERNEL_SWAP_ALL : KERNEL_SWAP_ADD_REMOVE;
    const char *iface = kernel_interface_below(plugin->desc, swap);
    if (iface != NULL) {
        return apr_psprintf(plan->scratch, "only a restart can %s an instance of %s", verbs[action],
                            iface);
    }

    /* Any plugin can start late, but it must declare that it can stop while the node runs. */
    if (action != KERNEL_ADDED && (plugin->desc->flags & STI_PLUGIN_LIVE) == 0) {
        return apr_psprintf(plan->scratch, "%s does not support being %sd while the node runs",
                            plugin->file, verbs[action]);
    }
    return NULL;
}

/* Say why an action needs a restart, or return NULL. */
static const char *obstacle(const struct kernel_plan *plan, const struct kernel_change *change,
                            enum kernel_action action)
{
    if (action != KERNEL_ADDED) {
        const struct kernel_instance *user = user_of(plan->node->registry, change->old);
        const char *reason = plugin_obstacle(plan, &change->old->plugin, action);
        if (reason != NULL) {
            return reason;
        }

        /* That user would keep calling the old instance after its destruction. */
        if (user != NULL && plan->replace == NULL) {
            return apr_psprintf(plan->scratch, "the instance %s may use it", user->name);
        }
    }

    if (change->plugin.desc != NULL) {
        return plugin_obstacle(plan, &change->plugin, action);
    }
    return NULL;
}

/* Plan an action, or a restart if the running node cannot take that action. */
static void propose(struct kernel_plan *plan, struct kernel_change *change,
                    enum kernel_action action, const char *reason)
{
    const char *refusal = obstacle(plan, change, action);
    if (refusal != NULL) {
        needs_restart(plan, change, change->section, refusal);
    } else {
        change->action = action;
        change->reason = reason;
    }
}

/* True if the new or the old plugin of a change provides an interface. */
static bool provides(const struct kernel_change *change, const char *iface)
{
    const struct kernel_instance loaded = {.plugin = change->plugin};
    return kernel_registry_provides(&loaded, iface) != NULL ||
           (change->old != NULL && kernel_registry_provides(change->old, iface) != NULL);
}

/* True if an instance would go on with a protocol that the reload drops. */
static bool outlives_protocol(const struct kernel_change *listener,
                              const struct kernel_change *protocol)
{
    if (listener->old == NULL || kernel_change_drops(listener) || !kernel_change_drops(protocol)) {
        return false;
    }

    const char *name = protocol_of(listener->old);
    return name != NULL && strcmp(name, protocol->name) == 0 &&
           kernel_instance_state(listener->old) == KERNEL_STARTED;
}

/* The connections of a listener hold the state of its protocol, so both change together. */
static void replace_listeners(struct kernel_plan *plan, struct kernel_change *protocol)
{
    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *listener = &plan->changes[i];
        if (!outlives_protocol(listener, protocol)) {
            continue;
        }

        if (listener->action == KERNEL_RESTART ||
            obstacle(plan, listener, KERNEL_REPLACED) != NULL) {
            needs_restart(plan, protocol, protocol->section,
                          apr_psprintf(plan->scratch, "only a restart can replace its listener %s",
                                       listener->name));
        }
    }

    for (size_t i = 0; i < plan->count; i++) {
        if (outlives_protocol(&plan->changes[i], protocol)) {
            propose(plan, &plan->changes[i], KERNEL_REPLACED,
                    apr_psprintf(plan->scratch, "its protocol %s has changed", protocol->name));
        }
    }
}

/* A file that adds authentication may also open a listener to the network. Without the first
 * change, the second one would expose the node. */
static void postpone_listeners(struct kernel_plan *plan)
{
    bool auth_waits = false;
    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];

        /* A plugin that was not loaded may be an auth plugin. Change 0 is the group `node`. */
        bool unknown = i > 0 && change->old == NULL && change->plugin.desc == NULL;
        if (change->action == KERNEL_RESTART && (unknown || provides(change, STI_AUTH_ID))) {
            auth_waits = true;
        }
    }

    for (size_t i = 0; auth_waits && i < plan->count; i++) {
        struct kernel_change *change = &plan->changes[i];
        bool swaps = change->action == KERNEL_ADDED || kernel_change_drops(change);
        bool serves = provides(change, STI_TRANSPORT_ID) || provides(change, STI_PROTOCOL_ID) ||
                      provides(change, STI_HTTP_ID) || provides(change, STI_METRICS_ID);
        if (swaps && serves) {
            needs_restart(plan, change, change->section,
                          "listeners do not change while authentication waits for a restart");
        }
    }
}

/* ---- options -------------------------------------------------------------------------------- */

static bool is_reloadable(const struct sti_option *opt, bool can_reload)
{
    return can_reload && (opt->flags & STI_OPT_RELOADABLE) != 0;
}

static const char *path_of(const struct kernel_plan *plan, const struct kernel_change *change,
                           const struct sti_option *opt)
{
    if ((opt->flags & STI_OPT_ROOT) != 0) {
        return opt->key;
    }
    return apr_pstrcat(plan->scratch, change->section, ".", opt->key, NULL);
}

/* The first changed option that the running instance cannot reload, or NULL. */
static const struct sti_option *fixed_change(const struct kernel_change *change)
{
    const struct sti_plugin *desc = change->old->plugin.desc;
    for (size_t i = 0; desc->options != NULL && desc->options[i] != NULL; i++) {
        const struct sti_option *opt = desc->options[i];
        if (!is_reloadable(opt, desc->life->reload != NULL) &&
            !kernel_option_equal(opt, change->old->conf, change->conf)) {
            return opt;
        }
    }
    return NULL;
}

/* Give the options that cannot be reloaded their running values, and note what has changed. */
static void merge(struct kernel_plan *plan, struct kernel_change *change,
                  const struct sti_option *const *table, const void *running, bool can_reload)
{
    for (; table != NULL && *table != NULL; table++) {
        const struct sti_option *opt = *table;
        bool equal = kernel_option_equal(opt, running, change->conf);
        if (!equal && is_reloadable(opt, can_reload)) {
            change->differs = true;
            continue;
        }

        /* Equal values are copied too: the new strings of `node` are in the scratch pool. */
        kernel_option_copy(opt, change->conf, running);
        if (!equal) {
            const char *path = path_of(plan, change, opt);
            needs_restart(plan, change, path,
                          apr_psprintf(plan->scratch, "%s changes only with a restart", path));
        }
    }

    if (change->differs && change->action == KERNEL_UNCHANGED) {
        change->action = KERNEL_RELOADED;
    }
}

/* Read the section of a running instance with the options of its present plugin. */
static int read_options(struct kernel_plan *plan, struct kernel_change *change, struct sti_err *err)
{
    const struct sti_plugin *desc = change->old->plugin.desc;

    /* Options that an instance has seen must stay valid until it is destroyed. */
    apr_pool_create(&change->pool, change->old->pool);
    int status = kernel_config_section(plan->config, change->pool, change->section, desc->options,
                                       desc->conf_size, &change->conf, err);
    if (status != STI_OK) {
        change->conf = NULL;
    }
    return status;
}

/* ---- instances ------------------------------------------------------------------------------ */

static struct kernel_change *change_add(struct kernel_plan *plan, const char *name,
                                        const char *section)
{
    struct kernel_change *change = &plan->changes[plan->count++];
    *change = (struct kernel_change){.name = name, .section = section, .reason = ""};
    change->old = kernel_registry_find(plan->node->registry, name);
    return change;
}

/* Plan an instance whose plugin file has not changed. */
static int compare_options(struct kernel_plan *plan, struct kernel_change *change,
                           struct sti_err *err)
{
    int status = read_options(plan, change, err);
    if (status != STI_OK) {
        return status;
    }

    /* An option that cannot be reloaded still changes if a new instance can take over. Otherwise
     * merge() reports it later. */
    const struct sti_option *opt = fixed_change(change);
    if (plan->replace != NULL && strcmp(plan->replace, change->name) == 0) {
        propose(plan, change, KERNEL_REPLACED, "");
    } else if (opt != NULL && obstacle(plan, change, KERNEL_REPLACED) == NULL) {
        propose(plan, change, KERNEL_REPLACED,
                apr_psprintf(plan->scratch, "%s has changed", path_of(plan, change, opt)));
    } else if (kernel_instance_state(change->old) == KERNEL_FAILED) {
        change->reason = "it is optional and has failed to start; a restart tries again";
    }
    return STI_OK;
}

/* Plan an instance whose file is not the one that it runs with. */
static int compare_plugins(struct kernel_plan *plan, struct kernel_change *change, const char *file,
                           const char *path, struct sti_err *err)
{
    struct kernel_node *node = plan->node;
    struct sti_err cause = {0};

    kernel_config_skip(plan->config, change->section); /* the new code may have other options */

    /* For a path that is still mapped, dlopen would return the old code. */
    if (kernel_loader_is_stale(node->mapped, path)) {
        char real[PATH_MAX];
        if (change->old != NULL && realpath(path, real) != NULL &&
            strcmp(real, change->old->plugin.path) == 0) {
            change->may_stay = true; /* after an upgrade, the options still apply */
        }

        needs_restart(plan, change, apr_pstrcat(plan->scratch, change->section, ".file", NULL),
                      "its file has changed since it was loaded: new code needs a new file name, "
                      "or a restart");
        return STI_OK;
    }

    int status = kernel_loader_open(plan->scratch, node->plugin_dir, file, &change->plugin, &cause);
    kernel_loader_note(node->mapped, &change->plugin);

    if (status != STI_OK) {
        /* As in a start, a new optional plugin may fail to load. A replacement may not. */
        if (change->plugin.optional && change->old == NULL) {
            change->reason = apr_pstrcat(plan->scratch, "it is left out: ", cause.msg, NULL);
            return STI_OK;
        }
        return sti_err_set(err, status, "%s", cause.msg);
    }

    if (change->old == NULL) {
        propose(plan, change, KERNEL_ADDED, "");
        return STI_OK;
    }

    change->may_stay = strcmp(change->old->plugin.desc->name, change->plugin.desc->name) == 0;
    propose(plan, change, KERNEL_REPLACED, apr_psprintf(plan->scratch, "its file is now %s", file));
    return STI_OK;
}

static int compare_instance(struct kernel_plan *plan, const char *name, struct sti_err *err)
{
    const char *file;
    const char *where;
    struct kernel_change *change =
        change_add(plan, name, apr_pstrcat(plan->scratch, "plugins.", name, NULL));

    int status = kernel_config_instance_file(plan->config, plan->scratch, name, &file, &where, err);
    if (status != STI_OK) {
        return status;
    }

    const char *path = file;
    if (file[0] != '/') {
        path = apr_pstrcat(plan->scratch, plan->node->plugin_dir, "/", file, NULL);
    }

    change->has_same_file =
        change->old != NULL && kernel_loader_is_loaded(&change->old->plugin, path);
    return change->has_same_file ? STI_OK : compare_plugins(plan, change, file, path, err);
}

/* Plan the instances of the file. All plugins are loaded before any options are read, because the
 * default of a host depends on the other listeners. */
static int compare_instances(struct kernel_plan *plan, struct sti_err *err)
{
    size_t first = plan->count;
    struct kernel_hosts hosts = {0};

    for (size_t i = 0; i < kernel_config_instance_count(plan->config); i++) {
        int status = compare_instance(plan, kernel_config_instance(plan->config, i), err);
        if (status != STI_OK) {
            return status;
        }

        const struct kernel_change *change = &plan->changes[first + i];
        bool has_old_code = change->plugin.desc == NULL && change->old != NULL;
        kernel_hosts_add(&hosts, plan->config, change->section,
                         has_old_code ? change->old->plugin.desc : change->plugin.desc);
    }
    kernel_hosts_apply(&hosts, plan->config);

    int status = STI_OK;
    for (size_t i = first; status == STI_OK && i < plan->count; i++) {
        if (plan->changes[i].has_same_file) {
            status = compare_options(plan, &plan->changes[i], err);
        } else if (plan->changes[i].may_stay) {
            (void)read_options(plan, &plan->changes[i], NULL);
        }
    }
    return status;
}

static bool is_planned(const struct kernel_plan *plan, const struct kernel_instance *item)
{
    for (size_t i = 0; i < plan->count; i++) {
        if (plan->changes[i].old == item) {
            return true;
        }
    }
    return false;
}

static int compare_all(struct kernel_plan *plan, struct sti_err *err)
{
    const struct kernel_registry *running = plan->node->registry;
    const char **builtin = plan->node->builtin_names;
    size_t count = kernel_config_instance_count(plan->config);

    /* At most: the group `node`, every running instance removed, and all in the file added. */
    plan->changes =
        apr_pcalloc(plan->scratch, (1 + running->count + count) * sizeof *plan->changes);
    plan->changes[plan->count++] =
        (struct kernel_change){.name = "node", .section = "node", .reason = ""};

    int status = kernel_config_section(plan->config, plan->scratch, "node", kernel_node_options,
                                       sizeof *plan->node_conf, &plan->changes[0].conf, err);
    plan->node_conf = plan->changes[0].conf;
    if (status != STI_OK) {
        return status;
    }

    /* Built-in plugins have no file, so only their options can change. */
    for (; *builtin != NULL; builtin++) {
        status = read_options(plan, change_add(plan, *builtin, *builtin), err);
        if (status != STI_OK) {
            return status;
        }
    }

    status = compare_instances(plan, err);
    if (status != STI_OK) {
        return status;
    }

    /* A running instance without a change so far is missing in the file. */
    for (size_t i = 0; i < running->count; i++) {
        const struct kernel_instance *item = running->items[i];
        if (!is_planned(plan, item)) {
            propose(plan, change_add(plan, item->name, item->section), KERNEL_REMOVED, "");
        }
    }

    return STI_OK;
}

/* ---- the new registry ----------------------------------------------------------------------- */

static int instance_make(struct kernel_plan *plan, apr_pool_t *pool,
                         struct kernel_registry *registry, struct kernel_change *change,
                         struct sti_err *err)
{
    struct kernel_instance *item =
        kernel_instance_new(plan->node, pool, change->name, change->section);

    registry->items[registry->count++] = change->next = item;

    /* A replacement for changed options runs the old code. The names are copied, because those of a
     * new file are in the scratch pool. */
    item->plugin = change->plugin.desc != NULL ? change->plugin : change->old->plugin;
    item->plugin.file = apr_pstrdup(pool, item->plugin.file);
    item->plugin.path = apr_pstrdup(pool, item->plugin.path);

    /* Until the switch it binds to the new registry, and its reports are not shown. */
    item->role = KERNEL_PLANNED;
    item->planned = registry;

    if (change->old != NULL) {
        item->generation = change->old->generation + 1;
        item->plugin.optional = false; /* otherwise a failure would end both instances */
    }

    return kernel_config_section(plan->config, item->pool, item->section,
                                 item->plugin.desc->options, item->plugin.desc->conf_size,
                                 &item->conf, err);
}

static int registry_make(struct kernel_plan *plan, struct sti_err *err)
{
    bool swaps = false;
    for (size_t i = 0; i < plan->count; i++) {
        if (plan->changes[i].action == KERNEL_ADDED || kernel_change_drops(&plan->changes[i])) {
            swaps = true;
        }
    }

    plan->life = plan->node->life;
    if (!swaps) {
        return STI_OK;
    }

    /* Other threads read a registry without a lock. So it is replaced instead of changed, and stays
     * until the node ends. */
    apr_pool_t *pool = plan->dry_run ? plan->scratch : plan->node->pool;
    struct kernel_registry *registry = kernel_registry_new(pool, plan->count);
    for (size_t i = 0; i < plan->count; i++) {
        struct kernel_change *change = &plan->changes[i];
        if (change->action == KERNEL_ADDED || change->action == KERNEL_REPLACED) {
            int status = instance_make(plan, pool, registry, change, err);
            if (status != STI_OK) {
                return status;
            }
        } else if (change->old != NULL && change->action != KERNEL_REMOVED) {
            registry->items[registry->count++] = change->old;
        }
    }

    return kernel_lifecycle_order(&plan->life, pool, registry, err);
}

/* Complete the options of an instance, now that all instances are known. */
static int options_finish(struct kernel_plan *plan, struct kernel_change *change,
                          struct sti_err *err)
{
    const struct kernel_registry *registry = plan->life.registry;
    const struct kernel_instance *next = change->next;
    const struct kernel_instance *old = change->old;
    if (next != NULL) {
        return kernel_check_providers(registry, plan->config, plan->scratch, next, next->conf, err);
    }

    if (old != NULL && change->conf != NULL) {
        /* This is for the defaults. An option may name an instance that waits for a restart. */
        (void)kernel_check_providers(registry, plan->config, plan->scratch, old, change->conf,
                                     NULL);
        merge(plan, change, old->plugin.desc->options, old->conf,
              old->plugin.desc->life->reload != NULL);
    }
    return STI_OK;
}

int kernel_plan_make(struct kernel_plan *plan, struct sti_err *err)
{
    struct kernel_node *node = plan->node;

    plan->waiting = apr_array_make(plan->scratch, 8, sizeof(const char *));
    int status = kernel_config_read(plan->scratch, node->args.config_path, node->args.sets,
                                    node->args.set_count, node->builtin_names, node->root_keys,
                                    &plan->config, err);
    if (status != STI_OK) {
        return status;
    }

    status = kernel_node_overrides(node, plan->config, NULL, err);
    if (status != STI_OK) {
        return status;
    }

    status = compare_all(plan, err);
    if (status != STI_OK) {
        return status;
    }

    for (size_t i = 0; i < plan->count; i++) {
        replace_listeners(plan, &plan->changes[i]);
    }

    /* This can still withdraw actions, so it comes before the new registry. */
    postpone_listeners(plan);

    const bool can_reload = true; /* the kernel itself applies the group `node` */
    merge(plan, &plan->changes[0], kernel_node_options, &node->conf, can_reload);

    status = registry_make(plan, err);
    if (status != STI_OK) {
        return status;
    }

    for (size_t i = 0; i < plan->count; i++) {
        status = options_finish(plan, &plan->changes[i], err);
        if (status != STI_OK) {
            return status;
        }
    }

    status = kernel_log_levels_check(plan->config, node->builtin_names, plan->node_conf, err);
    if (status != STI_OK) {
        return status;
    }
    return kernel_config_finish(plan->config, err);
}

static void pool_end(const struct kernel_instance *item)
{
    if (item == NULL) {
        return;
    }

    /* An instance that hangs, or whose stop has failed, may still read its options. */
    int state = kernel_instance_state(item);
    bool may_run = state == KERNEL_STARTED || state == KERNEL_STOPPED;
    if (!may_run && item->role != KERNEL_CURRENT) {
        apr_pool_destroy(item->pool);
    }
}

void kernel_plan_clear(struct kernel_plan *plan)
{
    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];

        /* An instance may keep pointers to options that it has accepted, even after an undo. */
        bool was_accepted = change->called && change->differs;
        if (change->pool != NULL && !was_accepted) {
            apr_pool_destroy(change->pool);
        }

        pool_end(change->old);
        pool_end(change->next);
    }
}
