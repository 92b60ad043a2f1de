/* internal.h -- a client of the gateway, and what the files of this folder share.
 *
 * Only the thread that is in a call for a client uses its fields, unless a comment says otherwise.
 * Work on other threads holds a reference, sets an atomic flag when it ends, and wakes the client.
 */
#ifndef STREAMIT_BROKER_GATEWAY_INTERNAL_H
#define STREAMIT_BROKER_GATEWAY_INTERNAL_H

#include "broker/gateway/forward.h"
#include "broker/gateway/gateway.h"
#include "streamit/minmax.h"

enum {
    GATEWAY_CHECK_US = 1000000, /* between two checks of a login and its subscriptions */
    GATEWAY_RETRY_MIN_US = 10000,
    GATEWAY_RETRY_MAX_US = 250000,
    /* A topic that was created through another node may be unknown here for this long. */
    GATEWAY_METADATA_LAG_US = 500000
};

/* When to repeat something that has failed. All zero: at once. */
struct gateway_backoff {
    uint64_t until_us, pause_us;
};

/* What a plugin has declared that it does in its own name. */
struct gateway_scope {
    uint32_t rights;              /* STI_RIGHT_* */
    struct broker_regex *pattern; /* or NULL */
    char *group;                  /* or NULL */
    bool skips_copies;            /* STI_GATEWAY_SKIPS_COPIES */
    size_t topic_count;
    char *topics[];
};

struct sti_gateway_client {
    struct broker *broker;
    struct sti_gateway_callbacks callbacks; /* only `wake` is left after the end or the close */
    void *user;
    _Atomic uint32_t refs;
    pthread_mutex_t mu;
    bool is_woken;              /* a poll is arranged. @locks mu */
    bool is_polling, is_closed; /* @locks mu to write, and to read on other threads */
    struct sti_task task;       /* polls a closed client */
    struct broker_timeout alarm;
    _Atomic uint64_t alarm_us; /* when `alarm` expires; BROKER_NEVER: it is not started */
    uint64_t now_us, next_us;  /* the beginning of this poll, and when the next one is needed */
    uint64_t check_us;         /* the next check */
    uint64_t timeout_us;
    bool quota_fails;        /* STI_GATEWAY_QUOTA_FAILS */
    uint64_t quota_until_us; /* when the quota that has last refused it has room again */

    /* login.c */
    struct sti_request request;
    struct sti_credentials credentials; /* it owns the secret */
    struct gateway_login *login;        /* while a password is being checked */
    struct gateway_scope *scope;        /* NULL unless the client is a plugin */
    const char *software;
    char principal[STI_PRINCIPAL_MAX + 1];
    struct sti_err end;           /* why the client has ended; the code is STI_OK until then */
    struct pool_account *account; /* in gateway->pool. This and the next are NULL until the login */
    struct pool_account *read_account; /* in broker.fetch_copy_bytes_max */
    struct sti_usage *usage;

    /* publish.c */
    struct list records; /* whose results are not reported yet, in the order of `publish` */
    /* Those of an unordered client move here with their result. It is empty between two polls. */
    struct list finished;
    uint32_t record_count;
    uint64_t record_bytes;
    struct list batches;           /* of the rounds that have not ended */
    _Atomic uint32_t batches_left; /* those without a result; only of an ordered client */
    bool is_unordered;             /* STI_GATEWAY_UNORDERED */
    bool has_unsent;               /* a record may be neither in a batch nor behind one */
    bool has_unrouted; /* one waits for `backoff`, because its partition was not found */
    struct gateway_backoff backoff;
    uint64_t throttled_us; /* the end of the last wait for a quota */
    uint64_t writable_us;  /* the earliest time for `writable`; BROKER_NEVER: it is not owed */

    /* subscribe.c and read.c */
    struct list subscriptions;
    struct list positions; /* of all subscriptions; the least recently read one is first */
    struct list reads;
    uint32_t read_count;
    uint64_t paused_us; /* since when; BROKER_NEVER: it is not paused */

