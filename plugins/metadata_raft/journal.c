/* journal.c -- writes and replays the records of the journal, and manages its files. */
#include "journal.h"

#include <inttypes.h>
#include <raft.h>
#include <stdlib.h>
#include <string.h>
#include <sys/param.h>
#include <unistd.h>

#include "lib/base/encoding.h"
#include "lib/metadata_log/file.h"
#include "lib/metadata_log/folder.h"
#include "streamit/fault.h"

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
        abort(); /* out of memory */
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
static void track_record(struct quorum_journal *journal, const uint8_t *record, size_t len)
{
    if (record[0] == RECORD_MEMBER || record[0] == RECORD_VOTE) {
        (void)load_record(&journal->head, record, len);
    } else if (record[0] == RECORD_ENTRY) {

        struct quorum_log_file *file = &journal->files[journal->file_count - 1];
        uint64_t index = load_be64(record + 2);
        file->last = MAX(file->last, index);
    }
}

/* ---- writing -------------------------------------------------------------------------------- */

static int write_all(struct quorum_journal *journal, struct quorum_records *records,
                     bool *uncertain, struct sti_err *err)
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
        int rc = metalog_log_append(&journal->log, commands, count, uncertain, err);
        if (rc != STI_OK) {
            return rc;
        }
        for (size_t i = 0; i < count; i++) {
            track_record(journal, commands[i].data, commands[i].len);
        }
        STI_ASSERT(records->written + taken <= records->bytes.len);
        records->written += taken;
    }
    return STI_OK;
}

int quorum_journal_write(struct quorum_journal *journal, struct quorum_records *records,
                         bool *uncertain, struct sti_err *err)
{
    int rc = STI_OK;
    *uncertain = false;
    if (journal->log.end_index == journal->log.base && journal->head.raft_id != 0) {
        struct quorum_records head = {.bytes = QUORUM_BUFFER};
        record_member(&head, journal->head.cluster_id, journal->head.raft_id);
        quorum_record_vote(&head, journal->head.term, journal->head.vote);
        rc = write_all(journal, &head, uncertain, err);
        quorum_buffer_fini(&head.bytes);
    }
    return rc == STI_OK ? write_all(journal, records, uncertain, err) : rc;
}

static int files_add(struct quorum_journal *journal, uint64_t base, struct sti_err *err)
{
    if (journal->file_count == journal->file_capacity) {
        size_t capacity = 2 * journal->file_capacity + 8;
        struct quorum_log_file *files = realloc(journal->files, capacity * sizeof *files);
        if (files == NULL) {
            return sti_err_set(err, STI_E_NO_MEMORY, "no memory to open %s",
                               metalog_path_tail(journal->path));
        }
        journal->files = files;
        journal->file_capacity = capacity;
    }
    journal->files[journal->file_count++] = (struct quorum_log_file){.base = base};
    return STI_OK;
}

/* Write a record that discards all entries. @param next  the index of the next entry */
static int reset(struct quorum_journal *journal, uint64_t next, bool *uncertain,
                 struct sti_err *err)
{
    struct quorum_records records = {.bytes = QUORUM_BUFFER};
    record_reset(&records, next);
    int rc = quorum_journal_write(journal, &records, uncertain, err);
    quorum_buffer_fini(&records.bytes);
    return rc;
}

/* Start a new log file, unless the current one is empty. Write the membership and vote into it. */
static int roll(struct quorum_journal *journal, bool *uncertain, struct sti_err *err)
{
    struct quorum_records none = {.bytes = QUORUM_BUFFER};
    struct metalog_log log;
    uint64_t base = journal->log.end_index;
    if (base > journal->log.base) {
        int rc = metalog_log_create(&log, journal->dir_fd, journal->path, base,
                                    journal->reserve_bytes, uncertain, err);
        if (rc == STI_OK) {
            rc = files_add(journal, base, err);
        }
        if (rc != STI_OK) {
            return rc;
        }
        STI_CRASH_POINT("metadata.roll.after_create");
        metalog_log_release_reserve(&journal->log);
        metalog_log_close(&journal->log);
        journal->log = log;
    }
    return quorum_journal_write(journal, &none, uncertain, err);
}

