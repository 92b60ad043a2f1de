/* test_sync_order.c -- the import of a standalone node is durable before the node uses it. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <stdlib.h>
#include <sys/stat.h>

#include "../internal.h"
#include "file_trace.h"
#include "test_host.h"

static void test_an_import_and_its_new_log(void **state)
{
    const char *dir = *state;
    struct test_host *th = test_host_new(dir, 1);
    const struct quorum_conf conf = {.log_reserve_bytes = 4096};
    struct quorum quorum = {.host = test_host_for(th, "raft"), .conf = &conf};
    struct sti_err err = {0};
    assert_int_equal(quorum_open_raft_log(&quorum, &err), STI_OK);
    assert_int_equal(mkdirat(quorum.raft_log.dir_fd, "standalone", 0750), 0);

    file_trace_start(dir);
    assert_int_equal(quorum_recover(&quorum, &err), STI_OK);
    assert_file_calls("sync .", "write raft/log-*.tmp", "sync raft/log-*.tmp", "rename raft/log-*0",
                      "sync raft", "write raft/log-*0", "sync raft/log-*0",
                      "rename raft/standalone.done");

    /* If the old name returned, the next start would import again and delete all later entries. */
    assert_file_calls("rename raft/standalone.done", "sync raft");

    quorum_stored_fini(&quorum.stored);
    quorum_log_close(&quorum.raft_log);
    test_host_free(th);
}

int main(void)
{
    char *dir = test_dir_new("raft-import");
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_prestate(test_an_import_and_its_new_log, dir)};

    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    test_dir_remove(dir);
    return failed;
}
