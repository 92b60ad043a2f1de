/* streamit/broker_plugins.h -- the call of "streamit.broker" that lists or reloads the plugin
 * instances of this node. broker.h includes this header.
 */
#ifndef STREAMIT_BROKER_PLUGINS_H
#define STREAMIT_BROKER_PLUGINS_H

#include "streamit/request.h"
#include "streamit/status.h"

#ifdef __cplusplus
extern "C" {
#endif

enum sti_plugins_operation {
    /* Visit the running instances, and what waits for a restart. Needs DESCRIBE of the cluster. */
    STI_PLUGINS_LIST = 1,
    /* Read the node's configuration file again, as SIGHUP does, and visit each instance. `done`
     * runs when the new instances serve, before the old ones stop. Needs ALTER of the cluster. */
    STI_PLUGINS_RELOAD = 2,
    /* Visit what a reload would do, but start and change nothing. Needs ALTER of the cluster. */
    STI_PLUGINS_DRY_RUN = 3,
    /* Since 0.25. Visit only the listeners that have an HTTP handler, without `file`, `version` and
     * `reason`. It needs no right: this is how any client finds the schema registry. */
    STI_PLUGINS_LIST_HTTP = 4
};

/* One instance, or the group "node" if its options have changed. Borrowed for the visit. */
struct sti_instance_info {
    uint32_t struct_size;
    uint32_t reserved;
    const char *name;
    const char *plugin, *file, *version; /* "" if no such instance runs */
    uint64_t generation; /* 1, plus one for each replacement; 0 if no such instance runs */
    /* "added", "removed", "replaced", "reloaded" (options), "unchanged", or "restart": it needs a
     * restart. A list has only the last two. */
    const char *action;
    const char *reason; /* a sentence, or "" */
    /* Since 0.21, in a list: the address that a transport advertises. "" is the host that the
     * client has connected to. NULL and 0 for other instances, and on a controller-only node. */
    const char *host;
    int32_t port;
    /* Since 0.25, in a list: STI_OFFERS_* of a transport, and the plugin of its HTTP handler, such
     * as "schema_registry". 0 and NULL for other instances. */
    uint32_t offers;
    const char *handler;
};

/* The caller keeps a call valid until `done`. `visit` runs before `done`, on the same thread, and
 * must not block. A call cannot be cancelled.
 *
 * Statuses: CONFIG (the reload was refused or has failed, and nothing has changed), UNAVAILABLE
 * (the node stops). A change that needs a restart is not an error. */
struct sti_plugins_call {
    uint32_t struct_size;
    int32_t operation; /* enum sti_plugins_operation */
    const struct sti_request *request;
    void (*visit)(struct sti_plugins_call *call, const struct sti_instance_info *instance);
    void (*done)(struct sti_plugins_call *call);
    void *user; /* for the caller */
    /* results */
    int32_t status;
    uint32_t reserved;
    struct sti_err err;
};

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_BROKER_PLUGINS_H */
