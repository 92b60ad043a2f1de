/* test_read_errors.c -- recovery and truncation never remove records because a read has failed. */
#include <dirent.h>
#include <errno.h>
#include <limits.h>
#include <stdcountof.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "log_fixture.h"

#include "journal.h"
#include "storage_mmap.h"

enum { PAYLOAD = 600, LEN = PAYLOAD + STI_BATCH_HEADER_LEN };

static struct fixture fx;
static struct sti_storage_partition *part;
static struct sti_storage_state opened = {.struct_size = sizeof opened};

/* The hits `first` to `last` of a point fail. Background tasks neither fail nor count. */
static _Thread_local struct fault {
    const char *point;
    unsigned first, last, hits;
} fault;

static int hook(const char *point)
{
    if (fault.point == NULL || strcmp(point, fault.point) != 0) {
        return 0;
    }

    fault.hits++;
    return fault.hits >= fault.first && fault.hits <= fault.last ? EIO : 0;
}

static void fault_begin(const char *point, unsigned first, unsigned last)
{
    fault = (struct fault){.point = point, .first = first, .last = last};
}

/* @return true if a call has failed */
static bool fault_end(void)
{
    fault.point = NULL;
    return fault.hits >= fault.first;
}

struct dirent *real_readdir(DIR *dir) __asm__("__real_readdir64");
struct dirent *failing_readdir(DIR *dir) __asm__("__wrap_readdir64");

struct dirent *failing_readdir(DIR *dir)
{
    if (hook("readdir") != 0) {
        errno = EIO;
        return NULL;
    }
    return real_readdir(dir);
}

typedef int stat_fn(int dir_fd, const char *name, struct stat *st, int flags);
stat_fn real_fstatat __asm__("__real_fstatat64");
stat_fn failing_fstatat __asm__("__wrap_fstatat64");

int failing_fstatat(int dir_fd, const char *name, struct stat *st, int flags)
{
    if (hook("fstatat") != 0) {
        errno = EIO;
        return -1;
    }
    return real_fstatat(dir_fd, name, st, flags);
}

typedef int access_fn(int dir_fd, const char *name, int mode, int flags);
access_fn real_faccessat __asm__("__real_faccessat");
access_fn failing_faccessat __asm__("__wrap_faccessat");

int failing_faccessat(int dir_fd, const char *name, int mode, int flags)
{
    if (hook("faccessat") != 0) {
        errno = EIO;
        return -1;
    }
    return real_faccessat(dir_fd, name, mode, flags);
}

static _Thread_local int pread_error; /* the errno of each pread of this thread, or 0 */

typedef ssize_t pread_fn(int fd, void *buf, size_t len, off_t pos);
pread_fn real_pread __asm__("__real_pread64");
pread_fn failing_pread __asm__("__wrap_pread64");

ssize_t failing_pread(int fd, void *buf, size_t len, off_t pos)
{
    if (pread_error != 0) {
        errno = pread_error;
        return -1;
    }
    return real_pread(fd, buf, len, pos);
}

static int setup(void **state)
{
    (void)state;

    fault.point = NULL;
    fixture_init(&fx, 2);
    fixture_option(&fx, "tail_cache_bytes", 0);
    fixture_option(&fx, "scrub_bytes_per_s", 0);
    fx.settings.segment_bytes = 1 << 20;
    fixture_start(&fx);
    return fixture_open(&fx, "t", STI_STORAGE_CREATE, &part, &opened);
}

static int teardown(void **state)
{
    (void)state;
    fixture_fini(&fx);
    return 0;
}

/* Append a closed, synced segment with one batch for each offset. */
static void add_segment(int64_t from, int64_t to)
{
    for (int64_t offset = from; offset < to; offset++) {
        assert_int_equal(fixture_append(&fx, part, offset, 1, PAYLOAD, 1, 1), STI_OK);
    }

    pthread_mutex_lock(&part->write_mu);
    int rc = seglog_roll(part, to, NULL);
    pthread_mutex_unlock(&part->write_mu);

    assert_int_equal(rc, STI_OK);
    assert_int_equal(fixture_sync(&fx, part, NULL), STI_OK);
}

