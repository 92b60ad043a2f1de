/* store.c -- restores a snapshot, replays the logs, and starts a new log after each snapshot. */
#include "store.h"

#include <inttypes.h>
#include <stdlib.h>
#include <unistd.h>

#include "lib/metadata_log/file.h"
#include "lib/metadata_log/folder.h"
#include "lib/metadata_log/snapshot.h"
#include "streamit/fault.h"

/* Restore the newest intact snapshot, if any. Corrupted ones are skipped and recorded. */
static int store_restore(struct localmeta_store *store, const struct metalog_listing *files,
                         struct sti_err *err)
{
    struct localmeta_recovery *recovery = &store->recovery;
    for (size_t i = files->snapshots.count; i > 0; i--) {
        uint64_t index = files->snapshots.items[i - 1];
        uint8_t *file;
        uint64_t len;

        int rc = metalog_snapshot_read(store->dir_fd, store->path, index, &file, &len, err);
        if (rc == STI_E_DATA_LOSS) {
            if (recovery->snapshots_corrupt++ == 0 && err != NULL) {
                recovery->corruption = *err;
            }
            continue;
        }

        if (rc != STI_OK) {
            return rc;
        }

        rc = store->fsm->restore(store->fsm_ctx, index, file + METALOG_SNAPSHOT_HEADER_LEN,
                                 (size_t)(len - METALOG_SNAPSHOT_HEADER_LEN), err);
        free(file);
        store->snapshot_index = index;
        store->snapshot_len = len;
        recovery->snapshot_index = index;
        return rc;
    }

    return STI_OK;
}

static int replay_apply(void *arg, uint64_t index, const void *command, size_t len,
                        struct sti_err *err)
{
    struct localmeta_store *store = arg;
    int verdict;
    int rc = store->fsm->apply(store->fsm_ctx, index, command, len, &verdict, err);

    store->recovery.commands++;
    if (rc != STI_OK) {
        return sti_err_wrap(err, rc, "%s: command %" PRIu64, metalog_path_tail(store->log.path),
                            index);
    }

    sti_err_clear(err);
    return STI_OK;
}

/* Report that commands are missing. If a corrupted snapshot is the cause, report that instead. */
static int store_gap_error(const struct localmeta_store *store, struct sti_err *err)
{
    if (store->recovery.snapshots_corrupt > 0 && err != NULL) {
        *err = store->recovery.corruption;
        return STI_E_DATA_LOSS;
    }

    return sti_err_set(err, STI_E_DATA_LOSS,
                       "%s: position 0: no log holds the commands behind index %" PRIu64,
                       metalog_path_tail(store->path), store->snapshot_index);
}

/* Replay the logs that follow the snapshot. The last one stays open in store->log. */
static int store_replay(struct localmeta_store *store, const struct metalog_listing *files,
                        struct sti_err *err)
{
    const struct metalog_indexes *logs = &files->logs;
    size_t first = 0;
    while (first + 1 < logs->count && logs->items[first + 1] <= store->snapshot_index) {
        first++;
    }

    if (logs->count == 0 || logs->items[first] > store->snapshot_index) {
        return store_gap_error(store, err);
    }

    for (size_t i = first; i < logs->count; i++) {
        struct metalog_log *log = &store->log;
        int rc = metalog_log_open(log, store->dir_fd, store->path, logs->items[i],
                                  store->reserve_bytes, err);
        if (rc == STI_OK) {
            rc = metalog_log_replay(log, store->snapshot_index, replay_apply, store, err);
        }
        if (rc != STI_OK) {
            return rc;
        }
        if (i + 1 == logs->count) {
            return STI_OK;
        }

        if (log->end_index != logs->items[i + 1]) {
            return sti_err_set(err, STI_E_DATA_LOSS,
                               "%s: position %" PRIu64 ": ends with command %" PRIu64
                               ", the next log follows %" PRIu64,
                               metalog_path_tail(log->path), log->pos, log->end_index,
                               logs->items[i + 1]);
        }
        metalog_log_close(log);
    }

    return STI_OK;
}

/* Create the log that follows index `base`, and close the current one. */
static int store_new_log(struct localmeta_store *store, uint64_t base, bool *uncertain,
                         struct sti_err *err)
{
    struct metalog_log log;
    int rc = metalog_log_create(&log, store->dir_fd, store->path, base, store->reserve_bytes,
                                uncertain, err);

    STI_CRASH_POINT("metadata.log.before_switch");
    if (rc == STI_OK) {
        metalog_log_release_reserve(&store->log);
        metalog_log_close(&store->log);
        store->log = log;
        metalog_log_reserve(&store->log); /* use the space that the old log has just freed */
    }
    return rc;
}

