/* group.h -- one consumer group: its members, their partitions and the committed offsets. This is a
 * state machine without threads, clocks or I/O.
 *
 * The group epoch grows with each change. The epoch of a member is the group epoch in which its
 * assignment last changed; the response to a poll carries that epoch.
 *
 * A partition moves in three steps. The assignment plugin chooses a new `target`. From
 * `revoke_epoch` on, responses to the `assignee` omit the partition. The target becomes the
 * assignee when the old one has polled with that epoch and without the partition, and no commit is
 * pending. A partition that was never sent to its assignee moves without revocation. A Kafka member
 * does not wait for commits in transactions here, but when it reads the offset.
 *
 * The caller stores the group after each change (records.h), and never sends an unstored epoch.
 * Each part of the group notes the group epoch of its last change, and is written while that is
 * above `stored_epoch`. So a failed write needs no cleanup.
 */
#ifndef STREAMIT_BROKER_GROUPS_STATE_GROUP_H
#define STREAMIT_BROKER_GROUPS_STATE_GROUP_H

#include <stdbool.h>
#include <stdint.h>
#include <string.h>

#include "broker/coordinator/record_fields.h"
#include "broker/groups/state/churn.h"
#include "broker/groups/state/memory.h"
#include "broker/groups/state/pattern.h"
#include "broker/groups/state/queue_assign.h"
#include "lib/base/hash_table.h"
#include "lib/base/list.h"
#include "streamit/assignment.h"
#include "streamit/broker.h"

#define GROUP_NEVER UINT64_MAX

enum {
    GROUP_NAME_MAX = BROKER_GROUP_NAME_MAX, /* also of a member id, client id or host */
    /* Limits on past subscriptions, which no member uses any more: their number, and bytes of
     * each. */
    GROUP_PAST_MAX = 8,
    GROUP_PAST_LEN_MAX = 16384,
    GROUP_NAMES_MAX = 10000, /* of a subscription, unless group_names_max allows more */
    /* Beyond this, the epochs restart. The rest of the range is for changes that wait for a
     * write. */
    GROUP_EPOCH_MAX = 1 << 30
};

struct group_slot;
struct group_topic;
struct group_caller;
struct group_classic;
struct group_classic_member;
struct group_pending;

enum { GROUP_ASSIGNOR_MAX = 64 }; /* bytes in the name of an assignor, as of any instance */

/* A set of topic names, as secret hashes. All zero is the empty set. */
struct group_names {
    uint32_t *hashes; /* sorted by group_names_seal */
    uint32_t count;
    bool any; /* there was no room for the hashes, so any name may be in the set */
    struct group_charge charge;
};

/* A search for the topics that patterns or a regular expression match. It runs in slices. */
struct group_search {
    uint64_t began_index; /* the metadata index at its start; 0: none is in progress */
    uint64_t since_index; /* the `checked_index` at its start */
    uint32_t page, slot;  /* its cursor in the catalog */
};

/* The last client for which the topics of a subscription were authorized, and with which rules. */
struct group_allowance {
    uint64_t rules, client_key;
    uint32_t address; /* of struct origin */
    int operation;
};

/* A list of topic names and patterns, shared by all members with that list. It outlives its last
 * member, so that the group skips no records of a matching topic that is created later. */
struct group_subscription {
    struct group_subscription *next,
        **link; /* in group->subscriptions; `link` points to this one */
    struct group_subscription *next_in_slot; /* see member_index.c */
    uint32_t members;
    uint32_t topic_count;
    char **topics;        /* names and patterns */
    size_t len;           /* group_topics_len of `topics` */
    uint64_t hash;        /* group_topics_hash of `topics` */
    uint64_t since_index; /* metadata index of the first use; 0: not known yet */
    /* Topics created up to these metadata indexes were compared with the names, and with the
     * patterns and the regular expression. 0: none were. */
    uint64_t named_index, checked_index;
    struct group_allowance allowed;
    struct group_names missing;           /* the names that had no topic */
    bool searches;                        /* it has a pattern or a regular expression */
    char prefix[GROUP_PREFIX_SIZE];       /* see group_common_prefix */
    uint64_t searched_rules, searched_us; /* group_rules_version and time of the last full search */
    struct group_search search;
    uint32_t match_count, match_capacity;
    struct group_topic **matches; /* the matching topics, sorted by name */
    uint32_t *topic_indexes;      /* the index of each match in the plugin's input */
    struct group_charge charge;   /* only while it has no members */
};