/* The result is valid until the next call. */
static const char *path_of(const char *topic, int64_t base_offset, const char *suffix)
{
    static char path[600];
    fixture_segment_path(&fx, topic, base_offset, suffix, path, sizeof path);
    return path;
}

static off_t first_segment_size(const char *topic)
{
    struct stat st;
    assert_int_equal(stat(path_of(topic, 0, ".log"), &st), 0);
    return st.st_size;
}

/* The result is valid until the next call. */
static const char *file_of(const char *name)
{
    static char path[600];
    fixture_path(&fx, "t", name, path, sizeof path);
    return path;
}

/* Close the log, and make its next open scan all of it. */
static void close_without_checkpoint(void)
{
    char path[600];

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    fixture_path(&fx, "t", STI_FILE_RECOVERY, path, sizeof path);
    assert_int_equal(unlink(path), 0);
}

static void assert_readable(int64_t end)
{
    for (int64_t offset = 0; offset < end;) {
        struct fixture_read read;
        assert_int_equal(fixture_read(&fx, part, offset, end, 1 << 20, 0, &read), STI_OK);
        offset = fixture_read_check(&read, offset);
        fixture_read_release(&read);
    }
}

/* Open a copy of the closed log once for each hit of `point`, with that hit failing. The open may
 * fail, but then the next one must find every record. */
static void assert_recovers(const char *point, int64_t end)
{
    unsigned nth = 0;

    for (bool failed = true; failed;) {
        fixture_copy_folder(&fx, "t", "copy");
        nth++;
        fault_begin(point, nth, nth);
        int rc = fixture_open(&fx, "copy", 0, &part, &opened);
        failed = fault_end();

        if (failed && rc == STI_E_IO) {
            rc = fixture_open(&fx, "copy", 0, &part, &opened);
        }

        assert_int_equal(rc, STI_OK);
        assert_int_equal(opened.written_end, end);
        assert_readable(end);
        assert_int_equal(fx.api->close(part, NULL), STI_OK);
    }

    assert_true(nth > 1);
}

/* Merge two segments, and stop after the commit point. */
static void leave_swap_files(void)
{
    struct sti_storage_partition *staged;
    int64_t from = 0, to = 2;

    add_segment(0, 1);
    add_segment(1, 2);
    add_segment(2, 3);
    assert_int_equal(fx.api->stage(part, &from, &to, &staged, NULL), STI_OK);
    assert_int_equal(fixture_append(&fx, staged, 0, 1, PAYLOAD, 1, 2), STI_OK);

    fault_begin("replace.before_settle", 1, 1);
    assert_int_equal(fx.api->replace(part, staged, NULL), STI_E_IO);
    assert_true(fault_end());

    (void)fx.api->close(part, NULL);
}

/* One old segment is already deleted, so the swap file has the only copy of its record. */
static void interrupt_a_replacement(void)
{
    leave_swap_files();
    assert_int_equal(unlink(path_of("t", 1, ".log")), 0);
}

static void test_an_unreadable_swap_file_is_kept(void **state)
{
    (void)state;
    interrupt_a_replacement();
    assert_recovers("file.pread", 3);
}

static void test_swap_files_are_kept_while_the_checkpoint_is_unreadable(void **state)
{
    (void)state;
    interrupt_a_replacement();
    assert_recovers("file.read", 3);
}

static void test_a_failed_listing_hides_no_swap_file(void **state)
{
    (void)state;
    interrupt_a_replacement();
    assert_recovers("readdir", 3);
    assert_recovers("fstatat", 3);
}

static void test_a_failed_listing_hides_no_segment(void **state)
{
    (void)state;

    add_segment(0, 1);
    add_segment(1, 2);
    close_without_checkpoint();
    assert_recovers("readdir", 2);
    assert_recovers("fstatat", 2);
}

