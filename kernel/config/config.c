/* config.c -- reads sections of the configuration with libconfig, and applies --set. */
#include "kernel/config/config.h"

#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include <apr_strings.h>
#include <apr_tables.h>
#include <libconfig.h>

#include "kernel/config/config_text.h"
#include "kernel/config/foreign.h"
#include "kernel/config/option.h"
#include "lib/base/secret.h"

/* One --set, or one call of kernel_config_override. */
struct set {
    const char *path;  /* left of the '=' */
    const char *value; /* right of it */
    const char *where; /* for messages */
    bool used;
};

struct kernel_config {
    apr_pool_t *pool;
    config_t cfg;
    struct kernel_config_text text;
    const char *path;
    struct set *sets;
    size_t set_count;
    size_t override_count; /* the first of `sets` are from kernel_config_override */
    const char *const *builtins, *const *roots;
    config_setting_t *plugins; /* NULL: none */
    const char *default_host;  /* replaces wildcard addresses as a default; or NULL */
};

enum { INSTANCE_NAME_MAX = 64 };

static const char file_key[] = "file";
static const char path_letters[] =
    "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-*.[]";

/* ---- places and types ---------------------------------------------------------------------- */

/* "FILE:LINE: PATH" of a setting, with which messages begin. */
static const char *place(struct kernel_config *config, apr_pool_t *pool, const config_setting_t *at,
                         const char *path)
{
    struct kernel_config_line origin = kernel_config_text_origin(&config->text, at->line);
    return apr_psprintf(pool, "%s:%u: %s", origin.file, origin.line, path);
}

/* Describe a setting for "found ...". The value is hidden if it belongs to no option, because it
 * could be a misplaced secret. */
static const char *found_text(apr_pool_t *pool, const struct sti_option *opt,
                              const config_setting_t *at)
{
    bool secret = opt == NULL || (opt->flags & STI_OPT_SECRET) != 0;

    switch (at->type) {
    case CONFIG_TYPE_GROUP:
        return "a group";
    case CONFIG_TYPE_INT:
        if (secret) {
            return "an integer";
        }
        return apr_psprintf(pool, "the integer %d", at->value.ival);
    case CONFIG_TYPE_INT64:
        if (secret) {
            return "an integer";
        }
        return apr_psprintf(pool, "the integer %" APR_INT64_T_FMT, (apr_int64_t)at->value.llval);
    case CONFIG_TYPE_FLOAT:
        if (secret) {
            return "a fraction";
        }
        return apr_psprintf(pool, "the fraction %g", at->value.fval);
    case CONFIG_TYPE_STRING:
        if (secret) {
            return "a string";
        }
        return apr_psprintf(pool, "the string '%s'", at->value.sval);
    case CONFIG_TYPE_BOOL:
        return at->value.ival ? "true" : "false";
    default:
        return "a list";
    }
}

static int wrong_type(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                      const config_setting_t *at, struct sti_err *err)
{
    const char *expected = kernel_option_type_text(opt->type);

    for (size_t i = 0; opt->type == STI_OPT_ENUM && opt->choices[i] != NULL; i++) {
        if (i == 0) {
            expected = apr_psprintf(pool, "one of \"%s\"", opt->choices[i]);
        } else {
            expected = apr_psprintf(pool, "%s, \"%s\"", expected, opt->choices[i]);
        }
    }

    return sti_err_set(err, STI_E_CONFIG, "%s: expected %s, found %s", where, expected,
                       found_text(pool, opt, at));
}

static int unknown_key(const char *where, const char *what, const char *meant, struct sti_err *err)
{
    if (meant == NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s: unknown %s", where, what);
    }
    return sti_err_set(err, STI_E_CONFIG, "%s: unknown %s; did you mean '%s'?", where, what, meant);
}

/* ---- one group by its table ---------------------------------------------------------------- */

static int fill_group(struct kernel_config *config, apr_pool_t *pool, const char *path,
                      config_setting_t *group, const struct sti_option *const *table, bool has_file,
                      void *conf, struct sti_err *err);

