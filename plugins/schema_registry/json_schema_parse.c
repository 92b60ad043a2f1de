/* json_schema_parse.c -- the format JSON Schema: checks a schema, and builds its nodes.
 *
 * The stored text is the submitted one without white space; the normal form has sorted keys. The
 * keywords of all drafts are understood in each draft, and other keywords are annotations. Two
 * rules depend on $schema. Draft 4 has "id" for "$id". Before draft 2019-09, and without $schema,
 * the keywords beside a $ref are ignored.
 *
 * The first pass builds the nodes of the schema and of its references, and records each $id and
 * anchor. The second gives each $ref its target. A $ref is never expanded, so recursive schemas
 * become cycles.
 */
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>

#include "json_schema.h"

static const struct jsc_keywords no_keywords;
const struct jsc_node jsc_anything = {.kind = JSC_TYPE, .types = JSC_ANY, .keywords = &no_keywords};
static const struct jsc_node nothing = {.kind = JSC_TYPE, .keywords = &no_keywords};

/* Where a schema is. */
struct scope {
    const char *base;  /* the URI that a $ref is relative to */
    bool ref_is_alone; /* the keywords beside a $ref are ignored */
    bool is_draft_4;   /* "id" is the name of "$id" */
    bool lenient;      /* the text is stored, so a keyword with a wrong value is skipped */
    int depth;
    const struct sr_path *path;
};

/* What a URI names. */
struct resource {
    const json_t *json;
    struct scope scope; /* inside it */
};

struct pending_ref {
    struct pending_ref *next;
    struct jsc_node *node;
    const char *uri;
    struct scope scope;
};

struct parser {
    struct sr_work work;
    json_t *resources; /* a table from URIs, and from URI#anchor, to struct resource */
    json_t *nodes;     /* a table from the addresses of schema objects to their nodes */
    struct pending_ref *unresolved, *resolved;
};

/* One schema object, while its keywords are read. */
struct object {
    struct parser *parser;
    struct sr_work *work;
    const json_t *json;
    struct scope scope;
    struct jsc_keywords keywords;
    const struct jsc_node *parts[16]; /* one for each call of add_part */
    size_t part_count;
};

static const struct jsc_node *parse_schema(struct parser *parser, const json_t *json,
                                           struct scope scope);

/* ---- the values of keywords */

static void wrong_value(struct object *object, const char *keyword, const char *expected)
{
    if (!object->scope.lenient) {
        sr_refuse(object->work, object->scope.path, "\"%s\" must be %s", keyword, expected);
    }
}

static bool is_schema(const json_t *json)
{
    return json_is_object(json) || json_is_boolean(json);
}

static bool is_object(const json_t *json)
{
    return json_is_object(json);
}

static bool is_array(const json_t *json)
{
    return json_is_array(json);
}

static bool is_boolean(const json_t *json)
{
    return json_is_boolean(json);
}

static bool is_string(const json_t *json)
{
    return sr_json_string(json) != NULL;
}

static bool is_number(const json_t *json)
{
    return sr_json_number(json) != NULL;
}

/* @return the value of a keyword; NULL if it is absent or of the wrong type */
static const json_t *get(struct object *object, const char *keyword, bool (*is)(const json_t *),
                         const char *expected)
{
    const json_t *value = json_object_get(object->json, keyword);
    if (value != NULL && !is(value)) {
        wrong_value(object, keyword, expected);
        return NULL;
    }
    return value;
}

/* A schema inside a keyword. @param step  what it adds to the path; NULL: nothing */
static const struct jsc_node *parse_inner(struct object *object, const json_t *json,
                                          const char *step)
{
    const struct sr_path path = {object->scope.path, step};
    struct scope scope = object->scope;

    if (step != NULL) {
        scope.path = &path;
    }
    scope.depth++;
    return parse_schema(object->parser, json, scope);
}

/* @return the schema of a keyword; NULL if there is none */
static const struct jsc_node *get_schema(struct object *object, const char *keyword,
                                         const char *step)
{
    const json_t *json = get(object, keyword, is_schema, "a schema: an object, true or false");
    return json != NULL ? parse_inner(object, json, step) : NULL;
}

static struct jsc_nodes new_nodes(struct sr_work *work, size_t count)
{
    struct jsc_nodes nodes = {.list = sr_alloc(work, count, sizeof *nodes.list)};
    nodes.count = nodes.list != NULL ? count : 0;
    return nodes;
}

