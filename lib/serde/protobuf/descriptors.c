/* descriptors.c -- reads the types of a Protobuf schema from FileDescriptorProto messages.
 *
 * The descriptors of a registry are not those of protoc. The name of a type may be relative, and
 * its kind may be missing. Karapace writes a map as the type "map<K, V>", or as an entry type
 * without its option. The files that a registry has built in are not sent at all. They are
 * embedded here (cmake/protobuf_builtin.cmake), read once, and shared by all schemas.
 */
#include <ctype.h>
#include <pthread.h>
#include <search.h>
#include <stdcountof.h>
#include <strings.h>

#include "lib/base/xalloc.h"
#include "protobuf.h"
#include "streamit/base64.h"

enum { NAME_BYTES_MAX = 512, LEVELS_MAX = 32, SCOPES_MAX = 64, ITEMS_MAX = 50000 };

/* Field numbers of descriptor.proto. */
enum { ANY_NAME = 1, ANY_MEMBER = 2, ENUM_VALUE_NUMBER = 2, OPTION_MAP_ENTRY = 7 };
enum { FILE_PACKAGE = 2, FILE_MESSAGE = 4, FILE_ENUM = 5, FILE_EXTENSION = 7, FILE_SYNTAX = 12 };
enum { MESSAGE_NESTED = 3, MESSAGE_ENUM = 4, MESSAGE_EXTENSION = 6, MESSAGE_OPTIONS = 7 };
enum { FIELD_NUMBER = 3, FIELD_LABEL, FIELD_KIND, FIELD_TYPE, FIELD_ONEOF = 9, FIELD_JSON_NAME };
enum { FIELD_OPTIONS = 8, FIELD_PROTO3_OPTIONAL = 17, FIELD_EXTENDEE = 2, OPTION_PACKED = 2 };
enum { LABEL_REQUIRED = 2, LABEL_REPEATED = 3 };
enum { OPTION_CONFLUENT_META = 1088, META_PARAMS = 2, ENTRY_KEY = 1, ENTRY_VALUE = 2 };

#define TOO_LARGE "it exceeds 50000 types and fields, 32 levels or 512 bytes in a name"

struct proto_schema {
    struct proto_type *types, *root;
    void *by_name; /* a tree for tsearch; the first definition of a name counts */
    size_t item_count, bytes, implicit_bytes;
    const char *failure;
};

static const char *const scalar_names[PROTO_KIND_COUNT] = {
    NULL,      "double",   "float",    "int64",  "uint64", "int32", "fixed64",
    "fixed32", "bool",     "string",   NULL,     NULL,     "bytes", "uint32",
    NULL,      "sfixed32", "sfixed64", "sint32", "sint64"};

/* The built-in types that JSON does not show as objects. */
static const struct {
    const char *name;
    enum proto_form form;
} special_types[] = {
    {"google.protobuf.Any", FORM_ANY},
    {"google.protobuf.Timestamp", FORM_TIMESTAMP},
    {"google.protobuf.Duration", FORM_DURATION},
    {"google.protobuf.FieldMask", FORM_FIELD_MASK},
    {"google.protobuf.NullValue", FORM_NULL},
    {"google.protobuf.Struct", FORM_WRAPPER},
    {"google.protobuf.ListValue", FORM_WRAPPER},
    {"google.protobuf.Value", FORM_WRAPPER},
    {"google.protobuf.DoubleValue", FORM_WRAPPER},
    {"google.protobuf.FloatValue", FORM_WRAPPER},
    {"google.protobuf.Int64Value", FORM_WRAPPER},
    {"google.protobuf.UInt64Value", FORM_WRAPPER},
    {"google.protobuf.Int32Value", FORM_WRAPPER},
    {"google.protobuf.UInt32Value", FORM_WRAPPER},
    {"google.protobuf.BoolValue", FORM_WRAPPER},
    {"google.protobuf.StringValue", FORM_WRAPPER},
    {"google.protobuf.BytesValue", FORM_WRAPPER},
    {"confluent.type.Decimal", FORM_DECIMAL},
};

/* An old ccache overlooks changes of an embedded file, unless a source mentions __TIME__. */
static const uint8_t builtin_set[] = {
#embed PROTOBUF_BUILTIN_SET
};

