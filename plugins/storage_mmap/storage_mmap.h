/* storage_mmap.h -- the structures and functions that the files of this plugin share.
 *
 * Terms. The "checkpoint" is the file recovery-point, which lists the segments that were closed and
 * synced. A partition is "poisoned" after a failed write or sync, and "corrupt" while it has a
 * corrupted range; both refuse appends. Data is "published" when readers can see it. The "writer"
 * is the thread that holds part->write_mu. Data is "synced" in its segment, and "durable" if it is
 * synced there or in the journal (journal.h). The synced end of streamit/storage.h is the durable
 * end.
 *
 * Locks, in the order in which they may nest:
 *
 *   - part->write_mu, held during I/O: append, trim, truncate, reset, replace, close, and the
 *     release of reserved space. Readers never take it. A staged log is locked before its
 *     partition.
 *   - part->side_mu, held during I/O: small files, and the indexes of closed segments. Reads that
 *     must not wait never take it.
 *   - store->files_mu, held briefly: the LRU list of open files.
 *   - part->mu, held briefly: segments, offsets, cursors, pending index entries, jobs.
 *
 * store->table_mu is taken with no other lock held. Its holder may take part->mu, and may try
 * write_mu but never waits for it.
 *
 * While a partition is being opened, it is private to one thread and needs no locks.
 */
#ifndef STORAGE_MMAP_H
#define STORAGE_MMAP_H

#include <dirent.h>
#include <errno.h>
#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/uio.h>

#include "lib/base/assert.h"
#include "lib/base/disk_reserve.h"
#include "lib/base/list.h"
#include "lib/base/xalloc.h"
#include "lib/limits/descriptors.h"
#include "lib/limits/fair_queue.h"
#include "streamit/engine.h"
#include "streamit/fault.h"
#include "streamit/log_files.h"
#include "streamit/minmax.h"
#include "streamit/plugin.h"
#include "streamit/storage.h"

#define SEGLOG_BUCKETS       1024u
#define SEGLOG_NAME_LEN      STI_LOG_NAME_LEN
#define SEGLOG_POS_MAX       STI_LOG_POS_MAX
#define SEGLOG_INDEX_ENTRY   STI_INDEX_ENTRY_LEN
#define SEGLOG_TIME_ENTRY    STI_TIME_ENTRY_LEN
#define SEGLOG_INDEX_UNKNOWN 0xffffffffu /* the index has not been checked yet */
#define SEGLOG_CURSORS       4u

/* A smaller log of one segment is not synced early (flush.c). */
#define SEGLOG_SMALL_LOG_BYTES (16u << 20)

/* Syncs at once that acknowledgements wait for: half of the executor's least default size. */
#define SEGLOG_AWAITED_SYNCS_MAX 16

#define SEGLOG_TOPIC_LEN_MAX    249 /* as in Kafka */
#define SEGLOG_FOLDER_NAME_LEN  300 /* a buffer for "<topic>-<partition>" */
#define SEGLOG_DELETED_NAME_LEN 96  /* a buffer for seglog_store_deleted_name */
#define SEGLOG_BOOT_ID_LEN      36

#define SEGLOG_DELETED_SUFFIX   ".deleted"
#define SEGLOG_START_SUFFIX     ".start"      /* <20 digits>.start: an empty log start marker */
#define SEGLOG_FILE_SYNC_FAILED "sync-failed" /* empty marker: bypass the page cache at open */
#define SEGLOG_ASIDE_SUFFIX     ".aside"

#define SEGLOG_CRC_FROM    21u         /* the first byte of a batch that its CRC covers */
#define SEGLOG_SCRUB_NEVER 0xffffffffu /* the scrub skips the partition */

/* Values of the parameters `nowait` and `by_pos`. */
#define SEGLOG_MAY_WAIT    false
#define SEGLOG_BY_OFFSET   false
#define SEGLOG_BY_POSITION true

struct seglog_store;
struct sti_storage_partition;

struct seglog_conf {
    const char *folder; /* NULL or "": <data_dir>/<instance> */
    int64_t max_open_files;
    int64_t idle_close_ms;
    int64_t reserve_bytes_max;
    int64_t max_maps;
    int64_t tail_cache_bytes;
    int64_t scrub_bytes_per_s, scrub_delay_ms, scrub_interval_ms;
    int64_t flush_group_bytes_max;
    int64_t journal_bytes_max, journal_interval_ms, journal_burst_syncs;
};

struct seglog_metrics {
    struct sti_metric *appended_bytes, *appends, *rolls, *syncs, *sync_errors, *open_files, *maps,
        *recovered_bytes, *truncated_bytes, *index_rebuilds, *poisoned, *corrupt_ranges, *disk_full,
        *held_files, *read_bytes, *slice_bytes, *scrub_bytes, *scrub_passes, *scrub_corrupt,
        *scrub_indexes, *scrub_differs, *scrub_progress, *log_bytes, *memory_bytes, *segments;
    struct sti_metric *tail_bytes; /* of all instances */
    struct sti_histogram *sync_us;
    struct sti_metric *journal_syncs;
};

/* A task or timer that may outlive its partition. `fn` runs in state RUNNING. Its last action is to
 * set the state to IDLE or POSTED, under part->mu. A close changes POSTED to ABANDONED; the job
 * then frees itself instead of running. */
enum seglog_job_state {
    SEGLOG_JOB_IDLE,
    SEGLOG_JOB_POSTED,
    SEGLOG_JOB_RUNNING,
    SEGLOG_JOB_ABANDONED
};
struct seglog_job {
    struct sti_timer timer;     /* runs an armed job */
    struct fair_task fair_task; /* runs a posted job */
    struct fair_queue *queue;   /* of `fair_task` */
    _Atomic int state;
    struct seglog_store *store;
    struct sti_storage_partition *part;
    void (*fn)(struct seglog_job *job);
};

/* The last syncs that acknowledgements have waited for (sync_time.c). */
struct seglog_awaited {
    pthread_mutex_t mu; /* a leaf lock */
    uint32_t slow_bits; /* one for each sync; the lowest is the newest */
    uint64_t slow_us;   /* the mean duration of the slow ones */
    uint64_t last_us;   /* the end of the newest */
    bool advised;
};

/* One instance of the plugin. */
struct seglog_store {
    const struct sti_host *host;
    const struct seglog_conf *conf;
    struct seglog_metrics metrics;
    struct sti_collector collector;
    struct seglog_journal *journal;       /* NULL before start */
    struct list_node claim;               /* in the list of folder.c */
    char *claimed;                        /* the real path of the option `folder`, or NULL */
    int dir_fd;                           /* <data_dir>/<instance>, -1 before start */
    _Atomic bool no_fallocate;            /* segments reserve no space on this file system */
    _Atomic bool name_synced;             /* this process has synced the folder's name */
    _Atomic bool counts_inodes;           /* the file system has reported a free inode */
    _Atomic bool few_inodes;              /* the last result of seglog_space had few free inodes */
    char boot_id[SEGLOG_BOOT_ID_LEN + 1]; /* the kernel's boot ID; "" if unknown */
    _Atomic uint64_t free_bytes;          /* the last result of seglog_space; UINT64_MAX: none */
    _Atomic uint64_t unreserved_us;       /* last release of idle reservations; 0: never */
    _Atomic uint64_t behind_us;           /* the earliest time for the next write-behind */
    _Atomic uint32_t fast_count;          /* fast partitions: see spare.c */

