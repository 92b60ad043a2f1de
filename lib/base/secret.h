/* secret.h -- values of options that are given as `file:PATH` or `env:NAME`.
 *
 * A plugin sees only the value, and may quote it in an error, for example as a folder that cannot
 * be created. So these values are remembered, and log lines show the reference instead. Values of
 * STI_OPT_SECRET options are not remembered: no message quotes them, and masking a common word
 * would reveal a weak password.
 *
 * Threads. Any. One mutex protects the remembered values of the process.
 */
#ifndef STREAMIT_LIB_BASE_SECRET_H
#define STREAMIT_LIB_BASE_SECRET_H

#include <apr_pools.h>

#include "streamit/option.h"
#include "streamit/status.h"

enum {
    SECRET_BYTES_MAX = 65536, /* largest file */
    SECRET_REMEMBERED = 256   /* values; beyond it the least recently read is forgotten */
};

/* Read a file to its end, without a byte order mark and without the white space at its end.
 * @param out  the caller frees it with secret_free
 * @return NULL on success, else the reason of the failure */
const char *secret_read(int fd, char **out);
/* Overwrite and free. NULL is allowed. */
void secret_free(char *secret);

/* True if `text` has the form `file:PATH` or `env:NAME`. */
bool secret_is_reference(const char *text);
/* Get the value that `text` refers to, or a copy of `text` if it is no reference. The value is
 * overwritten when the pool is destroyed.
 * @return STI_OK; STI_E_CONFIG, with `where` and the reference in the message */
[[nodiscard]] int secret_resolve(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                                 const char *text, const char **out, struct sti_err *err);

/* Copy a message, and replace remembered values by their references. It is truncated to `size`. */
void secret_mask(const char *text, char *out, size_t size);

#endif /* STREAMIT_LIB_BASE_SECRET_H */
