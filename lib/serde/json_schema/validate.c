/* validate.c -- applies the rules of a schema to a value.
 *
 * A function returns false if the value does not fit, and leaves the reason in run->failure. After a
 * halt, results have no meaning, and all loops end.
 *
 * `unevaluatedItems` and `unevaluatedProperties` need to know which children of a value the other
 * keywords have evaluated. For them, `seen` has a flag for each child. Otherwise it is NULL.
 */
#include <stdlib.h>

#include "lib/base/xalloc.h"
#include "rules.h"
#include "streamit/minmax.h"

/* References can multiply the work for any value, so the steps follow from its size. */
enum { STEPS_MIN = 1 << 20, STEPS_PER_BYTE = 64, STEPS_MAX = 16 << 20, DEPTH_MAX = 1000 };

/* The resources that have led to a rule, as far as they have dynamic anchors. */
struct jsv_scope {
    const struct jsv_scope *outer;
    const struct jsv_anchor *anchors;
};

static bool checks_pass(struct jsv_run *run, const struct jsv_rule *rule, const struct jnode *value,
                        bool *seen);

static bool fail(struct jsv_run *run, const struct jnode *value, const char *reason)
{
    run->failure = (struct jsv_failure){.value = value, .reason = reason};
    return false;
}

/* ---- scalars --------------------------------------------------------------------------------- */

static bool number_read(struct jsv_run *run, const struct jnode *value, struct number *out)
{
    return jsv_spend(run, 1 + value->len / 2) && number_parse(value->text, value->len, out);
}

static bool is_integer_of(struct jsv_run *run, unsigned types, const struct jnode *value)
{
    if (value->kind != JNODE_NUMBER || (types & JSV_PLAIN_INTEGER) == 0 ||
        !jsv_spend(run, value->len / JSV_BYTES_PER_STEP)) {
        return false;
    }

    size_t pos = 1; /* after a digit or a sign */
    while (pos < value->len && (uint8_t)(value->text[pos] - '0') <= 9) {
        pos++;
    }

    struct number number;
    return pos == value->len ||
           ((types & JSV_INTEGER) != 0 && number_read(run, value, &number) && number.exponent >= 0);
}

static bool is_within(struct jsv_run *run, const struct jsv_check *check, const struct jnode *value)
{
    struct number number;

    /* The most common bound needs only the sign. */
    if (check->bound.limit->count == 0 && check->bound.sign > check->bound.least &&
        value->text[0] != '-') {
        return true;
    }
    return number_read(run, value, &number) &&
           number_compare(&number, check->bound.limit) * check->bound.sign >= check->bound.least;
}

static bool is_multiple(struct jsv_run *run, const struct sr_decimal *factor,
                        const struct jnode *value)
{
    struct number number;
    if (!number_read(run, value, &number) || number.count == 0 || !jsv_spend(run, 32)) {
        return true;
    }

    char few[NUMBER_TEXT_MAX], *digits = number.count <= sizeof few ? few : xmalloc(number.count);
    for (size_t i = 0; i < number.count; i++) {
        digits[i] = (char)('0' + number_digit(&number, i));
    }

    const struct sr_decimal decimal = {1, digits, number.count,
                                       number.exponent + (int64_t)number.count};
    bool fits = sr_decimal_is_multiple(&decimal, factor);
    if (digits != few) {
        free(digits);
    }
    return fits;
}

static bool has_size(struct jsv_run *run, const struct jsv_check *check, const struct jnode *value)
{
    size_t size = value->count;

    if (value->kind == JNODE_STRING) {
        /* A character has 1 to 4 bytes, so most strings need no count. */
        if (value->len <= check->size.max && (value->len + 3) / 4 >= check->size.min) {
            return true;
        }
        (void)jsv_spend(run, value->len / JSV_BYTES_PER_STEP);
        for (size_t i = 0; i < value->len; i++) {
            size += (value->text[i] & 0xc0) != 0x80;
        }
    }
    return size >= check->size.min && size <= check->size.max;
}

/* ---- rules ----------------------------------------------------------------------------------- */

