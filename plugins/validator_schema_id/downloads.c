/* downloads.c -- downloads schemas for the web console.
 *
 * The downloads have a thread of their own, so they never delay the lookups of producers. A result
 * stays for KEEP_MS, in which its client collects it. Until then it counts for the limits, which
 * thus bound the memory and the rate of requests to the registry. A schema is then cached for
 * CACHE_MS, because each step of a search asks for all of its schemas again.
 */
#include "downloads.h"

#include <jansson.h>
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "streamit/schema_verdict.h"

enum {
    DOWNLOADS_MAX = 32,
    CLIENT_DOWNLOADS_MAX = 8,
    KEEP_MS = 2000,
    CACHE_MS = 300000,
    CACHED_MAX = 256,
    CACHED_BYTES_MAX = 8 << 20,
    BYTES_MAX = 1 << 20, /* of a response, and of a schema with all that it references */
    REFERENCES_MAX = 64,
    SUBJECT_MAX = 512,
    PATH_SIZE = 3 * SUBJECT_MAX + 64
};

struct download {
    struct list_node node;
    struct sti_schema_id id; /* constant, like the two names */
    char *topic, *client;
    uint64_t expires_us; /* 0 until it has ended */
    char *json;          /* NULL after an error */
    json_t *versions;    /* the objects with the subjects that have `number`; or NULL */
    uint32_t number;
    size_t cached_bytes; /* 0 while it counts for the limits */
    struct sti_err err;
};

/* ---- requests ------------------------------------------------------------------------------- */

int schema_registry_get(struct https_worker *worker, const struct schema_conf *conf,
                        const char *path, struct buffer *body, struct sti_err *err)
{
    const char *slash = conf->url[strlen(conf->url) - 1] == '/' ? "" : "/";
    size_t size = strlen(conf->url) + strlen(path) + 2;
    char *url = xcalloc(1, size);
    (void)snprintf(url, size, "%s%s%s", conf->url, slash, path);

    const struct https_request request = {.url = url,
                                          .ca_file = conf->ca_file,
                                          .credentials = conf->credentials,
                                          .bytes_max = BYTES_MAX,
                                          .timeout_ms = (uint32_t)conf->timeout_ms,
                                          .accepts_404 = true};
    int rc = https_get(worker, &request, body, err);
    free(url);
    return rc;
}

int schema_ids_get(struct https_worker *worker, const struct schema_conf *conf,
                   const struct sti_schema_id *id, struct schema_ids *ids, struct sti_err *err)
{
    char path[64], guid[STI_GUID_TEXT_SIZE];
    struct buffer body;

    *ids = (struct schema_ids){.numbers = {id->number}, .count = !id->has_guid};
    if (!id->has_guid) {
        return STI_OK;
    }

    (void)snprintf(path, sizeof path, "schemas/guids/%s/ids", sti_guid_format(id->guid, guid));
    int rc = schema_registry_get(worker, conf, path, &body, err);
    if (rc == STI_OK && !schema_ids_parse(body.data, body.len, ids)) {
        rc = sti_err_set(err, STI_E_UNAVAILABLE,
                         "the response has another format: check the option url");
    }
    free(body.data);
    return rc;
}

/* The requests of one download. */
struct transfer {
    struct schema_downloads *downloads;
    uint64_t deadline_us; /* no request begins after it */
    uint32_t id;
    json_t *versions; /* see struct download */
    const char *type;
    json_t *paths;   /* of the schema and of its references, each once */
    json_t *schemas; /* the texts of the first paths */
    size_t bytes;    /* of those texts as JSON */
    json_t *names;   /* of the references, each with its index in `paths` */
    struct sti_err *err;
};

static int malformed(struct transfer *transfer)
{
    return sti_err_set(transfer->err, STI_E_UNAVAILABLE,
                       "the response is not that of a schema registry: check the option url");
}

