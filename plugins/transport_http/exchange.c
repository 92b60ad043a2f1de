/* exchange.c -- a request as libmicrohttpd sees it: headers, login, body and response.
 *
 *     HEADERS ---> LOGIN ---> BODY ---> HANDLER ---> DONE
 *        '-----------'---------'-- a refusal ---------^
 *
 * The response leaves in DONE. Only a stream begins earlier; see stream.c.
 *
 * The login comes before a large body, so a stranger cannot make the node keep one. A connection is
 * suspended while it waits for a password's check or for its handler.
 *
 * A whole request that must wait is not suspended at once. libmicrohttpd then comes back to it after
 * it has read the other connections, which has two uses. The first one that returns stores the records
 * of them all in one batch, on this thread. And libmicrohttpd stops reading the connection: otherwise
 * it would drop a client that has only ended its input.
 *
 * Threads. Everything runs on the thread of libmicrohttpd, except where the worker resumes a
 * connection or watches a suspended one.
 */
#include <ctype.h>
#include <strings.h>
#include <sys/epoll.h>

#include "lib/base/xalloc.h"
#include "lib/httpd/login.h"
#include "listener.h"
#include "streamit/minmax.h"

enum {
    PROGRESS_BYTES = 4096, /* this much of a body starts the timeout again */
    BLOCK_BYTES = 16 << 10,
    WATCH_AFTER_MS = 200 /* most requests end sooner, and so save two system calls */
};

static struct http_listener *listener_of(const struct http_request *request)
{
    return request->job.listener;
}

static void expect(const struct http_request *request, enum httpd_expected expected)
{
    httpd_connection_expect(&listener_of(request)->http.connections, request->client, expected);
}

/* ---- waiting --------------------------------------------------------------------------------- */

static void on_client_gone(struct http_watch *watch)
{
    http_request_close(STI_CONTAINER_OF(watch, struct http_request, watch));
}

/* libmicrohttpd does not watch a suspended connection. */
static void on_watch_due(struct http_alarm *alarm)
{
    struct http_request *request = STI_CONTAINER_OF(alarm, struct http_request, watch_alarm);

    /* A client that has left looks like one that has only ended its input. Logins and records have
     * timeouts, so they end early only if the connection is reset or cut. */
    bool ends_by_itself = request->phase != HTTP_HANDLER || request->unpublished > 0;

    request->watch.ready = on_client_gone;
    request->is_watched = http_watch_begin(listener_of(request), &request->watch,
                                           request->client->fd, ends_by_itself ? 0 : EPOLLRDHUP);
}

void http_exchange_suspend(struct http_request *request)
{
    MHD_suspend_connection(request->connection);
    request->is_suspended = true;
    if (!list_is_linked(&request->in_waiting)) {
        list_push_back(&listener_of(request)->waiting, &request->in_waiting);
    }
}

static void suspend(struct http_request *request)
{
    expect(request, HTTPD_SERVER);
    http_exchange_suspend(request);
    request->watch_alarm.ring = on_watch_due;
    http_alarm_set(listener_of(request), HTTP_ALARM_WATCH, &request->watch_alarm, WATCH_AFTER_MS);
}

void http_exchange_resume(struct http_request *request)
{
    list_remove(&request->in_waiting);
    if (!request->is_suspended) {
        return;
    }

    request->is_suspended = false;
    list_remove(&request->in_session);
    list_remove(&request->watch_alarm.node);
    if (request->is_watched) {
        request->is_watched = false;
        http_watch_end(listener_of(request), request->client->fd);
    }
    MHD_resume_connection(request->connection);
}

/* ---- the headers ----------------------------------------------------------------------------- */

/* The headers of a request while they are copied. The first pass has no memory, and only counts. */
struct copy {
    struct sti_http_field *fields;
    char *text;
    size_t count, len;
};

static char *text_copy(struct copy *copy, const char *text, size_t len)
{
    char *kept = memcpy(copy->text, text, len);

    kept[len] = '\0';
    copy->text += len + 1;
    return kept;
}

