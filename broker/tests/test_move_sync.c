/* test_move_sync.c -- the sync of a replica that remains after a move, and its report.
 *
 * Node 2 leads t-0, and the partition moves to this node. The broker runs on a virtual host.
 */
#include <stdlib.h>

#include "broker/partition/partition.h"
#include "cluster_fixture.h"
#include "virtual_cluster.h"

enum { MOMENT_US = 100000, RETRY_US = 1100000, HELD_MAX = 4 };

/* The syncs that the broker has begun, and the test has not ended. */
static struct {
    struct sti_storage plain;
    struct sti_storage_partition *store;
    struct sti_storage_sync *held[HELD_MAX];
    unsigned count;
} syncs;

static int hold_sync(struct sti_storage_partition *store, struct sti_storage_sync *op)
{
    assert_true(syncs.count < HELD_MAX);
    syncs.store = store;
    syncs.held[syncs.count++] = op;
    return STI_OK;
}

/* End the newest sync. */
static void end_sync(int status)
{
    assert_true(syncs.count > 0);
    struct sti_storage_sync *op = syncs.held[--syncs.count];

    if (status == STI_OK) {
        assert_int_equal(syncs.plain.sync(syncs.store, op), STI_OK);
    } else {
        op->done(op, status, NULL);
    }
    virtual_host_run(vh, MOMENT_US);
}

static int setup(void **state)
{
    struct fixture *fix = *state = virtual_cluster_new();

    syncs.plain = fix->fs->vtable;
    syncs.count = 0;
    fix->fs->vtable.sync = hold_sync;
    fix->fs->auto_sync = false;
    fix->conf.partitions.reopen_min_ms = 1000;
    return 0;
}

static void begin_move(struct fixture *fix)
{
    virtual_cluster_start(fix, CATALOG_LEVEL);
    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, cl_self, 1);
    virtual_host_run(vh, MOMENT_US);
}

static void join_isr(struct fixture *fix)
{
    cl_change_isr(fix, cl_second_self, 2);
    virtual_host_run(vh, MOMENT_US);
}

static bool is_moving(struct fixture *fix)
{
    uint8_t id[16];
    return cl_agreed(fix, id).target > 0;
}

/* A batch from the leader. */
struct copy {
    struct produce_call batch;
    struct sti_slice slice;
    struct sti_replica_append op;
    bool stored;
};

static void copy_done(struct sti_replica_append *op, int status, const struct sti_err *err)
{
    struct copy *copy = op->user;
    (void)err;

    assert_int_equal(status, STI_OK);
    copy->stored = true;
    free(copy->batch.bytes[0]);
}

static void copy_send(struct fixture *fix, struct copy *copy, int64_t offset, bool transactional)
{
    struct fake_replication_partition part = fake_replication_partition(fix->fr, "t", 0);

    produce_init(&copy->batch, STI_ACKS_QUORUM);
    produce_add(&copy->batch, "t", 0, 1, 10, 1000);
    uint8_t *bytes = copy->batch.bytes[0];
    size_t len = copy->batch.slices[0].len;
    sti_batch_number(bytes + STI_BATCH_PATCH_LEN, len, 7, 0, (int32_t)offset);
    sti_batch_set_transactional(bytes + STI_BATCH_PATCH_LEN, len, transactional);
    sti_batch_patch(bytes, offset, len, part.role.leader_epoch);

    copy->stored = false;
    copy->slice = sti_slice_borrow(bytes, len);
    copy->op = (struct sti_replica_append){.struct_size = sizeof copy->op,
                                           .leader_epoch = part.role.leader_epoch,
                                           .slices = &copy->slice,
                                           .slice_count = 1,
                                           .done = copy_done,
                                           .user = copy};
    assert_int_equal(part.ops->append(part.ctx, &copy->op), STI_OK);
    virtual_host_run(vh, MOMENT_US);
}

