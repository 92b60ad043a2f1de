/* http_probe.c -- an HTTP handler that uses the rarer parts of streamit.http, and breaks its rules.
 *
 *     /echo/...          the principal, the segments, the parameters and the length of the body
 *     /bytes/N           N bytes
 *     /hold              waits until /release, which responds from a thread of the executor
 *     /many/TOPIC/N      publishes N records, and responds with the number that were stored
 *     /hang              the callback never returns
 *     /silent, /split    no response; a header with a line break
 */
#include <pthread.h>
#include <stdio.h>
#include <unistd.h>

#include "lib/base/list.h"
#include "lib/base/xalloc.h"
#include "streamit/http.h"

struct probe {
    const struct sti_host *host;
    struct sti_work *work;
    pthread_mutex_t mu;
    struct list held; /* @locks mu */
};

struct state {
    const struct sti_http_request *request;
    struct list_node node;
    struct sti_task task;
    uint64_t count, results, stored;
};

static void write_line(const struct sti_http_request *request, const char *text, size_t len)
{
    (void)request->write(request, text, len);
    (void)request->write(request, "\n", 1);
}

static void respond_number(const struct sti_http_request *request, uint64_t number)
{
    char text[24];
    request->respond(request, 200, "text/plain", text,
                     (size_t)snprintf(text, sizeof text, "%llu", (unsigned long long)number));
}

static void echo(const struct sti_http_request *request)
{
    write_line(request, request->principal, strlen(request->principal));
    for (size_t i = 1; i < request->segment_count; i++) {
        write_line(request, request->segments[i], strlen(request->segments[i]));
    }
    for (size_t i = 0; i < request->parameter_count; i++) {
        write_line(request, request->parameters[i].value, request->parameters[i].value_len);
    }
    respond_number(request, request->body_len);
}

static void release_held(struct probe *probe)
{
    struct state *state;

    pthread_mutex_lock(&probe->mu);
    while ((state = LIST_OBJECT(list_pop_front(&probe->held), struct state, node)) != NULL) {
        state->request->respond(state->request, 200, "text/plain", "released", strlen("released"));
        state->request->release(state->request);
    }
    pthread_mutex_unlock(&probe->mu);
}

static void run_release(struct sti_task *task)
{
    const struct sti_http_request *request = STI_CONTAINER_OF(task, struct state, task)->request;
    struct probe *probe = request->self;

    release_held(probe);
    request->respond(request, 204, NULL, NULL, 0);
    request->release(request);
    sti_work_end(probe->work);
}

static void publish_many(const struct sti_http_request *request, struct state *state)
{
    char value[24];
    struct sti_gateway_message message = {
        .struct_size = sizeof message, .topic = request->segments[1], .value = value};

    state->count = strtoull(request->segments[2], NULL, 10);
    for (uint64_t i = 0; i < state->count; i++) {
        message.value_len = (size_t)snprintf(value, sizeof value, "%llu", (unsigned long long)i);
        request->publish(request, &message, i);
    }
}

static void on_request(const struct sti_http_request *request)
{
    struct probe *probe = request->self;
    struct state *state = request->state;

    state->request = request;
    if (request->segment_count > 0 && strcmp(request->segments[0], "echo") == 0) {
        echo(request);
    } else if (sti_http_path_is(request, "/bytes/?")) {
        size_t len = strtoull(request->segments[1], NULL, 10);
        char *zeros = xcalloc(1, len);
        request->respond(request, 200, NULL, zeros, len);
        free(zeros);
    } else if (sti_http_path_is(request, "/hold")) {
        request->hold(request);
        pthread_mutex_lock(&probe->mu);
        list_push_back(&probe->held, &state->node);
        pthread_mutex_unlock(&probe->mu);
        sti_log(probe->host, STI_LOG_INFO | STI_LOG_EVERY, "probe_held", "holding a request");
    } else if (sti_http_path_is(request, "/release")) {
        request->hold(request);
        sti_work_begin(probe->work);
        state->task.run = run_release;
        probe->host->post(probe->host->ctx, &state->task);
    } else if (sti_http_path_is(request, "/many/?/?")) {
        publish_many(request, state);
    } else if (sti_http_path_is(request, "/hang")) {
        for (;;) {
            (void)pause();
        }
    } else if (sti_http_path_is(request, "/split")) {
        request->add_header(request, "Location", "/\r\nSet-Cookie: a=b");
        request->respond(request, 200, NULL, NULL, 0);
    }
}

static void on_published(const struct sti_http_request *request, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    struct state *state = request->state;
    (void)partition, (void)offset, (void)err;

    if (tag != state->results++) {
        request->fail(request, 500, 0, "a result is out of order");
    }

    state->stored += status == STI_OK;
    if (state->results == state->count) {
        respond_number(request, state->stored);
    }
}

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    struct probe *probe = *self = xcalloc(1, sizeof *probe);
    (void)conf, (void)err;

    probe->host = host;
    probe->work = xcheck(sti_work_new());
    pthread_mutex_init(&probe->mu, NULL);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    (void)self, (void)err;
    return STI_OK;
}

static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct probe *probe = self;

    release_held(probe);
    return sti_work_wait(probe->work, deadline_ms, err);
}

static void destroy(void *self)
{
    struct probe *probe = self;

    sti_work_free(probe->work);
    pthread_mutex_destroy(&probe->mu);
    free(probe);
}

static const struct sti_http handler = {.iface = STI_HTTP_IFACE,
                                        .state_size = sizeof(struct state),
                                        .request = on_request,
                                        .published = on_published};
static const struct sti_iface *const provides[] = {&handler.iface, NULL};
static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = destroy};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {.magic = STI_PLUGIN_MAGIC,
                                                        .struct_size = sizeof(struct sti_plugin),
                                                        .abi_major = STI_ABI_MAJOR,
                                                        .abi_minor = 4,
                                                        .flags = STI_PLUGIN_LIVE,
                                                        .name = "http_probe",
                                                        .version = "0.1.0",
                                                        .license = "Apache-2.0",
                                                        .summary = "An HTTP handler for tests.",
                                                        .provides = provides,
                                                        .life = &life};
