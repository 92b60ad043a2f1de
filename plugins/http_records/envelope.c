/* envelope.c -- reads a body with many records: JSON lines, or the produce call of Confluent's REST
 * proxy, version 2.
 *
 *     {"value_schema_id": N, "records": [{"key": K, "value": V, "partition": P,
 *                                         "timestamp": MS, "headers": [{"key": H, "value": B}]}]}
 *
 * The source is the "REST Proxy API Reference", POST /topics/(string:topic_name). Timestamps and
 * headers are those of Strimzi's bridge, so B is in Base64. In the binary format K and V are too. In
 * the others they are any JSON, and its text is what is stored or encoded: the key "a" has three
 * bytes. null or a missing member means a null key or value. An unknown member is an error, because
 * what it says would be lost.
 *
 * The body is read once. A record points into it, unless its bytes must change.
 */
#include "post.h"
#include "streamit/base64.h"
#include "streamit/text.h"

#define NAME(text)                                                                                 \
    {                                                                                              \
        text, sizeof(text) - 1                                                                     \
    }

enum { QUOTED_NAME_MAX = 128 }; /* the longest name that we know, with each letter escaped */

/* A function returns false after a syntax error, with `err`, or after it has responded. */
struct reader {
    struct records_post *post;
    struct sti_json_scanner in;
    struct sti_err err;
    bool has_responded;
};

/* The members that an object may have. */
struct shape {
    const char *summary;
    struct records_span names[6]; /* an empty one follows the last */
};

/* An object that is being read. */
struct object {
    const struct shape *shape;
    size_t count;
    unsigned seen; /* a bit for each name */
    size_t member; /* the index of the name whose value is next */
    bool has_failed;
};

STI_PRINTF(2, 3) static bool invalid(struct reader *reader, const char *fmt, ...)
{
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(reader->err.msg, sizeof reader->err.msg, fmt, args);
    va_end(args);
    return false;
}

static bool span_is(struct records_span span, const char *text)
{
    return span.len == strlen(text) && memcmp(span.data, text, span.len) == 0;
}

/* Where the next bytes go that differ from the body's. They are never longer than their JSON. */
static char *scratch_of(struct reader *reader)
{
    struct records_post *post = reader->post;

    if (post->scratch == NULL) {
        post->scratch = records_post_resize(post, NULL, 0, post->body.len);
        reader->has_responded = post->scratch == NULL;
    }
    return post->scratch == NULL ? NULL : post->scratch + post->scratch_len;
}

static struct records_span scratch_keep(const struct reader *reader, size_t len)
{
    struct records_post *post = reader->post;

    post->scratch_len += len;
    return (struct records_span){post->scratch + post->scratch_len - len, len};
}

/* ---- objects --------------------------------------------------------------------------------- */

static bool name_find(struct object *object, struct records_span name)
{
    const struct records_span *names = object->shape->names;

    for (size_t i = 0; names[i].len > 0; i++) {
        if (names[i].len == name.len && memcmp(names[i].data, name.data, name.len) == 0) {
            object->member = i;
            return true;
        }
    }
    return false;
}

static bool name_read(struct reader *reader, struct object *object)
{
    struct records_span quoted;
    char text[QUOTED_NAME_MAX];

    if (!sti_json_name(&reader->in, &quoted.data, &quoted.len)) {
        return false;
    }

    struct records_span name = {quoted.data + 1, quoted.len - 2};
    if (!name_find(object, name) &&
        (quoted.len > sizeof text ||
         !name_find(object, (struct records_span){text, records_json_unquote(quoted, text)}))) {
        return invalid(reader, "unknown member \"%.*s\": expected %s",
                       name.len < 40 ? (int)name.len : 40, name.data, object->shape->summary);
    }

    if ((object->seen & 1U << object->member) != 0) {
        return invalid(reader, "\"%s\" is given twice", object->shape->names[object->member].data);
    }
    object->seen |= 1U << object->member;
    return true;
}

