/* test_executor.c -- order of a strand under load, the end of a strand, timers. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <pthread.h>
#include <stdatomic.h>
#include <stdlib.h>
#include <string.h>

#include "kernel/services/executor.h"
#include "lib/base/strand.h"

/* A gate to wait at. */
struct gate {
    pthread_mutex_t mu;
    pthread_cond_t cond;
    int open;
};
static struct gate gate = {PTHREAD_MUTEX_INITIALIZER, PTHREAD_COND_INITIALIZER, 0};

static void gate_open(void)
{
    pthread_mutex_lock(&gate.mu);
    gate.open++;
    pthread_cond_broadcast(&gate.cond);
    pthread_mutex_unlock(&gate.mu);
}

static void gate_wait(int times)
{
    pthread_mutex_lock(&gate.mu);
    while (gate.open < times) {
        pthread_cond_wait(&gate.cond, &gate.mu);
    }

    gate.open -= times;
    pthread_mutex_unlock(&gate.mu);
}

static struct kernel_executor *executor;

enum { POSTERS = 4, TASKS = 20000 };

struct numbered {
    struct sti_task task;
    int poster, number;
};

static int next_number[POSTERS];
static _Atomic int inside;
static _Atomic bool order_broken;
static _Atomic int tasks_done;

static void numbered_run(struct sti_task *task)
{
    struct numbered *n = (struct numbered *)(void *)task;
    if (atomic_fetch_add(&inside, 1) != 0 || next_number[n->poster]++ != n->number) {
        atomic_store(&order_broken, true);
    }

    atomic_fetch_sub(&inside, 1);
    free(n);

    if (atomic_fetch_add(&tasks_done, 1) + 1 == POSTERS * TASKS) {
        gate_open();
    }
}

/* Posts numbered tasks, or enters the strand with them where it can. */
struct poster {
    struct sti_strand *strand;
    bool enters;
    int number;
    pthread_t thread;
};

static void *poster_main(void *arg)
{
    const struct poster *poster = arg;
    for (int i = 0; i < TASKS; i++) {
        struct numbered *n = malloc(sizeof *n);
        *n =
            (struct numbered){.task = {.run = numbered_run}, .poster = poster->number, .number = i};
        if (!poster->enters || !kernel_strand_try_run(poster->strand, &n->task)) {
            kernel_strand_post(poster->strand, &n->task);
        }
    }
    return NULL;
}

/* Tasks of one thread run in order, and never two of the strand at once. */
static void strand_under_load(struct sti_strand *strand, bool enters)
{
    struct poster posters[POSTERS];

    memset(next_number, 0, sizeof next_number);
    atomic_store(&tasks_done, 0);
    kernel_strand_init(executor, strand);

    for (int i = 0; i < POSTERS; i++) {
        posters[i] = (struct poster){.strand = strand, .enters = enters, .number = i};
        assert_int_equal(pthread_create(&posters[i].thread, NULL, poster_main, &posters[i]), 0);
    }

    for (int i = 0; i < POSTERS; i++) {
        pthread_join(posters[i].thread, NULL);
    }

    gate_wait(1);
    assert_false(atomic_load(&order_broken));

    for (int i = 0; i < POSTERS; i++) {
        assert_int_equal(next_number[i], TASKS);
    }
}

/* Static strands: each is looked at once more after its last task has opened the gate. */
static void test_strand_keeps_order_under_load(void **state)
{
    static struct sti_strand strand;
    (void)state;
    strand_under_load(&strand, false);
    assert_int_equal(atomic_load(&tasks_done), POSTERS * TASKS);
}

static void test_try_run_under_load(void **state)
{
    static struct sti_strand strand;
    (void)state;
    strand_under_load(&strand, true);
    assert_int_equal(atomic_load(&tasks_done), POSTERS * TASKS);
}

/* ---- entering a strand on the caller's thread */

struct entered {
    struct sti_task task, late;
    struct sti_strand *strand;
    pthread_t thread, late_thread;
    bool nested, late_ran;
};

static void behind_run(struct sti_task *task)
{
    struct entered *e = (struct entered *)(void *)((char *)task - offsetof(struct entered, late));
    e->late_thread = pthread_self();
    e->late_ran = true;
    gate_open();
}

