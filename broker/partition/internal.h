/* internal.h -- what the files of this folder share, in the order of FILE_ORDER (check_layers.py).
 */
#ifndef STREAMIT_BROKER_PARTITION_INTERNAL_H
#define STREAMIT_BROKER_PARTITION_INTERNAL_H

#include "broker/partition/remote/remote.h"
#include "broker/partition/stall.h"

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

/* One batch of a struct brk_replicated_set. */
struct brk_replicated_batch {
    struct brk_batch batch;
    struct brk_replicated_set *set;
};

/* The batches of one response from the leader, in one allocation. */
struct brk_replicated_set {
    struct sti_replica_append *op; /* the operation of the replication plugin */
    struct brk_partition *part;    /* holds a reference */
    _Atomic uint32_t pending;
    atomic_bool failed;
    struct sti_task *raise_start; /* runs after the batches, if the log was restarted for them */
    struct sti_err err;           /* the first failure */
    uint32_t count;
    struct brk_replicated_batch rows[]; /* followed by the slices of all batches */
};

/* A reopen or an epoch bump of one partition. */
struct brk_reopen {
    struct sti_task task;
    struct brk_partition *part; /* holds a reference */
    struct brk_proposal proposal;
};

/* Post a task to the strand of a partition. */
static inline void brk_strand_post(struct brk_partition *part, struct sti_task *task)
{
    const struct sti_host *host = part->broker->host;
    host->strand_post(host->ctx, &part->strand, task);
}

/* Tell stall.c that a task has ended, so strands that wait for a thread do not count as hung. */
static inline void brk_stall_task_ended(const struct brk_partition *part)
{
    _Atomic bool *progressed = &part->broker->partitions->progressed;
    if (!atomic_load_explicit(progressed, memory_order_relaxed)) {
        atomic_store(progressed, true);
    }
}

/* Tell stall.c that a task of this partition has ended work on the disk. @locks part->mu held */
static inline void brk_stall_progress(struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    part->stall.append = 0;
    if (!part->append.is_inline) {
        brk_stall_task_ended(part);
    }
}

/* Note that a sync has completed, so the disk of the partition does not hang. */
static inline void brk_stall_synced(struct brk_partition *part)
{
    atomic_store(&part->broker->partitions->progressed, true);
    if (part->disk != NULL) {
        (void)atomic_fetch_add(&part->disk->syncs, 1);
    }
}

/* Wake the fetches that are parked at a partition. @locks none */
static inline void brk_wake_fetches(struct brk_partition *part, enum brk_wake reason)
{
    part->broker->partitions->callbacks->wake(part, reason);
}

/* True if storage can keep small files beside the log. */
static inline bool brk_has_blobs(const struct brk_partition *part)
{
    return (part->storage.vtable->caps & STI_STORAGE_BLOBS) != 0;
}

/* True if the log is not in the instance that its topic names.
 * @locks part->mu held, or on the strand */
static inline bool brk_must_move(const struct brk_partition *part)
{
    return part->storage.vtable != NULL &&
           strcmp(part->storage.name, part->config.values.storage) != 0;
}

/* Identify the partition to storage. */
static inline struct sti_partition_id brk_partition_id(const struct brk_partition *part)
{
    struct sti_partition_id id = {
        .struct_size = sizeof id, .partition = part->index, .topic = part->topic};
    memcpy(id.topic_id, part->topic_id, sizeof id.topic_id);
    return id;
}

/* Look up a storage instance. @return STI_OK, or an error of the host's `bind` */
static inline int brk_storage_bind(const struct broker *broker, const char *name,
                                   struct sti_binding *out, struct sti_err *err)
{
    const struct sti_host *host = broker->host;
    return host->bind(host->ctx, STI_STORAGE_ID, name, STI_STORAGE_MAJOR, 0, out, err);
}

/* True if the instance keeps its data when the node stops. */
static inline bool brk_is_durable(const struct sti_binding *storage)
{
    return (storage->vtable->caps & STI_STORAGE_DURABLE) != 0;
}

/* True if the partition is offline because its log is corrupted. @locks part->mu held */
static inline bool brk_is_damaged(const struct brk_partition *part)
{
    return part->state == BRK_PART_OFFLINE && part->health.offline_code == STI_E_DATA_LOSS;
}

/* Return the vtable of the replication plugin. */
static inline const struct sti_replication *brk_replication(const struct broker *broker)
{
    return sti_replication_of(&broker->partitions->replication);
}

