/* shard.c -- loads and unloads a shard, runs its requests, stores their changes, and keeps time. */
#include "broker/transactions/shard.h"

#include <stdlib.h>

#include "broker/groups/shard.h"

#define COUNTER_MASK ((UINT64_C(1) << TXN_COUNTER_BITS) - 1)

/* ---- answers --------------------------------------------------------------------------------- */

/* Check that this node is the coordinator, and with `writes` that it can store changes.
 * @param leader  out: the node to ask, or -1
 * @return STI_OK, STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
static int check_serving(struct txn_shard *shard, bool writes, int32_t *leader, struct sti_err *err)
{
    struct brk_partition_snapshot snapshot;
    int32_t epoch;
    *leader = -1;
    if (shard->draining) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "the node is stopping");
    }
    if (shard->state == TXN_LOADING) {
        *leader = shard->broker->host->node->node_id;
        return sti_err_set(err, STI_E_UNAVAILABLE, "the transactions are being loaded; try again");
    }
    int rc = shard->state == TXN_UNLOADED
                 ? STI_E_NOT_LEADER
                 : brk_partition_check_serving(shard->part, shard->leader_epoch, &snapshot, err);
    if (rc == STI_OK && writes && (int64_t)snapshot.isr_count_min < snapshot.min_insync) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           CAT_TRANSACTIONS_TOPIC
                           "-%d: %u replicas are in sync, min.insync.replicas is %d",
                           shard->index, snapshot.isr_count_min, snapshot.min_insync);
    }
    if (rc == STI_OK || rc == STI_E_UNAVAILABLE) {
        return rc;
    }
    (void)brk_not_leader_error(shard->broker, CAT_TRANSACTIONS_TOPIC, shard->index, leader, &epoch,
                               err);
    return *leader < 0 ? sti_err_set(err, STI_E_UNAVAILABLE,
                                     "the coordinator of the transaction is not known")
                       : sti_err_set(err, STI_E_COORDINATOR_MOVED,
                                     "node %d coordinates the transaction", *leader);
}

static void answer(struct txn_request *request)
{
    list_remove(&request->node);
    list_remove(&request->by_id);
    request->done(request);
}

/* Fail the requests of a list that have waited for `wait_us`. @return the next such deadline */
static uint64_t fail_old(struct txn_shard *shard, struct list *requests, uint64_t wait_us,
                         const struct sti_err *err)
{
    uint64_t due = BRK_NEVER;
    LIST_FOR_EACH_SAFE (request, requests, struct txn_request, node) {
        if (request->arrived_us + wait_us <= sti_now_us(shard->broker->host)) {
            request->err = *err;
            answer(request);
        } else {
            due = MIN(due, request->arrived_us + wait_us);
        }
    }
    return due;
}

/* Answer a request when the state that it has seen is stored. With several replicas, every answer
 * follows a write that began after its request. That proves that this node was still the leader. */
static void answer_when_stored(struct txn_shard *shard, struct txn_request *request,
                               struct txn *txn)
{
    bool replicated = brk_partition_snapshot(shard->part).replica_count > 1;
    if (txn != NULL && txn->dirty) {
        list_push_back(&shard->waiting, &request->node);
        list_push_back(&txn->answers, &request->by_id);
    } else if (replicated || (txn == NULL && !list_is_empty(&shard->dropped))) {
        list_push_back(&shard->unsent, &request->node);
    } else if (txn != NULL ? list_is_linked(&txn->unstored) : shard->writer.busy) {
        list_push_back(&shard->sent, &request->node);
    } else {
        answer(request);
    }
}

/* Check that the client of a request may write. @return STI_OK, STI_E_THROTTLED */
static int check_quota(struct txn_shard *shard, struct txn_request *request)
{
    if (txn_is_exempt(shard, request)) {
        return STI_OK;
    }
    const struct sti_request *client = txn_client(request);
    uint32_t unused, *retry_ms = request->call != NULL ? &request->call->retry_after_ms : &unused;
    int rc = brk_backlog_admit(&shard->backlog, client, retry_ms, &request->err);
    return rc != STI_OK ? rc : grp_overdraft_check(shard->broker, client, retry_ms, &request->err);
}

/* Charge the client for the record that its request has queued, and in advance for its markers.
 * Requests that share a record pay for it once. */
