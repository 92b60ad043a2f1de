/* protobuf.c -- decodes a Protobuf message into its canonical JSON.
 *
 * A field that the schema lacks is shown under its number. The encoding does not say whether such
 * a field with a length is text, a message or bytes, so it is shown as the first that fits.
 *
 * The fields of a message are read into an array, and sorted unless they are in order already, as
 * serializers write them. A usual message needs no allocation.
 */
#include "protobuf.h"

#include <stdlib.h>
#include <string.h>

#include "lib/serde/calendar.h"
#include "lib/serde/decimal.h"
#include "lib/serde/number.h"
#include "streamit/text.h"

enum { NANOS_MAX = 999999999, LOCAL_FIELDS = 24, HELD_FIELDS_MAX = 1000000 };

struct printer {
    struct decoding *dec;
    const struct proto_schema *schema;
    int depth;
    size_t held; /* the fields that open messages have on the heap */
};

/* The fields of a message, or a part of them. */
struct fields {
    struct wire_field *items;
    size_t count;
};

/* ---- the fields of a message ---------------------------------------------------------------- */

/* As in Google's parsers, a field with the wrong wire type is an unknown field. */
static const struct proto_field *declaration_of(const struct proto_type *type,
                                                const struct wire_field *field)
{
    /* Most messages number their fields from 1, without gaps. */
    uint32_t index = field->number - 1;
    bool is_dense = type != NULL && index < type->field_count &&
                    (uint32_t)type->fields[index].number == field->number;
    const struct proto_field *declared =
        is_dense ? &type->fields[index] : proto_field_find(type, (int32_t)field->number);
    if (declared == NULL || field->wire == declared->wire || declared->kind == PROTO_UNKNOWN) {
        return declared;
    }

    bool is_packed = declared->is_repeated && field->wire == WIRE_BYTES;
    bool is_group = proto_is_message(declared) && field->wire == WIRE_GROUP;
    return is_packed || is_group ? declared : NULL;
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

/* Count the fields of a message, and store them if they are at most `capacity`. A message that
 * occurs several times is merged from these parts. Nested messages are not checked.
 * @return SIZE_MAX if the parts are not a message */
static size_t fields_scan(const struct proto_type *type, struct fields parts,
                          struct wire_field *items, size_t capacity)
{
    size_t count = 0;
    int64_t last_rank = INT64_MIN;
    bool is_sorted = true;

    for (size_t i = 0; i < parts.count; i++) {
        struct wire in = wire_content(&parts.items[i]);
        for (struct wire_field spare; in.at < in.end; count++) {
            struct wire_field *field = count < capacity ? &items[count] : &spare;
            wire_read(&in, field, 0);
            field->declared = declaration_of(type, field);

            is_sorted &= rank_of(field) >= last_rank;
            last_rank = rank_of(field);
        }
        if (in.failed) {
            return SIZE_MAX;
        }
    }

    if (!is_sorted && count <= capacity) {
        qsort(items, count, sizeof *items, field_compare);
    }
    return count;
}

/* Room for `count` fields: `local`, or memory that fields_release frees. It is empty after a failure. */
static struct fields fields_acquire(struct printer *p, size_t count,
                                    struct wire_field local[LOCAL_FIELDS])
{
    if (count <= LOCAL_FIELDS) {
        return (struct fields){local, count};
    }

    struct wire_field *items = NULL;
    if (count == SIZE_MAX) {
        decoding_fail(p->dec, "the data is not a Protobuf message");
    } else if (count > HELD_FIELDS_MAX - p->held) {
        decoding_fail(p->dec, "a message has more than 1000000 fields");
    } else if ((items = malloc(count * sizeof *items)) == NULL) {
        decoding_fail(p->dec, "out of memory");
    }
    if (items == NULL) {
        return (struct fields){local, 0};
    }

    p->held += count;
    return (struct fields){items, count};
}

static void fields_release(struct printer *p, struct fields fields)
{
    if (fields.count > LOCAL_FIELDS) {
        p->held -= fields.count;
        free(fields.items);
    }
}

/* Read and sort the fields of a message. The caller releases them. */
static struct fields fields_read(struct printer *p, const struct proto_type *type,
                                 struct fields parts, struct wire_field local[LOCAL_FIELDS])
{
    struct fields fields = fields_acquire(p, fields_scan(type, parts, local, LOCAL_FIELDS), local);
    if (fields.items != local) {
        (void)fields_scan(type, parts, fields.items, fields.count);
    }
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
    if (!wire_has_content(field.wire)) {
        /* Only the schema says whether these bits are an integer or a floating-point number. */
        decoding_printf(p->dec, "\"0x%0*llx\"", field.wire == WIRE_FIXED32 ? 8 : 16,
                        (unsigned long long)field.value);
        return;
    }

    struct fields parts = {&field, 1};
    bool fits_message = field.value > 0 && p->depth < DECODING_DEPTH_MAX &&
                        fields_scan(NULL, parts, NULL, 0) != SIZE_MAX;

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

    if (type != NULL && type->form == FORM_NULL) {
        decoding_put(dec, "null");
    } else if (value != NULL) {
        decoding_put_bytes(dec, value->key + 1, value->key_len - 2);
    } else {
        decoding_put_integer(dec, number);
    }
}

/* The value of an integer or a bool, in two's complement. */
static uint64_t integer_of(enum proto_kind kind, uint64_t bits)
{
    switch (kind) {
    case PROTO_BOOL:
        return bits != 0;
    case PROTO_INT32:
    case PROTO_SFIXED32:
        return (uint64_t)(int64_t)(int32_t)bits;
    case PROTO_UINT32:
    case PROTO_FIXED32:
        return (uint32_t)bits;
    case PROTO_SINT32:
        return (uint64_t)decoding_unzigzag((uint32_t)bits);
    case PROTO_SINT64:
        return (uint64_t)decoding_unzigzag(bits);
    default:
        return bits;
    }
}

/* Integers of 64 bits are always strings, and so is the key of a map. */
static void number_put(struct decoding *dec, const struct proto_field *declared, uint64_t bits,
                       bool is_key)
{
    enum proto_kind kind = declared->kind;
    if (kind == PROTO_DOUBLE || kind == PROTO_FLOAT) {
        decoding_put_real(dec, bits, kind == PROTO_FLOAT);
        return;
    }
    if (kind == PROTO_ENUM) {
        enum_put(dec, declared->type, (int32_t)bits);
        return;
    }

    char text[NUMBER_TEXT_MAX + 2];
    uint64_t value = integer_of(kind, bits);
    size_t len;
    if (kind == PROTO_BOOL) {
        len = value != 0 ? 4 : 5;
        memcpy(text + 1, value != 0 ? "true" : "false", 5);
    } else if (proto_is_unsigned(kind)) {
        len = number_write_uint64(text + 1, value);
    } else {
        len = number_write_int64(text + 1, (int64_t)value);
    }

    size_t quotes = is_key || proto_is_wide(kind);
    text[0] = text[len + 1] = '"';
    decoding_put_bytes(dec, text + 1 - quotes, len + 2 * quotes);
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
        number_put(p->dec, declared, last.value, false);
    }
}

