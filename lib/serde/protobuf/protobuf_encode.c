/* protobuf_encode.c -- encodes the canonical JSON that protobuf.c prints as a Protobuf message.
 *
 * As in Google's parsers, a field may also have the name that it has in the schema, and null means
 * that it is not set. Nothing is dropped or cut silently. So a field that protobuf.c has shown by
 * its number is refused: its type was only a guess.
 *
 * The bytes are those of Google's serializers: fields in the order of their numbers, and without
 * the zeros of proto3. So a key that is decoded and encoded again stays the same key.
 * lib/console/protobuf_encode.js must give the same bytes.
 */
#include <ctype.h>
#include <endian.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "lib/serde/calendar.h"
#include "lib/base/xalloc.h"
#include "lib/serde/encoding.h"
#include "protobuf.h"
#include "streamit/base64.h"

#define DIGITS "0123456789"

struct encoder {
    const struct proto_schema *schema;
    struct encoding_path path;
};

/* A member of a JSON object, with its field. */
struct member {
    const struct proto_field *field;
    const char *name;
    json_t *value;
};

static int message_encode(struct encoder *enc, const struct proto_type *type, json_t *value,
                          struct buffer *out);

/* ---- scalars: these return false if the value does not fit ----------------------------------- */

/* Parse a JSON integer, or a string of digits. A negative number is in two's complement. */
static bool integer_parse(const json_t *value, bool is_signed, bool is_wide, uint64_t *bits)
{
    bool is_negative = json_integer_value(value) < 0;
    *bits = (uint64_t)json_integer_value(value);

    if (!json_is_integer(value)) {
        const char *text = encoding_text(value);
        is_negative = text[0] == '-';

        const char *digits = text + is_negative;
        if (digits[0] == '\0' || digits[strspn(digits, DIGITS)] != '\0') {
            return false;
        }

        errno = 0;
        *bits = strtoull(text, NULL, 10);
        if (errno != 0) {
            return false;
        }
    }

    uint64_t max = (is_wide ? UINT64_MAX : UINT32_MAX) >> is_signed;
    if (is_negative) {
        return -*bits <= (is_signed ? max + 1 : 0);
    }
    return *bits <= max;
}

static bool integer_encode(enum proto_kind kind, const json_t *value, struct buffer *out)
{
    enum wire_type wire = wire_of(kind);
    bool is_unsigned = kind == PROTO_UINT32 || kind == PROTO_UINT64 || kind == PROTO_FIXED32 ||
                       kind == PROTO_FIXED64;
    bool is_wide =
        kind == PROTO_INT64 || kind == PROTO_UINT64 || kind == PROTO_SINT64 || wire == WIRE_FIXED64;

    uint64_t bits;
    if (!integer_parse(value, !is_unsigned, is_wide, &bits)) {
        return false;
    }

    if (wire != WIRE_VARINT) {
        bits = htole64(bits);
        buffer_put(out, &bits, is_wide ? 8 : 4);
    } else if (kind == PROTO_SINT32 || kind == PROTO_SINT64) {
        buffer_put_uvarint(out, encoding_zigzag((int64_t)bits));
    } else {
        buffer_put_uvarint(out, bits);
    }
    return true;
}

/* A number is allowed too, because a newer writer may know more values. */
static bool enum_encode(const struct proto_type *type, const json_t *value, struct buffer *out)
{
    if (json_is_null(value) && type != NULL && type->form == FORM_NULL) {
        buffer_put8(out, 0);
        return true;
    }
    if (!json_is_string(value) || type == NULL) {
        return integer_encode(PROTO_INT32, value, out);
    }

    for (uint32_t i = 0; i < type->field_count; i++) {
        if (strcmp(type->fields[i].name, encoding_text(value)) == 0) {
            buffer_put_uvarint(out, (uint64_t)(int64_t)type->fields[i].number);
            return true;
        }
    }
    return false;
}

static bool bytes_encode(const json_t *value, struct buffer *out)
{
    size_t len = json_string_length(value);

    if (!json_is_string(value) || buffer_extend(out, len + 1) == NULL) {
        return false;
    }
    return sti_base64_decode(out->data, &out->len, json_string_value(value), len);
}

/* @param out  empty for a string or bytes */
static bool scalar_encode(const struct proto_field *field, const json_t *value, struct buffer *out)
{
    switch (field->kind) {
    case PROTO_DOUBLE:
    case PROTO_FLOAT:
        return encoding_put_real(out, field->kind == PROTO_FLOAT, value);
    case PROTO_BOOL:
        buffer_put8(out, json_is_true(value));
        return json_is_boolean(value);
    case PROTO_STRING:
        buffer_put(out, json_string_value(value), json_string_length(value));
        return json_is_string(value);
    case PROTO_BYTES:
        return bytes_encode(value, out);
    case PROTO_ENUM:
        return enum_encode(field->type, value, out);
    default:
        return integer_encode(field->kind, value, out);
    }
}

