/* streamit/storage.h -- interface "streamit.storage": the records of partitions.
 *
 * A storage instance keeps the logs of many partitions. It works with record batches, offsets and
 * files. Leaders, acknowledgements, producers and consumers belong to the broker. Every batch that
 * the broker appends has been checked, is complete, and has its final base offset.
 *
 *     open ---> append* / read* / sync* / trim / truncate / blobs ---> close
 *
 * Where to store. Files go into the folder <host->node->data_dir>/<host->instance>, which the
 * plugin creates in `start` if it is missing. Instance names are unique, so two instances never
 * share a folder. The kernel reserves two file names in it: `engine` and `engine.tmp`. It writes
 * `engine` when the node is ready, and compares it with the configuration at the next start, so
 * that no other plugin opens the data. The parent folder belongs to the kernel. An engine that
 * stores its data elsewhere must lock that place against other nodes.
 *
 * Ends. The *written* end is the offset after the last appended batch. Everything below it can be
 * read and survives a crash of the process. The *synced* end is the offset up to which everything
 * also survives a power failure. Only truncate and reset move them back, and the synced end never
 * exceeds the written end.
 *
 * Flush policy. It applies to the whole log, not only to new appends. After an open that found
 * unsynced records, and after `configure`, the synced end must reach the written end without
 * another append: at once with `commit`, and within flush_interval_ms with `interval`. Until then
 * consumers may be unable to read those records.
 *
 * Age of a segment. segment_ms counts from the append of its first batch, by the host's clock
 * (sti_now_ms). Record timestamps do not count, because clients set them. After a restart an engine
 * may use the largest timestamp of the first batch instead, if it is in the past.
 *
 * Sizes. `bytes` in `state`, `usage` and `segment` is the logical size: the sum of the lengths of
 * the batches as they were appended. A batch counts until its segment is dropped. segment_bytes and
 * retention by size use this size. An engine that compresses or deduplicates reports its real needs
 * only in disk_bytes and memory_bytes of `usage`.
 *
 * Threads and order.
 *
 * - append, configure, truncate, reset, replace, trim and close of one partition are called one at
 *   a time, on the partition's strand, where they may block on files. At most one append is
 *   outstanding.
 * - read, sync, offset_for_time, segment, state, usage and the blob functions may run at any time
 *   while the partition is open. They run on any executor thread, also during an append and several
 *   at once. Any thread may call state, and read with STI_READ_NO_WAIT.
 * - A `done` runs exactly once if the function returned STI_OK, and otherwise never. It runs on any
 *   thread, possibly before the function returns. The plugin holds no lock during a `done` or an
 *   event, unless it runs inside truncate, reset, replace or close.
 *
 * Failure. A failed write or fsync *poisons* the partition: appends fail with STI_E_POISONED until
 * the partition is closed and opened again, which reads the log again. A failed fsync is never
 * retried and then reported as a success. A full disk is not a failed write: STI_E_DISK_FULL leaves
 * the log unchanged. A bad partition never affects another.
 *
 * Damage. A log with corrupted bytes also refuses appends with STI_E_POISONED, and the message says
 * that the log is damaged. Reads of the damaged range get STI_E_DATA_LOSS. The damage ends with a
 * truncation to the start of the range, or when `replace` removes the range. After a `trim` that
 * removes it, the damage ends at the latest with the next open.
 *
 * Every function that returns a status may also return STI_E_NO_MEMORY; nothing has changed then.
 *
 * Offsets. A log has no gaps: each batch begins where the one before it ends. If compaction removes
 * whole batches, a batch without records covers their offsets (sti_batch_gap). It is appended,
 * read, replicated and recovered like any other batch. So all copies of a log are equal, and a
 * missing batch always means lost data.
 *
 * Tests. `streamit-conform FILE.so` tests these rules, and skips those of capabilities that the
 * engine lacks. storage_mmap and storage_memory pass. streamit/engine.h has helpers for engines.
 *
 * Uses. A follower appends batches with the leader's offsets and epochs, and truncates by epoch. A
 * transport can send file ranges without reading the bytes. An engine on an object store would
 * complete an append when its upload is acknowledged, return slices of cached memory without a
 * file, and report equal written and synced ends. The broker combines the batches that wait into
 * the next append.
 *
 * Caveats. `read` may stop before its limit even if more is there: it returns whole batches only,
 * and stops at the end of a segment. If an index and the log disagree, the log is right. Nothing is
 * deleted because it looks orphaned: only `remove` deletes a partition.
 */
