/* query.c -- reads the parameters and headers of a GET for records. */
#include "reads.h"

#include "streamit/minmax.h"

enum { LIMIT_DEFAULT = 1000 };

static struct records_span span_of(const struct sti_http_field *field)
{
    return (struct records_span){field->value, field->value_len};
}

static bool is_word(const struct sti_http_field *field, const char *word)
{
    return field->value_len == strlen(word) && strcmp(field->value, word) == 0;
}

/* Take a start that is a word of `streamit consume --from`. @return false if it is none */
static bool word_parse(const struct sti_http_field *field, struct records_query *query)
{
    if (!is_word(field, "beginning") && !is_word(field, "end")) {
        return false;
    }

    query->last = is_word(field, "end") ? 0 : INT64_MAX;
    return true;
}

/* Each of the next functions returns false after responding with the error. */

static bool text_parse(const struct sti_http_request *request, const char *name, const char **out)
{
    const struct sti_http_field *field = sti_http_parameter(request, name);

    if (field != NULL && (field->value_len == 0 || strlen(field->value) != field->value_len)) {
        records_refuse(request, 400, "%s: expected a text that is not empty and has no zero byte",
                       name);
        return false;
    }
    *out = field != NULL ? field->value : NULL;
    return true;
}

static bool offset_parse(const struct sti_http_request *request, struct records_query *query)
{
    const struct sti_http_field *field = sti_http_parameter(request, "offset");
    if (field == NULL || word_parse(field, query)) {
        return true;
    }

    query->last = 0;
    if (!records_parse_number(span_of(field), INT64_MAX, &query->offset)) {
        records_refuse(request, 400,
                       "offset: expected a number from 0, beginning or end, found \"%.40s\"",
                       field->value);
        return false;
    }
    return true;
}

static bool cursor_parse(const struct sti_http_request *request, const char *name,
                         const struct sti_http_field *field, struct records_cursor *cursor)
{
    if (!records_cursor_parse(span_of(field), request->segments[1], cursor)) {
        records_refuse(request, 400,
                       "%s: \"%.40s\" is not a cursor of topic %.100s: pass it as a read of that "
                       "topic has returned it",
                       name, field->value, request->segments[1]);
        return false;
    }
    return true;
}

static bool start_parse(const struct sti_http_request *request, struct records_query *query,
                        struct records_cursor *cursor)
{
    const struct sti_http_field *from = sti_http_parameter(request, "from");
    const struct sti_http_field *given = sti_http_parameter(request, "cursor");
    const struct sti_http_field *resumed =
        sti_http_find(request->headers, request->header_count, "last-event-id");

    if ((from != NULL) + (given != NULL) + (sti_http_parameter(request, "last") != NULL) > 1) {
        records_refuse(request, 400, "give only one of from, last and cursor");
        return false;
    }

    /* A browser repeats its first URL, and adds this header. */
    if (resumed != NULL && resumed->value_len > 0) {
        return cursor_parse(request, "Last-Event-ID", resumed, cursor);
    }
    if (given != NULL) {
        return cursor_parse(request, "cursor", given, cursor);
    }

    /* The gateway reads a time. */
    if (from != NULL && !word_parse(from, query)) {
        query->last = 0;
        return text_parse(request, "from", &query->since);
    }
    return records_number_parameter(request, "last", 0, INT64_MAX, &query->last);
}

/* Only the REST proxy's formats with schemas make a read of one partition decode. */
static bool partition_format_choose(const struct sti_http_request *request,
                                    struct records_query *query)
{
    static const char *const offers[] = {RECORDS_JSON,
                                         "application/vnd.kafka.avro.v2+json",
                                         "application/vnd.kafka.protobuf.v2+json",
                                         "application/vnd.kafka.jsonschema.v2+json",
                                         RECORDS_EVENTS,
                                         NULL};

    const char *type = records_choose(sti_http_header(request, "accept"), offers);
    if (type == NULL || strcmp(type, RECORDS_JSON) == 0) {
        return true;
    }

    if (strcmp(type, RECORDS_EVENTS) == 0) {
        records_refuse(request, 406, "only GET /topics/TOPIC/records can send " RECORDS_EVENTS);
        return false;
    }
    if (records_plugin_of(request)->serde.vtable == NULL) {
        records_refuse(request, 406, "%s needs the plugin serde, which this node does not have",
                       type);
        return false;
    }

    records_state_of(request)->response_type = type;
    query->decodes = true;
    return true;
}

static bool partition_parse(const struct sti_http_request *request, struct records_query *query)
{
    static const char *const names[] = {"offset", "limit", "wait_ms", NULL};

    return records_check_parameters(request, names) && partition_format_choose(request, query) &&
           offset_parse(request, query);
}

static bool topic_parse(const struct sti_http_request *request, struct records_query *query,
                        struct records_cursor *cursor)
{
    static const char *const offers[] = {RECORDS_JSON, RECORDS_EVENTS, NULL};
    static const char *const of_stream[] = {"from", "last", "cursor", "filter", NULL};
    static const char *const of_page[] = {"from",  "last",    "cursor", "filter",
                                          "limit", "wait_ms", NULL};

    const char *type = records_choose(sti_http_header(request, "accept"), offers);
    query->is_stream = type != NULL && strcmp(type, RECORDS_EVENTS) == 0;
    query->decodes = records_plugin_of(request)->serde.vtable != NULL;
    query->last = query->is_stream ? 0 : INT64_MAX;

    if (!records_check_parameters(request, query->is_stream ? of_stream : of_page) ||
        !text_parse(request, "filter", &query->filter)) {
        return false;
    }
    if (query->filter != NULL && !query->decodes) {
        records_refuse(request, 501,
                       "a filter needs the plugin serde, which this node does not have");
        return false;
    }
    return start_parse(request, query, cursor);
}

bool records_query_parse(const struct sti_http_request *request, int32_t partition,
                         struct records_query *query, struct records_cursor *cursor)
{
    const struct records_conf *conf = records_conf_of(request);

    *cursor = (struct records_cursor){0};
    *query = (struct records_query){.topic = request->segments[1],
                                    .partition = partition,
                                    .limit = LIMIT_DEFAULT,
                                    .offset = STI_FROM_END,
                                    .last = INT64_MAX};

    bool is_valid = partition == STI_PARTITION_ALL ? topic_parse(request, query, cursor)
                                                   : partition_parse(request, query);
    if (!is_valid || !records_number_parameter(request, "limit", 1, INT32_MAX, &query->limit) ||
        !records_number_parameter(request, "wait_ms", 0, INT32_MAX, &query->wait_ms)) {
        return false;
    }

    query->limit = MIN(query->limit, conf->records_max);
    query->wait_ms = MIN(query->wait_ms, conf->wait_ms_max);
    return true;
}
