/* forward.c -- takes a request to the leader of its partition, which runs it as an ordinary one. So
 * the permissions and quotas of the client apply, and all rules of the topic.
 *
 * The peer method "gateway" is big-endian, and each text has a 16-bit length.
 *
 *     request                               response
 *     16  topic id                           4  status
 *      4  partition                          4  retry_after_ms
 *     ..  principal                          1  1 if a quota has refused
 *     ..  client id, address, listener      ..  error message
 *      8  connection                        24  base offset, start, end
 *      1  enum forward_operation            12  diverging offset and epoch
 *     12  offset, last epoch                 4  number of aborted transactions
 *     ..  the batch                         ..  24 bytes for each; then the batches
 */
#include "broker/gateway/forward.h"

#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "broker/coordinator/record_fields.h"
#include "broker/gateway/gateway.h"
#include "broker/partition/batch.h"
#include "broker/requests/fetch.h"
#include "lib/base/principal.h"
#include "lib/base/xalloc.h"

enum {
    NETWORK_MS = 1000, /* a peer call may take this much longer than its operation */
    /* A call counts as this much more in broker.inflight_bytes_max, so that the small batches of
     * one principal cannot use up the calls of a connection. */
    CALL_COST_BYTES = 512 << 10,
    ABORTED_LEN = 24
};

static const struct {
    enum broker_lane lane;
    uint32_t timeout_ms;
} operations[FORWARD_OPERATIONS] = {
    /* Each timeout of an append can store its batch once more, so slow replicas get time. */
    [FORWARD_APPEND] = {BROKER_LANE_APPENDS, 15000},
    [FORWARD_DEAD_LETTERS] = {BROKER_LANE_QUERIES, 4000},
    [FORWARD_READ] = {BROKER_LANE_READS, 4000},
    [FORWARD_FIND_END] = {BROKER_LANE_READS, 4000},
    [FORWARD_WAIT] = {BROKER_LANE_WAITS, 4000},
    [FORWARD_FIND_TIME] = {BROKER_LANE_READS, 15000},
};

void forward_init(struct forward *forward, struct broker *broker, const struct sti_request *request)
{
    size_t len = MIN(principal_len(request->principal), STI_PRINCIPAL_MAX);

    forward->broker = broker;
    forward->request = *request;
    forward->request.principal = memcpy(forward->principal, request->principal, len);
}

void forward_init_dead_letters(struct forward *forward, struct broker *broker, const char *writer)
{
    const struct sti_request request = {.struct_size = sizeof request,
                                        .principal = writer,
                                        .client_id = "dead_letters",
                                        .peer = principal_qualifier(writer, ""),
                                        .listener = "dead_letters",
                                        .trace_id = ""};
    forward_init(forward, broker, &request);
    forward->operation = FORWARD_DEAD_LETTERS;

    /* The requests of a connection wait for each other. Those of different principals must not. */
    forward->request.connection = client_key_of(&forward->request);
}

void forward_find_leader(struct forward *forward)
{
    const struct catalog_image *image = catalog_get(forward->broker->catalog);
    const struct catalog_topic *topic = catalog_find_id(image, forward->topic_id);

    bool exists = topic != NULL && forward->partition < topic->partition_count;
    forward->leader = exists ? topic->partitions[forward->partition].leader : -1;
    catalog_unref(image);
}

void forward_release(struct forward *forward)
{
    while (forward->read.slice_count > 0) {
        sti_slice_release(&forward->read.slices[--forward->read.slice_count]);
    }
    sti_fetch_release_aborted(&forward->read);
    free(forward->received);
    forward->received = NULL;
}

bool forward_may_retry(int status)
{
    switch (status) {
    case STI_E_UNKNOWN_TOPIC: /* this node has it, so one of the two is behind */
    case STI_E_UNKNOWN_PARTITION:
    case STI_E_IO: /* the partition is opened again, or gets another leader */
    case STI_E_POISONED:
        return true;
    default:
        return (sti_status_traits(status) & STI_TRAIT_RETRIABLE) != 0;
    }
}

static bool is_append(const struct forward *forward)
{
    return forward->operation == FORWARD_APPEND || forward->operation == FORWARD_DEAD_LETTERS;
}

static bool wants_records(const struct forward *forward)
{
    return forward->operation == FORWARD_READ ||
           (forward->operation == FORWARD_WAIT && forward->last_epoch == FORWARD_WITH_RECORDS);
}

