/* plugin.c -- http_records: its options, its paths, and its descriptor. */
#include "records.h"
#include "streamit/option_row.h"

#define CONF struct records_conf

enum { TOPIC_NAME_MAX = 249 }; /* as in Kafka */

static const struct sti_option *const options[] = {
    STI_OPTION_INT(CONF, "records_max", records_max, "10000", 1, 1000000, NULL,
                   "Most records in one request or response. A request with more gets status 413."),
    STI_OPTION_INT(CONF, "response_bytes_max", response_bytes_max, "1048576", 1024, 1 << 30,
                   "bytes",
                   "Largest response to a read. A record that is larger is returned alone."),
    STI_OPTION_INT(CONF, "wait_ms_max", wait_ms_max, "60000", 0, 3600000, "ms",
                   "Longest time that a read waits for a record, whatever its wait_ms says."),
    NULL};

static bool is_topic_name(const char *name)
{
    size_t len = strspn(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789._-");
    bool is_dots = strcmp(name, ".") == 0 || strcmp(name, "..") == 0;

    return name[len] == '\0' && len <= TOPIC_NAME_MAX && !is_dots;
}

static void route(const struct sti_http_request *request)
{
    records_state_of(request)->response_type = RECORDS_JSON;

    bool is_read = sti_http_path_is(request, "/topics/?/partitions/?/records");
    bool has_partition = is_read || sti_http_path_is(request, "/topics/?/partitions/?");
    if (!has_partition && !sti_http_path_is(request, "/topics/?")) {
        records_refuse(request, 404,
                       "no such path: use POST /topics/TOPIC, POST /topics/TOPIC/partitions/N or "
                       "GET /topics/TOPIC/partitions/N/records");
        return;
    }

    if (strcmp(request->method, is_read ? "GET" : "POST") != 0) {
        request->add_header(request, "Allow", is_read ? "GET, HEAD" : "POST");
        records_refuse(request, 405,
                       "this path does not take %.20s: write with POST /topics/TOPIC, and read "
                       "with GET /topics/TOPIC/partitions/N/records",
                       request->method);
        return;
    }

    if (!is_topic_name(request->segments[1])) {
        records_refuse(request, 422,
                       "\"%.60s\" is not a valid topic name: use 1 to %d letters, digits, '.', '_' "
                       "and '-'",
                       request->segments[1], TOPIC_NAME_MAX);
        return;
    }

    int64_t partition = STI_PARTITION_SPREAD;
    if (has_partition) {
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
    } else {
        records_produce(request, (int32_t)partition);
    }
}

static const struct sti_http handler = {.iface = STI_HTTP_IFACE,
                                        .state_size = sizeof(struct records_state),
                                        .request = route,
                                        .expired = records_read_expired,
                                        .published = records_published,
                                        .record = records_read_record,
                                        .synced = records_read_synced,
                                        .unsubscribed = records_read_failed};

STI_HTTP_PLUGIN("http_records", "0.6.0", "Apache-2.0",
                "Writes and reads records over HTTP, for curl, webhooks and REST proxy clients.",
                handler, options, sizeof(struct records_conf));
