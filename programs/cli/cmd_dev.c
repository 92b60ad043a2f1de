/* cmd_dev.c -- `streamit dev`: its options, its output, and the commands of --interactive. */
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "dev.h"
#include "lib/base/secret.h"
#include "lib/base/units.h"
#include "lines.h"
#include "streamit/minmax.h"

enum {
    OPT_NODES = CLI_OPT_OWN,
    OPT_KAFKA_PORT,
    OPT_HTTP_PORT,
    OPT_REGISTRY_PORT,
    OPT_DATA_DIR,
    OPT_USER,
    OPT_SET,
    OPT_INTERACTIVE
};
enum { IDLE_US = 100000, COMMAND_BYTES_MAX = 4096, LOG_TAIL_BYTES = 4096, LOG_TAIL_LINES = 5 };

#define COMMANDS "start [NODE], stop [NODE], kill [NODE] or status"

/* ---- options --------------------------------------------------------------------------------- */

static int add_user(struct dev *dev, const char *text)
{
    int len = (int)strcspn(text, ":,");
    if (len == 0 || text[len] != ':' || text[len + 1] == '\0') {
        return cli_usage(dev->cli, "--user: expected NAME:PASSWORD");
    }

    const char *name = dev_format(dev, "%.*s", len, text), *password = text + len + 1;
    char *content = NULL;
    struct sti_err err;

    if (strncmp(password, "env:", strlen("env:")) == 0) {
        password = cli_or_env(NULL, password + strlen("env:"));
    } else if (strncmp(password, "file:", strlen("file:")) == 0) {
        const char *file = password + strlen("file:");
        if (file[0] != '\0') {
            (void)cli_secret_read(CLI_PASSWORD, file, name, &content, &err);
        }
        password = content;
    }

    bool is_missing = password == NULL || password[0] == '\0';
    if (!is_missing) {
        json_object_set_new_nocheck(dev->users, name, json_string_nocheck(password));
    }
    secret_free(content);

    if (is_missing) {
        return cli_usage(dev->cli, "--user %s: its variable or file is empty, or cannot be read",
                         name);
    }
    return CLI_CONTINUE;
}

static int add_setting(struct dev *dev, const char *text)
{
    const char *equals = strchr(text, '=');
    if (equals == NULL) {
        return cli_usage(dev->cli, "--set: expected PATH=VALUE, found \"%s\"", text);
    }

    const char *path = dev_format(dev, "%.*s", (int)(equals - text), text);
    if (strcmp(path, "node.node_id") == 0 || strcmp(path, "node.data_dir") == 0 ||
        strcmp(path, "node.cluster") == 0) {
        return cli_usage(dev->cli, "%s cannot be set: it follows from --nodes and --data-dir",
                         path);
    }

    dev_set(dev, path, equals + 1);
    return CLI_CONTINUE;
}

static int set_port(struct dev *dev, const char *option, int listener, const char *value)
{
    int64_t port;
    if (!cli_number(dev->cli, option, value, 0, UINT16_MAX, &port)) {
        return CLI_USAGE;
    }

    dev_set(dev, dev_listener_option(dev, listener, "port"), value);
    return CLI_CONTINUE;
}

/* Returns CLI_CONTINUE or CLI_USAGE. */
static int apply_option(struct dev *dev, int option, const char *value)
{
    int64_t number;

    switch (option) {
    case OPT_NODES:
        if (!cli_number(dev->cli, "nodes", value, 1, DEV_NODES_MAX, &number)) {
            return CLI_USAGE;
        }
        dev->count = (int)number;
        return CLI_CONTINUE;
    case OPT_KAFKA_PORT:
        return set_port(dev, "kafka-port", DEV_KAFKA, value);
    case OPT_HTTP_PORT:
        return set_port(dev, "http-port", DEV_RECORDS, value);
    case OPT_REGISTRY_PORT:
        return set_port(dev, "registry-port", DEV_REGISTRY, value);
    case OPT_DATA_DIR:
        dev->folder = value;
        if (value[0] == '~') {
            return cli_usage(dev->cli,
                             "--data-dir: the shell has not expanded ~: write the full path");
        }
        return value[0] != '\0' ? CLI_CONTINUE : cli_usage(dev->cli, "--data-dir is empty");
    case OPT_USER:
        return add_user(dev, value);
    case OPT_SET:
        return add_setting(dev, value);
    default:
        dev->interactive = true;
        dev->parent = getppid();
        return CLI_CONTINUE;
    }
}

