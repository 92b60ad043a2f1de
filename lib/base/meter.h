/* meter.h -- adds up the time that all threads of a node spend for one client.
 *
 * Each network loop and each queue of turns shares only its own threads. A client that uses several
 * of them could still keep all cores busy. So they report its time to the node's meter, and start no
 * work for it during the pause that the meter returns. broker/partition/pauses.c implements it.
 */
#ifndef STREAMIT_LIB_BASE_METER_H
#define STREAMIT_LIB_BASE_METER_H

#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>
#include <sys/param.h>

/* Monotonic times. Both are 0 if there is no pause. */
struct meter_pause {
    uint64_t from_us, until_us;
};

struct meter {
    /* Count time for `owner` (owner_key.h). This takes no lock.
     * @return the owner's current or next pause, which ends within 0.1 s @thread any */
    struct meter_pause (*spend)(void *ctx, uint64_t owner, uint64_t used_us);
    void *ctx;
};

static inline bool meter_is_paused(struct meter_pause pause, uint64_t now_us)
{
    return now_us >= pause.from_us && now_us < pause.until_us;
}

/* Add `cost_us` to a debt, which is kept as the time at which it will be paid. A new debt begins at
 * `from_us`, and none ends after `latest_us`. @thread any */
static inline void meter_add_debt(_Atomic uint64_t *paid_us, uint64_t from_us, uint64_t cost_us,
                                  uint64_t latest_us)
{
    uint64_t old_us = atomic_load(paid_us), new_us;
    do {
        new_us = MIN(MAX(old_us, from_us) + cost_us, latest_us);
    } while (!atomic_compare_exchange_weak(paid_us, &old_us, new_us));
}

#endif /* STREAMIT_LIB_BASE_METER_H */
