/* grpc_client.c -- unary calls and streams on the C core of gRPC, each with a completion queue. */
#include "grpc_client.h"

#include <grpc/byte_buffer.h>
#include <grpc/byte_buffer_reader.h>
#include <grpc/grpc_security.h>
#include <grpc/slice.h>
#include <grpc/support/time.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { HEADERS_MAX = 8, SLICES_MAX = 4096, SEND_MS = 1000, RUN_MS = 60000 };

static gpr_timespec in_ms(int ms)
{
    return gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC), gpr_time_from_millis(ms, GPR_TIMESPAN));
}

/* Copy a message into one piece, which the caller frees. */
static uint8_t *buffer_join(grpc_byte_buffer *buffer, size_t *len)
{
    grpc_byte_buffer_reader reader;

    grpc_byte_buffer_reader_init(&reader, buffer);
    grpc_slice all = grpc_byte_buffer_reader_readall(&reader);
    grpc_byte_buffer_reader_destroy(&reader);
    *len = GRPC_SLICE_LENGTH(all);

    uint8_t *data = malloc(*len + 1);
    if (data == NULL) {
        abort();
    }

    memcpy(data, GRPC_SLICE_START_PTR(all), *len);
    grpc_slice_unref(all);
    return data;
}

static void queue_destroy(grpc_completion_queue *cq)
{
    grpc_completion_queue_shutdown(cq);
    while (grpc_completion_queue_pluck(cq, NULL, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL).type !=
           GRPC_QUEUE_SHUTDOWN) {
    }
    grpc_completion_queue_destroy(cq);
}

grpc_channel *test_channel_new(int port)
{
    char address[64];
    grpc_arg args[2] = {
        {.type = GRPC_ARG_INTEGER, .key = (char *)"grpc.use_local_subchannel_pool"},
        {.type = GRPC_ARG_INTEGER, .key = (char *)GRPC_ARG_MAX_RECEIVE_MESSAGE_LENGTH}};

    args[0].value.integer = 1;
    args[1].value.integer = -1;
    grpc_channel_args channel_args = {2, args};
    snprintf(address, sizeof address, "127.0.0.1:%d", port);

    grpc_channel_credentials *credentials = grpc_insecure_credentials_create();
    grpc_channel *channel = grpc_channel_create(address, credentials, &channel_args);
    grpc_channel_credentials_release(credentials);
    return channel;
}

static grpc_byte_buffer *buffer_of(const uint8_t *data, size_t len, size_t slice_len)
{
    grpc_slice slices[SLICES_MAX];
    size_t count = 0;

    if (slice_len == 0 || len / slice_len >= SLICES_MAX) {
        slice_len = len;
    }

    for (size_t pos = 0; pos < len; pos += slice_len) {
        size_t n = len - pos < slice_len ? len - pos : slice_len;
        slices[count++] = grpc_slice_from_copied_buffer((const char *)data + pos, n);
    }

    grpc_byte_buffer *buffer = grpc_raw_byte_buffer_create(slices, count);
    for (size_t i = 0; i < count; i++) {
        grpc_slice_unref(slices[i]);
    }
    return buffer;
}

