/* fuzz_http_listener.c -- fuzzes what transport_http parses itself. The lines of an input are the
 * target, and then the values of the headers in `names`. Jansson checks the body of an error.
 */
#include <jansson.h>
#include <stdcountof.h>
#include <strings.h>

#include "fuzz.h"
#include "lib/base/xalloc.h"
#include "lib/httpd/parse.h"
#include "lib/httpd/web_pages.h"

static const char *const names[] = {"authorization", "host",           "origin",         "referer",
                                    "user-agent",    "sec-fetch-site", "accept-language"};

enum { NAME_COUNT = countof(names) };

static void target_check(const char *target, struct sti_http_request *request)
{
    void *memory;

    if (httpd_parse_target(target, request, &memory) == NULL) {
        size_t len = 0;
        for (size_t i = 0; i < request->segment_count; i++) {
            len += 1 + strlen(request->segments[i]);
        }
        FUZZ_EXPECT(len <= strlen(request->path));
        FUZZ_EXPECT(request->segments[request->segment_count] == NULL);
        FUZZ_EXPECT(!sti_http_path_is(request, "/topics/?") || request->segment_count == 2);

        for (size_t i = 0; i < request->parameter_count; i++) {
            FUZZ_EXPECT(request->parameters[i].value[request->parameters[i].value_len] == '\0');
        }
    }
    free(memory);
}

static void authorization_check(const char *value)
{
    struct sti_gateway_login login = {0};
    char *header = xstrdup(value);

    /* A header that is accepted must never give an anonymous login. */
    if (httpd_parse_authorization(header, &login) == NULL) {
        FUZZ_EXPECT(login.secret != NULL);
        FUZZ_EXPECT((const char *)login.secret + login.secret_len <= header + strlen(value));
    }
    free(header);
}

static void error_check(const char *message)
{
    struct buffer body = {0};

    httpd_put_error(&body, 400, message);
    json_t *error = json_loadb((const char *)body.data, body.len, 0, NULL);
    json_t *valid = json_string(message);
    FUZZ_EXPECT(error != NULL);
    FUZZ_EXPECT(valid == NULL || json_equal(valid, json_object_get(error, "message")));

    json_decref(valid);
    json_decref(error);
    free(body.data);
}

static void sender_check(const struct sti_http_request *request)
{
    static const char *const listed[] = {"https://app.example"};
    static const struct httpd_names port = {.machine = "alpha", .address = "0.0.0.0"};
    const struct sti_option_strings origins = {.items = listed, .count = 1};
    struct httpd_head remote = {.is_read = true};

    for (size_t i = 0; i < request->header_count; i++) {
        httpd_head_add(&remote, request->headers[i].name, request->headers[i].value);
    }

    struct httpd_head local = remote;
    local.is_local = true;

    const char *origin = remote.origin;
    enum httpd_sender sender = httpd_sender_of(&remote, &origins);
    FUZZ_EXPECT(origin == NULL || sender == HTTPD_FROM_FOREIGN ||
                strncasecmp(origin, listed[0], strlen(listed[0])) == 0);
    FUZZ_EXPECT(!httpd_api_host_is_safe(&local, sender, &port) ||
                httpd_api_host_is_safe(&remote, sender, &port));
    FUZZ_EXPECT(!httpd_host_is_safe(&remote, &port) ||
                httpd_api_host_is_safe(&remote, sender, &port));
    FUZZ_EXPECT(!httpd_is_same_origin(&remote) || !httpd_is_cross_origin(&remote));
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    struct sti_http_field headers[NAME_COUNT];
    struct sti_http_request request = {.method = "GET", .headers = headers};
    char *text = xcheck(strndup(len == 0 ? "" : (const char *)data, len));
    char *rest = text;

    error_check(text);
    target_check(strsep(&rest, "\n"), &request);

    for (size_t i = 0; i < NAME_COUNT && rest != NULL; i++) {
        const char *value = strsep(&rest, "\n");
        if (value[0] != '\0') {
            headers[request.header_count++] =
                (struct sti_http_field){names[i], value, strlen(value)};
        }
    }

    if (sti_http_header(&request, "authorization") != NULL) {
        authorization_check(headers[0].value);
    }
    sender_check(&request);
    free(text);
    return 0;
}
