/* hosts.h -- chooses the address of the listeners that name none.
 *
 * Such a listener must not be more open than the others. It follows the most open of the listeners
 * for clients that do name a host, and has all addresses if none does. The ports of peers and of the
 * console follow, but do not count: they are often more private than those of clients. Main thread.
 */
#ifndef STREAMIT_KERNEL_CONFIG_HOSTS_H
#define STREAMIT_KERNEL_CONFIG_HOSTS_H

#include "kernel/config/config.h"
#include "streamit/plugin.h"

/* Zero it first. */
struct kernel_hosts {
    const char *widest; /* NULL: no listener has named a host */
    const char *peer;   /* the section of a listener for peers that names none; or NULL */
};

/* Count an instance of the configuration. `desc` may be NULL. */
void kernel_hosts_add(struct kernel_hosts *hosts, struct kernel_config *config, const char *section,
                      const struct sti_plugin *desc);
/* Set the default for the sections that are read from now on. */
void kernel_hosts_apply(const struct kernel_hosts *hosts, struct kernel_config *config);
/* Refuse a default that would cut the node off from the other machines of its cluster.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int kernel_hosts_check(const struct kernel_hosts *hosts, const char *const *cluster,
                                     size_t count, struct sti_err *err);

#endif /* STREAMIT_KERNEL_CONFIG_HOSTS_H */
