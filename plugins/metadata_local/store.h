/* store.h -- recovers the state from snapshots and logs, and deletes the obsolete files.
 *
 * The snapshot of index N is followed by the log of base N. The previous snapshot and its logs are
 * kept, so that one corrupted snapshot loses nothing. Recovery restores the newest intact snapshot,
 * and replays all later commands. A store belongs to one thread at a time.
 */
#ifndef LOCALMETA_STORE_H
#define LOCALMETA_STORE_H

#include <stdbool.h>
#include <stdint.h>

#include "lib/metadata_log/log.h"
#include "streamit/metadata.h"

/* The result of a recovery, for log events and metrics. */
struct localmeta_recovery {
    uint64_t snapshot_index;    /* the restored snapshot; 0: none */
    uint64_t commands;          /* commands that were replayed after it */
    uint64_t cut_bytes;         /* length of the truncated tail */
    uint32_t snapshots_corrupt; /* corrupted snapshots that were skipped */
    struct sti_err corruption;  /* the error of the newest corrupted snapshot */
};

struct localmeta_store {
    int dir_fd; /* -1: not open */
    char *path; /* of the folder; owned */
    struct metalog_log log;
    const struct sti_metadata_fsm *fsm;
    void *fsm_ctx;
    uint64_t snapshot_index; /* the newest intact snapshot; 0: none */
    uint64_t snapshot_len;   /* the size of its file */
    uint64_t reserve_bytes;
    bool needs_log; /* the folder is new, and has no log yet */
    struct localmeta_recovery recovery;
};

/* Open or create the folder `<data_dir>/<instance>`, and recover the state machine from it. After a
 * failure, the store is closed.
 * @return STI_OK, STI_E_DATA_LOSS (with file and position), STI_E_UNSUPPORTED (format version),
 * STI_E_IN_USE, an I/O status (log.h), an error of fsm->restore or fsm->apply */
[[nodiscard]] int localmeta_store_open(struct localmeta_store *store, const char *data_dir,
                                       const char *instance, uint64_t reserve_bytes,
                                       const struct sti_metadata_fsm *fsm, void *fsm_ctx,
                                       struct sti_err *err);
/* Create the first log of a store that `needs_log`, before the first command. This takes several
 * syncs, and is separate from open so that it does not delay startup. It may be retried.
 * @param uncertain  out: as metalog_log_create
 * @return STI_OK, an I/O status */
[[nodiscard]] int localmeta_store_create_log(struct localmeta_store *store, bool *uncertain,
                                             struct sti_err *err);
/* Store a snapshot, start a new log, and delete obsolete files. After a failure, the current log
 * stays in use.
 * @param uncertain  out: as metalog_log_create
 * @return STI_OK, an I/O status, an error of fsm->snapshot */
[[nodiscard]] int localmeta_store_snapshot(struct localmeta_store *store, bool *uncertain,
                                           struct sti_err *err);
/* Close the store. It may be closed already. */
void localmeta_store_close(struct localmeta_store *store);

#endif /* LOCALMETA_STORE_H */
