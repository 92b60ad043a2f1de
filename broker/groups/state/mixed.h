/* mixed.h -- classic members in a server-driven group, and the conversions between the two kinds.
 *
 *     classic, STABLE --a member of KIP-848 joins--> server-driven ("mixed")
 *     classic, JOINING <--only classic members are left--'
 *
 * In a mixed group, a classic member has a subscription and an epoch like any other, so partitions
 * move by the rules of group.h. Its JOIN is a poll that lists the partitions which it still reads.
 * Its SYNC fetches the assignment, and its HEARTBEAT says when to do both again.
 *
 * Each such member has its own generation. That changes when the member releases partitions, which
 * fences its earlier commits. The others then join to get the same one, because the sticky
 * assignors of some clients ignore the partitions of a member with an older generation.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_MIXED_H
#define STREAMIT_BROKER_GROUPS_STATE_MIXED_H

#include "broker/groups/state/classic.h"
#include "broker/groups/state/consumer_protocol.h"

/* Decode the subscription of a member of a classic group. @return false if it is malformed */
bool group_mixed_subscription(const struct consumer_group *group, const struct group_member *member,
                              struct group_consumer_subscription *out);
/* Check that the server can take over the assignment of a stable classic group of consumers.
 * @param names_max  the limit on the topics of a member @return STI_OK, STI_E_PRECONDITION */
[[nodiscard]] int group_mixed_check(const struct consumer_group *group, uint32_t names_max,
                                    struct sti_err *err);
/* Make a group server-driven that has passed this check. Each member keeps the partitions that it
 * may be reading. The caller has given the members their subscriptions. */
void group_mixed_begin(struct consumer_group *group, uint64_t now_us);
/* True if a server-driven group has only classic members, and none of them is changing its
 * generation. So all can commit before they join for the next one. */
bool group_mixed_is_over(const struct consumer_group *group);
/* Make such a group classic, and start a rebalance. All pointers to its members become invalid. */
void group_mixed_end(struct consumer_group *group, uint64_t now_us);

/* The memory that a member needs for the names of these protocols. */
size_t group_mixed_protocols_cost(const struct sti_classic_entry *const *protocols, uint32_t count);
/* Make a member of a server-driven group classic, or replace its protocols. Only their names are
 * kept, at the cost of its owner. @param count  1 to STI_CLASSIC_PROTOCOLS_MAX */
void group_mixed_set_protocols(struct group_member *member,
                               const struct sti_classic_entry *const *protocols, uint32_t count);
/* Set the generation of a member after the poll of its JOIN, and the epoch that the response waits
 * for. @param released  the poll has released partitions */
void group_mixed_joined(struct consumer_group *group, struct group_member *member, bool released);
/* Note that a member is sent its assignment. The group may then have a change to store. */
void group_mixed_synced(struct consumer_group *group, struct group_member *member, uint64_t now_us);
/* True if a classic member must join again. */
bool group_mixed_must_join(const struct consumer_group *group, const struct group_member *member);

#endif /* STREAMIT_BROKER_GROUPS_STATE_MIXED_H */
