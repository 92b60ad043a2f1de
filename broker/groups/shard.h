/* shard.h -- a shard coordinates the consumer groups that are stored in one partition of the
 * offsets topic. It serves them only while this node leads that partition.
 *
 * coordinator/coordinator.h loads it and runs its tasks. Its fields and functions belong to its
 * strand, unless a comment names a lock or another thread.
 *
 * Groups with changes or commits wait in a backlog. The shard writes one batch at a time, with
 * acks=quorum, and the next batch takes what has gathered meanwhile. So several changes of a group
 * can result in a single record.
 *
 * Work that grows with a product, such as members x topics, is counted in steps of a few
 * nanoseconds. A task stops after GRP_SLICE_STEPS, and a later one continues.
 *
 * With fewer in-sync replicas than min.insync.replicas, calls that must write fail with
 * NOT_ENOUGH_REPLICAS; offsets can still be read. A batch that was already appended stays in the
 * log, so copies of its calls wait for the outcome.
 */
#ifndef STREAMIT_BROKER_GROUPS_SHARD_H
#define STREAMIT_BROKER_GROUPS_SHARD_H

#include "broker/groups/groups.h"
#include "broker/groups/kind.h"
#include "broker/groups/records.h"
#include "lib/base/assert.h"

enum {
    GRP_TICK_US = 1000000,      /* longest timer period while there are groups */
    GRP_RECONNECT_US = 1000000, /* time for a disconnected member to poll again */
    GRP_RETRY_US = 100000,      /* delay after a failure */
    GRP_SLICE_STEPS = 1 << 19,  /* about 2 ms: see grp_slice_is_over */
    GRP_FIND_STEPS = 64,        /* to find a topic by name, or visit a commit */
    GRP_METADATA_MAX = 4096,    /* bytes of metadata for one committed offset */
    /* Bytes of members that a group writes at once, and of the offsets of a commit or reset. */
    GRP_WRITE_MAX = 8 << 20,
    /* Bytes of the record of a classic group. New members fill only GRP_WRITE_MAX of it. The rest is
     * for the assignments, and for metadata that grows with them. */
    GRP_CLASSIC_RECORD_MAX = 12 << 20,
    GRP_WAITER_LOG_US = 15000000 /* between the log lines on a group's waiting consumers */
};

/* What the broker keeps in the `state` of a poll, so that a poll needs no allocation. */
struct grp_poll_state {
    struct sti_task task;
    struct coordinator_shard *shard; /* NULL once the poll is answered. @locks coordinator.mu */
    _Atomic bool cancelled;
    _Atomic bool client_gone; /* why a poll was cancelled; false: its listener drains */
};

/* What the broker keeps in the `state` of any other group call. */
struct grp_call_state {
    union {
        struct sti_task task;     /* until the call runs */
        struct grp_charge queued; /* while it is in group->calls: see grp_commit_rows */
    };
    struct coordinator_shard *shard; /* NULL for an internal call that no client waits for */
    struct sti_group_call *next;     /* in group->calls or shard->sent */
};

_Static_assert(sizeof(struct grp_poll_state) <= sizeof((struct sti_group_poll){0}.state),
               "the state fits into the poll");
_Static_assert(sizeof(struct grp_call_state) <= sizeof((struct sti_group_call){0}.state),
               "the state fits into the call");

static inline struct grp_poll_state *grp_poll_state(struct sti_group_poll *call)
{
    return (struct grp_poll_state *)(void *)call->state;
}

/* A call of a classic member has the same state as a poll. */
static inline struct grp_poll_state *grp_classic_state(struct sti_group_classic *call)
{
    _Static_assert(sizeof(struct grp_poll_state) <= sizeof call->state, "the state fits");
    return (struct grp_poll_state *)(void *)call->state;
}

static inline struct grp_call_state *grp_call_state(struct sti_group_call *call)
{
    return (struct grp_call_state *)(void *)call->state;
}

/* The transaction of a commit, or NULL. */
static inline const struct sti_transaction *grp_transaction_of(const struct sti_group_call *call)
{
    return call->operation == STI_GROUP_COMMIT ? call->transaction : NULL;
}

enum { GRP_ENDED_MAX = 64, GRP_VIEWS = 8 };

