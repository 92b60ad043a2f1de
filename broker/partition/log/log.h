/* log.h -- the open log of a replica: its users, its changes, its checkpoints and its location. */
#ifndef STREAMIT_BROKER_PARTITION_LOG_LOG_H
#define STREAMIT_BROKER_PARTITION_LOG_LOG_H

#include <stdlib.h>

#include "broker/catalog/topic_config.h"
#include "broker/partition/batch.h"
#include "lib/base/list.h"
#include "streamit/log_files.h"

/* The blobs beside a log, in addition to STI_FILE_EPOCHS. A storage move must copy each. */
#define BROKER_BLOB_COMPACTED   "compaction-point"
#define BROKER_BLOB_PRODUCERS_0 "producers-0.snapshot"
#define BROKER_BLOB_PRODUCERS_1 "producers-1.snapshot"
#define BROKER_BLOB_REMOTE      "remote-state"

/* One open log. Its partition holds a reference, so the strand uses part->log without one. Other
 * code takes a reference, and must also keep the partition alive. The first five fields are
 * constant. */
struct broker_log {
    struct broker_partition *part;
    struct sti_binding storage;
    const struct sti_storage *vt;        /* of `storage` */
    struct sti_storage_partition *store; /* the first argument of the functions of `vt` */
    struct broker_disk *disk;
    _Atomic uint32_t refs;
    _Atomic bool is_copy;    /* the other copy of a move, whose events are ignored */
    struct sti_task *unused; /* see broker_log_retire */
    int64_t lowest_end;      /* see broker_log_take_lowest_end. @locks part->mu */
};

/* Why appends wait. */
enum broker_pause_reason {
    /* one task of the strand, such as a role change, a truncation or the close */
    BROKER_PAUSE_TASK,
    BROKER_PAUSE_DESCRIBE, /* a client lists the producers; the number of these is limited */
    BROKER_PAUSE_MOVE, /* a move waits for its target, so waiting appends do not show a hung disk */
    BROKER_PAUSE_SWITCH, /* a move stores which copy counts; only the move may end this pause */
    BROKER_PAUSE_SYNC,   /* a truncation is being synced */
    BROKER_PAUSE_REASONS
};

/* The pauses of a partition. No append starts while there is one. @locks part->mu */
struct broker_append_pauses {
    uint32_t total, counts[BROKER_PAUSE_REASONS];
    struct sti_task *waiting; /* tasks that wait for the end of the active append */
};

/* A change of a log other than an append or a trim. The reason selects the steps: see change.c. */
struct broker_log_change {
    enum { BROKER_TRUNCATE, BROKER_RESET, BROKER_REPLACE } kind;
    enum {
        BROKER_CHANGE_LEADER,      /* the log differs from the leader's, or ends before its start */
        BROKER_CHANGE_REMOTE,      /* the log does not continue the remote log */
        BROKER_CHANGE_STALE,       /* the log is older than the leader's removal of tombstones */
        BROKER_CHANGE_REFETCH,     /* the log is corrupted */
        BROKER_CHANGE_COMPACTION,  /* the cleaner has rewritten segments */
        BROKER_CHANGE_LOWER_START, /* an empty log starts inside the first batch from the leader */
        BROKER_CHANGE_RAISE_START  /* that batch was not appended after all */
    } reason;
    int64_t offset;    /* the new end of the log, or the start of the replaced range */
    int64_t valid_end; /* LEADER, REMOTE: records from here on exist nowhere else */
    struct sti_storage_partition *staged; /* REPLACE: the new segments; given, also on failure */
};

struct broker_job;
struct broker_partition_snapshot;
typedef void broker_job_step(struct broker_job *job);

/* Background work on one log, as a chain of steps. Each step ends with one call that schedules the
 * next one, and must not use the job afterwards. `end` runs instead of the next step if that is
 * NULL, if the job has failed, or if the partition is closing (STI_E_CANCELLED). */