static struct jsc_nodes get_schemas(struct object *object, const char *keyword, const char *step)
{
    const json_t *array = get(object, keyword, is_array, "an array of schemas");
    struct jsc_nodes nodes = new_nodes(object->work, json_array_size(array));

    for (size_t i = 0; i < nodes.count; i++) {
        nodes.list[i] = parse_inner(object, json_array_get(array, i), step);
    }
    return nodes;
}

/* Room for `count` members. @return false if that is none, or after an error */
static bool reserve_members(struct sr_work *work, struct jsc_members *members, size_t count)
{
    members->list = count > 0 ? sr_alloc(work, count, sizeof *members->list) : NULL;
    return members->list != NULL;
}

static void sort_members(struct jsc_members *members)
{
    if (members->count > 1) {
        qsort(members->list, members->count, sizeof *members->list, sr_string_order);
    }
}

static struct jsc_members get_members(struct object *object, const char *keyword)
{
    json_t *json = (json_t *)get(object, keyword, is_object, "an object with schemas");
    struct jsc_members members = {0};
    if (!reserve_members(object->work, &members, json_object_size(json))) {
        return members;
    }

    for (void *it = json_object_iter(json); it != NULL; it = json_object_iter_next(json, it)) {
        const char *name = json_object_iter_key(it);
        const struct jsc_node *node = parse_inner(object, json_object_iter_value(it), name);
        members.list[members.count++] = (struct jsc_member){name, node};
    }
    sort_members(&members);
    return members;
}

static struct jsc_members parse_names(struct object *object, const char *keyword,
                                      const json_t *array)
{
    struct jsc_members names = {0};
    if (!reserve_members(object->work, &names, json_array_size(array))) {
        return names;
    }

    for (size_t i = 0; i < json_array_size(array); i++) {
        const char *name = sr_json_name(json_array_get(array, i));
        if (name != NULL) {
            names.list[names.count++].name = name;
        } else {
            wrong_value(object, keyword, "an array of the names of properties");
        }
    }
    sort_members(&names);
    return names;
}

/* @return the text of a value, equal for equal values; NULL after an error */
static const char *value_text(struct sr_work *work, const json_t *json)
{
    struct sti_string text = {0};

    sr_json_print(work, &text, json, SR_JSON_VALUE);
    const char *copy = sr_copy(work, text.data, text.len);
    free(text.data);
    return copy;
}

/* ---- the keywords for one type */

static struct jsc_bound *get_bound(struct object *object, const char *keyword, unsigned types)
{
    const char *text = sr_json_number(get(object, keyword, is_number, "a number"));
    struct jsc_bound *bound = text != NULL ? sr_alloc(object->work, 1, sizeof *bound) : NULL;
    if (bound == NULL) {
        return NULL;
    }

    *bound = (struct jsc_bound){keyword, text, sr_decimal_parse(object->work, text), false};
    object->keywords.types |= types;
    return bound;
}

/* The stricter one of an inclusive and an exclusive bound.
 * @param direction  1 for lower bounds, -1 for upper bounds */
static const struct jsc_bound *get_value_bound(struct object *object, const char *keyword,
                                               const char *exclusive_keyword, int direction)
{
    struct jsc_bound *bound = get_bound(object, keyword, JSC_NUMBER);

    /* In draft 4, the second keyword is a flag of the first. */
    const json_t *flag = json_object_get(object->json, exclusive_keyword);
    if (json_is_boolean(flag)) {
        if (bound != NULL) {
            bound->exclusive = json_is_true(flag);
        }
        return bound;
    }

    struct jsc_bound *exclusive = get_bound(object, exclusive_keyword, JSC_NUMBER);
    if (exclusive == NULL) {
        return bound;
    }
    exclusive->exclusive = true;
    if (bound != NULL && direction * sr_decimal_compare(&bound->number, &exclusive->number) > 0) {
        return bound;
    }
    return exclusive;
}

static void parse_sizes(struct object *object, enum jsc_measure measure, const char *min_keyword,
                        const char *max_keyword, unsigned type)
{
    const struct jsc_bound *min = get_bound(object, min_keyword, type);
    const struct jsc_bound *max = get_bound(object, max_keyword, type);

    if (min != NULL && !sr_decimal_is_integer(&min->number)) {
        wrong_value(object, min_keyword, "an integer");
    }
    if (max != NULL && !sr_decimal_is_integer(&max->number)) {
        wrong_value(object, max_keyword, "an integer");
    }

    /* Every size is at least 0. */
    object->keywords.lower[measure] = min != NULL && min->number.sign > 0 ? min : NULL;
    object->keywords.upper[measure] = max;
}

