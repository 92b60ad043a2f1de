/* raft_log.c -- writes and replays the records of the Raft log, and manages its files. */
#include "raft_log.h"

#include <inttypes.h>
#include <raft.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "lib/base/encoding.h"
#include "lib/metadata_log/file.h"
#include "lib/metadata_log/folder.h"
#include "streamit/fault.h"
#include "streamit/minmax.h"

enum record_kind { RECORD_MEMBER = 1, RECORD_VOTE = 2, RECORD_ENTRY = 3, RECORD_RESET = 4 };

enum { RECORD_OVERHEAD = 18 }; /* bytes of an entry record before its payload */

/* ---- records -------------------------------------------------------------------------------- */

static void record_member(struct quorum_records *records, const char *cluster_id, uint64_t raft_id)
{
    buffer_put32(&records->bytes, 1 + STI_CLUSTER_ID_LEN + 8);
    buffer_put8(&records->bytes, RECORD_MEMBER);
    buffer_put(&records->bytes, cluster_id, STI_CLUSTER_ID_LEN);
    buffer_put64(&records->bytes, raft_id);
}

void quorum_record_vote(struct quorum_records *records, uint64_t term, uint64_t vote)
{
    buffer_put32(&records->bytes, 1 + 8 + 8);
    buffer_put8(&records->bytes, RECORD_VOTE);
    buffer_put64(&records->bytes, term);
    buffer_put64(&records->bytes, vote);
}

void quorum_record_entry(struct quorum_records *records, uint64_t index, uint64_t term, int type,
                         const void *data, size_t len)
{
    buffer_put32(&records->bytes, (uint32_t)(RECORD_OVERHEAD + len));
    buffer_put8(&records->bytes, RECORD_ENTRY);
    buffer_put8(&records->bytes, (uint8_t)type);
    buffer_put64(&records->bytes, index);
    buffer_put64(&records->bytes, term);
    buffer_put(&records->bytes, data, len);
}

void quorum_record_only_voter(struct quorum_records *records, uint64_t index, uint64_t term,
                              uint64_t raft_id)
{
    struct raft_configuration conf;
    struct raft_buffer buf = {0};
    char address[24];

    (void)snprintf(address, sizeof address, "%" PRIu64, raft_id);
    raft_configuration_init(&conf);

    if (raft_configuration_add(&conf, raft_id, address, RAFT_VOTER) != 0 ||
        raft_configuration_encode(&conf, &buf) != 0) {
        xalloc_fail();
    }

    quorum_record_entry(records, index, term, RAFT_CHANGE, buf.base, buf.len);
    raft_free(buf.base);
    raft_configuration_close(&conf);
}

static void record_reset(struct quorum_records *records, uint64_t next)
{
    buffer_put32(&records->bytes, 1 + 8);
    buffer_put8(&records->bytes, RECORD_RESET);
    buffer_put64(&records->bytes, next);
}

/* ---- the stored state ------------------------------------------------------------------------ */

void quorum_stored_fini(struct quorum_stored *stored)
{
    raft_free(stored->entries);
    quorum_buffer_fini(&stored->bytes);
    free(stored->snapshot);
    *stored = (struct quorum_stored){.bytes = QUORUM_BUFFER};
}

/* Add an entry record to `stored`. @return NULL, or a description of the error */
static const char *load_entry(struct quorum_stored *stored, struct cursor *in)
{
    int type = cursor_get8(in);
    uint64_t index = cursor_get64(in), term = cursor_get64(in);
    if (in->failed || index == 0 || term == 0) {
        return "a record of an entry is malformed";
    }

    if (stored->count == 0 || index < stored->first) {
        stored->first = index;
        stored->count = 0;
        stored->bytes.len = 0;
    } else if (index > stored->first + stored->count) {
        return "entries are missing before it";
    }

    stored->count = (size_t)(index - stored->first);
    if (stored->count == stored->capacity) {
        stored->capacity = 2 * stored->capacity + 64;
        struct quorum_stored_entry *entries =
            raft_realloc(stored->entries, stored->capacity * sizeof *stored->entries);
        if (entries == NULL) {
            return "there is no memory for its entries";
        }
        stored->entries = entries;
    }

    stored->entries[stored->count++] = (struct quorum_stored_entry){
        .term = term, .at = stored->bytes.len, .len = in->left, .type = type};
    buffer_put(&stored->bytes, in->at, in->left);
    return NULL;
}

