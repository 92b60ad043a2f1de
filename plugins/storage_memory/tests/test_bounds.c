/* test_bounds.c -- tests the memory limit of storage_memory, and the settings that it refuses. */
#include <string.h>

#include "storage_fixture.h"

static struct fixture fx;

static int setup(void **state)
{
    (void)state;
    fixture_init(&fx, 2);
    fixture_option(&fx, "bytes_max", 1048576);
    fixture_start(&fx);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    fixture_fini(&fx);
    return 0;
}

static void test_bound_is_kept(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_storage_usage usage = {.struct_size = sizeof usage};
    struct fixture_read read;
    int64_t next = 0;
    int rc;

    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state), STI_OK);
    while ((rc = fixture_append(&fx, part, next, 1, 5000, 1, 5)) == STI_OK) {
        next += 5;
        assert_true(next < 1000);
    }

    assert_int_equal(rc, STI_E_RESOURCE_EXHAUSTED);
    fx.api->state(part, &state);
    assert_int_equal(state.written_end, next); /* nothing of the refused append is there */
    assert_int_equal(state.flags, 0);

    fx.api->usage(part, &usage);
    assert_true(usage.bytes > 500000 && usage.bytes <= 1048576);
    assert_int_equal(fixture_read(&fx, part, 0, next, 1 << 21, 0, &read), STI_OK);
    assert_int_equal(fixture_read_check(&read, 0), next);

    fixture_read_release(&read);
    assert_int_equal(fx.api->trim(part, next, NULL), STI_OK);
    test_host_settle(fx.th, NULL);
    test_host_settle(fx.th, NULL);
    assert_int_equal(fixture_append(&fx, part, next, 1, 5000, 1, 5), STI_OK);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* A truncation at the log start leaves a segment whose records are all deleted. */
static void test_trim_frees_a_segment_below_the_start(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    int64_t end, newest_ms;
    uint64_t bytes;

    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, 1, 100, 1, 2), STI_OK);
    assert_int_equal(fx.api->trim(part, 1, NULL), STI_OK);
    assert_int_equal(fx.api->truncate(part, 1, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 1, 1, 300000, 1, 1), STI_OK);
    assert_int_equal(fx.api->segment(part, 0, &end, &bytes, &newest_ms), STI_OK);
    assert_int_equal(end, 1);
    assert_int_equal(fx.api->trim(part, end, NULL), STI_OK);
    assert_int_equal(fx.api->segment(part, 0, &end, &bytes, &newest_ms), STI_E_NOT_FOUND);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

/* The bound, and what is left of it. */
static void test_room(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_storage_space before = {.struct_size = sizeof before},
                             after = {.struct_size = sizeof after};

    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state), STI_OK);
    assert_int_equal(fx.api->space(fx.self, &before, NULL), STI_OK);
    assert_int_equal(before.total_bytes, 1048576);
    assert_int_equal(fixture_append(&fx, part, 0, 1, 100000, 1, 1), STI_OK);
    assert_int_equal(fx.api->space(fx.self, &after, NULL), STI_OK);
    assert_true(after.free_bytes + 90000 <= before.free_bytes); /* an empty segment may have gone */

    int64_t next = 1;
    while (fixture_append(&fx, part, next, 1, 5000, 1, 5) == STI_OK) {
        next += 5;
    }

    assert_int_equal(fx.api->space(fx.self, &after, NULL), STI_OK);
    assert_int_equal(after.total_bytes, 1048576);
    assert_true(after.free_bytes < 200000);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_remove(&fx, "t"), STI_OK);

    do { /* the segments go on the executor, and stop waits for the last of them */
        test_host_settle(fx.th, NULL);
        assert_int_equal(fx.api->space(fx.self, &after, NULL), STI_OK);
    } while (after.free_bytes < 1048576);
    assert_int_equal(after.free_bytes, 1048576);
}

static void test_policies_are_refused(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part;
    struct sti_err err = {0};
    struct sti_partition_id id = {.struct_size = sizeof id, .topic = "t"};
    struct sti_storage_settings settings = fx.settings;
    struct sti_storage_state state = {.struct_size = sizeof state};
    struct sti_storage_open args = {
        .struct_size = sizeof args, .flags = STI_STORAGE_CREATE, .id = &id, .settings = &settings};

    settings.flush_policy = STI_FLUSH_COMMIT;
    assert_int_equal(fx.api->open(fx.self, &args, &part, &state, &err), STI_E_UNSUPPORTED);
    assert_non_null(strstr(err.msg, "flush.policy=commit"));

    settings.flush_policy = STI_FLUSH_ONROLL;
    assert_int_equal(fx.api->open(fx.self, &args, &part, &state, &err), STI_OK);
    settings.flush_policy = STI_FLUSH_INTERVAL;
    assert_int_equal(fx.api->configure(part, &settings, &err), STI_E_UNSUPPORTED);
    assert_non_null(strstr(err.msg, "flush.policy=interval"));
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

static void test_empty_after_a_restart(void **unused)
{
    (void)unused;
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};

    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, 1, 10, 1, 1), STI_OK);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &state), STI_OK);
    assert_int_equal(state.written_end, 1);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);

    fixture_stop(&fx);
    fixture_start(&fx);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &state), STI_E_NOT_FOUND);
}

static uint64_t (*true_clock_us)(void *ctx, int clock_id);

static uint64_t clock_a_year_ahead_us(void *ctx, int clock_id)
{
    return true_clock_us(ctx, clock_id) + UINT64_C(365) * 86400 * 1000000;
}

/* Retention would never reach a segment that keeps getting records. */
static void test_a_segment_from_a_clock_that_was_ahead_is_closed(void **unused)
{
    (void)unused;
    struct sti_host *host = (struct sti_host *)(uintptr_t)test_host_for(fx.th, "storage_memory");
    struct sti_storage_partition *part;
    struct sti_storage_state state = {.struct_size = sizeof state};
    int64_t end, newest_ms;
    uint64_t bytes;

    fx.settings.segment_ms = 3600000;
    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &state), STI_OK);
    true_clock_us = host->clock_us;
    host->clock_us = clock_a_year_ahead_us;
    assert_int_equal(fixture_append(&fx, part, 0, 1, 100, 1, 1), STI_OK);
    host->clock_us = true_clock_us;

    assert_int_equal(fixture_append(&fx, part, 1, 1, 100, 1, 1), STI_OK);
    assert_int_equal(fx.api->segment(part, 0, &end, &bytes, &newest_ms), STI_OK);
    assert_int_equal(end, 1);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_bound_is_kept),
        CASE(test_trim_frees_a_segment_below_the_start),
        CASE(test_room),
        CASE(test_policies_are_refused),
        CASE(test_empty_after_a_restart),
        CASE(test_a_segment_from_a_clock_that_was_ahead_is_closed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
