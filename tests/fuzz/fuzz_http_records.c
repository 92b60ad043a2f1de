/* fuzz_http_records.c -- fuzzes the writes of the plugin http_records. Jansson is the oracle.
 *
 *     POST /PATH?QUERY
 *     Content-Type
 *     Accept, and after a tab each further NAME:VALUE
 *     body, to the end of the input
 *
 * This file plays the listener, and for the topic "s" a registry and an encoder that changes nothing.
 * Every request must get one response, which is JSON, and one that is refused must publish nothing.
 * A body must give the same records when it is compressed.
 */
#define ZLIB_CONST
#include <jansson.h>
#include <zlib.h>

#include "fuzz.h"
#include "plugins/http_records/post.h"
#include "streamit/schemas.h"

enum { PARTS_MAX = 8, DECODE_ALL = JSON_DECODE_ANY | JSON_ALLOW_NUL | JSON_DECODE_INT_AS_REAL };
enum { BODY_LEN_MAX = 1 << 16 };

extern const struct sti_plugin sti_plugin_http_records;

/* What the handler has done. */
static struct {
    FILE *response;
    int status, holds;
    bool is_woken, has_lines;
    uint64_t published;
    uLong checksum;        /* of the records */
    const json_t *records; /* those of an envelope with JSON, if Jansson can read it */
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

static void on_hold(const struct sti_http_request *request)
{
    (void)request;
    seen.holds++;
}

static void on_release(const struct sti_http_request *request)
{
    (void)request;
    FUZZ_EXPECT(seen.holds-- > 0);
}

static void on_wake(const struct sti_http_request *request)
{
    (void)request;
    seen.is_woken = true;
}

static int on_charge(const struct sti_http_request *request, size_t len, struct sti_err *err)
{
    (void)request, (void)err;
    FUZZ_EXPECT(len < (size_t)16 * BODY_LEN_MAX);
    return STI_OK;
}

static void checksum_add(const void *data, size_t len)
{
    seen.checksum = len == 0 ? seen.checksum + 1 : crc32_z(seen.checksum, data, len);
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

/* Jansson writes a string with the same escapes as a key must have. */
static void expect_spelling(const json_t *key, const struct sti_gateway_message *message)
{
    char *text = json_is_string(key) ? json_dumps(key, JSON_ENCODE_ANY) : NULL;

    FUZZ_EXPECT(text == NULL || (strlen(text) == message->key_len &&
                                 memcmp(text, message->key, message->key_len) == 0));
    free(text);
}

/* The headers of the record follow those of the request. */
static void expect_headers(const json_t *sent, const struct sti_gateway_message *message)
{
    size_t count = json_array_size(sent);
    FUZZ_EXPECT(count <= message->header_count);

    for (size_t i = 0; i < count; i++) {
        const struct sti_record_header *got = &message->headers[message->header_count - count + i];
        const json_t *name = json_object_get(json_array_get(sent, i), "key");
        name = name != NULL ? name : json_object_get(json_array_get(sent, i), "name");
        FUZZ_EXPECT(json_string_length(name) == got->name_len &&
                    memcmp(json_string_value(name), got->name, got->name_len) == 0);
    }
}

static void on_publish(const struct sti_http_request *request,
                       const struct sti_gateway_message *message, uint64_t tag)
{
    (void)request;
    FUZZ_EXPECT(seen.status == 0 && tag == seen.published++ && message->timestamp_ms >= 0);
    FUZZ_EXPECT(message->partition >= 0 || message->partition == STI_PARTITION_SPREAD);

    checksum_add(message->key, message->key_len);
    checksum_add(message->value, message->value_len);
    for (size_t i = 0; i < message->header_count; i++) {
        checksum_add(message->headers[i].name, message->headers[i].name_len);
        checksum_add(message->headers[i].value, message->headers[i].value_len);
    }

    if (seen.records != NULL) {
        const json_t *record = json_array_get(seen.records, tag);
        expect_member(tag, "key", message->key, message->key_len);
        expect_member(tag, "value", message->value, message->value_len);
        expect_spelling(json_object_get(record, "key"), message);
        expect_headers(json_object_get(record, "headers"), message);
    }
}

/* ---- the node -------------------------------------------------------------------------------- */

static int on_find(void *self, const char *topic, uint64_t since_us, struct sti_topic_schemas *out,
                   struct sti_err *err)
{
    (void)self, (void)since_us, (void)err;
    *out = (struct sti_topic_schemas){.value_id = strcmp(topic, "s") == 0};
    return STI_OK;
}

static void on_add(void *self, const struct sti_schema_addition *addition)
{
    (void)self;
    checksum_add(addition->text, addition->text_len);
    addition->done(addition->arg, addition->text[0] == '{' ? 200 : 422, 2, "it is not valid");
}

static void on_each(void *ctx, const char *iface,
                    void (*visit)(void *arg, const struct sti_binding *binding), void *arg)
{
    static const struct sti_schemas registry = {
        .iface = {sizeof registry, STI_SCHEMAS_MAJOR, STI_SCHEMAS_MINOR, STI_SCHEMAS_ID, 0},
        .find = on_find,
        .add = on_add};
    static bool is_retired;
    (void)ctx, (void)iface;

    /* Every other visit meets a reload, and finds no instance. */
    is_retired = !is_retired;
    if (!is_retired) {
        visit(arg, &(struct sti_binding){.vtable = &registry.iface});
    }
}

static uint32_t on_provider_count(void *ctx, const char *iface)
{
    (void)ctx, (void)iface;
    return 1;
}

/* Only a value of one byte does not fit. */
static int on_encode(void *self, struct sti_serde_encode *call, struct sti_err *err)
{
    (void)self, (void)err;

    for (call->next = 0; call->next < call->value_count; call->next++) {
        const struct sti_serde_value *value = &call->values[call->next];
        if (value->json_len == 1) {
            call->status = sti_err_set(&call->err, STI_E_INVALID_ARGUMENT, "it does not fit");
            break;
        }
        call->visit(call, call->next, (const uint8_t *)value->json, value->json_len);
    }

    call->done(call);
    return STI_OK;
}

static int on_authorize(void *self, const struct sti_gateway_access *access, struct sti_err *err)
{
    (void)self, (void)access, (void)err;
    return STI_OK;
}

static uint64_t on_clock(void *ctx, int clock_id)
{
    (void)ctx, (void)clock_id;
    return 1;
}

static struct records_plugin *plugin_get(void)
{
    static const char *const names[] = {"x-kind"};
    static const struct records_conf conf = {
        .records_max = 8, .headers = {1, names}, .parameters = {1, names}};
    static const struct sti_host host = {
        .each = on_each, .provider_count = on_provider_count, .clock_us = on_clock};
    static const struct sti_gateway gateway = {.authorize = on_authorize};
    static const struct sti_serde serde = {.encode = on_encode};
    static struct records_plugin plugin = {.host = &host,
                                           .conf = &conf,
                                           .gateway.vtable = &gateway.iface,
                                           .serde.vtable = &serde.iface,
                                           .mu = PTHREAD_MUTEX_INITIALIZER,
                                           .quiet = PTHREAD_COND_INITIALIZER};
    return &plugin;
}

/* ---- checks ---------------------------------------------------------------------------------- */

/* Jansson refuses some valid JSON: huge numbers, half a surrogate pair, and zeros in names. We
 * refuse only deep nesting. And Jansson takes a zero byte for the end of some texts. */
static void compare_parsers(const char *text, size_t len, const json_t *parsed,
                            const json_error_t *why)
{
    size_t pos;
    const char *expected = sti_json_check(text, len, &pos);

    if (expected != NULL || pos < len) {
        bool is_deep = expected != NULL && strstr(expected, "nesting") != NULL;
        FUZZ_EXPECT(parsed == NULL || is_deep || memchr(text, '\0', len) != NULL);
    } else if (parsed == NULL) {
        enum json_error_code code = json_error_code(why);
        FUZZ_EXPECT(code == json_error_numeric_overflow || code == json_error_null_byte_in_key ||
                    strstr(why->text, "invalid Unicode") != NULL);
    }
}

static void check_response(const char *text, size_t len)
{
    json_t *response = json_loadb(text, len, JSON_ALLOW_NUL | JSON_REJECT_DUPLICATES, NULL);
    FUZZ_EXPECT(response != NULL);

    const json_t *offsets = json_object_get(response, "offsets");
    if (seen.published > 0) {
        /* Every other record has failed. */
        FUZZ_EXPECT(seen.has_lines && seen.published > 1 ? seen.status >= 500 : seen.status == 200);
        FUZZ_EXPECT(seen.published == (offsets != NULL ? json_array_size(offsets) : 1));
        FUZZ_EXPECT(seen.records == NULL || seen.published == json_array_size(seen.records));
    } else {
        FUZZ_EXPECT(seen.status / 100 == 4 && json_is_string(json_object_get(response, "message")));
    }
    json_decref(response);
}

/* ---- the request ----------------------------------------------------------------------------- */

static void split_fields(char *rest, const char *separator, const char *equals,
                         struct sti_http_field *fields, size_t *count)
{
    while (rest != NULL && *count < PARTS_MAX) {
        char *pair = strsep(&rest, separator);
        const char *name = strsep(&pair, equals), *value = pair != NULL ? pair : "";
        fields[(*count)++] = (struct sti_http_field){name, value, strlen(value)};
    }
}

static void split_target(char *rest, struct sti_http_request *request, const char **segments,
                         struct sti_http_field *parameters)
{
    char *path = strsep(&rest, "?");

    (void)strsep(&path, "/");
    while (path != NULL && request->segment_count < PARTS_MAX) {
        segments[request->segment_count++] = strsep(&path, "/");
    }
    split_fields(rest, "&", "=", parameters, &request->parameter_count);
}

/* Run the callbacks that a listener would. Every second record fails, with the body as the reason.
 * @return the checksum of the records */
static uLong serve(struct sti_http_request request, const json_t *records)
{
    const struct sti_http *handler = (const void *)sti_plugin_http_records.provides[0];
    struct records_state state = {0};
    char *response = NULL;
    size_t response_len;

    memset(&seen, 0, sizeof seen);
    seen.response = open_memstream(&response, &response_len);
    seen.records = records;
    seen.has_lines = records_format_of(sti_http_header(&request, "content-type")) == RECORDS_LINES;
    request.state = &state;

    handler->request(&request);
    while (seen.is_woken) {
        seen.is_woken = false;
        handler->woken(&request);
    }

    for (uint64_t tag = 0; tag < seen.published; tag++) {
        struct sti_err err = {0};
        int status = tag % 2 == 0 ? STI_OK : sti_err_set(&err, STI_E_TIMED_OUT, "%s", request.body);
        handler->published(&request, tag, status, 0, (int64_t)tag, &err);
    }
    handler->closed(&request);

    FUZZ_EXPECT(fclose(seen.response) == 0 && seen.holds == 0);
    check_response(response, response_len);
    free(response);
    return seen.published > 0 ? seen.checksum : 0;
}

static uLong serve_compressed(struct sti_http_request request, struct sti_http_field *headers)
{
    z_stream stream = {.next_in = (const Bytef *)request.body, .avail_in = (uInt)request.body_len};
    FUZZ_EXPECT(deflateInit2(&stream, 1, Z_DEFLATED, 16 + 9, 1, Z_DEFAULT_STRATEGY) == Z_OK);

    stream.avail_out = (uInt)deflateBound(&stream, request.body_len);
    char *body = calloc(1, stream.avail_out + 1);
    stream.next_out = (Bytef *)body;
    FUZZ_EXPECT(body != NULL && deflate(&stream, Z_FINISH) == Z_STREAM_END);

    headers[request.header_count++] = (struct sti_http_field){"content-encoding", "gzip", 4};
    request.body = body;
    request.body_len = stream.total_out;
    uLong checksum = serve(request, NULL);

    (void)deflateEnd(&stream);
    free(body);
    return checksum;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    if (len == 0 || len > BODY_LEN_MAX) {
        return 0;
    }

    char *target = fuzz_line(&data, &len);
    char *type = fuzz_line(&data, &len);
    char *accept = fuzz_line(&data, &len), *others = accept;
    char *body = calloc(1, len + 1);
    FUZZ_EXPECT(body != NULL);
    memcpy(body, data, len);

    json_error_t why;
    json_t *parsed = json_loadb(body, len, DECODE_ALL, &why);
    compare_parsers(body, len, parsed, &why);

    (void)strsep(&others, "\t");
    const char *segments[PARTS_MAX + 1] = {0};
    struct sti_http_field parameters[PARTS_MAX];
    struct sti_http_field headers[PARTS_MAX + 1] = {{"content-type", type, strlen(type)},
                                                    {"accept", accept, strlen(accept)}};
    struct sti_http_request request = {.self = plugin_get(),
                                       .listener = "http",
                                       .method = "POST",
                                       .segments = segments,
                                       .parameters = parameters,
                                       .headers = headers,
                                       .header_count = 2,
                                       .body = body,
                                       .body_len = len,
                                       .body_len_max = BODY_LEN_MAX,
                                       .respond = on_respond,
                                       .add_header = on_header,
                                       .write = on_write,
                                       .hold = on_hold,
                                       .release = on_release,
                                       .publish = on_publish,
                                       .wake = on_wake,
                                       .charge = on_charge};
    split_target(target, &request, segments, parameters);
    split_fields(others, "\t", ":", headers, &request.header_count);

    bool has_json = records_format_of(type) >= RECORDS_ENVELOPE_JSON;
    uLong checksum = serve(request, has_json ? json_object_get(parsed, "records") : NULL);
    if (sti_http_header(&request, "content-encoding") == NULL) {
        FUZZ_EXPECT(serve_compressed(request, headers) == checksum);
    }

    json_decref(parsed);
    free(body);
    free(accept);
    free(type);
    free(target);
    return 0;
}
