/* lag.h -- asks the leaders of partitions for offsets: for the lag, start offsets and resets.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_LAG_LAG_H
#define STREAMIT_BROKER_GROUPS_LAG_LAG_H

#include "broker/groups/groups.h"

/* The measurement of the lag in one shard: see lag.c. */
struct group_lag_rounds {
    struct list clients; /* the clients that have created the groups */
    struct list ready;   /* those of them that have topics left to query */
    bool querying;
    uint32_t returns; /* the open queries of group_losses_on_commit */
};

/* ---- log_offsets.c ---- */

/* Values of `epoch_end` that are no offset. */
enum {
    GROUP_EPOCH_END_UNKNOWN = -1, /* the partition is offline, or its leader is too old */
    GROUP_EPOCH_END_LATER = -2    /* the leader is not ready, or has not responded */
};

/* One entry of an offset query: a partition, a wanted position, and the response of the leader. */
struct group_log_offset {
    const char *group, *topic; /* borrowed; `group` may be NULL */
    uint8_t topic_id[16];
    int32_t partition;
    bool with_time;
    struct sti_group_start from;
    /* -1, or the commit epoch of from.offset. The response then lowers that to `epoch_end`. */
    int32_t commit_epoch;
    int32_t leader_epoch; /* in the cluster state, when the query was sent */
    int status;           /* this and the following fields are the response */
    int64_t start, end;   /* log start offset and high watermark */
    /* The offset of `from`, clamped to start and end. With `with_time`, it is moved past markers
     * and aborted batches. */
    int64_t offset;
    int64_t time_ms;    /* with `with_time`, the timestamp of the batch at `offset`, or -1 */
    int32_t last_epoch; /* leader epoch of the record before `offset`, or -1 */
    int64_t epoch_end;  /* where `commit_epoch` ends in the log; it does not depend on `status` */
    int64_t compacted_end, tombstone_end, tombstone_ms; /* see struct broker_compacted */
    struct broker_open_transaction open;
};

/* A query to the leaders of partitions. It sends one request to each node. */
struct group_offset_query {
    struct coordinator_operation operation;
    struct group_shard *shard;
    uint32_t generation; /* of the shard when the query was created */
    _Atomic uint32_t pending;
    void (*done)(struct group_offset_query *query); /* runs on the strand, frees the query */
    void *user;
    struct group_charge charge;        /* of a client's query: see group_admit_query */
    struct group_charge place;         /* from group_query_open until `done` starts */
    const struct sti_request *request; /* of the client that waits for the query, or NULL */
    char *text;                        /* free space for group_query_text */
    bool skips_leaders;                /* it ends at once, as if no leader had answered */
    uint32_t count;
    struct group_log_offset offsets[];
};
/* Allocate a query for up to `entries` partitions, and `text_len` bytes of names with their
 * terminators.
 * @return NULL if memory has run out */
struct group_offset_query *group_query_new(struct group_shard *shard, size_t entries,
                                           size_t text_len,
                                           void (*done)(struct group_offset_query *query));
/* Like group_query_new, for a query that counts for a client and takes its turns. After STI_OK the
 * query must be sent. @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE */
[[nodiscard]] int group_query_open(struct group_shard *shard, const struct sti_request *request,
                                   size_t entries, size_t text_len,
                                   void (*done)(struct group_offset_query *query),
                                   struct group_offset_query **query, uint32_t *retry_after_ms,
                                   struct sti_err *err);
/* Like group_query_open for a call that waits for the query, and becomes its `user`. */
[[nodiscard]] int group_query_for(struct group_shard *shard, struct sti_group_call *call,
                                  size_t entries, size_t text_len,
                                  void (*done)(struct group_offset_query *query),
                                  struct group_offset_query **query, struct sti_err *err);
/* Free a query of group_query_open or group_query_for. */
void group_query_free(struct group_offset_query *query);
/* Copy a name into the query, and return the copy. */
const char *group_query_text(struct group_offset_query *query, const char *text);
/* Add an entry, and return it. `topic` must come from group_query_text. */
struct group_log_offset *group_query_add(struct group_offset_query *query, const char *topic,
                                         const uint8_t topic_id[16], int32_t partition,
                                         struct sti_group_start from);
