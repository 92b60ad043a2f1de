/* field_path.h -- finds a field of a record's JSON, for --key-field and --columns. */
#ifndef STREAMIT_CLI_FIELD_PATH_H
#define STREAMIT_CLI_FIELD_PATH_H

#include "lib/serde/jtree.h"

/* Follow a path such as customer.city or items.0.price. A name may have dots of its own.
 * @param lacks_index  NULL, or set if the path has a name where the JSON has an array
 * @return NULL if there is no such field, or `json` is NULL */
const struct jnode *field_path_find(const struct jnode *json, const char *path, bool *lacks_index);

/* Append a field as a key. A string loses its quotes, equal numbers get the same digits, and anything
 * else stays JSON. */
void field_key_put(struct buffer *out, const struct jnode *field);

#endif /* STREAMIT_CLI_FIELD_PATH_H */
