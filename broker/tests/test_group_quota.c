/* test_group_quota.c -- the produce quota limits what groups write without a commit or a join. */
#include "broker/groups/admission.h"
#include "group_users.h"

static void the_assignment_after_a_departure_needs_quota(void **state)
{
    struct fixture *fix = *state;
    struct reader r[2];

    limit_eve(fix);
    const struct broker *broker = fix->self;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r[0], &eve, "g", "t"), STI_OK);

    reader_await(fix, &r[0], 1);
    assert_int_equal(join_as(fix, &r[1], &eve, "g", "t"), STI_OK);
    quota_charge(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, 20000,
                 sti_now_us(broker->host));
    assert_int_equal(run_as(fix, &eve, STI_GROUP_LEAVE, "g", &r[0]), STI_OK);

    virtual_host_run(vh, 2 * TICK_US);
    assert_null(group_g(fix)->topics[0]->partitions[0].assignee);
    reader_await(fix, &r[1], 1);
}

static void changes_of_topics_write_no_more_than_the_quota_of_the_members(void **state)
{
    enum { ROUNDS = 20, PARTITIONS = 200, ROUND_BYTES = 4 * PARTITIONS * 64 };
    struct fixture *fix = *state;
    struct reader r;
    limit_eve(fix);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t*"), STI_OK);

    int32_t epoch = group_g(fix)->epoch;
    int64_t stored = fake_storage_get(fix->fs, &fix->fs->memory);

    for (int i = 0; i < ROUNDS; i++) {
        assert_int_equal(fix_create(fix, "t", PARTITIONS, NULL, NULL), STI_OK);
        virtual_host_run(vh, TICK_US / 4);
        assert_int_equal(fix_delete(fix, "t"), STI_OK);
        virtual_host_run(vh, TICK_US / 4);
    }

    assert_int_equal(group_g(fix)->member_count, 1);
    assert_in_range(fake_storage_get(fix->fs, &fix->fs->memory) - stored, 1, ROUND_BYTES);
    assert_in_range(group_g(fix)->epoch - epoch, 1, ROUNDS / 2);

    for (int i = 0; i < ROUNDS && group_g(fix)->topic_count > 0; i++) {
        virtual_host_run(vh, TICK_US);
    }

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    reader_await(fix, &r, 1); /* when the debt is paid */
}

static void one_member_in_debt_does_not_keep_a_group_from_its_topics(void **state)
{
    struct fixture *fix = *state;
    struct reader r[2];

    limit_eve(fix);
    const struct broker *broker = fix->self;
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(join_as(fix, &r[0], &eve, "g", "none"), STI_OK);
    assert_int_equal(join_as(fix, &r[1], &bob, "g", "t"), STI_OK);

    virtual_host_run(vh, TICK_US);
    group_set_cause((struct consumer_group *)(uintptr_t)group_g(fix), NULL);
    quota_charge(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, 1000000,
                 sti_now_us(broker->host));
    assert_int_equal(fix_alter(fix, "t", 2, NULL, NULL), STI_OK);

    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(group_g(fix)->member_count, 2);
    assert_int_equal(group_g(fix)->topics[0]->count, 2);
}

static void the_tombstones_of_empty_groups_need_quota(void **state)
{
    struct fixture *fix = *state;
    struct reader r;
    int deleted = 0;

    limit_eve(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(commit_as(fix, &eve, "used", 0, NULL), STI_OK);

    for (int i = 0; i < 100; i++) {
        (void)commit_as(fix, &eve, "g", 7, NULL); /* there is no such partition */
        deleted += run_as(fix, &eve, STI_GROUP_DELETE, "g", NULL) == STI_OK;
    }

    assert_in_range(deleted, 1, 40);
    assert_int_equal(join_as(fix, &r, &eve, "g", "t"), STI_E_THROTTLED);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, "g", NULL), STI_E_THROTTLED);
    assert_int_equal(run_as(fix, &eve, STI_GROUP_DELETE, "used", NULL), STI_OK);
}

/* Delete the offsets of two partitions of "t", as a Kafka client does. */
static int delete_pair(struct fixture *fix, int32_t first, int32_t second)
{
    struct offsets o;

    offsets_init(&o, STI_GROUP_DELETE_OFFSETS, "g", NULL);
    offsets_add(&o, "t", first, -1);
    offsets_add(&o, "t", second, -1);
    o.call.flags = STI_GROUP_KAFKA;
    o.call.request = &eve;
    return offsets_run(fix, &o);
}

static void a_repeated_tombstone_needs_quota(void **state)
{
    struct fixture *fix = *state;

    limit_eve(fix);
    const struct broker *broker = fix->self;
    assert_int_equal(fix_create(fix, "t", 4, NULL, NULL), STI_OK);

    for (int32_t i = 0; i < 4; i++) {
        assert_int_equal(commit_as(fix, &eve, "g", i, NULL), STI_OK);
    }

    assert_int_equal(delete_pair(fix, 3, 3), STI_OK);
    quota_charge(&broker->limits->quota, &eve, QUOTA_PRODUCE_BYTES, 30000,
                 sti_now_us(broker->host));
    assert_int_equal(delete_pair(fix, 0, 0), STI_E_THROTTLED);

    struct group_partition *pending = &group_g(fix)->topics[0]->partitions[2];
    pending->commits_pending++; /* as if its tombstone were being written */
    assert_int_equal(delete_pair(fix, 1, 2), STI_E_THROTTLED);

    pending->commits_pending--;
    assert_int_equal(delete_pair(fix, 0, 1), STI_OK);
    assert_int_equal(committed(fix, 0), -1);
    assert_int_equal(committed(fix, 2), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_assignment_after_a_departure_needs_quota),
        TEST(changes_of_topics_write_no_more_than_the_quota_of_the_members),
        TEST(one_member_in_debt_does_not_keep_a_group_from_its_topics),
        TEST(the_tombstones_of_empty_groups_need_quota),
        TEST(a_repeated_tombstone_needs_quota),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
