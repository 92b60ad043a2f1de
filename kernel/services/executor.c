/* executor.c -- the task queue and its threads, strands, and the timer thread. */
#include "kernel/services/executor.h"

#include <errno.h>
#include <pthread.h>
#include <semaphore.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include "lib/base/list.h"
#include "lib/base/strand.h"
#include "lib/base/xalloc.h"
#include "lib/limits/client_key.h"

enum {
    STRAND_BURST = 64,  /* tasks of one strand before it is queued again */
    PROBE_EVERY = 32,   /* one in this number of tasks is measured                 */
    SUBQUEUES = 2048,   /* for clients */
    RESERVE_DIVISOR = 8 /* this part of the threads is kept from clients that have one */
};

/* The queued work of one client. */
struct subqueue {
    struct sti_task *head, *tail;
    struct list_node node; /* of a client: in `waiting` while it has tasks */
    uint32_t running;      /* threads that run its tasks */
};

struct kernel_executor {
    pthread_mutex_t mu;            /* protects the queue and the thread counts */
    sem_t wakes;                   /* posted once for each idle thread that must wake up */
    struct subqueue node_subqueue; /* tasks and strands without a client */
    struct list waiting;           /* subqueues of clients, in round-robin order */
    bool clients_next;             /* `waiting` goes before node_subqueue */
    uint64_t queued;
    uint32_t thread_count, idle, running, threads_max;
    bool waking; /* a woken or new thread has not checked the queue yet */
    bool stopping;
    bool urgent; /* see kernel_executor_set_urgent; constant */
    pthread_t *threads;
    _Atomic uint64_t tasks_run;
    struct sti_histogram *wait_us, *run_us; /* of the measured tasks; constant */
    const struct sti_task *probe; /* the queued task whose waiting time is measured. @locks mu */
    uint64_t probe_us, posts;     /* when `probe` was posted; all posts. @locks mu */

    pthread_mutex_t timer_mu; /* protects the heap; taken before mu */
    pthread_cond_t timer_wake;
    struct sti_timer **heap; /* 1-based */
    size_t heap_count, heap_capacity;
    bool timer_stopping, timer_started;
    pthread_t timer_thread;

    char *disk; /* in a child: the name of its storage instance */
    /* The list of children. It starts at the parent, and only grows. */
    struct kernel_executor *_Atomic next;

    _Atomic uint64_t client_keys[SUBQUEUES]; /* of the subqueues: see client_key_slot */
    struct subqueue subqueues[SUBQUEUES];    /* @locks mu */
};

/* The layout of the words of a struct sti_strand. */
struct strand {
    struct sti_task task;             /* represents the strand in the executor's queue */
    _Atomic(struct sti_task *) inbox; /* newest first; IDLE or ends in BUSY                */
    struct sti_task *ready;           /* oldest first; owned by the thread that runs it    */
    struct kernel_executor *executor;
};
_Static_assert(sizeof(struct strand) <= STRAND_DISK_WORD * sizeof(uint64_t),
               "a strand fits its words");

static struct sti_task busy_mark; /* ends an inbox of a strand that is queued or running */
#define BUSY (&busy_mark)
#define IDLE ((struct sti_task *)NULL)

static _Thread_local struct strand *running_strand;

uint64_t kernel_clock_us(int clock_id)
{
    struct timespec ts;
    clock_gettime(clock_id == STI_CLOCK_REALTIME ? CLOCK_REALTIME : CLOCK_MONOTONIC, &ts);
    return (uint64_t)ts.tv_sec * 1000000u + (uint64_t)ts.tv_nsec / 1000u;
}

/* ---- subqueues ----------------------------------------------------------------------------- */

/* Return the subqueue to serve next, or NULL if no task may start. @locks ex->mu held */
static struct subqueue *subqueue_next(struct kernel_executor *ex)
{
    STI_ASSERT_LOCKED(&ex->mu);
    struct subqueue *node_subqueue = ex->node_subqueue.head != NULL ? &ex->node_subqueue : NULL;
    if (node_subqueue != NULL && !ex->clients_next) {
        return node_subqueue;
    }