static enum MHD_Result on_header(void *arg, enum MHD_ValueKind kind, const char *name,
                                 const char *value)
{
    struct copy *copy = arg;
    (void)kind;

    value = value == NULL ? "" : value;
    if (copy->fields == NULL) {
        copy->count++;
        copy->len += strlen(name) + strlen(value) + 2;
        return MHD_YES;
    }

    char *lower = text_copy(copy, name, strlen(name));
    for (char *at = lower; *at != '\0'; at++) {
        *at = (char)tolower((unsigned char)*at);
    }

    if (strcmp(lower, "authorization") == 0) {
        return MHD_YES;
    }

    size_t len = strlen(value);
    copy->fields[copy->count++] = (struct sti_http_field){lower, text_copy(copy, value, len), len};
    return MHD_YES;
}

/* Copy all that a handler may use after the connection or the listener has gone. */
static void headers_copy(struct http_request *request, const char *method)
{
    const char *instance = listener_of(request)->host->instance;
    struct copy size = {.len = strlen(method) + strlen(instance) + 2};

    (void)MHD_get_connection_values(request->connection, MHD_HEADER_KIND, on_header, &size);
    struct sti_http_field *fields = xmalloc(size.count * sizeof *fields + size.len);
    struct copy copy = {.fields = fields, .text = (char *)(fields + size.count)};
    (void)MHD_get_connection_values(request->connection, MHD_HEADER_KIND, on_header, &copy);

    request->header_memory = fields;
    request->api.headers = fields;
    request->api.header_count = copy.count;
    request->api.listener = text_copy(&copy, instance, strlen(instance));
    request->api.method = request->is_head ? "GET" : text_copy(&copy, method, strlen(method));
}

static void refuse_too_large(struct http_request *request)
{
    const struct http_listener *listener = listener_of(request);

    http_request_refuse(request, MHD_HTTP_CONTENT_TOO_LARGE,
                        "the body is larger than %lld bytes (plugins.%s.max_message_bytes)",
                        (long long)listener->conf->max_message_bytes, listener->host->instance);
}

static bool is_preflight(const struct http_request *request)
{
    return strcmp(request->api.method, "OPTIONS") == 0 &&
           sti_http_header(&request->api, "origin") != NULL &&
           sti_http_header(&request->api, "access-control-request-method") != NULL;
}

/* Refuse a request that is malformed, too large, or caused by a foreign page. */
static void headers_check(struct http_request *request)
{
    const struct http_listener *listener = listener_of(request);
    const struct httpd_head *head = &request->head;

    request->sender = httpd_sender_of(head, &listener->conf->origins);
    if (head->refusal != NULL) {
        http_request_refuse(request, (int)httpd_refusal_status(head), "%s", head->refusal);
    } else if (request->sender == HTTPD_FROM_FOREIGN) {
        http_request_refuse(request, MHD_HTTP_FORBIDDEN,
                            "a web page may use this port only if its origin is in "
                            "plugins.%s.origins, and it sends Origin or Referer. To open an "
                            "address in a browser, enter it yourself, "
                            "with localhost or HTTPS",
                            listener->host->instance);
    } else if (request->target_error != NULL) {
        http_request_refuse(request, MHD_HTTP_BAD_REQUEST, "%s", request->target_error);
    } else if (head->body_len != HTTPD_CHUNKED &&
               head->body_len > (uint64_t)listener->conf->max_message_bytes) {
        refuse_too_large(request);
    } else if (is_preflight(request)) {
        request->status = MHD_HTTP_NO_CONTENT; /* it has no credentials, and needs none */
    }
}

/* ---- the login; @locks listener->mu held ----------------------------------------------------- */

static void login_begin(struct http_request *request)
{
    struct http_listener *listener = listener_of(request);
    uint32_t encrypted = listener->tls != NULL ? STI_GATEWAY_ENCRYPTED : 0;
    struct httpd_login login = {
        .from = {.struct_size = sizeof login.from,
                 .flags = encrypted | STI_GATEWAY_QUOTA_FAILS | STI_GATEWAY_UNORDERED,
                 .listener = listener->host->instance,
                 .peer = request->peer,
                 .software = "HTTP",
                 .timeout_ms = HTTP_TIMEOUT_MS}};

    const char *error = httpd_login_init(&login, request->client, &request->head);
    if (error != NULL) {
        http_request_refuse(request, MHD_HTTP_UNAUTHORIZED, "%s", error);
    } else if (request->sender == HTTPD_FROM_ANY_ORIGIN && httpd_login_is_automatic(&login)) {
        http_request_refuse(request, MHD_HTTP_FORBIDDEN,
                            "a web page may log in only with a bearer token, unless its origin is "
                            "named in plugins.%s.origins",
                            listener->host->instance);
    } else {
        request->session = http_session_join(listener, &login.from);
    }
    httpd_login_fini(&login);
}