int quorum_journal_begin(struct quorum_journal *journal, const char *cluster_id, uint64_t raft_id,
                         bool keep_entries, struct quorum_records *records,
                         struct quorum_stored *stored, bool *uncertain, struct sti_err *err)
{
    struct quorum_records all = {.bytes = QUORUM_BUFFER};
    int rc = STI_OK;
    *uncertain = false;
    if (journal->log.fd < 0) {
        rc = metalog_folder_sync_parent(journal->path, err);
        if (rc == STI_OK) {
            rc = metalog_log_create(&journal->log, journal->dir_fd, journal->path, 0,
                                    journal->reserve_bytes, uncertain, err);
        }
        if (rc == STI_OK) {
            rc = files_add(journal, 0, err);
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
    rc = quorum_journal_write(journal, &all, uncertain, err);
    for (struct cursor in = cursor_of_bytes(all.bytes.data, all.bytes.len); in.left > 0;) {
        size_t len = cursor_get32(&in);
        (void)load_record(stored, cursor_get_bytes(&in, len), len);
    }
    quorum_buffer_fini(&all.bytes);
    return rc;
}

/* ---- snapshots ------------------------------------------------------------------------------ */

/* Delete older snapshots, and the logs before entry `keep`. The next call retries any failure. */
static void delete_old_files(struct quorum_journal *journal, uint64_t snapshot_index, uint64_t keep)
{
    struct metalog_listing listing;
    char name[32];
    size_t deleted = 0;
    if (metalog_folder_list(journal->dir_fd, journal->path, &listing, NULL) == STI_OK) {
        for (size_t i = 0; i < listing.snapshots.count; i++) {
            if (listing.snapshots.items[i] < snapshot_index) {
                metalog_snapshot_name(name, listing.snapshots.items[i]);
                (void)unlinkat(journal->dir_fd, name, 0);
            }
        }
        metalog_listing_fini(&listing);
    }
    while (deleted + 1 < journal->file_count &&
           (keep == 0 || journal->files[deleted].last < keep)) {
        metalog_log_name(name, journal->files[deleted].base);
        if (unlinkat(journal->dir_fd, name, 0) != 0) {
            break;
        }
        deleted++;
    }
    journal->file_count -= deleted;
    memmove(journal->files, journal->files + deleted, journal->file_count * sizeof *journal->files);
}

int quorum_journal_snapshot(struct quorum_journal *journal, uint64_t index, uint64_t keep,
                            metalog_fill_fn *fill, void *fill_ctx, bool *uncertain,
                            struct sti_err *err)
{
    *uncertain = false;
    int rc = metalog_snapshot_write(journal->dir_fd, journal->path, index, fill, fill_ctx,
                                    &journal->snapshot_len, err);
    STI_CRASH_POINT("metadata.roll.before_new_log");
    if (rc == STI_OK) {
        rc = roll(journal, uncertain, err);
    }
    if (rc == STI_OK && keep == 0) {
        rc = reset(journal, index + 1, uncertain, err);
    }
    if (rc == STI_OK) {
        delete_old_files(journal, index, keep);
    }
    return rc;
}

int quorum_journal_read_snapshot(const struct quorum_journal *journal, uint64_t *index,
                                 uint8_t **file, uint64_t *len, struct sti_err *err)
{
    struct metalog_listing listing;
    *index = 0;
    *file = NULL;
    *len = 0;
    int rc = metalog_folder_list(journal->dir_fd, journal->path, &listing, err);
    if (rc == STI_OK && listing.snapshots.count > 0) {
        *index = listing.snapshots.items[listing.snapshots.count - 1];
        rc = metalog_snapshot_read(journal->dir_fd, journal->path, *index, file, len, err);
    }
    metalog_listing_fini(&listing);
    return rc;
}

/* ---- opening -------------------------------------------------------------------------------- */

struct replay {
    struct quorum_journal *journal;
    struct quorum_stored *stored;
};

static int replay_record(void *arg, uint64_t index, const void *record, size_t len,
                         struct sti_err *err)
{
    struct replay *replay = arg;
    const char *problem = len == 0 ? "a record is empty" : load_record(replay->stored, record, len);
    if (problem != NULL) {
        return sti_err_set(err, STI_E_DATA_LOSS, "%s: record %" PRIu64 ": %s",
                           metalog_path_tail(replay->journal->log.path), index, problem);
    }
    track_record(replay->journal, record, len);
    return STI_OK;
}

static int replay_files(struct quorum_journal *journal, const struct metalog_indexes *logs,
                        struct quorum_stored *stored, struct sti_err *err)
{
    struct replay replay = {.journal = journal, .stored = stored};
    for (size_t i = 0; i < logs->count; i++) {
        struct metalog_log *log = &journal->log;
        int rc = i > 0 && log->end_index != logs->items[i]
                     ? sti_err_set(err, STI_E_DATA_LOSS,
                                   "%s: position %" PRIu64 ": ends with record %" PRIu64
                                   ", the next file follows %" PRIu64,
                                   metalog_path_tail(log->path), log->pos, log->end_index,
                                   logs->items[i])
                     : STI_OK;
        metalog_log_close(log);
        if (rc == STI_OK) {
            rc = files_add(journal, logs->items[i], err);
        }
        if (rc == STI_OK) {
            rc = metalog_log_open(log, journal->dir_fd, journal->path, logs->items[i],
                                  journal->reserve_bytes, err);
        }
        if (rc == STI_OK) {
            rc = metalog_log_replay(log, 0, replay_record, &replay, err);
        }
        if (rc != STI_OK) {
            return rc;
        }
    }
    return logs->count == 0 ? STI_OK : metalog_log_recover_tail(&journal->log, err);
}

/* Check that the entries continue the snapshot. Drop them if the snapshot has replaced them, which
 * happens after a crash between storing a leader's snapshot and resetting the log.
 * @param dropped  out: entries were dropped, and the caller must record that */
static int reconcile_with_snapshot(const struct quorum_journal *journal,
                                   struct quorum_stored *stored, bool *dropped, struct sti_err *err)
{
    uint64_t at = stored->snapshot_index, first = stored->first, last = first + stored->count - 1;
    *dropped = false;
    if (stored->count > 0 && first > at + 1) {
        return sti_err_set(err, STI_E_DATA_LOSS,
                           "%s: entries %" PRIu64 " to %" PRIu64 " are missing",
                           metalog_path_tail(journal->path), at + 1, first - 1);
    }
    if (at > 0 && stored->count > 0 &&
        (last < at || (first <= at && stored->entries[at - first].term != stored->snapshot_term))) {
        stored->count = 0;
        *dropped = true;
    }
    return STI_OK;
}

static int recover(struct quorum_journal *journal, const struct metalog_indexes *logs,
                   struct quorum_stored *stored, struct sti_err *err)
{
    struct quorum_records none = {.bytes = QUORUM_BUFFER};
    bool dropped = false, uncertain;
    int rc = quorum_journal_read_snapshot(journal, &stored->snapshot_index, &stored->snapshot,
                                          &stored->snapshot_len, err);
    if (rc == STI_OK && stored->snapshot != NULL) {
        struct cursor in =
            cursor_of_bytes(stored->snapshot + METALOG_SNAPSHOT_HEADER_LEN,
                            (size_t)stored->snapshot_len - METALOG_SNAPSHOT_HEADER_LEN);
        stored->snapshot_term = cursor_get64(&in);
        journal->snapshot_len = stored->snapshot_len;
    }
    if (rc == STI_OK) {
        rc = replay_files(journal, logs, stored, err);
    }
    if (rc == STI_OK && stored->raft_id == 0 && stored->snapshot != NULL) {
        rc = sti_err_set(err, STI_E_DATA_LOSS, "%s: there is a snapshot, but no log",
                         metalog_path_tail(journal->path));
    }
    if (rc == STI_OK) {
        rc = reconcile_with_snapshot(journal, stored, &dropped, err);
    }
    if (rc != STI_OK || stored->raft_id == 0) {
        return rc;
    }
    /* If a crash has left the last file empty, either write restores its membership and vote. */
    return dropped ? reset(journal, stored->snapshot_index + 1, &uncertain, err)
                   : quorum_journal_write(journal, &none, &uncertain, err);
}

int quorum_journal_open(struct quorum_journal *journal, const char *data_dir, const char *instance,
                        uint64_t reserve_bytes, struct quorum_stored *stored, struct sti_err *err)
{
    struct metalog_listing listing = {0};
    *stored = (struct quorum_stored){.bytes = QUORUM_BUFFER};
    *journal = (struct quorum_journal){.dir_fd = -1,
                                       .log = {.fd = -1},
                                       .reserve_bytes = reserve_bytes,
                                       .path = metalog_path_join(data_dir, instance)};
    if (journal->path == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "no memory to open %s", instance);
    }
    int rc = metalog_folder_open(journal->path, &journal->dir_fd, err);
    if (rc == STI_OK) {
        rc = metalog_folder_list(journal->dir_fd, journal->path, &listing, err);
    }
    if (rc == STI_OK) {
        rc = recover(journal, &listing.logs, stored, err);
    }
    metalog_listing_fini(&listing);
    if (rc != STI_OK) {
        quorum_stored_fini(stored);
        quorum_journal_close(journal);
    }
    return rc;
}

void quorum_journal_close(struct quorum_journal *journal)
{
    metalog_log_close(&journal->log);
    if (journal->dir_fd >= 0) {
        (void)close(journal->dir_fd);
    }
    free(journal->path);
    free(journal->files);
    quorum_stored_fini(&journal->head);
    *journal = (struct quorum_journal){.dir_fd = -1, .log = {.fd = -1}};
}
