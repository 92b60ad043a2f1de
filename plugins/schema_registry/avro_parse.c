/* avro_parse.c -- the format Avro: checks a schema, and writes its stored text in the same pass.
 *
 * The stored text is what Java's Avro prints, because Confluent's clients compare with that. It has
 * no white space, a fixed order of the standard attributes, and no namespace that the enclosing
 * type implies. Other attributes keep their order, and the normal form sorts them. A type from a
 * reference stays a name.
 *
 * Like Confluent's server, this accepts a default of the wrong type unless the request normalizes.
 * Many schemas in use have one, such as a string with the default null.
 */
#include <errno.h>
#include <stdcountof.h>
#include <stdlib.h>
#include <string.h>
#include <strings.h>

#include "avro.h"
#include "json_text.h"

/* With this limit, comparing two names costs about one step of the budget. */
enum { NAME_BYTES_MAX = 1024 };

static const struct avro_type primitives[] = {
    {.kind = AVRO_NULL, .full_name = "null"},   {.kind = AVRO_BOOLEAN, .full_name = "boolean"},
    {.kind = AVRO_INT, .full_name = "int"},     {.kind = AVRO_LONG, .full_name = "long"},
    {.kind = AVRO_FLOAT, .full_name = "float"}, {.kind = AVRO_DOUBLE, .full_name = "double"},
    {.kind = AVRO_BYTES, .full_name = "bytes"}, {.kind = AVRO_STRING, .full_name = "string"},
};

/* Stands for a name that two references define differently. */
static const struct avro_type ambiguous;

/* The standard attributes. Where one has no meaning, such as "doc" of an int, it is dropped. */
#define TYPE_KEYS                                                                                  \
    "type", "name", "namespace", "doc", "aliases", "fields", "symbols", "size", "items", "values"
static const char *const type_keys[] = {TYPE_KEYS, NULL};
static const char *const enum_keys[] = {TYPE_KEYS, "default", NULL};
static const char *const field_keys[] = {"name",  "type",    "doc", "default",
                                         "order", "aliases", NULL};

/* A default is checked at the end, because its type may be a record that is not complete yet. */
struct pending_default {
    struct pending_default *next;
    const char *field;
    const struct avro_type *type;
    const json_t *value;
};

struct parser {
    struct sr_work work;
    const struct sr_input *input;
    enum sr_json_style style;
    bool for_values;
    struct sti_string text;
    json_t *defined, *referenced; /* tables from full names to types */
    const struct avro_type *last_named;
    struct pending_default *defaults;
};

/* Where a type is. */
struct scope {
    const char *space; /* the enclosing namespace; "" is none */
    const struct sr_path *path;
    int depth; /* of the records, arrays and maps around it */
};

static const struct avro_type *parse_type(struct parser *parser, const json_t *json,
                                          struct scope scope);

/* ---- the stored text */

static void put(struct parser *parser, const char *string)
{
    sr_text_put(&parser->work, &parser->text, string);
}

static void put_quoted(struct parser *parser, const char *before, const char *string)
{
    put(parser, before);
    sr_json_quote(&parser->work, &parser->text, string);
}

static void put_attribute(struct parser *parser, const char *key, const json_t *value)
{
    put_quoted(parser, ",", key);
    put(parser, ":");
    sr_json_print(&parser->work, &parser->text, value, parser->style);
}

static void put_doc(struct parser *parser, const json_t *json)
{
    const json_t *doc = json_object_get(json, "doc");
    if (sr_json_string(doc) != NULL) {
        put_attribute(parser, "doc", doc);
    }
}

/* Write the attributes that are not in `standard`, such as "logicalType". @return their number */
static size_t put_properties(struct parser *parser, const json_t *json, const char *const *standard)
{
    const char **keys = sr_json_keys(&parser->work, json, parser->style);
    size_t count = 0;

    for (size_t i = 0; keys != NULL && keys[i] != NULL; i++) {
        const char *const *known = standard;
        while (*known != NULL && strcmp(*known, keys[i]) != 0) {
            known++;
        }
        if (*known == NULL) {
            put_attribute(parser, keys[i], json_object_get(json, keys[i]));
            count++;
        }
    }

    free(keys);
    return count;
}

/* ---- names */

