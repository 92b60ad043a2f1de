/* dev_ports.c -- finds the ports on which a node of `streamit dev` really listens.
 *
 * A plugin can open a socket by itself, and need not announce it. So the list comes from the
 * kernel: see proc_net(5) and sock_diag(7).
 */
#include <arpa/inet.h>
#include <dirent.h>
#include <fnmatch.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <netinet/tcp.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "dev.h"
#include "lib/base/address.h"
#include "lib/base/localhost.h"
#include "lib/base/xalloc.h"

enum {
    EPHEMERAL_PORT_MIN = 32768, /* the default of Linux */
    NETLINK_BUFFER_BYTES = 8192 /* enough for each datagram of a dump; see netlink(7) */
};

/* A socket that listens, or a UDP socket that takes datagrams from anybody. */
struct port {
    char host[INET6_ADDRSTRLEN];
    int number;
    bool is_udp;
};

/* The ports of one process, while they are collected. */
struct port_list {
    json_t *inodes;     /* its keys are the sockets of the process that are not yet in `ports` */
    struct port *ports; /* has room for all sockets of the process */
    size_t count;
};

/* ---- the ports of a process ------------------------------------------------------------------ */

/* Return a new object whose keys are the inode numbers of the sockets of a process. They have 32
 * bits, as in sock_diag. */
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
            (void)snprintf(inode, sizeof inode, "%u", (uint32_t)st.st_ino);
            json_object_set_new(inodes, inode, json_true());
        }
    }

    (void)closedir(dir);
    return inodes;
}

/* Add a socket to the list if it belongs to the process. An IPv4 address is the first word of
 * `ip`. */
static void add_port(struct port_list *list, uint32_t inode, int family, struct in6_addr ip,
                     int number, bool is_udp)
{
    char key[24];
    (void)snprintf(key, sizeof key, "%u", inode);
    if (json_object_del(list->inodes, key) != 0) {
        return;
    }

    struct port *port = &list->ports[list->count++];
    *port = (struct port){.number = number, .is_udp = is_udp};

    /* As in a configuration, 0.0.0.0 stands for all addresses of both families. */
    if (family == AF_INET || IN6_IS_ADDR_UNSPECIFIED(&ip)) {
        (void)inet_ntop(AF_INET, &ip.s6_addr32[0], port->host, sizeof port->host);
    } else if (IN6_IS_ADDR_V4MAPPED(&ip)) {
        (void)inet_ntop(AF_INET, &ip.s6_addr32[3], port->host, sizeof port->host);
    } else {
        (void)inet_ntop(AF_INET6, &ip, port->host, sizeof port->host);
    }
}

/* Add the ports that /proc/net/tcp or one of its siblings has. */
static void read_ports(struct dev *dev, int family, bool is_udp, struct port_list *list)
{
    const char *suffix = family == AF_INET6 ? "6" : "";
    FILE *file = fopen(dev_format(dev, "/proc/net/%s%s", is_udp ? "udp" : "tcp", suffix), "re");
    if (file == NULL) {
        return; /* the machine lacks IPv6 */
    }

    char line[512];
    while (fgets(line, sizeof line, file) != NULL) {
        char host[33], number[5], state[3], inode[24];
        int fields = sscanf(line, "%*s %32[0-9A-F]:%4s %*s %2s %*s %*s %*s %*s %*s %23s", host,
                            number, state, inode);
        if (fields != 4 || strtol(state, NULL, 16) != (is_udp ? TCP_CLOSE : TCP_LISTEN)) {
            continue;
        }

        /* The host has words of 32 bits, each in the machine's byte order. */
        struct in6_addr ip = IN6ADDR_ANY_INIT;
        for (size_t i = 0; i < strlen(host) / 8; i++) {
            char word[9];
            (void)snprintf(word, sizeof word, "%.8s", host + 8 * i);
            ip.s6_addr32[i] = (uint32_t)strtoul(word, NULL, 16);
        }
        add_port(list, (uint32_t)strtoul(inode, NULL, 10), family, ip,
                 (int)strtol(number, NULL, 16), is_udp);
    }

    (void)fclose(file);
}

/* Add the ports in the responses to a dump request. @return true if the dump was complete */
static bool receive_listeners(int fd, struct port_list *list)
{
    _Alignas(struct nlmsghdr) char buffer[NETLINK_BUFFER_BYTES];

    for (ssize_t len; (len = recv(fd, buffer, sizeof buffer, 0)) > 0;) {
        for (struct nlmsghdr *message = (void *)buffer; NLMSG_OK(message, len);
             message = NLMSG_NEXT(message, len)) {
            if (message->nlmsg_type != SOCK_DIAG_BY_FAMILY) {
                const int *error = NLMSG_DATA(message);
                return message->nlmsg_type == NLMSG_DONE && *error == 0;
            }

            const struct inet_diag_msg *listener = NLMSG_DATA(message);
            struct in6_addr ip;
            memcpy(&ip, listener->id.idiag_src, sizeof ip);
            add_port(list, listener->idiag_inode, listener->idiag_family, ip,
                     ntohs(listener->id.idiag_sport), /* is_udp */ false);
        }
    }
    return false;
}

/* Add the listening TCP ports, as `ss --listening` finds them. For /proc/net/tcp the kernel walks
 * its whole table of connections, which takes as long as the start of a node.
 *
 * @return false if the kernel or a sandbox refuses the request */
static bool query_listeners(int family, struct port_list *list)
{
    int fd = socket(AF_NETLINK, SOCK_DGRAM | SOCK_CLOEXEC, NETLINK_SOCK_DIAG);
    if (fd < 0) {
        return false;
    }

    const struct {
        struct nlmsghdr header;
        struct inet_diag_req_v2 body;
    } request = {.header = {.nlmsg_len = sizeof request,
                            .nlmsg_type = SOCK_DIAG_BY_FAMILY,
                            .nlmsg_flags = NLM_F_REQUEST | NLM_F_DUMP},
                 .body = {.sdiag_family = (uint8_t)family,
                          .sdiag_protocol = IPPROTO_TCP,
                          .idiag_states = 1u << TCP_LISTEN}};
    bool is_complete = send(fd, &request, sizeof request, 0) > 0 && receive_listeners(fd, list);

    (void)close(fd);
    return is_complete;
}

/* The caller frees `ports` and releases `inodes`. */
static struct port_list list_ports(struct dev *dev, pid_t pid)
{
    struct port_list list = {.inodes = list_sockets(dev, pid)};
    list.ports = xcalloc(json_object_size(list.inodes) + 1, sizeof *list.ports);

    /* IPv4 comes first, so that a port with both addresses of localhost is shown with that one. */
    static const int families[] = {AF_INET, AF_INET6};
    for (size_t i = 0; i < countof(families); i++) {
        if (!query_listeners(families[i], &list)) {
            read_ports(dev, families[i], /* is_udp */ false, &list);
        }
        read_ports(dev, families[i], /* is_udp */ true, &list);
    }
    return list;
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
    struct port_list list = list_ports(dev, node->pid);
    json_t *found = json_object();
    int rc = STI_OK;

    for (size_t i = 0; rc == STI_OK && i < list.count; i++) {
        rc = check_port(dev, node, &list.ports[i], found, err);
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
    json_decref(list.inodes);
    free(list.ports);
    return rc;
}