static void entered_run(struct sti_task *task)
{
    struct entered *e = (struct entered *)(void *)task;
    e->thread = pthread_self();
    e->nested = kernel_strand_try_run(e->strand, &e->late); /* it runs: nothing is done */
    kernel_strand_post(e->strand, &e->late);
    assert_false(e->late_ran);
}

static void test_try_run(void **state)
{
    (void)state;
    static struct sti_strand idle;
    static struct entered e;

    e = (struct entered){
        .task = {.run = entered_run}, .late = {.run = behind_run}, .strand = &idle, .nested = true};
    kernel_strand_init(executor, &idle);
    assert_true(kernel_strand_try_run(&idle, &e.task));
    assert_true(pthread_equal(e.thread, pthread_self()));
    assert_false(e.nested);

    gate_wait(1); /* what was posted meanwhile follows on the executor */
    assert_false(pthread_equal(e.late_thread, pthread_self()));
}

struct mortal {
    struct sti_strand strand;
    struct sti_task first, last;
    int ran;
};

static void mortal_first(struct sti_task *task)
{
    struct mortal *m = (struct mortal *)(void *)((char *)task - offsetof(struct mortal, first));
    m->ran++;
    kernel_strand_post(&m->strand, &m->last); /* a task may post to its own strand */
}

static void mortal_last(struct sti_task *task)
{
    struct mortal *m = (struct mortal *)(void *)((char *)task - offsetof(struct mortal, last));
    kernel_strand_fini(&m->strand);
    free(m); /* the sanitizers watch that nobody looks at it again */
    gate_open();
}

static void test_last_task_frees_its_strand(void **state)
{
    (void)state;

    for (int i = 0; i < 200; i++) {
        struct mortal *m = calloc(1, sizeof *m);
        kernel_strand_init(executor, &m->strand);
        m->first.run = mortal_first;
        m->last.run = mortal_last;
        kernel_strand_post(&m->strand, &m->first);
    }

    gate_wait(200);
    struct kernel_executor_stats stats;
    kernel_executor_stats(executor, &stats);
    assert_true(stats.tasks_run >= 400);
}

static int fired[8];
static _Atomic int fired_count;

static void fire(struct sti_task *task)
{
    struct sti_timer *timer = (struct sti_timer *)(void *)task;
    fired[atomic_fetch_add(&fired_count, 1)] = (int)timer->words[2];
    gate_open();
}

static void test_timers_fire_in_order_and_cancel(void **state)
{
    (void)state;

    /* Static: the strand is looked at once more after its last task has opened the gate. */
    static struct sti_timer timers[5];
    static struct sti_strand order;
    uint64_t now = kernel_clock_us(STI_CLOCK_MONOTONIC);

    kernel_strand_init(executor, &order);

    for (int i = 0; i < 5; i++) {
        timers[i] = (struct sti_timer){
            .task = {.run = fire}, .strand = &order, .words = {0, 0, (uint64_t)i}};
    }

    assert_false(kernel_timer_cancel(executor, &timers[0])); /* never armed */
    kernel_timer_arm(executor, &timers[4], now + 3600000000u);
    kernel_timer_arm(executor, &timers[3], now + 3600000000u);
    assert_true(kernel_timer_cancel(executor, &timers[3]));
    assert_false(kernel_timer_cancel(executor, &timers[3]));

    /* The order is defined only if all three are armed before the first one is due. */
    bool armed_in_time = false;
    for (int i = 0; i < 1000 && !armed_in_time; i++) {
        atomic_store(&fired_count, 0);
        now = kernel_clock_us(STI_CLOCK_MONOTONIC);
        kernel_timer_arm(executor, &timers[0], now + 3000);
        kernel_timer_arm(executor, &timers[1], now + 1000);
        kernel_timer_arm(executor, &timers[2], now + 2000);
        armed_in_time = kernel_clock_us(STI_CLOCK_MONOTONIC) < now + 1000;
        gate_wait(3);
    }

    assert_true(armed_in_time);
    assert_int_equal(atomic_load(&fired_count), 3);
    assert_int_equal(fired[0], 1);
    assert_int_equal(fired[1], 2);
    assert_int_equal(fired[2], 0);
    assert_true(kernel_clock_us(STI_CLOCK_MONOTONIC) >= now + 3000);
    assert_false(kernel_timer_cancel(executor, &timers[0])); /* it has fired */

    kernel_timer_arm(executor, &timers[0], 0); /* and may be armed again; past: at once */
    gate_wait(1);
    assert_true(kernel_timer_cancel(executor, &timers[4]));
}

