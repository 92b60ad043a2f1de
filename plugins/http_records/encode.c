/* encode.c -- encodes the JSON of a POST with the schemas that it names, or else with those of its
 * topic, as `streamit produce` does.
 *
 *     FINDING ---> REGISTERING ---> ENCODING
 *
 * The node's registry says whether the topic has subjects. It usually answers at once, and without a
 * subject that is all. Otherwise the request waits: on its timer for the registry to catch up, and
 * for other threads to register a schema and to encode. If the registry cannot tell, the request
 * fails, because one record of plain JSON stops the consumers of an Avro topic.
 */
#include "post.h"
#include "streamit/minmax.h"
#include "streamit/schemas.h"

enum { PAUSE_MS_MAX = 50, FIND_US_MAX = 30 * 1000 * 1000 };

static const char *const part_names[RECORDS_PARTS] = {"key", "value"};

static const char *topic_of(const struct records_post *post)
{
    return post->request->segments[1];
}

static bool has_part(const struct records_post *post, enum records_part part)
{
    for (size_t i = 0; i < post->count; i++) {
        if (post->items[i].parts[part].data != NULL) {
            return true;
        }
    }
    return false;
}

static bool lacks_schema(const struct records_post *post, enum records_part part)
{
    return post->schemas[part].id == 0 && post->schemas[part].text.len == 0 && has_part(post, part);
}

/* True if a body that is not called JSON begins with the ID of the topic's schema. Its sender has
 * encoded it, so the encoder only checks it. */
static bool is_encoded(const struct records_post *post)
{
    uint32_t wanted = post->schemas[RECORDS_VALUE].id;
    struct sti_schema_id id;

    return (post->format == RECORDS_UNTYPED || post->format == RECORDS_OTHER) && wanted != 0 &&
           sti_schema_id_parse((const uint8_t *)post->body.data, post->body.len, &id) > 0 &&
           !id.has_guid && id.number == wanted;
}

/* ---- waiting for another thread -------------------------------------------------------------- */

/* The second hold keeps the request waiting between the end of the call and `woken`. */
static void wait_begin(struct records_post *post)
{
    post->refs++;
    post->encoder.is_waiting = true;
    post->encoder.has_result = false;
    post->request->hold(post->request);
    records_call_begin(post->request, &post->encoder.client);
}

/* Any thread. */
static void wait_end(struct records_post *post)
{
    const struct sti_http_request *request = post->request;

    post->encoder.has_result = true;
    request->wake(request);
    records_post_unref(post);
    records_call_end(request);
}

STI_PRINTF(3, 4)
static void refusal_set(struct records_post *post, int status, const char *fmt, ...)
{
    va_list args;

    va_start(args, fmt);
    (void)vsnprintf(post->encoder.refusal, sizeof post->encoder.refusal, fmt, args);
    va_end(args);
    post->encoder.status = status;
}

void records_encode_cancel(struct records_post *post)
{
    if (post->encoder.is_waiting) {
        __atomic_store_n(&post->encoder.client.cancelled, 1, __ATOMIC_RELAXED);
        post->request->release(post->request);
    }
}

/* ---- the registry ---------------------------------------------------------------------------- */

/* A binding would keep a reload from replacing the registry, so it is called during a visit. */
struct question {
    struct records_post *post;
    const struct sti_schema_addition *addition; /* NULL: find the topic's schemas */
    uint32_t visited;
    bool is_asked;
    int status;
    struct sti_topic_schemas found;
    struct sti_err *err;
};

static void registry_visit(void *arg, const struct sti_binding *binding)
{
    struct question *question = arg;
    const struct sti_schemas *schemas = sti_schemas_of(binding);

    question->visited++;
    if (question->is_asked || schemas->iface.major != STI_SCHEMAS_MAJOR ||
        !STI_IFACE_HAS(schemas, add)) {
        return;
    }

    question->is_asked = true;
    if (question->addition != NULL) {
        schemas->add(binding->self, question->addition);
    } else {
        question->status =
            schemas->find(binding->self, topic_of(question->post), question->post->encoder.began_us,
                          &question->found, question->err);
    }
}

/* A visit that began before a reload may meet only the retired registry. The next one finds its
 * successor. */
static void registry_ask(const struct sti_host *host, struct question *question)
{
    for (int round = 0; round < 2 && !question->is_asked; round++) {
        question->visited = 0;
        host->each(host->ctx, STI_SCHEMAS_ID, registry_visit, question);
    }
}

