/* fields.h -- which JSON the top fields of a schema accept, for input without types, such as CSV.
 *
 * The result only chooses how a text is written as JSON. The encoder decides whether that fits.
 */
#ifndef STREAMIT_LIB_SERDE_FIELDS_H
#define STREAMIT_LIB_SERDE_FIELDS_H

#include <stdbool.h>
#include <stddef.h>

enum serde_accepts {
    ACCEPTS_NULL = 1 << 0,
    ACCEPTS_BOOLEAN = 1 << 1,
    ACCEPTS_NUMBER = 1 << 2,
    ACCEPTS_TEXT = 1 << 3,      /* any string */
    ACCEPTS_WORD = 1 << 4,      /* a string of some form, such as a date or a symbol */
    ACCEPTS_CONTAINER = 1 << 5, /* an object or an array */
    ACCEPTS_FRACTION = 1 << 6   /* with ACCEPTS_NUMBER: not only whole numbers */
};

/* For serde_codec.fields, which sets the other members. They are zero before. */
struct serde_field {
    const char *name;
    unsigned accepts; /* 0: the schema has no such field, or does not give its type */
    int time_digits;  /* of a timestamp: a number with fewer digits is before 1974; otherwise 0 */

    /* Only for a JSON Schema. The other encoders have defaults, and refuse unknown fields. */
    bool is_optional, is_unknown;
    /* In place of `name`, the schema has this one, which is all of it or its part before a dot, if
     * case is ignored. Borrowed from the schema; or NULL. */
    const char *similar;
};

/* ---- for schema.c */

struct writer_schema;
struct proto_schema;
struct json_schema;

void fields_of_avro(const struct writer_schema *schema, struct serde_field *fields, size_t count);
/* The fields are those of the first message. */
void fields_of_protobuf(const struct proto_schema *schema, struct serde_field *fields,
                        size_t count);
void fields_of_json_schema(const struct json_schema *schema, struct serde_field *fields,
                           size_t count);

#endif /* STREAMIT_LIB_SERDE_FIELDS_H */
