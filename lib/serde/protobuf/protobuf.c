/* protobuf.c -- decodes a Protobuf message into its canonical JSON.
 *
 * A field that the schema lacks is shown under its number. The encoding does not say whether such
 * a field with a length is text, a message or bytes, so it is shown as the first that fits.
 * lib/console/protobuf.js must give the same JSON.
 */
#include "protobuf.h"
#include "streamit/text.h"

#include <endian.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

/* A group has no length, so each level reads all levels within it again. */
enum { GROUP_DEPTH_MAX = 16, NANOS_MAX = 999999999 };

struct printer {
    struct decoding *dec;
    const struct proto_schema *schema;
    int depth;
};

/* The fields of a message, or a part of them. */
struct fields {
    struct wire_field *items;
    size_t count;
};

/* ---- the wire format ------------------------------------------------------------------------ */

static uint64_t number_read(struct cursor *in, enum wire_type wire)
{
    if (wire == WIRE_VARINT) {
        return cursor_get_uvarint(in);
    }

    uint64_t bits = 0;
    (void)cursor_copy(in, &bits, wire == WIRE_FIXED32 ? 4 : 8);
    return le64toh(bits);
}

static void wire_read(struct cursor *in, struct wire_field *field, int depth)
{
    uint64_t tag = cursor_get_uvarint(in);
    *field = (struct wire_field){
        .number = (uint32_t)(tag >> 3), .wire = (enum wire_type)(tag & 7), .data = in->at};

    bool is_valid = field->number > 0 && tag <= UINT32_MAX && (tag & 7) <= WIRE_FIXED32;
    if (!is_valid || depth > GROUP_DEPTH_MAX) {
        in->failed = true;
    } else if (field->wire == WIRE_BYTES) {
        field->value = cursor_get_uvarint(in);
        field->data = in->at;
        (void)cursor_copy(in, NULL, field->value);
    } else if (field->wire == WIRE_GROUP) {
        struct wire_field inner;
        do {
            field->value = (uint64_t)(in->at - field->data);
            wire_read(in, &inner, depth + 1);
        } while (!in->failed && inner.wire != WIRE_GROUP_END);
        in->failed |= inner.number != field->number;
    } else if (field->wire == WIRE_GROUP_END) {
        in->failed |= depth == 0;
    } else {
        field->value = number_read(in, field->wire);
    }
}

bool wire_next(struct cursor *in, struct wire_field *field)
{
    if (in->left == 0) {
        return false;
    }

    wire_read(in, field, 0);
    return !in->failed;
}

static bool has_content(enum wire_type wire)
{
    return wire == WIRE_BYTES || wire == WIRE_GROUP;
}

struct cursor wire_content(const struct wire_field *field)
{
    return cursor_of_bytes(field->data, has_content(field->wire) ? field->value : 0);
}

enum wire_type wire_of(enum proto_kind kind)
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

/* ---- the fields of a message ---------------------------------------------------------------- */

/* As in Google's parsers, a field with the wrong wire type is an unknown field. */
static const struct proto_field *declaration_of(const struct proto_type *type,
                                                const struct wire_field *field)
{
    const struct proto_field *declared = proto_field_find(type, (int32_t)field->number);
    if (declared == NULL || declared->kind == PROTO_UNKNOWN) {
        return declared;
    }

    bool is_packed = declared->is_repeated && field->wire == WIRE_BYTES;
    bool is_group = proto_is_message(declared) && field->wire == WIRE_GROUP;
    return field->wire == wire_of(declared->kind) || is_packed || is_group ? declared : NULL;
}

/* Fields of the same rank become one member of the JSON. Unknown fields come last. */
static int64_t rank_of(const struct wire_field *field)
{
    return field->declared != NULL ? field->declared->slot : (int64_t)INT32_MAX + field->number;
}

static int field_compare(const void *left, const void *right)
{
    const struct wire_field *a = left, *b = right;

    if (rank_of(a) != rank_of(b)) {
        return rank_of(a) < rank_of(b) ? -1 : 1;
    }
    return (a->data > b->data) - (a->data < b->data);
}

