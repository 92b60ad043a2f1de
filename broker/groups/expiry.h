/* expiry.h -- offsets that nobody has used for broker.offsets_retention_ms. Functions run on the
 * strand of their shard. */
#ifndef STREAMIT_BROKER_GROUPS_EXPIRY_H
#define STREAMIT_BROKER_GROUPS_EXPIRY_H

#include "broker/groups/shard.h"

/* True if all offsets of a group are expired. */
static inline bool group_is_expired(const struct consumer_group *group)
{
    return group->expired && group->member_count == 0;
}

/* True if the offsets of a group in one of its topics are expired. */
static inline bool group_topic_is_expired(const struct consumer_group *group,
                                          const struct group_topic *topic)
{
    return group->member_count == 0 ? group->expired : topic->expired && !topic->subscribed;
}

/* Note that a group was used. */
static inline void group_revive(struct consumer_group *group)
{
    group->expired = false;
}

/* Find the expired offsets, and delete those that must go. Free the empty groups of failed calls.
 * @return the time of the next call if it is urgent, or else GROUP_NEVER */
uint64_t group_expire(struct group_shard *shard, uint64_t now);
/* Have group_expire run soon if the client of `payer` is short of memory. */
void group_expiry_hurry(struct group_shard *shard, struct pool_account *payer);
/* Delete the expired offsets of a topic, because its log has none of these positions. */
void group_expire_positions(struct group_shard *shard, struct consumer_group *group,
                            struct group_topic *topic);

#endif /* STREAMIT_BROKER_GROUPS_EXPIRY_H */
