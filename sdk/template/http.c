/* myplugin: an HTTP API that stores and reads records. Try it with curl:
 *
 *     curl -d hello localhost:7000/topics/test     {"partition":0,"offset":0}
 *     curl localhost:7000/topics/test              the values of the topic, one on each line
 *
 * A read of an empty topic waits for its first record. Begin your own API at on_request.
 * streamit/http.h has the contract.
 */
#include <stdio.h>

#include "streamit/http.h"

enum { RECORDS_MAX = 100 }; /* of one response */

/* The options. request->self points to them. */
struct conf {
    int64_t wait_ms;
};

/* What a request remembers. request->state points to it. */
struct reading {
    unsigned count; /* of the records in the response */
    bool is_at_end; /* it has read all that was stored before the request */
};

static void fail(const struct sti_http_request *request, const struct sti_err *err)
{
    request->fail(request, sti_http_status_of(err), 0, err->msg);
}

/* ---- POST: store the body */

static void store(const struct sti_http_request *request, const char *topic)
{
    const struct sti_gateway_message message = {.struct_size = sizeof message,
                                                .partition = STI_PARTITION_SPREAD,
                                                .topic = topic,
                                                .value = request->body,
                                                .value_len = request->body_len};

    request->publish(request, &message, 0);
}

static void on_published(const struct sti_http_request *request, uint64_t tag, int status,
                         int32_t partition, int64_t offset, const struct sti_err *err)
{
    char json[80];
    (void)tag;

    if (status != STI_OK) {
        fail(request, err);
        return;
    }

    (void)snprintf(json, sizeof json, "{\"partition\":%d,\"offset\":%lld}\n", (int)partition,
                   (long long)offset);
    request->respond(request, 200, "application/json", json, strlen(json));
}

/* ---- GET: read from the start. If the subscription fails, the listener responds. */

static void begin_read(const struct sti_http_request *request, const char *topic)
{
    const struct sti_gateway_subscription subscription = {.struct_size = sizeof subscription,
                                                          .partition = STI_PARTITION_ALL,
                                                          .topic = topic,
                                                          .from = STI_FROM_START};

    request->subscribe(request, &subscription);
    request->sync(request);
}

/* Send what `write` has added. */
static void end_read(const struct sti_http_request *request)
{
    request->respond(request, 200, "text/plain", NULL, 0);
}

static void on_record(const struct sti_http_request *request, const char *topic, int32_t partition,
                      const struct sti_record *record)
{
    struct reading *reading = (struct reading *)request->state;
    (void)topic;
    (void)partition;

    (void)request->write(request, record->value, record->value_len);
    bool has_room = request->write(request, "\n", 1);
    if (++reading->count == RECORDS_MAX || reading->is_at_end || !has_room) {
        end_read(request);
    }
}

static void on_synced(const struct sti_http_request *request)
{
    const struct conf *conf = (const struct conf *)request->self;
    struct reading *reading = (struct reading *)request->state;

    reading->is_at_end = true;
    if (reading->count > 0) {
        end_read(request);
    } else {
        request->set_timer(request, (uint32_t)conf->wait_ms);
    }
}

/* ---- every request */

static void on_request(const struct sti_http_request *request)
{
    if (!sti_http_path_is(request, "/topics/?")) {
        request->fail(request, 404, 0, "the only path is /topics/NAME");
    } else if (strcmp(request->method, "POST") == 0) {
        store(request, request->segments[1]);
    } else if (strcmp(request->method, "GET") == 0) {
        begin_read(request, request->segments[1]);
    } else {
        request->add_header(request, "Allow", "GET, POST");
        request->fail(request, 405, 0, "use GET or POST");
    }
}

/* ---- the descriptor */

static const struct sti_http handler = {
    .iface = STI_HTTP_IFACE,
    .state_size = sizeof(struct reading),
    .request = on_request,
    .expired = end_read,
    .published = on_published,
    .record = on_record,
    .synced = on_synced,
};

static const struct sti_option wait_ms = {
    .struct_size = sizeof(struct sti_option),
    .type = STI_OPT_INT,
    .key = "wait_ms",
    .offset = offsetof(struct conf, wait_ms),
    .def = "1000",
    .max = 600000,
    .unit = "ms",
    .help = "How long a read of an empty topic waits for a record.",
};
static const struct sti_option *const options[] = {&wait_ms, NULL};

STI_HTTP_PLUGIN("myplugin", "0.1.0", "Apache-2.0", "Stores and reads records over HTTP.", handler,
                options, sizeof(struct conf));
