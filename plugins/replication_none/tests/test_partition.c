/* test_partition.c -- the high watermark of a single replica follows the written or the synced
 * end. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include "partition.h"

struct seen {
    int64_t high_watermark;
    uint32_t generation;
    int calls, replicas, synced;
};

static void set_high_watermark(void *ctx, uint32_t generation, int64_t offset, int32_t replicas,
                               int32_t synced)
{
    struct seen *seen = ctx;
    *seen = (struct seen){offset, generation, seen->calls + 1, replicas, synced};
}

static const struct sti_replication_ops ops = {.struct_size = sizeof(struct sti_replication_ops),
                                               .set_high_watermark = set_high_watermark};
static const int32_t replicas[] = {1, 2, 3};

static struct sti_replication_role role_of(uint32_t generation, int64_t written, int64_t synced,
                                           bool durable)
{
    return (struct sti_replication_role){.struct_size = sizeof(struct sti_replication_role),
                                         .generation = generation,
                                         .node = 1,
                                         .leader = 1,
                                         .replicas = replicas,
                                         .isr = replicas,
                                         .replica_count = 1,
                                         .isr_count = 1,
                                         .min_insync = 1,
                                         .written_end = written,
                                         .synced_end = synced,
                                         .durable_ends = durable};
}

static int open_with(struct seen *seen, const struct sti_replication_role *role,
                     struct sti_replication_partition **part, struct sti_err *err)
{
    struct sti_replication_open args = {.struct_size = sizeof args,
                                        .partition = 4,
                                        .topic = "orders",
                                        .ops = &ops,
                                        .ctx = seen,
                                        .role = role};
    return noreplication_partition_open(&args, part, err);
}

static void told(const struct seen *seen, uint32_t generation, int64_t offset, int synced)
{
    assert_int_equal(seen->generation, generation);
    assert_int_equal(seen->high_watermark, offset);
    assert_int_equal(seen->replicas, 1);
    assert_int_equal(seen->synced, synced);
}

static void test_written_ends(void **state)
{
    struct seen seen = {0};
    struct sti_replication_partition *part;
    struct sti_replication_role role = role_of(7, 10, 10, false);
    (void)state;

    assert_int_equal(open_with(&seen, &role, &part, NULL), STI_OK);
    told(&seen, 7, 10, 1);
    noreplication_partition_progress(part, 7, 15, 10);
    told(&seen, 7, 15, 0);
    role = role_of(8, 5, 5, false); /* a truncation */
    noreplication_partition_role(part, &role);
    told(&seen, 8, 5, 1);
    noreplication_partition_close(part);
}

static void test_synced_ends(void **state)
{
    struct seen seen = {0};
    struct sti_replication_partition *part;
    struct sti_replication_role role = role_of(0, 10, 7, true);
    (void)state;

    assert_int_equal(open_with(&seen, &role, &part, NULL), STI_OK);
    told(&seen, 0, 7, 1);
    noreplication_partition_progress(part, 0, 20, 7);
    told(&seen, 0, 7, 1);
    noreplication_partition_progress(part, 0, 20, 20);
    told(&seen, 0, 20, 1);
    role = role_of(0, 30, 20, false); /* the policy has changed */
    noreplication_partition_role(part, &role);
    told(&seen, 0, 30, 0);
    noreplication_partition_close(part);
}

static void test_more_replicas_are_refused(void **state)
{
    struct seen seen = {0};
    struct sti_err err;
    struct sti_replication_partition *part;
    struct sti_replication_role role = role_of(0, 0, 0, false);
    (void)state;

    role.replica_count = 3;
    assert_int_equal(open_with(&seen, &role, &part, &err), STI_E_UNSUPPORTED);
    assert_null(part);
    assert_string_equal(err.msg, "partition orders-4 has 3 replicas; replication_none keeps 1");
    assert_int_equal(seen.calls, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_written_ends),
        cmocka_unit_test(test_synced_ends),
        cmocka_unit_test(test_more_replicas_are_refused),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
