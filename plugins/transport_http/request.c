/* request.c -- a request as its handler sees it: the functions of struct sti_http_request, and the
 * callbacks from `request` to `closed`.
 */
#include <stdarg.h>

#include "lib/base/xalloc.h"
#include "listener.h"
#include "streamit/minmax.h"

enum {
    HEADER_BYTES_MAX = 4096,     /* they share the memory of the connection with the request's */
    UNREAD_BYTES_MAX = 64 << 10, /* of a stream, before its handler must wait */
    DRAIN_TIMER_MS = 10          /* the longest timer of a listener that is stopping */
};

#define EVENT_STREAM "text/event-stream"

/* The request whose callback runs on this thread, or NULL. */
static _Thread_local const struct http_request *current;

/* Run a callback of the handler, if it has one. */
#define CALL(request, slot, ...)                                                                   \
    do {                                                                                           \
        struct http_listener *listener_ = (request)->job.listener;                                 \
        if (STI_IFACE_HAS(listener_->handler, slot)) {                                             \
            STI_ASSERT(current == NULL);                                                           \
            current = (request);                                                                   \
            net_watchdog_enter(&listener_->watchdog, 0);                                           \
            listener_->handler->slot(__VA_ARGS__);                                                 \
            net_watchdog_leave(&listener_->watchdog, 0);                                           \
            current = NULL;                                                                        \
        }                                                                                          \
    } while (0)

static struct http_request *request_of(const struct sti_http_request *api)
{
    return STI_CONTAINER_OF((void *)(uintptr_t)api, struct http_request, api);
}

/* True if callbacks other than `closed` may run. */
static bool is_open(const struct http_request *request)
{
    return request->phase == HTTP_HANDLER && request->status == 0;
}

/* ---- the response; any thread ---------------------------------------------------------------- */

/* Take request->mu if the response can still change. */
static bool response_lock(struct http_request *request)
{
    pthread_mutex_lock(&request->mu);
    if (request->is_closed || request->status != 0) {
        pthread_mutex_unlock(&request->mu);
        return false;
    }
    return true;
}

/* Have the request settled. After its own callback, that happens anyway. @locks request->mu held */
static void settle_later(struct http_request *request)
{
    if (current != request && !request->is_closed && request->is_dispatched) {
        http_job_post(&request->job);
    }
}

static void header_put(struct http_request *request, const char *name, const char *value)
{
    buffer_put(&request->headers, name, strlen(name) + 1);
    buffer_put(&request->headers, value, strlen(value) + 1);
}

static void body_put(struct http_request *request, const void *data, size_t len)
{
    buffer_put(&request->response, data, len);
    pool_force(request->account, len);
    request->charged_bytes += len;
}

/* It has no id, so the browser keeps its last one. @locks request->mu held */
static void failure_event_put(struct http_request *request, int error_code, const char *message)
{
    static const char start[] = "retry: 1000\nevent: failure\ndata: ";

    buffer_put(&request->response, start, strlen(start));
    httpd_put_error(&request->response, error_code, message);
    buffer_put8(&request->response, '\n');
    header_put(request, MHD_HTTP_HEADER_CONTENT_TYPE, EVENT_STREAM);
}

/* Replace the body by an error. A stream can only break off. @locks request->mu held */
static void error_put(struct http_request *request, int status, int error_code, const char *message)
{
    if (request->stream.is_begun) {
        request->status = status;
        settle_later(request);
        return;
    }

    free(request->response.data);
    request->response = (struct buffer){0};
    if (request->is_refused_by_event) {
        failure_event_put(request, error_code, message);
    } else {
        httpd_put_error(&request->response, error_code, message);
        header_put(request, MHD_HTTP_HEADER_CONTENT_TYPE, "application/json");
    }

    if (request->account != NULL) {
        pool_force(request->account, request->response.len);
        pool_give(request->account, request->charged_bytes - request->body.len);
        request->charged_bytes = request->body.len + request->response.len;
    }

    request->status = status;
    settle_later(request);
}

/* Respond 500, because the handler has broken a rule. */
static void rule_broken(struct http_request *request, const char *rule)
{
    if (response_lock(request)) {
        request->broken = rule;
        error_put(request, 500, 500, "the handler of this port has failed: see the node's log");
        pthread_mutex_unlock(&request->mu);
    }
}

/* As response_lock, for a call that changes the head of the response. */
static bool head_lock(struct http_request *request)
{
    if (!response_lock(request)) {
        return false;
    }
    if (!request->stream.is_begun) {
        return true;
    }

    pthread_mutex_unlock(&request->mu);
    rule_broken(request, "`respond`, `add_header` or `begin_stream` was called for a stream");
    return false;
}

