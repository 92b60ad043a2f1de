/* leader_fetch.c -- receives the positions of followers, and responds to their fetches.
 *
 * A fetch is delayed until there are records for the follower, at most for fetch_wait_ms. Replicas
 * with pending updates are queued, so an idle partition costs nothing. An entry in `updates` causes
 * a response; an entry in `watermarks` is only added to the next one.
 *
 * A responder builds one response at a time. It takes replicas from the queues, reads the log for
 * those that want records, and adds their results until the response is full. A read may complete
 * during its call or later on any thread. Both sides set `handoff`, and the second one continues.
 *
 * A response starts on the thread that caused it, which may be a network thread or inside an
 * append: a thread switch costs more than reading what was just written. The response moves to the
 * executor if a read would block, or after INLINE_RESULTS_MAX results.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"
#include "lib/base/period.h"

enum {
    INLINE_RESULTS_MAX = 16,
    WAIT_PERIODS = 5, /* in fetch_wait_ms; by default each is 100 ms, like those of Raft */
    /* The limits of a response and of one partition in it, unless the link needs more. */
    USUAL_BYTES = 4 << 20,
    USUAL_PARTITION_BYTES = 1 << 20,
    MEASURED_BYTES_MIN = 256 << 10, /* a smaller response says little about the rate of a link */
    TRANSFER_ROUND_TRIPS = 8,
    TRANSFER_US_MAX = 2000000
};

struct isr_response {
    struct isr_responder *responder;
    bool is_inline; /* the current thread must not block */
    uint64_t begun_us;
    struct sti_peer_incoming *incoming;
    struct isr_replica *replica; /* the replica that is being read; holds its partition */
    struct sti_replica_read read;
    struct sti_storage_read records; /* of `read` */
    atomic_int handoff;              /* enum read_state */
    int status;
    uint32_t request_id;
    uint64_t session;
    uint32_t slice_count; /* slices of records, after the first slice for head and results */
    uint64_t bytes;       /* the length of all records */
    uint64_t bytes_max, fetch_bytes; /* the hard and the soft limit for `bytes` */
    uint64_t partition_bytes;        /* the soft limit for one read */
    struct sti_slice slices[STI_PEER_SLICE_MAX];
    struct isr_head head; /* `results` follows without padding */
    struct isr_fetch_result results[ISR_PARTITIONS_MAX];
};

enum read_state {
    READ_CALLED,    /* the call has not returned yet */
    READ_PENDING,   /* it has, so read_done continues the response */
    READ_ABANDONED, /* the same, but another response has replaced this one */
    READ_DONE
};

enum { ABANDONED_MAX = 8 }; /* for each responder */

static void response_continue(struct isr_response *resp);
static bool response_on_read(struct isr_response *resp);
static void response_send(struct isr_response *resp);

/* ---- pending updates ------------------------------------------------------------------------- */

/* True if a fetch is delayed, and no thread has taken on its response. @locks responder->mu held */
static bool can_schedule(const struct isr_responder *responder)
{
    return responder->waiting != NULL && !responder->responding && !responder->posted;
}

void isr_queue_update(struct isr_replica *r, enum isr_update what, struct isr_deferred *deferred)
{
    STI_ASSERT_LOCKED(&r->part->mu);
    struct isr_responder *responder = r->responder;
    if (atomic_load(&r->part->closed)) {
        return;
    }

    pthread_mutex_lock(&responder->mu);
    bool becomes_urgent = what == ISR_RECORDS && !r->urgent;
    /* The follower keeps the pieces of each unfinished batch, so finish one before the next. */
    bool continues_batch = becomes_urgent && r->piece_position > 0;
    if (what == ISR_FIRST || continues_batch) {
        list_remove(&r->link);
        list_push_front(&responder->updates, &r->link);
    } else if (becomes_urgent) {
        isr_move_to(&responder->updates, &r->link);
    } else if (!list_is_linked(&r->link)) {
        isr_move_to(&responder->watermarks, &r->link);
    }
    if (what != ISR_WATERMARK) {
        r->urgent = true;
    }

    /* A response takes part->mu, so the caller starts it after unlocking. `posted` keeps the
     * responder out of the chains of other threads. */
    if (r->urgent && deferred != NULL && can_schedule(responder)) {
        responder->posted = true;
        responder->deferred_next = deferred->responder;
        deferred->responder = responder;
    }
    pthread_mutex_unlock(&responder->mu);
}

