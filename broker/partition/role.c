/* role.c -- applies changes of a partition's leader, epochs and in-sync replicas.
 *
 * A role is immutable. One task on the strand replaces it while no append is active. So every
 * append and every strand task sees a single role; other threads read it under part->mu.
 *
 * When this node loses leadership:
 *
 *   - queued batches fail with NOT_LEADER, and were not appended;
 *   - written batches that wait for acknowledgement fail with NOT_LEADER and the trait INDEFINITE,
 *     because the new leader may have them;
 *   - delayed fetches are woken, and fail with NOT_LEADER.
 *
 * Each error names the new leader. A new leader epoch also starts a new generation, so that a late
 * result of replication from an older epoch cannot move the high watermark.
 */
#include <stdlib.h>

#include "broker/catalog/catalog.h"
#include "broker/partition/internal.h"

struct broker_role *broker_role_new(const struct catalog_partition *from)
{
    size_t count = from->replica_count;
    struct broker_role *role = xcalloc(1, sizeof *role + count * 2 * sizeof(int32_t));

    role->leader = from->leader;
    role->leader_epoch = from->leader_epoch;
    role->partition_epoch = from->epoch;
    role->loss_epoch = from->loss_epoch;
    role->min_insync = (int32_t)catalog_needed_in_sync(from);
    role->complete = from->isr | from->eligible;
    role->copying = from->joining & ~role->complete;
    role->syncing = from->syncing;
    role->unsynced = catalog_next_to_sync(from);
    role->remaining = from->syncing != 0 ? from->isr & catalog_replica_mask(from->target) : 0;
    role->replica_count = from->replica_count;

    /* The cluster state has the ISR as a bit set, but replication needs a list of node IDs. */
    role->isr = role->replicas + count;
    for (size_t i = 0; i < count; i++) {
        role->replicas[i] = from->replicas[i];
        if ((from->isr >> i & 1u) != 0) {
            role->replicas[count + role->isr_count++] = from->replicas[i];
        }
    }

    return role;
}

void broker_role_set(struct broker_partition *part, struct broker_role *role)
{
    int32_t self = part->broker->host->node->node_id;

    bool is_first = part->role == NULL;
    bool was_electable = part->electable;

    part->role = role;
    part->isr_count_min = role->isr_count;
    atomic_store(&part->min_insync, role->min_insync);
    part->leads = role->leader == self;
    broker_compacted_on_role(&part->compaction, part->leads);

    uint32_t own = 0;
    for (uint32_t i = 0; i < role->replica_count; i++) {
        if (role->replicas[i] == self) {
            own = 1u << i;
        }
    }
    part->electable = (role->complete & own) != 0;
    if (is_first ? !part->electable : part->electable && !was_electable) {
        broker_arrivals_on_catch_up(&part->arrivals);
    }
    part->remains_alone = own != 0 && role->remaining == own;

    /* Below CATALOG_LEVEL_SYNCED_MOVES a move does not wait. A new replica still syncs at once. */
    bool has_joined = part->copying && part->electable;
    part->copying = (role->copying & own) != 0;
    part->move_sync.awaited = (role->syncing & own) != 0;
    part->move_sync.is_marked = (role->unsynced & own) != 0;
    part->move_sync.ends_mark = false;
    part->move_sync.due = part->move_sync.awaited || has_joined;
}

/* Fail batches, and name the new leader in their results. @locks none */
static void fail_with_leader_hint(struct broker_batch *batches, const struct broker_role *role,
                                  const struct sti_err *err)
{
    while (batches != NULL) {
        struct broker_batch *batch = batches;
        batches = batch->next;
        if (batch->data != NULL) {
            batch->data->leader_hint = role->leader;
            batch->data->leader_epoch = role->leader_epoch;
        }
        batch->done(batch, err->code, err);
    }
}

/* Fail the batches that were accepted in the previous leader epoch, and wake all fetches.
 * @param was_leader  false if this node was a follower, and the batches came from the old leader */
