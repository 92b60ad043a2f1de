/* plugin.c -- http_records: its options, its paths, and its lifecycle. */
#include "records.h"
#include "streamit/alloc.h"
#include "streamit/option_row.h"

#define CONF struct records_conf

enum { TOPIC_NAME_MAX = 249 }; /* as in Kafka */
enum { REGISTRY_WAIT_US = 10 * 1000 * 1000 };

static const struct sti_option *const options[] = {
    STI_OPTION_INT(CONF, "records_max", records_max, "10000", 1, 1000000, NULL,
                   "Most records in one request or response. A request with more gets status 413."),
    STI_OPTION_INT(CONF, "response_bytes_max", response_bytes_max, "1048576", 1024, 1 << 30,
                   "bytes",
                   "Largest response to a read. A record that is larger is returned alone."),
    STI_OPTION_INT(CONF, "wait_ms_max", wait_ms_max, "60000", 0, 3600000, "ms",
                   "Longest time that a read waits for a record, whatever its wait_ms says."),
    STI_OPTION_ROW(CONF, "headers", headers, STRINGS,
                   "Request headers that a write stores as record headers, beside ce-*, "
                   "traceparent and tracestate."),
    STI_OPTION_ROW(CONF, "parameters", parameters, STRINGS,
                   "Query parameters of a webhook that a write stores as record headers."),
    NULL};

