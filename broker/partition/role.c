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
 *   - parked fetches are woken, and fail with NOT_LEADER.
 *
 * Each error names the new leader. A new leader epoch also starts a new generation, so that a late
 * result of replication from an older epoch cannot move the high watermark.
 */
#include <stdlib.h>

#include "broker/partition/internal.h"

struct brk_role *brk_role_new(const struct cat_partition *from)
{
    size_t count = from->replica_count;
    struct brk_role *role = calloc(1, sizeof *role + count * 2 * sizeof(int32_t));
    if (role != NULL) {
        role->leader = from->leader;
        role->leader_epoch = from->leader_epoch;
        role->partition_epoch = from->epoch;
        role->loss_epoch = from->loss_epoch;
        role->min_insync = (int32_t)from->min_insync;
        role->complete = from->isr | from->eligible;
        role->replica_count = from->replica_count;
        role->isr = role->replicas + count;
        for (size_t i = 0; i < count; i++) {
            role->replicas[i] = from->replicas[i];
            if ((from->isr >> i & 1u) != 0) {
                role->replicas[count + role->isr_count++] = from->replicas[i];
            }
        }
    }
    return role;
}

void brk_role_set(struct brk_partition *part, struct brk_role *role)
{
    int32_t self = part->broker->host->node->node_id;
    part->role = role;
    part->isr_count_min = role->isr_count;
    atomic_store(&part->min_insync, role->min_insync); /* elections assume the same value */
    part->leads = role->leader == self;
    brk_compacted_on_role(&part->compaction, part->leads);
    part->electable = false;
    for (uint32_t i = 0; i < role->replica_count; i++) {
        part->electable =
            part->electable || (role->replicas[i] == self && (role->complete >> i & 1u) != 0);
    }
}

/* Fail batches, and name the new leader in their results. @locks none */
static void fail_with_leader_hint(struct brk_batch *batches, const struct brk_role *role,
                                  const struct sti_err *err)
{
    while (batches != NULL) {
        struct brk_batch *batch = batches;
        batches = batch->next;
        if (batch->row != NULL) {
            batch->row->leader_hint = role->leader;
            batch->row->leader_epoch = role->leader_epoch;
        }
        batch->done(batch, err->code, err);
    }
}

/* Fail the batches that were accepted in the previous leader epoch, and wake all fetches.
 * @param was_leader  false if this node was a follower, and the batches came from the old leader */
static void fail_pending(struct brk_partition *part, bool was_leader, struct brk_batch *queued,
                         struct brk_batch *written)
{
    const struct brk_role *role = part->role;
    struct sti_err err;
    if (was_leader) {
        (void)brk_role_check_leader(part, -1, &err);
    } else {
        sti_err_set(&err, STI_E_STALE_EPOCH, "%s-%d: a new leader epoch has begun", part->topic,
                    part->index);
    }
    fail_with_leader_hint(queued, role, &err);
    (void)sti_err_wrap(&err, STI_E_NOT_LEADER, "not acknowledged, the records may be stored");
    err.traits |= STI_TRAIT_INDEFINITE;
    fail_with_leader_hint(written, role, &err);
    brk_wake_fetches(part, BRK_WAKE_ALL);
}

void brk_role_run(struct sti_task *task)
{
    struct brk_partition *part = STI_CONTAINER_OF(task, struct brk_partition, role_task);
    STI_ASSERT_ON_STRAND(&part->strand);
    struct brk_batch *queued = NULL, *written = NULL;
    pthread_mutex_lock(&part->mu);
    STI_ASSERT(brk_is_held(&part->holds) && !part->append.active);
    brk_remote_before_leading(part);
    struct brk_role *old = part->role;
    bool was_leader = part->leads;
    brk_role_set(part, part->next_role);
    part->next_role = NULL;
    bool new_epoch = part->role->leader_epoch != old->leader_epoch;
    bool must_fail = new_epoch && (!was_leader || !part->leads);
    if (new_epoch) {
        part->offsets.generation++;
        part->offsets.leader_start = 0; /* the new leader will send its own */
        brk_verification_unpark(part);
    }
    if (new_epoch && part->remote != NULL) { /* their offsets may get other records */
        brk_goals_clear(part->remote);
    }
    if (new_epoch && part->role->replica_count > 1) {
        atomic_store(&part->offsets.high_known, false);
    }
    if (must_fail) {
        queued = brk_batches_take(&part->append.queue);
        written = brk_batches_take(&part->acks.queue);
    }
    pthread_mutex_unlock(&part->mu);
    free(old);
    if (new_epoch) {
        brk_verification_clear(part);
    }
    brk_watermarks_schedule(part->broker);
    sti_metric_sub(part->broker->metrics.acks_waiting, brk_batches_count(written));
    brk_replication_notify(part);
    if (must_fail) {
        fail_pending(part, was_leader, queued, written);
    }
    pthread_mutex_lock(&part->mu);
    if (brk_failure_is_unreported(part)) {
        brk_failure_report(part);
    }
    if (new_epoch && part->leads) {
        brk_verification_post(part);
    }
    pthread_mutex_unlock(&part->mu);
    brk_log_release(part, BRK_HOLD_TASK);
    part->broker->partitions->callbacks->role_changed(part);
}

void brk_partition_update_role(struct brk_partition *part, struct brk_role *role)
{
    if (role == NULL) {
        brk_fatal(part->broker, "out of memory while applying a committed role");
    }
    pthread_mutex_lock(&part->mu);
    const struct brk_role *latest = part->next_role != NULL ? part->next_role : part->role;
    bool is_newer = !brk_is_closing(part) && (role->leader_epoch > latest->leader_epoch ||
                                              role->partition_epoch > latest->partition_epoch);
    bool post = is_newer && part->next_role == NULL;
    if (is_newer) {
        struct brk_role *superseded = part->next_role;
        part->next_role = role;
        role = superseded;
    }
    if (post) {
        brk_log_hold(part, &part->role_task, BRK_HOLD_TASK);
    }
    pthread_mutex_unlock(&part->mu);
    free(role);
}
