/* notify.c -- the protocol of sd_notify(3): one datagram for each state, to the socket that
 * $NOTIFY_SOCKET names. A datagram that cannot be sent is lost: the service manager has timeouts.
 *
 * Docker has no such socket. Its health check reads the age of the file $STREAMIT_HEALTH_FILE, and
 * so needs no port, certificate or password.
 */
#include "notify.h"

#include <fcntl.h>
#include <stddef.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/un.h>
#include <unistd.h>

bool notify_wanted(void)
{
    const char *path = getenv("NOTIFY_SOCKET");
    return (path != NULL && path[0] != '\0') || getenv("STREAMIT_HEALTH_FILE") != NULL;
}

void notify_healthy(const char *state)
{
    const char *path = getenv("STREAMIT_HEALTH_FILE");
    int flags = O_WRONLY | O_CREAT | O_NOFOLLOW | O_NONBLOCK | O_CLOEXEC;

    int fd = path == NULL ? -1 : open(path, flags, 0644);
    if (fd >= 0) {
        (void)futimens(fd, NULL);
        (void)close(fd);
    }
    notify(state);
}

void notify(const char *state)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    const char *path = getenv("NOTIFY_SOCKET");

    size_t len = path == NULL ? 0 : strlen(path);
    if (len == 0 || len >= sizeof address.sun_path) {
        return;
    }

    int fd = socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0);
    if (fd < 0) {
        return;
    }

    memcpy(address.sun_path, path, len);
    if (path[0] == '@') { /* the abstract namespace */
        address.sun_path[0] = '\0';
    }

    (void)sendto(fd, state, strlen(state), MSG_NOSIGNAL, (const struct sockaddr *)&address,
                 (socklen_t)(offsetof(struct sockaddr_un, sun_path) + len));
    (void)close(fd);
}
