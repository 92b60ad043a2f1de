/* shard.c -- loads and unloads a shard, runs its requests, stores their changes, and keeps time. */
#include "broker/transactions/shard.h"

#include <stdlib.h>

#include "broker/partition/waits.h"

#define COUNTER_MASK ((UINT64_C(1) << TXN_COUNTER_BITS) - 1)

/* ---- responses ------------------------------------------------------------------------------- */

/* Check that this node is the coordinator, and with `writes` that it can store changes.
 * @param leader  out: the node to ask, or -1
 * @return STI_OK, STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
static int check_serving(struct txn_shard *shard, bool writes, int32_t *leader, struct sti_err *err)
{
    int rc = coordinator_check_serving(&shard->base, leader, err);
    if (rc != STI_OK || !writes) {
        return rc;
    }

    struct broker_partition_snapshot snapshot = broker_partition_snapshot(shard->base.part);
    return (int64_t)snapshot.isr_count >= snapshot.min_insync
               ? STI_OK
               : sti_err_set(
                     err, STI_E_UNAVAILABLE,
                     CATALOG_TRANSACTIONS_TOPIC "-%d: %u %s in sync, min.insync.replicas is %d",
                     shard->base.index, snapshot.isr_count,
                     snapshot.isr_count == 1 ? "replica is" : "replicas are", snapshot.min_insync);
}

static void respond(struct txn_request *request)
{
    list_remove(&request->node);
    list_remove(&request->by_id);
    request->done(request);
}

/* Fail the requests of a list that have waited for `wait_us`. @return the next such deadline */
static uint64_t fail_old(struct txn_shard *shard, struct list *requests, uint64_t wait_us,
                         const struct sti_err *err)
{
    uint64_t due = BROKER_NEVER;
    LIST_FOR_EACH_SAFE (request, requests, struct txn_request, node) {
        if (request->arrived_us + wait_us <= sti_now_us(shard->broker->host)) {
            request->err = *err;
            request->err.traits |= request->applied ? STI_TRAIT_INDEFINITE : 0;
            respond(request);
        } else {
            due = MIN(due, request->arrived_us + wait_us);
        }
    }
    return due;
}

/* Respond to a request when the state that it has seen is stored. With several replicas, every
 * response follows a write that began after its request. That proves that this node was still the
 * leader. */
static void respond_when_stored(struct txn_shard *shard, struct txn_request *request,
                                struct txn *txn)
{
    bool replicated = broker_partition_snapshot(shard->base.part).replica_count > 1;

    if (txn != NULL && txn->dirty) {
        list_push_back(&shard->waiting, &request->node);
        list_push_back(&txn->awaiting_write, &request->by_id);
    } else if (replicated || (txn == NULL && !list_is_empty(&shard->dropped))) {
        list_push_back(&shard->unsent, &request->node);
    } else if (txn != NULL ? list_is_linked(&txn->unstored) : shard->base.writer.busy) {
        list_push_back(&shard->sent, &request->node);
    } else {
        respond(request);
    }
}

/* Check that the client of a request may write. @return STI_OK, STI_E_THROTTLED */
static int check_quota(struct txn_shard *shard, struct txn_request *request)
{
    if (txn_is_exempt(shard, request)) {
        return STI_OK;
    }

    const struct sti_request *client = txn_client(request);
    uint32_t unused;
    uint32_t *retry_ms = request->call != NULL ? &request->call->retry_after_ms : &unused;

    int rc = broker_backlog_admit(&shard->base.backlog, client, retry_ms, &request->err);
    if (rc != STI_OK) {
        return rc;
    }
    return broker_overdraft_check(shard->broker, client, retry_ms, &request->err);
}

/* Charge the client for the record that its request has queued, and in advance for its markers.
 * Requests that share a record pay for it once. */