/* ---- partition.c, table.c ------------------------------------------------------------------------ */

/* Store the reason why the partition refuses appends. @locks part->mu held */
void brk_partition_set_offline_reason(struct brk_partition *part, const struct sti_err *reason);
/* brk_role_check_serving without the check of the contact with the controller.
 * @locks part->mu held, or on the strand */
int brk_role_check_leader(const struct brk_partition *part, int32_t known_epoch,
                          struct sti_err *err);
/* Check that this node is a follower in the given leader epoch.
 * @return STI_OK, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH
 * @locks part->mu held */
int brk_role_check_follower(const struct brk_partition *part, int32_t epoch, struct sti_err *err);
/* Return STI_E_UNAVAILABLE, the error of a leader whose loss of records is not reported yet. */
int brk_records_lost_error(const struct brk_partition *part, struct sti_err *err);
/* Post the append task if batches are queued and an append may start. @locks part->mu held */
void brk_append_post(struct brk_partition *part);
/* brk_log_try_hold without its check. Tasks run in order. @locks part->mu held */
void brk_log_hold(struct brk_partition *part, struct sti_task *task);
/* Empty a queue, and return its batches as a list. @locks part->mu held */
struct brk_batch *brk_batches_take(struct brk_batch_queue *queue);
/* Return the length of a list of batches. */
uint32_t brk_batches_count(const struct brk_batch *batches);
/* Call `done` for each batch of a list. brk_batches_fail builds the message from the name of the
 * partition and `reason`. @locks none */
void brk_batches_complete(struct brk_batch *batches, int status, const struct sti_err *err);
void brk_batches_fail(struct brk_partition *part, struct brk_batch *batches, int status,
                      const char *reason);
/* Schedule a round of reopen.c. Any thread may call this, with any lock of the broker. */
void brk_reopen_schedule(struct broker *broker);
/* Schedule a search for replicas that must move. Any thread, with any lock of the broker. */
void brk_moves_schedule(struct broker *broker);
/* Set the earliest time of the next reopen or repair. A failure doubles the delay.
 * @locks part->mu held */
void brk_retry_backoff(struct brk_partition *part, bool failed);
/* Schedule the watermark checkpoint after a watermark or role has changed. This is cheap. */
void brk_watermarks_schedule(struct broker *broker);
/* Call `visit` for every local partition, in the order of topic names. It runs with the table shard
 * locked for reading, so it must not block. */
void brk_table_visit(struct broker *broker, void (*visit)(struct brk_partition *part, void *arg),
                     void *arg);
/* Remove all topics from the table, and drop their references. */
void brk_table_clear(struct broker *broker);

/* ---- log_locations.c -------------------------------------------------------------------------------- */

/* Where the copies of a replica are. */
struct brk_place {
    char storage[TOPIC_CONFIG_STORAGE_MAX + 1]; /* the instance whose copy counts */
    char other[TOPIC_CONFIG_STORAGE_MAX + 1];   /* may have a copy that does not count; or "" */
};

/* Initialize and destroy the rows. */
void brk_places_init(struct brk_places *places);
void brk_places_fini(struct brk_places *places);
/* Get the row of a replica. Returns false if there is none. Any thread, like the next five. */
bool brk_place_get(struct broker *broker, const uint8_t topic_id[16], int32_t partition,
                   struct brk_place *out);
/* Record that the copy in `storage` counts, and that `other` may have one too, unless it is "".
 * brk_places_save makes that durable.
 * @return STI_OK; STI_E_NO_MEMORY, only if the replica has no row yet */
int brk_place_set(const struct brk_partition *part, const struct sti_binding *storage,
                  const char *other, struct sti_err *err);
/* Drop the loaded rows of replicas that this node no longer has. */
void brk_places_prune(struct broker *broker);
/* True if a row names this instance. */
bool brk_places_name(struct broker *broker, const char *storage);
/* Write the note if it has changed. Blocks. After an error, a restart finds the old or the new note.
 * @return STI_OK, or an error of the metadata's `note_put` */
int brk_places_save(struct broker *broker, struct sti_err *err);
/* Remove the closed log of a replica from every instance. Blocks.
 * @return STI_OK, or the first error of storage's `remove` */
int brk_place_remove_all(const struct brk_partition *part, struct sti_err *err);
/* Check that `storage` has no copy of the log. A move would overwrite it.
 * @return STI_OK, STI_E_PRECONDITION, or an error of sti_storage.open */
