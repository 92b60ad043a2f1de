/* keywords.c -- turns the keywords of one schema object into the checks of its rule.
 *
 * A keyword with a wrong value becomes a defect: another registry may have accepted it, and to skip
 * it would accept values that its author has meant to refuse. Unknown keywords are annotations.
 */
#include <assert.h>
#include <stdlib.h>

#include "compiler.h"

const struct jsv_type_name jsv_type_names[] = {{"object", JSV_OBJECT},
                                               {"array", JSV_ARRAY},
                                               {"string", JSV_STRING},
                                               {"number", JSV_NUMBER},
                                               {"integer", JSV_INTEGER | JSV_PLAIN_INTEGER},
                                               {"boolean", JSV_BOOLEAN},
                                               {"null", JSV_NULL},
                                               {NULL, 0}};

enum { CHECKS_MAX = 48, SHOWN_MAX = 80, FACTOR_DIGITS_MAX = 18 };

struct builder {
    struct jsv_object *object;
    struct sr_work *work;
    const struct keyword *keyword; /* that is being read */
    bool has_properties, has_items;
    struct jsv_check checks[CHECKS_MAX];
};

struct keyword {
    const char *name;
    /* It adds at most one check. @return false if the value is wrong */
    bool (*compile)(struct builder *builder, const json_t *value);
    unsigned types; /* to which it applies */
    int variant;    /* for a function that serves several keywords */
};

static struct jsv_check *check_add(struct builder *builder, enum jsv_kind kind, const char *reason)
{
    struct jsv_rule *rule = &builder->object->rule;
    struct jsv_check *check = &builder->checks[rule->count++];

    *check = (struct jsv_check){.kind = kind, .types = builder->keyword->types, .reason = reason};
    rule->checked |= check->types;
    return check;
}

static const json_t *sibling(const struct builder *builder, const char *name)
{
    return json_object_get(builder->object->json, name);
}

static const struct jsv_rule *rule_of(const struct builder *builder, const json_t *json)
{
    return jsv_rule_of(builder->object, json);
}

static struct jsv_rules rules_of(const struct builder *builder, const json_t *array)
{
    size_t count = json_array_size(array);
    struct jsv_rules rules = {sr_alloc(builder->work, count, sizeof(const struct jsv_rule *)), 0};

    for (; rules.list != NULL && rules.count < count; rules.count++) {
        rules.list[rules.count] = rule_of(builder, json_array_get(array, rules.count));
    }
    return rules;
}

/* ---- any value ------------------------------------------------------------------------------- */

static bool type_compile(struct builder *builder, const json_t *value)
{
    size_t count = json_is_array(value) ? json_array_size(value) : 1;
    unsigned types = 0;

    for (size_t i = 0; i < count; i++) {
        const char *name = sr_json_name(json_is_array(value) ? json_array_get(value, i) : value);
        const struct jsv_type_name *type = jsv_type_names;
        while (type->name != NULL && (name == NULL || strcmp(type->name, name) != 0)) {
            type++;
        }
        if (type->name == NULL) {
            return false;
        }
        types |= type->types;
    }

    builder->object->rule.types =
        builder->object->dialect.draft == 4 ? types & ~(unsigned)JSV_INTEGER : types;
    return true;
}

/* The variant is true for `enum`, and false for `const`. */
static bool values_compile(struct builder *builder, const json_t *value)
{
    bool is_list = builder->keyword->variant;
    struct sti_string text = {0};
    if (is_list && !json_is_array(value)) {
        return false;
    }

    sr_text_put(builder->work, &text, is_list ? "" : "[");
    sr_json_print(builder->work, &text, value, SR_JSON_AS_WRITTEN);
    sr_text_put(builder->work, &text, is_list ? "" : "]");
    const char *copy = sr_copy(builder->work, text.data, text.len);
    free(text.data);

    const struct jnode *array = copy != NULL ? jsv_nodes_of(builder->object, copy) : NULL;
    if (array == NULL) {
        return true;
    }

    const char *reason =
        array->len > SHOWN_MAX || array->count == 0
            ? jsv_print(builder->work, "it is not among the values of \"%s\"",
                        builder->keyword->name)
            : jsv_print(builder->work, "it must be %s%.*s", array->count > 1 ? "one of " : "",
                        (int)array->len - 2, copy + 1);
    struct jsv_values *values = &check_add(builder, JSV_VALUES, reason)->values;
    values->list = sr_alloc(builder->work, array->count, sizeof *values->list);
    if (values->list != NULL) {
        jsv_values_fill(values, array);
    }
    return true;
}

