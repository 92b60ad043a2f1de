/* file.h -- bytes to and from files: whole or not at all, and what a failed call means.
 *
 * All integers on disk are big-endian, as in the record batches. Functions that do I/O return 0 or
 * an errno value, so that the caller can say which file and position it was working on.
 */
#ifndef STREAMIT_LIB_METADATA_LOG_FILE_H
#define STREAMIT_LIB_METADATA_LOG_FILE_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

/* Write all `len` bytes at `pos`. On failure some of them may have been written.
 * @return 0 or an errno value; a device that takes nothing is ENOSPC */
int mdc_write_all(int fd, const void *data, size_t len, uint64_t pos);
/* Read up to `len` bytes at `pos`; *got is less only at the end of the file.
 * @return 0 or an errno value */
int mdc_read_upto(int fd, void *data, size_t len, uint64_t pos, size_t *got);

/* The end of a path that is too long for an error message; the path itself when it is not. */
const char *mdc_path_tail(const char *path);

/* Set `err` to "<path>: <what>: <text of the errno value `error`>".
 * @return sti_errno_status(error) */
int mdc_io_error(const char *path, struct sti_err *err, const char *what, int error);
/* Set `err` to "<path>: position <pos>: <what>".
 * @return STI_E_DATA_LOSS */
int mdc_corruption(const char *path, struct sti_err *err, uint64_t pos, const char *what);

/* "<a>/<b>" on the heap; the caller frees. NULL: no memory. */
char *mdc_path_join(const char *a, const char *b);

#endif /* STREAMIT_LIB_METADATA_LOG_FILE_H */