static void parse_scalar_keywords(struct object *object)
{
    struct jsc_keywords *keywords = &object->keywords;

    keywords->lower[JSC_VALUE] = get_value_bound(object, "minimum", "exclusiveMinimum", 1);
    keywords->upper[JSC_VALUE] = get_value_bound(object, "maximum", "exclusiveMaximum", -1);
    keywords->multiple_of = get_bound(object, "multipleOf", JSC_NUMBER);
    if (keywords->multiple_of != NULL && keywords->multiple_of->number.sign <= 0) {
        wrong_value(object, "multipleOf", "greater than 0");
        keywords->multiple_of = NULL;
    }

    parse_sizes(object, JSC_LENGTH, "minLength", "maxLength", JSC_STRING);
    keywords->pattern = get(object, "pattern", is_string, "a string");
    if (keywords->pattern != NULL) {
        keywords->types |= JSC_STRING;
    }
}

/* Can another schema apply to the same value? If not, unevaluatedProperties is the same as
 * additionalProperties, and unevaluatedItems the same as items. */
static bool has_applicators(const json_t *json)
{
    static const char *const keywords[] = {
        "$ref",  "$dynamicRef", "$recursiveRef", "allOf",        "anyOf",
        "oneOf", "if",          "contains",      "dependencies", "dependentSchemas"};

    for (size_t i = 0; i < countof(keywords); i++) {
        if (json_object_get(json, keywords[i]) != NULL) {
            return true;
        }
    }
    return false;
}

static void parse_array_keywords(struct object *object)
{
    struct jsc_keywords *keywords = &object->keywords;

    /* Draft 2020-12 renamed the keywords of a tuple. */
    bool is_old_tuple = json_is_array(json_object_get(object->json, "items"));
    keywords->prefix_items = get_schemas(object, is_old_tuple ? "items" : "prefixItems", "[]");
    keywords->other_items = get_schema(object, is_old_tuple ? "additionalItems" : "items", "[]");
    if (keywords->other_items == NULL && !has_applicators(object->json)) {
        keywords->other_items = get_schema(object, "unevaluatedItems", "[]");
    }

    parse_sizes(object, JSC_ITEMS, "minItems", "maxItems", JSC_ARRAY);
    keywords->unique_items = json_is_true(get(object, "uniqueItems", is_boolean, "true or false"));
    if (keywords->prefix_items.count > 0 || keywords->other_items != NULL ||
        keywords->unique_items) {
        keywords->types |= JSC_ARRAY;
    }
}

static struct jsc_node *new_node(struct sr_work *work, enum jsc_kind kind, const char *keyword,
                                 size_t part_count)
{
    struct jsc_nodes parts = new_nodes(work, part_count);
    struct jsc_node *node = sr_alloc(work, 1, sizeof *node);

    if (node != NULL) {
        *node = (struct jsc_node){.kind = kind, .keyword = keyword, .parts = parts};
    }
    return node;
}

static struct jsc_node *new_type(struct sr_work *work, unsigned types,
                                 const struct jsc_keywords *keywords)
{
    struct jsc_node *node = new_node(work, JSC_TYPE, NULL, 0);

    if (node != NULL) {
        node->types = types;
        node->keywords = keywords;
    }
    return node;
}

/* The node for a dependency that is a list of names. */
static const struct jsc_node *parse_dependent_names(struct object *object, const char *keyword,
                                                    const json_t *array)
{
    struct jsc_keywords *keywords = sr_alloc(object->work, 1, sizeof *keywords);

    if (keywords != NULL) {
        keywords->types = JSC_OBJECT;
        keywords->required = parse_names(object, keyword, array);
    }
    return new_type(object->work, JSC_ANY, keywords);
}

