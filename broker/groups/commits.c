/* commits.c -- queues the commits and deletions of a group, and applies their outcomes. */
#include "broker/groups/commits.h"
#include "broker/groups/expiry.h"
#include "broker/groups/lost_offsets.h"
#include "broker/groups/state/queue.h"

#include <stdlib.h>
#include <string.h>

struct group_partition *group_offset_partition(const struct consumer_group *group,
                                               const struct sti_group_row *entry)
{
    return entry->status == STI_OK
               ? group_find_partition(group, entry->topic, entry->topic_id, entry->partition)
               : NULL;
}

void group_offset_fail(struct sti_group_row *entry, int status, const char *reason)
{
    entry->status = status;
    entry->message = reason;
}

static void calls_push(struct group_shard *shard, struct consumer_group *group,
                       struct sti_group_call *call)
{
    group_call_state(call)->next = NULL;
    if (group->calls == NULL) {
        group->calls = call;
        list_push_back(&shard->committing, &group->committing);
    } else {
        group_call_state(group->last_call)->next = call;
    }

    group->last_call = call;
    group_enqueue_refresh(shard, group);
}

/* Empty the queue of a group. @return its first call */
static struct sti_group_call *calls_take(struct consumer_group *group)
{
    struct sti_group_call *first = group->calls;
    group->calls = group->cleared = NULL;
    list_remove(&group->committing);
    return first;
}

struct sti_group_call *group_calls_pop(struct consumer_group *group)
{
    struct sti_group_call *call = group->calls;

    group->calls = group_call_state(call)->next;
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
        next = group_call_state(call)->next;
        group_charge_end(&group_call_state(call)->queued);
        group_call_end(call, status, leader, err);
    }
}

void group_hold_offset(const struct consumer_group *group, const struct sti_group_row *entry,
                       bool in_txn)
{
    struct group_partition *p = group_offset_partition(group, entry);
    if (p != NULL) {
        p->commits_pending++;
        p->txn_pending += in_txn;
    }
}

/* Like group_commit. @param payer  is charged `bytes` while the call waits; may be NULL */
static void commit_for(struct group_shard *shard, struct sti_group_call *call,
                       struct pool_account *payer, size_t bytes)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    struct consumer_group *group = group_find(&shard->groups, call->group);
    STI_ASSERT(group != NULL);

    group_set_commit_epochs(shard->broker, group, call);

    for (uint32_t i = 0; i < call->row_count; i++) {
        group_hold_offset(group, call->rows[i], group_transaction_of(call) != NULL);
    }

    group_call_state(call)->queued = (struct group_charge){.account = NULL};
    group_charge_set(&group_call_state(call)->queued, payer, bytes);
    calls_push(shard, group, call);

    /* The timer is not running yet if this is the first group of the shard and has no members. */
    coordinator_schedule(&shard->base, sti_now_us(shard->broker->host) + GROUP_TICK_US);
}

void group_commit(struct group_shard *shard, struct sti_group_call *call)
{
    commit_for(shard, call, NULL, 0);
}

void group_commit_offsets(struct group_shard *shard, struct sti_group_call *call, size_t len)
{
    char owner[CLIENT_NAME_SIZE];

    client_name_of(call->request, owner);
    struct pool_account *account = pool_open(&shard->queued, owner);
    broker_write_quota_charge(shard->broker, call->request, len);
    commit_for(shard, call, account, len);
    pool_close(account);
}

void group_fail_commits(struct group_shard *shard, int status, int32_t leader,
                        const struct sti_err *err)
{
    for (struct list_node *node; (node = list_first(&shard->committing)) != NULL;) {
        calls_fail(calls_take(STI_CONTAINER_OF(node, struct consumer_group, committing)), status,
                   leader, err);
    }
}

static void free_call(struct sti_group_call *call)
{
    free(call);
}

