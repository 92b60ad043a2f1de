/* avro_encode.c -- encodes the JSON that avro.c prints as Avro.
 *
 * It also accepts what people write: a missing field has its default, and the branch of a union
 * needs no name if the value shows it. Nothing is dropped or cut silently.
 *
 * A default is in the schema's own notation: a union does not name its branch, and each character
 * of a string is one byte. Defaults can multiply without any output, so the steps are counted.
 */
#include <string.h>

#include "avro_types.h"
#include "lib/serde/encoding.h"
#include "streamit/text.h"

enum { STEPS_MAX = 4 << 20, ENCODED_BYTES_MAX = 8 << 20, NAMES_PER_STEP = 16, BYTES_PER_STEP = 64 };

struct encoding {
    const struct writer_schema *schema;
    struct buffer *out;
    size_t steps;
    bool in_default;
    struct encoding_path path;
};

static int value_encode(struct encoding *enc, struct type type, const char *name, json_t *value);

static int mismatch(const struct encoding *enc, struct type type, const json_t *value)
{
    const char *logical = json_string_value(json_object_get(type.json, "logicalType"));
    const char *expected = logical != NULL ? logical : type_name(type);
    bool is_base64 = logical == NULL && (is_avro_bytes(type.avro) || is_avro_fixed(type.avro));

    return encoding_mismatch(&enc->path, value, expected, is_base64);
}

/* ---- scalars: these write nothing and return false if the value does not fit ---------------- */

static void long_write(struct buffer *out, int64_t value)
{
    buffer_put_uvarint(out, encoding_zigzag(value));
}

static void sized_write(struct buffer *out, const void *data, size_t len)
{
    long_write(out, (int64_t)len);
    buffer_put(out, data, len);
}

static bool integer_encode(struct buffer *out, struct type type, const json_t *value)
{
    int64_t number;
    if (!logical_parse_integer(type.json, value, &number)) {
        return false;
    }
    if (is_avro_int32(type.avro) && (number < INT32_MIN || number > INT32_MAX)) {
        return false;
    }

    long_write(out, number);
    return true;
}

static bool latin1_parse(const json_t *value, struct buffer *out)
{
    const uint8_t *text = (const uint8_t *)json_string_value(value);

    for (size_t pos = 0, len = json_string_length(value); pos < len;) {
        uint32_t point = 0;
        size_t used = sti_utf8_decode(text + pos, len - pos, &point);
        if (used == 0 || point > UINT8_MAX) {
            return false;
        }
        buffer_put8(out, (uint8_t)point);
        pos += used;
    }
    return text != NULL;
}

static bool bytes_encode(struct encoding *enc, struct type type, const json_t *value)
{
    struct buffer bytes = {0};
    int64_t size = is_avro_fixed(type.avro) ? avro_schema_fixed_size(type.avro) : 0;

    bool fits = enc->in_default ? latin1_parse(value, &bytes)
                                : logical_parse_bytes(type.json, value, (size_t)size, &bytes);
    if (is_avro_fixed(type.avro) && bytes.len != (size_t)size) {
        fits = false;
    }

    /* If the whole schema is "bytes", the serializers of a registry write no length. */
    if (fits && is_avro_bytes(type.avro) && !is_avro_bytes(enc->schema->root.avro)) {
        sized_write(enc->out, bytes.data, bytes.len);
    } else if (fits) {
        buffer_put(enc->out, bytes.data, bytes.len);
    }

    enc->steps += json_string_length(value) / BYTES_PER_STEP;
    enc->out->failed |= bytes.failed;
    free(bytes.data);
    return fits;
}

static bool enum_encode(struct encoding *enc, struct type type, const json_t *value)
{
    const json_t *symbols = json_object_get(type.json, "symbols");

    enc->steps += json_array_size(symbols) / NAMES_PER_STEP;
    for (size_t i = 0; i < json_array_size(symbols); i++) {
        if (json_equal(json_array_get(symbols, i), value)) {
            long_write(enc->out, (int64_t)i);
            return true;
        }
    }
    return false;
}

