/* snapshot.h -- one snapshot file: the whole state after a command.
 *
 * A header of 64 bytes and the payload, drawn in streamit/command_log.h.
 *
 * Written aside, synced, renamed, folder synced: under its name a snapshot is whole or damaged,
 * never unfinished. Notes are kept in files of the same kind, with index 0.
 */
#ifndef STREAMIT_LIB_METADATA_LOG_SNAPSHOT_H
#define STREAMIT_LIB_METADATA_LOG_SNAPSHOT_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/command_log.h"
#include "streamit/metadata.h"

enum { MDC_SNAPSHOT_HEADER_LEN = STI_COMMAND_SNAPSHOT_HEAD_LEN };

/* Write the whole state, as the slot `snapshot` of struct sti_metadata_fsm does. */
typedef int mdc_fill_fn(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err);

/* "snapshot-<20 digits>" */
void mdc_snapshot_name(char name[32], uint64_t index);
/* Store the state after `index`, which `fill` writes.
 * @param len  out: bytes of the file
 * @return STI_OK, STI_E_DISK_FULL, STI_E_IO, STI_E_NO_MEMORY, what `fill` returned; on
 * failure nothing is left under the snapshot's name, or what was there before (after a failed sync
 * of the folder: perhaps a whole one) */
int mdc_snapshot_write(int dir_fd, const char *dir_path, uint64_t index, mdc_fill_fn *fill,
                       void *fill_ctx, uint64_t *len, struct sti_err *err);
/* Read and check a snapshot; *file is the whole file and the caller frees it, its payload begins at
 * MDC_SNAPSHOT_HEADER_LEN.
 * @return STI_OK, STI_E_DATA_LOSS (naming file and position), STI_E_UNSUPPORTED (format version),
 * STI_E_IO, STI_E_NO_MEMORY */
int mdc_snapshot_read(int dir_fd, const char *dir_path, uint64_t index, uint8_t **file,
                      uint64_t *len, struct sti_err *err);

/* As the slots of struct sti_metadata; the file is "note-<name>". */
int mdc_note_write(int dir_fd, const char *dir_path, const char *name, const void *data, size_t len,
                   struct sti_err *err);
int mdc_note_read(int dir_fd, const char *dir_path, const char *name, void **data, size_t *len,
                  struct sti_err *err);

#endif /* STREAMIT_LIB_METADATA_LOG_SNAPSHOT_H */
