/* memory_request.c -- the functions of struct sti_http_request, and the order of the callbacks. */
#include "memory_request.h"

#include <pthread.h>
#include <stdatomic.h>

#include "../transport/transport_suite.h"
#include "lib/base/timespec.h"
#include "lib/base/xalloc.h"
#include "lib/httpd/parse.h"

enum { STEPS_MAX = 100000, TIMERS_MAX = 100, RECORD_KINDS = 3, LONG_VALUE_BYTES = 5000 };
enum { STREAM_STEPS = 20 }; /* then the listener ends a stream, which may be endless */

struct run {
    struct sti_http_request api; /* first */
    const struct sti_http *handler;
    struct memory_fate fate;
    struct sti_http_field headers[2];
    void *target_memory;

    /* Only the callbacks change these. */
    struct buffer tags; /* of the records; those from `results` on have no result */
    size_t results;
    bool has_subscribed, is_subscribed, has_timer;
    uint32_t syncs, records, timers;
    size_t charged;

    pthread_mutex_t mu;
    pthread_cond_t changed;
    uint32_t holds; /* @locks mu, as the following fields */
    int status;     /* of a stream: 0 until its end */
    bool is_closed, is_stream, is_woken, is_held_back;

    max_align_t state[];
};

static _Atomic uint64_t alive;
static _Thread_local const struct run *current; /* the one whose callback runs on this thread */

static struct run *run_of(const struct sti_http_request *api)
{
    return (struct run *)(void *)(uintptr_t)api;
}

static void run_free(struct run *run)
{
    pthread_cond_destroy(&run->changed);
    pthread_mutex_destroy(&run->mu);
    free((void *)(uintptr_t)run->api.method);
    free((void *)(uintptr_t)run->api.body);
    free((void *)(uintptr_t)run->headers[1].value);
    free(run->target_memory);
    free(run->tags.data);
    free(run);
    alive--;
}

uint64_t memory_clients_open(void)
{
    return (uint64_t)transport_broker.open_clients;
}

uint64_t memory_requests_held(void)
{
    return alive;
}

/* ---- the functions of a request -------------------------------------------------------------- */

/* Check the thread of a call. @return the run, with its lock held */
static struct run *enter(const struct sti_http_request *api, const char *call, bool any_thread)
{
    struct run *run = run_of(api);

    pthread_mutex_lock(&run->mu);
    CONFORM_EXPECT(current == run || any_thread,
                   "`%s` was called outside of the request's callbacks", call);
    CONFORM_EXPECT(current == run || run->holds > 0 || (run->is_stream && !run->is_closed),
                   "`%s` was called outside of a callback, and without `hold`", call);
    return run;
}

static void leave(struct run *run)
{
    pthread_cond_signal(&run->changed);
    pthread_mutex_unlock(&run->mu);
}

static size_t unpublished(const struct run *run)
{
    return run->tags.len / sizeof(uint64_t) - run->results;
}

/* Read bytes as the listener would, so that a wrong length shows. */
static void touch(const void *data, size_t len)
{
    CONFORM_EXPECT(data != NULL || len == 0, "a pointer is NULL, but its length is %zu", len);
    for (size_t i = 0; i < len; i++) {
        (void)((const volatile char *)data)[i];
    }
}

/* As `enter`, for a call that changes the head of the response. */
static struct run *enter_head(const struct sti_http_request *api, const char *call, bool any_thread)
{
    struct run *run = enter(api, call, any_thread);

    CONFORM_EXPECT(!run->is_stream || run->status != 0, "`%s` was called after `begin_stream`",
                   call);
    return run;
}

static void on_respond(const struct sti_http_request *api, int status, const char *content_type,
                       const void *body, size_t len)
{
    struct run *run = enter_head(api, "respond", true);

    CONFORM_EXPECT(status >= 200 && status <= 599, "the status %d is not from 200 to 599", status);
    CONFORM_EXPECT(content_type == NULL || httpd_may_add_header("Content-Type", content_type),
                   "the content type has a line break");
    touch(body, len);

    if (run->status == 0 && !run->is_closed) {
        bool claims_success = status < 300 && status != 202;
        CONFORM_EXPECT(!claims_success || current != run || unpublished(run) == 0,
                       "the status is %d before `published`: wait for it, or respond 202", status);
        run->status = status;
    }
    leave(run);
}

