/* descriptors.c -- reads the types of a Protobuf schema from FileDescriptorProto messages.
 *
 * The descriptors of a registry are not those of protoc. The name of a type may be relative, and
 * its kind may be missing. Karapace writes a map as the type "map<K, V>", or as an entry type
 * without its option. The files that a registry has built in are not sent at all.
 */
#include <ctype.h>
#include <search.h>
#include <strings.h>

#include "lib/base/xalloc.h"
#include "protobuf.h"
#include "streamit/base64.h"

enum { NAME_BYTES_MAX = 512, SCOPES_MAX = 32, ITEMS_MAX = 50000 };

/* Field numbers of descriptor.proto. */
enum { ANY_NAME = 1, ANY_MEMBER = 2, ENUM_VALUE_NUMBER = 2, OPTION_MAP_ENTRY = 7 };
enum { FILE_PACKAGE = 2, FILE_MESSAGE = 4, FILE_ENUM = 5, FILE_SYNTAX = 12 };
enum { MESSAGE_NESTED = 3, MESSAGE_ENUM = 4, MESSAGE_OPTIONS = 7 };
enum { FIELD_NUMBER = 3, FIELD_LABEL, FIELD_KIND, FIELD_TYPE, FIELD_ONEOF = 9, FIELD_JSON_NAME };
enum { FIELD_OPTIONS = 8, FIELD_PROTO3_OPTIONAL = 17, OPTION_PACKED = 2 };
enum { LABEL_REQUIRED = 2, LABEL_REPEATED = 3 };

struct proto_schema {
    struct proto_type *types, *root;
    void *by_name; /* a tree for tsearch; the first definition of a name counts */
    size_t item_count, bytes;
    const char *failure;
};

static const char *const scalar_names[PROTO_KIND_COUNT] = {
    NULL,      "double",   "float",    "int64",  "uint64", "int32", "fixed64",
    "fixed32", "bool",     "string",   NULL,     NULL,     "bytes", "uint32",
    NULL,      "sfixed32", "sfixed64", "sint32", "sint64"};

/* The fields are pairs of a name and a type, and are numbered from 1. A star means repeated. */
static const struct builtin {
    const char *name;
    enum proto_form form;
    const char *fields[13];
} builtins[] = {
    {"protobuf.Any", FORM_ANY, {"@type", "string", "value", "bytes"}},
    {"protobuf.Timestamp", FORM_TIMESTAMP, {"seconds", "int64", "nanos", "int32"}},
    {"protobuf.Duration", FORM_DURATION, {"seconds", "int64", "nanos", "int32"}},
    {"protobuf.FieldMask", FORM_FIELD_MASK, {"paths", "*string"}},
    {"protobuf.Empty", FORM_OBJECT, {NULL}},
    {"protobuf.NullValue", FORM_NULL, {NULL}},
    {"protobuf.Struct", FORM_WRAPPER, {"fields", "map<string, Value>"}},
    {"protobuf.ListValue", FORM_WRAPPER, {"values", "*Value"}},
    {"protobuf.Value",
     FORM_WRAPPER,
     {"null", "NullValue", "number", "double", "string", "string", "bool", "bool", "struct",
      "Struct", "list", "ListValue"}},
    {"protobuf.DoubleValue", FORM_WRAPPER, {"value", "double"}},
    {"protobuf.FloatValue", FORM_WRAPPER, {"value", "float"}},
    {"protobuf.Int64Value", FORM_WRAPPER, {"value", "int64"}},
    {"protobuf.UInt64Value", FORM_WRAPPER, {"value", "uint64"}},
    {"protobuf.Int32Value", FORM_WRAPPER, {"value", "int32"}},
    {"protobuf.UInt32Value", FORM_WRAPPER, {"value", "uint32"}},
    {"protobuf.BoolValue", FORM_WRAPPER, {"value", "bool"}},
    {"protobuf.StringValue", FORM_WRAPPER, {"value", "string"}},
    {"protobuf.BytesValue", FORM_WRAPPER, {"value", "bytes"}},
    {"type.Date", FORM_OBJECT, {"year", "int32", "month", "int32", "day", "int32"}},
    {"type.TimeOfDay",
     FORM_OBJECT,
     {"hours", "int32", "minutes", "int32", "seconds", "int32", "nanos", "int32"}},
    {"type.LatLng", FORM_OBJECT, {"latitude", "double", "longitude", "double"}},
    {"type.Money", FORM_OBJECT, {"currencyCode", "string", "units", "int64", "nanos", "int32"}},
};

