/* json_schema.h -- validates JSON against a JSON Schema, drafts 4 to 2020-12.
 *
 * As in the registry, the keywords of all drafts count in each draft, and a schema without $schema
 * is of draft 7. `format` is checked up to draft 7; later drafts define it as an annotation.
 *
 * Schemas and values are untrusted. A value is accepted only if it was shown to fit. It is refused,
 * with the reason, if that exceeds a limit or needs a keyword that cannot be checked, such as a $ref
 * without a target.
 */
#ifndef STREAMIT_LIB_SERDE_JSON_SCHEMA_H
#define STREAMIT_LIB_SERDE_JSON_SCHEMA_H

#include <jansson.h>

#include "lib/serde/jtree.h"
#include "streamit/status.h"

/* It does not change after json_schema_new, so threads can share it. */
struct json_schema;

/* Compile a schema. Its records can be read without it, so an invalid one is no error here:
 * json_schema_validate reports it.
 * @param text        borrowed: a string, or NULL if the registry has sent none
 * @param references  borrowed: an object with the name and the text of each reference, or NULL
 * @param bytes       out: about the memory that it uses */
struct json_schema *json_schema_new(const json_t *text, const json_t *references, size_t *bytes);
/* NULL is allowed. */
void json_schema_free(struct json_schema *schema);

/* @param value  from jtree_parse with JTREE_STRICT
 * @return STI_OK, or STI_E_INVALID_ARGUMENT with the field and the reason @thread any */
[[nodiscard]] int json_schema_validate(const struct json_schema *schema, const struct jnode *value,
                                       struct sti_err *err);

#endif /* STREAMIT_LIB_SERDE_JSON_SCHEMA_H */
