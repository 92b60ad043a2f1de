/* timeouts.h -- timeouts of waiting requests: a hashed timer wheel on one periodic task.
 *
 * Produce requests wait for acknowledgements, and fetches wait for records. Nearly all of them
 * finish before their timeout, so starting and cancelling must be cheap with any number of
 * requests. A timeout is a list node inside its request, linked into the slot of its tick. The
 * periodic task runs at the earliest tick that has a timeout, and at least once per turn of the
 * wheel. Cancelling does not touch the periodic task.
 *
 * The slots do not use lib/base/list.h, because every waiting request passes through them: with
 * list.h, a start and a cancel take 272 instructions instead of 253.
 *
 * Precision. A timeout never expires early. It expires up to BROKER_TICK_US late, plus the delay of
 * the executor.
 *
 * Threads. Timeouts are spread over the shards round-robin. The lock of a shard is held for list
 * operations only. `expire` runs on an executor thread, without a lock.
 */
#ifndef STREAMIT_BROKER_COMMON_TIMEOUTS_H
#define STREAMIT_BROKER_COMMON_TIMEOUTS_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "broker/common/periodic_task.h"

enum { BROKER_TICK_US = 4000, BROKER_WHEEL_SLOTS = 1024, BROKER_WHEEL_SHARDS = 4 };

/* A timeout, embedded in its request. All fields except `expire` are zero before the first use. */
struct broker_timeout {
    struct broker_timeout *next, *prev; /* in its slot. @locks shard mu */
    uint64_t due_tick;                  /* @locks shard mu */
    bool armed;                         /* @locks shard mu */
    _Atomic uint8_t shard;              /* 1 + the index of its shard; 0 if it was never started */
    void (*expire)(struct broker_timeout *timeout);
};

struct broker_wheel_shard {
    pthread_mutex_t mu;    /* a leaf lock for the fields below */
    uint64_t expired_tick; /* all timeouts up to this tick have expired */
    uint64_t count;
    /* No timeout of a slot is due earlier. So those of later turns of the wheel are not visited. */
    uint64_t earliest[BROKER_WHEEL_SLOTS];
    struct broker_timeout *slots[BROKER_WHEEL_SLOTS];
};

struct broker_timeouts {
    struct sti_metric *waiting, *expired;
    struct broker_wheel_shard shards[BROKER_WHEEL_SHARDS];
    struct broker_periodic_task periodic_task;
};

/* Initialize an empty wheel. */
void broker_timeouts_init(struct broker_timeouts *timeouts, const struct sti_host *host);
/* Stop the wheel once no request is waiting. No timeout expires afterwards. */
void broker_timeouts_stop(struct broker_timeouts *timeouts);
void broker_timeouts_fini(struct broker_timeouts *timeouts);

/* Start a timeout: timeout->expire is called once, after `due_us` (monotonic). The timeout must not
 * be started again until it has expired or was cancelled. Any thread. */
void broker_timeout_start(struct broker_timeouts *timeouts, struct broker_timeout *timeout,
                          uint64_t due_us);
/* Cancel a timeout. Returns true if `expire` will not be called. Returns false if `expire` has run
 * or is about to run, or if the timeout was not started. Any thread. */
bool broker_timeout_cancel(struct broker_timeouts *timeouts, struct broker_timeout *timeout);

#endif /* STREAMIT_BROKER_COMMON_TIMEOUTS_H */