    /* ensure.c */
    struct list ensures;
    uint32_t ensure_count;

    char texts[]; /* of `request`, `credentials` and `software` */
};

/* The syncs of a subscription. Their numbers start at 1. */
struct gateway_syncs {
    struct list waiting; /* the oldest is first */
    uint32_t count;
    uint64_t newest;
    uint64_t refreshed; /* the subscription has all partitions that existed at this sync */
};

/* How far a position must read for syncs. */
struct gateway_sync_target {
    uint64_t asked;  /* the newest sync when the last request began */
    uint64_t number; /* `end` suffices for the syncs up to this one */
    uint64_t served; /* those up to this one need nothing more */
    int64_t end;
    bool is_ahead; /* the position is beyond `end`, and only a read can tell whether it is valid */
    int status;    /* of the last request, for the message of a timeout */
};

struct gateway_subscription {
    struct list_node node;
    uint64_t tag, created_us;
    int64_t from;      /* for the positions that are added next */
    int32_t partition; /* or STI_PARTITION_ALL */
    bool awaits_topic;
    bool is_followed; /* it comes from `follow`, so it has topic_id from the start */
    uint32_t flags;   /* this and the next fields are those of struct sti_gateway_start */
    int32_t from_epoch, place_count, first_partition;
    struct sti_gateway_place *places;
    int64_t last, since_ms; /* the time is -1 if there is none */
    bool is_admitted;       /* it was audited and charged */
    bool is_confirmed;      /* `subscribed` has run */
    bool is_removed;        /* it is freed when no callback uses it */
    int32_t position_count;
    int32_t unknown_count;           /* positions whose offset is STI_FROM_END, or that search */
    uint8_t topic_id[16];            /* of the positions, unless it has a pattern */
    struct gateway_member *member;   /* NULL unless a group assigns its partitions */
    struct gateway_pattern *pattern; /* NULL unless `topic` is an expression */
    struct gateway_position *only;   /* NULL unless it follows one partition */
    struct gateway_syncs syncs;
    char topic[];
};

/* A topic that a subscription by pattern reads. */
struct gateway_match {
    struct list_node node;
    struct hash_node by_id;
    int32_t position_count;
    bool waits; /* it is a copy, and the client's group leaves it out */
    uint8_t id[16];
    char name[];
};

/* The topics of a subscription by pattern, and the search for more. */
struct gateway_pattern {
    struct list matches;
    struct hash_table by_id;
    size_t waiting_count;  /* the matches with `waits` */
    uint64_t change_count; /* of `matches` */
    uint64_t check_us;     /* the client's, when the matches were last checked */
    uint64_t known_index;  /* a topic that was created after this metadata index is new */
    uint64_t rules;        /* their version in the last search */
    bool has_begun, is_searching;
    /* The search began at one metadata index, and visits the topics created after the other. */
    uint64_t began_index, since_index;
    struct catalog_cursor cursor;
};

/* The search of a position for its first offset; see last.c. */
struct gateway_search {
    int64_t log_start;
    int64_t from, to; /* the window, without `to` */
    int64_t wanted;   /* records that the later windows have lacked; 0: there is no search */
    int64_t count;    /* records from `from` to the position */
    int64_t surplus;  /* 0, or how many records the window has before the wanted ones */
};

/* How far a subscription has read one partition. */
struct gateway_position {
    struct list_node node;    /* in client->positions */
    struct list_node in_tail; /* @locks tails_mu */
    struct sti_gateway_client *client;
    struct gateway_subscription *subscription;
    const char *topic; /* this and the id are borrowed from the subscription, or from a match */
    const uint8_t *topic_id;
    struct gateway_tail *tail;
    struct gateway_read *read; /* in progress, or NULL */
    int32_t partition;
    int32_t last_epoch; /* of the batch before `offset`, or -1 */
    int64_t offset;     /* of the next record to deliver, or STI_FROM_END */
    int64_t skipped_to; /* see sti_gateway.skipped_to */
    bool is_chosen;     /* the client has named the offset, and no read has confirmed it */
    bool was_at_end;    /* the leader has confirmed its offset as the end of the log */
    bool must_read;     /* even if the tail shows nothing new */
    struct gateway_backoff backoff;
    struct gateway_sync_target target;
    struct gateway_search search;