static bool login_is_pending(const struct http_request *request)
{
    return request->status == 0 && request->session->account == NULL &&
           request->session->end.code == STI_OK;
}

static void login_wait(struct http_request *request)
{
    list_push_back(&request->session->waiters, &request->in_session);
    suspend(request);
}

static void refuse_login(struct http_request *request)
{
    struct sti_err err = request->session->end;

    if (err.code == STI_E_UNSUPPORTED) {
        err.code = STI_E_UNAUTHENTICATED;
    }
    http_request_refuse_for(request, &err);
}

/* Act on the result of the login. */
static void login_end(struct http_request *request)
{
    struct http_listener *listener = listener_of(request);
    const struct http_session *session = request->session;

    if (session->end.code != STI_OK) {
        refuse_login(request);
        return;
    }

    /* A page that uses DNS rebinding has neither the credentials nor a matching certificate. */
    bool is_anonymous = strcmp(session->principal, STI_PRINCIPAL_ANONYMOUS) == 0;
    if (!is_anonymous) {
        httpd_connection_authenticated(&listener->http.connections, request->client,
                                       session->principal);
    } else if (listener->tls == NULL &&
               !httpd_api_host_is_safe(&request->head, request->sender, &listener->http.names)) {
        http_request_refuse(request, MHD_HTTP_FORBIDDEN,
                            "the host name \"%.200s\" could be the result of DNS rebinding: use "
                            "localhost or an IP address, or add the name to plugins.%s.host_names",
                            request->head.host, listener->host->instance);
        return;
    }

    request->api.principal =
        memcpy(request->principal, session->principal, strlen(session->principal) + 1);
    request->account = pool_ref(session->account);
    pool_force(request->account, request->body.len);
    request->charged_bytes = request->body.len;
}

/* ---- the response ---------------------------------------------------------------------------- */

static void add(struct MHD_Response *response, const char *name, const char *value)
{
    if (value != NULL && MHD_get_response_header(response, name) == NULL) {
        (void)MHD_add_response_header(response, name, value);
    }
}

/* Let a configured page send the request and read the response (the Fetch standard, "CORS"). */
static void cors_add(const struct http_request *request, struct MHD_Response *response)
{
    const struct sti_http_request *api = &request->api;
    const char *origin = sti_http_header(api, "origin");
    struct buffer names = {0};

    if (request->sender != HTTPD_FROM_LISTED && request->sender != HTTPD_FROM_ANY_ORIGIN) {
        add(response, "Cross-Origin-Resource-Policy", "same-origin");
        return;
    }

    (void)MHD_add_response_header(response, "Vary", "Origin");
    add(response, "Access-Control-Allow-Origin",
        request->sender == HTTPD_FROM_LISTED ? origin : "*");
    if (request->sender == HTTPD_FROM_LISTED) {
        add(response, "Access-Control-Allow-Credentials", "true");
    }

    if (is_preflight(request)) {
        add(response, "Access-Control-Allow-Methods",
            sti_http_header(api, "access-control-request-method"));
        add(response, "Access-Control-Allow-Headers",
            sti_http_header(api, "access-control-request-headers"));
        add(response, "Access-Control-Allow-Private-Network", "true");
        add(response, "Access-Control-Max-Age", "600");
        return;
    }

    for (size_t pos = 0; pos < request->headers.len;) {
        const char *name = (const char *)request->headers.data + pos;
        buffer_put(&names, name, strlen(name));
        buffer_put8(&names, ',');
        pos += strlen(name) + 1;
        pos += strlen((const char *)request->headers.data + pos) + 1;
    }
    buffer_put(&names, "Retry-After", sizeof "Retry-After");
    add(response, "Access-Control-Expose-Headers", names.failed ? NULL : (const char *)names.data);
    free(names.data);
}