/* ---- numbers and sizes ----------------------------------------------------------------------- */

enum { MAXIMUM = 1, EXCLUSIVE = 2 }; /* the bits of a variant */

static bool bound_compile(struct builder *builder, const json_t *value)
{
    static const char *const words[] = {"at least", "at most", "more than", "less than"};
    static const char *const flags[] = {"exclusiveMinimum", "exclusiveMaximum"};
    const char *text = sr_json_number(value);
    int variant = builder->keyword->variant;

    /* In draft 4, an exclusive keyword is a flag of the other one. */
    if (text == NULL) {
        return (variant & EXCLUSIVE) != 0 && json_is_boolean(value);
    }
    variant |= json_is_true(sibling(builder, flags[variant & MAXIMUM])) ? EXCLUSIVE : 0;

    struct number *limit = sr_alloc(builder->work, 1, sizeof *limit);
    const char *copy = sr_copy(builder->work, text, strlen(text));
    if (copy == NULL || !number_parse(copy, strlen(copy), limit)) {
        return false;
    }

    struct jsv_check *check = check_add(
        builder, JSV_BOUND, jsv_print(builder->work, "it must be %s %.40s", words[variant], text));
    check->bound.limit = limit;
    check->bound.sign = (variant & MAXIMUM) != 0 ? -1 : 1;
    check->bound.least = (variant & EXCLUSIVE) != 0;
    return true;
}

static bool multiple_compile(struct builder *builder, const json_t *value)
{
    const char *text = sr_json_number(value);
    struct sr_decimal *factor = sr_alloc(builder->work, 1, sizeof *factor);
    if (text == NULL || factor == NULL) {
        return false;
    }

    *factor = sr_decimal_parse(builder->work, text);
    if (factor->len > FACTOR_DIGITS_MAX) {
        check_add(builder, JSV_DEFECT, "\"multipleOf\" has more than 18 digits");
    } else if (factor->sign > 0) {
        const char *reason = jsv_print(builder->work, "it must be a multiple of %.40s", text);
        check_add(builder, JSV_MULTIPLE, reason)->factor = factor;
    }
    return factor->sign > 0;
}

/* Read a whole number from 0. Without a value, *out stays as it is. */
static bool count_read(const json_t *value, size_t *out)
{
    const char *text = sr_json_number(value);
    struct number number;
    uint64_t count;

    if (text == NULL || !number_parse(text, strlen(text), &number)) {
        return value == NULL;
    }
    *out = number_to_uint64(&number, &count) && count < SIZE_MAX ? (size_t)count : SIZE_MAX;
    return number.exponent >= 0 && (!number.is_negative || number.count == 0);
}

static bool size_compile(struct builder *builder, const json_t *value)
{
    unsigned types = builder->keyword->types;
    bool is_max = builder->keyword->variant == MAXIMUM;
    const char *unit = types == JSV_ARRAY ? "item" : "field";
    size_t count = 0;
    if (!count_read(value, &count)) {
        return false;
    }

    const char *reason =
        jsv_print(builder->work, "it %s %zu %s%s", is_max ? "may have at most" : "needs at least",
                  count, types == JSV_STRING ? "character" : unit, count == 1 ? "" : "s");
    struct jsv_check *check = check_add(builder, JSV_SIZE, reason);
    check->size.min = is_max ? 0 : count;
    check->size.max = is_max ? count : SIZE_MAX;
    return true;
}

