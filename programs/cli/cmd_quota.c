/* cmd_quota.c -- the quotas that are stored in the cluster: quota set|list|remove. */
#include <math.h>
#include <stdlib.h>
#include <string.h>

#include "cli.h"
#include "lib/base/principal.h"
#include "lib/base/units.h"

enum { OPT_PRINCIPAL = CLI_OPT_OWN, OPT_CLIENT_ID, NAME_SIZE = 1024 };

#define KEYS_TEXT                                                                                  \
    "producer_byte_rate, consumer_byte_rate, request_percentage or controller_mutation_rate"

/* By enum sti_admin_rate. */
static const char *const keys[STI_ADMIN_RATE_COUNT] = {
    "producer_byte_rate", "consumer_byte_rate", "request_percentage", "controller_mutation_rate"};

static const char *type_of(const struct sti_admin_quota *quota)
{
    return quota->of_client_id ? "client-id" : "principal";
}

/* Name the clients of a quota. Only a principal with a client ID has the key "client_id". */
static json_t *clients_json(const struct sti_admin_quota *quota)
{
    const char *client_id = principal_qualifier(quota->name, NULL);
    char name[NAME_SIZE];

    (void)snprintf(name, sizeof name, "%.*s", (int)principal_len(quota->name), quota->name);
    return json_pack("{s:s,s:o,s:o*}", "type", type_of(quota), "name", cli_json_name(name),
                     "client_id", client_id == NULL ? NULL : cli_json_name(client_id));
}

/* A table would round a fraction, so it gets text. */
static json_t *rate_json(const struct cli *cli, double rate)
{
    if (!cli->json) {
        return json_sprintf("%.15g", rate);
    }
    return rate < 0x1p63 && (double)(json_int_t)rate >= rate ? json_integer((json_int_t)rate)
                                                             : json_real(rate);
}

