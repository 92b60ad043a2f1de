/* internal.h -- what the files of the Avro codec share. The types are those of the registry's
 * parser, so each schema that it accepts has the same meaning here. */
#ifndef STREAMIT_LIB_SERDE_AVRO_INTERNAL_H
#define STREAMIT_LIB_SERDE_AVRO_INTERNAL_H

#include "lib/serde/encoding.h"
#include "lib/serde/jtree.h"
#include "plugins/schema_registry/avro.h"

/* It does not change after writer_schema_new, so threads can share it. */
struct writer_schema {
    const struct avro_type *root;
    struct sr_reference *parsed; /* the references, and then the schema */
    size_t parsed_count;
    struct buffer defaults_text; /* an array of the defaults of all fields */
    struct jtree defaults;
};

/* True if a union has several branches besides null. Its JSON then names the branch. */
static inline bool union_is_choice(const struct avro_type *type)
{
    return type->count > 2 || (type->count == 2 && type->branches[0]->kind != AVRO_NULL &&
                               type->branches[1]->kind != AVRO_NULL);
}

static inline void long_write(struct buffer *out, int64_t value)
{
    buffer_put_uvarint(out, encoding_zigzag(value));
}

static inline void sized_write(struct buffer *out, const void *data, size_t len)
{
    long_write(out, (int64_t)len);
    buffer_put(out, data, len);
}

/* ---- logical.c */

/* Write an int or long as the date or time that its type names. One out of range stays a number. */
void logical_put_time(struct decoding *dec, const struct avro_type *type, int64_t value);
/* Write bytes or a fixed as a decimal, UUID or duration if its type says so, else in Base64. */
void logical_put_bytes(struct decoding *dec, const struct avro_type *type, const uint8_t *data,
                       size_t len);
/* Decode Debezium's record as a decimal. @return false, with nothing read, if that fails */
bool logical_decode_variable(struct decoding *dec);

/* These are the reverse. They return false if the value does not fit, and may have written a part
 * of it. logical_write_bytes writes no length. A long decimal adds its cost to `*steps`. */
bool logical_parse_time(const struct avro_type *type, const struct jnode *string, int64_t *out);
bool logical_write_bytes(struct buffer *out, const struct avro_type *type,
                         const struct jnode *value, size_t *steps);
bool logical_write_variable(struct buffer *out, const struct jnode *value, size_t *steps);
bool logical_parse_uuid(const struct jnode *string, uint8_t out[16]);
/* True if bytes are a value of the logical type, such as a decimal within its precision. */
bool logical_bytes_fit(const struct avro_type *type, const uint8_t *data, size_t len,
                       size_t *steps);

/* Describe the values of a logical type, for an error message. */
void logical_describe(const struct avro_type *type, char *out, size_t size);

#endif /* STREAMIT_LIB_SERDE_AVRO_INTERNAL_H */
