/* registry.c -- fetches schemas with Confluent's API, and caches them by id.
 *
 * A failure is cached for RETRY_MS. After a slow failure of the registry, no id is fetched for
 * PAUSE_MS, so that records with many ids do not each wait for a timeout. A full cache is
 * emptied. A schema that is in use stays alive by its references.
 */
#include "registry.h"

#include <search.h>

#include "lib/base/xalloc.h"
#include "rest.h"

enum {
    SCHEMA_BYTES_MAX = 2 << 20,    /* all responses for one id */
    RESPONSE_BYTES_MAX = 64 << 20, /* of `call` */
    REFERENCES_MAX = 256,
    CACHE_BYTES_MAX = 8 << 20, /* for Avro it counts the responses, not the parsed types */
    GUESSES_MAX = 100,         /* wrong ones in a row, before a pause of RETRY_MS */
    RETRY_MS = 10000,
    SLOW_MS = 2000,
    PAUSE_MS = 60000
};

struct schema {
    struct sti_schema_id id;
    struct serde_schema *parsed; /* NULL: there was a failure */
    struct sti_err failure;
    int64_t retry_at_ms;
    json_t *versions; /* the objects with its subjects; NULL: the registry has not told */
    json_t *asked;    /* NULL, or for each topic when to request those again */
    struct sti_err versions_failure;
};

struct registry {
    struct registry_config config;
    pthread_mutex_t mu; /* protects the fields below */
    struct rest rest;
    void *cache; /* a tree of struct schema, for tsearch */
    size_t cache_bytes;
    struct sti_err outage;
    int64_t paused_until_ms;
    int wrong_guesses;
    int64_t guess_at_ms;
};

/* The requests for one id. */
struct fetch {
    struct registry *registry;
    int64_t deadline_ms;
    size_t bytes;
    json_t *paths; /* the references that were requested, with their texts */
    json_t *texts; /* for serde_schema_new */
    json_t *named; /* borrowed from `texts`: the references of a JSON Schema; otherwise NULL */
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

static int id_document_get(struct fetch *fetch, const struct sti_schema_id *id, const char *query,
                           json_t **out, struct sti_err *err)
{
    char text[STI_GUID_TEXT_SIZE], path[96];

    (void)snprintf(path, sizeof path, "schemas/%s/%s%s", id->has_guid ? "guids" : "ids",
                   sti_schema_id_format(id, text), query);
    return document_get(fetch, path, out, err);
}

static int texts_collect(struct fetch *fetch, const json_t *document,
                         const struct sti_schema_id *id, struct sti_err *err);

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
    const char *name = json_string_value(json_object_get(reference, "name"));
    if (json_object_get(fetch->paths, path) != NULL) {
        (void)json_object_set(fetch->named, name, json_object_get(fetch->paths, path));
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
        (void)json_object_set(fetch->paths, path, json_object_get(document, "schema"));
        (void)json_object_set(fetch->named, name, json_object_get(document, "schema"));

        json_int_t number = json_integer_value(json_object_get(document, "id"));
        rc = texts_collect(fetch, document, &(struct sti_schema_id){.number = (uint32_t)number},
                           err);
    }

    json_decref(document);
    free(path);
    return rc;
}

