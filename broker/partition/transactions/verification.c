/* verification.c -- the leader's side of transactions: it asks their coordinators, and checks each
 * batch and marker where it gets its offsets.
 *
 * An *entry* is what this leader knows about the current transaction of one producer. It is not
 * stored, and ends with the leader epoch or a marker. The leader asks the coordinator
 *
 *   - before the first batch of a transaction; the producer's batches are delayed meanwhile;
 *   - if a marker does not name the number of the open transaction;
 *   - about each open transaction that it finds in the log, and again when its time is over
 *     or it blocks compaction;
 *   - before the only replica switches to storage that is not durable.
 *
 * An entry has at most one verification. The response to a cancelled verification is ignored.
 *
 * Threads. Entries belong to the active append, or to a task that pauses appends.
 */
#include <search.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "broker/partition/internal.h"

enum {
    RETRY_US = 100000, /* after a verification that has failed */
    LOAD_RETRY_US = 1000000,
    CHECKS_MAX = 4, /* verifications that ask_due has in flight */
    /* Further ones in the node: see is_urgent. A subqueue of peer_window.c carries more. */
    URGENT_MAX = 96,
    URGENT_RETRY_US = 500000,
    /* Batches of a client that are checked again after its verification has failed. */
    RETRIED_MAX = 64,
    GRACE_US = 500000 /* after its timeout, the coordinator normally ends a transaction itself */
};

#define NUMBER_LOCAL UINT64_MAX /* names a transaction that this leader ends itself */

struct txn_entry {
    struct list_node node;
    int64_t producer_id;
    uint64_t client_key;                 /* the key of its client; 0: not known yet */
    uint64_t number;                     /* of the transaction; 0: not known */
    uint64_t due_us;                     /* when to ask again */
    struct broker_verification *pending; /* in flight, or NULL */
    uint64_t urgent_us; /* after a failed verification, it is not urgent before this time */
    bool is_check;      /* its kind; a close can free the verification on any thread */
    struct broker_unverified delayed;
    bool reported;  /* the coordinator has is_volatile, or gets it before the first batch */
    bool confirmed; /* batches with this epoch and transactional id may be appended */
    int32_t epoch;
    char id[STI_TRANSACTIONAL_ID_MAX + 1];
};

static int compare_ids(const void *a, const void *b)
{
    int64_t left = *(const int64_t *)a;
    int64_t right = *(const int64_t *)b;
    return (left > right) - (left < right);
}

/* Each transactional batch looks for its entry. Clients choose the IDs, so they could make them
 * collide in a hash table. */
static struct txn_entry *entry_find(const struct broker_partition *part, int64_t producer_id)
{
    int64_t **found = tfind(&producer_id, &part->transactions.entries_by_id, compare_ids);
    return found == NULL ? NULL : STI_CONTAINER_OF(*found, struct txn_entry, producer_id);
}

/* Find or add an entry. */
static struct txn_entry *entry_get(struct broker_partition *part, int64_t producer_id)
{
    struct txn_entry *entry = entry_find(part, producer_id);
    if (entry != NULL) {
        return entry;
    }

    entry = xcalloc(1, sizeof *entry);
    entry->producer_id = producer_id;
    (void)xcheck(tsearch(&entry->producer_id, &part->transactions.entries_by_id, compare_ids));
    list_push_back(&part->transactions.entries, &entry->node);
    part->transactions.entry_count++;
    return entry;
}

static void entry_free(struct broker_partition *part, struct txn_entry *entry)
{
    STI_ASSERT(entry->delayed.queue.head == NULL);
    (void)tdelete(&entry->producer_id, &part->transactions.entries_by_id, compare_ids);
    part->transactions.entry_count--;
    list_remove(&entry->node);
    free(entry);
}

static void entry_schedule(struct broker_partition *part, struct txn_entry *entry,
                           uint64_t delay_us)
{
    entry->due_us = sti_now_us(part->broker->host) + delay_us;
    broker_verification_schedule(part, entry->due_us);
}

/* Only the active append and tasks that pause appends change the state, so they read it freely. */
static const struct txnindex_span *open_of(const struct broker_partition *part, int64_t producer_id)
{
    return txnindex_open(&part->transactions.index, producer_id);
}

/* ---- delayed batches ------------------------------------------------------------------------- */