static void charge_quota(struct txn_shard *shard, struct txn_request *request,
                         const struct txn *queued)
{
    if (request->call != NULL || request->question->kind == BRK_ASK_JOIN) {
        grp_quota_charge(shard->broker, txn_client(request),
                         txn_record_len(queued) + request->marker_bytes);
    }
}

static bool only_reads(const struct sti_transaction_call *call)
{
    return call->operation == STI_TRANSACTION_LIST || call->operation == STI_TRANSACTION_DESCRIBE;
}

static void run(struct txn_shard *shard, struct txn_request *request)
{
    bool reads = request->call != NULL && only_reads(request->call);
    struct txn *txn;
    sti_err_clear(&request->err);
    if (check_serving(shard, !reads, &request->leader, &request->err) != STI_OK ||
        (!reads && check_quota(shard, request) != STI_OK)) {
        answer(request);
        return;
    }
    uint64_t changes = shard->changes;
    int rc = txn_apply(shard, request, &txn);
    STI_ASSERT(rc == TXN_BLOCKED || rc == request->err.code);
    txn_schedule(shard, request->arrived_us + TXN_BLOCKED_US);
    if (!reads) {
        charge_quota(shard, request, shard->changes != changes ? txn : NULL);
    }
    if (reads || rc == STI_E_UNAVAILABLE) { /* these answers confirm nothing */
        answer(request);
    } else if (rc != TXN_BLOCKED) {
        answer_when_stored(shard, request, txn);
    }
}

void txn_resume(struct txn_shard *shard, struct list *blocked)
{
    struct list requests = {0};
    list_move_all(&requests, blocked);
    for (struct list_node *node; (node = list_pop_front(&requests)) != NULL;) {
        run(shard, STI_CONTAINER_OF(node, struct txn_request, node));
    }
}

/* ---- roles ----------------------------------------------------------------------------------- */

/* Drop the state. Waiting requests get a retriable error, because their changes may be stored. */
static void unload(struct txn_shard *shard)
{
    struct list requests = {0};
    struct sti_err err;
    int32_t leader;
    shard->state = TXN_UNLOADED;
    shard->generation++;
    brk_journal_load_cancel(&shard->load);
    (void)check_serving(shard, false, &leader, &err);
    err.traits |= STI_TRAIT_INDEFINITE;
    LIST_FOR_EACH (txn, &shard->active, struct txn, node) {
        list_move_all(&requests, &txn->blocked);
    }
    list_move_all(&requests, &shard->needy);
    list_move_all(&requests, &shard->sent);
    list_move_all(&requests, &shard->unsent);
    list_move_all(&requests, &shard->waiting);
    LIST_FOR_EACH_SAFE (request, &requests, struct txn_request, node) {
        request->leader = leader;
        request->err = err;
        answer(request);
    }
    txn_clear(shard);
    atomic_store(&shard->oldest_ms, 0);
    brk_partition_unref(shard->part);
    shard->part = NULL;
}

static void reload_later(struct txn_shard *shard, const char *event, const struct sti_err *err)
{
    sti_log(shard->broker->host, STI_LOG_WARN, event, err->msg,
            STI_F_INT("partition", shard->index));
    unload(shard);
    shard->load_us = sti_now_us(shard->broker->host) + TXN_RETRY_US;
    txn_schedule(shard, shard->load_us);
}

static int replay(struct coordinator_replay *load, const struct sti_batch_header *header,
                  const struct sti_record *record, struct sti_err *err)
{
    (void)header;
    return txn_replay(STI_CONTAINER_OF(load, struct txn_shard, load), record, err);
}

static void loaded(struct coordinator_replay *load, int status, const struct sti_err *err)
{
    struct txn_shard *shard = STI_CONTAINER_OF(load, struct txn_shard, load);
    if (status == STI_OK) {
        shard->state = TXN_SERVING;
        shard->loss_epoch = brk_partition_snapshot(shard->part).loss_epoch;
        /* An id must not get a number again in this epoch. Records are not stored in the order of
         * their numbers, so a number can be above the count of records. */
        shard->counter = (uint64_t)load->end;
        HASH_FOR_EACH (txn, &shard->ids, struct txn, by_id) {
            shard->counter = MAX(shard->counter, txn->number & COUNTER_MASK);
            txn_adopt(shard, txn);
        }
        txn_schedule(shard, sti_now_us(shard->broker->host));
    } else if (status != STI_E_CANCELLED) {
        reload_later(shard, "transactions_not_loaded", err);
    }
    txn_task_end(shard);
}