/* Apply a record to `stored`. @return NULL, or a description of the error */
static const char *load_record(struct quorum_stored *stored, const uint8_t *record, size_t len)
{
    struct cursor in = cursor_of_bytes(record, len);
    switch (cursor_get8(&in)) {
    case RECORD_MEMBER:
        (void)cursor_copy(&in, stored->cluster_id, STI_CLUSTER_ID_LEN);
        stored->raft_id = cursor_get64(&in);
        break;
    case RECORD_VOTE:
        stored->term = cursor_get64(&in);
        stored->vote = cursor_get64(&in);
        break;
    case RECORD_ENTRY:
        return load_entry(stored, &in);
    case RECORD_RESET:
        (void)cursor_get64(&in);
        stored->count = 0;
        stored->bytes.len = 0;
        break;
    default:
        return "a record of an unknown kind, perhaps of a newer version";
    }

    return in.failed ? "a record is malformed" : NULL;
}

/* Remember the membership and vote for the next file, and the highest entry index of this file. */
static void track_record(struct quorum_log *raft_log, const uint8_t *record, size_t len)
{
    if (record[0] == RECORD_MEMBER || record[0] == RECORD_VOTE) {
        (void)load_record(&raft_log->head, record, len);
    } else if (record[0] == RECORD_ENTRY) {

        struct quorum_log_file *file = &raft_log->files[raft_log->file_count - 1];
        uint64_t index = load_be64(record + 2);
        file->last = MAX(file->last, index);
    }
}

/* ---- writing -------------------------------------------------------------------------------- */

static int write_all(struct quorum_log *raft_log, struct quorum_records *records, bool *uncertain,
                     struct sti_err *err)
{
    struct metalog_command commands[METALOG_GROUP_COUNT_MAX];

    while (records->written < records->bytes.len) {
        struct cursor in = cursor_of_bytes(records->bytes.data + records->written,
                                           records->bytes.len - records->written);
        size_t count = 0, bytes = 0, taken = 0;
        while (in.left > 0 && count < METALOG_GROUP_COUNT_MAX) {
            size_t len = cursor_get32(&in);
            if (count > 0 && bytes + len > METALOG_GROUP_BYTES_MAX) {
                break;
            }

            commands[count++] =
                (struct metalog_command){.data = cursor_get_bytes(&in, len), .len = len};
            bytes += len;
            taken += 4 + len;
        }

        int rc = metalog_log_append(&raft_log->log, commands, count, uncertain, err);
        if (rc != STI_OK) {
            return rc;
        }

        for (size_t i = 0; i < count; i++) {
            track_record(raft_log, commands[i].data, commands[i].len);
        }

        STI_ASSERT(records->written + taken <= records->bytes.len);
        records->written += taken;
    }

    return STI_OK;
}

int quorum_log_write(struct quorum_log *raft_log, struct quorum_records *records, bool *uncertain,
                     struct sti_err *err)
{
    *uncertain = false;