/* @return false if the parts are not a message. Nested messages are not checked. */
static bool fields_count(struct fields parts, size_t *count)
{
    struct wire_field field;

    *count = 0;
    for (size_t i = 0; i < parts.count; i++) {
        struct cursor in = wire_content(&parts.items[i]);
        while (wire_next(&in, &field)) {
            ++*count;
        }
        if (in.failed) {
            return false;
        }
    }
    return true;
}

/* Read and sort the fields of a message. One that occurs several times is merged from these parts.
 * The caller frees the items; there are none after a failure. */
static struct fields fields_read(struct decoding *dec, const struct proto_type *type,
                                 struct fields parts)
{
    size_t count;
    if (!fields_count(parts, &count)) {
        decoding_fail(dec, "the data is not a Protobuf message");
        return (struct fields){0};
    }

    struct fields fields = {.items = calloc(count + 1, sizeof *fields.items)};
    if (fields.items == NULL) {
        decoding_fail(dec, "out of memory");
        return fields;
    }

    for (size_t i = 0; i < parts.count; i++) {
        struct cursor in = wire_content(&parts.items[i]);
        struct wire_field field;
        while (wire_next(&in, &field)) {
            field.declared = declaration_of(type, &field);
            fields.items[fields.count++] = field;
        }
    }

    qsort(fields.items, fields.count, sizeof *fields.items, field_compare);
    return fields;
}

/* Take the occurrences of the next member from `rest`, which is not empty. In a oneof, a field
 * replaces the others before it. */
static struct fields member_take(struct fields *rest)
{
    struct wire_field *items = rest->items;
    size_t start = 0, end = 1;

    for (; end < rest->count && rank_of(&items[end]) == rank_of(items); end++) {
        if (items[end].number != items[start].number) {
            start = end;
        }
    }

    *rest = (struct fields){items + end, rest->count - end};
    return (struct fields){items + start, end - start};
}

/* The occurrences of a declared field; there may be none. */
static struct fields member_find(struct fields rest, uint32_t number)
{
    while (rest.count > 0) {
        struct fields member = member_take(&rest);
        if (member.items->number == number && member.items->declared != NULL) {
            return member;
        }
    }
    return rest;
}

/* The occurrence that counts. Without one, it is zero or empty. */
static struct wire_field last_of(struct fields member)
{
    if (member.count == 0) {
        return (struct wire_field){.wire = WIRE_BYTES, .data = (const uint8_t *)""};
    }
    return member.items[member.count - 1];
}

/* ---- values --------------------------------------------------------------------------------- */

static void message_put(struct printer *p, const struct proto_type *type, struct fields parts);

static bool is_text(const uint8_t *data, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        uint32_t point = 0;
        size_t used = sti_utf8_decode(data + pos, len - pos, &point);
        bool is_control = point < ' ' && point != '\t' && point != '\n' && point != '\r';
        if (used == 0 || is_control) {
            return false;
        }
        pos += used;
    }
    return true;
}

static void unknown_put(struct printer *p, struct wire_field field)
{
    if (field.wire == WIRE_VARINT) {
        decoding_put_integer(p->dec, (int64_t)field.value);
        return;
    }
    if (!has_content(field.wire)) {
        /* Only the schema says whether these bits are an integer or a floating-point number. */
        decoding_printf(p->dec, "\"0x%0*llx\"", field.wire == WIRE_FIXED32 ? 8 : 16,
                        (unsigned long long)field.value);
        return;
    }

    struct fields parts = {&field, 1};
    size_t count;
    bool fits_message =
        field.value > 0 && p->depth < DECODING_DEPTH_MAX && fields_count(parts, &count);

    /* The tags of field 1 look like a tab or a newline, with which text seldom begins. */
    bool begins_with_tag = fits_message && field.data[0] < ' ';

    if (!begins_with_tag && is_text(field.data, field.value)) {
        decoding_put_string(p->dec, field.data, field.value);
    } else if (fits_message) {
        message_put(p, NULL, parts);
    } else {
        decoding_put(p->dec, "{\"base64\":");
        decoding_put_base64(p->dec, field.data, field.value);
        decoding_put(p->dec, "}");
    }
}

static void enum_put(struct decoding *dec, const struct proto_type *type, int32_t number)
{
    const struct proto_field *value = proto_field_find(type, number);

    if (value != NULL) {
        decoding_put_string(dec, value->name, strlen(value->name));
    } else if (type != NULL && type->form == FORM_NULL) {
        decoding_put(dec, "null");
    } else {
        decoding_put_integer(dec, number);
    }
}