static void array_put(struct printer *p, const struct proto_field *declared, struct fields member)
{
    size_t comma_len = 0;

    decoding_put(p->dec, "[");
    for (size_t i = 0; i < member.count && decoding_ok(p->dec); i++) {
        if (declared == NULL || declared->wire == WIRE_BYTES ||
            member.items[i].wire != WIRE_BYTES) {
            decoding_put_bytes(p->dec, ",", comma_len);
            single_put(p, declared, (struct fields){&member.items[i], 1});
            comma_len = 1;
            continue;
        }

        struct wire packed = wire_content(&member.items[i]);
        for (; packed.at < packed.end && decoding_ok(p->dec); comma_len = 1) {
            decoding_put_bytes(p->dec, ",", comma_len);
            number_put(p->dec, declared, wire_number(&packed, declared->wire), false);
        }
        if (packed.failed) {
            decoding_fail(p->dec, "a packed field is truncated");
        }
    }
    decoding_put(p->dec, "]");
}

/* The key of an entry, with the value of its type if it is a number. */
static struct wire_field key_of(const struct proto_field *key, const struct wire_field *entry)
{
    struct wire_field field, found = {.wire = key->wire, .data = entry->data};

    for (struct wire in = wire_content(entry); wire_next(&in, &field);) {
        if (field.number == 1 && field.wire == key->wire) {
            found = field;
        }
    }
    found.value = integer_of(key->kind, found.value);
    return found;
}