static const struct avro_type *find_primitive(const char *name)
{
    for (size_t i = 0; i < countof(primitives); i++) {
        if (strcmp(primitives[i].full_name, name) == 0) {
            return &primitives[i];
        }
    }
    return NULL;
}

static const char *without_namespace(const char *full_name)
{
    const char *dot = strrchr(full_name, '.');
    return dot != NULL ? dot + 1 : full_name;
}

/* The shortest spelling of a full name inside a namespace. */
static const char *relative_name(const char *full_name, const char *space)
{
    const char *name = without_namespace(full_name);
    size_t len = strlen(space);
    bool is_inside = name == full_name + len + 1 && strncmp(full_name, space, len) == 0;

    return is_inside && find_primitive(name) == NULL ? name : full_name;
}

/* The full name for a name inside a namespace. A leading dot means no namespace.
 * @return a string in the arena, or NULL after an error */
static const char *qualify(struct parser *parser, const char *name, struct scope scope)
{
    const char *space = strchr(name, '.') != NULL ? "" : scope.space;
    if (name[0] == '.' && strchr(name + 1, '.') == NULL) {
        name++;
    }

    size_t size = strlen(space) + strlen(name) + 2;
    if (size > NAME_BYTES_MAX + 2) {
        sr_refuse(&parser->work, scope.path, "the full name of \"%.40s\" has more than %d bytes",
                  name, NAME_BYTES_MAX);
        return NULL;
    }

    char *full_name = sr_alloc(&parser->work, size, 1);
    if (full_name != NULL) {
        (void)snprintf(full_name, size, "%s%s%s", space, space[0] != '\0' ? "." : "", name);
    }
    return full_name;
}

/* Check the spelling of a name. Like Java's Avro, this allows letters beyond ASCII. */
static bool check_name(struct parser *parser, const char *what, const char *name,
                       const struct sr_path *path)
{
    if (strlen(name) > NAME_BYTES_MAX) {
        return sr_refuse(&parser->work, path, "the %s \"%.40s\" has more than %d bytes", what, name,
                         NAME_BYTES_MAX);
    }

    bool valid = name[0] != '\0' && (name[0] < '0' || name[0] > '9');
    for (const unsigned char *at = (const unsigned char *)name; *at != '\0' && valid; at++) {
        bool is_letter = (*at >= 'a' && *at <= 'z') || (*at >= 'A' && *at <= 'Z') || *at >= 0x80;
        valid = is_letter || *at == '_' || (*at >= '0' && *at <= '9');
    }

    /* Other registries, and older versions of Avro, check less. */
    if (valid || parser->input->stored) {
        return true;
    }
    return sr_refuse(&parser->work, path,
                     "the %s \"%.60s\" is not valid; a name starts with a letter or _, and has "
                     "only letters, digits and _",
                     what, name);
}

/* @return the value of a required attribute that is a string, or NULL after an error */
static const char *required_string(struct parser *parser, const json_t *json, const char *what,
                                   const char *key, const struct sr_path *path)
{
    const char *value = sr_json_name(json_object_get(json, key));
    if (value == NULL) {
        sr_refuse(&parser->work, path, "the %s needs \"%s\" with a string", what, key);
    }
    return value;
}

bool avro_names_have(const struct avro_names *set, const char *name)
{
    return set->count > 0 &&
           bsearch(&name, set->names, set->count, sizeof *set->names, sr_string_order) != NULL;
}

/* Sort structs that begin with a name. @return a name that is there twice, or NULL */
static const char *sort_names(void *array, size_t count, size_t size)
{
    qsort(array, count, size, sr_string_order);

    for (size_t i = 1; i < count; i++) {
        const void *item = (char *)array + i * size;
        if (sr_string_order((char *)array + (i - 1) * size, item) == 0) {
            return *(const char *const *)item;
        }
    }
    return NULL;
}

/* Read and write "aliases". Their spelling is free, so that they can replace an invalid name.
 * @param of_type  they are relative to the namespace of `scope`; those of a field have none */
