/* complete.c -- Tab completion for bash, zsh and fish.
 *
 * The scripts in completions/ know no command. They run `streamit __complete WORD...` with the
 * unquoted words up to the cursor, and quote what it prints: either the line "-files", or one line
 * for each candidate for the last word. A tab and a description may follow one of our own words.
 * The command on the line is never run.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "commands.h"
#include "lib/base/escape.h"
#include "lib/base/long_options.h"
#include "profile.h"

enum { CALL_TIMEOUT_MS = 1000, TOTAL_TIMEOUT_S = 2 };

struct completion {
    struct cli *cli;
    const char *word; /* the word at the cursor */
    const char *rest; /* the part of it to complete: what follows "--config=KEY=", for example */
    const char *noun; /* NULL: none was given */
    bool help;        /* the line starts with `help` */
    int arguments;    /* of the command, before `word` */
};

/* ---- candidates ---- */

static bool starts_with(const char *text, const char *start)
{
    return strncmp(text, start, strlen(start)) == 0;
}

/* Print a candidate if it fits. Of its help, which may be NULL, only the first clause is shown. */
static void offer(const struct completion *c, const char *text, const char *help)
{
    if (!starts_with(text, c->rest)) {
        return;
    }

    printf("%.*s%s", (int)(c->rest - c->word), c->word, text);
    if (help != NULL) {
        printf("\t%.*s", (int)strcspn(help, "(;:"), help);
    }
    putchar('\n');
}

/* Offer each word of "a|b|c". */
static void offer_words(const struct completion *c, const char *words)
{
    while (*words != '\0') {
        char word[64];
        size_t len = strcspn(words, "|");
        snprintf(word, sizeof word, "%.*s", (int)len, words);
        offer(c, word, NULL);
        words += len + (words[len] == '|');
    }
}

/* Any client can choose a name. Leave out one that looks like an option, has control characters, or
 * that a shell's backslashes would not protect between backquotes. */
static void offer_name(const struct completion *c, const char *name)
{
    char *escaped = escape_copy(name);
    if (escaped != NULL && name[0] != '\0' && name[0] != '-' && strpbrk(escaped, "`\\") == NULL) {
        offer(c, name, NULL);
    }
    free(escaped);
}

/* ---- names from the cluster ---- */

static void offer_topics(const struct completion *c)
{
    struct sti_admin_topics *list;
    if (cli_connect(c->cli) != CLI_OK ||
        sti_admin_list_topics(c->cli->client, &list, NULL) != STI_OK) {
        return;
    }

    for (size_t i = 0; i < list->count; i++) {
        /* Like hidden files, internal topics need their first character. */
        if (c->rest[0] != '\0' || !starts_with(list->topics[i].name, "__")) {
            offer_name(c, list->topics[i].name);
        }
    }
    sti_admin_topics_free(list);
}

static void offer_groups(const struct completion *c)
{
    struct sti_admin_groups *list;
    if (cli_connect(c->cli) != CLI_OK ||
        sti_admin_list_groups(c->cli->client, &list, NULL) != STI_OK) {
        return;
    }

    for (size_t i = 0; i < list->count; i++) {
        offer_name(c, list->groups[i].name);
    }
    sti_admin_groups_free(list);
}

/* Run a command that lists things, and offer the member `key` of each item of `array`. */
static void offer_listed(const struct completion *c, const struct cli_command *list,
                         const char *option, const char *array, const char *key)
{
    json_t *result = cli_result_of(c->cli, list, option, NULL);
    const json_t *items = json_object_get(result, array);

    for (size_t i = 0; i < json_array_size(items); i++) {
        const json_t *name = json_object_get(json_array_get(items, i), key);
        char number[24];
        snprintf(number, sizeof number, "%lld", (long long)json_integer_value(name));
        offer_name(c, json_is_integer(name) ? number : json_string_value(name));
    }
    json_decref(result);
}

static void offer_nodes(const struct completion *c)
{
    offer_listed(c, &cli_node_list, NULL, "nodes", "id");
}

static void offer_users(const struct completion *c)
{
    offer_listed(c, &cli_user_list, NULL, "users", "name");
}

