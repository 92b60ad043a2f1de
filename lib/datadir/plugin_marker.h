/* plugin_marker.h -- records which plugin has written each instance's folder.
 *
 * An instance keeps its data in <data_dir>/<instance>. When the node is ready, the kernel writes a
 * file `engine` into that folder, which names the plugin:
 *
 *     engine=storage_mmap
 *     crc32=<8 hex digits, over the bytes of the line before>
 *
 * The next start compares every such file with the configuration, before any instance starts.
 * Another plugin under the same instance name could misread or ignore the data, and without the
 * instance its topics would be missing. Both are errors. A folder without this file, or with
 * nothing else in it, is accepted.
 *
 * An instance that keeps its data elsewhere has a file `folder`: an id, a blank, and the path. That
 * path has a file `folder-id`. It counts as data if it has anything more, or is not mounted.
 *
 * The file is written under another name, synced and renamed, but its folder is not synced. A crash
 * or a power failure may therefore lose it, and the next start writes it again.
 *
 * Errors: STI_E_CONFIG (another plugin, or none), STI_E_DATA_LOSS (a corrupted file), STI_E_IO.
 * Main thread.
 */
#ifndef STREAMIT_LIB_DATADIR_PLUGIN_MARKER_H
#define STREAMIT_LIB_DATADIR_PLUGIN_MARKER_H

#include <limits.h>
#include <stdbool.h>
#include <stddef.h>

#include "streamit/status.h"

#define PLUGIN_MARKER_FILE "engine"
#define PLUGIN_MARKER_LINK "folder"
#define PLUGIN_MARKER_ID   "folder-id"

struct plugin_marker {
    const char *instance; /* the folder's name     */
    const char *engine;   /* the plugin's own name */
};

/* Compare the markers in the data folder with the instances of the configuration. */
[[nodiscard]] int plugin_marker_check(const char *data_dir,
                                      const struct plugin_marker *const *engines, size_t count,
                                      struct sti_err *err);
/* Read the path from a PLUGIN_MARKER_LINK. `file` is absolute, or relative to dir_fd.
 * @return false if there is no such file */
bool plugin_marker_link(int dir_fd, const char *file, char path[PATH_MAX]);
/* Forget the empty disks of instances that the configuration no longer has, so that they can be
 * unmounted. */
[[nodiscard]] int plugin_marker_forget(const char *data_dir,
                                       const struct plugin_marker *const *engines, size_t count,
                                       struct sti_err *err);
/* Write the marker of an instance, if the instance has a folder and the marker is missing. */
[[nodiscard]] int plugin_marker_write(const char *data_dir, const struct plugin_marker *engine,
                                      struct sti_err *err);

#endif /* STREAMIT_LIB_DATADIR_PLUGIN_MARKER_H */
