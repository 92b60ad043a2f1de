/* producer_transaction.c -- begins, commits and aborts the transactions of a producer.
 *
 *     IDLE --begin--> OPEN --commit--> FLUSHING --all stored--> DECIDING --stored--> IDLE
 *                      |  <--a failure--'-------------------------'
 *                      '--abort--> ABORTING --stored, nothing in flight--> IDLE
 *
 * The servers begin a transaction with its first batch or offset. Its end returns a new epoch,
 * which fences whatever is still on its way, and in which all sequence numbers start at 0.
 *
 * Failures. The first failure in a transaction stops the producer (`stopped`), so that nothing more
 * is sent. Only an abort starts it again. A refusal of the coordinator stops it for ever (BROKEN).
 *
 * FENCED has two causes: the servers have aborted the transaction, or another producer has taken
 * the id. InitProducer with the old epoch succeeds only after the first. So a failed batch always
 * asks for an abort, and the abort finds out which it was.
 */
#include "member.h"
#include "producer.h"
#include "streamit/transactions.h"

/* ---- errors ---------------------------------------------------------------------------------- */

static int give(struct sti_err *err, const struct sti_err *own)
{
    if (own->code != STI_OK && err != NULL) {
        *err = *own;
    }
    return own->code;
}

struct sti_err producer_transaction_failure(const struct sti_err *cause)
{
    struct sti_err err = *cause;
    int code = cause->code;

    /* After these errors the application can abort, and try the transaction again. */
    bool retriable = (cause->traits & STI_TRAIT_RETRIABLE) != 0;
    bool producer_outdated = code == STI_E_FENCED || code == STI_E_UNKNOWN_PRODUCER ||
                             code == STI_E_OUT_OF_ORDER_SEQUENCE;
    bool expired = code == STI_E_UNKNOWN_MEMBER || code == STI_E_NO_TRANSACTION;
    if (retriable || producer_outdated || expired) {
        (void)sti_err_set(&err, STI_E_MUST_ABORT, "%s: %.220s", sti_status_name(code), cause->msg);
    }

    err.traits = 0;
    return err;
}

/* Stop the producer with `err`, unless an earlier failure has. @locks producer->mu held */
static void stop(struct sti_producer *producer, const struct sti_err *err)
{
    if (!producer->stopped) {
        producer->stopped = true;
        producer->stop_err = *err;
        pthread_cond_broadcast(&producer->changed); /* waiting sends return */
        producer_fail_queued(producer, NULL);
    }
}

/* Give the open transaction up; `err` becomes the first failure. @locks producer->mu held */
static void fail(struct sti_producer *producer, struct sti_err *err)
{
    *err = producer_transaction_failure(err);
    producer->transaction.state = TRANSACTION_OPEN;
    stop(producer, err);
    *err = producer->stop_err;
}

/* Mark the error of a request to the coordinator as one to retry, or else as the end of the
 * producer.
 * @locks producer->mu held */
static void retry_or_close(struct sti_producer *producer, struct sti_err *err)
{
    if ((err->traits & STI_TRAIT_RETRIABLE) != 0 || err->code == STI_E_CANCELLED) {
        err->traits |= STI_TRAIT_RETRIABLE;
        return;
    }

    err->traits |= STI_TRAIT_FATAL | (producer->transaction.in_doubt ? STI_TRAIT_INDEFINITE : 0u);
    producer->transaction.state = TRANSACTION_BROKEN;
    stop(producer, err);
    producer->stop_err = *err;
}

/* ---- requests to the coordinator; producer->mu is held, and released meanwhile --------------- */

static Streamit__V1__Transaction current(struct sti_producer *producer)
{
    Streamit__V1__Transaction name = STREAMIT__V1__TRANSACTION__INIT;
    name.id = producer->transaction.id;
    name.producer_id = producer->id;
    name.epoch = producer->id_epoch;
    return name;
}

/* Send a request whose response has the producer id and epoch of the next transaction. */
static int request_run(struct sti_producer *producer, enum client_method method,
                       const ProtobufCMessage *message, uint32_t timeout_ms, struct sti_err *err)
{
    producer->id_request =
        (struct client_request){.method = method,
                                .message = message,
                                .idempotent = true,
                                .due_us = client_due_us(timeout_ms),
                                .closing = producer->transaction.closing,
                                .coordinator = &producer->transaction.coordinator,
                                .parse = producer_id_parse};
    sti_err_clear(err);
    pthread_mutex_unlock(&producer->mu);

    int rc = client_request_run(producer->client, &producer->id_request, err);

    pthread_mutex_lock(&producer->mu);
    producer->transaction.used = producer->transaction.used && rc != STI_OK;
    return rc;
}

static int init(struct sti_producer *producer, struct sti_err *err)
{
    Streamit__V1__InitProducerRequest request = STREAMIT__V1__INIT_PRODUCER_REQUEST__INIT;
    Streamit__V1__Transaction previous = current(producer);

    request.transactional_id = previous.id;
    request.timeout_ms = producer->config.transaction_timeout_ms;
    request.previous = producer->id < 0 ? NULL : &previous;
    return request_run(producer, CLIENT_INIT_PRODUCER, &request.base,
                       producer->config.delivery_timeout_ms, err);
}

