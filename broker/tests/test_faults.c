/* test_faults.c -- failed replicas are reported to the cluster, and recover. */
#include <stdlib.h>
#include <string.h>

#include "cluster_fixture.h"

static int setup_two(void **state)
{
    struct fixture *fix = fix_new();

    *state = fix;
    fix->conf.partitions.reopen_min_ms = 1;
    cl_start(fix);
    cl_create(fix, "t", cl_self, 1);
    assert_int_equal(fix_produce(fix, "t", 0, 5), 0);

    cl_move(fix, cl_self_second, 2);
    fix_settle(fix, "t", 0);
    return 0;
}

/* This node leads t-0, and node 2 is in sync as well. */
static int setup(void **state)
{
    (void)setup_two(state);
    cl_in_sync(*state, cl_self_second, 2);
    fix_settle(*state, "t", 0);
    return 0;
}

/* The other one leads, and this node is not in sync any more. */
static void expect_other(struct fixture *fix)
{
    cl_wait_leader(fix, SECOND);
    struct sti_partition_info info = fix_partition(fix, "t", 0);
    assert_int_equal(info.isr_count, 1);
}

/* A corrupt replica would refuse appends for ever. The other one leads, and this one is copied
 * again. */
static void test_damage(void **state)
{
    struct fixture *fix = *state;

    fake_storage_corrupt(fix->fs, "t", 0);
    expect_other(fix);
    fake_storage_wait(fix->fs, &fix->fs->creates, 2);
    fix_wait_idle(fix);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 0);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.leader, SECOND);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 0);
}

/* The log of the last replica in sync is not thrown away: what can be read is served. */
static void test_corruption_without_another(void **state)
{
    struct fixture *fix = *state;
    struct fetch_call f;
    unsigned proposals = fix->fm->proposals;

    fake_storage_corrupt(fix->fs, "t", 0);
    fix_wait_metric(fix, "streamit_partitions_offline", 1);
    fix_settle(fix, "t", 0);
    fix_settle(fix, "t", 0);
    assert_int_equal(fix->fm->proposals, proposals + 1); /* once */

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);
    assert_int_equal(f.rows[0].status, STI_OK);
    assert_int_equal(f.rows[0].next_offset, 5);

    fetch_fini(&f);
}

/* A read of corrupted data gets a retriable error if another replica can take over. */
static int read_corruption(struct fixture *fix)
{
    struct fetch_call f;

    FAKE_SET(fix->fs, read_status, STI_E_DATA_LOSS);
    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 0);
    fetch_send(fix, &f);
    fetch_wait(&f);

    int status = f.rows[0].status;
    fetch_fini(&f);
    return status;
}

static void test_read_corruption(void **state)
{
    assert_int_equal(read_corruption(*state), STI_E_UNAVAILABLE);
}

static void test_read_corruption_without_another(void **state)
{
    assert_int_equal(read_corruption(*state), STI_E_DATA_LOSS);
}

/* After a failed write the log is read again. Meanwhile another replica leads. */
static void test_poisoned(void **state)
{
    struct fixture *fix = *state;

    fake_storage_fail(fix->fs, "t", 0);
    expect_other(fix);
    fix_wait_metric(fix, "streamit_partitions_reopened_total", 1);
    fix_settle(fix, "t", 0);
    assert_int_equal(fake_replication_partition(fix->fr, "t", 0).role.leader, SECOND);
    assert_int_equal(fake_storage_check_dense(fix->fs, "t", 0), 5); /* nothing was thrown away */
}

static void test_a_full_disk(void **state)
{
    struct fixture *fix = *state;
    struct produce_call p;

    FAKE_SET(fix->fs, append_status, STI_E_DISK_FULL);
    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_send(fix, &p);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_E_UNAVAILABLE); /* the producer retries */

    produce_fini(&p);
    expect_other(fix);
    assert_int_equal(test_host_metric(fix->th, "streamit_partitions_offline", NULL), 0);
}

/* Acknowledged records are gone after a start. This node must not lead with what is left. */
static void test_lost_while_down(void **state)
{
    struct fixture *fix = *state;

    fix_produce(fix, "t", 0, 5);
    fix_stop(fix);
    fake_storage_cut(fix->fs, "t", 0, 5);
    cl_start(fix);
    expect_other(fix);

    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);
    assert_int_equal(part.role.high_watermark, 5);
}

/* The same while the node runs: the offsets of the lost records may be given again only in another
 * epoch, since a replica may have the old ones. */
static void test_lost_at_a_reopening(void **state)
{
    struct fixture *fix = *state;
    int32_t epoch = fix_leader(fix, "t", 0, NULL);

    fix_produce(fix, "t", 0, 5);
    fake_storage_cut(fix->fs, "t", 0, 5);
    fake_storage_fail(fix->fs, "t", 0);
    fix_wait_metric(fix, "streamit_partitions_reopened_total", 1);
    fix_settle(fix, "t", 0);
    assert_true(fix_leader(fix, "t", 0, NULL) > epoch);
}

/* One command creates a topic whose replicas all fail. Their reports leave room for others. */
static void test_reports_in_flight_are_limited(void **state)
{
    enum { PARTITIONS = 100, IN_FLIGHT_MAX = 64 };
    struct fixture *fix = *state;
    int32_t replicas[PARTITIONS];

    for (int i = 0; i < PARTITIONS; i++) {
        replicas[i] = SELF;
    }

    const struct catalog_create topic = {.name = "wide",
                                         .id = (const uint8_t *)"a wide topic, id",
                                         .partitions = PARTITIONS,
                                         .replication = 1,
                                         .replicas = replicas};
    struct sti_err err;
    uint64_t index;
    size_t len = 0;
    FAKE_SET(fix->fs, open_status, STI_E_INVALID_ARGUMENT); /* which is not retried */
    FAKE_SET(fix->fm, hold, true);

    uint8_t *command = catalog_encode_create(&topic, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
    fix_wait_idle(fix);

    for (int i = 0; i < PARTITIONS; i++) {
        fix_settle(fix, "wide", i);
    }

    assert_int_equal(fake_metadata_release(fix->fm), IN_FLIGHT_MAX);
    assert_int_equal(test_host_logged(fix->th, "replica_reported"), PARTITIONS);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(damage),
        cmocka_unit_test_setup_teardown(test_corruption_without_another, setup_two, fix_teardown),
        TEST(read_corruption),
        cmocka_unit_test_setup_teardown(test_read_corruption_without_another, setup_two,
                                        fix_teardown),
        TEST(poisoned),
        TEST(a_full_disk),
        TEST(lost_while_down),
        TEST(lost_at_a_reopening),
        TEST(reports_in_flight_are_limited),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