void isr_cancel_update(struct isr_replica *r)
{
    STI_ASSERT_LOCKED(&r->part->mu);
    struct isr_responder *responder = r->responder;

    pthread_mutex_lock(&responder->mu);
    list_remove(&r->link);
    r->urgent = false;
    pthread_mutex_unlock(&responder->mu);
}

/* Post a task if a delayed fetch can get its response. @locks responder->mu held */
static void schedule_response(struct isr_responder *responder)
{
    STI_ASSERT_LOCKED(&responder->mu);

    if (can_schedule(responder) && !list_is_empty(&responder->updates)) {
        responder->posted = true;
        isr_post(responder->node->isr, &responder->task);
    }
}

/* Dequeue the next replica with a pending update, and take a reference to its partition. */
static struct isr_replica *pop_update(struct isr_responder *responder)
{
    pthread_mutex_lock(&responder->mu);
    struct list *list = &responder->updates;
    if (list_is_empty(list)) {
        list = &responder->watermarks;
    }

    struct isr_replica *r = LIST_OBJECT(list_first(list), struct isr_replica, link);
    if (r != NULL) {
        list_remove(&r->link);
        r->urgent = false;
        (void)atomic_fetch_add(&r->part->refs, 1);
    }
    pthread_mutex_unlock(&responder->mu);
    return r;
}

/* ---- the size of a response ------------------------------------------------------------------ */

/* Measure the link when a fetch arrives. The link is idle for one round trip after each response,
 * so a response should take several. But new records wait behind it, so it must not be larger than
 * that, or take long on a slow or throttled link.
 * @locks responder->mu held */
static void measure_link(struct isr_responder *responder, uint64_t now_us)
{
    STI_ASSERT_LOCKED(&responder->mu);
    uint64_t sent_us = atomic_load(&responder->sent_us);
    if (sent_us == 0) {
        return;
    }

    uint64_t elapsed_us = MAX(now_us - sent_us, 1);
    responder->round_trip_us = MIN(responder->round_trip_us, elapsed_us);

    uint64_t bytes = atomic_load(&responder->sent_bytes);
    if (bytes >= MEASURED_BYTES_MIN) {
        uint64_t transfer_us =
            MIN(TRANSFER_ROUND_TRIPS * responder->round_trip_us, TRANSFER_US_MAX);
        responder->link_bytes = bytes * transfer_us / elapsed_us;
        responder->measured_us = now_us;
    }
}

/* Set the limits on the bytes of a response that has just begun. @locks responder->mu held */
static void response_set_limits(struct isr_response *resp)
{
    const struct isr_responder *responder = resp->responder;
    const struct isr_node *node = responder->node;
    bool is_recent = resp->begun_us < responder->measured_us + TRANSFER_US_MAX;
    uint64_t link_bytes = is_recent ? responder->link_bytes : 0;

    uint64_t allowed = atomic_load(&node->fetch_bytes);
    uint64_t wanted = MAX(link_bytes, USUAL_BYTES);
    resp->bytes_max = atomic_load(&node->response_bytes_max);
    allowed = MIN(allowed, resp->bytes_max);
    resp->fetch_bytes = MIN(wanted, allowed);

    wanted = MAX(link_bytes, USUAL_PARTITION_BYTES);
    resp->partition_bytes = MIN(wanted, (uint64_t)node->isr->conf->fetch_partition_bytes);
}

/* ---- building a response --------------------------------------------------------------------- */

static void result_init(struct isr_fetch_result *result, const uint8_t topic_id[16],
                        int32_t partition, int32_t leader_epoch, uint32_t request_id, int status)
{
    *result = (struct isr_fetch_result){.partition = partition,
                                        .leader_epoch = leader_epoch,
                                        .request_id = request_id,
                                        .status = status,
                                        .diverging_offset = -1,
                                        .diverging_epoch = -1};
    memcpy(result->topic_id, topic_id, sizeof result->topic_id);
}