/* Draft 2019-09 split "dependencies" into one keyword for lists of names and one for schemas. */
static void parse_dependencies(struct object *object)
{
    static const char *const spellings[] = {"dependencies", "dependentRequired",
                                            "dependentSchemas"};
    struct jsc_members *names = &object->keywords.dependent_names;
    struct jsc_members *schemas = &object->keywords.dependent_schemas;
    json_t *objects[3];
    size_t count = 0;

    for (size_t i = 0; i < 3; i++) {
        objects[i] = (json_t *)get(object, spellings[i], is_object, "an object");
        count += json_object_size(objects[i]);
    }
    if (!reserve_members(object->work, names, count) ||
        !reserve_members(object->work, schemas, count)) {
        return;
    }

    for (size_t i = 0; i < 3; i++) {
        for (void *it = json_object_iter(objects[i]); it != NULL;
             it = json_object_iter_next(objects[i], it)) {
            const json_t *value = json_object_iter_value(it);
            struct jsc_member member = {.name = json_object_iter_key(it)};

            if (json_is_array(value)) {
                member.node = parse_dependent_names(object, spellings[i], value);
                names->list[names->count++] = member;
            } else {
                member.node = parse_inner(object, value, NULL);
                schemas->list[schemas->count++] = member;
            }
        }
    }
    sort_members(names);
    sort_members(schemas);
    object->keywords.types |= JSC_OBJECT;
}

static void parse_object_keywords(struct object *object)
{
    struct jsc_keywords *keywords = &object->keywords;
    const json_t *required = get(object, "required", is_array, "an array of names of properties");

    keywords->required = parse_names(object, "required", required);
    keywords->properties = get_members(object, "properties");
    keywords->patterns = get_members(object, "patternProperties");
    keywords->other_properties = get_schema(object, "additionalProperties", "*");
    if (keywords->other_properties == NULL && !has_applicators(object->json)) {
        keywords->other_properties = get_schema(object, "unevaluatedProperties", "*");
    }

    parse_sizes(object, JSC_PROPERTIES, "minProperties", "maxProperties", JSC_OBJECT);
    parse_dependencies(object);
    if (keywords->required.count + keywords->properties.count + keywords->patterns.count > 0 ||
        keywords->other_properties != NULL) {
        keywords->types |= JSC_OBJECT;
    }
}

/* ---- the parts of a schema object */

/* Ignores the NULL of a failed allocation. */
static void add_part(struct object *object, const struct jsc_node *node)
{
    if (node != NULL) {
        object->parts[object->part_count++] = node;
    }
}

static unsigned parse_type_name(struct object *object, const json_t *json)
{
    static const struct {
        const char *name;
        unsigned types;
    } names[] = {{"null", JSC_NULL},     {"boolean", JSC_BOOLEAN}, {"integer", JSC_INTEGER},
                 {"number", JSC_NUMBER}, {"string", JSC_STRING},   {"array", JSC_ARRAY},
                 {"object", JSC_OBJECT}};
    const char *name = sr_json_name(json);

    for (size_t i = 0; name != NULL && i < countof(names); i++) {
        if (strcmp(names[i].name, name) == 0) {
            return names[i].types;
        }
    }
    wrong_value(object, "type",
                "null, boolean, integer, number, string, array or object, or an array of these");
    return JSC_ANY;
}

static void parse_type(struct object *object)
{
    const json_t *type = json_object_get(object->json, "type");
    const struct jsc_keywords *keywords = &no_keywords;

    parse_scalar_keywords(object);
    parse_array_keywords(object);
    parse_object_keywords(object);
    if (object->keywords.types != 0) {
        struct jsc_keywords *copy = sr_alloc(object->work, 1, sizeof *copy);
        if (copy == NULL) {
            return;
        }
        *copy = object->keywords;
        keywords = copy;
    }

    if (!json_is_array(type)) {
        unsigned types = type != NULL ? parse_type_name(object, type) : JSC_ANY;
        if (types != JSC_ANY || keywords != &no_keywords) {
            add_part(object, new_type(object->work, types, keywords));
        }
        return;
    }

    struct jsc_node *node = new_node(object->work, JSC_UNION, "type", json_array_size(type));
    for (size_t i = 0; node != NULL && i < node->parts.count; i++) {
        unsigned types = parse_type_name(object, json_array_get(type, i));
        node->parts.list[i] = new_type(object->work, types, keywords);
    }
    add_part(object, node);
}

static unsigned type_of(struct sr_work *work, const json_t *value)
{
    if (is_number(value)) {
        struct sr_decimal number = sr_decimal_parse(work, sr_json_number(value));
        return sr_decimal_is_integer(&number) ? JSC_INTEGER : JSC_FRACTION;
    }

    switch (json_typeof(value)) {
    case JSON_OBJECT:
        return JSC_OBJECT;
    case JSON_ARRAY:
        return JSC_ARRAY;
    case JSON_STRING:
        return JSC_STRING;
    case JSON_NULL:
        return JSC_NULL;
    default:
        return JSC_BOOLEAN;
    }
}

