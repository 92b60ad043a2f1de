/* request.c -- builds the requests, checks the responses, and explains the errors.
 *
 * libcurl signs the requests. Its version 7.88 does that correctly only if the query is sorted and
 * escaped, x-amz-content-sha256 is set, and no header is removed with "Name:"
 * (decisions/tiering.md#s3).
 */
#include "request.h"

#include <inttypes.h>
#include <stdlib.h>

#include "lib/base/xalloc.h"

enum {
    TRANSFER_BYTES = 256 << 10, /* libcurl's buffer for an object */
    ERROR_BYTES_MAX = 64 << 10,
    PAGE_BYTES_MAX = 8 << 20 /* 1,000 entries with the longest escaped keys take half of it */
};

#define UNAVAILABLE(request, ...) sti_err_set(&(request)->err, STI_E_UNAVAILABLE, __VA_ARGS__)

/* ---- the bodies ----------------------------------------------------------------------------- */

static uint64_t content_len(const struct s3_request *request)
{
    return request->job == NULL ? strlen(S3_PROBE_CONTENT) : request->job->len;
}

static size_t on_read(char *to, size_t size, size_t count, void *arg)
{
    struct s3_request *request = arg;
    uint64_t left = content_len(request) - request->moved;
    size_t len = left < size * count ? (size_t)left : size * count;

    if (request->job == NULL) {
        memcpy(to, &S3_PROBE_CONTENT[request->moved], len);
    } else if (!object_job_read(request->job, request->moved, to, len)) {
        return CURL_READFUNC_ABORT;
    }

    request->moved += len;
    return len;
}

/* libcurl sends the request again if the server had closed a reused connection. */
static int on_seek(void *arg, curl_off_t pos, int whence)
{
    struct s3_request *request = arg;
    request->moved = 0;
    return pos == 0 && whence == SEEK_SET ? CURL_SEEKFUNC_OK : CURL_SEEKFUNC_FAIL;
}

/* Skip `before`, and read a number of up to 18 digits. */
static bool take_number(const char **at, const char *before, uint64_t *out)
{
    if (strncmp(*at, before, strlen(before)) != 0) {
        return false;
    }

    *at += strlen(before);
    size_t digits = strspn(*at, "0123456789");
    *out = strtoull(*at, NULL, 10);
    *at += digits;
    return digits > 0 && digits < 19;
}

/* Check that a successful GET delivers the range that was asked for, and set `expected`. */
static int check_range(struct s3_request *request)
{
    struct object_job *job = request->job;
    struct curl_header *header;
    uint64_t first = 0;
    uint64_t last = 0;
    uint64_t total = 0;
    curl_off_t len = -1;

    if (curl_easy_header(request->curl, "Content-Range", 0, CURLH_HEADER, -1, &header) ==
        CURLHE_OK) {
        const char *at = header->value;
        bool is_parsed = take_number(&at, "bytes ", &first) && take_number(&at, "-", &last) &&
                         take_number(&at, "/", &total) && *at == '\0';

        /* The range may be shorter than requested only where the object ends. */
        uint64_t end = total < first + job->len ? total : first + job->len;
        bool is_requested = first == job->pos && first <= last && last + 1 == end;
        if (!is_parsed || !is_requested) {
            return UNAVAILABLE(request, "the server sent another range than was requested");
        }
    } else {
        /* The whole object is a valid response if the range covers it. */
        (void)curl_easy_getinfo(request->curl, CURLINFO_CONTENT_LENGTH_DOWNLOAD_T, &len);

        bool is_covered = job->pos == 0 && len > 0 && (uint64_t)len <= job->len;
        if (request->http_status != 200 || !is_covered) {
            return UNAVAILABLE(request,
                               "the server ignores the header Range (HTTP %ld); "
                               "is `endpoint` an S3 server?",
                               request->http_status);
        }

        total = (uint64_t)len;
        last = total - 1;
    }

    job->object_len = total;
    request->expected = last + 1 - first;
    return STI_OK;
}

static bool is_success(const struct s3_request *request)
{
    return request->http_status >= 200 && request->http_status < 300;
}

static bool take_object(struct s3_request *request, const char *data, size_t len)
{
    if (request->expected == 0 && check_range(request) != STI_OK) {
        return false;
    }

    if (len > request->expected - request->moved) {
        (void)UNAVAILABLE(request, "the server sent more bytes than the range has");
        return false;
    }

    request->moved += len;
    return object_job_write(request->job, request->moved - len, data, len);
}

