/* arguments.c -- see arguments.h. */
#include "lib/base/arguments.h"

#include <fnmatch.h>
#include <string.h>

#include "lib/base/xalloc.h"

/* Return the value of the option `name` in argument `i`, or NULL. `copy` has the original texts. */
static char *value_of(const char *name, char **argv, char *const *copy, int i)
{
    size_t len = strlen(name);

    if (strcmp(copy[i - 1], name) == 0) {
        return argv[i];
    }
    return strncmp(copy[i], name, len) == 0 && copy[i][len] == '=' ? argv[i] + len + 1 : NULL;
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

    char **copy = xcalloc((size_t)argc + 1, sizeof *copy);
    for (int i = 0; i < argc; i++) {
        copy[i] = xstrdup(argv[i]);
    }

    for (int i = 1; i < argc; i++) {
        char *user = value_of("--user", argv, copy, i);
        char *setting = value_of("--set", argv, copy, i);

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
