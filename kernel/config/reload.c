/* reload.c -- applies a changed configuration file, for SIGHUP and `streamit reload`.
 *
 *     check the file as a start does -> plan -> create the new instances -> reload the options of
 *     the others -> start the new ones -> switch -> respond -> stop the old instances
 *
 * A failure before the switch undoes the earlier steps in reverse order, so a new listener never
 * serves under the old options of the auth plugin. The switch cannot fail. Changes that need a
 * restart are reported until the next reload.
 *
 * A client's call completes before the old instances drain, because one of them may carry it. For
 * the same reason, no call waits during a reload: it is refused, and the client retries.
 */
#include <string.h>

#include <apr_strings.h>

#include "kernel/config/plan.h"
#include "kernel/plugin/calls.h"
#include "lib/base/secret.h"
#include "streamit/http.h"
#include "streamit/minmax.h"

enum { RETIRE_MS_MAX = 10000 }; /* the main thread must also feed the watchdog of systemd */

static const char *const action_words[] = {
    [KERNEL_UNCHANGED] = "unchanged", [KERNEL_ADDED] = "added",       [KERNEL_REMOVED] = "removed",
    [KERNEL_REPLACED] = "replaced",   [KERNEL_RELOADED] = "reloaded", [KERNEL_RESTART] = "restart"};

/* ---- options -------------------------------------------------------------------------------- */

/* True if an option names a file, whose content may have changed under the same name. */
static bool names_file(const struct sti_option *const *table, const void *conf)
{
    for (; table != NULL && *table != NULL; table++) {
        const struct sti_option *opt = *table;
        if ((opt->flags & STI_OPT_FILE) == 0 || opt->type != STI_OPT_STRING) {
            continue;
        }

        const char *const *path = (const void *)((const char *)conf + opt->offset);
        if (*path != NULL) {
            return true;
        }
    }
    return false;
}

/* The options that a running instance has after the reload. */
static void *conf_of(const struct kernel_change *change)
{
    return change->differs ? change->conf : change->old->conf;
}

/* Give an instance its changed options, or let it read its files again. */
static int options_apply(struct kernel_change *change, struct sti_err *err)
{
    const struct kernel_instance *item = change->old;
    if (item == NULL || kernel_change_drops(change) ||
        kernel_instance_state(item) != KERNEL_STARTED) {
        return STI_OK;
    }

    const struct sti_plugin *desc = item->plugin.desc;
    if (desc->life->reload == NULL || !(change->differs || names_file(desc->options, item->conf))) {
        return STI_OK;
    }

    struct sti_err cause = {0};

    struct kernel_call call;
    kernel_call_begin(&call, item, "reload");
    int status = desc->life->reload(item->self, conf_of(change), &cause);
    kernel_call_end(&call);

    change->called = status == STI_OK;
    if (status != STI_OK) {
        return sti_err_set(err, status, "%s (%s): reload: %s", item->section, item->plugin.file,
                           cause.msg);
    }
    return STI_OK;
}

/* Give the instances their old options back. `err` has the failure, and may be extended. */
static void options_undo(struct kernel_plan *plan, struct sti_err *err)
{
    /* The auth plugin must check its old options against the old listeners. */
    if (plan->offered) {
        (void)kernel_check_logins(plan->node->registry, NULL);
    }

    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];
        struct kernel_instance *item = change->old;
        if (!change->called || !change->differs) {
            continue;
        }

        struct sti_err cause;

        struct kernel_call call;
        kernel_call_begin(&call, item, "reload");
        int status = item->plugin.desc->life->reload(item->self, item->conf, &cause);
        kernel_call_end(&call);

        if (status != STI_OK) {
            /* The next reload must compare the file with the options that are really in use. */
            item->conf = change->conf;
            sti_err_wrap(err, err->code, "%s refuses its old options, and keeps the new ones",
                         item->name);
        }
    }
}

/* ---- before the switch ---------------------------------------------------------------------- */

static bool has_swaps(const struct kernel_plan *plan)
{
    return plan->life.registry != plan->node->registry;
}

