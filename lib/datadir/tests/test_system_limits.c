/* test_system_limits.c -- which limits of a machine are too low for a node. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <linux/magic.h>
#include <stdio.h>
#include <string.h>

#include "lib/datadir/system_limits.h"
#include "streamit/plugin.h"

#define GIB ((uint64_t)1 << 30)

static char seen[1024];

static void on_condition(void *arg, const char *instance, const char *name, int level,
                         const char *detail)
{
    (void)arg;
    assert_string_equal(instance, "kernel");
    assert_int_equal(level, STI_HEALTH_ADVICE);
    size_t len = strlen(seen);
    (void)snprintf(seen + len, sizeof seen - len, "%s: %s\n", name, detail);
}

static const char *judged(const struct system_limits *machine)
{
    seen[0] = '\0';
    system_limits_check(machine, on_condition, NULL);
    return seen;
}

static const struct system_limits good = {.files_max = 20000,
                                          .file_bytes_max = SYSTEM_LIMITS_UNLIMITED,
                                          .address_bytes_max = SYSTEM_LIMITS_UNLIMITED,
                                          .maps_max = 65530,
                                          .memory_bytes = 2 * GIB,
                                          .disk_bytes = 100 * GIB,
                                          .disk_free_bytes = 50 * GIB,
                                          .disk_type = EXT4_SUPER_MAGIC};

static void test_a_good_machine_has_no_findings(void **state)
{
    (void)state;
    assert_string_equal(judged(&good), "");
}

static void test_each_limit(void **state)
{
    (void)state;
    struct system_limits m = good;

    m.files_max = 256;
    assert_string_equal(judged(&m), "open_files: the process may open only 256 files\n");
    m = good;
    m.file_bytes_max = GIB / 2;
    assert_string_equal(judged(&m), "file_size: the process may write files of only 512 MB\n");

    m = good;
    m.address_bytes_max = 4 * GIB;
    m.maps_max = 1000;
    assert_string_equal(judged(&m),
                        "memory_maps: the process may have only 1000 memory maps\n"
                        "address_space: the address space of the process is limited to 4096 MB\n");

    m = good;
    m.memory_bytes = GIB / 4;
    m.swapped_bytes = GIB / 8;
    assert_string_equal(judged(&m),
                        "memory: the node can use only 256 MB of memory\n"
                        "swapped: the system has swapped out 128 MB of the node's memory\n");

    m = good;
    m.disk_bytes = GIB;
    m.disk_type = TMPFS_MAGIC;
    assert_string_equal(judged(&m), "disk_small: the disk of the data folder has only 1024 MB\n"
                                    "data_in_memory: the data folder is in memory (tmpfs)\n");

    m = good;
    m.disk_type = NFS_SUPER_MAGIC;
    assert_string_equal(judged(&m),
                        "data_on_network: the data folder is on a network file system\n");
}

static void test_this_machine_is_measured(void **state)
{
    (void)state;
    struct system_limits m;

    system_limits_measure("/proc", &m);
    assert_true(m.files_max > 0 && m.memory_bytes > 0 && m.memory_bytes != SYSTEM_LIMITS_UNLIMITED);
    assert_int_equal(m.disk_type, PROC_SUPER_MAGIC);

    system_limits_measure("/no/such/folder", &m);
    assert_int_equal(m.disk_type, 0);
    assert_true(m.disk_bytes == SYSTEM_LIMITS_UNLIMITED);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(test_a_good_machine_has_no_findings),
                                       cmocka_unit_test(test_each_limit),
                                       cmocka_unit_test(test_this_machine_is_measured)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
