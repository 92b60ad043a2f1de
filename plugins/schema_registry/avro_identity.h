/* avro_identity.h -- are two Avro schemas one, although their texts differ? */
#ifndef SCHEMA_REGISTRY_AVRO_IDENTITY_H
#define SCHEMA_REGISTRY_AVRO_IDENTITY_H

#include "format.h"
#include "support.h"

/* Compute a hash that is never 0. It does not depend on the order of attributes or aliases, nor on
 * whether a named type is written out or comes from a reference.
 * @param references  those that the schema was parsed with
 * @return STI_OK; STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
[[nodiscard]] int avro_identity(const struct sr_schema *schema,
                                const struct sr_reference *references, size_t reference_count,
                                const struct sr_hash_key *key, struct sr_budget *budget,
                                uint64_t *out, struct sti_err *err);

#endif