/* ---- strings --------------------------------------------------------------------------------- */

static bool pattern_compile(struct builder *builder, const json_t *value)
{
    const char *text = sr_json_string(value);

    if (text != NULL) {
        check_add(builder, JSV_PATTERN, jsv_print(builder->work, "it must match %.100s", text))
            ->pattern = jsv_pattern_of(builder->object, text, json_string_length(value));
    }
    return text != NULL;
}

static bool format_compile(struct builder *builder, const json_t *value)
{
    const char *name = sr_json_name(value);
    const struct jsv_format *format = name != NULL ? jsv_format_find(name) : NULL;
    if (format == NULL || !builder->object->dialect.asserts_format) {
        return true;
    }

    const char *reason = jsv_print(builder->work, "it must have the format %s", name);
    if (format->fits != NULL) {
        check_add(builder, JSV_FORMAT, reason)->format = format->fits;
    } else {
        check_add(builder, JSV_PATTERN, reason)->pattern =
            jsv_pattern_of(builder->object, format->pattern, strlen(format->pattern));
    }
    return true;
}

/* ---- arrays ---------------------------------------------------------------------------------- */

static bool unique_compile(struct builder *builder, const json_t *value)
{
    if (json_is_true(value)) {
        check_add(builder, JSV_UNIQUE, "its items must differ");
    }
    return json_is_boolean(value);
}

/* One check serves `prefixItems` and `items`. Before draft 2020-12, their names were `items` and
 * `additionalItems`. */
static bool items_compile(struct builder *builder, const json_t *value)
{
    const json_t *first = sibling(builder, "prefixItems"), *rest = sibling(builder, "items");
    if (value == first && !json_is_array(first)) {
        return false;
    }
    if (builder->has_items) {
        return first == NULL || !json_is_array(rest);
    }

    if (json_is_array(rest)) {
        first = rest;
        rest = sibling(builder, "additionalItems");
    }
    struct jsv_check *check = check_add(builder, JSV_ITEMS, NULL);
    check->rules = rules_of(builder, first);
    check->rule = rule_of(builder, rest);
    builder->has_items = true;
    return true;
}

static bool contains_compile(struct builder *builder, const json_t *value)
{
    size_t min = 1, max = SIZE_MAX;
    if (!count_read(sibling(builder, "minContains"), &min) ||
        !count_read(sibling(builder, "maxContains"), &max)) {
        return false;
    }

    const char *reason =
        max == SIZE_MAX
            ? jsv_print(builder->work, "at least %zu of its items must fit \"contains\"", min)
            : jsv_print(builder->work, "%zu to %zu of its items must fit \"contains\"", min, max);
    struct jsv_check *check = check_add(builder, JSV_CONTAINS, reason);
    check->rule = rule_of(builder, value);
    check->size.min = min;
    check->size.max = max;
    check->size.evaluates = builder->object->dialect.draft != 2019;
    return true;
}

/* ---- objects --------------------------------------------------------------------------------- */

static int member_order(const void *a, const void *b)
{
    const struct jsv_member *member = a;
    return jsv_name_order(member->name, member->len, b);
}

static struct jsv_member *member_add(struct sr_work *work, struct jsv_members *members,
                                     const char *name, size_t len)
{
    struct jsv_member *member = &members->list[members->count++];

    *member = (struct jsv_member){.name = sr_copy(work, name, len), .len = len};
    return member;
}

/* Sort members, and join those with the same name. @return how many are required */
static size_t members_sort(const struct sr_work *work, struct jsv_members *members)
{
    size_t count = 0, required_count = 0;
    if (work->rc != STI_OK) {
        return 0;
    }

    qsort(members->list, members->count, sizeof *members->list, member_order);
    for (size_t i = 0; i < members->count; i++) {
        const struct jsv_member member = members->list[i];
        if (count == 0 || member_order(&member, &members->list[count - 1]) != 0) {
            members->list[count++] = (struct jsv_member){.name = member.name, .len = member.len};
        }

        struct jsv_member *joined = &members->list[count - 1];
        joined->rule = member.rule != NULL ? member.rule : joined->rule;
        required_count += member.is_required && !joined->is_required;
        joined->is_required |= member.is_required;
    }
    members->count = count;
    return required_count;
}

