/* json_schema_compare.c -- does one JSON Schema, the reader, accept all that the writer accepts?
 *
 * That is too costly to decide in general, so the comparison looks for a proof, keyword by keyword,
 * and refuses without one. It follows the observed behavior of Confluent's server in five points.
 * Two of them accept more:
 * - A property that becomes required can pass if it has a default.
 * - A oneOf accepts what one of its branches accepts, even if another branch overlaps that one.
 * And three accept less:
 * - An anyOf, or an array of types, cannot become a oneOf, even if its branches do not overlap.
 * - Each branch of the writer's union needs a branch of its own in the reader's.
 * - An enum that has a "type" cannot move into a branch of a union.
 *
 * A lenient comparison assumes that an open writer writes only the properties that it lists, and
 * that a closed reader skips those that it does not list.
 */
#define PCRE2_CODE_UNIT_WIDTH 8

#include <assert.h>
#include <ctype.h>
#include <pcre2.h>
#include <stdlib.h>
#include <string.h>

#include "comparison.h"
#include "json_schema.h"

enum { KEY_BYTES_PER_STEP = 32, PATTERN_BYTES_MAX = 4096, MATCH_HEAP_KIB_MAX = 1024 };

static bool compare_nodes(struct sr_comparison *comparison, const void *reader_node,
                          const void *writer_node, const struct sr_path *path);

static const struct jsc_node *follow_refs(const struct jsc_node *node)
{
    while (node->kind == JSC_REF) {
        node = node->parts.list[0];
        assert(node != NULL); /* the parser resolves every reference */
    }
    return node;
}

static bool is_leaf(const struct jsc_node *node)
{
    bool has_no_schemas =
        node->kind == JSC_TYPE && (node->keywords->types & (JSC_ARRAY | JSC_OBJECT)) == 0;
    return has_no_schemas || (node->kind == JSC_ENUM && node->values.count <= 1);
}

/* Compare two parts. NULL is an absent keyword, which accepts everything. */
static bool accepts(struct sr_comparison *comparison, const void *reader_node,
                    const void *writer_node, const struct sr_path *path)
{
    const struct jsc_node *reader = reader_node != NULL ? follow_refs(reader_node) : &jsc_anything;
    const struct jsc_node *writer = writer_node != NULL ? follow_refs(writer_node) : &jsc_anything;

    /* Leaves are compared faster than remembered, and large unions have many pairs of them. */
    if (is_leaf(reader) && is_leaf(writer)) {
        return sr_charge(&comparison->work, 1, 0) &&
               compare_nodes(comparison, reader, writer, path);
    }
    return sr_compare(comparison, reader, writer, path);
}

static bool would_accept(struct sr_comparison *comparison, const struct jsc_node *reader,
                         const struct jsc_node *writer)
{
    return sr_try(comparison, accepts, reader, writer);
}

static bool is_false(const struct jsc_node *node)
{
    if (node == NULL) {
        return false;
    }

    node = follow_refs(node);
    if (node->kind == JSC_NOT) {
        node = follow_refs(node->parts.list[0]);
        return node->kind == JSC_TYPE && node->types == JSC_ANY && node->keywords->types == 0;
    }
    return node->kind == JSC_TYPE && node->types == 0;
}

static const struct jsc_member *find_member(struct sr_comparison *comparison,
                                            const struct jsc_members *members, const char *name)
{
    if (members->count == 0 ||
        !sr_charge(&comparison->work, 1 + strlen(name) / KEY_BYTES_PER_STEP, 0)) {
        return NULL;
    }
    return bsearch(&name, members->list, members->count, sizeof *members->list, sr_string_order);
}

static const char *types_name(unsigned types)
{
    static const char *const names[] = {"null",   "boolean", "integer", "number",
                                        "string", "array",   "object"};

    if (types == 0 || types == JSC_ANY) {
        return types == 0 ? "no value" : "any type";
    }
    return names[types == JSC_NUMBER ? 3 : __builtin_ctz(types)];
}

/* What a message calls a schema. */
static const char *describe(const struct jsc_node *node)
{
    node = follow_refs(node);
    if (node->kind == JSC_ALL && node->parts.count > 0) {
        node = follow_refs(node->parts.list[0]);
    }
    return node->kind == JSC_TYPE ? types_name(node->types) : node->keyword;
}

/* ---- numbers and strings */