static void parse_aliases(struct parser *parser, const json_t *json, struct scope scope,
                          bool of_type, struct avro_names *set)
{
    const json_t *aliases = json_object_get(json, "aliases");
    size_t count = json_array_size(aliases);
    if (aliases != NULL && !json_is_array(aliases)) {
        sr_refuse(&parser->work, scope.path, "\"aliases\" must be an array of strings");
    }
    if (count == 0 || (set->names = sr_alloc(&parser->work, count, sizeof *set->names)) == NULL) {
        return;
    }

    for (size_t i = 0; i < count; i++) {
        const char *alias = sr_json_name(json_array_get(aliases, i));
        if (alias == NULL || strlen(alias) > NAME_BYTES_MAX) {
            sr_refuse(&parser->work, scope.path,
                      "\"aliases\" must be an array of strings of at most %d bytes",
                      NAME_BYTES_MAX);
            return;
        }
        set->names[i] =
            of_type ? qualify(parser, alias, scope) : sr_copy(&parser->work, alias, strlen(alias));
        if (set->names[i] == NULL) {
            return;
        }
    }
    set->count = count;

    if (parser->input->normalize) {
        sort_names(set->names, count, sizeof *set->names);
    }
    for (size_t i = 0; i < count; i++) {
        const char *alias = set->names[i];
        char dotted[NAME_BYTES_MAX + 3];
        if (of_type && scope.space[0] != '\0' && strchr(alias, '.') == NULL) {
            (void)snprintf(dotted, sizeof dotted, ".%s", alias);
            alias = dotted;
        } else if (of_type && scope.space[0] != '\0') {
            alias = relative_name(alias, scope.space);
        }
        put_quoted(parser, i == 0 ? ",\"aliases\":[" : ",", alias);
    }
    put(parser, "]");
    sort_names(set->names, count, sizeof *set->names);
}

static const struct avro_type *find_named(struct parser *parser, const char *full_name)
{
    const struct avro_type *type = sr_table_get(&parser->work, parser->defined, full_name);
    return type != NULL ? type : sr_table_get(&parser->work, parser->referenced, full_name);
}

/* A type that is given by its name. */
static const struct avro_type *parse_name(struct parser *parser, const char *name,
                                          struct scope scope)
{
    const struct avro_type *type = find_primitive(name);
    if (type != NULL) {
        put_quoted(parser, "", name);
        return type;
    }

    const char *full_name = qualify(parser, name, scope);
    if (full_name == NULL) {
        return NULL;
    }

    /* Java's Avro also finds a type without a namespace from inside of one. */
    type = find_named(parser, full_name);
    if (type == NULL) {
        type = find_named(parser, name);
    }
    if (type == NULL) {
        sr_refuse(&parser->work, scope.path,
                  "the type \"%.60s\" is unknown; define it before its first use, or add a "
                  "reference to its subject",
                  full_name);
        return NULL;
    }
    if (type == &ambiguous) {
        sr_refuse(&parser->work, scope.path,
                  "the references define the type \"%.60s\" in different ways; let all of them "
                  "use one version of it",
                  full_name);
        return NULL;
    }

    put_quoted(parser, "", name[0] == '.' ? name : relative_name(type->full_name, scope.space));
    return type;
}

/* Give a record, enum or fixed its name, and enter its namespace. */
static bool define(struct parser *parser, const json_t *json, const char *kind,
                   struct avro_type *type, struct scope *scope)
{
    struct sr_work *work = &parser->work;
    const char *outer_space = scope->space;
    const char *name = required_string(parser, json, kind, "name", scope->path);
    const char *space = sr_json_name(json_object_get(json, "namespace"));

    if (space != NULL) {
        scope->space = space;
    }

    /* The namespace may have any spelling. Java's Avro did not check it for years, so schemas in
     * use have hyphens there, such as those that Debezium names after a server. */
    type->full_name = name != NULL ? qualify(parser, name, *scope) : NULL;
    if (type->full_name == NULL ||
        !check_name(parser, "name", without_namespace(type->full_name), scope->path)) {
        return false;
    }
    if (type->full_name[0] == '.' || find_primitive(type->full_name) != NULL) {
        return sr_refuse(work, scope->path, "\"%.60s\" cannot be the name of a type; rename the %s",
                         type->full_name, kind);
    }
    if (sr_table_get(work, parser->defined, type->full_name) != NULL) {
        return sr_refuse(work, scope->path,
                         "the type \"%.60s\" is defined twice; use only its name the second time",
                         type->full_name);
    }