void test_call_start(struct test_call *call, grpc_channel *channel, const char *path,
                     const void *request, size_t len, size_t slice_len, int deadline_ms,
                     const char *const *headers)
{
    grpc_op ops[6];
    grpc_metadata metadata[HEADERS_MAX];
    size_t header_count = 0;

    memset(call, 0, sizeof *call);
    memset(ops, 0, sizeof ops);
    memset(metadata, 0, sizeof metadata);

    for (; headers != NULL && *headers != NULL; headers += 2) {
        metadata[header_count].key = grpc_slice_from_static_string(headers[0]);
        metadata[header_count++].value = grpc_slice_from_static_string(headers[1]);
    }

    call->status = GRPC_STATUS_UNKNOWN;
    call->cq = grpc_completion_queue_create_for_pluck(NULL);
    grpc_metadata_array_init(&call->initial);
    grpc_metadata_array_init(&call->trailing);
    call->details = grpc_empty_slice();
    call->request = buffer_of(request, len, slice_len);
    call->call = grpc_channel_create_call(channel, NULL, GRPC_PROPAGATE_DEFAULTS, call->cq,
                                          grpc_slice_from_static_string(path), NULL,
                                          in_ms(deadline_ms), NULL);
    ops[0].op = GRPC_OP_SEND_INITIAL_METADATA;
    ops[0].flags = GRPC_INITIAL_METADATA_WAIT_FOR_READY;
    ops[0].data.send_initial_metadata.count = header_count;
    ops[0].data.send_initial_metadata.metadata = metadata;
    ops[1].op = GRPC_OP_SEND_MESSAGE;
    ops[1].data.send_message.send_message = call->request;
    ops[2].op = GRPC_OP_SEND_CLOSE_FROM_CLIENT;
    ops[3].op = GRPC_OP_RECV_INITIAL_METADATA;
    ops[3].data.recv_initial_metadata.recv_initial_metadata = &call->initial;
    ops[4].op = GRPC_OP_RECV_MESSAGE;
    ops[4].data.recv_message.recv_message = &call->response;
    ops[5].op = GRPC_OP_RECV_STATUS_ON_CLIENT;
    ops[5].data.recv_status_on_client.trailing_metadata = &call->trailing;
    ops[5].data.recv_status_on_client.status = &call->status;
    ops[5].data.recv_status_on_client.status_details = &call->details;

    if (grpc_call_start_batch(call->call, ops, 6, call, NULL) != GRPC_CALL_OK) {
        abort();
    }
}

const uint8_t *test_call_trailer(const struct test_call *call, const char *key, size_t *len)
{
    for (size_t i = 0; i < call->trailing.count; i++) {
        const grpc_metadata *md = &call->trailing.metadata[i];
        if (grpc_slice_str_cmp(md->key, key) == 0) {
            *len = GRPC_SLICE_LENGTH(md->value);
            return GRPC_SLICE_START_PTR(md->value);
        }
    }

    *len = 0;
    return NULL;
}

void test_call_wait(struct test_call *call)
{
    grpc_event event =
        grpc_completion_queue_pluck(call->cq, call, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL);
    if (event.type != GRPC_OP_COMPLETE) {
        abort();
    }
    if (call->response != NULL) {
        call->data = buffer_join(call->response, &call->len);
    }

    snprintf(call->text, sizeof call->text, "%.*s", (int)GRPC_SLICE_LENGTH(call->details),
             (const char *)GRPC_SLICE_START_PTR(call->details));
    size_t len;

    const uint8_t *error = test_call_trailer(call, "streamit-error-bin", &len);
    if (error != NULL) {
        call->error = streamit__v1__error__unpack(NULL, len, error);
    }
}

void test_call_free(struct test_call *call)
{
    grpc_byte_buffer_destroy(call->request);
    if (call->response != NULL) {
        grpc_byte_buffer_destroy(call->response);
    }

    grpc_metadata_array_destroy(&call->initial);
    grpc_metadata_array_destroy(&call->trailing);
    grpc_slice_unref(call->details);
    grpc_call_unref(call->call);
    queue_destroy(call->cq);

    if (call->error != NULL) {
        streamit__v1__error__free_unpacked(call->error, NULL);
    }
    free(call->data);
}

void test_call_run(struct test_call *call, grpc_channel *channel, const char *path,
                   const void *request, size_t len)
{
    test_call_start(call, channel, path, request, len, 0, RUN_MS, NULL);
    test_call_wait(call);
}

void test_call_message(struct test_call *call, grpc_channel *channel, const char *path,
                       const ProtobufCMessage *message)
{
    size_t len = protobuf_c_message_get_packed_size(message);
    uint8_t *bytes = malloc(len + 1);
    if (bytes == NULL) {
        abort();
    }

    (void)protobuf_c_message_pack(message, bytes);
    test_call_run(call, channel, path, bytes, len);
    free(bytes);
}

