/* streamit/schema_id.h -- how a record names its schema, in the forms of Confluent's serializers:
 *
 *     byte 0: 0    bytes 1-4: the id, big-endian
 *     byte 0: 1    bytes 1-16: the GUID
 *
 * These bytes begin the last header __key_schema_id or __value_schema_id. Without such a header,
 * they begin the key or value. For Protobuf, the indexes of the message follow them there.
 * The functions are compiled into the plugin, which links libstreamit-batch.
 */
#ifndef STREAMIT_SCHEMA_ID_H
#define STREAMIT_SCHEMA_ID_H

#include <stdio.h>
#include <string.h>

#include "streamit/nodiscard.h"
#include "streamit/plugin.h"
#include "streamit/record_batch.h"

enum { STI_GUID_LEN = 16, STI_GUID_TEXT_SIZE = 37 };

/* What is not used is zero. Frozen. */
struct sti_schema_id {
    uint32_t number; /* at most INT32_MAX */
    bool has_guid;
    uint8_t guid[STI_GUID_LEN];
};

/* True if both name a schema in the same way. */
static inline bool sti_schema_id_equal(const struct sti_schema_id *a, const struct sti_schema_id *b)
{
    return a->number == b->number && a->has_guid == b->has_guid &&
           memcmp(a->guid, b->guid, STI_GUID_LEN) == 0;
}

/* Write a GUID as a UUID in lower case. @return `text` */
static inline const char *sti_guid_format(const uint8_t *guid, char text[STI_GUID_TEXT_SIZE])
{
    char *at = text;
    int i;

    for (i = 0; i < STI_GUID_LEN; i++) {
        if (i == 4 || i == 6 || i == 8 || i == 10) {
            *at++ = '-';
        }
        *at++ = "0123456789abcdef"[guid[i] >> 4];
        *at++ = "0123456789abcdef"[guid[i] & 15];
    }
    *at = '\0';
    return text;
}

/* Write the GUID, or else the number. @return `text` */
static inline const char *sti_schema_id_format(const struct sti_schema_id *id,
                                               char text[STI_GUID_TEXT_SIZE])
{
    if (id->has_guid) {
        return sti_guid_format(id->guid, text);
    }
    (void)snprintf(text, STI_GUID_TEXT_SIZE, "%u", (unsigned)id->number);
    return text;
}

/* Parse the first bytes of a header, key or value. @return their count; 0 if they name no schema */
static inline size_t sti_schema_id_parse(const uint8_t *data, size_t len, struct sti_schema_id *out)
{
    memset(out, 0, sizeof *out);
    if (len >= 5 && data[0] == 0 && data[1] <= 0x7f) {
        out->number = (uint32_t)(data[1] << 24 | data[2] << 16 | data[3] << 8 | data[4]);
        return 5;
    }
    if (len > STI_GUID_LEN && data[0] == 1) {
        out->has_guid = true;
        memcpy(out->guid, data + 1, STI_GUID_LEN);
        return 1 + STI_GUID_LEN;
    }
    return 0;
}

/* Find the header that names the schema of the key or the value.
 * @return its value, borrowed; NULL if there is none, or if the last one is null */
static inline const uint8_t *sti_schema_id_header(const struct sti_record *record, bool is_key,
                                                  size_t *len)
{
    const char *wanted = is_key ? "__key_schema_id" : "__value_schema_id", *name;
    const uint8_t *pos = record->headers, *value, *found = NULL;
    uint32_t name_len;
    int64_t value_len;

    while (record->header_count > 0 &&
           sti_record_header_next(&pos, record->headers + record->headers_len, &name, &name_len,
                                  &value, &value_len) == STI_OK) {
        if (name_len == strlen(wanted) && memcmp(name, wanted, name_len) == 0) {
            found = value_len < 0 ? NULL : value;
            *len = value_len < 0 ? 0 : (size_t)value_len;
        }
    }
    return found;
}

/* Read the schema of a key or value that is not null.
 * @return STI_OK; STI_E_INVALID_ARGUMENT if the record names none */
STI_NODISCARD static inline int sti_schema_id_read(const struct sti_record *record, bool is_key,
                                                   struct sti_schema_id *out, struct sti_err *err)
{
    const char *field = is_key ? "key" : "value";
    size_t len = 0;
    const uint8_t *header = sti_schema_id_header(record, is_key, &len);

    if (header != NULL && sti_schema_id_parse(header, len, out) == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the header __%s_schema_id has neither a schema id nor a GUID", field);
    }
    if (header == NULL &&
        sti_schema_id_parse(is_key ? record->key : record->value,
                            is_key ? record->key_len : record->value_len, out) == 0) {
        return sti_err_set(err, STI_E_INVALID_ARGUMENT,
                           "the %s does not begin with a zero byte and a schema id", field);
    }
    return STI_OK;
}

#endif /* STREAMIT_SCHEMA_ID_H */
