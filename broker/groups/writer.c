/* writer.c -- writes groups and commits to the offsets topic, one batch at a time.
 *
 * Clients see a change only after it is stored with acks=quorum. If a write fails, its commits
 * fail, and its groups are written again in their current state.
 *
 * Owners take turns in each batch, and so do the groups of an owner. A replay needs no order between
 * groups. Within a group, calls keep their order, and never precede an earlier change: the
 * tombstones of a deleted topic, for example, rely on the stored subscription.
 */
#include "broker/groups/shard.h"

#include <stdlib.h>
#include <string.h>
#include <sys/param.h>

/* The work for a tombstone or member of a deleted topic. */
enum { ROW_STEPS = 256 };

/* The partition of a row. NULL if the row has failed, or if its topic was deleted. */
static struct grp_partition *row_partition(const struct grp_group *group,
                                           const struct sti_group_row *row)
{
    return row->status == STI_OK
               ? grp_find_partition(group, row->topic, row->topic_id, row->partition)
               : NULL;
}

static void calls_push(struct grp_shard *shard, struct grp_group *group,
                       struct sti_group_call *call)
{
    grp_call_state(call)->next = NULL;
    if (group->calls == NULL) {
        group->calls = call;
        list_push_back(&shard->committing, &group->committing);
    } else {
        grp_call_state(group->last_call)->next = call;
    }
    group->last_call = call;
    grp_await_turn(shard, group);
}

/* Empty the queue of a group. @return its first call */
static struct sti_group_call *calls_take(struct grp_group *group)
{
    struct sti_group_call *first = group->calls;
    group->calls = group->cleared = NULL;
    list_remove(&group->committing);
    return first;
}

/* Take the first call of a group that has one. */
static struct sti_group_call *calls_pop(struct grp_group *group)
{
    struct sti_group_call *call = group->calls;
    group->calls = grp_call_state(call)->next;
    if (group->cleared == call) {
        group->cleared = NULL;
    }
    if (group->calls == NULL) {
        list_remove(&group->committing);
    }
    return call;
}

/* Fail the calls that calls_take has returned. */
static void calls_fail(struct sti_group_call *call, int status, int32_t leader,
                       const struct sti_err *err)
{
    for (struct sti_group_call *next; call != NULL; call = next) {
        next = grp_call_state(call)->next;
        grp_charge_end(&grp_call_state(call)->queued);
        grp_call_end(call, status, leader, err);
    }
}

void grp_hold_row(const struct grp_group *group, const struct sti_group_row *row, bool in_txn)
{
    struct grp_partition *p = row_partition(group, row);
    if (p != NULL) {
        p->commits_pending++;
        p->txn_pending += in_txn;
    }
}

/* Like grp_commit. @param payer  is charged `bytes` while the call waits; may be NULL */
static void commit_for(struct grp_shard *shard, struct sti_group_call *call,
                       struct pool_account *payer, size_t bytes)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct grp_group *group = grp_find(&shard->groups, call->group);
    STI_ASSERT(group != NULL);
    for (uint32_t i = 0; i < call->row_count; i++) {
        grp_hold_row(group, call->rows[i], grp_transaction_of(call) != NULL);
    }
    grp_call_state(call)->queued = (struct grp_charge){.account = NULL};
    grp_charge_set(&grp_call_state(call)->queued, payer, bytes);
    calls_push(shard, group, call);
    /* The timer is not running yet if this is the first group of the shard and has no members. */
    coordinator_schedule(&shard->base, sti_now_us(shard->broker->host) + GRP_TICK_US);
}

void grp_commit(struct grp_shard *shard, struct sti_group_call *call)
{
    commit_for(shard, call, NULL, 0);
}

void grp_commit_rows(struct grp_shard *shard, struct sti_group_call *call, size_t len)
{
    char owner[CLIENT_NAME_SIZE];
    client_name_of(call->request, owner);
    struct pool_account *account = pool_open(&shard->queued, owner);
    brk_write_quota_charge(shard->broker, call->request, len);
    commit_for(shard, call, account, len);
    pool_close(account);
}

void grp_fail_commits(struct grp_shard *shard, int status, int32_t leader,
                      const struct sti_err *err)
{
    for (struct list_node *node; (node = list_first(&shard->committing)) != NULL;) {
        calls_fail(calls_take(STI_CONTAINER_OF(node, struct grp_group, committing)), status, leader,
                   err);
    }
}

static void free_call(struct sti_group_call *call)
{
    free(call);
}

