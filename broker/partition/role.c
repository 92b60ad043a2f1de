/* role.c -- who leads a partition, and what happens when that changes.
 *
 * The cluster state says who leads a partition, in which epoch, and which replicas are in sync.
 * That is one struct, which is never changed but replaced, by one task on the partition's strand
 * while no append is under way. So an append, and everything that the strand does, meets one role
 * only; others look at it under part->mu.
 *
 * When leadership is lost:
 *
 *   - queued requests get NOT_LEADER: nothing was appended;
 *   - requests that are written and wait for their acks get the same code, marked INDEFINITE: the
 *     new leader may have their records, or may not;
 *   - waiting fetches are woken, and get NOT_LEADER.
 *
 * All of them name the new leader. With a new epoch a new generation of the log's ends begins, so
 * that nothing that replication has found out in an older one moves the high watermark.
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
    atomic_store(&part->min_insync, role->min_insync); /* with the ISR: elections count on it */
    part->leads = role->leader == self;
    part->electable = false;
    for (uint32_t i = 0; i < role->replica_count; i++) {
        part->electable =
            part->electable || (role->replicas[i] == self && (role->complete >> i & 1u) != 0);
    }
}

/* ---- a change ------------------------------------------------------------------------------ */

/* Answer requests that a leader took which leads no more. No lock is held. */
static void items_move(struct brk_batch *items, const struct brk_role *role,
                       const struct sti_err *err)
{
    while (items != NULL) {
        struct brk_batch *item = items;
        items = item->next;
        if (item->row != NULL) {
            item->row->leader_hint = role->leader;
            item->row->leader_epoch = role->leader_epoch;
        }
        item->done(item, err->code, err);
    }
}

/* Leadership is lost: see above.
 * @param led  else the node has followed, and what is queued are copies of a log that may have
 * changed */
static void leader_ends(struct brk_partition *part, bool led, struct brk_batch *queued,
                        struct brk_batch *written)
{
    const struct brk_role *role = part->role;
    struct sti_err err;
    if (led) {
        (void)brk_role_check_leader(part, -1, &err);
    } else {
        sti_err_set(&err, STI_E_STALE_EPOCH, "%s-%d: a new leader epoch has begun", part->topic,
                    part->index);
    }
    items_move(queued, role, &err);
    (void)sti_err_wrap(&err, STI_E_NOT_LEADER, "not acknowledged, the records may be stored");
    err.traits |= STI_TRAIT_INDEFINITE;
    items_move(written, role, &err);
    brk_wake_fetches(part, BRK_WAKE_ALL);
}

void brk_role_run(struct sti_task *task)
{
    struct brk_partition *part = STI_CONTAINER_OF(task, struct brk_partition, role_task);
    struct brk_batch *queued = NULL, *written = NULL;
    pthread_mutex_lock(&part->mu);
    struct brk_role *old = part->role;
    bool led = part->leads;
    brk_role_set(part, part->next_role);
    part->next_role = NULL;
    bool newer = part->role->leader_epoch != old->leader_epoch;
    bool lost = newer && (!led || !part->leads);
    if (newer) {
        part->offsets.generation++;
        part->offsets.leader_start = 0; /* the new leader says where it begins */
    }
    if (newer && part->role->replica_count > 1) {
        atomic_store(&part->offsets.high_known, false);
    }
    if (lost) {
        queued = brk_batches_take(&part->append.queue);
        written = brk_batches_take(&part->acks.queue);
    }
    pthread_mutex_unlock(&part->mu);
    free(old);
    brk_checkpoint_schedule(part->broker);
    sti_metric_sub(part->broker->metrics.acks_waiting, brk_batches_count(written));
    brk_replication_notify(part);
    if (lost) {
        leader_ends(part, led, queued, written);
    }
    pthread_mutex_lock(&part->mu);
    if (brk_fault_wanted(part)) {
        brk_fault_post(part);
    }
    pthread_mutex_unlock(&part->mu);
    brk_log_release(part);
    part->broker->partitions->callbacks->role_changed(part);
}

void brk_partition_update_role(struct brk_partition *part, struct brk_role *role)
{
    if (role == NULL) {
        brk_fatal(part->broker, "out of memory while applying a committed role");
    }
    pthread_mutex_lock(&part->mu);
    const struct brk_role *now = part->next_role != NULL ? part->next_role : part->role;
    bool news = !part->close.requested && (role->leader_epoch > now->leader_epoch ||
                                           role->partition_epoch > now->partition_epoch);
    bool post = news && part->next_role == NULL;
    if (news) {
        struct brk_role *never = part->next_role;
        part->next_role = role;
        role = never;
    }
    if (post) {
        brk_log_hold(part, &part->role_task);
    }
    pthread_mutex_unlock(&part->mu);
    free(role);
}