    /* Only if a group has assigned the partition. */
    struct sti_gateway_partition *assignment;
    bool is_paused;      /* the client has not taken a record */
    bool may_be_deleted; /* the tail has seen a later log start, so read even during a pause */
    int failure;         /* the permanent error of the last read, or STI_OK */
};

static inline bool gateway_is_searching(const struct gateway_position *position)
{
    return position->search.wanted > 0;
}

/* Wait about twice as long as the last time, and at least `least_ms`. Only in a poll. */
static inline void gateway_back_off(const struct sti_gateway_client *client,
                                    struct gateway_backoff *backoff, uint32_t least_ms)
{
    backoff->pause_us = MIN(MAX(2 * backoff->pause_us, GATEWAY_RETRY_MIN_US), GATEWAY_RETRY_MAX_US);

    /* Clients that meet a limit together must not return together. `connection` is random. */
    uint64_t pause_us = backoff->pause_us - client->request.connection % (backoff->pause_us / 2);

    /* A quota can be raised, so even a long wait ends with the next check. */
    uint64_t least_us = MIN((uint64_t)least_ms * 1000, GATEWAY_CHECK_US);
    backoff->until_us = client->now_us + MAX(pause_us, least_us);
}

/* True if `due_us` has come. Otherwise the client is polled again at that time. Only in a poll. */
static inline bool gateway_is_due(struct sti_gateway_client *client, uint64_t due_us)
{
    if (due_us > client->now_us) {
        client->next_us = MIN(client->next_us, due_us);
    }
    return due_us <= client->now_us;
}

/* ---- client.c ------------------------------------------------------------------------------- */

/* Arrange a poll. Any thread. */
void gateway_wake(struct sti_gateway_client *client);
/* Take a reference for work that ends on another thread. */
void gateway_work_begin(struct sti_gateway_client *client);
/* Wake the client, and drop that reference. Any thread. */
void gateway_work_end(struct sti_gateway_client *client);
/* @return STI_OK, or the status with which the client has ended */
[[nodiscard]] int gateway_check_alive(const struct sti_gateway_client *client, struct sti_err *err);
/* If a quota has refused a request, note until when. Only in a poll. @return true if so */
bool gateway_note_quota(struct sti_gateway_client *client, const struct forward_result *result);

/* ---- login.c -------------------------------------------------------------------------------- */

/* The bytes that client->texts needs. */
size_t gateway_login_len(const struct sti_gateway_login *from);
/* Copy the login, and check it or begin to. A refusal sets client->end. A client with a scope is
 * the plugin from->listener, and needs no check. */
void gateway_login_begin(struct sti_gateway_client *client, const struct sti_gateway_login *from);
/* The same, but with the credentials with which `other` has logged in. */
void gateway_login_share(struct sti_gateway_client *client, const struct sti_gateway_login *from,
                         const struct sti_gateway_client *other);
/* Take the result of a password's check. With `checks`, check an existing login again. */
void gateway_login_poll(struct sti_gateway_client *client, bool checks);
void gateway_login_fini(struct sti_gateway_client *client);

/* ---- rights.c ------------------------------------------------------------------------------- */

/* @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
[[nodiscard]] int gateway_scope_new(const struct sti_gateway_plugin *plugin,
                                    struct gateway_scope **out, struct sti_err *err);
/* NULL is allowed. */
void gateway_scope_free(struct gateway_scope *scope);
/* Check that a plugin has declared an operation on a topic. Other clients pass. Nothing is audited.
 * @return STI_OK, STI_E_PERMISSION_DENIED */
