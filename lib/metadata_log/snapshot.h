/* snapshot.h -- writes and reads snapshot files, which hold the whole state after a command.
 *
 * A file has a header of 64 bytes and a payload (streamit/command_log.h). It is written under a
 * temporary name, synced and renamed, so it is never incomplete under its own name. A note is a
 * small named value of one node, in a file of the same format with index 0.
 *
 * "An I/O status" is STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY or STI_E_IO.
 */
#ifndef STREAMIT_LIB_METADATA_LOG_SNAPSHOT_H
#define STREAMIT_LIB_METADATA_LOG_SNAPSHOT_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/command_log.h"
#include "streamit/metadata.h"

enum { METALOG_SNAPSHOT_HEADER_LEN = STI_COMMAND_SNAPSHOT_HEAD_LEN };

/* Writes the whole state to `sink`, like the slot `snapshot` of struct sti_metadata_fsm. */
typedef int metalog_fill_fn(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err);

/* Write the file name "snapshot-<index in 20 digits>". */
void metalog_snapshot_name(char name[32], uint64_t index);
/* Store the state after command `index`; `fill` writes it. A failure leaves the folder unchanged,
 * unless only the sync of the folder has failed.
 * @param len  out: the size of the file
 * @return STI_OK, an I/O status, an error of `fill` */
[[nodiscard]] int metalog_snapshot_write(int dir_fd, const char *dir_path, uint64_t index,
                                         metalog_fill_fn *fill, void *fill_ctx, uint64_t *len,
                                         struct sti_err *err);
/* Read and check a snapshot.
 * @param file  out: the whole file; the caller frees it. The payload is at
 *              METALOG_SNAPSHOT_HEADER_LEN.
 * @return STI_OK, STI_E_DATA_LOSS (with file and position), STI_E_UNSUPPORTED (format version), an
 * I/O status */
[[nodiscard]] int metalog_snapshot_read(int dir_fd, const char *dir_path, uint64_t index,
                                        uint8_t **file, uint64_t *len, struct sti_err *err);

/* Replace the file "note-<name>" durably. @return STI_OK, an I/O status */
[[nodiscard]] int metalog_note_write(int dir_fd, const char *dir_path, const char *name,
                                     const void *data, size_t len, struct sti_err *err);
/* Read a note. The caller frees `*data`. @return STI_E_NOT_FOUND, or as metalog_snapshot_read */
[[nodiscard]] int metalog_note_read(int dir_fd, const char *dir_path, const char *name, void **data,
                                    size_t *len, struct sti_err *err);

#endif /* STREAMIT_LIB_METADATA_LOG_SNAPSHOT_H */
