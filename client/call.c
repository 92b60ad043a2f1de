/* call.c -- one unary call, and the conversion of its status to an error.
 *
 *     start -> connect -> one batch of six operations -> status -> done
 *
 * A StreamIt server puts a serialized Error into the trailer `streamit-error-bin`, which takes
 * precedence. Otherwise gRPC's own status is mapped. UNAVAILABLE after the start of a call means
 * that the connection broke, so the outcome is unknown.
 */
#include "internal.h"

#include <stdlib.h>
#include <string.h>

/* ---- failures ------------------------------------------------------------------------------ */

bool client_may_retry(uint32_t traits, bool idempotent)
{
    return (traits & STI_TRAIT_RETRIABLE) != 0 &&
           (idempotent || (traits & STI_TRAIT_INDEFINITE) == 0);
}

/* A quota can ask for a wait of a day. An earlier retry finds out whether it was raised. */
enum { THROTTLE_MAX_MS = 5000 };

void client_failure_from_error(struct client_failure *out, const Streamit__V1__Error *error)
{
    const char *text = error->message != NULL && error->message[0] != '\0'
                           ? error->message
                           : sti_status_text((int)error->code);

    sti_err_set(&out->err, -(int)error->code, "%s", text);
    out->err.traits = (error->retriable ? STI_TRAIT_RETRIABLE : 0u) |
                      (error->outcome_unknown ? STI_TRAIT_INDEFINITE : 0u) |
                      (error->refresh ? STI_TRAIT_REFRESH : 0u) |
                      (sti_status_traits((int)error->code) & STI_TRAIT_FATAL);
    out->retry_after_ms = error->retry_after_ms;

    out->over_quota = error->over_quota && out->err.code == STI_E_THROTTLED;
    if (out->over_quota && out->retry_after_ms > THROTTLE_MAX_MS) {
        out->retry_after_ms = THROTTLE_MAX_MS;
    }

    out->leader_epoch = 0;
    out->has_response = !error->other_cluster;
    out->other_cluster = error->other_cluster;
    out->at_once = false;
    (void)snprintf(out->leader_hint, sizeof out->leader_hint, "%s", error->leader_hint);
}

struct sti_err client_refusal_update(struct client_refusal *refusal, const struct client_conn *from,
                                     const struct client_failure *failure)
{
    int code = failure->err.code;

    /* A server that only points to another one does not name the cause. */
    bool redirect = failure->leader_hint[0] != '\0' || code == STI_E_UNAUTHENTICATED;
    if (failure->has_response && !redirect) {
        *refusal = (struct client_refusal){.from = from, .err = failure->err};
    } else if (failure->has_response || from == refusal->from) {
        refusal->from = NULL;
    }

    if (refusal->from == NULL) {
        return failure->err;
    }

    struct sti_err err = refusal->err;
    err.traits |= failure->err.traits & STI_TRAIT_INDEFINITE;
    return err;
}

static int code_of_status(grpc_status_code status)
{
    switch (status) {
    case GRPC_STATUS_CANCELLED:
        return STI_E_CANCELLED;
    case GRPC_STATUS_DEADLINE_EXCEEDED:
        return STI_E_TIMED_OUT;
    case GRPC_STATUS_UNAVAILABLE:
    case GRPC_STATUS_UNKNOWN: /* "Stream removed": the connection ended in the middle of the call */
        return STI_E_CONNECTION_LOST;
    case GRPC_STATUS_UNIMPLEMENTED:
        return STI_E_UNSUPPORTED;
    case GRPC_STATUS_RESOURCE_EXHAUSTED:
        return STI_E_MESSAGE_TOO_LARGE; /* from gRPC: a message exceeds a size limit */
    case GRPC_STATUS_UNAUTHENTICATED:
        return STI_E_UNAUTHENTICATED;
    case GRPC_STATUS_PERMISSION_DENIED:
        return STI_E_PERMISSION_DENIED;
    default:
        return STI_E_INTERNAL;
    }
}

void client_failure_from_status(struct client_failure *out, const char *address,
                                grpc_status_code status, const char *details, size_t details_len,
                                const uint8_t *trailer, size_t trailer_len)
{
    Streamit__V1__Error *error =
        trailer_len == 0 ? NULL : streamit__v1__error__unpack(NULL, trailer_len, trailer);

    *out = (struct client_failure){.retry_after_ms = 0};
    if (error != NULL && error->code != STREAMIT__V1__ERROR_CODE__OK) {
        client_failure_from_error(out, error);
    } else if (status == GRPC_STATUS_DEADLINE_EXCEEDED) {
        sti_err_set(&out->err, STI_E_TIMED_OUT, "%.120s: no response in time", address);
    } else {
        char text[151];
        int code = code_of_status(status);
        const char *name = sti_status_name(code), *reason = text;
        size_t len = strlen(name);

        (void)snprintf(text, sizeof text, "%.*s", (int)details_len, details);
        if (strncmp(text, name, len) == 0 && strncmp(text + len, ": ", 2) == 0) {
            reason += len + 2; /* do not repeat the name of the code */
        }

        sti_err_set(&out->err, code, "%.80s: %s%s", address, reason,
                    strcmp(reason, "this port requires TLS") == 0 ? ": set tls_ca (--tls-ca FILE)"
                                                                  : "");
    }

    if (error != NULL) {
        streamit__v1__error__free_unpacked(error, NULL);
    }
}

