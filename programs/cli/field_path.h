/* field_path.h -- finds a field of a record's JSON, for --key-field and --columns. */
#ifndef STREAMIT_CLI_FIELD_PATH_H
#define STREAMIT_CLI_FIELD_PATH_H

#include "lib/serde/jtree.h"

/* Follow a path such as customer.city or items.0.price. A name may have dots of its own.
 * @return NULL if there is no such field, or `json` is NULL */
const struct jnode *field_path_find(const struct jnode *json, const char *path);

#endif /* STREAMIT_CLI_FIELD_PATH_H */
