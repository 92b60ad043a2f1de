/* transactional_offsets.c -- commits of offsets in a transaction.
 *
 * Such a commit and its partitions are *pending* from its check until its transaction
 * ends. It takes effect when a commit marker is below the high watermark, in those partitions that
 * have no later record.
 *
 *     group->calls -> unwritten -> writing -> the response -> unmarked -> the marker
 *
 * It passes through the queue of its group, so that it overtakes no earlier commit. Then it gets a
 * batch and a writer of its own, because that batch may wait for the coordinator of the
 * transaction.
 *
 * Nothing here depends on the last stable offset, which the transactions of other groups hold back.
 * But compaction ends at that offset, and a load reads all records after it. So a transaction is
 * aborted if it stays open for BROKER_EVICT_US, and broker.coordinator_log_bytes_max are written
 * meanwhile.
 */
#include "broker/groups/admission.h"
#include "broker/groups/commits.h"

#include <stdlib.h>
#include <string.h>

#include "lib/base/siphash.h"
#include "lib/base/xalloc.h"
#include "streamit/minmax.h"

enum {
    WAIT_US = 5000000,   /* the longest wait for a write, and for the end of transactions */
    WAITER_BYTES = 4096, /* more than its memory: each tick visits it */
    WRITER_BYTES = 4352, /* an empty batch builder; a commit pays for it until it is written */
    WAKE_MAX = 64,       /* if more calls wait in a group, the timer checks them */
    CALLERS_MAX = 4096,  /* in a group */
    CALLER_IDLE_S = 3600
};

struct group_txn_commit {
    struct list_node node;     /* in a list of the shard, or in `later` of another one */
    struct list_node in_group; /* in group->txn_commits */
    struct list_node in_slot;  /* while it is in shard->unmarked: in shard->txn_slots */
    struct list later;         /* while it is in shard->unmarked: the others of its producer */
    struct group_shard *shard;
    uint32_t generation;
    uint64_t serial;
    uint64_t created_us;
    struct sti_transaction transaction; /* `id` is borrowed from `client` */
    struct sti_group_call *client;      /* NULL once it gets its response */
    struct sti_group_call *copy;        /* has the entries */
    char *text, *text_end;              /* during a load: free space for the strings of entries */
    int64_t offset;                     /* of its batch in the log */
    int64_t marker_offset_min;          /* its marker is not below this offset */
    struct group_charge charge;
    struct state_topic_writer writer;
};

_Static_assert(sizeof(struct group_txn_commit) + sizeof(struct sti_group_call) <=
                   GROUP_TXN_COMMIT_BYTES,
               "the cost covers the memory");

/* The cost of a commit whose records take `len` bytes. They are in its copy and its batch. */
static size_t cost_of(uint32_t entries, size_t len)
{
    return GROUP_TXN_COMMIT_BYTES + entries * (sizeof(struct sti_group_row) + sizeof(void *)) +
           2 * len;
}

/* Queue the waiting calls of a group for a check. A long list is left to the timer, which rests. */
static void wake_waiters(struct group_shard *shard, struct consumer_group *group)
{
    const struct list_node *node = list_first(&group->waiters);
    for (int i = 0; node != NULL && i < WAKE_MAX; i++) {
        node = list_next(&group->waiters, node);
    }

    if (node == NULL) {
        list_move_all(&shard->woken, &group->waiters);
    } else {
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host));
    }
}

static void commit_free(struct group_txn_commit *commit)
{
    struct consumer_group *group = group_find(&commit->shard->groups, commit->copy->group);
    if (group != NULL) {
        wake_waiters(commit->shard, group);
    }

    list_remove(&commit->node);
    list_remove(&commit->in_group);
    list_remove(&commit->in_slot);
    group_charge_end(&commit->charge);
    free(commit->copy);
    free(commit);
}

/* The queue of commits has failed the copy. */
static void on_refused(struct sti_group_call *copy)
{
    struct group_txn_commit *commit = copy->user;
    group_call_end(commit->client, copy->status, copy->leader_hint, &copy->err);
    commit_free(commit);
}

