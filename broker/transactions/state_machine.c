/* state_machine.c -- the state machine of a transactional id.
 *
 *     IDLE --first partition--> OPEN --decision--> COMMITTING or ABORTING --all markers--> IDLE
 */
#include <stdlib.h>
#include <string.h>

#include "broker/common/regex.h"
#include "broker/partition/partition.h"
#include "broker/transactions/shard.h"
#include "lib/base/xalloc.h"

enum {
    /* The work of a listing, in the steps of a regular expression. */
    SLICE_STEPS = 1 << 15, /* of one turn */
    BUCKET_STEPS = 2,
    ID_STEPS = 64,        /* to check the rights on an id */
    PARTITION_STEPS = 64, /* to show a partition */
    SHOW_STEPS = 256
};

enum { LOAD_GRACE_MS = 5000 /* after a load, for a producer to reconnect and commit */ };

static bool is_same(struct txn_producer a, struct txn_producer b)
{
    return a.id >= 0 && a.id == b.id && a.epoch == b.epoch;
}

static bool is_current(const struct txn *txn, struct txn_producer producer)
{
    return txn != NULL && is_same(txn->current, producer) && producer.epoch != TXN_EPOCH_SPENT;
}

/* Return the error for a producer that is not the current one of its id. */
static int refuse(const struct txn *txn, struct txn_producer producer, struct sti_err *err)
{
    bool is_known = txn != NULL && producer.id >= 0 &&
                    (producer.id == txn->current.id || producer.id == txn->previous.id);
    if (!is_known) {
        return sti_err_set(
            err, STI_E_UNKNOWN_PRODUCER,
            "producer id %lld does not belong to this transactional id, or the id has "
            "expired: initialize the producer again",
            (long long)producer.id);
    }

    const char *reason;
    if (!is_same(txn->previous, producer)) {
        reason = "another producer has taken the id";
    } else if (txn->previous_outcome != STI_OUTCOME_NONE) {
        reason = "its transaction has ended";
    } else {
        reason = "its transaction was aborted, for example after its timeout";
    }
    return sti_err_set(err, STI_E_FENCED, "transactional id %.80s: epoch %d is over: %s", txn->id,
                       producer.epoch, reason);
}

static int block(struct list *list, struct txn_request *request)
{
    list_push_back(list, &request->node);
    return TXN_BLOCKED;
}

/* ---- transitions ----------------------------------------------------------------------------- */

static void decide(struct txn_shard *shard, struct txn *txn, bool commit)
{
    const struct broker_metrics *metrics = &shard->broker->metrics;
    STI_ASSERT(txn->state == STI_TRANSACTION_OPEN);

    txn->state = commit ? STI_TRANSACTION_COMMITTING : STI_TRANSACTION_ABORTING;
    txn->outcome = commit ? STI_OUTCOME_COMMIT : STI_OUTCOME_ABORT;
    txn->due_us = 0;
    txn_changed(shard, txn);
    sti_metric_add(commit ? metrics->transactions_committed : metrics->transactions_aborted, 1);
}

static bool needs_id(const struct txn *txn)
{
    return txn == NULL || txn->current.id < 0 || txn->current.epoch >= TXN_EPOCH_LAST;
}

/* Fence the current producer. If that needs a producer ID and none is ready, the next init takes
 * one. */
static void raise_epoch(struct txn_shard *shard, struct txn *txn, enum sti_outcome outcome)
{
    txn->previous = txn->current;
    txn->previous_outcome = outcome;

    if (!needs_id(txn)) {
        txn->current.epoch++;
    } else if (txn_has_id(shard)) {
        txn->current = txn_take_id(shard);
    } else {
        txn->current.epoch = TXN_EPOCH_SPENT;
    }
    txn_changed(shard, txn);
}

static void log_abort(struct txn_shard *shard, const struct txn *txn, const char *reason)
{
    sti_log(shard->broker->host, STI_LOG_WARN, "transaction_aborted", reason,
            STI_F_STR("transactional_id", txn->id), STI_F_INT("producer_id", txn->writer.id),
            STI_F_UINT("partitions", txn->partition_count));
}

