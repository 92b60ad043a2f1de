/* writer.c -- writes groups and commits to the offsets topic, one batch at a time.
 *
 * Clients see a change only after it is stored with acks=quorum. If a write fails, its commits
 * fail, and its groups are written again in their current state.
 */
#include "broker/groups/shard.h"

#include <stdlib.h>
#include <string.h>

enum {
    BATCH_BYTES = 1 << 20,       /* a batch is closed when it exceeds this size */
    OVERTAKING_BYTES = 256 << 10 /* of the commits in a batch that overtake a backlog */
};

/* The partition of a row. NULL if the row has failed, or if its topic was deleted. */
static struct grp_partition *row_partition(const struct grp_group *group,
                                           const struct sti_group_row *row)
{
    return row->status == STI_OK
               ? grp_find_partition(group, row->topic, row->topic_id, row->partition)
               : NULL;
}

/* Append a call to a queue. `*end` points to the last link of the queue. */
static void enqueue(struct sti_group_call ***end, struct sti_group_call *call)
{
    grp_call_state(call)->next = NULL;
    **end = call;
    *end = &grp_call_state(call)->next;
}

void grp_hold_row(const struct grp_group *group, const struct sti_group_row *row, bool staged)
{
    struct grp_partition *p = row_partition(group, row);
    if (p != NULL) {
        p->commits_pending++;
        p->staged += staged;
    }
}

void grp_commit(struct grp_shard *shard, struct sti_group_call *call)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    const struct grp_group *group = grp_find(&shard->groups, call->group);
    for (uint32_t i = 0; i < call->row_count; i++) {
        grp_hold_row(group, call->rows[i], grp_transaction_of(call) != NULL);
    }
    grp_call_state(call)->queued = (struct grp_charge){.account = NULL};
    enqueue(&shard->commits_end, call);
    /* The timer is not running yet if this is the first group of the shard and has no members. */
    grp_shard_schedule(shard, sti_now_us(shard->broker->host) + GRP_TICK_US);
}

void grp_commit_rows(struct grp_shard *shard, struct sti_group_call *call, size_t len)
{
    char owner[LEDGER_OWNER_SIZE];
    ledger_owner_of(call->request, owner);
    struct ledger_account *account = ledger_open(&shard->queued, owner);
    grp_quota_charge(shard->broker, call->request, len);
    grp_commit(shard, call);
    grp_charge_set(&grp_call_state(call)->queued, account, len);
    ledger_close(account);
}

/* Empty the queue of commits. @return its first call */
static struct sti_group_call *take_commits(struct grp_shard *shard)
{
    struct sti_group_call *first = shard->commits;
    shard->commits = NULL;
    shard->commits_end = &shard->commits;
    shard->left_commits = 0;
    return first;
}

