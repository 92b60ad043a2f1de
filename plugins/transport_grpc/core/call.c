/* call.c -- runs the operations of the services as gRPC batches, and reports their completion.
 *
 * gRPC returns the tag of every accepted batch exactly once, and `pending` counts them. When gRPC
 * has reported the end of the call and no batch is left, rpc_closed is called. ThreadSanitizer
 * cannot see into the library, so grpccore_thread_release marks the handover to the poller.
 */
#include <grpc/byte_buffer.h>
#include <grpc/byte_buffer_reader.h>
#include <grpc/slice.h>
#include <stdlib.h>
#include <string.h>

#include "lib/base/xalloc.h"
#include "streamit/engine.h"
#include "thread_check.h"
#include "transport.h"

enum { SLICES_INLINE = 32, TRAILERS_MAX = 4 };
enum { CORE_CALL_BYTES = 12 << 10 }; /* about what gRPC allocates for a call */

struct grpccore_call *grpccore_call_new(struct grpccore_transport *t, enum grpccore_slot slot)
{
    struct grpccore_call *call = xcalloc(1, sizeof *call);

    call->t = t;
    call->slot = slot;
    pthread_mutex_init(&call->mu, NULL);
    grpc_metadata_array_init(&call->metadata);
    grpc_call_details_init(&call->details);
    return call;
}

void grpccore_call_free(struct grpccore_call *call)
{
    grpc_byte_buffer_destroy(call->received); /* each may be NULL */
    grpc_byte_buffer_destroy(call->sending);
    grpc_byte_buffer_destroy(call->last);
    grpc_metadata_array_destroy(&call->metadata);
    grpc_call_details_destroy(&call->details);

    if (call->call != NULL) {
        grpc_call_unref(call->call);
    }

    pthread_mutex_destroy(&call->mu);
    free(call);
}

void grpccore_call_settle(struct grpccore_call *call)
{
    pthread_mutex_lock(&call->mu);
    call->pending--;
    bool closed = call->gone && call->pending == 0 && !call->closed;
    if (closed) {
        call->closed = true;
    }
    pthread_mutex_unlock(&call->mu);

    /* Outside of the lock, because this may free the call. */
    if (closed) {
        rpc_closed(&call->rpc);
    }
}

/* @locks call->mu held */
static void start(struct grpccore_call *call, const grpc_op *ops, size_t count,
                  struct grpccore_tag *tag, void (*fn)(struct grpccore_tag *tag, bool ok))
{
    *tag = (struct grpccore_tag){.fn = fn, .call = call};
    call->pending++;
    grpccore_thread_release(tag);

    grpc_call_error rc = grpc_call_start_batch(call->call, ops, count, tag, NULL);
    if (rc != GRPC_CALL_OK) { /* a bug: the call ends without this batch */
        call->pending--;
        sti_log(call->t->host, STI_LOG_ERROR, "grpc_batch_refused",
                "gRPC refused an operation; cancelled the call",
                STI_F_STR("reason", grpc_call_error_to_string(rc)));
        (void)grpc_call_cancel(call->call, NULL);
    }
}

static void on_done(struct grpccore_tag *tag, bool ok)
{
    struct grpccore_call *call = tag->call;
    (void)ok;

    pthread_mutex_lock(&call->mu);
    if (tag == call->close_tag) {
        call->gone = true;
    }
    pthread_mutex_unlock(&call->mu);
    grpccore_call_settle(call);
}

/* The operation that reports the end of the call, for the batch of `tag`. @locks call->mu held */
static grpc_op close_op(struct grpccore_call *call, const struct grpccore_tag *tag)
{
    grpc_op op;

    memset(&op, 0, sizeof op);
    op.op = GRPC_OP_RECV_CLOSE_ON_SERVER;
    op.data.recv_close_on_server.cancelled = &call->cancelled;
    call->close_tag = tag;
    return op;
}

/* ---- receiving ---- */

/* A received message: its slices each hold a reference. */
struct message {
    struct sti_shared shared; /* first */
    grpc_byte_buffer *buffer;
    struct sti_slice slices[];
};

static void message_last(struct sti_shared *shared)
{
    struct message *message = STI_CONTAINER_OF(shared, struct message, shared);
    grpc_byte_buffer_destroy(message->buffer);
    free(message);
}

/* Pass a message to the services, and take over its buffer. NULL means that the client has finished
 * sending. */
