/* plan.h -- compares the configuration file with the running node, for a reload.
 *
 * A plan has one change for each instance, and the registry that the node has after them. Making a
 * plan loads the files of new plugins, but calls none of their functions. reload.c applies it.
 *
 * Memory. Options that an instance has seen stay until its destroy, as plugin.h promises. Instances
 * and registries stay until the node ends, because other threads read them without a lock. So a
 * reload without changes costs nothing, and a new instance costs less than a kilobyte. Main thread.
 */
#ifndef STREAMIT_KERNEL_CONFIG_PLAN_H
#define STREAMIT_KERNEL_CONFIG_PLAN_H

#include <apr_tables.h>

#include "kernel/node_internal.h"

enum kernel_action {
    KERNEL_UNCHANGED,
    KERNEL_ADDED,
    KERNEL_REMOVED,
    KERNEL_REPLACED,
    KERNEL_RELOADED,
    KERNEL_RESTART /* the reloadable options of such an instance still change */
};

struct kernel_change {
    const char *name, *section;
    enum kernel_action action;
    const char *reason;           /* a sentence, or "" */
    struct kernel_instance *old;  /* NULL: none runs */
    struct kernel_instance *next; /* the new instance; NULL: none */
    struct kernel_plugin plugin;  /* loaded for `next`; its desc is NULL if nothing was loaded */
    apr_pool_t *pool;             /* of `conf`; a child of the old instance's pool */
    void *conf;                   /* the options in the file, if `old` can read them */
    bool has_same_file;           /* `old` runs the code that the file names */
    bool may_stay;                /* it runs other code, but may have to take the options */
    bool differs;                 /* a reloadable option of `old` has changed */
    bool called;                  /* the `reload` of `old` has got `conf`, or its old options */
};

struct kernel_plan {
    /* set by the caller */
    struct kernel_node *node;
    apr_pool_t *scratch;
    bool dry_run;
    const char *replace; /* NULL, or an instance to replace although it has not changed */
    /* results */
    struct kernel_config *config;
    struct kernel_node_conf *node_conf;
    /* The group `node`, the file's instances, then the removed ones. */
    struct kernel_change *changes;
    size_t count;
    apr_array_header_t *waiting;  /* of const char *: the paths that need a restart */
    bool offered;                 /* the auth plugin was told what the new listeners offer */
    struct kernel_lifecycle life; /* with the new registry */
};

/* Read the file and fill the plan. kernel_plan_clear must follow, also after an error.
 * @return STI_OK, STI_E_CONFIG, STI_E_PLUGIN_REFUSED, STI_E_ABI_MISMATCH */
[[nodiscard]] int kernel_plan_make(struct kernel_plan *plan, struct sti_err *err);
/* Free the options that no instance uses any more. Code is never unmapped. */
void kernel_plan_clear(struct kernel_plan *plan);

/* True if the old instance of a change stops. */
static inline bool kernel_change_drops(const struct kernel_change *change)
{
    return change->action == KERNEL_REMOVED || change->action == KERNEL_REPLACED;
}

#endif /* STREAMIT_KERNEL_CONFIG_PLAN_H */
