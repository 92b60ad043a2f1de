/* share.h -- charges new state of a coordinator to the share of its client.
 *
 * A client has a share on each node. After a failover, one node may have to load several of these
 * shares, which can be more than its total. That must not stop the other clients. So what the largest
 * holder has beyond its share does not count against them; that client itself can add nothing.
 */
#ifndef STREAMIT_BROKER_JOURNAL_SHARE_H
#define STREAMIT_BROKER_JOURNAL_SHARE_H

#include "lib/base/ledger.h"

/* Like ledger_take, with the rule above. The ledger still counts a refusal when the rule applies, so
 * that `streamit doctor` reports the full node. Any thread. */
static inline enum ledger_verdict brk_journal_charge(struct ledger_account *account, uint64_t bytes)
{
    const struct ledger_limits *limits = &account->ledger->limits;
    struct ledger_usage usage;
    enum ledger_verdict verdict = ledger_take(account, bytes);
    if (verdict != LEDGER_OVER_TOTAL || limits->share == 0) {
        return verdict;
    }
    ledger_usage(account->ledger, &usage);
    uint64_t excess = usage.top_used > limits->share ? usage.top_used - limits->share : 0;
    bool small = ledger_held(account) + bytes <= limits->share / LEDGER_SMALL_PART;
    uint64_t total = limits->total - (small ? 0 : limits->total / LEDGER_RESERVE_PART);
    if (excess == 0 || usage.used + bytes > total + excess) {
        return verdict;
    }
    ledger_force(account, bytes);
    return LEDGER_OK;
}

#endif /* STREAMIT_BROKER_JOURNAL_SHARE_H */
