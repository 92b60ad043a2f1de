/* admission.h -- the limits and quotas of groups, and who pays for their work.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_ADMISSION_H
#define STREAMIT_BROKER_GROUPS_ADMISSION_H

#include "broker/groups/shard.h"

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
/* Check the limits for a worker that joins or changes its topics. `member` is NULL if it is new.
 * @param writes  the group must be stored again
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
int grp_admit_worker(struct grp_shard *shard, struct grp_group *group,
                     const struct grp_member *member, struct sti_group_poll *call, bool writes,
                     struct pool_account *payer, struct sti_err *err);
/* Check the limits for a state of `len` bytes in a partition of a queue group, and charge its memory.
 * Workers must be able to finish records. So a small state needs no room and no quota, and a large
 * one may overdraw both. A long log or a full disk slows all down.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_THROTTLED */
int grp_admit_queue_state(struct grp_shard *shard, struct grp_partition *p, size_t len,
                          const struct sti_request *request, struct pool_account *payer,
                          struct sti_err *err);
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

#endif /* STREAMIT_BROKER_GROUPS_ADMISSION_H */
