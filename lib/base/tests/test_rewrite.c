/* test_rewrite.c -- pieces reach their place, and only missing pages are written.
 * tests/chaos/test_failed_writes.py has the pages of a failed write. */
#include <errno.h>
#include <fcntl.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <stdlib.h>
#include <unistd.h>

#include <cmocka.h>

#include "lib/base/rewrite.h"
#include "streamit/minmax.h"

enum { MIB = 1 << 20, FILE_BYTES = 3 * MIB + 123 };

static uint8_t data[FILE_BYTES], found[FILE_BYTES + 1];
static int fd;
static size_t written_bytes;
static off_t dropped_end;
static bool refuses_direct, loses_writes, unreadable_until_written;

ssize_t __real_pwrite64(int to, const void *bytes, size_t len, off_t pos);
ssize_t __wrap_pwrite64(int to, const void *bytes, size_t len, off_t pos);
ssize_t __wrap_pwrite64(int to, const void *bytes, size_t len, off_t pos)
{
    written_bytes += len;
    return loses_writes ? (ssize_t)len : __real_pwrite64(to, bytes, len, pos);
}

ssize_t __real_pread64(int from, void *bytes, size_t len, off_t pos);
ssize_t __wrap_pread64(int from, void *bytes, size_t len, off_t pos);
ssize_t __wrap_pread64(int from, void *bytes, size_t len, off_t pos)
{
    if (unreadable_until_written && written_bytes == 0) {
        errno = EIO;
        return -1;
    }
    return __real_pread64(from, bytes, len, pos);
}

int __real_posix_fadvise64(int of, off_t pos, off_t len, int advice);
int __wrap_posix_fadvise64(int of, off_t pos, off_t len, int advice);
int __wrap_posix_fadvise64(int of, off_t pos, off_t len, int advice)
{
    dropped_end = MAX(dropped_end, len == 0 ? FILE_BYTES : pos + len);
    return __real_posix_fadvise64(of, pos, len, advice);
}

int __real_fcntl64(int of, int command, ...);
int __wrap_fcntl64(int of, int command, ...);
int __wrap_fcntl64(int of, int command, ...)
{
    va_list args;
    va_start(args, command);
    void *arg = va_arg(args, void *);
    va_end(args);

    if (refuses_direct && command == F_SETFL) {
        errno = EINVAL;
        return -1;
    }
    return __real_fcntl64(of, command, arg);
}

static int setup(void **state)
{
    char path[] = "/tmp/streamit-rewrite-XXXXXX";
    (void)state;

    for (size_t i = 0; i < sizeof data; i++) {
        data[i] = (uint8_t)(i % 251 + 1);
    }

    written_bytes = 0;
    dropped_end = 0;
    refuses_direct = loses_writes = unreadable_until_written = false;
    fd = mkstemp(path);
    return fd < 0 ? -1 : unlink(path);
}

static int teardown(void **state)
{
    (void)state;
    return close(fd);
}

static void store(size_t len)
{
    assert_int_equal(write(fd, data, len), len);
}

static void spoil(off_t pos)
{
    assert_int_equal(__real_pwrite64(fd, "", 1, pos), 1);
}

static struct rewrite_piece piece(uint64_t from, uint64_t to)
{
    return (struct rewrite_piece){.data = data + from, .pos = from, .len = to - from};
}

static void expect_all(void)
{
    assert_int_equal(pread(fd, found, sizeof found, 0), sizeof data);
    assert_memory_equal(found, data, sizeof data);
}

static void pieces_fill_holes_and_extend_the_file(void **state)
{
    (void)state;
    const struct rewrite_piece pieces[] = {piece(10, 20),
                                           piece(10, 5000),
                                           piece(30, 40),
                                           piece(MIB - 1, MIB + 1),
                                           piece(MIB + 5000, 3 * MIB + 1),
                                           piece(3 * MIB + 1, FILE_BYTES)};

    for (int round = 0; round < 2; round++) {
        refuses_direct = round == 1;
        assert_int_equal(ftruncate(fd, 0), 0);
        assert_int_equal(lseek(fd, 0, SEEK_SET), 0);
        store(MIB + 5000);
        spoil(10);
        spoil(4999);
        spoil(MIB);

        assert_int_equal(rewrite_pieces(fd, pieces, countof(pieces), false), 0);
        expect_all();
    }
}

static void what_the_disk_has_is_not_written(void **state)
{
    (void)state;
    const struct rewrite_piece all = piece(0, FILE_BYTES);

    if (fcntl(fd, F_SETFL, O_DIRECT) != 0) {
        skip();
    }
    assert_int_equal(fcntl(fd, F_SETFL, 0), 0);

    store(FILE_BYTES);
    assert_int_equal(rewrite_pieces(fd, &all, 1, false), 0);
    assert_int_equal(rewrite_cached(fd, 1, FILE_BYTES - 1), 0);
    assert_int_equal(written_bytes, 0);

    spoil(2 * MIB + 1);
    assert_int_equal(rewrite_pieces(fd, &all, 1, false), 0);
    assert_int_equal(written_bytes, sysconf(_SC_PAGESIZE));

    written_bytes = 0;
    assert_int_equal(rewrite_pieces(fd, &all, 1, /* has_failed */ true), 0);
    assert_int_equal(written_bytes, FILE_BYTES);
    expect_all();
}

static void without_direct_reads_the_pieces_are_always_written(void **state)
{
    (void)state;
    const struct rewrite_piece all = piece(0, FILE_BYTES);

    refuses_direct = true;
    store(FILE_BYTES);
    assert_int_equal(rewrite_cached(fd, 0, FILE_BYTES), 0);
    assert_int_equal(written_bytes, 0);

    assert_int_equal(rewrite_pieces(fd, &all, 1, false), 0);
    assert_int_equal(written_bytes, FILE_BYTES);
    expect_all();
}

static void a_write_that_cannot_be_read_back_is_an_error(void **state)
{
    (void)state;
    const struct rewrite_piece first = piece(0, 100);

    store(FILE_BYTES);
    spoil(50);
    loses_writes = true;
    assert_int_equal(rewrite_pieces(fd, &first, 1, false), EIO);

    /* The cache may have the only copy of the later pages. */
    assert_int_equal(dropped_end, REWRITE_ALIGN);
}

static void pieces_replace_unreadable_blocks(void **state)
{
    (void)state;
    const struct rewrite_piece all = piece(0, FILE_BYTES);

    store(FILE_BYTES);
    spoil(50);
    unreadable_until_written = true;
    assert_int_equal(rewrite_pieces(fd, &all, 1, false), 0);
    expect_all();
}

#define CASE(f) cmocka_unit_test_setup_teardown(f, setup, teardown)
int main(void)
{
    const struct CMUnitTest tests[] = {
        CASE(pieces_fill_holes_and_extend_the_file),
        CASE(what_the_disk_has_is_not_written),
        CASE(without_direct_reads_the_pieces_are_always_written),
        CASE(a_write_that_cannot_be_read_back_is_an_error),
        CASE(pieces_replace_unreadable_blocks),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
