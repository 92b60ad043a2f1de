/* group_call.c -- takes a poll, a commit or a leave to the coordinator, which runs it as an ordinary
 * call of the client. A call to this node is encoded too, so there is only one path.
 *
 * The request and the response of the peer method "member" have one format. It is big-endian, and
 * each text ends with a zero byte.
 *
 *      4  enum member_call, or the status       a row:
 *      4  member epoch                          ..  topic
 *      1  1 if the assignment is unchanged      16  topic id
 *      8  connection                             4  partition
 *      8  numbers of topics and of rows         12  offset, last epoch
 *     ..  error, group, member, instance         4  status
 *     ..  principal, client id, address, listener
 *     ..  the topics; then the rows
 *
 * An older coordinator refuses the method, and nothing is stored. So it needs no feature level.
 */
#include "broker/gateway/group_call.h"

#include <stdcountof.h>

#include "broker/cluster/cluster.h"
#include "broker/gateway/internal.h"
#include "broker/groups/groups.h"
#include "lib/base/xalloc.h"

enum {
    TIMEOUT_MS = 4000, /* a poll ends with a response before that */
    NETWORK_MS = 1000, /* a peer call may take this much longer */
    ROW_LEN_MIN = 37
};

struct group_call {
    struct sti_gateway_client *client;
    _Atomic uint32_t refs; /* the member's, and one until the call ends */
    _Atomic bool has_ended;
    int32_t coordinator;
    struct sti_peer_call remote;
    struct group_message response;
    struct sti_err failure; /* has the message of a call without a response */
};

/* ---- messages ------------------------------------------------------------------------------- */

static void text_encode(struct buffer *out, const char *text)
{
    text = text == NULL ? "" : text;
    buffer_put(out, text, strlen(text) + 1);
}

static struct buffer message_encode(const struct group_message *message)
{
    const struct sti_request *request = &message->request;
    const char *const texts[] = {message->error,       message->group,     message->member_id,
                                 message->instance_id, request->principal, request->client_id,
                                 request->peer,        request->listener};
    struct buffer out = {0};

    buffer_put32(&out, (uint32_t)message->code);
    buffer_put32(&out, (uint32_t)message->member_epoch);
    buffer_put8(&out, message->is_unchanged);
    buffer_put64(&out, request->connection);
    buffer_put32(&out, message->topic_count);
    buffer_put32(&out, message->row_count);
    for (size_t i = 0; i < countof(texts); i++) {
        text_encode(&out, texts[i]);
    }

    for (uint32_t i = 0; i < message->topic_count; i++) {
        text_encode(&out, message->topics[i]);
    }
    for (uint32_t i = 0; i < message->row_count; i++) {
        const struct sti_group_row *row = message->rows[i];
        text_encode(&out, row->topic);
        buffer_put(&out, row->topic_id, sizeof row->topic_id);
        buffer_put32(&out, (uint32_t)row->partition);
        buffer_put64(&out, (uint64_t)row->offset);
        buffer_put32(&out, (uint32_t)row->last_epoch);
        buffer_put32(&out, (uint32_t)row->status);
    }
    return out;
}

/* Read a text in place. @return "" if the cursor has failed */
static const char *text_decode(struct cursor *in)
{
    size_t len = in->failed ? 0 : strnlen((const char *)in->at, in->left);

    in->failed = in->failed || len >= FORWARD_TEXT_SIZE;
    const char *text = (const char *)cursor_get_bytes(in, len + 1);
    return text == NULL ? "" : text;
}

/* Read the topics and the rows, whose numbers are known. @return false if there is no memory */
static bool arrays_decode(struct cursor *in, struct group_message *message)
{
    size_t row_size = sizeof(struct sti_group_row) + sizeof(void *);
    struct sti_group_row *rows = message->arrays =
        malloc(message->row_count * row_size + (message->topic_count + 1u) * sizeof(void *));
    if (rows == NULL) {
        return false;
    }

    struct sti_group_row **pointers = (struct sti_group_row **)(void *)(rows + message->row_count);
    const char **topics = (const char **)(void *)(pointers + message->row_count);
    message->rows = pointers;
    message->topics = topics;

    for (uint32_t i = 0; i < message->topic_count; i++) {
        topics[i] = text_decode(in);
    }
    for (uint32_t i = 0; i < message->row_count; i++) {
        struct sti_group_row *row = pointers[i] = &rows[i];
        *row = (struct sti_group_row){.struct_size = sizeof *row, .topic = text_decode(in)};
        (void)cursor_copy(in, row->topic_id, sizeof row->topic_id);
        row->partition = (int32_t)cursor_get32(in);
        row->offset = (int64_t)cursor_get64(in);
        row->last_epoch = (int32_t)cursor_get32(in);
        row->status = (int32_t)cursor_get32(in);
    }
    return true;
}

