/* describe.c -- texts about plugins: --list-plugins, and the check of a single file. */
#include <errno.h>
#include <inttypes.h>
#include <stdlib.h>
#include <string.h>

#include <apr_general.h>
#include <apr_strings.h>
#include <jansson.h>

#include "kernel/config/option.h"
#include "kernel/node_internal.h"
#include "kernel/plugin/loader.h"
#include "lib/base/xalloc.h"

static json_t *version_text(unsigned major, unsigned minor)
{
    char text[24];
    (void)snprintf(text, sizeof text, "%u.%u", major, minor);
    return json_string(text);
}

static json_t *interface_json(const char *id, unsigned major, unsigned minor, uint64_t caps)
{
    json_t *object = json_object();
    (void)json_object_set_new(object, "id", json_string(id));
    (void)json_object_set_new(object, "version", version_text(major, minor));
    (void)json_object_set_new(object, "caps", json_integer((json_int_t)caps));
    return object;
}

static json_t *option_json(const struct sti_option *opt)
{
    json_t *object = json_object();

    (void)json_object_set_new(object, "key", json_string(opt->key));
    (void)json_object_set_new(object, "type", json_string(kernel_option_type_text(opt->type)));
    (void)json_object_set_new(object, "default",
                              opt->def == NULL ? json_null() : json_string(opt->def));
    (void)json_object_set_new(object, "help", json_string(opt->help));
    return object;
}

/* Describe one plugin as a JSON object. */
static json_t *plugin_json(const char *instance, const struct kernel_plugin *plugin)
{
    const struct sti_plugin *desc = plugin->desc;
    json_t *object = json_object();
    json_t *ids = json_array();
    json_t *provides = json_array();
    json_t *needs = json_array();
    json_t *options = json_array();

    if (instance != NULL) {
        (void)json_object_set_new(object, "instance", json_string(instance));
    }

    (void)json_object_set_new(object, "file", json_string(plugin->file));
    (void)json_object_set_new(object, "path", json_string(plugin->path));
    (void)json_object_set_new(object, "name", json_string(desc->name));
    (void)json_object_set_new(object, "version", json_string(desc->version));
    (void)json_object_set_new(object, "abi", version_text(desc->abi_major, desc->abi_minor));
    (void)json_object_set_new(object, "license", json_string(desc->license));
    (void)json_object_set_new(object, "summary", json_string(desc->summary));

    for (size_t i = 0; desc->provides != NULL && desc->provides[i] != NULL; i++) {
        const struct sti_iface *f = desc->provides[i];
        (void)json_array_append_new(ids, json_string(f->id));
        (void)json_array_append_new(provides, interface_json(f->id, f->major, f->minor, f->caps));
    }

    for (size_t i = 0; desc->needs != NULL && desc->needs[i] != NULL; i++) {
        const struct sti_requirement *n = desc->needs[i];
        (void)json_array_append_new(needs, interface_json(n->iface, n->major, n->minor, n->caps));
    }

    for (size_t i = 0; desc->options != NULL && desc->options[i] != NULL; i++) {
        (void)json_array_append_new(options, option_json(desc->options[i]));
    }

    (void)json_object_set_new(object, "interfaces", ids);
    (void)json_object_set_new(object, "provides", provides);
    (void)json_object_set_new(object, "needs", needs);
    (void)json_object_set_new(object, "options", options);
    return object;
}

/* `storage_mmap.so  storage_mmap 0.1.0  ABI 1.0  streamit.storage 1.0` */
static void plugin_line(const char *instance, const struct kernel_plugin *plugin, FILE *out)
{
    const struct sti_plugin *desc = plugin->desc;

    fprintf(out, "%-24s %s %s  ABI %u.%u ", plugin->file, desc->name, desc->version,
            desc->abi_major, desc->abi_minor);

    for (size_t i = 0; desc->provides != NULL && desc->provides[i] != NULL; i++) {
        const struct sti_iface *f = desc->provides[i];
        fprintf(out, " %s %u.%u", f->id, f->major, f->minor);
    }

    if (instance != NULL && strcmp(instance, desc->name) != 0) {
        fprintf(out, "  (instance %s)", instance);
    }
    fputc('\n', out);
}

