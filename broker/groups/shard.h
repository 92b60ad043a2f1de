/* shard.h -- a shard coordinates the consumer groups that are stored in one partition of the
 * offsets topic. It serves them only while this node leads that partition.
 *
 * broker/coordinator loads the shard and runs its tasks. Its fields and functions belong to its
 * strand, unless a comment names a lock or another thread.
 *
 * Groups with changes or commits wait in a backlog. The shard writes one batch at a time, with
 * acks=quorum, and the next batch takes what has gathered meanwhile. So several changes of a group
 * can result in a single record.
 *
 * Work that grows with a product, such as members x topics, is counted in steps of a few
 * nanoseconds. A task stops after GROUP_SLICE_STEPS, and a later one continues.
 *
 * With fewer in-sync replicas than min.insync.replicas, calls that must write fail with
 * NOT_ENOUGH_REPLICAS; offsets can still be read. A batch that was already appended stays in the
 * log, so copies of its calls wait for the outcome.
 */
#ifndef STREAMIT_BROKER_GROUPS_SHARD_H
#define STREAMIT_BROKER_GROUPS_SHARD_H

#include "broker/groups/groups.h"
#include "broker/groups/kind.h"
#include "broker/groups/lag/lag.h"
#include "broker/groups/state/records.h"
#include "broker/groups/subscriptions/subscriptions.h"
#include "lib/base/assert.h"

enum {
    GROUP_TICK_US = 1000000,      /* longest timer period while there are groups */
    GROUP_RECONNECT_US = 1000000, /* time for a disconnected member to poll again */
    GROUP_RETRY_US = 100000,      /* delay after a failure */
    GROUP_SLICE_STEPS = 1 << 19,  /* about 2 ms: see group_slice_is_over */
    GROUP_FIND_STEPS = 64,        /* to find a topic by name, or visit a commit */
    GROUP_METADATA_MAX = 4096,    /* bytes of metadata for one committed offset */
    /* Bytes of members that a group writes at once, and of the offsets of a commit or reset. */
    GROUP_WRITE_MAX = 8 << 20,
    /* Bytes of the record of a classic group. New members fill only GROUP_WRITE_MAX of it. The rest
     * is for the assignments, and for metadata that grows with them. */
    GROUP_CLASSIC_RECORD_MAX = 12 << 20
};

/* What the broker keeps in the `state` of a poll, so that a poll needs no allocation. */
struct group_poll_state {
    struct sti_task task;
    struct coordinator_shard *shard; /* NULL after the response. @locks coordinator.mu */
    _Atomic bool cancelled;
    _Atomic bool client_gone; /* why a poll was cancelled; false: its listener drains */
};

/* What the broker keeps in the `state` of any other group call. */
struct group_call_state {
    union {
        struct sti_task task;       /* until the call runs */
        struct group_charge queued; /* while it is in group->calls: see group_commit_offsets */
        bool drops_queue;           /* while it is in shard->sent: see group_queue_drop */
    };
    struct coordinator_shard *shard; /* NULL for an internal call that no client waits for */
    struct sti_group_call *next;     /* in group->calls or shard->sent */
};

_Static_assert(sizeof(struct group_poll_state) <= sizeof((struct sti_group_poll){0}.state),
               "the state fits into the poll");
_Static_assert(sizeof(struct group_call_state) <= sizeof((struct sti_group_call){0}.state),
               "the state fits into the call");

static inline struct group_poll_state *group_poll_state(struct sti_group_poll *call)
{
    return (struct group_poll_state *)(void *)call->state;
}

/* A call of a classic member has the same state as a poll. */
static inline struct group_poll_state *group_classic_state(struct sti_group_classic *call)
{
    _Static_assert(sizeof(struct group_poll_state) <= sizeof call->state, "the state fits");
    return (struct group_poll_state *)(void *)call->state;
}

static inline struct group_call_state *group_call_state(struct sti_group_call *call)
{
    return (struct group_call_state *)(void *)call->state;
}

/* The transaction of a commit, or NULL. */
static inline const struct sti_transaction *group_transaction_of(const struct sti_group_call *call)
{
    return call->operation == STI_GROUP_COMMIT ? call->transaction : NULL;
}

enum { GROUP_ENDED_MAX = 64, GROUP_VIEWS = 8 };

