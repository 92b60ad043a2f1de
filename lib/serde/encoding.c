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

int encoding_misfit(const struct encoding_path *path, const struct jnode *value,
                    const char *expected, bool is_base64)
{
    enum { SHOWN_MAX = 47, LOOKED_AT_MAX = 256 };
    struct buffer found = {0};

    if (value->len <= LOOKED_AT_MAX) {
        jnode_put(&found, value);
    }

    bool is_shown = found.len > 0 && found.len <= SHOWN_MAX;
    int rc = encoding_refuse(path, "%.*s does not fit the type %.60s%s",
                             is_shown ? (int)found.len : SHOWN_MAX,
                             is_shown ? (const char *)found.data : "the value", expected,
                             is_base64 ? " (in Base64)" : "");
    free(found.data);
    return rc;
}

bool encoding_real(struct buffer *out, bool is_float, const struct jnode *value)
{
    struct number number;
    union real_bits real;
    double converted;

    if (value->kind == JNODE_NUMBER) {
        if (!number_parse(value->text, value->len, &number) ||
            !number_to_real(&number, is_float, &converted)) {
            return false;
        }
    } else if (jnode_is_text(value, "NaN", 3)) {
        converted = NAN;
    } else if (jnode_is_text(value, "Infinity", 8) || jnode_is_text(value, "-Infinity", 9)) {
        converted = value->text[0] == '-' ? -INFINITY : INFINITY;
    } else {
        return false;
    }

    if (is_float) {
        real.real32 = (float)converted;
    } else {
        real.real64 = converted;
    }

    uint64_t bits = htole64(is_float ? real.bits32 : real.bits64);
    json_put_bytes(out, &bits, is_float ? 4 : 8);
    return true;
}