static bool is_name_list(const json_t *json)
{
    for (size_t i = 0; i < json_array_size(json); i++) {
        if (sr_json_string(json_array_get(json, i)) == NULL) {
            return false;
        }
    }
    return json_is_array(json);
}

/* @param schemas  an object, or NULL   @param required  a list of names, or NULL */
static struct jsv_properties *properties_of(const struct builder *builder, const json_t *schemas,
                                            const json_t *required)
{
    struct sr_work *work = builder->work;
    struct jsv_properties *properties = sr_alloc(work, 1, sizeof *properties);
    struct jsv_members named = {
        sr_alloc(work, json_object_size(schemas) + json_array_size(required), sizeof *named.list),
        0};
    const char *name;
    json_t *json;
    if (named.list == NULL) {
        return NULL;
    }

    json_object_foreach((json_t *)schemas, name, json)
    {
        member_add(work, &named, name, strlen(name))->rule = rule_of(builder, json);
    }
    for (size_t i = 0; i < json_array_size(required); i++) {
        json = json_array_get(required, i);
        member_add(work, &named, json_string_value(json), json_string_length(json))->is_required =
            true;
    }

    properties->required_count = members_sort(work, &named);
    properties->named = named;
    return properties;
}

static void patterned_read(const struct builder *builder, struct jsv_properties *properties)
{
    json_t *schemas = (json_t *)sibling(builder, "patternProperties"), *json;
    const char *text;

    properties->patterned =
        sr_alloc(builder->work, json_object_size(schemas), sizeof *properties->patterned);
    if (properties->patterned == NULL) {
        return;
    }
    json_object_foreach(schemas, text, json)
    {
        properties->patterned[properties->patterned_count++] = (struct jsv_patterned){
            jsv_pattern_of(builder->object, text, strlen(text)), rule_of(builder, json)};
    }
}

enum { SCHEMAS, NAMES, SCHEMA }; /* variants: what the value is */

/* One check serves four keywords, so that each property is looked up once. */
static bool properties_compile(struct builder *builder, const json_t *value)
{
    int variant = builder->keyword->variant;
    if ((variant == SCHEMAS && !json_is_object(value)) ||
        (variant == NAMES && !is_name_list(value))) {
        return false;
    }
    if (builder->has_properties) {
        return true;
    }

    const json_t *required = sibling(builder, "required");
    bool requires = is_name_list(required) && !builder->object->dialect.lacks_validation;
    struct jsv_properties *properties =
        properties_of(builder, sibling(builder, "properties"), requires ? required : NULL);
    if (properties != NULL) {
        patterned_read(builder, properties);
    }

    struct jsv_check *check = check_add(builder, JSV_PROPERTIES, NULL);
    check->properties = properties;
    check->rule = rule_of(builder, sibling(builder, "additionalProperties"));
    builder->has_properties = true;
    return true;
}

/* The rule that only requires these properties. */
static const struct jsv_rule *requirement_of(const struct builder *builder, const json_t *names)
{
    struct jsv_rule *rule = sr_alloc(builder->work, 1, sizeof *rule);
    struct jsv_check *check = sr_alloc(builder->work, 1, sizeof *check);

    if (check != NULL) {
        *check = (struct jsv_check){.kind = JSV_PROPERTIES,
                                    .types = JSV_OBJECT,
                                    .properties = properties_of(builder, NULL, names)};
        *rule = builder->object->rule;
        rule->types = rule->checked = JSV_OBJECT;
        rule->count = 1;
        rule->checks = check;
    }
    return rule;
}

