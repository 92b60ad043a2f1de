/* hosts.c -- compares the host of a rule with the address of a client.
 *
 * Addresses are compared as numbers, because Java writes "0:0:0:0:0:0:0:1" for "::1". Host names
 * are never resolved: as in Kafka, a rule with one applies to nobody.
 */
#include <arpa/inet.h>
#include <stdlib.h>

#include "auth_acl.h"

enum { IPV4_LEN = 4, IPV6_LEN = 16 };

/* Parse the first `len` characters. A zone ("%eth0") is ignored, because listeners report none. */
static struct acl_address address_parse(const char *text, size_t len)
{
    struct acl_address address = {0};
    char copy[INET6_ADDRSTRLEN];
    struct in6_addr v6;

    if (len >= 2 && text[0] == '[' && text[len - 1] == ']') {
        text++;
        len -= 2;
    }

    const char *zone = memchr(text, '%', len);
    if (zone != NULL) {
        len = (size_t)(zone - text);
    }
    if (len >= sizeof copy) {
        return address;
    }
    *(char *)mempcpy(copy, text, len) = '\0';

    if (zone == NULL && inet_pton(AF_INET, copy, address.bytes) == 1) {
        address.len = IPV4_LEN;
    } else if (inet_pton(AF_INET6, copy, &v6) == 1) {
        /* An IPv4 client must not evade a rule by way of an IPv6 socket. */
        address.len = IN6_IS_ADDR_V4MAPPED(&v6) ? IPV4_LEN : IPV6_LEN;
        memcpy(address.bytes, v6.s6_addr + IPV6_LEN - address.len, address.len);
    }

    address.bits = (uint8_t)(address.len * 8);
    return address;
}

int acl_host_parse(const char *host, struct acl_address *out, struct sti_err *err)
{
    size_t len =
        strspn(host, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-:%[]");
    bool valid = len > 0 && host[len] == '\0';

    *out = address_parse(host, len);
    if (out->len > 0 && host[len] == '/' && host[len + 1] >= '0' && host[len + 1] <= '9') {
        char *end;
        unsigned long bits = strtoul(host + len + 1, &end, 10);
        valid = *end == '\0' && bits <= out->bits;
        out->bits = (uint8_t)bits;
    }

    if (!valid || strlen(host) > ACL_HOST_MAX) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a host must be an IP address, or a subnet such as 10.0.0.0/8");
    }
    return STI_OK;
}

struct acl_address acl_peer_address(const char *peer)
{
    const char *port = peer == NULL ? NULL : strrchr(peer, ':');
    if (port == NULL) {
        return (struct acl_address){0};
    }
    return address_parse(peer, (size_t)(port - peer));
}

bool acl_host_applies(const struct acl_rule *rule, const struct acl_address *client)
{
    const struct acl_address *host = &rule->host;
    if (host->len == 0) {
        return false;
    }
    if (client->len == 0) {
        return rule->acl.deny; /* it could be any host */
    }

    size_t whole = host->bits / 8u;
    unsigned rest = host->bits % 8u;
    if (host->len != client->len || memcmp(host->bytes, client->bytes, whole) != 0) {
        return false;
    }
    return rest == 0 || (host->bytes[whole] ^ client->bytes[whole]) >> (8u - rest) == 0;
}
