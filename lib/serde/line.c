/* line.c -- writes a record as one line of JSON. `streamit produce --format json` reads it back. */
#include <stdlib.h>

#include "json_out.h"
#include "lib/base/escape.h"
#include "lib/base/xalloc.h"
#include "serde.h"

/* Append the end of a member's name, and bytes as its value. */
static void bytes_put(struct buffer *out, const void *data, size_t len)
{
    size_t before = out->len;

    json_put(out, "\":");
    if (data == NULL) {
        json_put(out, "null");
    } else if (!json_put_string(out, data, len)) {
        out->len = before;
        json_put(out, "_base64\":");
        json_put_base64(out, data, len);
    }
}

/* Append the start of a member's name, after a comma. */
static inline void name_put(struct buffer *out, enum expression_subject which)
{
    if (which == SUBJECT_KEY) {
        json_put(out, ",\"key");
    } else {
        json_put(out, ",\"value");
    }
}

/* Append a text that need not be UTF-8: a message may end within a character. */
static void text_put(struct buffer *out, const char *text)
{
    if (!json_put_string(out, text, strlen(text))) {
        char *escaped = xcheck(escape_copy(text));
        (void)json_put_string(out, escaped, strlen(escaped));
        free(escaped);
    }
}

static void part_put(struct buffer *out, struct serde_reader *reader, enum expression_subject which)
{
    const struct serde_part *part = serde_reader_part(reader, which);

    name_put(out, which);
    if (!part->is_json) {
        bytes_put(out, part->data, part->len);
        if (part->err.code != STI_OK) {
            name_put(out, which);
            json_put(out, "_error\":");
            text_put(out, part->err.msg);
        }
        return;
    }

    json_put(out, "\":");
    json_put_bytes(out, part->data, part->len);
    if (part->has_id && part->id.has_guid) {
        char guid[STI_GUID_TEXT_SIZE];
        name_put(out, which);
        json_put(out, "_schema_guid\":");
        text_put(out, sti_schema_id_format(&part->id, guid));
    } else if (part->has_id) {
        name_put(out, which);
        json_put(out, "_schema_id\":");
        json_put_integer(out, part->id.number);
    }

    if (part->message != NULL) {
        name_put(out, which);
        json_put(out, "_message\":");
        text_put(out, part->message);
    }
    if (part->warning != NULL && reader->warn == NULL) {
        name_put(out, which);
        json_put(out, "_warning\":");
        text_put(out, part->warning);
    }
}

static void headers_put(struct buffer *out, const struct sti_record *record)
{
    const uint8_t *pos = record->headers, *end = pos + record->headers_len, *value;
    const char *name;
    uint32_t name_len;
    int64_t value_len;

    for (bool is_first = true; pos < end && sti_record_header_next(&pos, end, &name, &name_len,
                                                                   &value, &value_len) == STI_OK;
         is_first = false) {
        json_put_bytes(out, ",", !is_first);
        json_put(out, "{\"name");
        bytes_put(out, name, name_len);
        json_put(out, ",\"value");
        bytes_put(out, value, value_len < 0 ? 0 : (size_t)value_len);
        json_put(out, "}");
    }
}

void serde_reader_put_json(struct serde_reader *reader, const char *topic, int32_t partition,
                           struct buffer *out)
{
    const struct sti_record *record = reader->record;

    json_put(out, "{\"topic\":");
    text_put(out, topic);
    json_put(out, ",\"partition\":");
    json_put_integer(out, partition);
    json_put(out, ",\"offset\":");
    json_put_integer(out, record->offset);
    json_put(out, ",\"timestamp\":");
    json_put_integer(out, record->timestamp);

    part_put(out, reader, SUBJECT_KEY);
    part_put(out, reader, SUBJECT_VALUE);

    json_put(out, ",\"headers\":[");
    if (record->header_count > 0) {
        headers_put(out, record);
    }
    json_put(out, "]}");
}
