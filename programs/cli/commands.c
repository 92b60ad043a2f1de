/* commands.c -- finds commands in the table, lists them, and suggests one for a mistyped name. */
#include "commands.h"

#include <stdcountof.h>
#include <string.h>

#include "lib/base/suggest.h"

enum { NOUN_SIZE = 32, SUGGESTIONS_SIZE = 512 };

const char *cli_verb_of(const struct cli_command *command, const char *noun)
{
    size_t len = strlen(noun);
    bool belongs = strncmp(command->name, noun, len) == 0 && command->name[len] == ' ';
    return belongs ? command->name + len + 1 : NULL;
}

bool cli_is_noun(const char *word)
{
    for (const struct cli_entry *entry = cli_commands; entry->command != NULL; entry++) {
        if (cli_verb_of(entry->command, word) != NULL) {
            return true;
        }
    }
    return false;
}

bool cli_select(struct cli *cli, const char *word, const char *verb)
{
    /* The demo of `streamit_cli` uses this name, which help does not list. */
    if (verb == NULL && strcmp(word, "create-topic") == 0) {
        cli->command = &cli_create_topic;
        return true;
    }

    for (const struct cli_entry *entry = cli_commands; entry->command != NULL; entry++) {
        const char *own = verb == NULL ? entry->command->name : cli_verb_of(entry->command, word);
        if (own != NULL && strcmp(own, verb == NULL ? word : verb) == 0) {
            cli->command = entry->command;
            return true;
        }
    }
    return false;
}

json_t *cli_result_of(struct cli *cli, const struct cli_command *command, const char *option,
                      const char *value)
{
    char name[] = "streamit", argument[4096] = "";
    char *argv[] = {name, NULL, NULL};

    if (option != NULL) {
        (void)snprintf(argument, sizeof argument, "--%s%s%s", option, value != NULL ? "=" : "",
                       value != NULL ? value : "");
        argv[1] = argument;
    }

    cli->command = command;
    cli->topic = NULL;
    cli->arguments = 0;
    optind = 0;

    json_t *result = json_object();
    cli_capture = result;
    (void)command->run(cli, option != NULL ? 2 : 1, argv);
    cli_capture = NULL;
    return result;
}

/* ---- lists ---- */

void cli_print_commands(void)
{
    printf("streamit: work with a StreamIt node or cluster\n\n"
           "  streamit [--server HOST:PORT[,...]] [--json] [--timeout-ms N] [--trace-id ID]\n"
           "           [--client-id ID] [--profile NAME] [--tls-ca F] [--user NAME]\n"
           "           COMMAND [NAME] [OPTIONS]\n\n"
           "Most commands are NOUN VERB, and NAME is the thing that the noun names:\n"
           "`streamit topic create orders`, `streamit group describe billing`.\n");

    for (const struct cli_entry *entry = cli_commands; entry->command != NULL; entry++) {
        if (entry->heading != NULL) {
            printf("\n%s\n", entry->heading);
        }
        printf("  %-25s %s\n", entry->command->name, entry->command->summary);
    }

    printf("\n`streamit help COMMAND` explains the options of a command, with an example.\n"
           "Exit status: 0 done; 1 failed, after `error: CODE: sentence`; 2 wrong usage;\n"
           "130 interrupted.\n");
}

void cli_print_verbs(FILE *out, const char *noun)
{
    fprintf(out, "Usage: streamit %s SUBCOMMAND [OPTIONS]\n\n", noun);

    for (const struct cli_entry *entry = cli_commands; entry->command != NULL; entry++) {
        const char *verb = cli_verb_of(entry->command, noun);
        if (verb != NULL) {
            fprintf(out, "  %-17s %s\n", verb, entry->command->summary);
        }
    }

    fprintf(out, "\n`streamit help %s SUBCOMMAND` explains the options, with an example.\n", noun);
}

/* ---- suggestions ---- */