static void finish(struct forward *forward, int status, const struct sti_err *err)
{
    forward->result.status = status;
    if (status != STI_OK) {
        forward->result.err = *err;
    }
    forward->done(forward);
}

/* ---- on this node --------------------------------------------------------------------------- */

static void on_produced(struct sti_produce *call)
{
    struct forward *forward = call->user;
    const struct sti_produce_row *row = &forward->produce.row;

    forward->result.base_offset = row->base_offset;
    forward->result.retry_after_ms = row->retry_after_ms;
    finish(forward, row->status, &row->err);
}

static int append_here(struct forward *forward, struct sti_err *err)
{
    struct sti_produce_row *row = &forward->produce.row;

    *row = (struct sti_produce_row){.struct_size = sizeof *row,
                                    .partition = forward->partition,
                                    .topic = "",
                                    .slices = &forward->batch,
                                    .slice_count = 1,
                                    .flags = STI_PRODUCE_NO_CREATE};
    memcpy(row->topic_id, forward->topic_id, sizeof row->topic_id);
    if (forward->operation == FORWARD_DEAD_LETTERS) {
        row->flags |= BROKER_PRODUCE_SYNC_IF_ALONE;
    }

    forward->produce.rows[0] = row;
    forward->produce.call =
        (struct sti_produce){.struct_size = sizeof forward->produce.call,
                             .acks = STI_ACKS_QUORUM,
                             .timeout_ms = operations[forward->operation].timeout_ms,
                             .row_count = 1,
                             .request = &forward->request,
                             .rows = forward->produce.rows,
                             .done = on_produced,
                             .user = forward};
    return broker_produce(forward->broker, &forward->produce.call, err);
}

static void on_fetched(struct sti_fetch *call)
{
    struct forward *forward = call->user;
    const struct sti_fetch_row *row = &forward->read;

    if (forward->operation == FORWARD_WAIT &&
        (!wants_records(forward) || row->bytes > FORWARD_READ_BYTES)) {
        forward_release(forward);
    }
    forward->result.start = row->log_start;
    forward->result.end = row->status == STI_OK ? row->last_stable : row->high_watermark;
    forward->result.retry_after_ms = row->retry_after_ms;
    finish(forward, row->status, &row->err);
}

static int fetch_here(struct forward *forward, struct sti_err *err)
{
    struct sti_fetch_row *row = &forward->read;
    struct sti_fetch *call = &forward->fetch.call;
    bool waits = forward->operation == FORWARD_WAIT;
    uint32_t timeout_ms = operations[forward->operation].timeout_ms;

    *row = (struct sti_fetch_row){.struct_size = sizeof *row,
                                  .partition = forward->partition,
                                  .topic = "",
                                  .offset = forward->offset,
                                  .max_bytes = wants_records(forward) ? FORWARD_READ_BYTES : 1,
                                  .leader_epoch = -1,
                                  .last_epoch = waits ? -1 : forward->last_epoch};
    memcpy(row->topic_id, forward->topic_id, sizeof row->topic_id);

    forward->fetch.rows[0] = row;
    *call = (struct sti_fetch){.struct_size = sizeof *call,
                               .rows = forward->fetch.rows,
                               .row_count = 1,
                               .max_bytes = row->max_bytes,
                               .isolation = STI_READ_COMMITTED,
                               .done = on_fetched,
                               .user = forward};
    if (waits) {
        /* Its batches are dropped, or counted for the clients that get them. */
        call->flags = BROKER_FETCH_NESTED | (wants_records(forward) ? STI_FETCH_MEMORY : 0);
        call->request = &broker_internal_request;
        call->max_wait_ms = timeout_ms;
    } else {
        call->flags = STI_FETCH_MEMORY;
        call->request = &forward->request;
        forward->request.deadline_us = forward->request.received_us + (uint64_t)timeout_ms * 1000;
    }
    return broker_fetch(forward->broker, call, err);
}

static void on_listed(struct sti_list_offsets *call)
{
    struct forward *forward = call->user;
    const struct sti_list_offsets_row *end = &forward->list.end, *start = &forward->list.start;

    forward->result.end = end->offset;
    forward->read.diverging_epoch = end->leader_epoch + 1; /* see forward_end_epoch */
    if (start->status == STI_OK) {
        forward->result.start = start->offset >= 0 ? start->offset : end->offset;
    }

    /* The end alone is a result, but a search must succeed. */
    bool has_searched = forward->operation == FORWARD_FIND_TIME && end->status == STI_OK;
    const struct sti_list_offsets_row *row = has_searched ? start : end;
    forward->result.retry_after_ms = row->retry_after_ms;
    finish(forward, row->status, &row->err);
}