/* @param copy  given @return NULL if `copy` is NULL */
static struct group_txn_commit *commit_new(struct group_shard *shard, struct consumer_group *group,
                                           struct sti_group_call *copy)
{
    if (copy == NULL) {
        return NULL;
    }

    struct group_txn_commit *commit = xcalloc(1, sizeof *commit);
    commit->shard = shard;
    commit->generation = shard->base.generation;
    commit->serial = ++shard->txn_serial;
    commit->created_us = sti_now_us(shard->broker->host);
    commit->copy = copy;
    commit->text = copy->user;
    copy->user = commit;
    copy->transaction = &commit->transaction;
    list_push_back(&group->txn_commits, &commit->in_group);
    group->uses_transactions = true;
    return commit;
}

/* ---- outcomes ------------------------------------------------------------------------------ */

static struct list *slot_of(struct group_shard *shard, int64_t producer_id)
{
    return &shard->txn_slots[siphash_slot((uint64_t)producer_id, "", 0) % GROUP_TXN_SLOTS];
}

/* Return the first transactional commit of a producer that is in the log, or NULL. */
static struct group_txn_commit *first_of(struct group_shard *shard, int64_t producer_id)
{
    struct list *slot = slot_of(shard, producer_id);
    LIST_FOR_EACH (first, slot, struct group_txn_commit, in_slot) {
        if (first->transaction.producer_id == producer_id) {
            return first;
        }
    }
    return NULL;
}

/* Let a commit that is in the log wait for its marker. @return the first one of its producer */
static struct group_txn_commit *await_marker(struct group_txn_commit *commit, int64_t offset)
{
    struct group_txn_commit *first = first_of(commit->shard, commit->transaction.producer_id);

    commit->offset = offset;
    if (first != NULL) {
        list_push_back(&first->later, &commit->node);
        return first;
    }

    list_push_back(&commit->shard->unmarked, &commit->node);
    list_push_back(slot_of(commit->shard, commit->transaction.producer_id), &commit->in_slot);
    return commit;
}

/* Apply or discard a commit, and free it. @return the next one of its producer, or NULL */
static struct group_txn_commit *finish(struct group_txn_commit *commit, bool applies,
                                       int64_t now_ms)
{
    struct group_txn_commit *next =
        LIST_OBJECT(list_pop_front(&commit->later), struct group_txn_commit, node);
    if (next != NULL) {
        next->marker_offset_min = commit->marker_offset_min;
        list_move_all(&next->later, &commit->later);
        list_insert_after(&commit->node, &next->node);
        list_insert_after(&commit->in_slot, &next->in_slot);
    }

    group_apply_call(commit->shard, commit->copy, applies ? commit->offset : -1, now_ms);
    commit_free(commit);
    return next;
}

/* Finish those commits of a producer whose transactions have ended.
 * @param log  as with broker_transaction_outcome */
static void settle(struct group_txn_commit *first, struct broker_log *log)
{
    struct group_shard *shard = first == NULL ? NULL : first->shard;
    enum sti_outcome outcome;

    while (first != NULL && broker_has_transactions(shard->broker)) {
        int rc = broker_transaction_outcome(shard->base.part, log, first->transaction.producer_id,
                                            first->offset, &first->marker_offset_min, &outcome);
        if (rc != STI_OK || outcome == STI_OUTCOME_NONE) {
            break;
        }

        /* In a later leader epoch, the log may have another batch at that offset. */
        if (broker_partition_snapshot(shard->base.part).leader_epoch != shard->base.leader_epoch) {
            break;
        }

        first = finish(first, outcome == STI_OUTCOME_COMMIT, broker_clock_stamp(shard->broker));
    }
}

/* ---- writing ------------------------------------------------------------------------------- */

int group_txn_commit_offsets(struct group_shard *shard, struct consumer_group *group,
                             struct sti_group_call *call, size_t len, struct pool_account *payer,
                             struct sti_err *err)
{
    size_t cost = cost_of(call->row_count, len) + WRITER_BYTES;
    int rc = group_check_room(NULL, payer, cost, err);
    if (rc != STI_OK) {
        return rc;
    }

