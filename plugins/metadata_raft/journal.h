/* journal.h -- the folder of an instance: the durable state of Raft.
 *
 * One log of records takes everything that is small: who this node is in the cluster, term and
 * vote, and the entries of the Raft log. What waits together is one frame and one sync. A record
 * about an entry replaces the entry of that index and all behind it, so nothing is ever cut out of
 * a file. Its files are those of lib/metadata_log, which tell an unfinished tail from
 * damage.
 *
 * A snapshot is a file of its own. After each the log goes on in a new file, which begins with who
 * this node is and how it voted; older files are removed when every entry in them is so old that
 * Raft does not want it any more.
 *
 *   record   0  1  kind             MEMBER  cluster id (32), Raft id (8)
 *                                   VOTE    term (8), voted for (8)
 *                                   ENTRY   type of C-Raft (1), index (8), term (8), payload
 *                                   RESET   the index (8) of the next entry: none before it counts
 *
 *   snapshot 0  8  term of its last entry      20  ..  the configuration, as C-Raft encodes it
 *            8  8  index of the configuration  ..  ..  the state
 *           16  4  length of the configuration
 *
 * A journal belongs to one thread at a time.
 */
#ifndef MRA_JOURNAL_H
#define MRA_JOURNAL_H

#include "alloc.h"
#include "lib/base/cursor.h"
#include "lib/metadata_log/log.h"
#include "lib/metadata_log/snapshot.h"
#include "streamit/plugin.h"

/* Records to write, each behind its length in 4 bytes. */
struct mra_records {
    struct buffer bytes;
    size_t written; /* bytes of them that are durable */
};

void mra_record_vote(struct mra_records *records, uint64_t term, uint64_t vote);
void mra_record_entry(struct mra_records *records, uint64_t index, uint64_t term, int type,
                      const void *data, size_t len);

/* The configuration in which nobody else votes. */
void mra_record_only_voter(struct mra_records *records, uint64_t index, uint64_t term,
                           uint64_t raft_id);

enum { MRA_ENTRY_HEAD = 22 }; /* bytes before the payload, with the length in front */

struct mra_stored_entry {
    uint64_t term;
    size_t at, len; /* of its payload in `bytes` */
    int type;
};

/* Everything that the folder holds. */
struct mra_stored {
    char cluster_id[STI_CLUSTER_ID_LEN + 1];
    uint64_t raft_id; /* 0: the folder is empty */
    uint64_t term, vote;
    uint64_t first; /* index of entries[0] */
    struct mra_stored_entry *entries;
    size_t count, capacity;
    struct buffer bytes;
    uint64_t snapshot_index; /* 0: there is none */
    uint64_t snapshot_term;
    uint8_t *snapshot; /* the payload begins at MDC_SNAPSHOT_HEADER_LEN; free */
    uint64_t snapshot_len;
};

void mra_stored_fini(struct mra_stored *stored);

struct mra_log_file {
    uint64_t base;
    uint64_t last; /* highest index of an entry in it */
};

struct mra_journal {
    int dir_fd; /* -1: not open */
    char *path;
    struct mdc_log log;
    uint64_t reserve_bytes, snapshot_len;
    struct mra_stored head;     /* cluster_id, raft_id, term and vote, as last written */
    struct mra_log_file *files; /* the last one is `log` */
    size_t file_count, file_capacity;
};

/* Open or make the folder, and read it.
 * @return STI_OK, STI_E_DATA_LOSS (naming file and position), STI_E_UNSUPPORTED (format version),
 * STI_E_IN_USE, STI_E_DISK_FULL, STI_E_IO, STI_E_NO_MEMORY */
int mra_journal_open(struct mra_journal *journal, const char *data_dir, const char *instance,
                     uint64_t reserve_bytes, struct mra_stored *stored, struct sti_err *err);
/* The node becomes a member: all of it or nothing is there after a crash. `records` go with it.
 * @param keep_entries  with the entries that `found` has; otherwise none counts that was there
 * @param found  in and out: as mra_journal_open would find it now
 * @return as mra_journal_write */
int mra_journal_begin(struct mra_journal *journal, const char *cluster_id, uint64_t raft_id,
                      bool keep_entries, struct mra_records *records, struct mra_stored *stored,
                      bool *uncertain, struct sti_err *err);
/* Make records durable. After STI_E_DISK_FULL it may be called again with the same.
 * @param uncertain  out: nothing more may be written until a restart has read the log
 * @return STI_OK, STI_E_DISK_FULL, STI_E_IO, STI_E_NO_MEMORY */
int mra_journal_write(struct mra_journal *journal, struct mra_records *records, bool *uncertain,
                      struct sti_err *err);
/* Store a snapshot, and go on in a new log file.
 * @param keep  entries from this index on stay; 0: none does, since the snapshot came from another
 * node and replaces the log
 * @return as mra_journal_write */
int mra_journal_snapshot(struct mra_journal *journal, uint64_t index, uint64_t keep,
                         mdc_fill_fn *fill, void *fill_ctx, bool *uncertain, struct sti_err *err);
/* The newest snapshot as a file; the caller frees it. @return as mdc_snapshot_read */
int mra_journal_read_snapshot(const struct mra_journal *journal, uint64_t *index, uint8_t **file,
                              uint64_t *len, struct sti_err *err);
/* Safe on one that is not open. */
void mra_journal_close(struct mra_journal *journal);

#endif /* MRA_JOURNAL_H */
