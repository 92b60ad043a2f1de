/* lost_offsets.h -- commits whose records a log may have lost. Functions run on the strand of their
 * shard. */
#ifndef STREAMIT_BROKER_GROUPS_LOST_OFFSETS_H
#define STREAMIT_BROKER_GROUPS_LOST_OFFSETS_H

#include "broker/groups/shard.h"

/* Give the entries of a call their commit epochs, before it is queued. */
void group_set_commit_epochs(struct broker *broker, const struct consumer_group *group,
                             struct sti_group_call *call);
/* Return the commit epoch of a partition if its log may have lost records since, else -1. */
int32_t group_epoch_to_check(struct broker *broker, const struct group_topic *topic,
                             int32_t partition);
/* Like group_fetch_offsets, but no offset is beyond the start of a later loss. After STI_OK
 * the call completes, possibly later, and with STI_E_UNAVAILABLE while a leader is not ready. */
[[nodiscard]] int group_fetch_checked_offsets(struct group_shard *shard,
                                              struct sti_group_call *call, bool stable,
                                              struct sti_err *err);
/* After a power failure of a single node, remove the loaded members of the classic protocol. They
 * would continue at the positions in their memory, and commit those. Call it after a load. */
void group_evict_after_power_loss(struct group_shard *shard);

#endif /* STREAMIT_BROKER_GROUPS_LOST_OFFSETS_H */