    bool separate; /* the option `folder` is set */
    bool missing;  /* the instance has started without its disk; dir_fd stays -1 */
    struct {       /* disk.c */
        struct sti_task task;
        _Atomic uint64_t due_us;
        _Atomic uint64_t ended; /* the number of probes that have run or were skipped */
        _Atomic bool active;    /* it is posted or runs */
        _Atomic bool queued;    /* it waits for a thread */
        _Atomic int error;      /* its last result: 0 or an errno */
    } probe;
    struct { /* reserve.c */
        struct sti_task task;
        _Atomic uint32_t requests;     /* the thread that raises it to 1 posts the task */
        _Atomic uint64_t least_bytes;  /* by the size of the disk; 0: it was not measured yet */
        _Atomic uint64_t replay_bytes; /* what a replay of the journal may need */
        _Atomic bool was_refused;      /* a write has found no space, and no probe has since */
        _Atomic int refusal;           /* 0, or the errno of a probe for which there was room */
    } reserve;

    pthread_mutex_t table_mu; /* protects the hash table of open partitions */
    struct sti_storage_partition *table[SEGLOG_BUCKETS];
    _Atomic uint32_t open_count;

    struct seglog_awaited awaited;

    pthread_mutex_t files_mu;
    struct list files; /* open files, in approximate LRU order: newest first */
    uint32_t file_count;
    _Atomic int64_t map_count;
    _Atomic int64_t anchor_count; /* see `anchor` in struct seglog_segment */
    int64_t tail_bytes_max;
    struct descriptors descriptors;
    _Atomic int64_t lent_count;     /* files that slices keep open */
    uint64_t evict_us;              /* when the timer fires next */
    uint64_t idle_check_us;         /* when the timer next looks for idle files */
    uint64_t crowded_us;            /* when a limit last closed an active segment; 0: not lately */
    struct seglog_scrub *scrub;     /* NULL if the scrub is disabled */
    struct seglog_job *evict_timer; /* the timer that closes idle and excess files */
    bool stopping;

    struct fair_queue fair_queue;   /* of background jobs, by topic, and of removals */
    struct fair_queue urgent_syncs; /* of the syncs that acknowledgements wait for, by topic */
    struct fair_queue reads;        /* of reads that may wait for a separate disk, by topic */
    struct sti_work *work;          /* counts posted tasks and open files */
};

/* The last `len` published bytes of an active segment (tail_cache.c). */
struct seglog_tail {
    uint8_t *data; /* NULL: there is no cache */
    uint32_t len, capacity;
    uint32_t unread; /* bytes appended since the last read of the cache */
};

/* The open files of a segment, and its memory map. References are held by the segment, by each
 * operation in progress, and by each slice. The last one closes the files. */
struct seglog_file {
    struct sti_shared shared;      /* must be first */
    struct sti_task task;          /* closes the file on the executor */
    struct sti_slice_owner lender; /* the owner of slices: see seglog_file_lend */
    _Atomic uint32_t slice_count;
    int log_fd;
    _Atomic int index_fd;   /* -1 until a lookup needs it; written under files_mu */
    _Atomic(uint8_t *) map; /* NULL until a reader needs the map */
    size_t map_len;         /* length of the present or future map; constant */
    _Atomic uint64_t used_us;
    _Atomic bool dirty; /* a hint: the file has unsynced bytes */
    struct seglog_store *store;
    struct sti_storage_partition *part;   /* @locks files_mu; NULL outside the LRU list */
    struct seglog_segment *seg;           /* @locks part->mu; NULL once detached */
    struct seglog_tail tail;              /* @locks part->mu */
    struct list_node node;                /* @locks files_mu */
    uint64_t queued_us;                   /* @locks files_mu; used_us at the last insertion */
    struct seglog_segment *unreserve_seg; /* after eviction: the segment to shrink */
    struct sti_storage_partition *unreserve_part; /* its partition, with write_mu held; or NULL */
    uint8_t cold_appends; /* @locks write_mu; appends that still reserve nothing, after a reopen */
    bool released;        /* removed from the LRU list */
};

/* A segment. Fields are written under part->mu; only the writer uses those marked (w). */
struct seglog_segment {
    int64_t base_offset;
    uint64_t serial; /* changes when the segment is truncated or replaced */
    struct seglog_file *file;
    int64_t max_timestamp;       /* closed segments: largest timestamp; -1: none */
    uint32_t size;               /* published bytes */
    uint32_t write_size;         /* (w) written bytes; exceeds `size` during an append */
    uint32_t size_max;           /* size limit, and the length of the map */
    uint32_t reserved_end;       /* (w) space is allocated up to here */
    uint32_t synced_size;        /* bytes that are synced in this file */
    uint32_t journaled_size;     /* the bytes up to here are durable, with the journal */
    uint32_t behind_size;        /* the write-behind has covered the bytes up to here */
    uint32_t index_count;        /* closed segments: index entries, or SEGLOG_INDEX_UNKNOWN */
    uint32_t first_crc;          /* the CRC in the header of the first batch */
    uint32_t last_crc, last_pos; /* CRC and position of the last batch */
    int32_t last_epoch;          /* the last leader epoch up to here; -1: none */
    /* Until this time, reads trust the batches from appended_from on (trust.c). */
    uint32_t appended_from, appended_next; /* appended_next: its value after the next renewal */
    uint64_t appended_until_us;
    /* Until this time, the bytes from this position on are taken to be in the page cache. */
    uint32_t fresh_from;
    uint64_t fresh_until_us;
    /* Not 0 if the file was truncated and has not been synced since. A power failure can then
     * restore the old tail, which recovery must not mistake for new data. So the next append either
     * has an epoch above `cut_epoch`, or syncs the file first. Each truncation has its own number,
     * so that a sync clears only the one that it covered. */
    uint64_t cut;
    /* NULL, or a map that is never read, after an eviction with unsynced data. It keeps the inode in
     * memory without a descriptor, so that Linux cannot forget a write error before the next sync,
     * after which the journal drops its copy. */
    void *anchor;
    bool exists;     /* the files have been created */
    bool unscanned;  /* this process has neither written nor scanned the whole segment */
    bool unverified; /* not compared with the checkpoint yet: see seglog_segment_verify */
    bool pinned;     /* the file must not be evicted, or opened by name */
};

/* The index state of the active segment. Pending entries are not in the files yet. */
struct seglog_index {
    uint8_t *entries, *time_entries; /* the pending entries, encoded */
    uint32_t flushed, time_flushed;  /* entries in the files */
    uint16_t pending, time_pending, capacity, time_capacity;
    uint64_t unindexed_bytes;     /* log bytes since the last entry */
    int64_t max_timestamp;        /* -1: none */
    int64_t max_timestamp_offset; /* last offset of the batch with max_timestamp */
    int64_t last_time;            /* timestamp of the last time entry, -1: none */
    bool time_lost;               /* entries were lost: the time index file must be emptied */
};

/* The position at which a sequential reader continues. */
struct seglog_cursor {
    int64_t offset;
    uint64_t serial; /* the segment's serial; 0: unused */
    uint32_t pos;
    bool cold; /* the reader has needed the disk, and has not caught up since */
};