static void test_a_move_waits_for_one_sync_and_appends_do_not(void **state)
{
    struct fixture *fix = *state;
    struct copy copy;

    begin_move(fix);
    copy_send(fix, &copy, 0, /* transactional */ true);
    assert_true(copy.stored);
    assert_int_equal(syncs.count, 0);

    join_isr(fix);
    copy_send(fix, &copy, 1, /* transactional */ false);
    assert_true(copy.stored);
    assert_int_equal(syncs.count, 1);
    assert_true(is_moving(fix));

    end_sync(STI_OK);
    assert_false(is_moving(fix));
    assert_int_equal(syncs.count, 0);
}

/* The old replica will not be a second copy of this batch. */
static void test_a_transaction_is_synced_on_the_replica_that_remains_alone(void **state)
{
    struct fixture *fix = *state;
    struct copy copy;

    begin_move(fix);
    join_isr(fix);
    copy_send(fix, &copy, 0, /* transactional */ true);
    assert_false(copy.stored);

    end_sync(STI_OK);
    assert_true(copy.stored);
    end_sync(STI_OK);
}

static void test_a_failed_sync_or_report_is_repeated(void **state)
{
    struct fixture *fix = *state;

    begin_move(fix);
    join_isr(fix);
    end_sync(STI_E_DISK_FULL);
    assert_int_equal(syncs.count, 0); /* not in a busy loop */

    virtual_host_run(vh, RETRY_US);
    FAKE_SET(fix->fm, commit_status, STI_E_TIMED_OUT);
    end_sync(STI_OK);
    FAKE_SET(fix->fm, commit_status, STI_OK);
    assert_true(is_moving(fix));

    virtual_host_run(vh, RETRY_US);
    end_sync(STI_OK);
    assert_false(is_moving(fix));
}

static void test_a_sync_of_an_earlier_epoch_does_not_count(void **state)
{
    struct fixture *fix = *state;

    begin_move(fix);
    join_isr(fix);
    cl_change_isr(fix, cl_second, 1);
    join_isr(fix);

    end_sync(STI_OK);
    assert_true(is_moving(fix));
    end_sync(STI_OK);
    assert_false(is_moving(fix));
}

static void test_a_topic_in_memory_moves_without_a_sync(void **state)
{
    struct fixture *fix = *state;

    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    fix->fs->vtable.sync = NULL;
    begin_move(fix);
    join_isr(fix);
    assert_false(is_moving(fix));
}

/* ---- the mark `unsynced` --------------------------------------------------------------------- */

static void commit(struct fixture *fix, uint8_t *command, const size_t *len)
{
    struct sti_err err;
    uint64_t index;

    assert_int_equal(fake_metadata_commit(fix->fm, command, *len, &index, &err), STI_OK);
    free(command);
    virtual_host_run(vh, MOMENT_US);
}

static void set(struct fixture *fix, const char *key, const char *value)
{
    const struct catalog_setting setting = {.key = key, .value = value};
    uint8_t id[16];
    size_t len = 0;

    (void)cl_agreed(fix, id);
    const struct catalog_alter alter = {.id = id, .settings = &setting, .setting_count = 1};
    commit(fix, catalog_encode_alter(&alter, &len), &len);
}

static uint32_t unsynced(struct fixture *fix)
{
    uint8_t id[16];
    return cl_agreed(fix, id).unsynced;
}

static void test_a_leader_ends_its_mark_after_a_sync(void **state)
{
    struct fixture *fix = *state;

    virtual_cluster_start(fix, CATALOG_LEVEL);
    cl_create(fix, "t", cl_self, 1);
    virtual_host_run(vh, MOMENT_US);
    set(fix, "flush.policy", "commit");
    assert_int_equal(syncs.count, 1);

    end_sync(STI_E_IO);
    assert_int_equal(unsynced(fix), 1);

    virtual_host_run(vh, RETRY_US);
    end_sync(STI_OK);
    assert_int_equal(unsynced(fix), 0);
    assert_int_equal(syncs.count, 0);
}

