/* file.h -- complete reads and writes at a file position, paths, and error messages about files. */
#ifndef STREAMIT_LIB_METADATA_LOG_FILE_H
#define STREAMIT_LIB_METADATA_LOG_FILE_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

/* Write all `len` bytes at `pos`. After a failure, some of them may have been written.
 * @return 0 or an errno value; ENOSPC if the device accepts no bytes */
int metalog_write_all(int fd, const void *data, size_t len, uint64_t pos);
/* Read up to `len` bytes at `pos`. `*got` is less than `len` only at the end of the file.
 * @return 0 or an errno value */
int metalog_read_upto(int fd, void *data, size_t len, uint64_t pos, size_t *got);

/* Return the last 140 bytes of a path, so that it fits into an error message. */
const char *metalog_path_tail(const char *path);

/* Set `err` to "<path>: <what>: <text of the errno value `error`>".
 * @return sti_errno_status(error) */
int metalog_io_error(const char *path, struct sti_err *err, const char *what, int error);
/* Set `err` to "<path>: position <pos>: <what>".
 * @return STI_E_DATA_LOSS */
[[nodiscard]] int metalog_corruption(const char *path, struct sti_err *err, uint64_t pos,
                                     const char *what);

/* Return "<a>/<b>", which the caller frees. It is never NULL. */
char *metalog_path_join(const char *a, const char *b);
/* Ask btrfs to change the blocks of an empty file in place, so that an overwrite needs no free
 * space. Other file systems refuse the request. */
void metalog_write_in_place(int fd);

#endif /* STREAMIT_LIB_METADATA_LOG_FILE_H */
