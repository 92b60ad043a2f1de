/* test_turns.c -- the order in which turns start, with a host that only records them. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "lib/base/turns.h"

enum { COUNT = 16 };

struct bench {
    struct sti_host host;
    struct turns turns;
    struct turn all[COUNT];
    char started[COUNT + 1]; /* the owners */
    size_t entered, count;
    uint64_t now_us, spent_us;
    struct sti_timer *armed;
};

static void post(void *ctx, struct sti_task *task)
{
    struct bench *b = ctx;
    b->started[b->count++] = (char)STI_CONTAINER_OF(task, struct turn, task)->owner;
}

static void begin(struct bench *b, uint32_t max, uint32_t per_owner_max, const char *owners)
{
    *b = (struct bench){.host = {.ctx = b, .post = post}};
    turns_init(&b->turns, &b->host, max, per_owner_max);
    for (; *owners != '\0'; owners++) {
        b->all[b->entered].owner = (uint64_t)*owners;
        turns_enter(&b->turns, &b->all[b->entered++]);
    }
}

static void finish(struct bench *b)
{
    for (size_t i = 0; i < b->count; i++) {
        turns_leave(&b->turns, (uint64_t)b->started[i]);
    }
    assert_int_equal(b->count, b->entered);
    turns_fini(&b->turns);
}

static void test_owners_alternate(void **state)
{
    struct bench b;
    (void)state;
    begin(&b, 1, 1, "aaaaabbc");
    assert_string_equal(b.started, "a");
    finish(&b);
    assert_string_equal(b.started, "aabcabaa");
}

static void test_last_place_is_for_a_newcomer(void **state)
{
    struct bench b;
    (void)state;
    begin(&b, 4, 4, "aaaaaabbc");
    assert_string_equal(b.started, "aaab");
    finish(&b);
    assert_int_equal(b.started[4], 'c');
}

static void test_limit_of_an_owner(void **state)
{
    struct bench b;
    (void)state;
    begin(&b, 4, 1, "aaabb");
    assert_string_equal(b.started, "ab");
    finish(&b);
}

static void test_limit_of_a_turn(void **state)
{
    struct bench b;
    (void)state;
    begin(&b, 4, 4, "a");
    b.all[1].owner = 'a';
    turns_enter_limited(&b.turns, &b.all[b.entered++], 1);
    assert_string_equal(b.started, "a");
    finish(&b);
}

static void test_owners_in_one_bucket_alternate(void **state)
{
    static const uint64_t owners[] = {1, 1 + TURNS_BUCKETS, 1 + 2 * TURNS_BUCKETS};
    static const size_t entering[] = {0, 0, 0, 1, 1, 1, 2, 0, 2};
    static const size_t starting[] = {0, 0, 1, 2, 0, 1, 2, 0, 1};
    struct bench b;
    (void)state;
    begin(&b, 1, 1, "");
    for (; b.entered < sizeof entering / sizeof entering[0]; b.entered++) {
        b.all[b.entered].owner = owners[entering[b.entered]];
        turns_enter(&b.turns, &b.all[b.entered]);
    }
    for (size_t i = 0; i < b.entered; i++) {
        turns_leave(&b.turns, owners[starting[i]]); /* asserts that this owner is running */
    }
    assert_null(b.turns.buckets[1]);
    turns_fini(&b.turns);
}

enum { PAUSE_FROM_US = 100, PAUSE_UNTIL_US = 200 };

static struct bench metered;

static uint64_t clock_us(void *ctx, int clock_id)
{
    (void)clock_id;
    return ((struct bench *)ctx)->now_us;
}

static void timer_arm(void *ctx, struct sti_timer *timer, uint64_t due_us)
{
    assert_int_equal(due_us, PAUSE_UNTIL_US);
    ((struct bench *)ctx)->armed = timer;
}

/* Every owner has the same pause. Only the time of 'a' is counted. */
static struct meter_pause spend(void *ctx, uint64_t owner, uint64_t used_us)
{
    ((struct bench *)ctx)->spent_us += owner == 'a' ? used_us : 0;
    return (struct meter_pause){PAUSE_FROM_US, PAUSE_UNTIL_US};
}

static void run_delayed(struct sti_task *task)
{
    post(&metered, task);
}

static void test_a_paused_owner_waits_but_not_in_the_last_place(void **state)
{
    static const struct meter meter = {.spend = spend, .ctx = &metered};
    struct bench *b = &metered;
    (void)state;
    begin(b, 2, 1, "aa");
    b->host.clock_us = clock_us;
    b->host.timer_arm = timer_arm;
    b->turns.meter = &meter;
    b->all[1].task.run = run_delayed;
    b->now_us = PAUSE_FROM_US;
    turns_leave(&b->turns, 'a');
    b->all[2].owner = 'b';
    turns_enter(&b->turns, &b->all[2]);
    turns_leave(&b->turns, 'b');
    assert_string_equal(b->started, "ab");
    b->now_us = PAUSE_UNTIL_US + 7;
    b->armed->task.run(&b->armed->task);
    assert_string_equal(b->started, "aba");
    turns_leave(&b->turns, 'a');
    assert_int_equal(b->spent_us, PAUSE_FROM_US + 7); /* without its wait */
    turns_fini(&b->turns);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_paused_owner_waits_but_not_in_the_last_place),
        cmocka_unit_test(test_owners_alternate),
        cmocka_unit_test(test_last_place_is_for_a_newcomer),
        cmocka_unit_test(test_owners_in_one_bucket_alternate),
        cmocka_unit_test(test_limit_of_an_owner),
        cmocka_unit_test(test_limit_of_a_turn)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
