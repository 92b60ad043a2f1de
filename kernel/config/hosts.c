/* hosts.c -- see hosts.h. */
#include "kernel/config/hosts.h"

#include <string.h>

#include <apr_strings.h>

#include "kernel/config/option.h"
#include "kernel/plugin/registry.h"
#include "lib/base/address.h"
#include "lib/base/localhost.h"
#include "streamit/peer.h"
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
    if (desc == NULL) {
        return;
    }

    bool is_for_clients = kernel_registry_provides(&item, STI_TRANSPORT_ID) != NULL;
    bool is_for_peers = kernel_registry_provides(&item, STI_PEER_ID) != NULL;

    for (const struct sti_option *const *opt = desc->options; opt != NULL && *opt != NULL; opt++) {
        if (!kernel_option_is_host(*opt)) {
            continue;
        }

        const char *path = apr_pstrcat(kernel_config_pool(config), section, ".", (*opt)->key, NULL);
        const char *host = kernel_config_string(config, path);
        if (is_for_clients && reach_of(host) > reach_of(hosts->widest)) {
            hosts->widest = host;
        }
        if (is_for_peers && host == NULL) {
            hosts->peer = section;
        }
    }
}

void kernel_hosts_apply(const struct kernel_hosts *hosts, struct kernel_config *config)
{
    if (hosts->widest != NULL && reach_of(hosts->widest) != REACH_ALL) {
        kernel_config_default_host(config, hosts->widest);
    }
}

int kernel_hosts_check(const struct kernel_hosts *hosts, const char *const *cluster, size_t count,
                       struct sti_err *err)
{
    bool is_closed = hosts->peer != NULL && reach_of(hosts->widest) == REACH_MACHINE;

    for (size_t i = 0; is_closed && i < count; i++) {
        if (!localhost_is_address(cluster[i])) {
            return sti_err_set(
                err, STI_E_CONFIG,
                "%.60s has no host, so it listens on %.20s like the other listeners, where %.60s "
                "cannot reach it: set its host, for example to \"0.0.0.0\"",
                hosts->peer, hosts->widest, cluster[i]);
        }
    }
    return STI_OK;
}