/* Add a result with the partition's high watermark and log start. @locks part->mu held */
static struct isr_fetch_result *result_add(struct isr_response *resp,
                                           const struct isr_partition *part, uint32_t request_id,
                                           int status)
{
    STI_ASSERT_LOCKED(&part->mu);
    STI_ASSERT(resp->head.count < ISR_PARTITIONS_MAX);
    struct isr_fetch_result *result = &resp->results[resp->head.count++];

    result_init(result, part->topic_id, part->index, part->leader_epoch, request_id, status);
    result->high_watermark = part->high_watermark;
    result->log_start = part->log_start;
    return result;
}

/* True for a validation before the first high watermark of a leader epoch. A failover waits for
 * it. */
static bool is_takeover(const struct isr_replica *r)
{
    return r->validate && !r->part->watermark_reported;
}

/* True if further reads must wait for the next response. */
static bool is_full(const struct isr_response *resp)
{
    return resp->bytes >= resp->fetch_bytes || resp->slice_count + 1 >= STI_PEER_SLICE_MAX;
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    struct isr_response *resp = op->user;
    (void)err;
    resp->status = status;

    int state = atomic_exchange(&resp->handoff, READ_DONE);
    if (state == READ_CALLED) {
        return; /* response_continue continues */
    }

    bool has_room = response_on_read(resp);
    if (has_room && state != READ_ABANDONED) {
        response_continue(resp);
    } else {
        response_send(resp);
    }
}

/* Prepare the read of the records that a replica has requested. @locks part->mu held */
static void read_init(struct isr_response *resp, const struct isr_replica *r)
{
    STI_ASSERT_LOCKED(&r->part->mu);
    uint64_t left = resp->fetch_bytes - resp->bytes;
    uint64_t limit = resp->partition_bytes;

    if (r->validate && isr_is_live(resp->responder) && r->written_end < r->part->high_watermark) {
        limit = 1; /* one batch, because the follower is about to move to the catch-up channel */
    }

    resp->request_id = r->request_id;
    resp->records = (struct sti_storage_read){
        .struct_size = sizeof resp->records,
        .flags = resp->is_inline ? STI_READ_MEMORY | STI_READ_NO_WAIT : STI_READ_MEMORY,
        .offset = r->written_end,
        .max_bytes = MIN(left, limit),
        .slices = &resp->slices[resp->slice_count + 1],
        .slice_max = STI_PEER_SLICE_MAX - 1 - resp->slice_count};
    resp->read = (struct sti_replica_read){.struct_size = sizeof resp->read,
                                           .leader_epoch = r->part->leader_epoch,
                                           .last_epoch = r->last_epoch,
                                           .done = read_done,
                                           .user = resp,
                                           .read = &resp->records};

    if (!is_takeover(r)) {
        resp->read.flags = STI_REPLICA_MAY_WAIT;
    }
}

/* Add results for the queued replicas, up to the next one that wants records, and prepare its read.
 * @return false if the response is complete */
static bool response_next_read(struct isr_response *resp)
{
    struct isr_responder *responder = resp->responder;
    while (resp->head.count < ISR_PARTITIONS_MAX) {
        struct isr_replica *r = pop_update(responder);
        if (r == NULL) {
            return false;
        }

        /* The role or the session may have changed since the replica was queued. A validation needs
         * a read even at the log end, because the read compares the epochs. */
        struct isr_partition *part = r->part;
        pthread_mutex_lock(&part->mu);
        bool current =
            part->leads && r->responder == resp->responder && r->session == resp->session;
        bool wants =
            current && r->wants_records && (r->validate || r->written_end < part->written_end);

        bool full = wants && is_full(resp);
        if (full) {
            isr_queue_update(r, ISR_FIRST, NULL);
        } else if (wants) {
            read_init(resp, r);
            resp->replica = r;
        } else if (current && r->matched) {
            (void)result_add(resp, part, 0, STI_OK);
        }
        pthread_mutex_unlock(&part->mu);

        if (wants && !full) {
            /* The reference to the partition stays until the read is processed. */
            return true;
        }

        isr_unref(part);
        if (full) {
            return false;
        }
    }

    return false;
}

