/* journal.h -- one sync for the small appends of all partitions
 * (decisions/storage.md#shared-journal).
 *
 * With the policy `commit`, a small append is written to its segment, and copied into the open
 * frame as an "entry". One task writes and syncs frames, which moves the durable ends. The segments
 * are synced in the background. After a crash, the start writes the entries back into the segments
 * before any recovery. Any other append is "direct": it waits for a sync of its own segment. So do
 * small ones while the bandwidth of the disk is the limit (journal_pace.c).
 *
 * Invariants:
 *
 *   - An entry counts only while the partition's folder has the file `<token>.token`. That file is
 *     durable before the first entry is made, and its random token is never reused.
 *   - An entry that counts equals the bytes that the log has, or had before a truncation that is
 *     not durable yet. So a replay of any entries may be repeated, and never mixes two logs. To
 *     keep this, a partition "revokes" its token before it writes behind a truncation, and before
 *     it deletes or replaces segments above the log start.
 *   - The segments are synced before a token is revoked.
 *   - A frame acknowledges nothing that was truncated since, and nothing behind a direct append
 *     that is not synced yet.
 *   - A partition "pins" a file until its segments are synced up to its last entry there. The file
 *     is reused only without pins, and after a synced frame has recorded that. If a partition is
 *     closed with a pin, its next open replays it.
 *   - A frame is written only after the one before it is synced. So only the last can be
 *     unfinished.
 *   - The empty file `journal.in-use` is durable while entries are needed, and never exists without
 *     both files. So a start that misses one reports a possible loss.
 *
 * journal->mu is a leaf lock, which may be taken under part->mu.
 */
#ifndef STORAGE_MMAP_JOURNAL_H
#define STORAGE_MMAP_JOURNAL_H

#include "storage_mmap.h"

#define SEGLOG_JOURNAL_A      "journal.a"
#define SEGLOG_JOURNAL_B      "journal.b"
#define SEGLOG_JOURNAL_IN_USE "journal.in-use"
#define SEGLOG_JOURNAL_LOST   "journal-lost" /* in the folder of a partition */
#define SEGLOG_TOKEN_SUFFIX   ".token"
#define SEGLOG_JOURNAL_MAGIC  "STIJRNL2"

/* The format of the feature levels 5 to 7, which is only replayed. */
#define SEGLOG_JOURNAL_V1        "journal"
#define SEGLOG_JOURNAL_V1_IN_USE "journal-in-use"
#define SEGLOG_JOURNAL_V1_SUFFIX ".journal"
#define SEGLOG_JOURNAL_V1_MAGIC  "STIJRNL1"

/* Frame:  0 CRC-32C of the rest | 4 length | 8 ID of the journal | 16 magic | 24 number |
 *         32 number of the oldest frame that is needed | 40 entries
 * Entry:  0 token | 8 base offset | 16 position | 20 length | 24 length of name | 25 name, bytes */
enum {
    SEGLOG_FRAME_LEN_AT = 4,
    SEGLOG_FRAME_ID_AT = 8,
    SEGLOG_FRAME_MAGIC_AT = 16,
    SEGLOG_FRAME_NUMBER_AT = 24,
    SEGLOG_FRAME_OLDEST_AT = 32,
    SEGLOG_FRAME_HEAD = 40,
    SEGLOG_FRAME_ALIGN = 4096,
    SEGLOG_FRAME_BYTES_MAX = 16 << 20,
    SEGLOG_FRAME_V1_HEAD = 16,
    SEGLOG_FRAME_V1_ALIGN = 512,
    SEGLOG_ENTRY_BASE_AT = 8,
    SEGLOG_ENTRY_POS_AT = 16,
    SEGLOG_ENTRY_LEN_AT = 20,
    SEGLOG_ENTRY_NAME_LEN_AT = 24,
    SEGLOG_ENTRY_HEAD = 25,
    SEGLOG_SMALL_APPEND_MAX = 64 << 10, /* more is not worth writing twice */
    SEGLOG_JOURNAL_BYTES_MAX = 256 << 20
};