void txn_abort(struct txn_shard *shard, struct txn *txn, const char *reason)
{
    log_abort(shard, txn, reason);
    decide(shard, txn, false);
    raise_epoch(shard, txn, STI_OUTCOME_NONE);
}

/* Return what remains of the timeout of a transaction that was just loaded. Only the wall clock can
 * tell, and it may be wrong. So this is at most the whole timeout, and at least a short time. */
static uint64_t time_left_us(const struct txn_shard *shard, const struct txn *txn)
{
    int64_t timeout_ms = txn->timeout_ms;
    int64_t age_ms = MAX(broker_clock_reached(shard->broker) - txn->started_ms, 0);
    int64_t left_ms = MAX(timeout_ms - age_ms, (int64_t)LOAD_GRACE_MS);
    return (uint64_t)MIN(left_ms, timeout_ms) * 1000;
}

void txn_adopt(struct txn_shard *shard, struct txn *txn)
{
    if (txn->state == STI_TRANSACTION_OPEN) {
        txn->due_us = sti_now_us(shard->broker->host) + time_left_us(shard, txn);
    }
    if (txn->loss_epoch >= shard->loss_epoch) {
        return;
    }

    /* A single replica is synced, so its decisions survive a power failure. Store the epoch of the
     * loss, or it would count once the partition has more replicas. An open transaction can always
     * be aborted, and a restored copy may lack some of its partitions. */
    bool single = broker_partition_snapshot(shard->base.part).replica_count == 1;
    if (single && txn->state != STI_TRANSACTION_OPEN) {
        txn_changed(shard, txn);
        return;
    }
    /* Lost records may have given out later epochs of this producer ID, and added partitions. */
    if (txn->state == STI_TRANSACTION_OPEN) {
        log_abort(shard, txn, "the coordinator may have lost a part of the transaction");
        decide(shard, txn, false);
    }
    /* In the old protocol, they may also have begun another transaction in the same epoch. A leader
     * cannot tell it from this one, and would commit it. */
    if (txn->state == STI_TRANSACTION_COMMITTING && is_same(txn->writer, txn->current)) {
        log_abort(shard, txn, "the coordinator may have lost the next transaction of the producer");
        txn->state = STI_TRANSACTION_ABORTING;
        txn->outcome = STI_OUTCOME_ABORT;
    }
    if (txn->current.epoch != TXN_EPOCH_SPENT) {
        txn->previous = txn->current;
    }
    txn->previous_outcome = STI_OUTCOME_NONE;
    txn->current.epoch = TXN_EPOCH_SPENT;
    txn_changed(shard, txn);
}

/* ---- partitions ------------------------------------------------------------------------------ */

int txn_partition_compare(const void *a, const void *b)
{
    const struct broker_participant *one = a, *other = b;
    int order = memcmp(one->topic_id, other->topic_id, sizeof one->topic_id);
    return order != 0 ? order
                      : (one->partition > other->partition) - (one->partition < other->partition);
}

struct broker_participant txn_partition_of(const struct catalog_topic *topic, int32_t partition)
{
    struct broker_participant participant = {.partition = partition,
                                             .leader_epoch =
                                                 topic->partitions[partition].leader_epoch,
                                             .added = topic->partitions[partition].added};

    memcpy(participant.topic_id, topic->id, sizeof participant.topic_id);
    return participant;
}

static struct txn_participant *participant_find(const struct txn *txn,
                                                const struct broker_participant *participant)
{
    return txn->partition_count == 0 ? NULL
                                     : bsearch(participant, txn->partitions, txn->partition_count,
                                               sizeof *txn->partitions, txn_partition_compare);
}

/* Return a partition as the image has it, or NULL. */
static const struct catalog_partition *partition_in(const struct catalog_image *image,
                                                    const struct broker_participant *participant)
{
    const struct catalog_topic *topic = catalog_find_id(image, participant->topic_id);
    return topic != NULL && participant->partition < topic->partition_count
               ? &topic->partitions[participant->partition]
               : NULL;
}

static struct txn_participant entry_of(const struct catalog_image *image,
                                       const struct broker_participant *participant)
{
    const struct catalog_partition *p = partition_in(image, participant);
    return (struct txn_participant){.participant = *participant,
                                    .replicated = p != NULL && p->replica_count > 1};
}