static bool has_delayed(struct broker_partition *part, const struct txn_entry *entry)
{
    pthread_mutex_lock(&part->mu);
    bool any = entry->delayed.queue.head != NULL;
    pthread_mutex_unlock(&part->mu);
    return any;
}

static void queue_push(struct broker_batch_queue *queue, struct broker_batch *batch)
{
    batch->next = NULL;
    batch->prev = queue->tail;
    if (queue->tail != NULL) {
        queue->tail->next = batch;
    } else {
        queue->head = batch;
    }
    queue->tail = batch;
}

/* Move the batches of `from` to the front of the append queue. @locks part->mu held */
static void queue_prepend(struct broker_partition *part, struct broker_batch_queue *from)
{
    if (from->head == NULL) {
        return;
    }

    from->tail->next = part->append.queue.head;
    if (part->append.queue.head != NULL) {
        part->append.queue.head->prev = from->tail;
    } else {
        part->append.queue.tail = from->tail;
    }

    part->append.queue.head = from->head;
    from->head = NULL;
    from->tail = NULL;
}

void broker_verification_resume(struct broker_partition *part)
{
    STI_ASSERT_LOCKED(&part->mu);

    /* Each queue goes to the front, so starting with the last one keeps their order. */
    while (!list_is_empty(&part->transactions.delayed)) {
        struct list_node *node = list_last(&part->transactions.delayed);
        struct broker_batch_queue *queue =
            &STI_CONTAINER_OF(node, struct broker_unverified, node)->queue;
        list_remove(node);
        for (struct broker_batch *batch = queue->head; batch != NULL; batch = batch->next) {
            batch->delayed = NULL;
        }
        queue_prepend(part, queue);
    }
}

/* End the wait of a producer's batches. Those whose verification has failed get its error, and the
 * others are checked again. A client whose verification has failed may have named the producer of
 * another one. So it goes last, and keeps only some batches: each can cause a new verification.
 * Appends are paused. */
static void delayed_release(struct broker_partition *part, struct txn_entry *entry,
                            const struct broker_verification *verification)
{
    struct broker_batch_queue again = {NULL, NULL};
    struct broker_batch_queue last = {NULL, NULL};
    struct broker_batch_queue refused = {NULL, NULL};
    struct broker_batch_queue excess = {NULL, NULL};
    uint32_t retried = 0;
    const struct sti_request asker = broker_verification_request(verification);
    uint64_t client_key = client_key_of(&asker);

    pthread_mutex_lock(&part->mu);
    struct broker_batch *batch = entry->delayed.queue.head;
    struct broker_batch *next;
    entry->delayed.queue = (struct broker_batch_queue){NULL, NULL};
    list_remove(&entry->delayed.node);

    for (; batch != NULL; batch = next) {
        next = batch->next;
        batch->delayed = NULL;

        /* A refused ADD concerns only batches with its transactional id and epoch. If the producer
         * ID belongs to another transactional id, the epoch does not matter. */
        bool foreign = verification->status == STI_E_UNKNOWN_PRODUCER;
        bool named = (foreign || batch->header.producer_epoch == verification->epoch) &&
                     strcmp(batch->transaction->id, verification->id) == 0;

        bool meant =
            verification->status != STI_OK && (verification->kind != BROKER_ASK_ADD || named);
        if (meant && verification->status == STI_E_THROTTLED && batch->data != NULL) {
            batch->data->retry_after_ms = RETRY_US / 1000;
        }

        if (meant || !broker_can_append(part)) {
            queue_push(&refused, batch);
        } else if (verification->status == STI_OK || client_key_of(batch->request) != client_key) {
            queue_push(&again, batch);
        } else if (retried < RETRIED_MAX) {
            queue_push(&last, batch);
            retried++;
        } else {
            queue_push(&excess, batch);
        }
    }

    queue_prepend(part, &last);
    queue_prepend(part, &again);
    struct broker_batch *failed = broker_batches_take(&refused);
    struct broker_batch *dropped = broker_batches_take(&excess);
    pthread_mutex_unlock(&part->mu);

    if (verification->status != STI_OK) {
        broker_batches_complete(failed, verification->status, &verification->err);
    } else {
        broker_batches_fail(part, failed, STI_E_UNAVAILABLE, "is not online");
    }

    broker_batches_fail(part, dropped, STI_E_UNAVAILABLE,
                        "has refused an earlier batch; try again");
}

