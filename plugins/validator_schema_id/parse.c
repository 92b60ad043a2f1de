/* parse.c -- the parsers of validator.config and of the registry's responses. */
#include <jansson.h>

#include "schema_id.h"

enum { SCHEMA_NOT_FOUND = 40403 }; /* an error_code of the registry's API */

static bool word_is(const char *at, const char *word)
{
    size_t len = strcspn(at, " ");
    return len == strlen(word) && memcmp(at, word, len) == 0;
}

int schema_rules_parse(const char *config, struct schema_rules *rules, struct sti_err *err)
{
    *rules = (struct schema_rules){.value = true};
    for (const char *at = config + strspn(config, " "); *at != '\0'; at += strspn(at, " ")) {
        if (word_is(at, "key=topic") || word_is(at, "key=none")) {
            rules->key = word_is(at, "key=topic");
        } else if (word_is(at, "value=topic") || word_is(at, "value=none")) {
            rules->value = word_is(at, "value=topic");
        } else {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                               "expected value=topic|none or key=topic|none, found \"%.40s\"", at);
        }
        at += strcspn(at, " ");
    }
    return STI_OK;
}

static enum schema_result result_of(const json_t *response, const char *subject)
{
    /* A proxy may send 404 while the registry restarts, so the HTTP status is not enough. */
    if (!json_is_array(response)) {
        json_int_t code = json_integer_value(json_object_get(response, "error_code"));
        return code == SCHEMA_NOT_FOUND ? SCHEMA_UNKNOWN : SCHEMA_FAILED;
    }

    /* Karapace sends this for an unknown id, but also for every id while it starts. */
    if (json_array_size(response) == 0) {
        return SCHEMA_UNSURE;
    }

    for (size_t i = 0; i < json_array_size(response); i++) {
        const json_t *version = json_array_get(response, i);
        const char *listed = json_string_value(json_object_get(version, "subject"));
        if (listed == NULL) {
            return SCHEMA_FAILED;
        }
        if (strcmp(listed, subject) == 0) {
            return SCHEMA_ACCEPTED;
        }
    }
    return SCHEMA_UNKNOWN;
}

enum schema_result schema_response_parse(const void *body, size_t len, const char *subject)
{
    json_t *response = json_loadb(body, len, 0, NULL);
    enum schema_result result = result_of(response, subject);
    json_decref(response);
    return result;
}

bool schema_ids_parse(const void *body, size_t len, struct schema_ids *ids)
{
    json_t *response = json_loadb(body, len, 0, NULL);
    json_int_t code = json_integer_value(json_object_get(response, "error_code"));

    /* Registries report an unknown path with the code 404, or with "detail". */
    bool is_valid = json_is_array(response) || code == SCHEMA_NOT_FOUND || code == 404 ||
                    json_object_get(response, "detail") != NULL;

    ids->count = 0;
    for (size_t i = 0; i < json_array_size(response) && ids->count < SCHEMA_GUID_IDS_MAX; i++) {
        const json_t *row = json_array_get(response, i), *id = json_object_get(row, "id");
        const char *context = json_string_value(json_object_get(row, "context"));
        json_int_t number = json_integer_value(id);

        /* The ids of another context mean other schemas here. */
        is_valid &= json_is_integer(id) && number >= 0 && number <= INT32_MAX;
        if (is_valid && (context == NULL || strcmp(context, ".") == 0)) {
            ids->numbers[ids->count++] = (uint32_t)number;
        }
    }

    json_decref(response);
    return is_valid;
}
