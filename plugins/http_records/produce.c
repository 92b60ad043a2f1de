/* produce.c -- POST: stores the records of a body, and responds with their results. See post.h.
 *
 * Each record has a result of its own. Results come in the order of the records, so they go straight
 * into the response. A client of the REST proxy reads them, so it gets 200 if any record is stored.
 * A sender of JSON lines reads only the status, so it gets 200 only if all are.
 */
#include <ctype.h>

#include "post.h"
#include "streamit/text.h"

/* The codes that the REST proxy documents for one record. */
enum { NOT_RETRIABLE = 1, RETRIABLE = 2 };

enum { RESULT_LEN_MAX = 128, PENDING_BYTES = 8192 };

#define PUT(at, literal) ((char *)memcpy(at, literal, sizeof(literal) - 1) + sizeof(literal) - 1)

/* ---- the memory of a post -------------------------------------------------------------------- */

void *records_post_resize(struct records_post *post, void *memory, size_t old_len, size_t len)
{
    void *resized = realloc(memory, len);

    if (resized == NULL) {
        records_refuse(post->request, 503, "no memory for %zu bytes", len);
    } else {
        post->bytes += len - old_len;
    }
    return resized;
}

bool records_post_charge(struct records_post *post, size_t more)
{
    struct sti_err err;

    int rc = post->request->charge(post->request, post->bytes + more, &err);
    if (rc != STI_OK) {
        records_refuse(post->request, 429, "%s", err.msg);
    }
    return rc == STI_OK;
}

/* Make room for one more element in a full array. @return NULL after an error */
static void *array_grow(struct records_post *post, void *array, size_t *capacity, size_t size)
{
    size_t wanted = 2 * *capacity + 1;

    array = records_post_resize(post, array, *capacity * size, wanted * size);
    *capacity = array != NULL ? wanted : *capacity;
    return array;
}

struct records_item *records_post_add(struct records_post *post)
{
    int64_t records_max = records_conf_of(post->request)->records_max;

    if (post->count == (size_t)records_max) {
        records_refuse(post->request, 413,
                       "the request has too many records: records_max is %lld; send fewer at once",
                       (long long)records_max);
        return NULL;
    }

    if (post->count == post->capacity) {
        struct records_item *items = array_grow(post, post->items, &post->capacity, sizeof *items);
        if (items == NULL) {
            return NULL;
        }
        post->items = items;
    }

    post->items[post->count] = post->defaults;
    return &post->items[post->count++];
}

struct sti_record_header *records_post_add_header(struct records_post *post)
{
    if (post->header_count == post->header_capacity) {
        struct sti_record_header *headers =
            array_grow(post, post->headers, &post->header_capacity, sizeof *headers);
        if (headers == NULL) {
            return NULL;
        }
        post->headers = headers;
    }
    return &post->headers[post->header_count++];
}

static void records_free(struct records_post *post)
{
    free(post->inflated);
    free(post->scratch);
    free(post->field_text);
    free(post->items);
    free(post->headers);
    free(post->encoder.values);
    free(post->encoder.encoded.data);
}

void records_post_unref(struct records_post *post)
{
    if (atomic_fetch_sub(&post->refs, 1) != 1) {
        return;
    }

    if (!post->is_published) {
        records_free(post);
    }
    free(post);
}

/* ---- from the body to the listener ----------------------------------------------------------- */

/* Each record repeats what the request says for all, so a small request could become huge. */
static bool repetition_check(const struct records_post *post)
{
    const struct sti_http_request *request = post->request;
    size_t len = post->defaults.parts[RECORDS_KEY].len;

    for (size_t i = 0; i < post->shared_count; i++) {
        len += sizeof *post->headers + post->headers[i].name_len + post->headers[i].value_len;
    }

    bool fits = len * (post->count - 1) <= request->body_len_max;
    if (!fits) {
        records_refuse(request, 413,
                       "each record gets the key and headers of the request, which makes more than "
                       "%zu bytes: send fewer records at once",
                       request->body_len_max);
    }
    return fits;
}

static bool begins_an_object(struct records_span text)
{
    size_t at = 0;

    (void)sti_text_start(&text.data, &text.len);
    while (at < text.len && isspace((unsigned char)text.data[at])) {
        at++;
    }
    return at < text.len && text.data[at] == '{';
}

