/* status_map.c -- the table from status codes to gRPC statuses. */
#include "status_map.h"

#include <stdbool.h>
#include <stdio.h>
#include <string.h>

#include "protobuf_reader.h"
#include "streamit/broker.h"

/* Value + 1, so that a hole in the table shows as 0. */
#define MAP(name, grpc) [-STI_E_##name] = (uint8_t)(RPC_GRPC_##grpc + 1)

static const uint8_t table[RPC_STATUS_NUMBER_MAX + 1] = {
    [0] = RPC_GRPC_OK + 1,
    MAP(UNKNOWN_TOPIC, NOT_FOUND),
    MAP(UNKNOWN_PARTITION, NOT_FOUND),
    MAP(NOT_LEADER, FAILED_PRECONDITION),
    MAP(OFFSET_OUT_OF_RANGE, OUT_OF_RANGE),
    MAP(CORRUPT_BATCH, INVALID_ARGUMENT),
    MAP(MESSAGE_TOO_LARGE, INVALID_ARGUMENT),
    MAP(NOT_ENOUGH_REPLICAS, UNAVAILABLE),
    MAP(TIMED_OUT, DEADLINE_EXCEEDED),
    MAP(THROTTLED, RESOURCE_EXHAUSTED),
    MAP(DISK_FULL, RESOURCE_EXHAUSTED),
    MAP(DATA_LOSS, DATA_LOSS),
    MAP(IDEMPOTENT_REPLAY, ALREADY_EXISTS),
    MAP(OUT_OF_ORDER_SEQUENCE, FAILED_PRECONDITION),
    MAP(FENCED, FAILED_PRECONDITION),
    MAP(UNKNOWN_PRODUCER, FAILED_PRECONDITION),
    MAP(COORDINATOR_MOVED, FAILED_PRECONDITION),
    MAP(UNKNOWN_MEMBER, FAILED_PRECONDITION),
    MAP(REBALANCE_IN_PROGRESS, ABORTED),
    MAP(STALE_EPOCH, ABORTED),
    MAP(INVALID_ARGUMENT, INVALID_ARGUMENT),
    MAP(ALREADY_EXISTS, ALREADY_EXISTS),
    MAP(NOT_FOUND, NOT_FOUND),
    MAP(RESOURCE_EXHAUSTED, RESOURCE_EXHAUSTED),
    MAP(UNSUPPORTED, UNIMPLEMENTED),
    MAP(UNAUTHENTICATED, UNAUTHENTICATED),
    MAP(PERMISSION_DENIED, PERMISSION_DENIED),
    MAP(UNAVAILABLE, UNAVAILABLE),
    MAP(CANCELLED, CANCELLED),
    MAP(INTERNAL, INTERNAL),
    MAP(IO, INTERNAL),
    MAP(POISONED, FAILED_PRECONDITION),
    MAP(UNKNOWN_EPOCH, ABORTED),
    MAP(NOT_CONTROLLER, FAILED_PRECONDITION),
    MAP(CONNECTION_LOST, UNKNOWN),
    MAP(REPLICAS_LOST, UNKNOWN),
    MAP(INVALID_TIMESTAMP, INVALID_ARGUMENT),
    MAP(CONFIG, INVALID_ARGUMENT),
    MAP(PLUGIN_REFUSED, FAILED_PRECONDITION),
    MAP(ABI_MISMATCH, FAILED_PRECONDITION),
    MAP(PRECONDITION, FAILED_PRECONDITION),
    MAP(WOULD_BLOCK, UNAVAILABLE),
    MAP(NO_MEMORY, RESOURCE_EXHAUSTED),
    MAP(IN_USE, FAILED_PRECONDITION),
    MAP(END, OUT_OF_RANGE),
    MAP(MUST_ABORT, ABORTED),
    MAP(NO_TRANSACTION, FAILED_PRECONDITION),
    MAP(CONCURRENT_TRANSACTIONS, UNAVAILABLE),
    MAP(UNSTABLE_OFFSET, UNAVAILABLE),
};

enum rpc_grpc_code rpc_grpc_status(int code)
{
    /* INT_MIN cannot be negated as an int; as unsigned it is just another unknown code. */
    unsigned number = code < 0 ? 0u - (unsigned)code : (unsigned)code;
    if (number > RPC_STATUS_NUMBER_MAX || table[number] == 0) {
        return RPC_GRPC_UNKNOWN;
    }
    return (enum rpc_grpc_code)(table[number] - 1);
}

/* True if `err` describes `code`. It may be empty, or left over from another error. */
static bool same_code(int code, const struct sti_err *err)
{
    return err != NULL && err->msg[0] != '\0' && err->code == code;
}

Streamit__V1__Error *rpc_error_new(struct net_arena *arena, int code, const struct sti_err *err)
{
    Streamit__V1__Error *out = net_arena_alloc(arena, 1, sizeof *out);
    if (out == NULL) {
        return NULL;
    }

    streamit__v1__error__init(out);
    out->code = (Streamit__V1__ErrorCode)(code < 0 ? -code : code);

    const char *text = sti_status_text(code);
    uint32_t traits = sti_status_traits(code);
    if (same_code(code, err)) {
        text = err->msg;
        traits = err->traits;
    }

    out->message = net_arena_strndup(arena, text, strlen(text));
    if (out->message == NULL) {
        return NULL;
    }

    /* A truncated name may end inside a character. */
    rpc_text_sanitize((uint8_t *)out->message, strlen(text));

    out->retriable = (traits & STI_TRAIT_RETRIABLE) != 0;
    out->refresh = (traits & STI_TRAIT_REFRESH) != 0;
    out->outcome_unknown = (traits & STI_TRAIT_INDEFINITE) != 0;
    out->over_quota = (traits & STI_TRAIT_OVER_QUOTA) != 0;

    if (code == STI_E_THROTTLED || code == STI_E_UNAVAILABLE) {
        out->retry_after_ms = RPC_RETRY_AFTER_MS;
    }
    return out;
}

void rpc_error_retry(Streamit__V1__Error *error, uint32_t retry_after_ms)
{
    if (error != NULL && retry_after_ms > 0) {
        error->retry_after_ms = retry_after_ms;
    }
}

void rpc_error_text(char *out, size_t out_max, int code, const struct sti_err *err)
{
    const char *text = same_code(code, err) ? err->msg : sti_status_text(code);
    if (snprintf(out, out_max, "%s: %s", sti_status_name(code), text) < 0 && out_max > 0) {
        out[0] = '\0';
    }
}