struct sti_group_call *grp_internal_call(const char *group, const char *topic, const uint8_t id[16],
                                         int32_t count, size_t text_len,
                                         void (*done)(struct sti_group_call *call))
{
    struct internal {
        struct sti_group_call call;
        struct sti_group_row rows[];
    };
    size_t rows = (size_t)count, group_len = strlen(group) + 1, topic_len = strlen(topic) + 1;
    struct internal *internal =
        calloc(1, sizeof *internal + rows * (sizeof *internal->rows + sizeof internal->call.rows) +
                      group_len + topic_len + text_len);
    if (internal == NULL) {
        return NULL;
    }
    struct sti_group_row **pointers = (struct sti_group_row **)(void *)(internal->rows + rows);
    char *text = (char *)(pointers + rows);
    internal->call = (struct sti_group_call){.struct_size = sizeof internal->call,
                                             .operation = STI_GROUP_COMMIT,
                                             .group = memcpy(text, group, group_len),
                                             .member_id = "",
                                             .rows = pointers,
                                             .row_count = (uint32_t)count,
                                             .done = done == NULL ? free_call : done,
                                             .user = text + group_len + topic_len};
    memcpy(text + group_len, topic, topic_len);
    for (size_t i = 0; i < rows; i++) {
        pointers[i] = &internal->rows[i];
        internal->rows[i] = (struct sti_group_row){.struct_size = sizeof internal->rows[i],
                                                   .partition = (int32_t)i,
                                                   .topic = text + group_len,
                                                   .offset = -1,
                                                   .last_epoch = -1};
        memcpy(internal->rows[i].topic_id, id, sizeof internal->rows[i].topic_id);
    }
    return &internal->call;
}

size_t grp_row_text_len(const struct sti_group_row *row)
{
    return strlen(row->topic) + grp_metadata_len(row) + 2;
}

static const char *copy_text(char **at, const char *text, size_t len)
{
    const char *copy = text == NULL ? NULL : memcpy(*at, text, len);
    *at += len + 1; /* the memory is zeroed, which terminates the copy */
    return copy;
}

void grp_row_copy(struct sti_group_row *to, const struct sti_group_row *from, char **text)
{
    to->status = from->status;
    to->partition = from->partition;
    to->offset = from->offset;
    to->last_epoch = from->last_epoch;
    to->topic = copy_text(text, from->topic, strlen(from->topic));
    to->metadata = copy_text(text, from->metadata, grp_metadata_len(from));
    to->metadata_len = from->metadata_len;
    memcpy(to->topic_id, from->topic_id, sizeof to->topic_id);
}

struct sti_group_call *grp_call_copy(const struct sti_group_call *call)
{
    static const uint8_t any[16];
    size_t text = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        text += grp_row_text_len(call->rows[i]);
    }
    struct sti_group_call *copy =
        grp_internal_call(call->group, "", any, (int32_t)call->row_count, text, NULL);
    if (copy != NULL) {
        char *at = copy->user;
        copy->operation = call->operation;
        for (uint32_t i = 0; i < call->row_count; i++) {
            grp_row_copy(copy->rows[i], call->rows[i], &at);
        }
    }
    return copy;
}

static bool needs_tombstone(const struct grp_partition *p)
{
    return p->offset >= 0 || p->commits_pending > 0;
}

struct sti_group_call *grp_tombstones(const struct grp_group *group, const struct grp_topic *topic,
                                      void (*done)(struct sti_group_call *call))
{
    int32_t count = 0;
    for (int32_t i = 0; i < topic->count; i++) {
        count += needs_tombstone(&topic->partitions[i]);
    }
    struct sti_group_call *call =
        grp_internal_call(group->name, topic->name, topic->id, count, 0, done);
    for (int32_t i = 0, row = 0; call != NULL && i < topic->count; i++) {
        if (needs_tombstone(&topic->partitions[i])) {
            call->rows[row++]->partition = i;
        }
    }
    return call;
}

/* Queue tombstones for the offsets of a topic. If memory runs out, the next load finds the offsets
 * again and deletes them. @param payer  is charged while they wait; may be NULL */
static void delete_offsets(struct grp_shard *shard, const struct grp_group *group,
                           const struct grp_topic *topic, struct pool_account *payer)
{
    struct sti_group_call *call = grp_tombstones(group, topic, NULL);
    if (call != NULL) {
        commit_for(shard, call, payer, grp_topic_cost(topic->name, (int32_t)call->row_count));
    }
}

void grp_delete_topic(struct grp_shard *shard, struct grp_group *group, struct grp_topic *topic)
{
    sti_log(shard->broker->host, STI_LOG_INFO, "group_topic_deleted",
            "a topic was deleted, and with it the offsets of the group",
            STI_F_STR("group", group->name), STI_F_STR("topic", topic->name));
    uint64_t commits = grp_txn_cancel(group); /* or offsets could follow their tombstones */
    delete_offsets(shard, group, topic, topic->charge.account);
    /* Keep a past subscription, so that a new topic with this name is read from its start. This
     * also covers a topic that the group only committed offsets for. */
    const char *name = topic->name;
    uint64_t steps =
        ((uint64_t)topic->count + group->member_count + 4) * ROW_STEPS + commits * GRP_FIND_STEPS;
    struct grp_subscription *subscription =
        grp_subscribed_before(group, topic, UINT64_MAX, &steps)
            ? NULL
            : grp_subscribe(group, NULL, &name, 1, topic->charge.account);
    if (subscription != NULL) {
        subscription->since_index = 1;
        grp_subscriptions_trim(group);
    }
    grp_spend(shard, &topic->charge, steps + group->topic_count / 8);
    grp_topic_unmatch(group, topic);
    grp_topic_drop(group, topic);
}

