/* call.c -- starts and ends calls, and carries the user's requests to the loop.
 *
 * A request from any thread is a task in the call or in its message, so posting it allocates
 * nothing. The task holds a reference to the call until the loop has run it. For a call that has
 * closed, it has no effect. A guest of the loop runs the task of its message itself.
 *
 * Every call ends in call_close, which may run inside a callback of nghttp2 (session.c).
 */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "http2_internal.h"
#include "lib/base/xalloc.h"
#include "lib/net/inflight.h"
#include "lib/tls/tls.h"

enum { MESSAGE_SIZE = 256, SMALL_OUTPUT_BYTES = 4096 };

/* The value of call->requests: two flags, and above them the number of reads. */
enum { REQUEST_OPEN = 1, REQUEST_ABORT = 2, REQUEST_READ = 4 };

/* ---- create and close ------------------------------------------------------------------------ */

void h2_call_ref(struct h2_call *call)
{
    (void)atomic_fetch_add_explicit(&call->refs, 1, memory_order_relaxed);
}

void h2_call_unref(struct h2_call *call)
{
    if (atomic_fetch_sub_explicit(&call->refs, 1, memory_order_acq_rel) == 1) {
        struct conn *conn = call->conn;
        free(call->abort_status);
        free(call->request);
        pool_close(call->account);
        free(call);
        net_budget_wake(&conn->base); /* the user has freed its memory of the call */
        net_conn_unref(&conn->base);
    }
}

void h2_call_set_client(struct h2_call *call, uint64_t client)
{
    struct conn *conn = call->conn;

    net_conn_set_client(&conn->base, client);
    if (conn->h2->conf.net.authenticates && !call->named) {
        call->named = conn->named = true;
        conn->named_calls++;
        conn->unnamed_input = 0;
    }
}

void h2_call_set_requester(struct h2_call *call, const struct sti_request *request)
{
    net_conn_set_requester(&call->conn->base, request);
}

void h2_call_set_user(struct h2_call *call, void *user)
{
    call->user = user;
}

void *h2_call_user(const struct h2_call *call)
{
    return call->user;
}

int32_t h2_call_node(const struct h2_call *call)
{
    return call->conn->base.tls != NULL ? tls_node(call->conn->base.tls) : -1;
}

void h2_call_set_message_max(struct h2_call *call, uint64_t bytes)
{
    call->message_max = bytes;
}

void h2_call_dismiss(struct h2_call *call, uint64_t age_us)
{
    if (h2_now_us(call->conn) >= call->conn->base.open_us + age_us) {
        net_conn_drain(&call->conn->base);
    }
}

void h2_call_count_request(struct h2_call *call)
{
    net_conn_count_request(&call->conn->base);
}

void h2_call_set_account(struct h2_call *call, struct pool_account *account, uint64_t key)
{
    struct conn *conn = call->conn;

    call->account = pool_ref(account);
    conn->last_key = key;

    if (conn->last_account != account) {
        pool_close(conn->last_account);
        conn->last_account = pool_ref(account);
    }
}

struct pool_account *h2_call_last_account(const struct h2_call *call, uint64_t key)
{
    return call->conn->last_key == key ? call->conn->last_account : NULL;
}

static void run_requests(struct net_task *task);

struct h2_call *h2_call_new(struct conn *conn)
{
    struct h2_call *call = xcalloc(1, sizeof *call);

    atomic_init(&call->refs, 1);
    net_conn_ref(&conn->base);
    call->conn = conn;
    call->task.run = run_requests;
    call->dialed = conn->base.dialed;
    call->deadline_us = UINT64_MAX;
    call->window_in = STREAM_WINDOW;
    call->message_max = conn->h2->conf.message_bytes_max;
    call->ready_end = &call->ready;
    call->out_end = &call->out;
    (void)atomic_fetch_add(&conn->h2->calls, 1);
    return call;
}

static void message_free(struct message *message)
{
    for (uint32_t i = 0; i < message->count; i++) {
        sti_slice_release(&message->slices[i]);
    }
    h2_call_unref(message->call);
    free(message);
}

/* Charge the messages of a closed call that are still in the output. If the pool refuses
 * them, close the connection, which frees them. */
