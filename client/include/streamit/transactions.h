/* streamit/transactions.h -- transactions in libstreamit. client.h has the rules for all functions.
 *
 * A producer with a `transactional_id` sends records only within a transaction. Consumers get all
 * records of a transaction or none. It can also commit the offsets of a consumer group, so that
 * each input record has its effect exactly once. docs/guides/transactions.md has a whole program.
 *
 *     sti_producer_begin -> sti_producer_send ... -> [sti_producer_send_offsets]
 *                        -> sti_producer_commit, or sti_producer_abort
 *
 * Errors. After an error of these functions or of sti_producer_send, sti_transaction_remedy says
 * whether to retry, abort or close. A call in the wrong state changes nothing, and returns
 * STI_E_NO_TRANSACTION (none is open) or STI_E_PRECONDITION (anything else).
 *
 * Time. Each request is retried for the producer's delivery_timeout_ms, also at new leaders and
 * coordinators; one about offsets for the consumer's timeout_ms. sti_client_cancel ends a request,
 * and sti_producer_purge the wait for records.
 *
 * Threads. The four functions wait, so on the poll thread they return STI_E_WOULD_BLOCK. They may
 * be called in on_rebalance. One thread at a time may call them; other threads may send meanwhile.
 */
#ifndef STREAMIT_TRANSACTIONS_H
#define STREAMIT_TRANSACTIONS_H

#include "streamit/client.h"

