/* test_xalloc.c -- empty allocations succeed, and a failed one aborts with a message. */
#include <setjmp.h>
#include <signal.h>
#include <stdarg.h>
#include <stdcountof.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/prctl.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cmocka.h>

#include "lib/base/xalloc.h"

static void test_a_size_of_zero_is_no_failure(void **state)
{
    (void)state;
    void *blocks[] = {xmalloc(0), xcalloc(0, 8), xcalloc(8, 0), xrealloc(xstrdup("text"), 0)};

    for (size_t i = 0; i < countof(blocks); i++) {
        assert_non_null(blocks[i]);
        free(blocks[i]);
    }
}

static void test_a_failure_aborts_with_a_message(void **state)
{
    (void)state;
    int ends[2];
    assert_int_equal(pipe(ends), 0);

    pid_t child = fork();
    assert_true(child >= 0);
    if (child == 0) {
        (void)prctl(PR_SET_DUMPABLE, 0); /* no core file */
        (void)signal(SIGABRT, SIG_DFL);
        (void)dup2(ends[1], STDERR_FILENO);
        (void)xcheck(NULL);
        _exit(0);
    }
    (void)close(ends[1]);

    int status = 0;
    assert_int_equal(waitpid(child, &status, 0), child);
    assert_true(WIFSIGNALED(status) && WTERMSIG(status) == SIGABRT);

    char line[256] = "";
    assert_true(read(ends[0], line, sizeof line - 1) > 0);
    assert_non_null(strstr(line, "out of memory"));
    (void)close(ends[0]);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(test_a_size_of_zero_is_no_failure),
        cmocka_unit_test(test_a_failure_aborts_with_a_message),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
