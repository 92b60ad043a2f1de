/* test_trust.c -- tests which reads check their batches, and the job that checks ahead of them. */
#include <fcntl.h>
#include <linux/magic.h>
#include <pthread.h>
#include <sys/vfs.h>
#include <unistd.h>

#include "storage_fixture.h"

#include "lib/base/page_cache.h"
#include "storage_mmap.h"

enum { LEN = 8192, PAYLOAD = LEN - 61, END = 200, READ = 10, READ_BYTES = READ * LEN };
static const uint64_t HOUR_US = 3600000000;

static struct fixture fx;
static struct sti_storage_partition *part;

/* Wait for the job, and set the end of all trust. So no test depends on the machine's speed. */
static void trust_until(uint64_t until_us)
{
    pthread_mutex_lock(&part->mu);
    while (part->ahead_job != NULL && part->ahead_job->state != SEGLOG_JOB_IDLE) {
        pthread_cond_wait(&part->changed, &part->mu);
    }

    if (part->segs[0]->appended_until_us != 0) {
        part->segs[0]->appended_until_us = until_us;
    }
    for (uint32_t i = 0; i < SEGLOG_CURSORS; i++) {
        if (part->checked[i].until_us != 0) {
            part->checked[i].until_us = until_us;
        }
    }
    part->segs[0]->fresh_until_us = 0;
    pthread_mutex_unlock(&part->mu);
}

static void keep_trust(void)
{
    trust_until(sti_now_us(part->store->host) + HOUR_US);
}

static void expire_trust(void)
{
    trust_until(0);
}

static int setup(void **state)
{
    struct sti_storage_state st = {.struct_size = sizeof st};
    (void)state;

    fixture_init(&fx, 2);
    fixture_option(&fx, "scrub_bytes_per_s", 0);
    fixture_option(&fx, "tail_cache_bytes", 0);
    fx.settings.segment_bytes = 8 << 20;
    fixture_start(&fx);
    assert_int_equal(fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &st), STI_OK);
    assert_int_equal(fixture_append(&fx, part, 0, 1, PAYLOAD, 1, END), STI_OK);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);

    /* The code of a read may be on the disk too, and loading it would look like an eviction. */
    struct fixture_read read;
    assert_int_equal(fixture_read(&fx, part, 1, END, READ_BYTES, 0, &read), STI_OK);
    fixture_read_release(&read);

    expire_trust();
    part->segs[0]->appended_until_us = sti_now_us(part->store->host) + HOUR_US;
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    fixture_fini(&fx);
    return 0;
}

static int log_fd(void)
{
    return part->segs[0]->file->log_fd;
}

static void corrupt(int64_t offset)
{
    assert_int_equal(pwrite(log_fd(), "corrupted", 9, offset * LEN + 500), 9);
    assert_int_equal(fdatasync(log_fd()), 0);
}

/* Read up to READ valid batches. @return the offset after them */
static int64_t read_from(int64_t offset)
{
    struct fixture_read read;
    assert_int_equal(fixture_read(&fx, part, offset, END, READ_BYTES, 0, &read), STI_OK);

    int64_t next = fixture_read_check(&read, offset);
    fixture_read_release(&read);
    return next;
}

/* Read READ batches. @return how many of them the read has checked */
static uint64_t checked_by_read(int64_t offset)
{
    uint64_t before = seglog_pread_total();
    assert_int_equal(read_from(offset), offset + READ);

    uint64_t copied = seglog_pread_total() - before;
    keep_trust();
    return copied < 2 * LEN ? 0 : MIN(copied / LEN, (uint64_t)READ); /* headers are copied too */
}

static void expect_corruption(int64_t offset)
{
    struct fixture_read read;
    assert_int_equal(fixture_read(&fx, part, offset, END, READ_BYTES, 0, &read), STI_E_DATA_LOSS);
    assert_int_equal(fx.corrupt_count, 1);
}

static void test_appended_batches_are_checked_once_they_are_old(void **state)
{
    (void)state;
    assert_int_equal(checked_by_read(0), 0);
    assert_int_equal(checked_by_read(END - READ), 0);

    corrupt(5);
    expire_trust();
    assert_int_equal(read_from(0), 5);
    expect_corruption(5);
}

