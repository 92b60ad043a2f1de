/* protobuf_encode.c -- encodes the canonical JSON that protobuf.c prints as a Protobuf message.
 *
 * It also takes the other forms that Google's parsers take: a field's name in the schema, null for
 * a field that is not set, a number in quotes or with an exponent, and Base64 for URLs or without
 * padding. Nothing is dropped or cut silently. So a field that protobuf.c has shown by its number
 * is refused: its type was only a guess.
 *
 * The bytes are those of Google's serializers: fields in the order of their numbers, and without
 * the zeros of proto3. So a key that is decoded and encoded again stays the same key.
 *
 * All values are written straight into the result. Content is moved only if its length turns out
 * to need more than one byte.
 */
#include <ctype.h>
#include <stdlib.h>
#include <string.h>

#include "lib/serde/calendar.h"
#include "lib/serde/decimal.h"
#include "lib/serde/encoding.h"
#include "lib/serde/number.h"
#include "protobuf.h"
#include "streamit/base64.h"
#include "streamit/minmax.h"

enum { LOCAL_MEMBERS = 32 };

struct encoder {
    const struct proto_schema *schema;
    struct buffer *out;
    struct encoding_path path;
};

/* A member of a JSON object, with its field. Its value is at `name + 1`. */
struct member {
    const struct proto_field *field;
    const struct jnode *name;
};

static int message_encode(struct encoder *enc, const struct proto_type *type,
                          const struct jnode *value);

/* ---- the wire format ------------------------------------------------------------------------- */

static inline void varint_put(struct buffer *out, uint64_t value)
{
    if (out->capacity - out->len >= UVARINT_LEN_MAX) {
        out->len += store_uvarint(out->data + out->len, value);
    } else {
        buffer_put_uvarint(out, value);
    }
}

static void tag_put(struct buffer *out, int32_t number, enum wire_type wire)
{
    varint_put(out, (uint64_t)(uint32_t)number << 3 | wire);
}

/* Begin a field with a length. @return the position of its content, for sized_end */
static size_t sized_begin(struct buffer *out, int32_t number)
{
    tag_put(out, number, WIRE_BYTES);
    varint_put(out, 0);
    return out->len;
}

static void sized_end(struct buffer *out, size_t pos)
{
    size_t len = out->len - pos, more = uvarint_len(len) - 1;

    if (more > 0 && buffer_extend(out, more) != NULL) {
        memmove(out->data + pos + more, out->data + pos, len);
    }
    if (!out->failed) {
        (void)store_uvarint(out->data + pos - 1, len);
    }
}

/* Append an integer field of a built-in type, unless it is zero. */
static void implicit_put(struct buffer *out, int32_t number, int64_t value)
{
    if (value != 0) {
        tag_put(out, number, WIRE_VARINT);
        varint_put(out, (uint64_t)value);
    }
}

/* ---- scalars: these return false if the value does not fit ----------------------------------- */

static bool is_number_or_string(const struct jnode *value)
{
    return value->kind == JNODE_NUMBER || value->kind == JNODE_STRING;
}

static bool integer_encode(enum proto_kind kind, enum wire_type wire, const struct jnode *value,
                           struct buffer *out)
{
    struct number number;
    if (!is_number_or_string(value) || !number_parse(value->text, value->len, &number)) {
        return false;
    }

    uint64_t bits;
    int64_t integer = 0;
    if (proto_is_unsigned(kind)) {
        if (!number_to_uint64(&number, &bits) || (bits > UINT32_MAX && !proto_is_wide(kind))) {
            return false;
        }
    } else {
        if (!number_to_int64(&number, &integer) ||
            (integer != (int32_t)integer && !proto_is_wide(kind))) {
            return false;
        }
        bits = (uint64_t)integer;
    }

    if (wire != WIRE_VARINT) {
        bits = htole64(bits);
        buffer_put(out, &bits, wire == WIRE_FIXED64 ? 8 : 4);
    } else {
        varint_put(out,
                   kind == PROTO_SINT32 || kind == PROTO_SINT64 ? encoding_zigzag(integer) : bits);
    }
    return true;
}

static bool real_encode(bool is_float, const struct jnode *value, struct buffer *out)
{
    struct jnode unquoted = *value;
    struct number number;

    if (value->kind == JNODE_STRING && number_parse(value->text, value->len, &number)) {
        unquoted.kind = JNODE_NUMBER;
    }
    return encoding_real(out, is_float, &unquoted);
}

