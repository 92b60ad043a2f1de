/* recover.c -- completes at startup what `streamit cluster` has prepared on a stopped node.
 *
 * `cluster recover` is for a majority of voters that is lost permanently. The file `recover` holds
 * the id of a new cluster. The node becomes its only voter, and keeps its whole log, including
 * uncommitted entries. One Raft log frame makes this change, so it is atomic.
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
static void put_items(struct quorum_records *records, uint64_t index, uint64_t term,
                      const struct buffer *items, uint32_t count)
{
    struct buffer entry = QUORUM_BUFFER;
    quorum_entry_put(&entry, term, 0, count);
    buffer_put(&entry, items->data, items->len);
    quorum_record_entry(records, index, term, RAFT_COMMAND, entry.data, entry.len);
    quorum_buffer_fini(&entry);
}

/* ---- a lost majority ------------------------------------------------------------------------- */

/* Read the id of the new cluster; "" if the file does not exist. @return STI_OK, STI_E_IO */
static int read_recover(const struct quorum *quorum, char id[STI_CLUSTER_ID_LEN + 1],
                        struct sti_err *err)
{
    char text[STI_CLUSTER_ID_LEN + 2];
    size_t got = 0;
    int fd = openat(quorum->raft_log.dir_fd, recover_file, O_RDONLY | O_CLOEXEC);

    id[0] = '\0';
    if (fd < 0 && errno == ENOENT) {
        return STI_OK;
    }

    int error = fd < 0 ? errno : metalog_read_upto(fd, text, sizeof text, 0, &got);
    if (fd >= 0) {
        (void)close(fd);
    }
    if (error != 0 || got < STI_CLUSTER_ID_LEN) {
        return sti_err_set(err, STI_E_IO, "%s/%s cannot be read: %s",
                           metalog_path_tail(quorum->raft_log.path), recover_file,
                           error != 0 ? strerror(error) : "it is too short");
    }

    memcpy(id, text, STI_CLUSTER_ID_LEN);
    id[STI_CLUSTER_ID_LEN] = '\0';
    return STI_OK;
}

static int become_only_voter(struct quorum *quorum, const char *cluster_id, struct sti_err *err)
{
    struct quorum_stored *stored = &quorum->stored;
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    struct buffer item = QUORUM_BUFFER, identity = QUORUM_BUFFER;
    uint64_t last = stored->count > 0 ? stored->first + stored->count - 1 : stored->snapshot_index;
    uint64_t term = stored->term + 1, raft_id = quorum_new_raft_id(quorum->host);
    bool uncertain;
    struct quorum_identity self = quorum->self;

    self.raft_id = raft_id;
    memcpy(self.cluster_id, cluster_id, sizeof self.cluster_id);
    quorum_identity_put(&identity, &self);
    quorum_item_put(&item, QUORUM_SOLE_MEMBER, 0, identity.data, identity.len);
    quorum_record_vote(&records, term, 0);
    quorum_record_only_voter(&records, last + 1, term, raft_id);
    put_items(&records, last + 2, term, &item, 1);

    int rc = quorum_log_begin(&quorum->raft_log, cluster_id, raft_id, true, &records, stored,
                              &uncertain, err);
    quorum_buffer_fini(&records.bytes);
    quorum_buffer_fini(&item);
    quorum_buffer_fini(&identity);
    return rc;
}

static int recover_majority(struct quorum *quorum, struct sti_err *err)
{
    char id[STI_CLUSTER_ID_LEN + 1];
    int rc = read_recover(quorum, id, err);
    if (rc != STI_OK || id[0] == '\0') {
        return rc;
    }

    char joined[STI_CLUSTER_ID_LEN + 1];
    quorum->host->cluster_id(quorum->host->ctx, joined);

    if (strcmp(id, joined) != 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "`streamit cluster recover` was interrupted: run it again");
    }
    if (quorum->stored.raft_id == 0) {
        return sti_err_set(err, STI_E_PRECONDITION,
                           "%s contains nothing to recover: remove the file %s",
                           metalog_path_tail(quorum->raft_log.path), recover_file);
    }
    if (strcmp(id, quorum->stored.cluster_id) != 0) { /* equal: done before a crash */
        rc = become_only_voter(quorum, id, err);
    }

    if (rc == STI_OK) {
        (void)unlinkat(quorum->raft_log.dir_fd, recover_file, 0);
        sti_log(quorum->host, STI_LOG_WARN, "cluster_recovered",
                "this node is the only voter of a new cluster; let the other nodes join it with "
                "`streamit cluster recover --join`",
                STI_F_STR("cluster_id", id));
    }

    return rc;
}