static void on_fail(const struct sti_http_request *api, int status, int error_code,
                    const char *message)
{
    (void)error_code;

    CONFORM_EXPECT(status >= 400 && status <= 599 && message != NULL,
                   "`fail` needs a status from 400 to 599, and a message");
    touch(message, strlen(message));

    struct run *run = enter(api, "fail", true);
    if (run->status == 0 && !run->is_closed) {
        run->status = status;
    }
    leave(run);
}

static void on_add_header(const struct sti_http_request *api, const char *name, const char *value)
{
    CONFORM_EXPECT(name != NULL && value != NULL && httpd_may_add_header(name, value),
                   "a header has a line break, or a name that is not allowed");
    leave(enter_head(api, "add_header", true));
}

static bool on_write(const struct sti_http_request *api, const void *data, size_t len)
{
    touch(data, len);

    struct run *run = enter(api, "write", true);
    bool has_room = !run->fate.lacks_memory;
    run->is_held_back = !has_room;
    leave(run);
    return has_room;
}

static void on_begin_stream(const struct sti_http_request *api, const char *content_type)
{
    struct run *run = enter_head(api, "begin_stream", false);

    CONFORM_EXPECT(content_type == NULL || httpd_may_add_header("Content-Type", content_type),
                   "the content type has a line break");
    run->is_stream = true;
    leave(run);
}

static void on_end_stream(const struct sti_http_request *api)
{
    struct run *run = enter(api, "end_stream", true);

    if (run->status == 0 && !run->is_closed) {
        CONFORM_EXPECT(run->is_stream, "`end_stream` was called without `begin_stream`");
        run->status = 200;
    }
    leave(run);
}

static void on_wake(const struct sti_http_request *api)
{
    struct run *run = run_of(api);

    pthread_mutex_lock(&run->mu);
    run->is_woken = true;
    leave(run);
}

static int on_charge(const struct sti_http_request *api, size_t len, struct sti_err *err)
{
    struct run *run = run_of(api);

    leave(enter(api, "charge", false));
    if (run->fate.lacks_memory && len > run->charged) {
        return sti_err_set(err, STI_E_THROTTLED, "the suite has no memory for this client");
    }
    run->charged = len;
    return STI_OK;
}

static int on_open_client(const struct sti_http_request *api,
                          const struct sti_gateway_callbacks *callbacks, void *user,
                          struct sti_gateway_client **out, struct sti_err *err)
{
    const struct sti_gateway_login login = {
        .struct_size = sizeof login, .listener = CONFORM_SUBJECT, .peer = api->peer};

    leave(enter(api, "open_client", false));
    if (run_of(api)->fate.error == STI_E_UNAUTHENTICATED) {
        *out = NULL;
        return sti_err_set(err, STI_E_UNAUTHENTICATED, "the suite has revoked this login");
    }
    return transport_gateway.open(NULL, &login, callbacks, user, out, err);
}

static void on_hold(const struct sti_http_request *api)
{
    struct run *run = enter(api, "hold", false);

    run->holds++;
    leave(run);
}

static void on_release(const struct sti_http_request *api)
{
    struct run *run = enter(api, "release", true);

    CONFORM_EXPECT(run->holds > 0, "`release` was called without `hold`");
    bool is_last = --run->holds == 0 && run->is_closed;
    leave(run);
    if (is_last) {
        run_free(run);
    }
}

static void on_set_timer(const struct sti_http_request *api, uint32_t delay_ms)
{
    struct run *run = enter(api, "set_timer", false);
    (void)delay_ms;

    run->has_timer = true;
    leave(run);
}

static void on_publish(const struct sti_http_request *api,
                       const struct sti_gateway_message *message, uint64_t tag)
{
    struct run *run = enter(api, "publish", false);

    CONFORM_EXPECT(message->struct_size >= sizeof *message && message->topic != NULL,
                   "a message needs struct_size and a topic");
    touch(message->key, message->key != NULL ? message->key_len : 0);
    touch(message->value, message->value != NULL ? message->value_len : 0);
    buffer_put(&run->tags, &tag, sizeof tag);
    leave(run);
}

