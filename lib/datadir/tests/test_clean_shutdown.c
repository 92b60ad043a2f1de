/* test_clean_shutdown.c -- the mark that an orderly end leaves, and what does not count as one. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "file_trace.h"
#include "lib/datadir/clean_shutdown.h"
#include "streamit/plugin.h"
#include "test_host.h"

static char *dir, file[600];

static void test_it_counts_once(void **state)
{
    (void)state;

    assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN); /* the first start */
    clean_shutdown_stopped(dir);
    assert_int_equal(clean_shutdown_read(dir), STI_END_ORDERLY);
    assert_int_equal(clean_shutdown_read(dir), STI_END_ORDERLY); /* the start has failed */

    clean_shutdown_running(dir);
    assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN); /* killed meanwhile */
}

static void test_a_failed_start_puts_it_back(void **state)
{
    (void)state;
    char text[CLEAN_SHUTDOWN_MAX];

    clean_shutdown_stopped(dir);
    size_t len = clean_shutdown_keep(dir, text);
    clean_shutdown_running(dir);
    clean_shutdown_restore(dir, text, len);
    assert_int_equal(clean_shutdown_read(dir), STI_END_ORDERLY);

    clean_shutdown_restore(dir, text, 0);
    assert_int_equal(clean_shutdown_keep(dir, text), 0);
    assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN);
}

/* As an earlier boot would have left it. */
static void test_another_boot(void **state)
{
    (void)state;

    for (int running = 0; running < 2; running++) {
        (running ? clean_shutdown_running : clean_shutdown_stopped)(dir);
        int fd = open(file, O_WRONLY);
        assert_int_equal(pwrite(fd, "xxxxxxxx", 8, 8), 8);
        close(fd);
        int32_t end = running ? STI_END_POWER_LOST : STI_END_UNCLEAN;
        assert_int_equal(clean_shutdown_read(dir), end);
        assert_int_equal(clean_shutdown_read(dir), end); /* the start has failed */
    }

    clean_shutdown_running(dir);
    assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN);
}

/* The folder was restored from a copy: its log may be older than what clients have read. */
static void test_a_copy(void **state)
{
    char copy[700], text[100];
    struct stat st;
    (void)state;

    snprintf(copy, sizeof copy, "%s.copy", file);
    for (int kind = 0; kind < 4; kind++) {
        bool with_times = kind % 2 != 0;
        (kind < 2 ? clean_shutdown_stopped : clean_shutdown_running)(dir);
        int from = open(file, O_RDONLY), to = open(copy, O_WRONLY | O_CREAT | O_EXCL, 0600);
        assert_int_equal(fstat(from, &st), 0);

        ssize_t len = read(from, text, sizeof text);
        assert_int_equal(write(to, text, (size_t)len), len);
        const struct timespec times[2] = {st.st_atim, st.st_mtim};
        assert_int_equal(with_times ? futimens(to, times) : 0, 0);

        close(from);
        close(to);
        assert_int_equal(rename(copy, file), 0);
        assert_int_equal(clean_shutdown_read(dir), STI_END_COPIED);
        assert_int_equal(clean_shutdown_read(dir), STI_END_COPIED); /* the start has failed */

        clean_shutdown_running(dir);
        assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN);
    }
}

static void test_a_copy_with_a_longer_inode_number(void **state)
{
    (void)state;
    FILE *out = fopen(file, "w");

    assert_non_null(out);
    fprintf(out, "stopped %036d 18446744073709551610\n", 0);
    fclose(out);
    assert_int_equal(clean_shutdown_read(dir), STI_END_COPIED);

    clean_shutdown_stopped(dir);
    assert_int_equal(clean_shutdown_read(dir), STI_END_ORDERLY);
}

/* The copy has the inode number of the deleted original, and was modified before its birth. */
static void test_a_copy_with_the_same_inode_number(void **state)
{
    (void)state;
    const struct timespec old[2] = {{.tv_sec = 1000}, {.tv_sec = 1000}};
    struct statx times;

    clean_shutdown_stopped(dir);
    assert_int_equal(statx(AT_FDCWD, file, 0, STATX_BTIME, &times), 0);
    assert_int_equal(utimensat(AT_FDCWD, file, old, 0), 0);
    assert_int_equal(clean_shutdown_read(dir),
                     (times.stx_mask & STATX_BTIME) != 0 ? STI_END_COPIED : STI_END_UNCLEAN);
}

/* Kubernetes changes the owner and mode of all files when it mounts a volume. */
static void test_another_mode_is_no_copy(void **state)
{
    (void)state;
    clean_shutdown_running(dir);
    assert_int_equal(chmod(file, 0660), 0);
    assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN);
}

static void test_it_cannot_be_written(void **state)
{
    (void)state;

    assert_int_equal(unlink(file), 0);
    assert_int_equal(mkdir(file, 0700), 0);
    clean_shutdown_stopped(dir);
    assert_int_equal(clean_shutdown_read(dir), STI_END_UNCLEAN);
    assert_int_equal(rmdir(file), 0);

    clean_shutdown_stopped("/nonexistent");
    assert_int_equal(clean_shutdown_read("/nonexistent"), STI_END_UNCLEAN);
}

/* A full disk has left one zero byte. */
static void test_no_room_for_a_text(void **state)
{
    (void)state;

    (void)unlink(file);
    int fd = open(file, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    assert_int_equal(ftruncate(fd, 1), 0);
    assert_int_equal(clean_shutdown_read(dir), STI_END_POWER_LOST);

    /* A copy gets the time of the original. */
    struct statx born;
    assert_int_equal(futimens(fd, (struct timespec[]){{.tv_sec = 1}, {.tv_sec = 1}}), 0);
    assert_int_equal(statx(fd, "", AT_EMPTY_PATH, STATX_BTIME, &born), 0);
    assert_int_equal(clean_shutdown_read(dir),
                     (born.stx_mask & STATX_BTIME) != 0 ? STI_END_COPIED : STI_END_POWER_LOST);
    (void)close(fd);

    clean_shutdown_stopped(dir);
    assert_int_equal(clean_shutdown_read(dir), STI_END_ORDERLY);
}

/* A text that a power failure undoes would hide that failure. */
static void test_each_text_is_synced(void **state)
{
    (void)state;
    char text[CLEAN_SHUTDOWN_MAX];
    (void)unlink(file);

    file_trace_start(dir);
    clean_shutdown_running(dir);
    assert_file_calls("write last-end", "sync last-end", "sync .");

    size_t len = clean_shutdown_keep(dir, text);
    file_trace_start(dir);
    clean_shutdown_restore(dir, text, len);
    assert_file_calls("write last-end", "truncate last-end", "sync last-end");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_it_counts_once),
        cmocka_unit_test(test_a_failed_start_puts_it_back),
        cmocka_unit_test(test_another_boot),
        cmocka_unit_test(test_a_copy),
        cmocka_unit_test(test_a_copy_with_a_longer_inode_number),
        cmocka_unit_test(test_a_copy_with_the_same_inode_number),
        cmocka_unit_test(test_another_mode_is_no_copy),
        cmocka_unit_test(test_it_cannot_be_written),
        cmocka_unit_test(test_no_room_for_a_text),
        cmocka_unit_test(test_each_text_is_synced),
    };

    dir = test_dir_new("lastend");
    snprintf(file, sizeof file, "%s/last-end", dir);
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    test_dir_remove(dir);
    return failed;
}