static void deliver(struct grpccore_call *call, grpc_byte_buffer *buffer)
{
    grpc_byte_buffer_reader reader;
    grpc_slice *slice;
    size_t n = 0;

    if (buffer == NULL) {
        rpc_received(&call->rpc, NULL, 0);
        return;
    }

    size_t count = buffer->data.raw.slice_buffer.count;
    struct message *message = malloc(sizeof *message + (count + 1) * sizeof message->slices[0]);
    bool compressed = buffer->data.raw.compression != GRPC_COMPRESS_NONE;
    if (message == NULL || compressed || !grpc_byte_buffer_reader_init(&reader, buffer)) {
        grpc_status_code code = GRPC_STATUS_RESOURCE_EXHAUSTED;
        const char *reason = "NO_MEMORY: no memory for a request";
        if (compressed) {
            code = GRPC_STATUS_UNIMPLEMENTED;
            reason = "UNSUPPORTED: the message is compressed; compress the record batch instead";
        }

        (void)grpc_call_cancel_with_status(call->call, code, reason, NULL);
        free(message);
        grpc_byte_buffer_destroy(buffer);
        return;
    }

    sti_shared_init(&message->shared, message_last);
    message->buffer = buffer;

    /* Nothing is copied: the slices point into the buffer, and the last of them frees it. */
    while (n < count && grpc_byte_buffer_reader_peek(&reader, &slice) != 0) {
        message->slices[n++] = sti_shared_slice(&message->shared, GRPC_SLICE_START_PTR(*slice),
                                                GRPC_SLICE_LENGTH(*slice));
    }
    grpc_byte_buffer_reader_destroy(&reader);

    /* An empty message needs a slice too: no slices would mean the end of the stream. */
    if (n == 0) {
        message->slices[n++] = sti_shared_slice(&message->shared, "", 0);
    }

    rpc_received(&call->rpc, message->slices, n);
    sti_shared_unref(&message->shared);
}

static void on_read(struct grpccore_tag *tag, bool ok)
{
    struct grpccore_call *call = tag->call;
    grpc_byte_buffer *buffer = call->received;
    (void)ok;

    /* Clear it first, because the services may ask for the next message at once. */
    call->received = NULL;
    deliver(call, buffer);
    grpccore_call_settle(call);
}

static void wire_read(struct rpc_call *rpc)
{
    struct grpccore_call *call = (struct grpccore_call *)(void *)rpc;
    grpc_op op;

    memset(&op, 0, sizeof op);
    op.op = GRPC_OP_RECV_MESSAGE;
    op.data.recv_message.recv_message = &call->received;

    pthread_mutex_lock(&call->mu);
    if (call->received != NULL) { /* it came with the call: grpccore_call_arrived hands it over */
        call->read_wanted = true;
    } else if (!call->closed) {
        start(call, &op, 1, &call->tag_read, on_read);
    }
    pthread_mutex_unlock(&call->mu);
}

void grpccore_call_arrived(struct grpccore_call *call)
{
    if (call->read_wanted) {
        grpc_byte_buffer *buffer = call->received;
        call->received = NULL;
        deliver(call, buffer);
    }

    /* A call that has already finished has asked for its end in the same batch. */
    pthread_mutex_lock(&call->mu);
    if (call->close_tag == NULL) {
        grpc_op op = close_op(call, &call->tag_close);
        start(call, &op, 1, &call->tag_close, on_done);
    }
    pthread_mutex_unlock(&call->mu);
    grpccore_call_settle(call);
}

/* ---- sending ---- */

static void slice_unref(void *owner)
{
    ((struct sti_slice_owner *)owner)->unref(owner);
}

/* Build a gRPC buffer from slices. @return NULL if memory has run out; nothing was taken over */
static grpc_byte_buffer *buffer_of(struct sti_slice *slices, size_t count)
{
    grpc_slice some[SLICES_INLINE];
    grpc_slice *all = some;
    if (count > SLICES_INLINE) {
        all = malloc(count * sizeof *all);
        if (all == NULL) {
            return NULL;
        }
    }

    for (size_t i = 0; i < count; i++) {
        struct sti_slice *slice = &slices[i];
        if (slice->owner == NULL) {
            /* Borrowed bytes are valid only until the caller returns. */
            all[i] = grpc_slice_from_copied_buffer((const char *)slice->data, (size_t)slice->len);
        } else {
            all[i] = grpc_slice_new_with_user_data((void *)(uintptr_t)slice->data,
                                                   (size_t)slice->len, slice_unref, slice->owner);
        }
    }

    /* The buffer takes references of its own. */
    grpc_byte_buffer *buffer = grpc_raw_byte_buffer_create(all, count);
    for (size_t i = 0; i < count; i++) {
        grpc_slice_unref(all[i]);
    }

    if (all != some) {
        free(all);
    }
    return buffer;
}

/* Add the operation that sends the headers, unless they were sent.
 * @return the number of operations added @locks call->mu held */
static size_t metadata_op(struct grpccore_call *call, grpc_op *op)
{
    if (call->metadata_sent) {
        return 0;
    }

    call->metadata_sent = true;
    op->op = GRPC_OP_SEND_INITIAL_METADATA;
    return 1;
}