/* ---- a standalone node ----------------------------------------------------------------------- */

struct import {
    struct quorum *quorum;
    const uint8_t *snapshot; /* the broker's state */
    size_t snapshot_len;
    uint64_t raft_id;
    uint64_t index;                /* index of the last imported command */
    uint64_t next;                 /* index of the next entry */
    struct quorum_records records; /* entries that are not written yet */
};

/* Write the imported snapshot in the format of io.c and fsm.c, with an empty list of members. */
static int fill_snapshot(void *ctx, const struct sti_metadata_sink *sink, struct sti_err *err)
{
    const struct import *im = ctx;
    struct quorum_members none = {0};
    struct buffer head = QUORUM_BUFFER;
    struct quorum_records conf = {.bytes = QUORUM_BUFFER};

    quorum_record_only_voter(&conf, 1, 1, im->raft_id);
    size_t conf_len = conf.bytes.len - QUORUM_ENTRY_HEAD;
    buffer_put64(&head, 1); /* term */
    buffer_put64(&head, 1); /* index of the configuration */
    buffer_put32(&head, (uint32_t)conf_len);
    buffer_put(&head, conf.bytes.data + QUORUM_ENTRY_HEAD, conf_len);
    quorum_state_put(&head, im->index, 1, &none);

    int rc = sink->write(sink->ctx, head.data, head.len, err);
    quorum_buffer_fini(&head);
    quorum_buffer_fini(&conf.bytes);
    if (rc != STI_OK) {
        return rc;
    }

    return sink->write(sink->ctx, im->snapshot, im->snapshot_len, err);
}

static int write_entries(struct import *im, struct sti_err *err)
{
    bool uncertain;
    int rc = quorum_log_write(&im->quorum->raft_log, &im->records, &uncertain, err);
    quorum_buffer_fini(&im->records.bytes);
    im->records.written = 0;
    return rc;
}

static int import_command(void *arg, uint64_t index, const void *command, size_t len,
                          struct sti_err *err)
{
    struct import *im = arg;
    struct buffer item = QUORUM_BUFFER;

    quorum_item_put(&item, QUORUM_COMMAND, 0, command, len);
    put_items(&im->records, im->next++, 1, &item, 1);
    quorum_buffer_fini(&item);
    im->index = index;
    return im->records.bytes.len > QUORUM_GROUP_BYTES ? write_entries(im, err) : STI_OK;
}