/* ---- markers --------------------------------------------------------------------------------- */

static void marker_done(struct broker_batch *batch, int status, const struct sti_err *err)
{
    struct broker_marker *marker = STI_CONTAINER_OF(batch, struct broker_marker, batch);
    struct broker_partition *part = batch->part;
    (void)err;

    if (status == STI_OK) {
        part->broker->partitions->callbacks->transaction_ended(part, batch->header.producer_id);
    }

    marker->done(marker, status);
    broker_partition_unref(part);
}

void broker_marker_init(struct broker_marker *marker, struct broker_partition *part,
                        const struct broker_decision *decision)
{
    const struct sti_host *host = part->broker->host;
    struct sti_slice slice = sti_slice_borrow(marker->bytes, sizeof marker->bytes);

    marker->number = decision->number;
    marker->batch = (struct broker_batch){.part = part,
                                          .done = marker_done,
                                          .acks = STI_ACKS_QUORUM,
                                          .started_us = sti_now_us(host),
                                          .slices = marker->slices};
    sti_batch_marker(marker->bytes, decision->producer_id, decision->epoch, decision->commit,
                     decision->coordinator_epoch, sti_now_ms(host));
    (void)sti_batch_header_decode(marker->bytes, sizeof marker->bytes, &marker->batch.header, NULL);
    broker_batch_set_payload(&marker->batch, &slice, 1);
}

static void marker_free(struct broker_marker *marker, int status)
{
    (void)status; /* after a failure the transaction is still open, and the leader asks again */
    free(marker);
}

/* End an open transaction with a marker, before all queued batches. Appends are paused. */
static void end_locally(struct broker_partition *part, struct txn_entry *entry, int32_t epoch,
                        int outcome)
{
    struct broker_marker *marker = xcalloc(1, sizeof *marker);
    struct broker_batch_queue queue = {NULL, NULL};

    /* From now on check_marker accepts only this marker. The retry covers a failed append. */
    entry->confirmed = false;
    entry->number = NUMBER_LOCAL;
    entry_schedule(part, entry, RETRY_US);

    if (outcome == STI_OUTCOME_NONE) {
        sti_metric_add(part->broker->metrics.transactions_unknown, 1);
        sti_log(part->broker->host, STI_LOG_WARN, "transaction_unknown",
                "the outcome of an open transaction is not known, so it is aborted",
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index),
                STI_F_INT("producer_id", entry->producer_id));
    }

    broker_partition_ref(part);
    marker->done = marker_free;
    broker_marker_init(marker, part,
                       &(struct broker_decision){.producer_id = entry->producer_id,
                                                 .epoch = epoch,
                                                 .commit = outcome == STI_OUTCOME_COMMIT,
                                                 .number = NUMBER_LOCAL});
    marker->batch.state = BROKER_BATCH_QUEUED;
    queue_push(&queue, &marker->batch);

    pthread_mutex_lock(&part->mu);
    queue_prepend(part, &queue);
    pthread_mutex_unlock(&part->mu);
}

/* ---- verifications --------------------------------------------------------------------------- */

/* Find out if the open transaction of a producer began before the last loss of records. Its marker
 * may then be lost, and in the old protocol a response can be about a later one of the same epoch.
 * @return STI_OK, or an error of storage's `headers` */
static int check_loss(struct broker_partition *part, int64_t producer_id, bool *lost)
{
    const struct txnindex_span *open = open_of(part, producer_id);
    struct sti_batch_header first = {.leader_epoch = -1};
    struct sti_err err;

    *lost = false;
    if (open == NULL || part->role->loss_epoch < 0 || part->role->replica_count == 1) {
        return STI_OK;
    }

    /* An earlier leader that had the marker may have deleted the first batches. */
    int64_t offset = MAX(open->first, broker_local_start(part));
    int rc = broker_read_header(part->log, offset, &first, &err);
    *lost = first.leader_epoch < part->role->loss_epoch;
    return rc == STI_E_OFFSET_OUT_OF_RANGE ? STI_OK : rc;
}

