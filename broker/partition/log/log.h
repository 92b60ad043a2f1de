/* log.h -- the open log of a replica: its users, its changes, its checkpoints and its location. */
#ifndef STREAMIT_BROKER_PARTITION_LOG_LOG_H
#define STREAMIT_BROKER_PARTITION_LOG_LOG_H

#include "broker/catalog/topic_config.h"
#include "broker/partition/batch.h"
#include "lib/base/list.h"
#include "streamit/log_files.h"

/* The blobs beside a log, in addition to STI_FILE_EPOCHS. move.c must copy each of them. */
#define BRK_BLOB_COMPACTED   "compaction-point"
#define BRK_BLOB_PRODUCERS_0 "producers-0.snapshot"
#define BRK_BLOB_PRODUCERS_1 "producers-1.snapshot"
#define BRK_BLOB_REMOTE      "remote-state"

struct brk_epochs {
    uint32_t count;
    bool has_remote;               /* it was loaded while the partition had a remote log */
    struct sti_epoch_entry rows[]; /* ascending; the last row is the epoch of the last batch */
};

/* How far the log of a replica was compacted: cleaner_checkpoint.c. */
struct brk_compacted {
    int64_t end;         /* the log is fully compacted below this offset */
    int64_t changed_end; /* below this offset the log may differ from other replicas */
    int64_t horizon_ms;  /* when the next tombstone may be removed; 0: there is none */
    int64_t
        purged_end; /* tombstones below this offset may be gone, with the records of their keys */
    uint32_t truncations; /* counts truncations and repairs below the high watermark */
    bool known;           /* the checkpoint has been loaded */
};

/* The checkpoint of high watermarks: watermark_checkpoint.c. */
struct brk_watermarks {
    struct brk_ticker ticker;
    _Atomic bool scheduled; /* a write is scheduled; always true on a standalone node */
    bool enabled, failed;
    void *loaded; /* the Marks message that was read at startup, or NULL. @locks admin_mu */
};

/* What the watermark checkpoint stores for one partition. */
struct brk_watermarks_entry {
    int64_t high_watermark;
    int32_t partition_epoch;
    int32_t last_epoch; /* the leader epoch of the last batch */
};

/* Where the copies of a replica are. */
struct brk_location {
    char storage[TOPIC_CONFIG_STORAGE_MAX + 1]; /* the instance whose copy counts */
    char other[TOPIC_CONFIG_STORAGE_MAX + 1];   /* may have a copy that does not count; or "" */
};

/* The note that says which copy of a replica counts: log_locations.c. */
struct brk_locations {
    pthread_mutex_t write_mu; /* held while the note is written; taken before `mu` */
    pthread_mutex_t mu;       /* a leaf; protects the fields below */
    struct list rows;
    void *tree;              /* the same rows, in a tree of tsearch */
    uint64_t version, saved; /* counts the changes; the last one that is durable */
};

/* The context of the events of an open log. */
struct brk_log {
    struct brk_partition *part;
    _Atomic bool counts; /* it is the log of the partition, not the other copy of a move */
};

/* ---- log_locations.c ------------------------------------------------------------------------- */

/* Load the note, before any partition is opened.
 * @return STI_OK, STI_E_DATA_LOSS, STI_E_IO, STI_E_NO_MEMORY */
int brk_locations_load(struct broker *broker, struct sti_err *err);
/* Initialize and destroy the rows. */
void brk_locations_init(struct brk_locations *locations);
void brk_locations_fini(struct brk_locations *locations);
/* Get the row of a replica. Returns false if there is none. Any thread, like the next five. */
bool brk_location_get(struct broker *broker, const uint8_t topic_id[16], int32_t partition,
                      struct brk_location *out);
/* Record that the copy in `storage` counts, and that `other` may have one too, unless it is "".
 * brk_locations_save makes that durable.
 * @return STI_OK; STI_E_NO_MEMORY, only if the replica has no row yet */
int brk_location_set(const struct brk_partition *part, const struct sti_binding *storage,
                     const char *other, struct sti_err *err);
/* Drop the loaded rows of replicas that this node no longer has. */
void brk_locations_prune(struct broker *broker);
/* True if a row names this instance. */
bool brk_locations_use(struct broker *broker, const char *storage);
/* Write the note if it has changed. Blocks. After an error, a restart finds the old or the new note.
 * @return STI_OK, or an error of the metadata's `note_put` */
int brk_locations_save(struct broker *broker, struct sti_err *err);
/* Remove the closed log of a replica from every instance. Blocks.
 * @return STI_OK, or the first error of storage's `remove` */
int brk_location_remove_all(const struct brk_partition *part, struct sti_err *err);
/* Check that `storage` has no copy of the log. A move would overwrite it.
 * @return STI_OK, STI_E_PRECONDITION, or an error of sti_storage.open */
int brk_location_check_free(struct brk_partition *part, const struct sti_binding *storage,
                            const struct sti_storage_settings *settings, struct sti_err *err);
/* Find the instance that has the log, or in which it must be created. Blocks.
 * @param args  for storage's `open`
 * @return STI_OK; STI_E_NOT_FOUND (the node lacks the instance); STI_E_DATA_LOSS (two copies); an
 * error of brk_locations_save or of storage's `open` @thread strand */