void grp_delete(struct grp_shard *shard, struct grp_group *group, struct sti_group_call *call)
{
    STI_ASSERT(group->member_count == 0 && !group->deleting);
    group->deleting = true;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        delete_offsets(shard, group, group->topics[t], NULL); /* the topic stays charged */
    }
    grp_commit(shard, call);
}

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
    grp_track_rebalance(shard, group, now);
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
    struct sti_group_call *call = calls_pop(group);
    struct grp_call_state *state = grp_call_state(call);
    size_t len = state->queued.bytes;
    int rc = STI_OK;
    grp_charge_end(&state->queued);
    if (grp_transaction_of(call) != NULL) {
        brk_backlog_charge(&shard->base.backlog, len);
        grp_txn_dequeue(shard, call);
        return STI_OK;
    }
    state->next = NULL;
    **sent_end = call;
    *sent_end = &state->next;
    if (call->operation == STI_GROUP_DELETE) {
        rc = grp_write_tombstone(shard->base.writer.builder, group, now_ms, err);
    }
    for (uint32_t i = 0; i < call->row_count && rc == STI_OK; i++) {
        const struct sti_group_row *row = call->rows[i];
        /* In a load, an offset of a deleted topic would replace the new topic of that name. */
        if (row->status == STI_OK && (row->offset < 0 || row_partition(group, row) != NULL)) {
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

/* ---- the outcome of a call ----------------------------------------------------------------- */

/* Free a deleted group. It must not be in the batch being written. Calls that have followed the
 * deletion are tombstones, which it has made needless. */
static void drop_group(struct grp_shard *shard, struct grp_group *group)
{
    struct sti_group_call *calls = calls_take(group);
    struct sti_err err;
    grp_drop(&shard->groups, group);
    calls_fail(calls, sti_err_set(&err, STI_E_UNAVAILABLE, "the group was deleted"), -1, &err);
}

void grp_apply_call(struct grp_shard *shard, const struct sti_group_call *call, int64_t at,
                    int64_t now_ms)
{
    bool stored = at >= 0, serves = shard->base.state == COORDINATOR_SERVING;
    struct grp_group *group = grp_find(&shard->groups, call->group);
    if (group == NULL) {
        return;
    }
    if (call->operation == STI_GROUP_DELETE) {
        group->deleting = false;
        if (stored) {
            drop_group(shard, group);
            return;
        }
    }
    for (uint32_t i = 0; i < call->row_count; i++) {
        const struct sti_group_row *row = call->rows[i];
        struct grp_partition *p = row_partition(group, row);
        if (p == NULL) {
            continue;
        }
        p->commits_pending -= p->commits_pending > 0;
        p->txn_pending -= p->txn_pending > 0 && grp_transaction_of(call) != NULL;
        if (stored && at >= p->stored_at) { /* the later record wins, as in compaction */
            grp_set_offset(p, row, at);
            sti_metric_add(shard->broker->groups->commits, serves);
            struct grp_topic *topic = grp_find_topic(group, row->topic);
            group->active_ms = topic->used_ms = now_ms;
            /* After a deletion, the start position of the next subscriber applies again. */
            topic->ready = topic->ready && row->offset >= 0;
        }
        if (p->commits_pending == 0) {
            grp_charge_metadata(p, p->charge.account);
        }
        if (serves && p->commits_pending == p->txn_pending && p->assignee != p->target) {
            grp_mark_dirty(shard, group); /* the target may be waiting for this commit */
        }
    }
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

/* Fail the queued calls of a group while the write is stuck. Internal calls keep waiting, except in
 * a group that is being deleted: if the deletion fails, the offsets must stay. */
static void refuse_calls(struct grp_shard *shard, struct grp_group *group,
                         const struct sti_err *err)
{
    for (struct sti_group_call *call = calls_take(group), *next; call != NULL; call = next) {
        next = grp_call_state(call)->next;
        if (grp_call_state(call)->shard != NULL || group->deleting) {
            grp_charge_end(&grp_call_state(call)->queued);
            grp_apply_call(shard, call, -1, 0);
            grp_call_end(call, err->code, -1, err);
        } else {
            calls_push(shard, group, call);
        }
    }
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
            *at = copy;
            grp_call_end(call, err->code, -1, err);
        }
    }
    struct list groups = {0};
    list_move_all(&groups, &shard->committing);
    for (struct list_node *node; (node = list_first(&groups)) != NULL;) {
        refuse_calls(shard, STI_CONTAINER_OF(node, struct grp_group, committing), err);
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

int grp_write_error(struct grp_shard *shard, const struct brk_journal_writer *writer,
                    int32_t *leader, struct sti_err *err)
{
    int rc = coordinator_check_serving(&shard->base, leader, err);
    if (rc == STI_OK && writer->status == STI_E_NOT_ENOUGH_REPLICAS) {
        *err = writer->err;
        return writer->status;
    }
    return rc != STI_OK
               ? rc
               : sti_err_set(err, STI_E_UNAVAILABLE, "not stored: %.200s", writer->err.msg);
}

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
        grp_call_end(call, rc, leader, &err);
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
