/* copied_offsets.h -- lets a mirror store the offsets of a plugin's group in the topics it copies.
 *
 * The members of such a group live as long as their nodes. They may read other topics while the
 * copies wait for a takeover, so they must not keep the mirror out. But a plugin that reads a copy
 * itself would skip records with the offsets of another cluster, also if it is just restarting.
 *
 * @thread strand of the group's shard
 */
#ifndef STREAMIT_BROKER_GROUPS_COPIED_OFFSETS_H
#define STREAMIT_BROKER_GROUPS_COPIED_OFFSETS_H

#include "broker/groups/shard.h"

/* True if the group is a plugin's, and all topics of the commit have append.mode=mirror. */
bool group_commits_copies(struct broker *broker, const struct consumer_group *group,
                          const struct sti_group_call *call);
/* Check that the plugin neither reads nor has read these topics.
 * @return STI_OK, STI_E_PRECONDITION */
[[nodiscard]] int group_copies_check(struct broker *broker, const struct consumer_group *group,
                                     const struct sti_group_call *call, struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_COPIED_OFFSETS_H */
