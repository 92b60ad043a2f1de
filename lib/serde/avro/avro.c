/* avro.c -- decodes Avro.
 *
 * libavro parses and checks the schema, and resolves its names. It never sees a record: its reader
 * allocates whatever a length or a count demands, and recurses without a limit.
 *
 * libavro has no references, so a schema and its references become the fields of one record.
 */
#include <ctype.h>
#include <endian.h>

#include "avro_types.h"
#include "lib/base/xalloc.h"

/* libavro copies a namespace for each type, and its hash tables are easy to degrade. */
enum { NAME_BYTES_MAX = 512, SCHEMA_VALUES_MAX = 50000, KEY_SIZE = 24 };

/* ---- schemas -------------------------------------------------------------------------------- */

size_t type_child_count(struct type type)
{
    if (is_avro_record(type.avro)) {
        return avro_schema_record_size(type.avro);
    }
    if (is_avro_union(type.avro)) {
        return avro_schema_union_size(type.avro);
    }
    return is_avro_array(type.avro) || is_avro_map(type.avro) ? 1 : 0;
}

/* Like type_child, but a name stays a link. */
static struct type child(struct type type, size_t index)
{
    if (is_avro_record(type.avro)) {
        json_t *field = json_array_get(json_object_get(type.json, "fields"), index);
        return (struct type){avro_schema_record_field_get_by_index(type.avro, (int)index),
                             json_object_get(field, "type")};
    }
    if (is_avro_union(type.avro)) {
        return (struct type){avro_schema_union_branch(type.avro, (int)index),
                             json_array_get(type.json, index)};
    }
    if (is_avro_array(type.avro)) {
        return (struct type){avro_schema_array_items(type.avro),
                             json_object_get(type.json, "items")};
    }
    return (struct type){avro_schema_map_values(type.avro), json_object_get(type.json, "values")};
}

static const char *definition_key(avro_schema_t avro, char key[KEY_SIZE])
{
    (void)snprintf(key, KEY_SIZE, "%016llx", (unsigned long long)(uintptr_t)avro);
    return key;
}

struct type type_child(const struct writer_schema *schema, struct type type, size_t index)
{
    char key[KEY_SIZE];

    type = child(type, index);
    if (is_avro_link(type.avro)) {
        type.avro = avro_schema_link_target(type.avro);
        type.json = json_object_get(schema->definitions, definition_key(type.avro, key));
    }
    return type;
}

const char *type_name(struct type type)
{
    const char *name = json_string_value(json_object_get(type.json, "fullName"));
    return name != NULL ? name : avro_schema_type_name(type.avro);
}

bool type_is_choice(struct type type)
{
    if (type_child_count(type) != 2) {
        return type_child_count(type) > 2;
    }

    avro_schema_t first = child(type, 0).avro, second = child(type, 1).avro;
    return !is_avro_null(first) && !is_avro_null(second);
}

/* libavro has only the escaped name. @param outer  the full name of the enclosing type, or "" */
static json_t *full_name_of(const json_t *type, const char *outer)
{
    json_t *name = json_object_get(type, "name");
    const char *text = json_string_value(name), *dot = strrchr(outer, '.');
    const char *space = json_string_value(json_object_get(type, "namespace"));

    size_t len = dot != NULL ? (size_t)(dot - outer) : 0;
    if (space != NULL) {
        outer = space;
        len = strlen(space);
    }

    if (text == NULL || strchr(text, '.') != NULL || len == 0) {
        return json_incref(name);
    }
    return json_sprintf("%.*s.%s", (int)len, outer, text);
}

static void definitions_collect(json_t *definitions, struct type type, const char *outer)
{
    char key[KEY_SIZE];

    if (is_avro_named_type(type.avro)) {
        (void)json_object_set(definitions, definition_key(type.avro, key), type.json);
        (void)json_object_set_new(type.json, "fullName", full_name_of(type.json, outer));
        outer = type_name(type);
    }
    for (size_t i = 0; i < type_child_count(type); i++) {
        definitions_collect(definitions, child(type, i), outer);
    }
}