/* Most values have only a type to check. */
static inline bool fits(struct jsv_run *run, const struct jsv_rule *rule, const struct jnode *value,
                        bool *seen)
{
    unsigned type = 1U << value->kind;

    if (!jsv_spend(run, 1) ||
        ((rule->types & type) == 0 && !is_integer_of(run, rule->types, value))) {
        run->failure = (struct jsv_failure){.value = value, .types = rule->types};
        return false;
    }
    return (rule->checked & type) == 0 || checks_pass(run, rule, value, seen);
}

/* @return flags for the children of a value, which the caller frees; NULL after a halt */
static bool *seen_new(struct jsv_run *run, const struct jnode *value)
{
    return jsv_spend(run, 4 + value->count) ? xcalloc(value->count + 1, sizeof(bool)) : NULL;
}

/* Try a rule that may fail. What it has evaluated counts only if the value fits. */
static bool branch_fits(struct jsv_run *run, const struct jsv_rule *rule, const struct jnode *value,
                        bool *seen)
{
    if (seen == NULL) {
        return fits(run, rule, value, NULL);
    }

    bool *own = seen_new(run, value), does_fit = own != NULL && fits(run, rule, value, own);
    for (size_t i = 0; does_fit && i < value->count; i++) {
        seen[i] |= own[i];
    }
    free(own);
    return does_fit;
}

/* ---- arrays and objects ---------------------------------------------------------------------- */

static bool items_fit(struct jsv_run *run, const struct jsv_check *check, const struct jnode *array,
                      bool *seen)
{
    const struct jnode *item = array + 1;

    for (size_t i = 0; i < array->count; i++, item = jnode_next(item)) {
        const struct jsv_rule *rule = i < check->rules.count ? check->rules.list[i] : check->rule;
        if (rule == NULL) {
            break;
        }
        if (!fits(run, rule, item, NULL)) {
            return false;
        }
        if (seen != NULL) {
            seen[i] = true;
        }
    }
    return true;
}

static bool contains(struct jsv_run *run, const struct jsv_check *check, const struct jnode *array,
                     bool *seen)
{
    const struct jnode *item = array + 1;
    size_t count = 0;

    for (size_t i = 0; i < array->count && run->steps >= 0; i++, item = jnode_next(item)) {
        bool does_fit = fits(run, check->rule, item, NULL);
        count += does_fit;
        if (does_fit && seen != NULL && check->size.evaluates) {
            seen[i] = true;
        }
    }
    return count >= check->size.min && count <= check->size.max;
}

static inline const struct jsv_member *
member_find(struct jsv_run *run, const struct jsv_members *members, const struct jnode *name)
{
    for (size_t low = 0, high = members->count; low < high;) {
        size_t middle = low + (high - low) / 2;
        int order = jsv_name_order(name->text, name->len, &members->list[middle]);

        run->steps -= 1 + name->len / 256;
        if (order == 0) {
            return &members->list[middle];
        }
        low = order > 0 ? middle + 1 : low;
        high = order > 0 ? high : middle;
    }
    return NULL;
}

/* Fail with the first required property that an object lacks. */
static bool missing_fail(struct jsv_run *run, const struct jsv_members *members,
                         const struct jnode *object)
{
    const struct jsv_member *member = members->list, *last = member + members->count - 1;

    while (member < last && jsv_spend(run, 1 + (member->is_required ? object->count : 0)) &&
           (!member->is_required || jnode_getn(object, member->name, member->len) != NULL)) {
        member++;
    }
    run->failure = (struct jsv_failure){.value = object, .missing = member->name};
    return false;
}