/* ---- lookups -------------------------------------------------------------------------------- */

static int type_compare(const void *left, const void *right)
{
    const struct proto_type *a = left, *b = right;
    return strcmp(a->name, b->name);
}

static struct proto_type *type_find(const struct proto_schema *schema, const char *scope,
                                    size_t scope_len, const char *name, size_t len)
{
    char full[NAME_BYTES_MAX + 1];
    if (scope_len + 1 + len > NAME_BYTES_MAX) {
        return NULL;
    }

    memcpy(full, scope, scope_len);
    full[scope_len] = '.';
    memcpy(full + scope_len + 1, name, len);
    full[scope_len + 1 + len] = '\0';

    struct proto_type **found =
        tfind(&(struct proto_type){.name = full}, &schema->by_name, type_compare);
    return found != NULL ? *found : NULL;
}

const struct proto_type *proto_type_find(const struct proto_schema *schema, const char *name,
                                         size_t len)
{
    return type_find(schema, "", 0, name, len);
}

const struct proto_type *proto_root(const struct proto_schema *schema)
{
    return schema->root;
}

const struct proto_field *proto_field_find(const struct proto_type *type, int32_t number)
{
    if (type == NULL) {
        return NULL;
    }

    /* Unlike bsearch, this finds the first of the aliases in an enum. */
    uint32_t low = 0, high = type->field_count;
    while (low < high) {
        uint32_t middle = (low + high) / 2;
        if (type->fields[middle].number < number) {
            low = middle + 1;
        } else {
            high = middle;
        }
    }
    return low < type->field_count && type->fields[low].number == number ? &type->fields[low]
                                                                         : NULL;
}

const char *proto_scalar_name(enum proto_kind kind)
{
    return scalar_names[kind];
}

size_t proto_camel_case(char *text, size_t len)
{
    size_t out = 0;
    bool begins_word = false;

    for (size_t pos = 0; pos < len; pos++) {
        int letter = (uint8_t)text[pos];
        if (letter != '_') {
            text[out++] = (char)(begins_word && isascii(letter) ? toupper(letter) : letter);
        }
        begins_word = letter == '_';
    }
    return out;
}

/* ---- building ------------------------------------------------------------------------------- */

static void item_count(struct proto_schema *schema, const char *name, size_t bytes)
{
    size_t scopes = 0, len = strlen(name);
    for (size_t pos = 0; pos < len; pos++) {
        scopes += name[pos] == '.';
    }

    schema->bytes += bytes + len;
    schema->item_count++;
    if (schema->item_count > ITEMS_MAX || scopes > SCOPES_MAX || len > NAME_BYTES_MAX) {
        schema->failure = "it exceeds 50000 types and fields, 32 levels or 512 bytes in a name";
    }
}

/* Make room for one more item. The capacity is the next power of two. */
static void *array_grow(void *items, size_t count, size_t size)
{
    bool is_full = (count & (count - 1)) == 0;
    return is_full ? xrealloc(items, (count == 0 ? 1 : 2 * count) * size) : items;
}

static struct proto_type *type_add(struct proto_schema *schema, const char *scope, const char *name,
                                   enum proto_form form)
{
    struct proto_type *type = xcalloc(1, sizeof *type);
    if (asprintf(&type->name, "%s%s%s", scope, name[0] != '\0' ? "." : "", name) < 0) {
        xalloc_fail();
    }

    type->form = form;
    type->next = schema->types;
    schema->types = type;
    item_count(schema, type->name, sizeof *type);
    return type;
}