/* The producers whose transactions may have ended. */
struct grp_ended {
    bool all;
    uint32_t count;
    int64_t producer_ids[GRP_ENDED_MAX];
};

/* The groups of a shard that a principal could see in its last listing: see describe.c. */
struct grp_view {
    char principal[STI_PRINCIPAL_MAX + 1];
    uint64_t version;    /* of the users and rules */
    uint64_t due_us;     /* all groups are checked again after this time */
    uint64_t serial;     /* of the newest group that was checked */
    struct buffer names; /* of the visible groups, each with its terminator */
};

/* The topics that have changed since the last round of a shard: see topic_changes.c. */
struct grp_changes {
    uint64_t since_index; /* the metadata index at that round; 0: there was none */
    uint32_t topic_count; /* of the cluster at that round */
    /* The changes up to this image are cached. It is NULL, or has a reference until the next tick. */
    const struct cat_image *image;
    bool complete;
    /* Sorted names, in one allocation. New and deleted topics count as changed. */
    const char **changed, **created;
    uint32_t changed_count, created_count;
    struct grp_names hashes; /* of `created` */
};

enum { GRP_TXN_SLOTS = 256 };

struct grp_shard {
    struct coordinator_shard base;
    struct broker *broker;
    const struct grp_kind *const *kinds; /* indexed by group->kind */
    void (*run_refresh)(struct grp_shard *shard, struct grp_group *group); /* grp_run_refresh */
    _Atomic bool cancels; /* a poll was cancelled since the last check */
    /* A round is a tick that refreshes all groups with work left, not only those that have just
 * changed. This is the earliest time of the next one. */
    uint64_t round_us;
    uint64_t steps;      /* the work of the running task */
    uint64_t cancels_us; /* no search for cancelled polls begins before this time */
    uint64_t expire_us;  /* time of the next search for expired groups and lost permissions */
    bool denied_left;    /* the last tick has not removed all members without rights */
    uint64_t evict_us;   /* when grp_evict_transactions next looks for old transactions */
    int64_t evict_end;   /* the high watermark when it last did */
    char spender[CLIENT_NAME_SIZE]; /* the last payer of grp_spend in this refresh, or "" */
    bool on_executor;               /* the running task is known not to be on a network thread */
    struct grp_changes changes;
    uint64_t refresh_serial; /* counts complete refreshes */
    /* At metadata index `topics_index`, the newest topic was created at `topics_added`. */
    uint64_t topics_index, topics_added;
    struct grp_table groups;
    struct grp_view views[GRP_VIEWS];
    /* lag.c */
    struct list lag_owners; /* the clients that have created the groups */
    struct list lag_turns;  /* those of them that have topics left to query */
    bool lag_querying;
    /* writer.c */
    struct list committing;        /* groups that have calls */
    struct sti_group_call *sent;   /* calls in the batch being written */
    struct grp_group *sent_groups; /* groups in the batch being written */
    struct resource_pool queued;   /* the bytes that each client has in the calls of groups */
    uint64_t retry_us;             /* after a failed write, the time of the next attempt */
    struct sti_err failure; /* why the last finished write has failed; STI_OK if it has not */
    /* transactional_offsets.c */
    struct list unwritten, writing; /* commits in transactions, before and during their writes */
    struct list unmarked;           /* the first one of each producer that awaits its marker */
    uint64_t txn_serial;            /* counts these commits */
    struct grp_ended ended;         /* since the last check. @locks coordinator.mu */
    struct list waiters;            /* calls that wait for the end of transactions */
    struct list woken; /* waiters in whose group a transaction has ended since their last check */
    struct list txn_slots[GRP_TXN_SLOTS]; /* `unmarked`, hashed by producer ID */
};

static inline struct grp_shard *grp_shard_of(struct coordinator_shard *base)
{
    return (struct grp_shard *)base;
}

/* True if the running task should start no more costly work. */
static inline bool grp_slice_is_over(const struct grp_shard *shard)
{
    return shard->steps >= GRP_SLICE_STEPS;
}

/* True if the last refresh has left work for a later task. */
static inline bool grp_is_unfinished(const struct grp_group *group)
{
    return group->refresh == GRP_REFRESH_UNFINISHED ||
           group->refresh == GRP_REFRESH_UNFINISHED_TOPICS;
}

