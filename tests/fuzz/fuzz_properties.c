/* fuzz_properties.c -- fuzzes a line of the properties of a mirror or a forwarder. */
#include <string.h>

#include "fuzz.h"
#include "plugins/forwarder_kafka/property_line.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    char *line = strndup(len == 0 ? "" : (const char *)data, len), *key, *value;

    FUZZ_EXPECT(line != NULL);
    bool valid = fwd_property_split(line, &key, &value);
    FUZZ_EXPECT((key == NULL) == (value == NULL) && (valid || key == NULL));

    if (key != NULL && value != NULL) {
        FUZZ_EXPECT(key[0] != '\0' && key[0] != '#' && strpbrk(key, "=: \t") == NULL);
        FUZZ_EXPECT(strspn(value, " \t\r\n") == 0 && strlen(key) + strlen(value) < len);
    }

    free(line);
    return 0;
}