/* Unload the shard if leadership was lost or its epoch has changed. Load it if this node leads. */
static void check_role(struct txn_shard *shard)
{
    uint64_t now = sti_now_us(shard->broker->host);
    int32_t epoch = -1;
    struct brk_partition *part =
        shard->draining
            ? NULL
            : brk_journal_led(&shard->broker->transactions->topic, shard->index, &epoch);
    if (shard->state != TXN_UNLOADED && (part != shard->part || epoch != shard->leader_epoch)) {
        unload(shard);
    }
    if (part != NULL && shard->state == TXN_UNLOADED) {
        shard->state = TXN_LOADING;
        shard->part = part;
        shard->leader_epoch = epoch;
    } else if (part != NULL) {
        brk_partition_unref(part);
    }
    if (shard->state == TXN_LOADING && !shard->load.active &&
        (now < shard->load_us || shard->writer.busy ||
         !brk_journal_load_start(&shard->load, shard->part))) {
        txn_schedule(shard, now + BRK_JOURNAL_WAIT_US);
    }
}

/* ---- writing --------------------------------------------------------------------------------- */

/* Add the record of a dirty id to the batch, and move the id to a list. */
static void add_record(struct txn_shard *shard, struct txn *txn, struct list *to)
{
    struct brk_journal_writer *writer = &shard->writer;
    writer->status =
        txn_record_write(writer->builder, txn, sti_now_ms(shard->broker->host), &writer->err);
    txn->dirty = false;
    list_push_back(to, &txn->unstored);
    for (struct list_node *node; (node = list_pop_front(&txn->answers)) != NULL;) {
        struct txn_request *request = STI_CONTAINER_OF(node, struct txn_request, by_id);
        list_remove(&request->node);
        list_push_back(&shard->sent, &request->node);
    }
}

static bool has_room(const struct txn_shard *shard)
{
    return shard->writer.status == STI_OK && brk_journal_has_room(&shard->writer);
}

/* Move changes into the batch, with the answers that wait for no others. Tombstones go first,
 * because their ids may be in use again. @return false if there is nothing to write now */
static bool fill_batch(struct txn_shard *shard)
{
    struct brk_journal_writer *writer = &shard->writer;
    struct list gone = {0};
    struct list_node *node;
    brk_backlog_watch(&shard->backlog, shard->part);
    bool changes = brk_backlog_begin(&shard->backlog);
    sti_batch_builder_reset(writer->builder);
    writer->status = STI_OK;
    while (has_room(shard) && (node = list_pop_front(&shard->dropped)) != NULL) {
        add_record(shard, STI_CONTAINER_OF(node, struct txn, unstored), &gone);
    }
    while (changes && has_room(shard) && (node = brk_backlog_next(&shard->backlog)) != NULL) {
        struct txn *txn = STI_CONTAINER_OF(node, struct txn, unstored);
        add_record(shard, txn, &shard->writing);
        brk_backlog_charge(&shard->backlog, txn_record_len(txn));
    }
    if (list_is_empty(&shard->dropped)) { /* an answer may be about the absence of an id */
        list_move_all(&shard->sent, &shard->unsent);
    }
    LIST_FOR_EACH_SAFE (txn, &gone, struct txn, unstored) {
        txn_free(txn);
    }
    if (writer->status != STI_OK || sti_batch_builder_count(writer->builder) > 0) {
        return true;
    }
    if (list_is_empty(&shard->sent)) {
        return false;
    }
    writer->status =
        txn_record_write(writer->builder, NULL, sti_now_ms(shard->broker->host), &writer->err);
    return true;
}

static void write_done(struct txn_shard *shard)
{
    if (shard->write_generation != shard->generation) {
        return;
    }
    if (shard->writer.status != STI_OK) {
        reload_later(shard, "transaction_write_failed", &shard->writer.err);
        return;
    }
    LIST_FOR_EACH_SAFE (request, &shard->sent, struct txn_request, node) {
        answer(request);
    }
    for (struct list_node *node; (node = list_pop_front(&shard->writing)) != NULL;) {
        struct txn *txn = STI_CONTAINER_OF(node, struct txn, unstored);
        txn_send_markers(shard, txn);
    }
}