    /* The offsets wait for the marker of the transaction, and so outlive the client's call. */
    struct group_txn_commit *commit = commit_new(shard, group, group_call_copy(call));
    if (commit == NULL) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }

    group_charge_set(&commit->charge, payer, cost);
    commit->transaction = *call->transaction;
    commit->client = call;
    commit->copy->request = call->request;
    commit->copy->done = on_refused;
    group_call_state(commit->copy)->shard = &shard->base; /* a client waits for this commit */
    group_commit_offsets(shard, commit->copy, len);
    return STI_OK;
}

void group_txn_dequeue(struct group_shard *shard, struct sti_group_call *copy)
{
    struct group_txn_commit *commit = copy->user;
    list_push_back(&shard->unwritten, &commit->node);
}

static void respond(struct group_txn_commit *commit)
{
    struct sti_group_call *call = commit->client;
    struct sti_err err = commit->writer.err;
    int rc = commit->writer.status;
    int32_t leader = -1;

    call->transaction_refused = rc == STI_E_FENCED || rc == STI_E_UNKNOWN_PRODUCER ||
                                rc == STI_E_NO_TRANSACTION || rc == STI_E_INVALID_ARGUMENT ||
                                rc == STI_E_CONCURRENT_TRANSACTIONS ||
                                rc == STI_E_RESOURCE_EXHAUSTED;

    if (rc == STI_E_THROTTLED) {
        call->retry_after_ms = GROUP_RETRY_US / 1000;
    } else if (rc != STI_OK && !call->transaction_refused) {
        rc = group_write_error(commit->shard, &commit->writer, &leader, &err);
    }

    commit->client = NULL;
    commit->transaction.id = NULL;
    commit->copy->request = NULL;
    group_call_end(call, rc, leader, &err);
}

/* A batch in the log shares the outcome of its transaction, even if its client got an error.
 * @return the first commit of its producer that awaits a marker, if this one now does; else NULL */
static struct group_txn_commit *write_ended(struct group_txn_commit *commit)
{
    list_remove(&commit->node);
    state_topic_writer_fini(&commit->writer);
    group_charge_set(&commit->charge, commit->charge.account, commit->charge.bytes - WRITER_BYTES);
    respond(commit);

    if (commit->generation != commit->shard->base.generation) {
        commit_free(commit);
    } else if (state_topic_is_appended(&commit->writer)) {
        return await_marker(commit, commit->writer.batch.entry.base_offset);
    } else {
        (void)finish(commit, false, 0);
    }
    return NULL;
}

static void on_written(struct state_topic_writer *writer)
{
    settle(write_ended(STI_CONTAINER_OF(writer, struct group_txn_commit, writer)), NULL);
}

static int fill_batch(struct group_txn_commit *commit, int64_t now_ms, struct sti_err *err)
{
    const struct sti_group_call *copy = commit->copy;
    const struct consumer_group *group = group_find(&commit->shard->groups, copy->group);

    coordinator_writer_init(&commit->shard->base, &commit->writer, on_written);

    int rc = STI_OK;
    for (uint32_t i = 0; rc == STI_OK && i < copy->row_count; i++) {
        const struct sti_group_row *entry = copy->rows[i];
        /* The tombstones of a deleted topic may already be in the log. */
        if (group_find_partition(group, entry->topic, entry->topic_id, entry->partition) != NULL) {
            rc = group_write_offset(commit->writer.builder, copy->group, group, entry,
                                    &commit->charge, now_ms, err);
        }
    }

    return rc;
}

void group_txn_write(struct coordinator_shard *base)
{
    struct group_shard *shard = group_shard_of(base);
    for (struct list_node *node; (node = list_pop_front(&shard->unwritten)) != NULL;) {
        struct group_txn_commit *commit = STI_CONTAINER_OF(node, struct group_txn_commit, node);
        list_push_back(&shard->writing, node);

        commit->writer.status =
            fill_batch(commit, broker_clock_stamp(shard->broker), &commit->writer.err);
        if (commit->writer.status != STI_OK ||
            state_topic_write(&commit->writer, base->part, &commit->transaction,
                              commit->client->request)) {
            settle(write_ended(commit), NULL);
        }
    }
}

/* This can run while a batch is filled. So it settles nothing: that could queue a group again which
 * the batch already has. The marker of an unacknowledged write is still to come anyway. */