static void apply_response(struct broker_partition *part, struct txn_entry *entry,
                           const struct broker_verification *verification, bool lost)
{
    const struct txnindex_span *open = open_of(part, verification->producer_id);
    bool is_open = verification->status == STI_OK && verification->outcome == STI_OUTCOME_NONE &&
                   verification->number != 0;

    /* A new transaction can follow an open one only after a loss of its marker. The epochs are a
     * precaution: `ask` gets the number of the open one first, and the new one has another. */
    bool other_number = entry->number != 0 && entry->number != verification->number;
    bool replaces = open != NULL && (open->epoch != verification->epoch || other_number);
    bool is_over = verification->status == STI_OK && (!is_open || replaces || lost);

    if (open != NULL && is_over) {
        /* Without a marker, the transaction would block the last stable offset forever. */
        end_locally(part, entry, (int32_t)open->epoch,
                    lost ? STI_OUTCOME_NONE : verification->outcome);
    } else if (is_open) {
        entry->number = verification->number;
        entry->client_key = verification->client_key;
        entry->reported = verification->participant.is_volatile;
        entry_schedule(part, entry, verification->left_ms * UINT64_C(1000) + GRACE_US);

        if (verification->kind == BROKER_ASK_ADD) {
            entry->confirmed = true;
            entry->epoch = verification->epoch;
            memcpy(entry->id, verification->id, sizeof entry->id);
        }
    } else if (open == NULL && (verification->status == STI_OK || !entry->confirmed)) {
        /* The log has nothing of this transaction, so there is nothing to end. */
        entry_free(part, entry);
    } else {
        entry_schedule(part, entry, RETRY_US);
    }
}

static void verification_free(struct broker_verification *verification)
{
    if (verification->urgent) {
        atomic_fetch_sub(&verification->part->broker->partitions->urgent_checks, 1);
    }
    broker_partition_unref(verification->part);
    free(verification);
}

/* Read what apply_response needs from the log. Returns false if that is not possible now. */
static bool prepare_response(struct broker_partition *part,
                             struct broker_verification *verification, bool *lost)
{
    if (broker_partition_snapshot(part).state != BROKER_PART_ONLINE) {
        return false;
    }

    /* A failed append may have dropped the state while the request was in flight. */
    if (broker_producers_load(part, &verification->err) != STI_OK) {
        return false;
    }
    return check_loss(part, verification->producer_id, lost) == STI_OK;
}

static void respond_run(struct sti_task *task)
{
    struct broker_verification *verification =
        STI_CONTAINER_OF(task, struct broker_verification, task);
    struct broker_partition *part = verification->part;

    /* A marker or a new leader epoch may have cancelled this verification. */
    struct txn_entry *entry = entry_find(part, verification->producer_id);
    if (entry != NULL && entry->pending == verification) {
        bool lost = false;
        entry->pending = NULL;
        entry->urgent_us = 0;
        if (verification->status != STI_OK) {
            entry->urgent_us = sti_now_us(part->broker->host) + URGENT_RETRY_US;
        }

        if (!prepare_response(part, verification, &lost)) {
            verification->status = sti_err_set(&verification->err, STI_E_UNAVAILABLE,
                                               "%s-%d is not online", part->topic, part->index);
        }

        /* In this order: apply_response may free the entry, or put a marker before the batches. */
        delayed_release(part, entry, verification);
        apply_response(part, entry, verification, lost);
    }

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
    verification_free(verification);
}

static void responded(struct broker_verification *verification)
{
    if (!broker_log_try_pause_appends(verification->part, &verification->task, BROKER_PAUSE_TASK)) {
        verification_free(verification); /* the close fails the delayed batches */
    }
}

/* True if this is the only replica, and is in storage that is not durable or is moving there.
 * @locks part->mu held */
static bool is_volatile(struct broker_partition *part)
{
    return part->role->replica_count == 1 &&
           (!broker_is_durable(&part->storage) || part->transactions.becomes_volatile);
}

/* Ask for the first delayed batch of the producer, or else about its transaction. An open
 * transaction without a number goes first: its marker needs the number, and the batch may wait for
 * that marker.
 * @param urgent  the verification counts towards URGENT_MAX */
