/* head.c -- collects the headers of struct httpd_head, and finds those that are ambiguous. */
#include "head.h"

#include <stdlib.h>
#include <string.h>
#include <strings.h>

/* A proxy may see another end of the body, and so another next request (RFC 9112, section 6.3). */
static void framing_add(struct httpd_head *head, bool is_understood, uint64_t body_len)
{
    if (head->has_framing || !is_understood) {
        head->refusal = "a body needs either one Content-Length, or Transfer-Encoding: chunked";
        body_len = HTTPD_CHUNKED;
    }
    head->has_framing = true;
    head->body_len = body_len;
}

/* Most names differ in their length, which saves the comparison. */
static bool is(const char *name, size_t len, const char *wanted)
{
    return len == strlen(wanted) && strcasecmp(name, wanted) == 0;
}

/* @return where the value of a header is kept, or NULL */
static const char **slot_of(struct httpd_head *head, const char *name, size_t len)
{
    if (is(name, len, "Host")) {
        return &head->host;
    }
    if (is(name, len, "Authorization")) {
        return &head->authorization;
    }
    if (is(name, len, "Origin")) {
        return &head->origin;
    }
    if (is(name, len, "Referer")) {
        return &head->referer;
    }
    if (is(name, len, "User-Agent")) {
        return &head->user_agent;
    }
    if (is(name, len, "Accept-Language")) {
        return &head->accept_language;
    }
    if (is(name, len, "Sec-Fetch-Site")) {
        return &head->fetch_site;
    }
    if (is(name, len, "Sec-Fetch-Mode")) {
        return &head->fetch_mode;
    }
    if (is(name, len, "Sec-Purpose") || is(name, len, "Purpose")) {
        return &head->purpose;
    }
    if (is(name, len, "Forwarded") || is(name, len, "X-Forwarded-For")) {
        return &head->forwarded;
    }
    return NULL;
}

void httpd_head_add(struct httpd_head *head, const char *name, const char *value)
{
    size_t len = strlen(name);
    const char **slot = slot_of(head, name, len);

    if (slot != NULL && *slot == NULL) {
        *slot = value;
    } else if (slot == &head->host || slot == &head->authorization) {
        /* A proxy may have checked the other one. */
        /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): `head` is never NULL */
        head->refusal = "the headers Host and Authorization must not be repeated";
    } else if (is(name, len, "Content-Length")) {
        /* libmicrohttpd has checked the digits. A larger number must not pass for chunks. */
        uint64_t declared = strtoull(value, NULL, 10);
        framing_add(head, declared != HTTPD_CHUNKED, declared);
    } else if (is(name, len, "Transfer-Encoding")) {
        framing_add(head, strcasecmp(value, "chunked") == 0, HTTPD_CHUNKED);
    }
}