/* @return as sti_schemas.find. Without a registry, no topic has a schema */
static int topic_schemas_find(struct records_post *post, struct sti_err *err)
{
    const struct sti_host *host = records_plugin_of(post->request)->host;
    struct question question = {.post = post, .err = err};

    registry_ask(host, &question);
    if (!question.is_asked && host->node_state(host->ctx) != STI_NODE_READY &&
        question.visited < host->provider_count(host->ctx, STI_SCHEMAS_ID)) {
        return sti_err_set(err, STI_E_THROTTLED, "the node is starting or stopping");
    }

    const uint32_t ids[RECORDS_PARTS] = {question.found.key_id, question.found.value_id};
    for (enum records_part part = 0; part < RECORDS_PARTS; part++) {
        if (ids[part] != 0 && lacks_schema(post, part)) {
            post->schemas[part] = (struct records_schema){.id = ids[part], .is_of_topic = true};
        }
    }
    return question.status;
}

/* @return true if the request has all schemas that it can have */
static bool schemas_find(struct records_post *post)
{
    struct records_encoder *encoder = &post->encoder;
    const struct sti_http_request *request = post->request;
    uint64_t now_us = sti_now_us(records_plugin_of(request)->host);
    struct sti_err err;

    encoder->began_us = encoder->began_us == 0 ? now_us : encoder->began_us;
    bool must_ask = lacks_schema(post, RECORDS_VALUE) || lacks_schema(post, RECORDS_KEY);
    int rc = must_ask ? topic_schemas_find(post, &err) : STI_OK;

    if (rc == STI_E_THROTTLED && now_us - encoder->began_us < FIND_US_MAX) {
        if (records_post_charge(post, 0)) {
            encoder->pause_ms = MIN(2 * encoder->pause_ms + 1, PAUSE_MS_MAX);
            request->set_timer(request, encoder->pause_ms);
        }
    } else if (rc != STI_OK) {
        records_refuse(request, 503, "the topic may have a schema, but the registry is away: %s",
                       err.msg);
    }
    return rc == STI_OK;
}

/* Only a writer of the topic may learn anything about its schemas from an error. */
static bool writer_check(const struct records_post *post)
{
    const struct sti_http_request *request = post->request;
    const struct sti_binding *gateway = &records_plugin_of(request)->gateway;
    const struct sti_gateway_access access = {.struct_size = sizeof access,
                                              .operation = STI_GATEWAY_WRITE,
                                              .principal = request->principal,
                                              .peer = request->peer,
                                              .listener = request->listener,
                                              .topic = topic_of(post)};
    struct records_writer out = {.request = request};
    struct sti_err err;

    if (sti_gateway_of(gateway)->authorize(gateway->self, &access, &err) == STI_OK) {
        return true;
    }

    err.traits &= ~STI_TRAIT_INDEFINITE;
    records_write(&out, "{");
    records_respond_error(&out, &err);
    return false;
}

/* Check all that can be known before a schema is registered. */
static bool schemas_check(struct records_post *post)
{
    const struct sti_http_request *request = post->request;

    if (!writer_check(post)) {
        return false;
    }

    if (post->format == RECORDS_OTHER && post->schemas[RECORDS_VALUE].id != 0 &&
        !is_encoded(post)) {
        records_refuse(request, 415,
                       "the topic has a schema: send " RECORDS_JSON ", or " RECORDS_BYTES
                       " to store the bytes as they are");
        return false;
    }

    for (enum records_part part = 0; part < RECORDS_PARTS; part++) {
        const char *name = part_names[part];
        if (records_has_schemas(post->format) && lacks_schema(post, part)) {
            records_refuse(request, 422,
                           "the request has %ss, but neither %s_schema nor %s_schema_id, and this "
                           "node knows no subject %s-%s",
                           name, name, name, topic_of(post), name);
            return false;
        }
    }

    if (records_plugin_of(request)->serde.vtable == NULL) {
        records_refuse(request, 503, "records with a schema need the plugin serde");
        return false;
    }
    return records_post_charge(post, post->count * RECORDS_PARTS * sizeof(struct sti_serde_value));
}

