/* status_map.h -- maps status codes to gRPC statuses and Error messages. There is no other such
 * table.
 */
#ifndef STREAMIT_GRPC_CODEC_STATUS_MAP_H
#define STREAMIT_GRPC_CODEC_STATUS_MAP_H

#include <stddef.h>
#include <stdint.h>

#include "lib/net/arena.h"
#include "streamit/status.h"
#include "streamit/v1/streamit.pb-c.h"

enum { RPC_RETRY_AFTER_MS = 100 }; /* default */

/* The status codes of gRPC. */
enum rpc_grpc_code {
    RPC_GRPC_OK,
    RPC_GRPC_CANCELLED,
    RPC_GRPC_UNKNOWN,
    RPC_GRPC_INVALID_ARGUMENT,
    RPC_GRPC_DEADLINE_EXCEEDED,
    RPC_GRPC_NOT_FOUND,
    RPC_GRPC_ALREADY_EXISTS,
    RPC_GRPC_PERMISSION_DENIED,
    RPC_GRPC_RESOURCE_EXHAUSTED,
    RPC_GRPC_FAILED_PRECONDITION,
    RPC_GRPC_ABORTED,
    RPC_GRPC_OUT_OF_RANGE,
    RPC_GRPC_UNIMPLEMENTED,
    RPC_GRPC_INTERNAL,
    RPC_GRPC_UNAVAILABLE,
    RPC_GRPC_DATA_LOSS,
    RPC_GRPC_UNAUTHENTICATED
};

#define RPC_STATUS_NUMBER_MAX 48 /* the highest number of STI_STATUS_LIST; a test compares */

/* The gRPC status of a code (negative or positive). Codes whose outcome is unknown never become
 * UNAVAILABLE, which gRPC libraries retry automatically. Unknown codes become UNKNOWN. */
enum rpc_grpc_code rpc_grpc_status(int code);

/* Build an Error for `code` in the arena. If `err` has the same code, it provides the message and
 * the traits; otherwise the code's defaults are used. @return NULL if memory has run out */
Streamit__V1__Error *rpc_error_new(struct net_arena *arena, int code, const struct sti_err *err);

/* Set the time to wait before a retry. With 0, a THROTTLED or UNAVAILABLE error keeps its default.
 * NULL is ignored. */
void rpc_error_retry(Streamit__V1__Error *error, uint32_t retry_after_ms);

/* Write "CODE: sentence" to out, always terminated. */
void rpc_error_text(char *out, size_t out_max, int code, const struct sti_err *err);

#endif /* STREAMIT_GRPC_CODEC_STATUS_MAP_H */
