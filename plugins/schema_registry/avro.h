/* avro.h -- a parsed Avro schema, for the registry and for the codec in lib/serde/avro. The source
 * of the rules is the Avro specification 1.12: https://avro.apache.org/docs/1.12.0/specification/
 *
 * The registry gets only what schema resolution needs. The members that are marked "for values" are
 * zero unless avro_parse was asked for them.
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

enum avro_logical {
    AVRO_PLAIN,
    AVRO_DATE,
    AVRO_TIME_MILLIS,
    AVRO_TIME_MICROS,
    AVRO_TIMESTAMP_MILLIS,
    AVRO_TIMESTAMP_MICROS,
    AVRO_TIMESTAMP_NANOS,
    AVRO_LOCAL_MILLIS,
    AVRO_LOCAL_MICROS,
    AVRO_LOCAL_NANOS,
    AVRO_UUID,
    AVRO_DURATION,
    AVRO_DECIMAL,
    AVRO_BIG_DECIMAL,     /* bytes that contain the digits, and then the scale */
    AVRO_VARIABLE_DECIMAL /* Debezium's record of the scale, and then the digits */
};

enum { AVRO_SCALE_MAX = 1000 };

/* A field or a symbol, as values need it. */
struct avro_member {
    const char *name; /* first, so that sr_string_order sorts members */
    size_t name_len;
    size_t index;      /* in the order of the schema's text, which is that of the encoding */
    const char *label; /* the JSON of a symbol; of a field, what precedes its value: ,"name": */
    size_t label_len;
    const struct avro_type *type; /* of a field */
    const char *default_json;     /* of a field; NULL if it has none */
    const void *default_value;    /* what the codec has made of that */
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
    enum avro_logical logical; /* for values */
    const char *full_name;     /* of a type without a name: that of its kind, such as "array" */

    /* A record, enum or fixed. */
    const char *name;               /* without the namespace; NULL for other types */
    struct avro_names aliases;      /* full names */
    const struct avro_type *before; /* the named type that the same text defines before this one */

    /* For values. */
    struct avro_member *members, *sorted_members; /* of a record or an enum */
    int32_t scale, precision;                     /* of a decimal; precision 0: any */
    uint64_t shape; /* of a named type: a hash of all that decides how its values are read */

    size_t count; /* of fields, symbols or branches; the size of a fixed */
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

/* Like the slots `parse` and `free` of sr_avro, but `format` stays NULL.
 * @param for_values  add all that is needed to read and write values */
[[nodiscard]] int avro_parse(const struct sr_input *input, bool for_values,
                             struct sr_budget *budget, struct sr_schema **out, struct sti_err *err);
void avro_free(struct sr_schema *schema);

/* Give a complete type the logical type that its JSON names. One that is unknown or invalid is
 * ignored, as the specification demands. */
void avro_logical_parse(const json_t *json, struct avro_type *type);

/* @return the name of a logical type; NULL for AVRO_PLAIN */
const char *avro_logical_name(enum avro_logical logical);

#endif
