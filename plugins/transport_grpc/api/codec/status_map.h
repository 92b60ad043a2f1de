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

enum { GSV_RETRY_AFTER_MS = 100 }; /* default */

/* The status codes of gRPC. */
enum gsv_grpc_code {
    GSV_GRPC_OK,
    GSV_GRPC_CANCELLED,
    GSV_GRPC_UNKNOWN,
    GSV_GRPC_INVALID_ARGUMENT,
    GSV_GRPC_DEADLINE_EXCEEDED,
    GSV_GRPC_NOT_FOUND,
    GSV_GRPC_ALREADY_EXISTS,
    GSV_GRPC_PERMISSION_DENIED,
    GSV_GRPC_RESOURCE_EXHAUSTED,
    GSV_GRPC_FAILED_PRECONDITION,
    GSV_GRPC_ABORTED,
    GSV_GRPC_OUT_OF_RANGE,
    GSV_GRPC_UNIMPLEMENTED,
    GSV_GRPC_INTERNAL,
    GSV_GRPC_UNAVAILABLE,
    GSV_GRPC_DATA_LOSS,
    GSV_GRPC_UNAUTHENTICATED
};

#define GSV_STATUS_NUMBER_MAX 48 /* the highest number of STI_STATUS_LIST; a test compares */

/* The gRPC status of a code (negative or positive). Codes whose outcome is unknown never become
 * UNAVAILABLE, which gRPC libraries retry automatically. Unknown codes become UNKNOWN. */
enum gsv_grpc_code gsv_grpc_status(int code);

/* Build an Error for `code` in the arena. If `err` has the same code, it provides the message and
 * the traits; otherwise the code's defaults are used. @return NULL if memory has run out */
Streamit__V1__Error *gsv_error_new(struct net_arena *arena, int code, const struct sti_err *err);

/* Set the time to wait before a retry. With 0, a THROTTLED or UNAVAILABLE error keeps its default.
 * NULL is ignored. */
void gsv_error_retry(Streamit__V1__Error *error, uint32_t retry_after_ms);

/* Write "CODE: sentence" to out, always terminated. */
void gsv_error_text(char *out, size_t out_max, int code, const struct sti_err *err);

#endif /* STREAMIT_GRPC_CODEC_STATUS_MAP_H */
