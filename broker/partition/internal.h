/* internal.h -- what the files of this folder use of each other. */
#ifndef STREAMIT_BROKER_PARTITION_INTERNAL_H
#define STREAMIT_BROKER_PARTITION_INTERNAL_H

#include "broker/partition/partition.h"

struct brk_epochs {
    uint32_t count;
    struct sti_epoch_entry rows[]; /* epochs and offsets ascend; the last is the log's */
};

/* Batches of a leader's log, as they came. */
struct brk_replicated_batch {
    struct brk_batch batch;
    struct brk_replicated_set *set;
};

struct brk_replicated_set {
    struct sti_replica_append *op; /* what they are appended for */
    struct brk_partition *part;    /* with a reference */
    _Atomic uint32_t pending;
    atomic_bool failed;
    bool start_lowered; /* the log begins before its start, with the first of them */
    struct sti_err err; /* of the first that failed */
    uint32_t count;
    struct brk_replicated_batch rows[]; /* and their slices */
};

/* One partition on its way back. */
struct brk_reopen {
    struct sti_task task;
    struct brk_partition *part; /* a reference */
    struct brk_proposal proposal;
};

static inline void brk_strand_post(struct brk_partition *part, struct sti_task *task)
{
    const struct sti_host *host = part->broker->host;
    host->strand_post(host->ctx, &part->strand, task);
}

static inline void brk_wake_fetches(struct brk_partition *part, enum brk_wake reason)
{
    part->broker->partitions->callbacks->wake(part, reason);
}

static inline const struct sti_replication *brk_replication(const struct broker *broker)
{
    return sti_replication_of(&broker->partitions->replication);
}

/* Call `visit` for every local partition, in the order of topic names. It runs with the table shard
 * locked for reading, so it must not block. */
void brk_table_visit(struct broker *broker, void (*visit)(struct brk_partition *part, void *arg),
                     void *arg);
/* Open storage and replication of a partition that reopen.c has closed. Frees the job.
 * @thread strand */
void brk_open_again(struct brk_reopen *job);
void brk_reopen_free(struct brk_reopen *job);
/* Let go of all topics. */
void brk_table_clear(struct broker *broker);
/* The role is `role` now, which is given. @locks part->mu held */
void brk_role_set(struct brk_partition *part, struct brk_role *role);
/* Does this node follow a leader of this epoch? @locks part->mu held @return STI_OK,
 * STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH */
int brk_role_check_follower(const struct brk_partition *part, int32_t epoch, struct sti_err *err);
void brk_role_run(struct sti_task *task);
/* replica.c: open replication, or tell it of a new role, settings or generation. @thread strand */
int brk_replication_open(struct brk_partition *part, struct sti_err *err);
void brk_replication_notify(struct brk_partition *part);
struct sti_replication_role brk_replication_role(struct brk_partition *part);
/* Find the batches in slices, which are borrowed, and check them. *out is malloc'ed.
 * @return STI_OK, STI_E_CORRUPT_BATCH, STI_E_NO_MEMORY */
int brk_replicated_set_parse(const struct sti_slice *from, uint32_t from_count,
                             struct brk_replicated_set **out);
/* append.c: take a part of a batch without records. The leader has compacted its log, and the batch
 * stands for offsets on both sides of where this log ends, or a segment does. */
void brk_gap_shorten(struct brk_batch *batch, int64_t from, int64_t last);
/* replica_verify.c: `digest` of struct sti_replication_ops, and the work of its ticker */
int brk_verify_digest(void *ctx, int32_t leader_epoch, struct sti_replica_part *op);
uint64_t brk_verify_run(void *ctx);
void brk_verify_fini(struct brk_verify *verify);
/* repair.c: begin to repair a damaged log, if that can be done now. @locks part->mu held
 * @return whether it has to be looked at again */
bool brk_repair_post(struct brk_partition *part);
/* isr.c: change_isr of struct sti_replication_ops */
int brk_isr_change(void *ctx, struct sti_isr_change *op);
void brk_isr_init(struct brk_isr_changes *all);
/* acks.c, as in struct sti_replication_ops */
void brk_set_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                            int32_t synced);
/* The local ends have moved: tell replication, and answer the items that have their acks now. Any
 * executor thread.
 */
void brk_partition_progress(struct brk_partition *part, uint32_t generation, int64_t written_end,
                            int64_t synced_end);
/* append.c: have the strand append what is queued, unless it will or somebody holds the log.
 * @locks part->mu held */
void brk_append_post(struct brk_partition *part);
/* Tasks of the strand. The second runs on the thread of a call, which has entered it. */
void brk_append_run(struct sti_task *task);
void brk_inline_run(struct sti_task *task);
/* Empty a list of items. @return their first @locks part->mu held */
struct brk_batch *brk_batches_take(struct brk_batch_queue *queue);
/* Answer items that were taken off their list. No lock is held. */
void brk_batches_complete(struct brk_batch *batches, int status, const struct sti_err *err);
uint32_t brk_batches_count(const struct brk_batch *batches);
void brk_batches_fail(struct brk_partition *part, struct brk_batch *batches, int status,
                      const char *reason);
/* acks.c: items that are in the log wait for their acks. @locks part->mu held */
void brk_acks_add(struct brk_partition *part, struct brk_batch *batches);
/* Answer every written item whose acks are reached. No lock is held. */
void brk_acks_resolve(struct brk_partition *part);
/* open_queue.c: which partition is opened when. No lock but opening.mu is taken, which is a leaf.
 */