/* Batches of one segment that have been checked, and that reads trust until a time (trust.c). */
struct seglog_checked {
    uint64_t serial, until_us;
    int64_t from_offset, to_offset;
    uint32_t from_pos, to_pos;
    uint32_t wanted_pos; /* part->ahead_job checks up to here */
};

/* A corrupted or missing range of the log. The ends are exclusive. */
struct seglog_corruption {
    int64_t base_offset; /* identifies the segment */
    int64_t from_offset, to_offset;
    uint32_t from_pos, to_pos;
    uint32_t crc; /* CRC of the corrupted bytes; 0 if unknown */
};

/* A sync request that has not completed yet. */
struct seglog_waiter {
    struct seglog_waiter *next;
    struct sti_storage_sync *op;
    int64_t until;
};

/* The write rate of a partition, and the files for its next segment (spare.c). */
struct seglog_spare {
    struct seglog_job *job;           /* @locks mu; NULL until it is first needed */
    uint64_t until_us;                /* @locks mu; the partition is fast until then */
    uint64_t sample_us, sample_bytes; /* @locks write_mu; the current measurement of the rate */
    uint32_t step;          /* bytes to reserve at once; 0: not fast. Written under both locks */
    _Atomic uint32_t bytes; /* reserved in the spare log; 0: there are no spare files */
};

/* Consecutive records, and the position after them in the segment of the last one. */
struct seglog_range {
    int64_t from, to;
    uint32_t end_pos;
};

/* The part of a partition in the journal (journal_member.c). @locks part->mu, unless noted */
struct seglog_member {
    int64_t token;             /* -1: none. Constant while `ready` */
    int64_t pinned_until[2];   /* each file is needed until this offset is synced; 0: it is not */
    struct seglog_range ahead; /* the newest records that a synced frame has */
    uint64_t frame_serial;     /* @locks journal->mu; the last frame with a slot; 0: none */
    uint32_t slot;             /* @locks journal->mu; its subscript there */
    _Atomic uint32_t reports;  /* slots that the task is about to report */
    _Atomic bool ready;        /* the token is durable, and may be used */
    _Atomic bool has_entries;  /* the journal may have entries that count */
    bool unsettled;            /* seglog_token_settle is due */
    bool must_revoke;          /* the entries may differ from the log, so appends must wait */
    uint32_t waiting_bytes;    /* of the active segment, that are not durable (journal_pace.c) */
    uint32_t busy_bytes;       /* their decaying maximum while the disk was busy */
    uint64_t busy_until_us;    /* when that expires */
};

struct sti_storage_partition {
    struct seglog_store *store;
    struct sti_storage_partition *table_next;
    const struct sti_storage_events *events;
    void *events_ctx;
    pthread_mutex_t write_mu, side_mu, mu;
    pthread_cond_t changed; /* signalled when a job stops running */

    /* @locks mu */
    struct sti_storage_settings settings;
    struct seglog_segment **segs; /* sorted by base offset; the last is active */
    uint32_t seg_count, seg_capacity;
    uint64_t serial_next;
    struct seglog_index index; /* only the writer changes it */
    int64_t log_start, written_end;
    int64_t synced_end, durable_end; /* synced_end <= durable_end <= written_end */
    int32_t last_epoch;
    int32_t epoch_end; /* from open: all batches have a lower epoch; 0: unknown */
    uint32_t corruption_count;
    struct seglog_corruption *corruption;
    struct seglog_cursor cursors[SEGLOG_CURSORS];
    uint32_t cursor_next, ahead_turn;
    struct seglog_checked checked[SEGLOG_CURSORS];
    struct seglog_job *ahead_job; /* NULL until it is first needed */
    _Atomic bool poisoned, corrupt;
    _Atomic bool no_readers; /* the last append had STI_APPEND_NO_READERS */
    _Atomic bool opened;     /* seglog_open has finished: other threads may use the segments */
    bool dir_dirty;
    bool staged;          /* a staged log: closing it deletes its folder */
    int64_t start_marker; /* (w) the offset of the .start file; -1: none */
    int32_t cut_epoch;    /* (w) the highest epoch of any truncated tail */
    uint64_t bytes, recovered_bytes, truncated_bytes;
    bool journal_lost; /* the open has found SEGLOG_JOURNAL_LOST */

    /* Flushing. @locks mu */
    struct seglog_job *sync_job, *tick_job;
    struct seglog_waiter *waiters;
    struct seglog_member member;
    int64_t direct_end;   /* acknowledgements wait for a sync of the segments up to here */
    int64_t notified_end; /* of the last event `synced` */
    int64_t sync_target;
    bool sync_paused; /* no sync job may start */
    bool notifying;   /* a thread is raising the event `synced` */

    /* Verification of a position that a reader found corrupted (verify.c). @locks mu */
    struct seglog_job *verify_job; /* NULL until it is first needed */
    bool closing;                  /* no job may start for readers or spare files */
    int64_t verify_base;
    uint64_t verify_serial, verify_us; /* verify_us: start of the last verification */
    uint32_t verify_pos;

    struct seglog_spare spare;

    /* The writer's state. @locks write_mu */
    int64_t first_ms;               /* first append to the active segment; -1: unknown, 0: empty */
    _Atomic int64_t recovery_point; /* as in the checkpoint; written under side_mu */
    _Atomic bool boot_recorded;     /* the checkpoint has the current boot ID */

    int32_t partition;
    uint8_t topic_id[16];

    uint32_t scrub_pass; /* @locks table_mu; the last pass, or SEGLOG_SCRUB_NEVER */
    char name[];         /* the folder's name: "<topic>-<partition>" */
};

/* True if descriptors or memory ran out. No sync has failed then, so a retry is safe. */
static inline bool seglog_is_retriable(int status)
{
    return status == STI_E_RESOURCE_EXHAUSTED || status == STI_E_NO_MEMORY;
}

/* Return true if a batch begins at offset *next (-1 accepts any offset). In that case, advance
 * *next to the offset after the batch. */
static inline bool seglog_follows(int64_t *next, int64_t base_offset, int64_t last_offset)
{
    bool follows = (*next < 0 || base_offset == *next) && last_offset >= base_offset;
    if (follows) {
        *next = last_offset + 1;
    }
    return follows;
}

/* The offset after the last batch of segment `i`. @locks part->mu held */
static inline int64_t seglog_segment_end(const struct sti_storage_partition *part, uint32_t i)
{
    return i + 1 < part->seg_count ? part->segs[i + 1]->base_offset : part->written_end;
}

/* ---- The slots of struct sti_storage. streamit/storage.h describes them and their errors. */
[[nodiscard]] int seglog_open(void *self, const struct sti_storage_open *args,
                              struct sti_storage_partition **out, struct sti_storage_state *state,
                              struct sti_err *err);
[[nodiscard]] int seglog_close(struct sti_storage_partition *part, struct sti_err *err);
[[nodiscard]] int seglog_discard(struct sti_storage_partition *part, struct sti_err *err);
[[nodiscard]] int seglog_configure(struct sti_storage_partition *part,
                                   const struct sti_storage_settings *settings,
                                   struct sti_err *err);
void seglog_state(struct sti_storage_partition *part, struct sti_storage_state *out);
void seglog_usage(struct sti_storage_partition *part, struct sti_storage_usage *out);
int seglog_append(struct sti_storage_partition *part, struct sti_storage_append *op);
int seglog_read(struct sti_storage_partition *part, struct sti_storage_read *op);
[[nodiscard]] int seglog_headers(struct sti_storage_partition *part, int64_t offset,
                                 int64_t end_offset,
                                 int (*visit)(void *arg, const struct sti_batch_header *header),
                                 void *arg, struct sti_err *err);