static void offer_profiles(const struct completion *c)
{
    offer_listed(c, &cli_profile_list, NULL, "profiles", "name");
}

static void offer_subjects(const struct completion *c)
{
    offer_listed(c, &cli_schema_list, "quiet", "subjects", "name");
}

static void offer_transactions(const struct completion *c)
{
    bool only_open = c->cli->command == &cli_abort_transaction;
    offer_listed(c, &cli_list_transactions, only_open ? NULL : "all", "transactions", "id");
}

/* ---- values and arguments ---- */

static void offer_files(const struct completion *c)
{
    (void)c;
    puts("-files");
}

static void offer_settings(const struct completion *c)
{
    static const struct {
        const char *noun, *key, *words;
    } settings[] = {
#include "completions/settings.inc"
    };

    for (size_t i = 0; i < countof(settings); i++) {
        if (cli_verb_of(c->cli->command, settings[i].noun) == NULL) {
            continue;
        }

        if (starts_with(c->rest, settings[i].key)) {
            struct completion value = *c;
            value.rest += strlen(settings[i].key);
            offer_words(&value, settings[i].words);
        } else {
            offer(c, settings[i].key, NULL);
        }
    }
}

static void offer_operations(const struct completion *c)
{
    struct completion last = *c;
    const char *comma = strrchr(c->rest, ',');

    last.rest = comma != NULL ? comma + 1 : c->rest;
    offer_words(&last, "read|write|create|delete|alter|describe|all|describe_configs|alter_configs|"
                       "cluster_action|idempotent_write");
}

/* What to offer for a value. The first rule that fits applies. */
static const struct rule {
    const char *command; /* the start of its name */
    const char *what;    /* the name or the placeholder of an option; "": an argument */
    void (*offer)(const struct completion *c);
    const char *words; /* without a function */
} rules[] = {
    /* These name something that does not exist yet, or take no name. */
    {"topic create", "T", NULL, ""},
    {"topic restore", "T", NULL, ""},
    {"profile create", "", NULL, ""},
    {"profile list", "", NULL, ""},
    {"node list", "", NULL, ""},
    {"transaction list", "", NULL, ""},

    {"topic delete", "", offer_topics, NULL},
    {"topic list", "", offer_topics, NULL},
    {"consume", "", offer_topics, NULL},
    {"watch", "", offer_topics, NULL},
    {"group", "", offer_groups, NULL},
    {"transaction", "", offer_transactions, NULL},
    {"node", "", offer_nodes, NULL},
    {"schema", "", offer_subjects, NULL},
    {"user delete", "", offer_users, NULL},
    {"profile", "", offer_profiles, NULL},
    {"dump", "", offer_files, NULL},
    {"plugin check", "", offer_files, NULL},
    {"completion", "", NULL, "bash|zsh|fish"},

    {"", "acks", NULL, "none|leader|quorum"},
    {"", "before", NULL, "end"},
    {"", "compression", NULL, "none|gzip|snappy|lz4|zstd"},
    {"consume", "exec", offer_files, NULL},
    {"consume", "filter", NULL, "key=|key.|value=|value.|header."},
    {"consume", "format", NULL, "value|json|csv"},
    {"produce", "format", NULL, "lines|csv|json"},
    {"", "interface", NULL,
     "storage|transport|metrics|metadata|replication|assignment|auth|identity|protocol|peer|"
     "http|objects|validator"},
    {"", "isolation", NULL, "committed|uncommitted"},
    {"", "key-as", NULL, "auto|bytes|integer"},
    {"", "value-as", NULL, "auto|bytes|integer"},
    {"client", "sort", NULL,
     "load|requests|in|out|connections|new-connections|new-producers|refusal"},
    {"", "unset", NULL,
     "server|tls|tls-ca|tls-certificate|tls-key|user|password-file|token-file|allow-plaintext|"
     "schema-registry|registry-ca|registry-user|registry-password-file"},
    {"transaction", "id", offer_transactions, NULL},
    {"", "transactional-id", offer_transactions, NULL},
    {"", "principal", offer_users, NULL},
    {"", "profile", offer_profiles, NULL},
    {"schema", "type", NULL, "avro|json|protobuf"},
    {"schema", "compatibility", NULL,
     "none|backward|backward_transitive|forward|forward_transitive|full|full_transitive|default"},
    {"schema", "policy", NULL, "strict|lenient"},
    {"schema", "mode", NULL, "readwrite|readonly|import|default"},
    {"", "key-schema", offer_subjects, NULL},
    {"", "value-schema", offer_subjects, NULL},
    {"", "to-topic", offer_topics, NULL},

    {"", "T", offer_topics, NULL},
    {"", "G", offer_groups, NULL},
    {"", "K=V", offer_settings, NULL},
    {"", "OPS", offer_operations, NULL},
    {"", "W", NULL, "beginning|end"},
    {"", "F", offer_files, NULL},
    {"", "FILE", offer_files, NULL},
    {"", "DIR", offer_files, NULL},
};

