/* rows.c -- a record as a row of a result: [offset, timestamp, key, value, ...]. */
#include "internal.h"

#include <stdlib.h>

enum {
    SHOWN_BYTES = 256,      /* of a key or a value in a list */
    PIECE_BYTES = 256 << 10 /* of each part of a whole record */
};

_Static_assert((int)SHOWN_BYTES < (int)CONSOLE_PREVIEW_BYTES, "bytes_of reads one byte more");

json_t *console_hex(const uint8_t *data, size_t len)
{
    static const char digits[] = "0123456789abcdef";
    char *hex = malloc(2 * len + 1);
    if (hex == NULL) {
        return NULL;
    }

    for (size_t i = 0; i < len; i++) {
        hex[2 * i] = digits[data[i] >> 4];
        hex[2 * i + 1] = digits[data[i] & 15];
    }

    json_t *out = json_stringn_nocheck(hex, 2 * len);
    free(hex);
    return out;
}

/* The first bytes as JSON: [length, text], or [length, null, hex digits] if they are not text, or
 * null for NULL. */
static json_t *bytes_of(const uint8_t *data, size_t len)
{
    size_t shown = MIN(len, SHOWN_BYTES), cut = shown;
    if (data == NULL) {
        return json_null();
    }

    while (cut < len && cut > shown - 4 && (data[cut] & 0xc0) == 0x80) {
        cut--; /* do not split a UTF-8 character */
    }

    json_t *text = json_stringn((const char *)data, cut);
    if (text != NULL) {
        return json_pack("[I,o]", (json_int_t)len, text);
    }

    size_t hex_len = MIN(shown, SHOWN_BYTES / 4); /* few bytes fill a line as hex digits */
    return json_pack("[I,n,o]", (json_int_t)len, console_hex(data, hex_len));
}

/* The bytes from `pos` on as JSON: [length of all, hex digits], or null for NULL. */
static json_t *piece_of(const uint8_t *data, size_t len, int64_t pos)
{
    size_t from = (size_t)MIN((uint64_t)pos, len);
    return data == NULL ? json_null()
                        : json_pack("[I,o]", (json_int_t)len,
                                    console_hex(data + from, MIN(len - from, PIECE_BYTES)));
}

json_t *console_row(const struct sti_record *record, int64_t pos)
{
    json_int_t offset = record->offset, timestamp = record->timestamp;

    return pos < 0
               ? json_pack("[I,I,o,o]", offset, timestamp, bytes_of(record->key, record->key_len),
                           bytes_of(record->value, record->value_len))
               : json_pack("[I,I,o,o,o]", offset, timestamp,
                           piece_of(record->key, record->key_len, pos),
                           piece_of(record->value, record->value_len, pos),
                           piece_of(record->headers, record->headers_len, pos));
}

/* The JSON goes into a string, so that the browser does not round its numbers. */
static json_t *decoded_of(const struct sti_serde_part *part)
{
    if (part->status != STI_OK) {
        return json_pack("{s:o,s:b}", "reason", console_text(part->error), "lacks_registry",
                         part->status == STI_E_UNSUPPORTED);
    }
    if (part->json == NULL) {
        return json_object();
    }

    return json_pack("{s:s%,s:b,s:o,s:I,s:o,s:o,s:b,s:o*}", "text", part->json,
                     (size_t)part->json_len, "is_cut", part->json_len < part->whole_json_len,
                     "format", console_text(part->format), "id", (json_int_t)part->schema_id,
                     "guid", console_text(part->guid), "message", console_text(part->message),
                     "lacks_names", (int)part->lacks_names, "warning",
                     part->error[0] != '\0' ? console_text(part->error) : NULL);
}

/* The worker states both lengths, so the bytes are read only as far as they are there. */
static json_t *start_of(const struct sti_serde_part *part)
{
    return bytes_of(part->data, part->data_len > SHOWN_BYTES
                                    ? MAX(part->whole_data_len, part->data_len)
                                    : part->data_len);
}

json_t *console_decoded_row(const struct sti_serde_row *row)
{
    return json_pack("[I,I,o,o,o,o]", (json_int_t)row->offset, (json_int_t)row->timestamp,
                     start_of(&row->key), start_of(&row->value), decoded_of(&row->key),
                     decoded_of(&row->value));
}