/* A body that says it is JSON must be, also without a schema. */
static bool document_check(const struct records_post *post)
{
    struct records_span text = post->body, value;
    struct sti_err err;

    (void)sti_text_trim(&text.data, &text.len);
    if (records_json_check(text, &value, &err) == STI_OK) {
        return true;
    }

    const char *newline = memchr(text.data, '\n', text.len);
    text.len = newline != NULL ? (size_t)(newline - text.data) : 0;
    (void)sti_text_trim(&text.data, &text.len);
    records_refuse(post->request, 422, "the body is %s; %s", err.msg,
                   records_json_check(text, &value, NULL) == STI_OK
                       ? "for JSON lines, use the Content-Type application/x-ndjson"
                       : "for raw bytes, use the Content-Type " RECORDS_BYTES);
    return false;
}

static bool single_read(struct records_post *post)
{
    bool is_json = post->format == RECORDS_DOCUMENT ||
                   (post->format == RECORDS_UNTYPED && begins_an_object(post->body));

    /* With a byte order mark, a filter or a consumer would not take the value for JSON. */
    const char *refusal = is_json ? sti_text_start(&post->body.data, &post->body.len) : NULL;
    if (refusal != NULL) {
        records_refuse(post->request, 400, "the body: %s", refusal);
        return false;
    }
    if (post->format == RECORDS_DOCUMENT && !document_check(post)) {
        return false;
    }

    struct records_item *item = records_post_add(post);
    if (item != NULL) {
        item->parts[RECORDS_VALUE] = post->body;
    }
    return item != NULL;
}

static bool records_parse(struct records_post *post)
{
    if (!records_fields_read(post) || !records_body_inflate(post)) {
        return false;
    }

    if (records_is_single(post->format)) {
        return single_read(post);
    }

    bool is_read =
        post->format == RECORDS_LINES ? records_lines_read(post) : records_envelope_read(post);
    return is_read && repetition_check(post);
}

static void records_publish(struct records_post *post)
{
    const struct sti_http_request *request = post->request;
    struct sti_record_header *headers = post->headers;
    struct sti_gateway_message message = {.struct_size = sizeof message,
                                          .topic = request->segments[1]};

    /* From here on, the listener charges for the records. */
    (void)request->charge(request, 0, NULL);

    for (size_t i = 0; i < post->count; i++) {
        const struct records_item *item = &post->items[i];

        message.partition = item->partition;
        message.timestamp_ms = item->timestamp_ms;
        message.key = item->parts[RECORDS_KEY].data;
        message.key_len = item->parts[RECORDS_KEY].len;
        message.value = item->parts[RECORDS_VALUE].data;
        message.value_len = item->parts[RECORDS_VALUE].len;
        message.headers = headers;
        message.header_count = post->shared_count + item->header_count;
        request->publish(request, &message, i);

        /* The shared headers move over this record's own, so that those of the next one follow. */
        if (item->header_count > 0) {
            headers = memmove(headers + item->header_count, headers,
                              post->shared_count * sizeof *headers);
        }
    }

    records_free(post);
    post->is_published = true;
}

/* ---- results --------------------------------------------------------------------------------- */

static char *number_put(char *at, uint64_t number)
{
    size_t len = 1;
    for (uint64_t rest = number; rest >= 10; rest /= 10) {
        len++;
    }

    for (size_t i = len; i > 0; number /= 10) {
        at[--i] = (char)('0' + number % 10);
    }
    return at + len;
}

/* Write an object with the place of a record, and leave it open. */
static char *place_put(char *at, int32_t partition, int64_t offset)
{
    at = number_put(PUT(at, "{\"partition\":"), (uint64_t)partition);
    return number_put(PUT(at, ",\"offset\":"), (uint64_t)offset);
}

static void single_respond(const struct records_post *post, int32_t partition, int64_t offset,
                           const struct sti_err *err)
{
    const struct sti_http_request *request = post->request;

    if (err != NULL) {
        struct records_writer out = {.request = request};
        records_write(&out, "{");
        records_respond_error(&out, err);
        return;
    }

    char text[RESULT_LEN_MAX];
    const char *end = PUT(place_put(text, partition, offset), "}\n");
    request->respond(request, 200, RECORDS_JSON, text, (size_t)(end - text));
}

static void pending_flush(struct records_post *post)
{
    (void)post->request->write(post->request, post->pending, post->pending_len);
    post->pending_len = 0;
}

/* Status 503 tells a client to try again, so the result of the record must too. A full disk has no
 * trait, but a client that gave its records up would lose them. */
static bool may_retry(const struct sti_err *err)
{
    return (err->traits & (STI_TRAIT_RETRIABLE | STI_TRAIT_INDEFINITE)) != 0 ||
           sti_http_status_of(err) == 503;
}