/* Integers of 64 bits are always strings. `quote` surrounds the others, for the key of a map. */
static void number_put(struct decoding *dec, const struct proto_field *declared, uint64_t bits,
                       const char *quote)
{
    switch (declared->kind) {
    case PROTO_DOUBLE:
    case PROTO_FLOAT:
        decoding_put_real(dec, bits, declared->kind == PROTO_FLOAT);
        break;
    case PROTO_ENUM:
        enum_put(dec, declared->type, (int32_t)bits);
        break;
    case PROTO_BOOL:
        decoding_printf(dec, "%s%s%s", quote, bits != 0 ? "true" : "false", quote);
        break;
    case PROTO_INT32:
    case PROTO_SFIXED32:
        decoding_printf(dec, "%s%d%s", quote, (int32_t)bits, quote);
        break;
    case PROTO_UINT32:
    case PROTO_FIXED32:
        decoding_printf(dec, "%s%u%s", quote, (uint32_t)bits, quote);
        break;
    case PROTO_SINT32:
        decoding_printf(dec, "%s%d%s", quote, (int32_t)decoding_unzigzag((uint32_t)bits), quote);
        break;
    case PROTO_SINT64:
        decoding_printf(dec, "\"%lld\"", (long long)decoding_unzigzag(bits));
        break;
    case PROTO_INT64:
    case PROTO_SFIXED64:
        decoding_printf(dec, "\"%lld\"", (long long)bits);
        break;
    default:
        decoding_printf(dec, "\"%llu\"", (unsigned long long)bits);
        break;
    }
}

static void single_put(struct printer *p, const struct proto_field *declared, struct fields member)
{
    struct wire_field last = last_of(member);

    if (declared == NULL || declared->kind == PROTO_UNKNOWN) {
        unknown_put(p, last);
    } else if (proto_is_message(declared)) {
        message_put(p, declared->type, member);
    } else if (declared->kind == PROTO_STRING) {
        decoding_put_string(p->dec, last.data, last.value);
    } else if (declared->kind == PROTO_BYTES) {
        decoding_put_base64(p->dec, last.data, last.value);
    } else {
        number_put(p->dec, declared, last.value, "");
    }
}

/* Write a comma, unless an array or an object has just begun. */
static void comma_put(struct decoding *dec)
{
    if (decoding_ok(dec) && strchr("[{", dec->out->data[dec->out->len - 1]) == NULL) {
        decoding_put(dec, ",");
    }
}

static void array_put(struct printer *p, const struct proto_field *declared, struct fields member)
{
    enum wire_type wire = declared != NULL ? wire_of(declared->kind) : WIRE_BYTES;

    decoding_put(p->dec, "[");
    for (size_t i = 0; i < member.count && decoding_ok(p->dec); i++) {
        if (declared == NULL || wire == WIRE_BYTES || member.items[i].wire != WIRE_BYTES) {
            comma_put(p->dec);
            single_put(p, declared, (struct fields){&member.items[i], 1});
            continue;
        }

        struct cursor packed = wire_content(&member.items[i]);
        while (packed.left > 0 && decoding_ok(p->dec)) {
            comma_put(p->dec);
            number_put(p->dec, declared, number_read(&packed, wire), "");
            p->dec->in.failed |= packed.failed;
        }
    }
    decoding_put(p->dec, "]");
}

bool proto_is_valid_entry(const struct proto_type *entry)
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

static void map_put(struct printer *p, const struct proto_type *entry, struct fields member)
{
    const struct proto_field *key = &entry->fields[0], *value = &entry->fields[1];

    decoding_put(p->dec, "{");
    for (size_t i = 0; i < member.count && decoding_ok(p->dec); i++) {
        struct fields fields = fields_read(p->dec, entry, (struct fields){&member.items[i], 1});

        comma_put(p->dec);
        if (key->kind == PROTO_STRING) {
            single_put(p, key, member_find(fields, 1));
        } else {
            number_put(p->dec, key, last_of(member_find(fields, 1)).value, "\"");
        }

        decoding_put(p->dec, ":");
        single_put(p, value, member_find(fields, 2));
        free(fields.items);
    }
    decoding_put(p->dec, "}");
}