static void api_fail(const struct sti_http_request *api, int status, int error_code,
                     const char *message)
{
    struct http_request *request = request_of(api);

    if (status < 400 || status > 599 || message == NULL) {
        rule_broken(request, "`fail` needs a status from 400 to 599, and a message");
    } else if (response_lock(request)) {
        error_put(request, status, error_code != 0 ? error_code : status, message);
        pthread_mutex_unlock(&request->mu);
    }
}

/* True for a request as the EventSource of a browser sends it. */
static bool is_from_event_source(const struct sti_http_request *api)
{
    const char *accept = sti_http_header(api, "accept");
    return accept != NULL && strcmp(accept, EVENT_STREAM) == 0 && strcmp(api->method, "GET") == 0;
}

void http_request_refuse(struct http_request *request, int status, const char *format, ...)
{
    char message[512];
    va_list args;

    va_start(args, format);
    (void)vsnprintf(message, sizeof message, format, args);
    va_end(args);
    if (!response_lock(request)) {
        return;
    }

    /* An EventSource reconnects after a stream has ended, but gives up after any other status. */
    bool may_pass = status == MHD_HTTP_TOO_MANY_REQUESTS || status == MHD_HTTP_SERVICE_UNAVAILABLE;
    request->is_refused_by_event = may_pass && is_from_event_source(&request->api);
    error_put(request, status, status, message);
    pthread_mutex_unlock(&request->mu);
}

void http_request_refuse_for(struct http_request *request, const struct sti_err *err)
{
    /* Neither a login nor a read has an outcome that could be unknown. */
    int status = sti_http_status_of(&(struct sti_err){.code = err->code});
    http_request_refuse(request, status, "%s", err->msg);
}

static void api_respond(const struct sti_http_request *api, int status, const char *content_type,
                        const void *body, size_t len)
{
    struct http_request *request = request_of(api);
    struct sti_err err;

    if (status < 200 || status > 599 || (body == NULL && len > 0)) {
        rule_broken(request,
                    "`respond` needs a status from 200 to 599, and a body unless len is 0");
        return;
    }
    if (content_type != NULL && !httpd_may_add_header("Content-Type", content_type)) {
        rule_broken(request, "the content type of `respond` has a line break");
        return;
    }
    if (!head_lock(request)) {
        return;
    }

    /* Only a read can be refused now. The result of a change must reach its client. */
    enum pool_verdict verdict = POOL_OK;
    if (request->response.len + len > HTTP_SMALL_BYTES && strcmp(api->method, "GET") == 0) {
        verdict = pool_check(request->account, len, request->charged_bytes);
    }

    if (verdict != POOL_OK) {
        (void)pool_refusal(request->account, verdict, STI_E_THROTTLED, &err);
        error_put(request, 429, 429, err.msg);
    } else {
        body_put(request, body, len);
        if (content_type != NULL) {
            header_put(request, MHD_HTTP_HEADER_CONTENT_TYPE, content_type);
        }
        request->status = status;
        settle_later(request);
    }
    pthread_mutex_unlock(&request->mu);
}

static void api_add_header(const struct sti_http_request *api, const char *name, const char *value)
{
    struct http_request *request = request_of(api);

    if (name == NULL || value == NULL || !httpd_may_add_header(name, value)) {
        rule_broken(request, "`add_header` has got a line break, or a name that is not allowed");
        return;
    }
    if (!head_lock(request)) {
        return;
    }

    bool fits = request->headers.len + strlen(name) + strlen(value) < HEADER_BYTES_MAX;
    if (fits) {
        header_put(request, name, value);
    }
    pthread_mutex_unlock(&request->mu);

    if (!fits) {
        rule_broken(request, "the headers of a response may have at most 4 KiB");
    }
}

static bool api_write(const struct sti_http_request *api, const void *data, size_t len)
{
    struct http_request *request = request_of(api);

    if (!response_lock(request)) {
        return false;
    }

    body_put(request, data, len);
    uint64_t unread = request->charged_bytes - request->body.len;
    enum pool_verdict verdict =
        pool_is_crowded(request->account) ? POOL_OVER_CLIENT : pool_fits(request->account, 0);
    bool has_room = unread <= HTTP_SMALL_BYTES || verdict == POOL_OK;
    if (!has_room) {
        (void)pool_report(request->account, verdict);
    }

    /* A stream can go on as soon as its socket has taken these bytes. */
    if (request->stream.is_begun) {
        has_room = verdict == POOL_OK && unread < UNREAD_BYTES_MAX;
        settle_later(request);
    }
    if (!has_room) {
        request->stream.is_held_back = true;
    }
    pthread_mutex_unlock(&request->mu);
    return has_room;
}

