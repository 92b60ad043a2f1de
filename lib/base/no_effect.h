/* no_effect.h -- names the rules or quotas that have no effect, as findings of `streamit doctor`.
 *
 * Each finding is a health condition, KIND:1, KIND:2 and so on. A node has room for few conditions,
 * so one more finding counts those beyond NO_EFFECT_NAMED_MAX. A new list replaces the last one.
 */
#ifndef STREAMIT_LIB_BASE_NO_EFFECT_H
#define STREAMIT_LIB_BASE_NO_EFFECT_H

#include <stdio.h>

#include "streamit/plugin.h"

enum { NO_EFFECT_NAMED_MAX = 10 };

/* Why a rule or a quota has no effect. */
struct no_effect {
    const char *reason; /* static; NULL: it has an effect */
    bool is_mistake;    /* it is refused; the others wait for a user or an option */
};

struct no_effect_list {
    const struct sti_host *host;
    const char *kind; /* of the findings */
    unsigned count;
};

static inline void no_effect_report(const struct no_effect_list *list, unsigned number, int level,
                                    const char *text)
{
    char condition[64];
    (void)snprintf(condition, sizeof condition, "%s:%u", list->kind, number);
    list->host->health(list->host->ctx, condition, level, text);
}

/* Add a finding. The text is copied. */
static inline void no_effect_add(struct no_effect_list *list, const char *text)
{
    if (++list->count <= NO_EFFECT_NAMED_MAX) {
        no_effect_report(list, list->count, STI_HEALTH_ADVICE, text);
    }
}

/* End the list, and remove the findings that are left of a longer one. */
static inline void no_effect_end(const struct no_effect_list *list)
{
    for (unsigned number = list->count + 1; number <= NO_EFFECT_NAMED_MAX + 1; number++) {
        no_effect_report(list, number, STI_HEALTH_OK, "");
    }

    if (list->count > NO_EFFECT_NAMED_MAX) {
        char text[64];
        (void)snprintf(text, sizeof text, "%u more have no effect",
                       list->count - NO_EFFECT_NAMED_MAX);
        no_effect_report(list, NO_EFFECT_NAMED_MAX + 1, STI_HEALTH_ADVICE, text);
    }
}

#endif /* STREAMIT_LIB_BASE_NO_EFFECT_H */
