/* avro_compare.c -- can one Avro schema read the data of another?
 *
 * The rules are those of "Schema Resolution" in the specification, for all data that the writer
 * can write. Where it leaves room, they are those of Java's SchemaCompatibility: logical types are
 * ignored, also the scale of a decimal, and any branch of the reader's union may read a value.
 * Each message ends with the name that Java has for the rule, because people search for that.
 */
#include <stdlib.h>
#include <string.h>

#include "avro.h"
#include "comparison.h"
#include "json_text.h"

static bool is_promoted(enum avro_kind from, enum avro_kind to)
{
    bool is_wider_number = from >= AVRO_INT && from < to && to <= AVRO_DOUBLE;
    return is_wider_number || (from == AVRO_BYTES && to == AVRO_STRING) ||
           (from == AVRO_STRING && to == AVRO_BYTES);
}

/* Names match without their namespaces, but an alias must be the writer's full name. */
static bool names_match(const struct avro_type *reader, const struct avro_type *writer)
{
    return reader->name == NULL || strcmp(reader->name, writer->name) == 0 ||
           avro_names_have(&reader->aliases, writer->full_name);
}

/* Do two types match, if their parts are left aside? Neither is a union. */
static bool types_match(const struct avro_type *reader, const struct avro_type *writer)
{
    if (reader->kind != writer->kind) {
        return is_promoted(writer->kind, reader->kind);
    }
    return names_match(reader, writer);
}

static const char *kind_prefix(const struct avro_type *type)
{
    switch (type->kind) {
    case AVRO_RECORD:
        return "record ";
    case AVRO_ENUM:
        return "enum ";
    case AVRO_FIXED:
        return "fixed ";
    default:
        return "";
    }
}

static bool compare_field(struct sr_comparison *comparison, const struct avro_field *field,
                          const struct avro_type *writer, const struct sr_path *parent)
{
    const struct sr_path path = {parent, field->name};
    const struct avro_field *source = NULL;

    for (size_t i = 0; i <= field->aliases.count && sr_charge(&comparison->work, 1, 0); i++) {
        const char *name = i == 0 ? field->name : field->aliases.names[i - 1];
        const struct avro_field *found =
            bsearch(&name, writer->fields, writer->count, sizeof *found, sr_string_order);
        if (found == NULL || found == source) {
            continue;
        }
        if (source != NULL) {
            return sr_mismatch(comparison, &path,
                               "its name and aliases in %s match both \"%.60s\" and \"%.60s\" of "
                               "%s; remove an alias",
                               comparison->reader, source->name, found->name, comparison->writer);
        }
        source = found;
    }

    if (source != NULL) {
        return sr_compare(comparison, field->type, source->type, &path);
    }
    if (field->has_default) {
        return true;
    }
    return sr_mismatch(comparison, &path,
                       "%s has it without a default, and %s does not have it; a field needs a "
                       "default before it is added or removed, and an alias if it is renamed "
                       "(READER_FIELD_MISSING_DEFAULT_VALUE)",
                       comparison->reader, comparison->writer);
}

static bool compare_symbols(struct sr_comparison *comparison, const struct avro_type *reader,
                            const struct avro_type *writer, const struct sr_path *path)
{
    bool compatible = true;
    if (reader->has_default) {
        return true;
    }

    for (size_t i = 0; i < writer->symbols.count && sr_continues(comparison, compatible); i++) {
        const char *symbol = writer->symbols.names[i];
        if (!avro_names_have(&reader->symbols, symbol)) {
            compatible = sr_mismatch(comparison, path,
                                     "the enum %.60s has the symbol \"%.60s\" in %s, but not in "
                                     "%s; keep the same symbols, or give the enum a default first "
                                     "(MISSING_ENUM_SYMBOLS)",
                                     reader->name, symbol, comparison->writer, comparison->reader);
        }
    }
    return compatible;
}

/* Find a branch of the reader's union for a type that is not a union.
 * @param first  where to start. Most changes keep the order, so large unions need no search. */