int brk_place_check_free(struct brk_partition *part, const struct sti_binding *storage,
                         const struct sti_storage_settings *settings, struct sti_err *err);
/* Find the instance that has the log, or in which it must be created. Blocks.
 * @param args  for storage's `open`
 * @return STI_OK; STI_E_NOT_FOUND (the node lacks the instance); STI_E_DATA_LOSS (two copies); an
 * error of brk_places_save or of storage's `open` @thread strand */
int brk_place_find(const struct brk_partition *part, const struct sti_storage_open *args,
                   struct sti_binding *out, struct sti_err *err);

/* ---- remote_state.c --------------------------------------------------------------------------- */

/* How a local log relates to a remote log. */
enum brk_match {
    BRK_CONTINUES,
    BRK_ENDS_EARLIER,
    BRK_BEGINS_LATER,
    BRK_DIFFERS,
    BRK_UNREADABLE /* the header that decides is corrupted */
};

/* The leader epoch of the record before the end of a valid state. */
static inline int32_t brk_state_epoch(const Streamit__Internal__RemoteState *state)
{
    return state->epochs[state->n_epochs - 1];
}
/* Compare the log with a remote log that ends at `end` in `last_epoch`. Blocks on the disk. */
enum brk_match brk_log_match(struct brk_partition *part, struct sti_storage_partition *store,
                             int64_t end, int32_t last_epoch);
/* Return the base, or NULL. @locks part->mu held, also for the next two */
const Streamit__Internal__RemoteState *brk_base(const struct brk_partition *part);
/* True if there is no base, although only the object store has the first records. */
bool brk_base_is_missing(const struct brk_partition *part);
/* True if the log is empty, and must start again at the remote end before it fetches. */
bool brk_awaits_remote_end(const struct brk_partition *part);
/* Return STI_E_UNAVAILABLE, the error of a replica whose base is missing. */
int brk_base_missing_error(const struct brk_partition *part, struct sti_err *err);
/* Make a copy of `state` the base. Returns false if memory has run out.
 * @thread strand, like the next four */
bool brk_base_set(struct brk_partition *part, const Streamit__Internal__RemoteState *state);
/* Write the base to its blob if that has failed before. */
void brk_base_save(struct brk_partition *part);
/* Read the base from its blob, unless there is one. brk_base_check must follow. */
void brk_base_load(struct brk_partition *part, struct sti_storage_partition *store);
/* Drop the base unless the log continues it. Call this after each change other than an append or a
 * trim. An empty log gets the epoch of the remote record before it in state->last_epoch. */
void brk_base_check(struct brk_partition *part, struct sti_storage_partition *store,
                    struct sti_storage_state *state);
/* Load the producers of the base, if there is one, and raise *end to its offset.
 * @return STI_OK, STI_E_NO_MEMORY, STI_E_UNAVAILABLE (the base is missing) */
int brk_base_producers(struct brk_partition *part, struct producers *producers,
                       const struct producers_limits *limits, uint32_t now_s, int64_t *end,
                       struct sti_err *err);

/* ---- epochs.c, the checkpoints, timestamp.c -------------------------------------------------- */

/* Set the epoch of the last batch, and drop the cached table of epochs. @locks part->mu held */
void brk_epochs_changed(struct brk_partition *part, int32_t last_epoch);
/* Return the end offset of the largest epoch that is not above `epoch`, and store that epoch in
 * *found, like Kafka's OffsetForLeaderEpoch. If there is none, return the log start and store -1.
 * @locks part->mu held, and brk_epochs_known is true */
int64_t brk_epochs_end(const struct brk_partition *part, int32_t epoch, int32_t *found);
/* Write the epoch checkpoint if it is out of date. Blocks; the caller keeps `store` open. */
void brk_epochs_save(struct brk_partition *part, struct sti_storage_partition *store);
/* Lower the cleaner checkpoint to `offset`, and cancel a running compaction. Call it before
 * truncating or replacing records below the high watermark.
 * @return STI_OK; else the checkpoint could not be read or written, and the log must not be changed
 * @thread strand, with the log held */
int brk_compacted_truncate(struct brk_partition *part, int64_t offset, struct sti_err *err);
/* Call this before an append. If the leader has emptied some of the batches, the checkpoint records
 * that, so that fetches leave them out after a restart too. May block. @thread strand */
void brk_compacted_note_copies(struct brk_partition *part, const struct brk_batch *batches);
/* Call this before the log is truncated at `offset`. Unless that removes only the last moments
 * before a failover, log the records and copy them aside. @thread strand, with the log held */