static void charge_output(struct h2_call *call)
{
    if (call->account == NULL || call->output_bytes == 0 || call->conn->base.closed) {
        return;
    }

    enum pool_verdict verdict = POOL_OK;
    if (call->output_bytes <= SMALL_OUTPUT_BYTES) {
        pool_force(call->account, call->output_bytes);
    } else {
        verdict = pool_take(call->account, call->output_bytes);
    }

    call->output_charged = verdict == POOL_OK;
    if (!call->output_charged) {
        struct sti_err err;
        (void)pool_refusal(call->account, verdict, STI_E_THROTTLED, &err);
        net_conn_set_error(&call->conn->base, err.msg);
        net_conn_close(&call->conn->base);
    }
}

/* Drop all queued messages, run `closed`, and release the loop's reference. */
static void call_close(struct h2_call *call, const struct h2_status *status)
{
    struct conn *conn = call->conn;
    struct message *message = call->out;

    if (call->closed) {
        return;
    }

    call->closed = true;
    if (conn->in.call == call) {
        conn->in.call = NULL;
    }

    if (call->has_stream) {
        (void)nghttp2_session_set_stream_user_data(conn->session, call->stream, NULL);
        call->has_stream = false;
    }

    h2_call_drop_in(call);
    if (message != NULL && message->output_end > conn->base.sent_bytes) {
        /* The output still points into the first slices. The others could keep files open. */
        while (message->count > message->at + (message->pos > 0 ? 1 : 0)) {
            sti_slice_release(&message->slices[--message->count]);
        }
        h2_message_queued(call);
    }

    while ((message = call->out) != NULL) {
        call->out = message->next;
        message_free(message);
    }

    call->out_end = &call->out;
    free(call->trailers); /* they will not be delivered */
    call->trailers = NULL;
    list_remove(&call->sending_node);
    list_remove(&call->window_update_node);
    list_remove(&call->conn_node);
    conn->named_calls -= call->named ? 1 : 0;
    (void)atomic_fetch_sub(&conn->h2->calls, 1);

    if (call->refused) {
        conn->refused_calls--;
        h2_conn_resume(conn);
    }

    conn->h2->events->closed(call, status);
    charge_output(call); /* after `closed`, which releases the charge for the response */

    if (call->dialed) {
        h2_conn_goaway(conn, NGHTTP2_NO_ERROR);
    } else if (list_is_empty(&conn->calls)) {
        net_conn_set_idle(&conn->base);
    }

    h2_call_unref(call);
}

static void call_close_with(struct h2_call *call, int code, const char *text)
{
    call_close(call, &(struct h2_status){.code = code, .message = text});
}

/* ---- abort ----------------------------------------------------------------------------------- */

int h2_call_submit_trailers(struct h2_call *call, const struct final_status *final_status)
{
    nghttp2_session *session = call->conn->session;
    size_t skip = call->headers_sent ? RESPONSE_FIELDS : 0;
    int32_t rc =
        nghttp2_submit_headers(session, NGHTTP2_FLAG_END_STREAM, call->stream, NULL,
                               final_status->fields + skip, final_status->count - skip, call);

    call->headers_sent = true;
    return rc < 0 ? -1 : 0;
}

static uint32_t reset_code(int code)
{
    switch (code) {
    case H2_GRPC_CANCELLED:
        return NGHTTP2_CANCEL;
    case H2_GRPC_RESOURCE_EXHAUSTED:
        return NGHTTP2_ENHANCE_YOUR_CALM;
    default:
        return NGHTTP2_INTERNAL_ERROR;
    }
}

/* End a call now. The peer gets `final_status` if it is not NULL and can still be sent, and
 * otherwise RST_STREAM. */
static void abort_call(struct h2_call *call, int code, const struct final_status *final_status)
{
    const struct message *message = call->out;

    if (call->has_stream && !call->last_queued) {
        /* Only a server sends trailers, and they cannot follow a part of a message. */
        bool half_sent = message != NULL && message->left > 0 && message->left < message->len;
        bool can_send_status = !call->dialed && !half_sent && final_status != NULL;
        if (!can_send_status || h2_call_submit_trailers(call, final_status) != 0) {
            (void)nghttp2_submit_rst_stream(call->conn->session, 0, call->stream, reset_code(code));
        }
        net_schedule_flush(&call->conn->base);
        h2_schedule_backlog_check(call->conn);
    }
    call_close_with(call, code, final_status != NULL ? final_status->message : "");
}

/* Allocate and encode a status. @return NULL if memory has run out */
static struct final_status *final_status_new(const struct h2_status *status)
{
    void *at = malloc(h2_final_status_size(status));
    return at == NULL ? NULL : h2_final_status_put(at, status);
}