static void cancel(struct group_txn_commit *commit)
{
    if (state_topic_cancel(&commit->writer)) {
        (void)write_ended(commit);
    }
}

uint32_t group_txn_cancel(struct consumer_group *group)
{
    uint32_t count = 0;
    LIST_FOR_EACH_SAFE (commit, &group->txn_commits, struct group_txn_commit, in_group) {
        cancel(commit); /* has no effect before and after the write */
        count++;
    }
    return count;
}

/* ---- loading ------------------------------------------------------------------------------- */

/* Find or add the transactional commit of a batch. @return NULL if memory has run out */
static struct group_txn_commit *replayed_commit_get(struct group_shard *shard,
                                                    const struct sti_batch_header *header,
                                                    const struct group_txn_offset *from)
{
    struct group_txn_commit *commit = first_of(shard, header->producer_id);
    if (commit != NULL && !list_is_empty(&commit->later)) {
        commit = LIST_OBJECT(list_last(&commit->later), struct group_txn_commit, node);
    }

    /* The replay calls this for each record. Those of one batch share a commit. */
    if (commit != NULL && commit->offset == header->base_offset) {
        return commit;
    }

    size_t len = (size_t)header->total_len;
    commit = commit_new(shard, from->group,
                        group_internal_call(from->group->name, "", broker_any_topic_id,
                                            header->record_count, len, NULL));
    if (commit != NULL) {
        struct pool_account *payer = pool_open(shard->groups.pool, from->owner);
        group_charge_set(&commit->charge, payer, cost_of(commit->copy->row_count, len));
        pool_close(payer);
        commit->transaction.producer_id = header->producer_id;
        commit->marker_offset_min =
            shard->base.replay.end; /* if its marker is earlier, the replay finishes it */
        commit->text_end = commit->text + len;

        /* There is room for the whole batch. The replay adds the entries one by one. */
        commit->copy->row_count = 0;
        (void)await_marker(commit, header->base_offset);
    }

    return commit;
}

static int replay_offset(struct group_shard *shard, const struct sti_batch_header *header,
                         const struct sti_record *record, struct sti_err *err)
{
    struct group_txn_offset from;
    int rc = group_read_txn_offset(&shard->groups, record, &from, err);
    if (rc != STI_OK || from.group == NULL) {
        return rc;
    }

    struct group_txn_commit *commit = replayed_commit_get(shard, header, &from);
    if (commit == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    struct sti_group_call *copy = commit->copy;
    if (strcmp(copy->group, from.group->name) != 0 ||
        group_offset_text_len(&from.entry) > (size_t)(commit->text_end - commit->text)) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "a transactional batch is compressed, or has several groups");
    }

    group_offset_copy(copy->rows[copy->row_count++], &from.entry, &commit->text);
    group_hold_offset(from.group, &from.entry, true);
    return STI_OK;
}

int group_replay(struct group_shard *shard, const struct sti_batch_header *header,
                 const struct sti_record *record, struct sti_err *err)
{
    if ((header->attributes & STI_BATCH_CONTROL) != 0) {
        for (struct group_txn_commit *first = first_of(shard, header->producer_id);
             first != NULL;) {
            first = finish(first, header->base_sequence != 0, header->max_timestamp);
        }
        return STI_OK;
    }

    return (header->attributes & STI_BATCH_TRANSACTIONAL) != 0
               ? replay_offset(shard, header, record, err)
               : group_read_record(&shard->groups, record, err);
}

/* ---- calls that wait ----------------------------------------------------------------------- */

struct confirmation {
    struct sti_group_call *call;
    void (*resume)(struct group_shard *shard, struct sti_group_call *call);
};

static void confirmed(struct sti_group_call *write)
{
    struct confirmation waiting;
    struct sti_err err;

    memcpy(&waiting, write->user, sizeof waiting);
    if (write->status == STI_OK) {
        waiting.resume(group_shard_of(group_call_state(waiting.call)->shard), waiting.call);
    } else {
        int rc = write->status == STI_E_COORDINATOR_MOVED ? write->status : STI_E_UNAVAILABLE;
        (void)sti_err_set(&err, rc, "the offsets may be outdated: %.200s", write->err.msg);
        group_call_end(waiting.call, rc, write->leader_hint, &err);
    }
    free(write);
}

