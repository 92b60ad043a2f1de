/* config_text.h -- prepares a configuration file for libconfig.
 *
 * libconfig silently truncates an integer of more than 32 bits unless it ends in L, and resolves
 * every @include against one fixed folder. So the kernel reads the files itself. It replaces each
 * @include by the named file, relative to the including file, appends L to long numbers, and puts
 * values such as 7d in quotes. It records the origin of each line, so that errors name the right
 * file and line.
 *
 * Limits: 16 levels, 256 files, 4 MB. Errors are STI_E_CONFIG, with file and line. Memory comes
 * from the pool. Main thread.
 */
#ifndef STREAMIT_KERNEL_CONFIG_CONFIG_TEXT_H
#define STREAMIT_KERNEL_CONFIG_CONFIG_TEXT_H

#include <apr_pools.h>

#include "streamit/status.h"

struct kernel_config_line {
    const char *file;
    unsigned line; /* from 1 */
};

struct kernel_config_text {
    char *text; /* NUL-terminated */
    size_t len;
    const struct kernel_config_line *origin; /* one entry for each line of `text` */
    size_t line_count;
};

[[nodiscard]] int kernel_config_text_read(apr_pool_t *pool, const char *path,
                                          struct kernel_config_text *out, struct sti_err *err);
/* The origin of a line of the text, counted from 1. Lines after the end count as the last line. */
struct kernel_config_line kernel_config_text_origin(const struct kernel_config_text *text,
                                                    unsigned line);

#endif /* STREAMIT_KERNEL_CONFIG_CONFIG_TEXT_H */
