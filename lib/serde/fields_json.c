/* fields_json.c -- which JSON the properties of a JSON Schema accept; see fields.h.
 *
 * The result is the union of all types that the compiled rules name for a property. References can
 * form cycles and multiply, so the depth and the steps are limited.
 */
#include <stdlib.h>
#include <strings.h>

#include "fields.h"
#include "json_schema/rules.h"

enum { DEPTH_MAX = 32, STEPS_MAX = 1 << 23 };

struct walk {
    struct jsv_run run;
    struct serde_field *field;
    struct jnode name;
    bool is_named; /* `properties` or `patternProperties` has the field */
};

static unsigned accepts_types(unsigned types, bool has_form)
{
    return ((types & JSV_NULL) != 0 ? ACCEPTS_NULL : 0u) |
           ((types & JSV_BOOLEAN) != 0 ? ACCEPTS_BOOLEAN : 0u) |
           ((types & JSV_PLAIN_INTEGER) != 0 ? ACCEPTS_NUMBER : 0u) |
           ((types & JSV_NUMBER) != 0 ? ACCEPTS_NUMBER | ACCEPTS_FRACTION : 0u) |
           ((types & JSV_STRING) != 0 ? has_form ? ACCEPTS_WORD : ACCEPTS_TEXT : 0u) |
           ((types & (JSV_ARRAY | JSV_OBJECT)) != 0 ? ACCEPTS_CONTAINER : 0u);
}

/* What the keywords of one schema accept, without its subschemas. */
static unsigned accepts_own(struct walk *walk, const struct jsv_rule *rule)
{
    unsigned types = rule->types != JSV_ANY ? rule->types : 0;
    bool has_form = false;

    for (unsigned i = 0; i < rule->count; i++) {
        const struct jsv_check *check = &rule->checks[i];
        size_t count = check->kind == JSV_VALUES ? check->values.count : 0;

        has_form |= check->kind == JSV_VALUES || check->kind == JSV_FORMAT;
        for (size_t k = 0; k < count && jsv_spend(&walk->run, 1); k++) {
            types |= 1u << check->values.list[k].value->kind;
        }
    }
    return accepts_types(types, has_form);
}

static int member_order(const void *name, const void *member)
{
    const struct jnode *string = name;
    return jsv_name_order(string->text, string->len, member);
}

static void similar_find(struct walk *walk, const struct jsv_members *members)
{
    const char *name = walk->field->name;

    for (size_t i = 0; i < members->count && jsv_spend(&walk->run, 1); i++) {
        size_t len = members->list[i].len;
        bool may_end = len == walk->name.len || (len < walk->name.len && name[len] == '.');
        if (may_end && jsv_spend(&walk->run, len / JSV_BYTES_PER_STEP) &&
            strncasecmp(name, members->list[i].name, len) == 0) {
            walk->field->similar = members->list[i].name;
        }
    }
}

static void rule_walk(struct walk *walk, const struct jsv_rule *rule, bool is_row, int depth);

static void properties_walk(struct walk *walk, const struct jsv_check *check, int depth)
{
    const struct jsv_properties *properties = check->properties;
    const struct jsv_members *named = &properties->named;
    const struct jsv_member *member =
        named->count > 0 && jsv_spend(&walk->run, walk->name.len / JSV_BYTES_PER_STEP)
            ? bsearch(&walk->name, named->list, named->count, sizeof *member, member_order)
            : NULL;
    bool has_rule = member != NULL && member->rule != NULL;

    if (member != NULL) {
        walk->field->is_optional &= !member->is_required;
        rule_walk(walk, member->rule, false, depth);
    } else {
        similar_find(walk, named);
    }

    for (size_t i = 0; i < properties->patterned_count && walk->run.steps >= 0; i++) {
        if (jsv_pattern_matches(&walk->run, properties->patterned[i].pattern, &walk->name)) {
            has_rule = true;
            rule_walk(walk, properties->patterned[i].rule, false, depth);
        }
    }

    walk->is_named |= has_rule || member != NULL;
    if (!has_rule) {
        rule_walk(walk, check->rule, false, depth);
    }
}

/* @param is_row  the rule is for the whole object; false: for the field */
static void rule_walk(struct walk *walk, const struct jsv_rule *rule, bool is_row, int depth)
{
    if (rule == NULL || !jsv_spend(&walk->run, 1 + rule->count) || depth++ == DEPTH_MAX) {
        return;
    }
    if (!is_row) {
        walk->field->accepts |= accepts_own(walk, rule);
    }

    for (unsigned i = 0; i < rule->count; i++) {
        const struct jsv_check *check = &rule->checks[i];
        enum jsv_kind kind = check->kind;

        if (kind == JSV_PROPERTIES && is_row) {
            properties_walk(walk, check, depth);
        } else if (kind == JSV_REF) {
            rule_walk(walk, check->ref->target, is_row, depth);
        } else if (kind == JSV_ALL_OF || kind == JSV_ANY_OF || kind == JSV_ONE_OF ||
                   kind == JSV_IF) {
            for (size_t k = 0; k < check->rules.count && walk->run.steps >= 0; k++) {
                rule_walk(walk, check->rules.list[k], is_row, depth);
            }
        }
    }
}

void fields_of_json_schema(const struct json_schema *schema, struct serde_field *fields,
                           size_t count)
{
    struct walk walk = {.run.steps = STEPS_MAX};

    for (struct serde_field *field = fields; field < fields + count; field++) {
        *field = (struct serde_field){.name = field->name, .is_optional = true};
        walk.field = field;
        walk.name = jnode_of_text(field->name, strlen(field->name));
        walk.is_named = false;

        rule_walk(&walk, schema->root, true, 0);
        field->is_unknown = !walk.is_named && field->accepts == 0;
        field->similar = walk.is_named ? NULL : field->similar;
    }
    jsv_matcher_free(walk.run.matcher);
}