/* Import every command after the snapshot. */
static int import_logs(struct import *im, int dir_fd, const char *path,
                       const struct metalog_indexes *logs, struct sti_err *err)
{
    for (size_t i = 0; i < logs->count; i++) {
        /* A file ends where the next one starts, so this one may have nothing new. */
        if (i + 1 < logs->count && logs->items[i + 1] <= im->index) {
            continue;
        }

        struct metalog_log log;
        int rc = metalog_log_open(&log, dir_fd, path, logs->items[i], 0, err);
        if (rc == STI_OK && log.base > im->index) {
            rc = sti_err_set(err, STI_E_DATA_LOSS, "%s: commands are missing before it",
                             metalog_path_tail(log.path));
        }
        if (rc == STI_OK) {
            rc = metalog_log_replay(&log, im->index, import_command, im, err);
        }
        metalog_log_close(&log);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return write_entries(im, err);
}

/* Move the notes of the standalone folder into the folder of this instance.
 * @return 0 or an errno */
static int move_notes(const struct quorum *quorum, int dir_fd)
{
    /* closedir closes the descriptor, and `dir_fd` belongs to the caller. */
    int fd = dup(dir_fd);
    if (fd < 0) {
        return errno;
    }

    int error = 0;
    DIR *dir = fdopendir(fd);
    if (dir == NULL) {
        error = errno;
        (void)close(fd);
        return error;
    }

    while (error == 0) {
        errno = 0;
        const struct dirent *entry = readdir(dir);
        if (entry == NULL) {
            error = errno;
            break;
        }

        bool is_note = strncmp(entry->d_name, "note-", 5) == 0;
        if (is_note &&
            renameat(dir_fd, entry->d_name, quorum->raft_log.dir_fd, entry->d_name) != 0) {
            error = errno;
        }
    }

    (void)closedir(dir);
    return error;
}

static int import(struct quorum *quorum, int dir_fd, const char *path, struct sti_err *err)
{
    struct import im = {.quorum = quorum,
                        .raft_id = quorum_new_raft_id(quorum->host),
                        .next = 2,
                        .records = {.bytes = QUORUM_BUFFER}};
    struct quorum_log *raft_log = &quorum->raft_log;
    struct metalog_listing listing;
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    uint8_t *file = NULL;
    uint64_t len;
    bool uncertain;

    quorum->host->cluster_id(quorum->host->ctx, cluster_id);
    int rc = metalog_folder_clean_and_list(dir_fd, path, &listing, err);
    if (rc == STI_OK && listing.snapshots.count > 0) {
        im.index = listing.snapshots.items[listing.snapshots.count - 1];
        rc = metalog_snapshot_read(dir_fd, path, im.index, &file, &len, err);
    }

    if (rc == STI_OK) {
        quorum_record_vote(&im.records, 1, 0);
        quorum_record_only_voter(&im.records, 1, 1, im.raft_id);
        rc = quorum_log_begin(raft_log, cluster_id, im.raft_id, false, &im.records, &quorum->stored,
                              &uncertain, err);
        quorum_buffer_fini(&im.records.bytes);
        im.records.written = 0;
    }

    if (rc == STI_OK && file != NULL) {
        im.snapshot = file + METALOG_SNAPSHOT_HEADER_LEN;
        im.snapshot_len = (size_t)len - METALOG_SNAPSHOT_HEADER_LEN;
        rc = quorum_log_snapshot(raft_log, 1, 1, fill_snapshot, &im, &uncertain, err);
    }

    if (rc == STI_OK) {
        rc = import_logs(&im, dir_fd, path, &listing.logs, err);
    }

    free(file);
    metalog_listing_fini(&listing);
    return rc;
}

/* Delete the logs and snapshots that an interrupted import has left. */
static int delete_partial_import(struct quorum *quorum, struct sti_err *err)
{
    struct metalog_listing listing;
    char name[32];

    int rc = metalog_folder_clean_and_list(quorum->raft_log.dir_fd, quorum->raft_log.path, &listing,
                                           err);
    for (size_t i = 0; rc == STI_OK && i < listing.logs.count; i++) {
        metalog_log_name(name, listing.logs.items[i]);
        (void)unlinkat(quorum->raft_log.dir_fd, name, 0);
    }

    for (size_t i = 0; rc == STI_OK && i < listing.snapshots.count; i++) {
        metalog_snapshot_name(name, listing.snapshots.items[i]);
        (void)unlinkat(quorum->raft_log.dir_fd, name, 0);
    }

    metalog_listing_fini(&listing);
    return rc;
}

static int reopen(struct quorum *quorum, struct sti_err *err)
{
    quorum_stored_fini(&quorum->stored);
    quorum_log_close(&quorum->raft_log);
    return quorum_open_raft_log(quorum, err);
}

static int import_standalone(struct quorum *quorum, struct sti_err *err)
{
    int dir_fd = openat(quorum->raft_log.dir_fd, standalone,
                        O_RDONLY | O_DIRECTORY | O_CLOEXEC | O_NOFOLLOW);
    if (dir_fd < 0 && errno == ENOENT) {
        return STI_OK;
    }
    if (dir_fd < 0) { /* the node would start empty, and a later import would delete its log */
        return sti_err_set(err, STI_E_IO, "%s/%s cannot be opened: %s",
                           metalog_path_tail(quorum->raft_log.path), standalone, strerror(errno));
    }

    char *path = metalog_path_join(quorum->raft_log.path, standalone);
    int rc = delete_partial_import(quorum, err);
    if (rc == STI_OK) {
        rc = reopen(quorum, err);
    }
    if (rc == STI_OK) {
        rc = import(quorum, dir_fd, path, err);
    }

    if (rc == STI_OK) {
        int error = move_notes(quorum, dir_fd);
        if (error != 0) {
            rc = sti_err_set(err, STI_E_IO, "%s: moving its notes: %s", metalog_path_tail(path),
                             strerror(error));
        }
    }

    if (rc == STI_OK) {
        if (renameat(quorum->raft_log.dir_fd, standalone, quorum->raft_log.dir_fd,
                     "standalone.done") != 0 ||
            fsync(quorum->raft_log.dir_fd) != 0) {
            rc = sti_err_set(err, STI_E_IO, "%s: renaming it: %s", metalog_path_tail(path),
                             strerror(errno));
        }
    }

    (void)close(dir_fd);
    free(path);

    if (rc == STI_OK) {
        rc = reopen(quorum, err);
        sti_log(quorum->host, STI_LOG_INFO, "cluster_from_standalone",
                "the standalone node is now the first voter of a cluster");
    }

    return rc;
}

int quorum_recover(struct quorum *quorum, struct sti_err *err)
{
    int rc = import_standalone(quorum, err);
    if (rc != STI_OK) {
        return rc;
    }
    return recover_majority(quorum, err);
}