[[nodiscard]] int gateway_scope_check(const struct sti_gateway_client *client, int operation,
                                      const char *topic, struct sti_err *err);
/* These implement sti_gateway.authorize and sti_gateway.audit_change. */
[[nodiscard]] int gateway_access_authorize(void *self, const struct sti_gateway_access *access,
                                           struct sti_err *err);
void gateway_access_audit(void *self, const struct sti_gateway_access *access);
int gateway_charge_read(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                        uint32_t *wait_ms);
/* gateway_charge_read for a caller that counts the usage itself. */
int gateway_admit_read(struct sti_gateway_client *client, const char *topic, uint64_t bytes,
                       uint32_t *wait_ms);
/* Check the scope and the rules. Only a refusal is audited, because the leader audits each request.
 * @return as broker_authorize */
[[nodiscard]] int gateway_authorize(struct sti_gateway_client *client, int operation,
                                    const char *topic, struct sti_err *err);

/* ---- topics.c ------------------------------------------------------------------------------- */

/* These implement the slots of sti_gateway. */
bool gateway_has_topic(void *self, const char *topic);
bool gateway_is_mirrored(void *self, const char *topic);
int gateway_find_topic(void *self, const char *topic, struct sti_gateway_topic_info *out);
uint64_t gateway_list_topics(void *self, uint64_t known_index,
                             void (*visit)(void *arg, const struct sti_gateway_topic_info *topic),
                             void *arg);
/* True for the state of the broker or of a plugin, which no pattern matches and no list has. */
bool gateway_topic_is_hidden(const char *topic);

/* ---- publish.c ------------------------------------------------------------------------------ */

/* Implements sti_gateway.publish. */
[[nodiscard]] int gateway_publish(struct sti_gateway_client *client,
                                  const struct sti_gateway_message *message, uint64_t tag,
                                  struct sti_err *err);
/* End a round, begin the next, and report results. */
void gateway_publish_poll(struct sti_gateway_client *client);

/* ---- subscribe.c ---------------------------------------------------------------------------- */

/* These implement the slots of sti_gateway. */
[[nodiscard]] int gateway_subscribe(struct sti_gateway_client *client,
                                    const struct sti_gateway_subscription *from, uint64_t tag,
                                    struct sti_err *err);
[[nodiscard]] int gateway_follow(struct sti_gateway_client *client,
                                 const struct sti_gateway_start *start, uint64_t tag,
                                 struct sti_err *err);
void gateway_unsubscribe(struct sti_gateway_client *client, uint64_t tag);
/* Start new subscriptions, and deliver records. With `checks`, follow rights and topics. */
void gateway_subscriptions_poll(struct sti_gateway_client *client, bool checks);
/* Remove a subscription, and tell the client why. */
void gateway_subscription_fail(struct sti_gateway_client *client,
                               struct gateway_subscription *subscription,
                               const struct sti_err *err);

/* @return NULL if no subscription has this tag */
struct gateway_subscription *gateway_subscription_find(struct sti_gateway_client *client,
                                                       uint64_t tag);
/* Charge memory that stays for long. Records leave a part of the pool free for that.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int gateway_charge(struct sti_gateway_client *client, uint64_t bytes,
                                 struct sti_err *err);
/* Begin to read a partition. @param from  an offset, or STI_FROM_*
 * @return NULL if the client has no memory left; `err` then has STI_E_RESOURCE_EXHAUSTED */
struct gateway_position *gateway_position_new(struct sti_gateway_client *client,
                                              struct gateway_subscription *subscription,
                                              const char *topic, const uint8_t topic_id[16],
                                              int32_t partition, int64_t from, struct sti_err *err);
/* Note that a position from STI_FROM_END has its first offset now. */
void gateway_position_found(struct gateway_position *position);
/* Stop reading it. No callback may be running for one of its records. */
void gateway_position_free(struct gateway_position *position);

