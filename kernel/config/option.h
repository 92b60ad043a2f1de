/* option.h -- checks option tables, and stores one value in a struct.
 *
 * Defaults, the configuration file and `--set` all use these functions, so the same code checks a
 * value wherever it comes from. `where` is the prefix of an error message: `etc/node.cfg:12:
 * plugins.x.port` or `--set plugins.x.port`.
 *
 * Errors are STI_E_CONFIG, with the expected and the actual value. The values of secret options are
 * left out. Memory comes from the given pool. Main thread.
 */
#ifndef STREAMIT_KERNEL_CONFIG_OPTION_H
#define STREAMIT_KERNEL_CONFIG_OPTION_H

#include <apr_pools.h>

#include "streamit/option.h"
#include "streamit/status.h"

enum { KERNEL_OPTION_DEPTH_MAX = 4 }; /* tables within tables */

/* Check every option of a table: size, key, type, offset within conf_size, and default.
 * @return STI_OK, STI_E_PLUGIN_REFUSED (the message starts with the option's name) */
[[nodiscard]] int kernel_option_check_table(apr_pool_t *scratch,
                                            const struct sti_option *const *table,
                                            uint64_t conf_size, struct sti_err *err);

/* True if the option is an address to listen on. Plugins have different names for it, so this goes
 * by its default, a wildcard address. An empty one does not count: it means "none" in most options. */
bool kernel_option_is_host(const struct sti_option *opt);
/* True if `text` is `file:PATH` or `env:NAME`, and the option takes a number, a bool or a word. */
bool kernel_option_is_scalar_reference(const struct sti_option *opt, const char *text);
/* Store a value given as text (a default, a reference, or the right side of --set) in conf. */
[[nodiscard]] int kernel_option_store_text(apr_pool_t *pool, const struct sti_option *opt,
                                           const char *where, const char *text, void *conf,
                                           struct sti_err *err);
/* Store a number that is given as text. Durations and sizes may have a suffix (lib/base/units.h).
 */
[[nodiscard]] int kernel_option_store_number(const struct sti_option *opt, const char *where,
                                             const char *text, void *conf, struct sti_err *err);
/* Store a copy of a string, an enum word, a bool or a list of strings. A string may be `file:PATH`
 * or `env:NAME` (lib/base/secret.h). */
[[nodiscard]] int kernel_option_store_string(apr_pool_t *pool, const struct sti_option *opt,
                                             const char *where, const char *text, void *conf,
                                             struct sti_err *err);
[[nodiscard]] int kernel_option_store_enum(const struct sti_option *opt, const char *where,
                                           const char *word, void *conf, struct sti_err *err);
void kernel_option_store_bool(const struct sti_option *opt, bool value, void *conf);
[[nodiscard]] int kernel_option_store_strings(apr_pool_t *pool, const struct sti_option *opt,
                                              const char *where, struct sti_option_strings strings,
                                              void *conf, struct sti_err *err);

/* Store all defaults of a table. Options without a default stay zero. */
[[nodiscard]] int kernel_option_defaults(apr_pool_t *pool, const struct sti_option *const *table,
                                         const char *where, void *conf, struct sti_err *err);

/* True if the option has the same value in both structs. */
bool kernel_option_equal(const struct sti_option *opt, const void *conf_a, const void *conf_b);
/* Copy the value of an option to another struct. Strings and lists are shared, not copied. */
void kernel_option_copy(const struct sti_option *opt, void *to, const void *from);

/* The type in words, for messages: "an integer", "a string" and so on. */
const char *kernel_option_type_text(uint32_t type);

/* The word of a NULL-terminated list that is closest to the mistyped `word`, or NULL. */
const char *kernel_option_suggest(const char *word, const char *const *words);
/* Like kernel_option_suggest, for the keys of a table. */
const char *kernel_option_suggest_key(const char *word, const struct sti_option *const *table);

#endif /* STREAMIT_KERNEL_CONFIG_OPTION_H */