    type->name = without_namespace(type->full_name);
    type->before = parser->last_named;
    parser->last_named = type;
    size_t prefix_len = (size_t)(type->name - type->full_name);
    scope->space = sr_copy(work, type->full_name, prefix_len > 0 ? prefix_len - 1 : 0);
    if (scope->space == NULL || !sr_table_set(work, parser->defined, type->full_name, type)) {
        return false;
    }

    put_quoted(parser, ",\"name\":", type->name);
    if (strcmp(scope->space, outer_space) != 0) {
        put_quoted(parser, ",\"namespace\":", scope->space);
    }
    put_doc(parser, json);
    return true;
}

/* ---- defaults */

static bool is_integer(const json_t *json, int64_t min, int64_t max, int64_t *value)
{
    const char *number = sr_json_number(json);
    char *end = NULL;
    if (number == NULL) {
        return false;
    }

    errno = 0;
    *value = strtoll(number, &end, 10);
    return errno == 0 && *end == '\0' && *value >= min && *value <= max;
}

static bool is_valid_default(struct sr_work *work, const struct avro_type *type,
                             const json_t *value);

static bool are_valid_members(struct sr_work *work, const struct avro_type *type, json_t *value)
{
    bool valid = true;

    if (type->kind == AVRO_RECORD) {
        for (size_t i = 0; i < type->count && valid; i++) {
            const struct avro_field *field = &type->fields[i];
            const json_t *member = sr_lookup(work, value, field->name);
            valid = member != NULL ? is_valid_default(work, field->type, member)
                                   : field->has_default && work->rc == STI_OK;
        }
        return valid;
    }

    for (size_t i = 0; i < json_array_size(value) && valid; i++) {
        valid = is_valid_default(work, type->items, json_array_get(value, i));
    }
    for (void *it = json_object_iter(value); it != NULL && valid;
         it = json_object_iter_next(value, it)) {
        valid = is_valid_default(work, type->items, json_object_iter_value(it));
    }
    return valid;
}

/* The recursion follows the value, whose nesting is limited. */
static bool is_valid_default(struct sr_work *work, const struct avro_type *type,
                             const json_t *value)
{
    const char *string = sr_json_string(value);
    int64_t integer;
    if (!sr_charge(work, 1 + json_string_length(value) / 64, 0)) {
        return false;
    }

    switch (type->kind) {
    case AVRO_NULL:
        return json_is_null(value);
    case AVRO_BOOLEAN:
        return json_is_boolean(value);
    case AVRO_INT:
        return is_integer(value, INT32_MIN, INT32_MAX, &integer);
    case AVRO_LONG:
        return is_integer(value, INT64_MIN, INT64_MAX, &integer);
    case AVRO_FLOAT:
    case AVRO_DOUBLE:
        if (string != NULL) {
            return strcmp(string, "NaN") == 0 || strcmp(string + (*string == '-'), "Infinity") == 0;
        }
        return sr_json_number(value) != NULL;
    case AVRO_BYTES:
    case AVRO_STRING:
    case AVRO_ENUM:
    case AVRO_FIXED:
        return string != NULL;
    case AVRO_ARRAY:
        return json_is_array(value) && are_valid_members(work, type, (json_t *)value);
    case AVRO_MAP:
    case AVRO_RECORD:
        return json_is_object(value) && are_valid_members(work, type, (json_t *)value);
    case AVRO_UNION:
        for (size_t i = 0; i < type->count && work->rc == STI_OK; i++) {
            if (is_valid_default(work, type->branches[i], value)) {
                return true;
            }
        }
        break;
    }
    return false;
}

static void check_defaults(struct parser *parser)
{
    for (struct pending_default *one = parser->defaults; one != NULL; one = one->next) {
        if (!is_valid_default(&parser->work, one->type, one->value)) {
            const char *remedy = json_is_null(one->value)
                                     ? "change it, or use a union with \"null\" as the type"
                                     : "change it";
            sr_refuse(&parser->work, &(struct sr_path){.name = one->field},
                      "the default is not a value of the type %.60s; %s", one->type->full_name,
                      remedy);
            return;
        }
    }
}

/* ---- what values need */

/* Take back what was written since `start`. @return a copy of it, or NULL after an error */
static const char *take_text(struct parser *parser, size_t start)
{
    if (parser->work.rc != STI_OK) {
        return NULL;
    }

    size_t len = parser->text.len - start;
    parser->text.len = start;
    return sr_copy(&parser->work, parser->text.data + start, len);
}

