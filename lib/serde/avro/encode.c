/* encode.c -- encodes the JSON that decode.c prints as Avro.
 *
 * It also accepts what people write: a missing field has its default, and the branch of a union
 * needs no name if the value shows it. Nothing is dropped or cut silently.
 *
 * Avro's own JSON encoding differs where a text can be read in two ways: each character of a string
 * is one byte, also for a decimal, and {"NAME": X} names a branch even if it could be its content.
 *
 * A default is in the schema's own notation: a union does not name its branch, and each character
 * of a string is one byte. Defaults can multiply without any output, so the steps are counted.
 */
#include <endian.h>
#include <stdio.h>
#include <stdlib.h>

#include "internal.h"
#include "lib/base/encoding.h"
#include "lib/serde/number.h"
#include "streamit/minmax.h"
#include "streamit/text.h"

enum {
    STEPS_MAX = 8 << 20,
    ENCODED_BYTES_MAX = 8 << 20,
    BYTES_PER_STEP = 16,
    REFUSAL_STEPS = 256, /* for the text of an error */
    FIELDS_ON_STACK = 24,
    NAME_SHOWN_MAX = 40
};

struct encoding {
    const struct avro_type *root;
    struct buffer *out;
    size_t out_max; /* bytes */
    size_t steps;
    bool is_avro_json, in_default;
    struct encoding_path path;
};

static int value_encode(struct encoding *enc, const struct avro_type *type,
                        const struct jnode *value);

static bool is_within_limits(const struct encoding *enc)
{
    return enc->steps <= STEPS_MAX && enc->out->len <= enc->out_max;
}

/* Order a string and a member as strcmp orders names. */
static int member_order(const void *key, const void *item)
{
    const struct jnode *name = key;
    const struct avro_member *member = item;

    int order = memcmp(name->text, member->name, MIN(name->len, member->name_len));
    return order != 0 ? order : (name->len > member->name_len) - (name->len < member->name_len);
}

/* @return the field or symbol with this name, or NULL */
static const struct avro_member *member_find(const struct avro_type *type, const struct jnode *name)
{
    return bsearch(name, type->sorted_members, type->count, sizeof *type->members, member_order);
}

/* ---- errors --------------------------------------------------------------------------------- */

static int limit_refuse(const struct encoding *enc)
{
    return encoding_refuse(&enc->path, "the data exceeds 200 levels, 8 million values or 8 MiB");
}

static bool is_base64(const struct avro_type *type)
{
    return (type->kind == AVRO_BYTES || type->kind == AVRO_FIXED) && type->logical == AVRO_PLAIN;
}

/* True if each character of the value is one byte. No UUID as text has 16 characters. */
static bool is_latin1(const struct encoding *enc, const struct avro_type *type,
                      const struct jnode *value)
{
    uint8_t uuid[16];

    return enc->is_avro_json && (type->kind == AVRO_BYTES || type->kind == AVRO_FIXED) &&
           value->kind == JNODE_STRING &&
           (type->logical != AVRO_UUID || !logical_parse_uuid(value, uuid));
}

/* Name a type, with the branches or symbols that it has. A long list is cut. */
static void describe(const struct avro_type *type, char *out, size_t size)
{
    bool is_union = type->kind == AVRO_UNION;

    if (type->logical != AVRO_PLAIN) {
        logical_describe(type, out, size);
        return;
    }
    if (type->kind == AVRO_FIXED) {
        (void)snprintf(out, size, "%.30s of %zu bytes", type->full_name, type->count);
        return;
    }

    size_t len = (size_t)snprintf(out, size, "%.*s", NAME_SHOWN_MAX, type->full_name);
    for (size_t i = 0; (is_union || type->kind == AVRO_ENUM) && i < type->count; i++) {
        const char *name = is_union ? type->branches[i]->full_name : type->members[i].name;
        bool fits = len + strlen(name) + sizeof " (, ...)" <= size;

        len += (size_t)snprintf(out + len, size - len, "%s%s%s", i == 0 ? " (" : ", ",
                                fits ? name : "...", fits && i + 1 < type->count ? "" : ")");
        if (!fits) {
            break;
        }
    }
}