[[nodiscard]] int seglog_offset_for_time(struct sti_storage_partition *part, int64_t timestamp_ms,
                                         int64_t *offset, int64_t *found_ms, struct sti_err *err);
int seglog_sync(struct sti_storage_partition *part, struct sti_storage_sync *op);
[[nodiscard]] int seglog_truncate(struct sti_storage_partition *part, int64_t offset,
                                  struct sti_err *err);
[[nodiscard]] int seglog_reset(struct sti_storage_partition *part, int64_t offset,
                               struct sti_err *err);
[[nodiscard]] int seglog_trim(struct sti_storage_partition *part, int64_t new_start,
                              struct sti_err *err);
[[nodiscard]] int seglog_roll_expired(struct sti_storage_partition *part, struct sti_err *err);
int seglog_closed_segment(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                          uint64_t *bytes, int64_t *max_timestamp);
[[nodiscard]] int seglog_stage(struct sti_storage_partition *part, int64_t *from, int64_t *to,
                               struct sti_storage_partition **staged, struct sti_err *err);
[[nodiscard]] int seglog_replace(struct sti_storage_partition *part,
                                 struct sti_storage_partition *staged, struct sti_err *err);
void seglog_inspect(struct sti_storage_partition *part, int64_t offset);
int seglog_corruption(struct sti_storage_partition *part, int64_t *from, int64_t *to);
[[nodiscard]] int seglog_blob_put(struct sti_storage_partition *part, const char *name,
                                  const void *data, size_t len, struct sti_err *err);
[[nodiscard]] int seglog_blob_get(struct sti_storage_partition *part, const char *name, void **data,
                                  size_t *len, struct sti_err *err);
[[nodiscard]] int seglog_space(void *self, struct sti_storage_space *out, struct sti_err *err);
[[nodiscard]] int seglog_store_remove(void *self, const struct sti_partition_id *id,
                                      struct sti_err *err);
[[nodiscard]] int seglog_store_list(void *self,
                                    int (*visit)(void *arg, const struct sti_partition_id *id),
                                    void *arg, struct sti_err *err);

/* ---- store.c */
/* Create and lock the instance's folder, replay the journal, start the scrub, and resume removals.
 * @return as seglog_folder_open and seglog_journal_start */
[[nodiscard]] int seglog_store_start(struct seglog_store *store, struct sti_err *err);
/* folder.c: check the instance's folder without writing, and refuse it to the other instances of
 * this process until seglog_folder_release, which must also follow a failure.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int seglog_folder_claim(struct seglog_store *store, struct sti_err *err);
void seglog_folder_release(struct seglog_store *store);
/* Open and lock it as dir_fd. @return also STI_E_IN_USE, STI_E_IO, STI_E_DISK_FULL */
[[nodiscard]] int seglog_folder_open(struct seglog_store *store, struct sti_err *err);
/* True if a folder has an entry that is named like a partition, or cannot be listed. With
 * `foreign`, only an entry that lacks the metadata of a partition counts. */
bool seglog_folder_has_partitions(int dir_fd, bool foreign);
/* Read a small file of the folder from the device. @return 0, or the errno of a disk failure */
int seglog_folder_probe(int dir_fd, bool separate);
/* Fail if the instance has started without its disk. @return STI_OK, STI_E_IO */
[[nodiscard]] int seglog_disk_check_present(const struct seglog_store *store, struct sti_err *err);
/* Check the disk. Any thread.
 * @return STI_OK; STI_E_IO: it is missing or has failed */
[[nodiscard]] int seglog_disk_check(struct seglog_store *store, struct sti_err *err);
/* The slot `probe` of struct sti_storage. */
uint64_t seglog_disk_probe(void *self);
/* Like seglog_read, but a read that may wait for a separate disk runs on the threads of that
 * disk. */
int seglog_disk_read(struct sti_storage_partition *part, struct sti_storage_read *op);
/* Make the name of the instance's folder durable, once per process. This is done before the first
 * partition is created, so that startup does not wait for the disk.
 * @return 0 or an errno
 * @thread any */
int seglog_store_sync_name(struct seglog_store *store);
/* Stop the timers, and wait for all tasks and open files. All partitions must be closed.
 * @return STI_OK, STI_E_TIMED_OUT
 * @thread main */
[[nodiscard]] int seglog_store_stop(struct seglog_store *store, uint32_t deadline_ms,
                                    struct sti_err *err);
/* Add a partition to the table of open partitions. @return STI_OK, STI_E_IN_USE */
[[nodiscard]] int seglog_store_register(struct seglog_store *store,
                                        struct sti_storage_partition *part, struct sti_err *err);
/* Remove a partition from the table of open partitions. */
void seglog_store_unregister(struct seglog_store *store, struct sti_storage_partition *part);
/* Rename a partition's folder, which frees its name and keeps its data. The caller syncs the
 * instance's folder.
 * @return 0 or an errno */
int seglog_store_set_aside(struct seglog_store *store, const char *name);
/* Make a random name for a folder that the next startup will remove. */
void seglog_store_deleted_name(struct seglog_store *store, const uint8_t topic_id[16],
                               int32_t partition, char out[SEGLOG_DELETED_NAME_LEN]);
/* Remove an unused folder on the executor. */
void seglog_store_post_removal(struct seglog_store *store, const char *name);
/* Allocate an idle job. `part` may be NULL. */
struct seglog_job *seglog_job_new(struct seglog_store *store, struct sti_storage_partition *part,
                                  void (*fn)(struct seglog_job *job));
/* Run a job of a partition in a fair queue, by topic. The job must be idle, or must be the
 * caller. */
void seglog_job_post(struct seglog_job *job, struct fair_queue *queue);
/* Run a job at the time `due_us`. The job must be idle, or must be the caller. */
void seglog_job_arm(struct seglog_job *job, uint64_t due_us);
/* Cancel the timer of a job. @return true if the job was armed; it is idle again */
bool seglog_job_cancel(struct seglog_job *job);

/* ---- partition.c */
/* Open an empty staged log with the settings of `part`. @return as the slot `open` */
[[nodiscard]] int seglog_open_staged(struct sti_storage_partition *part,
                                     struct sti_storage_partition **out, struct sti_err *err);
/* Set the gauges that sum up all open partitions. */
void seglog_collect(struct sti_collector *collector, const struct sti_metrics_visitor *visitor,
                    void *arg);
/* Update the gauges of the open partitions. @return the bytes of their logs @locks none */
uint64_t seglog_measure(struct seglog_store *store);
/* Refuse appends until the partition is reopened. The first call logs the error and raises the
 * event `failed`.
 * @locks none, except write_mu */
void seglog_poison(struct sti_storage_partition *part, const struct sti_err *err);
/* Make the next open of the partition `name` bypass the page cache. After a failed write or sync,
 * Linux may keep pages as clean that never reached the disk. Errors are ignored. */
void seglog_mark_sync_failed(const struct seglog_store *store, const char *name);
/* Write the folder name "<topic>-<partition>". @return STI_OK, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int seglog_name_format(char *out, size_t len, const struct sti_partition_id *id,
                                     struct sti_err *err);
/* Open the partition's folder. @return a descriptor, or -1 with errno set */
int seglog_part_dir(const struct sti_storage_partition *part);
/* Open a file of a segment, such as its ".log". @return a descriptor, or -1 with errno set */
int seglog_part_file(const struct sti_storage_partition *part, int64_t base_offset,
                     const char *suffix, int flags);