enum { MANY = 1000 };

static void test_many_timers_cancel_anywhere(void **state)
{
    (void)state;
    struct sti_timer *timers = calloc(MANY, sizeof *timers);
    struct kernel_executor_stats stats;
    uint64_t far = kernel_clock_us(STI_CLOCK_MONOTONIC) + 3600000000u;

    for (unsigned i = 0; i < MANY; i++) {
        timers[i].task.run = fire;
        kernel_timer_arm(executor, &timers[i], far + i * 7919u % MANY);
    }

    kernel_executor_stats(executor, &stats);
    assert_int_equal(stats.timers, MANY);

    for (unsigned i = 0; i < MANY; i++) {
        assert_true(kernel_timer_cancel(executor, &timers[i * 271u % MANY]));
    }

    kernel_executor_stats(executor, &stats);
    assert_int_equal(stats.timers, 0);
    free(timers);
}

/* A task that notes its thread. */
struct witness {
    struct sti_timer timer;
    pthread_t thread;
    int rank; /* its place among the witnesses that have run */
};

static void witness_run(struct sti_task *task)
{
    static int count;
    struct witness *witness = (struct witness *)(void *)task;

    witness->thread = pthread_self();
    witness->rank = count++;
    gate_open();
}

static struct witness before, after;

/* Let the timer `after` expire while the strand is busy with this task. */
static void expire_meanwhile(struct sti_task *task)
{
    struct kernel_executor_stats stats = {.timers = 1};

    kernel_timer_arm(executor, &after.timer, 0);
    while (stats.timers > 0) {
        kernel_executor_stats(executor, &stats);
    }
    witness_run(task);
}

static void test_the_timer_thread_runs_only_urgent_tasks(void **state)
{
    static struct sti_strand strand;
    (void)state;

    for (int urgent = 0; urgent < 2; urgent++) {
        struct kernel_executor *single;
        assert_int_equal(kernel_executor_new(&single, 1, NULL), STI_OK);
        if (urgent) {
            kernel_executor_set_urgent(single);
        }
        kernel_strand_init(single, &strand);

        struct witness idle = {.timer = {.task.run = witness_run, .strand = &strand}};
        kernel_timer_arm(executor, &idle.timer, 0);
        gate_wait(1);

        /* A timer never overtakes a running task of its strand. */
        before = (struct witness){.timer.task.run = expire_meanwhile};
        after = (struct witness){.timer = {.task.run = witness_run, .strand = &strand}};
        kernel_strand_post(&strand, &before.timer.task);
        gate_wait(2);
        assert_int_equal(after.rank, before.rank + 1);

        assert_true(pthread_equal(after.thread, before.thread));
        assert_int_equal(pthread_equal(idle.thread, before.thread) == 0, urgent);
        kernel_executor_free(single);
    }
}

struct blocker {
    struct sti_task task;
};

static struct gate release = {PTHREAD_MUTEX_INITIALIZER, PTHREAD_COND_INITIALIZER, 0};

static void block(struct sti_task *task)
{
    (void)task;

    gate_open();

    pthread_mutex_lock(&release.mu);
    while (release.open == 0) {
        pthread_cond_wait(&release.cond, &release.mu);
    }
    pthread_mutex_unlock(&release.mu);
    gate_open();
}

static void test_threads_grow_when_tasks_block(void **state)
{
    (void)state;
    static struct blocker blockers[4];
    struct kernel_executor_stats stats;

    for (int i = 0; i < 4; i++) {
        blockers[i].task = (struct sti_task){.run = block};
        kernel_executor_post(executor, &blockers[i].task);
    }

    gate_wait(4); /* all four run at the same time */
    kernel_executor_stats(executor, &stats);
    assert_int_equal(stats.threads, 4);

    pthread_mutex_lock(&release.mu);
    release.open = 1;
    pthread_cond_broadcast(&release.cond);
    pthread_mutex_unlock(&release.mu);
    gate_wait(4);
}

static _Atomic int late;

static void late_run(struct sti_task *task)
{
    (void)task;
    atomic_fetch_add(&late, 1);
}

