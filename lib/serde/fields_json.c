/* fields_json.c -- which JSON the properties of a JSON Schema accept; see fields.h.
 *
 * The result is the union of all types that the schema names for a property. References can form
 * cycles and multiply, so the depth and the steps are limited.
 */
#include <stdbool.h>
#include <string.h>

#include "fields.h"

enum { DEPTH_MAX = 32, STEPS_MAX = 1 << 20, BYTES_PER_STEP = 16 };

struct walk {
    const json_t *root;
    size_t steps;
};

/* Find what a reference such as "#/definitions/money" names. @return NULL if there is nothing */
static const json_t *reference_follow(struct walk *walk, const json_t *reference)
{
    const char *at = json_string_value(reference);
    if (at == NULL || *at++ != '#') {
        return NULL;
    }

    const json_t *node = walk->root;
    walk->steps += json_string_length(reference) / BYTES_PER_STEP;
    while (node != NULL && *at == '/') {
        size_t len = strcspn(++at, "/");
        node = json_object_getn(node, at, len);
        at += len;
    }
    return *at == '\0' ? node : NULL;
}

static unsigned accepts_type(const json_t *schema, const json_t *type)
{
    static const struct {
        const char *name;
        unsigned accepts;
    } types[] = {{"null", ACCEPTS_NULL},        {"boolean", ACCEPTS_BOOLEAN},
                 {"integer", ACCEPTS_NUMBER},   {"number", ACCEPTS_NUMBER},
                 {"object", ACCEPTS_CONTAINER}, {"array", ACCEPTS_CONTAINER}};

    if (!json_is_string(type)) {
        return 0;
    }
    for (size_t i = 0; i < sizeof types / sizeof *types; i++) {
        if (strcmp(json_string_value(type), types[i].name) == 0) {
            return types[i].accepts;
        }
    }

    bool has_form =
        json_object_get(schema, "format") != NULL || json_object_get(schema, "enum") != NULL;
    return has_form ? ACCEPTS_WORD : ACCEPTS_TEXT;
}

static unsigned accepts_value(const json_t *value)
{
    static const unsigned by_type[] = {
        [JSON_OBJECT] = ACCEPTS_CONTAINER, [JSON_ARRAY] = ACCEPTS_CONTAINER,
        [JSON_STRING] = ACCEPTS_WORD,      [JSON_INTEGER] = ACCEPTS_NUMBER,
        [JSON_REAL] = ACCEPTS_NUMBER,      [JSON_TRUE] = ACCEPTS_BOOLEAN,
        [JSON_FALSE] = ACCEPTS_BOOLEAN,    [JSON_NULL] = ACCEPTS_NULL};

    return value != NULL ? by_type[json_typeof(value)] : 0;
}

/* What the keywords of one schema accept, without its subschemas. */
static unsigned accepts_own(struct walk *walk, const json_t *schema)
{
    const json_t *type = json_object_get(schema, "type"), *values = json_object_get(schema, "enum");
    unsigned accepts = accepts_type(schema, type) | accepts_value(json_object_get(schema, "const"));

    for (size_t i = 0; i < json_array_size(type); i++, walk->steps++) {
        accepts |= accepts_type(schema, json_array_get(type, i));
    }
    for (size_t i = 0; i < json_array_size(values); i++, walk->steps++) {
        accepts |= accepts_value(json_array_get(values, i));
    }
    return accepts;
}

/* @param name  of a property; NULL: what the schema itself accepts */
static unsigned accepts_of(struct walk *walk, const json_t *schema, const char *name, int depth)
{
    static const char *const lists[] = {"allOf", "anyOf", "oneOf"};

    if (schema == NULL || ++walk->steps > STEPS_MAX || depth == DEPTH_MAX) {
        return 0;
    }

    unsigned accepts;
    if (name == NULL) {
        accepts = accepts_own(walk, schema);
    } else {
        const json_t *property = json_object_get(json_object_get(schema, "properties"), name);
        if (property == NULL && json_object_get(schema, "patternProperties") == NULL) {
            property = json_object_get(schema, "additionalProperties");
        }
        walk->steps += strlen(name) / BYTES_PER_STEP;
        accepts = accepts_of(walk, property, NULL, depth + 1);
    }

    const json_t *target = reference_follow(walk, json_object_get(schema, "$ref"));
    accepts |= accepts_of(walk, target, name, depth + 1);

    for (size_t i = 0; i < sizeof lists / sizeof *lists; i++) {
        const json_t *list = json_object_get(schema, lists[i]);
        for (size_t k = 0; k < json_array_size(list) && walk->steps <= STEPS_MAX; k++) {
            accepts |= accepts_of(walk, json_array_get(list, k), name, depth + 1);
        }
    }
    return accepts;
}

void fields_of_json_schema(const json_t *text, struct serde_field *fields, size_t count)
{
    json_t *root = json_loadb(json_string_value(text), json_string_length(text),
                              JSON_DECODE_INT_AS_REAL | JSON_ALLOW_NUL, NULL);
    struct walk walk = {.root = root};

    for (size_t i = 0; i < count; i++) {
        fields[i].accepts = accepts_of(&walk, root, fields[i].name, 0);
    }
    json_decref(root);
}
