/* parse.c -- targets, credentials and error bodies. */
#include "parse.h"

#include <ctype.h>
#include <strings.h>

#include "lib/base/xalloc.h"
#include "streamit/base64.h"
#include "streamit/text.h"

/* ---- the target ------------------------------------------------------------------------------ */

/* Decode percent escapes in place (RFC 3986, section 2.1), and end the result with a zero.
 * @param is_query  a plus sign stands for a space, as in HTML forms
 * @return false if a percent sign lacks its two hexadecimal digits */
static bool decode(char *text, bool is_query, size_t *len)
{
    char *out = text;

    for (const char *at = text; *at != '\0'; at++) {
        if (*at == '+' && is_query) {
            *out++ = ' ';
        } else if (*at != '%') {
            *out++ = *at;
        } else if (isxdigit((unsigned char)at[1]) && isxdigit((unsigned char)at[2])) {
            const char digits[] = {at[1], at[2], '\0'};
            *out++ = (char)strtoul(digits, NULL, 16);
            at += 2;
        } else {
            return false;
        }
    }

    *out = '\0';
    *len = (size_t)(out - text);
    return true;
}

static size_t count_of(const char *text, char wanted)
{
    size_t count = 0;
    for (const char *at = text; *at != '\0'; at++) {
        count += *at == wanted;
    }
    return count;
}

/* Split first and decode afterwards, so that "%2F" stays inside its segment. */
static const char *segments_parse(char *rest, const char **segments, size_t *count)
{
    size_t len;

    while (rest != NULL && *rest != '\0') {
        char *segment = strsep(&rest, "/");
        if (!decode(segment, false, &len)) {
            return "the path has a % without two hexadecimal digits: write a percent sign as %25";
        }
        if (strlen(segment) != len) {
            return "the path must not contain %00";
        }
        segments[(*count)++] = segment;
    }
    return NULL;
}

static const char *parameters_parse(char *rest, struct sti_http_field *parameters, size_t *count)
{
    size_t name_len, value_len = 0;

    while (rest != NULL) {
        char *value = strsep(&rest, "&");
        if (*value == '\0') {
            continue;
        }

        char *name = strsep(&value, "=");
        if (!decode(name, true, &name_len) || (value != NULL && !decode(value, true, &value_len))) {
            return "the query has a % without two hexadecimal digits: write a percent sign as %25";
        }
        if (strlen(name) != name_len) {
            return "the name of a parameter must not contain %00";
        }

        parameters[(*count)++] = value == NULL ? (struct sti_http_field){name, "", 0}
                                               : (struct sti_http_field){name, value, value_len};
    }
    return NULL;
}

/* Skip the scheme and the authority of a target in absolute form, which a proxy may pass on (RFC
 * 9112, section 3.2.2). Its Host header has the same authority. */
static const char *origin_form_of(const char *target)
{
    if (strncasecmp(target, "http://", strlen("http://")) != 0 &&
        strncasecmp(target, "https://", strlen("https://")) != 0) {
        return target;
    }

    const char *authority = strchr(target, ':') + strlen("://");
    return authority + strcspn(authority, "/?");
}

const char *httpd_parse_target(const char *target, struct sti_http_request *request, void **memory)
{
    target = origin_form_of(target);

    size_t size = strlen(target) + 1;
    size_t parameters_size = (count_of(target, '&') + 1) * sizeof(struct sti_http_field);
    size_t segments_size = (count_of(target, '/') + 1) * sizeof(char *);

    /* The two arrays come first, then the path, and then a copy that is taken apart. */
    char *block = xcalloc(1, parameters_size + segments_size + 2 * size);
    struct sti_http_field *parameters = (void *)block;
    const char **segments = (void *)(block + parameters_size);
    char *path = block + parameters_size + segments_size;
    char *query = memcpy(path + size, target, size);
    char *pieces = strsep(&query, "?");

    *memory = block;
    request->path = memcpy(path, pieces, strlen(pieces) + 1);
    request->segments = segments;
    request->segment_count = 0;
    request->parameters = parameters;
    request->parameter_count = 0;
    if (path[0] != '/') {
        return "the path must begin with a slash";
    }

    const char *error = segments_parse(pieces + 1, segments, &request->segment_count);
    if (error != NULL) {
        return error;
    }
    return parameters_parse(query, parameters, &request->parameter_count);
}

/* ---- headers --------------------------------------------------------------------------------- */

const char *httpd_parse_authorization(char *header, struct sti_gateway_login *login)
{
    char *rest = header;
    const char *scheme = strsep(&rest, " ");
    bool is_bearer = strcasecmp(scheme, "Bearer") == 0;
    if (rest == NULL || (!is_bearer && strcasecmp(scheme, "Basic") != 0)) {
        return "the header Authorization must be \"Basic\" with a password, or \"Bearer\" with a "
               "token";
    }

    rest += strspn(rest, " ");
    size_t len = strlen(rest);
    while (len > 0 && rest[len - 1] == ' ') {
        len--;
    }

    if (is_bearer) {
        rest[len] = '\0';
        login->secret = rest;
        login->secret_len = (uint32_t)len;
        return len == 0 ? "the header Authorization has no token" : NULL;
    }

    if (!sti_base64_decode(rest, &len, rest, len)) {
        return "the credentials in the header Authorization are not valid Base64";
    }

    /* A name with a zero would pass for its beginning. */
    char *colon = memchr(rest, ':', len);
    if (colon == NULL || memchr(rest, '\0', (size_t)(colon - rest)) != NULL) {
        return "the credentials in the header Authorization are not USER:PASSWORD";
    }

    *colon = '\0';
    rest[len] = '\0';
    login->user = rest;
    login->secret = colon + 1;
    login->secret_len = (uint32_t)(rest + len - (colon + 1));
    return NULL;
}

bool httpd_may_add_header(const char *name, const char *value)
{
    static const char cors[] = "Access-Control-";

    /* A name is a token (RFC 9110, section 5.6.2). */
    for (const char *at = name; *at != '\0'; at++) {
        if (!isalnum((unsigned char)*at) && strchr("!#$%&'*+-.^_`|~", *at) == NULL) {
            return false;
        }
    }

    bool is_reserved =
        strcasecmp(name, "Content-Length") == 0 || strcasecmp(name, "Transfer-Encoding") == 0 ||
        strcasecmp(name, "Connection") == 0 || strncasecmp(name, cors, sizeof cors - 1) == 0;
    return name[0] != '\0' && !is_reserved && strpbrk(value, "\r\n") == NULL;
}

/* ---- errors ---------------------------------------------------------------------------------- */

void httpd_put_error(struct buffer *out, int error_code, const char *message)
{
    const uint8_t *at = (const uint8_t *)message;
    const uint8_t *end = at + strlen(message);
    char text[48];

    buffer_put(
        out, text,
        (size_t)snprintf(text, sizeof text, "{\"error_code\":%d,\"message\":\"", error_code));

    while (at < end) {
        uint32_t point = 0;
        size_t len = sti_utf8_decode(at, (size_t)(end - at), &point);
        if (len == 0) {
            point = 0xfffd; /* the replacement character */
        }

        if (point == '"' || point == '\\') {
            buffer_put8(out, '\\');
        }
        if (len == 0 || point < ' ') {
            buffer_put(out, text, (size_t)snprintf(text, sizeof text, "\\u%04x", point));
        } else {
            buffer_put(out, at, len);
        }
        at += len == 0 ? 1 : len;
    }

    buffer_put(out, "\"}\n", strlen("\"}\n"));
}
