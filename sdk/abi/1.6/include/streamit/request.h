/* streamit/request.h -- the context of a request: client, deadline, trace id. Every call of the
 * broker has one.
 *
 * A transport fills one per request and keeps it valid until the call's `done` has run.
 * The broker uses it for permissions, quotas, logs and traces, so no transport has to implement
 * them.
 */
#ifndef STREAMIT_REQUEST_H
#define STREAMIT_REQUEST_H

#include <stddef.h>
#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

struct sti_request {
    uint32_t struct_size;
    uint32_t flags;        /* STI_REQUEST_* */
    const char *principal; /* from the auth plugin: "User:alice", or "User:anonymous" */
    const char *client_id; /* the name that the client gives itself; "" if it gives none */
    const char *peer;      /* remote address, "127.0.0.1:60838" */
    const char *listener;  /* instance name of the transport */
    const char *trace_id;  /* "" if the request has none; the broker never invents one */
    /* Identifies the connection while the node runs. Appends of one connection keep their order. */
    uint64_t connection;
    uint64_t received_us; /* STI_CLOCK_MONOTONIC: arrival of this request, not of its stream */
    /* STI_CLOCK_MONOTONIC; UINT64_MAX or 0: none. A call that is made after its deadline fails with
     * TIMED_OUT and has no effect. */
    uint64_t deadline_us;
    /* The transport sets this to 1, atomically, when the client no longer waits for the response. A
     * long call then ends early. For a fetch use fetch_cancel, which also wakes it. */
    uint32_t cancelled;
    uint32_t reserved;
    /* NULL, or the caller's variable, which is 0 before the call. If the broker refuses the whole
     * call with THROTTLED or UNAVAILABLE, it stores here how long to wait before a retry. */
    uint32_t *retry_after_ms;
    /* With STI_REQUEST_DELAY: the caller's variable. Before `done`, the broker raises it atomically
     * to the time for which the client is over a quota. */
    uint32_t *delay_ms;
};

/* For protocols that delay a client instead of refusing its requests. A call beyond a quota is
 * served and charged; the transport must then not read from the client for *delay_ms. A produce
 * call waits if a row is throttled, and later calls of its connection wait behind it. A call
 * returns STI_E_THROTTLED if the client is over a quota, except that of time, by more than a
 * second. Produce and fetch also return it if too many calls are in flight. */
#define STI_REQUEST_DELAY 0x1u

/* True if the request has STI_REQUEST_DELAY. `request` may be NULL. */
static inline int sti_request_delays(const struct sti_request *request)
{
    return request != NULL && (request->flags & STI_REQUEST_DELAY) != 0;
}

/* The broker sets this for sti_auth.authorize if the result guards nothing (STI_AUTHORIZE_DRY_RUN).
 * The plugin should then give its reason in `err` also with STI_OK, and name the rule. The name ""
 * of a topic asks whether the operation is allowed for some name. A plugin may ignore it. */
#define STI_REQUEST_DRY_RUN 0x2u

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_REQUEST_H */