/* Sync the partition's folder. @return 0 or an errno */
int seglog_part_dir_sync(const struct sti_storage_partition *part);
/* Check whether a folder holds a partition, and read its topic ID.
 * @return 0; ENOENT (neither metadata nor a log); EPROTO (the metadata is missing or corrupted);
 * EPROTONOSUPPORT (a newer format); another errno if the folder cannot be read */
int seglog_part_probe(int dir_fd, uint8_t topic_id[16]);

/* ---- file.c */
/* Read `len` bytes, or fewer at the end of the file.
 * @return 0 or an errno; EAGAIN if `nowait` is set and the read would wait for the disk */
int seglog_pread(int fd, void *buf, size_t len, uint64_t pos, bool nowait, size_t *got);
/* Write all of `data` at `pos`. @return 0 or an errno */
int seglog_pwrite(int fd, const uint8_t *data, size_t len, uint64_t pos);
/* seglog_pread as a callback for sti_log_walk_init. `ctx` points to the descriptor. */
int seglog_fd_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got);
/* The number of bytes that this thread has read with seglog_pread so far. */
uint64_t seglog_pread_total(void);
/* Create a file object that owns the descriptor. The caller has one reference.
 * @return NULL if the file lock fails; the descriptor stays the caller's */
struct seglog_file *seglog_file_new(struct sti_storage_partition *part, int log_fd,
                                    uint32_t size_max);
/* Give a new file to a segment that has none. The segment takes its own reference.
 * @locks part->mu and files_mu not held */
void seglog_file_attach(struct sti_storage_partition *part, struct seglog_segment *seg,
                        struct seglog_file *file);
/* True if a slice may keep the file open. The number of such files is limited. */
bool seglog_file_may_lend(const struct seglog_file *file);
/* Take a reference for a slice. @return the owner of the slice */
struct sti_slice_owner *seglog_file_lend(struct seglog_file *file);
/* True if the file is mapped, or max_maps allows another map. */
bool seglog_file_may_map(const struct seglog_file *file);
/* Open the offset index for lookups, unless it is open. It is closed with `file`. A missing index
 * is created empty.
 * @return file->index_fd; -1 after an error, or if the segment is being replaced or was deleted
 * @locks none, except write_mu */
int seglog_file_index(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                      struct seglog_file *file);
/* Get a reference to the file of a segment, and open the file if necessary.
 * @param serial  0 matches any segment with that base offset
 * @return STI_OK; STI_E_NOT_FOUND (the segment was replaced or deleted); STI_E_DATA_LOSS (its file
 * is missing); STI_E_RESOURCE_EXHAUSTED; STI_E_NO_MEMORY; STI_E_DISK_FULL; STI_E_IO
 * @locks part->mu, files_mu and side_mu not held */
[[nodiscard]] int seglog_file_acquire(struct sti_storage_partition *part, int64_t base_offset,
                                      uint64_t serial, struct seglog_file **out,
                                      struct sti_err *err);
/* True if only the segment and the caller use the file, and no older descriptor of it is open.
 * @locks part->mu held, so that no reader can take a reference meanwhile */
bool seglog_file_is_unshared(const struct seglog_segment *seg, struct seglog_file *file);
/* Take a reference. @return `file` */
struct seglog_file *seglog_file_ref(struct seglog_file *file);
/* Drop a reference. NULL is ignored. */
void seglog_file_unref(struct seglog_file *file);
/* Count a file outside the LRU list against max_open_files: `change` is 1 or -1. */
void seglog_file_charge(struct seglog_store *store, int change);
/* Separate a segment from its file. The caller unlocks part->mu, then calls seglog_file_release.
 * @return the file, or NULL
 * @locks part->mu held */
struct seglog_file *seglog_file_detach(struct seglog_segment *seg);
/* Remove a detached file from the LRU list, and drop the segment's reference. NULL is ignored. */
void seglog_file_release(struct seglog_file *file);
/* Detach and release the file of a segment, if it has one. @locks part->mu not held */
void seglog_file_drop(struct sti_storage_partition *part, struct seglog_segment *seg);
/* Release the `anchor` of a segment, if it has one. @locks part->mu held */
void seglog_file_unanchor(struct seglog_store *store, struct seglog_segment *seg);
/* Map a published range and load its pages. The caller's reference keeps the memory valid.
 * @return STI_OK, STI_E_WOULD_BLOCK, STI_E_IO, STI_E_NO_MEMORY, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int seglog_file_memory(struct seglog_file *file, uint64_t pos, uint64_t len,
                                     bool nowait, const uint8_t **out, struct sti_err *err);
/* Make a slice with a copy of a published range.
 * @param keep  the slice also carries the descriptor, and keeps the file open
 * @return STI_OK, STI_E_WOULD_BLOCK, STI_E_IO, STI_E_NO_MEMORY */
[[nodiscard]] int seglog_file_copy(struct seglog_file *file, uint64_t pos, uint64_t len, bool keep,
                                   bool nowait, struct sti_slice *out, struct sti_err *err);
/* Make a slice with a copy of `data`, and no file. @return false if memory has run out */
bool seglog_slice_copy(const uint8_t *data, size_t len, struct sti_slice *out);

/* ---- tail_cache.c. @locks part->mu held */
/* Complete a read from the cache, except for its `done`.
 * @param end_pos  out: the position in the active segment after the last batch
 * @return false if the read must use the file; `op` is unchanged then */
bool seglog_tail_read(struct sti_storage_partition *part, struct sti_storage_read *op,
                      uint32_t *end_pos);
/* A read has used the file of a segment from `pos` on. Create or grow the cache if that would
 * help. */
void seglog_tail_missed(struct sti_storage_partition *part, uint64_t serial, uint32_t pos);
/* Add batches of `len` bytes in all, as they are published. `file` may be NULL. */
void seglog_tail_append(struct seglog_file *file, struct sti_append_batch *const *batches,
                        uint32_t count, uint64_t len);
/* Free the cache of a file. NULL is ignored. */
void seglog_tail_free(struct seglog_file *file);

/* ---- trust.c; view.h has the functions for readers */
/* Trust the batches that are about to be published. @locks part->mu held */
void seglog_trust_appended(struct seglog_segment *seg, uint64_t now_us);

/* ---- segment.c */
/* Allocate a segment that has no files yet. */
struct seglog_segment *seglog_segment_new(struct sti_storage_partition *part, int64_t base_offset);
/* Ensure that part->segs can take `more` segments.
 * @locks part->mu not held */
void seglog_segments_grow(struct sti_storage_partition *part, uint32_t more);
/* Add the new active segment to part->segs, which must have the capacity. @locks part->mu held */
void seglog_segment_append(struct sti_storage_partition *part, struct seglog_segment *seg);
/* The subscript of the last segment that begins at or below `offset`; 0 if there is none.
 * @locks part->mu or write_mu held */
uint32_t seglog_segment_find(const struct sti_storage_partition *part, int64_t offset);
/* The last segment, which takes the appends. */
struct seglog_segment *seglog_segment_active(const struct sti_storage_partition *part);
/* The timestamp by which retention judges a segment: `max_timestamp` if that is a plausible time,
 * and otherwise the modification time of the log file. */
