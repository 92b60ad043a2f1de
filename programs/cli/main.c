/* main.c -- the `streamit` command: global options, signals, and dispatch to the commands. */
#include <malloc.h>
#include <signal.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "commands.h"
#include "dev.h"
#include "exec.h"
#include "lib/base/arguments.h"
#include "lib/base/long_options.h"
#include "lib/base/secret.h"
#include "lib/base/stdfds.h"
#include "lib/base/xalloc.h"
#include "profile.h"

atomic_bool cli_interrupted;

const struct cli_entry cli_commands[] = {
    {&cli_dev, "Development"},
    {&cli_create_topic, "Topics"},
    {&cli_alter_topic, NULL},
    {&cli_describe_topic, NULL},
    {&cli_list_topics, NULL},
    {&cli_delete_topic, NULL},
    {&cli_delete_records, NULL},
    {&cli_release_topic, NULL},
    {&cli_find_leader, NULL},
    {&cli_elect_leaders, NULL},
    {&cli_reassign, NULL},
    {&cli_produce, "Records"},
    {&cli_consume, NULL},
    {&cli_copy, NULL},
    {&cli_schema_list, "Schemas"},
    {&cli_schema_describe, NULL},
    {&cli_schema_create, NULL},
    {&cli_schema_check, NULL},
    {&cli_schema_alter, NULL},
    {&cli_schema_delete, NULL},
    {&cli_list_groups, "Consumer groups and queue groups"},
    {&cli_describe_group, NULL},
    {&cli_alter_group, NULL},
    {&cli_reset_offsets, NULL},
    {&cli_list_failed, NULL},
    {&cli_retry_failed, NULL},
    {&cli_discard_failed, NULL},
    {&cli_delete_group, NULL},
    {&cli_list_transactions, "Transactions"},
    {&cli_describe_transaction, NULL},
    {&cli_abort_transaction, NULL},
    {&cli_upload, "Tiered storage"},
    {&cli_list_remote, NULL},
    {&cli_verify_remote, NULL},
    {&cli_restore_topic, NULL},
    {&cli_bench_produce, "Measurement"},
    {&cli_bench_consume, NULL},
    {&cli_bench_latency, NULL},
    {&cli_bench_end_to_end, NULL},
    {&cli_watch, NULL},
    {&cli_cluster, "Cluster"},
    {&cli_cluster_init, NULL},
    {&cli_cluster_recover, NULL},
    {&cli_cluster_finalize, NULL},
    {&cli_doctor, NULL},
    {&cli_clients, NULL},
    {&cli_node_list, NULL},
    {&cli_drain, NULL},
    {&cli_undrain, NULL},
    {&cli_remove_broker, NULL},
    {&cli_login, "Users and rights"},
    {&cli_logout, NULL},
    {&cli_user_create, NULL},
    {&cli_user_delete, NULL},
    {&cli_user_list, NULL},
    {&cli_acl_add, NULL},
    {&cli_acl_remove, NULL},
    {&cli_acl_list, NULL},
    {&cli_acl_check, NULL},
    {&cli_quota_set, "Quotas"},
    {&cli_quota_list, NULL},
    {&cli_quota_remove, NULL},
    {&cli_profile_create, "Profiles"},
    {&cli_profile_set, NULL},
    {&cli_profile_use, NULL},
    {&cli_profile_list, NULL},
    {&cli_profile_show, NULL},
    {&cli_profile_delete, NULL},
    {&cli_dump, "Files of a node"},
    {&cli_reload, "Plugins"},
    {&cli_plugin_list, NULL},
    {&cli_plugin_new, NULL},
    {&cli_plugin_check, NULL},
    {&cli_completion, "Shell"},
    {0},
};

/* If set, the first signal only sets cli_interrupted; otherwise it ends the process. */
static atomic_bool stops_gracefully;
/* The summary to print if a signal ends the process at once; `len` 0: none. */
static struct {
    char text[CLI_SUMMARY_MAX];
    size_t len;
    int fd;
} exit_summary;

