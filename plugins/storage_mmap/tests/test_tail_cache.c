/* test_tail_cache.c -- tests when reads come from memory, and that they equal those from the
 * file. */
#include <errno.h>
#include <string.h>

#include "storage_fixture.h"

#include "storage_mmap.h"

enum { RECORDS = 2, PAYLOAD = 200, LEN = PAYLOAD + STI_BATCH_HEADER_LEN, POOL = 8192 };

static struct fixture fx;
static struct sti_storage_partition *part;
static int32_t epoch;

static int append(size_t payload, uint32_t batches)
{
    return fixture_append_epoch(&fx, part, part->written_end, RECORDS, payload, 1, batches, epoch,
                                NULL);
}

/* Read from `offset`, and expect batches of the current epoch up to `next`.
 * @return true if they came from memory */
static bool read_range(int64_t offset, int64_t end, uint64_t max_bytes, int64_t next)
{
    struct fixture_read read;
    uint64_t before = seglog_pread_total();

    assert_int_equal(fixture_read(&fx, part, offset, end, max_bytes, 0, &read), STI_OK);
    bool cached = read.slices[0].fd < 0 && seglog_pread_total() == before;
    assert_int_equal(fixture_read_check(&read, offset), next);
    assert_int_equal(read.op.next_offset, next);
    assert_int_equal(read.op.last_epoch, epoch);

    fixture_read_release(&read);
    return cached;
}

/* Append batches, and read them. @return as read_range */
static bool follow(size_t payload, uint32_t batches)
{
    int64_t offset = part->written_end;
    assert_int_equal(append(payload, batches), STI_OK);
    return read_range(offset, INT64_MAX, 1 << 20, part->written_end);
}

static int64_t cache_bytes(void)
{
    return gauge_value(((struct seglog_store *)fx.self)->metrics.tail_bytes);
}

/* A log that ends at offset 2, with an empty cache. */
static int setup(void **state)
{
    struct sti_storage_state st = {.struct_size = sizeof st};
    (void)state;

    epoch = 0;
    fixture_init(&fx, 2);
    fixture_option(&fx, "tail_cache_bytes", POOL);
    fx.settings.segment_bytes = 1 << 20;
    fixture_start(&fx);
    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &st), STI_OK);
    assert_false(follow(PAYLOAD, 1));
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_int_equal(cache_bytes(), 0);
    fixture_fini(&fx);
    return 0;
}

static void test_a_reader_uses_the_file_once_in_each_segment(void **state)
{
    uint32_t misses = 0;
    (void)state;

    for (size_t i = 0; part->seg_count < 3; i++) {
        misses += follow(PAYLOAD + i % 97, 1) ? 0 : 1;
    }

    assert_int_equal(misses, 2);
    assert_in_range(cache_bytes(), 1024, 2047);
}

static void test_a_read_keeps_its_bounds(void **state)
{
    struct fixture_read read;
    (void)state;

    assert_true(follow(PAYLOAD, 4));
    assert_true(read_range(5, 10, 1, 6));
    assert_true(read_range(2, 10, 2 * LEN, 6));
    assert_true(read_range(2, 10, 2 * LEN - 1, 4));
    assert_true(read_range(3, 6, 1 << 20, 6));
    assert_true(read_range(3, 7, 1 << 20, 8));
    assert_false(read_range(1, 10, 1 << 20, 10));
    assert_int_equal(fx.api->trim(part, 6, NULL), STI_OK);
    assert_int_equal(fixture_read(&fx, part, 4, 10, 1, 0, &read), STI_E_OFFSET_OUT_OF_RANGE);
}

/* Expect the batch at offset *arg, and stop after the one at offset 6. */
static int expect_header(void *arg, const struct sti_batch_header *header)
{
    int64_t *next = arg;
    assert_int_equal(header->base_offset, *next);
    *next += RECORDS;
    return header->base_offset == 6 ? STI_E_CANCELLED : 0;
}

static void test_headers_come_from_the_cache(void **state)
{
    int64_t next = 2;
    (void)state;

    assert_true(follow(PAYLOAD, 4));
    uint64_t before = seglog_pread_total();
    assert_int_equal(fx.api->headers(part, 3, 5, expect_header, &next, NULL), STI_OK);
    assert_int_equal(fx.api->headers(part, 6, 10, expect_header, &next, NULL), STI_E_CANCELLED);
    assert_int_equal(next, 8);
    assert_int_equal(seglog_pread_total(), before);
}

static void test_the_cache_grows_within_the_pool(void **state)
{
    (void)state;

    assert_false(follow(PAYLOAD, 6));
    assert_true(follow(PAYLOAD, 6));
    assert_false(follow(PAYLOAD, 40));
    assert_false(follow(PAYLOAD, 40));
    assert_in_range(cache_bytes(), 6 * LEN, POOL);
    assert_true(follow(PAYLOAD, 1));
}

static void test_large_and_unread_batches_are_not_cached(void **state)
{
    (void)state;

    for (int i = 0; i < 600; i++) {
        assert_int_equal(append(PAYLOAD, 1), STI_OK);
    }

    assert_int_equal(cache_bytes(), 0);
    assert_false(follow(20000, 1));
    assert_int_equal(cache_bytes(), 0);
}

static void test_removed_batches_do_not_return(void **state)
{
    (void)state;

    assert_true(follow(PAYLOAD, 2));
    assert_int_equal(fx.api->truncate(part, 4, NULL), STI_OK);
    epoch++;
    assert_false(follow(PAYLOAD, 1));
    assert_true(follow(PAYLOAD, 1));
    assert_int_equal(fx.api->reset(part, 6, NULL), STI_OK);

    epoch++;
    assert_false(follow(PAYLOAD, 1));
    assert_true(follow(PAYLOAD, 1));
}

static int disk_is_full(const char *point)
{
    return strcmp(point, "segment.append.after_write") == 0 ? ENOSPC : 0;
}

static void test_a_failed_append_is_not_cached(void **state)
{
    (void)state;

    sti_fault_set_hook(disk_is_full);
    int rc = append(PAYLOAD, 2);
    sti_fault_set_hook(NULL);
    assert_int_equal(rc, STI_E_DISK_FULL);

    epoch++;
    assert_true(follow(PAYLOAD, 1));
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_a_reader_uses_the_file_once_in_each_segment),
        CASE(test_a_read_keeps_its_bounds),
        CASE(test_headers_come_from_the_cache),
        CASE(test_the_cache_grows_within_the_pool),
        CASE(test_large_and_unread_batches_are_not_cached),
        CASE(test_removed_batches_do_not_return),
        CASE(test_a_failed_append_is_not_cached),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