    /* The last threads are kept for clients that have none, so that the blocking tasks of one
     * client cannot stop the others. */
    bool plenty = ex->running < ex->threads_max - ex->threads_max / RESERVE_DIVISOR;
    LIST_FOR_EACH (subqueue, &ex->waiting, struct subqueue, node) {
        if (plenty || subqueue->running == 0) {
            return subqueue;
        }
    }
    return node_subqueue;
}

/* Take the first task of a subqueue, and move the subqueue to the back. @locks ex->mu held */
static struct sti_task *subqueue_take(struct kernel_executor *ex, struct subqueue *subqueue)
{
    STI_ASSERT_LOCKED(&ex->mu);
    struct sti_task *task = subqueue->head;

    subqueue->head = task->next;
    ex->queued--;

    /* The node's own work alternates with that of all clients together. */
    ex->clients_next = subqueue == &ex->node_subqueue;

    if (subqueue != &ex->node_subqueue) {
        list_remove(&subqueue->node);
        if (subqueue->head != NULL) {
            list_push_back(&ex->waiting, &subqueue->node);
        }
    }
    return task;
}

/* @locks ex->mu held */
static void subqueue_add(struct kernel_executor *ex, uint64_t client, struct sti_task *task)
{
    STI_ASSERT_LOCKED(&ex->mu);

    struct subqueue *subqueue = &ex->node_subqueue;
    if (client != 0) {
        subqueue = &ex->subqueues[client_key_slot(ex->client_keys, SUBQUEUES, client)];
        if (subqueue->head == NULL) {
            list_push_back(&ex->waiting, &subqueue->node);
        }
    }

    if (ex->queued == 0) {
        ex->clients_next = client != 0; /* the first to come is served first */
    }

    task->next = NULL;
    if (subqueue->head == NULL) {
        subqueue->head = task;
    } else {
        subqueue->tail->next = task;
    }
    subqueue->tail = task;
    ex->queued++;
}

/* ---- pool ---------------------------------------------------------------------------------- */

static void run_measured(struct kernel_executor *ex, struct sti_task *task, uint64_t posted_us)
{
    uint64_t begin_us = kernel_clock_us(STI_CLOCK_MONOTONIC);
    sti_histogram_record(ex->wait_us, begin_us - posted_us);
    task->run(task);
    sti_histogram_record(ex->run_us, kernel_clock_us(STI_CLOCK_MONOTONIC) - begin_us);
}

static void *worker_main(void *arg);

/* Wake or start one more thread, unless no task may start or a thread is already on its way. That
 * thread calls this again after it has taken its task, so few threads run short tasks.
 * @return true if the caller must post `wakes` after it has unlocked
 * @locks ex->mu held */
static bool wake_thread(struct kernel_executor *ex)
{
    STI_ASSERT_LOCKED(&ex->mu);
    if (ex->waking || ex->stopping || subqueue_next(ex) == NULL) {
        return false;
    }

    if (ex->idle > 0) {
        ex->idle--;
        ex->waking = true;
        return true;
    }

    if (ex->thread_count >= ex->threads_max) {
        return false;
    }

    /* If this fails, the existing threads do the work. */
    if (pthread_create(&ex->threads[ex->thread_count], NULL, worker_main, ex) == 0) {
        ex->thread_count++;
        ex->waking = true;
    }

    return false;
}

static void *worker_main(void *arg)
{
    struct kernel_executor *ex = arg;

    pthread_mutex_lock(&ex->mu);
    ex->waking = false;

    for (;;) {
        struct subqueue *subqueue;
        while ((subqueue = subqueue_next(ex)) == NULL && !ex->stopping) {
            ex->idle++; /* wake_thread counts it down */
            pthread_mutex_unlock(&ex->mu);
            while (sem_wait(&ex->wakes) != 0) {
            }
            pthread_mutex_lock(&ex->mu);
            ex->waking = false;
        }

        if (subqueue == NULL) {
            break; /* if a subqueue still has tasks, one of its threads takes them */
        }

        struct sti_task *task = subqueue_take(ex, subqueue);
        subqueue->running++;
        ex->running++;

        uint64_t posted_us = 0;
        if (task == ex->probe) {
            posted_us = ex->probe_us;
            ex->probe = NULL;
        }

        /* This task may block, so another thread must take over the rest of the queue. */
        bool wake = wake_thread(ex);
        pthread_mutex_unlock(&ex->mu);

        if (wake) {
            (void)sem_post(&ex->wakes);
        }

        atomic_fetch_add_explicit(&ex->tasks_run, 1, memory_order_relaxed);
        if (posted_us == 0) {
            task->run(task);
        } else {
            run_measured(ex, task, posted_us);
        }

        pthread_mutex_lock(&ex->mu);
        subqueue->running--;
        ex->running--;
    }
    pthread_mutex_unlock(&ex->mu);
    return NULL;
}