struct group_member {
    uint32_t index;         /* position in group->members */
    int32_t epoch;          /* the epoch in which its assignment last changed */
    int32_t notified_epoch; /* the epoch of the last assignment sent to the member */
    int32_t join_epoch;     /* the epoch that stores its ids, owner and subscription */
    int32_t release_epoch;  /* the epoch that stores its timeouts, releases and `dropped` */
    uint32_t revoking;      /* number of partitions that the member must release */
    bool over_quota; /* it may only release all revoked partitions at once: see group_run_poll */
    uint32_t unreadable; /* number of its partitions with a `read_status` */
    uint32_t session_ms, rebalance_ms;
    struct group_subscription *subscription; /* NULL in a classic group */
    struct group_classic_member *classic;    /* NULL unless it uses the classic protocol */
    uint64_t session_due_us;                 /* deadline for the next poll */
    uint64_t allowed_rules; /* group_rules_version with which its topics were last allowed */
    uint64_t excused_us;    /* `session_due_us` after the last pause of the process */
    uint64_t revoke_due_us; /* deadline for releasing revoked partitions, or GROUP_NEVER */
    char *id, *instance_id, *client_id, *host;
    struct group_charge charge;
    struct group_member *next_removed;
    struct group_member *next_in_slot[2]; /* see member_index.c */
    uint8_t *loaded; /* during a load: the partitions as its last record lists them */
    size_t loaded_len;
    bool embedded;                /* it was loaded from the record of the group */
    bool restored;                /* it was loaded, and its matches are not charged yet */
    bool kafka;                   /* it uses KIP-848, or is a classic member of a mixed group */
    bool polled;                  /* it has polled since the load, so `start` is known */
    struct sti_group_start start; /* where to start in topics without offsets */
    /* Only with `kafka`. */
    bool paused; /* a static member has stopped; another one may take its place */
    char assignor[GROUP_ASSIGNOR_MAX + 1]; /* the name that it asks for, or "" */
    char *rack;                            /* or NULL */
    int32_t awaited_epoch; /* the waiting heartbeat gets its response when this epoch is stored */
    /* It has lost partitions of deleted topics, and has not reported their release yet: one
     * group_name_bit for each such topic. */
    uint64_t dropped;
    int32_t dropped_epoch;
    uint64_t assignment_hash; /* in a queue group: of the partitions that it has in `epoch` */
    struct group_node_range leaders; /* in a queue group: of those partitions */
    /* The shard sets these fields: the waiting poll, and when that or a classic call times out. */
    struct sti_group_poll *poll;
    uint64_t poll_due_us;
};

struct group_partition {
    struct group_member *assignee; /* the member that may read it now, or NULL */
    struct group_member *target;   /* the member that the plugin has chosen, or NULL */
    int32_t assign_epoch;          /* the epoch in which the assignee got it */
    int32_t revoke_epoch;          /* the epoch in which it was revoked; 0: not revoked */
    uint32_t commits_pending;      /* commits that are queued, being written, or in a transaction */
    uint32_t txn_pending;          /* those of them that are in a transaction */
    int32_t last_epoch;            /* leader epoch of the record before `offset`; -1: not known */
    uint32_t metadata_len;         /* here, it needs no padding */
    int64_t offset;                /* the committed offset; -1: none */
    int64_t stored_at;             /* where the record of `offset` is in the offsets topic */
    char *metadata;             /* the metadata of the commit, or the state of a queue; or NULL */
    struct group_charge charge; /* for `metadata` and `shelf`, and for that of pending commits */
    union {
        /* Of a consumer group: the log start offset at the last warning about skipped records. */
        int64_t skipped_to;
        struct group_queue_shelf *shelf; /* of a queue group, with has_shelf: see queue.h */
    };
    int32_t commit_epoch; /* the leader epoch at the commit, or -1: see lost_offsets.c */
    int16_t read_status;  /* why the assignee cannot read it, as of its last poll; not stored */
    bool reported;        /* the poll or deletion that is being processed lists it */
    bool has_shelf;
};

/* The commit epoch in an entry of a commit, or -1. It uses a field that only descriptions need. */
static inline int32_t group_entry_commit_epoch(const struct sti_group_row *entry)
{
    return entry->target_index > 0 ? entry->target_index - 1 : -1;
}

static inline void group_entry_set_commit_epoch(struct sti_group_row *entry, int32_t epoch)
{
    entry->target_index = epoch < INT32_MAX ? epoch + 1 : 0;
}

