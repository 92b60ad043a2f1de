/* host_names.c -- parses a Host header, and compares it with the names of the port. */
#include "host_names.h"

#include <arpa/inet.h>
#include <netinet/in.h>
#include <string.h>
#include <strings.h>

bool httpd_is_loopback(const struct sockaddr *address)
{
    if (address->sa_family == AF_INET6) {
        const struct in6_addr *in6 =
            &((const struct sockaddr_in6 *)(const void *)address)->sin6_addr;
        return IN6_IS_ADDR_LOOPBACK(in6) ||
               (IN6_IS_ADDR_V4MAPPED(in6) && in6->s6_addr[12] == IN_LOOPBACKNET);
    }

    if (address->sa_family != AF_INET) {
        return false;
    }

    const struct sockaddr_in *in = (const struct sockaddr_in *)(const void *)address;
    return ntohl(in->sin_addr.s_addr) >> 24 == IN_LOOPBACKNET;
}

/* Copy a Host header without its port and its final dot. @return false if it is malformed */
static bool name_of(const char *host, char name[HTTPD_NAME_SIZE])
{
    static const char allowed[] =
        "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-_.";

    /* An IPv6 address is in brackets. Without the closing one, `len` exceeds the string. */
    size_t len = host[0] == '[' ? strcspn(host, "]") + 1 : strspn(host, allowed);
    if (len == 0 || len >= HTTPD_NAME_SIZE || len > strlen(host)) {
        return false;
    }

    const char *rest = host + len;
    if (*rest == ':') {
        rest += 1 + strspn(rest + 1, "0123456789");
    }

    if (host[len - 1] == '.') {
        len--;
    }
    memcpy(name, host, len);
    name[len] = '\0';
    return len > 0 && *rest == '\0';
}

static bool is_ip_address(const char *name)
{
    struct in6_addr address;
    char inner[HTTPD_NAME_SIZE] = "";

    if (name[0] != '[') {
        return inet_pton(AF_INET, name, &address) == 1;
    }

    /* name_of has checked that the name ends with the closing bracket. */
    memcpy(inner, name + 1, strlen(name) - 2);
    return inet_pton(AF_INET6, inner, &address) == 1;
}

/* Compare with a name, or with a pattern such as "*.example.com" or "*". */
static bool matches(const char *name, const char *pattern)
{
    if (pattern[0] != '*') {
        return strcasecmp(name, pattern) == 0;
    }

    const char *suffix = pattern + 1;
    size_t len = strlen(name);
    size_t suffix_len = strlen(suffix);
    return len > suffix_len && strcasecmp(name + (len - suffix_len), suffix) == 0;
}

bool httpd_name_is_valid(const char *pattern)
{
    const char *rest = pattern[0] == '*' ? pattern + 1 : pattern;
    char name[HTTPD_NAME_SIZE];

    return strcmp(pattern, "*") == 0 || (name_of(rest, name) && strcmp(name, rest) == 0);
}

/* True for the names that Docker, Kubernetes and private networks give to a service. */
static bool is_private(const char *name)
{
    return strpbrk(name, ".[") == NULL || matches(name, "*.local") || matches(name, "*.internal") ||
           matches(name, "*.svc") || matches(name, "*.home.arpa");
}

bool httpd_names_know(const struct httpd_names *names, const char *host)
{
    char name[HTTPD_NAME_SIZE];
    if (host == NULL || !name_of(host, name)) {
        return false;
    }

    for (size_t i = 0; i < names->more.count; i++) {
        if (matches(name, names->more.items[i])) {
            return true;
        }
    }

    /* An attacker's DNS server does not control any of the following names. */
    if (is_ip_address(name) || matches(name, "localhost") || matches(name, "*.localhost")) {
        return true;
    }
    return strcasecmp(name, names->machine) == 0 || strcasecmp(name, names->address) == 0;
}

bool httpd_names_accept(const struct httpd_names *names, const char *host, bool remote_program)
{
    char name[HTTPD_NAME_SIZE];

    /* DNS rebinding needs a browser, so by default a scraper may use any name. */
    bool lenient = !names->loopback && names->more.count == 0;
    if ((lenient && remote_program) || httpd_names_know(names, host)) {
        return true;
    }
    return lenient && host != NULL && name_of(host, name) && is_private(name);
}

bool httpd_host_is_loopback(const char *host)
{
    char name[HTTPD_NAME_SIZE];
    struct in_addr in;

    /* A resolver may ask the DNS for a name with a final dot. */
    if (host == NULL || !name_of(host, name) || host[strlen(name)] == '.') {
        return false;
    }
    if (matches(name, "localhost") || strcmp(name, "[::1]") == 0) {
        return true;
    }
    return inet_pton(AF_INET, name, &in) == 1 && ntohl(in.s_addr) >> 24 == IN_LOOPBACKNET;
}
