/* internal.h -- what the files of this folder share. */
#ifndef STREAMIT_BROKER_PARTITION_INTERNAL_H
#define STREAMIT_BROKER_PARTITION_INTERNAL_H

#include "broker/partition/remote/remote.h"

/* Post a task to the strand of a partition. */
static inline void brk_strand_post(struct brk_partition *part, struct sti_task *task)
{
    const struct sti_host *host = part->broker->host;
    host->strand_post(host->ctx, &part->strand, task);
}

/* Tell hung_disk.c that a task has ended, so strands that wait for a thread do not count as hung. */
static inline void brk_activity_task_ended(const struct brk_partition *part)
{
    _Atomic bool *progressed = &part->broker->partitions->progressed;
    if (!atomic_load_explicit(progressed, memory_order_relaxed)) {
        atomic_store(progressed, true);
    }
}

/* Tell hung_disk.c that a task of this partition has ended work on the disk. @locks part->mu held */
static inline void brk_activity_progress(struct brk_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    part->progressed = true;
    if (!part->append.is_inline) {
        brk_activity_task_ended(part);
    }
}

/* Note that a sync has completed, so the disk of the partition does not hang. */
static inline void brk_activity_synced(struct brk_partition *part)
{
    atomic_store(&part->broker->partitions->progressed, true);
    if (part->disk != NULL) {
        (void)atomic_fetch_add(&part->disk->syncs, 1);
    }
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

/* The newest role. A hung strand cannot apply it. @locks part->mu held */
static inline const struct brk_role *brk_role_latest(const struct brk_partition *part)
{
    return part->next_role != NULL ? part->next_role : part->role;
}

/* True if the disk is down, and another replica leads or is about to. @locks part->mu held */
static inline bool brk_is_given_up(const struct brk_partition *part)
{
    if (!part->disk_down) {
        return false;
    }

    const struct brk_role *role = brk_role_latest(part);
    return role->isr_count > 1 || role->leader != part->broker->host->node->node_id;
}

/* Set the disk, which may be NULL, and choose the threads of the strand. Those of a disk that is
 * down may all hang, so an open that can only fail does not wait for them. */
static inline void brk_partition_set_disk(struct brk_partition *part, struct brk_disk *disk)
{
    bool open_fails = part->log == NULL && brk_disk_is_down(disk);

    part->disk = disk;
    strand_set_disk(&part->strand, disk == NULL || open_fails ? NULL : disk->separate);
}

/* True once the close is requested. The strand then takes no new tasks.
 * @locks part->mu held, also for the next three */
static inline bool brk_is_closing(const struct brk_partition *part)
{
    return part->state == BRK_PART_CLOSED;
}

/* True if new work may read the log. That includes a poisoned and a corrupted one. */
static inline bool brk_can_read(const struct brk_partition *part)
{
    return part->log != NULL && !brk_is_closing(part);
}

/* True if the log may be trimmed, truncated or reset. That includes a corrupted one. */
static inline bool brk_can_change(const struct brk_partition *part)
{
    return brk_can_read(part) && !part->poisoned;
}

/* True if the log takes batches. The role is a separate check. */
static inline bool brk_can_append(const struct brk_partition *part)
{
    return part->state == BRK_PART_ONLINE;
}

/* True if the partition is offline because its log is corrupted. @locks part->mu held */
static inline bool brk_is_damaged(const struct brk_partition *part)
{
    return part->state == BRK_PART_OFFLINE && part->offline_code == STI_E_DATA_LOSS;
}

/* ---- partition.c, table.c -------------------------------------------------------------------- */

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
/* Empty a queue, and return its batches as a list. @locks part->mu held */
struct brk_batch *brk_batches_take(struct brk_batch_queue *queue);
/* Return the length of a list of batches. */
uint32_t brk_batches_count(const struct brk_batch *batches);
/* Call `done` for each batch of a list. brk_batches_fail builds the message from the name of the
 * partition and `reason`. @locks none */
void brk_batches_complete(struct brk_batch *batches, int status, const struct sti_err *err);
void brk_batches_fail(struct brk_partition *part, struct brk_batch *batches, int status,
                      const char *reason);
/* Schedule the watermark checkpoint after a watermark or role has changed. This is cheap. */
void brk_watermarks_schedule(struct broker *broker);
/* Remove all topics from the table, and drop their references. */
void brk_table_clear(struct broker *broker);
/* Check that this node may serve clients as the leader.
 * @param known_epoch  the leader epoch of the request, or -1
 * @return STI_OK, STI_E_NOT_LEADER, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH, STI_E_UNAVAILABLE (the
 * controller is unreachable, and another node may be the leader)
 * @locks part->mu held */
int brk_role_check_serving(const struct brk_partition *part, int32_t known_epoch,
                           struct sti_err *err);

/* ---- timestamp.c ----------------------------------------------------------------------------- */

/* Set the append time of a batch if the topic uses LogAppendTime, or correct its max timestamp. */
void brk_timestamp_append(struct brk_partition *part, struct brk_batch *batch);

/* ---- conditions.c ---------------------------------------------------------------------------- */

/* A result of the checks on the strand: the batch is not written, and gets its answer when the log
 * before it is acknowledged. */
enum { BRK_UNWRITTEN = BRK_MUST_PARK + 1 };

/* Apply the refusal and the condition of a batch that has its offsets, and is no duplicate.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (brk_batch_refuse), BRK_UNWRITTEN
 * @thread strand */
int brk_conditions_check(struct brk_partition *part, struct brk_batch *batch, struct sti_err *err);
/* Write the result of a batch with `conflicts`. @return STI_E_PRECONDITION, STI_E_INVALID_ARGUMENT */
int brk_conflict_error(const struct brk_batch *batch, struct sti_err *err);

/* ---- follower_read_buffer.c ------------------------------------------------------------------ */

/* Fill in the results of a prepared read, without storage and without running its `done`.
 * @return false if storage must serve it @locks none */
bool brk_follower_read_buffered(struct brk_partition *part, struct sti_replica_read *op);

/* ---- acks.c ---------------------------------------------------------------------------------- */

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

/* ---- append.c, role.c, retention.c ----------------------------------------------------------- */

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

/* ---- isr.c, replication_ops.c ---------------------------------------------------------------- */

/* Implements change_isr of struct sti_replication_ops. */
int brk_isr_change(void *ctx, struct sti_isr_change *op);
extern const struct brk_proposal_kind brk_isr_proposals;
/* Open replication for a partition. @return STI_OK, or an error of the plugin
 * @thread strand */
int brk_replication_open(struct brk_partition *part, struct sti_err *err);

#endif /* STREAMIT_BROKER_PARTITION_INTERNAL_H */