static void headers_add(const struct http_request *request, int status,
                        struct MHD_Response *response)
{
    const struct sti_host *host = request->job.listener->host;
    char seconds[16], cluster_id[STI_CLUSTER_ID_LEN + 1];

    /* By this a client recognizes the port that a node has named, before it sends a password. */
    host->cluster_id(host->ctx, cluster_id);
    add(response, "StreamIt-Cluster", cluster_id[0] == '\0' ? NULL : cluster_id);

    for (size_t pos = 0; pos < request->headers.len;) {
        const char *name = (const char *)request->headers.data + pos;
        const char *value = name + strlen(name) + 1;
        (void)MHD_add_response_header(response, name, value);
        pos += strlen(name) + strlen(value) + 2;
    }

    if (status == MHD_HTTP_UNAUTHORIZED) {
        add(response, MHD_HTTP_HEADER_WWW_AUTHENTICATE, HTTPD_CHALLENGE);
    } else if (status == MHD_HTTP_TOO_MANY_REQUESTS || status == MHD_HTTP_SERVICE_UNAVAILABLE) {
        (void)snprintf(seconds, sizeof seconds, "%u",
                       (unsigned)MAX(howmany((uint64_t)request->retry_after_ms, 1000), 1));
        add(response, MHD_HTTP_HEADER_RETRY_AFTER, seconds);
    }

    /* A record that a browser shows as HTML must not run as a page of this origin. */
    if (request->sender != HTTPD_FROM_PROGRAM) {
        add(response, "Content-Security-Policy",
            "sandbox; default-src 'none'; frame-ancestors 'none'");
        cors_add(request, response);
    }
}

/* A large body leaves in blocks, so that a client on a narrow link is seen to make progress. */
static ssize_t on_block(void *arg, uint64_t pos, char *block, size_t size)
{
    const struct http_request *request = arg;
    size_t len = MIN(size, request->response.len - pos);

    expect(request, HTTPD_PROGRESS);
    memcpy(block, request->response.data + pos, len);
    return (ssize_t)len;
}

static void count_response(const struct http_request *request, int status, size_t len)
{
    const struct http_listener *listener = listener_of(request);

    sti_metric_add(listener->responses[status / 100 - 2], 1);
    sti_metric_add(listener->sent_bytes, len);
}

/* @return NULL if the connection must be closed instead. @locks listener->mu held */
static struct MHD_Response *response_make(struct http_request *request, unsigned *sent_status)
{
    const struct buffer *body = &request->response;
    bool is_stream = request->stream.is_begun;
    int status = is_stream ? MHD_HTTP_OK : request->status;
    struct MHD_Response *response;

    /* Without a status, the client has gone. A daemon that is stopping may ask twice. */
    if (status == 0 || request->is_queued || (!is_stream && body->failed) ||
        request->headers.failed) {
        return NULL;
    }

    if (is_stream) {
        response = http_stream_response(request);
    } else if (body->len > BLOCK_BYTES) {
        response =
            MHD_create_response_from_callback(body->len, BLOCK_BYTES, on_block, request, NULL);
    } else {
        response = MHD_create_response_from_buffer(body->len, body->data, MHD_RESPMEM_PERSISTENT);
    }
    if (response != NULL) {
        headers_add(request, status, response);
    }

    request->is_queued = true;
    count_response(request, status, is_stream ? 0 : body->len);
    *sent_status = request->is_refused_by_event ? MHD_HTTP_OK : (unsigned)status;
    return response;
}

/* Tell a client that its request is incomplete. libmicrohttpd is about to close the connection
 * without a response, and has sent none, so this writes to the socket. */
static void respond_to_half(const struct http_request *request)
{
    const struct httpd_connection *client = request->client;
    int status = client->is_late ? MHD_HTTP_REQUEST_TIMEOUT : MHD_HTTP_BAD_REQUEST;
    struct buffer body = {0};
    char text[512];

    httpd_put_error(&body, status,
                    client->is_late ? "the request did not arrive within stall_timeout_ms"
                                    : "the connection has ended in the middle of the request");
    if (!body.failed) {
        int len =
            snprintf(text, sizeof text,
                     "HTTP/1.1 %d %s\r\nConnection: close\r\nContent-Type: application/json\r\n"
                     "Content-Length: %zu\r\n\r\n%.*s",
                     status, MHD_get_reason_phrase_for((unsigned)status), body.len, (int)body.len,
                     (const char *)body.data);
        httpd_send_last(request->connection, text, (size_t)len);
        count_response(request, status, body.len);
    }
    free(body.data);
}

