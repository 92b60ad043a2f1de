/* cmd_access.c -- users and their rights: login, logout, user create|delete|list,
 * acl add|remove|list|check. */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "call.h"
#include "cli.h"
#include "lib/base/principal.h"
#include "lib/base/secret.h"
#include "profile.h"

enum {
    OPT_NEW_PASSWORD_FILE = CLI_OPT_OWN,
    OPT_NEW_PASSWORD,
    OPT_REPLACE,
    OPT_PRINCIPAL,
    OPT_HOST,
    OPT_FULL,
    OPT_ALLOW,
    OPT_DENY,
    OPT_RESOURCE /* + enum sti_admin_acl_resource */
};
enum { RULES_MAX = 1000 /* of one request */, PRINCIPAL_SIZE = 512 };

/* Print rows as a table, or as JSON under `key`, and free them. */
static int print_rows(const struct cli *cli, const char *key, json_t *rows,
                      const struct cli_column *columns)
{
    if (cli->json) {
        cli_print_json(json_pack("{s:O}", key, rows));
    } else {
        cli_print_table(rows, columns);
    }

    json_decref(rows);
    return CLI_OK;
}

/* ---- login ---- */

static int run_login(struct cli *cli, int argc, char **argv)
{
    struct sti_admin_token token;
    struct sti_err err;
    int status;

    cli->arguments = argc; /* an unexpected argument may be a password, so do not quote it */
    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }

    if (cli_profile_apply(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    cli->credentials->user = cli_or_env(cli->credentials->user, "STREAMIT_USER");
    if (cli->credentials->user == NULL || optind < argc) {
        return cli_usage(cli, "expected --user NAME or $STREAMIT_USER, and no arguments");
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_login(cli->client, &token, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (cli->json) {
        cli_print_json(json_pack("{s:s,s:s,s:I}", "token", token.token, "principal",
                                 token.principal, "expires_in_ms",
                                 (json_int_t)token.expires_in_ms));
    } else {
        printf("%s\n", token.token);
    }

    explicit_bzero(&token, sizeof token);
    return CLI_OK;
}

static int run_logout(struct cli *cli, int argc, char **argv)
{
    int status;

    cli->arguments = argc; /* an unexpected argument may be a token, so do not quote it */
    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }

    /* With a user, the command would log in, and revoke that new token. */
    const struct cli_credentials *given = cli->credentials;
    bool has_token = cli_or_env(given->token_file, "STREAMIT_TOKEN_FILE") != NULL ||
                     cli_or_env(NULL, "STREAMIT_TOKEN") != NULL;
    if (!has_token || given->user != NULL || optind < argc) {
        return cli_usage(cli, "expected the token in --token-file or $STREAMIT_TOKEN, and neither "
                              "--user nor arguments");
    }

    Streamit__V1__LogoutRequest request = STREAMIT__V1__LOGOUT_REQUEST__INIT;
    json_t *response = cli_call(cli, "Logout", &request.base, 0);
    if (response == NULL) {
        return CLI_FAILED;
    }
    json_decref(response);

    if (cli->json) {
        cli_print_json(json_pack("{s:b}", "revoked", 1));
    } else {
        printf("revoked the token\n");
    }
    return CLI_OK;
}

/* ---- users ---- */

static int print_user(const struct cli *cli, const char *done, const char *name)
{
    if (cli->json) {
        cli_print_json(json_pack("{s:s}", "name", name));
    } else {
        printf("%s user %s\n", done, name);
    }
    return CLI_OK;
}

static int run_user_create(struct cli *cli, int argc, char **argv)
{
    const char *file = NULL;
    char *password;
    struct sti_err err;
    bool replace = false;
    int status, option;

    /* Accept any number: the usual error would print an extra argument, which may be a password. */
    cli->arguments = argc;
    while ((option = cli_next_option(cli, argc, argv, &status)) >= 0 &&
           option != OPT_NEW_PASSWORD) {
        if (option == OPT_REPLACE) {
            replace = true;
        } else if (option == OPT_NEW_PASSWORD_FILE) {
            file = optarg;
        }
    }

    if (option == CLI_MUST_EXIT) {
        return status;
    }
    if (option == OPT_NEW_PASSWORD || argc - optind > 1) {
        return cli_secret_as_argument(cli, CLI_NEW_PASSWORD);
    }
    if (replace && cli->if_not_exists) {
        return cli_usage(cli, "expected either --replace or --if-not-exists");
    }
    if (optind == argc) {
        return cli_usage(cli, "the name of the user is missing");
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    const char *name = argv[optind];
    int rc = cli_secret_read(CLI_NEW_PASSWORD, file, name, &password, &err);
    if (rc == STI_OK) {
        rc = sti_admin_create_user(cli->client, name, password, replace, &err);
        secret_free(password);
    }

    if (rc == STI_E_ALREADY_EXISTS) {
        size_t len = strlen(err.msg);
        (void)snprintf(err.msg + len, sizeof err.msg - len,
                       "; use --replace to change its password");
    }

    if (rc != STI_OK) {
        return cli_skip_or_error(cli, name, rc, &err);
    }
    return print_user(cli, replace ? "set the password of" : "created", name);
}

static int run_user_delete(struct cli *cli, int argc, char **argv)
{
    struct sti_err err;
    int status;

    cli->arguments = 1;
    if (!cli_begin(cli, argc, argv, &status)) {
        return status;
    }
    if (optind == argc) {
        return cli_usage(cli, "the name of the user is missing");
    }

    int rc = sti_admin_delete_user(cli->client, argv[optind], &err);
    return rc == STI_OK ? print_user(cli, "deleted", argv[optind])
                        : cli_skip_or_error(cli, argv[optind], rc, &err);
}

static int run_user_list(struct cli *cli, int argc, char **argv)
{
    static const struct cli_column columns[] = {
        {"USER", "name", CLI_COLUMN_CUT}, {"SUPERUSER", "superuser", 0}, {NULL, NULL, 0}};
    struct sti_admin_access *access;
    struct sti_err err;
    int status;

    if (!cli_begin(cli, argc, argv, &status)) {
        return status;
    }

    int rc = sti_admin_list_users(cli->client, &access, &err);
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    json_t *rows = json_array();
    for (size_t i = 0; i < access->user_count; i++) {
        json_array_append_new(rows, json_pack("{s:s,s:b}", "name", access->users[i].name,
                                              "superuser", access->users[i].superuser));
    }

    sti_admin_access_free(access);
    return print_rows(cli, "users", rows, columns);
}

/* ---- rules ---- */

#define ON_CLUSTER (1u << STI_ADMIN_ACL_CLUSTER)
#define ON_TOPIC   (1u << STI_ADMIN_ACL_TOPIC)
#define ON_GROUP   (1u << STI_ADMIN_ACL_GROUP)
#define ON_ID      (1u << STI_ADMIN_ACL_TRANSACTIONAL_ID)

static const char *const operation_words[] = {
    "read",           "write", "create",           "delete",        "alter",
    "describe",       "all",   "describe_configs", "alter_configs", "idempotent_write",
    "cluster_action", NULL};
static const struct {
    int number;
    unsigned resources;
} operations[] = {{STI_ADMIN_ACL_READ, ON_TOPIC | ON_GROUP},
                  {STI_ADMIN_ACL_WRITE, ON_TOPIC | ON_ID},
                  {STI_ADMIN_ACL_CREATE, ON_TOPIC},
                  {STI_ADMIN_ACL_DELETE, ON_TOPIC | ON_GROUP | ON_ID},
                  {STI_ADMIN_ACL_ALTER, ON_TOPIC | ON_CLUSTER},
                  {STI_ADMIN_ACL_DESCRIBE, ON_TOPIC | ON_GROUP | ON_ID | ON_CLUSTER},
                  {STI_ADMIN_ACL_ALL, ON_TOPIC | ON_GROUP | ON_ID | ON_CLUSTER},
                  {STI_ADMIN_ACL_DESCRIBE_CONFIGS, ON_TOPIC | ON_GROUP | ON_CLUSTER},
                  {STI_ADMIN_ACL_ALTER_CONFIGS, ON_TOPIC | ON_GROUP | ON_CLUSTER},
                  {STI_ADMIN_ACL_IDEMPOTENT_WRITE, ON_CLUSTER},
                  {STI_ADMIN_ACL_CLUSTER_ACTION, ON_CLUSTER}}; /* same order */
enum { OPERATION_COUNT = countof(operations) };

#define OPERATIONS_TEXT                                                                            \
    "Topics have all operations; groups have read, delete, describe, describe_configs and "        \
    "alter_configs; transactional ids have "                                                       \
    "write, delete and describe; the cluster has alter "                                           \
    "and describe. --allow create with --cluster alone allows creating every topic."

static const char *resource_word(int resource)
{
    static const char *const words[] = {"unknown", "cluster", "topic", "group"};
    if (resource == STI_ADMIN_ACL_TRANSACTIONAL_ID) {
        return "transactional-id";
    }
    return words[resource < 0 || resource > STI_ADMIN_ACL_GROUP ? 0 : resource];
}

static const char *operation_word(int number)
{
    for (size_t i = 0; i < OPERATION_COUNT; i++) {
        if (operations[i].number == number) {
            return operation_words[i];
        }
    }
    return "unknown";
}

/* Print the rules of `principal`, or all rules if it is "". */
static int print_acls(const struct cli *cli, const struct sti_admin_acl *acls, size_t count,
                      const char *principal)
{
    enum { HOST_COLUMN = 5 }; /* it ends the list, unless a rule has a host */
    struct cli_column columns[] = {{"PRINCIPAL", "principal", CLI_COLUMN_CUT},
                                   {"PERMISSION", "permission", 0},
                                   {"OPERATION", "operation", 0},
                                   {"RESOURCE", "resource", 0},
                                   {"NAME", "name", CLI_COLUMN_CUT},
                                   [HOST_COLUMN] = {NULL, "host", 0},
                                   {NULL, NULL, 0}};
    json_t *rows = json_array();

    for (const struct sti_admin_acl *acl = acls; acl < acls + count; acl++) {
        if (principal[0] != '\0' && !principal_equals(acl->principal, principal)) {
            continue;
        }

        const char *host = principal_qualifier(acl->principal, NULL);
        json_t *rule =
            json_pack("{s:s%,s:s,s:s,s:s,s:s,s:s*}", "principal", acl->principal,
                      principal_len(acl->principal), "permission", acl->deny ? "deny" : "allow",
                      "operation", operation_word(acl->operation), "resource",
                      resource_word(acl->resource), "name", acl->name, "host", host);
        json_array_append_new(rows, rule);
        if (host != NULL) {
            columns[HOST_COLUMN].heading = "HOST";
        }
    }

    return print_rows(cli, "acls", rows, columns);
}

/* Parse --principal. Returns CLI_CONTINUE or the exit status. */
static int parse_principal(const struct cli *cli, const char *text, char out[PRINCIPAL_SIZE])
{
    if (out[0] != '\0') {
        return cli_usage(cli, "--principal can be given only once");
    }
    int len = snprintf(out, PRINCIPAL_SIZE, "%s%s", strchr(text, ':') == NULL ? "User:" : "", text);
    return len < PRINCIPAL_SIZE ? CLI_CONTINUE
                                : cli_usage(cli, "--principal: the name is too long");
}

/* The options of acl add and acl remove, and the resulting rules. */
struct rules {
    char principal[PRINCIPAL_SIZE];
    const char *host; /* NULL: all */
    bool full;
    unsigned allowed, denied; /* a bit for each entry of `operations` */
    size_t resource_count, count;
    struct sti_admin_acl resources[RULES_MAX], acls[RULES_MAX];
};

static int too_many(const struct cli *cli)
{
    return cli_usage(cli, "more than %d rules: use several commands", RULES_MAX);
}

static int parse_operations(const struct cli *cli, const char *option, char *text, unsigned *out)
{
    for (const char *word; (word = strsep(&text, ",")) != NULL;) {
        int op = cli_word(cli, option, word, operation_words);
        if (op < 0) {
            return CLI_USAGE;
        }
        *out |= 1u << op;
    }
    return CLI_CONTINUE;
}

static int parse_resource(const struct cli *cli, int resource, const char *name, struct rules *r)
{
    for (size_t i = 0; i < r->resource_count; i++) {
        if (r->resources[i].resource == resource && strcmp(r->resources[i].name, name) == 0) {
            return CLI_CONTINUE;
        }
    }

    if (r->resource_count == RULES_MAX) {
        return too_many(cli);
    }

    r->resources[r->resource_count++] =
        (struct sti_admin_acl){.principal = r->principal, .resource = resource, .name = name};
    return CLI_CONTINUE;
}

/* `create` applies to the cluster only if that is the only resource, because such a rule allows
 * the creation of every topic. */
static bool applies(size_t op, int resource, const struct rules *r)
{
    if ((operations[op].resources & 1u << resource) != 0) {
        return true;
    }

    bool only_cluster = resource == STI_ADMIN_ACL_CLUSTER && r->resource_count == 1;
    return only_cluster && operations[op].number == STI_ADMIN_ACL_CREATE;
}

/* Create a rule for each resource and each operation that applies to it. Returns CLI_CONTINUE or
 * the exit status. */
static int rules_make(const struct cli *cli, struct rules *r)
{
    unsigned wanted = r->allowed | r->denied, used = 0;
    for (size_t i = 0; i < r->resource_count; i++) {
        struct sti_admin_acl acl = r->resources[i];
        acl.deny = r->denied != 0;

        for (size_t op = 0; op < OPERATION_COUNT; op++) {
            if ((wanted & 1u << op) == 0 || !applies(op, acl.resource, r)) {
                continue;
            }
            if (r->count == RULES_MAX) {
                return too_many(cli);
            }

            acl.operation = operations[op].number;
            r->acls[r->count++] = acl;
            used |= 1u << op;
        }

        if (acl.operation == 0) {
            return cli_usage(cli, "none of the operations applies to --%s\n" OPERATIONS_TEXT,
                             resource_word(acl.resource));
        }
    }

    return used == wanted ? CLI_CONTINUE
                          : cli_usage(cli, "%s applies to none of the resources\n" OPERATIONS_TEXT,
                                      operation_words[ffs((int)(wanted & ~used)) - 1]);
}

/* Put --host into the principal, and --full into the name of the cluster. Returns CLI_CONTINUE or
 * the exit status. */
static int rules_qualify(const struct cli *cli, struct rules *r)
{
    if (r->host != NULL && strcmp(r->host, "*") != 0) {
        size_t len = strlen(r->principal); /* the server refuses a text that fills the buffer */
        (void)snprintf(r->principal + len, sizeof r->principal - len, "\t%s", r->host);
    }

    if (!r->full) {
        return CLI_CONTINUE;
    }
    if (r->resource_count > 1 || r->resources[0].resource != STI_ADMIN_ACL_CLUSTER) {
        return cli_usage(cli, "--full needs --cluster, and no other resource");
    }

    r->resources[0].name = STI_ACL_FULL;
    return CLI_CONTINUE;
}

static int parse_rules(struct cli *cli, int argc, char **argv, struct rules *r)
{
    int status = CLI_CONTINUE;
    while (status == CLI_CONTINUE) {
        int option = cli_next_option(cli, argc, argv, &status);
        if (option < 0) {
            break;
        }

        if (option == OPT_PRINCIPAL) {
            status = parse_principal(cli, optarg, r->principal);
        } else if (option == OPT_HOST && r->host != NULL) {
            status = cli_usage(cli, "--host can be given only once");
        } else if (option == OPT_HOST) {
            r->host = optarg;
        } else if (option == OPT_FULL) {
            r->full = true;
        } else if (option == OPT_ALLOW) {
            status = parse_operations(cli, "allow", optarg, &r->allowed);
        } else if (option == OPT_DENY) {
            status = parse_operations(cli, "deny", optarg, &r->denied);
        } else {
            int resource = option - OPT_RESOURCE;
            status =
                parse_resource(cli, resource, resource == STI_ADMIN_ACL_CLUSTER ? "" : optarg, r);
        }
    }

    if (status != CLI_CONTINUE) {
        return status;
    }
    if (r->principal[0] == '\0') {
        return cli_usage(cli, "--principal is missing");
    }
    if ((r->allowed == 0) == (r->denied == 0)) {
        return cli_usage(cli, "expected either --allow or --deny");
    }
    if (r->resource_count == 0) {
        return cli_usage(cli, "--topic, --group, --transactional-id or --cluster is missing");
    }

    status = rules_qualify(cli, r);
    return status == CLI_CONTINUE ? rules_make(cli, r) : status;
}

/* Remove the rules one by one, and keep in `r` those that existed. */
static int remove_existing(const struct cli *cli, struct rules *r, struct sti_err *err)
{
    size_t removed = 0;

    for (size_t i = 0; i < r->count; i++) {
        int rc = sti_admin_remove_acls(cli->client, &r->acls[i], 1, err);
        if (rc == STI_OK) {
            r->acls[removed++] = r->acls[i];
        } else if (rc != STI_E_NOT_FOUND) {
            return rc;
        }
    }

    r->count = removed;
    return STI_OK;
}

static int run_acl_change(struct cli *cli, int argc, char **argv)
{
    static struct rules r;
    struct sti_err err;
    bool add = cli->command == &cli_acl_add;

    int status = parse_rules(cli, argc, argv, &r);
    if (status != CLI_CONTINUE) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = (add ? sti_admin_add_acls : sti_admin_remove_acls)(cli->client, r.acls, r.count, &err);
    if (rc == STI_E_NOT_FOUND && cli->if_exists) {
        rc = remove_existing(cli, &r, &err);
    }
    if (rc != STI_OK) {
        return cli_error(rc, &err);
    }

    if (add && err.msg[0] != '\0') {
        cli_line(stderr, "warning: %s", err.msg);
    }
    if (!cli->json) {
        printf("%s %zu rule%s:\n", add ? "added" : "removed", r.count, r.count == 1 ? "" : "s");
    }

    return print_acls(cli, r.acls, r.count, "");
}

static int run_acl_list(struct cli *cli, int argc, char **argv)
{
    char principal[PRINCIPAL_SIZE] = "";
    struct sti_admin_access *access;
    struct sti_err err;
    int status = CLI_CONTINUE;

    while (status == CLI_CONTINUE && cli_next_option(cli, argc, argv, &status) >= 0) {
        status = parse_principal(cli, optarg, principal);
    }

    if (status != CLI_CONTINUE) {
        return status;
    }
    if (cli_connect(cli) != CLI_OK) {
        return CLI_FAILED;
    }

    int rc = sti_admin_list_acls(cli->client, &access, &err);
    status = rc == STI_OK ? print_acls(cli, access->acls, access->acl_count, principal)
                          : cli_error(rc, &err);
    sti_admin_access_free(access);
    return status;
}

static int run_acl_check(struct cli *cli, int argc, char **argv)
{
    static const struct cli_column columns[] = {{"OPERATION", "operation", 0},
                                                {"ALLOWED", "allowed", 0},
                                                {"REASON", "reason", 0},
                                                {NULL, NULL, 0}};
    Streamit__V1__CheckAclsRequest request = STREAMIT__V1__CHECK_ACLS_REQUEST__INIT;
    char principal[PRINCIPAL_SIZE] = "";
    int status = CLI_CONTINUE, option;

    while (status == CLI_CONTINUE && (option = cli_next_option(cli, argc, argv, &status)) >= 0) {
        char **text = option == OPT_HOST ? &request.host : &request.topic;
        if (option == OPT_PRINCIPAL) {
            status = parse_principal(cli, optarg, principal);
        } else if ((*text)[0] != '\0') {
            status = cli_usage(cli, "--topic and --host can each be given only once");
        } else {
            *text = optarg;
        }
    }

    if (status != CLI_CONTINUE) {
        return status;
    }
    if (principal[0] == '\0' || request.topic[0] == '\0') {
        return cli_usage(cli, "expected --principal and --topic");
    }

    request.principal = principal;
    json_t *response = cli_call(cli, "CheckAcls", &request.base, STI_CALL_IDEMPOTENT);
    if (response == NULL) {
        return CLI_FAILED;
    }

    json_t *rows = json_incref(json_object_get(response, "decisions"));
    json_decref(response);
    return print_rows(cli, "decisions", rows, columns);
}

/* ---- the commands ---- */

#define SUPERUSERS_HELP "Only superusers may use this command.\n\n"
#define MANAGERS_HELP   "This needs a superuser, or a full rule for alter on the cluster.\n\n"
#define LISTS_HELP      "This needs a superuser, or a full rule for describe on the cluster.\n\n"
#define RULES_HELP                                                                                 \
    "Each resource gets a rule for each of the operations that it has. " OPERATIONS_TEXT "\n\n"

const struct cli_command cli_login = {
    "login", "exchange a password for a token, and print it",
    "Send the token as the header \"authorization: Bearer TOKEN\", for example with curl or "
    "grpcurl. With --json the result also says when it expires. Other commands do not need this: "
    "with --user they log in by themselves.\n\n"
    "Example:\n"
    "  streamit login --tls-ca ca.pem --user admin --password-file admin.password\n",
    run_login, NULL};

const struct cli_command cli_logout = {
    "logout", "revoke a token on all nodes",
    "The token is that of --token-file or $STREAMIT_TOKEN. Other tokens of its user stay valid: to "
    "revoke them all, change the password.\n\n"
    "Example:\n"
    "  streamit logout --tls-ca ca.pem --token-file admin.token\n",
    run_logout, NULL};

static const struct cli_option user_create_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "1 to 128 letters, digits and . _ - @"},
    {"new-password-file", "F", OPT_NEW_PASSWORD_FILE,
     "its password, 8 to 1024 bytes; - is standard input (default: $STREAMIT_NEW_PASSWORD, then a "
     "prompt)"},
    {"replace", NULL, OPT_REPLACE,
     "if the user exists, set its password; a new one revokes its tokens"},
    {"new-password", "", OPT_NEW_PASSWORD, NULL},
    CLI_IF_NOT_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_user_create = {
    "user create", "create a user, or change its password",
    "Give rights to the new user with `streamit acl add`. " SUPERUSERS_HELP "Example:\n"
    "  streamit user create alice --new-password-file alice.password\n",
    run_user_create, user_create_options};

static const struct cli_option user_delete_options[] = {
    {"NAME", NULL, CLI_ARGUMENT, "the user"},
    CLI_IF_EXISTS_OPTION,
    {0},
};
const struct cli_command cli_user_delete = {
    "user delete", "delete a user, its rules and its quotas",
    "Its tokens become invalid, and its producers and consumers stop. " SUPERUSERS_HELP "Example:\n"
    "  streamit user delete alice\n",
    run_user_delete, user_delete_options};

const struct cli_command cli_user_list = {"user list", "list the users",
                                          LISTS_HELP "Example:\n"
                                                     "  streamit user list\n",
                                          run_user_list, NULL};

/* clang-format off */
#define RULE_OPTIONS \
    {"principal", "P", OPT_PRINCIPAL, \
     "User:NAME or just NAME; Cert:NAME for a client certificate; Oidc:NAME for a JWT; " \
     "'User:*', 'Cert:*' or 'Oidc:*' for all of them"}, \
    {"host", "ADDRESS", OPT_HOST, \
     "only for clients with this IP address, or in a subnet such as 10.0.0.0/8 (default: all)"}, \
    {"allow", "OPS", OPT_ALLOW, \
     "operations, with commas: read, write, create, delete, alter, describe, all; from Kafka also " \
     "describe_configs, alter_configs, idempotent_write, cluster_action"}, \
    {"deny", "OPS", OPT_DENY, "the same for rules that deny; they override those that allow"}, \
    {"topic", "T", OPT_RESOURCE + STI_ADMIN_ACL_TOPIC, "a topic, 'PREFIX*' or '*'; repeatable"}, \
    {"group", "G", OPT_RESOURCE + STI_ADMIN_ACL_GROUP, "a group, 'PREFIX*' or '*'; repeatable"}, \
    {"transactional-id", "ID", OPT_RESOURCE + STI_ADMIN_ACL_TRANSACTIONAL_ID, \
     "a transactional id, 'PREFIX*' or '*'; repeatable"}, \
    {"cluster", NULL, OPT_RESOURCE + STI_ADMIN_ACL_CLUSTER, "the cluster itself"}, \
    {"full", NULL, OPT_FULL, \
     "with --cluster, as in Kafka: alter also changes rules, and so can gain any right; describe " \
     "also lists rules, users and groups; all also creates topics"}
/* clang-format on */
static const struct cli_option acl_add_options[] = {
    RULE_OPTIONS,
    {"if-not-exists", NULL, CLI_OPT_IF_NOT_EXISTS, "succeed if a rule exists (the default)"},
    {0},
};
static const struct cli_option acl_remove_options[] = {
    RULE_OPTIONS,
    {"if-exists", NULL, CLI_OPT_IF_EXISTS, "remove the rules that exist, and skip the others"},
    {0},
};
const struct cli_command cli_acl_add = {
    "acl add", "allow or deny operations to a principal",
    RULES_HELP
    "A producer needs write on its topic. A consumer needs read on its topic and its "
    "group. `group alter` needs alter_configs on the group. Transactions also need write on their "
    "transactional id. A rule that allows any operation also allows describe. A rule with * does "
    "not allow anything on internal topics (__consumer_offsets). " MANAGERS_HELP "Example:\n"
    "  streamit acl add --principal alice --allow write --topic 'orders.*'\n"
    "  streamit acl add --principal alice --allow read --topic orders --group billing\n"
    "  streamit acl add --principal alice --allow write --transactional-id 'pay*'\n",
    run_acl_change, acl_add_options};

const struct cli_command cli_acl_remove = {
    "acl remove", "remove rules",
    RULES_HELP "Name the rules as `streamit acl list` shows them. If one does not exist, none is "
               "removed, unless you give --if-exists. " MANAGERS_HELP "Example:\n"
               "  streamit acl remove --principal alice --allow write --topic 'orders.*'\n",
    run_acl_change, acl_remove_options};

static const struct cli_option acl_list_options[] = {
    {"principal", "P", OPT_PRINCIPAL, "only the rules that name exactly this principal"},
    {0},
};
const struct cli_command cli_acl_list = {"acl list", "list the rules",
                                         LISTS_HELP "Example:\n"
                                                    "  streamit acl list --principal alice\n",
                                         run_acl_list, acl_list_options};

static const struct cli_option acl_check_options[] = {
    {"principal", "P", OPT_PRINCIPAL, "User:NAME or just NAME, Cert:NAME, or Oidc:NAME"},
    {"topic", "T", OPT_RESOURCE + STI_ADMIN_ACL_TOPIC, "the topic; it need not exist"},
    {"host", "ADDRESS", OPT_HOST,
     "the client's IP address (default: a rule for a host applies only if it denies)"},
    {0},
};
const struct cli_command cli_acl_check = {
    "acl check", "show what a principal may do on a topic, and by which rule",
    "The node decides as for a real request. If several rules allow or deny an operation, it names "
    "one of them. " LISTS_HELP "Example:\n"
    "  streamit acl check --principal alice --topic orders\n",
    run_acl_check, acl_check_options};
