/* reload.c -- reloads the configuration on SIGHUP.
 *
 * The whole file is first read and checked, as at a start. Any error refuses all of it. The
 * sections are then compared with the running configuration. An option that is not reloadable keeps
 * its value, and waits for a restart. So do instances that were added or removed, or whose file has
 * changed. The condition restart_needed lists them until the next reload. An instance with changed reloadable options, or with
 * an STI_OPT_FILE, gets one call of its reload. If that fails, it keeps its old options.
 *
 * Memory. A struct that an instance has seen stays until its destroy, as plugin.h promises. All
 * others are freed with their pool. So a SIGHUP without changes costs nothing, and each change
 * costs a few hundred bytes.
 */
#include <string.h>

#include <apr_strings.h>
#include <apr_tables.h>

#include "kernel/config/option.h"
#include "kernel/node_internal.h"

struct reload {
    struct krn_node *node;
    apr_pool_t *scratch;
    struct krn_config *config;
    apr_array_header_t
        *waiting; /* of const char *: the options and instances that need a restart */
    int status;   /* the first error of an instance's reload */
};

static void needs_restart(struct reload *reload, const char *path, const char *msg)
{
    APR_ARRAY_PUSH(reload->waiting, const char *) = path;
    krn_log_event(reload->node->args.log, STI_LOG_WARN, "reload_waits", msg,
                  STI_F_STR("option", path));
}

/* Restore and log the options that may not change. @return true if a reloadable option changed */
static bool merge(struct reload *reload, const char *section, const struct sti_option *const *table,
                  const void *old_conf, void *new_conf)
{
    bool changed = false;
    for (; table != NULL && *table != NULL; table++) {
        const struct sti_option *opt = *table;
        if (krn_option_equal(opt, old_conf, new_conf)) {
            krn_option_copy(opt, new_conf, old_conf);
        } else if ((opt->flags & STI_OPT_RELOADABLE) != 0) {
            changed = true;
        } else {
            krn_option_copy(opt, new_conf, old_conf);
            bool root = (opt->flags & STI_OPT_ROOT) != 0;
            needs_restart(reload,
                          root ? opt->key
                               : apr_pstrcat(reload->scratch, section, ".", opt->key, NULL),
                          "the changed option takes effect after a restart");
        }
    }
    return changed;
}

/* The new options of one instance, which have been read but not applied yet. */
struct change {
    apr_pool_t *pool; /* a child of the instance's pool */
    void *conf;       /* NULL: it keeps its options */
    bool other_file;
};

/* Return the index of a running instance, or the number of instances. */
static size_t find_instance(const struct krn_node *node, const char *name)
{
    size_t at = 0;
    while (at < node->registry.count && strcmp(node->registry.items[at]->name, name) != 0) {
        at++;
    }
    return at;
}

static bool is_configured(const struct krn_config *config, const struct krn_instance *item)
{
    bool there = item->plugin.path[0] == '\0';
    for (size_t i = 0; !there && i < krn_config_instance_count(config); i++) {
        there = strcmp(krn_config_instance(config, i), item->name) == 0;
    }
    return there;
}

/* Find the instances of the file that are new, or would load another file. The running plugins
 * cannot read their sections. */
static int compare_files(struct reload *reload, struct change *changes, struct sti_err *err)
{
    struct krn_node *node = reload->node;
    apr_pool_t *scratch = reload->scratch;
    for (size_t i = 0; i < krn_config_instance_count(reload->config); i++) {
        const char *name = krn_config_instance(reload->config, i), *file, *where;
        const char *section = apr_pstrcat(scratch, "plugins.", name, NULL);
        size_t at = find_instance(node, name);
        int status = krn_config_instance_file(reload->config, scratch, name, &file, &where, err);
        if (status != STI_OK) {
            return status;
        }
        const char *path =
            file[0] == '/' ? file : apr_pstrcat(scratch, node->plugin_dir, "/", file, NULL);
        if (at == node->registry.count) {
            krn_config_skip(reload->config, section);
            needs_restart(reload, section, "the new instance starts after a restart");
        } else if (!krn_loader_is_loaded(&node->registry.items[at]->plugin, path)) {
            changes[at].other_file = true;
            needs_restart(reload, apr_pstrcat(scratch, section, ".file", NULL),
                          "the changed file is loaded after a restart");
        }
    }
    return STI_OK;
}

/* Read the new options of a running instance. */
static int read_change(struct reload *reload, struct krn_instance *item, struct change *change,
                       struct sti_err *err)
{
    const struct sti_plugin *desc = item->plugin.desc;
    if (!is_configured(reload->config, item)) {
        needs_restart(reload, item->section, "the removed instance runs until a restart");
        return STI_OK;
    }
    apr_pool_create(&change->pool, item->pool);
    int status = krn_config_section(reload->config, change->pool, item->section, desc->options,
                                    desc->conf_size, &change->conf, err);
    if (status != STI_OK && change->other_file) { /* the new code may have other options */
        krn_config_skip(reload->config, item->section);
        change->conf = NULL;
        return STI_OK;
    }
    if (status == STI_OK) { /* for its defaults; an option may name a new instance */
        (void)krn_check_providers(reload->node, reload->config, change->pool, item, change->conf,
                                  NULL);
    }
    return status;
}