/* ---- streams --------------------------------------------------------------------------------- */

/* Each kind of operation has its own tag in the completion queue. */
static void *tag_of(struct test_stream *s, int kind)
{
    return (char *)s + kind;
}
enum { TAG_OPEN, TAG_STATUS, TAG_READ, TAG_SEND, TAG_CLOSE };

static bool wait_tag(struct test_stream *s, int kind, gpr_timespec until)
{
    grpc_event event = grpc_completion_queue_pluck(s->cq, tag_of(s, kind), until, NULL);
    return event.type == GRPC_OP_COMPLETE;
}

static void start(struct test_stream *s, const grpc_op *ops, size_t count, int kind)
{
    if (grpc_call_start_batch(s->call, ops, count, tag_of(s, kind), NULL) != GRPC_CALL_OK) {
        abort();
    }
}

void test_stream_open(struct test_stream *s, grpc_channel *channel, const char *path,
                      int deadline_ms)
{
    grpc_op ops[2];

    memset(s, 0, sizeof *s);
    memset(ops, 0, sizeof ops);
    s->cq = grpc_completion_queue_create_for_pluck(NULL);
    grpc_metadata_array_init(&s->initial);
    grpc_metadata_array_init(&s->trailing);
    s->details = grpc_empty_slice();
    s->call = grpc_channel_create_call(channel, NULL, GRPC_PROPAGATE_DEFAULTS, s->cq,
                                       grpc_slice_from_static_string(path), NULL,
                                       in_ms(deadline_ms), NULL);
    ops[0].op = GRPC_OP_SEND_INITIAL_METADATA;
    ops[0].flags = GRPC_INITIAL_METADATA_WAIT_FOR_READY;
    ops[1].op = GRPC_OP_RECV_INITIAL_METADATA;
    ops[1].data.recv_initial_metadata.recv_initial_metadata = &s->initial;
    start(s, ops, 2, TAG_OPEN);
    memset(ops, 0, sizeof ops);
    ops[0].op = GRPC_OP_RECV_STATUS_ON_CLIENT;
    ops[0].data.recv_status_on_client.trailing_metadata = &s->trailing;
    ops[0].data.recv_status_on_client.status = &s->status;
    ops[0].data.recv_status_on_client.status_details = &s->details;
    start(s, ops, 1, TAG_STATUS);
}

/* Send and free a message. @return false if the operation has not completed at `until` */
static bool send_buffer(struct test_stream *s, grpc_byte_buffer *buffer, gpr_timespec until)
{
    grpc_op op = {.op = GRPC_OP_SEND_MESSAGE, .data.send_message.send_message = buffer};
    start(s, &op, 1, TAG_SEND);
    bool sent = wait_tag(s, TAG_SEND, until);
    grpc_byte_buffer_destroy(buffer);
    return sent;
}

void test_stream_send(struct test_stream *s, const void *data, size_t len)
{
    (void)send_buffer(s, buffer_of(data, len, 0), gpr_inf_future(GPR_CLOCK_MONOTONIC));
}

bool test_stream_send_slices(struct test_stream *s, grpc_slice *slices, size_t count)
{
    grpc_byte_buffer *buffer = grpc_raw_byte_buffer_create(slices, count);
    for (size_t i = 0; i < count; i++) {
        grpc_slice_unref(slices[i]);
    }
    return send_buffer(s, buffer, in_ms(SEND_MS));
}