/* The end comes first, so no record can slip between it and a search that finds nothing. */
static int find_here(struct forward *forward, struct sti_err *err)
{
    struct sti_list_offsets_row *row = &forward->list.end;
    bool searches = forward->operation == FORWARD_FIND_TIME;

    *row = (struct sti_list_offsets_row){.struct_size = sizeof *row,
                                         .partition = forward->partition,
                                         .topic = "",
                                         .timestamp_ms = STI_OFFSET_LATEST,
                                         .flags = STI_OFFSETS_COMMITTED,
                                         .known_epoch = -1};
    memcpy(row->topic_id, forward->topic_id, sizeof row->topic_id);

    forward->list.start = *row;
    forward->list.start.timestamp_ms = searches ? MAX(forward->offset, 0) : STI_OFFSET_EARLIEST;

    forward->list.rows[0] = row;
    forward->list.rows[1] = &forward->list.start;
    forward->list.call = (struct sti_list_offsets){.struct_size = sizeof forward->list.call,
                                                   .row_count = 2,
                                                   .request = &broker_internal_request,
                                                   .rows = forward->list.rows,
                                                   .done = on_listed,
                                                   .user = forward};
    if (!searches) {
        return broker_find_end(forward->broker, &forward->list.call, err);
    }

    forward->list.call.request = &forward->request;
    forward->request.deadline_us =
        forward->request.received_us + (uint64_t)operations[FORWARD_FIND_TIME].timeout_ms * 1000;
    return broker_list_offsets(forward->broker, &forward->list.call, err);
}

static int run_here(struct forward *forward, struct sti_err *err)
{
    forward->request.received_us = sti_now_us(forward->broker->host);
    forward->request.retry_after_ms = &forward->result.retry_after_ms;
    if (is_append(forward)) {
        return append_here(forward, err);
    }
    return forward_finds(forward) ? find_here(forward, err) : fetch_here(forward, err);
}

/* ---- on another node ------------------------------------------------------------------------ */

/* Read a text that may straddle slices. */
static void text_decode(struct cursor *in, char *text, size_t size)
{
    size_t len = cursor_get16(in);

    in->failed = in->failed || len >= size;
    text[cursor_copy(in, text, len) ? len : 0] = '\0';
}

/* Copy the rest of a response, which may have more slices than a row. @return false: no memory */
static bool records_decode(struct forward *forward, struct cursor *in, size_t aborted_count)
{
    _Static_assert(sizeof(struct sti_aborted) == ABORTED_LEN, "the copy has the same length");
    struct sti_aborted *aborted = malloc(in->left);
    if (aborted == NULL) {
        return false;
    }

    for (size_t i = 0; i < aborted_count; i++) {
        aborted[i].producer_id = (int64_t)cursor_get64(in);
        aborted[i].first_offset = (int64_t)cursor_get64(in);
        aborted[i].last_offset = (int64_t)cursor_get64(in);
    }

    forward->received = (uint8_t *)aborted;
    forward->read.aborted = sti_slice_borrow(aborted, aborted_count * ABORTED_LEN);
    forward->read.slices[0] = sti_slice_borrow(aborted + aborted_count, in->left);
    forward->read.slice_count = 1;
    return cursor_copy(in, aborted + aborted_count, in->left);
}

/* @return the status in the response, or why it cannot be used */
static int response_decode(struct forward *forward, struct cursor in, struct sti_err *err)
{
    struct forward_result *result = &forward->result;
    char message[sizeof err->msg];

    int status = (int32_t)cursor_get32(&in);
    result->retry_after_ms = cursor_get32(&in);
    bool is_over_quota = cursor_get8(&in) != 0;
    text_decode(&in, message, sizeof message);
    result->base_offset = (int64_t)cursor_get64(&in);
    result->start = (int64_t)cursor_get64(&in);
    result->end = (int64_t)cursor_get64(&in);
    forward->read.diverging_offset = (int64_t)cursor_get64(&in);
    forward->read.diverging_epoch = (int32_t)cursor_get32(&in);
    size_t aborted_count = cursor_get32(&in);

    if (in.failed || status > 0 || aborted_count > in.left / ABORTED_LEN ||
        result->base_offset > INT64_MAX - INT32_MAX) {
        return sti_err_set(err, STI_E_INTERNAL, "node %d sent a malformed response",
                           forward->leader);
    }
    if (status != STI_OK) {
        (void)sti_err_set(err, status, "%s", message);
        err->traits |= is_over_quota ? STI_TRAIT_OVER_QUOTA : 0;

        /* A leader that is replaced while it waits for its followers may have stored the batch. The
         * response does not tell that from a node that has never led. */
        err->traits |= status == STI_E_NOT_LEADER ? STI_TRAIT_INDEFINITE : 0;
        return status;
    }

    bool has_records = wants_records(forward) && in.left > 0;
    if (has_records && !records_decode(forward, &in, aborted_count)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for the records of a read");
    }
    return STI_OK;
}

