/* test_cores.c -- the affinity and the quota of a cgroup limit the cores. */
#include <sched.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cmocka.h>

#include "lib/base/cgroup.h"
#include "lib/base/cores.h"

static void set_limit(const char *path, const char *text)
{
    FILE *file = fopen(path, "we");
    assert_non_null(file);
    assert_true(fputs(text, file) >= 0);
    assert_int_equal(fclose(file), 0);
}

static void the_lowest_quota_on_the_path_counts(void **state)
{
    char root[] = "/tmp/streamit-cores-XXXXXX";
    (void)state;

    assert_non_null(mkdtemp(root));
    assert_true(chdir(root) == 0 && mkdir("pod", 0700) == 0);
    assert_int_equal(cgroup_limit_at(root, "/pod/node", "cpu.max"), UINT64_MAX);

    set_limit("cpu.max", "max 100000\n");
    set_limit("pod/cpu.max", "250000 100000\n");
    assert_int_equal(cgroup_limit_at(root, "/", "cpu.max"), UINT64_MAX);
    assert_int_equal(cgroup_limit_at(root, "/pod/node", "cpu.max"), 3);
    assert_int_equal(cgroup_limit_at(root, "/pods", "cpu.max"), UINT64_MAX);

    set_limit("cpu.max", "200000 100000\n");
    assert_int_equal(cgroup_limit_at(root, "/", "cpu.max"), 2);
    assert_int_equal(cgroup_limit_at(root, "/pod", "cpu.max"), 2);

    set_limit("cpu.max", "5 0\n");
    assert_int_equal(cgroup_limit_at(root, "/pod", "cpu.max"), 3);
    set_limit("pod/memory.max", "8589934592\n");
    assert_int_equal(cgroup_limit_at(root, "/pod/node", "memory.max"), UINT64_C(8) << 30);
    assert_true(unlink("pod/memory.max") == 0);

    set_limit("pod/cpu.cfs_period_us", "50000\n");
    set_limit("pod/cpu.cfs_quota_us", "-1\n");
    assert_int_equal(cgroup_limit_at(root, "/pod/node", "cpu.cfs_quota_us"), UINT64_MAX);

    set_limit("pod/cpu.cfs_quota_us", "175000\n");
    assert_int_equal(cgroup_limit_at(root, "/pod/node", "cpu.cfs_quota_us"), 4);
    assert_true(unlink("pod/cpu.cfs_period_us") == 0 && unlink("pod/cpu.cfs_quota_us") == 0);

    assert_true(unlink("cpu.max") == 0 && unlink("pod/cpu.max") == 0);
    assert_true(rmdir("pod") == 0 && rmdir(root) == 0);
}

static void a_pinned_process_has_one_core(void **state)
{
    cpu_set_t one;
    (void)state;
    CPU_ZERO(&one);
    CPU_SET((size_t)sched_getcpu(), &one);
    assert_int_equal(sched_setaffinity(0, sizeof one, &one), 0);
    assert_int_equal(cores_available(), 1);

    assert_int_equal(unsetenv("STREAMIT_TEST_NETWORK_THREADS"), 0);
    assert_int_equal(cores_poller_threads(0), 1);
    assert_int_equal(cores_poller_threads(5), 5);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(the_lowest_quota_on_the_path_counts),
                                       cmocka_unit_test(a_pinned_process_has_one_core)};
    return cmocka_run_group_tests(tests, NULL, NULL);
}
