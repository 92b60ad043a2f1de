/* secret.h -- values of options that are given as `file:PATH` or `env:NAME`.
 *
 * Story. The owner of an option sees only the value, and may quote it in an error, for example as a
 * folder that cannot be created. So the kernel remembers these values, and all log lines show the
 * reference in their place. Values of STI_OPT_SECRET options are not remembered: nobody quotes
 * them, and a replaced word would give a weak password away.
 *
 * Threads. Any. One mutex for the remembered values, which belong to the process.
 */
#ifndef STREAMIT_LIB_BASE_SECRET_H
#define STREAMIT_LIB_BASE_SECRET_H

#include <apr_pools.h>

#include "streamit/option.h"
#include "streamit/status.h"

enum {
    SECRET_BYTES_MAX = 65536, /* of a file */
    SECRET_REMEMBERED = 256   /* different values; the one read longest ago is forgotten */
};

/* Read a file to its end, and remove one trailing newline (LF or CR LF).
 * @param out  returned: free it with secret_free
 * @return NULL, or why it failed */
const char *secret_read(int fd, char **out);
/* Overwrite and free. NULL is allowed. */
void secret_free(char *secret);

/* The value that `text` refers to, or a copy of `text`. It is overwritten when the pool ends.
 * @return STI_OK; STI_E_CONFIG, with `where` and the reference */
int secret_resolve(apr_pool_t *pool, const struct sti_option *opt, const char *where,
                   const char *text, const char **out, struct sti_err *err);

/* Copy a message, with references in place of remembered values; cut it to `size`. */
void secret_mask(const char *text, char *out, size_t size);

#endif /* STREAMIT_LIB_BASE_SECRET_H */
