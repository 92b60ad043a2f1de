/* avro.h -- a parsed Avro schema. It has only what schema resolution needs; docs, logical types and
 * the values of defaults are in the stored text. The source of the rules is the Avro specification
 * 1.12: https://avro.apache.org/docs/1.12.0/specification/
 */
#ifndef SCHEMA_REGISTRY_AVRO_H
#define SCHEMA_REGISTRY_AVRO_H

#include "work.h"

enum avro_kind {
    AVRO_NULL,
    AVRO_BOOLEAN,
    AVRO_INT,
    AVRO_LONG,
    AVRO_FLOAT,
    AVRO_DOUBLE,
    AVRO_BYTES,
    AVRO_STRING, /* the last primitive type */
    AVRO_RECORD,
    AVRO_ENUM,
    AVRO_FIXED,
    AVRO_ARRAY,
    AVRO_MAP,
    AVRO_UNION
};

/* A sorted set of names. */
struct avro_names {
    const char **names;
    size_t count;
};

struct avro_field {
    const char *name; /* first, so that sr_string_order sorts fields */
    const struct avro_type *type;
    struct avro_names aliases;
    bool has_default;
};

struct avro_type {
    enum avro_kind kind;
    const char *full_name; /* of a type without a name: that of its kind, such as "array" */

    /* A record, enum or fixed. */
    const char *name;               /* without the namespace; NULL for other types */
    struct avro_names aliases;      /* full names */
    const struct avro_type *before; /* the named type that the same text defines before this one */

    size_t count; /* of fields or branches; the size of a fixed */
    union {
        struct avro_field *fields; /* sorted by name */
        const struct avro_type **branches;
        const struct avro_type *items; /* of an array or a map */
        struct {
            struct avro_names symbols;
            bool has_default;
        };
    };
};

struct avro_schema {
    struct sr_schema base;
    const struct avro_type *root;
    const struct avro_type *last_named; /* leads to all types that the text defines */
    struct sr_arena arena;              /* has everything, also this struct */
};

bool avro_names_have(const struct avro_names *set, const char *name);

/* The slot `can_read` of sr_avro. */
int avro_can_read(const struct sr_schema *reader, const struct sr_schema *writer,
                  struct sr_budget *budget, struct sr_messages *messages, struct sti_err *err);

#endif