bool group_confirm_leadership(struct group_shard *shard, struct sti_group_call *call,
                              void (*resume)(struct group_shard *shard,
                                             struct sti_group_call *call))
{
    const struct confirmation waiting = {call, resume};

    if (call->operation != STI_GROUP_OFFSETS || shard->base.state != COORDINATOR_SERVING ||
        (call->flags & (STI_GROUP_REQUIRE_STABLE | STI_GROUP_AWAIT_STABLE)) == 0) {
        return false;
    }

    const struct consumer_group *group = group_find(&shard->groups, call->group);
    if (group == NULL || !group->uses_transactions || group->kind == GROUP_QUEUE ||
        broker_partition_snapshot(shard->base.part).replica_count == 1) {
        return false;
    }

    /* No topic has an empty name, so this tombstone deletes nothing. */
    struct sti_group_call *write = xcheck(
        group_internal_call(group->name, "", broker_any_topic_id, 1, sizeof waiting, confirmed));
    memcpy(write->user, &waiting, sizeof waiting);
    group_call_state(write)->shard = &shard->base; /* a client waits for it */
    broker_write_quota_charge(shard->broker, call->request, group_offset_len(group->name, ""));
    group_commit(shard, write);
    return true;
}

/* A call that waits for the commits that have arrived before it. Later ones could starve it.
 * With `refreshes`, it waits for a refresh of its group instead, which each tick checks. */
struct waiter {
    struct list_node node;     /* in shard->waiters */
    struct list_node in_group; /* in group->waiters or shard->woken */
    struct sti_group_call *call;
    group_resume_fn *resume;
    uint64_t serial, due_us;
    uint32_t entry; /* each entry before this one was stable at some time */
    struct group_charge charge;
    struct sti_task task; /* resumes the call in a turn of its client */
    uint32_t generation;  /* of the shard, at the end of the wait */
    bool stable, refreshes;
};

struct broker_open_transaction group_txn_oldest(const struct consumer_group *group, uint64_t now_us)
{
    const struct group_txn_commit *commit =
        LIST_OBJECT(list_first(&group->txn_commits), struct group_txn_commit, in_group);
    struct broker_open_transaction oldest = {.age_ms = 0};

    if (commit != NULL) {
        oldest.producer_id = commit->transaction.producer_id;
        oldest.age_ms = (int64_t)(now_us - commit->created_us) / 1000;
    }
    return oldest;
}

static bool is_pending(const struct consumer_group *group, const struct sti_group_row *entry)
{
    const struct group_topic *topic = group_find_topic(group, entry->topic);
    return entry->status == STI_OK && topic != NULL && entry->partition >= 0 &&
           entry->partition < topic->count && topic->partitions[entry->partition].txn_pending > 0;
}

/* @param group  of the call; may be NULL */
static bool must_wait(const struct consumer_group *group, struct waiter *w)
{
    const struct sti_group_call *call = w->call;
    if (w->refreshes) {
        return group != NULL && group->stale && group->refresh_serial <= w->serial;
    }

    const struct group_txn_commit *oldest =
        group == NULL
            ? NULL
            : LIST_OBJECT(list_first(&group->txn_commits), struct group_txn_commit, in_group);
    if (oldest == NULL || oldest->serial > w->serial) {
        return false;
    }
    if (call->operation != STI_GROUP_OFFSETS) { /* with members, it is refused at once */
        return group->member_count == 0 || call->operation == STI_GROUP_DELETE_OFFSETS;
    }

    while (call->rows != NULL && w->entry < call->row_count &&
           !is_pending(group, call->rows[w->entry])) {
        w->entry++;
    }
    return call->rows == NULL || w->entry < call->row_count;
}

static void waiter_delay(struct group_shard *shard, struct consumer_group *group, struct waiter *w)
{
    if (w->refreshes) {
        coordinator_schedule(&shard->base, sti_now_us(shard->broker->host) + GROUP_RETRY_US);
    } else {
        list_push_back(&group->waiters, &w->in_group);
    }
    coordinator_schedule(&shard->base, w->due_us);
}