int kernel_executor_new(struct kernel_executor **out, uint32_t threads_max, struct sti_err *err)
{
    *out = NULL;
    struct kernel_executor *ex = xcalloc(1, sizeof *ex);
    ex->threads = xcalloc(threads_max, sizeof *ex->threads);
    ex->threads_max = threads_max;
    pthread_mutex_init(&ex->mu, NULL);
    pthread_mutex_init(&ex->timer_mu, NULL);
    (void)sem_init(&ex->wakes, 0, 0);
    pthread_cond_init(&ex->timer_wake, NULL);

    /* With one thread from the start, a post never depends on starting another. */
    int rc = pthread_create(&ex->threads[0], NULL, worker_main, ex);
    if (rc != 0) {
        kernel_executor_free(ex);
        return sti_err_set(err, STI_E_RESOURCE_EXHAUSTED, "executor: cannot start a thread: %s",
                           strerror(rc));
    }

    ex->thread_count = 1; /* the thread reads this only after a post */
    *out = ex;
    return STI_OK;
}

void kernel_executor_measure(struct kernel_executor *ex, struct sti_histogram *wait_us,
                             struct sti_histogram *run_us)
{
    ex->wait_us = wait_us;
    ex->run_us = run_us;
}

void kernel_executor_set_urgent(struct kernel_executor *ex)
{
    ex->urgent = true;
}

/* Return the child for a storage instance, or `ex` if there is none. `instance` may be NULL. */
static struct kernel_executor *child_find(struct kernel_executor *ex, const char *instance)
{
    if (instance == NULL) {
        return ex;
    }

    for (struct kernel_executor *child = ex->next; child != NULL; child = child->next) {
        if (strcmp(child->disk, instance) == 0) {
            return child;
        }
    }
    return ex;
}

int kernel_executor_for_disk(struct kernel_executor *ex, const char *instance,
                             struct kernel_executor **out, struct sti_err *err)
{
    *out = child_find(ex, instance);
    if (*out != ex) {
        return STI_OK;
    }

    struct kernel_executor *child;
    int rc = kernel_executor_new(&child, ex->threads_max, err);
    if (child == NULL) {
        return rc;
    }

    child->disk = xstrdup(instance);
    kernel_executor_measure(child, ex->wait_us, ex->run_us);

    /* Other threads walk the list without a lock, so the child is linked when it is complete. */
    child->next = ex->next;
    ex->next = child;
    *out = child;
    return STI_OK;
}

static void threads_join(struct kernel_executor *ex)
{
    /* The timer thread ends first, because it posts tasks. */
    pthread_mutex_lock(&ex->timer_mu);
    ex->timer_stopping = true;
    pthread_cond_signal(&ex->timer_wake);
    bool timer_started = ex->timer_started;
    pthread_mutex_unlock(&ex->timer_mu);

    if (timer_started) {
        pthread_join(ex->timer_thread, NULL);
    }

    /* No thread is started after `stopping` is set, so the count is final. */
    pthread_mutex_lock(&ex->mu);
    ex->stopping = true;
    uint32_t count = ex->thread_count;
    pthread_mutex_unlock(&ex->mu);

    for (uint32_t i = 0; i < count; i++) {
        (void)sem_post(&ex->wakes);
    }

    for (uint32_t i = 0; i < count; i++) {
        pthread_join(ex->threads[i], NULL);
    }
}

static void executor_destroy(struct kernel_executor *ex)
{
    (void)sem_destroy(&ex->wakes);
    pthread_cond_destroy(&ex->timer_wake);
    pthread_mutex_destroy(&ex->mu);
    pthread_mutex_destroy(&ex->timer_mu);
    free(ex->heap);
    free(ex->disk);
    free(ex->threads);
    free(ex);
}

