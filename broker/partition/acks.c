/* acks.c -- acknowledges produced batches, and moves the high watermark.
 *
 * Written batches wait in one queue until they are as safe as their producers requested. With
 * flush.policy=commit an acknowledgement also waits for the local sync, and the replication plugin
 * computes the high watermark from synced offsets (see has_durable_ends).
 *
 * While the ISR has one member, transactional batches and markers also wait for a sync, which this
 * file starts. Otherwise a power failure could keep a transaction in one partition and lose it in
 * another. Dead letters wait too, or their records could stay finished while they are lost.
 * The same holds for a replica that a move is about to leave alone, even if it is a follower.
 * Storage serves its syncs by topic, so the owners of topics first take turns here.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

/* True if a batch waits for a sync. @locks part->mu held */
static bool awaits_sync(const struct broker_partition *part, const struct broker_batch *batch)
{
    bool is_transactional = (batch->header.attributes & STI_BATCH_TRANSACTIONAL) != 0;
    bool is_requested =
        batch->data != NULL && (batch->data->flags & BROKER_PRODUCE_SYNC_IF_ALONE) != 0;

    if (!(is_transactional || is_requested)) {
        return false;
    }

    /* Without a second in-sync replica, only a sync protects the batch from a power failure. */
    bool alone = part->remains_alone || (part->isr_count_min == 1 && !batch->replicated);
    return alone && broker_is_durable(&part->storage) &&
           atomic_load(&part->offsets.synced_end) <= batch->entry.last_offset;
}

/* A sync in progress. It has a slot of the fair queue, and references to the log and its
 * partition. */
struct sync {
    struct fair_task fair_task;
    struct sti_storage_sync op;
    struct broker_log *log;
    uint32_t generation;
};

static void sync_done(struct sti_storage_sync *op, int status, const struct sti_err *err)
{
    struct sync *sync = STI_CONTAINER_OF(op, struct sync, op);
    struct broker_partition *part = sync->log->part;
    struct broker_log *log = sync->log;
    (void)err;

    broker_disk_call_end(log->disk, BROKER_DISK_SYNC);
    fair_queue_leave(&part->broker->partitions->syncing, sync->fair_task.client_key);

    pthread_mutex_lock(&part->mu);
    part->acks.syncing = false;

    /* After a truncation, the synced offset may stand for other records. */
    bool moved = status == STI_OK && sync->generation == part->offsets.generation &&
                 op->synced_end > atomic_load(&part->offsets.synced_end);
    if (moved) { /* the event `synced` has not come yet */
        atomic_store(&part->offsets.synced_end, op->synced_end);
    }

    int64_t written = broker_log_end(part);
    pthread_mutex_unlock(&part->mu);

    if (status != STI_OK) {
        broker_partition_fail_acks(part, STI_E_TIMED_OUT,
                                   "could not be synced; the records may be stored");
    } else if (moved) {
        broker_partition_progress(part, sync->generation, written, op->synced_end);
    } else {
        broker_acks_resolve(part);
    }

    free(sync);
    broker_log_put(log); /* the broker may be freed after this */
    broker_partition_unref(part);
}

static void sync_run(struct sti_task *task)
{
    struct sync *sync = STI_CONTAINER_OF(task, struct sync, fair_task.task);

    broker_disk_call_begin(sync->log->disk, BROKER_DISK_SYNC);
    int rc = sync->log->vt->sync(sync->log->store, &sync->op);
    if (rc != STI_OK) {
        sync_done(&sync->op, rc, NULL);
    }
}

/* Start a sync, unless one is in progress or storage syncs by itself. @locks part->mu held */
static void sync_start(struct broker_partition *part)
{
    bool needed =
        !part->acks.syncing && part->log != NULL && !atomic_load(&part->live.acks_need_sync);

    if (!needed) {
        return;
    }

    uint64_t client_key = broker_sync_client_key(part);
    struct sync *sync = xmalloc(sizeof *sync);
    *sync = (struct sync){.fair_task = {.task.run = sync_run, .client_key = client_key},
                          .op = {.struct_size = sizeof sync->op, .done = sync_done},
                          .log = broker_log_ref(part->log),
                          .generation = part->offsets.generation};

    part->acks.syncing = true;
    broker_partition_ref(part);
    fair_queue_enter(&part->broker->partitions->syncing, &sync->fair_task);
}