/* True if changes of topics, and not the members, have caused the pending refresh. */
static inline bool grp_follows_topics(const struct grp_group *group)
{
    return group->refresh == GRP_REFRESH_NEW_TOPICS ||
           group->refresh == GRP_REFRESH_UNFINISHED_TOPICS;
}

/* Have the next round refresh the group. */
static inline void grp_set_unfinished(struct grp_group *group)
{
    group->refresh =
        grp_follows_topics(group) ? GRP_REFRESH_UNFINISHED_TOPICS : GRP_REFRESH_UNFINISHED;
}

/* ---- state.c ---- */

/* When the session of a member ends. That is later while a heartbeat may wait for its turn. */
uint64_t grp_session_due(struct grp_shard *shard, const struct grp_member *member, uint64_t now);
/* Put a group into the backlog, unless it is there. It takes the turn of the client of its first
 * call, or else of a member, or else of its creator. */
void grp_await_turn(struct grp_shard *shard, struct grp_group *group);
/* Queue a group, so that it is reconciled and any change is stored after this task. */
void grp_mark_dirty(struct grp_shard *shard, struct grp_group *group);

/* ---- topic_changes.c ---- */

/* The metadata index at which the newest topic was created. */
uint64_t grp_last_created(struct grp_shard *shard, const struct cat_image *image);
/* Mark the new topics as compared, in each subscription of the group that cannot match any of them.
 * @return true if nothing is left to compare */
bool grp_skip_new_topics(struct grp_shard *shard, struct grp_group *group,
                         const struct cat_image *image);
/* Call grp_skip_new_topics. @return true if the changes since the last round need a refresh */
bool grp_is_concerned(struct grp_shard *shard, struct grp_group *group,
                      const struct cat_image *image);
/* Free the cached changes, and release their image.
 * @param round  the image that all groups were compared with; NULL: keep the last one */
void grp_changes_reset(struct grp_shard *shard, const struct cat_image *round);

/* ---- admission.c ---- */

/* Open the caller's account for the state of groups. @return STI_OK, STI_E_UNAVAILABLE */
int grp_payer_open(struct broker *broker, const struct sti_request *request,
                   struct pool_account **payer, struct sti_err *err);
/* Find a group, or create it if the limits allow that.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_UNAVAILABLE */
int grp_admit_group(struct grp_shard *shard, const char *name, struct pool_account *payer,
                    struct grp_group **group, struct sti_err *err);
/* Check that the next write of a server-driven group has room for the record of one more member,
 * whose subscription has `len` bytes. @return STI_OK, STI_E_THROTTLED */
int grp_admit_member_write(const struct grp_group *group, size_t len, uint32_t *retry_after_ms,
                           struct sti_err *err);
/* Check the limits for a poll that joins or changes its member, and charge the quota. A heartbeat
 * always passes.
 * @param rewrites  the record of the member changes, even if its subscription does not
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
int grp_admit_poll(struct grp_shard *shard, struct grp_group *group, struct sti_group_poll *call,
                   bool rewrites, struct pool_account *payer, struct sti_err *err);
/* grp_poll for an admitted poll. A member that releases only a part of its revoked partitions pays
 * for the write. While it is far over its quota, it can only release all of them at once. */
int grp_run_poll(struct broker *broker, struct grp_group *group, const struct sti_group_poll *call,
                 const struct grp_times *times, const char *new_id, struct pool_account *payer,
                 struct grp_member **out, struct sti_err *err);
/* Check the limits for the JOIN of a classic member, which is NULL if it is new.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
int grp_admit_join(struct grp_shard *shard, struct grp_group *group,
                   const struct grp_member *member, struct sti_group_classic *call,
                   struct pool_account *payer, struct sti_err *err);
/* Check the limits for the SYNC of a leader.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
int grp_admit_assignments(struct broker *broker, struct grp_group *group,
                          struct sti_group_classic *call, struct pool_account *payer,
                          struct sti_err *err);
/* The limit on the names and patterns of a subscription. @thread any */
uint32_t grp_names_max(const struct broker *broker);
/* The name under which work of an owner waits if other clients have caused it by changing topics.
 * That work then delays no call of the owner. @return `name` */