    /* Each file starts with the membership and the vote, so that older files can be deleted. */
    bool is_empty_file = raft_log->log.end_index == raft_log->log.base;
    if (is_empty_file && raft_log->head.raft_id != 0) {
        struct quorum_records head = {.bytes = QUORUM_BUFFER};
        record_member(&head, raft_log->head.cluster_id, raft_log->head.raft_id);
        quorum_record_vote(&head, raft_log->head.term, raft_log->head.vote);

        int rc = write_all(raft_log, &head, uncertain, err);
        quorum_buffer_fini(&head.bytes);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return write_all(raft_log, records, uncertain, err);
}

static void files_add(struct quorum_log *raft_log, uint64_t base)
{
    if (raft_log->file_count == raft_log->file_capacity) {
        size_t capacity = 2 * raft_log->file_capacity + 8;
        raft_log->files = xrealloc(raft_log->files, capacity * sizeof *raft_log->files);
        raft_log->file_capacity = capacity;
    }

    raft_log->files[raft_log->file_count++] = (struct quorum_log_file){.base = base};
}

/* Write a record that discards all entries. @param next  the index of the next entry */
static int reset(struct quorum_log *raft_log, uint64_t next, bool *uncertain, struct sti_err *err)
{
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    record_reset(&records, next);
    int rc = quorum_log_write(raft_log, &records, uncertain, err);
    quorum_buffer_fini(&records.bytes);
    return rc;
}

/* Start a new log file, unless the current one is empty. Write the membership and vote into it. */
static int roll(struct quorum_log *raft_log, bool *uncertain, struct sti_err *err)
{
    struct quorum_records none = {.bytes = QUORUM_BUFFER};
    struct metalog_log log;
    uint64_t base = raft_log->log.end_index;
    if (base > raft_log->log.base) {
        int rc = metalog_log_create(&log, raft_log->dir_fd, raft_log->path, base,
                                    raft_log->reserve_bytes, uncertain, err);
        if (rc != STI_OK) {
            return rc;
        }
        files_add(raft_log, base);

        STI_CRASH_POINT("metadata.roll.after_create");
        metalog_log_release_reserve(&raft_log->log);
        metalog_log_close(&raft_log->log);
        raft_log->log = log;
    }

    return quorum_log_write(raft_log, &none, uncertain, err);
}

int quorum_log_begin(struct quorum_log *raft_log, const char *cluster_id, uint64_t raft_id,
                     bool keep_entries, struct quorum_records *records,
                     struct quorum_stored *stored, bool *uncertain, struct sti_err *err)
{
    struct quorum_records all = {.bytes = QUORUM_BUFFER};
    int rc = STI_OK;

    *uncertain = false;
    if (raft_log->log.fd < 0) {
        rc = metalog_folder_sync_parent(raft_log->path, err);
        if (rc == STI_OK) {
            rc = metalog_log_create(&raft_log->log, raft_log->dir_fd, raft_log->path, 0,
                                    raft_log->reserve_bytes, uncertain, err);
        }
        if (rc == STI_OK) {
            files_add(raft_log, 0);
        }
    }

    if (rc != STI_OK) {
        return rc;
    }

    record_member(&all, cluster_id, raft_id);
    if (!keep_entries) {
        record_reset(&all, 1); /* an earlier attempt may have left entries */
        quorum_stored_fini(stored);
    }

    buffer_put(&all.bytes, records->bytes.data, records->bytes.len);
    rc = quorum_log_write(raft_log, &all, uncertain, err);

    for (struct cursor in = cursor_of_bytes(all.bytes.data, all.bytes.len); in.left > 0;) {
        size_t len = cursor_get32(&in);
        (void)load_record(stored, cursor_get_bytes(&in, len), len);
    }

