/* producer_retry.c -- what an answer means for a batch and for those behind it: it is reported, or
 * sent again in order.
 *
 * Rounds. After a failure nothing more of the partition is sent until all that was under way has
 * its answer (`failed`). Then the batches to be sent again go before the queue, in their order, one
 * at a time until one is stored. Without idempotence these are the batches that are known not to be
 * stored.
 *
 * Sequence numbers. With idempotence a batch has a number in the current epoch of its partition,
 * and keeps it when it is sent again, so that the broker recognises a batch that it has stored.
 * Epochs are counted by partition: a gap in one partition does not concern batches of others.
 *
 * The broker recognises the last five batches only, and answers may come in another order than the
 * batches were sent. So a new batch waits while the oldest one without a final answer is the fifth
 * before it.
 *
 * Gaps. A batch that is given up may leave a gap (`gap`), and the broker would refuse what follows.
 * So the next batch begins a new epoch, once nothing is under way. Batches in doubt, of which an
 * earlier attempt may be stored, are not given a new number, because they could then be stored
 * twice: they are sent with the old one first, and if the broker refuses it they are reported with
 * an unknown outcome.
 *
 * Time. The delivery timeout of a batch counts from its first record or its first attempt. But a
 * batch may have to wait for its turn, on a slow line or under a quota. So it restarts whenever
 * a batch is stored on the same stream; and for a batch that is under way, when all that was sent
 * before it has its answer. A partition whose batch fails, and not only for a quota, is out of this
 * (`stuck`): others do not help it.
 *
 * Lost records. If the broker misses a number without a gap of ours, its log has lost acknowledged
 * records. The same is true if a new batch gets an offset that was acknowledged before.
 */
#include "producer.h"

#include <sys/param.h>

/* A refusal asks for no pause, since its cause has gone; a server that only refuses gets one. */
enum { IMMEDIATE_RETRIES_MAX = 3, EPOCH_MAX = INT16_MAX, FINISH_WAIT_US = 10000 };

/* ---- producer ids -------------------------------------------------------------------------- */

static int id_parse(struct cl_request *req, const uint8_t *data, size_t len,
                    struct cl_failure *failure)
{
    struct sti_producer *producer = STI_CONTAINER_OF(req, struct sti_producer, id_request);
    Streamit__V1__InitProducerResponse *m =
        streamit__v1__init_producer_response__unpack(NULL, len, data);
    if (m == NULL) {
        return sti_err_set(&failure->err, STI_E_INTERNAL, "InitProducer: malformed response");
    }
    pthread_mutex_lock(&producer->mu);
    producer->id = m->producer_id;
    producer->id_epoch = m->producer_epoch;
    pthread_mutex_unlock(&producer->mu);
    streamit__v1__init_producer_response__free_unpacked(m, NULL);
    return STI_OK;
}

