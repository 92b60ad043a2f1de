/* range_fetch.c -- fetches ranges of a leader's log, for replicas that verify or refetch their own.
 *
 * A request names a range of offsets, and the response has its records or their checksum. These
 * records are committed and never change, so sessions and positions do not apply. Calls use the
 * catch-up channel and share its rate limit, which delays the completion of each call.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"

enum {
    SLICES_MAX = 256,       /* slices of records in one response */
    PAUSE_MAX_US = 1000000, /* limits the delay for the rate, because stop waits for it */
};

/* ---- the follower ---------------------------------------------------------------------------- */

struct range_call {
    struct sti_peer_call call; /* must be first */
    struct sti_timer timer;
    struct sti_replica_part *op;
    struct isr_fetcher *fetcher;
    struct isr_range_request request;
    int status;
    struct sti_slice *slices; /* the records; each slice holds a reference */
};

static void complete_run(struct sti_task *task)
{
    struct range_call *call = STI_CONTAINER_OF(task, struct range_call, timer.task);
    struct sti_replica_part *op = call->op;

    /* `done` may free or reuse the operation. */
    uint32_t count = op->slice_count;

    op->done(op, call->status, NULL);
    for (uint32_t i = 0; i < count; i++) {
        sti_slice_release(&call->slices[i]);
    }

    struct isr *isr = call->fetcher->node->isr;
    free(call->slices);
    free(call);
    isr_task_ended(isr);
}

/* Copy the leader's response into the operation. @return the status of the operation */
static int parse_response(struct range_call *call)
{
    struct sti_replica_part *op = call->op;
    struct isr_range_response head;

    struct cursor cursor = cursor_of_slices(call->call.response, call->call.response_count);
    if (!cursor_copy(&cursor, &head, sizeof head)) {
        return STI_E_UNSUPPORTED;
    }

    op->log_start = head.log_start;
    op->digest = head.digest;

    uint32_t pieces = (uint32_t)cursor_count_slices(&cursor, cursor.left);
    if (pieces > 0) {
        call->slices = malloc(pieces * sizeof(*call->slices));
        if (call->slices == NULL) {
            return STI_E_NO_MEMORY;
        }
        (void)cursor_get_slices(&cursor, cursor.left, true, call->slices, pieces);
    }

    op->slices = call->slices;
    op->slice_count = pieces;
    return head.status;
}

static void call_done(struct sti_peer_call *peer_call, int status, const struct sti_err *err)
{
    struct range_call *call = (struct range_call *)(void *)peer_call;
    struct isr_fetcher *fetcher = call->fetcher;
    struct isr *isr = fetcher->node->isr;
    (void)err;

    call->op->slice_count = 0;
    if (status == STI_OK) {
        status = parse_response(call);
    }
    call->status = status;

    pthread_mutex_lock(&fetcher->mu);
    uint64_t due_us = isr_fetcher_throttle(
        fetcher, sti_slices_len(peer_call->response, peer_call->response_count));
    pthread_mutex_unlock(&fetcher->mu);

    /* The caller asks for the next range after this one, so a late completion limits its rate. */
    uint64_t latest_us = sti_now_us(isr->host) + PAUSE_MAX_US;
    call->timer.task.run = complete_run;
    isr_arm(isr, &call->timer, MIN(due_us, latest_us));
}

/* Keep the connection open for one call. @return false if it is not up; it is then requested */
static bool connection_acquire(struct isr_fetcher *fetcher)
{
    pthread_mutex_lock(&fetcher->mu);
    bool connected = fetcher->connected && !atomic_load(&fetcher->node->isr->stopping);
    bool connect = !fetcher->needed;
    fetcher->needed = true;
    if (connected) {
        fetcher->range_calls++;
    }
    pthread_mutex_unlock(&fetcher->mu);

    if (connect) {
        isr_connect(fetcher->node->isr);
    }
    return connected;
}

static void connection_release(struct isr_fetcher *fetcher)
{
    pthread_mutex_lock(&fetcher->mu);
    STI_ASSERT(fetcher->range_calls > 0);
    fetcher->range_calls--;
    bool closes = fetcher->range_calls == 0 && fetcher->closing;
    pthread_mutex_unlock(&fetcher->mu);

    if (closes) {
        isr_connect(fetcher->node->isr);
    }
}

int isr_fetch_range(struct sti_replication_partition *opaque, int32_t leader, int32_t leader_epoch,
                    struct sti_replica_part *op)
{
    const struct isr_partition *part = (struct isr_partition *)(void *)opaque;
    struct isr *isr = part->isr;
    struct isr_node *node = isr_node(isr, leader);

    struct range_call *call = xcalloc(1, sizeof *call);

    struct isr_fetcher *fetcher = call->fetcher = &node->fetcher[ISR_CATCH_UP];
    uint64_t bytes_max = MIN(op->max_bytes, isr->response_bytes_max);
    call->op = op;
    call->request = (struct isr_range_request){.partition = part->index,
                                               .leader_epoch = leader_epoch,
                                               .offset = op->offset,
                                               .end_offset = op->end_offset,
                                               .max_bytes = (uint32_t)bytes_max,
                                               .version = ISR_WIRE_VERSION,
                                               .flags = (uint16_t)op->flags};
    memcpy(call->request.topic_id, part->topic_id, sizeof call->request.topic_id);