/* List the members of a valid record or enum.
 * @param list  its "fields" or "symbols" */
static void list_members(struct parser *parser, const json_t *list, struct avro_type *type)
{
    struct sr_work *work = &parser->work;
    struct avro_member *members = sr_alloc(work, type->count, sizeof *members);
    struct avro_member *sorted = sr_alloc(work, type->count, sizeof *sorted);
    size_t start = parser->text.len;

    for (size_t i = 0; i < type->count && work->rc == STI_OK; i++) {
        const json_t *json = json_array_get(list, i), *value = json_object_get(json, "default");
        const char *name =
            sr_json_name(json_is_object(json) ? json_object_get(json, "name") : json);
        struct avro_member *member = &members[i];

        *member = (struct avro_member){.name_len = strlen(name), .index = i};
        member->name = sr_copy(work, name, member->name_len);
        put_quoted(parser, type->kind == AVRO_RECORD && i > 0 ? "," : "", name);
        put(parser, type->kind == AVRO_RECORD ? ":" : "");
        member->label_len = parser->text.len - start;
        member->label = take_text(parser, start);

        if (type->kind == AVRO_RECORD) {
            const struct avro_field *field =
                bsearch(&name, type->fields, type->count, sizeof *field, sr_string_order);
            member->type = field->type;
        }
        if (value != NULL) {
            sr_json_print(work, &parser->text, value, SR_JSON_AS_WRITTEN);
            member->default_json = take_text(parser, start);
        }
        sorted[i] = *member;
    }

    if (work->rc == STI_OK) {
        sort_names(sorted, type->count, sizeof *sorted);
        type->members = members;
        type->sorted_members = sorted;
    }
}

static uint64_t mix(uint64_t hash, uint64_t value)
{
    hash = (hash ^ value) * 0x9e3779b97f4a7c15u;
    return hash ^ hash >> 32;
}

static uint64_t mix_name(uint64_t hash, const char *name)
{
    for (; *name != '\0'; name++) {
        hash = mix(hash, (unsigned char)*name);
    }
    return mix(hash, 0);
}

/* Hash a type. A record that is not complete yet counts by its name. */
static uint64_t shape_of(const struct avro_type *type, bool is_definition)
{
    if (type->name != NULL && !is_definition) {
        return mix_name(type->shape, type->name);
    }

    uint64_t hash = mix(mix(type->kind + 1u, type->logical), (uint64_t)type->scale);
    for (size_t i = 0; type->kind == AVRO_UNION && i < type->count; i++) {
        hash = mix(hash, shape_of(type->branches[i], false));
    }
    for (size_t i = 0; type->members != NULL && i < type->count; i++) {
        const struct avro_member *member = &type->members[i];
        hash = mix_name(hash, member->name);
        hash = mix(hash, member->type != NULL ? shape_of(member->type, false) : 0);
    }
    bool has_items = type->kind == AVRO_ARRAY || type->kind == AVRO_MAP;
    return mix(hash, has_items ? shape_of(type->items, false) : type->count);
}

/* Add what values need to a type that was parsed from `json`. */
static void add_for_values(struct parser *parser, const json_t *json, struct avro_type *type)
{
    if (type->kind == AVRO_RECORD || type->kind == AVRO_ENUM) {
        list_members(parser, json_object_get(json, type->kind == AVRO_ENUM ? "symbols" : "fields"),
                     type);
    }
    if (parser->work.rc == STI_OK) {
        avro_logical_parse(json, type);
        type->shape = type->name != NULL ? shape_of(type, true) : 0;
    }
}

/* ---- types */

static void parse_order(struct parser *parser, const json_t *json, const struct sr_path *path)
{
    const json_t *value = json_object_get(json, "order");
    const char *order = sr_json_name(value) != NULL ? sr_json_name(value) : "";

    if (strcasecmp(order, "descending") == 0) {
        put(parser, ",\"order\":\"descending\"");
    } else if (strcasecmp(order, "ignore") == 0) {
        put(parser, ",\"order\":\"ignore\"");
    } else if (value != NULL && strcasecmp(order, "ascending") != 0) {
        sr_refuse(&parser->work, path, "\"order\" must be ascending, descending or ignore");
    }
}

