/* retention_unit.h -- the rule for numbers without a unit in settings that say how much is kept.
 *
 * `retention_ms = 30` is far more often meant as days than as milliseconds, and 0 as "no limit".
 * The configuration refuses such a value, and the command warns of it. Any thread.
 */
#ifndef STREAMIT_LIB_BASE_RETENTION_UNIT_H
#define STREAMIT_LIB_BASE_RETENTION_UNIT_H

#include "streamit/status.h"

/* Check the value of an option (retention_ms) or of a topic setting (retention.ms). Other keys pass,
 * and so do values that are no numbers.
 * @return STI_OK; STI_E_CONFIG for less than an hour or 1 MB without a unit. The message does not
 * name the key */
[[nodiscard]] int retention_unit_check(const char *key, const char *value, struct sti_err *err);

#endif /* STREAMIT_LIB_BASE_RETENTION_UNIT_H */
