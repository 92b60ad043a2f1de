/* reload.c -- reloads the configuration on SIGHUP.
 *
 * The whole file is first read and checked, as at a start. Any error refuses all of it. The
 * sections are then compared with the running configuration. An option that is not reloadable keeps
 * its value, and the change is logged as waiting for a restart. The same applies to instances that
 * were added, removed or given another file. An instance with changed reloadable options, or with
 * an STI_OPT_FILE, gets one call of its reload. If that fails, it keeps its old options.
 *
 * Memory. A struct that an instance has seen stays until its destroy, as plugin.h promises. All
 * others are freed with their pool. So a SIGHUP without changes costs nothing, and each change
 * costs a few hundred bytes.
 */
#include <string.h>

#include <apr_strings.h>

#include "kernel/config/option.h"
#include "kernel/node_internal.h"

static void log_needs_restart(struct krn_node *node, const char *path, const char *msg)
{
    krn_log_event(node->args.log, STI_LOG_WARN, "reload_waits", msg, STI_F_STR("option", path));
}

/* Restore and log the options that may not change. @return true if a reloadable option changed */
static bool merge(struct krn_node *node, apr_pool_t *scratch, const char *section,
                  const struct sti_option *const *table, const void *old_conf, void *new_conf)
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
            log_needs_restart(node,
                              root ? opt->key : apr_pstrcat(scratch, section, ".", opt->key, NULL),
                              "the changed option takes effect after a restart");
        }
    }
    return changed;
}

/* The new options of one instance, which have been read but not applied yet. */
struct change {
    apr_pool_t *pool; /* a child of the instance's pool */
    void *conf;
};

static struct krn_instance *find_instance(struct krn_node *node, const char *name)
{
    for (size_t i = 0; i < node->registry.count; i++) {
        if (strcmp(node->registry.items[i]->name, name) == 0) {
            return node->registry.items[i];
        }
    }
    return NULL;
}

/* Compare the instances of the file with the running ones. Nothing is changed. */
static int compare_instances(struct krn_node *node, apr_pool_t *scratch, struct krn_config *config,
                             struct sti_err *err)
{
    for (size_t i = 0; i < krn_config_instance_count(config); i++) {
        const char *name = krn_config_instance(config, i), *file, *where;
        const char *section = apr_pstrcat(scratch, "plugins.", name, NULL);
        struct krn_instance *item = find_instance(node, name);
        int status = krn_config_instance_file(config, scratch, name, &file, &where, err);
        if (status != STI_OK) {
            return status;
        }
        if (item == NULL) {
            krn_config_skip(config, section);
            log_needs_restart(node, section, "the new instance starts after a restart");
            continue;
        }
        const char *path =
            file[0] == '/' ? file : apr_pstrcat(scratch, node->plugin_dir, "/", file, NULL);
        if (strcmp(path, item->plugin.path) != 0) {
            log_needs_restart(node, apr_pstrcat(scratch, section, ".file", NULL),
                              "the changed file is loaded after a restart");
        }
    }
    for (size_t i = 0; i < node->registry.count; i++) {
        const struct krn_instance *item = node->registry.items[i];
        bool there = item->plugin.path[0] == '\0';
        for (size_t k = 0; !there && k < krn_config_instance_count(config); k++) {
            there = strcmp(krn_config_instance(config, k), item->name) == 0;
        }
        if (!there) {
            log_needs_restart(node, item->section, "the removed instance runs until a restart");
        }
    }
    return STI_OK;
}

static int read_changes(struct krn_node *node, apr_pool_t *scratch, struct krn_config *config,
                        struct krn_node_conf **node_conf, struct change *changes,
                        struct sti_err *err)
{
    void *conf;
    int status = krn_config_section(config, scratch, "node", krn_node_options,
                                    sizeof(struct krn_node_conf), &conf, err);
    *node_conf = conf;
    for (size_t i = 0; i < node->registry.count && status == STI_OK; i++) {
        struct krn_instance *item = node->registry.items[i];
        apr_pool_create(&changes[i].pool, item->pool);
        status =
            krn_config_section(config, changes[i].pool, item->section, item->plugin.desc->options,
                               item->plugin.desc->conf_size, &changes[i].conf, err);
    }
    if (status == STI_OK) {
        status = compare_instances(node, scratch, config, err);
    }
    if (status == STI_OK) {
        status = krn_log_levels_apply(node, *node_conf, true, err);
    }
    return status == STI_OK ? krn_config_finish(config, err) : status;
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
static bool apply_one(struct krn_node *node, apr_pool_t *scratch, struct krn_instance *item,
                      struct change *change, int *first, struct sti_err *err)
{
    const struct sti_plugin *desc = item->plugin.desc;
    if (krn_instance_state(item) != KRN_STARTED || change->conf == NULL) {
        return false;
    }
    bool changed = merge(node, scratch, item->section, desc->options, item->conf, change->conf);
    if (!changed && !names_file(desc->options, item->conf)) {
        return false;
    }
    if (desc->life->reload == NULL) {
        log_needs_restart(
            node, item->section,
            "the plugin cannot reload options: the change takes effect after a restart");
        return false;
    }
    struct sti_err cause = {0};
    int status = desc->life->reload(item->self, changed ? change->conf : item->conf, &cause);
    if (status != STI_OK) {
        krn_log_event(node->args.log, STI_LOG_ERROR, "reload_refused",
                      "a plugin instance refused its changed options and keeps the old ones",
                      STI_F_STR("instance", item->name), STI_F_STR("error", cause.msg));
        if (*first == STI_OK) {
            *first = sti_err_set(err, status, "%s (%s): reload: %s", item->section,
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

static void apply_node(struct krn_node *node, apr_pool_t *scratch, struct krn_node_conf *conf)
{
    if (merge(node, scratch, "node", krn_node_options, &node->conf, conf)) {
        node->conf = *conf;
        krn_log_levels_keep(node);
        (void)krn_log_levels_apply(node, &node->conf, false, NULL); /* checked before */
    }
}

int krn_node_reload(struct krn_node *node, struct sti_err *err)
{
    apr_pool_t *scratch;
    struct krn_config *config;
    struct krn_node_conf *node_conf = NULL;
    apr_pool_create(&scratch, node->pool);
    struct change *changes = apr_pcalloc(scratch, (node->registry.count + 1) * sizeof *changes);
    int status =
        krn_config_read(scratch, node->args.config_path, node->args.sets, node->args.set_count,
                        node->builtin_names, node->root_keys, &config, err);
    if (status == STI_OK) {
        status = read_changes(node, scratch, config, &node_conf, changes, err);
    }
    bool sound = status == STI_OK;
    if (sound) {
        apply_node(node, scratch, node_conf);
    } else {
        krn_log_event(node->args.log, STI_LOG_ERROR, "reload_failed",
                      "the configuration is invalid and was not reloaded: nothing has changed",
                      STI_F_STR("error", err == NULL ? "" : err->msg));
    }
    for (size_t i = 0; i < node->registry.count; i++) {
        struct krn_instance *item = node->registry.items[i];
        bool taken = sound && apply_one(node, scratch, item, &changes[i], &status, err);
        if (!taken && changes[i].pool != NULL) {
            apr_pool_destroy(changes[i].pool);
        }
    }
    if (sound) {
        krn_log_event(node->args.log, STI_LOG_INFO, "reloaded", "reloaded the configuration",
                      STI_F_STR("config", node->args.config_path));
    }
    apr_pool_destroy(scratch);
    return status;
}