/* A partition beyond the array of its topic. These exist only during a load: otherwise one small
 * record for partition 999 would allocate and initialize 1,000 partitions. */
struct group_sparse {
    int32_t index;
    struct group_partition partition;
};

/* The lag of a group in one topic. */
struct group_lag {
    int64_t records, records_max; /* the sum and the maximum over the partitions */
    int64_t ms;                   /* age of the oldest record that is not committed */
    bool known;                   /* false: the fields above have no meaning */
    int64_t without_offset;       /* partitions that they leave out, and that may have records */
};

struct group_topic {
    char *name;
    uint8_t id[16];
    int32_t count;
    uint32_t sparse_count;
    uint32_t index;  /* position in the input of the assignment plugin */
    bool subscribed; /* at least one member subscribes to the topic */
    bool matched;    /* a temporary mark: a function sets it in all topics before reading it */
    bool expired;    /* see group_topic_is_expired */
    bool ready;      /* the start offsets are known, so partitions may be assigned */
    /* The query whose start offsets are being looked up or stored, or NULL. */
    const struct group_offset_query *start_query;
    /* The first `start_count` partitions are assigned only when they have an offset, which is
     * looked up from `start`. Other partitions without an offset are read from their beginning. */
    int32_t start_count;
    struct sti_group_start start;
    uint64_t start_us; /* monotonic time of the first lookup that has not succeeded; 0: none */
    int64_t joined_ms; /* wall-clock time since which workers wait for `ready`; or 0 */
    int64_t used_ms;   /* wall-clock time of the last commit, or when it was last subscribed to */
    struct group_partition *partitions;
    struct group_sparse *sparse;
    struct group_charge charge;
    struct group_lag lag; /* see lag.c */
    /* lag/losses.c */
    int64_t committed_ms; /* wall-clock time of the last commit */
    int64_t reading_ms;   /* a tombstone that was removed until then is no new loss of the group */
    int64_t measured_end; /* the sum of the offsets that the group had to reach at the last round */
    uint64_t compacted_sum; /* of how far the partitions with failed records were compacted then */
    struct group_backlogs *backlogs; /* of a queue or a plugin, or NULL */
};

/* The protocol of the members. kind.h has the differences. A consumer group changes between the
 * first two, also with members (mixed.h). A queue group keeps its kind until it is deleted. */
enum group_kind_id { GROUP_SERVER_DRIVEN, GROUP_CLASSIC, GROUP_QUEUE, GROUP_KINDS };

/* What is left of the *refresh* of a group, which follows the metadata and computes the assignment.
 *
 *     DONE --a round finds changed topics--> NEW_TOPICS
 *      | ^                                      |    '--complete--> DONE
 *      v | complete                             v incomplete
 *     UNFINISHED --only new topics are left--> UNFINISHED_TOPICS --complete--> DONE
 *
 * A refresh is incomplete if it lacks time or quota. A complete one can also end in LOOKUPS. In the
 * two states on the right, other clients have caused the work: see background_account. */
enum group_refresh {
    GROUP_REFRESH_DONE,
    GROUP_REFRESH_LOOKUPS, /* as DONE, but start offsets wait until a running lookup has ended */
    GROUP_REFRESH_NEW_TOPICS,
    GROUP_REFRESH_UNFINISHED,
    GROUP_REFRESH_UNFINISHED_TOPICS
};

struct consumer_group {
    struct hash_node by_name;
    struct list_node node; /* in table->all */
    uint64_t serial;       /* grows along that list */
    char *name;
    int32_t epoch;        /* grows with each change that must be stored */
    int32_t stored_epoch; /* the newest epoch that is in the log */
    int32_t past_epoch;   /* the epoch that stores the past subscriptions */
    bool split;           /* members and past subscriptions have their own records */
    struct group_charge charge;
    enum group_kind_id kind;
    struct group_classic *classic; /* see classic.h; NULL in groups of other kinds */
    struct group_member *removed;  /* members whose removal is not stored yet, the newest first */
    uint32_t member_count, topic_count;
    struct group_member **members; /* unsorted */
    struct group_slot *slots;      /* see member_index.c */
    uint32_t slot_count;
    struct group_topic **topics;              /* sorted by name */
    struct group_subscription *subscriptions; /* the past ones, oldest first, then the others */
    bool stale;        /* members, subscriptions or topics have changed since group_assign */
    uint32_t moving;   /* number of partitions that are being revoked or reassigned */
    int64_t active_ms; /* wall-clock time of the last commit, or when the last member left */
    struct group_pending *pending; /* the ids that classic members will join with */
    uint32_t pending_count;
    int32_t mixed_generation; /* the one that the classic members of a mixed group move to */
    /* Only in a queue group. */
    bool has_shelves;      /* the log may have a shelf of it: see queue.h */
    bool has_workers;      /* stored: it has members, or `rejoin_us` is set */
    bool deleting_offsets; /* a client's tombstones are queued or being written */
    uint64_t rejoin_us;    /* since when it waits for the workers of an earlier coordinator; or 0 */