static int fill_strings(struct kernel_config *config, apr_pool_t *pool,
                        const struct sti_option *opt, const char *path, config_setting_t *at,
                        void *conf, struct sti_err *err)
{
    const char *where = place(config, pool, at, path);

    /* libconfig calls ( ... ) a list and [ ... ] an array. Both are accepted. */
    if (!config_setting_is_list(at) && !config_setting_is_array(at)) {
        return wrong_type(pool, opt, where, at, err);
    }

    size_t count = (size_t)config_setting_length(at);
    const char **items = apr_pcalloc(pool, (count + 1) * sizeof *items);

    for (unsigned i = 0; i < count; i++) {
        config_setting_t *item = config_setting_get_elem(at, i);
        if (item->type != CONFIG_TYPE_STRING) {
            return wrong_type(pool, opt, where, item, err);
        }
        items[i] = item->value.sval;
    }

    struct sti_option_strings strings = {.count = count, .items = items};
    return kernel_option_store_strings(pool, opt, where, strings, conf, err);
}

/* Fill the STI_OPT_PLACE options of one group of a list. */
static void fill_places(const struct sti_option *const *table, const char *where, void *group)
{
    for (; *table != NULL; table++) {
        if ((*table)->type == STI_OPT_PLACE) {
            memcpy((char *)group + (*table)->offset, &where, sizeof where);
        }
    }
}

static int fill_groups(struct kernel_config *config, apr_pool_t *pool, const struct sti_option *opt,
                       const char *path, config_setting_t *at, void *conf, struct sti_err *err)
{
    const char *where = place(config, pool, at, path);
    if (!config_setting_is_list(at)) {
        return wrong_type(pool, opt, where, at, err);
    }

    size_t count = (size_t)config_setting_length(at);
    if (opt->max > 0 && ((int64_t)count < opt->min || (int64_t)count > opt->max)) {
        return sti_err_set(err, STI_E_CONFIG, "%s: %zu groups: expected %" PRId64 " to %" PRId64,
                           where, count, opt->min, opt->max);
    }

    const void **groups = apr_pcalloc(pool, (count + 1) * sizeof *groups);
    for (unsigned i = 0; i < count; i++) {
        config_setting_t *item = config_setting_get_elem(at, i);
        const char *group_path = apr_psprintf(pool, "%s[%u]", path, i);

        if (!config_setting_is_group(item)) {
            return wrong_type(pool, opt, place(config, pool, item, group_path), item, err);
        }

        void *group = apr_pcalloc(pool, opt->nested_size);
        fill_places(opt->nested, place(config, pool, item, group_path), group);

        const bool has_file = false; /* only the section of an instance has that key */
        int status = fill_group(config, pool, group_path, item, opt->nested, has_file, group, err);
        if (status != STI_OK) {
            return status;
        }
        groups[i] = group;
    }

    struct sti_option_rows value = {.count = count, .rows = groups};
    memcpy((char *)conf + opt->offset, &value, sizeof value);
    return STI_OK;
}

static int fill_int(struct kernel_config *config, apr_pool_t *pool, const struct sti_option *opt,
                    const char *path, config_setting_t *at, void *conf, struct sti_err *err)
{
    const char *where = place(config, pool, at, path);

    /* A number with a unit, such as "8M", is a string for libconfig. */
    if (at->type == CONFIG_TYPE_STRING && opt->unit != NULL) {
        return kernel_option_store_number(opt, where, at->value.sval, conf, err);
    }
    if (at->type != CONFIG_TYPE_INT && at->type != CONFIG_TYPE_INT64) {
        return wrong_type(pool, opt, where, at, err);
    }

    int64_t value = at->type == CONFIG_TYPE_INT ? at->value.ival : at->value.llval;
    return kernel_option_store_number(opt, where, apr_psprintf(pool, "%" APR_INT64_T_FMT, value),
                                      conf, err);
}