static int status_of_grpc(int code)
{
    switch (code) {
    case H2_GRPC_DEADLINE_EXCEEDED:
        return STI_E_TIMED_OUT;
    case H2_GRPC_RESOURCE_EXHAUSTED:
        return STI_E_RESOURCE_EXHAUSTED;
    case H2_GRPC_UNIMPLEMENTED:
        return STI_E_UNSUPPORTED;
    case H2_GRPC_UNAVAILABLE:
        return STI_E_UNAVAILABLE;
    case H2_GRPC_UNAUTHENTICATED:
        return STI_E_UNAUTHENTICATED;
    default:
        return STI_E_INVALID_ARGUMENT;
    }
}

/* Format an error for a client as "CODE: sentence", like all errors of the public API. */
static void format_message(char out[MESSAGE_SIZE], int code, const char *text)
{
    (void)snprintf(out, MESSAGE_SIZE, "%s: %s", sti_status_name(status_of_grpc(code)), text);
}

void h2_call_fail(struct h2_call *call, int code, const char *text)
{
    char formatted[MESSAGE_SIZE];
    struct h2_status status = {.code = code, .message = text};

    if (!call->dialed) {
        format_message(formatted, code, text);
        status.message = formatted;
    }

    struct final_status *final_status = final_status_new(&status);
    abort_call(call, code, final_status);
    free(final_status);
}

void h2_call_throttle(struct h2_call *call, const struct sti_err *err)
{
    const struct h2_events *events = call->conn->h2->events;
    if (events->throttled != NULL) {
        events->throttled(call, err);
    }

    if ((atomic_load(&call->requests) & REQUEST_ABORT) != 0 && call->abort_status != NULL) {
        abort_call(call, call->abort_status->code, call->abort_status);
    } else {
        h2_call_fail(call, H2_GRPC_RESOURCE_EXHAUSTED, err->msg);
    }
}

/* ---- events from the peer -------------------------------------------------------------------- */

/* Respond to a request with an error, without creating a call. */
static void reject_stream(struct conn *conn, int32_t stream, const char *http, int code,
                          const char *text)
{
    char digits[4], formatted[MESSAGE_SIZE];
    int len = snprintf(digits, sizeof digits, "%d", code);

    format_message(formatted, code, text);
    const nghttp2_nv fields[] = {H2_FIELD(":status", http, 3),
                                 H2_FIELD("content-type", "application/grpc", 16),
                                 H2_FIELD("grpc-status", digits, (size_t)len),
                                 H2_FIELD("grpc-message", formatted, strlen(formatted))};
    (void)nghttp2_submit_headers(conn->session, NGHTTP2_FLAG_END_STREAM, stream, NULL, fields, 4,
                                 NULL);
    net_schedule_flush(&conn->base);
}

static bool is_grpc(const struct headers *headers)
{
    const char *method = h2_headers_find(headers, ":method");
    const char *type = h2_headers_find(headers, "content-type");
    if (method == NULL || strcmp(method, "POST") != 0) {
        return false;
    }

    /* The type may have a suffix, such as "+proto". */
    if (type == NULL || strncmp(type, "application/grpc", 16) != 0) {
        return false;
    }

    return h2_headers_find(headers, ":path") != NULL;
}

