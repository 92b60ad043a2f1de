/* fuzz_http_records.c -- fuzzes the plugin http_records with whole requests. Jansson is the oracle.
 *
 *     METHOD /PATH?QUERY
 *     Content-Type
 *     Accept
 *     body, to the end of the input
 *
 * This file plays the listener. A read gets the body as the value of a record. Every request must
 * get one response, which is JSON, and a request that is refused must publish nothing.
 */
#include <jansson.h>
#include <nettle/base64.h>

#include "fuzz.h"
#include "plugins/http_records/records.h"

enum { PARTS_MAX = 8, DECODE_ALL = JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL };

extern const struct sti_plugin sti_plugin_http_records;

/* What the handler has done. */
static struct {
    FILE *response;
    int status;
    uint64_t published;
    bool has_subscribed;
    const json_t *records; /* those of an envelope in the JSON format, if Jansson can read it */
} seen;

/* ---- the listener ---------------------------------------------------------------------------- */

static bool on_write(const struct sti_http_request *request, const void *data, size_t len)
{
    (void)request;
    FUZZ_EXPECT(seen.status == 0 && fwrite(data, 1, len, seen.response) == len);
    return true;
}

static void on_respond(const struct sti_http_request *request, int status, const char *type,
                       const void *body, size_t len)
{
    FUZZ_EXPECT(strstr(type, "json") != NULL);
    (void)on_write(request, body, len);
    seen.status = status;
}

static void on_header(const struct sti_http_request *request, const char *name, const char *value)
{
    (void)request, (void)name, (void)value;
}

static void expect_member(uint64_t index, const char *name, const void *data, size_t len)
{
    const json_t *sent = json_object_get(json_array_get(seen.records, index), name);
    if (data == NULL) {
        FUZZ_EXPECT(sent == NULL || json_is_null(sent));
        return;
    }

    json_t *stored = json_loadb(data, len, DECODE_ALL, NULL);
    FUZZ_EXPECT(json_equal(sent, stored));
    json_decref(stored);
}

static void on_publish(const struct sti_http_request *request,
                       const struct sti_gateway_message *message, uint64_t tag)
{
    FUZZ_EXPECT(tag == seen.published++ && message->value_len <= request->body_len);
    FUZZ_EXPECT(message->partition >= 0 || message->partition == STI_PARTITION_SPREAD);

    if (seen.records != NULL) {
        expect_member(tag, "key", message->key, message->key_len);
        expect_member(tag, "value", message->value, message->value_len);
    }
}

static void on_subscribe(const struct sti_http_request *request,
                         const struct sti_gateway_subscription *subscription)
{
    (void)request;
    FUZZ_EXPECT(subscription->partition >= 0 && subscription->from >= STI_FROM_START);
    seen.has_subscribed = true;
}

static void on_sync(const struct sti_http_request *request)
{
    (void)request;
}

static void on_timer(const struct sti_http_request *request, uint32_t delay_ms)
{
    FUZZ_EXPECT(delay_ms <= records_conf_of(request)->wait_ms_max);
}

static int64_t on_position(const struct sti_http_request *request, int32_t partition)
{
    (void)request, (void)partition;
    return 1;
}

/* ---- checks ---------------------------------------------------------------------------------- */

/* Jansson refuses some valid JSON: huge numbers, half a surrogate pair, and zeros in names. We
 * refuse only deep nesting. And Jansson takes a zero byte for the end of some texts. */
static void compare_parsers(struct records_span body, const json_t *parsed, const json_error_t *why)
{
    struct records_span value;
    struct sti_err err;

    if (records_json_check(body, &value, &err) != STI_OK) {
        bool has_zero = memchr(body.data, '\0', body.len) != NULL;
        FUZZ_EXPECT(parsed == NULL || has_zero || strstr(err.msg, "nesting") != NULL);
    } else if (parsed == NULL) {
        enum json_error_code code = json_error_code(why);
        FUZZ_EXPECT(code == json_error_numeric_overflow || code == json_error_null_byte_in_key ||
                    strstr(why->text, "invalid Unicode") != NULL);
    }
}

/* The value comes back as text if it is UTF-8, and otherwise in Base64. */
static void expect_record(const json_t *record, struct records_span value)
{
    json_t *text = json_stringn(value.data, value.len);
    if (text != NULL) {
        FUZZ_EXPECT(json_equal(text, json_object_get(record, "value")));
        json_decref(text);
        return;
    }

    char *encoded = calloc(1, BASE64_ENCODE_RAW_LENGTH(value.len) + 1);
    const char *found = json_string_value(json_object_get(record, "value_base64"));
    FUZZ_EXPECT(encoded != NULL && found != NULL);
    base64_encode_raw(encoded, value.len, (const uint8_t *)value.data);
    FUZZ_EXPECT(strcmp(encoded, found) == 0);
    free(encoded);
}