static int fill_value(struct kernel_config *config, apr_pool_t *pool, const struct sti_option *opt,
                      const char *path, config_setting_t *at, void *conf, struct sti_err *err)
{
    const char *where = place(config, pool, at, path);

    /* A reference to a variable or a file is a string, whatever the type of the option. */
    if (at->type == CONFIG_TYPE_STRING && kernel_option_is_scalar_reference(opt, at->value.sval)) {
        return kernel_option_store_text(pool, opt, where, at->value.sval, conf, err);
    }

    switch (opt->type) {
    case STI_OPT_INT:
        return fill_int(config, pool, opt, path, at, conf, err);
    case STI_OPT_BOOL:
        if (at->type != CONFIG_TYPE_BOOL) {
            return wrong_type(pool, opt, where, at, err);
        }
        kernel_option_store_bool(opt, at->value.ival != 0, conf);
        return STI_OK;
    case STI_OPT_STRING:
        if (at->type != CONFIG_TYPE_STRING) {
            return wrong_type(pool, opt, where, at, err);
        }
        return kernel_option_store_string(pool, opt, where, at->value.sval, conf, err);
    case STI_OPT_ENUM:
        if (at->type != CONFIG_TYPE_STRING) {
            return wrong_type(pool, opt, where, at, err);
        }
        return kernel_option_store_enum(opt, where, at->value.sval, conf, err);
    case STI_OPT_STRINGS:
        return fill_strings(config, pool, opt, path, at, conf, err);
    default:
        return fill_groups(config, pool, opt, path, at, conf, err);
    }
}

static const struct sti_option *find_option(const struct sti_option *const *table, const char *key)
{
    for (; table != NULL && *table != NULL; table++) {
        if ((*table)->type != STI_OPT_PLACE && strcmp((*table)->key, key) == 0) {
            return *table;
        }
    }
    return NULL;
}

static const char *suggest_option(const char *key, const struct sti_option *const *table,
                                  bool has_file)
{
    static const char *const file_words[] = {file_key, NULL};

    const char *meant = kernel_option_suggest_key(key, table);
    if (meant == NULL && has_file) {
        meant = kernel_option_suggest(key, file_words);
    }
    return meant;
}

/* Apply the overrides of one section. @return STI_OK, STI_E_CONFIG */
static int apply_sets(struct kernel_config *config, apr_pool_t *pool, const char *path,
                      const struct sti_option *const *table, bool has_file, void *conf,
                      struct sti_err *err)
{
    size_t len = strlen(path);

    for (size_t i = 0; i < config->set_count; i++) {
        struct set *set = &config->sets[i];
        if (strncmp(set->path, path, len) != 0 || set->path[len] != '.') {
            continue;
        }

        const char *key = set->path + len + 1;
        const char *where = set->where;
        const struct sti_option *opt = find_option(table, key);
        set->used = true;

        /* `file` is in no table: kernel_config_instance_file has read it. */
        bool is_file = opt == NULL && has_file && strcmp(key, file_key) == 0;
        if (is_file) {
            continue;
        }

        if (opt == NULL) {
            const char *what = apr_psprintf(pool, "option '%s'", key);
            return unknown_key(where, what, suggest_option(key, table, has_file), err);
        }

        int status = kernel_option_store_text(pool, opt, where, set->value, conf, err);
        if (status != STI_OK) {
            return status;
        }
    }

    return STI_OK;
}

static bool has_set(const struct kernel_config *config, const char *path, const char *key)
{
    size_t len = strlen(path);

    for (size_t i = 0; i < config->set_count; i++) {
        const char *set = config->sets[i].path;
        if (strncmp(set, path, len) == 0 && set[len] == '.' && strcmp(set + len + 1, key) == 0) {
            return true;
        }
    }
    return false;
}

static void default_host_apply(apr_pool_t *pool, const char *host,
                               const struct sti_option *const *table, void *conf)
{
    for (; table != NULL && *table != NULL; table++) {
        if (kernel_option_is_host(*table)) {
            const char *copy = apr_pstrdup(pool, host);
            memcpy((char *)conf + (*table)->offset, &copy, sizeof copy);
        }
    }
}

