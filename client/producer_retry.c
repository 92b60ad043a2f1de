/* producer_retry.c -- handles the result of a batch: reports it, or retries it in order.
 *
 * Rounds. After a failure, the partition sends nothing until every batch in flight has its response
 * (`failed`). The batches to retry then go to the front of the queue, and are sent one at a time
 * until one is stored. Without idempotence, only batches that are known not to be stored are
 * retried.
 *
 * Sequence numbers. With idempotence, a batch gets a sequence number in the current producer epoch
 * and keeps it for retries, so that the broker detects duplicates. Each partition has its own
 * epoch, so a gap in one partition does not affect the others.
 *
 * The broker remembers only the last five batches, and responses may arrive out of order. So a new
 * batch waits while the fifth batch before it has no final result.
 *
 * Gaps. A failed batch may leave a gap in the sequence (`gap`), and the broker would refuse later
 * batches. So the next batch starts a new epoch, once nothing is in flight. A batch is *in doubt*
 * if an earlier attempt may be stored. A new number could store it twice, so it is retried with the
 * old one. If the broker refuses that, the batch is reported with an unknown outcome.
 *
 * Refused ids. An id belongs to the principal that got it. If the first batch of an epoch gets
 * UNKNOWN_PRODUCER, the id is no longer accepted, and the partition continues with a new one.
 *
 * Transactions. There the coordinator chooses the epoch, so a gap fails the transaction instead.
 *
 * Timeout. The delivery timeout of a batch starts with its first record or its first attempt. A
 * batch may wait long for its turn on a slow network or under a quota. So the timeout restarts
 * whenever a batch is stored on the same stream, and for a batch in flight when all earlier
 * requests have their responses. It does not restart for a partition whose batch has failed for a
 * reason other than throttling (`stuck`). The wait after a refusal by a quota never counts.
 *
 * Lost records. The log has lost acknowledged records if the broker reports a gap that the producer
 * did not cause, or if a new batch gets an offset that was already acknowledged.
 */
#include "producer.h"

#include <string.h>

#include "streamit/minmax.h"

/* A batch that was refused because an earlier one failed is retried without backoff, but only
 * IMMEDIATE_RETRIES_MAX times in a row. */
enum { IMMEDIATE_RETRIES_MAX = 3, EPOCH_MAX = INT16_MAX, FINISH_WAIT_US = 10000 };

/* ---- producer ids -------------------------------------------------------------------------- */

int producer_id_parse(struct client_request *req)
{
    struct sti_producer *producer = STI_CONTAINER_OF(req, struct sti_producer, id_request);
    const Streamit__V1__InitProducerResponse *init = req->response;
    const Streamit__V1__EndTransactionResponse *end = req->response;
    bool ended = req->method == CLIENT_END_TRANSACTION;

    pthread_mutex_lock(&producer->mu);
    producer->id = ended ? end->producer_id : init->producer_id;
    producer->id_epoch = ended ? end->producer_epoch : init->producer_epoch;
    pthread_mutex_unlock(&producer->mu);
    return STI_OK;
}

/* Restart the timeouts of the batches if a quota has delayed the pending request for the id.
 * That request has a timeout of its own. */
static void id_check_throttled(struct sti_producer *producer)
{
    if (producer->id_pending && atomic_load(&producer->id_throttled_us) > 0) {
        uint64_t now = client_now_us();
        LIST_FOR_EACH (b, &producer->unreported, struct batch, node) {
            producer_restart_timeout(b->part, now);
        }
    }
}

static void id_done(struct client_request *req, const struct sti_err *err)
{
    struct sti_producer *producer = STI_CONTAINER_OF(req, struct sti_producer, id_request);

    pthread_mutex_lock(&producer->mu);
    id_check_throttled(producer);
    atomic_store(&producer->id_throttled_us, 0);
    producer->id_pending = false;

    if (err != NULL && !client_may_retry(err->traits, true) && err->code != STI_E_CANCELLED) {
        struct sti_err reason = *err;
        (void)sti_err_wrap(&reason, err->code,
                           err->code == STI_E_UNSUPPORTED
                               ? "this server has no idempotence: upgrade it, or switch "
                                 "idempotence off in the producer"
                               : "no producer id for idempotence");
        producer_fail_queued(producer, &reason);
    }

    producer_kick_all(producer);
    producer_busy_end(producer);
}

/* Start the request from a timer, without the lock, because it may end within
 * client_request_start. */
