/* principal.h -- the parts that can follow a principal.
 *
 * A certificate whose subject is named by a rule is "Cert:NAME*SUBJECT"; a NAME never contains a *.
 * The subject only selects more rules. The client keeps the quotas and producer IDs of "Cert:NAME"
 * when such a rule is added or removed.
 *
 * A tab and a qualifier narrow a stored principal: the host of a rule, the client ID of a quota, or
 * the address that has set up dead letters. The principal of a request never has one.
 */
#ifndef STREAMIT_LIB_BASE_PRINCIPAL_H
#define STREAMIT_LIB_BASE_PRINCIPAL_H

#include <string.h>

#include "streamit/auth.h"

/* Return the subject in a principal, or NULL if it has none. */
static inline const char *principal_subject(const char *principal)
{
    const char *mark = strncmp(principal, "Cert:", 5) == 0 ? strchr(principal, '*') : NULL;
    return mark != NULL && (size_t)(mark - principal) <= STI_PRINCIPAL_MAX ? mark + 1 : NULL;
}

/* Return `principal`, or its copy in `buffer` without the subject. */
static inline const char *principal_without_subject(const char *principal,
                                                    char buffer[STI_PRINCIPAL_MAX + 1])
{
    const char *subject = principal_subject(principal);
    if (subject == NULL) {
        return principal;
    }

    size_t len = (size_t)(subject - principal) - 1;
    buffer[len] = '\0';
    return memcpy(buffer, principal, len);
}

/* Return the length of a principal without its qualifier. */
static inline size_t principal_len(const char *principal)
{
    return strcspn(principal, "\t");
}

/* Return the qualifier of a principal, or `absent` if it has none. */
static inline const char *principal_qualifier(const char *principal, const char *absent)
{
    const char *tab = strchr(principal, '\t');
    return tab != NULL ? tab + 1 : absent;
}

/* True if `qualified` is `principal`, with or without a qualifier. */
static inline bool principal_equals(const char *qualified, const char *principal)
{
    size_t len = principal_len(qualified);
    return strncmp(qualified, principal, len) == 0 && principal[len] == '\0';
}

/* The type of a plugin that acts in its own name (streamit/gateway.h). No client can have it. */
#define PRINCIPAL_PLUGIN "Plugin:"

static inline bool principal_is_plugin(const char *principal)
{
    return principal[0] == PRINCIPAL_PLUGIN[0] &&
           strncmp(principal, PRINCIPAL_PLUGIN, sizeof PRINCIPAL_PLUGIN - 1) == 0;
}

/* Kafka's name for STI_PRINCIPAL_ANONYMOUS. A user with a password can have it too. */
#define PRINCIPAL_KAFKA_ANONYMOUS "User:ANONYMOUS"

#endif /* STREAMIT_LIB_BASE_PRINCIPAL_H */
