/* http_streamer.c -- an HTTP handler that uses the streams of streamit.http.
 *
 *     /listen        "open", and then a line for each /say and /wake, until /end
 *     /say/TEXT      writes to all of those; /wake wakes them, and /end ends them
 *     /count/N       the numbers below N, as fast as the client reads
 *     /late          a stream that begins in a timer
 *     /topic/TOPIC   the values of the request's subscription
 *     /client/TOPIC  the same through a client of the gateway, after a line with its principal
 *     /fail, /twice  "open", and then `fail`; or `respond`
 *
 * Two listeners may share it, so that /say runs on a thread that is foreign to the streams.
 */
#include <pthread.h>
#include <stdio.h>

#include "lib/base/list.h"
#include "streamit/http.h"

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static struct list listening; /* @locks mu */

struct streamer {
    const struct sti_host *host;
    const struct sti_gateway *gateway;
};

struct state {
    const struct sti_http_request *request;
    struct list_node node;
    uint64_t next, count;
    struct sti_gateway_client *client;
};

static const struct sti_gateway *gateway_of(const struct sti_http_request *request)
{
    return ((const struct streamer *)request->self)->gateway;
}

static bool line_write(const struct sti_http_request *request, const char *text)
{
    char line[300];
    return request->write(request, line, (size_t)snprintf(line, sizeof line, "%.256s\n", text));
}

static void open_stream(const struct sti_http_request *request)
{
    (void)line_write(request, "open");
    request->begin_stream(request, "text/plain");
}

static void count_on(const struct sti_http_request *request)
{
    struct state *state = request->state;
    char text[24];

    while (state->next < state->count) {
        (void)snprintf(text, sizeof text, "%llu", (unsigned long long)state->next++);
        if (!line_write(request, text)) {
            return;
        }
    }
    if (state->count > 0) {
        request->end_stream(request);
    }
}

static void tell_all(const struct sti_http_request *request)
{
    pthread_mutex_lock(&mu);
    LIST_FOR_EACH (state, &listening, struct state, node) {
        if (sti_http_path_is(request, "/say/?")) {
            (void)line_write(state->request, request->segments[1]);
        } else if (sti_http_path_is(request, "/wake")) {
            state->request->wake(state->request);
        } else if (sti_http_path_is(request, "/end")) {
            state->request->end_stream(state->request);
        }
    }
    pthread_mutex_unlock(&mu);
    request->respond(request, 204, NULL, NULL, 0);
}

static void on_record(const struct sti_http_request *request, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    (void)topic, (void)partition;
    (void)request->write(request, record->value, (size_t)record->value_len);
    (void)request->write(request, "\n", 1);
}

static void on_client_wake(void *user)
{
    const struct state *state = user;
    state->request->wake(state->request);
}

static void on_client_opened(void *user, const char *principal)
{
    (void)line_write(((struct state *)user)->request, principal);
}

static void on_client_record(void *user, uint64_t tag, const char *topic, int32_t partition,
                             const struct sti_record *record)
{
    (void)tag;
    on_record(((struct state *)user)->request, topic, partition, record);
}

static void on_client_unsubscribed(void *user, uint64_t tag, int status, const struct sti_err *err)
{
    const struct sti_http_request *request = ((struct state *)user)->request;
    (void)tag, (void)err;

    (void)line_write(request, sti_status_name(status));
    request->end_stream(request);
}

static void read_topic(const struct sti_http_request *request)
{
    static const struct sti_gateway_callbacks callbacks = {.struct_size = sizeof callbacks,
                                                           .wake = on_client_wake,
                                                           .opened = on_client_opened,
                                                           .record = on_client_record,
                                                           .unsubscribed = on_client_unsubscribed};
    const struct sti_gateway_subscription subscription = {
        .struct_size = sizeof subscription, .topic = request->segments[1], .from = STI_FROM_START};
    struct state *state = request->state;
    struct sti_err err;

    open_stream(request);
    if (sti_http_path_is(request, "/topic/?")) {
        request->subscribe(request, &subscription);
    } else if (request->open_client(request, &callbacks, state, &state->client, &err) != STI_OK ||
               gateway_of(request)->subscribe(state->client, &subscription, 0, &err) != STI_OK) {
        request->fail(request, 503, 0, err.msg);
    }
}

static void on_request(const struct sti_http_request *request)
{
    struct state *state = request->state;

    state->request = request;
    if (sti_http_path_is(request, "/listen")) {
        open_stream(request);
        pthread_mutex_lock(&mu);
        list_push_back(&listening, &state->node);
        pthread_mutex_unlock(&mu);
    } else if (sti_http_path_is(request, "/count/?")) {
        state->count = strtoull(request->segments[1], NULL, 10);
        open_stream(request);
        count_on(request);
    } else if (sti_http_path_is(request, "/late")) {
        request->set_timer(request, 1);
    } else if (sti_http_path_is(request, "/topic/?") || sti_http_path_is(request, "/client/?")) {
        read_topic(request);
    } else if (sti_http_path_is(request, "/fail")) {
        open_stream(request);
        request->fail(request, 503, 0, "as requested");
    } else if (sti_http_path_is(request, "/twice")) {
        open_stream(request);
        request->respond(request, 200, NULL, "more", strlen("more"));
    } else {
        tell_all(request);
    }
}

static void on_woken(const struct sti_http_request *request)
{
    const struct state *state = request->state;

    if (state->client != NULL) {
        gateway_of(request)->poll(state->client);
    } else {
        (void)line_write(request, "woken");
    }
}

static void on_closed(const struct sti_http_request *request)
{
    struct state *state = request->state;

    gateway_of(request)->close(state->client);
    pthread_mutex_lock(&mu);
    list_remove(&state->node);
    pthread_mutex_unlock(&mu);
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct streamer *streamer = *self = calloc(1, sizeof *streamer);
    (void)conf;

    if (streamer == NULL) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    streamer->host = host;
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct streamer *streamer = self;
    const struct sti_host *host = streamer->host;
    struct sti_binding gateway;

    int rc = host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 1, &gateway, err);
    streamer->gateway = rc == STI_OK ? sti_gateway_of(&gateway) : NULL;
    return rc;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    (void)self, (void)deadline_ms, (void)err;
    return STI_OK;
}

static const struct sti_http handler = {.iface = STI_HTTP_IFACE,
                                        .state_size = sizeof(struct state),
                                        .request = on_request,
                                        .closed = on_closed,
                                        .expired = open_stream,
                                        .record = on_record,
                                        .woken = on_woken,
                                        .writable = count_on};
static const struct sti_iface *const provides[] = {&handler.iface, NULL};
static const struct sti_requirement need_gateway = {.struct_size = sizeof need_gateway,
                                                    .major = STI_GATEWAY_MAJOR,
                                                    .minor = 1,
                                                    .iface = STI_GATEWAY_ID};
static const struct sti_requirement *const needs[] = {&need_gateway, NULL};
static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = free};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof(struct sti_plugin),
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 5,
                                                        .flags = STI_PLUGIN_LIVE,
                                                        .name = "http_streamer",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "HTTP streams for tests.",
                                                        .provides = provides,
                                                        .needs = needs,
                                                        .life = &life};
