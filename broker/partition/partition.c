/* partition.c -- the basic operations on a partition, which all other files of this folder use.
 *
 * Nothing here changes a log or calls replication. Work for later files is only posted or
 * scheduled.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

enum { CHECKPOINT_DELAY_MS = 5000 }; /* from a change to the next watermark checkpoint */

/* ---- references ------------------------------------------------------------------------------ */

void broker_partition_ref(struct broker_partition *part)
{
    atomic_fetch_add_explicit(&part->refs, 1, memory_order_relaxed);
}

void broker_partition_unref(struct broker_partition *part)
{
    if (atomic_fetch_sub_explicit(&part->refs, 1, memory_order_acq_rel) == 1) {
        STI_ASSERT(part->log == NULL && !broker_readers_wait(&part->readers));
        free(part->role);
        free(part->next_role);
        pthread_mutex_destroy(&part->mu);
        free(part->topic);
        broker_epochs_fini(&part->epochs);
        broker_arrivals_fini(&part->arrivals);
        broker_health_fini(&part->health);
        free(part->config.next);
        broker_remote_free(part->remote);
        free(part);
    }
}

/* ---- role checks and snapshots --------------------------------------------------------------- */

static int not_leader(const char *topic, int32_t partition, int32_t leader, struct sti_err *err)
{
    if (leader < 0) {
        return sti_err_set(err, STI_E_NOT_LEADER, "%s-%d has no leader now", topic, partition);
    }
    return sti_err_set(err, STI_E_NOT_LEADER, "%s-%d: node %d leads it, not this one", topic,
                       partition, leader);
}

int broker_not_leader_error(struct broker *broker, const char *topic, int32_t partition,
                            int32_t *leader, int32_t *epoch, struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *catalog = catalog_find(image, topic);

    *leader = -1;
    *epoch = -1;
    if (catalog != NULL && partition < catalog->partition_count) {
        *leader = catalog->partitions[partition].leader;
        *epoch = catalog->partitions[partition].leader_epoch;
    }

    catalog_unref(image);
    if (*leader == broker->host->node->node_id) {
        *leader = -1; /* the table lags behind the cluster state */
    }
    return not_leader(topic, partition, *leader, err);
}

int broker_role_check_leader(const struct broker_partition *part, int32_t known_epoch,
                             struct sti_err *err)
{
    STI_DEBUG_ASSERT(mutex_is_held(&part->mu) || strand_is_current(&part->strand));
    int32_t epoch = part->role->leader_epoch;

    if (!part->leads) {
        return not_leader(part->topic, part->index, part->role->leader, err);
    }
    if (known_epoch < 0 || known_epoch == epoch) {
        return STI_OK;
    }

    /* Either the client or this node has old metadata. The code tells the client which
     * (KIP-320). */
    return sti_err_set(err, known_epoch < epoch ? STI_E_STALE_EPOCH : STI_E_UNKNOWN_EPOCH,
                       "%s-%d: the request has leader epoch %d, the current one is %d", part->topic,
                       part->index, known_epoch, epoch);
}

/* True if no other node can be the leader: no replica outside the ISR is eligible, and the ISR
 * members know of no other leader. A leader then keeps serving without a controller. */
static bool is_sole_possible_leader(const struct broker_partition *part)
{
    const struct broker_role *role = part->role;
    return (uint32_t)__builtin_popcount(role->complete) == role->isr_count &&
           part->broker->partitions->callbacks->confirm_leadership(part->broker, role->isr,
                                                                   role->isr_count);
}

int broker_records_lost_error(const struct broker_partition *part, struct sti_err *err)
{
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "%s-%d: records are missing on this node, and a leader is elected again",
                       part->topic, part->index);
}

int broker_role_check_reading(const struct broker_partition *part, int32_t known_epoch,
                              struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker *broker = part->broker;

    int rc = broker_role_check_leader(part, known_epoch, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The remaining checks matter only if another replica could take over. */
    if (!broker->clustered || part->role->replica_count == 1) {
        return STI_OK;
    }
    if (part->records_lost) {
        return broker_records_lost_error(part, err);
    }

    if (atomic_load_explicit(&broker->stalled, memory_order_relaxed) || broker_is_given_up(part)) {
        /* The role may be outdated, because a new one waits for the end of the active append. */
        return sti_err_set(
            err, STI_E_UNAVAILABLE,
            "%s-%d: the disk of this node does not respond, and another node takes over",
            part->topic, part->index);
    }

    return STI_OK;
}

int broker_role_check_not_replaced(const struct broker_partition *part, struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);
    const struct broker *broker = part->broker;

    if (!broker->clustered || part->role->replica_count == 1) {
        return STI_OK;
    }
    if (!broker_is_cut_off(broker, sti_now_us(broker->host)) || is_sole_possible_leader(part)) {
        return STI_OK;
    }
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "%s-%d: this node has lost contact to the cluster, and another one may be "
                       "the leader now",
                       part->topic, part->index);
}