/* @param direction  1 for lower bounds, -1 for upper bounds */
static bool compare_bound(struct sr_comparison *comparison, const struct jsc_bound *reader,
                          const struct jsc_bound *writer, int direction, const struct sr_path *path)
{
    if (reader == NULL) {
        return true;
    }
    if (writer == NULL) {
        return sr_mismatch(comparison, path,
                           "%s has \"%s\": %.40s, but %s has no such limit; keep the same limit",
                           comparison->reader, reader->keyword, reader->text, comparison->writer);
    }

    sr_charge(&comparison->work, reader->number.len / KEY_BYTES_PER_STEP, 0);
    int order = direction * sr_decimal_compare(&writer->number, &reader->number);
    if (order > 0 || (order == 0 && (writer->exclusive || !reader->exclusive))) {
        return true;
    }
    return sr_mismatch(comparison, path,
                       "\"%s\": %.40s%s in %s is stricter than \"%s\": %.40s in %s; keep the same "
                       "limit",
                       reader->keyword, reader->text, reader->exclusive ? " (exclusive)" : "",
                       comparison->reader, writer->keyword, writer->text, comparison->writer);
}

static bool compare_bounds(struct sr_comparison *comparison, const struct jsc_keywords *reader,
                           const struct jsc_keywords *writer, enum jsc_measure measure,
                           const struct sr_path *path)
{
    bool lower = compare_bound(comparison, reader->lower[measure], writer->lower[measure], 1, path);
    bool upper =
        compare_bound(comparison, reader->upper[measure], writer->upper[measure], -1, path);
    return lower && upper;
}

static bool compare_multiples(struct sr_comparison *comparison, const struct jsc_bound *reader,
                              const struct jsc_bound *writer, const struct sr_path *path)
{
    if (reader == NULL) {
        return true;
    }

    bool is_charged = writer != NULL && sr_charge(&comparison->work, 4 + writer->number.len / 8, 0);
    if (is_charged && sr_decimal_is_multiple(&writer->number, &reader->number)) {
        return true;
    }
    return sr_mismatch(comparison, path,
                       "%s has \"multipleOf\": %.40s, but %s allows other numbers; keep the same "
                       "\"multipleOf\"",
                       comparison->reader, reader->text, comparison->writer);
}

static bool compare_patterns(struct sr_comparison *comparison, const json_t *reader,
                             const json_t *writer, const struct sr_path *path)
{
    sr_charge(&comparison->work, json_string_length(reader) / KEY_BYTES_PER_STEP, 0);
    if (reader == NULL || json_equal(reader, writer)) {
        return true;
    }
    return sr_mismatch(comparison, path,
                       "%s has the \"pattern\" %.60s, but %s has %s; keep the same pattern",
                       comparison->reader, json_string_value(reader), comparison->writer,
                       writer != NULL ? "another" : "none");
}

/* ---- arrays */

static const struct jsc_node *item_at(const struct jsc_keywords *array, size_t index)
{
    return index < array->prefix_items.count ? array->prefix_items.list[index] : array->other_items;
}

static bool compare_arrays(struct sr_comparison *comparison, const struct jsc_keywords *reader,
                           const struct jsc_keywords *writer, const struct sr_path *path)
{
    bool compatible = compare_bounds(comparison, reader, writer, JSC_ITEMS, path);

    if (reader->unique_items && !writer->unique_items) {
        compatible = sr_mismatch(comparison, path,
                                 "%s has \"uniqueItems\", but %s allows duplicates; keep the same "
                                 "\"uniqueItems\"",
                                 comparison->reader, comparison->writer);
    }

    /* The position after both tuples stands for all further ones. */
    size_t count = reader->prefix_items.count > writer->prefix_items.count
                       ? reader->prefix_items.count
                       : writer->prefix_items.count;
    for (size_t i = 0; i <= count && sr_continues(comparison, compatible); i++) {
        char step[24] = "[]";
        if (i < count) {
            (void)snprintf(step, sizeof step, "[%zu]", i);
        }
        compatible &= accepts(comparison, item_at(reader, i), item_at(writer, i),
                              &(struct sr_path){path, step});
    }
    return compatible;
}

/* ---- objects */

static int charge_match(pcre2_callout_block *block, void *work)
{
    /* One item of a pattern can scan the whole name. */
    bool is_charged = sr_charge(work, 1 + block->subject_length / KEY_BYTES_PER_STEP, 0);
    return is_charged ? 0 : PCRE2_ERROR_CALLOUT;
}