static size_t on_write(char *data, size_t size, size_t count, void *arg)
{
    struct s3_request *request = arg;
    size_t len = size * count;

    (void)curl_easy_getinfo(request->curl, CURLINFO_RESPONSE_CODE, &request->http_status);
    if (request->op == OBJECT_GET && is_success(request)) {
        return take_object(request, data, len) ? len : 0;
    }

    size_t max =
        request->op == OBJECT_LIST && is_success(request) ? PAGE_BYTES_MAX : ERROR_BYTES_MAX;
    if (request->body.len + len > max) {
        (void)UNAVAILABLE(request, "the response is larger than %zu bytes", max);
        return 0;
    }

    buffer_put(&request->body, data, len);
    if (request->body.failed) {
        (void)sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory");
        return 0;
    }

    return len;
}

/* ---- the request ---------------------------------------------------------------------------- */

#define SET(option, value) (curl_easy_setopt(curl, CURLOPT_##option, value) == CURLE_OK)

/* @return the URL, which the caller frees */
static char *url_of(const struct s3_request *request)
{
    const struct s3_address *address = &request->client->address;
    char *url = NULL, folder[sizeof address->prefix + STI_OBJECTS_KEY_MAX + 2];

    (void)snprintf(folder, sizeof folder, "%s%s", address->prefix, request->key);
    if (request->op != OBJECT_LIST) {
        if (asprintf(&url, "%s/%s", address->bucket_url, folder) < 0) {
            xalloc_fail();
        }
        return url;
    }

    /* Without encoding-type, a foreign key with a control character makes the XML invalid. */
    char *prefix = xcheck(curl_easy_escape(request->curl, folder, 0));
    char *token = xcheck(curl_easy_escape(request->curl, request->token, 0));

    bool is_first = request->token[0] == '\0';
    if (asprintf(&url, "%s?%s%s%sencoding-type=url&list-type=2&max-keys=%" PRId64 "&prefix=%s",
                 address->bucket_url, is_first ? "" : "continuation-token=", token,
                 is_first ? "" : "&", request->client->conf->list_page_keys, prefix) < 0) {
        xalloc_fail();
    }

    curl_free(prefix);
    curl_free(token);
    return url;
}

static void add_header(struct s3_request *request, const char *header)
{
    request->headers = xcheck(curl_slist_append(request->headers, header));
}

static bool set_headers(struct s3_request *request)
{
    const struct s3_credentials *credentials = &request->client->credentials;
    CURL *curl = request->curl;
    char token[sizeof credentials->token + 32];
    bool is_put = request->op == OBJECT_PUT;

    (void)snprintf(token, sizeof token, "x-amz-security-token: %s", credentials->token);
    memcpy(request->session_start, credentials->token, sizeof request->session_start - 1);
    if (credentials->token[0] != '\0') {
        add_header(request, token);
    }

    if (is_put) {
        add_header(request, request->checksum.header);
    }

    /* S3 requires this header in every request. A SHA-256 checksum has set it already. */
    if (!is_put || request->checksum.kind != S3_SHA256) {
        add_header(request, "x-amz-content-sha256: UNSIGNED-PAYLOAD");
    }

    return SET(HTTPHEADER, request->headers) && SET(AWS_SIGV4, request->client->address.signing) &&
           SET(USERNAME, credentials->key) && SET(PASSWORD, credentials->secret);
}

static bool set_method(struct s3_request *request)
{
    CURL *curl = request->curl;
    char range[48];

    switch (request->op) {
    case OBJECT_GET:
        /* NOLINTNEXTLINE(clang-analyzer-core.NullDereference): the probe sends no GET */
        (void)snprintf(range, sizeof range, "%" PRIu64 "-%" PRIu64, request->job->pos,
                       request->job->pos + request->job->len - 1);
        return SET(RANGE, range) && SET(BUFFERSIZE, (long)TRANSFER_BYTES);
    case OBJECT_PUT:
        return SET(UPLOAD, 1L) && SET(INFILESIZE_LARGE, (curl_off_t)content_len(request)) &&
               SET(UPLOAD_BUFFERSIZE, (long)TRANSFER_BYTES) && SET(READFUNCTION, on_read) &&
               SET(READDATA, request) && SET(SEEKFUNCTION, on_seek) && SET(SEEKDATA, request);
    case OBJECT_REMOVE:
        return SET(CUSTOMREQUEST, "DELETE");
    default:
        return true;
    }
}

