/* recover.c -- completes at startup what `streamit cluster` has prepared on a stopped node.
 *
 * `cluster recover` is for a majority of voters that is lost permanently. The file `recover` holds
 * the id of a new cluster. The node becomes its only voter, and keeps its whole log, including
 * uncommitted entries. One journal frame makes this change, so it is atomic.
 *
 * `cluster init` makes a standalone node the first voter of a cluster. It moves the folder of
 * metadata_local to `standalone`. Startup imports the snapshot and the commands, and then renames
 * the folder to `standalone.done`. An interrupted import starts again from the beginning.
 */
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "internal.h"
#include "lib/metadata_log/file.h"
#include "lib/metadata_log/folder.h"

static const char recover_file[] = "recover", standalone[] = "standalone";

/* Add the record of an entry that holds `count` encoded items. */
static void put_items(struct mra_records *records, uint64_t index, uint64_t term,
                      const struct buffer *items, uint32_t count)
{
    struct buffer entry = MRA_BUFFER;
    mra_entry_put(&entry, term, 0, count);
    buffer_put(&entry, items->data, items->len);
    mra_record_entry(records, index, term, RAFT_COMMAND, entry.data, entry.len);
    mra_buffer_fini(&entry);
}

/* ---- a lost majority ------------------------------------------------------------------------- */

/* Read the id of the new cluster; "" if the file does not exist. @return STI_OK, STI_E_IO */
static int read_recover(const struct mra *mra, char id[STI_CLUSTER_ID_LEN + 1], struct sti_err *err)
{
    char text[STI_CLUSTER_ID_LEN + 2];
    size_t got = 0;
    int fd = openat(mra->journal.dir_fd, recover_file, O_RDONLY | O_CLOEXEC);
    id[0] = '\0';
    if (fd < 0 && errno == ENOENT) {
        return STI_OK;
    }
    int error = fd < 0 ? errno : mdc_read_upto(fd, text, sizeof text, 0, &got);
    if (fd >= 0) {
        (void)close(fd);
    }
    if (error != 0 || got < STI_CLUSTER_ID_LEN) {
        return sti_err_set(err, STI_E_IO, "%s/%s cannot be read: %s",
                           mdc_path_tail(mra->journal.path), recover_file,
                           error != 0 ? strerror(error) : "it is too short");
    }
    memcpy(id, text, STI_CLUSTER_ID_LEN);
    id[STI_CLUSTER_ID_LEN] = '\0';
    return STI_OK;
}

static int become_only_voter(struct mra *mra, const char *cluster_id, struct sti_err *err)
{
    struct mra_stored *stored = &mra->stored;
    struct mra_records records = {.bytes = MRA_BUFFER};
    struct buffer item = MRA_BUFFER, identity = MRA_BUFFER;
    uint64_t last = stored->count > 0 ? stored->first + stored->count - 1 : stored->snapshot_index;
    uint64_t term = stored->term + 1, raft_id = mra_new_raft_id(mra->host);
    bool uncertain;
    struct mra_identity self = mra->self;
    self.raft_id = raft_id;
    memcpy(self.cluster_id, cluster_id, sizeof self.cluster_id);
    mra_identity_put(&identity, &self);
    mra_item_put(&item, MRA_SOLE_MEMBER, 0, identity.data, identity.len);
    mra_record_vote(&records, term, 0);
    mra_record_only_voter(&records, last + 1, term, raft_id);
    put_items(&records, last + 2, term, &item, 1);
    int rc = mra_journal_begin(&mra->journal, cluster_id, raft_id, true, &records, stored,
                               &uncertain, err);
    mra_buffer_fini(&records.bytes);
    mra_buffer_fini(&item);
    mra_buffer_fini(&identity);
    return rc;
}