void brk_open_queue_init(struct broker *broker);
void brk_open_queue_fini(struct broker *broker);
/* Queue a partition. Those that are not urgent are what a start has to open, and count as that. */
void brk_open_queue_add(struct brk_partition *part, bool urgent);
/* It is being closed: post its task at once, which will find nothing to do. */
void brk_open_queue_post_now(struct brk_partition *part);
/* Recovery has read so much more of it. */
void brk_open_queue_add_bytes(struct brk_partition *part, uint64_t bytes);
/* Its task has ended. The last use of the broker may be over right after it. @thread strand */
void brk_open_queue_finish(struct brk_partition *part, bool failed, uint64_t cut_bytes);
/* open.c: the coming and going of partitions, on their strands. They return true when the task's
 * last reference was dropped. */
void brk_open_run(struct sti_task *task);
void brk_close_run(struct sti_task *task);
void brk_settings_run(struct sti_task *task);
/* The state changed; counts offline ones. @locks part->mu held */
void brk_partition_set_state(struct brk_partition *part, int state, const struct sti_err *reason);
/* Keep why it takes no appends. @locks part->mu held */
void brk_partition_set_offline_reason(struct brk_partition *part, const struct sti_err *reason);
/* Answer everything that waits at a partition that is being closed: what is queued was not done,
 * what was written has an unknown outcome unless it was deleted. What was written may still get its
 * acks until storage is `closed`. Wakes the fetches. @thread strand */
void brk_partition_fail_all(struct brk_partition *part, bool closed);
/* No sync will come for what is written: fail those who wait for one. Any executor thread. */
void brk_partition_fail_poisoned(struct brk_partition *part);
/* Fail the rows that were written and wait for their acks. Any executor thread. */
void brk_partition_fail_acks(struct brk_partition *part, int status, const char *reason);
/* reopen.c: the work of its ticker */
uint64_t brk_reopen_run(void *ctx);
/* A partition went offline: look after it. Any thread, under any lock of the broker. */
void brk_reopen_schedule(struct broker *broker);
/* An attempt to bring a partition back has ended: the next one has to wait, longer after each
 * failure. @locks part->mu held */
void brk_retry_backoff(struct brk_partition *part, bool failed);
/* Try again if that has failed. @return whether it had */
bool brk_epoch_bump_retry(struct broker *broker);
/* replica_failure.c: tell the cluster what is wrong with this replica, unless it knows. @locks
 * part->mu held
 */
void brk_failure_report(struct brk_partition *part);
/* Is there something to tell? @locks part->mu held */
bool brk_failure_is_unreported(const struct brk_partition *part);
/* The command that tells it. @param lost  records are gone; else it takes no appends
 * @return malloc'ed, NULL: out of memory */
uint8_t *brk_failure_encode(const struct brk_partition *part, int32_t epoch, bool lost,
                            size_t *len);
/* watermark_checkpoint.c: a watermark or a role has changed. Cheap, any thread. */
void brk_checkpoint_schedule(struct broker *broker);
uint64_t brk_checkpoint_run(void *ctx);
/* retention.c: its clock, and the work of its ticker */
void brk_clock_init(struct broker *broker);
uint64_t brk_retention_tick(void *ctx);
/* Look for old segments of one partition. */
void brk_retention_post(struct brk_partition *part);
void brk_retention_run(struct sti_task *task);
/* Give the batch of a row the time of its append, if the topic goes by that; else correct its max
 * timestamp, if that is wrong. */
void brk_timestamp_append(struct brk_partition *part, struct brk_batch *batch);
/* The log ends in another epoch than before, or was truncated. @locks part->mu held */
void brk_epochs_changed(struct brk_partition *part, int32_t stored_epoch);
/* Write the copy of the epochs, if it is not up to date. `store` stays open meanwhile. It waits for
 * the disk. */
void brk_epochs_save(struct brk_partition *part, struct sti_storage_partition *store);
/* idempotence.c: may the log take the batch of an item? Called once for each, in the order of the
 * log, when it has its offsets. @thread strand
 * @return STI_OK: append it. STI_E_IDEMPOTENT_REPLAY: the log has it already; the item has the
 * offsets that it has there, and waits for its acks as if it had been appended now.
 * STI_E_WOULD_BLOCK: not on this thread; nothing has changed. Anything else: it is refused. */
int brk_sequence_check(struct brk_partition *part, struct brk_batch *batch, struct sti_err *err);
/* Items that have passed the check were not appended. No lock is held. */
void brk_sequence_failed(struct brk_partition *part, const struct brk_batch *batches);
/* The log was changed in another way than by appending: read the state of its producers again
 * before the next batch of one. @thread strand, without an append under way; so are all that follow
 */
void brk_producers_invalidate(struct brk_partition *part);
/* The partition was opened. */
void brk_producers_opened(struct brk_partition *part, const struct sti_storage_state *state);
/* Is it time for a snapshot? Cheap: asked before each append. */
bool brk_producers_snapshot_is_due(const struct brk_partition *part);
/* Write one in the background. May read from the log. */
void brk_producers_save(struct brk_partition *part);
/* Write one if much is new, before storage is closed, and forget the state. */
void brk_producers_close(struct brk_partition *part);
/* Forget those that were idle for too long. */
void brk_producers_expire(struct brk_partition *part);

#endif /* STREAMIT_BROKER_PARTITION_INTERNAL_H */
