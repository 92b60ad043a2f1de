/* streamit/reload.h -- the plugin instances of a node, in libstreamit. client.h has the rules for
 * all functions. These calls go only to the first address in the client's `servers`.
 */
#ifndef STREAMIT_RELOAD_H
#define STREAMIT_RELOAD_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* A plugin instance, or the group "node" of the configuration. */
struct sti_admin_instance {
    const char *name;
    const char *plugin, *file, *version; /* "" if no such instance runs */
    uint64_t generation; /* 1, plus one for each replacement; 0 if no such instance runs */
    /* "added", "removed", "replaced", "reloaded" (options), "unchanged", or "restart": it needs a
     * restart. A list has only the last two. */
    const char *action;
    const char *reason; /* a sentence, or "" */
    /* In a list: the address that a transport advertises. "" is the host that a client has
     * dialed. */
    const char *host;
    int32_t port; /* 0: it is no transport, or the node is controller-only or too old */
};

/* The result of the next two functions. Free it with sti_admin_plugins_free. */
struct sti_admin_plugins {
    int32_t node_id;
    size_t count;
    const struct sti_admin_instance *const *instances; /* in the order of the node's file */
};

/* List the running instances, and what waits for a restart. It needs DESCRIBE of the cluster.
 * @return STI_OK, a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_plugins(struct sti_client *client,
                                                        struct sti_admin_plugins **out,
                                                        struct sti_err *err);

/* Make the node read its configuration file again, as SIGHUP does. It needs ALTER of the cluster.
 * A change that needs a restart is not an error: its instance has the action "restart".
 * @param dry_run  only tell what would happen
 * @return STI_OK; STI_E_CONFIG (the file was refused, or a new instance did not start: nothing has
 * changed); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_reload(struct sti_client *client, bool dry_run,
                                                  struct sti_admin_plugins **out,
                                                  struct sti_err *err);

/* NULL is ignored. */
STI_CLIENT_API void sti_admin_plugins_free(struct sti_admin_plugins *plugins);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_RELOAD_H */