/* ---- waiting --------------------------------------------------------------------------------- */

/* True if the handler may make a call that needs listener->mu, and if that call has an effect. */
static bool may_call(struct http_request *request)
{
    if (current != request) {
        rule_broken(request, "a function of a request was called outside of its callbacks");
        return false;
    }
    return is_open(request);
}

static void api_hold(const struct sti_http_request *api)
{
    struct http_request *request = request_of(api);

    pthread_mutex_lock(&request->mu);
    request->holds++;
    request->refs++;
    pthread_mutex_unlock(&request->mu);
}

static void api_release(const struct sti_http_request *api)
{
    struct http_request *request = request_of(api);

    pthread_mutex_lock(&request->mu);
    bool is_held = request->holds > 0;
    if (is_held) {
        request->holds--;
        settle_later(request);
    }
    pthread_mutex_unlock(&request->mu);

    if (is_held) {
        http_request_unref(request);
    } else {
        rule_broken(request, "`release` was called without `hold`");
    }
}

static void api_set_timer(const struct sti_http_request *api, uint32_t delay_ms)
{
    struct http_request *request = request_of(api);
    struct http_listener *listener = request->job.listener;

    if (may_call(request)) {
        http_alarm_set(listener, HTTP_ALARM_TIMER, &request->timer,
                       listener->is_draining ? MIN(delay_ms, DRAIN_TIMER_MS) : delay_ms);
    }
}

static void api_wake(const struct sti_http_request *api)
{
    struct http_request *request = request_of(api);

    if (response_lock(request)) {
        request->is_woken = true;
        http_job_post(&request->job);
        pthread_mutex_unlock(&request->mu);
    }
}

static void on_timer(struct http_alarm *alarm)
{
    struct http_request *request = STI_CONTAINER_OF(alarm, struct http_request, timer);

    if (is_open(request)) {
        CALL(request, expired, &request->api);
    }
    http_request_settle(request);
}

static int api_charge(const struct sti_http_request *api, size_t len, struct sti_err *err)
{
    struct http_request *request = request_of(api);
    size_t old = request->handler_bytes;

    if (!may_call(request)) {
        return STI_OK;
    }
    if (len > old && len > HTTP_SMALL_BYTES) {
        enum pool_verdict verdict =
            pool_check(request->account, len - old, request->body.len + old);
        if (verdict != POOL_OK) {
            return pool_refusal(request->account, verdict, STI_E_THROTTLED, err);
        }
    }

    pool_give(request->account, old);
    pool_force(request->account, len);
    request->handler_bytes = len;
    return STI_OK;
}

/* ---- streams --------------------------------------------------------------------------------- */

static void api_begin_stream(const struct sti_http_request *api, const char *content_type)
{
    struct http_request *request = request_of(api);

    if (content_type != NULL && !httpd_may_add_header("Content-Type", content_type)) {
        rule_broken(request, "the content type of `begin_stream` has a line break");
        return;
    }
    if (!may_call(request) || !head_lock(request)) {
        return;
    }

    if (content_type != NULL) {
        header_put(request, MHD_HTTP_HEADER_CONTENT_TYPE, content_type);
    }
    request->stream.is_begun = true;
    if (request->is_head) {
        request->status = MHD_HTTP_OK;
    }
    pthread_mutex_unlock(&request->mu);
}

static void api_end_stream(const struct sti_http_request *api)
{
    struct http_request *request = request_of(api);

    if (!response_lock(request)) {
        return;
    }

    bool is_stream = request->stream.is_begun;
    if (is_stream) {
        request->status = MHD_HTTP_OK;
        settle_later(request);
    }
    pthread_mutex_unlock(&request->mu);

    if (!is_stream) {
        rule_broken(request, "`end_stream` was called without `begin_stream`");
    }
}

/* ---- acting as the client -------------------------------------------------------------------- */

static int api_open_client(const struct sti_http_request *api,
                           const struct sti_gateway_callbacks *callbacks, void *user,
                           struct sti_gateway_client **out, struct sti_err *err)
{
    struct http_request *request = request_of(api);

    if (!may_call(request)) {
        *out = NULL;
        return sti_err_set(err, STI_E_UNAVAILABLE, "the request has ended");
    }
    return http_session_open(request->session, callbacks, user, out, err);
}

