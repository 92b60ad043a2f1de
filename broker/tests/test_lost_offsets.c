/* test_lost_offsets.c -- commits of the group "g" whose records the log of t-0 has lost. */
#include "broker/groups/shard.h"
#include "transaction_fixture.h"

enum { KEPT = 10, READ = 12 }; /* the log ends at READ before the loss, and at KEPT after it */

static void produce(struct fixture *fix, int records)
{
    for (int i = 0; i < records; i++) {
        (void)fix_produce(fix, "t", 0, 1);
    }
}

static int setup_read(void **state)
{
    int rc = setup(state);

    assert_int_equal(fix_create(*state, "t", 1, NULL, NULL), STI_OK);
    produce(*state, READ);
    return rc;
}

/* Stop the node, and let its log end at `end`. The next start raises the leader epochs. */
static void crash(struct fixture *fix, int64_t end)
{
    fix_stop(fix);
    fake_storage_cut(fix->fs, "t", 0, end);
    fix->node.last_end = STI_END_POWER_LOST;
}

static void restart_at(struct fixture *fix, int64_t end)
{
    crash(fix, end);
    fix_start(fix);
}

/* Commit an offset, lose the records from KEPT on, and write past it. @return the group's offset */
static int64_t after_loss(struct fixture *fix, int64_t offset)
{
    assert_int_equal(commit(fix, NULL, 0, offset), STI_OK);
    restart_at(fix, KEPT);
    produce(fix, 5);
    return committed(fix, 0);
}

static void a_commit_moves_back_only_if_its_records_are_lost(void **state)
{
    assert_int_equal(after_loss(*state, READ), KEPT);
    assert_int_equal(after_loss(*state, KEPT + 1), KEPT);
    assert_int_equal(after_loss(*state, KEPT), KEPT);
    assert_int_equal(after_loss(*state, KEPT - 1), KEPT - 1);
}

static void further_restarts_change_nothing(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(commit(fix, NULL, 0, READ), STI_OK);
    restart_at(fix, KEPT);
    produce(fix, 5);
    restart_at(fix, KEPT + 3);
    produce(fix, 5);
    assert_int_equal(committed(fix, 0), KEPT);

    fix->node.last_end = STI_END_ORDERLY;
    fix_restart(fix);
    assert_int_equal(committed(fix, 0), KEPT);

    /* The same offset means the new records now. */
    assert_int_equal(commit(fix, NULL, 0, READ), STI_OK);
    restart_at(fix, KEPT + 8);
    assert_int_equal(committed(fix, 0), READ);
}

static void a_commit_beyond_the_log_end_stays(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(commit(fix, NULL, 0, READ + 1), STI_OK);
    restart_at(fix, READ);
    assert_int_equal(committed(fix, 0), READ + 1);
}

static void a_commit_in_a_transaction_moves_back(void **state)
{
    struct fixture *fix = *state;

    for (int ends_before = 0; ends_before < 2; ends_before++) {
        struct producer p = start(fix, "a", 0);
        struct offsets o;

        offsets_init(&o, STI_GROUP_COMMIT, "g", NULL);
        offsets_add(&o, "t", 0, READ);
        o.call.transaction = &p.t;
        o.call.request = &p.request;
        assert_int_equal(offsets_run(fix, &o), STI_OK);

        if (ends_before) {
            assert_int_equal(end(fix, &p, true), STI_OK);
        }
        restart_at(fix, KEPT);
        produce(fix, 5);
        if (!ends_before) {
            assert_int_equal(end(fix, &p, true), STI_OK);
        }
        virtual_host_run(vh, TICK_US);
        assert_int_equal(committed(fix, 0), KEPT);
    }
}

static void every_reader_of_the_commit_sees_the_loss(void **state)
{
    struct fixture *fix = *state;
    int32_t epoch = fix_leader(fix, "t", 0, NULL);
    struct offsets o;
    struct reader r;

    assert_int_equal(commit(fix, NULL, 0, READ), STI_OK);
    restart_at(fix, KEPT);
    produce(fix, 5);

    assert_int_equal(operate(fix, &o, STI_GROUP_DESCRIBE), STI_OK);
    assert_int_equal(o.out[0].offset, KEPT);
    assert_int_equal(o.out[0].lag_records, 5);

    assert_int_equal(committed(fix, 0), KEPT);

    /* A member that polls finds the loss in its first fetch, by this epoch. */
    reader_init(&r, "g", "t");
    reader_await(fix, &r, 1);
    assert_int_equal(r.rows[0].offset, READ);
    assert_int_equal(r.rows[0].last_epoch, epoch);

    offsets_init(&o, STI_GROUP_OFFSETS, "g", NULL);
    o.call.flags = STI_GROUP_KAFKA;
    o.call.rows = NULL;
    o.call.member_epoch = -1;
    assert_int_equal(offsets_run(fix, &o), STI_OK);
    assert_int_equal(o.out[0].offset, KEPT);
}

static void an_offline_partition_does_not_block_the_group(void **state)
{
    struct fixture *fix = *state;

    assert_int_equal(commit(fix, NULL, 0, READ), STI_OK);
    crash(fix, KEPT);
    fake_storage_lose(fix->fs, "t", 0);
    fix_start(fix);
    assert_int_equal(committed(fix, 0), READ);
}

#define TEST_READ(name) cmocka_unit_test_setup_teardown(name, setup_read, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST_READ(a_commit_moves_back_only_if_its_records_are_lost),
        TEST_READ(further_restarts_change_nothing),
        TEST_READ(a_commit_beyond_the_log_end_stays),
        TEST_READ(a_commit_in_a_transaction_moves_back),
        TEST_READ(every_reader_of_the_commit_sees_the_loss),
        TEST_READ(an_offline_partition_does_not_block_the_group),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
