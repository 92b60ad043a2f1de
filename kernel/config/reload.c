/* reload.c -- applies a changed configuration file, for SIGHUP and `streamit reload`.
 *
 *     check the file as a start does -> plan -> create the new instances -> reload the options of
 *     the others -> start the new ones -> switch -> answer -> stop the old instances
 *
 * A failure before the switch undoes the earlier steps in reverse order, so a new listener never
 * serves under the old options of the auth plugin. The switch cannot fail. Changes that need a
 * restart are reported until the next reload.
 *
 * A client's call is answered before the old instances drain, because one of them may carry it. For
 * the same reason, no call waits during a reload: it is refused, and the client retries.
 */
#include <string.h>

#include <apr_strings.h>
#include <sys/param.h>

#include "kernel/config/plan.h"
#include "lib/base/secret.h"

enum { RETIRE_MS_MAX = 10000 }; /* the main thread must also feed the watchdog of systemd */

static const char *const action_words[] = {
    [KERNEL_UNCHANGED] = "unchanged", [KERNEL_ADDED] = "added",       [KERNEL_REMOVED] = "removed",
    [KERNEL_REPLACED] = "replaced",   [KERNEL_RELOADED] = "reloaded", [KERNEL_RESTART] = "restart"};

/* ---- options -------------------------------------------------------------------------------- */