void kernel_executor_free(struct kernel_executor *ex)
{
    if (ex == NULL) {
        return;
    }

    /* The last tasks of a child may still post to the parent. */
    for (struct kernel_executor *child = ex->next; child != NULL; child = child->next) {
        threads_join(child);
    }
    threads_join(ex);

    while (ex != NULL) {
        struct kernel_executor *next = ex->next;
        executor_destroy(ex);
        ex = next;
    }
}

static void post_for(struct kernel_executor *ex, uint64_t client, struct sti_task *task)
{
    pthread_mutex_lock(&ex->mu);
    subqueue_add(ex, client, task);

    /* Only a sample is measured, to keep the clock out of most posts. */
    if (ex->wait_us != NULL) {
        bool is_sampled = ex->posts++ % PROBE_EVERY == 0;
        if (is_sampled && ex->probe == NULL) {
            ex->probe = task;
            ex->probe_us = kernel_clock_us(STI_CLOCK_MONOTONIC);
        }
    }

    bool wake = wake_thread(ex);
    pthread_mutex_unlock(&ex->mu);

    /* After the unlock, or the woken thread would at once block on the mutex. */
    if (wake) {
        (void)sem_post(&ex->wakes);
    }
}

void kernel_executor_post(struct kernel_executor *ex, struct sti_task *task)
{
    post_for(ex, 0, task);
}

/* ---- strands ------------------------------------------------------------------------------- */

static struct strand *strand_of(struct sti_strand *strand)
{
    return (struct strand *)(void *)strand->words;
}

/* Let a strand that has tasks wait for a thread. */
static void strand_queue(struct strand *s)
{
    struct sti_strand *strand = (struct sti_strand *)(void *)s;
    strand_set_queued(strand, true);
    post_for(child_find(s->executor, strand_disk(strand)), strand_client_key(strand), &s->task);
}

/* Move the inbox to the ready list, oldest first. */
static void strand_gather(struct strand *s)
{
    /* BUSY stays in the inbox, so that a post does not queue the strand a second time. */
    struct sti_task *task = atomic_exchange_explicit(&s->inbox, BUSY, memory_order_acquire);
    struct sti_task *ready = NULL;
    while (task != BUSY) {
        struct sti_task *next = task->next;
        task->next = ready;
        ready = task;
        task = next;
    }
    s->ready = ready;
}

/* Run one task of a strand. The calling thread may be inside a task of another strand.
 * @return false if the task called kernel_strand_fini: the memory of the strand may be gone */
static bool strand_run_task(struct strand *s, struct sti_task *task)
{
    struct sti_strand *strand = (struct sti_strand *)(void *)s;
    struct strand *outer = running_strand;

    atomic_fetch_add_explicit(&s->executor->tasks_run, 1, memory_order_relaxed);
    running_strand = s;
    strand_set_current(strand, true);
    task->run(task);

    bool alive = running_strand != NULL;
    if (alive) {
        strand_set_current(strand, false);
    }

    running_strand = outer;
    return alive;
}

static void strand_run(struct sti_task *self)
{
    struct strand *s = (struct strand *)(void *)self;

    strand_set_queued((struct sti_strand *)(void *)s, false);
    for (int burst = 0; burst < STRAND_BURST; burst++) {
        if (s->ready == NULL) {
            strand_gather(s);
        }

        if (s->ready == NULL) {
            /* The exchange fails if a task was posted since the inbox was emptied. */
            struct sti_task *expected = BUSY;
            if (atomic_compare_exchange_strong_explicit(
                    &s->inbox, &expected, IDLE, memory_order_acq_rel, memory_order_acquire)) {
                return;
            }
            continue;
        }

        /* Unlink first: the task may free itself, or post itself again. */
        struct sti_task *task = s->ready;
        s->ready = task->next;

        if (!strand_run_task(s, task)) {
            return;
        }
    }

    /* Go to the back of the queue, so that a busy strand does not keep its thread. */
    strand_queue(s);
}

void kernel_strand_init(struct kernel_executor *ex, struct sti_strand *strand)
{
    memset(strand, 0, sizeof *strand);
    struct strand *s = strand_of(strand);
    s->task.run = strand_run;
    s->executor = ex;
    atomic_init(&s->inbox, IDLE);
}