void grp_fail_commits(struct grp_shard *shard, int status, int32_t leader,
                      const struct sti_err *err)
{
    for (struct sti_group_call *call = take_commits(shard), *next; call != NULL; call = next) {
        next = grp_call_state(call)->next;
        grp_charge_end(&grp_call_state(call)->queued);
        grp_call_end(call, status, leader, err);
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
                           const struct grp_topic *topic, struct ledger_account *payer)
{
    struct sti_group_call *call = grp_tombstones(group, topic, NULL);
    if (call != NULL) {
        grp_commit(shard, call);
        grp_charge_set(&grp_call_state(call)->queued, payer,
                       grp_topic_cost(topic->name, (int32_t)call->row_count));
    }
}

void grp_delete_topic(struct grp_shard *shard, struct grp_group *group, struct grp_topic *topic)
{
    sti_log(shard->broker->host, STI_LOG_INFO, "group_topic_deleted",
            "a topic was deleted, and with it the offsets of the group",
            STI_F_STR("group", group->name), STI_F_STR("topic", topic->name));
    grp_cancel_staged(shard, group); /* or its offsets could follow their tombstones */
    delete_offsets(shard, group, topic, topic->charge.account);
    /* Keep a past subscription, so that a new topic with this name is read from its start. This
     * also covers a topic that the group only committed offsets for. */
    const char *name = topic->name;
    struct grp_subscription *subscription =
        grp_subscribed_before(group, name, UINT64_MAX)
            ? NULL
            : grp_subscribe(group, NULL, &name, 1, topic->charge.account);
    if (subscription != NULL) {
        subscription->since_index = 1;
        grp_subscriptions_trim(group);
    }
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

static bool has_room(const struct grp_shard *shard)
{
    return sti_batch_builder_len(shard->writer.builder) <= BATCH_BYTES;
}

/* Add a changed group to the batch, and charge the client that has caused the change. */
static int write_group(struct grp_shard *shard, struct grp_group *group, int64_t now_ms,
                       struct sti_err *err)
{
    size_t paid = sti_batch_builder_len(shard->writer.builder);
    if (group->cause != NULL) {
        paid += grp_unstored_len(group); /* each poll has paid for its subscription */
    }
    if (!group->split && grp_may_split(shard->broker)) {
        grp_split(group);
    }
    int rc = grp_write_group(shard->writer.builder, group, now_ms, err);
    size_t len = sti_batch_builder_len(shard->writer.builder);
    if (group->sent_epoch != group->epoch && len > paid) { /* a repeated write is free */
        grp_charge_cause(shard->broker, group, len - paid);
    }
    if (group->moving == 0 && !group->stale) {
        grp_set_cause(group, NULL);
    }
    return rc;
}

/* Reconcile the dirty groups. Add the changed ones to the batch; notify the members of the rest. */
static int fill_groups(struct grp_shard *shard, int64_t now_ms, struct sti_err *err)
{
    uint64_t now = sti_now_us(shard->broker->host);
    int rc = STI_OK;
    while (shard->dirty != NULL && rc == STI_OK) {
        struct grp_group *group = shard->dirty;
        shard->dirty = group->dirty_next;
        group->dirty = false;
        if (group->deleting) {
            continue;
        }
        if (group->classic != NULL) {
            grp_classic_advance(shard, group);
        }
        if (group->stale && !shard->on_executor && grp_is_large(group)) {
            grp_shard_schedule(shard, now); /* not on a network thread, and once for many changes */
        } else if (group->stale) {
            grp_refresh(shard, group);
        }
        if (group->dirty) {
            continue; /* the refresh has removed a member, and queued the group again */
        }
        if (group->classic == NULL) {
            grp_reconcile(group, now);
        }
        grp_track_rebalance(shard, group, now);
        if (group->epoch == group->stored_epoch) {
            grp_notify(shard, group);
            continue;
        }
        rc = write_group(shard, group, now_ms, err);
        if (rc != STI_OK) {
            grp_mark_dirty(shard, group);
            break;
        }
        group->sent_epoch = group->epoch;
        group->sent_next = shard->sent_groups;
        shard->sent_groups = group;
        if (!has_room(shard)) {
            break;
        }
    }
    return rc;
}

/* Move the call at the link `at` from the queue into the batch.
 * @param sent_end  points to the last link of shard->sent */
static int send_call(struct grp_shard *shard, struct sti_group_call **at,
                     struct sti_group_call ***sent_end, int64_t now_ms, struct sti_err *err)
{
    struct sti_group_call *call = *at;
    int rc = STI_OK;
    *at = grp_call_state(call)->next;
    if (*at == NULL) {
        shard->commits_end = at;
    }
    grp_charge_end(&grp_call_state(call)->queued);
    if (grp_transaction_of(call) != NULL) {
        grp_staged_dequeue(shard, call);
        return STI_OK;
    }
    enqueue(sent_end, call);
    const struct grp_group *group = grp_find(&shard->groups, call->group);
    if (call->operation == STI_GROUP_DELETE && group != NULL) {
        rc = grp_write_tombstone(shard->writer.builder, group, now_ms, err);
    }
    for (uint32_t i = 0; i < call->row_count && rc == STI_OK; i++) {
        if (call->rows[i]->status == STI_OK) {
            rc = grp_write_offset(shard->writer.builder, call->group, group, call->rows[i], now_ms,
                                  err);
        }
    }
    return rc;
}

/* True if a call is the commit of a client, and nothing of its group must be written before it. */
static bool may_overtake(const struct grp_shard *shard, const struct grp_group *group,
                         struct sti_group_call *call)
{
    return grp_call_state(call)->shard != NULL && grp_call_state(call)->queued.account != NULL &&
           !group->deleting && group->epoch == group->stored_epoch &&
           group->overtaken_serial != shard->overtaking_serial;
}

/* Add the commits that need not wait for the backlog. Large groups, or the tombstones of one deleted
 * topic, can fill hundreds of batches. */
static int fill_overtaking(struct grp_shard *shard, struct sti_group_call ***sent_end,
                           int64_t now_ms, struct sti_err *err)
{
    struct sti_group_call **at = &shard->commits;
    size_t room = OVERTAKING_BYTES, position = 0;
    int rc = STI_OK;
    shard->overtaking_serial++;
    while (*at != NULL && rc == STI_OK) {
        struct grp_group *group = grp_find(&shard->groups, (*at)->group);
        size_t bytes = grp_call_state(*at)->queued.bytes;
        if (group != NULL && bytes <= room && may_overtake(shard, group, *at)) {
            room -= bytes;
            shard->left_commits -= position < shard->left_commits;
            rc = send_call(shard, at, sent_end, now_ms, err);
            continue;
        }
        if (group != NULL) {
            group->overtaken_serial = shard->overtaking_serial;
        }
        at = &grp_call_state(*at)->next;
        position++;
    }
    return rc;
}

/* Fill the batch with groups, and then with commits. A commit never precedes an earlier change of
 * its group: the tombstones of a deleted topic, for example, rely on the stored subscription.
 * If groups fill the batch, the groups and commits that are left go before all later groups, so that
 * a large group which changes all the time cannot keep them waiting. */
static int fill_batch(struct grp_shard *shard, int64_t now_ms, struct sti_err *err)
{
    bool resumes = shard->left_groups != NULL || shard->left_commits > 0;
    struct sti_group_call **sent_end = &shard->sent;
    struct grp_group *later = NULL;
    if (resumes) {
        later = shard->dirty;
        shard->dirty = shard->left_groups;
    }
    int rc = fill_groups(shard, now_ms, err);
    shard->left_groups = shard->dirty;
    shard->dirty = later;
    if (rc == STI_OK && has_room(shard)) {
        size_t max = resumes ? shard->left_commits : SIZE_MAX;
        shard->left_commits = 0;
        while (shard->commits != NULL && rc == STI_OK && max-- > 0 && has_room(shard)) {
            rc = send_call(shard, &shard->commits, &sent_end, now_ms, err);
        }
    } else if (!resumes) {
        for (struct sti_group_call *call = shard->commits; call != NULL;
             call = grp_call_state(call)->next) {
            shard->left_commits++;
        }
    }
    return rc == STI_OK ? fill_overtaking(shard, &sent_end, now_ms, err) : rc;
}

/* ---- the outcome of a call ----------------------------------------------------------------- */

/* Unlink a group from the dirty list and free it. It must not be in the batch being written. */
static void drop_group(struct grp_shard *shard, struct grp_group *group)
{
    struct grp_group **at = &shard->dirty;
    while (*at != NULL && *at != group) {
        at = &(*at)->dirty_next;
    }
    if (*at != NULL) {
        *at = group->dirty_next;
    }
    grp_drop(&shard->groups, group);
}

void grp_apply_call(struct grp_shard *shard, const struct sti_group_call *call, int64_t at,
                    int64_t now_ms)
{
    bool stored = at >= 0, serves = shard->state == GRP_SERVING;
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
        p->staged -= p->staged > 0 && grp_transaction_of(call) != NULL;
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
        if (serves && p->commits_pending == p->staged && p->assignee != p->target) {
            grp_mark_dirty(shard, group); /* the target may be waiting for this commit */
        }
    }
}

/* ---- too few replicas ---------------------------------------------------------------------- */

/* True if a write is in progress and fewer than min.insync.replicas replicas are in sync. */
static bool is_stuck(const struct grp_shard *shard, struct sti_err *err)
{
    struct brk_partition *part = shard->part;
    if (!shard->writer.busy || part == NULL || shard->write_generation != shard->generation) {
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

/* True if a queued call must fail while the write is stuck. Internal calls keep waiting, except for
 * those of a group that is being deleted: if the deletion fails, the offsets must stay. */
static bool is_refused(const struct grp_shard *shard, struct sti_group_call *call)
{
    const struct grp_group *group = grp_find(&shard->groups, call->group);
    return grp_call_state(call)->shard != NULL || (group != NULL && group->deleting);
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
    for (struct sti_group_call *call = take_commits(shard), *next; call != NULL; call = next) {
        next = grp_call_state(call)->next;
        if (is_refused(shard, call)) {
            grp_charge_end(&grp_call_state(call)->queued);
            grp_apply_call(shard, call, -1, 0);
            grp_call_end(call, err->code, -1, err);
        } else {
            enqueue(&shard->commits_end, call);
        }
    }
}

/* ---- the outcome of a batch ---------------------------------------------------------------- */

int grp_write_error(struct grp_shard *shard, const struct brk_journal_writer *writer,
                    int32_t *leader, struct sti_err *err)
{
    int rc = grp_check_serving(shard, leader, err);
    if (rc == STI_OK && writer->status == STI_E_NOT_ENOUGH_REPLICAS) {
        *err = writer->err;
        return writer->status;
    }
    return rc != STI_OK
               ? rc
               : sti_err_set(err, STI_E_UNAVAILABLE, "not stored: %.200s", writer->err.msg);
}

static void write_done(struct grp_shard *shard)
{
    struct sti_group_call *call = shard->sent, *next;
    struct grp_group *groups = shard->sent_groups, *next_group;
    bool current = shard->write_generation == shard->generation, stored;
    struct sti_err err = shard->writer.err;
    int32_t leader = -1;
    int rc = shard->writer.status;
    shard->sent = NULL;
    shard->sent_groups = NULL;
    stored = rc == STI_OK;
    shard->failure.code = STI_OK;
    if (!stored) {
        shard->left_commits = 0; /* the groups of this batch must go first again */
        sti_err_set(&shard->failure, STI_E_UNAVAILABLE, "not stored: %.200s", err.msg);
        sti_log(shard->broker->host, STI_LOG_WARN, "group_write_failed", err.msg,
                STI_F_INT("partition", shard->index), STI_F_STR("code", sti_status_name(rc)));
        shard->retry_us = sti_now_us(shard->broker->host) + GRP_RETRY_US;
        grp_shard_schedule(shard, shard->retry_us);
        rc = grp_write_error(shard, &shard->writer, &leader, &err);
    }
    for (; call != NULL; call = next) {
        next = grp_call_state(call)->next;
        if (current) {
            grp_apply_call(shard, call, stored ? shard->writer.batch.entry.base_offset : -1,
                           sti_now_ms(shard->broker->host));
        }
        grp_call_end(call, rc, leader, &err);
    }
    for (; groups != NULL; groups = next_group) { /* the list is empty after an unload */
        next_group = groups->sent_next;
        if (stored) {
            grp_set_stored(groups, groups->sent_epoch);
            struct grp_work work;
            grp_work_begin(shard->broker, groups, &work);
            grp_notify(shard, groups);
            grp_work_end(shard->broker, &work);
            grp_classic_notify(shard, groups);
        }
        if (!stored || groups->moving > 0 || groups->epoch != groups->stored_epoch) {
            grp_mark_dirty(shard, groups);
        }
    }
}

void grp_flush(struct grp_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    struct sti_err stuck;
    bool waits = shard->commits != NULL || shard->sent != NULL;
    if (waits && sti_now_us(shard->broker->host) > shard->writer.batch.started_us + GRP_RETRY_US &&
        is_stuck(shard, &stuck)) {
        fail_stuck_calls(shard, &stuck);
    }
    while (!shard->writer.busy && shard->state == GRP_SERVING &&
           (shard->commits != NULL || shard->dirty != NULL || shard->left_groups != NULL) &&
           sti_now_us(shard->broker->host) >= shard->retry_us) {
        int64_t now_ms = sti_now_ms(shard->broker->host);
        sti_batch_builder_reset(shard->writer.builder);
        int rc = fill_batch(shard, now_ms, &shard->writer.err);
        shard->write_generation = shard->generation;
        shard->writer.status = rc;
        bool ended = rc != STI_OK || brk_journal_write(&shard->writer, shard->part, NULL, NULL);
        grp_write_staged(shard, now_ms);
        if (ended) {
            write_done(shard);
        }
    }
}

void grp_written(struct brk_journal_writer *writer)
{
    struct grp_shard *shard = STI_CONTAINER_OF(writer, struct grp_shard, writer);
    write_done(shard);
    grp_flush(shard);
    grp_shard_finish_stop(shard);
}