static void wire_open(struct rpc_call *rpc)
{
    struct grpccore_call *call = (struct grpccore_call *)(void *)rpc;
    grpc_op op;

    memset(&op, 0, sizeof op);

    pthread_mutex_lock(&call->mu);
    if (!call->closed && metadata_op(call, &op) > 0) {
        start(call, &op, 1, &call->tag_open, on_done);
    }
    pthread_mutex_unlock(&call->mu);
}

static void on_sent(struct grpccore_tag *tag, bool ok)
{
    struct grpccore_call *call = tag->call;

    grpc_byte_buffer_destroy(call->sending);
    call->sending = NULL;

    /* After a failure the call is over, and the services learn that from rpc_closed. */
    if (ok) {
        rpc_sent(&call->rpc);
    }
    grpccore_call_settle(call);
}

static int wire_send(struct rpc_call *rpc, struct sti_slice *slices, size_t count)
{
    struct grpccore_call *call = (struct grpccore_call *)(void *)rpc;
    grpc_byte_buffer *buffer = buffer_of(slices, count);
    grpc_op ops[2];

    if (buffer == NULL) {
        return STI_E_NO_MEMORY;
    }

    memset(ops, 0, sizeof ops);

    pthread_mutex_lock(&call->mu);
    bool open = !call->closed && !call->finished;
    if (open) {
        size_t n = metadata_op(call, ops);
        ops[n].op = GRPC_OP_SEND_MESSAGE;
        ops[n++].data.send_message.send_message = call->sending = buffer;
        start(call, ops, n, &call->tag_send, on_sent);
    }
    pthread_mutex_unlock(&call->mu);

    /* The slices were taken over, so they must be released even though nothing was sent. */
    if (!open) {
        grpc_byte_buffer_destroy(buffer);
    }
    return STI_OK;
}

/* Finish the call. @locks call->mu held */
static void finish(struct grpccore_call *call, grpc_byte_buffer *last,
                   const struct h2_status *status)
{
    grpc_op ops[4];
    grpc_metadata trailers[TRAILERS_MAX];
    grpc_slice details = grpc_slice_from_copied_string(status->message);
    size_t count = 0;

    memset(ops, 0, sizeof ops);
    memset(trailers, 0, sizeof trailers);

    for (; count < status->trailer_count && count < TRAILERS_MAX; count++) {
        const struct h2_header *trailer = &status->trailers[count];
        trailers[count].key = grpc_slice_from_copied_string(trailer->name);
        trailers[count].value = grpc_slice_from_copied_buffer(trailer->value, trailer->value_len);
    }

    /* All goes into one batch, so that a quick unary call needs only one more event. */
    size_t n = metadata_op(call, ops);
    if (last != NULL) {
        ops[n].op = GRPC_OP_SEND_MESSAGE;
        ops[n++].data.send_message.send_message = call->last = last;
    }

    ops[n].op = GRPC_OP_SEND_STATUS_FROM_SERVER;
    ops[n].data.send_status_from_server.status = (grpc_status_code)status->code;
    ops[n].data.send_status_from_server.status_details = &details;
    ops[n].data.send_status_from_server.trailing_metadata = trailers;
    ops[n++].data.send_status_from_server.trailing_metadata_count = count;

    if (call->close_tag == NULL) {
        ops[n++] = close_op(call, &call->tag_finish);
    }

    start(call, ops, n, &call->tag_finish, on_done);

    grpc_slice_unref(details);
    for (size_t i = 0; i < count; i++) {
        grpc_slice_unref(trailers[i].key);
        grpc_slice_unref(trailers[i].value);
    }
}

static int wire_finish(struct rpc_call *rpc, struct sti_slice *slices, size_t count,
                       const struct h2_status *status)
{
    struct grpccore_call *call = (struct grpccore_call *)(void *)rpc;

    grpc_byte_buffer *last = NULL;
    if (count > 0) {
        last = buffer_of(slices, count);
        if (last == NULL) {
            return STI_E_NO_MEMORY;
        }
    }

    pthread_mutex_lock(&call->mu);
    bool open = !call->closed && !call->finished;
    call->finished = true;
    if (open) {
        finish(call, last, status);
    }
    pthread_mutex_unlock(&call->mu);

    if (!open) {
        grpc_byte_buffer_destroy(last);
    }
    return STI_OK;
}

static void wire_cut(struct rpc_call *rpc, const struct h2_status *status)
{
    (void)grpc_call_cancel_with_status(((struct grpccore_call *)(void *)rpc)->call,
                                       (grpc_status_code)status->code, status->message, NULL);
}

static void wire_free(struct rpc_call *rpc)
{
    grpccore_call_free((struct grpccore_call *)(void *)rpc);
}

const struct rpc_wire grpccore_wire = {.read = wire_read,
                                       .open = wire_open,
                                       .send = wire_send,
                                       .finish = wire_finish,
                                       .cut = wire_cut,
                                       .later = grpccore_later,
                                       .call_bytes = sizeof(struct grpccore_call) + CORE_CALL_BYTES,
                                       .free = wire_free};