/* Copy and decode a message. Call message_fini, also after an error.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
static int message_decode(const struct sti_slice *slices, size_t count,
                          struct group_message *message, struct sti_err *err)
{
    struct sti_request *request = &message->request;
    const char **const texts[] = {&message->error,       &message->group,     &message->member_id,
                                  &message->instance_id, &request->principal, &request->client_id,
                                  &request->peer,        &request->listener};
    size_t len = 0;

    *message = (struct group_message){.request = {.struct_size = sizeof *request, .trace_id = ""}};
    message->bytes = slices_join(slices, count, &len);
    if (message->bytes == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for the call of a member");
    }

    struct cursor in = cursor_of_bytes(message->bytes, len);
    message->code = (int32_t)cursor_get32(&in);
    message->member_epoch = (int32_t)cursor_get32(&in);
    message->is_unchanged = cursor_get8(&in) != 0;
    request->connection = cursor_get64(&in);
    message->topic_count = cursor_get32(&in);
    message->row_count = cursor_get32(&in);
    for (size_t i = 0; i < countof(texts); i++) {
        *texts[i] = text_decode(&in);
    }

    in.failed =
        in.failed || message->topic_count > in.left || message->row_count > in.left / ROW_LEN_MIN;
    if (!in.failed && !arrays_decode(&in, message)) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory for the call of a member");
    }
    return in.failed ? sti_err_set(err, STI_E_INVALID_ARGUMENT, "the call of a member is malformed")
                     : STI_OK;
}

static void message_fini(struct group_message *message)
{
    free(message->bytes);
    free(message->arrays);
}

/* ---- the member's side ---------------------------------------------------------------------- */

void group_call_release(struct group_call *call)
{
    if (call != NULL && atomic_fetch_sub(&call->refs, 1) == 1) {
        message_fini(&call->response);
        free(call);
    }
}

const struct group_message *group_call_response(struct group_call *call)
{
    return atomic_load(&call->has_ended) ? &call->response : NULL;
}

/* End a call with a response, or with the error in call->failure. Any thread. */
static void call_end(struct group_call *call, const struct sti_slice *response, size_t count)
{
    struct sti_gateway_client *client = call->client;

    if (call->failure.code == STI_OK) {
        (void)message_decode(response, count, &call->response, &call->failure);
    }
    if (call->failure.code == STI_OK && call->response.code > 0) {
        (void)sti_err_set(&call->failure, STI_E_INTERNAL, "the coordinator sent a wrong status");
    }
    if (call->failure.code != STI_OK) {
        call->response.code = call->failure.code;
        call->response.error = call->failure.msg;
    }

    atomic_store(&call->has_ended, true);
    group_call_release(call);
    gateway_work_end(client);
}

static void on_response(struct sti_peer_call *remote, int status, const struct sti_err *err)
{
    struct group_call *call = remote->user;

    if (status == STI_E_UNSUPPORTED) {
        (void)sti_err_set(&call->failure, status,
                          "node %d coordinates the group, and is too old for a plugin on another "
                          "node: finish the upgrade",
                          call->coordinator);
    } else if (status != STI_OK) {
        /* A refused or closed connection says nothing about the member or its request. */
        (void)sti_err_set(&call->failure, STI_E_CONNECTION_LOST, "node %d: %.200s",
                          call->coordinator,
                          err == NULL || err->msg[0] == '\0' ? sti_status_text(status) : err->msg);
    }
    call_end(call, remote->response, remote->response_count);
}

static void send_there(struct group_call *call, const struct sti_slice *request)
{
    call->remote = (struct sti_peer_call){.struct_size = sizeof call->remote,
                                          .timeout_ms = TIMEOUT_MS + NETWORK_MS,
                                          .service = BROKER_CLUSTER_SERVICE,
                                          .method = "member",
                                          .request = request,
                                          .request_count = 1,
                                          .done = on_response,
                                          .user = call};

    /* Not the lane of waits: many tails could keep a poll out until its session expires. */
    int rc = broker_lane_call(call->client->broker, call->coordinator, BROKER_LANE_QUERIES,
                              &call->remote);
    if (rc != STI_OK) {
        on_response(&call->remote, rc, NULL);
    }
}

static void serve(struct broker *broker, const struct sti_slice *request, size_t count,
                  struct sti_peer_incoming *incoming, struct group_call *local);

struct group_call *group_call_send(struct sti_gateway_client *client,
                                   const struct group_message *request)
{
    struct broker *broker = client->broker;
    int32_t here = broker->host->node->node_id;
    struct buffer bytes = message_encode(request);
    const struct sti_slice slice = sti_slice_borrow(bytes.data, bytes.len);
    int32_t index;

    struct group_call *call = xmalloc(sizeof *call);
    *call = (struct group_call){.client = client, .refs = 2, .coordinator = here};
    gateway_work_begin(client);

    int rc = STI_OK;
    if (bytes.failed) {
        rc = sti_err_set(&call->failure, STI_E_NO_MEMORY, "out of memory for the call of a member");
    } else if (broker->clustered) {
        rc = state_topic_find(&broker->groups->coordinator.topic, request->group, &index,
                              &call->coordinator, &call->failure);
    }

    if (rc != STI_OK) {
        call_end(call, NULL, 0);
    } else if (call->coordinator == here) {
        serve(broker, &slice, 1, NULL, call);
    } else {
        send_there(call, &slice);
    }
    free(bytes.data);
    return call;
}