static void written(struct brk_journal_writer *writer)
{
    struct txn_shard *shard = STI_CONTAINER_OF(writer, struct txn_shard, writer);
    write_done(shard);
    txn_task_end(shard);
}

void txn_task_end(struct txn_shard *shard)
{
    STI_ASSERT_ON_STRAND(&shard->strand);
    struct broker *broker = shard->broker;
    while (shard->state == TXN_SERVING && !shard->writer.busy && fill_batch(shard)) {
        shard->write_generation = shard->generation;
        if (shard->writer.status != STI_OK ||
            brk_journal_write(&shard->writer, shard->part, NULL, NULL)) {
            write_done(shard);
        }
    }
    if (shard->ending && !shard->writer.busy && shard->load.part == NULL &&
        shard->deliveries == 0 && shard->timer_us == BRK_NEVER &&
        !atomic_load(&shard->requests.busy)) {
        broker->host->strand_fini(broker->host->ctx, &shard->strand);
        sti_work_end(broker->transactions->pending);
    }
}

/* ---- time ------------------------------------------------------------------------------------ */

/* Do what is due for an id that is not idle. @return its next deadline */
static uint64_t tick_id(struct txn_shard *shard, struct txn *txn, bool writes, uint64_t now)
{
    if (txn->due_us > now) {
        return txn->due_us;
    }
    if (txn_is_ending(txn)) {
        txn_send_markers(shard, txn);
    } else if (!writes) {
        return now + TXN_RETRY_US;
    } else if (txn->state == STI_TRANSACTION_OPEN) {
        txn_abort(shard, txn, "the transaction was open for longer than its timeout");
    } else {
        txn_changed(shard, txn);
    }
    return BRK_NEVER;
}

static void tick(struct txn_shard *shard)
{
    uint64_t now = sti_now_us(shard->broker->host), due = now + TXN_TICK_US, next;
    struct sti_err err, concurrent;
    struct list active = {0};
    int64_t oldest_ms = 0;
    uint32_t open_count = 0;
    int32_t leader;
    bool writes = check_serving(shard, true, &leader, &err) == STI_OK;
    sti_err_set(&concurrent, STI_E_CONCURRENT_TRANSACTIONS,
                "the previous transaction has not ended in all of its partitions yet; try again");
    list_move_all(&active, &shard->active); /* a change moves an id within the list */
    for (struct list_node *node; (node = list_pop_front(&active)) != NULL;) {
        struct txn *txn = STI_CONTAINER_OF(node, struct txn, node);
        list_push_back(&shard->active, node);
        if (txn->state != STI_TRANSACTION_IDLE &&
            (open_count++ == 0 || txn->started_ms < oldest_ms)) {
            oldest_ms = txn->started_ms;
        }
        next = fail_old(shard, &txn->blocked, TXN_BLOCKED_US, &concurrent);
        due = MIN(due, next);
        next = tick_id(shard, txn, writes, now);
        due = MIN(due, next);
    }
    /* Many transactions with different timeouts must not keep the strand busy with ticks. */
    shard->rest_us = sti_now_us(shard->broker->host) + brk_journal_tick_gap_us(open_count);
    atomic_store(&shard->oldest_ms, oldest_ms);
    atomic_store(&shard->open_count, open_count);
    sti_err_set(&err, STI_E_UNAVAILABLE,
                "the cluster has not given out a producer id yet; try again");
    (void)fail_old(shard, &shard->needy, TXN_BLOCKED_US, &err);
    sti_err_set(&err, STI_E_UNAVAILABLE,
                CAT_TRANSACTIONS_TOPIC "-%d has not stored the change yet; try again",
                shard->index);
    err.traits |= STI_TRAIT_INDEFINITE;
    (void)fail_old(shard, &shard->sent, TXN_ANSWER_US, &err);
    (void)fail_old(shard, &shard->unsent, TXN_ANSWER_US, &err);
    (void)fail_old(shard, &shard->waiting, TXN_ANSWER_US, &err);
    if (writes) {
        txn_expire(shard);
    }
    if (shard->ids.count > 0 || shard->writer.busy || !list_is_empty(&shard->needy)) {
        txn_schedule(shard, due);
    }
}