/* Add a field, with copies of the names. It is valid until the type gets the next one. */
static struct proto_field *field_add(struct proto_schema *schema, struct proto_type *type,
                                     const char *name, const char *type_name)
{
    uint32_t index = type->field_count++;

    type->fields = array_grow(type->fields, index, sizeof *type->fields);
    type->fields[index] = (struct proto_field){.name = xstrdup(name),
                                               .number = (int32_t)index + 1,
                                               .index = index,
                                               .type_name = xstrdup(type_name)};
    item_count(schema, name, sizeof *type->fields + strlen(type_name));
    return &type->fields[index];
}

static void builtin_add(struct proto_schema *schema, const struct builtin *builtin)
{
    struct proto_type *type = type_add(schema, ".google", builtin->name, builtin->form);
    type->is_proto3 = builtin->form == FORM_OBJECT;
    (void)xcheck(tsearch(type, &schema->by_name, type_compare));

    for (const char *const *pair = builtin->fields; pair[0] != NULL; pair += 2) {
        bool is_repeated = pair[1][0] == '*';
        struct proto_field *field = field_add(schema, type, pair[0], pair[1] + is_repeated);
        field->is_repeated = is_repeated;
        field->oneof = builtin->form == FORM_WRAPPER;
    }
}

/* ---- reading descriptors -------------------------------------------------------------------- */

/* The last field with a number. It is all zero if there is none. */
static struct wire_field member_of(struct proto_schema *schema, struct cursor in, uint32_t number)
{
    struct wire_field field, found = {0};

    while (wire_next(&in, &field)) {
        if (field.number == number) {
            found = field;
        }
    }
    if (in.failed) {
        schema->failure = "a descriptor is malformed";
    }
    return found;
}

static void name_read(struct proto_schema *schema, struct cursor in, uint32_t number,
                      char out[NAME_BYTES_MAX + 1])
{
    struct wire_field field = member_of(schema, in, number);
    struct cursor text = wire_content(&field);

    memset(out, 0, NAME_BYTES_MAX + 1);
    if (text.left > NAME_BYTES_MAX) {
        schema->failure = "it exceeds 512 bytes in a name";
        return;
    }
    (void)cursor_copy(&text, out, text.left);
}

static void field_read(struct proto_schema *schema, struct proto_type *type, struct cursor in)
{
    char name[NAME_BYTES_MAX + 1], json_name[NAME_BYTES_MAX + 1], type_name[NAME_BYTES_MAX + 1];

    name_read(schema, in, ANY_NAME, name);
    if (type->form == FORM_ENUM) {
        struct proto_field *value = field_add(schema, type, name, "");
        value->number = (int32_t)member_of(schema, in, ENUM_VALUE_NUMBER).value;
        return;
    }

    name[proto_camel_case(name, strlen(name))] = '\0';
    name_read(schema, in, FIELD_JSON_NAME, json_name);
    name_read(schema, in, FIELD_TYPE, type_name);
    struct wire_field oneof = member_of(schema, in, FIELD_ONEOF);
    uint64_t kind = member_of(schema, in, FIELD_KIND).value;
    uint64_t label = member_of(schema, in, FIELD_LABEL).value;
    struct wire_field options = member_of(schema, in, FIELD_OPTIONS);
    struct wire_field packed = member_of(schema, wire_content(&options), OPTION_PACKED);

    struct proto_field *field =
        field_add(schema, type, json_name[0] != '\0' ? json_name : name, type_name);
    field->number = (int32_t)member_of(schema, in, FIELD_NUMBER).value;
    field->is_repeated = label == LABEL_REPEATED;
    field->is_required = label == LABEL_REQUIRED;
    field->is_packed = packed.number != 0 ? packed.value != 0 : type->is_proto3;
    field->kind = kind < PROTO_KIND_COUNT ? (enum proto_kind)kind : PROTO_UNKNOWN;
    field->oneof = oneof.number != 0 ? (uint32_t)oneof.value + 1 : 0;
    field->has_presence =
        oneof.number != 0 || member_of(schema, in, FIELD_PROTO3_OPTIONAL).value != 0;
}

/* Read a message or an enum. The limit on the scopes of a name bounds the recursion. */
static void type_read(struct proto_schema *schema, struct proto_type *parent, struct cursor in,
                      enum proto_form form)
{
    char name[NAME_BYTES_MAX + 1];