/* Append the schemas that a document refers to, and then its own. */
static int texts_collect(struct fetch *fetch, const json_t *document,
                         const struct sti_schema_id *id, struct sti_err *err)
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
        rc = id_document_get(fetch, id, "?format=serialized", &serialized, err);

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

    if (rc == STI_OK && fetch->named == NULL &&
        json_array_append(fetch->texts, json_object_get(document, "schema")) != 0) {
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

    int rc = STI_OK;
    fetch->is_protobuf = strcmp(type, "PROTOBUF") == 0;
    if (fetch->is_protobuf || strcmp(type, "AVRO") == 0) {
        rc = texts_collect(fetch, document, &schema->id, &schema->failure);
    } else if (strcmp(type, "JSON") == 0) {
        fetch->named = xcheck(json_object());
        if (json_array_append_new(fetch->texts, fetch->named) != 0 ||
            json_array_append(fetch->texts, json_object_get(document, "schema")) != 0) {
            xalloc_fail();
        }

        /* Records are read without the references. A value that needs a missing one is refused. */
        rc = texts_collect(fetch, document, &schema->id, &schema->failure);
        rc = rc == STI_E_UNAVAILABLE ? rc : STI_OK;
    }
    if (rc == STI_OK) {
        rc = serde_schema_new(type, fetch->texts, &schema->parsed, &schema->failure);
    }
    if (rc != STI_OK) {
        return rc;
    }

    if (schema->parsed->lacks_names) {
        char id[STI_GUID_TEXT_SIZE];
        fprintf(stderr,
                "warning: schema %s: the registry sends no Protobuf descriptor, so fields have "
                "numbers instead of names, and their types are guessed\n",
                sti_schema_id_format(&schema->id, id));
    }
    fetch->registry->cache_bytes += schema->parsed->bytes;
    return STI_OK;
}

/* Begin a pause if requests that began at `start_ms` have failed slowly. */
static void outage_note(struct registry *registry, int64_t start_ms, int rc,
                        const struct sti_err *err)
{
    int64_t end_ms = rest_now_ms(), spent_ms = end_ms - start_ms;
    bool was_slow = spent_ms >= SLOW_MS || spent_ms > registry->config.timeout_ms / 2;

    if (rc == STI_E_UNAVAILABLE && was_slow) {
        registry->outage = *err;
        registry->paused_until_ms = end_ms + PAUSE_MS;
    }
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
    json_t *document;
    int rc = id_document_get(&fetch, &schema->id, "", &document, &schema->failure);
    if (rc == STI_OK) {
        rc = schema_fill(&fetch, document, schema);
    }
    json_decref(document);
    json_decref(fetch.paths);
    json_decref(fetch.texts);

    schema->retry_at_ms = rest_now_ms() + RETRY_MS;
    outage_note(registry, start_ms, rc, &schema->failure);
}

/* ---- the cache ------------------------------------------------------------------------------ */

static int schema_compare(const void *left, const void *right)
{
    const struct schema *a = left, *b = right;
    return serde_id_compare(&a->id, &b->id);
}

static void schema_free(void *arg)
{
    struct schema *schema = arg;

    serde_schema_unref(schema->parsed);
    json_decref(schema->versions);
    json_decref(schema->asked);
    free(schema);
}

/* Find or add an entry. It is valid until the next call. */
static struct schema *cache_get(struct registry *registry, const struct sti_schema_id *id)
{
    struct schema **found = tfind(&(struct schema){.id = *id}, &registry->cache, schema_compare);
    if (found != NULL && (*found)->parsed != NULL) {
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
    schema->id = *id;
    (void)xcheck(tsearch(schema, &registry->cache, schema_compare));
    registry->cache_bytes += sizeof *schema;
    return schema;
}

/* ---- the interface -------------------------------------------------------------------------- */

static void schema_guess(struct registry *registry, struct schema *schema)
{
    if (rest_now_ms() < registry->guess_at_ms) {
        (void)sti_err_set(&schema->failure, STI_E_THROTTLED,
                          "%d GUIDs in a row were unknown, so others are skipped for %d s. "
                          "--schema-registry URL looks up all, and '' none",
                          GUESSES_MAX, RETRY_MS / 1000);
        return;
    }

    schema_fetch(registry, schema);
    bool is_wrong = schema->parsed == NULL && schema->failure.code == STI_E_NOT_FOUND;
    registry->wrong_guesses = is_wrong ? registry->wrong_guesses + 1 : 0;
    if (registry->wrong_guesses == GUESSES_MAX) {
        registry->wrong_guesses = 0;
        registry->guess_at_ms = rest_now_ms() + RETRY_MS;
    }
}

static int registry_find(struct registry *registry, const struct sti_schema_id *id, bool is_guess,
                         struct serde_schema **out, struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&registry->mu);
    struct schema *schema = cache_get(registry, id);
    if (schema->parsed == NULL && rest_now_ms() >= schema->retry_at_ms) {
        bool is_new = schema->retry_at_ms == 0;
        (is_guess && is_new ? schema_guess : schema_fetch)(registry, schema);
    }

