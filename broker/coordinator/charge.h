/* charge.h -- charges new state of a coordinator to its client.
 *
 * A client has a share on each node. After a failover, one node may have to load several of these
 * shares, which can be more than its total. That must not stop the other clients. So what the largest
 * holder has beyond its share does not count against them; that client itself can add nothing.
 */
#ifndef STREAMIT_BROKER_COORDINATOR_CHARGE_H
#define STREAMIT_BROKER_COORDINATOR_CHARGE_H

#include "lib/limits/resource_pool.h"

/* Like pool_take, with the rule above. The pool still counts a refusal when the rule applies, so
 * that `streamit doctor` reports the full node. Any thread. */
static inline enum pool_verdict brk_journal_charge(struct pool_account *account, uint64_t bytes)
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

#endif /* STREAMIT_BROKER_COORDINATOR_CHARGE_H */