/* Options such as (?i) are not part of JSON Schema, and can make compiling take seconds. */
static bool has_options(const char *pattern)
{
    for (const char *at = strchr(pattern, '('); at != NULL; at = strchr(at + 1, '(')) {
        if (at[1] == '*' || (at[1] == '?' && strchr(":=!<", at[2]) == NULL)) {
            return true;
        }
    }
    return false;
}

/* Does a pattern of patternProperties match a name? PCRE2 calls back at each item of the pattern,
 * so backtracking is charged. @return 1 or 0; -1 if that is unknown */
static int pattern_matches(struct sr_work *work, const char *pattern, const char *name)
{
    const uint32_t options = PCRE2_UTF | PCRE2_ALT_BSUX | PCRE2_DOLLAR_ENDONLY |
                             PCRE2_NEVER_BACKSLASH_C | PCRE2_NO_AUTO_POSSESS | PCRE2_AUTO_CALLOUT;
    size_t len = strlen(pattern), size = 0;
    int error = 0, rc = PCRE2_ERROR_NOMEMORY;
    PCRE2_SIZE position;

    uint64_t steps = 8 + len + strlen(name) / KEY_BYTES_PER_STEP;
    if (!sr_charge(work, steps, 0) || len > PATTERN_BYTES_MAX || has_options(pattern)) {
        return -1;
    }

    pcre2_code *code = pcre2_compile((PCRE2_SPTR)pattern, len, options, &error, &position, NULL);
    pcre2_match_context *context = pcre2_match_context_create(NULL);
    pcre2_match_data *data = pcre2_match_data_create(1, NULL);
    if (code != NULL && sr_allocated(work, context) && sr_allocated(work, data)) {
        pcre2_pattern_info(code, PCRE2_INFO_SIZE, &size);
        sr_charge(work, size / KEY_BYTES_PER_STEP, 0);
        pcre2_set_callout(context, charge_match, work);
        pcre2_set_heap_limit(context, MATCH_HEAP_KIB_MAX);
        rc = pcre2_match(code, (PCRE2_SPTR)name, PCRE2_ZERO_TERMINATED, 0, 0, data, context);
    }
    pcre2_match_data_free(data);
    pcre2_match_context_free(context);
    pcre2_code_free(code);

    if (rc == PCRE2_ERROR_NOMATCH) {
        return 0;
    }
    return rc >= 0 ? 1 : -1;
}

/* Does the comparison leave out the properties that this writer does not list? */
static bool ignores_unwritten(struct sr_comparison *comparison, const struct jsc_keywords *writer)
{
    return comparison->is_lenient && would_accept(comparison, writer->other_properties, NULL);
}

/* Does it leave out those that this reader does not list? */
static bool ignores_unread(const struct sr_comparison *comparison,
                           const struct jsc_keywords *reader)
{
    return comparison->is_lenient && is_false(reader->other_properties);
}

/* Does a schema of the reader accept what the writer allows for a property? A value of the writer
 * meets its property and all matching patterns, so any one of them is a proof. */
static bool accepts_property(struct sr_comparison *comparison, const struct jsc_node *schema,
                             const struct jsc_keywords *writer, const struct sr_path *path)
{
    const struct jsc_member *property = find_member(comparison, &writer->properties, path->name);
    const struct jsc_node *written = property != NULL ? property->node : NULL;
    if (written != NULL && writer->patterns.count > 0 &&
        would_accept(comparison, schema, written)) {
        return true;
    }

    for (size_t i = 0; i < writer->patterns.count && comparison->work.rc == STI_OK; i++) {
        const struct jsc_member *pattern = &writer->patterns.list[i];
        int matches = pattern_matches(&comparison->work, pattern->name, path->name);
        bool is_accepted = matches != 0 && would_accept(comparison, schema, pattern->node);
        if (matches == 1 && is_accepted) {
            return true;
        }
        if (matches != 0 && !is_accepted && written == NULL) {
            written = pattern->node;
        }
    }

    if (written == NULL && !ignores_unwritten(comparison, writer) &&
        !would_accept(comparison, schema, writer->other_properties)) {
        return sr_mismatch(
            comparison, path,
            "%s restricts this property, but %s allows other values for it as an "
            "additional property; to add or remove a property, the schema without it "
            "needs \"additionalProperties\": false, or the subject the "
            "compatibilityPolicy LENIENT",
            comparison->reader, comparison->writer);
    }
    if (written == NULL) {
        return true;
    }
    if (is_false(schema) && !is_false(written)) {
        return sr_mismatch(comparison, path,
                           "%s has this property, but %s forbids it; keep the property, or allow "
                           "it with \"additionalProperties\"",
                           comparison->writer, comparison->reader);
    }
    return accepts(comparison, schema, written, path);
}

