/* validators.h -- calls the validator that a topic names (streamit/validator.h). */
#ifndef STREAMIT_BROKER_TOPICS_VALIDATORS_H
#define STREAMIT_BROKER_TOPICS_VALIDATORS_H

#include "broker/common/plugin_queue.h"
#include "broker/topics/topics.h"

/* Let the validator of its topic check a produced batch.
 * @param slot  of the running task; a slow check loses it
 * @param wait_ms  out: if not 0, call this again after this time
 * @return STI_OK: append the batch, which may be marked by broker_batch_refuse; STI_E_UNAVAILABLE;
 * an error of broker_partition_check_serving
 * @thread executor */
[[nodiscard]] int broker_validator_check_batch(struct broker_batch *batch,
                                               const struct sti_batch_iter *records,
                                               struct plugin_slot *slot, uint32_t *wait_ms,
                                               struct sti_err *err);
/* Check a change of settings against the validators of this node.
 * @param topic  NULL if it is new
 * @return STI_OK, STI_E_NOT_FOUND (no such instance), STI_E_INVALID_ARGUMENT */
[[nodiscard]] int broker_validator_check_settings(const struct broker *broker,
                                                  const struct catalog_topic *topic,
                                                  const struct catalog_setting *changes,
                                                  uint32_t count, struct sti_err *err);
/* Check that a reload keeps a validator for each topic that has one now.
 * @return STI_OK, STI_E_CONFIG */
[[nodiscard]] int broker_validators_check_reload(struct broker *broker,
                                                 struct reload_bindings planned,
                                                 struct sti_err *err);
/* Update the health condition `validator_missing` soon. @locks any */
void broker_validators_schedule_report(struct broker *broker);
/* The function of the periodic task that does so. */
uint64_t broker_validators_report(void *ctx);

#endif /* STREAMIT_BROKER_TOPICS_VALIDATORS_H */