static void on_subscribe(const struct sti_http_request *api,
                         const struct sti_gateway_subscription *subscription)
{
    struct run *run = enter(api, "subscribe", false);

    CONFORM_EXPECT(subscription->struct_size >= sizeof *subscription && subscription->topic != NULL,
                   "a subscription needs struct_size and a topic");
    CONFORM_EXPECT(!run->has_subscribed, "a request may have only one subscription");
    run->has_subscribed = run->is_subscribed = true;
    leave(run);
}

static void on_sync(const struct sti_http_request *api)
{
    struct run *run = enter(api, "sync", false);

    CONFORM_EXPECT(run->is_subscribed, "`sync` needs a subscription");
    run->syncs++;
    leave(run);
}

static int64_t on_position(const struct sti_http_request *api, int32_t partition)
{
    (void)partition;

    leave(enter(api, "position", false));
    return run_of(api)->is_subscribed ? (int64_t)run_of(api)->records : -1;
}

/* ---- the callbacks --------------------------------------------------------------------------- */

#define CALL(run, slot, ...)                                                                       \
    do {                                                                                           \
        if (STI_IFACE_HAS((run)->handler, slot)) {                                                 \
            current = (run);                                                                       \
            (run)->handler->slot(__VA_ARGS__);                                                     \
            current = NULL;                                                                        \
        }                                                                                          \
    } while (0)

static void result_deliver(struct run *run)
{
    struct sti_err err = {0};
    uint64_t tag;

    if (run->fate.error != STI_OK) {
        (void)sti_err_set(&err, run->fate.error, "the suite fails \"this\" record");
    }

    memcpy(&tag, run->tags.data + run->results * sizeof tag, sizeof tag);
    int64_t offset = err.code == STI_OK ? (int64_t)run->results : -1;
    run->results++;
    CALL(run, published, &run->api, tag, err.code, 0, offset, &err);
}

/* The values are null, empty, and long with bytes that are not UTF-8. */
static void record_deliver(struct run *run)
{
    uint8_t *value = memset(xmalloc(LONG_VALUE_BYTES), 0xff, LONG_VALUE_BYTES);
    const struct sti_record record = {.offset = run->records,
                                      .value = run->records == 0 ? NULL : value,
                                      .value_len = run->records == 2 ? LONG_VALUE_BYTES : 0};

    run->records++;
    CALL(run, record, &run->api, "test", 0, &record);
    free(value);
}

static void subscription_fail(struct run *run, int status)
{
    struct sti_err err;

    (void)sti_err_set(&err, status, "the suite ends this subscription");
    err.traits &= ~STI_TRAIT_INDEFINITE;
    run->is_subscribed = false;
    CALL(run, unsubscribed, &run->api, status, &err);

    if (run->handler->unsubscribed == NULL) {
        pthread_mutex_lock(&run->mu);
        run->status = run->status != 0 ? run->status : sti_http_status_of(&err);
        pthread_mutex_unlock(&run->mu);
    }
}

/* Run `writable` or `woken`, if one is due. A wake-up is no reason for a request to wait. */
static bool news_deliver(struct run *run)
{
    pthread_mutex_lock(&run->mu);
    bool waits = run->is_stream || run->holds > 0 || run->has_timer || run->is_subscribed ||
                 unpublished(run) > 0;
    bool is_woken = waits && run->is_woken;
    bool is_writable = !is_woken && run->is_stream && run->is_held_back;
    run->is_woken &= !is_woken;
    run->is_held_back &= !is_writable;
    pthread_mutex_unlock(&run->mu);

    if (is_woken) {
        CALL(run, woken, &run->api);
    } else if (is_writable) {
        CALL(run, writable, &run->api);
    }
    return is_woken || is_writable;
}

/* Run the next callback. @return false if the request waits for none */
static bool step(struct run *run)
{
    if (news_deliver(run)) {
        return true;
    }

    if (unpublished(run) > 0) {
        result_deliver(run);
    } else if (run->is_subscribed && run->fate.error != STI_OK) {
        subscription_fail(run, run->fate.error);
    } else if (run->is_subscribed && !run->fate.is_empty && run->records < RECORD_KINDS) {
        record_deliver(run);
    } else if (run->is_subscribed && run->syncs > 0) {
        run->syncs--;
        CALL(run, synced, &run->api);
    } else if (run->has_timer) {
        CONFORM_EXPECT(++run->timers <= TIMERS_MAX, "`expired` sets the timer again and again");
        run->has_timer = false;
        CALL(run, expired, &run->api);
    } else if (run->is_subscribed) {
        subscription_fail(run, STI_E_UNAVAILABLE);
    } else {
        return false;
    }
    return true;
}

