/* internal.h -- what the files of this folder share. */
#ifndef STREAMIT_BROKER_PARTITION_INTERNAL_H
#define STREAMIT_BROKER_PARTITION_INTERNAL_H

#include "broker/partition/remote/remote.h"
#include "lib/base/xalloc.h"

/* Post a task to the strand of a partition. */
static inline void broker_strand_post(struct broker_partition *part, struct sti_task *task)
{
    const struct sti_host *host = part->broker->host;
    host->strand_post(host->ctx, &part->strand, task);
}

/* Tell hung_disk.c that a task of this partition has ended work on the disk.
 * @locks part->mu held */
static inline void broker_activity_progress(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);
    part->tasks_ended++;
}

/* True if storage can keep small files beside the log. */
static inline bool broker_has_blobs(const struct broker_partition *part)
{
    return (part->storage.vtable->caps & STI_STORAGE_BLOBS) != 0;
}

/* True if the log is not in the instance that its topic names.
 * @locks part->mu held, or on the strand */
static inline bool broker_must_move(const struct broker_partition *part)
{
    return part->storage.vtable != NULL &&
           strcmp(part->storage.name, part->config.values.storage) != 0;
}

/* True if the storage that the replica is in now cannot sync, and `values` do not insist on it. */
static inline bool broker_flush_yields(const struct broker_partition *part,
                                       const struct topic_config *values)
{
    return part->storage.vtable != NULL && !broker_is_durable(&part->storage) && !values->must_sync;
}

/* True if acknowledgements wait for a sync under these settings.
 * @thread strand, or @locks part->mu held */
static inline bool broker_acks_need_sync(const struct broker_partition *part,
                                         const struct topic_config *values)
{
    return values->flush_policy == STI_FLUSH_COMMIT && !broker_flush_yields(part, values);
}

/* The key of a partition in the fair queue `syncing`. A client has one for each disk, because one
 * of them may be slow. @locks part->mu held */
static inline uint64_t broker_sync_client_key(const struct broker_partition *part)
{
    return strand_client_key(&part->strand) + (uintptr_t)part->storage.self;
}

/* The newest role. A hung strand cannot apply it. @locks part->mu held */
static inline const struct broker_role *broker_role_latest(const struct broker_partition *part)
{
    return part->next_role != NULL ? part->next_role : part->role;
}

/* True if the disk is down, and another replica leads or is about to. @locks part->mu held */
static inline bool broker_is_given_up(const struct broker_partition *part)
{
    if (!part->disk_down) {
        return false;
    }

    const struct broker_role *role = broker_role_latest(part);
    return role->isr_count > 1 || role->leader != part->broker->host->node->node_id;
}

/* Set the disk, which may be NULL, and choose the threads of the strand. Those of a disk that is
 * down may all hang, so an open that can only fail does not wait for them. */
static inline void broker_partition_set_disk(struct broker_partition *part,
                                             struct broker_disk *disk)
{
    bool open_fails = part->log == NULL && broker_disk_is_down(disk);

    part->disk = disk;
    strand_set_disk(&part->strand, disk == NULL || open_fails ? NULL : disk->separate);
}

/* True once the close is requested. The strand then takes no new tasks.
 * @locks part->mu held, also for the next three */
static inline bool broker_is_closing(const struct broker_partition *part)
{
    return part->state == BROKER_PART_CLOSED;
}

/* True if new work may read the log. That includes a poisoned and a corrupted one. */
static inline bool broker_can_read(const struct broker_partition *part)
{
    return part->log != NULL && !broker_is_closing(part);
}

/* True if the log may be trimmed, truncated or reset. That includes a corrupted one. */
static inline bool broker_can_change(const struct broker_partition *part)
{
    return broker_can_read(part) && !part->poisoned;
}

/* True if the log takes batches. The role is a separate check. */
static inline bool broker_can_append(const struct broker_partition *part)
{
    return part->state == BROKER_PART_ONLINE;
}

/* True if the partition is offline because its log is corrupted. @locks part->mu held */
static inline bool broker_is_corrupt(const struct broker_partition *part)
{
    return part->state == BROKER_PART_OFFLINE && part->offline_code == STI_E_DATA_LOSS;
}

/* ---- partition.c, table.c -------------------------------------------------------------------- */

/* broker_role_check_serving without the check of the contact with the controller.
 * @locks part->mu held, or on the strand */
[[nodiscard]] int broker_role_check_leader(const struct broker_partition *part, int32_t known_epoch,
                                           struct sti_err *err);
/* Check that this node is a follower in the given leader epoch.
 * @return STI_OK, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH
 * @locks part->mu held */
[[nodiscard]] int broker_role_check_follower(const struct broker_partition *part, int32_t epoch,
                                             struct sti_err *err);
/* Return STI_E_UNAVAILABLE, the error of a leader whose loss of records is not reported yet. */
[[nodiscard]] int broker_records_lost_error(const struct broker_partition *part,
                                            struct sti_err *err);
/* Post the append task if batches are queued and an append may start. @locks part->mu held */
void broker_append_post(struct broker_partition *part);
/* Empty a queue, and return its batches as a list. @locks part->mu held */
struct broker_batch *broker_batches_take(struct broker_batch_queue *queue);
/* Return the length of a list of batches. */
uint32_t broker_batches_count(const struct broker_batch *batches);
/* Call `done` for each batch of a list. broker_batches_fail builds the message from the name of the
 * partition and `reason`. @locks none */