/* Merge sorted and distinct partitions into the entries, which have room for the resulting
 * `total`. */
static void merge_partitions(struct txn_shard *shard, struct txn *txn,
                             const struct broker_participant *entries, uint32_t count,
                             uint32_t total)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);

    for (uint32_t old = txn->partition_count, at = total; at > old;) {
        int order =
            old == 0 ? -1 : txn_partition_compare(&txn->partitions[old - 1], &entries[count - 1]);
        txn->partitions[--at] =
            order >= 0 ? txn->partitions[--old] : entry_of(image, &entries[count - 1]);
        count -= order <= 0;
    }

    txn->partition_count = total;
    catalog_unref(image);
}

/* Add sorted and distinct partitions to the transaction. A new one begins only after all markers of
 * the last. */
static int add(struct txn_shard *shard, struct txn_request *request, struct txn *txn,
               const struct broker_participant *entries, uint32_t count)
{
    uint32_t total = txn->partition_count;
    if (txn_is_ending(txn)) {
        return block(&txn->blocked, request);
    }

    for (uint32_t i = 0; i < count; i++) {
        total += participant_find(txn, &entries[i]) == NULL;
    }

    if (total == txn->partition_count) {
        return STI_OK;
    }
    if (txn->state == STI_TRANSACTION_IDLE &&
        broker_disk_reserve_is_low(broker_partition_disk(shard->base.part))) {
        return sti_err_set(&request->err, STI_E_UNAVAILABLE,
                           "no transaction can begin: the disk of its coordinator is full");
    }

    int rc = txn_resize(txn, total, &request->err);
    if (rc == STI_E_RESOURCE_EXHAUSTED &&
        client_key_of(txn_client(request)) != txn_client_key(txn)) { /* hide the owner's name */
        return sti_err_set(&request->err, rc,
                           "the owner of the transactional id has no room for more partitions");
    }
    if (rc != STI_OK) {
        return rc;
    }

    request->marker_bytes +=
        (size_t)(total - txn->partition_count) * (STI_MARKER_LEN + TXN_PARTICIPANT_LEN);
    merge_partitions(shard, txn, entries, count, total);

    if (txn->state == STI_TRANSACTION_IDLE) {
        txn->state = STI_TRANSACTION_OPEN;
        txn->writer = txn->current;
        txn->number = (uint64_t)shard->base.leader_epoch << TXN_COUNTER_BITS | ++shard->counter;
        txn->started_ms = sti_now_ms(shard->broker->host);
        txn->due_us = sti_now_us(shard->broker->host) + txn->timeout_ms * UINT64_C(1000);
        coordinator_schedule(&shard->base, txn->due_us);
    }

    txn_changed(shard, txn);
    return STI_OK;
}

/* True if a partition may have lost records since it was added. A single replica is no exception:
 * its syncs do not help against a replaced disk or a restored copy. */
static bool participant_has_loss(const struct catalog_image *image,
                                 const struct broker_participant *participant)
{
    const struct catalog_partition *p = partition_in(image, participant);
    if (p == NULL) {
        return false;
    }

    bool had_unclean_election = p->loss_epoch > participant->leader_epoch;
    bool needs_unclean_election = p->leader < 0 && (p->isr | p->eligible) == 0;
    bool memory_lost = participant->is_volatile && p->leader_epoch > participant->leader_epoch;
    return had_unclean_election || needs_unclean_election || memory_lost;
}

static bool has_loss(struct txn_shard *shard, const struct txn *txn)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool loss = false;

    for (uint32_t i = 0; i < txn->partition_count && !loss; i++) {
        loss = participant_has_loss(image, &txn->partitions[i].participant);
    }

    catalog_unref(image);
    return loss;
}

/* What a power failure would do to a transaction, soon after a topic has begun to sync.
 *
 * It counts as a loss if the replicas have the mark `unsynced` (catalog/elections.c). The leader then
 * aborts its part of every transaction that has no marker, while other partitions commit theirs. */
enum exposure {
    SAFE,
    /* Only replicas outside the ISR are marked. Their nodes may be down for long, but one may also
     * join at any moment. */
    EXPOSED_UNTIL_MARKERS,
    EXPOSED /* this ends with a sync, or when the move out of memory ends or is given up */
};