int s3_request_open(struct s3_request *request)
{
    const struct s3_conf *conf = request->client->conf;

    request->http_status = 0;
    request->error = (struct s3_error){0};
    request->moved = request->expected = 0;
    request->curl_error[0] = '\0';
    sti_err_clear(&request->err);

    CURL *curl = request->curl = curl_easy_init();
    if (curl == NULL) {
        goto failed;
    }

    char *url = url_of(request);
    bool has_options = SET(URL, url) && SET(PRIVATE, request) &&
                       SET(ERRORBUFFER, request->curl_error) && SET(WRITEFUNCTION, on_write) &&
                       SET(WRITEDATA, request);
    free(url); /* libcurl has copied it */
    if (!has_options || !set_headers(request)) {
        goto failed;
    }

    if (!https_connection_set(curl, conf->tls_ca, conf->stall_timeout_ms)) {
        goto failed;
    }

    /* Only the probe has a limit on its total time. A job may move a large object slowly. */
    long timeout_ms = request->job == NULL ? (long)conf->stall_timeout_ms : 0L;
    if (!SET(TIMEOUT_MS, timeout_ms) || !set_method(request)) {
        goto failed;
    }
    return STI_OK;

failed:
    return sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory");
}

void s3_request_close(struct s3_request *request)
{
    curl_easy_cleanup(request->curl);
    curl_slist_free_all(request->headers);
    free(request->body.data);
    request->curl = NULL;
    request->headers = NULL;
    request->body = (struct buffer){0};
}

/* ---- errors --------------------------------------------------------------------------------- */

static bool has_code(const struct s3_request *request, const char *code)
{
    return strcmp(request->error.code, code) == 0;
}

static bool has_bad_token(const struct s3_request *request)
{
    return has_code(request, "ExpiredToken") || has_code(request, "InvalidToken") ||
           has_code(request, "InvalidTokenId") || has_code(request, "TokenRefreshRequired");
}

bool s3_request_is_denied(const struct s3_request *request)
{
    return request->http_status == 403 || has_bad_token(request);
}

/* A text that names where the credentials come from. */
#define WITH_SOURCE(conf, before, after)                                                           \
    ((conf)->credentials_file != NULL   ? before "`credentials_file`" after                        \
     : (conf)->credentials == S3_STATIC ? before "the AWS_* variables" after                       \
                                        : before "the role's credentials" after)

/* What the operator should do about an error of the server, or NULL. */
static const char *advice_of(const struct s3_request *request)
{
    const struct s3_conf *conf = request->client->conf;

    if (has_code(request, "NoSuchBucket")) {
        return "the bucket does not exist; create it, or correct `bucket`";
    }

    if (has_code(request, "SignatureDoesNotMatch")) {
        return WITH_SOURCE(conf, "the secret key in ", " is wrong");
    }
    if (has_code(request, "InvalidAccessKeyId")) {
        return WITH_SOURCE(conf, "the access key in ", " is unknown");
    }
    if (has_bad_token(request)) {
        return WITH_SOURCE(conf, "the session token in ", " has expired or is wrong");
    }
    if (has_code(request, "RequestTimeTooSkewed")) {
        return "the clocks of this node and the server differ too much";
    }

    if (has_code(request, "AuthorizationHeaderMalformed") || has_code(request, "InvalidRegion")) {
        return "`region` is wrong";
    }

    if (request->http_status < 400) {
        return "redirects are not followed; check `endpoint` and `region`";
    }

    if (request->error.code[0] == '\0' && request->http_status < 500) {
        return "the response is not from S3; check `endpoint`";
    }

    if (request->http_status == 403) {
        return WITH_SOURCE(conf, "access denied; check ", " and the permissions of the key");
    }
    return NULL;
}

/* The server's own message, unless it quotes the session token. The secret is never sent. */
static const char *message_of(const struct s3_request *request)
{
    const char *start = request->session_start;
    const char *message = request->error.message;
    return message[0] == '\0' || (start[0] != '\0' && strstr(message, start) != NULL)
               ? "the server refused the request"
               : message;
}

