/* head.h -- the headers that decide who sends a request, and where its body ends.
 *
 * Every HTTP port reads them here, so all ports refuse the same ambiguous requests. Nothing here
 * has state.
 */
#ifndef STREAMIT_LIB_HTTPD_HEAD_H
#define STREAMIT_LIB_HTTPD_HEAD_H

#include <stdbool.h>
#include <stdint.h>

#define HTTPD_CHUNKED UINT64_MAX

/* Each string is the value of the first header of its name, or NULL. All are borrowed. */
struct httpd_head {
    const char *host, *authorization;
    const char *origin, *referer, *user_agent, *accept_language;
    const char *fetch_site, *fetch_mode, *purpose; /* Sec-Fetch-Site, Sec-Fetch-Mode, Sec-Purpose */
    const char *forwarded;                         /* Forwarded, or X-Forwarded-For */

    bool is_read;  /* the method is GET or HEAD */
    bool is_local; /* the client has a loopback address */

    bool has_framing;    /* it has Content-Length or Transfer-Encoding */
    uint64_t body_len;   /* as declared; HTTPD_CHUNKED if it is not known */
    const char *refusal; /* NULL, or why the request must be refused */
    bool is_too_large;   /* that is the reason */
};

/* The status for `refusal`. */
static inline unsigned httpd_refusal_status(const struct httpd_head *head)
{
    return head->is_too_large ? 431 : 400;
}

/* Note one header. `head` starts zeroed. */
void httpd_head_add(struct httpd_head *head, const char *name, const char *value);

#endif /* STREAMIT_LIB_HTTPD_HEAD_H */
