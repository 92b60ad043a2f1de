/* fuzz_properties.c -- fuzzes a line of the file that streamit-mirror reads with --from-config. */
#include <string.h>

#include "fuzz.h"
#include "programs/mirror/properties.h"

int LLVMFuzzerTestOneInput(const uint8_t *data, size_t len)
{
    char *line = strndup(len == 0 ? "" : (const char *)data, len), *key, *value;

    FUZZ_EXPECT(line != NULL);
    bool valid = properties_split(line, &key, &value);
    FUZZ_EXPECT((key == NULL) == (value == NULL) && (valid || key == NULL));

    if (key != NULL && value != NULL) {
        FUZZ_EXPECT(key[0] != '\0' && key[0] != '#' && strchr(key, '=') == NULL);
        FUZZ_EXPECT(strspn(value, " \t\r\n") == 0 && strlen(key) + strlen(value) < len);
    }

    free(line);
    return 0;
}