static void wait_begin(struct group_shard *shard, struct waiter wanted)
{
    struct sti_group_call *call = wanted.call;
    struct consumer_group *group = group_find(&shard->groups, call->group);
    struct sti_err err;

    if (!must_wait(group, &wanted)) {
        wanted.resume(shard, call, true);
        return;
    }

    if (group_admit_query(shard->broker, call->request, WAITER_BYTES, &wanted.charge,
                          &call->retry_after_ms, &err) != STI_OK) {
        group_call_end(call, err.code, -1, &err);
        return;
    }

    struct waiter *w = xmalloc(sizeof *w);
    *w = wanted;
    w->due_us = group_response_due(call->request, sti_now_us(shard->broker->host), WAIT_US);
    list_push_back(&shard->waiters, &w->node);
    waiter_delay(shard, group, w);
}

void group_await_stable(struct group_shard *shard, struct sti_group_call *call,
                        group_resume_fn *resume)
{
    wait_begin(shard, (struct waiter){.call = call, .resume = resume, .serial = shard->txn_serial});
}

void group_await_refresh(struct group_shard *shard, struct sti_group_call *call,
                         group_resume_fn *resume)
{
    wait_begin(shard, (struct waiter){.call = call,
                                      .resume = resume,
                                      .serial = shard->refresh_serial,
                                      .refreshes = true});
}

static void waiter_run(struct sti_task *task)
{
    struct waiter *w = STI_CONTAINER_OF(task, struct waiter, task);
    struct group_shard *shard = group_shard_of(group_call_state(w->call)->shard);

    state_topic_measure(&shard->base.calls, w->call->request);
    group_charge_end(&w->charge);
    w->resume(shard, w->call, w->stable && w->generation == shard->base.generation);
    free(w);
}

/* End the wait of a call, or let it wait until the next check. */
static void waiter_check(struct group_shard *shard, struct waiter *w, uint64_t now)
{
    struct consumer_group *group = group_find(&shard->groups, w->call->group);
    bool stable = !must_wait(group, w);

    list_remove(&w->in_group);
    if (!stable && now < w->due_us &&
        broker_request_check_alive(shard->broker, w->call->request) == STI_OK) {
        waiter_delay(shard, group, w);
        return;
    }

    list_remove(&w->node);
    w->task.run = waiter_run;
    w->generation = shard->base.generation;

    /* An unload discards the transactional commits, and the next load can end before the task
     * runs. */
    w->stable = stable && shard->base.state == COORDINATOR_SERVING;
    coordinator_enqueue(&shard->base, w->call->request, &w->task);
}

/* @param all  false: only those in shard->woken */
static void resume_waiters(struct group_shard *shard, bool all, uint64_t now)
{
    if (all) {
        LIST_FOR_EACH_SAFE (w, &shard->waiters, struct waiter, node) {
            waiter_check(shard, w, now);
        }
    }

    for (struct list_node *node; (node = list_pop_front(&shard->woken)) != NULL;) {
        waiter_check(shard, STI_CONTAINER_OF(node, struct waiter, in_group), now);
    }
}

int group_check_stable(const struct consumer_group *group, struct sti_err *err)
{
    return group == NULL || list_is_empty(&group->txn_commits)
               ? STI_OK
               : sti_err_set(err, STI_E_UNSTABLE_OFFSET,
                             "an open transaction has committed offsets of group %.80s: wait for "
                             "its end, or abort it",
                             group->name);
}

/* ---- time and roles ------------------------------------------------------------------------ */

void group_evict_transactions(struct group_shard *shard, uint64_t now)
{
    int64_t max = shard->broker->partitions->conf->coordinator_log_bytes_max;
    if (max > 0 && now >= shard->evict_us) {
        broker_transactions_evict(shard->base.part, shard->evict_end, (uint64_t)max);
        shard->evict_end = broker_partition_snapshot(shard->base.part).high_watermark;
        shard->evict_us = now + BROKER_EVICT_US;
    }
}

