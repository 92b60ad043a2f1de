/* test_group_slices.c -- costly work for a group is done in slices. */
#include <stdio.h>
#include <string.h>

#include "broker/groups/shard.h"
#include "group_fixture.h"

enum { TOPICS = 40, PAST_NAMES = 3000 };

static const struct sti_request eve = {.struct_size = sizeof eve,
                                       .principal = "User:eve",
                                       .client_id = "",
                                       .peer = "127.0.0.1:1",
                                       .listener = "",
                                       .trace_id = ""};

static void create_topics(struct fixture *fix, bool create)
{
    char name[16];

    for (int i = 0; i < TOPICS; i++) {
        snprintf(name, sizeof name, "t%d", i);
        assert_int_equal(create ? fix_create(fix, name, 1, NULL, NULL) : fix_delete(fix, name),
                         STI_OK);
    }
}

/* Give "g" a member that reads "t*", and the longest past subscriptions. */
static struct consumer_group *group_with_a_past(struct fixture *fix, struct reader *r)
{
    static const char *names[PAST_NAMES];

    reader_init(r, "g", "t*");
    r->call.request = &eve;
    r->call.session_timeout_ms = 300000;
    r->call.start.timestamp_ms = STI_OFFSET_LATEST;
    assert_int_equal(reader_poll(fix, r), STI_OK);

    struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    for (uint32_t i = 0; i < PAST_NAMES; i++) {
        names[i] = "old";
    }

    for (uint32_t i = 0; i < GROUP_PAST_MAX; i++) {
        group_subscribe(group, NULL, names, PAST_NAMES - i, NULL)->since_index = 1;
    }

    slow_down_slices(fix);
    return group;
}

static uint32_t started(const struct consumer_group *group)
{
    uint32_t count = 0;
    for (uint32_t t = 0; t < group->topic_count; t++) {
        count += group_has_offsets(group->topics[t]);
    }
    return count;
}

static void new_and_deleted_topics_are_handled_in_slices(void **state)
{
    struct fixture *fix = *state;
    struct reader r, other;
    const struct consumer_group *group = group_with_a_past(fix, &r);

    create_topics(fix, true);
    for (int i = 0; i < 100 && started(group) == 0; i++) {
        virtual_host_run(vh, GROUP_RETRY_US);
    }

    assert_in_range(started(group), 1, TOPICS / 2);
    reader_init(&other, "c", "t*"); /* in the same shard */
    reader_await(fix, &other, TOPICS);
    assert_in_range(started(group), 1, TOPICS - 1);

    virtual_host_run(vh, TOPICS * TICK_US);
    assert_int_equal(started(group), TOPICS);
    create_topics(fix, false);

    for (int i = 0; i < 100 && group->topic_count == TOPICS; i++) {
        virtual_host_run(vh, GROUP_RETRY_US);
    }

    assert_in_range(group->topic_count, TOPICS / 2, TOPICS - 1);
    virtual_host_run(vh, TOPICS * TICK_US);
    assert_int_equal(group->topic_count, 0);
    assert_false(group->stale || group_is_unfinished(group));
}

/* Runs on the strand between the other tasks, and notes the most members that one has removed. */
static struct watcher {
    struct sti_timer timer;
    struct group_shard *shard;
    uint32_t members, most;
} watcher;

static void watch(struct sti_task *task)
{
    const struct sti_host *host = watcher.shard->broker->host;
    uint32_t members = group_find(&watcher.shard->groups, "g")->member_count;
    (void)task;

    if (watcher.members - members > watcher.most) {
        watcher.most = watcher.members - members;
    }

    watcher.members = members;
    if (members > 0) {
        host->timer_arm(host->ctx, &watcher.timer, sti_now_us(host) + 1000);
    }
}

static void a_tick_removes_only_some_of_many_members(void **state)
{
    enum { MEMBERS = 1000, PARTITIONS = 5000 };
    struct fixture *fix = *state;
    struct reader r;
    char id[16];
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);

    reader_init(&r, "g", "t");
    reader_await(fix, &r, 1);
    struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    assert_non_null(group_topic_put(group, "t", r.rows[0].topic_id, PARTITIONS, NULL));

    group->topics[0]->partitions[0].offset = 0;
    for (int i = 1; i < MEMBERS; i++) {
        snprintf(id, sizeof id, "m%d", i);
        assert_non_null(
            group_subscribe(group, group_add_member(group, id, "", "", ""), r.topics, 1, NULL));
    }

    for (int i = 0; i < MEMBERS; i++) {
        group->members[i]->session_due_us = 0;
    }

    watcher =
        (struct watcher){.timer = {.task.run = watch, .strand = &shard_of_g(fix)->base.strand},
                         .shard = shard_of_g(fix),
                         .members = MEMBERS};
    watch(NULL);
    virtual_host_run(vh, 2 * TICK_US);
    assert_int_equal(watcher.members, 0);
    assert_in_range(watcher.most, 1, MEMBERS / 2);
}

