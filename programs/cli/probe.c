/* probe.c -- tries the addresses that a node advertises to Kafka clients, for doctor.
 *
 * It only opens a TCP connection, so it needs neither the certificates nor the users of a listener.
 */
#include <errno.h>
#include <netdb.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <unistd.h>

#include "cli.h"
#include "lib/base/address.h"
#include "lib/base/localhost.h"
#include "streamit/reload.h"

enum { CONNECT_S = 2 };

/* Returns 0 or an errno. */
static int try_connect(const struct addrinfo *to)
{
    const struct timeval limit = {.tv_sec = CONNECT_S};
    int fd = socket(to->ai_family, SOCK_STREAM | SOCK_CLOEXEC, 0), error = 0;
    if (fd < 0) {
        return errno;
    }
    if (setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &limit, sizeof limit) != 0 ||
        connect(fd, to->ai_addr, to->ai_addrlen) != 0) {
        error = errno == EINPROGRESS ? ETIMEDOUT : errno;
    }

    close(fd);
    return error;
}

/* Returns NULL, or why the connection has failed. */
static const char *probe(const char *host, int32_t port, bool *timed_out)
{
    const struct addrinfo hints = {.ai_socktype = SOCK_STREAM, .ai_flags = AI_NUMERICSERV};
    struct addrinfo *all;
    char name[256], service[16];

    host += host[0] == '[';
    snprintf(name, sizeof name, "%.*s", (int)strcspn(host, "]"), host);
    snprintf(service, sizeof service, "%d", port);
    *timed_out = false;

    if (getaddrinfo(localhost_resolve(name), service, &hints, &all) != 0) {
        return "the name cannot be resolved";
    }

    int error = EHOSTUNREACH;
    for (const struct addrinfo *to = all; to != NULL && error != 0; to = to->ai_next) {
        error = try_connect(to);
    }

    freeaddrinfo(all);
    *timed_out = error == ETIMEDOUT;
    return error == 0 ? NULL : strerror(error);
}

/* True if a listener for another protocol advertises this port. */
static bool is_foreign_port(const struct sti_admin_plugins *plugins, int32_t port)
{
    for (size_t i = 0; i < plugins->count; i++) {
        const struct sti_admin_instance *other = plugins->instances[i];
        if (other->port == port && strcmp(other->plugin, "transport_kafka") != 0) {
            return true;
        }
    }
    return false;
}

json_t *cli_probe_kafka(struct sti_client *client, const struct sti_admin_node *node)
{
    struct sti_admin_plugins *plugins;
    struct sti_err err;
    json_t *rows = json_array();

    if (sti_admin_list_plugins(client, &plugins, &err) != STI_OK) {
        if (err.code != STI_E_UNSUPPORTED) {
            cli_line(stderr, "warning: the Kafka addresses of node %d are not checked: %s",
                     node->node_id, err.msg);
        }
        return rows;
    }

    for (size_t i = 0; i < plugins->count; i++) {
        const struct sti_admin_instance *listener = plugins->instances[i];
        if (listener->port == 0 || strcmp(listener->plugin, "transport_kafka") != 0) {
            continue;
        }

        bool named = listener->host[0] != '\0', timed_out;
        const char *host = named ? listener->host : node->host;
        const char *error = probe(host, listener->port, &timed_out);
        if (error == NULL && strcmp(host, node->host) == 0 &&
            is_foreign_port(plugins, listener->port)) {
            error = "that port does not speak Kafka's protocol";
        }

        char address[CLI_ADDRESS_SIZE];
        address_format(address, sizeof address, host, listener->port);
        json_array_append_new(
            rows, json_pack("{s:i,s:s,s:s,s:b,s:s*,s:o*}", "node", node->node_id, "listener",
                            listener->name, "address", address, "named", named, "error", error,
                            "certain", error != NULL && named && !timed_out ? json_true() : NULL));
    }

    sti_admin_plugins_free(plugins);
    return rows;
}