void broker_batches_complete(struct broker_batch *batches, int status, const struct sti_err *err);
void broker_batches_fail(struct broker_partition *part, struct broker_batch *batches, int status,
                         const char *reason);
/* Schedule the watermark checkpoint after a watermark or role has changed. This is cheap. */
void broker_watermarks_schedule(struct broker *broker);
/* Remove all topics from the table, and drop their references. */
void broker_table_clear(struct broker *broker);
/* Check that this node is the last known leader, and may return acknowledged records.
 * @param known_epoch  the leader epoch of the request, or -1
 * @return STI_OK, STI_E_NOT_LEADER, STI_E_STALE_EPOCH, STI_E_UNKNOWN_EPOCH, STI_E_UNAVAILABLE
 * @locks part->mu held */
[[nodiscard]] int broker_role_check_reading(const struct broker_partition *part,
                                            int32_t known_epoch, struct sti_err *err);
/* Check that no other node can have taken over. A leader that was replaced without knowing it would
 * report an old log end, and accept records that are truncated later.
 * @return STI_OK, STI_E_UNAVAILABLE  @locks part->mu held */
[[nodiscard]] int broker_role_check_not_replaced(const struct broker_partition *part,
                                                 struct sti_err *err);
/* Both checks: this node may serve all requests as the leader. @locks part->mu held */
[[nodiscard]] int broker_role_check_serving(const struct broker_partition *part,
                                            int32_t known_epoch, struct sti_err *err);

/* ---- timestamp.c ----------------------------------------------------------------------------- */

/* Set the append time of a batch if the topic uses LogAppendTime, or correct its max timestamp. */
void broker_timestamp_append(struct broker_partition *part, struct broker_batch *batch);

/* ---- conditions.c ---------------------------------------------------------------------------- */

/* A result of the checks on the strand: the batch is not written, and gets its response when the
 * log before it is acknowledged. */
enum { BROKER_UNWRITTEN = BROKER_MUST_DELAY + 1 };

/* Apply the refusal and the condition of a batch that has its offsets, and is no duplicate.
 * @return STI_OK, STI_E_INVALID_ARGUMENT (broker_batch_refuse), BROKER_UNWRITTEN
 * @thread strand */
[[nodiscard]] int broker_conditions_check(struct broker_partition *part, struct broker_batch *batch,
                                          struct sti_err *err);
/* Write the result of a batch with `conflicts`.
 * @return STI_E_PRECONDITION, STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_conflict_error(const struct broker_batch *batch, struct sti_err *err);

/* ---- follower_read_buffer.c ------------------------------------------------------------------ */

/* Fill in the results of a prepared read, without storage and without running its `done`.
 * @return false if storage must serve it @locks none */
bool broker_follower_read_buffered(struct broker_partition *part, struct sti_replica_read *op);

/* ---- acks.c ---------------------------------------------------------------------------------- */

/* Add written batches to the acknowledgement queue. @locks part->mu held */
void broker_acks_add(struct broker_partition *part, struct broker_batch *batches);
/* Complete every written batch that has reached its acks level or has timed out. @locks none */
void broker_acks_resolve(struct broker_partition *part);
/* Implements set_high_watermark of struct sti_replication_ops. */
void broker_set_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                               int32_t synced);
/* Pass new log end offsets to replication, and acknowledge batches. @locks none */
void broker_partition_progress(struct broker_partition *part, uint32_t generation,
                               int64_t written_end, int64_t synced_end);
/* Fail all batches that wait for acknowledgement; the second function uses STI_E_IO. @locks none */
void broker_partition_fail_acks(struct broker_partition *part, int status, const char *reason);
void broker_partition_fail_poisoned(struct broker_partition *part);
/* Return the role and offsets for the replication plugin. Its lists are valid until the current
 * task returns. @thread strand */
struct sti_replication_role broker_replication_role(struct broker_partition *part);
/* Pass the current role and offsets to the replication plugin, if it is open. @thread strand */
void broker_replication_notify(struct broker_partition *part);

/* ---- append.c, role.c, retention.c ----------------------------------------------------------- */

/* The strand tasks of a queued append and of an inline append. */
void broker_append_run(struct sti_task *task);
void broker_inline_run(struct sti_task *task);
/* Set part->role, which is given, and the fields that are derived from it.
 * @locks part->mu held, unless the partition is new */
void broker_role_set(struct broker_partition *part, struct broker_role *role);
/* The strand task that applies next_role. */
void broker_role_run(struct sti_task *task);
/* The periodic task function that posts the retention tasks of all partitions. */
uint64_t broker_retention_tick(void *ctx);

/* ---- isr.c, move_sync.c, replication_ops.c --------------------------------------------------- */

/* Implements change_isr of struct sti_replication_ops. */
int broker_isr_change(void *ctx, struct sti_isr_change *op);
extern const struct broker_proposal_kind broker_isr_proposals, broker_synced_proposals;
/* Open replication for a partition. @return STI_OK, or an error of the plugin
 * @thread strand */
[[nodiscard]] int broker_replication_open(struct broker_partition *part, struct sti_err *err);

#endif /* STREAMIT_BROKER_PARTITION_INTERNAL_H */
