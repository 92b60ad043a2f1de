/* group.h -- one consumer group: its members, who of them reads which partition, and how far the
 * group has come. A state machine without threads, clocks and I/O.
 *
 * The group has an epoch, which grows with each change. Each member has the epoch of the last
 * change of what it may read, and learns of it in the answer of that epoch.
 *
 * A partition moves in three steps. The assignment gives it another `next` member. The owner's
 * answers leave it out from the epoch `taken` on. When the owner acts on such an answer and does
 * not name the partition any more, and its commits are decided, the next member becomes the owner.
 * What a member was never told, it need not give up.
 *
 * The caller writes the group to the log after each change (records.h), and tells nobody of an
 * epoch that is not stored yet.
 */
#ifndef STREAMIT_BROKER_GROUPS_GROUP_H
#define STREAMIT_BROKER_GROUPS_GROUP_H

#include <stdbool.h>
#include <stdint.h>

#include "streamit/assignment.h"
#include "streamit/broker.h"

#define GRP_NEVER UINT64_MAX

enum {
    GRP_NAME_MAX = 255, /* bytes of the name of a group, and of other texts of clients */
    /* Subscriptions that are kept when no member has them any more, and the bytes of each. */
    GRP_PAST_MAX = 8,
    GRP_PAST_LEN_MAX = 16384
};

struct grp_topic;

/* What members subscribe to. Those with the same names share it. It is kept after its last member
 * has gone, so that the group skips nothing of a topic that is created meanwhile. */
struct grp_subscription {
    struct grp_subscription *next; /* the newer one */
    uint32_t members;
    uint32_t topic_count;
    char **topics; /* names and patterns */
    size_t len;    /* grp_topics_len of them */
    uint64_t
        since_index; /* index of the cluster state when the group had it first; 0: not known yet */
    uint64_t checked_index; /* topics up to this index were compared with it */
    uint32_t match_count, match_capacity;
    struct grp_topic **matches; /* the topics that it stands for, by name */
    uint32_t *topic_indexes;    /* of these topics, while the plugin is asked */
};

struct grp_member {
    uint32_t index;         /* subscript in group->members */
    int32_t epoch;          /* of the last change of what it may read */
    int32_t notified_epoch; /* of the last answer that it was sent */
    uint32_t revoking;      /* partitions that it has to give up */
    uint32_t session_ms, rebalance_ms;
    struct grp_subscription *subscription;
    uint64_t session_due_us; /* removed then, unless it polls before */
    uint64_t revoke_due_us;  /* removed then, unless it has given up what was taken; GRP_NEVER */
    char *id, *instance_id, *client_id, *host;
    bool polled;                  /* since the group was loaded: `start` is known */
    struct sti_group_start start; /* for topics that the group has not read before */
    /* The caller's: the call that waits, and until when. */
    struct sti_group_poll *poll;
    uint64_t poll_due_us;
};

struct grp_partition {
    struct grp_member *assignee; /* who reads it, or may still; NULL: nobody */
    struct grp_member *target;   /* who shall read it, as the assignment says; NULL: nobody */
    int32_t assign_epoch;        /* epoch in which the owner got it */
    int32_t revoke_epoch;        /* epoch of the first answer that leaves it out; 0: it stays */
    uint32_t commits_pending;    /* commits under way */
    int32_t last_epoch;          /* leader epoch of the record before `offset`; -1: not known */
    int64_t offset;              /* committed; -1: none */
    char *metadata;              /* NULL: none */
    int64_t skipped_to;          /* the log began there when somebody was told last that records are
                                 gone */
    bool reported;               /* by the poll that is being looked at */
};

struct grp_topic {
    char *name;
    uint8_t id[16];
    int32_t count;
    uint32_t index;    /* among the topics that the plugin is asked about */
    bool subscribed;   /* a member subscribes to it */
    bool matched;      /* the same, as grp_mark_subscribed finds it */
    bool ready;        /* it is known where the group begins: partitions may be given */
    bool initializing; /* the caller's: that is being found out */
    struct grp_partition *partitions;
};

struct grp_group {
    struct grp_group *next; /* in its slot of the table */
    char *name;
    int32_t epoch;        /* grows with each change that has to be stored */
    int32_t stored_epoch; /* the log has the state of this epoch */
    uint32_t member_count, topic_count;
    struct grp_member **members;            /* in no order */
    struct grp_topic **topics;              /* by name */
    struct grp_subscription *subscriptions; /* the oldest first */
    bool stale;        /* members, subscriptions or topics have changed since `assign` */
    uint32_t moving;   /* partitions that do not have the member that they shall have */
    int64_t active_ms; /* wall clock: the last commit, or when the last member went */
    /* The caller's. */
    struct grp_group *dirty_next, *sent_next;
    bool dirty; /* in the list of dirty_next */
    struct grp_table *table;
    int32_t sent_epoch;          /* epoch that is being stored */
    uint64_t rebalance_start_us; /* when the rebalance began; 0: there is none */
    bool deleting;               /* its deletion is being stored */
};