/* Apply the rule for a name or placeholder. Returns false if there is none. */
static bool offer_by_rule(const struct completion *c, const char *what)
{
    const char *command = c->cli->command != NULL ? c->cli->command->name : "";

    for (size_t i = 0; i < countof(rules); i++) {
        const struct rule *rule = &rules[i];
        if (!starts_with(command, rule->command) || strcmp(rule->what, what) != 0) {
            continue;
        }

        if (rule->offer != NULL) {
            rule->offer(c);
        } else {
            offer_words(c, rule->words);
        }
        return true;
    }
    return false;
}

static const struct cli_option *own_options(const struct cli *cli)
{
    return cli->command != NULL ? cli->command->options : NULL;
}

/* Find an option by its code in a table, which may be NULL. */
static const struct cli_option *option_in(const struct cli_option *option, int code)
{
    for (; option != NULL && option->name != NULL; option++) {
        if (option->code == code) {
            return option;
        }
    }
    return NULL;
}

static void offer_value(const struct completion *c, int code)
{
    const struct cli_option *option = option_in(own_options(c->cli), code);
    if (option == NULL) {
        option = option_in(cli_global_options, code);
    }
    if (option == NULL || option->value == NULL) {
        return;
    }

    if (strchr(option->value, '|') != NULL) {
        offer_words(c, option->value);
    } else if (!offer_by_rule(c, option->name)) {
        (void)offer_by_rule(c, option->value);
    }
}

static void offer_argument(const struct completion *c)
{
    const struct cli_command *command = c->cli->command;
    bool takes_many = command == &cli_delete_topic || command == &cli_delete_group ||
                      command == &cli_consume || command == &cli_watch || command == &cli_dump;
    if (c->help || (c->arguments > 0 && !takes_many)) {
        return;
    }

    if (cli_argument_is_topic(c->cli)) {
        offer_value(c, CLI_OPT_TOPIC);
    } else {
        (void)offer_by_rule(c, "");
    }
}

/* ---- commands and options ---- */

/* Offer the options of a table that the help shows, in its list or in the command's text. */
static void offer_options(const struct completion *c, const struct cli_option *option,
                          const char *text)
{
    for (; option != NULL && option->name != NULL; option++) {
        char name[64];
        snprintf(name, sizeof name, "--%s", option->name);

        bool shown = option->help != NULL || strstr(text, name) != NULL;
        if (shown && option->code != CLI_ARGUMENT) {
            offer(c, name, option->help);
        }
    }
}

static void offer_commands(const struct completion *c)
{
    for (const struct cli_entry *entry = cli_commands; entry->command != NULL; entry++) {
        const struct cli_command *command = entry->command;
        char first[32];
        snprintf(first, sizeof first, "%.*s", (int)strcspn(command->name, " "), command->name);
        const char *verb = cli_verb_of(command, first);

        /* A noun is printed for each of its verbs; the shells remove duplicates. */
        if (c->noun == NULL) {
            offer(c, first, verb == NULL ? command->summary : NULL);
        } else if (verb != NULL && strcmp(first, c->noun) == 0) {
            offer(c, verb, command->summary);
        }
    }
}

