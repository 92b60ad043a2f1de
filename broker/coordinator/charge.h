/* charge.h -- charges new state of a coordinator to its client.
 *
 * Groups, their offsets and transactional ids are *retained* for days after their clients have
 * gone. They have their own pool, so that they take no room from members and open transactions.
 *
 * A client has a share on each node. After a failover, one node may have to load several of these
 * shares, which can be more than its total. That must not stop the other clients. So what the
 * largest holder has beyond its share does not count against them; that client itself can add
 * nothing.
 */
#ifndef STREAMIT_BROKER_COORDINATOR_CHARGE_H
#define STREAMIT_BROKER_COORDINATOR_CHARGE_H

#include "lib/limits/resource_pool.h"

/* Like pool_take, with the rule above. The pool still counts a refusal when the rule applies, so
 * that `streamit doctor` reports the full node. Any thread. */
static inline enum pool_verdict state_topic_charge(struct pool_account *account, uint64_t bytes)
{
    const struct pool_limits *limits = &account->pool->limits;
    struct pool_usage usage;

    enum pool_verdict verdict = pool_take(account, bytes);
    if (verdict != POOL_OVER_TOTAL || limits->per_client == 0) {
        return verdict;
    }

    pool_usage(account->pool, &usage);
    uint64_t excess = usage.top_used > limits->per_client ? usage.top_used - limits->per_client : 0;
    bool small = pool_held(account) + bytes <= limits->per_client / POOL_SMALL_PART;

    uint64_t total = limits->total - (small ? 0 : limits->total / POOL_RESERVE_PART);
    if (excess == 0 || usage.used + bytes > total + excess) {
        return verdict;
    }

    pool_force(account, bytes);
    return POOL_OK;
}

/* The account that pays for the retained state of the client of `account`, which may be NULL. It is
 * borrowed from `account`. */
static inline struct pool_account *broker_retained_account(struct pool_account *account)
{
    return account != NULL && account->companion != NULL ? account->companion : account;
}

/* Charge retained state that is in use. It may exceed the client's share up to the total, so that
 * neither abandoned nor inherited state stops a running application. Any thread. */
static inline enum pool_verdict broker_charge_in_use(struct pool_account *account, uint64_t bytes)
{
    enum pool_verdict verdict = state_topic_charge(account, bytes);
    return verdict == POOL_OVER_CLIENT ? pool_overdraw(account, bytes) : verdict;
}

#endif /* STREAMIT_BROKER_COORDINATOR_CHARGE_H */