static int read_changes(struct reload *reload, struct krn_node_conf **node_conf,
                        struct change *changes, struct sti_err *err)
{
    struct krn_node *node = reload->node;
    void *conf = NULL;
    int status = krn_config_read(reload->scratch, node->args.config_path, node->args.sets,
                                 node->args.set_count, node->builtin_names, node->root_keys,
                                 &reload->config, err);
    if (status == STI_OK) {
        status = krn_config_section(reload->config, reload->scratch, "node", krn_node_options,
                                    sizeof(struct krn_node_conf), &conf, err);
    }
    *node_conf = conf;
    if (status == STI_OK) {
        status = compare_files(reload, changes, err);
    }
    for (size_t i = 0; i < node->registry.count && status == STI_OK; i++) {
        status = read_change(reload, node->registry.items[i], &changes[i], err);
    }
    if (status == STI_OK) {
        status = krn_log_levels_apply(node, *node_conf, true, err);
    }
    return status == STI_OK ? krn_config_finish(reload->config, err) : status;
}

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

/* Apply the new options of one instance. @return true if the instance has kept the pool */
static bool apply_one(struct reload *reload, struct krn_instance *item, struct change *change,
                      struct sti_err *err)
{
    struct krn_node *node = reload->node;
    const struct sti_plugin *desc = item->plugin.desc;
    if (krn_instance_state(item) != KRN_STARTED || change->conf == NULL) {
        return false;
    }
    bool changed = merge(reload, item->section, desc->options, item->conf, change->conf);
    if (!changed && !names_file(desc->options, item->conf)) {
        return false;
    }
    if (desc->life->reload == NULL) {
        if (changed) {
            needs_restart(
                reload, item->section,
                "the plugin cannot reload options: the change takes effect after a restart");
        }
        return false;
    }
    struct sti_err cause = {0};
    int status = desc->life->reload(item->self, changed ? change->conf : item->conf, &cause);
    if (status != STI_OK) {
        krn_log_event(node->args.log, STI_LOG_ERROR, "reload_refused",
                      "a plugin instance refused its changed options and keeps the old ones",
                      STI_F_STR("instance", item->name), STI_F_STR("error", cause.msg));
        if (reload->status == STI_OK) {
            reload->status = sti_err_set(err, status, "%s (%s): reload: %s", item->section,
                                         item->plugin.file, cause.msg);
        }
        return false;
    }
    if (!changed) {
        return false;
    }
    item->conf = change->conf;
    krn_log_event(node->args.log, STI_LOG_INFO, "plugin_reloaded",
                  "a plugin instance uses its changed options", STI_F_STR("instance", item->name));
    return true;
}

static void apply_node(struct reload *reload, struct krn_node_conf *conf)
{
    struct krn_node *node = reload->node;
    if (merge(reload, "node", krn_node_options, &node->conf, conf)) {
        node->conf = *conf;
        krn_log_levels_keep(node);
        (void)krn_log_levels_apply(node, &node->conf, false, NULL); /* checked before */
    }
}

/* Say what a reload that was not refused as a whole has achieved. */
static void report(const struct reload *reload)
{
    struct krn_node *node = reload->node;
    int count = reload->waiting->nelts;
    const char *detail = "the node must be restarted to apply its changes of";
    for (int i = 0; i < count; i++) {
        detail = apr_pstrcat(reload->scratch, detail, i == 0 ? " " : ", ",
                             APR_ARRAY_IDX(reload->waiting, i, const char *), NULL);
    }
    sti_metric_set(node->restart_changes, (uint64_t)count);
    krn_host_health(&node->services, "kernel", "restart_needed",
                    count > 0 ? STI_HEALTH_DEGRADED : STI_HEALTH_OK, detail);
    if (count > 0 || reload->status != STI_OK) {
        krn_log_event(node->args.log, STI_LOG_WARN, "reloaded_in_part",
                      count > 0 ? detail : "a plugin instance has refused its changed options",
                      STI_F_STR("config", node->args.config_path));
    } else {
        krn_log_event(node->args.log, STI_LOG_INFO, "reloaded", "reloaded the configuration",
                      STI_F_STR("config", node->args.config_path));
    }
}

int krn_node_reload(struct krn_node *node, struct sti_err *err)
{
    struct reload reload = {.node = node};
    struct krn_node_conf *node_conf = NULL;
    apr_pool_create(&reload.scratch, node->pool);
    reload.waiting = apr_array_make(reload.scratch, 8, sizeof(const char *));
    struct change *changes =
        apr_pcalloc(reload.scratch, (node->registry.count + 1) * sizeof *changes);
    int status = node->args.precheck == NULL ? STI_OK : node->args.precheck(&node->args, err);
    if (status == STI_OK) {
        status = read_changes(&reload, &node_conf, changes, err);
    }
    if (status == STI_OK) {
        apply_node(&reload, node_conf);
    }
    for (size_t i = 0; i < node->registry.count; i++) {
        bool taken =
            status == STI_OK && apply_one(&reload, node->registry.items[i], &changes[i], err);
        if (!taken && changes[i].pool != NULL) {
            apr_pool_destroy(changes[i].pool);
        }
    }
    int first = status != STI_OK ? status : reload.status;
    krn_host_health(&node->services, "kernel", "reload_failed",
                    first != STI_OK ? STI_HEALTH_DEGRADED : STI_HEALTH_OK,
                    "the last reload of the configuration has failed; the log has the reason");
    if (status == STI_OK) {
        report(&reload);
    } else {
        krn_log_event(node->args.log, STI_LOG_ERROR, "reload_failed",
                      "the configuration is invalid and was not reloaded: nothing has changed",
                      STI_F_STR("error", err->msg));
    }
    apr_pool_destroy(reload.scratch);
    return first;
}