static void on_registered(void *arg, int status, uint32_t id, const char *message)
{
    struct records_post *post = arg;
    enum records_part part = post->encoder.part;

    if (status == 200) {
        post->schemas[part].id = id;
        post->encoder.call.has_own_ids = true;
    } else {
        refusal_set(post, status >= 500 ? 503 : status, "%s_schema: %s", part_names[part], message);
    }
    wait_end(post);
}

static void schema_register(struct records_post *post, enum records_part part)
{
    const struct sti_http_request *request = post->request;
    const struct sti_host *host = records_plugin_of(request)->host;
    const char *other_type = post->format == RECORDS_ENVELOPE_PROTOBUF ? "PROTOBUF" : "JSON";
    char subject[300];

    (void)snprintf(subject, sizeof subject, "%s-%s", topic_of(post), part_names[part]);
    const struct sti_schema_addition addition = {
        .struct_size = sizeof addition,
        .text = post->schemas[part].text.data,
        .text_len = (uint32_t)post->schemas[part].text.len,
        .subject = subject,
        .type = post->format == RECORDS_ENVELOPE_AVRO ? "AVRO" : other_type,
        .caller = {request->principal, request->peer, request->listener},
        .done = on_registered,
        .arg = post};
    struct question question = {.post = post, .addition = &addition};

    post->encoder.part = part;
    wait_begin(post);
    registry_ask(host, &question);
    if (!question.is_asked) {
        on_registered(post, 503, 0,
                      "the plugin schema_registry does not run on this node; with an outside "
                      "registry, send the id of the schema");
    }
}

/* ---- encoding -------------------------------------------------------------------------------- */

/* Keys and values with a schema are numbered together. Find the first one from `place` on.
 * @return NULL after the last one */
static struct records_span *part_next(const struct records_post *post, size_t *place)
{
    for (; *place < post->count * RECORDS_PARTS; ++*place) {
        size_t part = *place % RECORDS_PARTS;
        struct records_span *span = &post->items[*place / RECORDS_PARTS].parts[part];
        if (post->schemas[part].id != 0 && span->data != NULL) {
            return span;
        }
    }
    return NULL;
}

/* The defaults of a schema can make a value much longer than its JSON. */
static void on_value(struct sti_serde_encode *call, uint32_t index, const uint8_t *data, size_t len)
{
    struct records_post *post = call->user;
    struct records_encoder *encoder = &post->encoder;
    size_t len_max = post->request->body_len_max;

    if (encoder->status != 0) {
        return;
    }

    char *room = NULL;
    if (encoder->encoded.len - index * sizeof len + len > len_max) {
        refusal_set(post, 413, "the encoded records are larger than %zu bytes: send fewer at once",
                    len_max);
    } else if ((room = sti_string_extend(&encoder->encoded, sizeof len + len)) == NULL) {
        refusal_set(post, 503, "no memory for the encoded records");
    }

    if (room == NULL) {
        __atomic_store_n(&encoder->client.cancelled, 1, __ATOMIC_RELAXED);
        return;
    }
    memcpy(room, &len, sizeof len);
    memcpy(room + sizeof len, data, len);
}

/* The number of the line of the body that has a record of JSON lines. */
static size_t line_of(const struct records_post *post, const struct records_item *item)
{
    size_t number = 1;

    for (const char *at = post->body.data; at < item->parts[RECORDS_VALUE].data; at++) {
        number += *at == '\n';
    }
    return number;
}

static void misfit_explain(struct records_post *post, const struct sti_serde_encode *call)
{
    char record[32] = "";
    size_t place = 0;

    for (uint32_t i = 0; part_next(post, &place) != NULL && i < call->next; i++) {
        place++;
    }
    if (post->format == RECORDS_LINES) {
        (void)snprintf(record, sizeof record,
                       "line %zu: ", line_of(post, &post->items[place / RECORDS_PARTS]));
    } else if (records_is_envelope(post->format)) {
        (void)snprintf(record, sizeof record, "records[%zu]: ", place / RECORDS_PARTS);
    }

    bool is_of_topic = post->schemas[place % RECORDS_PARTS].is_of_topic;
    bool may_be_raw = post->format == RECORDS_UNTYPED && strstr(call->err.msg, "not JSON") != NULL;
    refusal_set(post, call->status == STI_E_MESSAGE_TOO_LARGE ? 413 : 422, "%s%s%s%s", record,
                is_of_topic ? "the topic has a schema: " : "", call->err.msg,
                may_be_raw ? "; for raw bytes, use the Content-Type " RECORDS_BYTES : "");
}

