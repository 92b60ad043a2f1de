/* topics.h -- the topics of a group, their offsets, and the assignment of their partitions. */
#ifndef STREAMIT_BROKER_GROUPS_STATE_TOPICS_H
#define STREAMIT_BROKER_GROUPS_STATE_TOPICS_H

#include "broker/groups/state/group.h"

/* Find a topic of the group. @return NULL if there is none */
struct group_topic *group_find_topic(const struct consumer_group *group, const char *name);
/* Find a partition. `group` may be NULL. @return NULL if it is missing or the topic id differs */
struct group_partition *group_find_partition(const struct consumer_group *group, const char *topic,
                                             const uint8_t topic_id[16], int32_t index);
/* Check that `payer` has room for group_topic_put. @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int group_topic_check(const struct consumer_group *group, const char *name,
                                    int32_t count, struct pool_account *payer, struct sti_err *err);
/* Add a topic, or grow it to `count` partitions; `payer` then becomes its owner.
 * @return NULL if memory has run out */
struct group_topic *group_topic_put(struct consumer_group *group, const char *name,
                                    const uint8_t id[16], int32_t count,
                                    struct pool_account *payer);
/* Free the topics that are not read and have no offsets. The group must not be `stale`, unless it
 * is being loaded: its subscriptions have no matches then. */
void group_topics_trim(struct consumer_group *group);
/* Remove a topic from the matches of all subscriptions. A group that is being loaded has none. */
void group_topic_unmatch(struct consumer_group *group, const struct group_topic *topic);
/* Free a deleted topic with its offsets, and take its partitions from their assignees. No
 * subscription may match it. */
void group_topic_drop(struct consumer_group *group, struct group_topic *topic);
/* Add a topic to the matches of a subscription. */
void group_match_add(struct group_subscription *subscription, struct group_topic *topic);
/* True if the topic is among the matches of the subscription. */
bool group_is_matched(const struct group_subscription *subscription,
                      const struct group_topic *topic);
/* True if a subscription that is older than the metadata index `added` matches the topic. For those
 * of members, only the known matches count. @param steps  the work is added to it */
bool group_subscribed_before(const struct consumer_group *group, const struct group_topic *topic,
                             uint64_t added, uint64_t *steps);
/* True if a member subscribes to the topic, or has not released one of its partitions yet. */
bool group_is_read(const struct group_topic *topic);
/* One of 64 bits, chosen by a hash that must never change, because the bits are stored. */
uint64_t group_name_bit(const char *name);
/* True if the partition lacks a start offset. Kafka members choose theirs themselves, and an open
 * transaction may bring one. */
bool group_needs_start(const struct group_partition *p);
/* True if a partition of the topic has a committed offset. */
bool group_has_offsets(const struct group_topic *topic);
/* True if the group never had a change to store, and has no offsets or pending commits. */
bool group_is_empty(const struct consumer_group *group);
/* True if a partition of the topic has a pending commit. */
bool group_has_pending_commits(const struct group_topic *topic);
/* Update `subscribed` in all topics. */
void group_mark_subscribed(struct consumer_group *group);

/* The assignor that most members ask for; "" if none asks. It is borrowed from a member. */
const char *group_assignor_of(const struct consumer_group *group);
/* Call the assignment plugin, and set the target of every partition.
 * @return STI_OK, or the error of the plugin */
[[nodiscard]] int group_assign(struct consumer_group *group, const struct sti_binding *assignment,
                               struct sti_err *err);
/* The steps of group_assign, for a plugin that runs on another thread. The input is a copy, so the
 * group may change or be freed meanwhile. The caller frees it with group_assignment_free. */
struct group_assignment *group_assignment_new(const struct consumer_group *group);
void group_assignment_free(struct group_assignment *in);
/* Call the plugin. @return its status @thread any */
[[nodiscard]] int group_assignment_run(struct group_assignment *in,
                                       const struct sti_binding *assignment, struct sti_err *err);
/* Set the targets whose members and topics still exist. The group is `stale` if it has changed. */
void group_assignment_apply(const struct group_assignment *in, struct consumer_group *group);
/* Move partitions towards their targets: revoke them, and assign those that are free. */
void group_reconcile(struct consumer_group *group, uint64_t now_us);
/* Copy the offset, epoch and metadata of an entry, whose record is at offset `at` of the log. */
void group_set_offset(struct group_partition *partition, const struct sti_group_row *entry,
                      int64_t at);
/* The bytes of the metadata of an entry. */
size_t group_metadata_len(const struct sti_group_row *entry);
/* Charge exactly the metadata that the partition has, to `payer`. */
void group_charge_metadata(struct group_partition *partition, struct pool_account *payer);
/* True if a member has reported that it cannot read one of its partitions. */
bool group_is_stalled(const struct consumer_group *group);
/* True if the member is the assignee of the partition, and already was in `epoch`. */
bool group_is_assignee(const struct group_partition *partition, const struct group_member *member,
                       int32_t epoch);

#endif /* STREAMIT_BROKER_GROUPS_STATE_TOPICS_H */
