/* hosts.c -- see hosts.h. */
#include "kernel/config/hosts.h"

#include <string.h>

#include <apr_strings.h>

#include "kernel/config/option.h"
#include "kernel/plugin/registry.h"
#include "lib/base/address.h"
#include "lib/base/localhost.h"
#include "streamit/transport.h"

enum reach { REACH_NONE, REACH_MACHINE, REACH_ONE_ADDRESS, REACH_ALL };

static enum reach reach_of(const char *host)
{
    if (host == NULL) {
        return REACH_NONE;
    }
    if (address_is_wildcard(host)) {
        return REACH_ALL;
    }

    bool is_loopback =
        localhost_is_name(host) || localhost_is_address(host) || strcmp(host, "::1") == 0;
    return is_loopback ? REACH_MACHINE : REACH_ONE_ADDRESS;
}

void kernel_hosts_add(struct kernel_hosts *hosts, struct kernel_config *config, const char *section,
                      const struct sti_plugin *desc)
{
    const struct kernel_instance item = {.plugin.desc = desc};
    if (desc == NULL || kernel_registry_provides(&item, STI_TRANSPORT_ID) == NULL) {
        return;
    }

    for (const struct sti_option *const *opt = desc->options; opt != NULL && *opt != NULL; opt++) {
        if (!kernel_option_is_host(*opt)) {
            continue;
        }

        const char *path = apr_pstrcat(kernel_config_pool(config), section, ".", (*opt)->key, NULL);
        const char *host = kernel_config_string(config, path);
        if (reach_of(host) > reach_of(hosts->widest)) {
            hosts->widest = host;
        }
    }
}

void kernel_hosts_apply(const struct kernel_hosts *hosts, struct kernel_config *config)
{
    if (hosts->widest != NULL && reach_of(hosts->widest) != REACH_ALL) {
        kernel_config_default_host(config, hosts->widest);
    }
}