static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct forward *forward = call->user;
    struct sti_err own = {0};

    if (is_append(forward)) {
        broker_admission_leave(forward->broker, &forward->remote.reservation);
    }

    if (status != STI_OK) {
        /* A refused or closed connection says nothing about the client or its request. */
        bool is_kept = status == STI_E_MESSAGE_TOO_LARGE || forward_may_retry(status);
        status = sti_err_set(
            &own, is_kept ? status : STI_E_CONNECTION_LOST, "node %d: %.200s", forward->leader,
            err == NULL || err->msg[0] == '\0' ? sti_status_text(status) : err->msg);
    } else {
        status =
            response_decode(forward, cursor_of_slices(call->response, call->response_count), &own);
    }
    finish(forward, status, &own);
}

/* Write everything that precedes the batch. */
static void request_encode(const struct forward *forward, struct buffer *out)
{
    buffer_put(out, forward->topic_id, sizeof forward->topic_id);
    buffer_put32(out, (uint32_t)forward->partition);
    put_text(out, forward->request.principal);
    put_text(out, forward->request.client_id);
    put_text(out, forward->request.peer);
    put_text(out, forward->request.listener);
    buffer_put64(out, forward->request.connection);
    buffer_put8(out, (uint8_t)forward->operation);
    buffer_put64(out, (uint64_t)forward->offset);
    buffer_put32(out, (uint32_t)forward->last_epoch);
}