/* Compare all schemas that the reader has for a name in the "properties" of either side. */
static bool compare_property(struct sr_comparison *comparison, const struct jsc_keywords *reader,
                             const struct jsc_keywords *writer, const struct sr_path *path)
{
    const struct jsc_member *property = find_member(comparison, &reader->properties, path->name);
    bool is_additional = property == NULL;
    if (property != NULL && !accepts_property(comparison, property->node, writer, path)) {
        return false;
    }

    for (size_t i = 0; i < reader->patterns.count && comparison->work.rc == STI_OK; i++) {
        const struct jsc_member *pattern = &reader->patterns.list[i];

        /* If the writer has the same pattern, the two are compared with each other. */
        bool is_shared = find_member(comparison, &writer->patterns, pattern->name) != NULL;
        if (is_shared && !is_additional) {
            continue;
        }

        int matches = pattern_matches(&comparison->work, pattern->name, path->name);
        is_additional &= matches != 1;
        if (matches != 0 && !is_shared &&
            !accepts_property(comparison, pattern->node, writer, path)) {
            return false;
        }
    }

    return !is_additional || ignores_unread(comparison, reader) ||
           accepts_property(comparison, reader->other_properties, writer, path);
}

/* How many characters after the ^ of a pattern does every match begin with? */
static size_t literal_prefix_len(const char *pattern)
{
    if (pattern[0] != '^' || strchr(pattern, '|') != NULL) {
        return 0;
    }

    size_t len = 0;
    while (isalnum((unsigned char)pattern[1 + len]) || pattern[1 + len] == '_') {
        len++;
    }
    bool last_is_optional =
        len > 0 && pattern[1 + len] != '\0' && strchr("?*{", pattern[1 + len]) != NULL;
    return len - last_is_optional;
}

/* Two patterns are known to match different names only if they begin differently, as ^a and ^b. */
static bool may_overlap(struct sr_work *work, const char *a, const char *b)
{
    size_t a_len = literal_prefix_len(a), b_len = literal_prefix_len(b);
    size_t len = a_len < b_len ? a_len : b_len;

    sr_charge(work, (strlen(a) + strlen(b)) / KEY_BYTES_PER_STEP, 0);
    return len == 0 || memcmp(a + 1, b + 1, len) == 0;
}

/* A new pattern of the reader must accept all that the writer could apply to its names. */
static bool compare_pattern_property(struct sr_comparison *comparison,
                                     const struct jsc_member *pattern,
                                     const struct jsc_keywords *writer,
                                     const struct sr_path *parent)
{
    const struct sr_path path = {parent, pattern->name};
    const struct jsc_member *old = find_member(comparison, &writer->patterns, pattern->name);
    if (old != NULL) {
        return accepts(comparison, pattern->node, old->node, &path);
    }

    for (size_t i = 0; i < writer->patterns.count && sr_charge(&comparison->work, 1, 0); i++) {
        old = &writer->patterns.list[i];
        if (may_overlap(&comparison->work, pattern->name, old->name) &&
            !would_accept(comparison, pattern->node, old->node)) {
            return sr_mismatch(comparison, &path,
                               "this pattern of %s refuses values that %s allows for the pattern "
                               "%.60s; let the two begin differently, such as ^a and ^b",
                               comparison->reader, comparison->writer, old->name);
        }
    }
    return ignores_unwritten(comparison, writer) ||
           accepts(comparison, pattern->node, writer->other_properties, &path);
}

/* Compare the properties that neither side lists by name. */
static bool compare_other_properties(struct sr_comparison *comparison,
                                     const struct jsc_keywords *reader,
                                     const struct jsc_keywords *writer, const struct sr_path *path)
{
    const struct sr_path others = {path, "*"};
    bool compatible = true;

    for (size_t i = 0; i < reader->patterns.count && sr_continues(comparison, compatible); i++) {
        compatible &= compare_pattern_property(comparison, &reader->patterns.list[i], writer, path);
    }

    if (ignores_unread(comparison, reader)) {
        return compatible;
    }

    for (size_t i = 0; i < writer->patterns.count && sr_continues(comparison, compatible); i++) {
        const struct jsc_member *old = &writer->patterns.list[i];
        if (find_member(comparison, &reader->patterns, old->name) == NULL) {
            compatible &= accepts(comparison, reader->other_properties, old->node,
                                  &(struct sr_path){path, old->name});
        }
    }

    if (ignores_unwritten(comparison, writer) ||
        would_accept(comparison, reader->other_properties, writer->other_properties)) {
        return compatible;
    }
    if (writer->other_properties != NULL && !is_false(reader->other_properties)) {
        return accepts(comparison, reader->other_properties, writer->other_properties, &others);
    }
    return sr_mismatch(comparison, path,
                       "%s allows additional properties that %s refuses; keep the same "
                       "\"additionalProperties\"",
                       comparison->writer, comparison->reader);
}