/* True if the replica of this node is in memory. */
static bool is_in_memory(struct broker *broker, const struct catalog_topic *topic, int32_t index)
{
    struct broker_partition *part;
    if (broker_lookup(broker, topic->name, topic->id, index, &part, NULL) != STI_OK) {
        return false;
    }

    const struct sti_binding storage = broker_partition_snapshot(part).storage;
    broker_partition_unref(part);
    return storage.vtable != NULL && !broker_is_durable(&storage);
}

static enum exposure partition_exposure(struct broker *broker, const struct catalog_image *image,
                                        const struct catalog_topic *topic, int32_t index)
{
    const struct catalog_partition *p = &topic->partitions[index];
    struct topic_config values;

    /* Where marks never end, waiting for that would stop all commits. */
    bool is_marked = p->unsynced != 0 && broker->clustered &&
                     catalog_replicas_sync(topic, catalog_default_syncs(image));
    bool in_memory = p->replica_count == 1 && is_in_memory(broker, topic, index);
    if (!is_marked && !in_memory) {
        return SAFE;
    }

    /* A topic that stays in memory promises nothing. */
    topic_config_of(broker->defaults, topic, &values);
    if (broker_storage_is_volatile(broker, values.storage)) {
        return SAFE;
    }

    /* If this node lacks the storage, it cannot tell whether the marks will end. */
    bool marks_end = broker_disk_find(broker, values.storage) != NULL;
    return in_memory || (marks_end && (p->unsynced & p->isr) != 0) ? EXPOSED
                                                                   : EXPOSED_UNTIL_MARKERS;
}

/* Return the worst exposure among the partitions of a transaction, and that of its coordinator.
 * @param err  names the partition if the result is EXPOSED; may be NULL */
static enum exposure exposure_of(const struct txn_shard *shard, const struct txn *txn,
                                 struct sti_err *err)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    const struct broker_partition *own = shard->base.part;
    enum exposure worst = SAFE;

    for (uint32_t i = 0; i <= txn->partition_count && worst != EXPOSED; i++) {
        bool is_own = i == txn->partition_count;
        const uint8_t *id = is_own ? own->topic_id : txn->partitions[i].participant.topic_id;
        int32_t index = is_own ? own->index : txn->partitions[i].participant.partition;

        const struct catalog_topic *topic = catalog_find_id(image, id);
        if (topic == NULL || index >= topic->partition_count) {
            continue;
        }

        enum exposure exposure = partition_exposure(shard->broker, image, topic, index);
        worst = MAX(worst, exposure);
        if (exposure == EXPOSED) {
            sti_err_set(
                err, STI_E_CONCURRENT_TRANSACTIONS,
                "the commit waits until %.80s-%d is on disk after a change of flush.policy or "
                "storage; try again, and run `streamit doctor` if this lasts",
                topic->name, index);
        }
    }

    catalog_unref(image);
    return worst;
}

/* ---- calls of producers ---------------------------------------------------------------------- */

static struct txn_producer producer_of(const struct sti_transaction_call *call)
{
    return (struct txn_producer){.id = call->transaction.producer_id,
                                 .epoch = call->transaction.epoch};
}

static int give_current(struct sti_transaction_call *call, const struct txn *txn)
{
    call->producer_id = txn->current.id;
    call->epoch = txn->current.epoch;
    return STI_OK;
}