/* Reduce the slices of a read to `len` bytes from `position` on, and release the others. */
static void read_narrow(struct sti_storage_read *read, uint64_t position, uint64_t len)
{
    uint32_t kept = 0;
    for (uint32_t i = 0; i < read->slice_count; i++) {
        struct sti_slice slice = read->slices[i];
        uint64_t skipped = MIN(position, slice.len);
        uint64_t taken = MIN(len, slice.len - skipped);
        position -= skipped;
        len -= taken;

        if (taken > 0) {
            slice.data += skipped;
            slice.file_pos += skipped;
            slice.len = taken;
            read->slices[kept++] = slice;
        } else {
            sti_slice_release(&slice);
        }
    }

    read->slice_count = kept;
}

/* Make `result` the next piece of the batch that was read.
 * @return its length
 * @locks part->mu held */
static uint64_t piece_fill(struct isr_response *resp, struct isr_replica *r,
                           struct isr_fetch_result *result)
{
    STI_ASSERT_LOCKED(&r->part->mu);
    uint64_t batch_bytes = resp->records.bytes;
    uint64_t position = r->piece_position < batch_bytes ? r->piece_position : 0;
    uint64_t len = MIN(batch_bytes - position, resp->bytes_max);

    read_narrow(&resp->records, position, len);
    r->piece_position = position + len;
    result->status = STI_E_MESSAGE_TOO_LARGE;
    result->piece_position = (int64_t)position;
    result->batch_bytes = (uint32_t)batch_bytes;
    return len;
}

/* Add the result for a completed read. @return false if its records do not fit
 * @locks part->mu held */
static bool response_add_read(struct isr_response *resp, struct isr_replica *r,
                              struct isr_deferred *deferred)
{
    STI_ASSERT_LOCKED(&r->part->mu);
    const struct sti_storage_read *read = &resp->records;
    bool diverges = resp->status == STI_OK && resp->read.diverging_offset >= 0;
    bool agrees = resp->status == STI_OK && !diverges;
    uint64_t bytes = agrees ? read->bytes : 0;

    /* The first records always fit, in pieces if necessary. */
    if (resp->bytes > 0 && resp->bytes + bytes > resp->bytes_max) {
        return false;
    }

    if (agrees && r->validate) {
        isr_lead_matched(r, deferred);
    }

    /* An empty read leaves the request open, so the next append is sent without a round trip. */
    bool completes = !agrees || bytes > 0;
    r->wants_records = !completes;
    if (completes && r->served_us == 0) {
        r->served_us = resp->begun_us;
    }

    struct isr_fetch_result *result =
        result_add(resp, r->part, completes ? resp->request_id : 0, resp->status);

    if (diverges) {
        result->diverging_offset = resp->read.diverging_offset;
        result->diverging_epoch = resp->read.diverging_epoch;
    } else if (bytes > resp->bytes_max) { /* a read exceeds its limit only for a single batch */
        bytes = piece_fill(resp, r, result);
    }

    result->log_start = MAX(result->log_start, resp->read.log_start);
    result->bytes = (uint32_t)bytes;
    if (bytes > 0) {
        resp->slice_count += read->slice_count;
    }

    resp->bytes += bytes;
    return true;
}

/* Process a completed read. @return false if the response is full */
static bool response_on_read(struct isr_response *resp)
{
    struct isr_replica *r = resp->replica;
    struct isr_partition *part = r->part;
    struct isr_deferred deferred = {.change = NULL};
    uint32_t slice_count = resp->slice_count;
    bool fits = true;

    /* The read ran without the lock. Drop its records unless the same request is still open. */
    pthread_mutex_lock(&part->mu);
    bool same_epoch = part->leads && part->leader_epoch == resp->read.leader_epoch;
    bool same_session = r->responder == resp->responder && r->session == resp->session;
    bool same_request = r->request_id == resp->request_id && r->wants_records;
    if (same_epoch && same_session && same_request) {
        fits = response_add_read(resp, r, &deferred);
        if (!fits) {
            isr_queue_update(r, ISR_FIRST, NULL);
        }
    }
    pthread_mutex_unlock(&part->mu);

    isr_run_deferred(part, &deferred);
    if (resp->slice_count == slice_count) { /* the response does not use the records */
        for (uint32_t i = 0; i < resp->records.slice_count; i++) {
            sti_slice_release(&resp->records.slices[i]);
        }
    }

    isr_unref(part);
    return fits;
}