const char *grp_second_account(const char *owner, char name[CLIENT_NAME_SIZE]);
/* Count work in the slice. The next slice takes a turn of the owner of `payer`. */
void grp_spend(struct grp_shard *shard, const struct grp_charge *payer, uint64_t steps);
/* True if the group is server-driven, and its assignment can take a millisecond or more. */
bool grp_is_large(const struct grp_group *group);
/* How long until a client can pay for writing the records of the members again; 0 if one can. */
uint32_t grp_rewrite_wait_ms(struct broker *broker, struct grp_group *group);
/* True if a server-driven group may get a new assignment now. Unless a poll
 * has just paid, it also needs produce quota. Otherwise the timer tries again. */
bool grp_may_assign(struct grp_shard *shard, struct grp_group *group);
/* The steps to visit all partitions of a group once. */
uint64_t grp_scan_steps(const struct grp_group *group);
/* Check that the client has at most GRP_WRITE_MAX bytes in the queue of commits.
 * @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE */
int grp_admit_commit(struct grp_shard *shard, struct sti_group_call *call, struct sti_err *err);
/* Charge the working memory of a listing, a wait or an offset query, until grp_charge_end.
 * @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE @thread any */
int grp_admit_query(struct broker *broker, const struct sti_request *request, size_t bytes,
                    struct grp_charge *charge, uint32_t *retry_after_ms, struct sti_err *err);
/* Check that the caller is within its produce quota, and its limits for a full disk and a long log.
 * @return STI_OK, STI_E_THROTTLED */
int grp_quota_check(struct grp_shard *shard, const struct sti_request *request,
                    uint32_t *retry_after_ms, struct sti_err *err);
/* Note who pays for the writes and the time of the group, until its rebalance ends. */
void grp_set_cause(struct grp_group *group, const struct sti_request *request);
/* A request in the name of a cause: a principal, a client ID and a peer, each ended by a zero byte.
 * It borrows these strings. */
struct sti_request grp_cause_request(const char *cause);
/* Charge the written bytes of a change to its cause, or else to a member or the group's owner. */
void grp_charge_change(struct broker *broker, const struct grp_group *group, size_t bytes);
/* About the bytes of the record of one offset, without its metadata and owner. */
size_t grp_offset_len(const char *group, const char *topic);
/* A request in the name of the owner of a member. It borrows the strings of the member. */
struct sti_request grp_member_request(const struct grp_member *member);

/* ---- reply.c ---- */

/* Answer the waiting poll of a member if its assignment has changed and is stored. */
void grp_notify_member(struct grp_shard *shard, const struct grp_group *group,
                       struct grp_member *member);
/* Answer the waiting poll of a member with an error, or with STI_OK for "unchanged". A heartbeat
 * gets STI_E_UNAVAILABLE instead of that, because it waits only while its changes are not stored. */
void grp_poll_end(struct grp_shard *shard, struct grp_member *member, int status,
                  const struct sti_err *err);
/* Complete a poll, which can then no longer be cancelled. @thread any */
void grp_poll_complete(struct broker *broker, struct sti_group_poll *call, int status,
                       const struct sti_err *err);
/* When to answer a request that may wait for `wait_us`. It leaves time to send the response. */
uint64_t grp_answer_due(const struct sti_request *request, uint64_t now_us, uint64_t wait_us);
/* Complete a call. `leader` is the node that the client should try next, or -1. @thread any */
void grp_call_end(struct sti_group_call *call, int status, int32_t leader,
                  const struct sti_err *err);

/* ---- matching.c ---- */

/* A number that changes after permissions have changed. If the cluster does not manage the rules,
 * it changes with each change of the metadata instead. @thread any */
uint64_t grp_rules_version(struct broker *broker);
/* True if the rules have changed since the topics of a member were authorized. */
bool grp_has_old_rules(struct broker *broker, const struct grp_member *member);
/* Update the matches of a member's subscription, and charge them to its owner. Nothing is compared
 * unless a topic is new.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_CONFIG (a slow regular expression),
 * STI_E_PERMISSION_DENIED (new rules forbid one of its topics);
 * STI_E_THROTTLED, STI_E_NO_MEMORY (`err` is not set) */
int grp_match_topics(struct grp_shard *shard, struct grp_group *group, struct grp_member *member,
                     const struct cat_image *image, struct sti_err *err);