static void id_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, id_timer);
    Streamit__V1__InitProducerRequest request = STREAMIT__V1__INIT_PRODUCER_REQUEST__INIT;
    (void)cancelled;

    producer->id_request.message = &request.base;
    producer->id_request.due_us = client_due_us(producer->config.delivery_timeout_ms);
    producer->id_request.throttled_us = &producer->id_throttled_us;
    client_request_start(producer->client, &producer->id_request);
}

static void id_schedule(struct sti_producer *producer)
{
    if (!producer->id_pending) {
        producer->id_pending = true;
        producer->id_timer.fire = id_fire;
        producer->id_request = (struct client_request){.method = CLIENT_INIT_PRODUCER,
                                                       /* An unused id does no harm. */
                                                       .idempotent = true,
                                                       .parse = producer_id_parse,
                                                       .done = id_done};
        producer_timer_start(producer, &producer->id_timer, client_now_us());
    }
}

/* ---- sequence numbers ---------------------------------------------------------------------- */

void producer_partition_init(struct partition *part)
{
    part->id = -1;
    part->epoch = EPOCH_MAX;
    part->gap = true;
}

/* A batch of an older epoch is not in doubt: an earlier batch is known not to be stored. */
bool producer_in_doubt(const struct batch *b)
{
    return b->in_doubt && b->epoch == b->part->epoch;
}

bool producer_can_assign_sequence(struct partition *part)
{
    struct sti_producer *producer = part->topic->producer;
    const struct batch *next = part->queue.head, *oldest = part->sent.head;
    if (!producer->idempotent || (next != NULL && producer_in_doubt(next))) {
        return true;
    }

    if (producer_is_transactional(producer)) {
        if (part->id != producer->id || part->epoch != producer->id_epoch) {
            part->id = producer->id;
            part->epoch = producer->id_epoch;
            part->sequence = 0;
        }
        part->gap = false; /* a failure of this transaction would have stopped the producer */
        producer->transaction.used = true;
    }

    if (!part->gap) {
        return oldest == NULL || oldest->epoch != part->epoch ||
               part->numbered - oldest->ordinal < REMEMBERED_BATCHES;
    }
    if (part->pending > 0) {
        return false;
    }

    if (part->epoch < EPOCH_MAX && !part->id_refused) {
        part->epoch++;
    } else {
        if (producer->id == part->id) { /* it is used up or refused, or there is no id yet */
            producer->id = -1;
        }

        if (producer->id < 0) {
            id_schedule(producer);
            return false;
        }

        part->id = producer->id;
        part->epoch = producer->id_epoch;
        part->id_refused = false;

        for (struct batch *b = part->queue.head; b != NULL; b = b->next) {
            b->epoch = -1; /* an epoch of the old id can equal the new one */
        }
    }

    part->sequence = 0;
    part->gap = false;
    return true;
}

void producer_assign_sequence(struct batch *b)
{
    struct partition *part = b->part;
    if (part->topic->producer->idempotent && b->epoch != part->epoch) {
        b->epoch = part->epoch;
        b->sequence = part->sequence;
        b->in_doubt = false;
        b->ordinal = part->numbered++;
        part->sequence = (int32_t)(((uint32_t)b->sequence + b->count) & INT32_MAX);
    }

    if (!b->in_doubt) {
        b->acked_end = part->acked_end;
        b->losses = part->losses;
    }
}

int64_t producer_lost_end(struct batch *b, const Streamit__V1__ProduceResult *result)
{
    struct partition *part = b->part;
    int64_t end = result->base_offset + b->count;

    if (result->base_offset < 0 || memcmp(b->topic_id, part->topic->id, sizeof b->topic_id) != 0) {
        return -1; /* with acks none, or the topic was deleted meanwhile */
    }

    if (!part->lost && (result->base_offset >= b->acked_end || b->losses != part->losses)) {
        part->acked_end = MAX(part->acked_end, end);
        return -1;
    }

    part->lost = false;
    part->losses++;
    part->acked_end = end;
    return b->acked_end;
}

/* ---- results --------------------------------------------------------------------------------- */

/* Handle OUT_OF_ORDER_SEQUENCE or UNKNOWN_PRODUCER: this attempt was not stored. Returns false if
 * the batch cannot be retried, because an earlier attempt may be stored, now or later. */
static bool gap_found(struct batch *b, int code)
{
    struct partition *part = b->part;
    if (b != part->sent.head) {
        return true; /* the missing batch is retried before this one */
    }

    bool may_be_stored = b->in_doubt && (part->gap || code == STI_E_UNKNOWN_PRODUCER);
    if (producer_is_transactional(part->topic->producer) || may_be_stored) {
        return false;
    }

    if (code == STI_E_OUT_OF_ORDER_SEQUENCE && !part->gap) {
        part->lost = true;
    }
    if (code == STI_E_UNKNOWN_PRODUCER && b->sequence == 0) {
        part->id_refused = true;
    }
    part->gap = true;
    b->in_doubt = false;
    return true;
}