static void ask(struct broker_partition *part, struct txn_entry *entry, bool urgent)
{
    const struct txnindex_span *open = open_of(part, entry->producer_id);
    struct broker_verification *verification = xcalloc(1, sizeof *verification);

    entry->pending = verification;
    *verification = (struct broker_verification){
        .kind = BROKER_ASK_CHECK,
        .producer_id = entry->producer_id,
        .epoch = open != NULL ? (int32_t)open->epoch : entry->epoch,
        .participant = {.partition = part->index, .leader_epoch = part->role->leader_epoch},
        .urgent = urgent,
        .done = responded,
        .part = part,
        .task.run = respond_run};
    memcpy(verification->participant.topic_id, part->topic_id, sizeof part->topic_id);

    /* A timeout can cancel the delayed batch, so its strings are copied under the lock. */
    pthread_mutex_lock(&part->mu);
    verification->participant.is_volatile = is_volatile(part);

    bool needs_number = open != NULL && entry->number == 0;
    const struct broker_batch *batch = needs_number ? NULL : entry->delayed.queue.head;
    if (batch != NULL) {
        verification->kind = BROKER_ASK_ADD;
        verification->epoch = batch->header.producer_epoch;
        verification->must_be_added = (batch->transaction->flags & STI_TRANSACTION_EXPLICIT) != 0;
        (void)snprintf(verification->id, sizeof verification->id, "%s", batch->transaction->id);
    }

    if (batch != NULL && batch->request != NULL) {
        (void)snprintf(verification->principal, sizeof verification->principal, "%s",
                       batch->request->principal);
        (void)snprintf(verification->client_id, sizeof verification->client_id, "%s",
                       batch->request->client_id);
        (void)snprintf(verification->peer, sizeof verification->peer, "%s", batch->request->peer);
    }
    pthread_mutex_unlock(&part->mu);

    entry->is_check = verification->kind == BROKER_ASK_CHECK;

    /* If no batch can be appended before the response, the coordinator gets the flag in time. */
    bool before_first_batch = open == NULL && !entry->confirmed;
    entry->reported =
        verification->participant.is_volatile && (entry->reported || before_first_batch);

    if (urgent) {
        atomic_fetch_add(&part->broker->partitions->urgent_checks, 1);
    }
    broker_partition_ref(part);
    part->broker->partitions->callbacks->ask(part->broker, verification);
}

/* After a loss, do not wait for the coordinator. A follower may have compacted the transaction with
 * a marker that it has truncated since. If it led next, it would not end the transaction.
 * @return true if the transaction is being ended */
static bool end_if_lost(struct broker_partition *part, struct txn_entry *entry)
{
    bool lost;
    if (check_loss(part, entry->producer_id, &lost) != STI_OK || !lost) {
        return false;
    }

    end_locally(part, entry, (int32_t)open_of(part, entry->producer_id)->epoch, STI_OUTCOME_NONE);
    return true;
}

/* True if only the last eighth of the entries is left, which is for clients that have few. */
static bool is_nearly_full(const struct broker_partition *part)
{
    int64_t max = part->broker->partitions->conf->transactions_open_max;
    return part->transactions.entry_count >= max - max / POOL_RESERVE_PART;
}

/* An entry whose client is unknown counts for every client. So it must not wait long for its
 * verification in a nearly full partition. */
static bool is_urgent(const struct broker_partition *part, const struct txn_entry *entry,
                      uint64_t now)
{
    if (entry->client_key != 0 || now < entry->urgent_us) {
        return false;
    }

    return is_nearly_full(part) &&
           atomic_load(&part->broker->partitions->urgent_checks) < URGENT_MAX;
}

/* Ask about the transactions that are new to this leader, or whose time is over. No client pays for
 * these verifications, and all transactions of a client can be due at once. So each run asks only a
 * few, and the others follow every RETRY_US. A batch or a marker causes its own verification at
 * once.
 * @param evicted_end  transactions that began below this offset are due: see
 *                     broker_transactions_evict */
