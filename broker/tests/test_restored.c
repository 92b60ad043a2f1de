/* test_restored.c -- leader epochs in a cluster whose nodes start from copies of their folders.
 *
 * The broker runs on a virtual host. test_epochs.c has the cases of a standalone node.
 */
#include "broker/cluster/cluster.h"
#include "cluster_fixture.h"
#include "virtual_cluster.h"

enum {
    MOMENT_US = 500000,
    ELECTIONS_MAX = 1000, /* that the cluster has had since the backup */
    FAR_EPOCH = 90000
};

static int setup(void **state)
{
    struct fixture *fix = *state = virtual_cluster_new();

    virtual_cluster_start(fix, CATALOG_LEVEL);
    cl_create(fix, "t", cl_self, 1);
    fix_produce(fix, "t", 0, 10);
    return 0;
}

static int32_t leader_epoch(struct fixture *fix)
{
    uint8_t id[16];
    return cl_agreed(fix, id).leader_epoch;
}

static bool serves(struct fixture *fix)
{
    return broker_node_check_serving(fix->self, NULL) == STI_OK;
}

static void restart(struct fixture *fix, int32_t last_end, int32_t controller)
{
    fix_stop(fix);
    FAKE_SET(fix->fm, leader, controller);
    fix->node.last_end = last_end;
    fix->node.incarnation++;
    fix->lazy = true;
    fix_start(fix);
    virtual_host_run(vh, MOMENT_US);
}

static void test_a_restored_controller_skips_the_epochs_since_the_backup(void **state)
{
    struct fixture *fix = *state;

    restart(fix, STI_END_COPIED, SELF);
    assert_true(serves(fix));
    int32_t epoch = leader_epoch(fix);
    assert_true(epoch > ELECTIONS_MAX);

    restart(fix, STI_END_ORDERLY, SELF);
    assert_in_range(leader_epoch(fix), epoch, epoch + 2);
}

static void test_a_restore_is_remembered_until_the_node_has_joined(void **state)
{
    struct fixture *fix = *state;

    restart(fix, STI_END_COPIED, /* controller */ -1);
    assert_false(serves(fix));

    restart(fix, STI_END_ORDERLY, SELF);
    assert_true(serves(fix));
    assert_true(leader_epoch(fix) > ELECTIONS_MAX);
}

static void test_one_restored_node_leaves_the_epochs_of_a_running_cluster(void **state)
{
    struct fixture *fix = *state;

    restart(fix, STI_END_COPIED, SECOND);
    fake_peer_state(fix->fp, SECOND, STI_PEER_UP, 100 + SECOND);
    virtual_host_run(vh, MOMENT_US);

    assert_true(serves(fix));
    assert_in_range(leader_epoch(fix), 0, 2);
}

/* That controller may be a copy too, and has not raised the epochs yet. */
static void test_a_restored_node_waits_for_a_controller_that_has_not_registered(void **state)
{
    struct fixture *fix = *state;

    restart(fix, STI_END_COPIED, SECOND);
    fake_peer_state(fix->fp, SECOND, STI_PEER_UP, 999);
    virtual_host_run(vh, MOMENT_US);
    assert_false(serves(fix));

    virtual_host_run(vh, broker_session_us(fix->self));
    assert_true(serves(fix));
    assert_true(leader_epoch(fix) > ELECTIONS_MAX);
}

/* Fetch from offset 5. @return the status; *diverging_offset is that of the response */
static int fetch(struct fixture *fix, int32_t last_epoch, int64_t *diverging_offset)
{
    struct fetch_call f;

    fetch_init(&f, 0);
    fetch_add(&f, "t", 0, 5);
    f.rows[0].last_epoch = last_epoch;
    fetch_send(fix, &f);
    fetch_wait(&f);

    *diverging_offset = f.rows[0].diverging_offset;
    int status = f.rows[0].status;
    fetch_fini(&f);
    return status;
}

/* The reader may come from the next leader, of which this node has not heard yet. */
static void test_only_a_confirmed_leader_sends_a_reader_of_a_later_epoch_back(void **state)
{
    struct fixture *fix = *state;
    struct broker *broker = fix->self;
    int64_t offset;

    cl_move(fix, cl_self_second, 2);
    cl_in_sync(fix, cl_self_second, 2);
    virtual_host_run(vh, MOMENT_US);
    assert_int_equal(fetch(fix, FAR_EPOCH, &offset), STI_E_UNKNOWN_EPOCH);
    assert_int_equal(fetch(fix, FAR_EPOCH, &offset), STI_E_UNKNOWN_EPOCH);

    virtual_host_run(vh, broker_session_us(broker) + MOMENT_US);
    assert_int_not_equal(fetch(fix, FAR_EPOCH, &offset), STI_OK);

    broker_record_contact(broker, sti_now_us(&fix->host));
    assert_int_equal(fetch(fix, FAR_EPOCH, &offset), STI_OK);
    assert_int_equal(offset, 0);

    /* That says nothing about an epoch that may have begun since. */
    assert_int_equal(fetch(fix, leader_epoch(fix) + 1, &offset), STI_E_UNKNOWN_EPOCH);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, virtual_cluster_teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_restored_controller_skips_the_epochs_since_the_backup),
        TEST(a_restore_is_remembered_until_the_node_has_joined),
        TEST(one_restored_node_leaves_the_epochs_of_a_running_cluster),
        TEST(a_restored_node_waits_for_a_controller_that_has_not_registered),
        TEST(only_a_confirmed_leader_sends_a_reader_of_a_later_epoch_back),
    };
    return cmocka_run_group_tests_name("broker_restored", tests, NULL, NULL);
}