static int mismatch(const struct encoding *enc, const struct avro_type *type,
                    const struct jnode *value)
{
    char expected[61];

    describe(type, expected, sizeof expected);
    if (enc->in_default) {
        return encoding_refuse(&enc->path,
                               "it is missing, and its default does not fit the type %s", expected);
    }
    if (is_latin1(enc, type, value)) {
        return encoding_refuse(&enc->path,
                               "it does not fit the type %s; in Avro's JSON encoding, each "
                               "character is one byte, up to \\u00ff",
                               expected);
    }
    return encoding_misfit(&enc->path, value, expected, is_base64(type) && !enc->is_avro_json);
}

/* ---- scalars: if the value does not fit, these return false and may have written a part ----- */

static bool integer_encode(struct buffer *out, const struct avro_type *type,
                           const struct jnode *value)
{
    struct number number;
    int64_t integer = 0;
    bool fits = false;

    if (value->kind == JNODE_NUMBER) {
        fits = number_parse(value->text, value->len, &number) && number_to_int64(&number, &integer);
    } else if (value->kind == JNODE_STRING && type->logical != AVRO_PLAIN) {
        fits = logical_parse_time(type, value, &integer);
    }

    long_write(out, integer);
    return fits && (type->kind == AVRO_LONG || (integer >= INT32_MIN && integer <= INT32_MAX));
}

static bool real_encode(struct encoding *enc, bool is_float, const struct jnode *value)
{
    struct number number;
    if (!enc->in_default || !number_parse(value->text, value->len, &number)) {
        return encoding_real(enc->out, is_float, value);
    }

    /* A default means the nearest value, as it does in Avro's libraries. They allow quotes. */
    union real_bits real;
    if (!number_to_nearest(&number, is_float, &real.real64)) {
        return false;
    }
    if (is_float) {
        real.bits64 = (union real_bits){.real32 = (float)real.real64}.bits32;
    }

    uint64_t bits = htole64(real.bits64);
    buffer_put(enc->out, &bits, is_float ? 4 : 8);
    return true;
}

static bool string_encode(struct encoding *enc, const struct avro_type *type,
                          const struct jnode *value)
{
    uint8_t uuid[16];

    /* Avro's libraries fail to read a record whose UUID is invalid. */
    if (value->kind != JNODE_STRING ||
        (type->logical == AVRO_UUID && !enc->in_default && !logical_parse_uuid(value, uuid))) {
        return false;
    }
    sized_write(enc->out, value->text, value->len);
    return true;
}

static bool latin1_write(struct buffer *out, const struct jnode *value)
{
    if (value->kind != JNODE_STRING) {
        return false;
    }

    for (size_t pos = 0; pos < value->len;) {
        uint32_t point = 0;
        size_t used = sti_utf8_decode(value->text + pos, value->len - pos, &point);
        if (used == 0 || point > UINT8_MAX) {
            return false;
        }
        buffer_put8(out, (uint8_t)point);
        pos += used;
    }
    return true;
}

/* Insert the length of what was written since `start` before it. */
static void length_insert(struct buffer *out, size_t start)
{
    uint8_t prefix[UVARINT_LEN_MAX];
    size_t len = out->len - start;
    size_t prefix_len = store_uvarint(prefix, encoding_zigzag((int64_t)len));

    if (buffer_extend(out, prefix_len) != NULL) {
        memmove(out->data + start + prefix_len, out->data + start, len);
        memcpy(out->data + start, prefix, prefix_len);
    }
}

static bool bytes_encode(struct encoding *enc, const struct avro_type *type,
                         const struct jnode *value)
{
    size_t start = enc->out->len;
    if (type->kind == AVRO_FIXED && type->count > ENCODED_BYTES_MAX) {
        return false;
    }

    bool fits;
    if (enc->in_default) {
        fits = latin1_write(enc->out, value);
    } else if (is_latin1(enc, type, value)) {
        fits = latin1_write(enc->out, value) && !enc->out->failed &&
               logical_bytes_fit(type, enc->out->data + start, enc->out->len - start, &enc->steps);
    } else {
        fits = logical_write_bytes(enc->out, type, value, &enc->steps);
    }
    if (type->kind == AVRO_FIXED) {
        return fits && enc->out->len - start == type->count;
    }

    /* If the whole schema is "bytes", the serializers of a registry write no length. */
    if (fits && type != enc->root) {
        length_insert(enc->out, start);
    }
    return fits;
}

