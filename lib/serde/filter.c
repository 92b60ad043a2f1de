/* filter.c -- the sentences about a filter that the command and the console both show. */
#include <stdio.h>

#include "serde.h"

int serde_filter_add(struct expression **filter, const char *text, struct sti_err *err)
{
    struct expression_mistake mistake;

    while (*filter != NULL) {
        filter = &(*filter)->next;
    }

    *filter = expression_parse(text, &mistake);
    if (*filter != NULL) {
        return STI_OK;
    }

    bool is_end = *mistake.at == '\0';
    const char *quote = is_end ? "" : "\"";
    return sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected %s at position %zu, found %s%.60s%s",
                       mistake.expected, mistake.position, quote, is_end ? "the end" : mistake.at,
                       quote);
}

void serde_filter_review(const struct expression *filter,
                         void (*visit)(void *arg, const char *warning), void *arg)
{
    for (const struct expression *node = filter; node != NULL; node = node->next) {
        const char *subject = expression_subject_names[node->subject];
        char warning[320];

        if (node->saw_json && !node->saw_field) {
            (void)snprintf(warning, sizeof warning,
                           "no record that was compared has the field %s.%.200s", subject,
                           node->path);
            visit(arg, warning);
        } else if (node->saw_field && expression_is_ordering(node) &&
                   (!node->saw_order || node->saw_other)) {
            const char *type = node->time.kind == INSTANT_DURATION ? "a duration"
                               : node->time.kind != INSTANT_NONE   ? "a time in ISO 8601"
                                                                   : "a text";
            (void)snprintf(
                warning, sizeof warning, "%s record that was compared has %s in %s%s%.200s",
                node->saw_order ? "not every" : "no", node->is_number ? "a number" : type, subject,
                node->path[0] != '\0' ? "." : "", node->path);
            visit(arg, warning);
        }
        serde_filter_review(node->operands, visit, arg);
    }
}