static bool properties_fit(struct jsv_run *run, const struct jsv_check *check,
                           const struct jnode *object, bool *seen)
{
    const struct jsv_properties *properties = check->properties;
    size_t index = 0, required_count = 0;

    JNODE_EACH_NAME (name, object) {
        const struct jsv_member *member = member_find(run, &properties->named, name);
        bool is_known = member != NULL && member->rule != NULL;

        required_count += member != NULL && member->is_required;
        if (!jsv_spend(run, 1) || (is_known && !fits(run, member->rule, name + 1, NULL))) {
            return false;
        }

        for (size_t i = 0; i < properties->patterned_count; i++) {
            const struct jsv_patterned *one = &properties->patterned[i];
            bool matches = jsv_pattern_matches(run, one->pattern, name);
            if (run->steps < 0 || (matches && !fits(run, one->rule, name + 1, NULL))) {
                return false;
            }
            is_known |= matches;
        }

        if (!is_known && check->rule != NULL && !fits(run, check->rule, name + 1, NULL)) {
            return false;
        }
        if (seen != NULL) {
            seen[index++] |= is_known || check->rule != NULL;
        }
    }

    /* No name occurs twice. */
    return required_count >= properties->required_count ||
           missing_fail(run, &properties->named, object);
}

static bool names_fit(struct jsv_run *run, const struct jsv_rule *rule, const struct jnode *object)
{
    JNODE_EACH_NAME (name, object) {
        if (!fits(run, rule, name, NULL)) {
            return false;
        }
    }
    return true;
}

static bool dependents_fit(struct jsv_run *run, const struct jsv_members *dependents,
                           const struct jnode *object, bool *seen)
{
    JNODE_EACH_NAME (name, object) {
        const struct jsv_member *member = member_find(run, dependents, name);
        if (!jsv_spend(run, 2) || (member != NULL && !fits(run, member->rule, object, seen))) {
            return false;
        }
    }
    return true;
}

static bool unevaluated_fit(struct jsv_run *run, const struct jsv_rule *rule,
                            const struct jnode *value, const bool *seen)
{
    const struct jnode *child = value + 1;

    for (size_t i = 0; i < value->count; i++, child = jnode_next(child)) {
        child += value->kind == JNODE_OBJECT;
        if ((seen == NULL || !seen[i]) && !fits(run, rule, child, NULL)) {
            return false;
        }
    }
    return true;
}

/* ---- other rules for the same value ---------------------------------------------------------- */

static bool ref_fits(struct jsv_run *run, const struct jsv_ref *ref, const struct jnode *value,
                     bool *seen)
{
    const struct jsv_rule *target = ref->target;
    if (target == NULL) {
        return jsv_halt(run, ref->defect);
    }

    const struct jsv_scope *scope = ref->dynamic_anchor != NULL ? run->scope : NULL;
    for (; scope != NULL; scope = scope->outer) {
        for (const struct jsv_anchor *anchor = scope->anchors;
             anchor != NULL && jsv_spend(run, 1 + strlen(anchor->name) / JSV_BYTES_PER_STEP);
             anchor = anchor->next) {
            target = strcmp(anchor->name, ref->dynamic_anchor) == 0 ? anchor->rule : target;
        }
    }
    return fits(run, target, value, seen);
}

static bool all_fit(struct jsv_run *run, const struct jsv_rules *rules, const struct jnode *value,
                    bool *seen)
{
    for (size_t i = 0; i < rules->count; i++) {
        if (!fits(run, rules->list[i], value, seen)) {
            return false;
        }
    }
    return true;
}

/* If only one branch allows the type, as for an optional value, its failure is the reason. */
static bool alternatives_fit(struct jsv_run *run, const struct jsv_check *check,
                             const struct jnode *value, bool *seen)
{
    struct jsv_failure nearest = {.value = value};
    size_t count = 0, near_count = 0;

    for (size_t i = 0; i < check->rules.count && run->steps >= 0; i++) {
        const struct jsv_failure *failure = &run->failure;

        if (branch_fits(run, check->rules.list[i], value, seen)) {
            count++;
        } else if (failure->value != value || failure->reason != NULL || failure->missing != NULL) {
            nearest = *failure;
            near_count++;
        } else if (near_count == 0) {
            nearest.types |= failure->types;
        }

        if (check->kind == JSV_ANY_OF && count > 0 && seen == NULL) {
            break;
        }
        if (check->kind == JSV_ONE_OF && count > 1) {
            return fail(run, value, "it fits several alternatives of \"oneOf\"");
        }
    }

    run->failure = nearest;
    return count > 0 || (near_count > 1 && fail(run, value, "it fits none of the alternatives"));
}

