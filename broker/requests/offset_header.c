/* offset_header.c -- see offset_header.h. */
#include "broker/requests/offset_header.h"

#include <string.h>

#include "lib/base/units.h"
#include "streamit/broker.h"

int64_t broker_offset_header_parse(const struct sti_record *record)
{
    const uint8_t *pos = record->headers;
    const uint8_t *end = pos + record->headers_len;
    const char *name;
    uint32_t name_len;
    const uint8_t *value;
    int64_t len;
    int64_t offset = -1;

    while (sti_record_header_next(&pos, end, &name, &name_len, &value, &len) == STI_OK) {
        if (name_len != strlen(STI_EXPECTED_OFFSET_HEADER) ||
            memcmp(name, STI_EXPECTED_OFFSET_HEADER, name_len) != 0) {
            continue;
        }

        /* A value that is null or too long leaves the text empty, and so fails the check. */
        char text[sizeof "9223372036854775807"] = "";
        if (len > 0 && len < (int64_t)sizeof text) {
            memcpy(text, value, (size_t)len);
        }
        if ((int64_t)strspn(text, "0123456789") != len || !units_parse(NULL, text, &offset)) {
            offset = -1;
        }
    }

    return offset;
}