/* ---- the body -------------------------------------------------------------------------------- */

/* Keep a piece of the body, or discard it after a refusal. */
static void body_add(struct http_request *request, const char *data, size_t len)
{
    const struct http_listener *listener = listener_of(request);
    struct buffer *body = &request->body;
    struct sti_err err;

    sti_metric_add(listener->received_bytes, len);
    if (request->status != 0) {
        return;
    }

    enum pool_verdict verdict = POOL_OK;
    if (body->len + len > HTTP_SMALL_BYTES) {
        verdict = pool_check(request->account, len, body->len);
    }

    if (body->len + len > (uint64_t)listener->conf->max_message_bytes) {
        refuse_too_large(request);
    } else if (verdict != POOL_OK) {
        (void)pool_refusal(request->account, verdict, STI_E_THROTTLED, &err);
        http_request_refuse_for(request, &err);
    } else if (buffer_extend(body, len + 1) == NULL) {
        http_request_refuse(request, MHD_HTTP_SERVICE_UNAVAILABLE, "out of memory for the body");
    }

    /* Other requests can use the memory while the rest of this body is discarded. */
    if (request->status != 0) {
        if (request->account != NULL) {
            pool_give(request->account, body->len);
            request->charged_bytes -= body->len;
        }
        free(body->data);
        *body = (struct buffer){0};
        return;
    }

    /* The extra byte holds the zero after the body. */
    body->data[--body->len] = '\0';
    memcpy(body->data + body->len - len, data, len);
    if (request->account != NULL) {
        pool_force(request->account, len);
        request->charged_bytes += len;
    }

    bool has_progressed = body->len / PROGRESS_BYTES != (body->len - len) / PROGRESS_BYTES;
    if (has_progressed) {
        expect(request, HTTPD_INPUT);
    }
}

/* ---- the callbacks of the server ------------------------------------------------------------- */

static void *on_begin(void *arg, const char *target, struct MHD_Connection *connection)
{
    struct httpd_connection *client = httpd_connection_of(connection);
    if (client == NULL) {
        return NULL;
    }

    struct http_request *request = http_request_new(arg, target);
    request->connection = connection;
    request->client = client;
    memcpy(request->peer, client->peer, sizeof request->peer);
    expect(request, HTTPD_INPUT);
    return request;
}

/* Handle the headers, at their arrival and again after a wait for the login.
 * @return true if a refusal must be sent at once. @locks listener->mu held */
static bool head_handle(struct http_request *request)
{
    if (listener_of(request)->is_stopping) {
        http_request_refuse(request, MHD_HTTP_SERVICE_UNAVAILABLE, HTTP_STOPPING);
    }

    if (request->phase == HTTP_LOGIN) {
        expect(request, HTTPD_INPUT);
    } else if (request->status == 0) {
        login_begin(request);
    }

    bool is_small = request->head.body_len <= HTTP_SMALL_BYTES &&
                    sti_http_header(&request->api, "expect") == NULL;
    if (login_is_pending(request) && !is_small) {
        request->phase = HTTP_LOGIN;
        login_wait(request);
        return false;
    }
    if (request->status == 0 && !login_is_pending(request)) {
        login_end(request);
    }

    /* Discarding a small body keeps the connection, for example for a retry with credentials. */
    request->phase = HTTP_BODY;
    if (request->status == 0 || is_small) {
        return false;
    }

    request->is_answered_early = true;
    http_request_close(request);
    return true;
}

static bool has_response(const struct http_request *request)
{
    return request->phase == HTTP_DONE || request->stream.is_begun;
}

/* Handle a request that has arrived completely.
 * @return true if it has its response. @locks listener->mu held */