static int run_list(struct cli *cli, int argc, char **argv)
{
    enum { CLIENT_ID_COLUMN = 4 }; /* it ends the list, unless a principal has a client ID */
    struct cli_column columns[] = {{"TYPE", "type", 0},
                                   {"NAME", "name", CLI_COLUMN_CUT},
                                   {"KEY", "key", 0},
                                   {"VALUE", "value", 0},
                                   [CLIENT_ID_COLUMN] = {NULL, "client_id", CLI_COLUMN_CUT},
                                   {NULL, NULL, 0}};
    struct sti_admin_access *access;
    struct sti_err err;
    int status;

    if (!cli_begin(cli, argc, argv, &status)) {
        return status;
    }

    int rc = sti_admin_list_quotas(cli->client, &access, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    json_t *rows = json_array();
    for (size_t i = 0; i < access->quota_count; i++) {
        const struct sti_admin_quota *quota = &access->quotas[i];
        for (size_t k = 0; k < STI_ADMIN_RATE_COUNT; k++) {
            if (quota->rates[k] > 0) {
                json_t *row = clients_json(quota);
                json_object_set_new(row, "key", json_string(keys[k]));
                json_object_set_new(row, "value", rate_json(cli, quota->rates[k]));
                json_array_append_new(rows, row);
            }
        }

        if (principal_qualifier(quota->name, NULL) != NULL) {
            columns[CLIENT_ID_COLUMN].heading = "CLIENT ID";
        }
    }

    sti_admin_access_free(access);
    if (cli->json) {
        cli_print_json(json_pack("{s:O}", "quotas", rows));
    } else {
        cli_print_table(rows, columns);
    }

    json_decref(rows);
    return CLI_OK;
}

/* Parse KEY=VALUE, or KEY for a removal. Returns CLI_CONTINUE or the exit status. */
static int parse_rate(const struct cli *cli, char *text, double rates[STI_ADMIN_RATE_COUNT])
{
    const char *key = strsep(&text, "=");
    size_t k = 0;
    while (k < STI_ADMIN_RATE_COUNT && strcmp(key, keys[k]) != 0) {
        k++;
    }

    if (k == STI_ADMIN_RATE_COUNT) {
        return cli_usage(cli, "expected " KEYS_TEXT ", found \"%s\"", key);
    }

    if (cli->command == &cli_quota_remove) {
        rates[k] = STI_ADMIN_RATE_REMOVE;
        if (text != NULL) {
            return cli_usage(cli, "expected %s without a value", key);
        }
        return CLI_CONTINUE;
    }

    if (text == NULL) {
        return cli_usage(cli, "expected %s=VALUE", key);
    }

    if (units_is_unlimited(text)) {
        return cli_usage(cli, "%s: to remove a limit, use `streamit quota remove`", key);
    }

    /* Text that cannot be parsed becomes 0, and gets the same message as that value. */
    bool of_bytes = k <= STI_ADMIN_CONSUMER_BYTE_RATE;
    if (of_bytes) {
        int64_t bytes;
        rates[k] = units_parse("bytes", text, &bytes) ? (double)bytes : 0;
    } else {
        char *end;
        double value = strtod(text, &end);
        rates[k] = *end == '\0' && isfinite(value) ? value : 0;
    }

    if (rates[k] > 0) {
        return CLI_CONTINUE;
    }
    return cli_usage(cli, "%s: expected a positive number such as %s, found \"%s\"", key,
                     of_bytes ? "500k or 10M" : "0.5 or 20", text);
}

/* Write the name of a quota. One of `principal` and `client_id` may be NULL. */
static void name_format(const char *principal, const char *client_id, char name[NAME_SIZE])
{
    if (principal == NULL) {
        (void)snprintf(name, NAME_SIZE, "%s", client_id);
        return;
    }

    bool complete = strchr(principal, ':') != NULL || strcmp(principal, "*") == 0;
    (void)snprintf(name, NAME_SIZE, "%s%s%s%s", complete ? "" : "User:", principal,
                   client_id == NULL ? "" : "\t", client_id == NULL ? "" : client_id);
}

static int run_change(struct cli *cli, int argc, char **argv)
{
    char name[NAME_SIZE] = ""; /* the server refuses a name that fills it */
    struct sti_admin_quota quota = {.name = name};
    struct sti_err err;
    int status = CLI_CONTINUE, option;
    const char *principal = NULL, *client_id = NULL;

    cli->arguments = STI_ADMIN_RATE_COUNT;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        const char **given = option == OPT_CLIENT_ID ? &client_id : &principal;
        if (*given != NULL) {
            return cli_usage(cli, "--principal and --for-client-id can each be given only once");
        }
        *given = optarg;
    }

    for (int i = optind; status == CLI_CONTINUE && i < argc; i++) {
        status = parse_rate(cli, argv[i], quota.rates);
    }

    if (status != CLI_CONTINUE) {
        return status;
    }
    if (principal == NULL && client_id == NULL) {
        return cli_usage(cli, "expected --principal, --for-client-id or both");
    }
    if (optind == argc && cli->command == &cli_quota_set) {
        return cli_usage(cli, "expected KEY=VALUE, with the key " KEYS_TEXT);
    }

    quota.of_client_id = principal == NULL;
    name_format(principal, client_id, name);
    for (size_t k = 0; optind == argc && k < STI_ADMIN_RATE_COUNT; k++) {
        quota.rates[k] = STI_ADMIN_RATE_REMOVE;
    }

    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_alter_quota(cli->client, &quota, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (err.msg[0] != '\0') {
        cli_line(stderr, "warning: %s", err.msg);
    }
    if (cli->json) {
        cli_print_json(clients_json(&quota));
    } else {
        const char *paired = principal_qualifier(name, "");
        cli_line(stdout,
                 cli->command == &cli_quota_set ? "updated the quota of %s %.*s%s%s"
                                                : "%s %.*s%s%s has no such stored quota now",
                 type_of(&quota), (int)principal_len(name), name,
                 paired[0] == '\0' ? "" : " with client ID ", paired);
    }

    return CLI_OK;
}

/* clang-format off */
#define CLIENT_OPTIONS \
    {"principal", "P", OPT_PRINCIPAL, \
     "User:NAME or just NAME; Cert:NAME for a client certificate; Oidc:NAME for a JWT; " \
     "'*' for each one without a rate " \
     "of its own"}, \
    {"for-client-id", "ID", OPT_CLIENT_ID, \
     "a client ID, or '*'; client IDs can be faked. With --principal, the rate replaces those " \
     "of the principal and of the client ID"}
/* clang-format on */
static const struct cli_option set_options[] = {
    CLIENT_OPTIONS,
    {0},
};
static const struct cli_option remove_options[] = {
    CLIENT_OPTIONS,
    {"if-exists", NULL, CLI_OPT_IF_EXISTS, "succeed if it does not exist (the default)"},
    {0},
};
const struct cli_command cli_quota_set = {
    "quota set", "limit the rates of a principal or client ID",
    "The arguments are KEY=VALUE, with Kafka's keys. producer_byte_rate and consumer_byte_rate are "
    "bytes per second. request_percentage is the time that a node works for the client, in percent "
    "of one thread. controller_mutation_rate is the number of partitions created or deleted per "
    "second.\n\n"
    "Other keys keep their values. Each node counts a quota by itself. A client over its quota is "
    "slowed down.\n\n"
    "Example:\n"
    "  streamit quota set --principal alice producer_byte_rate=10M\n"
    "  streamit quota set --for-client-id export request_percentage=20\n",
    run_change, set_options};
const struct cli_command cli_quota_list = {
    "quota list", "list the stored quotas",
    "The quotas in the configuration files of the nodes (broker.quotas) are not listed.\n\n"
    "Example:\n"
    "  streamit quota list\n",
    run_list, NULL};
const struct cli_command cli_quota_remove = {
    "quota remove", "remove a stored quota",
    "The arguments are the keys to remove (default: all). It is no error if one is not stored.\n\n"
    "Example:\n"
    "  streamit quota remove --principal alice producer_byte_rate\n"
    "  streamit quota remove --for-client-id export\n",
    run_change, remove_options};