    /* The shard manages the following fields. */
    struct consumer_group *sent_next;
    bool dirty; /* the group must be reconciled, and any change stored */
    enum group_refresh refresh;
    bool refresh_queued;     /* a task of group_refresh_later waits; possible in each state */
    int32_t assigned_epoch;  /* `epoch` when the targets were last computed */
    const char *assigning;   /* the instance that computes its targets on another thread, or NULL */
    uint64_t refresh_serial; /* shard->refresh_serial after its last complete refresh */
    uint64_t created_index;  /* subscriptions are matched with the topics up to this index */
    char *cause;             /* principal, client ID and peer that pay for the rebalance, or NULL */
    bool prepaid;            /* a poll has passed the quota for the next group_assign */
    int32_t sent_epoch;      /* the epoch that is being written */
    uint64_t rebalance_start_us; /* 0: no rebalance is in progress */
    bool expired;                /* see group_is_expired */
    bool deleting;               /* the tombstone of the group is queued or being written */
    /* writer.c */
    struct list_node in_backlog; /* in shard->base.backlog, while it is dirty or has calls */
    struct list_node committing; /* in shard->committing, while it has calls */
    struct sti_group_call *calls, *last_call; /* commits and deletions that wait for a batch */
    struct sti_group_call *cleared; /* the last of them that waits for no change, or NULL */
    /* lag.c */
    struct list_node lag_node; /* in a list of its owner */
    uint32_t lag_topic;        /* the index of the next topic to query */
    struct group_churn churn;
    /* transactional_offsets.c */
    struct list txn_commits; /* commits in transactions that have not ended, the oldest first */
    bool uses_transactions;  /* it has had such a commit, since the load or in its log */
    struct list waiters;     /* calls that wait for the end of one of them */
    struct group_caller *callers; /* the connections of producers, the longest unused first */
    uint32_t caller_count;
    struct group_charge callers_charge;
};

/* A hash table of groups, by name. */
struct group_table {
    struct hash_table by_name;
    struct list all;            /* the oldest first; the order of by_name differs from run to run */
    uint64_t serial;            /* of the newest group that it ever had */
    struct resource_pool *pool; /* for the owners in records; NULL: nothing is charged */
    int32_t partitions_max;     /* limit on partition numbers in records; 0: the default */
    size_t kept, added;         /* partitions at and since the last trim of a load: see records.c */
};

/* Visit all groups of a table, as `struct consumer_group *var`. The body must not add or delete
 * any. */
#define GROUP_FOR_EACH(var, table) LIST_FOR_EACH (var, &(table)->all, struct consumer_group, node)

struct group_times {
    uint64_t now_us;
    uint32_t session_ms, rebalance_ms;
};

/* True if a poll is a heartbeat of KIP-848. */
static inline bool group_is_heartbeat(const struct sti_group_poll *call)
{
    return call->heartbeat != NULL;
}

/* True if a poll is the heartbeat of a worker. */
static inline bool group_is_queue_heartbeat(const struct sti_group_poll *call)
{
    const struct sti_group_heartbeat *beat = call->heartbeat;
    return beat != NULL && (beat->flags & STI_HEARTBEAT_QUEUE) != 0;
}

/* The epoch in which the next change is stored. It does not overflow. */
static inline int32_t group_next_epoch(const struct consumer_group *group)
{
    return group->epoch < INT32_MAX ? group->epoch + 1 : INT32_MAX;
}

/* Note a change that must be stored. @return the new epoch */
static inline int32_t group_raise_epoch(struct consumer_group *group)
{
    group->epoch = group_next_epoch(group);
    return group->epoch;
}

/* False for a name that no topic can have, and that would mean something else in a subscription. */
static inline bool group_is_topic_name(const char *name)
{
    return name[0] != '\0' && name[0] != GROUP_REGEX_MARK && !group_is_pattern(name) &&
           strlen(name) <= STI_TOPIC_NAME_MAX;
}