/* A log that is written all the time trusts its last seconds, and not what came before. */
static void test_the_appended_range_moves(void **state)
{
    enum { SECOND_US = 1000000 };
    struct seglog_segment seg = {0};
    (void)state;

    for (uint32_t second = 0; second < 100; second++) { /* one byte in each second */
        uint64_t now_us = (uint64_t)second * SECOND_US;
        seglog_trust_appended(&seg, now_us);
        seg.size++;

        assert_in_range(second - seg.appended_from, MIN(second, 5), 10);
        assert_in_range(seg.appended_until_us - now_us, 5 * SECOND_US, 10 * SECOND_US);
    }

    seglog_trust_appended(&seg, HOUR_US);
    assert_int_equal(seg.appended_from, seg.size);
}

static void test_a_check_serves_other_readers_for_a_while(void **state)
{
    (void)state;
    expire_trust();

    assert_int_equal(checked_by_read(0), READ);
    assert_int_equal(checked_by_read(100), READ);
    assert_int_equal(checked_by_read(0), 0);
    assert_int_equal(checked_by_read(100), 0);

    /* A read that begins among trusted batches checks the others. */
    corrupt(READ);
    assert_int_equal(read_from(3), READ);
    expect_corruption(READ);

    corrupt(103);
    expire_trust();
    assert_int_equal(read_from(100), 103);
}

static void test_a_truncation_ends_the_trust(void **state)
{
    (void)state;
    expire_trust();
    assert_int_equal(checked_by_read(END - READ), READ);

    assert_int_equal(fx.api->truncate(part, END - READ, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, part, END - READ, 1, PAYLOAD, 1, READ), STI_OK);
    corrupt(END - 2);
    part->segs[0]->appended_until_us = 0;
    assert_int_equal(read_from(END - READ), END - 2);
}

/* Also if the first attempt, which must not wait, has started to load the pages. */
static void test_evicted_batches_are_checked(void **state)
{
    struct fixture_read read;
    (void)state;

    struct statfs fs;
    assert_int_equal(fstatfs(log_fd(), &fs), 0);
    if (fs.f_type == TMPFS_MAGIC) {
        skip(); /* it has no disk */
    }

    for (int64_t bad = 5; bad < END; bad += 100) {
        assert_int_equal(read_from(bad - 5), bad - 5 + READ);
        keep_trust();
        corrupt(bad);
        assert_int_equal(posix_fadvise(log_fd(), 0, 0, POSIX_FADV_DONTNEED), 0);

        if (bad > 5) {
            int rc = fixture_read(&fx, part, bad - 5, END, READ_BYTES, STI_READ_NO_WAIT, &read);
            assert_int_equal(rc, STI_E_WOULD_BLOCK);
        }
        assert_int_equal(read_from(bad - 5), bad);
    }
}

static void test_a_long_check_needs_a_thread_that_may_wait(void **state)
{
    struct fixture_read read;
    (void)state;
    expire_trust();

    assert_int_equal(fixture_read(&fx, part, 0, END, READ_BYTES, STI_READ_NO_WAIT, &read),
                     STI_E_WOULD_BLOCK);
    assert_int_equal(read_from(0), READ);
}

/* The job saves a sequential reader its checks, and leaves a corrupted batch to it. */
static void test_batches_are_checked_ahead(void **state)
{
    enum { BAD = 105 };
    (void)state;

    if (page_cache_probe(log_fd(), 0, 1) == EOPNOTSUPP) {
        skip(); /* the job needs RWF_NOWAIT */
    }
    corrupt(BAD);
    expire_trust();

    assert_int_equal(checked_by_read(0), READ);
    assert_int_equal(part->checked[0].to_offset, READ); /* one read is no sequence */
    assert_int_equal(checked_by_read(READ), READ);

    int64_t offset = 2 * READ;
    for (; offset + READ <= BAD; offset += READ) {
        assert_int_equal(checked_by_read(offset), 0);
        assert_true(part->checked[0].to_offset <= offset + 5 * READ);
    }

    assert_int_equal(fx.corrupt_count, 0);
    assert_int_equal(read_from(offset), BAD);
    expect_corruption(BAD);

    /* The close ends a job that may still run. */
    offset = BAD + 1;
    while (offset < BAD + 3 * READ) {
        offset = read_from(offset);
    }
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(test_appended_batches_are_checked_once_they_are_old),
        cmocka_unit_test(test_the_appended_range_moves),
        CASE(test_a_check_serves_other_readers_for_a_while),
        CASE(test_a_truncation_ends_the_trust),
        CASE(test_evicted_batches_are_checked),
        CASE(test_a_long_check_needs_a_thread_that_may_wait),
        CASE(test_batches_are_checked_ahead),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
