/* test_listings.c -- a list of groups or of transactions is complete, or says that it is not. */
#include <stdcountof.h>
#include <string.h>
#include <time.h>

#include "cluster_fixture.h"

struct result {
    int status;
    int32_t next_node;
    struct sti_err err;
};

/* Both kinds of lists follow the same rules. */
struct kind {
    const char *topic;
    struct result (*list)(struct fixture *fix, bool allow_partial);
};

static void groups_done(struct sti_group_call *call)
{
    flag_raise(call->user);
}

static struct result list_groups(struct fixture *fix, bool allow_partial)
{
    struct flag done = {0};
    struct sti_group_call call = {.struct_size = sizeof call,
                                  .operation = STI_GROUP_LIST,
                                  .member_id = "",
                                  .flags = allow_partial ? STI_GROUP_ALLOW_PARTIAL : 0,
                                  .done = groups_done,
                                  .user = &done};

    assert_int_equal(fix->vt->group_call(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    return (struct result){call.status, call.leader_hint, call.err};
}

static void transactions_done(struct sti_transaction_call *call)
{
    flag_raise(call->user);
}

static void ignore(struct sti_transaction_call *call, const struct sti_transaction_info *info)
{
    (void)call;
    (void)info;
}

static struct result list_transactions(struct fixture *fix, bool allow_partial)
{
    struct flag done = {0};
    struct sti_transaction_call call = {.struct_size = sizeof call,
                                        .operation = STI_TRANSACTION_LIST,
                                        .transaction.flags =
                                            allow_partial ? STI_TRANSACTION_ALLOW_PARTIAL : 0,
                                        .visit = ignore,
                                        .done = transactions_done,
                                        .user = &done};

    assert_int_equal(fix->vt->transaction(fix->self, &call, NULL), STI_OK);
    flag_wait(&done, 1);
    return (struct result){call.status, call.leader_hint, call.err};
}

static const struct kind kinds[] = {{CATALOG_OFFSETS_TOPIC, list_groups},
                                    {CATALOG_TRANSACTIONS_TOPIC, list_transactions}};

enum { KINDS = countof(kinds) };

/* Repeat a listing until it succeeds. */
static struct result list_loaded(struct fixture *fix, const struct kind *kind, bool allow_partial)
{
    const struct timespec moment = {.tv_nsec = 1000000};
    struct result result;

    for (int i = 0; (result = kind->list(fix, allow_partial)).status != STI_OK; i++) {
        assert_true(i < FIX_PATIENCE_S * 1000);
        nanosleep(&moment, NULL);
    }
    return result;
}

/* This node and node 2 each lead a partition, and the list is complete. */
static struct fixture *cluster_new(const struct kind *kind)
{
    struct fixture *fix = fix_new();

    cl_start(fix);
    cl_create(fix, kind->topic, cl_self_second, 2);

    struct result result = list_loaded(fix, kind, true);
    assert_string_equal(result.err.msg, "");
    assert_int_equal(result.next_node, SECOND);
    assert_int_equal(kind->list(fix, false).status, STI_OK);
    return fix;
}

static void test_a_partition_is_not_open_yet(void **state)
{
    (void)state;

    for (const struct kind *kind = kinds; kind < kinds + KINDS; kind++) {
        struct fixture *fix = cluster_new(kind);
        const struct timespec moment = {.tv_nsec = 1000000};

        fix_stop(fix);
        fix->lazy = true;
        FAKE_SET(fix->fs, hold_opens, true);
        fix_start(fix);

        const struct broker *broker = fix->self;
        for (int i = 0; atomic_load(&broker->state) != BROKER_SERVING; i++) {
            assert_true(i < FIX_PATIENCE_S * 1000);
            nanosleep(&moment, NULL);
        }

        int strict = kind->list(fix, false).status;
        int partial = kind->list(fix, true).status;
        FAKE_SET(fix->fs, hold_opens, false);
        assert_int_equal(strict, STI_E_UNAVAILABLE);
        assert_int_equal(partial, STI_E_UNAVAILABLE);

        assert_string_equal(list_loaded(fix, kind, true).err.msg, "");
        fix_free(fix);
    }
}

static void test_a_partition_has_no_leader(void **state)
{
    (void)state;

    for (const struct kind *kind = kinds; kind < kinds + KINDS; kind++) {
        struct fixture *fix = cluster_new(kind);

        cl_fence(fix, SECOND);
        assert_int_equal(kind->list(fix, false).status, STI_E_UNAVAILABLE);

        struct result result = kind->list(fix, true);
        assert_int_equal(result.status, STI_OK);
        assert_int_equal(result.next_node, SELF);
        assert_non_null(strstr(result.err.msg, "1 of 2 partitions"));
        fix_free(fix);
    }
}

static void test_only_one_node_fails_for_a_partition_without_a_leader(void **state)
{
    (void)state;

    for (const struct kind *kind = kinds; kind < kinds + KINDS; kind++) {
        struct fixture *fix = fix_new();

        cl_start(fix);
        cl_create(fix, kind->topic, (const int32_t[]){THIRD, SECOND, SELF}, 3);
        cl_fence(fix, THIRD);
        assert_non_null(strstr(list_loaded(fix, kind, true).err.msg, "1 of 3 partitions"));

        /* The client goes on to node 2, which reports the gap. */
        struct result result = kind->list(fix, false);
        assert_int_equal(result.status, STI_OK);
        assert_int_equal(result.next_node, SECOND);

        cl_fence(fix, SECOND);
        assert_int_equal(kind->list(fix, false).status, STI_E_UNAVAILABLE);
        fix_free(fix);
    }
}

static void test_a_partition_is_offline(void **state)
{
    (void)state;

    for (const struct kind *kind = kinds; kind < kinds + KINDS; kind++) {
        struct fixture *fix = cluster_new(kind);

        fake_storage_corrupt(fix->fs, kind->topic, 0);
        assert_int_equal(kind->list(fix, false).status, STI_E_UNAVAILABLE);
        assert_non_null(strstr(list_loaded(fix, kind, true).err.msg, "1 of 2 partitions"));
        fix_free(fix);
    }
}

static void test_there_is_no_quorum(void **state)
{
    (void)state;

    for (const struct kind *kind = kinds; kind < kinds + KINDS; kind++) {
        struct fixture *fix = cluster_new(kind);
        struct broker *broker = fix->self;

        /* Node 2 is silent, and nothing can fence it. The client must not be sent there. */
        atomic_store(&broker->contact_until_us, 1);
        struct result result = kind->list(fix, true);
        assert_int_equal(result.status, STI_OK);
        assert_int_equal(result.next_node, SELF);
        assert_non_null(strstr(result.err.msg, "quorum"));

        /* A client that needs all items is sent there, and fails there. */
        assert_int_equal(kind->list(fix, false).next_node, SECOND);
        fix_free(fix);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_partition_is_not_open_yet),
        cmocka_unit_test(test_a_partition_has_no_leader),
        cmocka_unit_test(test_only_one_node_fails_for_a_partition_without_a_leader),
        cmocka_unit_test(test_a_partition_is_offline), cmocka_unit_test(test_there_is_no_quorum)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