static void parse_field(struct parser *parser, const json_t *json, struct scope scope,
                        struct avro_field *field)
{
    const char *name = required_string(parser, json, "field of a record", "name", scope.path);
    if (name == NULL || !check_name(parser, "field name", name, scope.path)) {
        return;
    }

    const struct sr_path path = {scope.path, name};
    scope.path = &path;
    field->name = sr_copy(&parser->work, name, strlen(name));
    put_quoted(parser, "{\"name\":", name);
    put(parser, ",\"type\":");
    field->type = parse_type(parser, json_object_get(json, "type"), scope);
    put_doc(parser, json);

    const json_t *value = json_object_get(json, "default");
    field->has_default = value != NULL;
    if (value != NULL) {
        put_attribute(parser, "default", value);
    }
    if (value != NULL && parser->input->normalize && !parser->input->stored) {
        struct pending_default *pending = sr_alloc(&parser->work, 1, sizeof *pending);
        if (pending != NULL) {
            *pending = (struct pending_default){parser->defaults, name, field->type, value};
            parser->defaults = pending;
        }
    }

    parse_order(parser, json, &path);
    parse_aliases(parser, json, scope, false, &field->aliases);
    put_properties(parser, json, field_keys);
    put(parser, "}");
}

static void parse_record(struct parser *parser, const json_t *json, struct scope scope,
                         struct avro_type *type)
{
    struct sr_work *work = &parser->work;
    const json_t *fields = json_object_get(json, "fields");
    if (!json_is_array(fields)) {
        sr_refuse(work, scope.path, "the record \"%.60s\" needs \"fields\" with an array",
                  type->name);
        return;
    }

    type->count = json_array_size(fields);
    type->fields = sr_alloc(work, type->count, sizeof *type->fields);
    put(parser, ",\"fields\":[");
    for (size_t i = 0; i < type->count && work->rc == STI_OK; i++) {
        put(parser, i > 0 ? "," : "");
        parse_field(parser, json_array_get(fields, i), scope, &type->fields[i]);
    }
    put(parser, "]");
    if (work->rc != STI_OK) {
        return;
    }

    const char *twice = sort_names(type->fields, type->count, sizeof *type->fields);
    if (twice != NULL) {
        sr_refuse(work, &(struct sr_path){scope.path, twice},
                  "the record \"%.60s\" has two fields with this name; rename one", type->name);
    }
}

static void parse_enum(struct parser *parser, const json_t *json, struct scope scope,
                       struct avro_type *type)
{
    struct sr_work *work = &parser->work;
    const json_t *symbols = json_object_get(json, "symbols");
    size_t count = json_array_size(symbols);
    bool are_strings = json_is_array(symbols);

    const char **names = sr_alloc(work, count, sizeof *names);
    for (size_t i = 0; i < count && are_strings && work->rc == STI_OK; i++) {
        const char *symbol = sr_json_name(json_array_get(symbols, i));
        are_strings = symbol != NULL;
        if (are_strings && check_name(parser, "symbol", symbol, scope.path)) {
            names[i] = sr_copy(work, symbol, strlen(symbol));
        }
    }
    if (!are_strings) {
        sr_refuse(work, scope.path, "the enum \"%.60s\" needs \"symbols\" with an array of strings",
                  type->name);
    }
    if (work->rc != STI_OK) {
        return;
    }

    const char *twice = sort_names(names, count, sizeof *names);
    if (twice != NULL) {
        sr_refuse(work, scope.path, "the enum \"%.60s\" has the symbol \"%.60s\" twice", type->name,
                  twice);
    }
    type->symbols = (struct avro_names){names, count};
    type->count = count;
    put_attribute(parser, "symbols", symbols);

    /* Java's Avro ignores a default that is not a string, such as null. */
    const char *fallback = sr_json_name(json_object_get(json, "default"));
    if (fallback == NULL) {
        return;
    }
    if (!avro_names_have(&type->symbols, fallback)) {
        sr_refuse(work, scope.path, "the default \"%.60s\" is not a symbol of the enum \"%.60s\"",
                  fallback, type->name);
    }
    type->has_default = true;
    put_quoted(parser, ",\"default\":", fallback);
}

