/* principal.h -- the principal of a certificate whose subject is named by a rule.
 *
 * It is "Cert:NAME*SUBJECT"; a NAME never contains a *. The subject only selects more rules. The
 * client keeps the quotas and producer IDs of "Cert:NAME" when such a rule is added or removed.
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

#endif /* STREAMIT_LIB_BASE_PRINCIPAL_H */