/* True for a subscription without members; false for NULL. */
static inline bool group_is_past(const struct group_subscription *subscription)
{
    return subscription != NULL && subscription->members == 0;
}

/* Find a group. @return NULL if there is none */
struct consumer_group *group_find(const struct group_table *table, const char *name);
/* Find a group, or create it at the cost of `payer`. */
struct consumer_group *group_get(struct group_table *table, const char *name,
                                 struct pool_account *payer);
/* Note that the group is stored up to `epoch`, and free the members removed until then. */
void group_set_stored(struct consumer_group *group, int32_t epoch);
/* Continue with epoch 1, which is not stored yet. The group must have no members, and no write of
 * it may be in progress. */
void group_restart_epochs(struct consumer_group *group);
/* Remove a group from the table and free it. It must have no waiting polls. */
void group_drop(struct group_table *table, struct consumer_group *group);
/* Free the `callers` of a group. */
void group_forget_callers(struct consumer_group *group);
/* Free all groups, and leave the table empty. */
void group_clear(struct group_table *table);

/* Add a name to a set that is not sealed yet. */
void group_names_add(struct group_names *names, const char *name);
/* Finish a set, and charge it to `payer`, which may be NULL. */
void group_names_seal(struct group_names *names, struct pool_account *payer);
/* True if two sealed sets may have a name in common. False positives are possible. */
bool group_names_overlap(const struct group_names *a, const struct group_names *b);
/* Make a set empty. */
void group_names_free(struct group_names *names);
/* Find a member by its id. @return NULL if there is none */
struct group_member *group_find_member(const struct consumer_group *group, const char *id);
/* Find a static member. @return NULL if there is none, or if `instance_id` is "" */
struct group_member *group_find_instance(const struct consumer_group *group,
                                         const char *instance_id);
/* Find the member of a poll, or the static member that a join replaces. @return NULL if none */
struct group_member *group_find_caller(const struct consumer_group *group,
                                       const struct sti_group_poll *call);
/* Process a poll: add a new member, release revoked partitions and renew the session.
 * @param new_id  the id for a joining member. A static member replaces its predecessor, whose id
 * becomes unknown; the caller responds to a waiting poll of the predecessor
 * @param payer  the caller, who becomes the owner of the member
 * @return STI_OK, STI_E_UNKNOWN_MEMBER, STI_E_FENCED, STI_E_NO_MEMORY */
[[nodiscard]] int group_member_poll(struct consumer_group *group, const struct sti_group_poll *call,
                                    const struct group_times *times, const char *new_id,
                                    struct pool_account *payer, struct group_member **out,
                                    struct sti_err *err);
/* Replace the rack of a member. It has none if `rack` is "". */
void group_set_rack(struct group_member *member, const char *rack);
/* The regular expression of a subscription, or NULL. */
const char *group_regex_of(const struct group_subscription *subscription);
/* The cost of a member with this subscription and its known matches. */
size_t group_member_cost(const struct group_subscription *subscription);
/* The bytes of the subscriptions of those members whose records are not stored yet. */
size_t group_unstored_len(const struct consumer_group *group);
/* Free `loaded` of a member. */
void group_free_loaded(struct group_member *member);
/* True if the subscription has exactly these names. */
bool group_has_topics(const struct group_subscription *subscription, const char *const *topics,
                      uint32_t count);
/* Find the subscription with exactly these names. @return NULL if there is none */
struct group_subscription *group_find_subscription(const struct consumer_group *group,
                                                   const char *const *topics, uint32_t count);
/* Add a member without changing the epoch. Strings are cut to GROUP_NAME_MAX bytes. */
struct group_member *group_add_member(struct consumer_group *group, const char *id,
                                      const char *instance_id, const char *client_id,
                                      const char *host);
/* The bytes that these topic names take in the group record. */
size_t group_topics_len(const char *const *topics, uint32_t count);
/* Set the subscription of a member. With `member` NULL, add a past subscription. `payer` becomes
 * the owner of either.
 * @return NULL if memory has run out; nothing has changed then */
struct group_subscription *group_subscribe(struct consumer_group *group,
                                           struct group_member *member, const char *const *topics,
                                           uint32_t count, struct pool_account *payer);
/* Free the past subscriptions that exceed the limits or have no `since_index`. */
void group_subscriptions_trim(struct consumer_group *group);
/* Remove a member and release its partitions at once. It must have no waiting poll. */
void group_remove_member(struct consumer_group *group, struct group_member *member);

#endif /* STREAMIT_BROKER_GROUPS_STATE_GROUP_H */
