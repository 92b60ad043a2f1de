/* fuzz_offset_header.c -- fuzzes the parser of the header streamit-expected-offset. The input is
 * used twice: as the encoded headers of a record, and as the value of that header. */
#include <string.h>

#include "broker/requests/offset_header.h"
#include "fuzz.h"
#include "streamit/broker.h"

enum { DIGITS_MAX = 19, VALUE_MAX = 100, NAME_LEN = sizeof STI_EXPECTED_OFFSET_HEADER - 1 };

static int64_t parse(const uint8_t *headers, size_t len)
{
    return broker_offset_header_parse(
        &(struct sti_record){.headers = headers, .headers_len = (uint32_t)len});
}

static int64_t expected_result(const uint8_t *value, size_t len)
{
    uint64_t number = 0;
    for (size_t i = 0; i < len; i++) {
        if (i == DIGITS_MAX || value[i] < '0' || value[i] > '9') {
            return -1;
        }
        number = number * 10 + (uint64_t)(value[i] - '0');
    }
    return len == 0 || number > INT64_MAX ? -1 : (int64_t)number;
}

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    uint8_t header[2 * VALUE_MAX];

    FUZZ_EXPECT(parse(data, len) >= -1);
    len = len < VALUE_MAX ? len : VALUE_MAX;
    size_t pos = sti_varint_put(header, NAME_LEN);
    memcpy(header + pos, STI_EXPECTED_OFFSET_HEADER, sizeof STI_EXPECTED_OFFSET_HEADER);
    pos += NAME_LEN;
    pos += sti_varint_put(header + pos, (int64_t)len);
    memcpy(header + pos, data, len);
    FUZZ_EXPECT(parse(header, pos + len) == expected_result(data, len));
    return 0;
}