struct sti_group_call *group_internal_call(const char *group, const char *topic,
                                           const uint8_t id[16], int32_t count, size_t text_len,
                                           void (*done)(struct sti_group_call *call))
{
    struct internal {
        struct sti_group_call call;
        struct sti_group_row entries[];
    };

    /* One allocation, so that free() releases all: the call, its entries, pointers to them, both
     * names, and text_len bytes that the caller finds at call->user. */
    size_t entries = (size_t)count, group_len = strlen(group) + 1, topic_len = strlen(topic) + 1;
    struct internal *internal = calloc(
        1, sizeof *internal + entries * (sizeof *internal->entries + sizeof internal->call.rows) +
               group_len + topic_len + text_len);
    if (internal == NULL) {
        return NULL;
    }

    struct sti_group_row **pointers =
        (struct sti_group_row **)(void *)(internal->entries + entries);
    char *text = (char *)(pointers + entries);
    internal->call = (struct sti_group_call){.struct_size = sizeof internal->call,
                                             .operation = STI_GROUP_COMMIT,
                                             .group = memcpy(text, group, group_len),
                                             .member_id = "",
                                             .rows = pointers,
                                             .row_count = (uint32_t)count,
                                             .done = done == NULL ? free_call : done,
                                             .user = text + group_len + topic_len};
    memcpy(text + group_len, topic, topic_len);

    for (size_t i = 0; i < entries; i++) {
        pointers[i] = &internal->entries[i];
        internal->entries[i] = (struct sti_group_row){.struct_size = sizeof internal->entries[i],
                                                      .partition = (int32_t)i,
                                                      .topic = text + group_len,
                                                      .offset = -1,
                                                      .last_epoch = -1};
        memcpy(internal->entries[i].topic_id, id, sizeof internal->entries[i].topic_id);
    }

    return &internal->call;
}

size_t group_offset_text_len(const struct sti_group_row *entry)
{
    return strlen(entry->topic) + group_metadata_len(entry) + 2;
}

static const char *copy_text(char **at, const char *text, size_t len)
{
    const char *copy = text == NULL ? NULL : memcpy(*at, text, len);
    *at += len + 1; /* the memory is zeroed, which terminates the copy */
    return copy;
}

void group_offset_copy(struct sti_group_row *to, const struct sti_group_row *from, char **text)
{
    to->status = from->status;
    to->partition = from->partition;
    to->offset = from->offset;
    to->last_epoch = from->last_epoch;
    group_entry_set_commit_epoch(to, group_entry_commit_epoch(from));
    to->topic = copy_text(text, from->topic, strlen(from->topic));
    to->metadata = copy_text(text, from->metadata, group_metadata_len(from));
    to->metadata_len = from->metadata_len;
    memcpy(to->topic_id, from->topic_id, sizeof to->topic_id);
}

struct sti_group_call *group_call_copy(const struct sti_group_call *call)
{
    size_t text = 0;
    for (uint32_t i = 0; i < call->row_count; i++) {
        text += group_offset_text_len(call->rows[i]);
    }

    struct sti_group_call *copy = group_internal_call(call->group, "", broker_any_topic_id,
                                                      (int32_t)call->row_count, text, NULL);
    if (copy != NULL) {
        char *at = copy->user;
        copy->operation = call->operation;
        for (uint32_t i = 0; i < call->row_count; i++) {
            group_offset_copy(copy->rows[i], call->rows[i], &at);
        }
    }

    return copy;
}

static bool needs_tombstone(const struct group_partition *p)
{
    return p->offset >= 0 || p->commits_pending > 0;
}

struct sti_group_call *group_tombstones(const struct consumer_group *group,
                                        const struct group_topic *topic,
                                        void (*done)(struct sti_group_call *call))
{
    int32_t count = 0;
    for (int32_t i = 0; i < topic->count; i++) {
        count += needs_tombstone(&topic->partitions[i]);
    }

    struct sti_group_call *call =
        group_internal_call(group->name, topic->name, topic->id, count, 0, done);
    for (int32_t i = 0, entry = 0; call != NULL && i < topic->count; i++) {
        if (needs_tombstone(&topic->partitions[i])) {
            call->rows[entry++]->partition = i;
        }
    }
    return call;
}