static bool has_default(const struct jsc_node *node)
{
    while (!node->has_default && node->kind == JSC_REF) {
        node = node->parts.list[0];
    }
    return node->has_default;
}

static bool compare_required(struct sr_comparison *comparison, const struct jsc_keywords *reader,
                             const struct jsc_keywords *writer, const struct sr_path *path)
{
    bool compatible = true;

    for (size_t i = 0; i < reader->required.count && sr_continues(comparison, compatible); i++) {
        const char *name = reader->required.list[i].name;
        if (find_member(comparison, &writer->required, name) != NULL) {
            continue;
        }

        const struct jsc_member *property = find_member(comparison, &reader->properties, name);
        if (property == NULL || !has_default(property->node)) {
            compatible = sr_mismatch(comparison, &(struct sr_path){path, name},
                                     "%s requires this property, but %s does not; give it a "
                                     "\"default\", or keep the same \"required\"",
                                     comparison->reader, comparison->writer);
        }
    }
    return compatible;
}

/* A name can have two dependencies, in the keywords of two drafts. Either one is a proof. */
static bool accepts_dependency(struct sr_comparison *comparison,
                               const struct jsc_member *dependency,
                               const struct jsc_members *writer)
{
    const struct jsc_member *found = find_member(comparison, writer, dependency->name);
    if (found == NULL) {
        return would_accept(comparison, dependency->node, NULL);
    }

    size_t i = (size_t)(found - writer->list);
    while (i > 0 && strcmp(writer->list[i - 1].name, found->name) == 0) {
        i--;
    }
    for (; i < writer->count && strcmp(writer->list[i].name, found->name) == 0; i++) {
        if (would_accept(comparison, dependency->node, writer->list[i].node)) {
            return true;
        }
    }
    return false;
}

static bool compare_dependencies(struct sr_comparison *comparison, const struct jsc_members *reader,
                                 const struct jsc_members *writer, const struct sr_path *path)
{
    bool compatible = true;

    for (size_t i = 0; i < reader->count && sr_continues(comparison, compatible); i++) {
        const struct jsc_member *dependency = &reader->list[i];
        if (!accepts_dependency(comparison, dependency, writer)) {
            compatible = sr_mismatch(comparison, &(struct sr_path){path, dependency->name},
                                     "if this property is present, %s demands more than %s; keep "
                                     "the same \"dependencies\", \"dependentRequired\" or "
                                     "\"dependentSchemas\"",
                                     comparison->reader, comparison->writer);
        }
    }
    return compatible;
}

static bool compare_objects(struct sr_comparison *comparison, const struct jsc_keywords *reader,
                            const struct jsc_keywords *writer, const struct sr_path *path)
{
    bool compatible = true;

    for (size_t i = 0; i < reader->properties.count && sr_continues(comparison, compatible); i++) {
        const struct sr_path step = {path, reader->properties.list[i].name};
        compatible &= compare_property(comparison, reader, writer, &step);
    }
    for (size_t i = 0; i < writer->properties.count && sr_continues(comparison, compatible); i++) {
        const struct sr_path step = {path, writer->properties.list[i].name};
        if (find_member(comparison, &reader->properties, step.name) == NULL) {
            compatible &= compare_property(comparison, reader, writer, &step);
        }
    }
    if (!sr_continues(comparison, compatible)) {
        return false;
    }

    compatible &= compare_other_properties(comparison, reader, writer, path);
    compatible &= compare_required(comparison, reader, writer, path);
    compatible &= compare_bounds(comparison, reader, writer, JSC_PROPERTIES, path);
    compatible &=
        compare_dependencies(comparison, &reader->dependent_names, &writer->dependent_names, path);
    compatible &= compare_dependencies(comparison, &reader->dependent_schemas,
                                       &writer->dependent_schemas, path);
    return compatible;
}

/* ---- the kinds of nodes */