static int status_of(struct run *run)
{
    pthread_mutex_lock(&run->mu);
    int status = run->status;
    pthread_mutex_unlock(&run->mu);
    return status;
}

/* Wait until another thread of the handler responds, or wakes the request. */
static void holder_wait(struct run *run, uint32_t timeout_s)
{
    const struct timespec end = timespec_in_ms(CLOCK_REALTIME, timeout_s * 1000);

    pthread_mutex_lock(&run->mu);
    while (run->status == 0) {
        CONFORM_EXPECT(run->holds > 0, "the request has no response, and waits for nothing");
        if (run->is_woken) {
            break;
        }
        CONFORM_EXPECT(pthread_cond_timedwait(&run->changed, &run->mu, &end) == 0,
                       "a request that is held gets no response in %u s", timeout_s);
    }
    pthread_mutex_unlock(&run->mu);
}

static struct run *run_new(const struct conform *conform, const struct memory_input *input)
{
    const struct sti_http *handler = sti_http_of(&conform->subject);
    CONFORM_EXPECT(handler->state_size <= STI_HTTP_STATE_MAX, "state_size is too large");

    struct run *run = xcalloc(1, sizeof *run + handler->state_size);
    char *body = memcpy(xcalloc(1, input->body_len + 1), input->body, input->body_len);
    run->handler = handler;
    run->api = (struct sti_http_request){.struct_size = sizeof run->api,
                                         .self = conform->subject.self,
                                         .state = run->state,
                                         .principal = "User:alice",
                                         .peer = "127.0.0.1:60838",
                                         .listener = "transport_http",
                                         .method = xstrdup(input->method),
                                         .headers = run->headers,
                                         .header_count = input->content_type == NULL ? 1 : 2,
                                         .body = body,
                                         .body_len = input->body_len,
                                         .respond = on_respond,
                                         .fail = on_fail,
                                         .add_header = on_add_header,
                                         .write = on_write,
                                         .hold = on_hold,
                                         .release = on_release,
                                         .set_timer = on_set_timer,
                                         .publish = on_publish,
                                         .subscribe = on_subscribe,
                                         .sync = on_sync,
                                         .position = on_position,
                                         .wake = on_wake,
                                         .open_client = on_open_client,
                                         .begin_stream = on_begin_stream,
                                         .end_stream = on_end_stream,
                                         .charge = on_charge,
                                         .body_len_max = 8 << 20};

    run->headers[0] = (struct sti_http_field){"host", "localhost", strlen("localhost")};
    if (input->content_type != NULL) {
        const char *name = strcmp(input->method, "GET") == 0 ? "accept" : "content-type";
        run->headers[1] = (struct sti_http_field){name, xstrdup(input->content_type),
                                                  strlen(input->content_type)};
    }

    pthread_mutex_init(&run->mu, NULL);
    pthread_cond_init(&run->changed, NULL);
    alive++;
    return run;
}

struct memory_outcome memory_request_run(const struct conform *conform,
                                         const struct memory_input *input,
                                         const struct memory_fate *fate)
{
    struct run *run = run_new(conform, input);
    struct memory_outcome outcome = {.steps = 1};

    if (httpd_parse_target(input->target, &run->api, &run->target_memory) != NULL) {
        run_free(run);
        return (struct memory_outcome){.status = 400, .steps = 1};
    }

    run->fate = *fate;
    CALL(run, request, &run->api);
    while (status_of(run) == 0 && outcome.steps != fate->end_after) {
        CONFORM_EXPECT(++outcome.steps < STEPS_MAX, "the request never gets its response");
        bool has_stepped = step(run);
        if (run->is_stream && (!has_stepped || outcome.steps >= STREAM_STEPS)) {
            on_end_stream(&run->api);
        } else if (!has_stepped) {
            outcome.was_held = true;
            holder_wait(run, conform->response_s);
        }
    }

    outcome.status = status_of(run);
    CALL(run, closed, &run->api);

    pthread_mutex_lock(&run->mu);
    run->is_closed = true;
    bool is_held = run->holds > 0;
    pthread_mutex_unlock(&run->mu);
    if (!is_held) {
        run_free(run);
    }
    return outcome;
}
