/* retired.h -- options of the release before that have been renamed or removed.
 *
 * A file that has them still starts a node, with a warning. The table is emptied one release later.
 */
#ifndef STREAMIT_KERNEL_CONFIG_RETIRED_H
#define STREAMIT_KERNEL_CONFIG_RETIRED_H

struct kernel_retired {
    const char *plugins;   /* a pattern of fnmatch(3) for the names of plugins, or for "node" */
    const char *key;       /* the old name */
    const char *successor; /* the option that takes its value; NULL: it has no effect */
    const char *instead;   /* without a successor: what serves its purpose now */
};

/* Find the static entry of an option of this plugin. NULL: there is none. Any thread. */
const struct kernel_retired *kernel_retired_find(const char *plugin, const char *key);

#endif /* STREAMIT_KERNEL_CONFIG_RETIRED_H */