static bool attribute_is_needed(const char *name)
{
    static const char *const needed[] = {"type",        "name",   "namespace", "fields",
                                         "items",       "values", "symbols",   "size",
                                         "logicalType", "scale",  "precision"};

    for (size_t i = 0; i < sizeof needed / sizeof *needed; i++) {
        if (strcmp(name, needed[i]) == 0) {
            return true;
        }
    }
    return false;
}

/* Remove the attributes that are not needed. A default is data, so it stays as it is.
 * @return false if the rest exceeds a limit */
static bool prune(json_t *json, int depth, size_t *value_count)
{
    ++*value_count;
    if (depth > DECODING_DEPTH_MAX || *value_count > SCHEMA_VALUES_MAX) {
        return false;
    }

    for (size_t i = 0; i < json_array_size(json); i++) {
        if (!prune(json_array_get(json, i), depth + 1, value_count)) {
            return false;
        }
    }

    for (void *at = json_object_iter(json), *next; at != NULL; at = next) {
        next = json_object_iter_next(json, at);
        if (strcmp(json_object_iter_key(at), "default") == 0) {
            continue;
        }
        if (!attribute_is_needed(json_object_iter_key(at))) {
            (void)json_object_del(json, json_object_iter_key(at));
        } else if (!prune(json_object_iter_value(at), depth + 1, value_count)) {
            return false;
        }
    }

    return json_string_length(json) <= NAME_BYTES_MAX;
}

/* Return a name in which each byte that libavro refuses is written as _XX. `name` is pruned. */
static json_t *name_escape(const json_t *name)
{
    const uint8_t *bytes = (const uint8_t *)json_string_value(name);
    char text[3 * NAME_BYTES_MAX + 1] = "";
    size_t len = 0;

    for (size_t i = 0; i < json_string_length(name); i++) {
        uint8_t byte = bytes[i];
        if ((isascii(byte) && isalnum(byte)) || byte == '_' || byte == '.') {
            text[len++] = (char)byte;
        } else {
            len += (size_t)snprintf(text + len, sizeof text - len, "_%02X", byte);
        }
    }
    return xcheck(json_stringn(text, len));
}

/* Return the copy of a pruned schema that libavro parses. Serializers accept more than it does:
 * names with hyphens or any letters, defaults with a zero byte, and records of the type "error". */
static json_t *copy_for_libavro(json_t *json)
{
    if (json_is_string(json)) {
        return name_escape(json);
    }

    json_t *copy = xcheck(json_copy(json));
    (void)json_object_del(copy, "default");
    for (size_t i = 0; i < json_array_size(json); i++) {
        (void)json_array_set_new(copy, i, copy_for_libavro(json_array_get(json, i)));
    }
    for (void *at = json_object_iter(copy); at != NULL; at = json_object_iter_next(copy, at)) {
        (void)json_object_iter_set_new(copy, at, copy_for_libavro(json_object_iter_value(at)));
    }

    const char *type = json_string_value(json_object_get(copy, "type"));
    if (type != NULL && strcmp(type, "error") == 0 && json_object_get(copy, "fields") != NULL) {
        (void)json_object_set_new(copy, "type", json_string("record"));
    }
    return copy;
}