/* ---- pattern.c ------------------------------------------------------------------------------ */

/* Check an expression, and create the state for its subscription.
 * @return STI_OK, STI_E_INVALID_ARGUMENT, STI_E_NO_MEMORY */
[[nodiscard]] int gateway_pattern_new(const char *expression, struct gateway_pattern **out,
                                      struct sti_err *err);
/* Call it after the positions are freed. NULL is ignored. */
void gateway_pattern_free(struct sti_gateway_client *client, struct gateway_pattern *pattern);
/* The match with this topic ID, or NULL. */
const struct gateway_match *gateway_pattern_find(const struct gateway_pattern *pattern,
                                                 const uint8_t id[16]);
/* Make the matches and their positions follow the rules and the cluster state. Only in a poll.
 * @return STI_OK; STI_E_THROTTLED (call again), STI_E_RESOURCE_EXHAUSTED, STI_E_NO_MEMORY */
[[nodiscard]] int gateway_pattern_refresh(struct sti_gateway_client *client,
                                          struct gateway_subscription *subscription,
                                          struct sti_err *err);

/* ---- group.c -------------------------------------------------------------------------------- */

/* These implement the slots of sti_gateway. */
[[nodiscard]] int gateway_join_group(struct sti_gateway_client *client, const char *pattern,
                                     uint64_t tag, struct sti_err *err);
void gateway_leave_group(struct sti_gateway_client *client, uint64_t tag);
void gateway_commit(struct sti_gateway_partition *partition, int64_t offset, int32_t leader_epoch);
void gateway_rewind(struct sti_gateway_partition *partition);
void gateway_resume_partition(struct sti_gateway_partition *partition);
int64_t gateway_lag(const struct sti_gateway_partition *partition);
void gateway_describe_partition(const struct sti_gateway_partition *partition,
                                struct sti_gateway_assignment *out);
/* Let the member of a subscription join, poll, commit or leave. Call it in each poll, also after the
 * subscription was removed. With `checks`, look for deleted records. */
void gateway_group_poll(struct sti_gateway_client *client,
                        struct gateway_subscription *subscription, bool checks);
/* True while the member has not left. False for NULL. */
bool gateway_group_is_busy(const struct gateway_member *owner);
/* Free a member that is not busy. NULL is ignored. */
void gateway_group_free(struct gateway_member *owner);
/* Offer a record. The position moves if the client takes it; otherwise its read is abandoned. */
void gateway_group_offer(struct gateway_position *position, const struct sti_record *record,
                         int32_t leader_epoch);
/* Move a position over deleted records, and tell the client. */
void gateway_group_skip(struct gateway_position *position, int64_t log_start);

/* ---- read.c --------------------------------------------------------------------------------- */

/* Start the reads that are due, and deliver the records of those that have ended. */
void gateway_reads_poll(struct sti_gateway_client *client);
/* Let the read of a position, if any, end without it. */
void gateway_read_abandon(struct gateway_position *position);

/* ---- last.c --------------------------------------------------------------------------------- */

/* Begin a search if a position, which is `last` offsets before `end`, needs one. @return true if so */
bool gateway_last_begin(struct gateway_position *position, int64_t log_start, int64_t end);
/* Count the next batch, which is visible. @return false if each of its records must be counted */
bool gateway_last_count_batch(struct gateway_position *position,
                              const struct sti_batch_header *header);
/* Count the next record, and move the position. */
void gateway_last_count_record(struct gateway_position *position, int64_t offset);
/* True if the position searches, and needs no further record of its read. */
bool gateway_last_has_counted(const struct gateway_position *position);
/* Go on after a read that has succeeded. @return true if the position has jumped */
bool gateway_last_continue(struct gateway_position *position, const struct forward_result *result);

/* ---- sync.c --------------------------------------------------------------------------------- */

/* These implement the slots of sti_gateway. */
[[nodiscard]] int gateway_sync(struct sti_gateway_client *client, uint64_t tag, uint64_t sync_tag,
                               struct sti_err *err);