static void api_publish(const struct sti_http_request *api,
                        const struct sti_gateway_message *message, uint64_t tag)
{
    struct http_request *request = request_of(api);

    if (message->struct_size < sizeof *message || message->topic == NULL) {
        rule_broken(request, "a message needs struct_size and a topic");
    } else if (may_call(request)) {
        request->refs++;
        request->unpublished++;
        http_publish(request, message, tag);
    }
}

void http_request_published(struct http_request *request, uint64_t tag, int32_t partition,
                            int64_t offset, const struct sti_err *err)
{
    const struct http_listener *listener = request->job.listener;

    /* Without this, nobody would learn of the failure. */
    bool is_told = is_open(request) && listener->handler->published != NULL;
    if (err->code != STI_OK && !is_told) {
        sti_log(listener->host, STI_LOG_WARN, "http_record_failed",
                "a record has failed, and its client was not told",
                STI_F_STR("peer", request->peer), STI_F_STR("error", err->msg));
    }

    request->unpublished--;
    if (is_told) {
        CALL(request, published, &request->api, tag, err->code, partition, offset, err);
    }
    http_request_settle(request);
    http_request_unref(request);
}

/* ---- the subscription ------------------------------------------------------------------------ */

static struct http_request *reader_of(void *user)
{
    return STI_CONTAINER_OF(user, struct http_request, job);
}

static bool is_reading(const struct http_request *request)
{
    return is_open(request) && request->read_error.code == STI_OK;
}

/* Note the first error. http_request_settle reports it. */
static void on_read_failed(void *user, int status, const struct sti_err *err)
{
    struct http_request *request = reader_of(user);

    if (request->read_error.code == STI_OK) {
        (void)sti_err_set(&request->read_error, status, "%s", err->msg);
        request->read_error.traits &= ~STI_TRAIT_INDEFINITE;
    }
    if (status == STI_E_THROTTLED && request->reader != NULL) {
        request->retry_after_ms = request->job.listener->gateway->retry_after_ms(request->reader);
    }
}

static void on_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    (void)tag;
    on_read_failed(user, status, err);
}

static void on_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct http_request *request = reader_of(user);
    (void)tag;

    if (is_reading(request)) {
        CALL(request, record, &request->api, topic, partition, record);
    }
    if (!is_reading(request) || (request->stream.is_begun && request->stream.is_held_back)) {
        request->job.listener->gateway->pause(request->reader);
    }
}

static void on_synced(void *user, uint64_t tag, uint64_t sync_tag, int status,
                      const struct sti_err *err)
{
    struct http_request *request = reader_of(user);
    (void)tag, (void)sync_tag;

    if (status != STI_OK) {
        on_read_failed(user, status, err);
    } else if (is_reading(request)) {
        CALL(request, synced, &request->api);
    }
}

static void api_subscribe(const struct sti_http_request *api,
                          const struct sti_gateway_subscription *subscription)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = http_job_post,
                                                           .ended = on_read_failed,
                                                           .record = on_record,
                                                           .unsubscribed = on_unsubscribed,
                                                           .synced = on_synced};
    struct http_request *request = request_of(api);
    struct sti_err err;

    if (!may_call(request)) {
        return;
    }
    if (request->has_subscribed) {
        rule_broken(request, "a request may have only one subscription");
        return;
    }

    /* The client is this request's own, so a large read or a quota delays no other request. */
    request->has_subscribed = true;
    int rc = http_session_open(request->session, &callbacks, &request->job, &request->reader, &err);
    if (rc == STI_OK) {
        rc = request->job.listener->gateway->subscribe(request->reader, subscription, 0, &err);
    }
    if (rc != STI_OK) {
        on_read_failed(&request->job, rc, &err);
    }
}

static void api_sync(const struct sti_http_request *api)
{
    struct http_request *request = request_of(api);
    struct sti_err err;

    if (!may_call(request) || request->read_error.code != STI_OK) {
        return;
    }
    if (request->reader == NULL) {
        rule_broken(request, "`sync` needs a subscription");
        return;
    }

    int rc = request->job.listener->gateway->sync(request->reader, 0, 0, &err);
    if (rc != STI_OK) {
        on_read_failed(&request->job, rc, &err);
    }
}

static int64_t api_position(const struct sti_http_request *api, int32_t partition)
{
    struct http_request *request = request_of(api);

    if (!may_call(request) || request->reader == NULL) {
        return -1;
    }
    return request->job.listener->gateway->position(request->reader, 0, partition);
}

static void reader_close(struct http_request *request)
{
    request->job.listener->gateway->close(request->reader);
    request->reader = NULL;
}

