/* commits.h -- the commits of offsets, from their queue to their outcome.
 * Functions run on the strand of their shard, unless a comment names another thread. */
#ifndef STREAMIT_BROKER_GROUPS_COMMITS_H
#define STREAMIT_BROKER_GROUPS_COMMITS_H

#include "broker/groups/shard.h"

/* ---- commits.c ---- */

/* Queue a call in its group, which must exist. Entries with status STI_OK are written; then `done`
 * runs. */
void group_commit(struct group_shard *shard, struct sti_group_call *call);
/* Count a pending commit in the partition of an entry, if the entry is valid. */
void group_hold_offset(const struct consumer_group *group, const struct sti_group_row *entry,
                       bool in_txn);
/* Like group_commit, for entries that a client has named. Their `len` bytes count while they
 * wait. */
void group_commit_offsets(struct group_shard *shard, struct sti_group_call *call, size_t len);
/* Allocate a commit for partitions 0 to `count` - 1. Its offsets are -1, which deletes the stored
 * ones. `done` must free the call, and may be NULL. `user` points to `text_len` spare bytes.
 * @return NULL if memory has run out */
struct sti_group_call *group_internal_call(const char *group, const char *topic,
                                           const uint8_t id[16], int32_t count, size_t text_len,
                                           void (*done)(struct sti_group_call *call));
/* The bytes that group_offset_copy needs for the strings of an entry. */
size_t group_offset_text_len(const struct sti_group_row *entry);
/* Copy an entry of a commit. Its strings go to the zeroed memory at *text, which advances. */
void group_offset_copy(struct sti_group_row *to, const struct sti_group_row *from, char **text);
/* Copy a commit or deletion into an internal call. @return NULL if memory has run out */
struct sti_group_call *group_call_copy(const struct sti_group_call *call);
/* Allocate a commit that deletes the stored and pending offsets of a topic. `done` and the result
 * are as with group_internal_call. */
struct sti_group_call *group_tombstones(const struct consumer_group *group,
                                        const struct group_topic *topic,
                                        void (*done)(struct sti_group_call *call));
/* Queue the deletion of a group without members, and of its offsets. The call completes
 * afterwards. */
void group_delete(struct group_shard *shard, struct consumer_group *group,
                  struct sti_group_call *call);
/* Update the group after a commit or deletion has taken effect or has failed.
 * @param at  the offset of its batch in the log; -1: it has failed */
void group_apply_call(struct group_shard *shard, struct sti_group_call *call, int64_t at,
                      int64_t now_ms);
/* Return the error for the clients of a failed write.
 * @param leader  as with coordinator_check_serving */
[[nodiscard]] int group_write_error(struct group_shard *shard,
                                    const struct state_topic_writer *writer, int32_t *leader,
                                    struct sti_err *err);
/* The partition of an entry. NULL if the entry has failed, or if its topic was deleted. */
struct group_partition *group_offset_partition(const struct consumer_group *group,
                                               const struct sti_group_row *entry);
/* Set the error of an entry. `reason` must outlive the call. */
void group_offset_fail(struct sti_group_row *entry, int status, const char *reason);
/* Take the first call of a group that has one. */
struct sti_group_call *group_calls_pop(struct consumer_group *group);
/* Queue tombstones for the offsets of a topic. If memory runs out, the next load finds the offsets
 * again and deletes them. @param payer  is charged while they wait; may be NULL */
void group_delete_offsets(struct group_shard *shard, const struct consumer_group *group,
                          const struct group_topic *topic, struct pool_account *payer);
/* Fail the queued calls of a group while the write is stuck. Internal calls keep waiting, except in
 * a group that is being deleted: if the deletion fails, the offsets must stay. */
void group_refuse_calls(struct group_shard *shard, struct consumer_group *group,
                        const struct sti_err *err);
/* Fail the queued commits. Commits that are being written get the result of that write. */
void group_fail_commits(struct group_shard *shard, int status, int32_t leader,
                        const struct sti_err *err);

/* ---- transactional_offsets.c ---- */

/* Like group_commit_offsets, for a commit in a transaction whose entries are all valid.
 * @return STI_OK, STI_E_RESOURCE_EXHAUSTED, STI_E_UNAVAILABLE */
[[nodiscard]] int group_txn_commit_offsets(struct group_shard *shard, struct consumer_group *group,
                                           struct sti_group_call *call, size_t len,
                                           struct pool_account *payer, struct sti_err *err);
/* Take over such a commit from the queue. */
void group_txn_dequeue(struct group_shard *shard, struct sti_group_call *copy);
/* Start the writes of those commits. The batch with the earlier commits must have been started. */
void group_txn_write(struct coordinator_shard *base);
/* Fail the writes of a group. None of them follows a later write in the log.
 * @return the number of its commits in transactions */
uint32_t group_txn_cancel(struct consumer_group *group);
/* Apply a record of the load. */
[[nodiscard]] int group_replay(struct group_shard *shard, const struct sti_batch_header *header,
                               const struct sti_record *record, struct sti_err *err);
/* Let a read of stable offsets follow a write, if its group commits in transactions. A deposed
 * coordinator would give old offsets, and the records after them would be processed twice.
 * @return false if the call needs no write; otherwise `resume` runs after it, or the call fails */
bool group_confirm_leadership(struct group_shard *shard, struct sti_group_call *call,
                              void (*resume)(struct group_shard *shard,
                                             struct sti_group_call *call));
/* Continues a call. @param stable  false if it has not waited, or has waited for too long */
typedef void group_resume_fn(struct group_shard *shard, struct sti_group_call *call, bool stable);
/* Resume a call when the transactions that affect it have ended, possibly at once. It fails instead
 * if its client has too many waiting calls. */
void group_await_stable(struct group_shard *shard, struct sti_group_call *call,
                        group_resume_fn *resume);
/* Like group_await_stable, but wait for a complete refresh of the group. Call it after an
 * incomplete one. */
void group_await_refresh(struct group_shard *shard, struct sti_group_call *call,
                         group_resume_fn *resume);
/* Check that a group, which may be NULL, has no pending offsets.
 * @return STI_OK, STI_E_UNSTABLE_OFFSET */
[[nodiscard]] int group_check_stable(const struct consumer_group *group, struct sti_err *err);
/* Apply the outcomes of transactions, and end the waits that are over. It may read the log.
 * @param all  false: only for shard->ended and shard->woken */
void group_txn_settle(struct group_shard *shard, bool all);
/* Discard the transactional commits of a shard that is being unloaded, and fail the waiting
 * calls. */
void group_txn_clear(struct group_shard *shard);
/* Abort the transactions that block the compaction of a long log. The shard must be serving. */
void group_evict_transactions(struct group_shard *shard, uint64_t now);
/* The oldest transaction that has committed offsets of a group; all zero: none. */
struct broker_open_transaction group_txn_oldest(const struct consumer_group *group,
                                                uint64_t now_us);
/* Apply the rule of STI_TRANSACTION_SAME_CONNECTION. @param leader  out, after a refusal by it
 * @return STI_OK, STI_E_UNAVAILABLE, STI_E_RESOURCE_EXHAUSTED */
[[nodiscard]] int group_admit_caller(struct group_shard *shard, struct consumer_group *group,
                                     const struct sti_group_call *call, struct pool_account *payer,
                                     int32_t *leader, struct sti_err *err);
/* Forget the connections of the group's producers if all were idle for an hour. */
void group_expire_callers(struct consumer_group *group, uint64_t now_us);

#endif /* STREAMIT_BROKER_GROUPS_COMMITS_H */
