/* test_metadata.c -- the call `metadata`, and changes of the cluster with a list of partitions. */
#include <stdio.h>
#include <string.h>

#include "broker/topics/topics.h"
#include "cluster_fixture.h"

struct look {
    struct sti_topology call;
    struct sti_request request;
    struct sti_topology_cluster cluster; /* without valid pointers, like `last` */
    struct sti_topology_partition last;
    uint32_t topics, unknown, partitions;
    bool refuses;
    pthread_t thread; /* of `done` */
    struct flag done;
};

static bool on_begin(struct sti_topology *call, const struct sti_topology_cluster *cluster)
{
    struct look *look = call->user;
    look->cluster = *cluster;
    return !look->refuses;
}

static void on_topic(struct sti_topology *call, const struct sti_topology_topic *topic)
{
    struct look *look = call->user;
    look->topics++;
    look->unknown += topic->status == STI_E_UNKNOWN_TOPIC;
}

static void on_partition(struct sti_topology *call, const struct sti_topology_partition *partition)
{
    struct look *look = call->user;
    look->partitions++;
    look->last = *partition;
}

static void on_done(struct sti_topology *call)
{
    struct look *look = call->user;
    look->thread = pthread_self();
    flag_raise(&look->done);
}

/* `names` NULL: all topics. */
static void look_init(struct look *look, const char *const *names, uint32_t count)
{
    *look = (struct look){.call = {.struct_size = sizeof look->call,
                                   .flags = names == NULL ? STI_TOPOLOGY_ALL : 0,
                                   .request = &look->request,
                                   .names = names,
                                   .count = count,
                                   .begin = on_begin,
                                   .topic = on_topic,
                                   .partition = on_partition,
                                   .done = on_done,
                                   .user = look},
                          .request = broker_internal_request};
}

static int look_run(struct fixture *fix, struct look *look)
{
    assert_int_equal(fix->vt->metadata(fix->self, &look->call, NULL), STI_OK);
    flag_wait(&look->done, 1);
    return look->call.status;
}

static void test_a_small_call_tells_its_size_first(void **state)
{
    static const char *const names[] = {"t", "missing", "t"};
    struct look look;

    assert_int_equal(fix_create(*state, "t", 3, NULL, NULL), STI_OK);
    look_init(&look, names, 3);
    look.refuses = true;
    assert_int_equal(look_run(*state, &look), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(look.cluster.topic_count, 2);
    assert_int_equal(look.cluster.partition_count, 3);
    assert_int_equal(look.topics, 0);

    look_init(&look, names, 3);
    assert_int_equal(look_run(*state, &look), STI_OK);
    assert_int_equal(look.topics, 2);
    assert_int_equal(look.partitions, 3);
    assert_true(pthread_equal(look.thread, pthread_self()));
}

static void test_a_large_call_leaves_the_thread_of_its_caller(void **state)
{
    enum { COUNT = 20000 };
    static char texts[COUNT][16];
    static const char *names[COUNT];
    struct look look;

    for (int i = 0; i < COUNT; i++) {
        (void)snprintf(texts[i], sizeof texts[i], "t%d", i / 2);
        names[i] = texts[i];
    }

    assert_int_equal(fix_create(*state, "t7", 2, NULL, NULL), STI_OK);
    look_init(&look, names, COUNT);
    assert_int_equal(look_run(*state, &look), STI_OK);
    assert_int_equal(look.unknown, COUNT / 2 - 1);
    assert_int_equal(look.partitions, 2);
    assert_false(pthread_equal(look.thread, pthread_self()));

    look_init(&look, names, COUNT);
    look.request.cancelled = 1;
    assert_int_equal(look_run(*state, &look), STI_E_CANCELLED);
    assert_int_equal(look.topics, 0);
}

/* The other nodes of the fixture have no listener. */
static void test_a_leader_without_the_listener_is_not_shown(void **state)
{
    struct fixture *fix = fix_new();
    struct look look;

    *state = fix;
    cl_start(fix);
    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, cl_self, 1);
    look_init(&look, NULL, 0);
    assert_int_equal(look_run(fix, &look), STI_OK);
    assert_int_equal(look.cluster.node_count, 1);
    assert_int_equal(look.cluster.controller, SELF);
    assert_int_equal(look.last.leader, -1);
    assert_true(look.last.moving);
    assert_int_equal(look.last.adding, 1);
    assert_int_equal(look.last.removing, 2);
    assert_int_equal(look.last.offline, 2);
}

static void on_changed(struct sti_cluster_change *call)
{
    flag_raise(call->user);
}

/* The first row changes the partition, so the command refuses the second. */
static void test_a_refused_row_does_not_fail_the_others(void **state)
{
    static const int32_t third[] = {THIRD};
    struct fixture *fix = fix_new();
    struct sti_cluster_row first = {.topic = "t", .replicas = third, .replica_count = 1};
    struct sti_cluster_row second = {.topic = "t", .replicas = cl_self, .replica_count = 1};
    struct sti_cluster_row *rows[] = {&first, &second};
    struct flag done = {0};
    struct sti_cluster_change call = {.struct_size = sizeof call,
                                      .operation = STI_CLUSTER_MOVE,
                                      .rows = rows,
                                      .row_count = 2,
                                      .done = on_changed,
                                      .user = &done};

    *state = fix;
    cl_start(fix);
    cl_create(fix, "t", cl_second, 1);
    assert_int_equal(fix->vt->change_cluster(fix->self, &call, NULL), STI_OK);

    flag_wait(&done, 1);
    assert_int_equal(call.status, STI_OK);
    assert_int_equal(first.status, STI_OK);
    assert_int_equal(second.status, STI_E_STALE_EPOCH);
}

static size_t missing_count(struct broker *broker, uint64_t now_us)
{
    struct broker_missing_topics missing;
    const struct catalog_image *image = catalog_get(broker->catalog);
    broker_missing_topics_list(broker, NULL, image, now_us, &missing);
    catalog_unref(image);

    size_t count = 0;
    while (missing.names[count] != NULL) {
        count++;
    }
    return count;
}

static void test_missing_topics_are_bounded_and_expire(void **state)
{
    struct broker *broker = ((struct fixture *)*state)->self;
    const uint64_t second = 1000000;
    uint64_t now = 0;

    for (int i = 0; i < 25; i++) {
        now += i % 5 == 0 ? 15 * second : 1;
        broker_missing_topics_note(broker, "checked-in-bursts", now);
        assert_int_equal(missing_count(broker, now), 0);
    }

    now += 15 * second;
    for (int retry = 0; retry < 3; retry++, now += second) {
        for (int i = 0; i < 3 * BROKER_WANTED_MAX; i++) {
            char name[32];
            (void)snprintf(name, sizeof name, "missing-%d", i);
            broker_missing_topics_note(broker, name, now);
        }
    }
    assert_int_equal(missing_count(broker, now + 50 * second), BROKER_WANTED_MAX);
    assert_int_equal(missing_count(broker, now + 60 * second), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(test_missing_topics_are_bounded_and_expire, fix_setup,
                                        fix_teardown),
        cmocka_unit_test_setup_teardown(test_a_small_call_tells_its_size_first, fix_setup,
                                        fix_teardown),
        cmocka_unit_test_setup_teardown(test_a_large_call_leaves_the_thread_of_its_caller,
                                        fix_setup, fix_teardown),
        cmocka_unit_test_teardown(test_a_leader_without_the_listener_is_not_shown, fix_teardown),
        cmocka_unit_test_teardown(test_a_refused_row_does_not_fail_the_others, fix_teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
