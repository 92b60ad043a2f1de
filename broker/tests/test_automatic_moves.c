/* test_automatic_moves.c -- when the controller starts a repair, on a virtual clock.
 *
 * The broker is the controller of six nodes. Nodes 2, 3 and 4 have the replicas of the topic "t",
 * and node 2 leads. test_planner.c has the rules that need no clock.
 */
#include <stdlib.h>
#include <string.h>

#include "broker/cluster/cluster.h"
#include "broker/cluster/repair.h"
#include "cluster_fixture.h"
#include "virtual_cluster.h"

enum {
    FOURTH = 4,
    LAST_NODE = 6,
    PARTITIONS_MAX = 2 * LAST_NODE + 1,
    AFTER_S = 100, /* broker.repair_after_ms */
    MARGIN_S = 4   /* the controller checks once a second, and must collect reports */
};

static uint8_t topic_id[] = "0123456789abcdef";

static void lead(struct fixture *fix, uint64_t term)
{
    fix->fm->fsm->leadership(fix->fm->fsm_ctx, true, term);
}

static void commit(struct fixture *fix, uint8_t *command, const size_t *len)
{
    struct sti_err err;
    uint64_t index;

    assert_int_equal(fake_metadata_commit(fix->fm, command, *len, &index, &err), STI_OK);
    free(command);
}

/* Let every other node report an empty disk, and a small replica of each partition. */
static void set_reports(struct fixture *fix, int32_t partitions)
{
    static char storage[] = "storage_mmap";
    static Streamit__Internal__DiskSpace disk = STREAMIT__INTERNAL__DISK_SPACE__INIT;
    static Streamit__Internal__DiskSpace *disks = &disk;
    static Streamit__Internal__SpaceResponse report = STREAMIT__INTERNAL__SPACE_RESPONSE__INIT;
    static uint8_t ids[PARTITIONS_MAX][16];
    static int32_t indexes[PARTITIONS_MAX];
    static uint64_t sizes[PARTITIONS_MAX];
    static protobuf_c_boolean behind[PARTITIONS_MAX];

    disk.storage = storage;
    disk.total_bytes = disk.free_bytes = 1 << 30;
    report.disks = &disks;
    report.n_disks = 1;

    for (int32_t i = 0; i < partitions; i++) {
        memcpy(ids[i], topic_id, sizeof ids[i]);
        indexes[i] = i;
        sizes[i] = 1000;
    }
    report.topic_ids = (ProtobufCBinaryData){.len = 16 * (size_t)partitions, .data = (void *)ids};
    report.partitions = indexes;
    report.sizes = sizes;
    report.behind = behind;
    report.n_partitions = report.n_sizes = report.n_behind = (size_t)partitions;

    for (int32_t node = SECOND; node <= LAST_NODE; node++) {
        fix->fp->reports[node] = &report.base;
    }
}

static void create_topic(struct fixture *fix, int32_t partitions)
{
    int32_t replicas[3 * PARTITIONS_MAX];
    for (int32_t i = 0; i < 3 * partitions; i++) {
        replicas[i] = SECOND + i % 3;
    }

    const struct catalog_create topic = {.name = "t",
                                         .id = topic_id,
                                         .partitions = partitions,
                                         .replication = 3,
                                         .replicas = replicas};
    size_t len;
    commit(fix, catalog_encode_create(&topic, &len), &len);
}

static int setup_with(void **state, int32_t partitions)
{
    struct fixture *fix = *state = virtual_cluster_new();

    fix->conf.cluster.repair_after_ms = AFTER_S * 1000;
    set_reports(fix, partitions);
    cl_start(fix);
    for (int32_t node = SECOND; node <= LAST_NODE; node++) {
        cl_join(fix, node);
    }

    create_topic(fix, partitions);
    lead(fix, 1);
    return 0;
}

static int setup(void **state)
{
    return setup_with(state, 1);
}

static int setup_many(void **state)
{
    return setup_with(state, PARTITIONS_MAX);
}