static bool names_file(const struct sti_option *const *table, const void *conf)
{
    for (; table != NULL && *table != NULL; table++) {
        const struct sti_option *opt = *table;
        if ((opt->flags & STI_OPT_FILE) != 0 && opt->type == STI_OPT_STRING &&
            *(const char *const *)(const void *)((const char *)conf + opt->offset) != NULL) {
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
    struct sti_err cause = {0};

    if (item == NULL || kernel_change_drops(change) ||
        kernel_instance_state(item) != KERNEL_STARTED) {
        return STI_OK;
    }

    const struct sti_plugin *desc = item->plugin.desc;
    if (desc->life->reload == NULL || !(change->differs || names_file(desc->options, item->conf))) {
        return STI_OK;
    }

    int status = desc->life->reload(item->self, conf_of(change), &cause);
    change->called = status == STI_OK;
    return status == STI_OK ? status
                            : sti_err_set(err, status, "%s (%s): reload: %s", item->section,
                                          item->plugin.file, cause.msg);
}

static void options_undo(struct kernel_plan *plan, struct sti_err *err)
{
    struct sti_err cause;
    if (plan->offered) {
        (void)kernel_check_logins(plan->node->registry, NULL);
    }

    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];
        struct kernel_instance *item = change->old;
        if (change->called && change->differs &&
            item->plugin.desc->life->reload(item->self, item->conf, &cause) != STI_OK) {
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
    apr_array_header_t *rows = apr_array_make(plan->scratch, 16, sizeof(struct sti_binding));
    const void *conf = NULL;

    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        const struct sti_iface *const *vtable = item->plugin.desc->provides;
        for (; item->state != KERNEL_FAILED && vtable != NULL && *vtable != NULL; vtable++) {
            APR_ARRAY_PUSH(rows, struct sti_binding) = kernel_registry_binding(item, *vtable);
        }
    }

    for (size_t i = 0; reloads->broker != NULL && i < plan->count; i++) {
        conf = plan->changes[i].old == reloads->broker ? conf_of(&plan->changes[i]) : conf;
    }

    const struct reload_bindings planned = {.bindings = (const void *)rows->elts,
                                            .count = (size_t)rows->nelts};
    return reloads->broker == NULL
               ? STI_OK
               : reloads->provider->prepare(reloads->broker->self, conf, planned, err);
}

/* Reload the options of the instances that stay, and start the new ones. */
static int start_all(struct kernel_plan *plan, struct sti_err *err)
{
    int status = STI_OK;
    plan->offered = has_swaps(plan);
    if (plan->offered) { /* the auth plugin checks its new options against the new listeners */
        (void)kernel_check_logins(plan->life.registry, NULL);
    }

    for (size_t i = 0; status == STI_OK && i < plan->count; i++) {
        status = options_apply(&plan->changes[i], err);
    }

    if (status != STI_OK || !has_swaps(plan)) {
        return status;
    }

    status = kernel_check_logins(plan->life.registry, err);
    if (status == STI_OK) {
        status = kernel_lifecycle_start(&plan->life, err);
    }
    return status == STI_OK ? broker_prepare(plan, err) : status; /* again: a start takes time */
}

static int prepare(struct kernel_plan *plan, struct sti_err *err)
{
    struct kernel_node *node = plan->node;
    struct sti_err unchecked = {0};

    int status = node->args.precheck == NULL ? STI_OK : node->args.precheck(&node->args, err);
    if (status == STI_E_UNAVAILABLE) { /* a node that lacks resources must still change quotas */
        unchecked = *err;
        kernel_log_event(node->args.log, STI_LOG_WARN, "reload_not_checked", err->msg);
        status = STI_OK;
    }

    if (status == STI_OK) {
        status = kernel_plan_make(plan, err);
    }
    if (status == STI_OK && unchecked.code != STI_OK && has_swaps(plan)) {
        status = sti_err_set(err, unchecked.code, "%s", unchecked.msg);
    }
    if (status != STI_OK) {
        return status;
    }

    for (size_t i = 0; i < plan->count; i++) {
        if (plan->changes[i].old != NULL) {
            plan->changes[i].old->leaving = kernel_change_drops(&plan->changes[i]);
        }
    }

    status = kernel_lifecycle_create(&plan->life, err);
    if (status == STI_OK) {
        status = broker_prepare(plan, err);
    }
    if (status == STI_OK && !plan->dry_run) {
        status = start_all(plan, err);
    }
    if (status != STI_OK || plan->dry_run) {
        kernel_lifecycle_destroy(&plan->life);
    }

    return status;
}

/* ---- the switch ----------------------------------------------------------------------------- */

static void log_change(struct kernel_node *node, const struct kernel_change *change)
{
    static const struct {
        const char *event, *msg;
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

static void switch_all(struct kernel_plan *plan)
{
    struct kernel_node *node = plan->node;
    bool swaps = has_swaps(plan);

    node->life = plan->life;
    node->services.registry = node->registry = plan->life.registry;

    for (size_t i = 0; i < plan->count; i++) {
        struct kernel_change *change = &plan->changes[i];
        if (kernel_change_drops(change)) {
            change->old->role = KERNEL_RETIRED;
        } else if (change->called) {
            change->old->conf = conf_of(change);
        }

        if (change->next != NULL) {
            change->next->role = KERNEL_CURRENT;
        }

        if (change->next != NULL && change->next->state == KERNEL_FAILED) {
            change->action = KERNEL_UNCHANGED;
            change->reason = "it is optional, and is left out: the log has the error";
        }
    }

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
    char masked[sizeof call->err.msg];
    secret_mask(msg, masked, sizeof masked);
    sti_err_clear(&call->err);
    call->status = status == STI_OK ? status : sti_err_set(&call->err, status, "%s", masked);
    node->reloads.provider->finish(node->reloads.broker->self, call);
}

static void respond(const struct kernel_plan *plan, struct sti_plugins_call *call, int status,
                    const struct sti_err *err)
{
    for (size_t i = 0; status == STI_OK && i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];
        const struct sti_instance_info info =
            info_of(change->name, change->next != NULL ? change->next : change->old, change->action,
                    change->reason);
        if (i > 0 || change->action != KERNEL_UNCHANGED) {
            call->visit(call, &info);
        }
    }
    call_end(plan->node, call, status == STI_OK ? STI_OK : STI_E_CONFIG, err->msg);
}

/* ---- after the switch ----------------------------------------------------------------------- */

/* True if another thread may still call an instance. @thread any */
static bool is_used(void *arg, const struct kernel_instance *item)
{
    const struct kernel_reloads *reloads = arg;
    const struct sti_iface *const *vtable = item->plugin.desc->provides;
    bool used = item->visitors > 0 || (item->leaving && item->bound_by != NULL);

    for (; item->leaving && reloads->broker != NULL && vtable != NULL && *vtable != NULL;
         vtable++) {
        const struct sti_binding binding = kernel_registry_binding(item, *vtable);
        used = used || reloads->provider->uses(reloads->broker->self, &binding);
    }
    return used;
}

/* Stop the old instances, or after a failure the new ones. */
static void retire(const struct kernel_plan *plan, bool switched)
{
    struct kernel_node *node = plan->node;
    char detail[160];
    struct kernel_registry *list = kernel_registry_new(plan->scratch, plan->count);

    for (size_t i = 0; i < plan->count; i++) {
        const struct kernel_change *change = &plan->changes[i];
        struct kernel_instance *item = switched ? change->old : change->next;
        if (item != NULL &&
            (switched ? kernel_change_drops(change) : item->state == KERNEL_STARTED)) {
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

        node->reloads.stuck = item;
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

static int reload(struct kernel_node *node, struct sti_plugins_call *call, const char *renew,
                  struct sti_err *err)
{
    struct kernel_plan plan = {.node = node,
                               .dry_run = call != NULL && call->operation == STI_PLUGINS_DRY_RUN,
                               .renew = renew};

    apr_pool_create(&plan.scratch, node->pool);
    sti_err_clear(err);
    int status = prepare(&plan, err);
    bool switched = status == STI_OK && !plan.dry_run;
    const char *needs_restart = NULL;

    if (switched) {
        switch_all(&plan);
        needs_restart = report(&plan);
    } else if (!plan.dry_run) {
        retire(&plan, false);
        options_undo(&plan, err);
        kernel_node_write_markers(node, plan.scratch); /* a new instance may have linked a folder */
        report_failure(node, err);
    }

    if (call != NULL) {
        respond(&plan, call, status, err);
    }

    if (switched) {
        /* An old listener accepts connections, with its old options, until it drains. Whoever
         * waits for the log line must get the new one. */
        retire(&plan, true);
        log_reloaded(node, needs_restart);
    }

    kernel_plan_clear(&plan);
    apr_pool_destroy(plan.scratch);
    return status;
}

/* ---- calls of clients ----------------------------------------------------------------------- */

static void list(struct kernel_node *node, struct sti_plugins_call *call)
{
    struct kernel_reloads *reloads = &node->reloads;
    const struct kernel_registry *registry = node->services.registry;

    pthread_mutex_lock(&reloads->mu);
    const apr_array_header_t *rows = apr_table_elts(reloads->waiting);
    const apr_table_entry_t *waiting = (const void *)rows->elts;

    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        struct sti_instance_info info = info_of(item->name, item, KERNEL_UNCHANGED, "");

        for (int k = 0; k < rows->nelts; k++) {
            if (strcmp(waiting[k].key, item->name) == 0) {
                info = info_of(item->name, item, KERNEL_RESTART, waiting[k].val);
            }
        }
        call->visit(call, &info);
    }

    for (int k = 0; k < rows->nelts; k++) {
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

    if (call->operation == STI_PLUGINS_LIST) {
        list(node, call);
        return STI_OK;
    }

    pthread_mutex_lock(&reloads->mu);
    bool idle = !reloads->busy && reloads->call == NULL && node->args.wake != NULL &&
                node->services.state == STI_NODE_READY;
    reloads->call = idle ? call : reloads->call;
    pthread_mutex_unlock(&reloads->mu);

    if (!idle) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "node %d has not finished its start or an earlier reload",
                           node->services.node.node_id);
    }

    node->args.wake();
    return STI_OK;
}

/* Begin or end the time in which calls are refused. @return the call that has waited, or NULL */
static struct sti_plugins_call *set_busy(struct kernel_node *node, bool busy)
{
    struct kernel_reloads *reloads = &node->reloads;

    pthread_mutex_lock(&reloads->mu);
    struct sti_plugins_call *call = reloads->call;
    reloads->call = NULL;
    reloads->busy = busy;
    pthread_mutex_unlock(&reloads->mu);
    return call;
}

/* Run the call that waits, if there is one, and then a reload if `own` is set. */
static int run(struct kernel_node *node, bool own, const char *renew, struct sti_err *err)
{
    struct sti_plugins_call *call = set_busy(node, true);
    if (call != NULL) {
        (void)reload(node, call, NULL, err);
    }

    int status = own ? reload(node, NULL, renew, err) : STI_OK;
    (void)set_busy(node, false);
    return status;
}

int kernel_node_reload(struct kernel_node *node, struct sti_err *err)
{
    return run(node, true, NULL, err);
}

int kernel_node_replace(struct kernel_node *node, const char *instance, struct sti_err *err)
{
    return run(node, true, instance, err);
}

void kernel_node_serve_call(struct kernel_node *node)
{
    struct sti_err err;
    (void)run(node, false, NULL, &err);
}

void kernel_reloads_start(struct kernel_node *node)
{
    struct kernel_reloads *reloads = &node->reloads;

    apr_pool_create(&reloads->pool, node->pool);
    reloads->waiting = apr_table_make(reloads->pool, 1);
    reloads->restart_changes = kernel_metrics_value(
        node->services.metrics, STI_METRIC_GAUGE, "streamit_restart_needed_changes", NULL,
        "Changes that the last reload has found, and that need a restart.");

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
    struct sti_plugins_call *call = set_busy(node, true);
    if (call != NULL) {
        call_end(node, call, STI_E_UNAVAILABLE, "the node is shutting down");
    }
}