/* Groups by name. */
struct grp_table {
    struct grp_group **slots;
    uint32_t size, count;
    size_t metadata_len;    /* bytes of metadata beside offsets */
    int32_t partitions_max; /* of a topic in a record; 0: more than any has */
};

/* Visit all groups of a table, as `struct grp_group *var`. The body must not add or delete groups,
 * and must not use `break`. */
#define GRP_FOR_EACH(var, table)                                                                   \
    for (uint32_t var##_slot = 0; var##_slot < (table)->size; var##_slot++)                        \
        for (struct grp_group *var = (table)->slots[var##_slot]; var != NULL; var = var->next)

struct grp_times {
    uint64_t now_us;
    uint32_t session_ms, rebalance_ms;
};

struct grp_group *grp_find(const struct grp_table *table, const char *name);
/* Find or make it. NULL: no memory. */
struct grp_group *grp_get(struct grp_table *table, const char *name);
/* Forget it. It has no waiting calls. */
void grp_drop(struct grp_table *table, struct grp_group *group);
void grp_clear(struct grp_table *table);

struct grp_member *grp_find_member(const struct grp_group *group, const char *id);
/* NULL if `instance_id` is "". */
struct grp_member *grp_find_instance(const struct grp_group *group, const char *instance_id);
/* A member asks what it shall read: it joins, says what it still reads, and lives on.
 * @param new_id  for a member that joins. A static one takes the place of its predecessor, whose id
 * is unknown from then on; a call of it that waits is left to the caller
 * @return STI_OK, STI_E_UNKNOWN_MEMBER, STI_E_FENCED, STI_E_NO_MEMORY */
int grp_poll(struct grp_group *group, const struct sti_group_poll *call,
             const struct grp_times *times, const char *new_id, struct grp_member **out,
             struct sti_err *err);
/* Put a member into the group as the log has it. Texts are cut at GRP_NAME_MAX.
 * @return NULL: no memory */
struct grp_member *grp_add_member(struct grp_group *group, const char *id, const char *instance_id,
                                  const char *client_id, const char *host);
/* What the names of a subscription take in the record of the group. */
size_t grp_topics_len(const char *const *topics, uint32_t count);
/* Set what a member subscribes to.
 * @param member  NULL: none has the subscription any more
 * @return NULL: no memory, nothing has changed */
struct grp_subscription *grp_subscribe(struct grp_group *group, struct grp_member *member,
                                       const char *const *topics, uint32_t count);
/* Forget old subscriptions that no member has, beyond the limits. */
void grp_subscriptions_trim(struct grp_group *group);
/* The member goes, and nobody waits for what it reads. It has no waiting call. */
void grp_remove_member(struct grp_group *group, struct grp_member *member);

struct grp_topic *grp_find_topic(const struct grp_group *group, const char *name);
/* Find a partition of a group, which may be NULL.
 * @return NULL if there is no such partition, or if the topic has another id */
struct grp_partition *grp_find_partition(const struct grp_group *group, const char *topic,
                                         const uint8_t topic_id[16], int32_t index);
/* A topic exists, with `count` partitions: a smaller `count` than before is ignored.
 * @return NULL: no memory */
struct grp_topic *grp_topic_put(struct grp_group *group, const char *name, const uint8_t id[16],
                                int32_t count);
/* It was deleted. */
void grp_topic_drop(struct grp_group *group, struct grp_topic *topic);
/* Does a name or pattern mean this topic? Patterns never mean internal ones. */
bool grp_matches(const char *subscription, const char *topic);
/* Note that a subscription means a topic. @return false: no memory */
bool grp_match_add(struct grp_subscription *subscription, struct grp_topic *topic);
bool grp_is_matched(const struct grp_subscription *subscription, const struct grp_topic *topic);
/* Did the group subscribe to a topic before that was created, with the command `added`? */
bool grp_subscribed_before(const struct grp_group *group, const char *topic, uint64_t added);
/* Set `wanted` of all topics. @return whether that has changed anything */
bool grp_mark_subscribed(struct grp_group *group);

/* Decide who shall read which partition. @return STI_OK, STI_E_NO_MEMORY, what the plugin says */
int grp_assign(struct grp_group *group, const struct sti_binding *assignment, struct sti_err *err);
/* Move what can be moved now. */
void grp_reconcile(struct grp_group *group, uint64_t now_us);
/* Set what a consumer notes beside the offset of a partition; NULL or "": nothing. */
void grp_set_metadata(struct grp_group *group, struct grp_partition *partition,
                      const char *metadata);
/* Has the member read the partition since that epoch? */
bool grp_is_assignee(const struct grp_partition *partition, const struct grp_member *member,
                     int32_t epoch);

#endif /* STREAMIT_BROKER_GROUPS_GROUP_H */
