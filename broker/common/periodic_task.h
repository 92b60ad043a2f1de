/* periodic_task.h -- a timer that runs a function repeatedly.
 *
 * The function returns the time of its next run. Other code can schedule an earlier run. Runs never
 * overlap, and a stop waits for the current run.
 *
 * Threads. `run` runs on an executor thread, without a lock. Any thread may call
 * broker_periodic_task_schedule, and so may `run`. It takes no lock if the periodic task is already
 * due early enough.
 */
#ifndef STREAMIT_BROKER_COMMON_PERIODIC_TASK_H
#define STREAMIT_BROKER_COMMON_PERIODIC_TASK_H

#include <pthread.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stdint.h>

#include "streamit/plugin.h"

#define BROKER_NEVER UINT64_MAX

struct broker_periodic_task {
    const struct sti_host *host;
    uint64_t (*run)(void *ctx); /* returns the next run (monotonic, in us), or BROKER_NEVER */
    void *ctx;
    struct sti_timer timer;
    pthread_mutex_t mu; /* a leaf lock, except that the host's timer is armed under it */
    pthread_cond_t ended;
    _Atomic uint64_t due_us;      /* when the timer fires; BROKER_NEVER if it is not armed */
    uint64_t requested_us;        /* earliest time requested during a run. @locks mu */
    bool armed, running, stopped; /* @locks mu */
};

/* Initialize a periodic task. It does not run until it is scheduled. */
void broker_periodic_task_init(struct broker_periodic_task *periodic_task,
                               const struct sti_host *host, uint64_t (*run)(void *ctx), void *ctx);
/* Schedule a run at `due_us` (monotonic), unless one is due earlier. No effect after a stop. */
void broker_periodic_task_schedule(struct broker_periodic_task *periodic_task, uint64_t due_us);
/* Wait for the current run, and prevent further runs. May be called more than once. */
void broker_periodic_task_stop(struct broker_periodic_task *periodic_task);
/* Destroy a periodic task that was stopped or never scheduled. */
void broker_periodic_task_fini(struct broker_periodic_task *periodic_task);

#endif /* STREAMIT_BROKER_COMMON_PERIODIC_TASK_H */