/* Read one group: apply the defaults and the file's values, and refuse unknown and missing keys. */
static int fill_group(struct kernel_config *config, apr_pool_t *pool, const char *path,
                      config_setting_t *group, const struct sti_option *const *table, bool has_file,
                      void *conf, struct sti_err *err)
{
    int status = kernel_option_defaults(pool, table, path, conf, err);
    if (status != STI_OK) {
        return status;
    }

    if (config->default_host != NULL) {
        default_host_apply(pool, config->default_host, table, conf);
    }

    /* A section that the file lacks is read like an empty one. */
    int count = group == NULL ? 0 : config_setting_length(group);
    for (int i = 0; i < count; i++) {
        config_setting_t *at = config_setting_get_elem(group, (unsigned)i);
        const char *at_path = apr_pstrcat(pool, path, ".", at->name, NULL);
        const char *where = place(config, pool, at, at_path);

        const struct sti_option *opt = find_option(table, at->name);
        bool is_file = opt == NULL && has_file && strcmp(at->name, file_key) == 0;
        if (is_file) {
            continue;
        }

        if (opt == NULL) {
            const char *hint = table == NULL || *table == NULL ? " (it takes no options)" : "";
            const char *what = apr_psprintf(pool, "option '%s'%s", at->name, hint);
            return unknown_key(where, what, suggest_option(at->name, table, has_file), err);
        }
        if ((opt->flags & STI_OPT_ROOT) != 0) {
            return sti_err_set(
                err, STI_E_CONFIG,
                "%s: '%s' belongs at the top level of the file, outside the groups: move it there",
                where, at->name);
        }

        status = fill_value(config, pool, opt, at_path, at, conf, err);
        if (status != STI_OK) {
            return status;
        }
    }

    /* A required option may also come from a --set, which is applied later. */
    for (size_t i = 0; table != NULL && table[i] != NULL; i++) {
        const struct sti_option *opt = table[i];
        if ((opt->flags & STI_OPT_REQUIRED) == 0 || has_set(config, path, opt->key)) {
            continue;
        }
        if (group != NULL && config_setting_get_member(group, opt->key) != NULL) {
            continue;
        }

        const char *where;
        if (group != NULL) {
            where = place(config, pool, group, path);
        } else {
            where = apr_psprintf(pool, "%s: %s", config->path, path);
        }
        return sti_err_set(err, STI_E_CONFIG, "%s: missing option '%s': expected %s, found nothing",
                           where, opt->key, kernel_option_type_text(opt->type));
    }

    return STI_OK;
}

/* Read the top-level options of a built-in plugin. */
static int fill_roots(struct kernel_config *config, apr_pool_t *pool,
                      const struct sti_option *const *table, void *conf, struct sti_err *err)
{
    config_setting_t *root = config_root_setting(&config->cfg);

    for (; table != NULL && *table != NULL; table++) {
        const struct sti_option *opt = *table;
        if ((opt->flags & STI_OPT_ROOT) == 0) {
            continue;
        }

        config_setting_t *at = config_setting_get_member(root, opt->key);
        if (at == NULL) {
            continue;
        }

        int status = fill_value(config, pool, opt, opt->key, at, conf, err);
        if (status != STI_OK) {
            return status;
        }
    }
    return STI_OK;
}

/* ---- the whole file ------------------------------------------------------------------------ */

static int parse_sets(struct kernel_config *config, const char *const *sets, size_t count,
                      struct sti_err *err)
{
    config->sets = apr_pcalloc(config->pool, (count + 1) * sizeof *config->sets);
    for (size_t i = 0; i < count; i++) {
        const char *equals = strchr(sets[i], '=');
        size_t len = strspn(sets[i], path_letters); /* what follows may be a secret */
        if (equals != sets[i] + len || memchr(sets[i], '.', (size_t)(equals - sets[i])) == NULL) {
            return sti_err_set(err, STI_E_CONFIG,
                               "--set %.*s: expected PATH=VALUE, such as node.data_dir=data",
                               (int)len, sets[i]);
        }

        config->sets[i] = (struct set){
            .path = apr_pstrndup(config->pool, sets[i], (apr_size_t)(equals - sets[i])),
            .value = equals + 1,
            .where = apr_psprintf(config->pool, "--set %.*s", (int)len, sets[i])};
    }

    config->set_count = count;
    return STI_OK;
}

static size_t word_count(const char *const *words)
{
    size_t count = 0;
    while (words != NULL && words[count] != NULL) {
        count++;
    }
    return count;
}

/* The names that may stand at the top level of the file, NULL-terminated. */
static const char **top_words(const struct kernel_config *config)
{
    size_t count = word_count(config->builtins);
    size_t root_count = word_count(config->roots);
    const char **words = apr_pcalloc(config->pool, (count + root_count + 3) * sizeof *words);

    words[0] = "node";
    words[1] = "plugins";

    for (size_t i = 0; i < count; i++) {
        words[i + 2] = config->builtins[i];
    }

    for (size_t i = 0; config->roots != NULL && i < root_count; i++) {
        words[count + 2 + i] = config->roots[i];
    }
    return words;
}