#ifdef __cplusplus
extern "C" {
#endif

/* ---- producing ------------------------------------------------------------------------------- */

enum sti_remedy {
    STI_REMEDY_RETRY = 1, /* call the same function again, or close the producer */
    /* Call sti_producer_abort. After STI_E_MUST_ABORT the cause is temporary, such as a timeout or
     * a rebalance: repeat the transaction. Other codes say why a record or an offset was
     * refused. */
    STI_REMEDY_ABORT = 2,
    /* Close the producer: it is fenced (STI_E_FENCED), or the servers refuse its transactional
     * id. */
    STI_REMEDY_CLOSE = 3
};

/* Return what to do after an error of a transactional producer. */
static inline enum sti_remedy sti_transaction_remedy(const struct sti_err *err)
{
    if ((err->traits & STI_TRAIT_FATAL) != 0) {
        return STI_REMEDY_CLOSE;
    }
    if ((err->traits & STI_TRAIT_RETRIABLE) != 0) {
        return STI_REMEDY_RETRY;
    }
    return STI_REMEDY_ABORT;
}

/* Begin a transaction. Its timeout starts with its first record or offset; an empty one costs
 * nothing.
 *
 * Only the first call sends a request. It fences earlier producers with this transactional id, and
 * aborts their open transaction. Make it before the first poll of a consumer: the group withholds
 * partitions whose offsets are in that transaction.
 *
 * @return STI_OK; STI_E_PRECONDITION (no transactional_id, or the last transaction has not ended);
 * STI_E_INVALID_ARGUMENT (the id, or a timeout beyond the servers' limit); STI_E_RESOURCE_EXHAUSTED
 * (too many ids); STI_E_CONCURRENT_TRANSACTIONS; STI_E_FENCED; a request error */
STI_NODISCARD STI_CLIENT_API int sti_producer_begin(struct sti_producer *producer,
                                                    struct sti_err *err);

/* Add offsets of a group member to the transaction, and wait until they are stored. They take
 * effect with the commit. The subscription must have commit_interval_ms = 0. Call this function on
 * the consumer's thread, after the last poll of the transaction.
 *
 * Rebalances. If the member has given up or lost a partition after a poll returned its records,
 * another member will process these again. This function then returns STI_E_MUST_ABORT. To keep the
 * work instead, send the offsets and commit in on_rebalance, at STI_REBALANCE_REVOKED.
 *
 * @param offsets  as for sti_consumer_commit; NULL: the current positions of all partitions
 * @return STI_OK; STI_E_MUST_ABORT; STI_E_NO_TRANSACTION; STI_E_PRECONDITION (no subscription, or
 * automatic commits); the failure of a record; STI_E_INVALID_ARGUMENT (a negative offset);
 * STI_E_PERMISSION_DENIED; STI_E_RESOURCE_EXHAUSTED */
STI_NODISCARD STI_CLIENT_API int sti_producer_send_offsets(struct sti_producer *producer,
                                                           struct sti_consumer *consumer,
                                                           const struct sti_assigned *offsets,
                                                           size_t count, struct sti_err *err);

/* Send all records at once, wait for their delivery reports, and commit the transaction if all of
 * them are stored. After STI_OK the commit is replicated; consumers get the records moments later.
 *
 * After STI_REMEDY_ABORT the transaction is not committed. After STI_REMEDY_RETRY it may be, so it
 * cannot be aborted any more. After STI_REMEDY_CLOSE it may be if `err` has STI_TRAIT_INDEFINITE.
 *
 * @return STI_OK; STI_E_MUST_ABORT; STI_E_NO_TRANSACTION; STI_E_PRECONDITION (an abort has begun);
 * the failure of a record or of offsets; STI_E_FENCED; a request error */
STI_NODISCARD STI_CLIENT_API int sti_producer_commit(struct sti_producer *producer,
                                                     struct sti_err *err);

/* Abort the transaction. Records that have no report yet are reported with STI_E_CANCELLED. After
 * STI_OK the producer can begin again, also if the servers had aborted the transaction before.
 *
 * @param consumer  the group member whose records the transaction has processed, or NULL. It moves
 * back to its committed offsets. Call this function on its thread
 * @return STI_OK; STI_E_NO_TRANSACTION; STI_E_PRECONDITION (a commit must be repeated; the consumer
 * has no subscription, or automatic commits); STI_E_FENCED; STI_E_UNSTABLE_OFFSET; a request
 * error */
STI_NODISCARD STI_CLIENT_API int sti_producer_abort(struct sti_producer *producer,
                                                    struct sti_consumer *consumer,
                                                    struct sti_err *err);

/* ---- administration -------------------------------------------------------------------------- */

/* Like sti_admin_list_offset, for a consumer of committed records: STI_START_END is the last stable
 * offset, which is that of the oldest open transaction, and a search by time ends there. */
STI_NODISCARD STI_CLIENT_API int sti_admin_list_stable_offset(struct sti_client *client,
                                                              const char *topic, int32_t partition,
                                                              int64_t timestamp_ms, int64_t *offset,
                                                              struct sti_err *err);

struct sti_admin_transaction_partition {
    const char *topic; /* the offsets of a group are a partition of "__consumer_offsets" */
    int32_t partition;
};

/* A transactional id, and its current transaction. */
struct sti_admin_transaction {
    const char *id;
    const char *state; /* "idle", "open", "committing", "aborting" */
    int64_t producer_id;
    int32_t epoch;
    uint32_t timeout_ms;
    int64_t age_ms; /* time since the transaction began; -1 while idle */
    size_t partition_count;
    const struct sti_admin_transaction_partition *partitions; /* those that the user may describe */
};

struct sti_admin_transactions {
    size_t count;
    const struct sti_admin_transaction *transactions; /* sorted by id */
    const char *incomplete;                           /* as in struct sti_admin_groups */
};

/* List the transactions of all nodes. Free *out with sti_admin_transactions_free.
 * @param topic          only transactions with a partition of this topic; NULL: any
 * @param older_than_ms  only transactions of at least this age
 * @param all            also idle ids, unless one of the other two filters is set
 * @return STI_OK; a request error */
STI_NODISCARD STI_CLIENT_API int
sti_admin_list_transactions(struct sti_client *client, const char *topic, uint64_t older_than_ms,
                            bool all, struct sti_admin_transactions **out, struct sti_err *err);

/* Describe one transactional id; *out has one row. Free it with sti_admin_transactions_free.
 * @return STI_OK; STI_E_NOT_FOUND; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_describe_transaction(struct sti_client *client,
                                                                const char *id,
                                                                struct sti_admin_transactions **out,
                                                                struct sti_err *err);
/* Free the result of one of these two functions. NULL is allowed. */
STI_CLIENT_API void sti_admin_transactions_free(struct sti_admin_transactions *transactions);

/* Abort the open transaction of an id, as its timeout would. An unknown outcome is not retried,
 * because that could abort the next transaction.
 * @return STI_OK; STI_E_NOT_FOUND; STI_E_NO_TRANSACTION (none is open); a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_abort_transaction(struct sti_client *client,
                                                             const char *id, struct sti_err *err);

/* An idempotent or transactional producer in one partition. */
struct sti_admin_producer {
    int64_t producer_id;
    int32_t epoch;
    int32_t last_sequence; /* -1: none */
    int64_t first_offset;  /* of its open transaction; -1: it has none */
};

struct sti_admin_producers {
    size_t count;
    const struct sti_admin_producer *producers; /* in no order */
};

/* List the producers that the leader of a partition remembers. The user needs READ of the topic.
 * Free *out with sti_admin_producers_free.
 * @return STI_OK; STI_E_UNKNOWN_TOPIC; STI_E_UNKNOWN_PARTITION; a request error */
STI_NODISCARD STI_CLIENT_API int sti_admin_describe_producers(struct sti_client *client,
                                                              const char *topic, int32_t partition,
                                                              struct sti_admin_producers **out,
                                                              struct sti_err *err);
/* Free the result of sti_admin_describe_producers. NULL is allowed. */
STI_CLIENT_API void sti_admin_producers_free(struct sti_admin_producers *producers);

#ifdef __cplusplus
}
#endif
#endif /* STREAMIT_TRANSACTIONS_H */