static bool enum_encode(struct buffer *out, const struct avro_type *type, const struct jnode *value)
{
    const struct avro_member *symbol =
        value->kind == JNODE_STRING ? member_find(type, value) : NULL;

    if (symbol != NULL) {
        long_write(out, (int64_t)symbol->index);
    }
    return symbol != NULL;
}

static bool scalar_encode(struct encoding *enc, const struct avro_type *type,
                          const struct jnode *value)
{
    enc->steps += value->span == 1 ? value->len / BYTES_PER_STEP : 0;

    switch (type->kind) {
    case AVRO_NULL:
        return value->kind == JNODE_NULL;
    case AVRO_BOOLEAN:
        buffer_put8(enc->out, value->kind == JNODE_TRUE);
        return value->kind == JNODE_TRUE || value->kind == JNODE_FALSE;
    case AVRO_STRING:
        return string_encode(enc, type, value);
    case AVRO_INT:
    case AVRO_LONG:
        return integer_encode(enc->out, type, value);
    case AVRO_FLOAT:
    case AVRO_DOUBLE:
        return real_encode(enc, type->kind == AVRO_FLOAT, value);
    case AVRO_BYTES:
    case AVRO_FIXED:
        return bytes_encode(enc, type, value);
    case AVRO_ENUM:
        return enum_encode(enc->out, type, value);
    default:
        return type->logical == AVRO_VARIABLE_DECIMAL &&
               logical_write_variable(enc->out, value, &enc->steps);
    }
}

/* ---- records, arrays and maps --------------------------------------------------------------- */

/* Encode a value one level further down. @param name  for errors; may be NULL */
static int child_encode(struct encoding *enc, const struct avro_type *type, const char *name,
                        const struct jnode *value)
{
    if (enc->path.depth + 1 == DECODING_DEPTH_MAX) {
        return limit_refuse(enc);
    }

    enc->path.names[enc->path.depth++] = name;
    int rc = value != NULL ? value_encode(enc, type, value)
                           : encoding_refuse(&enc->path, "it is missing, and has no default");
    enc->path.names[--enc->path.depth] = NULL;
    return rc;
}

/* Put the value of each member of an object at the index of its field. */
static int fields_match(struct encoding *enc, const struct avro_type *type,
                        const struct jnode *object, const struct jnode **values)
{
    size_t next = 0;

    enc->steps += enc->in_default ? object->count : 0;
    JNODE_EACH_NAME (name, object) {
        /* Most objects have the order of the schema. */
        const struct avro_member *field = &type->members[next];
        if (next == type->count || !jnode_is_text(name, field->name, field->name_len)) {
            field = member_find(type, name);
        }

        /* A misspelled name must not turn into the default. */
        if (field == NULL && !enc->in_default) {
            return encoding_refuse(&enc->path, "%.60s has no field \"%.*s\"", type->full_name,
                                   (int)MIN(name->len, NAME_SHOWN_MAX), name->text);
        }
        if (field != NULL) {
            values[field->index] = name + 1;
            next = field->index + 1;
        }
    }
    return STI_OK;
}

static int record_encode(struct encoding *enc, const struct avro_type *type,
                         const struct jnode *object)
{
    const struct jnode *few[FIELDS_ON_STACK] = {0}, **values = few;
    if (type->count > FIELDS_ON_STACK &&
        (values = calloc(type->count, sizeof(const struct jnode *))) == NULL) {
        return sti_err_set(enc->path.err, STI_E_NO_MEMORY, "out of memory");
    }

    bool in_default = enc->in_default;
    int rc = fields_match(enc, type, object, values);
    for (size_t i = 0; i < type->count && rc == STI_OK; i++) {
        const struct avro_member *field = &type->members[i];

        /* A default may be no valid UUID. Its record must still be written again as it is shown. */
        bool is_default = values[i] == NULL ||
                          (field->type->logical == AVRO_UUID && field->type->kind == AVRO_STRING &&
                           jnode_equal(field->default_value, values[i]));

        enc->in_default = in_default || is_default;
        rc = child_encode(enc, field->type, field->name,
                          values[i] != NULL ? values[i] : field->default_value);
    }
    enc->in_default = in_default;

    if (values != few) {
        free(values);
    }
    return rc;
}

