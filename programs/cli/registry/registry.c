/* registry.c -- fetches schemas with Confluent's API, and caches them by id.
 *
 * A failure is cached for RETRY_MS. After a slow failure of the registry, no id is fetched for
 * PAUSE_MS, so that records with many ids do not each wait for a timeout. A full cache is
 * emptied. One lock is held for the whole decoding of a record.
 */
#include "registry.h"

#include <search.h>

#include "lib/base/xalloc.h"
#include "lib/serde/decoding.h"
#include "lib/serde/protobuf/protobuf.h"
#include "rest.h"

enum {
    SCHEMA_BYTES_MAX = 2 << 20,    /* all responses for one id */
    RESPONSE_BYTES_MAX = 64 << 20, /* of `call` */
    REFERENCES_MAX = 256,
    CACHE_BYTES_MAX = 8 << 20, /* for Avro it counts the responses, not the parsed types */
    RETRY_MS = 10000,
    SLOW_MS = 2000,
    PAUSE_MS = 60000
};

enum schema_kind { SCHEMA_FAILED, SCHEMA_AVRO, SCHEMA_JSON, SCHEMA_PROTOBUF };

struct schema {
    uint32_t id;
    enum schema_kind kind;
    struct writer_schema *avro;
    struct proto_schema *protobuf;
    char json_type[16]; /* the `type` at the top of a JSON Schema, if that is one word */
    struct sti_err failure;
    int64_t retry_at_ms;
};

struct registry {
    struct registry_config config;
    pthread_mutex_t mu; /* protects the fields below, and libavro */
    struct rest rest;
    void *cache; /* a tree of struct schema, for tsearch */
    size_t cache_bytes;
    struct sti_err outage;
    int64_t paused_until_ms;
};

/* The requests for one id. */
struct fetch {
    struct registry *registry;
    int64_t deadline_ms;
    size_t bytes;
    json_t *paths; /* an object whose names are the references that were requested */
    json_t *texts; /* for writer_schema_new or proto_schema_new */
    bool is_protobuf;
};

/* ---- fetching ------------------------------------------------------------------------------- */

/* Get a response that has a schema. The caller releases `*out`, also after an error. */
static int document_get(struct fetch *fetch, const char *path, json_t **out, struct sti_err *err)
{
    struct rest_request request = {.call.path = path,
                                   .bytes_max = SCHEMA_BYTES_MAX - fetch->bytes,
                                   .deadline_ms = fetch->deadline_ms};
    struct sti_err why;

    int rc = rest_send(&fetch->registry->rest, &request, out, &why);
    if (rc == STI_E_NOT_FOUND) {
        return sti_err_set(err, rc, "the schema registry does not have %.160s", path);
    }
    if (rc != STI_OK) {
        return sti_err_set(err, rc, "%s", why.msg);
    }

    fetch->bytes += request.received;
    if (!json_is_string(json_object_get(*out, "schema"))) {
        return sti_err_set(err, STI_E_UNAVAILABLE,
                           "the response has no schema: check --schema-registry");
    }
    return STI_OK;
}

static int texts_collect(struct fetch *fetch, const json_t *document, json_int_t id,
                         struct sti_err *err);

static int reference_collect(struct fetch *fetch, const json_t *reference, struct sti_err *err)
{
    const char *subject = json_string_value(json_object_get(reference, "subject"));
    const json_t *version = json_object_get(reference, "version");
    if (subject == NULL || !json_is_integer(version)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a reference lacks its subject or version");
    }

    /* Old records may need a version that was soft-deleted. */
    char *escaped = xcheck(curl_easy_escape(NULL, subject, 0)), *path;
    if (asprintf(&path, "subjects/%s/versions/%lld?deleted=true", escaped,
                 json_integer_value(version)) < 0) {
        xalloc_fail();
    }
    curl_free(escaped);

    /* A type may be defined only once. This also ends a cycle of references. */
    if (json_object_get(fetch->paths, path) != NULL) {
        free(path);
        return STI_OK;
    }
    if (json_object_size(fetch->paths) == REFERENCES_MAX) {
        free(path);
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "there are more than %d references",
                           REFERENCES_MAX);
    }
    (void)json_object_set_new(fetch->paths, path, json_null());

    json_t *document;
    int rc = document_get(fetch, path, &document, err);
    if (rc == STI_OK) {
        rc = texts_collect(fetch, document, json_integer_value(json_object_get(document, "id")),
                           err);
    }

    json_decref(document);
    free(path);
    return rc;
}