static int init(struct txn_shard *shard, struct txn_request *request, struct txn **subject)
{
    struct sti_transaction_call *call = request->call;
    struct txn_producer producer = producer_of(call);
    struct txn *txn = *subject;

    /* The epoch of this producer was already raised, by a timeout or by an earlier attempt. */
    bool resumes = txn != NULL && is_same(txn->previous, producer);
    bool is_fenced = txn != NULL && producer.id >= 0 && !resumes && !is_current(txn, producer);
    if (!request->applied && is_fenced) {
        return sti_err_set(&request->err, STI_E_FENCED,
                           "another producer has taken transactional id %.120s", txn->id);
    }
    if (txn != NULL && txn_is_ending(txn)) {
        return block(&txn->blocked, request);
    }

    if (request->applied) {
        return STI_OK;
    }
    if ((resumes ? txn->current.epoch == TXN_EPOCH_SPENT : needs_id(txn)) && !txn_has_id(shard)) {
        return block(&shard->awaiting_id, request);
    }

    int rc = txn_admit(shard, call->transaction.id, call->request, subject, &request->err);
    if (rc != STI_OK) {
        return rc;
    }

    txn = *subject;
    if (!resumes) {
        if (txn->state == STI_TRANSACTION_OPEN) {
            decide(shard, txn, false);
        }
        raise_epoch(shard, txn, STI_OUTCOME_NONE);
        txn->previous = producer; /* only the caller can repeat this */
    } else if (txn->current.epoch == TXN_EPOCH_SPENT) {
        txn->current = txn_take_id(shard);
    }

    txn->timeout_ms = call->timeout_ms;
    txn_changed(shard, txn);
    broker_caller_set(&txn->caller, call->request);
    (void)give_current(call, txn);
    request->applied = true;
    return txn_is_ending(txn) ? block(&txn->blocked, request) : STI_OK;
}

/* Respond to an END for a transaction that is decided. */
static int ended(struct txn_request *request, const struct txn *txn, enum sti_outcome outcome)
{
    if (request->call->commit == (outcome == STI_OUTCOME_COMMIT)) {
        return give_current(request->call, txn);
    }

    return request->call->commit
               ? sti_err_set(&request->err, STI_E_MUST_ABORT,
                             "the transaction of %.80s was aborted, by its producer or because a "
                             "partition may have lost its records",
                             txn->id)
               : sti_err_set(&request->err, STI_E_NO_TRANSACTION,
                             "the transaction of %.120s is already committed", txn->id);
}

/* True for an END of the old protocol, which does not raise the epoch. */
static bool keeps_epoch(const struct sti_transaction_call *call)
{
    return (call->transaction.flags & STI_TRANSACTION_EXPLICIT) != 0;
}

/* Respond to the END of a producer that is not the current one. `txn` may be NULL. */
static int end_of_old_epoch(struct txn_request *request, const struct txn *txn)
{
    struct sti_transaction_call *call = request->call;
    bool is_previous = txn != NULL && is_same(txn->previous, producer_of(call));
    if (is_previous && txn->previous_outcome != STI_OUTCOME_NONE) { /* a retry */
        return ended(request, txn, txn->previous_outcome);
    }

    /* After a timeout, Kafka's clients continue with an abort instead of an init. */
    if (is_previous && !keeps_epoch(call) && !call->commit && is_current(txn, txn->current)) {
        return give_current(call, txn);
    }
    return refuse(txn, producer_of(call), &request->err);
}

/* Respond to an END that finds no open transaction, and changes nothing. */
static int end_without_transaction(struct txn_request *request, const struct txn *txn)
{
    if (is_same(txn->writer, txn->current)) { /* a retry */
        return ended(request, txn, txn->outcome);
    }

    return !request->call->commit
               ? give_current(request->call, txn)
               : sti_err_set(&request->err, STI_E_NO_TRANSACTION,
                             "transactional id %.120s has no open transaction", txn->id);
}

/* Decide the open transaction, if there is one. In the new protocol, also raise the epoch. */
static int end_now(struct txn_shard *shard, struct txn_request *request, struct txn *txn)
{
    bool commit = request->call->commit && !has_loss(shard, txn);
    if (commit && exposure_of(shard, txn, &request->err) == EXPOSED) {
        return STI_E_CONCURRENT_TRANSACTIONS;
    }

    enum sti_outcome outcome = commit ? STI_OUTCOME_COMMIT : STI_OUTCOME_ABORT;

    if (commit != request->call->commit) {
        log_abort(shard, txn, "a partition may have lost records of the transaction");
    }
    if (txn->state == STI_TRANSACTION_OPEN) {
        decide(shard, txn, commit);
    }
    if (!keeps_epoch(request->call)) { /* this fences batches that are in flight */
        raise_epoch(shard, txn, outcome);
    }
    return ended(request, txn, outcome);
}