/* Go to the value of the next member. @return false at the end, or with `has_failed` */
static bool member_next(struct reader *reader, struct object *object)
{
    if (object->count == 0 && !sti_json_take(&reader->in, '{')) {
        object->has_failed = true;
        return invalid(reader, "expected an object with %s", object->shape->summary);
    }
    if (!sti_json_more(&reader->in, object->count++, '}')) {
        object->has_failed = reader->in.expected != NULL;
        return false;
    }

    object->has_failed = !name_read(reader, object);
    return !object->has_failed;
}

/* ---- keys, values and numbers. For null, each function leaves its result alone. */

static bool text_read(struct reader *reader, const char *name, struct records_span *out)
{
    struct records_span json;
    if (!sti_json_value(&reader->in, &json.data, &json.len)) {
        return false;
    }
    if (json.data[0] != '"') {
        return span_is(json, "null") || invalid(reader, "\"%s\" must be a string", name);
    }

    char *text = scratch_of(reader);
    if (text != NULL) {
        *out = scratch_keep(reader, records_json_unquote(json, text));
    }
    return text != NULL;
}

/* RFC 4648, section 4. The padding may be missing; it then takes the room of the quotes. */
static bool base64_read(struct reader *reader, const char *advice, struct records_span *out)
{
    struct records_span json;
    if (!sti_json_value(&reader->in, &json.data, &json.len)) {
        return false;
    }
    if (span_is(json, "null")) {
        return true;
    }

    char *text = scratch_of(reader);
    if (text == NULL) {
        return false;
    }

    size_t len = json.data[0] == '"' ? records_json_unquote(json, text) : 1;
    if (len % 4 >= 2 && text[len - 1] != '=') {
        text[len] = text[len + 1] = '=';
        len += 4 - len % 4;
    }
    if (len % 4 != 0 || !sti_base64_decode(text, &len, text, len)) {
        return invalid(reader, "%s", advice);
    }

    *out = scratch_keep(reader, len);
    return true;
}

/* Clients spell the same key in different ways, and its bytes choose the partition. */
static bool part_read(struct reader *reader, enum records_part part, struct records_span *out)
{
#define NOT_BASE64(name)                                                                           \
    "\"" name "\" is not a string in Base64; to send JSON, use the Content-Type "                  \
    "application/vnd.kafka.json.v2+json"

    if (reader->post->format == RECORDS_ENVELOPE_BINARY) {
        return base64_read(reader, part == RECORDS_KEY ? NOT_BASE64("key") : NOT_BASE64("value"),
                           out);
    }

    struct records_span json;
    if (!sti_json_value(&reader->in, &json.data, &json.len)) {
        return false;
    }
    if (span_is(json, "null")) {
        return true;
    }

    bool respells = part == RECORDS_KEY && memchr(json.data, '\\', json.len) != NULL;
    if (!respells && !reader->in.has_space) {
        *out = json;
        return true;
    }

    char *text = scratch_of(reader);
    if (text != NULL) {
        *out = scratch_keep(reader, records_json_compact(json, respells, text));
    }
    return text != NULL;
}

static bool number_read(struct reader *reader, const char *name, int64_t min, int64_t max,
                        int64_t *out)
{
    struct records_span json;
    if (!sti_json_value(&reader->in, &json.data, &json.len)) {
        return false;
    }

    return span_is(json, "null") || (records_parse_number(json, max, out) && *out >= min) ||
           invalid(reader, "\"%s\" must be a number from %lld to %lld", name, (long long)min,
                   (long long)max);
}

