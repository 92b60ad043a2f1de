/* work.c -- counts the tasks and resources of an instance, so that `stop` can wait for them. */
#include <inttypes.h>
#include <pthread.h>
#include <stdlib.h>
#include <time.h>

#include "streamit/engine.h"

struct sti_work {
    pthread_mutex_t mu;
    pthread_cond_t ended; /* signalled at every sti_work_end */
    uint64_t count;
};

struct sti_work *sti_work_new(void)
{
    struct sti_work *work = calloc(1, sizeof *work);
    pthread_condattr_t attr;

    if (work != NULL) {
        (void)pthread_condattr_init(&attr);
        (void)pthread_condattr_setclock(&attr, CLOCK_MONOTONIC);
        (void)pthread_mutex_init(&work->mu, NULL);
        (void)pthread_cond_init(&work->ended, &attr);
        (void)pthread_condattr_destroy(&attr);
    }
    return work;
}

void sti_work_free(struct sti_work *work)
{
    if (work != NULL) {
        (void)pthread_cond_destroy(&work->ended);
        (void)pthread_mutex_destroy(&work->mu);
        free(work);
    }
}

void sti_work_begin(struct sti_work *work)
{
    pthread_mutex_lock(&work->mu);
    work->count++;
    pthread_mutex_unlock(&work->mu);
}

void sti_work_end(struct sti_work *work)
{
    pthread_mutex_lock(&work->mu);
    work->count--;
    pthread_cond_broadcast(&work->ended);
    pthread_mutex_unlock(&work->mu);
}

int sti_work_wait(struct sti_work *work, uint32_t deadline_ms, struct sti_err *err)
{
    struct timespec until;
    int rc = 0;

    (void)clock_gettime(CLOCK_MONOTONIC, &until);
    until.tv_sec += (time_t)(deadline_ms / 1000u);
    until.tv_nsec += (long)(deadline_ms % 1000u) * 1000000;
    until.tv_sec += until.tv_nsec / 1000000000;
    until.tv_nsec %= 1000000000;

    pthread_mutex_lock(&work->mu);
    while (work->count > 0 && rc == 0) {
        rc = pthread_cond_timedwait(&work->ended, &work->mu, &until);
    }

    uint64_t count = work->count;
    pthread_mutex_unlock(&work->mu);

    if (count != 0) {
        return sti_err_set(err, STI_E_TIMED_OUT,
                           "%" PRIu64 " tasks, files or buffers are still in use", count);
    }
    return STI_OK;
}