struct broker_job {
    broker_job_step *end; /* calls broker_job_finish, or schedules itself again */
    /* Optional. Runs before each step; an error fails the job. It may write `err`. */
    int (*check)(struct broker_job *job, const struct broker_partition_snapshot *snapshot);
    struct sti_timer timer; /* steps run on timer.strand, or else on the executor */
    uint64_t due_us;        /* for a rate limit: only exclusive steps run before this time */
    bool skips_deleted;     /* a read outside the log returns no batches instead of failing */
    struct sti_storage_partition *staged; /* from storage's `stage`, or NULL; closed before `end` */
    /* job.c sets the fields from here on. */
    struct broker_partition *part; /* holds a reference */
    struct broker_log *log;        /* holds a reference, so a close or a reopen waits for the job */
    int status;                    /* of the first failure */
    struct sti_err err;
    broker_job_step *step;
    struct sti_storage_read read;
    /* Whole batches if read.slice_count is 1. The next read, or the end of an append, releases
     * it. */
    struct sti_slice slice;
    struct sti_storage_append append;
    struct sti_storage_sync sync;
};

/* A checksum of the batch headers of a range. */
struct broker_digest {
    uint32_t crc;
    uint32_t left;   /* the number of batches that may still be added */
    int64_t end, to; /* the end of the added batches, and the limit for that end */
    uint64_t bytes;
};

struct broker_epochs {
    uint32_t count;
    bool has_remote;                  /* it was loaded while the partition had a remote log */
    struct sti_epoch_entry entries[]; /* ascending; the last entry is the epoch of the last batch */
};

/* How far the log of a replica was compacted: cleaner_checkpoint.c. */
struct broker_compacted {
    int64_t end;         /* the log is fully compacted below this offset */
    int64_t changed_end; /* below this offset the log may differ from other replicas */
    int64_t horizon_ms;  /* when the next tombstone may be removed; 0: there is none */
    /* Tombstones below this offset may be gone, with the records of their keys. */
    int64_t purged_end;
    /* The offset after the last tombstone that this replica has removed, and when; 0: none. */
    int64_t tombstone_end, tombstone_ms;
    uint32_t truncations; /* counts truncations and refetches below the high watermark */
    bool known;           /* the checkpoint has been loaded */
};

/* The checkpoint of high watermarks: watermark_checkpoint.c. */
struct broker_watermarks {
    struct broker_periodic_task periodic_task;
    _Atomic bool scheduled; /* a write is scheduled; always true on a standalone node */
    bool enabled, failed;
    void *loaded; /* the Marks message that was read at startup, or NULL. @locks admin_mu */
};

/* What the watermark checkpoint stores for one partition. */
struct broker_watermarks_entry {
    int64_t high_watermark;
    int32_t partition_epoch;
    int32_t last_epoch; /* the leader epoch of the last batch */
};

/* Where the copies of a replica are. */
struct broker_location {
    char storage[TOPIC_CONFIG_STORAGE_MAX + 1]; /* the instance whose copy counts */
    char other[TOPIC_CONFIG_STORAGE_MAX + 1];   /* may have a copy that does not count; or "" */
};

/* The note that says which copy of a replica counts: log_locations.c. */
struct broker_locations {
    pthread_mutex_t write_mu; /* held while the note is written; taken before `mu` */
    pthread_mutex_t mu;       /* a leaf; protects the fields below */
    struct list entries;
    void *tree;              /* the same entries, in a tree of tsearch */
    uint64_t version, saved; /* counts the changes; the last one that is durable */
};

/* After a restore, the leader epochs rise by at least this: see lifecycle/epoch_bump.c. */
enum { BROKER_RESTORE_JUMP_MIN = 5000 };