/* @param out  the caller frees it; NULL after an error */
static int document_get(struct transfer *transfer, const char *path, json_t **out)
{
    struct schema_downloads *downloads = transfer->downloads;
    struct buffer body;

    *out = NULL;
    if (sti_now_us(downloads->host) > transfer->deadline_us) {
        return sti_err_set(transfer->err, STI_E_UNAVAILABLE,
                           "the download from the schema registry has timed out (timeout_ms)");
    }

    int rc = schema_registry_get(&downloads->worker, downloads->conf, path, &body, transfer->err);
    if (rc != STI_OK) {
        return sti_err_wrap(transfer->err, rc, "a request to the schema registry has failed");
    }

    *out = json_loadb((const char *)body.data, body.len, 0, NULL);
    free(body.data);
    return *out != NULL ? STI_OK : malformed(transfer);
}

static const char *subject_at(const json_t *versions, size_t index)
{
    return json_string_value(json_object_get(json_array_get(versions, index), "subject"));
}

/* Get the subjects of an id. Unless `topic` is "", one of them must be of that topic. */
static int subject_check(struct transfer *transfer, uint32_t id, const char *topic)
{
    enum sti_schema_owner owner = STI_OWNER_NONE;
    char path[64];

    (void)snprintf(path, sizeof path, "schemas/ids/%u/versions", id);
    json_decref(transfer->versions);
    int rc = document_get(transfer, path, &transfer->versions);
    if (rc != STI_OK || topic[0] == '\0') {
        return rc;
    }

    for (size_t i = 0; i < json_array_size(transfer->versions); i++) {
        const char *subject = subject_at(transfer->versions, i);
        if (subject != NULL) {
            (void)sti_schema_owner_add(&owner, subject, topic, true);
            (void)sti_schema_owner_add(&owner, subject, topic, false);
        }
    }

    if (owner < STI_OWNER_TOPIC_RECORD) {
        return sti_err_set(transfer->err, STI_E_PERMISSION_DENIED,
                           "the schema is not registered under a subject of this topic");
    }
    return STI_OK;
}

/* Set transfer->id to the first id of the download that its topic may use. */
static int id_choose(struct transfer *transfer, const struct download *download)
{
    struct schema_downloads *downloads = transfer->downloads;
    struct schema_ids ids;

    int rc =
        schema_ids_get(&downloads->worker, downloads->conf, &download->id, &ids, transfer->err);
    if (rc != STI_OK) {
        return sti_err_wrap(transfer->err, rc, "a request to the schema registry has failed");
    }
    if (ids.count == 0) {
        return sti_err_set(transfer->err, STI_E_NOT_FOUND,
                           "the registry does not have this schema");
    }

    rc = STI_E_PERMISSION_DENIED;
    for (size_t i = 0; i < ids.count && rc == STI_E_PERMISSION_DENIED; i++) {
        transfer->id = ids.numbers[i];
        rc = subject_check(transfer, transfer->id, download->topic);
    }
    return rc;
}

/* Whoever registers a schema chooses the subjects of its references, so they are untrusted. */
static int reference_add(struct transfer *transfer, const json_t *reference)
{
    const char *subject = json_string_value(json_object_get(reference, "subject"));
    long long version = json_integer_value(json_object_get(reference, "version"));
    if (subject == NULL || strlen(subject) > SUBJECT_MAX || subject[strspn(subject, ".")] == '\0') {
        return sti_err_set(transfer->err, STI_E_UNSUPPORTED, "a reference has an invalid subject");
    }

    /* Old records may need a version that was soft-deleted. */
    char path[PATH_SIZE];
    char *escaped = xcheck(curl_easy_escape(NULL, subject, 0));
    (void)snprintf(path, sizeof path, "subjects/%s/versions/%lld?deleted=true", escaped, version);
    curl_free(escaped);

    size_t count = json_array_size(transfer->paths), index = 0;
    while (index < count &&
           strcmp(json_string_value(json_array_get(transfer->paths, index)), path) != 0) {
        index++;
    }

    if (json_object_size(transfer->names) < REFERENCES_MAX) {
        (void)json_object_set_new(transfer->names,
                                  json_string_value(json_object_get(reference, "name")),
                                  json_integer((json_int_t)index));
    }
    if (index < count) {
        return STI_OK;
    }
    if (count > REFERENCES_MAX) {
        return sti_err_set(transfer->err, STI_E_UNSUPPORTED,
                           "the schema has more than %d references", REFERENCES_MAX);
    }

    (void)json_array_append_new(transfer->paths, json_string(path));
    return STI_OK;
}