/* ---- messages ------------------------------------------------------------------------------ */

grpc_byte_buffer *client_pack(const ProtobufCMessage *message)
{
    size_t len = protobuf_c_message_get_packed_size(message);
    grpc_slice slice = grpc_slice_malloc(len);

    (void)protobuf_c_message_pack(message, GRPC_SLICE_START_PTR(slice));
    grpc_byte_buffer *buffer = grpc_raw_byte_buffer_create(&slice, 1);
    grpc_slice_unref(slice);
    return buffer;
}

uint8_t *client_gather(grpc_byte_buffer *buffer, size_t *len)
{
    grpc_byte_buffer_reader reader;
    grpc_slice *slice;

    *len = grpc_byte_buffer_length(buffer);
    uint8_t *data = malloc(*len + 1);
    if (data == NULL || !grpc_byte_buffer_reader_init(&reader, buffer)) {
        free(data);
        return NULL;
    }

    size_t pos = 0;
    while (grpc_byte_buffer_reader_peek(&reader, &slice)) {
        memcpy(data + pos, GRPC_SLICE_START_PTR(*slice), GRPC_SLICE_LENGTH(*slice));
        pos += GRPC_SLICE_LENGTH(*slice);
    }

    grpc_byte_buffer_reader_destroy(&reader);
    return data;
}

size_t client_metadata(grpc_metadata to[CLIENT_METADATA_MAX], const struct client_connect *connect)
{
    const struct sti_client *client = connect->conn->client;
    size_t count = 0;

    memset(to, 0, CLIENT_METADATA_MAX * sizeof *to);
    to[count].key = grpc_slice_from_static_string("x-client-id");
    to[count++].value = grpc_slice_from_static_string(client->config.client_id);

    if (!connect->forwarded) {
        bool direct = connect->via == connect->conn;
        to[count].key = grpc_slice_from_static_string(direct ? "x-routing" : "x-node");
        to[count++].value =
            grpc_slice_from_static_string(direct ? "client" : connect->conn->address);
    }

    if (client->config.trace_id != NULL) {
        to[count].key = grpc_slice_from_static_string("x-trace-id");
        to[count++].value = grpc_slice_from_static_string(client->config.trace_id);
    }

    const struct client_cluster *cluster = atomic_load(&client->cluster);
    if (cluster != NULL) {
        to[count].key = grpc_slice_from_static_string("x-cluster-id");
        to[count++].value = grpc_slice_from_static_string(cluster->id);
    }

    if (connect->token.since_us != 0) {
        to[count].key = grpc_slice_from_static_string("authorization");
        to[count++].value = connect->token.header;
    }
    return count;
}

const uint8_t *client_trailer(const grpc_metadata_array *trailing, size_t *len)
{
    const uint8_t *data = NULL;

    *len = 0;
    for (size_t i = 0; i < trailing->count; i++) {
        if (grpc_slice_str_cmp(trailing->metadata[i].key, "streamit-error-bin") == 0) {
            data = GRPC_SLICE_START_PTR(trailing->metadata[i].value);
            *len = GRPC_SLICE_LENGTH(trailing->metadata[i].value);
        }
    }
    return data;
}

/* ---- the call ------------------------------------------------------------------------------ */

static void call_release(struct client_call *call)
{
    grpc_metadata_array_destroy(&call->initial);
    grpc_metadata_array_destroy(&call->trailing);
    grpc_slice_unref(call->details);
    struct sti_client *client = call->connect.conn->client;

    pthread_mutex_lock(&client->call_mu);
    grpc_call *handle = call->call;
    call->call = NULL;
    pthread_mutex_unlock(&client->call_mu);

    if (handle != NULL) {
        grpc_call_unref(handle);
    }

    if (call->out != NULL) {
        grpc_byte_buffer_destroy(call->out);
        call->out = NULL;
    }
}