/* Ask the broker whether it can work with the new instances and options. */
static int broker_prepare(struct kernel_plan *plan, struct sti_err *err)
{
    const struct kernel_reloads *reloads = &plan->node->reloads;
    const struct kernel_registry *registry = plan->life.registry;
    apr_array_header_t *bindings = apr_array_make(plan->scratch, 16, sizeof(struct sti_binding));

    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        const struct sti_iface *const *vtable = item->plugin.desc->provides;
        for (; item->state != KERNEL_FAILED && vtable != NULL && *vtable != NULL; vtable++) {
            APR_ARRAY_PUSH(bindings, struct sti_binding) = kernel_registry_binding(item, *vtable);
        }
    }

    if (reloads->broker == NULL) {
        return STI_OK;
    }

    const void *conf = NULL;
    for (size_t i = 0; i < plan->count; i++) {
        if (plan->changes[i].old == reloads->broker) {
            conf = conf_of(&plan->changes[i]);
        }
    }

    const struct reload_bindings planned = {.bindings = (const void *)bindings->elts,
                                            .count = (size_t)bindings->nelts};
    return reloads->provider->prepare(reloads->broker->self, conf, planned, err);
}

/* Reload the options of the instances that stay, and start the new ones. */
static int start_all(struct kernel_plan *plan, struct sti_err *err)
{
    plan->offered = has_swaps(plan);
    if (plan->offered) { /* the auth plugin checks its new options against the new listeners */
        (void)kernel_check_logins(plan->life.registry, NULL);
    }

    /* Options first: a new listener must never serve under the old rules of the auth plugin. */
    for (size_t i = 0; i < plan->count; i++) {
        int status = options_apply(&plan->changes[i], err);
        if (status != STI_OK) {
            return status;
        }
    }

    if (!has_swaps(plan)) {
        return STI_OK;
    }

    /* The new listeners must not lock the administrators out. */
    int status = kernel_check_logins(plan->life.registry, err);
    if (status != STI_OK) {
        return status;
    }

    status = kernel_lifecycle_start(&plan->life, err);
    if (status != STI_OK) {
        return status;
    }

    /* Ask again: the broker has kept serving while the instances started. */
    return broker_prepare(plan, err);
}

/* Take all steps of a reload that can fail. After an error, the caller undoes them. */
static int prepare(struct kernel_plan *plan, struct sti_err *err)
{
    struct kernel_node *node = plan->node;
    struct sti_err unchecked = {0};

    int status = STI_OK;
    if (node->args.precheck != NULL) {
        status = node->args.precheck(&node->args, err);
    }
    if (status == STI_E_UNAVAILABLE) {
        /* A node that lacks the resources for the check must still be able to change quotas. */
        unchecked = *err;
        kernel_log_event(node->args.log, STI_LOG_WARN, "reload_not_checked", err->msg);
    } else if (status != STI_OK) {
        return status;
    }

    status = kernel_plan_make(plan, err);
    if (status != STI_OK) {
        return status;
    }

    /* Without the check, only options may change. */
    if (unchecked.code != STI_OK && has_swaps(plan)) {
        return sti_err_set(err, unchecked.code, "%s", unchecked.msg);
    }

    /* New instances may take over the listening sockets of those that leave. */
    for (size_t i = 0; i < plan->count; i++) {
        if (plan->changes[i].old != NULL) {
            plan->changes[i].old->leaving = kernel_change_drops(&plan->changes[i]);
        }
    }

    status = kernel_lifecycle_create(&plan->life, err);
    if (status != STI_OK) {
        goto discard;
    }

    status = broker_prepare(plan, err);
    if (status != STI_OK || plan->dry_run) {
        goto discard;
    }

    status = start_all(plan, err);
    if (status != STI_OK) {
        goto discard;
    }
    return STI_OK;

discard:
    /* This skips instances that have started. The caller retires the new ones among them. */
    kernel_lifecycle_destroy(&plan->life);
    return status;
}

/* ---- the switch ----------------------------------------------------------------------------- */