/* @param json  the array of "enum", the value of "const", or NULL */
static void parse_enum(struct object *object, const char *keyword, const json_t *json)
{
    bool is_list = strcmp(keyword, "enum") == 0;
    size_t count = is_list ? json_array_size(json) : 1;
    struct jsc_node *node = json != NULL ? new_node(object->work, JSC_ENUM, keyword, 0) : NULL;
    if (node == NULL) {
        return;
    }

    node->json = json;
    reserve_members(object->work, &node->values, count);
    for (size_t i = 0; i < count && object->work->rc == STI_OK; i++) {
        const json_t *value = is_list ? json_array_get(json, i) : json;
        node->values.list[node->values.count++].name = value_text(object->work, value);
        node->types |= type_of(object->work, value);
    }

    if (object->work->rc == STI_OK) {
        sort_members(&node->values);
        add_part(object, node);
    }
}

/* Branches that are written alike count once. */
static void remove_equal_branches(struct sr_work *work, const json_t *array,
                                  struct jsc_nodes *branches)
{
    json_t *seen = json_object();
    struct sti_string text = {0};
    size_t count = 0;

    for (size_t i = 0; i < branches->count && work->rc == STI_OK; i++) {
        text.len = 0;
        sr_json_print(work, &text, json_array_get(array, i), SR_JSON_SORTED);
        if (sr_table_get(work, seen, text.data) == NULL) {
            sr_table_set(work, seen, text.data, branches->list[i]);
            branches->list[count++] = branches->list[i];
        }
    }

    branches->count = count;
    free(text.data);
    json_decref(seen);
}

static void parse_combination(struct object *object, enum jsc_kind kind, const char *keyword)
{
    const json_t *array = get(object, keyword, is_array, "an array of schemas");
    struct jsc_node *node = array != NULL ? new_node(object->work, kind, keyword, 0) : NULL;
    if (node == NULL) {
        return;
    }

    node->parts = get_schemas(object, keyword, NULL);
    if (kind == JSC_UNION) {
        remove_equal_branches(object->work, array, &node->parts);
    }
    add_part(object, node);
}

/* Add a node that has the schemas of `count` keywords, if the first of them is present.
 * @return it, or NULL */
static struct jsc_node *parse_group(struct object *object, enum jsc_kind kind,
                                    const char *const *keywords, size_t count)
{
    if (json_object_get(object->json, keywords[0]) == NULL) {
        return NULL;
    }

    struct jsc_node *node = new_node(object->work, kind, keywords[0], count);
    for (size_t i = 0; node != NULL && i < count; i++) {
        const struct jsc_node *part = get_schema(object, keywords[i], NULL);
        node->parts.list[i] = part != NULL ? part : &jsc_anything;
    }
    add_part(object, node);
    return node;
}

static void parse_contains(struct object *object)
{
    struct jsc_node *node = parse_group(object, JSC_OPAQUE, (const char *[]){"contains"}, 1);
    if (node == NULL) {
        return;
    }

    const char *min = sr_json_number(get(object, "minContains", is_number, "a number"));
    const char *max = sr_json_number(get(object, "maxContains", is_number, "a number"));
    struct sti_string text = {0};
    sr_text_put(object->work, &text, min != NULL ? min : "1");
    sr_text_put(object->work, &text, " to ");
    sr_text_put(object->work, &text, max != NULL ? max : "any");
    node->setting = sr_copy(object->work, text.data, text.len);
    free(text.data);
}

/* What is unevaluated depends on all other parts of the object, so they belong to its node. */
static void parse_unevaluated(struct object *object, const char *keyword)
{
    const struct jsc_node *schema =
        has_applicators(object->json) ? get_schema(object, keyword, NULL) : NULL;
    if (schema == NULL) {
        return;
    }

    struct jsc_node *node = new_node(object->work, JSC_OPAQUE, keyword, object->part_count + 1);
    if (node != NULL) {
        node->parts.list[0] = schema;
        memcpy(node->parts.list + 1, object->parts, object->part_count * sizeof *object->parts);
    }
    add_part(object, node);
}

static void parse_ref(struct object *object, const char *keyword)
{
    const char *uri = sr_json_string(get(object, keyword, is_string, "a string"));
    if (uri == NULL) {
        return;
    }

    struct jsc_node *node = new_node(object->work, JSC_REF, keyword, 1);
    struct pending_ref *ref = sr_alloc(object->work, 1, sizeof *ref);
    if (ref != NULL) {
        *ref = (struct pending_ref){object->parser->unresolved, node, uri, object->scope};
        ref->scope.path = NULL;
        object->parser->unresolved = ref;
        add_part(object, node);
    }
}