static void on_encoded(struct sti_serde_encode *call)
{
    struct records_post *post = call->user;
    int status = call->status;

    if (status == STI_OK || post->encoder.status != 0) {
        /* `on_value` has the result. */
    } else if (status == STI_E_INVALID_ARGUMENT || status == STI_E_NOT_FOUND ||
               status == STI_E_MESSAGE_TOO_LARGE) {
        misfit_explain(post, call);
    } else {
        refusal_set(post, sti_http_status_of(&(struct sti_err){.code = status}),
                    "the records cannot be encoded: %s", call->err.msg);
    }
    wait_end(post);
}

static void encoding_begin(struct records_post *post)
{
    const struct sti_binding *serde = &records_plugin_of(post->request)->serde;
    struct records_encoder *encoder = &post->encoder;
    struct sti_serde_encode *call = &encoder->call;
    const struct records_span *span;

    encoder->values =
        records_post_resize(post, NULL, 0, post->count * RECORDS_PARTS * sizeof *encoder->values);
    if (encoder->values == NULL) {
        return;
    }

    for (size_t place = 0; (span = part_next(post, &place)) != NULL; place++) {
        const struct records_schema *schema = &post->schemas[place % RECORDS_PARTS];
        call->has_own_ids |= schema->is_of_topic;
        encoder->values[call->value_count++] =
            (struct sti_serde_value){.schema_id = schema->id,
                                     .is_key = place % RECORDS_PARTS == RECORDS_KEY,
                                     .json = span->data,
                                     .json_len = span->len};
    }

    call->struct_size = sizeof *call;
    call->request = &encoder->client;
    call->topic = topic_of(post);
    call->values = encoder->values;
    call->visit = on_value;
    call->done = on_encoded;
    call->user = post;
    call->flags = post->format == RECORDS_ENVELOPE_AVRO ? STI_SERDE_AVRO_JSON : 0;

    wait_begin(post);
    int rc = call->value_count == 0 ? STI_OK
                                    : sti_serde_of(serde)->encode(serde->self, call, &call->err);
    if (rc != STI_OK || call->value_count == 0) {
        call->status = rc;
        on_encoded(call);
    }
}

/* Let the records point to their encoded keys and values. */
static void encoding_end(struct records_post *post)
{
    const char *at = post->encoder.encoded.data;
    struct records_span *span;

    for (size_t place = 0; (span = part_next(post, &place)) != NULL; place++) {
        memcpy(&span->len, at, sizeof span->len);
        span->data = at + sizeof span->len;
        at = span->data + span->len;
    }

    /* The first header of a single record is its content type, which is no longer true. */
    if (records_is_single(post->format) && post->schemas[RECORDS_VALUE].id != 0 &&
        !is_encoded(post) && sti_http_header(post->request, "content-type") != NULL) {
        post->header_count = --post->shared_count;
        memmove(post->headers, post->headers + 1, post->header_count * sizeof *post->headers);
    }
}

bool records_encode(struct records_post *post)
{
    struct records_encoder *encoder = &post->encoder;

    if (post->format == RECORDS_RAW || post->format == RECORDS_ENVELOPE_BINARY) {
        return true;
    }

    if (encoder->is_waiting) {
        if (!encoder->has_result) {
            return false;
        }
        encoder->is_waiting = false;
        post->request->release(post->request);
    }
    if (encoder->status != 0) {
        records_refuse(post->request, encoder->status, "%s", encoder->refusal);
        return false;
    }

    if (encoder->stage == RECORDS_FINDING) {
        if (!schemas_find(post)) {
            return false;
        }
        if (!records_has_schemas(post->format) && post->schemas[RECORDS_KEY].id == 0 &&
            post->schemas[RECORDS_VALUE].id == 0) {
            return true;
        }
        if (!schemas_check(post)) {
            return false;
        }
        encoder->stage = RECORDS_REGISTERING;
    }

    if (encoder->stage == RECORDS_ENCODING) {
        encoding_end(post);
        return true;
    }

    /* As in the REST proxy, an id takes precedence over a text. */
    for (enum records_part part = 0; part < RECORDS_PARTS; part++) {
        if (post->schemas[part].id == 0 && post->schemas[part].text.len > 0) {
            schema_register(post, part);
            return false;
        }
    }

    encoder->stage = RECORDS_ENCODING;
    encoding_begin(post);
    return false;
}