/* This node follows t-0. Both replicas are marked, and the leader has not reported yet. */
static void begin_marked(struct fixture *fix)
{
    virtual_cluster_start(fix, CATALOG_LEVEL);
    cl_create(fix, "t", cl_second, 1);
    cl_move(fix, cl_second_self, 2);
    virtual_host_run(vh, MOMENT_US);
    join_isr(fix);
    end_sync(STI_OK); /* of a new replica */

    set(fix, "flush.policy", "commit");
    assert_int_equal(syncs.count, 0);
    assert_int_equal(unsynced(fix), 3);
}

static void report_of_leader(struct fixture *fix)
{
    uint8_t id[16];
    size_t len = 0;
    const struct catalog_report report = {.partition_epoch = cl_agreed(fix, id).epoch,
                                          .id = id,
                                          .node = SECOND,
                                          .incarnation = 100 + SECOND,
                                          .keeps_syncing = true};

    commit(fix, catalog_encode_synced(&report, 1, &len), &len);
}

static void assert_keeps_its_mark(struct fixture *fix, const char *key, const char *value)
{
    begin_marked(fix);
    set(fix, key, value);
    report_of_leader(fix);
    assert_int_equal(syncs.count, 0);
    assert_true(unsynced(fix) & 2);
}

static void test_a_replica_that_waits_for_no_sync_keeps_its_mark(void **state)
{
    assert_keeps_its_mark(*state, "flush.policy", "onroll");
}

static void test_a_replica_that_must_move_to_memory_keeps_its_mark(void **state)
{
    struct fixture *fix = *state;
    struct fake_storage *memory = fake_storage_new();

    memory->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    virtual_node_provide(vnode, "storage_memory", &memory->vtable.iface, memory);
    assert_keeps_its_mark(fix, "storage", "storage_memory");
    fix_stop(fix);
    fake_storage_free(memory);
}

/* Commits wait for the end of the mark, so it must not wait for such a move. */
static void test_a_replica_that_cannot_move_to_another_disk_ends_its_mark(void **state)
{
    struct fixture *fix = *state;

    begin_marked(fix);
    set(fix, "storage", "disk2");
    report_of_leader(fix);
    end_sync(STI_OK);
    assert_int_equal(unsynced(fix), 0);
}

static void test_a_follower_syncs_only_after_the_report_of_its_leader(void **state)
{
    struct fixture *fix = *state;

    begin_marked(fix);
    report_of_leader(fix);
    assert_int_equal(unsynced(fix), 2);

    end_sync(STI_OK);
    assert_int_equal(unsynced(fix), 0);
}

static void test_a_replica_in_memory_keeps_its_mark(void **state)
{
    struct fixture *fix = *state;

    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    virtual_cluster_start(fix, CATALOG_LEVEL);
    cl_create(fix, "t", cl_self, 1);
    virtual_host_run(vh, MOMENT_US);
    set(fix, "flush.policy", "commit");
    assert_int_equal(unsynced(fix), 1);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, virtual_cluster_teardown)
    const struct CMUnitTest tests[] = {
        TEST(a_move_waits_for_one_sync_and_appends_do_not),
        TEST(a_transaction_is_synced_on_the_replica_that_remains_alone),
        TEST(a_failed_sync_or_report_is_repeated),
        TEST(a_sync_of_an_earlier_epoch_does_not_count),
        TEST(a_topic_in_memory_moves_without_a_sync),
        TEST(a_leader_ends_its_mark_after_a_sync),
        TEST(a_replica_that_waits_for_no_sync_keeps_its_mark),
        TEST(a_replica_that_must_move_to_memory_keeps_its_mark),
        TEST(a_replica_that_cannot_move_to_another_disk_ends_its_mark),
        TEST(a_follower_syncs_only_after_the_report_of_its_leader),
        TEST(a_replica_in_memory_keeps_its_mark),
    };
    return cmocka_run_group_tests_name("broker_move_sync", tests, NULL, NULL);
}