static int end(struct sti_producer *producer, bool commit, uint32_t timeout_ms, struct sti_err *err)
{
    Streamit__V1__EndTransactionRequest request = STREAMIT__V1__END_TRANSACTION_REQUEST__INIT;
    Streamit__V1__Transaction name = current(producer);
    request.transaction = &name;
    request.commit = commit;
    return request_run(producer, CLIENT_END_TRANSACTION, &request.base, timeout_ms, err);
}

/* ---- the steps; producer->mu is held, and released meanwhile --------------------------------- */

static void begin(struct sti_producer *producer, struct sti_err *err)
{
    struct transaction *t = &producer->transaction;

    if (producer->id < 0 && init(producer, err) != STI_OK) {
        retry_or_close(producer, err);
        return;
    }

    t->state = TRANSACTION_OPEN;
    t->offsets_in_doubt = false;
}

static void send_offsets(struct sti_producer *producer, struct sti_consumer *consumer,
                         const struct sti_assigned *offsets, size_t count, struct sti_err *err)
{
    struct transaction *t = &producer->transaction;
    struct commit_transaction commit = {.name = current(producer)};

    if (producer->stopped) {
        *err = producer->stop_err;
        return;
    }

    if (t->offsets_in_doubt) {
        (void)sti_err_set(err, STI_E_MUST_ABORT,
                          "a delayed attempt to send earlier offsets could replace these");
    } else {
        producer->flushing++; /* the records are stored while the offsets are */
        producer_kick_all(producer);
        pthread_mutex_unlock(&producer->mu);

        (void)commit_in_transaction(consumer, &commit, offsets, count, err);
        pthread_mutex_lock(&producer->mu);
        producer->flushing--;
        t->used = t->used || commit.sent;
        t->offsets_in_doubt = commit.in_doubt;
    }

    if (err->code != STI_OK) {
        fail(producer, err);
    }
}

static void decide(struct sti_producer *producer, struct sti_err *err)
{
    struct transaction *t = &producer->transaction;
    int rc = end(producer, true, producer->config.delivery_timeout_ms, err);
    bool refused = rc == STI_E_FENCED || rc == STI_E_UNKNOWN_PRODUCER ||
                   rc == STI_E_PERMISSION_DENIED || rc == STI_E_UNAUTHENTICATED;

    /* Only a refusal of the first attempt proves that the commit has not taken effect. */
    if (!refused || producer->id_request.failures > 1) {
        t->in_doubt = true;
    }

    struct sti_err cause = *err;
    bool aborted = rc == STI_E_MUST_ABORT || rc == STI_E_NO_TRANSACTION;

    /* An id that the coordinator has forgotten says nothing about an earlier attempt. */
    if (rc == STI_E_FENCED || (rc == STI_E_UNKNOWN_PRODUCER && !t->in_doubt)) {
        aborted = init(producer, err) == STI_OK;
    }

    if (rc == STI_OK || aborted) {
        t->in_doubt = false;
    }

    if (rc == STI_OK) {
        t->state = TRANSACTION_IDLE;
    } else if (aborted) {
        *err = cause;
        fail(producer, err);
    } else {
        retry_or_close(producer, err);
    }
}

static void commit(struct sti_producer *producer, struct sti_err *err)
{
    struct transaction *t = &producer->transaction;
    if (t->state == TRANSACTION_OPEN && !producer->stopped) {
        t->state = TRANSACTION_FLUSHING;
        producer_flush(producer,
                       client_due_us(UINT32_MAX)); /* the delivery timeout limits the wait */

        if (producer->stopped) {
            t->state = TRANSACTION_OPEN; /* a batch has failed: the application must abort */
        } else if (t->used) {
            t->state = TRANSACTION_DECIDING;
        } else {
            t->state = TRANSACTION_IDLE; /* an empty transaction needs no request */
        }
    }

    if (t->state == TRANSACTION_DECIDING) {
        decide(producer, err);
    } else if (producer->stopped) {
        *err = producer->stop_err;
    }
}

static bool is_quiet(const struct sti_producer *producer)
{
    for (const struct sti_producer_topic *t = producer->topics; t != NULL; t = t->next) {
        for (int32_t i = 0; i < t->count; i++) {
            if (t->parts[i]->pending > 0) {
                return false;
            }
        }
    }
    return producer->outstanding == 0;
}

static void stop_for_abort(struct sti_producer *producer)
{
    struct sti_err err;
    (void)sti_err_set(&err, STI_E_NO_TRANSACTION, "the transaction is being aborted");
    producer->transaction.state = TRANSACTION_ABORTING;
    stop(producer, &err);
}

static void abort_open(struct sti_producer *producer, struct sti_consumer *consumer,
                       struct sti_err *err)
{
    struct transaction *t = &producer->transaction;