/* Append the schemas that a document refers to, and then its own. */
static int texts_collect(struct fetch *fetch, const json_t *document, json_int_t id,
                         struct sti_err *err)
{
    const json_t *references = json_object_get(document, "references");

    for (size_t i = 0; i < json_array_size(references); i++) {
        int rc = reference_collect(fetch, json_array_get(references, i), err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    /* Karapace sends a descriptor only for an id, not for the version of a subject. */
    json_t *serialized = NULL;
    int rc = STI_OK;
    if (fetch->is_protobuf) {
        char path[64];
        (void)snprintf(path, sizeof path, "schemas/ids/%lld?format=serialized", id);
        rc = document_get(fetch, path, &serialized, err);

        /* Karapace 6.2 fails for a schema that uses a type of a reference. Its records are still
         * easier to read by field numbers than as bytes. */
        bool is_refused =
            rc != STI_OK && rc != STI_E_NOT_FOUND && rest_now_ms() < fetch->deadline_ms;
        if (is_refused && json_array_size(references) > 0) {
            rc = STI_OK;
        } else {
            document = serialized;
        }
    }

    if (rc == STI_OK && json_array_append(fetch->texts, json_object_get(document, "schema")) != 0) {
        xalloc_fail();
    }
    json_decref(serialized);
    return rc;
}

static int schema_fill(struct fetch *fetch, const json_t *document, struct schema *schema)
{
    const char *type = json_string_value(json_object_get(document, "schemaType"));
    if (type == NULL) {
        type = "AVRO";
    }

    if (strcmp(type, "JSON") == 0) {
        json_t *parsed =
            json_loads(json_string_value(json_object_get(document, "schema")), 0, NULL);
        const char *word = json_string_value(json_object_get(parsed, "type"));

        /* Before draft 2019-09, a reference replaces the keywords beside it. */
        if (word != NULL && json_object_get(parsed, "$ref") == NULL) {
            (void)snprintf(schema->json_type, sizeof schema->json_type, "%.15s", word);
        }
        json_decref(parsed);
        schema->kind = SCHEMA_JSON;
        return STI_OK;
    }

    fetch->is_protobuf = strcmp(type, "PROTOBUF") == 0;
    if (!fetch->is_protobuf && strcmp(type, "AVRO") != 0) {
        return sti_err_set(&schema->failure, STI_E_INVALID_ARGUMENT, "unknown schema type %.40s",
                           type);
    }

    int rc = texts_collect(fetch, document, schema->id, &schema->failure);
    if (rc != STI_OK) {
        return rc;
    }

    if (fetch->is_protobuf) {
        rc = proto_schema_new(fetch->texts, &schema->protobuf, &fetch->bytes, &schema->failure);
        if (rc == STI_OK && proto_root(schema->protobuf) == NULL) {
            fprintf(stderr,
                    "warning: schema %u: the registry sends no Protobuf descriptor, so fields have "
                    "numbers instead of names, and their types are guessed\n",
                    schema->id);
        }
    } else {
        rc = writer_schema_new(fetch->texts, &schema->avro, &schema->failure);
    }
    if (rc == STI_OK) {
        schema->kind = fetch->is_protobuf ? SCHEMA_PROTOBUF : SCHEMA_AVRO;
        fetch->registry->cache_bytes += fetch->bytes;
    }
    return rc;
}

static void schema_fetch(struct registry *registry, struct schema *schema)
{
    int64_t start_ms = rest_now_ms();
    if (start_ms < registry->paused_until_ms) {
        schema->failure = registry->outage;
        return;
    }

    struct fetch fetch = {.registry = registry,
                          .deadline_ms = start_ms + registry->config.timeout_ms,
                          .paths = xcheck(json_object()),
                          .texts = xcheck(json_array())};
    char path[32];
    (void)snprintf(path, sizeof path, "schemas/ids/%u", schema->id);

    json_t *document;
    int rc = document_get(&fetch, path, &document, &schema->failure);
    if (rc == STI_OK) {
        rc = schema_fill(&fetch, document, schema);
    }
    json_decref(document);
    json_decref(fetch.paths);
    json_decref(fetch.texts);

    int64_t end_ms = rest_now_ms(), spent_ms = end_ms - start_ms;
    bool was_slow = spent_ms >= SLOW_MS || spent_ms > registry->config.timeout_ms / 2;
    schema->retry_at_ms = end_ms + RETRY_MS;
    if (rc == STI_E_UNAVAILABLE && was_slow) {
        registry->outage = schema->failure;
        registry->paused_until_ms = end_ms + PAUSE_MS;
    }
}

/* ---- the cache ------------------------------------------------------------------------------ */

static int schema_compare(const void *left, const void *right)
{
    const struct schema *a = left, *b = right;
    return (a->id > b->id) - (a->id < b->id);
}

static void schema_free(void *arg)
{
    struct schema *schema = arg;

    writer_schema_free(schema->avro);
    proto_schema_free(schema->protobuf);
    free(schema);
}

/* Find or add an entry. It is valid until the next call. */
static struct schema *cache_get(struct registry *registry, uint32_t id)
{
    struct schema **found = tfind(&(struct schema){.id = id}, &registry->cache, schema_compare);
    if (found != NULL && (*found)->kind != SCHEMA_FAILED) {
        return *found;
    }

    /* A failed entry can grow the cache too, when it is fetched again. */
    if (registry->cache_bytes > CACHE_BYTES_MAX) {
        tdestroy(registry->cache, schema_free);
        registry->cache = NULL;
        registry->cache_bytes = 0;
    } else if (found != NULL) {
        return *found;
    }

    struct schema *schema = xcalloc(1, sizeof *schema);
    schema->id = id;
    (void)xcheck(tsearch(schema, &registry->cache, schema_compare));
    registry->cache_bytes += sizeof *schema;
    return schema;
}

/* Like cache_get, but it fetches a schema that is missing. */
static const struct schema *schema_get(struct registry *registry, uint32_t id)
{
    struct schema *schema = cache_get(registry, id);
    if (schema->kind == SCHEMA_FAILED && rest_now_ms() >= schema->retry_at_ms) {
        schema_fetch(registry, schema);
    }
    return schema;
}

/* ---- the interface -------------------------------------------------------------------------- */

static int registry_decode(struct registry *registry, uint32_t id, const uint8_t *data, size_t len,
                           struct buffer *json, struct sti_err *err)
{
    pthread_mutex_lock(&registry->mu);

    const struct schema *schema = schema_get(registry, id);
    struct decoding dec = decoding_begin(data, len, json);
    if (schema->kind == SCHEMA_AVRO) {
        decode_avro(&dec, schema->avro);
    } else if (schema->kind == SCHEMA_JSON) {
        decode_json(&dec);
    } else if (schema->kind == SCHEMA_PROTOBUF) {
        decode_protobuf(&dec, schema->protobuf);
    }

    int rc = STI_OK;
    const char *reason = schema->kind == SCHEMA_FAILED ? schema->failure.msg : decoding_end(&dec);
    if (reason != NULL) {
        int code = schema->kind == SCHEMA_FAILED ? schema->failure.code : STI_E_INVALID_ARGUMENT;
        rc = sti_err_set(err, code, "schema %u: %.225s", id, reason);
    }

    pthread_mutex_unlock(&registry->mu);
    return rc;
}

static char *registry_message_name(struct registry *registry, uint32_t id, const uint8_t *data,
                                   size_t len)
{
    const char *name = NULL;

    pthread_mutex_lock(&registry->mu);
    const struct schema *schema = schema_get(registry, id);
    if (schema->kind == SCHEMA_PROTOBUF && len > 0 && data[0] != 0) {
        struct decoding dec = decoding_begin(data, len, NULL);
        name = decode_protobuf_name(&dec, schema->protobuf);
    }

    char *copy = name != NULL ? xstrdup(name) : NULL;
    pthread_mutex_unlock(&registry->mu);
    return copy;
}

/* Append JSON without its white space. */
/* True unless a value has another type than the top of its JSON Schema names. */
static bool has_json_type(const json_t *value, const char *type)
{
    static const char *const words[] = {
        [JSON_OBJECT] = "object",  [JSON_ARRAY] = "array", [JSON_STRING] = "string",
        [JSON_INTEGER] = "number", [JSON_REAL] = "number", [JSON_TRUE] = "boolean",
        [JSON_FALSE] = "boolean",  [JSON_NULL] = "null"};

    return type[0] == '\0' ||
           strcmp(words[json_typeof(value)], strcmp(type, "integer") == 0 ? "number" : type) == 0;
}

static int encode_json(const struct registry_value *value, struct buffer *out, struct sti_err *err)
{
    char *dumped = NULL;
    struct decoding dec = decoding_begin(value->text, value->text_len, out);

    if (value->text == NULL) {
        dumped = xcheck(json_dumps(value->json, JSON_ENCODE_ANY));
        dec = decoding_begin((const uint8_t *)dumped, strlen(dumped), out);
    }
    if (decoding_ok(&dec)) {
        decode_json(&dec);
    }
    free(dumped);

    const char *reason = decoding_end(&dec);
    return reason == NULL ? STI_OK : sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", reason);
}

static int registry_encode(struct registry *registry, const struct registry_value *value,
                           struct buffer *out, struct sti_err *err)
{
    int rc;

    buffer_put8(out, 0);
    buffer_put32(out, value->schema_id);

    pthread_mutex_lock(&registry->mu);
    const struct schema *schema = schema_get(registry, value->schema_id);
    if (schema->kind == SCHEMA_FAILED) {
        rc = sti_err_set(err, schema->failure.code, "%s", schema->failure.msg);
    } else if (schema->kind != SCHEMA_JSON) {
        struct jtree tree = {0};
        char *dumped = value->text == NULL ? json_dumps(value->json, JSON_ENCODE_ANY) : NULL;
        const struct jnode *root =
            dumped != NULL ? jtree_parse(&tree, dumped, strlen(dumped), JTREE_STRICT)
                           : jtree_parse(&tree, value->text, value->text_len, JTREE_STRICT);
        if (root == NULL) {
            rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", tree.error);
        } else if (schema->kind == SCHEMA_AVRO) {
            rc = encode_avro(schema->avro, root, out, err);
        } else {
            rc = encode_protobuf(schema->protobuf, value->message, root, out, err);
        }
        jtree_fini(&tree);
        free(dumped);
    } else if (!has_json_type(value->json, schema->json_type)) {
        rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "expected JSON of the type %s",
                         schema->json_type);
    } else {
        rc = encode_json(value, out, err);
    }
    pthread_mutex_unlock(&registry->mu);

    return rc == STI_OK ? rc : sti_err_wrap(err, rc, "schema %u", value->schema_id);
}

static int registry_latest(struct registry *registry, const char *subject, uint32_t *id,
                           struct sti_err *err)
{
    char *escaped = xcheck(curl_easy_escape(NULL, subject, 0)), *path;
    if (asprintf(&path, "subjects/%s/versions/latest", escaped) < 0) {
        xalloc_fail();
    }
    curl_free(escaped);

