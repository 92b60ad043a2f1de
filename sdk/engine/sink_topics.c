/* sink_topics.c -- finds mistakes and plain names in the regular expression of the option `topics`.
 *
 * In "sales|sensors\..*", the first alternative is the name of one topic, and the second is not. A
 * name that no topic has may be misspelled, so a sink reports it.
 */
#include <string.h>

#include "sink_private.h"

#define NAME_CHARACTERS "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-"

/* Find the `]` of the character class that begins at `at`, or the end of the text. */
static const char *class_end(const char *at)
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
        } else if (*at == '[' && *class_end(at) != '\0') {
            at = class_end(at);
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
static bool name_copy(const char *at, const char *end, char name[SINK_TOPIC_MAX + 1])
{
    size_t len = 0;

    at += at < end && *at == '^';
    end -= at < end && end[-1] == '$';
    for (; at < end && len < SINK_TOPIC_MAX; at++) {
        /* Before a letter or a digit, a backslash has a meaning of its own. */
        at += at[0] == '\\' && at + 1 < end && strchr("._-", at[1]) != NULL;
        if (strchr(NAME_CHARACTERS, *at) == NULL) {
            return false;
        }
        name[len++] = *at;
    }

    name[len] = '\0';
    return at == end && len > 0;
}

void sti_sink_topic_names(const char *expression, void (*visit)(void *ctx, const char *name),
                          void *ctx)
{
    /* Flags such as (?i), and quoted text, change the meaning of what follows them. */
    if (strstr(expression, "(?") != NULL || strstr(expression, "\\Q") != NULL) {
        return;
    }

    const char *at = first_alternative(expression), *end;
    do {
        char name[SINK_TOPIC_MAX + 1];
        end = alternative_end(at);
        if (name_copy(at, end, name)) {
            visit(ctx, name);
        }
        at = end + 1;
    } while (*end == '|');
}

/* Look for the usual mistakes in `topics`. A list or an MQTT filter is a valid expression that
 * matches no topic, so nothing would be forwarded or reported. The gateway checks the whole syntax,
 * but only in `start`, which `streamitd --check` does not reach.
 * @return the reason, or NULL */
static const char *topics_mistake(const char *text)
{
    const char *alternative = text; /* the beginning of the current one */
    int depth = 0;

    for (const char *at = text; *at != '\0' && depth >= 0; at++) {
        if (strchr(",; /#", *at) != NULL) {
            return "has a character that no topic's name has";
        }
        if (at == alternative && (*at == '*' || *at == '+')) {
            return "has nothing to repeat before a * or +";
        }
        if (at == alternative && depth == 0 && strcspn(at, "|") == strlen("_schemas") &&
            strncmp(at, "_schemas", strlen("_schemas")) == 0) {
            return "names _schemas, which is never forwarded";
        }

        if (at[0] == '\\' && at[1] == 'Q') {
            return NULL; /* quoted text is left to the gateway */
        }
        if (at[0] == '\\' && at[1] != '\0') {
            at++;
        } else if (*at == '{') {
            at += strspn(at + 1, "0123456789,");
        } else if (*at == '[') {
            at = class_end(at);
            if (*at == '\0') {
                return "has a [ without its ]";
            }
        } else if (*at == '(' || *at == '|') {
            depth += *at == '(';
            alternative = at + 1;
        } else if (*at == ')') {
            depth--;
        }
    }
    return depth != 0 ? "has a parenthesis without its partner" : NULL;
}

struct search {
    const char *name;
    bool is_found;
};

static void name_compare(void *ctx, const char *name)
{
    struct search *search = ctx;
    search->is_found = search->is_found || strcmp(name, search->name) == 0;
}

int sti_sink_topics_check(const struct sti_sink_conf *conf, struct sti_err *err)
{
    const char *mistake = topics_mistake(conf->topics);
    if (mistake != NULL) {
        return sti_err_set(err, STI_E_CONFIG,
                           "topics: \"%.60s\" %s. Write a regular expression such as "
                           "\"sales|sensors\", or \".*\" for all topics",
                           conf->topics, mistake);
    }

    struct search search = {.name = conf->dead_letter_topic};
    if (search.name != NULL) {
        sti_sink_topic_names(conf->topics, name_compare, &search);
    }
    if (search.is_found) {
        return sti_err_set(err, STI_E_CONFIG,
                           "topics: names the dead-letter topic %.100s, which is never forwarded. "
                           "Choose another dead_letter_topic",
                           search.name);
    }
    return STI_OK;
}