static int key_order(const struct wire_field *a, const struct wire_field *b)
{
    if (a->value != b->value) {
        return a->value < b->value ? -1 : 1;
    }
    return a->wire == WIRE_BYTES ? memcmp(a->data, b->data, a->value) : 0;
}

static int key_compare(const void *left, const void *right)
{
    const struct wire_field *a = left, *b = right;
    int order = key_order(a, b);
    return order != 0 ? order : (a->number > b->number) - (a->number < b->number);
}

/* Of the entries with one key, the last one counts. The others lose their declaration. */
static void repeated_keys_mark(struct printer *p, const struct proto_field *key,
                               struct fields entries, struct wire_field local[LOCAL_FIELDS])
{
    struct fields keys = fields_acquire(p, entries.count, local);

    for (size_t i = 0; i < keys.count; i++) {
        keys.items[i] = key_of(key, &entries.items[i]);
        keys.items[i].number = (uint32_t)i;
    }

    qsort(keys.items, keys.count, sizeof *keys.items, key_compare);
    for (size_t i = 1; i < keys.count; i++) {
        if (key_order(&keys.items[i - 1], &keys.items[i]) == 0) {
            entries.items[keys.items[i - 1].number].declared = NULL;
        }
    }
    fields_release(p, keys);
}

/* It is not inline, so that only the levels with a map have its array on the stack. */
__attribute__((noinline)) static void map_put(struct printer *p, const struct proto_type *entry,
                                              struct fields member)
{
    const struct proto_field *key = &entry->fields[0], *value = &entry->fields[1];
    struct wire_field local[LOCAL_FIELDS];
    size_t comma_len = 0;

    if (member.count > 1) {
        repeated_keys_mark(p, key, member, local);
    }

    decoding_put(p->dec, "{");
    for (size_t i = 0; i < member.count && decoding_ok(p->dec); i++) {
        struct fields fields = fields_read(p, entry, (struct fields){&member.items[i], 1}, local);

        if (member.items[i].declared != NULL) {
            decoding_put_bytes(p->dec, ",", comma_len);
            if (key->kind == PROTO_STRING) {
                single_put(p, key, member_find(fields, 1));
            } else {
                number_put(p->dec, key, last_of(member_find(fields, 1)).value, true);
            }

            decoding_put(p->dec, ":");
            single_put(p, value, member_find(fields, 2));
            comma_len = 1;
        }
        fields_release(p, fields);
    }
    decoding_put(p->dec, "}");
}

static void member_put(struct printer *p, const struct proto_field *declared, struct fields member)
{
    if (declared != NULL && declared->is_map) {
        map_put(p, declared->type, member);
    } else if (declared != NULL ? declared->is_repeated : member.count > 1) {
        array_put(p, declared, member);
    } else {
        single_put(p, declared, member);
    }
}

/* Write fields into an object that has begun. Proto3 does not encode a zero, an empty string or
 * the first value of an enum. These implicit fields are written all the same, so that a search
 * finds them. They are sorted as the encoded fields in `rest` are, so the two lists are merged. */
static void members_put(struct printer *p, const struct proto_type *type, struct fields rest,
                        bool is_first)
{
    const struct proto_field *implicit = type != NULL ? type->implicit : NULL;

    for (; (rest.count > 0 || implicit != NULL) && decoding_ok(p->dec); is_first = false) {
        const struct proto_field *declared = implicit;
        struct fields member = {0};
        if (implicit == NULL || (rest.count > 0 && implicit->slot >= rank_of(rest.items))) {
            member = member_take(&rest);
            declared = member.items->declared;
        }
        if (implicit != NULL && declared == implicit) {
            implicit = implicit->next_implicit;
        }

        /* An unknown field has its number as its name. */
        if (declared != NULL) {
            decoding_put_bytes(p->dec, declared->key + is_first, declared->key_len - is_first);
        } else {
            decoding_put(p->dec, is_first ? "\"" : ",\"");
            decoding_put_integer(p->dec, member.items->number);
            decoding_put(p->dec, "\":");
        }
        member_put(p, declared, member);
    }
}