/* A number is allowed too, because a newer writer may know more values. */
static bool enum_encode(const struct proto_type *type, const struct jnode *value,
                        struct buffer *out)
{
    if (type != NULL && type->form == FORM_NULL && value->kind == JNODE_NULL) {
        varint_put(out, 0);
        return true;
    }

    bool may_be_name = type != NULL && value->kind == JNODE_STRING;
    const struct proto_field *named =
        may_be_name ? proto_field_named(type, value->text, value->len) : NULL;
    if (named == NULL) {
        return integer_encode(PROTO_INT32, WIRE_VARINT, value, out);
    }

    varint_put(out, (uint64_t)(int64_t)named->number);
    return true;
}

/* The text is given the standard alphabet and its padding, and is then decoded in place. */
static bool bytes_encode(const struct jnode *value, struct buffer *out)
{
    size_t pos = out->len, padded_len = ((size_t)value->len + 3) / 4 * 4, len;
    char *text = value->kind == JNODE_STRING ? (char *)buffer_extend(out, padded_len) : NULL;
    if (text == NULL) {
        return false;
    }

    memset(text, '=', padded_len);
    for (size_t i = 0; i < value->len; i++) {
        char digit = value->text[i];
        text[i] = (char)(digit == '-' ? '+' : digit == '_' ? '/' : digit);
    }

    bool is_valid = sti_base64_decode(text, &len, text, padded_len);
    out->len = pos + len;
    return is_valid;
}

static bool scalar_encode(const struct proto_field *field, const struct jnode *value,
                          struct buffer *out)
{
    switch (field->kind) {
    case PROTO_DOUBLE:
    case PROTO_FLOAT:
        return real_encode(field->kind == PROTO_FLOAT, value, out);
    case PROTO_BOOL:
        varint_put(out, value->kind == JNODE_TRUE);
        return value->kind == JNODE_TRUE || value->kind == JNODE_FALSE;
    case PROTO_STRING:
        buffer_put(out, value->text, value->len);
        return value->kind == JNODE_STRING;
    case PROTO_BYTES:
        return bytes_encode(value, out);
    case PROTO_ENUM:
        return enum_encode(field->type, value, out);
    default:
        return integer_encode(field->kind, field->wire, value, out);
    }
}

/* ---- built-in types that are text: these return false if the value does not fit --------------- */

static bool timestamp_encode(const struct jnode *value, struct buffer *out)
{
    int64_t seconds;
    int32_t nanos;
    if (!calendar_parse(value->text, value->len, CALENDAR_UTC, &seconds, &nanos)) {
        return false;
    }

    implicit_put(out, 1, seconds);
    implicit_put(out, 2, nanos);
    return seconds >= TIMESTAMP_S_MIN && seconds <= TIMESTAMP_S_MAX;
}

/* A duration is a text such as "-1.500s". */
static bool duration_encode(const struct jnode *value, struct buffer *out)
{
    if (value->len < 2 || value->text[value->len - 1] != 's') {
        return false;
    }

    /* The final "s" ends each of the loops. */
    int sign = value->text[0] == '-' ? -1 : 1;
    const char *at = value->text + (sign < 0), *first = at;
    int64_t seconds = 0, nanos = 0;
    while (isdigit((uint8_t)*at) && seconds <= DURATION_S_MAX) {
        seconds = 10 * seconds + (*at++ - '0');
    }
    if (at > first && at[0] == '.' && isdigit((uint8_t)at[1])) {
        at++;
        for (int64_t unit = 100000000; isdigit((uint8_t)*at) && (unit > 0 || *at == '0');
             unit /= 10) {
            nanos += (*at++ - '0') * unit;
        }
    }

    implicit_put(out, 1, sign * seconds);
    implicit_put(out, 2, sign * nanos);
    return at > first && at == value->text + value->len - 1 && seconds <= DURATION_S_MAX;
}

/* A field mask is a text such as "user.displayName,photo". Its paths are stored in snake_case. */
static void field_mask_encode(const struct jnode *value, struct buffer *out)
{
    for (size_t i = 0; value->len > 0 && i <= value->len; i++) {
        size_t pos = sized_begin(out, 1);
        for (; i < value->len && value->text[i] != ','; i++) {
            uint8_t letter = (uint8_t)value->text[i];
            bool is_upper = letter >= 'A' && letter <= 'Z';
            buffer_put(out, "_", is_upper);
            buffer_put8(out, is_upper ? (uint8_t)(letter - 'A' + 'a') : letter);
        }
        sized_end(out, pos);
    }
}

