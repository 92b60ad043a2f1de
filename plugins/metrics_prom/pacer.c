/* pacer.c -- a token bucket for the requests of the port, and the connections that wait. */
#include "pacer.h"

#include <sys/param.h>

#include "streamit/engine.h"

enum { BURST_US = 1000000, REQUEST_US = 1000000 / MPR_REQUESTS_PER_S };

/* Resume the oldest requests, until at most `keep` wait. @locks mu held */
static void resume(struct mpr_pacer *pacer, uint32_t keep)
{
    for (; pacer->count > keep; pacer->count--) {
        MHD_resume_connection(
            LIST_OBJECT(list_pop_front(&pacer->waiting), struct mpr_paced, node)->connection);
    }
}

static void timer_run(struct sti_task *task)
{
    struct mpr_pacer *pacer = STI_CONTAINER_OF(task, struct mpr_pacer, timer.task);
    pthread_mutex_lock(&pacer->mu);
    resume(pacer, 0);
    pacer->armed = false;
    pthread_cond_signal(&pacer->idle);
    pthread_mutex_unlock(&pacer->mu);
}

bool mpr_pacer_postpones(struct mpr_pacer *pacer, struct mpr_paced *request,
                         struct MHD_Connection *connection, bool hasty)
{
    if (request->connection != NULL) {
        return false;
    }
    request->connection = connection;
    uint64_t now_us = sti_now_us(pacer->host);
    pthread_mutex_lock(&pacer->mu);
    bool flooded = pacer->paid_us >= now_us + BURST_US;
    bool waits = flooded && hasty && !pacer->stopping;
    if (!flooded) {
        pacer->paid_us = MAX(pacer->paid_us, now_us) + REQUEST_US;
    }
    if (waits) {
        /* A suspended connection stays open after it was cut, so these must not pile up. */
        resume(pacer, pacer->count_max - 1);
        MHD_suspend_connection(connection);
        list_push_back(&pacer->waiting, &request->node);
        pacer->count++;
    }
    if (waits && !pacer->armed) {
        pacer->armed = true;
        pacer->host->timer_arm(pacer->host->ctx, &pacer->timer, now_us + MPR_PAUSE_US);
    }
    pthread_mutex_unlock(&pacer->mu);
    return waits;
}

void mpr_pacer_init(struct mpr_pacer *pacer, const struct sti_host *host, uint32_t waiting_max)
{
    *pacer =
        (struct mpr_pacer){.host = host, .count_max = waiting_max, .timer.task.run = timer_run};
    pthread_mutex_init(&pacer->mu, NULL);
    pthread_cond_init(&pacer->idle, NULL);
}

void mpr_pacer_stop(struct mpr_pacer *pacer)
{
    pthread_mutex_lock(&pacer->mu);
    pacer->stopping = true;
    resume(pacer, 0);
    if (pacer->armed && pacer->host->timer_cancel(pacer->host->ctx, &pacer->timer)) {
        pacer->armed = false;
    }
    while (pacer->armed) {
        pthread_cond_wait(&pacer->idle, &pacer->mu);
    }
    pthread_mutex_unlock(&pacer->mu);
}

void mpr_pacer_fini(struct mpr_pacer *pacer)
{
    pthread_cond_destroy(&pacer->idle);
    pthread_mutex_destroy(&pacer->mu);
}