static void parse_conditions(struct object *object)
{
    /* A dynamic reference is taken for its first target. */
    parse_ref(object, "$dynamicRef");
    parse_ref(object, "$recursiveRef");

    parse_type(object);
    parse_enum(object, "enum", get(object, "enum", is_array, "an array"));
    parse_enum(object, "const", json_object_get(object->json, "const"));
    parse_combination(object, JSC_ALL, "allOf");
    parse_combination(object, JSC_UNION, "anyOf");
    parse_combination(object, JSC_UNION, "oneOf");
    parse_group(object, JSC_NOT, (const char *[]){"not"}, 1);

    parse_group(object, JSC_OPAQUE, (const char *[]){"if", "then", "else"}, 3);
    parse_group(object, JSC_OPAQUE, (const char *[]){"propertyNames"}, 1);
    parse_contains(object);
    parse_unevaluated(object, "unevaluatedItems");
    parse_unevaluated(object, "unevaluatedProperties");
}

/* ---- identifiers and references */

/* Cut a URI at its fragment. @return the part before it, or NULL after an error */
static const char *split_uri(struct sr_work *work, const char *uri, const char **fragment)
{
    size_t len = strcspn(uri, "#");

    *fragment = uri + len + (uri[len] == '#');
    return sr_copy(work, uri, len);
}

/* The key of a resource in the table. @return NULL after an error */
static const char *resource_key(struct sr_work *work, const char *uri, const char *anchor)
{
    size_t size = uri != NULL ? strlen(uri) + strlen(anchor) + 2 : 0;
    char *key = sr_alloc(work, size, 1);

    if (key != NULL) {
        (void)snprintf(key, size, "%s#%s", uri, anchor);
    }
    return key;
}

/* Of two schemas with one URI, the first counts. */
static void add_resource(struct parser *parser, const char *uri, const char *anchor,
                         const json_t *json, struct scope scope)
{
    const char *key = resource_key(&parser->work, uri, anchor);
    struct resource *resource = sr_alloc(&parser->work, 1, sizeof *resource);

    if (resource != NULL && sr_table_get(&parser->work, parser->resources, key) == NULL) {
        *resource = (struct resource){json, scope};
        resource->scope.path = NULL;
        sr_table_set(&parser->work, parser->resources, key, resource);
    }
}

static const struct resource *find_resource(struct parser *parser, const char *uri,
                                            const char *anchor)
{
    return sr_table_get(&parser->work, parser->resources, resource_key(&parser->work, uri, anchor));
}

/* Apply $schema and $id to the scope, and record the names of the schema. */
static void parse_identifiers(struct object *object)
{
    struct scope *scope = &object->scope;
    const char *draft = sr_json_string(json_object_get(object->json, "$schema"));
    if (draft != NULL) {
        scope->ref_is_alone = strstr(draft, "/draft/20") == NULL;
        scope->is_draft_4 = strstr(draft, "draft-04") != NULL;
    }

    const char *id = sr_json_string(get(object, "$id", is_string, "a string"));
    const char *old_id = sr_json_string(json_object_get(object->json, "id"));
    if (id == NULL && old_id != NULL && (scope->is_draft_4 || old_id[0] == '#')) {
        id = old_id;
    }

    const char *anchors[] = {"", sr_json_string(json_object_get(object->json, "$anchor")),
                             sr_json_string(json_object_get(object->json, "$dynamicAnchor"))};
    const char *uri = id != NULL ? split_uri(object->work, id, &anchors[0]) : NULL;
    if (uri != NULL && uri[0] != '\0') {
        const char *base = jsc_uri_resolve(object->work, scope->base, uri);
        scope->base = base != NULL ? base : "";
        add_resource(object->parser, base, "", object->json, *scope);
    }

    for (size_t i = 0; i < countof(anchors); i++) {
        if (anchors[i] != NULL && anchors[i][0] != '\0') {
            add_resource(object->parser, scope->base, anchors[i], object->json, *scope);
        }
    }
}

/* These keywords have no effect without another one, but a $ref can lead to an $id in them. One
 * that has an effect has its node already. */
