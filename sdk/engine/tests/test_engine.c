/* test_engine.c -- tests the helpers of streamit/engine.h. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#include "streamit/engine.h"

/* ---- shared memory */

struct buffer {
    struct sti_shared shared; /* first */
    int ended;
};

static void ended(struct sti_shared *shared)
{
    STI_CONTAINER_OF(shared, struct buffer, shared)->ended++;
}

static void *drop(void *arg)
{
    struct sti_slice *slices = arg;
    for (int i = 0; i < 1000; i++) {
        sti_slice_release(&slices[i]);
    }
    return NULL;
}

static void shared(void **state)
{
    struct buffer buffer = {.ended = 0};
    static struct sti_slice slices[4][1000];
    pthread_t threads[4];
    (void)state;

    sti_shared_init(&buffer.shared, ended);
    for (int i = 0; i < 4000; i++) {
        slices[i % 4][i / 4] = sti_shared_slice(&buffer.shared, "abc", 3);
    }

    struct sti_slice copy = slices[0][0];
    sti_slice_ref(&copy);
    sti_shared_unref(&buffer.shared);

    for (int i = 0; i < 4; i++) {
        assert_int_equal(pthread_create(&threads[i], NULL, drop, slices[i]), 0);
    }

    for (int i = 0; i < 4; i++) {
        assert_int_equal(pthread_join(threads[i], NULL), 0);
    }

    assert_int_equal(buffer.ended, 0);
    assert_int_equal(copy.len, 3);
    sti_slice_release(&copy);
    assert_int_equal(buffer.ended, 1);
}

/* ---- work */

static void *end_soon(void *arg)
{
    (void)usleep(20000);
    sti_work_end(arg);
    return NULL;
}

static void work(void **state)
{
    struct sti_work *counted = sti_work_new();
    struct sti_err err = {0};
    pthread_t thread;
    (void)state;

    assert_non_null(counted);
    assert_int_equal(sti_work_wait(counted, 0, &err), STI_OK);
    sti_work_begin(counted);
    sti_work_begin(counted);
    assert_int_equal(sti_work_wait(counted, 1, &err), STI_E_TIMED_OUT);
    assert_non_null(strstr(err.msg, "2 tasks"));

    sti_work_end(counted);
    assert_int_equal(pthread_create(&thread, NULL, end_soon, counted), 0);
    assert_int_equal(sti_work_wait(counted, 60000, &err), STI_OK);
    assert_int_equal(pthread_join(thread, NULL), 0);

    sti_work_free(counted);
    sti_work_free(NULL);
}

/* ---- files */

static int folder(char path[64])
{
    (void)snprintf(path, 64, "/tmp/test-sdk-engine-XXXXXX");
    assert_non_null(mkdtemp(path));
    int fd = open(path, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    assert_true(fd >= 0);
    return fd;
}

static void expect_file(int dir_fd, const char *name, const char *text)
{
    char *data;
    size_t len;

    assert_int_equal(sti_file_read(dir_fd, name, 100, &data, &len), 0);
    assert_int_equal(len, strlen(text));
    assert_string_equal(data, text);
    free(data);
}

static void files(void **state)
{
    char path[64], longest[256], *data = path;
    size_t len = 1;
    int dir_fd = folder(path);
    (void)state;

    assert_int_equal(sti_file_read(dir_fd, "note", 100, &data, &len), ENOENT);
    assert_null(data);
    assert_int_equal(len, 0);
    assert_int_equal(sti_file_replace(dir_fd, "note", "first", 5, true), 0);
    expect_file(dir_fd, "note", "first");
    assert_int_equal(sti_file_replace(dir_fd, "note", "", 0, false), 0);
    expect_file(dir_fd, "note", "");
    assert_int_equal(sti_file_replace(dir_fd, "note", "second", 6, true), 0);
    assert_int_equal(sti_file_read(dir_fd, "note", 5, &data, &len), EFBIG);
    assert_int_equal(faccessat(dir_fd, "note.tmp", F_OK, 0), -1);

    /* What cannot be replaced stays. */
    memset(longest, 'x', 255);
    longest[255] = '\0';
    assert_int_equal(sti_file_replace(dir_fd, longest, "x", 1, true), ENAMETOOLONG);
    assert_int_equal(mkdirat(dir_fd, "folder", 0700), 0);
    assert_int_equal(sti_file_replace(dir_fd, "folder", "x", 1, true), EISDIR);
    assert_int_equal(faccessat(dir_fd, "folder.tmp", F_OK, 0), -1);
    assert_int_equal(mkdirat(dir_fd, "note.tmp", 0700), 0);
    assert_int_equal(sti_file_replace(dir_fd, "note", "third", 5, true), EISDIR);
    expect_file(dir_fd, "note", "second");

    /* No file: a folder, and a pipe that nobody writes to. */
    assert_int_equal(sti_file_read(dir_fd, "folder", 100, &data, &len), EFBIG);
    assert_int_equal(mkfifoat(dir_fd, "pipe", 0600), 0);
    assert_int_equal(sti_file_read(dir_fd, "pipe", 100, &data, &len), EFBIG);

    assert_int_equal(unlinkat(dir_fd, "pipe", 0), 0);
    assert_int_equal(unlinkat(dir_fd, "note", 0), 0);
    assert_int_equal(unlinkat(dir_fd, "note.tmp", AT_REMOVEDIR), 0);
    assert_int_equal(unlinkat(dir_fd, "folder", AT_REMOVEDIR), 0);
    assert_int_equal(close(dir_fd), 0);
    assert_int_equal(rmdir(path), 0);
}

static void statuses(void **state)
{
    (void)state;

    assert_int_equal(sti_errno_status(ENOSPC), STI_E_DISK_FULL);
    assert_int_equal(sti_errno_status(EDQUOT), STI_E_DISK_FULL);
    assert_int_equal(sti_errno_status(EMFILE), STI_E_RESOURCE_EXHAUSTED);
    assert_int_equal(sti_errno_status(ENOMEM), STI_E_NO_MEMORY);
    assert_int_equal(sti_errno_status(ENOENT), STI_E_IO);
    assert_int_equal(sti_errno_status(EIO), STI_E_IO);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(shared),
        cmocka_unit_test(work),
        cmocka_unit_test(files),
        cmocka_unit_test(statuses),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