static void member_put(struct printer *p, const struct proto_field *declared, struct fields member)
{
    if (declared != NULL && declared->is_map && proto_is_valid_entry(declared->type)) {
        map_put(p, declared->type, member);
    } else if (declared != NULL ? declared->is_repeated : member.count > 1) {
        array_put(p, declared, member);
    } else {
        single_put(p, declared, member);
    }
}

/* Write "name":value. An unknown field has its number as its name. */
static void named_member_put(struct printer *p, const struct proto_field *declared,
                             struct fields member)
{
    comma_put(p->dec);
    if (declared != NULL) {
        decoding_put_string(p->dec, declared->name, strlen(declared->name));
    } else {
        decoding_printf(p->dec, "\"%u\"", member.items->number);
    }

    decoding_put(p->dec, ":");
    member_put(p, declared, member);
}

/* Write fields into an object that has begun. Proto3 does not encode a zero, an empty string or
 * the first value of an enum. These implicit fields are written all the same, so that a search
 * finds them. They are sorted as the encoded fields in `rest` are, so the two lists are merged. */
static void members_put(struct printer *p, const struct proto_type *type, struct fields rest)
{
    const struct proto_field *implicit = type != NULL ? type->implicit : NULL;

    while ((rest.count > 0 || implicit != NULL) && decoding_ok(p->dec)) {
        bool next_is_absent =
            implicit != NULL && (rest.count == 0 || implicit->slot < rank_of(rest.items));
        if (next_is_absent) {
            named_member_put(p, implicit, (struct fields){0});
            implicit = implicit->next_implicit;
            continue;
        }

        struct fields member = member_take(&rest);
        named_member_put(p, member.items->declared, member);

        /* An implicit field that is encoded must not be written again as zero. */
        if (implicit != NULL && member.items->declared == implicit) {
            implicit = implicit->next_implicit;
        }
    }
}

/* ---- well-known types: these return false if the message must be shown as an object ---------- */

/* Write 0, 3, 6 or 9 digits. */
static void fraction_put(struct decoding *dec, int32_t nanos)
{
    int digits = 9;
    for (; digits > 0 && nanos % 1000 == 0; digits -= 3) {
        nanos /= 1000;
    }

    if (digits > 0) {
        decoding_printf(dec, ".%0*d", digits, nanos);
    }
}

static bool timestamp_put(struct decoding *dec, time_t seconds, int32_t nanos)
{
    if (seconds < TIMESTAMP_S_MIN || seconds > TIMESTAMP_S_MAX || nanos < 0 || nanos > NANOS_MAX) {
        return false;
    }

    struct tm at;
    (void)gmtime_r(&seconds, &at);
    decoding_printf(dec, "\"%04d-%02d-%02dT%02d:%02d:%02d", at.tm_year + 1900, at.tm_mon + 1,
                    at.tm_mday, at.tm_hour, at.tm_min, at.tm_sec);
    fraction_put(dec, nanos);
    decoding_put(dec, "Z\"");
    return true;
}

static bool duration_put(struct decoding *dec, int64_t seconds, int32_t nanos)
{
    bool is_negative = seconds < 0 || nanos < 0;
    bool is_positive = seconds > 0 || nanos > 0;
    bool fits =
        seconds >= -DURATION_S_MAX && seconds <= DURATION_S_MAX && llabs(nanos) <= NANOS_MAX;
    if (!fits || (is_negative && is_positive)) {
        return false;
    }

    decoding_printf(dec, "\"%s%lld", is_negative ? "-" : "", llabs(seconds));
    fraction_put(dec, abs(nanos));
    decoding_put(dec, "s\"");
    return true;
}

static bool field_mask_put(struct decoding *dec, struct fields paths)
{
    struct buffer text = {0};

    for (size_t i = 0; i < paths.count; i++) {
        buffer_put(&text, ",", i > 0);
        buffer_put(&text, paths.items[i].data, paths.items[i].value);
    }
    if (!text.failed) {
        decoding_put_string(dec, text.data, proto_camel_case((char *)text.data, text.len));
    }

    free(text.data);
    return !text.failed;
}

