/* writer.c -- writes groups and commits to the offsets topic, one batch at a time.
 *
 * Clients see a change only after it is stored with acks=quorum. If a write fails, its commits
 * fail, and its groups are written again in their current state.
 *
 * Owners take turns in each batch, and so do the groups of an owner. A replay needs no order between
 * groups. Within a group, calls keep their order, and never precede an earlier change: the
 * tombstones of a deleted topic, for example, rely on the stored subscription.
 */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "broker/groups/queue_groups.h"

#include <sys/param.h>

/* ---- writing ------------------------------------------------------------------------------- */

/* Add a changed group to the batch, and charge the client that has caused the change. */
static int write_group(struct grp_shard *shard, struct grp_group *group, int64_t now_ms,
                       struct sti_err *err)
{
    size_t paid = sti_batch_builder_len(shard->base.writer.builder);
    if (group->cause != NULL) {
        paid += grp_unstored_len(group); /* each poll has paid for its subscription */
    }
    int rc = grp_write_group(shard->base.writer.builder, group, now_ms, err);
    size_t len = sti_batch_builder_len(shard->base.writer.builder);
    if (group->sent_epoch != group->epoch && len > paid) { /* a repeated write is free */
        grp_charge_change(shard->broker, group, len - paid);
    }
    if (group->member_count == 0 || (group->moving == 0 && !group->stale)) {
        grp_set_cause(group, NULL);
    }
    return rc;
}

/* Epochs have 31 bits in both protocols, and members compare them. So all members must join again
 * when the epochs restart. */
static void restart_epochs(struct grp_shard *shard, struct grp_group *group)
{
    while (group->member_count > 0) {
        grp_evict(shard, group, group->members[group->member_count - 1],
                  "the group has reached its last epoch: all members must join again");
    }
    grp_restart_epochs(group);
}

/* Refresh a stale group if that is cheap. Otherwise the timer does it: not on a network thread, and
 * once for many changes. */
static void refresh(struct grp_shard *shard, struct grp_group *group, uint64_t now)
{
    if (!grp_is_unfinished(group) && !grp_slice_is_over(shard) && !grp_is_large(group)) {
        grp_refresh(shard, group);
        shard->steps += GRP_FIND_STEPS * (uint64_t)group->topic_count + grp_scan_steps(group);
    } else if (!group->refresh_queued) {
        coordinator_schedule(&shard->base,
                             grp_is_unfinished(group) ? MAX(now, shard->round_us) : now);
    }
}

/* Reconcile a group. Add it to the batch if it has changed, or else notify its members. */
static int send_change(struct grp_shard *shard, struct grp_group *group, int64_t now_ms,
                       struct sti_err *err)
{
    uint64_t now = sti_now_us(shard->broker->host);
    const struct grp_kind *kind = shard->kinds[group->kind];
    group->dirty = false;
    if (group->deleting) {
        return STI_OK;
    }
    if (group->epoch > GRP_EPOCH_MAX) {
        restart_epochs(shard, group);
    }
    if (kind->advance != NULL) {
        kind->advance(shard, group);
    }
    if (group->stale) {
        refresh(shard, group, now);
    }
    if (group->dirty) {
        return STI_OK; /* a member was removed, which has queued the group again */
    }
    if (kind->reconcile != NULL) {
        kind->reconcile(group, now);
    }
    if (kind->rebalances) {
        grp_track_rebalance(shard, group, now);
    }
    if (group->epoch == group->stored_epoch) {
        kind->notify(shard, group);
        return STI_OK;
    }
    int rc = write_group(shard, group, now_ms, err);
    if (rc != STI_OK) {
        grp_mark_dirty(shard, group);
        return rc;
    }
    group->sent_epoch = group->epoch;
    group->sent_next = shard->sent_groups;
    shard->sent_groups = group;
    return STI_OK;
}

/* Move the first call of a group into the batch.
 * @param sent_end  points to the last link of shard->sent */