static void log_change(struct kernel_node *node, const struct kernel_change *change)
{
    static const struct {
        const char *event;
        const char *msg;
    } lines[] = {[KERNEL_ADDED] = {"plugin_added", "started a new plugin instance"},
                 [KERNEL_REMOVED] = {"plugin_removed", "removed a plugin instance"},
                 [KERNEL_REPLACED] = {"plugin_replaced", "replaced a plugin instance"}};
    const struct kernel_instance *item = change->next != NULL ? change->next : change->old;

    if (change->action == KERNEL_ADDED || kernel_change_drops(change)) {
        kernel_log_event(node->args.log, STI_LOG_INFO | STI_LOG_EVERY, lines[change->action].event,
                         lines[change->action].msg, STI_F_STR("instance", item->name),
                         STI_F_STR("file", item->plugin.file),
                         STI_F_UINT("generation", item->generation),
                         STI_F_STR("address", kernel_node_address(node, item->name)));
    } else if (change->called && change->differs) {
        kernel_log_event(node->args.log, STI_LOG_INFO, "plugin_reloaded",
                         "a plugin instance uses its changed options",
                         STI_F_STR("instance", item->name));
    }
}

/* Make the plan the state of the node. Nothing here can fail. */
static void switch_all(struct kernel_plan *plan)
{
    struct kernel_node *node = plan->node;
    bool swaps = has_swaps(plan);

    /* From here on, other threads find the new instances. */
    node->life = plan->life;
    node->services.registry = node->registry = plan->life.registry;

    for (size_t i = 0; i < plan->count; i++) {
        struct kernel_change *change = &plan->changes[i];
        if (kernel_change_drops(change)) {
            change->old->role = KERNEL_RETIRED;
        } else if (change->called) {
            change->old->conf = conf_of(change);
        }

        if (change->called && change->action == KERNEL_UNCHANGED) {
            change->reason = "it has the same options, and has read its files again";
        }

        if (change->next != NULL) {
            change->next->role = KERNEL_CURRENT;
        }

        if (change->next != NULL && change->next->state == KERNEL_FAILED) {
            change->action = KERNEL_UNCHANGED;
            change->reason = "it is optional, and is left out: the log has the error";
        }
    }

    /* Change 0 is the group `node`. Its new log levels are still in the scratch pool. */
    if (plan->changes[0].differs) {
        node->conf = *plan->node_conf;
        kernel_log_levels_keep(node);
        kernel_log_levels_apply(node->args.log, &node->conf);
    }

    if (node->reloads.broker != NULL) {
        node->reloads.provider->commit(node->reloads.broker->self, node->reloads.broker->conf);
    }

    if (swaps) {
        kernel_node_write_markers(node, plan->scratch);
        kernel_host_warn_open(&node->services);
    }

    for (size_t i = 0; i < plan->count; i++) {
        log_change(node, &plan->changes[i]);
    }
}

/* ---- reports -------------------------------------------------------------------------------- */

static struct sti_instance_info info_of(const char *name, const struct kernel_instance *item,
                                        enum kernel_action action, const char *reason)
{
    struct sti_instance_info info = {.struct_size = sizeof info,
                                     .name = name,
                                     .plugin = "",
                                     .file = "",
                                     .version = "",
                                     .action = action_words[action],
                                     .reason = reason};

    if (item != NULL && kernel_instance_state(item) != KERNEL_FAILED) {
        info.plugin = item->plugin.desc->name;
        info.file = item->plugin.file;
        info.version = item->plugin.desc->version;
        info.generation = item->generation;
    }

    return info;
}

/* Remember what waits for a restart, for `streamit plugin list`. */
static void waiting_keep(const struct kernel_plan *plan)
{
    struct kernel_reloads *reloads = &plan->node->reloads;

    pthread_mutex_lock(&reloads->mu);
    apr_pool_clear(reloads->pool);
    reloads->waiting = apr_table_make(reloads->pool, 4);

    for (size_t i = 0; i < plan->count; i++) {
        if (plan->changes[i].action == KERNEL_RESTART) {
            apr_table_add(reloads->waiting, plan->changes[i].name, plan->changes[i].reason);
        }
    }
    pthread_mutex_unlock(&reloads->mu);
}

/* Publish which changes of a successful reload wait for a restart.
 * @return a sentence that names them, in the plan's pool; NULL if there are none */
