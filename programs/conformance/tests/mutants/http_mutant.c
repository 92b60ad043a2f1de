/* http_mutant.c -- an HTTP handler with one planted bug. It publishes each body, and a GET gets a
 * stream. */
#include <stdlib.h>
#include <unistd.h>

#include "bugs.h"
#include "streamit/http.h"

static const enum bug bug = BUG;
#define IS(name) (bug == BUG_http_##name)

static void on_request(const struct sti_http_request *request)
{
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .topic = "test",
                                                .value = request->body,
                                                .value_len = request->body_len};

    *(void **)request->state = malloc(100);
    if (IS(blocks)) {
        (void)usleep(100);
    }
    if (IS(header_injected) && request->segment_count > 1) {
        request->add_header(request, "Location", request->segments[1]);
    }
    if (IS(never_released)) {
        request->hold(request);
    }

    if (strcmp(request->method, "GET") == 0) {
        if (!IS(wake_only)) {
            request->begin_stream(request, "text/plain");
        }
        request->wake(request);
        return;
    }

    request->publish(request, &message, 0);
    if (IS(success_early)) {
        request->respond(request, 200, NULL, NULL, 0);
    }
}

static void on_published(const struct sti_http_request *request, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    (void)tag, (void)partition, (void)offset;

    if (IS(leak)) {
        free(*(void **)request->state);
    }
    if (status != STI_OK && IS(stream_not_begun)) {
        request->end_stream(request);
    }
    if (status == STI_OK || !IS(failure_ignored)) {
        request->respond(request, sti_http_status_of(err), NULL, NULL, 0);
    }
}

static void on_woken(const struct sti_http_request *request)
{
    if (!request->write(request, "news", strlen("news")) && IS(stream_responds)) {
        request->respond(request, 429, NULL, NULL, 0);
    }
}

static void on_closed(const struct sti_http_request *request)
{
    if (!IS(leak)) {
        free(*(void **)request->state);
    }
}

static const struct sti_http handler = {.iface = STI_HTTP_IFACE,
                                        .state_size = sizeof(void *),
                                        .request = on_request,
                                        .closed = on_closed,
                                        .published = on_published,
                                        .woken = on_woken};

STI_HTTP_PLUGIN("mutant", "0.1.0", "Apache-2.0", "An HTTP handler with one bug planted.", handler,
                NULL, 0);
