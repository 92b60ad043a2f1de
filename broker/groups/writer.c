/* writer.c -- writes groups and commits to the offsets topic, one batch at a time.
 *
 * Clients see a change only after it is stored with acks=quorum. If a write fails, its commits
 * fail, and its groups are written again in their current state.
 *
 * Owners take turns in each batch, and so do the groups of an owner. A replay needs no order
 * between groups. Within a group, calls keep their order, and never precede an earlier change: the
 * tombstones of a deleted topic, for example, rely on the stored subscription.
 */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"
#include "broker/groups/queue_groups.h"
#include "streamit/minmax.h"

/* ---- writing ------------------------------------------------------------------------------- */

/* Add a changed group to the batch, and charge the client that has caused the change. */
static int write_group(struct group_shard *shard, struct consumer_group *group, int64_t now_ms,
                       struct sti_err *err)
{
    size_t paid = sti_batch_builder_len(shard->base.writer.builder);
    if (group->cause != NULL) {
        paid += group_unstored_len(group); /* each poll has paid for its subscription */
    }

    int rc = group_write_group(shard->base.writer.builder, group, now_ms, err);
    size_t len = sti_batch_builder_len(shard->base.writer.builder);
    if (group->sent_epoch != group->epoch && len > paid) { /* a repeated write is free */
        group_charge_change(shard->broker, group, len - paid);
    }
    if (group->member_count == 0 || (group->moving == 0 && !group->stale)) {
        group_set_cause(group, NULL);
    }
    return rc;
}

/* Epochs have 31 bits in both protocols, and members compare them. So all members must join again
 * when the epochs restart. */
static void restart_epochs(struct group_shard *shard, struct consumer_group *group)
{
    while (group->member_count > 0) {
        group_evict(shard, group, group->members[group->member_count - 1],
                    "the group has reached its last epoch: all members must join again");
    }
    group_restart_epochs(group);
}

/* Refresh a stale group if that is cheap. Otherwise the timer does it: not on a network thread, and
 * once for many changes. */
static void refresh(struct group_shard *shard, struct consumer_group *group, uint64_t now)
{
    if (!group_is_unfinished(group) && !group_slice_is_over(shard) && !group_is_large(group)) {
        group_refresh(shard, group);
        shard->steps += GROUP_FIND_STEPS * (uint64_t)group->topic_count + group_scan_steps(group);
    } else if (!group->refresh_queued) {
        coordinator_schedule(&shard->base,
                             group_is_unfinished(group) ? MAX(now, shard->round_us) : now);
    }
}

/* Reconcile a group. Add it to the batch if it has changed, or else notify its members. */
static int send_change(struct group_shard *shard, struct consumer_group *group, int64_t now_ms,
                       struct sti_err *err)
{
    uint64_t now = sti_now_us(shard->broker->host);
    const struct group_kind *kind = shard->kinds[group->kind];

    group->dirty = false;
    if (group->deleting) {
        return STI_OK;
    }
    if (group->epoch > GROUP_EPOCH_MAX) {
        restart_epochs(shard, group);
    }
    if (kind->advance != NULL) {
        kind->advance(shard, group);
        kind = shard->kinds[group->kind];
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
        group_track_rebalance(shard, group, now);
    }

    if (group->epoch == group->stored_epoch) {
        kind->notify(shard, group);
        return STI_OK;
    }

    int rc = write_group(shard, group, now_ms, err);
    if (rc != STI_OK) {
        group_mark_dirty(shard, group);
        return rc;
    }

    group->sent_epoch = group->epoch;
    group->sent_next = shard->sent_groups;
    shard->sent_groups = group;
    return STI_OK;
}

/* Move the first call of a group into the batch.
 * @param sent_end  points to the last link of shard->sent */
static int send_call(struct group_shard *shard, struct consumer_group *group,
                     struct sti_group_call ***sent_end, int64_t now_ms, struct sti_err *err)
{
    struct sti_group_call *call = group_calls_pop(group);
    struct group_call_state *state = group_call_state(call);
    size_t len = state->queued.bytes;
    int rc = STI_OK;

    group_charge_end(&state->queued);
    if (group_transaction_of(call) != NULL) {
        broker_backlog_charge(&shard->base.backlog, len);
        group_txn_dequeue(shard, call);
        return STI_OK;
    }

    /* Clients write to a queue group only to reset or delete its state. */
    state->drops_queue =
        group->kind == GROUP_QUEUE && (state->shard != NULL || call->operation == STI_GROUP_DELETE);
    state->next = NULL;
    **sent_end = call;
    *sent_end = &state->next;

    if (call->operation == STI_GROUP_DELETE) {
        rc = group_write_tombstone(shard->base.writer.builder, group, now_ms, err);
    }

    for (uint32_t i = 0; i < call->row_count && rc == STI_OK; i++) {
        const struct sti_group_row *entry = call->rows[i];
        /* In a load, an offset of a deleted topic would replace the new topic of that name. */
        if (entry->status == STI_OK &&
            (entry->offset < 0 || group_offset_partition(group, entry) != NULL)) {
            rc = group_write_offset(shard->base.writer.builder, call->group, group, entry, NULL,
                                    now_ms, err);
        }
    }

    return rc;
}

/* Fill the batch, with one change or one call of a group at a time. The calls that wait when a
 * change is written go before the next change, so that a group which keeps changing cannot starve
 * them. */