    name_read(schema, in, ANY_NAME, name);
    if (name[0] == '\0' && schema->failure == NULL) {
        schema->failure = "a type has no name";
    }

    struct proto_type *type = type_add(schema, parent->name, name, form);
    type->is_proto3 = parent->is_proto3;

    struct proto_type **first = xcheck(tsearch(type, &schema->by_name, type_compare));
    if (form != FORM_ENUM) {
        parent->nested =
            array_grow(parent->nested, parent->nested_count, sizeof(struct proto_type *));
        parent->nested[parent->nested_count++] = *first;
    }

    struct wire_field member;
    while (schema->failure == NULL && wire_next(&in, &member)) {
        struct cursor content = wire_content(&member);

        if (member.number == ANY_MEMBER) {
            field_read(schema, type, content);
        } else if (form == FORM_ENUM) {
            continue;
        } else if (member.number == MESSAGE_NESTED || member.number == MESSAGE_ENUM) {
            type_read(schema, type, content,
                      member.number == MESSAGE_ENUM ? FORM_ENUM : FORM_OBJECT);
        } else if (member.number == MESSAGE_OPTIONS &&
                   member_of(schema, content, OPTION_MAP_ENTRY).value != 0) {
            type->form = FORM_MAP_ENTRY;
        }
    }
}

static struct proto_type *file_read(struct proto_schema *schema, struct cursor in)
{
    char package[NAME_BYTES_MAX + 1], syntax[NAME_BYTES_MAX + 1];

    name_read(schema, in, FILE_PACKAGE, package);
    name_read(schema, in, FILE_SYNTAX, syntax);
    struct proto_type *file = type_add(schema, "", package, FORM_OBJECT);
    file->is_proto3 = strcmp(syntax, "proto3") == 0;

    struct wire_field member;
    while (schema->failure == NULL && wire_next(&in, &member)) {
        if (member.number == FILE_MESSAGE || member.number == FILE_ENUM) {
            type_read(schema, file, wire_content(&member),
                      member.number == FILE_ENUM ? FORM_ENUM : FORM_OBJECT);
        }
    }
    return file;
}

/* ---- linking -------------------------------------------------------------------------------- */

static void type_link(struct proto_schema *schema, struct proto_type *type);

/* Make the entry type for "map<K, V>". @return NULL for any other name */
static struct proto_type *entry_add(struct proto_schema *schema, const char *scope,
                                    const char *name)
{
    char key[16], value[NAME_BYTES_MAX + 1];
    if (sscanf(name, "map<%15[a-z0-9], %512[^<>]", key, value) != 2) {
        return NULL;
    }

    struct proto_type *entry = type_add(schema, scope, "", FORM_MAP_ENTRY);
    (void)field_add(schema, entry, "key", key);
    (void)field_add(schema, entry, "value", value);
    type_link(schema, entry);
    return entry;
}

/* Search from the innermost scope outwards. */
static struct proto_type *type_resolve(const struct proto_schema *schema, const char *scope,
                                       const char *name)
{
    if (name[0] == '.') {
        return type_find(schema, "", 0, name + 1, strlen(name + 1));
    }

    for (const char *end = strchr(scope, '\0'); end != NULL;
         end = memrchr(scope, '.', (size_t)(end - scope))) {
        struct proto_type *type =
            type_find(schema, scope, (size_t)(end - scope), name, strlen(name));
        if (type != NULL) {
            return type;
        }
    }
    return NULL;
}

/* True if the type of a field has the name that protoc gives to the entries of a map. */
static bool has_entry_name(const char *scope, const struct proto_field *field)
{
    char name[2 * NAME_BYTES_MAX + 8];

    (void)snprintf(name, sizeof name, "%s.%sEntry", scope, field->name);
    return strcasecmp(name, field->type->name) == 0;
}