/* The producers whose transactions may have ended. */
struct group_ended {
    bool all;
    uint32_t count;
    int64_t producer_ids[GROUP_ENDED_MAX];
};

/* The groups of a shard that a principal could see in its last listing: see describe.c. */
struct group_view {
    char principal[STI_PRINCIPAL_MAX + 1];
    uint32_t address;    /* of struct origin */
    uint64_t version;    /* of the users and rules */
    uint64_t due_us;     /* all groups are checked again after this time */
    uint64_t serial;     /* of the newest group that was checked */
    struct buffer names; /* of the visible groups, each with its terminator */
};

enum { GROUP_TXN_SLOTS = 256 };

struct group_shard {
    struct coordinator_shard base;
    struct broker *broker;
    const struct group_kind *const *kinds; /* indexed by group->kind */
    void (*run_refresh)(struct group_shard *shard,
                        struct consumer_group *group); /* group_run_refresh */
    _Atomic bool cancels; /* a poll was cancelled since the last check */
    /* A round is a tick that refreshes all groups with work left, not only those that have just
     * changed. This is the earliest time of the next one. */
    uint64_t round_us;
    uint64_t steps;      /* the work of the running task */
    uint64_t cancels_us; /* no search for cancelled polls begins before this time */
    uint64_t expire_us;  /* time of the next search for expired groups and lost permissions */
    uint64_t resume_us;  /* the time of the next search for unwritten dead letters */
    bool has_expired;    /* the last search has kept expired offsets */
    bool denied_left;    /* the last tick has not removed all members without rights */
    bool was_loaded;     /* a load has succeeded since the node started */
    uint64_t evict_us;   /* when group_evict_transactions next looks for old transactions */
    int64_t evict_end;   /* the high watermark when it last did */
    char spender[CLIENT_NAME_SIZE]; /* the last payer of group_spend in this refresh, or "" */
    bool on_executor;               /* the running task is known not to be on a network thread */
    struct group_changes changes;
    uint64_t refresh_serial; /* counts complete refreshes */
    /* At metadata index `topics_index`, the newest topic was created at `topics_added`. */
    uint64_t topics_index, topics_added;
    struct group_table groups;
    struct group_view views[GROUP_VIEWS];
    struct group_lag_rounds lag;
    /* commits.c and writer.c */
    struct list committing;             /* groups that have calls */
    struct sti_group_call *sent;        /* calls in the batch being written */
    struct consumer_group *sent_groups; /* groups in the batch being written */
    struct resource_pool queued;        /* the bytes that each client has in the calls of groups */
    uint64_t retry_us;                  /* after a failed write, the time of the next attempt */
    struct sti_err failure; /* why the last finished write has failed; STI_OK if it has not */
    struct list stores; /* queue_store.c: the calls that wait for their write, the oldest first */

    /* transactional_offsets.c */
    struct list unwritten, writing; /* commits in transactions, before and during their writes */
    struct list unmarked;           /* the first one of each producer that awaits its marker */
    uint64_t txn_serial;            /* counts these commits */
    struct group_ended ended;       /* since the last check. @locks coordinator.mu */
    struct list waiters;            /* calls that wait for the end of transactions */
    struct list woken; /* waiters in whose group a transaction has ended since their last check */
    struct list txn_slots[GROUP_TXN_SLOTS]; /* `unmarked`, hashed by producer ID */
};

static inline struct group_shard *group_shard_of(struct coordinator_shard *base)
{
    return (struct group_shard *)base;
}

/* True if the running task should start no more costly work. */
static inline bool group_slice_is_over(const struct group_shard *shard)
{
    return shard->steps >= GROUP_SLICE_STEPS;
}

/* True if the last refresh has left work for a later task. */
static inline bool group_is_unfinished(const struct consumer_group *group)
{
    return group->refresh == GROUP_REFRESH_UNFINISHED ||
           group->refresh == GROUP_REFRESH_UNFINISHED_TOPICS;
}

/* True if changes of topics, and not the members, have caused the pending refresh. */
static inline bool group_follows_topics(const struct consumer_group *group)
{
    return group->refresh == GROUP_REFRESH_NEW_TOPICS ||
           group->refresh == GROUP_REFRESH_UNFINISHED_TOPICS;
}

