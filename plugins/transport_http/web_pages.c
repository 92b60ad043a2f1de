/* web_pages.c -- tells programs, users and web pages apart by the headers of a request. */
#include "web_pages.h"

#include <strings.h>

static bool has(const struct sti_http_request *request, const char *header)
{
    return sti_http_header(request, header) != NULL;
}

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

bool http_origin_is_valid(const char *origin)
{
    if (strcmp(origin, "*") == 0) {
        return true;
    }

    /* Browsers leave out the default port, so such a value would never match. */
    bool has_default_port = (strncmp(origin, "http:", 5) == 0 && ends_with(origin, ":80")) ||
                            (strncmp(origin, "https:", 6) == 0 && ends_with(origin, ":443"));
    return origin[0] != '\0' && origin_len(origin) == strlen(origin) && !has_default_port;
}

/* PowerShell and some webhooks also call themselves Mozilla, but name no engine and no language. */
static bool is_browser(const struct sti_http_request *request)
{
    const char *agent = sti_http_header(request, "user-agent");
    if (has(request, "origin") || has(request, "referer") || has(request, "sec-fetch-site")) {
        return true;
    }
    if (agent == NULL || strncmp(agent, "Mozilla/", strlen("Mozilla/")) != 0) {
        return false;
    }
    return strstr(agent, "Gecko") != NULL || has(request, "accept-language");
}

/* A page can ask for a prefetch, which has Sec-Fetch-Site "none" too. */
static bool is_entered_by_user(const struct sti_http_request *request)
{
    const char *site = sti_http_header(request, "sec-fetch-site");
    bool is_prefetch = has(request, "sec-purpose") || has(request, "purpose");

    return site != NULL && strcmp(site, "none") == 0 && strcmp(request->method, "GET") == 0 &&
           !is_prefetch && !has(request, "origin");
}

enum http_sender http_sender_of(const struct sti_http_request *request,
                                const struct sti_option_strings *origins)
{
    if (!is_browser(request)) {
        return HTTP_FROM_PROGRAM;
    }

    /* A page that a reverse proxy gives the origin of this port sends no Origin with a GET. */
    const char *page = sti_http_header(request, "origin");
    if (page == NULL) {
        page = sti_http_header(request, "referer");
    }
    size_t len = page == NULL ? 0 : origin_len(page);

    bool allows_any = false;
    for (size_t i = 0; i < origins->count; i++) {
        const char *origin = origins->items[i];
        if (len > 0 && strlen(origin) == len && strncasecmp(origin, page, len) == 0) {
            return HTTP_FROM_LISTED;
        }
        allows_any |= strcmp(origin, "*") == 0;
    }

    if (is_entered_by_user(request)) {
        return HTTP_FROM_USER;
    }
    return allows_any ? HTTP_FROM_ANY_ORIGIN : HTTP_FROM_FOREIGN;
}

bool http_host_is_safe(const struct sti_http_request *request, enum http_sender sender,
                       const struct httpd_names *names, bool is_local)
{
    /* Every browser sends Host, and a page that is allowed anyway gains nothing by rebinding. */
    const char *host = sti_http_header(request, "host");
    if (host == NULL || sender == HTTP_FROM_LISTED || sender == HTTP_FROM_ANY_ORIGIN) {
        return true;
    }

    /* A page can change Accept-Language, but cannot remove it. Node.js sends it too, together with
     * Sec-Fetch-Mode. No browser sends that without Sec-Fetch-Site, and no page can add it. */
    bool is_program = sender == HTTP_FROM_PROGRAM &&
                      (!has(request, "accept-language") || has(request, "sec-fetch-mode"));
    if (!is_program) {
        return httpd_names_accept(names, host, false);
    }

    /* A local proxy or a forwarded port passes on the name of a service. */
    struct httpd_names reachable = *names;
    reachable.loopback = false;
    return httpd_names_accept(&reachable, host, !is_local);
}