int broker_role_check_serving(const struct broker_partition *part, int32_t known_epoch,
                              struct sti_err *err)
{
    int rc = broker_role_check_reading(part, known_epoch, err);
    return rc != STI_OK ? rc : broker_role_check_not_replaced(part, err);
}

int broker_role_check_follower(const struct broker_partition *part, int32_t epoch,
                               struct sti_err *err)
{
    STI_ASSERT_LOCKED(&part->mu);
    int32_t current = part->role->leader_epoch;
    if (epoch == current && !part->leads) {
        return STI_OK;
    }

    return sti_err_set(err, epoch <= current ? STI_E_STALE_EPOCH : STI_E_UNKNOWN_EPOCH,
                       "%s-%d does not follow a leader of epoch %d: the current epoch is %d",
                       part->topic, part->index, epoch, current);
}

static bool refuses_appends(const struct broker_partition *part)
{
    /* A corrupted log gets its records back from the leader, which may take long. */
    if (part->state == BROKER_PART_OFFLINE) {
        return part->offline_code != STI_E_DATA_LOSS;
    }

    /* A full disk can refuse the truncation before the first append. A copy only pauses. */
    const struct broker_disk *disk = part->disk;
    bool is_full = disk != NULL && disk->level == BROKER_DISK_READ_ONLY;
    return part->append.failed || (is_full && !part->copying);
}

static void snapshot_fill(const struct broker_partition *part,
                          struct broker_partition_snapshot *out)
{
    const struct broker_role *role = part->role;

    *out = (struct broker_partition_snapshot){
        .state = part->state,
        .offline_code = part->state == BROKER_PART_OFFLINE ? part->offline_code : STI_OK,
        .readable = part->log != NULL,
        .poisoned = part->poisoned,
        .closing = broker_is_closing(part),
        .leads = part->leads,
        .high_known = atomic_load(&part->offsets.high_known),
        .leader = role->leader,
        .leader_epoch = role->leader_epoch,
        .partition_epoch = role->partition_epoch,
        .min_insync = role->min_insync,
        .last_epoch = part->offsets.last_epoch,
        .loss_epoch = role->loss_epoch,
        .isr_count = role->isr_count,
        .replica_count = role->replica_count,
        .log_start = broker_log_start(part),
        .local_start = broker_local_start(part),
        .high_watermark = broker_high_watermark(part),
        .written_end = broker_log_end(part),
        .unreadable = broker_unreadable_count(&part->health),
        .missing = broker_log_is_missing(&part->health),
        .electable = part->electable,
        .wants_arrivals = broker_arrivals_are_wanted(&part->arrivals),
        .refuses_appends = refuses_appends(part),
        .storage = part->storage};

    out->compacted = broker_compacted_get(&part->compaction, &out->unchecked);
    STI_ASSERT(role->replica_count <= CATALOG_REPLICATION_MAX);
    memcpy(out->replicas, role->replicas, role->replica_count * sizeof role->replicas[0]);
}

struct broker_partition_snapshot broker_partition_snapshot(struct broker_partition *part)
{
    struct broker_partition_snapshot snapshot;
    pthread_mutex_lock(&part->mu);
    snapshot_fill(part, &snapshot);
    pthread_mutex_unlock(&part->mu);
    return snapshot;
}

struct topic_config broker_partition_config(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    struct topic_config values = part->config.values;
    pthread_mutex_unlock(&part->mu);
    return values;
}