/* Return true if the batch is to be retried.
 * @param refused  out: it failed only because of an earlier batch, so it needs no backoff */
static bool should_retry(struct batch *b, const struct sti_err *err, bool *refused)
{
    const struct sti_producer *producer = b->part->topic->producer;
    int code = err->code;

    *refused = code == STI_E_PRECONDITION && (err->traits & STI_TRAIT_RETRIABLE) != 0;
    if (b->reported || producer->closing || producer->stopped || code == STI_E_CANCELLED) {
        return false;
    }

    if (code == STI_E_OUT_OF_ORDER_SEQUENCE || code == STI_E_UNKNOWN_PRODUCER) {
        *refused = gap_found(b, code);
        return *refused;
    }

    if (client_may_retry(err->traits, true) ||
        client_topic_leader_is_stale(b->part->topic->topic, code, b->topic_id)) {
        return true;
    }

    /* A fault of the server does not tell whether a batch in doubt is stored. A retry can. */
    bool server_fault = code == STI_E_IO || code == STI_E_INTERNAL || code == STI_E_POISONED;
    return b->in_doubt && server_fault;
}

/* ---- the start of the delivery timeout ------------------------------------------------------- */

static uint64_t later(uint64_t a, uint64_t b)
{
    return a > b ? a : b;
}

void producer_restart_timeout(struct partition *part, uint64_t since_us)
{
    part->since_us = later(part->since_us, since_us);
}

static uint64_t batch_since_us(const struct batch *b)
{
    const struct partition *part = b->part;
    const struct pstream *s = part->stream;
    uint64_t since = later(later(b->first_us, b->sent_us), part->since_us);

    if (part->stuck || s == NULL) {
        return since;
    }

    bool pending = b->state == BATCH_SENT && s->requests != NULL;
    return later(since, pending ? s->requests->since_us : s->progress_us);
}

uint64_t producer_batch_due_us(const struct batch *b)
{
    return batch_since_us(b) +
           (uint64_t)b->part->topic->producer->config.delivery_timeout_ms * 1000u;
}

/* Record the failure of a batch. Returns true if it is to be retried. */
static bool attempt_failed(struct batch *b, const struct client_failure *failure)
{
    struct partition *part = b->part;
    bool idempotent = part->topic->producer->idempotent, refused;
    bool refresh = (failure->err.traits & STI_TRAIT_REFRESH) != 0;
    bool moved = refresh && client_topic_leader_moved(part->topic->topic, part->index,
                                                      part->stream->conn, failure);

    if (failure->err.code == STI_E_UNKNOWN_TOPIC) { /* a batch with a topic id creates no topic */
        client_topic_auto_create_start(part->topic->topic);
    }

    if ((failure->err.traits & STI_TRAIT_INDEFINITE) != 0) {
        if (!idempotent) {
            return false; /* this batch and later ones may be stored */
        }
        b->in_doubt = true;
    }

    part->failed = true;
    if (!idempotent && b->id > part->resume_id) {
        part->resume_id = b->id;
    }
    if (!should_retry(b, &failure->err, &refused)) {
        return false;
    }

    b->state = BATCH_FAILED;
    refused = refused || failure->at_once;
    if (!refused) {
        b->last = failure->err;
    }

    if (!refused && !part->stuck && failure->err.code != STI_E_THROTTLED) {
        producer_restart_timeout(part, batch_since_us(b));
        part->stuck = true;
    }

    if (failure->over_quota) {
        part->over_quota = true;
        client_notify_throttled(part->topic->producer->client, failure);
    }

    if (!refused && !moved) {
        part->wait = true;
        part->leaderless = refresh;
        part->elected = failure->err.code == STI_E_NOT_LEADER;
        part->retry_after_ms = MAX(part->retry_after_ms, failure->retry_after_ms);
    }

    return true;
}

static void retry_fire(struct client_timer *timer, bool cancelled)
{
    struct partition *part = STI_CONTAINER_OF(timer, struct partition, retry);
    struct sti_producer *producer = part->topic->producer;
    (void)cancelled; /* a close cancels the timer, and fails the remaining batches */

    pthread_mutex_lock(&producer->mu);
    part->backing_off = false;
    producer_kick(part);
    producer_busy_end(producer);
}