/* part->epochs. @locks part->mu */
struct broker_epoch_cache {
    struct broker_epochs *table; /* the start offset of each epoch; NULL if it is not loaded */
    bool unsaved;                /* the checkpoint file is out of date */
    bool loading, load_failed;   /* for broker_epochs_newest */
    /* A reader has named `later_epoch` while this node led in `own_epoch`, and had contact to the
     * controller until `contact_us`: see broker_epochs_is_lost. */
    int32_t later_epoch, own_epoch;
    uint64_t contact_us;
};

/* part->compaction. @locks part->mu */
struct broker_cleaner_checkpoint {
    struct broker_compacted progress;
    /* The log was opened at `opened_end`, and may be older than the leader's removal of
     * tombstones: see cluster/follower_query.c. Strand writes. */
    bool unchecked;
    int64_t opened_end; /* 0 if the log was empty */
    int64_t copied_end; /* batches that a leader has compacted may lie below this offset */
};

/* ---- log.c ----------------------------------------------------------------------------------- */

/* Return the log with a reference, or NULL if it is not open. @locks takes part->mu */
struct broker_log *broker_log_get(struct broker_partition *part);
/* Drop a reference. The close may continue then, and the broker may be freed. @locks none */
void broker_log_put(struct broker_log *log);
/* Drop a reference to a log that is no longer part->log.
 * @return true if it was the last one; otherwise the last broker_log_put posts `task` to the
 *         strand */
bool broker_log_retire(struct broker_log *log, struct sti_task *task);
/* Close and free a log that nobody uses. With `discard`, it need not be synced. Blocks.
 * @return as storage's `close` */
[[nodiscard]] int broker_log_close(struct broker_log *log, bool discard, struct sti_err *err);
/* Return the lowest log end after a truncation or reset since the last call, or INT64_MAX. */
int64_t broker_log_take_lowest_end(struct broker_log *log);
/* Return the size of the log of a partition in bytes; 0 if it is not open. @locks none */
uint64_t broker_log_bytes(struct broker_partition *part);
/* Read the header of the batch that contains `offset`. @return as storage's `headers` */
[[nodiscard]] int broker_read_header(struct broker_log *log, int64_t offset,
                                     struct sti_batch_header *out, struct sti_err *err);
/* Let storage find the corruption in the segment of `offset`. The partition goes offline.
 * Blocks. */
void broker_corruption_report(struct broker_log *log, int64_t offset);
/* Run a task on the strand while no append is active. No append starts until
 * broker_log_resume_appends. Tasks run in order. `task` is NULL if the caller has paused appends
 * already.
 * @locks part->mu held */
void broker_log_pause_appends(struct broker_partition *part, struct sti_task *task,
                              enum broker_pause_reason reason);
/* The same without the lock. Returns false if the partition is closing; the task then does not
 * run. */
bool broker_log_try_pause_appends(struct broker_partition *part, struct sti_task *task,
                                  enum broker_pause_reason reason);
/* Change the reason of a pause. Returns false if there is none for `from`. @locks takes part->mu */
bool broker_log_convert_pause(struct broker_partition *part, enum broker_pause_reason from,
                              enum broker_pause_reason to);
/* End a pause, so that appends can start again. @locks takes part->mu */
void broker_log_resume_appends(struct broker_partition *part, enum broker_pause_reason reason);
/* Post the tasks that have waited for the end of the active append. @locks part->mu held */
void broker_pauses_post(struct broker_partition *part);

/* Take another reference. For part->log, the caller is the strand or holds part->mu. */
static inline struct broker_log *broker_log_ref(struct broker_log *log)
{
    atomic_fetch_add_explicit(&log->refs, 1, memory_order_relaxed);
    return log;
}

/* Return the offsets and the size as storage has them. They can be ahead of the published ones. */
static inline struct sti_storage_state broker_log_state(const struct broker_log *log)
{
    struct sti_storage_state state = {.struct_size = sizeof state};
    log->vt->state(log->store, &state);
    return state;
}