/* Read an array, or null. `read` takes one element. */
static bool array_read(struct reader *reader, const char *name, bool (*read)(struct reader *reader))
{
    struct records_span json;
    if (!sti_json_take(&reader->in, '[')) {
        return sti_json_value(&reader->in, &json.data, &json.len) &&
               (span_is(json, "null") || invalid(reader, "\"%s\" must be an array", name));
    }

    for (size_t i = 0; sti_json_more(&reader->in, i, ']'); i++) {
        if (!read(reader)) {
            (void)sti_err_wrap(&reader->err, STI_E_INVALID_ARGUMENT, "%s[%zu]", name, i);
            return false;
        }
    }
    return reader->in.expected == NULL;
}

/* ---- records --------------------------------------------------------------------------------- */

/* Version 3 of the REST proxy, and our reads, say "name" where Strimzi's bridge says "key". */
static bool header_read(struct reader *reader)
{
    enum { KEY, NAME_OF_V3, VALUE };
    static const struct shape shape = {"\"key\" and \"value\"",
                                       {NAME("key"), NAME("name"), NAME("value")}};
    struct object object = {.shape = &shape};
    struct records_span name = {0}, value = {0};

    while (member_next(reader, &object)) {
        bool is_read = object.member == VALUE
                           ? base64_read(reader, "\"value\" is not a string in Base64", &value)
                           : text_read(reader, "key", &name);
        if (!is_read) {
            return false;
        }
    }
    if (object.has_failed) {
        return false;
    }

    const unsigned both = 1U << KEY | 1U << NAME_OF_V3;
    if (name.data == NULL || (object.seen & both) == both) {
        return invalid(reader, "a header needs one \"key\"");
    }

    struct sti_record_header *header = records_post_add_header(reader->post);
    reader->has_responded = header == NULL;
    if (header != NULL) {
        *header = (struct sti_record_header){name.data, value.data, (uint32_t)name.len,
                                             (uint32_t)value.len};
    }
    return header != NULL;
}

static bool record_read(struct reader *reader)
{
    enum { PARTITION = RECORDS_PARTS, TIMESTAMP, HEADERS };
    static const struct shape shape = {
        "\"key\", \"value\", \"partition\", \"timestamp\" or \"headers\"",
        {NAME("key"), NAME("value"), NAME("partition"), NAME("timestamp"), NAME("headers")}};
    struct records_post *post = reader->post;
    struct object object = {.shape = &shape};
    size_t headers_before = post->header_count;
    int64_t partition = post->defaults.partition;

    struct records_item *item = records_post_add(post);
    bool is_read = item != NULL;
    reader->has_responded = !is_read;

    while (is_read && member_next(reader, &object)) {
        if (object.member < RECORDS_PARTS) {
            is_read =
                part_read(reader, (enum records_part)object.member, &item->parts[object.member]);
        } else if (object.member == PARTITION) {
            is_read = number_read(reader, "partition", 0, INT32_MAX, &partition);
        } else if (object.member == TIMESTAMP) {
            is_read = number_read(reader, "timestamp", 1, INT64_MAX, &item->timestamp_ms);
        } else {
            is_read = array_read(reader, "headers", header_read);
        }
    }
    if (!is_read || object.has_failed) {
        return false;
    }

    /* Some clients leave out the null value of a tombstone, but a tombstone has a key. */
    if ((object.seen & 1U << RECORDS_VALUE) == 0 && item->parts[RECORDS_KEY].data == NULL) {
        return invalid(reader, "\"value\" is missing");
    }
    if (item->partition >= 0 && partition != item->partition) {
        return invalid(reader, "it has another \"partition\" than the path, which names %d",
                       item->partition);
    }

    item->partition = (int32_t)partition;
    item->header_count = (uint32_t)(post->header_count - headers_before);
    return true;
}

/* ---- the body -------------------------------------------------------------------------------- */

