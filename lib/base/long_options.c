/* long_options.c -- see long_options.h. */
#include "lib/base/long_options.h"

#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "lib/base/suggest.h"
#include "streamit/minmax.h"

const struct option *long_options_find(const struct option *options, const char *word)
{
    size_t len = strcspn(word, "=");

    for (; strncmp(word, "--", 2) == 0 && options->name != NULL; options++) {
        if (strlen(options->name) == len - 2 && strncmp(options->name, word + 2, len - 2) == 0) {
            return options;
        }
    }
    return NULL;
}

/* Return the word in which getopt_long will find its next option, or "". */
static const char *next_word(int argc, char **argv)
{
    for (int i = MAX(optind, 1); i < argc; i++) {
        if (argv[i][0] == '-' && argv[i][1] != '\0') {
            return argv[i];
        }
    }
    return "";
}

/* Suggest all names that begin with the unknown one, or else one with a similar spelling. */
static void explain_unknown(const struct option *options, const char *word,
                            struct long_options_error *error)
{
    snprintf(error->unknown, sizeof error->unknown, "%.*s", (int)strcspn(word, "="), word);

    struct suggestion near = {.word = error->unknown + 2};
    char meant[256] = "";
    for (; near.word[0] != '\0' && options->name != NULL; options++) {
        suggestion_try(&near, options->name);
        if (strncmp(options->name, near.word, strlen(near.word)) == 0) {
            size_t used = strlen(meant);
            snprintf(meant + used, sizeof meant - used, "%s%s", used == 0 ? "" : " or --",
                     options->name);
        }
    }

    const char *names = meant[0] != '\0' ? meant : near.nearest;
    if (names == NULL) {
        snprintf(error->message, sizeof error->message, "unknown option %s", error->unknown);
    } else {
        snprintf(error->message, sizeof error->message, "unknown option %s\nDid you mean --%s?",
                 error->unknown, names);
    }
}

int long_options_next(int argc, char **argv, const char *letters, const struct option *options,
                      struct long_options_error *error)
{
    error->unknown[0] = error->message[0] = '\0';

    const char *word = next_word(argc, argv);
    int code = getopt_long(argc, argv, letters, options, NULL);
    if (code == -1 || code == LONG_OPTIONS_ARGUMENT) {
        return code;
    }

    const struct option *named = long_options_find(options, word);
    bool took_next_word = optarg != NULL && optarg == argv[optind - 1];
    const struct option *swallowed = took_next_word ? long_options_find(options, optarg) : NULL;

    if (named == NULL && strncmp(word, "--", 2) == 0) {
        explain_unknown(options, word, error);
    } else if (code == '?' && named == NULL) {
        snprintf(error->message, sizeof error->message, "unknown option -%c", optopt);
    } else if (code == '?') {
        snprintf(error->message, sizeof error->message, "--%s takes no value", named->name);
    } else if (code == ':') {
        snprintf(error->message, sizeof error->message, "%s needs a value", word);
    } else if (swallowed != NULL) {
        snprintf(error->message, sizeof error->message, "%s needs a value, found the option --%s",
                 word, swallowed->name);
    } else {
        return code;
    }
    return '?';
}