void h2_call_begin(struct conn *conn, int32_t stream, bool ended)
{
    struct headers *headers = conn->headers;

    if (conn->base.lacks_tls) {
        reject_stream(conn, stream, "200", H2_GRPC_UNAUTHENTICATED, "this port requires TLS");
        net_conn_drain(&conn->base);
        return;
    }

    /* This comes before is_grpc, whose headers may be among those that were dropped. */
    if (headers->too_large) {
        reject_stream(conn, stream, "200", H2_GRPC_RESOURCE_EXHAUSTED,
                      "the headers are larger than 16 KiB");
        return;
    }

    /* gRPC sends its errors with HTTP status 200, which other clients would take for success. */
    if (!is_grpc(headers)) {
        reject_stream(conn, stream, "415", H2_GRPC_INTERNAL, "this port supports only gRPC");
        return;
    }

    if (conn->base.refusal != NULL) {
        reject_stream(conn, stream, "200", H2_GRPC_RESOURCE_EXHAUSTED, conn->base.refusal);
        net_conn_drain(&conn->base);
        return;
    }

    struct h2_call *call = h2_call_new(conn);
    const char *authority = h2_headers_find(headers, ":authority");
    const char *timeout = h2_headers_find(headers, "grpc-timeout");
    uint64_t timeout_us = timeout != NULL ? h2_timeout_us(timeout) : UINT64_MAX;
    call->stream = stream;
    call->has_stream = true;
    call->in_ended = ended;
    call->window_out = conn->stream_window_out;
    h2_schedule_stall_check(conn);

    if (timeout_us != UINT64_MAX) {
        call->deadline_us = h2_now_us(conn) + timeout_us;
        net_check_at(&conn->base, call->deadline_us);
    }

    (void)nghttp2_session_set_stream_user_data(conn->session, stream, call);
    net_conn_set_busy(&conn->base);
    list_push_back(&conn->calls, &call->conn_node);

    struct h2_request request = {
        .path = h2_headers_find(headers, ":path"),
        .authority = authority != NULL ? authority : "",
        .peer = conn->base.peer,
        .connection = conn->base.id,
        .address = conn->base.address_hash,
        .deadline_us = call->deadline_us,
        .usage = &conn->usage,
        .headers = headers->fields,
        .encrypted = conn->base.tls != NULL,
        .certificate_name = conn->base.tls != NULL ? tls_name(conn->base.tls) : NULL,
        .certificate_subject = conn->base.tls != NULL ? tls_subject(conn->base.tls) : NULL};
    h2_headers_keep_metadata(headers);
    request.header_count = headers->count;

    conn->h2->events->begin(conn->h2->ctx, call, &request);

    /* The user refuses a call by finishing it within `begin`. */
    call->refused = atomic_load(&call->finish_requested);
    if (call->refused) {
        conn->refused_calls++;
    }
}

void h2_call_in_ended(struct h2_call *call)
{
    call->in_ended = true;
    if (call->prefix_have > 0) {
        h2_call_fail(call, H2_GRPC_INTERNAL,
                     call->dialed ? "the other side stopped in the middle of a message"
                                  : "the request ended in the middle of a message");
    } else if (call->dialed) {
        h2_call_fail(call, H2_GRPC_INTERNAL, "the other side ended the call without a status");
    } else {
        h2_call_deliver(call);
    }
}

/* Close a dialed call with the server's status, once the user has read all its messages. */
static void deliver_trailers(struct h2_call *call)
{
    struct headers *headers = call->trailers;
    struct loop *loop = call->conn->loop;

    if (headers == NULL || call->ready != NULL) {
        return;
    }

    struct h2_status status = {.code = H2_GRPC_UNAVAILABLE,
                               .message = "the other side does not use gRPC",
                               .trailers = headers->fields};

    const char *code = h2_headers_find(headers, "grpc-status");
    if (code != NULL) {
        status.code = (int)strtol(code, NULL, 10);
        status.message = "";
    }

    char *text = (char *)(uintptr_t)h2_headers_find(headers, "grpc-message");
    if (text != NULL) {
        h2_percent_decode(text);
        status.message = text;
    }

    /* This removes the two fields above, so it must come after them. */
    h2_headers_keep_metadata(headers);
    status.trailer_count = headers->count;
    call->trailers = NULL;
    call_close(call, &status);
    h2_headers_release(loop, headers);
}

/* Deliver the messages that arrived before the connection closed, while the user requests more. The
 * reads stay in call->requests, because run_requests is still posted. */
static void deliver_rest(struct h2_call *call)
{
    unsigned taken = 0;
    while (call->ready != NULL && !atomic_load(&call->abort_requested)) {
        unsigned requests = atomic_load(&call->requests) / REQUEST_READ;
        if (requests <= taken) {
            break;
        }

        call->reads += requests - taken;
        taken = requests;
        h2_call_deliver(call);
    }
}

void h2_call_disconnected(struct h2_call *call, const struct h2_status *status)
{
    call->has_stream = false;
    if (call->trailers != NULL) { /* the server had already ended the call */
        deliver_rest(call);
        h2_call_drop_in(call);
        deliver_trailers(call);
    } else {
        call_close(call, status);
    }
}

void h2_call_response_headers(struct h2_call *call, bool ended)
{
    const char *http = h2_headers_find(call->conn->headers, ":status");

    if (!ended) {
        if (http == NULL || strcmp(http, "200") != 0) {
            h2_call_fail(call, H2_GRPC_UNAVAILABLE, "the other side does not use gRPC");
        }
        return;
    }

    call->in_ended = true;
    if (call->prefix_have > 0) {
        h2_call_fail(call, H2_GRPC_INTERNAL, "the other side stopped in the middle of a message");
        return;
    }

    call->trailers = call->conn->headers;
    call->conn->headers = NULL;
    h2_call_deliver(call);
    deliver_trailers(call);
}