/* Return true if `typed` is the start of `word`, a misspelling of it, or another tool's word. */
static bool resembles(const char *typed, const char *word)
{
    static const char *const synonyms[][2] = {
        {"ls", "list"},       {"rm", "delete"},       {"rm", "remove"},
        {"remove", "delete"}, {"delete", "remove"},   {"add", "create"},
        {"create", "add"},    {"new", "create"},      {"create", "new"},
        {"show", "describe"}, {"describe", "show"},   {"get", "describe"},
        {"info", "describe"}, {"status", "describe"}, {"set", "alter"},
        {"update", "alter"},  {"seek", "reset"},      {"purge", "delete-records"},
        {"broker", "node"},   {"brokers", "node"},    {"reset-offsets", "reset"}};

    for (size_t i = 0; i < countof(synonyms); i++) {
        if (strcmp(typed, synonyms[i][0]) == 0 && strcmp(word, synonyms[i][1]) == 0) {
            return true;
        }
    }

    struct suggestion near = {.word = typed};
    suggestion_try(&near, word);

    size_t len = strlen(typed);
    return near.nearest != NULL || (len >= 3 && strncmp(typed, word, len) == 0);
}

/* Add a name to a list of alternatives, unless it is there already. */
static void suggest(char list[SUGGESTIONS_SIZE], const char *name)
{
    char quoted[64];
    snprintf(quoted, sizeof quoted, "`streamit %s`", name);

    size_t used = strlen(list);
    if (strstr(list, quoted) == NULL) {
        snprintf(list + used, SUGGESTIONS_SIZE - used, "%s%s", used == 0 ? "" : " or ", quoted);
    }
}

int cli_unknown_command(const struct cli *cli, const char *first, const char *second)
{
    /* The kinds of suggestions. Only the best kind that has any is printed. */
    enum { EXACT_VERB, BOTH_WORDS, WHOLE_NAME, NOUN_ONLY, VERB_ONLY, KINDS };
    char lists[KINDS][SUGGESTIONS_SIZE] = {""};
    struct suggestion whole = {.word = first};
    bool has_noun = cli_is_noun(first);

    const char *dash = strchr(first, '-');
    char before_dash[NOUN_SIZE];
    snprintf(before_dash, sizeof before_dash, "%.*s", (int)strcspn(first, "-"), first);

    for (const struct cli_entry *entry = cli_commands; entry->command != NULL; entry++) {
        const char *name = entry->command->name;
        char noun[NOUN_SIZE];
        snprintf(noun, sizeof noun, "%.*s", (int)strcspn(name, " "), name);

        /* "prodcue", or "topic produce" */
        const char *verb = cli_verb_of(entry->command, noun);
        if (verb == NULL) {
            if (resembles(has_noun ? second : first, name)) {
                suggest(lists[NOUN_ONLY], name);
            }
            continue;
        }

        /* "topics lsit", or "list topics" */
        if ((resembles(first, noun) && resembles(second, verb)) ||
            (resembles(first, verb) && resembles(second, noun))) {
            bool exact = strcmp(first, verb) == 0 || strcmp(second, verb) == 0;
            suggest(lists[exact ? EXACT_VERB : BOTH_WORDS], name);
        }
        if (has_noun) {
            continue;
        }

        /* "list-topics" */
        if (dash != NULL && resembles(before_dash, verb) && resembles(dash + 1, noun)) {
            suggest(lists[strcmp(before_dash, verb) == 0 ? EXACT_VERB : BOTH_WORDS], name);
        }

        /* "topic-list" */
        const char *before = whole.nearest;
        suggestion_try(&whole, name);
        if (whole.nearest != before) {
            lists[WHOLE_NAME][0] = '\0';
            suggest(lists[WHOLE_NAME], name);
        }

        if (resembles(first, noun)) {
            suggest(lists[NOUN_ONLY], noun);
        } else if (resembles(first, verb)) {
            suggest(lists[VERB_ONLY], name);
        }
    }

    char typed[256];
    snprintf(typed, sizeof typed, "%s%s%s", first, has_noun ? " " : "", has_noun ? second : "");

    for (int kind = 0; kind < KINDS; kind++) {
        if (lists[kind][0] != '\0') {
            return cli_usage(cli, "unknown command \"%s\"\nDid you mean %s?", typed, lists[kind]);
        }
    }
    if (!has_noun) {
        return cli_usage(cli, "unknown command \"%s\"", typed);
    }

    cli_line(stderr, "streamit: unknown command \"%s\"", typed);
    cli_print_verbs(stderr, first);
    return CLI_USAGE;
}
