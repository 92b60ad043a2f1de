/* test_ids.c -- producer IDs: none is allocated twice, and few calls wait for a block. */
#include <stdlib.h>
#include <string.h>

#include "broker/partition/producers/producers.h"
#include "cluster_fixture.h"
#include "kernel/services/executor.h"

struct id_call {
    struct sti_init_producer call;
    struct flag done;
};

static void id_done(struct sti_init_producer *call)
{
    flag_raise(&((struct id_call *)call->user)->done);
}

static void id_send(struct fixture *fix, struct id_call *c)
{
    struct sti_err err;
    *c = (struct id_call){
        .call = {.struct_size = sizeof c->call, .producer_epoch = -1, .done = id_done, .user = c}};
    assert_int_equal(fix->vt->init_producer(fix->self, &c->call, &err), STI_OK);
}

/* @return the id, which is larger than all before it */
static int64_t id_get(struct fixture *fix)
{
    struct id_call c;

    id_send(fix, &c);
    flag_wait(&c.done, 1);
    assert_int_equal(c.call.status, STI_OK);
    assert_int_equal(c.call.producer_epoch, 0);
    return c.call.producer_id;
}

/* The broker's wall clock. */
static _Atomic uint64_t wall_us;

static uint64_t clock_read(void *ctx, int clock_id)
{
    (void)ctx;
    return clock_id == STI_CLOCK_REALTIME ? atomic_load(&wall_us) : kernel_clock_us(clock_id);
}

static void start_without_key(struct fixture *fix)
{
    size_t len;
    uint8_t *command = catalog_encode_level(CATALOG_LEVEL, &len);

    fake_metadata_append(fix->fm, command, len);
    free(command);
    fix_start(fix);
}

/* The clock stands still at 0, so that ids are counted from there. The feature level comes
 * without a key, so they are not scrambled. */
static int start(void **state)
{
    struct fixture *fix = fix_new();

    atomic_store(&wall_us, 0);
    fix->host.clock_us = clock_read;
    start_without_key(fix);
    *state = fix;
    return 0;
}

static void test_never_twice(void **state)
{
    struct fixture *fix = *state;
    int64_t last = -1;
    for (int life = 0; life < 4; life++) {
        for (int i = 0; i < 1500; i++) {
            int64_t id = id_get(fix);
            assert_true(id > last);
            last = id;
        }

        if (life == 2) {
            fake_metadata_compact(fix->fm); /* the same from a snapshot */
        }
        fix_restart(fix); /* what was left of the blocks is lost */
    }

    assert_true(last < 4 * 3000);
}

/* The next block is there before the last one is used up. */
static void test_few_wait(void **state)
{
    struct fixture *fix = *state;
    struct id_call c;

    assert_int_equal(id_get(fix), 0);
    FAKE_SET(fix->fm, hold, true);

    for (int i = 1; i < 1000; i++) {
        assert_int_equal(id_get(fix), i);
    }

    assert_int_equal(fix->fm->held_count, 1);
    id_send(fix, &c); /* this one has to wait */
    assert_int_equal(flag_get(&c.done), 0);
    assert_int_equal(fake_metadata_release(fix->fm), 1);

    flag_wait(&c.done, 1);
    assert_int_equal(c.call.producer_id, 1000);
}

/* A client that asks for very many ids does not fill the metadata log. */
static void test_few_commands(void **state)
{
    struct fixture *fix = *state;
    for (int i = 0; i < 100000; i++) {
        assert_int_equal(id_get(fix), i);
    }
    assert_in_range(fix->fm->index, 2, 9);
}

/* The metadata is restored from an older copy, which does not know of the ids that were given
 * since. Partitions remember their producers. */
static void test_older_metadata(void **state)
{
    struct fixture *fix = *state;
    int64_t last = -1;

    atomic_store(&wall_us, 5000000);
    for (int i = 0; i < 5000; i++) {
        last = id_get(fix);
    }

    fix_stop(fix);
    while (fix->fm->commands != NULL) {
        fake_metadata_drop_last(fix->fm);
    }

    atomic_store(&wall_us, 6000000);
    start_without_key(fix);
    assert_true(id_get(fix) > last);
}

/* More calls wait than a block has ids; another node takes the block that was asked for. */
static void test_many_wait(void **state)
{
    enum { MANY = 1200 };
    struct fixture *fix = *state;
    struct id_call *calls = calloc(MANY, sizeof *calls);
    static uint8_t seen[4 * MANY];
    assert_non_null(calls);

    FAKE_SET(fix->fm, hold, true);
    for (int i = 0; i < MANY; i++) {
        id_send(fix, &calls[i]);
    }

    struct sti_err err;
    uint64_t index;
    size_t len = 0;
    uint8_t *other = catalog_encode_producer_ids(0, 700, &len);
    assert_int_equal(fake_metadata_commit(fix->fm, other, len, &index, &err), STI_OK);

    free(other);
    assert_true(fake_metadata_release(fix->fm) >= 1);

    for (int i = 0; i < MANY; i++) {
        flag_wait(&calls[i].done, 1);
        int64_t id = calls[i].call.producer_id;
        assert_in_range(id, 700, sizeof seen - 1);
        assert_int_equal(seen[id]++, 0);
    }

    free(calls);
}