static int end(struct txn_shard *shard, struct txn_request *request, struct txn *txn)
{
    struct sti_transaction_call *call = request->call;
    if (!is_current(txn, producer_of(call))) {
        return end_of_old_epoch(request, txn);
    }
    if (txn->state != STI_TRANSACTION_OPEN && (keeps_epoch(call) || call->commit)) {
        return end_without_transaction(request, txn);
    }

    if (keeps_epoch(call) &&
        !broker_caller_admit(&txn->caller, call->request, sti_now_us(shard->broker->host))) {
        request->leader = shard->broker->host->node->node_id;
        return sti_err_set(
            &request->err, STI_E_UNAVAILABLE,
            "the call came on another connection, and may be a delayed one; try again");
    }

    if (txn_is_ending(txn)) { /* its markers would wait for each new epoch to be stored */
        return block(&txn->blocked, request);
    }
    if (!keeps_epoch(call) && needs_id(txn) && !txn_has_id(shard)) {
        return block(&shard->awaiting_id, request);
    }

    return end_now(shard, request, txn);
}

/* An END, whose response waits for the markers if a power failure could still tear the commit. It
 * then runs again, as a retry. */
static int end_safely(struct txn_shard *shard, struct txn_request *request, struct txn *txn)
{
    int rc = end(shard, request, txn);
    bool is_committing =
        rc == STI_OK && request->call->commit && txn->state == STI_TRANSACTION_COMMITTING;
    if (!is_committing || exposure_of(shard, txn, NULL) == SAFE) {
        return rc;
    }

    request->applied = true;
    return block(&txn->blocked, request);
}

/* ---- operators ------------------------------------------------------------------------------- */

static int abort_open(struct txn_shard *shard, struct txn *txn, int kind, struct sti_err *err)
{
    if (txn != NULL && txn_is_ending(txn)) {
        return sti_err_set(err, STI_E_NO_TRANSACTION,
                           "the transaction is already %s, and ends when all its partitions are "
                           "available: see `streamit transaction describe`",
                           txn->outcome == STI_OUTCOME_COMMIT ? "committed" : "aborted");
    }
    if (txn == NULL || txn->state != STI_TRANSACTION_OPEN) {
        return sti_err_set(err, STI_E_NO_TRANSACTION, "no such transaction is open");
    }

    /* In the old protocol, a delayed verification can meet the next transaction of its producer. */
    if (kind == BROKER_ASK_EVICT &&
        sti_now_ms(shard->broker->host) < txn->started_ms + BROKER_EVICT_US / 1000) {
        return sti_err_set(err, STI_E_NO_TRANSACTION, "the transaction is too young");
    }

    txn_abort(shard, txn,
              kind == BROKER_ASK_ABORT
                  ? "a client has asked to abort the transaction"
                  : "the transaction has committed offsets, and has blocked their compaction for "
                    "too long (broker.coordinator_log_bytes_max)");
    return STI_OK;
}

/* Show an id to a client. */
static void show(struct txn_shard *shard, struct sti_transaction_call *call, const struct txn *txn)
{
    struct broker *broker = shard->broker;
    bool idle = txn->state == STI_TRANSACTION_IDLE;
    struct sti_transaction_row **entries =
        xcheck(catalog_alloc_repeated(txn->partition_count, sizeof **entries));

    struct sti_transaction_info info = {
        .struct_size = sizeof info,
        .state = (int32_t)txn->state,
        .id = txn->id,
        .producer_id = txn->current.id,
        .epoch = txn->current.epoch,
        .outcome = (int32_t)txn->outcome,
        .started_ms = idle ? -1 : txn->started_ms,
        .age_ms = idle ? -1 : MAX(sti_now_ms(broker->host) - txn->started_ms, 0),
        .timeout_ms = txn->timeout_ms,
        .rows = (const struct sti_transaction_row *const *)entries};

    const struct catalog_image *image = catalog_get(broker->catalog);
    const struct catalog_topic *topic = NULL;
    bool allowed = false;
    for (uint32_t i = 0; i < txn->partition_count; i++) {
        const uint8_t *topic_id = txn->partitions[i].participant.topic_id;

        /* The partitions are sorted, so each topic is authorized once. */
        if (topic == NULL || memcmp(topic->id, topic_id, sizeof topic->id) != 0) {
            topic = catalog_find_id(image, topic_id);
            allowed = topic != NULL && broker_is_authorized(broker, call->request, STI_OP_DESCRIBE,
                                                            STI_RESOURCE_TOPIC, topic->name);
        }

        /* As in Kafka, a transaction that is ending shows the partitions that it waits for. */
        if (allowed && txn->partitions[i].marker != TXN_MARKER_WRITTEN) {
            *entries[info.row_count++] =
                (struct sti_transaction_row){.struct_size = sizeof **entries,
                                             .partition = txn->partitions[i].participant.partition,
                                             .topic = topic->name};
        }
    }

    if (call->operation != STI_TRANSACTION_LIST || info.age_ms >= call->age_min_ms) {
        call->visit(call, &info);
    }

    catalog_unref(image);
    free((void *)entries);
}