/* True if there is a pause with this reason. @locks takes part->mu */
static inline bool broker_log_is_paused_for(struct broker_partition *part,
                                            enum broker_pause_reason reason)
{
    return broker_log_convert_pause(part, reason, reason);
}

static inline bool broker_appends_are_paused(const struct broker_append_pauses *pauses)
{
    return pauses->total > 0;
}

static inline uint32_t broker_pause_count(const struct broker_append_pauses *pauses,
                                          enum broker_pause_reason reason)
{
    return pauses->counts[reason];
}

/* ---- change.c -------------------------------------------------------------------------------- */

/* Truncate, reset or replace a part of the open log, and update everything that is derived from it.
 * @return STI_OK; an error of broker_committed_change (the log is unchanged), or of storage
 * @thread strand, with appends paused */
[[nodiscard]] int broker_log_change(struct broker_partition *part,
                                    const struct broker_log_change *change, struct sti_err *err);
/* End the check of a follower's log (compaction.unchecked). The log is deleted if it ends before
 * the leader's `purged_end`. After a failure, the log stays unchecked.
 * @thread strand, with appends paused */
void broker_replica_check_purged(struct broker_partition *part, int64_t purged_end);

/* ---- job.c: any thread, without part->mu ----------------------------------------------------- */

/* Prepare a job whose other fields are set or zero. Takes over the reference to `log`. */
void broker_job_init(struct broker_job *job, struct broker_log *log);
/* Free `memory`, which may contain the job or be NULL, and drop the references of the job. */
void broker_job_finish(struct broker_job *job, void *memory);
/* Keep the first failure. `err` may be NULL, empty or &job->err. Returns true if there is none. */
bool broker_job_ok(struct broker_job *job, int status, const struct sti_err *err);
/* Schedule a step. broker_job_continue first passes `status` and job->err to broker_job_ok. */
void broker_job_next(struct broker_job *job, broker_job_step *step, uint64_t delay_us);
void broker_job_continue(struct broker_job *job, int status, broker_job_step *step);
/* Run a step on the strand of the partition. Appends are paused until it returns. */
void broker_job_exclusive(struct broker_job *job, broker_job_step *step);
/* Read batches of one segment into job->slice, and continue. An empty range gives no batches. */
void broker_job_read(struct broker_job *job, int64_t from, int64_t to, uint64_t max_bytes,
                     broker_job_step *step);
/* Append to `log` or sync it, and continue. NULL stands for job->staged. */
void broker_job_append(struct broker_job *job, struct broker_log *log,
                       const struct sti_storage_append *op, broker_job_step *step);
void broker_job_sync(struct broker_job *job, struct broker_log *log, broker_job_step *step);

/* ---- log_locations.c ------------------------------------------------------------------------- */

/* Load the note, before any partition is opened.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_IO, STI_E_NO_MEMORY */
[[nodiscard]] int broker_locations_load(struct broker *broker, struct sti_err *err);
/* Initialize and destroy the entries. */
void broker_locations_init(struct broker_locations *locations);
void broker_locations_fini(struct broker_locations *locations);
/* Get the entry of a replica. Returns false if there is none. Any thread, like the next five. */
bool broker_location_get(struct broker *broker, const uint8_t topic_id[16], int32_t partition,
                         struct broker_location *out);
/* Record that the copy in `storage` counts, and that `other` may have one too, unless it is "".
 * broker_locations_save makes that durable. */
void broker_location_set(const struct broker_partition *part, const struct sti_binding *storage,
                         const char *other);
/* Drop the loaded entries of replicas that this node no longer has. */
void broker_locations_prune(struct broker *broker);
/* True if an entry names this instance. */
bool broker_locations_use(struct broker *broker, const char *storage);
/* Write the note if it has changed. Blocks. After an error, a restart finds the old or the new
 * note.
 * @return STI_OK, or an error of the metadata's `note_put` */
