/* schemas.h -- keeps a record from being read with another schema in the target.
 *
 * Records are copied unchanged, with the schema IDs of the source. If the target has a registry of
 * its own, an ID may mean something else there, now or later. So the topics _schemas of both clusters
 * are compared. They are read only when a record may have an ID, and that of the source only if the
 * target has that ID, or can give it out.
 */
#ifndef STREAMIT_MIRROR_SCHEMAS_H
#define STREAMIT_MIRROR_SCHEMAS_H

#include "mirror.h"

#define SCHEMAS_TOPIC "_schemas"

/* Check the key and the value of a record. This may wait, and then releases state_lock. Only the
 * thread that copies records calls it.
 * @return STI_OK; STI_E_ALREADY_EXISTS if an ID may mean another schema in the target; or why a
 * topic _schemas cannot be read */
[[nodiscard]] int schemas_check_record(struct mirror *m, struct partition *part,
                                       const struct sti_record *record, struct sti_err *err);
/* Check that the target has every ID of the source, with the same schema. Call it without
 * state_lock. @return as above */
[[nodiscard]] int schemas_check_all(struct mirror *m, struct sti_err *err);
void schemas_free(struct mirror *m);

#endif /* STREAMIT_MIRROR_SCHEMAS_H */