/* True if the batch has reached the acks level of its request. @locks part->mu held */
static bool is_acknowledged(const struct broker_partition *part, const struct broker_batch *batch)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t end = batch->entry.last_offset + 1;
    int acks = batch->acks;

    if (acks != STI_ACKS_NONE && atomic_load(&part->live.acks_need_sync) &&
        atomic_load(&part->offsets.synced_end) < end) {
        return false; /* the watermark may have moved under an earlier flush policy */
    }
    return acks != STI_ACKS_QUORUM || broker_high_watermark(part) >= end;
}

/* Check the minimum numbers of replicas that the producer requested.
 * @return STI_OK, STI_E_REPLICAS_LOST */
static int check_min_replicas(struct broker_batch *batch, struct sti_err *err)
{
    if (batch->data != NULL && (batch->data->replicas < batch->replicas_min ||
                                batch->data->replicas_synced < batch->replicas_synced_min)) {
        sti_err_set(err, STI_E_REPLICAS_LOST,
                    "%s-%d: appended at %lld, but stored on only %d replica%s and synced on %d; "
                    "required: %d and %d",
                    batch->part->topic, batch->part->index, (long long)batch->data->base_offset,
                    batch->data->replicas, batch->data->replicas == 1 ? "" : "s",
                    batch->data->replicas_synced, batch->replicas_min, batch->replicas_synced_min);
        return STI_E_REPLICAS_LOST;
    }
    return STI_OK;
}

/* Write the result of a batch into its request. @locks part->mu held */
static void fill_result(struct broker_partition *part, struct broker_batch *batch)
{
    STI_ASSERT_LOCKED(&part->mu);
    int64_t end = batch->entry.last_offset + 1;

    if (batch->data == NULL) {
        return;
    }

    bool quorum = broker_high_watermark(part) >= end;

    /* A topic can have flush.policy=commit before its replica has moved out of memory. */
    bool synced = atomic_load(&part->offsets.synced_end) >= end &&
                  (!atomic_load(&part->live.acks_need_sync) || broker_is_durable(&part->storage));
    batch->data->leader_epoch = batch->entry.leader_epoch;
    batch->data->log_start = broker_log_start(part);

    bool append_time = (batch->header.attributes & STI_BATCH_LOG_APPEND_TIME) != 0;
    batch->data->append_time_ms = append_time ? batch->entry.max_timestamp : -1;

    /* Above the high watermark, only the copy of this node is certain. */
    int32_t replicas = 1;
    int32_t replicas_synced = 1;
    if (quorum) {
        replicas = MAX(part->acks.replicas, 1);
        replicas_synced = MAX(part->acks.replicas_synced, 1);
    }
    batch->data->replicas = replicas;
    batch->data->replicas_synced = synced ? replicas_synced : 0;
}

/* Return the time, reading the clock only if *now is still 0. */
static uint64_t cached_now_us(const struct broker_partition *part, uint64_t *now)
{
    if (*now == 0) {
        *now = sti_now_us(part->broker->host);
    }
    return *now;
}

/* Record the time of the sync, for a batch that waits for one. @locks part->mu held */
static void stamp_synced(const struct broker_partition *part, struct broker_batch *batch,
                         uint64_t *now)
{
    STI_ASSERT_LOCKED(&part->mu);
    if (batch->stamps.synced != 0 || batch->acks == STI_ACKS_NONE) {
        return;
    }

    if (atomic_load(&part->live.acks_need_sync) &&
        atomic_load(&part->offsets.synced_end) > batch->entry.last_offset) {
        batch->stamps.synced = broker_stamp(batch->started_us, cached_now_us(part, now));
    }
}

void broker_acks_add(struct broker_partition *part, struct broker_batch *batches)
{
    STI_ASSERT_LOCKED(&part->mu);

    if (part->acks.queue.tail != NULL) {
        part->acks.queue.tail->next = batches;
    } else {
        part->acks.queue.head = batches;
    }

    for (struct broker_batch *batch = batches; batch != NULL; batch = batch->next) {
        batch->state = BROKER_BATCH_WAITING;
        batch->prev = part->acks.queue.tail;
        part->acks.queue.tail = batch;
        if (batch->data != NULL) { /* the offset is reported even if the acks time out */
            batch->data->base_offset = batch->entry.base_offset;
        }
    }
}

