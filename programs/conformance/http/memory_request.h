/* memory_request.h -- runs one request of an HTTP handler without a socket or a node.
 *
 * It plays transport_http and the gateway, and checks the rules of streamit/http.h. A broken rule
 * fails the case. Any thread may run a request.
 */
#ifndef STREAMIT_CONFORM_HTTP_MEMORY_REQUEST_H
#define STREAMIT_CONFORM_HTTP_MEMORY_REQUEST_H

#include "../conform.h"
#include "streamit/http.h"

/* What the client sends. The texts are borrowed for the run. */
struct memory_input {
    const char *method, *target;
    const char *content_type; /* or NULL. A GET sends it as Accept */
    const char *body;
    size_t body_len;
};

/* What happens to the request. All zero: everything succeeds, and a subscription gets records. */
struct memory_fate {
    int error;          /* of every record, subscription and check of a right */
    bool is_empty;      /* a subscription gets no records */
    bool lacks_memory;  /* `write` returns false, and `charge` fails */
    uint32_t end_after; /* the client leaves after this many callbacks; 0: it stays */
};

struct memory_outcome {
    int status;     /* of the response; 0: none */
    uint32_t steps; /* callbacks before `closed`, whether or not they are set */
    bool was_held;  /* the run has waited for another thread of the handler */
};

/* Run a request from `request` to `closed`. A target that is not valid gets 400 without a call.
 * A stream is ended when it has nothing to do, or after some callbacks. */
struct memory_outcome memory_request_run(const struct conform *conform,
                                         const struct memory_input *input,
                                         const struct memory_fate *fate);

/* The number of requests that handlers still hold. */
uint64_t memory_requests_held(void);
/* The number of clients of the gateway that are not closed. */
uint64_t memory_clients_open(void);

#endif /* STREAMIT_CONFORM_HTTP_MEMORY_REQUEST_H */