static int text_add(struct transfer *transfer, json_t *text)
{
    if (!json_is_string(text)) {
        return malformed(transfer);
    }

    transfer->bytes += json_dumpb(text, NULL, 0, JSON_ENCODE_ANY | JSON_ENSURE_ASCII);
    if (transfer->bytes > BYTES_MAX) {
        return sti_err_set(transfer->err, STI_E_UNSUPPORTED,
                           "the schema with its references is larger than %d bytes", BYTES_MAX);
    }
    if (json_array_append(transfer->schemas, text) != 0) {
        return sti_err_set(transfer->err, STI_E_NO_MEMORY, "out of memory");
    }
    return STI_OK;
}

/* Karapace sends a descriptor only for an id, not for the version of a subject. */
static int descriptor_add(struct transfer *transfer, long long id, bool has_references)
{
    char path[64];
    json_t *response;

    (void)snprintf(path, sizeof path, "schemas/ids/%lld?format=serialized", id);
    int rc = document_get(transfer, path, &response);
    if (rc == STI_OK) {
        rc = text_add(transfer, json_object_get(response, "schema"));
    } else if (rc == STI_E_UNAVAILABLE && has_references) {
        /* Karapace 6.2 fails for a schema that uses a type of a reference. Without a descriptor,
         * the page shows field numbers. */
        response = xcheck(json_string(""));
        rc = text_add(transfer, response);
    }

    json_decref(response);
    return rc;
}

/* Take the type, the text and the references from a response. Its other fields stay on the node. */
static int schema_add(struct transfer *transfer, const json_t *response)
{
    bool is_reference = json_array_size(transfer->schemas) > 0;
    json_t *text = json_object_get(response, "schema");
    if (json_object_get(response, "error_code") != NULL) {
        /* Without its id, the bytes of a record would count as raw. */
        return sti_err_set(transfer->err, is_reference ? STI_E_INVALID_ARGUMENT : STI_E_NOT_FOUND,
                           "the registry does not have %s",
                           is_reference ? "a referenced schema" : "this schema");
    }
    if (!json_is_string(text)) {
        return malformed(transfer);
    }

    /* A registry leaves out the type of Avro. */
    const char *type = json_string_value(json_object_get(response, "schemaType"));
    if (type == NULL) {
        type = "AVRO";
    }
    if (!is_reference && strcmp(type, "AVRO") != 0) {
        transfer->type = strcmp(type, "JSON") == 0 ? "JSON" : "PROTOBUF";
    }
    if (strcmp(type, transfer->type) != 0) {
        return sti_err_set(transfer->err, STI_E_UNSUPPORTED, "unsupported schema type");
    }

    const json_t *references = json_object_get(response, "references");
    long long id =
        is_reference ? json_integer_value(json_object_get(response, "id")) : transfer->id;
    int rc = strcmp(type, "PROTOBUF") != 0
                 ? text_add(transfer, text)
                 : descriptor_add(transfer, id, json_array_size(references) > 0);

    for (size_t i = 0; rc == STI_OK && i < json_array_size(references); i++) {
        rc = reference_add(transfer, json_array_get(references, i));
    }
    return rc;
}

/* Give the references of a JSON Schema their names, as streamit/schemas.h describes. A text with
 * several names counts against the limit each time. */
