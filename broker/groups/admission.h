/* admission.h -- the limits and quotas of groups, and who pays for their work.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_ADMISSION_H
#define STREAMIT_BROKER_GROUPS_ADMISSION_H

#include "broker/groups/shard.h"

/* Open the caller's account for the state of groups. @return STI_OK, STI_E_UNAVAILABLE */
[[nodiscard]] int group_payer_open(struct broker *broker, const struct sti_request *request,
                                   struct pool_account **payer, struct sti_err *err);
/* Find a group, or create it if the limits allow that.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_UNAVAILABLE */
[[nodiscard]] int group_admit_group(struct group_shard *shard, const char *name,
                                    struct pool_account *payer, struct consumer_group **group,
                                    struct sti_err *err);
/* Check that the next write of a server-driven group has room for the record of one more member,
 * whose subscription has `len` bytes. @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int group_admit_member_write(const struct consumer_group *group, size_t len,
                                           uint32_t *retry_after_ms, struct sti_err *err);
/* Check the limits for a poll that joins or changes its member, and charge the quota. A heartbeat
 * always passes.
 * @param rewrites  the record of the member changes, even if its subscription does not
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
[[nodiscard]] int group_admit_poll(struct group_shard *shard, struct consumer_group *group,
                                   struct sti_group_poll *call, bool rewrites,
                                   struct pool_account *payer, struct sti_err *err);
/* Check the limits for a worker that joins or changes its topics. `member` is NULL if it is new.
 * @param writes  the group must be stored again
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
[[nodiscard]] int group_admit_worker(struct group_shard *shard, struct consumer_group *group,
                                     const struct group_member *member, struct sti_group_poll *call,
                                     bool writes, struct pool_account *payer, struct sti_err *err);
/* Check the limits for a state of `len` bytes in a partition of a queue group, and charge its
 * memory. Workers must be able to finish records. So a small state needs no room and no quota, and
 * a large one may overdraw both. A long log or a full disk slows all down.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
[[nodiscard]] int group_admit_queue_state(struct group_shard *shard, struct group_partition *p,
                                          size_t len, const struct sti_request *request,
                                          struct pool_account *payer, struct sti_err *err);
/* group_member_poll for an admitted poll. A member that releases only a part of its revoked
 * partitions pays for the write. While it is far over its quota, it can only release all of them at
 * once. */
[[nodiscard]] int group_run_poll(struct broker *broker, struct consumer_group *group,
                                 const struct sti_group_poll *call, const struct group_times *times,
                                 const char *new_id, struct pool_account *payer,
                                 struct group_member **out, struct sti_err *err);
/* Check the limits for the JOIN of a classic member, which is NULL if it is new.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
[[nodiscard]] int group_admit_join(struct group_shard *shard, struct consumer_group *group,
                                   const struct group_member *member,
                                   struct sti_group_classic *call, struct pool_account *payer,
                                   struct sti_err *err);
/* Check the limits for the SYNC of a leader.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
[[nodiscard]] int group_admit_assignments(struct broker *broker, struct consumer_group *group,
                                          struct sti_group_classic *call,
                                          struct pool_account *payer, struct sti_err *err);
/* The limit on the names and patterns of a subscription. @thread any */
uint32_t group_names_max(const struct broker *broker);
/* Count work in the slice. The next slice takes a turn of the owner of `payer`. */
void group_spend(struct group_shard *shard, const struct group_charge *payer, uint64_t steps);
/* True if the group is server-driven, and its assignment can take a millisecond or more. */
bool group_is_large(const struct consumer_group *group);
/* How long until a client can pay for writing the records of the members again; 0 if one can. */
uint32_t group_rewrite_wait_ms(struct broker *broker, struct consumer_group *group);
/* True if a server-driven group may get a new assignment now. Unless a poll
 * has just paid, it also needs produce quota. Otherwise the timer tries again. */
bool group_may_assign(struct group_shard *shard, struct consumer_group *group);
/* The steps to visit all partitions of a group once. */
uint64_t group_scan_steps(const struct consumer_group *group);
/* Check that the client has at most GROUP_WRITE_MAX bytes in the queue of commits.
 * @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE */
[[nodiscard]] int group_admit_commit(struct group_shard *shard, struct sti_group_call *call,
                                     struct sti_err *err);
/* Charge the working memory of a listing, a wait or an offset query, until group_charge_end.
 * @return STI_OK, STI_E_THROTTLED, STI_E_UNAVAILABLE @thread any */
[[nodiscard]] int group_admit_query(struct broker *broker, const struct sti_request *request,
                                    size_t bytes, struct group_charge *charge,
                                    uint32_t *retry_after_ms, struct sti_err *err);
/* Check that the caller is within its produce quota, and its limits for a full disk and a long log.
 * @return STI_OK, STI_E_THROTTLED */
[[nodiscard]] int group_quota_check(struct group_shard *shard, const struct sti_request *request,
                                    uint32_t *retry_after_ms, struct sti_err *err);
/* Note who pays for the writes and the time of the group, until its rebalance ends. */
void group_set_cause(struct consumer_group *group, const struct sti_request *request);
/* A request in the name of a cause: a principal, a client ID and a peer, each ended by a zero byte.
 * It borrows these strings. */
struct sti_request group_cause_request(const char *cause);
/* Charge the written bytes of a change to its cause, or else to a member or the group's owner. */
void group_charge_change(struct broker *broker, const struct consumer_group *group, size_t bytes);
/* About the bytes of the record of one offset, without its metadata and owner. */
size_t group_offset_len(const char *group, const char *topic);
/* A request in the name of the owner of a member. It borrows the strings of the member. */
struct sti_request group_member_request(const struct group_member *member);

#endif /* STREAMIT_BROKER_GROUPS_ADMISSION_H */
