/* folder.h -- creates, locks and lists the folder of a metadata instance.
 *
 * Failed system calls yield the status of sti_errno_status, here called "an I/O status":
 * STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY or STI_E_IO.
 */
#ifndef STREAMIT_LIB_METADATA_LOG_FOLDER_H
#define STREAMIT_LIB_METADATA_LOG_FOLDER_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

/* The indexes in the names of the logs, or of the snapshots, in ascending order. */
struct metalog_indexes {
    uint64_t *items; /* owned */
    size_t count, capacity;
};

struct metalog_listing {
    struct metalog_indexes logs, snapshots;
};

/* Open and lock the folder; create it if necessary. After a failure, `*dir_fd` is -1.
 * @return STI_OK, STI_E_IN_USE (another node has locked it), an I/O status */
[[nodiscard]] int metalog_folder_open(const char *path, int *dir_fd, struct sti_err *err);
/* Sync the parent folder, so that `path` survives a power failure. @return STI_OK, an I/O status */
[[nodiscard]] int metalog_folder_sync_parent(const char *path, struct sti_err *err);
/* List the logs and snapshots, and delete the temporary files that a crash has left. Other files
 * are ignored. After a failure, `*out` is empty.
 * @return STI_OK, an I/O status */
[[nodiscard]] int metalog_folder_clean_and_list(int dir_fd, const char *path,
                                                struct metalog_listing *out, struct sti_err *err);
/* Free the arrays of a listing. */
void metalog_listing_fini(struct metalog_listing *listing);

#endif /* STREAMIT_LIB_METADATA_LOG_FOLDER_H */