static int explain_status(struct s3_request *request)
{
    struct s3_error *error = &request->error;
    struct curl_header *header;

    s3_xml_error(request->body.data, request->body.len, error);
    if (request->http_status == 404 && has_code(request, "NoSuchKey")) {
        if (request->op == OBJECT_GET) {
            return sti_err_set(&request->err, STI_E_NOT_FOUND, "no such object");
        }
        if (request->op == OBJECT_REMOVE) {
            return STI_OK;
        }
    }

    if (request->http_status == 416 && request->op == OBJECT_GET) {
        return sti_err_set(&request->err, STI_E_OFFSET_OUT_OF_RANGE,
                           "the object has no byte %" PRIu64, request->job->pos);
    }

    const char *advice = advice_of(request), *region = error->region;
    if (curl_easy_header(request->curl, "x-amz-bucket-region", 0, CURLH_HEADER, -1, &header) ==
            CURLHE_OK &&
        sti_objects_key_ok(header->value, false)) {
        region = header->value;
    }

    bool is_elsewhere = region[0] != '\0' && strcmp(region, request->client->conf->region) != 0;
    return UNAVAILABLE(request, "%s%s%.30s (HTTP %ld%s%s)",
                       advice != NULL ? advice : message_of(request),
                       is_elsewhere ? "; the server's region is " : "", is_elsewhere ? region : "",
                       request->http_status, error->code[0] == '\0' ? "" : " ", error->code);
}

static int explain_transfer(struct s3_request *request, CURLcode code)
{
    const char *detail =
        request->curl_error[0] != '\0' ? request->curl_error : curl_easy_strerror(code);

    switch (code) {
    case CURLE_OUT_OF_MEMORY:
        return sti_err_set(&request->err, STI_E_NO_MEMORY, "out of memory");
    case CURLE_COULDNT_RESOLVE_HOST:
    case CURLE_COULDNT_CONNECT:
    case CURLE_SSL_CONNECT_ERROR:
    case CURLE_UNSUPPORTED_PROTOCOL: /* the response is not HTTP */
    case CURLE_WEIRD_SERVER_REPLY:
        return UNAVAILABLE(request, "the server is down, or `endpoint` is wrong: %s", detail);
    case CURLE_PEER_FAILED_VERIFICATION:
    case CURLE_SSL_CACERT_BADFILE:
        return UNAVAILABLE(request, "the server's certificate is not trusted; check `tls_ca`: %s",
                           detail);
    case CURLE_OPERATION_TIMEDOUT:
        return UNAVAILABLE(request, "no progress within `stall_timeout_ms`: %s", detail);
    default:
        return UNAVAILABLE(request, "the connection broke: %s", detail);
    }
}

/* ---- the result ----------------------------------------------------------------------------- */

static bool visit_key(void *arg, const char *key, uint64_t size)
{
    const struct s3_request *request = arg;
    const char *prefix = request->client->address.prefix;
    if (strncmp(key, prefix, strlen(prefix)) != 0) {
        return true;
    }

    key += strlen(prefix);
    return strncmp(key, request->key, strlen(request->key)) != 0 ||
           !sti_objects_key_ok(key, false) || object_job_visit(request->job, key, size);
}

static int take_page(struct s3_request *request)
{
    char next[S3_TEXT_BYTES];
    const char *flaw = s3_xml_page(request->body.data, request->body.len, visit_key, request, next);
    if (flaw == NULL && next[0] != '\0' && strcmp(next, request->token) == 0) {
        flaw = "it repeats the page before";
    }

    if (flaw != NULL) {
        return UNAVAILABLE(request, "the listing is not valid: %s; is `endpoint` an S3 server?",
                           flaw);
    }

    memcpy(request->token, next, strlen(next) + 1);
    return STI_OK;
}

int s3_request_result(struct s3_request *request, CURLcode code)
{
    (void)curl_easy_getinfo(request->curl, CURLINFO_RESPONSE_CODE, &request->http_status);
    if (request->http_status >= 300) { /* it says more than a connection that broke afterwards */
        return explain_status(request);
    }
    if (request->err.code != STI_OK) {
        return request->err.code;
    }
    if (code != CURLE_OK) {
        return explain_transfer(request, code);
    }

    if (request->http_status != 200 &&
        request->http_status != (request->op == OBJECT_GET ? 206 : 204)) {
        return UNAVAILABLE(request, "unexpected response (HTTP %ld); is `endpoint` an S3 server?",
                           request->http_status);
    }

    if (request->op == OBJECT_LIST) {
        return take_page(request);
    }
    if (request->op == OBJECT_GET && request->expected == 0 && check_range(request) != STI_OK) {
        return request->err.code;
    }

    uint64_t whole = request->op == OBJECT_PUT ? content_len(request) : request->expected;
    if (request->moved != whole) {
        return UNAVAILABLE(request, "the transfer ended after %" PRIu64 " of %" PRIu64 " bytes",
                           request->moved, whole);
    }

    return STI_OK;
}