/* The writer is of any kind but UNION and ALL. Of an enum, only the types of its values count. */
static bool compare_types(struct sr_comparison *comparison, const struct jsc_node *reader,
                          const struct jsc_node *writer, const struct sr_path *path)
{
    unsigned types = writer->kind == JSC_TYPE || writer->kind == JSC_ENUM ? writer->types : JSC_ANY;
    unsigned missing = types & ~reader->types;
    if (missing != 0) {
        return sr_mismatch(
            comparison, path,
            "%s allows %s, but %s allows %s; keep the type, or let \"type\" list both",
            comparison->writer, types_name(types == JSC_ANY ? types : missing), comparison->reader,
            types_name(reader->types));
    }

    const struct jsc_keywords *new = reader->keywords;
    const struct jsc_keywords *old = (writer->kind == JSC_TYPE ? writer : &jsc_anything)->keywords;
    bool compatible = true;

    types &= new->types;
    if ((types & JSC_NUMBER) != 0) {
        compatible &= compare_bounds(comparison, new, old, JSC_VALUE, path);
        compatible &= compare_multiples(comparison, new->multiple_of, old->multiple_of, path);
    }
    if ((types & JSC_STRING) != 0) {
        compatible &= compare_bounds(comparison, new, old, JSC_LENGTH, path);
        compatible &= compare_patterns(comparison, new->pattern, old->pattern, path);
    }
    if ((types & JSC_ARRAY) != 0) {
        compatible &= compare_arrays(comparison, new, old, path);
    }
    if ((types & JSC_OBJECT) != 0) {
        compatible &= compare_objects(comparison, new, old, path);
    }
    return compatible;
}

/* Report the first value of the writer's enum that the reader lacks, as it was written. */
static bool report_missing_value(struct sr_comparison *comparison, const struct jsc_node *reader,
                                 const struct jsc_node *writer, const struct sr_path *path)
{
    bool is_list = strcmp(writer->keyword, "enum") == 0;
    struct sti_string text = {0};

    for (size_t i = 0; i < writer->values.count && comparison->work.rc == STI_OK; i++) {
        const json_t *value = is_list ? json_array_get(writer->json, i) : writer->json;

        text.len = 0;
        sr_json_print(&comparison->work, &text, value, SR_JSON_VALUE);
        if (text.data != NULL && find_member(comparison, &reader->values, text.data) == NULL) {
            text.len = 0;
            sr_json_print(&comparison->work, &text, value, SR_JSON_AS_WRITTEN);
            sr_mismatch(comparison, path,
                        "%s allows the value %.60s, but the \"%s\" of %s lacks it; both need that "
                        "value",
                        comparison->writer, text.data, reader->keyword, comparison->reader);
            break;
        }
    }

    free(text.data);
    return false;
}

static bool compare_enums(struct sr_comparison *comparison, const struct jsc_node *reader,
                          const struct jsc_node *writer, const struct sr_path *path)
{
    for (size_t i = 0; i < writer->values.count; i++) {
        if (find_member(comparison, &reader->values, writer->values.list[i].name) == NULL) {
            return !comparison->quiet && report_missing_value(comparison, reader, writer, path);
        }
    }
    return true;
}

/* A keyword that is not understood must stay: its schemas must accept each other. */
static bool is_unchanged(struct sr_comparison *comparison, const struct jsc_node *reader,
                         const struct jsc_node *writer)
{
    const char *setting = reader->setting != NULL ? reader->setting : "";
    bool same = sr_charge(&comparison->work, strlen(setting) / KEY_BYTES_PER_STEP, 0) &&
                strcmp(reader->keyword, writer->keyword) == 0 &&
                strcmp(setting, writer->setting != NULL ? writer->setting : "") == 0 &&
                reader->parts.count == writer->parts.count;

    for (size_t i = 0; i < reader->parts.count && same; i++) {
        same = would_accept(comparison, reader->parts.list[i], writer->parts.list[i]) &&
               would_accept(comparison, writer->parts.list[i], reader->parts.list[i]);
    }
    return same;
}

/* Of the alternatives for `node`, the one whose mismatch explains most. @return it, or NULL */
static const struct jsc_node *find_similar(const struct jsc_nodes *alternatives,
                                           const struct jsc_node *node, size_t first)
{
    for (size_t i = 0; i < alternatives->count; i++) {
        const struct jsc_node *other =
            follow_refs(alternatives->list[(first + i) % alternatives->count]);
        bool has_types = node->kind == JSC_TYPE || node->kind == JSC_ENUM;

        if (other->kind == node->kind && (!has_types || (other->types & node->types) != 0)) {
            return other;
        }
    }
    return NULL;
}

