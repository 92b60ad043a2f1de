/* test_group_time.c -- clients share the time of the coordinators, whatever their calls are. */
#include <sys/param.h>
#include <time.h>

#include "broker/groups/shard.h"
#include "group_fixture.h"

#define USER(name)                                                                                 \
    {                                                                                              \
        .struct_size = sizeof(struct sti_request), .principal = "User:" name, .client_id = "",     \
        .peer = "127.0.0.1:1", .listener = "", .trace_id = ""                                      \
    }
static const struct sti_request eve = USER("eve"), bob = USER("bob");

enum { CALLS = 20, CALL_US = 200000 };

static struct offsets slow[CALLS];
static unsigned answers, running, running_max;

/* A response that takes long to encode. */
static void answer_slowly(struct sti_group_call *call)
{
    assert_int_equal(call->status, STI_OK);
    running++;
    running_max = MAX(running_max, running);
    assert_int_equal(nanosleep(&(struct timespec){.tv_nsec = CALL_US * 1000L}, NULL), 0);
    running--;
    answers++;
}

static int run_as(struct fixture *fix, const struct sti_request *who, int operation,
                  const char *group)
{
    struct offsets o;
    offsets_init(&o, operation, group, NULL);
    offsets_add(&o, "t", 0, 1);
    o.call.request = who;
    return offsets_run(fix, &o);
}

/* Create the groups "g" and "h", which have different coordinators. */
static void prepare(struct fixture *fix)
{
    answers = running_max = 0;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_COMMIT, "g"), STI_OK);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_COMMIT, "h"), STI_OK);
}

/* Send slow descriptions of eve, to the two groups in turn. */
static void flood(struct fixture *fix, const char *one, const char *other)
{
    answers = 0;
    for (int i = 0; i < CALLS; i++) {
        offsets_init(&slow[i], STI_GROUP_DESCRIBE, i % 2 == 0 ? one : other, NULL);
        slow[i].call.request = &eve;
        slow[i].call.done = answer_slowly;
        assert_int_equal(fix->vt->group_call(fix->self, &slow[i].call, NULL), STI_OK);
    }
}

static void a_client_alone_does_not_rest(void **state)
{
    struct fixture *fix = *state;
    prepare(fix);
    flood(fix, "g", "g");
    virtual_host_run(vh, CALLS * CALL_US + RETRY_US);
    assert_int_equal(answers, CALLS);
}

static void a_client_with_one_call_at_a_time_keeps_most_of_the_time(void **state)
{
    struct fixture *fix = *state;
    unsigned served = 0;
    prepare(fix);
    uint64_t began_us = virtual_host_now_us(vh);
    assert_int_equal(run_as(fix, &bob, STI_GROUP_OFFSETS, "c"), STI_OK);
    uint64_t alone_us = virtual_host_now_us(vh) - began_us;
    flood(fix, "g", "g");
    for (began_us = virtual_host_now_us(vh); answers < CALLS; served++) {
        assert_int_equal(run_as(fix, &bob, STI_GROUP_OFFSETS, "c"), STI_OK);
    }
    assert_in_range(100 * served * alone_us / (virtual_host_now_us(vh) - began_us), 60, 70);
}

static void a_heavy_client_gets_no_thread_in_each_coordinator(void **state)
{
    struct fixture *fix = *state;
    ((struct broker *)fix->self)->groups->time.turns.per_owner_max = 1;
    prepare(fix);
    flood(fix, "g", "h");
    virtual_host_run(vh, 3 * CALL_US);
    running_max = 0;
    virtual_host_run(vh, CALLS * CALL_US);
    assert_int_equal(answers, CALLS);
    assert_int_equal(running_max, 1);
}

static void a_heavy_client_rests_for_the_clients_of_other_coordinators(void **state)
{
    struct fixture *fix = *state;
    ((struct broker *)fix->self)->groups->time.turns.per_owner_max = 1;
    prepare(fix);
    uint64_t began_us = virtual_host_now_us(vh);
    flood(fix, "g", "g");
    while (answers < CALLS) {
        assert_int_equal(run_as(fix, &bob, STI_GROUP_OFFSETS, "h"), STI_OK);
    }
    assert_in_range(100 * CALLS * CALL_US / (virtual_host_now_us(vh) - began_us), 30, 40);
}

static void a_session_lasts_while_its_poll_waits_for_a_turn(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    fix->conf.groups.session_timeout_min_ms = 1000;
    fix_restart(fix);
    prepare(fix);
    reader_init(&r, "e", "t");
    r.call.request = &eve;
    r.call.session_timeout_ms = 1000;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    reader_await(fix, &r, 1);
    flood(fix, "g", "g");
    virtual_host_run(vh, RETRY_US);
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(answers, CALLS);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(reader_poll(fix, &r), STI_E_UNKNOWN_MEMBER);
}

static void a_drained_member_outlasts_a_disconnected_one(void **state)
{
    struct fixture *fix = *state;
    struct reader drained, gone, successor;
    assert_int_equal(fix_create(fix, "t", 4, NULL, NULL), STI_OK);
    reader_init(&drained, "g", "t");
    reader_init(&gone, "h", "t");
    reader_init(&successor, "h", "t");
    drained.call.session_timeout_ms = gone.call.session_timeout_ms = 300000;
    struct reader *both[] = {&drained, &gone};
    for (int i = 0; i < 2; i++) {
        reader_await(fix, both[i], 4);
        reader_send(fix, both[i]);
        fix->vt->group_poll_cancel(fix->self, &both[i]->call, both[i] == &gone);
        flag_wait(&both[i]->done, both[i]->polls);
    }
    reader_await(fix, &successor, 4); /* over a second has passed */
    assert_int_equal(commit(fix, &drained, 0, 5), STI_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_client_alone_does_not_rest),
        TEST(a_client_with_one_call_at_a_time_keeps_most_of_the_time),
        TEST(a_heavy_client_gets_no_thread_in_each_coordinator),
        TEST(a_heavy_client_rests_for_the_clients_of_other_coordinators),
        TEST(a_session_lasts_while_its_poll_waits_for_a_turn),
        TEST(a_drained_member_outlasts_a_disconnected_one),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
