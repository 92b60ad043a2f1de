/* shard.h -- the groups of one partition of the offsets topic, while this node leads it.
 *
 * Everything of a shard runs on its strand, so nothing here has a lock.
 *
 *     AWAY --this node leads--> LOADING --all of the log is read--> SERVING --another leads--> AWAY
 *
 * The journal. What has to be stored waits in two lists: commits, and groups that have changed. One
 * record batch is on its way to the log at a time, with acks=quorum; the next one takes all that
 * has gathered meanwhile. A group that changes often is written as it is then, not once for each
 * change.
 *
 * While fewer replicas are in sync than min.insync.replicas asks for, nothing can be stored. Calls
 * that wait for that get NOT_ENOUGH_REPLICAS; offsets can be read. A batch that was already on its
 * way stays there: copies of its calls wait for the outcome.
 */
#ifndef STREAMIT_BROKER_GROUPS_SHARD_H
#define STREAMIT_BROKER_GROUPS_SHARD_H

#include "broker/groups/groups.h"
#include "broker/groups/records.h"
#include "lib/base/assert.h"

enum {
    GRP_TICK_US = 1000000,            /* at the longest, while there are groups */
    GRP_RECONNECT_US = 1000000,       /* for a member whose connection has closed to come back */
    GRP_RETRY_US = 100000,            /* after a failure */
    GRP_METADATA_MAX = 4096,          /* bytes of what a consumer notes beside an offset */
    GRP_SHARD_METADATA_MAX = 16 << 20 /* of all these notes in a shard */
};

enum grp_shard_state { GRP_UNLOADED = 0, GRP_LOADING = 1, GRP_SERVING = 2 };

/* What the broker keeps in the `state` of a poll, so that a poll needs no allocation. */
struct grp_poll_state {
    struct sti_task task;
    struct grp_shard *shard; /* NULL once the poll is answered. @locks groups->mu */
    _Atomic bool cancelled;
};

/* What the broker keeps in the `state` of any other group call. */
struct grp_call_state {
    struct sti_task task;
    struct grp_shard *shard;     /* NULL for an internal call that no client waits for */
    struct sti_group_call *next; /* in shard->commits or shard->sent */
};

_Static_assert(sizeof(struct grp_poll_state) <= sizeof((struct sti_group_poll){0}.state),
               "the state fits into the poll");
_Static_assert(sizeof(struct grp_call_state) <= sizeof((struct sti_group_call){0}.state),
               "the state fits into the call");

static inline struct grp_poll_state *grp_poll_state(struct sti_group_poll *call)
{
    return (struct grp_poll_state *)(void *)call->state;
}

static inline struct grp_call_state *grp_call_state(struct sti_group_call *call)
{
    return (struct grp_call_state *)(void *)call->state;
}

struct grp_lags;

struct grp_shard {
    struct broker *broker;
    int32_t index; /* of the partition */
    struct sti_strand strand;
    struct sti_task check_task, drain_task, end_task, read_task, write_done_task;
    _Atomic bool check_posted;
    struct sti_timer timer;
    uint64_t timer_us; /* it is armed, or its task posted; GRP_NEVER: neither */
    uint64_t tick_due_us;
    enum grp_shard_state state;
    bool draining, ending;
    uint32_t generation;        /* of `groups`: grows when they are forgotten */
    struct brk_partition *part; /* with a reference; NULL while AWAY */
    int32_t leader_epoch;
    uint64_t image_index; /* of the cluster state that the topics of the groups follow */
    uint64_t topics_index, topics_added; /* when the last topic was created, as of that index */
    struct grp_table groups;
    uint32_t queries; /* questions to leaders that are under way */
    uint64_t lag_us;  /* when to ask how far groups are behind */
    bool lag_querying;
    struct grp_lags *lags; /* @locks groups->mu */
    /* load.c */
    int64_t load_offset, load_end;   /* load_end -1: it has not begun */
    struct brk_partition *load_part; /* with a reference, while a read is under way */
    uint64_t load_us, load_records, load_skipped;
    uint32_t load_generation;
    struct sti_storage_read read;
    struct sti_slice slices[STI_FETCH_SLICES_MAX];
    int read_status;
    struct sti_err read_err;
    /* writer.c */
    struct sti_group_call *commits, **commits_end; /* those that wait */
    struct sti_group_call *sent;                   /* those under way */
    struct grp_group *dirty;                       /* groups that have to be looked at */
    struct grp_group *sent_groups;                 /* whose state is under way */
    struct sti_batch_builder *builder;
    struct brk_batch batch;
    struct sti_slice batch_slices[2];
    bool writing;
    uint32_t write_generation;
    uint64_t retry_us;         /* after a failure: write nothing before */
    _Atomic int write_handoff; /* the append and its completion: the later one goes on */
    int write_status;
    struct sti_err write_err;
};