static void check_response(const char *text, size_t len, struct records_span body)
{
    json_t *response = json_loadb(text, len, JSON_ALLOW_NUL | JSON_REJECT_DUPLICATES, NULL);
    FUZZ_EXPECT(response != NULL);

    const json_t *offsets = json_object_get(response, "offsets");
    if (seen.has_subscribed) {
        expect_record(json_array_get(json_object_get(response, "records"), 0), body);
    } else if (seen.published > 0) {
        FUZZ_EXPECT(seen.status == 200);
        FUZZ_EXPECT(seen.published == (offsets != NULL ? json_array_size(offsets) : 1));
    } else {
        FUZZ_EXPECT(seen.status / 100 == 4 && json_is_string(json_object_get(response, "message")));
    }
    json_decref(response);
}

/* ---- the request ----------------------------------------------------------------------------- */

/* Consume a line, as an allocation of its own. */
static char *take_line(const uint8_t **data, size_t *len)
{
    const uint8_t *end = memchr(*data, '\n', *len);
    size_t line_len = end != NULL ? (size_t)(end - *data) : *len;

    char *line = strndup((const char *)*data, line_len);
    FUZZ_EXPECT(line != NULL);
    *data += line_len + (end != NULL);
    *len -= line_len + (end != NULL);
    return line;
}

static void split_target(char *rest, struct sti_http_request *request, const char **segments,
                         struct sti_http_field *parameters)
{
    request->method = strsep(&rest, " ");
    char *path = strsep(&rest, "?");

    (void)strsep(&path, "/");
    while (path != NULL && request->segment_count < PARTS_MAX) {
        segments[request->segment_count++] = strsep(&path, "/");
    }

    while (rest != NULL && request->parameter_count < PARTS_MAX) {
        char *pair = strsep(&rest, "&");
        const char *name = strsep(&pair, "="), *value = pair != NULL ? pair : "";
        parameters[request->parameter_count++] =
            (struct sti_http_field){name, value, strlen(value)};
    }
}

/* Run the callbacks that a listener would. Every second record fails, with the body as the reason. */
static void serve(const struct sti_http_request *request)
{
    const struct sti_http *handler = (const void *)sti_plugin_http_records.provides[0];
    handler->request(request);

    for (uint64_t tag = 0; tag < seen.published; tag++) {
        struct sti_err err = {0};
        int status =
            tag % 2 == 0 ? STI_OK : sti_err_set(&err, STI_E_TIMED_OUT, "%s", request->body);
        handler->published(request, tag, status, 0, (int64_t)tag, &err);
    }

    if (seen.has_subscribed) {
        const struct sti_record record = {.value = (const uint8_t *)request->body,
                                          .value_len = (uint32_t)request->body_len};
        handler->record(request, request->segments[1], 0, &record);
    }
    if (seen.status == 0) {
        handler->synced(request);
    }
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    if (len == 0) {
        return 0;
    }

    char *target = take_line(&data, &len);
    char *type = take_line(&data, &len);
    char *accept = take_line(&data, &len);
    char *body = calloc(1, len + 1), *response = NULL;
    FUZZ_EXPECT(body != NULL);
    memcpy(body, data, len);

    json_error_t why;
    json_t *parsed = json_loadb(body, len, DECODE_ALL, &why);
    compare_parsers((struct records_span){body, len}, parsed, &why);

    size_t response_len;
    memset(&seen, 0, sizeof seen);
    seen.response = open_memstream(&response, &response_len);
    if (records_format_of(type) == RECORDS_ENVELOPE_JSON) {
        seen.records = json_object_get(parsed, "records");
    }

    struct records_conf conf = {.records_max = 8, .response_bytes_max = 1024, .wait_ms_max = 1000};
    struct records_state state = {0};
    const char *segments[PARTS_MAX + 1] = {0};
    struct sti_http_field parameters[PARTS_MAX];
    const struct sti_http_field headers[] = {{"content-type", type, strlen(type)},
                                             {"accept", accept, strlen(accept)}};
    struct sti_http_request request = {.self = &conf,
                                       .state = &state,
                                       .segments = segments,
                                       .parameters = parameters,
                                       .headers = headers,
                                       .header_count = 2,
                                       .body = body,
                                       .body_len = len,
                                       .respond = on_respond,
                                       .add_header = on_header,
                                       .write = on_write,
                                       .set_timer = on_timer,
                                       .publish = on_publish,
                                       .subscribe = on_subscribe,
                                       .sync = on_sync,
                                       .position = on_position};
    split_target(target, &request, segments, parameters);
    serve(&request);

    FUZZ_EXPECT(fclose(seen.response) == 0);
    check_response(response, response_len, (struct records_span){body, len});

    json_decref(parsed);
    free(response);
    free(body);
    free(accept);
    free(type);
    free(target);
    return 0;
}