static void parse_fixed(struct parser *parser, const json_t *json, struct scope scope,
                        struct avro_type *type)
{
    const json_t *size = json_object_get(json, "size");
    int64_t bytes = 0;

    if (!is_integer(size, 0, INT32_MAX, &bytes)) {
        sr_refuse(&parser->work, scope.path,
                  "the fixed \"%.60s\" needs \"size\" with an integer from 0 to %d", type->name,
                  INT32_MAX);
        return;
    }
    type->count = (size_t)bytes;
    put_attribute(parser, "size", size);
}

/* The items of an array, or the values of a map. */
static void parse_items(struct parser *parser, const json_t *json, struct scope scope,
                        struct avro_type *type)
{
    const char *key = type->kind == AVRO_ARRAY ? "items" : "values";
    const json_t *items = json_object_get(json, key);

    type->full_name = type->kind == AVRO_ARRAY ? "array" : "map";
    if (items == NULL) {
        sr_refuse(&parser->work, scope.path, "the %s needs \"%s\" with a type", type->full_name,
                  key);
        return;
    }

    const struct sr_path path = {scope.path, "[]"};
    scope.path = &path;
    put_quoted(parser, ",", key);
    put(parser, ":");
    type->items = parse_type(parser, items, scope);
}

static const struct avro_type *parse_union(struct parser *parser, const json_t *json,
                                           struct scope scope)
{
    struct sr_work *work = &parser->work;
    size_t count = json_array_size(json);
    struct avro_type *type = sr_alloc(work, 1, sizeof *type);
    const struct avro_type **branches = sr_alloc(work, count, sizeof *branches);
    const char **names = sr_alloc(work, count, sizeof *names);

    put(parser, "[");
    for (size_t i = 0; i < count && work->rc == STI_OK; i++) {
        const json_t *branch = json_array_get(json, i);
        if (json_is_array(branch)) {
            sr_refuse(work, scope.path, "a union cannot contain a union; list all branches in one");
        }

        put(parser, i > 0 ? "," : "");
        branches[i] = parse_type(parser, branch, scope);
        names[i] = branches[i] != NULL ? branches[i]->full_name : NULL;
    }
    put(parser, "]");
    if (work->rc != STI_OK) {
        return NULL;
    }

    const char *twice = sort_names(names, count, sizeof *names);
    if (twice != NULL) {
        sr_refuse(work, scope.path, "the union has the type \"%.60s\" twice; remove one", twice);
        return NULL;
    }
    *type = (struct avro_type){
        .kind = AVRO_UNION, .full_name = "union", .count = count, .branches = branches};
    return type;
}

/* A primitive type as an object. Without further attributes, its stored text is only the name. */
static const struct avro_type *parse_primitive(struct parser *parser, const json_t *json,
                                               const char *name)
{
    size_t start = parser->text.len;

    put_quoted(parser, "{\"type\":", name);
    if (put_properties(parser, json, type_keys) > 0) {
        put(parser, "}");
    } else {
        parser->text.len = start;
        put_quoted(parser, "", name);
    }

    struct avro_type *type = parser->for_values ? sr_alloc(&parser->work, 1, sizeof *type) : NULL;
    if (type == NULL) {
        return find_primitive(name);
    }
    *type = *find_primitive(name);
    add_for_values(parser, json, type);
    return type;
}

static const struct avro_type *parse_object(struct parser *parser, const json_t *json,
                                            struct scope scope)
{
    static const struct complex_type {
        const char *name;
        enum avro_kind kind;
        void (*parse)(struct parser *, const json_t *, struct scope, struct avro_type *);
    } complex_types[] = {
        {"record", AVRO_RECORD, parse_record},
        {"error", AVRO_RECORD, parse_record},
        {"enum", AVRO_ENUM, parse_enum},
        {"fixed", AVRO_FIXED, parse_fixed},
        {"array", AVRO_ARRAY, parse_items},
        {"map", AVRO_MAP, parse_items},
        {NULL, AVRO_NULL, NULL},
    };

    const char *name = required_string(parser, json, "object for a type", "type", scope.path);
    if (name == NULL) {
        return NULL;
    }
    if (find_primitive(name) != NULL) {
        return parse_primitive(parser, json, name);
    }