static int recover_majority(struct mra *mra, struct sti_err *err)
{
    char id[STI_CLUSTER_ID_LEN + 1];
    int rc = read_recover(mra, id, err);
    if (rc != STI_OK || id[0] == '\0') {
        return rc;
    }
    char joined[STI_CLUSTER_ID_LEN + 1];
    mra->host->cluster_id(mra->host->ctx, joined);
    if (strcmp(id, joined) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "`streamit cluster recover` was interrupted: run it again");
    }
    if (mra->stored.raft_id == 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%s contains nothing to recover: remove the file %s",
                           mdc_path_tail(mra->journal.path), recover_file);
    }
    if (strcmp(id, mra->stored.cluster_id) != 0) { /* equal: done before a crash */
        rc = become_only_voter(mra, id, err);
    }
    if (rc == STI_OK) {
        (void)unlinkat(mra->journal.dir_fd, recover_file, 0);
        sti_log(mra->host, STI_LOG_WARN, "cluster_recovered",
                "this node is the only voter of a new cluster; let the other nodes join it with "
                "`streamit cluster recover --join`",
                STI_F_STR("cluster_id", id));
    }
    return rc;
}

/* ---- a standalone node ----------------------------------------------------------------------- */

struct import {
    struct mra *mra;
    const uint8_t *snapshot; /* the broker's state */
    size_t snapshot_len;
    uint64_t raft_id;
    uint64_t index;             /* index of the last imported command */
    uint64_t next;              /* index of the next entry */
    struct mra_records records; /* entries that are not written yet */
};

/* Write the imported snapshot in the format of io.c and fsm.c, with an empty list of members. */
static int fill_snapshot(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    const struct import *im = ctx;
    struct mra_members none = {0};
    struct buffer head = MRA_BUFFER;
    struct mra_records conf = {.bytes = MRA_BUFFER};
    mra_record_only_voter(&conf, 1, 1, im->raft_id);
    size_t conf_len = conf.bytes.len - MRA_ENTRY_HEAD;
    buffer_put64(&head, 1); /* term */
    buffer_put64(&head, 1); /* index of the configuration */
    buffer_put32(&head, (uint32_t)conf_len);
    buffer_put(&head, conf.bytes.data + MRA_ENTRY_HEAD, conf_len);
    mra_state_put(&head, im->index, 1, &none);
    int rc = sink->write(sink->ctx, head.data, head.len, err);
    mra_buffer_fini(&head);
    mra_buffer_fini(&conf.bytes);
    return rc == STI_OK ? sink->write(sink->ctx, im->snapshot, im->snapshot_len, err) : rc;
}

static int write_entries(struct import *im, struct sti_err *err)
{
    bool uncertain;
    int rc = mra_journal_write(&im->mra->journal, &im->records, &uncertain, err);
    mra_buffer_fini(&im->records.bytes);
    im->records.written = 0;
    return rc;
}

static int import_command(void *arg, uint64_t index, const void *command, size_t len,
                          struct sti_err *err)
{
    struct import *im = arg;
    struct buffer item = MRA_BUFFER;
    mra_item_put(&item, MRA_COMMAND, 0, command, len);
    put_items(&im->records, im->next++, 1, &item, 1);
    mra_buffer_fini(&item);
    im->index = index;
    return im->records.bytes.len > MRA_GROUP_BYTES ? write_entries(im, err) : STI_OK;
}

/* Import every command after the snapshot. */
static int import_logs(struct import *im, int dir_fd, const char *path,
                       const struct mdc_indexes *logs, struct sti_err *err)
{
    int rc = STI_OK;
    for (size_t i = 0; i < logs->count && rc == STI_OK; i++) {
        struct mdc_log log;
        if (i + 1 < logs->count && logs->items[i + 1] <= im->index) {
            continue;
        }
        rc = mdc_log_open(&log, dir_fd, path, logs->items[i], 0, err);
        if (rc == STI_OK && log.base > im->index) {
            rc = sti_err_set(err, STI_E_DATA_LOSS, "%s: commands are missing before it",
                             mdc_path_tail(log.path));
        }
        if (rc == STI_OK) {
            rc = mdc_log_replay(&log, im->index, import_command, im, err);
        }
        mdc_log_close(&log);
    }
    return rc == STI_OK ? write_entries(im, err) : rc;
}

/* Move the notes of the standalone folder into the folder of this instance. */
static void move_notes(const struct mra *mra, int dir_fd)
{
    int fd = dup(dir_fd);
    DIR *dir = fd < 0 ? NULL : fdopendir(fd);
    for (const struct dirent *entry; dir != NULL && (entry = readdir(dir)) != NULL;) {
        if (strncmp(entry->d_name, "note-", 5) == 0) {
            (void)renameat(dir_fd, entry->d_name, mra->journal.dir_fd, entry->d_name);
        }
    }
    if (dir != NULL) {
        (void)closedir(dir);
    }
}