void group_txn_settle(struct group_shard *shard, bool all)
{
    STI_ASSERT_ON_STRAND(&shard->base.strand);
    uint64_t now = sti_now_us(shard->broker->host);

    LIST_FOR_EACH_SAFE (commit, &shard->writing, struct group_txn_commit, node) {
        if (now < commit->writer.batch.started_us + WAIT_US) {
            break;
        }
        cancel(commit);
    }

    /* Take the producers that broker_groups_on_marker has noted from other threads. */
    pthread_mutex_lock(&shard->broker->groups->coordinator.mu);
    const struct group_ended ended = shard->ended;
    shard->ended.all = false;
    shard->ended.count = 0;
    pthread_mutex_unlock(&shard->broker->groups->coordinator.mu);

    struct broker_log *log =
        list_is_empty(&shard->unmarked) ? NULL : broker_log_get(shard->base.part);

    if (all || ended.all) {
        LIST_FOR_EACH_SAFE (first, &shard->unmarked, struct group_txn_commit, node) {
            settle(first, log);
        }
    }

    for (uint32_t i = 0; i < ended.count; i++) {
        settle(first_of(shard, ended.producer_ids[i]), log);
    }

    if (log != NULL) {
        broker_log_put(log);
    }
    resume_waiters(shard, all, now);
}

void group_txn_clear(struct group_shard *shard)
{
    LIST_FOR_EACH_SAFE (commit, &shard->writing, struct group_txn_commit, node) {
        cancel(commit);
    }

    for (struct list_node *node; (node = list_first(&shard->unmarked)) != NULL;) {
        (void)finish(STI_CONTAINER_OF(node, struct group_txn_commit, node), false, 0);
    }
    resume_waiters(shard, true, GROUP_NEVER);
}

/* ---- delayed commits ----------------------------------------------------------------------- */

struct group_caller {
    int64_t producer_id;
    uint64_t used_us;
    struct broker_caller connection;
};

static bool is_idle(const struct group_caller *caller, uint64_t now)
{
    return now > caller->used_us + CALLER_IDLE_S * UINT64_C(1000000);
}

/* Find or add the entry of a producer, and make it the last one. A producer whose entry was
 * replaced only has to repeat one call.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
static int caller_touch(struct consumer_group *group, int64_t producer_id, uint64_t now,
                        struct pool_account *payer, struct sti_err *err)
{
    uint32_t count = group->caller_count;
    uint32_t at = 0;
    while (at < count && group->callers[at].producer_id != producer_id) {
        at++;
    }

    struct group_caller caller = at < count ? group->callers[at] : (struct group_caller){0};
    if (at == count && count > 0 && (count == CALLERS_MAX || is_idle(group->callers, now))) {
        /* Replace the entry that was used least recently. */
        at = 0;
    } else if (at == count) {
        count++;
        size_t bytes = count * sizeof caller;
        int rc = group_check_room(&group->callers_charge, payer, bytes, err);
        if (rc != STI_OK) {
            return rc;
        }

        group_charge_set(&group->callers_charge, payer, bytes);
        group->callers = xrealloc(group->callers, bytes);
        group->caller_count = count;
    }

    caller.producer_id = producer_id;
    caller.used_us = now;
    memmove(&group->callers[at], &group->callers[at + 1], (count - 1 - at) * sizeof caller);
    group->callers[count - 1] = caller;
    return STI_OK;
}

int group_admit_caller(struct group_shard *shard, struct consumer_group *group,
                       const struct sti_group_call *call, struct pool_account *payer,
                       int32_t *leader, struct sti_err *err)
{
    const struct sti_host *host = shard->broker->host;
    uint64_t now = sti_now_us(host);

    /* A new group must not expire before the retry. */
    group->active_ms = broker_clock_stamp(shard->broker);

    int rc = caller_touch(group, call->transaction->producer_id, now, payer, err);
    if (rc != STI_OK || broker_caller_admit(&group->callers[group->caller_count - 1].connection,
                                            call->request, now)) {
        return rc;
    }

    *leader = host->node->node_id;
    return sti_err_set(err, STI_E_UNAVAILABLE,
                       "the call came on another connection, and may be a delayed one; try again");
}

void group_expire_callers(struct consumer_group *group, uint64_t now_us)
{
    if (group->caller_count > 0 && is_idle(&group->callers[group->caller_count - 1], now_us)) {
        group_forget_callers(group);
    }
}
