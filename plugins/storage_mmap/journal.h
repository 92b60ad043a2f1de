/* journal.h -- one sync for the small appends of many partitions
 * (decisions/storage.md#shared-journal).
 *
 * While many partitions with the policy `commit` sync at once, their sync jobs go to the journal.
 * It copies the new bytes of their active segments into one frame, and syncs only that. When it is
 * full or old, or has failed, it "drains": the partitions sync their segments, and the file is
 * deleted. After a crash, the start writes the copies back into the segments before any recovery.
 *
 * Invariants:
 *
 *   - An entry counts only while the partition's folder has the marker `<token>.journal`. The
 *     marker is durable before the first entry is written, and its random token is never reused.
 *   - Before a roll, a truncation or a reset, the partition syncs its segment and then deletes the
 *     marker durably. So an entry that counts equals the bytes of the log, and a replay may be
 *     repeated. A removal takes the marker away with the folder.
 *   - A member "pins" the journal from its first entry until its segment is synced. The file is
 *     deleted only without pins. If the partition is closed with a pin, the next open replays it.
 *   - The empty file `journal-in-use` is durable while the journal has needed entries, and never
 *     exists without it. So a start that finds only this file reports a possible loss.
 *   - A frame is written only after the one before it is synced. So only the last can be
 *     unfinished.
 *
 * journal->mu is a leaf lock, which may be taken under part->mu.
 */
#ifndef STORAGE_MMAP_JOURNAL_H
#define STORAGE_MMAP_JOURNAL_H

#include "storage_mmap.h"

#define SEGLOG_JOURNAL_FILE   "journal"
#define SEGLOG_JOURNAL_IN_USE "journal-in-use"
#define SEGLOG_JOURNAL_LOST   "journal-lost" /* in the folder of a partition */
#define SEGLOG_JOURNAL_SUFFIX ".journal"
#define SEGLOG_JOURNAL_MAGIC  "STIJRNL1" /* the payload of the first frame */

/* Frame:  0 CRC-32C of the rest | 4 length | 8 ID of the file | 16 entries
 * Entry:  0 token | 8 base offset | 16 position | 20 length | 24 length of name | 25 name, bytes */
enum {
    SEGLOG_FRAME_LEN_AT = 4,
    SEGLOG_FRAME_ID_AT = 8,
    SEGLOG_FRAME_HEAD = 16,
    SEGLOG_FRAME_ALIGN = 512,
    SEGLOG_ENTRY_BASE_AT = 8,
    SEGLOG_ENTRY_POS_AT = 16,
    SEGLOG_ENTRY_LEN_AT = 20,
    SEGLOG_ENTRY_NAME_LEN_AT = 24,
    SEGLOG_ENTRY_HEAD = 25,
    SEGLOG_ENTRY_BYTES_MAX = 16 << 10, /* more is not worth writing twice */
    SEGLOG_JOURNAL_BYTES_MAX = 256 << 20
};

/* The use of the journal by one active segment. The writer sets part->member under part->mu. The
 * sync job, or the writer while that is paused, changes the fields under part->mu. */
struct seglog_member {
    struct list_node node; /* in journal->unreplayed, once the partition is closed */
    int64_t token, base_offset;
    /* NULL, or a map of the segment while it pins the journal. The map keeps the inode in memory
     * without a descriptor, so that Linux cannot forget a write error after an eviction. */
    void *pin;
    uint32_t size; /* the segment is durable up to here, or up to synced_size */
    bool refused;  /* the next sync must not use the journal */
    char name[];   /* of the partition's folder */
};

/* Published bytes of an active segment that are not durable yet. */
struct seglog_unsynced {
    int64_t end_offset;
    uint32_t pos, len;
};

struct seglog_journal {
    struct seglog_store *store;
    struct sti_task task;           /* writes a frame, or deletes the file */
    struct sti_timer timer;         /* limits the age of the file */
    _Atomic int64_t syncing;        /* running syncs of segments with the policy `commit` */
    _Atomic uint64_t busy_until_us; /* the journal is used until then */
    _Atomic uint64_t resume_us;     /* after a failure: it is not used until then */
    _Atomic uint64_t size;          /* the synced frames end here; 0: there is no file */
    _Atomic bool draining;          /* the file takes no more frames */
    pthread_mutex_t replay_mu;      /* held during a replay, to limit memory; taken alone */

