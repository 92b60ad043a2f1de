/* sockets.c -- opens listening sockets, and passes them from an instance to its successor. */
#include "kernel/services/sockets.h"

#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "kernel/services/host.h"
#include "lib/base/listen.h"
#include "lib/base/xalloc.h"

struct kernel_socket {
    struct kernel_socket *next;
    union listen_address wanted; /* its port may be 0 */
    uint16_t port;               /* that it is bound to, in network order */
    int type;                    /* SOCK_STREAM or SOCK_DGRAM */
    int fd;
    const struct kernel_registry *taken; /* of the last reload that has passed it on */
};

/* True if `old` is the socket that `who` asks for. Port 0 stays with the instance's name. */
static bool is_same(const struct kernel_instance *who, const union listen_address *wanted,
                    const struct kernel_instance *owner, const struct kernel_socket *old)
{
    union listen_address has = old->wanted;

    if (wanted->v4.sin_port != 0) {
        has.v4.sin_port = old->port;
    } else if (strcmp(who->name, owner->name) != 0) {
        return false;
    }

    /* listen_resolve has zeroed the bytes that an IPv4 address does not use. */
    return memcmp((const uint8_t *)&has, (const uint8_t *)wanted, sizeof has) == 0;
}

/* Duplicate the socket of a leaving instance, or open a new one. */
static int socket_get(const struct kernel_instance *who, struct kernel_socket *out,
                      struct sti_err *err)
{
    const struct kernel_registry *running = who->services->registry;
    int beside[KERNEL_LISTENERS_MAX];
    size_t beside_count = 0;
    for (size_t i = 0; i < running->count; i++) {
        const struct kernel_instance *owner = running->items[i];
        if (!owner->leaving) {
            continue;
        }

        for (struct kernel_socket *old = owner->sockets; old != NULL; old = old->next) {
            /* One reload passes a socket on only once, or two new instances would share a port. */
            if (old->taken == who->planned || old->type != out->type) {
                continue;
            }

            if (is_same(who, &out->wanted, owner, old)) {
                old->taken = who->planned;
                out->fd = fcntl(old->fd, F_DUPFD_CLOEXEC, 0);
                return STI_OK;
            }

            /* Same port, other address: the new socket must bind while the old one is open. */
            if (old->port == out->wanted.v4.sin_port && beside_count < KERNEL_LISTENERS_MAX) {
                beside[beside_count++] = old->fd;
            }
        }
    }

    int status = listen_open(&out->wanted, out->type, beside, beside_count, &out->fd, err);
    if ((status == STI_E_IN_USE || status == STI_E_PERMISSION_DENIED) && err != NULL) {
        struct sti_err cause = *err;
        sti_err_set(err, status, "%s; change %s.port", cause.msg, who->section);
    }

    return status;
}

int kernel_sockets_listen(void *ctx, const char *address, uint16_t port, int *fd,
                          struct sti_err *err)
{
    struct kernel_instance *who = ctx;

    *fd = -1;
    if (kernel_instance_state(who) != KERNEL_STARTING) {
        return sti_err_set(err, STI_E_PRECONDITION, "listen: only allowed inside start");
    }

    struct kernel_socket *own = xcalloc(1, sizeof *own);
    own->fd = -1;
    own->type = listen_type(&address);
    int status = listen_resolve(address, port, &own->wanted, err);
    if (status != STI_OK) {
        goto fail;
    }

    status = socket_get(who, own, err);
    if (status != STI_OK) {
        goto fail;
    }

    /* The plugin gets a duplicate. The kernel keeps its own descriptor for a successor. */
    if (own->fd >= 0) {
        *fd = fcntl(own->fd, F_DUPFD_CLOEXEC, 0);
    }
    if (*fd < 0) {
        status = sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "cannot listen on %.100s:%u: %s",
                             address, port, strerror(errno));
        goto fail;
    }

    /* For port 0 the system has chosen one, which a successor may ask for by number. */
    own->port = htons(listen_port_of(own->fd));

    own->next = who->sockets;
    who->sockets = own;
    return STI_OK;

fail:
    if (own->fd >= 0) {
        (void)close(own->fd);
    }
    free(own);
    return status;
}

void kernel_sockets_release(struct kernel_instance *instance)
{
    while (instance->sockets != NULL) {
        struct kernel_socket *own = instance->sockets;
        instance->sockets = own->next;
        (void)close(own->fd);
        free(own);
    }
}