static bool scalar_encode(struct encoding *enc, struct type type, const json_t *value)
{
    switch (avro_typeof(type.avro)) {
    case AVRO_NULL:
        return json_is_null(value);
    case AVRO_BOOLEAN:
        if (json_is_boolean(value)) {
            buffer_put8(enc->out, json_is_true(value));
        }
        return json_is_boolean(value);
    case AVRO_STRING:
        if (json_is_string(value)) {
            sized_write(enc->out, json_string_value(value), json_string_length(value));
        }
        return json_is_string(value);
    case AVRO_INT32:
    case AVRO_INT64:
        return integer_encode(enc->out, type, value);
    case AVRO_FLOAT:
    case AVRO_DOUBLE:
        return encoding_put_real(enc->out, is_avro_float(type.avro), value);
    case AVRO_BYTES:
    case AVRO_FIXED:
        return bytes_encode(enc, type, value);
    case AVRO_ENUM:
        return enum_encode(enc, type, value);
    default:
        return false;
    }
}

/* ---- records, arrays and maps --------------------------------------------------------------- */

static bool has_field(struct encoding *enc, struct type record, const char *name)
{
    const json_t *fields = json_object_get(record.json, "fields");

    enc->steps += json_array_size(fields) / NAMES_PER_STEP;
    for (size_t i = 0; i < json_array_size(fields); i++) {
        const char *other = json_string_value(json_object_get(json_array_get(fields, i), "name"));
        if (other != NULL && strcmp(other, name) == 0) {
            return true;
        }
    }
    return false;
}

static int record_encode(struct encoding *enc, struct type type, json_t *object)
{
    size_t used = 0;
    bool in_default = enc->in_default;

    for (size_t i = 0; i < type_child_count(type); i++) {
        const json_t *field = json_array_get(json_object_get(type.json, "fields"), i);
        const char *name = json_string_value(json_object_get(field, "name"));
        json_t *value = json_object_get(object, name);
        if (value != NULL) {
            used++;
        } else {
            value = json_object_get(field, "default");
            enc->in_default = true;
        }

        int rc = value_encode(enc, type_child(enc->schema, type, i), name, value);
        enc->in_default = in_default;
        if (rc != STI_OK) {
            return rc;
        }
    }
    if (used >= json_object_size(object)) {
        return STI_OK;
    }

    /* A misspelled name must not turn into the default. */
    void *at = json_object_iter(object);
    while (has_field(enc, type, json_object_iter_key(at))) {
        at = json_object_iter_next(object, at);
        if (at == NULL || enc->steps > STEPS_MAX) {
            return encoding_refuse(&enc->path, "a field is not in %.60s", type_name(type));
        }
    }
    return encoding_refuse(&enc->path, "%.60s has no field \"%.40s\"", type_name(type),
                           json_object_iter_key(at));
}

/* Write an array or a map as one block. */
static int collection_encode(struct encoding *enc, struct type type, json_t *value)
{
    struct type items = type_child(enc->schema, type, 0);
    size_t count = json_array_size(value) + json_object_size(value);
    int rc = STI_OK;

    if (count > 0) {
        long_write(enc->out, (int64_t)count);
    }
    for (size_t i = 0; rc == STI_OK && i < json_array_size(value); i++) {
        rc = value_encode(enc, items, NULL, json_array_get(value, i));
    }
    for (void *at = json_object_iter(value); rc == STI_OK && at != NULL;
         at = json_object_iter_next(value, at)) {
        const char *key = json_object_iter_key(at);
        sized_write(enc->out, key, strlen(key));
        rc = value_encode(enc, items, key, json_object_iter_value(at));
    }

    long_write(enc->out, 0);
    return rc;
}

static bool is_container_for(struct type type, const json_t *value)
{
    if (json_is_object(value)) {
        return is_avro_record(type.avro) || is_avro_map(type.avro);
    }
    return json_is_array(value) && is_avro_array(type.avro);
}

/* ---- unions --------------------------------------------------------------------------------- */

static int branch_encode(struct encoding *enc, struct type type, size_t index, json_t *value)
{
    long_write(enc->out, (int64_t)index);
    return value_encode(enc, type_child(enc->schema, type, index), NULL, value);
}

/* @return X if the value is {"NAME": X} with the name of this branch; otherwise NULL */
static json_t *branch_unwrap(struct encoding *enc, struct type type, struct type branch,
                             const json_t *value)
{
    json_t *inner = json_object_size(value) == 1 ? json_object_get(value, type_name(branch)) : NULL;
    if (inner == NULL || type_is_choice(type)) {
        return inner;
    }

    /* An optional value is printed without a name, so the member may be a key or a field of it. */
    bool may_be_content = is_avro_null(branch.avro) || is_avro_map(branch.avro) ||
                          has_field(enc, branch, type_name(branch));
    return may_be_content ? NULL : inner;
}