int localmeta_store_create_log(struct localmeta_store *store, bool *uncertain, struct sti_err *err)
{
    *uncertain = false;
    int rc = metalog_folder_sync_parent(store->path, err);
    if (rc != STI_OK) {
        return rc;
    }

    rc = store_new_log(store, 0, uncertain, err);
    store->needs_log = rc != STI_OK;
    return rc;
}

/* Recover the state machine from the listed files, and prepare the log for appends. */
static int store_recover(struct localmeta_store *store, const struct metalog_listing *files,
                         struct sti_err *err)
{
    bool uncertain;
    int rc;

    if (files->logs.count == 0 && files->snapshots.count == 0) {
        store->needs_log = true;
        return STI_OK;
    }

    rc = store_restore(store, files, err);
    STI_CRASH_POINT("metadata.open.after_restore");

    if (rc == STI_OK) {
        rc = store_replay(store, files, err);
    }

    STI_CRASH_POINT("metadata.open.after_replay");
    if (rc != STI_OK) {
        return rc;
    }

    store->recovery.cut_bytes = store->log.cut_bytes;
    if (store->log.end_index < store->snapshot_index) {
        /* The snapshot is complete, but the log before it has lost its tail. */
        return store_new_log(store, store->snapshot_index, &uncertain, err);
    }

    return metalog_log_recover_tail(&store->log, err);
}

int localmeta_store_open(struct localmeta_store *store, const char *data_dir, const char *instance,
                         uint64_t reserve_bytes, const struct sti_metadata_fsm *fsm, void *fsm_ctx,
                         struct sti_err *err)
{
    struct metalog_listing files = {0};
    *store = (struct localmeta_store){.dir_fd = -1,
                                      .log = {.fd = -1},
                                      .fsm = fsm,
                                      .fsm_ctx = fsm_ctx,
                                      .reserve_bytes = reserve_bytes,
                                      .path = metalog_path_join(data_dir, instance)};

    int rc = metalog_folder_open(store->path, &store->dir_fd, err);
    if (rc == STI_OK) {
        rc = metalog_folder_clean_and_list(store->dir_fd, store->path, &files, err);
    }
    if (rc == STI_OK) {
        rc = store_recover(store, &files, err);
    }

    metalog_listing_fini(&files);
    if (rc != STI_OK) {
        localmeta_store_close(store);
    }
    return rc;
}

/* Delete all snapshots but `newest` and `older`, and the logs that `older` covers. A file that
 * cannot be deleted now is deleted after the next snapshot. */
static void store_delete_old(struct localmeta_store *store, uint64_t newest, uint64_t older)
{
    struct metalog_listing files;
    char name[32];

    if (metalog_folder_clean_and_list(store->dir_fd, store->path, &files, NULL) != STI_OK) {
        return;
    }

    for (size_t i = 0; i < files.snapshots.count; i++) {
        uint64_t index = files.snapshots.items[i];
        if (index != newest && index != older) {
            metalog_snapshot_name(name, index);
            (void)unlinkat(store->dir_fd, name, 0);
            STI_CRASH_POINT("metadata.drop.after_snapshot");
        }
    }

    for (size_t i = 0; i + 1 < files.logs.count; i++) {
        if (files.logs.items[i + 1] <= older) {
            metalog_log_name(name, files.logs.items[i]);
            (void)unlinkat(store->dir_fd, name, 0);
            STI_CRASH_POINT("metadata.drop.after_log");
        }
    }

    metalog_listing_fini(&files);
}

int localmeta_store_snapshot(struct localmeta_store *store, bool *uncertain, struct sti_err *err)
{
    uint64_t index = store->log.end_index, older = store->snapshot_index, len;

    *uncertain = false;
    int rc = metalog_snapshot_write(store->dir_fd, store->path, index, store->fsm->snapshot,
                                    store->fsm_ctx, &len, err);
    if (rc != STI_OK) {
        return rc;
    }

    store->snapshot_index = index;
    store->snapshot_len = len;
    STI_CRASH_POINT("metadata.snapshot.before_new_log");

    if (store->log.base < index) {
        rc = store_new_log(store, index, uncertain, err);
    }
    if (rc == STI_OK && older < index) {
        store_delete_old(store, index, older);
    }

    return rc;
}

void localmeta_store_close(struct localmeta_store *store)
{
    metalog_log_close(&store->log);
    if (store->dir_fd >= 0) {
        (void)close(store->dir_fd);
    }

    free(store->path);
    *store = (struct localmeta_store){.dir_fd = -1, .log = {.fd = -1}};
}