static void response_send(struct isr_response *resp)
{
    struct isr_responder *responder = resp->responder;
    struct isr *isr = responder->node->isr;
    resp->slices[0] = sti_slice_borrow(
        &resp->head, sizeof resp->head + resp->head.count * sizeof(struct isr_fetch_result));

    /* Store these first: the next fetch measures the link by them, and can arrive at once. */
    atomic_store(&responder->sent_bytes, resp->bytes);
    atomic_store(&responder->sent_us, sti_now_us(isr->host));
    isr->peer->respond(resp->incoming, STI_OK, NULL, resp->slices, resp->slice_count + 1);

    for (uint32_t i = 1; i <= resp->slice_count; i++) {
        sti_slice_release(&resp->slices[i]);
    }
    sti_metric_add(isr->metrics.served_bytes, resp->bytes);
    (void)atomic_fetch_add(&responder->node->speed.bytes, resp->bytes);

    pthread_mutex_lock(&responder->mu);
    if (resp == responder->response) {
        STI_ASSERT(responder->responding);
        responder->responding = false;
        schedule_response(responder);
    } else {
        /* A newer session has replaced this response: see response_abandon. */
        responder->abandoned--;
        free(resp);
    }
    pthread_mutex_unlock(&responder->mu);
    isr_task_ended(isr);
}

/* Queue the current replica again, because its read has not begun. */
static void response_put_back(struct isr_response *resp)
{
    struct isr_replica *r = resp->replica;
    struct isr_partition *part = r->part;

    pthread_mutex_lock(&part->mu);
    if (r->responder == resp->responder && r->wants_records) {
        isr_queue_update(r, ISR_FIRST, NULL);
    }
    pthread_mutex_unlock(&part->mu);
    isr_unref(part);
}

/* Continue the response on the executor. */
static void response_offload(struct isr_response *resp)
{
    struct isr_responder *responder = resp->responder;

    response_put_back(resp);

    pthread_mutex_lock(&responder->mu);
    responder->offloaded = true;

    /* Otherwise a task or a flush is on its way, and will see `offloaded`. */
    if (!responder->posted) {
        responder->posted = true;
        isr_post(responder->node->isr, &responder->task);
    }
    pthread_mutex_unlock(&responder->mu);
}

static void response_continue(struct isr_response *resp)
{
    while (response_next_read(resp)) {
        struct isr_partition *part = resp->replica->part;

        /* This status stays if isr_ops_begin finds the partition closed. */
        int rc = STI_E_UNAVAILABLE;
        int called = READ_CALLED;

        atomic_store(&resp->handoff, READ_CALLED);
        if (resp->is_inline && resp->head.count >= INLINE_RESULTS_MAX) {
            rc = STI_E_WOULD_BLOCK;
        } else if (isr_ops_begin(part)) {
            rc = part->ops->read(part->ctx, &resp->read);
            isr_ops_end(part);
        }

        if (rc == STI_E_WOULD_BLOCK && resp->is_inline) {
            response_offload(resp);
            return;
        }

        /* If the read has ended already, this loop goes on, so the stack does not grow. */
        if (rc != STI_OK) {
            resp->status = rc;
        } else if (atomic_compare_exchange_strong(&resp->handoff, &called, READ_PENDING)) {
            return; /* read_done continues */
        }

        if (!response_on_read(resp)) {
            break;
        }
    }

    response_send(resp);
}

enum begin_mode {
    BEGIN_INLINE,      /* on a thread that must not block */
    BEGIN_ON_EXECUTOR, /* reads may block */
    BEGIN_AT_DEADLINE  /* likewise, and respond even without updates */
};

