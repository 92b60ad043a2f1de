/* topics.h -- the topics of a group, their offsets, and the assignment of their partitions. */
#ifndef STREAMIT_BROKER_GROUPS_STATE_TOPICS_H
#define STREAMIT_BROKER_GROUPS_STATE_TOPICS_H

#include "broker/groups/state/group.h"

/* Find a topic of the group. @return NULL if there is none */
struct grp_topic *grp_find_topic(const struct grp_group *group, const char *name);
/* Find a partition. `group` may be NULL. @return NULL if it is missing or the topic id differs */
struct grp_partition *grp_find_partition(const struct grp_group *group, const char *topic,
                                         const uint8_t topic_id[16], int32_t index);
/* Check that `payer` has room for grp_topic_put. @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
int grp_topic_check(const struct grp_group *group, const char *name, int32_t count,
                    struct pool_account *payer, struct sti_err *err);
/* Add a topic, or grow it to `count` partitions; `payer` then becomes its owner.
 * @return NULL if memory has run out */
struct grp_topic *grp_topic_put(struct grp_group *group, const char *name, const uint8_t id[16],
                                int32_t count, struct pool_account *payer);
/* Free the topics that are not read and have no offsets. The group must not be `stale`, unless it is
 * being loaded: its subscriptions have no matches then. */
void grp_topics_trim(struct grp_group *group);
/* Remove a topic from the matches of all subscriptions. A group that is being loaded has none. */
void grp_topic_unmatch(struct grp_group *group, const struct grp_topic *topic);
/* Free a deleted topic with its offsets, and take its partitions from their assignees. No subscription
 * may match it. */
void grp_topic_drop(struct grp_group *group, struct grp_topic *topic);
/* Add a topic to the matches of a subscription. @return false if memory has run out */
bool grp_match_add(struct grp_subscription *subscription, struct grp_topic *topic);
/* True if the topic is among the matches of the subscription. */
bool grp_is_matched(const struct grp_subscription *subscription, const struct grp_topic *topic);
/* True if a subscription that is older than the metadata index `added` matches the topic. For those
 * of members, only the known matches count. @param steps  the work is added to it */
bool grp_subscribed_before(const struct grp_group *group, const struct grp_topic *topic,
                           uint64_t added, uint64_t *steps);
/* True if a member subscribes to the topic, or has not released one of its partitions yet. */
bool grp_is_read(const struct grp_topic *topic);
/* One of 64 bits, chosen by a hash that must never change, because the bits are stored. */
uint64_t grp_name_bit(const char *name);
/* True if the partition lacks a start offset. Kafka members choose theirs themselves, and an open
 * transaction may bring one. */
bool grp_needs_start(const struct grp_partition *p);
/* True if a partition of the topic has a committed offset. */
bool grp_has_offsets(const struct grp_topic *topic);
/* True if the group never had a change to store, and has no offsets or pending commits. */
bool grp_is_empty(const struct grp_group *group);
/* True if a partition of the topic has a pending commit. */
bool grp_has_pending_commits(const struct grp_topic *topic);
/* Update `subscribed` in all topics. */
void grp_mark_subscribed(struct grp_group *group);

/* The assignor that most members ask for. */
enum grp_assignor grp_assignor_of(const struct grp_group *group);
/* Call the assignment plugin, and set the target of every partition.
 * @return STI_OK, STI_E_NO_MEMORY, or the error of the plugin */
int grp_assign(struct grp_group *group, const struct sti_binding *assignment, struct sti_err *err);
/* Move partitions towards their targets: revoke them, and assign those that are free. */
void grp_reconcile(struct grp_group *group, uint64_t now_us);
/* Copy the offset, epoch and metadata of a row, whose record is at offset `at` of the log. */
void grp_set_offset(struct grp_partition *partition, const struct sti_group_row *row, int64_t at);
/* The bytes of the metadata of a row. */
size_t grp_metadata_len(const struct sti_group_row *row);
/* Charge exactly the metadata that the partition has, to `payer`. */
void grp_charge_metadata(struct grp_partition *partition, struct pool_account *payer);
/* True if a member has reported that it cannot read one of its partitions. */
bool grp_is_stalled(const struct grp_group *group);
/* True if the member is the assignee of the partition, and already was in `epoch`. */
bool grp_is_assignee(const struct grp_partition *partition, const struct grp_member *member,
                     int32_t epoch);

#endif /* STREAMIT_BROKER_GROUPS_STATE_TOPICS_H */