/* Return the result of a batch that has left the acknowledgement queue. */
static int final_status(struct broker_batch *batch, struct sti_err *err)
{
    if (batch->timed_out) {
        return sti_err_set(err, STI_E_TIMED_OUT,
                           "%s-%d: written too late to wait for acknowledgements; "
                           "the records may be stored",
                           batch->part->topic, batch->part->index);
    }
    if (batch->conflicts) {
        return broker_conflict_error(batch, err);
    }

    /* A duplicate counts as a success, so it too needs the requested replicas. */
    int rc = check_min_replicas(batch, err);
    if (rc == STI_OK && batch->duplicate) {
        return sti_err_set(err, STI_E_IDEMPOTENT_REPLAY, "%s-%d: already appended at offset %lld",
                           batch->part->topic, batch->part->index,
                           (long long)batch->entry.base_offset);
    }
    return rc;
}

void broker_acks_resolve(struct broker_partition *part)
{
    struct broker_batch *ready = NULL;
    struct broker_batch **ready_tail = &ready;
    uint64_t now = 0;

    pthread_mutex_lock(&part->mu);
    struct broker_batch **at = &part->acks.queue.head;
    part->acks.queue.tail = NULL;

    /* Batches have different acks levels, so one may be ready behind others that still wait. The
     * loop visits all, and rebuilds `prev` and the tail for those that stay. */
    while (*at != NULL) {
        struct broker_batch *batch = *at;
        stamp_synced(part, batch, &now);
        STI_ASSERT(batch->state == BROKER_BATCH_WAITING);
        bool unsynced = awaits_sync(part, batch);
        bool acknowledged = !unsynced && is_acknowledged(part, batch);

        if (unsynced) {
            sync_start(part);
        }

        if (acknowledged || batch->timed_out) {
            batch->timed_out = !acknowledged; /* a late success is still a success */
            batch->stamps.acked = broker_stamp(batch->started_us, cached_now_us(part, &now));

            *at = batch->next;
            batch->next = NULL;
            batch->state = BROKER_BATCH_DONE;
            fill_result(part, batch);
            *ready_tail = batch;
            ready_tail = &batch->next;
        } else {
            batch->prev = part->acks.queue.tail;
            part->acks.queue.tail = batch;
            at = &batch->next;
        }
    }
    pthread_mutex_unlock(&part->mu);

    /* The callbacks run without the lock, and may free their batches. */
    while (ready != NULL) {
        struct broker_batch *batch = ready;
        struct sti_err err;
        ready = batch->next;
        sti_metric_sub(part->broker->metrics.acks_waiting, 1);

        int rc = final_status(batch, &err);
        batch->done(batch, rc, rc == STI_OK ? NULL : &err);
    }
}

void broker_set_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                               int32_t synced)
{
    struct broker_partition *part = ctx;
    int64_t end = broker_log_end(part);

    offset = MIN(offset, end); /* a follower's log may be shorter than the watermark */
    if (offset <= broker_high_watermark(part) && atomic_load(&part->offsets.high_known)) {
        return;
    }

    /* An offset from before a truncation or an election says nothing about the present log. */
    pthread_mutex_lock(&part->mu);
    bool current = generation == part->offsets.generation;
    bool moved = current && offset > broker_high_watermark(part);

    /* Even an unchanged offset confirms the watermark of a new leader. */
    if (current) {
        atomic_store(&part->offsets.high_known, true);
    }

    if (moved) {
        atomic_store(&part->offsets.high_watermark, offset);
        part->acks.replicas = replicas;
        part->acks.replicas_synced = synced;
    }

    bool waiting = part->acks.queue.head != NULL;
    bool fetches = moved && broker_readers_advance(part, offset);
    if (fetches && part->append.is_inline) {
        part->append.wake_pending = true; /* append_finish wakes the fetches */
        fetches = false;
    }
    pthread_mutex_unlock(&part->mu);

    if (moved) {
        broker_watermarks_schedule(part->broker);
    }
    if (moved && waiting) {
        broker_acks_resolve(part);
    }

    /* Like the thread of an inline append, this one serves a cheap fetch itself. But a refused
     * change of the ISR ends in an urgent task, and heartbeats must not wait for a fetch. */
    if (fetches) {
        bool is_urgent = strand_is_current(part->broker->host->urgent);
        broker_wake_fetches(part, is_urgent ? BROKER_WAKE_RECORDS : BROKER_WAKE_INLINE);
    }
}

void broker_partition_progress(struct broker_partition *part, uint32_t generation,
                               int64_t written_end, int64_t synced_end)
{
    /* Storage may report a sync before the `done` of its append. Replication would then move its
     * watermark beyond the log end, and never report it again. */
    broker_replication(part->broker)
        ->progress(part->repl, generation, written_end, MIN(synced_end, written_end));
    broker_acks_resolve(part);
}