#ifndef STREAMIT_STORAGE_H
#define STREAMIT_STORAGE_H

#include "streamit/plugin.h"
#include "streamit/record_batch.h"
#include "streamit/slice.h"

#ifdef __cplusplus
extern "C" {
#endif

#define STI_STORAGE_ID    "streamit.storage"
#define STI_STORAGE_MAJOR 1
#define STI_STORAGE_MINOR 2

#define STI_STORAGE_DURABLE 0x1u /* data survives a restart; needs `sync` */
#define STI_STORAGE_FILES   0x2u /* slices carry file descriptors: see STI_READ_COPY_MAX */
#define STI_STORAGE_BLOBS   0x4u /* keeps sidecar blobs: needs blob_put and blob_get */
#define STI_STORAGE_NO_WAIT 0x8u /* append supports STI_APPEND_NO_WAIT */

/* Milliseconds since 1970 UTC, in March 1973. An earlier timestamp of a record is not a time but a
 * mistake, usually seconds instead of milliseconds, or -1: no timestamp. */
#define STI_TIMESTAMP_MS_MIN INT64_C(100000000000)

/* An open partition. The plugin defines the struct. */
struct sti_storage_partition;

/* Identifies a partition. The strings are borrowed for the call. */
struct sti_partition_id {
    uint32_t struct_size;
    int32_t partition;    /* >= 0 */
    const char *topic;    /* [A-Za-z0-9._-]{1,249} */
    uint8_t topic_id[16]; /* the topic's UUID; it differs if a name is reused */
};

enum sti_flush_policy {
    STI_FLUSH_ONROLL = 0,   /* a closed segment is synced in the background */
    STI_FLUSH_INTERVAL = 1, /* every append is synced within flush_interval_ms */
    STI_FLUSH_COMMIT = 2    /* every append is synced; concurrent appends share a sync */
};

/* Settings of a topic that storage acts on; given at open and whenever they change. */
struct sti_storage_settings {
    uint32_t struct_size;
    int32_t flush_policy;      /* enum sti_flush_policy */
    int64_t segment_bytes;     /* a segment is closed before it would exceed this size */
    int64_t segment_ms;        /* an append closes a segment of this age; 0: never */
    int64_t flush_interval_ms; /* for STI_FLUSH_INTERVAL */
    int64_t index_interval_bytes;
};

/* The state of a partition. An unknown offset is -1. Write it with sti_result_copy. */
struct sti_storage_state {
    uint32_t struct_size;
    int32_t last_epoch;    /* leader epoch of the last batch, -1: empty log */
    int64_t log_start;     /* first offset that can be read */
    int64_t written_end;   /* exclusive */
    int64_t synced_end;    /* exclusive */
    int64_t max_timestamp; /* of the newest segment: see `segment`; -1: it is empty */
    uint64_t bytes;        /* logical size; see "Sizes" above */
    uint32_t segment_count;
    uint32_t flags;           /* STI_STORAGE_STATE_* */
    uint64_t recovered_bytes; /* scanned by the last open */
    uint64_t truncated_bytes; /* unfinished tail cut by the last open */
};

#define STI_STORAGE_STATE_POISONED 0x1u
#define STI_STORAGE_STATE_DAMAGED  0x2u
/* Since 1.1. The open has found that synced records at the end of the log may be missing. The log
 * is usable, but a cluster compares it with the other replicas before it can lead. */
#define STI_STORAGE_STATE_MAYBE_SHORT 0x80000000u

/* Events from storage to the broker; each may be NULL. They run on an executor thread, which may be
 * that of an append of the same partition, inside the call; never concurrently for one partition
 * and kind, and not after close returned. `synced` may come before open has returned. */
struct sti_storage_events {
    uint32_t struct_size;
    uint32_t reserved;
    /* During open: recovery has read `bytes` more bytes. It is called at least every few MB.
     * @return 0 to continue. Any other value cancels the open, which then soon returns
     * STI_E_CANCELLED and has changed only what the next open would change too. */
    int (*recovering)(void *ctx, uint64_t bytes);
    /* During open: recovery has read a batch. Batches come in offset order, so that the broker can
     * rebuild the producer state. */
    void (*recovered)(void *ctx, const struct sti_batch_header *header);
    /* A sync begins or ends; `flags` has STI_SYNCING_*. Each beginning is followed by one end with
     * the same STI_SYNCING_AWAITED, also if the sync fails. A broker may use this to share the time
     * of the disk between owners. An engine need not call it. */
    void (*syncing)(void *ctx, uint32_t flags);
    /* The synced end has moved. */
    void (*synced)(void *ctx, int64_t synced_end);
    /* Corrupted bytes were found while the partition was open; `err` (STI_E_DATA_LOSS) names the
     * range. The partition already behaves as after an open that returned
     * STI_E_DATA_LOSS: appends are refused, reads of the range fail, and everything else works,
     * including syncs. The event comes once for each range. */
    void (*damaged)(void *ctx, const struct sti_err *err);
    /* The partition is poisoned; `err` has the cause. */
    void (*failed)(void *ctx, const struct sti_err *err);
};

#define STI_SYNCING_BEGINS 0x1u /* otherwise it has ended */
/* The sync is for STI_FLUSH_COMMIT or a call of `sync`. Otherwise it runs in the background. */
#define STI_SYNCING_AWAITED 0x2u

#define STI_STORAGE_CREATE 0x1u /* create it; STI_E_ALREADY_EXISTS if it exists */
/* With CREATE: if data of another topic, or of an unknown topic, has this name, rename it and
 * create the partition. An engine that cannot keep such data returns STI_E_ALREADY_EXISTS. */
#define STI_STORAGE_SET_ASIDE 0x2u

struct sti_storage_open {
    uint32_t struct_size;
    uint32_t flags; /* STI_STORAGE_*; without CREATE the partition must exist: STI_E_NOT_FOUND */
    const struct sti_partition_id *id;
    const struct sti_storage_settings *settings;
    /* Every valid batch has a lower leader epoch; 0: unknown. Recovery uses it to distinguish a
     * corrupted epoch from a new one that is not in leader-epoch-checkpoint yet. */
    int32_t epoch_end;
    uint32_t reserved;
    const struct sti_storage_events *events; /* valid until close */
    void *events_ctx;
};

/* One batch to append: the patched bytes 0-15 and the payload from byte 16 on, scattered. */
struct sti_append_batch {
    uint32_t struct_size;
    uint32_t slice_count;
    const struct sti_slice *slices; /* borrowed until done; their sum is len - 16 */
    uint64_t len;                   /* bytes of the whole batch */
    int64_t base_offset; /* equals the written end, or the last offset + 1 of the batch before */
    int64_t last_offset;
    int64_t max_timestamp;
    int32_t leader_epoch;
    uint32_t reserved;
    uint8_t head[STI_BATCH_PATCH_LEN];
};

/* For a small append on a network thread: only write to the page cache, into a file that is open
 * and has the space. If the append needs a new segment, a sync, more space, an open, or a lock that
 * is held during one of these, it returns STI_E_WOULD_BLOCK and changes nothing. */
#define STI_APPEND_NO_WAIT 0x1u
/* A hint: this log has no regular readers now, because it is a follower's. The engine need not
 * cache its records. The hint holds until an append comes without it. */
#define STI_APPEND_NO_READERS 0x2u
/* A hint: other writers wait for the disk, and this one writes much. The engine should leave little
 * data for the operating system to write back, because `syncing` cannot report that. */
#define STI_APPEND_SYNC_SOON 0x4u
/* The node cannot go back to release 0.6.0 or an earlier one any more. So the engine may make this
 * log durable in a journal which such a release would not replay. */
#define STI_APPEND_MAY_JOURNAL 0x8u
/* Since 1.2. Readers or deletions wait for this append, so on a full disk it may use the
 * `reserve_bytes` of struct sti_storage_space. */
#define STI_APPEND_MAY_USE_RESERVE 0x10u

/* An append of one or more batches, all or nothing. Caller's memory until `done`. */
struct sti_storage_append {
    uint32_t struct_size;
    /* STI_APPEND_NO_WAIT is given only to engines with STI_STORAGE_NO_WAIT. */
    uint32_t flags; /* STI_APPEND_* */
    struct sti_append_batch *const *batches;
    uint32_t batch_count;
    uint32_t reserved;
    int64_t written_end;   /* out */
    uint64_t bytes_needed; /* out, with STI_E_DISK_FULL */
    /* status: STI_OK; STI_E_DISK_FULL (nothing changed; bytes_needed is set); STI_E_IO (poisoned);
     * STI_E_POISONED (since an earlier failure, or the log is damaged); STI_E_RESOURCE_EXHAUSTED (a
     * limit of a memory engine, or no descriptors; nothing changed); STI_E_INVALID_ARGUMENT (the
     * offsets do not continue the log; nothing changed); STI_E_MESSAGE_TOO_LARGE (no segment can
     * hold the batch; nothing changed); never passed to `done`: STI_E_WOULD_BLOCK (with
     * STI_APPEND_NO_WAIT; nothing changed) */
    void (*done)(struct sti_storage_append *op, int status, const struct sti_err *err);
};

#define STI_READ_MEMORY  0x1u /* fill `data`, with resident pages; else it may be NULL */
#define STI_READ_NO_WAIT 0x2u /* fail with STI_E_WOULD_BLOCK rather than wait for I/O */

/* A slice with a file may be a copy in memory only up to this many bytes. The broker relies on that
 * when it charges the memory of a fetch. An engine with STI_STORAGE_FILES may return a copy without
 * a descriptor (`fd` -1) up to this size, and a larger one while it lacks descriptors or maps. */
#define STI_READ_COPY_MAX (32u << 10)

/* A read of whole batches, starting with the batch that contains `offset`. The caller keeps it
 * valid until `done`. Any thread may read with STI_READ_NO_WAIT, and has the result when `read`
 * returns. */
struct sti_storage_read {
    uint32_t struct_size;
    uint32_t flags; /* STI_READ_* */
    int64_t offset; /* log_start <= offset <= end_offset */
    /* Batches that begin at or after this offset are left out. A value above the written end means
     * the written end. */
    int64_t end_offset;
    uint64_t max_bytes;       /* the first batch is returned whole even if it is larger */
    struct sti_slice *slices; /* caller's array */
    uint32_t slice_max;       /* length of the array, >= 1 */
    uint32_t slice_count;     /* out: each holds a reference for the caller to release */
    uint64_t bytes;           /* out: sum of the slices; 0 when offset == end_offset */
    /* Results with STI_OK, so that the caller can continue without parsing the bytes. */
    int64_t next_offset; /* after the last batch of the slices; `offset` without slices */
    int32_t last_epoch;  /* leader epoch of that batch; -1 without slices */
    uint32_t reserved;
    /* status: STI_OK; STI_E_OFFSET_OUT_OF_RANGE; STI_E_DATA_LOSS (a damaged range: err says which);
     * STI_E_IO; STI_E_WOULD_BLOCK; STI_E_RESOURCE_EXHAUSTED (files or maps) */
    void (*done)(struct sti_storage_read *op, int status, const struct sti_err *err);
    void *user; /* for the caller */
};

/* Make everything written by now survive a loss of power. Caller's memory until `done`. */
struct sti_storage_sync {
    uint32_t struct_size;
    uint32_t reserved;
    int64_t synced_end; /* out */
    /* status: STI_OK; STI_E_IO (poisoned); STI_E_POISONED; STI_E_DISK_FULL and
     * STI_E_RESOURCE_EXHAUSTED (not tried: it may be repeated) */
    void (*done)(struct sti_storage_sync *op, int status, const struct sti_err *err);
};

/* Sizes for metrics and limits. Write them with sti_result_copy. */
struct sti_storage_usage {
    uint32_t struct_size;
    uint32_t reserved;
    uint64_t bytes;        /* logical size, as in the state */
    uint64_t disk_bytes;   /* allocated, with indexes and reservations; 0 for a memory engine */
    uint64_t memory_bytes; /* anonymous memory held for it */
    uint64_t open_files, maps;
};

/* What limits the free space of an instance. */
enum sti_space_limit { STI_SPACE_BYTES = 0, STI_SPACE_INODES = 1, STI_SPACE_QUOTA = 2 };

/* Writes fail for lack of space. The broker then refuses appends, whatever its thresholds are, so
 * the engine must find out by itself when writes work again. */
#define STI_SPACE_REFUSES_WRITES 0x1u

/* The space of an instance. The broker uses it to decide when to slow or refuse appends. Write it
 * with sti_result_copy. */
struct sti_storage_space {
    uint32_t struct_size;
    uint32_t reserved;
    uint64_t total_bytes; /* size of its file system, or the bound of a memory engine */
    uint64_t free_bytes;  /* the part that this process can still use */
    /* Since 1.2. Not counted as free: what the engine has set aside, and still releases for
     * STI_APPEND_MAY_USE_RESERVE and for new partitions. */
    uint64_t reserve_bytes;
    int32_t limit;  /* since 1.2: enum sti_space_limit */
    uint32_t flags; /* since 1.2: STI_SPACE_REFUSES_WRITES */
};

/* The vtable. Slots marked optional may be NULL, and so may `sync` without STI_STORAGE_DURABLE. All
 * others are required. */
struct sti_storage {
    struct sti_iface iface; /* id STI_STORAGE_ID */

    /* Visit every stored partition. If its topic id cannot be read, the id is all zero. `visit`
     * returns 0 to continue.
     * @return STI_OK, STI_E_IO, or the result of `visit` */
    int (*list)(void *self, int (*visit)(void *arg, const struct sti_partition_id *id), void *arg,
                struct sti_err *err);
    /* Optional: get the total and the free space. It must be cheap: the broker calls it about once
     * a second, and more often when space is low. An engine that finds little space may release its
     * reservations. Any executor thread, also several at once.
     * @return STI_OK; STI_E_IO if the disk has failed; STI_E_TIMED_OUT if it only hangs, and so has
     * lost nothing. After either error, a cluster moves the leaders off the disk */
    int (*space)(void *self, struct sti_storage_space *out, struct sti_err *err);

    /* Open or create a partition, and fill *state. After an unclean shutdown, recover it: scan from
     * the recovery point, check every CRC, rebuild indexes, and cut an incomplete tail. Called on
     * executor threads, in parallel for different partitions.
     * @return STI_OK; STI_E_ALREADY_EXISTS; STI_E_NOT_FOUND (also if it has another topic id);
     * STI_E_DATA_LOSS (*part is still opened for reads, with STI_STORAGE_STATE_DAMAGED); STI_E_IO;
     * STI_E_DISK_FULL; STI_E_IN_USE; STI_E_RESOURCE_EXHAUSTED; STI_E_CANCELLED (by the event
     * `recovering`); STI_E_UNSUPPORTED (a format version or a setting, such as the policies commit
     * and interval without STI_STORAGE_DURABLE); STI_E_INVALID_ARGUMENT (a bad topic name or
     * partition) */
    int (*open)(void *self, const struct sti_storage_open *args,
                struct sti_storage_partition **part, struct sti_storage_state *state,
                struct sti_err *err);
    /* New settings take effect from the next append on. @return STI_OK, STI_E_UNSUPPORTED */
    int (*configure)(struct sti_storage_partition *part,
                     const struct sti_storage_settings *settings, struct sti_err *err);
    /* Finish the work in progress, sync if the engine is durable, and close the partition. Slices
     * that are held stay valid. Afterwards the handle is invalid, even after an error, and no event
     * fires.
     * @return STI_OK, STI_E_IO */
    int (*close)(struct sti_storage_partition *part, struct sti_err *err);
    /* Optional: close a partition that will be removed next. Unlike close, it writes and syncs
     * nothing, so a deletion is fast even on a slow disk. If the partition is opened again instead,
     * it looks as after a crash.
     * @return STI_OK, STI_E_IO */
    int (*discard)(struct sti_storage_partition *part, struct sti_err *err);
    /* Delete a closed partition permanently. On return the name is free and the deletion survives a
     * crash; the space is freed soon after. A partition with this name but another topic id is not
     * touched, whether it is open or not. A partition whose topic id cannot be read is deleted by
     * its name.
     * @return STI_OK (also if there is none), STI_E_IO, STI_E_IN_USE (still open),
     * STI_E_INVALID_ARGUMENT (a bad topic name or partition) */
    int (*remove)(void *self, const struct sti_partition_id *id, struct sti_err *err);

    /* Get the state. Any thread; it takes no lock that is held during I/O. */
    void (*state)(struct sti_storage_partition *part, struct sti_storage_state *out);
    void (*usage)(struct sti_storage_partition *part, struct sti_storage_usage *out);
    /* For retention and compaction: describe the closed segment that contains `offset`, or the
     * oldest one if `offset` is below it. A trim to *end_offset drops that segment and all before
     * it. *max_timestamp is the largest timestamp of its batches, in ms. If that is unknown or
     * below STI_TIMESTAMP_MS_MIN, it is the time of the last append to the segment.
     * @return STI_OK, STI_E_NOT_FOUND (the segment is the active one) */
    int (*segment)(struct sti_storage_partition *part, int64_t offset, int64_t *end_offset,
                   uint64_t *bytes, int64_t *max_timestamp);

    /* Start an append, a read or a sync.
     * @return STI_OK: done runs exactly once. Otherwise it never runs, and the error is one of
     * those listed for `done`. */
    int (*append)(struct sti_storage_partition *part, struct sti_storage_append *op);
    int (*read)(struct sti_storage_partition *part, struct sti_storage_read *op);
    int (*sync)(struct sti_storage_partition *part, struct sti_storage_sync *op);
    /* Visit the batch headers in order, from the batch that contains `offset` to the last one that
     * begins below `end_offset`. Both offsets are limited as in a read. The engine avoids reading
     * records, so checksums are not verified. Threads: as for read. `visit` runs on the calling
     * thread without a lock of the plugin, and returns 0 to continue.
     * @return STI_OK; the result of `visit`; STI_E_OFFSET_OUT_OF_RANGE (also after a concurrent
     * trim or truncation); STI_E_DATA_LOSS (the batches before the damaged range were visited);
     * STI_E_IO; STI_E_RESOURCE_EXHAUSTED */
    int (*headers)(struct sti_storage_partition *part, int64_t offset, int64_t end_offset,
                   int (*visit)(void *arg, const struct sti_batch_header *header), void *arg,
                   struct sti_err *err);
    /* Find the first batch with a timestamp >= timestamp_ms. *offset is its base offset, but at
     * least log_start. *found_ms is its largest timestamp.
     * @return STI_OK, STI_E_NOT_FOUND (all are older), STI_E_IO, STI_E_DATA_LOSS,
     * STI_E_RESOURCE_EXHAUSTED */
    int (*offset_for_time)(struct sti_storage_partition *part, int64_t timestamp_ms,
                           int64_t *offset, int64_t *found_ms, struct sti_err *err);

    /* Optional: close the active segment if it is older than segment_ms, as the next append would,
     * so that an idle log can be compacted. The closed segment gets synced. Called on the
     * partition's strand, with no append outstanding.
     * @return STI_OK (also if there was nothing to do); STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED,
     * STI_E_NO_MEMORY, STI_E_IO (nothing changed) */
    int (*roll)(struct sti_storage_partition *part, struct sti_err *err);
    /* Move log_start to `new_start`, and delete the segments that end at or below it.
     * @return STI_OK (also if there was nothing to do), STI_E_OFFSET_OUT_OF_RANGE (above the
     * written end), STI_E_IO, STI_E_DISK_FULL (nothing changed; a trim that frees a segment should
     * succeed on a full disk) */
    int (*trim)(struct sti_storage_partition *part, int64_t new_start, struct sti_err *err);
    /* Drop every record at or after `offset`, which is a batch boundary and not below log_start.
     * The written and the synced end move back to `offset` if they are above it. Records below it
     * stay as durable as they were, and slices that are held stay valid.
     *
     * The truncation is durable only after the next sync. Until then a power failure may bring back
     * the dropped batches, all or some of the first ones, in place of newer appends. A crash during
     * the call may leave some of them. With STI_FLUSH_COMMIT, so may a crash of the process before
     * that sync.
     * @return STI_OK (also if there was nothing to do), STI_E_INVALID_ARGUMENT (inside a batch;
     * nothing changed), STI_E_OFFSET_OUT_OF_RANGE (below the oldest segment), STI_E_IO,
     * STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED */
    int (*truncate)(struct sti_storage_partition *part, int64_t offset, struct sti_err *err);
    /* Drop the whole log, including any damage, and start an empty one at `offset`. A follower does
     * this when its log ends before the start of its leader's log. The log start and both ends
     * become `offset`. Called on the partition's strand, with no append outstanding. A crash during
     * the call leaves the old log, a prefix of it, or an empty log.
     * @return STI_OK; STI_E_INVALID_ARGUMENT (offset < 0), STI_E_RESOURCE_EXHAUSTED (nothing
     * changed); STI_E_IO, STI_E_DISK_FULL (the partition is poisoned, unless nothing changed) */
    int (*reset)(struct sti_storage_partition *part, int64_t offset, struct sti_err *err);

    /* Optional, with `replace`: begin to rewrite a range of the log, for compaction or repair.
     * *from and *to are widened to the boundaries of the closed segments that hold the range.
     * *staged is an empty log that begins at *from. It is used like any other log, on a strand of
     * its own, but has no events and does not survive a crash. Append to it up to exactly *to and
     * pass it to `replace`, or close it to give up. Any executor thread. An engine without these
     * two slots takes no compacted topics.
     * @return STI_OK; STI_E_NOT_FOUND (no closed segment holds *from); the errors of open */
    int (*stage)(struct sti_storage_partition *part, int64_t *from, int64_t *to,
                 struct sti_storage_partition **staged, struct sti_err *err);
    /* With `stage`: replace the range by the staged log, atomically. After a crash or a power
     * failure the log has all old batches or all new ones. Slices of the old batches stay valid,
     * and damage in the range ends. `staged` is closed, even after an error. Called on the
     * partition's strand, with no append outstanding.
     * @return STI_OK; STI_E_PRECONDITION (the staged log does not end at a segment boundary, or a
     * trim or truncation has removed a part of the range; nothing changed); STI_E_DISK_FULL,
     * STI_E_RESOURCE_EXHAUSTED (nothing changed); STI_E_IO */
    int (*replace)(struct sti_storage_partition *part, struct sti_storage_partition *staged,
                   struct sti_err *err);
    /* Optional, with `stage`: get the first damaged range. *from is a batch boundary, so a
     * truncation to it ends the damage. Any thread; no I/O.
     * @return STI_OK, STI_E_NOT_FOUND (no damage is known) */
    int (*damage)(struct sti_storage_partition *part, int64_t *from, int64_t *to);
    /* Optional: the broker has read a corrupted batch at `offset`. Check the synced batches of its
     * segment now, and report what is corrupted through the event `damaged`. Threads: as for
     * read. */
    void (*inspect)(struct sti_storage_partition *part, int64_t offset);

    /* Optional, with STI_STORAGE_BLOBS: small files that the broker stores beside the log. blob_put
     * replaces one atomically. A name matches [a-z0-9.-]{1,64} and does not begin with a dot. The
     * broker uses leader-epoch-checkpoint, producers-0.snapshot, producers-1.snapshot, remote-state
     * and compaction-point, and later versions may use more; an engine may keep others for itself.
     * blob_get allocates *data with malloc; the caller frees it.
     * @return STI_OK, STI_E_NOT_FOUND, STI_E_IO, STI_E_DISK_FULL, STI_E_RESOURCE_EXHAUSTED,
     * STI_E_INVALID_ARGUMENT (an invalid or reserved name) */
    int (*blob_put)(struct sti_storage_partition *part, const char *name, const void *data,
                    size_t len, struct sti_err *err);
    int (*blob_get)(struct sti_storage_partition *part, const char *name, void **data, size_t *len,
                    struct sti_err *err);

    /* Optional, since 1.1: true if the instance is on another disk than the data folder. Its tasks
     * and the strands of its partitions then get their own threads. If the disk hangs, the node
     * gives up only these partitions. The result is constant from `create` on. @thread main */
    bool (*has_separate_disk)(void *self);
    /* Optional, since 1.1: start a small operation that no cache can serve, unless the previous one
     * is still in progress. The broker calls this a few times in each session timeout, to notice an
     * idle disk that hangs. It must not block. Any thread.
     * @return the number of probes that have ended, with any result */
    uint64_t (*probe)(void *self);
};

/* The vtable behind a binding. */
static inline const struct sti_storage *sti_storage_of(const struct sti_binding *binding)
{
    return (const struct sti_storage *)(const void *)binding->vtable;
}

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_STORAGE_H */