static bool find_branch(struct sr_comparison *comparison, const struct avro_type *reader,
                        const struct avro_type *writer, size_t first, const struct sr_path *path)
{
    const struct avro_type *similar = NULL;

    for (size_t i = 0; i < reader->count && sr_charge(&comparison->work, 1, 0); i++) {
        const struct avro_type *branch = reader->branches[(first + i) % reader->count];
        if (types_match(branch, writer)) {
            if (sr_try(comparison, sr_compare, branch, writer)) {
                return true;
            }
            similar = branch;
        }
    }

    /* What is wrong inside the branch of the same name says more than that none fits. */
    if (similar != NULL) {
        return sr_compare(comparison, similar, writer, path);
    }
    return sr_mismatch(comparison, path,
                       "%s can write %s%.60s, but the union in %s has no branch for it; both need "
                       "that branch (MISSING_UNION_BRANCH)",
                       comparison->writer, kind_prefix(writer), writer->full_name,
                       comparison->reader);
}

static bool compare_branches(struct sr_comparison *comparison, const struct avro_type *reader,
                             const struct avro_type *writer, const struct sr_path *path)
{
    bool compatible = true;

    for (size_t i = 0; i < writer->count && sr_continues(comparison, compatible); i++) {
        const struct avro_type *branch = writer->branches[i];
        compatible &= reader->kind == AVRO_UNION ? find_branch(comparison, reader, branch, i, path)
                                                 : sr_compare(comparison, reader, branch, path);
    }
    return compatible;
}

/* Compare the parts of two types that match. */
static bool compare_parts(struct sr_comparison *comparison, const struct avro_type *reader,
                          const struct avro_type *writer, const struct sr_path *path)
{
    bool compatible = true;

    switch (reader->kind) {
    case AVRO_RECORD:
        for (size_t i = 0; i < reader->count && sr_continues(comparison, compatible); i++) {
            compatible &= compare_field(comparison, &reader->fields[i], writer, path);
        }
        return compatible;
    case AVRO_ENUM:
        return compare_symbols(comparison, reader, writer, path);
    case AVRO_FIXED:
        if (reader->count == writer->count) {
            return true;
        }
        return sr_mismatch(comparison, path,
                           "the fixed %.60s has %zu bytes in %s, but %zu in %s; keep the size "
                           "(FIXED_SIZE_MISMATCH)",
                           reader->name, reader->count, comparison->reader, writer->count,
                           comparison->writer);
    case AVRO_ARRAY:
    case AVRO_MAP:
        return sr_compare(comparison, reader->items, writer->items, &(struct sr_path){path, "[]"});
    default:
        return true;
    }
}

static bool compare_types(struct sr_comparison *comparison, const void *reader_type,
                          const void *writer_type, const struct sr_path *path)
{
    const struct avro_type *reader = reader_type, *writer = writer_type;

    if (writer->kind == AVRO_UNION) {
        return compare_branches(comparison, reader, writer, path);
    }
    if (reader->kind == AVRO_UNION) {
        return find_branch(comparison, reader, writer, 0, path);
    }
    if (types_match(reader, writer)) {
        return compare_parts(comparison, reader, writer, path);
    }

    if (reader->kind == writer->kind) {
        return sr_mismatch(comparison, path,
                           "the %sis named %.60s in %s, but %.60s in %s; keep the name, or give "
                           "the reading type the other full name as an alias (NAME_MISMATCH)",
                           kind_prefix(reader), reader->full_name, comparison->reader,
                           writer->full_name, comparison->writer);
    }
    return sr_mismatch(comparison, path,
                       "%s%.60s in %s cannot read %s%.60s, which %s can write; keep the type, or "
                       "add a field with another name (TYPE_MISMATCH)",
                       kind_prefix(reader), reader->full_name, comparison->reader,
                       kind_prefix(writer), writer->full_name, comparison->writer);
}

static int avro_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                         struct sr_budget *budget, struct sr_messages *messages,
                         struct sti_err *err)
{
    return sr_comparison_run(compare_types, ((const struct avro_schema *)reader)->root,
                             ((const struct avro_schema *)writer)->root, budget, messages, err);
}

static int parse(const struct sr_input *input, struct sr_budget *budget, struct sr_schema **out,
                 struct sti_err *err)
{
    int rc = avro_parse(input, false, budget, out, err);
    if (rc == STI_OK) {
        (*out)->format = &sr_avro;
    }
    return rc;
}

const struct sr_format sr_avro = {
    .name = "AVRO",
    .parse = parse,
    .free = avro_free,
    .same = sr_same_text,
    .can_read = avro_can_read,
};