/* Start the response to the delayed fetch, if there are updates. */
static void response_begin(struct isr_responder *responder, enum begin_mode mode)
{
    pthread_mutex_lock(&responder->mu);
    struct isr_response *resp = responder->response; /* owned by the thread that sets responding */
    bool begins = responder->waiting != NULL && !responder->responding &&
                  (mode == BEGIN_AT_DEADLINE || !list_is_empty(&responder->updates));
    if (!begins) {
        pthread_mutex_unlock(&responder->mu);
        return;
    }

    resp->incoming = responder->waiting;
    resp->session = atomic_load(&responder->session);
    resp->head = (struct isr_head){.version = ISR_WIRE_VERSION, .session = responder->number};
    resp->slice_count = 0;
    resp->bytes = 0;
    resp->is_inline = mode == BEGIN_INLINE;
    resp->begun_us = sti_now_us(responder->node->isr->host);
    response_set_limits(resp);

    /* The response counts as a task until it is sent, so that `stop` waits for it. */
    responder->waiting = NULL;
    responder->responding = true;
    (void)atomic_fetch_add(&responder->node->isr->tasks, 1);
    pthread_mutex_unlock(&responder->mu);

    response_continue(resp);
}

static void responder_run(struct sti_task *task)
{
    struct isr_responder *responder = STI_CONTAINER_OF(task, struct isr_responder, task);

    pthread_mutex_lock(&responder->mu);
    bool offloaded = responder->offloaded;
    responder->posted = responder->offloaded = false;
    pthread_mutex_unlock(&responder->mu);

    if (offloaded) {
        responder->response->is_inline = false;
        response_continue(responder->response);
    } else {
        response_begin(responder, BEGIN_ON_EXECUTOR);
    }
    isr_task_ended(responder->node->isr);
}

void isr_responder_flush(struct isr_responder *responder)
{
    pthread_mutex_lock(&responder->mu);
    bool offloaded = responder->offloaded; /* an offloaded response has not posted its task */
    responder->posted = offloaded;

    if (offloaded) {
        isr_post(responder->node->isr, &responder->task);
    }
    pthread_mutex_unlock(&responder->mu);

    if (!offloaded) {
        response_begin(responder, BEGIN_INLINE);
    }
}

static void timer_run(struct sti_task *task)
{
    struct isr_responder *responder = STI_CONTAINER_OF(task, struct isr_responder, timer.task);
    struct isr *isr = responder->node->isr;

    pthread_mutex_lock(&responder->mu);
    bool due = responder->waiting != NULL && responder->deadline_us <= sti_now_us(isr->host);
    responder->armed = responder->waiting != NULL && !due;
    if (responder->armed) { /* a later fetch is delayed now */
        isr_arm(isr, &responder->timer, responder->deadline_us);
    }
    pthread_mutex_unlock(&responder->mu);

    if (due) {
        response_begin(responder, BEGIN_AT_DEADLINE);
    }
    isr_task_ended(isr);
}

/* ---- requests -------------------------------------------------------------------------------- */

static void refuse(struct isr *isr, struct sti_peer_incoming *incoming, int status)
{
    isr->peer->respond(incoming, status, NULL, NULL, 0);
}

/* Replace the response of an old session if it waits for a read. That disk may hang, and the
 * follower also needs the partitions of other disks.
 * @locks responder->mu held */
static void response_abandon(struct isr_responder *responder)
{
    if (!responder->responding || responder->abandoned == ABANDONED_MAX) {
        return;
    }

    struct isr_response *next = xcalloc(1, sizeof *next);
    int pending = READ_PENDING;
    if (!atomic_compare_exchange_strong(&responder->response->handoff, &pending, READ_ABANDONED)) {
        free(next);
        return;
    }

    next->responder = responder;
    responder->response = next;
    responder->responding = false;
    responder->abandoned++;
}

/* Find or start the session of a request.
 * @param left  out: the delayed fetch of a replaced session, which the caller refuses
 * @return STI_OK, STI_E_UNAVAILABLE (unknown incarnation), STI_E_CANCELLED (old session) */