bool test_stream_produce(struct test_stream *s, uint64_t id, uint64_t answered, const char *topic,
                         int32_t partition, const void *batch, size_t len)
{
    Streamit__V1__ProducePartition part = STREAMIT__V1__PRODUCE_PARTITION__INIT;
    Streamit__V1__ProducePartition *parts[] = {&part};
    Streamit__V1__ProduceStreamRequest request = STREAMIT__V1__PRODUCE_STREAM_REQUEST__INIT;

    part.topic = (char *)(uintptr_t)topic;
    part.partition = partition;
    part.batch = (ProtobufCBinaryData){len, (uint8_t *)(uintptr_t)batch};
    request.id = id;
    request.answered = answered;
    request.acks = STREAMIT__V1__ACKS__ACKS_LEADER;
    request.n_partitions = 1;
    request.partitions = parts;

    grpc_slice slice =
        grpc_slice_malloc(streamit__v1__produce_stream_request__get_packed_size(&request));
    (void)streamit__v1__produce_stream_request__pack(&request, GRPC_SLICE_START_PTR(slice));
    return test_stream_send_slices(s, &slice, 1);
}

void test_stream_half_close(struct test_stream *s)
{
    grpc_op op;
    memset(&op, 0, sizeof op);
    op.op = GRPC_OP_SEND_CLOSE_FROM_CLIENT;
    start(s, &op, 1, TAG_CLOSE);
    (void)wait_tag(s, TAG_CLOSE, gpr_inf_future(GPR_CLOCK_MONOTONIC));
}

static void read_start(struct test_stream *s)
{
    grpc_op op;
    if (s->reading) {
        return;
    }

    memset(&op, 0, sizeof op);
    op.op = GRPC_OP_RECV_MESSAGE;
    op.data.recv_message.recv_message = &s->received;
    s->reading = true;
    start(s, &op, 1, TAG_READ);
}

bool test_stream_poll(struct test_stream *s, int wait_ms)
{
    if (s->received != NULL && !s->reading) {
        return true;
    }

    read_start(s);
    if (!wait_tag(s, TAG_READ, in_ms(wait_ms))) {
        return false;
    }

    s->reading = false;
    return s->received != NULL;
}

grpc_byte_buffer *test_stream_receive_buffer(struct test_stream *s)
{
    if (s->received == NULL || s->reading) {
        read_start(s);
        (void)wait_tag(s, TAG_READ, gpr_inf_future(GPR_CLOCK_MONOTONIC));
        s->reading = false;
    }

    grpc_byte_buffer *buffer = s->received;
    s->received = NULL;
    return buffer;
}

uint8_t *test_stream_receive(struct test_stream *s, size_t *len)
{
    grpc_byte_buffer *buffer = test_stream_receive_buffer(s);

    *len = 0;
    if (buffer == NULL) {
        return NULL;
    }

    uint8_t *data = buffer_join(buffer, len);
    grpc_byte_buffer_destroy(buffer);
    return data;
}

Streamit__V1__ProduceStreamResponse *test_stream_answers(struct test_stream *s)
{
    size_t len;
    uint8_t *data = test_stream_receive(s, &len);
    if (data == NULL) {
        return NULL;
    }

    Streamit__V1__ProduceStreamResponse *response =
        streamit__v1__produce_stream_response__unpack(NULL, len, data);
    free(data);
    return response;
}

grpc_status_code test_stream_end(struct test_stream *s, char *text, size_t text_max)
{
    grpc_byte_buffer *buffer;

    while ((buffer = test_stream_receive_buffer(s)) != NULL) { /* the status follows them */
        grpc_byte_buffer_destroy(buffer);
    }

    (void)wait_tag(s, TAG_STATUS, gpr_inf_future(GPR_CLOCK_MONOTONIC));
    (void)wait_tag(s, TAG_OPEN, gpr_inf_future(GPR_CLOCK_MONOTONIC));
    snprintf(text, text_max, "%.*s", (int)GRPC_SLICE_LENGTH(s->details),
             (const char *)GRPC_SLICE_START_PTR(s->details));
    grpc_metadata_array_destroy(&s->initial);
    grpc_metadata_array_destroy(&s->trailing);
    grpc_slice_unref(s->details);
    grpc_call_unref(s->call);
    queue_destroy(s->cq);
    return s->status;
}
