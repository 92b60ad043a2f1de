/* periodic_task.c -- a repeating timer on top of the host's one-shot timer. */
#include "broker/common/periodic_task.h"

#include <string.h>

#include "lib/base/assert.h"
#include "streamit/engine.h"
#include "streamit/minmax.h"

/* @locks periodic_task->mu held */
static void arm(struct broker_periodic_task *periodic_task, uint64_t due_us)
{
    STI_ASSERT_LOCKED(&periodic_task->mu);
    periodic_task->armed = true;
    atomic_store(&periodic_task->due_us, due_us);
    periodic_task->host->timer_arm(periodic_task->host->ctx, &periodic_task->timer, due_us);
}

void broker_periodic_task_schedule(struct broker_periodic_task *periodic_task, uint64_t due_us)
{
    const struct sti_host *host = periodic_task->host;
    if (due_us >= atomic_load(&periodic_task->due_us)) {
        return;
    }

    pthread_mutex_lock(&periodic_task->mu);
    bool sooner = !periodic_task->running && !periodic_task->stopped &&
                  due_us < atomic_load(&periodic_task->due_us);
    if (sooner && (!periodic_task->armed || host->timer_cancel(host->ctx, &periodic_task->timer))) {
        arm(periodic_task, due_us);
    } else if (due_us < periodic_task->requested_us) {
        periodic_task->requested_us =
            due_us; /* the current or imminent run reads this when it ends */
    }
    pthread_mutex_unlock(&periodic_task->mu);
}

static void timer_run(struct sti_task *task)
{
    struct broker_periodic_task *periodic_task =
        STI_CONTAINER_OF(task, struct broker_periodic_task, timer.task);

    pthread_mutex_lock(&periodic_task->mu);
    periodic_task->armed = false;
    periodic_task->running = true;
    periodic_task->requested_us = BROKER_NEVER;
    atomic_store(&periodic_task->due_us,
                 BROKER_NEVER); /* a request from now on needs another run */

    bool stopped = periodic_task->stopped;
    pthread_mutex_unlock(&periodic_task->mu);

    uint64_t next = stopped ? BROKER_NEVER : periodic_task->run(periodic_task->ctx);

    pthread_mutex_lock(&periodic_task->mu);
    periodic_task->running = false;

    next = MIN(next, periodic_task->requested_us);
    if (!periodic_task->stopped && next != BROKER_NEVER) {
        arm(periodic_task, next);
    }

    pthread_cond_broadcast(&periodic_task->ended);
    pthread_mutex_unlock(&periodic_task->mu);
}

void broker_periodic_task_init(struct broker_periodic_task *periodic_task,
                               const struct sti_host *host, uint64_t (*run)(void *ctx), void *ctx)
{
    memset(periodic_task, 0, sizeof *periodic_task);
    periodic_task->host = host;
    periodic_task->run = run;
    periodic_task->ctx = ctx;
    periodic_task->timer.task.run = timer_run;
    periodic_task->requested_us = BROKER_NEVER;
    atomic_init(&periodic_task->due_us, BROKER_NEVER);
    pthread_mutex_init(&periodic_task->mu, NULL);
    pthread_cond_init(&periodic_task->ended, NULL);
}

void broker_periodic_task_stop(struct broker_periodic_task *periodic_task)
{
    pthread_mutex_lock(&periodic_task->mu);
    periodic_task->stopped = true;

    if (periodic_task->armed &&
        periodic_task->host->timer_cancel(periodic_task->host->ctx, &periodic_task->timer)) {
        periodic_task->armed = false;
    }

    while (periodic_task->armed || periodic_task->running) {
        pthread_cond_wait(&periodic_task->ended, &periodic_task->mu);
    }
    pthread_mutex_unlock(&periodic_task->mu);
}

void broker_periodic_task_fini(struct broker_periodic_task *periodic_task)
{
    STI_ASSERT(!periodic_task->running);
    pthread_cond_destroy(&periodic_task->ended);
    pthread_mutex_destroy(&periodic_task->mu);
}