void brk_discarded_keep(struct brk_partition *part, int64_t offset);
/* Delete the copies of a partition whose topic is deleted. Blocks. */
void brk_discarded_remove(const struct brk_partition *part);
/* Delete the copies of discarded records that are older than a day. Blocks. */
void brk_discarded_expire(struct broker *broker, int64_t now_ms);
/* The ticker function that writes the watermark checkpoint. */
uint64_t brk_watermarks_run(void *ctx);
/* Set the append time of a batch if the topic uses LogAppendTime, or correct its max timestamp. */
void brk_timestamp_append(struct brk_partition *part, struct brk_batch *batch);

/* ---- last_stable.c -------------------------------------------------------------------------------- */

/* Post brk_joins_run, unless there are no transactions. @locks part->mu held */
void brk_joins_post(struct brk_partition *part);
/* Post it at `due_us` or earlier. @locks takes part->mu */
void brk_joins_schedule(struct brk_partition *part, uint64_t due_us);

/* ---- idempotence.c: called on the strand, or by the active append ---------------------------- */

/* Check the sequence of a batch that has its offsets, and record it. Call it in log order.
 * @return STI_OK (append it); STI_E_IDEMPOTENT_REPLAY (a duplicate, which now has the offsets of
 * its original); STI_E_WOULD_BLOCK (an inline append must be deferred; nothing has changed); an
 * error of producers_check, STI_E_PRECONDITION (a gap in a stream), STI_E_NO_MEMORY, or an error of
 * storage's `headers` */
int brk_sequence_check(struct brk_partition *part, struct brk_batch *batch, struct sti_err *err);
/* Undo brk_sequence_check for batches whose append has failed. */
void brk_sequence_failed(struct brk_partition *part, const struct brk_batch *batches);
/* True if a batch of an unknown producer may be appended whatever its sequence is: refused_sequences.c. */
bool brk_may_continue_unknown(struct broker *broker, const struct brk_batch *batch);
/* Reset the producer state for a log that was opened or restarted. */
void brk_producers_opened(struct brk_partition *part, const struct sti_storage_state *state);
/* Load the producer state, unless it is loaded.
 * @return STI_OK, STI_E_WOULD_BLOCK (in an inline append), STI_E_NO_MEMORY, or an error of storage's
 * `headers` */
int brk_producers_load(struct brk_partition *part, struct sti_err *err);
/* Drop the producer state. The next batch of an idempotent producer loads it again. */
void brk_producers_invalidate(struct brk_partition *part);
/* Call this before committed batches from `offset` on are removed, or replaced by those of another
 * replica. It lowers the compaction checkpoint. With transactions it also drops the producer state
 * and its snapshots.
 * @return STI_OK; STI_E_UNAVAILABLE or an error of storage's `blob_put`: the log must not be changed
 * @thread strand, with the log held */
int brk_committed_change(struct brk_partition *part, int64_t offset, struct sti_err *err);
/* True if enough was appended to justify a new snapshot. This is cheap. */
bool brk_producers_snapshot_is_due(const struct brk_partition *part);
/* Write a snapshot in the background. May block to load the state first. */
void brk_producers_save(struct brk_partition *part);
/* Write a snapshot if enough has changed, and free the state. Call it before storage is closed. */
void brk_producers_close(struct brk_partition *part);
/* Remove the producers that were idle for too long. */
void brk_producers_expire(struct brk_partition *part);

/* ---- verification.c --------------------------------------------------------------------------------- */

enum { BRK_MUST_PARK = 1 };

/* Check a transactional batch or a marker of this leader, before brk_sequence_check.
 * @return STI_OK; BRK_MUST_PARK (pass it to brk_join_park); STI_E_THROTTLED; STI_E_UNAVAILABLE (the
 * marker must be sent again); an error of brk_producers_load */
int brk_join_check(struct brk_partition *part, struct brk_batch *batch, struct sti_err *err);
void brk_join_park(struct brk_partition *part, struct brk_batch *batch);
/* The strand task that loads the producer state, and asks about open transactions. */
void brk_joins_run(struct sti_task *task);
/* Return all parked batches to the front of the append queue. @locks part->mu held */
void brk_joins_unpark(struct brk_partition *part);
/* Forget all joins, and cancel their questions. @thread strand, with the log held */
void brk_joins_clear(struct brk_partition *part);
/* Tell the coordinators of the open transactions that the running move ends in storage that is not
 * durable. @return true if all have stored that @thread strand, with the log held */
