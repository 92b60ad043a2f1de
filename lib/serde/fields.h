/* fields.h -- which JSON the top fields of a schema accept, for input without types, such as CSV.
 *
 * The result only chooses how a text is written as JSON. The encoder decides whether that fits.
 */
#ifndef STREAMIT_LIB_SERDE_FIELDS_H
#define STREAMIT_LIB_SERDE_FIELDS_H

#include <jansson.h>
#include <stddef.h>

enum serde_accepts {
    ACCEPTS_NULL = 1 << 0,
    ACCEPTS_BOOLEAN = 1 << 1,
    ACCEPTS_NUMBER = 1 << 2,
    ACCEPTS_TEXT = 1 << 3,     /* any string */
    ACCEPTS_WORD = 1 << 4,     /* a string of some form, such as a date or a symbol */
    ACCEPTS_CONTAINER = 1 << 5 /* an object or an array */
};

/* For serde_codec.fields, which sets `accepts`. */
struct serde_field {
    const char *name;
    unsigned accepts; /* 0: the schema has no such field, or does not give its type */
};

/* ---- for schema.c */

struct writer_schema;
struct proto_schema;

void fields_of_avro(const struct writer_schema *schema, struct serde_field *fields, size_t count);
/* The fields are those of the first message. */
void fields_of_protobuf(const struct proto_schema *schema, struct serde_field *fields,
                        size_t count);
/* Only references within the text are followed. */
void fields_of_json_schema(const json_t *text, struct serde_field *fields, size_t count);

#endif /* STREAMIT_LIB_SERDE_FIELDS_H */