/* Kafka Connect needs the scale that the field declares, and writes the declared precision.
 * Without them, both are those of the number, as in Confluent's other clients. */
static int decimal_encode(struct encoder *enc, const struct proto_field *field,
                          const struct jnode *value)
{
    struct decimal decimal;
    if (!decimal_parse(value->text, value->len, &decimal)) {
        return encoding_misfit(&enc->path, value, "confluent.type.Decimal", false);
    }
    if (field->has_scale && !decimal_rescale(&decimal, field->scale)) {
        return encoding_refuse(&enc->path, "%.*s does not fit the scale %d",
                               (int)MIN(value->len, 40), value->text, field->scale);
    }
    if (field->precision > 0 && (int64_t)decimal.precision > field->precision) {
        return encoding_refuse(&enc->path, "%.*s does not fit the precision %d",
                               (int)MIN(value->len, 40), value->text, field->precision);
    }

    uint8_t bytes[DECIMAL_BYTES_MAX];
    size_t len = decimal_bytes(&decimal, bytes);
    if (len == 0) {
        return encoding_misfit(&enc->path, value, "confluent.type.Decimal", false);
    }

    size_t pos = sized_begin(enc->out, 1);
    buffer_put(enc->out, bytes, len);
    sized_end(enc->out, pos);
    implicit_put(enc->out, 2,
                 field->precision > 0 ? field->precision : MAX((int64_t)decimal.precision, 1));
    implicit_put(enc->out, 3, decimal.scale);
    return STI_OK;
}

/* ---- fields ---------------------------------------------------------------------------------- */

/* The error lists the first names of the enum. */
static int enum_refuse(struct encoder *enc, const struct proto_type *type,
                       const struct jnode *value)
{
    char expected[64];
    size_t len = (size_t)snprintf(expected, sizeof expected, "%s", strrchr(type->name, '.') + 1);

    for (uint32_t i = 0; i < type->field_count; i++) {
        const char *name = type->fields[i].name, *before = i == 0 ? " (" : ", ";
        bool fits = len + strlen(name) + sizeof ", , ...)" <= 60,
             is_last = !fits || i + 1 == type->field_count;
        if (fits || i > 0) {
            len += (size_t)snprintf(expected + len, sizeof expected - len, "%s%s%s", before,
                                    fits ? name : "...", is_last ? ")" : "");
        }
        if (is_last) {
            break;
        }
    }
    return encoding_misfit(&enc->path, value, expected, false);
}

/* Append one value, without its tag and length. */
static int content_encode(struct encoder *enc, const struct proto_field *field,
                          const struct jnode *value)
{
    if (field->kind == PROTO_UNKNOWN || (proto_is_message(field) && field->type == NULL)) {
        return encoding_refuse(&enc->path, "the registry has not sent its type");
    }
    if (proto_is_message(field)) {
        bool is_decimal = field->type->form == FORM_DECIMAL && is_number_or_string(value);
        return is_decimal ? decimal_encode(enc, field, value)
                          : message_encode(enc, field->type, value);
    }

    if (scalar_encode(field, value, enc->out)) {
        return STI_OK;
    }
    if (field->kind == PROTO_ENUM && field->type != NULL) {
        return enum_refuse(enc, field->type, value);
    }
    return encoding_misfit(&enc->path, value,
                           field->kind == PROTO_ENUM ? "enum" : proto_scalar_name(field->kind),
                           field->kind == PROTO_BYTES);
}

static bool is_zero(const struct buffer *out, size_t pos)
{
    while (pos < out->len && out->data[pos] == 0) {
        pos++;
    }
    return pos == out->len;
}

/* @param is_implicit  leave out a zero or an empty string */
static int single_encode(struct encoder *enc, const struct proto_field *field,
                         const struct jnode *value, bool is_implicit)
{
    struct buffer *out = enc->out;
    enum wire_type wire = field->kind == PROTO_GROUP ? WIRE_GROUP : field->wire;
    size_t start = out->len;

    if (wire == WIRE_BYTES) {
        (void)sized_begin(out, field->number);
    } else {
        tag_put(out, field->number, wire);
    }

    size_t pos = out->len;
    int rc = content_encode(enc, field, value);
    if (is_implicit && (wire == WIRE_BYTES ? out->len == pos : is_zero(out, pos))) {
        out->len = start;
    } else if (wire == WIRE_BYTES) {
        sized_end(out, pos);
    } else if (wire == WIRE_GROUP) {
        tag_put(out, field->number, WIRE_GROUP_END);
    }
    return rc;
}