/* Write an array or a map as one block. */
static int collection_encode(struct encoding *enc, const struct avro_type *type,
                             const struct jnode *value)
{
    const struct jnode *item = value + 1;
    char name[NAME_SHOWN_MAX + 1]; /* the key or the index */
    int rc = STI_OK;

    if (value->count > 0) {
        long_write(enc->out, value->count);
    }
    for (size_t i = 0; i < value->count && rc == STI_OK; i++, item = jnode_next(item)) {
        size_t len;
        if (type->kind == AVRO_MAP) {
            sized_write(enc->out, item->text, item->len);
            len = MIN(item->len, NAME_SHOWN_MAX);
            memcpy(name, item->text, len);
            item++;
        } else {
            len = number_write_uint64(name, i);
        }

        name[len] = '\0';
        rc = child_encode(enc, type->items, name, item);
    }

    long_write(enc->out, 0);
    return rc;
}

static bool is_container_for(const struct avro_type *type, const struct jnode *value)
{
    if (value->kind == JNODE_OBJECT) {
        return type->kind == AVRO_RECORD || type->kind == AVRO_MAP;
    }
    return value->kind == JNODE_ARRAY && type->kind == AVRO_ARRAY;
}

/* ---- unions --------------------------------------------------------------------------------- */

/* True if the value is {"NAME": X} with the name of this branch. */
static bool names_branch(const struct avro_type *type, const struct avro_type *branch,
                         const struct jnode *value)
{
    return value->kind == JNODE_OBJECT && value->count == 1 &&
           jnode_is_text(value + 1, branch->full_name, strlen(branch->full_name)) &&
           (branch->kind != AVRO_NULL || union_is_choice(type));
}

/* Write the X of {"NAME": X}. But an optional value is printed without a name, so NAME may also be a
 * key or a field of it. Then the notation says which reading is tried first. */
static int named_encode(struct encoding *enc, const struct avro_type *type,
                        const struct avro_type *branch, const struct jnode *value)
{
    bool may_be_content = branch->kind == AVRO_MAP ||
                          (branch->kind == AVRO_RECORD && member_find(branch, value + 1) != NULL);
    if (union_is_choice(type) || !may_be_content) {
        return child_encode(enc, branch, NULL, value + 2);
    }

    size_t start = enc->out->len;
    int rc = enc->is_avro_json ? child_encode(enc, branch, NULL, value + 2)
                               : value_encode(enc, branch, value);
    if (rc != STI_E_INVALID_ARGUMENT || !is_within_limits(enc)) {
        return rc;
    }

    /* If neither fits, the first error is the clearer one. */
    struct sti_err *err = enc->path.err;
    enc->path.err = NULL;
    enc->steps += REFUSAL_STEPS + (enc->out->len - start) / BYTES_PER_STEP;
    enc->out->len = start;
    rc = enc->is_avro_json ? value_encode(enc, branch, value)
                           : child_encode(enc, branch, NULL, value + 2);
    enc->path.err = err;
    return rc;
}

enum { RANK_EXACT, RANK_DOUBLE, RANK_FLOAT, RANK_LAST };

/* The order in which branches are tried for a scalar. Floating point rounds numbers, bytes take a
 * word such as "test" for Base64, and 2.0 is meant as no integer. */
static int branch_rank(const struct encoding *enc, const struct avro_type *branch,
                       const struct jnode *value)
{
    struct number number;
    if ((branch->kind == AVRO_INT || branch->kind == AVRO_LONG) && value->kind == JNODE_NUMBER &&
        number_parse(value->text, value->len, &number) && !number.is_plain) {
        return RANK_LAST;
    }

    /* A default has the first branch that it fits, as Avro specifies. */
    if (enc->in_default) {
        return RANK_EXACT;
    }
    if (is_base64(branch) || branch->kind == AVRO_FLOAT) {
        return RANK_FLOAT;
    }
    return branch->kind == AVRO_DOUBLE ? RANK_DOUBLE : RANK_EXACT;
}

