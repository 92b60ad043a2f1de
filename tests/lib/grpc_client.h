/* grpc_client.h -- a client on gRPC's C core for tests: unary calls and streams. */
#ifndef STREAMIT_TEST_GRPC_CLIENT_H
#define STREAMIT_TEST_GRPC_CLIENT_H

#include <grpc/grpc.h>
#include <stdbool.h>
#include <stdint.h>

#include "streamit/v1/streamit.pb-c.h"

struct test_call {
    grpc_completion_queue *cq;
    grpc_call *call;
    grpc_byte_buffer *request, *response;
    grpc_metadata_array initial, trailing;
    grpc_slice details;
    grpc_status_code status;
    uint8_t *data; /* the response, or NULL */
    size_t len;
    char text[512];             /* the status message */
    Streamit__V1__Error *error; /* from the trailer, or NULL */
};

/* A channel to 127.0.0.1 with a connection of its own. */
grpc_channel *test_channel_new(int port);

/* Start a call; `request` goes out in slices of `slice_len` bytes (0: in one).
 * @param headers  key, value, key, value, ..., NULL; or NULL */
void test_call_start(struct test_call *call, grpc_channel *channel, const char *path,
                     const void *request, size_t len, size_t slice_len, int deadline_ms,
                     const char *const *headers);
/* Wait until the call has ended. */
void test_call_wait(struct test_call *call);
/* The value of a trailer, valid until test_call_free; NULL if there is none. */
const uint8_t *test_call_trailer(const struct test_call *call, const char *key, size_t *len);
void test_call_free(struct test_call *call);

/* Start a call and wait for it. */
void test_call_run(struct test_call *call, grpc_channel *channel, const char *path,
                   const void *request, size_t len);
/* Encode a message, and call test_call_run with it. */
void test_call_message(struct test_call *call, grpc_channel *channel, const char *path,
                       const ProtobufCMessage *message);

struct test_stream {
    grpc_completion_queue *cq;
    grpc_call *call;
    grpc_metadata_array initial, trailing;
    grpc_slice details;
    grpc_status_code status;
    grpc_byte_buffer *received;
    bool reading; /* a read has timed out and is still in progress */
};

void test_stream_open(struct test_stream *s, grpc_channel *channel, const char *path,
                      int deadline_ms);
/* Send a message, and wait until it has been sent or the call has ended. */
void test_stream_send(struct test_stream *s, const void *data, size_t len);
/* Send a message, and take over its slices.
 * @return false if it was not sent within a second; nothing else may be sent then */
bool test_stream_send_slices(struct test_stream *s, grpc_slice *slices, size_t count);
/* Send one batch for one partition. @return as test_stream_send_slices */
bool test_stream_produce(struct test_stream *s, uint64_t id, uint64_t answered, const char *topic,
                         int32_t partition, const void *batch, size_t len);
void test_stream_half_close(struct test_stream *s);
/* The next message in one piece, which the caller frees; NULL at the end of the stream. */
uint8_t *test_stream_receive(struct test_stream *s, size_t *len);
/* The next message, decoded; NULL at the end of the stream. */
Streamit__V1__ProduceStreamResponse *test_stream_answers(struct test_stream *s);
/* The next message in its original slices; NULL at the end of the stream. */
grpc_byte_buffer *test_stream_receive_buffer(struct test_stream *s);
/* True if a message arrives within `wait_ms`. The message is not consumed. */
bool test_stream_poll(struct test_stream *s, int wait_ms);
/* Wait for the status, and free the stream. */
grpc_status_code test_stream_end(struct test_stream *s, char *text, size_t text_max);

#endif /* STREAMIT_TEST_GRPC_CLIENT_H */
