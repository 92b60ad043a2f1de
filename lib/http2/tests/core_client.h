/* core_client.h -- a call of gRPC's own C library, which is what most clients are built on. */
#ifndef STREAMIT_LIB_HTTP2_TESTS_CORE_CLIENT_H
#define STREAMIT_LIB_HTTP2_TESTS_CORE_CLIENT_H

#include <grpc/grpc.h>
#include <stdbool.h>
#include <stdint.h>

struct core_call {
    grpc_completion_queue *cq;
    grpc_call *call;
    grpc_metadata_array initial, trailing;
    grpc_slice details;
    grpc_status_code status;
    char text[512]; /* the status message */
    bool answered;  /* the initial metadata were received */
};

grpc_channel *core_channel(int port);
/* @param headers  key, value, ..., NULL; or NULL. `-bin` values are text here */
void core_begin(struct core_call *call, grpc_channel *channel, const char *path, int deadline_ms,
                const char *const *headers);
/* @return false: the call is over */
bool core_send(struct core_call *call, const void *data, size_t len);
void core_half_close(struct core_call *call);
/* The next message, in one piece; free it. NULL: there is none. */
uint8_t *core_read(struct core_call *call, size_t *len);
/* Wait for the status. */
void core_end(struct core_call *call);
/* Value of a trailer, or "". Valid until core_free. */
const char *core_trailer(struct core_call *call, const char *key, size_t *len);
void core_free(struct core_call *call);

/* All of it: one message there, one back. */
uint8_t *core_unary(struct core_call *call, grpc_channel *channel, const char *path,
                    const void *data, size_t len, size_t *answer_len);

#endif /* STREAMIT_LIB_HTTP2_TESTS_CORE_CLIENT_H */