static void ask_due(struct broker_partition *part, int64_t evicted_end)
{
    const struct txnindex_spans *open = &part->transactions.index.open;
    struct list *entries = &part->transactions.entries;
    struct list asked = {0};
    uint64_t now = sti_now_us(part->broker->host);
    uint64_t due = BROKER_NEVER;
    uint32_t checks = 0;

    /* A transaction from an earlier leader has no entry yet. A new entry is due at once. */
    for (uint32_t i = 0; i < open->count; i++) {
        struct txn_entry *entry = entry_get(part, open->spans[i].producer_id);
        if (open->spans[i].first < evicted_end) {
            entry->due_us = now;
        }
    }

    LIST_FOR_EACH (entry, entries, struct txn_entry, node) {
        if (entry->pending != NULL && entry->is_check) {
            checks++;
        }
    }

    LIST_FOR_EACH_SAFE (entry, entries, struct txn_entry, node) {
        bool is_due = entry->pending == NULL && entry->due_us <= now;
        if (is_due && !end_if_lost(part, entry)) {
            bool over_limit = checks >= CHECKS_MAX;
            if (!over_limit || is_urgent(part, entry, now)) {
                ask(part, entry, over_limit);
                checks++;
                list_remove(&entry->node);
                list_push_back(&asked, &entry->node);
            }
        }

        if (entry->pending == NULL) {
            uint64_t next_us = entry->due_us > now ? entry->due_us : now + RETRY_US;
            due = MIN(due, next_us);
        }
    }

    /* These go last, so that verifications that keep failing cannot starve the others. */
    list_move_all(entries, &asked);
    if (due != BROKER_NEVER) {
        broker_verification_schedule(part, due);
    }
}

/* Load the producer state, and ask about open transactions. @thread strand, with appends paused */
static void verification_run(struct sti_task *task)
{
    struct broker_partition *part =
        STI_CONTAINER_OF(task, struct broker_partition, transactions.task);
    uint64_t now = sti_now_us(part->broker->host);
    struct sti_err err;

    sti_err_clear(&err);

    pthread_mutex_lock(&part->mu);
    part->transactions.posted = false;
    int64_t evicted_end = part->transactions.evicted_end;
    part->transactions.evicted_end = 0;

    bool readable = broker_can_read(part);
    bool serves = part->leads && broker_can_append(part);
    pthread_mutex_unlock(&part->mu);

    /* Every reader posts this task, so retry_us keeps a failing load from running all the time. */
    bool may_load = readable && now >= part->transactions.retry_us;
    if (may_load && broker_producers_load(part, &err) != STI_OK) {
        part->transactions.retry_us = now + LOAD_RETRY_US;
        sti_log(part->broker->host, STI_LOG_WARN, "last_stable_unknown", err.msg,
                STI_F_STR("topic", part->topic), STI_F_INT("partition", part->index));
    }

    if (serves && part->transactions.known) {
        ask_due(part, evicted_end);
    } else if (serves) {
        broker_verification_schedule(part, part->transactions.retry_us);
    }

    broker_log_resume_appends(part, BROKER_PAUSE_TASK);
}

bool broker_verification_report_volatile(struct broker_partition *part)
{
    if (part->role->replica_count > 1 || !broker_has_transactions(part->broker)) {
        return true;
    }

    const struct txnindex_spans *open = &part->transactions.index.open;
    uint64_t now = sti_now_us(part->broker->host);

    /* The coordinator of a transaction without an entry has not been contacted yet. */
    bool all = part->transactions.known;
    for (uint32_t i = 0; all && i < open->count; i++) {
        all = entry_find(part, open->spans[i].producer_id) != NULL;
    }

    LIST_FOR_EACH (entry, &part->transactions.entries, struct txn_entry, node) {
        if (!entry->reported) {
            entry->due_us = now;
            all = false;
        }
    }

    if (!all) {
        broker_verification_schedule(part, now);
    }
    return all;
}

void broker_verification_clear(struct broker_partition *part)
{
    pthread_mutex_lock(&part->mu);
    broker_verification_resume(part);
    pthread_mutex_unlock(&part->mu);

    LIST_FOR_EACH_SAFE (entry, &part->transactions.entries, struct txn_entry, node) {
        entry_free(part, entry);
    }

    /* If the timeout has already expired, its callback drops the reference. */
    if (broker_timeout_cancel(&part->broker->timeouts, &part->transactions.timeout)) {
        pthread_mutex_lock(&part->mu);
        part->transactions.due_us = 0;
        pthread_mutex_unlock(&part->mu);
        broker_partition_unref(part);
    }
}

/* ---- batches --------------------------------------------------------------------------------- */