    *out = schema->parsed != NULL ? serde_schema_ref(schema->parsed) : NULL;
    if (*out == NULL) {
        char text[STI_GUID_TEXT_SIZE];
        rc = sti_err_set(err, schema->failure.code, "schema %s: %s", sti_schema_id_format(id, text),
                         schema->failure.msg);
    }
    pthread_mutex_unlock(&registry->mu);
    return rc;
}

/* A registry that lacks this request, or refuses it, has not failed. */
static void versions_fetch(struct registry *registry, struct schema *schema)
{
    char path[64];
    json_t *versions = NULL;

    if (rest_now_ms() < registry->paused_until_ms) {
        schema->versions_failure = registry->outage;
        return;
    }

    (void)snprintf(path, sizeof path, "schemas/ids/%u/versions?deleted=true", schema->id.number);
    int64_t start_ms = rest_now_ms();
    struct rest_request request = {.call.path = path,
                                   .bytes_max = SCHEMA_BYTES_MAX,
                                   .deadline_ms = start_ms + registry->config.timeout_ms};
    int rc = rest_send(&registry->rest, &request, &versions, &schema->versions_failure);
    schema->versions_failure.code = rc == STI_E_UNAVAILABLE ? rc : STI_OK;
    outage_note(registry, start_ms, rc, &schema->versions_failure);

    if (rc == STI_OK) {
        registry->cache_bytes += schema->versions == NULL ? request.received : 0;
        json_decref(schema->versions);
        schema->versions = json_incref(versions);
    }
    json_decref(versions);
}

static enum sti_schema_owner owner_of(const struct schema *schema, const char *topic, bool is_key)
{
    enum sti_schema_owner owner = STI_OWNER_NONE;

    for (size_t i = 0; i < json_array_size(schema->versions); i++) {
        const json_t *subject = json_object_get(json_array_get(schema->versions, i), "subject");
        if (json_is_string(subject)) {
            (void)sti_schema_owner_add(&owner, json_string_value(subject), topic, is_key);
        }
    }
    return owner;
}

static int registry_find_owner(struct registry *registry, const struct sti_schema_id *id,
                               const char *topic, bool is_key, enum sti_schema_owner *out,
                               struct sti_err *err)
{
    *out = STI_OWNER_NONE;
    if (id->has_guid) { /* its subjects do not change the verdict */
        return STI_OK;
    }

    pthread_mutex_lock(&registry->mu);
    struct schema *schema = cache_get(registry, id);
    *out = owner_of(schema, topic, is_key);

    /* The topic may have got a subject since the last request. */
    if (*out <= STI_OWNER_OTHER &&
        rest_now_ms() >= json_integer_value(json_object_get(schema->asked, topic))) {
        versions_fetch(registry, schema);
        schema->asked = schema->asked != NULL ? schema->asked : xcheck(json_object());
        (void)json_object_set_new(schema->asked, topic, json_integer(rest_now_ms() + RETRY_MS));
        *out = owner_of(schema, topic, is_key);
    }

    int rc = schema->versions == NULL ? schema->versions_failure.code : STI_OK;
    if (rc != STI_OK) {
        (void)sti_err_set(err, rc, "schema %u: %s", id->number, schema->versions_failure.msg);
    }
    pthread_mutex_unlock(&registry->mu);
    return rc;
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
                                                .find = registry_find,
                                                .find_owner = registry_find_owner,
                                                .latest = registry_latest,
                                                .call = registry_call};