/* Write a scalar as the first branch of the best rank that it fits. @return false if none does */
static bool scalar_branch_encode(struct encoding *enc, const struct avro_type *type,
                                 const struct jnode *value)
{
    size_t start = enc->out->len;
    bool is_choice = union_is_choice(type);

    for (int rank = is_choice ? RANK_EXACT : RANK_LAST; rank <= RANK_LAST; rank++) {
        for (size_t i = 0; i < type->count && enc->steps <= STEPS_MAX; i++) {
            const struct avro_type *branch = type->branches[i];
            if ((branch->kind == AVRO_NULL) != (value->kind == JNODE_NULL) ||
                (is_choice && branch_rank(enc, branch, value) != rank)) {
                continue;
            }

            long_write(enc->out, (int64_t)i);
            if (scalar_encode(enc, branch, value)) {
                return true;
            }
            enc->steps += (enc->out->len - start) / BYTES_PER_STEP;
            enc->out->len = start;
        }
    }
    return false;
}

/* Write a default as the first record, map or array that it fits. */
static int default_branch_encode(struct encoding *enc, const struct avro_type *type,
                                 const struct jnode *value)
{
    size_t start = enc->out->len;
    int rc = STI_E_INVALID_ARGUMENT;

    for (size_t i = 0; i < type->count && rc == STI_E_INVALID_ARGUMENT; i++) {
        if (is_container_for(type->branches[i], value) && enc->steps <= STEPS_MAX) {
            enc->steps +=
                REFUSAL_STEPS + type->branches[i]->count + (enc->out->len - start) / BYTES_PER_STEP;
            enc->out->len = start;
            long_write(enc->out, (int64_t)i);
            rc = value_encode(enc, type->branches[i], value);
        }
    }
    return enc->steps <= STEPS_MAX ? rc : limit_refuse(enc);
}

static int union_encode(struct encoding *enc, const struct avro_type *type,
                        const struct jnode *value)
{
    size_t containers = 0, container = 0;
    const struct avro_type *expected = type;

    /* Most unions are optional values, which count as one step. */
    enc->steps += type->count / 4;
    for (size_t i = 0; i < type->count; i++) {
        const struct avro_type *branch = type->branches[i];
        if (!enc->in_default && names_branch(type, branch, value)) {
            long_write(enc->out, (int64_t)i);
            return named_encode(enc, type, branch, value);
        }

        if (is_container_for(branch, value) && containers++ == 0) {
            container = i;
        }
        if (branch->kind != AVRO_NULL && !union_is_choice(type)) {
            expected = branch;
        }
    }

    if (containers == 1) {
        long_write(enc->out, (int64_t)container);
        return value_encode(enc, type->branches[container], value);
    }
    if (containers > 1 && enc->in_default) {
        return default_branch_encode(enc, type, value);
    }

    /* Records are not tried one after the other: two events often have the same fields. */
    if (containers > 1) {
        return encoding_refuse(&enc->path, "name the branch of the union, such as {\"%.60s\": ...}",
                               type->branches[container]->full_name);
    }
    if (scalar_branch_encode(enc, type, value)) {
        return STI_OK;
    }
    return is_within_limits(enc) ? mismatch(enc, expected, value) : limit_refuse(enc);
}

/* ---- values --------------------------------------------------------------------------------- */

static int value_encode(struct encoding *enc, const struct avro_type *type,
                        const struct jnode *value)
{
    enc->steps++;
    if (!is_within_limits(enc)) {
        return limit_refuse(enc);
    }

    if (type->kind == AVRO_UNION) {
        return union_encode(enc, type, value);
    }
    if (is_container_for(type, value)) {
        return type->kind == AVRO_RECORD ? record_encode(enc, type, value)
                                         : collection_encode(enc, type, value);
    }
    return scalar_encode(enc, type, value) ? STI_OK : mismatch(enc, type, value);
}

int encode_avro(const struct writer_schema *schema, const struct jnode *value, bool is_avro_json,
                struct buffer *out, struct sti_err *err)
{
    struct encoding enc = {.root = schema->root,
                           .out = out,
                           .out_max = out->len + ENCODED_BYTES_MAX,
                           .is_avro_json = is_avro_json,
                           .path.err = err};

    int rc = value_encode(&enc, schema->root, value);
    if (out->failed) {
        return sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }
    return rc == STI_OK && out->len > enc.out_max ? limit_refuse(&enc) : rc;
}