static const char *report(const struct kernel_plan *plan)
{
    struct kernel_node *node = plan->node;
    int count = plan->waiting->nelts;
    const char *detail = "the node must be restarted to apply its changes of";
    for (int i = 0; i < count; i++) {
        const char *path = APR_ARRAY_IDX(plan->waiting, i, const char *);
        detail = apr_pstrcat(plan->scratch, detail, i == 0 ? " " : ", ", path, NULL);
        kernel_log_event(node->args.log, STI_LOG_WARN, "reload_waits",
                         "the change takes effect after a restart", STI_F_STR("option", path));
    }

    waiting_keep(plan);
    sti_metric_set(node->reloads.restart_changes, (uint64_t)count);
    kernel_host_health(&node->services, NULL, "restart_needed",
                       count > 0 ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    kernel_host_health(&node->services, NULL, "reload_failed", STI_HEALTH_OK, NULL);
    return count > 0 ? detail : NULL;
}

static void log_reloaded(struct kernel_node *node, const char *needs_restart)
{
    if (needs_restart != NULL) {
        kernel_log_event(node->args.log, STI_LOG_WARN | STI_LOG_EVERY, "reloaded_in_part",
                         needs_restart, STI_F_STR("config", node->args.config_path));
    } else {
        kernel_log_event(node->args.log, STI_LOG_INFO | STI_LOG_EVERY, "reloaded",
                         "reloaded the configuration", STI_F_STR("config", node->args.config_path));
    }
}

static void report_failure(struct kernel_node *node, const struct sti_err *err)
{
    kernel_host_health(&node->services, NULL, "reload_failed", STI_HEALTH_DEGRADED,
                       "the last reload of the configuration has failed; the log has the reason");
    kernel_log_event(node->args.log, STI_LOG_ERROR | STI_LOG_EVERY, "reload_failed",
                     "the configuration was not reloaded", STI_F_STR("error", err->msg));
}

static void call_end(struct kernel_node *node, struct sti_plugins_call *call, int status,
                     const char *msg)
{
    /* The message goes to a client, and a plugin may have quoted a secret in it. */
    char masked[sizeof call->err.msg];
    secret_mask(msg, masked, sizeof masked);

    sti_err_clear(&call->err);
    call->status = status;
    if (status != STI_OK) {
        sti_err_set(&call->err, status, "%s", masked);
    }

    node->reloads.provider->finish(node->reloads.broker->self, call);
}

static void respond(const struct kernel_plan *plan, struct sti_plugins_call *call, int status,
                    const struct sti_err *err)
{
    if (status != STI_OK) {
        call_end(plan->node, call, STI_E_CONFIG, err->msg);
        return;
    }

    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];
        const struct kernel_instance *item = change->next != NULL ? change->next : change->old;
        const struct sti_instance_info info =
            info_of(change->name, item, change->action, change->reason);

        /* The group `node` is no instance, so it is listed only if it has changed. */
        if (i > 0 || change->action != KERNEL_UNCHANGED) {
            call->visit(call, &info);
        }
    }

    call_end(plan->node, call, STI_OK, err->msg);
}

/* ---- after the switch ----------------------------------------------------------------------- */

/* True if another thread may still call an instance. @thread any */
static bool is_used(void *arg, const struct kernel_instance *item)
{
    const struct kernel_reloads *reloads = arg;
    if (item->visitors > 0) {
        return true;
    }

    /* The new instances of a failed reload were never in the node's registry. */
    if (!item->leaving) {
        return false;
    }
    if (item->bound_by != NULL) {
        return true;
    }
    if (reloads->broker == NULL) {
        return false;
    }

    const struct sti_iface *const *vtable = item->plugin.desc->provides;
    for (; vtable != NULL && *vtable != NULL; vtable++) {
        const struct sti_binding binding = kernel_registry_binding(item, *vtable);
        if (reloads->provider->uses(reloads->broker->self, &binding)) {
            return true;
        }
    }
    return false;
}

enum retire_which { RETIRE_OLD, RETIRE_NEW };