/* Report that no branch of the reader's union accepts the writer. @return false */
static bool report_missing_branch(struct sr_comparison *comparison, const struct jsc_node *reader,
                                  const struct jsc_node *writer, size_t first,
                                  const struct sr_path *path)
{
    if (comparison->quiet) {
        return false;
    }

    const struct jsc_node *similar = find_similar(&reader->parts, follow_refs(writer), first);
    if (similar != NULL && !would_accept(comparison, similar, writer)) {
        accepts(comparison, similar, writer, path);
        return false;
    }
    return sr_mismatch(comparison, path,
                       "%s allows %s, but the \"%s\" of %s has no branch of its own for that; keep "
                       "each branch, and do not merge or nest branches",
                       comparison->writer, describe(writer), reader->keyword, comparison->reader);
}

/* Which branch of the writer each branch of the reader accepts. Indexes count from 1; 0 is none. */
struct matching {
    size_t *writer_of, *reader_of;
    size_t *reached_from; /* for a branch of the reader, in one search */
    size_t *search_of;    /* the last search that reached a branch of the reader */
    size_t *queue;        /* of branches of the writer */
};

/* Find a branch of the reader for the writer's branch `start`. Earlier branches move to others if
 * that frees one. This is the search for an augmenting path of a bipartite matching. */
static bool match_branch(struct sr_comparison *comparison, const struct jsc_nodes *readers,
                         const struct jsc_nodes *writers, struct matching *matching, size_t start)
{
    size_t head = 0, tail = 0;

    matching->queue[tail++] = start;
    while (head < tail) {
        size_t from = matching->queue[head++];

        /* Most changes keep the order, so the search begins at the same position. */
        for (size_t i = 0; i < readers->count && sr_charge(&comparison->work, 1, 0); i++) {
            size_t to = 1 + (from - 1 + i) % readers->count;
            if (matching->search_of[to] == start ||
                !would_accept(comparison, readers->list[to - 1], writers->list[from - 1])) {
                continue;
            }

            matching->search_of[to] = start;
            matching->reached_from[to] = from;
            if (matching->writer_of[to] != 0) {
                matching->queue[tail++] = matching->writer_of[to];
                continue;
            }

            /* This branch is free. Each branch of the writer on the way moves by one. */
            while (to != 0) {
                size_t moved = matching->reached_from[to], left = matching->reader_of[moved];
                matching->writer_of[to] = moved;
                matching->reader_of[moved] = to;
                to = left;
            }
            return true;
        }
    }
    return false;
}

static bool compare_unions(struct sr_comparison *comparison, const struct jsc_node *reader,
                           const struct jsc_node *writer, const struct sr_path *path)
{
    bool becomes_exclusive =
        strcmp(reader->keyword, "oneOf") == 0 && strcmp(writer->keyword, "oneOf") != 0;
    if (becomes_exclusive && writer->parts.count > 1) {
        return sr_mismatch(comparison, path,
                           "%s has \"oneOf\", which refuses a value that matches two branches, but "
                           "%s has \"%s\"; use \"anyOf\" instead of \"oneOf\"",
                           comparison->reader, comparison->writer, writer->keyword);
    }

    size_t count = 1 + reader->parts.count + writer->parts.count;
    size_t *arrays = sr_alloc(&comparison->work, 5 * count, sizeof *arrays);
    if (arrays == NULL) {
        return false;
    }

    struct matching matching = {arrays, arrays + count, arrays + 2 * count, arrays + 3 * count,
                                arrays + 4 * count};
    bool compatible = true;
    for (size_t i = 0; i < writer->parts.count && sr_continues(comparison, compatible); i++) {
        if (!match_branch(comparison, &reader->parts, &writer->parts, &matching, i + 1)) {
            compatible = report_missing_branch(comparison, reader, writer->parts.list[i], i, path);
        }
    }
    return compatible;
}

static bool is_typed_enum(const struct jsc_node *node)
{
    return node->kind == JSC_ALL && node->parts.count == 2 &&
           node->parts.list[0]->kind == JSC_TYPE && node->parts.list[1]->kind == JSC_ENUM;
}

/* A value of the writer meets all its parts, so any one of them is a proof. */
static bool accepts_a_part(struct sr_comparison *comparison, const struct jsc_node *reader,
                           const struct jsc_node *writer)
{
    for (size_t i = 0; i < writer->parts.count && comparison->work.rc == STI_OK; i++) {
        if (would_accept(comparison, reader, writer->parts.list[i])) {
            return true;
        }
    }
    return false;
}