[[nodiscard]] int broker_locations_save(struct broker *broker, struct sti_err *err);
/* Remove the closed log of a replica from every instance. Blocks.
 * @return STI_OK, or the first error of storage's `remove` */
[[nodiscard]] int broker_location_remove_all(const struct broker_partition *part,
                                             struct sti_err *err);
/* Check that `storage` has no copy of the log. A move would overwrite it.
 * @return STI_OK, STI_E_PRECONDITION, or an error of sti_storage.open */
[[nodiscard]] int broker_location_check_free(struct broker_partition *part,
                                             const struct sti_binding *storage,
                                             const struct sti_storage_settings *settings,
                                             struct sti_err *err);
/* Find the instance that has the log, or in which it must be created. Blocks.
 * @param args  for storage's `open`
 * @return STI_OK; STI_E_NOT_FOUND (the node lacks the instance); STI_E_DATA_LOSS (two copies); an
 * error of broker_locations_save or of storage's `open` @thread strand */
[[nodiscard]] int broker_location_find(const struct broker_partition *part,
                                       const struct sti_storage_open *args, struct sti_binding *out,
                                       struct sti_err *err);

/* ---- epochs.c -------------------------------------------------------------------------------- */

/* True if the end of this epoch is in memory. If not, call broker_epochs_load before
 * broker_epochs_end.
 * @locks part->mu held */
bool broker_epochs_known(const struct broker_partition *part, int32_t epoch);
/* Load the start offsets of all leader epochs. Blocks on the disk; the caller keeps `log` open.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE, or an error of storage's `headers`
 * @locks none */
[[nodiscard]] int broker_epochs_load(struct broker_partition *part, struct broker_log *log,
                                     struct sti_err *err);
/* True if this log diverges from a log that was read up to `offset` in `last_epoch`. Always false
 * if last_epoch is -1, or if the offset is not above the log start.
 * @param end, epoch  out: the result of broker_epochs_end for last_epoch
 * @locks part->mu held, and broker_epochs_known is true */
bool broker_epochs_diverge(const struct broker_partition *part, int64_t offset, int32_t last_epoch,
                           int64_t *end, int32_t *epoch);
/* True if a reader's epoch, which is above this leader's own, was lost in a restore. False while it
 * may be that of a later leader. @locks part->mu held */
bool broker_epochs_is_lost(struct broker_partition *part, int32_t later_epoch);
/* Like broker_epochs_diverge, for a reader of a lost epoch. The logs differ from the last restore
 * on, or from the log start if this log shows none.
 * @locks part->mu held, and broker_epochs_known is true for the epoch -1 */
bool broker_epochs_diverge_at_restore(const struct broker_partition *part, int64_t offset,
                                      int64_t *end, int32_t *epoch);
/* Find the end of an epoch for a consumer: see STI_OFFSET_EPOCH_END. Blocks on the disk; the caller
 * keeps `log` open. @return as broker_epochs_load @locks none */
[[nodiscard]] int broker_epochs_find_end(struct broker_partition *part, struct broker_log *log,
                                         int32_t epoch, int64_t *end, int32_t *found,
                                         struct sti_err *err);
/* Copy the starts of the newest `max` epochs, for an election. It never blocks: if they are not in
 * memory and the partition has no complete replica, they are loaded for a later call.
 * @return their number; 0 if they cannot be read; -1 if they are not in memory @locks none */
int broker_epochs_newest(struct broker_partition *part, struct sti_epoch_entry *out, uint32_t max);
/* Set the epoch of the last batch, and drop the cached table of epochs. @locks part->mu held */
void broker_epochs_changed(struct broker_partition *part, int32_t last_epoch);
/* Return the end offset of the largest epoch that is not above `epoch`, and store that epoch in
 * *found, like Kafka's OffsetForLeaderEpoch. If there is none, return the log start and store -1.
 * @locks part->mu held, and broker_epochs_known is true */