/* The name of file 0 or 1. */
static inline const char *seglog_journal_name(int file)
{
    return file == 0 ? SEGLOG_JOURNAL_A : SEGLOG_JOURNAL_B;
}

/* The records of one partition that wait for a frame. */
struct seglog_slot {
    struct sti_storage_partition *part; /* NULL: cancelled */
    struct seglog_range range;
};

/* A frame in memory. */
struct seglog_frame {
    uint8_t *data; /* aligned for direct I/O; NULL while the journal is idle */
    uint32_t len, capacity;
    struct seglog_slot *slots;
    uint32_t slot_count, slot_capacity;
    uint32_t append_count;
};

/* One of the two files. */
struct seglog_journal_file {
    int fd;
    uint64_t size;         /* with padding and old frames */
    uint64_t end;          /* its frames end here */
    uint64_t first_number; /* of its first frame. Written under journal->mu */
    _Atomic uint32_t pins;
};

/* A closed partition that needs its entries. */
struct seglog_unreplayed {
    struct list_node node;
    uint64_t from_number, to_number; /* the frames with its entries; 0: those of a crash */
    bool pins[2];
    char name[]; /* of its folder */
};

/* What journal_pace.c knows of the disk and the writers. */
struct seglog_pace {
    uint64_t next_us;    /* the earliest time for the next frame, */
    uint32_t wanted_len; /* unless it has this length; 0: none */
    int64_t used_us;     /* earlier frames have used the intervals up to this time; 0: none has */
    uint32_t misses;     /* consecutive pauses that have ended without wanted_len */
    uint32_t skips;      /* frames before the next such pause */
    uint64_t synced_us;  /* the end of the last frame. Only the task changes this and the next */
    uint64_t round_trip_us; /* 0: not measured yet */

    /* These need no lock. */
    _Atomic uint32_t round_trip_bytes; /* what the disk writes in that time */
    _Atomic int64_t waiting_bytes;     /* the sum of those of the partitions */
};

enum seglog_journal_state {
    SEGLOG_JOURNAL_ABSENT,  /* there are no files; the first frame creates them */
    SEGLOG_JOURNAL_ACTIVE,  /* the files take frames */
    SEGLOG_JOURNAL_DRAINING /* they take none, and are deleted once nothing needs them */
};

struct seglog_journal {
    struct seglog_store *store;
    struct sti_task task;
    struct sti_timer pace_timer; /* runs the task, if that must wait for next_us */
    struct sti_timer age_timer;  /* limits the age of a file, and ends the pause after a failure */
    pthread_mutex_t replay_mu;   /* held during a replay, to limit memory; taken alone */
    _Atomic bool has_closed;     /* a partition that is not open may have entries that count */
    bool has_v1;                 /* the start has found a file of the old format */
    bool was_complete;           /* it has found a journal that must have all its frames */

    pthread_mutex_t mu; /* protects this paragraph */
    enum seglog_journal_state state;
    struct seglog_frame frames[2]; /* frames[serial % 2] is open; the task has the other one */
    uint64_t serial;
    bool in_flight;   /* the slots of the other frame can still be cancelled */
    struct seglog_pace pace;
    uint64_t synced_number; /* of the last synced frame */
    struct list unreplayed;
    bool busy;    /* the task is posted, armed or running */
    bool waiting; /* pace_timer is armed */
    bool armed;   /* age_timer is armed */
    bool aged;    /* it has fired for the current file */
    bool wanted;  /* the files are to be created ahead of the first frame */
    bool emptied; /* they are to be deleted, because no partition is open */
    bool paused;  /* after a failure: nothing is created or deleted until age_timer fires */
    bool stopping;

    /* Only the task changes these. */
    struct seglog_journal_file files[2];
    int current;
    bool retiring;    /* the other file is still needed */
    bool keeps_space; /* it was full, so its blocks will be used again soon */
    bool has_entries; /* the current file has some */
    bool has_failed;  /* a pause follows the deletion of the files */
    bool was_stuck;   /* the last frame did not fit, because a closed partition pins a file */
    uint64_t id;
};