static void failure_write(struct records_post *post, const struct sti_err *err)
{
    struct records_writer out = {.request = post->request};

    records_write(&out, "{\"partition\":null,\"offset\":null,\"error_code\":%d,\"error\":",
                  may_retry(err) ? RETRIABLE : NOT_RETRIABLE);
    records_write_reason(&out, err);
    records_write(&out, "}");
    records_flush(&out);

    /* The status of a refusal promises that the record is not stored, so an unknown outcome wins.
     * And no client may give up a record that a retry would store. */
    if (post->failure.code == STI_OK || (err->traits & STI_TRAIT_INDEFINITE) != 0 ||
        (may_retry(err) && !may_retry(&post->failure))) {
        post->failure = *err;
    }
}

static void results_respond(struct records_post *post)
{
    struct records_writer out = {.request = post->request};

    if (post->stored < (post->format == RECORDS_LINES ? post->count : 1)) {
        if (post->stored > 0) {
            uint32_t traits = post->failure.traits;
            (void)sti_err_wrap(&post->failure, post->failure.code,
                               "only %zu of %zu lines are stored, as `offsets` shows", post->stored,
                               post->count);
            post->failure.traits = traits;
        }
        records_write(&out, "],");
        records_respond_error(&out, &post->failure);
        return;
    }

    for (enum records_part part = 0; part < RECORDS_PARTS; part++) {
        records_write(&out, part == RECORDS_KEY ? "],\"key_schema_id\":" : ",\"value_schema_id\":");
        if (post->schemas[part].id == 0) {
            records_write(&out, "null");
        } else {
            records_write(&out, "%u", post->schemas[part].id);
        }
    }
    records_write(&out, "}");
    records_respond(&out, 200);
}

static void result_add(struct records_post *post, int32_t partition, int64_t offset,
                       const struct sti_err *err)
{
    char *at = post->pending + post->pending_len;

    at = post->results++ == 0 ? PUT(at, "{\"offsets\":[") : PUT(at, ",");
    if (err == NULL) {
        at = PUT(place_put(at, partition, offset), ",\"error_code\":null,\"error\":null}");
        post->stored++;
    }
    post->pending_len = (size_t)(at - post->pending);

    bool is_last = post->results == post->count;
    if (err != NULL || is_last || post->pending_len > PENDING_BYTES - RESULT_LEN_MAX) {
        pending_flush(post);
    }
    if (err != NULL) {
        failure_write(post, err);
    }
    if (is_last) {
        results_respond(post);
    }
}

/* ---- the handler's slots --------------------------------------------------------------------- */

void records_produce(const struct sti_http_request *request, int32_t partition)
{
    struct records_state *state = records_state_of(request);
    const char *type = sti_http_header(request, "content-type");
    enum records_format format = records_format_of(type);

    if (format == RECORDS_UNSUPPORTED) {
        records_refuse(
            request, 415,
            "Content-Type \"%.80s\" is not supported: use application/vnd.kafka.F.v2+json, "
            "where F is json, binary, avro, jsonschema or protobuf",
            type);
        return;
    }

    if (records_is_envelope(format)) {
        const char *response_type = records_negotiate(sti_http_header(request, "accept"));
        if (response_type == NULL) {
            records_refuse(request, 406,
                           "Accept must allow application/vnd.kafka.v2+json or application/json");
            return;
        }
        state->response_type = response_type;
    }

    state->post =
        sti_xmalloc(sizeof *state->post + (records_is_single(format) ? 0 : PENDING_BYTES));
    *state->post = (struct records_post){
        .request = request, .refs = 1, .format = format, .defaults.partition = partition};

    if (records_parse(state->post)) {
        records_produce_continue(request);
    }
}

void records_produce_continue(const struct sti_http_request *request)
{
    struct records_post *post = records_state_of(request)->post;

    if (!post->is_published && records_encode(post)) {
        records_publish(post);
    }
}

void records_published(const struct sti_http_request *request, uint64_t tag, int status,
                       int32_t partition, int64_t offset, const struct sti_err *err)
{
    struct records_post *post = records_state_of(request)->post;
    (void)tag;

    if (records_is_single(post->format)) {
        single_respond(post, partition, offset, status == STI_OK ? NULL : err);
    } else {
        result_add(post, partition, offset, status == STI_OK ? NULL : err);
    }
}

void records_produce_closed(const struct sti_http_request *request)
{
    struct records_post *post = records_state_of(request)->post;

    records_encode_cancel(post);
    records_post_unref(post);
}