/* The next bucket of a listing, or 0 after the last one. It counts with the bits in reverse order.
 * Then the ids that were visited stay in visited buckets when the table doubles. */
static uint32_t bucket_after(const struct txn_shard *shard, uint32_t bucket)
{
    uint32_t bit = shard->ids.bucket_count / 2;
    for (; (bucket & bit) != 0; bit /= 2) {
        bucket ^= bit;
    }
    return bucket | bit;
}

/* Show the next slice of the ids. */
static int list_ids(struct txn_shard *shard, struct txn_request *request)
{
    struct sti_transaction_call *call = request->call;
    struct txn_listing *listing = &request->listing;
    uint64_t steps = 0;
    uint64_t before = broker_regex_steps(listing->regex);
    int rc = STI_OK;

    /* The position of the last slice means nothing in a table that was built again. */
    if (listing->bucket != 0 && listing->generation != shard->base.generation) {
        return sti_err_set(&request->err, STI_E_UNAVAILABLE,
                           "the ids were loaded again; try again");
    }

    listing->generation = shard->base.generation;
    for (bool more = shard->ids.bucket_count > 0; more;) {
        HASH_FOR_BUCKET (txn, &shard->ids, listing->bucket, const struct txn, by_id) {
            if (rc != STI_OK) {
                break;
            }

            bool shown = (call->age_min_ms < 0 || txn->state != STI_TRANSACTION_IDLE) &&
                         broker_is_authorized(shard->broker, call->request, STI_OP_DESCRIBE,
                                              STI_RESOURCE_TRANSACTIONAL_ID, txn->id);
            steps += ID_STEPS;

            if (shown && listing->regex != NULL) {
                rc = broker_regex_match(listing->regex, txn->id, &shown, &request->err);
            }

            if (shown) {
                steps += SHOW_STEPS + (uint64_t)txn->partition_count * PARTITION_STEPS;
                show(shard, call, txn);
            }
        }

        steps += BUCKET_STEPS;
        listing->bucket = bucket_after(shard, listing->bucket);
        uint64_t work = steps + broker_regex_steps(listing->regex) - before;
        more = rc == STI_OK && listing->bucket != 0 && work < SLICE_STEPS;
    }

    return rc;
}

static int apply_call(struct txn_shard *shard, struct txn_request *request, struct txn **subject)
{
    struct sti_transaction_call *call = request->call;
    if (call->operation == STI_TRANSACTION_LIST) {
        return list_ids(shard, request);
    }

    struct txn *txn = *subject = txn_find(shard, call->transaction.id);
    switch (call->operation) {
    case STI_TRANSACTION_INIT:
        return init(shard, request, subject);
    case STI_TRANSACTION_END:
        return end_safely(shard, request, txn);
    case STI_TRANSACTION_ADD:
    case STI_TRANSACTION_ADD_GROUP:
        if (!is_current(txn, producer_of(call))) {
            return refuse(txn, producer_of(call), &request->err);
        }
        broker_caller_set(&txn->caller, call->request);
        return add(shard, request, txn, request->partitions, request->partition_count);
    default:
        if (txn == NULL) {
            return sti_err_set(&request->err, STI_E_NOT_FOUND,
                               "transactional id %.120s does not exist", call->transaction.id);
        }
        if (call->operation == STI_TRANSACTION_ABORT) {
            return abort_open(shard, txn, BROKER_ASK_ABORT, &request->err);
        }
        show(shard, call, txn);
        return STI_OK;
    }
}

/* ---- verifications of leaders ---------------------------------------------------------------- */

