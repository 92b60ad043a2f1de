/* topic_names.c -- splits an expression into its alternatives; see topic_names.h. */
#include "topic_names.h"

#include <stdbool.h>
#include <string.h>

const char *fwd_class_end(const char *at)
{
    at += at[1] == '^' ? 2 : 1;
    at += *at == ']'; /* as the first character, it stands for itself */

    for (; *at != '\0' && *at != ']'; at++) {
        if (at[0] == '\\' && at[1] != '\0') {
            at++;
        } else if (at[0] == '[' && at[1] == ':' && strstr(at, ":]") != NULL) {
            at = strstr(at, ":]") + 1;
        }
    }
    return at;
}

/* Find the end of the alternative at `at`: a `|`, the `)` that encloses it, or the end of the text. */
static const char *alternative_end(const char *at)
{
    int depth = 0;

    for (; *at != '\0' && (depth > 0 || (*at != '|' && *at != ')')); at++) {
        if (at[0] == '\\' && at[1] != '\0') {
            at++;
        } else if (*at == '[' && *fwd_class_end(at) != '\0') {
            at = fwd_class_end(at);
        } else {
            depth += (*at == '(') - (*at == ')');
        }
    }
    return at;
}

/* Step into parentheses that enclose the whole expression, as in "^(sales|orders)$". */
static const char *first_alternative(const char *expression)
{
    const char *open = expression + (*expression == '^');
    if (*open != '(') {
        return expression;
    }

    const char *close = open;
    do {
        close = alternative_end(close + 1);
    } while (*close == '|');

    bool encloses_all = strcmp(close, ")") == 0 || strcmp(close, ")$") == 0;
    return encloses_all ? open + 1 : expression;
}

/* Copy an alternative without its anchors and backslashes. Returns false if it is no plain name. */
static bool name_copy(const char *at, const char *end, char name[FWD_TOPIC_MAX + 1])
{
    size_t len = 0;

    at += at < end && *at == '^';
    end -= at < end && end[-1] == '$';
    for (; at < end && len < FWD_TOPIC_MAX; at++) {
        /* Before a letter or a digit, a backslash has a meaning of its own. */
        at += at[0] == '\\' && at + 1 < end && strchr("._-", at[1]) != NULL;
        if (strchr(FWD_NAME_CHARACTERS, *at) == NULL) {
            return false;
        }
        name[len++] = *at;
    }

    name[len] = '\0';
    return at == end && len > 0;
}

void fwd_topic_names(const char *expression, void (*visit)(void *ctx, const char *name), void *ctx)
{
    /* Flags such as (?i), and quoted text, change the meaning of what follows them. */
    if (strstr(expression, "(?") != NULL || strstr(expression, "\\Q") != NULL) {
        return;
    }

    const char *at = first_alternative(expression), *end;
    do {
        char name[FWD_TOPIC_MAX + 1];
        end = alternative_end(at);
        if (name_copy(at, end, name)) {
            visit(ctx, name);
        }
        at = end + 1;
    } while (*end == '|');
}
