/* test_default_flush.c -- the default flush.policy: who waits for which sync, and the journal. */
#include <stdlib.h>
#include <time.h>

#include "cluster_fixture.h"

static int setup(void **state)
{
    struct fixture *fix = fix_new();
    struct broker_conf defaults;

    fix_conf_defaults(&defaults);
    fix->conf.defaults.flush_policy = defaults.defaults.flush_policy;
    *state = fix;
    return 0;
}

static void commit(struct fixture *fix, uint8_t *command, size_t len)
{
    struct sti_err err;
    uint64_t index;

    assert_non_null(command);
    assert_int_equal(fake_metadata_commit(fix->fm, command, len, &index, &err), STI_OK);
    free(command);
}

/* The process of another node registers, or registers again. */
static void join(struct fixture *fix, int32_t id, uint32_t level, bool syncs)
{
    const struct catalog_node node = {.id = id,
                                      .disk_id = {(uint8_t)id},
                                      .incarnation = 100 + (uint64_t)id,
                                      .level = level,
                                      .syncs = syncs,
                                      .address = "",
                                      .rack = "",
                                      .version = ""};
    size_t len = 0;
    uint8_t *command = catalog_encode_register(&(struct catalog_register){.node = &node}, &len);
    commit(fix, command, len);
}

static void finalize(struct fixture *fix, uint32_t level)
{
    size_t len = 0;
    uint8_t *command = catalog_encode_level(level, &len);
    commit(fix, command, len);
}

/* Create t-0. This node leads it, and the second node follows. */
static void create_replicated(struct fixture *fix, const struct catalog_setting *setting)
{
    const struct catalog_create create = {.name = "t",
                                          .id = (const uint8_t *)"0123456789abcdef",
                                          .partitions = 1,
                                          .replication = 2,
                                          .replicas = cl_self_second,
                                          .settings = setting,
                                          .setting_count = setting != NULL};
    size_t len = 0;
    uint8_t *command = catalog_encode_create(&create, &len);

    commit(fix, command, len);
    fix_wait_idle(fix);
}

static bool has_durable_ends(struct fixture *fix)
{
    return fake_replication_partition(fix->fr, "t", 0).role.durable_ends;
}

/* The timeout of the test ends the wait. */
static void wait_durable_ends(struct fixture *fix, bool durable)
{
    while (has_durable_ends(fix) != durable) {
        nanosleep(&(struct timespec){.tv_nsec = 200000}, NULL);
    }
}

static void expect_wait_for_own_sync(struct fixture *fix)
{
    struct produce_call p;

    produce_init(&p, STI_ACKS_LEADER);
    produce_add(&p, "t", 0, 1, 10, 0);
    produce_send(fix, &p);
    fix_wait_metric(fix, "streamit_produce_acks_waiting", 1);
    assert_int_equal(flag_get(&p.done), 0);

    fake_storage_sync(fix->fs, "t", 0);
    produce_wait(&p);
    assert_int_equal(p.rows[0].status, STI_OK);
    assert_int_equal(p.rows[0].replicas_synced, 1);
    produce_fini(&p);
}

static void test_an_older_topic_gets_the_default(void **state)
{
    struct fixture *fix = *state;
    int32_t policy = fix->conf.defaults.flush_policy;

    fix->conf.defaults.flush_policy = STI_FLUSH_ONROLL;
    cl_start_alone(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);
    fix_stop(fix);

    fix->conf.defaults.flush_policy = policy;
    cl_start_alone(fix);
    assert_int_equal(fake_storage_settings(fix->fs).flush_policy, STI_FLUSH_COMMIT);
    assert_true(has_durable_ends(fix));
    expect_wait_for_own_sync(fix);
}

/* A follower with another default would never report a sync. */
static void test_a_leader_waits_only_for_followers_that_sync(void **state)
{
    struct fixture *fix = *state;

    cl_start_alone(fix);
    join(fix, SECOND, CATALOG_LEVEL, /* syncs */ false);
    create_replicated(fix, NULL);
    assert_false(has_durable_ends(fix));
    expect_wait_for_own_sync(fix);

    join(fix, SECOND, CATALOG_LEVEL, /* syncs */ true);
    wait_durable_ends(fix, true);
    join(fix, SECOND, CATALOG_LEVEL, /* syncs */ false);
    wait_durable_ends(fix, false);
}

