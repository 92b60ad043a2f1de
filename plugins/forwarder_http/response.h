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
    HOOK_RESPONSE_BYTES_MAX = 64 << 10, /* of the headers, and of the body */
    HOOK_RETRY_AFTER_S_MAX = 3600
};

struct hook_response {
    enum hook_verdict verdict;
    long status; /* 0: none */
    uint32_t retry_after_s;
    char reason[HOOK_REASON_SIZE];

    /* The start of the body. It may quote records and secrets. */
    char excerpt[HOOK_EXCERPT_LEN];
    bool has_head;
    size_t head_len, body_len; /* received so far */
};

enum hook_verdict hook_verdict_of(long status);

/* The seconds that a header Retry-After asks for, at most HOOK_RETRY_AFTER_S_MAX; 0 if it is invalid.
 * @param date  the response's header Date, or NULL. It replaces `now_s`, since clocks differ */
uint32_t hook_retry_after_s(const char *text, const char *date, int64_t now_s);

#endif /* STREAMIT_FORWARDER_HTTP_RESPONSE_H */