static int array_encode(struct encoder *enc, const struct proto_field *field,
                        const struct jnode *array)
{
    if (array->kind != JNODE_ARRAY) {
        return encoding_misfit(&enc->path, array, "array", false);
    }

    bool is_packed = field->is_packed && array->count > 0;
    size_t pos = is_packed ? sized_begin(enc->out, field->number) : 0;
    JNODE_EACH_ITEM (item, array) {
        int rc =
            is_packed ? content_encode(enc, field, item) : single_encode(enc, field, item, false);
        if (rc != STI_OK) {
            return rc;
        }
    }

    if (is_packed) {
        sized_end(enc->out, pos);
    }
    return STI_OK;
}

/* The key of an entry is a name in JSON, whatever its type is. */
static int entry_encode(struct encoder *enc, const struct proto_type *entry,
                        const struct jnode *name)
{
    struct jnode key = *name;
    if (entry->fields[0].kind == PROTO_BOOL && jnode_is_text(name, "true", 4)) {
        key.kind = JNODE_TRUE;
    } else if (entry->fields[0].kind == PROTO_BOOL && jnode_is_text(name, "false", 5)) {
        key.kind = JNODE_FALSE;
    }

    int rc = single_encode(enc, &entry->fields[0], &key, false);
    return rc == STI_OK ? single_encode(enc, &entry->fields[1], name + 1, false) : rc;
}

static int map_encode(struct encoder *enc, const struct proto_field *field,
                      const struct jnode *object)
{
    if (object->kind != JNODE_OBJECT) {
        return encoding_misfit(&enc->path, object, "map", false);
    }

    JNODE_EACH_NAME (name, object) {
        size_t pos = sized_begin(enc->out, field->number);
        int rc = entry_encode(enc, field->type, name);
        if (rc != STI_OK) {
            return rc;
        }
        sized_end(enc->out, pos);
    }
    return STI_OK;
}

/* @param name  for errors; NULL for the field of a wrapper */
static int member_encode(struct encoder *enc, const struct proto_field *field, const char *name,
                         const struct jnode *value)
{
    if (enc->path.depth >= DECODING_DEPTH_MAX) {
        return encoding_refuse(&enc->path, "the data exceeds 200 levels");
    }

    int rc;
    enc->path.names[enc->path.depth++] = name;
    if (field->is_map) {
        rc = map_encode(enc, field, value);
    } else if (field->is_repeated) {
        rc = array_encode(enc, field, value);
    } else {
        rc = single_encode(enc, field, value, field->is_implicit);
    }
    enc->path.depth--;
    return rc;
}

/* ---- objects --------------------------------------------------------------------------------- */

/* True for a field in which null is a value. */
static bool takes_null(const struct proto_field *field)
{
    const struct proto_type *type = field->type;

    if (type == NULL || field->is_repeated) {
        return false;
    }
    return type->form == FORM_NULL || (type->form == FORM_WRAPPER && type->field_count > 1);
}

/* The name of a member as it was written, with a terminating zero. */
static const char *name_of(struct member member)
{
    const struct proto_field *field = member.field;
    return member.name->len == field->name_len ? field->name : field->own_name;
}

static int slot_compare(const void *left, const void *right)
{
    const struct member *a = left, *b = right;

    if (a->field->slot != b->field->slot) {
        return a->field->slot < b->field->slot ? -1 : 1;
    }
    return (a->name > b->name) - (a->name < b->name);
}

static int number_order(const void *left, const void *right)
{
    const struct member *a = left, *b = right;
    return (a->field > b->field) - (a->field < b->field); /* the fields are sorted by number */
}

/* Sort members by their numbers, and refuse two for one field or oneof. */
static int members_sort(struct encoder *enc, struct member *members, size_t count)
{
    qsort(members, count, sizeof *members, slot_compare);

    bool is_sorted = true;
    for (size_t i = 1; i < count; i++) {
        if (members[i - 1].field->slot == members[i].field->slot) {
            return encoding_refuse(&enc->path, "only one of \"%.40s\" and \"%.40s\" can be set",
                                   name_of(members[i - 1]), name_of(members[i]));
        }
        is_sorted &= members[i - 1].field < members[i].field;
    }

    if (!is_sorted) {
        qsort(members, count, sizeof *members, number_order);
    }
    return STI_OK;
}

