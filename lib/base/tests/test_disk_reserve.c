/* test_disk_reserve.c -- tests how the reserve grows, is released and is taken back.
 *
 * The linker wraps fallocate, so that a test can limit the size of the file, or make the call
 * allocate nothing. It also wraps ftruncate.
 */
#include <errno.h>
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>
#include <unistd.h>

#include <cmocka.h>

#include "lib/base/disk_reserve.h"
#include "test_host.h"

enum { UNIT = DISK_RESERVE_UNIT, SIZE = 16 * UNIT };

int __real_fallocate64(int fd, int mode, off_t pos, off_t len);
int __wrap_fallocate64(int fd, int mode, off_t pos, off_t len);
int __real_ftruncate64(int fd, off_t len);
int __wrap_ftruncate64(int fd, off_t len);

static char *dir;
static int dir_fd;
static off_t room;
static bool only_pretends;
static int refusing_fd = -1; /* its truncation needs half of the reserve */

int __wrap_ftruncate64(int fd, off_t len)
{
    if (fd == refusing_fd && disk_reserve_size(dir_fd) > SIZE / 2) {
        errno = ENOSPC;
        return -1;
    }
    return __real_ftruncate64(fd, len);
}

int __wrap_fallocate64(int fd, int mode, off_t pos, off_t len)
{
    if (pos + len > room) {
        errno = ENOSPC;
        return -1;
    }
    return only_pretends ? 0 : __real_fallocate64(fd, mode, pos, len);
}

static int setup(void **state)
{
    (void)state;
    dir = test_dir_new("reserve");
    dir_fd = open(dir, O_RDONLY | O_DIRECTORY | O_CLOEXEC);
    room = SIZE;
    only_pretends = false;
    return dir_fd < 0;
}

static int teardown(void **state)
{
    (void)state;
    (void)close(dir_fd);
    test_dir_remove(dir);
    return 0;
}

static void test_it_takes_what_fits(void **state)
{
    (void)state;

    room = 5 * UNIT + 100;
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), ENOSPC);
    assert_int_equal(disk_reserve_size(dir_fd), 5 * UNIT);

    room = SIZE;
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), 0);
    assert_int_equal(disk_reserve_size(dir_fd), SIZE);

    assert_int_equal(disk_reserve_resize(dir_fd, 0), 0);
    assert_int_equal(faccessat(dir_fd, DISK_RESERVE_FILE, F_OK, 0), -1);
}

static void test_releases_double_and_the_rest_comes_back(void **state)
{
    (void)state;
    struct disk_reserve_use use = {.dir_fd = dir_fd};
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), 0);

    for (int released = 1; released <= 7; released = 2 * released + 1) {
        assert_true(disk_reserve_retry(&use, true));
        assert_int_equal(disk_reserve_size(dir_fd), SIZE - released * UNIT);
    }

    room = SIZE - 2 * UNIT; /* the operation has used the difference */
    errno = EROFS;
    assert_false(disk_reserve_retry(&use, false));
    assert_int_equal(disk_reserve_size(dir_fd), room);
    assert_int_equal(errno, EROFS);
}

static void test_the_share_of_others_stays(void **state)
{
    (void)state;
    struct disk_reserve_use use = {.dir_fd = dir_fd, .kept_bytes = SIZE / 2};
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), 0);

    room = 0; /* another program takes all that is released */
    while (disk_reserve_retry(&use, true)) {
    }
    assert_int_equal(disk_reserve_size(dir_fd), SIZE / 2);

    use = (struct disk_reserve_use){.dir_fd = dir_fd};
    while (disk_reserve_retry(&use, true)) {
    }
    assert_int_equal(disk_reserve_size(dir_fd), 0);
}

static void test_without_a_reserve_nothing_is_repeated(void **state)
{
    (void)state;
    struct disk_reserve_use use = {.dir_fd = dir_fd};

    assert_false(disk_reserve_retry(&use, true));
    assert_int_equal(faccessat(dir_fd, DISK_RESERVE_FILE, F_OK, 0), -1);
}

static void test_a_sparse_copy_is_filled_again(void **state)
{
    (void)state;
    int fd = openat(dir_fd, DISK_RESERVE_FILE, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    assert_int_equal(ftruncate(fd, SIZE), 0);
    (void)close(fd);

    assert_int_equal(disk_reserve_size(dir_fd), 0);
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), 0);
    assert_int_equal(disk_reserve_size(dir_fd), SIZE);
}

static void test_random_bytes_replace_a_pretended_allocation(void **state)
{
    (void)state;
    uint8_t first[32];
    uint8_t last[32];

    only_pretends = true;
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), 0);

    int fd = openat(dir_fd, DISK_RESERVE_FILE, O_RDONLY | O_CLOEXEC);
    assert_int_equal(pread(fd, first, sizeof first, 0), sizeof first);
    assert_int_equal(pread(fd, last, sizeof last, SIZE - UNIT), sizeof last);
    (void)close(fd);
    assert_memory_not_equal(first, last, sizeof first);
}

static void test_a_truncation_gets_space(void **state)
{
    (void)state;
    assert_int_equal(disk_reserve_resize(dir_fd, SIZE), 0);

    refusing_fd = openat(dir_fd, "log", O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    assert_int_equal(write(refusing_fd, "records", 7), 7);
    assert_int_equal(disk_reserve_truncate(dir_fd, refusing_fd, 3), 0);
    assert_int_equal(lseek(refusing_fd, 0, SEEK_END), 3);
    assert_int_equal(disk_reserve_size(dir_fd), SIZE);

    (void)close(refusing_fd);
    refusing_fd = -1;
}

static void test_a_probe_leaves_nothing(void **state)
{
    (void)state;

    assert_int_equal(disk_reserve_probe(dir_fd, SIZE), 0);
    assert_int_equal(disk_reserve_probe(dir_fd, SIZE + UNIT), ENOSPC);
    assert_int_equal(faccessat(dir_fd, DISK_RESERVE_FILE ".tmp", F_OK, 0), -1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(test_##name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(it_takes_what_fits),
        TEST(releases_double_and_the_rest_comes_back),
        TEST(the_share_of_others_stays),
        TEST(without_a_reserve_nothing_is_repeated),
        TEST(a_sparse_copy_is_filled_again),
        TEST(random_bytes_replace_a_pretended_allocation),
        TEST(a_truncation_gets_space),
        TEST(a_probe_leaves_nothing),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