int brk_location_find(const struct brk_partition *part, const struct sti_storage_open *args,
                      struct sti_binding *out, struct sti_err *err);

/* ---- epochs.c -------------------------------------------------------------------------------- */

/* True if brk_epochs_end can answer for this epoch without brk_epochs_load. @locks part->mu held */
bool brk_epochs_known(const struct brk_partition *part, int32_t epoch);
/* Load the start offsets of all leader epochs. Blocks on the disk; the caller keeps `store` open.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE, or an error of storage's `headers`
 * @locks none */
int brk_epochs_load(struct brk_partition *part, struct sti_storage_partition *store,
                    struct sti_err *err);
/* True if this log diverges from a log that was read up to `offset` in `last_epoch`. Always false
 * if last_epoch is -1, or if the offset is not above the log start.
 * @param end, epoch  out: the result of brk_epochs_end for last_epoch
 * @locks part->mu held, and brk_epochs_known is true */
bool brk_epochs_diverge(const struct brk_partition *part, int64_t offset, int32_t last_epoch,
                        int64_t *end, int32_t *epoch);
/* Find the end of an epoch for a consumer: see STI_OFFSET_EPOCH_END. Blocks on the disk; the caller
 * keeps `store` open. @return as brk_epochs_load @locks none */
int brk_epochs_find_end(struct brk_partition *part, struct sti_storage_partition *store,
                        int32_t epoch, int64_t *end, int32_t *found, struct sti_err *err);
/* Set the epoch of the last batch, and drop the cached table of epochs. @locks part->mu held */
void brk_epochs_changed(struct brk_partition *part, int32_t last_epoch);
/* Return the end offset of the largest epoch that is not above `epoch`, and store that epoch in
 * *found, like Kafka's OffsetForLeaderEpoch. If there is none, return the log start and store -1.
 * @locks part->mu held, and brk_epochs_known is true */
int64_t brk_epochs_end(const struct brk_partition *part, int32_t epoch, int32_t *found);
/* Write the epoch checkpoint if it is out of date. Blocks; the caller keeps `store` open. */
void brk_epochs_save(struct brk_partition *part, struct sti_storage_partition *store);

/* ---- cleaner_checkpoint.c -------------------------------------------------------------------- */

/* Load the cleaner checkpoint, unless it is loaded. Blocks; the caller keeps `store` open. */
void brk_compacted_load(struct brk_partition *part, struct sti_storage_partition *store);
/* Return the offset below which batches may have no records, or -1 if brk_compacted_load must run
 * first. @locks part->mu held */
int64_t brk_compacted_empty_end(const struct brk_partition *part);
/* Write the cleaner checkpoint. @return STI_OK, or an error of storage's `blob_put`
 * @thread strand */
int brk_compacted_save(struct brk_partition *part, const struct brk_compacted *progress,
                       struct sti_err *err);
/* Lower the cleaner checkpoint to `offset`, and cancel a running compaction. Call it before
 * truncating or replacing records below the high watermark.
 * @return STI_OK; else the checkpoint could not be read or written, and the log must not be changed
 * @thread strand, with the log held */
int brk_compacted_truncate(struct brk_partition *part, int64_t offset, struct sti_err *err);
/* Call this before an append. If the leader has emptied some of the batches, the checkpoint records
 * that, so that fetches leave them out after a restart too. May block. @thread strand */
void brk_compacted_note_copies(struct brk_partition *part, const struct brk_batch *batches);

/* ---- watermark_checkpoint.c ------------------------------------------------------------------ */

/* Load the watermark checkpoint at startup, and free it when it is no longer needed. */
void brk_watermarks_load(struct broker *broker);
void brk_watermarks_unload(struct broker *broker);
/* Look up a partition in the loaded checkpoint. Returns false if it is not there.
 * @locks admin_mu held */
bool brk_watermarks_find(const struct broker *broker, const uint8_t id[16], int32_t partition,
                         struct brk_watermarks_entry *out);
/* Write the final checkpoint, after all partitions are closed. */
void brk_watermarks_stop(struct broker *broker);
/* The ticker function that writes the watermark checkpoint. */
uint64_t brk_watermarks_run(void *ctx);

/* ---- reset.c: on the strand ------------------------------------------------------------------ */

/* Read the offsets from storage after a truncation or reset, and start a new generation. The log
 * must be held, also for brk_log_reset. */
void brk_offsets_reload(struct brk_partition *part);
/* True if a record is known to be committed. After a restart the watermark can be below what was
 * compacted. */
bool brk_is_committed(struct brk_partition *part, int64_t offset);
/* Replace the log with an empty one at `start`, and log the reason. brk_offsets_reload must follow.
 * @return STI_OK, or an error of brk_committed_change or of storage's `reset` */
int brk_log_reset(struct brk_partition *part, int64_t start, const char *reason,
                  struct sti_err *err);
/* Log the records that a truncation at `offset` removes, unless a failover explains them. */
void brk_discarded_report(struct brk_partition *part, int64_t offset);

#endif /* STREAMIT_BROKER_PARTITION_LOG_LOG_H */