/* The status that gRPC's protocol assigns to the error code of a RST_STREAM frame. */
static int grpc_code_of_reset(uint32_t error)
{
    switch (error) {
    case NGHTTP2_CANCEL:
        return H2_GRPC_CANCELLED;
    case NGHTTP2_ENHANCE_YOUR_CALM:
        return H2_GRPC_RESOURCE_EXHAUSTED;
    case NGHTTP2_REFUSED_STREAM:
        return H2_GRPC_UNAVAILABLE;
    default:
        return H2_GRPC_INTERNAL;
    }
}

void h2_call_stream_closed(struct h2_call *call, uint32_t error)
{
    call->has_stream = false;
    if (!call->dialed) {
        if (!call->last_queued) {
            call_close_with(call, H2_GRPC_CANCELLED, "the client cancelled the call");
        }
    } else if (call->trailers == NULL) {
        call_close_with(call, grpc_code_of_reset(error), "the other side reset the call");
    }
}

/* ---- outgoing messages ----------------------------------------------------------------------- */

/* Write the prefix and the slices of a message. Slices with an owner are taken over; the bytes of
 * the others are copied to `text`, and neighbours are merged. */
static void put_slices(struct message *message, uint8_t *text, struct sti_slice *slices,
                       size_t count)
{
    struct sti_slice *last = message->slices;
    uint64_t len = sti_slices_len(slices, count);

    text[0] = 0; /* not compressed */
    store_be32(text + 1, (uint32_t)len);
    *last = sti_slice_borrow(text, PREFIX);
    text += PREFIX;

    for (size_t i = 0; i < count; i++) {
        struct sti_slice *slice = &slices[i];
        if (slice->len == 0) {
            sti_slice_release(slice);
        } else if (slice->owner != NULL) {
            *++last = *slice;
        } else {
            if (last->owner != NULL) {
                *++last = sti_slice_borrow(text, 0);
            }
            memcpy(text, slice->data, (size_t)slice->len);
            last->len += slice->len;
            text += slice->len;
        }
    }

    message->count = (uint32_t)(last - message->slices) + 1;
    message->len = message->left = len + PREFIX;
}

/* Allocate a message. With count == 0 and a status, it carries only the end of the call.
 * @return NULL if memory has run out */
static struct message *message_new(struct h2_call *call, struct sti_slice *slices, size_t count,
                                   const struct h2_status *status)
{
    size_t copied = PREFIX, final_status = status != NULL ? h2_final_status_size(status) : 0;

    for (size_t i = 0; i < count; i++) {
        copied += slices[i].owner == NULL ? (size_t)slices[i].len : 0;
    }

    size_t head = sizeof(struct message) + (count + 1) * sizeof *slices;
    struct message *message = malloc(head + final_status + copied);
    if (message == NULL) {
        return NULL;
    }

    *message = (struct message){.call = call};
    if (final_status > 0) {
        message->final_status = h2_final_status_put((char *)message + head, status);
    }
    if (count > 0 || status == NULL) {
        put_slices(message, (uint8_t *)message + head + final_status, slices, count);
    }

    message->memory_bytes =
        sizeof *call + head + final_status + net_slices_memory(message->slices, message->count);
    h2_call_ref(call);
    return message;
}

static void on_message_done(struct net_mark *mark, bool sent)
{
    struct message *message = STI_CONTAINER_OF(mark, struct message, mark);
    struct h2_call *call = message->call;

    call->output_bytes -= message->memory_bytes;
    if (call->output_charged) {
        pool_give(call->account, message->memory_bytes);
    }

    if (sent && !call->closed) {
        call->out_us = h2_now_us(call->conn);
        if (!message->last) {
            call->conn->h2->events->sent(call);
        } else if (!call->dialed) {
            call_close_with(call, H2_GRPC_OK, "");
        }
    }

    message_free(message);
}

void h2_message_queued(struct h2_call *call)
{
    const struct net_conn *base = &call->conn->base;
    struct message *message = call->out;
    call->out = message->next;
    if (call->out == NULL) {
        call->out_end = &call->out;
    }

    /* The output may have copied short pieces of files. */
    uint64_t uncounted = message->len - MIN(message->memory_bytes, message->len);
    message->memory_bytes += MIN(uncounted, base->queued_bytes - base->sent_bytes);
    call->output_bytes += message->memory_bytes;
    net_out_mark(&call->conn->base, &message->mark, on_message_done);
}