static int schema_parse(struct type *all, const json_t *texts, struct sti_err *err)
{
    all->json =
        xcheck(json_pack("{s:s,s:s,s:[]}", "type", "record", "name", "_streamit", "fields"));

    for (size_t i = 0; i < json_array_size(texts); i++) {
        const char *text = json_string_value(json_array_get(texts, i));
        json_error_t why;
        json_t *type = json_loads(text, JSON_DECODE_ANY | JSON_ALLOW_NUL, &why);
        if (type == NULL) {
            return sti_err_set(err, STI_E_INVALID_ARGUMENT, "invalid Avro schema: %s", why.text);
        }

        json_t *field = json_pack("{s:o,s:o}", "name", json_sprintf("f%zu", i), "type", type);
        if (json_array_append_new(json_object_get(all->json, "fields"), field) != 0) {
            xalloc_fail();
        }
    }

    size_t value_count = 0;
    if (!prune(all->json, 0, &value_count)) {
        return sti_err_set(
            err, STI_E_INVALID_ARGUMENT,
            "the Avro schema exceeds %d levels, %d JSON values or %d bytes in a name",
            DECODING_DEPTH_MAX, SCHEMA_VALUES_MAX, NAME_BYTES_MAX);
    }

    json_t *copy = copy_for_libavro(all->json);
    char *text = xcheck(json_dumps(copy, JSON_COMPACT));
    json_decref(copy);

    int error = avro_schema_from_json_length(text, strlen(text), &all->avro);
    free(text);
    if (error != 0) {
        all->avro = NULL; /* libavro leaves a pointer to freed memory */
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "invalid Avro schema: %.160s",
                           avro_strerror());
    }
    return STI_OK;
}

int writer_schema_new(const json_t *texts, struct writer_schema **out, struct sti_err *err)
{
    struct writer_schema *schema = xcalloc(1, sizeof *schema);

    *out = NULL;
    int rc = schema_parse(&schema->all, texts, err);
    if (rc != STI_OK) {
        writer_schema_free(schema);
        return rc;
    }

    schema->definitions = xcheck(json_object());
    definitions_collect(schema->definitions, schema->all, "");
    schema->root = type_child(schema, schema->all, json_array_size(texts) - 1);
    *out = schema;
    return STI_OK;
}

void writer_schema_free(struct writer_schema *schema)
{
    if (schema == NULL) {
        return;
    }

    if (schema->all.avro != NULL) {
        (void)avro_schema_decref(schema->all.avro);
    }
    json_decref(schema->all.json);
    json_decref(schema->definitions);
    free(schema);
}

/* ---- values --------------------------------------------------------------------------------- */

/* Read which one of `count` symbols or branches follows. @return false after a failure */
static bool index_read(struct decoding *dec, size_t count, size_t *index)
{
    *index = (size_t)decoding_get_long(dec);
    if (*index >= count) {
        decoding_fail(dec, "the index of a union or an enum is out of range");
    }
    return decoding_ok(dec);
}

/* The name of a field or a symbol comes from the JSON, because libavro has it escaped. */
static void name_put(struct decoding *dec, const json_t *name)
{
    if (!json_is_string(name)) {
        decoding_fail(dec, "the schema has an invalid name");
        return;
    }
    decoding_put_string(dec, json_string_value(name), json_string_length(name));
}

static void string_decode(struct decoding *dec)
{
    size_t len = (size_t)decoding_get_long(dec); /* a negative length exceeds every input */
    const uint8_t *text = cursor_get_bytes(&dec->in, len);

    if (decoding_ok(dec)) {
        decoding_put_string(dec, text, len);
    }
}

static void bytes_decode(struct decoding *dec, struct type type, int64_t len)
{
    const uint8_t *data = cursor_get_bytes(&dec->in, (size_t)len);

    if (decoding_ok(dec)) {
        logical_put_bytes(dec, type.json, data, (size_t)len);
    }
}

static void boolean_decode(struct decoding *dec)
{
    uint8_t value = cursor_get8(&dec->in);

    if (value > 1) {
        decoding_fail(dec, "a boolean is neither 0 nor 1");
    }
    decoding_put(dec, value == 1 ? "true" : "false");
}

static void real_decode(struct decoding *dec, bool is_float)
{
    uint64_t bits = 0;

    (void)cursor_copy(&dec->in, &bits, is_float ? 4 : 8);
    decoding_put_real(dec, le64toh(bits), is_float);
}

static void value_decode(struct decoding *dec, const struct writer_schema *schema, struct type type,
                         int depth);