/* The reader is a union, and the writer is not. */
static bool find_branch(struct sr_comparison *comparison, const struct jsc_node *reader,
                        const struct jsc_node *writer, const struct sr_path *path)
{
    if (is_typed_enum(writer)) {
        if (would_accept(comparison, reader, writer->parts.list[0])) {
            return true;
        }
        return sr_mismatch(comparison, path,
                           "%s has an enum with a \"type\", which cannot become a branch of the "
                           "\"%s\" in %s; add the new types to \"type\" and the new values to "
                           "\"enum\"",
                           comparison->writer, reader->keyword, comparison->reader);
    }

    for (size_t i = 0; i < reader->parts.count && comparison->work.rc == STI_OK; i++) {
        if (would_accept(comparison, reader->parts.list[i], writer)) {
            return true;
        }
    }
    if (writer->kind == JSC_ALL && accepts_a_part(comparison, reader, writer)) {
        return true;
    }

    const struct jsc_node *part =
        writer->kind == JSC_ALL ? find_similar(&writer->parts, reader, 0) : NULL;
    if (part != NULL) {
        return accepts(comparison, reader, part, path);
    }
    return report_missing_branch(comparison, reader, writer, 0, path);
}

/* Neither node is a UNION, ALL or REF. */
static bool compare_conditions(struct sr_comparison *comparison, const struct jsc_node *reader,
                               const struct jsc_node *writer, const struct sr_path *path)
{
    bool is_same_kind = reader->kind == writer->kind;

    if (reader->kind == JSC_TYPE) {
        return compare_types(comparison, reader, writer, path);
    }
    if (reader->kind == JSC_ENUM && is_same_kind) {
        return compare_enums(comparison, reader, writer, path);
    }
    if (reader->kind == JSC_OPAQUE) {
        if (is_same_kind && is_unchanged(comparison, reader, writer)) {
            return true;
        }
        return sr_mismatch(
            comparison, path,
            "\"%s\", or what it depends on, differs between %s and %s, and the check "
            "cannot tell if that is safe; keep it unchanged",
            reader->keyword, comparison->reader, comparison->writer);
    }

    /* The reader's "not" must exclude no more than the writer's. */
    if (is_same_kind && would_accept(comparison, writer->parts.list[0], reader->parts.list[0])) {
        return true;
    }
    return sr_mismatch(comparison, path,
                       "the \"%s\" of %s refuses values that %s allows; keep the same \"%s\"",
                       reader->keyword, comparison->reader, comparison->writer, reader->keyword);
}

static bool compare_nodes(struct sr_comparison *comparison, const void *reader_node,
                          const void *writer_node, const struct sr_path *path)
{
    const struct jsc_node *reader = follow_refs(reader_node), *writer = follow_refs(writer_node);
    bool compatible = true;

    if (is_false(writer)) {
        return true;
    }
    if (reader->kind == JSC_ALL) {
        for (size_t i = 0; i < reader->parts.count && sr_continues(comparison, compatible); i++) {
            compatible &= accepts(comparison, reader->parts.list[i], writer, path);
        }
        return compatible;
    }
    if (reader->kind == JSC_UNION) {
        return writer->kind == JSC_UNION ? compare_unions(comparison, reader, writer, path)
                                         : find_branch(comparison, reader, writer, path);
    }
    if (writer->kind == JSC_UNION) {
        for (size_t i = 0; i < writer->parts.count && sr_continues(comparison, compatible); i++) {
            compatible &= accepts(comparison, reader, writer->parts.list[i], path);
        }
        return compatible;
    }
    if (writer->kind != JSC_ALL) {
        return compare_conditions(comparison, reader, writer, path);
    }

    if (accepts_a_part(comparison, reader, writer)) {
        return true;
    }

    /* This gives the message. Only an empty allOf, which accepts everything, can still pass. */
    const struct jsc_node *part = find_similar(&writer->parts, reader, 0);
    if (part == NULL && writer->parts.count > 0) {
        part = writer->parts.list[0];
    }
    return accepts(comparison, reader, part, path);
}

int jsc_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                 struct sr_budget *budget, struct sr_messages *messages, struct sti_err *err)
{
    return sr_comparison_run(compare_nodes, ((const struct jsc_schema *)reader)->root,
                             ((const struct jsc_schema *)writer)->root, budget, messages, err);
}
