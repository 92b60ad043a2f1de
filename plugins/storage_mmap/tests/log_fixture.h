/* log_fixture.h -- the files of a partition, read, written and copied by a test of storage_mmap.
 *
 * A kill is played by copying the folder while the partition is open, and opening the copy. */
#ifndef LOG_FIXTURE_H
#define LOG_FIXTURE_H

#include "storage_fixture.h"

/* All bytes of a file; the caller frees. */
uint8_t *fixture_slurp(const char *path, size_t *len);
/* Replace a file's bytes. */
void fixture_spill(const char *path, const void *data, size_t len);
/* Path of a segment's file. */
void fixture_segment_path(const struct fixture *fx, const char *topic, int64_t base,
                          const char *suffix, char *out, size_t len);
/* Copy the folder of `from` to another topic's name, as a kill would leave it. */
void fixture_copy_folder(const struct fixture *fx, const char *from, const char *to);
/* Simulate a reboot: store another boot ID in the checkpoint. */
void fixture_other_boot(const struct fixture *fx, const char *topic);
/* Simulate a reboot with a checkpoint that lists no segments and has this `recovery_point`. */
void fixture_reboot(const struct fixture *fx, const char *topic, int64_t recovery_point);

#endif /* LOG_FIXTURE_H */
