/* response.h -- what the result of a request means. Nothing in a response is trusted. */
#ifndef STREAMIT_FORWARDER_HTTP_RESPONSE_H
#define STREAMIT_FORWARDER_HTTP_RESPONSE_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

enum hook_verdict {
    HOOK_DELIVERED,
    HOOK_FAILED,      /* the receiver is away or overloaded */
    HOOK_MISDIRECTED, /* it would refuse any record: the URL or the login is wrong */
    HOOK_REFUSED      /* it refuses a record of the request */
};

enum {
    HOOK_REASON_SIZE = 200,
    HOOK_EXCERPT_LEN = 160,
    HOOK_BODY_KEPT_LEN = 1024,
    HOOK_RESPONSE_BYTES_MAX = 64 << 10, /* of the headers, and of the body */
    HOOK_RETRY_AFTER_S_MAX = 3600
};

struct hook_response {
    enum hook_verdict verdict;
    long status; /* 0: none. An error that a 2xx reports counts as 500 */
    uint32_t retry_after_s;
    char reason[HOOK_REASON_SIZE];

    /* The start of the body. It may quote records and secrets. */
    char body[HOOK_BODY_KEPT_LEN];
    bool has_head;
    size_t head_len, body_len; /* received so far */
};

enum hook_verdict hook_verdict_of(long status);
/* True if the start of a body has "errors":true at its top level, as the bulk API of Elasticsearch
 * and OpenSearch reports items that it has not stored. */
bool hook_body_has_errors(const char *body, size_t len);

/* The seconds that a header Retry-After asks for, at most HOOK_RETRY_AFTER_S_MAX; 0 if it is invalid.
 * @param date  the response's header Date, or NULL. It replaces `now_s`, since clocks differ */
uint32_t hook_retry_after_s(const char *text, const char *date, int64_t now_s);

#endif /* STREAMIT_FORWARDER_HTTP_RESPONSE_H */
