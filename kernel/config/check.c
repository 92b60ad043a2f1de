/* check.c -- checks of a configuration as a whole: its instances against each other, and against
 * the data folder.
 *
 * `streamitd --check` must refuse what a start would refuse, but it may run beside the node, or as
 * another user. So it writes nothing, keeps no lock, and skips what it may not read.
 */
#include <errno.h>
#include <libgen.h>
#include <string.h>
#include <unistd.h>

#include <apr_strings.h>

#include "kernel/node_internal.h"
#include "kernel/plugin/interfaces.h"
#include "lib/base/localhost.h"
#include "lib/datadir/plugin_marker.h"
#include "streamit/auth.h"
#include "streamit/identity.h"
#include "streamit/metrics.h"
#include "streamit/peer.h"
#include "streamit/transport.h"

static const char **string_of(const struct sti_option *opt, void *conf)
{
    return (const char **)(void *)((char *)conf + opt->offset);
}

/* ---- providers ----------------------------------------------------------------------------- */

/* The instances that provide an interface. */
struct providers {
    size_t count;
    const char *first, *names; /* `names` is a list for messages */
    bool has_wanted;
};

static struct providers providers_of(const struct kernel_registry *registry, apr_pool_t *pool,
                                     const char *iface, const char *wanted)
{
    struct providers found = {.names = "none"};
    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        if (kernel_registry_provides(item, iface) == NULL) {
            continue;
        }

        if (found.count == 0) {
            found.first = item->name;
            found.names = item->name;
        } else {
            found.names = apr_pstrcat(pool, found.names, ", ", item->name, NULL);
        }
        found.count++;

        if (wanted != NULL && strcmp(item->name, wanted) == 0) {
            found.has_wanted = true;
        }
    }
    return found;
}

/* Check an option that names an instance. A default that the node lacks gives way to the only
 * provider, so that a node with storage_memory alone works. */
static int check_named(const struct kernel_registry *registry, struct kernel_config *config,
                       apr_pool_t *pool, const struct kernel_instance *item,
                       const struct sti_option *opt, void *conf, struct sti_err *err)
{
    const char **name = string_of(opt, conf);
    const char *where = kernel_config_where(config, pool, item->section, opt->key);

    struct providers found = providers_of(registry, pool, opt->iface, *name);
    if (*name == NULL || found.has_wanted) {
        return STI_OK;
    }

    /* An identity provider, as in broker.auth = "auth_oidc", stands for the only auth plugin. */
    if (strcmp(opt->iface, STI_AUTH_ID) == 0 && found.count == 1 &&
        providers_of(registry, pool, STI_IDENTITY_ID, *name).has_wanted) {
        *name = found.first;
        return STI_OK;
    }

    /* No other name that the operator has written is replaced. */
    if (where != NULL) {
        return sti_err_set(err, STI_E_CONFIG, "%s: no instance '%s' provides %s; this node has %s",
                           where, *name, opt->iface, found.names);
    }

    if (found.count == 0) {
        return STI_OK; /* the check of the requirements decides whether one is needed */
    }
    if (found.count > 1) {
        return sti_err_set(err, STI_E_CONFIG,
                           "this node has no instance '%s': set %s.%s to one of %s", *name,
                           item->section, opt->key, found.names);
    }

    *name = found.first;
    return STI_OK;
}

/* Check that an instance can tell which provider of a needed interface it must bind. */
static int check_choice(const struct kernel_registry *registry, apr_pool_t *pool,
                        const struct kernel_instance *item, const char *iface, void *conf,
                        struct sti_err *err)
{
    const struct kernel_interface *known = kernel_interface_find(iface);
    if (known == NULL || !known->single) {
        return STI_OK;
    }

    const struct sti_option *opt = kernel_registry_chooser(item, iface);
    bool is_chosen = opt != NULL && *string_of(opt, conf) != NULL;
    if (is_chosen || providers_of(registry, pool, iface, NULL).count < 2) {
        return STI_OK;
    }

    /* A wrapper provides the interface that it needs, and chooses by itself. */
    if (kernel_registry_provides(item, iface) != NULL) {
        return STI_OK;
    }

    return kernel_registry_refuse_several(registry, item, iface, STI_E_CONFIG, err);
}