/* Find the fields that an object sets, in the order of their numbers.
 * @param members  room for all members @param skipped  a value to pass over, or NULL */
static int members_find(struct encoder *enc, const struct proto_type *type,
                        const struct jnode *object, const struct jnode *skipped,
                        struct member *members, size_t *count)
{
    uint32_t next = 0; /* the field that is likely to follow */
    bool is_sorted = true;

    JNODE_EACH_NAME (name, object) {
        if (name + 1 == skipped) {
            continue;
        }

        bool is_next = next < type->field_count &&
                       jnode_is_text(name, type->fields[next].name, type->fields[next].name_len);
        const struct proto_field *field =
            is_next ? &type->fields[next] : proto_field_named(type, name->text, name->len);
        if (field == NULL) {
            return encoding_refuse(&enc->path, "%.60s has no field \"%.*s\"", type->name + 1,
                                   (int)MIN(name->len, 40), name->text);
        }

        next = (uint32_t)(field - type->fields) + 1;
        if (name[1].kind != JNODE_NULL || takes_null(field)) {
            const struct proto_field *last = *count > 0 ? members[*count - 1].field : NULL;
            is_sorted &= last == NULL || (last < field && last->slot < field->slot);
            members[(*count)++] = (struct member){field, name};
        }
    }
    return is_sorted ? STI_OK : members_sort(enc, members, *count);
}

static int required_check(struct encoder *enc, const struct proto_type *type,
                          const struct member *members, size_t count)
{
    uint32_t found = 0;
    for (size_t i = 0; i < count; i++) {
        found += members[i].field->is_required;
    }

    for (size_t i = 0, next = 0; found < type->required_count && i < type->field_count; i++) {
        const struct proto_field *field = &type->fields[i];
        if (next < count && members[next].field == field) {
            next++;
        } else if (field->is_required) {
            return encoding_refuse(&enc->path, "the required field \"%.40s\" is missing",
                                   field->name);
        }
    }
    return STI_OK;
}

static int object_encode(struct encoder *enc, const struct proto_type *type,
                         const struct jnode *object, const struct jnode *skipped)
{
    struct member local[LOCAL_MEMBERS];
    struct member *members =
        object->count <= LOCAL_MEMBERS ? local : malloc(object->count * sizeof *members);
    if (members == NULL) {
        enc->out->failed = true;
        return STI_E_NO_MEMORY;
    }

    size_t count = 0;
    int rc = members_find(enc, type, object, skipped, members, &count);
    if (rc == STI_OK && type->required_count > 0) {
        rc = required_check(enc, type, members, count);
    }
    for (size_t i = 0; rc == STI_OK && i < count; i++) {
        rc = member_encode(enc, members[i].field, name_of(members[i]), members[i].name + 1);
    }

    if (members != local) {
        free(members);
    }
    return rc;
}

/* ---- messages -------------------------------------------------------------------------------- */

/* The field that a wrapper is shown as. A Value has one for each type of JSON. */
static const struct proto_field *wrapped_field(const struct proto_type *type,
                                               const struct jnode *value)
{
    static const int indexes[] = {
        [JNODE_NULL] = 0,  [JNODE_NUMBER] = 1, [JNODE_STRING] = 2, [JNODE_TRUE] = 3,
        [JNODE_FALSE] = 3, [JNODE_OBJECT] = 4, [JNODE_ARRAY] = 5};

    return &type->fields[type->field_count > 1 ? indexes[value->kind] : 0];
}

/* If the schema has the type of an Any, its content is JSON too. Otherwise it is Base64. */
static int any_encode(struct encoder *enc, const struct proto_type *any, const struct jnode *object)
{
    const struct jnode *url = jnode_get(object, "@type");
    const struct proto_type *type =
        jnode_is(url, JNODE_STRING) ? proto_type_of_url(enc->schema, url->text, url->len) : NULL;
    if (type == NULL && jnode_is(url, JNODE_STRING) &&
        object->count > 1 + (jnode_get(object, "value") != NULL)) {
        return encoding_refuse(
            &enc->path,
            "the schema does not have the type \"%.*s\", so its \"value\" must be in Base64",
            (int)MIN(url->len, 80), url->text);
    }
    if (type == NULL) {
        return object_encode(enc, any, object, NULL);
    }

    const struct jnode *value = jnode_get(object, "value");
    if (!proto_is_inline_in_any(type) && (value == NULL || object->count != 2)) {
        return encoding_refuse(&enc->path, "expected only \"@type\" and \"value\"");
    }
    if (enc->path.depth >= DECODING_DEPTH_MAX) {
        return encoding_refuse(&enc->path, "the data exceeds 200 levels");
    }

    (void)single_encode(enc, &any->fields[0], url, true);
    size_t start = enc->out->len, pos = sized_begin(enc->out, 2);

    enc->path.names[enc->path.depth++] = NULL;
    int rc = proto_is_inline_in_any(type) ? object_encode(enc, type, object, url)
                                          : message_encode(enc, type, value);
    enc->path.depth--;

    if (enc->out->len == pos) {
        enc->out->len = start;
    } else {
        sized_end(enc->out, pos);
    }
    return rc;
}