/* ---- state.c ---- */

/* Run the timer's task then or earlier. */
void grp_shard_schedule(struct grp_shard *shard, uint64_t due_us);
/* May the shard answer? @param leader  out: with COORDINATOR_MOVED, or -1
 * @return STI_OK, STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
int grp_check_serving(struct grp_shard *shard, int32_t *leader, struct sti_err *err);
/* The last piece of work that a stop waits for may have ended. */
void grp_shard_finish_stop(struct grp_shard *shard);
/* Something of the group may have to be decided or stored. */
void grp_mark_dirty(struct grp_shard *shard, struct grp_group *group);

/* ---- reply.c ---- */

/* Answer the members that have to know something newer, as far as it is stored. */
void grp_notify(struct grp_shard *shard, struct grp_group *group);
/* Answer the call of a member that waits. */
void grp_poll_end(struct grp_shard *shard, struct grp_member *member, int status,
                  const struct sti_err *err);
void grp_poll_complete(struct broker *broker, struct sti_group_poll *call, int status,
                       const struct sti_err *err);
void grp_call_end(struct sti_group_call *call, int status, int32_t leader,
                  const struct sti_err *err);

/* ---- shard.c ---- */

/* The shard of a partition, made if need be. NULL: the node stops, or no memory.
 * @locks groups->mu held */
struct grp_shard *grp_shard_get(struct broker *broker, int32_t index);
void grp_shard_free(struct grp_shard *shard);
/* Have the shard look at its role, and at calls that were cancelled. @locks groups->mu held */
void grp_shard_post_check(struct grp_shard *shard);
/* Answer the polls that were cancelled. */
void grp_end_cancelled_polls(struct grp_shard *shard);
/* A member leaves. @param why  it is removed for that; NULL: it has said so */
void grp_evict(struct grp_shard *shard, struct grp_group *group, struct grp_member *member,
               const char *reason);
/* The log was read to its end: serve, or give up with a reason. */
void grp_shard_loaded(struct grp_shard *shard, int status, const struct sti_err *err);
/* Bring the topics of a group up to the cluster state, and decide who reads what. */
void grp_refresh(struct grp_shard *shard, struct grp_group *group);

/* ---- load.c ---- */

void grp_load(struct grp_shard *shard);
void grp_load_run(struct sti_task *task);

/* ---- writer.c ---- */

/* Store the rows of a call whose status is STI_OK; `done` of the call runs then. */
void grp_commit(struct grp_shard *shard, struct sti_group_call *call);
/* A call of the node's own: a row for each partition of the topic, without offsets, which deletes
 * what is stored. `done` frees it; without `done` it is freed when it completes. NULL: no memory
 * @param text_len  size of `user` in bytes */
struct sti_group_call *grp_internal_call(const char *group, const char *topic, const uint8_t id[16],
                                         int32_t count, size_t text_len,
                                         void (*done)(struct sti_group_call *call));
/* Delete the group, which has no members, with its offsets; then end the call. */
void grp_delete(struct grp_shard *shard, struct grp_group *group, struct sti_group_call *call);
/* Write what waits, unless a write is under way. */
void grp_flush(struct grp_shard *shard);
void grp_write_done_run(struct sti_task *task);
/* Answer the commits that wait; those under way get their answer from the log. */
void grp_fail_commits(struct grp_shard *shard, int status, int32_t leader,
                      const struct sti_err *err);
