/* commands.h -- the table of commands, from which dispatch, help and completion all work. */
#ifndef STREAMIT_CLI_COMMANDS_H
#define STREAMIT_CLI_COMMANDS_H

#include "cli.h"

struct cli_entry {
    const struct cli_command *command; /* its name is one word, or "NOUN VERB" */
    const char *heading;               /* starts a section of the help; NULL: none */
};

/* The table, in main.c. An entry without a command ends it. */
extern const struct cli_entry cli_commands[];
extern const struct cli_command cli_node_list, cli_completion;

/* ---- commands.c ---- */

/* Return the verb of a command, or NULL if the command does not belong to `noun`. */
const char *cli_verb_of(const struct cli_command *command, const char *noun);
/* Return true if `word` is the first of a command's two words. */
bool cli_is_noun(const char *word);
/* Set cli->command. Returns false if there is no such command.
 * @param verb  NULL: `word` is a whole name */
bool cli_select(struct cli *cli, const char *word, const char *verb);
/* Run a command with at most one option, and return its result or its error as a new object.
 * cli->json must be set. `option` and `value` may be NULL. */
json_t *cli_result_of(struct cli *cli, const struct cli_command *command, const char *option,
                      const char *value);
/* Print the list of all commands. */
void cli_print_commands(void);
/* Print the list of the commands of one noun. */
void cli_print_verbs(FILE *out, const char *noun);
/* Print a usage error with the commands that the user may have meant. Returns CLI_USAGE.
 * @param second  the word after `first`, or "" */
int cli_unknown_command(const struct cli *cli, const char *first, const char *second);

/* ---- complete.c ---- */

/* Print what may replace the last word of a command line. `argc` is at least 2. */
void cli_complete(struct cli *cli, int argc, char **argv);

#endif /* STREAMIT_CLI_COMMANDS_H */