/* ---- well-known types: these return false if the message must be shown as an object ---------- */

/* Write 0, 3, 6 or 9 digits. */
static void fraction_put(struct decoding *dec, int32_t nanos)
{
    char text[NUMBER_TEXT_MAX];
    size_t len = number_write_int64(text, NANOS_MAX + 1 + nanos);

    for (; len > 1 && nanos % 1000 == 0; len -= 3) {
        nanos /= 1000;
    }

    text[0] = '.';
    decoding_put_bytes(dec, text, len > 1 ? len : 0);
}

static bool timestamp_put(struct decoding *dec, int64_t seconds, int32_t nanos)
{
    if (seconds < TIMESTAMP_S_MIN || seconds > TIMESTAMP_S_MAX || nanos < 0 || nanos > NANOS_MAX) {
        return false;
    }

    char text[CALENDAR_SIZE];
    decoding_put(dec, "\"");
    decoding_put_bytes(dec, text, calendar_print(text, seconds, CALENDAR_UTC));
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

    decoding_put(dec, is_negative ? "\"-" : "\"");
    decoding_put_integer(dec, llabs(seconds));
    fraction_put(dec, abs(nanos));
    decoding_put(dec, "s\"");
    return true;
}

/* True if a path can be restored from a list in lowerCamelCase. */
static bool is_snake_case(const uint8_t *path, size_t len)
{
    for (size_t pos = 0; pos < len; pos++) {
        bool has_word = pos + 1 < len && path[pos + 1] >= 'a' && path[pos + 1] <= 'z';
        if (path[pos] == ',' || (path[pos] >= 'A' && path[pos] <= 'Z') ||
            (path[pos] == '_' && !has_word)) {
            return false;
        }
    }
    return len > 0;
}

static bool field_mask_put(struct decoding *dec, struct fields paths)
{
    for (size_t i = 0; i < paths.count; i++) {
        if (!is_snake_case(paths.items[i].data, paths.items[i].value)) {
            return false;
        }
    }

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

__attribute__((noinline)) static bool any_put(struct printer *p, struct wire_field url,
                                              struct wire_field value)
{
    const struct proto_type *type = proto_type_of_url(p->schema, (const char *)url.data, url.value);
    if (type == NULL) {
        return false;
    }

    decoding_put(p->dec, "{\"@type\":");
    decoding_put_string(p->dec, url.data, url.value);
    if (proto_is_inline_in_any(type)) {
        struct wire_field local[LOCAL_FIELDS];
        struct fields fields = fields_read(p, type, (struct fields){&value, 1}, local);
        members_put(p, type, fields, false);
        fields_release(p, fields);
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
        return timestamp_put(p->dec, (int64_t)first.value, (int32_t)second.value);
    case FORM_DURATION:
        return duration_put(p->dec, (int64_t)first.value, (int32_t)second.value);
    case FORM_FIELD_MASK:
        return field_mask_put(p->dec, member_find(fields, 1));
    case FORM_ANY:
        return any_put(p, first, second);
    case FORM_DECIMAL:
        return first.value > 0 &&
               decimal_put(p->dec, (int32_t)last_of(member_find(fields, 3)).value, first.data,
                           first.value);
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

    struct wire_field local[LOCAL_FIELDS];
    struct fields fields = fields_read(p, type, parts, local);
    p->depth++;
    if (!well_known_put(p, type, fields)) {
        decoding_put(p->dec, "{");
        members_put(p, type, fields, true);
        decoding_put(p->dec, "}");
    }
    p->depth--;
    fields_release(p, fields);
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
    if (type->nested[index]->form == FORM_MAP_ENTRY) {
        decoding_fail(dec, "the message index names the entries of a map, so the producer used "
                           "another form of the schema");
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

    /* A message of no bytes can have thousands of implicit fields. */
    dec->out_max += proto_implicit_bytes(schema);

    struct wire_field whole = {.wire = WIRE_BYTES, .value = dec->in.left, .data = dec->in.at};
    (void)cursor_copy(&dec->in, NULL, whole.value);
    message_put(&(struct printer){.dec = dec, .schema = schema}, type, (struct fields){&whole, 1});
}
