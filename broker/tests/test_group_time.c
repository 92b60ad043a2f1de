/* test_group_time.c -- clients share the time of the coordinators, whatever their calls are. */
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
static unsigned answers;

/* A response that takes long to encode. */
static void respond_slowly(struct sti_group_call *call)
{
    assert_int_equal(call->status, STI_OK);
    assert_int_equal(nanosleep(&(struct timespec){.tv_nsec = CALL_US * 1000L}, NULL), 0);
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
    answers = 0;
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
        slow[i].call.done = respond_slowly;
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

static void clients_alternate_and_the_strand_never_idles(void **state)
{
    struct fixture *fix = *state;

    prepare(fix);
    uint64_t began_us = virtual_host_now_us(vh);
    flood(fix, "g", "g");

    while (answers < CALLS) {
        unsigned before = answers;
        assert_int_equal(run_as(fix, &bob, STI_GROUP_OFFSETS, "c"), STI_OK);
        assert_in_range(answers - before, 0, 2);
    }
    assert_in_range(virtual_host_now_us(vh) - began_us, CALLS * CALL_US, (CALLS + 1) * CALL_US);
}

static void the_time_of_calls_counts_for_the_quota_of_their_client(void **state)
{
    static const struct quota_rule rule = {.principal = "*", .rate[QUOTA_TIME] = 10};
    static const void *rules[] = {&rule};
    struct fixture *fix = *state;

    fix->conf.limits.quota.rules.rows = rules;
    fix->conf.limits.quota.rules.count = 1;
    fix_restart(fix);
    prepare(fix);
    flood(fix, "g", "g");
    virtual_host_run(vh, CALLS * CALL_US + RETRY_US);
    assert_true(fix->vt->charge_time(fix->self, &eve, 0) > 0);
    assert_int_equal(fix->vt->charge_time(fix->self, &bob, 0), 0);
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
        TEST(clients_alternate_and_the_strand_never_idles),
        TEST(the_time_of_calls_counts_for_the_quota_of_their_client),
        TEST(a_session_lasts_while_its_poll_waits_for_a_turn),
        TEST(a_drained_member_outlasts_a_disconnected_one),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