    const struct complex_type *row = complex_types;
    while (row->name != NULL && strcmp(row->name, name) != 0) {
        row++;
    }
    if (row->name == NULL) {
        return parse_name(parser, name, scope);
    }

    bool has_parts = row->kind != AVRO_ENUM && row->kind != AVRO_FIXED;
    if (has_parts && ++scope.depth > SR_DEPTH_MAX) {
        sr_refuse(&parser->work, scope.path,
                  "the schema is nested too deeply; the limit is %d levels", SR_DEPTH_MAX);
    }
    struct avro_type *type = sr_alloc(&parser->work, 1, sizeof *type);
    if (type == NULL) {
        return NULL;
    }

    bool is_named = row->parse != parse_items;
    type->kind = row->kind;
    put_quoted(parser, "{\"type\":", name);
    if (is_named && !define(parser, json, name, type, &scope)) {
        return NULL;
    }
    row->parse(parser, json, scope, type);
    if (parser->for_values) {
        add_for_values(parser, json, type);
    }
    put_properties(parser, json, type->kind == AVRO_ENUM ? enum_keys : type_keys);
    if (is_named) {
        parse_aliases(parser, json, scope, true, &type->aliases);
    }
    put(parser, "}");
    return type;
}

/* @return NULL after an error */
static const struct avro_type *parse_type(struct parser *parser, const json_t *json,
                                          struct scope scope)
{
    const struct avro_type *type = NULL;
    if (!sr_charge(&parser->work, 1, 0)) {
        return NULL;
    }

    if (sr_json_name(json) != NULL) {
        type = parse_name(parser, sr_json_name(json), scope);
    } else if (json_is_array(json)) {
        type = parse_union(parser, json, scope);
    } else if (json_is_object(json)) {
        type = parse_object(parser, json, scope);
    } else {
        sr_refuse(&parser->work, scope.path,
                  "a type is needed here: a name such as \"string\", an object, or an array for a "
                  "union");
    }
    return parser->work.rc == STI_OK ? type : NULL;
}

/* Every named type of a reference can be used, whatever the name of the reference is. Several may
 * define one type. If they differ, Avro's libraries disagree on which one counts, so no value is
 * read with it. */
static void add_references(struct parser *parser)
{
    for (size_t i = 0; i < parser->input->reference_count; i++) {
        const struct avro_schema *schema = (const void *)parser->input->references[i].schema;
        for (const struct avro_type *type = schema->last_named; type != NULL; type = type->before) {
            const struct avro_type *other =
                parser->for_values ? find_named(parser, type->full_name) : NULL;
            bool differs = other == &ambiguous || (other != NULL && other->shape != type->shape);
            if (!sr_table_set(&parser->work, parser->referenced, type->full_name,
                              differs ? &ambiguous : type)) {
                return;
            }
        }
    }
}

int avro_parse(const struct sr_input *input, bool for_values, struct sr_budget *budget,
               struct sr_schema **out, struct sti_err *err)
{
    struct parser parser = {
        .work = {.budget = budget, .err = err},
        .input = input,
        .style = input->normalize ? SR_JSON_SORTED : SR_JSON_AS_WRITTEN,
        .for_values = for_values,
        .defined = json_object(),
        .referenced = json_object(),
    };
    struct sr_work *work = &parser.work;

    json_t *json = sr_json_load(work, input, true);
    add_references(&parser);
    const struct avro_type *root = parse_type(&parser, json, (struct scope){.space = ""});
    if (root != NULL) {
        check_defaults(&parser);
    }
    const char *text = sr_copy(work, parser.text.data, parser.text.len);
    struct avro_schema *schema = sr_alloc(work, 1, sizeof *schema);

    json_decref(json);
    json_decref(parser.defined);
    json_decref(parser.referenced);
    free(parser.text.data);
    if (schema == NULL) {
        sr_arena_free(&work->arena);
        *out = NULL;
        return work->rc;
    }

    *schema = (struct avro_schema){
        .base = {.text = text, .bytes = work->arena.bytes},
        .root = root,
        .last_named = parser.last_named,
        .arena = work->arena,
    };
    *out = &schema->base;
    return STI_OK;
}

void avro_free(struct sr_schema *schema)
{
    if (schema != NULL) {
        struct sr_arena arena = ((struct avro_schema *)schema)->arena;
        sr_arena_free(&arena);
    }
}