static void parse_inactive(struct object *object)
{
    static const char *const keywords[] = {"then", "else", "additionalItems", "contentSchema"};

    object->scope.lenient = true;
    for (size_t i = 0; i < countof(keywords); i++) {
        get_schema(object, keywords[i], NULL);
    }
}

/* The node for a whole object. */
static const struct jsc_node *join_parts(struct object *object)
{
    struct jsc_node *node = NULL;

    if (object->part_count == 0) {
        node = new_type(object->work, JSC_ANY, &no_keywords);
    } else if (object->part_count == 1) {
        node = (struct jsc_node *)object->parts[0]; /* each part is new, and in the arena */
    } else {
        node = new_node(object->work, JSC_ALL, "allOf", object->part_count);
        if (node != NULL) {
            memcpy(node->parts.list, object->parts, object->part_count * sizeof *object->parts);
        }
    }

    if (node != NULL) {
        node->has_default = json_object_get(object->json, "default") != NULL;
    }
    return node;
}

/* @return the node; it has no meaning after an error */
static const struct jsc_node *parse_schema(struct parser *parser, const json_t *json,
                                           struct scope scope)
{
    struct sr_work *work = &parser->work;

    if (!json_is_object(json)) {
        if (!json_is_boolean(json) && !scope.lenient) {
            sr_refuse(work, scope.path, "a schema must be an object, true or false");
        }
        return json_is_false(json) ? &nothing : &jsc_anything;
    }
    if (scope.depth > SR_DEPTH_MAX) {
        sr_refuse(work, scope.path, "the schema is nested too deeply; the limit is %d levels",
                  SR_DEPTH_MAX);
    }

    /* A $ref can lead to an object that has its node already. */
    char key[24];
    (void)snprintf(key, sizeof key, "%p", (const void *)json);
    const struct jsc_node *node = sr_table_get(work, parser->nodes, key);
    if (node != NULL || !sr_charge(work, 8, 0)) {
        return node;
    }

    struct object object = {.parser = parser, .work = work, .json = json, .scope = scope};
    parse_identifiers(&object);
    get_members(&object, "definitions");
    get_members(&object, "$defs");
    parse_ref(&object, "$ref");
    if (object.part_count == 0 || !object.scope.ref_is_alone) {
        parse_conditions(&object);
        parse_inactive(&object);
    }

    node = join_parts(&object);
    sr_table_set(work, parser->nodes, key, node);
    return node;
}

/* @param name  the URI of the document; "" for the schema itself */
static const struct jsc_node *parse_document(struct parser *parser, const json_t *json,
                                             const char *name, bool lenient, const char **base)
{
    struct object object = {.parser = parser, .work = &parser->work, .json = json};
    struct scope scope = {.base = name, .ref_is_alone = true, .lenient = lenient};

    /* The name leads to the same scope as an $id of the document. */
    object.scope = scope;
    parse_identifiers(&object);
    add_resource(parser, name, "", json, object.scope);
    *base = object.scope.base;
    return parse_schema(parser, json, scope);
}

/* A reference can be found by its name as it is, and by that name relative to the schema's $id. */
static void parse_reference(struct parser *parser, const struct sr_reference *reference,
                            const char *root_base)
{
    const json_t *json = ((const struct jsc_schema *)reference->schema)->json;
    const char *fragment, *base;
    const char *name = split_uri(&parser->work, reference->name, &fragment);
    const char *uri = name != NULL ? jsc_uri_resolve(&parser->work, root_base, name) : NULL;
    if (uri == NULL) {
        return;
    }

    parse_document(parser, json, uri, true, &base);
    const struct resource *resource = find_resource(parser, uri, "");
    if (resource != NULL) {
        add_resource(parser, name, "", json, resource->scope);
    }
}

/* @return the target of a $ref; NULL if there is none */
static const struct jsc_node *find_target(struct parser *parser, const struct pending_ref *ref)
{
    const char *fragment, *name = split_uri(&parser->work, ref->uri, &fragment);
    if (name == NULL) {
        return NULL;
    }

    const char *uri = jsc_uri_resolve(&parser->work, ref->scope.base, name);
    const struct resource *resource = find_resource(parser, uri, "");
    if (resource == NULL) {
        resource = find_resource(parser, name, "");
    }
    if (resource != NULL && fragment[0] != '\0' && fragment[0] != '/') {
        resource = find_resource(parser, resource->scope.base, fragment);
        fragment = "";
    }
    if (resource == NULL) {
        return NULL;
    }

    const json_t *json = jsc_pointer_follow(&parser->work, resource->json, fragment);
    return is_schema(json) ? parse_schema(parser, json, resource->scope) : NULL;
}