/* Have the next round refresh the group. */
static inline void group_set_unfinished(struct consumer_group *group)
{
    group->refresh =
        group_follows_topics(group) ? GROUP_REFRESH_UNFINISHED_TOPICS : GROUP_REFRESH_UNFINISHED;
}

/* ---- shard.c ---- */

/* When the session of a member ends. That is later while a heartbeat may wait for its turn. */
uint64_t group_session_due(struct group_shard *shard, const struct group_member *member,
                           uint64_t now);
/* Put a group into the backlog, unless it is there. It takes the turn of the client of its first
 * call, or else of a member, or else of its creator. */
void group_enqueue_refresh(struct group_shard *shard, struct consumer_group *group);
/* Refresh and reconcile a group in a task of its own, which takes a turn of `owner`, or of its
 * background account if group_follows_topics.
 * @param owner  "" selects the owner of the first member, or else the creator of the group */
void group_refresh_later(struct group_shard *shard, struct consumer_group *group,
                         const char *owner);
/* Queue a group, so that it is reconciled and any change is stored after this task. */
void group_mark_dirty(struct group_shard *shard, struct consumer_group *group);

/* ---- response.c ---- */

/* Respond to the waiting poll of a member if its assignment has changed and is stored. */
void group_notify_member(struct group_shard *shard, const struct consumer_group *group,
                         struct group_member *member);
/* Respond to the waiting poll of a member with an error, or with STI_OK for "unchanged". A
 * heartbeat gets STI_E_UNAVAILABLE instead of that, because it waits only while its changes are not
 * stored. */
void group_poll_end(struct group_shard *shard, struct group_member *member, int status,
                    const struct sti_err *err);
/* Complete a poll, which can then no longer be cancelled. @thread any */
void group_poll_complete(struct broker *broker, struct sti_group_poll *call, int status,
                         const struct sti_err *err);
/* When to respond to a request that may wait for `wait_us`. It leaves time to send the response. */
uint64_t group_response_due(const struct sti_request *request, uint64_t now_us, uint64_t wait_us);
/* Complete a call. `leader` is the node that the client should try next, or -1. @thread any */
void group_call_end(struct sti_group_call *call, int status, int32_t leader,
                    const struct sti_err *err);

/* ---- eviction.c ---- */

/* Remove a member, and log it. @param reason  NULL if the member has asked to leave */
void group_evict(struct group_shard *shard, struct consumer_group *group,
                 struct group_member *member, const char *reason);
/* Fail the waiting call of a static member, because a successor is about to take its place. */
void group_fence(struct group_shard *shard, const struct consumer_group *group,
                 struct group_member *member);
/* For a loop that removes members: true for the first one, and for more until the slice is over.
 * The timer removes the rest. @param removed  counts the removals; 0 before the loop */
bool group_may_evict(struct group_shard *shard, uint32_t *removed);
/* Remove the members whose owner was deleted, or may no longer read the group. After a change of
 * the rules, have the group refreshed, which authorizes their topics again. */
void group_evict_denied(struct group_shard *shard, struct consumer_group *group);

/* ---- refresh.c ---- */

/* Update the topics of a group from the cluster metadata, and compute a new assignment if
 * needed. A member is removed if its owner has no room for its topics.
 * @return false if that must wait (group_slice_is_over, group_may_assign); only known topics may
 *         then move */
bool group_refresh(struct group_shard *shard, struct consumer_group *group);
/* The work of a task of group_refresh_later. */
void group_run_refresh(struct group_shard *shard, struct consumer_group *group);

/* ---- timeouts.c, writer.c and coordinator.c ---- */

/* Respond to the cancelled polls. A disconnected member, unless static, must poll within a second.
 * In a large shard, this is left to the timer if it has just been done. */
void group_end_cancelled_polls(struct group_shard *shard);
/* These implement struct coordinator_ops. */
bool group_fill_batch(struct coordinator_shard *base);
void group_written(struct coordinator_shard *base);
void group_task_ended(struct coordinator_shard *base);
uint64_t group_tick(struct coordinator_shard *base, uint64_t *visited);
extern const struct coordinator_ops group_coordinator_ops;

#endif /* STREAMIT_BROKER_GROUPS_SHARD_H */