int64_t seglog_segment_newest(const struct sti_storage_partition *part, int64_t base_offset,
                              int64_t max_timestamp);
/* Create and open the files of a segment, or use the spare files. An empty log file that a crash
 * left is reused; one with data is an error. A failure leaves no files behind.
 * @return STI_OK, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY, STI_E_IO
 * @locks part->write_mu held */
[[nodiscard]] int seglog_segment_create(struct sti_storage_partition *part,
                                        struct seglog_segment *seg, struct sti_err *err);
/* Delete the files of a segment. The log goes last, so that a crash leaves no orphaned index.
 * Readers that have the file open keep its data.
 * @return 0, or an errno if the log still exists
 * @locks part->side_mu not held */
int seglog_segment_unlink(struct sti_storage_partition *part, int64_t base_offset);
/* Free a segment that has been removed from part->segs. Readers keep its file. */
void seglog_segment_retire(struct sti_storage_partition *part, struct seglog_segment *seg);
/* Record the batch at `pos` as the last one of the segment so far. Recovery calls this. */
void seglog_segment_record_batch(struct seglog_segment *seg, uint32_t pos,
                                 const struct sti_batch_header *header);
/* Check that the log file `fd` is the one that the checkpoint describes. A different file is
 * recorded and reported as one corrupted range.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_IO
 * @thread any that may do I/O
 * @locks none, except write_mu */
[[nodiscard]] int seglog_segment_verify(struct sti_storage_partition *part, int64_t base_offset,
                                        uint64_t serial, int fd, struct sti_err *err);
/* Reserve disk space for `len` more bytes, and some extra. The extra grows with the segment, so
 * that a small partition reserves little. A fast partition reserves the rest of the segment.
 * @return 0 or an errno; after ENOSPC the log is unchanged
 * @locks part->write_mu held */
int seglog_segment_reserve(struct sti_storage_partition *part, struct seglog_segment *seg, int fd,
                           uint64_t len);
/* Free the space that is reserved after `size` bytes. The modification time is kept, because
 * seglog_segment_newest needs it.
 * @return true on success */
bool seglog_segment_shrink(int fd, uint32_t size);
/* Free the reserved space of a segment that may still take appends. @locks part->write_mu held */
void seglog_segment_unreserve(struct seglog_segment *seg, int fd);

/* ---- index.c */
/* Reads batch headers from a log file through a small buffer. */
struct seglog_walk {
    struct sti_log_walk log;
    int fd;
    bool nowait;
    uint8_t buf[512];
};
/* Prepare to read the first `limit` bytes of `fd`. */
void seglog_walk_init(struct seglog_walk *walk, int fd, uint64_t limit, bool nowait);
[[nodiscard]] int seglog_walk_header(struct seglog_walk *walk, uint64_t pos,
                                     struct sti_batch_header *out, struct sti_err *err);
/* Initialize an empty index. */
void seglog_index_init(struct seglog_index *index);
/* Free the pending entries, and leave the index empty and usable. */
void seglog_index_fini(struct seglog_index *index);
/* Account for one more batch. Entries are added once per `interval` bytes.
 * @locks part->mu held, if readers can see the index */
void seglog_index_add(struct seglog_index *index, int64_t interval, int64_t base_offset,
                      int64_t last_offset, uint32_t pos, uint64_t len, int64_t max_timestamp);
/* Write the pending entries of the active segment. A failure is only logged.
 * @param closing  also end the time index with the segment's largest timestamp
 * @locks part->write_mu held */
void seglog_index_flush(struct sti_storage_partition *part, int64_t base_offset, bool closing);
/* Write the pending entries and free their buffers, unless these are small.
 * @locks part->write_mu held */
void seglog_index_shrink(struct sti_storage_partition *part);
/* True if the pending entries must be written before another batch is added. */
bool seglog_index_full(const struct seglog_index *index);
/* Add the batches of a segment to `index`, from their headers. Stops at the first batch whose
 * offset is wrong, because its entry would mislead lookups. */
void seglog_index_fill(struct sti_storage_partition *part, struct seglog_index *index,
                       int64_t base_offset, int fd, uint32_t size);
/* Empty both index files of a segment.
 * @return STI_OK, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY, STI_E_IO */
[[nodiscard]] int seglog_index_restart(struct sti_storage_partition *part, int64_t base_offset,
                                       struct sti_err *err);
/* After a clean close, load part->index from the index files, without reading the log.
 * @return false if the files do not match the segment */
bool seglog_index_resume(struct sti_storage_partition *part, const struct seglog_segment *seg,
                         int64_t max_timestamp);
/* Find the last of `count` entries whose key is at most `key`. The key is the relative offset, or
 * with `by_pos` the position. If there is none, *rel_offset and *pos are 0.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_WOULD_BLOCK, STI_E_IO */
[[nodiscard]] int seglog_index_floor(int fd, uint32_t count, uint32_t key, bool by_pos, bool nowait,
                                     uint32_t *rel_offset, uint32_t *pos);
/* Like seglog_index_floor, for the pending entries.
 * @return true if one was found
 * @locks part->mu held */
bool seglog_index_floor_pending(const struct seglog_index *index, uint32_t key, bool by_pos,
                                uint32_t *rel_offset, uint32_t *pos);
/* Check the index of a closed segment, rebuild it if necessary, and count its entries.
 * @param rebuild  rebuild without a check, because an entry was found to be wrong
 * @return as seglog_index_restart; *count may be 0
 * @locks part->mu and side_mu not held */
[[nodiscard]] int seglog_index_check(struct sti_storage_partition *part, int64_t base_offset,
                                     uint64_t serial, struct seglog_file *file, uint32_t size,
                                     bool rebuild, uint32_t *count, struct sti_err *err);
/* Two consecutive entries of a time index. A timestamp of -1 means that the entry is absent. */
struct seglog_time_range {
    struct sti_time_entry older, reached;
};
/* Find the last time entry that is older than `timestamp`, and the entry after it. */
void seglog_time_find(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                      int64_t timestamp, struct seglog_time_range *out);

/* ---- log.c */
/* Start a new active segment at `base_offset`, which is the written end.
 * @return as seglog_segment_create; after an error the log is unchanged
 * @locks part->write_mu held */
[[nodiscard]] int seglog_roll(struct sti_storage_partition *part, int64_t base_offset,
                              struct sti_err *err);

/* ---- truncate.c */
/* Store the log start offset: in the checkpoint, which recovery uses, and in the file
 * log-start-offset, which is for tools.
 * @return 0 or an errno */
int seglog_start_write(struct sti_storage_partition *part, int64_t start);
/* The same with the reserve, if the log cannot be used otherwise. */
int seglog_start_write_urgently(struct sti_storage_partition *part, int64_t start);

/* ---- replace.c */
/* At an open without a checkpoint, check that part->segs has all offsets of the swap files.
 * @return STI_OK; STI_E_IO if it has not; the status of a failed read */
[[nodiscard]] int seglog_swaps_check_redundant(const struct sti_storage_partition *part, int dir_fd,
                                               struct sti_err *err);
/* At open, install the swap files that match the checkpoint's `listed` segments, and delete all
 * others.
 * @return 0 or an errno */
int seglog_swaps_recover(struct sti_storage_partition *part, int dir_fd,
                         const struct sti_log_segment *listed, uint32_t count);