/* Stop the old instances, or after a failure the new ones. */
static void retire(const struct kernel_plan *plan, enum retire_which which)
{
    struct kernel_node *node = plan->node;
    struct kernel_registry *list = kernel_registry_new(plan->scratch, plan->count);

    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];
        struct kernel_instance *item;
        bool ends;
        if (which == RETIRE_OLD) {
            item = change->old;
            ends = item != NULL && kernel_change_drops(change);
        } else {
            item = change->next;
            ends = item != NULL && item->state == KERNEL_STARTED;
        }

        if (ends) {
            item->role = KERNEL_RETIRED;
            list->items[list->count++] = item;
        }
    }

    kernel_lifecycle_retire(&node->life, list,
                            (uint32_t)MIN(node->conf.drain_timeout_ms, RETIRE_MS_MAX), is_used,
                            &node->reloads);

    for (size_t i = 0; i < list->count; i++) {
        struct kernel_instance *item = list->items[i];
        if (item->state == KERNEL_DESTROYED || item->state == KERNEL_FAILED) {
            continue;
        }

        /* It may still call other instances, so the shutdown must not destroy them. */
        node->reloads.stuck = item;

        char detail[160];
        (void)snprintf(
            detail, sizeof detail,
            "the old instance %.64s did not stop, and keeps its resources until a restart",
            item->name);
        kernel_host_health(&node->services, NULL, "plugin_not_stopped", STI_HEALTH_DEGRADED,
                           detail);
        kernel_log_event(node->args.log, STI_LOG_ERROR, "plugin_not_stopped", detail,
                         STI_F_STR("instance", item->name), STI_F_STR("file", item->plugin.file));
    }
}

static int reload(struct kernel_node *node, struct sti_plugins_call *call, const char *replace,
                  struct sti_err *err)
{
    struct kernel_plan plan = {.node = node,
                               .dry_run = call != NULL && call->operation == STI_PLUGINS_DRY_RUN,
                               .replace = replace};

    apr_pool_create(&plan.scratch, node->pool);
    sti_err_clear(err);

    int status = prepare(&plan, err);
    bool switched = status == STI_OK && !plan.dry_run;
    const char *needs_restart = NULL;

    if (switched) {
        switch_all(&plan);
        needs_restart = report(&plan);
    } else if (!plan.dry_run) {
        /* Undo in reverse order: the new listeners end before the old options return. */
        retire(&plan, RETIRE_NEW);
        options_undo(&plan, err);
        kernel_node_write_markers(node, plan.scratch); /* a new instance may have linked a folder */
        report_failure(node, err);
    }

    /* Respond before the old instances drain, because one of them may carry this call. */
    if (call != NULL) {
        respond(&plan, call, status, err);
    }

    if (switched) {
        /* An old listener accepts connections, with its old options, until it drains. Whoever
         * waits for the log line must get the new one. */
        retire(&plan, RETIRE_OLD);
        log_reloaded(node, needs_restart);
    }

    kernel_plan_clear(&plan);
    apr_pool_destroy(plan.scratch);
    return status;
}

/* ---- calls of clients ----------------------------------------------------------------------- */

/* @return the plugin of the instance that a listener names as its HTTP handler, or NULL */
static const char *handler_of(const struct kernel_registry *registry,
                              const struct kernel_instance *item)
{
    const struct sti_option *option = kernel_registry_chooser(item, STI_HTTP_ID);
    if (option == NULL || item->conf == NULL) {
        return NULL;
    }

    const char *name;
    memcpy(&name, (const char *)item->conf + option->offset, sizeof name);
    const struct kernel_instance *handler =
        name == NULL ? NULL : kernel_registry_find(registry, name);
    return handler == NULL || handler->plugin.desc == NULL ? NULL : handler->plugin.desc->name;
}

static void list(struct kernel_node *node, struct sti_plugins_call *call)
{
    struct kernel_reloads *reloads = &node->reloads;
    const struct kernel_registry *registry = node->services.registry;

    pthread_mutex_lock(&reloads->mu);
    const apr_array_header_t *entries = apr_table_elts(reloads->waiting);
    const apr_table_entry_t *waiting = (const void *)entries->elts;

    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        struct sti_instance_info info = info_of(item->name, item, KERNEL_UNCHANGED, "");

        for (int k = 0; k < entries->nelts; k++) {
            if (strcmp(waiting[k].key, item->name) == 0) {
                info = info_of(item->name, item, KERNEL_RESTART, waiting[k].val);
            }
        }
        info.handler = handler_of(registry, item);
        call->visit(call, &info);
    }

    /* Add what has no running instance: the group `node`, and instances that a restart adds. */
    for (int k = 0; k < entries->nelts; k++) {
        const struct sti_instance_info info =
            info_of(waiting[k].key, NULL, KERNEL_RESTART, waiting[k].val);
        if (kernel_registry_find(registry, info.name) == NULL) {
            call->visit(call, &info);
        }
    }
    pthread_mutex_unlock(&reloads->mu);

    call_end(node, call, STI_OK, "");
}

