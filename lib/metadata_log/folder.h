/* folder.h -- the folder of a metadata instance: made, locked, and which logs and snapshots it has.
 */
#ifndef STREAMIT_LIB_METADATA_LOG_FOLDER_H
#define STREAMIT_LIB_METADATA_LOG_FOLDER_H

#include <stddef.h>
#include <stdint.h>

#include "streamit/status.h"

/* Indexes found in the names of one kind of file, ascending. */
struct mdc_indexes {
    uint64_t *items; /* owned */
    size_t count, capacity;
};

struct mdc_listing {
    struct mdc_indexes logs, snapshots;
};

/* Open the folder, and make it if it is not there.
 * @return STI_OK, STI_E_IN_USE (by another node), STI_E_DISK_FULL, STI_E_IO; *dir_fd is -1 then */
int mdc_folder_open(const char *path, int *dir_fd, struct sti_err *err);
/* Make the name of the folder itself durable.
 * @return STI_OK, STI_E_IO, STI_E_NO_MEMORY */
int mdc_folder_sync_parent(const char *path, struct sti_err *err);
/* Find logs and snapshots, and remove those that a crash left unfinished. Foreign files are left
 * alone. On failure *out is empty.
 * @return STI_OK, STI_E_IO, STI_E_NO_MEMORY */
int mdc_folder_list(int dir_fd, const char *path, struct mdc_listing *out, struct sti_err *err);
void mdc_listing_fini(struct mdc_listing *listing);

#endif /* STREAMIT_LIB_METADATA_LOG_FOLDER_H */