int kernel_node_list(struct kernel_node *node, FILE *out, bool json, struct sti_err *err)
{
    json_t *plugins = json ? json_array() : NULL;

    for (size_t i = 0; i < node->registry->count; i++) {
        const struct kernel_instance *item = node->registry->items[i];
        if (json) {
            (void)json_array_append_new(plugins, plugin_json(item->name, &item->plugin));
        } else {
            plugin_line(item->name, &item->plugin, out);
        }
    }

    if (json) {
        (void)json_dumpf(plugins, out, JSON_INDENT(2));
        fputc('\n', out);
        json_decref(plugins);
    }

    /* The output is buffered, so a write error may show only now. */
    if (fflush(out) != 0) {
        return sti_err_set(err, STI_E_IO, "cannot write the list: %s", strerror(errno));
    }
    return STI_OK;
}

static void describe_text(const struct kernel_plugin *plugin, FILE *out)
{
    const struct sti_plugin *desc = plugin->desc;

    plugin_line(NULL, plugin, out);
    fprintf(out, "  summary  %s\n  license  %s\n", desc->summary, desc->license);

    for (size_t i = 0; desc->needs != NULL && desc->needs[i] != NULL; i++) {
        const struct sti_requirement *n = desc->needs[i];
        fprintf(out, "  needs    %s %u.%u%s\n", n->iface, n->major, n->minor,
                (n->flags & STI_NEED_OPTIONAL) != 0 ? " (optional)" : "");
    }

    for (size_t i = 0; desc->options != NULL && desc->options[i] != NULL; i++) {
        const struct sti_option *opt = desc->options[i];
        fprintf(out, "  option   %s = %s: %s\n", opt->key, opt->def == NULL ? "(none)" : opt->def,
                opt->help);
    }
}

/* Load a plugin file, pass it to `visit`, and unload it. */
static int with_plugin(const char *path,
                       void (*visit)(void *arg, const struct kernel_plugin *plugin), void *arg,
                       struct sti_err *err)
{
    /* The loader takes no relative path, but a user on the command line expects one to work. */
    char *full = realpath(path, NULL);
    if (full == NULL) {
        return sti_err_set(err, STI_E_PLUGIN_REFUSED, "%s: %s", path, strerror(errno));
    }

    apr_pool_t *pool;
    if (apr_initialize() != APR_SUCCESS || apr_pool_create(&pool, NULL) != APR_SUCCESS) {
        free(full);
        return sti_err_set(err, STI_E_NO_MEMORY, "kernel: cannot set up memory pools");
    }

    struct kernel_plugin plugin;

    /* An absolute path needs no plugin folder. */
    int status = kernel_loader_open(pool, "", full, &plugin, err);
    if (status == STI_OK) {
        visit(arg, &plugin);
        kernel_loader_close(&plugin);
    }

    apr_pool_destroy(pool);
    apr_terminate();
    free(full);
    return status;
}

struct check {
    bool json;
    char *text;
};

static void check_visit(void *arg, const struct kernel_plugin *plugin)
{
    struct check *check = arg;

    if (check->json) {
        json_t *object = plugin_json(NULL, plugin);
        check->text = xcheck(json_dumps(object, JSON_INDENT(2)));
        json_decref(object);
        return;
    }

    size_t size = 0;
    FILE *out = xcheck(open_memstream(&check->text, &size));
    describe_text(plugin, out);
    (void)fclose(out);
    (void)xcheck(check->text);
}

int kernel_plugin_check(const char *path, bool json, char **text, struct sti_err *err)
{
    struct check check = {.json = json};
    int status = with_plugin(path, check_visit, &check, err);
    *text = check.text;
    return status;
}

struct show {
    void (*visit)(void *arg, const char *file, const struct sti_plugin *desc);
    void *arg;
};

static void show_visit(void *arg, const struct kernel_plugin *plugin)
{
    const struct show *show = arg;
    show->visit(show->arg, plugin->file, plugin->desc);
}

int kernel_plugin_visit(const char *path,
                        void (*visit)(void *arg, const char *file, const struct sti_plugin *desc),
                        void *arg, struct sti_err *err)
{
    struct show show = {.visit = visit, .arg = arg};
    return with_plugin(path, show_visit, &show, err);
}
