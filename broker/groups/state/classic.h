/* classic.h -- the state machine of a classic group, without threads, clocks or I/O.
 * streamit/broker_classic.h describes the protocol.
 *
 *     EMPTY --join--> JOINING --all have joined--> SYNCING --the leader's sync--> STABLE
 *                        ^--- a member joins, changes or is removed ---'------------'
 *
 * A classic group is a consumer_group of kind GROUP_CLASSIC; its members are group_members without
 * a subscription. So offsets, lag, expiry and owners work as in every other group.
 *
 * The generation is not the group epoch. The epoch grows only when the group must be stored: with
 * the leader's assignments, when a static member gets a new id, and when the last member is gone.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_CLASSIC_H
#define STREAMIT_BROKER_GROUPS_STATE_CLASSIC_H

#include "broker/groups/state/group.h"
#include "streamit/broker_classic.h"

#define GROUP_CONSUMER_TYPE                                                                        \
    "consumer"                       /* the protocol type whose bytes name topics and partitions */
#define GROUP_SERVER_TYPE "streamit" /* marks the record of a group that is not classic */

enum group_phase { GROUP_EMPTY = 0, GROUP_JOINING = 1, GROUP_SYNCING = 2, GROUP_STABLE = 3 };

/* The part of a member that only classic members have. */
struct group_classic_member {
    /* One allocation. There are none after a load in the middle of a rebalance. */
    struct sti_classic_entry *protocols;
    uint32_t protocol_count;
    bool may_offer_more; /* it was loaded, and its record has only the protocol of the group */
    size_t metadata_len; /* group_metadata_len_max of its protocols */
    size_t len; /* at least the bytes of the member in the record, without its assignment */
    uint8_t *assignment;
    uint32_t assignment_len;
    bool opaque;     /* its subscription cannot be read, so it may have any topic */
    bool joined;     /* it has joined for the next generation */
    bool synced;     /* it has asked for its assignment in this generation */
    char *former_id; /* of a leader that has restarted in this generation, until the response */
    struct group_names missing;     /* the subscribed names for which the group got no topic */
    struct sti_group_classic *call; /* the waiting JOIN or SYNC; the shard sets it */
    /* Only in a mixed group, where `protocols` have no metadata: see mixed.h. */
    int32_t generation;
    int32_t synced_epoch;   /* the epoch of the assignment in its last SYNC; 0: there was none */
    uint16_t version;       /* of the consumer protocol */
    bool has_hidden_topics; /* its last JOIN named topics that it may not describe */
    uint64_t joined_rules;  /* group_rules_version at that JOIN */
    struct group_charge charge; /* for `protocols` */
};

/* An id that was given to a client, which has not joined with it yet. */
struct group_pending {
    struct group_pending *next;
    uint64_t due_us;
    struct group_charge charge;
    char id[];
};

struct group_classic {
    enum group_phase phase;
    int32_t generation;
    int32_t assigned_epoch; /* the group epoch that stores the assignments */
    char protocol_type[GROUP_NAME_MAX + 1], protocol[GROUP_NAME_MAX + 1];
    struct group_member *leader; /* NULL if it was removed */
    uint64_t phase_due_us;       /* members must have joined or synced by then; or GROUP_NEVER */
    uint64_t delay_due_us;       /* the first rebalance waits for more members until then; else 0 */
    uint64_t store_due_us;       /* calls that wait for a write fail after this time */
    uint64_t parsed_index;       /* topics created before this metadata index are noted; 0: none */
    uint32_t parsed_count;       /* the members whose topics are noted up to that index */
    struct group_charge charge;  /* for the assignments; the leader that has sent them pays */
};

/* What the shard adds to a JOIN. */
struct group_joiner {
    uint64_t now_us, delay_us;
    const char *new_id; /* for a member that has none */
    struct pool_account *payer;
};

/* The generation that follows another one. It does not overflow. */
static inline int32_t group_generation_after(int32_t generation)
{
    return generation < INT32_MAX ? generation + 1 : 1;
}

/* The rebalance timeout of a JOIN. The oldest clients send none. */
static inline uint32_t group_classic_rebalance_ms(const struct sti_group_classic *call)
{
    int32_t own_ms = call->rebalance_timeout_ms;
    return (uint32_t)(own_ms > 0 ? own_ms : call->session_timeout_ms);
}

/* Make a group without members classic. */
void group_classic_begin(struct consumer_group *group);
/* Add a member without protocols. */
struct group_member *group_classic_add(struct consumer_group *group, const char *id,
                                       const char *instance_id, const char *client_id,
                                       const char *host);
/* Replace the protocols of a member, and charge it to `payer`.
 * @return false if memory has run out; nothing has changed then */
