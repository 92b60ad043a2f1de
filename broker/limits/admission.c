/* admission.c -- limits on requests in flight, shared fairly between connections.
 *
 * Produce requests count their bytes, plus 1 KiB per partition, against broker.inflight_bytes_max.
 * Fetch requests count their partitions against broker.fetch_partitions_max. A request beyond the
 * limit is refused unless nothing else is in flight; otherwise a large request could never succeed.
 *
 * Shares. A connection that has requests in flight may add one only if its total stays within
 * inflight_share_percent of what would remain free. At 100, one flooding connection gets half of
 * the limit and two get a third each, so others still fit. Many connections with one request each
 * can fill the limit, but the listener limits their number.
 *
 * The usage of each connection is counted in a count-min sketch: two counters, chosen by two
 * hashes. The smaller counter is too high only if both are shared with other active connections.
 * The sketch needs no lock and no allocation, and has a fixed size.
 */
#include <sys/param.h>

#include "broker/limits/limits.h"

static _Atomic uint64_t *counter(struct brk_budget *budget, const struct sti_request *request,
                                 int row)
{
    static const uint64_t factors[BRK_SHARE_ROWS] = {UINT64_C(0x9e3779b97f4a7c15),
                                                     UINT64_C(0xc2b2ae3d27d4eb4f)};
    uint64_t h = ((request == NULL ? 0 : request->connection) + 1) * factors[row];
    return &budget->share[row][(h >> 32) % BRK_SHARE_COUNTERS];
}

/* An upper estimate of what the request's connection has in flight. */
static uint64_t share_of(struct brk_budget *budget, const struct sti_request *request)
{
    uint64_t a = atomic_load_explicit(counter(budget, request, 0), memory_order_relaxed);
    uint64_t b = atomic_load_explicit(counter(budget, request, 1), memory_order_relaxed);
    return MIN(a, b);
}

/* Decide whether a connection may add `amount`. `now` is the total in flight, and `own` is the
 * connection's part of it. */
static enum brk_budget_verdict verdict_of(const struct brk_budget *budget, uint64_t percent,
                                          uint64_t now, uint64_t own, uint64_t amount)
{
    if (now == 0) {
        return BRK_BUDGET_TAKEN;
    }
    if (amount > budget->limit || now > budget->limit - amount) {
        return BRK_BUDGET_FULL;
    }
    uint64_t free_after = budget->limit - now - amount;
    bool within = own == 0 || percent == 0 ||
                  own + amount <= free_after / 100 * percent + free_after % 100 * percent / 100;
    return within ? BRK_BUDGET_TAKEN : BRK_BUDGET_SHARE;
}

enum brk_budget_verdict brk_budget_enter(struct broker *broker, struct brk_budget *budget,
                                         const struct sti_request *request, uint64_t amount)
{
    uint64_t percent = (uint64_t)broker->limits->conf->inflight_share_percent;
    uint64_t own = share_of(budget, request);
    uint64_t now = atomic_load_explicit(&budget->used, memory_order_relaxed);
    do {
        enum brk_budget_verdict verdict = verdict_of(budget, percent, now, own, amount);
        if (verdict != BRK_BUDGET_TAKEN) {
            sti_metric_add(budget->refused[verdict], 1);
            return verdict;
        }
    } while (!atomic_compare_exchange_weak(&budget->used, &now, now + amount));
    for (int row = 0; row < BRK_SHARE_ROWS; row++) {
        atomic_fetch_add_explicit(counter(budget, request, row), amount, memory_order_relaxed);
    }
    sti_metric_add(budget->gauge, amount);
    return BRK_BUDGET_TAKEN;
}

void brk_budget_leave(struct brk_budget *budget, const struct sti_request *request, uint64_t amount)
{
    for (int row = 0; row < BRK_SHARE_ROWS; row++) {
        atomic_fetch_sub_explicit(counter(budget, request, row), amount, memory_order_relaxed);
    }
    STI_ASSERT(atomic_load(&budget->used) >= amount);
    atomic_fetch_sub(&budget->used, amount);
    sti_metric_sub(budget->gauge, amount);
}

/* ---- transports that wait for the produce budget -------------------------------------------- */

void brk_admission_leave(struct broker *broker, const struct sti_request *request, uint64_t bytes)
{
    brk_budget_leave(&broker->limits->produce_budget, request, bytes);
    if (!atomic_load(&broker->limits->admit_waiting)) {
        return;
    }
    pthread_mutex_lock(&broker->limits->admit_mu);
    struct sti_admit *admit = broker->limits->admit_head;
    broker->limits->admit_head = broker->limits->admit_tail = NULL;
    atomic_store(&broker->limits->admit_waiting, false);
    pthread_mutex_unlock(&broker->limits->admit_mu);
    while (admit != NULL) {
        struct sti_admit *next = admit->next;
        admit->resume(admit);
        admit = next;
    }
}

static bool admit_must_wait(struct broker *broker, const struct sti_admit *admit)
{
    struct brk_budget *budget = &broker->limits->produce_budget;
    uint64_t percent = (uint64_t)broker->limits->conf->inflight_share_percent;
    uint64_t now = atomic_load(&budget->used);
    uint64_t own = admit->request == NULL ? 0 : share_of(budget, admit->request);
    return verdict_of(budget, percent, now, own, admit->bytes) != BRK_BUDGET_TAKEN;
}

/* The flag admit_waiting is set before the second check. A request that ends meanwhile is therefore
 * either seen by that check, or sees the flag. */
int brk_admit(void *self, struct sti_admit *admit)
{
    struct broker *broker = self;
    int rc = STI_OK;
    if (!admit_must_wait(broker, admit)) {
        return STI_OK;
    }
    pthread_mutex_lock(&broker->limits->admit_mu);
    atomic_store(&broker->limits->admit_waiting, true);
    if (admit_must_wait(broker, admit)) {
        admit->next = NULL;
        if (broker->limits->admit_tail != NULL) {
            broker->limits->admit_tail->next = admit;
        } else {
            broker->limits->admit_head = admit;
        }
        broker->limits->admit_tail = admit;
        rc = STI_E_THROTTLED;
    }
    pthread_mutex_unlock(&broker->limits->admit_mu);
    return rc;
}