/* The first signal requests a graceful stop, if that is enabled. The second ends the process. */
static void on_signal(int signo)
{
    (void)signo;
    if (cli_interrupted || !stops_gracefully) {
        if (!stops_gracefully && exit_summary.len > 0 &&
            write(exit_summary.fd, exit_summary.text, exit_summary.len) < 0) {
            /* the error cannot be reported */
        }
        cli_exec_terminate_all();
        _exit(CLI_INTERRUPTED);
    }
    cli_interrupted = true;
}

void cli_enable_graceful_stop(void)
{
    stops_gracefully = true;
}

void cli_set_exit_summary(const struct cli *cli, const char *verb)
{
    struct histogram *none = xcalloc(1, sizeof *none);

    cli_summary_text(cli,
                     &(struct cli_summary){.verb = verb, .interrupted = true, .latency_us = none},
                     exit_summary.text);
    exit_summary.fd = cli->json ? STDOUT_FILENO : STDERR_FILENO;
    exit_summary.len = strlen(exit_summary.text);
    free(none);
}

static void signals_init(void)
{
    struct sigaction action;

    memset(&action, 0, sizeof action);
    action.sa_handler = on_signal; /* no SA_RESTART, so that a blocked read returns */
    sigemptyset(&action.sa_mask);
    sigaction(SIGINT, &action, NULL);
    sigaction(SIGTERM, &action, NULL);
    signal(SIGPIPE, SIG_IGN);
}

/* True if the command changes data, and has no list of topics or groups. */
static bool changes_one_target(const struct cli_command *command)
{
    static const struct cli_command *const changing[] = {
        &cli_create_topic,   &cli_alter_topic,
        &cli_delete_records, &cli_release_topic,
        &cli_restore_topic,  &cli_upload,
        &cli_produce,        &cli_copy,
        &cli_alter_group,    &cli_reset_offsets,
        &cli_retry_failed,   &cli_discard_failed,
        &cli_delete_group,   &cli_abort_transaction,
        &cli_reassign,       &cli_elect_leaders,
        &cli_quota_set,      &cli_quota_remove,
        &cli_schema_create,  &cli_schema_alter,
        &cli_schema_delete,  NULL};

    for (size_t i = 0; changing[i] != NULL; i++) {
        if (changing[i] == command) {
            return true;
        }
    }
    return false;
}

/* Refuse a repeated option that says what to change: only its last value would count. */
static bool targets_are_unique(const struct cli *cli, int argc, char **argv)
{
    static const char *const targets[] = {
        "--topic",     "--partition",     "--group",   "--before", "--to",
        "--to-topic",  "--to-group",      "--id",      "--as",     "--replicas",
        "--principal", "--for-client-id", "--version", NULL};
    struct option options[CLI_OPTIONS_MAX];
    cli_getopt_table(options, cli->command->options);

    for (size_t i = 0; targets[i] != NULL; i++) {
        const struct option *target = long_options_find(options, targets[i]);
        int count = target == NULL ? 0 : cli_count_option(argc, argv, options, target->val);
        if (count > 1) {
            (void)cli_usage(cli, "%s takes one value, but is given %d times", targets[i], count);
            return false;
        }
    }
    return true;
}

/* Step over the word (*argv)[0] and the global options after it. Returns CLI_CONTINUE or the exit
 * status. */
static int next_word(struct cli *cli, int *argc, char ***argv, bool *help)
{
    static const struct cli_option own[] = {{"version", NULL, CLI_OPT_OWN, NULL}, {0}};
    struct option options[CLI_OPTIONS_MAX];
    int option, status = CLI_CONTINUE;

    cli_getopt_table(options, own);
    optind = 0;
    while (status == CLI_CONTINUE &&
           (option = cli_getopt(cli, *argc, *argv, "+:", options)) != -1) {
        if (option == CLI_OPT_HELP) {
            *help = true;
        } else if (option == CLI_OPT_OWN) {
            printf("streamit %s\n", STREAMIT_VERSION);
            status = CLI_OK;
        } else if (option == '?') {
            status = CLI_USAGE;
        } else {
            (void)cli_global_option(cli, option, optarg, &status);
        }
    }

    *argc -= optind;
    *argv += optind;
    return status;
}