static void read_error_report(struct http_request *request)
{
    const struct sti_err *err = &request->read_error;

    if (request->job.listener->handler->unsubscribed == NULL) {
        http_request_refuse_for(request, err);
    }
    CALL(request, unsubscribed, &request->api, err->code, err);
    request->read_error.code = STI_OK;
    reader_close(request);
}

/* ---- from `request` to `closed` -------------------------------------------------------------- */

void http_request_close(struct http_request *request)
{
    const struct http_listener *listener = request->job.listener;
    bool was_dispatched = request->phase == HTTP_HANDLER;

    if (request->phase >= HTTP_DONE) {
        return;
    }

    pthread_mutex_lock(&request->mu);
    request->is_closed = true;
    pthread_mutex_unlock(&request->mu);

    request->phase = HTTP_DONE;
    reader_close(request);
    list_remove(&request->timer.node);
    http_job_cancel(&request->job);
    if (was_dispatched) {
        CALL(request, closed, &request->api);
    }

    if (request->broken != NULL) {
        sti_log(listener->host, STI_LOG_ERROR, "http_handler_failed",
                "an HTTP handler has broken a rule of streamit.http, so its request fails",
                STI_F_STR("handler", listener->conf->handler), STI_F_STR("rule", request->broken),
                STI_F_STR("method", request->api.method), STI_F_STR("path", request->api.path));
    }

    if (request->stream.has_socket) {
        http_stream_send(request);
    } else {
        http_exchange_resume(request);
    }
}

void http_request_settle(struct http_request *request)
{
    if (request->phase != HTTP_HANDLER) {
        return;
    }
    if (is_open(request) && request->read_error.code != STI_OK) {
        read_error_report(request);
    }

    bool waits = request->stream.is_begun || request->unpublished > 0 || request->reader != NULL ||
                 list_is_linked(&request->timer.node);
    if (!waits && request->status == 0) {
        pthread_mutex_lock(&request->mu);
        bool is_held = request->holds > 0;
        pthread_mutex_unlock(&request->mu);

        if (!is_held) {
            rule_broken(request, "the request has no response, and waits for nothing");
        }
    }

    if (request->status != 0) {
        http_request_close(request);
    } else if (request->stream.has_socket) {
        http_stream_send(request);
    } else if (request->stream.is_begun) {
        http_exchange_resume(request); /* to send the head */
    }
}

static void run(struct http_job *job)
{
    struct http_request *request = STI_CONTAINER_OF(job, struct http_request, job);

    if (is_open(request) && http_stream_take_room(request)) {
        if (request->reader != NULL) {
            job->listener->gateway->resume(request->reader);
        }
        CALL(request, writable, &request->api);
    }
    if (is_open(request) && atomic_exchange(&request->is_woken, false)) {
        CALL(request, woken, &request->api);
    }
    if (request->reader != NULL) {
        job->listener->gateway->poll(request->reader);
    }
    http_request_settle(request);
}

void http_request_dispatch(struct http_request *request)
{
    request->phase = HTTP_HANDLER;
    request->is_dispatched = true;
    CALL(request, request, &request->api);
    http_request_settle(request);
}

struct http_request *http_request_new(struct http_listener *listener, const char *target)
{
    struct http_request *request = xcalloc(1, sizeof *request + listener->handler->state_size);

    request->api = (struct sti_http_request){.struct_size = sizeof request->api,
                                             .self = listener->handler_self,
                                             .state = request->state,
                                             .peer = request->peer,
                                             .body = "",
                                             .charge = api_charge,
                                             .respond = api_respond,
                                             .fail = api_fail,
                                             .add_header = api_add_header,
                                             .write = api_write,
                                             .hold = api_hold,
                                             .release = api_release,
                                             .set_timer = api_set_timer,
                                             .publish = api_publish,
                                             .subscribe = api_subscribe,
                                             .sync = api_sync,
                                             .position = api_position,
                                             .wake = api_wake,
                                             .open_client = api_open_client,
                                             .begin_stream = api_begin_stream,
                                             .end_stream = api_end_stream};
    request->api.body_len_max = (size_t)listener->conf->max_message_bytes;
    request->target_error = httpd_parse_target(target, &request->api, &request->target_memory);

    request->refs = 1;
    request->job = (struct http_job){.listener = listener, .run = run};
    request->timer.ring = on_timer;
    pthread_mutex_init(&request->mu, NULL);
    return request;
}

void http_request_unref(struct http_request *request)
{
    if (atomic_fetch_sub(&request->refs, 1) != 1) {
        return;
    }

    pthread_mutex_destroy(&request->mu);
    free(request->target_memory);
    free(request->header_memory);
    free(request->body.data);
    free(request);
}
