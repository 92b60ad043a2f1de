/* test_virtual_host.c -- tests of the order of tasks, the clock, and killed virtual nodes. */
#include <errno.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

#include <cmocka.h>

#include "virtual_host.h"

enum { TASKS = 6 };

struct step {
    struct sti_task task; /* must be the first field */
    struct world *world;
    char name;
};

struct world {
    struct virtual_host *vh;
    struct virtual_node *node;
    const struct sti_host *host;
    struct sti_strand strand;
    struct step steps[TASKS];
    struct sti_timer timer;
    char log[64];
};

static void note(struct world *w, char name)
{
    w->log[strlen(w->log)] = name;
}

static void on_step(struct sti_task *task)
{
    struct step *step = (struct step *)(void *)task;
    note(step->world, step->name);
}

static void on_timer(struct sti_task *task)
{
    struct world *w = (struct world *)(void *)((char *)task - offsetof(struct world, timer.task));
    note(w, 't');
}

static int setup(void **state)
{
    struct world *w = calloc(1, sizeof *w);

    assert_non_null(w);
    w->vh = virtual_host_new(1);
    w->node = virtual_node_new(w->vh, &(struct sti_node){.node_id = 1}, "");
    w->host = virtual_node_host(w->node, "test");
    w->host->strand_init(w->host->ctx, &w->strand);
    w->timer.task.run = on_timer;

    for (int i = 0; i < TASKS; i++) {
        w->steps[i] = (struct step){.task.run = on_step, .world = w, .name = (char)('0' + i)};
    }

    *state = w;
    return 0;
}

static int teardown(void **state)
{
    struct world *w = *state;
    virtual_host_free(w->vh);
    free(w);
    return 0;
}

static void post(struct world *w, struct sti_strand *strand, int i)
{
    w->host->strand_post(w->host->ctx, strand, &w->steps[i].task);
}

static void a_strand_keeps_its_order_under_jitter(void **state)
{
    struct world *w = *state;

    virtual_host_jitter(w->vh, 1000);
    for (int i = 0; i < TASKS; i++) {
        post(w, &w->strand, i);
    }

    assert_false(w->host->strand_try_run(w->host->ctx, &w->strand, &w->steps[0].task));
    virtual_host_run(w->vh, 100000);
    assert_string_equal(w->log, "012345");
    assert_true(w->host->strand_try_run(w->host->ctx, &w->strand, &w->steps[0].task));
    assert_string_equal(w->log, "0123450");
}

static void last_task(struct sti_task *task)
{
    struct world *w = ((struct step *)(void *)task)->world;
    w->host->strand_fini(w->host->ctx, &w->strand);
    memset(&w->strand, 0xff, sizeof w->strand);
}

static void the_last_task_frees_its_strand(void **state)
{
    struct world *w = *state;

    w->steps[1].task.run = last_task;
    post(w, &w->strand, 0);
    post(w, &w->strand, 1);
    virtual_host_run(w->vh, 1000);
    assert_string_equal(w->log, "0");
}

static void a_timer_fires_once_or_is_cancelled(void **state)
{
    struct world *w = *state;
    uint64_t now_us = virtual_host_now_us(w->vh);

    w->timer.strand = w->host->urgent;
    w->host->timer_arm(w->host->ctx, &w->timer, now_us + 50);
    assert_true(w->host->timer_cancel(w->host->ctx, &w->timer));
    assert_false(w->host->timer_cancel(w->host->ctx, &w->timer));

    w->host->timer_arm(w->host->ctx, &w->timer, now_us + 50);
    virtual_host_run(w->vh, 49);
    assert_string_equal(w->log, "");

    virtual_host_run(w->vh, 1);
    assert_string_equal(w->log, "t");
    assert_false(w->host->timer_cancel(w->host->ctx, &w->timer));
}

static void a_paused_node_goes_on_later(void **state)
{
    struct world *w = *state;

    w->host->timer_arm(w->host->ctx, &w->timer, 0);
    post(w, &w->strand, 0);
    virtual_node_pause(w->node, true);
    virtual_host_run(w->vh, 1000000);
    assert_string_equal(w->log, "");

    virtual_node_pause(w->node, false);
    virtual_host_run(w->vh, 0);
    assert_string_equal(w->log, "t0");
}