static void test_failures(void **state)
{
    struct fixture *fix = *state;
    struct id_call c;
    struct sti_err err;

    FAKE_SET(fix->fm, commit_status, STI_E_IO);
    id_send(fix, &c);
    flag_wait(&c.done, 1);
    assert_int_equal(c.call.status, STI_E_IO);
    assert_int_equal(c.call.producer_id, -1);
    assert_string_equal(c.call.err.msg, "metadata does not commit");

    FAKE_SET(fix->fm, commit_status, STI_OK);
    FAKE_SET(fix->fm, propose_status, STI_E_THROTTLED);
    id_send(fix, &c);
    flag_wait(&c.done, 1);
    assert_int_equal(c.call.status, STI_E_THROTTLED);

    FAKE_SET(fix->fm, propose_status, STI_OK);
    assert_int_equal(id_get(fix), 0);
    assert_int_equal(sti_broker_plugin.life->drain(fix->self, 0, &err), STI_OK);

    c.done.raised = 0;
    assert_int_equal(fix->vt->init_producer(fix->self, &c.call, &err), STI_E_UNAVAILABLE);
    assert_int_equal(flag_get(&c.done), 0);
}

static int compare_ids(const void *a, const void *b)
{
    return (*(const int64_t *)a > *(const int64_t *)b) -
           (*(const int64_t *)a < *(const int64_t *)b);
}

static void test_layout(void **state)
{
    enum { COUNT = 20000 };
    const uint64_t key[2] = {1, 2}, other_key[2] = {1, 3};
    const uint32_t tags[] = {0, producer_id_tag_of(key, "User:a")};
    static int64_t ids[COUNT];
    (void)state;
    assert_int_equal(producer_id_tag_of(key, STI_PRINCIPAL_ANONYMOUS), 0);
    assert_int_not_equal(tags[1], producer_id_tag_of(key, "User:b"));
    assert_int_not_equal(tags[1], producer_id_tag_of(other_key, "User:a"));

    for (int t = 0; t < 2; t++) {
        for (int i = 0; i < COUNT; i++) {
            ids[i] = producer_id_make(key, tags[t], INT64_C(1800000000000000) + i);
            assert_int_equal(producer_id_tag(ids[i]), tags[t]);
            assert_int_equal(ids[i] >> (t == 0 ? 51 : 62), 1);
            assert_true(i == 0 || llabs(ids[i] - ids[i - 1]) > 1000);
        }

        qsort(ids, COUNT, sizeof *ids, compare_ids);
        for (int i = 1; i < COUNT; i++) {
            assert_true(ids[i - 1] < ids[i]);
        }
    }

    /* Nodes of all versions must compute the same values. */
    assert_int_equal(producer_id_make(key, tags[1], 5), INT64_C(0x78361763a767f9ea));
}

static void test_no_call_waits_without_a_quorum(void **state)
{
    struct fixture *fix = fix_new();
    struct id_call c;
    (void)state;

    cl_start(fix);
    (void)id_get(fix);

    /* The rest of the first block is still handed out. */
    struct broker *broker = fix->self;
    FAKE_SET(fix->fm, hold, true);
    uint64_t contact_until_us = atomic_exchange(&broker->contact_until_us, 1);
    for (int i = 1; i < 1000; i++) {
        (void)id_get(fix);
    }

    id_send(fix, &c);
    unsigned at_once = flag_get(&c.done);
    atomic_store(&broker->contact_until_us, contact_until_us);
    FAKE_SET(fix->fm, hold, false);
    (void)fake_metadata_release(fix->fm);

    assert_int_equal(at_once, 1);
    assert_int_equal(c.call.status, STI_E_UNAVAILABLE);
    assert_true((c.call.err.traits & STI_TRAIT_RETRIABLE) != 0);
    assert_non_null(strstr(c.call.err.msg, "quorum"));

    (void)id_get(fix);
    fix_free(fix);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, start, fix_teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {TEST(never_twice),
                                       TEST(few_wait),
                                       TEST(few_commands),
                                       TEST(older_metadata),
                                       TEST(many_wait),
                                       TEST(failures),
                                       cmocka_unit_test(test_layout),
                                       cmocka_unit_test(test_no_call_waits_without_a_quorum)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