/* Sort the entries of a query that is done, for group_query_find. */
void group_query_sort(struct group_offset_query *query);
/* Find an entry of a sorted query. @return NULL if there is none */
const struct group_log_offset *group_query_find(const struct group_offset_query *query,
                                                const uint8_t topic_id[16], int32_t partition);
/* Send the query. `done` always runs; each entry then has its own status. */
void group_query_send(struct group_offset_query *query);

/* ---- offset_reset.c ---- */

/* Look up and store the missing start offsets of a group that polls, whose subscriptions are
 * matched. The first subscriber that has polled decides, and pays.
 * @return GROUP_REFRESH_DONE, GROUP_REFRESH_LOOKUPS, or GROUP_REFRESH_UNFINISHED
 *         (group_slice_is_over) */
enum group_refresh group_init_offsets(struct group_shard *shard, struct consumer_group *group,
                                      const struct catalog_image *image);
/* Run STI_GROUP_RESET on a group without members, and complete the call. */
void group_reset(struct group_shard *shard, struct sti_group_call *call);

/* ---- lag.c ---- */

/* Start to query the lag of those groups that are due. */
void group_lag_refresh(struct group_shard *shard, uint64_t now_us);
/* Remove the exported values, after group_clear. */
void group_lags_clear(struct group_shard *shard);
/* Return the lag of a partition in records or in milliseconds; -1 if it is not known. */
int64_t group_lag_records(const struct group_log_offset *entry);
int64_t group_lag_ms(const struct group_log_offset *entry, int64_t now_ms);
/* Visit the entries that this node exports. @locks groups->lags_mu held */
typedef void group_lag_fn(void *arg, const char *group, const char *topic,
                          const struct group_lag *lag);
void group_lags_visit(const struct broker_groups *groups, group_lag_fn *visit, void *arg);
/* Write the labels of an entry. GROUP_LABELS_MAX bytes hold them and one more short label. */
enum { GROUP_LABELS_MAX = 4 * GROUP_NAME_MAX + 64 };
void group_lag_labels(char *labels, const char *group, const char *topic);
/* Write one label, with quotes and backslashes escaped. @return its end */
char *group_label(char *at, const char *name, const char *value);
/* Export the gauges of the groups of this node. @locks groups->lags_mu held */
void group_lags_export(const struct broker_groups *groups,
                       const struct sti_metrics_visitor *visitor, void *arg);
/* Count and log the start or the end of a rebalance, after group_reconcile. */
void group_track_rebalance(struct group_shard *shard, struct consumer_group *group,
                           uint64_t now_us);

/* ---- losses.c ---- */

/* Report what a group has lost in a topic, by the responses for its partitions in a round. */
void group_losses_check(struct group_shard *shard, struct consumer_group *group,
                        struct group_topic *topic, const struct group_log_offset *entries,
                        uint32_t count);
/* Call this before a stored commit replaces the offset of a partition. */
void group_losses_on_commit(struct group_shard *shard, const struct consumer_group *group,
                            struct group_topic *topic, const struct sti_group_row *entry,
                            int64_t now_ms);
/* Report the work that a deleted topic takes with it, before the group forgets the topic. */
void group_losses_on_deletion(struct group_shard *shard, const struct consumer_group *group,
                              const struct group_topic *topic);
/* Clear the conditions that are a day old. Runs periodically. @param ctx  the struct broker_groups */
uint64_t group_losses_clear(void *ctx);

/* ---- cluster_lag.c ---- */

/* Ask the brokers for their lags. Runs periodically. @param ctx  the struct broker_groups */
uint64_t group_reports_poll(void *ctx);
/* Export the lags from the last poll of the brokers. @locks groups->lags_mu held */
void group_reports_export(const struct broker_groups *groups,
                          const struct sti_metrics_visitor *visitor, void *arg);
/* Free the responses, when no call is left. */
void group_reports_clear(struct broker_groups *groups);

#endif /* STREAMIT_BROKER_GROUPS_LAG_LAG_H */