static struct proto_schema *builtin; /* constant after builtin_load */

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
    if (scope_len + 1 + len > NAME_BYTES_MAX || memchr(name, 0, len) != NULL) {
        return NULL;
    }

    memcpy(full, scope, scope_len);
    full[scope_len] = '.';
    memcpy(full + scope_len + 1, name, len);
    full[scope_len + 1 + len] = '\0';

    /* A reference wins over a built-in file, since it may be newer. */
    const struct proto_type key = {.name = full};
    struct proto_type **found = tfind(&key, &schema->by_name, type_compare);
    if (found == NULL) {
        found = tfind(&key, &builtin->by_name, type_compare);
    }
    return found != NULL ? *found : NULL;
}

const struct proto_type *proto_type_find(const struct proto_schema *schema, const char *name,
                                         size_t len)
{
    return type_find(schema, "", 0, name, len);
}

const struct proto_type *proto_type_of_url(const struct proto_schema *schema, const char *url,
                                           size_t len)
{
    const char *slash = memrchr(url, '/', len), *name = slash != NULL ? slash + 1 : url;
    const struct proto_type *type = proto_type_find(schema, name, len - (size_t)(name - url));
    return type != NULL && !proto_is_enum(type) ? type : NULL;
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

static int name_order(const struct proto_name *a, const char *text, size_t len)
{
    if (a->len != len) {
        return a->len < len ? -1 : 1;
    }
    return memcmp(a->text, text, len);
}

const struct proto_field *proto_field_named(const struct proto_type *type, const char *name,
                                            size_t len)
{
    const struct proto_field *found = NULL;

    for (uint32_t low = 0, high = type->name_count; low < high;) {
        uint32_t middle = (low + high) / 2;
        int order = name_order(&type->names[middle], name, len);
        if (order < 0) {
            low = middle + 1;
        } else {
            high = middle;
            found = order == 0 ? type->names[middle].field : found;
        }
    }
    return found;
}

size_t proto_implicit_bytes(const struct proto_schema *schema)
{
    return schema->implicit_bytes;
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
        schema->failure = TOO_LARGE;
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

/* Append a field. It is valid until the type gets the next one. */
static struct proto_field *field_append(struct proto_type *type, struct proto_field field)
{
    field.index = type->field_count++;
    type->fields = array_grow(type->fields, field.index, sizeof field);
    type->fields[field.index] = field;
    return &type->fields[field.index];
}

/* Append a new field, with copies of the names. */
static struct proto_field *field_add(struct proto_schema *schema, struct proto_type *type,
                                     const char *name, const char *own_name, const char *type_name)
{
    size_t names_len = strlen(name) + strlen(own_name) + strlen(type_name);

    item_count(schema, name, sizeof *type->fields + 2 * sizeof *type->names + names_len);
    return field_append(type, (struct proto_field){.name = xstrdup(name),
                                                   .own_name = xstrdup(own_name),
                                                   .number = (int32_t)type->field_count + 1,
                                                   .type_name = xstrdup(type_name)});
}

/* ---- reading descriptors -------------------------------------------------------------------- */

/* The last field with a number. It is all zero if there is none. */
static struct wire_field member_of(struct proto_schema *schema, struct wire in, uint32_t number)
{
    struct wire_field field, found = {.data = in.end};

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

static void name_read(struct proto_schema *schema, struct wire in, uint32_t number,
                      char out[NAME_BYTES_MAX + 1])
{
    struct wire_field field = member_of(schema, in, number);
    size_t len = wire_has_content(field.wire) ? field.value : 0;

    if (len > NAME_BYTES_MAX) {
        schema->failure = "it exceeds 512 bytes in a name";
        len = 0;
    }
    memset(out, 0, NAME_BYTES_MAX + 1);
    memcpy(out, field.data, len);
}

/* Read the parameters "scale" and "precision" of the option confluent.field_meta. */
static void decimal_read(struct proto_schema *schema, struct proto_field *field,
                         struct wire options)
{
    struct wire_field meta = member_of(schema, options, OPTION_CONFLUENT_META), param;

    for (struct wire in = wire_content(&meta); wire_next(&in, &param);) {
        if (param.number != META_PARAMS) {
            continue;
        }

        char key[NAME_BYTES_MAX + 1], value[NAME_BYTES_MAX + 1], *end;
        struct proto_schema ignored; /* another parameter may be long */
        name_read(&ignored, wire_content(&param), ENTRY_KEY, key);
        name_read(&ignored, wire_content(&param), ENTRY_VALUE, value);

        long number = strtol(value, &end, 10);
        if (end == value || *end != '\0' || number < INT16_MIN || number > INT16_MAX) {
            continue;
        }
        if (strcmp(key, "scale") == 0) {
            field->has_scale = true;
            field->scale = (int32_t)number;
        } else if (strcmp(key, "precision") == 0 && number > 0) {
            field->precision = (int32_t)number;
        }
    }
}

static struct proto_field *field_read(struct proto_schema *schema, struct proto_type *type,
                                      struct wire in)
{
    char name[NAME_BYTES_MAX + 1], json_name[NAME_BYTES_MAX + 1], type_name[NAME_BYTES_MAX + 1];

    name_read(schema, in, ANY_NAME, name);
    if (type->form == FORM_ENUM) {
        struct proto_field *value = field_add(schema, type, name, name, "");
        value->number = (int32_t)member_of(schema, in, ENUM_VALUE_NUMBER).value;
        return value;
    }

    name_read(schema, in, FIELD_JSON_NAME, json_name);
    if (json_name[0] == '\0') {
        name_read(schema, in, ANY_NAME, json_name);
        json_name[proto_camel_case(json_name, strlen(json_name))] = '\0';
    }

    name_read(schema, in, FIELD_TYPE, type_name);
    struct wire_field oneof = member_of(schema, in, FIELD_ONEOF);
    uint64_t kind = member_of(schema, in, FIELD_KIND).value;
    uint64_t label = member_of(schema, in, FIELD_LABEL).value;
    struct wire_field options = member_of(schema, in, FIELD_OPTIONS);
    struct wire_field packed = member_of(schema, wire_content(&options), OPTION_PACKED);

    struct proto_field *field = field_add(schema, type, json_name, name, type_name);
    field->number = (int32_t)member_of(schema, in, FIELD_NUMBER).value;
    field->is_repeated = label == LABEL_REPEATED;
    field->is_required = label == LABEL_REQUIRED;
    field->is_packed = packed.number != 0 ? packed.value != 0 : type->is_proto3;
    field->kind = kind < PROTO_KIND_COUNT ? (enum proto_kind)kind : PROTO_UNKNOWN;
    field->oneof = oneof.number != 0 ? (uint32_t)oneof.value + 1 : 0;
    field->has_presence =
        oneof.number != 0 || member_of(schema, in, FIELD_PROTO3_OPTIONAL).value != 0;
    decimal_read(schema, field, wire_content(&options));
    return field;
}

/* An extension is named by its full name in brackets. It waits in a type of its own until all
 * files are read. */
static void extension_read(struct proto_schema *schema, const struct proto_type *scope,
                           struct wire in)
{
    struct proto_type *holder = type_add(schema, scope->name, "", FORM_OBJECT);
    holder->is_proto3 = scope->is_proto3;
    holder->is_extension = true;

    char extendee[NAME_BYTES_MAX + 1], *name;
    name_read(schema, in, FIELD_EXTENDEE, extendee);
    struct proto_field *field = field_read(schema, holder, in);
    bool is_scoped = scope->name[0] != '\0';
    if (asprintf(&name, "[%s%s%s]", scope->name + is_scoped, is_scoped ? "." : "",
                 field->own_name) < 0) {
        xalloc_fail();
    }

    free(field->name);
    free(field->own_name);
    field->name = name;
    field->own_name = xstrdup(name);
    field->extendee = xstrdup(extendee);
    field->has_presence = true;
    field->oneof = 0;
    schema->bytes += 3 * strlen(name) + strlen(extendee);
}

/* Make a type known by its name. @return the type that has this name from now on */
static const struct proto_type *type_define(struct proto_schema *schema, struct proto_type *type)
{
    /* Some clients register Google's files as references. Their types keep their forms. */
    struct proto_type **first = tfind(type, &builtin->by_name, type_compare);
    if (first == NULL || (*first)->form == FORM_OBJECT || (*first)->form == FORM_ENUM ||
        (*first)->form == FORM_MAP_ENTRY) {
        first = xcheck(tsearch(type, &schema->by_name, type_compare));
    }
    return *first;
}

/* Read a message or an enum. */
static void type_read(struct proto_schema *schema, struct proto_type *parent, struct wire in,
                      enum proto_form form, int level)
{
    char name[NAME_BYTES_MAX + 1];

    name_read(schema, in, ANY_NAME, name);
    if (name[0] == '\0' && schema->failure == NULL) {
        schema->failure = "a type has no name";
    }
    if (level > LEVELS_MAX) {
        schema->failure = TOO_LARGE;
    }

    struct proto_type *type = type_add(schema, parent->name, name, form);
    type->is_proto3 = parent->is_proto3;

    const struct proto_type *first = type_define(schema, type);
    if (form != FORM_ENUM) {
        parent->nested =
            array_grow(parent->nested, parent->nested_count, sizeof(struct proto_type *));
        parent->nested[parent->nested_count++] = first;
    }

    struct wire_field member;
    while (schema->failure == NULL && wire_next(&in, &member)) {
        struct wire content = wire_content(&member);

        if (member.number == ANY_MEMBER) {
            (void)field_read(schema, type, content);
        } else if (form == FORM_ENUM) {
            continue;
        } else if (member.number == MESSAGE_NESTED || member.number == MESSAGE_ENUM) {
            type_read(schema, type, content,
                      member.number == MESSAGE_ENUM ? FORM_ENUM : FORM_OBJECT, level + 1);
        } else if (member.number == MESSAGE_EXTENSION) {
            extension_read(schema, type, content);
        } else if (member.number == MESSAGE_OPTIONS &&
                   member_of(schema, content, OPTION_MAP_ENTRY).value != 0) {
            type->form = FORM_MAP_ENTRY;
        }
    }
}

static struct proto_type *file_read(struct proto_schema *schema, struct wire in)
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
                      member.number == FILE_ENUM ? FORM_ENUM : FORM_OBJECT, 1);
        } else if (member.number == FILE_EXTENSION) {
            extension_read(schema, file, wire_content(&member));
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
    (void)field_add(schema, entry, "key", "key", key);
    (void)field_add(schema, entry, "value", "value", value);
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
    if (field->type_name[0] == '\0' || field->type != NULL) {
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
    if (proto_is_enum(field->type)) {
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

/* Move an extension to the type that it extends. A built-in type is shared, and gets none. */
static void extension_link(struct proto_schema *schema, struct proto_type *holder)
{
    struct proto_type *type = type_resolve(schema, holder->name, holder->fields->extendee);
    if (type == NULL || type->form != FORM_OBJECT ||
        type == proto_type_find(builtin, type->name + 1, strlen(type->name + 1))) {
        return;
    }

    field_link(schema, holder->name, holder->fields);
    (void)field_append(type, *holder->fields);
    holder->field_count = 0;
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
}

/* ---- what the codecs need for each value, computed once -------------------------------------- */

static enum wire_type wire_of(enum proto_kind kind)
{
    switch (kind) {
    case PROTO_DOUBLE:
    case PROTO_FIXED64:
    case PROTO_SFIXED64:
        return WIRE_FIXED64;
    case PROTO_FLOAT:
    case PROTO_FIXED32:
    case PROTO_SFIXED32:
        return WIRE_FIXED32;
    case PROTO_UNKNOWN:
    case PROTO_STRING:
    case PROTO_BYTES:
    case PROTO_MESSAGE:
    case PROTO_GROUP:
        return WIRE_BYTES;
    default:
        return WIRE_VARINT;
    }
}

/* True if a type has the key and the value that the entry of a map needs. */
static bool is_valid_entry(const struct proto_type *entry)
{
    if (entry->field_count != 2 || entry->fields[0].number != 1 || entry->fields[1].number != 2) {
        return false;
    }
    if (entry->fields[0].is_repeated || entry->fields[1].is_repeated) {
        return false;
    }

    enum proto_kind key = entry->fields[0].kind;
    if (key == PROTO_DOUBLE || key == PROTO_FLOAT || key == PROTO_ENUM) {
        return false;
    }
    return key == PROTO_STRING || wire_of(key) != WIRE_BYTES;
}

static void key_prepare(struct proto_schema *schema, struct proto_field *field)
{
    struct buffer key = {0};
    struct decoding dec = decoding_begin(NULL, 0, &key);

    decoding_put(&dec, ",");
    decoding_put_string(&dec, field->name, strlen(field->name));
    decoding_put(&dec, ":");
    if (decoding_end(&dec) != NULL) {
        schema->failure = "a name is not UTF-8";
    }

    field->key = xrealloc(key.data, key.len + 1);
    field->key_len = (uint32_t)key.len;
}

/* A name in JSON comes before an equal name in the schema. */
static int name_compare(const void *left, const void *right)
{
    const struct proto_name *a = left, *b = right;
    int order = name_order(a, b->text, b->len);
    return order != 0 ? order : (a->text != a->field->name) - (b->text != b->field->name);
}

static void type_prepare(struct proto_schema *schema, struct proto_type *type)
{
    type->names = xcalloc(2 * type->field_count + 1, sizeof *type->names);

    for (uint32_t i = type->field_count; i > 0; i--) {
        struct proto_field *field = &type->fields[i - 1];
        bool is_scalar = scalar_names[field->kind] != NULL || field->kind == PROTO_ENUM;

        field->wire = wire_of(field->kind);
        field->is_map = field->is_map && is_valid_entry(field->type);
        field->is_packed = field->is_packed && field->is_repeated && field->wire != WIRE_BYTES;
        field->is_implicit =
            type->is_proto3 && is_scalar && !field->is_repeated && !field->has_presence;
        type->required_count += field->is_required;
        field->name_len = (uint32_t)strlen(field->name);
        key_prepare(schema, field);

        type->names[type->name_count++] = (struct proto_name){field->name, field->name_len, field};
        if (strcmp(field->name, field->own_name) != 0) {
            type->names[type->name_count++] =
                (struct proto_name){field->own_name, strlen(field->own_name), field};
        }

        if (field->is_implicit && (type->form == FORM_OBJECT || type->form == FORM_DECIMAL)) {
            field->next_implicit = type->implicit;
            type->implicit = field;
            schema->implicit_bytes += field->key_len + sizeof "false";
        }
    }
    qsort(type->names, type->name_count, sizeof *type->names, name_compare);
}

/* Each step needs the one before it to be done for all types. */
static void schema_link(struct proto_schema *schema)
{
    for (struct proto_type *type = schema->types; type != NULL && schema->failure == NULL;
         type = type->next) {
        if (type->is_extension) {
            extension_link(schema, type);
        }
    }
    for (struct proto_type *type = schema->types; type != NULL; type = type->next) {
        type_link(schema, type);
    }
    for (struct proto_type *type = schema->types; type != NULL && schema->failure == NULL;
         type = type->next) {
        type_prepare(schema, type);
    }
}

/* ---- the built-in types ---------------------------------------------------------------------- */

static void builtin_load(void)
{
    struct wire set = {builtin_set, builtin_set + sizeof builtin_set, false};

    builtin = xcalloc(1, sizeof *builtin);
    for (struct wire_field file; wire_next(&set, &file);) {
        (void)file_read(builtin, wire_content(&file));
    }

    for (size_t i = 0; i < countof(special_types); i++) {
        const char *name = special_types[i].name;
        struct proto_type *type = xcheck(type_find(builtin, "", 0, name, strlen(name)));

        type->form = special_types[i].form;
        if (type->form == FORM_ANY) {
            free(type->fields->name);
            type->fields->name = xstrdup("@type");
        }
    }
    schema_link(builtin);
}

/* This code is also part of a module, which can be unloaded. */
__attribute__((destructor)) static void builtin_free(void)
{
    proto_schema_free(builtin);
}

/* ---- the interface -------------------------------------------------------------------------- */

int proto_schema_new(const json_t *texts, struct proto_schema **out, size_t *bytes,
                     struct sti_err *err)
{
    static pthread_once_t once = PTHREAD_ONCE_INIT;
    struct proto_schema *schema = xcalloc(1, sizeof *schema);

    *out = NULL;
    pthread_once(&once, builtin_load);
    for (size_t i = 0; i < json_array_size(texts) && schema->failure == NULL; i++) {
        char *text = xstrdup(json_string_value(json_array_get(texts, i)));
        size_t len;

        /* A registry that ignores ?format=serialized sends the source, which is never Base64. */
        bool is_descriptor = sti_base64_decode(text, &len, text, strlen(text)) && len > 0;
        struct wire in = {(uint8_t *)text, (uint8_t *)text + len, false};
        schema->root = is_descriptor ? file_read(schema, in) : NULL;
        free(text);
    }

    schema_link(schema);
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
            free(type->fields[i].key);
            free(type->fields[i].name);
            free(type->fields[i].own_name);
            free(type->fields[i].extendee);
            free(type->fields[i].type_name);
        }
        free(type->fields);
        free(type->names);
        free(type->nested);
        free(type->name);
        free(type);
    }
    free(schema);
}
