/* log_levels.c -- the option node.log_levels, which sets the log level of single components.
 *
 * An entry is `component=level`. A component is "kernel", a built-in plugin or an instance. All
 * entries are checked before any is applied.
 */
#include <string.h>

#include <apr_strings.h>

#include "kernel/node_internal.h"

const char *const kernel_level_words[] = {"debug", "info", "warn", "error", NULL};

static bool is_component(const struct kernel_config *config, const char *const *builtins,
                         const char *name)
{
    if (strcmp(name, "kernel") == 0) {
        return true;
    }

    for (; *builtins != NULL; builtins++) {
        if (strcmp(*builtins, name) == 0) {
            return true;
        }
    }

    for (size_t i = 0; i < kernel_config_instance_count(config); i++) {
        if (strcmp(kernel_config_instance(config, i), name) == 0) {
            return true;
        }
    }
    return false;
}

static int parse(const char *text, struct kernel_log_component *out, struct sti_err *err)
{
    const char *equals = strchr(text, '=');
    size_t len = equals == NULL ? 0 : (size_t)(equals - text);
    if (len == 0 || len >= sizeof out->name) {
        return sti_err_set(err, STI_E_CONFIG,
                           "node.log_levels: expected COMPONENT=LEVEL, found \"%.80s\"", text);
    }

    memcpy(out->name, text, len);
    out->name[len] = '\0';

    for (out->level = 0; kernel_level_words[out->level] != NULL; out->level++) {
        if (strcmp(kernel_level_words[out->level], equals + 1) == 0) {
            return STI_OK;
        }
    }

    return sti_err_set(err, STI_E_CONFIG,
                       "node.log_levels: %s: expected debug, info, warn or error, found \"%.40s\"",
                       out->name, equals + 1);
}

int kernel_log_levels_check(const struct kernel_config *config, const char *const *builtins,
                            const struct kernel_node_conf *conf, struct sti_err *err)
{
    size_t count = conf->log_levels.count;
    if (count > KERNEL_LOG_COMPONENTS_MAX) {
        return sti_err_set(err, STI_E_CONFIG, "node.log_levels: %zu rows, expected at most %d",
                           count, KERNEL_LOG_COMPONENTS_MAX);
    }

    for (size_t i = 0; i < count; i++) {
        struct kernel_log_component component;
        int status = parse(conf->log_levels.items[i], &component, err);
        if (status != STI_OK) {
            return status;
        }

        if (!is_component(config, builtins, component.name)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "node.log_levels: there is no component \"%s\": expected kernel, or "
                               "the name of an instance",
                               component.name);
        }
    }

    return STI_OK;
}

void kernel_log_levels_apply(struct kernel_log *log, const struct kernel_node_conf *conf)
{
    struct kernel_log_component components[KERNEL_LOG_COMPONENTS_MAX];
    for (size_t i = 0; i < conf->log_levels.count; i++) {
        (void)parse(conf->log_levels.items[i], &components[i], NULL);
    }
    kernel_log_levels_set(log, conf->log_level, components, conf->log_levels.count);
}

void kernel_log_levels_keep(struct kernel_node *node)
{
    struct sti_option_strings *levels = &node->conf.log_levels;
    const char **items = apr_pcalloc(node->pool, (levels->count + 1) * sizeof *items);

    for (size_t i = 0; i < levels->count; i++) {
        items[i] = apr_pstrdup(node->pool, levels->items[i]);
    }
    levels->items = items;
}
