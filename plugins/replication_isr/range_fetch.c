/* range_fetch.c -- parts of a leader's log, for replicas that compare their own log with it or
 * repair it.
 *
 * A call names offsets, and the answer has the records or their checksum. It has nothing to do with
 * positions, sessions and the high watermark: what is asked for never changes. Calls use the
 * connection of replicas that catch up, and share its rate: the next one is made when the answer
 * was passed on, which waits for as long as the rate demands.
 */
#include <stdlib.h>
#include <string.h>

#include "isr.h"

enum {
    SLICES_MAX = 256,       /* of the records in an answer */
    PAUSE_MAX_US = 1000000, /* a stop waits for the pause of an answer */
};

/* ---- the follower ---------------------------------------------------------------------------- */

struct part_call {
    struct sti_peer_call call; /* first */
    struct sti_timer timer;
    struct sti_replica_part *op;
    struct isr_fetch *fetch;
    struct isr_part_request request;
    int status;
    struct sti_slice *slices; /* of the records, with a reference each */
};

static void pass_on(struct sti_task *task)
{
    struct part_call *call = STI_CONTAINER_OF(task, struct part_call, timer.task);
    struct sti_replica_part *op = call->op;
    uint32_t count = op->slice_count;
    op->done(op, call->status, NULL);
    for (uint32_t i = 0; i < count; i++) {
        sti_slice_release(&call->slices[i]);
    }
    struct isr *isr = call->fetch->node->isr;
    free(call->slices);
    free(call);
    isr_task_ended(isr);
}

/* Take what the leader has answered. @return the status of the operation */
static int answer_take(struct part_call *call)
{
    struct sti_replica_part *op = call->op;
    struct isr_part_answer head;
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
    struct part_call *call = (struct part_call *)(void *)peer_call;
    struct isr_fetch *fetch = call->fetch;
    struct isr *isr = fetch->node->isr;
    (void)err;
    call->op->slice_count = 0;
    call->status = status == STI_OK ? answer_take(call) : status;
    pthread_mutex_lock(&fetch->mu);
    uint64_t due_us =
        isr_fetch_pace(fetch, sti_slices_len(peer_call->response, peer_call->response_count));
    pthread_mutex_unlock(&fetch->mu);
    uint64_t most_us = sti_now_us(isr->host) + PAUSE_MAX_US;
    call->timer.task.run = pass_on;
    isr_arm(isr, &call->timer, MIN(due_us, most_us));
}

/* Use the connection. @return false: there is none now; it is made */
static bool calling_begin(struct isr_fetch *fetch)
{
    pthread_mutex_lock(&fetch->mu);
    bool connected = fetch->connected && !atomic_load(&fetch->node->isr->stopping);
    bool connect = !fetch->wanted;
    fetch->wanted = true;
    fetch->calling += connected ? 1u : 0u;
    pthread_mutex_unlock(&fetch->mu);
    if (connect) {
        isr_connect(fetch->node->isr);
    }
    return connected;
}

static void calling_end(struct isr_fetch *fetch)
{
    pthread_mutex_lock(&fetch->mu);
    bool closes = --fetch->calling == 0 && fetch->closing;
    pthread_mutex_unlock(&fetch->mu);
    if (closes) {
        isr_connect(fetch->node->isr);
    }
}

int isr_fetch_part(struct sti_replication_partition *opaque, int32_t leader, int32_t leader_epoch,
                   struct sti_replica_part *op)
{
    const struct isr_partition *part = (struct isr_partition *)(void *)opaque;
    struct isr *isr = part->isr;
    struct isr_node *node = isr_node(isr, leader);
    struct part_call *call = node == NULL ? NULL : calloc(1, sizeof *call);
    if (call == NULL) {
        return STI_E_NO_MEMORY;
    }
    struct isr_fetch *fetch = call->fetch = &node->fetch[ISR_CATCH_UP];
    uint64_t room = MIN(op->max_bytes, isr->answer_bytes_max);
    call->op = op;
    call->request = (struct isr_part_request){.partition = part->index,
                                              .leader_epoch = leader_epoch,
                                              .offset = op->offset,
                                              .end_offset = op->end_offset,
                                              .max_bytes = (uint32_t)room,
                                              .version = ISR_WIRE_VERSION,
                                              .flags = (uint16_t)op->flags};
    memcpy(call->request.topic_id, part->topic_id, sizeof call->request.topic_id);
    const struct sti_slice request = sti_slice_borrow(&call->request, sizeof call->request);
    call->call = (struct sti_peer_call){.struct_size = sizeof call->call,
                                        .timeout_ms = (uint32_t)isr->conf->replica_lag_max_ms,
                                        .service = ISR_SERVICE,
                                        .method = ISR_PART,
                                        .request = &request,
                                        .request_count = 1,
                                        .done = call_done};
    int rc = STI_E_UNAVAILABLE;
    if (calling_begin(fetch)) {
        rc = isr->peer->call(fetch->connection, &call->call, NULL);
        calling_end(fetch);
    }
    if (rc != STI_OK) {
        free(call);
        return rc == STI_E_NO_MEMORY ? rc : STI_E_UNAVAILABLE;
    }
    return STI_OK;
}