static bool dependent_compile(struct builder *builder, const json_t *value)
{
    struct jsv_members members = {
        sr_alloc(builder->work, json_object_size(value), sizeof *members.list), 0};
    const char *name;
    json_t *json;
    if (members.list == NULL || !json_is_object(value)) {
        return false;
    }

    json_object_foreach((json_t *)value, name, json)
    {
        member_add(builder->work, &members, name, strlen(name))->rule =
            is_name_list(json) ? requirement_of(builder, json) : rule_of(builder, json);
    }
    (void)members_sort(builder->work, &members);
    check_add(builder, JSV_DEPENDENT, NULL)->dependents = members;
    return true;
}

/* ---- other schemas --------------------------------------------------------------------------- */

/* The variant is true for a dynamic reference. */
static bool ref_compile(struct builder *builder, const json_t *value)
{
    const char *uri = sr_json_name(value);

    if (uri != NULL) {
        check_add(builder, JSV_REF, NULL)->ref =
            jsv_ref_of(builder->object, uri, builder->keyword->variant);
    }
    return uri != NULL;
}

/* The variant of this function and the next is the kind of the check. */
static bool branches_compile(struct builder *builder, const json_t *value)
{
    if (json_is_array(value)) {
        check_add(builder, (enum jsv_kind)builder->keyword->variant, NULL)->rules =
            rules_of(builder, value);
    }
    return json_is_array(value);
}

static bool single_compile(struct builder *builder, const json_t *value)
{
    enum jsv_kind kind = (enum jsv_kind)builder->keyword->variant;

    check_add(builder, kind, kind == JSV_NOT ? "it fits what \"not\" excludes" : NULL)->rule =
        rule_of(builder, value);
    if (kind == JSV_UNEVALUATED) {
        builder->object->rule.unevaluated |= builder->keyword->types;
    }
    return true;
}

static bool if_compile(struct builder *builder, const json_t *value)
{
    const struct jsv_rule **branches = sr_alloc(builder->work, 2, sizeof(const struct jsv_rule *));

    if (branches != NULL) {
        branches[0] = rule_of(builder, sibling(builder, "then"));
        branches[1] = rule_of(builder, sibling(builder, "else"));

        struct jsv_check *check = check_add(builder, JSV_IF, NULL);
        check->rule = rule_of(builder, value);
        check->rules = (struct jsv_rules){branches, 2};
    }
    return true;
}

/* These have no effect by themselves, but a $ref can lead to an $id or an anchor in them. */
static bool inactive_compile(struct builder *builder, const json_t *value)
{
    const char *name;
    json_t *json;

    if (builder->keyword->variant == SCHEMA) {
        (void)rule_of(builder, value);
        return true;
    }
    json_object_foreach((json_t *)value, name, json)
    {
        (void)rule_of(builder, json);
    }
    return true;
}

/* ---- the object ------------------------------------------------------------------------------ */

/* Up to draft 7, an object with a $ref has only these. */
static const struct keyword reference_keywords[] = {
    {"definitions", inactive_compile, JSV_ANY, SCHEMAS},
    {"$defs", inactive_compile, JSV_ANY, SCHEMAS},
    {"$ref", ref_compile, JSV_ANY, false},
    {0}};

static const struct keyword validation_keywords[] = {
    {"type", type_compile, JSV_ANY, 0},
    {"const", values_compile, JSV_ANY, false},
    {"enum", values_compile, JSV_ANY, true},
    {"minimum", bound_compile, JSV_NUMBER, 0},
    {"maximum", bound_compile, JSV_NUMBER, MAXIMUM},
    {"exclusiveMinimum", bound_compile, JSV_NUMBER, EXCLUSIVE},
    {"exclusiveMaximum", bound_compile, JSV_NUMBER, EXCLUSIVE | MAXIMUM},
    {"multipleOf", multiple_compile, JSV_NUMBER, 0},
    {"minLength", size_compile, JSV_STRING, 0},
    {"maxLength", size_compile, JSV_STRING, MAXIMUM},
    {"pattern", pattern_compile, JSV_STRING, 0},
    {"minItems", size_compile, JSV_ARRAY, 0},
    {"maxItems", size_compile, JSV_ARRAY, MAXIMUM},
    {"uniqueItems", unique_compile, JSV_ARRAY, 0},
    {"minProperties", size_compile, JSV_OBJECT, 0},
    {"maxProperties", size_compile, JSV_OBJECT, MAXIMUM},
    {"required", properties_compile, JSV_OBJECT, NAMES},
    {"dependentRequired", dependent_compile, JSV_OBJECT, 0},
    {0}};

