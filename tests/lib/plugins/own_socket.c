/* own_socket.c -- a plugin that opens a port on all addresses by itself, and tells nobody. */
#include <netinet/in.h>
#include <stdlib.h>
#include <unistd.h>

#include "streamit/option_row.h"
#include "streamit/plugin.h"

struct conf {
    bool udp;
    int64_t port;
};

struct own_socket {
    const struct conf *conf;
    int fd;
};

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    (void)host;

    struct own_socket *own = *self = calloc(1, sizeof *own);
    if (own == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    own->conf = conf;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct own_socket *own = self;
    const struct sockaddr_in any = {.sin_family = AF_INET,
                                    .sin_port = htons((uint16_t)own->conf->port)};

    own->fd = socket(AF_INET, (own->conf->udp ? SOCK_DGRAM : SOCK_STREAM) | SOCK_CLOEXEC, 0);
    if (own->fd < 0 || bind(own->fd, (const struct sockaddr *)&any, sizeof any) != 0) {
        return sti_err_set(err, STI_E_IO, "no port is free");
    }

    (void)listen(own->fd, 1); /* UDP does not need it */
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)deadline_ms;
    (void)err;
    (void)close(((struct own_socket *)self)->fd);
    return STI_OK;
}

static const struct sti_option *const options[] = {
    STI_OPTION_BOOL(struct conf, "udp", udp, "false", "Use UDP instead of TCP."),
    STI_OPTION_INT(struct conf, "port", port, "0", 0, 65535, NULL, "The port."), NULL};

static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = free};

extern const struct sti_plugin sti_plugin;
STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof(struct sti_plugin),
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .name = "own_socket",
                                                        .version = "1",
                                                        .license = "Apache-2.0",
                                                        .summary = "Opens a port by itself.",
                                                        .options = options,
                                                        .conf_size = sizeof(struct conf),
                                                        .life = &life};