/* ---- fields ---------------------------------------------------------------------------------- */

/* Append one value, without its tag and length. */
static int content_encode(struct encoder *enc, const struct proto_field *field, json_t *value,
                          struct buffer *out)
{
    if (field->kind == PROTO_UNKNOWN || (proto_is_message(field) && field->type == NULL)) {
        return encoding_refuse(&enc->path, "the registry has not sent its type");
    }
    if (proto_is_message(field)) {
        return message_encode(enc, field->type, value, out);
    }
    if (scalar_encode(field, value, out)) {
        return STI_OK;
    }

    const char *name = field->kind == PROTO_ENUM ? "enum" : proto_scalar_name(field->kind);
    return encoding_mismatch(&enc->path, value, field->type != NULL ? field->type->name + 1 : name,
                             field->kind == PROTO_BYTES);
}

/* Append a field with this content, and free the content. */
static void field_put(struct buffer *out, int32_t number, enum wire_type wire,
                      struct buffer *content)
{
    uint64_t tag = (uint64_t)(uint32_t)number << 3;

    buffer_put_uvarint(out, tag | wire);
    if (wire == WIRE_BYTES) {
        buffer_put_uvarint(out, content->len);
    }
    buffer_put(out, content->data, content->len);
    if (wire == WIRE_GROUP) {
        buffer_put_uvarint(out, tag | WIRE_GROUP_END);
    }

    out->failed |= content->failed;
    free(content->data);
}

static bool is_default(enum wire_type wire, const struct buffer *content)
{
    for (size_t i = 0; i < content->len; i++) {
        if (wire == WIRE_BYTES || content->data[i] != 0) {
            return false;
        }
    }
    return true;
}

/* @param is_implicit  leave out a zero or an empty string */
static int single_encode(struct encoder *enc, const struct proto_field *field, json_t *value,
                         bool is_implicit, struct buffer *out)
{
    enum wire_type wire = field->kind == PROTO_GROUP ? WIRE_GROUP : wire_of(field->kind);
    struct buffer content = {0};

    int rc = content_encode(enc, field, value, &content);
    if (is_implicit && is_default(wire, &content) && !content.failed) {
        free(content.data);
    } else {
        field_put(out, field->number, wire, &content);
    }
    return rc;
}

static int array_encode(struct encoder *enc, const struct proto_field *field, json_t *array,
                        struct buffer *out)
{
    if (!json_is_array(array)) {
        return encoding_mismatch(&enc->path, array, "array", false);
    }

    bool is_packed = field->is_packed && wire_of(field->kind) != WIRE_BYTES;
    struct buffer packed = {0};
    int rc = STI_OK;
    for (size_t i = 0; rc == STI_OK && i < json_array_size(array); i++) {
        json_t *item = json_array_get(array, i);
        rc = is_packed ? content_encode(enc, field, item, &packed)
                       : single_encode(enc, field, item, false, out);
    }

    if (is_packed && json_array_size(array) > 0) {
        field_put(out, field->number, WIRE_BYTES, &packed);
    }
    return rc;
}

/* The key of an entry is a name in JSON, whatever its type is. */
static int entry_encode(struct encoder *enc, const struct proto_type *entry, const char *name,
                        json_t *value, struct buffer *out)
{
    bool is_true = strcmp(name, "true") == 0;
    bool is_bool = entry->fields[0].kind == PROTO_BOOL && (is_true || strcmp(name, "false") == 0);
    json_t *key = is_bool ? json_boolean(is_true) : xcheck(json_string_nocheck(name));

    int rc = single_encode(enc, &entry->fields[0], key, false, out);
    json_decref(key);
    return rc == STI_OK ? single_encode(enc, &entry->fields[1], value, false, out) : rc;
}

static int map_encode(struct encoder *enc, const struct proto_field *field, json_t *object,
                      struct buffer *out)
{
    const char *name;
    json_t *value;

    if (!json_is_object(object)) {
        return encoding_mismatch(&enc->path, object, "map", false);
    }

    json_object_foreach(object, name, value)
    {
        struct buffer entry = {0};
        int rc = entry_encode(enc, field->type, name, value, &entry);
        field_put(out, field->number, WIRE_BYTES, &entry);
        if (rc != STI_OK) {
            return rc;
        }
    }
    return STI_OK;
}

static int member_encode(struct encoder *enc, const struct proto_type *type, struct member member,
                         struct buffer *out)
{
    const struct proto_field *field = member.field;
    if (enc->path.depth == DECODING_DEPTH_MAX) {
        return encoding_refuse(&enc->path, "the data exceeds 200 levels");
    }