/* Let time pass. @return true if t-0 is being repaired then */
static bool is_repaired_after(struct fixture *fix, uint64_t seconds)
{
    uint8_t id[16];

    virtual_host_run(vh, seconds * 1000000);
    return cl_agreed(fix, id).move_reason == CATALOG_MOVE_REPAIR;
}

static void assert_repair_starts_in(struct fixture *fix, uint64_t seconds)
{
    assert_false(is_repaired_after(fix, seconds - MARGIN_S));
    assert_true(is_repaired_after(fix, 2 * MARGIN_S));
}

static void test_a_repair_starts_after_repair_after_ms(void **state)
{
    cl_fence(*state, THIRD);
    assert_repair_starts_in(*state, AFTER_S);
}

static void test_an_outage_pauses_the_timers_and_does_not_reset_them(void **state)
{
    enum { BEFORE_S = 40 };
    size_t len;

    cl_fence(*state, THIRD);
    assert_false(is_repaired_after(*state, BEFORE_S));

    cl_fence(*state, FOURTH);
    assert_false(is_repaired_after(*state, 3 * AFTER_S));

    commit(*state, catalog_encode_node(FOURTH, 0, CATALOG_UNFENCE, 1, &len), &len);
    assert_repair_starts_in(*state, AFTER_S - BEFORE_S);
}

/* Another controller may have seen the replica in sync between the two terms. */
static void test_the_timers_start_again_in_a_new_term(void **state)
{
    cl_fence(*state, THIRD);
    assert_false(is_repaired_after(*state, AFTER_S / 2));

    lead(*state, 3);
    assert_repair_starts_in(*state, AFTER_S);
}

static void test_a_repair_waits_as_long_after_the_move_of_an_operator(void **state)
{
    cl_fence(*state, THIRD);
    assert_false(is_repaired_after(*state, AFTER_S - MARGIN_S));

    /* The controller knows the age of a move only roughly, and plans less often while it waits. */
    cl_move(*state, (const int32_t[]){SECOND, FOURTH, THIRD}, 3);
    assert_false(is_repaired_after(*state, AFTER_S - 1));
    assert_true(is_repaired_after(*state, AFTER_S / 5));
}

static void test_no_repair_starts_while_the_option_is_0(void **state)
{
    struct fixture *fix = *state;

    broker_repair_reload(fix->self, 0);
    cl_fence(fix, THIRD);
    assert_false(is_repaired_after(fix, 2 * AFTER_S));

    broker_repair_reload(fix->self, AFTER_S * 1000);
    assert_true(is_repaired_after(fix, MARGIN_S));
}

static void test_two_partitions_for_each_node_are_copied_at_once(void **state)
{
    struct fixture *fix = *state;
    size_t len;

    /* A copy to this node would fail with the fakes, and a move that is stuck does not count. */
    commit(fix, catalog_encode_node(SELF, 0, CATALOG_DRAIN, 1, &len), &len);
    cl_fence(fix, THIRD);
    assert_true(is_repaired_after(fix, 2 * AFTER_S));

    const struct catalog_image *image = catalog_get(((struct broker *)fix->self)->catalog);
    const struct catalog_topic *topic = catalog_find(image, "t");
    int moving = 0;
    for (int32_t i = 0; i < topic->partition_count; i++) {
        moving += topic->partitions[i].target > 0;
    }
    catalog_unref(image);
    assert_int_equal(moving, 2 * LAST_NODE);
}

#define TEST_AFTER(setup, test)                                                                    \
    cmocka_unit_test_setup_teardown(test, setup, virtual_cluster_teardown)
#define TEST(test) TEST_AFTER(setup, test)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(test_a_repair_starts_after_repair_after_ms),
        TEST(test_an_outage_pauses_the_timers_and_does_not_reset_them),
        TEST(test_the_timers_start_again_in_a_new_term),
        TEST(test_a_repair_waits_as_long_after_the_move_of_an_operator),
        TEST(test_no_repair_starts_while_the_option_is_0),
        TEST_AFTER(setup_many, test_two_partitions_for_each_node_are_copied_at_once),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