static bool is_word(const char *word, const char *const *words)
{
    for (; *words != NULL; words++) {
        if (strcmp(*words, word) == 0) {
            return true;
        }
    }
    return false;
}

static int check_top(struct kernel_config *config, struct sti_err *err)
{
    config_setting_t *root = config_root_setting(&config->cfg);
    const char **words = top_words(config);

    for (int i = 0; i < config_setting_length(root); i++) {
        config_setting_t *at = config_setting_get_elem(root, (unsigned)i);
        const char *where = place(config, config->pool, at, at->name);

        if (!is_word(at->name, words)) {
            const char *what = apr_psprintf(config->pool, "group '%s'", at->name);
            return unknown_key(where, what, kernel_option_suggest(at->name, words), err);
        }

        bool is_root = config->roots != NULL && is_word(at->name, config->roots);
        if (!is_root && !config_setting_is_group(at)) {
            return sti_err_set(err, STI_E_CONFIG, "%s: expected a group, found %s", where,
                               found_text(config->pool, NULL, at));
        }
    }

    config->plugins = config_setting_get_member(root, "plugins");
    for (size_t i = 0; i < kernel_config_instance_count(config); i++) {
        config_setting_t *at = config_setting_get_elem(config->plugins, (unsigned)i);
        const char *path = apr_pstrcat(config->pool, "plugins.", at->name, NULL);
        const char *where = place(config, config->pool, at, path);

        if (!config_setting_is_group(at)) {
            return sti_err_set(err, STI_E_CONFIG, "%s: expected a group, found %s", where,
                               found_text(config->pool, NULL, at));
        }

        /* Built-in plugins are instances too, and instances are found by name. */
        if (is_word(at->name, words)) {
            return sti_err_set(err, STI_E_CONFIG, "%s: the name is taken: rename the instance",
                               where);
        }
        if (strlen(at->name) > INSTANCE_NAME_MAX) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%s: the name is longer than %d bytes: rename the instance", where,
                               INSTANCE_NAME_MAX);
        }
    }

    return STI_OK;
}

static apr_status_t destroy_cfg(void *arg)
{
    config_destroy(arg);
    return APR_SUCCESS;
}

int kernel_config_read(apr_pool_t *pool, const char *path, const char *const *sets,
                       size_t set_count, const char *const *builtins, const char *const *roots,
                       struct kernel_config **out, struct sti_err *err)
{
    *out = NULL;
    struct kernel_config *config = apr_pcalloc(pool, sizeof *config);
    config->pool = pool;
    config->path = apr_pstrdup(pool, path);
    config->builtins = builtins;
    config->roots = roots;

    int status = kernel_config_text_read(pool, path, &config->text, err);
    if (status != STI_OK) {
        return status;
    }

    /* libconfig allocates outside the pool, so its tree is freed by a cleanup. */
    config_init(&config->cfg);
    apr_pool_cleanup_register(pool, &config->cfg, destroy_cfg, apr_pool_cleanup_null);

    if (config_read_string(&config->cfg, config->text.text) != CONFIG_TRUE) {
        const char *kind = kernel_config_foreign_kind(config->text.text);
        if (kind != NULL) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%.70s is %s, but StreamIt has its own format. Start from "
                               "etc/standalone.cfg, and see \"Broker settings\" in "
                               "docs/guides/kafka.md",
                               path, kind);
        }

        /* libconfig counts the lines of the text in which each @include is expanded. */
        struct kernel_config_line origin =
            kernel_config_text_origin(&config->text, (unsigned)config_error_line(&config->cfg));
        const char *reason = config_error_text(&config->cfg);
        bool is_vague = strcmp(reason, "syntax error") == 0;
        return sti_err_set(
            err, STI_E_CONFIG, "%s:%u: %s%s", origin.file, origin.line, reason,
            is_vague ? ": expected NAME = VALUE; with a text in straight double quotes" : "");
    }

    status = check_top(config, err);
    if (status != STI_OK) {
        return status;
    }

    status = parse_sets(config, sets, set_count, err);
    if (status != STI_OK) {
        return status;
    }

    *out = config;
    return STI_OK;
}

