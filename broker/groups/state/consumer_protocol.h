/* consumer_protocol.h -- reads the bytes that classic members of the type "consumer" exchange.
 *
 *     subscription  int16 version, int32 count, str topics, user data;
 *                   from version 1 on also the partitions that the member still reads
 *     assignment    int16 version, partitions, user data
 *     partitions    int32 count; for each topic: str name, int32 count, int32 partitions
 *
 * Later versions only append fields. The bytes come from clients, and all results borrow them.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_CONSUMER_PROTOCOL_H
#define STREAMIT_BROKER_GROUPS_STATE_CONSUMER_PROTOCOL_H

#include "broker/groups/state/group.h"

/* A position in a list of partitions. All zero is an empty list; a copy reads the list again. */
struct group_partition_list {
    struct cursor in;
    uint32_t topics_left, partitions_left;
    const struct group_topic *topic; /* NULL if the group does not have the current one */
};

struct group_consumer_subscription {
    uint16_t version; /* the newest one that both the member and this node know */
    uint32_t topic_count;
    struct cursor topics; /* for get_name */
    struct group_partition_list owned;
};

struct group_consumer_assignment {
    struct group_partition_list partitions;
    bool has_user_data;
};

/* Decode the metadata of a protocol. @return false if it is malformed */
bool group_parse_subscription(const uint8_t *data, size_t len,
                              struct group_consumer_subscription *out);
/* Decode an assignment. No bytes mean no partitions. @return false if it is malformed */
bool group_parse_assignment(const uint8_t *data, size_t len, struct group_consumer_assignment *out);
/* The next partition of a list. Those that the group lacks are skipped. @return NULL at the end */
struct group_partition *group_next_listed(const struct consumer_group *group,
                                          struct group_partition_list *list);

#endif /* STREAMIT_BROKER_GROUPS_STATE_CONSUMER_PROTOCOL_H */