int kernel_check_providers(const struct kernel_registry *registry, struct kernel_config *config,
                           apr_pool_t *pool, const struct kernel_instance *item, void *conf,
                           struct sti_err *err)
{
    const struct sti_plugin *desc = item->plugin.desc;
    int status = STI_OK;
    for (size_t i = 0; desc->options != NULL && desc->options[i] != NULL; i++) {
        const struct sti_option *opt = desc->options[i];
        if (opt->iface == NULL || opt->type != STI_OPT_STRING) {
            continue;
        }

        if (status == STI_OK) {
            status = check_named(registry, config, pool, item, opt, conf, err);
        } else {
            /* A reload may ignore the error, and then needs the later defaults replaced too. */
            (void)check_named(registry, config, pool, item, opt, conf, NULL);
        }
    }

    for (size_t i = 0; status == STI_OK && desc->needs != NULL && desc->needs[i] != NULL; i++) {
        status = check_choice(registry, pool, item, desc->needs[i]->iface, conf, err);
    }
    return status;
}

/* ---- listeners ----------------------------------------------------------------------------- */

int kernel_check_logins(const struct kernel_registry *registry, struct sti_err *err)
{
    const struct kernel_instance *auth_instance = NULL;
    const struct sti_auth *auth = NULL;
    uint32_t offers = 0;
    uint32_t transports = 0;
    uint32_t auths = 0;

    /* An administrator may use any listener, so their ways to log in are added up. */
    for (size_t i = 0; i < registry->count; i++) {
        const struct kernel_instance *item = registry->items[i];
        if (item->state != KERNEL_CREATED && item->state != KERNEL_STARTED) {
            continue;
        }

        const struct sti_transport *transport =
            (const void *)kernel_registry_provides(item, STI_TRANSPORT_ID);
        if (transport != NULL) {
            offers |= transport->offers(item->self);
            transports++;
        }

        const struct sti_auth *found = (const void *)kernel_registry_provides(item, STI_AUTH_ID);
        if (found != NULL) {
            auth = found;
            auth_instance = item;
            auths++;
        }
    }

    if (transports == 0 || auths != 1) {
        return STI_OK;
    }

    /* Only a plugin that manages its users can tell who could log in. */
    if ((auth->iface.caps & STI_AUTH_MANAGED) == 0 || !STI_IFACE_HAS(auth, reachable)) {
        return STI_OK;
    }

    int status = auth->reachable(auth_instance->self, offers, err);
    if (status != STI_OK) {
        return sti_err_wrap(err, STI_E_CONFIG, "%s", auth_instance->section);
    }
    return STI_OK;
}

/* Where an instance listens, by its options `port`, and `host` or `address`. Port 0: unknown. */
struct endpoint {
    const char *host;
    int64_t port;
};

static struct endpoint endpoint_of(const struct kernel_instance *item)
{
    const struct endpoint unknown = {.host = ""};

    /* An optional plugin whose port is taken is left out, and does not fail the start. */
    if (item->plugin.optional) {
        return unknown;
    }

    /* In other plugins, `port` may be that of a server to connect to. */
    bool listens = kernel_registry_provides(item, STI_TRANSPORT_ID) != NULL ||
                   kernel_registry_provides(item, STI_PEER_ID) != NULL ||
                   kernel_registry_provides(item, STI_METRICS_ID) != NULL;
    if (!listens) {
        return unknown;
    }

    struct endpoint endpoint = {.host = NULL};
    const struct sti_option *const *opt = item->plugin.desc->options;
    for (; opt != NULL && *opt != NULL; opt++) {
        const char *key = (*opt)->key;
        if ((*opt)->type == STI_OPT_INT && strcmp(key, "port") == 0) {
            memcpy(&endpoint.port, (const char *)item->conf + (*opt)->offset, sizeof endpoint.port);
        } else if ((*opt)->type == STI_OPT_STRING &&
                   (strcmp(key, "host") == 0 || strcmp(key, "address") == 0)) {
            endpoint.host = *string_of(*opt, item->conf);
        }
    }

    return endpoint.host != NULL ? endpoint : unknown;
}

