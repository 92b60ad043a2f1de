/* encoding.c -- the parts of encoding.h that Avro and Protobuf have in common. */
#include "encoding.h"

#include <endian.h>
#include <math.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>

int encoding_refuse(const struct encoding_path *path, const char *format, ...)
{
    char reason[160], field[72] = "";
    va_list args;

    va_start(args, format);
    (void)vsnprintf(reason, sizeof reason, format, args);
    va_end(args);

    for (int i = 0; i < path->depth; i++) {
        size_t len = strlen(field);
        if (path->names[i] != NULL && len + 1 < sizeof field) {
            (void)snprintf(field + len, sizeof field - len, "%s%.40s", len > 0 ? "." : "field ",
                           path->names[i]);
        }
    }
    return sti_err_set(path->err, STI_E_INVALID_ARGUMENT, "%s%s%s", field,
                       field[0] != '\0' ? ": " : "", reason);
}

int encoding_mismatch(const struct encoding_path *path, const json_t *value, const char *expected,
                      bool is_base64)
{
    char found[48] = "";
    if (json_dumpb(value, found, sizeof found - 1,
                   JSON_ENCODE_ANY | JSON_COMPACT | JSON_REAL_PRECISION(15)) >= sizeof found) {
        (void)snprintf(found, sizeof found, "the value");
    }
    return encoding_refuse(path, "%s does not fit the type %.60s%s", found, expected,
                           is_base64 ? " (in Base64)" : "");
}

const char *encoding_text(const json_t *value)
{
    const char *text = json_string_value(value);
    return text != NULL && strlen(text) == json_string_length(value) ? text : "";
}

bool encoding_put_real(struct buffer *out, bool is_float, const json_t *value)
{
    const char *word = json_is_string(value) ? json_string_value(value) : "";
    double number = json_number_value(value);

    if (strcmp(word, "NaN") == 0 || strcmp(word + (word[0] == '-'), "Infinity") == 0) {
        number = strtod(word, NULL);
    } else if (!json_is_number(value) || (is_float && isinf((float)number))) {
        return false;
    }

    union real_bits real = {.real64 = number};
    if (is_float) {
        real.real32 = (float)number;
    }

    uint64_t bits = htole64(is_float ? real.bits32 : real.bits64);
    buffer_put(out, &bits, is_float ? 4 : 8);
    return true;
}