static void charge_quota(struct txn_shard *shard, struct txn_request *request,
                         const struct txn *queued)
{
    if (request->call != NULL || request->verification->kind == BROKER_ASK_ADD) {
        broker_write_quota_charge(shard->broker, txn_client(request),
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
    int rc = check_serving(shard, !reads, &request->leader, &request->err);
    if (rc == STI_OK && !reads) {
        rc = check_quota(shard, request);
    }
    if (rc != STI_OK) {
        respond(request);
        return;
    }

    uint64_t changes = shard->changes;
    rc = txn_apply(shard, request, &txn);
    STI_ASSERT(rc == TXN_BLOCKED || rc == request->err.code);
    coordinator_schedule(&shard->base, request->arrived_us + TXN_BLOCKED_US);

    if (!reads) {
        charge_quota(shard, request, shard->changes != changes ? txn : NULL);
    }

    if (reads || rc == STI_E_UNAVAILABLE) { /* these responses confirm nothing */
        respond(request);
    } else if (rc != TXN_BLOCKED) {
        respond_when_stored(shard, request, txn);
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
static void unload(struct coordinator_shard *base, int32_t leader, const struct sti_err *err)
{
    struct txn_shard *shard = txn_shard_of(base);
    struct list requests = {0};
    LIST_FOR_EACH (txn, &shard->active, struct txn, node) {
        list_move_all(&requests, &txn->blocked);
    }

    list_move_all(&requests, &shard->awaiting_id);
    list_move_all(&requests, &shard->sent);
    list_move_all(&requests, &shard->unsent);
    list_move_all(&requests, &shard->waiting);

    LIST_FOR_EACH_SAFE (request, &requests, struct txn_request, node) {
        request->leader = leader;
        request->err = *err;
        request->err.traits |= STI_TRAIT_INDEFINITE;
        respond(request);
    }

    txn_clear(shard);
    atomic_store(&shard->oldest_ms, 0);
}

static void reload_later(struct txn_shard *shard, const char *event, const struct sti_err *err)
{
    sti_log(shard->broker->host, STI_LOG_WARN, event, err->msg,
            STI_F_INT("partition", shard->base.index));
    coordinator_reload(&shard->base, TXN_RETRY_US);
}

static int replay(struct coordinator_shard *base, const struct sti_batch_header *header,
                  const struct sti_record *record, struct sti_err *err)
{
    (void)header;
    return txn_replay(txn_shard_of(base), record, err);
}

static bool loaded(struct coordinator_shard *base, int status, const struct sti_err *err)
{
    struct txn_shard *shard = txn_shard_of(base);

    if (status != STI_OK) {
        reload_later(shard, "transactions_not_loaded", err);
        return false;
    }

    shard->loss_epoch = broker_partition_snapshot(base->part).loss_epoch;

    /* An id must not get a number again in this epoch. Records are not stored in the order of
     * their numbers, so a number can be above the count of records. */
    shard->counter = (uint64_t)base->replay.end;

    HASH_FOR_EACH (txn, &shard->ids, struct txn, by_id) {
        shard->counter = MAX(shard->counter, txn->number & COUNTER_MASK);
        txn_adopt(shard, txn);
    }

    coordinator_schedule(base, sti_now_us(shard->broker->host));
    return true;
}

/* ---- writing --------------------------------------------------------------------------------- */

/* Add the record of a dirty id to the batch, and move the id to a list. */
static void add_record(struct txn_shard *shard, struct txn *txn, struct list *to)
{
    struct state_topic_writer *writer = &shard->base.writer;

    writer->status =
        txn_record_write(writer->builder, txn, sti_now_ms(shard->broker->host), &writer->err);
    txn->dirty = false;
    list_push_back(to, &txn->unstored);

    for (struct list_node *node; (node = list_pop_front(&txn->awaiting_write)) != NULL;) {
        struct txn_request *request = STI_CONTAINER_OF(node, struct txn_request, by_id);
        list_remove(&request->node);
        list_push_back(&shard->sent, &request->node);
    }
}

static bool has_room(const struct txn_shard *shard)
{
    return shard->base.writer.status == STI_OK && state_topic_has_room(&shard->base.writer);
}

/* Move changes into the batch, with the responses that wait for no others. Tombstones go first,
 * because their ids may be in use again. @return false if there is nothing to write now */
static bool fill_batch(struct coordinator_shard *base)
{
    struct txn_shard *shard = txn_shard_of(base);
    struct state_topic_writer *writer = &base->writer;
    struct list gone = {0};

    broker_backlog_watch(&base->backlog, base->part);
    bool changes = broker_backlog_begin(&base->backlog);
    sti_batch_builder_reset(writer->builder);
    writer->status = STI_OK;

    while (has_room(shard) && !list_is_empty(&shard->dropped)) {
        struct list_node *node = list_pop_front(&shard->dropped);
        add_record(shard, STI_CONTAINER_OF(node, struct txn, unstored), &gone);
    }

    while (changes && has_room(shard)) {
        struct list_node *node = broker_backlog_next(&base->backlog);
        if (node == NULL) {
            break;
        }

        struct txn *txn = STI_CONTAINER_OF(node, struct txn, unstored);
        add_record(shard, txn, &shard->writing);
        broker_backlog_charge(&base->backlog, txn_record_len(txn));
    }

    if (list_is_empty(&shard->dropped)) { /* a response may be about the absence of an id */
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

    /* Responses wait, but nothing has changed. A write proves that this node still leads. */
    writer->status =
        txn_record_write(writer->builder, NULL, sti_now_ms(shard->broker->host), &writer->err);
    return true;
}

static void written(struct coordinator_shard *base)
{
    struct txn_shard *shard = txn_shard_of(base);
    if (base->write_generation != base->generation) {
        return;
    }

    if (base->writer.status != STI_OK) {
        reload_later(shard, "transaction_write_failed", &base->writer.err);
        return;
    }

    LIST_FOR_EACH_SAFE (request, &shard->sent, struct txn_request, node) {
        respond(request);
    }

    for (struct list_node *node; (node = list_pop_front(&shard->writing)) != NULL;) {
        struct txn *txn = STI_CONTAINER_OF(node, struct txn, unstored);
        txn_send_markers(shard, txn);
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
    return BROKER_NEVER;
}

static uint64_t tick(struct coordinator_shard *base, uint64_t *visited)
{
    struct txn_shard *shard = txn_shard_of(base);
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

    *visited = open_count;
    atomic_store(&shard->oldest_ms, oldest_ms);
    atomic_store(&shard->open_count, open_count);
    sti_err_set(&err, STI_E_UNAVAILABLE,
                "the cluster has not given out a producer id yet; try again");
    (void)fail_old(shard, &shard->awaiting_id, TXN_BLOCKED_US, &err);
    sti_err_set(&err, STI_E_UNAVAILABLE,
                CATALOG_TRANSACTIONS_TOPIC "-%d has not stored the change yet; try again",
                base->index);
    broker_explain_ack_wait(base->part, &err);
    err.traits |= STI_TRAIT_INDEFINITE;
    (void)fail_old(shard, &shard->sent, TXN_RESPONSE_US, &err);
    (void)fail_old(shard, &shard->unsent, TXN_RESPONSE_US, &err);
    (void)fail_old(shard, &shard->waiting, TXN_RESPONSE_US, &err);

    if (writes) {
        txn_expire(shard);
    }

    bool has_work =
        shard->ids.count > 0 || base->writer.busy || !list_is_empty(&shard->awaiting_id);
    return has_work ? due : BROKER_NEVER;
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static void request_run(struct sti_task *task)
{
    struct txn_request *request = STI_CONTAINER_OF(task, struct txn_request, task);
    state_topic_measure(&request->shard->calls, txn_client(request));
    run(txn_shard_of(request->shard), request);
}

void txn_submit(struct txn_request *request, int32_t index)
{
    struct broker *broker = request->broker;

    request->index = index;
    request->arrived_us = sti_now_us(broker->host);
    request->leader = -1;
    request->task.run = request_run;

    if (coordinator_submit(&broker->transactions->coordinator, index, txn_client(request),
                           &request->task, false, &request->shard, &request->err) != STI_OK) {
        respond(request);
    }
}

static void check(struct coordinator_shard *base)
{
    struct txn_shard *shard = txn_shard_of(base);
    while (!list_is_empty(&shard->awaiting_id) && txn_has_id(shard)) {
        run(shard, STI_CONTAINER_OF(list_pop_front(&shard->awaiting_id), struct txn_request, node));
    }
}

static void init(struct coordinator_shard *base)
{
    struct txn_shard *shard = txn_shard_of(base);
    shard->broker = base->coordinator->broker;
    shard->broker->host->random(shard->broker->host->ctx, shard->secret, sizeof shard->secret);
}

static void fini(struct coordinator_shard *base)
{
    txn_clear(txn_shard_of(base));
}

const struct coordinator_ops txn_coordinator_ops = {.key_name = "transactional id",
                                                    .shard_size = sizeof(struct txn_shard),
                                                    .init = init,
                                                    .fini = fini,
                                                    .replay = replay,
                                                    .loaded = loaded,
                                                    .unload = unload,
                                                    .check = check,
                                                    .tick = tick,
                                                    .fill_batch = fill_batch,
                                                    .written = written};