size_t kernel_config_instance_count(const struct kernel_config *config)
{
    return config->plugins == NULL ? 0 : (size_t)config_setting_length(config->plugins);
}

const char *kernel_config_instance(const struct kernel_config *config, size_t i)
{
    return config_setting_get_elem(config->plugins, (unsigned)i)->name;
}

int kernel_config_instance_file(struct kernel_config *config, apr_pool_t *pool,
                                const char *instance, const char **file, const char **where,
                                struct sti_err *err)
{
    config_setting_t *group = config_setting_get_member(config->plugins, instance);
    config_setting_t *at = config_setting_get_member(group, file_key);
    const char *path = apr_pstrcat(pool, "plugins.", instance, NULL);
    const char *file_path = apr_pstrcat(pool, path, ".", file_key, NULL);

    *file = apr_pstrcat(pool, instance, ".so", NULL);
    if (at == NULL) {
        *where = place(config, pool, group, path);
    } else {
        *where = place(config, pool, at, file_path);
        if (at->type != CONFIG_TYPE_STRING) {
            return sti_err_set(err, STI_E_CONFIG, "%s: expected a string, found %s", *where,
                               found_text(pool, NULL, at));
        }
        *file = apr_pstrdup(pool, at->value.sval);
    }

    /* As for options, the last --set wins. */
    for (size_t i = 0; i < config->set_count; i++) {
        if (strcmp(config->sets[i].path, file_path) == 0) {
            *file = config->sets[i].value;
            *where = apr_psprintf(pool, "--set %s", file_path);
        }
    }

    return STI_OK;
}

apr_pool_t *kernel_config_pool(const struct kernel_config *config)
{
    return config->pool;
}

void kernel_config_override(struct kernel_config *config, const char *path, const char *value,
                            const char *origin)
{
    struct set *sets = apr_pcalloc(config->pool, (config->set_count + 1) * sizeof *sets);
    size_t at = config->override_count++;

    /* Later entries win, so an override goes before every --set of the command line. */
    memcpy(sets, config->sets, at * sizeof *sets);
    memcpy(sets + at + 1, config->sets + at, (config->set_count - at) * sizeof *sets);
    sets[at] = (struct set){
        .path = path, .value = value, .where = apr_pstrcat(config->pool, origin, ": ", path, NULL)};
    config->sets = sets;
    config->set_count++;
}

void kernel_config_default_host(struct kernel_config *config, const char *host)
{
    if (config->default_host == NULL) {
        config->default_host = host;
    }
}

const char *kernel_config_string(struct kernel_config *config, const char *path)
{
    const char *text = NULL;
    (void)config_lookup_string(&config->cfg, path, &text);

    for (size_t i = 0; i < config->set_count; i++) {
        if (strcmp(config->sets[i].path, path) == 0) {
            text = config->sets[i].value;
        }
    }

    /* kernel_config_section reports a reference that cannot be read. */
    static const struct sti_option plain = {0};
    const char *value;
    bool is_set =
        text != NULL && secret_resolve(config->pool, &plain, path, text, &value, NULL) == STI_OK;
    return is_set ? value : NULL;
}

void kernel_config_topic_add(struct kernel_config *config, const char *name, int partitions,
                             const char *setting)
{
    config_setting_t *root = config_root_setting(&config->cfg);
    config_setting_t *list = config_setting_get_member(root, "topics");
    if (list == NULL) {
        list = config_setting_add(root, "topics", CONFIG_TYPE_LIST);
    }
    if (list == NULL || !config_setting_is_list(list)) {
        return; /* kernel_config_section refuses it */
    }

    config_setting_t *row = config_setting_add(list, NULL, CONFIG_TYPE_GROUP);
    (void)config_setting_set_string(config_setting_add(row, "name", CONFIG_TYPE_STRING), name);
    (void)config_setting_set_int(config_setting_add(row, "partitions", CONFIG_TYPE_INT),
                                 partitions);
    if (setting != NULL) {
        (void)config_setting_set_string_elem(config_setting_add(row, "config", CONFIG_TYPE_ARRAY),
                                             -1, setting);
    }
}