    struct fetch fetch = {.registry = registry,
                          .deadline_ms = rest_now_ms() + registry->config.timeout_ms};
    json_t *document;
    pthread_mutex_lock(&registry->mu);
    int rc = document_get(&fetch, path, &document, err);
    pthread_mutex_unlock(&registry->mu);

    /* A proxy or a wrong path gives 404 too, but without the code of a missing subject or version. */
    if (rc == STI_E_NOT_FOUND &&
        json_integer_value(json_object_get(document, "error_code")) / 100 != 404) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE,
                         "no schema registry answers for %.160s: check --schema-registry", path);
    }

    json_int_t found = json_integer_value(json_object_get(document, "id"));
    if (rc == STI_OK && (found < 1 || found > INT32_MAX)) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE, "the response for %.160s has no schema id", path);
    }

    *id = (uint32_t)found;
    json_decref(document);
    free(path);
    return rc;
}

static int registry_call(struct registry *registry, const struct registry_call *call, json_t **out,
                         struct sti_err *err)
{
    struct rest_request request = {.call = *call,
                                   .bytes_max = RESPONSE_BYTES_MAX,
                                   .deadline_ms = rest_now_ms() + registry->config.timeout_ms};

    pthread_mutex_lock(&registry->mu);
    int rc = rest_send(&registry->rest, &request, out, err);
    pthread_mutex_unlock(&registry->mu);
    return rc;
}

static int registry_open(const struct registry_config *config, struct registry **out,
                         struct sti_err *err)
{
    const char *url = config->url, *why = url == NULL ? NULL : registry_url_check(url);

    *out = NULL;
    if (why != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "%s", why);
    }
    if (url != NULL && !rest_may_log_in(config, url)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "a login to the schema registry needs https:// or --allow-plaintext");
    }

    struct registry *registry = xcalloc(1, sizeof *registry);
    registry->config = *config;
    int rc = rest_init(&registry->rest, &registry->config, err);
    if (rc != STI_OK) {
        free(registry);
        return rc;
    }

    pthread_mutex_init(&registry->mu, NULL);
    *out = registry;
    return STI_OK;
}

static void registry_close(struct registry *registry)
{
    tdestroy(registry->cache, schema_free);
    rest_fini(&registry->rest);
    pthread_mutex_destroy(&registry->mu);
    free(registry);
}

const struct registry_module registry_module = {.version = STREAMIT_VERSION,
                                                .open = registry_open,
                                                .close = registry_close,
                                                .decode = registry_decode,
                                                .message_name = registry_message_name,
                                                .encode = registry_encode,
                                                .latest = registry_latest,
                                                .call = registry_call};