static void field_link(struct proto_schema *schema, const char *scope, struct proto_field *field)
{
    if (field->type_name[0] == '\0') {
        return;
    }
    for (int kind = 0; kind < PROTO_KIND_COUNT; kind++) {
        if (scalar_names[kind] != NULL && strcmp(scalar_names[kind], field->type_name) == 0) {
            field->kind = (enum proto_kind)kind;
            return;
        }
    }

    field->type = entry_add(schema, scope, field->type_name);
    if (field->type != NULL) {
        field->is_repeated = true;
    } else {
        field->type = type_resolve(schema, scope, field->type_name);
    }
    if (field->type == NULL) {
        return;
    }

    enum proto_form form = field->type->form;
    if (form == FORM_ENUM || form == FORM_NULL) {
        field->kind = PROTO_ENUM;
    } else if (field->kind != PROTO_GROUP) {
        bool lacks_option = field->kind == PROTO_UNKNOWN && has_entry_name(scope, field);
        field->is_map = field->is_repeated && (form == FORM_MAP_ENTRY || lacks_option);
        field->kind = PROTO_MESSAGE;
    }
}

static int field_compare(const void *left, const void *right)
{
    const struct proto_field *a = left, *b = right;

    if (a->number != b->number) {
        return a->number < b->number ? -1 : 1;
    }
    return (a->index > b->index) - (a->index < b->index);
}

static void type_link(struct proto_schema *schema, struct proto_type *type)
{
    if (type->field_count == 0) {
        return;
    }
    qsort(type->fields, type->field_count, sizeof *type->fields, field_compare);

    /* A valid message has no more oneofs than fields. */
    int32_t *slots = xcalloc(type->field_count + 1, sizeof *slots);
    for (uint32_t i = 0; i < type->field_count && schema->failure == NULL; i++) {
        struct proto_field *field = &type->fields[i];
        uint32_t oneof = field->oneof <= type->field_count ? field->oneof : 0;

        if (oneof == 0 || slots[oneof] == 0) {
            slots[oneof] = field->number;
        }
        field->slot = slots[oneof];
        field_link(schema, type->name, field);
    }
    free(slots);

    for (uint32_t i = type->field_count; type->is_proto3 && i > 0; i--) {
        struct proto_field *field = &type->fields[i - 1];
        bool is_scalar = scalar_names[field->kind] != NULL || field->kind == PROTO_ENUM;

        if (is_scalar && !field->is_repeated && !field->has_presence) {
            field->next_implicit = type->implicit;
            type->implicit = field;
        }
    }
}

/* ---- the interface -------------------------------------------------------------------------- */

int proto_schema_new(const json_t *texts, struct proto_schema **out, size_t *bytes,
                     struct sti_err *err)
{
    struct proto_schema *schema = xcalloc(1, sizeof *schema);

    *out = NULL;
    for (size_t i = 0; i < sizeof builtins / sizeof *builtins; i++) {
        builtin_add(schema, &builtins[i]);
    }

    for (size_t i = 0; i < json_array_size(texts) && schema->failure == NULL; i++) {
        char *text = xstrdup(json_string_value(json_array_get(texts, i)));
        size_t len;

        /* A registry that ignores ?format=serialized sends the source, which is never Base64. */
        bool is_descriptor = sti_base64_decode(text, &len, text, strlen(text)) && len > 0;
        schema->root = is_descriptor ? file_read(schema, cursor_of_bytes(text, len)) : NULL;
        free(text);
    }

    for (struct proto_type *type = schema->types; type != NULL; type = type->next) {
        type_link(schema, type);
    }
    if (schema->failure != NULL) {
        int rc = sti_err_set(err, STI_E_INVALID_ARGUMENT, "invalid Protobuf schema: %s",
                             schema->failure);
        proto_schema_free(schema);
        return rc;
    }

    *bytes = schema->bytes;
    *out = schema;
    return STI_OK;
}

static void type_keep(void *type)
{
    (void)type;
}

void proto_schema_free(struct proto_schema *schema)
{
    if (schema == NULL) {
        return;
    }

    tdestroy(schema->by_name, type_keep);
    for (struct proto_type *type = schema->types, *next; type != NULL; type = next) {
        next = type->next;
        for (uint32_t i = 0; i < type->field_count; i++) {
            free(type->fields[i].name);
            free(type->fields[i].type_name);
        }
        free(type->fields);
        free(type->nested);
        free(type->name);
        free(type);
    }
    free(schema);
}