/* ---- shard.c ---- */

extern const struct coordinator_ops grp_coordinator_ops;
/* Answer the cancelled polls. A disconnected member, unless static, must poll within a second.
 * In a large shard, this is left to the timer if it has just been done. */
void grp_end_cancelled_polls(struct grp_shard *shard);
/* Remove a member, and log it. @param reason  NULL if the member has asked to leave */
void grp_evict(struct grp_shard *shard, struct grp_group *group, struct grp_member *member,
               const char *reason);
/* For a Kafka consumer that joins a group whose members use Kafka's other protocol. It removes the
 * static member that the consumer succeeds, because that would stay until its session ends.
 * @param instance_id  of the consumer, or ""
 * @return STI_OK if the group is empty now; STI_E_UNAVAILABLE: the consumer must try again */
int grp_change_protocol(struct grp_shard *shard, struct grp_group *group,
                        const struct sti_request *request, const char *instance_id,
                        struct sti_err *err);
/* For a loop that removes members: true for the first one, and for more until the slice is over.
 * The timer removes the rest. @param removed  counts the removals; 0 before the loop */
bool grp_may_evict(struct grp_shard *shard, uint32_t *removed);
/* Remove the members whose owner was deleted, or may no longer read the group. After a change of the
 * rules, have the group refreshed, which authorizes their topics again. */
void grp_evict_denied(struct grp_shard *shard, struct grp_group *group);
/* Update the topics of a group from the cluster metadata, and compute a new assignment if
 * needed. A member is removed if its owner has no room for its topics.
 * @return false if that must wait (grp_slice_is_over, grp_may_assign); only known topics may then move */
bool grp_refresh(struct grp_shard *shard, struct grp_group *group);
/* The work of a task of grp_refresh_later. */
void grp_run_refresh(struct grp_shard *shard, struct grp_group *group);
/* Refresh and reconcile a group in a task of its own, which takes a turn of `owner`, or of its
 * second account if grp_follows_topics.
 * @param owner  "" selects the owner of the first member, or else the creator of the group */
void grp_refresh_later(struct grp_shard *shard, struct grp_group *group, const char *owner);

/* ---- classic_shard.c ---- */

/* Complete a call, which can then no longer be cancelled. @thread any */
void grp_classic_complete(struct broker *broker, struct sti_group_classic *call, int status,
                          const struct sti_err *err);
/* Fail the waiting call of a member, if it has one. `leader` is a hint, or -1. */
void grp_classic_fail(struct grp_shard *shard, struct grp_member *member, int32_t leader,
                      const struct sti_err *err);
/* After a change: start the next generation if it is due, and answer waiting calls. */
void grp_classic_advance(struct grp_shard *shard, struct grp_group *group);

/* ---- writer.c ---- */

/* Queue a call in its group, which must exist. Rows with status STI_OK are written; then `done` runs. */
void grp_commit(struct grp_shard *shard, struct sti_group_call *call);
/* Count a pending commit in the partition of a row, if the row is valid. */
void grp_hold_row(const struct grp_group *group, const struct sti_group_row *row, bool in_txn);
/* Like grp_commit, for rows that a client has named. Their `len` bytes count while they wait. */
void grp_commit_rows(struct grp_shard *shard, struct sti_group_call *call, size_t len);
/* Allocate a commit for partitions 0 to `count` - 1. Its offsets are -1, which deletes the stored
 * ones. `done` must free the call, and may be NULL. `user` points to `text_len` spare bytes.
 * @return NULL if memory has run out */
struct sti_group_call *grp_internal_call(const char *group, const char *topic, const uint8_t id[16],
                                         int32_t count, size_t text_len,
                                         void (*done)(struct sti_group_call *call));
/* The bytes that grp_row_copy needs for the strings of a row. */
size_t grp_row_text_len(const struct sti_group_row *row);
/* Copy a row of a commit. Its strings go to the zeroed memory at *text, which advances. */
void grp_row_copy(struct sti_group_row *to, const struct sti_group_row *from, char **text);
/* Copy a commit or deletion into an internal call. @return NULL if memory has run out */
struct sti_group_call *grp_call_copy(const struct sti_group_call *call);
/* Allocate a commit that deletes the stored and pending offsets of a topic. `done` and the result
 * are as with grp_internal_call. */