int64_t gateway_position(struct sti_gateway_client *client, uint64_t tag, int32_t partition);
int64_t gateway_skipped_to(struct sti_gateway_client *client, uint64_t tag, int32_t partition);
/* True if a sync is newer than the last comparison of its subscription with the cluster state. */
static inline bool gateway_syncs_need_refresh(const struct gateway_subscription *subscription)
{
    return subscription->syncs.count > 0 &&
           subscription->syncs.refreshed < subscription->syncs.newest;
}
/* Note that such a comparison has just succeeded. */
void gateway_syncs_note_refresh(struct sti_gateway_client *client,
                                struct gateway_subscription *subscription);
/* True if the next request of a position must be FORWARD_FIND_END, for a sync. */
bool gateway_sync_needs_end(struct gateway_position *position);
/* Take the result of a request, after it has moved the position. */
void gateway_sync_note_result(struct gateway_position *position, const struct forward *forward,
                              int status);
/* Report the syncs that are served or have timed out. */
void gateway_syncs_poll(struct sti_gateway_client *client,
                        struct gateway_subscription *subscription);
/* Remove all syncs of a subscription that has ended, and report `err` unless it is NULL. */
void gateway_syncs_end(struct sti_gateway_client *client, struct gateway_subscription *subscription,
                       const struct sti_err *err);

/* ---- ensure.c ------------------------------------------------------------------------------- */

/* Implement sti_gateway.reserve_topic and unreserve_topic. */
[[nodiscard]] int gateway_reserve_topic(void *self, const char *instance,
                                        const struct sti_gateway_topic *topic,
                                        struct sti_gateway_reservation **out, struct sti_err *err);
void gateway_unreserve_topic(struct sti_gateway_reservation *reservation);
/* Implements sti_gateway.ensure_topic. */
[[nodiscard]] int gateway_ensure_topic(struct sti_gateway_client *client,
                                       const struct sti_gateway_topic *topic, uint64_t tag,
                                       struct sti_err *err);
/* Look for the topics, create them, and report results. */
void gateway_ensures_poll(struct sti_gateway_client *client);

/* ---- recent.c ------------------------------------------------------------------------------- */

/* The newest batches of a partition. They have one leader epoch, and no gap between them. */
struct gateway_recent {
    pthread_mutex_t mu;
    struct list batches; /* the oldest is first. @locks mu */
    uint64_t bytes;      /* @locks mu */
};

/* Add the records of a FORWARD_WAIT, and drop old ones. Any other result drops all. */
void gateway_recent_add(struct gateway_recent *recent, const struct forward *forward,
                        uint64_t now_us);
void gateway_recent_fini(struct gateway_recent *recent, struct broker_gateway *gateway);
/* Give a FORWARD_READ a copy of the batches from its offset on, in place of forward_send.
 * @return false if only the leader can answer it */
bool gateway_recent_read(struct gateway_recent *recent, struct forward *forward, uint64_t now_us);

/* ---- tail.c --------------------------------------------------------------------------------- */

/* Set position->tail. Until gateway_tail_leave, its client is woken when the partition grows. */
void gateway_tail_join(struct gateway_position *position);
void gateway_tail_leave(struct gateway_position *position);
/* The last stable offset that the leader has reported; -1: unknown. */
int64_t gateway_tail_end(const struct gateway_tail *tail);
/* The log start that it has reported; -1: unknown. */
int64_t gateway_tail_start(const struct gateway_tail *tail);
/* As gateway_recent_read, and set the result. */
bool gateway_tail_read(struct gateway_tail *tail, struct forward *forward, uint64_t now_us);
/* True if the leader has recently reported `offset` as that end. */
bool gateway_tail_is_at(const struct gateway_tail *tail, int64_t offset, uint64_t now_us);

#endif /* STREAMIT_BROKER_GATEWAY_INTERNAL_H */