static int send_call(struct grp_shard *shard, struct grp_group *group,
                     struct sti_group_call ***sent_end, int64_t now_ms, struct sti_err *err)
{
    struct sti_group_call *call = grp_calls_pop(group);
    struct grp_call_state *state = grp_call_state(call);
    size_t len = state->queued.bytes;
    int rc = STI_OK;
    grp_charge_end(&state->queued);
    if (grp_transaction_of(call) != NULL) {
        brk_backlog_charge(&shard->base.backlog, len);
        grp_txn_dequeue(shard, call);
        return STI_OK;
    }
    /* Clients write to a queue group only to reset or delete its state. */
    state->drops_queue =
        group->kind == GRP_QUEUE && (state->shard != NULL || call->operation == STI_GROUP_DELETE);
    state->next = NULL;
    **sent_end = call;
    *sent_end = &state->next;
    if (call->operation == STI_GROUP_DELETE) {
        rc = grp_write_tombstone(shard->base.writer.builder, group, now_ms, err);
    }
    for (uint32_t i = 0; i < call->row_count && rc == STI_OK; i++) {
        const struct sti_group_row *row = call->rows[i];
        /* In a load, an offset of a deleted topic would replace the new topic of that name. */
        if (row->status == STI_OK && (row->offset < 0 || grp_row_partition(group, row) != NULL)) {
            rc = grp_write_offset(shard->base.writer.builder, call->group, group, row, NULL, now_ms,
                                  err);
        }
    }
    return rc;
}

/* Fill the batch, with one change or one call of a group at a time. The calls that wait when a change
 * is written go before the next change, so that a group which keeps changing cannot starve them. */
static int fill_batch(struct grp_shard *shard, int64_t now_ms, struct sti_err *err)
{
    struct sti_group_call **sent_end = &shard->sent;
    struct list_node *node;
    int rc = STI_OK;
    while (rc == STI_OK && brk_journal_has_room(&shard->base.writer) &&
           (node = brk_backlog_next(&shard->base.backlog)) != NULL) {
        struct grp_group *group = STI_CONTAINER_OF(node, struct grp_group, turn);
        size_t len = sti_batch_builder_len(shard->base.writer.builder);
        if (group->cleared != NULL) {
            rc = send_call(shard, group, &sent_end, now_ms, err);
        } else {
            rc = group->dirty ? send_change(shard, group, now_ms, err) : STI_OK;
            group->cleared = group->dirty || group->calls == NULL ? NULL : group->last_call;
        }
        len = sti_batch_builder_len(shard->base.writer.builder) - len;
        if (len > 0) { /* a commit in a transaction has a batch of its own */
            brk_backlog_charge(&shard->base.backlog, len);
        }
        if (group->dirty || group->calls != NULL) {
            grp_await_turn(shard, group);
        }
    }
    return rc;
}

bool grp_fill_batch(struct coordinator_shard *base)
{
    struct grp_shard *shard = grp_shard_of(base);
    if (sti_now_us(shard->broker->host) < shard->retry_us) {
        return false;
    }
    brk_backlog_watch(&base->backlog, base->part);
    if (!brk_backlog_begin(&base->backlog)) {
        return false;
    }
    sti_batch_builder_reset(base->writer.builder);
    base->writer.status = fill_batch(shard, brk_clock_stamp(shard->broker), &base->writer.err);
    return true;
}

/* ---- too few replicas ---------------------------------------------------------------------- */

/* True if a write is in progress and fewer than min.insync.replicas replicas are in sync. */
static bool is_stuck(const struct grp_shard *shard, struct sti_err *err)
{
    struct brk_partition *part = shard->base.part;
    if (!shard->base.writer.busy || part == NULL ||
        shard->base.write_generation != shard->base.generation) {
        return false;
    }
    struct brk_partition_snapshot snapshot = brk_partition_snapshot(part);
    uint32_t synced = snapshot.isr_count_min;
    int32_t min = snapshot.min_insync;
    if (min <= 0 || synced >= (uint32_t)min) {
        return false;
    }
    sti_err_set(err, STI_E_NOT_ENOUGH_REPLICAS,
                "%s-%d: %u replicas are in sync, min.insync.replicas is %d; try again", part->topic,
                part->index, synced, min);
    return true;
}