/* True if a listener on `host` also takes the port on `other`, as a wildcard address does. */
static bool covers(const char *host, const char *other)
{
    if (strcmp(host, other) == 0 || strcmp(host, "::") == 0) {
        return true;
    }

    if (localhost_is_name(host)) {
        return strcmp(other, "127.0.0.1") == 0 || strcmp(other, "::1") == 0;
    }

    bool other_is_ipv6 = strchr(other, ':') != NULL;
    return strcmp(host, "0.0.0.0") == 0 && !other_is_ipv6;
}

int kernel_check_ports(const struct kernel_registry *registry, struct sti_err *err)
{
    for (size_t i = 0; i < registry->count; i++) {
        struct endpoint one = endpoint_of(registry->items[i]);
        for (size_t k = 0; one.port != 0 && k < i; k++) {
            struct endpoint other = endpoint_of(registry->items[k]);
            if (one.port == other.port &&
                (covers(one.host, other.host) || covers(other.host, one.host))) {
                return sti_err_set(
                    err, STI_E_CONFIG, "%s and %s both listen on port %lld: change one of them",
                    registry->items[k]->section, registry->items[i]->section, (long long)one.port);
            }
        }
    }
    return STI_OK;
}

/* ---- the data folder ----------------------------------------------------------------------- */

const struct plugin_marker **kernel_markers_of(const struct kernel_node *node, apr_pool_t *pool)
{
    size_t count = node->registry->count;
    const struct plugin_marker **markers = apr_pcalloc(pool, (count + 1) * sizeof *markers);

    for (size_t i = 0; i < count; i++) {
        const struct kernel_instance *item = node->registry->items[i];
        struct plugin_marker *marker = apr_pcalloc(pool, sizeof *marker);
        *marker = (struct plugin_marker){.instance = item->name, .engine = item->plugin.desc->name};
        markers[i] = marker;
    }
    return markers;
}

int kernel_check_engines(const struct kernel_node *node, struct sti_err *err)
{
    return plugin_marker_check(node->data_dir, kernel_markers_of(node, node->pool),
                               node->registry->count, err);
}

static int check_data_dir(const struct kernel_node *node, struct sti_err *err)
{
    /* With "/." the call also fails for a file, and for a folder that we may not enter. */
    if (access(apr_pstrcat(node->pool, node->data_dir, "/.", NULL), R_OK) != 0) {
        if (errno == EACCES) {
            kernel_log_event(node->args.log, STI_LOG_WARN, "data_dir_not_checked",
                             "this user may not read the data folder, so it was not compared with "
                             "the configuration",
                             STI_F_STR("data_dir", node->data_dir));
            return STI_OK;
        }

        if (errno == ENOENT) {
            return STI_OK; /* a start creates it */
        }
        return sti_err_set(err, STI_E_IO, "data folder %s: %s", node->data_dir, strerror(errno));
    }

    int status = datadir_identity_check(node->data_dir, (int32_t)node->conf.node_id, err);
    if (status != STI_OK) {
        return status;
    }
    return kernel_check_engines(node, err);
}

/* A node with an auth plugin does not start without its audit log. */
static int check_audit_folder(const struct kernel_node *node, struct sti_err *err)
{
    if (providers_of(node->registry, node->pool, STI_AUTH_ID, NULL).count == 0) {
        return STI_OK;
    }

    const char *path = node->conf.audit.path;
    if (path[0] != '/') {
        path = apr_pstrcat(node->pool, node->data_dir, "/", path, NULL);
    }

    /* A start creates the data folder and those above it. */
    const char *folder = dirname(apr_pstrdup(node->pool, path));
    if (strncmp(node->data_dir, folder, strlen(folder)) == 0) {
        return STI_OK;
    }

    /* The node's user may have rights that the user of this check lacks. */
    if (access(folder, F_OK) == 0 || errno == EACCES) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_CONFIG, "node.audit_log: cannot open %s: %s", path,
                       strerror(errno));
}

int kernel_check_start(const struct kernel_node *node, struct sti_err *err)
{
    int status = check_data_dir(node, err);
    if (status != STI_OK) {
        return status;
    }

    status = check_audit_folder(node, err);
    if (status != STI_OK) {
        return status;
    }

    return kernel_check_logins(node->registry, err);
}
