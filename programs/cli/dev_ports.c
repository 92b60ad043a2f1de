/* dev_ports.c -- finds the ports on which a node of `streamit dev` really listens.
 *
 * A plugin can open a socket by itself, and need not announce it. So the list comes from /proc.
 */
#include <arpa/inet.h>
#include <dirent.h>
#include <fnmatch.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

#include "dev.h"
#include "lib/base/address.h"
#include "lib/base/localhost.h"

enum { EPHEMERAL_PORT_MIN = 32768 }; /* the default of Linux */

/* A socket that listens, or a UDP socket that takes datagrams from anybody. */
struct port {
    char host[INET6_ADDRSTRLEN];
    int number;
    bool is_udp;
};

/* ---- /proc ----------------------------------------------------------------------------------- */

/* Return a new object whose keys are the inode numbers of the sockets of a process. */
static json_t *list_sockets(struct dev *dev, pid_t pid)
{
    json_t *inodes = json_object();
    DIR *dir = opendir(dev_format(dev, "/proc/%d/fd", (int)pid));
    if (dir == NULL) {
        return inodes;
    }

    for (const struct dirent *entry; (entry = readdir(dir)) != NULL;) {
        struct stat st;
        if (fstatat(dirfd(dir), entry->d_name, &st, 0) == 0 && S_ISSOCK(st.st_mode)) {
            char inode[24];
            (void)snprintf(inode, sizeof inode, "%llu", (unsigned long long)st.st_ino);
            json_object_set_new(inodes, inode, json_true());
        }
    }

    (void)closedir(dir);
    return inodes;
}

/* `hex` has one word of 32 bits for IPv4 and four for IPv6, each in the machine's byte order. */
static void parse_host(const char *hex, char host[INET6_ADDRSTRLEN])
{
    struct in6_addr ip = IN6ADDR_ANY_INIT;
    size_t words = strlen(hex) / 8;
    for (size_t i = 0; i < words; i++) {
        char word[9];
        (void)snprintf(word, sizeof word, "%.8s", hex + 8 * i);
        ip.s6_addr32[i] = (uint32_t)strtoul(word, NULL, 16);
    }

    /* As in a configuration, 0.0.0.0 stands for all addresses of both families. */
    if (words == 1 || IN6_IS_ADDR_UNSPECIFIED(&ip)) {
        (void)inet_ntop(AF_INET, &ip.s6_addr32[0], host, INET6_ADDRSTRLEN);
    } else if (IN6_IS_ADDR_V4MAPPED(&ip)) {
        (void)inet_ntop(AF_INET, &ip.s6_addr32[3], host, INET6_ADDRSTRLEN);
    } else {
        (void)inet_ntop(AF_INET6, &ip, host, INET6_ADDRSTRLEN);
    }
}

/* Parse a line of /proc/net/tcp or its siblings. @return false unless it is a port in `inodes` */
static bool parse_port(const char *line, const json_t *inodes, struct port *port)
{
    char host[33], number[5], state[3], inode[24];
    if (sscanf(line, "%*s %32[0-9A-F]:%4s %*s %2s %*s %*s %*s %*s %*s %23s", host, number, state,
               inode) != 4) {
        return false;
    }

    long listening = port->is_udp ? TCP_CLOSE : TCP_LISTEN;
    if (strtol(state, NULL, 16) != listening || json_object_get(inodes, inode) == NULL) {
        return false;
    }

    parse_host(host, port->host);
    port->number = (int)strtol(number, NULL, 16);
    return true;
}

/* ---- the check ------------------------------------------------------------------------------- */

/* True if the user has asked for an address that other machines can reach. */
static bool is_requested(struct dev *dev, const struct port *port)
{
    const char *path;
    json_t *setting;
    json_object_foreach(dev->settings, path, setting)
    {
        const char *value = json_string_value(setting);
        bool is_host = fnmatch("plugins.*.host", path, 0) == 0;
        if (is_host && !localhost_is_address(dev_format(dev, "%s:", value)) &&
            strcmp(value, "::1") != 0) {
            return true;
        }

        /* Other plugins may have another name for that option. */
        if (strcmp(value, port->host) == 0 || strcmp(value, "::") == 0) {
            return true;
        }
    }
    return false;
}

/* True if the socket may only be that of a sender, whose port the system has chosen. */
static bool may_be_sender(struct dev *dev, const struct port *port)
{
    const char *path, *number = dev_format(dev, "%d", port->number);
    json_t *setting;
    json_object_foreach(dev->settings, path, setting)
    {
        if (strcmp(json_string_value(setting), number) == 0) {
            return false;
        }
    }
    return port->is_udp && port->number >= EPHEMERAL_PORT_MIN;
}

static const char *format_port(struct dev *dev, const struct port *port, const char *host)
{
    char address[INET6_ADDRSTRLEN + sizeof "[]:65535"];
    address_format(address, sizeof address, host, port->number);
    return dev_format(dev, "%s%s", port->is_udp ? "udp:" : "", address);
}

/* Check one port, and add it to the keys of `found`. */
static int check_port(struct dev *dev, const struct dev_node *node, const struct port *port,
                      json_t *found, struct sti_err *err)
{
    const char *address = format_port(dev, port, port->host);
    bool is_twin = strcmp(port->host, "::1") == 0 &&
                   json_object_get(found, format_port(dev, port, DEV_HOST)) != NULL;
    if (is_twin || json_object_get(found, address) != NULL) {
        return STI_OK;
    }

    json_object_set_new(found, address, json_true());
    if (localhost_is_address(address + (port->is_udp ? strlen("udp:") : 0))) {
        return STI_OK;
    }

    if (!is_requested(dev, port) && !may_be_sender(dev, port)) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "a plugin of node %d listens on %s, which other machines can reach: set "
                           "its address with --set, to " DEV_HOST " or, to allow that, to %s",
                           node->id, address, port->host);
    }

    fprintf(stderr, "warning: node %d listens on %s, which other machines can reach\n", node->id,
            address);
    return STI_OK;
}

int dev_check_ports(struct dev *dev, struct dev_node *node, struct sti_err *err)
{
    /* IPv4 comes first, so that a port with both addresses of localhost is shown with that one. */
    static const char *const tables[] = {"tcp", "tcp6", "udp", "udp6"};
    json_t *inodes = list_sockets(dev, node->pid), *found = json_object();
    int rc = STI_OK;

    for (size_t i = 0; rc == STI_OK && i < sizeof tables / sizeof *tables; i++) {
        FILE *file = fopen(dev_format(dev, "/proc/net/%s", tables[i]), "re");
        if (file == NULL) {
            continue; /* the machine lacks IPv6 */
        }

        struct port port = {.is_udp = tables[i][0] == 'u'};
        char line[512];
        while (rc == STI_OK && fgets(line, sizeof line, file) != NULL) {
            if (parse_port(line, inodes, &port)) {
                rc = check_port(dev, node, &port, found, err);
            }
        }
        (void)fclose(file);
    }

    /* These have columns of their own. */
    for (int listener = 0; listener < DEV_PEER; listener++) {
        if (node->addresses[listener] != NULL) {
            json_object_del(found, node->addresses[listener]);
        }
    }

    node->other_ports = json_array();
    json_array_append_new(dev->strings, node->other_ports);

    const char *address;
    json_t *unused;
    json_object_foreach(found, address, unused)
    {
        json_array_append_new(node->other_ports, json_string(address));
    }

    json_decref(found);
    json_decref(inodes);
    return rc;
}