    pthread_mutex_t mu;
    struct list jobs;       /* posted sync jobs, by fair_task.node */
    struct list unreplayed; /* members of closed partitions that need their entries */
    uint32_t pins;          /* of open partitions */
    bool posted, armed, expired, stopping;

    /* Only the task uses these. */
    int fd;
    bool undeletable; /* the file stays until the next start */
    uint64_t id, padded_end;
    struct seglog_frame *frame;
};

/* ---- journal.c */
/* Create store->journal, and replay the file that a crash has left. A partition that cannot be
 * written does not fail the start; its open tries again.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_UNSUPPORTED, STI_E_IO, STI_E_NO_MEMORY,
 * STI_E_RESOURCE_EXHAUSTED */
int seglog_journal_start(struct seglog_store *store, struct sti_err *err);
/* Have the file deleted, unless a closed partition needs it. store->work counts that. */
void seglog_journal_stop(struct seglog_journal *journal);
/* Free a journal whose work has ended. NULL is ignored. */
void seglog_journal_free(struct seglog_journal *journal);
/* Count the start (1) or the end (-1) of the sync of a segment with the policy `commit`. */
void seglog_journal_count_sync(struct seglog_journal *journal, int change);
/* True if small syncs should use the journal now. */
bool seglog_journal_is_wanted(const struct seglog_journal *journal);
/* Like seglog_job_post, for a sync job. @locks part->mu held */
void seglog_journal_post(struct seglog_job *job);
/* Make the active segment a member, if the journal is wanted. A failure leaves it as it was.
 * @locks part->write_mu held */
void seglog_journal_join(struct sti_storage_partition *part);
/* Sync the segment of a member, and make its entries invalid. The synced end does not move.
 * @param err  not NULL
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY (it is still a member); STI_E_IO (the
 * partition is poisoned)
 * @locks part->write_mu held; the sync job is paused */
int seglog_journal_leave(struct sti_storage_partition *part, struct sti_err *err);
/* Release the pin of the segment `base_offset`, which has been synced.
 * @thread the sync job, or the writer while the job is paused */
void seglog_journal_unpin(struct sti_storage_partition *part, int64_t base_offset);
/* End the membership of a partition that is being closed, after its jobs have ended. */
void seglog_journal_close(struct sti_storage_partition *part);
/* Allocate a member for the folder `name`. */
struct seglog_member *seglog_member_new(const char *name);
/* The closed partition `name` no longer needs its entries: it was replayed or removed. */
void seglog_journal_forget(struct seglog_journal *journal, const char *name);

/* ---- journal_replay.c */
/* At the start, replay all partitions, and set journal->size and journal->unreplayed.
 * @return as seglog_journal_start */
int seglog_replay_all(struct seglog_journal *journal, struct sti_err *err);
/* At a start without a journal, check whether there should be one. If so, rename the markers of its
 * members to SEGLOG_JOURNAL_LOST, for their next open. @return STI_OK, STI_E_IO */
int seglog_replay_check_missing(struct seglog_store *store, struct sti_err *err);
/* Create or delete SEGLOG_JOURNAL_IN_USE durably. @return 0 or an errno */
int seglog_journal_set_in_use(const struct seglog_store *store, bool in_use);
/* Before an open, replay the partition `name` if it still needs its entries.
 * @return STI_OK, STI_E_IO, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
int seglog_replay_partition(struct seglog_journal *journal, const char *name, struct sti_err *err);
/* Write all of `data` at `pos`. @return 0 or an errno */
int seglog_pwrite(int fd, const uint8_t *data, size_t len, uint64_t pos);

/* ---- flush.c */
/* True if a copy of *out in the journal would complete the sync that is due.
 * @locks part->mu held */
bool seglog_flush_may_journal(const struct sti_storage_partition *part,
                              struct seglog_unsynced *out);
/* End a sync job that the journal has run, and post it again if more is due.
 * @param synced  the bytes that are durable now; NULL: none */
void seglog_flush_journaled(struct sti_storage_partition *part,
                            const struct seglog_unsynced *synced);
/* Sync the file of the active segment. The synced end does not move. @return as seglog_flush_now
 * @locks part->write_mu held; the sync job is paused */
int seglog_flush_active(struct sti_storage_partition *part, struct sti_err *err);

#endif /* STORAGE_MMAP_JOURNAL_H */
