/* arguments.c -- see arguments.h. */
#include "lib/base/arguments.h"

#include <fnmatch.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"

/* Return the value in argument `i` of an option whose name matches `pattern`, or NULL. `copy` has
 * the original texts. */
static char *value_of(const char *pattern, char **argv, char *const *copy, int i)
{
    if (fnmatch(pattern, copy[i - 1], FNM_EXTMATCH) == 0) {
        return argv[i];
    }

    size_t len = strcspn(copy[i], "=");
    char *name = xstrdup(copy[i]);
    name[len] = '\0';
    bool matches = copy[i][len] == '=' && fnmatch(pattern, name, FNM_EXTMATCH) == 0;
    free(name);
    return matches ? argv[i] + len + 1 : NULL;
}

static void hide_after(char *text, char separator)
{
    char *at = strchr(text, separator);
    if (at != NULL) {
        memset(at + 1, '*', strlen(at + 1));
    }
}

/* Only a plugin knows which of its options are secret, and it is not loaded yet. */
static bool may_be_secret(const char *setting)
{
    return fnmatch("@(node|broker).*", setting, FNM_EXTMATCH) != 0 &&
           fnmatch("*([!=])[._]port=+([0-9])", setting, FNM_EXTMATCH) != 0;
}

static void hide_user_of_url(char *text)
{
    char *scheme_end = strstr(text, "://"), *at = strrchr(text, '@');
    if (scheme_end != NULL && at != NULL && at > scheme_end) {
        char *user = scheme_end + strlen("://");
        memset(user, '*', (size_t)(at - user));
    }
}

char **arguments_take(int argc, char **argv)
{
    static char **volatile kept; /* so that a leak checker finds the copy */

    /* The caller may replace pointers in the first half. The second keeps their texts reachable. */
    char **copy = xcalloc(2 * (size_t)argc + 1, sizeof *copy);
    for (int i = 0; i < argc; i++) {
        copy[i] = copy[argc + 1 + i] = xstrdup(argv[i]);
    }

    for (int i = 1; i < argc; i++) {
        /* getopt_long accepts abbreviations, and a value that is joined to its letter. */
        bool is_joined = strncmp(copy[i], "-u", 2) == 0;
        char *user = is_joined ? argv[i] : value_of("@(-u|--u|--us|--use|--user)", argv, copy, i);
        char *setting = value_of("--@(s|se|set)", argv, copy, i);

        if (user != NULL) {
            hide_after(user, ':');
        } else if (setting != NULL && may_be_secret(setting)) {
            hide_after(setting, '=');
        } else {
            hide_user_of_url(argv[i]);
        }
    }

    kept = copy;
    return kept;
}