static void nothing_of_a_killed_node_runs(void **state)
{
    struct world *w = *state;

    w->host->timer_arm(w->host->ctx, &w->timer, 0);
    post(w, &w->strand, 0);
    virtual_node_kill(w->node);
    post(w, &w->strand, 1);
    w->host->post(w->host->ctx, &w->steps[2].task);
    virtual_host_run(w->vh, 1000000);
    assert_string_equal(w->log, "");
    assert_false(w->host->timer_cancel(w->host->ctx, &w->timer));
}

/* ---- waiting ---- */

static pthread_mutex_t mu = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t cond = PTHREAD_COND_INITIALIZER;

static void sleeping_task(struct sti_task *task)
{
    struct step *step = (struct step *)(void *)task;

    pthread_mutex_lock(&mu);
    note(step->world, step->name);
    nanosleep(&(struct timespec){.tv_nsec = 1000000}, NULL);
    note(step->world, (char)(step->name + 'a' - '0'));
    pthread_cond_broadcast(&cond);
    pthread_mutex_unlock(&mu);
}

static void waiting_task(struct sti_task *task)
{
    struct world *w = ((struct step *)(void *)task)->world;
    pthread_mutex_lock(&mu);
    (void)pthread_cond_wait(&cond, &mu);
    note(w, 'w');
    pthread_mutex_unlock(&mu);
}

static void a_task_that_waits_lets_others_run(void **state)
{
    struct world *w = *state;

    w->steps[0].task.run = waiting_task;
    w->steps[1].task.run = w->steps[2].task.run = sleeping_task;

    for (int i = 0; i < 4; i++) {
        w->host->post(w->host->ctx, &w->steps[i].task);
    }

    virtual_host_run(w->vh, 500);
    assert_string_equal(w->log, "13"); /* tasks 0 and 2 are still waiting */
    virtual_host_run(w->vh, 10000);
    assert_string_equal(w->log, "13bw2c");
}

static void a_strand_waits_for_its_task(void **state)
{
    struct world *w = *state;

    w->steps[0].task.run = sleeping_task;
    post(w, &w->strand, 0);
    post(w, &w->strand, 1);
    virtual_host_run(w->vh, 500);
    assert_string_equal(w->log, "0");

    virtual_host_run(w->vh, 10000);
    assert_string_equal(w->log, "0a1");
}

static void the_test_waits_itself(void **state)
{
    struct world *w = *state;
    uint64_t now_us = virtual_host_now_us(w->vh);
    struct timespec until = {.tv_sec = (time_t)(now_us / 1000000u) + 2};

    w->steps[1].task.run = sleeping_task;
    post(w, &w->strand, 1);

    pthread_mutex_lock(&mu);
    assert_int_equal(pthread_cond_timedwait(&cond, &mu, &until), 0);
    assert_string_equal(w->log, "1b");
    assert_int_equal(pthread_cond_timedwait(&cond, &mu, &until), ETIMEDOUT);
    pthread_mutex_unlock(&mu);
    assert_int_equal(virtual_host_now_us(w->vh), (uint64_t)until.tv_sec * 1000000u);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(a_strand_keeps_its_order_under_jitter, setup, teardown),
        cmocka_unit_test_setup_teardown(the_last_task_frees_its_strand, setup, teardown),
        cmocka_unit_test_setup_teardown(a_timer_fires_once_or_is_cancelled, setup, teardown),
        cmocka_unit_test_setup_teardown(a_paused_node_goes_on_later, setup, teardown),
        cmocka_unit_test_setup_teardown(nothing_of_a_killed_node_runs, setup, teardown),
        cmocka_unit_test_setup_teardown(a_task_that_waits_lets_others_run, setup, teardown),
        cmocka_unit_test_setup_teardown(a_strand_waits_for_its_task, setup, teardown),
        cmocka_unit_test_setup_teardown(the_test_waits_itself, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