static void test_a_stored_policy_binds_every_follower(void **state)
{
    struct fixture *fix = *state;

    cl_start_alone(fix);
    join(fix, SECOND, CATALOG_LEVEL, /* syncs */ false);
    create_replicated(fix, &(struct catalog_setting){.key = "flush.policy", .value = "commit"});
    assert_true(has_durable_ends(fix));
}

static void test_an_append_that_waits_for_its_sync_may_use_the_journal(void **state)
{
    struct fixture *fix = *state;

    cl_start_alone(fix);
    cl_create(fix, "t", cl_self, 1);
    expect_wait_for_own_sync(fix);
    assert_true(fake_storage_get(fix->fs, &fix->fs->append_flags) & STI_APPEND_MAY_JOURNAL);
}

/* Such an engine refuses any other policy, and sends no event for a sync. */
static void test_the_default_yields_on_storage_that_cannot_sync(void **state)
{
    struct fixture *fix = *state;

    fix->fs->vtable.iface.caps &= ~(uint64_t)STI_STORAGE_DURABLE;
    fix_start(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fake_storage_settings(fix->fs).flush_policy, STI_FLUSH_ONROLL);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);

    assert_int_equal(fix_alter(fix, "t", -1, "flush.policy", "commit"), STI_E_UNSUPPORTED);
    assert_int_equal(fix_alter(fix, "t", -1, "flush.ms", "1000"), STI_E_UNSUPPORTED);
    assert_int_equal(fix_alter(fix, "t", 2, NULL, NULL), STI_OK);
}

/* replication_isr would move its watermark too early, and the append would wait forever. */
static void test_a_sync_before_the_end_of_its_append(void **state)
{
    struct fixture *fix = *state;

    fix->fs->auto_sync = true;
    cl_start_alone(fix);
    assert_int_equal(fix_create(fix, "t", 1, NULL, NULL), STI_OK);
    assert_int_equal(fix_produce(fix, "t", 0, 1), 0);

    fix_wait_idle(fix);
    assert_int_equal(fix->fr->synced_ahead, 0);
}

/* Move topic t to a durable storage. Only the second node has a replica, so no report
 * ends a mark. @return whether that replica is marked as unsynced */
static bool is_marked_by_a_move(struct fixture *fix, bool durable)
{
    struct fake_storage *other = fake_storage_new();
    const struct catalog_setting storage = {.key = "storage", .value = "other"};
    const struct catalog_create create = {.name = "t",
                                          .id = (const uint8_t *)"0123456789abcdef",
                                          .partitions = 1,
                                          .replication = 1,
                                          .replicas = cl_second,
                                          .settings = &storage,
                                          .setting_count = 1};
    uint8_t id[16];
    size_t len = 0;

    other->vtable.iface.caps &= durable ? UINT64_MAX : ~(uint64_t)STI_STORAGE_DURABLE;
    test_host_provide(fix->th, "other", &other->vtable.iface, other);
    cl_start_alone(fix);
    finalize(fix, CATALOG_LEVEL);
    join(fix, SECOND, CATALOG_LEVEL, /* syncs */ true);
    uint8_t *command = catalog_encode_create(&create, &len);
    commit(fix, command, len);
    assert_int_equal(cl_agreed(fix, id).unsynced, 0);

    assert_int_equal(fix_alter(fix, "t", -1, "storage", "storage_mmap"), STI_OK);
    bool is_marked = cl_agreed(fix, id).unsynced != 0;
    fix_stop(fix);
    fake_storage_free(other);
    return is_marked;
}

static void test_a_move_out_of_memory_marks_the_replicas(void **state)
{
    assert_true(is_marked_by_a_move(*state, /* durable */ false));
}

static void test_a_move_between_disks_marks_no_replica(void **state)
{
    assert_false(is_marked_by_a_move(*state, /* durable */ true));
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(an_older_topic_gets_the_default),
        TEST(a_leader_waits_only_for_followers_that_sync),
        TEST(a_stored_policy_binds_every_follower),
        TEST(an_append_that_waits_for_its_sync_may_use_the_journal),
        TEST(a_sync_before_the_end_of_its_append),
        TEST(the_default_yields_on_storage_that_cannot_sync),
        TEST(a_move_out_of_memory_marks_the_replicas),
        TEST(a_move_between_disks_marks_no_replica),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