/* Returns CLI_CONTINUE or the exit status. */
static int parse(struct dev *dev, int argc, char **argv)
{
    /* Before the command, --user is the global option. Ignoring it would leave the nodes open. */
    const char *user = dev->cli->credentials->user;
    int status = user != NULL ? add_user(dev, user) : CLI_CONTINUE;

    while (status == CLI_CONTINUE) {
        int option = cli_next_option(dev->cli, argc, argv, &status);
        if (option < 0) {
            break;
        }
        status = apply_option(dev, option, optarg);
    }
    return status;
}

/* ---- output ---------------------------------------------------------------------------------- */

/* Print the end of a log, because a temporary one is about to be deleted. */
static void print_log_tail(const struct dev_node *node)
{
    int fd = open(node->log, O_RDONLY | O_CLOEXEC);
    if (fd < 0) {
        return;
    }

    char text[LOG_TAIL_BYTES + 1] = "";
    off_t size = lseek(fd, 0, SEEK_END);
    ssize_t pos = pread(fd, text, LOG_TAIL_BYTES, MAX(0, size - LOG_TAIL_BYTES));
    (void)close(fd);

    for (int newlines = 0; pos > 0 && newlines <= LOG_TAIL_LINES;) {
        pos--;
        newlines += text[pos] == '\n';
    }

    for (char *rest = text + MAX(pos, 0); rest != NULL;) {
        const char *line = strsep(&rest, "\n");
        if (line[0] != '\0') {
            cli_line(stderr, "  %s", line);
        }
    }
}

/* Returns CLI_FAILED. */
static int print_error(struct dev *dev, const struct sti_err *err)
{
    int status = cli_error(err->code, err);
    if (dev->failed != NULL) {
        print_log_tail(dev->failed);
        dev->failed = NULL;
    }
    return status;
}

/* Return the addresses of one listener on all nodes, with commas, as a new string. */
static json_t *join_addresses(const struct dev *dev, int listener)
{
    char list[DEV_NODES_MAX * sizeof(DEV_HOST ":65535,")] = "";
    for (int i = 0; i < dev->count; i++) {
        size_t len = strlen(list);
        (void)snprintf(list + len, sizeof list - len, "%s%s", i > 0 ? "," : "",
                       dev->nodes[i].addresses[listener]);
    }
    return json_string(list);
}

/* Return the variables with which other commands reach the nodes, as a new object. */
static json_t *describe_environment(const struct dev *dev)
{
    json_t *variables = json_pack("{s:o}", "STREAMIT_SERVER", join_addresses(dev, DEV_GRPC));

    if (dev->user != NULL) {
        json_object_set_new(variables, "STREAMIT_USER", cli_json_name(dev->user));
        json_object_set_new(variables, "STREAMIT_PASSWORD_FILE", cli_json_name(dev->password_file));
    }

    if (dev->tls_ca != NULL) {
        json_object_set_new(variables, "STREAMIT_TLS_CA", cli_json_name(dev->tls_ca));
    } else if (dev->user != NULL) {
        json_object_set_new(variables, "STREAMIT_ALLOW_PLAINTEXT", json_string("1"));
    }
    return variables;
}

/* Return the URL of an HTTP listener, or NULL if the node lacks it. */
static const char *url_of(struct dev *dev, const struct dev_node *node, int listener)
{
    if (node->addresses[listener] == NULL) {
        return NULL;
    }

    const char *tls = dev_setting(dev, dev_listener_option(dev, listener, "tls"), "");
    return dev_format(dev, "%s://%s", strcmp(tls, "require") == 0 ? "https" : "http",
                      node->addresses[listener]);
}

