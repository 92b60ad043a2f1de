/* broker.c -- waiting for pending work, and fatal errors. */
#include "broker/common/broker.h"

#include <errno.h>
#include <stdlib.h>
#include <time.h>

void brk_pending_init(struct brk_pending *pending)
{
    pthread_condattr_t attr;
    pthread_condattr_init(&attr);
    pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
    pthread_cond_init(&pending->ended, &attr);
    pthread_condattr_destroy(&attr);
    pthread_mutex_init(&pending->mu, NULL);
}

void brk_pending_fini(struct brk_pending *pending)
{
    pthread_cond_destroy(&pending->ended);
    pthread_mutex_destroy(&pending->mu);
}

void brk_pending_add(struct brk_pending *pending, uint32_t count)
{
    pthread_mutex_lock(&pending->mu);
    pending->count += count;
    pthread_mutex_unlock(&pending->mu);
}

void brk_pending_end(struct brk_pending *pending)
{
    pthread_mutex_lock(&pending->mu);
    STI_ASSERT(pending->count > 0);
    pending->count--;
    pthread_cond_broadcast(&pending->ended);
    pthread_mutex_unlock(&pending->mu);
}

bool brk_pending_wait(struct brk_pending *pending, uint32_t deadline_ms)
{
    struct timespec until;
    int rc = 0;
    clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += (time_t)(deadline_ms / 1000);
    until.tv_nsec += (long)(deadline_ms % 1000) * 1000000;
    until.tv_sec += until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;
    pthread_mutex_lock(&pending->mu);
    while (pending->count > 0 && rc != ETIMEDOUT) {
        rc = pthread_cond_timedwait(&pending->ended, &pending->mu, &until);
    }
    bool none = pending->count == 0;
    pthread_mutex_unlock(&pending->mu);
    return none;
}

void brk_fatal(const struct broker *broker, const char *what)
{
    sti_log(broker->host, STI_LOG_ERROR, "broker_fatal", what);
    abort();
}