    quorum_buffer_fini(&all.bytes);
    return rc;
}

/* ---- snapshots ------------------------------------------------------------------------------ */

/* Delete older snapshots, and the logs before entry `keep`. The next call retries any failure. */
static void delete_old_files(struct quorum_log *raft_log, uint64_t snapshot_index, uint64_t keep)
{
    struct metalog_listing listing;
    char name[32];
    size_t deleted = 0;

    if (metalog_folder_clean_and_list(raft_log->dir_fd, raft_log->path, &listing, NULL) == STI_OK) {
        for (size_t i = 0; i < listing.snapshots.count; i++) {
            if (listing.snapshots.items[i] < snapshot_index) {
                metalog_snapshot_name(name, listing.snapshots.items[i]);
                (void)unlinkat(raft_log->dir_fd, name, 0);
            }
        }
        metalog_listing_fini(&listing);
    }

    while (deleted + 1 < raft_log->file_count &&
           (keep == 0 || raft_log->files[deleted].last < keep)) {
        metalog_log_name(name, raft_log->files[deleted].base);
        if (unlinkat(raft_log->dir_fd, name, 0) != 0) {
            break;
        }
        deleted++;
    }

    raft_log->file_count -= deleted;
    memmove(raft_log->files, raft_log->files + deleted,
            raft_log->file_count * sizeof *raft_log->files);
}

int quorum_log_snapshot(struct quorum_log *raft_log, uint64_t index, uint64_t keep,
                        metalog_fill_fn *fill, void *fill_ctx, bool *uncertain, struct sti_err *err)
{
    *uncertain = false;
    int rc = metalog_snapshot_write(raft_log->dir_fd, raft_log->path, index, fill, fill_ctx,
                                    &raft_log->snapshot_len, err);
    STI_CRASH_POINT("metadata.roll.before_new_log");

    if (rc == STI_OK) {
        rc = roll(raft_log, uncertain, err);
    }
    if (rc == STI_OK && keep == 0) {
        rc = reset(raft_log, index + 1, uncertain, err);
    }
    if (rc == STI_OK) {
        delete_old_files(raft_log, index, keep);
    }

    return rc;
}

int quorum_log_read_snapshot(const struct quorum_log *raft_log, uint64_t *index, uint8_t **file,
                             uint64_t *len, struct sti_err *err)
{
    struct metalog_listing listing;

    *index = 0;
    *file = NULL;
    *len = 0;

    int rc = metalog_folder_clean_and_list(raft_log->dir_fd, raft_log->path, &listing, err);
    if (rc == STI_OK && listing.snapshots.count > 0) {
        *index = listing.snapshots.items[listing.snapshots.count - 1];
        rc = metalog_snapshot_read(raft_log->dir_fd, raft_log->path, *index, file, len, err);
    }

    metalog_listing_fini(&listing);
    return rc;
}

/* ---- opening -------------------------------------------------------------------------------- */

struct replay {
    struct quorum_log *raft_log;
    struct quorum_stored *stored;
};

static int replay_record(void *arg, uint64_t index, const void *record, size_t len,
                         struct sti_err *err)
{
    struct replay *replay = arg;
    const char *problem = len == 0 ? "a record is empty" : load_record(replay->stored, record, len);
    if (problem != NULL) {
        return sti_err_set(err, STI_E_DATA_LOSS, "%s: record %" PRIu64 ": %s",
                           metalog_path_tail(replay->raft_log->log.path), index, problem);
    }

    track_record(replay->raft_log, record, len);
    return STI_OK;
}

static int replay_files(struct quorum_log *raft_log, const struct metalog_indexes *logs,
                        struct quorum_stored *stored, struct sti_err *err)
{
    struct replay replay = {.raft_log = raft_log, .stored = stored};
    for (size_t i = 0; i < logs->count; i++) {
        struct metalog_log *log = &raft_log->log;
        int rc = STI_OK;
        if (i > 0 && log->end_index != logs->items[i]) {
            rc =
                sti_err_set(err, STI_E_DATA_LOSS,
                            "%s: position %" PRIu64 ": ends with record %" PRIu64
                            ", the next file follows %" PRIu64,
                            metalog_path_tail(log->path), log->pos, log->end_index, logs->items[i]);
        }

        metalog_log_close(log);
        if (rc == STI_OK) {
            files_add(raft_log, logs->items[i]);
            rc = metalog_log_open(log, raft_log->dir_fd, raft_log->path, logs->items[i],
                                  raft_log->reserve_bytes, err);
        }
        if (rc == STI_OK) {
            rc = metalog_log_replay(log, 0, replay_record, &replay, err);
        }

        if (rc != STI_OK) {
            return rc;
        }
    }

