/* core_client.c -- see core_client.h. */
#include "core_client.h"

#include <grpc/byte_buffer.h>
#include <grpc/byte_buffer_reader.h>
#include <grpc/grpc_security.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

enum { HEADERS_MAX = 8, TAG_STATUS = 1, TAG_OP = 2 };

grpc_channel *core_channel(int port)
{
    char address[64];
    grpc_arg args[2] = {
        {.type = GRPC_ARG_INTEGER, .key = (char *)"grpc.use_local_subchannel_pool"},
        {.type = GRPC_ARG_INTEGER, .key = (char *)GRPC_ARG_MAX_RECEIVE_MESSAGE_LENGTH}};
    args[0].value.integer = 1;
    args[1].value.integer = -1;
    grpc_channel_args channel_args = {2, args};
    (void)snprintf(address, sizeof address, "127.0.0.1:%d", port);
    grpc_channel_credentials *credentials = grpc_insecure_credentials_create();
    grpc_channel *channel = grpc_channel_create(address, credentials, &channel_args);
    grpc_channel_credentials_release(credentials);
    return channel;
}

static bool run(struct core_call *call, const grpc_op *ops, size_t count)
{
    void *tag = (void *)(uintptr_t)TAG_OP;
    if (grpc_call_start_batch(call->call, ops, count, tag, NULL) != GRPC_CALL_OK) {
        abort();
    }
    grpc_event event =
        grpc_completion_queue_pluck(call->cq, tag, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL);
    return event.success != 0;
}

void core_begin(struct core_call *call, grpc_channel *channel, const char *path, int deadline_ms,
                const char *const *headers)
{
    grpc_metadata metadata[HEADERS_MAX];
    grpc_op ops[1];
    size_t count = 0;
    memset(call, 0, sizeof *call);
    memset(ops, 0, sizeof ops);
    memset(metadata, 0, sizeof metadata);
    for (; headers != NULL && *headers != NULL; headers += 2) {
        metadata[count].key = grpc_slice_from_static_string(headers[0]);
        metadata[count++].value = grpc_slice_from_static_string(headers[1]);
    }
    call->cq = grpc_completion_queue_create_for_pluck(NULL);
    grpc_metadata_array_init(&call->initial);
    grpc_metadata_array_init(&call->trailing);
    call->details = grpc_empty_slice();
    call->call = grpc_channel_create_call(
        channel, NULL, GRPC_PROPAGATE_DEFAULTS, call->cq, grpc_slice_from_static_string(path), NULL,
        gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC), gpr_time_from_millis(deadline_ms, GPR_TIMESPAN)),
        NULL);
    ops[0].op = GRPC_OP_RECV_STATUS_ON_CLIENT;
    ops[0].data.recv_status_on_client.trailing_metadata = &call->trailing;
    ops[0].data.recv_status_on_client.status = &call->status;
    ops[0].data.recv_status_on_client.status_details = &call->details;
    if (grpc_call_start_batch(call->call, ops, 1, (void *)(uintptr_t)TAG_STATUS, NULL) !=
        GRPC_CALL_OK) {
        abort();
    }
    memset(ops, 0, sizeof ops);
    ops[0].op = GRPC_OP_SEND_INITIAL_METADATA;
    ops[0].flags = GRPC_INITIAL_METADATA_WAIT_FOR_READY;
    ops[0].data.send_initial_metadata.count = count;
    ops[0].data.send_initial_metadata.metadata = metadata;
    (void)run(call, ops, 1);
}

bool core_send(struct core_call *call, const void *data, size_t len)
{
    grpc_op op;
    memset(&op, 0, sizeof op);
    grpc_slice slice = grpc_slice_from_copied_buffer(data, len);
    grpc_byte_buffer *buffer = grpc_raw_byte_buffer_create(&slice, 1);
    op.op = GRPC_OP_SEND_MESSAGE;
    op.data.send_message.send_message = buffer;
    bool ok = run(call, &op, 1);
    grpc_byte_buffer_destroy(buffer);
    grpc_slice_unref(slice);
    return ok;
}

void core_half_close(struct core_call *call)
{
    grpc_op op;
    memset(&op, 0, sizeof op);
    op.op = GRPC_OP_SEND_CLOSE_FROM_CLIENT;
    (void)run(call, &op, 1);
}

uint8_t *core_read(struct core_call *call, size_t *len)
{
    grpc_byte_buffer *buffer = NULL;
    grpc_byte_buffer_reader reader;
    grpc_op ops[2];
    size_t first = call->answered ? 0 : 1;
    memset(ops, 0, sizeof ops);
    ops[0].op = GRPC_OP_RECV_MESSAGE;
    ops[0].data.recv_message.recv_message = &buffer;
    ops[1].op = GRPC_OP_RECV_INITIAL_METADATA;
    ops[1].data.recv_initial_metadata.recv_initial_metadata = &call->initial;
    (void)run(call, ops, 1 + first);
    call->answered = true;
    *len = 0;
    if (buffer == NULL) {
        return NULL;
    }
    grpc_byte_buffer_reader_init(&reader, buffer);
    grpc_slice all = grpc_byte_buffer_reader_readall(&reader);
    uint8_t *data = malloc(GRPC_SLICE_LENGTH(all) + 1);
    if (data == NULL) {
        abort();
    }
    *len = GRPC_SLICE_LENGTH(all);
    memcpy(data, GRPC_SLICE_START_PTR(all), *len);
    grpc_slice_unref(all);
    grpc_byte_buffer_reader_destroy(&reader);
    grpc_byte_buffer_destroy(buffer);
    return data;
}

void core_end(struct core_call *call)
{
    (void)grpc_completion_queue_pluck(call->cq, (void *)(uintptr_t)TAG_STATUS,
                                      gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL);
    (void)snprintf(call->text, sizeof call->text, "%.*s", (int)GRPC_SLICE_LENGTH(call->details),
                   (const char *)GRPC_SLICE_START_PTR(call->details));
}

const char *core_trailer(struct core_call *call, const char *key, size_t *len)
{
    for (size_t i = 0; i < call->trailing.count; i++) {
        grpc_metadata *row = &call->trailing.metadata[i];
        if (grpc_slice_str_cmp(row->key, key) == 0) {
            *len = GRPC_SLICE_LENGTH(row->value);
            return (const char *)GRPC_SLICE_START_PTR(row->value);
        }
    }
    *len = 0;
    return "";
}

void core_free(struct core_call *call)
{
    grpc_metadata_array_destroy(&call->initial);
    grpc_metadata_array_destroy(&call->trailing);
    grpc_slice_unref(call->details);
    grpc_call_unref(call->call);
    grpc_completion_queue_shutdown(call->cq);
    while (grpc_completion_queue_pluck(call->cq, NULL, gpr_inf_future(GPR_CLOCK_MONOTONIC), NULL)
               .type != GRPC_QUEUE_SHUTDOWN) {
    }
    grpc_completion_queue_destroy(call->cq);
}

uint8_t *core_unary(struct core_call *call, grpc_channel *channel, const char *path,
                    const void *data, size_t len, size_t *answer_len)
{
    core_begin(call, channel, path, 60000, NULL);
    (void)core_send(call, data, len);
    core_half_close(call);
    uint8_t *answer = core_read(call, answer_len);
    core_end(call);
    return answer;
}