/* Many scripts send the id as a string. Clients that have one type for all formats send 0. */
static bool schema_id_read(struct reader *reader, const char *name, uint32_t *out)
{
    struct records_span json;
    int64_t id = 0;

    if (!sti_json_value(&reader->in, &json.data, &json.len)) {
        return false;
    }

    bool is_absent = span_is(json, "null") || span_is(json, "\"\"");
    if (json.data[0] == '"') {
        json = (struct records_span){json.data + 1, json.len - 2};
    }
    if (!is_absent && !records_parse_number(json, INT32_MAX, &id)) {
        return invalid(reader, "\"%s\" must be a number from 1 to %d", name, INT32_MAX);
    }

    *out = (uint32_t)id;
    return true;
}

static bool body_read(struct reader *reader)
{
    enum { IDS = RECORDS_PARTS, RECORDS = 2 * RECORDS_PARTS };
    static const struct shape shape = {"\"records\"",
                                       {NAME("key_schema"), NAME("value_schema"),
                                        NAME("key_schema_id"), NAME("value_schema_id"),
                                        NAME("records")}};
    struct records_post *post = reader->post;
    struct object object = {.shape = &shape};

    while (member_next(reader, &object)) {
        const char *name = shape.names[object.member].data;
        if (object.member == RECORDS) {
            if (!array_read(reader, name, record_read)) {
                return false;
            }
            continue;
        }

        struct records_schema *schema = &post->schemas[object.member % RECORDS_PARTS];
        if (object.member < IDS ? !text_read(reader, name, &schema->text)
                                : !schema_id_read(reader, name, &schema->id)) {
            return false;
        }
        if ((schema->id != 0 || schema->text.len > 0) && !records_has_schemas(post->format)) {
            return invalid(reader,
                           "\"%s\" needs the Content-Type application/vnd.kafka.avro.v2+json, or "
                           "the like with jsonschema or protobuf",
                           name);
        }
    }

    if (object.has_failed) {
        (void)sti_err_wrap(&reader->err, STI_E_INVALID_ARGUMENT, "the body");
        return false;
    }
    return post->count > 0 ||
           invalid(reader, "the body needs an array \"records\" that is not empty");
}

static bool text_trim(struct records_post *post)
{
    const char *refusal = sti_text_trim(&post->body.data, &post->body.len);

    if (refusal != NULL) {
        records_refuse(post->request, 400, "the body: %s", refusal);
    }
    return refusal == NULL;
}

bool records_envelope_read(struct records_post *post)
{
    if (!text_trim(post)) {
        return false;
    }

    struct reader reader = {.post = post,
                            .in = {.at = post->body.data, .end = post->body.data + post->body.len}};
    if (body_read(&reader) && reader.in.at == reader.in.end) {
        return true;
    }
    if (reader.has_responded) {
        return false;
    }

    /* A mistake in the syntax may have caused the other one. */
    struct sti_err syntax;
    if (records_json_check(post->body, &(struct records_span){0}, &syntax) != STI_OK) {
        records_refuse(post->request, 422, "the body is %s", syntax.msg);
    } else {
        records_refuse(post->request, 422, "%s", reader.err.msg);
    }
    return false;
}

bool records_lines_read(struct records_post *post)
{
    if (!text_trim(post)) {
        return false;
    }

    const char *at = post->body.data, *end = at + post->body.len;
    for (size_t number = 1; at < end; number++) {
        const char *newline = memchr(at, '\n', (size_t)(end - at));
        struct records_span line = {at, (size_t)((newline != NULL ? newline : end) - at)};
        at += line.len + (newline != NULL);

        /* Files that were joined may each have a byte order mark. */
        (void)sti_text_trim(&line.data, &line.len);
        if (line.len == 0) {
            continue;
        }

        struct records_item *item = records_post_add(post);
        struct sti_err err;
        if (item == NULL) {
            return false;
        }
        if (records_json_check(line, &item->parts[RECORDS_VALUE], &err) != STI_OK) {
            records_refuse(post->request, 422, "line %zu is %s", number, err.msg);
            return false;
        }
    }

    if (post->count == 0) {
        records_refuse(post->request, 422, "the body is empty: expected a JSON value in each line");
    }
    return post->count > 0;
}
