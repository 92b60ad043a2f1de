/* schemas.c -- asks the plugin for schemas, and keeps them parsed.
 *
 * The cache is keyed by the text. An id leads to a text only within one job, so each job gets
 * exactly the schemas that its client may see.
 */
#include <stdlib.h>

#include "worker.h"

enum { SCHEMAS_MAX = 128, CACHE_BYTES = 8 << 20 };

/* A record may add two schemas to a job that is not full. */
static struct known_schema cache[SCHEMAS_MAX + SERDE_PARTS];
static size_t cache_count, cache_bytes;

static struct answer {
    struct sti_schema_id id;
    const struct known_schema *schema; /* NULL: `err` says why there is none */
    struct sti_err err;
} answers[SCHEMAS_MAX + SERDE_PARTS];

static bool cache_is_full(void)
{
    return cache_count >= SCHEMAS_MAX || cache_bytes >= CACHE_BYTES;
}

bool schemas_are_full(const struct job *job)
{
    return job->asked_count >= SCHEMAS_MAX || cache_is_full();
}

void schemas_trim(void)
{
    if (!cache_is_full()) {
        return;
    }

    while (cache_count > 0) {
        cache_count--;
        serde_schema_unref(cache[cache_count].parsed);
        free(cache[cache_count].json);
    }
    cache_bytes = 0;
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
static const struct known_schema *cache_get(char *json)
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

    cache_bytes += strlen(json) + (schema->parsed != NULL ? schema->parsed->bytes : 0);
    json_decref(texts);
    json_decref(document);
    return schema;
}

static void answer_get(struct answer *answer)
{
    const struct wire_frame frame = {.kind = WIRE_NEED, .len = sizeof answer->id};
    struct wire_schema reply;

    worker_send(&frame, sizeof frame);
    worker_send(&answer->id, sizeof answer->id);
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

    const struct known_schema *schema = cache_get(json);
    answer->schema = schema->parsed != NULL ? schema : NULL;
    answer->err = schema->err;
}

const struct known_schema *job_schema(struct job *job, const struct sti_schema_id *id,
                                      struct sti_err *err)
{
    struct answer *answer = answers;
    while (answer < answers + job->asked_count && !sti_schema_id_equal(&answer->id, id)) {
        answer++;
    }

    if (answer == answers + job->asked_count) {
        job->asked_count++;
        *answer = (struct answer){.id = *id};
        answer_get(answer);
    }

    if (answer->schema == NULL) {
        *err = answer->err;
        job->lacks_schema |= err->code == STI_E_UNAVAILABLE;
    }
    return answer->schema;
}
