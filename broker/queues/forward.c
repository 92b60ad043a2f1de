/* forward.c -- takes a batch of dead letters to its leader, which runs an ordinary produce request.
 * So the permissions and quotas of the principal apply, and all rules of the topic.
 *
 * The request of the peer method "dead_letters" is big-endian. Its response is only a status.
 *
 *      0  16  topic id
 *     16   4  partition
 *     20   2  length of the principal
 *     22  ..  principal, from feature level 6 on with a tab and its address; then the record batch
 */
#include "broker/queues/forward.h"

#include <stdio.h>
#include <stdlib.h>

#include "broker/cluster/cluster.h"
#include "broker/coordinator/record_fields.h"
#include "broker/partition/batch.h"
#include "broker/queues/dead_letter.h"
#include "broker/requests/requests.h"
#include "lib/base/principal.h"
#include "lib/base/xalloc.h"

enum {
    APPEND_TIMEOUT_MS = 4000,
    CALL_TIMEOUT_MS = 5000,
    /* A call counts as this much more in broker.inflight_bytes_max, so that the small batches of
     * one principal cannot use up the calls of a connection. */
    CALL_COST_BYTES = 512 << 10
};

void queue_forward_init(struct queue_forward *forward, struct broker *broker, const char *writer)
{
    forward->broker = broker;
    (void)snprintf(forward->writer, sizeof forward->writer, "%s", writer);
    (void)snprintf(forward->principal, sizeof forward->principal, "%.*s",
                   (int)principal_len(writer), writer);
    forward->request = (struct sti_request){.struct_size = sizeof forward->request,
                                            .principal = forward->principal,
                                            .client_id = "dead_letters",
                                            .peer = principal_qualifier(forward->writer, ""),
                                            .listener = "dead_letters",
                                            .trace_id = ""};

    /* The requests of a connection wait for each other. Those of different principals must not. */
    forward->request.connection = client_key_of(&forward->request);
}

static void on_produced(struct sti_produce *produce)
{
    struct queue_forward *forward = produce->user;
    forward->done(forward, forward->data.status, &forward->data.err);
}

static int append_here(struct queue_forward *forward, struct sti_err *err)
{
    forward->data.struct_size = sizeof forward->data;
    forward->data.topic = "";
    forward->data.flags = STI_PRODUCE_NO_CREATE | BROKER_PRODUCE_SYNC_IF_ALONE;
    forward->data.slices = &forward->batch;
    forward->data.slice_count = 1;
    forward->rows[0] = &forward->data;
    forward->produce = (struct sti_produce){.struct_size = sizeof forward->produce,
                                            .acks = STI_ACKS_QUORUM,
                                            .timeout_ms = APPEND_TIMEOUT_MS,
                                            .row_count = 1,
                                            .request = &forward->request,
                                            .rows = forward->rows,
                                            .done = on_produced,
                                            .user = forward};
    return broker_produce(forward->broker, &forward->produce, err);
}

static void on_response(struct sti_peer_call *call, int status, const struct sti_err *err)
{
    struct queue_forward *forward = call->user;
    struct sti_err own;

    broker_admission_leave(forward->broker, &forward->reservation);
    (void)sti_err_set(&own, status, "node %d: %.200s", forward->leader,
                      status == STI_OK || err == NULL || err->msg[0] == '\0'
                          ? sti_status_text(status)
                          : err->msg);
    forward->done(forward, status, &own);
}

static int append_there(struct queue_forward *forward, struct sti_err *err)
{
    struct broker *broker = forward->broker;
    struct buffer head = {0};

    int rc = broker_budget_enter(&broker->limits->produce_budget, &forward->request,
                                 forward->batch.len + CALL_COST_BYTES, &forward->reservation, err);
    if (rc != STI_OK) {
        return rc;
    }

    buffer_put(&head, forward->data.topic_id, sizeof forward->data.topic_id);
    buffer_put32(&head, (uint32_t)forward->data.partition);
    put_text(&head, forward->writer);
    const struct sti_slice slices[] = {sti_slice_borrow(head.data, head.len), forward->batch};
    forward->call = (struct sti_peer_call){.struct_size = sizeof forward->call,
                                           .timeout_ms = CALL_TIMEOUT_MS,
                                           .service = BROKER_CLUSTER_SERVICE,
                                           .method = "dead_letters",
                                           .request = slices,
                                           .request_count = 2,
                                           .done = on_response,
                                           .user = forward};
    rc = head.failed ? STI_E_NO_MEMORY : broker_query_call(broker, forward->leader, &forward->call);
    free(head.data);

    if (rc != STI_OK) {
        /* From the reservation on, every result goes through on_response, so this returns
         * STI_OK. */
        on_response(&forward->call, rc, NULL);
    }
    return STI_OK;
}

void queue_forward_send(struct queue_forward *forward)
{
    struct sti_err err;
    bool is_here =
        !forward->broker->clustered || forward->leader == forward->broker->host->node->node_id;

    int rc = is_here ? append_here(forward, &err) : append_there(forward, &err);
    if (rc != STI_OK) {
        forward->done(forward, rc, &err);
    }
}

/* ---- the leader's side ---------------------------------------------------------------------- */

/* A call of another node. The peer plugin limits their number and their bytes. */
struct received {
    struct queue_forward forward;
    struct sti_task task;
    struct sti_peer_incoming *incoming;
    uint8_t *bytes; /* the request in one piece */
};

static void received_respond(struct queue_forward *forward, int status, const struct sti_err *err)
{
    struct received *received = STI_CONTAINER_OF(forward, struct received, forward);
    struct broker *broker = forward->broker;

    sti_peer_of(&broker->cluster->peer)->respond(received->incoming, status, err, NULL, 0);
    free(received->bytes);
    free(received);
    sti_work_end(broker->pending);
}

static int received_decode(struct received *received, struct sti_err *err)
{
    struct queue_forward *forward = &received->forward;
    char writer[GROUP_WRITER_SIZE];
    size_t len;

    received->bytes =
        slices_join(received->incoming->request, received->incoming->request_count, &len);
    if (received->bytes == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    struct cursor in = cursor_of_bytes(received->bytes, len);
    (void)cursor_copy(&in, forward->data.topic_id, sizeof forward->data.topic_id);
    forward->data.partition = (int32_t)cursor_get32(&in);
    get_text(&in, cursor_get16(&in), writer, sizeof writer);

    if (in.failed) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "malformed call with dead letters");
    }

    queue_forward_init(forward, forward->broker, writer);
    forward->batch = sti_slice_borrow(in.at, in.left);
    return STI_OK;
}

/* @thread executor, because the check of a large batch would delay the peer plugin */
static void received_run(struct sti_task *task)
{
    struct received *received = STI_CONTAINER_OF(task, struct received, task);
    struct sti_err err;

    int rc = received_decode(received, &err);
    if (rc == STI_OK) {
        rc = append_here(&received->forward, &err);
    }
    if (rc != STI_OK) {
        received_respond(&received->forward, rc, &err);
    }
}

void queue_dead_letters_serve(struct broker *broker, struct sti_peer_incoming *incoming)
{
    struct received *received = xmalloc(sizeof *received);
    *received = (struct received){.forward = {.broker = broker, .done = received_respond},
                                  .task.run = received_run,
                                  .incoming = incoming};
    sti_work_begin(broker->pending);
    broker->host->post(broker->host->ctx, &received->task);
}