/* Implements reload_kernel.submit. */
static int submit(void *ctx, struct sti_plugins_call *call, struct sti_err *err)
{
    struct kernel_node *node = ctx;
    struct kernel_reloads *reloads = &node->reloads;

    /* A list changes nothing, so it needs no main thread, and works during a reload. */
    if (call->operation == STI_PLUGINS_LIST) {
        list(node, call);
        return STI_OK;
    }

    /* No queue: a call that waits during a reload could keep its listener from draining. */
    pthread_mutex_lock(&reloads->mu);
    bool is_free = !reloads->busy && reloads->call == NULL;
    bool accepted = is_free && node->args.wake != NULL && node->services.state == STI_NODE_READY;
    if (accepted) {
        reloads->call = call;
    }
    pthread_mutex_unlock(&reloads->mu);

    if (!accepted) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "node %d has not finished its start or an earlier reload",
                           node->services.node.node_id);
    }

    node->args.wake();
    return STI_OK;
}

/* Refuse calls from now on. @return the call that has waited, or NULL */
static struct sti_plugins_call *refuse_calls(struct kernel_node *node)
{
    struct kernel_reloads *reloads = &node->reloads;

    pthread_mutex_lock(&reloads->mu);
    struct sti_plugins_call *call = reloads->call;
    reloads->call = NULL;
    reloads->busy = true;
    pthread_mutex_unlock(&reloads->mu);
    return call;
}

static void accept_calls(struct kernel_node *node)
{
    pthread_mutex_lock(&node->reloads.mu);
    node->reloads.busy = false;
    pthread_mutex_unlock(&node->reloads.mu);
}

/* Refuse further calls, and run the one that waits: it could keep an instance from draining. */
static void finish_calls(struct kernel_node *node, struct sti_err *err)
{
    struct sti_plugins_call *call = refuse_calls(node);
    if (call != NULL) {
        (void)reload(node, call, NULL, err);
    }
}

/* Reload for the program itself, not for a client. `replace` may be NULL. */
static int reload_local(struct kernel_node *node, const char *replace, struct sti_err *err)
{
    finish_calls(node, err);
    int status = reload(node, NULL, replace, err);
    accept_calls(node);
    return status;
}

int kernel_node_reload(struct kernel_node *node, struct sti_err *err)
{
    return reload_local(node, NULL, err);
}

int kernel_node_replace(struct kernel_node *node, const char *instance, struct sti_err *err)
{
    return reload_local(node, instance, err);
}

void kernel_node_serve_call(struct kernel_node *node)
{
    struct sti_err err;
    finish_calls(node, &err);
    accept_calls(node);
}

void kernel_reloads_start(struct kernel_node *node)
{
    struct kernel_reloads *reloads = &node->reloads;

    apr_pool_create(&reloads->pool, node->pool);
    reloads->waiting = apr_table_make(reloads->pool, 1);
    reloads->restart_changes = kernel_metrics_value(
        node->services.metrics, STI_METRIC_GAUGE, "streamit_restart_needed_changes", NULL,
        "Changes that the last reload has found, and that need a restart.");

    /* The broker is a built-in plugin, and those come first in the registry. */
    for (size_t i = 0; node->builtin_names[i] != NULL; i++) {
        const struct kernel_instance *item = node->registry->items[i];
        const struct reload_provider *provider =
            (const void *)kernel_registry_provides(item, RELOAD_ID);
        if (provider != NULL) {
            reloads->broker = item;
            reloads->provider = provider;
            provider->attach(item->self, (struct reload_kernel){.submit = submit, .ctx = node});
        }
    }
}

void kernel_reloads_stop(struct kernel_node *node)
{
    struct sti_plugins_call *call = refuse_calls(node);
    if (call != NULL) {
        call_end(node, call, STI_E_UNAVAILABLE, "the node is shutting down");
    }
}