    stop_for_abort(producer);
    int rc = t->used ? end(producer, false, producer->config.delivery_timeout_ms, err) : STI_OK;
    if (rc == STI_E_FENCED || rc == STI_E_UNKNOWN_PRODUCER) {
        rc = init(producer, err);
    }

    /* Most responses have arrived by now. The others would be of no use. */
    producer_streams_cancel(producer);
    producer->waiting++;

    while (!is_quiet(producer)) {
        pthread_cond_wait(&producer->changed, &producer->mu);
    }

    producer->waiting--;
    if (rc == STI_OK && consumer != NULL) {
        pthread_mutex_unlock(&producer->mu);
        rc = commit_rewind(consumer, err);
        pthread_mutex_lock(&producer->mu);
    }

    if (rc != STI_OK) {
        retry_or_close(producer, err);
        return;
    }

    t->state = TRANSACTION_IDLE;
    producer->stopped = false;
}

void producer_transaction_close(struct sti_producer *producer, uint32_t timeout_ms)
{
    struct sti_err err;

    pthread_mutex_lock(&producer->mu);
    if (producer->transaction.state != TRANSACTION_BROKEN) {
        producer->busy++;
        stop_for_abort(producer);
        if (producer->transaction.used && !producer->transaction.calling) {
            producer->transaction.closing = true;
            (void)end(producer, false, timeout_ms, &err);
        }
        producer->busy--;
    }
    pthread_mutex_unlock(&producer->mu);
}

/* ---- the interface --------------------------------------------------------------------------- */

#define IN(state) (1u << TRANSACTION_##state)

/* Check a call, and take the lock if it is allowed.
 * @param states  those in which it is allowed */
static bool enter(struct sti_producer *producer, const struct sti_consumer *consumer,
                  unsigned states, struct sti_err *err)
{
    static const char *const reasons[] = {
        [TRANSACTION_NONE] = "the producer has no transactional_id",
        [TRANSACTION_IDLE] = "no transaction is open: call sti_producer_begin",
        [TRANSACTION_OPEN] = "a transaction is open: commit or abort it",
        [TRANSACTION_DECIDING] = "the transaction may be committed: repeat the commit",
        [TRANSACTION_ABORTING] = "the transaction is being aborted: repeat the abort"};
    struct transaction *t = &producer->transaction;

    sti_err_clear(err);

    pthread_mutex_lock(&producer->mu);
    if (client_on_poll_thread(producer->client)) {
        (void)sti_err_set(err, STI_E_WOULD_BLOCK, "not from a callback: the call would wait");
    } else if (t->calling) {
        (void)sti_err_set(err, STI_E_PRECONDITION, "another thread is using the transaction");
    } else if (t->state == TRANSACTION_BROKEN) {
        *err = producer->stop_err;
    } else if ((states & 1u << t->state) == 0) {
        (void)sti_err_set(err,
                          t->state == TRANSACTION_IDLE ? STI_E_NO_TRANSACTION : STI_E_PRECONDITION,
                          "%s", reasons[t->state]);
    } else if (consumer != NULL &&
               (consumer->member == NULL || consumer->member->config.commit_interval_ms != 0)) {
        (void)sti_err_set(err, STI_E_PRECONDITION,
                          "a consumer in transactions must subscribe with commit_interval_ms = 0");
    } else {
        t->calling = true;
        producer->busy++;
        return true;
    }
    pthread_mutex_unlock(&producer->mu);
    return false;
}

static void leave(struct sti_producer *producer)
{
    producer->transaction.calling = false;
    producer_busy_end(producer);
}

int sti_producer_begin(struct sti_producer *producer, struct sti_err *err)
{
    struct sti_err own;

    if (enter(producer, NULL, IN(IDLE), &own)) {
        begin(producer, &own);
        leave(producer);
    }
    return give(err, &own);
}

int sti_producer_send_offsets(struct sti_producer *producer, struct sti_consumer *consumer,
                              const struct sti_assigned *offsets, size_t count, struct sti_err *err)
{
    struct sti_err own;
    if (consumer == NULL) {
        return sti_err_set(err, STI_E_PRECONDITION, "offsets need a consumer");
    }

    if (enter(producer, consumer, IN(OPEN), &own)) {
        send_offsets(producer, consumer, offsets, count, &own);
        leave(producer);
    }
    return give(err, &own);
}

int sti_producer_commit(struct sti_producer *producer, struct sti_err *err)
{
    struct sti_err own;

    if (enter(producer, NULL, IN(OPEN) | IN(DECIDING), &own)) {
        commit(producer, &own);
        leave(producer);
    }
    return give(err, &own);
}

int sti_producer_abort(struct sti_producer *producer, struct sti_consumer *consumer,
                       struct sti_err *err)
{
    struct sti_err own;

    if (enter(producer, consumer, IN(OPEN) | IN(ABORTING), &own)) {
        abort_open(producer, consumer, &own);
        leave(producer);
    }
    return give(err, &own);
}