void kernel_strand_post(struct sti_strand *strand, struct sti_task *task)
{
    struct strand *s = strand_of(strand);
    struct sti_task *old = atomic_load_explicit(&s->inbox, memory_order_relaxed);

    do {
        task->next = old == IDLE ? BUSY : old;
    } while (!atomic_compare_exchange_weak_explicit(&s->inbox, &old, task, memory_order_acq_rel,
                                                    memory_order_relaxed));

    /* Exactly one post finds the strand idle, so no two threads ever run it. */
    if (old == IDLE) {
        strand_queue(s);
    }
}

/* Reserve an idle strand for the calling thread. strand_run_claimed must follow.
 * @return false if the strand is queued or running */
static bool strand_claim(struct strand *s)
{
    struct sti_task *expected = IDLE;
    return atomic_compare_exchange_strong_explicit(&s->inbox, &expected, BUSY, memory_order_acq_rel,
                                                   memory_order_relaxed);
}

static void strand_run_claimed(struct strand *s, struct sti_task *task)
{
    bool alive = strand_run_task(s, task);
    if (!alive) {
        return;
    }

    /* Tasks that were posted meanwhile go to the executor: the caller's thread runs only one. */
    struct sti_task *expected = BUSY;
    if (!atomic_compare_exchange_strong_explicit(&s->inbox, &expected, IDLE, memory_order_acq_rel,
                                                 memory_order_relaxed)) {
        strand_queue(s);
    }
}

bool kernel_strand_try_run(struct sti_strand *strand, struct sti_task *task)
{
    if (!strand_claim(strand_of(strand))) {
        return false;
    }

    strand_run_claimed(strand_of(strand), task);
    return true;
}

void kernel_strand_fini(struct sti_strand *strand)
{
    /* This tells strand_run_task not to touch the strand again. */
    if (running_strand == strand_of(strand)) {
        running_strand = NULL;
    }
}

/* ---- timers: a binary heap, positions kept in words[0] ------------------------------------- */

static void heap_place(struct kernel_executor *ex, size_t pos, struct sti_timer *timer)
{
    ex->heap[pos] = timer;
    timer->words[0] = pos;
}

static void heap_up(struct kernel_executor *ex, size_t pos)
{
    struct sti_timer *timer = ex->heap[pos];
    while (pos > 1 && ex->heap[pos / 2]->due_us > timer->due_us) {
        heap_place(ex, pos, ex->heap[pos / 2]);
        pos /= 2;
    }
    heap_place(ex, pos, timer);
}

static void heap_down(struct kernel_executor *ex, size_t pos)
{
    struct sti_timer *timer = ex->heap[pos];
    for (;;) {
        size_t child = pos * 2;
        if (child > ex->heap_count) {
            break;
        }
        if (child < ex->heap_count && ex->heap[child + 1]->due_us < ex->heap[child]->due_us) {
            child++;
        }
        if (ex->heap[child]->due_us >= timer->due_us) {
            break;
        }

        heap_place(ex, pos, ex->heap[child]);
        pos = child;
    }

    heap_place(ex, pos, timer);
}

static void heap_remove(struct kernel_executor *ex, struct sti_timer *timer)
{
    size_t pos = (size_t)timer->words[0];
    struct sti_timer *last = ex->heap[ex->heap_count--];

    timer->words[0] = 0;
    if (last != timer) {
        /* The last timer fills the gap. It may come from another branch, so it can move either
         * way. */
        heap_place(ex, pos, last);
        heap_up(ex, pos);
        heap_down(ex, (size_t)last->words[0]);
    }
}

static void timer_wait(struct kernel_executor *ex)
{
    if (ex->heap_count == 0) {
        pthread_cond_wait(&ex->timer_wake, &ex->timer_mu);
        return;
    }

    uint64_t due = ex->heap[1]->due_us;
    struct timespec ts = {.tv_sec = (time_t)(due / 1000000u),
                          .tv_nsec = (long)(due % 1000000u) * 1000};
    pthread_cond_clockwait(&ex->timer_wake, &ex->timer_mu, CLOCK_MONOTONIC, &ts);
}

/* Run the task of an urgent timer on the timer thread. One in PROBE_EVERY is measured, like a task
 * that was posted at its due time. */