bool brk_joins_report_volatile(struct brk_partition *part);

/* ---- open_queue.c: takes only its own lock --------------------------------------------------- */

/* Initialize and destroy the queue. */
void brk_open_queue_init(struct broker *broker);
void brk_open_queue_fini(struct broker *broker);
/* Queue a partition. One that is not urgent counts in the progress reports of the startup. */
void brk_open_queue_add(struct brk_partition *part, bool urgent);
/* Post the open of a queued partition at once, so that it runs before the close. */
void brk_open_queue_post_now(struct brk_partition *part);
/* Count bytes that recovery has read. */
void brk_open_queue_add_bytes(struct brk_partition *part, uint64_t bytes);
/* Free the slot of a finished open, and report progress. @thread strand */
void brk_open_queue_finish(struct brk_partition *part, bool failed, uint64_t cut_bytes);

/* ---- follower_read_buffer.c ------------------------------------------------------------------------------- */

/* Fill in the results of a prepared read, without storage and without running its `done`.
 * @return false if storage must serve it @locks none */
bool brk_forward(struct brk_partition *part, struct sti_replica_read *op);

/* ---- acks.c, replica_failure.c --------------------------------------------------------------- */

/* Add written batches to the acknowledgement queue. @locks part->mu held */
void brk_acks_add(struct brk_partition *part, struct brk_batch *batches);
/* Complete every written batch that has reached its acks level or has timed out. @locks none */
void brk_acks_resolve(struct brk_partition *part);
/* Implements set_high_watermark of struct sti_replication_ops. */
void brk_set_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                            int32_t synced);
/* Pass new log end offsets to replication, and acknowledge batches. @locks none */
void brk_partition_progress(struct brk_partition *part, uint32_t generation, int64_t written_end,
                            int64_t synced_end);
/* Fail all batches that wait for acknowledgement; the second function uses STI_E_IO. @locks none */
void brk_partition_fail_acks(struct brk_partition *part, int status, const char *reason);
void brk_partition_fail_poisoned(struct brk_partition *part);
/* Return the role and offsets for the replication plugin. Its lists are valid until the current
 * task returns. @thread strand */
struct sti_replication_role brk_replication_role(struct brk_partition *part);
/* Pass the current role and offsets to the replication plugin, if it is open. @thread strand */
void brk_replication_notify(struct brk_partition *part);
/* True if a replica failure must be reported to the cluster. @locks part->mu held */
bool brk_failure_is_unreported(const struct brk_partition *part);
/* Post a task that reports a failure of this replica, if necessary. @locks part->mu held */
void brk_failure_report(struct brk_partition *part);
extern const struct brk_proposal_kind brk_failure_proposals;
/* Encode the command that reports a failure. Returns NULL if memory has run out.
 * @param lost  true: records are missing (doubtful); false: appends are refused (faulty) */
uint8_t *brk_failure_encode(const struct brk_partition *part, int32_t epoch, bool lost,
                            size_t *len);

/* ---- reset.c and remote.c: called on the strand ---------------------------------------------- */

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
/* Let reopen.c bring a partition online whose corruption is gone. Any thread. @locks part->mu held */
void brk_damage_ended(struct brk_partition *part);
/* Write the settings for storage. A tiered partition gets shorter segments while its disk is low.
 * @return true if that has changed since the last call */
bool brk_storage_settings(struct brk_partition *part, struct sti_storage_settings *out);
/* Load the base of a log that was just opened, and reset the log of a leader if it must be.
 * @param state  is updated @return STI_OK, or an error of storage's `reset` */
int brk_remote_open(struct brk_partition *part, struct sti_storage_partition *store,
                    struct sti_storage_state *state, struct sti_err *err);
/* Reset the log if next_role makes this node the leader, and the log must be reset for that.
 * @locks part->mu held; it is released meanwhile. The log must be held */
void brk_remote_before_leading(struct brk_partition *part);
/* Return the offset at which a follower starts again if it has nothing in common with its leader. */
int64_t brk_remote_restart_offset(struct brk_partition *part, int64_t leader_start);
/* Ask for an upload or a deletion up to *offset. With STI_OK, *offset is what was reached.
 * @return STI_OK, STI_E_TIMED_OUT (not yet), or the reason of brk_goals_fail */
int brk_goal_set(struct brk_partition *part, enum brk_goal goal, int64_t *offset,
                 struct sti_err *err);

/* ---- append.c, role.c, retention.c ----------------------------------------------------------- */