/* ---- flush.c */
/* The function of part->sync_job. */
void seglog_flush_run(struct seglog_job *job);
/* The function of part->tick_job: the timer of the policy `interval`, and of retries. */
void seglog_flush_tick(struct seglog_job *job);
/* Apply the flush policy to data that has been published. @locks part->mu held */
void seglog_flush_appended(struct sti_storage_partition *part);
/* Request a sync up to offset `until` that acknowledgements wait for. @locks part->mu held */
void seglog_flush_direct(struct sti_storage_partition *part, int64_t until);
/* Raise the event `synced` if the durable end has moved, unless another thread is about to.
 * @locks part->mu held; released during the event */
void seglog_flush_notify(struct sti_storage_partition *part);
/* Post a write-behind if one is due after an append of `len` bytes; see flush.c.
 * @locks part->mu held */
void seglog_flush_write_behind(struct sti_storage_partition *part, uint64_t len);
/* After open, apply the flush policy to the data that a crash left unsynced. */
void seglog_flush_opened(struct sti_storage_partition *part);
/* Request a background sync up to offset `until`, unless the partition is poisoned. */
void seglog_flush_request(struct sti_storage_partition *part, int64_t until);
/* Sync everything below offset `until`, and publish the new synced end.
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY (no sync failed, so a retry is safe);
 * STI_E_IO, STI_E_DATA_LOSS, STI_E_DISK_FULL (the caller must poison the partition)
 * @thread the sync job, or the writer while the job is paused */
[[nodiscard]] int seglog_flush_now(struct sti_storage_partition *part, int64_t until,
                                   struct sti_err *err);
/* Sync the folder if it has changed. @return and @thread as seglog_flush_now */
[[nodiscard]] int seglog_flush_folder(struct sti_storage_partition *part, struct sti_err *err);
/* Keep the sync job from starting, and wait for it if it is running. */
void seglog_flush_pause(struct sti_storage_partition *part);
/* Undo seglog_flush_pause, and start the syncs that are due. */
void seglog_flush_resume(struct sti_storage_partition *part);
/* End all jobs of a partition that is being closed. @return the pending sync requests */
struct seglog_waiter *seglog_flush_detach(struct sti_storage_partition *part);
/* Call `done` of each sync request in a list, and free the list. */
void seglog_flush_complete(struct seglog_waiter *waiters, int status, int64_t synced_end,
                           const struct sti_err *err);
/* True if a sync must precede an append of `len` bytes: after a truncation (see `cut` in struct
 * seglog_segment, and journal.h), or if the policy is `commit` and more than flush_group_bytes_max
 * would not be durable. That limit lets recovery distinguish an unfinished write from corruption.
 * @locks part->mu held */
bool seglog_flush_must_precede(const struct sti_storage_partition *part,
                               const struct sti_storage_append *op, uint64_t len);
/* Sync before an append, if seglog_flush_must_precede requires it.
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY (nothing has changed); STI_E_IO (the
 * job stays paused, so that it cannot retry the sync; the caller poisons the partition and then
 * calls seglog_flush_resume)
 * @thread strand
 * @locks none */
[[nodiscard]] int seglog_flush_group(struct sti_storage_partition *part,
                                     const struct sti_storage_append *op, uint64_t len,
                                     struct sti_err *err);

/* ---- sync_time.c */
/* Count a sync that began at `begin_us` and has just ended. Any thread. */
void seglog_sync_timed(struct seglog_store *store, uint64_t begin_us, bool awaited);
/* Forget the awaited syncs, if there was none after `before_us`. */
void seglog_sync_time_expire(struct seglog_store *store, uint64_t before_us);

/* ---- epochs.c */
/* The contents of the broker's leader epoch file. */
struct seglog_epochs {
    struct sti_epoch_entry *entries; /* epochs and offsets ascend */
    uint32_t count;
};
/* Read the leader epoch file. If it is missing or invalid, the result is empty. */
void seglog_epochs_read(int dir_fd, struct seglog_epochs *out);
/* Free the entries, and leave `epochs` empty. */
void seglog_epochs_free(struct seglog_epochs *epochs);
/* The entry that covers `offset`, or NULL. */
const struct sti_epoch_entry *seglog_epochs_at(const struct seglog_epochs *epochs, int64_t offset);
/* True if `epoch` can begin at `offset`. It can if an entry has that epoch or that offset (the
 * other field may be corrupted), if the epoch is above all entries and below `epoch_end`, or if
 * there are no entries. */
bool seglog_epochs_may_begin(const struct seglog_epochs *epochs, int32_t epoch, int64_t offset,
                             int32_t epoch_end);

/* ---- recovery.c */
/* Load and recover the log of a partition that is being opened.
 * @return STI_OK; STI_E_DATA_LOSS (the partition is usable for reads if part->corrupt is set);
 * STI_E_NOT_FOUND (another partition's files); STI_E_UNSUPPORTED; STI_E_CANCELLED; STI_E_IO;
 * STI_E_DISK_FULL; STI_E_RESOURCE_EXHAUSTED; STI_E_NO_MEMORY */
[[nodiscard]] int seglog_recover(struct sti_storage_partition *part, struct sti_err *err);
/* True unless the checkpoint belongs to another partition. */
bool seglog_recover_is_ours(const struct sti_storage_partition *part,
                            const struct sti_recovery_point *point);

/* ---- checkpoint.c */
/* Write the file partition.metadata durably. @return 0 or an errno */
int seglog_meta_write(int dir_fd, const uint8_t topic_id[16]);
/* Read the topic ID from partition.metadata.
 * @return 0; EPROTO (invalid text); EPROTONOSUPPORT (a newer format); ENOENT or another errno */
int seglog_meta_read(int dir_fd, uint8_t topic_id[16]);
enum seglog_checkpoint_kind {
    SEGLOG_CHECKPOINT_BOOT_ID, /* only the boot ID is new: a power failure may undo the write */
    SEGLOG_CHECKPOINT_DURABLE, /* the file is synced */
    SEGLOG_CHECKPOINT_CLEAN    /* durable, at the close of a synced log: lists the active segment */
};
/* Replace the checkpoint. It lists the closed segments that end above the log start and at or below
 * `synced_end`.
 * @return 0 or an errno
 * @locks part->side_mu held, except during open and close */
int seglog_checkpoint_write(struct sti_storage_partition *part, int64_t synced_end,
                            enum seglog_checkpoint_kind kind);
/* Read the checkpoint. If it is missing or invalid, *point is all zero.
 * @param segments  returned: an array of point->segment_count entries, which the caller frees
 * @return 0, or an errno if a checkpoint may exist but could not be loaded */
int seglog_checkpoint_read(int dir_fd, struct sti_recovery_point *point,
                           struct sti_log_segment **segments);
/* Write a file that holds one offset, durably. @return 0 or an errno */
int seglog_offset_write(int dir_fd, const char *name, int64_t offset);
/* Read a file that holds one offset. @return false if it is missing or invalid */
bool seglog_offset_read(int dir_fd, const char *name, int64_t *offset);
/* Close a descriptor, unless it is negative. */
void seglog_fd_close(int fd);
/* Open a folder for readdir. @return NULL with errno set on failure */
DIR *seglog_dir_list(int dir_fd, const char *name);
/* Like readdir, for callers that must not take an error for the end of the folder.
 * @param error  out: 0 or an errno */