/* Fail the calls of clients, both in the stuck batch and in the queue. */
static void fail_stuck_calls(struct grp_shard *shard, const struct sti_err *err)
{
    for (struct sti_group_call **at = &shard->sent; *at != NULL; at = &grp_call_state(*at)->next) {
        struct sti_group_call *call = *at;
        struct sti_group_call *copy =
            grp_call_state(call)->shard == NULL ? NULL : grp_call_copy(call);
        if (copy != NULL) { /* the copy waits for the write instead */
            grp_call_state(copy)->next = grp_call_state(call)->next;
            grp_call_state(copy)->drops_queue = grp_call_state(call)->drops_queue;
            *at = copy;
            grp_call_end(call, err->code, -1, err);
        }
    }
    struct list groups = {0};
    list_move_all(&groups, &shard->committing);
    for (struct list_node *node; (node = list_first(&groups)) != NULL;) {
        grp_refuse_calls(shard, STI_CONTAINER_OF(node, struct grp_group, committing), err);
    }
}

void grp_task_ended(struct coordinator_shard *base)
{
    struct grp_shard *shard = grp_shard_of(base);
    struct sti_err stuck;
    bool waits = !list_is_empty(&shard->committing) || shard->sent != NULL;
    if (waits && sti_now_us(shard->broker->host) > base->writer.batch.started_us + GRP_RETRY_US &&
        is_stuck(shard, &stuck)) {
        fail_stuck_calls(shard, &stuck);
    }
    shard->steps = 0;
}

/* ---- the outcome of a batch ---------------------------------------------------------------- */

void grp_written(struct coordinator_shard *base)
{
    struct grp_shard *shard = grp_shard_of(base);
    struct sti_group_call *call = shard->sent, *next;
    struct grp_group *groups = shard->sent_groups, *next_group;
    bool current = base->write_generation == base->generation, stored;
    struct sti_err err = base->writer.err;
    int32_t leader = -1;
    int rc = base->writer.status;
    shard->sent = NULL;
    shard->sent_groups = NULL;
    stored = rc == STI_OK;
    shard->failure.code = STI_OK;
    if (!stored) {
        sti_err_set(&shard->failure, STI_E_UNAVAILABLE, "not stored: %.200s", err.msg);
        sti_log(shard->broker->host, STI_LOG_WARN, "group_write_failed", err.msg,
                STI_F_INT("partition", base->index), STI_F_STR("code", sti_status_name(rc)));
        shard->retry_us = sti_now_us(shard->broker->host) + GRP_RETRY_US;
        coordinator_schedule(base, shard->retry_us);
        rc = grp_write_error(shard, &base->writer, &leader, &err);
    }
    for (; call != NULL; call = next) {
        next = grp_call_state(call)->next;
        if (current) {
            grp_apply_call(shard, call, stored ? base->writer.batch.entry.base_offset : -1,
                           brk_clock_stamp(shard->broker));
        }
        if (stored && grp_call_state(call)->drops_queue) {
            grp_queue_drop(shard, call);
        } else {
            grp_call_end(call, rc, leader, &err);
        }
    }
    for (; groups != NULL; groups = next_group) { /* the list is empty after an unload */
        next_group = groups->sent_next;
        if (stored) {
            grp_set_stored(groups, groups->sent_epoch);
            shard->kinds[groups->kind]->notify(shard, groups);
        } else {
            groups->cleared = NULL; /* the change must go first again */
        }
        if (!stored || groups->moving > 0 || groups->epoch != groups->stored_epoch) {
            grp_mark_dirty(shard, groups);
        }
    }
}