static int message_encode(struct encoder *enc, const struct proto_type *type,
                          const struct jnode *value)
{
    if (type->form == FORM_WRAPPER) {
        return member_encode(enc, wrapped_field(type, value), NULL, value);
    }
    if (value->kind == JNODE_OBJECT) {
        return type->form == FORM_ANY ? any_encode(enc, type, value)
                                      : object_encode(enc, type, value, NULL);
    }
    if (type->form == FORM_DECIMAL && is_number_or_string(value)) {
        return decimal_encode(enc, &(struct proto_field){0}, value);
    }

    bool fits = value->kind == JNODE_STRING;
    if (fits && type->form == FORM_FIELD_MASK) {
        field_mask_encode(value, enc->out);
    } else if (type->form == FORM_TIMESTAMP) {
        fits = fits && timestamp_encode(value, enc->out);
    } else {
        fits = fits && type->form == FORM_DURATION && duration_encode(value, enc->out);
    }

    const char *expected = type->form == FORM_TIMESTAMP
                               ? "google.protobuf.Timestamp, such as 2026-12-18T10:00:00Z"
                           : type->form == FORM_DURATION ? "google.protobuf.Duration, such as 1.5s"
                                                         : type->name + 1;
    return fits ? STI_OK : encoding_misfit(&enc->path, value, expected, false);
}

/* Write the path of indexes from the file to a message. A message's name begins with that of each
 * message around it. @return false if it is not in this file */
static bool indexes_put(const struct proto_type *file, const struct proto_type *wanted,
                        struct buffer *out)
{
    const struct proto_type *scope = file;
    uint32_t indexes[DECODING_DEPTH_MAX], count = 0;

    for (uint32_t i = 0; i < scope->nested_count && count < DECODING_DEPTH_MAX;) {
        const struct proto_type *nested = scope->nested[i];
        size_t len = strlen(nested->name);
        bool is_around = strncmp(nested->name, wanted->name, len) == 0 && wanted->name[len] == '.';
        if (nested == wanted || is_around) {
            indexes[count++] = i;
            scope = nested;
            i = 0;
        } else {
            i++;
        }
    }
    if (scope != wanted || wanted->form == FORM_MAP_ENTRY) {
        return false;
    }

    /* The first message has the empty path. */
    if (count == 1 && indexes[0] == 0) {
        count = 0;
    }
    buffer_put_uvarint(out, encoding_zigzag(count));
    for (uint32_t i = 0; i < count; i++) {
        buffer_put_uvarint(out, encoding_zigzag(indexes[i]));
    }
    return true;
}

int encode_protobuf(const struct proto_schema *schema, const char *message,
                    const struct jnode *value, struct buffer *out, struct sti_err *err)
{
    const struct proto_type *file = proto_root(schema);
    if (file == NULL) {
        return sti_err_set(err, STI_E_UNSUPPORTED,
                           "the registry sends no Protobuf descriptor, so JSON cannot be encoded; "
                           "to copy records, consume them with --schema-registry ''");
    }

    const struct proto_type *type = file->nested_count > 0 ? file->nested[0] : NULL;
    if (message != NULL) {
        type = proto_type_find(schema, message, strlen(message));
    }
    if (type == NULL || !indexes_put(file, type, out)) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT, "it has no message%s%.100s",
                           message != NULL ? " " : "", message != NULL ? message : "");
    }

    /* The names of the path are not cleared, which would cost more than a small message. */
    struct encoder enc;
    enc.schema = schema;
    enc.out = out;
    enc.path.depth = 0;
    enc.path.err = err;

    int rc = message_encode(&enc, type, value);
    return out->failed ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory") : rc;
}