static bool is_topic_name(const char *name)
{
    size_t len = strspn(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-");
    bool is_dots = strcmp(name, ".") == 0 || strcmp(name, "..") == 0;

    return name[len] == '\0' && len <= TOPIC_NAME_MAX && !is_dots;
}

/* @return false after responding with the error */
static bool method_check(const struct sti_http_request *request, bool takes_post)
{
    if (strcmp(request->method, "GET") == 0 ||
        (takes_post && strcmp(request->method, "POST") == 0)) {
        return true;
    }

    request->add_header(request, "Allow", takes_post ? "GET, HEAD, POST" : "GET, HEAD");
    records_refuse(request, 405,
                   "this path does not take %.20s: write with POST /topics/TOPIC, and read with "
                   "GET /topics/TOPIC/records",
                   request->method);
    return false;
}

static void route(const struct sti_http_request *request)
{
    records_state_of(request)->response_type = RECORDS_JSON;

    bool is_read = sti_http_path_is(request, "/topics/?/records") ||
                   sti_http_path_is(request, "/topics/?/partitions/?/records");
    bool takes_post = sti_http_path_is(request, "/topics/?") ||
                      sti_http_path_is(request, "/topics/?/partitions/?");
    bool is_list =
        sti_http_path_is(request, "/topics") || sti_http_path_is(request, "/topics/?/partitions");
    if (!is_read && !takes_post && !is_list) {
        records_refuse(
            request, 404,
            "no such path: use GET /topics, POST /topics/TOPIC, GET /topics/TOPIC/records "
            "or GET /topics/TOPIC/partitions/N/records");
        return;
    }
    if (!method_check(request, takes_post)) {
        return;
    }

    if (request->segment_count > 1 && !is_topic_name(request->segments[1])) {
        records_refuse(request, 422,
                       "\"%.60s\" is not a valid topic name: use 1 to %d letters, digits, '.', '_' "
                       "and '-'",
                       request->segments[1], TOPIC_NAME_MAX);
        return;
    }

    int64_t partition = takes_post ? STI_PARTITION_SPREAD : STI_PARTITION_ALL;
    if (request->segment_count > 3) {
        const char *text = request->segments[3];
        if (!records_parse_number((struct records_span){text, strlen(text)}, INT32_MAX,
                                  &partition)) {
            records_refuse(request, 400,
                           "partition: expected a number from 0 to %d, found \"%.40s\"", INT32_MAX,
                           text);
            return;
        }
    }

    if (is_read) {
        records_read(request, (int32_t)partition);
    } else if (strcmp(request->method, "GET") == 0) {
        records_describe(request, (int32_t)partition);
    } else {
        records_produce(request, (int32_t)partition);
    }
}

static void on_expired(const struct sti_http_request *request)
{
    if (records_state_of(request)->post != NULL) {
        records_produce_continue(request);
    } else {
        records_read_expired(request);
    }
}

static void on_closed(const struct sti_http_request *request)
{
    if (records_state_of(request)->post != NULL) {
        records_produce_closed(request);
    } else {
        records_read_closed(request);
    }
}

static void on_woken(const struct sti_http_request *request)
{
    if (records_state_of(request)->post != NULL) {
        records_produce_continue(request);
    } else {
        records_read_woken(request);
    }
}

static const struct sti_http handler = {.iface = STI_HTTP_IFACE,
                                        .state_size = sizeof(struct records_state),
                                        .request = route,
                                        .closed = on_closed,
                                        .expired = on_expired,
                                        .woken = on_woken,
                                        .writable = records_read_writable,
                                        .published = records_published};

/* ---- work on other threads ------------------------------------------------------------------- */

struct sti_request records_client_of(const struct sti_http_request *request)
{
    uint64_t now_us = sti_now_us(records_plugin_of(request)->host);

    return (struct sti_request){.struct_size = sizeof(struct sti_request),
                                .principal = request->principal,
                                .client_id = "",
                                .peer = request->peer,
                                .listener = request->listener,
                                .trace_id = "",
                                .received_us = now_us,
                                .deadline_us = now_us + REGISTRY_WAIT_US};
}

void records_call_begin(const struct sti_http_request *request, struct sti_request *client)
{
    struct records_plugin *plugin = records_plugin_of(request);

    *client = records_client_of(request);
    request->hold(request);

    pthread_mutex_lock(&plugin->mu);
    plugin->call_count++;
    pthread_mutex_unlock(&plugin->mu);
}

void records_call_end(const struct sti_http_request *request)
{
    struct records_plugin *plugin = records_plugin_of(request);

    request->release(request);

    pthread_mutex_lock(&plugin->mu);
    if (--plugin->call_count == 0) {
        pthread_cond_signal(&plugin->quiet);
    }
    pthread_mutex_unlock(&plugin->mu);
}

/* ---- lifecycle ------------------------------------------------------------------------------- */

static int create(const struct sti_host *host, const void *conf, void **self, struct sti_err *err)
{
    int rc = records_fields_check(conf, err);
    if (rc != STI_OK) {
        return rc;
    }

    struct records_plugin *plugin = *self = sti_xcalloc(1, sizeof *plugin);
    plugin->host = host;
    plugin->conf = conf;
    pthread_mutex_init(&plugin->mu, NULL);
    pthread_cond_init(&plugin->quiet, NULL);
    return STI_OK;
}

static int start(void *self, struct sti_err *err)
{
    struct records_plugin *plugin = self;
    const struct sti_host *host = plugin->host;

    int rc = host->bind(host->ctx, STI_SERDE_ID, NULL, STI_SERDE_MAJOR, STI_SERDE_MINOR,
                        &plugin->serde, err);
    if (rc != STI_OK && rc != STI_E_NOT_FOUND) {
        return rc;
    }
    return host->bind(host->ctx, STI_GATEWAY_ID, NULL, STI_GATEWAY_MAJOR, 3, &plugin->gateway, err);
}

/* The listeners have stopped, so the calls that remain are cancelled, and end soon. */
static int stop(void *self, uint32_t deadline_ms, struct sti_err *err)
{
    struct records_plugin *plugin = self;
    (void)deadline_ms, (void)err;

    pthread_mutex_lock(&plugin->mu);
    while (plugin->call_count > 0) {
        pthread_cond_wait(&plugin->quiet, &plugin->mu);
    }
    pthread_mutex_unlock(&plugin->mu);
    return STI_OK;
}

static void destroy(void *self)
{
    struct records_plugin *plugin = self;

    pthread_cond_destroy(&plugin->quiet);
    pthread_mutex_destroy(&plugin->mu);
    free(plugin);
}

static const struct sti_lifecycle life = {
    .struct_size = sizeof life, .create = create, .start = start, .stop = stop, .destroy = destroy};

static const struct sti_requirement needs_gateway = {.struct_size = sizeof needs_gateway,
                                                     .major = STI_GATEWAY_MAJOR,
                                                     .minor = 3,
                                                     .iface = STI_GATEWAY_ID};
static const struct sti_requirement needs_serde = {.struct_size = sizeof needs_serde,
                                                   .major = STI_SERDE_MAJOR,
                                                   .minor = STI_SERDE_MINOR,
                                                   .iface = STI_SERDE_ID,
                                                   .flags = STI_NEED_OPTIONAL};
static const struct sti_requirement *const needs[] = {&needs_gateway, &needs_serde, NULL};
static const struct sti_iface *const provides[] = {&handler.iface, NULL};

STI_PLUGIN_EXPORT const struct sti_plugin sti_plugin = {
    .magic = STI_PLUGIN_MAGIC,
    .struct_size = sizeof(struct sti_plugin),
    .abi_major = STI_ABI_MAJOR,
    .abi_minor = 5,
    .flags = STI_PLUGIN_LIVE,
    .name = "http_records",
    .version = "0.7.0",
    .license = "Apache-2.0",
    .summary = "Writes and reads records over HTTP, for curl, webhooks and REST proxy clients.",
    .options = options,
    .conf_size = sizeof(struct records_conf),
    .provides = provides,
    .needs = needs,
    .life = &life};
