/* requests.h -- the handlers of the calls of clients.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_REQUESTS_H
#define STREAMIT_BROKER_GROUPS_REQUESTS_H

#include "broker/groups/shard.h"

/* ---- kind_classic.c ---- */

/* Complete a call, which can then no longer be cancelled. @thread any */
void group_classic_complete(struct broker *broker, struct sti_group_classic *call, int status,
                            const struct sti_err *err);
/* Complete the waiting call of a member. Its session starts again. */
void group_classic_respond(struct group_shard *shard, struct group_member *member, int status,
                           const struct sti_err *err);
/* Fail the waiting call of a member, if it has one. `leader` is a hint, or -1. */
void group_classic_fail(struct group_shard *shard, struct group_member *member, int32_t leader,
                        const struct sti_err *err);
/* After a change: start the next generation if it is due, and respond to waiting calls. */
void group_classic_advance(struct group_shard *shard, struct consumer_group *group);

/* ---- mixed_groups.c ---- */

/* Check that a Kafka consumer can now join a group with members of Kafka's other protocol. This may
 * remove the static member that the consumer succeeds.
 * @param instance_id  of the consumer, or ""
 * @return STI_OK; STI_E_UNAVAILABLE: the group is rebalancing */
[[nodiscard]] int group_check_mixable(struct group_shard *shard, struct consumer_group *group,
                                      const struct sti_request *request, const char *instance_id,
                                      struct sti_err *err);
/* After that check, make a classic group with members server-driven.
 * @return STI_OK; STI_E_PRECONDITION: nothing has changed */
[[nodiscard]] int group_make_mixed(struct group_shard *shard, struct consumer_group *group,
                                   struct sti_err *err);
/* Make a server-driven group classic if group_mixed_is_over. */
void group_mixed_advance(struct group_shard *shard, struct consumer_group *group);
/* Admit and process a JOIN whose protocols fit its server-driven group.
 * @param member  as with group_classic_join
 * @return as group_admit_poll; STI_E_PRECONDITION, STI_E_UNAVAILABLE, STI_E_NO_MEMORY */
[[nodiscard]] int group_mixed_join(struct group_shard *shard, struct consumer_group *group,
                                   struct sti_group_classic *call,
                                   const struct group_joiner *joiner, struct group_member **member,
                                   struct sti_err *err);
/* Start the deadline of the new waiting call of a member, or respond to it at once. */
void group_mixed_wait(struct group_shard *shard, struct consumer_group *group,
                      struct group_member *member);
/* Respond to the waiting call of a classic member if its result is stored. */
void group_mixed_notify(struct group_shard *shard, struct consumer_group *group,
                        struct group_member *member);

/* ---- offsets.c ---- */

/* Make an entry say "no offset". */
void group_offset_clear_result(struct sti_group_row *entry);
/* Validate an entry against the cluster metadata, and fill in its topic id. `group` may be NULL.
 * @return false on failure; the entry then holds the error */
bool group_offset_check(const struct consumer_group *group, const struct catalog_image *image,
                        struct sti_group_row *entry);
/* False if the topic was deleted. The group drops it only in a later refresh. */
bool group_topic_is_current(const struct catalog_image *image, const struct group_topic *topic);
/* Check the caller of a commit with STI_GROUP_KAFKA. `group` may be NULL.
 * @param limited  out: the member if it may commit only its own partitions, else NULL
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_UNKNOWN_EPOCH, or as group_classic_check_commit */
[[nodiscard]] int group_kafka_committer_check(const struct consumer_group *group,
                                              const struct sti_group_call *call, uint64_t now_us,
                                              const struct group_member **limited,
                                              struct sti_err *err);
/* Run STI_GROUP_OFFSETS. After STI_OK the call is complete. @param stable  see group_resume_fn
 * @param losses  NULL, or a sorted query: the offsets of its partitions are their `epoch_end` */
[[nodiscard]] int group_fetch_offsets(struct group_shard *shard, struct sti_group_call *call,
                                      bool stable, const struct group_offset_query *losses,
                                      struct sti_err *err);
/* Run STI_GROUP_DELETE_OFFSETS with STI_GROUP_KAFKA. After STI_OK the call completes when the batch
 * is written. */
[[nodiscard]] int group_delete_partitions(struct group_shard *shard, struct sti_group_call *call,
                                          struct sti_err *err);

/* ---- consumer_heartbeat.c ---- */

/* Run a poll that is a heartbeat of KIP-848. After STI_OK it has completed or waits.
 * @param new_id  the id for a joining member that has not chosen one */
[[nodiscard]] int group_heartbeat(struct group_shard *shard, struct consumer_group *group,
                                  struct sti_group_poll *call, const struct group_times *times,
                                  const char *new_id, struct pool_account *payer,
                                  struct sti_err *err);

/* ---- describe.c ---- */

/* Run STI_GROUP_DESCRIBE, and complete the call. */
void group_describe(struct group_shard *shard, struct sti_group_call *call);
/* Run STI_GROUP_LIST over all shards, and complete the call. @thread any */
void group_list(struct broker *broker, struct sti_group_call *call);

/* ---- requests.c ---- */

/* Run a task on the strand of the group's shard: see coordinator_submit. @thread any
 * @return STI_OK (the task is posted or has run), STI_E_COORDINATOR_MOVED, STI_E_UNAVAILABLE */
[[nodiscard]] int group_dispatch(struct broker *broker, const struct sti_request *request,
                                 const char *group, struct sti_task *task, bool quick,
                                 struct coordinator_shard **shard, int32_t *leader,
                                 struct sti_err *err);
/* Cancel a poll, or a call of a classic member. @thread any */
void group_cancel(struct broker *broker, struct group_poll_state *state);

#endif /* STREAMIT_BROKER_GROUPS_REQUESTS_H */
