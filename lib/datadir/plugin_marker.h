/* plugin_marker.h -- which engine has written each instance's folder.
 *
 * Story. An instance that keeps data keeps it in <data_dir>/<instance>. Once the node is ready, the
 * kernel puts a file `engine` into that folder, which names the plugin:
 *
 *     engine=storage_mmap
 *     crc32=<8 hex digits, over the bytes of the line before>
 *
 * At the next start, before anything is started, every such file is compared with the
 * configuration. Another plugin under the same instance name could misread the data or ignore it,
 * and without the instance its topics would be missing. Both are errors that name the instance. A
 * folder without this file, or with nothing else in it, is accepted.
 *
 * Crash points. The file is written aside, synced and renamed, right after the node is ready, so
 * that no start waits for it. Its name is not synced: a node that dies just then, or a loss of
 * power soon after, may cost the file, which says nothing; the next start makes it again.
 *
 * Failure. STI_E_CONFIG (another engine, or none), STI_E_DATA_LOSS (the file is damaged), STI_E_IO.
 * Main thread.
 */
#ifndef STREAMIT_LIB_DATADIR_PLUGIN_MARKER_H
#define STREAMIT_LIB_DATADIR_PLUGIN_MARKER_H

#include <stddef.h>

#include "streamit/status.h"

#define PLUGIN_MARKER_FILE "engine"

struct plugin_marker {
    const char *instance; /* the folder's name     */
    const char *engine;   /* the plugin's own name */
};

/* Hold what the data folder says against the instances of the configuration. */
int plugin_marker_check(const char *data_dir, const struct plugin_marker *const *engines,
                        size_t count, struct sti_err *err);
/* Name the engine in the instance's folder, if there is one and it does not say so already. */
int plugin_marker_note(const char *data_dir, const struct plugin_marker *engine,
                       struct sti_err *err);

#endif /* STREAMIT_LIB_DATADIR_PLUGIN_MARKER_H */