static int run_there(struct forward *forward, struct sti_err *err)
{
    struct broker *broker = forward->broker;
    struct sti_peer_call *call = &forward->remote.call;
    struct buffer head = {0};

    if (forward->leader < 0) {
        return sti_err_set(err, STI_E_UNAVAILABLE, "partition %d has no leader",
                           forward->partition);
    }

    if (is_append(forward)) {
        int rc = broker_budget_enter(&broker->limits->produce_budget, &forward->request,
                                     forward->batch.len + CALL_COST_BYTES,
                                     &forward->remote.reservation, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    request_encode(forward, &head);
    const struct sti_slice slices[] = {sti_slice_borrow(head.data, head.len), forward->batch};
    *call =
        (struct sti_peer_call){.struct_size = sizeof *call,
                               .timeout_ms = operations[forward->operation].timeout_ms + NETWORK_MS,
                               .service = BROKER_CLUSTER_SERVICE,
                               .method = "gateway",
                               .request = slices,
                               .request_count = is_append(forward) ? 2 : 1,
                               .done = on_response,
                               .user = forward};
    enum broker_lane lane = operations[forward->operation].lane;
    int rc = head.failed ? STI_E_NO_MEMORY : broker_lane_call(broker, forward->leader, lane, call);
    free(head.data);

    /* From the reservation on, every result goes through on_response. */
    if (rc != STI_OK) {
        on_response(call, rc, NULL);
    }
    return STI_OK;
}

void forward_send(struct forward *forward)
{
    const struct broker *broker = forward->broker;
    bool is_here = !broker->clustered || forward->leader == broker->host->node->node_id;
    struct sti_err err;

    forward->result = (struct forward_result){.base_offset = -1, .start = -1, .end = -1};
    int rc = is_here ? run_here(forward, &err) : run_there(forward, &err);
    if (rc != STI_OK) {
        finish(forward, rc, &err);
    }
}

/* ---- the leader's side ---------------------------------------------------------------------- */

/* A call of another node. The peer plugin limits their number and their bytes. */
struct served {
    struct forward forward;
    struct sti_task task;
    struct sti_peer_incoming *incoming;
    uint8_t *batch;
    char principal[FORWARD_TEXT_SIZE], client_id[FORWARD_TEXT_SIZE];
    char address[FORWARD_TEXT_SIZE], listener[FORWARD_TEXT_SIZE];
};

/* Write everything that precedes the batches. */
static void response_encode(const struct forward *forward, struct buffer *out)
{
    const struct forward_result *result = &forward->result;

    buffer_put32(out, (uint32_t)result->status);
    buffer_put32(out, result->retry_after_ms);
    buffer_put8(out, (result->err.traits & STI_TRAIT_OVER_QUOTA) != 0);
    put_text(out, result->err.msg);
    buffer_put64(out, (uint64_t)result->base_offset);
    buffer_put64(out, (uint64_t)result->start);
    buffer_put64(out, (uint64_t)result->end);
    buffer_put64(out, (uint64_t)forward->read.diverging_offset);
    buffer_put32(out, (uint32_t)forward->read.diverging_epoch);

    size_t count;
    const struct sti_aborted *aborted = sti_fetch_aborted(&forward->read, &count);
    buffer_put32(out, (uint32_t)count);
    for (size_t i = 0; i < count; i++) {
        buffer_put64(out, (uint64_t)aborted[i].producer_id);
        buffer_put64(out, (uint64_t)aborted[i].first_offset);
        buffer_put64(out, (uint64_t)aborted[i].last_offset);
    }
}

static void served_respond(struct forward *forward)
{
    struct served *served = STI_CONTAINER_OF(forward, struct served, forward);
    struct broker *broker = forward->broker;
    const struct sti_peer *peer = sti_peer_of(&broker->cluster->peer);
    struct buffer head = {0};

    response_encode(forward, &head);
    if (head.failed) {
        peer->respond(served->incoming, STI_E_INTERNAL, NULL, NULL, 0); /* it may have had effect */
    } else {
        struct sti_slice slices[1 + STI_FETCH_SLICES_MAX] = {sti_slice_borrow(head.data, head.len)};
        memcpy(slices + 1, forward->read.slices, forward->read.slice_count * sizeof slices[0]);
        peer->respond(served->incoming, STI_OK, NULL, slices, 1 + forward->read.slice_count);
    }

    forward_release(forward);
    free(head.data);
    free(served->batch);
    free(served);
    sti_work_end(broker->gateway->pending);
}

/* Read who asks for which operation. */
static void operation_decode(struct served *served, struct cursor *in)
{
    struct forward *forward = &served->forward;

    text_decode(in, served->principal, sizeof served->principal);
    text_decode(in, served->client_id, sizeof served->client_id);
    text_decode(in, served->address, sizeof served->address);
    text_decode(in, served->listener, sizeof served->listener);
    const struct sti_request request = {.struct_size = sizeof request,
                                        .principal = served->principal,
                                        .client_id = served->client_id,
                                        .peer = served->address,
                                        .listener = served->listener,
                                        .trace_id = "",
                                        .connection = cursor_get64(in)};
    forward_init(forward, forward->broker, &request);

    forward->operation = (enum forward_operation)cursor_get8(in);
    forward->offset = (int64_t)cursor_get64(in);
    forward->last_epoch = (int32_t)cursor_get32(in);
}

static int request_decode(struct served *served, struct sti_err *err)
{
    struct forward *forward = &served->forward;
    struct cursor in = cursor_of_slices(served->incoming->request, served->incoming->request_count);

    (void)cursor_copy(&in, forward->topic_id, sizeof forward->topic_id);
    forward->partition = (int32_t)cursor_get32(&in);
    operation_decode(served, &in);

    if (in.failed || forward->operation >= FORWARD_OPERATIONS) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a forwarded request is malformed");
    }

    served->batch = malloc(MAX(in.left, 1));
    if (served->batch == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for a forwarded request");
    }
    forward->batch = sti_slice_borrow(served->batch, in.left);
    (void)cursor_copy(&in, served->batch, in.left);
    return STI_OK;
}

/* @thread executor, because the check of a large batch would delay the peer plugin */
static void served_run(struct sti_task *task)
{
    struct served *served = STI_CONTAINER_OF(task, struct served, task);
    struct sti_err err;

    int rc = request_decode(served, &err);
    if (rc == STI_OK) {
        forward_send(&served->forward);
    } else {
        finish(&served->forward, rc, &err);
    }
}

void forward_serve(struct broker *broker, struct sti_peer_incoming *incoming)
{
    struct served *served = xmalloc(sizeof *served);

    /* A request is never passed on. If this node does not lead, its sender tries again. */
    *served = (struct served){.forward = {.broker = broker,
                                          .leader = broker->host->node->node_id,
                                          .done = served_respond},
                              .task.run = served_run,
                              .incoming = incoming};
    sti_work_begin(broker->gateway->pending);
    broker->host->post(broker->host->ctx, &served->task);
}
