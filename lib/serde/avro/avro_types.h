/* avro_types.h -- the types of a parsed Avro schema, for its decoder and its encoder. */
#ifndef STREAMIT_CLI_AVRO_TYPES_H
#define STREAMIT_CLI_AVRO_TYPES_H

#include <avro.h>

#include "lib/serde/decoding.h"

/* libavro drops logical types and defaults, so each type is paired with its JSON. */
struct type {
    avro_schema_t avro;
    json_t *json;
};

struct writer_schema {
    struct type all;     /* the record that contains the references and `root` */
    struct type root;    /* borrowed from `all` */
    json_t *definitions; /* the JSON of each named type, by definition_key */
};

/* The number of fields or branches; 1 for an array or a map. */
size_t type_child_count(struct type type);
/* The type of a field, a branch or the items. A name is replaced by its definition.
 * @param index  below type_child_count */
struct type type_child(const struct writer_schema *schema, struct type type, size_t index);
/* The full name of a named type, or else a word such as "long" or "map". It is borrowed. */
const char *type_name(struct type type);
/* True if a union has several branches besides null. Its JSON then names the branch. */
bool type_is_choice(struct type type);

#endif /* STREAMIT_CLI_AVRO_TYPES_H */