/* Return the state of the nodes as a new object. */
static json_t *describe(struct dev *dev)
{
    json_t *nodes = json_array();

    for (struct dev_node *node = dev->nodes; node < dev->nodes + dev->count; node++) {
        bool is_up = dev_is_running(node);
        json_array_append_new(
            nodes,
            json_pack("{s:i,s:s,s:o?,s:s,s:s,s:s,s:s?,s:s?,s:O?,s:o,s:o}", "id", node->id, "state",
                      is_up ? "up" : "down", "pid", is_up ? json_integer(node->pid) : NULL, "kafka",
                      node->addresses[DEV_KAFKA], "grpc", node->addresses[DEV_GRPC], "console",
                      url_of(dev, node, DEV_CONSOLE), "http", url_of(dev, node, DEV_RECORDS),
                      "registry", url_of(dev, node, DEV_REGISTRY), "other_ports", node->other_ports,
                      "data_dir", cli_json_name(node->data_dir), "log", cli_json_name(node->log)));
    }

    return json_pack("{s:o,s:o,s:o,s:o}", "bootstrap_servers", join_addresses(dev, DEV_KAFKA),
                     "folder", cli_json_name(dev->folder), "nodes", nodes, "environment",
                     describe_environment(dev));
}

static void print_other_ports(const struct dev *dev)
{
    for (const struct dev_node *node = dev->nodes; node < dev->nodes + dev->count; node++) {
        if (json_array_size(node->other_ports) == 0) {
            continue;
        }

        size_t i;
        json_t *address;
        printf("Other ports of node %d:", node->id);
        json_array_foreach(node->other_ports, i, address)
        {
            printf(" %s", json_string_value(address));
        }
        (void)putchar('\n');
    }
}

static void print_state(const struct dev *dev, json_t *state)
{
    static const struct cli_column columns[] = {{"NODE", "id", 0},
                                                {"STATE", "state", 0},
                                                {"KAFKA", "kafka", 0},
                                                {"GRPC", "grpc", 0},
                                                {"CONSOLE", "console", 0},
                                                {"PID", "pid", 0},
                                                {0}};
    static const struct cli_column http_columns[] = {
        {"NODE", "id", 0}, {"HTTP RECORDS", "http", 0}, {"SCHEMA REGISTRY", "registry", 0}, {0}};

    if (dev->cli->json) {
        cli_print_json(json_incref(state));
    } else {
        cli_print_table(json_object_get(state, "nodes"), columns);
        (void)putchar('\n');
        cli_print_table(json_object_get(state, "nodes"), http_columns);
        print_other_ports(dev);
    }
}

static void print_export(const char *name, const char *value)
{
    printf("  export %s='", name);
    for (; *value != '\0'; value++) {
        if (*value == '\'') {
            printf("'\\'"); /* close the quotes, add the character, and open them again */
        }
        (void)putchar(*value);
    }
    printf("'\n");
}

static void print_instructions(const struct dev *dev, const json_t *state, int64_t ready_ms)
{
    printf("\nKafka clients:\n  bootstrap.servers=%s\n",
           json_string_value(json_object_get(state, "bootstrap_servers")));
    if (dev->user != NULL) {
        bool is_plain = strcmp(dev_setting(dev, "plugins.transport_kafka.tls", "off"), "off") == 0;
        printf("  security.protocol=%s\n  sasl.mechanism=SCRAM-SHA-256\n  sasl.username=%s\n",
               is_plain ? "SASL_PLAINTEXT" : "SASL_SSL", dev->user);
    }

    printf("The streamit command:\n");
    const char *name;
    json_t *value;
    json_object_foreach(json_object_get(state, "environment"), name, value)
    {
        print_export(name, json_string_value(value));
    }

    printf("Data and logs%s:\n", dev->remover != 0 ? ", deleted at the end" : "");
    cli_line(stdout, "  %s", dev->folder);

    printf("\nStreamIt is ready after %lld ms. Ctrl-C stops it.\n", (long long)ready_ms);
    if (dev->interactive) {
        printf("Type " COMMANDS ".\n");
    }
}