/* Handle a noun without a verb: list its verbs. */
static int run_noun(const char *noun, bool help)
{
    if (help) {
        cli_print_verbs(stdout, noun);
        return CLI_OK;
    }

    fprintf(stderr, "streamit: \"%s\" needs a subcommand\n", noun);
    cli_print_verbs(stderr, noun);
    return CLI_USAGE;
}

static int run(struct cli *cli, int argc, char **argv)
{
    if (argc > 2 && strcmp(argv[1], "__complete") == 0) {
        cli_complete(cli, argc - 1, argv + 1);
        return CLI_OK;
    }

    bool help = false;
    int status = next_word(cli, &argc, &argv, &help);
    if (status == CLI_CONTINUE && argc > 0 && strcmp(argv[0], "help") == 0) {
        help = true;
        status = next_word(cli, &argc, &argv, &help);
    }
    if (status != CLI_CONTINUE) {
        return status;
    }

    if (argc == 0 && help) {
        cli_print_commands();
        return CLI_OK;
    }
    if (argc == 0) {
        return cli_usage(cli, "no command given");
    }

    /* Find the command, and leave its last word in argv[0]. */
    char *first = argv[0];
    if (cli_is_noun(first)) {
        status = next_word(cli, &argc, &argv, &help);
        if (status != CLI_CONTINUE) {
            return status;
        }
        if (argc == 0) {
            return run_noun(first, help);
        }
        if (!cli_select(cli, first, argv[0])) {
            return cli_unknown_command(cli, first, argv[0]);
        }
    } else if (!cli_select(cli, first, NULL)) {
        return cli_unknown_command(cli, first, argc > 1 ? argv[1] : "");
    }

    if (help) {
        cli_print_help(cli->command);
        return CLI_OK;
    }

    if (changes_one_target(cli->command) && !targets_are_unique(cli, argc, argv)) {
        return CLI_USAGE;
    }

    stops_gracefully = cli->command == &cli_dump || cli->command == &cli_bench_produce ||
                       cli->command == &cli_bench_consume || cli->command == &cli_bench_latency ||
                       cli->command == &cli_bench_end_to_end;
    optind = 0; /* GNU getopt: restart, permuting */
    return cli->command->run(cli, argc, argv);
}

/* Keep freed memory in the process. gRPC allocates a block for each read, and the page faults of
 * fresh blocks would cost about a tenth of the client's CPU (docs/guides/client.md, Throughput). */
static void tune_malloc(void)
{
    enum { MMAP_BYTES = 256 << 20, TRIM_BYTES = 512 << 20 };
    (void)mallopt(M_MMAP_THRESHOLD, MMAP_BYTES);
    (void)mallopt(M_TRIM_THRESHOLD, TRIM_BYTES);
}

int main(int argc, char **argv)
{
    struct cli_credentials credentials = {.flags = 0};
    struct cli cli = {
        .credentials = &credentials, .timeout_ms = 30000, .client_id = "streamit-cli"};

    argv = arguments_take(argc, argv);
    stdfds_init();
    tune_malloc();
    signals_init();

    int status = run(&cli, argc, argv);
    sti_client_free(cli.client);
    secret_free(credentials.secret);

    /* ferror also detects the failure of an earlier flush. */
    bool output_failed = fflush(stdout) != 0 || ferror(stdout) != 0;
    if (output_failed && status == CLI_OK && !cli_reader_gone()) {
        fprintf(stderr, "error: IO: standard output: cannot be written\n");
        status = CLI_FAILED;
    }

    return status;
}