/* Return the rule of transactions that a batch breaks, or NULL. */
static const char *broken_rule(const struct broker_batch *batch)
{
    const struct sti_transaction *t = batch->transaction;
    const struct sti_batch_header *h = &batch->header;
    bool marked = (h->attributes & STI_BATCH_TRANSACTIONAL) != 0;

    if (marked != (t != NULL)) {
        return "a batch is transactional if and only if its request has a transactional id";
    }
    if (marked != producer_id_is_transactional(h->producer_id)) {
        return "a batch is transactional if and only if its producer id was given to a "
               "transactional id";
    }
    if (!marked) {
        return NULL;
    }

    /* With fewer acknowledgements, a failover could lose a part of a committed transaction. */
    if (batch->acks != STI_ACKS_QUORUM) {
        return "a transaction needs acks=quorum";
    }
    if (strlen(t->id) > STI_TRANSACTIONAL_ID_MAX) {
        return "the transactional id is too long";
    }

    bool names_producer = t->producer_id != -1;
    if (names_producer && (t->producer_id != h->producer_id || t->epoch != h->producer_epoch)) {
        return "the batch has another producer id or epoch than its request";
    }
    return NULL;
}

int broker_transaction_check(const struct broker_batch *batch, struct sti_err *err)
{
    const char *rule = broken_rule(batch);
    if (rule != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%.80s-%d: %s", batch->part->topic,
                           batch->part->index, rule);
    }
    return STI_OK;
}

static int check_marker(struct broker_partition *part, const struct broker_marker *marker,
                        struct sti_err *err)
{
    int64_t producer_id = marker->batch.header.producer_id;
    bool is_open = open_of(part, producer_id) != NULL;

    struct txn_entry *entry;
    if (is_open) {
        entry = entry_get(part, producer_id);
    } else {
        entry = entry_find(part, producer_id);
    }

    /* A late marker of an earlier transaction must not end the open one. */
    if (is_open && entry->number != marker->number) {
        if (entry->pending == NULL) {
            ask(part, entry, /* urgent */ false);
        }
        return sti_err_set(err, STI_E_UNAVAILABLE, "the marker may belong to another transaction");
    }

    /* A client can add thousands of empty partitions, and each would get its first files. */
    if (broker_disk_reserve_is_low(part->disk) &&
        part->append.next_offset == broker_local_start(part) && !is_open) {
        return sti_err_set(err, STI_E_DISK_FULL,
                           "the disk is full, and its reserve is not used for empty partitions");
    }
    if (entry == NULL) {
        return STI_OK;
    }

    /* This cancels the verification: its response could open the transaction again. */
    if (has_delayed(part, entry)) {
        /* With the number still set, this asks for the batch. */
        ask(part, entry, /* urgent */ false);
        entry->confirmed = false;
        entry->number = 0;
    } else {
        entry_free(part, entry);
    }

    return STI_OK;
}

/* True if a client may have more than `limit` entries. After a load, some clients are not known
 * yet. */
static bool has_more(const struct broker_partition *part, uint64_t client_key, int64_t limit)
{
    LIST_FOR_EACH (entry, &part->transactions.entries, struct txn_entry, node) {
        if (entry->client_key != client_key && entry->client_key != 0) {
            continue;
        }

        limit--;
        if (limit < 0) {
            return true;
        }
    }
    return false;
}

/* Check that a client may have one more entry. */
static int check_room(const struct broker_partition *part, const struct sti_request *request,
                      struct sti_err *err)
{
    uint64_t client_key = client_key_of(request);
    int64_t max = part->broker->partitions->conf->transactions_open_max;
    int64_t count = part->transactions.entry_count;

    if (!is_nearly_full(part)) {
        return STI_OK;
    }

    /* The last entries are for clients that have few, so that one cannot lock out all others. */
    if (count < max && !has_more(part, client_key, max / POOL_SMALL_PART)) {
        return STI_OK;
    }

    char name[CLIENT_NAME_SIZE];
    client_name_of(request, name);
    return sti_err_set(err, STI_E_THROTTLED,
                       "%.80s-%d has too many open transactions, so %.60s cannot open one "
                       "(broker.transactions_per_partition_max = %lld)",
                       part->topic, part->index, name, (long long)max);
}

