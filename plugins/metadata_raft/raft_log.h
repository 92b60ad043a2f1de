/* raft_log.h -- stores the durable state of Raft in the folder of an instance.
 *
 * A log of records (lib/metadata_log) holds the node's membership, its term and vote, and the Raft
 * entries. An entry record replaces the entry of that index and all later ones, so a conflict never
 * truncates a file.
 *
 * Each snapshot has its own file. After a snapshot, the log continues in a new file that starts
 * with the membership and the vote. An older file is deleted when Raft needs none of its entries.
 *
 *   record   0  1  kind             MEMBER  cluster id (32), Raft id (8)
 *                                   VOTE    term (8), voted for (8)
 *                                   ENTRY   type of C-Raft (1), index (8), term (8), payload
 *                                   RESET   next index (8); discards all earlier entries
 *
 *   snapshot 0  8  term of its last entry      20  ..  the configuration, as C-Raft encodes it
 *            8  8  index of the configuration  ..  ..  the state
 *           16  4  length of the configuration
 *
 * A Raft log belongs to one thread at a time.
 */
#ifndef QUORUM_RAFT_LOG_H
#define QUORUM_RAFT_LOG_H

#include "alloc.h"
#include "lib/base/cursor.h"
#include "lib/metadata_log/log.h"
#include "lib/metadata_log/snapshot.h"
#include "streamit/plugin.h"

/* Records to write. Each starts with its length in 4 bytes. */
struct quorum_records {
    struct buffer bytes;
    size_t written; /* the number of these bytes that are durable */
};

/* Add a record of the current term, and of the Raft id voted for (0: none). */
void quorum_record_vote(struct quorum_records *records, uint64_t term, uint64_t vote);
/* Add a record of a Raft entry. `type` is an enum raft_entry_type. */
void quorum_record_entry(struct quorum_records *records, uint64_t index, uint64_t term, int type,
                         const void *data, size_t len);

/* Add an entry with a configuration in which `raft_id` is the only server, and a voter. */
void quorum_record_only_voter(struct quorum_records *records, uint64_t index, uint64_t term,
                              uint64_t raft_id);

enum { QUORUM_ENTRY_HEAD = 22 }; /* bytes before the payload of an entry record, with its length */

struct quorum_stored_entry {
    uint64_t term;
    size_t at, len; /* position and length of the payload in `bytes` of struct quorum_stored */
    int type;
};

/* The state that was read from the folder. */
struct quorum_stored {
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    uint64_t raft_id; /* 0: the folder is empty */
    uint64_t term, vote;
    uint64_t first; /* index of entries[0] */
    struct quorum_stored_entry *entries;
    size_t count, capacity;
    struct buffer bytes;
    uint64_t snapshot_index; /* 0: there is none */
    uint64_t snapshot_term;
    uint8_t *snapshot; /* the whole file, from malloc */
    uint64_t snapshot_len;
};

/* Free the entries and the snapshot, and clear `stored`. */
void quorum_stored_fini(struct quorum_stored *stored);

struct quorum_log_file {
    uint64_t base;
    uint64_t last; /* the highest entry index in the file */
};

struct quorum_log {
    int dir_fd; /* -1: not open */
    char *path;
    struct metalog_log log;
    uint64_t reserve_bytes, snapshot_len;
    struct quorum_stored head;     /* the last written cluster_id, raft_id, term and vote */
    struct quorum_log_file *files; /* the log files, oldest first; the last one is `log` */
    size_t file_count, file_capacity;
};

/* Open or create the folder, and read its state into `stored`.
 * @return STI_OK, STI_E_DATA_LOSS (with file and position), STI_E_UNSUPPORTED (format version),
 * STI_E_IN_USE, an I/O status (lib/metadata_log/log.h) */
[[nodiscard]] int quorum_log_open(struct quorum_log *raft_log, const char *data_dir,
                                  const char *instance, uint64_t reserve_bytes,
                                  struct quorum_stored *stored, struct sti_err *err);
/* Record that this node is a member of a cluster, atomically with `records`.
 * @param keep_entries  false: discard the entries that the Raft log has
 * @param stored  updated to what quorum_log_open would read now
 * @return as quorum_log_write */
[[nodiscard]] int quorum_log_begin(struct quorum_log *raft_log, const char *cluster_id,
                                   uint64_t raft_id, bool keep_entries,
                                   struct quorum_records *records, struct quorum_stored *stored,
                                   bool *uncertain, struct sti_err *err);
/* Make records durable. After STI_E_DISK_FULL, the call may be repeated with the same records.
 * @param uncertain  out: no write is allowed until a restart has read the log
 * @return STI_OK, STI_E_MESSAGE_TOO_LARGE (a record exceeds a frame), an I/O status */
[[nodiscard]] int quorum_log_write(struct quorum_log *raft_log, struct quorum_records *records,
                                   bool *uncertain, struct sti_err *err);
/* Store a snapshot, start a new log file, and delete obsolete files.
 * @param keep  the first entry to keep; 0: none, because a leader's snapshot replaces the log
 * @return an error of `fill`, or as quorum_log_write */
[[nodiscard]] int quorum_log_snapshot(struct quorum_log *raft_log, uint64_t index, uint64_t keep,
                                      metalog_fill_fn *fill, void *fill_ctx, bool *uncertain,
                                      struct sti_err *err);
/* Read the newest snapshot. The caller frees `*file`, which is NULL if there is no snapshot.
 * @return as metalog_snapshot_read */
[[nodiscard]] int quorum_log_read_snapshot(const struct quorum_log *raft_log, uint64_t *index,
                                           uint8_t **file, uint64_t *len, struct sti_err *err);
/* Close the Raft log. It may be closed already. */
void quorum_log_close(struct quorum_log *raft_log);

#endif /* QUORUM_RAFT_LOG_H */