int64_t broker_epochs_end(const struct broker_partition *part, int32_t epoch, int32_t *found);
/* Write the epoch checkpoint if it is out of date. Blocks; the caller keeps `log` open. */
void broker_epochs_save(struct broker_partition *part, struct broker_log *log);

static inline void broker_epochs_fini(struct broker_epoch_cache *epochs)
{
    free(epochs->table);
}

/* ---- cleaner_checkpoint.c -------------------------------------------------------------------- */

/* Load the cleaner checkpoint, unless it is loaded. Blocks; the caller keeps `log` open. */
void broker_compacted_load(struct broker_log *log);
/* Return the offset below which batches may have no records, or -1 if broker_compacted_load must
 * run first.
 * @locks part->mu held */
int64_t broker_compacted_empty_end(const struct broker_partition *part);
/* Write the cleaner checkpoint. @return STI_OK, or an error of storage's `blob_put`
 * @thread strand */
[[nodiscard]] int broker_compacted_save(struct broker_partition *part,
                                        const struct broker_compacted *progress,
                                        struct sti_err *err);
/* Lower the cleaner checkpoint to `offset`, and cancel a running compaction. Call it before
 * truncating or replacing records below the high watermark.
 * @return STI_OK; else the checkpoint could not be read or written, and the log must not be changed
 * @thread strand, with appends paused */
[[nodiscard]] int broker_compacted_truncate(struct broker_partition *part, int64_t offset,
                                            struct sti_err *err);
/* Call this before an append. If the leader has emptied some of the batches, the checkpoint records
 * that, so that fetches leave them out after a restart too. May block. @thread strand */
void broker_compacted_note_copies(struct broker_partition *part,
                                  const struct broker_batch *batches);
/* Note the end of a log that was just opened. @locks part->mu held, also for the next three
 * @param compacted  other replicas may compact their logs */
void broker_compacted_on_open(struct broker_partition *part, const struct sti_storage_state *state,
                              bool compacted);

static inline void broker_compacted_on_empty_batch(struct broker_cleaner_checkpoint *state,
                                                   int64_t end)
{
    state->copied_end = end;
}

static inline void broker_compacted_on_role(struct broker_cleaner_checkpoint *state, bool leads)
{
    state->unchecked = state->unchecked && !leads;
}

static inline bool broker_compacted_may_be_stale(const struct broker_cleaner_checkpoint *state)
{
    return state->unchecked && state->opened_end > 0;
}

/* For the snapshot of a partition. */
static inline struct broker_compacted
broker_compacted_get(const struct broker_cleaner_checkpoint *state, bool *unchecked)
{
    *unchecked = state->unchecked;
    return state->progress;
}

/* ---- watermark_checkpoint.c ------------------------------------------------------------------ */

/* Load the watermark checkpoint at startup, and free it when it is no longer needed. */
void broker_watermarks_load(struct broker *broker);
void broker_watermarks_unload(struct broker *broker);
/* Look up a partition in the loaded checkpoint. Returns false if it is not there.
 * @locks admin_mu held */
bool broker_watermarks_find(const struct broker *broker, const uint8_t id[16], int32_t partition,
                            struct broker_watermarks_entry *out);
/* Write the final checkpoint, after all partitions are closed. */
void broker_watermarks_stop(struct broker *broker);
/* The periodic task function that writes the watermark checkpoint. */
uint64_t broker_watermarks_run(void *ctx);

/* ---- digest.c: these block on the disk ------------------------------------------------------- */

/* Add the batches from `offset` on to a digest. @return as storage's `headers` */
int broker_digest_compute(struct broker_log *log, int64_t offset, struct broker_digest *digest);
/* Return the first offset that can be compared. Records below it were deleted or compacted. */
int64_t broker_digest_start(struct broker_log *log);
/* Implements digest of struct sti_replication_ops. */
int broker_replica_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op);

#endif /* STREAMIT_BROKER_PARTITION_LOG_LOG_H */