    return logs->count == 0 ? STI_OK : metalog_log_recover_tail(&raft_log->log, err);
}

/* Check that the entries continue the snapshot. Drop them if the snapshot has replaced them, which
 * happens after a crash between storing a leader's snapshot and resetting the log.
 * @param dropped  out: entries were dropped, and the caller must record that */
static int reconcile_with_snapshot(const struct quorum_log *raft_log, struct quorum_stored *stored,
                                   bool *dropped, struct sti_err *err)
{
    uint64_t at = stored->snapshot_index;
    uint64_t first = stored->first;
    uint64_t last = first + stored->count - 1;

    *dropped = false;
    if (stored->count > 0 && first > at + 1) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%s: entries %" PRIu64 " to %" PRIu64 " are missing",
                           metalog_path_tail(raft_log->path), at + 1, first - 1);
    }

    if (at == 0 || stored->count == 0) {
        return STI_OK;
    }

    /* Raft's rule: a log survives a snapshot only if both agree on the snapshot's last entry. */
    bool is_replaced =
        last < at || (first <= at && stored->entries[at - first].term != stored->snapshot_term);
    if (is_replaced) {
        stored->count = 0;
        *dropped = true;
    }
    return STI_OK;
}

static int recover(struct quorum_log *raft_log, const struct metalog_indexes *logs,
                   struct quorum_stored *stored, struct sti_err *err)
{
    struct quorum_records none = {.bytes = QUORUM_BUFFER};
    bool dropped = false, uncertain;

    int rc = quorum_log_read_snapshot(raft_log, &stored->snapshot_index, &stored->snapshot,
                                      &stored->snapshot_len, err);
    if (rc == STI_OK && stored->snapshot != NULL) {
        struct cursor in =
            cursor_of_bytes(stored->snapshot + METALOG_SNAPSHOT_HEADER_LEN,
                            (size_t)stored->snapshot_len - METALOG_SNAPSHOT_HEADER_LEN);
        stored->snapshot_term = cursor_get64(&in);
        raft_log->snapshot_len = stored->snapshot_len;
    }

    if (rc == STI_OK) {
        rc = replay_files(raft_log, logs, stored, err);
    }
    if (rc == STI_OK && stored->raft_id == 0 && stored->snapshot != NULL) {
        rc = sti_err_set(err, STI_E_DATA_LOSS, "%s: there is a snapshot, but no log",
                         metalog_path_tail(raft_log->path));
    }
    if (rc == STI_OK) {
        rc = reconcile_with_snapshot(raft_log, stored, &dropped, err);
    }

    if (rc != STI_OK || stored->raft_id == 0) {
        return rc;
    }

    /* If a crash has left the last file empty, either write restores its membership and vote. */
    if (dropped) {
        return reset(raft_log, stored->snapshot_index + 1, &uncertain, err);
    }
    return quorum_log_write(raft_log, &none, &uncertain, err);
}

int quorum_log_open(struct quorum_log *raft_log, const char *data_dir, const char *instance,
                    uint64_t reserve_bytes, struct quorum_stored *stored, struct sti_err *err)
{
    struct metalog_listing listing = {0};

    *stored = (struct quorum_stored){.bytes = QUORUM_BUFFER};
    *raft_log = (struct quorum_log){.dir_fd = -1,
                                    .log = {.fd = -1},
                                    .reserve_bytes = reserve_bytes,
                                    .path = metalog_path_join(data_dir, instance)};

    int rc = metalog_folder_open(raft_log->path, &raft_log->dir_fd, err);
    if (rc == STI_OK) {
        rc = metalog_folder_clean_and_list(raft_log->dir_fd, raft_log->path, &listing, err);
    }
    if (rc == STI_OK) {
        rc = recover(raft_log, &listing.logs, stored, err);
    }

    metalog_listing_fini(&listing);
    if (rc != STI_OK) {
        quorum_stored_fini(stored);
        quorum_log_close(raft_log);
    }

    return rc;
}

void quorum_log_close(struct quorum_log *raft_log)
{
    metalog_log_close(&raft_log->log);
    if (raft_log->dir_fd >= 0) {
        (void)close(raft_log->dir_fd);
    }

    free(raft_log->path);
    free(raft_log->files);
    quorum_stored_fini(&raft_log->head);
    *raft_log = (struct quorum_log){.dir_fd = -1, .log = {.fd = -1}};
}