struct dirent *seglog_dir_next(DIR *dir, int *error);
/* Check that `name` does not lead to an entry with another spelling, as it can on a file system
 * that ignores case. This lists the whole folder, so compare topic IDs first.
 * @return 0; SEGLOG_OTHER_CASE; ENOENT (no spelling exists); another errno */
int seglog_dir_check_case(int dir_fd, const char *name);
enum { SEGLOG_OTHER_CASE = ENOTUNIQ };

/* ---- space.c */
/* Limit the size `step` of a reservation to a fraction of the free disk space. */
uint64_t seglog_space_step(const struct seglog_store *store, uint64_t step);
/* Free the reserved space of the active segment. @locks part->write_mu held */
void seglog_space_unreserve(struct sti_storage_partition *part);

/* Get the size and the free space as the file system reports them. @return STI_OK, STI_E_IO */
[[nodiscard]] int seglog_space_measure(struct seglog_store *store, struct sti_storage_space *out,
                                       struct sti_err *err);
/* Decide at the start whether segments reserve space. */
void seglog_space_start(struct seglog_store *store);

/* ---- reserve.c. Any thread. */
enum seglog_need {
    SEGLOG_TO_FREE,    /* the operation frees space or opens a log: it may use all of the reserve */
    SEGLOG_TO_CONTINUE /* it stores the progress of readers: it leaves the share of the others */
};
/* Prepare the attempts of an operation that may use the reserve. */
struct disk_reserve_use seglog_reserve_use(const struct seglog_store *store, enum seglog_need need);
/* Like disk_reserve_retry, for an attempt that has ended with the STI_* code `status`. */
bool seglog_reserve_retry(struct seglog_store *store, struct disk_reserve_use *use, int status);
/* The same for one that has ended with 0 or an errno. */
bool seglog_reserve_retry_errno(struct seglog_store *store, struct disk_reserve_use *use,
                                int error);
/* A write has failed, perhaps for lack of space. Find out in the background. */
void seglog_reserve_write_failed(struct seglog_store *store);
/* Set the space that a replay of the journal may need. */
void seglog_reserve_for_replay(struct seglog_store *store, uint64_t bytes);
/* Have the reserve adjusted in the background: space was freed, or partitions came or went. */
void seglog_reserve_adjust(struct seglog_store *store);
/* Add what is known of the reserve and of failed writes to a measurement. */
void seglog_reserve_report(struct seglog_store *store, struct sti_storage_space *space);

/* ---- spare.c */
/* Count an append of `len` bytes, and start the job if the partition is fast.
 * @locks part->write_mu held */
void seglog_spare_count(struct sti_storage_partition *part, uint64_t len);
/* Rename the spare files to those of the segment `base_offset`, unless its log exists.
 * @return the bytes that are reserved in the log; 0 if it was not renamed
 * @locks part->write_mu held */
uint32_t seglog_spare_take(struct sti_storage_partition *part, int dir_fd, int64_t base_offset);
/* Delete the spare files, if the job has finished them. @locks part->write_mu held */
void seglog_spare_drop(struct sti_storage_partition *part);
/* Like seglog_spare_drop, and the partition is no longer fast.
 * @thread the job, or a close that has ended it
 * @locks part->write_mu held */
void seglog_spare_end(struct sti_storage_partition *part);
/* Delete any spare files in a partition's folder. */
void seglog_spare_unlink(int dir_fd);

/* ---- corruption.c */
/* Record, store, log and report a corrupted range of an open partition.
 * @param fd  the segment's log, or -1
 * @return true if the range is new
 * @thread any that may do I/O
 * @locks none, except write_mu */
bool seglog_corruption_found(struct sti_storage_partition *part, uint64_t serial, int fd,
                             const struct seglog_corruption *range);
/* If a known corrupted range begins at *pos of a segment, move *pos and *next_offset to its end.
 * @return true if they were moved */
bool seglog_corruption_skip(struct sti_storage_partition *part, int64_t base_offset, uint32_t *pos,
                            int64_t *next_offset);
/* Forget the ranges whose first offset is in [from, to). @locks part->mu held */
void seglog_corruption_drop(struct sti_storage_partition *part, int64_t from, int64_t to);
/* Write the known ranges to the file `damage`, or delete the file if there are none. A failure is
 * only logged.
 * @locks part->side_mu and part->mu not held */
void seglog_corruption_save(struct sti_storage_partition *part);
/* At open, read the file `damage`, and keep the ranges that are still corrupted. */
void seglog_corruption_load(struct sti_storage_partition *part, int dir_fd);
/* Log a corrupted range, and count it in the metrics. */
void seglog_corruption_log(struct sti_storage_partition *part,
                           const struct seglog_corruption *range);
/* Set `err` to STI_E_DATA_LOSS, with a message that names the offsets and the file to restore. */
void seglog_corruption_text(const struct sti_storage_partition *part,
                            const struct seglog_corruption *range, struct sti_err *err);

/* ---- scrub.c */
/* Arm the timer of the scrub, unless it is disabled. */
void seglog_scrub_start(struct seglog_store *store);
/* The bytes per second at which the scrub reads an instance that stores `log_bytes`. */
uint64_t seglog_scrub_rate(const struct seglog_conf *conf, uint64_t log_bytes);
/* Run no more steps. Call this before the partitions close: the scrub would
 * skip them, and take its pass for complete. It does not wait. @thread main */
void seglog_scrub_drain(struct seglog_store *store);
/* Stop the scrub, wait for a running step, and save the position. All partitions must be closed.
 * @thread main */
void seglog_scrub_stop(struct seglog_store *store);
/* Allow the scrub to visit a partition. */
void seglog_scrub_add(struct sti_storage_partition *part);
/* Exclude a partition from the scrub, and wait for a step that is working on it. @locks none */
void seglog_scrub_remove(struct sti_storage_partition *part);

/* ---- verify.c */
#define SEGLOG_DIRECT_BYTES (64 * 1024) /* the largest single read */
/* Reads a log file from the disk, bypassing the page cache. */
struct seglog_direct {
    int fd;        /* the log; borrowed from the caller */
    int direct_fd; /* opened with O_DIRECT; -1 if that is not possible */
    uint8_t *aligned;
};
/* Prepare to read the log `fd` of the segment that begins at offset `base`. */
void seglog_direct_begin(struct seglog_direct *direct, const struct sti_storage_partition *part,
                         int64_t base, int fd);
/* A callback for sti_log_walk_init. `ctx` is the struct seglog_direct. @return 0 or an errno */
int seglog_direct_read(void *ctx, void *buf, size_t len, uint64_t pos, size_t *got);
/* Free what seglog_direct_begin allocated. */
void seglog_direct_end(struct seglog_direct *direct);
/* Verify the batch at `pos`, which begins at `offset`. @thread any that may do I/O @locks none */
void seglog_verify_now(struct sti_storage_partition *part, int64_t base_offset, uint64_t serial,
                       uint32_t pos, int64_t offset);
/* Schedule the verification of a position at which a reader found an invalid batch. The request is
 * dropped if another one is running or started less than a second ago.
 * @thread any; does no I/O
 * @locks part->mu not held */
void seglog_verify_schedule(struct sti_storage_partition *part, int64_t base_offset,
                            uint64_t serial, uint32_t pos);

#endif /* STORAGE_MMAP_H */