static void references_name(struct transfer *transfer)
{
    json_t *texts = transfer->schemas, *named = xcheck(json_object()), *index;
    size_t bytes = 0;
    const char *name;

    json_object_foreach(transfer->names, name, index)
    {
        json_t *text = json_array_get(texts, (size_t)json_integer_value(index));
        bytes += strlen(name) + json_string_length(text);
        (void)json_object_set(named, name, bytes <= BYTES_MAX ? text : NULL);
    }
    transfer->schemas = xcheck(json_pack("[O?,o]", json_array_get(texts, 0), named));
    json_decref(texts);
}

/* Set `versions` and `number`, which nobody reads until the download has ended.
 * @return the result, which the caller frees; NULL after an error */
static char *download_run(struct schema_downloads *downloads, struct download *download,
                          struct sti_err *err)
{
    struct transfer transfer = {.downloads = downloads,
                                .deadline_us = sti_now_us(downloads->host) +
                                               (uint64_t)downloads->conf->timeout_ms * 1000u,
                                .type = "AVRO",
                                .paths = xcheck(json_array()),
                                .schemas = xcheck(json_array()),
                                .names = xcheck(json_object()),
                                .err = err};

    int rc = id_choose(&transfer, download);
    (void)json_array_append_new(transfer.paths,
                                xcheck(json_sprintf("schemas/ids/%u", transfer.id)));

    /* The list grows while references are found. */
    for (size_t i = 0; rc == STI_OK && i < json_array_size(transfer.paths); i++) {
        const char *path = json_string_value(json_array_get(transfer.paths, i));
        json_t *response;
        rc = document_get(&transfer, path, &response);
        if (rc == STI_OK) {
            rc = schema_add(&transfer, response);
        }
        json_decref(response);
    }

    /* JSON is read without its schema. A value that needs a missing text is refused. */
    if (strcmp(transfer.type, "JSON") == 0) {
        references_name(&transfer);
        rc = rc == STI_E_UNAVAILABLE ? rc : STI_OK;
    }

