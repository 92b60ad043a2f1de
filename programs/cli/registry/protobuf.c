/* protobuf.c -- decodes a Protobuf message without its schema.
 *
 * The encoding does not say whether a field with a length is text, a message or bytes. It is shown
 * as the first of these that fits. A field that occurs several times becomes an array.
 */
#include <endian.h>
#include <stdlib.h>

#include "decoding.h"
#include "lib/base/escape.h"

enum { WIRE_VARINT = 0, WIRE_FIXED64 = 1, WIRE_BYTES = 2, WIRE_FIXED32 = 5 };

struct field {
    uint32_t number, wire;
    uint64_t value;     /* the number, or the length of the bytes */
    const uint8_t *end; /* of the field in the input */
};

static bool field_read(struct cursor *in, struct field *field)
{
    uint64_t tag = cursor_get_uvarint(in);
    *field = (struct field){.number = (uint32_t)(tag >> 3), .wire = tag & 7};

    switch (field->wire) {
    case WIRE_VARINT:
        field->value = cursor_get_uvarint(in);
        break;
    case WIRE_BYTES:
        field->value = cursor_get_uvarint(in);
        (void)cursor_copy(in, NULL, field->value);
        break;
    case WIRE_FIXED32:
    case WIRE_FIXED64:
        (void)cursor_copy(in, &field->value, field->wire == WIRE_FIXED32 ? 4 : 8);
        field->value = le64toh(field->value);
        break;
    default:
        return false;
    }

    field->end = in->at;
    return !in->failed && field->number > 0 && tag <= UINT32_MAX;
}

/* @return false if the bytes are not a message. Nested messages are not checked. */
static bool fields_count(struct cursor in, size_t *count)
{
    struct field field;

    for (*count = 0; in.left > 0; ++*count) {
        if (!field_read(&in, &field)) {
            return false;
        }
    }
    return true;
}

/* By number, then in the order of the input. */
static int field_compare(const void *left, const void *right)
{
    const struct field *a = left, *b = right;

    if (a->number != b->number) {
        return a->number < b->number ? -1 : 1;
    }
    return (a->end > b->end) - (a->end < b->end);
}

static bool is_text(const uint8_t *data, size_t len)
{
    for (size_t pos = 0; pos < len;) {
        uint32_t point = 0;
        size_t used = utf8_decode(data + pos, len - pos, &point);
        bool is_control = point < ' ' && point != '\t' && point != '\n' && point != '\r';
        if (used == 0 || is_control) {
            return false;
        }
        pos += used;
    }
    return true;
}

static void message_put(struct decoding *dec, struct cursor in, size_t count, int depth);

static void bytes_put(struct decoding *dec, const uint8_t *data, size_t len, int depth)
{
    struct cursor in = cursor_of_bytes(data, len);
    size_t count = 0;
    bool fits_message = len > 0 && depth < DECODING_DEPTH_MAX && fields_count(in, &count);

    /* The tags of field 1 look like a tab or a newline, with which text seldom begins. */
    bool begins_with_tag = fits_message && data[0] < ' ';

    if (!begins_with_tag && is_text(data, len)) {
        decoding_put_string(dec, data, len);
    } else if (fits_message) {
        message_put(dec, in, count, depth + 1);
    } else {
        decoding_put(dec, "{\"base64\":");
        decoding_put_base64(dec, data, len);
        decoding_put(dec, "}");
    }
}

static void value_put(struct decoding *dec, const struct field *field, int depth)
{
    char text[24];

    if (field->wire == WIRE_VARINT) {
        decoding_put_integer(dec, (int64_t)field->value);
    } else if (field->wire == WIRE_BYTES) {
        bytes_put(dec, field->end - field->value, field->value, depth);
    } else {
        /* Only the schema says whether these bits are an integer or a floating-point number. */
        (void)snprintf(text, sizeof text, "\"0x%0*llx\"", field->wire == WIRE_FIXED32 ? 8 : 16,
                       (unsigned long long)field->value);
        decoding_put(dec, text);
    }
}

/* Write a message in which fields_count has found `count` fields. */
static void message_put(struct decoding *dec, struct cursor in, size_t count, int depth)
{
    struct field *fields = calloc(count + 1, sizeof *fields); /* the last has number 0 */
    if (fields == NULL) {
        decoding_fail(dec, "out of memory");
        return;
    }

    for (size_t i = 0; i < count; i++) {
        (void)field_read(&in, &fields[i]);
    }
    qsort(fields, count, sizeof *fields, field_compare);

    decoding_put(dec, "{");
    for (size_t i = 0; i < count && decoding_ok(dec); i++) {
        bool is_first = i == 0 || fields[i - 1].number != fields[i].number;
        bool is_last = fields[i + 1].number != fields[i].number;

        decoding_put(dec, i > 0 ? "," : "");
        if (is_first) {
            decoding_put(dec, "\"");
            decoding_put_integer(dec, fields[i].number);
            decoding_put(dec, is_last ? "\":" : "\":[");
        }

        value_put(dec, &fields[i], depth);
        decoding_put(dec, is_last && !is_first ? "]" : "");
    }
    decoding_put(dec, "}");

    free(fields);
}

void decode_protobuf(struct decoding *dec)
{
    /* The indexes select a message type of the schema. Their count is a zigzag number. */
    uint64_t indexes = cursor_get_uvarint(&dec->in) / 2;
    for (uint64_t i = 0; i < indexes && decoding_ok(dec); i++) {
        (void)cursor_get_uvarint(&dec->in);
    }

    struct cursor message = cursor_split(&dec->in, dec->in.left);
    size_t count = 0;
    if (!fields_count(message, &count)) {
        decoding_fail(dec, "the data is not a Protobuf message, or has a group");
        return;
    }

    message_put(dec, message, count, 0);
}