static void print_ready(struct dev *dev, int64_t ready_ms)
{
    json_t *state = describe(dev);
    json_object_set_new(state, "ready_ms", json_integer(ready_ms));

    print_state(dev, state);
    if (!dev->cli->json) {
        print_instructions(dev, state, ready_ms);
    }

    (void)fflush(stdout);
    json_decref(state);
}

/* ---- while the nodes run --------------------------------------------------------------------- */

static int execute(struct dev *dev, const char *line, struct sti_err *err)
{
    char verb[16] = "status", argument[16], surplus;
    int words = sscanf(line, "%15s %15s %c", verb, argument, &surplus);

    const struct dev_node *node = NULL;
    if (words >= 2) {
        int64_t id;
        if (words > 2 || !units_parse(NULL, argument, &id) || id < 1 || id > dev->count) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "expected one node from 1 to %d in \"%s\"", dev->count, line);
        }
        node = &dev->nodes[id - 1];
    }

    if (strcmp(verb, "start") == 0) {
        return dev_start(dev, node, err);
    }
    if (strcmp(verb, "stop") == 0) {
        return dev_stop(dev, node, SIGTERM, err);
    }
    if (strcmp(verb, "kill") == 0) {
        return dev_stop(dev, node, SIGKILL, err);
    }
    if (strcmp(verb, "status") == 0) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected " COMMANDS ", found \"%s\"", line);
}

/* Each line gets one response, which has the number of the line. */
static void respond(struct dev *dev, const char *line, uint64_t number)
{
    struct sti_err err = {0};
    int rc = execute(dev, line, &err);

    json_t *state = describe(dev);
    json_object_set_new(state, "line", json_integer((json_int_t)number));
    if (rc != STI_OK) {
        json_object_set_new(state, "error", cli_json_name(err.msg));
        (void)print_error(dev, &err);
    }

    print_state(dev, state);
    (void)fflush(stdout);
    json_decref(state);
}

/* Report the nodes that have ended by themselves. The others go on, so that a user can kill a node
 * to see a failover. Returns the number of running nodes. */
static int check_nodes(struct dev *dev)
{
    int running = 0;
    for (struct dev_node *node = dev->nodes; node < dev->nodes + dev->count; node++) {
        if (node->pid != 0 && !dev_is_running(node)) {
            struct sti_err err;
            (void)dev_exit_error(dev, node, &err);
            (void)print_error(dev, &err);
        }
        running += node->pid != 0;
    }
    return running;
}

