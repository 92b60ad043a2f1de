/* memory.h -- what the state of a group costs, and who pays for it.
 *
 * | state | owner |
 * | a group | the client that has created it |
 * | a member with its subscription | the client that polls for it |
 * | a classic member with its metadata, or an id that is not used yet | the client that joins |
 * | the hashes of subscribed names without a topic | the owner of the member that was matched |
 * | the assignments of a classic group | the leader that has sent them |
 * | a past subscription | the owner of its last member |
 * | a topic of a group, with its offsets | the client that has added it, or its last partitions |
 * | the tombstones of a deleted topic, while they wait | the owner of that topic of the group |
 * | the metadata of an offset | the client that has committed it |
 * | the state of a queue in a partition | the worker that has caused its last write |
 * | a commit in a transaction, until that ends | its client, if its first record names one |
 * | the connections of transactional producers | the client that has added the last one |
 *
 * Groups, topics, metadata, queue states and past subscriptions are retained state (charge.h).
 *
 * A call checks with group_check_room before it adds state. The state itself is charged without a
 * check, so that a new coordinator loads all of it. A NULL account pays nothing and has no limit.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_MEMORY_H
#define STREAMIT_BROKER_GROUPS_STATE_MEMORY_H

#include <stddef.h>

#include "broker/coordinator/charge.h"

/* The costs in bytes. They include neither the exported lag nor the one running assignment of a
 * shard. Each member pays for its subscription even if others share it: its record repeats the
 * names, and the time of an assignment grows with members x topics. */
enum {
    GROUP_BYTES = 768,              /* plus the name */
    GROUP_CLASSIC_BYTES = 640,      /* more for a classic group, also after its last member */
    GROUP_MEMBER_BYTES = 1536,      /* with its ids */
    GROUP_SUBSCRIPTION_BYTES = 320, /* plus the names */
    GROUP_NAME_BYTES = 8,           /* for each name or pattern of a subscription */
    GROUP_MATCH_BYTES = 16,         /* for each member and each topic that it subscribes to */
    GROUP_TOPIC_BYTES = 256,        /* plus the name */
    GROUP_PARTITION_BYTES = 96,
    GROUP_TXN_COMMIT_BYTES = 2048 /* for a commit in a transaction, plus its entries */
};

/* What one piece of state is charged. It holds a reference to the account. */
struct group_charge {
    struct pool_account *account;
    size_t bytes;
};

/* Check that `account` has room to pay `bytes` in the place of `charge`, which may be NULL.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int group_check_room(const struct group_charge *charge, struct pool_account *account,
                                   size_t bytes, struct sti_err *err);
/* Like group_check_room, for retained state of the client of `payer`.
 * @param in_use  its group has members: see broker_charge_in_use */
[[nodiscard]] int group_check_retained(const struct group_charge *charge,
                                       struct pool_account *payer, size_t bytes, bool in_use,
                                       struct sti_err *err);
/* Like group_charge_set, for retained state of the client of `payer`. */
void group_charge_retained(struct group_charge *charge, struct pool_account *payer, size_t bytes);
/* Replace a charge, even beyond the limits. */
void group_charge_set(struct group_charge *charge, struct pool_account *account, size_t bytes);
/* Give a charge back. */
void group_charge_end(struct group_charge *charge);
/* The owner of a charge. It is "" for state from records that name no owner. */
const char *group_charged_client(const struct group_charge *charge);

/* The cost of a subscription without its matches. @param len  the group_topics_len of its names */
size_t group_subscription_cost(size_t len, uint32_t count);
/* The cost of a topic with `count` partitions. */
size_t group_topic_cost(const char *name, int32_t count);
/* The cost of the metadata of an offset. */
size_t group_metadata_cost(size_t len);

#endif /* STREAMIT_BROKER_GROUPS_STATE_MEMORY_H */
