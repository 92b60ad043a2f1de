/* cmd_reload.c -- reload and plugin list: the commands about the plugin instances of one node. */
#include <string.h>

#include "cli.h"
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

static int run_list(struct cli *cli, int argc, char **argv)
{
    static const struct cli_column columns[] = {
        {"INSTANCE", "instance", 0},      {"FILE", "file", 0},
        {"VERSION", "version", 0},        {"GENERATION", "generation", 0},
        {"RESTART-NEEDED", "restart", 0}, {NULL, NULL, 0}};
    struct sti_admin_plugins *plugins;
    struct sti_err err;
    int status;

    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_list_plugins(cli->client, &plugins, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    json_t *rows = json_array();
    for (size_t i = 0; i < plugins->count; i++) {
        const struct sti_admin_instance *row = plugins->instances[i];
        json_array_append_new(rows,
                              json_pack("{s:s,s:s,s:s,s:s,s:I,s:s?}", "instance", row->name,
                                        "plugin", row->plugin, "file", row->file, "version",
                                        row->version, "generation", (json_int_t)row->generation,
                                        "restart", needs_restart(row) ? row->reason : NULL));
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:i,s:O}", "node", plugins->node_id, "plugins", rows));
    } else {
        cli_print_table(rows, columns);
    }

    json_decref(rows);
    sti_admin_plugins_free(plugins);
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