static void run_message(struct net_task *task)
{
    struct message *message = STI_CONTAINER_OF(task, struct message, task);
    struct h2_call *call = message->call;
    if (call->closed) {
        message_free(message);
        return;
    }

    if (call->out == NULL) {
        call->out_us = h2_now_us(call->conn);
        h2_schedule_stall_check(call->conn);
    }

    message->next = NULL;
    *call->out_end = message;
    call->out_end = &message->next;
    h2_call_schedule_send(call);
}

static int send_message(struct h2_call *call, struct message *message)
{
    if (message == NULL) {
        return STI_E_NO_MEMORY;
    }

    message->task.run = run_message;
    if (net_on_loop(&call->conn->base) && call->entered) {
        run_message(&message->task);
    } else if (!net_post(&call->conn->base, &message->task)) {
        message_free(message);
    }
    return STI_OK;
}

bool h2_call_try_enter(struct h2_call *call)
{
    if (!net_try_enter(&call->conn->base)) {
        return false;
    }

    call->entered = true;
    return true;
}

void h2_call_leave(struct h2_call *call)
{
    call->entered = false;
    net_leave(&call->conn->base);
}

int h2_call_send(struct h2_call *call, struct sti_slice *slices, size_t count)
{
    return send_message(call, message_new(call, slices, count, NULL));
}

int h2_call_finish(struct h2_call *call, struct sti_slice *slices, size_t count,
                   const struct h2_status *status)
{
    static const struct h2_status none = {.message = ""};

    if (atomic_exchange(&call->finish_requested, true)) {
        for (size_t i = 0; i < count; i++) {
            sti_slice_release(&slices[i]);
        }
        return STI_OK;
    }

    struct message *message = message_new(call, slices, count, status != NULL ? status : &none);
    if (message == NULL) {
        atomic_store(&call->finish_requested, false);
    } else {
        message->last = true;
    }

    return send_message(call, message);
}

/* ---- other requests -------------------------------------------------------------------------- */

static void run_requests(struct net_task *task)
{
    struct h2_call *call = STI_CONTAINER_OF(task, struct h2_call, task);
    unsigned requests = atomic_exchange(&call->requests, 0);
    if (!call->closed && (requests & REQUEST_ABORT) != 0) {
        abort_call(call, call->abort_status != NULL ? call->abort_status->code : H2_GRPC_CANCELLED,
                   call->abort_status);
    }

    if (!call->closed) {
        call->open = call->open || (requests & REQUEST_OPEN) != 0;
        call->reads += requests / REQUEST_READ;
        h2_call_schedule_send(call);
        h2_call_deliver(call);
        h2_schedule_window_update(call);
        deliver_trailers(call);
    }

    h2_call_unref(call);
}

/* Post run_requests, unless it is already posted.
 * @param before  the previous value of call->requests */
static void post_requests(struct h2_call *call, unsigned before)
{
    if (before == 0) {
        h2_call_ref(call);
        if (!net_post(&call->conn->base, &call->task)) {
            h2_call_unref(call);
        }
    }
}

void h2_call_read(struct h2_call *call)
{
    post_requests(call, atomic_fetch_add(&call->requests, REQUEST_READ));
}

void h2_call_open(struct h2_call *call)
{
    post_requests(call, atomic_fetch_or(&call->requests, REQUEST_OPEN));
}

void h2_call_abort(struct h2_call *call, const struct h2_status *status)
{
    if (!atomic_exchange(&call->abort_requested, true)) {
        call->abort_status = final_status_new(status);
        post_requests(call, atomic_fetch_or(&call->requests, REQUEST_ABORT));
    }
}

static void run_deferred(struct net_task *task)
{
    struct h2_call *call = STI_CONTAINER_OF(task, struct h2_call, deferred_task);
    void (*fn)(struct h2_call * call) = call->deferred_fn;
    call->deferred_fn = NULL;
    fn(call);
    h2_call_unref(call);
}

bool h2_call_defer(struct h2_call *call, void (*fn)(struct h2_call *call))
{
    if (!net_on_loop(&call->conn->base)) {
        return false;
    }

    if (call->deferred_fn == NULL) {
        h2_call_ref(call);
        call->deferred_task.run = run_deferred;
        net_defer(&call->conn->base, &call->deferred_task);
    }

    call->deferred_fn = fn;
    return true;
}
