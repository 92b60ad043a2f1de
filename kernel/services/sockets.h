/* sockets.h -- the listening sockets of the instances: host->listen.
 *
 * The kernel keeps a descriptor of each socket until its instance begins to drain. A new instance
 * gets the socket of an instance that the same reload removes or replaces, so the queue of new
 * connections is never closed. Main thread.
 */
#ifndef STREAMIT_KERNEL_SERVICES_SOCKETS_H
#define STREAMIT_KERNEL_SERVICES_SOCKETS_H

#include "kernel/plugin/registry.h"

/* Implements host->listen. `ctx` is the instance. */
[[nodiscard]] int kernel_sockets_listen(void *ctx, const char *address, uint16_t port, int *fd,
                                        struct sti_err *err);
/* Close the kernel's descriptors of an instance. A socket then closes with its last user's. */
void kernel_sockets_release(struct kernel_instance *instance);

#endif /* STREAMIT_KERNEL_SERVICES_SOCKETS_H */