/* Limit a batch without records to the offsets `from` to `last`. Compaction on the leader creates
 * such batches, and one may span the end of this log or of a segment. */
void brk_gap_shorten(struct brk_batch *batch, int64_t from, int64_t last);
/* The strand tasks of a queued append and of an inline append. */
void brk_append_run(struct sti_task *task);
void brk_inline_run(struct sti_task *task);
/* Set part->role, which is given, and the fields that are derived from it.
 * @locks part->mu held, unless the partition is new */
void brk_role_set(struct brk_partition *part, struct brk_role *role);
/* The strand task that applies next_role. */
void brk_role_run(struct sti_task *task);
/* Take the first reading of the clocks. */
void brk_clock_init(struct broker *broker);
/* The ticker function that posts the retention tasks of all partitions. */
uint64_t brk_retention_tick(void *ctx);

/* ---- isr.c, replica_verify.c, replication_ops.c, repair.c -------------------------------------------- */

/* Implements change_isr of struct sti_replication_ops. */
int brk_isr_change(void *ctx, struct sti_isr_change *op);
extern const struct brk_proposal_kind brk_isr_proposals;
/* Implements digest of struct sti_replication_ops. */
int brk_verify_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op);
/* The ticker function that compares the next range with its leader. */
uint64_t brk_verify_run(void *ctx);
/* Drop the references of an unfinished round, and destroy the ticker. */
void brk_verify_fini(struct brk_verify *verify);
/* Split borrowed slices into batches, and check their CRCs. The caller frees *out.
 * @return STI_OK, STI_E_CORRUPT_BATCH, STI_E_NO_MEMORY, or another error of sti_batch_check */
int brk_replicated_set_parse(const struct sti_slice *from, uint32_t from_count,
                             struct brk_replicated_set **out);
/* Open replication for a partition. @return STI_OK, or an error of the plugin
 * @thread strand */
int brk_replication_open(struct brk_partition *part, struct sti_err *err);
/* Start to repair a corrupted log, if that is possible now.
 * @return true if the log still needs a repair
 * @locks part->mu held */
bool brk_repair_post(struct brk_partition *part);

/* ---- epoch_bump.c, open.c, reopen.c ---------------------------------------------------------- */

/* Retry the startup epoch bump if it has failed. Returns true if it had failed. */
bool brk_epoch_bump_retry(struct broker *broker);
/* Change the state. Going offline also lists the partition and reports it to the cluster.
 * @param reason  NULL keeps the previous offline reason
 * @locks part->mu held */
void brk_partition_set_state(struct brk_partition *part, int state, const struct sti_err *reason);
/* The strand tasks that open, reconfigure and close a partition. */
void brk_open_run(struct sti_task *task);
void brk_settings_run(struct sti_task *task);
void brk_close_run(struct sti_task *task);
/* Create an empty log for a move. Its events are ignored until log->counts is set.
 * @return as storage's `open` */
int brk_copy_create(struct brk_log *log, const struct sti_binding *storage,
                    const struct sti_storage_settings *settings, struct sti_storage_partition **out,
                    struct sti_err *err);
/* Send the events that were ignored while the log of the partition was a copy. @thread strand */
void brk_copy_check(struct brk_log *log);
/* Open a partition whose handles reopen.c has closed. Takes over the job. @thread strand */
void brk_open_again(struct brk_reopen *job);
/* Free a job, and allow the next reopen of its partition. */
void brk_reopen_free(struct brk_reopen *job);
/* Fail the queued batches of a closing partition, and wake its fetches. Written batches fail only
 * if storage is `closed` or the topic is deleted; until then they may still be acknowledged.
 * @thread strand */
void brk_partition_fail_all(struct brk_partition *part, bool closed);
/* The ticker function that starts reopens, repairs and failure reports. */
uint64_t brk_reopen_run(void *ctx);

/* ---- move.c, move_queue.c -------------------------------------------------------------------- */

/* Start to remove the other copy of a replica, and then to move it if it must. Its end clears
 * moves.running, and schedules the ticker.
 * @return false if the partition is not online, or memory has run out @locks none */
bool brk_move_begin(struct brk_partition *part);
/* Let the appends of a log go on, unless its move is already switching. Any thread. */
void brk_move_release(struct brk_partition *part);
/* The ticker function that starts the next move, and reports those that cannot run. */
uint64_t brk_moves_run(void *ctx);

#endif /* STREAMIT_BROKER_PARTITION_INTERNAL_H */
