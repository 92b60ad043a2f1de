/* test_heartbeats.c -- members of KIP-848: their timeouts, and groups that also have other members. */
#include <stdio.h>
#include <string.h>

#include "broker/groups/shard.h"
#include "group_fixture.h"

enum { SESSION_US = 10000000 };

static struct sti_group_heartbeat heartbeat = {.struct_size = sizeof heartbeat};

static void kafka_init(struct reader *r, const char *id)
{
    reader_init(r, "g", "t");
    snprintf(r->id, sizeof r->id, "%s", id);
    r->call.heartbeat = &heartbeat;
}

static uint32_t member_count(struct fixture *fix)
{
    struct offsets o;
    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    return o.members;
}

static void only_the_session_timeout_removes_a_member(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    struct offsets o;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&r, "k");
    reader_await(fix, &r, 2);
    offsets_init(&o, STI_GROUP_GONE, "g", &r);
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    virtual_host_run(vh, SESSION_US - TICK_US);
    assert_int_equal(member_count(fix), 1);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(reader_poll(fix, &r), STI_E_UNKNOWN_MEMBER);
}

static void a_member_that_does_not_release_is_removed(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&a, "a");
    kafka_init(&b, "b");
    a.call.rebalance_timeout_ms = 3000;
    reader_await(fix, &a, 2);
    a.call.rebalance_timeout_ms = 0; /* unchanged */
    assert_int_equal(reader_poll(fix, &b), STI_OK);
    virtual_host_run(vh, 3000000 + TICK_US);
    assert_int_equal(reader_poll(fix, &a), STI_E_UNKNOWN_MEMBER);
    reader_await(fix, &b, 2);
}

static void a_paused_member_gives_up_partitions_at_once(void **state)
{
    struct fixture *fix = *state;
    struct reader a, b;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&a, "a");
    kafka_init(&b, "b");
    a.call.instance_id = "i";
    reader_await(fix, &a, 2);
    a.epoch = STI_MEMBER_PAUSES;
    assert_int_equal(reader_poll(fix, &a), STI_OK);
    reader_await(fix, &b, 1);
    assert_int_equal(member_count(fix), 2);
}

static void in_a_mixed_group_only_other_members_get_start_offsets(void **state)
{
    struct fixture *fix = *state;
    struct reader kafka, other;
    assert_int_equal(fix_create(fix, "t", 2, NULL, NULL), STI_OK);
    kafka_init(&kafka, "k");
    reader_await(fix, &kafka, 2);
    reader_init(&other, "g", "t");
    assert_int_equal(reader_poll(fix, &other), STI_OK);
    reader_await(fix, &kafka, 1);
    assert_int_equal(reader_poll(fix, &kafka), STI_OK);
    reader_await(fix, &other, 1);
    virtual_host_run(vh, TICK_US);
    assert_int_equal(committed(fix, kafka.rows[0].partition), -1);
    assert_int_equal(committed(fix, other.rows[0].partition), 0);
    kafka.call.heartbeat = NULL; /* a member cannot change its protocol */
    assert_int_equal(reader_poll(fix, &kafka), STI_E_UNKNOWN_MEMBER);
}

static void heartbeats_need_the_feature_level(void **state)
{
    struct reader r;
    kafka_init(&r, "k");
    assert_int_equal(reader_poll(*state, &r), STI_E_UNSUPPORTED);
}

static void members_do_not_pause_faster_than_they_are_stored(void **state)
{
    enum { NAMES = 20000 }; /* 5 MB */
    static const char *topics[NAMES];
    struct fixture *fix = *state;
    struct reader r[2];
    char name[STI_TOPIC_NAME_MAX + 1] = "";
    memset(name, 'x', sizeof name - 1);
    for (int i = 0; i < NAMES; i++) {
        topics[i] = name;
    }
    for (int i = 0; i < 2; i++) {
        kafka_init(&r[i], i == 0 ? "a" : "b");
        r[i].call.instance_id = i == 0 ? "a" : "b";
        r[i].call.topics = topics;
        r[i].call.topic_count = NAMES;
        assert_int_equal(reader_poll(fix, &r[i]), STI_OK);
        r[i].call.topics = NULL;
        r[i].call.topic_count = 0;
        r[i].epoch = STI_MEMBER_PAUSES;
    }
    const struct broker *broker = fix->self;
    broker->groups->shards['g' % 2]->retry_us = sti_now_us(broker->host) + TICK_US;
    reader_send(fix, &r[0]);
    assert_int_equal(reader_poll(fix, &r[1]), STI_E_THROTTLED);
    flag_wait(&r[0].done, r[0].polls);
    assert_int_equal(reader_poll(fix, &r[1]), STI_OK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(only_the_session_timeout_removes_a_member),
                                       TEST(a_member_that_does_not_release_is_removed),
                                       TEST(a_paused_member_gives_up_partitions_at_once),
                                       TEST(members_do_not_pause_faster_than_they_are_stored),
                                       TEST(in_a_mixed_group_only_other_members_get_start_offsets),
                                       TEST_FIRST_LEVEL(heartbeats_need_the_feature_level)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