static int verify_partition(struct txn_shard *shard, struct txn_request *request, struct txn *txn)
{
    const struct broker_verification *v = request->verification;
    const struct txn_producer producer = {.id = v->producer_id, .epoch = v->epoch};
    if (!is_current(txn, producer)) {
        return refuse(txn, producer, &request->err);
    }

    struct txn_participant *entry =
        txn->state == STI_TRANSACTION_OPEN ? participant_find(txn, &v->participant) : NULL;
    if (entry == NULL) {
        return v->must_be_added
                   ? sti_err_set(&request->err, STI_E_NO_TRANSACTION,
                                 "the partition was not added to an open transaction of %.120s",
                                 txn->id)
                   : add(shard, request, txn, &v->participant, 1);
    }

    if (v->participant.added >
        entry->participant.added) { /* it has taken the ID of a deleted topic */
        entry->participant = v->participant;
        txn_changed(shard, txn);
    }

    return STI_OK;
}

/* Store that a partition loses its records at a restart. Only its leader knows its storage. */
static void set_volatile(struct txn_shard *shard, struct txn *txn, struct txn_participant *entry,
                         int32_t leader_epoch)
{
    const struct catalog_image *image = catalog_get(shard->broker->catalog);
    bool survived_earlier_epochs =
        !entry->replicated && !participant_has_loss(image, &entry->participant);
    catalog_unref(image);

    entry->participant.is_volatile = true;
    if (survived_earlier_epochs) {
        entry->participant.leader_epoch = leader_epoch;
    }
    txn_changed(shard, txn);
}

/* Return the id whose unfinished transaction has the batches of this producer, or NULL. */
static struct txn *find_writer(struct txn_shard *shard, struct txn_producer producer)
{
    LIST_FOR_EACH (txn, txn_writers(shard, producer.id), struct txn, by_writer) {
        if (is_same(txn->writer, producer)) {
            return txn;
        }
    }
    return NULL;
}

static int apply_verification(struct txn_shard *shard, struct txn_request *request,
                              struct txn **subject)
{
    struct broker_verification *v = request->verification;
    uint64_t now = sti_now_us(shard->broker->host);

    struct txn *txn;
    if (v->kind == BROKER_ASK_ADD) {
        txn = txn_find(shard, v->id);
    } else {
        txn = find_writer(shard, (struct txn_producer){v->producer_id, v->epoch});
    }
    *subject = txn;

    int rc = STI_OK;
    if (v->kind == BROKER_ASK_ADD) {
        rc = verify_partition(shard, request, txn);
    } else if (v->kind == BROKER_ASK_ABORT || v->kind == BROKER_ASK_EVICT) {
        rc = abort_open(shard, txn, v->kind, &request->err);
    }
    if (rc != STI_OK || txn == NULL) {
        return rc;
    }

    struct txn_participant *entry = participant_find(txn, &v->participant);
    if (entry == NULL) {
        return STI_OK;
    }

    /* The partition moves to memory, where a change of leader can lose the records. */
    if (txn->state == STI_TRANSACTION_OPEN && v->participant.is_volatile &&
        !entry->participant.is_volatile) {
        set_volatile(shard, txn, entry, v->participant.leader_epoch);
    }

    v->number = txn->number;
    v->client_key = txn_client_key(txn);
    v->outcome = txn_is_ending(txn) ? (int)txn->outcome : STI_OUTCOME_NONE;
    v->left_ms = txn->due_us > now ? (uint32_t)((txn->due_us - now) / 1000) : 0;
    return STI_OK;
}

bool txn_is_exempt(const struct txn_shard *shard, const struct txn_request *request)
{
    const struct sti_transaction_call *call = request->call;
    if (call == NULL) {
        return request->verification->kind != BROKER_ASK_ADD;
    }

    const struct txn *txn =
        call->operation == STI_TRANSACTION_END ? txn_find(shard, call->transaction.id) : NULL;
    return request->applied ||
           (is_current(txn, producer_of(call)) && txn->state == STI_TRANSACTION_OPEN);
}

int txn_apply(struct txn_shard *shard, struct txn_request *request, struct txn **subject)
{
    *subject = NULL;
    return request->call != NULL ? apply_call(shard, request, subject)
                                 : apply_verification(shard, request, subject);
}