int broker_verification_check(struct broker_partition *part, struct broker_batch *batch,
                              struct sti_err *err)
{
    const struct sti_batch_header *header = &batch->header;
    int rc = broker_producers_load(part, err);
    if (rc != STI_OK) {
        return rc;
    }
    if ((header->attributes & STI_BATCH_CONTROL) != 0) {
        return check_marker(part, STI_CONTAINER_OF(batch, struct broker_marker, batch), err);
    }

    struct txn_entry *entry = entry_find(part, header->producer_id);
    if (entry == NULL) {
        /* The limit does not apply to a transaction that is already open in the log. */
        bool is_new = open_of(part, header->producer_id) == NULL;
        if (is_new && check_room(part, batch->request, err) != STI_OK) {
            if (batch->data != NULL) {
                batch->data->retry_after_ms = RETRY_US / 1000;
            }
            return STI_E_THROTTLED;
        }

        entry = entry_get(part, header->producer_id);
        entry->client_key = client_key_of(batch->request);
    }

    if (entry->confirmed && strcmp(entry->id, batch->transaction->id) != 0) {
        return sti_err_set(err, STI_E_UNKNOWN_PRODUCER,
                           "producer id %lld does not belong to this transactional id",
                           (long long)header->producer_id);
    }

    /* Even a verified batch must not overtake delayed ones, or its sequence would have a gap. */
    bool verified = entry->confirmed && entry->epoch == header->producer_epoch;
    return verified && !has_delayed(part, entry) ? STI_OK : BROKER_MUST_DELAY;
}

void broker_verification_delay(struct broker_partition *part, struct broker_batch *batch)
{
    struct txn_entry *entry = entry_find(part, batch->header.producer_id);

    /* A timeout during the append could not cancel the batch, and does not come again. */
    pthread_mutex_lock(&part->mu);
    bool late = batch->timed_out;
    batch->state = late ? BROKER_BATCH_DONE : BROKER_BATCH_QUEUED;

    if (!late) {
        if (entry->delayed.queue.head == NULL) {
            list_push_back(&part->transactions.delayed, &entry->delayed.node);
        }
        queue_push(&entry->delayed.queue, batch);
        batch->delayed = &entry->delayed;
    }
    pthread_mutex_unlock(&part->mu);

    if (late) {
        broker_batches_fail(part, batch, STI_E_TIMED_OUT, "has not joined the transaction in time");
    }
    if (entry->pending != NULL) {
        return;
    }

    /* Without a batch, the verification would be charged to nobody. */
    bool is_unused = late && !entry->confirmed && open_of(part, entry->producer_id) == NULL;
    if (is_unused && !has_delayed(part, entry)) {
        entry_free(part, entry);
    } else {
        ask(part, entry, /* urgent */ false);
    }
}

void broker_verification_set_volatile(struct broker_partition *part, bool moves)
{
    pthread_mutex_lock(&part->mu);
    part->transactions.becomes_volatile = moves;
    pthread_mutex_unlock(&part->mu);
}

void broker_marker_refused(struct broker_partition *part, int64_t producer_id)
{
    const struct txnindex_span *open = txnindex_open(&part->transactions.index, producer_id);

    /* A smaller ISR that is only proposed may still be refused. */
    if (open != NULL && (int64_t)part->role->isr_count < part->role->min_insync) {
        part->transactions.evicted_end = MAX(part->transactions.evicted_end, open->first + 1);
        broker_verification_post(part);
    }
}

void broker_verification_retry(struct broker_partition *part)
{
    part->transactions.retry_us = 0;
    broker_verification_post(part);
}

void broker_verification_init(struct broker_partition *part)
{
    part->transactions.task.run = verification_run;
}

bool broker_marker_admit(struct broker_partition *part, uint32_t max)
{
    _Atomic uint32_t *all = &part->broker->partitions->markers;

    /* Each partition may have one, so that stalled partitions cannot block the others. */
    if (atomic_load(all) >= max && atomic_load(&part->transactions.markers) > 0) {
        return false;
    }

    atomic_fetch_add(all, 1);
    atomic_fetch_add(&part->transactions.markers, 1);
    return true;
}

void broker_marker_release(struct broker_partition *part)
{
    atomic_fetch_sub(&part->broker->partitions->markers, 1);
    atomic_fetch_sub(&part->transactions.markers, 1);
}