static int session_find(struct isr_responder *responder, const struct isr_head *head,
                        uint64_t *session, struct sti_peer_incoming **left)
{
    int rc = STI_OK;
    *left = NULL;
    if (head->incarnation != atomic_load(&responder->node->incarnation)) {
        return STI_E_UNAVAILABLE; /* an old process, or one that this node does not know yet */
    }

    /* A follower's session numbers begin again when it restarts, so they compare only within one
     * incarnation. */
    pthread_mutex_lock(&responder->mu);
    bool same = head->incarnation == responder->incarnation;
    if (same && head->session < responder->number) {
        rc = STI_E_CANCELLED;
    } else if (!same || head->session > responder->number) {
        *left = responder->waiting;
        responder->waiting = NULL;
        responder->number = head->session;
        responder->round_trip_us = UINT64_MAX;
        responder->incarnation = head->incarnation;

        /* From here on, no position of the old session counts. */
        (void)atomic_fetch_add(&responder->session, 1);
        response_abandon(responder);
    }

    *session = atomic_load(&responder->session);
    pthread_mutex_unlock(&responder->mu);
    return rc;
}

/* Process one position. @return as isr_lead_position */
static int process_position(struct isr_responder *responder, uint64_t session,
                            const struct isr_position *position, int64_t log_start)
{
    struct isr_partition *part =
        isr_find(responder->node->isr, position->topic_id, position->partition);
    struct isr_deferred deferred = {.change = NULL};

    if (part == NULL) {
        return STI_E_NOT_LEADER;
    }

    pthread_mutex_lock(&part->mu);
    int rc = isr_lead_position(part, responder, session, position, log_start, &deferred);
    pthread_mutex_unlock(&part->mu);

    isr_run_deferred(part, &deferred);
    isr_unref(part);
    return rc;
}

/* Delay a fetch, or respond at once if there are updates. */
static void fetch_delay(struct isr_responder *responder, uint64_t session,
                        struct sti_peer_incoming *incoming)
{
    struct isr *isr = responder->node->isr;
    bool updates = false;

    atomic_store(&responder->node->response_bytes_max,
                 isr_records_max(incoming->response_bytes_max));

    pthread_mutex_lock(&responder->mu);
    bool current = session == atomic_load(&responder->session) && responder->waiting == NULL &&
                   !atomic_load(&isr->stopping);
    if (current) {
        uint64_t now_us = sti_now_us(isr->host);
        measure_link(responder, now_us);
        responder->waiting = incoming;

        /* Round the deadline down, so that the timers of all idle channels share their wake-ups. */
        uint64_t wait_us = (uint64_t)isr->conf->fetch_wait_ms * 1000u;
        uint64_t period_us = wait_us / WAIT_PERIODS;
        responder->deadline_us = period_next_us(now_us + wait_us - period_us, period_us);

        /* The timer is not moved for each fetch. If it fires early, it arms itself again. */
        if (!responder->armed) {
            responder->armed = true;
            isr_arm(isr, &responder->timer, responder->deadline_us);
        }

        updates =
            !list_is_empty(&responder->updates) && !responder->posted && !responder->responding;
    }
    pthread_mutex_unlock(&responder->mu);

    if (!current) {
        refuse(isr, incoming, STI_E_CANCELLED);
    } else if (updates) {
        response_begin(responder, BEGIN_INLINE);
    }
}

/* A slow response delays the records and the positions of all partitions. So a heartbeat counts as
 * progress for all of them, if a response is in transit. */
static void on_heartbeat(struct isr_responder *responder)
{
    pthread_mutex_lock(&responder->mu);
    bool in_transit = responder->waiting == NULL && !responder->responding;
    pthread_mutex_unlock(&responder->mu);

    if (in_transit) {
        isr_note_progress(responder, 0);
    }
}

/* Read the head of a request, and check its length.
 * @param starts  out: the log starts after the positions; empty if the request has none */
static bool request_parse(struct cursor *cursor, struct isr_head *head, struct cursor *starts)
{
    if (!cursor_copy(cursor, head, sizeof *head)) {
        return false;
    }
    if (head->count > ISR_PARTITIONS_MAX || head->version < ISR_WIRE_VERSION ||
        head->version > ISR_WIRE_STARTS) {
        return false;
    }

    *starts = *cursor;
    if (!cursor_copy(starts, NULL, head->count * sizeof(struct isr_position))) {
        return false;
    }

    size_t trailer_len = head->version == ISR_WIRE_STARTS ? head->count * sizeof(int64_t) : 0;
    return starts->left == trailer_len;
}