    const struct sti_slice request = sti_slice_borrow(&call->request, sizeof call->request);
    call->call = (struct sti_peer_call){.struct_size = sizeof call->call,
                                        .timeout_ms = (uint32_t)isr->conf->replica_lag_max_ms,
                                        .service = ISR_SERVICE,
                                        .method = ISR_RANGE,
                                        .request = &request,
                                        .request_count = 1,
                                        .done = call_done};

    int rc = STI_E_UNAVAILABLE;
    if (connection_acquire(fetcher)) {
        rc = isr->peer->call(fetcher->connection, &call->call, NULL);
        connection_release(fetcher);
    }

    if (rc != STI_OK) {
        free(call);
        return rc == STI_E_NO_MEMORY ? rc : STI_E_UNAVAILABLE;
    }
    return STI_OK;
}

/* ---- the leader ------------------------------------------------------------------------------ */

struct range_response {
    struct sti_task task;
    struct isr *isr;
    struct sti_peer_incoming *incoming;
    struct isr_partition *part; /* holds a reference */
    struct isr_range_request request;
    struct isr_range_response head;
    struct sti_replica_read read;
    struct sti_storage_read records;         /* of `read` */
    struct sti_slice slices[1 + SLICES_MAX]; /* the head, then the records */
};

static void response_send(struct range_response *response, int status)
{
    struct isr *isr = response->isr;
    uint32_t count = response->records.slice_count;

    uint64_t bytes = sti_slices_len(response->slices + 1, count);
    if (status == STI_OK && bytes > isr->response_bytes_max) {
        status = STI_E_MESSAGE_TOO_LARGE;
    }

    /* An error travels in the head, so that the follower also gets the log start. */
    response->head.status = status;
    response->slices[0] = sti_slice_borrow(&response->head, sizeof response->head);
    isr->peer->respond(response->incoming, STI_OK, NULL, response->slices,
                       1 + (status == STI_OK ? count : 0));

    for (uint32_t i = 1; i <= count; i++) {
        sti_slice_release(&response->slices[i]);
    }

    sti_metric_add(isr->metrics.served_bytes, status == STI_OK ? bytes : 0);
    isr_unref(response->part);
    free(response);
    isr_task_ended(isr);
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    struct range_response *response = op->user;
    (void)err;

    response->head.log_start = op->log_start;

    /* Serve only committed records. A new leader's high watermark may still be too low. */
    bool safe = response->request.end_offset <= op->high_watermark;
    if (status == STI_OK && !safe) {
        status = STI_E_OFFSET_OUT_OF_RANGE;
    }
    response_send(response, status);
}

static void respond_run(struct sti_task *task)
{
    struct range_response *response = STI_CONTAINER_OF(task, struct range_response, task);
    const struct isr_range_request *request = &response->request;
    struct isr_partition *part = response->part;
    bool digest = (request->flags & STI_PART_DIGEST) != 0;
    int rc = STI_E_UNAVAILABLE;

    (void)atomic_fetch_add(&part->refs, 1); /* `read` may complete and free the response */
    if (isr_ops_begin(part)) {
        if (digest) {
            struct sti_replica_part op = {.struct_size = sizeof op,
                                          .flags = request->flags,
                                          .offset = request->offset,
                                          .end_offset = request->end_offset};
            rc = part->ops->digest(part->ctx, request->leader_epoch, &op);
            response->head.log_start = op.log_start;
            response->head.digest = op.digest;
        } else {
            response->records = (struct sti_storage_read){.struct_size = sizeof response->records,
                                                          .flags = STI_READ_MEMORY,
                                                          .offset = request->offset,
                                                          .end_offset = request->end_offset,
                                                          .max_bytes = request->max_bytes,
                                                          .slices = response->slices + 1,
                                                          .slice_max = SLICES_MAX};
            response->read = (struct sti_replica_read){.struct_size = sizeof response->read,
                                                       .leader_epoch = request->leader_epoch,
                                                       .last_epoch = -1,
                                                       .done = read_done,
                                                       .user = response,
                                                       .read = &response->records};
            rc = part->ops->read(part->ctx, &response->read);
        }
        isr_ops_end(part);
    }

    /* A read that has begun responds in read_done. */
    if (digest || rc != STI_OK) {
        response_send(response, rc);
    }
    isr_unref(part);
}

/* Read a range request. @return false if it is malformed */
static bool request_parse(const struct sti_peer_incoming *incoming,
                          struct isr_range_request *request)
{
    struct cursor cursor = cursor_of_slices(incoming->request, incoming->request_count);
    if (!cursor_copy(&cursor, request, sizeof *request) || cursor.left != 0) {
        return false;
    }

    return request->version == ISR_WIRE_VERSION && request->offset >= 0 &&
           request->end_offset > request->offset;
}

void isr_range_handle(struct isr *isr, struct sti_peer_incoming *incoming)
{
    struct isr_range_request request;
    if (!request_parse(incoming, &request)) {
        isr->peer->respond(incoming, STI_E_INVALID_ARGUMENT, NULL, NULL, 0);
        return;
    }

    struct isr_partition *part = isr_find(isr, request.topic_id, request.partition);
    if (part == NULL) {
        isr->peer->respond(incoming, STI_E_NOT_LEADER, NULL, NULL, 0);
        return;
    }

    /* Reading old records can block, which a thread of the peer plugin must not do. */
    struct range_response *response = xcalloc(1, sizeof *response);
    response->request = request;
    response->part = part;
    response->isr = isr;
    response->incoming = incoming;
    response->task.run = respond_run;
    isr_post(isr, &response->task);
}