static int import(struct mra *mra, int dir_fd, const char *path, struct sti_err *err)
{
    struct import im = {.mra = mra,
                        .raft_id = mra_new_raft_id(mra->host),
                        .next = 2,
                        .records = {.bytes = MRA_BUFFER}};
    struct mra_journal *journal = &mra->journal;
    struct mdc_listing listing;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    uint8_t *file = NULL;
    uint64_t len;
    bool uncertain;
    mra->host->cluster_id(mra->host->ctx, cluster_id);
    int rc = mdc_folder_list(dir_fd, path, &listing, err);
    if (rc == STI_OK && listing.snapshots.count > 0) {
        im.index = listing.snapshots.items[listing.snapshots.count - 1];
        rc = mdc_snapshot_read(dir_fd, path, im.index, &file, &len, err);
    }
    if (rc == STI_OK) {
        mra_record_vote(&im.records, 1, 0);
        mra_record_only_voter(&im.records, 1, 1, im.raft_id);
        rc = mra_journal_begin(journal, cluster_id, im.raft_id, false, &im.records, &mra->stored,
                               &uncertain, err);
        mra_buffer_fini(&im.records.bytes);
        im.records.written = 0;
    }
    if (rc == STI_OK && file != NULL) {
        im.snapshot = file + MDC_SNAPSHOT_HEADER_LEN;
        im.snapshot_len = (size_t)len - MDC_SNAPSHOT_HEADER_LEN;
        rc = mra_journal_snapshot(journal, 1, 1, fill_snapshot, &im, &uncertain, err);
    }
    if (rc == STI_OK) {
        rc = import_logs(&im, dir_fd, path, &listing.logs, err);
    }
    free(file);
    mdc_listing_fini(&listing);
    return rc;
}

/* Delete the logs and snapshots that an interrupted import has left. */
static int delete_partial_import(struct mra *mra, struct sti_err *err)
{
    struct mdc_listing listing;
    char name[32];
    int rc = mdc_folder_list(mra->journal.dir_fd, mra->journal.path, &listing, err);
    for (size_t i = 0; rc == STI_OK && i < listing.logs.count; i++) {
        mdc_log_name(name, listing.logs.items[i]);
        (void)unlinkat(mra->journal.dir_fd, name, 0);
    }
    for (size_t i = 0; rc == STI_OK && i < listing.snapshots.count; i++) {
        mdc_snapshot_name(name, listing.snapshots.items[i]);
        (void)unlinkat(mra->journal.dir_fd, name, 0);
    }
    mdc_listing_fini(&listing);
    return rc;
}

static int reopen(struct mra *mra, struct sti_err *err)
{
    mra_stored_fini(&mra->stored);
    mra_journal_close(&mra->journal);
    return mra_open_journal(mra, err);
}

static int import_standalone(struct mra *mra, struct sti_err *err)
{
    int dir_fd =
        openat(mra->journal.dir_fd, standalone, O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    if (dir_fd < 0) {
        return STI_OK;
    }
    char *path = mdc_path_join(mra->journal.path, standalone);
    int rc = path == NULL ? STI_E_NO_MEMORY : delete_partial_import(mra, err);
    if (rc == STI_OK) {
        rc = reopen(mra, err);
    }
    if (rc == STI_OK) {
        rc = import(mra, dir_fd, path, err);
    }
    if (rc == STI_OK) {
        move_notes(mra, dir_fd);
        if (renameat(mra->journal.dir_fd, standalone, mra->journal.dir_fd, "standalone.done") !=
                0 ||
            fsync(mra->journal.dir_fd) != 0) {
            rc = sti_err_set(err, STI_E_IO, "%s: renaming it: %s", mdc_path_tail(path),
                             strerror(errno));
        }
    }
    (void)close(dir_fd);
    free(path);
    if (rc == STI_OK) {
        rc = reopen(mra, err);
        sti_log(mra->host, STI_LOG_INFO, "cluster_from_standalone",
                "the standalone node is now the first voter of a cluster");
    }
    return rc;
}

int mra_recover(struct mra *mra, struct sti_err *err)
{
    int rc = import_standalone(mra, err);
    return rc == STI_OK ? recover_majority(mra, err) : rc;
}
