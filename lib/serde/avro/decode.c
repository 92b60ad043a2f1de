/* decode.c -- turns Avro's binary encoding into JSON.
 *
 * No length or count of the data causes an allocation. Each value writes at least one byte, so the
 * limit on the output also ends an array of 2^62 nulls.
 */
#include <endian.h>

#include "internal.h"

static void value_decode(struct decoding *dec, const struct avro_type *type, int depth);

/* Read which one of `count` symbols or branches follows. @return false after a failure */
static bool index_read(struct decoding *dec, size_t count, size_t *index)
{
    *index = (size_t)decoding_get_long(dec);
    if (*index >= count) {
        decoding_fail(dec, "the index of a union or an enum is out of range");
        return false;
    }
    return decoding_ok(dec);
}

static void string_decode(struct decoding *dec)
{
    size_t len = (size_t)decoding_get_long(dec); /* a negative length exceeds every input */
    const uint8_t *text = cursor_get_bytes(&dec->in, len);

    if (decoding_ok(dec)) {
        decoding_put_string(dec, text, len);
    }
}

static void bytes_decode(struct decoding *dec, const struct avro_type *type, size_t len)
{
    const uint8_t *data = cursor_get_bytes(&dec->in, len);

    if (decoding_ok(dec)) {
        logical_put_bytes(dec, type, data, len);
    }
}

static void boolean_decode(struct decoding *dec)
{
    uint8_t value = cursor_get8(&dec->in);

    if (value > 1) {
        decoding_fail(dec, "a boolean is neither 0 nor 1");
    }
    decoding_put_bytes(dec, value == 1 ? "true" : "false", value == 1 ? 4 : 5);
}

static void integer_decode(struct decoding *dec, const struct avro_type *type)
{
    int64_t value = decoding_get_long(dec);

    if (type->kind == AVRO_INT && (value < INT32_MIN || value > INT32_MAX)) {
        decoding_fail(dec, "an int has more than 32 bits");
    } else if (type->logical == AVRO_PLAIN) {
        decoding_put_integer(dec, value);
    } else {
        logical_put_time(dec, type, value);
    }
}

static void real_decode(struct decoding *dec, bool is_float)
{
    uint64_t bits = 0;

    (void)cursor_copy(&dec->in, &bits, is_float ? 4 : 8);
    decoding_put_real(dec, le64toh(bits), is_float);
}

static void record_decode(struct decoding *dec, const struct avro_type *type, int depth)
{
    if (type->logical == AVRO_VARIABLE_DECIMAL && logical_decode_variable(dec)) {
        return;
    }

    decoding_put_char(dec, '{');
    for (size_t i = 0; i < type->count && decoding_ok(dec); i++) {
        const struct avro_member *field = &type->members[i];

        decoding_put_bytes(dec, field->label, field->label_len);
        value_decode(dec, field->type, depth + 1);
    }
    decoding_put_char(dec, '}');
}

static void union_decode(struct decoding *dec, const struct avro_type *type, int depth)
{
    size_t index;
    if (!index_read(dec, type->count, &index)) {
        return;
    }

    /* A union contains no union, so this recursion ends without a level of its own. */
    const struct avro_type *branch = type->branches[index];
    if (branch->kind == AVRO_NULL || !union_is_choice(type)) {
        value_decode(dec, branch, depth);
        return;
    }

    decoding_put_char(dec, '{');
    decoding_put_string(dec, branch->full_name, strlen(branch->full_name));
    decoding_put_char(dec, ':');
    value_decode(dec, branch, depth + 1);
    decoding_put_char(dec, '}');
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

static void collection_decode(struct decoding *dec, const struct avro_type *type, int depth)
{
    bool is_map = type->kind == AVRO_MAP;
    uint64_t left = block_read(dec);

    decoding_put_char(dec, is_map ? '{' : '[');
    while (left > 0 && decoding_ok(dec)) {
        if (is_map) {
            string_decode(dec);
            decoding_put_char(dec, ':');
        }
        value_decode(dec, type->items, depth + 1);

        left = left > 1 ? left - 1 : block_read(dec);
        if (left > 0) {
            decoding_put_char(dec, ',');
        }
    }
    decoding_put_char(dec, is_map ? '}' : ']');
}

static void value_decode(struct decoding *dec, const struct avro_type *type, int depth)
{
    size_t index;

    if (depth >= DECODING_DEPTH_MAX) {
        decoding_fail(dec, "the data is nested deeper than 200 levels");
        return;
    }

    switch (type->kind) {
    case AVRO_NULL:
        decoding_put(dec, "null");
        break;
    case AVRO_BOOLEAN:
        boolean_decode(dec);
        break;
    case AVRO_INT:
    case AVRO_LONG:
        integer_decode(dec, type);
        break;
    case AVRO_FLOAT:
    case AVRO_DOUBLE:
        real_decode(dec, type->kind == AVRO_FLOAT);
        break;
    case AVRO_STRING:
        string_decode(dec);
        break;
    case AVRO_BYTES:
        bytes_decode(dec, type, (size_t)decoding_get_long(dec));
        break;
    case AVRO_FIXED:
        bytes_decode(dec, type, type->count);
        break;
    case AVRO_ENUM:
        if (index_read(dec, type->count, &index)) {
            decoding_put_bytes(dec, type->members[index].label, type->members[index].label_len);
        }
        break;
    case AVRO_UNION:
        union_decode(dec, type, depth);
        break;
    case AVRO_RECORD:
        record_decode(dec, type, depth);
        break;
    case AVRO_ARRAY:
    case AVRO_MAP:
        collection_decode(dec, type, depth);
        break;
    }
}

void decode_avro(struct decoding *dec, const struct writer_schema *schema)
{
    /* If the whole schema is "bytes", the serializers of a registry write no length. */
    if (schema->root->kind == AVRO_BYTES) {
        bytes_decode(dec, schema->root, (size_t)dec->in.left);
    } else {
        value_decode(dec, schema->root, 0);
    }
}