static void test_free_runs_what_is_queued(void **state)
{
    (void)state;
    struct kernel_executor *ex;
    struct sti_err err;
    static struct sti_task tasks[100];

    assert_int_equal(kernel_executor_new(&ex, 2, &err), STI_OK);
    for (int i = 0; i < 100; i++) {
        tasks[i].run = late_run;
        kernel_executor_post(ex, &tasks[i]);
    }

    kernel_executor_free(ex);
    assert_int_equal(atomic_load(&late), 100);
}

/* A strand with one task. */
struct client_task {
    struct sti_task task;
    struct sti_strand strand;
};

static pthread_rwlock_t disk = PTHREAD_RWLOCK_INITIALIZER;
static char order[16];

static void client_post(struct kernel_executor *ex, struct client_task *work, uint64_t client,
                        void (*run)(struct sti_task *task))
{
    work->task.run = run;
    kernel_strand_init(ex, &work->strand);
    strand_set_client_key(&work->strand, client);
    kernel_strand_post(&work->strand, &work->task);
}

static void wait_for_disk(struct sti_task *task)
{
    (void)task;
    gate_open();
    pthread_rwlock_rdlock(&disk);
    pthread_rwlock_unlock(&disk);
}

static void note_client(struct sti_task *task)
{
    uint64_t client = strand_client_key(&((struct client_task *)(void *)task)->strand);
    order[strlen(order)] = (char)('0' + client);
    gate_open();
}

static void test_clients_are_served_round_robin(void **state)
{
    (void)state;
    static const char posted[] = "1111220000";
    struct client_task blocker, strands[sizeof posted - 1];
    struct kernel_executor *ex;

    assert_int_equal(kernel_executor_new(&ex, 1, NULL), STI_OK);

    pthread_rwlock_wrlock(&disk);
    client_post(ex, &blocker, 0, wait_for_disk);
    gate_wait(1);

    for (size_t i = 0; posted[i] != '\0'; i++) {
        client_post(ex, &strands[i], (uint64_t)(posted[i] - '0'), note_client);
        assert_true(strand_is_queued(&strands[i].strand));
    }
    pthread_rwlock_unlock(&disk);

    gate_wait((int)strlen(posted));
    kernel_executor_free(ex);
    assert_string_equal(order, "1020102011");
    assert_false(strand_is_queued(&strands[0].strand));
}

static void test_a_client_leaves_threads_to_others(void **state)
{
    (void)state;

    enum { THREADS = 8, STRANDS = 20 };
    struct client_task other, strands[STRANDS];
    struct kernel_executor *ex;
    memset(order, 0, sizeof order);
    assert_int_equal(kernel_executor_new(&ex, THREADS, NULL), STI_OK);

    pthread_rwlock_wrlock(&disk);
    for (int i = 0; i < STRANDS; i++) {
        client_post(ex, &strands[i], 1, wait_for_disk);
    }

    gate_wait(THREADS - 1);
    client_post(ex, &other, 2, note_client);
    gate_wait(1);
    assert_string_equal(order, "2");
    assert_true(strand_is_queued(&strands[THREADS - 1].strand));
    pthread_rwlock_unlock(&disk);

    kernel_executor_free(ex);
    gate_wait(STRANDS - (THREADS - 1));
}

static int setup(void **state)
{
    (void)state;
    struct sti_err err;
    return kernel_executor_new(&executor, 4, &err);
}

static int teardown(void **state)
{
    (void)state;
    kernel_executor_free(executor);
    return 0;
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_strand_keeps_order_under_load),
        cmocka_unit_test(test_try_run),
        cmocka_unit_test(test_try_run_under_load),
        cmocka_unit_test(test_last_task_frees_its_strand),
        cmocka_unit_test(test_timers_fire_in_order_and_cancel),
        cmocka_unit_test(test_many_timers_cancel_anywhere),
        cmocka_unit_test(test_the_timer_thread_runs_only_urgent_tasks),
        cmocka_unit_test(test_threads_grow_when_tasks_block),
        cmocka_unit_test(test_free_runs_what_is_queued),
        cmocka_unit_test(test_clients_are_served_round_robin),
        cmocka_unit_test(test_a_client_leaves_threads_to_others),
    };
    return cmocka_run_group_tests(tests, setup, teardown);
}
