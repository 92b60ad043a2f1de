/* loader.h -- loads a plugin file and checks its descriptor.
 *
 * kernel_loader_open refuses a file or folder that other users own or can write to. It then maps
 * the file and checks the descriptor in a fixed order: magic, ABI major, ABI minor, struct_size,
 * flags, name, lifecycle, options, interfaces, requirements. It reads a field only after it has
 * checked the size that covers it, and calls no function of the plugin. (The library's constructors
 * do run when it is mapped.) Built-in descriptors get the same checks.
 *
 * Errors are STI_E_PLUGIN_REFUSED or STI_E_ABI_MISMATCH, in the form `file: field found, expected:
 * remedy`. Even after an error, `optional` is true if the descriptor could be read far enough to
 * show that flag.
 *
 * kernel_loader_close unmaps the file, unless the plugin is resident or the program is sanitized:
 * sanitizer reports need the code. Main thread.
 */
#ifndef STREAMIT_KERNEL_PLUGIN_LOADER_H
#define STREAMIT_KERNEL_PLUGIN_LOADER_H

#include <sys/stat.h>

#include <apr_hash.h>
#include <apr_pools.h>

#include "streamit/plugin.h"

struct kernel_plugin {
    const struct sti_plugin *desc; /* NULL until loaded                               */
    void *library;                 /* of dlopen; NULL for a built-in                  */
    const char *file;              /* last part of the name, for messages: "x.so"     */
    const char *path;              /* "" for a built-in                               */
    bool optional;
    struct stat loaded; /* of the file, when it was mapped */
};

/* The default folder of plugin files: ../lib/streamit, relative to the program. */
[[nodiscard]] int kernel_loader_default_dir(apr_pool_t *pool, const char **dir,
                                            struct sti_err *err);

/* Load and check a plugin. `file`, `path` and `optional` of *out are filled even after an error.
 * @param file  a bare name, which is looked up in `dir`, or an absolute path */
[[nodiscard]] int kernel_loader_open(apr_pool_t *pool, const char *dir, const char *file,
                                     struct kernel_plugin *out, struct sti_err *err);
[[nodiscard]] int kernel_loader_builtin(apr_pool_t *pool, const struct sti_plugin *desc,
                                        struct kernel_plugin *out, struct sti_err *err);
/* True if `path` leads to the file that is mapped, and that file was not modified since. */
bool kernel_loader_is_loaded(const struct kernel_plugin *plugin, const char *path);
/* Remember the state of a plugin's file in `mapped`, by its path. */
void kernel_loader_note(apr_hash_t *mapped, const struct kernel_plugin *plugin);
/* True if `path` has changed since it was noted, and is still mapped. dlopen would then return the
 * old code. */
bool kernel_loader_is_stale(apr_hash_t *mapped, const char *path);
void kernel_loader_close(struct kernel_plugin *plugin);

/* Check a descriptor without loading anything. `known` is the size of its symbol, in bytes. */
[[nodiscard]] int kernel_loader_check(apr_pool_t *scratch, const struct sti_plugin *desc,
                                      size_t known, bool *optional, struct sti_err *err);

#endif /* STREAMIT_KERNEL_PLUGIN_LOADER_H */