/* ---- journal.c */
/* Create store->journal, and replay the files that a crash has left. A partition that cannot be
 * written does not fail the start; its open tries again.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_UNSUPPORTED, STI_E_IO, STI_E_NO_MEMORY,
 * STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int seglog_journal_start(struct seglog_store *store, struct sti_err *err);
/* Have the files deleted, unless a closed partition needs them. store->work counts that. */
void seglog_journal_stop(struct seglog_journal *journal);
/* Free a journal whose work has ended. NULL is ignored. */
void seglog_journal_free(struct seglog_journal *journal);
/* Have the files created in the background, so that the first append need not wait for that. */
void seglog_journal_prepare(struct seglog_journal *journal);
/* Have the files deleted, because an instance whose last partition was removed must be empty. */
void seglog_journal_empty(struct seglog_journal *journal);
/* Start the task if it has work, and unlock journal->mu. */
void seglog_journal_wake_and_unlock(struct seglog_journal *journal);
/* Copy published batches of `len` bytes in all, which lie at `pos` of the active segment.
 * @return false if the journal does not take them
 * @locks part->write_mu held */
bool seglog_journal_add(struct sti_storage_partition *part, uint32_t pos,
                        struct sti_append_batch *const *batches, uint32_t count, uint32_t len);
/* Let no frame report to the partition any more, and wait for a report in progress. The records
 * that waited for a frame become direct.
 * @locks part->write_mu held; the sync job is paused */
void seglog_journal_cancel(struct sti_storage_partition *part);

/* ---- journal_pace.c */
/* Update the bytes that wait for a sync, after an append, a sync or a close. @locks part->mu held */
void seglog_pace_count_waiting(struct sti_storage_partition *part);
/* Decide about a small append that was just published and counted.
 * @return false if it should be direct, because the disk is busy
 * @locks part->mu held */
bool seglog_pace_is_worth_two_writes(struct sti_storage_partition *part);
/* Take note of a frame that was written between these times, and set the time of the open one.
 * @locks journal->mu held */
void seglog_pace_synced(struct seglog_journal *journal, const struct seglog_frame *synced,
                        const struct seglog_frame *open, uint64_t begin_us, uint64_t end_us);
/* True if the open frame need not wait for next_us. */
bool seglog_pace_has_enough(const struct seglog_pace *pace, const struct seglog_frame *open);

/* ---- journal_file.c. @thread the task, or the start */
/* Create both files, with an empty first frame. @return 0 or an errno */
int seglog_journal_create(struct seglog_journal *journal);
/* Write and sync a frame at the end of the current file. Its header is filled in.
 * @param oldest  the number of the oldest frame that is still needed
 * @return 0 or an errno */
int seglog_journal_write(struct seglog_journal *journal, struct seglog_frame *frame,
                         uint64_t oldest);
/* Remove the bytes of a file after `size`. They are not needed, so an error is ignored. */
void seglog_journal_shrink(struct seglog_journal_file *file, uint64_t size);
/* Close both files. */
void seglog_journal_close_files(struct seglog_journal *journal);
/* Close and delete the files, of either format. @return 0 or an errno */
int seglog_journal_delete(struct seglog_journal *journal);
/* Create SEGLOG_JOURNAL_IN_USE, or delete it and that of the old format, durably. @return 0 or an errno */
int seglog_journal_set_in_use(const struct seglog_store *store, bool in_use);
/* Make room for `len` more bytes in a frame. Any thread that has the frame.
 * @return false if it would be too large, or memory has run out */
bool seglog_frame_reserve(struct seglog_frame *frame, uint32_t len);
/* Free the memory of a frame, and leave it empty. */
void seglog_frame_free(struct seglog_frame *frame);

/* ---- journal_member.c */
/* Create the token of a partition, with a folder sync still to follow. After a failure it has none.
 * @locks part->mu not held */