static void a_topic_created_before_the_first_refresh_is_read_from_its_start(void **state)
{
    struct fixture *fix = *state;
    struct reader first, r;

    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    reader_init(&first, "g", "t");
    reader_await(fix, &first, 1);
    virtual_host_run(vh, TICK_US);

    struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
    group_set_unfinished(group);
    shard_of_g(fix)->round_us = GROUP_NEVER;
    reader_init(&r, "g", "u");
    r.call.start.timestamp_ms = STI_OFFSET_LATEST;
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);

    shard_of_g(fix)->round_us = 0;
    reader_await(fix, &r, 1);
    assert_int_equal(group_find_topic(group, "u")->start_count, 0);
}

static void lookups_of_start_offsets_do_not_wait_for_rounds(void **state)
{
    enum { MANY = 300 }; /* more than a client may look up at once */
    struct fixture *fix = *state;
    struct reader r;
    char name[16];

    for (int i = 0; i < MANY; i++) {
        snprintf(name, sizeof name, "t%d", i);
        assert_int_equal(fix_create(fix, name, 1, NULL, NULL), STI_OK);
    }

    reader_init(&r, "g", "u");
    assert_int_equal(reader_poll(fix, &r), STI_OK);
    virtual_host_run(vh, TICK_US);
    shard_of_g(fix)->round_us = GROUP_NEVER;
    reader_init(&r, "g", "t*");
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    virtual_host_run(vh, TICK_US);
    assert_int_equal(started(group_find(&shard_of_g(fix)->groups, "g")), MANY);
}

static void refresh_busily(struct sti_task *task)
{
    (void)task;
    group_refresh_later(watcher.shard, group_find(&watcher.shard->groups, "g"), "");
}

static void a_busy_group_does_not_keep_others_from_new_topics(void **state)
{
    struct fixture *fix = *state;
    struct reader busy, r;

    reader_init(&busy, "g", "t");
    reader_init(&r, "c", "u"); /* in the same shard */
    assert_int_equal(reader_poll(fix, &busy), STI_OK);
    assert_int_equal(reader_poll(fix, &r), STI_OK);

    watcher = (struct watcher){.timer.task.run = refresh_busily, .shard = shard_of_g(fix)};
    for (int i = 0; i < 30; i++) {
        fix->host.strand_post(fix->host.ctx, &watcher.shard->base.strand, &watcher.timer.task);
        virtual_host_run(vh, GROUP_RETRY_US);
        if (i == 0) {
            assert_int_equal(fix_create(fix, "u", 1, NULL, NULL), STI_OK);
        }
    }

    assert_non_null(group_find_topic(group_find(&watcher.shard->groups, "c"), "u"));
}

static void only_changes_of_its_own_topics_refresh_a_group(void **state)
{
    static const char *const subscriptions[] = {"late", "la*"};
    struct fixture *fix = *state;
    struct reader r;

    for (int i = 0; i < 2; i++) {
        reader_init(&r, "g", subscriptions[i]);
        r.call.session_timeout_ms = 300000;
        assert_int_equal(reader_poll(fix, &r), STI_OK);

        virtual_host_run(vh, TICK_US);
        const struct consumer_group *group = group_find(&shard_of_g(fix)->groups, "g");
        uint64_t serial = group->refresh_serial;
        create_topics(fix, true);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(fix_alter(fix, "t0", 2, NULL, NULL), STI_OK);

        create_topics(fix, false);
        virtual_host_run(vh, TICK_US);
        assert_int_equal(group->refresh_serial, serial);
        assert_int_equal(fix_create(fix, "late", 1, NULL, NULL), STI_OK);

        reader_await(fix, &r, 1);
        assert_int_equal(fix_alter(fix, "late", 2, NULL, NULL), STI_OK);
        reader_await(fix, &r, 2);
        assert_int_equal(fix_delete(fix, "late"), STI_OK); /* and again before the next round */
        assert_int_equal(fix_create(fix, "late", 3, NULL, NULL), STI_OK);

        reader_await(fix, &r, 3);
        assert_int_equal(fix_delete(fix, "late"), STI_OK);
        reader_await(fix, &r, 0);
        leave(fix, &r);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(new_and_deleted_topics_are_handled_in_slices),
        TEST(a_topic_created_before_the_first_refresh_is_read_from_its_start),
        TEST(only_changes_of_its_own_topics_refresh_a_group),
        TEST(lookups_of_start_offsets_do_not_wait_for_rounds),
        TEST(a_busy_group_does_not_keep_others_from_new_topics),
        TEST(a_tick_removes_only_some_of_many_members)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