/* The last two need the results of all others. */
static const struct keyword other_keywords[] = {
    {"format", format_compile, JSV_STRING, 0},
    {"prefixItems", items_compile, JSV_ARRAY, 0},
    {"items", items_compile, JSV_ARRAY, 0},
    {"contains", contains_compile, JSV_ARRAY, 0},
    {"properties", properties_compile, JSV_OBJECT, SCHEMAS},
    {"patternProperties", properties_compile, JSV_OBJECT, SCHEMAS},
    {"additionalProperties", properties_compile, JSV_OBJECT, SCHEMA},
    {"propertyNames", single_compile, JSV_OBJECT, JSV_NAMES},
    {"dependencies", dependent_compile, JSV_OBJECT, 0},
    {"dependentSchemas", dependent_compile, JSV_OBJECT, 0},
    {"$dynamicRef", ref_compile, JSV_ANY, true},
    {"$recursiveRef", ref_compile, JSV_ANY, true},
    {"allOf", branches_compile, JSV_ANY, JSV_ALL_OF},
    {"anyOf", branches_compile, JSV_ANY, JSV_ANY_OF},
    {"oneOf", branches_compile, JSV_ANY, JSV_ONE_OF},
    {"not", single_compile, JSV_ANY, JSV_NOT},
    {"if", if_compile, JSV_ANY, 0},
    {"then", inactive_compile, JSV_ANY, SCHEMA},
    {"else", inactive_compile, JSV_ANY, SCHEMA},
    {"additionalItems", inactive_compile, JSV_ANY, SCHEMA},
    {"contentSchema", inactive_compile, JSV_ANY, SCHEMA},
    {"unevaluatedItems", single_compile, JSV_ARRAY, JSV_UNEVALUATED},
    {"unevaluatedProperties", single_compile, JSV_OBJECT, JSV_UNEVALUATED},
    {0}};

static_assert(sizeof reference_keywords + sizeof validation_keywords + sizeof other_keywords <=
                  CHECKS_MAX * sizeof(struct keyword),
              "each keyword may add a check");

static void keywords_read(struct builder *builder, const struct keyword *keywords)
{
    for (builder->keyword = keywords; builder->keyword->name != NULL; builder->keyword++) {
        const char *name = builder->keyword->name;
        const json_t *value = sibling(builder, name);

        if (value != NULL && !builder->keyword->compile(builder, value)) {
            check_add(builder, JSV_DEFECT,
                      jsv_print(builder->work, "\"%s\" has an invalid value", name));
        }
    }
}

void jsv_keywords_compile(struct jsv_object *object)
{
    static const struct keyword whole = {.types = JSV_ANY};
    struct builder builder = {.object = object, .work = object->work, .keyword = &whole};
    struct jsv_rule *rule = &object->rule;

    rule->types = json_is_false(object->json) ? 0 : JSV_ANY;
    if (json_is_object(object->json)) {
        keywords_read(&builder, reference_keywords);
    } else if (!json_is_boolean(object->json)) {
        check_add(&builder, JSV_DEFECT, "a schema must be an object, true or false");
    }

    if (rule->count == 0 || object->dialect.draft > 7) {
        if (!object->dialect.lacks_validation) {
            keywords_read(&builder, validation_keywords);
        }
        keywords_read(&builder, other_keywords);
    }

    struct jsv_check *checks = sr_alloc(object->work, rule->count, sizeof *checks);
    if (checks != NULL) {
        rule->checks = memcpy(checks, builder.checks, rule->count * sizeof *checks);
    }
}