/* ---- the leader ------------------------------------------------------------------------------ */

struct part_answer {
    struct sti_task task;
    struct isr *isr;
    struct sti_peer_incoming *incoming;
    struct isr_partition *part; /* with a reference */
    struct isr_part_request request;
    struct isr_part_answer head;
    struct sti_replica_read read;
    struct sti_slice slices[1 + SLICES_MAX]; /* the head, the records */
};

static void answer_send(struct part_answer *a, int status)
{
    struct isr *isr = a->isr;
    uint32_t count = a->read.read.slice_count;
    uint64_t bytes = sti_slices_len(a->slices + 1, count);
    if (status == STI_OK && bytes > isr->answer_bytes_max) {
        status = STI_E_MESSAGE_TOO_LARGE;
    }
    a->head.status = status;
    a->slices[0] = sti_slice_borrow(&a->head, sizeof a->head);
    isr->peer->respond(a->incoming, STI_OK, NULL, a->slices, 1 + (status == STI_OK ? count : 0));
    for (uint32_t i = 1; i <= count; i++) {
        sti_slice_release(&a->slices[i]);
    }
    sti_metric_add(isr->metrics.served_bytes, status == STI_OK ? bytes : 0);
    isr_unref(a->part);
    free(a);
    isr_task_ended(isr);
}

static void read_done(struct sti_replica_read *op, int status, const struct sti_err *err)
{
    struct part_answer *a = op->user;
    (void)err;
    a->head.log_start = op->log_start;
    /* A new leader may have yet to learn that these are acknowledged. */
    bool safe = a->request.end_offset <= op->high_watermark;
    answer_send(a, status == STI_OK && !safe ? STI_E_OFFSET_OUT_OF_RANGE : status);
}

static void answer_run(struct sti_task *task)
{
    struct part_answer *a = STI_CONTAINER_OF(task, struct part_answer, task);
    const struct isr_part_request *request = &a->request;
    struct isr_partition *part = a->part;
    bool digest = (request->flags & STI_PART_DIGEST) != 0;
    int rc = STI_E_UNAVAILABLE;
    (void)atomic_fetch_add(&part->refs, 1); /* the answer may be sent within `read` */
    if (isr_enter(part)) {
        if (digest) {
            struct sti_replica_part op = {.struct_size = sizeof op,
                                          .flags = request->flags,
                                          .offset = request->offset,
                                          .end_offset = request->end_offset};
            rc = part->ops->digest(part->ctx, request->leader_epoch, &op);
            a->head.log_start = op.log_start;
            a->head.digest = op.digest;
        } else {
            a->read = (struct sti_replica_read){.struct_size = sizeof a->read,
                                                .leader_epoch = request->leader_epoch,
                                                .last_epoch = -1,
                                                .done = read_done,
                                                .user = a,
                                                .read = {.struct_size = sizeof a->read.read,
                                                         .flags = STI_READ_MEMORY,
                                                         .offset = request->offset,
                                                         .end_offset = request->end_offset,
                                                         .max_bytes = request->max_bytes,
                                                         .slices = a->slices + 1,
                                                         .slice_max = SLICES_MAX}};
            rc = part->ops->read(part->ctx, &a->read);
        }
        isr_leave(part);
    }
    if (digest || rc != STI_OK) {
        answer_send(a, rc);
    }
    isr_unref(part);
}

void isr_part_handle(struct isr *isr, struct sti_peer_incoming *incoming)
{
    struct part_answer *a = calloc(1, sizeof *a);
    int rc = a == NULL ? STI_E_NO_MEMORY : STI_OK;
    struct cursor cursor = cursor_of_slices(incoming->request, incoming->request_count);
    if (rc == STI_OK && (!cursor_copy(&cursor, &a->request, sizeof a->request) ||
                         cursor.left != 0 || a->request.version != ISR_WIRE_VERSION ||
                         a->request.offset < 0 || a->request.end_offset <= a->request.offset)) {
        rc = STI_E_INVALID_ARGUMENT;
    }
    if (rc == STI_OK) {
        a->part = isr_find(isr, a->request.topic_id, a->request.partition);
        rc = a->part == NULL ? STI_E_NOT_LEADER : STI_OK;
    }
    if (rc != STI_OK) {
        free(a);
        isr->peer->respond(incoming, rc, NULL, NULL, 0);
        return;
    }
    a->isr = isr;
    a->incoming = incoming;
    a->task.run = answer_run;
    isr_post(isr, &a->task);
}