static bool any_put(struct printer *p, struct wire_field url, struct wire_field value)
{
    const uint8_t *slash = memrchr(url.data, '/', url.value);
    size_t start = slash != NULL ? (size_t)(slash + 1 - url.data) : 0;
    const struct proto_type *type =
        proto_type_find(p->schema, (const char *)url.data + start, url.value - start);
    if (type == NULL) {
        return false;
    }

    decoding_put(p->dec, "{\"@type\":");
    decoding_put_string(p->dec, url.data, url.value);
    if (type->form == FORM_OBJECT) {
        struct fields fields = fields_read(p->dec, type, (struct fields){&value, 1});
        members_put(p, type, fields);
        free(fields.items);
    } else {
        decoding_put(p->dec, ",\"value\":");
        message_put(p, type, (struct fields){&value, 1});
    }
    decoding_put(p->dec, "}");
    return true;
}

static bool wrapper_put(struct printer *p, const struct proto_type *type, struct fields fields)
{
    if (fields.count == 0) {
        member_put(p, type->fields, fields);
        return true;
    }

    struct fields member = member_take(&fields);
    if (member.items->declared == NULL) {
        return false;
    }

    member_put(p, member.items->declared, member);
    return true;
}

static bool well_known_put(struct printer *p, const struct proto_type *type, struct fields fields)
{
    if (type == NULL || type->form == FORM_OBJECT) {
        return false;
    }

    struct wire_field first = last_of(member_find(fields, 1));
    struct wire_field second = last_of(member_find(fields, 2));
    switch (type->form) {
    case FORM_WRAPPER:
        return wrapper_put(p, type, fields);
    case FORM_TIMESTAMP:
        return timestamp_put(p->dec, (time_t)first.value, (int32_t)second.value);
    case FORM_DURATION:
        return duration_put(p->dec, (int64_t)first.value, (int32_t)second.value);
    case FORM_FIELD_MASK:
        return field_mask_put(p->dec, member_find(fields, 1));
    case FORM_ANY:
        return any_put(p, first, second);
    default:
        return false;
    }
}

/* ---- messages ------------------------------------------------------------------------------- */

/* With a `type` of NULL, all fields are unknown. */
static void message_put(struct printer *p, const struct proto_type *type, struct fields parts)
{
    if (p->depth >= DECODING_DEPTH_MAX) {
        decoding_fail(p->dec, "the data is nested deeper than 200 levels");
        return;
    }

    struct fields fields = fields_read(p->dec, type, parts);
    p->depth++;
    if (!well_known_put(p, type, fields)) {
        decoding_put(p->dec, "{");
        members_put(p, type, fields);
        decoding_put(p->dec, "}");
    }
    p->depth--;
    free(fields.items);
}

static const struct proto_type *nested_of(struct decoding *dec, const struct proto_type *type,
                                          int64_t index)
{
    if (type == NULL) {
        return NULL;
    }
    if (index < 0 || index >= type->nested_count) {
        decoding_fail(dec, "the schema has no message with this index");
        return NULL;
    }
    return type->nested[index];
}

/* A path of indexes selects a message of the schema. The empty path means the first one. */
static const struct proto_type *indexes_read(struct decoding *dec,
                                             const struct proto_schema *schema)
{
    const struct proto_type *type = proto_root(schema);
    uint64_t count = (uint64_t)decoding_get_long(dec);
    if (count == 0) {
        type = nested_of(dec, type, 0);
    }
    for (uint64_t i = 0; i < count && decoding_ok(dec); i++) {
        type = nested_of(dec, type, decoding_get_long(dec));
    }
    return type;
}

const char *decode_protobuf_name(struct decoding *dec, const struct proto_schema *schema)
{
    const struct proto_type *type = indexes_read(dec, schema);
    return type != NULL && decoding_ok(dec) ? type->name + 1 : NULL;
}

void decode_protobuf(struct decoding *dec, const struct proto_schema *schema)
{
    const struct proto_type *type = indexes_read(dec, schema);
    if (!decoding_ok(dec)) {
        return;
    }

    struct wire_field whole = {.wire = WIRE_BYTES, .value = dec->in.left, .data = dec->in.at};
    (void)cursor_copy(&dec->in, NULL, whole.value);
    message_put(&(struct printer){.dec = dec, .schema = schema}, type, (struct fields){&whole, 1});
}