void seglog_token_create(struct sti_storage_partition *part, int dir_fd);
/* At open, take note of an entry of the folder if it is a token. @return 0 or an errno */
int seglog_token_found(struct sti_storage_partition *part, int dir_fd, const char *name);
/* Use the token for no more entries, until the sync job has called seglog_token_settle.
 * @param revokes  the log is being changed, so that its entries differ from it
 * @locks part->mu held; the sync job is paused, and seglog_journal_cancel was called */
void seglog_token_suspend(struct sti_storage_partition *part, bool revokes);
/* Revoke, create or delete the token as needed, durably. If that is due, the log must be synced.
 * @return as seglog_flush_now
 * @thread the sync job, or the writer while the job is paused */
[[nodiscard]] int seglog_token_settle(struct sti_storage_partition *part, struct sti_err *err);
/* Sync the log and revoke the token, if the journal may have entries of it.
 * @param err  not NULL
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY (the entries still count); STI_E_IO
 * (the partition is poisoned)
 * @locks part->write_mu held; the sync job is paused */
[[nodiscard]] int seglog_journal_leave(struct sti_storage_partition *part, struct sti_err *err);
/* Report the result of a frame to a partition, and count down member.reports.
 * @param file  the file in which the frame is synced; -1: the records need a sync of their own */
void seglog_member_report(const struct seglog_slot *slot, int file);
/* The synced end has moved. Update the durable end, and release pins. @locks part->mu held */
void seglog_member_synced(struct sti_storage_partition *part);
/* The log was truncated or reset. Move all ends back to the written end. @locks part->mu held */
void seglog_member_truncated(struct sti_storage_partition *part);
/* Hand the pins of a partition that is being closed to the journal, after its last sync. */
void seglog_member_close(struct sti_storage_partition *part);
/* Request the background syncs that release the pins of a file. */
void seglog_members_sync(struct seglog_store *store, int file);
/* Allocate the record of the closed partition `name`, without pins. */
struct seglog_unreplayed *seglog_unreplayed_new(const char *name);
/* The closed partition `name` no longer needs its entries: it was replayed or removed. */
void seglog_journal_forget(struct seglog_journal *journal, const char *name);

/* ---- journal_read.c */
/* The entries of a journal, in memory. */
struct seglog_entries {
    uint8_t *data[2];
    const uint8_t **entries; /* sorted by partition, segment and position */
    size_t count;
    uint64_t bytes;           /* of the frames that have them */
    const char *token_suffix; /* of the format */
    uint32_t missing_count;   /* files of the format that do not exist */
    bool unreadable;          /* the disk could not read a block */
    const char *bad_file;     /* NULL, or the file in which a needed frame is missing, */
    uint64_t bad_pos;         /* and the position of that frame */
};
/* Read the frames `from_number` to `to_number`; with 0, those that the newest frame needs.
 * seglog_entries_free must follow. @return 0; EPROTONOSUPPORT (a newer format); another errno */
int seglog_entries_read(struct seglog_entries *out, const struct seglog_store *store,
                        uint64_t from_number, uint64_t to_number);
/* The same for all frames of the file SEGLOG_JOURNAL_V1. */
int seglog_entries_read_v1(struct seglog_entries *out, const struct seglog_store *store);
void seglog_entries_free(struct seglog_entries *entries);
/* Get the folder of entry `first`. @return the subscript after the last entry with its token */
size_t seglog_entries_group(const struct seglog_entries *entries, size_t first,
                            char name[NAME_MAX + 1]);

/* ---- journal_replay.c */
/* At the start, replay all partitions, and fill journal->unreplayed. If files are missing, rename
 * all tokens to SEGLOG_JOURNAL_LOST, for the next open of their partitions.
 * @param found  out: the journal has files
 * @return as seglog_journal_start */
[[nodiscard]] int seglog_replay_all(struct seglog_journal *journal, bool *found,
                                    struct sti_err *err);
/* Before an open, replay the partition `name` if it still needs its entries.
 * @return STI_OK, STI_E_IO, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
[[nodiscard]] int seglog_replay_partition(struct seglog_journal *journal, const char *name,
                                          struct sti_err *err);

#endif /* STORAGE_MMAP_JOURNAL_H */