static void round_end(struct partition *part)
{
    struct sti_producer *producer = part->topic->producer;
    uint64_t now = client_now_us();
    bool again = part->sent.head != NULL;

    uint64_t wait = 0;
    if (again && (part->wait || part->failures > IMMEDIATE_RETRIES_MAX)) {
        wait = client_backoff_us(producer->client, part->failures, part->retry_after_ms);
        if (part->elected) {
            wait /= CLIENT_ELECTION_BACKOFF_DIVISOR;
        }
    }

    /* Throttle time does not count toward the delivery timeout. */
    if (again && part->over_quota) {
        uint64_t since_us = part->stuck ? batch_since_us(part->sent.head) : now;
        producer_restart_timeout(part, since_us + wait);
    }

    part->failures++;
    bool leaderless = part->leaderless;
    part->failed = part->wait = part->leaderless = part->elected = part->over_quota = false;
    part->retry_after_ms = 0;

    if (again) { /* move the failed batches to the front of the queue */
        struct batch_list back = part->sent;
        for (struct batch *b = back.head; b != NULL; b = b->next) {
            b->state = BATCH_READY;
        }

        back.tail->next = part->queue.head;
        part->queue.head = back.head;

        if (part->queue.tail == NULL) {
            part->queue.tail = back.tail;
        }
        part->sent = (struct batch_list){NULL, NULL};
    }

    /* Fail batches now whose delivery timeout would end during the backoff. */
    while (wait > 0 && part->queue.head != NULL) {
        struct batch *b = part->queue.head;
        if (b->last.code == STI_OK || now + wait < producer_batch_due_us(b)) {
            break;
        }

        struct sti_err err = b->last;
        (void)batch_list_remove(&part->queue, b);
        producer_batch_end(b, NULL, &err);
    }

    if (wait > 0 && !part->backing_off && part->queue.head != NULL) {
        part->backing_off = true;
        part->retry.fire = retry_fire;
        part->retry.awaits_leader = leaderless;
        producer_timer_start(producer, &part->retry, now + wait);
    } else {
        producer_kick(part);
    }
}

void producer_resume(struct partition *part)
{
    if (part->pending == 0 && part->failed) {
        round_end(part);
    } else {
        producer_kick(part);
    }
}

/* Tell the topic who has stored a batch, unless nothing has changed since the last one. */
static void leader_acked(const struct batch *b, int32_t epoch)
{
    struct partition *part = b->part;
    if (epoch > 0 && (epoch != part->acked_epoch || part->version != part->acked_version)) {
        part->acked_epoch = epoch;
        part->acked_version = part->version;
        client_topic_leader_acked(part->topic->topic, part->index, part->stream->conn, epoch,
                                  b->topic_id);
    }
}

/* A former leader lacks the newer batches, so what it says about sequence numbers means nothing. */
static void ignore_former_leader(const struct partition *part, struct client_failure *failure)
{
    int code = failure->err.code;
    if ((code == STI_E_OUT_OF_ORDER_SEQUENCE || code == STI_E_UNKNOWN_PRODUCER) &&
        client_topic_leader_is_former(part->topic->topic, part->index, part->stream->conn)) {
        (void)sti_err_set(&failure->err, STI_E_NOT_LEADER,
                          "%.100s-%d: %.80s is no longer the leader", part->topic->topic->name,
                          part->index, part->stream->conn->address);
    }
}

void producer_on_result(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct client_failure *lost)
{
    STI_ASSERT_LOCKED(&b->part->topic->producer->mu);
    struct partition *part = b->part;
    struct client_failure failure = {.retry_after_ms = 0};
    if (lost != NULL) {
        failure = *lost;
    } else if (result->error != NULL && result->error->code != STREAMIT__V1__ERROR_CODE__OK &&
               result->error->code != STREAMIT__V1__ERROR_CODE__IDEMPOTENT_REPLAY) {
        client_failure_from_error(&failure, result->error);
        failure.leader_epoch = result->leader_epoch;
        if (result->known_refused_record_case != 0 && (uint32_t)result->refused_record < b->count) {
            b->refused_record = result->refused_record;
        }
        ignore_former_leader(part, &failure);
    } else {
        leader_acked(b, result->leader_epoch);
        part->failures = 0;
        part->stuck = false;
        part->stream->progress_us = client_now_us();
    }

    part->pending--;
    produce_window_leave(&part->in_flight, b->len, client_now_us());

    bool stored = failure.err.code == STI_OK;
    if (stored || !attempt_failed(b, &failure)) {
        (void)batch_list_remove(&part->sent, b);
        producer_batch_end(b, stored ? result : NULL, stored ? NULL : &failure.err);
    }
    producer_resume(part);
}

/* ---- the delivery timeout ------------------------------------------------------------------ */