struct broker_activity broker_partition_activity(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    int64_t synced_end = atomic_load(&part->offsets.synced_end);
    bool has_appends = part->append.active || part->append.queue.head != NULL;
    bool lacks_thread = strand_is_queued(&part->strand);
    bool moves = broker_pause_count(&part->append_pauses, BROKER_PAUSE_MOVE) > 0;

    /* Storage learns of a new flush policy only on the strand. */
    bool syncs = atomic_load(&part->live.acks_need_sync) && !(part->config.posted && lacks_thread);

    const struct broker_activity activity = {
        .follower_read = part->follower_read,
        .online = broker_can_append(part),
        .replicated = part->role->replica_count > 1,
        .appends_wait = has_appends && !lacks_thread && !moves,
        .is_inline = part->append.is_inline,
        .acks_wait = part->acks.queue.head != NULL,
        .given_up = broker_is_given_up(part),
        .elected = broker_role_latest(part)->leader == part->broker->host->node->node_id,
        .needs_sync = syncs && synced_end < broker_log_end(part),
        .needs_followers = part->leads && part->role->isr_count < (uint32_t)part->role->min_insync,
        .partition_epoch = part->role->partition_epoch,
        .tasks_ended = part->tasks_ended,
        .synced_end = synced_end};

    part->follower_read = false;
    pthread_mutex_unlock(&part->mu);
    return activity;
}

int broker_partition_check_reading(struct broker_partition *part, int32_t known_epoch,
                                   struct broker_partition_snapshot *out, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    int rc = broker_role_check_reading(part, known_epoch, err);
    snapshot_fill(part, out);
    pthread_mutex_unlock(&part->mu);
    return rc;
}

int broker_partition_check_serving(struct broker_partition *part, int32_t known_epoch,
                                   struct broker_partition_snapshot *out, struct sti_err *err)
{
    pthread_mutex_lock(&part->mu);
    int rc = broker_role_check_serving(part, known_epoch, err);

    if (out != NULL) {
        snapshot_fill(part, out);
    }
    pthread_mutex_unlock(&part->mu);
    return rc;
}

/* ---- the append queue ------------------------------------------------------------------------ */

void broker_append_post(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);

    /* The end of the active append and the end of a pause both call this again. */
    bool is_busy = part->append.posted || part->append.active;
    if (part->append.queue.head != NULL && !is_busy &&
        !broker_appends_are_paused(&part->append_pauses)) {
        part->append.posted = true;
        broker_strand_post(part, &part->append.task);
    }
}

struct broker_batch *broker_batches_take(struct broker_batch_queue *queue)
{
    struct broker_batch *first = queue->head;
    for (struct broker_batch *batch = first; batch != NULL; batch = batch->next) {
        batch->state = BROKER_BATCH_DONE;
    }

    queue->head = NULL;
    queue->tail = NULL;
    return first;
}

void broker_batch_set_payload(struct broker_batch *batch, const struct sti_slice *slices,
                              uint32_t slice_count)
{
    struct sti_slice *out = batch->slices + 1; /* slice 0 is reserved for a new header */
    uint64_t skip = STI_BATCH_PATCH_LEN;
    uint32_t count = 0;

    /* Leave out the offset, length and epoch: storage takes them from entry.head. */
    for (uint32_t i = 0; i < slice_count; i++) {
        if (slices[i].len <= skip) {
            skip -= slices[i].len;
            continue;
        }

        out[count] = slices[i];
        out[count].data += skip;
        out[count].len -= skip;
        skip = 0;
        count++;
    }

    batch->entry.struct_size = sizeof batch->entry;
    batch->entry.slices = out;
    batch->entry.slice_count = count;
    batch->entry.len = batch->header.total_len;
    batch->entry.max_timestamp = batch->header.max_timestamp;
}

uint32_t broker_batches_count(const struct broker_batch *batches)
{
    uint32_t count = 0;
    for (; batches != NULL; batches = batches->next) {
        count++;
    }
    return count;
}

void broker_batches_complete(struct broker_batch *batches, int status, const struct sti_err *err)
{
    while (batches != NULL) {
        struct broker_batch *batch = batches;
        batches = batch->next;
        batch->done(batch, status, err);
    }
}

void broker_batches_fail(struct broker_partition *part, struct broker_batch *batches, int status,
                         const char *reason)
{
    struct sti_err err;
    sti_err_set(&err, status, "%s-%d %s", part->topic, part->index, reason);
    broker_batches_complete(batches, status, &err);
}

/* ---- background work ------------------------------------------------------------------------- */

void broker_watermarks_schedule(struct broker *broker)
{
    struct broker_watermarks *all = &broker->partitions->checkpoint;

    /* Every move of a watermark comes here. The load avoids a write to a shared cache line. */
    if (!atomic_load_explicit(&all->scheduled, memory_order_relaxed) &&
        !atomic_exchange(&all->scheduled, true)) {
        broker_periodic_task_schedule(
            &all->periodic_task, sti_now_us(broker->host) + CHECKPOINT_DELAY_MS * UINT64_C(1000));
    }
}