static bool condition_fits(struct jsv_run *run, const struct jsv_check *check,
                           const struct jnode *value, bool *seen)
{
    const struct jsv_rule *rule = check->rules.list[!branch_fits(run, check->rule, value, seen)];
    return rule == NULL || fits(run, rule, value, seen);
}

/* ---- checks ---------------------------------------------------------------------------------- */

/* A check without a reason of its own has set run->failure. */
static bool check_passes(struct jsv_run *run, const struct jsv_check *check,
                         const struct jnode *value, bool *seen)
{
    switch (check->kind) {
    case JSV_DEFECT:
        break;
    case JSV_VALUES:
        return jsv_values_have(run, &check->values, value);
    case JSV_BOUND:
        return is_within(run, check, value);
    case JSV_MULTIPLE:
        return is_multiple(run, check->factor, value);
    case JSV_SIZE:
        return has_size(run, check, value);
    case JSV_PATTERN:
        return jsv_pattern_matches(run, check->pattern, value);
    case JSV_FORMAT:
        return jsv_spend(run, 4 + value->len / 2) && check->format(run, value->text, value->len);
    case JSV_UNIQUE:
        return jsv_is_unique(run, value);
    case JSV_ITEMS:
        return items_fit(run, check, value, seen);
    case JSV_CONTAINS:
        return contains(run, check, value, seen);
    case JSV_PROPERTIES:
        return properties_fit(run, check, value, seen);
    case JSV_NAMES:
        return names_fit(run, check->rule, value);
    case JSV_DEPENDENT:
        return dependents_fit(run, &check->dependents, value, seen);
    case JSV_REF:
        return ref_fits(run, check->ref, value, seen);
    case JSV_ALL_OF:
        return all_fit(run, &check->rules, value, seen);
    case JSV_ANY_OF:
    case JSV_ONE_OF:
        return alternatives_fit(run, check, value, seen);
    case JSV_NOT:
        return !fits(run, check->rule, value, NULL);
    case JSV_IF:
        return condition_fits(run, check, value, seen);
    case JSV_UNEVALUATED:
        return unevaluated_fit(run, check->rule, value, seen);
    }
    return jsv_halt(run, check->reason);
}

static bool checks_pass(struct jsv_run *run, const struct jsv_rule *rule, const struct jnode *value,
                        bool *seen)
{
    const struct jsv_scope scope = {run->scope, *rule->anchors};
    unsigned type = 1U << value->kind;

    if (run->depth == DEPTH_MAX) {
        return jsv_halt(run, "it needs more than 1,000 levels of schemas, or a $ref is a loop");
    }
    if (scope.anchors != NULL && (scope.outer == NULL || scope.outer->anchors != scope.anchors)) {
        run->scope = &scope;
    }

    /* What the keywords outside this rule have evaluated does not count inside. */
    bool *own = (rule->unevaluated & type) != 0 ? seen_new(run, value) : NULL;
    bool passes = jsv_spend(run, rule->count);

    run->depth++;
    for (const struct jsv_check *check = rule->checks; passes && check < rule->checks + rule->count;
         check++) {
        passes = (check->types & type) == 0 ||
                 check_passes(run, check, value, own != NULL ? own : seen) ||
                 (check->reason != NULL && fail(run, value, check->reason));
    }
    run->depth--;
    run->scope = scope.outer;

    if (own != NULL) {
        if (seen != NULL) {
            memset(seen, true, value->count);
        }
        free(own);
    }
    return passes;
}

int json_schema_validate(const struct json_schema *schema, const struct jnode *value,
                         struct sti_err *err)
{
    if (schema->root == NULL) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "the JSON Schema cannot be used: %.180s",
                           schema->failure.msg);
    }

    struct jsv_run run = {.steps =
                              MIN(STEPS_MIN + (int64_t)value->len * STEPS_PER_BYTE, STEPS_MAX)};
    bool does_fit = fits(&run, schema->root, value, NULL);

    jsv_matcher_free(run.matcher);
    return does_fit && run.steps >= 0 ? STI_OK : jsv_refuse(&run, value, err);
}