static int read_commands(struct dev *dev)
{
    struct lines input;
    struct sti_err err;
    int rc = lines_open(&input, "-", COMMAND_BYTES_MAX, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    while (rc == STI_OK && !dev_is_cancelled(dev)) {
        (void)check_nodes(dev);

        const uint8_t *bytes;
        size_t len;
        rc = lines_next(&input, &bytes, &len, &err);
        if (rc == STI_OK) {
            char line[COMMAND_BYTES_MAX + 1];
            (void)snprintf(line, sizeof line, "%.*s", (int)len, (const char *)bytes);
            respond(dev, line, input.number);
        } else if (rc == STI_E_WOULD_BLOCK) {
            rc = STI_OK;
        }
    }

    lines_close(&input);
    return rc == STI_OK || rc == STI_E_END ? CLI_OK : cli_error(rc, &err);
}

static int wait_for_signal(struct dev *dev)
{
    while (!dev_is_cancelled(dev)) {
        if (check_nodes(dev) == 0) {
            return CLI_FAILED;
        }
        (void)usleep(IDLE_US);
    }
    return CLI_OK;
}

/* Start the nodes, and return the exit status when they must stop. */
static int serve(struct dev *dev)
{
    uint64_t begin_us = cli_now_us();
    struct sti_err err = {0};

    int rc = dev_setup(dev, &err);
    if (rc == STI_OK) {
        rc = dev_start(dev, NULL, &err);
    }
    if (rc == STI_OK) {
        rc = dev_create_users(dev, &err);
    }

    if (dev_is_cancelled(dev)) {
        return CLI_INTERRUPTED;
    }
    if (rc == STI_E_UNAUTHENTICATED && dev->user != NULL && dev->remover == 0) {
        (void)sti_err_wrap(&err, rc, "%s needs the password that it has in this data folder",
                           dev->user);
    }
    if (rc != STI_OK) {
        return print_error(dev, &err);
    }

    print_ready(dev, (int64_t)((cli_now_us() - begin_us) / 1000u));
    return dev->interactive ? read_commands(dev) : wait_for_signal(dev);
}

static int run_dev(struct cli *cli, int argc, char **argv)
{
    struct dev dev = {.cli = cli,
                      .strings = json_array(),
                      .settings = json_object(),
                      .users = json_object(),
                      .lock_fd = -1};

    int status = parse(&dev, argc, argv);
    if (status == CLI_CONTINUE) {
        cli_enable_graceful_stop();
        (void)signal(SIGCHLD, SIG_DFL); /* if it stays ignored, the status of a node is lost */
        (void)setenv("no_grpc_proxy", DEV_HOST, 1);
        status = serve(&dev);
    }

    /* Temporary data is not worth a graceful shutdown. */
    struct sti_err err;
    int rc = dev_stop(&dev, NULL, dev.remover != 0 ? SIGKILL : SIGTERM, &err);
    if (rc != STI_OK && status == CLI_OK) {
        status = print_error(&dev, &err);
    }

    dev_release_folder(&dev);
    json_decref(dev.users);
    json_decref(dev.settings);
    json_decref(dev.strings);
    return status;
}

static const struct cli_option dev_options[] = {
    {"nodes", "N", OPT_NODES, "number of nodes (default 1, or as many as --data-dir has)"},
    {"kafka-port", "P", OPT_KAFKA_PORT,
     "Kafka port of the first node; 0: any free port (default 9092)"},
    {"http-port", "P", OPT_HTTP_PORT,
     "port of the first node for records over HTTP; 0: any free port (default 8082)"},
    {"registry-port", "P", OPT_REGISTRY_PORT,
     "port of the first node's schema registry; 0: any free port (default 8081)"},
    {"data-dir", "DIR", OPT_DATA_DIR,
     "keep data and logs in DIR for the next start (default: a temporary folder, with "
     "flush.policy=onroll)"},
    {"user", "NAME:PASSWORD", OPT_USER,
     "require a login, and create this user; repeatable. The first is a superuser, and the others "
     "need `streamit acl add`. PASSWORD can be env:VARIABLE or file:PATH; otherwise ps shows "
     "it for a moment"},
    {"set", "PATH=VALUE", OPT_SET,
     "set an option of all nodes, and load the plugin that it names; repeatable. A port applies "
     "only to the first node"},
    {"interactive", NULL, OPT_INTERACTIVE,
     "read commands from standard input: " COMMANDS ". The nodes stop when the input or the parent "
     "process ends"},
    {0},
};
const struct cli_command cli_dev = {
    "dev", "run a node or a cluster on this machine",
    "Needs no configuration file. The nodes listen only on localhost (127.0.0.1 and ::1), unless\n"
    "--set gives a plugin another host. All ports are printed when the nodes are ready. Kafka\n"
    "clients create a topic by using it. Ctrl-C or SIGTERM stops all nodes, with exit status 0.\n\n"
    "With the Kafka port 9092, gRPC has 8080, the schema registry 8081, records over HTTP 8082 "
    "and\n"
    "the web console 9090, and each further node adds 100. With another Kafka port, or in place "
    "of\n"
    "a default port that is in use, free ports are chosen.\n\n"
    "Example:\n"
    "  streamit dev --nodes 3 --set broker.default_partitions=6\n",
    run_dev, dev_options};
