/* ticker.c -- a repeating timer on top of the host's one-shot timer. */
#include "broker/common/ticker.h"

#include <string.h>
#include <sys/param.h>

#include "lib/base/assert.h"
#include "streamit/engine.h"

/* @locks ticker->mu held */
static void arm(struct broker_ticker *ticker, uint64_t due_us)
{
    STI_ASSERT_LOCKED(&ticker->mu);
    ticker->armed = true;
    atomic_store(&ticker->due_us, due_us);
    ticker->host->timer_arm(ticker->host->ctx, &ticker->timer, due_us);
}

void broker_ticker_schedule(struct broker_ticker *ticker, uint64_t due_us)
{
    const struct sti_host *host = ticker->host;
    if (due_us >= atomic_load(&ticker->due_us)) {
        return;
    }
    pthread_mutex_lock(&ticker->mu);
    bool sooner = !ticker->running && !ticker->stopped && due_us < atomic_load(&ticker->due_us);
    if (sooner && (!ticker->armed || host->timer_cancel(host->ctx, &ticker->timer))) {
        arm(ticker, due_us);
    } else if (due_us < ticker->requested_us) {
        ticker->requested_us = due_us; /* the current or imminent run reads this when it ends */
    }
    pthread_mutex_unlock(&ticker->mu);
}

static void timer_run(struct sti_task *task)
{
    struct broker_ticker *ticker = STI_CONTAINER_OF(task, struct broker_ticker, timer.task);
    pthread_mutex_lock(&ticker->mu);
    ticker->armed = false;
    ticker->running = true;
    ticker->requested_us = BROKER_NEVER;
    atomic_store(&ticker->due_us, BROKER_NEVER); /* a request from now on needs another run */
    bool stopped = ticker->stopped;
    pthread_mutex_unlock(&ticker->mu);
    uint64_t next = stopped ? BROKER_NEVER : ticker->run(ticker->ctx);
    pthread_mutex_lock(&ticker->mu);
    ticker->running = false;
    next = MIN(next, ticker->requested_us);
    if (!ticker->stopped && next != BROKER_NEVER) {
        arm(ticker, next);
    }
    pthread_cond_broadcast(&ticker->ended);
    pthread_mutex_unlock(&ticker->mu);
}

void broker_ticker_init(struct broker_ticker *ticker, const struct sti_host *host,
                        uint64_t (*run)(void *ctx), void *ctx)
{
    memset(ticker, 0, sizeof *ticker);
    ticker->host = host;
    ticker->run = run;
    ticker->ctx = ctx;
    ticker->timer.task.run = timer_run;
    ticker->requested_us = BROKER_NEVER;
    atomic_init(&ticker->due_us, BROKER_NEVER);
    pthread_mutex_init(&ticker->mu, NULL);
    pthread_cond_init(&ticker->ended, NULL);
}

void broker_ticker_stop(struct broker_ticker *ticker)
{
    pthread_mutex_lock(&ticker->mu);
    ticker->stopped = true;
    if (ticker->armed && ticker->host->timer_cancel(ticker->host->ctx, &ticker->timer)) {
        ticker->armed = false;
    }
    while (ticker->armed || ticker->running) {
        pthread_cond_wait(&ticker->ended, &ticker->mu);
    }
    pthread_mutex_unlock(&ticker->mu);
}

void broker_ticker_fini(struct broker_ticker *ticker)
{
    STI_ASSERT(!ticker->running);
    pthread_cond_destroy(&ticker->ended);
    pthread_mutex_destroy(&ticker->mu);
}