    json_t *result = json_pack("{s:s,s:o}", "type", transfer.type, "schemas", transfer.schemas);
    char *json = rc == STI_OK ? json_dumps(result, JSON_COMPACT | JSON_ENSURE_ASCII) : NULL;
    if (rc == STI_OK && json == NULL) {
        (void)sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    download->versions = transfer.versions;
    download->number = transfer.id;
    json_decref(result);
    json_decref(transfer.paths);
    json_decref(transfer.names);
    return json;
}

/* ---- the list ------------------------------------------------------------------------------- */

static void download_free(struct download *download)
{
    list_remove(&download->node);
    free(download->topic);
    free(download->client);
    free(download->json);
    json_decref(download->versions);
    free(download);
}

/* Free the oldest cached schemas, as far as the limits need it. @locks downloads->mu held */
static void cache_trim(struct schema_downloads *downloads, uint64_t now_us)
{
    size_t count = 0, bytes = 0;
    LIST_FOR_EACH (download, &downloads->entries, struct download, node) {
        count += download->cached_bytes > 0;
        bytes += download->cached_bytes;
    }

    LIST_FOR_EACH_SAFE (download, &downloads->entries, struct download, node) {
        bool is_old = download->expires_us + CACHE_MS * UINT64_C(1000) <= now_us;
        if (download->cached_bytes > 0 &&
            (is_old || count > CACHED_MAX || bytes > CACHED_BYTES_MAX)) {
            count--;
            bytes -= download->cached_bytes;
            download_free(download);
        }
    }
}

uint32_t schema_downloads_run(void *arg)
{
    struct schema_downloads *downloads = arg;
    uint64_t now_us = sti_now_us(downloads->host);
    struct download *next = NULL;

    /* Downloads run in order, so those that have ended come first. */
    pthread_mutex_lock(&downloads->mu);
    LIST_FOR_EACH_SAFE (download, &downloads->entries, struct download, node) {
        if (download->expires_us == 0) {
            next = download;
            break;
        }
        if (download->expires_us > now_us || download->cached_bytes > 0) {
            continue;
        }

        if (download->json == NULL) {
            download_free(download);
        } else {
            download->cached_bytes =
                strlen(download->json) + json_dumpb(download->versions, NULL, 0, JSON_COMPACT);
        }
    }
    cache_trim(downloads, now_us);
    bool is_idle = list_is_empty(&downloads->entries);
    pthread_mutex_unlock(&downloads->mu);

    if (next == NULL) {
        return is_idle ? UINT32_MAX : KEEP_MS / 10;
    }

    struct sti_err err = {0};
    char *json = download_run(downloads, next, &err);
    now_us = sti_now_us(downloads->host);

    pthread_mutex_lock(&downloads->mu);
    next->json = json;
    next->err = err;
    next->expires_us = now_us + KEEP_MS * UINT64_C(1000);
    pthread_mutex_unlock(&downloads->mu);
    return 0;
}

static bool avoids_download(const struct sti_schema_query *query)
{
    return query->struct_size > offsetof(struct sti_schema_query, avoids_download) &&
           query->avoids_download;
}

/* Find the download of a query, or add it if the limits and the query allow that.
 * @locks downloads->mu held */
static struct download *download_of(struct schema_downloads *downloads,
                                    const struct sti_schema_query *query)
{
    const struct sti_schema_id id = sti_schema_query_id(query);
    size_t count = 0, client_count = 0;
    LIST_FOR_EACH (other, &downloads->entries, struct download, node) {
        if (sti_schema_id_equal(&other->id, &id) && strcmp(other->topic, query->topic) == 0) {
            return other;
        }
        count += other->cached_bytes == 0;
        client_count += other->cached_bytes == 0 && strcmp(other->client, query->client) == 0;
    }
    if (count >= DOWNLOADS_MAX || client_count >= CLIENT_DOWNLOADS_MAX || avoids_download(query)) {
        return NULL;
    }

    struct download *download = xcalloc(1, sizeof *download);
    download->id = id;
    download->topic = xstrdup(query->topic);
    download->client = xstrdup(query->client);
    list_push_back(&downloads->entries, &download->node);
    https_worker_wake(&downloads->worker);
    return download;
}

int schema_downloads_get(struct schema_downloads *downloads, const struct sti_schema_query *query,
                         struct sti_err *err)
{
    int rc = STI_OK;

    pthread_mutex_lock(&downloads->mu);
    const struct download *download = download_of(downloads, query);
    if (download == NULL && avoids_download(query)) {
        rc = sti_err_set(err, STI_E_NOT_FOUND,
                         "it begins like a GUID, but was not looked up after several unknown ones");
    } else if (download == NULL) {
        rc = sti_err_set(err, STI_E_THROTTLED,
                         "too many schemas were requested at once (%d per client, %d per node)",
                         CLIENT_DOWNLOADS_MAX, DOWNLOADS_MAX);
    } else if (download->expires_us == 0) {
        rc = sti_err_set(err, STI_E_THROTTLED, "the schema registry has not responded yet");
    } else if (download->json == NULL) {
        rc = sti_err_set(err, download->err.code, "%s", download->err.msg);
    } else {
        for (size_t i = 0; i < json_array_size(download->versions); i++) {
            const char *subject = subject_at(download->versions, i);
            if (subject != NULL) {
                sti_schema_query_visit_subject(query, subject, download->number);
            }
        }
        query->visit(query->arg, download->json);
    }
    pthread_mutex_unlock(&downloads->mu);

    return rc;
}

void schema_downloads_init(struct schema_downloads *downloads, const struct sti_host *host,
                           const struct schema_conf *conf)
{
    downloads->host = host;
    downloads->conf = conf;
    pthread_mutex_init(&downloads->mu, NULL);
}

void schema_downloads_fini(struct schema_downloads *downloads)
{
    LIST_FOR_EACH_SAFE (download, &downloads->entries, struct download, node) {
        download_free(download);
    }

    https_worker_fini(&downloads->worker);
    pthread_mutex_destroy(&downloads->mu);
}