void producer_expiry_arm(struct sti_producer *producer, uint64_t due_us)
{
    if (!producer->expiry_armed) {
        producer->expiry_armed = true;
        producer_timer_start(producer, &producer->expiry, due_us);
    }
}

/* Find the error to report for a queued batch that has timed out. */
static void expiry_reason(const struct batch *b, struct sti_err *err)
{
    const struct partition *part = b->part;
    const struct sti_producer *producer = part->topic->producer;
    const struct pstream *s = part->stream;

    /* The error that has delayed the batch says more than "timed out". */
    bool stream_is_down = s != NULL && s->state != PSTREAM_OPEN && s->last.code != STI_OK;
    if (stream_is_down && part->pending == 0) {
        *err = s->last;
    } else if (b->last.code != STI_OK) {
        *err = b->last;
    } else if (producer->id_pending && producer->id_request.failure.err.code != STI_OK) {
        *err = producer->id_request.failure.err;
    } else {
        const struct client_conn *silent = producer->id_pending ? producer->id_request.conn : NULL;
        (void)sti_err_set(err, STI_E_TIMED_OUT, "%.100s-%d: not sent within %u ms%s%.80s%s",
                          part->topic->topic->name, part->index,
                          producer->config.delivery_timeout_ms, silent == NULL ? "" : ": ",
                          silent == NULL ? "" : silent->address,
                          silent == NULL ? "" : " does not respond");
    }

    err->traits &= ~STI_TRAIT_INDEFINITE; /* producer_batch_end sets it for a batch in doubt */
    if (producer_in_doubt(b) && err->code != b->last.code) {
        (void)sti_err_wrap(err, err->code, "%s-%d: no response, the records may be stored",
                           part->topic->topic->name, part->index);
    }
}

/* Report a batch that has timed out. Returns false if that is not possible yet.
 * @locks producer->mu held, released meanwhile */
static bool batch_expire(struct batch *b)
{
    struct partition *part = b->part;
    const struct sti_producer *producer = part->topic->producer;
    struct sti_err err;

    if (b->state == BATCH_FINISHING || b->reported) {
        return false;
    }

    if (b->state == BATCH_SENT) {
        if (client_now_us() < producer_batch_due_us(b) + CLIENT_DEADLINE_SLACK_US) {
            return false; /* give the server time to report its own timeout */
        }

        (void)sti_err_set(
            &err, STI_E_TIMED_OUT,
            "%.100s-%d: no response from %.80s within %u ms, the records may be stored",
            part->topic->topic->name, part->index, part->stream->conn->address,
            producer->config.delivery_timeout_ms);
        producer_batch_report(b, NULL, &err);
        b->reported = true; /* it stays in part->sent until its response arrives */

        if (producer->idempotent) {
            producer_stream_cancel(part->stream); /* so that later batches can be retried */
        }
        return true;
    }

    expiry_reason(b, &err);
    if (b->state == BATCH_OPEN) {
        (void)producer_open_take(part);
    } else if (!batch_list_remove(&part->queue, b)) {
        (void)batch_list_remove(&part->sent, b);
    }

    producer_batch_end(b, NULL, &err);
    return true;
}

static struct batch *batch_of(struct list_node *node)
{
    return LIST_OBJECT(node, struct batch, node);
}

void producer_expiry_fire(struct client_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, expiry);
    uint64_t timeout_us = (uint64_t)producer->config.delivery_timeout_ms * 1000u;

    pthread_mutex_lock(&producer->mu);
    producer->expiry_armed = false;
    id_check_throttled(producer);
    uint64_t now = client_now_us(), next = now + timeout_us;

    struct batch *b = cancelled ? NULL : batch_of(list_first(&producer->unreported));
    while (b != NULL && b->first_us + timeout_us <= now) {
        uint64_t due = producer_batch_due_us(b);
        if (due <= now && batch_expire(b)) {
            /* The lock was released: start again. */
            b = batch_of(list_first(&producer->unreported));
            next = now + timeout_us;
            continue;
        }

        if (due <= now) {
            due = b->state == BATCH_SENT ? due + CLIENT_DEADLINE_SLACK_US : now + FINISH_WAIT_US;
        }

        next = MIN(next, due);
        b = batch_of(list_next(&producer->unreported, &b->node));
    }

    if (b != NULL && b->first_us + timeout_us < next) { /* newer batches time out later */
        next = b->first_us + timeout_us;
    }
    if (!cancelled && !list_is_empty(&producer->unreported)) {
        producer_expiry_arm(producer, next);
    }

    producer_busy_end(producer);
}