struct sti_group_call *grp_tombstones(const struct grp_group *group, const struct grp_topic *topic,
                                      void (*done)(struct sti_group_call *call));
/* Queue the deletion of a group without members, and of its offsets. The call completes
 * afterwards. */
void grp_delete(struct grp_shard *shard, struct grp_group *group, struct sti_group_call *call);
/* Update the group after a commit or deletion has taken effect or has failed.
 * @param at  the offset of its batch in the log; -1: it has failed */
void grp_apply_call(struct grp_shard *shard, const struct sti_group_call *call, int64_t at,
                    int64_t now_ms);
/* Return the error for the clients of a failed write. @param leader  as with coordinator_check_serving */
int grp_write_error(struct grp_shard *shard, const struct brk_journal_writer *writer,
                    int32_t *leader, struct sti_err *err);
/* These implement struct coordinator_ops. */
bool grp_fill_batch(struct coordinator_shard *base);
void grp_written(struct coordinator_shard *base);
void grp_task_ended(struct coordinator_shard *base);
/* Fail the queued commits. Commits that are being written get the result of that write. */
void grp_fail_commits(struct grp_shard *shard, int status, int32_t leader,
                      const struct sti_err *err);
/* Remove a deleted topic from the group, and queue tombstones for its offsets. Its owner pays. */
void grp_delete_topic(struct grp_shard *shard, struct grp_group *group, struct grp_topic *topic);

/* ---- transactional_offsets.c ---- */

/* Like grp_commit_rows, for a commit in a transaction whose rows are all valid.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_UNAVAILABLE */
int grp_txn_commit_rows(struct grp_shard *shard, struct grp_group *group,
                        struct sti_group_call *call, size_t len, struct pool_account *payer,
                        struct sti_err *err);
/* Take over such a commit from the queue. */
void grp_txn_dequeue(struct grp_shard *shard, struct sti_group_call *copy);
/* Start the writes of those commits. The batch with the earlier commits must have been started. */
void grp_txn_write(struct coordinator_shard *base);
/* Fail the writes of a group. None of them follows a later write in the log.
 * @return the number of its commits in transactions */
uint32_t grp_txn_cancel(struct grp_group *group);
/* Apply a record of the load. */
int grp_replay(struct grp_shard *shard, const struct sti_batch_header *header,
               const struct sti_record *record, struct sti_err *err);
/* Continues a call. @param stable  false if it has not waited, or has waited for too long */
typedef void grp_resume_fn(struct grp_shard *shard, struct sti_group_call *call, bool stable);
/* Resume a call when the transactions that affect it have ended, possibly at once. It fails instead
 * if its client has too many waiting calls. */
void grp_await_stable(struct grp_shard *shard, struct sti_group_call *call, grp_resume_fn *resume);
/* Like grp_await_stable, but wait for a complete refresh of the group. Call it after an incomplete one. */
void grp_await_refresh(struct grp_shard *shard, struct sti_group_call *call, grp_resume_fn *resume);
/* Check that a group, which may be NULL, has no pending offsets.
 * @return STI_OK, STI_E_UNSTABLE_OFFSET */
int grp_check_stable(const struct grp_group *group, struct sti_err *err);
/* Apply the outcomes of transactions, and end the waits that are over. It may read the log.
 * @param all  false: only for shard->ended and shard->woken */
void grp_txn_settle(struct grp_shard *shard, bool all);
/* Discard the transactional commits of a shard that is being unloaded, and fail the waiting calls. */
void grp_txn_clear(struct grp_shard *shard);
/* Abort the transactions that block the compaction of a long log. The shard must be serving. */
void grp_evict_transactions(struct grp_shard *shard, uint64_t now);
/* The oldest transaction that has committed offsets of a group; all zero: none. */
struct brk_open_transaction grp_txn_oldest(const struct grp_group *group, uint64_t now_us);
/* Apply the rule of STI_TRANSACTION_SAME_CONNECTION. @param leader  out, after a refusal by it
 * @return STI_OK, STI_E_UNAVAILABLE, STI_E_RESOURCE_EXHAUSTED */
int grp_admit_caller(struct grp_shard *shard, struct grp_group *group,
                     const struct sti_group_call *call, struct pool_account *payer, int32_t *leader,
                     struct sti_err *err);