enum { RANK_EXACT, RANK_DOUBLE, RANK_LAST };

/* The order in which branches are tried for a scalar. Floating point rounds numbers, and bytes take
 * a word such as "test" for Base64. */
static int branch_rank(struct type branch)
{
    bool is_binary = is_avro_bytes(branch.avro) || is_avro_fixed(branch.avro);
    bool is_base64 = is_binary && json_object_get(branch.json, "logicalType") == NULL;

    if (is_base64 || is_avro_float(branch.avro)) {
        return RANK_LAST;
    }
    return is_avro_double(branch.avro) ? RANK_DOUBLE : RANK_EXACT;
}

/* Write a scalar as the first branch of this rank that it fits. A default ignores the rank, as
 * Avro specifies. @return false if there is no such branch */
static bool scalar_branch_encode(struct encoding *enc, struct type type, int rank,
                                 const json_t *value)
{
    size_t len = enc->out->len;

    for (size_t i = 0; i < type_child_count(type) && enc->steps <= STEPS_MAX; i++) {
        struct type branch = type_child(enc->schema, type, i);
        if (!enc->in_default && branch_rank(branch) != rank) {
            continue;
        }

        long_write(enc->out, (int64_t)i);
        if (scalar_encode(enc, branch, value)) {
            return true;
        }
        enc->out->len = len;
    }
    return false;
}

static int union_encode(struct encoding *enc, struct type type, json_t *value)
{
    size_t count = type_child_count(type), containers = 0, container = 0, not_null = 0;
    if (count == 0) {
        return mismatch(enc, type, value);
    }

    enc->steps += count;
    for (size_t i = 0; i < count; i++) {
        struct type branch = type_child(enc->schema, type, i);
        json_t *inner = enc->in_default ? NULL : branch_unwrap(enc, type, branch, value);
        if (inner != NULL) {
            return branch_encode(enc, type, i, inner);
        }

        if (is_container_for(branch, value) && containers++ == 0) {
            container = i;
        }
        if (!is_avro_null(branch.avro)) {
            not_null = i;
        }
    }

    /* Records are not tried one after the other: two events often have the same fields. */
    if (containers > 1 && !enc->in_default) {
        return encoding_refuse(&enc->path, "name the branch of the union, such as {\"%.60s\": ...}",
                               type_name(type_child(enc->schema, type, container)));
    }
    if (containers > 0) {
        return branch_encode(enc, type, container, value);
    }

    for (int rank = RANK_EXACT; rank <= RANK_LAST; rank++) {
        if (scalar_branch_encode(enc, type, rank, value)) {
            return STI_OK;
        }
    }
    return mismatch(enc, type_is_choice(type) ? type : type_child(enc->schema, type, not_null),
                    value);
}

/* ---- values --------------------------------------------------------------------------------- */

/* @param value  NULL: it is missing */
static int value_encode(struct encoding *enc, struct type type, const char *name, json_t *value)
{
    enc->steps++;
    if (enc->path.depth == DECODING_DEPTH_MAX || enc->steps > STEPS_MAX ||
        enc->out->len > ENCODED_BYTES_MAX) {
        return encoding_refuse(&enc->path,
                               "the data exceeds 200 levels, 4 million values or 8 MiB");
    }

    int rc = STI_OK;
    enc->path.names[enc->path.depth++] = name;
    if (value == NULL) {
        rc = encoding_refuse(&enc->path, "it is missing, and has no default");
    } else if (is_avro_union(type.avro)) {
        rc = union_encode(enc, type, value);
    } else if (is_container_for(type, value)) {
        rc = is_avro_record(type.avro) ? record_encode(enc, type, value)
                                       : collection_encode(enc, type, value);
    } else if (!scalar_encode(enc, type, value)) {
        rc = mismatch(enc, type, value);
    }
    enc->path.depth--;
    return rc;
}

int encode_avro(const struct writer_schema *schema, json_t *value, struct buffer *out,
                struct sti_err *err)
{
    struct encoding enc = {.schema = schema, .out = out, .path.err = err};

    int rc = value_encode(&enc, schema->root, NULL, value);
    return out->failed ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory") : rc;
}