/* ---- the coordinator's side ----------------------------------------------------------------- */

struct served {
    struct broker *broker;
    struct sti_peer_incoming *incoming; /* or NULL, and then `local` is the caller */
    struct group_call *local;
    struct group_message request;
    union {
        struct sti_group_poll poll;
        struct sti_group_call call;
    };
};

static void respond(struct served *served, const struct group_message *response)
{
    struct broker *broker = served->broker;
    struct buffer bytes = message_encode(response);
    const struct sti_slice slice = sti_slice_borrow(bytes.data, bytes.len);
    int status = bytes.failed ? STI_E_NO_MEMORY : STI_OK;

    if (served->incoming != NULL) {
        sti_peer_of(&broker->cluster->peer)->respond(served->incoming, status, NULL, &slice, 1);
    } else {
        if (status != STI_OK) {
            (void)sti_err_set(&served->local->failure, status, "out of memory for a response");
        }
        call_end(served->local, &slice, 1);
    }

    free(bytes.data);
    message_fini(&served->request);
    free(served);
    sti_work_end(broker->gateway->pending);
}

static void on_polled(struct sti_group_poll *poll)
{
    respond(poll->user, &(struct group_message){
                            .code = poll->status,
                            .error = poll->err.msg,
                            .member_id = poll->member,
                            .member_epoch = poll->epoch,
                            .is_unchanged = poll->unchanged,
                            .rows = (struct sti_group_row *const *)(uintptr_t)poll->assigned,
                            .row_count = poll->assigned_count});
}

static int poll_run(struct served *served, struct sti_err *err)
{
    const struct group_message *from = &served->request;

    served->poll = (struct sti_group_poll){
        .struct_size = sizeof served->poll,
        .member_epoch = from->member_epoch,
        .request = &from->request,
        .group = from->group,
        .member_id = from->member_id,
        .instance_id = from->instance_id,
        .topics = from->topics,
        .topic_count = from->topic_count,
        .owned = (const struct sti_group_row *const *)(const void *)from->rows,
        .owned_count = from->row_count,
        .start = {.timestamp_ms = STI_OFFSET_EARLIEST, .offset = -1},
        .done = on_polled,
        .user = served};
    return broker_group_poll(served->broker, &served->poll, err);
}

static void on_called(struct sti_group_call *call)
{
    respond(call->user, &(struct group_message){.code = call->status,
                                                .error = call->err.msg,
                                                .rows = call->rows,
                                                .row_count = call->row_count});
}

static int call_run(struct served *served, int operation, struct sti_err *err)
{
    const struct group_message *from = &served->request;

    served->call = (struct sti_group_call){.struct_size = sizeof served->call,
                                           .operation = operation,
                                           .request = &from->request,
                                           .group = from->group,
                                           .member_id = from->member_id,
                                           .member_epoch = from->member_epoch,
                                           .rows = from->rows,
                                           .row_count = from->row_count,
                                           .done = on_called,
                                           .user = served};
    return broker_group_call(served->broker, &served->call, err);
}

static int served_run(struct served *served, struct sti_err *err)
{
    struct sti_request *request = &served->request.request;

    request->received_us = sti_now_us(served->broker->host);
    request->deadline_us = request->received_us + TIMEOUT_MS * UINT64_C(1000);

    switch (served->request.code) {
    case MEMBER_POLL:
        return poll_run(served, err);
    case MEMBER_COMMIT:
        return call_run(served, STI_GROUP_COMMIT, err);
    case MEMBER_LEAVE:
        return call_run(served, STI_GROUP_LEAVE, err);
    default:
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the call of a member is unknown");
    }
}

/* A request is never passed on. If this node does not coordinate, its sender tries again. */
static void serve(struct broker *broker, const struct sti_slice *request, size_t count,
                  struct sti_peer_incoming *incoming, struct group_call *local)
{
    struct served *served = xmalloc(sizeof *served);
    struct sti_err err;

    *served = (struct served){.broker = broker, .incoming = incoming, .local = local};
    sti_work_begin(broker->gateway->pending);

    int rc = message_decode(request, count, &served->request, &err);
    if (rc == STI_OK) {
        rc = served_run(served, &err);
    }
    if (rc != STI_OK) {
        respond(served, &(struct group_message){.code = rc, .error = err.msg});
    }
}

void group_call_serve(struct broker *broker, struct sti_peer_incoming *incoming)
{
    serve(broker, incoming->request, incoming->request_count, incoming, NULL);
}