static bool whole_handle(struct http_request *request)
{
    struct http_listener *listener = listener_of(request);

    if (listener->is_stopping) {
        http_request_refuse(request, MHD_HTTP_SERVICE_UNAVAILABLE, HTTP_STOPPING);
    } else if (login_is_pending(request)) {
        if (request->has_yielded) {
            login_wait(request);
        }
        request->has_yielded = true;
        return false;
    } else if (request->status == 0 && request->account == NULL) {
        login_end(request);
    } else if (request->status == 0 && request->session->end.code != STI_OK) {
        refuse_login(request);
    }

    if (request->status != 0) {
        http_request_close(request);
        return true;
    }

    if (request->body.len > 0) {
        request->api.body = (const char *)request->body.data;
        request->api.body_len = request->body.len;
    }

    http_jobs_collect(listener);
    http_request_dispatch(request);
    http_jobs_collect(NULL);

    bool is_done = has_response(request);
    if (is_done || request->unpublished == 0) {
        http_jobs_hand_on(listener);
    }
    if (!is_done) {
        list_push_back(&listener->waiting, &request->in_waiting);
    }
    return is_done;
}

/* Handle a request that waits for its handler, when libmicrohttpd comes back to it.
 * @return true if it has its response. @locks listener->mu held */
static bool return_handle(struct http_request *request)
{
    struct http_listener *listener = listener_of(request);

    /* An append that ends at once wakes its client again, and the second round takes that job. */
    if (request->unpublished > 0) {
        http_jobs_collect(listener);
        http_jobs_run(listener);
        http_jobs_run(listener);
        http_jobs_collect(NULL);
        http_jobs_hand_on(listener);
    }

    if (!has_response(request)) {
        suspend(request);
    }
    return has_response(request);
}

static enum MHD_Result on_request(void *arg, struct MHD_Connection *connection, const char *url,
                                  const char *method, const char *version, const char *data,
                                  size_t *len, void **context)
{
    struct http_listener *listener = arg;
    struct http_request *request = *context;
    (void)url;

    if (*len > 0) {
        body_add(request, data, *len);
        *len = 0;
        return MHD_YES;
    }

    if (request->header_memory == NULL) {
        request->is_head = strcmp(method, MHD_HTTP_METHOD_HEAD) == 0;
        request->takes_chunks = strcmp(version, MHD_HTTP_VERSION_1_0) != 0;
        httpd_head_read(connection, method, &request->head);
        headers_copy(request, method);
        headers_check(request);
    }

    bool must_respond = true;
    http_lock(listener);
    if (request->phase <= HTTP_LOGIN) {
        must_respond = head_handle(request);
    } else if (request->phase == HTTP_BODY) {
        must_respond = whole_handle(request);
    } else if (request->phase == HTTP_HANDLER) {
        must_respond = return_handle(request);
    }
    unsigned status = 0;
    struct MHD_Response *response = must_respond ? response_make(request, &status) : NULL;
    pthread_mutex_unlock(&listener->mu);

    /* This takes the response's lock, under which libmicrohttpd asks for the body of a stream. */
    return must_respond ? httpd_send(&listener->http, connection, status, response) : MHD_YES;
}

static void on_completed(void *arg, struct MHD_Connection *connection, void **context,
                         enum MHD_RequestTerminationCode how)
{
    struct http_listener *listener = arg;
    struct http_request *request = *context;
    (void)connection;

    if (request == NULL) {
        return;
    }
    *context = NULL;

    http_lock(listener);
    bool has_ended = how == MHD_REQUEST_TERMINATED_READ_ERROR ||
                     how == MHD_REQUEST_TERMINATED_CLIENT_ABORT || request->client->is_late;
    if (has_ended && request->phase <= HTTP_BODY) {
        respond_to_half(request);
    }
    if (request->is_answered_early) {
        http_linger(listener, request->client->fd);
    }

    if (request->unpublished > 0) {
        http_jobs_hand_on(listener);
    }

    http_request_close(request);
    if (request->account != NULL) {
        pool_give(request->account, request->charged_bytes + request->handler_bytes);
        pool_close(request->account);
    }
    if (request->session != NULL) {
        http_session_unref(request->session);
    }
    pthread_mutex_unlock(&listener->mu);

    free(request->headers.data);
    free(request->response.data);
    free(request->stream.chunk.data);
    http_request_unref(request);
}

const struct httpd_callbacks http_callbacks = {
    .begin = on_begin, .request = on_request, .completed = on_completed};