/* The topic was deleted: forget it and what was committed for it. */
void grp_delete_topic(struct grp_shard *shard, struct grp_group *group, struct grp_topic *topic);

/* ---- log_offsets.c ---- */

/* Where something lies in the log of a partition, as its leader says. */
struct grp_log_offset {
    const char *group, *topic; /* as the ask has them; NULL where another node asks */
    uint8_t topic_id[16];
    int32_t partition;
    bool with_time;
    struct sti_group_start from;
    int status;         /* out, like the rest */
    int64_t start, end; /* of the log, as far as consumers see it */
    int64_t offset;     /* where `from` is, between the two */
    int64_t time_ms;    /* timestamp of the batch there; -1: there is none */
    int32_t last_epoch; /* leader epoch of the record before it; -1: not known */
};

/* A question to the leaders of partitions. Each node is asked once. */
struct grp_offset_query {
    struct sti_task task;
    struct grp_shard *shard;
    uint32_t generation; /* of the shard */
    _Atomic uint32_t pending;
    void (*done)(struct grp_offset_query *query); /* on the strand; frees it */
    void *user;
    char *text; /* room for names */
    uint32_t count;
    struct grp_log_offset rows[];
};
/* @param text_len  of the names of groups and topics with their ends. NULL: no memory */
struct grp_offset_query *grp_query_new(struct grp_shard *shard, size_t rows, size_t text_len,
                                       void (*done)(struct grp_offset_query *query));
/* Keep a name for as long as the ask. */
const char *grp_query_text(struct grp_offset_query *query, const char *text);
/* Add a row for a partition. @param topic  the name, from grp_query_text */
struct grp_log_offset *grp_query_add(struct grp_offset_query *query, const char *topic,
                                     const uint8_t topic_id[16], int32_t partition,
                                     struct sti_group_start from);
void grp_query_send(struct grp_offset_query *query);

/* ---- offset_reset.c ---- */

/* Find out where the group begins in the partitions of a topic that have no offset, store that, and
 * have them assigned.
 * @param expected  the group subscribed before the topic was created: it skips nothing */
void grp_init_offsets(struct grp_shard *shard, struct grp_group *group, struct grp_topic *topic,
                      const struct sti_group_start *from, bool subscribed_before);
/* Set the offsets of a group without members: STI_GROUP_RESET. Ends the call. */
void grp_reset(struct grp_shard *shard, struct sti_group_call *call);

/* ---- lag.c ---- */

/* How far a group is behind in a topic. */
struct grp_lag {
    const char *group, *topic;
    int64_t records, records_max; /* of all partitions, and of the one that is furthest behind */
    int64_t ms;                   /* age of the oldest record that is not committed */
};

/* What the metrics say of a shard. Replaced as a whole, under groups->mu. */
struct grp_lags {
    uint32_t groups, members, count;
    struct grp_lag rows[];
};
/* Ask the leaders how far all groups are behind, if it is time for that. */
void grp_lag_refresh(struct grp_shard *shard, uint64_t now_us);
/* Replace what the metrics say; given. */
void grp_lags_set(struct grp_shard *shard, struct grp_lags *lags);
/* Lag of a partition in records and ms; -1: not known */
int64_t grp_lag_records(const struct grp_log_offset *row);
int64_t grp_lag_ms(const struct grp_log_offset *row, int64_t now_ms);
/* Take part in visits of the metrics, and no more. */
void grp_metrics_start(struct broker *broker);
void grp_metrics_stop(struct broker *broker);
/* A rebalance may have begun or ended. */
void grp_track_rebalance(struct grp_shard *shard, struct grp_group *group, uint64_t now_us);

/* ---- describe.c ---- */

/* Both end the call. */
void grp_describe(struct grp_shard *shard, struct sti_group_call *call);
void grp_list(struct broker *broker, struct sti_group_call *call);

/* ---- offsets_topic.c ---- */

/* The work of the ticker in a cluster: give the offsets topic its replicas. */
uint64_t grp_maintain_topic(void *ctx);
/* Create the offsets topic, unless that is under way. */
void grp_create_topic(struct broker *broker);

#endif /* STREAMIT_BROKER_GROUPS_SHARD_H */
