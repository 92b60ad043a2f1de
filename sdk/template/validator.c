/* validator_json: accepts records whose values are JSON, and that have required fields and headers.
 *
 *     validator.config=fields=id,amount headers=source
 *
 * Both lists are optional. A tombstone needs only the headers. Rules of your own for a parsed value
 * belong in document_check. streamit/validator.h has the contract. The parser is Jansson, from
 * Debian's package libjansson-dev. It limits nesting to 2,048 levels.
 */
#include <jansson.h>

#include "streamit/validator.h"

/* A parsed element can take 80 times its length. These limits keep a value below about 40 MB. */
enum { VALUE_BYTES_MAX = 4 << 20, ELEMENTS_MAX = 100000, NAME_MAX_LEN = 255 };

/* The required names are the keys of two objects, which serve as hash tables. So the time for a
 * record depends on its size, and not on the number of names. NULL: there is no such list. */
struct rules {
    json_t *fields;
    json_t *headers; /* each value is the index of the last record that had the header */
};

/* Copy the next name of a list, and advance the list.
 * @return false at its end, or at a name that is empty or too long */
static bool name_next(const char **list, char name[NAME_MAX_LEN + 1])
{
    size_t len = strcspn(*list, ", ");
    if (len == 0 || len > NAME_MAX_LEN) {
        return false;
    }

    memcpy(name, *list, len);
    name[len] = '\0';
    *list += len;
    if (**list == ',') {
        (*list)++;
    }
    return true;
}

/* Read a list of names into a new object, and advance *at to the end of the list. */
static int names_parse(const char **at, json_t **names, struct sti_err *err)
{
    char name[NAME_MAX_LEN + 1];

    *names = json_object();
    do {
        if (!name_next(at, name)) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "a name must have 1 to %d characters",
                               NAME_MAX_LEN);
        }
        if (json_object_set_new_nocheck(*names, name, json_integer(-1)) != 0) {
            return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
        }
    } while ((*at)[-1] == ',');
    return STI_OK;
}

/* Call rules_fini afterwards, also after an error. */
static int rules_parse(const char *config, struct rules *rules, struct sti_err *err)
{
    rules->fields = rules->headers = NULL;
    for (const char *at = config + strspn(config, " "); *at != '\0'; at += strspn(at, " ")) {
        json_t **names = NULL;
        if (strncmp(at, "fields=", 7) == 0) {
            names = &rules->fields;
        } else if (strncmp(at, "headers=", 8) == 0) {
            names = &rules->headers;
        }
        if (names == NULL || *names != NULL) {
            return sti_err_set(
                err, STI_E_INVALID_ARGUMENT,
                "expected fields=NAME,... or headers=NAME,..., each once; found \"%.40s\"", at);
        }

        at += strcspn(at, "=") + 1;
        int rc = names_parse(&at, names, err);
        if (rc != STI_OK) {
            return rc;
        }
    }

    return STI_OK;
}

static void rules_fini(struct rules *rules)
{
    json_decref(rules->fields);
    json_decref(rules->headers);
}

/* A record can have millions of headers, so they are read only once. */
static int headers_check(struct rules *rules, const struct sti_record *record, int32_t index,
                         struct sti_err *err)
{
    if (rules->headers == NULL) {
        return STI_OK;
    }

    const uint8_t *pos = record->headers;
    const uint8_t *end = pos + record->headers_len;
    const uint8_t *value;
    const char *name;
    uint32_t len;
    int64_t value_len;
    while (sti_record_header_next(&pos, end, &name, &len, &value, &value_len) == STI_OK) {
        /* No rule has such a name. Cut at a zero byte, it could pass for one. */
        if (len == 0 || len > NAME_MAX_LEN || memchr(name, 0, len) != NULL) {
            continue;
        }

        char key[NAME_MAX_LEN + 1];
        memcpy(key, name, len);
        key[len] = '\0';
        (void)json_integer_set(json_object_get(rules->headers, key), index); /* ignores NULL */
    }

    for (void *at = json_object_iter(rules->headers); at != NULL;
         at = json_object_iter_next(rules->headers, at)) {
        if (json_integer_value(json_object_iter_value(at)) != index) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the header \"%.100s\" is missing",
                               json_object_iter_key(at));
        }
    }
    return STI_OK;
}

/* This also counts inside strings, because it runs before the parser. */
static bool is_too_large(const uint8_t *value, uint32_t len)
{
    if (len > VALUE_BYTES_MAX) {
        return true;
    }
    if (len <= ELEMENTS_MAX) {
        return false; /* each element takes at least a byte */
    }

    uint32_t elements = 0;
    for (uint32_t i = 0; i < len; i++) {
        elements += value[i] == ',' || value[i] == '[' || value[i] == '{';
    }
    return elements > ELEMENTS_MAX;
}

static int document_check(const struct rules *rules, const json_t *document, struct sti_err *err)
{
    for (void *at = json_object_iter(rules->fields); at != NULL;
         at = json_object_iter_next(rules->fields, at)) {
        const char *name = json_object_iter_key(at);
        if (json_object_get(document, name) == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the value has no field \"%.100s\"",
                               name);
        }
    }
    return STI_OK;
}

static int value_check(const struct rules *rules, const uint8_t *value, uint32_t len,
                       struct sti_err *err)
{
    json_error_t error;
    if (is_too_large(value, len)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "the value has more than %d bytes, or more than %d commas and opening brackets",
            VALUE_BYTES_MAX, ELEMENTS_MAX);
    }

    /* Jansson overlooks a zero byte that follows a number or a word. */
    if (memchr(value, 0, len) != NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the value is not JSON: it has a zero byte");
    }

    /* All numbers become reals, because JSON allows integers of more than 64 bits. */
    json_t *document =
        json_loadb((const char *)value, len,
                   JSON_DECODE_ANY | JSON_DECODE_INT_AS_REAL | JSON_ALLOW_NUL, &error);
    if (document == NULL && error.text[0] == '\0') {
        return sti_err_set(err, STI_E_UNAVAILABLE, "out of memory");
    }
    if (document == NULL) { /* error.text would quote the record */
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT, "the value is %s (at byte %d)",
            json_error_code(&error) == json_error_stack_overflow ? "nested too deeply" : "not JSON",
            error.position);
    }

    int rc = document_check(rules, document, err);
    json_decref(document);
    return rc;
}

static int configure(void *self, const char *config, struct sti_err *err)
{
    struct rules rules;
    (void)self;
    int rc = rules_parse(config, &rules, err);
    rules_fini(&rules);
    return rc;
}

static int check(void *self, struct sti_validation *batch, struct sti_err *err)
{
    struct rules rules;
    struct sti_record record;
    (void)self;

    /* Rules that cannot be read are not the fault of the records. */
    if (rules_parse(batch->config, &rules, err) != STI_OK) {
        rules_fini(&rules);
        return STI_E_UNAVAILABLE;
    }

    int rc = STI_OK;
    while (rc == STI_OK && sti_validation_next(batch, &record)) {
        rc = headers_check(&rules, &record, batch->record, err);
        if (rc == STI_OK && record.value != NULL) {
            rc = value_check(&rules, record.value, record.value_len, err);
        }
    }

    rules_fini(&rules);
    return rc;
}

STI_VALIDATOR_PLUGIN("validator_json", "0.7.0", "Apache-2.0",
                     "Accepts records that are JSON, with required fields and headers.", configure,
                     check);
