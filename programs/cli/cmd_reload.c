/* cmd_reload.c -- reload and plugin list: the commands about the plugin instances of one node. */
#include <stdcountof.h>
#include <string.h>

#include "call.h"
#include "streamit/reload.h"

enum { OPT_DRY_RUN = CLI_OPT_OWN };

static bool needs_restart(const struct sti_admin_instance *instance)
{
    return strcmp(instance->action, "restart") == 0;
}

/* Print the changes. Returns the number of those that need a restart. */
static size_t print_changes(const struct cli *cli, const struct sti_admin_plugins *plugins,
                            bool dry_run)
{
    static const struct cli_column columns[] = {{"INSTANCE", "instance", 0},
                                                {"ACTION", "action", 0},
                                                {"REASON", "reason", 0},
                                                {NULL, NULL, 0}};
    json_t *rows = json_array();
    size_t waiting = 0;

    for (size_t i = 0; i < plugins->count; i++) {
        const struct sti_admin_instance *row = plugins->instances[i];
        json_array_append_new(rows, json_pack("{s:s,s:s,s:s}", "instance", row->name, "action",
                                              row->action, "reason", row->reason));
        waiting += needs_restart(row);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:i,s:b,s:O}", "node", plugins->node_id, "applied", !dry_run,
                                 "changes", rows));
    } else {
        cli_print_table(rows, columns);
    }

    json_decref(rows);
    return waiting;
}

static int run_reload(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_plugins *plugins;
    struct sti_err err;
    bool dry_run = false;
    int status, option;

    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        dry_run = true;
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_reload(cli->client, dry_run, &plugins, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (print_changes(cli, plugins, dry_run) > 0) {
        rc = sti_err_set(&err, STI_E_PRECONDITION,
                         "node %d needs a restart for the changes marked \"restart\"; %s",
                         plugins->node_id,
                         dry_run ? "this dry run has changed nothing" : "the others are in effect");
    } else if (!cli->json) {
        fprintf(stderr, dry_run ? "dry run: node %d is unchanged\n" : "reloaded node %d\n",
                plugins->node_id);
    }

    sti_admin_plugins_free(plugins);
    return rc == STI_OK ? CLI_OK : cli_error(rc, &err);
}

/* The JSON of `plugin list` has other names than PluginInstance, and scripts depend on them. */
static json_t *plugin_row(const json_t *instance)
{
    static const char *const same[] = {"plugin", "file", "version", "generation"};
    bool waits = strcmp(json_string_value(json_object_get(instance, "action")), "restart") == 0;

    json_t *row = json_pack("{s:O}", "instance", json_object_get(instance, "name"));
    for (size_t i = 0; i < countof(same); i++) {
        json_object_set(row, same[i], json_object_get(instance, same[i]));
    }
    json_object_set(row, "restart", waits ? json_object_get(instance, "reason") : json_null());
    return row;
}

static int run_list(struct cli *cli, int argc, char **argv)
{
    static const struct cli_column columns[] = {
        {"INSTANCE", "instance", 0},      {"FILE", "file", 0},
        {"VERSION", "version", 0},        {"GENERATION", "generation", 0},
        {"RESTART-NEEDED", "restart", 0}, {NULL, NULL, 0}};
    int status;

    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }

    Streamit__V1__ListPluginsRequest request = STREAMIT__V1__LIST_PLUGINS_REQUEST__INIT;
    json_t *response =
        cli_call(cli, "ListPlugins", &request.base, STI_CALL_IDEMPOTENT | STI_CALL_FIRST_SERVER);
    if (response == NULL) {
        return CLI_FAILED;
    }

    const json_t *instances = json_object_get(response, "instances");
    json_t *rows = json_array();
    for (size_t i = 0; i < json_array_size(instances); i++) {
        json_array_append_new(rows, plugin_row(json_array_get(instances, i)));
    }

    if (cli->json) {
        cli_print_json(
            json_pack("{s:O,s:O}", "node", json_object_get(response, "node_id"), "plugins", rows));
    } else {
        cli_print_table(rows, columns);
    }

    json_decref(rows);
    json_decref(response);
    return CLI_OK;
}

static const struct cli_option reload_options[] = {
    {"dry-run", NULL, OPT_DRY_RUN, "show what would happen, but change nothing"},
    {0},
};
const struct cli_command cli_reload = {
    "reload", "make a node apply its changed configuration file",
    "The node is the first one of --server. It reads its own file, as on SIGHUP, and\n"
    "adds, removes or replaces plugins. The command fails with CONFIG if the file is\n"
    "refused: nothing has changed then. It fails with PRECONDITION if some changes\n"
    "need a restart: the others are in effect then.\n\n"
    "Example:\n"
    "  streamit reload --dry-run\n",
    run_reload, reload_options};

const struct cli_command cli_plugin_list = {
    "plugin list", "list the plugin instances that a node runs",
    "The node is the first one of --server. GENERATION grows when a reload replaces an\n"
    "instance. RESTART-NEEDED is what the last reload could not apply.\n\n"
    "Example:\n"
    "  streamit plugin list\n",
    run_list, NULL};
