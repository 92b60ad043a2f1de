/* worker.c -- the thread that serves all waiting requests: it runs jobs and alarms, and watches
 * sockets. It sleeps while nothing is due.
 */
#include <limits.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <unistd.h>

#include "listener.h"
#include "streamit/minmax.h"

enum {
    EVENTS_MAX = 64,
    TURN_JOBS = 32 /* after so many, the worker lets the other thread have the lock */
};

/* The listener whose worker is not woken by the jobs that this thread posts, or NULL. A handler with
 * two listeners posts jobs to the other one too. */
static _Thread_local const struct http_listener *collecting;

/* @locks worker->mu held, which this releases */
static void wake_and_unlock(struct http_worker *worker)
{
    if (worker->is_asleep) {
        worker->is_asleep = false;
        (void)eventfd_write(worker->wake_fd, 1);
    }
    pthread_mutex_unlock(&worker->mu);
}

void http_lock(struct http_listener *listener)
{
    pthread_mutex_lock(&listener->gate);
    pthread_mutex_lock(&listener->mu);
    pthread_mutex_unlock(&listener->gate);
}

/* ---- jobs ------------------------------------------------------------------------------------ */

void http_job_post(void *job)
{
    struct http_job *posted = job;
    struct http_worker *worker = &posted->listener->worker;

    pthread_mutex_lock(&worker->mu);
    if (!list_is_linked(&posted->node)) {
        list_push_back(&worker->jobs, &posted->node);
    }

    if (collecting == posted->listener) {
        pthread_mutex_unlock(&worker->mu);
    } else {
        wake_and_unlock(worker);
    }
}

void http_jobs_collect(const struct http_listener *listener)
{
    collecting = listener;
}

void http_jobs_hand_on(struct http_listener *listener)
{
    struct http_worker *worker = &listener->worker;

    pthread_mutex_lock(&worker->mu);
    if (list_is_empty(&worker->jobs)) {
        pthread_mutex_unlock(&worker->mu);
    } else {
        wake_and_unlock(worker);
    }
}

void http_job_cancel(struct http_job *job)
{
    struct http_worker *worker = &job->listener->worker;

    pthread_mutex_lock(&worker->mu);
    list_remove(&job->node);
    pthread_mutex_unlock(&worker->mu);
}

/* A job that posts itself again waits for the next call, or it could keep the lock forever. */
static void jobs_run(struct http_listener *listener, bool takes_turns)
{
    struct http_worker *worker = &listener->worker;
    struct list round = {0};
    struct http_job *job;
    uint32_t count = 0;

    pthread_mutex_lock(&worker->mu);
    list_move_all(&round, &worker->jobs);
    while ((job = LIST_OBJECT(list_pop_front(&round), struct http_job, node)) != NULL) {
        pthread_mutex_unlock(&worker->mu);
        job->run(job);

        /* One record can give a thousand streams a job each. New requests must not wait for all. */
        if (takes_turns && ++count % TURN_JOBS == 0) {
            pthread_mutex_unlock(&listener->mu);
            http_lock(listener);
        }
        pthread_mutex_lock(&worker->mu);
    }
    pthread_mutex_unlock(&worker->mu);
}

void http_jobs_run(struct http_listener *listener)
{
    jobs_run(listener, false);
}

/* ---- alarms and sockets ---------------------------------------------------------------------- */

static struct http_alarm *alarm_of(struct list_node *node)
{
    return LIST_OBJECT(node, struct http_alarm, node);
}

void http_alarm_set(struct http_listener *listener, enum http_alarm_kind kind,
                    struct http_alarm *alarm, uint64_t delay_ms)
{
    struct http_worker *worker = &listener->worker;
    struct list *alarms = &worker->alarms[delay_ms == 0 ? HTTP_ALARM_NOW : kind];

    /* The added microsecond keeps an alarm that sets itself again out of the running round. */
    list_remove(&alarm->node);
    alarm->due_us = sti_now_us(listener->host) + delay_ms * 1000 + 1;

    struct list_node *before = list_last(alarms);
    while (before != NULL && alarm_of(before)->due_us > alarm->due_us) {
        before = list_prev(alarms, before);
    }
    list_insert_after(before != NULL ? before : list_sentinel(alarms), &alarm->node);

    if (alarm->due_us < worker->next_us) {
        worker->next_us = alarm->due_us;
        pthread_mutex_lock(&worker->mu);
        wake_and_unlock(worker);
    }
}

static void alarms_ring(struct http_worker *worker, uint64_t now_us)
{
    for (int kind = 0; kind < HTTP_ALARM_KINDS; kind++) {
        struct http_alarm *alarm;
        while ((alarm = alarm_of(list_first(&worker->alarms[kind]))) != NULL &&
               alarm->due_us <= now_us) {
            list_remove(&alarm->node);
            alarm->ring(alarm);
        }
    }
}