/* Forget the connections of the group's producers if all were idle for an hour. */
void grp_expire_callers(struct grp_group *group, uint64_t now_us);

/* ---- log_offsets.c ---- */

/* One row of an offset query: a partition, a wanted position, and the answer of the leader. */
struct grp_log_offset {
    const char *group, *topic; /* borrowed; `group` may be NULL */
    uint8_t topic_id[16];
    int32_t partition;
    bool with_time;
    struct sti_group_start from;
    int status;         /* this and the following fields are the answer */
    int64_t start, end; /* log start offset and high watermark */
    /* The offset of `from`, clamped to start and end. With `with_time`, it is moved past markers
     * and aborted batches. */
    int64_t offset;
    int64_t time_ms;    /* with `with_time`, the timestamp of the batch at `offset`, or -1 */
    int32_t last_epoch; /* leader epoch of the record before `offset`, or -1 */
    struct brk_open_transaction open;
};

/* A query to the leaders of partitions. It sends one request to each node. */
struct grp_offset_query {
    struct coordinator_operation operation;
    struct grp_shard *shard;
    uint32_t generation; /* of the shard when the query was created */
    _Atomic uint32_t pending;
    void (*done)(struct grp_offset_query *query); /* runs on the strand, frees the query */
    void *user;
    struct grp_charge charge;          /* of a client's query: see grp_admit_query */
    struct grp_charge place;           /* from grp_query_open until `done` starts */
    const struct sti_request *request; /* of the client that waits for the query, or NULL */
    char *text;                        /* free space for grp_query_text */
    uint32_t count;
    struct grp_log_offset rows[];
};
/* Allocate a query for up to `rows` rows, and `text_len` bytes of names with their terminators.
 * @return NULL if memory has run out */
struct grp_offset_query *grp_query_new(struct grp_shard *shard, size_t rows, size_t text_len,
                                       void (*done)(struct grp_offset_query *query));
/* Like grp_query_new, for a query that counts for a client and takes its turns. After STI_OK the
 * query must be sent. @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE */
int grp_query_open(struct grp_shard *shard, const struct sti_request *request, size_t rows,
                   size_t text_len, void (*done)(struct grp_offset_query *query),
                   struct grp_offset_query **query, uint32_t *retry_after_ms, struct sti_err *err);
/* Like grp_query_open for a call that waits for the query, and becomes its `user`. */
int grp_query_for(struct grp_shard *shard, struct sti_group_call *call, size_t rows,
                  size_t text_len, void (*done)(struct grp_offset_query *query),
                  struct grp_offset_query **query, struct sti_err *err);
/* Free a query of grp_query_open or grp_query_for. */
void grp_query_free(struct grp_offset_query *query);
/* Copy a name into the query, and return the copy. */
const char *grp_query_text(struct grp_offset_query *query, const char *text);
/* Add a row, and return it. `topic` must come from grp_query_text. */
struct grp_log_offset *grp_query_add(struct grp_offset_query *query, const char *topic,
                                     const uint8_t topic_id[16], int32_t partition,
                                     struct sti_group_start from);
/* Send the query. `done` always runs; each row then has its own status. */
void grp_query_send(struct grp_offset_query *query);

/* ---- offset_reset.c ---- */

/* Look up and store the missing start offsets of a server-driven group, whose subscriptions are
 * matched. The first subscriber that has polled decides, and pays.
 * @return GRP_REFRESH_DONE, GRP_REFRESH_LOOKUPS, or GRP_REFRESH_UNFINISHED (grp_slice_is_over) */
enum grp_refresh grp_init_offsets(struct grp_shard *shard, struct grp_group *group,
                                  const struct cat_image *image);
/* Run STI_GROUP_RESET on a group without members, and complete the call. */
void grp_reset(struct grp_shard *shard, struct sti_group_call *call);

/* ---- lag.c ---- */

