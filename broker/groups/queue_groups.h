/* queue_groups.h -- what the coordinator does only for queue groups.
 * Functions run on the strand of their shard. */
#ifndef STREAMIT_BROKER_GROUPS_QUEUE_GROUPS_H
#define STREAMIT_BROKER_GROUPS_QUEUE_GROUPS_H

#include "broker/groups/shard.h"

static inline bool group_is_of_queue(const struct sti_group_call *call)
{
    return (call->flags & STI_GROUP_OF_QUEUE) != 0;
}

/* ---- queue_store.c ---- */

/* Fail the calls of leaders that have waited too long at `now`. Their writes continue. */
void group_queue_stores_expire(struct group_shard *shard, uint64_t now);

/* ---- queue_resume.c ---- */

/* Remind the leaders of unwritten dead letters, if that is due at `now`. The shard must be
 * serving. */
void group_queues_resume(struct group_shard *shard, const struct catalog_image *image,
                         uint64_t now);

/* ---- queue_resets.c ---- */

/* Check that a group is a queue group, or that it is not. NULL and a group that was never used pass
 * both checks. @return STI_OK, or `refusal` */
[[nodiscard]] int group_check_kind(const struct consumer_group *group, bool of_queue, int refusal,
                                   struct sti_err *err);
/* Make a group that has passed that check a queue group. This is stored before its next commit. */
void group_make_queue(struct group_shard *shard, struct consumer_group *group);
/* True if a reset makes its group a queue group: the group was never used, and the call says so or
 * the name has settings. Only queue groups use settings. */
bool group_creates_queue(struct group_shard *shard, const struct consumer_group *group,
                         const struct sti_group_call *call);
/* How long a group with `rejoin_us` still waits for the workers of its last coordinator. */
uint64_t group_rejoin_left_us(struct group_shard *shard, const struct consumer_group *group);
/* Apply the rules of STI_GROUP_OF_QUEUE to any call. A queue group can be changed only without
 * workers.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_PRECONDITION, STI_E_UNAVAILABLE (it may have workers),
 * STI_E_INVALID_ARGUMENT (a transaction) */
[[nodiscard]] int group_queue_check_call(struct group_shard *shard,
                                         const struct sti_group_call *call, struct sti_err *err);
/* Run STI_GROUP_DELETE_OFFSETS with STI_GROUP_OF_QUEUE. After STI_OK the call completes by itself.
 * @return STI_OK, STI_E_NOT_FOUND, STI_E_UNAVAILABLE */
[[nodiscard]] int group_queue_delete_offsets(struct group_shard *shard, struct sti_group_call *call,
                                             struct sti_err *err);
/* Have all leaders drop their state after a stored reset or deletion, and then complete its
 * call. */
void group_queue_drop(struct group_shard *shard, struct sti_group_call *call);

/* ---- queue_resume.c ---- */

/* Have the leader of a partition load the state of a queue. It may fail without notice. */
void group_queue_remind(struct broker *broker, const struct consumer_group *group,
                        struct group_topic *topic, int32_t partition, int32_t leader);

/* ---- kind_queue.c ---- */

/* Run the heartbeat of a worker. After STI_OK it has completed or waits.
 * @param new_id  the id for a joining worker that has not chosen one */
[[nodiscard]] int group_queue_heartbeat(struct group_shard *shard, struct consumer_group *group,
                                        struct sti_group_poll *call, const char *new_id,
                                        struct pool_account *payer, struct sti_err *err);
/* Set `assignment` in the description of each worker that lacks some leaders.
 * @param info  with its entries @param workers  in the order of the group's members
 * @return the memory of the assignments, which the caller frees */
void *group_queue_describe_assignments(struct group_shard *shard,
                                       const struct consumer_group *group,
                                       const struct sti_group_info *info,
                                       struct sti_group_member *workers);

#endif /* STREAMIT_BROKER_GROUPS_QUEUE_GROUPS_H */