bool http_watch_begin(struct http_listener *listener, struct http_watch *watch, int fd,
                      uint32_t events)
{
    struct epoll_event event = {.events = events, .data.ptr = watch};
    return epoll_ctl(listener->worker.epoll_fd, EPOLL_CTL_ADD, fd, &event) == 0;
}

void http_watch_end(struct http_listener *listener, int fd)
{
    (void)epoll_ctl(listener->worker.epoll_fd, EPOLL_CTL_DEL, fd, NULL);
}

/* Ask epoll again with the lock held, because a watch may have ended since the wait. A watch ends
 * no other one, so the rest of the events stay valid. */
static void watches_run(struct http_worker *worker)
{
    struct epoll_event events[EVENTS_MAX];

    int count = epoll_wait(worker->epoll_fd, events, EVENTS_MAX, 0);
    for (int i = 0; i < count; i++) {
        struct http_watch *watch = events[i].data.ptr;
        if (watch != NULL) {
            watch->ready(watch);
        }
    }
}

/* ---- the thread ------------------------------------------------------------------------------ */

/* Decide how long to sleep. @return milliseconds; -1: until an event */
static int sleep_begin(struct http_listener *listener)
{
    struct http_worker *worker = &listener->worker;

    /* Keep a time whose alarm was cancelled. Otherwise each short request would wake the worker. */
    uint64_t now_us = sti_now_us(listener->host);
    if (worker->next_us <= now_us) {
        worker->next_us = UINT64_MAX;
    }
    for (int kind = 0; kind < HTTP_ALARM_KINDS; kind++) {
        const struct http_alarm *first = alarm_of(list_first(&worker->alarms[kind]));
        if (first != NULL) {
            worker->next_us = MIN(worker->next_us, first->due_us);
        }
    }

    pthread_mutex_lock(&worker->mu);
    bool has_jobs = !list_is_empty(&worker->jobs);
    worker->is_asleep = !has_jobs;
    pthread_mutex_unlock(&worker->mu);

    if (has_jobs || worker->next_us <= now_us) {
        return 0;
    }
    if (worker->next_us == UINT64_MAX) {
        return -1;
    }
    return (int)MIN(howmany(worker->next_us - now_us, 1000), INT_MAX);
}

static void *worker_main(void *arg)
{
    struct http_listener *listener = arg;
    struct http_worker *worker = &listener->worker;
    struct epoll_event events[2];

    pthread_mutex_lock(&listener->mu);
    for (;;) {
        int timeout_ms = sleep_begin(listener);
        if (worker->must_end && timeout_ms != 0) {
            break;
        }

        pthread_mutex_unlock(&listener->mu);
        int count = epoll_wait(worker->epoll_fd, events, 2, timeout_ms);
        http_lock(listener);

        pthread_mutex_lock(&worker->mu);
        worker->is_asleep = false;
        pthread_mutex_unlock(&worker->mu);

        bool has_socket = count > 1 || (count == 1 && events[0].data.ptr != NULL);
        if (has_socket) {
            watches_run(worker);
        }

        jobs_run(listener, true);
        alarms_ring(worker, sti_now_us(listener->host));
    }
    pthread_mutex_unlock(&listener->mu);
    return NULL;
}

static void descriptors_close(const struct http_worker *worker)
{
    if (worker->epoll_fd >= 0) {
        (void)close(worker->epoll_fd);
    }
    if (worker->wake_fd >= 0) {
        (void)close(worker->wake_fd);
    }
}

int http_worker_start(struct http_listener *listener, struct sti_err *err)
{
    struct http_worker *worker = &listener->worker;

    /* Each write to the eventfd is an edge, so nobody needs to read it. */
    worker->epoll_fd = epoll_create1(EPOLL_CLOEXEC);
    worker->wake_fd = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
    if (!http_watch_begin(listener, NULL, worker->wake_fd, EPOLLIN | EPOLLET) ||
        pthread_create(&worker->thread, NULL, worker_main, listener) != 0) {
        descriptors_close(worker);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED,
                           "no thread or file descriptor is left for the HTTP listener");
    }

    (void)pthread_setname_np(worker->thread, "http-worker");
    return STI_OK;
}

void http_worker_stop(struct http_listener *listener)
{
    struct http_worker *worker = &listener->worker;

    pthread_mutex_lock(&listener->mu);
    worker->must_end = true;
    pthread_mutex_unlock(&listener->mu);

    (void)eventfd_write(worker->wake_fd, 1);
    (void)pthread_join(worker->thread, NULL);
    descriptors_close(worker);
}