/* A $ref without a target can still be compared by its text. */
static void make_opaque(const struct pending_ref *ref)
{
    ref->node->kind = JSC_OPAQUE;
    ref->node->parts.count = 0;
    ref->node->setting = ref->uri;
}

static void resolve_refs(struct parser *parser)
{
    /* A target outside the known keywords is parsed only now, and can add further ones. */
    while (parser->unresolved != NULL && parser->work.rc == STI_OK) {
        struct pending_ref *ref = parser->unresolved;
        parser->unresolved = ref->next;
        ref->next = parser->resolved;
        parser->resolved = ref;

        ref->node->parts.list[0] = find_target(parser, ref);
        if (ref->node->parts.list[0] != NULL) {
            continue;
        }

        /* Validators have the schemas of the drafts built in. */
        make_opaque(ref);
        if (!ref->scope.lenient && strstr(ref->uri, "://json-schema.org/draft") == NULL) {
            sr_fail(&parser->work, STI_E_INVALID_ARGUMENT,
                    "the $ref \"%.100s\" leads to no schema; define it, or add a reference with "
                    "this name, because the registry fetches no URL",
                    ref->uri);
        }
    }
}

/* Refuse a $ref that leads only to further ones, for ever. */
static void check_ref_chains(struct parser *parser)
{
    for (const struct pending_ref *ref = parser->resolved; ref != NULL; ref = ref->next) {
        const struct jsc_node *node = ref->node;
        for (int hops = 0; sr_charge(&parser->work, 1, 0) && node->kind == JSC_REF; hops++) {
            if (hops == SR_DEPTH_MAX + SR_REFERENCES_MAX) {
                break;
            }
            node = node->parts.list[0];
        }
        if (parser->work.rc != STI_OK) {
            return;
        }

        if (node->kind == JSC_REF && ref->scope.lenient) {
            make_opaque(ref);
        } else if (node->kind == JSC_REF) {
            sr_fail(&parser->work, STI_E_INVALID_ARGUMENT,
                    "the $ref \"%.100s\" leads only to further $refs; let it end at a schema",
                    ref->uri);
        }
    }
}

static int jsc_parse(const struct sr_input *input, struct sr_budget *budget, struct sr_schema **out,
                     struct sti_err *err)
{
    struct parser parser = {
        .work = {.budget = budget, .err = err}, .resources = json_object(), .nodes = json_object()};
    struct sr_work *work = &parser.work;
    struct sti_string text = {0};
    const char *base = "";

    uint64_t bytes_before = budget->bytes;
    json_t *json = sr_json_load(work, input, false);
    size_t json_bytes = (size_t)(bytes_before - budget->bytes);
    if (!is_schema(json)) {
        sr_refuse(work, NULL, "a schema must be an object, true or false");
    }

    const struct jsc_node *root = parse_document(&parser, json, "", input->stored, &base);
    for (size_t i = 0; i < input->reference_count; i++) {
        parse_reference(&parser, &input->references[i], base);
    }
    resolve_refs(&parser);
    check_ref_chains(&parser);

    sr_json_print(work, &text, json, input->normalize ? SR_JSON_SORTED : SR_JSON_AS_WRITTEN);
    const char *stored = sr_copy(work, text.data, text.len);
    struct jsc_schema *schema = sr_alloc(work, 1, sizeof *schema);

    free(text.data);
    json_decref(parser.resources);
    json_decref(parser.nodes);
    if (schema == NULL) {
        json_decref(json);
        sr_arena_free(&work->arena);
        *out = NULL;
        return work->rc;
    }

    *schema = (struct jsc_schema){
        .base = {.format = &sr_json_schema,
                 .text = stored,
                 .bytes = json_bytes + work->arena.bytes},
        .json = json,
        .root = root,
        .arena = work->arena,
    };
    *out = &schema->base;
    return STI_OK;
}

static void jsc_free(struct sr_schema *base)
{
    struct jsc_schema *schema = (struct jsc_schema *)base;

    if (schema != NULL) {
        struct sr_arena arena = schema->arena;
        json_decref(schema->json);
        sr_arena_free(&arena);
    }
}

const struct sr_format sr_json_schema = {
    .name = "JSON",
    .parse = jsc_parse,
    .free = jsc_free,
    .same = sr_same_text,
    .can_read = jsc_can_read,
};