    /* The well-known types are proto3. Only Value has a oneof. */
    bool is_value = type->form == FORM_WRAPPER && type->field_count > 1;
    bool is_proto3 = type->is_proto3 || type->form != FORM_OBJECT;
    bool is_implicit = is_proto3 && !is_value && !field->has_presence && !proto_is_message(field);

    int rc;
    enc->path.names[enc->path.depth++] = member.name;
    if (field->is_map && proto_is_valid_entry(field->type)) {
        rc = map_encode(enc, field, member.value, out);
    } else if (field->is_repeated) {
        rc = array_encode(enc, field, member.value, out);
    } else {
        rc = single_encode(enc, field, member.value, is_implicit, out);
    }
    enc->path.depth--;
    return rc;
}

/* ---- objects --------------------------------------------------------------------------------- */

static const struct proto_field *field_named(const struct proto_type *type, const char *name)
{
    char *camel = xstrdup(name);
    camel[proto_camel_case(camel, strlen(camel))] = '\0';

    const struct proto_field *found = NULL;
    for (uint32_t i = 0; i < type->field_count; i++) {
        if (strcmp(type->fields[i].name, name) == 0) {
            found = &type->fields[i];
            break;
        }
        if (strcmp(type->fields[i].name, camel) == 0) {
            found = &type->fields[i];
        }
    }

    free(camel);
    return found;
}

/* True for a field in which null is a value. */
static bool takes_null(const struct proto_field *field)
{
    const struct proto_type *type = field->type;

    if (type == NULL || field->is_repeated) {
        return false;
    }
    return type->form == FORM_NULL || (type->form == FORM_WRAPPER && type->field_count > 1);
}

/* Find the fields that an object sets. `members` has room for all its members. */
static int members_find(struct encoder *enc, const struct proto_type *type, json_t *object,
                        struct member *members, size_t *count)
{
    const char *name;
    json_t *value;

    json_object_foreach(object, name, value)
    {
        const struct proto_field *field = field_named(type, name);
        if (field == NULL) {
            return encoding_refuse(&enc->path, "%.60s has no field \"%.40s\"", type->name + 1,
                                   name);
        }
        if (json_is_null(value) && !takes_null(field)) {
            continue;
        }

        for (size_t i = 0; i < *count; i++) {
            if (members[i].field->slot == field->slot) {
                return encoding_refuse(&enc->path, "only one of \"%.40s\" and \"%.40s\" can be set",
                                       members[i].name, name);
            }
        }
        members[(*count)++] = (struct member){field, name, value};
    }
    return STI_OK;
}

static int member_compare(const void *left, const void *right)
{
    const struct member *a = left, *b = right;
    return (a->field > b->field) - (a->field < b->field); /* the fields are sorted by number */
}

static int object_encode(struct encoder *enc, const struct proto_type *type, json_t *object,
                         struct buffer *out)
{
    struct member *members = xcalloc(json_object_size(object) + 1, sizeof *members);
    size_t count = 0, next = 0;

    int rc = members_find(enc, type, object, members, &count);
    qsort(members, count, sizeof *members, member_compare);

    for (uint32_t i = 0; rc == STI_OK && i < type->field_count; i++) {
        const struct proto_field *field = &type->fields[i];
        if (next < count && members[next].field == field) {
            rc = member_encode(enc, type, members[next++], out);
        } else if (field->is_required) {
            rc =
                encoding_refuse(&enc->path, "the required field \"%.40s\" is missing", field->name);
        }
    }

    free(members);
    return rc;
}

/* ---- well-known types: these turn their text into an object, or return NULL ------------------ */

static json_t *time_object(int64_t seconds, int64_t nanos)
{
    return xcheck(
        json_pack("{s:I,s:I}", "seconds", (json_int_t)seconds, "nanos", (json_int_t)nanos));
}

static json_t *timestamp_parse(const json_t *value)
{
    const char *text = encoding_text(value);
    int64_t seconds;
    int32_t nanos;

    if (!calendar_parse(text, strlen(text), CALENDAR_UTC, &seconds, &nanos)) {
        return NULL;
    }
    return seconds >= TIMESTAMP_S_MIN && seconds <= TIMESTAMP_S_MAX ? time_object(seconds, nanos)
                                                                    : NULL;
}