static void fail_pending(struct broker_partition *part, bool was_leader,
                         struct broker_batch *queued, struct broker_batch *written)
{
    const struct broker_role *role = part->role;
    struct sti_err err;

    if (was_leader) {
        /* The check fails now, and its message names the new leader. */
        (void)broker_role_check_leader(part, -1, &err);
    } else {
        sti_err_set(&err, STI_E_STALE_EPOCH, "%s-%d: a new leader epoch has begun", part->topic,
                    part->index);
    }

    fail_with_leader_hint(queued, role, &err);

    /* The new leader may have fetched the written batches, so their outcome is unknown. */
    (void)sti_err_wrap(&err, STI_E_NOT_LEADER, "not acknowledged, the records may be stored");
    err.traits |= STI_TRAIT_INDEFINITE;
    fail_with_leader_hint(written, role, &err);

    broker_wake_fetches(part, BROKER_WAKE_ALL);
}

void broker_role_run(struct sti_task *task)
{
    struct broker_partition *part = STI_CONTAINER_OF(task, struct broker_partition, role_task);
    STI_ASSERT_ON_STRAND(&part->strand);
    struct broker_batch *queued = NULL;
    struct broker_batch *written = NULL;

    pthread_mutex_lock(&part->mu);
    STI_ASSERT(broker_appends_are_paused(&part->append_pauses) && !part->append.active);

    /* This may release the lock, so next_role is read only afterwards. */
    broker_remote_before_leading(part);
    struct broker_role *old = part->role;
    bool was_leader = part->leads;
    broker_role_set(part, part->next_role);
    part->next_role = NULL;

    /* A leader that is elected again keeps its log, so its batches can go on waiting. */
    bool new_epoch = part->role->leader_epoch != old->leader_epoch;
    bool must_fail = new_epoch && (!was_leader || !part->leads);

    if (new_epoch) {
        /* Late results of replication from the old epoch must not move the watermark. */
        part->offsets.generation++;
        part->offsets.leader_start = 0; /* the new leader will send its own */
        broker_verification_resume(part);
    }

    if (new_epoch && part->remote != NULL) { /* their offsets may get other records */
        broker_wait_offsets_clear(part->remote);
    }

    /* The old leader may have shown consumers a higher watermark than this replica has. */
    if (new_epoch && part->role->replica_count > 1) {
        atomic_store(&part->offsets.high_known, false);
    }

    if (must_fail) {
        queued = broker_batches_take(&part->append.queue);
        written = broker_batches_take(&part->acks.queue);
    }
    pthread_mutex_unlock(&part->mu);

    free(old);
    if (new_epoch) {
        broker_verification_clear(part);
    }

    broker_watermarks_schedule(part->broker);
    sti_metric_sub(part->broker->metrics.acks_waiting, broker_batches_count(written));
    broker_replication_notify(part);

    if (must_fail) {
        fail_pending(part, was_leader, queued, written);
    }

    /* A failure report counts for one partition epoch, and a verification for one leader epoch. */
    pthread_mutex_lock(&part->mu);
    if (broker_failure_is_unreported(part)) {
        broker_failure_report(part);
    }
    if (new_epoch && part->leads) {
        broker_verification_post(part);
    }
    pthread_mutex_unlock(&part->mu);

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    part->broker->partitions->callbacks->role_changed(part);
}

void broker_partition_update_role(struct broker_partition *part, struct broker_role *role)
{
    pthread_mutex_lock(&part->mu);
    const struct broker_role *latest = broker_role_latest(part);
    bool is_newer = !broker_is_closing(part) && (role->leader_epoch > latest->leader_epoch ||
                                                 role->partition_epoch > latest->partition_epoch);
    bool post = is_newer && part->next_role == NULL;

    /* Only the newest role is applied. If another one waits, its task is already posted. */
    if (is_newer) {
        struct broker_role *superseded = part->next_role;
        part->next_role = role;
        role = superseded;
    }

    if (post) {
        broker_log_pause_appends(part, &part->role_task, BROKER_PAUSE_TASK);
    }
    pthread_mutex_unlock(&part->mu);
    free(role);
}
