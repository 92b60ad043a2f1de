/* localhost.h -- recognizes loopback addresses, and lets the name "localhost" work on a minimal
 * system, which has no /etc/hosts. */
#ifndef STREAMIT_LIB_BASE_LOCALHOST_H
#define STREAMIT_LIB_BASE_LOCALHOST_H

#include <stdbool.h>
#include <string.h>
#include <sys/stat.h>

/* True if "host:port" can be reached only from this machine. No name is looked up. */
static inline bool localhost_is_address(const char *address)
{
    return strncmp(address, "127.", 4) == 0 || strncmp(address, "localhost:", 10) == 0 ||
           strncmp(address, "[::1]", 5) == 0;
}

/* True if /etc/hosts is missing or empty. Resolvers then ask DNS for "localhost", and may fail,
 * although that name always means the loopback address (RFC 6761). */
static inline bool localhost_is_undefined(void)
{
    struct stat hosts;
    return stat("/etc/hosts", &hosts) != 0 || hosts.st_size == 0;
}

/* True for the name "localhost". `name` may be NULL. */
static inline bool localhost_is_name(const char *name)
{
    return name != NULL && strcmp(name, "localhost") == 0;
}

/* How a listener shows the host `name`: as itself, but "localhost" as the static string
 * "127.0.0.1". That address works without a lookup, and without IPv6. */
static inline const char *localhost_numeric(const char *name)
{
    return localhost_is_name(name) ? "127.0.0.1" : name;
}

/* What to give to getaddrinfo for the host `name`: the name itself, or a static string. */
static inline const char *localhost_resolve(const char *name)
{
    return localhost_is_name(name) && localhost_is_undefined() ? "127.0.0.1" : name;
}

#endif