static void record_decode(struct decoding *dec, const struct writer_schema *schema,
                          struct type type, int depth)
{
    decoding_put(dec, "{");
    for (size_t i = 0; i < type_child_count(type) && decoding_ok(dec); i++) {
        const json_t *field = json_array_get(json_object_get(type.json, "fields"), i);

        decoding_put(dec, i > 0 ? "," : "");
        name_put(dec, json_object_get(field, "name"));
        decoding_put(dec, ":");
        value_decode(dec, schema, type_child(schema, type, i), depth + 1);
    }
    decoding_put(dec, "}");
}

static void union_decode(struct decoding *dec, const struct writer_schema *schema, struct type type,
                         int depth)
{
    size_t index;
    if (!index_read(dec, type_child_count(type), &index)) {
        return;
    }

    struct type branch = type_child(schema, type, index);
    if (is_avro_null(branch.avro) || !type_is_choice(type)) {
        value_decode(dec, schema, branch, depth + 1);
        return;
    }

    decoding_put(dec, "{");
    decoding_put_string(dec, type_name(branch), strlen(type_name(branch)));
    decoding_put(dec, ":");
    value_decode(dec, schema, branch, depth + 1);
    decoding_put(dec, "}");
}

/* Read the number of items in the next block of an array or a map; 0 at its end. */
static uint64_t block_read(struct decoding *dec)
{
    int64_t count = decoding_get_long(dec);
    if (count >= 0) {
        return (uint64_t)count;
    }

    (void)decoding_get_long(dec); /* the size of the block, for readers that skip it */
    return -(uint64_t)count;
}

static void collection_decode(struct decoding *dec, const struct writer_schema *schema,
                              struct type type, int depth)
{
    bool is_map = is_avro_map(type.avro);
    uint64_t left = block_read(dec);

    decoding_put(dec, is_map ? "{" : "[");
    while (left > 0 && decoding_ok(dec)) {
        if (is_map) {
            string_decode(dec);
            decoding_put(dec, ":");
        }
        value_decode(dec, schema, type_child(schema, type, 0), depth + 1);

        left = left > 1 ? left - 1 : block_read(dec);
        decoding_put(dec, left > 0 ? "," : "");
    }
    decoding_put(dec, is_map ? "}" : "]");
}

static void value_decode(struct decoding *dec, const struct writer_schema *schema, struct type type,
                         int depth)
{
    size_t index;

    if (depth > DECODING_DEPTH_MAX) {
        decoding_fail(dec, "the data is nested deeper than 200 levels");
        return;
    }

    switch (avro_typeof(type.avro)) {
    case AVRO_NULL:
        decoding_put(dec, "null");
        break;
    case AVRO_BOOLEAN:
        boolean_decode(dec);
        break;
    case AVRO_INT32:
    case AVRO_INT64:
        logical_put_integer(dec, type.json, decoding_get_long(dec));
        break;
    case AVRO_FLOAT:
    case AVRO_DOUBLE:
        real_decode(dec, is_avro_float(type.avro));
        break;
    case AVRO_STRING:
        string_decode(dec);
        break;
    case AVRO_BYTES:
        bytes_decode(dec, type, decoding_get_long(dec));
        break;
    case AVRO_FIXED:
        bytes_decode(dec, type, avro_schema_fixed_size(type.avro));
        break;
    case AVRO_ENUM:
        if (index_read(dec, (size_t)avro_schema_enum_number_of_symbols(type.avro), &index)) {
            name_put(dec, json_array_get(json_object_get(type.json, "symbols"), index));
        }
        break;
    case AVRO_UNION:
        union_decode(dec, schema, type, depth);
        break;
    case AVRO_RECORD:
        record_decode(dec, schema, type, depth);
        break;
    case AVRO_ARRAY:
    case AVRO_MAP:
        collection_decode(dec, schema, type, depth);
        break;
    default:
        decoding_fail(dec, "the schema has an unknown type");
        break;
    }
}

void decode_avro(struct decoding *dec, const struct writer_schema *schema)
{
    /* If the whole schema is "bytes", the serializers of a registry write no length. */
    if (is_avro_bytes(schema->root.avro)) {
        bytes_decode(dec, schema->root, (int64_t)dec->in.left);
        return;
    }

    value_decode(dec, schema, schema->root, 0);
}