/* Return the next log start of a request, or INT64_MAX if it has none. */
static int64_t next_start(struct cursor *starts)
{
    int64_t start;
    return cursor_copy(starts, &start, sizeof start) ? start : INT64_MAX;
}

/* A response that lists the refused positions. */
struct refusals {
    struct isr_head head;
    struct isr_fetch_result results[];
};

void isr_handle_request(void *ctx, struct sti_peer_incoming *incoming)
{
    struct isr *isr = ctx;
    struct isr_node *node = isr_node(isr, incoming->from_node);

    if (strcmp(incoming->method, ISR_RANGE) == 0) {
        isr_range_handle(isr, incoming);
        return;
    }

    struct cursor cursor = cursor_of_slices(incoming->request, incoming->request_count);
    struct cursor starts;
    struct isr_head head;
    if (!request_parse(&cursor, &head, &starts) || head.channel >= node->channel_count) {
        refuse(isr, incoming, STI_E_INVALID_ARGUMENT);
        return;
    }

    struct isr_responder *responder = &node->responder[head.channel];
    struct sti_peer_incoming *left;
    uint64_t session = 0;
    int rc = session_find(responder, &head, &session, &left);
    if (rc != STI_OK) {
        refuse(isr, incoming, rc);
        return;
    }

    if (left != NULL) {
        refuse(isr, left, STI_E_CANCELLED);
    }
    if (head.count == 0 && strcmp(incoming->method, ISR_STATE) == 0) {
        on_heartbeat(responder);
    }

    struct refusals *refused = NULL;
    for (uint32_t i = 0; i < head.count; i++) {
        struct isr_position position;
        (void)cursor_copy(&cursor, &position, sizeof position);
        int status = process_position(responder, session, &position, next_start(&starts));
        if (status == STI_OK) {
            continue;
        }

        /* Refusals are rare, so only the first one allocates, for all remaining positions. */
        if (refused == NULL) {
            refused = malloc(sizeof *refused + (head.count - i) * sizeof(struct isr_fetch_result));
            if (refused == NULL) {
                refuse(isr, incoming, STI_E_NO_MEMORY);
                return;
            }
            refused->head = (struct isr_head){.version = ISR_WIRE_VERSION, .session = head.session};
        }
        result_init(&refused->results[refused->head.count++], position.topic_id, position.partition,
                    position.leader_epoch, position.request_id, status);
    }

    /* A fetch with refusals is not delayed, so that the follower can retry them soon. */
    if (refused == NULL && strcmp(incoming->method, ISR_FETCH) == 0) {
        fetch_delay(responder, session, incoming);
        return;
    }

    struct isr_head none = {.version = ISR_WIRE_VERSION, .session = head.session};
    struct sti_slice response = sti_slice_borrow(&none, sizeof none);

    if (refused != NULL) {
        response = sti_slice_borrow(refused, sizeof *refused + refused->head.count *
                                                                   sizeof(struct isr_fetch_result));
    }

    isr->peer->respond(incoming, STI_OK, NULL, &response, 1);
    free(refused);
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

void isr_responder_init(struct isr_responder *responder, struct isr_node *node)
{
    responder->response = xcalloc(1, sizeof *responder->response);

    responder->response->responder = responder;
    responder->node = node;
    atomic_init(&responder->progress_us, UINT64_MAX);
    pthread_mutex_init(&responder->mu, NULL);
    responder->task.run = responder_run;
    responder->timer.task.run = timer_run;
}

void isr_responder_fini(struct isr_responder *responder)
{
    free(responder->response);
    pthread_mutex_destroy(&responder->mu);
}

void isr_responder_stop(struct isr_responder *responder)
{
    struct isr *isr = responder->node->isr;

    pthread_mutex_lock(&responder->mu);
    struct sti_peer_incoming *waiting = responder->waiting;
    responder->waiting = NULL;

    if (responder->armed) {
        responder->armed = !isr_cancel(isr, &responder->timer);
    }
    pthread_mutex_unlock(&responder->mu);

    if (waiting != NULL) {
        refuse(isr, waiting, STI_E_UNAVAILABLE);
    }
}