static void timer_run(struct sti_task *task)
{
    struct txn_shard *shard = STI_CONTAINER_OF(task, struct txn_shard, timer.task);
    shard->timer_us = BRK_NEVER;
    check_role(shard);
    if (shard->state == TXN_SERVING && sti_now_us(shard->broker->host) < shard->rest_us) {
        txn_schedule(shard, shard->rest_us);
    } else if (shard->state == TXN_SERVING) {
        tick(shard);
    }
    txn_task_end(shard);
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static void request_run(struct sti_task *task)
{
    struct txn_request *request = STI_CONTAINER_OF(task, struct txn_request, task);
    brk_journal_measure(&request->shard->requests, txn_client(request));
    run(request->shard, request);
}

static void requests_ran(struct brk_journal_queue *queue)
{
    txn_task_end(STI_CONTAINER_OF(queue, struct txn_shard, requests));
}

void txn_submit(struct txn_request *request, int32_t index)
{
    struct broker *broker = request->broker;
    request->index = index;
    request->arrived_us = sti_now_us(broker->host);
    request->leader = -1;
    request->task.run = request_run;
    pthread_mutex_lock(&broker->transactions->mu);
    struct txn_shard *shard = request->shard = txn_shard_get(broker, request->index);
    if (shard != NULL) {
        brk_journal_enqueue(&shard->requests, txn_client(request), &request->task);
    }
    pthread_mutex_unlock(&broker->transactions->mu);
    if (shard == NULL) {
        sti_err_set(&request->err, STI_E_UNAVAILABLE, "the node is stopping");
        answer(request);
    }
}

static void check_run(struct sti_task *task)
{
    struct txn_shard *shard = STI_CONTAINER_OF(task, struct txn_shard, check_task);
    struct brk_transactions *all = shard->broker->transactions;
    pthread_mutex_lock(&all->mu);
    shard->check_posted = false;
    shard->draining = all->draining;
    pthread_mutex_unlock(&all->mu);
    check_role(shard);
    while (!list_is_empty(&shard->needy) && txn_has_id(shard)) {
        run(shard, STI_CONTAINER_OF(list_pop_front(&shard->needy), struct txn_request, node));
    }
    txn_task_end(shard);
}

static void end_run(struct sti_task *task)
{
    struct txn_shard *shard = STI_CONTAINER_OF(task, struct txn_shard, end_task);
    const struct sti_host *host = shard->broker->host;
    shard->draining = shard->ending = true;
    check_role(shard);
    if (shard->timer_us != BRK_NEVER && host->timer_cancel(host->ctx, &shard->timer)) {
        shard->timer_us = BRK_NEVER;
    }
    txn_task_end(shard);
}

struct txn_shard *txn_shard_get(struct broker *broker, int32_t index)
{
    struct brk_transactions *all = broker->transactions;
    const struct sti_host *host = broker->host;
    STI_ASSERT_LOCKED(&all->mu);
    if (all->draining || index < 0 || index >= PRODUCER_ID_COORDINATORS) {
        return NULL;
    }
    if (all->shards[index] != NULL) {
        return all->shards[index];
    }
    struct txn_shard *shard = calloc(1, sizeof *shard);
    if (shard == NULL || !brk_journal_writer_init(&shard->writer, &shard->strand, written)) {
        free(shard);
        return NULL;
    }
    shard->broker = broker;
    shard->index = index;
    shard->backlog.broker = broker;
    shard->backlog.topic = CAT_TRANSACTIONS_TOPIC;
    shard->check_task.run = check_run;
    shard->end_task.run = end_run;
    shard->timer.task.run = timer_run;
    shard->timer.strand = &shard->strand;
    shard->timer_us = BRK_NEVER;
    shard->load =
        (struct coordinator_replay){.strand = &shard->strand, .replay = replay, .done = loaded};
    host->random(host->ctx, shard->secret, sizeof shard->secret);
    brk_journal_queue_init(&shard->requests, broker, &shard->strand, &all->mu, requests_ran);
    sti_work_begin(all->pending);
    all->shards[index] = shard;
    return shard;
}

void txn_shard_free(struct txn_shard *shard)
{
    if (shard != NULL) {
        txn_clear(shard);
        brk_journal_writer_fini(&shard->writer);
        free(shard);
    }
}
