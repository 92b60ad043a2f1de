/* schemas.c -- asks the plugin for schemas, and keeps them parsed.
 *
 * The cache is keyed by the text. An id leads to a text only within one job, so each job gets
 * exactly the schemas that its client may see.
 */
#include <stdlib.h>

#include "worker.h"

enum { SCHEMAS_MAX = 128 };

/* A record may add two schemas to a job that is not full. */
static struct known_schema cache[SCHEMAS_MAX + SERDE_PARTS];
static size_t cache_count, cache_bytes;
static uint64_t use_count;

static struct answer {
    struct sti_schema_id id;
    const struct known_schema *schema; /* NULL: `err` says why there is none */
    enum sti_schema_owner owners[SERDE_PARTS];
    struct sti_err err;
} answers[SCHEMAS_MAX + SERDE_PARTS];

/* The schemas of one record never fill it, or they would be parsed again for each record. */
static bool cache_is_full(const struct job *job)
{
    bool is_large = cache_bytes >= job->memory_bytes / WIRE_MEMORY_PARTS;
    return cache_count >= SCHEMAS_MAX || (is_large && cache_count > SERDE_PARTS);
}

bool schemas_are_full(const struct job *job)
{
    return job->asked_count >= SCHEMAS_MAX || cache_is_full(job);
}

static int latest_first(const void *a, const void *b)
{
    const struct known_schema *x = a, *y = b;
    return (x->used < y->used) - (x->used > y->used);
}

void schemas_trim(const struct job *job)
{
    if (!cache_is_full(job)) {
        return;
    }

    qsort(cache, cache_count, sizeof *cache, latest_first);
    while (cache_count > SERDE_PARTS) {
        struct known_schema *schema = &cache[--cache_count];
        cache_bytes -= schema->bytes;
        serde_schema_unref(schema->parsed);
        free(schema->json);
    }
}

json_t *schema_texts(const json_t *document)
{
    const json_t *given = json_object_get(document, "schemas");
    json_t *texts = json_array();

    for (size_t i = json_array_size(given); i > 0; i--) {
        if (json_array_append(texts, json_array_get(given, i - 1)) != 0) {
            worker_out_of_memory();
        }
    }
    return texts;
}

/* It takes over `json`. */
static struct known_schema *cache_get(char *json)
{
    for (size_t i = 0; i < cache_count; i++) {
        if (strcmp(cache[i].json, json) == 0) {
            free(json);
            return &cache[i];
        }
    }

    json_t *document = json_loads(json, JSON_ALLOW_NUL, NULL), *texts = schema_texts(document);
    const char *type = json_string_value(json_object_get(document, "type"));
    if (type == NULL) {
        worker_out_of_memory(); /* a registry sends valid JSON */
    }

    struct known_schema *schema = &cache[cache_count++];
    *schema = (struct known_schema){.json = json, .format = "JSON"};
    if (strcmp(type, "JSON") != 0) {
        schema->format = strcmp(type, "AVRO") == 0 ? "Avro" : "Protobuf";
    }
    if (serde_schema_new(type, texts, &schema->parsed, &schema->err) != STI_OK) {
        (void)sti_err_wrap(&schema->err, STI_E_INVALID_ARGUMENT, "the schema is invalid");
    }

    schema->bytes = strlen(json) + (schema->parsed != NULL ? schema->parsed->bytes : 0);
    cache_bytes += schema->bytes;
    json_decref(texts);
    json_decref(document);
    return schema;
}

static void answer_get(struct answer *answer, bool is_guess)
{
    const struct wire_need need = {.id = answer->id, .is_guess = is_guess};
    const struct wire_frame frame = {.kind = WIRE_NEED, .len = sizeof need};
    struct wire_schema reply;

    worker_send(&frame, sizeof frame);
    worker_send(&need, sizeof need);
    worker_receive(&reply, sizeof reply);
    answer->err = reply.err;
    if (reply.err.code != STI_OK) {
        return;
    }

    char *json = calloc(1, reply.len + 1);
    if (json == NULL) {
        worker_out_of_memory();
    }
    worker_receive(json, reply.len);

    struct known_schema *schema = cache_get(json);
    schema->used = ++use_count;
    answer->schema = schema->parsed != NULL ? schema : NULL;
    answer->err = schema->err;
    memcpy(answer->owners, reply.owners, sizeof answer->owners);
}

/* @return the answer for an id, or else the first free one */
static struct answer *answer_find(const struct job *job, const struct sti_schema_id *id)
{
    struct answer *answer = answers;

    while (answer < answers + job->asked_count && !sti_schema_id_equal(&answer->id, id)) {
        answer++;
    }
    return answer;
}

enum sti_schema_owner job_schema_owner(const struct job *job, const struct sti_schema_id *id,
                                       bool is_key)
{
    return answer_find(job, id)->owners[!is_key];
}

const struct known_schema *job_schema(struct job *job, const struct sti_schema_id *id,
                                      bool is_guess, struct sti_err *err)
{
    struct answer *answer = answer_find(job, id);

    if (answer == answers + job->asked_count) {
        *answer = (struct answer){.id = *id};
        answer_get(answer, is_guess);

        /* Binary data can have another id in each record. Those must not fill the job. */
        job->asked_count +=
            answer->schema != NULL || (!is_guess && job->asked_count < SCHEMAS_MAX / 2);
    }

    if (answer->schema == NULL) {
        *err = answer->err;
        job->lacks_schema |= err->code == STI_E_UNAVAILABLE;
    }
    return answer->schema;
}
