/* internal.h -- what only the files of this folder use. */
#ifndef STREAMIT_BROKER_GROUPS_STATE_INTERNAL_H
#define STREAMIT_BROKER_GROUPS_STATE_INTERNAL_H

#include "broker/groups/state/records.h"

/* The numbers in the layout of records.h. */
enum {
    KEY_OFFSET = 1,
    KEY_GROUP = 2,
    KEY_MEMBER = 1000, /* far from the kinds of Kafka */
    KEY_ASSIGNED = 1001,
    KEY_PAST = 1002,
    PART_VERSION = 0, /* of the values of these three kinds */
    KEY_SHELF = 1003,
    TAG_TOPIC_ID = 0,
    TAG_TOPIC_OWNER = 100,
    TAG_METADATA_OWNER = 101,
    TAG_QUEUE_STATE = 102,
    TAG_COMMIT_EPOCH = 103,
    QUEUE_EMPTY = 1, /* the last byte of the record of a queue group */
    QUEUE_HAS_WORKERS = 2,
    OFFSET_VERSION = 4,
    GROUP_VERSION = 3,
    DATA_VERSION = 1
};

[[nodiscard]] static inline int malformed(struct sti_err *err, const char *what)
{
    return sti_err_set(err, STI_E_CORRUPT_BATCH, "a record of a consumer group is malformed: %s",
                       what);
}

/* Open the account of an owner that a record names. The caller closes it. */
static inline struct pool_account *account_of(const struct group_table *table, const char *owner)
{
    return table->pool == NULL ? NULL : pool_open(table->pool, owner);
}

/* Read an owner, which older records lack, and open its account. */
static inline struct pool_account *get_owner(const struct group_table *table, struct cursor *in)
{
    char owner[GROUP_NAME_MAX + 1] = "";
    if (in->left > 0) {
        get_name(in, owner);
    }
    return account_of(table, owner);
}

/* Make a group server-driven, if it is classic. Its members do not change. */
void group_classic_end(struct consumer_group *group);
/* Free the classic part of a member, if it has one. No call may be waiting in it. */
void group_classic_member_end(struct group_member *member);
/* Resize the index of the members, with room for one more. */
void group_index_fit(struct consumer_group *group);
/* Add a member to the index, or remove it. Its ids must not change in between. */
void group_index_add(struct consumer_group *group, struct group_member *member);
void group_index_remove(struct consumer_group *group, const struct group_member *member);
/* The same for a subscription, which is in the index while it has members. */
void group_index_add_subscription(struct consumer_group *group, struct group_subscription *s);
void group_index_remove_subscription(struct consumer_group *group,
                                     const struct group_subscription *s);
/* A hash of the names of a subscription. It differs from run to run. */
uint64_t group_topics_hash(const char *const *topics, uint32_t count);
/* Replace the id, client ID and host of a member. */
void group_rename_member(struct consumer_group *group, struct group_member *member, const char *id,
                         const char *client_id, const char *host);
/* Take a partition from its assignee. */
void group_release(const struct consumer_group *group, struct group_partition *p);
/* The number of past subscriptions. */
uint32_t group_past_count(const struct consumer_group *group);
/* Like group_remove_member, for a member that is neither assignee nor target of a partition. */
void group_remove_released(struct consumer_group *group, struct group_member *member);
/* The index of a topic in an array that is sorted by name, or the index at which to insert it. */
uint32_t group_topic_index(struct group_topic *const *topics, uint32_t count, const char *name,
                           bool *found);
/* Find a partition of a topic, also a sparse one. @return NULL if it is missing */
struct group_partition *group_partition_of(const struct group_topic *topic, int32_t index);
/* Add a missing partition during a load. It may be sparse. @return NULL if memory has run out */
struct group_partition *group_partition_add(struct group_topic *topic, int32_t index);
/* Grow a topic until no partition is sparse. @return false if memory has run out */
bool group_topic_fill(struct group_topic *topic);
/* Free a topic that is not in a group, or whose group is being freed. */
void group_topic_free(struct group_topic *topic);
/* Shrink an array to `count` pointers, because spare capacity is not charged. @return the array */
void *group_pointers_fit(void *array, uint32_t count);

/* Write the value of a classic group, from its protocol type on. */
void group_classic_encode(struct buffer *out, const struct consumer_group *group);
/* Read the rest of that value into a group without members. After an error, the caller removes the
 * members. @param epoch  out: the group epoch @return as group_read_record */
[[nodiscard]] int group_classic_decode(const struct group_table *table,
                                       struct consumer_group *group, const char *protocol_type,
                                       struct cursor *in, int32_t *epoch, struct sti_err *err);

#endif /* STREAMIT_BROKER_GROUPS_STATE_INTERNAL_H */