static int fill_batch(struct group_shard *shard, int64_t now_ms, struct sti_err *err)
{
    struct sti_group_call **sent_end = &shard->sent;
    int rc = STI_OK;
    while (rc == STI_OK && state_topic_has_room(&shard->base.writer)) {
        struct list_node *node = broker_backlog_next(&shard->base.backlog);
        if (node == NULL) {
            break;
        }

        struct consumer_group *group = STI_CONTAINER_OF(node, struct consumer_group, in_backlog);
        size_t len = sti_batch_builder_len(shard->base.writer.builder);

        if (group->cleared != NULL) {
            rc = send_call(shard, group, &sent_end, now_ms, err);
        } else {
            if (group->dirty) {
                rc = send_change(shard, group, now_ms, err);
            }
            group->cleared = group->dirty || group->calls == NULL ? NULL : group->last_call;
        }

        len = sti_batch_builder_len(shard->base.writer.builder) - len;
        if (len > 0) { /* a commit in a transaction has a batch of its own */
            broker_backlog_charge(&shard->base.backlog, len);
        }
        if (group->dirty || group->calls != NULL) {
            group_enqueue_refresh(shard, group);
        }
    }

    return rc;
}

bool group_fill_batch(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);
    if (sti_now_us(shard->broker->host) < shard->retry_us) {
        return false;
    }

    broker_backlog_watch(&base->backlog, base->part);
    if (!broker_backlog_begin(&base->backlog)) {
        return false;
    }

    sti_batch_builder_reset(base->writer.builder);
    base->writer.status = fill_batch(shard, broker_clock_stamp(shard->broker), &base->writer.err);
    return true;
}

/* ---- too few replicas ---------------------------------------------------------------------- */

/* True if a write is in progress and fewer than min.insync.replicas replicas are in sync. */
static bool is_stuck(const struct group_shard *shard, struct sti_err *err)
{
    struct broker_partition *part = shard->base.part;

    /* After an unload, `part` may be another partition than that of the write. No result depends
     * on this: the calls would only get a retriable error sooner. */
    if (!shard->base.writer.busy || part == NULL ||
        shard->base.write_generation != shard->base.generation) {
        return false;
    }

    struct broker_partition_snapshot snapshot = broker_partition_snapshot(part);
    uint32_t synced = snapshot.isr_count;
    int32_t min = snapshot.min_insync;
    if (min <= 0 || synced >= (uint32_t)min) {
        return false;
    }

    sti_err_set(err, STI_E_NOT_ENOUGH_REPLICAS,
                "%s-%d: %u %s in sync, min.insync.replicas is %d; try again", part->topic,
                part->index, synced, synced == 1 ? "replica is" : "replicas are", min);
    return true;
}

/* Fail the calls of clients, both in the stuck batch and in the queue. */
static void fail_stuck_calls(struct group_shard *shard, const struct sti_err *err)
{
    for (struct sti_group_call **at = &shard->sent; *at != NULL;
         at = &group_call_state(*at)->next) {
        struct sti_group_call *call = *at;
        struct sti_group_call *copy =
            group_call_state(call)->shard == NULL ? NULL : group_call_copy(call);
        if (copy != NULL) { /* the copy waits for the write instead */
            group_call_state(copy)->next = group_call_state(call)->next;
            group_call_state(copy)->drops_queue = group_call_state(call)->drops_queue;
            *at = copy;
            group_call_end(call, err->code, -1, err);
        }
    }

    struct list groups = {0};
    list_move_all(&groups, &shard->committing);

    for (struct list_node *node; (node = list_first(&groups)) != NULL;) {
        group_refuse_calls(shard, STI_CONTAINER_OF(node, struct consumer_group, committing), err);
    }
}

void group_task_ended(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);
    struct sti_err stuck;

    bool waits = !list_is_empty(&shard->committing) || shard->sent != NULL;
    if (waits && sti_now_us(shard->broker->host) > base->writer.batch.started_us + GROUP_RETRY_US &&
        is_stuck(shard, &stuck)) {
        fail_stuck_calls(shard, &stuck);
    }
    shard->steps = 0;
}

/* ---- the outcome of a batch ---------------------------------------------------------------- */

void group_written(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);
    struct sti_group_call *call = shard->sent, *next;
    struct consumer_group *groups = shard->sent_groups, *next_group;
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
        shard->retry_us = sti_now_us(shard->broker->host) + GROUP_RETRY_US;
        coordinator_schedule(base, shard->retry_us);
        rc = group_write_error(shard, &base->writer, &leader, &err);
    }

    for (; call != NULL; call = next) {
        next = group_call_state(call)->next;

        /* A precaution: a load waits for this write, so a later generation has no groups yet. */
        if (current) {
            group_apply_call(shard, call, stored ? base->writer.batch.entry.base_offset : -1,
                             broker_clock_stamp(shard->broker));
        }

        if (stored && group_call_state(call)->drops_queue) {
            group_queue_drop(shard, call);
        } else {
            group_call_end(call, rc, leader, &err);
        }
    }

    for (; groups != NULL; groups = next_group) { /* the list is empty after an unload */
        next_group = groups->sent_next;
        if (stored) {
            group_set_stored(groups, groups->sent_epoch);
            shard->kinds[groups->kind]->notify(shard, groups);
        } else {
            groups->cleared = NULL; /* the change must go first again */
        }

        if (!stored || groups->moving > 0 || groups->epoch != groups->stored_epoch) {
            group_mark_dirty(shard, groups);
        }
    }
}