/* A duration is a text such as "-1.500s". */
static json_t *duration_parse(const char *text)
{
    int sign = text[0] == '-' ? -1 : 1;
    text += sign < 0;
    if (!isdigit((uint8_t)text[0])) {
        return NULL;
    }

    char *rest;
    int64_t seconds = strtoll(text, &rest, 10), nanos = 0;
    if (rest[0] == '.' && isdigit((uint8_t)rest[1])) {
        rest++;
        for (int64_t unit = 100000000; unit > 0 && isdigit((uint8_t)*rest); unit /= 10) {
            nanos += (*rest++ - '0') * unit;
        }
    }

    bool fits = strcmp(rest, "s") == 0 && seconds <= DURATION_S_MAX;
    return fits ? time_object(sign * seconds, sign * nanos) : NULL;
}

/* A field mask is a text such as "user.displayName,photo". Its paths are stored in snake_case. */
static json_t *field_mask_parse(const char *text)
{
    json_t *paths = xcheck(json_array());
    char *snake = xmalloc(2 * strlen(text) + 1), *end = snake;

    for (const char *at = text; *at != '\0'; at++) {
        if (*at >= 'A' && *at <= 'Z') {
            *end++ = '_';
            *end++ = (char)(*at - 'A' + 'a');
        } else {
            *end++ = *at;
        }
    }
    *end = '\0';

    for (char *rest = text[0] != '\0' ? snake : NULL; rest != NULL;) {
        if (json_array_append_new(paths, json_string(strsep(&rest, ","))) != 0) {
            xalloc_fail();
        }
    }

    free(snake);
    return xcheck(json_pack("{s:o}", "paths", paths));
}

static json_t *text_parse(enum proto_form form, const json_t *value)
{
    const char *text = encoding_text(value);
    if (!json_is_string(value) || strlen(text) != json_string_length(value)) {
        return NULL;
    }

    switch (form) {
    case FORM_TIMESTAMP:
        return timestamp_parse(value);
    case FORM_DURATION:
        return duration_parse(text);
    case FORM_FIELD_MASK:
        return field_mask_parse(text);
    default:
        return NULL;
    }
}

/* ---- messages -------------------------------------------------------------------------------- */

/* The field that a wrapper is shown as. A Value has one for each type of JSON. */
static const struct proto_field *wrapped_field(const struct proto_type *type, const json_t *value)
{
    static const int indexes[] = {
        [JSON_NULL] = 0, [JSON_INTEGER] = 1, [JSON_REAL] = 1,   [JSON_STRING] = 2,
        [JSON_TRUE] = 3, [JSON_FALSE] = 3,   [JSON_OBJECT] = 4, [JSON_ARRAY] = 5};

    return &type->fields[type->field_count > 1 ? indexes[json_typeof(value)] : 0];
}

/* If the schema has the type of an Any, its content is JSON too. Otherwise it is Base64. */
static int any_encode(struct encoder *enc, const struct proto_type *any, json_t *object,
                      struct buffer *out)
{
    json_t *url = json_object_get(object, "@type");
    const char *slash = strrchr(encoding_text(url), '/');
    const char *name = slash != NULL ? slash + 1 : encoding_text(url);
    const struct proto_type *type = proto_type_find(enc->schema, name, strlen(name));
    if (type == NULL) {
        return object_encode(enc, any, object, out);
    }

    json_t *rest = xcheck(json_copy(object));
    (void)json_object_del(rest, "@type");
    json_t *value = rest;
    if (type->form != FORM_OBJECT) {
        value = json_object_size(rest) == 1 ? json_object_get(rest, "value") : NULL;
    }

    const struct proto_field content = {.number = 2, .kind = PROTO_MESSAGE, .type = type};
    int rc = single_encode(enc, &any->fields[0], url, true, out);
    if (value == NULL) {
        rc = encoding_refuse(&enc->path, "expected only \"@type\" and \"value\"");
    } else if (rc == STI_OK) {
        rc = single_encode(enc, &content, value, true, out);
    }

    json_decref(rest);
    return rc;
}

static int message_encode(struct encoder *enc, const struct proto_type *type, json_t *value,
                          struct buffer *out)
{
    if (type->form == FORM_WRAPPER) {
        return member_encode(enc, type, (struct member){wrapped_field(type, value), NULL, value},
                             out);
    }
    if (json_is_object(value)) {
        return type->form == FORM_ANY ? any_encode(enc, type, value, out)
                                      : object_encode(enc, type, value, out);
    }

    json_t *object = text_parse(type->form, value);
    if (object == NULL) {
        return encoding_mismatch(&enc->path, value, type->name + 1, false);
    }

    int rc = object_encode(enc, type, object, out);
    json_decref(object);
    return rc;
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
    if (scope != wanted) {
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

int encode_protobuf(const struct proto_schema *schema, const char *message, json_t *value,
                    struct buffer *out, struct sti_err *err)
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

    struct encoder enc = {.schema = schema, .path.err = err};
    int rc = message_encode(&enc, type, value, out);
    return out->failed ? sti_err_set(err, STI_E_NO_MEMORY, "out of memory") : rc;
}