bool group_classic_set_protocols(struct group_member *member,
                                 const struct sti_classic_entry *const *protocols, uint32_t count,
                                 struct pool_account *payer);
/* Replace the assignment of a member. @return false if memory has run out */
bool group_classic_set_assignment(struct group_member *member, const uint8_t *data, uint32_t len);
/* Set the phase, and start its deadline. */
void group_classic_set_phase(struct consumer_group *group, enum group_phase phase, uint64_t now_us);
/* Have all members join again, unless the group is JOINING already. It must have members. */
void group_classic_rebalance(struct consumer_group *group, uint64_t now_us);
/* The bytes of the longest metadata. The record of a group has only one protocol of each member. */
size_t group_metadata_len_max(const struct sti_classic_entry *const *protocols, uint32_t count);
/* The bytes of some entries with their names. */
size_t group_entries_len(const struct sti_classic_entry *const *entries, uint32_t count);
/* At least the bytes of all members in the record of the group, without their assignments. */
size_t group_classic_len(const struct consumer_group *group);
/* The member's metadata for a protocol. @return NULL if it does not offer that protocol */
const struct sti_classic_entry *group_classic_metadata(const struct group_member *member,
                                                       const char *protocol);
/* True if the assignments of this generation are stored, so that members may see them. */
bool group_classic_is_stable(const struct consumer_group *group);

/* Note an id that a client will join with. */
void group_pending_add(struct consumer_group *group, const char *id, uint64_t due_us,
                       struct pool_account *payer);
/* Find such an id. @return the link that points to it, or NULL */
struct group_pending **group_pending_find(struct consumer_group *group, const char *id);
/* Forget the id that the link points to. */
void group_pending_remove(struct consumer_group *group, struct group_pending **at);
/* Forget the ids that were not used in time. @return the next such deadline, or GROUP_NEVER */
uint64_t group_pending_expire(struct consumer_group *group, uint64_t now_us);

/* Find the member that a call names. `group` may be NULL or of any kind; `instance_id` may be "".
 * @return STI_OK, STI_E_UNKNOWN_MEMBER, STI_E_FENCED (the instance id has another member id) */
[[nodiscard]] int group_find_named(const struct consumer_group *group, const char *member_id,
                                   const char *instance_id, struct group_member **out,
                                   struct sti_err *err);
/* Like group_find_named, but only classic members are known. */
[[nodiscard]] int group_classic_find(const struct consumer_group *group, const char *member_id,
                                     const char *instance_id, struct group_member **out,
                                     struct sti_err *err);
/* Like group_classic_find. Also check the generation, and renew the session.
 * @return also STI_E_STALE_EPOCH */
[[nodiscard]] int group_classic_touch(const struct consumer_group *group, const char *member_id,
                                      const char *instance_id, int32_t generation, uint64_t now_us,
                                      struct group_member **out, struct sti_err *err);
/* Check the commit of a classic member. It may then commit any partition.
 * @return as group_classic_touch, and STI_E_REBALANCE_IN_PROGRESS (it has no assignment yet) */
[[nodiscard]] int group_classic_check_commit(const struct consumer_group *group,
                                             const char *member_id, const char *instance_id,
                                             int32_t generation, uint64_t now_us,
                                             struct sti_err *err);
/* Check that a JOIN has a protocol in common with all other classic members. `group` may be NULL.
 * @return STI_OK, STI_E_PRECONDITION, STI_E_UNAVAILABLE (only a rebalance can show that) */
[[nodiscard]] int group_classic_check_protocols(const struct consumer_group *group,
                                                const struct sti_group_classic *call,
                                                struct sti_err *err);
/* Process a JOIN that has passed all checks, and start a rebalance if one is needed.
 * @param member  the member, or the static member to replace, or NULL; out: the member
 * @return false if memory has run out */
bool group_classic_join(struct consumer_group *group, const struct sti_group_classic *call,
                        const struct group_joiner *joiner, struct group_member **member);
/* True if the group is JOINING, and need not wait any longer. */
bool group_classic_join_is_over(const struct consumer_group *group, uint64_t now_us);
/* True if the member must be removed before the next generation. */
bool group_classic_is_absent(const struct group_member *member);
/* Start the next generation, or wait again if only absent static members are left. */
void group_classic_next_generation(struct consumer_group *group, uint64_t now_us);
/* Take the assignments of the leader's SYNC. @return false if memory has run out */
bool group_classic_assign(struct consumer_group *group, const struct sti_group_classic *call,
                          struct pool_account *payer, uint64_t now_us);
/* Remove and free a member, and start a rebalance. It must have no waiting call. */
void group_classic_remove(struct consumer_group *group, struct group_member *member,
                          uint64_t now_us);

#endif /* STREAMIT_BROKER_GROUPS_STATE_CLASSIC_H */
