/* requests.h -- the handlers of the calls of clients.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_REQUESTS_H
#define STREAMIT_BROKER_GROUPS_REQUESTS_H

#include "broker/groups/shard.h"

/* ---- kind_classic.c ---- */

/* Complete a call, which can then no longer be cancelled. @thread any */
void grp_classic_complete(struct broker *broker, struct sti_group_classic *call, int status,
                          const struct sti_err *err);
/* Fail the waiting call of a member, if it has one. `leader` is a hint, or -1. */
void grp_classic_fail(struct grp_shard *shard, struct grp_member *member, int32_t leader,
                      const struct sti_err *err);
/* After a change: start the next generation if it is due, and answer waiting calls. */
void grp_classic_advance(struct grp_shard *shard, struct grp_group *group);

/* ---- offsets.c ---- */

/* Make a row say "no offset". */
void grp_row_clear(struct sti_group_row *row);
/* Validate a row against the cluster metadata, and fill in its topic id. `group` may be NULL.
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

#endif /* STREAMIT_BROKER_GROUPS_REQUESTS_H */