void group_delete_offsets(struct group_shard *shard, const struct consumer_group *group,
                          const struct group_topic *topic, struct pool_account *payer)
{
    struct sti_group_call *call = group_tombstones(group, topic, NULL);
    if (call != NULL) {
        commit_for(shard, call, payer, group_topic_cost(topic->name, (int32_t)call->row_count));
    }
}

void group_delete(struct group_shard *shard, struct consumer_group *group,
                  struct sti_group_call *call)
{
    STI_ASSERT(group->member_count == 0 && !group->deleting);

    group->deleting = true;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        group_delete_offsets(shard, group, group->topics[t], NULL); /* the topic stays charged */
    }
    group_commit(shard, call);
}

/* ---- the outcome of a call ----------------------------------------------------------------- */

/* Free a deleted group. It must not be in the batch being written. Calls that have followed the
 * deletion are tombstones, which it has made needless. */
static void drop_group(struct group_shard *shard, struct consumer_group *group)
{
    struct sti_group_call *calls = calls_take(group);
    struct sti_err err;
    group_drop(&shard->groups, group);
    calls_fail(calls, sti_err_set(&err, STI_E_UNAVAILABLE, "the group was deleted"), -1, &err);
}

void group_apply_call(struct group_shard *shard, struct sti_group_call *call, int64_t at,
                      int64_t now_ms)
{
    bool stored = at >= 0, serves = shard->base.state == COORDINATOR_SERVING;
    struct consumer_group *group = group_find(&shard->groups, call->group);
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
        const struct sti_group_row *entry = call->rows[i];
        struct group_partition *p = group_offset_partition(group, entry);
        if (p == NULL) {
            continue;
        }

        p->commits_pending -= p->commits_pending > 0;
        p->txn_pending -= p->txn_pending > 0 && group_transaction_of(call) != NULL;

        if (!stored && p->has_shelf) {
            p->shelf->unsure = true;
        }

        if (stored && at >= p->stored_at) { /* the later record wins, as in compaction */
            struct group_topic *topic = group_find_topic(group, entry->topic);
            group_losses_on_commit(shard, group, topic, entry, now_ms);

            if (group->kind == GROUP_QUEUE && group->has_shelves) {
                group_queue_set(p, entry, at);
            } else {
                group_set_offset(p, entry, at);
            }
            sti_metric_add(shard->broker->groups->commits, serves);

            /* The tombstones of an expiry are no use of the group. */
            if (entry->offset >= 0 || group_call_state(call)->shard != NULL) {
                group->active_ms = topic->used_ms = now_ms;
                group_revive(group);
                topic->expired = false;
            }

            /* After a deletion, the start position of the next subscriber applies again. */
            topic->ready = topic->ready && entry->offset >= 0;
        }

        if (p->commits_pending == 0) {
            group_charge_metadata(p, p->charge.account);
        }
        if (serves && p->commits_pending == p->txn_pending && p->assignee != p->target) {
            group_mark_dirty(shard, group); /* the target may be waiting for this commit */
        }
    }
}

void group_refuse_calls(struct group_shard *shard, struct consumer_group *group,
                        const struct sti_err *err)
{
    for (struct sti_group_call *call = calls_take(group), *next; call != NULL; call = next) {
        next = group_call_state(call)->next;
        if (group_call_state(call)->shard != NULL || group->deleting) {
            group_charge_end(&group_call_state(call)->queued);
            group_apply_call(shard, call, -1, 0);
            group_call_end(call, err->code, -1, err);
        } else {
            calls_push(shard, group, call);
        }
    }
}

int group_write_error(struct group_shard *shard, const struct state_topic_writer *writer,
                      int32_t *leader, struct sti_err *err)
{
    int rc = coordinator_check_serving(&shard->base, leader, err);
    if (rc != STI_OK) {
        return rc;
    }

    if (writer->status == STI_E_NOT_ENOUGH_REPLICAS) {
        *err = writer->err;
        return writer->status;
    }

    return sti_err_set(err, STI_E_UNAVAILABLE, "not stored: %.200s", writer->err.msg);
}
