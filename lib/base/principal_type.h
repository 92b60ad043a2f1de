/* principal_type.h -- the TYPE of a principal TYPE:NAME, and that of an identity provider. */
#ifndef STREAMIT_LIB_BASE_PRINCIPAL_TYPE_H
#define STREAMIT_LIB_BASE_PRINCIPAL_TYPE_H

#include <stdio.h>

#include "lib/base/principal.h"
#include "streamit/identity.h"

enum { PRINCIPAL_TYPE_MAX = 64, PRINCIPAL_PREFIX_SIZE = PRINCIPAL_TYPE_MAX + sizeof ":" };

/* The length of "TYPE:" at the start of a text; 0 if it has no valid type. */
static inline size_t principal_prefix_len(const char *text)
{
    size_t len = strspn(text, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-");
    bool is_valid = text[0] >= 'A' && text[0] <= 'Z' && len <= PRINCIPAL_TYPE_MAX;
    return is_valid && text[len] == ':' ? len + 1 : 0;
}

/* Write "TYPE:" of a provider. @return false if the type is not valid, or is reserved */
static inline bool principal_prefix_of(const struct sti_binding *provider,
                                       char prefix[PRINCIPAL_PREFIX_SIZE])
{
    const char *type = sti_identity_of(provider)->type;
    int len = snprintf(prefix, PRINCIPAL_PREFIX_SIZE, "%s:", type != NULL ? type : provider->name);
    if (type == NULL && prefix[0] >= 'a' && prefix[0] <= 'z') {
        prefix[0] = (char)(prefix[0] - 'a' + 'A');
    }

    bool is_reserved = strcmp(prefix, "User:") == 0 || strcmp(prefix, "Cert:") == 0 ||
                       strcmp(prefix, "Node:") == 0 || principal_is_plugin(prefix);
    return !is_reserved && principal_prefix_len(prefix) == (size_t)len;
}

/* True if a name has 1 to len_max printable characters. A * would be a wildcard in a rule. This
 * reads at most len_max + 1 bytes. */
static inline bool principal_name_is_valid(const char *name, size_t len_max)
{
    size_t len = 0;
    while (len < len_max && name[len] >= ' ' && name[len] <= '~' && name[len] != '*') {
        len++;
    }
    return len > 0 && name[len] == '\0';
}

#endif /* STREAMIT_LIB_BASE_PRINCIPAL_TYPE_H */
