/* clients.c -- the sockets of the transport suite.
 *
 * The plugin runs in this process, so its listener is found among the descriptors. That socket
 * shows whether clients need TCP or UDP, and which address they can connect to.
 */
#include "transport_suite.h"

#include <dirent.h>
#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

enum { DESCRIPTORS_MAX = 1024, PAUSE_US = 500 };

union address {
    struct sockaddr any;
    struct sockaddr_in v4;
    struct sockaddr_in6 v6;
};

static uint32_t response_s;
static union address listener;
static int listener_type, listener_port;
static bool is_client[DESCRIPTORS_MAX];

int64_t transport_due_ms(void)
{
    return conform_poll_ms() + (int64_t)response_s * 1000;
}

bool transport_pause(int64_t due_ms)
{
    (void)usleep(PAUSE_US);
    return conform_poll_ms() < due_ms;
}

int transport_count(const char *folder)
{
    int count = 0;
    DIR *dir = opendir(folder);

    CONFORM_EXPECT(dir != NULL, "%s: %s", folder, strerror(errno));
    while (readdir(dir) != NULL) {
        count++;
    }

    (void)closedir(dir);
    return count;
}

/* ---- the listener --------------------------------------------------------------------------- */

/* The port of a socket, or -1 if it has none. */
static int local_address(int fd, union address *out)
{
    socklen_t len = sizeof *out;

    memset(out, 0, sizeof *out);
    (void)getsockname(fd, &out->any, &len);

    switch (out->any.sa_family) {
    case AF_INET:
        return ntohs(out->v4.sin_port);
    case AF_INET6:
        return ntohs(out->v6.sin6_port);
    default:
        return -1;
    }
}

int transport_port_of(int fd)
{
    union address address;
    return local_address(fd, &address);
}

static int socket_option(int fd, int name)
{
    int value = 0;
    socklen_t len = sizeof value;
    (void)getsockopt(fd, SOL_SOCKET, name, &value, &len);
    return value;
}

/* @return the descriptor that listens on the port, or -1 */
static int find_listener(void)
{
    for (int fd = 0; fd < DESCRIPTORS_MAX; fd++) {
        if (is_client[fd] || transport_port_of(fd) != listener_port) {
            continue;
        }

        /* Accepted connections have the same local port as their listener. */
        if (socket_option(fd, SO_TYPE) == SOCK_DGRAM || socket_option(fd, SO_ACCEPTCONN) != 0) {
            return fd;
        }
    }
    return -1;
}

bool transport_is_listening(void)
{
    return find_listener() >= 0;
}

int transport_port(void)
{
    return listener_port;
}

bool transport_is_stream(void)
{
    return listener_type == SOCK_STREAM;
}

void transport_begin(struct conform *conform)
{
    char *end = NULL;

    response_s = conform->response_s;
    conform_start(conform);
    const char *address = conform_address(conform), *colon = strrchr(address, ':');
    CONFORM_EXPECT(address[0] != '\0', "start has announced no address");

    listener_port = colon == NULL ? 0 : (int)strtol(colon + 1, &end, 10);
    if (colon == NULL || end == colon + 1 || *end != '\0') {
        conform_skip("the suite needs a TCP or UDP port, but the address is %s", address);
    }

    int fd = find_listener();
    CONFORM_EXPECT(fd >= 0, "start has returned, but nothing listens on %s", address);
    listener_type = socket_option(fd, SO_TYPE);
    (void)local_address(fd, &listener); /* as a destination, "all addresses" means loopback */

    if (listener.any.sa_family == AF_INET6 && IN6_IS_ADDR_UNSPECIFIED(&listener.v6.sin6_addr)) {
        int only = 0;
        socklen_t len = sizeof only;
        if (getsockopt(fd, IPPROTO_IPV6, IPV6_V6ONLY, &only, &len) == 0 && only == 0) {
            /* Containers often have no ::1. */
            listener = (union address){
                .v4 = {.sin_family = AF_INET, .sin_port = htons((uint16_t)listener_port)}};
        }
    }
}

void transport_end(struct conform *conform)
{
    conform_stop(conform);
    for (int fd = 0; fd < DESCRIPTORS_MAX; fd++) {
        if (is_client[fd]) {
            transport_close(fd, false);
        }
    }
}

/* ---- clients -------------------------------------------------------------------------------- */

static int new_socket(void)
{
    int fd = socket(listener.any.sa_family, listener_type | SOCK_CLOEXEC, 0);
    CONFORM_EXPECT(fd >= 0 && fd < DESCRIPTORS_MAX, "no descriptor is left for a client");
    is_client[fd] = true;
    return fd;
}

void transport_take_port(void)
{
    int fd = new_socket();
    union address any_port = listener;

    any_port.v4.sin_port = 0; /* at the same place in both families */
    CONFORM_EXPECT(bind(fd, &any_port.any, sizeof any_port) == 0 &&
                       (!transport_is_stream() || listen(fd, 1) == 0),
                   "bind: %s", strerror(errno));
    listener_port = transport_port_of(fd);
}

int transport_try_connect(void)
{
    const int on = 1;
    int fd = new_socket();

    (void)setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    if (connect(fd, &listener.any, sizeof listener) != 0) {
        transport_close(fd, false);
        return -1;
    }
    return fd;
}

int transport_connect(void)
{
    int fd = transport_try_connect();
    CONFORM_EXPECT(fd >= 0, "a connection to port %d is refused", listener_port);
    return fd;
}

void transport_close(int fd, bool abort)
{
    const struct linger reset = {.l_onoff = abort};
    (void)setsockopt(fd, SOL_SOCKET, SO_LINGER, &reset, sizeof reset);
    is_client[fd] = false;
    (void)close(fd);
}

void transport_send(int fd, const void *data, size_t len)
{
    (void)send(fd, data, len, MSG_DONTWAIT | MSG_NOSIGNAL);
}

ssize_t transport_receive(int fd)
{
    char bytes[4096];
    ssize_t total = 0, len;
    while ((len = recv(fd, bytes, sizeof bytes, MSG_DONTWAIT)) > 0) {
        total += len;
    }
    return total > 0 || (len < 0 && errno == EAGAIN) ? total : -1;
}