/* Start to query the lag of those groups that are due. */
void grp_lag_refresh(struct grp_shard *shard, uint64_t now_us);
/* Remove the exported values, after grp_clear. */
void grp_lags_clear(struct grp_shard *shard);
/* Return the lag of a partition in records or in milliseconds; -1 if it is not known. */
int64_t grp_lag_records(const struct grp_log_offset *row);
int64_t grp_lag_ms(const struct grp_log_offset *row, int64_t now_ms);
/* Visit the rows that this node exports. @locks groups->lags_mu held */
typedef void grp_lag_fn(void *arg, const char *group, const char *topic, const struct grp_lag *lag);
void grp_lags_visit(const struct brk_groups *groups, grp_lag_fn *visit, void *arg);
/* Write the labels of a row. GRP_LABELS_MAX bytes hold them and one more short label. */
enum { GRP_LABELS_MAX = 4 * GRP_NAME_MAX + 64 };
void grp_lag_labels(char *labels, const char *group, const char *topic);
/* Register and unregister the metrics of groups. @thread main */
void grp_metrics_start(struct broker *broker);
void grp_metrics_stop(struct broker *broker);
/* Count and log the start or the end of a rebalance, after grp_reconcile. */
void grp_track_rebalance(struct grp_shard *shard, struct grp_group *group, uint64_t now_us);

/* ---- cluster_lag.c ---- */

/* The function of groups->polling, which asks the brokers for their lags. `ctx` is the groups. */
uint64_t grp_reports_poll(void *ctx);
/* Export what the brokers have answered. @locks groups->lags_mu held */
void grp_reports_export(const struct brk_groups *groups, const struct sti_metrics_visitor *visitor,
                        void *arg);
/* Free the answers, when no call is left. */
void grp_reports_clear(struct brk_groups *groups);

/* ---- offsets.c ---- */

/* Set the error of a row. `reason` must outlive the call. */
void grp_row_fail(struct sti_group_row *row, int status, const char *reason);
/* Make a row say "no offset". */
void grp_row_clear(struct sti_group_row *row);
/* Validate a row against the cluster metadata, and fill in its topic id.
 * @return false on failure; the row then holds the error */
bool grp_row_check(const struct grp_group *group, const struct cat_image *image,
                   struct sti_group_row *row);
/* Check the caller of a commit with STI_GROUP_KAFKA. `group` may be NULL.
 * @param limited  out: the member if it may commit only its own partitions, else NULL
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_UNKNOWN_EPOCH, or as grp_classic_check_commit */
int grp_kafka_committer_check(const struct grp_group *group, const struct sti_group_call *call,
                              uint64_t now_us, const struct grp_member **limited,
                              struct sti_err *err);
/* Run STI_GROUP_OFFSETS. After STI_OK the call is complete. @param stable  see grp_resume_fn */
int grp_fetch_offsets(struct grp_shard *shard, struct sti_group_call *call, bool stable,
                      struct sti_err *err);
/* Run STI_GROUP_DELETE_OFFSETS with STI_GROUP_KAFKA. After STI_OK the call completes when the batch
 * is written. */
int grp_delete_partitions(struct grp_shard *shard, struct sti_group_call *call,
                          struct sti_err *err);

/* ---- consumer_heartbeat.c ---- */

/* Run a poll that is a heartbeat of KIP-848. After STI_OK it is answered or waits.
 * @param new_id  the id for a joining member that has not chosen one */
int grp_heartbeat(struct grp_shard *shard, struct grp_group *group, struct sti_group_poll *call,
                  const struct grp_times *times, const char *new_id, struct pool_account *payer,
                  struct sti_err *err);

/* ---- describe.c ---- */

/* Run STI_GROUP_DESCRIBE, and complete the call. */
void grp_describe(struct grp_shard *shard, struct sti_group_call *call);
/* Run STI_GROUP_LIST over all shards, and complete the call. @thread any */
void grp_list(struct broker *broker, struct sti_group_call *call);

/* ---- requests.c ---- */

/* Run a task on the strand of the group's shard: see coordinator_submit. @thread any
 * @return STI_OK (the task is posted or has run), STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
int grp_dispatch(struct broker *broker, const struct sti_request *request, const char *group,
                 struct sti_task *task, bool quick, struct coordinator_shard **shard,
                 int32_t *leader, struct sti_err *err);
/* Cancel a poll, or a call of a classic member. @thread any */
void grp_cancel(struct broker *broker, struct grp_poll_state *state);

#endif /* STREAMIT_BROKER_GROUPS_SHARD_H */