void kernel_config_instance_add(struct kernel_config *config, const char *instance,
                                const char *file)
{
    config_setting_t *group = config_setting_add(config->plugins, instance, CONFIG_TYPE_GROUP);
    if (group != NULL) {
        (void)config_setting_set_string(config_setting_add(group, file_key, CONFIG_TYPE_STRING),
                                        file);
    }
}

void kernel_config_instance_remove(struct kernel_config *config, size_t i)
{
    (void)config_setting_remove_elem(config->plugins, (unsigned)i);
}

int kernel_config_section(struct kernel_config *config, apr_pool_t *pool, const char *section,
                          const struct sti_option *const *table, uint64_t conf_size, void **conf,
                          struct sti_err *err)
{
    static const char prefix[] = "plugins.";
    config_setting_t *group = config_setting_get_member(config_root_setting(&config->cfg), section);

    bool is_instance = strncmp(section, prefix, sizeof prefix - 1) == 0;
    if (is_instance && config->plugins != NULL) {
        group = config_setting_get_member(config->plugins, section + sizeof prefix - 1);
    }

    *conf = NULL;
    bool has_options = table != NULL && *table != NULL;
    void *filled = apr_pcalloc(pool, has_options ? conf_size : 0);

    int status = fill_group(config, pool, section, group, table, is_instance, filled, err);
    if (status != STI_OK) {
        return status;
    }

    if (!is_instance && has_options) {
        status = fill_roots(config, pool, table, filled, err);
        if (status != STI_OK) {
            return status;
        }
    }

    /* The overrides come last, so that they win over the file. */
    status = apply_sets(config, pool, section, table, is_instance, filled, err);
    if (status != STI_OK) {
        return status;
    }

    *conf = has_options ? filled : NULL;
    return STI_OK;
}

const char *kernel_config_where(struct kernel_config *config, apr_pool_t *pool, const char *section,
                                const char *key)
{
    const char *path = apr_pstrcat(pool, section, ".", key, NULL);
    config_setting_t *at = config_lookup(&config->cfg, path);

    if (has_set(config, section, key)) {
        return apr_pstrcat(pool, "--set ", path, NULL);
    }
    return at == NULL ? NULL : place(config, pool, at, path);
}

void kernel_config_skip(struct kernel_config *config, const char *section)
{
    size_t len = strlen(section);

    for (size_t i = 0; i < config->set_count; i++) {
        if (strncmp(config->sets[i].path, section, len) == 0 && config->sets[i].path[len] == '.') {
            config->sets[i].used = true;
        }
    }
}

int kernel_config_finish(struct kernel_config *config, struct sti_err *err)
{
    for (size_t i = 0; i < config->set_count; i++) {
        const struct set *set = &config->sets[i];
        if (set->used) {
            continue;
        }

        /* No section has taken this override. The rest only finds the most helpful message. Every
         * path has a dot: see parse_sets. */
        const char *where = set->where;
        char *head = apr_pstrdup(config->pool, set->path);
        char *dot = strchr(head, '.');
        *dot = '\0';

        if (config->roots != NULL && is_word(head, config->roots)) {
            return sti_err_set(err, STI_E_CONFIG,
                               "%s: a list of groups can only be given in the configuration file",
                               where);
        }

        if (strcmp(head, "plugins") != 0) {
            const char *what = apr_psprintf(config->pool, "group '%s'", head);
            return unknown_key(where, what, kernel_option_suggest(head, top_words(config)), err);
        }

        /* The path is plugins.NAME or plugins.NAME.OPTION. */
        char *end = strchr(dot + 1, '.');
        if (end != NULL) {
            *end = '\0';
        }

        size_t count = kernel_config_instance_count(config);
        const char **names = apr_pcalloc(config->pool, (count + 1) * sizeof *names);

        for (size_t k = 0; k < count; k++) {
            names[k] = kernel_config_instance(config, k);
            if (end == NULL && strcmp(names[k], dot + 1) == 0) {
                return sti_err_set(err, STI_E_CONFIG,
                                   "%s: this is the name of an instance: expected %s.OPTION=VALUE",
                                   where, where);
            }
        }

        const char *what =
            apr_psprintf(config->pool, "instance '%s' (not in %s)", dot + 1, config->path);
        return unknown_key(where, what, kernel_option_suggest(dot + 1, names), err);
    }

    return STI_OK;
}
