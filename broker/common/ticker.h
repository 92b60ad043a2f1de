/* ticker.h -- a timer that runs a function again and again.
 *
 * The function returns when it wants to run next. Other code can ask for an earlier run. Runs never
 * overlap, and a stop waits for the current one.
 *
 * Threads. `run` runs on an executor thread, without a lock. brk_ticker_schedule may be called on
 * any thread, also by `run`. It takes no lock if the ticker runs early enough anyway.
 */
#ifndef STREAMIT_BROKER_COMMON_TICKER_H
#define STREAMIT_BROKER_COMMON_TICKER_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "streamit/plugin.h"

#define BRK_NEVER UINT64_MAX

struct brk_ticker {
    const struct sti_host *host;
    uint64_t (*run)(void *ctx); /* @return when to run next (monotonic, in us), or BRK_NEVER */
    void *ctx;
    struct sti_timer timer;
    pthread_mutex_t mu; /* held while the host's timer is armed; else a leaf */
    pthread_cond_t ended;
    _Atomic uint64_t due_us;      /* when the timer fires; BRK_NEVER: it is not armed */
    uint64_t requested_us;        /* requested during a run. @locks mu */
    bool armed, running, stopped; /* @locks mu */
};

void brk_ticker_init(struct brk_ticker *ticker, const struct sti_host *host,
                     uint64_t (*run)(void *ctx), void *ctx);
/* Run at `due_us` (monotonic) or earlier. Has no effect after a stop. */
void brk_ticker_schedule(struct brk_ticker *ticker, uint64_t due_us);
/* Wait for the current run; there are no others afterwards. May be called twice. */
void brk_ticker_stop(struct brk_ticker *ticker);
void brk_ticker_fini(struct brk_ticker *ticker);

#endif /* STREAMIT_BROKER_COMMON_TICKER_H */