/* Only the valid batches after a corrupted one show that it is not an unfinished write. */
static void test_unreadable_batches_after_corruption_are_kept(void **state)
{
    size_t len;
    (void)state;

    add_segment(0, 5);
    close_without_checkpoint();

    uint8_t *log = fixture_slurp(path_of("t", 0, ".log"), &len);
    log[3 * LEN - 1] ^= 1;
    fixture_spill(path_of("t", 0, ".log"), log, len);
    free(log);

    int rc = STI_E_IO;
    for (unsigned nth = 1; rc == STI_E_IO; nth++) {
        fault_begin("file.pread", nth, UINT_MAX);
        rc = fixture_open(&fx, "t", 0, &part, &opened);
        assert_int_equal(rc, fault_end() ? STI_E_IO : STI_E_DATA_LOSS);
        assert_int_equal(first_segment_size("t"), len);
    }

    assert_int_equal(opened.written_end, 5);
    (void)fx.api->close(part, NULL);
}

static void test_a_truncation_ignores_an_index_that_fails(void **state)
{
    size_t len;
    (void)state;

    add_segment(0, 200);

    /* Give every entry the position of the last one, so that an unchecked entry does harm. */
    uint8_t *index = fixture_slurp(path_of("t", 0, ".index"), &len);
    assert_true(len > 190 * SEGLOG_INDEX_ENTRY);
    for (size_t at = 4; at < len; at += SEGLOG_INDEX_ENTRY) {
        memmove(index + at, index + len - 4, 4);
    }
    fixture_spill(path_of("t", 0, ".index"), index, len);
    free(index);

    /* The first read finds an entry in the middle of the index. */
    fault_begin("file.pread", 2, 2);
    assert_int_equal(fx.api->truncate(part, 180, NULL), STI_OK);
    assert_true(fault_end());

    assert_int_equal(first_segment_size("t"), 180 * LEN);
    assert_readable(180);
    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

static void test_the_only_copy_is_kept_without_a_checkpoint(void **state)
{
    char log[600];
    (void)state;

    interrupt_a_replacement();
    fixture_spill(file_of(STI_FILE_RECOVERY), "noise", 5);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_E_IO);

    /* The later steps of the replacement. */
    assert_int_equal(unlink(file_of(STI_FILE_RECOVERY)), 0);
    assert_int_equal(unlink(path_of("t", 1, ".log.swap")), 0);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_E_IO);
    assert_int_equal(unlink(path_of("t", 0, ".log")), 0);
    assert_int_equal(fixture_open(&fx, "t", 0, &part, &opened), STI_E_IO);

    /* The documented remedy. */
    fixture_segment_path(&fx, "t", 0, ".log", log, sizeof log);
    assert_int_equal(rename(path_of("t", 0, ".log.swap"), log), 0);
    assert_recovers("file.pread", 3);
}

static void test_redundant_swap_files_need_no_checkpoint(void **state)
{
    (void)state;

    leave_swap_files();
    assert_int_equal(unlink(file_of(STI_FILE_RECOVERY)), 0);
    assert_recovers("file.pread", 3);
    assert_int_equal(access(path_of("copy", 0, ".log.swap"), F_OK), -1);
}

/* The leader epoch file lacks epoch 5, so only the next batch confirms it. */
static void test_a_read_error_makes_no_epoch_implausible(void **state)
{
    static const char epochs[] = "0\n2\n1 0\n9 100\n";
    (void)state;

    assert_int_equal(fixture_append_epoch(&fx, part, 0, 1, PAYLOAD, 1, 1, 1, NULL), STI_OK);
    assert_int_equal(fixture_append_epoch(&fx, part, 1, 1, PAYLOAD, 1, 2, 5, NULL), STI_OK);
    close_without_checkpoint();
    fixture_spill(file_of(STI_FILE_EPOCHS), epochs, strlen(epochs));
    assert_recovers("file.pread", 3);
}

