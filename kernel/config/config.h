/* config.h -- the configuration file and the overrides of the command line.
 *
 * kernel_config_read parses the whole file, with its includes (config_text.c), and checks the top
 * level: `node`, one group for each built-in plugin, and `plugins` with one group for each
 * instance. Each owner then reads its section into a struct: first the defaults, then the file,
 * then --set. At the end kernel_config_finish refuses overrides that no section has used. Only
 * config.c uses libconfig.
 *
 * Every function that returns a status fails with STI_E_CONFIG. The message has the form
 * `FILE:LINE: section.key: expected ..., found ...` or `--set section.key: ...`. Results are
 * allocated from the given pool. Main thread.
 */
#ifndef STREAMIT_KERNEL_CONFIG_CONFIG_H
#define STREAMIT_KERNEL_CONFIG_CONFIG_H

#include <apr_pools.h>

#include "streamit/option.h"
#include "streamit/status.h"

struct kernel_config;

/* Read and parse a configuration file.
 * @param sets      `PATH=VALUE` texts; later ones win. Borrowed while the pool lives.
 * @param builtins  NULL-terminated names of further top-level groups ("broker")
 * @param roots     NULL-terminated keys of top-level options ("topics"), or NULL */
[[nodiscard]] int kernel_config_read(apr_pool_t *pool, const char *path, const char *const *sets,
                                     size_t set_count, const char *const *builtins,
                                     const char *const *roots, struct kernel_config **out,
                                     struct sti_err *err);

/* The number of instances under `plugins`, and the name of the i-th one in the order of the file.
 */
size_t kernel_config_instance_count(const struct kernel_config *config);
const char *kernel_config_instance(const struct kernel_config *config, size_t i);
/* Get the file that an instance is loaded from: an override, its option `file`, or `<instance>.so`.
 * `where` is the place of that setting, for messages. */
[[nodiscard]] int kernel_config_instance_file(struct kernel_config *config, apr_pool_t *pool,
                                              const char *instance, const char **file,
                                              const char **where, struct sti_err *err);

/* The pool that was given to kernel_config_read. */
apr_pool_t *kernel_config_pool(const struct kernel_config *config);
/* Set an option of a section that has not been read yet. This overrides the file and earlier calls,
 * but not --set. Errors in the value name `origin`. The texts are borrowed while the pool lives. */
void kernel_config_override(struct kernel_config *config, const char *path, const char *value,
                            const char *origin);
/* In the sections that are read from now on, let each address to listen on (kernel_option_is_host)
 * default to `host`, which is borrowed while the pool lives. A value from the file or from --set
 * still wins. Only the first call has an effect. */
void kernel_config_default_host(struct kernel_config *config, const char *host);
/* The string that the file or an override gives to an option, such as "node.data_dir", with a
 * reference resolved. NULL: none, or one that kernel_config_section will refuse. */
const char *kernel_config_string(struct kernel_config *config, const char *path);
/* Append a group to the top-level list `topics`. @param setting  KEY=VALUE, or NULL */
void kernel_config_topic_add(struct kernel_config *config, const char *name, int partitions,
                             const char *setting);
/* Append an instance with a valid name, unless it exists or the file has no group `plugins`. */
void kernel_config_instance_add(struct kernel_config *config, const char *instance,
                                const char *file);
/* Remove the i-th instance. */
void kernel_config_instance_remove(struct kernel_config *config, size_t i);

/* Fill a struct of `conf_size` bytes from a section ("node", "plugins.storage_mmap"). A missing
 * section gives the defaults. *conf is NULL if `table` is NULL. */
[[nodiscard]] int kernel_config_section(struct kernel_config *config, apr_pool_t *pool,
                                        const char *section, const struct sti_option *const *table,
                                        uint64_t conf_size, void **conf, struct sti_err *err);
/* Accept a section without reading it. It belongs to an optional plugin that could not be loaded.
 */
void kernel_config_skip(struct kernel_config *config, const char *section);
/* The place where an option was set, as a prefix for messages. NULL: it has its default. */
const char *kernel_config_where(struct kernel_config *config, apr_pool_t *pool, const char *section,
                                const char *key);
/* Fail if an override was not used by any section. */
[[nodiscard]] int kernel_config_finish(struct kernel_config *config, struct sti_err *err);

#endif /* STREAMIT_KERNEL_CONFIG_CONFIG_H */