static void call_complete(struct client_tag *tag, bool ok)
{
    struct client_call *call = STI_CONTAINER_OF(tag, struct client_call, tag);
    struct client_failure failure;
    grpc_byte_buffer *in = call->in;
    bool good = ok && call->status == GRPC_STATUS_OK && in != NULL;

    call->in = NULL;
    if (!good) {
        size_t trailer_len = 0;
        const uint8_t *trailer = client_trailer(&call->trailing, &trailer_len);
        client_failure_from_status(&failure, call->connect.conn->address, call->status,
                                   (const char *)GRPC_SLICE_START_PTR(call->details),
                                   GRPC_SLICE_LENGTH(call->details), trailer, trailer_len);
        client_auth_on_failure(&call->connect, &failure);
    }

    client_conn_record_status(call->connect.conn, good ? STI_OK : failure.err.code);
    call_release(call);
    call->done(call, good ? in : NULL, good ? NULL : &failure);

    if (in != NULL) {
        grpc_byte_buffer_destroy(in);
    }
}

static void call_fail(struct client_call *call, int code, const char *reason)
{
    struct client_failure failure = {.retry_after_ms = 0};
    sti_err_set(&failure.err, code, "%.100s: %s", call->connect.conn->address, reason);
    call_release(call);
    call->done(call, NULL, &failure);
}

static void call_connected(struct client_connect *connect, const struct client_failure *failure)
{
    struct client_call *call = STI_CONTAINER_OF(connect, struct client_call, connect);
    struct client_conn *conn = connect->conn;

    if (failure != NULL) {
        call_release(call);
        call->done(call, NULL, failure);
        return;
    }

    grpc_call *handle = client_connect_call(connect, call->method, client_deadline(call->due_us));

    /* Under the lock, a concurrent cancel either finds the handle or has set the flag. */
    pthread_mutex_lock(&conn->client->call_mu);
    call->call = handle;
    bool cancelled = call->cancelled;
    pthread_mutex_unlock(&conn->client->call_mu);

    if (cancelled) {
        call_fail(call, STI_E_CANCELLED, "the call was cancelled before it was sent");
        return;
    }

    /* The whole call is one batch of operations, so it has a single completion. */
    grpc_op ops[6];
    memset(ops, 0, sizeof ops);
    ops[0].op = GRPC_OP_SEND_INITIAL_METADATA;
    ops[0].data.send_initial_metadata.count = client_metadata(call->metadata, connect);
    ops[0].data.send_initial_metadata.metadata = call->metadata;
    ops[1].op = GRPC_OP_SEND_MESSAGE;
    ops[1].data.send_message.send_message = call->out;
    ops[2].op = GRPC_OP_SEND_CLOSE_FROM_CLIENT;
    ops[3].op = GRPC_OP_RECV_INITIAL_METADATA;
    ops[3].data.recv_initial_metadata.recv_initial_metadata = &call->initial;
    ops[4].op = GRPC_OP_RECV_MESSAGE;
    ops[4].data.recv_message.recv_message = &call->in;
    ops[5].op = GRPC_OP_RECV_STATUS_ON_CLIENT;
    ops[5].data.recv_status_on_client.trailing_metadata = &call->trailing;
    ops[5].data.recv_status_on_client.status = &call->status;
    ops[5].data.recv_status_on_client.status_details = &call->details;

    if (client_batch_start(handle, ops, 6, &call->tag) != GRPC_CALL_OK) {
        call_fail(call, STI_E_INTERNAL, "gRPC refuses the call");
    }
}

void client_call_start(struct client_call *call, struct client_conn *conn,
                       enum client_method method, grpc_byte_buffer *out, uint64_t due_us)
{
    call->tag = (struct client_tag){.complete = call_complete};
    call->method = method;
    call->due_us = call->response_due_us != 0 ? call->response_due_us : due_us;
    call->out = out;
    call->in = NULL;
    call->details = grpc_empty_slice();
    call->status = GRPC_STATUS_UNKNOWN;
    grpc_metadata_array_init(&call->initial);
    grpc_metadata_array_init(&call->trailing);
    call->connect.anonymous = method == CLIENT_LOGIN;
    call->connect.forwarded = method >= CLIENT_BY_INDEX;
    call->connect.done = call_connected;
    client_connect_start(&call->connect, conn, due_us);
}

void client_call_expire_unless(struct sti_client *client, struct client_call *call,
                               const struct client_conn *conn)
{
    pthread_mutex_lock(&client->call_mu);
    if (call->call != NULL && call->connect.conn != conn) {
        (void)grpc_call_cancel_with_status(call->call, GRPC_STATUS_DEADLINE_EXCEEDED,
                                           "another server is responsible", NULL);
    }
    pthread_mutex_unlock(&client->call_mu);
}

void client_call_cancel(struct sti_client *client, struct client_call *call)
{
    pthread_mutex_lock(&client->call_mu);
    call->cancelled = true;

    if (call->call != NULL) {
        (void)grpc_call_cancel(call->call, NULL);
    }
    pthread_mutex_unlock(&client->call_mu);
}