static int count_partition(void *arg, const struct sti_partition_id *id)
{
    (void)id;
    (*(unsigned *)arg)++;
    return STI_OK;
}

/* An instance that lists no partitions may be removed. */
static void test_an_incomplete_list_of_partitions_fails(void **state)
{
    static const char *const points[] = {"readdir", "file.read"};
    (void)state;

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    for (size_t i = 0; i < countof(points); i++) {
        unsigned count = 0;
        fault_begin(points[i], 1, UINT_MAX);
        assert_int_equal(fx.api->list(fx.self, count_partition, &count, NULL), STI_E_IO);
        assert_true(fault_end());

        assert_int_equal(fx.api->list(fx.self, count_partition, &count, NULL), STI_OK);
        assert_int_equal(count, 1);
    }
}

/* Fail each hit of `point` in turn. The check must fail, and the next one must mark the loss. */
static void assert_marks_lost_journal(const char *point)
{
    struct seglog_journal *journal = ((struct seglog_store *)fx.self)->journal;
    unsigned nth = 0;
    bool found;

    for (bool failed = true; failed;) {
        fixture_spill(path_of("t", 7, SEGLOG_TOKEN_SUFFIX), "", 0);
        assert_int_equal(seglog_journal_set_in_use(fx.self, true), 0);

        nth++;
        fault_begin(point, nth, nth);
        int rc = seglog_replay_all(journal, &found, NULL);
        failed = fault_end();
        assert_int_equal(rc, failed ? STI_E_IO : STI_OK);

        assert_int_equal(seglog_replay_all(journal, &found, NULL), STI_OK);
        assert_int_equal(unlink(file_of(SEGLOG_JOURNAL_LOST)), 0);
    }

    assert_true(nth > 1);
}

static void test_a_read_error_hides_no_missing_journal(void **state)
{
    (void)state;

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
    assert_marks_lost_journal("readdir");
    assert_marks_lost_journal("faccessat");
}

/* A network or FUSE file system can return any errno. Nobody repeats a read that may wait, so it
 * must not end with STI_E_WOULD_BLOCK. */
static void test_a_read_that_may_wait_always_completes(void **state)
{
    static const int errors[] = {EAGAIN, EOPNOTSUPP};
    struct fixture_read read;
    (void)state;

    add_segment(0, 3);
    for (size_t i = 0; i < countof(errors); i++) {
        pread_error = errors[i];
        int rc = fixture_read(&fx, part, 1, 3, LEN, 0, &read);
        pread_error = 0;

        assert_int_equal(rc, STI_E_IO);
        assert_true(read.responded);
    }

    assert_int_equal(fx.api->close(part, NULL), STI_OK);
}

int main(void)
{
#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
    const struct CMUnitTest tests[] = {
        CASE(test_an_unreadable_swap_file_is_kept),
        CASE(test_swap_files_are_kept_while_the_checkpoint_is_unreadable),
        CASE(test_a_failed_listing_hides_no_swap_file),
        CASE(test_a_failed_listing_hides_no_segment),
        CASE(test_unreadable_batches_after_corruption_are_kept),
        CASE(test_a_truncation_ignores_an_index_that_fails),
        CASE(test_the_only_copy_is_kept_without_a_checkpoint),
        CASE(test_redundant_swap_files_need_no_checkpoint),
        CASE(test_a_read_error_makes_no_epoch_implausible),
        CASE(test_an_incomplete_list_of_partitions_fails),
        CASE(test_a_read_error_hides_no_missing_journal),
        CASE(test_a_read_that_may_wait_always_completes),
    };

    /* These tests sync often, and need no disk. */
    if (access("/dev/shm", W_OK) == 0) {
        (void)setenv("TMPDIR", "/dev/shm", 0);
    }

    sti_fault_set_hook(hook);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