/* Take a word that is no option. Returns false if the line names an unknown command. */
static bool take_word(struct completion *c, const char *word)
{
    if (c->cli->command != NULL) {
        c->arguments++;
    } else if (c->noun != NULL) {
        return cli_select(c->cli, c->noun, word);
    } else if (strcmp(word, "help") == 0) {
        c->help = true;
    } else if (cli_is_noun(word)) {
        c->noun = word;
    } else {
        return cli_select(c->cli, word, NULL);
    }
    return true;
}

static void on_timeout(int signo)
{
    (void)signo;
    _exit(CLI_OK);
}

void cli_complete(struct cli *cli, int argc, char **argv)
{
    static char cursor[] = "";
    struct completion c = {.cli = cli, .word = argv[argc - 1], .rest = argv[argc - 1]};
    struct option options[CLI_OPTIONS_MAX];
    int code, status;

    /* The user cannot type meanwhile. A timeout must not leave half a name in the output. */
    (void)setvbuf(stdout, NULL, _IOLBF, 0);
    signal(SIGALRM, on_timeout);
    alarm(TOTAL_TIMEOUT_S);

    /* The parser of the commands finds the server, and the role of the last word. */
    argv[argc - 1] = cursor;
    optind = 0;
    for (;;) {
        cli_getopt_table(options, own_options(cli));
        code = cli_getopt(cli, argc, argv, "-:", options);
        if (code == -1 || code == '?') {
            return;
        }
        if (optarg == cursor) {
            break;
        }

        if (code != LONG_OPTIONS_ARGUMENT) {
            (void)cli_global_option(cli, code, optarg, &status);
        } else if (!take_word(&c, optarg)) {
            return;
        }
    }

    const struct option *named = long_options_find(options, c.word);
    const char *equals = strchr(c.word, '=');
    if (code == LONG_OPTIONS_ARGUMENT && named != NULL && equals != NULL) {
        code = named->val;
        c.rest = equals + 1;
    }

    cli->json = true;
    cli->timeout_ms = CALL_TIMEOUT_MS;
    if (code != LONG_OPTIONS_ARGUMENT) {
        offer_value(&c, code);
    } else if (c.word[0] == '-') {
        offer_options(&c, own_options(cli), cli->command != NULL ? cli->command->help : "");
        offer_options(&c, cli_global_options, "--help");
    } else if (cli->command == NULL) {
        offer_commands(&c);
    } else {
        offer_argument(&c);
    }
}

/* ---- the scripts ---- */

/* An old ccache overlooks changes of an embedded file, unless a source mentions __TIME__. */
static const char bash_script[] = {
#embed "completions/streamit" suffix(, 0)
};
static const char zsh_script[] = {
#embed "completions/_streamit" suffix(, 0)
};
static const char fish_script[] = {
#embed "completions/streamit.fish" suffix(, 0)
};

static int run_completion(struct cli *cli, int argc, char **argv)
{
    static const char *const scripts[][2] = {
        {"bash", bash_script}, {"zsh", zsh_script}, {"fish", fish_script}};
    int status;

    cli->arguments = 1;
    if (cli_next_option(cli, argc, argv, &status) == CLI_MUST_EXIT) {
        return status;
    }

    for (size_t i = 0; optind < argc && i < countof(scripts); i++) {
        if (strcmp(argv[optind], scripts[i][0]) == 0) {
            fputs(scripts[i][1], stdout);
            return CLI_OK;
        }
    }
    return cli_usage(cli, "expected the name of a shell: bash, zsh or fish");
}

static const struct cli_option completion_options[] = {
    {"SHELL", NULL, CLI_ARGUMENT, "bash, zsh or fish"},
    {0},
};
const struct cli_command cli_completion = {
    "completion", "print the Tab completion for bash, zsh or fish",
    "It completes commands, options, settings, and the names in the cluster. The Debian package\n"
    "and `make install` install it. Otherwise, add a line to the startup file of your shell:\n\n"
    "    source <(streamit completion bash)    # ~/.bashrc\n"
    "    source <(streamit completion zsh)     # ~/.zshrc, after compinit\n"
    "    streamit completion fish | source     # ~/.config/fish/config.fish\n\n"
    "Example:\n"
    "  streamit completion bash\n",
    run_completion, completion_options};
