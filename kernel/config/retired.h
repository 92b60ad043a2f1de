/* retired.h -- options of the release before that have been removed.
 *
 * A file that has them still starts a node, with a warning. The table is emptied one release later.
 */
#ifndef STREAMIT_KERNEL_CONFIG_RETIRED_H
#define STREAMIT_KERNEL_CONFIG_RETIRED_H

struct kernel_retired {
    const char *plugin; /* the name of a plugin, or "node" */
    const char *key;
    const char *instead; /* what serves its purpose now */
};

/* Find the static entry of an option of this plugin. NULL: there is none. Any thread. */
const struct kernel_retired *kernel_retired_find(const char *plugin, const char *key);

#endif /* STREAMIT_KERNEL_CONFIG_RETIRED_H */