static void timer_run_urgent(struct strand *s, struct sti_timer *timer)
{
    const struct kernel_executor *owner = s->executor;
    uint64_t due_us = timer->due_us;

    if (owner->wait_us == NULL || atomic_load(&owner->tasks_run) % PROBE_EVERY != 0) {
        strand_run_claimed(s, &timer->task);
        return;
    }

    uint64_t begin_us = kernel_clock_us(STI_CLOCK_MONOTONIC);
    strand_run_claimed(s, &timer->task);
    sti_histogram_record(owner->wait_us, begin_us - due_us);
    sti_histogram_record(owner->run_us, kernel_clock_us(STI_CLOCK_MONOTONIC) - begin_us);
}

static void *timer_main(void *arg)
{
    struct kernel_executor *ex = arg;

    pthread_mutex_lock(&ex->timer_mu);
    while (!ex->timer_stopping) {
        if (ex->heap_count == 0 || ex->heap[1]->due_us > kernel_clock_us(STI_CLOCK_MONOTONIC)) {
            timer_wait(ex);
            continue;
        }

        struct sti_timer *timer = ex->heap[1];
        struct sti_strand *strand = timer->strand;
        heap_remove(ex, timer);

        /* Post to the pool without the lock: the woken thread often arms a timer at once. */
        if (strand == NULL) {
            pthread_mutex_unlock(&ex->timer_mu);
            kernel_executor_post(ex, &timer->task);
            pthread_mutex_lock(&ex->timer_mu);
            continue;
        }

        /* Post the task, or claim its strand, under the lock. After a failed cancel, the caller may
         * then rely on the task coming before its own next one, and end the strand in that. From
         * here on the timer belongs to its task. */
        if (strand_of(strand)->executor->urgent && strand_claim(strand_of(strand))) {
            pthread_mutex_unlock(&ex->timer_mu);
            timer_run_urgent(strand_of(strand), timer);
            pthread_mutex_lock(&ex->timer_mu);
        } else {
            kernel_strand_post(strand, &timer->task);
        }
    }
    pthread_mutex_unlock(&ex->timer_mu);
    return NULL;
}

/* Make space for one more timer, by doubling the heap. @locks ex->timer_mu held */
static void heap_reserve(struct kernel_executor *ex)
{
    STI_ASSERT_LOCKED(&ex->timer_mu);
    if (ex->heap_count + 1 < ex->heap_capacity) {
        return;
    }

    size_t capacity = ex->heap_capacity == 0 ? 64 : ex->heap_capacity * 2;
    ex->heap = xrealloc(ex->heap, capacity * sizeof *ex->heap);
    ex->heap_capacity = capacity;
}

void kernel_timer_arm(struct kernel_executor *ex, struct sti_timer *timer, uint64_t due_us)
{
    pthread_mutex_lock(&ex->timer_mu);
    heap_reserve(ex);
    timer->due_us = due_us;
    ex->heap[++ex->heap_count] = timer;
    heap_up(ex, ex->heap_count);

    /* The thread starts with the first timer. It must wake up only for a new earliest one. */
    if (!ex->timer_started && !ex->timer_stopping) {
        ex->timer_started = pthread_create(&ex->timer_thread, NULL, timer_main, ex) == 0;
    } else if (timer->words[0] == 1) {
        pthread_cond_signal(&ex->timer_wake);
    }
    pthread_mutex_unlock(&ex->timer_mu);
}

bool kernel_timer_cancel(struct kernel_executor *ex, struct sti_timer *timer)
{
    pthread_mutex_lock(&ex->timer_mu);
    bool armed = timer->words[0] != 0;
    if (armed) {
        heap_remove(ex, timer);
    }
    pthread_mutex_unlock(&ex->timer_mu);
    return armed;
}

void kernel_executor_stats(struct kernel_executor *ex, struct kernel_executor_stats *out)
{
    *out = (struct kernel_executor_stats){0};
    for (; ex != NULL; ex = ex->next) {
        pthread_mutex_lock(&ex->mu);
        out->threads += ex->thread_count;
        out->threads_idle += ex->idle;
        out->queued += ex->queued;
        pthread_mutex_unlock(&ex->mu);

        pthread_mutex_lock(&ex->timer_mu);
        out->timers += ex->heap_count;
        pthread_mutex_unlock(&ex->timer_mu);
        out->tasks_run += atomic_load_explicit(&ex->tasks_run, memory_order_relaxed);
    }
}
