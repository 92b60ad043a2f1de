/* localhost.h -- lets the name "localhost" work on a minimal system, which has no /etc/hosts. */
#ifndef STREAMIT_LIB_BASE_LOCALHOST_H
#define STREAMIT_LIB_BASE_LOCALHOST_H

#include <stdbool.h>
#include <string.h>
#include <sys/stat.h>

/* True if /etc/hosts is missing or empty. Resolvers then ask DNS for "localhost", and may fail,
 * although that name always means the loopback address (RFC 6761). */
static inline bool localhost_is_undefined(void)
{
    struct stat hosts;
    return stat("/etc/hosts", &hosts) != 0 || hosts.st_size == 0;
}

/* What to give to getaddrinfo for the host `name`: the name itself, or a static string. */
static inline const char *localhost_resolve(const char *name)
{
    bool local = name != NULL && strcmp(name, "localhost") == 0;
    return local && localhost_is_undefined() ? "127.0.0.1" : name;
}

#endif
