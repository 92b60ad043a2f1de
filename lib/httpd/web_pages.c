/* web_pages.c -- tells programs, users and web pages apart by the headers of a request. */
#include "web_pages.h"

#include <string.h>
#include <strings.h>

static bool equals(const char *value, const char *wanted)
{
    return value != NULL && strcmp(value, wanted) == 0;
}

/* ---- origins --------------------------------------------------------------------------------- */

/* The length of "https://app.example:8443" at the start of a URL, or 0. */
static size_t origin_len(const char *url)
{
    size_t scheme_len = strcspn(url, ":/");
    if (scheme_len == 0 || strncmp(url + scheme_len, "://", strlen("://")) != 0) {
        return 0;
    }

    size_t start = scheme_len + strlen("://");
    size_t host_len = strcspn(url + start, "/?#*@ ");
    return host_len == 0 ? 0 : start + host_len;
}

static bool ends_with(const char *text, const char *end)
{
    size_t len = strlen(text);
    return len >= strlen(end) && strcmp(text + len - strlen(end), end) == 0;
}

bool httpd_origin_is_valid(const char *origin)
{
    if (strcmp(origin, "*") == 0) {
        return true;
    }

    /* Browsers leave out the default port, so such a value would never match. */
    bool has_default_port = (strncmp(origin, "http:", 5) == 0 && ends_with(origin, ":80")) ||
                            (strncmp(origin, "https:", 6) == 0 && ends_with(origin, ":443"));
    return origin[0] != '\0' && origin_len(origin) == strlen(origin) && !has_default_port;
}

/* The host and port of an Origin; NULL if it has none, as the origin "null". */
static const char *authority_of(const char *origin)
{
    const char *end = strstr(origin, "://");
    return end == NULL ? NULL : end + strlen("://");
}

/* ---- senders --------------------------------------------------------------------------------- */

static bool names_mozilla(const struct httpd_head *head)
{
    const char *agent = head->user_agent;
    return agent != NULL && strncmp(agent, "Mozilla/", strlen("Mozilla/")) == 0;
}

/* PowerShell and some webhooks also call themselves Mozilla, but name no engine and no language. */
static bool is_browser(const struct httpd_head *head)
{
    if (head->origin != NULL || head->referer != NULL || head->fetch_site != NULL) {
        return true;
    }
    return names_mozilla(head) &&
           (strstr(head->user_agent, "Gecko") != NULL || head->accept_language != NULL);
}

/* A page can ask for a prefetch, which has Sec-Fetch-Site "none" too. */
static bool is_entered_by_user(const struct httpd_head *head)
{
    return equals(head->fetch_site, "none") && head->is_read && head->purpose == NULL &&
           head->origin == NULL;
}

static bool is_from_origin(const struct httpd_head *head, const char *origin)
{
    /* A page that a reverse proxy gives the origin of this port sends no Origin with a GET. */
    const char *page = head->origin != NULL ? head->origin : head->referer;
    if (page != NULL) {
        size_t len = origin_len(page);
        return len > 0 && strlen(origin) == len && strncasecmp(origin, page, len) == 0;
    }

    const char *authority = authority_of(origin);
    return equals(head->fetch_site, "same-origin") && authority != NULL && head->host != NULL &&
           strcasecmp(authority, head->host) == 0;
}

enum httpd_sender httpd_sender_of(const struct httpd_head *head,
                                  const struct sti_option_strings *origins)
{
    if (!is_browser(head)) {
        return HTTPD_FROM_PROGRAM;
    }

    bool allows_any = false;
    for (size_t i = 0; i < origins->count; i++) {
        const char *origin = origins->items[i];
        if (is_from_origin(head, origin)) {
            return HTTPD_FROM_LISTED;
        }
        allows_any |= strcmp(origin, "*") == 0;
    }

    if (is_entered_by_user(head)) {
        return HTTPD_FROM_USER;
    }
    return allows_any ? HTTPD_FROM_ANY_ORIGIN : HTTPD_FROM_FOREIGN;
}

bool httpd_is_same_origin(const struct httpd_head *head)
{
    const char *authority = head->origin == NULL ? NULL : authority_of(head->origin);
    if (head->origin != NULL && authority == NULL) {
        return false;
    }

    /* Browsers send Sec-Fetch-Site only to HTTPS and to their own machine. It takes precedence,
     * because a proxy may have changed Host. */
    if (head->fetch_site != NULL) {
        return equals(head->fetch_site, "same-origin");
    }
    return authority == NULL || (head->host != NULL && strcasecmp(authority, head->host) == 0);
}

bool httpd_is_cross_origin(const struct httpd_head *head)
{
    if (head->fetch_site != NULL) {
        return !equals(head->fetch_site, "same-origin") && !is_entered_by_user(head);
    }

    /* The port's own page sends Origin with a POST, and a proxy may have changed Host. */
    return head->is_read && !httpd_is_same_origin(head);
}

bool httpd_is_navigation(const struct httpd_head *head)
{
    return equals(head->fetch_mode, "navigate");
}

/* ---- DNS rebinding --------------------------------------------------------------------------- */

bool httpd_origin_is_safe(const struct httpd_head *head, const struct httpd_names *names)
{
    /* With HTTPS, the browser has checked the name. */
    if (head->origin == NULL || strncmp(head->origin, "https:", strlen("https:")) == 0) {
        return true;
    }
    return httpd_names_know(names, authority_of(head->origin));
}

bool httpd_host_is_safe(const struct httpd_head *head, const struct httpd_names *names)
{
    bool may_be_browser = is_browser(head) || names_mozilla(head) || head->accept_language != NULL;
    return httpd_names_accept(names, head->host, !may_be_browser && !head->is_local);
}

bool httpd_api_host_is_safe(const struct httpd_head *head, enum httpd_sender sender,
                            const struct httpd_names *names)
{
    /* Every browser sends Host, and a page that is allowed anyway gains nothing by rebinding. */
    if (head->host == NULL || sender == HTTPD_FROM_LISTED || sender == HTTPD_FROM_ANY_ORIGIN) {
        return true;
    }

    /* A page can change Accept-Language, but cannot remove it. Node.js sends it too, together with
     * Sec-Fetch-Mode. No browser sends that without Sec-Fetch-Site, and no page can add it. */
    bool is_program =
        sender == HTTPD_FROM_PROGRAM && (head->accept_language == NULL || head->fetch_mode != NULL);
    if (!is_program) {
        return httpd_host_is_safe(head, names);
    }

    /* A local proxy or a forwarded port passes on the name of a service. */
    struct httpd_names reachable = *names;
    reachable.loopback = false;
    return httpd_names_accept(&reachable, head->host, !head->is_local);
}