void broker_partition_fail_acks(struct broker_partition *part, int status, const char *reason)
{
    pthread_mutex_lock(&part->mu);
    struct broker_batch *batches = broker_batches_take(&part->acks.queue);
    pthread_mutex_unlock(&part->mu);

    sti_metric_sub(part->broker->metrics.acks_waiting, broker_batches_count(batches));

    struct sti_err err;
    sti_err_set(&err, status, "%s-%d %s", part->topic, part->index, reason);
    if (status == STI_E_NOT_LEADER) {
        err.traits |= STI_TRAIT_INDEFINITE; /* the next leader may have fetched them */
    }
    broker_batches_complete(batches, status, &err);
}

void broker_partition_fail_poisoned(struct broker_partition *part)
{
    broker_partition_fail_acks(part, STI_E_IO,
                               "takes no appends after a failed write or sync; the records may be "
                               "stored: see the node's log");
}

/* A follower must not fetch while it is offline (replica_failure.c), while it may have keys that
 * the leader has deleted, or before its log starts at the remote end.
 * @locks part->mu held */
static bool may_replicate(const struct broker_partition *part)
{
    return part->state != BROKER_PART_OFFLINE && !part->disk_down &&
           !broker_compacted_may_be_stale(&part->compaction) && !broker_awaits_remote_end(part);
}

/* The log start for replication. Followers delete the records below that of their leader, so one
 * that still looks for its remote log must not report its local start. A follower confirms a
 * deletion only when its own log is trimmed: see tiered_delete.
 * @locks part->mu held */
static int64_t replicated_start(const struct broker_partition *part)
{
    if (!part->leads) {
        return MIN(broker_log_start(part), broker_local_start(part));
    }
    return broker_start_is_unknown(part) ? 0 : broker_log_start(part);
}

/* The high watermark for replication. After a power failure, that of a tiered leader can lie below
 * its log start, which is in the cluster state. Followers could then not trim their logs to that
 * start, and so never join the ISR. Only committed records are deleted.
 * @locks part->mu held */
static int64_t replicated_high_watermark(const struct broker_partition *part)
{
    int64_t deleted = MIN(replicated_start(part), broker_log_end(part));
    return MAX(broker_high_watermark(part), deleted);
}

/* True if replication counts only synced records. A follower with another default flush.policy, or
 * of an older version, does not sync. Its leader would wait forever, so it then waits only for its
 * own sync, and elections do not rely on the syncs of any replica.
 * @locks part->mu held */
static bool has_durable_ends(const struct broker_partition *part)
{
    if (!atomic_load(&part->live.acks_need_sync)) {
        return false;
    }
    if (!part->leads || part->role->replica_count == 1) {
        return true;
    }
    return atomic_load(&part->live.commit_is_stored) ||
           atomic_load(&part->broker->partitions->nodes_sync);
}

struct sti_replication_role broker_replication_role(struct broker_partition *part)
{
    STI_ASSERT_ON_STRAND(&part->strand);
    const struct broker_role *role = part->role;

    /* A follower that must not fetch is described as having no leader. */
    pthread_mutex_lock(&part->mu);
    bool idle = !part->leads && !may_replicate(part);
    int64_t synced_end = atomic_load(&part->offsets.synced_end); /* see broker_partition_progress */
    struct sti_replication_role out = {.struct_size = sizeof out,
                                       .generation = part->offsets.generation,
                                       .node = part->broker->host->node->node_id,
                                       .leader = idle ? -1 : role->leader,
                                       .leader_epoch = role->leader_epoch,
                                       .partition_epoch = role->partition_epoch,
                                       .replicas = role->replicas,
                                       .isr = role->isr,
                                       .replica_count = role->replica_count,
                                       .isr_count = role->isr_count,
                                       .min_insync = part->role->min_insync,
                                       .last_epoch = part->offsets.last_epoch,
                                       .log_start = replicated_start(part),
                                       .written_end = broker_log_end(part),
                                       .synced_end = MIN(synced_end, broker_log_end(part)),
                                       .high_watermark = replicated_high_watermark(part),
                                       .durable_ends = has_durable_ends(part)};
    pthread_mutex_unlock(&part->mu);
    return out;
}

void broker_replication_notify(struct broker_partition *part)
{
    if (part->repl != NULL) {
        struct sti_replication_role role = broker_replication_role(part);
        broker_replication(part->broker)->role(part->repl, &role);
        broker_acks_resolve(part);
        if (role.durable_ends) {
            broker_move_sync_if_marked(part);
        }
    }
}
