/* id.c -- reads and writes the id of a record's schema, as Confluent's serializers do.
 *
 *     before the payload   0, the number in 4 bytes, Protobuf's message indexes
 *     in a header          the same; or 1, the GUID in 16 bytes, Protobuf's message indexes
 */
#include <stdio.h>

#include "json_out.h"
#include "lib/base/cursor.h"
#include "serde.h"

enum { MAGIC_NUMBER, MAGIC_GUID };

const char *const serde_id_headers[SERDE_PARTS] = {"__key_schema_id", "__value_schema_id"};

/* @return the number of bytes of the id at the start of `data`; 0 if there is none */
static size_t id_read(const uint8_t *data, size_t len, bool may_be_guid, struct serde_id *out)
{
    if (len >= 5 && data[0] == MAGIC_NUMBER) {
        struct cursor in = cursor_of_bytes(data + 1, len - 1);
        out->number = cursor_get32(&in);
        return 5;
    }
    if (may_be_guid && len > SERDE_GUID_BYTES && data[0] == MAGIC_GUID) {
        out->is_guid = true;
        memcpy(out->guid, data + 1, SERDE_GUID_BYTES);
        return 1 + SERDE_GUID_BYTES;
    }
    return 0;
}

/* Get the value of the last header with a name. @return its length; 0 if there is none */
static size_t header_find(const struct sti_record *record, const char *wanted, const uint8_t **out)
{
    const uint8_t *pos = record->headers, *end = pos + record->headers_len, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;
    size_t wanted_len = strlen(wanted), found_len = 0;

    while (pos < end &&
           sti_record_header_next(&pos, end, &name, &name_len, &value, &value_len) == STI_OK) {
        if (name_len == wanted_len && memcmp(name, wanted, wanted_len) == 0) {
            *out = value;
            found_len = value_len > 0 ? (size_t)value_len : 0;
        }
    }
    return found_len;
}

bool serde_id_find(const struct sti_record *record, enum expression_subject part,
                   struct serde_framed *out)
{
    const uint8_t *data = part == SUBJECT_KEY ? record->key : record->value, *header = NULL;
    size_t len = part == SUBJECT_KEY ? record->key_len : record->value_len;

    *out = (struct serde_framed){.payload = data, .payload_len = len};
    if (data == NULL) {
        return false;
    }

    size_t header_len =
        record->header_count > 0 ? header_find(record, serde_id_headers[part], &header) : 0;
    size_t used = id_read(header, header_len, true, &out->id);
    if (used > 0) {
        out->is_in_header = true;
        out->indexes = header + used;
        out->indexes_len = header_len - used;
        return true;
    }

    used = id_read(data, len, false, &out->id);
    out->payload += used;
    out->payload_len -= used;
    return used > 0;
}

int serde_id_compare(const struct serde_id *a, const struct serde_id *b)
{
    if (a->is_guid != b->is_guid) {
        return a->is_guid - b->is_guid;
    }
    return a->is_guid ? memcmp(a->guid, b->guid, SERDE_GUID_BYTES)
                      : (a->number > b->number) - (a->number < b->number);
}

static bool has_dash_before(size_t byte)
{
    return byte == 4 || byte == 6 || byte == 8 || byte == 10;
}

static const char hex_digits[] = "0123456789abcdef";

const char *serde_id_format(const struct serde_id *id, char out[SERDE_ID_TEXT_SIZE])
{
    char *at = out;

    for (size_t i = 0; id->is_guid && i < SERDE_GUID_BYTES; i++) {
        if (has_dash_before(i)) {
            *at++ = '-';
        }
        *at++ = hex_digits[id->guid[i] >> 4];
        *at++ = hex_digits[id->guid[i] & 15];
    }
    at += id->is_guid ? 0 : number_write_uint64(out, id->number);
    *at = '\0';
    return out;
}

bool serde_guid_parse(const char *text, size_t len, struct serde_id *out)
{
    *out = (struct serde_id){.is_guid = true};
    if (len != SERDE_ID_TEXT_SIZE - 1) {
        return false;
    }

    for (size_t i = 0; i < (size_t)2 * SERDE_GUID_BYTES; i++, text++) {
        if (i % 2 == 0 && has_dash_before(i / 2) && *text++ != '-') {
            return false;
        }

        const char *digit = memchr(hex_digits, *text >= 'A' ? *text | 0x20 : *text, 16);
        if (digit == NULL) {
            return false;
        }
        out->guid[i / 2] = (uint8_t)(out->guid[i / 2] << 4 | (digit - hex_digits));
    }
    return true;
}

/* Move the message indexes at `start` of `out` to the end of `header`. */
static void indexes_move(struct buffer *out, size_t start, struct buffer *header)
{
    struct cursor in = cursor_of_bytes(out->data + start, out->len - start);

    for (uint64_t count = cursor_get_uvarint(&in) / 2; count > 0; count--) {
        (void)cursor_get_uvarint(&in);
    }
    buffer_put(header, out->data + start, out->len - start - in.left);
    memmove(out->data + start, in.at, in.left);
    out->len = start + in.left;
}

int serde_encode(const struct serde_schema *schema, const struct serde_value *value,
                 struct buffer *out, struct buffer *header, struct sti_err *err)
{
    struct buffer *named = header != NULL ? header : out;
    if (value->id.is_guid) {
        buffer_put8(named, MAGIC_GUID);
        buffer_put(named, value->id.guid, SERDE_GUID_BYTES);
    } else {
        buffer_put8(named, MAGIC_NUMBER);
        buffer_put32(named, value->id.number);
    }

    (void)json_reserve(out, 1); /* so that an empty payload is not taken for null */
    size_t start = out->len;
    int rc = schema->codec->encode(schema, value->message, value->json, out, err);
    if (rc == STI_OK && !out->failed && header != NULL && schema->is_protobuf) {
        indexes_move(out, start, header);
    }
    if (rc == STI_OK && (out->failed || named->failed)) {
        rc = sti_err_set(err, STI_E_NO_MEMORY, "out of memory");
    }

    char id[SERDE_ID_TEXT_SIZE];
    return rc == STI_OK ? rc : sti_err_wrap(err, rc, "schema %s", serde_id_format(&value->id, id));
}