static void id_done(struct cl_request *req, const struct sti_err *err)
{
    struct sti_producer *producer = STI_CONTAINER_OF(req, struct sti_producer, id_request);
    pthread_mutex_lock(&producer->mu);
    producer->id_pending = false;
    if (err != NULL && !cl_may_retry(err->traits, true) && err->code != STI_E_CANCELLED) {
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

/* On the poll thread, since an ask may end while it is being started. */
static void id_fire(struct cl_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, id_timer);
    Streamit__V1__InitProducerRequest request = STREAMIT__V1__INIT_PRODUCER_REQUEST__INIT;
    (void)cancelled;
    producer->id_request.message = &request.base;
    producer->id_request.due_us = cl_due_us(producer->config.delivery_timeout_ms);
    cl_request_start(producer->client, &producer->id_request);
}

static void id_schedule(struct sti_producer *producer)
{
    if (!producer->id_pending) {
        producer->id_pending = true;
        producer->id_timer.fire = id_fire;
        producer->id_request = (struct cl_request){.method = CL_INIT_PRODUCER,
                                                   .idempotent = true, /* ids may stay unused */
                                                   .parse = id_parse,
                                                   .done = id_done};
        producer_timer_start(producer, &producer->id_timer, cl_now_us());
    }
}

/* ---- sequence numbers ---------------------------------------------------------------------- */

void producer_partition_init(struct partition *part)
{
    part->id = -1;
    part->epoch = EPOCH_MAX;
    part->gap = true;
}

/* A batch of an older epoch is not in doubt any more: one before it is known not to be stored. */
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
    if (!part->gap) {
        return oldest == NULL || oldest->epoch != part->epoch ||
               part->numbered - oldest->ordinal < REMEMBERED_BATCHES;
    }
    if (part->pending > 0) {
        return false;
    }
    if (part->epoch < EPOCH_MAX) {
        part->epoch++;
    } else {
        if (producer->id == part->id) { /* used up, or there is none yet */
            producer->id = -1;
        }
        if (producer->id < 0) {
            id_schedule(producer);
            return false;
        }
        part->id = producer->id;
        part->epoch = producer->id_epoch;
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
    if (result->base_offset < 0) {
        return -1; /* with acks none */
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

/* ---- answers ------------------------------------------------------------------------------- */

/* The broker misses a batch before this one, or knows nothing of the producer, so this attempt was
 * not stored. @return false: an earlier one may be, even later than now */
static bool gap_found(struct batch *b, int code)
{
    struct partition *part = b->part;
    if (b != part->sent.head) {
        return true; /* the missing one is sent again before it */
    }
    if (b->in_doubt && (part->gap || code == STI_E_UNKNOWN_PRODUCER)) {
        return false;
    }
    part->lost = part->lost || (code == STI_E_OUT_OF_ORDER_SEQUENCE && !part->gap);
    part->gap = true;
    b->in_doubt = false;
    return true;
}

/* @return true: the batch is sent again, without a pause if `refused` only because of another */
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
    return cl_may_retry(err->traits, true) ||
           cl_topic_leader_is_stale(b->part->topic->topic, code, NULL) ||
           (b->in_doubt && (code == STI_E_IO || code == STI_E_INTERNAL || code == STI_E_POISONED));
}

/* ---- time: what the delivery timeout counts from ---- */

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

/* Note a failure. @return true: the batch goes again */
static bool row_failed(struct batch *b, const struct cl_failure *failure)
{
    struct partition *part = b->part;
    bool idempotent = part->topic->producer->idempotent, refused;
    bool refresh = (failure->err.traits & STI_TRAIT_REFRESH) != 0;
    bool moved = refresh && cl_topic_leader_moved(part->topic->topic, part->index,
                                                  part->stream->conn, failure);
    if ((failure->err.traits & STI_TRAIT_INDEFINITE) != 0) {
        if (!idempotent) {
            return false; /* it may be stored, and those behind it as well */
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
    refused = refused || failure->expired;
    if (!refused) {
        b->last = failure->err;
    }
    if (!refused && !part->stuck && failure->err.code != STI_E_THROTTLED) {
        producer_restart_timeout(part, batch_since_us(b));
        part->stuck = true;
    }
    if (!refused && !moved) {
        part->wait = true;
        part->leaderless = refresh;
        part->elected = failure->err.code == STI_E_NOT_LEADER;
        part->retry_after_ms = MAX(part->retry_after_ms, failure->retry_after_ms);
    }
    return true;
}

static void retry_fire(struct cl_timer *timer, bool cancelled)
{
    struct partition *part = STI_CONTAINER_OF(timer, struct partition, retry);
    struct sti_producer *producer = part->topic->producer;
    (void)cancelled; /* by close, which fails what is left */
    pthread_mutex_lock(&producer->mu);
    part->backing_off = false;
    producer_kick(part);
    producer_busy_end(producer);
}

static void round_end(struct partition *part)
{
    struct sti_producer *producer = part->topic->producer;
    uint64_t wait = 0, now = cl_now_us();
    bool again = part->sent.head != NULL;
    if (again && (part->wait || part->failures > IMMEDIATE_RETRIES_MAX)) {
        wait = cl_backoff_us(producer->client, part->failures, part->retry_after_ms) /
               (part->elected ? CL_ELECTION_BACKOFF_DIVISOR : 1u);
    }
    part->failures++;
    bool leaderless = part->leaderless;
    part->failed = part->wait = part->leaderless = part->elected = false;
    part->retry_after_ms = 0;
    if (again) { /* all that is left among the sent has failed: it goes before what is queued */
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
    /* Those for which the wait is too long need not wait for it. */
    while (wait > 0 && part->queue.head != NULL && part->queue.head->last.code != STI_OK &&
           now + wait >= producer_batch_due_us(part->queue.head)) {
        struct batch *b = part->queue.head;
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

void producer_on_result(struct batch *b, const Streamit__V1__ProduceResult *result,
                        const struct cl_failure *lost)
{
    STI_ASSERT_LOCKED(&b->part->topic->producer->mu);
    struct partition *part = b->part;
    struct cl_failure failure = {.retry_after_ms = 0};
    if (lost != NULL) {
        failure = *lost;
    } else if (result->error != NULL && result->error->code != STREAMIT__V1__ERROR_CODE__OK &&
               result->error->code != STREAMIT__V1__ERROR_CODE__IDEMPOTENT_REPLAY) {
        cl_failure_from_error(&failure, result->error);
        failure.leader_epoch = result->leader_epoch;
    } else {
        part->failures = 0;
        part->stuck = false;
        part->stream->progress_us = cl_now_us();
    }
    part->pending--;
    bool stored = failure.err.code == STI_OK;
    if (stored || !row_failed(b, &failure)) {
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

/* Why a batch that was not sent in time was not. */
static void expiry_reason(const struct batch *b, struct sti_err *err)
{
    const struct partition *part = b->part;
    const struct sti_producer *producer = part->topic->producer;
    const struct pstream *s = part->stream;
    if (s != NULL && s->state != PSTREAM_OPEN && s->last.code != STI_OK && part->pending == 0) {
        *err = s->last;
    } else if (b->last.code != STI_OK) {
        *err = b->last;
    } else if (producer->id_pending && producer->id_request.failure.err.code != STI_OK) {
        *err = producer->id_request.failure.err;
    } else {
        const struct cl_conn *silent = producer->id_pending ? producer->id_request.conn : NULL;
        (void)sti_err_set(err, STI_E_TIMED_OUT, "%.100s-%d: not sent within %u ms%s%.80s%s",
                          part->topic->topic->name, part->index,
                          producer->config.delivery_timeout_ms, silent == NULL ? "" : ": ",
                          silent == NULL ? "" : silent->address,
                          silent == NULL ? "" : " does not answer");
    }
    err->traits &= ~STI_TRAIT_INDEFINITE; /* unless the batch is in doubt, which is added later */
    if (producer_in_doubt(b) && err->code != b->last.code) {
        (void)sti_err_wrap(err, err->code, "%s-%d: no answer, the records may be stored",
                           part->topic->topic->name, part->index);
    }
}

/* Report a batch whose time is over. @return false: not now. @locks producer->mu held, dropped
 * meanwhile */
static bool batch_expire(struct batch *b)
{
    struct partition *part = b->part;
    const struct sti_producer *producer = part->topic->producer;
    struct sti_err err;
    if (b->state == BATCH_FINISHING || b->reported) {
        return false;
    }
    if (b->state == BATCH_SENT) {
        if (cl_now_us() < producer_batch_due_us(b) + CL_DEADLINE_SLACK_US) {
            return false; /* the server's own word shall come first */
        }
        (void)sti_err_set(&err, STI_E_TIMED_OUT, "%.100s-%d: no answer from %.80s within %u ms",
                          part->topic->topic->name, part->index, part->stream->conn->address,
                          producer->config.delivery_timeout_ms);
        producer_batch_report(b, NULL, &err);
        b->reported = true; /* it stays among the sent ones until its answer comes */
        if (producer->idempotent) {
            producer_stream_cancel(part->stream); /* those behind it can be sent again */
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

void producer_expiry_fire(struct cl_timer *timer, bool cancelled)
{
    struct sti_producer *producer = STI_CONTAINER_OF(timer, struct sti_producer, expiry);
    uint64_t timeout_us = (uint64_t)producer->config.delivery_timeout_ms * 1000u;
    pthread_mutex_lock(&producer->mu);
    producer->expiry_armed = false;
    uint64_t now = cl_now_us(), next = now + timeout_us;
    struct batch *b = cancelled ? NULL : batch_of(list_first(&producer->unreported));
    while (b != NULL && b->first_us + timeout_us <= now) {
        uint64_t due = producer_batch_due_us(b);
        if (due <= now && batch_expire(b)) {
            b = batch_of(list_first(&producer->unreported)); /* the lock was dropped: start over */
            next = now + timeout_us;
            continue;
        }
        if (due <= now) {
            due = b->state == BATCH_SENT ? due + CL_DEADLINE_SLACK_US : now + FINISH_WAIT_US;
        }
        next = MIN(next, due);
        b = batch_of(list_next(&producer->unreported, &b->node));
    }
    if (b != NULL && b->first_us + timeout_us < next) { /* all newer ones have longer */
        next = b->first_us + timeout_us;
    }
    if (!cancelled && !list_is_empty(&producer->unreported)) {
        producer_expiry_arm(producer, next);
    }
    producer_busy_end(producer);
}
